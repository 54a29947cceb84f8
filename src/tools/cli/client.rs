//! The connection of redis-cli: opened, greeted, lost and opened again.
//!
//! *Duty:* connect, log in, select the database, agree on a protocol; requests out, replies in; go to another node when
//! a cluster says so. *Does not know:* what is asked, and what is printed of it.
//! *Invariant:* after a trouble with the connection there is none; the next [`Client::open`] makes a new one.
//! *Counterpart in C Redis:* `cliConnect`, `cliAuth`, `cliSelect`, `cliSwitchProto`.

use std::io::{self, BufRead, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::keynames::KeySource;
use super::options::Protocol;
use super::reply::Reply;
use super::stdio::eprint_line;
use crate::resp::{encode, reader};
use crate::tools::connection::{self, Endpoint, Login, Server, Session};

/// Why a conversation has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionError(pub String);

impl ConnectionError {
    pub fn from_io(error: &io::Error) -> ConnectionError {
        ConnectionError(match error.kind() {
            ErrorKind::UnexpectedEof => "Server closed the connection".to_owned(),
            ErrorKind::InvalidData => "Protocol error, this is no reply".to_owned(),
            _ => connection::reason(error),
        })
    }
}

pub struct Client {
    /// Where the next connection goes to.
    pub server: Server,
    protocol: Protocol,
    session: Option<Session>,
    /// The database of this connection.
    pub database: i64,
    /// Who has logged in since the greeting: a user, perhaps, and a password.
    pub last_auth: Option<(Option<Vec<u8>>, Vec<u8>)>,
    /// So long a connection and each reply may take; `None`: for ever.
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

    /// A new connection. A login that fails is told and no reason to stop, since a server without passwords refuses each;
    /// nor is RESP3 that the server does not know. `Err` after the greeting means that commands would go to another
    /// database, or speak another protocol, than was asked for.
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

    /// SELECT, if this connection has another database.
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

    /// One command and its reply; what the server says unasked in between is dropped.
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

    /// The next thing that the server says.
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
        ConnectionError(format!("No answer within {} seconds", limit.as_secs()))
    }

    /// Waits for one of several replies. Valkey lets some commands wait for its replicas (CLUSTER SETSLOT), and 9.1 looks at
    /// what came behind them meanwhile only when still more comes. So it gets empty lines, which are no requests.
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

    /// Does something with the connection, and gives it up if that fails.
    pub fn with_session<T>(&mut self, act: impl FnOnce(&mut Session) -> io::Result<T>) -> Result<T, ConnectionError> {
        let session =
            self.session.as_mut().ok_or_else(|| ConnectionError("Server closed the connection".to_owned()))?;
        act(session).map_err(|error| {
            self.close();
            ConnectionError::from_io(&error)
        })
    }

    /// Where this connection finds keys, for another one. `None`: there is no connection.
    pub fn key_source(&self) -> Option<KeySource> {
        let endpoint = self.session.as_ref()?.resolved_addr().endpoint();
        let mut login = Login { database: self.database, resp3: false, ..self.server.login.clone() };
        if let Some((user, password)) = &self.last_auth {
            (login.user, login.password) = (user.clone(), Some(password.clone()));
        }
        Some(KeySource { endpoint, login })
    }

    /// Whether the server has closed the connection while nothing was asked.
    pub fn is_closed_by_server(&mut self) -> bool {
        let alive = self.with_session(|session| match session.wait(false, Some(Duration::ZERO))? {
            Some(_) if session.input().fill_buf()?.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        });
        alive.is_err()
    }

    /// Waits for the server and for others. `None`: the server has said something, or closed the connection; else which of
    /// the others has something to read. They come first, since a busy server never ceases.
    pub fn poll_with(&mut self, others: &[BorrowedFd<'_>]) -> Result<Option<usize>, ConnectionError> {
        self.with_session(|session| {
            loop {
                // With TLS what has come may be no word of the server: this call knows.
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

    /// Waits until something can be read, a closed connection included.
    pub fn is_readable(&mut self, limit: Duration) -> Result<bool, ConnectionError> {
        self.with_session(|session| Ok(session.wait(false, Some(limit))?.is_some()))
    }

    /// Makes the next connection go where `MOVED 3999 127.0.0.1:6381` or `ASK …` points; returns what there is to tell of
    /// it. `None`: the error is another one.
    pub fn apply_redirect(&mut self, error: &[u8]) -> Option<String> {
        let mut words = str::from_utf8(error).ok()?.split(' ');
        if !matches!(words.next()?, "MOVED" | "ASK") {
            return None;
        }
        let (slot, (host, port)) = (words.next()?, words.next()?.rsplit_once(':')?);
        self.server.port = port.parse().ok()?;
        // Without a host it is this one.
        if !host.is_empty() {
            self.server.host = host.to_owned();
        }
        self.server.socket = None;
        Some(format!("-> Redirected to slot [{slot}] located at {}:{port}", self.server.host))
    }
}

/// As messages of redis-cli have it: an IPv6 address without brackets.
pub fn format_endpoint(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Tcp { host, port } => format!("{host}:{port}"),
        Endpoint::Unix(path) => path.display().to_string(),
    }
}
