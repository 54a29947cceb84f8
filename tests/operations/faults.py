"""Injects faults into machines and the network, and records when each one was active. Faults may overlap."""

import math
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from . import simulator
from .disk import SNAPSHOT, Backup
from .guarantees import Row
from .history import (
    DISK_ERROR_KINDS,
    EXIT_KINDS,
    PARTITION_KINDS,
    POWER_KINDS,
    Exit,
    Fault,
    History,
    Kind,
)
from .nodes import PORT, Fleet, Node

# A service manager waits this long after SIGTERM before it kills the server.
STOP_SECONDS = 15
# The test notices an exit within this time.
NOTICE_SECONDS = 1.5


class Injector:
    """Also acts as the service manager. It calls `before_start` with each node that it starts."""

    def __init__(self, fleet: Fleet, before_start: Callable[[Node], None] = lambda _: None) -> None:
        self.history = History()
        # The exits and failed starts that no fault explains.
        self.unexplained: list[str] = []
        # Set if a power cut has left a hole in an AOF, as this row allows, and its server does not start.
        self.needs_repair: Row | None = None
        # What a fault of the kind RESTORE puts in place of each server's files.
        self.backups: dict[Node, Backup] = {}
        # Each of these is called as soon as a fault has begun.
        self.listeners: list[Callable[[Fault], None]] = []
        # Each of these is called before a SIGTERM, because the listeners learn of that only after the exit.
        self.before_stop: list[Callable[[Fault], None]] = []
        self._fleet = fleet
        self._before_start = before_start
        self._active: list[Fault] = []
        self._holds: Counter[Node] = Counter()
        self._without_power: set[Node] = set()
        self._stopping: set[Node] = set()
        # Other threads run while a process starts, and must not see it half started.
        self._lock = threading.Condition()

    @contextmanager
    def active(self, fault: Fault) -> Iterator[None]:
        """Injects a fault, and repairs it afterwards."""
        if fault.kind is Kind.STOP:
            for prepare in self.before_stop:
                prepare(fault)
        self._fleet.log(f"FAULT {fault}")
        self._fleet.faults[fault.kind.value] += 1
        fault.start = time.monotonic()
        self.history.faults.append(fault)
        self._active.append(fault)
        with self._lock:
            self._update(fault, is_beginning=True)
        for listener in self.listeners:
            listener(fault)
        try:
            yield
        finally:
            self._fleet.log(f"end of {fault}")
            fault.end = time.monotonic()
            self._active.remove(fault)
            with self._lock:
                self._update(fault, is_beginning=False)

    def _update(self, fault: Fault, *, is_beginning: bool) -> None:
        if fault.kind is Kind.NODE_RESET:
            if is_beginning:
                self.history.exits.append(Exit(fault.nodes[0], fault.kind, fault.start))
        elif fault.kind in (Kind.RESET, Kind.FORGET):
            for source, destination in fault.links() if is_beginning else ():
                simulator.break_connections("reset" if fault.kind is Kind.RESET else "forget", source, destination)
        elif fault.peers:
            self._update_links(fault)
        elif fault.kind not in EXIT_KINDS:
            for node in fault.nodes:
                self._update_machine(node, fault.kind)
        else:
            for node in fault.nodes:
                self._holds[node] += 1 if is_beginning else -1
                if is_beginning:
                    self._end_process(node, fault.kind)
                elif not self._holds[node]:
                    self._start(node)

    def _update_links(self, fault: Fault) -> None:
        for link in fault.links():
            on_link = [other for other in self._active if link in other.links()]
            is_blocked = any(other.kind in PARTITION_KINDS for other in on_link)
            simulator.set_blocked(*link, is_blocked=is_blocked)
            simulator.set_tearing_port(*link, PORT if any(other.kind is Kind.TEAR for other in on_link) else 0)
            simulator.set_delay(*link, max((other.seconds for other in on_link), default=0))

    def _update_machine(self, node: Node, kind: Kind) -> None:
        """Gives one aspect of the machine the state that all active faults together demand."""
        # Of several faults of one kind, the one with the most seconds applies.
        faults = sorted((fault for fault in self._active if node in fault.nodes), key=lambda fault: fault.seconds)
        seconds = {fault.kind: fault.seconds for fault in faults}
        if kind in (Kind.SLOW_FSYNC, Kind.HUNG_FSYNC):
            fsync_seconds = math.inf if Kind.HUNG_FSYNC in seconds else seconds.get(Kind.SLOW_FSYNC, 0)
            simulator.set_fsync_seconds(node.disk.path, fsync_seconds)
        elif kind is Kind.FAILING_FSYNC:
            simulator.set_fsync_failing(node.disk.path, is_failing=kind in seconds)
            # BGSAVE and CONFIG REWRITE report a failed fsync of the directory, and do not repeat it.
            node.excused_files |= {it for it in node.disk.unsynced_files() if it[0] in (SNAPSHOT, node.config_file.name)}
        elif kind is Kind.FULL_DISK:
            simulator.set_disk_full(node.disk.path, is_full=kind in seconds)
        elif kind is Kind.CLOCK_JUMP:
            node.set_clock_offset(seconds.get(kind, 0))
        elif node.has_process:
            node.set_frozen(is_frozen=kind in seconds)

    def _end_process(self, node: Node, kind: Kind) -> None:
        self.supervise([node])
        if kind in POWER_KINDS:
            dropped = simulator.files_with_dropped_bytes(node.disk.data / "appendonlydir")
            simulator.cut_power(node.machine)
            self._without_power.add(node)
            self._reap(node, Kind.POWER_CUT, reveals_failed_fsync=any(name.endswith(".aof") for name in dropped))
        elif kind is not Kind.STOP and node.has_process:
            node.send_signal(signal.SIGKILL)
            self._reap(node, Kind.KILL)
        elif node.has_process and node not in self._stopping:
            self._stop(node)
        if kind is Kind.RESTORE and not any(it.kind is Kind.FULL_DISK and node in it.nodes for it in self._active):
            node.disk.restore(self.backups[node])
            self._reap(node, Kind.RESTORE)

    def _stop(self, node: Node) -> None:
        self._stopping.add(node)
        node.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS
        # Another fault may end the process meanwhile.
        while node.has_process and node.exit_status() is None and time.monotonic() < deadline:
            self._lock.wait(0.05)
        self._stopping.remove(node)
        if not node.has_process:
            return
        status = node.exit_status()
        if status is None:
            self._fleet.log(f"{node} has not stopped, and is killed")
            node.send_signal(signal.SIGKILL)
        elif status not in (0, -signal.SIGTERM):
            self._explain_exit(node, status)
        self._reap(node, Kind.STOP if status == 0 else Kind.KILL)

    def _reap(self, node: Node, kind: Kind, *, reveals_failed_fsync: bool = False) -> None:
        self.history.exits.append(Exit(node, kind, time.monotonic(), reveals_failed_fsync))
        node.reap()

    def _explain_exit(self, node: Node, status: int) -> None:
        """A server may give up, with status 1, only if it cannot write to its disk, or as the manual says."""
        self._fleet.log(f"{node} has exited with status {status}")
        now, log = time.monotonic(), node.log_since_start()
        has_hole = any(it.reveals_failed_fsync for it in self.history.exits_of(node, 0, now))
        if status == 1 and has_hole and "redis-check-aof" in log:
            self.needs_repair = Row.FSYNC_FAILED
        elif status == 1 and self._has_torn_previous_incr_file(node, log):
            self.needs_repair = Row.POWER_DURING_REWRITE
        elif status != 1 or not self.history.faults_of(node, DISK_ERROR_KINDS, now - NOTICE_SECONDS, now):
            last_warning = log.rpartition(" # ")[2].partition("\n")[0]
            self.unexplained.append(f"{node} exited with status {status}: {last_warning}")

    def _has_torn_previous_incr_file(self, node: Node, log: str) -> bool:
        """Returns true if the load has failed in the INCR file before the last one, after a power cut."""
        is_torn = "the truncated file is not the last file" in log or "Bad file format reading" in log
        has_lost_power = any(it.kind is Kind.POWER_CUT for it in self.history.exits_of(node, 0, math.inf))
        if not is_torn or not has_lost_power or "appendfsync always" in self._fleet.features.directives:
            return False
        manifest = (node.disk.data / "appendonlydir/appendonly.aof.manifest").read_text()
        return "DB loaded from base file" in log and log.count("DB loaded from incr file") == manifest.count(" type i") - 2

    def _start(self, node: Node) -> None:
        if node in self._without_power:
            self._without_power.remove(node)
            simulator.boot(node.machine)
        self._before_start(node)
        node.launch()

    def supervise(self, nodes: Sequence[Node]) -> None:
        """Starts the servers again that have exited by themselves."""
        with self._lock:
            for node in nodes:
                if node not in self._stopping and (status := node.exit_status()) is not None:
                    self._explain_exit(node, status)
                    self._reap(node, Kind.KILL)
                if not node.has_process and not self._holds[node]:
                    self._start(node)
