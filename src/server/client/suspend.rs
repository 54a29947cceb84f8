//! Suspends a pipeline whose replies keep growing while unsent output overflows (see `unread`).
//!
//! The server keeps reading the socket meanwhile and stores the input in a `DeferredInput`, because many clients send a
//! whole pipeline before they read.
//!
//! Invariants: a pipeline waits only while its client has output that it could read, and no longer than the grace period
//! of the overflow. Every command that has been received is executed, unless the server closes the client or stops.
//! Deferred input comes after the bytes in `Client::input`.
//!
//! Counterpart in C Redis: none.

use std::collections::VecDeque;

use redstart_base::resp::ReplyBuf;
use redstart_os::net::stream::IoStatus;
use redstart_store::call::ClientIndex;
use redstart_store::config::AppendFsync;

use super::buffers::READ_SIZE;
use super::clients::Clients;
use super::{Client, Flags, unread};
use crate::Server;

/// A pipeline is suspended only if its output retains `1 / SUSPEND_SHARE` of `maxmemory`.
const SUSPEND_SHARE: usize = 200;
/// A pipeline is suspended only if its output has grown by this many bytes during the overflow. Commands with short
/// replies, such as the renewal of a lock, therefore do not wait for one large reply.
const SUSPEND_GROWTH: usize = 256 << 10;
/// A suspended pipeline continues when fewer bytes than this are unsent.
const RESUME_OUTPUT: usize = 64 * 1024;

/// The unparsed input of a client whose pipeline is suspended.
#[derive(Debug, Default)]
pub struct DeferredInput {
    /// The input, in pieces of at most `READ_SIZE` bytes, so that resuming never moves the rest.
    chunks: VecDeque<Vec<u8>>,
    len: usize,
    /// False while the pipeline runs the input that has accumulated.
    is_suspended: bool,
    /// True if the socket has no more input, because of EOF or an error.
    has_ended: bool,
    /// True if the connection is broken. The remaining commands run, and their replies are discarded.
    discards_replies: bool,
}

impl DeferredInput {
    fn push_front(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        bytes.rchunks(READ_SIZE).for_each(|chunk| self.chunks.push_front(chunk.to_vec()));
    }

    fn push_back(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + bytes.len() <= READ_SIZE / 2 => last.extend_from_slice(bytes),
            _ => self.chunks.push_back(bytes.to_vec()),
        }
    }

    fn pop_front(&mut self) -> Option<Vec<u8>> {
        self.chunks.pop_front().inspect(|chunk| self.len -= chunk.len())
    }
}

impl Client {
    /// Returns the number of bytes of input that a suspended pipeline has yet to run.
    pub fn deferred_len(&self) -> usize {
        self.deferred.as_ref().map_or(0, |deferred| deferred.len)
    }

    pub fn is_suspended(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.is_suspended)
    }

    /// Returns the length of `reply`, the client's reply buffer, at which a pipeline first calls `suspend_if_needed`.
    #[inline]
    pub(super) fn first_suspend_check(&self, reply: &ReplyBuf) -> usize {
        SUSPEND_GROWTH + if self.deferred.is_some() { reply.len() } else { reply.sent }
    }

    pub(crate) fn discards_replies(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.discards_replies)
    }
}

/// Returns the length of `reply` at which a pipeline calls `suspend_if_needed` again. A call can visit all unsent
/// blocks, so the interval grows with the output.
pub(super) fn next_check(reply: &ReplyBuf) -> usize {
    reply.len() + SUSPEND_GROWTH.max((reply.len() - reply.sent) / 16)
}

/// Returns true if it has suspended the client's running pipeline. `rest` is the input after the last command that ran.
#[cold]
pub(super) fn suspend_if_needed(srv: &mut Server, client_index: ClientIndex, reply: &ReplyBuf, rest: &[u8]) -> bool {
    let client = &mut srv.clients[client_index];
    let holds_replies = srv.config.appendonly && srv.config.appendfsync == AppendFsync::Always
        || srv.replication.group.held.is_on()
        || srv.replication.lease.held.is_on();
    // If the server holds replies back, only a full socket shows that the client causes the delay.
    let may_be_late = !holds_replies || client.flags.contains(Flags::WRITE_BLOCKED);
    let is_candidate = srv.evict.unread.suspends_pipelines()
        && may_be_late
        && !client.flags.intersects(unread::EXEMPT)
        && reply.retained_bytes() >= unread::memory_limit(&srv.config) / SUSPEND_SHARE;
    if !is_candidate {
        client.suspend_at = usize::MAX;
        return false;
    }
    let unsent = reply.len() - reply.sent;
    client.suspend_at = client.suspend_at.min(unsent + SUSPEND_GROWTH);
    if unsent < client.suspend_at {
        return false;
    }
    srv.stats.pipeline_suspensions += u64::from(client.deferred.is_none());
    let deferred = client.deferred.get_or_insert_default();
    deferred.push_front(rest);
    deferred.is_suspended = true;
    true
}

impl Clients {
    /// Handles the broken connection of a client with deferred input. Redis would have run those commands already, so
    /// they still run, and the client is freed afterwards.
    pub(super) fn disconnect_suspended(&mut self, client_index: ClientIndex) {
        let client = &mut self[client_index];
        client.deferred.get_or_insert_default().discards_replies = true;
        client.stream.shutdown();
        client.flags.remove(Flags::WRITE_BLOCKED);
        self.schedule_write(client_index);
        self.schedule_read(client_index);
    }

    /// Resumes a suspended pipeline if the client has read enough of its replies, or all that the server does not hold
    /// back. Called after each write.
    #[inline]
    pub(super) fn resume_if_read(&mut self, client_index: ClientIndex, is_rest_held: bool) {
        let client = &self[client_index];
        if client.deferred.is_some() && (is_rest_held || client.output_len() < RESUME_OUTPUT) {
            self.resume_pipeline(client_index);
        }
    }

    pub(super) fn resume_all_pipelines(&mut self) {
        let suspended = self.iter().filter(|(_, client)| client.is_suspended());
        for client_index in suspended.map(|(client_index, _)| client_index).collect::<Vec<_>>() {
            self.resume_pipeline(client_index);
        }
    }

    #[cold]
    fn resume_pipeline(&mut self, client_index: ClientIndex) {
        if let Some(deferred) = &mut self[client_index].deferred {
            deferred.is_suspended = false;
            self.schedule_read(client_index);
        }
    }
}

/// Returns true if a client with deferred input may run more commands now.
fn may_continue(client: &Client) -> bool {
    // Waiting saves no memory once the requests take more than the replies.
    let has_much_input = client.deferred_len() > client.reply.capacity().max(RESUME_OUTPUT);
    (!client.is_suspended() || has_much_input) && !client.flags.intersects(Flags::STOPPED)
}

/// Takes the place of a socket read for a suspended client. Runs the next piece of its deferred input if the pipeline
/// may continue, and otherwise adds the socket's input to it.
#[cold]
pub(super) fn serve(srv: &mut Server, client_index: ClientIndex) {
    let may_continue = may_continue(&srv.clients[client_index]);
    if may_continue && srv.clients[client_index].deferred_len() > 0 && srv.between_units().is_none() {
        // These commands may have arrived before the slow script or the load began, so they must not get its error.
        return srv.clients.schedule_read(client_index);
    }
    let client = &mut srv.clients[client_index];
    let Some(deferred) = &mut client.deferred else { return };
    if may_continue && let Some(mut chunk) = deferred.pop_front() {
        // Running earlier input does not show that the client is alive.
        let last_seen_ms = client.last_seen_ms;
        srv.consume(client_index, &mut chunk);
        srv.clients[client_index].last_seen_ms = last_seen_ms;
        srv.clients.schedule_read(client_index);
    } else if may_continue && !deferred.has_ended && !deferred.discards_replies {
        client.deferred = None;
        srv.clients.schedule_read(client_index);
    } else if !deferred.has_ended {
        read_socket(srv, client_index);
    } else if deferred.len == 0 || client.flags.contains(Flags::BLOCKED) {
        // As on any connection, the end of the input cancels a blocked command and the commands after it.
        client.deferred = None;
        srv.handle_eof(client_index);
    }
}

fn read_socket(srv: &mut Server, client_index: ClientIndex) {
    let (client, buffer) = (&mut srv.clients[client_index], &mut srv.exec.buffers.read);
    let Some(deferred) = &mut client.deferred else { return };
    srv.stats.reads_processed += 1;
    match client.stream.read(buffer) {
        Ok(IoStatus::Bytes(count)) => {
            deferred.push_back(&buffer[..count]);
            client.received += count as u64;
            client.last_seen_ms = srv.clock.mono_us() / 1000;
            srv.stats.net_input_bytes += count as u64;
            srv.check_input_limit(client_index);
        }
        Ok(IoStatus::WouldBlock) if !client.stream.may_have_more() => return,
        Ok(IoStatus::WouldBlock) => {}
        Ok(IoStatus::Closed) => deferred.has_ended = true,
        Err(_) => {
            deferred.has_ended = true;
            srv.clients.disconnect_suspended(client_index);
        }
    }
    srv.clients.schedule_read(client_index);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_input_keeps_its_order_in_bounded_pieces() {
        let bytes: Vec<u8> = (0..4 * READ_SIZE).map(|at| (at % 251) as u8).collect();
        let (front, back) = bytes.split_at(2 * READ_SIZE + 5);
        let mut deferred = DeferredInput::default();
        back.chunks(1000).for_each(|piece| deferred.push_back(piece));
        deferred.push_front(front);
        assert_eq!(deferred.len, bytes.len());
        let pieces: Vec<Vec<u8>> = std::iter::from_fn(|| deferred.pop_front()).collect();
        assert!(pieces.iter().all(|piece| piece.len() <= READ_SIZE));
        assert!(pieces.concat() == bytes && deferred.len == 0);
    }
}
