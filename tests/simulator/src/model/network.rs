//! TCP over IPv4 between machines.
//!
//! A sender queues segments, and each arrives after the link's delay. If the link is blocked, the first segment is
//! retransmitted with exponential backoff, and the others wait behind it. Acknowledgements are not modelled, except
//! that a handshake needs both directions.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

use super::machine::{Machine, MachineId};
use super::random::Random;
use super::{DescriptionId, Errno, MICROSECOND, MILLISECOND, SECOND, Time};

/// A socket has the id of its description.
pub type SocketId = DescriptionId;

/// The most bytes that can be on their way or unread.
pub const WINDOW: usize = 256 << 10;
const LINK_DELAY: Time = 200 * MICROSECOND;
// These are the defaults of Linux.
const FIRST_SYN_TIMEOUT: Time = SECOND;
const SYN_RETRIES: u32 = 6;
const FIRST_DATA_TIMEOUT: Time = 200 * MILLISECOND;
const DATA_RETRIES: u32 = 15;
const LONGEST_TIMEOUT: Time = 120 * SECOND;
const EPHEMERAL_PORTS: std::ops::Range<u16> = 32768..61000;

/// On a link that tears connections, one ends after this many bytes on average.
const BYTES_PER_TEAR: usize = 2048;

const READABLE: u32 = libc::EPOLLIN as u32;
const WRITABLE: u32 = libc::EPOLLOUT as u32;
const PEER_CLOSED: u32 = libc::EPOLLRDHUP as u32;
const HUNG_UP: u32 = libc::EPOLLHUP as u32;
const ANY_EVENT: u32 = u32::MAX;

#[derive(Clone, Copy, Default)]
pub struct Link {
    pub extra_delay: Time,
    pub is_blocked: bool,
    /// The connections that this port has accepted end at random bytes of their output. 0 stands for no port.
    pub tearing_port: u16,
}

enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Unconnected,
    Listening,
    Connecting,
    Connected,
    /// The connection was refused, reset or has timed out.
    Broken,
}

#[derive(Clone, Copy)]
pub struct Keepalive {
    pub is_enabled: bool,
    pub idle: Time,
    pub interval: Time,
    pub probes: u64,
}

impl Default for Keepalive {
    fn default() -> Keepalive {
        Keepalive { is_enabled: false, idle: 7200 * SECOND, interval: 75 * SECOND, probes: 9 }
    }
}

#[derive(Default)]
pub struct Socket {
    pub state: State,
    pub local: Option<SocketAddrV4>,
    pub remote: Option<SocketAddrV4>,
    /// The error that the next call reports.
    pub error: Option<Errno>,
    pub received: VecDeque<u8>,
    pub receive_timeout: Option<Time>,
    pub send_timeout: Option<Time>,
    pub keepalive: Keepalive,
    machine: MachineId,
    remote_machine: MachineId,
    peer: Option<SocketId>,
    is_client: bool,
    accept_queue: VecDeque<SocketId>,
    /// The segments on their way, each with its earliest time of arrival.
    sent: VecDeque<(Time, Segment)>,
    sent_bytes: usize,
    pub retries: u32,
    last_received: Time,
    unanswered_probes: u64,
    /// The key of the pending keepalive timer, which replaces all earlier ones.
    keepalive_timer: Option<(Time, u64)>,
    has_received_fin: bool,
    has_sent_fin: bool,
    was_window_full: bool,
    /// The program has closed the socket, which exists only until its segments have arrived.
    is_closed: bool,
    is_forgotten: bool,
}

enum Timer {
    Deliver,
    ReceiveReset,
    Keepalive,
}

#[derive(Default)]
pub struct Network {
    /// The bytes sent on accepted connections, by the sender's machine and port, and the receiver's machine.
    pub served_bytes: BTreeMap<(MachineId, u16, MachineId), usize>,
    pub links: BTreeMap<(MachineId, MachineId), Link>,
    pub random: Random,
    /// The sockets whose readiness has changed, with the poll events that have occurred.
    pub changes: Vec<(SocketId, u32)>,
    sockets: BTreeMap<SocketId, Socket>,
    listeners: BTreeMap<SocketAddrV4, SocketId>,
    /// A host belongs to the machine that has last bound a socket to it.
    hosts: BTreeMap<Ipv4Addr, MachineId>,
    /// Timers by time and serial number.
    timers: BTreeMap<(Time, u64), (SocketId, Timer)>,
    last_id: u64,
    ports_used: usize,
}

impl Network {
    /// Returns an unused id. The network issues all of them, because it creates sockets for incoming connections.
    pub fn new_id(&mut self) -> DescriptionId {
        self.last_id += 1;
        self.last_id
    }

    pub fn open(&mut self, machine: MachineId) -> SocketId {
        let id = self.new_id();
        self.sockets.insert(id, Socket { machine, ..Socket::default() });
        id
    }

    pub fn socket(&mut self, id: SocketId) -> &mut Socket {
        self.sockets.get_mut(&id).expect("the socket is open")
    }

    pub fn bind(&mut self, id: SocketId, mut address: SocketAddrV4) -> Result<(), Errno> {
        if self.listeners.contains_key(&address) {
            return Err(libc::EADDRINUSE);
        }
        if address.port() == 0 {
            address.set_port(EPHEMERAL_PORTS.start + (self.ports_used % EPHEMERAL_PORTS.len()) as u16);
            self.ports_used += 1;
        }
        let socket = self.socket(id);
        socket.local = Some(address);
        let machine = socket.machine;
        if *address.ip() != Ipv4Addr::LOCALHOST {
            self.hosts.insert(*address.ip(), machine);
        }
        Ok(())
    }

    pub fn listen(&mut self, id: SocketId) -> Result<(), Errno> {
        let address = self.socket(id).local.ok_or(libc::EDESTADDRREQ)?;
        if *self.listeners.entry(address).or_insert(id) != id {
            return Err(libc::EADDRINUSE);
        }
        self.socket(id).state = State::Listening;
        Ok(())
    }

    pub fn accept(&mut self, id: SocketId) -> Result<SocketId, Errno> {
        self.socket(id).accept_queue.pop_front().ok_or(libc::EAGAIN)
    }

    pub fn connect(&mut self, id: SocketId, remote: SocketAddrV4, now: Time) -> Result<(), Errno> {
        if self.socket(id).local.is_none() {
            self.bind(id, SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
        }
        let owner = self.hosts.get(remote.ip()).copied();
        let socket = self.socket(id);
        socket.state = State::Connecting;
        socket.remote = Some(remote);
        socket.remote_machine = owner.unwrap_or(socket.machine);
        socket.is_client = true;
        self.transmit(id, Segment::Syn, now);
        Ok(())
    }

    /// Queues as many of the bytes as the window has room for, and returns their number.
    pub fn send(&mut self, id: SocketId, bytes: &[u8], now: Time) -> Result<usize, Errno> {
        let count = bytes.len().min(self.room(id));
        let socket = self.socket(id);
        match socket.state {
            State::Connected if !socket.has_sent_fin => {}
            State::Connecting => return Err(libc::EAGAIN),
            _ => return Err(socket.error.take().unwrap_or(libc::EPIPE)),
        }
        socket.was_window_full |= count < bytes.len();
        if count == 0 {
            return if bytes.is_empty() { Ok(0) } else { Err(libc::EAGAIN) };
        }
        let tear = self.choose_tear(id, count);
        let count = tear.unwrap_or(count);
        let socket = self.socket(id);
        socket.sent_bytes += count;
        if let Some(local) = socket.local.filter(|_| !socket.is_client) {
            let route = (socket.machine, local.port(), socket.remote_machine);
            *self.served_bytes.entry(route).or_default() += count;
        }
        self.transmit(id, Segment::Data(bytes[..count].to_vec()), now);
        if tear.is_some() {
            self.shut_down(id, now)?;
        }
        Ok(count)
    }

    /// Returns the number of bytes after which the connection ends, if that happens within the next `count` bytes.
    fn choose_tear(&mut self, id: SocketId, count: usize) -> Option<usize> {
        let Socket { machine, remote_machine, local, .. } = *self.socket(id);
        let link = self.links.get(&(machine, remote_machine))?;
        if local?.port() != link.tearing_port {
            return None;
        }
        Some(1 + self.random.index(BYTES_PER_TEAR)).filter(|&length| length < count)
    }

    fn room(&self, id: SocketId) -> usize {
        let socket = &self.sockets[&id];
        let unread = socket.peer.and_then(|peer| self.sockets.get(&peer)).map_or(0, |peer| peer.received.len());
        WINDOW.saturating_sub(socket.sent_bytes + unread)
    }

    pub fn receive(&mut self, id: SocketId, buffer: &mut [u8], is_peek: bool) -> Result<usize, Errno> {
        let socket = self.socket(id);
        if socket.received.is_empty() {
            return match socket.state {
                _ if socket.has_received_fin => Ok(0),
                State::Broken => socket.error.take().map_or(Ok(0), Err),
                State::Unconnected | State::Listening => Err(libc::ENOTCONN),
                State::Connecting | State::Connected => Err(libc::EAGAIN),
            };
        }
        let count = buffer.len().min(socket.received.len());
        buffer[..count].copy_from_slice(&socket.received.make_contiguous()[..count]);
        if is_peek {
            return Ok(count);
        }
        socket.received.drain(..count);
        if let Some(peer) = socket.peer
            && self.sockets.get_mut(&peer).is_some_and(|sender| std::mem::take(&mut sender.was_window_full))
        {
            self.changes.push((peer, WRITABLE));
        }
        Ok(count)
    }

    /// Returns the socket's poll events.
    pub fn readiness(&mut self, id: SocketId) -> u32 {
        let has_room = self.room(id) > 0;
        let socket = self.socket(id);
        socket.was_window_full |= !has_room;
        let when = |condition: bool, events: u32| if condition { events } else { 0 };
        match socket.state {
            State::Unconnected => WRITABLE | HUNG_UP,
            State::Listening => when(!socket.accept_queue.is_empty(), READABLE),
            State::Connecting => 0,
            State::Broken => {
                READABLE | WRITABLE | PEER_CLOSED | HUNG_UP | when(socket.error.is_some(), libc::EPOLLERR as u32)
            }
            State::Connected => {
                when(!socket.received.is_empty(), READABLE)
                    | when(has_room, WRITABLE)
                    | when(socket.has_received_fin, READABLE | PEER_CLOSED)
                    | when(socket.has_received_fin && socket.has_sent_fin, HUNG_UP)
            }
        }
    }

    pub fn shut_down(&mut self, id: SocketId, now: Time) -> Result<(), Errno> {
        let socket = self.socket(id);
        if socket.state != State::Connected {
            return Err(libc::ENOTCONN);
        }
        if !std::mem::replace(&mut socket.has_sent_fin, true) {
            self.transmit(id, Segment::Fin, now);
        }
        Ok(())
    }

    pub fn stop_receiving(&mut self, id: SocketId) {
        self.socket(id).has_received_fin = true;
        self.changes.push((id, ANY_EVENT));
    }

    pub fn close(&mut self, id: SocketId, now: Time) {
        // A power cut has removed the socket already.
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        socket.is_closed = true;
        let has_unread_bytes = !std::mem::take(&mut socket.received).is_empty();
        match socket.state {
            State::Listening => {
                for waiting in std::mem::take(&mut socket.accept_queue) {
                    self.close(waiting, now);
                }
                self.listeners.retain(|_, listener| *listener != id);
            }
            State::Connected if has_unread_bytes => self.transmit(id, Segment::Reset, now),
            State::Connected => _ = self.shut_down(id, now),
            _ => socket.sent.clear(),
        }
        self.remove_if_finished(id);
    }

    fn remove_if_finished(&mut self, id: SocketId) {
        let socket = self.socket(id);
        if socket.is_closed && socket.sent.is_empty() {
            if let Some(key) = socket.keepalive_timer {
                self.timers.remove(&key);
            }
            self.sockets.remove(&id);
        }
    }

    fn delay(&mut self, source: MachineId, destination: MachineId) -> Time {
        let longest = LINK_DELAY + self.links.get(&(source, destination)).map_or(0, |link| link.extra_delay);
        self.random.between(longest / 2, longest)
    }

    fn transmit(&mut self, id: SocketId, segment: Segment, now: Time) {
        let Socket { machine, remote_machine, .. } = *self.socket(id);
        let arrival = now + self.delay(machine, remote_machine);
        let sent = &mut self.socket(id).sent;
        sent.push_back((arrival, segment));
        if sent.len() == 1 {
            self.set_timer(arrival, id, Timer::Deliver);
        }
    }

    fn set_timer(&mut self, time: Time, id: SocketId, timer: Timer) -> (Time, u64) {
        let key = (time, self.new_id());
        self.timers.insert(key, (id, timer));
        key
    }

    /// Restarts the keepalive timer. Call this after a change of the socket's keepalive options.
    pub fn restart_keepalive(&mut self, id: SocketId, now: Time) {
        let idle = self.socket(id).keepalive.idle;
        self.set_keepalive_timer(id, now + idle);
    }

    fn set_keepalive_timer(&mut self, id: SocketId, time: Time) {
        if let Some(key) = self.socket(id).keepalive_timer.take() {
            self.timers.remove(&key);
        }
        if self.socket(id).keepalive.is_enabled {
            self.socket(id).keepalive_timer = Some(self.set_timer(time, id, Timer::Keepalive));
        }
    }

    pub fn next_timer(&self) -> Option<Time> {
        self.timers.first_key_value().map(|((time, _), _)| *time)
    }

    pub fn run_timers(&mut self, now: Time, machines: &[Machine]) {
        while self.next_timer().is_some_and(|time| time <= now) {
            let (_, (id, timer)) = self.timers.pop_first().expect("a timer is due");
            if !self.sockets.contains_key(&id) {
                continue;
            }
            match timer {
                Timer::Deliver => self.deliver_first_segment(id, now, machines),
                Timer::ReceiveReset => self.reset(id),
                Timer::Keepalive => self.probe(id, now, machines),
            }
            self.remove_if_finished(id);
        }
    }

    /// Returns whether packets get from the socket to its peer, and whether an answer gets back.
    fn reachability(&self, id: SocketId, machines: &[Machine]) -> (bool, bool) {
        let Socket { machine, remote_machine, is_forgotten, .. } = self.sockets[&id];
        let is_open = |key| self.links.get(&key).is_none_or(|link| !link.is_blocked);
        let arrives = !is_forgotten && !machines[remote_machine].is_off && is_open((machine, remote_machine));
        (arrives, arrives && is_open((remote_machine, machine)))
    }

    /// Returns the other end of the connection, unless that would answer with a reset.
    fn open_peer(&self, id: SocketId) -> Option<SocketId> {
        let is_open = |socket: &Socket| !socket.is_closed && socket.state != State::Broken;
        self.sockets[&id].peer.filter(|peer| self.sockets.get(peer).is_some_and(is_open))
    }

    fn deliver_first_segment(&mut self, id: SocketId, now: Time, machines: &[Machine]) {
        let (arrives, is_answered) = self.reachability(id, machines);
        let peer = self.open_peer(id);
        let socket = self.socket(id);
        if socket.sent.is_empty() {
            return;
        }
        if !(is_answered || (arrives && peer.is_some())) {
            return self.retransmit(id, now);
        }
        socket.retries = 0;
        let (_, segment) = socket.sent.pop_front().expect("the queue is not empty");
        if let Segment::Data(bytes) = &segment {
            socket.sent_bytes -= bytes.len();
        }
        if let Some(&(arrival, _)) = socket.sent.front() {
            self.set_timer(arrival.max(now), id, Timer::Deliver);
        }
        match (segment, peer) {
            (Segment::Syn, _) => self.answer_syn(id, now),
            (segment, Some(peer)) => self.receive_segment(peer, segment, now),
            (Segment::Data(_) | Segment::SynAck, None) => self.answer_with_reset(id, now),
            (Segment::Fin | Segment::Reset, None) => {}
        }
    }

    fn retransmit(&mut self, id: SocketId, now: Time) {
        let socket = self.socket(id);
        let (first_timeout, most_retries) = match socket.state {
            State::Connecting => (FIRST_SYN_TIMEOUT, SYN_RETRIES),
            _ => (FIRST_DATA_TIMEOUT, DATA_RETRIES),
        };
        if socket.retries > most_retries {
            return self.fail(id, libc::ETIMEDOUT);
        }
        let timeout = (first_timeout << socket.retries).min(LONGEST_TIMEOUT);
        socket.retries += 1;
        self.set_timer(now + timeout, id, Timer::Deliver);
    }

    fn answer_syn(&mut self, client: SocketId, now: Time) {
        let Socket { machine, remote_machine, local, remote, .. } = *self.socket(client);
        let address = remote.expect("the client is connecting");
        let wildcard = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port());
        let Some(&listener) = self.listeners.get(&address).or(self.listeners.get(&wildcard)) else {
            return self.answer_with_reset(client, now);
        };
        let id = self.open(remote_machine);
        let socket = self.socket(id);
        socket.state = State::Connected;
        socket.local = remote;
        socket.remote = local;
        socket.remote_machine = machine;
        socket.peer = Some(client);
        self.socket(client).peer = Some(id);
        self.transmit(id, Segment::SynAck, now);
        self.socket(listener).accept_queue.push_back(id);
        self.changes.push((listener, READABLE));
    }

    fn answer_with_reset(&mut self, id: SocketId, now: Time) {
        let Socket { machine, remote_machine, .. } = *self.socket(id);
        let arrival = now + self.delay(remote_machine, machine);
        self.set_timer(arrival, id, Timer::ReceiveReset);
    }

    fn receive_segment(&mut self, id: SocketId, segment: Segment, now: Time) {
        let socket = self.socket(id);
        socket.last_received = now;
        socket.unanswered_probes = 0;
        let events = match segment {
            Segment::Syn => unreachable!("a listener answers a SYN"),
            Segment::Reset => return self.reset(id),
            Segment::SynAck => {
                socket.state = State::Connected;
                ANY_EVENT
            }
            Segment::Data(bytes) => {
                socket.received.extend(bytes);
                READABLE
            }
            Segment::Fin => {
                socket.has_received_fin = true;
                ANY_EVENT
            }
        };
        self.changes.push((id, events));
    }

    fn probe(&mut self, id: SocketId, now: Time, machines: &[Machine]) {
        let (_, is_answered) = self.reachability(id, machines);
        let has_peer = self.open_peer(id).is_some();
        let socket = self.socket(id);
        let Keepalive { idle, interval, probes, .. } = socket.keepalive;
        let next = if socket.state != State::Connected || !socket.sent.is_empty() {
            now + idle
        } else if socket.last_received + idle > now {
            socket.last_received + idle
        } else if is_answered && has_peer {
            socket.unanswered_probes = 0;
            now + idle
        } else if is_answered {
            return self.reset(id);
        } else if socket.unanswered_probes >= probes {
            return self.fail(id, libc::ETIMEDOUT);
        } else {
            socket.unanswered_probes += 1;
            now + interval
        };
        self.set_keepalive_timer(id, next);
    }

    fn reset(&mut self, id: SocketId) {
        let socket = self.socket(id);
        let error = match socket.state {
            State::Broken => return,
            State::Connecting => libc::ECONNREFUSED,
            _ if socket.has_received_fin => libc::EPIPE,
            _ => libc::ECONNRESET,
        };
        self.fail(id, error);
    }

    fn fail(&mut self, id: SocketId, error: Errno) {
        let socket = self.socket(id);
        socket.state = State::Broken;
        socket.error = Some(error);
        socket.sent.clear();
        socket.sent_bytes = 0;
        self.changes.push((id, ANY_EVENT));
    }

    /// Returns the clients' ends of the connections between two machines. Port 0 stands for all ports.
    pub fn connections(&self, source: MachineId, destination: MachineId, port: u16) -> Vec<SocketId> {
        let matches = |socket: &Socket| {
            let is_open = socket.is_client && socket.state == State::Connected && !socket.is_closed;
            let has_port = port == 0 || socket.remote.is_some_and(|remote| remote.port() == port);
            is_open && has_port && socket.machine == source && socket.remote_machine == destination
        };
        self.sockets.iter().filter(|(_, socket)| matches(socket)).map(|(id, _)| *id).collect()
    }

    fn both_ends(&self, id: SocketId) -> impl Iterator<Item = SocketId> + use<> {
        self.open_peer(id).into_iter().chain([id])
    }

    pub fn reset_connection(&mut self, id: SocketId) {
        self.both_ends(id).for_each(|end| self.reset(end));
    }

    pub fn forget_connection(&mut self, id: SocketId) {
        self.both_ends(id).for_each(|end| self.socket(end).is_forgotten = true);
    }

    /// Removes a machine's sockets and their segments without notice.
    pub fn cut_power(&mut self, machine: MachineId) {
        self.sockets.retain(|_, socket| socket.machine != machine);
        self.listeners.retain(|_, id| self.sockets.contains_key(id));
    }
}

#[cfg(test)]
mod tests;
