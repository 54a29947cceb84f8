//! `SuspendedListeners`, a guard that temporarily stops listening sockets so that new ones can use the same port.
//!
//! A wildcard socket and a socket on a specific address cannot listen on one port at the same time. To try the new
//! socket, the old one must stop listening briefly. It stays bound meanwhile, because its port was requested
//! explicitly.
//!
//! Invariants: dropping the guard resumes all sockets. To remove them instead, call `retire` and then close them.
//!
//! Counterpart in C Redis: none; `changeBindAddr` closes the old sockets and reopens them.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use nix::sys::socket::{Shutdown, shutdown};
use redstart_base::errors::reason;

use crate::net::Listener;
use crate::sys::socket::listen;

pub struct SuspendedListeners {
    /// Duplicates of the suspended listeners' descriptors, so that this guard does not borrow the listeners.
    sockets: Vec<OwnedFd>,
    backlog: u32,
}

impl SuspendedListeners {
    /// Stops the TCP and TLS sockets in `listeners` from listening. The kernel resets connections that have not been
    /// accepted yet, as it does on close.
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

    /// Returns the duplicated descriptors, which a forked child must close so that it does not keep the addresses
    /// bound.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.sockets.iter().map(AsRawFd::as_raw_fd)
    }

    /// Consumes the guard without making the suspended sockets listen again.
    pub fn retire(mut self) {
        self.sockets.clear();
    }
}

impl Drop for SuspendedListeners {
    fn drop(&mut self) {
        for socket in &self.sockets {
            if let Err(error) = listen(socket.as_fd(), self.backlog) {
                log::error!(
                    "Failed to resume listening on a suspended socket; it no longer accepts connections: {}",
                    reason(&error)
                );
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
        // Bind an explicit port, because a kernel-assigned port would change when the socket listens again. The kernel and
        // the integration tests assign no port in this range.
        let mut ports = (11_000..12_000).skip(std::process::id() as usize % 900);
        let port = ports.find(|port| std::net::TcpListener::bind(("0.0.0.0", *port)).is_ok()).unwrap();
        let at = |address: [u8; 4]| std::net::SocketAddr::from((address, port));
        let (here, everywhere) = (at([127, 0, 0, 1]), at([0; 4]));
        let old = Listener::tcp(here, 5).unwrap();
        assert!(Listener::tcp(everywhere, 5).is_err(), "the two listeners must conflict");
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
