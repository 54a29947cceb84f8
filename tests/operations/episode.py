"""An episode is a period of random, overlapping faults and administration, followed by the recovery from them."""

import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Literal

from . import simulator
from .faults import EXIT_KINDS, POWER_KINDS, Fault, Injector, Kind
from .guarantees import AllowedDamage, Row
from .ledger import Ledger, ShardLedger
from .load import Write
from .losses import EVERYSEC_SECONDS, Loss, Promise, group_awaits_administrator
from .nodes import Fleet, Node
from .resp import ReplyError
from .scenario import Deployment
from .sentinel_config import MASTER_NAME
from .waiting import Stuck, require, run_together

Command = Literal["BGREWRITEAOF", "BGSAVE", "CONFIG REWRITE", "FAILOVER"]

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
NETWORK_KINDS = (Kind.DELAY, Kind.PARTITION, Kind.ONE_WAY_PARTITION, Kind.RESET, Kind.FORGET)
DATA_LOSING_KINDS = (*POWER_KINDS, Kind.FULL_DISK, Kind.FAILING_FSYNC)
# For these kinds, a millisecond earlier or later makes a difference.
ABRUPT_KINDS = (*DATA_LOSING_KINDS, Kind.KILL, Kind.HUNG_FSYNC)
# Writes count as resumed when no journal has had an outage of OUTAGE_SECONDS for STABLE_SECONDS.
STABLE_SECONDS = 8.0
OUTAGE_SECONDS = 1.5
# The journals measure the outages, so the other clients can write less often, which saves CPU time.
WRITER_PAUSE = 0.9
# A failover or a start waits for at most this many consecutive fsyncs.
FSYNCS_PER_RECOVERY = 12


@dataclass(frozen=True)
class Settings:
    """What a seed has chosen for all its episodes."""

    promise: Promise
    kinds: Sequence[Kind]
    commands: Sequence[Command]
    # The seconds within which writes must resume after the faults have ended.
    recovery_limit: float
    # Servers of the previous release start the current one at half of their restarts.
    upgrades: bool = False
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
        self._injector = Injector(self._fleet, self._maybe_upgrade)
        # The journal of an earlier episode may come back with an old snapshot, so each has a name of its own.
        journal = f"journal{number}"
        self._ledger = Ledger(self._fleet, deployment.shards_of_servers(), deployment.new_clients(), journal)
        self._aiming = threading.Lock()
        self._began = time.monotonic()

    def overlap_faults(self) -> None:
        """Any faults occur together. Writes must resume when all have ended."""
        with closing(self._ledger):
            self._begin()
            count = self._rng.choice(self._settings.fault_counts)
            tasks = [self._inject_some_fault] * count + [self._administer] * self._rng.randint(0, 1 + count // 2)
            self._run_at_random_times(tasks, self._settings.promise.timeout * self._rng.choice((0.2, 0.5, 1)) * count)
            self._await_stable_service(self._settings.recovery_limit)
            self._finish()

    def fail_on_slow_machines(self) -> None:
        """One server fails while disks and the network are slow. Writes must resume although these faults go on."""
        with closing(self._ledger):
            self._begin()
            slow_faults = self._slow_faults()
            fsync_seconds = max((it.seconds for it in slow_faults if it.kind is Kind.SLOW_FSYNC), default=0)
            failure = self._fault(self._rng.choice((Kind.KILL, Kind.STOP, Kind.PAUSE, Kind.POWER_CUT)), self._focus)
            is_tolerated = self._deployment.tolerates_loss_of(self._focus)
            with ExitStack() as lasting:
                for fault in slow_faults:
                    lasting.enter_context(self._injector.active(fault))
                time.sleep(self._rng.uniform(0, 3))
                choice = self._rng.random()
                if choice < 0.25 or (self._settings.upgrades and failure.kind in POWER_KINDS):
                    self._administer()
                elif choice < 0.6 and is_tolerated:
                    lasting.enter_context(self._injector.active(failure))
                else:
                    self._hold(failure)
                self._await_stable_service(self._settings.recovery_limit + FSYNCS_PER_RECOVERY * fsync_seconds)
            self._await_stable_service(self._settings.recovery_limit)
            self._finish()

    def _slow_faults(self) -> list[Fault]:
        # With `appendfsync always`, each write waits for the disks, and the clients would give up.
        longest = 0.05 if self._settings.promise.durability == "always" else self._rng.choice((0.3, 1, 2, 3))
        faults = [Fault(Kind.SLOW_FSYNC, self._some(self._servers), seconds=longest)]
        if len(self._nodes) > 1 and self._rng.random() < 0.3:
            faults.append(Fault(Kind.DELAY, [self._focus], self._others([self._focus]), 0.1))
        return faults

    def _begin(self) -> None:
        self._deployment.load.phase("faults", outage_accepted=True)
        self._deployment.load.set_shortest_pause(WRITER_PAUSE)
        self._ledger.start()
        # All earlier writes are on all disks after this time.
        time.sleep(EVERYSEC_SECONDS + 1)
        if not all(shard.marks for shard in self._ledger.shards):
            raise Stuck("a journal is not writable before the first fault")

    def _run_at_random_times(self, tasks: Sequence[Callable[[], None]], spread: float) -> None:
        def run(task: Callable[[], None], delay: float) -> None:
            time.sleep(delay)
            task()

        delayed = [partial(run, task, self._rng.uniform(0, spread)) for task in tasks]
        run_together(delayed, meanwhile=lambda: self._injector.supervise(self._nodes))

    def _inject_some_fault(self) -> None:
        node, kinds = self._target(), self._settings.kinds
        if simulator.is_active() and self._rng.random() < 0.4 and self._aiming.acquire(blocking=False):
            node = self._await_aim() or node
            self._aiming.release()
            kinds = [*kinds, *(kind for kind in ABRUPT_KINDS * 3 if kind in kinds)]
        kind, promise = self._rng.choice(kinds), self._settings.promise
        if kind in DATA_LOSING_KINDS and promise.has_durable_writes and promise.durability != "always":
            # If several members lose writes, guarantees.md lets their group wait for an administrator.
            kind, node = Kind.POWER_CUT if kind in POWER_KINDS else kind, self._focus
        if kind not in EXIT_KINDS and self._rng.random() < 0.3:
            self._hold_until_restart(self._fault(kind, node), node)
        else:
            self._hold(self._fault(kind, node))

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
        with self._injector.active(fault):
            if fault.kind not in (Kind.RESET, Kind.FORGET):
                time.sleep(self._rng.choice(durations) * self._rng.uniform(0.5, 1.3))

    def _fault(self, kind: Kind, node: Node) -> Fault:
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
        elif node not in self._servers:
            node = self._rng.choice(self._servers)
        self._fleet.log(f"{node}: {' '.join(words)}")
        with closing(self._fleet.connect(node.address, 0.5)) as connection, suppress(OSError, ReplyError):
            connection.call(*words)

    def _is_replica(self, node: Node) -> bool:
        observations = (shard.observations.get(node) for shard in self._ledger.shards)
        return any(seen and not seen[-1].is_master for seen in observations)

    def _maybe_upgrade(self, node: Node) -> None:
        if self._settings.upgrades and self._rng.random() < 0.5:
            node.programs = self._fleet.programs

    def _await_stable_service(self, limit: float) -> None:
        start = time.monotonic()
        self._fleet.log(f"writes must resume within {limit:g} s")
        while time.monotonic() < start + STABLE_SECONDS or self._ledger.longest_outage(STABLE_SECONDS) > OUTAGE_SECONDS:
            self._injector.supervise(self._nodes)
            if self._injector.unexplained:
                raise Stuck(self._injector.unexplained[0])
            if self._injector.needs_repair:
                raise AllowedDamage(self._injector.needs_repair)
            if time.monotonic() > start + limit + STABLE_SECONDS:
                stopped = [shard for shard in self._ledger.shards if shard.marks[-1].acknowledged < start + limit]
                promise, history = self._settings.promise, self._injector.history
                if stopped and all(group_awaits_administrator(promise, history, shard) for shard in stopped):
                    raise AllowedDamage(Row.GROUP_LOSES_WRITE)
                raise Stuck(f"writes have not resumed for good within {limit:g} s. {self._ledger.last_error}")
            time.sleep(1)

    def _finish(self) -> None:
        deployment = self._deployment
        self._fleet.log("writes have resumed")

        def obstacle() -> str | None:
            if lag := self._ledger.lagging_server():
                return lag
            try:
                deployment.settle()
            except Stuck as error:
                # A command to a server fails while that loads, or when a sentinel changes its role.
                return str(error)
            return self._ledger.lagging_server()

        for node in self._nodes:
            node.disconnect()
        require(self._settings.recovery_limit, obstacle)
        self._ledger.stop()
        for node in self._servers:
            node.limit_snapshot_time(self._began)
        deployment.load.set_shortest_pause(0)
        require(deployment.limit, self._ledger.read_back)
        deployment.load.allowing_row = self._allowing_row
        for shard in self._ledger.shards:
            for mark in shard.marks:
                if not shard.survives(mark):
                    row = self._judge(shard, mark.server, mark.acknowledged)
                    name = f"mark {mark.position} of {mark.key}"
                    deployment.load.record_loss(name, mark.server.address, mark.acknowledged, row)

    def _allowing_row(self, prefix: str, write: Write) -> Row | None:
        shard = next(shard for shard in self._ledger.shards if prefix in shard.prefixes)
        return self._judge(shard, self._fleet.node_at(write.server), write.acknowledged)

    def _judge(self, shard: ShardLedger, server: Node | None, acknowledged: float) -> Row | None:
        promise, history = self._settings.promise, self._injector.history
        return Loss(promise, history, self._ledger.shards, shard, server, acknowledged).allowing_row()
