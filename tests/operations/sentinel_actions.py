"""The routine operations on a Sentinel group.

An action starts a phase wherever the kind of outage that it allows changes. It calls `checkpoint` before each fault that
lets asynchronous replication lose writes. The runner settles the group afterwards.
Members are addressed by index: server 0 is the current master. A machine is a server together with a sentinel.
"""

import math
import time
from collections.abc import Sequence
from typing import Literal

from .guarantees import Row
from .nodes import Fault, Node
from .outages import Outage, sentinel_limits
from .sentinel import Comeback, Group
from .sentinel_config import MASTER_NAME, QUORUM
from .sentinel_view import entries, info
from .waiting import Stuck

# The member that stays off after a power cut until the others serve, each together with a sentinel.
Absent = Literal["none", "master", "replica"]


def prepare_restart(group: Group, fault: Fault, *, wiped: bool = False) -> None:
    """Excuses the writes that are lost when the master returns before a failover, and no replica contradicts it."""
    if wiped or not group.settings.keeps_data(fault):
        saved = -math.inf if wiped else group.master.snapshot_time()
        group.load.excuse(Row.NO_PERSISTENCE if fault == "stop" and not wiped else Row.NO_REPLICA_RETURNS, None, saved, math.inf)
    group.checkpoint()


def _yields_to_replica(group: Group, fault: Fault, *, wiped: bool) -> bool:
    """Returns true if the master will find that its running replicas have newer data."""
    is_supported = all(node.is_redstart for node in group.servers)
    is_behind = wiped or (fault == "kill" and not group.settings.keeps_data(fault))
    return is_supported and is_behind and bool(group.replicas) and not group.fleet.features.acks


def _known(group: Group, kind: str) -> int:
    """Returns how many replicas or other sentinels a sentinel knows. Former members count until SENTINEL RESET."""
    return max(len(entries(node, kind)) for node in group.sentinels)


def _has_former_sentinels(group: Group) -> bool:
    """The master counts a lost sentinel for at least 10 s after the other sentinels have forgotten it."""
    return group.has_lost_sentinel or _known(group, "SENTINELS") >= len(group.sentinels)


def _may_lose_lease(group: Group, down: Sequence[Node]) -> bool:
    """Returns true if, without these members, a master with a lease misses half of the sentinels."""
    has_default_lease = group.master.is_redstart and not group.fleet.features.acks
    remaining = len({*group.sentinels} - {*down})
    return (group.settings.has_lease or has_default_lease) and 2 * remaining <= 1 + _known(group, "SENTINELS")


def may_be_fenced(group: Group, down: Sequence[Node]) -> bool:
    """Returns true if the master also misses a replica, and so must assume that it was replaced in a partition."""
    return _may_lose_lease(group, down) and len({*group.replicas} - {*down}) < _known(group, "REPLICAS")


def _outage_without(group: Group, down: Sequence[Node]) -> Outage:
    """The expiry of the default lease must not be noticeable."""
    return Outage.LEASE_EXPIRY if group.settings.has_lease and _may_lose_lease(group, down) else Outage.NONE


def _hand_over(group: Group, sentinel: Node) -> None:
    old = group.master
    group.load.phase("handover", Outage.HANDOVER)
    if not sentinel.is_redstart:
        group.checkpoint(Row.SENTINEL_OF_REDIS)
    group.load.burst()
    group.command_failover(sentinel)
    group.await_successor(old)


def _replace_master(group: Group, old: Node, sentinels: Sequence[Node], comeback: Comeback) -> None:
    """Waits until a successor serves, then brings back the old master and the sentinels that went down with it."""
    group.await_successor(old)
    group.load.await_service()
    # A returning sentinel names the old master until it receives a hello message.
    group.load.phase("return", Outage.RESTART if sentinels else Outage.NONE)
    for node in [*sentinels, old]:
        group.bring_back(node, comeback)


def failover(group: Group, sentinel: int) -> None:
    _hand_over(group, group.sentinels[sentinel])


def stop_hook(group: Group, asked: int, stopped: int, comeback: Comeback) -> None:
    """A pod's stop hook sends SENTINEL FAILOVER and returns. The master and a sentinel get SIGTERM at once."""
    old, sentinel = group.master, group.sentinels[stopped]
    group.load.phase("failover", Outage.FAILOVER)
    group.checkpoint(Row.SENTINEL_FAILOVER_OF_DOWN_MASTER)
    group.load.burst()
    group.command_failover(group.sentinels[asked])
    group.interrupt([sentinel, old], "stop")
    _replace_master(group, old, [sentinel], comeback)


def lose_master(group: Group, fault: Fault, sentinels: list[int], asked: int | None, comeback: Comeback) -> None:
    """The master goes down with some sentinels. The failover is automatic unless a sentinel is asked for it."""
    old, lost = group.master, [group.sentinels[index] for index in sentinels]
    group.load.phase("failover", Outage.FAILOVER)
    # On SIGTERM a master waits for its replicas.
    if fault != "stop":
        group.checkpoint()
    group.interrupt([*lost, old], fault)
    if asked is not None:
        group.command_failover(group.sentinels[asked])
    _replace_master(group, old, lost, comeback)


def restart_master(group: Group, fault: Fault, comeback: Comeback) -> None:
    """The master is back before the sentinels count it as down."""
    old, yields = group.master, _yields_to_replica(group, fault, wiped=comeback.wiped)
    if yields:
        group.load.phase("restart", Outage.FAILOVER)
        group.checkpoint()
    else:
        group.load.phase("restart", Outage.RESTART)
        prepare_restart(group, fault, wiped=comeback.wiped)
    can_elect = group.tolerates_loss_of(old)
    old.interrupt(fault)
    group.bring_back(old, comeback)
    if yields and not can_elect:
        # The master would otherwise wait longer than `repl-timeout` before it copies the data back.
        group.command_failover(group.sentinels[0])
        group.await_successor(old)


def restart_promoted_master(group: Group, fault: Fault, wiped: bool) -> None:
    """A promoted master restarts at once with the `replicaof` that it had before, and so follows its own replica."""
    old = group.master
    failover(group, 0)
    group.settle()
    group.load.await_service()
    group.load.phase("restart", Outage.FAILOVER)
    promoted = group.master
    group.checkpoint()
    promoted.interrupt(fault)
    group.generate_file(promoted, old)
    if wiped:
        promoted.erase_disk()
    group.start(promoted)


def restart_others(
    group: Group, replicas: list[int], sentinels: list[int], fault: Fault, hold: bool, comeback: Comeback
) -> None:
    """Replicas and sentinels go down together while the master stays."""
    nodes = [group.servers[index] for index in replicas] + [group.sentinels[index] for index in sentinels]
    lacks_acks = len(group.replicas) - len(replicas) < group.fleet.features.acks
    is_blocked = lacks_acks or may_be_fenced(group, nodes)
    group.load.phase("absence", _outage_without(group, nodes), outage_accepted=is_blocked)
    group.interrupt(nodes, fault)
    if hold:
        group.hold(must_serve=not is_blocked)
    # With their original files, the replicas may follow a former master until the sentinels correct them.
    may_stray = is_blocked and comeback.file == "original"
    unblocked = Outage.FENCED_FORMER_MASTER if group.returns_fenced_former_master(nodes, comeback) else Outage.NONE
    group.load.phase("return", Outage.RESTART if is_blocked else unblocked, outage_accepted=may_stray)
    for node in nodes:
        group.bring_back(node, comeback)


def roll_sentinels(group: Group, order: list[int], fault: Fault, comeback: Comeback) -> None:
    group.load.phase("rolling restart")
    for index in order:
        group.sentinels[index].interrupt(fault)
        group.bring_back(group.sentinels[index], comeback)
        group.settle()
    group.hold()


def roll_machines(group: Group, order: list[int], comeback: Comeback, reboot: bool) -> None:
    """A rolling update of pods whose stop hook waits until the master has handed over."""
    for index, server in [(index, group.servers[index]) for index in order]:
        sentinel = group.sentinels[index % len(group.sentinels)]
        if server is group.master:
            _hand_over(group, sentinel)
        group.load.phase(f"restart of {server} and {sentinel}")
        group.interrupt([sentinel, server], "stop")
        if reboot:
            server.reboot()
            sentinel.reboot()
        if group.returns_fenced_former_master([server, sentinel], comeback):
            group.load.phase(f"return of {server} and {sentinel}", Outage.FENCED_FORMER_MASTER)
        group.bring_back(server, comeback)
        group.bring_back(sentinel, comeback)
        group.settle()
        group.load.await_service()


def _has_started_without_data(replica: Node) -> bool:
    """An empty snapshot with a replication offset counts as data, because the master was empty at that offset."""
    return replica.query_when_loaded("DBSIZE") == 0 and int(info(replica)["slave_repl_offset"]) <= 1


def _promote_empty_replica(group: Group) -> None:
    """The master may return with its keys, so only an administrator may replace it with an empty replica."""
    group.load.phase("no eligible replica", outage_accepted=True)
    time.sleep(sentinel_limits(group.settings.down_after)[Outage.FAILOVER] + 1)
    for replica in group.replicas:
        if info(replica)["role"] == "master":
            raise Stuck(f"the sentinels have promoted {replica}, which is empty")
    group.load.phase("forced failover", Outage.RESTART)
    group.command_failover(group.running_sentinels[0])


def power_cut(group: Group, fault: Fault, order: list[int], absent: Absent, comeback: Comeback) -> None:
    """Everything goes down. `order` is that of the starts, as indices into the servers followed by the sentinels."""
    old, nodes = group.master, group.servers + group.sentinels
    late = [] if absent == "none" else [group.sentinels[-1], old if absent == "master" else group.servers[-1]]
    # Restarted sentinels grant a lease without all replicas only after down-after-milliseconds.
    fenced = absent != "master" and may_be_fenced(group, group.sentinels + late)
    must_serve = absent != "replica" or not may_be_fenced(group, late)
    group.load.phase("off", outage_accepted=True)
    if absent == "master":
        group.checkpoint()
    else:
        prepare_restart(group, fault, wiped=comeback.wiped)
    if absent == "master" and not group.settings.keeps_data(fault):
        # A replica takes over with what its own files have.
        saved = min(replica.snapshot_time() for replica in group.replicas)
        group.load.excuse(Row.NO_AOF if fault == "kill" else Row.NO_PERSISTENCE, None, saved, math.inf)
    group.interrupt(nodes, fault)
    for index in order:
        nodes[index].reboot()
        if nodes[index] not in late:
            group.bring_back(nodes[index], comeback)
    group.load.phase("start", Outage.FAILOVER if absent == "master" else Outage.RESTART, outage_accepted=fenced)
    if absent == "master":
        if group.sentinels[0].is_redstart and all(map(_has_started_without_data, group.replicas)):
            _promote_empty_replica(group)
        group.await_successor(old)
    if must_serve:
        group.load.await_service()
    group.load.phase("return", Outage.RESTART if late else Outage.NONE)
    for node in late:
        group.bring_back(node, comeback)


def reset(group: Group, at_once: bool) -> None:
    group.load.phase("RESET")
    for sentinel in group.sentinels:
        sentinel.command("SENTINEL", "RESET", MASTER_NAME)
        if not at_once:
            group.settle()


def monitor_again(group: Group, sentinels: list[int], hold: bool) -> None:
    """SENTINEL REMOVE, MONITOR and SET, with which operators correct a sentinel."""
    chosen, master = [group.sentinels[index] for index in sentinels], group.master
    # SENTINEL REMOVE releases the master from its lease, but a former sentinel may not have done so.
    fenced = _has_former_sentinels(group) and may_be_fenced(group, chosen)
    group.load.phase("REMOVE", _outage_without(group, chosen), outage_accepted=fenced)
    for sentinel in chosen:
        sentinel.command("SENTINEL", "REMOVE", MASTER_NAME)
    if hold:
        group.hold(must_serve=not fenced)
    group.load.phase("MONITOR", Outage.RESTART if fenced else Outage.NONE)
    for sentinel in chosen:
        sentinel.command("SENTINEL", "MONITOR", MASTER_NAME, group.settings.host(master), master.address.port, QUORUM)
        for name, value in group.settings.master_options(master).items():
            sentinel.command("SENTINEL", "SET", MASTER_NAME, name, value)


def scale(group: Group, replicas: int, sentinels: int, fault: Fault) -> None:
    """Adds or removes members until the group has these numbers. The sentinels keep remembering removed members."""
    surplus = group.sentinels[sentinels:] + group.replicas[replicas:]
    # A sentinel that is stopped releases the master from its lease. One that was killed, now or earlier, has not.
    fenced = (fault == "kill" or _has_former_sentinels(group)) and may_be_fenced(group, surplus)
    group.load.phase("scaling", _outage_without(group, surplus), outage_accepted=fenced)
    for node in reversed(surplus):
        group.remove(node, fault)
    if fenced:
        for sentinel in group.sentinels:
            sentinel.command("SENTINEL", "RESET", MASTER_NAME)
        if len(group.sentinels) == 1:
            # A single sentinel renews no lease, so the administrator follows the advice in the master's log.
            group.master.command("FAILOVER", "LEASE", "OFF")
    if surplus:
        group.hold()
    while len(group.replicas) < replicas:
        group.add("server")
    while len(group.sentinels) < sentinels:
        group.add("sentinel")


def scale_to_one(group: Group) -> None:
    """Scales down to the master's machine, restarts that with new files, and scales up again."""
    replicas, sentinels = len(group.replicas), len(group.sentinels)
    scale(group, 0, 1, "stop")
    group.load.phase("restart", Outage.RESTART)
    prepare_restart(group, "stop")
    group.interrupt(group.servers + group.sentinels, "stop")
    group.bring_back(group.master, Comeback("generated"))
    group.bring_back(group.sentinels[0], Comeback("generated", wiped=True))
    group.load.await_service()
    scale(group, replicas, sentinels, "stop")
