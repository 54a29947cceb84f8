//! The full sync that a replica requests by itself after it has skipped a command.
//!
//! Invariants: the position for a partial resync is kept, so a replica that cannot load the snapshot continues to
//! follow its master. It then requests no further full sync.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;

use super::MasterLink;

/// How long the master must have sent no command that the replica skips. Each full sync quadruples the wait.
const FIRST_WAIT_MS: i64 = 60_000;
const MAX_WAIT_MS: i64 = 24 * 3_600_000;

/// Whether a full sync can replace a skipped command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    FullSync,
    /// The command may have created a value that this server cannot load from a snapshot either.
    Unknown,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repair {
    /// The time of the last skipped command or request for a full sync, whichever is later.
    quiet_since: Option<Millis>,
    attempts: u32,
    /// True if the master's snapshot has failed to load, or is likely to.
    pub is_futile: bool,
    /// True if the current connection asks for a full sync.
    pub is_requested: bool,
}

impl MasterLink {
    /// Records that a command from the master was skipped. Returns true if the data was complete until now.
    pub fn on_skipped(&mut self, now: Millis, remedy: Remedy) -> bool {
        let is_first = self.skipped_at.is_none();
        self.skipped_at = self.skipped_at.or(self.offset());
        self.repair.quiet_since = Some(now);
        self.repair.is_futile |= remedy == Remedy::Unknown;
        is_first
    }

    /// Reconnects for a full sync if one is due. The caller must not have data that only this replica holds.
    pub fn repair_if_due(&mut self, now: Millis) {
        let Repair { quiet_since, attempts, is_futile, .. } = self.repair;
        let wait = (FIRST_WAIT_MS << (2 * attempts.min(8))).min(MAX_WAIT_MS);
        let is_due = self.skipped_at.is_some() && quiet_since.is_some_and(|since| now.since(since) >= wait);
        if is_due && !is_futile && self.is_online() {
            self.warning("Requesting a full sync, because this replica has skipped a command from its master.");
            self.reconnect(now);
            self.repair = Repair { quiet_since: Some(now), attempts: attempts + 1, is_futile, is_requested: true };
        }
    }
}
