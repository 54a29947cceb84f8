"""Compares the data of replicas with that of their masters."""

from collections.abc import Sequence
from contextlib import suppress

from . import state
from .nodes import Node
from .waiting import Stuck, require


def await_catch_up(master: Node, replicas: Sequence[Node], seconds: float) -> None:
    """Waits until the running replicas have all writes that the master has now."""
    offset = int(master.fields("INFO", "replication")["master_repl_offset"])

    def obstacle() -> str | None:
        for replica in replicas:
            if replica.running and int(replica.fields("INFO", "replication").get("slave_repl_offset", 0)) < offset:
                return f"{replica} has not caught up"
        return None

    require(seconds, obstacle)


def _differences(master: Node, replicas: Sequence[Node], seconds: float) -> list[str]:
    expected = state.read(master)
    await_catch_up(master, replicas, seconds)
    compared = ((replica, state.difference(state.read(replica), expected)) for replica in replicas)
    return [f"{replica} differs from {master} in {difference}" for replica, difference in compared if difference]


def differences(shards: Sequence[Sequence[Node]], seconds: float) -> list[str]:
    """Describes each replica whose data differs from that of its master. The writers must be paused."""
    found = []
    for master, *replicas in shards:
        # A write that its client has given up on may arrive during the first comparison, or a key may expire.
        if replicas and _differences(master, replicas, seconds):
            found += _differences(master, replicas, seconds)
    return found


def differences_of_connected(servers: Sequence[Node], seconds: float) -> list[str]:
    """Like `differences`, for a deployment that has not recovered. It compares each replica that has a working link."""
    by_host = {server.address.host: server for server in servers}
    found = []
    for replica in servers:
        with suppress(Stuck):
            info = replica.fields("INFO", "replication")
            if info.get("master_link_status") == "up" and (master := by_host.get(info["master_host"])):
                found += differences([[master, replica]], seconds)
    return found
