"""Decides whether a row of the manual allows the loss of a write under random faults.

A write is lost when a master that lacks it goes on to serve. That is allowed in three cases only: the server was promoted
before it could receive the write, it has restarted and its disk had not received the write, or it had accepted the write on
top of outdated data.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from time import monotonic

from . import delivery
from .guarantees import Row
from .history import (
    DISK_ERROR_KINDS,
    DISK_KINDS,
    EXIT_KINDS,
    PARTITION_KINDS,
    Exit,
    Fault,
    History,
    Kind,
    MigrationJob,
)
from .ledger import Mark, ShardLedger
from .load import REPLY_SECONDS, Write
from .nodes import Node
from .promises import (
    STORE_SECONDS,
    Promise,
    has_outlived_lease,
    has_outlived_sentinel_lease,
)

# With `appendfsync everysec`, concepts.md promises all but the last two seconds.
EVERYSEC_SECONDS = 2.0
# How long a server may take to repair its AOF after the disk's errors have ended.
REPAIR_SECONDS = 5.0
# A restarted cluster master waits 2 s for its replicas, and 3 s for their election.
COMPARISON_SECONDS = 5.0
TOLERATED_FSYNC_SECONDS = 0.3
# Outside a cluster, a crashed master yields to a replica that reconnects within `repl-timeout`.
REPL_TIMEOUT_SECONDS = 60.0
# Sentinels complete a failover although its cause has ended. Their election may take this long.
SENTINEL_FAILOVER_SECONDS = 10.0
# For this long after a master has restarted without its data, SENTINEL FAILOVER promotes a replica at once.
RESCUE_SECONDS = 60.0
# A sentinel sends INFO every 10 s, and demotes a second master 8 s after it has noticed it.
DEMOTION_SECONDS = 20.0

DISK_ROWS = {
    Kind.FULL_DISK: Row.POWER_EVERYSEC,
    Kind.FAILING_FSYNC: Row.FSYNC_FAILED,
    Kind.SLOW_FSYNC: Row.POWER_EVERYSEC,
    Kind.HUNG_FSYNC: Row.POWER_EVERYSEC,
    Kind.PAUSE: Row.POWER_EVERYSEC,
}


def group_awaits_administrator(promise: Promise, history: History, shard: ShardLedger) -> bool:
    """With durable writes, only a running server or the intact AOF of the last master can show that it has all writes.
    Returns true if the master has lost that proof since the last mark, and another member has restarted."""
    last = shard.marks[-1]
    now = monotonic()
    masters = [last.server]
    # If that server has become a replica, its successor may have failed before it acknowledged a mark.
    latest = shard.latest_masters()
    if last.server not in latest:
        masters += latest

    def loses_proof(ending: Exit) -> bool:
        has_lost_cache = ending.kind is Kind.POWER_CUT and promise.durability != "always"
        errors = history.faults_of(ending.node, DISK_ERROR_KINDS, ending.time - REPAIR_SECONDS, ending.time)
        return has_lost_cache or bool(errors)

    def blocks_election(master: Node) -> bool:
        has_other_restart = any(history.exits_of(node, 0, now) for node in shard.nodes if node is not master)
        return has_other_restart and any(map(loses_proof, history.exits_of(master, last.sent, now)))

    return promise.has_durable_writes and any(map(blocks_election, masters))


def was_popped_without_append(promise: Promise, history: History, delivery: Mark) -> bool:
    """Judges an element that a blocked client has received, although its push was answered with MISCONF. Returns true if
    the server has ended before its disk had room for the push."""
    server, time = delivery.server, delivery.acknowledged
    errors = history.faults_of(server, [Kind.FULL_DISK], delivery.sent, time)
    has_ended = any(history.exits_of(server, delivery.sent, it.end + REPAIR_SECONDS) for it in errors)
    return promise.durability == "everysec" and not promise.has_durable_writes and has_ended


@dataclass
class MoveRecord:
    """What a slot's move has done during an episode."""

    start: float = math.inf
    end: float = math.inf
    jobs: list[MigrationJob] = field(default_factory=list)
    # The masters that its commands have changed, each with the time.
    steps: list[tuple[Node | None, float]] = field(default_factory=list)
    # The keys of a MIGRATE that has failed, which the target may have stored nevertheless.
    keys_in_doubt: set[str] = field(default_factory=set)

    def allowing_row(
        self,
        shards: Sequence[ShardLedger],
        server: Node | None,
        write: Write,
        judge: Callable[[ShardLedger, Node | None, float], Row | None],
    ) -> Row | None:
        """A move deletes keys on one shard and creates them on another. Each shard may lose those writes like any other."""
        if not write.exists and write.value.key in self.keys_in_doubt:
            return Row.CLUSTER_MIGRATE_INTERRUPTED
        writes = [(server, write.acknowledged), *self.steps]
        for shard in shards:
            if any(node in shard.nodes for node, _ in self.steps):
                writes += [(it.server, it.acknowledged) for it in shard.marks if self.start <= it.sent <= self.end]
        for shard in shards:
            if server in shard.nodes and any(job.source in shard.nodes for job in self.jobs):
                # Until the handover, an atomic move changes nothing on the source that a write of a client depends on.
                writes[1:] = [(node, time) for node, time in writes[1:] if node not in shard.nodes or time < self.start]
        rows = (judge(shard, node, time) for node, time in writes for shard in shards if node in shard.nodes)
        return next(filter(None, rows), None)


class Loss:
    """A missing write that `server` has acknowledged at the time `acknowledged`."""

    def __init__(
        self,
        promise: Promise,
        history: History,
        shards: Sequence[ShardLedger],
        shard: ShardLedger,
        server: Node | None,
        acknowledged: float,
    ) -> None:
        self._promise = promise
        self._history = history
        self._shard = shard
        self._shards = shards
        self._other_shards = [other for other in shards if other is not shard]
        first = shard.marks[0]
        # The first mark stands for all writes from before the ledger began.
        self._server = first.server if acknowledged <= first.acknowledged else server
        self._acknowledged = acknowledged
        self._time = max(acknowledged, first.acknowledged)
        self._evidence = self._next_mark()
        self._receipt = shard.receipts.get(self._evidence) if self._evidence else None

    def _next_mark(self) -> Mark | None:
        """Returns a mark that no server can have without the write."""
        for mark in self._shard.marks:
            if mark.server is self._server and (mark.acknowledged == self._time or mark.sent >= self._time):
                observations = self._shard.observations[mark.server]
                was_demoted = any(not it.is_master for it in observations if self._time < it.time < mark.sent)
                has_exited = self._history.exits_of(mark.server, self._time, mark.acknowledged)
                return None if was_demoted or has_exited else mark
        return None

    def allowing_row(self) -> Row | None:
        later = (mark for mark in self._shard.marks if mark.sent > self._time and self._shard.survives(mark))
        power_cut = self._power_cut_before_fsync()
        resumed = next((mark for mark in later if mark.server is not self._server or mark.sent > power_cut), None)
        if self._promise.has_durable_writes or not resumed:
            return None
        # The server that resumed the writes may have copied its data from any earlier master.
        last_seen_as_master = {resumed.server: resumed.acknowledged}
        for node, observations in self._shard.observations.items():
            times = [it.time for it in observations if it.is_master and self._time < it.time < resumed.acknowledged]
            if times:
                last_seen_as_master.setdefault(node, times[-1])
        rows = (self._why_master_lacks(node, time) for node, time in last_seen_as_master.items())
        row = next((row for row in rows if row), None)
        return row or (Row.WRITES_BEFORE_REPLICA_RETURNS if self._was_written_on_outdated_data() else None)

    def _compares_with_replicas(self, ending: Exit) -> bool:
        """Returns true if a master that starts after this exit yields to a replica with newer data."""
        has_crashed_without_aof = self._promise.durability == "snapshots" and ending.kind in (Kind.KILL, Kind.POWER_CUT)
        return self._promise.is_cluster or has_crashed_without_aof

    def _was_written_on_outdated_data(self) -> bool:
        """Returns true if the server had just restarted after a crash, and all its writes until this one have given way
        to those from before the crash."""
        endings = self._history.exits_of(self._server, 0, self._time) if self._server else []
        crash, shard = next((it for it in reversed(endings) if it.kind is not Kind.STOP), None), self._shard
        if self._promise.is_cluster or not crash or not self._compares_with_replicas(crash):
            return False
        since_start = [mark for mark in shard.marks if mark.server is self._server and crash.time < mark.sent <= self._time]
        # A stop soon after a crash counts as clean if a client has written since, or if the server has its data back.
        newest = [mark for mark in shard.marks if mark.acknowledged < crash.time][-1:]
        observed = (it for it in shard.observations[crash.node] if crash.time < it.time < endings[-1].time)
        has_data_back = any(it.has(mark) for it in observed for mark in newest)
        if has_data_back or any(mark.acknowledged < endings[-1].time for mark in since_start):
            return False
        is_early = self._time < self._return_after(crash) + REPL_TIMEOUT_SECONDS
        return len(shard.nodes) > 1 and is_early and not any(map(shard.survives, since_start))

    def _power_cut_before_fsync(self) -> float:
        """Returns when the server lost power while the write awaited its fsync, or after that fsync had failed, or 0.
        Until then, a later write proves nothing about this one, because it may have survived in the next INCR file."""
        for ending in self._history.exits_of(self._server, self._time, math.inf) if self._server else ():
            if ending.reveals_failed_fsync and self._has_failed_to_fsync(ending.node):
                return ending.time
            if ending.kind is Kind.POWER_CUT and self._promise.durability == "everysec":
                return ending.time if self._why_disk_lacks(ending, self._time) else 0
        return 0

    def _has_failed_to_fsync(self, node: Node) -> bool:
        """Returns true if the first fsync after the write may have failed."""
        if self._promise.durability != "everysec":
            return False
        delays = self._history.faults_of(node, (Kind.SLOW_FSYNC, Kind.HUNG_FSYNC), self._time, self._time + EVERYSEC_SECONDS)
        end = max([self._time, *(it.end for it in delays)]) + EVERYSEC_SECONDS
        return bool(self._history.faults_of(node, [Kind.FAILING_FSYNC], self._time, end))

    def _held_since(self, node: Node) -> float:
        """Returns the first time at which the server is known to have had the write."""
        if node is self._server:
            return self._time
        times = [it.time for it in self._shard.observations[node] if self._evidence and it.has(self._evidence)]
        if self._receipt and self._receipt.copies == len(self._shard.nodes) - 1:
            times.append(self._receipt.time)
        for handover in self._history.handovers:
            is_to_node = handover.master is self._server and handover.replica is node
            if is_to_node and self._time <= handover.time and self._has_kept_its_data(handover.master, handover.time):
                times.append(handover.time)
        return min(times, default=math.inf)

    def _has_kept_its_data(self, master: Node, end: float) -> bool:
        """Returns true if the master has neither restarted nor become a replica since the write."""
        was_demoted = any(not it.is_master for it in self._shard.observations[master] if self._time < it.time < end)
        return not was_demoted and not self._history.exits_of(master, self._time - REPLY_SECONDS, end)

    def _why_master_lacks(self, node: Node, time: float) -> Row | None:
        held_since = self._held_since(node)
        if held_since > time:
            if row := self._why_never_received(node, time):
                return row
            # The server may have had the write unobserved, for example while the cluster refused all reads.
            held_since = self._time
        endings = self._history.exits_of(node, held_since, time)
        if node is self._server:
            # The reply may have been on its way when the server crashed.
            just_before = self._history.exits_of(node, held_since - REPLY_SECONDS, held_since)
            endings = [ending for ending in just_before if ending.kind is not Kind.STOP] + endings
        if any(ending.reveals_failed_fsync for ending in endings):
            return Row.FSYNC_FAILED
        is_durable = False
        for ending in endings:
            if is_durable and ending.kind is not Kind.RESTORE:
                continue
            row = self._why_disk_lacks(ending, min(held_since, ending.time))
            if row and not (self._compares_with_replicas(ending) and self._other_server_could_take_over(ending)):
                return row
            # A clean shutdown makes the write durable.
            is_durable = is_durable or (not row and ending.kind is Kind.STOP)
        return None

    def _was_handed_over(self, node: Node, time: float) -> bool:
        """Returns true if SENTINEL FAILOVER has moved the role from the running master of the write to this server."""
        return any(
            (it.master, it.replica) == (self._server, node)
            and it.requested <= time
            and self._time <= it.promoted + REPLY_SECONDS
            and self._has_kept_its_data(it.master, it.requested)
            and not self._history.exits_of(it.master, it.requested, it.promoted)
            and not self._has_just_lost_its_data(it.master, it.requested)
            for it in self._history.planned_promotions
        )

    def _has_just_lost_its_data(self, master: Node, time: float) -> bool:
        """Until a replica has copied its old data, a sentinel replaces such a master without a handover."""
        kinds = [Kind.RESTORE, *(Kind.KILL, Kind.POWER_CUT) * (self._promise.durability == "snapshots")]
        for ending in self._history.exits_of(master, 0, time)[-1:]:
            new_marks = [mark for mark in self._shard.marks if mark.server is master and ending.time < mark.sent <= time]
            of_replicas = (it for node, seen in self._shard.observations.items() if node is not master for it in seen)
            has_synced = any(it.has(mark) for it in of_replicas if ending.time < it.time <= time for mark in new_marks)
            return ending.kind in kinds and time < self._return_after(ending) + RESCUE_SECONDS and not has_synced
        return False

    def _why_never_received(self, node: Node, time: float) -> Row | None:
        if self._was_handed_over(node, time):
            return None
        earlier = [it for it in self._shard.observations[node] if it.time <= time]
        # The promotion may have happened at any time before the next observation.
        last_as_replica = max((it.time for it in earlier if not it.is_master), default=math.inf)
        first_as_master = min((it.time for it in earlier if it.time > last_as_replica), default=time)
        is_promoted_later = last_as_replica < math.inf and first_as_master >= self._time
        if is_promoted_later:
            return self._why_promoted_without(node, last_as_replica, first_as_master)
        if self._promise.is_cluster:
            return Row.CLUSTER_HIDDEN_FAILOVER if self._may_have_missed_a_failover() else None
        if self._is_fenced():
            return None
        # The sentinels must demote the second master soon after the faults have ended.
        faults = [it for it in self._history.faults if it.kind is not Kind.NODE_RESET]
        if any(it.master is self._server and it.time < self._time for it in self._history.handovers):
            # A master that hands over steps down by itself, so it needs no sentinel for that.
            faults = [it for it in faults if any(node in self._shard.nodes for node in (*it.nodes, *it.peers))]
        is_disturbed = any(it.may_disturb(self._time - DEMOTION_SECONDS, self._time) for it in faults)
        return Row.SENTINEL_SPLIT_BRAIN if is_disturbed else None

    def _is_fenced(self) -> bool:
        """A manual failover, a reset of a sentinel and the clean shutdown of several ones each end the fencing."""
        endings = [it for it in self._history.exits if it.node.is_sentinel and it.time <= self._time]
        is_lifted = any(it.kind is Kind.NODE_RESET for it in endings) or sum(it.kind is Kind.STOP for it in endings) > 1
        is_manual = any(time <= self._time for time in self._history.requested_failovers)
        return self._promise.has_fencing and not is_lifted and not is_manual

    def _why_promoted_without(self, replica: Node, last_as_replica: float, first_as_master: float) -> Row | None:
        """The master must have failed, because a planned failover loses nothing. The replica must have been unable to
        receive the write."""
        master, history = self._server, self._history
        if not master or has_outlived_lease(self._promise, history, self._shards, master, self._time):
            return None
        if self._is_fenced() and has_outlived_sentinel_lease(self._promise, history, self._shard, master, self._time):
            return None
        if not self._has_failed(master, replica, last_as_replica, first_as_master):
            return None
        if self._has_announced_its_stop(master, last_as_replica, first_as_master):
            return None
        if not delivery.was_prevented(history, self._shard, master, replica, self._time, last_as_replica, first_as_master):
            return None
        return Row.CLUSTER_MASTER_FAILS if self._promise.is_cluster else Row.SENTINEL_MASTER_FAILS

    def _has_failed(self, master: Node, replica: Node, last_as_replica: float, first_as_master: float) -> bool:
        """Returns true if a fault can have made the master look failed. One of its link to the replica alone cannot."""
        for fault in self._history.faults:
            counterparts = fault.nodes if master in fault.peers else fault.peers
            if master not in (*fault.nodes, *fault.peers) or list(counterparts) == [replica]:
                continue
            if fault.may_disturb(self._time, first_as_master):
                return True
            deadline = self._history.end_of_calm_period(fault.effects_end, SENTINEL_FAILOVER_SECONDS)
            if not self._promise.is_cluster and fault.may_disturb(0, first_as_master) and last_as_replica <= deadline:
                return True
        return False

    def _has_announced_its_stop(self, master: Node, last_as_replica: float, first_as_master: float) -> bool:
        """Returns true if the master has stopped cleanly before the promotion, and no fault has kept its last offset from
        the sentinels or the voters. They must then wait for the master."""
        history = self._history
        endings = history.exits_of(master, self._time, last_as_replica)
        if [it.kind for it in endings] != [Kind.STOP]:
            return False
        start = endings[0].time - self._promise.timeout
        if any(start <= time <= first_as_master for time in history.requested_failovers):
            return False

        def concerns_only_the_shard(fault: Fault) -> bool:
            if fault.kind is Kind.STOP and list(fault.nodes) == [master]:
                return True
            ends = (*fault.nodes, *fault.peers)
            # A master that stalls may be replaced before it stops.
            return all(node in self._shard.nodes for node in ends) and (bool(fault.peers) or master not in ends)

        return all(concerns_only_the_shard(it) for it in history.faults if it.may_disturb(start, first_as_master))

    def _may_have_missed_a_failover(self) -> bool:
        """With three masters or more, two sides of a partition can each count a majority if they know different ones."""
        partitions = (it for it in self._history.faults if it.kind in PARTITION_KINDS)
        is_partitioned = any(fault.may_disturb(self._time, self._time) for fault in partitions)
        has_other_failover = any(shard.has_failed_over(self._time) for shard in self._other_shards)
        return len(self._other_shards) >= 2 and is_partitioned and has_other_failover

    def _why_disk_lacks(self, ending: Exit, held_since: float) -> Row | None:
        durability, node = self._promise.durability, ending.node
        if ending.kind is Kind.RESTORE:
            is_in_backup = durability != "snapshots" and self._acknowledged < self._history.backup_time - STORE_SECONDS
            return None if is_in_backup else Row.BACKUP_RESTORED
        if ending.kind is Kind.NODE_RESET or self._is_confirmed_on_disk(ending):
            return None
        if durability == "snapshots":
            return None if ending.kind is Kind.STOP else Row.NO_AOF
        loses_cache = ending.kind is Kind.POWER_CUT
        if node is self._server and durability == "always":
            return None
        needed = EVERYSEC_SECONDS if loses_cache and durability == "everysec" else STORE_SECONDS
        # A frozen server does not fsync.
        kinds = [*DISK_KINDS, Kind.PAUSE]
        if ending.kind is Kind.STOP:
            needed, kinds = 0.0, [Kind.FAILING_FSYNC] if node is self._server else list(DISK_ERROR_KINDS)
        elif node is self._server and not loses_cache:
            # A master acknowledges a write only after the kernel has accepted it.
            needed, kinds = 0.0, []
        # The periods in which the write could not reach the disk, each with its start, its end and its row.
        obstacles = []
        for fault in self._history.faults_of(node, kinds, held_since - REPAIR_SECONDS, ending.time):
            end = fault.end + REPAIR_SECONDS * (fault.kind in DISK_ERROR_KINDS)
            row = DISK_ROWS[fault.kind] if node is self._server else Row.REPLICA_CANNOT_WRITE
            obstacles.append((fault.start, end, row))
        written = held_since - REPLY_SECONDS * (node is self._server)
        for earlier in self._history.exits_of(node, written, ending.time) if loses_cache else ():
            if earlier.kind is Kind.KILL:
                obstacles.append((earlier.time, self._return_after(earlier), Row.POWER_EVERYSEC))
        healthy_since, reason = held_since, Row.POWER_EVERYSEC if loses_cache else Row.REPLICA_CANNOT_WRITE
        for start, end, row in sorted(obstacles, key=lambda obstacle: obstacle[0]):
            if start - healthy_since > needed:
                return None
            healthy_since, reason = max(healthy_since, end), row
        return reason if ending.time - healthy_since < needed else None

    def _is_confirmed_on_disk(self, ending: Exit) -> bool:
        receipt = self._receipt
        if not receipt or ending.time < receipt.time:
            return False
        return receipt.is_fsynced if ending.node is self._server else receipt.fsynced_copies == len(self._shard.nodes) - 1

    def _return_after(self, ending: Exit) -> float:
        times = (it.time for it in self._shard.observations[ending.node] if it.time > ending.time)
        return next(times, math.inf)

    def _other_server_could_take_over(self, ending: Exit) -> bool:
        """Returns true if another server kept running with the write, and nothing has disturbed the election."""
        returned = self._return_after(ending)
        end = returned + COMPARISON_SECONDS
        if self._promise.failover_timeout:
            end += self._promise.timeout + SENTINEL_FAILOVER_SECONDS
        faults = (it for it in self._history.faults if it.kind not in EXIT_KINDS or list(it.nodes) != [ending.node])
        # The master waits longer for an election that waits for a disk.
        faults = (it for it in faults if it.kind is not Kind.SLOW_FSYNC or it.seconds > TOLERATED_FSYNC_SECONDS)
        if any(fault.may_disturb(returned, end) for fault in faults):
            return False
        others = (node for node in self._shard.nodes if node is not ending.node)
        running = (node for node in others if not self._history.exits_of(node, self._time, end))
        return any(self._held_since(node) < returned for node in running)
