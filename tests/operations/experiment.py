"""Runs the clients and observers that watch a period of faults, awaits the recovery, and judges what they have seen."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from . import logs, simulator
from .faults import Injector
from .forgotten_promotion import shard_awaits_administrator
from .guarantees import AllowedDamage, Row
from .interventions import Intervention, SlotMove
from .ledger import Ledger, ShardLedger
from .load import Write
from .losses import (
    EVERYSEC_SECONDS,
    Loss,
    group_awaits_administrator,
    was_popped_without_append,
)
from .nodes import Node
from .patient_clients import PatientClients
from .promises import Promise, broken_promises
from .propagation import Propagation
from .recovery import recovery_limit, time_until_jobs_end
from .scenario import Deployment
from .waiting import Stuck, require

# Writes count as resumed when no journal has had an outage of OUTAGE_SECONDS for STABLE_SECONDS.
STABLE_SECONDS = 8.0
OUTAGE_SECONDS = 1.5
CALM_SECONDS = 2.5
# On the real clock, a recovery also depends on the load of the machine.
REAL_CLOCK_SECONDS = 60
# The journals measure the outages, so the other clients can write less often, which saves CPU time.
WRITER_PAUSE = 0.9


def _with_fencing_state(promise: Promise, deployment: Deployment) -> Promise:
    """Fencing needs a majority of at least three sentinels, which a routine operation may have removed."""
    master = deployment.data_servers()[0]
    sentinels = sum(node.is_sentinel for node in deployment.fleet.running())
    if not promise.has_fencing or sentinels < 3 or not deployment.tolerates_loss_of(master):
        return replace(promise, has_fencing=False)

    def obstacle() -> str | None:
        lease = master.fields("INFO", "replication").get("sentinel_lease")
        return None if lease == "held" else f"the lease of {master} is {lease}"

    require(deployment.limit, obstacle)
    return replace(promise, sentinels=sentinels)


def _repeat_failed_saves(deployment: Deployment) -> None:
    """The manual has the administrator run BGSAVE after the repair of a disk. Not every server retries soon."""
    for server in deployment.data_servers():
        info = server.fields("INFO", "persistence", "replication")
        if (info["role"], info["rdb_last_bgsave_status"], info["rdb_bgsave_in_progress"]) == ("slave", "err", "0"):
            server.command("BGSAVE", "SCHEDULE")


class Experiment:
    def __init__(
        self,
        deployment: Deployment,
        promise: Promise,
        number: int,
        before_start: Callable[[Node], None] = lambda _: None,
        intervention: Intervention | None = None,
    ) -> None:
        self.nodes = deployment.fleet.running()
        self.injector = Injector(deployment.fleet, before_start)
        # The time that the test's settings add to a full sync or a start.
        self.sync_seconds = 0.0
        self._deployment = deployment
        self._fleet = deployment.fleet
        self._promise = _with_fencing_state(promise, deployment)
        self._intervention = intervention
        self._move = intervention if isinstance(intervention, SlotMove) else None
        self._shards = [list(nodes) for nodes in deployment.shards_of_servers()]
        self._began = time.monotonic()
        # A slot that moves must not get a journal.
        clients = sorted(deployment.new_clients(), key=lambda it: bool(self._move and self._move.prefix == it.prefix))
        # The journal of an earlier episode may come back with an old snapshot, so each has a name of its own.
        self.ledger = Ledger(self._fleet, self._shards, clients, f"journal{number}")
        self._propagation = Propagation(deployment, [shard.prefixes[0] for shard in self.ledger.shards])
        self._patient_clients: list[PatientClients] = []

    def add_patient_clients(self) -> None:
        self._patient_clients = [PatientClients(self._fleet, shard) for shard in self.ledger.shards]
        self.injector.listeners += [clients.notice for clients in self._patient_clients]
        self.injector.before_stop += [clients.write_before for clients in self._patient_clients]

    def write_patiently(self) -> None:
        for clients in self._patient_clients:
            clients.write_now()

    @contextmanager
    def running(self) -> Iterator[None]:
        """The block injects the faults, and awaits the service. This function then judges the result."""
        try:
            self._begin()
            try:
                yield
            except AllowedDamage:
                with suppress(Stuck):
                    self._judge_remaining_servers()
                raise
            self._finish()
        finally:
            self._propagation.close()
            self.ledger.close()
            for shard in self.ledger.shards:
                shard.other_replies = self._propagation.clients[shard.prefixes[0]].replies
            for clients in self._patient_clients:
                clients.stop()
                clients.shard.other_replies += clients.writes
            self._read_logs()
            found = broken_promises(self._promise, self.injector.history, self.ledger.shards)
            self._deployment.load.broken_promises += found

    def _begin(self) -> None:
        self._deployment.load.phase("faults", outage_accepted=True)
        self._deployment.load.set_shortest_pause(WRITER_PAUSE, exempt=self._move.prefix if self._move else None)
        self.ledger.start()
        # All earlier writes are on all disks after this time.
        time.sleep(EVERYSEC_SECONDS + 1)
        if not all(shard.marks for shard in self.ledger.shards):
            raise Stuck("a journal is not writable before the first fault")
        for clients in self._patient_clients:
            clients.start()

    def _read_logs(self) -> None:
        history = self.injector.history
        history.votes = logs.votes(self.nodes, self._began)
        history.unfinished_syncs = [it for shard in self._shards for it in logs.unfinished_syncs(shard, self._began)]
        sentinels = (node for node in self.nodes if node.is_sentinel)
        history.planned_promotions = [
            it for sentinel in sentinels for it in logs.planned_promotions(sentinel, self._shards[0], self._began)
        ]
        history.handovers = [it for shard in self._shards for it in logs.handovers(shard, self._began)]

    def _recovery_limit(self, start: float) -> float:
        self._read_logs()
        limit = recovery_limit(self._promise, self.injector.history, self._shards, start) + self.sync_seconds
        return limit if simulator.is_active() else limit + REAL_CLOCK_SECONDS

    def has_stable_service(self, since: float) -> bool:
        """Also does the work of the service manager and of the administrator, so call it about once a second."""
        self.injector.supervise(self.nodes)
        if self.injector.unexplained:
            raise Stuck(self.injector.unexplained[0])
        if self.injector.needs_repair:
            raise AllowedDamage(self.injector.needs_repair)
        if self._intervention:
            self._intervention.complete()
        return self._is_stable(since)

    def _is_stable(self, since: float) -> bool:
        has_lasted = time.monotonic() >= since + STABLE_SECONDS
        return has_lasted and self.ledger.longest_outage(STABLE_SECONDS) <= OUTAGE_SECONDS

    def await_stable_service(self, extra_seconds: float = 0, start: float | None = None) -> None:
        """`start` is the end of the faults, if that has passed."""
        start = start or time.monotonic()
        # The second round has the limit for a vote of the sentinels that has been split during the first.
        for _ in range(2):
            limit = self._recovery_limit(start) + extra_seconds
            self._fleet.log(f"writes must resume within {limit:.0f} s")
            while time.monotonic() <= start + limit + STABLE_SECONDS:
                if self.has_stable_service(start):
                    return
                time.sleep(1)
        stopped = [shard for shard in self.ledger.shards if shard.marks[-1].acknowledged < start + limit]
        if stopped and all(group_awaits_administrator(self._promise, self.injector.history, shard) for shard in stopped):
            raise AllowedDamage(Row.GROUP_LOSES_WRITE)
        self.injector.history.elections = logs.elections(self.nodes, self._began)
        # A shard without a master can stop the whole cluster.
        if any(shard_awaits_administrator(self.injector.history, shard.nodes) for shard in stopped):
            raise AllowedDamage(Row.CLUSTER_FORGOTTEN_PROMOTION)
        raise Stuck(f"writes have not resumed for good within {limit:.0f} s. {self.ledger.last_error}")

    def await_calm(self) -> None:
        """Waits until all servers follow the journals again. This usually ends sooner than `await_stable_service`."""
        start = time.monotonic()
        for _ in range(round(self._recovery_limit(start))):
            self.has_stable_service(start)
            time.sleep(1)
            has_resumed = all(shard.marks[-1].sent > start + CALM_SECONDS for shard in self.ledger.shards)
            if has_resumed and self.ledger.longest_outage(CALM_SECONDS) < 1 and not self.ledger.lagging_server():
                return
        if not self.has_stable_service(start):
            self.await_stable_service(start=start)

    def _judge_remaining_servers(self) -> None:
        """A server needs an administrator. If the others resume the writes without it, their losses are judged."""
        start = time.monotonic()
        require(self._recovery_limit(start) + STABLE_SECONDS, lambda: None if self._is_stable(start) else "no service")
        self._judge_losses()

    def _finish(self) -> None:
        deployment = self._deployment
        self._fleet.log("writes have resumed")

        def obstacle() -> str | None:
            if reason := (self._intervention and self._intervention.complete()) or self.ledger.lagging_server():
                return reason
            try:
                _repeat_failed_saves(deployment)
                deployment.settle()
            except Stuck as error:
                # A command to a server fails while that loads, or when a sentinel changes its role.
                return str(error)
            return self.ledger.lagging_server()

        for node in self.nodes:
            node.disconnect()
        now = time.monotonic()
        jobs = self._move.record.jobs if self._move else []
        require(self._recovery_limit(now) + time_until_jobs_end(self.injector.history, jobs, now), obstacle)
        for node in deployment.data_servers():
            node.limit_snapshot_time(self._began)
        self._judge_losses()
        self._propagation.finish()
        require(deployment.limit, deployment.failover_obstacle)

    def _judge_losses(self) -> None:
        load = self._deployment.load
        self._propagation.stop()
        for clients in self._patient_clients:
            clients.stop()
        self.ledger.stop()
        load.set_shortest_pause(0)
        require(self._deployment.limit, self.ledger.read_back)
        lost = [(shard, mark) for shard in self.ledger.shards for mark in shard.marks if not shard.survives(mark)]
        rejected = set()
        for clients in self._patient_clients:
            require(self._deployment.limit, clients.read_back)
            lost += [(clients.shard, write) for write in clients.lost_writes()]
            rejected |= {write for write in clients.writes if write.position in clients.rejected}
        self._read_logs()
        load.allowing_row = self._allowing_row
        for shard, mark in lost:
            row = self._judge(shard, mark.server, mark.acknowledged)
            if not row and mark in rejected and was_popped_without_append(self._promise, self.injector.history, mark):
                row = Row.POP_WITHOUT_APPEND
            load.record_loss(str(mark), mark.server.address, mark.acknowledged, row)
        for client in self._propagation.clients.values():
            load.broken_promises += client.torn_writes()

    def _allowing_row(self, prefix: str, write: Write) -> Row | None:
        server = self._fleet.node_at(write.server)
        if self._move and self._move.prefix == prefix:
            return self._move.record.allowing_row(self.ledger.shards, server, write, self._judge)
        shard = next(shard for shard in self.ledger.shards if prefix in shard.prefixes)
        return self._judge(shard, server, write.acknowledged)

    def _judge(self, shard: ShardLedger, server: Node | None, acknowledged: float) -> Row | None:
        return Loss(self._promise, self.injector.history, self.ledger.shards, shard, server, acknowledged).allowing_row()
