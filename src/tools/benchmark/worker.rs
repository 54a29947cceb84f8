//! [`Worker`]: one thread of load, with its own event loop and its own connections.
//!
//! *Duty:* open connections, send the request on each as soon as the last one is answered (or when it is due), and take
//! the time. *Does not know:* what is asked, and what the other threads do, but for the count of requests that all take
//! from. *Invariants:* each connection has one sending under way at most; a reply costs one read and one write, and
//! nothing is allocated for it. *Counterpart in C Redis:* `readHandler`, `writeHandler`, `clientDone`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use mio::Token;

use super::crew::{Meter, Order, Report, Shared};
use super::latency::Latencies;
use super::load::Load;
use super::replies::Replies;
use super::requests::Request;
use super::topology::{self, Asked};
use crate::base::rng::Rng;
use crate::net::stream::IoStatus;
use crate::net::{Reactor, Ready, Stream};
use crate::resp::encode;
use crate::sys::clock::{monotonic_ns, ns_to_ticks, ticks, ticks_to_ns};
use crate::tools::connection::reason;
use crate::tools::tls;

/// The longest sleep, after which a thread looks whether it shall stop.
const NAP: Duration = Duration::from_millis(100);
const READ: usize = 64 << 10;
/// So many connections are begun at a time: what the queue of a listener holds.
const OPENED_AT_ONCE: usize = 64;
/// So long a connection may take at least before it is begun anew, and so many times what the quickest one took.
const SLOW_NS: u64 = 50_000_000;
const SLOW_TIMES: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connecting,
    Greeting,
    Free,
    Busy,
    Gone,
}

struct Connection {
    stream: Stream,
    token: Token,
    node: usize,
    phase: Phase,
    /// Replies that are to come.
    pending: u64,
    /// When the request began, or the connection, in ticks.
    start: u64,
    replies: Replies,
    /// What the kernel has not taken yet.
    unsent: Vec<u8>,
}

/// When the next sending is due, where there is a rate.
struct Pace {
    due: u64,
    gap: u64,
}

pub struct Worker<'a> {
    load: &'a Load,
    shared: &'a Shared,
    meter: &'a Meter,
    net: Reactor<usize>,
    /// The room for events, kept from turn to turn.
    ready: VecDeque<Ready<usize>>,
    connections: Vec<Connection>,
    /// One for each node.
    requests: Vec<Request>,
    greeting: (Vec<u8>, u32),
    buffer: Vec<u8>,
    rng: Rng,
    latencies: Latencies,
    latency_ns: u64,
    pace: Option<Pace>,
    /// Connections that wait until a sending is due.
    waiting: VecDeque<usize>,
    /// Connections that are not free.
    busy: usize,
    /// Requests of this order, of all threads; 0 between orders.
    limit: u64,
    /// When no more requests are begun, in ticks.
    end: u64,
    /// When the slots of a cluster were last asked for.
    mapped: u64,
    /// What the quickest connection took, in ticks.
    quickest: u64,
}

impl<'a> Worker<'a> {
    pub fn new(number: usize, load: &'a Load, shared: &'a Shared, meter: &'a Meter) -> Result<Worker<'a>, String> {
        let of = |tag: &Option<[u8; 5]>| load.request(tag.as_ref());
        let (mut greeting, mut replies) = load.login.handshake();
        let mut say = |wanted: bool, words: &[&[u8]]| {
            if wanted {
                encode::request(&mut greeting, words.iter().copied());
                replies += 1;
            }
        };
        say(load.tracking, &[b"CLIENT", b"TRACKING", b"on"]);
        say(load.asked != Asked::Masters, &[b"READONLY"]);
        let per_thread = |rate: f64| load.sending() as f64 * load.threads as f64 * 1e9 / rate;
        let mut worker = Worker {
            load,
            shared,
            meter,
            net: Reactor::new().map_err(|error| format!("FATAL: no event loop: {}", reason(&error)))?,
            ready: VecDeque::new(),
            connections: Vec::new(),
            requests: load.nodes.iter().map(|node| of(&node.tag)).collect(),
            greeting: (greeting, replies),
            buffer: vec![0; READ],
            rng: Rng::new(load.seed.wrapping_add(number as u64)),
            latencies: Latencies::new(load.digits),
            latency_ns: 0,
            pace: load.rate.map(|rate| Pace { due: 0, gap: ns_to_ticks(per_thread(rate) as u64) }),
            waiting: VecDeque::new(),
            busy: 0,
            limit: 0,
            end: 0,
            mapped: 0,
            quickest: u64::MAX,
        };
        worker.open(number)?;
        Ok(worker)
    }

    /// Does what is ordered until nobody orders any more.
    pub fn work(&mut self, orders: &Receiver<Order>, tell: &Sender<Result<Report, String>>) -> Result<(), String> {
        // Whoever has ended the crew does not listen.
        let _ = tell.send(Ok(Report::Open));
        while let Ok(order) = orders.recv() {
            match order {
                Order::Idle => self.idle()?,
                Order::Send { requests, within_ns } => {
                    let began = monotonic_ns();
                    self.send_all(requests, within_ns)?;
                    let latencies = std::mem::replace(&mut self.latencies, Latencies::new(self.load.digits));
                    let _ = tell.send(Ok(Report::Done { latencies, began, ended: monotonic_ns() }));
                }
            }
        }
        Ok(())
    }

    fn stopped(&self) -> bool {
        self.shared.stop.load(Relaxed)
    }

    /// Opens this thread's connections and waits until each has greeted.
    fn open(&mut self, number: usize) -> Result<(), String> {
        let (threads, nodes) = (self.load.threads, self.load.nodes.len());
        for at in 0..self.load.clients_of(number) {
            // All nodes have their turn, whether there are more of them or of threads.
            let node = (at * threads + number) % nodes;
            let stream = Stream::null();
            let (phase, replies, unsent) = (Phase::Free, Replies::default(), Vec::new());
            let token = Token(0);
            self.connections.push(Connection { stream, token, node, phase, pending: 0, start: 0, replies, unsent });
            self.busy += 1;
            self.connect(at)?;
            self.open_until(OPENED_AT_ONCE)?;
        }
        self.open_until(1)?;
        self.meter.clients.store(self.connections.len() as u64, Relaxed);
        Ok(())
    }

    /// Until less than so many connections are being opened.
    fn open_until(&mut self, less: usize) -> Result<(), String> {
        let mut looked = ticks();
        while self.busy >= less && !self.stopped() {
            self.turn(Duration::from_nanos(SLOW_NS))?;
            let slow = ns_to_ticks(SLOW_NS).max(self.quickest.saturating_mul(SLOW_TIMES));
            if ticks().saturating_sub(looked) > slow {
                looked = ticks();
                self.knock_again(looked.saturating_sub(slow))?;
            }
        }
        Ok(())
    }

    /// Begins connections anew that were begun before a moment. A listener whose queue is full drops who comes, and the
    /// kernel tries again only after one second, then two, then four.
    fn knock_again(&mut self, before: u64) -> Result<(), String> {
        for at in 0..self.connections.len() {
            let connection = &mut self.connections[at];
            let is_late = connection.phase == Phase::Connecting && connection.start < before;
            // With TLS the server has a part in it, which may take long.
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
        let begun = node.door.start_connect().and_then(|mut stream| {
            stream.set_client_options(0)?;
            let token = self.net.add(&mut stream, at)?;
            Ok((stream, token))
        });
        (connection.stream, connection.token) = begun.map_err(|error| unconnected(&node.name, &error))?;
        (connection.phase, connection.start) = (Phase::Connecting, ticks());
        connection.replies = Replies::default();
        Ok(())
    }

    fn idle(&mut self) -> Result<(), String> {
        while !self.stopped() {
            self.turn(NAP)?;
            let open = self.connections.iter().filter(|connection| connection.phase != Phase::Gone).count();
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
        if let Some(pace) = &mut self.pace {
            pace.due = now;
        }
        for at in 0..self.connections.len() {
            if self.connections[at].phase == Phase::Gone {
                return Err("Error: Server closed the connection".to_owned());
            }
            self.busy += 1;
            self.next(at, ticks())?;
        }
        while (self.busy > 0 || !self.waiting.is_empty()) && !self.stopped() {
            let nap = self.nap();
            self.turn(nap)?;
            self.send_what_is_due()?;
        }
        self.limit = 0;
        Ok(())
    }

    /// Until the next sending is due, less a part of a millisecond: the kernel sleeps whole ones.
    fn nap(&self) -> Duration {
        let Some(pace) = self.pace.as_ref().filter(|_| !self.waiting.is_empty()) else { return NAP };
        let ns = ticks_to_ns(pace.due.min(self.end).saturating_sub(ticks()));
        Duration::from_millis(ns / 1_000_000).min(NAP)
    }

    fn send_what_is_due(&mut self) -> Result<(), String> {
        let now = ticks();
        while let Some(at) = self.waiting.front().copied() {
            let Some(pace) = self.pace.as_mut().filter(|pace| pace.due <= now || self.end <= now) else { break };
            pace.due += pace.gap;
            self.waiting.pop_front();
            self.busy += 1;
            // It was free when its time came: that it is sent a little late is this program's doing.
            self.send(at, now, None)?;
        }
        Ok(())
    }

    fn turn(&mut self, nap: Duration) -> Result<(), String> {
        let mut ready = std::mem::take(&mut self.ready);
        self.net.wait(nap, &mut ready).map_err(|error| format!("FATAL: the event loop: {}", reason(&error)))?;
        let served = ready.drain(..).try_for_each(|event| self.serve(event));
        self.ready = ready;
        served
    }

    fn serve(&mut self, event: Ready<usize>) -> Result<(), String> {
        let at = event.route;
        let connection = &mut self.connections[at];
        match connection.phase {
            Phase::Gone => return Ok(()),
            Phase::Connecting => match connection.stream.is_connected() {
                Ok(true) => {
                    self.quickest = self.quickest.min(ticks().saturating_sub(connection.start));
                    self.greet(at)?;
                }
                Ok(false) => return Ok(()),
                Err(error) => return Err(unconnected(&self.load.nodes[connection.node].name, &error)),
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

    fn greet(&mut self, at: usize) -> Result<(), String> {
        let (greeting, replies) = (std::mem::take(&mut self.greeting.0), self.greeting.1);
        if replies == 0 {
            return self.next(at, ticks());
        }
        self.connections[at].phase = Phase::Greeting;
        self.connections[at].pending = u64::from(replies);
        let written = self.write(at, &greeting);
        self.greeting.0 = greeting;
        written
    }

    fn read(&mut self, at: usize) -> Result<(), String> {
        loop {
            let connection = &mut self.connections[at];
            let len = match connection.stream.read(&mut self.buffer) {
                Ok(IoStatus::Bytes(len)) => len,
                Ok(IoStatus::WouldBlock) => return Ok(()),
                Ok(IoStatus::Closed) => return self.lost(at, "Server closed the connection"),
                Err(error) => return self.lost(at, &reason(&error)),
            };
            let now = ticks();
            let mut refused = None;
            let count = connection.replies.take(&self.buffer[..len], |error| {
                refused.get_or_insert_with(|| error.to_vec());
            });
            let (more, pending) = (connection.stream.may_have_more(), connection.pending);
            // A server that is full says so before it is asked.
            if let Some(error) = refused {
                self.refused(at, &error)?;
            }
            let count = count.ok().filter(|count| *count <= pending);
            let count = count.ok_or("Error: Protocol error: the server sends what is no reply")?;
            if count > 0 {
                self.answered(at, count, now)?;
            }
            // With `-k 0` it may be another connection by now, of which events will tell.
            if !more || self.connections[at].phase == Phase::Connecting {
                return Ok(());
            }
        }
    }

    /// The other side has closed. That is no failure for a connection that only stays open.
    fn lost(&mut self, at: usize, why: &str) -> Result<(), String> {
        let connection = &mut self.connections[at];
        if connection.phase != Phase::Free || self.limit > 0 {
            return Err(format!("Error: {why}"));
        }
        self.net.remove(&mut connection.stream, connection.token);
        (connection.phase, connection.stream) = (Phase::Gone, Stream::null());
        Ok(())
    }

    fn answered(&mut self, at: usize, count: u64, now: u64) -> Result<(), String> {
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
        self.next(at, now)
    }

    /// The connection has nothing to do: it takes the next requests upon itself, if there are any left and it is time.
    fn next(&mut self, at: usize, now: u64) -> Result<(), String> {
        let mut due = None;
        if let Some(pace) = self.pace.as_mut().filter(|_| self.limit > 0) {
            if pace.due > now {
                self.rest(at);
                self.waiting.push_back(at);
                return Ok(());
            }
            // It is late because the server was: that counts.
            due = Some(pace.due);
            pace.due += pace.gap;
        }
        self.send(at, now, due)
    }

    fn rest(&mut self, at: usize) {
        self.connections[at].phase = Phase::Free;
        self.busy -= 1;
    }

    /// Takes requests and sends them, if there are any left. They count from when they were `due`.
    fn send(&mut self, at: usize, now: u64, due: Option<u64>) -> Result<(), String> {
        let sending = self.load.sending();
        let is_over = self.limit == 0 || now >= self.end;
        let before = if is_over { u64::MAX } else { self.shared.issued.fetch_add(sending, Relaxed) };
        if before >= self.limit {
            self.rest(at);
            self.waiting.clear();
            return Ok(());
        }
        let connection = &mut self.connections[at];
        let bytes = self.requests[connection.node].next(&mut self.rng, before / self.load.test.commands);
        (connection.phase, connection.pending, connection.start) = (Phase::Busy, sending, due.unwrap_or_else(ticks));
        put(connection, bytes).or_else(|why| self.lost(at, &why))
    }

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), String> {
        put(&mut self.connections[at], bytes).or_else(|why| self.lost(at, &why))
    }

    /// The server has answered with an error. What it measures then is not what was asked for, so that is the end, unless
    /// a slot has moved.
    fn refused(&mut self, at: usize, error: &[u8]) -> Result<(), String> {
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
        if connection.start > self.mapped {
            if text.starts_with("CLUSTERDOWN") {
                eprintln!("Error from server {}: {text}.", node.name);
                std::thread::sleep(Duration::from_secs(1));
            }
            eprintln!("WARNING: Cluster slots configuration changed, fetching new one...");
            for (request, tag) in self.requests.iter_mut().zip(topology::tags_now(&node.door, self.load)?) {
                *request = self.load.request(Some(&tag));
            }
            self.mapped = ticks();
        }
        Ok(())
    }
}

/// A further connection has failed: the first, by which the server was looked at, was there.
fn unconnected(name: &str, error: &io::Error) -> String {
    // A server that is full says so, but not before both have agreed on TLS.
    let hint = if error.kind() == ErrorKind::ConnectionReset { ". It may be full: see its maxclients" } else { "" };
    format!("Error: {} ({name}){hint}", reason(error))
}

/// Writes, and keeps what the kernel does not take.
#[inline]
fn put(connection: &mut Connection, bytes: &[u8]) -> Result<(), String> {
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
