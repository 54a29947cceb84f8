//! redis-stat: monitors the activity, latency and health of servers.
//!
//! This file selects the mode from the arguments and determines the exit code. Each mode has its own module in `stat/`.
//!
//! Invariants: the program never modifies the data or configuration of a server, and it keeps running when a server
//! goes down, hangs or restarts. The exit codes are those of `Status`, and 3 for a usage error. No message
//! contains a password.
//!
//! Counterpart in C Redis: none. Two earlier programs had this name, and their command lines work here.

mod backlog;
mod bars;
mod check;
mod dashboard;
mod doctor;
mod durations;
mod fleet;
mod formats;
mod http;
mod keys;
mod lag;
mod latency;
mod memory;
mod metrics;
mod options;
mod own_calls;
mod printable;
mod prometheus;
mod sample;
mod sentinel;
mod serve;
mod slowness;
mod stalls;
mod table;
pub(crate) mod verdicts;
mod web;

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use check::{Check, Limit, Status};
use dashboard::Dashboard;
use fleet::{Fleet, Member};
use metrics::{METRICS, SamplePair, Value, format_short};
use options::{EarlyExit, Mode, Options, Output, USAGE};
use redstart_base::errors::reason;
use redstart_os::sys::clock::wall_us;
use redstart_os::sys::log::local_offset;
use redstart_os::sys::terminal;
use redstart_store::metrics::info;
use sample::SampleOptions;
use sentinel::Sentinels;
use table::{Screen, Table, pair};
use verdicts::{Level, current_problems};

use super::connection::Server;
use super::printable;

pub(crate) use options::takes_value;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for one round of sampling.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// The exit code of a usage error: UNKNOWN in Nagios' convention.
const EXIT_USAGE: i32 = 3;

/// An early exit, with a message for standard error and the exit code.
pub(crate) struct ExitError {
    text: String,
    code: i32,
}

impl From<String> for ExitError {
    fn from(text: String) -> ExitError {
        ExitError { text, code: 2 }
    }
}

impl From<io::Error> for ExitError {
    /// Converts a failed write to standard output. A broken pipe exits silently with code 0.
    fn from(error: io::Error) -> ExitError {
        match error.kind() {
            ErrorKind::BrokenPipe => ExitError { text: String::new(), code: 0 },
            _ => format!("Writing to standard output failed: {}", reason(&error)).into(),
        }
    }
}

/// Runs the program; returns its exit code.
pub fn main(argv: &[OsString], version: &str) -> i32 {
    let argv: Vec<Vec<u8>> = argv.iter().skip(1).map(|arg| arg.clone().into_vec()).collect();
    let password = std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
    let mut out = io::stdout().lock();
    let done = match Options::parse(&argv, password) {
        Ok(options) => resolve_servers(options).and_then(|options| run(&options, &mut out)),
        Err(EarlyExit::Usage) => print_text(USAGE, &mut out),
        Err(EarlyExit::Version) => print_text(&super::version_line("redis-stat", version), &mut out),
        Err(EarlyExit::Columns) => print_text(&columns(), &mut out),
        Err(EarlyExit::Invalid(text)) => Err(ExitError { text, code: EXIT_USAGE }),
    };
    done.unwrap_or_else(|ExitError { text, code }| {
        if !text.is_empty() {
            eprintln!("{text}");
        }
        code
    })
}

/// Sets up TLS and, with `--sentinel`, replaces the server list with the servers that the sentinels report.
fn resolve_servers(mut options: Options) -> Result<Options, ExitError> {
    let mut endpoints = options.servers.iter().chain(options.sentinels.iter().flat_map(|all| &all.servers));
    if let Some(server) = endpoints.find(|server| server.tls.enabled) {
        server.tls.install()?;
    }
    if let Some(sentinels) = &options.sentinels {
        options.servers = sentinels.discover()?;
    }
    Ok(options)
}

fn print_text(text: &str, out: &mut dyn Write) -> Result<i32, ExitError> {
    out.write_all(text.as_bytes())?;
    Ok(0)
}

/// Returns the output of `--columns`.
fn columns() -> String {
    let line = |metric: &metrics::Metric| format!("{:<8} {:<22} {}\n", metric.column, metric.key, metric.help);
    let head = format!("{:<8} {:<22} {}\n", "column", "in JSON", "meaning");
    head + &METRICS.iter().map(line).collect::<String>()
}

fn run(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    match options.mode {
        _ if !options.checks.is_empty() => checks(options, out),
        Mode::Table | Mode::Overview => watch(options, out),
        Mode::Latency => latency::run(options, out),
        Mode::Doctor => doctor::run(options, out),
        Mode::Keys | Mode::SizesOnDisk => keys::run(options, out),
    }
}

fn screen(options: &Options) -> Screen {
    let output = io::stdout();
    let setting = |name| std::env::var(name).unwrap_or_default();
    let is_utf8 = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().map(setting).find(|text| !text.is_empty());
    let is_utf8 = is_utf8.is_some_and(|text| text.to_ascii_lowercase().replace('-', "").ends_with("utf8"));
    Screen {
        columns: setting("COLUMNS").parse().ok().or_else(|| terminal::columns(&output)).unwrap_or(80).max(40),
        lines: 20,
        unicode: options.unicode.unwrap_or(is_utf8),
        colour: options.colour && output.is_terminal() && std::env::var_os("NO_COLOR").is_none(),
    }
}

fn fleet(options: &Options) -> Fleet {
    let wants = SampleOptions {
        for_page: options.has_page(),
        stalls: options.has_page() || options.mode == Mode::Doctor,
        details: options.listen.is_some() || options.output == Output::Prometheus,
    };
    let mut fleet = Fleet::new(options.servers.clone(), options.cluster, wants);
    fleet.discovered = options.sentinels.as_ref().map(Sentinels::follow);
    fleet
}

/// Returns the servers from the command line and, with `--cluster`, all nodes that they know.
fn servers(options: &Options) -> Vec<Server> {
    if !options.cluster {
        return options.servers.clone();
    }
    let mut fleet = fleet(options);
    fleet.poll(POLL_TIMEOUT);
    fleet.members.into_iter().map(|member| member.server).collect()
}

/// Returns the local time of day as `HH:MM:SS`.
fn time_of_day() -> String {
    let seconds = wall_us().div_euclid(1_000_000);
    let second = (seconds + local_offset(seconds)).rem_euclid(86_400);
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

/// Samples the servers at each interval and prints the results.
fn watch(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    let interval = options.interval.unwrap_or(DEFAULT_INTERVAL);
    let mut file = options.csv.as_deref().map(|path| csv_file(path, options.verbose)).transpose()?;
    let (mut fleet, mut has_answered) = (fleet(options), false);
    fleet.poll(POLL_TIMEOUT);
    let mut dashboard = options.has_page().then(|| Dashboard::new(options, interval));
    let mut web = options.listen.as_ref().map(|listen| serve::start(listen, options)).transpose()?;
    serve::publish(&mut web, &mut dashboard, &fleet)?;
    let mut table = Table::new(screen(options), options.verbose, options.mode == Mode::Overview);
    // When serving HTTP without a terminal, the program runs as a service and the table is not printed.
    let is_shown = options.output == Output::Table && (web.is_none() || io::stdout().is_terminal());
    match options.output {
        Output::Table if is_shown => table.print_summary(&fleet, out)?,
        Output::Csv => out.write_all(formats::csv_header(options.verbose).as_bytes())?,
        Output::Prometheus => {
            print_text(&prometheus::render_fleet(&fleet), out)?;
            return Ok(if fleet.members.iter().any(|member| member.current().is_some()) { 0 } else { 2 });
        }
        Output::Table | Output::Json => {}
    }
    let (mut next, mut printed) = (Instant::now(), 0);
    loop {
        out.flush()?;
        next = fleet.next_round(next, interval);
        thread::sleep(next.saturating_duration_since(Instant::now()));
        fleet.poll(POLL_TIMEOUT);
        serve::publish(&mut web, &mut dashboard, &fleet)?;
        has_answered |= fleet.members.iter().any(|member| member.current().is_some());
        let (time, seconds) = (time_of_day(), wall_us() as f64 / 1e6);
        if is_shown {
            table.screen = screen(options);
            table.rows(&fleet, &time, out)?;
        }
        for member in &fleet.members {
            let row = formats::csv_row(member, &time, options.verbose);
            if let Some((file, name)) = &mut file {
                file.write_all(row.as_bytes()).map_err(|error| format!("{name}: {}", reason(&error)))?;
            }
            match options.output {
                Output::Csv => out.write_all(row.as_bytes())?,
                Output::Json => writeln!(out, "{}", formats::json(member, seconds))?,
                Output::Table | Output::Prometheus => {}
            }
        }
        printed += 1;
        if options.count.is_some_and(|count| printed >= count) {
            out.flush()?;
            return Ok(if has_answered { 0 } else { 2 });
        }
    }
}

/// Creates or truncates the file of `--csv=FILE`, writes the header, and returns the file with its name for messages.
fn csv_file(path: &Path, verbose: bool) -> Result<(File, String), ExitError> {
    let name = path.display().to_string();
    let failed = |error: io::Error| ExitError::from(format!("{name}: {}", reason(&error)));
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o644).open(path);
    let mut file = opened.map_err(failed)?;
    file.write_all(formats::csv_header(verbose).as_bytes()).map_err(failed)?;
    Ok((file, name))
}

/// Writes the report of `--check` or `redis-stat doctor` and returns the exit code for `status`, even if the reader has
/// closed the pipe.
fn write_report(report: &[u8], status: Status, out: &mut dyn Write) -> Result<i32, ExitError> {
    match out.write_all(report) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(status.exit_code()),
    }
}

/// Runs `--check` and returns the exit code. Samples for one interval, or longer if a condition on replication lag
/// cannot be decided yet.
fn checks(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    let mut fleet = fleet(options);
    fleet.poll(POLL_TIMEOUT);
    let first_sampled = Instant::now();
    loop {
        thread::sleep(options.interval.unwrap_or(Duration::from_secs(1)));
        fleet.poll(POLL_TIMEOUT);
        if !fleet.members.iter().filter_map(pair).any(|pair| lag_is_undecided(&options.checks, &pair, first_sampled)) {
            break;
        }
    }
    if options.checks.iter().any(|check| matches!(check, Check::Healthy)) {
        fleet.probe_write_pauses();
    }
    let mut lines = Vec::new();
    for member in &fleet.members {
        let (status, text) = check_server(&options.checks, member);
        lines.push((status, format!("{}: {}\n", printable(member.name.as_bytes()), printable(text.as_bytes()))));
    }
    // Nagios shows only the first line, so put the worst status there.
    lines.sort_by_key(|(status, _)| std::cmp::Reverse(*status));
    let status = lines.first().map_or(Status::Ok, |(status, _)| *status);
    let lines: String = lines.into_iter().map(|(_, line)| line).collect();
    write_report(format!("{} {lines}", status.word()).as_bytes(), status, out)
}

/// Returns true if more samples are needed to decide a `--check` condition on replication lag. While a replica still
/// lacks data that existed at the first sample, the measured lag is only a lower bound. The condition is then undecided
/// if a larger lag would change its result.
fn lag_is_undecided(checks: &[Check], pair: &SamplePair<'_>, first_sampled: Instant) -> bool {
    let could_change = |check: &Check| match check {
        Check::Limit(limit) if limit.is_on_lag() => {
            let lag = limit.metric.of(pair);
            lag.known().is_some() && limit.holds(lag) != limit.holds(Value::Known(f64::INFINITY))
        }
        _ => false,
    };
    pair.now.pending.oldest().is_some_and(|at| at <= first_sampled) && checks.iter().any(could_change)
}

/// Evaluates all `--check` conditions on one server. Returns the server's status and its line of the report.
fn check_server(checks: &[Check], member: &Member) -> (Status, String) {
    let worst = current_problems(member).into_iter().find(|verdict| verdict.level == Level::Error);
    let Some(pair) = pair(member) else {
        let status = if worst.as_ref().is_some_and(|v| !v.is_critical) { Status::Unknown } else { Status::Critical };
        return (status, worst.map_or("no answer".to_owned(), |verdict| verdict.problem));
    };
    let result = |check: &Check| match (check, &worst) {
        (Check::Healthy, Some(verdict)) => (verdict.status(), verdict.problem.clone()),
        (Check::Healthy, None) => (Status::Ok, "well".to_owned()),
        (Check::Limit(limit), _) => check_limit(limit, &pair),
    };
    let mut results: Vec<_> = checks.iter().map(result).collect();
    results.sort_by_key(|(status, _)| std::cmp::Reverse(*status));
    let status = results.first().map_or(Status::Ok, |(status, _)| *status);
    (status, results.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(", "))
}

/// Evaluates one `--check` threshold, such as `p99<5ms`. Returns its status and the text for the report.
fn check_limit(limit: &Limit, pair: &SamplePair<'_>) -> (Status, String) {
    let (value, column) = (limit.metric.of(pair), limit.metric.column);
    if limit.is_on_lag() && value == Value::Idle {
        let has_replicas = pair.now.info.replicas().next().is_some();
        let why = if has_replicas { "a replica is in a full sync" } else { "no replica is connected" };
        return (Status::Failed, format!("{column} cannot be measured: {why}"));
    }
    match limit.holds(value) {
        Some(holds) => {
            let text =
                value.known().map_or("has no data in this interval".to_owned(), |n| format_short(limit.metric.unit, n));
            (if holds { Status::Ok } else { Status::Failed }, format!("{column} {text}"))
        }
        None => (Status::Unknown, format!("{column} is unknown: this server does not report it")),
    }
}
