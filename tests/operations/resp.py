"""A minimal blocking RESP2 client."""

import socket
import time
from typing import NamedTuple, TypeAlias

Reply: TypeAlias = "str | int | list[Reply] | None"

# An idle connection is replaced before a server with `timeout` could close it.
IDLE_SECONDS = 1.5
# The firewall recognizes the test's connections by this source address.
CLIENT_HOST = "127.0.0.2"
IP_BIND_ADDRESS_NO_PORT = 24


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class ReplyError(Exception):
    """The server answered with an error."""


def _encode(*arguments: str | int) -> bytes:
    encoded = [str(argument).encode() for argument in arguments]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in encoded)


class Connection:
    """Connects on demand. After an OSError the command may or may not have run, and the next call reconnects."""

    def __init__(self, address: Address, timeout: float, password: str | None = None) -> None:
        self.address = address
        self.password = password
        self._last_call = 0.0
        self._timeout = timeout
        self._socket: socket.socket | None = None
        self._input = b""

    def close(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket = None
        self._input = b""

    def call(self, *arguments: str | int) -> Reply:
        if time.monotonic() - self._last_call > IDLE_SECONDS:
            self.close()
        self._last_call = time.monotonic()
        try:
            if not self._socket:
                self._connect()
            assert self._socket
            self._socket.sendall(_encode(*arguments))
            return self._read_reply()
        except OSError:
            self.close()
            raise

    def _connect(self) -> None:
        self._socket = socket.socket()
        self._socket.settimeout(self._timeout)
        # Otherwise each closed connection would keep a port from all destinations for a minute.
        self._socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        self._socket.bind((CLIENT_HOST, 0))
        self._socket.connect(self.address)
        if self.password:
            self._socket.sendall(_encode("AUTH", self.password))
            try:
                self._read_reply()
            except ReplyError as error:
                raise ConnectionError(f"AUTH failed: {error}") from error

    def _receive(self) -> None:
        assert self._socket
        received = self._socket.recv(65536)
        if not received:
            raise ConnectionResetError("the server closed the connection")
        self._input += received

    def _read_reply(self) -> Reply:
        while b"\r\n" not in self._input:
            self._receive()
        line, self._input = self._input.split(b"\r\n", 1)
        kind, text = line[:1], line[1:].decode(errors="replace")
        if kind == b"+":
            return text
        if kind == b"-":
            raise ReplyError(text)
        if kind not in (b":", b"*", b"$"):
            raise ConnectionError(f"not a RESP2 reply: {line!r}")
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self._read_reply() for _ in range(number)]
        while len(self._input) < number + 2:
            self._receive()
        value, self._input = self._input[:number], self._input[number + 2 :]
        return value.decode(errors="replace")
