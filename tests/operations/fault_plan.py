"""Turns a seed into a setup, its settings, and a sequence of episodes and routine operations."""

import math
import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

from . import (
    cluster_actions,
    cluster_config,
    cluster_plan,
    durable,
    episode,
    sentinel_config,
    sentinel_plan,
    standalone,
)
from .cluster import WRITER_SLOTS, Cluster, Layout, ShardLayout
from .episode import Command, Episode
from .faults import Injector
from .features import Features, draw_features
from .history import NETWORK_KINDS, Fault, Kind
from .promises import Durability, Promise
from .propagation import Propagation
from .scenario import Action, Deployment, Scenario
from .sentinel import Group
from .targeted_faults import TargetedEpisode, Targets, trials_for

Setup = Literal["single", "pair", "sentinel", "2+2", "3+3"]
SETUPS: Sequence[Setup] = ("single", "pair", "sentinel", "2+2", "3+3")
Protection = Literal["none", "fencing", "acks"]
# The seeds of a setup go through its four rows, so that any 20 consecutive seeds have each. The choices within a row take
# turns too.
STANDALONE_ROWS: Sequence[tuple[Protection, Sequence[Durability]]] = (
    ("none", ["everysec"]),
    ("none", ["always"]),
    ("none", ["snapshots"]),
    ("none", ["always", "everysec", "everysec"]),
)
ROWS: dict[Setup, Sequence[tuple[Protection, Sequence[Durability]]]] = {
    "single": STANDALONE_ROWS,
    "pair": STANDALONE_ROWS,
    "sentinel": (
        ("fencing", ["everysec", "always", "snapshots"]),
        ("acks", ["everysec", "always"]),
        ("none", ["snapshots", "everysec", "always", "everysec"]),
        ("fencing", ["always", "everysec"]),
    ),
    "2+2": (
        ("none", ["everysec"]),
        ("none", ["always", "snapshots"]),
        ("acks", ["everysec", "always"]),
        ("none", ["everysec", "everysec", "snapshots"]),
    ),
    "3+3": (
        ("acks", ["always", "everysec"]),
        ("none", ["everysec"]),
        ("none", ["snapshots", "always"]),
        ("none", ["always", "everysec", "everysec"]),
    ),
}
PAIR_FAILOVERS = 8
EPISODES = 4
# The episodes of a single server and a pair take little CPU time.
STANDALONE_EPISODES = 6
# The kinds of episode, each with its weight.
EPISODE_KINDS: dict[str, tuple[Callable[[Episode], None], float]] = {
    "overlapping faults": (Episode.overlap_faults, 9),
    "separate faults": (Episode.separate_faults, 8),
    "a failure on slow machines": (Episode.fail_on_slow_machines, 1.5),
    "a failure beside a very slow disk": (Episode.fail_beside_a_very_slow_disk, 1.5),
}


@dataclass(frozen=True)
class Base:
    """A setup's scenario with only routine operations."""

    scenario: Scenario[Any]
    # After this many seconds, the servers count a silent one as failed.
    timeout: float
    failover_timeout: float = 0
    has_fencing: bool = False


@dataclass(frozen=True)
class Profile:
    """The settings that consecutive seeds go through, because random choices would leave some out for many seeds."""

    protection: Protection
    durability: Durability
    # For each master, if the setup has a protection.
    replicas: int
    has_databases: bool

    @staticmethod
    def of(setup: Setup, turn: int) -> "Profile":
        cycle, row = divmod(turn, len(ROWS[setup]))
        protection, durabilities = ROWS[setup][row]
        has_databases = setup in ("single", "pair", "sentinel") and (row + cycle // 4) % 2 == 0
        return Profile(protection, durabilities[cycle % len(durabilities)], 1 if cycle % 5 in (2, 4) else 2, has_databases)


def _draw_features(seed: int, rng: random.Random, setup: Setup, profile: Profile) -> Features:
    durability = profile.durability
    is_production = durability != "snapshots" and rng.random() < 0.7
    directives = ["appendonly no", "save 3600 1 300 100 60 10000"] if durability == "snapshots" else ["appendonly yes"]
    directives.append(f"appendfsync {'always' if durability == 'always' else 'everysec'}")
    if is_production and setup in ("single", "pair", "sentinel"):
        directives.append("cluster-enabled no")
    if rng.random() < 0.4:
        # The test writes little. With these values, that still leads to full syncs and automatic rewrites.
        directives += ["repl-backlog-size 16kb", "auto-aof-rewrite-min-size 64kb"]
    directives += [it for it in ("aof-use-rdb-preamble no", episode.DISK_SYNC) if rng.random() < 0.25]
    features = replace(draw_features(seed), search=False, idle_timeout=0, acks=int(profile.protection == "acks"))
    return replace(features, production_conf=is_production, databases=profile.has_databases, directives=tuple(directives))


def _standalone(rng: random.Random, setup: Setup, features: Features, old: Path | None) -> Base:
    replicas = int(setup == "pair")
    actions: list[Action[standalone.Standalone]] = []
    for _ in range(EPISODES):
        if replicas and rng.random() < 0.5:
            actions.append(Action("planned failover", "", standalone.fail_over))
        elif "appendonly yes" in features.directives and rng.random() < 0.6:
            play = partial(standalone.switch_aof_off, index=rng.randint(0, replicas), restarts=rng.random() < 0.5)
            actions.append(Action("AOF switched off", str(play.keywords), play))
        else:
            play = partial(standalone.restart, index=rng.randint(0, replicas), moves_directory=rng.random() < 0.3)
            actions.append(Action("restart", str(play.keywords), play))
    deploy = partial(standalone.Standalone, replicas=replicas, programs=old)
    return Base(Scenario(setup, features, deploy, actions), 3.0)


def _sentinel(seed: int, rng: random.Random, features: Features, profile: Profile, old: Path | None) -> Base:
    durability, has_fencing = profile.durability, profile.protection == "fencing"
    settings = sentinel_config.Settings(
        replicas=2 if features.acks else profile.replicas if has_fencing else rng.choice((1, 2)),
        sentinels=3,
        persistence="RDB" if durability == "snapshots" else "AOF",
        host_names=False,
        down_after=5,
        default_periods=True,
        has_lease=has_fencing,
        deletes_sync_files=False,
        features=features,
    )
    has_default_timeout = rng.random() < 0.2
    if has_default_timeout:
        settings = replace(settings, failover_timeout=sentinel_config.DEFAULT_FAILOVER_TIMEOUT)
    elif durability != "always":
        # These seeds fail over while fsyncs take up to 3 s, and a promotion needs two, or four with durable writes.
        settings = replace(settings, failover_timeout=15)
    planner = sentinel_plan.Planner(rng, settings)
    while not features.acks and len(planner.actions) < EPISODES:
        planner.extend()
    actions = durable.plan_group(4 * seed, None).actions if features.acks else planner.actions
    deploy = partial(durable.DurableGroup if features.acks else Group, settings=settings, programs=old)
    description = f"{settings}, failover-timeout {settings.failover_timeout} s{', fencing' * has_fencing}"
    # The routine operations expect a failed election to be repeated within seconds.
    scenario = Scenario(description, features, deploy, [] if has_default_timeout else actions)
    return Base(scenario, settings.down_after, settings.failover_timeout, has_fencing)


def _cluster(seed: int, rng: random.Random, setup: Setup, features: Features, profile: Profile, old: Path | None) -> Base:
    if features.production_conf:
        settings = cluster_config.production_settings(features)
    else:
        persistence: cluster_config.Persistence = "RDB" if profile.durability == "snapshots" else "AOF"
        # 15 s is the default.
        settings = cluster_config.Settings(cluster_config.PRODUCTION, rng.choice((2, 5, 15)), persistence, features)
    masters, replicas = int(setup[0]), profile.replicas if features.acks else 1
    layout = Layout([ShardLayout(list(WRITER_SLOTS[index::masters]), replicas) for index in range(masters)], False)
    planner = cluster_plan.Planner(rng, layout, settings)
    while not features.acks and len(planner.actions) < EPISODES:
        planner.extend()
    actions = durable.plan_cluster(4 * seed, None).actions if (masters, replicas) == (2, 2) else planner.actions
    if not features.acks and rng.random() < 0.4:
        play = partial(
            cluster_actions.reuse_as_master,
            shard=rng.randrange(masters),
            failovers=rng.randint(0, 4),
            mode="SOFT" if rng.random() < 0.3 else "HARD",
            atomic=rng.random() < 0.5,
        )
        actions = [Action("reuse of a replica as a master", str(play.keywords), play), *actions]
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
            prefixes = [client.prefix for client in deployment.new_clients()[: len(deployment.shards_of_servers())]]
            propagation = stack.enter_context(closing(Propagation(deployment, prefixes)))
            time.sleep(0.5)
            action.play(deployment)
            deployment.settle()
            propagation.finish()

    return replace(action, play=play)


def _episode(settings: episode.Settings, seed: int, number: int, kind: str) -> Action[Any]:
    play, _ = EPISODE_KINDS[kind]
    # In the other episodes a node may stay away, so an administrator could not finish.
    if play not in (Episode.overlap_faults, Episode.separate_faults):
        settings = replace(settings, intervenes=False)
    return Action(kind, "", lambda deployment: play(Episode(deployment, settings, seed, number)))


def _turns_with_same_settings(setup: Setup, turn: int) -> tuple[int, int]:
    """Returns the first turn with this turn's protection and durability, and the number of earlier turns with them."""
    period = len(ROWS[setup]) * math.lcm(*(len(durabilities) for _, durabilities in ROWS[setup]))
    periods, position = divmod(turn, period)
    profiles = (Profile.of(setup, it) for it in range(period))
    settings = [(it.protection, it.durability) for it in profiles]
    own = settings[position]
    return settings.index(own), periods * settings.count(own) + settings[:position].count(own)


def targets_for(promise: Promise, setup: Setup, turn: int) -> Targets:
    """The turns with the same protection and durability go through all trials that suit them."""
    first, earlier = _turns_with_same_settings(setup, turn)
    # The settings and the two clusters begin with different trials, so that the first seeds differ.
    choice = first + (setup == "3+3") + earlier
    # No list of trials has a multiple of seven entries, so each trial follows each kind of move.
    moves_atomically = choice % 7 % 2 == 0
    return Targets(trials_for(promise, has_replicas=setup != "single", turn=choice), moves_atomically)


def _targeted_actions(settings: episode.Settings, setup: Setup, seed: int, turn: int) -> list[Action[Any]]:
    targets = targets_for(settings.promise, setup, turn)

    def play(deployment: Deployment) -> None:
        TargetedEpisode(deployment, settings, seed, 0, targets).play()

    actions: list[Action[Any]] = [Action("targeted faults", "", play)] if targets.trials else []
    if setup == "pair":
        failovers = Action("planned failovers back and forth", "", partial(standalone.fail_over, times=PAIR_FAILOVERS))
        actions.append(_on_slow_machines(failovers, 0.005, 0.002))
    return actions


def plan(
    seed: int, setups: Sequence[Setup], programs: Path, old_programs: Path | None, *, is_real: bool
) -> Scenario[Any]:
    """With `old_programs`, the servers begin with that release.
    On the real clock, there is a single short episode with the faults that need no simulator."""
    rng, setup = random.Random(f"faults {seed}"), setups[seed % len(setups)]
    # The number of earlier seeds with this setup, from seed 1.
    turn = (seed - 1) // len(setups)
    profile = Profile.of(setup, turn)
    features, durability = _draw_features(seed, rng, setup, profile), profile.durability
    if setup == "sentinel":
        base = _sentinel(seed, rng, features, profile, old_programs)
    elif setup in ("single", "pair"):
        base = _standalone(rng, setup, features, old_programs)
    else:
        base = _cluster(seed, rng, setup, features, profile, old_programs)
    excluded = [Kind.NODE_RESET, *NETWORK_KINDS * (setup == "single")]
    # With durable writes, a restore needs the manual's steps on the whole group.
    if features.acks:
        excluded.append(Kind.RESTORE)
    commands: list[Command] = ["BGSAVE", "CONFIG REWRITE"]
    if durability != "snapshots":
        commands.append("BGREWRITEAOF")
    is_cluster = setup in ("2+2", "3+3")
    # With durable writes, SENTINEL FAILOVER during a fault means that the administrator accepts a loss.
    if is_cluster or (setup == "sentinel" and not features.acks):
        commands += ["FAILOVER"] * 3
    if setup == "sentinel":
        commands.append("SENTINEL RESET")
    promise = Promise(durability, is_cluster, bool(features.acks), base.timeout, base.failover_timeout, base.has_fencing)
    settings = episode.Settings(
        promise,
        kinds=[kind for kind in Kind if kind not in excluded],
        commands=commands,
        upgrades=bool(old_programs),
        intervenes=not old_programs and not is_real,
    )
    if is_real:
        settings = replace(settings, kinds=[Kind.KILL, Kind.STOP, Kind.PAUSE], fault_counts=[3])
        return replace(base.scenario, actions=[_episode(settings, seed, 0, "overlapping faults")])
    actions = [] if old_programs else _targeted_actions(settings, setup, seed, turn)
    routine, weights = list(base.scenario.actions), [weight for _, weight in EPISODE_KINDS.values()]
    count = (STANDALONE_EPISODES if setup in ("single", "pair") else EPISODES) - bool(actions)
    for number, kind in enumerate(rng.choices(list(EPISODE_KINDS), weights, k=count), 1):
        actions.append(_episode(settings, seed, number, kind))
        if routine and not old_programs and rng.random() < 0.3:
            actions.append(_on_slow_machines(routine.pop(0), rng.choice((0.005, 0.02)), rng.choice((0.002, 0.02))))
    description = f"{base.scenario.description}, {durability}"
    return replace(base.scenario, description=description, actions=actions, checks_files=True)
