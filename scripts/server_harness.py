"""Starts servers on loopback ports and sends them commands. Every new Python script in this directory uses this module.

Importing it makes SIGTERM and SIGHUP raise SystemExit, so that a terminated script still stops its servers.
"""

import contextlib
import io
import itertools
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TypeAlias

import production_conf

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 600
# These ports and their cluster bus ports lie below those of the Rust tests and of outgoing connections.
PORTS = range(1100, 2000)
BUS_PORT_OFFSET = 10_000

for _number in (signal.SIGTERM, signal.SIGHUP):
    signal.signal(_number, lambda *_: sys.exit("terminated"))


class ServerError(Exception):
    """A server did not start, exited, or sent a malformed or unexpected reply."""


class ReplyError(ServerError):
    """A server answered with an error. The argument is its text."""


RawReply: TypeAlias = "bytes | int | ReplyError | list[RawReply] | None"
Reply: TypeAlias = "str | int | list[Reply] | None"


def encode(*words: object) -> bytes:
    """Returns one command in RESP."""
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def _decode(reply: RawReply) -> Reply:
    if isinstance(reply, ReplyError):
        raise reply
    if isinstance(reply, list):
        return [_decode(element) for element in reply]
    return reply.decode(errors="replace") if isinstance(reply, bytes) else reply


class Client:
    """A blocking connection. Only `exchange` can receive RESP3."""

    def __init__(self, port: int, timeout: float = TIMEOUT_SECONDS, host: str = HOST) -> None:
        self.port = port
        self._socket = socket.create_connection((host, port), timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = io.BufferedReader(self._socket.makefile("rb", 0), 1 << 16)

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def send(self, requests: bytes) -> None:
        self._socket.sendall(requests)

    def read(self) -> RawReply:
        """Returns the next reply, which may be an error. Raises ConnectionError if the reply is cut off."""
        line = self._input.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the server closed the connection")
        kind, rest = line[:1], line[1:-2]
        is_number = kind in b":$*" and rest.removeprefix(b"-").isdigit()
        if not line.endswith(b"\r\n") or not (is_number or kind in b"+-"):
            raise ServerError(f"malformed reply: {line[:60]!r}")
        if not is_number:
            return rest if kind == b"+" else ReplyError(rest.decode(errors="replace"))
        number = int(rest)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self.read() for _ in range(number)]
        value, end = self._input.read(number), self._input.read(2)
        if len(end) < 2:
            raise ConnectionError("the server closed the connection")
        if end != b"\r\n":
            raise ServerError(f"a bulk reply of {number} bytes ends in {end!r}")
        return value

    def call(self, *words: object) -> Reply:
        """Runs a command and returns its reply with decoded strings. Raises ReplyError for an error."""
        self.send(encode(*words))
        return _decode(self.read())

    def text(self, *words: object) -> str:
        """Runs a command whose reply is a string or an integer."""
        reply = self.call(*words)
        if not isinstance(reply, str | int):
            raise ServerError(f"{words[0]}: unexpected reply {reply!r:.60}")
        return str(reply)

    def array(self, *words: object) -> list[Reply]:
        """Runs a command whose reply is an array."""
        reply = self.call(*words)
        if not isinstance(reply, list):
            raise ServerError(f"{words[0]}: unexpected reply {reply!r:.60}")
        return reply

    def exchange(self, requests: bytes) -> bytes:
        """Sends pipelined commands and returns their unparsed replies. Raises ReplyError if the first is an error."""
        end = b"$3\r\nend\r\n"
        self.send(requests + encode("ECHO", "end"))
        replies = bytearray()
        while not replies.endswith(end):
            received = self._input.read1(1 << 18)
            if not received:
                raise ConnectionError("the server closed the connection")
            replies += received
            if replies.startswith(b"-"):
                raise ReplyError(replies[1:].split(b"\r\n")[0].decode(errors="replace"))
        return bytes(replies[: -len(end)])

    def fields(self, *words: object) -> dict[str, str]:
        """Returns the `name:value` lines of the reply to a command such as INFO."""
        return dict(line.split(":", 1) for line in self.text(*words).splitlines() if ":" in line)

    def info(self, *names: str) -> float:
        """Returns the sum of these INFO fields."""
        values = self.fields("INFO")
        return sum(float(values[name]) for name in names)

    def cpu_seconds(self) -> float:
        return self.info("used_cpu_sys", "used_cpu_user")


def succeeds(client: Client, *words: object) -> bool:
    """Runs a command, and returns false if its reply is an error."""
    try:
        client.call(*words)
    except ReplyError:
        return False
    return True


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise ServerError(f"timed out waiting for {what}")
        time.sleep(0.1)


_candidates = itertools.cycle(PORTS)
_reservations: list[socket.socket] = []


def free_port() -> int:
    """Returns a free port whose cluster bus port is free too. No other script gets it while this one runs."""
    for port in itertools.islice(_candidates, len(PORTS)):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            # An abstract socket name is exclusive within the network namespace, and ends with the process.
            reservation.bind(f"\0redstart-port-{port}")
            for number in (port, port + BUS_PORT_OFFSET):
                # The probe does not listen, because a child that another thread forks would keep it open until its exec.
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((HOST, number))
        except OSError:
            reservation.close()
        else:
            _reservations.append(reservation)
            return port
    raise ServerError(f"no port from {PORTS[0]} to {PORTS[-1]} is free")


@contextlib.contextmanager
def spawned(*command: object, log: Path = Path(os.devnull)) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program in a process group of its own, and kills it together with its forked children at the end."""
    with log.open("ab") as output:
        words = [str(word) for word in command]
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0)
    try:
        yield process
    finally:
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Server(contextlib.ExitStack):
    """The redis-server of the directory `programs`, which has loaded its data. Leaving the context kills it.

    The server has no save points, keeps its files in `directory`, and appends its output to the file `log` there.
    `launcher` is a command that runs the server in its own process, such as `env` or `valgrind`.
    """

    def __init__(
        self,
        programs: Path | str,
        directory: Path | str,
        *options: object,
        config: Path | None = None,
        port: int = 0,
        launcher: Sequence[object] = (),
    ) -> None:
        super().__init__()
        self.directory, self.port = Path(directory), port or free_port()
        self.directory.mkdir(exist_ok=True)
        self.log = self.directory / "log"
        command = [*launcher, Path(programs, "redis-server"), *([config] if config else [])]
        command += ["--port", self.port, "--bind", HOST, "--dir", directory, "--save", "", *options]
        with contextlib.ExitStack() as stack:
            self.process = stack.enter_context(spawned(*command, log=self.log))
            self._wait_until_loaded()
            self.client = stack.enter_context(contextlib.closing(Client(self.port)))
            self.push(stack.pop_all())

    def _wait_until_loaded(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.require_running()
            with contextlib.suppress(ConnectionError), contextlib.closing(Client(self.port)) as client:
                # A sentinel lacks this field.
                if client.fields("INFO", "persistence").get("loading", "0") == "0":
                    return
            time.sleep(0.02)
        raise ServerError(f"{self.directory.name} is not ready after {TIMEOUT_SECONDS} s")

    def require_running(self) -> None:
        if self.process.poll() is not None:
            lines = self.log.read_text(errors="replace").splitlines()[-15:]
            raise ServerError("\n".join([f"{self.directory.name} exited with status {self.process.returncode}", *lines]))

    def stop(self) -> None:
        """Shuts the server down with SIGTERM."""
        self.process.terminate()
        if self.process.wait(TIMEOUT_SECONDS) != 0:
            raise ServerError(f"{self.directory.name} exited with status {self.process.returncode} after SIGTERM")


def production_node(programs: Path | str, directory: Path | str, *options: object, launcher: Sequence[object] = ()) -> Server:
    """Returns a cluster node without slots that has the settings of conf/production.conf."""
    settings = production_conf.options(Path(programs, "redis-server"), free_port())
    return Server(programs, directory, *settings, *options, launcher=launcher)


@contextlib.contextmanager
def running(programs: Path | str, directory: Path | str, *options: object) -> Iterator[Client]:
    """Runs a `Server` for a script that needs only its connection."""
    with Server(programs, directory, *options) as server:
        yield server.client
