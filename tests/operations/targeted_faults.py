"""Sequences of faults that each test one protection of the servers, and that random faults seldom produce."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial

from . import simulator
from .cluster import Cluster
from .episode import Episode, Settings
from .history import Fault, Kind
from .interventions import MIGRATE_MILLISECONDS, Intervention, SlotMove
from .nodes import PORT, Node
from .promises import Promise
from .scenario import Deployment
from .waiting import poll, require, run_together

# An election takes this long after the failure timeout.
ELECTION_SECONDS = 4
# A master pauses its writes for this long in a planned failover.
PAUSE_SECONDS = 5
# With this time for an fsync, concurrent writes share a group commit.
GROUP_COMMIT_SECONDS = 0.005

Trial = Callable[["TargetedEpisode", Node, Sequence[Node]], None]


@dataclass(frozen=True)
class Targets:
    """What a seed has chosen for its episode of targeted faults."""

    trials: Sequence[Trial]
    moves_atomically: bool


class TargetedEpisode(Episode):
    """Each trial gets a master and its replicas. The deployment recovers between the trials."""

    def __init__(self, deployment: Deployment, settings: Settings, seed: int, number: int, targets: Targets) -> None:
        self._targets = targets
        super().__init__(deployment, settings, seed, number)

    def play(self) -> None:
        with self._running():
            if isinstance(self._intervention, SlotMove):
                self._disturb_move(self._intervention)
            for index, trial in enumerate(self._targets.trials):
                if index or self._intervention:
                    self._experiment.await_calm()
                shard = self._rng.choice(self._ledger.shards)
                master = self._rng.choice(shard.latest_masters())
                replicas = [node for node in shard.nodes if node is not master]
                self._rng.shuffle(replicas)
                self._fleet.log(f"trial: {trial.__name__}")
                trial(self, master, replicas)
            self._experiment.await_stable_service()

    def _choose_intervention(self) -> Intervention | None:
        cluster = self._deployment
        if isinstance(cluster, Cluster) and SlotMove.is_possible(cluster):
            return SlotMove(cluster, self._rng, is_atomic=self._targets.moves_atomically)
        return None

    def _disturb_move(self, move: SlotMove) -> None:
        """An atomic move must wait for the target's replicas. A move key by key must keep the keys of a lost MIGRATE,
        and a target that is replaced at its last step must not return as a second master."""
        source, target = move.masters
        begin = partial(move.begin, self._injector)
        replicas = next(it for it in self._deployment.shards_of_servers() if target in it)[1:]
        if move.is_atomic:
            with self._injector.active(Fault(Kind.PARTITION, [target], replicas)):
                begin()
                poll(2.5, lambda: move.complete() is None)
            return

        def lose_request() -> None:
            time.sleep(self._rng.uniform(0.03, 0.2))
            with self._injector.active(Fault(Kind.PARTITION, [source], [target])):
                time.sleep(0.3)
                # Otherwise TCP would deliver the keys after the partition.
                simulator.break_connections("forget", source.machine, target.machine, PORT)
                time.sleep(MIGRATE_MILLISECONDS / 1000)

        run_together([begin, lose_request])
        with ExitStack() as hung:
            move.before_assignment = partial(hung.enter_context, self._injector.active(Fault(Kind.HUNG_FSYNC, [target])))
            obstacle = move.complete()
            if obstacle and not move.before_assignment:
                self._await_successor(replicas)
            move.before_assignment = None

    def _await_successor(self, replicas: Sequence[Node]) -> None:
        """Returns soon after a promotion, while the old master still holds its replies, or when none is to be expected."""
        deadline = time.monotonic() + 1.3 * self._settings.promise.timeout + ELECTION_SECONDS
        while time.monotonic() < deadline and all(map(self._is_replica, replicas)):
            time.sleep(0.2)
        time.sleep(self._rng.uniform(0.3, 1))

    def _cut_off(self, *nodes: Node) -> Fault:
        return Fault(Kind.PARTITION, nodes, self._others(nodes))

    def _crash(self, node: Node, kind: Kind) -> None:
        with self._injector.active(Fault(kind, [node])):
            time.sleep(0.1)

    def cut_off_master(self, master: Node, replicas: Sequence[Node]) -> None:
        with self._injector.active(self._cut_off(master)):
            self._await_successor(replicas)

    def cut_off_holder_of_the_default_lease(self, master: Node, replicas: Sequence[Node]) -> None:
        """The sentinels have no `lease` line. Redis has no lease, and promises nothing."""
        if master.is_redstart:
            lease = partial(master.fields, "INFO", "replication")
            require(self._deployment.limit, lambda: None if lease().get("sentinel_lease") == "held" else f"{master} has no lease")
        partition = self._cut_off(master)
        self._injector.history.partitions_of_lease_holders += [partition] * master.is_redstart
        with self._injector.active(partition):
            self._await_successor(replicas)
            time.sleep(2)

    def cut_off_master_with_a_replica(self, master: Node, replicas: Sequence[Node]) -> None:
        with self._injector.active(self._cut_off(master, *replicas[:1])):
            self._await_successor(replicas)

    def restart_cut_off_master(self, master: Node, replicas: Sequence[Node]) -> None:
        """Only its files can tell the master that it needs the consent of others."""
        with self._injector.active(self._cut_off(master)):
            self._crash(master, self._rng.choice((Kind.KILL, Kind.POWER_CUT)))
            self._await_successor(replicas)

    def stall_master(self, master: Node, replicas: Sequence[Node]) -> None:
        """The master stands still between a write and its reply, or just before the write, until it has been replaced."""
        promise, kind = self._settings.promise, Kind.PAUSE
        if promise.durability == "always" and self._rng.random() < 0.7:
            kind = Kind.HUNG_FSYNC
        elif promise.durability != "snapshots" and not promise.has_durable_writes:
            self._experiment.write_patiently()
            simulator.await_event([master.machine], ["write appendonly.aof"], 0, 1)
        with self._injector.active(Fault(kind, [master])):
            self._await_successor(replicas)

    def crash_beside_disturbed_replicas(self, master: Node, replicas: Sequence[Node]) -> None:
        """One replica lags, and the others are away when the master returns without its last writes."""
        with ExitStack() as away:
            with self._injector.active(Fault(Kind.PARTITION, [master], replicas[:1])):
                self._ledger.burst()
                time.sleep(self._rng.uniform(0.2, 0.6))
                for replica in replicas[1:]:
                    away.enter_context(self._injector.active(Fault(Kind.PAUSE, [replica])))
                self._crash(master, Kind.POWER_CUT)
            if replicas[1:]:
                self._await_successor(replicas)

    def restart_behind_replicas(self, master: Node, _replicas: Sequence[Node]) -> None:
        """The master is back at once with an old snapshot, before anything has noticed its failure."""
        self._ledger.burst()
        time.sleep(self._rng.uniform(0.2, 0.6))
        self._crash(master, self._rng.choice((Kind.KILL, Kind.POWER_CUT)))

    def crash_within_a_transaction(self, master: Node, _replicas: Sequence[Node]) -> None:
        """The second start shows whether the first one has repaired the AOF."""
        with self._injector.active(Fault(Kind.KILL, [master])):
            self._fleet.faults["torn transaction"] += 1
            master.disk.append_torn_transaction(self._rng)
        self._experiment.await_calm()
        self._crash(master, Kind.KILL)

    def crash_with_a_full_disk(self, master: Node, _replicas: Sequence[Node]) -> None:
        with ExitStack() as stopped, self._disk_error(master, Kind.FULL_DISK):
            stopped.enter_context(self._injector.active(Fault(Kind.KILL, [master])))

    def fail_fsyncs(self, master: Node, _replicas: Sequence[Node]) -> None:
        with self._disk_error(master, Kind.FAILING_FSYNC):
            pass

    @contextmanager
    def _disk_error(self, master: Node, kind: Kind) -> Iterator[None]:
        """The error begins just after a group commit, when the server expects several writers."""
        with self._injector.active(Fault(Kind.SLOW_FSYNC, [master], seconds=GROUP_COMMIT_SECONDS)):
            # Each fault starts a round of the patient clients. This time suffices for its two batches.
            time.sleep(5 * GROUP_COMMIT_SECONDS)
            with self._injector.active(Fault(kind, [master])):
                time.sleep(self._rng.uniform(0.3, 1.5))
                yield

    def stop_beside_lagging_replicas(self, master: Node, replicas: Sequence[Node]) -> None:
        with self._injector.active(Fault(Kind.DELAY, [master], replicas, 0.2)):
            self._ledger.burst()
            with self._injector.active(Fault(Kind.STOP, [master])):
                self._await_successor(replicas)

    def stop_beside_cut_off_replicas(self, master: Node, replicas: Sequence[Node]) -> None:
        """The master gives up its wait for the replicas. None of them may replace it, although it stays away."""
        with ExitStack() as stopped:
            with self._injector.active(Fault(Kind.PARTITION, [master], replicas)):
                self._ledger.burst()
                time.sleep(self._rng.uniform(0.2, 0.6))
                stopped.enter_context(self._injector.active(Fault(Kind.STOP, [master])))
            self._await_successor(replicas)

    def disturb_handover(self, master: Node, replicas: Sequence[Node]) -> None:
        """A server is silent during a planned failover, but for less than the failure timeout."""
        seconds = self._rng.uniform(0.25, 0.6) * self._settings.promise.timeout
        with self._injector.active(Fault(Kind.DELAY, [master], replicas, 0.2)):
            if self._rng.random() < 0.5:
                self._ledger.burst()
                with self._injector.active(Fault(Kind.PAUSE, [master])):
                    self._administer("FAILOVER", replicas[0])
                    time.sleep(seconds)
            else:
                self._administer("FAILOVER", replicas[0])
                simulator.await_event([master.machine], ["is synced, failing over"], 0, 2)
                with ExitStack() as paused:
                    for replica in replicas:
                        paused.enter_context(self._injector.active(Fault(Kind.PAUSE, [replica])))
                    time.sleep(seconds)
            time.sleep(2)

    def fail_over_and_back(self, master: Node, replicas: Sequence[Node]) -> None:
        """The replicas lag during two planned failovers. A process that is promoted again may have outdated state."""
        with self._injector.active(Fault(Kind.DELAY, [master], replicas, 0.1)):
            self._administer("FAILOVER", replicas[0])
            self._experiment.await_calm()
            self._administer("FAILOVER", master)
            time.sleep(1)

    def cut_off_master_at_its_handover(self, master: Node, replicas: Sequence[Node]) -> None:
        self._cut_off_at_victory(master, replicas[0])

    def cut_off_winner(self, _master: Node, replicas: Sequence[Node]) -> None:
        self._cut_off_at_victory(replicas[0], replicas[0])

    def _cut_off_at_victory(self, node: Node, candidate: Node) -> None:
        """The old master's pause ends before it can learn who has won the planned failover."""
        request = threading.Timer(0.01, self._administer, ["FAILOVER", candidate])
        request.start()
        simulator.await_event([candidate.machine], ["Failover election won"], 0, PAUSE_SECONDS)
        with self._injector.active(self._cut_off(node)):
            time.sleep(PAUSE_SECONDS + self._rng.uniform(1, 4))
        request.join()


def trials_for(promise: Promise, *, has_replicas: bool, turn: int) -> list[Trial]:
    """Returns the trials of the seed's protection. Consecutive turns go through the other trials that are possible."""
    episode = TargetedEpisode
    of_files: list[Trial] = []
    if promise.durability != "snapshots":
        of_files = [episode.crash_within_a_transaction, episode.crash_with_a_full_disk, episode.fail_fsyncs]
    of_restarts: list[Trial] = []
    if promise.durability == "snapshots" and has_replicas and not promise.is_cluster:
        of_restarts = [episode.restart_behind_replicas]
    if not promise.is_cluster and not promise.failover_timeout:
        return of_files + of_restarts + [episode.crash_beside_disturbed_replicas] * has_replicas
    own: list[Trial]
    others: list[Trial]
    if promise.has_durable_writes:
        own = [episode.stall_master, episode.crash_beside_disturbed_replicas]
        others = [episode.cut_off_master_with_a_replica, episode.cut_off_master, episode.restart_cut_off_master]
    elif promise.has_fencing:
        own = [episode.stall_master, episode.cut_off_master_with_a_replica]
        others = [episode.restart_cut_off_master, episode.cut_off_master, episode.crash_beside_disturbed_replicas]
    else:
        own = [episode.stall_master if promise.is_cluster and turn % 3 < 2 else episode.fail_over_and_back]
        own += [episode.disturb_handover, episode.cut_off_holder_of_the_default_lease] * (not promise.is_cluster)
        others = [episode.stop_beside_lagging_replicas, episode.restart_cut_off_master, episode.cut_off_master]
        others += [episode.stop_beside_cut_off_replicas, episode.crash_beside_disturbed_replicas, *of_files]
        if promise.is_cluster:
            own.append(episode.cut_off_winner if turn % 4 < 3 else episode.cut_off_master_at_its_handover)
    return [*own, *of_restarts, others[turn % len(others)]]
