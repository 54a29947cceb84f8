//! Files used at startup: the configuration, the working directory and the data file locks.
//!
//! Reads the configuration sources for `config::parse`, reports all of their errors, and ensures that no other running
//! instance writes the same data files.
//!
//! Counterpart in C Redis: `loadServerConfig`.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redstart_base::errors::reason;
use redstart_base::glob::{self, Case};
use redstart_os::net::listener;
use redstart_os::sys::data_files;
use redstart_os::sys::file_lock::{FileLock, LockError, LockInfo, LockMode};
use redstart_os::sys::files::{may_create, may_write};
use redstart_os::sys::{kernel, process};
use redstart_store::aof::manifest::manifest_name;
use redstart_store::config::arguments::CommandLine;
use redstart_store::config::parse::{self, Include, Loader, Mode};
use redstart_store::config::{Config, Finding, Severity, finding, fix, repair};

use super::open::{self, unix_socket_error};
use super::{ConfigSources, StartupConfig, StartupError, banner, users};
use crate::runtime::version::REDIS_VERSION;
use crate::sentinel;

/// The environment variable with which the container image changes the default of `protected-mode`.
const PROTECTED_MODE_DEFAULT: &str = "REDSTART_PROTECTED_MODE_DEFAULT";

/// Returns a loader with the defaults that depend on the machine and the environment.
pub fn new_loader(mode: Mode) -> Result<Loader, StartupError> {
    let loader = Loader::new(mode).with_available_memory(kernel::available_memory());
    let value = std::env::var_os(PROTECTED_MODE_DEFAULT).unwrap_or_default();
    match value.to_ascii_lowercase().as_bytes() {
        b"" | b"yes" => Ok(loader),
        b"no" => Ok(loader.unprotected_by_default()),
        _ => Err(format!("{PROTECTED_MODE_DEFAULT} must be 'yes' or 'no', not '{}'.", value.as_bytes().escape_ascii())),
    }
}

/// Reads all configuration sources. An error is the text to print to standard error.
pub fn load(line: &CommandLine, mode: Mode) -> Result<StartupConfig, StartupError> {
    let mut loader = new_loader(mode)?;
    let mut file = None;
    let mut name = String::new();
    let mut sources = ConfigSources { start_dir: std::env::current_dir().unwrap_or_default(), ..Default::default() };
    if let Some(path) = &line.file {
        name = String::from_utf8_lossy(path).into_owned();
        let path = Path::new(OsStr::from_bytes(path));
        let text = fs::read(path).map_err(|error| unreadable_config_error(&name, &error))?;
        file = to_absolute(path);
        parse::parse_lines(&text, &name, &mut loader, &mut read_include);
        sources.file = file.clone().filter(|path| path.is_file());
        if sources.file.is_none() {
            sources.texts.push((parse::STDIN, text));
        }
    }
    if line.stdin {
        let mut text = Vec::new();
        std::io::stdin().read_to_end(&mut text).map_err(|e| format!("Can't read standard input: {}", reason(&e)))?;
        parse::parse_lines(&text, parse::STDIN, &mut loader, &mut read_include);
        sources.texts.push((parse::STDIN, text));
    }
    parse::parse_lines(&line.options, parse::ARGUMENTS, &mut loader, &mut read_include);
    sources.texts.push((parse::ARGUMENTS, line.options.clone()));
    let source = StartupConfig { sources, ..finish_and_validate(loader, file, mode) };
    if finding::is_fatal(&source.loaded.findings) {
        let mut parts = vec![finding::fatal_text(&source.loaded.findings, &name, REDIS_VERSION)];
        parts.extend(fix::hints(&source.loaded.findings, mode));
        return Err(parts.join("\n"));
    }
    Ok(source)
}

/// Finishes loading and runs the remaining checks. Also changes the working directory to `dir`, because other paths are
/// relative to it.
pub fn finish_and_validate(loader: Loader, file: Option<PathBuf>, mode: Mode) -> StartupConfig {
    let mut loaded = loader.finish();
    users::validate(&mut loaded, mode);
    open::validate_renames(&mut loaded, mode);
    banner::load_modules(&mut loaded);
    if mode == Mode::Sentinel {
        sentinel::validate(&mut loaded);
    }
    let checked = match enter_dir(&mut loaded.config) {
        Err(reason) => Err(("dir", reason)),
        Ok(()) => check_log_writable(&loaded.config).map_err(|reason| ("logfile", reason)),
    };
    if let Err((name, reason)) = checked {
        let origin = loaded.origin_of(name).cloned().unwrap_or_default();
        loaded.findings.push(Finding::new(Severity::Error, &origin, reason));
    }
    StartupConfig { loaded, file, mode, sources: ConfigSources::default() }
}

/// In sentinel mode, checks that there is a writable configuration file, where the sentinel persists its state and
/// votes.
pub fn check_sentinel_config_writable(source: &StartupConfig) -> Result<(), StartupError> {
    let Some(file) = source.file.as_deref().filter(|_| source.mode == Mode::Sentinel) else {
        return match source.mode {
            Mode::Server => Ok(()),
            Mode::Sentinel => Err("Sentinel needs config file on disk to save state. Exiting...".to_owned()),
        };
    };
    may_write(file).map_err(|error| {
        format!("Sentinel config file {} is not writable: {}. Exiting...", file.display(), reason(&error))
    })
}

/// Returns the absolute path of a file. Symlinks are not resolved, because their target may change before a CONFIG
/// REWRITE. Paths under `/dev` and `/proc`, such as `/dev/stdin`, are resolved because they refer to what is open now.
pub fn to_absolute(name: &Path) -> Option<PathBuf> {
    if name.starts_with("/dev") || name.starts_with("/proc") {
        return fs::canonicalize(name).ok();
    }
    if name.is_absolute() {
        return Some(name.to_owned());
    }
    let (mut dir, mut rest) = (std::env::current_dir().ok()?, name);
    while let Ok(above) = rest.strip_prefix("..") {
        dir.pop();
        rest = above;
    }
    std::path::absolute(dir.join(rest)).ok()
}

/// Returns the error message for an unreadable configuration file. If the file does not exist, suggests the most
/// similar name in its directory.
pub fn unreadable_config_error(name: &str, error: &io::Error) -> StartupError {
    let path = Path::new(name);
    let dir = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let listed = if error.kind() == ErrorKind::NotFound { fs::read_dir(dir).ok() } else { None };
    let names: Vec<String> =
        listed.into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    let wanted = path.file_name().unwrap_or_default().to_string_lossy();
    let near = repair::nearest(wanted.as_bytes(), names.iter().map(String::as_str));
    let hint = near.map_or_else(String::new, |n| format!("\nDid you mean '{}'?", dir.join(n).display()));
    format!(
        "\n*** FATAL CONFIG FILE ERROR (Redis {REDIS_VERSION}) ***\nCan't open config file '{name}': {}{hint}",
        reason(error)
    )
}

pub fn read_include(include: Include<'_>) -> Result<Vec<(String, Vec<u8>)>, String> {
    let path = Path::new(include.dir).join(include.pattern);
    let is_pattern = include.pattern.contains(['*', '?', '[']);
    let paths = if is_pattern { expand(&path) } else { vec![path] };
    let read = |p: PathBuf| match fs::read(&p) {
        Ok(text) => Ok((p.display().to_string(), text)),
        Err(error) if is_pattern => Err(format!("'{}': {}", p.display(), reason(&error))),
        Err(error) => Err(reason(&error)),
    };
    paths.into_iter().map(read).collect()
}

/// Returns the files that match a glob pattern, sorted by name. Dangling symlinks are included so that reading them
/// fails, because the missing file might set a password.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern.components() {
        let text = part.as_os_str().to_string_lossy();
        if !text.contains(['*', '?', '[']) {
            found.iter_mut().for_each(|p| p.push(part));
            continue;
        }
        let matching = |dir: &PathBuf| -> Vec<PathBuf> {
            let open = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            let names = fs::read_dir(open).into_iter().flatten().flatten().map(|e| e.file_name());
            let wanted = |n: &std::ffi::OsString| {
                let name = n.to_string_lossy();
                let hidden = name.starts_with('.') && !text.starts_with('.');
                !hidden && glob::matches(text.as_bytes(), name.as_bytes(), Case::Sensitive)
            };
            names.filter(wanted).map(|n| dir.join(n)).collect()
        };
        found = found.iter().flat_map(matching).collect();
    }
    found.retain(|path| path.symlink_metadata().is_ok() && !path.is_dir());
    found.sort();
    found
}

/// Changes the working directory to `dir` and makes `dir` absolute. If the directory was removed or its path is not
/// UTF-8, `dir` becomes `.`.
fn enter_dir(config: &mut Config) -> Result<(), StartupError> {
    if !config.dir.is_empty() {
        std::env::set_current_dir(&config.dir).map_err(|error| {
            format!("Can't chdir to '{}': {} (as user {})", config.dir, reason(&error), process::user_name())
        })?;
    }
    let here = std::env::current_dir().ok().and_then(|here| here.into_os_string().into_string().ok());
    config.dir = here.unwrap_or_else(|| ".".to_owned());
    Ok(())
}

/// Checks that the log file, if any, is writable.
fn check_log_writable(config: &Config) -> Result<(), StartupError> {
    match config.logfile.as_str() {
        "" => Ok(()),
        file => may_write(Path::new(file)).map_err(|error| log_open_error(config, &error)),
    }
}

/// Checks that the Unix socket and the AOF directory can be created.
pub fn check_paths(config: &Config) -> Result<(), StartupError> {
    if !config.unixsocket.is_empty() {
        listener::try_socket(Path::new(&config.unixsocket))
            .map_err(|error| unix_socket_error(&config.unixsocket, &error))?;
    }
    if !config.appendonly {
        return Ok(());
    }
    let aof_dir = Path::new(&config.dir).join(&config.appenddirname);
    let manifest = aof_dir.join(manifest_name(&config.appendfilename));
    let checked = match fs::metadata(&aof_dir) {
        Ok(meta) if !meta.is_dir() => Err(io::Error::from_raw_os_error(libc::ENOTDIR)),
        Ok(_) if manifest.exists() => Ok(()),
        Ok(_) => may_create(&manifest),
        Err(_) => may_create(&aof_dir),
    };
    checked.map_err(|error| {
        let (dir, why, user) = (&config.appenddirname, reason(&error), process::user_name());
        format!("Can't open or create append-only dir {dir}: {why} (in {}, as user {user})", config.dir)
    })
}

/// Returns the error message for a log file that cannot be opened.
pub fn log_open_error(config: &Config, error: &io::Error) -> StartupError {
    format!(
        "Can't open the log file: {} (logfile '{}', as user {})",
        reason(error),
        config.logfile,
        process::user_name()
    )
}

/// Like [`lock_data`], but waits a few seconds for a server that is still exiting.
pub fn lock_data_at_start(config: &Config, file: Option<&Path>) -> Result<Vec<FileLock>, StartupError> {
    const WAIT: Duration = Duration::from_secs(3);
    const RETRY_EVERY: Duration = Duration::from_millis(20);
    let (mut locks, deadline) = (Vec::new(), Instant::now() + WAIT);
    let mut locked = lock_data(config, file, &[], &mut locks);
    if locked.is_err() {
        log::info!("Another process has locked the data files. Waiting up to {} seconds for it.", WAIT.as_secs());
    }
    while locked.is_err() && Instant::now() < deadline {
        std::thread::sleep(RETRY_EVERY);
        locked = lock_data(config, file, &[], &mut locks);
    }
    locked.map(|()| locks)
}

/// Locks every data file that this instance writes, so that another instance cannot overwrite it.
///
/// Locks in `held` are kept if they are still needed or their directory is in `in_use`. The others are released only
/// after all new locks are acquired, so a conflict leaves `held` unchanged. Locking is best effort: if a lock cannot be
/// created, a warning is logged and the server continues.
pub fn lock_data(
    config: &Config,
    file: Option<&Path>,
    in_use: &[PathBuf],
    held: &mut Vec<FileLock>,
) -> Result<(), StartupError> {
    let info = LockInfo {
        pid: std::process::id() as i32,
        port: config.main_port(),
        config: file.map(|f| f.display().to_string()).unwrap_or_default(),
    };
    let (mut acquired, mut kept, mut conflicts, mut failure) = (Vec::new(), Vec::new(), Vec::new(), None);
    for (dir, name, directive, hold) in files_to_lock(config) {
        if directive == "appendfilename" {
            // If the AOF directory cannot be created there is nothing to lock. Creating the AOF reports the error.
            let _ = data_files::create_dir(&dir);
            if !dir.is_dir() {
                continue;
            }
        }
        let data = dir.join(name);
        let lock_path = FileLock::path_for(&data).ok();
        let known = held.iter_mut().find(|lock| Some(lock.path()) == lock_path.as_deref());
        let locked = match known {
            Some(lock) => lock.set_mode(hold).map(|()| kept.push(lock.path().to_owned())),
            None => FileLock::acquire(&data, hold, &info).map(|lock| acquired.push(lock)),
        };
        match locked {
            Err(error @ LockError::Held { .. }) => {
                conflicts.push(lock_conflict_error(config, &data, (name, directive), file, &error))
            }
            Err(LockError::Io { error, .. }) => failure = Some((data, error)),
            Ok(()) => {}
        }
    }
    if !conflicts.is_empty() {
        return Err(conflicts.join(" "));
    }
    if let Some((data, error)) = failure {
        log::warn!(
            "Can't lock {}: {} (as user {}). Continuing without the lock, so another server could overwrite \
             these files.",
            data.display(),
            reason(&error),
            process::user_name()
        );
    }
    let in_use: Vec<PathBuf> = in_use.iter().filter_map(|dir| dir.canonicalize().ok()).collect();
    let is_in_use = |lock: &FileLock| in_use.iter().any(|dir| lock.path().parent() == Some(dir));
    held.retain(|lock| kept.iter().any(|lock_path| lock.path() == lock_path) || is_in_use(lock));
    held.iter().for_each(|lock| lock.update(&info));
    held.append(&mut acquired);
    Ok(())
}

/// Returns the directory, file name, directive and lock mode of each data file to lock.
pub fn files_to_lock(config: &Config) -> Vec<(PathBuf, &str, &'static str, LockMode)> {
    let dir = Path::new(&config.dir);
    let mut wanted = Vec::new();
    if config.file_lock && config.appendonly {
        let aof_dir = dir.join(&config.appenddirname);
        wanted.push((aof_dir, config.appendfilename.as_str(), "appendfilename", LockMode::Exclusive));
    }
    if config.file_lock && !config.save.is_empty() && !config.dbfilename.is_empty() {
        // With the AOF enabled, the next start does not load the RDB file, so several instances may share that file.
        let hold = if config.appendonly { LockMode::Shared } else { LockMode::Exclusive };
        wanted.push((dir.to_owned(), config.dbfilename.as_str(), "dbfilename", hold));
    }
    wanted
}

/// Returns the error message for a data file locked by another instance, including what to change.
pub fn lock_conflict_error(
    config: &Config,
    data: &Path,
    (name, directive): (&str, &str),
    file: Option<&Path>,
    error: &LockError,
) -> StartupError {
    format!(
        "Another running instance writes {} ({error}). Change '{directive} {name}' or 'dir {}' in {} so that each \
         instance has its own files, or set 'file-lock no' if they may overwrite each other.",
        data.display(),
        config.dir,
        file.map_or_else(|| "the arguments".to_owned(), |f| f.display().to_string()),
    )
}

/// Returns true if standard output is a terminal.
pub fn on_terminal() -> bool {
    std::io::stdout().is_terminal()
}
