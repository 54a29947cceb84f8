//! The command line of `--recover`, and the server that loads the data for it.
//!
//! Invariants: that server opens no port, takes no lock, and has no snapshot, AOF or log file.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::{StartupError, banner, files, open};
use crate::base::date::{self, DateError};
use crate::base::errors::reason;
use crate::base::units::parse_memory;
use crate::config::parse::{self, Loader};
use crate::config::{Config, Mode, finding};
use crate::server::persistence::aof::recover::{ScannedAof, Until};
use crate::server::runtime::version::REDIS_VERSION;
use crate::sys::clock::{self, Clock};
use crate::sys::files::may_create;
use crate::sys::free_memory::free_memory;
use crate::sys::log::{self as server_log, LogOptions};
use crate::sys::{fork, kernel};

const USAGE: &str = "\
Usage: redis-server --recover AOF_DIRECTORY [--until POINT --output FILE] [options]

Without --until, lists the covered periods and the flushes. The input is only read, and its server may be running.

  --until last-flush    just before the last FLUSHALL or FLUSHDB; flush-NUMBER selects another one
  --until TIME          the start of that second: 1767225600, 14:30, '2026-01-01 14:30:05', 2026-01-01T14:30+08:00
  --until end           after the last write
  --output FILE         the new snapshot, for redis-cli --restore-from
  --config FILE         the server's configuration, for renamed commands, compression and the defaults of modules
  --period NUMBER       the period to use if the clock was set back, so that TIME occurred twice
  --max-memory SIZE     the memory to use at most; by default three quarters of the free memory";

/// Enough for nearly every server, so that `--config` is not needed. Unused databases cost nothing.
const MIN_DATABASES: u32 = 1 << 16;

#[derive(Default)]
struct RecoverArgs {
    input: PathBuf,
    until: Option<Until>,
    output: Option<PathBuf>,
    config: Option<PathBuf>,
    max_memory: Option<u64>,
}

fn parse_args(args: &[OsString]) -> Result<RecoverArgs, StartupError> {
    let (input, options) =
        args.split_first().filter(|(input, _)| !input.as_encoded_bytes().starts_with(b"-")).ok_or(USAGE)?;
    let mut parsed = RecoverArgs { input: input.into(), ..RecoverArgs::default() };
    let mut wanted_period = None;
    for option in options.chunks(2) {
        let name = option[0].to_string_lossy();
        let unexpected = || format!("Unknown option, or no value: '{name}'\n\n{USAGE}");
        let value = option.get(1).filter(|value| !value.is_empty()).ok_or_else(unexpected)?;
        let text = value.to_string_lossy();
        let invalid = || format!("Invalid value for {name}: '{text}'");
        match &*name {
            "--until" => parsed.until = Some(parse_until(&text)?),
            "--output" => parsed.output = Some(value.into()),
            "--config" => parsed.config = Some(value.into()),
            "--period" => wanted_period = Some(positive_number(&text).ok_or_else(invalid)?),
            "--max-memory" => parsed.max_memory = Some(parse_memory(text.as_bytes()).ok_or_else(invalid)?),
            _ => return Err(unexpected()),
        }
    }
    if let Some(Until::Time { period, .. }) = &mut parsed.until {
        *period = wanted_period;
    } else if wanted_period.is_some() {
        return Err("--period needs --until with a time.".to_owned());
    }
    if parsed.until.is_some() != parsed.output.is_some() {
        return Err("--until and --output must be used together.".to_owned());
    }
    Ok(parsed)
}

fn positive_number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|number| *number > 0)
}

fn parse_until(text: &str) -> Result<Until, StartupError> {
    if let Some(number) = text.strip_prefix("flush-").and_then(positive_number) {
        return Ok(Until::Flush(number));
    }
    match text {
        "last-flush" => Ok(Until::LastFlush),
        "end" => Ok(Until::End),
        _ => match date::parse(text, clock::wall_us() / 1_000_000, server_log::local_offset) {
            Ok(time) => Ok(Until::Time { time, period: None }),
            Err(DateError::Invalid) => Err(format!("Invalid value for --until: '{text}'\n\n{USAGE}")),
            Err(DateError::NeedsOffset) => {
                Err(format!("Daylight saving time skips or repeats '{text}'. Add the UTC offset, such as +01:00."))
            }
        },
    }
}

/// Returns the configuration in `file`, or the default one, without the settings that affect more than the data.
fn offline_config(file: Option<&Path>) -> Result<Config, StartupError> {
    let mut loader = Loader::new(Mode::Server).with_available_memory(kernel::available_memory());
    let name = file.map(|path| path.display().to_string()).unwrap_or_default();
    if let Some(path) = file {
        let text = std::fs::read(path).map_err(|error| files::unreadable_config_error(&name, &error))?;
        parse::parse_lines(&text, &name, &mut loader, &mut files::read_include);
    }
    let mut loaded = loader.finish();
    banner::load_modules(&mut loaded);
    if finding::is_fatal(&loaded.findings) {
        return Err(finding::fatal_text(&loaded.findings, &name, REDIS_VERSION));
    }
    Ok(Config {
        // With save points, replaying a FLUSHALL would overwrite the server's snapshot.
        save: Default::default(),
        appendonly: false,
        logfile: String::new(),
        syslog_enabled: false,
        replicaof: None,
        cluster_enabled: false,
        tls_port: 0,
        tls_cluster: false,
        tls_replication: false,
        maxmemory: 0,
        watchdog_period: 0,
        databases: loaded.config.databases.max(MIN_DATABASES),
        ..loaded.config
    })
}

/// Runs `--recover`, which is `argv[1]`.
pub fn recover(argv: &[OsString]) -> Result<(), StartupError> {
    let args = parse_args(&argv[2..])?;
    let config = offline_config(args.config.as_deref())?;
    server_log::init(LogOptions::default()).map_err(|error| reason(&error))?;
    let (Some(until), Some(output)) = (args.until, args.output) else {
        return ScannedAof::scan(&args.input, &config, None).map(|aof| aof.print_listing());
    };
    if output.symlink_metadata().is_ok() {
        return Err(format!("{} exists already. Choose another name for --output.", output.display()));
    }
    may_create(&output).map_err(|error| format!("Can't create {}: {}", output.display(), reason(&error)))?;
    let mut srv = open::build(argv, config, None, Clock::new(), Mode::Server)?;
    // If memory runs out despite the limit, the kernel should kill this process and not the server. This is optional.
    let _ = fork::set_oom_score_adj(1000);
    let aof = ScannedAof::scan(&args.input, &srv.config, Some(until))?;
    let memory_limit = args.max_memory.or(free_memory().map(|free| free / 4 * 3));
    let memory_limit = memory_limit.ok_or("Can't determine the free memory. Pass --max-memory.")?;
    let recovered = aof.recover(&mut srv, until, memory_limit, &output);
    srv.release_for_exit();
    recovered
}
