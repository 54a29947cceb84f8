//! `Links`: non-blocking connections between this server and other servers.
//!
//! Handles name resolution, connecting to each address in sequence, buffered I/O and connect timeouts. Each result is
//! reported as an event that names the link and its owner. The caller supplies the reactor and the time, and implements
//! protocols and retries. `blocking` provides blocking connections.
//!
//! Invariants: an id is never reused, so a stale id is harmless. After `Failed` or `Closed` the link is gone and need
//! not be closed. An idle link owns no read buffer. Links use `TCP_NODELAY`, because with Nagle's algorithm a message
//! that follows an unanswered one waits up to 40 ms for a delayed ACK.
//!
//! Counterpart in C Redis: `connectWithMaster`, `clusterLink`, `instanceLink`, each with its own I/O code.

pub mod blocking;
mod input;

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;

use redstart_os::net::stream::IoStatus;
use redstart_os::net::tls::{Acceptor, Connector};
use redstart_os::net::{Stream, connect};
use redstart_os::sys::lookup::{self, Lookup};
use slab::Slab;

use super::event_loop::{Reactor, Ready, Route};
use input::{Input, READ_SIZE};

/// The subsystem that owns a link to another server and receives its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// `replication::replica`: the link to the master, until the replication stream starts.
    Master,
    /// `replication::replica::probe`: a connection that asks a silent master for its replication id.
    MasterProbe,
    /// `cluster::bus`: a cluster bus link.
    Bus(crate::cluster::BusLink),
    /// `cluster::slot_migration::export`: the link to the other node of the job with this name.
    Migration(redstart_coordination::cluster::slot_migration::JobName),
    /// `modules::links`: a link to or from another cluster node, for queries over the cluster.
    Modules,
    /// `sentinel::driver`: a link to a monitored instance or to another sentinel.
    Watched(redstart_coordination::sentinel::LinkId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId {
    slot: u32,
    number: u64,
}

/// The destination and options of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// A host name or an IP address.
    pub host: &'a str,
    pub port: u16,
    /// The source address to bind to, if possible.
    pub source: Option<IpAddr>,
    /// The connect timeout in microseconds, for all addresses together.
    pub limit_us: Option<u64>,
    /// The TLS connector, if the link uses TLS.
    pub tls: Option<&'a Connector>,
}

/// The last known address of a host name, for use while the name service fails or is slow.
///
/// A slow lookup continues in the background. If its answer does not include this address, the link is closed.
#[derive(Clone, Copy, Debug)]
pub struct Fallback {
    pub address: SocketAddr,
    /// How long to wait for the lookup before each attempt to connect to `address`, in microseconds.
    pub delay_us: u64,
    /// Whether to use `address` even if the name service answers that the name does not exist. The address may then
    /// belong to another server.
    pub covers_unknown_name: bool,
}

impl Fallback {
    /// Returns a fallback that waits only briefly for the lookup, for links on which failures are detected.
    pub fn prompt(ip: IpAddr, port: u16) -> Fallback {
        Fallback { address: SocketAddr::new(ip, port), delay_us: 100_000, covers_unknown_name: true }
    }
}

/// An event on a link.
#[derive(Debug)]
pub enum Event {
    /// The connection is established.
    Up,
    /// Connecting failed, and the link has been removed. `was_attempted` is true if a connection attempt was started,
    /// and false if, for example, name resolution failed.
    Failed { was_attempted: bool, error: io::Error },
    /// This many new bytes are available in `Links::input`.
    Input(usize),
    /// The peer closed the connection, or an error occurred. The link has been removed.
    Closed(Option<io::Error>),
}

/// A connection that `Links::release` has handed over to the caller, with its buffered input and output.
pub struct Released {
    pub stream: Stream,
    /// Input that was received but not consumed.
    pub unread: Vec<u8>,
    /// Output that has not been written to the socket yet.
    pub unsent: Vec<u8>,
}

/// The connect timeout for one address while other addresses remain, in microseconds.
const ADDRESS_TIMEOUT_US: u64 = 3_000_000;

/// A link's buffer that has grown beyond this size is freed instead of reused.
const BUFFER_MAX: usize = 4 * READ_SIZE;

/// The maximum number of bytes that a link writes before other links are served.
const WRITE_SIZE: usize = 1024 * 1024;
/// `Links::send_batched` writes at once when this many bytes are unsent.
pub const BATCH_BYTES: usize = 16 * 1024;

pub struct Links {
    links: Slab<Link>,
    opened: u64,
    /// The links that may have an event, in round-robin order and without duplicates.
    ready_queue: VecDeque<LinkId>,
    /// The links whose host name is being resolved.
    lookups: Vec<LinkId>,
    /// A lower bound on the next connect timeout of any link. Timeouts need not be checked before this time.
    due_us: u64,
    /// The read buffer that all links share. It is stored here while no link is using it.
    buffer: Vec<u8>,
    /// The link that last read input, and may still hold the read buffer that all links share.
    last_reader: Option<LinkId>,
}

struct Link {
    number: u64,
    owner: Owner,
    state: State,
    /// The unfinished lookup of the host name. With a `Fallback`, the link may connect before it finishes.
    lookup: Option<Lookup>,
    /// The link was aborted, or the lookup has shown that the fallback address no longer belongs to the host name.
    has_wrong_peer: bool,
    /// The acceptor to use if the first input turns out to be a TLS handshake.
    offered_tls: Option<Acceptor>,
    stream: Stream,
    token: Option<mio::Token>,
    input: Input,
    out: Vec<u8>,
    /// The number of bytes of `out` that have been written to the socket.
    sent: usize,
    /// The socket may accept more: the last flush stopped at `WRITE_SIZE`, not because the write would block.
    writable: bool,
    /// The link is in `ready_queue`.
    queued: bool,
    /// The socket may have data to read.
    readable: bool,
    held: bool,
}

enum State {
    LookingUp(ConnectPlan),
    Connecting(ConnectPlan),
    /// Connected, but the owner has not received `Event::Up` yet.
    Connected,
    Up,
    /// Connecting failed. The fields are those of `Event::Failed`.
    Failed(bool, io::Error),
}

/// The addresses not tried yet, and the options, of a link that is still connecting.
struct ConnectPlan {
    source: Option<IpAddr>,
    current: Option<SocketAddr>,
    others: Vec<SocketAddr>,
    fallback: Option<Fallback>,
    /// When to move on to the next address. `end_us` is the overall deadline.
    next_us: u64,
    end_us: u64,
    tls: Option<Connector>,
}

impl ConnectPlan {
    fn may_retry_without_tls(&self, error: &io::Error) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_optional) && is_tls_refusal(error)
    }
}

/// Returns true if the error of a connection attempt shows that the peer was reached but the handshake failed.
pub fn is_tls_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::InvalidData)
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

/// Methods for the subsystems that own links: replication, the cluster bus and Sentinel.
impl Links {
    /// Starts connecting. The result is reported as an event.
    pub fn open(&mut self, net: &mut Reactor, owner: Owner, to: &Target<'_>, now_us: u64) -> LinkId {
        self.open_with_fallback(net, owner, to, None, now_us)
    }

    /// Like `open`, with the address to use if the host name does not resolve in time.
    pub fn open_with_fallback(
        &mut self,
        net: &mut Reactor,
        owner: Owner,
        to: &Target<'_>,
        fallback: Option<Fallback>,
        now_us: u64,
    ) -> LinkId {
        let end_us = to.limit_us.map_or(u64::MAX, |limit| now_us.saturating_add(limit));
        let tls = to.tls.cloned();
        let plan = ConnectPlan {
            source: to.source,
            current: None,
            others: Vec::new(),
            fallback,
            next_us: u64::MAX,
            end_us,
            tls,
        };
        let id = self.insert(owner, State::Up, Stream::null());
        if let Ok(ip) = to.host.parse::<IpAddr>() {
            self.try_addresses(net, id, plan, &[SocketAddr::new(ip, to.port)], now_us);
            return id;
        }
        match Lookup::begin(to.host, to.port) {
            Ok(lookup) => {
                self.links[id.slot as usize].lookup = Some(lookup);
                self.lookups.push(id);
                self.wait_for_lookup(net, id, plan, now_us);
            }
            Err(error) => self.fail(id, false, error),
        }
        id
    }

    /// Returns true while the lookup of a link's host name is unfinished. If the link is up, it uses its `Fallback`.
    pub fn is_looking_up(&self, id: LinkId) -> bool {
        self.get(id).is_some_and(|link| link.lookup.is_some())
    }

    /// Adds a connection that is already established.
    pub fn adopt(&mut self, net: &mut Reactor, owner: Owner, stream: Stream) -> io::Result<LinkId> {
        stream.allow_delay(false);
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

    /// Lets the peer of a newly adopted link choose between TLS and a plain connection.
    pub fn offer_tls(&mut self, id: LinkId, acceptor: &Acceptor) {
        if let Some(link) = self.find(id) {
            link.offered_tls = Some(acceptor.clone());
        }
    }

    /// Returns the connection of a link, unless it is still being set up or was aborted.
    pub fn established(&self, id: LinkId) -> Option<&Stream> {
        let link = self.get(id).filter(|link| matches!(link.state, State::Connected | State::Up))?;
        (link.offered_tls.is_none() && !link.stream.is_handshaking() && !link.has_wrong_peer).then_some(&link.stream)
    }

    /// See [`Stream::retransmissions`]. This includes the attempts of a link that is still connecting.
    pub fn retransmissions(&self, id: LinkId) -> u8 {
        self.get(id).map_or(0, |link| link.stream.retransmissions())
    }

    /// Returns the links whose owner satisfies `filter`.
    pub fn owned_by(&self, filter: fn(Owner) -> bool) -> impl Iterator<Item = LinkId> {
        let owned = self.links.iter().filter(move |(_, link)| filter(link.owner));
        owned.map(|(slot, link)| LinkId { slot: slot as u32, number: link.number })
    }

    /// Passes an established link to another owner, which receives `Event::Up` and finds the unconsumed input.
    pub fn transfer(&mut self, id: LinkId, owner: Owner) {
        if let Some(link) = self.find(id) {
            (link.owner, link.state) = (owner, State::Connected);
            self.enqueue(id);
        }
    }

    /// Closes a link without generating an event. Does nothing if the link is already gone.
    pub fn close(&mut self, net: &mut Reactor, id: LinkId) {
        self.release(net, id);
    }

    /// Removes a link and hands its connection over to the caller.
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

    /// Writes as much as the socket accepts, and buffers the rest. A write error is reported as `Event::Closed`.
    pub fn send(&mut self, id: LinkId, bytes: &[u8]) {
        if let Some(link) = self.find(id) {
            link.out.extend_from_slice(bytes);
            self.flush(id);
        }
    }

    /// Like `send`, but shares one write with other data of this event loop iteration.
    pub fn send_batched(&mut self, id: LinkId, bytes: &[u8]) {
        let Some(link) = self.find(id) else { return };
        link.out.extend_from_slice(bytes);
        if link.out.len() - link.sent >= BATCH_BYTES {
            return self.flush(id);
        }
        link.writable = true;
        self.enqueue(id);
    }

    /// Writes what the sockets accept of all buffered data. Called before the process exits.
    pub fn flush_all(&mut self) {
        self.links.iter_mut().for_each(|(_, link)| link.flush());
    }

    /// Shuts a link down. Its owner then receives `Event::Closed`.
    pub fn cut(&mut self, id: LinkId) {
        if let Some(link) = self.find(id) {
            link.stream.shutdown();
            link.readable = true;
            self.enqueue(id);
        }
    }

    /// Ends a link in any state, and discards its unread input. Its owner receives `Event::Closed` or `Event::Failed`.
    pub fn abort(&mut self, id: LinkId) {
        let Some(link) = self.find(id) else { return };
        if matches!(link.state, State::Connected | State::Up) {
            link.has_wrong_peer = true;
            self.cut(id);
        } else {
            self.fail(id, true, io::ErrorKind::ConnectionAborted.into());
        }
    }

    /// Returns the remote and the local IP address.
    pub fn ends(&self, id: LinkId) -> Option<(IpAddr, IpAddr)> {
        let stream = &self.get(id)?.stream;
        Some((stream.peer()?.ip().to_canonical(), stream.local()?.ip().to_canonical()))
    }

    /// Returns the number of buffered bytes that have not been written to the socket.
    pub fn unsent(&self, id: LinkId) -> usize {
        self.get(id).map_or(0, |link| link.out.len() - link.sent)
    }

    /// Returns the memory used by a link and its buffers, in bytes.
    pub fn memory(&self, id: LinkId) -> usize {
        self.get(id).map_or(0, |link| size_of::<Link>() + link.out.capacity() + link.input.capacity())
    }

    /// Returns the input that has not been consumed yet.
    pub fn input(&self, id: LinkId) -> &[u8] {
        self.get(id).map_or(&[], |link| link.input.rest())
    }

    /// Consumes `count` bytes of input.
    pub fn take(&mut self, id: LinkId, count: usize) {
        if let Some(link) = self.find(id) {
            link.input.take(count);
        }
    }

    /// Consumes and returns `count` bytes of input if they have arrived. Otherwise it may reserve memory for them.
    pub fn take_message(&mut self, id: LinkId, count: usize) -> Option<Vec<u8>> {
        self.find(id)?.input.take_message(count)
    }

    /// Stops reading from a link, so that further input stays in the socket for the connection's next owner.
    pub fn hold(&mut self, id: LinkId) {
        if let Some(link) = self.find(id) {
            link.held = true;
        }
    }
}

/// Methods that the event loop calls to drive the links.
impl Links {
    /// Returns true if a link may have an event, in which case the event loop must not sleep.
    #[inline]
    pub fn has_pending_events(&self) -> bool {
        !self.ready_queue.is_empty()
    }

    /// Returns when `Links::tick` must next check timeouts.
    #[inline]
    pub fn due_us(&self) -> u64 {
        self.due_us
    }

    /// Returns the file descriptors, which a forked child must close.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.links.iter().filter(|(_, link)| link.token.is_some()).map(|(_, link)| link.stream.fd())
    }

    /// Handles a readiness event for a link.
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

    /// Treats the links whose owner satisfies `filter` as ready, without a poll. Returns their number.
    pub fn assume_ready(&mut self, net: &mut Reactor, filter: fn(Owner) -> bool, now_us: u64) -> usize {
        let owned: Vec<LinkId> = self.owned_by(filter).collect();
        for id in &owned {
            let ready = Ready { route: Route::Link(id.slot), readable: true, writable: true, drain: false };
            self.on_ready(net, &ready, now_us);
        }
        owned.len()
    }

    /// Handles finished name lookups and expired timeouts. Called in every event loop iteration.
    #[inline]
    pub fn tick(&mut self, net: &mut Reactor, now_us: u64) {
        if !self.lookups.is_empty() {
            self.poll_lookups(net, now_us);
        }
        if now_us >= self.due_us {
            self.check_timeouts(net, now_us);
        }
    }

    /// Returns the next event of a link whose owner satisfies `can_receive`. Producing an event takes at most one read,
    /// and links are served round-robin, so a busy link cannot starve the others.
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
            lookup: None,
            has_wrong_peer: false,
            offered_tls: None,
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

    /// Adds a link to `ready_queue`, unless it is already queued.
    fn enqueue(&mut self, id: LinkId) {
        if let Some(link) = self.find(id)
            && !std::mem::replace(&mut link.queued, true)
        {
            self.ready_queue.push_back(id);
        }
    }

    /// Starts connecting to the first of these addresses that does not fail immediately.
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
            stream.allow_delay(false);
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
                let current = addresses.iter().rev().nth(others.len()).copied();
                link.state = State::Connecting(ConnectPlan { current, others, next_us, ..plan });
                self.due_us = self.due_us.min(due_us);
            }
            Err(_) if link.lookup.is_some() => self.wait_for_lookup(net, id, plan, now_us),
            Err(error) => self.fail(id, false, error),
        }
    }

    /// Waits until the lookup finishes or the fallback address is due.
    fn wait_for_lookup(&mut self, net: &mut Reactor, id: LinkId, plan: ConnectPlan, now_us: u64) {
        let next_us = plan.fallback.map_or(u64::MAX, |fallback| now_us + fallback.delay_us);
        self.due_us = self.due_us.min(next_us).min(plan.end_us);
        let Some(link) = self.find(id) else { return };
        link.disconnect(net);
        (link.stream, link.state) = (Stream::null(), State::LookingUp(ConnectPlan { next_us, ..plan }));
    }

    fn fail(&mut self, id: LinkId, was_attempted: bool, error: io::Error) {
        if let Some(link) = self.find(id) {
            link.state = State::Failed(was_attempted, error);
            self.enqueue(id);
        }
    }

    /// Tries the next address, or fails the link if there is none.
    fn address_failed(&mut self, net: &mut Reactor, id: LinkId, error: io::Error, now_us: u64) {
        let Some(link) = self.find(id) else { return };
        match std::mem::replace(&mut link.state, State::Up) {
            State::Connecting(plan) if plan.may_retry_without_tls(&error) => {
                let addresses = [plan.current.as_slice(), &plan.others].concat();
                self.try_addresses(net, id, ConnectPlan { tls: None, ..plan }, &addresses, now_us);
            }
            State::Connecting(mut plan) if !plan.others.is_empty() => {
                let others = std::mem::take(&mut plan.others);
                self.try_addresses(net, id, plan, &others, now_us);
            }
            State::Connecting(plan) if link.lookup.is_some() => self.wait_for_lookup(net, id, plan, now_us),
            State::LookingUp(plan @ ConnectPlan { fallback: Some(Fallback { address, .. }), .. }) => {
                self.try_addresses(net, id, plan, &[address], now_us);
            }
            _ => self.fail(id, true, error),
        }
    }

    #[cold]
    fn poll_lookups(&mut self, net: &mut Reactor, now_us: u64) {
        for id in std::mem::take(&mut self.lookups) {
            let Some(link) = self.find(id) else { continue };
            let Some(answer) = link.lookup.as_ref().and_then(Lookup::try_result) else {
                self.lookups.push(id);
                continue;
            };
            link.lookup = None;
            let answer = answer.unwrap_or_else(|| Err(io::Error::other("the resolver gave no answer")));
            match (std::mem::replace(&mut link.state, State::Up), answer) {
                (State::LookingUp(plan) | State::Connecting(plan), Ok(addresses)) => {
                    self.try_addresses(net, id, plan, &addresses, now_us);
                }
                (State::LookingUp(plan), Err(error)) => {
                    match plan.fallback.filter(|it| it.covers_unknown_name || lookup::is_temporary(&error)) {
                        Some(fallback) => self.try_addresses(net, id, plan, &[fallback.address], now_us),
                        None => self.fail(id, false, error),
                    }
                }
                // The link already uses the fallback address.
                (state, answer) => {
                    link.state = state;
                    let peer = link.stream.peer().map(|peer| peer.ip().to_canonical());
                    if answer.is_ok_and(|all| all.iter().all(|address| Some(address.ip().to_canonical()) != peer)) {
                        link.has_wrong_peer = true;
                        self.cut(id);
                    }
                }
            }
        }
    }

    #[cold]
    fn check_timeouts(&mut self, net: &mut Reactor, now_us: u64) {
        let (mut over, mut due_us) = (Vec::new(), u64::MAX);
        for (slot, link) in &self.links {
            let (State::LookingUp(plan) | State::Connecting(plan)) = &link.state else { continue };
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

    /// Writes up to `WRITE_SIZE` bytes, and queues the link again if the socket may accept more.
    pub fn flush(&mut self, id: LinkId) {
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
        // A socket that is shut down still returns the input that had arrived, which the owner would now trust.
        if link.has_wrong_peer {
            self.close(net, id);
            return Some(Event::Closed(None));
        }
        self.last_reader = Some(id);
        let ended = match link.read(&mut self.buffer) {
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

    /// Takes the shared read buffer back from the link that last used it. That link keeps a copy of its unconsumed
    /// input.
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
    fn read(&mut self, shared_buffer: &mut Vec<u8>) -> io::Result<IoStatus> {
        if let Some(acceptor) = &self.offered_tls {
            match self.stream.starts_with_tls() {
                Ok(true) => self.stream = std::mem::replace(&mut self.stream, Stream::null()).accept_tls(acceptor)?,
                Ok(false) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(IoStatus::WouldBlock),
                Err(error) => return Err(error),
            }
            self.offered_tls = None;
        }
        self.stream.read(self.input.read_space(shared_buffer))
    }

    fn disconnect(&mut self, net: &mut Reactor) {
        if let Some(token) = self.token.take() {
            net.remove(&mut self.stream, token);
        }
    }

    /// Writes as much as the socket accepts, up to `WRITE_SIZE` bytes. A write error is detected by the next read.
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
            // Compact only once half of the buffer is sent. Compacting after every write would move all pending bytes
            // each time.
            self.out.drain(..std::mem::take(&mut self.sent));
        }
    }
}

#[cfg(test)]
mod tests;
