//! Harness for tests that need a server process with real sockets, files, signals and exit codes.
//!
//! Starts the built binary in a temporary directory on a free port, waits until it is ready, talks RESP to it, stops it
//! by pid and cleans up. If a test fails, the harness keeps the directory and prints the end of the log.
//! `REDSTART_TEST_SERVER=/usr/bin/redis-server cargo test --test server` runs the same tests against another binary, to
//! find differences in behaviour.
//!
//! Invariants: every wait has a timeout (`wait_until`, socket timeouts). The harness kills only processes that it
//! started.

#![allow(dead_code, reason = "each test module uses only part of the harness")]

mod ports;
pub mod prerequisites;
mod programs;
pub mod running;
pub mod socket_state;

pub use ports::{cluster_ports, free_port};
pub use prerequisites::skip_missing;
pub use programs::program;

use socket_state::has_read_all;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket;
use nix::unistd::Pid;
use redstart_base::resp::reader::{self, Element};
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const READY: &str = "Ready to accept connections";

/// Maximum time that any step may take before the test fails. It is generous because the machine may be busy.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds. Returns false if it does not hold within `limit`.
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

/// Waits until `condition` holds. On timeout, fails the test with a message that includes `what`.
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    assert!(poll_until(TEST_TIMEOUT, condition), "timed out after {TEST_TIMEOUT:?} waiting for: {what}");
}

/// Like `wait_until`, but waits until `probe` returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let mut value = None;
    wait_until(what, || {
        value = probe();
        value.is_some()
    });
    value.unwrap()
}

/// Sets a stop flag on drop, so that the threads that poll it exit even if the test panics.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub fn binary() -> PathBuf {
    let other = std::env::var_os("REDSTART_TEST_SERVER");
    other.map_or_else(|| program("redis-server"), PathBuf::from)
}

/// A temporary directory for one test. It is removed on drop unless the test fails.
pub struct TempDir(PathBuf);

impl TempDir {
    #[allow(clippy::new_without_default, reason = "each call creates a new directory")]
    pub fn new() -> TempDir {
        TempDir(tempfile::Builder::new().prefix("redstart-").tempdir().unwrap().keep())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes a file and returns its full path.
    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.join(name), text).unwrap();
        self.join(name).to_str().unwrap().to_string()
    }

    /// Writes an executable file and returns its full path.
    ///
    /// Another process creates the file. If this one did, a child that another thread starts meanwhile would inherit
    /// the open descriptor, and executing the file would fail with ETXTBSY.
    pub fn write_executable(&self, name: &str, text: &str) -> String {
        let source = self.write(&format!("{name}.source"), text);
        self.install(Path::new(&source), name.as_ref()).to_str().unwrap().to_string()
    }

    /// Copies a program into this directory and returns the copy's path. A test that switches to another user needs
    /// this, because that user may be unable to enter the directory of the source tree.
    pub fn copy_program(&self, program: &Path) -> PathBuf {
        self.install(program, program.file_name().unwrap())
    }

    fn install(&self, source: &Path, name: &OsStr) -> PathBuf {
        let path = self.0.join(name);
        assert!(Command::new("install").args(["-m", "755"]).arg(source).arg(&path).status().unwrap().success());
        path
    }

    /// Returns the contents of a file, or an empty string if the file does not exist.
    pub fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.join(name)).unwrap_or_default()).into_owned()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("keeping the test directory: {}", self.0.display());
        } else {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// Compiles the C code in `source` into an `LD_PRELOAD` library and returns its path. If there is no compiler, reports
/// the skip and returns `None`.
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

/// Starts the binary in `dir`, appending its standard output and standard error to the file `stdout` there.
fn spawn(dir: &TempDir, args: &[&str], environment: &[(&str, &str)]) -> Child {
    spawn_command(dir, Command::new(binary()).args(args).envs(environment.iter().copied()))
}

/// Like `spawn`, but with a prepared command, for tests that need an unusual process environment.
fn spawn_command(dir: &TempDir, command: &mut Command) -> Child {
    let out = OpenOptions::new().create(true).append(true).open(dir.join("stdout")).unwrap();
    let command = command.current_dir(dir.path()).stdin(Stdio::null()).stderr(out.try_clone().unwrap());
    command.stdout(out).spawn().unwrap()
}

/// The exit code and output of a process that exited by itself.
pub struct ExitInfo {
    pub code: Option<i32>,
    pub output: String,
}

/// Runs the binary until it exits. Used for failing startups, `--version`, `--check-config` and daemonizing parents.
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
    panic!("the process did not exit within {TEST_TIMEOUT:?}");
}

/// A server process running in the foreground. It is killed on drop.
pub struct Server {
    child: Child,
    pub port: u16,
    pub dir: TempDir,
}

impl Server {
    /// Starts a server on a free port in a temporary directory, with default settings and no save points.
    #[track_caller]
    pub fn start() -> Server {
        Server::with_config("save \"\"\n")
    }

    /// Starts a server with a configuration file that sets `port` and `dir`, followed by `text`.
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

    /// Starts a server with the arguments that `args` returns for a free port. No configuration file is added.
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
            assert!(output.contains("in use"), "the server exited during startup with this output:\n{output}");
            dir = server.into_dir();
        }
        panic!("no free port in five tries");
    }

    /// Starts a server with a prepared command, to which `--port` is appended. Returns `Err` if the server exits during
    /// startup.
    #[track_caller]
    pub fn from_command(dir: TempDir, command: &mut Command) -> Result<Server, (TempDir, ExitInfo)> {
        Server::on_port(dir, command, free_port())
    }

    /// Like `from_command`, but on the given port.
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

    /// Starts `count` cluster nodes on consecutive ports, without introducing them to each other.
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

    /// Starts a server whose startup may fail. Returns the server, or its directory and exit information.
    #[track_caller]
    pub fn try_start(mut dir: TempDir, text: &str, env: &[(&str, &str)]) -> Result<Server, (TempDir, ExitInfo)> {
        loop {
            let port = free_port();
            let name = dir.write("redis.conf", &format!("port {port}\ndir {}\n{text}", dir.path().display()));
            let before = dir.read("stdout").len();
            let child = spawn(&dir, &[&name], env);
            let mut server = Server { child, port, dir };
            let mut exited = None;
            wait_until("the server to load its data or exit", || {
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

    /// Starts a server and returns as soon as it accepts connections, which may be while it loads its data.
    #[track_caller]
    pub fn start_loading(dir: TempDir, text: &str) -> Server {
        let port = free_port();
        let name = dir.write("redis.conf", &format!("port {port}\ndir {}\n{text}", dir.path().display()));
        let server = Server { child: spawn(&dir, &[&name], &[]), port, dir };
        wait_until("an open port", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        server
    }

    /// Waits until the server is ready or exits. Returns true if it is ready.
    #[track_caller]
    fn wait_until_ready(&mut self, before: usize) -> bool {
        let mut exited = false;
        wait_until("the server to be ready", || {
            exited = self.child.try_wait().unwrap().is_some();
            exited || self.log()[before.min(self.log().len())..].contains(READY) || self.is_ready_by_ping(before)
        });
        !exited
    }

    /// Returns true if the server logs to a `logfile` and replies to PING.
    ///
    /// A server that logs to stdout counts as ready only once it has logged that it is. A PING reply is weaker
    /// evidence, because the first listener opens before the other listeners and before the data is loaded.
    fn is_ready_by_ping(&self, before: usize) -> bool {
        // Check the log destination before sending PING as well as afterwards, because a needless PING would show in
        // the statistics that tests compare.
        let logs_to_stdout = || self.dir.read("stdout")[before..].contains("Redis is starting");
        if logs_to_stdout() {
            return false;
        }
        // An open port alone proves nothing, because another test may be probing whether it is free.
        let client = Client::try_connect(self.port, Duration::from_millis(200));
        let reply = client.and_then(|mut client| client.try_call(&[&["PING"]]));
        let is_answer = matches!(reply, Some(Reply::Status(_) | Reply::Error(_)));
        is_answer && !logs_to_stdout()
    }

    /// Kills the server to simulate a crash, and returns its directory for a restart.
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

    /// Returns the first word of the field `name` in `/proc/<pid>/status`.
    pub fn proc_status(&self, name: &str) -> String {
        let text = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|line| line.split_whitespace().next()).expect("the field exists in /proc/<pid>/status").to_owned()
    }

    /// Returns the server's standard output and standard error.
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

    /// Sends SIGTERM and returns the exit code.
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        self.wait()
    }

    /// Waits for the server to exit and returns its exit code.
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

/// A daemonized server, identified by the pid in its pid file. It is killed on drop.
pub struct Daemon(pub Pid);

impl Daemon {
    #[track_caller]
    pub fn from_pid_file(dir: &TempDir, name: &str) -> Daemon {
        Daemon(Pid::from_raw(dir.read(name).trim().parse().expect("a pid in the pid file")))
    }

    pub fn is_alive(&self) -> bool {
        // A zombie that init has not reaped yet counts as dead.
        let status = fs::read_to_string(format!("/proc/{}/status", self.0)).unwrap_or_default();
        !status.is_empty() && !status.contains("State:\tZ")
    }

    #[track_caller]
    pub fn stop(&self) {
        kill(self.0, Signal::SIGTERM).unwrap();
        wait_until("the daemon to exit", || !self.is_alive());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.is_alive() {
            let _ = kill(self.0, Signal::SIGKILL);
        }
    }
}

/// A parsed RESP reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Status(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Nil,
    Array(Vec<Reply>),
    /// A RESP3 map, as alternating keys and values.
    Map(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    /// A RESP3 double, boolean or big number, as its type byte and text.
    Other(char, String),
}

impl Reply {
    /// Parses one complete reply and advances `bytes` past it.
    fn parse(bytes: &mut &[u8]) -> Reply {
        let (element, rest) = reader::next(bytes).ok().flatten().expect("the reply is complete");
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
            Element::Attribute(_) => panic!("the server never sends RESP3 attributes"),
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
    /// Returns the text of a status, error or bulk reply.
    #[track_caller]
    pub fn text(&self) -> String {
        match self {
            Reply::Status(text) | Reply::Error(text) => text.clone(),
            Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("expected a string reply, got {other:?}"),
        }
    }

    #[track_caller]
    pub fn list(&self) -> &[Reply] {
        match self {
            Reply::Array(items) | Reply::Map(items) | Reply::Set(items) | Reply::Push(items) => items,
            other => panic!("expected an aggregate reply, got {other:?}"),
        }
    }
}

/// Encodes a command as a RESP request.
pub fn encode_request<S: AsRef<str>>(args: &[S]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        request.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    request
}

/// A blocking client connection with read and write timeouts.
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

    /// Connects with `limit` as the read and write timeout. Returns `None` if the connection fails.
    pub fn try_connect(port: u16, limit: Duration) -> Option<Client> {
        Client::try_connect_to("127.0.0.1", port, limit)
    }

    /// Like `try_connect`, but to the given host.
    pub fn try_connect_to(host: &str, port: u16, limit: Duration) -> Option<Client> {
        let stream = TcpStream::connect((host, port)).ok()?;
        stream.set_read_timeout(Some(limit)).ok()?;
        stream.set_write_timeout(Some(limit)).ok()?;
        stream.set_nodelay(true).ok()?;
        Some(Client { stream: BufReader::new(stream) })
    }

    /// Sends one command and returns its reply. Panics if the command is DEBUG and the server has not enabled it,
    /// because a comparison of two such errors, for example in place of two digests, would always pass.
    #[track_caller]
    pub fn call(&mut self, args: &[&str]) -> Reply {
        self.send(args);
        let reply = self.reply();
        let is_disabled = matches!(&reply, Reply::Error(text) if text.starts_with("ERR DEBUG command not allowed"));
        assert!(!is_disabled, "{args:?} needs enable-debug-command");
        reply
    }

    /// Sends the requests as a pipeline and returns the last reply, or `None` if the connection fails or times out.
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

    /// Sends raw bytes to a server that may have closed the connection.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Sends raw bytes, such as inline commands, pipelines or malformed input.
    #[track_caller]
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).unwrap();
    }

    #[track_caller]
    pub fn reply(&mut self) -> Reply {
        self.try_reply().unwrap_or_else(|e| panic!("no reply: {e}"))
    }

    /// Reads one reply. Returns an error on timeout, or if the connection closes before the reply is complete.
    pub fn try_reply(&mut self) -> io::Result<Reply> {
        let bytes = reader::read(&mut self.stream, usize::MAX).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "the connection ended before the reply did"),
            ErrorKind::InvalidData => panic!("not RESP"),
            _ => error,
        })?;
        Ok(Reply::parse(&mut bytes.as_slice()))
    }

    /// Reads and discards `count` bytes.
    pub fn skip_bytes(&mut self, count: usize) -> io::Result<()> {
        self.stream.read_exact(&mut vec![0; count])
    }

    /// Returns the local port, which identifies this connection on the server.
    pub fn port(&self) -> u16 {
        self.stream.get_ref().local_addr().unwrap().port()
    }

    /// Waits until the server has read everything that was sent, and so has started to process it.
    #[track_caller]
    pub fn wait_until_read(&self) {
        let server = self.stream.get_ref().peer_addr().unwrap().port();
        wait_until("the request to be read", || has_read_all(self.port(), server));
    }

    /// Waits until `ms` milliseconds have passed on the server's clock.
    #[track_caller]
    pub fn wait_server_ms(&mut self, ms: u64) {
        let mut now_ms = || {
            let time: Vec<u64> = self.call(&["TIME"]).list().iter().map(|part| part.text().parse().unwrap()).collect();
            time[0] * 1000 + time[1] / 1000
        };
        let end = now_ms() + ms;
        wait_until("time to pass", || now_ms() > end);
    }

    /// Waits until all replicas have read the replication stream. They may not have applied it yet.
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

    /// Shuts down the sending side of the connection. Replies can still be read.
    pub fn half_close(&self) {
        // The server may have closed the connection already.
        let _ = self.stream.get_ref().shutdown(Shutdown::Write);
    }

    /// Waits for the server to close the connection, and returns the bytes received until then.
    #[track_caller]
    pub fn read_until_closed(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => rest,
            Err(e) if e.kind() == ErrorKind::ConnectionReset => rest,
            Err(e) => panic!("the connection was not closed: {e}"),
        }
    }

    /// Returns the value of one `CONFIG GET` parameter.
    #[track_caller]
    pub fn config(&mut self, name: &str) -> String {
        self.call(&["CONFIG", "GET", name]).list()[1].text()
    }

    /// Returns the value of one INFO field, or an empty string if the field is missing.
    #[track_caller]
    pub fn info(&mut self, field: &str) -> String {
        let text = self.call(&["INFO", "everything"]).text();
        let start = format!("{field}:");
        text.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or("").to_string()
    }
}

/// Frees the port of a listener. Closing it is not enough: a child that another test thread has just forked holds a
/// copy of the socket until it executes its program.
pub fn stop_listening(listener: TcpListener) {
    socket::shutdown(listener.as_raw_fd(), socket::Shutdown::Both).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client of a mock server that sends `bytes` and then closes the connection.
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
