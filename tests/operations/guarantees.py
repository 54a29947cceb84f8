"""The rows in the manual's sections "What can be lost" that allow a loss in a test."""

from enum import Enum


class Reason(Enum):
    """Why a loss is not a fault. Any other loss needs a fix, not a row."""

    # A setting or a command of the administrator accepts the loss.
    ASKED_FOR = "asked for"
    # The loss follows from asynchronous replication, a protocol of Redis, or a disk that fails.
    UNAVOIDABLE = "unavoidable"
    THREE_FAILURES = "three independent failures"


class Row(Enum):
    """Each member has the beginning of the condition of exactly one row."""

    NO_AOF = (Reason.ASKED_FOR, "A server without an AOF is killed")
    NO_PERSISTENCE = (Reason.ASKED_FOR, "You stop a server that has neither save points nor an AOF")
    POWER_EVERYSEC = (Reason.ASKED_FOR, "The power fails with `appendfsync everysec`")
    POWER_DURING_REWRITE = (Reason.ASKED_FOR, "The power fails before a rewrite has fsynced the previous INCR file")
    FSYNC_FAILED = (Reason.UNAVOIDABLE, "An AOF fsync fails")
    POP_WITHOUT_APPEND = (Reason.UNAVOIDABLE, "The AOF append fails for a [pop")
    REPLICA_CANNOT_WRITE = (Reason.UNAVOIDABLE, "A replica cannot write to its disk")
    BACKUP_RESTORED = (Reason.ASKED_FOR, "You restore a backup or an earlier point in time")

    NO_REPLICA_RETURNS = (Reason.ASKED_FOR, "Outside a cluster, the master restarts empty or from old files")
    WRITES_BEFORE_REPLICA_RETURNS = (Reason.ASKED_FOR, "A crashed master accepts writes before a replica with newer data")
    TWO_MASTERS = (Reason.ASKED_FOR, "The old master still accepts writes after a promotion")

    SENTINEL_MASTER_FAILS = (Reason.UNAVOIDABLE, "The master fails")
    SENTINEL_SPLIT_BRAIN = (Reason.ASKED_FOR, "A paused or partitioned master is replaced")
    SENTINEL_FAILOVER_OF_DOWN_MASTER = (Reason.ASKED_FOR, "You run `SENTINEL FAILOVER` while the master is down")
    SENTINEL_OF_REDIS = (Reason.UNAVOIDABLE, "A Redis sentinel runs the planned failover")

    GROUP_LOSES_WRITE = (Reason.UNAVOIDABLE, "All K + 1 servers that have a write lose it")

    CLUSTER_MASTER_FAILS = (Reason.UNAVOIDABLE, "A master fails with writes that the promoted replica lacks")
    CLUSTER_MASTER_CUT_OFF = (Reason.UNAVOIDABLE, "A master is cut off by the network and replaced")
    CLUSTER_FORCED_FAILOVER = (Reason.ASKED_FOR, "You run `CLUSTER FAILOVER FORCE` or `TAKEOVER`")
    CLUSTER_HIDDEN_FAILOVER = (Reason.THREE_FAILURES, "Only the masters vote, and a third master has failed over")
    CLUSTER_FORGOTTEN_PROMOTION = (Reason.THREE_FAILURES, "The winner of an election crashes before it has stored its role")
    CLUSTER_ON_BLOCKING_DISKS = (Reason.THREE_FAILURES, "With two masters, a node fails while very slow disks")
    CLUSTER_MIGRATE_INTERRUPTED = (Reason.UNAVOIDABLE, "`MIGRATE` fails after the target has stored a key")

    def __init__(self, reason: Reason, condition: str) -> None:
        self.reason = reason
        self.condition = condition

    def __str__(self) -> str:
        return f"'{self.condition}' ({self.reason.value})"


class AllowedDamage(Exception):
    """The deployment needs an administrator, as a row allows. The seed ends here without a failure."""

    def __init__(self, row: Row) -> None:
        super().__init__(row.condition)
        self.row = row
