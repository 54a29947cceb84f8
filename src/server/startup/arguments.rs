//! Selects the startup mode from the command line.
//!
//! Handles the options that are not configuration (`--version`, `--help`, `--check-config`), and detects sentinel mode
//! from the program name or `--sentinel`. The names of the tools are dispatched before this module runs.
//!
//! Counterpart in C Redis: the first part of `main`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use redstart_base::num;
use redstart_store::config::Mode;
use redstart_store::config::arguments::{CommandLine, command_line};

use super::container::with_container_settings;
use crate::runtime::version;

pub enum StartupMode {
    Serve(CommandLine, Mode),
    Print { text: String, code: i32 },
    UsageError(String),
    CheckConfig { file: PathBuf, fix: bool, mode: Mode },
    TestMemory { megabytes: usize },
    CheckSystem,
    Recover,
}

const USAGE: &str = "\
Usage: redis-server [/path/to/redis.conf] [options] [-]
       redis-server - (read the configuration from standard input)
       redis-server --check-config /path/to/redis.conf [--fix]
       redis-server --recover /path/to/appendonlydir [--until last-flush|TIME --output FILE | --changes]
       redis-server --test-memory <megabytes>
       redis-server --check-system
       redis-server /path/to/sentinel.conf --sentinel (or redis-sentinel /path/to/sentinel.conf)
       redis-server -v or --version
       redis-server -h or --help

Every directive of redis.conf is an option: --port 7777 --save '' --loglevel verbose

Examples:
       redis-server                                  (the defaults)
       redis-server /etc/redis/6379.conf
       redis-server --port 7777
       echo 'maxmemory 128mb' | redis-server -
       redis-server /etc/redis/6379.conf --loglevel verbose -
";

pub fn parse(argv: &[OsString]) -> StartupMode {
    let program = argv.first().and_then(|a| Path::new(a).file_name()).unwrap_or_default().to_string_lossy();
    let args: Vec<&[u8]> = argv.iter().skip(1).map(|a| a.as_bytes()).collect();
    let is_sentinel = program.contains("redis-sentinel") || args.contains(&b"--sentinel".as_slice());
    let mode = if is_sentinel { Mode::Sentinel } else { Mode::Server };
    match args.as_slice() {
        [b"-v" | b"--version", ..] => StartupMode::Print { text: version::line(), code: 0 },
        [b"-h" | b"--help", ..] => StartupMode::Print { text: USAGE.to_owned(), code: 1 },
        [b"--check-config", rest @ ..] => check_config(rest, mode),
        [b"--test-memory", rest @ ..] => test_memory(rest),
        [b"--recover", ..] => StartupMode::Recover,
        [b"--check-system"] => StartupMode::CheckSystem,
        _ if is_sentinel => StartupMode::Serve(command_line(&args), mode),
        _ => StartupMode::Serve(command_line(&with_container_settings(&args)), mode),
    }
}

fn test_memory(rest: &[&[u8]]) -> StartupMode {
    let megabytes = rest.first().filter(|_| rest.len() == 1).and_then(|word| num::parse_i64(word));
    match megabytes.and_then(|megabytes| usize::try_from(megabytes).ok()).filter(|megabytes| *megabytes > 0) {
        Some(megabytes) => StartupMode::TestMemory { megabytes },
        None => StartupMode::UsageError("Usage: redis-server --test-memory <megabytes>".to_owned()),
    }
}

fn check_config(rest: &[&[u8]], mode: Mode) -> StartupMode {
    let path = |name: &[u8]| PathBuf::from(OsStr::from_bytes(name));
    let rest: Vec<&[u8]> = rest.iter().copied().filter(|word| *word != b"--sentinel").collect();
    match rest.as_slice() {
        [file] => StartupMode::CheckConfig { file: path(file), fix: false, mode },
        [file, b"--fix"] | [b"--fix", file] => StartupMode::CheckConfig { file: path(file), fix: true, mode },
        _ => StartupMode::UsageError("Usage: redis-server --check-config /path/to/redis.conf [--fix]".to_owned()),
    }
}
