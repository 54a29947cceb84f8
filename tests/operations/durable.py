"""Scenarios with `min-replicas-to-ack`: each kind of maintenance once, or an upgrade.

No acknowledged write may be lost, not even one that follows a command that resumes writes.
"""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal, get_args

from . import (
    cluster_actions,
    cluster_config,
    cluster_maintenance,
    cluster_upgrade,
    sentinel_actions,
    sentinel_maintenance,
    sentinel_plan,
    sentinel_upgrade,
)
from .cluster import WRITER_SLOTS, Cluster, Layout, Role, Shard, ShardLayout
from .cluster_plan import EXITS, REMOVALS
from .features import Features, draw_features
from .guarantees import Row
from .maintenance import FORGET_CONNECTIONS, FULL_DISK
from .nodes import Node
from .outages import Outage, cluster_limits, sentinel_limits
from .scenario import Action, D, Scenario
from .sentinel import Comeback, Group
from .sentinel_config import MASTER_NAME
from .waiting import Stuck, require

FORGET = "REPLICAOF FORGET ABSENT"
# The manual's ways to resume writes by force. The last one applies only under Sentinel.
Remedy = Literal["switch off", "promote replica", "promote master", "choose successor"]


def _incomplete_group(servers: Sequence[Node]) -> str | None:
    """Returns None once the members of the group are exactly these servers."""
    for server in servers:
        info = server.fields("INFO", "replication")
        if info["ack_guarantee"] != "1":
            return f"{server} says: {info['ack_guarantee_reason']}"
        own_id, _, _, _, membership, *_ = info["ack_group_report"].split()
        if own_id not in membership or membership.count("+") != len(servers):
            return f"{server} has the id {own_id} and the members {membership}"
    return None


class DurableCluster(Cluster):
    def form(self) -> None:
        self.load.excuses_risks = False
        super().form()

    def settle(self) -> None:
        super().settle()
        require(self.limit, self._unprotected)

    def _unprotected(self) -> str | None:
        for shard in self.shards:
            if obstacle := _incomplete_group(shard.members):
                return obstacle
        for node in self.nodes:
            if node.fields("CLUSTER", "INFO")["cluster_failover_possible"] != "1":
                return f"{node} says that no failover is possible"
        return self._unsettled()


class DurableGroup(Group):
    def form(self) -> None:
        self.load.excuses_risks = False
        super().form()

    def checkpoint(self, row: Row = Row.SENTINEL_MASTER_FAILS) -> None:
        """Does not wait for the replicas, so that a fault can meet writes that only some of them have."""
        self.load.at_risk(row, self.master.address)

    def settle(self) -> None:
        super().settle()
        require(self.limit, lambda: _incomplete_group(self.servers))


def _add_shard(cluster: Cluster) -> None:
    """A new master needs its replicas before it can import a slot."""
    cluster.load.phase("joining")
    source, shard = cluster.shards[0], Shard([], [cluster.new_node()])
    cluster.shards.append(shard)
    shard.master.resume()
    cluster.join(shard.master)
    for _ in source.replicas:
        cluster_actions.join_replica(cluster, shard)
    cluster.settle()
    cluster.load.phase("resharding", Outage.HANDOVER)
    cluster.move_slot(source.slots[-1], source, shard, atomic=True)


def _add_and_remove_replica(group: Group) -> None:
    group.load.phase("scaling")
    group.add("server")
    group.settle()
    group.remove(group.replicas[-1], "stop")


def _replace_replicas_as_advised(group: Group) -> None:
    """All replicas are lost, and new ones start at other addresses. The administrator follows the master's advice."""
    group.load.phase("replacing", outage_accepted=True)
    replicas = group.replicas
    group.interrupt(replicas, "kill")
    for replica in replicas:
        group.bring_back(replica, Comeback("generated", wiped=True, new_address=True))

    def obstacle() -> str | None:
        reason = group.master.fields("INFO", "replication").get("ack_guarantee_reason", "")
        return None if FORGET in reason else f"the master gives no advice: {reason}"

    require(group.limit, obstacle)
    group.master.command(*FORGET.split())


def _set_acks(node: Node, acks: int) -> None:
    node.command("CONFIG", "SET", "min-replicas-to-ack", acks)


def _resume_shard(cluster: Cluster, shard: int, remedy: Remedy, order: Sequence[int]) -> None:
    """Resumes the writes of a shard that has lost its quorum. Its master then restarts, and the other nodes return."""
    cluster.load.phase("resuming writes", outage_accepted=True)
    nodes = list(cluster.shards[shard].members)
    master = nodes[0]
    for replica in nodes[2 if remedy == "promote replica" else 1 :]:
        replica.interrupt("stop")
    if remedy == "promote replica":
        cluster.checkpoint(cluster.shards[shard])
        master.interrupt("kill")
        master = nodes[1]
        cluster.fail_over(cluster.shards[shard], master, "TAKEOVER")
    else:
        if remedy == "promote master":
            master.interrupt("stop")
            master.resume()
        _set_acks(master, 0)
    cluster.load.await_service()
    if remedy == "promote master":
        _set_acks(master, cluster.fleet.features.acks)
    master.interrupt("stop")
    # In a cluster, the former members would elect one of them if they missed the master.
    for node in [master, *(nodes[index] for index in order if nodes[index] is not master)]:
        node.resume()


def _choose_successor(group: Group) -> None:
    """Replaces a stopped master by hand. The sentinels are stopped meanwhile, so that they hold no election first."""
    old, successor, *others = group.servers
    group.interrupt(group.sentinels, "stop")
    old.interrupt("stop")
    successor.command("REPLICAOF", "NO", "ONE")
    for replica in others:
        replica.command("REPLICAOF", group.settings.host(successor), successor.address.port)
    require(group.limit, lambda: _incomplete_group([successor, *others]))
    for sentinel in group.sentinels:
        group.start(sentinel)
    first = group.sentinels[0]
    listed = first.query("SENTINEL", "REPLICAS", MASTER_NAME)
    if isinstance(listed, list) and len(listed) > len(group.replicas):
        # A restarted sentinel cannot tell a removed replica from a member with later writes, so it asks for a command.
        def obstacle() -> str | None:
            report = str(first.query("SENTINEL", "DOCTOR", MASTER_NAME))
            if f"SENTINEL FAILOVER {MASTER_NAME}" in report:
                with suppress(Stuck):
                    first.command("SENTINEL", "FAILOVER", MASTER_NAME)
                    return None
            return report

        require(group.limit, obstacle)
    group.await_successor(old)


def _resume_group(group: Group, remedy: Remedy, order: Sequence[int]) -> None:
    """Resumes the writes of a group that has lost its quorum. Its master then restarts, and the others return."""
    group.load.phase("resuming writes", outage_accepted=True)
    servers, old = list(group.servers), group.master
    if remedy == "promote replica":
        survivor = next(it for it in group.replicas if it.fields("INFO", "replication")["slave_priority"] != "0")
        group.interrupt([replica for replica in group.replicas if replica is not survivor], "stop")
        Group.checkpoint(group)
        old.interrupt("stop")
        group.hold(must_serve=False)

        def obstacle() -> str | None:
            # The sentinel refuses while it attempts a failover of its own, and disconnects the new master's clients.
            with suppress(Stuck):
                if survivor.fields("INFO", "replication")["role"] == "master":
                    return None
                group.sentinels[0].command("SENTINEL", "FAILOVER", MASTER_NAME)
            return f"{survivor} is still a replica"

        require(group.limit, obstacle)
        group.await_successor(old)
    elif remedy == "choose successor":
        _choose_successor(group)
    else:
        group.interrupt(group.replicas, "stop")
        if remedy == "promote master":
            old.interrupt("stop")
            group.start(old)
            old.command("REPLICAOF", "NO", "ONE")
        else:
            _set_acks(old, 0)
    group.hold()
    master = group.master
    master.interrupt("stop")
    for index in order:
        if not servers[index].running:
            group.start(servers[index])
            group.hold(must_serve=False)


def _features(seed: int) -> Features:
    return replace(draw_features(seed), acks=2 if seed % 4 == 3 else 1)


def _remedy(seed: int, *, has_sentinels: bool) -> Remedy:
    remedies: tuple[Remedy, ...] = get_args(Remedy)
    # Every fourth seed has a larger group, which must meet each remedy too.
    return remedies[(seed + seed // 4) % 4 if has_sentinels else seed % 3]


def _shuffled_actions(rng: random.Random, plays: Sequence[tuple[str, Callable[[D], None]]]) -> list[Action[D]]:
    actions = []
    for kind, play in rng.sample(plays, len(plays)):
        arguments = play.keywords if isinstance(play, partial) else {}
        actions.append(Action(kind, ", ".join(f"{name}={value}" for name, value in arguments.items()), play))
    return actions


def plan_cluster(seed: int, old_programs: Path | None) -> Scenario[Cluster]:
    rng, features = random.Random(f"durable {seed}"), _features(seed)
    replicas = 2 * features.acks
    # The production shape has `appendfsync everysec`, with which only a clean shutdown shows that an AOF is complete.
    settings = cluster_config.Settings(cluster_config.PRODUCTION, 3.0, rng.choice(("AOF", "AOF", "RDB")), features)
    if seed % 2 == 0:
        settings = cluster_config.production_settings(features)
    layout = Layout([ShardLayout(list(WRITER_SLOTS[index::2]), replicas) for index in range(2)], witness=False)
    roles = [Role(shard, member) for shard in range(2) for member in range(1 + replicas)]
    order, starts = rng.sample(roles, len(roles)), rng.sample(roles, len(roles))
    shard, hand_over = rng.randrange(2), rng.random() < 0.5
    empty: cluster_actions.Comeback = rng.choice(("new disk", "new disk and address"))
    lose_master = partial(cluster_actions.lose_master, shard=shard, fault="kill")
    reboot = partial(cluster_actions.full_restart, fault="stop", late=0, reboot=True)
    add_and_remove = partial(cluster_actions.add_and_remove_replica, shard=shard)
    remedy = _remedy(seed, has_sentinels=False)
    returns = rng.sample(range(1 + replicas), 1 + replicas)
    plays: list[tuple[str, Callable[[Cluster], None]]] = [
        ("rolling restart", partial(cluster_actions.rolling_restart, order=order, hand_over=hand_over, reboot=True)),
        ("full restart", partial(reboot, stops=order, starts=starts)),
        ("replace master", partial(lose_master, comeback=empty)),
        ("replace replica", partial(cluster_actions.replace_node, role=Role(shard, 1), fault="kill", comeback=empty)),
        ("add and remove replica", partial(add_and_remove, removal=rng.choice(REMOVALS))),
        (FULL_DISK, partial(cluster_maintenance.fill_disk, role=Role(shard, rng.randrange(2)), seconds=1)),
        ("move directory", partial(cluster_maintenance.move_directory, role=Role(shard, rng.randrange(2)))),
        (FORGET_CONNECTIONS, cluster_maintenance.forget_connections),
        ("resume writes", partial(_resume_shard, shard=shard, remedy=remedy, order=returns)),
    ]
    if old_programs:
        upgrade = partial(cluster_upgrade.upgrade_node, hand_over=hand_over)
        plays = [("upgrade", partial(upgrade, choice=rng.randrange(1000))) for _ in roles]
        plays.append(("kill master", partial(lose_master, comeback="unchanged")))
    # The other actions address the nodes of two shards, so the third one comes last.
    actions = [*_shuffled_actions(rng, plays), Action("add master", "", _add_shard)]
    deploy = partial(DurableCluster, layout=layout, settings=settings, programs=old_programs)
    description = f"2+{2 * replicas}, {settings.persistence}"
    return Scenario(description, settings.features, deploy, actions, cluster_limits(settings.timeout))


def plan_group(seed: int, old_programs: Path | None) -> Scenario[Group]:
    rng, features = random.Random(f"durable {seed}"), _features(seed)
    servers = 1 + 2 * features.acks
    settings = replace(
        sentinel_plan.choose_settings(seed, rng, has_lease=False),
        replicas=servers - 1,
        sentinels=servers,
        persistence=rng.choice(("AOF", "AOF", "RDB")),
        features=features,
    )
    same = Comeback()
    empty = rng.choice((Comeback("original", wiped=True), Comeback("generated", wiped=True, new_address=True)))
    order, starts = rng.sample(range(servers), servers), rng.sample(range(2 * servers), 2 * servers)
    lose_master = partial(sentinel_actions.lose_master, fault="kill", sentinels=[], asked=None)
    lose_replicas = partial(sentinel_actions.restart_others, sentinels=[], fault=rng.choice(EXITS), hold=False)
    plays: list[tuple[str, Callable[[Group], None]]] = [
        ("roll machines", partial(sentinel_actions.roll_machines, order=order, comeback=same, reboot=True)),
        ("reboot", partial(sentinel_actions.power_cut, fault="stop", order=starts, absent="none", comeback=same)),
        ("replace master", partial(lose_master, comeback=empty)),
        ("replace replica", partial(lose_replicas, replicas=[1], comeback=empty)),
        ("recreate replicas", partial(lose_replicas, replicas=[1, 2], comeback=Comeback("original", wiped=True))),
        ("replace replicas as advised", _replace_replicas_as_advised),
        ("add and remove replica", _add_and_remove_replica),
        (FULL_DISK, partial(sentinel_maintenance.fill_disk, server=rng.randrange(2))),
        ("move directory", partial(sentinel_maintenance.move_directory, server=rng.randrange(2))),
        (FORGET_CONNECTIONS, partial(sentinel_maintenance.forget_connections, sentinel=0)),
        ("resume writes", partial(_resume_group, remedy=_remedy(seed, has_sentinels=True), order=order)),
    ]
    if old_programs:
        upgrade = partial(sentinel_upgrade.upgrade_machine, hand_over=rng.random() < 0.5, master_last=seed % 2 == 0)
        plays = [("upgrade", partial(upgrade, choice=rng.randrange(1000))) for _ in range(servers)]
        plays.append(("kill master", partial(lose_master, comeback=same)))
    deploy = partial(DurableGroup, settings=settings, programs=old_programs)
    return Scenario(str(settings), features, deploy, _shuffled_actions(rng, plays), sentinel_limits(settings.down_after))
