//! Replies that acknowledge writes which the AOF has not stored yet.
//!
//! Tracks these replies, and replaces them with errors if the append fails or, with `appendfsync always`, the fsync.
//! Tracking costs one push per write. Every other decision is made only after a failure.
//!
//! Invariants: a reply is tracked only while it is unsent, because its byte range is not valid afterwards. A reply is
//! replaced only just before replies are sent, because until then the client's reply buffer may be temporarily moved
//! out and the disk may recover.
//!
//! Counterpart in C Redis: none. Redis exits on such a failure with `always`, and otherwise sends the replies.

use std::ops::Range;

use nix::errno::Errno;
use redstart_base::errors::reason;
use redstart_base::resp::ReplyBuf;
use redstart_store::aof::journal::AofOffset;
use redstart_store::aof::{Chunk, Reader};
use redstart_store::call::{Args, ClientRef, CmdError};
use redstart_store::command::spec::{DENYOOM, READONLY, WRITE};
use redstart_store::config::AppendFsync;

use crate::Server;
use crate::exec::registry::CommandId;

/// Suffix for the MISCONF error that replaces the reply to a write that could not be persisted. Unlike a rejected
/// command, that write was executed and must not be retried.
const NOT_ON_DISK: &[u8] = b". The write was applied in memory but is not on disk yet. Do not retry it";

/// A reply in a client's buffer that must not be sent if its write cannot be stored.
#[derive(Clone, Copy, Debug)]
pub struct PendingAck {
    pub client: ClientRef,
    pub command_id: CommandId,
    /// Byte range of the reply in the client's reply buffer.
    pub start: usize,
    pub end: usize,
}

/// The tracked replies, in order, each with the AOF offset at which its command's changes start.
#[derive(Debug, Default)]
pub(super) struct PendingAcks(Vec<(PendingAck, AofOffset)>);

impl PendingAcks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Puts the replies of an AOF write batch back in front of the later replies.
    pub fn put_back(&mut self, mut earlier: PendingAcks) {
        earlier.0.append(&mut self.0);
        *self = earlier;
    }
}

impl super::Aof {
    /// Tracks the reply to a write. Call this before the changes that the reply acknowledges are fed to the AOF.
    #[inline(always)]
    pub fn track_ack(&mut self, ack: PendingAck) {
        self.pending_acks.0.push((ack, self.journal.end_offset()));
    }
}

impl Server {
    /// Ends the tracking of replies, just before they are sent. After a disk error, replaces them with errors.
    pub(super) fn resolve_pending_acks(&mut self) {
        let aof = &self.persistence.aof;
        let error = aof.error().filter(|_| aof.rejects_writes(self.replication.is_replica()));
        // An fsync of a deleted file succeeds, but does not give what `always` promises.
        let is_in_vain = aof.has_lost_files() && self.config.appendfsync == AppendFsync::Always;
        match error.or(is_in_vain.then_some(Errno::ENOENT)) {
            Some(errno) => self.fail_pending_acks(errno),
            None => self.persistence.aof.pending_acks.clear(),
        }
    }

    #[cold]
    fn fail_pending_acks(&mut self, errno: Errno) {
        let mut failed = Vec::new();
        let acks = std::mem::take(&mut self.persistence.aof.pending_acks).0;
        for (at, &(ack, offset)) in acks.iter().enumerate() {
            let Some(client) = self.clients.find(ack.client) else { continue };
            // The replies of a broken connection are discarded without waiting for the disk.
            let is_unsent =
                !client.discards_replies() && ack.start >= client.reply.sent && ack.end <= client.reply.len();
            let (is_executing, has_string) = (client.executing, is_unsent && has_string(&client.reply, &ack));
            let end = acks.get(at + 1).map_or(self.persistence.aof.end_offset(), |next| next.1);
            if !self.must_replace(&ack, offset) {
                continue;
            }
            if is_executing {
                // A running command has taken the reply buffer, so nothing is sent to this client yet.
                self.persistence.aof.pending_acks.0.push((ack, offset));
            } else if is_unsent && !(has_string && self.may_deliver_removed_data(&ack, offset..end)) {
                failed.push(ack);
            }
        }
        let refusal = CmdError::MisconfAof(reason(&errno.into()));
        let line = [b"-".as_slice(), &refusal.message(), NOT_ON_DISK, b"\r\n"].concat();
        failed.iter().for_each(|_| self.stats.count_error(&refusal.message()));
        failed.sort_by_key(|ack| (ack.client, ack.start));
        for acks in failed.chunk_by(|a, b| a.client == b.client) {
            let PendingAck { client: client_ref, start, .. } = acks[0];
            let client = &mut self.clients[client_ref.index];
            let (aof, replication) = (self.persistence.aof.held_replies().0, &mut self.replication);
            for held in [aof, &mut replication.lease.held, &mut replication.group.held] {
                held.forget_output_from(client, client_ref.index, start);
            }
            replace_replies(&mut client.reply, acks, &line);
            self.clients.schedule_write(client_ref.index);
        }
    }

    /// Returns true if a disk error affects the reply to a command whose changes start at `offset`.
    fn must_replace(&self, ack: &PendingAck, offset: AofOffset) -> bool {
        let spec = self.registry.entry(ack.command_id).spec;
        // A blocked client has no reply yet. PFCOUNT is a read, although it updates the value's cached count.
        let acknowledges_write = ack.start < ack.end && !spec.flags.has(READONLY);
        acknowledges_write && !self.persistence.aof.is_durable(AofOffset(offset.0 + 1))
    }

    /// Returns true if a string in a reply may be the only copy of data that its command has removed. An error in its place
    /// would destroy that data, whereas a lost append only makes the server deliver it again after a crash.
    fn may_deliver_removed_data(&self, ack: &PendingAck, changes: Range<AofOffset>) -> bool {
        let spec = self.registry.entry(ack.command_id).spec;
        match () {
            // `always` promises that no reply at all describes a change that a crash could undo.
            () if self.config.appendfsync == AppendFsync::Always => false,
            // A command that is rejected above `maxmemory` adds data. Only these two also return what they overwrite.
            () if spec.flags.has(WRITE) => !spec.flags.has(DENYOOM) || matches!(spec.name, "set" | "getset"),
            () => self.unwritten_changes_remove_data(changes).unwrap_or(true),
        }
    }

    /// Returns true if a transaction or script has removed data. Returns `None` if the AOF buffer no longer holds its
    /// changes. A pop can be propagated as any removal, such as SREM or DEL.
    fn unwritten_changes_remove_data(&self, changes: Range<AofOffset>) -> Option<bool> {
        let journal = &self.persistence.aof.journal;
        let index = |offset: AofOffset| offset.0.checked_sub(journal.written_offset().0).map(|at| at as usize);
        let mut reader = Reader::new(journal.buffer().get(index(changes.start)?..index(changes.end)?)?, 0);
        loop {
            let commands = match reader.next().ok()? {
                Chunk::Commands(commands) => commands,
                Chunk::Annotation(_) => continue,
                Chunk::End => return Some(false),
            };
            if (0..commands.len()).any(|i| removes_data(Args::new(commands.buf(), commands.spans(i)))) {
                return Some(true);
            }
        }
    }
}

/// Returns true for a propagated command that removes keys or elements, or that delivers the entries of a stream.
fn removes_data(args: Args<'_>) -> bool {
    const PARTS: [&str; 9] = ["pop", "del", "unlink", "flush", "rem", "trim", "clear", "forget", "xclaim"];
    match String::from_utf8_lossy(args.get(0)).to_ascii_lowercase().as_str() {
        // The element stays in the destination list.
        "rpoplpush" => false,
        // This includes SETID, as which XREADGROUP with NOACK is propagated.
        "xgroup" => !args.is(1, "CREATE") && !args.is(1, "CREATECONSUMER"),
        name => PARTS.iter().any(|part| name.contains(part)),
    }
}

fn has_string(reply: &ReplyBuf, ack: &PendingAck) -> bool {
    // Up to the first bulk string, each line starts with the type of a value.
    let bytes = Vec::from_iter(reply.slices(ack.start..ack.end)).concat();
    bytes.split(|&byte| byte == b'\n').any(|line| matches!(line, [b'$' | b'=', b'0'..=b'9', ..]))
}

/// Replaces each of the replies `acks`, which are in order, with `line`.
fn replace_replies(reply: &mut ReplyBuf, acks: &[PendingAck], line: &[u8]) {
    let first = acks[0].start;
    let (old, mut copied) = (reply.split_off(first), 0);
    for ack in acks {
        reply.raw(&old[copied..ack.start - first]);
        reply.raw(line);
        copied = ack.end - first;
    }
    reply.raw(&old[copied..]);
}
