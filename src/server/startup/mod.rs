//! Server startup, from `main` to the first event loop iteration.
//!
//! Runs the steps in order: arguments, configuration, logging, daemonizing, limits, locks, sockets, data loading and
//! the ready notification. A failure is reported in one line, in the log and on standard error (through the waiting
//! parent when daemonizing), and the process exits with code 1.
//!
//! Counterpart in C Redis: `main`, `initServer`.

mod arguments;
mod banner;
mod check_config;
mod conflicts;
mod container;
mod files;
mod open;
mod recover;
mod restart;
mod supervisor;
mod undo;
mod users;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;

use redstart_base::errors::reason;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::daemon::{self, Daemon};
use redstart_os::sys::log as server_log;
use redstart_os::sys::temp_files::TempNames;
use redstart_os::sys::{affinity, crash, fork, kernel, process, signals, title};
use redstart_store::config::arguments::CommandLine;
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::{Config, Mode, fix};

use crate::Server;
use crate::diagnostics::register_crash_sections;

pub(crate) use arguments::StartupMode;
pub(crate) use files::lock_data;
#[cfg(test)]
pub(crate) use open::build;
pub(crate) use open::{mark_listener, open_on_each_address, open_tcp};
pub(crate) use restart::{ConfigSources, RestartRole};
pub(crate) use supervisor::notify_supervisor;

/// Runs the server according to the command line and returns the exit code.
pub fn main() -> i32 {
    let argv = title::init();
    redstart_os::sys::process::remember_start_dir();
    match arguments::parse(&argv) {
        StartupMode::Print { text, code } => {
            print!("{text}");
            code
        }
        StartupMode::UsageError(text) => fail(&text),
        StartupMode::CheckConfig { file, fix, mode } => check_config::check_config(&argv, &file, fix, mode),
        StartupMode::TestMemory { megabytes } => banner::test_memory(megabytes),
        StartupMode::Recover => recover::recover(&argv).map_or_else(|text| fail(&text), |()| 0),
        StartupMode::CheckSystem => banner::check_system(),
        StartupMode::Serve(line, mode) => serve(&argv, line, mode),
    }
}

/// The error message of a failed startup.
type StartupError = String;

fn serve(argv: &[OsString], line: CommandLine, mode: Mode) -> i32 {
    let source = match files::load(&line, mode) {
        Ok(source) => source,
        Err(text) => return fail(&text),
    };
    let mut daemon = None;
    match start(argv, &source, &mut daemon) {
        Ok(mut srv) => {
            if let Some(daemon) = daemon.take()
                && let Err(error) = daemon.ready()
            {
                log::warn!("Failed to detach from the terminal: {}", reason(&error));
            }
            let code = srv.run();
            srv.release_for_exit();
            code
        }
        Err(reason) => {
            // Repeat the earlier warnings on standard error, because the user may not look at the log.
            let mut messages = server_log::take_captured_warnings();
            log::warn!("{reason}");
            messages.push(reason);
            match daemon.take() {
                Some(daemon) => daemon.failed(&messages.join("\n")),
                None => _ = fail(&messages.join("\n")),
            }
            1
        }
    }
}

/// Prints a startup error to standard error and returns the exit code.
fn fail(text: &str) -> i32 {
    // Ignore write errors, since standard error may be closed.
    let _ = writeln!(std::io::stderr(), "{text}");
    1
}

/// A loaded configuration and the file that it came from.
pub(crate) struct StartupConfig {
    pub loaded: LoadedConfig,
    /// The absolute path of the main configuration file, if there is one.
    pub file: Option<PathBuf>,
    pub mode: Mode,
    pub sources: ConfigSources,
}

/// Runs the startup steps that have no externally visible effects. Both `--check-config` and a real start call this.
/// `setup_process` is called first; a real start uses it for the steps that do have such effects.
fn prepare(
    argv: &[OsString],
    source: &StartupConfig,
    setup_process: impl FnOnce(&mut Config) -> Result<Clock, StartupError>,
) -> Result<Box<Server>, StartupError> {
    let mut config = source.loaded.config.clone();
    let clock = setup_process(&mut config)?;
    files::check_paths(&config)?;
    let mut srv = open::build(argv, config, source.file.clone(), clock, source.mode)?;
    srv.identity.config_sources = source.sources.clone();
    srv.acl.load_users(&srv.config)?;
    Ok(srv)
}

fn start(argv: &[OsString], source: &StartupConfig, daemon: &mut Option<Daemon>) -> Result<Box<Server>, StartupError> {
    let (mut background, mut locks) = (false, Vec::new());
    let mut srv = prepare(argv, source, |config| {
        open_log(config)?;
        files::check_sentinel_config_writable(source)?;
        let supervised = supervisor::init_supervision(config);
        background = config.daemonize && !supervised;
        if background {
            *daemon = Some(daemonize(config)?);
        }
        if background || !config.logfile.is_empty() {
            server_log::capture_warnings();
        }
        let clock = init_process(config, source)?;
        locks = files::lock_data_at_start(config, source.file.as_deref())?;
        Ok(clock)
    })?;
    srv.acl.warn_of_ignored_password(&srv.config);
    register_crash_sections(&srv);
    srv.event_loop.locks = locks;
    if source.mode == Mode::Server {
        let number = srv.ks.rng.next_u64() as u32;
        srv.identity.temp_names = TempNames::claim(&srv.config.data_dir(), number);
    }
    match listen_and_load(&mut srv, background, daemon) {
        Ok(()) => {
            // Reap inherited children that exited before the SIGCHLD handler was installed.
            fork::reap_unknown_children(|pid| srv.is_child(pid));
            Ok(srv)
        }
        Err(reason) => {
            srv.stop_listening();
            srv.release_for_exit();
            Err(reason)
        }
    }
}

fn daemonize(config: &Config) -> Result<Daemon, StartupError> {
    let log_file = (!config.logfile.is_empty()).then(|| PathBuf::from(&config.logfile));
    daemon::daemonize(log_file.as_deref()).map_err(|error| format!("Can't daemonize: {}", reason(&error)))
}

/// Sets up the process: signal handlers, the crash reporter and resource limits.
fn init_process(config: &mut Config, source: &StartupConfig) -> Result<Clock, StartupError> {
    signals::install().map_err(|error| format!("Can't install signal handlers: {}", reason(&error)))?;
    crash::install(crate::runtime::version::REDIS_VERSION, config.crash_log_enabled);
    crash::set_exit_on_panic(config.use_exit_on_panic);
    let clock = Clock::new();
    // Like Redis 7.0, mark log lines with `C` (child) until the server is known to be a master or replica.
    let is_sentinel = source.mode == Mode::Sentinel;
    server_log::set_role(if is_sentinel { server_log::Role::Sentinel } else { server_log::Role::Child });
    banner::log_starting(config, source, &clock);
    for finding in &source.loaded.findings {
        log::warn!("{finding}");
    }
    for hint in fix::hints(&source.loaded.findings, source.mode) {
        log::info!("{hint}");
    }
    limit_clients(config)?;
    if config.disable_thp {
        // This fails only on kernels that lack this `prctl` option, where there is nothing to disable.
        let _ = kernel::disable_transparent_hugepages();
    }
    Ok(clock)
}

/// Starts listening, writes the pid file and loads the dataset.
fn listen_and_load(srv: &mut Server, background: bool, daemon: &mut Option<Daemon>) -> Result<(), StartupError> {
    srv.listen_all()?;
    open::set_pidfile_and_title(srv, background);
    banner::warn_about_kernel_settings(srv);
    banner::log_mode(srv);
    if srv.sentinel.is_some() {
        start_sentinel(srv);
        return Ok(());
    }
    notify_supervisor("STATUS=Loading the data set\n");
    if let Some(daemon) = daemon {
        daemon.loading();
    }
    srv.join_cluster()?;
    srv.replication.expect_role(srv.config.replicaof.is_some());
    srv.replication.group.prepare(&srv.config, &srv.clock, &mut srv.ks.rng);
    if let (Some(node), Some(group)) = (&mut srv.cluster, srv.replication.group.core()) {
        node.core.read_group(group, None);
    }
    srv.load_at_start()?;
    if srv.event_loop.exit.is_some() {
        // A shutdown was requested during loading.
        return Ok(());
    }
    srv.replication.group.restore(&srv.config, &srv.clock, &mut srv.ks.rng, &srv.persistence);
    srv.cluster_loaded()?;
    set_cpu_affinity(&srv.config);
    srv.persistence.aof.find_presync_copy(&srv.bio, &srv.config);
    srv.follow_configured_master();
    if srv.replication.group.is_on() {
        crate::replication::group::update(srv);
    }
    srv.resume_lease();
    srv.begin_restart_check();
    banner::log_ready(&srv.config);
    notify_supervisor(if srv.replication.is_replica() {
        "STATUS=Ready to accept connections as a replica, which has yet to sync with its master\nREADY=1\n"
    } else {
        "STATUS=Ready to accept connections\nREADY=1\n"
    });
    Ok(())
}

/// Finishes startup for a sentinel, which has no dataset to load.
fn start_sentinel(srv: &mut Server) {
    srv.start_sentinel();
    set_cpu_affinity(&srv.config);
    banner::log_ready(&srv.config);
    notify_supervisor("STATUS=Ready to accept connections\nREADY=1\n");
}

/// Applies `server_cpulist` to the main thread. This is the last startup step, so that the background thread, which has
/// its own CPU list, does not inherit the affinity.
fn set_cpu_affinity(config: &Config) {
    if let Err(error) = affinity::bind_thread(&config.server_cpulist) {
        log::warn!("{}", affinity::failure_message("server_cpulist", &config.server_cpulist, &error));
    }
}

pub(crate) fn open_log(config: &Config) -> Result<(), StartupError> {
    use redstart_store::config::{LogFormat, LogTimestampFormat};
    let syslog = config.syslog_enabled.then(|| server_log::SyslogOptions {
        ident: config.syslog_ident.clone(),
        facility: redstart_store::config::Choice::name(config.syslog_facility).to_owned(),
    });
    let options = server_log::LogOptions {
        level: log_level(config.loglevel),
        file: (!config.logfile.is_empty()).then(|| PathBuf::from(&config.logfile)),
        syslog,
        max_size: config.logfile_max_size,
        hide_user_data: config.hide_user_data_from_log,
        format: match config.log_format {
            LogFormat::Legacy => server_log::Format::Legacy,
            LogFormat::Logfmt => server_log::Format::Logfmt,
            LogFormat::Json => server_log::Format::Json,
        },
        timestamp_format: match config.log_timestamp_format {
            LogTimestampFormat::Legacy => server_log::TimestampFormat::Legacy,
            LogTimestampFormat::Iso8601 => server_log::TimestampFormat::Iso8601,
            LogTimestampFormat::Milliseconds => server_log::TimestampFormat::Milliseconds,
        },
    };
    server_log::init(options).map_err(|error| files::log_open_error(config, &error))
}

/// Converts a configured `loglevel` to the logger's level.
pub(crate) fn log_level(level: redstart_store::config::LogLevel) -> server_log::Level {
    use redstart_store::config::LogLevel;
    match level {
        LogLevel::Debug => server_log::Level::Debug,
        LogLevel::Verbose => server_log::Level::Verbose,
        LogLevel::Notice => server_log::Level::Notice,
        LogLevel::Warning => server_log::Level::Warning,
        LogLevel::Nothing => server_log::Level::Nothing,
    }
}

/// The number of descriptors reserved for files, pipes and listeners, in addition to the clients.
pub(crate) const RESERVED_FDS: u64 = 32;

/// Raises the open file limit to what `maxclients` needs, or lowers `maxclients` to fit the limit.
fn limit_clients(config: &mut Config) -> Result<(), StartupError> {
    let wanted = config.maxclients as u64 + RESERVED_FDS;
    let Ok(limit) = process::adjust_nofile_limit(wanted) else {
        return Ok(());
    };
    if limit.got >= wanted {
        return Ok(());
    }
    if limit.got <= RESERVED_FDS {
        return Err(format!(
            "The process may open {} files at most (ulimit -n), but needs {} to serve any client. Raise the limit.",
            limit.got,
            RESERVED_FDS + 1
        ));
    }
    let fits = (limit.got - RESERVED_FDS) as u32;
    log::warn!(
        "maxclients is lowered from {} to {fits}: the process may open {} files at most (ulimit -n).",
        config.maxclients,
        limit.got
    );
    config.maxclients = fits;
    Ok(())
}
