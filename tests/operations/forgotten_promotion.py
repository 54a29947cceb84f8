"""Recognises the one sequence of failures after which two cluster nodes may stay replicas of each other.

A master fails. Its replica wins the election, and crashes before it has stored its new role. The old master has become its
replica, and has restarted from files with an unknown offset. The two copies cannot be compared, so an administrator chooses.
"""

import itertools
import math
from collections.abc import Sequence

from .history import DISK_KINDS, Election, History, Kind
from .nodes import Node
from .promises import STORE_SECONDS
from .waiting import Stuck

# INFO shows this offset on a replica that has none from which it could resume.
UNKNOWN_OFFSET = 1


def shard_awaits_administrator(history: History, shard: Sequence[Node]) -> bool:
    winners = [it.winner for it in history.elections if _has_crashed_before_storing(history, it)]
    pairs = (pair for pair in itertools.permutations(shard, 2) if pair[0] in winners and history.exits_of(pair[1], 0, math.inf))
    try:
        return any(_follows(winner, old) and _follows(old, winner) and _lacks_offset(history, old) for winner, old in pairs)
    except Stuck:
        return False


def _has_crashed_before_storing(history: History, election: Election) -> bool:
    delays = history.faults_of(election.winner, DISK_KINDS, election.time, election.time + STORE_SECONDS)
    stored = max([election.time, *(it.end for it in delays)]) + STORE_SECONDS
    return any(it.kind in (Kind.KILL, Kind.POWER_CUT) for it in history.exits_of(election.winner, election.time, stored))


def _follows(replica: Node, master: Node) -> bool:
    return replica.fields("INFO", "replication").get("master_host") == master.address.host


def _lacks_offset(history: History, node: Node) -> bool:
    """A node cannot resume from an AOF after a crash either, but its position file then gives it an offset to compare."""
    info = node.fields("INFO", "replication", "persistence")
    is_restored = any(it.kind is Kind.RESTORE for it in history.exits_of(node, 0, math.inf))
    has_position = info["aof_enabled"] == "1" and node.had_position_file and not is_restored
    return info["slave_repl_offset"] == str(UNKNOWN_OFFSET) and not has_position
