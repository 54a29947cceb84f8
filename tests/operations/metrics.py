"""Ensures that the nodes of a seed with conf/production.conf serve their metrics."""

from contextlib import closing
from http.client import HTTPConnection, HTTPException

import production_conf

from .nodes import COMMAND_SECONDS, Fleet
from .resp import CLIENT_HOST
from .waiting import require


def require_metrics(fleet: Fleet, seconds: float) -> None:
    """Waits until each running node that has `metrics-port` answers a scrape."""
    port = int(production_conf.settings()["metrics-port"])

    def obstacle() -> str | None:
        for node in (node for node in fleet.running() if node.includes_production_conf):
            try:
                with closing(HTTPConnection(node.address.host, port, COMMAND_SECONDS, (CLIENT_HOST, 0))) as connection:
                    connection.request("GET", "/metrics")
                    if b"\nredis_cluster_" not in connection.getresponse().read():
                        return f"{node} reports no cluster metrics"
            except (OSError, HTTPException) as error:
                return f"{node} does not answer a scrape: {error}"
        return None

    require(seconds, obstacle)
