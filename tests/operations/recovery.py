"""How long a deployment may take to recover after the faults of an episode have ended."""

import itertools
from collections.abc import Sequence

from .history import (
    DISK_KINDS,
    PARTITION_KINDS,
    REPLICATION_TIMEOUT,
    History,
    Kind,
    MigrationJob,
)
from .nodes import Node
from .promises import Promise

# For a restart, an election, and clients that must find the new master.
BASE_SECONDS = 5.0
# A sentinel that has noticed a pause or a jump of its clock does not act for this long.
TILT_SECONDS = 30.0
# A sentinel demotes a second master, or redirects a replica, within two periods of INFO.
RECONFIGURATION_SECONDS = 20.0


def recovery_limit(promise: Promise, history: History, shards: Sequence[Sequence[Node]], now: float) -> float:
    """Returns the seconds from `now` within which writes must resume."""
    limit = BASE_SECONDS + 2 * promise.timeout + _time_until_links_work(history, shards, now)
    if promise.failover_timeout:
        limit += RECONFIGURATION_SECONDS + _time_until_sentinels_act(promise, history, shards[0], now)
    return limit


def time_until_jobs_end(history: History, jobs: Sequence[MigrationJob], now: float) -> float:
    """An atomic slot migration whose connection a firewall has forgotten ends after `repl-timeout`. Writes continue."""
    forgotten = (it for it in history.faults if it.kind is Kind.FORGET)
    ends = [it.effects_end for it in forgotten for job in jobs if job.start <= it.start and it.is_between(job.source, job.target)]
    return max([now, *ends]) - now


def _time_until_links_work(history: History, shards: Sequence[Sequence[Node]], now: float) -> float:
    ends = [now]
    partitions = [it for it in history.faults if it.kind in PARTITION_KINDS]
    for partition in partitions:
        # TCP's backoff keeps growing through overlapping partitions.
        start = min(it.start for it in partitions if it.overlaps(partition.start, partition.end))
        ends.append(partition.end + (partition.end - start))
    replication_links = [pair for shard in shards for pair in itertools.combinations(shard, 2)]
    for fault in history.faults:
        if fault.kind is Kind.FORGET and any(fault.is_between(*link) for link in replication_links):
            ends.append(fault.end + REPLICATION_TIMEOUT)
    # A replica sends nothing while it waits for a sync, so no reset tells it that its master has lost power.
    for sync in history.unfinished_syncs:
        exits = history.exits_of(sync.master, sync.start, now)
        ends += [it.time + REPLICATION_TIMEOUT for it in exits if it.kind is Kind.POWER_CUT]
    return max(ends) - now


def _time_until_sentinels_act(promise: Promise, history: History, servers: Sequence[Node], now: float) -> float:
    ends = [now]
    for fault in history.faults:
        concerns_sentinel = any(node not in servers for node in fault.nodes)
        if concerns_sentinel and fault.kind in (Kind.PAUSE, Kind.CLOCK_JUMP, *DISK_KINDS):
            ends.append(min(fault.end, now) + TILT_SECONDS)
    # A sentinel that has voted starts no failover of its own for twice `failover-timeout`, unless the master changes.
    ends += [vote.time + 2 * promise.failover_timeout for vote in history.votes if not vote.is_settled]
    return max(ends) - now
