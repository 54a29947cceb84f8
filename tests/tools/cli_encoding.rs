//! redis-cli with input that has a byte order mark.

use std::fs::File;
use std::process::Command;

use crate::cli::CLI;
use crate::cli_modes::Server;

/// Runs redis-cli with the file `input` as standard input. Returns the exit code and all output.
fn run(server: &Server, args: &[&str], env: &[(&str, &str)], input: &[u8]) -> (Option<i32>, String) {
    let dir = server.dir.path();
    server.dir.write("input", input);
    let mut command = Command::new(CLI);
    command.args(["-s", "s"]).args(args).current_dir(dir).env("HOME", dir).envs(env.iter().copied());
    let output = command.stdin(File::open(dir.join("input")).unwrap()).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn cli_runs_the_first_command_after_a_byte_order_mark() {
    let server = Server::start();
    let prompt = [("FAKETTY_WITH_PROMPT", "1")];
    for (args, env, input) in [
        (&[][..], &[][..], "\u{feff}SELECT 2\r\nSET a 1\r\n"),
        (&[], &[], "\u{feff}SELECT 2\r\n\u{feff}SET a 1\r\n"),
        (&[], &[], "\u{feff}SELECT 2\rSET a 1\r"),
        (&[], &prompt, "\u{feff}SELECT 2\r\nSET a 1\r\n"),
        (&["--pipe"], &[], "\u{feff}SELECT 2\r\nSET a 1\r\n"),
        (&["--pipe"], &[], "\u{feff}*2\r\n$6\r\nSELECT\r\n$1\r\n2\r\nSET a 1\r\n"),
        (&["--eval", "input"], &[], "\u{feff}redis.call('SELECT', 2) return redis.call('SET', 'a', 1)"),
    ] {
        let (code, output) = run(&server, args, env, input.as_bytes());
        assert!(code == Some(0) && !output.contains("ERR"), "{args:?}: {output}");
        assert_eq!(server.call(&["-n", "2", "getdel", "a"]), "1\n", "{args:?} {input:?}");
    }
    assert!(run(&server, &["--pipe"], &[], "\u{feff}".as_bytes()).1.contains("errors: 0, replies: 0"));
    server.dir.write(".redisclirc", "\u{feff}:set nohints\r\n".as_bytes());
    assert!(run(&server, &[], &prompt, b":get hints\n").1.contains(":get hints\n0\n"));
    server.dir.write("script.lua", b"return 'finished'");
    let (_, output) = run(&server, &["--ldb", "--eval", "script.lua"], &[], "\u{feff}continue\n".as_bytes());
    assert!(output.contains("session ended"), "{output}");
}

#[test]
fn cli_keeps_a_byte_order_mark_in_values() {
    let server = Server::start();
    run(&server, &["-x", "set", "a"], &[], "\u{feff}1".as_bytes());
    run(&server, &["--pipe"], &[], "*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$4\r\n\u{feff}2\r\n".as_bytes());
    run(&server, &[], &[], "SET c \u{feff}3\n".as_bytes());
    assert_eq!(server.call(&["mget", "a", "b", "c"]), "\u{feff}1\n\u{feff}2\n\u{feff}3\n");
}

#[test]
fn cli_refuses_utf16_commands() {
    let server = Server::start();
    let input: Vec<u8> = "\u{feff}SET a 1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for args in [&[][..], &["--pipe"], &["--eval", "input"]] {
        let (code, output) = run(&server, args, &[], &input);
        assert!(code == Some(1) && output.contains("UTF-16"), "{args:?}: {output}");
    }
}
