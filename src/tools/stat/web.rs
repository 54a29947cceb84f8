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

use super::http::{self, Rules, Wanted};
use super::options::Listen;
use crate::net::stream::IoStatus;
use crate::net::{Listener, Reactor, Stream};
use crate::sys::pipe;

const CONNECTIONS_MAX: usize = 64;
/// How long a request, and its answer, may take.
const PATIENCE: Duration = Duration::from_secs(10);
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
    pub fn start(listen: &Listen, rules: Rules) -> io::Result<Web> {
        let mut listener = Listener::tcp(listen.address, 128)?;
        let port = listener.local_port().unwrap_or(listen.address.port());
        let ((bell, wake), (updates, inbox)) = (pipe::from_child()?, channel());
        let mut reactor = Reactor::new()?;
        let Listener::Tcp(socket) = &mut listener else { return Err(io::ErrorKind::Unsupported.into()) };
        reactor.add(socket, Route::Door)?;
        reactor.add_fd(bell.as_raw_fd(), Route::Bell)?;
        let mut house = House {
            listener,
            bell,
            inbox,
            reactor,
            rules,
            guests: Slab::new(),
            events: Events::default(),
            metrics: String::new(),
        };
        thread::spawn(move || house.run());
        Ok(Web { updates, wake, port })
    }

    /// `false`: the thread has ended.
    pub fn publish(&mut self, update: Update) -> bool {
        self.updates.send(update).is_ok() && self.wake.write_all(b"!").is_ok()
    }
}

#[derive(Clone, Copy)]
enum Route {
    Door,
    Bell,
    Guest(usize),
}

/// The latest events, each with its number.
#[derive(Default)]
struct Events {
    kept: VecDeque<Vec<u8>>,
    /// The number of the first.
    first: u64,
    bytes: usize,
}

impl Events {
    fn push(&mut self, event: &str) {
        let bytes = format!("data: {event}\n\n").into_bytes();
        self.bytes += bytes.len();
        self.kept.push_back(bytes);
        while self.kept.len() > EVENTS_MAX || self.bytes > BYTES_MAX && self.kept.len() > 1 {
            self.bytes -= self.kept.pop_front().map_or(0, |event| event.len());
            self.first += 1;
        }
    }

    fn get(&self, number: u64) -> Option<&[u8]> {
        self.kept.get(usize::try_from(number.checked_sub(self.first)?).ok()?).map(Vec::as_slice)
    }
}

/// A connection, and how far it is.
struct Guest {
    stream: Stream,
    token: Token,
    since: Instant,
    state: State,
}

enum State {
    Asks(Vec<u8>),
    /// An answer, and how much of it has gone; behind that of a stream come events.
    Hears {
        answer: Vec<u8>,
        sent: usize,
        events: bool,
    },
    /// The number of an event, and how much of it has gone.
    Listens {
        event: u64,
        sent: usize,
    },
}

struct House {
    listener: Listener,
    bell: File,
    inbox: Receiver<Update>,
    reactor: Reactor<Route>,
    rules: Rules,
    guests: Slab<Guest>,
    events: Events,
    metrics: String,
}

impl House {
    fn run(&mut self) {
        let mut ready = VecDeque::new();
        // Without its poll there is nothing that it could do; who publishes next hears of the end.
        while self.reactor.wait(Duration::from_secs(1), &mut ready).is_ok() {
            for route in ready.drain(..).map(|ready| ready.route).collect::<Vec<_>>() {
                match route {
                    Route::Door => self.welcome(),
                    Route::Bell => while matches!(self.bell.read(&mut [0; 64]), Ok(1..)) {},
                    Route::Guest(number) => self.serve(number),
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
            let listening =
                |(number, guest): (usize, &Guest)| matches!(guest.state, State::Listens { .. }).then_some(number);
            for number in self.guests.iter().filter_map(listening).collect::<Vec<_>>() {
                self.serve(number);
            }
            let is_late =
                |guest: &Guest| !matches!(guest.state, State::Listens { .. }) && guest.since.elapsed() > PATIENCE;
            let late: Vec<usize> =
                self.guests.iter().filter(|(_, guest)| is_late(guest)).map(|(number, _)| number).collect();
            late.into_iter().for_each(|number| self.part(number));
        }
    }

    fn welcome(&mut self) {
        // One that could not be accepted has gone, or comes with the next.
        while let Ok(Some(stream)) = self.listener.accept() {
            if self.guests.len() < CONNECTIONS_MAX {
                let entry = self.guests.vacant_entry();
                let mut guest =
                    Guest { stream, token: Token(0), since: Instant::now(), state: State::Asks(Vec::new()) };
                if let Ok(token) = self.reactor.add(&mut guest.stream, Route::Guest(entry.key())) {
                    guest.token = token;
                    entry.insert(guest);
                }
            }
        }
    }

    fn part(&mut self, number: usize) {
        if let Some(mut guest) = self.guests.try_remove(number) {
            self.reactor.remove(&mut guest.stream, guest.token);
        }
    }

    fn serve(&mut self, number: usize) {
        let Some(guest) = self.guests.get_mut(number) else { return };
        if !(guest.hear(&self.rules, &self.metrics) && guest.tell(&self.events)) {
            self.part(number);
        }
    }
}

impl Guest {
    /// Reads what has come; `false`: the other side has gone.
    fn hear(&mut self, rules: &Rules, metrics: &str) -> bool {
        let mut piece = [0; 4096];
        loop {
            let len = match self.stream.read(&mut piece) {
                Ok(IoStatus::Bytes(len)) => len,
                Ok(IoStatus::WouldBlock) => return true,
                // Who has said all may still want to hear the answer.
                Ok(IoStatus::Closed) => return matches!(self.state, State::Hears { events: false, .. }),
                Err(_) => return false,
            };
            // What comes behind a request is nothing to us.
            let State::Asks(head) = &mut self.state else { continue };
            head.extend_from_slice(&piece[..len]);
            let Some(asked) = http::read(head, rules) else { continue };
            let (answer, goes_on) = match asked {
                Ok(Wanted::Page) => (http::page(), false),
                Ok(Wanted::Metrics) => (http::metrics(metrics), false),
                Ok(Wanted::Events) => (http::events(), true),
                Err(refusal) => (refusal, false),
            };
            self.state = State::Hears { answer, sent: 0, events: goes_on };
        }
    }

    /// Writes as much as is taken; `false`: all is said, or nobody listens.
    fn tell(&mut self, events: &Events) -> bool {
        loop {
            let (rest, sent) = match &mut self.state {
                State::Asks(_) => return true,
                State::Hears { answer, sent, events: goes_on } if *sent == answer.len() => {
                    if !*goes_on {
                        return false;
                    }
                    self.state = State::Listens { event: events.first, sent: 0 };
                    continue;
                }
                State::Hears { answer, sent, .. } => (&answer[*sent..], sent),
                State::Listens { event, sent } => {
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
    fn old_events_go() {
        let mut events = Events::default();
        (0..EVENTS_MAX as u64 + 5).for_each(|number| events.push(&number.to_string()));
        assert_eq!((events.get(4), events.get(5)), (None, Some(b"data: 5\n\n".as_slice())));
        assert_eq!(events.get(EVENTS_MAX as u64 + 5), None);
        events.push(&"x".repeat(2 * BYTES_MAX));
        assert_eq!((events.kept.len(), events.bytes > BYTES_MAX), (1, true), "the latest stays, whatever its size");
    }
}
