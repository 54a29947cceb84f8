"""Administration of a cluster that takes several steps, and that faults can interrupt at any of them."""

import math
import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Protocol

from . import slot_migration
from .cluster import PREFIXES, Cluster, Shard, is_master, read_view
from .faults import Injector
from .history import Fault, History, Import, Kind, MigrationJob
from .losses import MoveRecord
from .nodes import Node
from .values import strings
from .waiting import Stuck

MIGRATE_MILLISECONDS = 2000
# Microseconds for each key, so that clients write while the source of an atomic move sends its snapshot.
SNAPSHOT_DELAY = "10000"


class Intervention(Protocol):
    def begin(self, injector: Injector) -> None:
        """Does as many steps as the servers accept."""

    def complete(self) -> str | None:
        """Repeats the missing steps, as an administrator would after a failure. Returns the reason if one still fails."""


def _master_of(shard: Shard) -> Node:
    """Asks the running members, because the recorded roles are out of date during faults."""
    masters = []
    for node in shard.members:
        with suppress(Stuck):
            if node.running and not node.is_reset and is_master(node):
                masters.append(node)
    if len(masters) != 1:
        raise Stuck(f"the shard of {shard.master} has {len(masters)} masters")
    return masters[0]


def _has_connected_replica(master: Node) -> bool:
    return "state=online" in str(master.query("INFO", "replication"))


class SlotMove:
    """Moves a slot to another shard at once, and back during the faults. So the later actions find their planned layout."""

    def __init__(self, cluster: Cluster, rng: random.Random, *, is_atomic: bool) -> None:
        self._cluster = cluster
        # With durable writes, the servers refuse a move key by key.
        is_durable = bool(cluster.fleet.features.acks)
        self.is_atomic = is_atomic or is_durable
        self._target = rng.choice([shard for shard in cluster.shards if len(shard.slots) > 1])
        self._source = rng.choice([shard for shard in cluster.shards if shard is not self._target])
        self._slot = self._target.slots[-1]
        self.prefix = PREFIXES[self._slot]
        self.record = MoveRecord()
        # Runs once, when a move key by key is about to assign the slot to its target.
        self.before_assignment: Callable[[], object] | None = None
        self._history = History()
        # The start and the target of the last job, if the target had a connected replica.
        self._import: tuple[float, Node] | None = None
        owner = self._target.master
        owner.query("CONFIG", "SET", "rdb-key-save-delay", SNAPSHOT_DELAY)
        cluster.move_slot(self._slot, self._target, self._source, atomic=rng.random() < 0.6 or is_durable)
        owner.query("CONFIG", "SET", "rdb-key-save-delay", "0")
        cluster.settle()
        cluster.await_cleanup(self._slot)
        cluster.load.audit_early(self.prefix)
        self.masters = self._source.master, self._target.master
        # The first move has written the keys to this master.
        self._record_step(self._source.master)

    @staticmethod
    def is_possible(cluster: Cluster) -> bool:
        return 1 < len(cluster.shards) < len(PREFIXES)

    def begin(self, injector: Injector) -> None:
        self._history = injector.history
        self.record.start = time.monotonic()
        self._source.slots.remove(self._slot)
        self._target.slots.append(self._slot)
        self._cluster.fleet.faults["atomic slot migration" if self.is_atomic else "slot move key by key"] += 1
        self._cluster.record_move(self._slot)
        self.complete()

    def complete(self) -> str | None:
        if self.record.start == math.inf:
            return None
        try:
            if obstacle := self._advance(_master_of(self._source), _master_of(self._target)):
                self.record.end = math.inf
                return obstacle
        except Stuck as error:
            return str(error)
        self.record.end = min(self.record.end, time.monotonic())
        self._cluster.record_move(self._slot)
        return None

    def _advance(self, source: Node, target: Node) -> str | None:
        ids, slot = self._cluster.ids, self._slot
        own_entries = [read_view(node)[ids[node]] for node in (source, target)]
        source_owns, target_owns = (slot in entry.slots for entry in own_entries)
        if target_owns and not source_owns and not any(entry.migrating for entry in own_entries):
            if self._import and self._import[1] is target and _has_connected_replica(target):
                self._history.imports.append(Import(self._import[0], time.monotonic(), target))
            self._import = None
            return None
        self._record_step(source, target)
        if target_owns and not source_owns and own_entries[0].migrating:
            # The source may have restarted from a snapshot of the time when it owned the slot.
            self._cluster.close_reopened_slots(source)
        if not self.is_atomic or not slot_migration.is_supported(source):
            if not target_owns:
                self._move_keys(source, target, source_owns=source_owns)
            self._assign(source, target)
        elif any(job["state"] not in slot_migration.FINAL_STATES for job in self._jobs(source, target)):
            return "an atomic slot migration is still running"
        elif source_owns and not target_owns:
            if own_entries[1].migrating:
                # The target has restarted from a snapshot of the time when it owned the slot.
                self._cluster.close_reopened_slots(target)
            self.record.jobs.append(MigrationJob(time.monotonic(), source, target))
            self._import = (time.monotonic(), target) if _has_connected_replica(target) else None
            slot_migration.start_job(source, ids[target], [slot])
        return f"slot {slot} has not moved from {source} to {target}"

    @staticmethod
    def _jobs(*nodes: Node) -> list[slot_migration.Job]:
        return [job for node in nodes for job in slot_migration.jobs(node).values()]

    def _record_step(self, *masters: Node) -> None:
        self.record.steps += [(master, time.monotonic()) for master in masters]

    def _move_keys(self, source: Node, target: Node, *, source_owns: bool) -> None:
        ids, slot = self._cluster.ids, self._slot
        target.command("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[source])
        if source_owns:
            source.command("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[target])
        login = ["AUTH", target.password] if target.password else []
        while source_owns and (keys := strings(source.query("CLUSTER", "GETKEYSINSLOT", slot, 10))):
            try:
                # As long as the source has a key, the clients use that copy.
                source.command("MIGRATE", *target.address, "", 0, MIGRATE_MILLISECONDS, "REPLACE", *login, "KEYS", *keys)
            except Stuck:
                self.record.keys_in_doubt.update(keys)
                raise
            finally:
                self._record_step(source, target)
            time.sleep(0.1)

    def _assign(self, source: Node, target: Node) -> None:
        hook, self.before_assignment = self.before_assignment, None
        if hook:
            hook()
        for master in (target, source):
            master.command("CLUSTER", "SETSLOT", self._slot, "NODE", self._cluster.ids[target])
            self._record_step(master)


class ReplicaReset:
    """Resets a replica, and adds it to its shard again without a restart."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._shard = rng.choice([shard for shard in cluster.shards if shard.replicas])
        self._mode = rng.choice(("SOFT", "HARD"))
        self._node: Node | None = None
        self._old_id = ""
        self._absence = ExitStack()
        self._history = History()
        self._began = math.inf

    @staticmethod
    def is_possible(cluster: Cluster) -> bool:
        # With durable writes, the group would wait for the former member.
        return not cluster.fleet.features.acks and any(shard.replicas for shard in cluster.shards)

    def begin(self, injector: Injector) -> None:
        self._history, self._began = injector.history, time.monotonic()
        with suppress(Stuck):
            master = _master_of(self._shard)
            node = next(node for node in self._shard.members if node is not master)
            if node.fields("INFO", "replication").get("master_link_status") == "up":
                self._node, self._old_id, node.is_reset = node, self._cluster.ids[node], True
                self._absence.enter_context(injector.active(Fault(Kind.NODE_RESET, [node])))
                node.command("CLUSTER", "RESET", self._mode)
        self.complete()

    def complete(self) -> str | None:
        if not self._node:
            return None
        try:
            return self._rejoin(self._node) or self._forget_old_id(self._node)
        except Stuck as error:
            return str(error)

    def _rejoin(self, node: Node) -> str | None:
        ids = self._cluster.ids
        view = read_view(node)
        ids[node], own = next((node_id, entry) for node_id, entry in view.items() if "myself" in entry.flags)
        endings = self._history.exits_of(node, self._began, math.inf)
        may_have_old_keys = any(it.kind is not Kind.NODE_RESET for it in endings)
        if own.slots and len(view) == 1 and may_have_old_keys:
            # A crash or a restore has undone the deletion of its keys. As in Redis, the node has then claimed their slots.
            node.command("FLUSHALL")
            node.command("CLUSTER", "RESET", "SOFT")
            return f"{node} has been reset again"
        # The node has slots if it was promoted just before the command, which it has then refused.
        if "master" not in own.flags or own.slots:
            if unaware := next((it for it in self._shard.members if ids[node] not in read_view(it)), None):
                # The handshake has timed out on one side. The manual has the administrator repeat the command.
                node.command("CLUSTER", "MEET", *unaware.address)
                return f"{unaware} does not know {node}"
            node.is_reset = False
            self._absence.close()
            return None
        master = _master_of(self._shard)
        if ids[master] in view:
            if may_have_old_keys and node.query("DBSIZE"):
                # A crash or a restore has undone the deletion of its keys, and only an empty node may become a replica.
                node.command("FLUSHALL")
            node.command("CLUSTER", "REPLICATE", ids[master])
        else:
            node.command("CLUSTER", "MEET", *master.address)
        return f"{node} has not joined its shard again"

    def _forget_old_id(self, node: Node) -> str | None:
        others: Sequence[Node] = () if self._cluster.ids[node] == self._old_id else self._cluster.nodes
        for other in others:
            if self._old_id in read_view(other):
                other.command("CLUSTER", "FORGET", self._old_id, tolerate="Unknown node")
        return None
