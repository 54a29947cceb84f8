"""The routine operations on a cluster.

An action starts a phase wherever the kind of outage that it allows changes. It calls `checkpoint` before each fault that
lets asynchronous replication lose writes. The runner settles the cluster afterwards.
"""

import time
from collections.abc import Sequence
from typing import Literal

from . import slot_migration
from .cluster import PREFIXES, Cluster, Move, Role, Shard, voter_ids
from .guarantees import Row
from .load import BURST_SECONDS
from .nodes import Fault, Node
from .outages import Outage
from .waiting import Stuck, require

Comeback = Literal["unchanged", "new address", "new disk", "new disk and address"]
Removal = Literal["del-node", "stop", "kill"]
Disturbance = Literal["none", "cancel", "failover", "kill", "restart", "freeze"]

# How long one master runs while the other is frozen, in `_advance_migration`.
TURN_SECONDS = 0.03
# After CLUSTER FORGET, the nodes ignore that ID for this long.
FORGOTTEN_SECONDS = 60


def detection_time(cluster: Cluster) -> float:
    """Returns the time after which all nodes have noticed that one is silent: a ping is due every half timeout."""
    return 1.5 * cluster.timeout + 0.5


def is_accepted_outage(cluster: Cluster, absent_without_notice: int) -> bool:
    """A cluster's only master refuses writes while two of the three voters are gone."""
    return len(cluster.shards) == 1 and len(cluster.nodes) == 3 and absent_without_notice >= 2


def restart_outage(cluster: Cluster, nodes: Sequence[Node]) -> Outage:
    return Outage.RESTART if any(shard.master in nodes for shard in cluster.shards) else Outage.NONE


def _recover(cluster: Cluster) -> None:
    cluster.settle()
    cluster.load.await_service()


def _hold(cluster: Cluster) -> None:
    """Leaves the cluster as it is until the absent nodes are missed. It must serve then."""
    time.sleep(detection_time(cluster))
    cluster.load.await_service()


def _bring_back(cluster: Cluster, node: Node, comeback: Comeback) -> None:
    if "address" in comeback:
        node.change_address()
    if "disk" in comeback:
        cluster.forget(cluster.ids[node])
        cluster.reinstall(node)
    node.resume()
    if "disk" in comeback:
        cluster.join(node)


def join_replica(cluster: Cluster, shard: Shard) -> None:
    node = cluster.new_node()
    shard.members.append(node)
    node.resume()
    cluster.join(node)


def _remove(cluster: Cluster, node: Node, removal: Removal) -> None:
    cluster.remove(node)
    if removal == "del-node":
        cluster.forget(cluster.ids[node])
        node.is_reset = True
        node.command("CLUSTER", "RESET", "SOFT")
        node.interrupt("stop")
    else:
        node.interrupt(removal)
        cluster.forget(cluster.ids[node])


def _promises_failover(shard: Shard) -> bool:
    return shard.replicas[0].fields("CLUSTER", "INFO").get("cluster_failover_possible") == "1"


def _await_successor(cluster: Cluster, shard: Shard, *, automatic: bool) -> None:
    """Waits for the failover that can be expected. Otherwise an administrator steps in after a fixed time."""
    patience = cluster.limit if automatic else detection_time(cluster) + 1
    if not cluster.await_promotion(shard, shard.replicas, patience):
        if automatic:
            raise Stuck(f"after {patience:.0f} s no replica has replaced {shard.master}")
        cluster.load.phase("takeover", Outage.RESTART)
        cluster.fail_over(shard, shard.replicas[0], "TAKEOVER")
    cluster.load.end_risks()
    cluster.load.await_service()


def add_replica(cluster: Cluster, shard: int) -> None:
    cluster.load.phase("joining")
    join_replica(cluster, cluster.shards[shard])


def add_and_remove_replica(cluster: Cluster, shard: int, removal: Removal) -> None:
    add_replica(cluster, shard)
    node = cluster.shards[shard].members[-1]
    _recover(cluster)
    cluster.load.phase("removing")
    _remove(cluster, node, removal)


def add_witness(cluster: Cluster) -> None:
    cluster.load.phase("joining")
    cluster.witness = cluster.new_node()
    cluster.witness.resume()
    cluster.join(cluster.witness)


def remove_node(cluster: Cluster, role: Role, removal: Removal) -> None:
    cluster.load.phase("removing")
    _remove(cluster, cluster.node(role), removal)
    _hold(cluster)


def add_master(cluster: Cluster, source: int, slot: int, replicas: int, *, atomic: bool) -> None:
    cluster.load.phase("joining")
    shard = Shard([], [cluster.new_node()])
    cluster.shards.append(shard)
    shard.master.resume()
    cluster.join(shard.master)
    cluster.settle()
    cluster.load.phase("resharding", Outage.HANDOVER)
    cluster.move_slot(slot, cluster.shards[source], shard, atomic=atomic)
    for _ in range(replicas):
        join_replica(cluster, shard)
    _hold(cluster)


def remove_master(cluster: Cluster, shard: int, target: int, *, atomic: bool) -> None:
    cluster.load.phase("resharding", Outage.HANDOVER)
    leaving = cluster.shards[shard]
    for slot in list(leaving.slots):
        cluster.move_slot(slot, leaving, cluster.shards[target], atomic=atomic)
    cluster.load.await_service()
    cluster.load.phase("removing")
    for node in leaving.members[::-1]:
        _remove(cluster, node, "del-node")
    cluster.shards.remove(leaving)
    _hold(cluster)


def reshard(cluster: Cluster, source: int, target: int, slot: int) -> None:
    cluster.load.phase("resharding", Outage.HANDOVER)
    cluster.move_slot(slot, cluster.shards[source], cluster.shards[target])


def _advance_migration(cluster: Cluster, slot: int, source: Node, target: Node, turns: int) -> None:
    """Starts an atomic migration and lets the two masters run in turn. Each turn advances the protocol by about one
    message, so the seed chooses the step that a fault meets. One master is left frozen."""
    running, frozen = source, target
    frozen.interrupt("freeze")
    slot_migration.start_job(source, cluster.ids[target], [slot])
    for _ in range(turns):
        time.sleep(TURN_SECONDS)
        running.interrupt("freeze")
        frozen.resume()
        running, frozen = frozen, running
    time.sleep(TURN_SECONDS)


def _disturb(cluster: Cluster, shard: Shard, other: Node, disturbance: Disturbance, *, automatic: bool) -> None:
    """Disturbs the shard's master before the `other` master goes on. Both are running again afterwards."""
    master = shard.master
    if disturbance in ("kill", "restart", "freeze"):
        master.interrupt("freeze" if disturbance == "freeze" else "kill")
        other.resume()
        if disturbance != "restart" and shard.replicas:
            _await_successor(cluster, shard, automatic=automatic)
        elif disturbance != "restart":
            time.sleep(detection_time(cluster) + 0.5)
            cluster.load.phase("return", Outage.RESTART)
        master.resume()
        return
    master.resume()
    if disturbance == "cancel" and slot_migration.is_supported(master):
        master.command("CLUSTER", "CANCELSLOTMIGRATIONS", tolerate="No migrations ongoing")
    if disturbance == "failover":
        shard.replicas[0].command("CLUSTER", "FAILOVER")
        time.sleep(TURN_SECONDS)
    other.resume()
    if disturbance == "failover" and not cluster.await_promotion(shard, shard.replicas[:1], cluster.limit):
        raise Stuck(f"{shard.replicas[0]} answered OK to CLUSTER FAILOVER and is still a replica")


def migrate(
    cluster: Cluster, source: int, target: int, slot: int, disturbance: Disturbance, disturbed: int, turns: int
) -> None:
    """An atomic migration meets a disturbance of one of its two shards. If the slot has not moved then, a second
    migration must succeed. Redis goes through the same disturbance first, and then moves the slot key by key."""
    old, new, shard = cluster.shards[source], cluster.shards[target], cluster.shards[disturbed]
    is_fault = disturbance in ("kill", "restart", "freeze")
    automatic = bool(shard.replicas) and (len(cluster.shards) >= 3 or _promises_failover(shard))
    if is_fault and shard.replicas:
        cluster.checkpoint(shard)
    # A migrating slot rejects writes while its target is down.
    ignored = PREFIXES[slot] if is_fault and shard is new else None
    is_kept_away = disturbance in ("kill", "freeze") and not automatic
    expected = Outage.RESTART if disturbance == "restart" else Outage.FAILOVER if is_fault else Outage.HANDOVER
    cluster.load.phase("disturbance", expected, outage_accepted=is_kept_away, ignored=ignored)
    cluster.load.burst()
    if slot_migration.is_supported(old.master):
        _advance_migration(cluster, slot, old.master, new.master, turns)
    _disturb(cluster, shard, (new if shard is old else old).master, disturbance, automatic=automatic)
    _finish_moves(cluster, [Move(slot, old, new)])


def migrate_in_parallel(
    cluster: Cluster, moves: Sequence[tuple[int, int, int]], failover: int | None, delay: float
) -> None:
    """Atomic migrations (slot, source, target) run at once, and may meet a planned failover of one shard. Redis goes
    through the failover first, and then moves the slots key by key."""
    planned = [Move(slot, cluster.shards[source], cluster.shards[target]) for slot, source, target in moves]
    shard = None if failover is None else cluster.shards[failover]
    cluster.load.phase("parallel migrations", Outage.HANDOVER)
    cluster.load.burst()
    if slot_migration.is_supported(planned[0].source.master):
        for slot, source, target in planned:
            slot_migration.start_job(source.master, cluster.ids[target.master], [slot])
    if shard:
        time.sleep(delay)
        shard.replicas[0].command("CLUSTER", "FAILOVER")
        if not cluster.await_promotion(shard, shard.replicas[:1], cluster.limit):
            raise Stuck(f"{shard.replicas[0]} answered OK to CLUSTER FAILOVER and is still a replica")
    _finish_moves(cluster, planned)


def _finish_moves(cluster: Cluster, moves: Sequence[Move]) -> None:
    """Waits until the migrations have ended, and then moves each slot that is still at its source."""
    cluster.settle_on_either(moves)
    cluster.load.await_service()
    cluster.load.end_risks()
    for move in moves:
        cluster.await_cleanup(move.slot)
    cluster.load.phase("resharding", Outage.HANDOVER)
    for slot, source, target in moves:
        if slot in source.slots:
            cluster.move_slot(slot, source, target, atomic=True)
            cluster.await_cleanup(slot)
            cluster.settle()


def failover(cluster: Cluster, role: Role, option: str = "") -> None:
    """CLUSTER FAILOVER while the master is running. Without an option no write may be lost."""
    replica = cluster.node(role)
    shard = cluster.shard_of(replica)
    assert shard
    cluster.load.phase("failover", Outage.HANDOVER)
    if option:
        cluster.checkpoint(shard, Row.CLUSTER_FORCED_FAILOVER)
    cluster.fail_over(shard, replica, *option.split())


def failover_of_dead_masters(cluster: Cluster, shards: Sequence[int], option: str, delay: float) -> None:
    """Masters are killed, and an administrator promotes their replicas."""
    affected = [cluster.shards[index] for index in shards]
    masters = [shard.master for shard in affected]
    for shard in affected:
        cluster.checkpoint(shard)
    cluster.load.phase("masters down", outage_accepted=True)
    for master in masters:
        master.interrupt("kill")
    time.sleep(delay)
    cluster.load.phase("promotion", Outage.RESTART)
    for shard in affected:
        if not cluster.await_promotion(shard, shard.replicas, 0):
            cluster.fail_over(shard, shard.replicas[0], option)
    cluster.load.end_risks()
    cluster.load.await_service()
    _hold(cluster)
    cluster.load.phase("return")
    for master in masters:
        master.resume()


def lose_master(cluster: Cluster, shard: int, fault: Fault, comeback: Comeback) -> None:
    """A master stays away until it has been replaced. One without a replica returns after it was missed."""
    affected = cluster.shards[shard]
    master = affected.master
    automatic = bool(affected.replicas) and (len(cluster.shards) >= 3 or _promises_failover(affected))
    if affected.replicas and fault != "stop":
        cluster.checkpoint(affected)
    cluster.load.phase("master away", Outage.FAILOVER, outage_accepted=not automatic)
    if fault == "stop":
        cluster.load.burst()
    master.interrupt(fault)
    cluster.excuse_unsaved([master], fault)
    if affected.replicas:
        _await_successor(cluster, affected, automatic=automatic)
    else:
        time.sleep(detection_time(cluster) + 0.5)
    cluster.load.phase("return", restart_outage(cluster, [master]))
    _bring_back(cluster, master, comeback)


def with_chosen_voters(cluster: Cluster, voters: Sequence[Role], shard: int, *, planned: bool) -> None:
    """An administrator chooses the voters, and a shard fails over. Then one of the voters fails, which ends the choice.
    Redis has no such choice, and goes through the same failover and failure."""
    chosen = [cluster.node(role) for role in voters]
    has_choice = chosen[0].is_redstart
    cluster.load.phase("choosing")
    if has_choice:
        cluster.choose_voters(chosen)
    if planned:
        failover(cluster, Role(shard, 1))
    else:
        # New voters do not vote in an automatic failover for one node timeout.
        time.sleep(cluster.timeout)
        lose_master(cluster, shard, "kill", "unchanged")
    _recover(cluster)
    cluster.load.phase("voter away")
    masters = [each.master for each in cluster.shards]
    lost = next(node for node in chosen if node not in masters)
    lost.interrupt("kill")
    _hold(cluster)
    if has_choice:
        require(cluster.limit, lambda: f"{lost} still votes" if cluster.ids[lost] in voter_ids(masters[0]) else None)
    lost.resume()


def replace_master_in_place(cluster: Cluster, shard: int) -> None:
    """A master is killed, and a node without its disk starts at its address at once. Redis does not fail over."""
    affected = cluster.shards[shard]
    master = affected.master
    automatic = _promises_failover(affected)
    cluster.checkpoint(affected)
    cluster.load.phase("new node at the address", Outage.FAILOVER, outage_accepted=not automatic)
    master.interrupt("kill")
    cluster.reinstall(master)
    master.resume()
    _await_successor(cluster, affected, automatic=automatic)
    cluster.load.phase("joining")
    cluster.forget(cluster.ids[master])
    cluster.join(master)


def lose_others(cluster: Cluster, roles: Sequence[Role], fault: Fault, *, one_at_a_time: bool) -> None:
    """Replicas or the witness stay away for longer than the node timeout. The masters have to go on."""
    nodes = [cluster.node(role) for role in roles]
    accepted = fault != "stop" and not one_at_a_time and is_accepted_outage(cluster, len(nodes))
    cluster.load.phase("nodes away", outage_accepted=accepted)
    for node in nodes:
        node.interrupt(fault)
        if one_at_a_time and node is not nodes[-1]:
            # Time to miss the node and to take it off the voters.
            time.sleep(detection_time(cluster) + 2)
    if accepted:
        time.sleep(detection_time(cluster))
    else:
        _hold(cluster)
    for number, node in enumerate(nodes, 1):
        node.resume()
        cluster.load.phase(f"{number} back", Outage.RESTART if accepted else Outage.NONE)
        cluster.load.await_service()


def replace_node(cluster: Cluster, role: Role, fault: Fault, comeback: Comeback) -> None:
    """Replaces a replica or the witness."""
    node = cluster.node(role)
    cluster.load.phase("replacing")
    node.interrupt(fault)
    _bring_back(cluster, node, comeback)


def replace_replicas(cluster: Cluster, fault: Fault) -> None:
    """Replaces all replicas by new nodes, one after the other. The old ones are forgotten only at the end."""
    cluster.load.phase("replacing")
    old = [(shard, replica) for shard in cluster.shards for replica in shard.replicas]
    for shard, replica in old:
        replica.interrupt(fault)
        cluster.remove(replica)
        join_replica(cluster, shard)
        if fault == "kill" and len(cluster.shards) == 1:
            # Otherwise two voters would be gone at once.
            time.sleep(detection_time(cluster) + 2)
    _hold(cluster)
    cluster.load.phase("forgetting")
    for _, replica in old:
        cluster.forget(cluster.ids[replica])


def reset(cluster: Cluster, role: Role, mode: Literal["SOFT", "HARD"]) -> None:
    """Resets a replica or the witness, and adds it again."""
    node = cluster.node(role)
    old_id = cluster.ids[node]
    cluster.load.phase("reset")
    node.is_reset = True
    node.command("CLUSTER", "RESET", mode)
    if mode == "HARD":
        cluster.forget(old_id)
    _hold(cluster)
    cluster.load.phase("joining")
    cluster.join(node)


def reuse_as_master(cluster: Cluster, shard: int, failovers: int, mode: Literal["SOFT", "HARD"], *, atomic: bool) -> None:
    """After some failovers, a replica is removed as by `del-node`. Without a restart, it joins as a master and serves a
    slot. It then gives the slot back, and becomes a replica again."""
    home = cluster.shards[shard]
    for _ in range(failovers):
        failover(cluster, Role(shard, 1))
        _recover(cluster)
        # A voter refuses a second vote on one master for this long.
        time.sleep(2 * cluster.timeout)
    node, slot = home.replicas[0], home.slots[-1]
    cluster.load.phase("removing")
    cluster.remove(node)
    cluster.forget(cluster.ids[node])
    node.is_reset = True
    node.command("CLUSTER", "RESET", mode)
    if mode == "SOFT":
        time.sleep(FORGOTTEN_SECONDS)
    cluster.load.phase("resharding", Outage.HANDOVER)
    cluster.shards.append(new := Shard([], [node]))
    cluster.join(node)
    cluster.settle()
    cluster.move_slot(slot, home, new, atomic=atomic)
    cluster.load.await_service()
    cluster.move_slot(slot, new, home, atomic=atomic)
    cluster.shards.remove(new)
    home.members.append(node)
    cluster.join(node)


def short_freeze(cluster: Cluster, role: Role) -> None:
    node = cluster.node(role)
    cluster.load.phase("freeze", outage_accepted=role.is_master)
    node.interrupt("freeze")
    time.sleep(0.4 * cluster.timeout)
    node.resume()
    cluster.load.phase("thawed")
    _hold(cluster)


def snapshot(cluster: Cluster, roles: Sequence[Role]) -> None:
    """Nodes save a snapshot, which later writes make old."""
    cluster.load.phase("snapshot")
    for role in roles:
        cluster.node(role).command("SAVE")
    cluster.load.burst()
    time.sleep(BURST_SECONDS)


def quick_restart(cluster: Cluster, roles: Sequence[Role], fault: Fault) -> None:
    """Nodes are back before they are missed, as under a supervisor."""
    nodes = [cluster.node(role) for role in roles]
    replicated = [shard for shard in cluster.shards if shard.master in nodes and shard.replicas]
    risks = {shard.master: cluster.checkpoint(shard) for shard in replicated if fault == "kill"}
    cluster.load.phase("restart", restart_outage(cluster, nodes))
    for node in nodes:
        node.interrupt(fault)
        if node in risks:
            risks[node].end_at_stop()
        node.launch()
    cluster.excuse_unsaved(nodes, fault)
    for node in nodes:
        node.await_ready()


def restart_gracefully(cluster: Cluster, node: Node, *, hand_over: bool, reboot: bool = False) -> None:
    """Restarts one node. With `hand_over`, a master first lets a replica take its place."""
    shard = cluster.shard_of(node)
    if hand_over and shard and node is shard.master and shard.replicas:
        cluster.load.phase(f"handover by {node}", Outage.HANDOVER)
        cluster.fail_over(shard, shard.replicas[0])
        _recover(cluster)
    cluster.load.phase(f"restart of {node}", restart_outage(cluster, [node]))
    node.interrupt("stop")
    cluster.excuse_unsaved([node], "stop")
    if reboot:
        node.reboot()
    node.resume()
    _recover(cluster)


def rolling_restart(cluster: Cluster, order: Sequence[Role], *, hand_over: bool, reboot: bool) -> None:
    for node in [cluster.node(role) for role in order]:
        restart_gracefully(cluster, node, hand_over=hand_over, reboot=reboot)


def full_restart(
    cluster: Cluster, fault: Fault, stops: Sequence[Role], starts: Sequence[Role], late: int, *, reboot: bool
) -> None:
    """Stops all nodes, then starts all. The last `late` of them start only after the others have missed them."""
    nodes = {role: cluster.node(role) for role in stops}
    cluster.load.phase("stopping", outage_accepted=True)
    cluster.load.burst()
    for role in stops:
        node, shard = nodes[role], cluster.shard_of(nodes[role])
        node.interrupt(fault)
        if fault == "stop" and node.includes_production_conf and shard and node is shard.master:
            cluster.await_promotion(shard, [replica for replica in shard.replicas if replica.running], 0)
        if reboot:
            node.reboot()
        if fault == "stop" and all(each.master.running for each in cluster.shards):
            # The masters acknowledge writes that this node does not have in its files.
            time.sleep(0.3)
    cluster.excuse_unsaved(cluster.nodes, fault)
    # A master may have handed over at its shutdown, which changes the roles.
    nodes = {role: cluster.node(role) for role in starts}
    masters = [shard.master for shard in cluster.shards]
    early = len(starts) - late
    for name, group in (("early nodes", starts[:early]), ("late nodes", starts[early:])):
        if not group:
            continue
        for role in group:
            nodes[role].launch()
        for role in group:
            nodes[role].await_ready()
        absent = len(nodes) - len(cluster.running)
        must_serve = all(master.running for master in masters) and not is_accepted_outage(cluster, absent)
        cluster.load.phase(name, Outage.RESTART, outage_accepted=not must_serve)
        if absent:
            time.sleep(detection_time(cluster) + 1.5)
            if must_serve:
                cluster.load.await_service()
