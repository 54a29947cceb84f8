//! TLS for the client tools.
//!
//! Provides the shared TLS options and a blocking TLS connection. An installed setting is process-wide, so a tool uses
//! TLS for all nodes of a cluster or for none. A mode with a source and a target builds a connector for each instead.
//!
//! Invariants: decrypted data is returned as soon as it is available, without waiting for more.
//!
//! Counterpart in C Redis: `cliSecureConnection`, hiredis' `ssl.c`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::OnceLock;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use redstart_os::net::tls::{ClientConnection, Connector, Identity, Settings};

static CONNECTOR: OnceLock<Connector> = OnceLock::new();

/// Returns the process-wide TLS connector, or `None` if TLS is disabled.
pub(crate) fn connector() -> Option<&'static Connector> {
    CONNECTOR.get()
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub enabled: bool,
    /// Whether to skip verification of the server's certificate.
    insecure: bool,
    sni: Option<String>,
    identity: Identity,
    settings: Settings,
}

impl Options {
    /// Applies a TLS option without a value. Returns false if `name` is not such an option.
    pub fn flag(&mut self, name: &str) -> bool {
        match name {
            "--tls" => self.enabled = true,
            "--insecure" => self.insecure = true,
            _ => return false,
        }
        true
    }

    /// Applies a TLS option with a value. Returns false if `name` is not such an option.
    pub fn value(&mut self, name: &str, value: &[u8]) -> bool {
        let text = String::from_utf8_lossy(value).into_owned();
        match name {
            "--sni" => self.sni = Some(text),
            "--cacert" => self.settings.ca_file = text,
            "--cacertdir" => self.settings.ca_dir = text,
            "--cert" => self.identity.certificate = text,
            "--key" => self.identity.key = text,
            "--tls-ciphers" => self.settings.ciphers = text,
            "--tls-ciphersuites" => self.settings.ciphersuites = text,
            _ => return false,
        }
        true
    }

    /// Returns true if a client certificate is configured.
    pub fn has_identity(&self) -> bool {
        !self.identity.is_empty()
    }

    /// If TLS is enabled, installs the connector that all later connections of this process use.
    pub fn install(&self) -> Result<(), String> {
        if let Some(connector) = self.build()? {
            CONNECTOR.get_or_init(|| connector);
        }
        Ok(())
    }

    /// Returns the connector for these options, or `None` if TLS is disabled.
    pub fn build(&self) -> Result<Option<Connector>, String> {
        if !self.enabled {
            return Ok(None);
        }
        let context = self.settings.read()?;
        if context.trusted.is_empty() && !self.insecure {
            // Without a trusted CA no server can be verified. Print the warnings, which explain why none was loaded.
            context.warnings.iter().for_each(|warning| eprintln!("{warning}."));
        }
        let certified_key = (!self.identity.is_empty()).then(|| context.load_identity(&self.identity)).transpose()?;
        context.connector(certified_key.as_ref(), self.sni.as_deref(), self.insecure).map(Some)
    }
}

/// The TLS options that take a value.
pub(crate) const VALUE_OPTIONS: [&str; 7] =
    ["--sni", "--cacert", "--cacertdir", "--cert", "--key", "--tls-ciphers", "--tls-ciphersuites"];

/// A blocking TLS connection.
pub struct TlsStream {
    socket: TcpStream,
    session: ClientConnection,
}

impl TlsStream {
    pub fn connect(mut socket: TcpStream, connector: &Connector) -> io::Result<TlsStream> {
        let mut session = connector.session()?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(|error| match error.kind() {
                ErrorKind::InvalidData => io::Error::other(error.to_string()),
                _ => error,
            })?;
        }
        Ok(TlsStream { socket, session })
    }

    /// Processes the available TLS records without blocking. Returns true if data or EOF can be read.
    pub(crate) fn has_input(&mut self) -> io::Result<bool> {
        loop {
            match self.session.reader().read(&mut []) {
                Ok(_) if !self.session.wants_read() => return Ok(true),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Ok(true),
                _ => {}
            }
            if poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? == 0 {
                return Ok(false);
            }
            if self.read_records()? == 0 {
                return Ok(true);
            }
        }
    }

    /// Reads and processes records from the socket. Returns the number of bytes read, or 0 at EOF.
    fn read_records(&mut self) -> io::Result<usize> {
        let count = self.session.read_tls(&mut self.socket)?;
        self.session.process_new_packets().map_err(io::Error::other)?;
        Ok(count)
    }

    pub(crate) fn set_timeout(&self, limit: Option<Duration>) -> io::Result<()> {
        self.socket.set_read_timeout(limit).and(self.socket.set_write_timeout(limit))
    }
}

impl Read for TlsStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(buf) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.read_records()?;
                }
                // Some servers close the connection without sending `close_notify`.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let taken = self.session.writer().write(buf)?;
        self.flush()?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

impl AsFd for TlsStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        self.session.send_close_notify();
        // Ignore a flush error, because the connection may already be lost.
        let _ = self.flush();
    }
}
