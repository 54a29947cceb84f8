"""Reads the whole data of a server, in a form that can be compared with that of another server."""

from collections.abc import Sequence

from .nodes import Node
from .propagation import GROUP, STREAM
from .resp import Reply, is_error
from .values import strings
from .waiting import Stuck

# The parts of the data by their descriptions.
State = dict[str, object]


def read(server: Node) -> State:
    """DEBUG DIGEST covers neither the expire times, nor the consumer groups, nor the function libraries."""
    state: State = {
        "its function libraries": sorted(strings(server.query("FUNCTION", "LIST", "WITHCODE"))),
    }
    databases = [name.removeprefix("db") for name in server.fields("INFO", "keyspace") if name.startswith("db")]
    for database in databases:
        state |= _read_database(server, database)
    server.attempt([["SELECT", "0"], ["READWRITE"]])
    state["its digest"] = server.query("DEBUG", "DIGEST")
    return state


def _read_database(server: Node, database: str) -> State:
    # Outside a cluster, READONLY is an error.
    server.attempt([["READONLY"], ["SELECT", database]])
    keys = strings(server.query("KEYS", "*"))
    state: State = {}
    for key, expiry in zip(keys, _ask(server, [["PEXPIRETIME", key] for key in keys]), strict=True):
        if not is_error(expiry):
            state[f"the expire time of {key} in database {database}"] = expiry
    for key in (key for key in keys if key.endswith(f":{STREAM}")):
        groups, pending = _ask(server, [["XINFO", "GROUPS", key], ["XPENDING", key, GROUP, "-", "+", "1000"]])
        state[f"the consumer groups of {key}"] = [_last_delivered(group) for group in _elements(groups)]
        # The idle time is left out, because the servers answer at different times.
        state[f"the pending entries of {key}"] = [entry[:2] + entry[3:] for entry in map(_elements, _elements(pending))]
    return state


def _ask(server: Node, commands: Sequence[Sequence[str]]) -> list[Reply]:
    """Accepts two errors: a cluster node may have kept a key of another shard's slot, and a stream may lack its group."""
    replies = server.attempt(commands) if commands else []
    for reply in filter(is_error, replies):
        if "MOVED" not in str(reply) and "NOGROUP" not in str(reply):
            raise Stuck(f"{commands[0][0]} at {server}: {reply}")
    return replies


def _elements(reply: Reply) -> list[Reply]:
    return reply if isinstance(reply, list) else []


def _last_delivered(group: Reply) -> Reply:
    fields = _elements(group)
    return fields[fields.index("last-delivered-id") + 1]


def difference(actual: State, expected: State) -> str | None:
    """Describes the first part that differs. A key that only one side has shows as a difference in its expire time."""
    for part in sorted(actual.keys() | expected.keys(), reverse=True):
        if actual.get(part) != expected.get(part):
            return f"{part}: {str(actual.get(part))[:80]} instead of {str(expected.get(part))[:80]}"
    return None
