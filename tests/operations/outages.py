"""How long a writer may go without an acknowledged write. Each phase of an action says what kind of outage it may have.

The limits include the clients' own delays: they write every 0.2 s, and give up on a silent server after 0.5 s.
"""

from enum import Enum

from .sentinel_client import TIMEOUT_SECONDS

# A master that restarts with a lease file holds writes this long before it may give up waiting for a lease.
# This is `UNCONFIRMED_MS` in src/coordination/sentinel/lease.rs.
RESTART_HOLD_SECONDS = 1.5


class Outage(Enum):
    # No master is away or hands over.
    NONE = "none"
    # The Sentinel lease expires, and the master continues with the acknowledgements of its replicas.
    LEASE_EXPIRY = "lease expiry"
    # A former master restarts with its lease file, and holds the writes that a sentinel with an outdated file sends to it.
    FENCED_FORMER_MASTER = "fenced former master"
    # A master that misses a replica is fenced until a sentinel has replaced its dead connection.
    FENCED_UNTIL_RECONNECTION = "fenced until reconnection"
    # A running master passes its role or a slot to another server.
    HANDOVER = "handover"
    # The clients must notice that their connections are dead.
    RECONNECTION = "reconnection"
    # A master starts again at once, has just come back, or has just been replaced by the administrator.
    RESTART = "restart"
    # A master is away, and the others must notice that and replace it.
    FAILOVER = "failover"


COMMON_LIMITS = {
    Outage.NONE: 0.5,
    # The master pauses writes for up to 0.4 s before it asks its replicas.
    Outage.LEASE_EXPIRY: 0.7,
    Outage.HANDOVER: 1.0,
    # A client waits in vain for a sentinel, and then for the master.
    Outage.RECONNECTION: 1.5,
    # A restarted master waits up to 2 s for the other nodes.
    Outage.RESTART: 2.5,
}


def cluster_limits(node_timeout: float) -> dict[Outage, float]:
    """A silent master is missed one node timeout after the next ping, which is due every half timeout."""
    return COMMON_LIMITS | {Outage.FAILOVER: 1.5 * node_timeout + 1.0}


def fenced_former_master_limit(client_timeout: float) -> float:
    """A writer waits for the former master once, and then asks the next sentinel, which names the current master."""
    return COMMON_LIMITS[Outage.NONE] + min(RESTART_HOLD_SECONDS, client_timeout)


def fenced_until_reconnection_limit(down_after: float) -> float:
    """A sentinel replaces a connection that is at least 2 s old, once a ping has had no answer for half of `down_after`."""
    ping_period = min(1.0, down_after / 4)
    return COMMON_LIMITS[Outage.NONE] + max(ping_period + down_after / 2, 2.0)


def sentinel_limits(down_after: float) -> dict[Outage, float]:
    """Sentinels ping once a second, and need up to another second to agree and to promote a replica."""
    return COMMON_LIMITS | {
        Outage.FAILOVER: down_after + 2.0,
        Outage.FENCED_FORMER_MASTER: fenced_former_master_limit(TIMEOUT_SECONDS),
        Outage.FENCED_UNTIL_RECONNECTION: fenced_until_reconnection_limit(down_after),
    }
