//! [`HeldReplies`]: holds output to clients until the writes that precede it are safe.
//!
//! Three features use it, each with its own instance and its own kind of offset. A client gets only the output that all
//! three allow.
//!
//! | Feature | Held output | Released |
//! |---|---|---|
//! | AOF group commit | All | When the next write batch is on disk |
//! | `min-replicas-to-ack` | All, except replies that do not use the dataset | When the replication offset is committed |
//! | Sentinel lease | All output of the clients that have written | When the lease is renewed or the replicas have the writes |
//!
//! When the server is about to write a client's output, that output is tagged with the latest offset, whatever produced
//! it: a reply, a message or a notification. It is released when that offset is committed.
//!
//! A *position* counts the bytes of a client's output since it connected, so it stays valid when the buffer is reused.

use std::collections::VecDeque;

use redstart_base::millis::Millis;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{ClientId, ClientIndex, ClientRef};

use crate::client::clients::Clients;
use crate::client::{Client, Flags};

/// The value of `Progress::tagged` for a client whose entire output is held.
const ALL_OUTPUT: u64 = u64::MAX;

/// The state of one client's output.
#[derive(Clone, Copy, Debug)]
struct Progress {
    client: ClientId,
    /// The position up to which the output may be sent.
    released: u64,
    /// The position up to which the output is released or has a [`Hold`].
    tagged: u64,
    /// The offset of the client's latest [`Hold`].
    offset: u64,
    /// True if the client has subscribed to the sentinels' hello channel and to nothing else.
    reads_hellos: bool,
    /// True if the client has used the dataset since its output was last tagged. With CLIENT REPLY OFF, the reply to a
    /// later command is the only acknowledgement.
    has_used_data: bool,
}

/// Output that waits for an offset to be committed.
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
    /// The offset of the latest hold, and the number of clients that wait for exactly that offset.
    newest: (u64, usize),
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

    /// Returns true if output that waits for `offset` has been released.
    pub fn is_committed(&self, offset: u64) -> bool {
        Some(offset) <= self.committed
    }

    /// Returns the number of pieces of output that are held.
    pub fn count(&self) -> usize {
        self.holds.len()
    }

    /// Returns the number of clients that wait for `offset`, if no output waits for a higher one.
    pub fn clients_waiting_for(&self, offset: u64) -> usize {
        if self.newest.0 == offset { self.newest.1 } else { 0 }
    }

    /// Holds all of a client's output, including what follows, until [`HeldReplies::switch_off`]. The other clients'
    /// output stays free, if it is passed to `sendable` with the offset 0.
    pub fn hold_client(&mut self, client: ClientRef, now: Millis) {
        (self.is_on, self.committed) = (true, Some(0));
        if std::mem::replace(&mut self.progress(client).tagged, ALL_OUTPUT) != ALL_OUTPUT {
            self.holds.push_back(Hold { client, end: 0, offset: u64::MAX, since: now });
        }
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

    /// Returns the index in the client's reply buffer up to which output may be sent. `last_write` is the offset that new
    /// output must wait for, or `None` while a script runs and that offset is unknown.
    pub fn sendable(&mut self, client: &Client, index: ClientIndex, last_write: Option<u64>, now: Millis) -> usize {
        let (client_ref, reply) = (client.reference(index), &client.reply);
        let end = position(client, reply, reply.len());
        let is_committed = last_write.is_some() && last_write <= self.committed;
        let progress = self.progress(client_ref);
        if progress.tagged == ALL_OUTPUT {
            return reply.sent;
        }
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
                let is_first = std::mem::replace(&mut progress.offset, offset) != offset;
                self.newest = (offset, self.clients_waiting_for(offset) + usize::from(is_first));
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
                if progress.tagged == ALL_OUTPUT {
                    progress.tagged = progress.released;
                }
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
        (self.is_on, self.committed) = (false, None);
    }

    /// Call before the client's unsent output from index `from` of its reply buffer on is rewritten. That output is
    /// tagged again at the next write. Its old positions could lie beyond the new end, and so release later output early.
    pub fn forget_output_from(&mut self, client: &Client, index: ClientIndex, from: usize) {
        let (client_ref, from) = (client.reference(index), position(client, &client.reply, from));
        self.holds.iter_mut().filter(|hold| hold.client == client_ref).for_each(|hold| hold.end = hold.end.min(from));
        let progress = self.progress(client_ref);
        progress.released = progress.released.min(from);
        if progress.tagged != ALL_OUTPUT {
            progress.tagged = progress.tagged.min(from);
        }
    }

    /// Like `switch_off`, but also forgets each client's positions and whether it has used the dataset.
    pub fn reset(&mut self, clients: &mut Clients) {
        self.switch_off(clients);
        *self = HeldReplies::default();
    }
}

impl Progress {
    fn new(client: ClientId) -> Progress {
        Progress { client, released: 0, tagged: 0, offset: 0, reads_hellos: false, has_used_data: false }
    }
}
