"""Server processes, their directories and their loopback addresses."""

import errno
import random
import re
import shutil
import signal
import socket
import subprocess
import threading
import uuid
from contextlib import suppress
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Literal

import production_conf

from . import namespaces
from .daemon import Daemon
from .disk import Disk
from .features import Features
from .resp import Address, Connection, Reply, ReplyError
from .waiting import Stuck, require

PORT = 6477
BUS_PORT = PORT + 10000
COMMAND_SECONDS = 10
START_SECONDS = 20
# Together longer than the default shutdown-timeout, for which a master may wait for its replicas.
STOP_SECONDS = 5
STOP_ATTEMPTS = 3
CRASH_REPORT = re.compile(r"^.*(panicked at|BUG REPORT START|ASSERTION FAILED).*$", re.MULTILINE)

Fault = Literal["stop", "kill", "freeze"]
Process = subprocess.Popen[bytes] | Daemon


@cache
def _is_redstart(programs: Path) -> bool:
    return "redstart" in subprocess.check_output([programs / "redis-server", "--version"], text=True).lower()


@cache
def _has_cluster_secret(programs: Path) -> bool:
    """Returns false for an earlier release. A development build has the same version number as the last one."""
    return b"cluster-secret" in (programs / "redis-server").read_bytes()


class Node:
    """One server. Its log is kept outside its data directory, so it survives the loss of the disk."""

    def __init__(self, fleet: "Fleet", name: str, programs: Path, *, is_sentinel: bool) -> None:
        self.name = name
        self.programs = programs
        self.address = fleet.new_address()
        self.password = fleet.sentinel_password if is_sentinel else fleet.password
        self.config_file = fleet.directory / f"{name}.conf"
        self.disk = Disk(fleet.directory / name, mounted=fleet.small_disks and not is_sentinel)
        # An upgrade keeps the configuration file, so this depends on the program for which the file was written.
        self.includes_production_conf = False
        self._fleet = fleet
        self._is_sentinel = is_sentinel
        self._boot_id = fleet.directory / f"{name}.boot-id"
        self._pid_file = fleet.directory / f"{name}.pid" if fleet.features.daemonize else None
        self._log = fleet.directory / f"{name}.log"
        self._log_size_at_start = 0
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
    def is_redstart(self) -> bool:
        return _is_redstart(self.programs)

    @property
    def uses_cluster_secret(self) -> bool:
        return self._fleet.features.production_conf and self.is_redstart and _has_cluster_secret(self.programs)

    def write_config(self, directives: list[str]) -> None:
        """Writes a new configuration file with these directives and those of the seed's features."""
        features = self._fleet.features
        lines = [f"timeout {features.idle_timeout}"]
        if features.production_conf:
            shipped = production_conf.directives(self.programs / "redis-server")
            self.includes_production_conf = "include" in shipped
            lines = [f'{name} "{value}"' for name, value in shipped.items()]
        if self.password:
            lines += [f"requirepass {self.password}"] + [f"masterauth {self.password}"] * (not self._is_sentinel)
        if self.uses_cluster_secret:
            lines += [f"cluster-secret {self._fleet.cluster_secret}", "cluster-bus-port-protected-mode yes"]
        if features.compression and self.is_redstart and not self._is_sentinel:
            lines.append("value-compression yes")
        if features.acks and not self._is_sentinel:
            lines.append(f"min-replicas-to-ack {features.acks}")
        if self._pid_file:
            lines += ["daemonize yes", f'pidfile "{self._pid_file}"', f'logfile "{self._log}"']
        self.config_file.write_text("\n".join(lines + directives) + "\n")

    def launch(self) -> None:
        """Starts the process without waiting for it."""
        self._fleet.log(f"start {self} at {self.address} from {self.programs}")
        self.disk.data.mkdir(exist_ok=True)
        host = self.address.host
        # Redis takes only 127.0.0.1 for loopback in protected mode.
        network = {"bind": host, "bind-source-addr": host, "port": str(PORT), "protected-mode": "no"}
        if self.includes_production_conf:
            network["metrics-bind"] = host
        command = [str(self.programs / "redis-server"), str(self.config_file)] + ["--sentinel"] * self._is_sentinel
        for name, value in network.items():
            command += [f"--{name}", value]
        if self._boot_id.exists():
            command = namespaces.with_boot_id(self._boot_id, command)
        self._connection.close()
        self._connection = Connection(self.address, COMMAND_SECONDS, self.password)
        with self._log.open("ab") as log:
            self._log_size_at_start = log.tell()
            self._process = self._fleet.spawn(command, self.disk.data, log.fileno(), self._pid_file)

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
        if fault == "freeze":
            self._frozen = True
            self._process.send_signal(signal.SIGSTOP)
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
            self._process.send_signal(signal.SIGCONT)
            self._frozen = False
        else:
            self.launch()
        self.await_ready()

    def erase_disk(self) -> None:
        self._fleet.log(f"erase the disk of {self}")
        shutil.rmtree(self.disk.data)

    def move_to_new_disk(self) -> None:
        """Moves the data directory of a stopped server to another file system and path."""
        old, self.disk = self.disk, Disk(self._fleet.directory / f"{self}-{uuid.uuid4().hex[:6]}", mounted=True)
        self._fleet.log(f"move {old.data} to {self.disk.data}")
        shutil.move(old.data, self.disk.data)
        old.close()
        self.config_file.write_text(self.config_file.read_text().replace(str(old.data), str(self.disk.data)))

    def change_boot_id(self) -> None:
        """Makes the next start of a stopped server the first one after a reboot."""
        self._boot_id.write_text(f"{uuid.uuid4()}\n")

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

    def command(self, *arguments: str | int, tolerate: str | None = None) -> None:
        """Sends and logs an administrator's command. An error that contains `tolerate` counts as success."""
        self._fleet.log(f"{self}: {' '.join(map(str, arguments[:5]))}")

        def obstacle() -> str | None:
            try:
                self.query(*arguments)
            except Stuck as error:
                # A replica refuses most commands while it loads a full sync, in Redis too.
                if str(error.__cause__).startswith("LOADING"):
                    return str(error)
                if tolerate is None or tolerate not in str(error):
                    raise
            return None

        require(COMMAND_SECONDS, obstacle)

    def fields(self, *arguments: str) -> dict[str, str]:
        """Returns the `name:value` lines of a reply such as that of INFO."""
        lines = str(self.query(*arguments)).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def crash(self) -> str | None:
        """Describes an exit that the test did not ask for, or a failed clean shutdown."""
        status = self._process.poll() if self._process else None
        if status is None:
            status = self._bad_exit
        return None if status is None else f"{self} exited with status {status}"

    def crash_report(self) -> str | None:
        found = self._log.exists() and CRASH_REPORT.search(self._log.read_text(errors="replace"))
        return f"{self} logged: {found.group().strip()}" if found else None

    def log_since_start(self) -> str:
        return self._log.read_bytes()[self._log_size_at_start :].decode(errors="replace")

    def disconnect(self) -> None:
        self._connection.close()


class Fleet:
    """All processes of one side of a run. They share a /24 of the loopback network that no other run uses."""

    def __init__(self, directory: Path, programs: Path, features: Features, *, small_disks: bool) -> None:
        directory.mkdir(parents=True)
        self.directory = directory.resolve()
        self.programs = programs
        self.features = features
        self.small_disks = small_disks
        self.has_search = features.search and _is_redstart(programs)
        self.password = "server-secret" if features.password else None
        self.sentinel_password = "sentinel-secret" if features.password else None
        self.cluster_secret = "5e" * 32
        self._nodes: list[Node] = []
        self._processes: list[Process] = []
        self._lock = threading.Lock()
        self._closed = False
        self._hosts = 0
        self._reservation = socket.socket()
        self._subnet = self._reserve_subnet()

    def _reserve_subnet(self) -> str:
        """Binds the last address of a subnet. The kernel releases it however this process ends."""
        for _ in range(100):
            subnet = f"127.{random.randrange(64, 255)}.{random.randrange(256)}"
            try:
                self._reservation.bind((f"{subnet}.254", PORT))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
            else:
                return subnet
        raise OSError(f"port {PORT} is in use on all loopback addresses")

    def new_address(self) -> Address:
        self._hosts += 1
        return Address(f"{self._subnet}.{self._hosts}", PORT)

    def new_node(self, programs: Path | None = None, kind: str = "node") -> Node:
        node = Node(self, f"{kind}{len(self._nodes) + 1}", programs or self.programs, is_sentinel=kind == "sentinel")
        self._nodes.append(node)
        return node

    def spawn(self, command: list[str], directory: Path, output: int, pid_file: Path | None) -> Process:
        """Starts a process. With `pid_file`, returns the daemon that it becomes."""
        with self._lock:
            if self._closed:
                raise Stuck("the run was interrupted")
            if pid_file:
                pid_file.unlink(missing_ok=True)
            process = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            self._processes.append(Daemon(process, pid_file, START_SECONDS) if pid_file else process)
            return self._processes[-1]

    def running(self) -> list[Node]:
        return [node for node in self._nodes if node.running]

    def node_at(self, address: Address) -> Node | None:
        return next((node for node in self._nodes if node.address == address), None)

    def connect(self, address: Address, timeout: float) -> Connection:
        """Returns a connection that logs in with the current password of the server at this address."""
        node = self.node_at(address)
        return Connection(address, timeout, node.password if node else None)

    def addresses(self) -> list[Address]:
        return [node.address for node in self.running()]

    def crashes(self) -> list[str]:
        return [crash for node in self._nodes for crash in (node.crash(), node.crash_report()) if crash]

    def log(self, message: str) -> None:
        """Appends to actions.log, with the local time as in the servers' logs."""
        with (self.directory / "actions.log").open("a") as log:
            print(datetime.now().astimezone().time().isoformat("milliseconds"), message, file=log)

    def kill_all(self) -> None:
        """May be called from any thread."""
        with self._lock:
            self._closed = True
            for process in self._processes:
                process.kill()
            for process in self._processes:
                process.wait()

    def close(self) -> None:
        self.kill_all()
        for node in self._nodes:
            node.disconnect()
            node.disk.close()
        self._reservation.close()
