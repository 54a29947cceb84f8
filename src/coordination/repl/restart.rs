//! [`RestartCheck`]: keeps a master that has crashed from overwriting a replica with newer data, outside a cluster.
//!
//! A replica that has lost its link describes its data in the next handshake, as a [`Claim`]. If that data is newer than
//! what the master has loaded, the master is *behind*, and serves nothing. Sentinels then consider it down and replace it.
//! Without sentinels, or if they do not act, the master copies the data back from the best replica.
//!
//! ```text
//! Open ──a replica is ahead──> Behind <──> copying back
//!   └────────────────────────────┴─────────────┴──> Closed    a time limit, a completed sync, or REPLICAOF NO ONE
//! ```
//!
//! Invariants: every state has a time limit. A start that an operator has evidently chosen is `Closed` at once.
//!
//! Counterpart in C Redis: none. A restarted master always overwrites its replicas.

mod claim;

use std::collections::{BTreeMap, VecDeque};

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
/// The reply to PSYNC after which the replica sends a full sync to the master, over the same connection.
pub const COPY_BACK_LINE: &[u8] = b"+COPYBACK\r\n";
/// A replica that has not repeated its claim for this long no longer keeps the master from using another one.
const SILENCE_MS: i64 = 3 * RECONNECT_MS;
/// How long a failover may still lead to a promotion once the master answers PING again. An election takes up to 10 s.
const GRACE_MS: i64 = 15_000;
/// How long sentinels may take to demote the master after they have promoted a replica.
const DEMOTION_MS: i64 = 30_000;
const MAX_FAILED_COPIES: u32 = 3;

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
            Loaded::Snapshot { .. } if claim.has_diverged => false,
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
    /// Copy the data of this replica. Then call `close` or `on_copy_failed`.
    CopyBack,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    /// The master serves, and no replica has been ahead so far.
    Open {
        since: Millis,
        has_admitted: bool,
    },
    Behind(Behind),
}

#[derive(Debug)]
struct Behind {
    since: Millis,
    /// True if sentinels can promote a replica that is ahead.
    is_watched: bool,
    /// When the master stopped asking sentinels for a failover.
    grace_since: Option<Millis>,
    /// The replicas that sentinels can promote, and when each has last made its claim.
    candidates: BTreeMap<String, Millis>,
    /// The claim with the newest data, and when it was last made.
    best: (Claim, Millis),
    best_name: String,
    is_copying: bool,
    failed_copies: u32,
}

impl Behind {
    /// Makes the master answer PING in a way that sentinels accept, so that they begin no further failover.
    fn begin_grace(&mut self, now: Millis) {
        if std::mem::take(&mut self.is_watched) {
            self.grace_since = Some(now);
        }
    }

    /// Returns true while sentinels may promote a replica, or may have done so. The master would then lose its writes.
    fn may_be_replaced(&self, now: Millis) -> bool {
        self.is_watched
            || self.grace_since.is_some_and(|since| {
                // A promoted replica makes no more claims.
                let is_one_silent = self.candidates.values().any(|at| now.since(*at) > SILENCE_MS);
                now.since(since) <= if is_one_silent { GRACE_MS + DEMOTION_MS } else { GRACE_MS }
            })
    }

    /// Records the claim of a replica that is ahead. Returns true if the master should copy from that replica now.
    fn on_claim(&mut self, now: Millis, claim: Claim, name: &str) -> bool {
        let (best, heard_at) = self.best;
        let is_best = match claim.id == best.id {
            _ if claim.has_diverged != best.has_diverged => best.has_diverged,
            true => claim.offset >= best.offset,
            false => now.plus(-claim.age_ms) > heard_at.plus(-best.age_ms),
        };
        if !is_best && now.since(heard_at) <= SILENCE_MS {
            return false;
        }
        (self.best, self.best_name) = ((claim, now), name.to_owned());
        // Every running replica gets the time to make its claim.
        !self.may_be_replaced(now) && !self.is_copying && now.since(self.since) >= RECONNECT_MS
    }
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
        RestartCheck {
            state: State::Open { since: now, has_admitted: false },
            loaded: Some(loaded),
            ..RestartCheck::default()
        }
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

    /// Returns the loaded data while the check is open and no replica has synced from this master.
    pub fn unconfirmed(&self) -> Option<Loaded> {
        self.loaded.filter(|_| matches!(self.state, State::Open { has_admitted: false, .. }))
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
        match &mut self.state {
            // By now, the writes since the start may be worth more than those that a replica has kept.
            State::Open { since, .. } if now.since(*since) > limit_ms => self.close(),
            State::Behind(behind) if behind.is_watched && now.since(behind.since) > limit_ms => {
                behind.begin_grace(now);
                self.log.push_back(LogLine::warning("No sentinel has replaced this master within repl-timeout."));
            }
            State::Behind(behind) if behind.may_be_replaced(now) => {}
            // The link that carries a copy has its own timeout.
            State::Behind(behind) if !behind.is_copying && now.since(behind.best.1) > limit_ms.max(SILENCE_MS) => {
                self.give_up("no replica with newer data has connected within repl-timeout");
            }
            _ => {}
        }
    }

    pub fn on_copy_failed(&mut self, now: Millis) {
        let State::Behind(behind) = &mut self.state else { return };
        (behind.is_copying, behind.best.1) = (false, now);
        behind.failed_copies += 1;
        if behind.failed_copies >= MAX_FAILED_COPIES {
            self.give_up("it has repeatedly failed to copy the newer data");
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
        let is_candidate = claim.is_some_and(|claim| claim.is_watched);
        if let State::Behind(behind) = &mut self.state {
            if is_candidate {
                behind.candidates.insert(name.to_owned(), now);
            } else {
                behind.candidates.remove(name);
            }
        }
        match (&mut self.state, claim.filter(is_ahead)) {
            (State::Open { .. }, Some(claim)) => {
                let until = if claim.is_watched { "its sentinels replace it" } else { "it has copied the newer data" };
                self.log.push_back(LogLine::warning(format!(
                    "This master has restarted after a crash with older data than its replica {name}. It serves \
                     nothing until {until}. To discard the newer data instead, run REPLICAOF NO ONE \
                     on this master."
                )));
                let (is_watched, best) = (claim.is_watched, (claim, now));
                self.state = State::Behind(Behind {
                    since: now,
                    is_watched,
                    grace_since: None,
                    candidates: is_candidate.then(|| (name.to_owned(), now)).into_iter().collect(),
                    best,
                    best_name: name.to_owned(),
                    is_copying: false,
                    failed_copies: 0,
                });
                Verdict::Refuse
            }
            (State::Behind(behind), Some(claim)) => {
                behind.is_watched |= claim.is_watched && now.since(behind.since) < RECONNECT_MS;
                if !behind.on_claim(now, claim, name) {
                    return Verdict::Refuse;
                }
                behind.is_copying = true;
                self.log.push_back(LogLine::warning(format!("Copying the newer data back from the replica {name}.")));
                Verdict::CopyBack
            }
            (State::Behind(behind), None) => {
                // By then, any other replica that is ahead would have taken the place of the best one.
                let is_last = now.since(behind.best.1) > SILENCE_MS + RECONNECT_MS;
                if behind.is_copying || behind.best_name != name || !is_last {
                    return Verdict::Refuse;
                }
                behind.begin_grace(now);
                if behind.may_be_replaced(now) {
                    return Verdict::Refuse;
                }
                self.give_up("the replica with the newer data has restarted");
                Verdict::Admit
            }
            (State::Open { has_admitted, .. }, None) => {
                *has_admitted = true;
                Verdict::Admit
            }
            (State::Closed, _) => Verdict::Admit,
        }
    }
}

#[cfg(test)]
mod tests;
