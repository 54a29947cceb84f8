//! `Connections`: the HTTP connections of `metrics-port`. Each carries one request and one response.
//!
//! Invariants: the number of connections, the size of a request and the lifetime of a connection are limited. A new
//! connection replaces the oldest one if the table is full, so idle or slow connections cannot lock a probe out. An
//! index may be stale, because events are delivered in batches; every method tolerates that.

use std::os::fd::RawFd;

use redstart_os::net::Stream;
use redstart_os::net::http::MAX_HEAD_LEN;
use redstart_os::net::stream::IoStatus;
use slab::Slab;

use crate::runtime::event_loop::{Reactor, Route};

pub const MAX_CONNECTIONS: usize = 32;
/// The limit if the process has no descriptors to spare. These connections use the descriptors reserved for files.
const MIN_CONNECTIONS: usize = 4;
/// The time limit for receiving a request and sending its response.
const TIMEOUT_NS: u64 = 10_000_000_000;

struct Connection {
    stream: Stream,
    token: mio::Token,
    accepted_ns: u64,
    state: State,
}

enum State {
    Reading(Vec<u8>),
    Writing { response: Vec<u8>, sent: usize },
}

#[derive(Default)]
pub struct Connections {
    open: Slab<Connection>,
    /// The number of descriptors that neither clients nor files need.
    pub spare_descriptors: usize,
}

impl Connections {
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.open.iter().map(|(_, connection)| connection.stream.fd())
    }

    /// Adds a connection and returns its index, which is below `MAX_CONNECTIONS`. Returns `None` if the event loop
    /// cannot watch the socket.
    pub fn add(&mut self, net: &mut Reactor, mut stream: Stream, now_ns: u64) -> Option<usize> {
        while self.open.len() >= self.spare_descriptors.clamp(MIN_CONNECTIONS, MAX_CONNECTIONS) {
            let (oldest, _) = self.open.iter().min_by_key(|(_, connection)| connection.accepted_ns)?;
            self.close(net, oldest);
        }
        let token = net.add(&mut stream, Route::Metrics(self.open.vacant_key() as u32)).ok()?;
        Some(self.open.insert(Connection { stream, token, accepted_ns: now_ns, state: State::Reading(Vec::new()) }))
    }

    /// Reads more of a request. Returns all of its bytes so far, or `None` if nothing new has arrived.
    pub fn read(&mut self, net: &mut Reactor, index: usize) -> Option<Vec<u8>> {
        let Connection { stream, state: State::Reading(head), .. } = self.open.get_mut(index)? else { return None };
        let (before, room) = (head.len(), MAX_HEAD_LEN - head.len());
        head.reserve_exact(room);
        let status = stream.read_more(head, room);
        // A peer that has shut down its write side after the request may still be waiting for the response.
        if head.len() > before {
            return Some(head.clone());
        }
        if !matches!(status, Ok(IoStatus::WouldBlock)) {
            self.close(net, index);
        }
        None
    }

    /// Starts to send a response. Only the part that the socket does not accept at once is copied.
    pub fn respond(&mut self, net: &mut Reactor, index: usize, response: &[u8]) {
        let Some(connection) = self.open.get_mut(index) else { return };
        match send(&mut connection.stream, response) {
            Some(sent) => connection.state = State::Writing { response: response[sent..].to_vec(), sent: 0 },
            None => self.close(net, index),
        }
    }

    /// Continues to send a response, if one has been started.
    pub fn write(&mut self, net: &mut Reactor, index: usize) {
        let Some(Connection { stream, state: State::Writing { response, sent }, .. }) = self.open.get_mut(index) else {
            return;
        };
        match send(stream, &response[*sent..]) {
            Some(len) => *sent += len,
            None => self.close(net, index),
        }
    }

    pub fn close_expired(&mut self, net: &mut Reactor, now_ns: u64) {
        self.close_where(net, |connection| now_ns.saturating_sub(connection.accepted_ns) > TIMEOUT_NS);
    }

    pub fn close_all(&mut self, net: &mut Reactor) {
        self.close_where(net, |_| true);
    }

    fn close_where(&mut self, net: &mut Reactor, condition: impl Fn(&Connection) -> bool) {
        for index in 0..MAX_CONNECTIONS {
            if self.open.get(index).is_some_and(&condition) {
                self.close(net, index);
            }
        }
    }

    fn close(&mut self, net: &mut Reactor, index: usize) {
        if let Some(mut connection) = self.open.try_remove(index) {
            net.remove(&mut connection.stream, connection.token);
        }
    }
}

/// Writes until the socket is full, and returns the number of bytes written. Returns `None` if the connection is
/// finished, because everything was written or the write failed.
fn send(stream: &mut Stream, bytes: &[u8]) -> Option<usize> {
    let mut sent = 0;
    while sent < bytes.len() {
        match stream.write(&bytes[sent..]).ok()? {
            IoStatus::Bytes(len) => sent += len,
            IoStatus::WouldBlock => return Some(sent),
            IoStatus::Closed => break,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_response_reaches_a_slow_reader_without_blocking() {
        use std::io::Read;

        let (mut net, mut connections) = (Reactor::new().unwrap(), Connections::default());
        let (ours, mut theirs) = mio::net::UnixStream::pair().unwrap();
        let index = connections.add(&mut net, Stream::from(ours), 0).unwrap();
        let response: Vec<u8> = (0..1 << 20).flat_map(u32::to_le_bytes).collect();
        connections.respond(&mut net, index, &response);
        assert_eq!(connections.descriptors().count(), 1, "the socket cannot hold the whole response");
        let mut received = Vec::new();
        // The read fails with `WouldBlock` until the connection is closed.
        while theirs.read_to_end(&mut received).is_err() {
            connections.write(&mut net, index);
        }
        assert!(received == response);
    }

    #[test]
    fn metrics_connection_is_closed_after_the_time_limit() {
        let (mut net, mut connections) = (Reactor::new().unwrap(), Connections::default());
        let _peers = [0, 5].map(|accepted_ns| {
            let (ours, theirs) = mio::net::UnixStream::pair().unwrap();
            connections.add(&mut net, Stream::from(ours), accepted_ns).unwrap();
            theirs
        });
        let open = [0, 1, 6].map(|late_ns| {
            connections.close_expired(&mut net, TIMEOUT_NS + late_ns);
            connections.descriptors().count()
        });
        assert_eq!(open, [2, 1, 0]);
    }
}
