"""Compares the data of replicas with that of their masters."""

from collections.abc import Sequence

from .nodes import Node
from .waiting import require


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
    digest = master.query("DEBUG", "DIGEST")
    await_catch_up(master, replicas, seconds)
    return [
        f"{replica} has {replica.query('DBSIZE')} keys and another digest than {master}, which has {master.query('DBSIZE')}"
        for replica in replicas
        if replica.query("DEBUG", "DIGEST") != digest
    ]


def differences(shards: Sequence[Sequence[Node]], seconds: float) -> list[str]:
    """Describes each replica whose data differs from that of its master. The writers must be paused."""
    found = []
    for master, *replicas in shards:
        # A write that its client has given up on may arrive during the first comparison.
        if replicas and _differences(master, replicas, seconds):
            found += _differences(master, replicas, seconds)
    return found
