//! INFO server, clients and cpu.
//!
//! Counterpart in C Redis: the same sections of `genRedisInfoString`.

use redstart_base::crc64;
use redstart_os::sys::process::{CpuScope, CpuTime, cpu_time};
use redstart_os::sys::{kernel, notify};
use redstart_store::config::Supervised;

use super::InfoWriter;
use super::writer::InfoValue;
use crate::Server;
use crate::exec::pause::PauseScope;
use crate::runtime::version::{self, REDSTART_VERSION};

/// The LRU clock has 24 bits.
const LRU_CLOCK_MASK: i64 = (1 << 24) - 1;

pub fn server(srv: &Server, out: &mut InfoWriter) {
    let id = &srv.identity;
    let commit = version::commit();
    let build = [REDSTART_VERSION, commit.sha1, std::env::consts::ARCH].concat();
    let build = format!("{:x}", crc64::update(0, build.as_bytes()));
    let uptime = srv.clock.mono_us().saturating_sub(id.started_mono_us) / 1_000_000;
    let mode = srv.mode();
    let lines: &[(&str, &dyn InfoValue)] = &[
        ("redis_version", &srv.config.compat_version.reported()),
        ("redstart_version", &REDSTART_VERSION),
        ("redis_git_sha1", &commit.sha1),
        ("redis_git_dirty", &u8::from(commit.is_dirty)),
        ("redis_build_id", &build),
        ("redis_mode", &mode),
        ("os", &kernel::uname()),
        ("arch_bits", &usize::BITS),
        ("monotonic_clock", &srv.clock.description()),
        ("multiplexing_api", &"epoll"),
        ("atomicvar_api", &"c11-builtin"),
        // The value that Redis reports when it is not built with GCC.
        ("gcc_version", &"0.0.0"),
        ("process_id", &std::process::id()),
        ("process_supervised", &supervised(srv.config.supervised)),
        ("run_id", &id.run_id.as_str()),
        ("tcp_port", &srv.config.main_port()),
        ("server_time_usec", &srv.clock.now_us()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / 86_400)),
        ("hz", &srv.clients.effective_hz(&srv.config)),
        ("configured_hz", &srv.config.hz),
        ("lru_clock", &(srv.clock.now().secs() & LRU_CLOCK_MASK)),
        ("executable", &id.executable),
        ("config_file", &id.config_file.display().to_string()),
        ("io_threads_active", &0),
    ];
    out.lines(lines);
    if !srv.config.availability_zone.is_empty() {
        out.line("availability_zone", &srv.config.availability_zone);
    }
    if let Some(left) = srv.event_loop.shutdown_in_ms(&srv.clock) {
        out.line("shutdown_in_milliseconds", left);
        out.flag("shutdown_save_failed", srv.event_loop.has_failed_stop());
    }
    listeners(srv, out);
}

/// Writes one line per listener type, as Redis 7.2 does.
fn listeners(srv: &Server, out: &mut InfoWriter) {
    let config = &srv.config;
    let mut count = 0;
    if config.port != 0 {
        let binds: String = config.bind.iter().map(|address| format!(",bind={address}")).collect();
        out.line("listener0", format_args!("name=tcp{binds},port={}", config.port));
        count += 1;
    }
    if config.tls_port != 0 {
        let binds: String = config.bind.iter().map(|address| format!(",bind={address}")).collect();
        out.line(format_args!("listener{count}"), format_args!("name=tls{binds},port={}", config.tls_port));
        count += 1;
    }
    if !config.unixsocket.is_empty() {
        out.line(format_args!("listener{count}"), format_args!("name=unix,bind={}", config.unixsocket));
    }
}

fn supervised(setting: Supervised) -> &'static str {
    match setting {
        Supervised::Systemd => "systemd",
        Supervised::Upstart => "upstart",
        Supervised::Auto if notify::is_supervised_systemd() => "systemd",
        Supervised::Auto | Supervised::No => "no",
    }
}

pub fn clients(srv: &Server, out: &mut InfoWriter) {
    let (input, output) = srv.clients.cron.recent_peaks();
    out.numbers(&[
        ("connected_clients", srv.clients.open_count().saturating_sub(srv.replication.replicas.len()) as u64),
        ("cluster_connections", srv.bus_connections() as u64),
        ("maxclients", srv.config.maxclients as u64),
        ("client_recent_max_input_buffer", input as u64),
        ("client_recent_max_output_buffer", output as u64),
        ("blocked_clients", srv.clients.parked() as u64),
        ("tracking_clients", srv.tracking.clients.len() as u64),
        ("pubsub_clients", srv.pubsub.clients as u64),
        ("watching_clients", srv.watch.clients() as u64),
        ("clients_in_timeout_table", srv.blocking.timer_count() as u64),
        ("total_watched_keys", srv.watch.key_count() as u64),
        ("total_blocking_keys", srv.blocking.key_count() as u64),
        ("total_blocking_keys_on_nokey", 0),
    ]);
    let (reason, actions, left_ms) = srv.pause.dominant().map_or(("none", "none", 0), |(purpose, (scope, until))| {
        let actions = if scope == PauseScope::Everything { "all" } else { "write" };
        (purpose.name(), actions, until.since(srv.clock.steady()).max(0))
    });
    out.lines(&[("paused_reason", &reason), ("paused_actions", &actions), ("paused_timeout_milliseconds", &left_ms)]);
}

pub fn cpu(_: &Server, out: &mut InfoWriter) {
    let mut both = |suffix: &str, time: CpuTime| {
        let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
        out.line(format_args!("used_cpu_sys{suffix}"), seconds(time.sys_us));
        out.line(format_args!("used_cpu_user{suffix}"), seconds(time.user_us));
    };
    both("", cpu_time(CpuScope::Process));
    both("_children", cpu_time(CpuScope::Children));
    both("_main_thread", cpu_time(CpuScope::Thread));
}
