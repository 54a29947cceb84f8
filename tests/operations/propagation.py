"""A client that writes in each way in which a server propagates a write to its AOF and its replicas.

The test does not predict the resulting data. It compares the master with its replicas and with the AOFs.
"""

import re
import threading
import time
from collections.abc import Iterator, Sequence

from .ledger import Mark
from .load import Client, PipeliningClient
from .nodes import Fleet
from .resp import Address, Connection, Reply, ReplyError, is_error
from .scenario import Deployment
from .waiting import Stuck, require

INTERVAL = 1.0
TIMEOUT_SECONDS = 0.5
# The blocking command has reached the server after this time.
ARRIVAL_SECONDS = 0.005
ROUNDS_PER_LIBRARY = 4
OTHER_DATABASE = 5
STREAM = "stream"
GROUP = "group"
# The keys with a short TTL have expired after this time.
EXPIRY_SECONDS = 0.3
SCRIPT = "redis.call('INCR', KEYS[1]); redis.call('SPOP', KEYS[3]); redis.call('APPEND', KEYS[2], 'x')"
LIBRARY = """#!lua name={0}
redis.register_function('{0}', function(keys) return redis.call('INCRBY', keys[1], {1}) end)"""
# A transaction and a script each increment one key and append a byte to another.
ATOMIC_PAIRS = (("multi:count", "multi:text"), ("script:count", "script:text"))


def _commands(fleet: Fleet, prefix: str, database: int, number: int, *, is_cluster: bool) -> Iterator[Sequence[str]]:
    """Yields one round of writes. Most of them add to a value, so that a missed write leaves a lasting difference."""
    text = str(number)
    multi_count, multi_text, script_count, script_text = (prefix + name for pair in ATOMIC_PAIRS for name in pair)
    yield from (["MULTI"], ["INCR", multi_count], ["APPEND", multi_text, "x"], ["EXEC"])
    yield ["SADD", f"{prefix}set", f"{text}a", f"{text}b", f"{text}c"]
    yield ["SPOP", f"{prefix}set"]
    yield ["EVAL", SCRIPT, "3", script_count, script_text, f"{prefix}set"]

    library = f"library{number // ROUNDS_PER_LIBRARY % 8}"
    if number % ROUNDS_PER_LIBRARY == 0:
        yield ["FUNCTION", "LOAD", "REPLACE", LIBRARY.format(library, number)]
    yield ["FCALL", library, "1", f"{prefix}function"]

    # The server must expire the first key when it is accessed, and the second one by itself.
    yield ["APPEND", f"{prefix}lazy", "x"]
    if number % 2 == 0:
        yield ["PEXPIRE", f"{prefix}lazy", "1"]
    yield ["SET", f"{prefix}active{number}", text, "PX", "100"]
    yield ["SET", f"{prefix}ttl{number % 4}", text, "EX", "86400"]
    yield ["EXPIRE", f"{prefix}function", "86400"]

    yield ["XADD", prefix + STREAM, "MAXLEN", "~", "100", "*", "number", text]
    yield ["XAUTOCLAIM", prefix + STREAM, GROUP, "other", "0", "0", "COUNT", "1"]
    yield ["RPUSH", f"{prefix}queue", text]
    if fleet.is_redstart:
        yield ["JSON.SET", f"{prefix}json", "$", "[]", "NX"]
        yield ["JSON.ARRAPPEND", f"{prefix}json", "$", text]
    if not is_cluster:
        yield ["SELECT", str(OTHER_DATABASE)]
        yield ["APPEND", f"{prefix}other", text]
        yield ["SELECT", str(database)]


def _blocking_commands(prefix: str, number: int) -> list[Sequence[str]]:
    """Returns commands of which the last one blocks until a write of the round serves it."""
    stream = prefix + STREAM
    create_group = ["XGROUP", "CREATE", stream, GROUP, "$", "MKSTREAM"]
    read = ["XREADGROUP", "GROUP", GROUP, "reader"]
    if number % 2:
        return [create_group, ["BLMOVE", f"{prefix}queue", f"{prefix}done", "LEFT", "RIGHT", "0.4"]]
    return [create_group, [*read, "STREAMS", stream, ">"], [*read, "BLOCK", "400", "STREAMS", stream, ">"]]


def is_outside_transaction(incr_file: bytes) -> bool:
    """Returns true if a write of a transaction or a script lacks its MULTI, so that a crash could tear it."""
    for found in re.finditer(b"|".join(counter.encode() for counter, _ in ATOMIC_PAIRS), incr_file):
        last_multi, last_exec = (incr_file.rfind(name, 0, found.start()) for name in (b"\nMULTI\r", b"\nEXEC\r"))
        is_increment = b"\nINCR\r" in incr_file[max(0, found.start() - 40) : found.start()]
        if is_increment and last_multi <= last_exec:
            return True
    return False


class PropagationClient:
    def __init__(self, fleet: Fleet, client: Client, *, is_cluster: bool) -> None:
        self._fleet = fleet
        self._client = client
        self._prefix = f"{client.prefix}p:"
        self._is_cluster = is_cluster
        self._number = 0
        self._blocked: Connection | None = None
        # This connection stays blocked on its key for as long as its server is the master.
        self._parked: tuple[Connection, str] | None = None
        self.replies: list[Mark] = []

    def run(self, stop: threading.Event) -> None:
        self.write_round()
        while not stop.wait(INTERVAL):
            self.write_round()

    def write_each_kind(self) -> str | None:
        """Writes the rounds that together have all commands. Returns the first error."""
        self._number += -self._number % ROUNDS_PER_LIBRARY
        return self.write_round() or self.write_round()

    def write_round(self) -> str | None:
        """Returns the first error."""
        number, self._number = self._number, self._number + 1
        try:
            replies = self._exchange(number)
        except (OSError, ReplyError) as error:
            self.close()
            return f"{self._prefix} is not writable: {error}"
        errors = [reply for reply in replies if is_error(reply) and "BUSYGROUP" not in str(reply)]
        return f"a write to {self._prefix} was answered with {errors[0]}" if errors else None

    def _exchange(self, number: int) -> list[Reply]:
        # This write finds the master, and empties the queue so that the next pop has to block.
        _, master = self._client.call("DEL", f"{self._prefix}queue")
        if not self._blocked or self._blocked.address != master:
            self._close_blocked()
            self._blocked = self._fleet.connect(master, TIMEOUT_SECONDS, self._client.database)
        self._park(master, number)
        sent, blocking = time.monotonic(), _blocking_commands(self._prefix, number)
        self._blocked.send(blocking)
        time.sleep(ARRIVAL_SECONDS)
        commands = list(_commands(self._fleet, self._prefix, self._client.database, number, is_cluster=self._is_cluster))
        assert isinstance(self._client, PipeliningClient) and self._client.connection
        connection = self._client.connection
        connection.send(commands)
        replies = self._blocked.receive(len(blocking))
        if replies[-1] and not is_error(replies[-1]) and (server := self._fleet.node_at(master)):
            self.replies.append(Mark(sent, time.monotonic(), server, f"{self._prefix}{blocking[-1][0]}", number))
        return replies + connection.receive(len(commands))

    def _park(self, master: Address, number: int) -> None:
        """After a failover, pushes to the key on which the old master must no longer serve its blocked client."""
        # A restart at the same address closes the connection, which makes it readable.
        if self._parked and self._parked[0].address == master and not self._parked[0].has_reply_within(0):
            return
        if self._parked:
            self._client.call("RPUSH", self._parked[1], "x")
            # The old connection stays open until the push has reached its server.
            time.sleep(10 * ARRIVAL_SECONDS)
            self.unpark()
        key = f"{self._prefix}parked{number}"
        connection, self._parked = self._fleet.connect(master, TIMEOUT_SECONDS, self._client.database), None
        connection.send([["BLMOVE", key, f"{self._prefix}done", "LEFT", "RIGHT", "0"]])
        self._parked = connection, key

    def torn_writes(self) -> list[str]:
        """Describes each transaction or script of which only a part is present."""
        found = []
        for counter, text in ATOMIC_PAIRS:
            try:
                values, _ = self._client.call("MGET", self._prefix + counter, self._prefix + text)
            except (OSError, ReplyError) as error:
                raise Stuck(f"{self._prefix} is not readable: {error}") from error
            assert isinstance(values, list)
            count, length = int(str(values[0] or 0)), len(str(values[1] or ""))
            if count != length:
                found.append(f"{self._prefix}{counter} is {count}, but {text} has {length} bytes")
        return found

    def _close_blocked(self) -> None:
        if self._blocked:
            self._blocked.close()

    def close(self) -> None:
        self._close_blocked()
        self._client.close()

    def unpark(self) -> None:
        if self._parked:
            self._parked[0].close()


class Propagation:
    """Runs a PropagationClient for each of these prefixes."""

    def __init__(self, deployment: Deployment, prefixes: Sequence[str]) -> None:
        clients = [client for client in deployment.new_clients() if client.prefix in prefixes]
        self.clients = {it.prefix: PropagationClient(deployment.fleet, it, is_cluster=deployment.is_cluster) for it in clients}
        self._limit = deployment.limit
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=client.run, args=(self._stop,)) for client in self.clients.values()]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def finish(self) -> None:
        """Requires that each kind of write succeeds, and waits until the data no longer changes by itself."""
        self.stop()
        for client in self.clients.values():
            require(self._limit, client.write_each_kind)
        time.sleep(EXPIRY_SECONDS)

    def close(self) -> None:
        self.stop()
        for client in self.clients.values():
            client.close()
            client.unpark()
