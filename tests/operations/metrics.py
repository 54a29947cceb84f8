"""Ensures that the nodes of a seed with conf/production.conf serve their metrics."""

import socket

import production_conf

from .nodes import COMMAND_SECONDS, Fleet
from .waiting import require

PORT = int(production_conf.settings()["metrics-port"])


def _scrape(host: str) -> bytes:
    """Does without `http.client`, whose import would slow down every seed."""
    with socket.socket() as connection:
        connection.settimeout(COMMAND_SECONDS)
        connection.connect((host, PORT))
        connection.sendall(f"GET /metrics HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
        return b"".join(iter(lambda: connection.recv(65536), b""))


def require_metrics(fleet: Fleet, seconds: float) -> None:
    """Waits until each running node that has `metrics-port` answers a scrape."""

    def obstacle() -> str | None:
        for node in (node for node in fleet.running() if node.includes_production_conf):
            try:
                if b"\nredis_" not in _scrape(node.address.host):
                    return f"{node} reports no metrics"
            except OSError as error:
                return f"{node} does not answer a scrape: {error}"
        return None

    require(seconds, obstacle)
