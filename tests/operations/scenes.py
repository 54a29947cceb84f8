"""The planned scenes on which `--compare-with` measures two builds. A seed varies only the schedule and the timing."""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations
from typing import Any, Literal

from . import cluster_config, logs, sentinel_config, simulator
from .cluster import WRITER_SLOTS, Cluster, Layout, ShardLayout
from .experiment import Experiment
from .features import Features
from .history import Fault, Kind
from .measures import Measure
from .nodes import PORT, Node
from .promises import Durability, Promise
from .scenario import Action, Deployment, Scenario
from .sentinel import Group
from .sentinel_config import MASTER_NAME
from .standalone import Standalone
from .waiting import Stuck

TIMEOUT_SECONDS = 5
SET_MEMBERS = 2000


@dataclass
class Stage:
    """What a scene acts on. The faults in `lasting` end after the measurement."""

    deployment: Deployment
    experiment: Experiment
    master: Node
    replica: Node
    lasting: ExitStack

    def inject(self, kind: Kind, node: Node, seconds: float | None = None, peers: Sequence[Node] = ()) -> None:
        """Without `seconds`, the fault lasts."""
        with ExitStack() as limited:
            stack = self.lasting if seconds is None else limited
            stack.enter_context(self.experiment.injector.active(Fault(kind, [node], peers)))
            time.sleep(seconds or 0)


def _write_and_rewrite(stage: Stage) -> None:
    key = f"{stage.experiment.ledger.shards[-1].prefixes[0]}members"
    stage.master.query("SADD", key, *range(SET_MEMBERS))
    stage.master.query("SPOP", key, SET_MEMBERS)
    stage.master.command("BGREWRITEAOF")


def _kill_master(stage: Stage) -> None:
    stage.inject(Kind.KILL, stage.master)


def _stop_master(stage: Stage) -> None:
    stage.experiment.ledger.burst()
    stage.inject(Kind.STOP, stage.master)


def _restart_master(stage: Stage) -> None:
    stage.inject(Kind.STOP, stage.master, 0)


def _restart_replica(stage: Stage) -> None:
    stage.inject(Kind.STOP, stage.replica, 2)


def _cut_off_master(stage: Stage) -> None:
    others = [node for node in stage.experiment.nodes if node is not stage.master]
    stage.inject(Kind.PARTITION, stage.master, 3 * TIMEOUT_SECONDS, others)


def _fail_over(stage: Stage) -> None:
    stage.experiment.ledger.burst()
    if isinstance(stage.deployment, Group):
        stage.deployment.sentinels[0].command("SENTINEL", "FAILOVER", MASTER_NAME)
    else:
        stage.replica.command("CLUSTER", "FAILOVER")


def _send_slot_commands(stage: Stage) -> None:
    """Each command changes nodes.conf, as those of a resharding do."""
    assert isinstance(stage.deployment, Cluster)
    owner = stage.deployment.ids[stage.deployment.shards[0].master]
    for slot in range(100, 120):
        stage.master.command("CLUSTER", "SETSLOT", slot, "IMPORTING", owner)
        time.sleep(0.1)
        stage.master.command("CLUSTER", "SETSLOT", slot, "STABLE")
        time.sleep(0.1)


def _reshard(stage: Stage) -> None:
    """Moves 1,000 empty slots. The last ones move singly, as with Redis' `redis-cli`, and the others in pipelines."""
    assert isinstance(stage.deployment, Cluster)
    source, target, ids = stage.deployment.shards[0].master, stage.master, stage.deployment.ids
    slots = [str(slot) for slot in range(100, 2000) if slot not in WRITER_SLOTS][:1000]
    steps = [(target, "IMPORTING", source), (source, "MIGRATING", target), (target, "NODE", target), (source, "NODE", target)]
    # The target then needs a new epoch.
    source.command("CLUSTER", "BUMPEPOCH")
    time.sleep(TIMEOUT_SECONDS)
    for part, size in ((slots[:960], 64), (slots[960:], 1)):
        start = time.monotonic()
        for first in range(0, len(part), size):
            for node, action, other in steps:
                replies = node.attempt([["CLUSTER", "SETSLOT", slot, action, ids[other]] for slot in part[first : first + size]])
                if any(reply != "OK" for reply in replies):
                    raise Stuck(f"CLUSTER SETSLOT {action} at {node}: {replies}")
        stage.deployment.fleet.log(f"{len(part)} slots have moved in {time.monotonic() - start:.3f} s")


@dataclass(frozen=True)
class Scene:
    setup: Literal["2+2", "sentinel", "pair"]
    play: Callable[[Stage], None]
    # The time of an fsync on all servers. Their disks have one queue, for which `close` waits too, as on ext4.
    fsync_seconds: float = 0
    durability: Durability = "everysec"


SCENES = {
    "cluster-writes": Scene("2+2", _write_and_rewrite, 0.3),
    "cluster-slot-commands": Scene("2+2", _send_slot_commands, 0.3),
    "cluster-reshard": Scene("2+2", _reshard, 0.3),
    "cluster-kill": Scene("2+2", _kill_master),
    "cluster-kill-slow-disks": Scene("2+2", _kill_master, 3),
    "cluster-partition": Scene("2+2", _cut_off_master),
    "cluster-failover-slow-disks": Scene("2+2", _fail_over, 0.5),
    "cluster-shutdown-slow-disks": Scene("2+2", _stop_master, 0.5),
    "cluster-replica-restart": Scene("2+2", _restart_replica),
    "sentinel-kill": Scene("sentinel", _kill_master),
    "sentinel-kill-slow-disks": Scene("sentinel", _kill_master, 1),
    "sentinel-failover": Scene("sentinel", _fail_over),
    "pair-writes-always": Scene("pair", _write_and_rewrite, 0.02, "always"),
    "pair-master-restart": Scene("pair", _restart_master),
}


def _totals(servers: Sequence[Node]) -> dict[Measure, float]:
    costs = simulator.costs()
    pairs = permutations([server.machine for server in servers], 2)
    return {
        Measure.FULL_SYNCS: logs.count_full_syncs(servers, 0),
        Measure.FSYNCS: costs.fsyncs,
        Measure.BLOCKED: costs.blocked_seconds,
        Measure.AOF_BYTES: costs.aof_bytes,
        Measure.REPLICATED_BYTES: sum(simulator.served_bytes(source, PORT, target) for source, target in pairs),
    }


def _play(scene: Scene, promise: Promise, seed: int, deployment: Deployment) -> None:
    servers, measures = deployment.data_servers(), deployment.fleet.measures
    # The voters of a new cluster have been chosen after this time. The rest varies the phases of the servers' timers.
    time.sleep(TIMEOUT_SECONDS + random.Random(seed).uniform(1, 4))
    experiment = Experiment(deployment, promise, 0)
    shards = experiment.ledger.shards
    with experiment.running():
        with ExitStack() as lasting:
            if scene.fsync_seconds:
                for server in servers:
                    simulator.set_disk_queue(server.disk.path, ["fsync", "close"])
                lasting.enter_context(experiment.injector.active(Fault(Kind.SLOW_FSYNC, servers, seconds=scene.fsync_seconds)))
            start, before = time.monotonic(), _totals(servers)
            master, replica = deployment.shards_of_servers()[-1]
            scene.play(Stage(deployment, experiment, master, replica, lasting))
            # A build that does not recover gets the whole wait as its outage.
            with suppress(Stuck):
                experiment.await_stable_service(20 * scene.fsync_seconds)
            end, after = time.monotonic(), _totals(servers)
            measures[Measure.OUTAGE.name] = max(shard.longest_outage(start, end) for shard in shards)
            # A build that resumes sooner has more writes to store.
            marks = max(1, sum(mark.acknowledged > start for shard in shards for mark in shard.marks))
            for measure, total in after.items():
                measures[measure.name] = (total - before[measure]) / (marks if measure.is_per_write else 1)
        experiment.await_stable_service()
    measures[Measure.LOST.name] = sum(not shard.survives(mark) for shard in shards for mark in shard.marks)


def plan(name: str, seed: int) -> Scenario[Any]:
    """All scenes use conf/production.conf."""
    scene = SCENES[name]
    directives = ["appendonly yes", f"appendfsync {scene.durability}"] + ["cluster-enabled no"] * (scene.setup != "2+2")
    features = Features(True, 0, compression=False, search=False, production_conf=True, directives=tuple(directives))
    promise = Promise(scene.durability, scene.setup == "2+2", False, TIMEOUT_SECONDS)
    deploy: Callable[..., Any]
    if scene.setup == "2+2":
        layout = Layout([ShardLayout(list(WRITER_SLOTS[index::2]), 1) for index in range(2)], False)
        deploy = partial(Cluster, layout=layout, settings=cluster_config.production_settings(features))
    elif scene.setup == "sentinel":
        settings = sentinel_config.Settings(
            replicas=1,
            sentinels=3,
            persistence="AOF",
            host_names=False,
            down_after=TIMEOUT_SECONDS,
            default_periods=True,
            has_lease=False,
            deletes_sync_files=False,
            features=features,
            failover_timeout=sentinel_config.DEFAULT_FAILOVER_TIMEOUT,
        )
        deploy = partial(Group, settings=settings)
        promise = replace(promise, failover_timeout=settings.failover_timeout)
    else:
        deploy = partial(Standalone, replicas=1)
    return Scenario(name, features, deploy, [Action(name, "", partial(_play, scene, promise, seed))])
