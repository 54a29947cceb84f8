//! `BlockingConnection`: a connection with blocking I/O and timeouts.
//!
//! Connecting tries each address of a host name in sequence. While an operation waits, it periodically calls a
//! callback.
//!
//! Invariant: the event loop is blocked meanwhile, so only a command that must be atomic (MIGRATE) uses this type.
//!
//! Counterpart in C Redis: `syncio.c`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::ToSocketAddrs;
use std::time::Duration;

use redstart_os::net::stream::IoStatus;
use redstart_os::net::tls::Connector;
use redstart_os::net::{Stream, connect};
use redstart_os::sys::clock::monotonic_ns;

pub struct BlockingConnection {
    stream: Stream,
}

/// A short task that is run repeatedly while a blocking connect, read or write waits.
pub type IdleCallback<'a> = &'a mut dyn FnMut();

/// The maximum interval between calls of the idle callback.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

impl BlockingConnection {
    /// Connects to a host. The timeout applies to each address separately.
    pub fn open(
        (host, port): (&str, u16),
        tls: Option<&Connector>,
        limit: Duration,
        on_idle: IdleCallback<'_>,
    ) -> io::Result<BlockingConnection> {
        let found: Vec<_> = (host, port).to_socket_addrs()?.collect();
        let mut addresses = found.as_slice();
        loop {
            let (mut stream, others) = connect::connect(addresses, None)?;
            if let Some(connector) = tls {
                stream = stream.connect_tls(connector)?;
            }
            match wait_until_connected(&mut stream, limit, on_idle) {
                Ok(()) => {
                    stream.set_client_options(0)?;
                    return Ok(BlockingConnection { stream });
                }
                Err(error) if others.is_empty() => return Err(error),
                Err(_) => addresses = others,
            }
        }
    }

    /// Returns a reader and writer whose operations each time out after `limit`.
    pub fn io<'a>(&'a mut self, limit: Duration, on_idle: IdleCallback<'a>) -> BlockingIo<'a> {
        BlockingIo { stream: &mut self.stream, limit, on_idle }
    }
}

/// Waits until the connection, including any TLS handshake, is established.
fn wait_until_connected(stream: &mut Stream, limit: Duration, on_idle: IdleCallback<'_>) -> io::Result<()> {
    let timeout = Timeout::new(limit);
    while !stream.is_connected()? {
        // Wait for writability until TCP is connected. After that, a TLS handshake waits for input.
        timeout.wait(stream, stream.peer().is_none(), on_idle)?;
    }
    Ok(())
}

pub struct BlockingIo<'a> {
    stream: &'a mut Stream,
    limit: Duration,
    on_idle: IdleCallback<'a>,
}

impl Read for BlockingIo<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let timeout = Timeout::new(self.limit);
        loop {
            match self.stream.read(buf)? {
                IoStatus::Bytes(count) => return Ok(count),
                IoStatus::Closed => return Ok(0),
                IoStatus::WouldBlock => timeout.wait(self.stream, false, self.on_idle)?,
            }
        }
    }
}

impl Write for BlockingIo<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let timeout = Timeout::new(self.limit);
        loop {
            match self.stream.write(buf)? {
                IoStatus::Bytes(count) => return Ok(count),
                IoStatus::Closed => return Ok(0),
                IoStatus::WouldBlock => timeout.wait(self.stream, true, self.on_idle)?,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The timeout of one blocking connect, read or write.
struct Timeout {
    began_ns: u64,
    limit: Duration,
}

impl Timeout {
    fn new(limit: Duration) -> Timeout {
        Timeout { began_ns: monotonic_ns(), limit }
    }

    /// Waits up to `IDLE_INTERVAL` for the stream to become ready. Returns an error if the timeout has already expired.
    fn wait(&self, stream: &Stream, write: bool, on_idle: &mut dyn FnMut()) -> io::Result<()> {
        let elapsed = Duration::from_nanos(monotonic_ns() - self.began_ns);
        if elapsed >= self.limit {
            return Err(ErrorKind::TimedOut.into());
        }
        stream.wait(write, (self.limit - elapsed).min(IDLE_INTERVAL));
        on_idle();
        Ok(())
    }
}
