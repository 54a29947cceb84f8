//! The prepare phase of a configuration change: the steps that can fail.
//!
//! Each function acquires what a new setting needs, or reports why the kernel, another process or this build prevents
//! it. `PREPARE_RULES` maps directives to these functions.
//!
//! Invariants: a prepare function can read the server but not modify it. Whatever it acquires (sockets, an open
//! directory, a new OOM score) is held by the returned `PreparedChange` and is released if that is dropped uncommitted,
//! so a failure needs no rollback.
//!
//! Counterpart in C Redis: the `apply` functions of `config.c` that can return 0.

use std::fs::{File, OpenOptions};
use std::io;
use std::mem::DropGuard;
use std::os::fd::RawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use redstart_base::errors::reason;
use redstart_coordination::cluster::Cluster;
use redstart_os::net::{Listener, SuspendedListeners};
use redstart_os::sys::{alloc, collate, fork, process};
use redstart_store::config::check::require_protected_bus;
use redstart_store::config::{BusProtection, Config, OomScoreAdj};

use crate::cluster::secret;
use crate::diagnostics::metrics;
use crate::runtime::identity::Identity;
use crate::runtime::tls::Tls;
use crate::{Server, startup};

/// A configuration change whose fallible steps have succeeded, and which is ready to commit.
pub struct PreparedChange {
    /// Commits the change. Cannot fail.
    pub commit: Box<dyn FnOnce(&mut Server)>,
    /// Sockets opened for this change and held until it is committed. A child forked meanwhile must close them.
    pub sockets: Vec<RawFd>,
}

impl PreparedChange {
    fn new(commit: impl FnOnce(&mut Server) + 'static) -> PreparedChange {
        PreparedChange { commit: Box::new(commit), sockets: Vec::new() }
    }
}

/// A function that runs the fallible step of one configuration change. It receives the new configuration, which takes
/// effect if all such steps succeed. The function may normalize the value of its own directive in that configuration.
pub type PrepareFn = fn(&Server, wished: &mut Config) -> Result<PreparedChange, String>;

/// Returns a `PreparedChange` with nothing to commit, for prepare functions that only validate a setting.
fn nothing_to_do() -> PreparedChange {
    PreparedChange::new(|_| ())
}

/// Refuses to switch `min-replicas-to-ack` off on a restarted master whose data would then replace newer data.
pub fn ack_group(cluster: Option<&Cluster>, new_config: &Config) -> Result<PreparedChange, String> {
    if let Some(cluster) = cluster.filter(|_| new_config.min_replicas_to_ack == 0) {
        cluster.check_group_may_end()?;
    }
    Ok(nothing_to_do())
}

/// Derives the keys of `cluster-secret`. Refuses protected mode if nothing authenticates the cluster bus, or if it
/// would disconnect a known node.
pub fn protected_bus(srv: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    require_protected_bus(new_config)?;
    let keys = secret::derive_keys(new_config)?;
    if let (Some(node), Some(keys)) = (&srv.cluster, &keys)
        && new_config.cluster_bus_port_protected_mode == BusProtection::Yes
        && !node.secret.is_required()
    {
        node.check_links_are_protected(&srv.links, keys)?;
    }
    Ok(PreparedChange::new(move |srv| {
        if let Some(node) = &mut srv.cluster {
            node.secret.replace_keys(&mut srv.links, keys, &srv.config);
        }
    }))
}

/// Raises the open file limit to fit `maxclients`. The limit is never lowered, not even if the rest of the
/// configuration change fails, because a higher limit is harmless.
pub fn file_limit(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let files = new_config.maxclients as u64 + startup::RESERVED_FDS;
    let limit = process::adjust_nofile_limit(files).map_err(|e| e.to_string())?;
    if limit.got >= files {
        return Ok(nothing_to_do());
    }
    Err(format!(
        "The operating system is not able to handle the specified number of clients, try with {}",
        limit.got.saturating_sub(startup::RESERVED_FDS)
    ))
}

/// Opens the new working directory (`dir`), so that committing the change only has to call `fchdir`.
pub fn working_dir(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    if new_config.dir.is_empty() {
        // Reject an empty path, as `chdir` does. Joined with "." below, it would resolve to the current directory.
        return Err(reason(&io::Error::from_raw_os_error(libc::ENOENT)));
    }
    // Append "." so that a missing permission fails this open and not the later `fchdir`. Resolving "." in a directory
    // requires the same permission as entering it.
    let path = Path::new(&new_config.dir).join(".");
    let open = OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(&path);
    let dir: File = open.map_err(|error| reason(&error))?;
    let absolute = std::fs::canonicalize(&path).map_err(|error| reason(&error))?;
    new_config.dir = absolute.to_string_lossy().into_owned();
    Ok(PreparedChange::new(move |srv| {
        if let Err(error) = nix::unistd::fchdir(&dir) {
            log::error!("Failed to change the working directory to {}: {}", srv.config.dir, reason(&error.into()));
        }
        srv.persistence.aof_dir_changed(&srv.config);
    }))
}

/// Validates `locale-collate`. An empty value selects the environment's locale and is accepted even if that locale is
/// not installed.
pub fn locale(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let name = new_config.locale_collate.clone();
    if !name.is_empty() && !collate::is_known(&name) {
        return Err("Invalid locale name".to_owned());
    }
    Ok(PreparedChange::new(move |srv| {
        srv.ks.settings.sort_key = collate::set_locale(&name).then_some(collate::sort_key)
    }))
}

/// Checks that the log file can be opened. This has no side effect, because the logger reopens the file for every line.
pub fn log_file(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    if !new_config.logfile.is_empty() {
        let open = redstart_os::sys::log::open_append(new_config.logfile.as_ref());
        open.map_err(|error| format!("Can't open the log file: {}", reason(&error)))?;
    }
    Ok(PreparedChange::new(|srv| {
        if let Err(reason) = startup::open_log(&srv.config) {
            log::warn!("{reason}");
        }
    }))
}

/// Loads the TLS certificates, keys and settings. Existing connections keep their old settings.
pub fn certificates(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let tls = Tls::read(new_config).map_err(|reason| {
        log::warn!("Failed to configure TLS: {reason}");
        "Unable to update TLS configuration. Check server logs.".to_owned()
    })?;
    let tls = tls.log_warnings();
    Ok(PreparedChange::new(move |srv| srv.tls = tls))
}

/// Opens new sockets for `bind`, `port` and `tls-port` while keeping the existing ones. Existing listeners on the same
/// port are suspended until the change is committed or dropped.
pub fn sockets(srv: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let old = || srv.event_loop.listeners.iter().map(|(listener, _)| listener);
    let conflicting = old().filter(|listener| {
        listener.local_port().is_some_and(|port| port == new_config.port || port == new_config.tls_port)
    });
    let opened = SuspendedListeners::suspend(conflicting, new_config.tcp_backlog)
        .map_err(|error| error.to_string())
        .and_then(|suspended| startup::open_tcp(new_config).map(|fresh| (suspended, fresh)));
    let (suspended, fresh) = opened.map_err(|error| {
        if (new_config.port, new_config.tls_port) == (srv.config.port, srv.config.tls_port) {
            log::warn!("Listening on {} failed: {error}", new_config.bind.join(" "));
            return "Failed to bind to specified addresses.".to_owned();
        }
        log::warn!("Listening on port {} failed: {error}", new_config.main_port());
        "Unable to listen on this port. Check server logs.".to_owned()
    })?;
    Ok(switch_listeners(suspended, fresh, install_tcp))
}

/// Opens new sockets for `metrics-bind` and `metrics-port`, in the same way as `sockets`.
pub fn metrics_sockets(srv: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let old = srv.diagnostics.metrics.listeners();
    let conflicting = old.filter(|listener| listener.local_port() == Some(new_config.metrics_port));
    let suspended = SuspendedListeners::suspend(conflicting, new_config.tcp_backlog).map_err(|error| reason(&error))?;
    let fresh = metrics::open_listeners(new_config)
        .map_err(|_| "Unable to listen on this address and port. Check server logs.".to_owned())?;
    Ok(switch_listeners(suspended, fresh, |srv, fresh| {
        srv.diagnostics.metrics.replace_listeners(&mut srv.net, &srv.config, fresh);
    }))
}

/// Returns a change that gives up the `suspended` listeners and passes the `fresh` ones to `install`.
fn switch_listeners(
    suspended: SuspendedListeners,
    fresh: Vec<Listener>,
    install: fn(&mut Server, Vec<Listener>),
) -> PreparedChange {
    let sockets = suspended.descriptors().chain(fresh.iter().map(Listener::fd)).collect();
    // Drop order matters: if the CONFIG SET fails later, the new sockets must close before the old ones resume
    // listening.
    let held = (fresh, suspended);
    let commit = move |srv: &mut Server| {
        let (fresh, suspended) = held;
        suspended.retire();
        install(srv, fresh);
    };
    PreparedChange { commit: Box::new(commit), sockets }
}

/// Replaces all TCP listeners with `fresh`. Every listener is re-registered because its index may change.
/// Re-registering also reports again any event that was pending under the old index.
fn install_tcp(srv: &mut Server, fresh: Vec<Listener>) {
    let mut kept = fresh;
    for (mut listener, token) in std::mem::take(&mut srv.event_loop.listeners) {
        srv.net.remove(&mut listener, token);
        if listener.is_unix() {
            kept.push(listener);
        }
    }
    for listener in kept {
        if let Err(reason) = srv.add_listener(listener) {
            log::error!("{reason}");
        }
    }
}

/// Indexes into `oom-score-adj-values`.
const OOM_MASTER: usize = 0;
const OOM_REPLICA: usize = 1;
pub const OOM_CHILD: usize = 2;

/// Sets the process's `oom_score_adj` according to the configuration and the replication role.
pub fn oom_score(srv: &Server, new_config: &Config) -> Result<PreparedChange, String> {
    let is_on = new_config.oom_score_adj != OomScoreAdj::No;
    let was = srv.identity.oom_score_before;
    if !is_on && was.is_none() {
        return Ok(nothing_to_do());
    }
    let now = fork::oom_score_adj();
    let before = was.unwrap_or(now);
    let class = if srv.replication.is_replica() { OOM_REPLICA } else { OOM_MASTER };
    let score = if is_on { score_of(new_config, before, class) } else { before };
    fork::set_oom_score_adj(score).map_err(|error| {
        log::warn!("Unable to write oom_score_adj: {}", reason(&error));
        "Failed to set current oom_score_adj. Check server logs.".to_owned()
    })?;
    let undo = DropGuard::new((), move |()| {
        if let Err(error) = fork::set_oom_score_adj(now) {
            log::warn!("Unable to write oom_score_adj: {}", reason(&error));
        }
    });
    Ok(PreparedChange::new(move |srv| {
        DropGuard::dismiss(undo);
        srv.identity.oom_score_before = is_on.then_some(before);
    }))
}

fn score_of(config: &Config, before: i32, class: usize) -> i32 {
    let base = match config.oom_score_adj {
        OomScoreAdj::Relative => before,
        OomScoreAdj::Absolute | OomScoreAdj::No => 0,
    };
    (base + config.oom_score_adj_values[class]).clamp(-1000, 1000)
}

impl Identity {
    /// Returns the `oom_score_adj` value to use while `oom-score-adj` is enabled. `class` is the index into
    /// `oom-score-adj-values`: master, replica or background child.
    pub fn oom_score(&self, config: &Config, class: usize) -> i32 {
        score_of(config, self.oom_score_before.unwrap_or(0), class)
    }
}

/// Starts or stops the allocator's background thread, which returns unused pages to the kernel.
pub fn allocator_thread(srv: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let before = srv.config.jemalloc_bg_thread;
    if !alloc::set_background_purge(new_config.jemalloc_bg_thread) {
        return Err("The allocator rejected the background thread setting (jemalloc-bg-thread)".to_owned());
    }
    let undo = DropGuard::new((), move |()| {
        alloc::set_background_purge(before);
    });
    Ok(PreparedChange::new(move |_| DropGuard::dismiss(undo)))
}
