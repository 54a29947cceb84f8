//! Suspends the pipeline of a client that has many unsent replies.
//!
//! Replies can be far larger than their requests, so a pipeline stops at a certain amount of unsent replies
//! and continues when the client has read them. The server keeps reading the socket meanwhile and stores the input in
//! a `DeferredInput`, because many clients send a whole pipeline before they read.
//!
//! Invariants: every command that has been received is executed, unless an administrator kills the client or stops the
//! server first. The pipeline also continues if the client has read nothing for a bounded time, if the deferred input
//! takes more memory than the replies, or if the connection breaks.
//! Deferred input comes after the bytes in `Client::input`.
//!
//! Counterpart in C Redis: none.

use std::collections::VecDeque;

use super::buffers::READ_SIZE;
use super::clients::Clients;
use super::{Client, Flags};
use crate::call::ClientIndex;
use crate::config::Config;
use crate::net::stream::IoStatus;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::sys::alloc;

/// A pipeline is suspended when its unsent replies reach `1 / SUSPEND_SHARE` of `maxmemory`, within these bounds. Many
/// suspended clients then fit into a small cache. The upper bound is faster, because it needs fewer writes.
const SUSPEND_SHARE: u64 = 400;
const SUSPEND_MIN: u64 = 256 << 10;
const SUSPEND_MAX: u64 = 2 << 20;
/// A suspended pipeline continues when fewer bytes than this are unsent.
const RESUME_OUTPUT: usize = 64 * 1024;
/// How long a client may read nothing before its pipeline continues anyway, in milliseconds. The longer time applies
/// when at least half of `maxmemory` is used, because further replies could then evict keys.
const MAX_STALL_MS: u64 = 1000;
const MAX_STALL_NEAR_LIMIT_MS: u64 = 8000;
/// An output limit of up to `1 / LOW_LIMIT_SHARE` of `maxmemory` takes the place of suspension.
const LOW_LIMIT_SHARE: u64 = 4;

/// The unparsed input of a client whose pipeline is suspended.
#[derive(Debug, Default)]
pub struct DeferredInput {
    /// The input, in pieces of at most `READ_SIZE` bytes, so that resuming never moves the rest.
    chunks: VecDeque<Vec<u8>>,
    len: usize,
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

    /// Returns the length of `reply`, the client's reply buffer, at which the pipeline that is about to run stops.
    #[inline]
    pub(super) fn suspend_at(&self, config: &Config, reply: &ReplyBuf) -> usize {
        let share = if config.maxmemory == 0 { SUSPEND_MAX } else { config.maxmemory / SUSPEND_SHARE };
        share.clamp(SUSPEND_MIN, SUSPEND_MAX) as usize + if self.deferred.is_some() { reply.len() } else { reply.sent }
    }

    /// Suspends the pipeline. `rest` is the input that follows the last command that has run.
    #[cold]
    pub(super) fn suspend(&mut self, rest: &[u8]) {
        self.deferred.get_or_insert_default().push_front(rest);
    }

    pub(in crate::server) fn discards_replies(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.discards_replies)
    }
}

impl Clients {
    /// Returns true if the client's pipeline may be suspended. A client with a configured limit on its output is exempt,
    /// so that the limit closes it at the same point as on Redis, unless that limit is too high to protect the dataset.
    #[cold]
    pub(super) fn can_suspend(&self, config: &Config, client_index: ClientIndex) -> bool {
        let client = &self[client_index];
        let own = config.output_limit(client.class());
        let limit =
            [own.hard, own.soft, config.maxmemory_clients_bytes()].into_iter().filter(|bytes| *bytes != 0).min();
        let has_low_limit =
            limit.is_some_and(|bytes| config.maxmemory == 0 || bytes <= config.maxmemory / LOW_LIMIT_SHARE);
        !has_low_limit && !client.flags.intersects(Flags::REPLICA | Flags::IMPORT)
    }

    /// Shuts down the connection of a suspended client. The client is freed once its remaining commands have run.
    pub(super) fn disconnect_suspended(&mut self, client_index: ClientIndex) {
        let client = &mut self[client_index];
        client.deferred.get_or_insert_default().discards_replies = true;
        client.stream.shutdown();
        client.flags.remove(Flags::WRITE_BLOCKED);
        client.stalled_since_ms = 0;
        self.schedule_write(client_index);
        self.schedule_read(client_index);
    }

    /// Resumes a suspended pipeline if the client has read enough of its replies. Called after each write.
    #[cold]
    pub(super) fn resume_if_read(&mut self, client_index: ClientIndex) {
        let client = &mut self[client_index];
        let Some(deferred) = client.deferred.as_ref().filter(|_| client.output_len() < RESUME_OUTPUT) else { return };
        if deferred.len == 0 && !deferred.has_ended && !deferred.discards_replies {
            client.deferred = None;
        } else {
            self.schedule_read(client_index);
        }
    }
}

/// Returns true if a suspended client may run more commands now.
fn may_continue(srv: &Server, client_index: ClientIndex) -> bool {
    let client = &srv.clients[client_index];
    let is_near_limit = srv.config.maxmemory > 0 && alloc::used_memory() as u64 >= srv.config.maxmemory / 2;
    let max_stall_ms = if is_near_limit { MAX_STALL_NEAR_LIMIT_MS } else { MAX_STALL_MS };
    let is_ready = client.output_len() < RESUME_OUTPUT
        // The capacity excludes the strings of zero-copy replies, which usually take no memory of their own.
        || client.deferred_len() > client.reply.capacity().max(RESUME_OUTPUT)
        || client.stalled_ms(srv.clock.mono_us() / 1000).is_some_and(|ms| ms >= max_stall_ms)
        || !srv.clients.can_suspend(&srv.config, client_index);
    is_ready && !client.flags.intersects(Flags::STOPPED)
}

/// Takes the place of a socket read for a suspended client. Runs the next piece of its deferred input if the pipeline
/// may continue, and otherwise adds the socket's input to it.
#[cold]
pub(super) fn serve(srv: &mut Server, client_index: ClientIndex) {
    let may_continue = may_continue(srv, client_index);
    if may_continue && srv.clients[client_index].deferred_len() > 0 && srv.between_units().is_none() {
        // These commands may have arrived before the slow script or the load began, so they must not get its error.
        return srv.clients.schedule_read(client_index);
    }
    let client = &mut srv.clients[client_index];
    let Some(deferred) = &mut client.deferred else { return };
    if may_continue && let Some(mut chunk) = deferred.pop_front() {
        srv.consume(client_index, &mut chunk);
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
