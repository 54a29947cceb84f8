"""Reads what servers and sentinels report, and finds where it differs from the intended topology."""

from collections.abc import Sequence
from contextlib import suppress

from .nodes import Node
from .resp import Address, Reply
from .sentinel_client import resolve
from .sentinel_config import MASTER_NAME
from .waiting import Stuck

Entry = dict[str, str]


def info(server: Node) -> Entry:
    """Returns the fields of INFO. A sentinel that changes a server's role closes its clients, so one retry is needed."""
    with suppress(Stuck):
        return server.fields("INFO", "server", "replication", "persistence")
    return server.fields("INFO", "server", "replication", "persistence")


def _entry(reply: Reply) -> Entry:
    assert isinstance(reply, list)
    return {str(name): str(value) for name, value in zip(reply[::2], reply[1::2], strict=True)}


def master_entry(sentinel: Node) -> Entry:
    return _entry(sentinel.query("SENTINEL", "MASTER", MASTER_NAME))


def entries(sentinel: Node, kind: str) -> list[Entry]:
    """Returns the reply to SENTINEL REPLICAS or SENTINEL SENTINELS."""
    reply = sentinel.query("SENTINEL", kind, MASTER_NAME)
    assert isinstance(reply, list)
    return [_entry(item) for item in reply]


def named_master(sentinel: Node) -> Address | None:
    reply = sentinel.query("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
    return resolve(*reply) if isinstance(reply, list) else None


def replication_difference(master: Node, replicas: Sequence[Node]) -> str | None:
    if info(master)["role"] != "master":
        return f"the sentinels name {master}, which is not a master"
    for replica in replicas:
        fields = info(replica)
        if fields["role"] == "master":
            return f"{replica} is a second master"
        if resolve(fields["master_host"], fields["master_port"]) != master.address:
            return f"{replica} replicates from {fields['master_host']} instead of {master}"
        if fields["master_link_status"] != "up":
            return f"{replica} is not in sync with {master}"
        if "1" in (fields["aof_rewrite_in_progress"], fields["aof_rewrite_scheduled"]):
            return f"{replica} is still writing its AOF"
    return None


def monitoring_difference(master: Node, replicas: Sequence[Node], sentinels: Sequence[Node]) -> str | None:
    """Returns None if each sentinel has current information on all members. It may remember former members too."""
    ids = {server: info(server)["run_id"] for server in (master, *replicas)}
    ids |= {sentinel: str(sentinel.query("SENTINEL", "MYID")) for sentinel in sentinels}
    epoch = master_entry(sentinels[0])["config-epoch"]
    expected = {master: {"flags": "master", "role-reported": "master", "config-epoch": epoch}}
    expected |= {node: {"flags": "slave", "role-reported": "slave", "master-link-status": "ok"} for node in replicas}
    expected |= {node: {"flags": "sentinel"} for node in sentinels}
    for sentinel in sentinels:
        if sentinel.fields("INFO", "sentinel")["sentinel_tilt"] != "0":
            return f"{sentinel} is in TILT mode"
        view = [master_entry(sentinel), *entries(sentinel, "REPLICAS"), *entries(sentinel, "SENTINELS")]
        for node, fields in expected.items():
            found = [entry for entry in view if resolve(entry["ip"], entry["port"]) == node.address]
            if len(found) != (node is not sentinel):
                return f"{sentinel} has {len(found)} entries for {node}"
            for name, value in (fields | {"runid": ids[node]}).items():
                if found and found[0].get(name) != value:
                    return f"in the view of {sentinel}, {node} has {name} {found[0].get(name)} instead of {value}"
    return None


def describe_sentinel(sentinel: Node) -> str:
    names = ("ip", "flags", "runid", "role-reported", "master-host", "master-link-status", "config-epoch", "lease")
    view = [master_entry(sentinel), *entries(sentinel, "REPLICAS"), *entries(sentinel, "SENTINELS")]
    return "\n".join(" ".join(f"{name}={entry[name]}" for name in names if name in entry) for entry in view)
