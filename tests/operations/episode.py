"""An episode is a period of random, overlapping faults and administration, followed by the recovery from them."""

import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Literal

from . import simulator
from .cluster import Cluster
from .experiment import Experiment
from .guarantees import Row
from .history import (
    EXIT_KINDS,
    NETWORK_KINDS,
    PARTITION_KINDS,
    POWER_KINDS,
    Fault,
    Kind,
)
from .interventions import SNAPSHOT_DELAY, Intervention, ReplicaReset, SlotMove
from .nodes import Fleet, Node
from .promises import Promise
from .resp import ReplyError
from .scenario import Deployment
from .sentinel_config import MASTER_NAME
from .waiting import Stuck, run_together

Command = Literal["BGREWRITEAOF", "BGSAVE", "CONFIG REWRITE", "FAILOVER", "SENTINEL RESET"]

# The events at which a fault can be aimed, each with the commands that cause it. `simulator.await_event` has the syntax.
AIMS: Sequence[tuple[Sequence[str], Sequence[Command]]] = (
    (["create ", "link ", "truncate "], ["BGREWRITEAOF", "BGSAVE", "CONFIG REWRITE", "FAILOVER"]),
    (["rename "], ["BGREWRITEAOF", "BGREWRITEAOF", "BGSAVE", "CONFIG REWRITE", "FAILOVER"]),
    (["fsync ", "fsynced "], ["BGREWRITEAOF", "FAILOVER"]),
    (["manifest"], ["BGREWRITEAOF"]),
    ([".conf", "ack-group", "sentinel-lease"], ["FAILOVER", "CONFIG REWRITE"]),
    (["Starting a failover election", "auth granted", "election won", "+vote-for-leader", "MASTER MODE"], ["FAILOVER"]),
    (["Full resync", "MASTER <-> REPLICA sync"], ["FAILOVER"]),
)
SKIPPED_EVENTS = (0, 0, 0, 1, 1, 2, 3, 4, 5, 7)
DATA_LOSING_KINDS = (*POWER_KINDS, Kind.FULL_DISK, Kind.FAILING_FSYNC)
# For these kinds, a millisecond earlier or later makes a difference.
ABRUPT_KINDS = (*DATA_LOSING_KINDS, Kind.KILL, Kind.HUNG_FSYNC)
# A failover or a start waits for at most this many consecutive fsyncs.
FSYNCS_PER_RECOVERY = 12
# Durable writes can wait for the start of a member, which takes 8 fsyncs, and for its full sync, which takes 10.
FSYNCS_PER_DURABLE_RECOVERY = 18
# With this directive, a full sync also waits for the master's fsyncs of the snapshot and its directory.
DISK_SYNC = "repl-diskless-sync no"
FSYNCS_PER_DISK_SYNC = 2
SEPARATE_FAULTS = 4
DISK_QUEUES: Sequence[Sequence[simulator.Waiter]] = ([], [], ["fsync"], ["fsync", "close"], ["fsync", "close", "create"])
# The routine operations between the episodes use these settings.
QUICK_SYNC = {"rdb-key-save-delay": "0", "key-load-delay": "0", "repl-diskless-sync-delay": "0"}
# Each of these adds a few seconds to a full sync. The delays are microseconds for each key.
SLOW_SYNC = {"rdb-key-save-delay": "10000", "key-load-delay": "10000", "repl-diskless-sync-delay": "5"}
SECONDS_PER_SLOW_SETTING = 6
# At a start, the delay applies to each command of the AOF.
SLOW_START = {"key-load-delay": "200"}


@dataclass(frozen=True)
class Settings:
    """What a seed has chosen for all its episodes."""

    promise: Promise
    kinds: Sequence[Kind]
    commands: Sequence[Command]
    # Servers of the previous release start the current one at half of their restarts.
    upgrades: bool = False
    # Slots move and replicas are reset during the episodes of a cluster.
    intervenes: bool = True
    # An episode of overlapping faults has one of these numbers of faults.
    fault_counts: Sequence[int] = (2, 3, 5, 8, 12, 20)


class Episode:
    def __init__(self, deployment: Deployment, settings: Settings, seed: int, number: int) -> None:
        self._deployment = deployment
        self._settings = settings
        self._fleet: Fleet = deployment.fleet
        self._rng = random.Random(f"{seed} {number}")
        self._nodes = self._fleet.running()
        self._servers = deployment.data_servers()
        # Half of the faults concern this node, because many bugs need several faults at one place.
        self._focus = self._rng.choice(self._nodes)
        self._intervention = self._choose_intervention()
        self._experiment = Experiment(deployment, settings.promise, number, self._maybe_upgrade, self._intervention)
        # The real clock would falsify the times of late replies.
        if simulator.is_active():
            self._experiment.add_patient_clients()
        self._injector = self._experiment.injector
        self._ledger = self._experiment.ledger
        # A shard's backup from before a move lacks the keys that the shard has received.
        moves_slot = isinstance(self._intervention, SlotMove)
        self._possible_kinds = [kind for kind in settings.kinds if not (moves_slot and kind is Kind.RESTORE)]
        # Some bugs show only if the other kinds of fault are absent.
        count = min(len(self._possible_kinds), self._rng.choice((2, 3, 4, 6, len(Kind))))
        self._kinds = self._rng.sample(self._possible_kinds, count)
        self._disk_waiters = self._rng.choice(DISK_QUEUES)
        self._aiming = threading.Lock()
        self._sentinel_to_reset = self._rng.choice(self._others(self._servers) or self._nodes)

    def overlap_faults(self) -> None:
        """Any faults occur together. Writes must resume when all have ended."""
        with self._running():
            count = self._rng.choice(self._settings.fault_counts)
            tasks = [self._inject_some_fault] * count + [self._administer] * self._rng.randint(0, 1 + count // 2)
            tasks.append(self._intervene)
            self._run_at_random_times(tasks, self._settings.promise.timeout * self._rng.choice((0.2, 0.5, 1)) * count)
            self._experiment.await_stable_service()

    def separate_faults(self) -> None:
        """A few faults follow each other, and the deployment recovers after each. With so little else going wrong, the
        verdict allows almost no loss."""
        with self._running():
            for step in range(SEPARATE_FAULTS):
                if step:
                    self._experiment.await_calm()
                shard = self._rng.choice(self._ledger.shards)
                master = self._rng.choice(shard.latest_masters())
                replicas = [node for node in shard.nodes if node is not master]
                if step == 0 and self._intervention:
                    self._run_during(self._fault_of_intervention(master, replicas), self._intervene, 0.8)
                elif self._rng.random() < 0.3:
                    self._restart_at_once(master, replicas)
                else:
                    self._run_during(self._fault_of_shard(master, replicas), self._command_for(master, replicas), 0.3)
            self._experiment.await_stable_service()

    def _run_during(self, fault: Fault, command: Callable[[], None], share_of_races: float) -> None:
        if self._rng.random() < share_of_races:
            # The fault may hit any step of the command.
            self._run_at_random_times([partial(self._hold, fault), command], 0.5)
            return
        with self._injector.active(fault):
            seconds = self._settings.promise.timeout * self._rng.uniform(0.3, 2.5)
            self._run_at_random_times([command, partial(time.sleep, seconds)], 2)

    def _restart_at_once(self, master: Node, replicas: Sequence[Node]) -> None:
        kinds = [kind for kind in (Kind.KILL, Kind.POWER_CUT, Kind.RESTORE) if kind in self._possible_kinds]
        self._ledger.burst()
        with ExitStack() as lasting:
            if replicas and self._rng.random() < 0.7:
                # This lengthens the time in which a restarted cluster master must wait for its successor.
                lasting.enter_context(self._injector.active(Fault(Kind.SLOW_FSYNC, replicas, seconds=0.3)))
            with self._injector.active(self._fault(self._rng.choice(kinds), master)):
                time.sleep(0.1)
            time.sleep(2)

    def _fault_of_shard(self, master: Node, replicas: Sequence[Node]) -> Fault:
        if replicas and self._rng.random() < 0.25:
            return Fault(self._rng.choice(PARTITION_KINDS), [master], self._some(replicas))
        return self._fault(self._rng.choice(self._possible_kinds), self._rng.choice([master, master, *replicas]))

    def _fault_of_intervention(self, master: Node, replicas: Sequence[Node]) -> Fault:
        if not isinstance(self._intervention, SlotMove):
            return self._fault_of_shard(master, replicas)
        kind, (source, target) = self._rng.choice(self._possible_kinds), self._intervention.masters
        if kind in NETWORK_KINDS:
            return Fault(kind, [source], [target], float(kind is Kind.DELAY))
        return self._fault(kind, self._rng.choice((source, target)))

    def _command_for(self, master: Node, replicas: Sequence[Node]) -> Callable[[], None]:
        commands: list[Callable[[], None]] = [
            partial(self._hold, Fault(Kind.STOP, [master])),
            partial(self._administer, node=master),
            lambda: None,
        ]
        if "FAILOVER" in self._settings.commands:
            commands += [partial(self._administer, "FAILOVER", self._rng.choice(replicas))] * 2 if replicas else []
        return self._rng.choice(commands)

    def fail_on_slow_machines(self) -> None:
        """One server fails while disks and the network are slow. Writes must resume although these faults go on."""
        with self._running():
            slow_faults = self._slow_faults()
            failure = self._failure(self._focus)
            with ExitStack() as lasting:
                for fault in slow_faults:
                    lasting.enter_context(self._injector.active(fault))
                time.sleep(self._rng.uniform(0, 3))
                choice = self._rng.random()
                if choice < 0.25:
                    self._administer()
                elif choice < 0.6 and self._deployment.tolerates_loss_of(self._focus):
                    lasting.enter_context(self._injector.active(failure))
                else:
                    self._hold(failure)
                self._await_service_on_slow_disks(slow_faults[0])
            self._experiment.await_stable_service()

    def _await_service_on_slow_disks(self, disks: Fault) -> None:
        promise = self._settings.promise
        fsyncs = FSYNCS_PER_DURABLE_RECOVERY if promise.has_durable_writes else FSYNCS_PER_RECOVERY
        fsyncs += FSYNCS_PER_DISK_SYNC * (DISK_SYNC in self._fleet.features.directives)
        # On a disk with a queue, an fsync first waits for the running one.
        queued_seconds = disks.seconds * (2 if self._disk_waiters else 1)
        try:
            # The AOF keeps the disk of a member busy throughout.
            self._experiment.await_stable_service(fsyncs * (queued_seconds if promise.has_durable_writes else disks.seconds))
        except Stuck:
            # The `close` of a replaced nodes.conf waits as long as a queued fsync. If that blocks several nodes for longer
            # than the timeout, the voters of two masters can keep suspecting each other until the disks recover.
            blocks_nodes = "close" in self._disk_waiters and queued_seconds > promise.timeout and len(disks.nodes) > 1
            if not blocks_nodes or len(self._ledger.shards) != 2:
                raise
            self._deployment.load.record_allowed_outage(Row.CLUSTER_ON_BLOCKING_DISKS)

    def fail_beside_a_very_slow_disk(self) -> None:
        """A master stays away while one other machine needs many seconds for an fsync. Writes must resume, at the latest
        when that disk has recovered."""
        master, *replicas = self._rng.choice(self._deployment.shards_of_servers())
        if not self._deployment.tolerates_loss_of(master):
            self.fail_on_slow_machines()
            return
        node = self._rng.choice([*replicas * 3, self._rng.choice(self._others([master]))])
        slow_disk = Fault(Kind.SLOW_FSYNC, [node], seconds=self._rng.choice((6, 11, 11)))
        if self._rng.random() < 0.7:
            # Without a queue, an election must succeed while the disk is slow.
            self._disk_waiters = []
        with self._running():
            with ExitStack() as away:
                with self._injector.active(slow_disk):
                    away.enter_context(self._injector.active(self._failure(master)))
                    start = time.monotonic()
                    deadline = start + self._duration_of(slow_disk, is_candidate=node in replicas)
                    while time.monotonic() < deadline and not self._experiment.has_stable_service(start):
                        time.sleep(1)
                self._experiment.await_stable_service()
            self._experiment.await_stable_service()

    def _duration_of(self, slow_disk: Fault, *, is_candidate: bool) -> float:
        """As in Redis, a replica gives up ten timeouts after its master's failure. The disk must recover earlier if it can
        prevent an election in that time, by delaying a vote or by blocking an event loop."""
        promise = self._settings.promise
        blocks_event_loop = bool(self._disk_waiters) or promise.durability == "always"
        return FSYNCS_PER_RECOVERY * slow_disk.seconds if is_candidate and not blocks_event_loop else 6 * promise.timeout

    def _failure(self, node: Node) -> Fault:
        return Fault(self._rng.choice((Kind.KILL, Kind.STOP, Kind.PAUSE, Kind.POWER_CUT)), [node])

    def _slow_faults(self) -> list[Fault]:
        """The first fault is that of the disks."""
        # With `appendfsync always`, each write waits for the disks, and the clients would give up.
        longest = 0.05 if self._settings.promise.durability == "always" else self._rng.choice((0.3, 1, 2, 3))
        faults = [Fault(Kind.SLOW_FSYNC, self._some(self._servers), seconds=longest)]
        if len(self._nodes) > 1 and self._rng.random() < 0.3:
            faults.append(Fault(Kind.DELAY, [self._focus], self._others([self._focus]), 0.1))
        return faults

    def _choose_intervention(self) -> Intervention | None:
        cluster, choice = self._deployment, self._rng.random()
        if not isinstance(cluster, Cluster) or not self._settings.intervenes:
            return None
        if choice < 0.3 and SlotMove.is_possible(cluster):
            return SlotMove(cluster, self._rng, is_atomic=self._rng.random() < 0.5)
        return ReplicaReset(cluster, self._rng) if choice > 0.8 and ReplicaReset.is_possible(cluster) else None

    def _intervene(self) -> None:
        if self._intervention:
            self._ledger.burst()
            self._intervention.begin(self._injector)

    @contextmanager
    def _running(self) -> Iterator[None]:
        """Chooses how the disks and the full syncs behave during this episode."""
        if simulator.is_active():
            waiters = self._disk_waiters
            for node in self._nodes:
                simulator.set_disk_queue(node.disk.path, waiters)
            slow = {name: value for name, value in SLOW_SYNC.items() if self._rng.random() < 0.4}
            if isinstance(self._intervention, SlotMove) and self._intervention.is_atomic:
                slow["rdb-key-save-delay"] = SNAPSHOT_DELAY
            self._fleet.log(f"calls that wait for an fsync: {' '.join(waiters) or 'none'}; slow syncs: {slow}")
            self._configure(QUICK_SYNC | slow)
            self._experiment.sync_seconds = SECONDS_PER_SLOW_SETTING * len(slow)
            self._injector.backups = {server: server.disk.back_up() for server in self._servers}
            self._injector.history.backup_time = time.monotonic()
        if self._rng.random() < 0.5:
            has_aof = self._settings.promise.durability != "snapshots"
            self._ledger.wait_commands = ("WAIT", "WAITAOF") if has_aof and self._fleet.is_redstart else ("WAIT",)
        with self._experiment.running():
            yield
        self._configure(QUICK_SYNC)

    def _configure(self, directives: dict[str, str]) -> None:
        for server in self._servers:
            server.query("CONFIG", "SET", *(word for pair in directives.items() for word in pair))
            # A server answers clients during a load only after this many bytes.
            server.overrides = directives | {"loading-process-events-interval-bytes": "1024"}
            if directives["key-load-delay"] != "0":
                server.overrides |= SLOW_START

    def _run_at_random_times(self, tasks: Sequence[Callable[[], None]], spread: float) -> None:
        def run(task: Callable[[], None], delay: float) -> None:
            time.sleep(delay)
            task()

        delayed = [partial(run, task, self._rng.uniform(0, spread)) for task in tasks]
        run_together(delayed, meanwhile=lambda: self._injector.supervise(self._nodes))

    def _inject_some_fault(self) -> None:
        node, kinds = self._target(), self._kinds
        if simulator.is_active() and self._rng.random() < 0.4 and self._aiming.acquire(blocking=False):
            node = self._await_aim() or node
            self._aiming.release()
            kinds = [*kinds, *(kind for kind in ABRUPT_KINDS * 3 if kind in kinds)]
        fault = self._fault(self._rng.choice(kinds), node)
        if fault.kind not in EXIT_KINDS and self._rng.random() < 0.3:
            self._hold_until_restart(fault, fault.nodes[0] if fault.kind in DATA_LOSING_KINDS else node)
        else:
            self._hold(fault)

    def _hold_until_restart(self, fault: Fault, node: Node) -> None:
        """The node gets a command during the fault. An administrator then stops it, repairs the fault and starts it."""
        with ExitStack() as stopped, self._injector.active(fault):
            self._administer(node=node)
            time.sleep(self._settings.promise.timeout * self._rng.uniform(0.1, 3))
            stopped.enter_context(self._injector.active(Fault(self._rng.choice((Kind.KILL, Kind.STOP)), [node])))

    def _await_aim(self) -> Node | None:
        """Waits for a file operation or a step of an election, and returns the node that should get the fault."""
        patterns, commands = self._rng.choice(AIMS)
        causes = [command for command in commands if command in self._settings.commands]
        cause = threading.Timer(0.01, self._administer, [self._rng.choice(causes)]) if causes else None
        if cause and self._rng.random() < 0.7:
            cause.start()
        machines = {node.machine: node for node in self._nodes}
        limit = 2 * self._settings.promise.timeout
        event = simulator.await_event(machines, patterns, self._rng.choice(SKIPPED_EVENTS), limit)
        if not event:
            return None
        self._fleet.log(f"the next fault is aimed at: {machines[event.machine]}: {event.text}")
        if self._rng.random() < 0.25:
            time.sleep(self._rng.choice((0.005, 0.05, 0.5)))
        return machines[event.machine] if self._rng.random() < 0.8 else None

    def _hold(self, fault: Fault) -> None:
        timeout = self._settings.promise.timeout
        durations = (0.0 if fault.kind in EXIT_KINDS else 0.5, 0.5 * timeout, 1.5 * timeout, 3 * timeout)
        if fault.kind is Kind.STOP:
            self._ledger.burst()
        with self._injector.active(fault):
            if fault.kind not in (Kind.RESET, Kind.FORGET):
                time.sleep(self._rng.choice(durations) * self._rng.uniform(0.5, 1.3))

    def _fault(self, kind: Kind, node: Node) -> Fault:
        promise = self._settings.promise
        if kind in DATA_LOSING_KINDS and promise.has_durable_writes and promise.durability != "always":
            # If several members lose writes, the manual lets their group wait for an administrator.
            kind, node = Kind.POWER_CUT if kind in POWER_KINDS else kind, self._focus
        if kind is Kind.TOTAL_POWER_CUT:
            return Fault(kind, self._nodes)
        if kind in NETWORK_KINDS:
            side = [node] if self._rng.random() < 0.7 else [node, *self._some(self._others([node]))[1:]]
            peers = self._others(side) if self._rng.random() < 0.7 else self._some(self._others(side))
            if self._rng.random() < 0.5:
                side, peers = peers, side
            return Fault(kind, side, peers, self._rng.choice((0.02, 0.2, 1, 3)) if kind is Kind.DELAY else 0)
        if kind is Kind.SLOW_FSYNC:
            return Fault(kind, self._rng.choice(([node], self._nodes)), seconds=self._rng.choice((0.05, 0.3, 1, 3)))
        if kind is Kind.RESTORE and node not in self._servers:
            return Fault(kind, [self._rng.choice(self._servers)])
        if kind is Kind.CLOCK_JUMP:
            return Fault(kind, [node], seconds=self._rng.choice((-3600, -60, -3, 3, 60, 3600)))
        return Fault(kind, [node])

    def _target(self) -> Node:
        return self._focus if self._rng.random() < 0.5 else self._rng.choice(self._nodes)

    def _others(self, nodes: Sequence[Node]) -> list[Node]:
        return [node for node in self._nodes if node not in nodes]

    def _some(self, nodes: Sequence[Node]) -> list[Node]:
        return self._rng.sample(nodes, self._rng.randint(1, len(nodes)))

    def _administer(self, command: Command | None = None, node: Node | None = None) -> None:
        """Sends a command that is safe at any time, whether or not the server accepts it."""
        command, node = command or self._rng.choice(self._settings.commands), node or self._target()
        words = command.split()
        if command == "FAILOVER" and self._deployment.is_cluster:
            words = ["CLUSTER", "FAILOVER"]
            if not self._is_replica(node):
                node = self._rng.choice([it for it in self._servers if self._is_replica(it)] or [node])
        elif command == "FAILOVER":
            words, node = ["SENTINEL", "FAILOVER", MASTER_NAME], self._rng.choice(self._others(self._servers))
        elif command == "SENTINEL RESET":
            # If all sentinels forgot a former master that is down, it would stay a second master, as in Redis.
            words, node = [*words, MASTER_NAME], self._sentinel_to_reset
            with self._injector.active(Fault(Kind.NODE_RESET, [node])):
                self._send(node, words)
            return
        elif node not in self._servers:
            node = self._rng.choice(self._servers)
        if command == "FAILOVER":
            self._ledger.burst()
            self._experiment.write_patiently()
            self._injector.history.requested_failovers.append(time.monotonic())
        self._send(node, words)

    def _send(self, node: Node, words: Sequence[str]) -> None:
        self._fleet.log(f"{node}: {' '.join(words)}")
        with closing(self._fleet.connect(node.address, 0.5)) as connection, suppress(OSError, ReplyError):
            connection.call(*words)

    def _is_replica(self, node: Node) -> bool:
        observations = (shard.observations.get(node) for shard in self._ledger.shards)
        return any(seen and not seen[-1].is_master for seen in observations)

    def _maybe_upgrade(self, node: Node) -> None:
        if self._settings.upgrades and self._rng.random() < 0.5:
            node.programs = self._fleet.programs
