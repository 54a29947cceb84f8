"""Finds the promises that servers have broken during an episode, whether or not a write was lost as a result."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from .history import DISK_KINDS, POWER_KINDS, Exit, History, Kind
from .ledger import Receipt, ShardLedger
from .nodes import Node

Durability = Literal["snapshots", "everysec", "always"]

# How long a server with a healthy disk may take to store what it has received or decided.
STORE_SECONDS = 0.2
# A master notices the end of its lease within this time.
LEASE_SLACK_SECONDS = 0.3
# The target of an atomic slot migration waits this long for a connected replica to have the keys.
IMPORT_SECONDS = 10.0


@dataclass(frozen=True)
class Promise:
    """What the deployment's settings promise."""

    durability: Durability
    is_cluster: bool
    has_durable_writes: bool
    # After this many seconds, the servers count a silent one as failed.
    timeout: float
    # The sentinels' `failover-timeout` in seconds, or 0 if there are no sentinels.
    failover_timeout: float = 0
    # The master holds a lease of sentinels with `lease yes`.
    has_fencing: bool = False
    sentinels: int = 3


def broken_promises(promise: Promise, history: History, shards: Sequence[ShardLedger]) -> Iterator[str]:
    for shard in shards:
        for mark in (*shard.marks, *shard.other_replies):
            reply = Receipt(mark, mark.acknowledged, promise.durability == "always", int(promise.has_durable_writes), 0)
            for receipt in filter(None, (reply, shard.receipts.get(mark))):
                if reason := _why_impossible(history, shard, receipt):
                    yield f"{mark.server} confirmed {mark}, although {reason}"
            if has_outlived_lease(promise, history, shards, mark.server, mark.sent):
                yield f"{mark.server} acknowledged {mark}, although it had been cut off for over {promise.timeout:g} s"
        yield from _writes_without_default_lease(promise, history, shard)
        yield from _imports_without_replica(history, shard)
        if promise.durability == "snapshots":
            yield from _shutdowns_without_snapshot(promise, history, shard)
    yield from _second_votes(history)


def _why_impossible(history: History, shard: ShardLedger, receipt: Receipt) -> str | None:
    master, start, end = receipt.mark.server, receipt.mark.sent, receipt.time
    if receipt.is_fsynced and not _could_fsync(history, master, start, end):
        return "its disk could not complete an fsync in that time"
    reached = [node for node in shard.nodes if node is not master and _could_answer(history, master, node, start, end)]
    # A replica may have restarted between its acknowledgement and the test's question.
    reached = [node for node in reached if node not in receipt.lacking or history.exits_of(node, start, end + 1)]
    if len(reached) < max(receipt.copies, receipt.fsynced_copies):
        return f"only {len(reached)} replicas could have received it"
    fsynced = [node for node in reached if _could_fsync(history, node, start, end)]
    if len(fsynced) < receipt.fsynced_copies:
        return f"only {len(fsynced)} replicas could complete an fsync in that time"
    return None


def _could_fsync(history: History, node: Node, start: float, end: float) -> bool:
    faults = history.faults_of(node, (Kind.SLOW_FSYNC, Kind.HUNG_FSYNC, Kind.FAILING_FSYNC), start, end)
    lasting = (it for it in faults if it.covers(start, end))
    return all(it.kind is Kind.SLOW_FSYNC and it.seconds <= end - start for it in lasting)


def _could_answer(history: History, master: Node, replica: Node, start: float, end: float) -> bool:
    kinds = [Kind.KILL, *POWER_KINDS]
    # A process that starts during a freeze is not frozen.
    if not history.exits_of(replica, 0, end):
        kinds.append(Kind.PAUSE)
    is_away = any(it.covers(start, end) for it in history.faults_of(replica, kinds, start, end))
    delays = (it for it in history.faults if it.kind is Kind.DELAY and it.is_between(master, replica))
    is_too_far = any(it.covers(start, end) and it.seconds > end - start for it in delays)
    return not is_away and not is_too_far and not history.is_partitioned(master, replica, start, end)


def _imports_without_replica(history: History, shard: ShardLedger) -> Iterator[str]:
    for start, end, target in history.imports:
        if target in shard.nodes and end - start < IMPORT_SECONDS:
            replicas = (node for node in shard.nodes if node is not target)
            if not any(_could_answer(history, target, replica, start, end) for replica in replicas):
                yield f"{target} took over a slot, although no replica could have received its keys"


def has_outlived_lease(
    promise: Promise, history: History, shards: Sequence[ShardLedger], master: Node, time: float
) -> bool:
    """Returns true if one of several masters of a cluster has reached no other voter for longer than the node timeout."""
    start = time - promise.timeout - LEASE_SLACK_SECONDS
    voters = [node for shard in shards for node in shard.nodes if node is not master]
    if len(shards) >= 3:
        # Only the masters vote.
        replicas = [node for shard in shards for node in shard.nodes if shard.has_only_been_replica(node)]
        voters = [node for node in voters if node not in replicas]
    return len(shards) > 1 and all(history.is_partitioned(master, node, start, time) for node in voters)


def has_outlived_sentinel_lease(promise: Promise, history: History, shard: ShardLedger, master: Node, time: float) -> bool:
    """Returns true if a master has reached neither a replica nor a majority of the sentinels for longer than its lease."""
    start = time - promise.timeout - LEASE_SLACK_SECONDS
    involved = {node for fault in history.faults for node in (*fault.nodes, *fault.peers)}
    unreachable = [node for node in involved if history.is_partitioned(master, node, start, time)]
    lacks_replicas = all(node in unreachable for node in shard.nodes if node is not master)
    return lacks_replicas and 2 * sum(node.is_sentinel for node in unreachable) > promise.sentinels


def _writes_without_default_lease(promise: Promise, history: History, shard: ShardLedger) -> Iterator[str]:
    for partition in history.partitions_of_lease_holders:
        for mark in (*shard.marks, *shard.other_replies):
            if mark.server in partition.nodes and partition.start + promise.timeout < mark.sent and mark.acknowledged < partition.end:
                yield f"{mark.server} acknowledged {mark}, although its lease had expired"


def _shutdowns_without_snapshot(promise: Promise, history: History, shard: ShardLedger) -> Iterator[str]:
    for ending in history.exits:
        # A server that is still loading stops without a snapshot.
        observations = shard.observations.get(ending.node, ())
        was_serving = any(it.journals and ending.time - 1 < it.time <= ending.time for it in observations)
        for stop in history.faults_of(ending.node, [Kind.STOP], ending.time, ending.time)[:1]:
            # A full disk is not judged, because the server may free enough space.
            errors = history.faults_of(ending.node, [Kind.FAILING_FSYNC], stop.start, ending.time)
            has_failed = any(it.covers(stop.start, ending.time) for it in errors)
            is_first_exit = history.exits_of(ending.node, ending.time - 1, ending.time) == [ending]
            needs_snapshot = promise.is_cluster or not _is_unchanged_since_crash(history, shard, ending)
            if ending.kind is Kind.STOP and was_serving and is_first_exit and has_failed and needs_snapshot:
                yield f"{ending.node} exited with status 0, although its disk could not store a snapshot"


def _is_unchanged_since_crash(history: History, shard: ShardLedger, ending: Exit) -> bool:
    """Such a master keeps the snapshot that it has loaded, because a new one would look recent beside its replicas."""
    earlier = [it for it in history.exits_of(ending.node, 0, ending.time) if it is not ending]
    if not earlier or earlier[-1].kind not in (Kind.KILL, Kind.POWER_CUT) or shard.has_only_been_replica(ending.node):
        return False
    return not any(mark.server is ending.node and earlier[-1].time < mark.sent <= ending.time for mark in shard.marks)


def _second_votes(history: History) -> Iterator[str]:
    """A node logs a vote before it stores it, and sends it only afterwards. So it may forget one that it had not stored."""
    for index, first in enumerate(history.votes):
        for second in history.votes[index + 1 :]:
            if (second.voter, second.epoch) != (first.voter, first.epoch) or second.candidate == first.candidate:
                continue
            stored = first.time + STORE_SECONDS
            is_delayed = history.faults_of(first.voter, (*DISK_KINDS, Kind.PAUSE), first.time, stored)
            endings = history.exits_of(first.voter, first.time, second.time)
            if not any(it.kind is Kind.NODE_RESET or is_delayed or it.time <= stored for it in endings):
                yield f"{first.voter} voted for two candidates in epoch {first.epoch}"
