"""How long a writer may go without an acknowledged write. Each phase of an action says what kind of outage it may have.

The limits include the clients' own delays: they write every 0.2 s, and give up on a silent server after 0.5 s.
"""

from enum import Enum


class Outage(Enum):
    # No master is away or hands over.
    NONE = "none"
    # A running master passes its role or a slot to another server.
    HANDOVER = "handover"
    # A master starts again at once, or has just come back.
    RESTART = "restart"
    # A master is away, and the others must notice that and replace it.
    FAILOVER = "failover"


def cluster_limits(node_timeout: float) -> dict[Outage, float]:
    return {
        Outage.NONE: 1.0,
        Outage.HANDOVER: 2.0,
        Outage.RESTART: 4.0,
        Outage.FAILOVER: 1.5 * node_timeout + 3.0,
    }


def sentinel_limits(down_after: float) -> dict[Outage, float]:
    return {
        Outage.NONE: 1.0,
        Outage.HANDOVER: 2.0,
        Outage.RESTART: 4.0,
        Outage.FAILOVER: down_after + 3.0,
    }
