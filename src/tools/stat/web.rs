//! `Web`: the HTTP server for the page, the event stream and the metrics.
//!
//! One thread runs an event loop over all connections and receives updates through a channel. The `http` module parses
//! and authorizes requests.
//!
//! Invariants: events are stored once and each browser reads them at its own pace; a slow browser misses events and
//! uses no extra memory. The number of connections is limited, and a stalled request is closed. The HTTP server never
//! delays sampling.

use std::collections::VecDeque;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use mio::Token;
use redstart_os::net::http::metrics_response;
use redstart_os::net::stream::IoStatus;
use redstart_os::net::{Listener, Reactor, Stream};
use redstart_os::sys::pipe;
use slab::Slab;

use super::dashboard::{PageState, Snapshot};
use super::http::{self, AccessPolicy, Resource};
use super::options::Listen;
use super::prometheus::Latest;

const MAX_CONNECTIONS: usize = 64;
/// The time limit for receiving a request and sending its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of past events that a newly connected browser receives: a few minutes' worth for one server.
/// `BYTES_MAX` limits their total size.
const EVENTS_MAX: usize = 300;
const BYTES_MAX: usize = 1 << 20;

/// The data of one round of sampling.
pub struct Update {
    /// The data of the server-sent event for browsers: a JSON array without newlines.
    pub event: String,
    pub metrics: Latest,
    /// The data of the page, if it is served.
    pub page: Option<Snapshot>,
}

pub struct Web {
    updates: Sender<Update>,
    wake: PipeWriter,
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
            metrics: Latest::default(),
            page: PageState::default(),
        };
        thread::spawn(move || server.run());
        Ok(Web { updates, wake, port })
    }

    /// Sends an update to the server thread. Returns false if the thread has exited.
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

/// The most recent server-sent events for browsers, numbered consecutively.
#[derive(Default)]
struct Events {
    history: VecDeque<Vec<u8>>,
    /// The number of the oldest stored event.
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

/// An HTTP connection and its state.
struct HttpClient {
    stream: Stream,
    token: Token,
    since: Instant,
    state: State,
}

enum State {
    ReadingRequest(Vec<u8>),
    /// Sending a response, of which `sent` bytes are written. If `events` is set, the event stream follows.
    SendingResponse {
        response: Vec<u8>,
        sent: usize,
        events: bool,
    },
    /// Streaming events: `sent` bytes of event number `event` are written.
    Streaming {
        event: u64,
        sent: usize,
    },
}

struct HttpServer {
    listener: Listener,
    wake_reader: PipeReader,
    inbox: Receiver<Update>,
    reactor: Reactor<Route>,
    policy: AccessPolicy,
    clients: Slab<HttpClient>,
    events: Events,
    metrics: Latest,
    page: PageState,
}

impl HttpServer {
    fn run(&mut self) {
        let mut ready = VecDeque::new();
        let mut must_accept = false;
        // If polling fails, the thread exits and the next `publish` returns false.
        while self.reactor.wait(Duration::from_secs(1), &mut ready).is_ok() {
            for route in ready.drain(..).map(|ready| ready.route).collect::<Vec<_>>() {
                match route {
                    Route::Listener => must_accept = true,
                    Route::Wakeup => while matches!(self.wake_reader.read(&mut [0; 64]), Ok(1..)) {},
                    Route::Client(number) => self.serve(number),
                }
            }
            // Retry after an error, because the kernel reports no further event for connections that already wait.
            must_accept = must_accept && self.accept_clients().is_err();
            loop {
                match self.inbox.try_recv() {
                    Ok(update) => {
                        self.events.push(&update.event);
                        self.metrics = update.metrics;
                        if let Some(snapshot) = update.page {
                            self.page.update(snapshot, update.event);
                        }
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

    fn accept_clients(&mut self) -> io::Result<()> {
        while let Some(stream) = self.listener.accept()? {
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
        Ok(())
    }

    fn close(&mut self, number: usize) {
        if let Some(mut client) = self.clients.try_remove(number) {
            self.reactor.remove(&mut client.stream, client.token);
        }
    }

    fn serve(&mut self, number: usize) {
        let Some(client) = self.clients.get_mut(number) else { return };
        if !(client.read_request(&self.policy, &self.metrics, &self.page) && client.write_output(&self.events)) {
            self.close(number);
        }
    }
}

impl HttpClient {
    /// Reads the available input and prepares the response once the request is complete. Returns false if the
    /// connection must be closed.
    fn read_request(&mut self, policy: &AccessPolicy, metrics: &Latest, page: &PageState) -> bool {
        let mut piece = [0; 4096];
        loop {
            let len = match self.stream.read(&mut piece) {
                Ok(IoStatus::Bytes(len)) => len,
                Ok(IoStatus::WouldBlock) => return true,
                // A client that has shut down its write side may still be waiting for the response.
                Ok(IoStatus::Closed) => return matches!(self.state, State::SendingResponse { events: false, .. }),
                Err(_) => return false,
            };
            // Input after the request is ignored.
            let State::ReadingRequest(head) = &mut self.state else { continue };
            head.extend_from_slice(&piece[..len]);
            let Some(request) = http::parse_request(head, policy) else { continue };
            let (response, is_stream) = match request {
                Ok(Resource::Asset(asset)) => (http::asset(asset), false),
                Ok(Resource::State(after_ms)) => (http::json(&page.json(after_ms)), false),
                Ok(Resource::Metrics) => (metrics_response(metrics.render_all()), false),
                Ok(Resource::Scrape(target)) => (metrics.scrape_response(&target), false),
                Ok(Resource::Events) => (http::events(), true),
                Err(refusal) => (refusal, false),
            };
            self.state = State::SendingResponse { response, sent: 0, events: is_stream };
        }
    }

    /// Writes as much as the socket accepts. Returns false if the response is complete or the connection must be
    /// closed.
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
                        // The next event for this browser has been dropped from the history. Skip to the oldest stored
                        // event, or close the connection if the dropped event was partly sent.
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
        assert_eq!(
            (events.history.len(), events.bytes > BYTES_MAX),
            (1, true),
            "the latest event is kept, whatever its size"
        );
    }
}
