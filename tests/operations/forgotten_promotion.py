"""Recognises the one sequence of failures after which two cluster nodes may stay replicas of each other.

A master fails. Its replica wins the election, and crashes before it has stored its new role. The old master has become its
replica, and has restarted from files with an unknown offset. The two copies cannot be compared, so an administrator chooses.
"""

import math
from collections.abc import Sequence

from .history import DISK_KINDS, EXIT_KINDS, Election, History, Kind
from .nodes import Node
from .promises import STORE_SECONDS
from .waiting import Stuck

# INFO shows this offset on a replica that has none from which it could resume.
UNKNOWN_OFFSET = 1
# The file and its directory are fsynced, and each fsync may first wait for a running one.
FSYNCS_PER_PROMOTION = 4


def shard_awaits_administrator(history: History, shard: Sequence[Node]) -> bool:
    election = max((it for it in history.elections if it.winner in shard), default=None, key=lambda it: it.time)
    if not election or not _has_crashed_before_storing(history, election):
        return False
    winner = election.winner
    restarted = (node for node in shard if node is not winner and _has_started_after(history, node, election.time))
    try:
        return any(_follows(winner, old) and _follows(old, winner) and _lacks_offset(history, old) for old in restarted)
    except Stuck:
        return False


def _has_crashed_before_storing(history: History, election: Election) -> bool:
    stored = election.time
    for fault in history.faults_of(election.winner, DISK_KINDS, election.time, election.time + STORE_SECONDS):
        delay = FSYNCS_PER_PROMOTION * fault.seconds if fault.kind is Kind.SLOW_FSYNC else math.inf
        stored = max(stored, min(fault.end, election.time + delay))
    endings = history.exits_of(election.winner, election.time, stored + STORE_SECONDS)
    return any(it.kind in (Kind.KILL, Kind.POWER_CUT) for it in endings)


def _has_started_after(history: History, node: Node, time: float) -> bool:
    """The test starts a server at the end of the fault that has ended its process."""
    return bool(history.faults_of(node, EXIT_KINDS, time, math.inf))


def _follows(replica: Node, master: Node) -> bool:
    return replica.fields("INFO", "replication").get("master_host") == master.address.host


def _lacks_offset(history: History, node: Node) -> bool:
    """A node cannot resume from an AOF after a crash either, but its position file then gives it an offset to compare."""
    info = node.fields("INFO", "replication", "persistence")
    is_restored = any(it.kind is Kind.RESTORE for it in history.exits_of(node, 0, math.inf))
    has_position = info["aof_enabled"] == "1" and node.had_position_file and not is_restored
    return info["slave_repl_offset"] == str(UNKNOWN_OFFSET) and not has_position
