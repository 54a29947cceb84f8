//! Replication logic without I/O: the backlog, the replication ids, and the state machines of master and replica.
//!
//! [`Backlog`] stores the replication stream. [`Ids`] holds the replication ids and decides on partial resyncs.
//! [`MasterLink`] is a replica's link to its master, [`Replicas`] is a master's view of its replicas, and [`Failover`]
//! implements FAILOVER. `group` has the protocol of `min-replicas-to-ack`. The time is passed in as `now: Millis`. Results are return values or queued actions, which the
//! driver (`server/replication/`) executes in order.
//!
//! Invariants: an *offset* is always a count of stream bytes: offset 0 is before the first byte, and
//! `master_repl_offset` is the total. Only PSYNC and INFO's `first_byte_offset` number the bytes themselves, from 1;
//! the conversion happens where those are parsed and written.
//!
//! Counterpart in C Redis: `replication.c`.

pub mod backlog;
pub mod failover;
pub mod freshness;
pub mod group;
pub mod ids;
pub mod master;
pub mod position;
pub mod replica;
pub mod restart;
pub mod shutdown_record;

use redstart_base::resp::encode;

pub use backlog::Backlog;
pub(crate) use backlog::Cursor;
pub use failover::Failover;
pub use ids::{Ids, RdbReplInfo};
#[cfg(test)]
use master::PeerState;
pub use master::Replicas;
pub use replica::{Action, Consumed, MasterLink, Resume, StreamStart};

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Notice,
    Warning,
}

/// A log line that one of the replication state machines produces and the driver writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    pub level: Level,
    pub text: String,
}

impl LogLine {
    pub(crate) fn debug(text: impl Into<String>) -> LogLine {
        LogLine { level: Level::Debug, text: text.into() }
    }

    pub(crate) fn notice(text: impl Into<String>) -> LogLine {
        LogLine { level: Level::Notice, text: text.into() }
    }

    pub(crate) fn warning(text: impl Into<String>) -> LogLine {
        LogLine { level: Level::Warning, text: text.into() }
    }
}

/// Encodes a command as a RESP request.
pub fn command(args: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    encode::request(&mut out, args.iter().copied());
    out
}

#[cfg(test)]
mod tests;
