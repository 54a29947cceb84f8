//! The startup banner and warnings, plus `--test-memory` and `--check-system`.
//!
//! Logs the startup lines of Redis 7.0.15 in the same order, because scripts wait for them. Warns once, in one line,
//! about each problematic kernel setting, and rejects modules that are not built in.
//!
//! Counterpart in C Redis: `redisAsciiArt`, `linuxMemoryWarnings`, `checkTcpBacklogSettings`.

use std::slice;

use redstart_os::sys::clock::Clock;
use redstart_os::sys::{kernel, log as server_log, memory_test};
use redstart_store::config::check::oversized_backlog;
use redstart_store::config::loadmodule::parse_load_request;
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::{AppendFsync, Config, Finding, Mode, Severity};

use super::{StartupConfig, files};
use crate::Server;
use crate::runtime::version::{self, REDIS_VERSION, REDSTART_VERSION};

/// Applies the `loadmodule` lines of built-in modules. A directive in the configuration takes precedence over an argument
/// that sets it. Adds an error for any other module, because silently running without it would lose data.
pub fn load_modules(loaded: &mut LoadedConfig) {
    for line in loaded.config.loadmodule.clone() {
        let mut findings = Vec::new();
        let Some(request) = parse_load_request(&line.words) else {
            let text = format!(
                "loadmodule: '{}' is not built in, and other modules are not supported. Remove the directive to start \
                 without the module.",
                line.words[0].escape_ascii()
            );
            loaded.findings.push(Finding::new(Severity::Error, &line.origin, text));
            continue;
        };
        for (directive, value) in &request.settings {
            if loaded.origin_of(directive.name).is_none()
                && let Err(error) = directive.set(&mut loaded.config, slice::from_ref(value))
            {
                findings.push((Severity::Error, format!("loadmodule: invalid value for {}: {error}", directive.name)));
            }
        }
        findings.extend(request.warning().map(|text| (Severity::Warning, text)));
        loaded.findings.extend(findings.into_iter().map(|(severity, text)| Finding::new(severity, &line.origin, text)));
    }
}

/// A `maxmemory` below this value leaves almost no room for data, and causes a warning.
const SMALL_MAXMEMORY: u64 = 1 << 20;

pub fn log_starting(config: &Config, source: &StartupConfig, clock: &Clock) {
    let pid = std::process::id();
    let commit = version::commit();
    log::info!("oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo");
    log::info!(
        "Redis version={REDIS_VERSION}, bits={}, commit={}, modified={}, pid={pid}, just started (Redstart \
         {REDSTART_VERSION})",
        usize::BITS,
        commit.sha1,
        u8::from(commit.is_dirty)
    );
    // Directives from the command line or standard input count as a configuration, even without a file.
    match source.file.is_some() || !source.loaded.origins.is_empty() {
        true => log::info!("Configuration loaded"),
        false => log::warn!(
            "Warning: no config file specified, so the defaults apply. To use a file, pass its path as the first \
             argument."
        ),
    }
    if config.appendfsync != AppendFsync::Everysec && !config.appendonly {
        log::warn!("appendfsync is set but appendonly is no: appendfsync has no effect.");
    }
    if (1..SMALL_MAXMEMORY).contains(&config.maxmemory) {
        log::warn!("WARNING: maxmemory is only {} bytes, which is less than 1MB. Check its unit.", config.maxmemory);
    }
    if let Some((reason, advice)) = oversized_backlog(config.repl_backlog_size, config.maxmemory) {
        log::warn!("WARNING: {reason}; {advice}.");
    }
    if source.mode == Mode::Server {
        let is_replica = config.replicaof.is_some();
        server_log::set_role(if is_replica { server_log::Role::Replica } else { server_log::Role::Master });
    }
    log::info!("monotonic clock: {}", clock.description());
}

pub fn log_mode(srv: &Server) {
    let (mode, port) = (srv.mode(), srv.config.main_port());
    if srv.config.always_show_logo || (files::on_terminal() && srv.config.logfile.is_empty()) {
        server_log::log_text(&logo(mode, port));
    } else {
        log::info!("Running mode={mode}, port={port}.");
    }
    if srv.sentinel.is_some() {
        return;
    }
    log::info!("Server initialized");
    if srv.config.save.is_empty() {
        log::info!("No save points: nothing is written to disk unless SAVE or BGSAVE is called.");
    } else {
        log::info!("Snapshots are saved to {}/{}", srv.config.dir, srv.config.dbfilename);
    }
}

fn logo(mode: &str, port: u16) -> String {
    format!(
        "
      _~
   __/ o\\     Redstart {REDSTART_VERSION}, as Redis {REDIS_VERSION} ({} bit)
   \\     \\__
    \\  ~~   \\\\    Running in {mode} mode
     `---,__)    Port: {port}
       | |       PID: {}

",
        usize::BITS,
        std::process::id()
    )
}

/// Logs one warning for each kernel setting that is likely to cause problems.
pub fn warn_about_kernel_settings(srv: &Server) {
    let config = &srv.config;
    let checks = kernel::kernel_checks();
    if checks.somaxconn.is_some_and(|max| max < config.tcp_backlog) && config.main_port() != 0 {
        log::warn!(
            "WARNING: The TCP backlog setting of {} exceeds the kernel's limit of {}. Raise net.core.somaxconn with \
             sysctl.",
            config.tcp_backlog,
            checks.somaxconn.unwrap_or_default()
        );
    }
    if srv.sentinel.is_some() {
        // Skip the remaining checks on a sentinel, because they only matter for large datasets.
        return;
    }
    if checks.overcommit_memory.is_some_and(|mode| mode != 1) {
        log::warn!(
            "WARNING Memory overcommit must be enabled! Otherwise the fork for a background save can fail when memory \
             is short. Run 'sysctl vm.overcommit_memory=1', and put that setting into /etc/sysctl.conf."
        );
    }
    if checks.transparent_hugepages.as_deref() == Some("always") && !config.disable_thp {
        log::warn!(
            "WARNING You have Transparent Huge Pages (THP) support enabled, which raises latency and memory use after \
             a fork. Set disable-thp yes, or 'madvise' in /sys/kernel/mm/transparent_hugepage/enabled."
        );
    }
}

pub fn log_ready(config: &Config) {
    if config.port != 0 {
        log::info!("Ready to accept connections tcp");
    }
    if config.tls_port != 0 {
        log::info!("Ready to accept connections tls");
    }
    if !config.unixsocket.is_empty() {
        log::info!("Ready to accept connections unix");
    }
}

/// The number of memory test passes. Each takes one or two seconds per gigabyte.
const ROUNDS: u32 = 50;

/// Runs `--test-memory` and returns the exit code.
pub fn test_memory(megabytes: usize) -> i32 {
    let report_round = |round| println!("Round {round} of {ROUNDS} over {megabytes} MB");
    match memory_test::test_free_memory(megabytes.saturating_mul(1 << 20), ROUNDS, report_round) {
        None => {
            eprintln!("Unable to allocate {megabytes} MB.");
            1
        }
        Some(false) => {
            println!(
                "MEMORY ERROR: the data read back differs from the data written. Replace the memory of this machine."
            );
            1
        }
        Some(true) => {
            println!(
                "Your memory passed this test. If you are still in doubt, run memtest86 or memtester for some hours."
            );
            0
        }
    }
}

/// Runs `--check-system`, which checks the kernel settings, and returns the exit code.
pub fn check_system() -> i32 {
    let checks = kernel::kernel_checks();
    let results = [
        (
            "clocksource",
            checks
                .clocksource
                .as_deref()
                .is_none_or(|source| ["tsc", "kvm-clock", "arch_sys_counter"].contains(&source)),
            "reading the clock needs a system call: write 'tsc' to \
             /sys/devices/system/clocksource/clocksource0/current_clocksource if it is available",
        ),
        (
            "overcommit",
            checks.overcommit_memory.is_none_or(|mode| mode == 1),
            "a background save may fail when memory is low: run sysctl vm.overcommit_memory=1",
        ),
        (
            "transparent huge pages",
            checks.transparent_hugepages.as_deref() != Some("always"),
            "a background save copies more memory than necessary: write 'madvise' to \
             /sys/kernel/mm/transparent_hugepage/enabled",
        ),
    ];
    for (name, good, advice) in results {
        println!("[{name}] {}", if good { "OK" } else { advice });
    }
    i32::from(!results.iter().all(|(_, good, _)| *good))
}
