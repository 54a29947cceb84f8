//! The command line of `--recover`, and the server that loads the data for it.
//!
//! Invariants: that server opens no port, takes no lock, and has no snapshot, AOF or log file.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use redstart_base::date::{self, DateError};
use redstart_base::errors::reason;
use redstart_base::units::parse_memory;
use redstart_os::sys::clock::{self, Clock};
use redstart_os::sys::files::may_create;
use redstart_os::sys::log::{self as server_log, LogOptions};
use redstart_os::sys::{fork, kernel};
use redstart_store::config::parse::{self, Loader};
use redstart_store::config::{Config, Mode, finding};

use super::{StartupError, banner, files, open};
use crate::persistence::aof::recover::{AofFiles, ChangesFormat, ChangesOptions, Point, local_zone};
use crate::runtime::version::REDIS_VERSION;

const USAGE: &str = "\
Usage: redis-server --recover AOF [--until POINT --output FILE] [options]
       redis-server --recover AOF --changes [--from POINT] [--until POINT] [--pattern PATTERN] [--count | --pipe]

AOF is an AOF directory or a single-file AOF. It is only read, and its server may be running.
Without options, lists the covered periods, the flushes and the full syncs.

  --until last-flush    just before the last FLUSHALL or FLUSHDB; flush-NUMBER and sync-NUMBER select a listed event
  --until TIME          the start of that second: 1767225600, 14:30, '2026-01-01 14:30:05 +08:00', '5 minutes ago'
  --until end           after the last write
  --output FILE         the new snapshot, for redis-cli --restore-from
  --config FILE         the server's configuration, for renamed commands, compression and the defaults of modules
  --period NUMBER       the listed period to use, if TIME occurred twice or the node was out of contact
  --max-memory SIZE     the memory to use at most; by default three quarters of the free memory

  --changes             print the writes with their time and database
  --from POINT          begin at that second, or just after that flush or full sync
  --pattern PATTERN     only the commands and transactions with a matching key
  --count               count the writes per second and command
  --pipe                print the writes as requests, for redis-cli --pipe";

/// Enough for nearly every server, so that `--config` is not needed. Unused databases cost nothing.
const MIN_DATABASES: u32 = 1 << 16;

#[derive(Default)]
struct RecoverArgs {
    input: PathBuf,
    from: Option<Point>,
    until: Option<Point>,
    period: Option<usize>,
    output: Option<PathBuf>,
    config: Option<PathBuf>,
    max_memory: Option<u64>,
    prints_changes: bool,
    pattern: Option<Vec<u8>>,
    format: Option<ChangesFormat>,
}

impl RecoverArgs {
    fn parse(args: &[OsString]) -> Result<RecoverArgs, StartupError> {
        let (input, options) =
            args.split_first().filter(|(input, _)| !input.as_encoded_bytes().starts_with(b"-")).ok_or(USAGE)?;
        let mut parsed = RecoverArgs { input: input.into(), ..RecoverArgs::default() };
        let mut options = options.iter();
        while let Some(name) = options.next() {
            match &*name.to_string_lossy() {
                "--changes" => parsed.prints_changes = true,
                "--count" | "--pipe" if parsed.format.is_some() => {
                    return Err("Use either --count or --pipe.".to_owned());
                }
                "--count" => parsed.format = Some(ChangesFormat::Counts),
                "--pipe" => parsed.format = Some(ChangesFormat::Resp),
                name => parsed.set_option(name, options.next())?,
            }
        }
        parsed.check()?;
        for point in [&mut parsed.from, &mut parsed.until] {
            if let Some(Point::Time { period, .. }) = point {
                *period = parsed.period;
            }
        }
        Ok(parsed)
    }

    fn set_option(&mut self, name: &str, value: Option<&OsString>) -> Result<(), StartupError> {
        let unexpected = || format!("Unknown option, or no value: '{name}'\n\n{USAGE}");
        let value = value.filter(|value| !value.is_empty()).ok_or_else(unexpected)?;
        let text = value.to_string_lossy();
        let invalid = || format!("Invalid value for {name}: '{text}'");
        match name {
            "--from" => self.from = Some(parse_point(name, &text)?),
            "--until" => self.until = Some(parse_point(name, &text)?),
            "--output" => self.output = Some(value.into()),
            "--config" => self.config = Some(value.into()),
            "--pattern" if self.pattern.is_some() => return Err("--changes takes one pattern.".to_owned()),
            "--pattern" => self.pattern = Some(value.as_encoded_bytes().to_vec()),
            "--period" => self.period = Some(positive_number(&text).ok_or_else(invalid)?),
            "--max-memory" => self.max_memory = Some(parse_memory(text.as_bytes()).ok_or_else(invalid)?),
            _ => return Err(unexpected()),
        }
        Ok(())
    }

    /// Fails for options that do not go together.
    fn check(&self) -> Result<(), &'static str> {
        let has_time = [self.from, self.until].iter().any(|point| matches!(point, Some(Point::Time { .. })));
        let has_changes_option = self.from.is_some() || self.pattern.is_some() || self.format.is_some();
        if self.period.is_some() && !has_time {
            Err("--period needs --until or --from with a time.")
        } else if self.prints_changes && self.output.is_some() {
            Err("--changes prints to standard output, and takes no --output.")
        } else if !self.prints_changes && has_changes_option {
            Err("--from, --pattern, --count and --pipe need --changes.")
        } else if !self.prints_changes && self.until.is_some() != self.output.is_some() {
            Err("--until and --output must be used together.")
        } else if self.format == Some(ChangesFormat::Resp) && io::stdout().is_terminal() {
            Err("--pipe prints binary data. Redirect it to a file or a program.")
        } else {
            Ok(())
        }
    }
}

fn positive_number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|number| *number > 0)
}

/// Parses the value of the option `name`.
pub(super) fn parse_point(name: &str, text: &str) -> Result<Point, StartupError> {
    let number_after = |prefix: &str| text.strip_prefix(prefix).and_then(positive_number);
    if let Some(point) = number_after("flush-").map(Point::Flush).or(number_after("sync-").map(Point::Sync)) {
        return Ok(point);
    }
    match text {
        "last-flush" => Ok(Point::LastFlush),
        "end" => Ok(Point::End),
        _ => match date::parse(text, clock::wall_us() / 1_000_000, &local_zone()) {
            Ok(time) => Ok(Point::Time { time, period: None }),
            Err(DateError::Invalid) => Err(format!("Invalid value for {name}: '{text}'\n\n{USAGE}")),
            Err(DateError::NeedsOffset) => {
                Err(format!("Daylight saving time skips or repeats '{text}'. Add the UTC offset, such as +01:00."))
            }
            Err(DateError::NoLocalZone) => Err(format!(
                "TZ names no known time zone. Add the UTC offset to '{text}', such as +08:00. Or set TZ to a name \
                     such as Europe/Berlin, without the prefix 'posix/' or 'right/'."
            )),
            Err(DateError::UnknownZone) => {
                Err(format!("The zone in '{text}' is not this machine's. Replace it with its offset, such as +08:00."))
            }
        },
    }
}

/// Returns the configuration in `file`, or the default one, without the settings that affect more than the data.
/// The lines of `overrides` follow those of the file.
pub(super) fn offline_config(file: Option<&Path>, overrides: &str) -> Result<Config, StartupError> {
    let mut loader = Loader::new(Mode::Server).with_available_memory(kernel::available_memory());
    let name = file.map(|path| path.display().to_string()).unwrap_or_default();
    if let Some(path) = file {
        let text = std::fs::read(path).map_err(|error| files::unreadable_config_error(&name, &error))?;
        parse::parse_lines(&text, &name, &mut loader, &mut files::read_include);
    }
    parse::parse_lines(overrides.as_bytes(), "CONFIG GET", &mut loader, &mut files::read_include);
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
    if argv[2..] == ["--undo-worker"] {
        return super::undo::run(argv);
    }
    let args = RecoverArgs::parse(&argv[2..])?;
    let config = offline_config(args.config.as_deref(), "")?;
    if args.prints_changes {
        let options = ChangesOptions {
            from: args.from,
            until: args.until.unwrap_or(Point::End),
            pattern: args.pattern,
            format: args.format.unwrap_or_default(),
        };
        let registry = open::build_registry(&config, Mode::Server)?;
        return AofFiles::open(&args.input)?.print_changes(&config, &registry, &options);
    }
    server_log::init(LogOptions::default()).map_err(|error| reason(&error))?;
    let (Some(until), Some(output)) = (args.until, args.output) else {
        return AofFiles::open(&args.input).map(|aof| aof.print_listing(&config));
    };
    if output.symlink_metadata().is_ok() {
        return Err(format!("{} exists already. Choose another name for --output.", output.display()));
    }
    may_create(&output).map_err(|error| format!("Can't create {}: {}", output.display(), reason(&error)))?;
    let mut srv = open::build(argv, config, None, Clock::new(), Mode::Server)?;
    // If memory runs out despite the limit, the kernel should kill this process and not the server. This is optional.
    let _ = fork::set_oom_score_adj(1000);
    let aof = AofFiles::open(&args.input)?;
    let memory_limit = args.max_memory.or(kernel::free_memory().map(|free| free / 4 * 3));
    let memory_limit = memory_limit.ok_or("Can't determine the free memory. Pass --max-memory.")?;
    let recovered = aof.recover(&mut srv, until, memory_limit, &output);
    srv.release_for_exit();
    recovered
}
