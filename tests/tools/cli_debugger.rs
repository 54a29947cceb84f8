//! `redis-cli --ldb`: stepping through a script, over a pipe and on a terminal.
//!
//! Compares the output with that of redis-cli 7.0.15 if it is installed, and checks that a session can end, restart and
//! fall back to ordinary commands. `tests/server/scripting/debugger.rs` tests the debugger's own commands.

use std::path::{Path, PathBuf};

use crate::cli::CLI;
use crate::cli_modes::Server;
use crate::cli_prompt::start;
use crate::harness::{ProcessOutput, SERVER, redis7_binary};
use crate::ports::free_port;

const SCRIPT: &[u8] = b"local a = KEYS[1]\nredis.call('set', a, ARGV[1])\nredis.debug('seen', a)\nreturn {1, a}\n";

/// Starts a server on a TCP port. Over a Unix socket, redis-cli 7.0.15 crashes when a session ends.
fn listening(program: &Path) -> (Server, String) {
    let port = free_port().to_string();
    (Server::with_program(program, &["--port", &port]), port)
}

fn debug(program: &Path, (server, port): &(Server, String), options: &[&str], lines: &str) -> ProcessOutput {
    server.dir.write("a.lua", SCRIPT);
    server.dir.write("bad.lua", b"return (");
    server.dir.run(CLI, &["-s", "s", "FLUSHALL"], "");
    let mut result = server.dir.run(program, &[&["-p", port], options].concat(), lines);
    // Each tool has its own words for the banner.
    let banner = ["help    -- ", "restart -- ", "quit    -- "];
    let is_in_banner = |line: &&str| banner.iter().any(|start| line.starts_with(start));
    let out = result.out.replace("session started, please use:", "session started.");
    result.out = out.split_inclusive('\n').filter(|line| !is_in_banner(line)).collect();
    result
}

#[test]
fn ldb_output_matches_redis_cli() {
    let (redis, cli) = (redis7_binary("redis-server"), redis7_binary("redis-cli"));
    let servers: Vec<(Server, String)> =
        [Some(PathBuf::from(SERVER)), redis].iter().flatten().map(|program| listening(program)).collect();
    let script = ["--eval", "a.lua", "k", ",", "x y"];
    for (options, lines) in [
        (&["--ldb"][..], "s\nnext\np a\nprint \"a\nlist\n\nredis get k\neval return {'a  b', 1}\ns\ns\nget k\n"),
        (&["--ldb"], "s\nrestart\nc\nrestart\nb 2\nc\nquit\nping\n"),
        (&["--json", "--ldb"], "c\nget k\nexit\nping\n"),
        (&["--ldb-sync-mode", "--ldb"], "c\nget k\n"),
        (&["--ldb"], "2 s"),
        (&["--ldb"], "0 s\nnothing\nprint none\n"),
    ] {
        let ours = debug(CLI.as_ref(), &servers[0], &[options, &script].concat(), lines);
        assert_eq!((ours.code, ours.err.as_str()), (Some(0), ""), "{lines}");
        assert!(ours.out.contains("\x1b[0;33;49m-> 1   local a = KEYS[1]\x1b[0m\n"), "{}", ours.out);
        for (program, server) in cli.iter().flat_map(|program| servers.iter().map(move |server| (program, server))) {
            assert_eq!(debug(program, server, &[options, &script].concat(), lines), ours, "{options:?} {lines}");
        }
    }
    let ended = |options: &[&str]| debug(CLI.as_ref(), &servers[0], &[options, &script].concat(), "c\nget k\n").out;
    assert!(ended(&["--ldb"]).ends_with("\n(Lua debugging session ended -- dataset changes rolled back)\n\n(nil)\n"));
    assert!(ended(&["--ldb-sync-mode"]).ends_with("\n(Lua debugging session ended)\n\n\"x y\"\n"));
}

#[test]
fn ldb_reports_errors_at_session_start() {
    let server = listening(SERVER.as_ref());
    let result = debug(CLI.as_ref(), &server, &["--ldb", "--eval", "bad.lua"], "c\n");
    assert!(
        result.out.contains("\nEval debugging session can't start:\n(error) ERR Error compiling script"),
        "{result:?}"
    );
    let result = debug(CLI.as_ref(), &server, &["--ldb", "--eval", "none.lua"], "");
    assert_eq!(
        (result.code, result.err.as_str()),
        (Some(1), "Can't open file 'none.lua': No such file or directory\n")
    );
    let result = server.0.dir.run(CLI, &["-s", "nowhere", "--ldb", "--eval", "a.lua"], "");
    assert!(result.code == Some(1) && result.err.starts_with("Could not connect to Redis at nowhere"), "{result:?}");
}

#[test]
fn ldb_works_at_interactive_prompt() {
    let (server, port) = listening(SERVER.as_ref());
    server.dir.write("a.lua", SCRIPT);
    let begin = || start(&server.dir, &["-p", &port, "--ldb", "--eval", "a.lua", "k", ",", "x y"]);
    let (mut child, mut terminal) = begin();
    terminal.read_until("-> 1   local a = KEYS[1]");
    let mut enter_line = |line: &str, shown: &[&str]| {
        terminal.read_until("lua debugger> ");
        terminal.type_in(&format!("{line}\r"));
        shown.iter().for_each(|text| drop(terminal.read_until(text)));
    };
    enter_line("step", &["-> 2   redis.call('set', a, ARGV[1])"]);
    enter_line("print a", &["<value> \"k\""]);
    enter_line("break 4", &["#4   return {1, a}"]);
    enter_line("continue", &["<debug> line 3: \"seen\", \"k\"", "stop reason = break point", "->#4   return {1, a}"]);
    enter_line("abort", &["ERR script aborted", "(Lua debugging session ended -- dataset changes rolled back)"]);
    terminal.read_until(&format!("127.0.0.1:{port}> "));
    terminal.type_in("exists k\r");
    terminal.read_until("(integer) 0");
    terminal.type_in("restart\r");
    terminal.read_until("-> 1   local a = KEYS[1]");
    terminal.read_until("lua debugger> ");
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
