//! Replies that promise what is not on disk yet (`appendfsync always`).
//!
//! *Duty:* note them; when the disk has refused what one of them promises, put an error in its place. *Does not know:*
//! who writes to the disk, or when. *Invariants:* a promise is one only if its unit fed the append only file; it ends
//! with the turn in which its group came to the disk, or with the file. Only where replies are about to leave is one
//! replaced: before that its client's replies may be out of their place, and the disk may come round.
//! *Counterpart in C Redis:* none; there the process ends.

use crate::aof::journal::AofOffset;
use crate::base::errors::reason;
use crate::call::{ClientRef, CmdError};
use crate::server::Server;
use crate::server::client::Flags;

/// A reply in a client's buffer that must not leave before the disk has what it promises.
#[derive(Clone, Copy, Debug)]
pub struct PendingAck {
    pub client: ClientRef,
    /// Where in the client's replies it stands.
    pub start: usize,
    pub end: usize,
}

/// Promises in the order in which they were given, each with the point behind which its changes stand.
#[derive(Debug, Default)]
pub(super) struct PendingAcks(Vec<(PendingAck, AofOffset)>);

impl PendingAcks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Those that go with a group under way.
    pub fn take(&mut self, end_offset: AofOffset) -> PendingAcks {
        self.drop_empty(end_offset);
        std::mem::take(self)
    }

    /// A group has come back: what came after it is not on disk either.
    pub fn put_back(&mut self, mut earlier: PendingAcks) {
        earlier.0.append(&mut self.0);
        *self = earlier;
    }

    /// The last unit told replicas something and the file nothing, as PUBLISH does: there is no promise.
    fn drop_empty(&mut self, end_offset: AofOffset) {
        if self.0.last().is_some_and(|(_, offset)| *offset == end_offset) {
            self.0.pop();
        }
    }
}

impl super::Aof {
    /// Notes a reply that must wait for the disk, before the operations of its unit are fed.
    pub fn track_ack(&mut self, track_ack: PendingAck) {
        // Who waits, or wants no replies, was promised nothing.
        if track_ack.start == track_ack.end {
            return;
        }
        let end_offset = self.journal.end_offset();
        self.pending_acks.drop_empty(end_offset);
        self.pending_acks.0.push((track_ack, end_offset));
    }

    /// The client gets none of its replies from this offset on: they promise nothing, and what will stand there is
    /// another one.
    pub fn discard_pending_acks(&mut self, client: ClientRef, from: usize) {
        let acks = &mut self.pending_acks.0;
        // Behind it there may be those of clients that its command has woken.
        while let Some(at) = acks.iter().rposition(|(ack, _)| ack.client == client)
            && acks[at].0.start >= from
        {
            acks.remove(at);
        }
    }
}

impl Server {
    /// Replies are about to leave: those that promise what the disk refused become errors. `all_here`: no client's
    /// replies are out of their place. Else a promise about those waits on.
    pub(super) fn resolve_pending_acks(&mut self, all_buffers_present: bool) {
        let Some(errno) = self.persistence.aof.disk_error() else {
            return self.persistence.aof.pending_acks.clear();
        };
        let end_offset = self.persistence.aof.end_offset();
        let acks = self.persistence.aof.pending_acks.take(end_offset).0;
        let refusal = CmdError::MisconfAof(reason(&errno.into()));
        let line = [b"-".as_slice(), &refusal.message(), NOT_ON_DISK, b"\r\n"].concat();
        let mut still_pending = Vec::new();
        // From the last one on, so that those before it stay where they are.
        for (ack, offset) in acks.into_iter().rev() {
            let durable = self.persistence.aof.is_durable(AofOffset(offset.0 + 1));
            let Some(client) = self.clients.find(ack.client).filter(|_| !durable) else { continue };
            if client.flags.has(Flags::CLOSE_ASAP) || ack.start < client.reply.sent {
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
        self.persistence.aof.pending_acks = PendingAcks(still_pending);
    }
}

/// A request that is refused has changed nothing; this one has, and must not be sent again.
const NOT_ON_DISK: &[u8] = b". The change was made, but it is not on disk yet: do not repeat it";
