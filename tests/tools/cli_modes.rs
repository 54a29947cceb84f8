//! redis-cli's special modes and reconnection, against a Redstart server on a Unix socket.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cli::{CLI, Replies, listen};
use crate::harness::{CHECK_DUMP, ProcessOutput, SERVER, TempDir};

pub struct Server {
    pub dir: TempDir,
    process: Child,
}

impl Server {
    pub fn start() -> Server {
        Server::with_program(Path::new(SERVER), &["--repl-diskless-sync-delay", "0"])
    }

    /// Starts `program` listening on the Unix socket `s` in a temporary directory.
    pub fn with_program(program: &Path, extra_args: &[&str]) -> Server {
        let dir = TempDir::new();
        let args = [&["--port", "0", "--unixsocket", "s", "--save", ""], extra_args].concat();
        let mut process =
            Command::new(program).args(args).current_dir(dir.path()).stdout(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok);
        assert!(log.any(|line| line.contains("eady to accept connections")));
        // Keep draining the log, because a full pipe would block the server.
        std::thread::spawn(move || log.count());
        Server { dir, process }
    }

    fn cli(&self, args: &[&str], input: &str) -> ProcessOutput {
        self.dir.run(CLI, &[["-s", "s"].as_slice(), args].concat(), input)
    }

    pub fn call(&self, args: &[&str]) -> String {
        let result = self.cli(args, "");
        assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{args:?}");
        result.out
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn scan_bigkeys_memkeys_keystats_and_hotkeys_report_keys() {
    let server = Server::start();
    server.call(&["mset", "one", "1", "two", "22", "three", "333"]);
    server.call(&["rpush", "list", "a", "b", "c"]);
    let mut names: Vec<String> = server.call(&["--scan", "--pattern", "t*"]).lines().map(str::to_owned).collect();
    names.sort();
    assert_eq!(names, ["three", "two"]);
    assert_eq!(server.call(&["--no-raw", "--scan", "--quoted-pattern", "\"\\x6fne\""]), "\"one\"\n");
    let text = server.call(&["--bigkeys"]);
    for line in [
        "Sampled 4 keys in the keyspace!",
        "Total key length in bytes is 15 (avg len 3.75)",
        "Biggest string found '\"three\"' has 3 bytes",
        "Biggest   list found '\"list\"' has 3 items",
        "3 strings with 6 bytes (75.00% of keys, avg size 2.00)",
        "0 hashs with 0 fields (00.00% of keys, avg size 0.00)",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
    assert!(server.call(&["--memkeys"]).contains("Biggest   list found '\"list\"'"));
    let text = server.call(&["--keystats", "--top", "1", "--count", "2"]);
    for line in
        ["100.00% keys scanned", "Keys sampled: 4", "--- Top 1 key sizes ---", "list       \"list\" has 3 items"]
    {
        assert!(text.lines().any(|found| found.trim_start_matches('\r') == line), "{line}\n{text}");
    }
    server.call(&["acl", "setuser", "default", "-hotkeys"]);
    assert!(server.cli(&["--hotkeys"], "").err.contains("LFU"));
    server.call(&["config", "set", "maxmemory-policy", "allkeys-lfu"]);
    server.call(&["-r", "20", "get", "two"]);
    assert!(server.call(&["--hotkeys"]).contains("hot key found with counter: "));
}

fn start_hotkeys(server: &Server) -> Child {
    let mut cli = Command::new(CLI);
    cli.args(["-s", "s", "--hotkeys"]).current_dir(server.dir.path());
    cli.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits until `redis-cli --hotkeys` has started a session and read it back, which is its second HOTKEYS GET.
fn wait_for_hotkeys_session(server: &Server) {
    let has_started = |_| {
        let info = server.call(&["info", "hotkeys", "commandstats"]);
        info.contains("active:1") && !info.contains("hotkeys|get:calls=1,")
    };
    assert!((0..2000).any(has_started), "redis-cli starts a session");
}

fn interrupt(cli: Child, signal: Signal) -> Output {
    kill(Pid::from_raw(cli.id() as i32), signal).unwrap();
    cli.wait_with_output().unwrap()
}

#[test]
fn hotkeys_without_lfu_removes_its_session_after_ctrl_c_and_a_closed_connection() {
    let server = Server::start();
    let cli = start_hotkeys(&server);
    wait_for_hotkeys_session(&server);
    server.call(&["get", "wanted"]);
    server.call(&["client", "kill", "type", "normal"]);
    let output = interrupt(cli, Signal::SIGINT);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("30 bytes 100.00%  \"wanted\""), "{text}");
    assert_eq!(server.call(&["hotkeys", "get"]), "\n");
}

#[test]
fn hotkeys_without_lfu_removes_its_session_before_sigterm_takes_effect() {
    let server = Server::start();
    let cli = start_hotkeys(&server);
    wait_for_hotkeys_session(&server);
    assert_eq!(interrupt(cli, Signal::SIGTERM).status.signal(), Some(Signal::SIGTERM as i32));
    assert_eq!(server.call(&["hotkeys", "get"]), "\n");
}

#[test]
fn hotkeys_without_lfu_warns_if_it_may_not_remove_its_session() {
    let server = Server::start();
    server.call(&["acl", "setuser", "default", "-hotkeys|reset"]);
    let cli = start_hotkeys(&server);
    wait_for_hotkeys_session(&server);
    let warning = String::from_utf8(interrupt(cli, Signal::SIGINT).stderr).unwrap();
    assert!(warning.starts_with("Warning: cannot remove the tracking session: NOPERM"), "{warning}");
}

#[test]
fn hotkeys_without_lfu_replaces_the_session_of_redis_stat_once_it_has_ended() {
    let server = Server::start();
    server.call(&["hotkeys", "start", "metrics", "2", "cpu", "net", "sample", "13"]);
    let mut cli = start_hotkeys(&server);
    let mut lines = BufReader::new(cli.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("# Waiting")));
    assert_eq!(server.call(&["hotkeys", "stop"]), "OK\n");
    assert!(lines.any(|line| line.starts_with("# Tracking")));
    wait_for_hotkeys_session(&server);
    assert!(interrupt(cli, Signal::SIGINT).status.success());
    assert_eq!(server.call(&["hotkeys", "get"]), "\n");
}

#[test]
fn hotkeys_without_lfu_only_reads_the_session_of_another_client() {
    let server = Server::start();
    server.call(&["hotkeys", "start", "metrics", "1", "net"]);
    server.call(&["mget", "wanted", "other"]);
    let text = server.call(&["-3", "--hotkeys", "--pattern", "w*"]);
    assert!(text.contains("Another client") && text.contains("\"wanted\"") && !text.contains("\"other\""), "{text}");
    assert_eq!(server.call(&["hotkeys", "stop"]), "OK\n");
    let results = server.call(&["hotkeys", "get"]);
    assert!(server.call(&["--hotkeys"]).contains("an earlier session, which ended "));
    assert_eq!(server.call(&["hotkeys", "get"]), results);
}

#[test]
fn eval_passes_keys_and_arguments() {
    let server = Server::start();
    server.dir.write("a.lua", b"return {#KEYS, KEYS[1], ARGV[1]}");
    assert_eq!(server.call(&["--eval", "a.lua", "k", "l", ",", "v"]), "2\nk\nv\n");
    assert_eq!(server.call(&["--eval", "a.lua"]), "0\n");
    let result = server.cli(&["--eval", "none.lua"], "");
    assert_eq!(
        (result.code, result.err.as_str()),
        (Some(1), "Can't open file 'none.lua': No such file or directory\n")
    );
}

#[test]
fn pipe_mode_sends_requests_and_counts_replies() {
    let server = Server::start();
    let value = "x".repeat(100_000);
    let result = server.cli(&["--pipe"], &format!("SET a {}\r\nINCR n\r\n", &value[..1000]).repeat(2000));
    let end = "All data transferred. Waiting for the last reply...\nLast reply received from server.\n";
    assert_eq!((result.code, result.out), (Some(0), format!("{end}errors: 0, replies: 4000\n")));
    assert_eq!(server.call(&["get", "n"]), "2000\n");
    let result = server.cli(&["--pipe"], "INCR a");
    assert_eq!((result.code, result.out), (Some(1), format!("{end}errors: 1, replies: 1\n")));
    assert!(result.err.contains("not an integer"));
}

#[test]
fn rdb_download_replaces_file_atomically() {
    let server = Server::start();
    server.call(&["set", "key", "value"]);
    server.dir.write("a.rdb", b"what was here before");
    let result = server.cli(&["--rdb", "a.rdb"], "");
    assert!(result.code == Some(0) && result.err.contains("Transfer finished with success after "), "{}", result.err);
    assert_eq!(server.dir.run(CHECK_DUMP, &["a.rdb"], "").code, Some(0));
    let before = server.dir.read("a.rdb");
    // A user without the permission to sync is refused.
    server.call(&["acl", "setuser", "nobody", "on", ">pw", "+ping"]);
    let result = server.cli(&["--user", "nobody", "--pass", "pw", "--rdb", "a.rdb"], "");
    assert_eq!((result.code, server.dir.read("a.rdb")), (Some(1), before));
    assert!(server.dir.names().iter().all(|name| !name.ends_with(".part")));
}

#[test]
fn rdb_download_works_into_bind_mounted_file() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return crate::prerequisites::skip_missing("unshare");
    }
    let server = Server::start();
    server.dir.write("outside", b"");
    let bind_mount = "mkdir -p box && touch box/a.rdb && mount --bind outside box/a.rdb";
    let read_only_dir = "mkdir -p box && touch box/a.rdb && mount --bind box box && mount -o remount,bind,ro box && \
        mount --bind outside box/a.rdb";
    for (key, mounts) in [("one", bind_mount), ("two", read_only_dir)] {
        server.call(&["set", key, "value"]);
        let script = format!("{mounts} && exec {CLI} -s s --rdb box/a.rdb");
        let result = server.dir.run("unshare", &["-rm", "sh", "-c", &script], "");
        assert_eq!(result.code, Some(0), "{key}: {}", result.err);
        assert_eq!(server.dir.run(CHECK_DUMP, &["outside"], "").code, Some(0));
        assert!(server.dir.read("outside").windows(3).any(|part| part == key.as_bytes()));
    }
    assert_eq!(std::fs::read_dir(server.dir.path().join("box")).unwrap().count(), 1);
}

/// Starts redis-cli, calls `act`, and asserts that a later output line contains `until`.
fn assert_streams(server: &Server, args: &[&str], until: &str, act: impl Fn()) {
    let mut child = Command::new(CLI)
        .args(["-s", "s"])
        .args(args)
        .current_dir(server.dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let first = if args[0] == "--replica" { String::new() } else { lines.next().unwrap() };
    act();
    assert!(lines.any(|line| line.contains(until)), "{args:?} after {first}");
    let _ = child.kill();
    let _ = child.wait();
}

#[test]
fn streaming_modes_keep_printing() {
    let server = Server::start();
    assert_streams(&server, &["monitor"], "\"set\" \"a\" \"1\"", || drop(server.call(&["set", "a", "1"])));
    assert_streams(&server, &["subscribe", "news"], "hello", || {
        while server.call(&["publish", "news", "hello"]) == "0\n" {}
    });
    // The replication stream contains only writes made after the snapshot.
    assert_streams(&server, &["--replica"], "\"set\",\"b\",\"2\"", || {
        while !server.call(&["info", "replication"]).contains("state=online") {}
        server.call(&["set", "b", "2"]);
    });
    assert_streams(&server, &["--latency", "--latency-history"], " 1", || {});
    assert_streams(&server, &["--stat"], "requests", || {});
}

#[test]
fn latency_dist_prints_rows_and_repeats_its_legend() {
    let server = Server::start();
    assert_streams(&server, &["--latency-dist", "-i", "0.001"], "Share of samples", || {});
    // A row of one sample has one cell in the brightest shade.
    assert_streams(&server, &["--latency-dist", "--mono", "-i", "0.001"], "231m \x1b[0m\x1b[48;5;16m", || {});
}

#[test]
fn lru_test_reports_hits_and_continues_after_errors() {
    let server = Server::start();
    server.call(&["config", "set", "maxmemory", "1"]);
    assert_streams(&server, &["--lru-test", "1"], " Gets/sec | Hits: 0 (0.00%) | Misses: ", || {});
    server.call(&["config", "set", "maxmemory", "0"]);
    assert_streams(&server, &["--lru-test", "1"], " (100.00%) | Misses: 0 (0.00%)", || {});
    assert_eq!(server.call(&["keys", "*"]), "lru:1\n");
}

#[test]
fn cli_reconnects_after_server_restart() {
    let mut server = Server::start();
    let mut cli = Command::new(CLI)
        .args(["-s", "s"])
        .current_dir(server.dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut typed, mut lines) = (cli.stdin.take().unwrap(), BufReader::new(cli.stdout.take().unwrap()).lines());
    let mut call = |line: &str| {
        writeln!(typed, "{line}").unwrap();
        lines.next().unwrap().unwrap()
    };
    assert_eq!(call("select 3"), "OK");
    assert_eq!(call("set here 1"), "OK");
    let _ = server.process.kill();
    let _ = server.process.wait();
    let args = ["--port", "0", "--unixsocket", "s", "--save", ""];
    server.process =
        Command::new(SERVER).args(args).current_dir(server.dir.path()).stdout(Stdio::null()).spawn().unwrap();
    while server.cli(&["ping"], "").out != "PONG\n" {}
    // After reconnecting, redis-cli selects the previously selected database again.
    assert_eq!(call("set there 1"), "OK");
    assert_eq!(server.call(&["-n", "3", "dbsize"]), "1\n");
    drop(typed);
    assert_eq!(cli.wait().unwrap().code(), Some(0));
}

#[test]
fn unanswered_command_is_not_resent() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let requests = std::thread::spawn(move || {
        ["", "+PONG\r\n"].map(|answer| {
            let (mut stream, mut bytes) = (listener.accept().unwrap().0, [0; 100]);
            let len = stream.read(&mut bytes).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
            String::from_utf8_lossy(&bytes[..len]).into_owned()
        })
    });
    let result = TempDir::new().run(CLI, &["-p", &port], "incr paid\nping\n");
    assert_eq!((result.out.as_str(), result.err.as_str()), ("PONG\n", "Error: Server closed the connection\n"));
    let [first, second] = requests.join().unwrap();
    assert!(first.contains("incr") && second.contains("ping"), "{first}{second}");
}

#[test]
fn rest_of_transaction_is_not_run_after_reconnect() {
    let server = Server::start();
    let mut cli = Command::new(CLI);
    cli.args(["-s", "s"]).current_dir(server.dir.path());
    let mut cli = cli.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let (mut typed, mut lines) = (cli.stdin.take().unwrap(), BufReader::new(cli.stdout.take().unwrap()).lines());
    for (line, answer) in [("multi", "OK"), ("set a 1", "QUEUED")] {
        writeln!(typed, "{line}").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), answer);
    }
    server.call(&["client", "kill", "type", "normal"]);
    writeln!(typed, "set b 2\ndbsize").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "0");
    drop(typed);
    assert!(cli.wait().unwrap().success());
}

/// Runs redis-cli with its standard output closed by the reader. Returns the exit code and standard error.
fn run_with_closed_stdout(server: &Server, args: &[&str], input: &str) -> (Option<i32>, String) {
    let mut cli = Command::new(CLI);
    cli.args(["-s", "s"]).args(args).current_dir(server.dir.path());
    // The read end is closed before the program starts, or its first write could still succeed.
    let (_, stdout) = std::io::pipe().unwrap();
    let mut cli = cli.stdin(Stdio::piped()).stdout(stdout).stderr(Stdio::piped()).spawn().unwrap();
    cli.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = cli.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn closed_stdout_loses_no_command_and_does_not_crash() {
    let server = Server::start();
    assert_eq!(run_with_closed_stdout(&server, &[], &"incr n\n\"\n0 x\n".repeat(100)), (Some(0), String::new()));
    assert_eq!(run_with_closed_stdout(&server, &["--pipe"], "incr n"), (Some(0), String::new()));
    assert_eq!(server.call(&["get", "n"]), "101\n");
    for args in [&["--bigkeys"][..], &["--memkeys"], &["--scan"], &["get", "n"], &["monitor"]] {
        assert_eq!(run_with_closed_stdout(&server, args, ""), (Some(1), String::new()), "{args:?}");
    }
}

#[test]
fn key_size_modes_handle_unknown_types() {
    let replies = [
        ("DBSIZE", ":1\r\n"),
        ("SCAN", "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nv\r\n"),
        ("TYPE", "+vectorset\r\n"),
        ("MEMORY", ":70\r\n"),
    ];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    for (mode, line) in [
        ("--bigkeys", "1 vectorsets with 70 bytes (100.00% of keys, avg size 70.00)"),
        ("--memkeys", "Biggest vectorset found '\"v\"' has 70 bytes"),
        ("--keystats", "vectorset  \"v\" is 70B"),
    ] {
        let text = TempDir::new().run(CLI, &["-p", &port, mode], "").out;
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}
