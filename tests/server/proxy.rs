//! In-process TCP proxy that can disconnect, throttle or stall a link.
//!
//! The proxy forwards connections from its own port to a target port according to the current `Mode`. The target and
//! the mode can change at any time. It does not interpret the traffic.
//!
//! Invariants: until a connection ends, bytes are forwarded in order and without gaps. A connection that is cut is
//! closed on both sides.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// How the proxy treats traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Open = 0,
    /// Accepts connections but forwards nothing.
    Stalled = 1,
    /// Forwards about 200 KB per second.
    Slow = 2,
    /// Closes every new connection immediately.
    Closed = 3,
}

const CHUNK_SIZE: usize = 16 * 1024;
const SLOW_CHUNK_SIZE: usize = 2 * 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
struct State {
    target: AtomicU16,
    mode: AtomicU8,
    /// Incremented to close all connections that were accepted in an earlier epoch.
    epoch: AtomicU64,
    accepted: AtomicU64,
    /// The connections with a lower number forward nothing.
    forgotten: AtomicU64,
    stopped: AtomicBool,
}

impl State {
    fn is(&self, mode: Mode) -> bool {
        self.mode.load(Ordering::SeqCst) == mode as u8
    }
}

/// A running proxy. Dropping it stops its threads.
pub struct Proxy {
    state: Arc<State>,
    pub port: u16,
}

impl Proxy {
    pub fn to(target: u16) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(State::default());
        state.target.store(target, Ordering::SeqCst);
        let shared = Arc::clone(&state);
        thread::spawn(move || accept(&listener, &shared));
        Proxy { state, port }
    }

    pub fn set_target(&self, target: u16) {
        self.state.target.store(target, Ordering::SeqCst);
    }

    pub fn set(&self, mode: Mode) {
        self.state.mode.store(mode as u8, Ordering::SeqCst);
        if mode == Mode::Closed {
            self.cut();
        }
    }

    /// Returns the number of connections so far.
    pub fn connections(&self) -> u64 {
        self.state.accepted.load(Ordering::SeqCst)
    }

    /// Drops the further traffic of all current connections, as a firewall does. New connections work.
    pub fn forget(&self) {
        self.state.forgotten.store(self.connections(), Ordering::SeqCst);
    }

    /// Closes all current connections. New connections are still accepted.
    pub fn cut(&self) {
        self.state.epoch.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.stopped.store(true, Ordering::SeqCst);
        self.cut();
    }
}

fn accept(listener: &TcpListener, state: &Arc<State>) {
    while !state.stopped.load(Ordering::SeqCst) {
        match listener.accept() {
            Ok((downstream, _)) if !state.is(Mode::Closed) => {
                let epoch = state.epoch.load(Ordering::SeqCst);
                let Ok(upstream) = TcpStream::connect(("127.0.0.1", state.target.load(Ordering::SeqCst))) else {
                    continue;
                };
                let number = state.accepted.fetch_add(1, Ordering::SeqCst);
                for (from, to) in
                    [(downstream.try_clone(), upstream.try_clone()), (upstream.try_clone(), downstream.try_clone())]
                {
                    let (from, to, state) = (from.unwrap(), to.unwrap(), Arc::clone(state));
                    thread::spawn(move || forward(from, to, &state, epoch, number));
                }
            }
            _ => thread::sleep(POLL_INTERVAL),
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, state: &State, epoch: u64, number: u64) {
    let mut buf = [0; CHUNK_SIZE];
    from.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    to.set_nodelay(true).unwrap();
    while state.epoch.load(Ordering::SeqCst) == epoch {
        if state.is(Mode::Stalled) {
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        let slow = state.is(Mode::Slow);
        if slow {
            thread::sleep(POLL_INTERVAL);
        }
        match from.read(&mut buf[..if slow { SLOW_CHUNK_SIZE } else { CHUNK_SIZE }]) {
            Ok(0) => break,
            Ok(_) if number < state.forgotten.load(Ordering::SeqCst) => {}
            Ok(n) if to.write_all(&buf[..n]).is_err() => break,
            Ok(_) => {}
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
            Err(_) => break,
        }
    }
    // Either socket may already be closed.
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

#[test]
fn proxy_forwards_throttles_and_closes_connections() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Proxy::to(listener.local_addr().unwrap().port());
    let mut downstream = TcpStream::connect(("127.0.0.1", proxy.port)).unwrap();
    downstream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let (mut upstream, _) = listener.accept().unwrap();
    upstream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut bytes = [0; 4];
    downstream.write_all(b"ping").unwrap();
    upstream.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"ping");
    proxy.set(Mode::Slow);
    upstream.write_all(b"pong").unwrap();
    downstream.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"pong");
    proxy.set(Mode::Closed);
    assert!(matches!(downstream.read(&mut bytes), Ok(0) | Err(_)), "the client side is closed");
    assert!(matches!(upstream.read(&mut bytes), Ok(0) | Err(_)), "the target side is closed");
    let mut refused = TcpStream::connect(("127.0.0.1", proxy.port)).unwrap();
    refused.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    assert!(matches!(refused.read(&mut bytes), Ok(0) | Err(_)), "new connections are closed immediately");
}
