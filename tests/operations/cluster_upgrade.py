"""Scenarios that upgrade a cluster of an older release node by node, with the same files."""

import random
from dataclasses import replace
from functools import partial
from pathlib import Path

from .cluster import Cluster
from .cluster_actions import lose_master, restart_gracefully
from .cluster_config import PRODUCTION, Persistence, choose_settings
from .cluster_plan import initial_layout
from .outages import cluster_limits
from .scenario import Action, Scenario

# Time for a new cluster to choose its voters, so that the upgrade meets their files.
FIRST_REST_SECONDS = 3.0


def upgrade_node(cluster: Cluster, choice: int, *, hand_over: bool) -> None:
    """Restarts one of the old nodes with the new program. With `hand_over` the masters come last."""
    old = [node for node in cluster.nodes if node.programs != cluster.fleet.programs]
    if hand_over:
        masters = [shard.master for shard in cluster.shards]
        old = [node for node in old if node not in masters] or old
    node = old[choice % len(old)]
    # An administrator who has begun an upgrade adds only nodes of the new release.
    node.programs = cluster.programs_of_new_nodes = cluster.fleet.programs
    restart_gracefully(cluster, node, hand_over=hand_over)


def plan(seed: int, shapes: list[str], old_programs: Path) -> Scenario[Cluster]:
    rng = random.Random(seed)
    settings = choose_settings(seed, rng, shapes)
    # The production shape alternates between the two ways to upgrade.
    plain = seed % 4 == 0 if settings.shape == PRODUCTION else settings.persistence == "AOF"
    timeout = settings.timeout
    layout = initial_layout(settings.shape)
    replicated = [index for index, shard in enumerate(layout.shards) if shard.replicas]
    # A master that restarts without handing over has only its files.
    persistent = plain or len(replicated) < len(layout.shards) or rng.random() < 0.5
    persistence: Persistence = rng.choice(("AOF", "RDB")) if persistent else "none"
    if settings.shape != PRODUCTION:
        settings = replace(settings, persistence=persistence)
    # Search queries are the messages between nodes that change most easily from one release to the next.
    settings = replace(settings, features=replace(settings.features, search=True))
    kind = "upgrade by restart" if plain else "upgrade with failover"
    actions: list[Action[Cluster]] = []
    for _ in range(layout.size):
        play = partial(upgrade_node, choice=rng.randrange(1000), hand_over=not plain)
        actions.append(Action(kind, "", play, rng.choice((0.0, 0.5, timeout + 1)) if actions else FIRST_REST_SECONDS))
    shard = rng.choice(replicated)
    kill = partial(lose_master, shard=shard, fault="kill", comeback="unchanged")
    actions.insert(rng.randrange(1, layout.size), Action("kill master, mixed versions", f"shard={shard}", kill, 1.0))
    actions.append(Action("kill master, upgraded", f"shard={shard}", kill, 1.0))
    deploy = partial(Cluster, layout=layout, settings=settings, programs=old_programs)
    return Scenario(f"{settings}, {kind}", settings.features, deploy, actions, cluster_limits(timeout))
