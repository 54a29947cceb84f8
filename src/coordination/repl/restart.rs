//! [`RestartCheck`]: keeps a master that has crashed from overwriting a replica with newer data, outside a cluster.
//!
//! A replica that has lost its link describes its data in the next handshake, as a [`Claim`]. If that data is newer than
//! what the master has loaded, the master is *behind*, and serves nothing. Sentinels then consider it down and replace it.
//!
//! ```text
//! Open ──a replica is ahead──> Behind
//!   └────────────────────────────┴──> Closed    a time limit, a sync from another master, or REPLICAOF NO ONE
//! ```
//!
//! Invariants: every state has a time limit. A start that an operator has evidently chosen is `Closed` at once.
//!
//! Counterpart in C Redis: none. A restarted master always overwrites its replicas.

mod claim;

use std::collections::VecDeque;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;

use super::LogLine;
pub use claim::Claim;

/// The reply to data commands while the master is behind. Client libraries retry after `LOADING`.
pub const DATA_REFUSAL: &str = "LOADING This master has restarted with older data than one of its replicas";
/// The reply to PING while sentinels are to replace the master. They would accept `LOADING` as a sign of health.
pub const PING_REFUSAL: &str = "BEHIND This master has restarted with older data than one of its replicas";
/// A replica tries to connect at least this often.
pub const RECONNECT_MS: i64 = 1_000;

/// Returns true for the replies to PING of a master that is behind. Its replicas must still present their claims.
pub(super) fn is_ping_refusal(line: &[u8]) -> bool {
    [DATA_REFUSAL, PING_REFUSAL].iter().any(|text| line.strip_prefix(b"-") == Some(text.as_bytes()))
}

/// The data that a master has loaded after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loaded {
    Nothing,
    /// The last snapshot that the server itself has written or loaded.
    Snapshot {
        /// Its replication id and offset.
        position: Option<(RunId, u64)>,
        /// When it was saved, on the steady clock. `None` if the wall clock has been set back since.
        saved_at: Option<Millis>,
    },
}

impl Loaded {
    fn is_older_than(self, claim: &Claim, now: Millis) -> bool {
        match self {
            Loaded::Nothing => claim.has_data,
            Loaded::Snapshot { position: Some((id, offset)), .. } if id == claim.id => claim.offset > offset,
            // Offsets of different ids cannot be compared. The replica may have been cut off since before the save.
            Loaded::Snapshot { saved_at, .. } => saved_at.is_none_or(|at| now.since(at) > claim.age_ms),
        }
    }
}

/// What a master does with a request to sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Admit,
    Refuse,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    /// The master serves, and no replica has been ahead so far.
    Open {
        since: Millis,
    },
    Behind(Behind),
}

#[derive(Debug)]
struct Behind {
    since: Millis,
    /// True if sentinels can promote a replica that is ahead.
    is_watched: bool,
}

#[derive(Debug, Default)]
pub struct RestartCheck {
    state: State,
    loaded: Option<Loaded>,
    /// The replication ids that this process has had. A replica with one of them has its data from this process.
    own_ids: Vec<RunId>,
    log: VecDeque<LogLine>,
}

impl RestartCheck {
    /// Begins the check on a master that has just loaded its data after a crash.
    pub fn open(loaded: Loaded, now: Millis) -> RestartCheck {
        RestartCheck { state: State::Open { since: now }, loaded: Some(loaded), ..RestartCheck::default() }
    }

    /// Ends the check, because the server has synced from a master, or an administrator has put it in charge.
    pub fn close(&mut self) {
        self.state = State::Closed;
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    pub fn is_behind(&self) -> bool {
        matches!(self.state, State::Behind(_))
    }

    /// Returns true if the master is behind, and leaves the recovery to sentinels.
    pub fn awaits_failover(&self) -> bool {
        matches!(&self.state, State::Behind(behind) if behind.is_watched)
    }

    pub fn take_log_line(&mut self) -> Option<LogLine> {
        self.log.pop_front()
    }

    /// Applies the time limits. `id` is the server's replication id as a master, and `limit_ms` is `repl-timeout`.
    pub fn tick(&mut self, now: Millis, id: Option<RunId>, limit_ms: i64) {
        self.own_ids.extend(id.filter(|id| !self.own_ids.contains(id)));
        match &self.state {
            // By now, the writes since the start may be worth more than those that a replica has kept.
            State::Open { since } if now.since(*since) > limit_ms => self.close(),
            State::Behind(behind) if now.since(behind.since) > limit_ms => {
                self.give_up("no sentinel has replaced it within repl-timeout");
            }
            _ => {}
        }
    }

    fn give_up(&mut self, why: &str) {
        self.close();
        self.log.push_back(LogLine::warning(format!(
            "This master now serves its older data, because {why}. A replica with persistence keeps its newer data as \
             its pre-sync copy."
        )));
    }

    /// Decides on a request to sync. `name` is the replica's address, for the log. Call `tick` first.
    pub fn on_sync(&mut self, now: Millis, claim: Option<Claim>, name: &str) -> Verdict {
        let is_ahead = |claim: &Claim| {
            !self.own_ids.contains(&claim.id) && self.loaded.is_some_and(|loaded| loaded.is_older_than(claim, now))
        };
        match (&mut self.state, claim.filter(is_ahead)) {
            (State::Open { .. }, Some(claim)) if claim.is_watched => {
                self.log.push_back(LogLine::warning(format!(
                    "This master has restarted after a crash with older data than its replica {name}. It serves \
                     nothing, so that its sentinels replace it. To discard the newer data instead, run REPLICAOF NO ONE \
                     on this master."
                )));
                self.state = State::Behind(Behind { since: now, is_watched: claim.is_watched });
                Verdict::Refuse
            }
            (State::Behind(_), _) => Verdict::Refuse,
            (State::Closed | State::Open { .. }, _) => Verdict::Admit,
        }
    }
}

#[cfg(test)]
mod tests;
