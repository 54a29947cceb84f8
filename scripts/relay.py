"""Forwards TCP connections on the loopback interface with a delay, in place of a slow network."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TypeAlias

from server_harness import HOST

# Received data, with the time at which it is due at the other side. Empty data stands for the end of the connection.
Pieces: TypeAlias = "queue.Queue[tuple[float, bytes]]"


def in_background(function: Callable[[], None]) -> None:
    """Runs `function` in a thread, which ends silently when one of its connections fails."""

    def run() -> None:
        with contextlib.suppress(OSError):
            function()

    threading.Thread(target=run, daemon=True).start()


@dataclass(frozen=True)
class Relay:
    """The delay of each direction in seconds, and a function that may change the data."""

    request_delay: float
    reply_delay: float
    rewrite: Callable[[bytes], bytes] = bytes

    def forward(self, stack: contextlib.ExitStack, port: int, target: int) -> None:
        """Forwards the connections to `port` to the port `target`, until `stack` is closed."""
        in_background(partial(self._accept, stack.enter_context(socket.create_server((HOST, port))), target))

    def _accept(self, listener: socket.socket, target: int) -> None:
        while True:
            near = listener.accept()[0]
            try:
                far = socket.create_connection((HOST, target))
            except ConnectionError:
                near.close()
                continue
            for origin, destination, delay in (near, far, self.request_delay), (far, near, self.reply_delay):
                destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                pieces: Pieces = queue.Queue()
                in_background(partial(self._receive, origin, pieces, delay))
                in_background(partial(self._deliver, destination, pieces))

    def _receive(self, origin: socket.socket, pieces: Pieces, delay: float) -> None:
        with contextlib.suppress(OSError):
            while data := origin.recv(1 << 20):
                pieces.put((time.monotonic() + delay, self.rewrite(data)))
        pieces.put((0, b""))

    def _deliver(self, destination: socket.socket, pieces: Pieces) -> None:
        for due, data in iter(pieces.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            destination.sendall(data)
        destination.shutdown(socket.SHUT_RDWR)
