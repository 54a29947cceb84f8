"""Starts a server on a free loopback port and talks to it, for the benchmark scripts in this directory."""

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

TIMEOUT_SECONDS = 600


def encode(*words: object) -> bytes:
    """Returns one command in RESP."""
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class Server:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_SECONDS)

    def exchange(self, requests: bytes) -> bytes:
        """Sends pipelined commands and returns their raw replies."""
        end = b"$3\r\nend\r\n"
        self.socket.sendall(requests + encode("ECHO", "end"))
        replies = bytearray()
        while not replies.endswith(end):
            received = self.socket.recv(1 << 18)
            if not received:
                raise ConnectionError("the server closed the connection")
            replies += received
            if replies.startswith(b"-"):
                raise ConnectionError(replies.split(b"\r\n")[0].decode())
        return bytes(replies[: -len(end)])

    def call(self, *words: object) -> str:
        return self.exchange(encode(*words)).decode()

    def info(self, *fields: str) -> float:
        """Returns the sum of these INFO fields."""
        values = dict(line.split(":", 1) for line in self.call("INFO").splitlines() if ":" in line)
        return sum(float(values[field]) for field in fields)

    def cpu_seconds(self) -> float:
        return self.info("used_cpu_sys", "used_cpu_user")


@contextlib.contextmanager
def running(programs: str, directory: str, *options: str) -> Iterator[Server]:
    """Runs the redis-server of the directory `programs`, and yields a connection once it has loaded its data."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [str(Path(programs, "redis-server")), "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    process = subprocess.Popen([*command, "--dir", directory, *options], stdout=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                server = Server(port)
                server.call("DBSIZE")
                break
            except ConnectionError:
                if process.poll() is not None or time.monotonic() > deadline:
                    raise
                time.sleep(0.05)
        yield server
    finally:
        process.kill()
        process.wait()
