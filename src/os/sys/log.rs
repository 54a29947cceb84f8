//! Logging to standard output or a file, and to syslog.
//!
//! The macros of the `log` crate are formatted through env_logger in the layout that `format` defines. `log_raw`
//! writes the same layout without locking or allocating, for forked children and the crash report. The file can be
//! rotated by size. The server maps `loglevel`, `logfile` and `syslog-*` to `LogOptions`.
//!
//! Invariants: each line is one vectored write, so the lines of parent and child never interleave. The file is reopened
//! for each line, so it can be renamed at any time. Settings are replaced by a single pointer store and never freed, so
//! a signal handler always sees valid ones.
//!
//! Counterpart in C Redis: `serverLogRaw`, `serverLogFromHandler`.

#![allow(unsafe_code)]

mod format;

pub use format::{Format, TimestampFormat};

use std::cell::Cell;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicPtr, AtomicU8, Ordering::Relaxed};

use self::format::{Line, Timestamp};
use crate::sys::stack_text::StackText;
use crate::sys::{clock, syslog};

/// The `loglevel` values, from most to least verbose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Level {
    /// `log::trace!`, shown as `.`
    Debug,
    /// `log::debug!`, shown as `-`
    Verbose,
    /// `log::info!`, shown as `*`
    Notice,
    /// `log::warn!` and `log::error!`, shown as `#`
    Warning,
    /// No lines at all.
    Nothing,
}

/// The process role, logged as the letter after the pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    Master = b'M',
    Replica = b'S',
    Child = b'C',
    Sentinel = b'X',
}

#[derive(Clone, Debug)]
pub struct SyslogOptions {
    pub ident: String,
    /// The value of `syslog-facility`, such as `local0` or `user`.
    pub facility: String,
}

#[derive(Clone, Debug)]
pub struct LogOptions {
    pub level: Level,
    /// The log file, or `None` for standard output.
    pub file: Option<PathBuf>,
    pub syslog: Option<SyslogOptions>,
    /// Size limit at which the file is renamed to `<file>.1`. 0 disables rotation.
    pub max_size: u64,
    pub format: Format,
    pub timestamp_format: TimestampFormat,
    /// Replace [`user_data`] with a placeholder.
    pub hide_user_data: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            level: Level::Notice,
            file: None,
            syslog: None,
            max_size: 0,
            format: Format::Legacy,
            timestamp_format: TimestampFormat::Legacy,
            hide_user_data: false,
        }
    }
}

struct Settings {
    file: Option<PathBuf>,
    rotated: PathBuf,
    max_size: u64,
    format: Format,
    timestamp_format: TimestampFormat,
    hide_user_data: bool,
}

static SETTINGS: AtomicPtr<Settings> = AtomicPtr::new(std::ptr::null_mut());
static LEVEL: AtomicU8 = AtomicU8::new(Level::Notice as u8);
static ROLE: AtomicU8 = AtomicU8::new(Role::Master as u8);
/// The cached offset of local time from UTC, in seconds (positive east of UTC), and the minute for which it was
/// computed.
static UTC_OFFSET: AtomicI64 = AtomicI64::new(0);
static OFFSET_MINUTE: AtomicI64 = AtomicI64::new(i64::MIN);

/// Starts or reconfigures logging. Fails, keeping the previous settings, if the file cannot be opened or the syslog
/// facility is unknown.
pub fn init(options: LogOptions) -> io::Result<()> {
    let facility = match &options.syslog {
        Some(wanted) => Some((&wanted.ident, known_facility(&wanted.facility)?)),
        None => None,
    };
    if let Some(path) = &options.file {
        open_append(path)?;
    }
    if let Some((ident, facility)) = facility {
        syslog::open(ident, facility);
    }
    let mut rotated = options.file.clone().unwrap_or_default().into_os_string();
    rotated.push(".1");
    let LogOptions { file, max_size, format, timestamp_format, hide_user_data, .. } = options;
    let settings = Settings { file, rotated: rotated.into(), max_size, format, timestamp_format, hide_user_data };
    // Leak the previous settings, because a concurrent log call may still use them. They change only a few times per
    // process.
    SETTINGS.store(Box::into_raw(Box::new(settings)), Relaxed);
    local_offset(clock::wall_us() / 1_000_000);

    let installed = env_logger::Builder::new()
        .filter_level(log::LevelFilter::Warn)
        // The filter matches by prefix, so it covers every crate of the workspace.
        .filter_module("redstart_", log::LevelFilter::Trace)
        .format(|out, record| {
            let level = Level::from(record.level());
            to_syslog(level, record.args());
            if level == Level::Warning {
                capture(record.args());
            }
            writeln!(out, "{}", line(level, Offset::Refresh, record.args()))
        })
        .write_style(env_logger::WriteStyle::Never)
        .target(env_logger::Target::Pipe(Box::new(Sink)))
        .try_init();
    // An error means that an earlier call has installed the logger, which picks up the new settings.
    drop(installed);
    set_level(options.level);
    Ok(())
}

fn known_facility(name: &str) -> io::Result<libc::c_int> {
    syslog::facility(name)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("unknown syslog facility '{name}'")))
}

thread_local! {
    static CAPTURED: Cell<Option<Vec<String>>> = const { Cell::new(None) };
}

/// The maximum number of recent warnings that are kept to explain a startup failure.
const MAX_CAPTURED: usize = 12;

/// Starts capturing this thread's warnings, so that a startup failure can be explained to a user who does not see the
/// log. The cause is often in the lines before the final error.
pub fn capture_warnings() {
    CAPTURED.set(Some(Vec::new()));
}

/// Returns the captured warnings and stops capturing.
pub fn take_captured_warnings() -> Vec<String> {
    CAPTURED.take().unwrap_or_default()
}

fn capture(text: &fmt::Arguments<'_>) {
    if let Some(mut captured) = CAPTURED.take() {
        if captured.len() == MAX_CAPTURED {
            captured.remove(0);
        }
        captured.push(text.to_string());
        CAPTURED.set(Some(captured));
    }
}

/// Changes the level at run time.
pub fn set_level(level: Level) {
    LEVEL.store(level as u8, Relaxed);
    log::set_max_level(match level {
        Level::Debug => log::LevelFilter::Trace,
        Level::Verbose => log::LevelFilter::Debug,
        Level::Notice => log::LevelFilter::Info,
        Level::Warning => log::LevelFilter::Warn,
        Level::Nothing => log::LevelFilter::Off,
    });
}

/// The placeholder for hidden user data.
pub const REDACTED: &str = "*redacted*";

/// Returns true if `hide-user-data-from-log` is set.
pub fn hides_user_data() -> bool {
    settings().is_some_and(|settings| settings.hide_user_data)
}

/// Returns `text` for a log message, or a placeholder if user data is hidden. Use it for keys, values, the names of
/// clients and users, and error replies, which may quote any of those.
pub fn user_data(text: impl fmt::Display) -> String {
    if hides_user_data() { REDACTED.to_owned() } else { text.to_string() }
}

/// Sets the role letter of subsequent log lines.
pub fn set_role(role: Role) {
    ROLE.store(role as u8, Relaxed);
}

/// The maximum length of a line with an empty message.
const MAX_FIELDS_LEN: usize = 128;
/// In the structured formats, `log_raw` shortens messages to this length.
const MAX_RAW_MESSAGE_LEN: usize = 1024;

/// Writes one line without locking or allocating. This is async-signal-safe unless syslog is enabled.
pub fn log_raw(level: Level, text: &str) {
    if (level as u8) < LEVEL.load(Relaxed) || level == Level::Nothing {
        return;
    }
    let empty = line(level, Offset::Cached, "");
    if empty.format == Format::Legacy {
        let prefix = StackText::<MAX_FIELDS_LEN>::of(format_args!("{empty}"));
        write_parts(&mut [prefix.as_str(), text, "\n"].map(|part| IoSlice::new(part.as_bytes())));
    } else {
        // Shorten the message and not the line, so that the closing quote remains. Escaping takes up to six bytes each.
        let message = StackText::<MAX_RAW_MESSAGE_LEN>::of(format_args!("{text}"));
        let line = line(level, Offset::Cached, message.as_str());
        let line = StackText::<{ MAX_FIELDS_LEN + 6 * MAX_RAW_MESSAGE_LEN }>::of(format_args!("{line}\n"));
        write_parts(&mut [IoSlice::new(line.as_str().as_bytes())]);
    }
    if !syslog::busy() {
        syslog::write(priority(level), text);
    }
}

/// Writes `text` at warning level without a prefix or newline. Used for the body of the crash report.
pub fn log_text(text: &str) {
    if LEVEL.load(Relaxed) > Level::Warning as u8 {
        return;
    }
    write_parts(&mut [IoSlice::new(text.as_bytes())]);
    if !syslog::busy() {
        syslog::write(libc::LOG_WARNING, text);
    }
}

impl From<log::Level> for Level {
    fn from(level: log::Level) -> Level {
        match level {
            log::Level::Trace => Level::Debug,
            log::Level::Debug => Level::Verbose,
            log::Level::Info => Level::Notice,
            log::Level::Warn | log::Level::Error => Level::Warning,
        }
    }
}

fn priority(level: Level) -> libc::c_int {
    match level {
        Level::Debug => libc::LOG_DEBUG,
        Level::Verbose => libc::LOG_INFO,
        Level::Notice => libc::LOG_NOTICE,
        Level::Warning | Level::Nothing => libc::LOG_WARNING,
    }
}

fn to_syslog(level: Level, text: &fmt::Arguments<'_>) {
    if syslog::is_open() {
        syslog::write(priority(level), text.as_str().unwrap_or(&text.to_string()));
    }
}

/// The output target for env_logger, which passes one complete line per write.
struct Sink;

impl Write for Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_parts(&mut [IoSlice::new(line)]);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes to the log file or standard output. Errors are ignored, because a logging failure must not stop the server.
fn write_parts(mut parts: &mut [IoSlice<'_>]) {
    let Some(mut file) = open_current(parts.iter().map(|part| part.len() as u64).sum()) else {
        return;
    };
    while !parts.is_empty() {
        match file.write_vectored(parts) {
            Ok(0) => return,
            Ok(written) => IoSlice::advance_slices(&mut parts, written),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

/// A log file that is closed on drop, or standard output, which stays open.
enum Output {
    File(File),
    Stdout(ManuallyDrop<File>),
}

impl Output {
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Output::File(file) => file.write_vectored(parts),
            Output::Stdout(file) => file.write_vectored(parts),
        }
    }
}

fn settings() -> Option<&'static Settings> {
    // SAFETY: the pointer is null or came from Box::into_raw in `init`, and is never freed or written through.
    unsafe { SETTINGS.load(Relaxed).as_ref() }
}

fn open_current(adding: u64) -> Option<Output> {
    let Some((settings, path)) = settings().and_then(|s| Some((s, s.file.as_ref()?))) else {
        // SAFETY: descriptor 1 belongs to the process from start to end; ManuallyDrop keeps it open.
        return Some(Output::Stdout(ManuallyDrop::new(unsafe { File::from_raw_fd(1) })));
    };
    let file = open_append(path).ok()?;
    // Only the parent rotates, so that parent and child do not both rename the file.
    if settings.max_size > 0 && ROLE.load(Relaxed) != Role::Child as u8 {
        let (size, mode) = file.metadata().map_or((0, FILE_MODE), |meta| (meta.len(), meta.mode() & 0o666));
        if size > 0 && size + adding > settings.max_size && std::fs::rename(path, &settings.rotated).is_ok() {
            return open_with_mode(path, mode).ok().map(Output::File);
        }
    }
    Some(Output::File(file))
}

/// A new log is closed to other users, because messages and crash reports can quote keys and values.
const FILE_MODE: u32 = 0o640;

/// Opens or creates a log file.
pub fn open_append(path: &std::path::Path) -> io::Result<File> {
    open_with_mode(path, FILE_MODE)
}

fn open_with_mode(path: &std::path::Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(mode).open(path)
}

/// Whether to refresh the UTC offset, which takes a glibc lock, or to use the cached value.
#[derive(Clone, Copy, PartialEq)]
enum Offset {
    Refresh,
    Cached,
}

fn line<T>(level: Level, offset: Offset, message: T) -> Line<T> {
    let unix_ms = clock::wall_us().div_euclid(1000);
    let utc_offset = match offset {
        Offset::Refresh => local_offset(unix_ms.div_euclid(1000)),
        Offset::Cached => UTC_OFFSET.load(Relaxed),
    };
    let (format, timestamp_format) = settings().map(|s| (s.format, s.timestamp_format)).unwrap_or_default();
    let is_current = |role: &Role| *role as u8 == ROLE.load(Relaxed);
    let role = [Role::Replica, Role::Child, Role::Sentinel].into_iter().find(is_current).unwrap_or(Role::Master);
    Line { format, role, time: Timestamp { format: timestamp_format, unix_ms, utc_offset }, level, message }
}

/// Returns the offset of local time from UTC, in seconds, at Unix time `secs`. Queries the C library at most once per
/// minute, because offsets change only at minute boundaries.
pub fn local_offset(secs: i64) -> i64 {
    let minute = secs.div_euclid(60);
    if OFFSET_MINUTE.swap(minute, Relaxed) != minute {
        let mut tm = std::mem::MaybeUninit::<libc::tm>::zeroed();
        // SAFETY: both pointers are valid; all-zero is a valid `tm`, should the call fail.
        let tm = unsafe {
            libc::localtime_r(&secs, tm.as_mut_ptr());
            tm.assume_init()
        };
        UTC_OFFSET.store(tm.tm_gmtoff, Relaxed);
    }
    UTC_OFFSET.load(Relaxed)
}

#[cfg(test)]
mod tests;
