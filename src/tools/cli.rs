//! redis-cli, the command-line client.
//!
//! Parses the arguments, runs the selected mode and returns its exit code. The modes are implemented in `cli/`.
//!
//! Invariants: the server and Lua are not linked in, and no message contains a password.
//!
//! Counterpart in C Redis: `redis-cli.c`, whose messages and exit codes are reproduced.

mod client;
mod clocks;
pub(super) mod cluster;
mod compare;
mod completion;
mod debugger;
mod definitions;
mod deployment;
mod format;
pub mod help;
mod history;
mod hotkeys;
mod keynames;
mod keys;
mod keystats;
mod latency;
mod lines;
mod load;
mod migrate;
mod options;
mod pager;
mod peek;
mod pipe;
mod preferences;
mod pretty;
mod progress;
mod prompt;
mod pubsub;
mod repl;
mod replica;
pub(super) mod reply;
mod restore;
mod server_commands;
mod snapshot;
mod source_options;
mod stdio;
mod terminal;
mod transfer;
mod undo;

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind, IsTerminal, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use client::{Client, ConnectionError};
use options::{EarlyExit, Mode, Options, unquoted};
use repl::Repl;
use stdio::eprint_line;

use redstart_base::errors::reason;
use redstart_base::escape::{self, Charset};
use redstart_base::text_file;

/// A fatal error. The program prints `text` to standard error, unless it is empty, and exits with code 1 (with
/// `--compare`, 2).
pub(crate) struct CliError {
    text: String,
}

impl CliError {
    fn new(text: impl Into<String>) -> CliError {
        CliError { text: text.into() }
    }
}

impl From<io::Error> for CliError {
    /// Converts a failed write to standard output. A broken pipe exits without a message.
    fn from(error: io::Error) -> CliError {
        CliError::new(match error.kind() {
            ErrorKind::BrokenPipe => String::new(),
            _ => format!("Writing to standard output failed: {}", reason(&error)),
        })
    }
}

impl From<ConnectionError> for CliError {
    fn from(ConnectionError(text): ConnectionError) -> CliError {
        CliError::new(format!("Error: {text}"))
    }
}

/// Runs redis-cli and returns its exit code.
pub fn main(argv: &[OsString], version: &str) -> i32 {
    let argv: Vec<Vec<u8>> = argv.iter().skip(1).map(|arg| arg.clone().into_vec()).collect();
    // For tests, FAKETTY makes a pipe count as a terminal.
    let terminal = io::stdout().is_terminal() || env::var_os("FAKETTY").is_some();
    let password = env_var("AUTH").map(OsStringExt::into_vec);
    let mut options = Options::new(terminal, password);
    if io::stdout().is_terminal() && redstart_os::sys::terminal::is_utf8() {
        options.style.charset = Charset::Utf8;
    }
    version.clone_into(&mut options.version);
    options.cluster.yes = env_var("CLUSTER_YES").is_some_and(|value| value == "1");
    options.source.server.login.password = env_var("SOURCE_AUTH").map(OsStringExt::into_vec);
    // With `--compare`, the exit code 1 means that the data differs, so even a usage error needs another code.
    let is_comparison = |options: &Options| options.mode == Mode::Compare;
    let parsed = options.parse(&argv);
    let compares = parsed.as_ref().map_or_else(|_| argv.iter().any(|arg| arg == b"--compare"), is_comparison);
    let done = match parsed {
        Ok(options) => run(options),
        Err(EarlyExit::Usage) => print_text(&include_str!("cli/usage.txt").replace("VERSION", version)),
        Err(EarlyExit::Version) => print_text(&super::version_line("redis-cli", version)),
        Err(EarlyExit::RedisVersion) => print_text(&format!("redis-cli {version}\n")),
        Err(EarlyExit::Error(text)) => Err(CliError::new(text)),
    };
    done.unwrap_or_else(|CliError { text }| {
        if !text.is_empty() {
            eprint_line(text);
        }
        if compares { compare::CANNOT_COMPARE } else { 1 }
    })
}

/// Returns the environment variable `REDISCLI_<name>`, or else `VALKEYCLI_<name>`.
fn env_var(name: &str) -> Option<OsString> {
    ["REDISCLI_", "VALKEYCLI_"].iter().find_map(|program| env::var_os([program, name].concat()))
}

/// Returns the path in the environment variable `name`, or `default_name` in the home directory. An empty variable
/// disables the file.
fn dotfile_path(name: &str, default_name: &str) -> Option<PathBuf> {
    match env_var(name) {
        Some(path) => Some(PathBuf::from(path)).filter(|path| !path.as_os_str().is_empty()),
        None => env::var_os("HOME").filter(|home| !home.is_empty()).map(|home| PathBuf::from(home).join(default_name)),
    }
}

fn print_text(text: &str) -> Result<i32, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

fn run(mut options: Options) -> Result<i32, CliError> {
    if options.warn_about_password {
        eprint_line(
            "Warning: Using a password with '-a' or '-u' option on the command line interface may not be safe.",
        );
    }
    if options.ask_password {
        options.server.login.password = Some(ask_password("Please input password: ")?);
    }
    if options.source.ask_password {
        options.source.server.login.password = Some(ask_password("Please input the password of the source: ")?);
    }
    match options.mode {
        Mode::Compare | Mode::Migrate => source_options::prepare(&mut options)?,
        _ => options.server.tls.install().map_err(CliError::new)?,
    }
    match &options.mode {
        Mode::Compare => compare::run(&options),
        Mode::Migrate => migrate::run(&options),
        Mode::Restore(files) => restore::run(&options, files),
        Mode::Undo => undo::run(&options),
        Mode::Command if options.args.is_empty() => lines::run(&options),
        Mode::Command => run_command(&options),
        Mode::Replica => replica::run(&options),
        Mode::Eval(file) => match options.debugging {
            Some(how) => debugger::run(&options, file, how),
            None => {
                let command = eval_command(&options, file)?;
                Repl::new(&options, false).command(&command, options.repeat).map(|is_done| i32::from(!is_done))
            }
        },
        Mode::Cluster(words) => cluster::run(&options, words),
        Mode::Scan => keys::scan(&options),
        Mode::BigKeys => keys::find_big_keys(&options, None),
        Mode::MemoryKeys(samples) => keys::find_big_keys(&options, Some(*samples)),
        Mode::HotKeys => hotkeys::run(&options),
        Mode::KeyStats(samples) => keystats::run(&options, *samples),
        Mode::Pipe => pipe::run(&options),
        Mode::Snapshot { file, functions } => snapshot::run(&options, file, *functions),
        Mode::Stat => load::stat(&options),
        Mode::LruTest(keys) => load::lru_test(&options, *keys),
        Mode::Latency => latency::run(&options, false),
        Mode::LatencyHistory => latency::run(&options, true),
        Mode::LatencySpectrum => latency::spectrum(&options),
        Mode::IntrinsicLatency(seconds) => latency::intrinsic(*seconds),
    }
}

/// Runs the command given in the arguments.
fn run_command(options: &Options) -> Result<i32, CliError> {
    let mut args = options.args.clone();
    if options.quoted_input {
        let Some(plain) = args.iter().map(|arg| unquoted(arg)).collect() else {
            writeln!(io::stdout(), "Invalid quoted string")?;
            return Ok(1);
        };
        args = plain;
    }
    apply_stdin_arg(options, &mut args)?;
    let is_done = Repl::new(options, false).command(&args, options.repeat)?;
    Ok(i32::from(!is_done))
}

/// Implements `-x` and `-X`, which use standard input as an argument.
fn apply_stdin_arg(options: &Options, args: &mut Vec<Vec<u8>>) -> Result<(), CliError> {
    if options.last_from_stdin {
        args.push(read_stdin()?);
    } else if let Some(tag) = &options.tag_from_stdin {
        let tagged_arg = args.iter_mut().find(|arg| *arg == tag);
        *tagged_arg.ok_or_else(|| CliError::new("Using -X option but stdin tag not match."))? = read_stdin()?;
    }
    Ok(())
}

/// Builds the EVAL command for a script file. A lone comma separates the keys from the other arguments.
fn eval_command(options: &Options, file: &[u8]) -> Result<Vec<Vec<u8>>, CliError> {
    let script = fs::read(OsStr::from_bytes(file)).map_err(|error| {
        CliError::new(format!("Can't open file '{}': {}", String::from_utf8_lossy(file), reason(&error)))
    })?;
    let script = utf8_text(&script, &String::from_utf8_lossy(file))?.to_vec();
    let mut args = options.args.clone();
    let comma = args.iter().position(|arg| arg == b",");
    let keys = comma.unwrap_or(args.len());
    if let Some(comma) = comma {
        args.remove(comma);
    }
    args.splice(0..0, [b"EVAL".to_vec(), script, keys.to_string().into_bytes()]);
    Ok(args)
}

/// Strips the byte order mark from `text`, the start of a file of commands. Returns an error if the file is UTF-16.
fn utf8_text<'a>(text: &'a [u8], name: &str) -> Result<&'a [u8], CliError> {
    if text_file::is_utf16(text) {
        return Err(CliError::new(format!("Error reading {name}: {}.", text_file::UTF16_ERROR)));
    }
    Ok(text_file::strip_bom(text))
}

/// Opens a connection, for modes that cannot run without one.
fn connect(options: &Options) -> Result<Client, CliError> {
    let mut client = Client::new(options.server.clone(), options.protocol);
    client.open().map_err(CliError::new)?;
    Ok(client)
}

fn read_stdin() -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    io::stdin()
        .read_to_end(&mut bytes)
        .map_err(|error| CliError::new(format!("Error reading from stdin: {}", reason(&error))))?;
    Ok(bytes)
}

/// Reads a password from standard input, with echo disabled on a terminal.
fn ask_password(question: &str) -> Result<Vec<u8>, CliError> {
    let (input, mut line) = (io::stdin(), String::new());
    let hidden = terminal::disable_echo(&input);
    let asked = hidden.as_ref().map_or(Ok(()), |hidden| hidden.prompt(question));
    let read = asked.and_then(|()| input.read_line(&mut line));
    if hidden.is_some() {
        eprint_line("");
    }
    read.map_err(|error| CliError::new(format!("Error reading from stdin: {}", reason(&error))))?;
    Ok(line.trim_end_matches(['\r', '\n']).as_bytes().to_vec())
}
