//! `Worker`: one load-generating thread with its own event loop and connections.
//!
//! Sends a new batch on a connection as soon as the previous one is answered, or when it is due under `--rps`, and
//! measures the latency. Workers claim requests from one shared counter.
//!
//! Invariants: each connection has at most one batch in flight. A reply costs one read and one write, and no
//! allocation.
//!
//! Counterpart in C Redis: `readHandler`, `writeHandler`, `clientDone`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use mio::Token;
use redstart_base::resp::encode;
use redstart_base::rng::Rng;
use redstart_os::net::stream::IoStatus;
use redstart_os::net::{Reactor, Ready, Stream};
use redstart_os::sys::clock::{monotonic_ns, ns_to_ticks, ticks, ticks_to_ns};

use super::latency::Latencies;
use super::load::Load;
use super::pool::{Job, Report, Shared, ThreadCounters};
use super::replies::Replies;
use super::requests::Request;
use super::topology::{self, NodeSelection};
use crate::connection::reason;
use crate::tls;

/// The longest wait before a thread checks its stop flag.
const MAX_POLL_TIMEOUT: Duration = Duration::from_millis(100);
const READ_BUFFER_SIZE: usize = 64 << 10;
/// The maximum number of concurrent connection attempts, chosen to fit into a listen backlog.
const MAX_CONNECTING: usize = 64;
/// A connection attempt is retried after this time, or after `SLOW_CONNECT_FACTOR` times the fastest connect time if
/// that is longer.
const SLOW_CONNECT_NS: u64 = 50_000_000;
const SLOW_CONNECT_FACTOR: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connecting,
    Handshake,
    Idle,
    Busy,
    Closed,
}

struct Connection {
    stream: Stream,
    token: Token,
    node: usize,
    phase: Phase,
    /// The number of outstanding replies.
    pending: u64,
    /// The start time of the current batch or connection attempt, in ticks.
    start: u64,
    replies: Replies,
    /// Bytes that did not fit into the socket buffer yet.
    unsent: Vec<u8>,
}

/// The schedule for `--rps`: when the next batch is due and the interval between batches, in ticks.
struct RateLimiter {
    due: u64,
    gap: u64,
}

pub struct Worker<'a> {
    load: &'a Load,
    shared: &'a Shared,
    meter: &'a ThreadCounters,
    net: Reactor<usize>,
    /// The event buffer, reused across event loop iterations.
    ready: VecDeque<Ready<usize>>,
    connections: Vec<Connection>,
    /// The encoded batch of requests for each server or cluster node.
    requests: Vec<Request>,
    handshake: (Vec<u8>, u32),
    buffer: Vec<u8>,
    rng: Rng,
    latencies: Latencies,
    latency_ns: u64,
    rate_limiter: Option<RateLimiter>,
    /// Connections that are waiting until the `--rps` limit allows the next batch.
    waiting: VecDeque<usize>,
    /// The number of connections that are not idle.
    busy: usize,
    /// The number of requests in the current job, over all threads; 0 between jobs.
    limit: u64,
    /// The time after which no new requests are sent, in ticks.
    end: u64,
    /// When the cluster's slot map was last fetched, in ticks.
    slots_fetched_at: u64,
    /// The shortest connect time so far, in ticks.
    fastest_connect: u64,
}

impl<'a> Worker<'a> {
    pub fn new(
        number: usize,
        load: &'a Load,
        shared: &'a Shared,
        meter: &'a ThreadCounters,
    ) -> Result<Worker<'a>, String> {
        let of = |tag: &Option<[u8; 5]>| load.request(tag.as_ref());
        let (mut handshake, mut replies) = load.login.handshake();
        let mut append_if = |wanted: bool, words: &[&[u8]]| {
            if wanted {
                encode::request(&mut handshake, words.iter().copied());
                replies += 1;
            }
        };
        append_if(load.tracking, &[b"CLIENT", b"TRACKING", b"on"]);
        append_if(load.selection != NodeSelection::Masters, &[b"READONLY"]);
        let per_thread = |rate: f64| load.batch_size() as f64 * load.threads as f64 * 1e9 / rate;
        let mut worker = Worker {
            load,
            shared,
            meter,
            net: Reactor::new()
                .map_err(|error| format!("FATAL: Failed to create the event loop: {}", reason(&error)))?,
            ready: VecDeque::new(),
            connections: Vec::new(),
            requests: load.nodes.iter().map(|node| of(&node.tag)).collect(),
            handshake: (handshake, replies),
            buffer: vec![0; READ_BUFFER_SIZE],
            rng: Rng::new(load.seed.wrapping_add(number as u64)),
            latencies: Latencies::new(load.digits),
            latency_ns: 0,
            rate_limiter: load.rate.map(|rate| RateLimiter { due: 0, gap: ns_to_ticks(per_thread(rate) as u64) }),
            waiting: VecDeque::new(),
            busy: 0,
            limit: 0,
            end: 0,
            slots_fetched_at: 0,
            fastest_connect: u64::MAX,
        };
        worker.open(number)?;
        Ok(worker)
    }

    /// Runs jobs until the job channel is closed.
    pub fn work(&mut self, jobs: &Receiver<Job>, report_tx: &Sender<Result<Report, String>>) -> Result<(), String> {
        // The receiver is gone if the pool has been shut down.
        let _ = report_tx.send(Ok(Report::Open));
        while let Ok(job) = jobs.recv() {
            match job {
                Job::Idle => self.idle()?,
                Job::Send { requests, within_ns } => {
                    let began = monotonic_ns();
                    self.send_all(requests, within_ns)?;
                    let latencies = std::mem::replace(&mut self.latencies, Latencies::new(self.load.digits));
                    let _ = report_tx.send(Ok(Report::Done { latencies, began, ended: monotonic_ns() }));
                }
            }
        }
        Ok(())
    }

    fn stopped(&self) -> bool {
        self.shared.stop.load(Relaxed)
    }

    /// Opens this thread's connections and waits until all have completed their handshake.
    fn open(&mut self, number: usize) -> Result<(), String> {
        let (threads, nodes) = (self.load.threads, self.load.nodes.len());
        for at in 0..self.load.clients_of(number) {
            // Spread the connections over all nodes. This works whether nodes outnumber threads or the reverse.
            let node = (at * threads + number) % nodes;
            let stream = Stream::null();
            let (phase, replies, unsent) = (Phase::Idle, Replies::default(), Vec::new());
            let token = Token(0);
            self.connections.push(Connection { stream, token, node, phase, pending: 0, start: 0, replies, unsent });
            self.busy += 1;
            self.connect(at)?;
            self.open_until(MAX_CONNECTING)?;
        }
        self.open_until(1)?;
        self.meter.clients.store(self.connections.len() as u64, Relaxed);
        Ok(())
    }

    /// Runs the event loop until fewer than `limit` connections are still being opened.
    fn open_until(&mut self, limit: usize) -> Result<(), String> {
        let mut checked_at = ticks();
        while self.busy >= limit && !self.stopped() {
            self.poll_once(Duration::from_nanos(SLOW_CONNECT_NS))?;
            let slow = ns_to_ticks(SLOW_CONNECT_NS).max(self.fastest_connect.saturating_mul(SLOW_CONNECT_FACTOR));
            if ticks().saturating_sub(checked_at) > slow {
                checked_at = ticks();
                self.retry_slow_connects(checked_at.saturating_sub(slow))?;
            }
        }
        Ok(())
    }

    /// Restarts the connection attempts that began before `before`. A listener with a full backlog drops SYNs, and the
    /// kernel retransmits only after 1, 2, 4, ... seconds.
    fn retry_slow_connects(&mut self, before: u64) -> Result<(), String> {
        for at in 0..self.connections.len() {
            let connection = &mut self.connections[at];
            let is_late = connection.phase == Phase::Connecting && connection.start < before;
            // Do not retry with TLS: connecting then includes the server's side of the handshake, which may be slow.
            if is_late && tls::connector().is_none() && matches!(connection.stream.is_connected(), Ok(false)) {
                self.net.remove(&mut connection.stream, connection.token);
                self.connect(at)?;
            }
        }
        Ok(())
    }

    fn connect(&mut self, at: usize) -> Result<(), String> {
        let connection = &mut self.connections[at];
        let node = &self.load.nodes[connection.node];
        let begun = node.resolved_addr.start_connect().and_then(|mut stream| {
            stream.set_client_options(0)?;
            let token = self.net.add(&mut stream, at)?;
            Ok((stream, token))
        });
        (connection.stream, connection.token) = begun.map_err(|error| connect_error(&node.name, &error))?;
        (connection.phase, connection.start) = (Phase::Connecting, ticks());
        connection.replies = Replies::default();
        Ok(())
    }

    fn idle(&mut self) -> Result<(), String> {
        while !self.stopped() {
            self.poll_once(MAX_POLL_TIMEOUT)?;
            let open = self.connections.iter().filter(|connection| connection.phase != Phase::Closed).count();
            self.meter.clients.store(open as u64, Relaxed);
            if open == 0 && !self.connections.is_empty() {
                return Err("All clients disconnected... aborting.".to_owned());
            }
        }
        Ok(())
    }

    fn send_all(&mut self, requests: u64, within_ns: u64) -> Result<(), String> {
        let now = ticks();
        (self.limit, self.latency_ns) = (requests, 0);
        self.end = now.saturating_add(ns_to_ticks(within_ns));
        if let Some(limiter) = &mut self.rate_limiter {
            limiter.due = now;
        }
        for at in 0..self.connections.len() {
            if self.connections[at].phase == Phase::Closed {
                return Err("Error: Server closed the connection".to_owned());
            }
            self.busy += 1;
            self.send_next(at, ticks())?;
        }
        while (self.busy > 0 || !self.waiting.is_empty()) && !self.stopped() {
            let timeout = self.poll_timeout();
            self.poll_once(timeout)?;
            self.send_due_batches()?;
        }
        self.limit = 0;
        Ok(())
    }

    /// Returns the time until the next batch is due, rounded down to milliseconds, the resolution of the poll timeout.
    fn poll_timeout(&self) -> Duration {
        let Some(limiter) = self.rate_limiter.as_ref().filter(|_| !self.waiting.is_empty()) else {
            return MAX_POLL_TIMEOUT;
        };
        let ns = ticks_to_ns(limiter.due.min(self.end).saturating_sub(ticks()));
        Duration::from_millis(ns / 1_000_000).min(MAX_POLL_TIMEOUT)
    }

    fn send_due_batches(&mut self) -> Result<(), String> {
        let now = ticks();
        while let Some(at) = self.waiting.front().copied() {
            let Some(limiter) = self.rate_limiter.as_mut().filter(|limiter| limiter.due <= now || self.end <= now)
            else {
                break;
            };
            limiter.due += limiter.gap;
            self.waiting.pop_front();
            self.busy += 1;
            // The connection was idle when `--rps` scheduled this batch, so any delay is the benchmark's fault. Measure
            // latency from now, not from the scheduled time.
            self.send(at, now, None)?;
        }
        Ok(())
    }

    fn poll_once(&mut self, timeout: Duration) -> Result<(), String> {
        let mut ready = std::mem::take(&mut self.ready);
        self.net
            .wait(timeout, &mut ready)
            .map_err(|error| format!("FATAL: Failed to wait for events: {}", reason(&error)))?;
        let served = ready.drain(..).try_for_each(|event| self.serve(event));
        self.ready = ready;
        served
    }

    fn serve(&mut self, event: Ready<usize>) -> Result<(), String> {
        let at = event.route;
        let connection = &mut self.connections[at];
        match connection.phase {
            Phase::Closed => return Ok(()),
            Phase::Connecting => match connection.stream.is_connected() {
                Ok(true) => {
                    self.fastest_connect = self.fastest_connect.min(ticks().saturating_sub(connection.start));
                    self.send_handshake(at)?;
                }
                Ok(false) => return Ok(()),
                Err(error) => return Err(connect_error(&self.load.nodes[connection.node].name, &error)),
            },
            _ if event.writable && !connection.unsent.is_empty() => {
                let unsent = std::mem::take(&mut connection.unsent);
                self.write(at, &unsent)?;
            }
            _ => {}
        }
        if event.drain {
            self.connections[at].stream.drain();
        }
        if event.readable { self.read(at) } else { Ok(()) }
    }

    fn send_handshake(&mut self, at: usize) -> Result<(), String> {
        let (handshake, replies) = (std::mem::take(&mut self.handshake.0), self.handshake.1);
        if replies == 0 {
            return self.send_next(at, ticks());
        }
        self.connections[at].phase = Phase::Handshake;
        self.connections[at].pending = u64::from(replies);
        let written = self.write(at, &handshake);
        self.handshake.0 = handshake;
        written
    }

    fn read(&mut self, at: usize) -> Result<(), String> {
        loop {
            let connection = &mut self.connections[at];
            let len = match connection.stream.read(&mut self.buffer) {
                Ok(IoStatus::Bytes(len)) => len,
                Ok(IoStatus::WouldBlock) => return Ok(()),
                Ok(IoStatus::Closed) => return self.on_disconnect(at, "Server closed the connection"),
                Err(error) => return self.on_disconnect(at, &reason(&error)),
            };
            let now = ticks();
            let mut first_error = None;
            let count = connection.replies.feed(&self.buffer[..len], |error| {
                first_error.get_or_insert_with(|| error.to_vec());
            });
            let (more, pending) = (connection.stream.may_have_more(), connection.pending);
            // A server at `maxclients` sends an error before any request. Handle errors first, so that this one is not
            // reported as an unexpected reply.
            if let Some(error) = first_error {
                self.on_error_reply(at, &error)?;
            }
            let count = count.ok().filter(|count| *count <= pending);
            let count = count.ok_or("Error: Protocol error: the server sent an invalid or unexpected reply")?;
            if count > 0 {
                self.on_replies(at, count, now)?;
            }
            // Stop reading if `-k 0` has replaced the connection by now. The new one gets its own poll events.
            if !more || self.connections[at].phase == Phase::Connecting {
                return Ok(());
            }
        }
    }

    /// Handles a closed connection. This is an error unless the connection is idle and no job is sending requests.
    fn on_disconnect(&mut self, at: usize, why: &str) -> Result<(), String> {
        let connection = &mut self.connections[at];
        if connection.phase != Phase::Idle || self.limit > 0 {
            return Err(format!("Error: {why}"));
        }
        self.net.remove(&mut connection.stream, connection.token);
        (connection.phase, connection.stream) = (Phase::Closed, Stream::null());
        Ok(())
    }

    fn on_replies(&mut self, at: usize, count: u64, now: u64) -> Result<(), String> {
        let connection = &mut self.connections[at];
        connection.pending -= count;
        if connection.phase == Phase::Busy {
            let ns = ticks_to_ns(now.saturating_sub(connection.start));
            self.latencies.record(ns, count);
            self.latency_ns += ns * count;
            self.meter.requests.store(self.latencies.count(), Relaxed);
            self.meter.latency_ns.store(self.latency_ns, Relaxed);
        }
        if connection.pending > 0 {
            return Ok(());
        }
        if connection.phase == Phase::Busy && !self.load.keepalive {
            self.net.remove(&mut connection.stream, connection.token);
            return self.connect(at);
        }
        self.send_next(at, now)
    }

    /// Sends the next batch on a connection that has no outstanding replies, or queues the connection until the `--rps`
    /// limit allows the batch.
    fn send_next(&mut self, at: usize, now: u64) -> Result<(), String> {
        let mut due = None;
        if let Some(limiter) = self.rate_limiter.as_mut().filter(|_| self.limit > 0) {
            if limiter.due > now {
                self.set_idle(at);
                self.waiting.push_back(at);
                return Ok(());
            }
            // The batch missed its `--rps` schedule because the server was slow, so the delay counts as latency.
            due = Some(limiter.due);
            limiter.due += limiter.gap;
        }
        self.send(at, now, due)
    }

    fn set_idle(&mut self, at: usize) {
        self.connections[at].phase = Phase::Idle;
        self.busy -= 1;
    }

    /// Reserves a batch from the job's remaining requests, if any, and sends it. Latency is measured from `due` if it
    /// is given.
    fn send(&mut self, at: usize, now: u64, due: Option<u64>) -> Result<(), String> {
        let batch_size = self.load.batch_size();
        let is_over = self.limit == 0 || now >= self.end;
        let before = if is_over { u64::MAX } else { self.shared.issued.fetch_add(batch_size, Relaxed) };
        if before >= self.limit {
            self.set_idle(at);
            self.waiting.clear();
            return Ok(());
        }
        let connection = &mut self.connections[at];
        let bytes = self.requests[connection.node].next(&mut self.rng, before / self.load.test.commands);
        (connection.phase, connection.pending, connection.start) = (Phase::Busy, batch_size, due.unwrap_or_else(ticks));
        write_or_buffer(connection, bytes).or_else(|why| self.on_disconnect(at, &why))
    }

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), String> {
        write_or_buffer(&mut self.connections[at], bytes).or_else(|why| self.on_disconnect(at, &why))
    }

    /// Handles an error reply. An error invalidates the measurement and ends the run, unless it indicates that a slot
    /// has moved.
    fn on_error_reply(&mut self, at: usize, error: &[u8]) -> Result<(), String> {
        let connection = &self.connections[at];
        let node = &self.load.nodes[connection.node];
        let text = String::from_utf8_lossy(error);
        if node.tag.is_none() {
            return Err(format!("Error from server: {text}"));
        }
        let moved = ["MOVED", "ASK", "CLUSTERDOWN"].iter().any(|word| text.starts_with(word));
        if !moved || connection.phase != Phase::Busy || !self.load.test.has_tag() {
            return Err(format!("Error from server {}: {text}", node.name));
        }
        if connection.start > self.slots_fetched_at {
            if text.starts_with("CLUSTERDOWN") {
                eprintln!("Error from server {}: {text}.", node.name);
                std::thread::sleep(Duration::from_secs(1));
            }
            eprintln!("WARNING: Cluster slots configuration changed, fetching new one...");
            for (request, tag) in self.requests.iter_mut().zip(topology::refresh_tags(&node.resolved_addr, self.load)?)
            {
                *request = self.load.request(Some(&tag));
            }
            self.slots_fetched_at = ticks();
        }
        Ok(())
    }
}

/// Returns the error message for a worker's failed connection attempt. The benchmark's initial connection to the same
/// server has already succeeded.
fn connect_error(name: &str, error: &io::Error) -> String {
    // A server at `maxclients` normally sends an error, but before the TLS handshake it can only close the connection.
    let hint = if error.kind() == ErrorKind::ConnectionReset { ". The server may have reached maxclients" } else { "" };
    format!("Error: {} ({name}){hint}", reason(error))
}

/// Writes `bytes` and buffers the part that the socket does not accept.
#[inline]
fn write_or_buffer(connection: &mut Connection, bytes: &[u8]) -> Result<(), String> {
    let written = match connection.stream.write(bytes) {
        Ok(IoStatus::Bytes(written)) => written,
        Ok(IoStatus::WouldBlock) => 0,
        Ok(IoStatus::Closed) => return Err("Server closed the connection".to_owned()),
        Err(error) => return Err(reason(&error)),
    };
    if written < bytes.len() {
        connection.unsent.extend_from_slice(&bytes[written..]);
    }
    Ok(())
}
