//! [`SuspendedListeners`]: listening sockets that make room for others on the same port, and can have their place back.
//!
//! *Duty:* a socket on all addresses and one on a single address cannot listen on the same port together, so to find
//! out whether the new one can be had, the old one must stop for a moment. It keeps its address meanwhile, as the port
//! was asked for by number. *Does not know:* why the sockets change. *Invariant:* dropped, it has brought all of them
//! back; whoever wants them gone says [`SuspendedListeners::retire`] and closes them. *Counterpart in C Redis:* none:
//! `changeBindAddr` closes the old sockets and opens them again.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use nix::sys::socket::{Shutdown, shutdown};

use crate::base::errors::reason;
use crate::net::Listener;
use crate::sys::socket::listen;

pub struct SuspendedListeners {
    /// Copies of the descriptors, so that the owner of the sockets need not be lent.
    sockets: Vec<OwnedFd>,
    backlog: u32,
}

impl SuspendedListeners {
    /// Stops the TCP sockets among `listeners`. The kernel resets connections that nobody has accepted yet, as it does
    /// when a listening socket is closed.
    pub fn suspend<'a>(listeners: impl Iterator<Item = &'a Listener>, backlog: u32) -> io::Result<SuspendedListeners> {
        let mut suspended = SuspendedListeners { sockets: Vec::new(), backlog };
        for listener in listeners {
            if let Listener::Tcp(socket) | Listener::Tls(socket) = listener {
                let socket = socket.as_fd().try_clone_to_owned()?;
                shutdown(socket.as_raw_fd(), Shutdown::Both)?;
                suspended.sockets.push(socket);
            }
        }
        Ok(suspended)
    }

    /// The copies, for a child that must not keep an address of ours.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.sockets.iter().map(AsRawFd::as_raw_fd)
    }

    /// They do not come back.
    pub fn retire(mut self) {
        self.sockets.clear();
    }
}

impl Drop for SuspendedListeners {
    fn drop(&mut self) {
        for socket in &self.sockets {
            if let Err(error) = listen(socket.as_fd(), self.backlog) {
                log::error!("A socket that made room for another one does not listen again: {}", reason(&error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn suspended_listener_frees_its_port_and_resumes_on_drop() {
        // One that the system chose would be another one afterwards.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let at = |address: [u8; 4]| std::net::SocketAddr::from((address, port));
        let (here, everywhere) = (at([127, 0, 0, 1]), at([0; 4]));
        let old = Listener::tcp(here, 5).unwrap();
        assert!(Listener::tcp(everywhere, 5).is_err(), "both cannot listen");
        let suspended = SuspendedListeners::suspend([&old].into_iter(), 5).unwrap();
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
        let wide = Listener::tcp(everywhere, 5).unwrap();
        drop(wide);
        drop(suspended);
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        assert!(old.accept().unwrap().is_some());

        let suspended = SuspendedListeners::suspend([&old].into_iter(), 5).unwrap();
        let wide = Listener::tcp(everywhere, 5).unwrap();
        suspended.retire();
        drop(old);
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        assert!(wide.accept().unwrap().is_some());
    }
}
