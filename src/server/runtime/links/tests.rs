//! Tests of `Links` against peers on the loopback interface. The clock is simulated, so no test waits for a link
//! timeout.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::blocking::BlockingConnection;
use super::*;

struct Harness {
    links: Links,
    net: Reactor,
    now_us: u64,
}

impl Harness {
    fn new() -> Harness {
        Harness { links: Links::default(), net: Reactor::new().unwrap(), now_us: 0 }
    }

    fn open(&mut self, host: &str, port: u16) -> LinkId {
        let to = Target { host, port, source: None, limit_us: Some(10_000_000), tls: None };
        self.links.open(&mut self.net, Owner::Master, &to, self.now_us)
    }

    /// Opens a link as if its host name had resolved to these addresses.
    fn open_one_of(&mut self, addresses: &[SocketAddr]) -> LinkId {
        let id = self.links.insert(Owner::Master, State::Up, Stream::null());
        let plan = ConnectPlan {
            source: None,
            current: None,
            others: Vec::new(),
            fallback: None,
            next_us: u64::MAX,
            end_us: self.now_us + 10_000_000,
            tls: None,
        };
        self.links.try_addresses(&mut self.net, id, plan, addresses, self.now_us);
        id
    }

    /// Runs one event loop iteration.
    fn poll_once(&mut self) -> Option<(LinkId, Event)> {
        let mut ready = VecDeque::new();
        self.net.wait(Duration::from_millis(5), &mut ready).unwrap();
        ready.iter().for_each(|ready| self.links.on_ready(&mut self.net, ready, self.now_us));
        self.links.tick(&mut self.net, self.now_us);
        self.links.next(&mut self.net, |_| true).map(|(id, _, event)| (id, event))
    }

    fn event(&mut self) -> (LinkId, Event) {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(event) = self.poll_once() {
                return event;
            }
            assert!(Instant::now() < end, "timed out waiting for an event");
        }
    }

    /// Returns a connected link and the peer's end of it.
    fn pair(&mut self) -> (LinkId, TcpStream) {
        let (listener, address) = listener();
        let id = self.open("127.0.0.1", address.port());
        let peer = listener.accept().unwrap().0;
        assert_matches!(self.event(), (up, Event::Up) if up == id);
        (id, peer)
    }

    /// Polls until the link has `len` bytes of input, and returns the input.
    fn input(&mut self, id: LinkId, len: usize) -> Vec<u8> {
        while self.links.input(id).len() < len {
            assert_matches!(self.event(), (ours, Event::Input(_)) if ours == id);
        }
        self.links.input(id).to_vec()
    }
}

fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Returns an address that refuses connections, because its listener has been closed.
fn closed_address() -> SocketAddr {
    listener().1
}

/// Returns an address that does not respond, because its accept backlog is full. This lasts as long as the returned
/// sockets live.
fn unresponsive_address() -> (SocketAddr, redstart_os::net::Listener, Vec<mio::net::TcpStream>) {
    let listener = redstart_os::net::Listener::tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), 0).unwrap();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, listener.local_port().unwrap()));
    let backlog = (0..4).map(|_| mio::net::TcpStream::connect(address).unwrap()).collect();
    std::thread::sleep(Duration::from_millis(20));
    (address, listener, backlog)
}

#[test]
fn opened_and_adopted_links_have_tcp_nodelay() {
    let mut harness = Harness::new();
    let (opened, peer) = harness.pair();
    peer.set_nonblocking(true).unwrap();
    let stream = mio::net::TcpStream::from_std(peer).into();
    let adopted = harness.links.adopt(&mut harness.net, Owner::Master, stream).unwrap();
    for id in [opened, adopted] {
        let socket = TcpStream::from(harness.links.get(id).unwrap().stream.duplicate().unwrap());
        assert!(socket.nodelay().unwrap());
    }
}

#[test]
fn batched_data_is_written_in_order_by_the_next_poll() {
    let mut harness = Harness::new();
    let (id, mut peer) = harness.pair();
    harness.links.send_batched(id, b"a");
    harness.links.send(id, b"b");
    harness.links.send_batched(id, b"c");
    assert_eq!((harness.links.unsent(id), harness.links.has_pending_events()), (1, true));
    assert!(harness.poll_once().is_none());
    assert_eq!(harness.links.unsent(id), 0);
    let mut received = [0; 3];
    peer.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"abc");
}

#[test]
fn connect_tries_next_address_after_refusal() {
    let (listener, address) = listener();
    let mut harness = Harness::new();
    let id = harness.open_one_of(&[closed_address(), closed_address(), address]);
    assert_matches!(harness.event(), (up, Event::Up) if up == id);
    harness.links.send(id, b"hello");
    let mut got = [0; 5];
    listener.accept().unwrap().0.read_exact(&mut got).unwrap();
    assert_eq!(&got, b"hello");
    assert!(!harness.links.has_pending_events());
}

#[test]
fn connect_tries_next_address_after_timeout() {
    let ((unresponsive, _queue, _backlog), (_listener, address)) = (unresponsive_address(), listener());
    let mut harness = Harness::new();
    let id = harness.open_one_of(&[unresponsive, address]);
    assert!(harness.poll_once().is_none());
    assert_eq!(harness.links.due_us(), ADDRESS_TIMEOUT_US);
    harness.now_us = ADDRESS_TIMEOUT_US;
    assert_matches!(harness.event(), (up, Event::Up) if up == id);
    harness.now_us = 60_000_000;
    assert!(harness.poll_once().is_none(), "an established link has no timeout");
    assert_eq!(harness.links.due_us(), u64::MAX);
}

#[test]
fn connect_fails_at_timeout() {
    let (unresponsive, _queue, _backlog) = unresponsive_address();
    let mut harness = Harness::new();
    let id = harness.open("127.0.0.1", unresponsive.port());
    harness.now_us = 9_999_999;
    assert!(harness.poll_once().is_none());
    harness.now_us = 10_000_000;
    let (failed, event) = harness.event();
    let Event::Failed { was_attempted: true, error } = event else { panic!("{event:?}") };
    assert_eq!((failed, error.kind()), (id, io::ErrorKind::TimedOut));
    assert!(harness.links.links.is_empty());
}

#[test]
fn connect_failure_reports_whether_it_was_attempted() {
    let mut harness = Harness::new();
    harness.open("127.0.0.1", closed_address().port());
    let (_, event) = harness.event();
    let Event::Failed { was_attempted: true, error } = event else { panic!("{event:?}") };
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    harness.open("no such name", 1);
    assert_matches!(harness.event().1, Event::Failed { was_attempted: false, .. });
    harness.open_one_of(&[]);
    assert_matches!(harness.event().1, Event::Failed { was_attempted: false, .. });
    assert!(harness.links.links.is_empty() && harness.links.lookups.is_empty());
}

#[test]
fn connect_resolves_host_name() {
    let (_listener, address) = listener();
    let mut harness = Harness::new();
    let id = harness.open("localhost", address.port());
    harness.links.send(id, b"before anybody is there");
    assert_matches!(harness.event(), (up, Event::Up) if up == id);
    assert_eq!(harness.links.unsent(id), 0);
    // A link that is closed before its DNS lookup finishes produces no event.
    let id = harness.open("localhost", address.port());
    harness.links.close(&mut harness.net, id);
    assert!(harness.poll_once().is_none() && harness.links.lookups.is_empty());
}

#[test]
fn input_is_kept_until_consumed_and_closed_event_comes_last() {
    let mut harness = Harness::new();
    let (id, mut peer) = harness.pair();
    peer.write_all(b"one two").unwrap();
    assert_eq!(harness.input(id, 7), b"one two");
    harness.links.take(id, 4);
    assert!(harness.poll_once().is_none());
    assert_eq!(harness.links.input(id), b"two");
    peer.write_all(b" three").unwrap();
    drop(peer);
    assert_eq!(harness.input(id, 9), b"two three");
    assert_matches!(harness.event(), (ours, Event::Closed(None)) if ours == id);
    assert!(harness.links.links.is_empty());
    // A new link reuses the slab slot of the closed link. Using the old id must not affect the new link.
    let (next, _peer) = harness.pair();
    assert_eq!(next.slot, id.slot);
    harness.links.send(id, b"lost");
    harness.links.close(&mut harness.net, id);
    assert_eq!((harness.links.input(id), harness.links.unsent(id)), (b"".as_slice(), 0));
    assert!(harness.links.get(next).is_some());
}

#[test]
fn connection_reset_is_reported_with_error() {
    let mut harness = Harness::new();
    let (id, peer) = harness.pair();
    harness.links.send(id, b"nobody reads this");
    std::thread::sleep(Duration::from_millis(20));
    // Closing a socket with unread data sends a TCP reset.
    drop(peer);
    assert_matches!(harness.event(), (ours, Event::Closed(Some(_))) if ours == id);
}

#[test]
fn buffered_output_is_sent_when_socket_becomes_writable() {
    let mut harness = Harness::new();
    let (id, mut peer) = harness.pair();
    let sent: Vec<u8> = (0..12u32 << 20).map(|n| (n / 7) as u8).collect();
    let (head, tail) = sent.split_at(sent.len() / 2);
    harness.links.send(id, head);
    harness.links.send(id, tail);
    assert!(harness.links.unsent(id) > 0, "12 MB must not fit into the socket buffers");
    let reader = std::thread::spawn(move || {
        let mut got = vec![0; 12 << 20];
        peer.read_exact(&mut got).unwrap();
        (peer, got)
    });
    let end = Instant::now() + Duration::from_secs(30);
    while harness.links.unsent(id) > 0 {
        assert!(harness.poll_once().is_none() && Instant::now() < end);
    }
    assert!(reader.join().unwrap().1 == sent);
}

/// Simulates a peer that has stalled and then reads its backlog in small pieces.
#[test]
fn large_output_is_sent_in_slices_and_rarely_compacted() {
    const SIZE: usize = 96 << 20;
    let mut harness = Harness::new();
    let ((big, mut slow), (small, mut peer)) = (harness.pair(), harness.pair());
    // Set a timeout, because this read would hang if the link waited for a writable event. Polling is edge-triggered,
    // so a socket that was never full gets no such event.
    slow.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    harness.links.send(big, &vec![7; SIZE]);
    assert!(harness.links.unsent(big) >= SIZE - WRITE_SIZE, "one flush writes at most WRITE_SIZE bytes");
    harness.links.send(small, b"me too");
    let mut got = [0; 6];
    peer.read_exact(&mut got).unwrap();
    assert_eq!(&got, b"me too");
    let (mut buf, mut moves, mut left) = (vec![0; 256 << 10], 0, SIZE);
    while left > 0 {
        let before = harness.links.get(big).unwrap().out.len();
        assert!(harness.poll_once().is_none());
        moves += usize::from(harness.links.get(big).unwrap().out.len() != before);
        left -= slow.read(&mut buf).unwrap();
    }
    assert!(moves <= 30, "each compaction should halve the buffer, but there were {moves}");
    assert_eq!((harness.links.unsent(big), harness.links.get(big).unwrap().out.capacity()), (0, 0));
    assert!(!harness.links.has_pending_events());
}

#[test]
fn large_input_does_not_starve_other_links() {
    let mut harness = Harness::new();
    let ((big, mut flood), (small, mut peer)) = (harness.pair(), harness.pair());
    let sent: Vec<u8> = (0..4u32 << 20).map(|n| (n / 7) as u8).collect();
    let copy = sent.clone();
    let writer = std::thread::spawn(move || {
        flood.write_all(&copy).unwrap();
        flood
    });
    while harness.links.input(big).len() < 1 << 20 {
        assert_matches!(harness.event(), (id, Event::Input(_)) if id == big);
    }
    peer.write_all(b"me too").unwrap();
    while harness.links.input(small).is_empty() {
        harness.event();
    }
    assert!(
        harness.links.input(big).len() < sent.len(),
        "a small message must not wait for another link's large message"
    );
    assert!(harness.input(big, sent.len()) == sent);
    writer.join().unwrap();
}

#[test]
fn filtered_event_is_delivered_later() {
    let mut harness = Harness::new();
    let (id, mut peer) = harness.pair();
    peer.write_all(b"x").unwrap();
    let end = Instant::now() + Duration::from_secs(30);
    while !harness.links.has_pending_events() {
        assert!(Instant::now() < end);
        let mut ready = VecDeque::new();
        harness.net.wait(Duration::from_millis(5), &mut ready).unwrap();
        ready.iter().for_each(|ready| harness.links.on_ready(&mut harness.net, ready, 0));
    }
    assert!(harness.links.next(&mut harness.net, |_| false).is_none());
    assert!(harness.links.has_pending_events() && harness.links.input(id).is_empty());
    assert_matches!(harness.event(), (ours, Event::Input(1)) if ours == id);
}

#[test]
fn release_returns_stream_with_unread_and_unsent_bytes() {
    let mut harness = Harness::new();
    let (id, mut peer) = harness.pair();
    peer.write_all(b"head").unwrap();
    harness.input(id, 4);
    harness.links.take(id, 1);
    harness.links.hold(id);
    peer.write_all(b"tail").unwrap();
    std::thread::sleep(Duration::from_millis(20));
    assert!(harness.poll_once().is_none() && !harness.links.has_pending_events(), "a held link must not be read");
    harness.links.send(id, &vec![7; 12 << 20]);
    let unsent = harness.links.unsent(id);
    assert_eq!(harness.links.descriptors().count(), 1);
    let Released { mut stream, unread, unsent: rest } = harness.links.release(&mut harness.net, id).unwrap();
    assert_eq!((unread.as_slice(), rest.len()), (b"ead".as_slice(), unsent));
    let mut buf = [0; 8];
    assert_eq!((stream.read(&mut buf).unwrap(), &buf[..4]), (IoStatus::Bytes(4), b"tail".as_slice()));
    // A stream that `Links` has released can be adopted as a link again.
    let id = harness.links.adopt(&mut harness.net, Owner::Master, stream).unwrap();
    peer.write_all(b"again").unwrap();
    assert_eq!(harness.input(id, 5), b"again");
}

#[test]
fn blocking_connection_times_out_on_connect_read_and_write() {
    let limit = Duration::from_millis(50);
    let (listener, address) = listener();
    let mut idle_calls = 0;
    let open = |port: u16| BlockingConnection::open(("127.0.0.1", port), None, limit, &mut || ());
    let mut ours = open(address.port()).unwrap();
    let mut on_idle = || idle_calls += 1;
    let mut ours = ours.io(limit, &mut on_idle);
    let mut peer = listener.accept().unwrap().0;
    let mut buf = [0; 8];
    assert_eq!(ours.read(&mut buf).unwrap_err().kind(), io::ErrorKind::TimedOut);
    peer.write_all(b"late").unwrap();
    assert_eq!((ours.read(&mut buf).unwrap(), &buf[..4]), (4, b"late".as_slice()));
    assert_eq!(ours.write_all(&vec![0; 12 << 20]).unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert_eq!(open(closed_address().port()).err().unwrap().kind(), io::ErrorKind::ConnectionRefused);
    let (unresponsive, _queue, _backlog) = unresponsive_address();
    let began = Instant::now();
    assert_eq!(open(unresponsive.port()).err().unwrap().kind(), io::ErrorKind::TimedOut);
    assert!(began.elapsed() >= limit && idle_calls > 1);
}

#[test]
fn late_lookup_with_another_address_discards_unread_input() {
    for (resolved, is_delivered) in [("127.0.0.1", true), ("127.0.0.2", false)] {
        let mut harness = Harness::new();
        let (id, mut peer) = harness.pair();
        peer.write_all(b"reply").unwrap();
        harness.links.find(id).unwrap().lookup = Some(Lookup::begin(resolved, 1).unwrap());
        harness.links.lookups.push(id);
        let end = Instant::now() + Duration::from_secs(30);
        while harness.links.is_looking_up(id) {
            assert!(Instant::now() < end, "timed out waiting for the lookup");
            std::thread::yield_now();
            harness.links.tick(&mut harness.net, harness.now_us);
        }
        match harness.event().1 {
            Event::Input(_) if is_delivered => assert_eq!(harness.links.input(id), b"reply"),
            Event::Closed(None) if !is_delivered => assert_eq!(harness.links.input(id), b""),
            event => panic!("unexpected {event:?} after the answer {resolved}"),
        }
    }
}
