//! `redis-cli --ldb`: a script run line by line, over a pipe and before a person.
//!
//! *Duty:* what it prints beside what that of 7.0.15 prints, where the machine has it; that a session ends, begins anew, and
//! leaves lines for the server. *Does not know:* the commands of the debugger; `tests/server/debugger.rs` has them.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use crate::bench::{SERVER, Said, redis7_binary};
use crate::cli::CLI;
use crate::cli_modes::Server;
use crate::cli_prompt::start;

const SCRIPT: &[u8] = b"local a = KEYS[1]\nredis.call('set', a, ARGV[1])\nredis.debug('seen', a)\nreturn {1, a}\n";

/// A server, and a port of it: on a socket that of 7.0.15 crashes when a session ends.
fn listening(program: &Path) -> (Server, String) {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    (Server::of(program, &["--port", &port]), port)
}

fn debug(program: &Path, (server, port): &(Server, String), options: &[&str], lines: &str) -> Said {
    server.folder.write("a.lua", SCRIPT);
    server.folder.write("bad.lua", b"return (");
    server.folder.run(CLI, &["-s", "s", "FLUSHALL"], "");
    server.folder.run(program, &[&["-p", port], options].concat(), lines)
}

#[test]
fn a_script_is_debugged_as_redis_cli_does_it() {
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
fn what_cannot_be_debugged_says_so() {
    let server = listening(SERVER.as_ref());
    let said = debug(CLI.as_ref(), &server, &["--ldb", "--eval", "bad.lua"], "c\n");
    assert!(said.out.contains("\nEval debugging session can't start:\n(error) ERR Error compiling script"), "{said:?}");
    let said = debug(CLI.as_ref(), &server, &["--ldb", "--eval", "none.lua"], "");
    assert_eq!((said.code, said.err.as_str()), (Some(1), "Can't open file 'none.lua': No such file or directory\n"));
    let said = server.0.folder.run(CLI, &["-s", "nowhere", "--ldb", "--eval", "a.lua"], "");
    assert!(said.code == Some(1) && said.err.starts_with("Could not connect to Redis at nowhere"), "{said:?}");
}

#[test]
fn a_person_debugs_at_a_prompt() {
    let (server, port) = listening(SERVER.as_ref());
    server.folder.write("a.lua", SCRIPT);
    let begin = || start(&server.folder, &["-p", &port, "--ldb", "--eval", "a.lua", "k", ",", "x y"]);
    let (mut child, mut terminal) = begin();
    terminal.until("-> 1   local a = KEYS[1]");
    let mut say = |line: &str, shown: &[&str]| {
        terminal.until("lua debugger> ");
        terminal.type_in(&format!("{line}\r"));
        shown.iter().for_each(|text| drop(terminal.until(text)));
    };
    say("step", &["-> 2   redis.call('set', a, ARGV[1])"]);
    say("print a", &["<value> \"k\""]);
    say("break 4", &["#4   return {1, a}"]);
    say("continue", &["<debug> line 3: \"seen\", \"k\"", "stop reason = break point", "->#4   return {1, a}"]);
    say("abort", &["ERR script aborted", "(Lua debugging session ended -- dataset changes rolled back)"]);
    terminal.until(&format!("127.0.0.1:{port}> "));
    terminal.type_in("exists k\r");
    terminal.until("(integer) 0");
    terminal.type_in("restart\r");
    terminal.until("-> 1   local a = KEYS[1]");
    terminal.until("lua debugger> ");
    terminal.type_in("quit\r");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
