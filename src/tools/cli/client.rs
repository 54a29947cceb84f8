//! `Client`, the connection of redis-cli to a server.
//!
//! Connects, authenticates, selects the database and negotiates the protocol. Sends requests, reads replies and follows
//! cluster redirections.
//!
//! Invariants: any connection error closes the connection. The next `Client::open` creates a new one.
//!
//! Counterpart in C Redis: `cliConnect`, `cliAuth`, `cliSelect`, `cliSwitchProto`.

use std::io::{self, BufRead, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use redstart_base::resp::{encode, reader};

use super::keynames::KeySource;
use super::options::Protocol;
use super::reply::Reply;
use super::stdio::eprint_line;
use crate::connection::{self, Endpoint, Login, Server, Session};

/// An I/O or protocol error that ended the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionError(pub String);

impl ConnectionError {
    pub fn from_io(error: &io::Error) -> ConnectionError {
        ConnectionError(match error.kind() {
            ErrorKind::UnexpectedEof => "Server closed the connection".to_owned(),
            ErrorKind::InvalidData => "Protocol error, malformed reply".to_owned(),
            _ => connection::reason(error),
        })
    }
}

pub struct Client {
    /// The server that the next `open` connects to.
    pub server: Server,
    protocol: Protocol,
    session: Option<Session>,
    /// The database selected on this connection.
    pub database: i64,
    /// The optional user name and the password of the last successful AUTH command that the user entered.
    pub last_auth: Option<(Option<Vec<u8>>, Vec<u8>)>,
    /// The timeout for connecting and for each reply. `None` waits forever.
    pub timeout: Option<Duration>,
}

impl Client {
    pub fn new(server: Server, protocol: Protocol) -> Client {
        Client { server, protocol, session: None, database: 0, last_auth: None, timeout: None }
    }

    pub fn is_open(&self) -> bool {
        self.session.is_some()
    }

    pub fn close(&mut self) {
        self.session = None;
    }

    /// Opens a new connection and performs the handshake.
    ///
    /// A failed AUTH is printed but not fatal, because a server without a password rejects every AUTH. The same applies
    /// to a failed HELLO 3. Returns an error if the connection or SELECT fails, since commands would then go to the
    /// wrong database.
    pub fn open(&mut self) -> Result<(), String> {
        self.close();
        (self.database, self.last_auth) = (0, None);
        let endpoint = self.server.endpoint();
        let opened = match self.timeout {
            Some(limit) => Session::open_with_keepalive(&endpoint, limit, self.server.connect_options),
            None => Session::open(&endpoint, self.server.connect_options),
        };
        let session = opened.map_err(|error| {
            format!("Could not connect to Redis at {}: {}", format_endpoint(&endpoint), connection::reason(&error))
        })?;
        self.session = Some(session);
        let login = self.server.login.clone();
        if let Some(auth) = login.auth()
            && let Reply::Error(text) = self.handshake_call(&auth)?
        {
            eprint_line(format_args!("AUTH failed: {}", String::from_utf8_lossy(&text)));
        }
        if matches!(self.protocol, Protocol::Resp3 | Protocol::Resp3IfSupported)
            && let Reply::Error(text) = self.handshake_call(&[b"HELLO", b"3"])?
        {
            eprint_line(format_args!("HELLO 3 failed: {}", String::from_utf8_lossy(&text)));
        }
        self.select(login.database)
    }

    /// Sends SELECT, unless `database` is already selected.
    pub fn select(&mut self, database: i64) -> Result<(), String> {
        if database == self.database {
            return Ok(());
        }
        match self.handshake_call(&[b"SELECT", database.to_string().as_bytes()])? {
            Reply::Error(text) => Err(format!("SELECT {database} failed: {}", String::from_utf8_lossy(&text))),
            _ => {
                self.database = database;
                Ok(())
            }
        }
    }

    fn handshake_call(&mut self, args: &[&[u8]]) -> Result<Reply, String> {
        self.call(args).map_err(|ConnectionError(text)| format!("Error: {text}"))
    }

    /// Sends one command and returns its reply. Push messages that arrive first are discarded.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Reply, ConnectionError> {
        self.send(args)?;
        loop {
            match self.read()? {
                Reply::Push(_) => {}
                reply => return Ok(reply),
            }
        }
    }

    pub fn send(&mut self, args: &[&[u8]]) -> Result<(), ConnectionError> {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, args.iter().copied());
        self.send_bytes(&bytes)
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), ConnectionError> {
        self.with_session(|session| session.send(bytes))
    }

    /// Reads the next reply or push message.
    pub fn read(&mut self) -> Result<Reply, ConnectionError> {
        if let Some(limit) = self.timeout
            && !self.is_readable(limit)?
        {
            return Err(self.close_on_timeout(limit));
        }
        let first = self.with_session(|session| match session.input().fill_buf()?.first() {
            Some(first) => Ok(*first),
            None => Err(ErrorKind::UnexpectedEof.into()),
        })?;
        if !b"+-:$*_#,(!=~%>|".contains(&first) {
            self.close();
            let text = [first].escape_ascii().to_string();
            return Err(ConnectionError(format!("Protocol error, got \"{text}\" as reply type byte")));
        }
        let bytes = self.with_session(|session| reader::read(session.input(), usize::MAX))?;
        Reply::parse(&bytes).ok_or_else(|| ConnectionError("Protocol error, a reply is nested too deeply".to_owned()))
    }

    fn close_on_timeout(&mut self, limit: Duration) -> ConnectionError {
        self.close();
        ConnectionError(format!("No reply within {} seconds", limit.as_secs()))
    }

    /// Waits for the next reply of a pipeline, sending empty lines meanwhile.
    ///
    /// Valkey blocks some commands (CLUSTER SETSLOT) until its replicas have them. Valkey 9.1 then runs the rest of the
    /// pipeline only when more input arrives. Empty lines provide that input without being requests.
    pub fn wait_for_pipelined_reply(&mut self) -> Result<(), ConnectionError> {
        let begun = Instant::now();
        while !self.is_readable(Duration::from_millis(100))? {
            if let Some(limit) = self.timeout.filter(|limit| begun.elapsed() > *limit) {
                return Err(self.close_on_timeout(limit));
            }
            self.send_bytes(b"\r\n")?;
        }
        Ok(())
    }

    /// Calls `act` with the open connection to the server. Closes the connection if `act` fails.
    pub fn with_session<T>(&mut self, act: impl FnOnce(&mut Session) -> io::Result<T>) -> Result<T, ConnectionError> {
        let session =
            self.session.as_mut().ok_or_else(|| ConnectionError("Server closed the connection".to_owned()))?;
        act(session).map_err(|error| {
            self.close();
            ConnectionError::from_io(&error)
        })
    }

    /// Returns the address and login that Tab completion of key names uses for its own connection, or `None` if not
    /// connected.
    pub fn key_source(&self) -> Option<KeySource> {
        let endpoint = self.session.as_ref()?.resolved_addr().endpoint();
        let mut login = Login { database: self.database, resp3: false, ..self.server.login.clone() };
        if let Some((user, password)) = &self.last_auth {
            (login.user, login.password) = (user.clone(), Some(password.clone()));
        }
        Some(KeySource { endpoint, login })
    }

    /// Returns true if the server has closed the idle connection.
    pub fn is_closed_by_server(&mut self) -> bool {
        let alive = self.with_session(|session| match session.wait(false, Some(Duration::ZERO))? {
            Some(_) if session.input().fill_buf()?.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        });
        alive.is_err()
    }

    /// Waits until the server or one of `others` is readable. Returns the index of the readable descriptor in `others`,
    /// or `None` if the server sent data or closed the connection. `others` take priority, because a busy server is
    /// always readable.
    pub fn poll_with(&mut self, others: &[BorrowedFd<'_>]) -> Result<Option<usize>, ConnectionError> {
        self.with_session(|session| {
            loop {
                // With TLS, a readable socket may hold no application data. `Session::wait` checks for that.
                let has_input = session.wait(false, Some(Duration::ZERO))?.is_some();
                let fds = [session.as_fd()].into_iter().chain(others.iter().copied());
                let mut fds: Vec<PollFd<'_>> = fds.map(|end| PollFd::new(end, PollFlags::POLLIN)).collect();
                poll(&mut fds, if has_input { PollTimeout::ZERO } else { PollTimeout::NONE })?;
                let which = fds[1..].iter().position(|end| end.any().unwrap_or(true));
                if which.is_some() || has_input {
                    return Ok(which);
                }
            }
        })
    }

    /// Waits up to `limit` and returns true if data or EOF can be read.
    pub fn is_readable(&mut self, limit: Duration) -> Result<bool, ConnectionError> {
        self.with_session(|session| Ok(session.wait(false, Some(limit))?.is_some()))
    }

    /// If `error` is a redirection such as `MOVED 3999 127.0.0.1:6381` or `ASK …`, points the next connection at that
    /// node and returns the message to print. Returns `None` for other errors.
    pub fn apply_redirect(&mut self, error: &[u8]) -> Option<String> {
        let mut words = str::from_utf8(error).ok()?.split(' ');
        if !matches!(words.next()?, "MOVED" | "ASK") {
            return None;
        }
        let (slot, (host, port)) = (words.next()?, words.next()?.rsplit_once(':')?);
        self.server.port = port.parse().ok()?;
        // A redirection with an empty host refers to the current host.
        if !host.is_empty() {
            self.server.host = host.to_owned();
        }
        self.server.socket = None;
        Some(format!("-> Redirected to slot [{slot}] located at {}:{port}", self.server.host))
    }
}

/// Formats an endpoint as in redis-cli messages, with no brackets around an IPv6 address.
pub fn format_endpoint(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Tcp { host, port } => format!("{host}:{port}"),
        Endpoint::Unix(path) => path.display().to_string(),
    }
}
