//! Propagation of an execution unit's commands to the AOF and to replicas.
//!
//! This is the only place that feeds them. Each has its own stream, in which SELECT is emitted whenever the database
//! changes and the commands of one execution unit are wrapped in MULTI/EXEC.
//!
//! Invariants: an execution unit's commands are propagated before any of its other effects, so both streams have them
//! in execution order.
//!
//! Counterpart in C Redis: `propagatePendingCommands`, `propagateNow`, the start of `feedAppendOnlyFile` and of
//! `replicationFeedSlaves`.

use redstart_base::resp::encode;
use redstart_store::call::DbId;
use redstart_store::call::effects::{PropagationBuffer, Targets};

use crate::Server;
use crate::cluster::slot_migration::export;

/// Whether to wrap multiple propagated commands in MULTI/EXEC so that they are replayed atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrap {
    /// Never wrap the commands in MULTI/EXEC, because they are independent of each other.
    Never,
    IfMultiple,
}

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// The state of one stream of propagated commands: the AOF or the replication stream.
#[derive(Debug, Default)]
pub struct Feed {
    /// The database chosen by the last SELECT in this stream, or `None` if the next command needs a SELECT in any case.
    selected: Option<DbId>,
}

impl Feed {
    /// Forces a SELECT before the next command, because a new replica or AOF file starts here without a selected
    /// database.
    pub fn restart(&mut self) {
        self.selected = None;
    }

    pub fn selected(&self) -> Option<DbId> {
        self.selected
    }

    /// Passes to `out` the encoded commands in `ops` whose targets include `to`.
    #[inline(always)]
    pub fn write(&mut self, ops: &PropagationBuffer, wrap: Wrap, to: Targets, mut out: impl FnMut(&[u8])) {
        let (as_one, mut is_open) = (wrap == Wrap::IfMultiple && ops.len() > 1, false);
        for op in ops.iter().filter(|op| op.to.has(to)) {
            // The first SELECT precedes MULTI, so that it is not part of the transaction.
            self.select(op.db, &mut out);
            if as_one && !std::mem::replace(&mut is_open, true) {
                out(MULTI);
            }
            out(op.bytes);
        }
        if is_open {
            out(EXEC);
        }
    }

    #[inline]
    fn select(&mut self, db: DbId, out: &mut impl FnMut(&[u8])) {
        if self.selected != Some(db) {
            self.selected = Some(db);
            out(&select_command(db));
        }
    }
}

#[cold]
fn select_command(db: DbId) -> Vec<u8> {
    let mut command = Vec::with_capacity(32);
    encode::request(&mut command, [b"SELECT".as_slice(), db.0.to_string().as_bytes()].into_iter());
    command
}

impl Server {
    /// Returns true if commands must be recorded for propagation. A master that uses a write lease from its sentinels
    /// records them even without replicas, because that is how it recognizes the replies that acknowledge writes.
    pub fn propagates(&self) -> bool {
        self.persistence.aof.is_open()
            || self.replication.is_propagating()
            || self.replication.lease.is_on()
            || export::needs_writes(self)
    }

    /// Sends the commands in `ops` to the AOF, replicas and slot exports, and clears `ops`. The commands are dropped if
    /// the server is exiting, because a script ended by SHUTDOWN NOSAVE has made only part of its writes.
    pub fn propagate(&mut self, ops: &mut PropagationBuffer, wrap: Wrap) {
        if ops.is_empty() {
            return;
        }
        if self.event_loop.exit.is_some() {
            ops.clear();
            return;
        }
        if self.replication.is_propagating() {
            self.feed_replicas(ops, wrap);
        }
        if export::needs_writes(self) {
            export::feed(self, ops);
        }
        // The AOF comes last, because it may take a large command out of `ops` instead of copying it.
        if self.persistence.aof.is_open() {
            self.persistence.aof.feed(ops, wrap, self.clock.now(), &self.config);
        }
        ops.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ops(list: &[(u32, Targets, &str)]) -> PropagationBuffer {
        let mut ops = PropagationBuffer::default();
        for (db, to, line) in list {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            ops.push(DbId(*db), *to, words.into_iter());
        }
        ops
    }

    /// Returns the commands written to the stream, one string each.
    fn fed(feed: &mut Feed, ops: &PropagationBuffer, wrap: Wrap) -> Vec<String> {
        let mut out = Vec::new();
        feed.write(ops, wrap, Targets::AOF, |bytes| out.extend_from_slice(bytes));
        let text = String::from_utf8(out).unwrap();
        let words = |command: &str| command.split("\r\n").skip(2).step_by(2).collect::<Vec<_>>().join(" ");
        text.split('*').skip(1).map(|command| words(command).trim_end().to_owned()).collect()
    }

    #[test]
    fn select_is_emitted_once_and_before_multi() {
        let mut feed = Feed::default();
        let one = ops(&[(0, Targets::ALL, "SET a 1")]);
        assert_eq!(fed(&mut feed, &one, Wrap::IfMultiple), ["SELECT 0", "SET a 1"]);
        assert_eq!(fed(&mut feed, &one, Wrap::IfMultiple), ["SET a 1"]);
        let two = ops(&[(1, Targets::ALL, "SET a 1"), (2, Targets::ALL, "DEL b")]);
        assert_eq!(
            fed(&mut feed, &two, Wrap::IfMultiple),
            ["SELECT 1", "MULTI", "SET a 1", "SELECT 2", "DEL b", "EXEC"]
        );
        assert_eq!(fed(&mut feed, &two, Wrap::Never), ["SELECT 1", "SET a 1", "SELECT 2", "DEL b"]);
        feed.restart();
        assert_eq!(fed(&mut feed, &one, Wrap::Never), ["SELECT 0", "SET a 1"]);
    }

    #[test]
    fn replica_only_commands_are_not_written_to_the_aof() {
        let mut feed = Feed::default();
        let replica_only = ops(&[(0, Targets::REPLICAS, "PUBLISH c m")]);
        assert_eq!(fed(&mut feed, &replica_only, Wrap::IfMultiple), [""; 0]);
        assert_eq!(feed.selected(), None);
    }
}
