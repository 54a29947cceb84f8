"""A cluster: its intended topology and the administrator's basic steps.

Each writer uses one slot. The first shard also owns all other slots, so that any other shard can be emptied quickly.
"""

import math
import re
import time
from collections.abc import Collection, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from . import slot_migration
from .cluster_client import SLOTS, ClusterClient
from .cluster_config import Settings
from .guarantees import Row
from .history import Kind
from .load import Client, Load, Risk
from .nodes import Fault, Fleet, Node
from .replicas import await_catch_up
from .values import strings
from .waiting import Stuck, poll, require

WRITER_SLOTS = range(6)
# The hash tags of those slots.
PREFIXES = ["{s7920}", "{s28218}", "{s10029}", "{s3245}", "{s54292}", "{s44829}"]
UNHEALTHY = {"fail", "fail?", "handshake", "noaddr", "disconnected"}


@dataclass
class ShardLayout:
    slots: list[int]
    replicas: int


@dataclass
class Layout:
    """The logical topology between two actions."""

    shards: list[ShardLayout]
    witness: bool

    @property
    def size(self) -> int:
        return sum(1 + shard.replicas for shard in self.shards) + self.witness


@dataclass(frozen=True)
class Role:
    """A node by its current role: member 0 of a shard is its master. The witness has no shard."""

    shard: int | None
    member: int = 0

    @property
    def is_master(self) -> bool:
        return self.shard is not None and self.member == 0

    def __repr__(self) -> str:
        if self.shard is None:
            return "witness"
        return f"replica {self.shard}.{self.member}" if self.member else f"master {self.shard}"


@dataclass(eq=False)
class Shard:
    slots: list[int]
    # The master comes first.
    members: list[Node]

    @property
    def master(self) -> Node:
        return self.members[0]

    @property
    def replicas(self) -> list[Node]:
        return self.members[1:]


class Move(NamedTuple):
    slot: int
    source: Shard
    target: Shard


@dataclass(frozen=True)
class Entry:
    """A line of CLUSTER NODES."""

    flags: set[str]
    master: str
    slots: set[int]
    migrating: bool
    awaits_pong: bool


def read_view(node: Node) -> dict[str, Entry]:
    """Returns CLUSTER NODES by node id. Of the slots, only those of the writers are kept."""
    view = {}
    for line in str(node.query("CLUSTER", "NODES")).splitlines():
        node_id, _, flags, master, ping_sent, _, _, link, *ranges = line.split()
        bounds = [text.split("-") for text in ranges if not text.startswith("[")]
        slots = {slot for slot in WRITER_SLOTS for ends in bounds if int(ends[0]) <= slot <= int(ends[-1])}
        view[node_id] = Entry({*flags.split(","), link}, master, slots, len(bounds) < len(ranges), ping_sent != "0")
    return view


def is_master(node: Node) -> bool:
    return node.fields("INFO", "replication")["role"] == "master"


def voter_ids(node: Node) -> set[str]:
    """Returns a Redstart node's voter set. It is empty while the set changes, or if the masters vote."""
    reply = node.query("CLUSTER", "VOTERS")
    assert isinstance(reply, list)
    fields = dict(zip(map(str, reply[::2]), reply[1::2], strict=True))
    return set(strings(fields["voters"])) if fields["rule"] == "list" and not fields["next"] else set()


def _slots_with_kept_keys(log: str) -> set[int]:
    """Returns the moved slots whose keys a Redstart node has kept, according to its log."""
    lists = re.findall(r"the new owner may have lost them: ([\d -]+)\.", log)
    bounds = [text.split("-") for ranges in lists for text in ranges.split()]
    return {slot for ends in bounds for slot in range(int(ends[0]), int(ends[-1]) + 1)}


def _close_reopened_slots(node: Node, allowed: Container[int]) -> None:
    """Deletes the keys of the allowed slots that the node imports, and ends their import, as an administrator would have
    to. Any other importing slot stays open, so that the scenario fails."""
    own = next(line for line in str(node.query("CLUSTER", "NODES")).splitlines() if "myself" in line)
    for slot in (int(word[1:].split("-")[0]) for word in own.split() if "-<-" in word):
        if slot not in allowed:
            continue
        for key in strings(node.query("CLUSTER", "GETKEYSINSLOT", slot, 100000)):
            node.query("ASKING")
            node.query("DEL", key)
        node.command("CLUSTER", "SETSLOT", slot, "STABLE")


class Cluster:
    is_cluster = True

    def __init__(self, fleet: Fleet, layout: Layout, settings: Settings, programs: Path | None = None) -> None:
        self.fleet = fleet
        self.timeout = settings.timeout
        # Leaves the time to repeat an election.
        self.limit = 6 * self.timeout + 8
        self.load = Load(self.new_clients(), self.limit, fleet.log)
        self.ids: dict[Node, str] = {}
        self.programs_of_new_nodes = programs
        self._settings = settings
        # When each slot has last moved.
        self._moved: dict[int, float] = {}
        self.shards = [
            Shard(list(shard.slots), [self.new_node() for _ in range(1 + shard.replicas)]) for shard in layout.shards
        ]
        self.witness = self.new_node() if layout.witness else None

    @property
    def nodes(self) -> list[Node]:
        return [node for shard in self.shards for node in shard.members] + ([self.witness] if self.witness else [])

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.running]

    def node(self, role: Role) -> Node:
        if role.shard is None:
            assert self.witness
            return self.witness
        return self.shards[role.shard].members[role.member]

    def shard_of(self, node: Node) -> Shard | None:
        return next((shard for shard in self.shards if node in shard.members), None)

    def new_node(self) -> Node:
        node = self.fleet.new_node(self.programs_of_new_nodes)
        node.write_config(self._settings.directives())
        return node

    def reinstall(self, node: Node) -> None:
        """Leaves a stopped node with an empty disk and its original configuration file, with the current password."""
        node.erase_disk()
        node.write_config(self._settings.directives())

    def data_servers(self) -> list[Node]:
        return self.nodes

    def shards_of_servers(self) -> list[list[Node]]:
        return [shard.members for shard in self.shards]

    def tolerates_loss_of(self, node: Node) -> bool:
        shard = self.shard_of(node)
        if not shard:
            return True
        if len(shard.replicas) <= self.fleet.features.acks and (self.fleet.features.acks or node is shard.master):
            return False
        # The other nodes must be a majority. A Redis replica does not vote.
        return node is not shard.master or len(self.nodes if node.is_redstart else self.shards) >= 3

    def failover_obstacle(self) -> str | None:
        masters = [shard.master for shard in self.shards if shard.replicas]
        if masters and all(map(self.tolerates_loss_of, masters)):
            for node in self.nodes:
                is_denied = node.fields("CLUSTER", "INFO").get("cluster_failover_possible") == "0"
                if is_denied and not self._has_forgotten_link(node):
                    return f"{node} says that no failover is possible"
        return None

    def _has_forgotten_link(self, node: Node) -> bool:
        """As in Redis, a node keeps a silently dead link while the other node sends data on a link of its own. The node
        then counts the other one as unresponsive."""
        has_unanswered_ping = any(entry.awaits_pong for entry in read_view(node).values())
        return has_unanswered_ping and self.fleet.faults[Kind.FORGET.value] > 0

    def new_clients(self) -> list[Client]:
        return [ClusterClient(prefix, self.fleet) for prefix in PREFIXES]

    def form(self) -> None:
        for node in self.nodes:
            node.launch()
        for epoch, node in enumerate(self.nodes, 1):
            node.await_ready()
            self._identify(node)
            node.command("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        first = self.shards[0].master
        first.command("CLUSTER", "ADDSLOTSRANGE", len(WRITER_SLOTS), SLOTS - 1)
        for shard in self.shards:
            shard.master.command("CLUSTER", "ADDSLOTS", *shard.slots)
        for node in self.nodes[1:]:
            node.command("CLUSTER", "MEET", *first.address)
        require(self.limit, self._unacquainted)
        for shard in self.shards:
            for replica in shard.replicas:
                self._replicate(replica, shard.master)
        self.settle()

    def _identify(self, node: Node) -> None:
        self.ids[node] = str(node.query("CLUSTER", "MYID"))
        self.fleet.log(f"{node} has the id {self.ids[node]}")

    def _unacquainted(self) -> str | None:
        for node in self.running:
            view = read_view(node)
            for other in self.running:
                if self.ids[other] not in view:
                    return f"{node} does not know {other}"
        return None

    def join(self, node: Node) -> None:
        """Introduces a running member that knows no other node, as `redis-cli --cluster add-node` does."""
        self._identify(node)
        node.command("CLUSTER", "MEET", *next(other for other in self.running if other is not node).address)
        require(self.limit, self._unacquainted)
        node.is_reset = False
        if (shard := self.shard_of(node)) and node is not shard.master:
            self._replicate(node, shard.master)

    def _replicate(self, node: Node, master: Node) -> None:
        def obstacle() -> str | None:
            entry = read_view(node).get(self.ids[master])
            return None if entry and "master" in entry.flags else f"{node} does not see {master} as a master"

        require(self.limit, obstacle)
        node.command("CLUSTER", "REPLICATE", self.ids[master])

    def remove(self, node: Node) -> None:
        """Takes a node out of the intended topology."""
        if shard := self.shard_of(node):
            shard.members.remove(node)
        else:
            self.witness = None

    def forget(self, node_id: str) -> None:
        for node in self.running:
            # A replica refuses to forget its master, and may not have heard of the successor yet.
            self._await_new_master(node, node_id)
        for node in self.running:
            # Redstart passes FORGET on to the other nodes.
            node.command("CLUSTER", "FORGET", node_id, tolerate="Unknown node")

    def _await_new_master(self, node: Node, old: str) -> None:
        def obstacle() -> str | None:
            try:
                view = read_view(node)
            except Stuck as error:
                # The node may be loading the data of its new master.
                return str(error)
            follows = any("myself" in entry.flags and entry.master == old for entry in view.values())
            return f"{node} still follows its former master" if follows else None

        require(self.limit, obstacle)

    def move_slot(self, slot: int, source: Shard, target: Shard, *, atomic: bool = False) -> None:
        """With `atomic`, uses atomic slot migration if the servers have it. Redis 7.0.15 does not."""
        self.load.burst()
        if atomic and slot_migration.is_supported(source.master):
            name = slot_migration.start_job(source.master, self.ids[target.master], [slot])
            job = slot_migration.await_job(source.master, name, self.limit)
            if job["state"] != "success":
                raise Stuck(f"the migration of slot {slot} from {source.master} failed: {job['message']}")
        else:
            self._move_keys(slot, source, target)
        source.slots.remove(slot)
        target.slots.append(slot)
        self.record_move(slot)

    def record_move(self, slot: int) -> None:
        self._moved[slot] = time.monotonic()

    def _move_keys(self, slot: int, source: Shard, target: Shard) -> None:
        """Sends the commands of `redis-cli --cluster reshard`, slowly enough for clients to meet the open slot."""
        old, new = source.master, target.master
        new.command("CLUSTER", "SETSLOT", slot, "IMPORTING", self.ids[old])
        old.command("CLUSTER", "SETSLOT", slot, "MIGRATING", self.ids[new])
        login = ["AUTH", new.password] if new.password else []
        while keys := old.query("CLUSTER", "GETKEYSINSLOT", slot, 10):
            assert isinstance(keys, list)
            old.command("MIGRATE", *new.address, "", 0, 5000, *login, "KEYS", *map(str, keys))
            time.sleep(0.05)
        for master in [new, old, *(shard.master for shard in self.shards if shard not in (source, target))]:
            # A master that has lost its last slot may already be a replica.
            master.command("CLUSTER", "SETSLOT", slot, "NODE", self.ids[new], tolerate="only with masters")

    def settle_on_either(self, moves: Sequence[Move]) -> None:
        """Settles the cluster after migrations that may have failed, and records which shard has each slot."""

        def obstacle() -> str | None:
            for node in filter(slot_migration.is_supported, self.nodes):
                for job in slot_migration.jobs(node).values():
                    if job["state"] not in slot_migration.FINAL_STATES:
                        return f"{node} has a job in the state {job['state']}"
            for slot, source, target in moves:
                has_moved = any(slot in read_view(node)[self.ids[node]].slots for node in target.members)
                for shard in (source, target):
                    shard.slots = [other for other in shard.slots if other != slot]
                (target if has_moved else source).slots.append(slot)
                if has_moved:
                    self.record_move(slot)
            return self._unsettled()

        require(self.limit, obstacle)

    def await_cleanup(self, slot: int) -> None:
        """Waits until only the shard that owns the slot has keys in it."""

        def obstacle() -> str | None:
            for node in (node for shard in self.shards if slot not in shard.slots for node in shard.members):
                if count := node.query("CLUSTER", "COUNTKEYSINSLOT", slot):
                    return f"{node} has {count} keys in slot {slot}, which another shard owns"
            return None

        require(self.limit, obstacle)

    def checkpoint(self, shard: Shard, row: Row = Row.CLUSTER_MASTER_FAILS) -> Risk:
        """Waits until the replicas have all writes so far, and excuses the later writes of this master."""
        risk = self.load.at_risk(row, shard.master.address)
        await_catch_up(shard.master, shard.replicas, self.limit)
        return risk

    def excuse_unsaved(self, stopped: Collection[Node], fault: Fault) -> None:
        """Excuses the writes that no file has, in each shard whose nodes have all just been stopped."""
        persistence = self._settings.persistence
        if fault == "freeze" or persistence == "AOF" or (persistence, fault) == ("RDB", "stop"):
            return
        row = Row.NO_AOF if fault == "kill" else Row.NO_PERSISTENCE
        for shard in (shard for shard in self.shards if all(node in stopped for node in shard.members)):
            saved = shard.master.snapshot_time()
            for slot in shard.slots:
                # The keys of a slot that has arrived later are not in the snapshot, however old they are.
                start = saved if self._moved.get(slot, -math.inf) < saved else -math.inf
                self.load.excuse(row, None, start, math.inf, [PREFIXES[slot]]).end_at_stop()

    def choose_voters(self, chosen: Sequence[Node]) -> None:
        """Repeats CLUSTER VOTERS until all nodes have these voters. It is refused while the set changes by itself."""
        wanted = {self.ids[node] for node in chosen}
        is_accepted = False

        def obstacle() -> str | None:
            nonlocal is_accepted
            if is_accepted and all(voter_ids(node) == wanted for node in self.nodes):
                return None
            try:
                for voter in [node for node in self.nodes if self.ids[node] in voter_ids(node)][:1]:
                    voter.command("CLUSTER", "VOTERS", *sorted(wanted))
                    is_accepted = True
                    poll(1, lambda: all(voter_ids(node) == wanted for node in self.nodes))
            except Stuck as error:
                return str(error)
            return "the nodes do not have the chosen voters"

        require(self.limit, obstacle)

    def await_promotion(self, shard: Shard, candidates: list[Node], seconds: float) -> bool:
        """Returns true, and records the new master, as soon as one of the candidates has taken over."""
        if not poll(seconds, lambda: any(map(is_master, candidates))):
            return False
        shard.members.sort(key=lambda node: not (node in candidates and is_master(node)))
        self.fleet.log(f"{shard.master} has taken over")
        return True

    def fail_over(self, shard: Shard, replica: Node, *options: str) -> None:
        if not options:
            self.load.burst()
        replica.command("CLUSTER", "FAILOVER", *options)
        # After the master's death another replica may win an election first.
        candidates = [replica] if shard.master.running else [node for node in shard.replicas if node.running]
        if not self.await_promotion(shard, candidates, self.limit):
            raise Stuck(f"{replica} answered OK to {' '.join(['CLUSTER FAILOVER', *options])} and is still a replica")

    def settle(self) -> None:
        require(self.limit, self._unsettled)

    def _unsettled(self) -> str | None:
        views = {node: read_view(node) for node in self.nodes}
        for node, view in views.items():
            if self.ids[node] not in view:
                return f"{node} has changed its id"
        for shard in self.shards:
            masters = [node for node in shard.members if "master" in views[node][self.ids[node]].flags]
            if len(masters) != 1:
                return f"the shard of {shard.master} has {len(masters)} masters"
            shard.members.sort(key=lambda node: node not in masters)
        for node, view in views.items():
            if view[self.ids[node]].migrating:
                # DEL fails while the cluster is down.
                with suppress(Stuck):
                    self.close_reopened_slots(node)
        for node, view in views.items():
            if difference := self._difference(view):
                return f"in the view of {node}, {difference}"
            if node.fields("CLUSTER", "INFO")["cluster_state"] != "ok":
                return f"{node} reports that the cluster is down"
        for shard in self.shards:
            for replica in shard.replicas:
                fields = replica.fields("INFO", "replication", "persistence")
                if "1" in (fields["aof_rewrite_in_progress"], fields["aof_rewrite_scheduled"]):
                    return f"{replica} is still writing its AOF"
                if (fields.get("master_host"), fields.get("master_link_status")) != (shard.master.address.host, "up"):
                    return f"{replica} is not in sync with {shard.master}"
        return self._open_bus()

    def _open_bus(self) -> str | None:
        access = {node: node.fields("INFO", "cluster").get("cluster_bus_access") for node in self.nodes}
        if not self.fleet.password or None in access.values():
            return None
        return next((f"the bus of {node} is {state}" for node, state in access.items() if state != "closed"), None)

    def close_reopened_slots(self, node: Node) -> None:
        _close_reopened_slots(node, self._reopenable_slots(node))

    def _reopenable_slots(self, node: Node) -> Container[int]:
        """Redis marks every slot of another node as importing if its snapshot has keys of it. Redstart may do so only
        if that node has restarted without the slot's data, which an AOF prevents, and it must log the slot."""
        if not node.is_redstart:
            return range(SLOTS)
        if self._settings.persistence == "AOF":
            return ()
        # A replica that takes over continues the import.
        shard = self.shard_of(node)
        return _slots_with_kept_keys("".join(member.whole_log() for member in (shard.members if shard else [node])))

    def _difference(self, view: dict[str, Entry]) -> str | None:
        if view.keys() != {self.ids[node] for node in self.nodes}:
            return f"the {len(view)} nodes are not the {len(self.nodes)} members"
        for node in self.nodes:
            entry, shard = view[self.ids[node]], self.shard_of(node)
            if flags := entry.flags & UNHEALTHY:
                return f"{node} is {','.join(sorted(flags))}"
            if entry.master != (self.ids[shard.master] if shard and node is not shard.master else "-"):
                return f"{node} has the wrong master ({entry.master[:8]})"
            if entry.migrating or entry.slots != set(shard.slots if shard and node is shard.master else ()):
                return f"{node} has the wrong slots"
        return None

    def describe(self) -> str:
        parts = []
        for node in self.running:
            try:
                parts.append(f"view of {node}:\n{node.query('CLUSTER', 'NODES')}{node.fields('CLUSTER', 'INFO')}")
            except Stuck as error:
                parts.append(str(error))
        return "\n".join(parts)
