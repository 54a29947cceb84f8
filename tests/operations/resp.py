"""A minimal blocking RESP2 client."""

import socket
from typing import NamedTuple, TypeAlias

Reply: TypeAlias = "str | int | list[Reply] | None"


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class ReplyError(Exception):
    """The server answered with an error."""


class Connection:
    """Connects on demand. After an OSError the command may or may not have run, and the next call reconnects."""

    def __init__(self, address: Address, timeout: float) -> None:
        self.address = address
        self._timeout = timeout
        self._socket: socket.socket | None = None
        self._input = b""

    def close(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket = None
        self._input = b""

    def call(self, *arguments: str | int) -> Reply:
        encoded = [str(argument).encode() for argument in arguments]
        request = b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in encoded)
        try:
            if not self._socket:
                self._socket = socket.socket()
                self._socket.settimeout(self._timeout)
                self._socket.connect(self.address)
            self._socket.sendall(request)
            return self._read_reply()
        except OSError:
            self.close()
            raise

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
