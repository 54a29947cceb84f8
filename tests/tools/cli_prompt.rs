//! Interactive redis-cli, driven through a pseudo-terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use nix::poll::{PollFd, PollFlags, poll};
use nix::pty::{Winsize, openpty};
use nix::sys::signal::{Signal, kill};
use nix::sys::termios::{LocalFlags, tcgetattr};
use nix::unistd::Pid;

use crate::cli::{CLI, Replies, listen};
use crate::cli_modes::Server;
use crate::harness::TempDir;

/// The master side of a pseudo-terminal, where the test acts as the user.
pub struct Terminal {
    pty: File,
    /// Output that has been read but not yet matched.
    unread: Vec<u8>,
}

impl Terminal {
    fn new(pty: File) -> Terminal {
        Terminal { pty, unread: Vec::new() }
    }

    pub fn type_in(&mut self, text: &str) {
        self.pty.write_all(text.as_bytes()).unwrap();
    }

    /// Returns the output up to and including `text`. Panics with the output so far if `text` does not appear.
    pub fn read_until(&mut self, text: &str) -> String {
        let mut bytes = [0; 1024];
        loop {
            if let Some(at) = self.unread.windows(text.len()).position(|part| part == text.as_bytes()) {
                let shown: Vec<u8> = self.unread.drain(..at + text.len()).collect();
                return String::from_utf8_lossy(&shown).into_owned();
            }
            let ready = poll(&mut [PollFd::new(self.pty.as_fd(), PollFlags::POLLIN)], 30_000u16).unwrap();
            match if ready > 0 { self.pty.read(&mut bytes).unwrap_or(0) } else { 0 } {
                0 => panic!("the output ended before {text:?}: {}", String::from_utf8_lossy(&self.unread)),
                len => self.unread.extend_from_slice(&bytes[..len]),
            }
        }
    }
}

/// Starts redis-cli on a new pseudo-terminal, with `dir` as its home directory.
pub fn start(dir: &TempDir, args: &[&str]) -> (Child, Terminal) {
    start_in_locale(dir, args, "C.UTF-8")
}

fn start_in_locale(dir: &TempDir, args: &[&str], locale: &str) -> (Child, Terminal) {
    let pty = openpty(Some(&Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 }), None).unwrap();
    let side = || Stdio::from(pty.slave.try_clone().unwrap());
    let child = Command::new(CLI)
        .args(args)
        .env("PAGER", "sed s/^/paged:/")
        .current_dir(dir.path())
        .env("HOME", dir.path())
        .env("TERM", "xterm")
        .env("LC_ALL", locale)
        .env_remove("REDISCLI_HISTFILE")
        .env_remove("REDISCLI_RCFILE")
        .env_remove("REDISCLI_AUTH")
        .stdin(side())
        .stdout(side())
        .stderr(side())
        .spawn();
    (child.unwrap(), Terminal::new(File::from(pty.master)))
}

#[test]
fn prompt_shows_state_and_history_omits_secrets() {
    let replies = [("get", "$3\r\nabc\r\n"), ("auth", "+OK\r\n"), ("select", "+OK\r\n"), ("multi", "+OK\r\n")];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    let dir = TempDir::new();
    let (mut child, mut terminal) = start(&dir, &["-p", &port]);
    terminal.read_until(&format!("127.0.0.1:{port}> "));
    for (line, shown) in [
        ("get key", "\"abc\""),
        ("auth secret", "OK"),
        ("select 3", &format!("127.0.0.1:{port}[3]> ")),
        ("multi", &format!("127.0.0.1:{port}[3](TX)> ")),
    ] {
        terminal.type_in(&format!("{line}\r"));
        terminal.read_until(shown);
    }
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let history = String::from_utf8(dir.read(".rediscli_history")).unwrap();
    assert!(
        history.contains("get key\n") && history.contains("select 3\n") && !history.contains("secret"),
        "{history}"
    );
}

#[test]
fn askpass_hides_password_and_restores_terminal_on_signal() {
    let replies = [("auth", "+OK\r\n"), ("AUTH", "+OK\r\n"), ("get", "$3\r\nabc\r\n")];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    let pty = openpty(None, None).unwrap();
    let side = || Stdio::from(pty.slave.try_clone().unwrap());
    let echoes = || tcgetattr(&pty.slave).unwrap().local_flags.contains(LocalFlags::ECHO);
    let mut terminal = Terminal::new(File::from(pty.master.try_clone().unwrap()));
    let mut start_askpass = || {
        let mut command = Command::new(CLI);
        command.args(["-p", &port, "--askpass", "get", "key"]).env_remove("REDISCLI_AUTH");
        let child = command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap();
        terminal.read_until("Please input password: ");
        assert!(!echoes());
        child
    };
    // Skip the signals that this process ignores. A process that a shell script starts in the background ignores
    // SIGINT, and so do its children.
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:\t")).unwrap();
    let ignored = u64::from_str_radix(ignored, 16).unwrap();
    let is_delivered = |signal: &Signal| ignored >> (*signal as u32 - 1) & 1 == 0;
    for signal in [Signal::SIGINT, Signal::SIGTERM].into_iter().filter(is_delivered) {
        let mut child = start_askpass();
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(signal as i32));
        assert!(echoes());
    }
    let mut child = start_askpass();
    terminal.type_in("secret\n");
    let shown = terminal.read_until("abc");
    assert!(child.wait().unwrap().success() && echoes() && !shown.contains("secret"), "{shown}");
}

#[test]
fn typed_ahead_and_pasted_lines_are_all_executed() {
    let replies = [("get", "$3\r\nabc\r\n"), ("incr", ":7\r\n"), ("auth", "+OK\r\n"), ("ping", "+PONG\r\n")];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    let dir = TempDir::new();
    let (mut child, mut terminal) = start(&dir, &["-p", &port]);
    terminal.type_in("get key\rincr key\r");
    terminal.read_until("\"abc\"");
    terminal.read_until("(integer) 7");
    // Bracketed paste lets the user review pasted text before it is sent.
    terminal.type_in("\x1b[200~get other\rauth secret\r\rincr other\x1b[201~\rping\rquit\r");
    for text in ["\"abc\"", "> auth secret", "OK", "> incr other", "(integer) 7", "PONG"] {
        terminal.read_until(text);
    }
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let history = String::from_utf8(dir.read(".rediscli_history")).unwrap();
    assert!(history.ends_with("get key\nincr key\nget other\nincr other\nping\nquit\n"), "{history}");
}

#[test]
fn prompt_explains_input_that_is_not_utf8_and_runs_none_of_it() {
    let replies = [("get", "$3\r\nabc\r\n"), ("incr", ":7\r\n")];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    let dir = TempDir::new();
    let (mut child, mut terminal) = start(&dir, &["-p", &port]);
    terminal.read_until("> ");
    // The line is longer than the line editor's read buffer.
    terminal.pty.write_all(&[&b"incr \xbf\xe2"[..], &[b' '; 2000], b"incr rest\r"].concat()).unwrap();
    terminal.read_until("The input is not UTF-8");
    terminal.type_in("get key\rquit\r");
    terminal.read_until("\"abc\"");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(dir.read(".rediscli_history"), b"get key\nquit\n");
}

#[test]
fn faketty_shows_prompt_on_a_pipe() {
    let replies = [("get", "$3\r\nabc\r\n"), ("auth", "+OK\r\n")];
    let port = listen(Replies::from(replies.map(|(name, reply)| (name.into(), reply.into())))).to_string();
    let dir = TempDir::with(&[("rc", b"# mine\n:set nohints\n:get hints\n:set nothing\n")]);
    let mut child = Command::new(CLI)
        .args(["-p", &port])
        .current_dir(dir.path())
        .envs([("FAKETTY", "1"), ("FAKETTY_WITH_PROMPT", "1"), ("REDISCLI_RCFILE", "rc"), ("REDISCLI_HISTFILE", "h")])
        .env_remove("REDISCLI_AUTH")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"get key\r\nauth secret\r:get hints\n\nget last").unwrap();
    let result = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let lines = "0\n.redisclirc: unknown redis-cli preference 'nothing'\n\
        > get key\n\"abc\"\n> auth secret\nOK\n> :get hints\n0\n> \n> get last\n\"abc\"\n> \n";
    assert_eq!(result.replace(&format!("127.0.0.1:{port}"), ""), lines);
    assert_eq!(dir.read("h"), b"get key\n:get hints\nget last\n");
}

/// Runs an interactive session against `server`: types each input and waits for its expected outputs.
fn run_session(server: &Server, lines: &[(&str, &[&str])]) {
    let (mut child, mut terminal) = start(&server.dir, &["-s", "s"]);
    for (line, shown) in lines {
        terminal.type_in(line);
        shown.iter().for_each(|text| drop(terminal.read_until(text)));
    }
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

/// Types `line` until its reply contains `shown`. A look-up gives up after a short time, which a busy machine can exceed.
#[track_caller]
fn assert_completes(terminal: &mut Terminal, line: &str, shown: &str) {
    let is_completed = |_| {
        terminal.type_in(&format!("{line}ping\r"));
        terminal.read_until("PONG").contains(shown)
    };
    assert!((0..100).any(is_completed), "{line}");
}

#[test]
fn tab_completes_key_names() {
    let server = Server::start();
    server.call(&["mset", "user:1000", "first", "user b", "second"]);
    let searches = || {
        let text = server.call(&["info", "commandstats"]);
        let line = text.lines().find_map(|line| line.strip_prefix("cmdstat_scan:calls="));
        line.map_or(0, |line| line.split(',').next().unwrap().parse::<u32>().unwrap())
    };
    // There is no completion inside MULTI or after `:set nokeys`.
    run_session(
        &server,
        &[
            ("multi\r", &["(TX)> "]),
            ("get user:\t\r", &["QUEUED"]),
            ("discard\r:set nokeys\r", &["OK"]),
            ("get user:\t\r", &["(nil)"]),
        ],
    );
    assert_eq!(searches(), 0);
    let (mut child, mut terminal) = start(&server.dir, &["-s", "s"]);
    assert_completes(&mut terminal, "get user:\t\r", "\"first\"");
    assert_completes(&mut terminal, "get \"user b\t\r", "\"second\"");
    assert!(searches() >= 2);
    // Completion finds nothing without authentication, and works after AUTH.
    terminal.type_in("config set requirepass secret\rget user:\t\rauth secret\rping\r");
    assert!(terminal.read_until("PONG").contains("(nil)"));
    assert_completes(&mut terminal, "get user:\t\r", "\"first\"");
    terminal.type_in("config set requirepass \"\"\rquit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn peek_shows_key_by_type() {
    let server = Server::start();
    server.call(&["hset", "hash", "field", "value"]);
    server.call(&["zadd", "zset", "1.5", "member"]);
    server.call(&["xadd", "stream", "1-1", "name", "value"]);
    server.call(&["set", "json", "{\"a\":[1]}", "px", "100000000"]);
    server.call(&["set", "text", &"x".repeat(5000)]);
    server.call(&["sadd", "set", "a"]);
    let items: Vec<String> = (1..=20).map(|item| format!("item{item}")).collect();
    server.call(&[vec!["rpush", "list"], items.iter().map(String::as_str).collect()].concat());
    run_session(
        &server,
        &[
            ("peek hash\r", &["hash, 1 fields", "1# \"field\" => \"value\""]),
            ("peek zset\r", &["zset, 1 members", "1# \"member\" => \"1.5\""]),
            ("peek stream\r", &["stream, 1 entries", "1) 1) \"1-1\""]),
            ("peek json\r", &["string, 9 bytes, expires in ", " s", "{", "  \"a\": [", "    1", "}"]),
            ("peek text\r", &["string, 5000 bytes", "xxx\"..."]),
            ("peek set\r", &["set, 1 members", "1) \"a\""]),
            ("peek list\r", &["list, 20 items", "10) \"item10\"", "...", "> "]),
            ("peek nothing\r", &["(nil)"]),
            // With a repeat count, `peek` is sent to the server instead of being handled by redis-cli, in case a future
            // server has such a command.
            ("1 peek list\r", &["ERR unknown command 'peek'"]),
            ("multi\r", &["(TX)> "]),
            ("peek list\r", &["not possible inside MULTI"]),
            ("exec\r", &["(empty array)"]),
        ],
    );
}

#[test]
fn peek_shows_time_series_and_vector_sets() {
    let server = Server::start();
    for time in 1..=11 {
        server.call(&["ts.add", "series", &time.to_string(), "1.5", "labels", "room", "hall"]);
    }
    server.call(&[
        "vadd",
        "vectors",
        "values",
        "5",
        "1",
        "0",
        "0",
        "0",
        "0",
        "first",
        "noquant",
        "setattr",
        "{\"a\":1}",
    ]);
    let series: &[&str] =
        &["TSDB-TYPE, 11 samples, ", "label \"room\" = \"hall\"", "10# (integer) 10 => ", "1.5\r\n..."];
    let vectors: &[&str] = &["vectorset, 1 elements, 5 dimensions, ", r#"1# "first" => [1, 0, 0, 0, ...] "{\"a\":1}""#];
    let peeks = [("peek series\r", series), ("peek vectors\r", vectors)];
    run_session(&server, &[&peeks[..], &[("hello 3\r", &["\"proto\""][..])], &peeks].concat());
}

#[test]
fn utf8_text_is_readable_only_on_a_utf8_terminal() {
    let server = Server::start();
    server.call(&["set", "约", "约\x1b\u{202e}"]);
    let escaped = r#""\xe7\xba\xa6\x1b\xe2\x80\xae""#;
    for (args, locale, shown) in [
        (&["get", "约"][..], "zh_CN.UTF-8", r#""约\x1b\xe2\x80\xae""#),
        (&["--scan"], "C.utf8", "\"约\""),
        (&["--bigkeys"], "C.UTF-8", "'\"约\"'"),
        (&["get", "约"], "C", escaped),
        (&["--no-raw", "get", "约"], "C.UTF-8", escaped),
        (&["--csv", "get", "约"], "C.UTF-8", escaped),
    ] {
        let (mut child, mut terminal) = start_in_locale(&server.dir, &[&["-s", "s"], args].concat(), locale);
        terminal.read_until(shown);
        assert!(child.wait().unwrap().success());
    }
    let mut piped = Command::new(CLI);
    piped.args(["-s", "s", "get", "约"]).current_dir(server.dir.path()).envs([("LC_ALL", "C.UTF-8"), ("FAKETTY", "1")]);
    assert_eq!(piped.output().unwrap().stdout, format!("{escaped}\n").as_bytes());
}

#[test]
fn tab_completes_indexes_parameters_and_info_sections() {
    let server = Server::start();
    server.call(&["ft.create", "books", "schema", "title", "text"]);
    let (mut child, mut terminal) = start(&server.dir, &["-s", "s"]);
    assert_completes(&mut terminal, "ft.search bo\t *\r", "(integer) 0");
    assert_completes(&mut terminal, "config get MAXMEMORY-POL\t\r", "\"noeviction\"");
    for title in server.call(&["info", "everything", "search"]).lines().filter_map(|line| line.strip_prefix("# ")) {
        terminal.type_in(&format!("info {}\t\r", &title[..title.len() - 1]));
        terminal.read_until(&format!("# {title}"));
    }
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn json_and_pager_preferences_apply_to_replies() {
    let server = Server::start();
    server.call(&["set", "json", "{\"a\":[1]}"]);
    let items: Vec<String> = (1..=30).map(|item| format!("item{item}")).collect();
    server.call(&[vec!["rpush", "list"], items.iter().map(String::as_str).collect()].concat());
    run_session(
        &server,
        &[
            ("get json\r", &["\"{\\\"a\\\":[1]}\""]),
            (":set json\rget json\r", &["{\r\n  \"a\": [\r\n    1\r\n  ]\r\n}"]),
            ("lrange list 0 -1\r", &["\n30) \"item30\""]),
            (":set pager\rlrange list 0 -1\r", &["\npaged:30) \"item30\""]),
            ("lrange list 0 2\r", &["\n3) \"item3\""]),
        ],
    );
}

#[test]
fn commands_can_be_typed_in_subscribed_mode() {
    let server = Server::start();
    for protocol in ["-2", "-3"] {
        let (mut child, mut terminal) = start(&server.dir, &["-s", "s", protocol]);
        terminal.type_in("subscribe a b\r");
        terminal.read_until("2) \"b\"");
        terminal.read_until("Reading messages... (press Ctrl-C to quit or Enter to type a command)");
        server.call(&["publish", "b", "hello"]);
        terminal.read_until("3) \"hello\"");
        terminal.type_in("\r");
        terminal.read_until("redis s(subscribed mode)> ");
        terminal.type_in(":get pubsub\r");
        terminal.read_until("\n1\r\n");
        terminal.read_until("Reading messages...");
        terminal.type_in("unsubscribe a b\r");
        terminal.read_until("(integer) 0");
        terminal.read_until("redis s> ");
        terminal.type_in("get key\r");
        terminal.read_until("(nil)");
        terminal.type_in("quit\r");
        assert_eq!(child.wait().unwrap().code(), Some(0), "{protocol}");
    }
}

#[test]
fn ctrl_c_ends_monitor_and_subscribe_but_not_cli() {
    let server = Server::start();
    let (mut child, mut terminal) = start(&server.dir, &["-s", "s"]);
    for (line, shown) in [("monitor\r", "OK"), ("subscribe a\r", "Enter to type a command)")] {
        terminal.read_until("redis s> ");
        terminal.type_in(line);
        terminal.read_until(shown);
        kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    }
    terminal.read_until("redis s> ");
    terminal.type_in("ping\r");
    terminal.read_until("PONG");
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
