//! redis-cli's output for the commands in `commands.txt`, in every output format.
//!
//! If Redis 7.0.15 is installed, both clients must print the same bytes against both servers. `commands.replies` stores
//! one format for machines without it; `BLESS=1` rewrites that file. `cli.txt` covers replies that no command produces.

use std::path::{Path, PathBuf};

use crate::cli::CLI;
use crate::cli_modes::Server;
use crate::harness::{SERVER, redis7_binary};

const COMMANDS: &str = include_str!("commands.txt");
const REPLIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/commands.replies");
const FORMATS: [&str; 5] = ["--raw", "--no-raw", "--csv", "--json", "--quoted-json"];

/// Returns a client's output for all commands, without the lines that show elapsed time.
fn printed(program: &Path, server: &Server, format: &str, protocol: &str) -> String {
    let input: String =
        COMMANDS.lines().filter(|line| !line.starts_with('#')).map(|line| format!("{line}\n")).collect();
    server.dir.run(CLI, &["-s", "s", "FLUSHALL"], "");
    let result = server.dir.run(program, &["-s", "s", protocol, format], &input);
    assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{program:?} {protocol} {format}");
    let is_time = |line: &&str| line.starts_with('(') && line.ends_with("s)") && line.as_bytes()[1].is_ascii_digit();
    result.out.split_inclusive('\n').filter(|line| !is_time(&line.trim_end())).collect()
}

/// Describes the first lines that differ.
fn difference(one: &str, other: &str) -> String {
    let (mut one, mut other) = (one.lines(), other.lines());
    let mut before = "";
    loop {
        match (one.next(), other.next()) {
            (Some(a), Some(b)) if a == b => before = a,
            (a, b) => return format!("after {before:?}:\n{a:?}\n{b:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn all_replies_are_printed_as_redis_cli_prints_them() {
    assert!(COMMANDS.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).count() > 300);
    let servers: Vec<PathBuf> = [Some(SERVER.into()), redis7_binary("redis-server")].into_iter().flatten().collect();
    let programs: Vec<PathBuf> = [Some(CLI.into()), redis7_binary("redis-cli")].into_iter().flatten().collect();
    let servers: Vec<Server> =
        servers.iter().map(|program| Server::with_program(program, &["--enable-debug-command", "yes"])).collect();
    let actual = printed(&programs[0], &servers[0], "--no-raw", "-3");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(REPLIES, &actual).unwrap();
    }
    let expected = std::fs::read_to_string(REPLIES).unwrap();
    assert!(actual == expected, "{}", difference(&actual, &expected));
    for format in FORMATS {
        for protocol in ["-2", "-3"] {
            let ours = printed(&programs[0], &servers[0], format, protocol);
            for (program, server) in
                programs.iter().flat_map(|program| servers.iter().map(move |server| (program, server)))
            {
                let other = printed(program, server, format, protocol);
                let name = server.dir.path();
                assert!(ours == other, "{protocol} {format}, {program:?}, {name:?}: {}", difference(&ours, &other));
            }
        }
    }
}
