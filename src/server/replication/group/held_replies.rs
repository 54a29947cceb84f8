//! [`HeldReplies`]: holds a master's output to its clients until enough replicas have all earlier writes.
//!
//! Output is held by default, whatever produced it: a reply, a message or a notification. When the server is about to
//! write a client's output, the output is tagged with the offset of the latest write, and it is released when that
//! offset is committed. Only the replies to commands that do not use the dataset are released without waiting.
//!
//! A *position* counts the bytes of a client's output since it connected, so it stays valid when the buffer is reused.

use std::collections::VecDeque;

use crate::base::millis::Millis;
use crate::call::{ClientId, ClientIndex, ClientRef};
use crate::resp::ReplyBuf;
use crate::server::client::clients::Clients;
use crate::server::client::{Client, Flags};

/// The state of one client's output.
#[derive(Clone, Copy, Debug)]
struct Progress {
    client: ClientId,
    /// The position up to which the output may be sent.
    released: u64,
    /// The position up to which the output is released or has a [`Hold`].
    tagged: u64,
    /// True if the client has subscribed to the sentinels' hello channel and to nothing else.
    reads_hellos: bool,
    /// True if the client has used the dataset since its output was last tagged. With CLIENT REPLY OFF, the reply to a
    /// later command is the only acknowledgement.
    has_used_data: bool,
}

/// Output that waits for a replication offset to be committed.
#[derive(Clone, Copy, Debug)]
struct Hold {
    client: ClientRef,
    end: u64,
    offset: u64,
    since: Millis,
}

#[derive(Debug, Default)]
pub struct HeldReplies {
    is_on: bool,
    committed: Option<u64>,
    /// Indexed by client index.
    progress: Vec<Progress>,
    /// In order of offset and of time.
    holds: VecDeque<Hold>,
    /// The clients that got output during a script. The offset of the script's writes is known only when it ends.
    untagged: Vec<ClientRef>,
    /// The client that runs a command that does not use the dataset, if none of its earlier output is held.
    exempt: Option<ClientRef>,
}

/// Returns the position of the byte at `index` of a client's reply buffer.
fn position(client: &Client, reply: &ReplyBuf, index: usize) -> u64 {
    (client.sent + index as u64).saturating_sub(reply.sent as u64)
}

impl HeldReplies {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    pub fn switch_on(&mut self) {
        self.is_on = true;
    }

    /// Returns true if the writes up to `offset` are committed and in the AOF.
    pub fn is_committed(&self, offset: u64) -> bool {
        Some(offset) <= self.committed
    }

    /// Returns the number of pieces of output that wait for replicas.
    pub fn count(&self) -> usize {
        self.holds.len()
    }

    fn progress(&mut self, client: ClientRef) -> &mut Progress {
        let (index, new) = (client.index.0 as usize, Progress::new(client.id));
        if self.progress.len() <= index {
            self.progress.resize(index + 1, new);
        }
        let progress = &mut self.progress[index];
        if progress.client != client.id {
            *progress = new;
        }
        progress
    }

    /// Returns the index in the client's reply buffer up to which output may be sent. `last_write` is the offset of the
    /// latest write, or `None` while a script runs.
    pub fn sendable(&mut self, client: &Client, index: ClientIndex, last_write: Option<u64>, now: Millis) -> usize {
        let (client_ref, reply) = (client.reference(index), &client.reply);
        let end = position(client, reply, reply.len());
        let is_committed = last_write.is_some() && last_write <= self.committed;
        let progress = self.progress(client_ref);
        progress.has_used_data &= last_write.is_none() || progress.tagged >= end;
        if is_committed || progress.reads_hellos || client.flags.contains(Flags::REPLICA) || client.discards_replies() {
            (progress.released, progress.tagged) = (end, end);
            return reply.len();
        }
        let held = end.saturating_sub(progress.released) as usize;
        match last_write {
            _ if progress.tagged >= end => {}
            Some(offset) => {
                progress.tagged = end;
                self.holds.push_back(Hold { client: client_ref, end, offset, since: now });
            }
            None if self.untagged.contains(&client_ref) => {}
            None => self.untagged.push(client_ref),
        }
        reply.len().saturating_sub(held).max(reply.sent)
    }

    /// Call before a command runs, with the client's reply buffer. If `uses_data` is false and no earlier output of the
    /// client is held, `end_command` releases the command's reply.
    pub fn begin_command(&mut self, client: &Client, index: ClientIndex, reply: &ReplyBuf, uses_data: bool) {
        let (client_ref, start) = (client.reference(index), position(client, reply, reply.len()));
        let is_on = self.is_on;
        let progress = self.progress(client_ref);
        progress.has_used_data |= uses_data && is_on;
        let is_clear = std::mem::take(&mut progress.reads_hellos) || progress.released >= start || start == client.sent;
        self.exempt = (is_clear && !uses_data && !progress.has_used_data).then_some(client_ref);
    }

    /// Call after a command has run. `subscribes_to_hellos` is true if it was the SUBSCRIBE command of a sentinel.
    pub fn end_command(&mut self, client: &Client, index: ClientIndex, reply: &ReplyBuf, subscribes_to_hellos: bool) {
        let client_ref = client.reference(index);
        if self.exempt.take() == Some(client_ref) {
            let end = position(client, reply, reply.len());
            *self.progress(client_ref) =
                Progress { released: end, tagged: end, reads_hellos: subscribes_to_hellos, ..Progress::new(client.id) };
        }
    }

    /// Releases the output that waits for an offset up to `committed`.
    pub fn release(&mut self, clients: &mut Clients, committed: Option<u64>) {
        self.committed = committed;
        while let Some(hold) = self.holds.front().copied().filter(|hold| Some(hold.offset) <= committed) {
            self.holds.pop_front();
            if clients.find(hold.client).is_some() {
                let progress = self.progress(hold.client);
                progress.released = progress.released.max(hold.end);
                clients.schedule_write(hold.client.index);
            }
        }
        for client_ref in self.untagged.drain(..) {
            if clients.find(client_ref).is_some() {
                clients.schedule_write(client_ref.index);
            }
        }
    }

    /// Closes the clients whose output has been held since before `deadline`, and returns their number.
    pub fn close_late(&mut self, clients: &mut Clients, deadline: Millis) -> usize {
        let mut closed = 0;
        while let Some(hold) = self.holds.front().copied().filter(|hold| hold.since < deadline) {
            self.holds.pop_front();
            if clients.find(hold.client).is_some() {
                clients.close_asap(hold.client.index);
                closed += 1;
            }
        }
        closed
    }

    /// Closes the clients with output that can depend on a write that is not committed, and returns their number.
    /// `last_write` is the offset of the latest write.
    pub fn close_uncommitted(&mut self, clients: &mut Clients, last_write: u64) -> usize {
        if Some(last_write) <= self.committed {
            return 0;
        }
        let mut closing = Vec::new();
        for (index, client) in clients.open().filter(|(_, client)| !client.flags.contains(Flags::REPLICA)) {
            let (client_ref, exempt) = (client.reference(index), self.exempt);
            let progress = self.progress(client_ref);
            let is_held = match client.executing {
                true => exempt != Some(client_ref),
                false => client.output_len() > 0 && progress.released < client.sent + client.output_len() as u64,
            };
            if is_held && !progress.reads_hellos {
                closing.push(index);
            }
        }
        closing.iter().for_each(|index| clients.close_asap(*index));
        closing.len()
    }

    /// Releases all output and holds no more.
    pub fn switch_off(&mut self, clients: &mut Clients) {
        self.release(clients, Some(u64::MAX));
        *self = HeldReplies::default();
    }
}

impl Progress {
    fn new(client: ClientId) -> Progress {
        Progress { client, released: 0, tagged: 0, reads_hellos: false, has_used_data: false }
    }
}
