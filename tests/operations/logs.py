"""Reads the votes, the planned failovers and the full syncs from the logs of the servers."""

import math
import re
import time
from collections.abc import Iterator, Sequence

from .history import Election, Handover, PlannedPromotion, Sync, Vote
from .nodes import CLOCK_OFFSET_LINE, Node

TIME = re.compile(r"\d+:\w (\d\d \w{3} \d{4} \d\d:\d\d:\d\d)\.(\d{3}) ")
VOTE = r"Failover auth granted to (\w+) .*for epoch (\d+)|\+vote-for-leader (\w+) (\d+)"
SYNC_START = "Non blocking connect for SYNC fired"
SYNC_END = "sync started|Finished with success|Successful partial resync|MASTER MODE|election won|Redis is starting"
# A replica of a cluster gives up a manual failover after this time.
MANUAL_FAILOVER_SECONDS = 5


def _find(node: Node, pattern: str, since: float) -> Iterator[tuple[float, list[str]]]:
    """Yields the time of each matching line, on the clock `time.monotonic`, and the groups that have matched."""
    log, clock_offset = node.whole_log(), 0.0
    for found in re.finditer(f"{CLOCK_OFFSET_LINE}.*|{pattern}", log):
        if found.group().startswith(CLOCK_OFFSET_LINE):
            clock_offset = float(found.group().removeprefix(CLOCK_OFFSET_LINE))
        elif stamp := TIME.match(log, log.rfind("\n", 0, found.start()) + 1):
            wall_time = time.mktime(time.strptime(stamp[1], "%d %b %Y %H:%M:%S")) + int(stamp[2]) / 1000
            moment = wall_time - clock_offset - time.time() + time.monotonic()
            if moment >= since:
                yield moment, [group for group in found.groups() if group is not None]


def votes(nodes: Sequence[Node], since: float) -> list[Vote]:
    found = []
    for node in nodes:
        switches = [moment for moment, _ in _find(node, r"\+switch-master", since)] if node.is_sentinel else []
        for moment, (candidate, epoch) in _find(node, VOTE, since):
            found.append(Vote(moment, node, candidate, int(epoch), any(switch > moment for switch in switches)))
    return found


def elections(nodes: Sequence[Node], since: float) -> list[Election]:
    return [Election(moment, node) for node in nodes for moment, _ in _find(node, "Failover election won", since)]


def handovers(shard: Sequence[Node], since: float) -> list[Handover]:
    by_host = {node.address.host: node for node in shard}
    caught_up = [(moment, node) for node in shard for moment, _ in _find(node, "manual failover can start", since)]
    found = []
    for master in shard:
        for moment, (host,) in _find(master, r"Failover target ([\d.]+):\d+ is synced", since):
            if host in by_host:
                found.append(Handover(moment, master, by_host[host]))
        for paused, _ in _find(master, "Manual failover requested by replica", since):
            replicas = (node for moment, node in caught_up if paused <= moment <= paused + MANUAL_FAILOVER_SECONDS)
            found += [Handover(paused, master, replica) for replica in replicas]
    return found


def _was_starting(server: Node, at: float) -> bool:
    """A server that has not loaded its data yet cannot hand over."""
    steps = [groups for moment, groups in _find(server, "(Redis is starting)|Ready to accept", -math.inf) if moment <= at]
    return bool(steps and steps[-1])


def planned_promotions(sentinel: Node, servers: Sequence[Node], since: float) -> Iterator[PlannedPromotion]:
    by_host = {node.address.host: node for node in servers}
    events = r"(user requested FAILOVER|[+-]sdown master|\+switch-master|-failover-abort|Sentinel ID is)"
    promotion = r"\+promoted-slave slave \S+ (\S+) \d+ @ \S+ (\S+)"
    requested, is_down = None, False
    for moment, (event, *master) in _find(sentinel, f"{events}|{promotion}", -math.inf):
        if master and requested is not None and requested >= since and {event, *master} <= by_host.keys():
            promotions = [PlannedPromotion(requested, moment, by_host[master[0]], by_host[event])]
            yield from (it for it in promotions if not _was_starting(it.master, it.requested))
        if event.endswith(("sdown master", "switch-master", "ID is")):
            is_down = event.startswith("+sdown")
        requested = moment if event == "user requested FAILOVER" and not is_down else None


def unfinished_syncs(shard: Sequence[Node], since: float) -> list[Sync]:
    """Returns the syncs in which a replica has connected to its master, and still waits for the data."""
    by_host = {node.address.host: node for node in shard}
    found = []
    for node in shard:
        steps = list(_find(node, f"({SYNC_START})|{SYNC_END}", since))
        hosts = re.findall(r"onnecting to MASTER ([\d.]+):", node.whole_log())
        if steps and steps[-1][1] and hosts and hosts[-1] in by_host:
            found.append(Sync(steps[-1][0], by_host[hosts[-1]]))
    return found


def count_full_syncs(nodes: Sequence[Node], since: float) -> int:
    return sum(1 for node in nodes for _ in _find(node, "Full resync from master", since))
