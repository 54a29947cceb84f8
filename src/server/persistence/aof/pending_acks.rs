//! Replies that acknowledge writes which are not fsynced yet (`appendfsync always`).
//!
//! Tracks these replies, and replaces them with errors if the write or fsync fails.
//!
//! Invariants: a reply is tracked only if its execution unit appended to the AOF. Tracking ends with the event loop
//! iteration in which its batch becomes durable, or when the AOF is disabled. A reply is replaced only just before
//! replies are sent, because until then the client's reply buffer may be temporarily moved out and the disk may
//! recover.
//!
//! Counterpart in C Redis: none. Redis exits on such a failure.

use redstart_base::errors::reason;
use redstart_store::aof::journal::AofOffset;
use redstart_store::call::{ClientRef, CmdError};

use crate::client::Flags;
use crate::client::clients::Clients;

/// A reply in a client's buffer that must not be sent before its write is fsynced.
#[derive(Clone, Copy, Debug)]
pub struct PendingAck {
    pub client: ClientRef,
    /// Byte range of the reply in the client's reply buffer.
    pub start: usize,
    pub end: usize,
}

/// The replies that wait for an fsync, in order, each with the AOF offset at which its command's changes start.
#[derive(Debug, Default)]
pub(super) struct PendingAcks(Vec<(PendingAck, AofOffset)>);

impl PendingAcks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Removes and returns all replies that wait for an fsync, for example to attach them to a write batch.
    /// `end_offset` is the end of the AOF.
    pub fn take(&mut self, end_offset: AofOffset) -> PendingAcks {
        self.drop_empty(end_offset);
        std::mem::take(self)
    }

    /// Puts the replies of a failed AOF write batch back in front of the later replies, whose writes are not durable
    /// either.
    pub fn put_back(&mut self, mut earlier: PendingAcks) {
        earlier.0.append(&mut self.0);
        *self = earlier;
    }

    /// Stops tracking the last reply if its command appended nothing to the AOF. An example is PUBLISH, which is
    /// propagated only to replicas.
    fn drop_empty(&mut self, end_offset: AofOffset) {
        if self.0.last().is_some_and(|(_, offset)| *offset == end_offset) {
            self.0.pop();
        }
    }
}

impl super::Aof {
    /// Tracks a reply that must wait for an fsync. Call this before the changes that the reply acknowledges are fed to
    /// the AOF.
    pub fn track_ack(&mut self, ack: PendingAck) {
        // A blocked client, or one with replies turned off, has no reply to track.
        if ack.start == ack.end {
            return;
        }
        let end_offset = self.journal.end_offset();
        self.pending_acks.drop_empty(end_offset);
        self.pending_acks.0.push((ack, end_offset));
    }

    /// Stops tracking the client's replies from buffer offset `from` on. They are being discarded, and other replies
    /// will take their place.
    pub fn discard_pending_acks(&mut self, client: ClientRef, from: usize) {
        let acks = &mut self.pending_acks.0;
        // This client's entries may not be last: entries of other clients that its command unblocked may follow them.
        while let Some(at) = acks.iter().rposition(|(ack, _)| ack.client == client)
            && acks[at].0.start >= from
        {
            acks.remove(at);
        }
    }

    /// Replaces each reply whose AOF write or fsync failed with an error, just before replies are sent. Pass false for
    /// `all_buffers_present` if a running command may have taken its client's reply buffer. The replies of such a
    /// client stay pending.
    pub(super) fn resolve_pending_acks(&mut self, clients: &mut Clients, all_buffers_present: bool) {
        let Some(errno) = self.disk_error() else {
            return self.pending_acks.clear();
        };
        let end_offset = self.end_offset();
        let acks = self.pending_acks.take(end_offset).0;
        let refusal = CmdError::MisconfAof(reason(&errno.into()));
        let line = [b"-".as_slice(), &refusal.message(), NOT_ON_DISK, b"\r\n"].concat();
        let mut still_pending = Vec::new();
        // Iterate backwards, so that replacing a reply does not shift the offsets of those not processed yet.
        for (ack, offset) in acks.into_iter().rev() {
            let durable = self.is_durable(AofOffset(offset.0 + 1));
            let Some(client) = clients.find(ack.client).filter(|_| !durable) else { continue };
            if client.flags.contains(Flags::CLOSE_ASAP) || ack.start < client.reply.sent {
                continue;
            }
            if ack.end <= client.reply.len() {
                let later = client.reply.split_off(ack.end);
                client.reply.truncate(ack.start);
                client.reply.raw(&line);
                client.reply.raw(&later);
            } else if !all_buffers_present {
                still_pending.push((ack, offset));
            }
        }
        still_pending.reverse();
        self.pending_acks = PendingAcks(still_pending);
        // The errors differ in length from the replies, so the positions of held output no longer apply. A position
        // beyond the end of a client's output would release its later replies before their writes are on disk.
        self.held_replies().0.reset(clients);
    }
}

/// Suffix for the MISCONF error that replaces the reply to a write that could not be persisted. Unlike a rejected
/// command, that write was executed and must not be retried.
const NOT_ON_DISK: &[u8] = b". The write was applied in memory but is not on disk yet. Do not retry it";
