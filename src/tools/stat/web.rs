//! [`Web`]: the page, its events and the metrics, for any number of browsers.
//!
//! *Duty:* a thread with one loop over all connections; what there is to tell arrives through a channel. *Does not
//! know:* what a request may ask (`http`), nor what is told. *Invariants:* events are kept once, and every browser
//! reads them from there as fast as it can: one that is slow misses some, and costs no memory. A connection that does
//! not get on is closed, and there are only so many. Nothing that happens here holds up the looks at the servers.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use mio::Token;
use slab::Slab;

use super::http::{self, AccessPolicy, Resource};
use super::options::Listen;
use crate::net::stream::IoStatus;
use crate::net::{Listener, Reactor, Stream};
use crate::sys::pipe;

const MAX_CONNECTIONS: usize = 64;
/// How long a request, and its answer, may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// What a browser that comes later still gets: some minutes of one server.
const EVENTS_MAX: usize = 300;
const BYTES_MAX: usize = 1 << 20;

/// What there is to tell now.
pub struct Update {
    /// A JSON array, without line ends.
    pub event: String,
    pub metrics: String,
}

pub struct Web {
    updates: Sender<Update>,
    wake: File,
    pub port: u16,
}

impl Web {
    pub fn start(listen: &Listen, policy: AccessPolicy) -> io::Result<Web> {
        let mut listener = Listener::tcp(listen.address, 128)?;
        let port = listener.local_port().unwrap_or(listen.address.port());
        let ((wake_reader, wake), (updates, inbox)) = (pipe::from_child()?, channel());
        let mut reactor = Reactor::new()?;
        let Listener::Tcp(socket) = &mut listener else { return Err(io::ErrorKind::Unsupported.into()) };
        reactor.add(socket, Route::Listener)?;
        reactor.add_fd(wake_reader.as_raw_fd(), Route::Wakeup)?;
        let mut server = HttpServer {
            listener,
            wake_reader,
            inbox,
            reactor,
            policy,
            clients: Slab::new(),
            events: Events::default(),
            metrics: String::new(),
        };
        thread::spawn(move || server.run());
        Ok(Web { updates, wake, port })
    }

    /// `false`: the thread has ended.
    pub fn publish(&mut self, update: Update) -> bool {
        self.updates.send(update).is_ok() && self.wake.write_all(b"!").is_ok()
    }
}

#[derive(Clone, Copy)]
enum Route {
    Listener,
    Wakeup,
    Client(usize),
}

/// The latest events, each with its number.
#[derive(Default)]
struct Events {
    history: VecDeque<Vec<u8>>,
    /// The number of the first.
    first: u64,
    bytes: usize,
}

impl Events {
    fn push(&mut self, event: &str) {
        let bytes = format!("data: {event}\n\n").into_bytes();
        self.bytes += bytes.len();
        self.history.push_back(bytes);
        while self.history.len() > EVENTS_MAX || self.bytes > BYTES_MAX && self.history.len() > 1 {
            self.bytes -= self.history.pop_front().map_or(0, |event| event.len());
            self.first += 1;
        }
    }

    fn get(&self, number: u64) -> Option<&[u8]> {
        self.history.get(usize::try_from(number.checked_sub(self.first)?).ok()?).map(Vec::as_slice)
    }
}

/// A connection, and how far it is.
struct HttpClient {
    stream: Stream,
    token: Token,
    since: Instant,
    state: State,
}

enum State {
    ReadingRequest(Vec<u8>),
    /// An answer, and how much of it has gone; behind that of a stream come events.
    SendingResponse {
        response: Vec<u8>,
        sent: usize,
        events: bool,
    },
    /// The number of an event, and how much of it has gone.
    Streaming {
        event: u64,
        sent: usize,
    },
}

struct HttpServer {
    listener: Listener,
    wake_reader: File,
    inbox: Receiver<Update>,
    reactor: Reactor<Route>,
    policy: AccessPolicy,
    clients: Slab<HttpClient>,
    events: Events,
    metrics: String,
}

impl HttpServer {
    fn run(&mut self) {
        let mut ready = VecDeque::new();
        // Without its poll there is nothing that it could do; who publishes next hears of the end.
        while self.reactor.wait(Duration::from_secs(1), &mut ready).is_ok() {
            for route in ready.drain(..).map(|ready| ready.route).collect::<Vec<_>>() {
                match route {
                    Route::Listener => self.accept_clients(),
                    Route::Wakeup => while matches!(self.wake_reader.read(&mut [0; 64]), Ok(1..)) {},
                    Route::Client(number) => self.serve(number),
                }
            }
            loop {
                match self.inbox.try_recv() {
                    Ok(update) => {
                        self.events.push(&update.event);
                        self.metrics = update.metrics;
                    }
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            let streaming = |(number, client): (usize, &HttpClient)| {
                matches!(client.state, State::Streaming { .. }).then_some(number)
            };
            for number in self.clients.iter().filter_map(streaming).collect::<Vec<_>>() {
                self.serve(number);
            }
            let is_late = |client: &HttpClient| {
                !matches!(client.state, State::Streaming { .. }) && client.since.elapsed() > REQUEST_TIMEOUT
            };
            let late: Vec<usize> =
                self.clients.iter().filter(|(_, client)| is_late(client)).map(|(number, _)| number).collect();
            late.into_iter().for_each(|number| self.close(number));
        }
    }

    fn accept_clients(&mut self) {
        // One that could not be accepted has gone, or comes with the next.
        while let Ok(Some(stream)) = self.listener.accept() {
            if self.clients.len() < MAX_CONNECTIONS {
                let entry = self.clients.vacant_entry();
                let mut client = HttpClient {
                    stream,
                    token: Token(0),
                    since: Instant::now(),
                    state: State::ReadingRequest(Vec::new()),
                };
                if let Ok(token) = self.reactor.add(&mut client.stream, Route::Client(entry.key())) {
                    client.token = token;
                    entry.insert(client);
                }
            }
        }
    }

    fn close(&mut self, number: usize) {
        if let Some(mut client) = self.clients.try_remove(number) {
            self.reactor.remove(&mut client.stream, client.token);
        }
    }

    fn serve(&mut self, number: usize) {
        let Some(client) = self.clients.get_mut(number) else { return };
        if !(client.read_request(&self.policy, &self.metrics) && client.write_output(&self.events)) {
            self.close(number);
        }
    }
}

impl HttpClient {
    /// Reads what has come; `false`: the other side has gone.
    fn read_request(&mut self, policy: &AccessPolicy, metrics: &str) -> bool {
        let mut piece = [0; 4096];
        loop {
            let len = match self.stream.read(&mut piece) {
                Ok(IoStatus::Bytes(len)) => len,
                Ok(IoStatus::WouldBlock) => return true,
                // Who has said all may still want to hear the answer.
                Ok(IoStatus::Closed) => return matches!(self.state, State::SendingResponse { events: false, .. }),
                Err(_) => return false,
            };
            // What comes behind a request is nothing to us.
            let State::ReadingRequest(head) = &mut self.state else { continue };
            head.extend_from_slice(&piece[..len]);
            let Some(request) = http::parse_request(head, policy) else { continue };
            let (response, is_stream) = match request {
                Ok(Resource::Page) => (http::page(), false),
                Ok(Resource::Metrics) => (http::metrics(metrics), false),
                Ok(Resource::Events) => (http::events(), true),
                Err(refusal) => (refusal, false),
            };
            self.state = State::SendingResponse { response, sent: 0, events: is_stream };
        }
    }

    /// Writes as much as is taken; `false`: all is said, or nobody listens.
    fn write_output(&mut self, events: &Events) -> bool {
        loop {
            let (rest, sent) = match &mut self.state {
                State::ReadingRequest(_) => return true,
                State::SendingResponse { response, sent, events: is_stream } if *sent == response.len() => {
                    if !*is_stream {
                        return false;
                    }
                    self.state = State::Streaming { event: events.first, sent: 0 };
                    continue;
                }
                State::SendingResponse { response, sent, .. } => (&response[*sent..], sent),
                State::Streaming { event, sent } => {
                    if *event < events.first {
                        // What it has missed does not matter, unless it has heard the half of it.
                        if *sent > 0 {
                            return false;
                        }
                        *event = events.first;
                    }
                    match events.get(*event) {
                        None => return true,
                        Some(bytes) if *sent == bytes.len() => {
                            (*event, *sent) = (*event + 1, 0);
                            continue;
                        }
                        Some(bytes) => (&bytes[*sent..], sent),
                    }
                }
            };
            match self.stream.write(rest) {
                Ok(IoStatus::Bytes(len)) => *sent += len,
                Ok(IoStatus::WouldBlock) => return true,
                Ok(IoStatus::Closed) | Err(_) => return false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_are_discarded() {
        let mut events = Events::default();
        (0..EVENTS_MAX as u64 + 5).for_each(|number| events.push(&number.to_string()));
        assert_eq!((events.get(4), events.get(5)), (None, Some(b"data: 5\n\n".as_slice())));
        assert_eq!(events.get(EVENTS_MAX as u64 + 5), None);
        events.push(&"x".repeat(2 * BYTES_MAX));
        assert_eq!((events.history.len(), events.bytes > BYTES_MAX), (1, true), "the latest stays, whatever its size");
    }
}
