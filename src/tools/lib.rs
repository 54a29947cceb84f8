//! The tools: redis-cli, redis-benchmark, redis-stat, redis-check-dump (also named redis-check-rdb) and
//! redis-check-aof.
//!
//! The tools use nothing from the server except its command specifications, so that they do not link it. Start with
//! `connection` and `cli::main`. This file selects a checker by program name, and has the shared output helpers.
//!
//! Invariants: exit code 0 means that all input was read and is valid; otherwise the code is 1. A closed output pipe
//! ends the program without a message.
//!
//! Counterpart in C Redis: `redis-check-rdb.c`, `redis-check-aof.c`, and the start of `main`, which dispatches on the
//! name under which redis-server was started.

#![forbid(unsafe_code)]

pub mod benchmark;
mod bus_secret;
pub(crate) mod check_aof;
pub(crate) mod check_dump;
pub mod cli;
mod collector;
pub(crate) mod connection;
mod default_user;
mod kept_copies;
mod profile;
mod recent_flush;
mod replication_user;
pub mod secret_arguments;
mod short_history;
pub mod stat;
pub mod tls;

use std::ffi::{OsStr, OsString};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use redstart_base::errors::reason;

/// A function that checks Redis Functions libraries and returns the error with which the server would reject them. The
/// checker's binary passes it in, so that the other tools need not be linked with Lua.
pub type LibraryCheck = fn(sources: &[Vec<u8>], has_server_alias: bool) -> Result<(), Vec<u8>>;

/// The SAMPLE ratio of the HOTKEYS sessions that redis-stat starts. Sessions have no owner, so this unusual ratio also
/// identifies those sessions, including one that an earlier process has left behind.
const STAT_HOTKEYS_RATIO: u64 = 13;
/// The DURATION of these sessions.
const STAT_HOTKEYS_SECONDS: u64 = 5;

/// Returns the output of `--version`. Scripts parse the first two words, which have the same form as in Redis.
fn version_line(program: &str, redis_version: &str) -> String {
    format!("{program} {redis_version} (Redstart {})\n", env!("CARGO_PKG_VERSION"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    CheckAof,
    CheckDump,
}

impl Tool {
    /// Returns the tool selected by the file name in the path `program`, if any.
    pub(crate) fn from_program_name(program: &OsStr) -> Option<Tool> {
        let name = Path::new(program).file_name()?.as_bytes();
        let is = |tool: &[u8]| name.windows(tool.len()).any(|part| part == tool);
        if is(b"redis-check-rdb") || is(b"redis-check-dump") {
            return Some(Tool::CheckDump);
        }
        is(b"redis-check-aof").then_some(Tool::CheckAof)
    }

    /// Runs the tool and returns the exit code. `version` is the version that it reports.
    pub fn run(self, argv: &[OsString], version: &str, check_libraries: LibraryCheck) -> i32 {
        let mut out = BufWriter::new(io::stdout().lock());
        let done = match self {
            Tool::CheckAof => check_aof::run(argv, version, check_libraries, &mut io::stdin().lock(), &mut out),
            Tool::CheckDump => check_dump::run(argv, version, check_libraries, &mut out),
        };
        match done.and_then(|code| out.flush().map(|()| code)) {
            Ok(code) => code,
            Err(error) if error.kind() == ErrorKind::BrokenPipe => 1,
            Err(error) => {
                eprintln!("Writing to standard output failed: {}", reason(&error));
                1
            }
        }
    }
}

/// Returns the tool and this process's arguments, if the program name selects a tool.
pub fn invoked_tool() -> Option<(Tool, Vec<OsString>)> {
    let argv: Vec<OsString> = std::env::args_os().collect();
    Tool::from_program_name(argv.first()?).map(|tool| (tool, argv))
}

/// Escapes ASCII control characters, so that bytes from a file are safe to print to a terminal.
fn escape_control(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            0..0x20 | 0x7f => text.extend_from_slice(format!("\\x{byte:02x}").as_bytes()),
            _ => text.push(byte),
        }
    }
    text
}

/// Like `escape_control`, but returns a `String`.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&escape_control(bytes)).into_owned()
}

/// Returns the name in a library's first line, which has the form `#!lua name=NAME`.
fn library_name(code: &[u8]) -> &[u8] {
    let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or(code);
    first_line.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name=")).unwrap_or(first_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_is_selected_by_program_name() {
        for (program, tool) in [
            ("/usr/bin/redis-check-rdb", Some(Tool::CheckDump)),
            ("redis-check-dump", Some(Tool::CheckDump)),
            ("./redis-check-rdb-7.0", Some(Tool::CheckDump)),
            ("/opt/redis-check-rdb/redis-server", None),
            ("src/redis-check-aof", Some(Tool::CheckAof)),
            ("redis-server", None),
            ("", None),
        ] {
            assert_eq!(Tool::from_program_name(OsStr::new(program)), tool, "{program}");
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("caf\u{e9} \x1b[2J'\\\n".as_bytes()), "caf\u{e9} \\x1b[2J'\\\\x0a");
    }
}
