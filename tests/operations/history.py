"""The record of an episode: its faults, the ends of processes, and the steps of failovers that the logs report."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from .nodes import Node

# After a fault has ended, the other nodes may still count a server as failed for this long.
RECOVERY_SECONDS = 2
# A delay or an fsync of this length must not change the result of a failover.
HARMLESS_SECONDS = 0.1
# A server gives up on a silent replication link after this time, the default of `repl-timeout`.
REPLICATION_TIMEOUT = 60.0


class Kind(Enum):
    DELAY = "network delay"
    PARTITION = "partition"
    ONE_WAY_PARTITION = "one-way partition"
    RESET = "reset connections"
    FORGET = "forgotten connections"
    TEAR = "connections that end within a message"
    SLOW_FSYNC = "slow fsync"
    HUNG_FSYNC = "hung fsync"
    FAILING_FSYNC = "failing fsync"
    FULL_DISK = "full disk"
    POWER_CUT = "power cut"
    TOTAL_POWER_CUT = "power cut of all machines"
    KILL = "kill"
    STOP = "stop"
    RESTORE = "restore of an older backup"
    PAUSE = "freeze"
    CLOCK_JUMP = "clock jump"
    # An administrator sends CLUSTER RESET or SENTINEL RESET. The injector only records this kind.
    NODE_RESET = "reset"


PARTITION_KINDS = (Kind.PARTITION, Kind.ONE_WAY_PARTITION)
NETWORK_KINDS = (Kind.DELAY, *PARTITION_KINDS, Kind.RESET, Kind.FORGET, Kind.TEAR)
DISK_KINDS = (Kind.SLOW_FSYNC, Kind.HUNG_FSYNC, Kind.FAILING_FSYNC, Kind.FULL_DISK)
DISK_ERROR_KINDS = (Kind.FAILING_FSYNC, Kind.FULL_DISK)
POWER_KINDS = (Kind.POWER_CUT, Kind.TOTAL_POWER_CUT)
# These end a process, and start it again afterwards.
EXIT_KINDS = (*POWER_KINDS, Kind.KILL, Kind.STOP, Kind.RESTORE)


@dataclass(eq=False)
class Fault:
    kind: Kind
    nodes: Sequence[Node]
    # For a fault of the network: the nodes at the other end.
    peers: Sequence[Node] = ()
    # The delay, the time of an fsync, or the clock's offset.
    seconds: float = 0.0
    start: float = math.inf
    end: float = math.inf

    def __str__(self) -> str:
        peers = f" towards {' '.join(map(str, self.peers))}" if self.peers else ""
        amount = f" by {self.seconds:g} s" if self.seconds else ""
        return f"{self.kind.value} of {' '.join(map(str, self.nodes))}{peers}{amount}"

    def overlaps(self, start: float, end: float) -> bool:
        return self.start <= end and start <= self.end

    def covers(self, start: float, end: float) -> bool:
        return self.start <= start and end <= self.end

    @property
    def is_harmless(self) -> bool:
        return self.kind is Kind.CLOCK_JUMP or 0 < self.seconds <= HARMLESS_SECONDS

    @property
    def effects_end(self) -> float:
        """TCP's backoff can double a partition, and a forgotten connection lasts until a timeout ends it."""
        if self.kind is Kind.FORGET:
            return self.end + REPLICATION_TIMEOUT
        return self.end + (self.end - self.start if self.peers else 0)

    def may_disturb(self, start: float, end: float) -> bool:
        return not self.is_harmless and self.start <= end and start <= self.effects_end + RECOVERY_SECONDS

    def links(self) -> list[tuple[int, int]]:
        """Returns the source and destination machine of each affected direction."""
        outgoing = [(node.machine, peer.machine) for node in self.nodes for peer in self.peers]
        incoming = [(destination, source) for source, destination in outgoing]
        return outgoing if self.kind is Kind.ONE_WAY_PARTITION else outgoing + incoming

    def is_between(self, one: Node, other: Node) -> bool:
        return (one in self.nodes and other in self.peers) or (other in self.nodes and one in self.peers)


@dataclass(frozen=True)
class Exit:
    """The end of a server's process, or a power cut or a restore while it was down. STOP stands only for a clean
    shutdown. NODE_RESET stands for the loss of a running node's data and state."""

    node: Node
    kind: Kind
    time: float
    # The power cut has removed bytes from the AOF that a failed fsync had dropped.
    reveals_failed_fsync: bool = False


class Vote(NamedTuple):
    time: float
    voter: Node
    candidate: str
    epoch: int
    # The sentinel has switched to a new master since.
    is_settled: bool = False


class Election(NamedTuple):
    """An election that a cluster replica has won."""

    time: float
    winner: Node


class Handover(NamedTuple):
    """A planned failover in which the replica has reported that it has all writes of the paused master."""

    # When the master paused its writes, or later.
    time: float
    master: Node
    replica: Node


class PlannedPromotion(NamedTuple):
    """A SENTINEL FAILOVER that has promoted `replica`, although `master` was serving, and its sentinel has not seen it as down."""

    requested: float
    promoted: float
    master: Node
    replica: Node


class Sync(NamedTuple):
    """A replica has connected to `master` at the time `start`."""

    start: float
    master: Node


class MigrationJob(NamedTuple):
    """An attempt at an atomic slot migration."""

    start: float
    source: Node
    target: Node


class Import(NamedTuple):
    """An atomic slot migration to a master that had a connected replica at its start and at its end."""

    start: float
    # When the target owned the slot, or later.
    end: float
    target: Node


@dataclass
class History:
    faults: list[Fault] = field(default_factory=list)
    exits: list[Exit] = field(default_factory=list)
    votes: list[Vote] = field(default_factory=list)
    elections: list[Election] = field(default_factory=list)
    handovers: list[Handover] = field(default_factory=list)
    planned_promotions: list[PlannedPromotion] = field(default_factory=list)
    imports: list[Import] = field(default_factory=list)
    unfinished_syncs: list[Sync] = field(default_factory=list)
    # The times at which the administrator has sent SENTINEL FAILOVER or CLUSTER FAILOVER.
    requested_failovers: list[float] = field(default_factory=list)
    # The partitions that have cut off a master which held the sentinels' default lease.
    partitions_of_lease_holders: list[Fault] = field(default_factory=list)
    # When the backups were made that a fault of the kind RESTORE uses.
    backup_time: float = -math.inf

    def faults_of(self, node: Node, kinds: Sequence[Kind], start: float, end: float) -> list[Fault]:
        return [it for it in self.faults if it.kind in kinds and node in it.nodes and it.overlaps(start, end)]

    def exits_of(self, node: Node, start: float, end: float) -> list[Exit]:
        return [it for it in self.exits if it.node is node and start <= it.time <= end]

    def end_of_calm_period(self, start: float, seconds: float) -> float:
        """Returns the end of the first period after `start` in which no fault has an effect for that many seconds."""
        calm_since = start
        for fault in sorted(self.faults, key=lambda it: it.start):
            if fault.start <= calm_since + seconds and not fault.is_harmless:
                calm_since = max(calm_since, fault.effects_end)
        return calm_since + seconds

    def is_partitioned(self, one: Node, other: Node, start: float, end: float) -> bool:
        """Returns true if a partition has prevented every round trip between the two nodes in that period."""
        partitions = (it for it in self.faults if it.kind in PARTITION_KINDS)
        return any(it.is_between(one, other) and it.covers(start, end) for it in partitions)
