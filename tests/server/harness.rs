//! A server process of one's own, for tests that need real sockets, files, signals and exit codes.
//!
//! *Duty:* start the built binary in a fresh folder on a free port, wait for the line that says it is ready, talk
//! RESP to it, stop it by its own pid, and clean up; on a failed test the folder and the end of the log are shown.
//! *Does not know:* any command; a reply is compared as it came over the wire.
//! *Invariants:* nothing waits for ever (`wait_until`, socket time limits); only processes started here are ended.
//! `REDSTART_TEST_SERVER=/usr/bin/redis-server cargo test --test server` runs the same tests on another binary, to
//! see which of them tell the two apart.

#![allow(dead_code, reason = "each module of tests uses a part of it")]

#[path = "prerequisites.rs"]
pub mod prerequisites;

pub use prerequisites::skip_missing;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redstart::resp::reader::{self, Element};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub const READY: &str = "Ready to accept connections";

/// How long anything may take before the test fails. Generous, because the machine may be busy.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds; `false`: it did not within `limit`.
pub fn poll_until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + limit;
    loop {
        if condition() {
            return true;
        }
        if Instant::now() > end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Waits for `condition`; the test fails with `what` when it does not hold in time.
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    assert!(poll_until(TEST_TIMEOUT, condition), "waited {TEST_TIMEOUT:?} in vain: {what}");
}

/// One end of a local connection as the kernel has it. On a busy machine it may hear of something later than another
/// connection does.
pub struct SocketState {
    pub is_established: bool,
    /// Bytes that were sent and have not arrived at the other end.
    pub in_flight: u64,
    pub unread: u64,
}

pub fn socket_state(port: u16, peer: u16) -> Option<SocketState> {
    let ends = format!(":{port:04X} 0100007F:{peer:04X} ");
    let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let (_, rest) = connections.lines().find_map(|line| line.split_once(&ends))?;
    let mut fields = rest.split([':', ' ']);
    let is_established = fields.next() == Some("01");
    let mut bytes = || u64::from_str_radix(fields.next().expect("two queues"), 16).unwrap();
    Some(SocketState { is_established, in_flight: bytes(), unread: bytes() })
}

/// Whether all that one port has sent to another was read there.
fn has_read_all(sender: u16, reader: u16) -> bool {
    socket_state(sender, reader).is_some_and(|end| end.in_flight == 0)
        && socket_state(reader, sender).is_some_and(|end| end.unread == 0)
}

pub fn binary() -> PathBuf {
    let other = std::env::var_os("REDSTART_TEST_SERVER");
    other.map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_redis-server")), PathBuf::from)
}

/// A port that was free a moment ago. `Server::start` tries another one when somebody was quicker.
/// None twice in one process: the system may give a port again before the server that it is meant for has bound it.
pub fn free_port() -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap();
    loop {
        // Servers bind the wildcard address, which also conflicts with sockets on other loopback addresses.
        let port = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        if given.insert(port) {
            return port;
        }
    }
}

/// The first of `count` ports in a row for nodes of a cluster; each port + 10000, for the bus, is free too. All are below
/// those that the system gives to connections, so a node that was down finds its own port free again.
pub fn cluster_ports(count: u16) -> u16 {
    static TAKEN: Mutex<u16> = Mutex::new(0);
    const PORTS: std::ops::Range<u16> = 12_000..22_000;
    let mut taken = TAKEN.lock().unwrap();
    let own = (std::process::id() % 97) as u16 * 100;
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        let first = PORTS.start + (own + *taken) % (PORTS.end - PORTS.start - count);
        *taken += count;
        if (first..first + count).all(|port| is_free(port) && is_free(port + 10_000)) {
            return first;
        }
    }
}

/// A folder of this test alone; removed at the end, unless the test fails.
pub struct TempDir(PathBuf);

impl TempDir {
    #[allow(clippy::new_without_default, reason = "each one is another folder")]
    pub fn new() -> TempDir {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("redstart-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        fs::create_dir(&path).unwrap();
        TempDir(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes a file and returns its full name.
    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.join(name), text).unwrap();
        self.join(name).to_str().unwrap().to_string()
    }

    /// The text of a file; empty when there is none.
    pub fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.join(name)).unwrap_or_default()).into_owned()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the folder is kept: {}", self.0.display());
        } else {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// A library for LD_PRELOAD, made of `source` in C. `None`: there is no compiler, which is told.
#[track_caller]
pub fn build_preload_library(dir: &TempDir, source: &str) -> Option<String> {
    let (source, library) = (dir.write("shim.c", source), dir.join("shim.so"));
    let made = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).arg("-ldl").status();
    match made {
        Ok(status) => assert!(status.success(), "the library does not compile"),
        Err(_) => skip_missing("a C compiler"),
    }
    library.exists().then(|| library.to_str().unwrap().to_owned())
}

/// Starts the binary in `folder`, standard output and standard error appended to its file `stdout`.
fn spawn(dir: &TempDir, args: &[&str], environment: &[(&str, &str)]) -> Child {
    spawn_command(dir, Command::new(binary()).args(args).envs(environment.iter().copied()))
}

/// The same for a command that somebody has prepared, so that the server finds a world that is not the usual one.
fn spawn_command(dir: &TempDir, command: &mut Command) -> Child {
    let out = OpenOptions::new().create(true).append(true).open(dir.join("stdout")).unwrap();
    let command = command.current_dir(dir.path()).stdin(Stdio::null()).stderr(out.try_clone().unwrap());
    command.stdout(out).spawn().unwrap()
}

/// How a process that was meant to end by itself ended.
pub struct ExitInfo {
    pub code: Option<i32>,
    pub output: String,
}

/// Runs the binary to its end: for starts that are refused, `--version`, `--check-config`, and for daemonizing parents.
#[track_caller]
pub fn run(dir: &TempDir, args: &[&str]) -> ExitInfo {
    let before = dir.read("stdout").len();
    let mut child = spawn(dir, args, &[]);
    let code = wait_for_exit(&mut child).code();
    ExitInfo { code, output: dir.read("stdout").split_off(before) }
}

#[track_caller]
fn wait_for_exit(child: &mut Child) -> ExitStatus {
    if poll_until(TEST_TIMEOUT, || child.try_wait().unwrap().is_some()) {
        return child.wait().unwrap();
    }
    child.kill().unwrap();
    child.wait().unwrap();
    panic!("the process did not end within {TEST_TIMEOUT:?}");
}

/// A running server in the foreground. Dropping it kills it.
pub struct Server {
    child: Child,
    pub port: u16,
    pub dir: TempDir,
}

impl Server {
    /// Port and folder are ours, the rest is the server's defaults, less its save points.
    #[track_caller]
    pub fn start() -> Server {
        Server::with_config("save \"\"\n")
    }

    /// With a configuration file: our port and folder first, then `text`.
    #[track_caller]
    pub fn with_config(text: &str) -> Server {
        Server::in_dir(TempDir::new(), text)
    }

    #[track_caller]
    pub fn in_dir(dir: TempDir, text: &str) -> Server {
        let make = |dir: &TempDir, port: u16| {
            let name = dir.write("redis.conf", &format!("port {port}\ndir {}\n{text}", dir.path().display()));
            vec![name]
        };
        Server::launch(dir, make, &[])
    }

    /// With arguments made for a port; no configuration file unless they name one.
    #[track_caller]
    pub fn with_args(dir: TempDir, args: impl Fn(u16) -> Vec<String>) -> Server {
        Server::launch(dir, |_, port| args(port), &[])
    }

    #[track_caller]
    pub fn launch(mut dir: TempDir, args: impl Fn(&TempDir, u16) -> Vec<String>, env: &[(&str, &str)]) -> Server {
        for _ in 0..5 {
            let port = free_port();
            let args = args(&dir, port);
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let before = dir.read("stdout").len();
            let child = spawn(&dir, &args, env);
            let mut server = Server { child, port, dir };
            if server.wait_until_ready(before) {
                return server;
            }
            let output = server.dir.read("stdout").split_off(before);
            assert!(output.contains("in use"), "the server ended at its start and said:\n{output}");
            dir = server.into_dir();
        }
        panic!("no free port in five tries");
    }

    /// By a command that ends in the binary and its arguments, less the port. `Err`: how it ended.
    #[track_caller]
    pub fn from_command(dir: TempDir, command: &mut Command) -> Result<Server, (TempDir, ExitInfo)> {
        Server::on_port(dir, command, free_port())
    }

    /// The same on a port that others know already.
    #[track_caller]
    pub fn on_port(dir: TempDir, command: &mut Command, port: u16) -> Result<Server, (TempDir, ExitInfo)> {
        let before = dir.read("stdout").len();
        let child = spawn_command(&dir, command.args(["--port", &port.to_string()]));
        let mut server = Server { child, port, dir };
        if server.wait_until_ready(before) {
            return Ok(server);
        }
        let code = server.child.wait().unwrap().code();
        let output = server.log().split_off(before);
        Err((server.into_dir(), ExitInfo { code, output }))
    }

    /// Like `on_port`, but returns as soon as the server answers, which may be while it loads its data.
    #[track_caller]
    pub fn loading_on_port(dir: TempDir, command: &mut Command, port: u16) -> Server {
        let server = Server { child: spawn_command(&dir, command.args(["--port", &port.to_string()])), port, dir };
        let ping = || Client::try_connect(port, TEST_TIMEOUT)?.try_call(&[&["PING"]]);
        wait_until("a reply to PING", || ping().is_some());
        server
    }

    /// So many nodes that do not know each other, on ports in a row.
    #[track_caller]
    pub fn cluster_nodes(count: u16) -> Vec<Server> {
        let first = cluster_ports(count);
        let node = |port| {
            let mut command = Command::new(binary());
            command.args(["--cluster-enabled", "yes", "--save", ""]);
            Server::on_port(TempDir::new(), &mut command, port)
                .unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
        };
        (first..first + count).map(node).collect()
    }

    /// For starts that may be refused: the server, or how it ended.
    #[track_caller]
    pub fn try_start(mut dir: TempDir, text: &str, env: &[(&str, &str)]) -> Result<Server, (TempDir, ExitInfo)> {
        loop {
            let port = free_port();
            let name = dir.write("redis.conf", &format!("port {port}\ndir {}\n{text}", dir.path().display()));
            let before = dir.read("stdout").len();
            let child = spawn(&dir, &[&name], env);
            let mut server = Server { child, port, dir };
            let mut exited = None;
            wait_until("the server to load its data or to end", || {
                exited = server.child.try_wait().unwrap();
                exited.is_some() || server.log()[before..].contains(READY)
            });
            let Some(status) = exited else { return Ok(server) };
            let output = server.dir.read("stdout").split_off(before);
            dir = server.into_dir();
            if !output.contains("in use") {
                return Err((dir, ExitInfo { code: status.code(), output }));
            }
        }
    }

    /// As soon as somebody can connect: it may have data to load.
    #[track_caller]
    pub fn start_loading(dir: TempDir, text: &str) -> Server {
        let port = free_port();
        let name = dir.write("redis.conf", &format!("port {port}\ndir {}\n{text}", dir.path().display()));
        let server = Server { child: spawn(&dir, &[&name], &[]), port, dir };
        wait_until("an open port", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        server
    }

    /// Waits for the server to be ready (true) or to end (false).
    #[track_caller]
    fn wait_until_ready(&mut self, before: usize) -> bool {
        let mut exited = false;
        wait_until("the server to be ready", || {
            exited = self.child.try_wait().unwrap().is_some();
            exited || self.log()[before.min(self.log().len())..].contains(READY) || self.is_ready_by_ping(before)
        });
        !exited
    }

    /// With a `logfile` the ready line is elsewhere; then an answer will do. Otherwise it will not: the first address
    /// is open before the others are, and before the data is there.
    fn is_ready_by_ping(&self, before: usize) -> bool {
        // Checked first as well, because a PING would show in the statistics that tests compare.
        let logs_to_stdout = || self.dir.read("stdout")[before..].contains("Redis is starting");
        if logs_to_stdout() {
            return false;
        }
        // An open port alone proves nothing: another test may be finding out that it is free.
        let client = Client::try_connect(self.port, Duration::from_millis(200));
        let reply = client.and_then(|mut client| client.try_call(&[&["PING"]]));
        let is_answer = matches!(reply, Some(Reply::Status(_) | Reply::Error(_)));
        is_answer && !logs_to_stdout()
    }

    /// Kills the server, as a crash would; its folder stays, for the next one.
    pub fn into_dir(mut self) -> TempDir {
        self.kill_if_running();
        std::mem::replace(&mut self.dir, TempDir::new())
    }

    pub fn dir(&self) -> &TempDir {
        &self.dir
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id() as i32)
    }

    /// The first word of a line that the kernel has on the process.
    pub fn proc_status(&self, name: &str) -> String {
        let text = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|line| line.split_whitespace().next()).expect("the kernel has such a line").to_owned()
    }

    /// What the server wrote to standard output and standard error.
    pub fn log(&self) -> String {
        self.dir.read("stdout")
    }

    #[track_caller]
    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// SIGTERM, and the exit code.
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        self.wait()
    }

    /// The exit code of a server that is about to end.
    #[track_caller]
    pub fn wait(&mut self) -> Option<i32> {
        wait_for_exit(&mut self.child).code()
    }

    fn kill_if_running(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill_if_running();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            eprintln!("the end of the log:\n{}", tail.into_iter().rev().collect::<Vec<_>>().join("\n"));
        }
    }
}

/// A server that went to the background: known by the pid in its pid file. Dropping it kills it.
pub struct Daemon(pub Pid);

impl Daemon {
    #[track_caller]
    pub fn from_pid_file(dir: &TempDir, name: &str) -> Daemon {
        Daemon(Pid::from_raw(dir.read(name).trim().parse().expect("a pid in the pid file")))
    }

    pub fn is_alive(&self) -> bool {
        // A zombie that init has not collected yet is dead for us.
        let status = fs::read_to_string(format!("/proc/{}/status", self.0)).unwrap_or_default();
        !status.is_empty() && !status.contains("State:\tZ")
    }

    #[track_caller]
    pub fn stop(&self) {
        kill(self.0, Signal::SIGTERM).unwrap();
        wait_until("the daemon to end", || !self.is_alive());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.is_alive() {
            let _ = kill(self.0, Signal::SIGKILL);
        }
    }
}

/// A reply as it came.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Status(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Nil,
    Array(Vec<Reply>),
    /// RESP3: a map's keys and values in a row.
    Map(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    /// RESP3: double, boolean, big number: the type byte and the text.
    Other(char, String),
}

impl Reply {
    /// Takes a whole reply off its bytes.
    fn parse(bytes: &mut &[u8]) -> Reply {
        let (element, rest) = reader::next(bytes).ok().flatten().expect("it was whole");
        *bytes = rest;
        let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let mut parts = |count: usize| (0..count).map(|_| Reply::parse(bytes)).collect();
        match element {
            Element::Status(line) => Reply::Status(text(line)),
            Element::Error(line) => Reply::Error(text(line)),
            Element::Int(value) => Reply::Int(value),
            Element::Null | Element::NullBulk | Element::NullArray => Reply::Nil,
            Element::Bulk(bytes) => Reply::Bulk(bytes.to_vec()),
            Element::Verbatim { format, text } => Reply::Bulk([format, b":", text].concat()),
            Element::Array(len) => Reply::Array(parts(len)),
            Element::Push(len) => Reply::Push(parts(len)),
            Element::Set(len) => Reply::Set(parts(len)),
            Element::Map(pairs) => Reply::Map(parts(2 * pairs)),
            Element::Boolean(value) => Reply::Other('#', if value { "t" } else { "f" }.to_string()),
            Element::Double(number) => Reply::Other(',', text(number)),
            Element::BigNumber(number) => Reply::Other('(', text(number)),
            Element::Attribute(_) => panic!("the server says nothing about its replies"),
        }
    }
}

pub fn status(text: &str) -> Reply {
    Reply::Status(text.to_string())
}

pub fn error(text: &str) -> Reply {
    Reply::Error(text.to_string())
}

pub fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

impl Reply {
    /// The text of a status, an error or a bulk.
    #[track_caller]
    pub fn text(&self) -> String {
        match self {
            Reply::Status(text) | Reply::Error(text) => text.clone(),
            Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("no text in {other:?}"),
        }
    }

    #[track_caller]
    pub fn list(&self) -> &[Reply] {
        match self {
            Reply::Array(items) | Reply::Map(items) | Reply::Set(items) | Reply::Push(items) => items,
            other => panic!("no list: {other:?}"),
        }
    }
}

/// A request as it goes over the wire.
pub fn encode_request<S: AsRef<str>>(args: &[S]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        request.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    request
}

/// A blocking connection; each read has a time limit.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    #[track_caller]
    pub fn connect(port: u16) -> Client {
        Client::connect_to("127.0.0.1", port)
    }

    #[track_caller]
    pub fn connect_to(host: &str, port: u16) -> Client {
        let stream = TcpStream::connect((host, port)).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Client { stream: BufReader::new(stream) }
    }

    /// None if nobody listens. Each read has the given time limit.
    pub fn try_connect(port: u16, limit: Duration) -> Option<Client> {
        let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(limit)).ok()?;
        stream.set_write_timeout(Some(limit)).ok()?;
        stream.set_nodelay(true).ok()?;
        Some(Client { stream: BufReader::new(stream) })
    }

    /// One command and its reply.
    #[track_caller]
    pub fn call(&mut self, args: &[&str]) -> Reply {
        self.send(args);
        self.reply()
    }

    /// Requests as they go over the wire, and the last of their replies. None: the server is gone.
    pub fn try_call(&mut self, requests: &[&[&str]]) -> Option<Reply> {
        let bytes: Vec<u8> = requests.iter().flat_map(|args| encode_request(args)).collect();
        self.stream.get_mut().write_all(&bytes).ok()?;
        let mut last = None;
        for _ in requests {
            if self.stream.fill_buf().is_ok_and(|bytes| !bytes.is_empty()) {
                last = Some(self.reply());
            } else {
                return None;
            }
        }
        last
    }

    #[track_caller]
    pub fn send(&mut self, args: &[&str]) {
        self.send_raw(&encode_request(args));
    }

    /// Bytes as they are, to a server that may have closed the connection.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Bytes as they are: inline commands, pipelines, nonsense.
    #[track_caller]
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).unwrap();
    }

    #[track_caller]
    pub fn reply(&mut self) -> Reply {
        self.try_reply().unwrap_or_else(|e| panic!("no reply: {e}"))
    }

    /// One reply, for connections that may end: an error if this one ended before the reply did, or if none came in time.
    pub fn try_reply(&mut self) -> io::Result<Reply> {
        let bytes = reader::read(&mut self.stream, usize::MAX).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "the connection ended before the reply did"),
            ErrorKind::InvalidData => panic!("not RESP"),
            _ => error,
        })?;
        Ok(Reply::parse(&mut bytes.as_slice()))
    }

    /// This end's port, by which the other end knows the connection.
    pub fn port(&self) -> u16 {
        self.stream.get_ref().local_addr().unwrap().port()
    }

    /// Waits until the server has taken what was sent, and so is at work on it.
    #[track_caller]
    pub fn wait_until_read(&self) {
        let server = self.stream.get_ref().peer_addr().unwrap().port();
        wait_until("the request to be read", || has_read_all(self.port(), server));
    }

    /// Waits until so much time has passed by the server's clock.
    #[track_caller]
    pub fn wait_server_ms(&mut self, ms: u64) {
        let mut now_ms = || {
            let time: Vec<u64> = self.call(&["TIME"]).list().iter().map(|part| part.text().parse().unwrap()).collect();
            time[0] * 1000 + time[1] / 1000
        };
        let end = now_ms() + ms;
        wait_until("time to pass", || now_ms() > end);
    }

    /// Waits until all replicas have taken in what this server has sent them, whether they have run it or not.
    #[track_caller]
    pub fn wait_until_replicas_have_read(&mut self) {
        let server = self.stream.get_ref().peer_addr().unwrap().port();
        let has_read = |replica: &str| {
            let field = |name| replica.split(' ').find_map(|field| field.strip_prefix(name)).unwrap();
            let port = field("addr=").rsplit(':').next().unwrap().parse().unwrap();
            field("omem=") == "0" && has_read_all(server, port)
        };
        let list = ["CLIENT", "LIST", "TYPE", "replica"];
        wait_until("the replicas to read", || {
            self.call(&list).text().lines().filter(|line| !line.is_empty()).all(has_read)
        });
    }

    /// Nothing more will be sent; what was asked for can still be read.
    pub fn half_close(&self) {
        // The server may have closed it already.
        let _ = self.stream.get_ref().shutdown(Shutdown::Write);
    }

    /// Waits for the server to close the connection; whatever else comes first is returned.
    #[track_caller]
    pub fn read_until_closed(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => rest,
            Err(e) if e.kind() == ErrorKind::ConnectionReset => rest,
            Err(e) => panic!("the connection was not closed: {e}"),
        }
    }

    /// The value of one `CONFIG GET` parameter.
    #[track_caller]
    pub fn config(&mut self, name: &str) -> String {
        self.call(&["CONFIG", "GET", name]).list()[1].text()
    }

    /// One field of INFO, empty when it is missing.
    #[track_caller]
    pub fn info(&mut self, field: &str) -> String {
        let text = self.call(&["INFO", "everything"]).text();
        let start = format!("{field}:");
        text.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or("").to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listener that sends `bytes` to the first client and closes.
    fn client_of_mock(bytes: &'static [u8]) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || listener.accept().unwrap().0.write_all(bytes).unwrap());
        Client::connect(port)
    }

    #[test]
    fn client_parses_each_reply_type() {
        let mut client = client_of_mock(
            b"+OK\r\n-ERR no\r\n:-3\r\n$2\r\n\r\n\r\n$-1\r\n*2\r\n*-1\r\n*1\r\n:1\r\n%1\r\n+a\r\n,1.5\r\n_\r\n",
        );
        assert_eq!(client.reply(), status("OK"));
        assert_eq!(client.reply(), error("ERR no"));
        assert_eq!(client.reply(), Reply::Int(-3));
        assert_eq!(client.reply(), bulk("\r\n"));
        assert_eq!(client.reply(), Reply::Nil);
        assert_eq!(client.reply(), Reply::Array(vec![Reply::Nil, Reply::Array(vec![Reply::Int(1)])]));
        assert_eq!(client.reply(), Reply::Map(vec![status("a"), Reply::Other(',', "1.5".to_string())]));
        assert_eq!(client.reply(), Reply::Nil);
        assert_eq!(client.read_until_closed(), b"");
    }

    #[test]
    #[should_panic(expected = "the connection ended")]
    fn truncated_reply_fails_the_test() {
        client_of_mock(b"+OK").reply();
    }
}
