//! [`Links`]: the connections that this server opens.
//!
//! *Duty:* look a name up, connect to one address after the other, read, write, close, keep the time limits, and say
//! what has come of it: each event names the link and whose it is. `waiting` has the connections whose user waits for
//! them. *Does not know:* what is said on a link, what is tried next, and [`Server`](super::Server): methods borrow the
//! reactor and are told the time. *Invariants:* an id is never used again, so one that is out of date means nothing. Who
//! hears `Failed` or `Closed` has nothing to close. A link that has nothing to say owns no buffer. *Counterpart in C
//! Redis:* `connectWithMaster`, `clusterLink`, `instanceLink`, each with its own reading and writing.

pub mod blocking;
mod input;

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;

use slab::Slab;

use super::event_loop::{Reactor, Ready, Route};
use crate::net::stream::IoStatus;
use crate::net::tls::Connector;
use crate::net::{Stream, connect};
use crate::sys::lookup::Lookup;
use input::{Input, READ_SIZE};

/// Whose a link is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// `replication::replica`, until the stream runs.
    Master,
    /// `cluster::bus`.
    Bus(super::cluster::BusLink),
    /// `sentinel::driver`: to an instance that this sentinel watches, or another sentinel.
    Watched(crate::sentinel::LinkId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkId {
    slot: u32,
    number: u64,
}

/// Where a link goes.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// A name or an address.
    pub host: &'a str,
    pub port: u16,
    /// The address that it comes from, where that is possible.
    pub source: Option<IpAddr>,
    /// The time until it is there, in microseconds, all addresses together.
    pub limit_us: Option<u64>,
    /// Where TLS is spoken.
    pub tls: Option<&'a Connector>,
}

/// What has come of a link.
#[derive(Debug)]
pub enum Event {
    /// It is connected.
    Up,
    /// It never will be, and is gone. `begun`: an address was tried, and did not take us.
    Failed { was_attempted: bool, error: io::Error },
    /// So many bytes more stand in [`Links::input`].
    Input(usize),
    /// The other side has closed it, or it broke. It is gone.
    Closed(Option<io::Error>),
}

/// A connection that has left the room.
pub struct Released {
    pub stream: Stream,
    /// What came and was not taken.
    pub unread: Vec<u8>,
    /// What the kernel has not taken yet.
    pub unsent: Vec<u8>,
}

/// How long an address may take to answer while there is another one, in microseconds.
const ADDRESS_TIMEOUT_US: u64 = 3_000_000;

/// A buffer that one large message has made larger than this is not kept.
const BUFFER_MAX: usize = 4 * READ_SIZE;

/// What a link may write before others get their turn.
const WRITE_SIZE: usize = 1024 * 1024;

pub struct Links {
    links: Slab<Link>,
    opened: u64,
    /// Those that have something to say, each once, in the order of their turns.
    ready_queue: VecDeque<LinkId>,
    /// Those whose name is being looked up.
    lookups: Vec<LinkId>,
    /// Before this no time limit is over.
    due_us: u64,
    /// Where bytes are read to, while no link needs it for longer.
    buffer: Vec<u8>,
    /// The link that was last shown its input.
    last_reader: Option<LinkId>,
}

struct Link {
    number: u64,
    owner: Owner,
    state: State,
    stream: Stream,
    token: Option<mio::Token>,
    input: Input,
    out: Vec<u8>,
    /// So much of `out` has the kernel.
    sent: usize,
    /// The kernel may take more: the last turn has ended before it refused.
    writable: bool,
    /// It is among the speakers.
    queued: bool,
    /// There may be something to read.
    readable: bool,
    held: bool,
}

enum State {
    LookingUp(Lookup, ConnectPlan),
    Connecting(ConnectPlan),
    /// The owner has not heard of it yet.
    Connected,
    Up,
    /// As [`Event::Failed`].
    Failed(bool, io::Error),
}

/// What is still to be tried.
struct ConnectPlan {
    source: Option<IpAddr>,
    others: Vec<SocketAddr>,
    /// When the next address gets its turn, and when all is over.
    next_us: u64,
    end_us: u64,
    tls: Option<Connector>,
}

impl Default for Links {
    fn default() -> Links {
        Links {
            links: Slab::new(),
            opened: 0,
            ready_queue: VecDeque::new(),
            lookups: Vec::new(),
            due_us: u64::MAX,
            buffer: Vec::new(),
            last_reader: None,
        }
    }
}

/// For owners.
impl Links {
    /// Begins a connection. Whatever comes of it is an event.
    pub fn open(&mut self, net: &mut Reactor, owner: Owner, to: &Target<'_>, now_us: u64) -> LinkId {
        let end_us = to.limit_us.map_or(u64::MAX, |limit| now_us.saturating_add(limit));
        let plan =
            ConnectPlan { source: to.source, others: Vec::new(), next_us: u64::MAX, end_us, tls: to.tls.cloned() };
        if let Ok(ip) = to.host.parse::<IpAddr>() {
            let id = self.insert(owner, State::Up, Stream::null());
            self.try_addresses(net, id, plan, &[SocketAddr::new(ip, to.port)], now_us);
            return id;
        }
        match Lookup::begin(to.host, to.port) {
            Ok(lookup) => {
                let id = self.insert(owner, State::LookingUp(lookup, plan), Stream::null());
                self.lookups.push(id);
                self.due_us = self.due_us.min(end_us);
                id
            }
            Err(error) => {
                let id = self.insert(owner, State::Failed(false, error), Stream::null());
                self.enqueue(id);
                id
            }
        }
    }

    /// Takes in a connection that somebody else has opened. It is up already.
    pub fn adopt(&mut self, net: &mut Reactor, owner: Owner, stream: Stream) -> io::Result<LinkId> {
        let id = self.insert(owner, State::Up, stream);
        let link = &mut self.links[id.slot as usize];
        match net.add(&mut link.stream, Route::Link(id.slot)) {
            Ok(token) => link.token = Some(token),
            Err(error) => {
                self.links.remove(id.slot as usize);
                return Err(error);
            }
        }
        Ok(id)
    }

    /// Ends a link without a word. One that is gone already stays gone.
    pub fn close(&mut self, net: &mut Reactor, id: LinkId) {
        self.release(net, id);
    }

    /// Gives the connection away: to whoever reads and writes it from now on.
    pub fn release(&mut self, net: &mut Reactor, id: LinkId) -> Option<Released> {
        self.find(id)?;
        let mut link = self.links.remove(id.slot as usize);
        link.disconnect(net);
        Some(Released {
            unread: link.input.rest().to_vec(),
            unsent: link.out.split_off(link.sent),
            stream: link.stream,
        })
    }

    /// Writes as far as the kernel takes it, and the rest when it can. An error shows as the end of the link.
    pub fn send(&mut self, id: LinkId, bytes: &[u8]) {
        if let Some(link) = self.find(id) {
            link.out.extend_from_slice(bytes);
            self.flush(id);
        }
    }

    /// Ends a link whose owner then hears that it is closed.
    pub fn cut(&mut self, id: LinkId) {
        if let Some(link) = self.find(id) {
            link.stream.shutdown();
            link.readable = true;
            self.enqueue(id);
        }
    }

    /// The address that it leads to, and the one that it comes from.
    pub fn ends(&self, id: LinkId) -> Option<(IpAddr, IpAddr)> {
        let stream = &self.get(id)?.stream;
        Some((stream.peer()?.ip().to_canonical(), stream.local()?.ip().to_canonical()))
    }

    /// How much of what was sent the kernel has not taken yet.
    pub fn unsent(&self, id: LinkId) -> usize {
        self.get(id).map_or(0, |link| link.out.len() - link.sent)
    }

    /// Returns the bytes that a link and its buffers take.
    pub fn memory(&self, id: LinkId) -> usize {
        self.get(id).map_or(0, |link| size_of::<Link>() + link.out.capacity() + link.input.capacity())
    }

    /// What has come and was not taken.
    pub fn input(&self, id: LinkId) -> &[u8] {
        self.get(id).map_or(&[], |link| link.input.rest())
    }

    /// So many bytes of the input have been dealt with.
    pub fn take(&mut self, id: LinkId, count: usize) {
        if let Some(link) = self.find(id) {
            link.input.take(count);
        }
    }

    /// Nothing more is read here: what comes is for whoever gets the connection.
    pub fn hold(&mut self, id: LinkId) {
        if let Some(link) = self.find(id) {
            link.held = true;
        }
    }
}

/// For the event loop.
impl Links {
    /// Somebody has something to say: there is no time to sleep.
    #[inline]
    pub fn has_pending_events(&self) -> bool {
        !self.ready_queue.is_empty()
    }

    /// When [`Links::tick`] has to look at the time.
    #[inline]
    pub fn due_us(&self) -> u64 {
        self.due_us
    }

    /// The descriptors, which a child must not keep.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.links.iter().filter(|(_, link)| link.token.is_some()).map(|(_, link)| link.stream.fd())
    }

    /// The kernel has told of a link.
    pub fn on_ready(&mut self, net: &mut Reactor, ready: &Ready, now_us: u64) {
        let Route::Link(slot) = ready.route else { return };
        let Some(link) = self.links.get_mut(slot as usize) else { return };
        let id = LinkId { slot, number: link.number };
        if let State::Connecting(_) = link.state {
            match link.stream.is_connected() {
                Ok(false) => return,
                Ok(true) => {
                    link.state = State::Connected;
                    link.readable = link.stream.may_have_more();
                }
                Err(error) => return self.address_failed(net, id, error, now_us),
            }
        }
        if ready.drain {
            link.stream.drain();
        }
        if ready.writable {
            link.flush();
        }
        link.readable |= ready.readable || ready.drain;
        self.enqueue(id);
    }

    /// Part of each turn: names that have been looked up, and limits that are over.
    #[inline]
    pub fn tick(&mut self, net: &mut Reactor, now_us: u64) {
        if !self.lookups.is_empty() {
            self.poll_lookups(net, now_us);
        }
        if now_us >= self.due_us {
            self.check_timeouts(net, now_us);
        }
    }

    /// The next event of somebody who may hear it now. Reading happens here, once for each event, so whoever is asked
    /// for more than its turn leaves the others theirs.
    pub fn next(&mut self, net: &mut Reactor, can_receive: impl Fn(Owner) -> bool) -> Option<(LinkId, Owner, Event)> {
        self.reclaim_buffer();
        for _ in 0..self.ready_queue.len() {
            let id = self.ready_queue.pop_front()?;
            let Some(link) = self.find(id) else { continue };
            let owner = link.owner;
            if !can_receive(owner) {
                self.ready_queue.push_back(id);
                continue;
            }
            link.queued = false;
            if let Some(event) = self.poll_link(net, id) {
                return Some((id, owner, event));
            }
        }
        None
    }
}

impl Links {
    fn insert(&mut self, owner: Owner, state: State, stream: Stream) -> LinkId {
        self.opened += 1;
        let number = self.opened;
        let link = Link {
            number,
            owner,
            state,
            stream,
            token: None,
            input: Input::default(),
            out: Vec::new(),
            sent: 0,
            writable: false,
            queued: false,
            readable: false,
            held: false,
        };
        LinkId { slot: self.links.insert(link) as u32, number }
    }

    fn get(&self, id: LinkId) -> Option<&Link> {
        self.links.get(id.slot as usize).filter(|link| link.number == id.number)
    }

    fn find(&mut self, id: LinkId) -> Option<&mut Link> {
        self.links.get_mut(id.slot as usize).filter(|link| link.number == id.number)
    }

    /// Gives a link its turn to speak.
    fn enqueue(&mut self, id: LinkId) {
        if let Some(link) = self.find(id)
            && !std::mem::replace(&mut link.queued, true)
        {
            self.ready_queue.push_back(id);
        }
    }

    /// Begins a connection to the first of these that allows it.
    fn try_addresses(
        &mut self,
        net: &mut Reactor,
        id: LinkId,
        plan: ConnectPlan,
        addresses: &[SocketAddr],
        now_us: u64,
    ) {
        let Some(link) = self.find(id) else { return };
        link.disconnect(net);
        let attempt = connect::connect(addresses, plan.source).and_then(|(mut stream, others)| {
            if let Some(connector) = &plan.tls {
                stream = stream.connect_tls(connector)?;
            }
            let token = net.add(&mut stream, Route::Link(id.slot))?;
            Ok((stream, token, others.to_vec()))
        });
        match attempt {
            Ok((stream, token, others)) => {
                (link.stream, link.token) = (stream, Some(token));
                let next_us = if others.is_empty() { u64::MAX } else { now_us + ADDRESS_TIMEOUT_US };
                let due_us = next_us.min(plan.end_us);
                link.state = State::Connecting(ConnectPlan { others, next_us, ..plan });
                self.due_us = self.due_us.min(due_us);
            }
            Err(error) => self.fail(id, false, error),
        }
    }

    fn fail(&mut self, id: LinkId, was_attempted: bool, error: io::Error) {
        if let Some(link) = self.find(id) {
            link.state = State::Failed(was_attempted, error);
            self.enqueue(id);
        }
    }

    /// Goes on with the next address, if there is one.
    fn address_failed(&mut self, net: &mut Reactor, id: LinkId, error: io::Error, now_us: u64) {
        let Some(link) = self.find(id) else { return };
        match std::mem::replace(&mut link.state, State::Up) {
            State::Connecting(mut plan) if !plan.others.is_empty() => {
                let others = std::mem::take(&mut plan.others);
                self.try_addresses(net, id, plan, &others, now_us);
            }
            _ => self.fail(id, true, error),
        }
    }

    #[cold]
    fn poll_lookups(&mut self, net: &mut Reactor, now_us: u64) {
        for id in std::mem::take(&mut self.lookups) {
            let Some(link) = self.find(id) else { continue };
            let State::LookingUp(lookup, _) = &link.state else { continue };
            let Some(answer) = lookup.try_result() else {
                self.lookups.push(id);
                continue;
            };
            let State::LookingUp(_, plan) = std::mem::replace(&mut link.state, State::Up) else { continue };
            match answer.unwrap_or_else(|| Err(io::Error::other("the resolver gave no answer"))) {
                Ok(addresses) => self.try_addresses(net, id, plan, &addresses, now_us),
                Err(error) => self.fail(id, false, error),
            }
        }
    }

    #[cold]
    fn check_timeouts(&mut self, net: &mut Reactor, now_us: u64) {
        let (mut over, mut due_us) = (Vec::new(), u64::MAX);
        for (slot, link) in &self.links {
            let (State::LookingUp(_, plan) | State::Connecting(plan)) = &link.state else { continue };
            if now_us >= plan.next_us.min(plan.end_us) {
                let was_attempted = matches!(link.state, State::Connecting(_));
                over.push((LinkId { slot: slot as u32, number: link.number }, now_us >= plan.end_us, was_attempted));
            } else {
                due_us = due_us.min(plan.next_us).min(plan.end_us);
            }
        }
        self.due_us = due_us;
        for (id, is_final, was_attempted) in over {
            let error = io::Error::from(io::ErrorKind::TimedOut);
            match is_final {
                true => self.fail(id, was_attempted, error),
                false => self.address_failed(net, id, error, now_us),
            }
        }
    }

    /// Writes one turn's part, and comes back to the rest if the kernel takes more.
    fn flush(&mut self, id: LinkId) {
        if let Some(link) = self.find(id) {
            link.flush();
            if link.writable {
                self.enqueue(id);
            }
        }
    }

    fn poll_link(&mut self, net: &mut Reactor, id: LinkId) -> Option<Event> {
        if self.find(id)?.writable {
            self.flush(id);
        }
        let link = self.find(id)?;
        match &link.state {
            State::Up if link.readable && !link.held => self.read(net, id),
            State::Connected => {
                link.state = State::Up;
                let readable = link.readable;
                self.flush(id);
                if readable {
                    self.enqueue(id);
                }
                Some(Event::Up)
            }
            State::Failed(..) => {
                link.disconnect(net);
                match self.links.remove(id.slot as usize).state {
                    State::Failed(was_attempted, error) => Some(Event::Failed { was_attempted, error }),
                    _ => None,
                }
            }
            State::Up | State::LookingUp(..) | State::Connecting(_) => None,
        }
    }

    fn read(&mut self, net: &mut Reactor, id: LinkId) -> Option<Event> {
        let link = self.links.get_mut(id.slot as usize)?;
        self.last_reader = Some(id);
        let ended = match link.stream.read(link.input.read_space(&mut self.buffer)) {
            Ok(IoStatus::Bytes(count)) => {
                link.input.commit_read(count);
                link.readable = link.stream.may_have_more();
                if link.readable {
                    self.enqueue(id);
                }
                return Some(Event::Input(count));
            }
            Ok(IoStatus::WouldBlock) => {
                link.readable = link.stream.may_have_more();
                if link.readable {
                    self.enqueue(id);
                }
                self.reclaim_buffer();
                return None;
            }
            Ok(IoStatus::Closed) => None,
            Err(error) => Some(error),
        };
        self.close(net, id);
        Some(Event::Closed(ended))
    }

    /// A link keeps what its owner has left of its input; the buffer is for the next one.
    fn reclaim_buffer(&mut self) {
        if let Some(id) = self.last_reader.take()
            && let Some(link) = self.find(id)
            && let Some(buffer) = link.input.release_buffer()
        {
            self.buffer = buffer;
        }
        if self.links.is_empty() || self.buffer.len() > BUFFER_MAX {
            self.buffer = Vec::new();
        }
    }
}

impl Link {
    fn disconnect(&mut self, net: &mut Reactor) {
        if let Some(token) = self.token.take() {
            net.remove(&mut self.stream, token);
        }
    }

    /// Writes as far as the kernel takes it, but no more than a turn's part. An error shows when the connection is read.
    fn flush(&mut self) {
        self.writable = false;
        if !matches!(self.state, State::Connected | State::Up) {
            return;
        }
        let end = self.out.len().min(self.sent + WRITE_SIZE);
        while self.sent < end {
            match self.stream.write(&self.out[self.sent..end]) {
                Ok(IoStatus::Bytes(n)) => self.sent += n,
                _ => break,
            }
        }
        self.writable = self.sent == end && end < self.out.len();
        if self.sent == self.out.len() {
            self.sent = 0;
            self.out.clear();
            if self.out.capacity() > BUFFER_MAX {
                self.out = Vec::new();
            }
        } else if self.sent > self.out.len() / 2 {
            // Not with each write: all that waits would move each time.
            self.out.drain(..std::mem::take(&mut self.sent));
        }
    }
}

#[cfg(test)]
mod tests;
