"""The rows of docs/reference/guarantees.md that allow a loss in a test."""

from enum import Enum
from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent.parent / "docs/reference/guarantees.md"


class Row(Enum):
    """Each value is the beginning of the condition of exactly one row."""

    NO_AOF = "A server without an AOF is killed"
    NO_PERSISTENCE = "You stop a server that has neither save points nor an AOF"
    POWER_EVERYSEC = "The power fails with `appendfsync everysec`"
    POWER_DURING_REWRITE = "The power fails before a rewrite has fsynced the previous INCR file"
    FSYNC_FAILED = "An AOF fsync fails"
    REPLICA_CANNOT_WRITE = "A replica cannot write to its disk"
    BACKUP_RESTORED = "You restore a backup or an earlier point in time"

    MANUAL_PROMOTION = "The master is down, and you promote a replica with"
    NO_REPLICA_RETURNS = "Outside a cluster, the master restarts empty or from old files, and no running replica"
    WRITES_BEFORE_REPLICA_RETURNS = "A crashed master accepts writes before a replica with newer data"
    TWO_MASTERS = "The old master still accepts writes after a promotion"

    SENTINEL_MASTER_FAILS = "The master fails"
    SENTINEL_SPLIT_BRAIN = "A paused or partitioned master is replaced"
    SENTINEL_FAILOVER_OF_DOWN_MASTER = "You run `SENTINEL FAILOVER` while the master is down"
    SENTINEL_OF_REDIS = "A Redis sentinel runs the planned failover"

    GROUP_LOSES_WRITE = "All K + 1 servers that have a write lose it"

    CLUSTER_MASTER_FAILS = "A master fails with writes that the promoted replica lacks"
    CLUSTER_MASTER_CUT_OFF = "A master is cut off by the network and replaced"
    CLUSTER_MIXED_ELECTION = "An elected replica crashes or is cut off before it announces itself"
    CLUSTER_FORCED_FAILOVER = "You run `CLUSTER FAILOVER FORCE` or `TAKEOVER`"
    CLUSTER_HIDDEN_FAILOVER = "Only the masters vote, and a third master has failed over"
    CLUSTER_MIGRATE_INTERRUPTED = "`MIGRATE` fails after the target has stored a key"
    CLUSTER_REPLICAS_RESTARTED = "The replicas have restarted too, and none has synced since"


class AllowedDamage(Exception):
    """The deployment needs an administrator, as a row allows. The seed ends here without a failure."""

    def __init__(self, row: Row) -> None:
        super().__init__(row.value)
        self.row = row


def unmatched_rows() -> list[Row]:
    """Returns the members that match no row of the page, or several."""
    lines = PAGE.read_text().splitlines()
    return [row for row in Row if sum(line.startswith(f"| {row.value}") for line in lines) != 1]
