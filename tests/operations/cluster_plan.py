"""Turns a seed into a cluster and a sequence of actions. The plan never depends on what the servers do."""

import copy
import random
from collections.abc import Callable
from functools import partial
from typing import Concatenate, ParamSpec, TypeVar

from . import cluster_actions as actions
from . import cluster_maintenance as maintenance
from .cluster import WRITER_SLOTS, Cluster, Layout, Role, ShardLayout
from .cluster_actions import Comeback, Disturbance, Removal
from .cluster_config import PRODUCTION, SHAPES, Settings, choose_settings
from .maintenance import FORGET_CONNECTIONS, FULL_DISK, OVERLOAD
from .nodes import Fault
from .outages import cluster_limits
from .scenario import Action, Scenario

MAX_NODES = 8
EXITS: tuple[Fault, ...] = ("stop", "kill")
REPLACEMENTS: tuple[Comeback, ...] = ("new address", "new disk", "new disk and address")
REMOVALS: tuple[Removal, ...] = ("del-node", "stop", "kill")
DISTURBANCES: tuple[Disturbance, ...] = ("none", "cancel", "failover", "kill", "kill", "restart", "freeze")
# An atomic migration of a small slot has ended after this many turns of its two masters.
MIGRATION_TURNS = 10
MIGRATION = "atomic migration"
# The share of maintenance among the actions of the production shape.
MAINTENANCE_SHARE = 0.75

P = ParamSpec("P")
T = TypeVar("T")


def initial_layout(shape: str) -> Layout:
    replicas, witness = SHAPES[shape]
    shards = [ShardLayout(list(WRITER_SLOTS[index :: len(replicas)]), count) for index, count in enumerate(replicas)]
    return Layout(shards, witness)


class Planner:
    """Each of the methods in `extend` appends an action if the layout allows it, and updates the layout."""

    def __init__(self, rng: random.Random, layout: Layout, settings: Settings) -> None:
        self.actions: list[Action[Cluster]] = []
        # An estimate of how long the actions take.
        self.seconds = 0.0
        self._rng = rng
        self._layout = copy.deepcopy(layout)
        self._settings = settings
        self._timeout = settings.timeout
        self._pending_maintenance: list[Callable[[], None]] = []

    def extend(self) -> None:
        weights = {
            self._add_replica: 2,
            self._add_witness: 1,
            self._remove_node: 2,
            self._add_master: 3,
            self._remove_master: 2,
            self._reshard: 3,
            self._migrate: 6,
            self._migrate_in_parallel: 4,
            self._failover: 7,
            self._failover_of_dead_masters: 5,
            self._lose_master: 8,
            self._with_chosen_voters: 4,
            self._replace_master_in_place: 1,
            self._lose_others: 5,
            self._replace_node: 3,
            self._replace_replicas: 2,
            self._reset: 2,
            self._short_freeze: 2,
            self._quick_restart: 7,
            self._rolling_restart: 3,
            self._full_restart: 5,
            self._fill_disk: 4,
            self._move_directory: 3,
            self._forget_connections: 3,
            self._change_password: 4,
        }
        self._rng.choices(list(weights), list(weights.values()))[0]()

    def extend_with_maintenance(self) -> None:
        """Goes through what happens to a deployment in a year, in random order, before it repeats an operation."""
        if not self._pending_maintenance:
            self._pending_maintenance = [
                self._rolling_restart,
                self._full_restart,
                self._replace_with_empty_node,
                self._add_and_remove_replica,
                self._add_master,
                self._fill_disk,
                self._move_directory,
                self._forget_connections,
                self._overload,
                self._flush_and_restore,
                self._change_password,
            ]
            self._rng.shuffle(self._pending_maintenance)
        self._pending_maintenance.pop()()

    def extend_with_migration(self) -> None:
        weights = {self._migrate: 10, self._migrate_in_parallel: 4, self._add_master: 1, self._remove_master: 1}
        self._rng.choices(list(weights), list(weights.values()))[0]()

    def _append(
        self,
        kind: str,
        seconds: float,
        play: Callable[Concatenate[Cluster, P], None],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> None:
        """`seconds` is the usual duration with a node timeout of 1 s. About half of it grows with the timeout."""
        rest = self._rng.choice((0.0, 0.0, 0.5, 1.5))
        details = ", ".join(f"{name}={value}" for name, value in kwargs.items())
        self.actions.append(Action(kind, details, lambda cluster: play(cluster, *args, **kwargs), rest))
        self.seconds += rest + seconds * (1 + self._timeout) / 2

    def _fixed(self, seconds: float) -> float:
        """Converts a duration that does not depend on the node timeout, for `_append`."""
        return 2 * seconds / (1 + self._timeout)

    def _masters(self) -> list[Role]:
        return [Role(index) for index in range(len(self._layout.shards))]

    def _replicas(self) -> list[Role]:
        shards = enumerate(self._layout.shards)
        return [Role(index, member + 1) for index, shard in shards for member in range(shard.replicas)]

    def _others(self) -> list[Role]:
        return self._replicas() + [Role(None)] * self._layout.witness

    def _replicated_shards(self) -> list[int]:
        return [index for index, shard in enumerate(self._layout.shards) if shard.replicas]

    def _shuffled(self, items: list[T]) -> list[T]:
        return self._rng.sample(items, len(items))

    def _some(self, items: list[T]) -> list[T]:
        return self._shuffled(items)[: self._rng.choice((1, 2, len(items)))]

    def _voters_unknown(self) -> bool:
        """With one master and more than three nodes, the plan cannot know if two absent nodes are both voters."""
        return len(self._layout.shards) == 1 and self._layout.size > 3

    def _take_spare_slot(self) -> tuple[int, int] | None:
        """Takes a slot from a shard that has several. Returns the shard and the slot."""
        sources = [index for index, shard in enumerate(self._layout.shards) if len(shard.slots) > 1]
        if not sources:
            return None
        source = self._rng.choice(sources)
        return source, self._layout.shards[source].slots.pop()

    def _add_replica(self) -> None:
        shard = self._rng.randrange(len(self._layout.shards))
        if self._layout.size < MAX_NODES and self._layout.shards[shard].replicas < 3:
            self._layout.shards[shard].replicas += 1
            self._append("add replica", 2, actions.add_replica, shard=shard)

    def _add_witness(self) -> None:
        if self._layout.size < MAX_NODES and not self._layout.witness:
            self._layout.witness = True
            self._append("add witness", 2, actions.add_witness)

    def _remove_node(self) -> None:
        if len(self._others()) < 2:
            return
        role = self._rng.choice(self._others())
        if role.shard is None:
            self._layout.witness = False
        else:
            self._layout.shards[role.shard].replicas -= 1
        self._append("remove node (FORGET)", 3, actions.remove_node, role=role, removal=self._rng.choice(REMOVALS))

    def _add_master(self) -> None:
        if self._layout.size + 2 <= MAX_NODES and (spare := self._take_spare_slot()):
            source, slot = spare
            replicas = self._rng.choice((0, 1, 1))
            self._layout.shards.append(ShardLayout([slot], replicas))
            play, atomic = actions.add_master, self._rng.random() < 0.5
            self._append("add master", 6, play, source=source, slot=slot, replicas=replicas, atomic=atomic)

    def _remove_master(self) -> None:
        shards = self._layout.shards
        if len(shards) < 2:
            return
        shard = self._rng.randrange(1, len(shards))
        target = self._rng.choice([index for index in range(len(shards)) if index != shard])
        shards[target].slots += shards[shard].slots
        del shards[shard]
        atomic = self._rng.random() < 0.5
        self._append("remove master", 4, actions.remove_master, shard=shard, target=target, atomic=atomic)

    def _reshard(self) -> None:
        shards = self._layout.shards
        if len(shards) > 1 and (spare := self._take_spare_slot()):
            source, slot = spare
            target = self._rng.choice([index for index in range(len(shards)) if index != source])
            shards[target].slots.append(slot)
            self._append("reshard", 1, actions.reshard, source=source, target=target, slot=slot)

    def _migrate(self) -> None:
        shards = self._layout.shards
        if len(shards) < 2 or not (spare := self._take_spare_slot()):
            return
        source, slot = spare
        target = self._rng.choice([index for index in range(len(shards)) if index != source])
        shards[target].slots.append(slot)
        disturbance, disturbed = self._rng.choice(DISTURBANCES), self._rng.choice((source, target))
        if disturbance in ("none", "cancel"):
            disturbed = source
        elif not shards[disturbed].replicas:
            # No replica can take over, and a master that is killed may come back empty.
            disturbance = "freeze"
        self._append(
            f"{MIGRATION}, {disturbance} at the {'source' if disturbed == source else 'target'}",
            6 if disturbance in ("kill", "freeze") else 3,
            actions.migrate,
            source=source,
            target=target,
            slot=slot,
            disturbance=disturbance,
            disturbed=disturbed,
            turns=self._rng.randrange(MIGRATION_TURNS),
        )

    def _migrate_in_parallel(self) -> None:
        shards = self._layout.shards
        if len(shards) < 2 or len(WRITER_SLOTS) - len(shards) < 2:
            return
        # All slots are taken before any is given, so that no shard is ever left without one.
        spares = [spare for _ in range(self._rng.choice((2, 3))) if (spare := self._take_spare_slot())]
        moves = []
        for source, slot in spares:
            target = self._rng.choice([index for index in range(len(shards)) if index != source])
            shards[target].slots.append(slot)
            moves.append((slot, source, target))
        failover = self._rng.choice([None, *self._replicated_shards()])
        kind = "parallel migrations" if failover is None else "parallel migrations, failover"
        delay = self._rng.choice((0.0, 0.01, 0.05, 0.1))
        self._append(kind, 4, actions.migrate_in_parallel, moves=moves, failover=failover, delay=delay)

    def _failover(self) -> None:
        if not self._replicas():
            return
        role = self._rng.choice(self._replicas())
        if option := self._rng.choice(("", "", "FORCE", "TAKEOVER")):
            self._append(f"{option}, master alive", 2, actions.failover, role=role, option=option)
        else:
            self._append("planned failover", 2, actions.failover, role=role)

    def _failover_of_dead_masters(self) -> None:
        if not self._replicated_shards():
            return
        shards = self._some(self._replicated_shards())
        # FORCE needs the votes of a majority of the masters on Redis.
        option = "FORCE" if len(self._layout.shards) >= 3 and self._rng.random() < 0.5 else "TAKEOVER"
        if option == "FORCE":
            shards = shards[:1]
        # A late command would race with the automatic failover, unless most masters are gone.
        late = 2 * len(shards) >= len(self._layout.shards) and len(shards) > 1 and self._rng.random() < 0.5
        delay = 1.5 * self._timeout + 0.5 if late else 0.1
        play = actions.failover_of_dead_masters
        self._append(f"{option}, master dead", 5, play, shards=shards, option=option, delay=delay)

    def _lose_master(self) -> None:
        shard = self._rng.randrange(len(self._layout.shards))
        fault: Fault = self._rng.choice(("stop", "kill", "kill", "freeze"))
        comeback: Comeback = "unchanged"
        if fault != "freeze" and self._rng.random() < 0.5:
            comeback = self._rng.choice(REPLACEMENTS) if self._layout.shards[shard].replicas else "new address"
        kind = f"{fault} master" if comeback == "unchanged" else "replace master"
        self._append(kind, 6, actions.lose_master, shard=shard, fault=fault, comeback=comeback)

    def _with_chosen_voters(self) -> None:
        # With three masters, the masters vote. With three nodes, there is no choice.
        if len(self._layout.shards) > 2 or self._layout.size < 4 or not self._replicated_shards():
            return
        voters = self._shuffled(self._masters() + self._others())[:3]
        shard, planned = self._rng.choice(self._replicated_shards()), self._rng.random() < 0.5
        play = actions.with_chosen_voters
        self._append("chosen voters", 6 if planned else 10, play, voters=voters, shard=shard, planned=planned)

    def _replace_master_in_place(self) -> None:
        if shards := self._replicated_shards():
            self._append("replace master in place", 6, actions.replace_master_in_place, shard=self._rng.choice(shards))

    def _lose_others(self) -> None:
        if not self._others():
            return
        roles = self._some(self._others())
        fault: Fault = self._rng.choice(("stop", "kill", "freeze"))
        slowly = len(roles) > 1 and fault != "stop" and (self._voters_unknown() or self._rng.random() < 0.4)
        seconds = 3 + 3.5 * slowly * (len(roles) - 1)
        self._append(f"{fault} replicas", seconds, actions.lose_others, roles=roles, fault=fault, one_at_a_time=slowly)

    def _replace_node(self) -> None:
        if self._others():
            role, fault = self._rng.choice(self._others()), self._rng.choice(EXITS)
            comeback = self._rng.choice(REPLACEMENTS)
            self._append("replace replica", 2, actions.replace_node, role=role, fault=fault, comeback=comeback)

    def _replace_replicas(self) -> None:
        if count := len(self._replicas()):
            fault = self._rng.choice(EXITS)
            each = 5 if fault == "kill" and len(self._layout.shards) == 1 else 1.5
            self._append("replace all replicas", 3 + each * count, actions.replace_replicas, fault=fault)

    def _reset(self) -> None:
        if self._others():
            role = self._rng.choice(self._others())
            self._append("RESET", 4, actions.reset, role=role, mode="SOFT" if self._rng.random() < 0.5 else "HARD")

    def _short_freeze(self) -> None:
        self._append("short freeze", 3, actions.short_freeze, role=self._rng.choice(self._masters() + self._others()))

    def _maybe_snapshot(self) -> None:
        if self._rng.random() < 0.5:
            self._append(
                "snapshot", self._fixed(1), actions.snapshot, roles=self._some(self._masters() + self._replicas())
            )

    def _quick_restart(self) -> None:
        self._maybe_snapshot()
        roles = self._some(self._masters() + (self._others() if self._rng.random() < 0.4 else []))
        self._append("quick restart", 3, actions.quick_restart, roles=roles, fault=self._rng.choice(EXITS))

    def _rolling_restart(self) -> None:
        self._maybe_snapshot()
        order = self._shuffled(self._masters() + self._others())
        hand_over = self._rng.random() < 0.6
        reboot, play = self._rng.random() < 0.5, actions.rolling_restart
        seconds = 1.5 * len(order) if hand_over else self._fixed(2 * len(order))
        self._append("rolling restart", seconds, play, order=order, hand_over=hand_over, reboot=reboot)

    def _full_restart(self) -> None:
        self._maybe_snapshot()
        masters, others = self._shuffled(self._masters()), self._shuffled(self._others())
        stops = self._rng.choice((others + masters, self._shuffled(others + masters)))
        starts = self._rng.choice((others + masters, masters + others, self._shuffled(others + masters)))
        late = self._rng.randrange(2 if self._voters_unknown() else len(starts))
        fault: Fault = self._rng.choice(("stop", "stop", "kill"))
        reboot, play = self._rng.random() < 0.5, actions.full_restart
        seconds = 8 if late else self._fixed(4)
        self._append("full restart", seconds, play, fault=fault, stops=stops, starts=starts, late=late, reboot=reboot)

    def _replace_with_empty_node(self) -> None:
        if not self._replicated_shards():
            return
        shard = self._rng.choice(self._replicated_shards())
        comeback: Comeback = self._rng.choice(("new disk", "new disk and address"))
        if self._rng.random() < 0.5:
            self._append("replace master", 5, actions.lose_master, shard=shard, fault="kill", comeback=comeback)
        else:
            role = Role(shard, 1)
            self._append("replace replica", 2, actions.replace_node, role=role, fault="kill", comeback=comeback)

    def _add_and_remove_replica(self) -> None:
        shard, removal = self._rng.randrange(len(self._layout.shards)), self._rng.choice(REMOVALS)
        self._append("add and remove replica", 2, actions.add_and_remove_replica, shard=shard, removal=removal)

    def _fill_disk(self) -> None:
        if self._settings.persistence != "none":
            role = self._rng.choice(2 * self._masters() + self._replicas())
            seconds = self._rng.choice((0.5, self._timeout + 1))
            self._append(FULL_DISK, self._fixed(seconds + 4), maintenance.fill_disk, role=role, seconds=seconds)

    def _move_directory(self) -> None:
        role = self._rng.choice(self._masters() + self._others())
        self._append("move directory", self._fixed(3), maintenance.move_directory, role=role)

    def _forget_connections(self) -> None:
        self._append(FORGET_CONNECTIONS, 3, maintenance.forget_connections)

    def _overload(self) -> None:
        seconds = 2 * self._timeout + 2
        self._append(OVERLOAD, self._fixed(seconds + 1), maintenance.overload, seconds=seconds)

    def _flush_and_restore(self) -> None:
        if self._settings.persistence != "none":
            shard = self._rng.randrange(len(self._layout.shards))
            stop_replicas, play = self._rng.random() < 0.5, maintenance.flush_and_restore
            self._append("flush and restore", self._fixed(8), play, shard=shard, stop_replicas=stop_replicas)

    def _change_password(self) -> None:
        if self._settings.features.password:
            order = self._shuffled(self._masters() + self._others())
            overlap = self._rng.random() < 0.3
            self._append("change password", self._fixed(2), maintenance.change_password, order=order, overlap=overlap)


def _is_disturbed_migration(action: Action[Cluster]) -> bool:
    return action.kind.startswith(MIGRATION) and "none" not in action.kind


def plan(
    seed: int, shapes: list[str], seconds: float, *, migrations: bool, only_maintenance: bool
) -> Scenario[Cluster]:
    """Returns actions for about that many seconds. A shorter plan is a prefix of a longer one. With `migrations`, all
    actions move slots, and at least one is a disturbed atomic migration."""
    rng = random.Random(seed)
    settings = choose_settings(seed, rng, shapes)
    layout = initial_layout(settings.shape)
    planner = Planner(rng, layout, settings)
    while planner.seconds < seconds or (migrations and not any(map(_is_disturbed_migration, planner.actions[:-1]))):
        if migrations:
            planner.extend_with_migration()
        elif only_maintenance or (settings.shape == PRODUCTION and rng.random() < MAINTENANCE_SHARE):
            planner.extend_with_maintenance()
        else:
            planner.extend()
    deploy = partial(Cluster, layout=layout, settings=settings)
    # The last action has exceeded the time.
    planned = planner.actions[:-1] or planner.actions
    if settings.shape == PRODUCTION and not migrations:
        # It comes first, so that later restarts show whether the nodes have saved the new secret.
        planned.insert(0, Action("change secret", "", maintenance.change_secret, 0.0))
    return Scenario(str(settings), settings.features, deploy, planned, cluster_limits(settings.timeout))
