//! Reserves TCP ports for the servers that tests start.
//!
//! Invariants: every port, and its cluster bus port (port + 10000), is below the ephemeral range, so the kernel never
//! assigns it to another socket. No other test process of the same user gets a reserved port. This process gets it
//! again only after it has tried the whole range.

use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::{LazyLock, Mutex};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, setsockopt, socket, sockopt};

const PORTS: Range<u16> = 12_000..22_000;
const BUS_OFFSET: u16 = 10_000;
/// The number of recent ports that a process keeps reserved. The limit leaves ports for other processes in long runs.
const MAX_RESERVED: usize = 2_000;

/// Returns a port that is free and reserved for the caller. Its cluster bus port is free too.
pub fn free_port() -> u16 {
    cluster_ports(1)
}

/// Like `free_port`, but reserves `count` consecutive ports and returns the first.
pub fn cluster_ports(count: u16) -> u16 {
    static RESERVATIONS: LazyLock<Mutex<Reservations>> = LazyLock::new(|| Mutex::new(Reservations::open()));
    let mut reservations = RESERVATIONS.lock().unwrap();
    let mut found = 0;
    for _ in PORTS {
        let port = reservations.next;
        reservations.next = if port + 1 == PORTS.end { PORTS.start } else { port + 1 };
        if port == PORTS.start {
            found = 0;
        }
        found = if reservations.try_reserve(port) { found + 1 } else { 0 };
        if found == count {
            return port + 1 - count;
        }
    }
    panic!("no {count} consecutive ports are free in {PORTS:?}");
}

struct Reservations {
    /// The file that all test processes share. A record lock on byte `n` reserves port `n`. Children do not inherit
    /// these locks, and the kernel releases them when the process exits.
    file: File,
    /// The reserved ports, oldest first.
    ports: VecDeque<u16>,
    next: u16,
}

impl Reservations {
    fn open() -> Reservations {
        let path = std::env::temp_dir().join(format!("redstart-test-ports-{}.lock", nix::unistd::geteuid()));
        let file = File::options().create(true).append(true).open(path).unwrap();
        // Processes start at different ports, so that they rarely compete for the same ones.
        let next = PORTS.start + (std::process::id() % 97) as u16 * 100;
        Reservations { file, ports: VecDeque::new(), next }
    }

    /// Reserves `port` and returns true, unless it is reserved already, or it or its bus port is in use.
    fn try_reserve(&mut self, port: u16) -> bool {
        if self.ports.contains(&port) || !self.set_lock(port, libc::F_WRLCK) {
            return false;
        }
        if !can_bind(port) || !can_bind(port + BUS_OFFSET) {
            self.set_lock(port, libc::F_UNLCK);
            return false;
        }
        self.ports.push_back(port);
        if self.ports.len() > MAX_RESERVED {
            let oldest = self.ports.pop_front().unwrap();
            self.set_lock(oldest, libc::F_UNLCK);
        }
        true
    }

    /// Locks or unlocks the byte of `port`. Returns false if another process holds the lock.
    fn set_lock(&self, port: u16, kind: libc::c_int) -> bool {
        let lock = libc::flock {
            l_type: kind as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: port.into(),
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&self.file, FcntlArg::F_SETLK(&lock)).is_ok()
    }
}

/// Returns true if a server could bind `port` on the wildcard address.
///
/// The socket does not listen. A child that another thread is starting holds a copy of it until `exec`, and a listening
/// copy would keep the server from binding the port.
fn can_bind(port: u16) -> bool {
    let probe = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
    setsockopt(&probe, sockopt::ReuseAddr, &true).unwrap();
    bind(probe.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port)).is_ok()
}
