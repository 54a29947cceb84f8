"""Turns a seed into a setup, the kinds of faults that it meets, and a sequence of episodes and routine operations."""

import random
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

from . import (
    cluster_config,
    cluster_plan,
    durable,
    episode,
    sentinel_config,
    sentinel_plan,
    standalone,
)
from .cluster import WRITER_SLOTS, Cluster, Layout, ShardLayout
from .episode import NETWORK_KINDS, Command, Episode
from .faults import DISK_KINDS, POWER_KINDS, Fault, Injector, Kind
from .features import Features, draw_features
from .losses import Durability, Promise
from .scenario import Action, Deployment, Scenario
from .sentinel import Group

Setup = Literal["single", "pair", "sentinel", "2+2", "3+3"]
SETUPS: Sequence[Setup] = ("single", "pair", "sentinel", "2+2", "3+3")
EPISODES = 4
# A server gives up on a silent replication link after this time, the default of `repl-timeout`.
REPLICATION_TIMEOUT = 60.0


@dataclass(frozen=True)
class Base:
    """A setup's scenario with only routine operations."""

    scenario: Scenario[Any]
    # After this many seconds, the servers count a silent one as failed.
    timeout: float


def _draw_features(seed: int, rng: random.Random, setup: Setup) -> tuple[Features, Durability]:
    has_acks = setup not in ("single", "pair") and rng.random() < 0.35
    durability: Durability = rng.choice(("everysec", "always") if has_acks else ("snapshots", "everysec", "everysec", "always"))
    is_production = durability != "snapshots" and rng.random() < 0.7
    directives = ["appendonly no", "save 3600 1 300 100 60 10000"] if durability == "snapshots" else ["appendonly yes"]
    directives.append(f"appendfsync {'always' if durability == 'always' else 'everysec'}")
    if is_production and setup in ("single", "pair", "sentinel"):
        directives.append("cluster-enabled no")
    if rng.random() < 0.4:
        # The test writes little. With these values, that still leads to full syncs and automatic rewrites.
        directives += ["repl-backlog-size 16kb", "auto-aof-rewrite-min-size 64kb"]
    features = replace(draw_features(seed), search=False, idle_timeout=0, acks=int(has_acks))
    return replace(features, production_conf=is_production, directives=tuple(directives)), durability


def _standalone(rng: random.Random, setup: Setup, features: Features, old: Path | None) -> Base:
    replicas = int(setup == "pair")
    actions: list[Action[standalone.Standalone]] = []
    for _ in range(EPISODES):
        if replicas and rng.random() < 0.5:
            actions.append(Action("planned failover", "", standalone.fail_over))
        else:
            play = partial(standalone.restart, index=rng.randint(0, replicas), moves_directory=rng.random() < 0.3)
            actions.append(Action("restart", str(play.keywords), play))
    deploy = partial(standalone.Standalone, replicas=replicas, programs=old)
    return Base(Scenario(setup, features, deploy, actions), 3.0)


def _sentinel(seed: int, rng: random.Random, features: Features, durability: Durability, old: Path | None) -> Base:
    settings = sentinel_config.Settings(
        replicas=2 if features.acks else rng.choice((1, 2)),
        sentinels=3,
        persistence="RDB" if durability == "snapshots" else "AOF",
        host_names=False,
        down_after=5,
        default_periods=True,
        lease_programs=None,
        deletes_sync_files=False,
        features=features,
    )
    if durability != "always":
        # These seeds fail over while fsyncs take up to 3 s, and a promotion needs two, or four with durable writes.
        settings = replace(settings, failover_timeout=15)
    planner = sentinel_plan.Planner(rng, settings)
    while not features.acks and len(planner.actions) < EPISODES:
        planner.extend()
    actions = durable.plan_group(4 * seed, None).actions if features.acks else planner.actions
    deploy = partial(durable.DurableGroup if features.acks else Group, settings=settings, programs=old)
    return Base(Scenario(str(settings), features, deploy, actions), settings.down_after)


def _cluster(
    seed: int, rng: random.Random, setup: Setup, features: Features, durability: Durability, old: Path | None
) -> Base:
    if features.production_conf:
        settings = cluster_config.production_settings(features)
    else:
        persistence: cluster_config.Persistence = "RDB" if durability == "snapshots" else "AOF"
        # 15 s is the default.
        settings = cluster_config.Settings(cluster_config.PRODUCTION, rng.choice((2, 5, 15)), persistence, features)
    masters, replicas = int(setup[0]), rng.choice((1, 2, 2)) if features.acks else 1
    layout = Layout([ShardLayout(list(WRITER_SLOTS[index::masters]), replicas) for index in range(masters)], False)
    planner = cluster_plan.Planner(rng, layout, settings)
    while not features.acks and len(planner.actions) < EPISODES:
        planner.extend()
    actions = durable.plan_cluster(4 * seed, None).actions if (masters, replicas) == (2, 2) else planner.actions
    deploy = partial(durable.DurableCluster if features.acks else Cluster, layout=layout, settings=settings, programs=old)
    description = f"{masters}+{masters * replicas}, node timeout {settings.timeout:g} s"
    return Base(Scenario(description, settings.features, deploy, actions), settings.timeout)


def _on_slow_machines(action: Action[Any], fsync_seconds: float, delay: float) -> Action[Any]:
    """Returns the routine operation with slow disks and a slow network between the present servers."""

    def play(deployment: Deployment) -> None:
        nodes, injector = deployment.fleet.running(), Injector(deployment.fleet)
        with ExitStack() as stack:
            stack.enter_context(injector.active(Fault(Kind.SLOW_FSYNC, nodes, seconds=fsync_seconds)))
            stack.enter_context(injector.active(Fault(Kind.DELAY, nodes, nodes, delay)))
            action.play(deployment)

    return replace(action, play=play)


def _episode(settings: episode.Settings, seed: int, number: int, *, overlaps: bool) -> Action[Any]:
    play = Episode.overlap_faults if overlaps else Episode.fail_on_slow_machines
    kind = "overlapping faults" if overlaps else "a failure on slow machines"
    return Action(kind, "", lambda deployment: play(Episode(deployment, settings, seed, number)))


def plan(seed: int, setups: Sequence[Setup], old_programs: Path | None, *, is_real: bool) -> Scenario[Any]:
    """With `old_programs`, the servers begin with that release, and no disk fails, because its bugs there are known.
    On the real clock, there is a single short episode with the faults that need no simulator."""
    rng, setup = random.Random(f"faults {seed}"), setups[seed % len(setups)]
    features, durability = _draw_features(seed, rng, setup)
    if setup == "sentinel":
        base = _sentinel(seed, rng, features, durability, old_programs)
    elif setup in ("single", "pair"):
        base = _standalone(rng, setup, features, old_programs)
    else:
        base = _cluster(seed, rng, setup, features, durability, old_programs)
    excluded = [*NETWORK_KINDS] * (setup == "single") + [*DISK_KINDS, *POWER_KINDS] * bool(old_programs)
    possible = [kind for kind in Kind if kind not in excluded]
    commands: list[Command] = ["BGSAVE", "CONFIG REWRITE"]
    if durability != "snapshots":
        commands.append("BGREWRITEAOF")
    is_cluster = setup in ("2+2", "3+3")
    # With durable writes, SENTINEL FAILOVER during a fault means that the administrator accepts a loss.
    if is_cluster or (setup == "sentinel" and not features.acks):
        commands += ["FAILOVER"] * 3
    settings = episode.Settings(
        Promise(durability, is_cluster=is_cluster, has_durable_writes=bool(features.acks), timeout=base.timeout),
        kinds=rng.sample(possible, min(len(possible), rng.choice((2, 3, 4, 6, len(possible))))),
        commands=commands,
        recovery_limit=6 * base.timeout + 8 + REPLICATION_TIMEOUT,
        upgrades=bool(old_programs),
    )
    if is_real:
        settings = replace(settings, kinds=[Kind.KILL, Kind.STOP, Kind.PAUSE], fault_counts=[3])
        return replace(base.scenario, actions=[_episode(settings, seed, 0, overlaps=True)])
    actions, routine = [], list(base.scenario.actions)
    for number in range(EPISODES):
        actions.append(_episode(settings, seed, number, overlaps=rng.random() < 0.8))
        if routine and not old_programs and rng.random() < 0.3:
            actions.append(_on_slow_machines(routine.pop(0), rng.choice((0.005, 0.02)), rng.choice((0.002, 0.02))))
    description = f"{base.scenario.description}, {durability}; {', '.join(kind.value for kind in settings.kinds)}"
    return replace(base.scenario, description=description, actions=actions)
