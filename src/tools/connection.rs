//! Connection options and a blocking connection, shared by the client tools.
//!
//! Parses the common options (`-h -p -s -a --user -u -3` and REDISCLI_AUTH) and the equivalent URI. `Session` is a
//! blocking connection. Tools with their own event loop use `ResolvedAddr::start_connect` instead.
//!
//! Invariants: no message contains a password.
//!
//! Counterpart in C Redis: `cli_common.c`, hiredis.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{SockaddrStorage, connect as connect_fd, setsockopt, sockopt};
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element};
use redstart_base::{errors, num};
use redstart_os::net::http::percent_decode;
use redstart_os::net::tls::Connector;
use redstart_os::net::{Stream, connect};
use redstart_os::sys::socket;

use crate::tls::{self, TlsStream};

/// A server's host and port, or its Unix socket path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Endpoint::Tcp { host, port } => write!(f, "{host}:{port}"),
            Endpoint::Unix(path) => path.display().fmt(f),
        }
    }
}

/// The resolved address of a server that has accepted a connection. Reconnecting needs no DNS lookup.
#[derive(Clone, Debug)]
pub enum ResolvedAddr {
    /// A TCP address. `multipath` selects Multipath TCP.
    Tcp {
        address: SocketAddr,
        multipath: bool,
    },
    Unix(PathBuf),
}

impl ResolvedAddr {
    /// Starts a non-blocking connection.
    pub fn start_connect(&self) -> io::Result<Stream> {
        match self {
            ResolvedAddr::Tcp { address, multipath } => {
                let stream = match multipath {
                    true => mio::net::TcpStream::from_std(begin_multipath(*address)?).into(),
                    false => connect::connect(&[*address], None)?.0,
                };
                match tls::connector() {
                    None => Ok(stream),
                    Some(connector) => stream.connect_tls(connector),
                }
            }
            // Connect in blocking mode, which is immediate unless the listen backlog is full. A non-blocking connect
            // would fail in that case, and no event would signal when to retry.
            ResolvedAddr::Unix(path) => UnixStream::connect(path).and_then(|stream| {
                stream.set_nonblocking(true)?;
                Ok(mio::net::UnixStream::from_std(stream).into())
            }),
        }
    }

    /// Returns the address as an `Endpoint`, for opening another connection.
    pub fn endpoint(&self) -> Endpoint {
        match self {
            ResolvedAddr::Tcp { address, .. } => Endpoint::Tcp { host: address.ip().to_string(), port: address.port() },
            ResolvedAddr::Unix(path) => Endpoint::Unix(path.clone()),
        }
    }

    pub fn is_local(&self) -> bool {
        match self {
            ResolvedAddr::Tcp { address, .. } => address.ip().to_canonical().is_loopback(),
            ResolvedAddr::Unix(_) => true,
        }
    }
}

/// The credentials, protocol version and database of a connection.
#[derive(Clone, Default)]
pub struct Login {
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub resp3: bool,
    pub database: i64,
}

impl Login {
    /// Returns the AUTH command, if there is a password.
    pub fn auth(&self) -> Option<Vec<&[u8]>> {
        let password = self.password.as_deref()?;
        Some([Some(b"AUTH".as_slice()), self.user.as_deref(), Some(password)].into_iter().flatten().collect())
    }

    /// Returns the encoded AUTH, HELLO and SELECT commands that a new connection needs, and the number of replies to
    /// expect.
    pub fn handshake(&self) -> (Vec<u8>, u32) {
        let (mut bytes, mut replies) = (Vec::new(), 0);
        let mut append = |args: &[&[u8]]| {
            encode::request(&mut bytes, args.iter().copied());
            replies += 1;
        };
        if let Some(auth) = self.auth() {
            append(&auth);
        }
        if self.resp3 {
            append(&[b"HELLO", b"3"]);
        }
        if self.database != 0 {
            append(&[b"SELECT", self.database.to_string().as_bytes()]);
        }
        (bytes, replies)
    }
}

/// Options for establishing a TCP connection.
#[derive(Clone, Copy, Default)]
pub struct ConnectOptions {
    /// The connect timeout for each address. `None` uses the system default.
    pub timeout: Option<Duration>,
    /// Whether to try IPv6 or IPv4 addresses first. `None` keeps the resolver's order.
    pub v6_first: Option<bool>,
    /// Whether to use Multipath TCP, if the server supports it.
    pub multipath: bool,
    /// The TLS connector of a `Session`, in place of the process-wide one.
    pub connector: Option<&'static Connector>,
}

impl ConnectOptions {
    /// Tries each resolved address in order.
    fn connect(self, host_port: (&str, u16)) -> io::Result<TcpStream> {
        let mut outcome = Err(ErrorKind::AddrNotAvailable.into());
        for address in self.addresses(host_port)? {
            outcome = match self.timeout {
                _ if self.multipath => connect_multipath(address, self.timeout),
                Some(limit) => TcpStream::connect_timeout(&address, limit),
                None => TcpStream::connect(address),
            };
            if outcome.is_ok() {
                break;
            }
        }
        let stream = outcome?;
        // Apply the timeout to the TLS handshake as well.
        stream.set_read_timeout(self.timeout).and(stream.set_write_timeout(self.timeout))?;
        Ok(stream)
    }

    fn addresses(self, host_port: (&str, u16)) -> io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<SocketAddr> = host_port.to_socket_addrs()?.collect();
        if let Some(v6_first) = self.v6_first {
            addresses.sort_by_key(|address| address.is_ipv6() != v6_first);
        }
        Ok(addresses)
    }
}

/// The server to connect to and how, as given by the command-line options.
#[derive(Clone)]
pub struct Server {
    pub host: String,
    pub port: u16,
    /// The Unix socket path. If set, it is used instead of the host and port.
    pub socket: Option<PathBuf>,
    pub login: Login,
    pub tls: tls::Options,
    pub connect_options: ConnectOptions,
}

impl Server {
    /// Returns the default options, for 127.0.0.1:6379. `password` comes from the environment (REDISCLI_AUTH).
    pub fn new(password: Option<Vec<u8>>) -> Server {
        let login = Login { password, ..Login::default() };
        let (host, tls, connect_options) = ("127.0.0.1".to_owned(), tls::Options::default(), ConnectOptions::default());
        Server { host, port: 6379, socket: None, login, tls, connect_options }
    }

    pub fn endpoint(&self) -> Endpoint {
        match &self.socket {
            Some(path) => Endpoint::Unix(path.clone()),
            None => Endpoint::Tcp { host: self.host.clone(), port: self.port },
        }
    }

    /// Checks for conflicting options. Call this after all options are parsed.
    pub fn check(&self) -> Result<(), String> {
        match self.connect_options.multipath && self.socket.is_some() {
            true => Err("Options --mptcp is only supported by TCP.".to_owned()),
            false => Ok(()),
        }
    }

    /// Applies a connection option that has a value. Returns `None` if `name` is not such an option.
    pub fn option(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        let text = || String::from_utf8_lossy(value).into_owned();
        match name {
            "-h" => self.host = text(),
            "-p" => return Some(port_of(value).map(|port| self.port = port)),
            "-s" => self.socket = Some(PathBuf::from(OsStr::from_bytes(value))),
            "-a" => self.login.password = Some(value.to_vec()),
            "--user" => self.login.user = Some(value.to_vec()),
            "-u" => return Some(self.apply_uri(value)),
            _ if self.tls.value(name, value) => {}
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Applies a URI of the form `redis://[[user:]password@][host[:port]][/database]`. Omitted parts keep their values,
    /// and a query string is ignored.
    fn apply_uri(&mut self, apply_uri: &[u8]) -> Result<(), String> {
        let begins =
            |scheme: &[u8]| apply_uri.get(..scheme.len()).is_some_and(|head| head.eq_ignore_ascii_case(scheme));
        let schemes: [(&[u8], bool); 4] =
            [(b"redis://", false), (b"rediss://", true), (b"valkey://", false), (b"valkeys://", true)];
        let (scheme, is_tls) = schemes.into_iter().find(|(scheme, _)| begins(scheme)).ok_or("Invalid URI scheme")?;
        self.tls.enabled |= is_tls;
        let rest = &apply_uri[scheme.len()..];
        let (server, database) = match rest.iter().position(|b| *b == b'/') {
            Some(slash) => (&rest[..slash], &rest[slash + 1..]),
            None => (rest, &[][..]),
        };
        let address = match server.iter().rposition(|b| *b == b'@') {
            Some(at) => {
                let mut parts = server[..at].splitn(2, |b| *b == b':');
                let (first, second) = (parts.next().unwrap_or_default(), parts.next());
                // User info without a colon is the password. An empty user name means no user.
                let user = second.map(|_| first).filter(|user| !user.is_empty());
                self.login.user = user.map(percent_decode).transpose()?;
                self.login.password = Some(percent_decode(second.unwrap_or(first))?);
                &server[at + 1..]
            }
            None => server,
        };
        let plain = |part: &'_ [u8]| part.iter().position(|b| matches!(b, b'?' | b'#' | b'/')).unwrap_or(part.len());
        let (address, database) = (&address[..plain(address)], &database[..plain(database)]);
        // Find the colon before the port. Colons inside brackets belong to an IPv6 address.
        let colon = address.iter().rposition(|b| *b == b':').filter(|colon| !address[*colon..].contains(&b']'));
        if let Some(colon) = colon {
            self.port = port_of(&address[colon + 1..])?;
        }
        let host = &address[..colon.unwrap_or(address.len())];
        let host = host.strip_circumfix(b"[", b"]").unwrap_or(host);
        if !host.is_empty() {
            self.host = String::from_utf8_lossy(host).into_owned();
        }
        if !database.is_empty() {
            self.login.database = num::parse_i64(database).ok_or("Invalid database number in the URI")?;
        }
        Ok(())
    }
}

fn port_of(text: &[u8]) -> Result<u16, String> {
    let port = num::parse_u64(text).and_then(|port| u16::try_from(port).ok());
    port.ok_or_else(|| "Invalid server port.".to_owned())
}

/// A blocking connection to a server.
pub struct Session {
    stream: BufReader<Socket>,
    resolved_addr: ResolvedAddr,
}

/// A size limit well above that of any reply to an administrative command.
const MAX_REPLY_LEN: usize = 64 << 20;

impl Session {
    /// Connects with the given options. Reads and writes have no timeout.
    pub fn open(endpoint: &Endpoint, options: ConnectOptions) -> io::Result<Session> {
        let session = Session::connect_to(endpoint, options)?;
        session.stream.get_ref().set_timeout(None)?;
        Ok(session)
    }

    /// Connects with `limit` as the timeout for each address and for each later read or write.
    pub fn open_with_timeout(endpoint: &Endpoint, limit: Duration) -> io::Result<Session> {
        let session =
            Session::connect_to(endpoint, ConnectOptions { timeout: Some(limit), ..ConnectOptions::default() })?;
        session.stream.get_ref().set_timeout(Some(limit))?;
        Ok(session)
    }

    /// Connects with `limit` as the default timeout for each address. Reads have no timeout, but TCP keepalive detects
    /// a dead host.
    pub fn open_with_keepalive(endpoint: &Endpoint, limit: Duration, options: ConnectOptions) -> io::Result<Session> {
        let session =
            Session::connect_to(endpoint, ConnectOptions { timeout: options.timeout.or(Some(limit)), ..options })?;
        let socket = session.stream.get_ref();
        if matches!(session.resolved_addr, ResolvedAddr::Tcp { .. }) {
            keep_alive(socket, limit)?;
        }
        socket.set_timeout(None)?;
        Ok(session)
    }

    fn connect_to(endpoint: &Endpoint, options: ConnectOptions) -> io::Result<Session> {
        let (socket, resolved_addr) = match endpoint {
            Endpoint::Tcp { host, port } => {
                let stream = options.connect((host, *port))?;
                stream.set_nodelay(true)?;
                let resolved_addr = ResolvedAddr::Tcp { address: stream.peer_addr()?, multipath: options.multipath };
                match options.connector.or(tls::connector()) {
                    None => (Socket::Tcp(stream), resolved_addr),
                    Some(connector) => (Socket::Tls(Box::new(TlsStream::connect(stream, connector)?)), resolved_addr),
                }
            }
            Endpoint::Unix(path) => (Socket::Unix(UnixStream::connect(path)?), ResolvedAddr::Unix(path.clone())),
        };
        Ok(Session { stream: BufReader::new(socket), resolved_addr })
    }

    /// Sets the timeout for each later read or write.
    pub fn set_timeout(&self, limit: Duration) -> io::Result<()> {
        self.stream.get_ref().set_timeout(Some(limit))
    }

    /// Returns the address that this session is connected to.
    pub fn resolved_addr(&self) -> &ResolvedAddr {
        &self.resolved_addr
    }

    /// Sends one command and returns the raw bytes of its reply, which `elements` can parse.
    pub fn call(&mut self, command: &[&[u8]]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, command.iter().copied());
        self.stream.get_mut().write_all(&bytes)?;
        reader::read(&mut self.stream, MAX_REPLY_LEN)
    }

    /// Sends `count` encoded commands at once, and returns the raw bytes of all their replies.
    pub fn pipeline(&mut self, requests: &[u8], count: usize) -> io::Result<Vec<u8>> {
        self.send(requests)?;
        let replies = (0..count).map(|_| reader::read(&mut self.stream, MAX_REPLY_LEN));
        Ok(replies.collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// Sends raw bytes. The caller reads the replies from `input`.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Waits up to `timeout` until data or EOF can be read or, if `write` is true, the socket is writable. Returns
    /// `(readable, writable)`, or `None` on timeout.
    pub fn wait(&mut self, write: bool, timeout: Option<Duration>) -> io::Result<Option<(bool, bool)>> {
        let began = Instant::now();
        loop {
            if !self.stream.buffer().is_empty() {
                return Ok(Some((true, false)));
            }
            let is_tls = match self.stream.get_mut() {
                Socket::Tls(stream) => {
                    if stream.has_input()? {
                        return Ok(Some((true, false)));
                    }
                    true
                }
                Socket::Tcp(_) | Socket::Unix(_) => false,
            };
            let rest = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
            let rest = rest.map_or(PollTimeout::NONE, |rest| PollTimeout::try_from(rest).unwrap_or(PollTimeout::MAX));
            let flags = if write { PollFlags::POLLIN | PollFlags::POLLOUT } else { PollFlags::POLLIN };
            let mut socket = [PollFd::new(self.stream.get_ref().as_fd(), flags)];
            if poll(&mut socket, rest)? == 0 {
                return Ok(None);
            }
            let found = socket[0].revents().unwrap_or(PollFlags::empty());
            let (can_read, can_write) = (found.intersects(!PollFlags::POLLOUT), found.contains(PollFlags::POLLOUT));
            // With TLS, a readable socket may hold no application data, so loop again to check for decrypted input.
            if can_write || !is_tls {
                return Ok(Some((can_read && !is_tls, can_write)));
            }
        }
    }

    /// Returns the buffered reader for the server's replies.
    pub fn input(&mut self) -> &mut BufReader<impl Read + use<>> {
        &mut self.stream
    }
}

impl AsFd for Session {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().as_fd()
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Tcp(stream) => stream.as_fd(),
            Socket::Unix(stream) => stream.as_fd(),
            Socket::Tls(stream) => stream.as_fd(),
        }
    }
}

/// Starts a non-blocking Multipath TCP connection.
fn begin_multipath(address: SocketAddr) -> io::Result<TcpStream> {
    let fd = socket::multipath(address.is_ipv6()).map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EPROTONOSUPPORT | Errno::ENOPROTOOPT) => {
            io::Error::other("Multipath TCP is unsupported or disabled on this system (sysctl net.mptcp.enabled)")
        }
        _ => error,
    })?;
    match connect_fd(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(fd.into()),
        Err(errno) => Err(errno.into()),
    }
}

fn connect_multipath(address: SocketAddr, limit: Option<Duration>) -> io::Result<TcpStream> {
    let stream = begin_multipath(address)?;
    let limit = limit.map_or(PollTimeout::NONE, |limit| PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX));
    if poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], limit)? == 0 {
        return Err(ErrorKind::TimedOut.into());
    }
    stream.take_error()?.map_or(Ok(()), Err)?;
    stream.set_nonblocking(false)?;
    Ok(stream)
}

/// Enables TCP keepalive, so that the connection fails if the peer is unresponsive for about `timeout`.
fn keep_alive(socket: &impl AsFd, timeout: Duration) -> io::Result<()> {
    let step = u32::try_from(timeout.as_secs() / 4).unwrap_or(u32::MAX).clamp(1, 15);
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &step)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &step)?;
    Ok(setsockopt(socket, sockopt::TcpKeepCount, &3)?)
}

/// Flattens a complete reply into its elements, with each aggregate before its contents.
pub fn elements(reply: &[u8]) -> Vec<Element<'_>> {
    let (mut found, mut rest) = (Vec::new(), reply);
    while let Ok(Some((element, tail))) = reader::next(rest) {
        found.push(element);
        rest = tail;
    }
    found
}

/// Returns the message for a connection error, worded as the C library does.
pub fn reason(error: &io::Error) -> String {
    if error.kind() == ErrorKind::TimedOut {
        return "Connection timed out".to_owned();
    }
    let text = errors::reason(error);
    text.strip_prefix("failed to lookup address information: ").map_or(text.clone(), str::to_owned)
}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream>),
}

impl Socket {
    fn set_timeout(&self, limit: Option<Duration>) -> io::Result<()> {
        match self {
            Socket::Tcp(stream) => stream.set_read_timeout(limit).and(stream.set_write_timeout(limit)),
            Socket::Unix(stream) => stream.set_read_timeout(limit).and(stream.set_write_timeout(limit)),
            Socket::Tls(stream) => stream.set_timeout(limit),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.read(buf),
            Socket::Unix(stream) => stream.read(buf),
            Socket::Tls(stream) => stream.read(buf),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.write(buf),
            Socket::Unix(stream) => stream.write(buf),
            Socket::Tls(stream) => stream.write(buf),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &[(&str, &str)]) -> Result<Server, String> {
        let mut server = Server::new(Some(b"secret".to_vec()));
        for (name, value) in options {
            server.option(name, value.as_bytes()).expect("an option of a connection")?;
        }
        Ok(server)
    }

    #[test]
    fn options_set_endpoint_and_login() {
        assert_eq!(parse(&[]).unwrap().endpoint().to_string(), "127.0.0.1:6379");
        let server = parse(&[("-s", "/run/s"), ("-h", "::1"), ("-p", "7"), ("--user", "ann"), ("-a", "pw")]).unwrap();
        assert_eq!(server.endpoint(), Endpoint::Unix("/run/s".into()));
        assert_eq!(server.login.auth().unwrap(), [b"AUTH".as_slice(), b"ann", b"pw"]);
        assert_eq!(Server { socket: None, ..server }.endpoint().to_string(), "[::1]:7");
        assert_eq!(parse(&[]).unwrap().login.auth().unwrap(), [b"AUTH".as_slice(), b"secret"]);
        assert_eq!(parse(&[("-p", "65536")]).err().unwrap(), "Invalid server port.");
        assert!(Server::new(None).option("-c", b"1").is_none());
    }

    #[test]
    fn uri_sets_host_port_login_and_database() {
        let parts = |uri: &str| {
            let Server { host, port, login, .. } = parse(&[("-u", uri)])?;
            let text = |bytes: Option<Vec<u8>>| bytes.map(|bytes| String::from_utf8(bytes).unwrap());
            Ok((host, port, text(login.user), text(login.password), login.database))
        };
        let expected = |host: &str, port, user: Option<&str>, password: &str, database| {
            Ok((host.to_owned(), port, user.map(str::to_owned), Some(password.to_owned()), database))
        };
        assert_eq!(parts("redis://ann:p%40ss@db.local:7000/3"), expected("db.local", 7000, Some("ann"), "p@ss", 3));
        assert_eq!(parts("REDIS://:pw@[::1]:7/"), expected("::1", 7, None, "pw", 0));
        assert_eq!(parts("redis://pw@h"), expected("h", 6379, None, "pw", 0));
        assert_eq!(parts("redis:///2"), expected("127.0.0.1", 6379, None, "secret", 2));
        assert_eq!(parts("rediss://:p?w@h:7/2?ssl_cert_reqs=none"), expected("h", 7, None, "p?w", 2));
        assert_eq!(parts("valkey://h:7?timeout=3"), expected("h", 7, None, "secret", 0));
        for (uri, words) in [
            ("http://h", "Invalid URI scheme"),
            ("redis://%zz:a@h", "Illegal character in URI encoding"),
            ("redis://a:%4@h", "Incomplete URI encoding"),
            ("redis://h:port", "Invalid server port."),
            ("redis://h/x", "Invalid database number in the URI"),
        ] {
            assert_eq!(parts(uri), Err(words.to_owned()), "{uri}");
        }
    }

    #[test]
    fn handshake_encodes_auth_hello_and_select() {
        let login = Login { password: Some(b"pw".to_vec()), resp3: true, database: 12, ..Login::default() };
        let (bytes, replies) = login.handshake();
        let expected = b"*2\r\n$4\r\nAUTH\r\n$2\r\npw\r\n*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n\
            *2\r\n$6\r\nSELECT\r\n$2\r\n12\r\n";
        assert_eq!((bytes.as_slice(), replies), (expected.as_slice(), 3));
        assert_eq!(Login::default().handshake(), (Vec::new(), 0));
    }
}
