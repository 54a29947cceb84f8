//! [`Ids`]: the replication ids, and the master's decision between a partial and a full resync.
//!
//! Also defines the replication fields of an RDB file ([`RdbReplInfo`]) and how they are applied at startup.
//!
//! Invariants: two servers with the same id and offset have the same dataset. A server takes a new id before it accepts
//! writes of its own. The second id identifies the history before that point, up to `second_offset`.
//!
//! Two ids are needed because a promoted replica has the old master's history up to its own offset, and then diverges
//! under a new id. The other replicas, and the old master if it returns, know only the old id. They may resync
//! partially only from an offset within the shared history: later bytes under the old id are writes that the promoted
//! replica never received.
//!
//! ```text
//!        old master  aaaa ────────────┬─────── (lost)
//!        promoted    aaaa ────────────┴ bbbb ────────>      id bbbb, id2 aaaa up to here
//! ```
//!
//! A replica that has changed its own data has *diverged*: it keeps its master's id to follow the stream, but gives each
//! full sync of its own replicas a *private id*. Only that replica continues from a private id, and only until its
//! dataset is replaced.
//!
//! Counterpart in C Redis: `masterTryPartialResynchronization`, `shiftReplicationId`, `changeReplicationId`,
//! `rdbPopulateSaveInfo`, the end of `loadDataFromDisk`.

use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_base::rng::Rng;

use super::{Backlog, LogLine};

/// The private ids of one dataset share this many leading digits, so that only the latest id needs to be stored.
const PRIVATE_PREFIX_LEN: usize = 24;

/// The replication ids: `master_replid`, and `master_replid2` with `second_repl_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    pub id: RunId,
    second: Option<SecondId>,
    /// The second id that this master had before its restart, and the offset up to which it is valid. A replica still
    /// has it if the master stopped right after its promotion.
    third: Option<(RunId, u64)>,
    /// True if this replica's dataset differs from the history of `id`.
    has_diverged: bool,
    /// The private id of the latest full sync that this replica has served since it diverged.
    private: Option<RunId>,
    /// True if a replica has begun a sync under `id`.
    has_served: bool,
}

/// The previous replication id, and the offset up to which it is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SecondId {
    id: RunId,
    /// The replication offset that this server had reached under the previous id.
    offset: u64,
    has_diverged: bool,
    /// The result of [`Ids::complete_position`] at the shutdown that ended the previous id.
    complete: Option<(RunId, u64)>,
}

impl Ids {
    pub fn new(id: RunId) -> Ids {
        Ids { id, second: None, third: None, has_diverged: false, private: None, has_served: false }
    }

    /// Returns `master_replid2`, which is forty zeros if there is no second id.
    pub fn second_id(&self) -> RunId {
        self.second.map_or(RunId::ZERO, |second| second.id)
    }

    /// Returns `second_repl_offset`: the number of the first stream byte that `master_replid2` does not cover, or -1. A
    /// PSYNC for exactly this byte is still valid, because the replica has only earlier bytes.
    pub fn second_offset(&self) -> i64 {
        self.second.map_or(-1, |second| byte_number(second.offset))
    }

    /// Records that the dataset differs from the history of `id` by changes that the stream does not contain.
    pub fn mark_diverged(&mut self, id: RunId) {
        self.has_diverged |= id == self.id;
        self.second.iter_mut().for_each(|second| second.has_diverged |= id == second.id);
    }

    /// Returns true if `id` is one of the two ids, and the dataset differs from its history.
    pub fn has_diverged_from(&self, id: RunId) -> bool {
        id == self.id && self.has_diverged || self.second.is_some_and(|second| second.id == id && second.has_diverged)
    }

    /// Chooses the id of a full sync that begins now. Two syncs of a diverged replica may hold different data at the
    /// same offset, so each gets its own id.
    pub fn begin_full_sync(&mut self, rng: &mut Rng) {
        if self.has_diverged {
            let mut digits = *RunId::random(rng).as_bytes();
            if let Some(previous) = self.private {
                digits[..PRIVATE_PREFIX_LEN].copy_from_slice(&previous.as_bytes()[..PRIVATE_PREFIX_LEN]);
            }
            self.private = RunId::parse(&digits);
        }
    }

    /// Returns the id under which replicas receive the latest full sync.
    pub fn full_sync_id(&self) -> RunId {
        self.private.unwrap_or(self.id)
    }

    /// Returns `requested` if it is a private id of the present dataset.
    fn find_private(&self, requested: &[u8]) -> Option<RunId> {
        let latest = self.private?;
        RunId::parse(requested).filter(|id| id.as_bytes().starts_with(&latest.as_bytes()[..PRIVATE_PREFIX_LEN]))
    }

    /// Sets a new replication id and clears `master_replid2`, so that no replica can resync partially under an old id.
    /// Used when the backlog is created or freed.
    pub fn change(&mut self, new: RunId) {
        *self = Ids::new(new);
    }

    /// Switches to a new replication id when this replica is promoted. The old id becomes `master_replid2`, valid up to
    /// `offset` unless this replica has diverged. Returns the log line.
    pub fn shift(&mut self, new: RunId, offset: u64) -> LogLine {
        let second = Some(SecondId { id: self.id, offset, has_diverged: self.has_diverged, complete: None });
        *self = Ids { second, ..Ids::new(new) };
        LogLine::warning(format!(
            "Setting secondary replication ID to {}, which ends at offset {}. The new ID is {}",
            self.second_id(),
            self.second_offset(),
            self.id
        ))
    }

    /// Switches to a new replication id. The old id becomes `master_replid2`, valid up to `offset`. Used on a replica
    /// whose newly promoted master replies `+CONTINUE` with a new id.
    pub fn rotate(&mut self, new: RunId, offset: u64) {
        self.second = Some(SecondId { id: self.id, offset, has_diverged: false, complete: None });
        self.id = new;
    }

    /// Adopts the master's replication id and clears `master_replid2`, after a full sync.
    pub fn adopt(&mut self, master: RunId) {
        *self = Ids::new(master);
    }

    /// Makes the replication id saved in the RDB file `master_replid2` when a master restarts. Writes made after the
    /// snapshot are lost, so `master_replid` must be new. Replicas that were not ahead of the snapshot can still resync
    /// partially.
    pub fn resume_as_master(&mut self, saved: &RdbReplInfo) {
        self.second = Some(SecondId { id: saved.id, offset: saved.offset, has_diverged: false, complete: None });
    }

    /// Returns the second id and its last offset, if a replica at that position has the writes up to `last_write`.
    pub fn second_with_all_writes(&self, last_write: u64) -> Option<(RunId, u64)> {
        self.second.filter(|it| it.offset >= last_write && !it.has_diverged).map(|it| (it.id, it.offset))
    }

    /// Restores the result of `second_with_all_writes` after a restart.
    pub fn set_third(&mut self, third: Option<(RunId, u64)>) {
        self.third = third;
    }

    /// Records that a replica may have the current id.
    pub fn mark_served(&mut self) {
        self.has_served = true;
    }

    /// Returns the offset of the last write, and an earlier id under which a replica can have reached it. `last_write`
    /// is that offset according to the backlog, which knows only the stream of this run.
    pub fn final_position(&self, last_write: u64) -> (Option<RunId>, u64) {
        let Some((second, _)) = self.second_with_all_writes(last_write) else { return (None, last_write) };
        let (id, offset) = self.second.and_then(|it| it.complete).unwrap_or((second, last_write));
        (Some(id), offset)
    }

    /// Returns the position from which a replica has every write. Each restart changes the id, so a run without writes
    /// and replicas passes on the position that it has inherited.
    pub fn complete_position(&self, last_write: u64) -> (RunId, u64) {
        let (earlier, offset) = self.final_position(last_write);
        (earlier.filter(|_| !self.has_served).unwrap_or(self.id), offset)
    }

    /// Restores the result of `complete_position` after a master's restart.
    pub fn set_complete_position(&mut self, position: Option<(RunId, u64)>) {
        self.second.iter_mut().for_each(|second| second.complete = position);
    }
}

/// Returns the 1-based number, as used by PSYNC, of the byte that follows `offset`.
pub(crate) fn byte_number(offset: u64) -> i64 {
    i64::try_from(offset).map_or(i64::MAX, |offset| offset.saturating_add(1))
}

/// The arguments of `PSYNC id byte`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    pub id: &'a [u8],
    /// The 1-based number of the first byte requested; -1 with the id `?`.
    pub byte: i64,
}

/// The master's response to a PSYNC request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Partial resync: send everything after the offset `from`, currently `bytes` bytes. They may begin with
    /// [`Backlog::padding_from`].
    Continue {
        from: u64,
        bytes: u64,
        by: Match,
    },
    FullResync(FullResyncReason),
}

/// The id that a PSYNC request has matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    Current,
    Second,
    Private(RunId),
}

impl Match {
    /// Returns the id for `+CONTINUE`, which the replica adopts.
    pub fn continued_id(self, ids: &Ids) -> RunId {
        match self {
            Match::Current | Match::Second => ids.id,
            Match::Private(id) => id,
        }
    }
}

/// Why a replica needs a full resync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FullResyncReason {
    /// The replica requested it with `PSYNC ? -1`.
    Requested,
    /// The requested id matches neither replication id.
    UnknownId { requested: Vec<u8>, id: RunId, second_id: RunId },
    /// The request matches `master_replid2`, but the replica has writes under that id that this server never received.
    BeyondSecond { byte: i64, limit: i64 },
    /// The request matches `master_replid2`, but this server made changes of its own under that id.
    Diverged,
    /// The id matches, but the offset is outside the backlog.
    NotInBacklog { byte: i64, ahead: bool },
}

/// Decides between a partial and a full resync. As in Redis 7.0, checks the id first and then the backlog range.
pub fn decide(request: &Request<'_>, ids: &Ids, backlog: &Backlog) -> Decision {
    let by = match match_id(request, ids) {
        Ok(by) => by,
        Err(reason) => return Decision::FullResync(reason),
    };
    // A replica that requests byte N has the first N-1 bytes.
    let can_continue = |from: &u64| backlog.can_continue_from(*from) || backlog.padding_from(*from).is_some();
    match u64::try_from(request.byte.saturating_sub(1)).ok().filter(can_continue) {
        Some(from) => Decision::Continue { from, bytes: backlog.offset() - from, by },
        None => Decision::FullResync(FullResyncReason::NotInBacklog {
            byte: request.byte,
            ahead: request.byte > i64::try_from(backlog.offset()).unwrap_or(i64::MAX),
        }),
    }
}

fn match_id(request: &Request<'_>, ids: &Ids) -> Result<Match, FullResyncReason> {
    if request.id.eq_ignore_ascii_case(ids.id.as_bytes()) {
        return Ok(Match::Current);
    }
    if let Some(id) = ids.find_private(request.id) {
        return Ok(Match::Private(id));
    }
    let second = request.id.eq_ignore_ascii_case(ids.second_id().as_bytes());
    if second && ids.second.is_some_and(|second| second.has_diverged) {
        return Err(FullResyncReason::Diverged);
    }
    let is_within = |(id, offset): (RunId, u64)| {
        request.id.eq_ignore_ascii_case(id.as_bytes()) && request.byte <= byte_number(offset)
    };
    if second && request.byte <= ids.second_offset() || ids.third.is_some_and(is_within) {
        return Ok(Match::Second);
    }
    Err(if request.id.first() == Some(&b'?') {
        FullResyncReason::Requested
    } else if second {
        FullResyncReason::BeyondSecond { byte: request.byte, limit: ids.second_offset() }
    } else {
        FullResyncReason::UnknownId { requested: request.id.to_vec(), id: ids.id, second_id: ids.second_id() }
    })
}

impl Decision {
    /// Returns the log lines for this decision. `replica` is the replica's `host:port`.
    pub fn log(&self, request: &Request<'_>, replica: &str) -> Vec<LogLine> {
        match self {
            Decision::Continue { bytes, .. } => vec![LogLine::notice(format!(
                "Partial resynchronization request from {replica} accepted: it gets {bytes} bytes from the backlog, \
                 beginning at offset {}.",
                request.byte
            ))],
            Decision::FullResync(reason) => reason.log(replica),
        }
    }

    /// Returns true if this counts toward `sync_partial_err`: a full resync that the replica did not request.
    pub fn is_failed_partial(&self) -> bool {
        matches!(self, Decision::FullResync(reason) if *reason != FullResyncReason::Requested)
    }
}

impl FullResyncReason {
    pub(crate) fn log(&self, replica: &str) -> Vec<LogLine> {
        const NOT_ACCEPTED: &str = "Partial resynchronization not accepted:";
        match self {
            FullResyncReason::Requested => vec![LogLine::notice(format!("Full resync requested by replica {replica}"))],
            FullResyncReason::UnknownId { requested, id, second_id } => vec![LogLine::notice(format!(
                "{NOT_ACCEPTED} Replication ID mismatch (Replica asked for '{}', my replication IDs are '{}' and '{}')",
                requested.escape_ascii(),
                id,
                second_id
            ))],
            FullResyncReason::BeyondSecond { byte, limit } => vec![LogLine::notice(format!(
                "{NOT_ACCEPTED} The replica asked for offset {byte} of the previous replication ID, which ends at \
                 {limit}"
            ))],
            FullResyncReason::Diverged => {
                vec![LogLine::notice(format!("{NOT_ACCEPTED} This server changed its data while it was a replica"))]
            }
            FullResyncReason::NotInBacklog { byte, ahead } => {
                let mut lines = vec![LogLine::notice(format!(
                    "Unable to partial resync with replica {replica} for lack of backlog: it needs offset {byte}."
                ))];
                if *ahead {
                    lines.push(LogLine::warning(format!(
                        "Replica {replica} asked for an offset that this master has not reached."
                    )));
                }
                lines
            }
        }
    }
}

/// Returns the `+CONTINUE` reply to PSYNC. Only replicas with the `psync2` capability expect an id.
pub fn continue_line(id: RunId, psync2: bool) -> String {
    if psync2 { format!("+CONTINUE {id}\r\n") } else { "+CONTINUE\r\n".to_string() }
}

/// Returns the `+FULLRESYNC` reply, which announces a transfer of the dataset as of `offset`.
pub(crate) fn full_resync_line(id: RunId, offset: u64) -> String {
    format!("+FULLRESYNC {id} {offset}\r\n")
}

/// The replication aux fields of an RDB file: `repl-id`, `repl-offset` and `repl-stream-db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbReplInfo {
    pub id: RunId,
    pub offset: u64,
    /// The database selected in the stream at this offset.
    pub stream_db: u32,
}

/// The server's role, with the state that determines the replication fields of an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplRole {
    /// `selected` is the database of the last SELECT in the replication stream, or `None` if the next write will emit a
    /// SELECT.
    Master { selected: Option<u32> },
    /// `stream_db` is the database that the master's replication stream has selected. It is `None` if the link is down
    /// and no partial resync is possible.
    Replica { stream_db: Option<u32> },
}

impl RdbReplInfo {
    /// Returns the replication fields for an RDB file saved now, or `None` if no partial resync would be possible from
    /// that file.
    pub fn current(ids: &Ids, backlog: &Backlog, role: ReplRole) -> Option<RdbReplInfo> {
        let stream_db = match role {
            ReplRole::Master { .. } if !backlog.is_active() => return None,
            // The next write emits a SELECT anyway, so any database is correct.
            ReplRole::Master { selected } => selected.unwrap_or(0),
            ReplRole::Replica { stream_db } => stream_db?,
        };
        Some(RdbReplInfo { id: ids.id, offset: backlog.offset(), stream_db })
    }

    /// Parses the replication aux fields of an RDB file. Returns `None` unless all three are present and valid. Old
    /// servers wrote -1 as the database, and such a snapshot does not allow a partial resync.
    pub fn parse(id: Option<&[u8]>, offset: Option<&[u8]>, stream_db: Option<&[u8]>) -> Option<RdbReplInfo> {
        Some(RdbReplInfo {
            id: RunId::parse(&id?.to_ascii_lowercase())?,
            offset: num::parse_u64(offset?).filter(|offset| i64::try_from(*offset).is_ok())?,
            stream_db: num::parse_u64(stream_db?).and_then(|db| u32::try_from(db).ok())?,
        })
    }
}

#[cfg(test)]
mod tests;
