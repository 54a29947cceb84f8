"""Server processes, each on a machine of its own, with their disks and addresses."""

import math
import os
import re
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal

from . import simulator
from .daemon import Daemon
from .disk import Disk
from .features import Features
from .releases import Release
from .resp import Address, Connection, Reply, ReplyError
from .waiting import POLL_SECONDS, Stuck, poll, require

SUBNET = "127.64.1"
PORT = 6477
BUS_PORT = PORT + 10000
# Begins a line in a server's log that gives the error of the following times, in seconds.
CLOCK_OFFSET_LINE = "clock offset: "
COMMAND_SECONDS = 10
START_SECONDS = 20
# Together longer than the default shutdown-timeout, for which a master may wait for its replicas.
STOP_SECONDS = 5
STOP_ATTEMPTS = 3
# Besides crashes, these are the lines of a lost vote or group file, and of a replication stream that a replica cannot
# apply. A server goes on after them, but no fault of the test may cause them.
FAILURE_TEXTS = (
    "panicked at",
    "BUG REPORT START",
    "ASSERTION FAILED",
    "has lost its voter state",
    "it is damaged. This server joins",
    "Invalid replication stream",
    "== CRITICAL ==",
)
# The field of a snapshot's header that says when the snapshot was taken.
SNAPSHOT_TIME = re.compile(rb"\xfa\x05ctime\xc2(.{4})", re.DOTALL)

Fault = Literal["stop", "kill", "freeze"]
Process = subprocess.Popen[bytes] | Daemon


def _copy_directory(source: Path, target: Path) -> None:
    """Copies names and contents only. `shutil` would also ask the simulator for extended attributes."""
    target.mkdir()
    for path in sorted(source.iterdir()):
        if path.is_dir():
            _copy_directory(path, target / path.name)
        else:
            (target / path.name).write_bytes(path.read_bytes())


def _has_children() -> bool:
    """Reaps the child processes that have exited."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
        return True
    return False


class Node:
    """One server and its machine. Its log is not on its disk, so no fault affects it."""

    def __init__(self, fleet: "Fleet", kind: str, machine: int, programs: Path) -> None:
        self.name = f"{kind}{machine}"
        self.machine = machine
        self.programs = programs
        self.address = fleet.new_address()
        self.is_sentinel = kind == "sentinel"
        self._snapshot_limits: dict[int, float] = {}
        self.password = fleet.sentinel_password if self.is_sentinel else fleet.password
        self.disk = fleet.new_disk(self.name, machine)
        # It is outside the data directory, and stays on this disk when the data moves.
        self.config_file = self.disk.path / f"{self.name}.conf"
        # An upgrade keeps the configuration file, so this depends on the program for which the file was written.
        self.includes_production_conf = False
        # True from CLUSTER RESET until the node joins again. It then answers for a cluster of its own.
        self.is_reset = False
        # Directives for the command line, where they override what CONFIG REWRITE has saved.
        self.overrides: dict[str, str] = {}
        # The files that the server need not fsync, such as those of an earlier process. The simulator has no writeback.
        self.excused_files: set[tuple[str, int]] = set()
        # The last start has found a record of the AOF's replication offset.
        self.had_position_file = False
        self._fleet = fleet
        self._disks = 1
        self._pid_file = fleet.directory / f"{self.name}.pid" if fleet.features.daemonize else None
        self._log = fleet.directory / f"{self.name}.log"
        self._log_size_at_start = 0
        self._log_size_checked = 0
        self._process: Process | None = None
        self._frozen = False
        self._bad_exit: int | None = None
        self._connection = Connection(self.address, COMMAND_SECONDS)

    def __str__(self) -> str:
        return self.name

    @property
    def running(self) -> bool:
        return self._process is not None and not self._frozen

    @property
    def has_process(self) -> bool:
        return self._process is not None

    @property
    def is_frozen(self) -> bool:
        return self._frozen

    @property
    def is_redstart(self) -> bool:
        return self._fleet.releases[self.programs].is_redstart

    @property
    def uses_cluster_secret(self) -> bool:
        features = self._fleet.features
        is_wanted = features.production_conf and features.cluster_secret and not self.is_sentinel
        return is_wanted and self.is_redstart

    def write_config(self, directives: list[str]) -> None:
        """Writes a new configuration file with these directives and those of the seed's features."""
        features = self._fleet.features
        lines = [f"timeout {features.idle_timeout}"]
        if features.production_conf and not self.is_sentinel:
            shipped = dict(self._fleet.releases[self.programs].production_directives)
            self.includes_production_conf = "include" in shipped
            if self.includes_production_conf:
                # With a copy, the run does not depend on the path of the repository.
                copy = self.config_file.with_name("production.conf")
                copy.write_bytes(Path(shipped["include"]).read_bytes())
                shipped["include"] = str(copy)
            lines = [f'{name} "{value}"' for name, value in shipped.items()]
        if self.password:
            lines += [f"requirepass {self.password}"] + [f"masterauth {self.password}"] * (not self.is_sentinel)
        if self.uses_cluster_secret:
            lines += [f"cluster-secret {self._fleet.cluster_secret}", "cluster-bus-port-protected-mode yes"]
        if features.compression and self.is_redstart and not self.is_sentinel:
            lines.append("value-compression yes")
        if features.acks and not self.is_sentinel:
            lines.append(f"min-replicas-to-ack {features.acks}")
        if not self.is_sentinel:
            lines.append("enable-debug-command yes")
        if not self.is_redstart:
            # The simulator cannot control the threads of Redis' allocator.
            lines.append("jemalloc-bg-thread no")
        if self._pid_file:
            lines += ["daemonize yes", f'pidfile "{self._pid_file}"', f'logfile "{self._log}"']
        lines += [*directives, *(() if self.is_sentinel else features.directives)]
        self.config_file.write_text("\n".join(lines) + "\n")

    def launch(self) -> None:
        """Starts the process without waiting for it."""
        release = "" if self.programs == self._fleet.programs else " with the old release"
        self._fleet.log(f"start {self} at {self.address}{release}")
        self.disk.data.mkdir(exist_ok=True)
        self.excused_files = self.disk.unsynced_files()
        position = self.disk.data / "nodes.conf.position"
        self.had_position_file = position.exists() and bool(position.read_bytes().strip(b"\0"))
        host = self.address.host
        # Redis takes only 127.0.0.1 for loopback in protected mode.
        network = {"bind": host, "bind-source-addr": host, "port": str(PORT), "protected-mode": "no"}
        if self.includes_production_conf:
            network["metrics-bind"] = host
        programs = self.programs
        if simulator.is_active():
            programs = simulator.mounted_programs(list(self._fleet.releases))[programs]
        command = [str(programs / "redis-server"), str(self.config_file)] + ["--sentinel"] * self.is_sentinel
        for name, value in (network | self.overrides).items():
            command += [f"--{name}", value]
        self._connection.close()
        self._connection = Connection(self.address, COMMAND_SECONDS, self.password)
        with self._log.open("ab") as log:
            self._log_size_at_start = log.tell()
            self._process = self._fleet.spawn(self.machine, command, self.disk.data, log.fileno(), self._pid_file)

    def await_ready(self) -> None:
        def obstacle() -> str | None:
            if crash := self.crash():
                raise Stuck(crash)
            try:
                self._connection.call("PING")
            except (OSError, ReplyError) as error:
                return f"{self} does not answer PING: {error}"
            return None

        require(START_SECONDS, obstacle)

    def interrupt(self, fault: Fault) -> None:
        self._fleet.log(f"{fault} {self}")
        assert self._process
        if crash := self.crash():
            raise Stuck(crash)
        self._fleet.faults[fault] += 1
        if fault == "freeze":
            self.set_frozen(is_frozen=True)
            return
        # Redis refuses to stop while it writes its first AOF after a full sync, and has to be asked again.
        for _ in range(STOP_ATTEMPTS):
            self._process.send_signal(signal.SIGTERM if fault == "stop" else signal.SIGKILL)
            with suppress(subprocess.TimeoutExpired):
                status = self._process.wait(STOP_SECONDS)
                break
        else:
            raise Stuck(f"{self} still runs {STOP_ATTEMPTS * STOP_SECONDS} s after the first signal")
        if fault == "stop" and status != 0:
            self._bad_exit = status
        self._process, self._frozen = None, False

    def resume(self) -> None:
        """Thaws a frozen node, or starts one that is down."""
        if self._process:
            self._fleet.log(f"thaw {self}")
            self.set_frozen(is_frozen=False)
        else:
            self.launch()
        self.await_ready()

    def send_signal(self, number: int) -> None:
        assert self._process
        self._process.send_signal(number)

    def set_frozen(self, *, is_frozen: bool) -> None:
        self._frozen = is_frozen
        self.send_signal(signal.SIGSTOP if is_frozen else signal.SIGCONT)

    def exit_status(self) -> int | None:
        """Returns the status of a process that has exited, until `reap` is called."""
        return self._process.poll() if self._process else None

    def reap(self) -> None:
        """Waits for a process that has exited or was killed, and records that the server is down."""
        if self._process:
            self._process.wait()
        self._process, self._frozen = None, False

    def set_clock_offset(self, seconds: float) -> None:
        simulator.set_clock_offset(self.machine, seconds)
        with self._log.open("a") as log:
            print(f"{CLOCK_OFFSET_LINE}{seconds}", file=log)

    def erase_disk(self) -> None:
        self._fleet.log(f"erase the disk of {self}")
        shutil.rmtree(self.disk.data)

    def move_to_new_disk(self) -> None:
        """Moves the data directory of a stopped server to another file system and path."""
        self._disks += 1
        old, self.disk = self.disk, self._fleet.new_disk(f"{self}-{self._disks}", self.machine)
        self._fleet.log(f"move {old.data} to {self.disk.data}")
        _copy_directory(old.data, self.disk.data)
        shutil.rmtree(old.data)
        self.config_file.write_text(self.config_file.read_text().replace(str(old.data), str(self.disk.data)))

    def reboot(self) -> None:
        """Gives the machine of a stopped server a new boot ID, and keeps its unsynced data."""
        if simulator.is_active():
            self._fleet.log(f"reboot {self}")
            self._fleet.faults["reboot"] += 1
            simulator.boot(self.machine)

    def _snapshot_second(self) -> int | None:
        with suppress(FileNotFoundError), (self.disk.data / "dump.rdb").open("rb") as file:
            if found := SNAPSHOT_TIME.search(file.read(256)):
                return int.from_bytes(found[1], "little")
        return None

    def snapshot_time(self) -> float:
        """Returns a time of `time.monotonic` before which all writes are in the server's snapshot."""
        if (second := self._snapshot_second()) is None:
            return -math.inf
        # A replica that saves may lag a little.
        return min(second - time.time() + time.monotonic() - 0.1, self._snapshot_limits.get(second, math.inf))

    def limit_snapshot_time(self, limit: float) -> None:
        """Records that the present snapshot may lack writes since `limit`, because the server may have been cut off."""
        if (second := self._snapshot_second()) is not None:
            self._snapshot_limits.setdefault(second, limit)

    def use_password(self, password: str) -> None:
        """Makes the test's new connections to this server log in with this password."""
        self.password = self._connection.password = password

    def change_address(self) -> None:
        self.address = self._fleet.new_address()

    def query(self, *arguments: str | int) -> Reply:
        """Sends a command that has to succeed."""
        try:
            return self._connection.call(*arguments)
        except (OSError, ReplyError) as error:
            raise Stuck(f"{' '.join(map(str, arguments[:5]))} at {self}: {error}") from error

    def attempt(self, commands: Sequence[Sequence[str]]) -> list[Reply]:
        """Sends a pipeline whose commands may fail, and returns all replies."""
        try:
            return self._connection.attempt(commands)
        except OSError as error:
            raise Stuck(f"{' '.join(commands[0])} at {self}: {error}") from error

    def query_when_loaded(self, *arguments: str | int) -> Reply:
        """Repeats a command while the server loads data, because it refuses most commands then."""
        deadline = time.monotonic() + COMMAND_SECONDS
        while True:
            try:
                return self.query(*arguments)
            except Stuck as error:
                if not str(error.__cause__).startswith("LOADING") or time.monotonic() > deadline:
                    raise
            time.sleep(POLL_SECONDS)

    def command(self, *arguments: str | int, tolerate: str | None = None) -> None:
        """Sends and logs an administrator's command. An error that contains `tolerate` counts as success."""
        self._fleet.log(f"{self}: {' '.join(map(str, arguments[:5]))}")
        try:
            self.query_when_loaded(*arguments)
        except Stuck as error:
            if tolerate is None or tolerate not in str(error):
                raise

    def fields(self, *arguments: str) -> dict[str, str]:
        """Returns the `name:value` lines of a reply such as that of INFO."""
        lines = str(self.query(*arguments)).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def crash(self) -> str | None:
        """Describes an exit that the test did not ask for, or a failed clean shutdown."""
        status = self.exit_status()
        if status is None:
            status = self._bad_exit
        return None if status is None else f"{self} exited with status {status}"

    def crash_report(self) -> str | None:
        """Returns a line with one of FAILURE_TEXTS that the server has logged since the last call."""
        unread = self._read_log(self._log_size_checked)
        # The last line may be incomplete.
        self._log_size_checked += unread.rfind(b"\n") + 1
        text = unread.decode(errors="replace")
        for failure in FAILURE_TEXTS:
            if failure in text:
                return f"{self} logged: {next(line for line in text.splitlines() if failure in line).strip()}"
        return None

    def log_since_start(self) -> str:
        return self._read_log(self._log_size_at_start).decode(errors="replace")

    def whole_log(self) -> str:
        return self._read_log(0).decode(errors="replace")

    def _read_log(self, start: int) -> bytes:
        with suppress(FileNotFoundError), self._log.open("rb", buffering=0) as log:
            log.seek(start)
            return log.read()
        return b""

    def disconnect(self) -> None:
        self._connection.close()


class Fleet:
    """All machines of a seed. `directory` has the logs and pid files, and the disks are beside it."""

    def __init__(self, directory: Path, programs: Path, features: Features, releases: Mapping[Path, Release]) -> None:
        directory.mkdir()
        self.directory = directory
        self.programs = programs
        self.features = features
        self.releases = releases
        self.has_search = features.search and releases[programs].is_redstart
        self.is_redstart = releases[programs].is_redstart
        self.password = "server-secret" if features.password else None
        self.sentinel_password = "sentinel-secret" if features.password else None
        self.cluster_secret = "5e" * 32
        # The number of injected faults of each kind.
        self.faults: Counter[str] = Counter()
        # The results of a scene, by the names of their `Measure`.
        self.measures: dict[str, float] = {}
        self._nodes: list[Node] = []
        self._processes: list[Process] = []
        self._hosts = 0
        self._log = (directory / "actions.log").open("ab", buffering=0)

    def new_address(self) -> Address:
        self._hosts += 1
        return Address(f"{SUBNET}.{self._hosts}", PORT)

    def new_disk(self, name: str, machine: int) -> Disk:
        return Disk(self.directory.with_name(name), machine)

    def new_node(self, programs: Path | None = None, kind: str = "node") -> Node:
        self._nodes.append(Node(self, kind, len(self._nodes) + 1, programs or self.programs))
        return self._nodes[-1]

    def spawn(self, machine: int, command: list[str], directory: Path, output: int, pid_file: Path | None) -> Process:
        """Starts a process. With `pid_file`, returns the daemon that it becomes."""
        if pid_file:
            pid_file.unlink(missing_ok=True)
        environment = simulator.environment(machine)
        child = subprocess.Popen(
            command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
        process = Daemon(child, pid_file, START_SECONDS) if pid_file else child
        self._processes.append(process)
        return process

    def running(self) -> list[Node]:
        return [node for node in self._nodes if node.running]

    def node_at(self, address: Address) -> Node | None:
        return next((node for node in self._nodes if node.address == address), None)

    def connect(self, address: Address, timeout: float, database: int = 0) -> Connection:
        """Returns a connection that logs in with the current password of the server at this address."""
        node = self.node_at(address)
        return Connection(address, timeout, node.password if node else None, database)

    def addresses(self) -> list[Address]:
        return [node.address for node in self.running()]

    def crashes(self) -> list[str]:
        return [crash for node in self._nodes for crash in (node.crash(), node.crash_report()) if crash]

    def crash_reports(self) -> list[str]:
        """Like `crashes`, but accepts exits."""
        return [report for node in self._nodes if (report := node.crash_report())]

    def log(self, message: str) -> None:
        """Appends to actions.log, with the time as in the servers' logs."""
        seconds, milliseconds = divmod(time.time_ns() // 1_000_000, 1000)
        moment = time.strftime("%d %b %Y %H:%M:%S", time.localtime(seconds))
        self._log.write(f"{moment}.{milliseconds:03} {message}\n".encode())

    def close(self) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()
        # The CPU time of the servers' orphans counts only if this process reaps them.
        poll(1, lambda: not _has_children())
        for node in self._nodes:
            node.disconnect()
