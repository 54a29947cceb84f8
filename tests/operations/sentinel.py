"""A Sentinel group: its intended topology and the administrator's basic steps."""

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

from . import sentinel_view as view
from .guarantees import Row
from .load import Client, Load
from .nodes import PORT, Fault, Fleet, Node
from .resp import Address
from .sentinel_client import SentinelClient
from .sentinel_config import MASTER_NAME, QUORUM, Settings
from .waiting import Stuck, require, run_together

WRITERS = 3


@dataclass(frozen=True)
class Comeback:
    """How a process returns. A generated file names the current master, the original file the master of that time."""

    file: Literal["rewritten", "original", "generated"] = "rewritten"
    # A server loses its data directory, a sentinel its id.
    wiped: bool = False
    new_address: bool = False

    def __str__(self) -> str:
        return "+".join([f"{self.file} file"] + ["wiped"] * self.wiped + ["new address"] * self.new_address)


class Group:
    is_cluster = False

    def __init__(self, fleet: Fleet, settings: Settings, programs: Path | None = None) -> None:
        self.fleet = fleet
        self.settings = settings
        # Leaves the time to repeat an election twice.
        self.limit: float = 60 if settings.default_periods else 35
        # The master comes first.
        self.servers: list[Node] = []
        self.sentinels: list[Node] = []
        # True if a sentinel was removed without a clean shutdown.
        self.has_lost_sentinel = False
        self.load = Load(self.new_clients(), self.limit, fleet.log)
        self._programs = programs
        self._original_files: dict[Node, str] = {}
        self._ids: dict[Node, str] = {}

    @property
    def master(self) -> Node:
        return self.servers[0]

    @property
    def replicas(self) -> list[Node]:
        return self.servers[1:]

    @property
    def running_sentinels(self) -> list[Node]:
        return [sentinel for sentinel in self.sentinels if sentinel.running]

    def _sentinel_addresses(self) -> list[Address]:
        return [sentinel.address for sentinel in self.running_sentinels]

    def data_servers(self) -> list[Node]:
        return self.servers

    def shards_of_servers(self) -> list[list[Node]]:
        return [self.servers]

    def tolerates_loss_of(self, node: Node) -> bool:
        if node is not self.master:
            return True
        # Former sentinels count towards the majority until SENTINEL RESET.
        known = 1 + max(len(view.entries(sentinel, "SENTINELS")) for sentinel in self.sentinels)
        has_majority = len(self.sentinels) >= QUORUM and 2 * len(self.sentinels) > known
        return has_majority and len(self.replicas) > self.fleet.features.acks

    def failover_obstacle(self) -> str | None:
        for sentinel in self.sentinels if self.tolerates_loss_of(self.master) else ():
            subcommand, expected = ("DOCTOR", "would succeed") if sentinel.is_redstart else ("CKQUORUM", "OK")
            reply = str(sentinel.attempt([["SENTINEL", subcommand, MASTER_NAME]])[0])
            if expected not in reply:
                return f"{sentinel} expects no failover: {reply}"
        return None

    def new_clients(self) -> list[Client]:
        sentinels = self._sentinel_addresses
        return [SentinelClient(n, self.fleet, sentinels, follows_switches=n == 0) for n in range(WRITERS)]

    def edit_original_files(self, old: str, new: str) -> None:
        self._original_files = {node: text.replace(old, new) for node, text in self._original_files.items()}

    def generate_file(self, node: Node, master: Node) -> None:
        generate = self.settings.sentinel_file if node in self.sentinels else self.settings.server_file
        node.write_config(generate(node, master))
        self._original_files.setdefault(node, node.config_file.read_text())

    def add(self, kind: Literal["server", "sentinel"]) -> None:
        node = self.fleet.new_node(self._programs, kind)
        (self.sentinels if kind == "sentinel" else self.servers).append(node)
        self.generate_file(node, self.master)
        self.start(node)

    def remove(self, node: Node, fault: Fault) -> None:
        node.interrupt(fault)
        self.has_lost_sentinel |= fault != "stop" and node in self.sentinels
        (self.sentinels if node in self.sentinels else self.servers).remove(node)

    def form(self) -> None:
        for _ in range(1 + self.settings.replicas):
            self.add("server")
        require(self.limit, lambda: view.replication_difference(self.master, self.replicas))
        for _ in range(self.settings.sentinels):
            self.add("sentinel")
        self.settle()

    def start(self, node: Node) -> None:
        node.resume()
        if node in self.sentinels:
            if options := self.settings.debug_options():
                node.query("SENTINEL", "DEBUG", *options)
            self._ids[node] = str(node.query("SENTINEL", "MYID"))

    def interrupt(self, nodes: Sequence[Node], fault: Fault) -> None:
        """Signals all these processes at once."""
        run_together(partial(node.interrupt, fault) for node in nodes)

    def bring_back(self, node: Node, comeback: Comeback) -> None:
        self.fleet.log(f"{node} returns with: {comeback}")
        file = node.config_file
        if comeback.new_address:
            node.change_address()
            self._original_files.pop(node, None)
            announcement = f"announce-ip {self.settings.host(node)}"
            file.write_text(re.sub(r"announce-ip .*", announcement, file.read_text()))
        if comeback.file == "original" and self._can_use_original_file(node):
            file.write_text(self._original_files[node])
        elif comeback.file != "rewritten":
            self.generate_file(node, self.master)
        if node in self.servers and comeback.wiped:
            node.erase_disk()
        if node in self.sentinels and comeback.file != "rewritten" and not comeback.wiped:
            file.write_text(f"{file.read_text()}sentinel myid {self._ids[node]}\n")
        if node in self.replicas:
            # Its file may make it a second master, and a sentinel that returns with it may still name it.
            self.load.at_risk(Row.SENTINEL_SPLIT_BRAIN if node.is_frozen else Row.TWO_MASTERS, node.address)
        self.start(node)

    def returns_fenced_former_master(self, nodes: Sequence[Node], comeback: Comeback) -> bool:
        """Returns true if one of these stopped servers will start as a second master with its lease file, and one of these
        sentinels will name it. That server must hold the writes that it gets, because its demotion would discard them."""
        if comeback != Comeback("original"):
            return False
        files = {node: self._original_files[node] for node in nodes if self._can_use_original_file(node)}
        return any(
            "\nreplicaof " not in files[server]
            and (server.disk.data / f"sentinel-lease-{PORT}").exists()
            and any(f"monitor {MASTER_NAME} {self.settings.host(server)} " in text for text in files.values())
            for server in self.replicas
            if server in files
        )

    def _can_use_original_file(self, node: Node) -> bool:
        """A sentinel corrects the master in its file only if another sentinel announces a higher epoch."""
        epochs = (view.master_entry(sentinel)["config-epoch"] for sentinel in self.running_sentinels)
        return node in self._original_files and (node in self.servers or any(epoch != "0" for epoch in epochs))

    def checkpoint(self, row: Row = Row.SENTINEL_MASTER_FAILS) -> None:
        """Waits until the replicas have all writes so far, and excuses the later writes of this master."""
        self.load.at_risk(row, self.master.address)
        offset = int(view.info(self.master)["master_repl_offset"])

        def obstacle() -> str | None:
            for replica in self.replicas:
                if replica.running and int(view.info(replica).get("slave_repl_offset", 0)) < offset:
                    return f"{replica} has not caught up"
            return None

        require(self.limit, obstacle)

    def command_failover(self, sentinel: Node) -> None:
        """Sends SENTINEL FAILOVER, and repeats it while the sentinel's information on the replicas is too old."""

        def obstacle() -> str | None:
            try:
                sentinel.command("SENTINEL", "FAILOVER", MASTER_NAME, tolerate="INPROG")
            except Stuck as error:
                return str(error)
            return None

        require(self.limit, obstacle)

    def _disagreement(self) -> str | None:
        """Records the master, and returns None, if all running sentinels name the same server."""
        named = {view.named_master(sentinel) for sentinel in self.running_sentinels}
        if not any(named == {server.address} for server in self.servers):
            return f"the sentinels name {' and '.join(sorted(map(str, named)))}"
        self.servers.sort(key=lambda server: server.address not in named)
        return None

    def await_successor(self, old: Node) -> None:
        """Waits until all running sentinels name the same other master."""
        unchanged = f"no replica has replaced {old}"
        require(self.limit, lambda: self._disagreement() or (unchanged if self.master is old else None))
        self.fleet.log(f"{self.master} has taken over")

    def hold(self, *, must_serve: bool = True) -> None:
        """Leaves the group as it is until absent members count as down and a lease would have expired."""
        time.sleep(self.settings.down_after + 1.5)
        if must_serve:
            self.load.await_service()

    def settle(self) -> None:
        require(
            self.limit,
            lambda: (
                self._disagreement()
                or view.replication_difference(self.master, self.replicas)
                or view.monitoring_difference(self.master, self.replicas, self.sentinels)
            ),
        )
        self.load.end_risks()

    def describe(self) -> str:
        parts = []
        for node in self.servers + self.sentinels:
            try:
                text = view.describe_sentinel(node) if node in self.sentinels else view.info(node)
                parts.append(f"view of {node} at {node.address}:\n{text}")
            except Stuck as error:
                parts.append(str(error))
        return "\n".join(parts)
