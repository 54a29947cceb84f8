//! The parts of a new configuration that may be refused: by the kernel, by another process, by this release.
//!
//! *Duty:* try each of them, and say why it cannot be. *Does not know:* which directives ask for it (`ATTEMPTS`).
//! *Invariant:* an attempt sees the server and cannot change it. What it gets (sockets, an open folder, another score)
//! is in the [`Step`] that puts it to use, and goes back if that is dropped instead. So a refusal has nothing to undo.
//! *Counterpart in C Redis:* those `apply` functions of `config.c` that return 0.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::base::errors::reason;
use crate::config::{Config, OomScoreAdj};
use crate::net::{Listener, SuspendedListeners};
use crate::server::tls::Tls;
use crate::server::{Server, startup};
use crate::sys::{alloc, collate, fork, process};

/// Puts to use what an attempt has got.
pub struct PreparedChange {
    /// Nothing can be refused any more when it is taken, so it has no answer.
    pub commit: Box<dyn FnOnce(&mut Server)>,
    /// Sockets that it holds until then, which no child may keep.
    pub sockets: Vec<RawFd>,
}

impl PreparedChange {
    fn new(commit: impl FnOnce(&mut Server) + 'static) -> PreparedChange {
        PreparedChange { commit: Box::new(commit), sockets: Vec::new() }
    }
}

/// `wished` is the configuration that will be in force if nothing is refused; the attempt may bring its own directive
/// into the form in which it is kept.
pub type PrepareFn = fn(&Server, wished: &mut Config) -> Result<PreparedChange, String>;

/// For what was only looked at.
fn nothing_to_do() -> PreparedChange {
    PreparedChange::new(|_| ())
}

/// Takes back what was done to the process, unless the change is kept.
struct UndoGuard<F: FnMut()>(Option<F>);

impl<F: FnMut()> UndoGuard<F> {
    fn keep(mut self) {
        self.0 = None;
    }
}

impl<F: FnMut()> Drop for UndoGuard<F> {
    fn drop(&mut self) {
        if let Some(undo) = &mut self.0 {
            undo();
        }
    }
}

/// The limit of open files is only ever raised. If something else is refused it stays: more files may be opened than
/// anybody wants to.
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

/// The folder is opened now and entered later, which needs no more than that it is open.
pub fn working_dir(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    if new_config.dir.is_empty() {
        // As chdir says; joined with a dot it would be where we are.
        return Err(reason(&io::Error::from_raw_os_error(libc::ENOENT)));
    }
    // To find the dot in a folder takes the permission that entering it takes.
    let path = Path::new(&new_config.dir).join(".");
    let open = OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(&path);
    let dir: File = open.map_err(|error| reason(&error))?;
    let absolute = std::fs::canonicalize(&path).map_err(|error| reason(&error))?;
    new_config.dir = absolute.to_string_lossy().into_owned();
    Ok(PreparedChange::new(move |srv| {
        if let Err(error) = nix::unistd::fchdir(&dir) {
            log::error!("Entering {} failed: {}", srv.config.dir, reason(&error.into()));
        }
        srv.aof_dir_changed();
    }))
}

/// The environment may name a locale that is not installed, which is no mistake of who leaves the choice to it.
pub fn locale(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let name = new_config.locale_collate.clone();
    if !name.is_empty() && !collate::is_known(&name) {
        return Err("Invalid locale name".to_owned());
    }
    Ok(PreparedChange::new(move |srv| {
        srv.ks.settings.sort_key = collate::set_locale(&name).then_some(collate::sort_key)
    }))
}

/// Each line of the log opens the file anew, so opening it once more changes nothing.
pub fn log_file(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    if !new_config.logfile.is_empty() {
        let open = OpenOptions::new().append(true).create(true).mode(0o644).open(&new_config.logfile);
        open.map_err(|error| format!("Can't open the log file: {}", reason(&error)))?;
    }
    Ok(PreparedChange::new(|srv| {
        if let Err(reason) = startup::open_log(&srv.config) {
            log::warn!("{reason}");
        }
    }))
}

/// Certificates, keys and what else TLS needs. Connections that there are go on as they began.
pub fn certificates(_: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let tls = Tls::read(new_config).map_err(|reason| {
        log::warn!("Failed to configure TLS: {reason}");
        "Unable to update TLS configuration. Check server logs.".to_owned()
    })?;
    let tls = tls.log_warnings();
    Ok(PreparedChange::new(move |srv| srv.tls = tls))
}

/// Sockets for `bind`, `port` and `tls-port`, beside those that there are. On the same port these make room for as long as the
/// attempt lasts.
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
    let sockets = suspended.descriptors().chain(fresh.iter().map(Listener::fd)).collect();
    // In this order a refusal elsewhere closes the new sockets before the old ones come back.
    let held = (fresh, suspended);
    let commit = move |srv: &mut Server| {
        let (fresh, suspended) = held;
        suspended.retire();
        install_tcp(srv, fresh);
    };
    Ok(PreparedChange { commit: Box::new(commit), sockets })
}

/// Puts `fresh` in the place of all TCP listeners. Each listener is registered anew, as its index may be another; that
/// also brings back an event that had been reported under the old one.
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

/// Which of `oom-score-adj-values` is for what.
const OOM_MASTER: usize = 0;
const OOM_REPLICA: usize = 1;
pub const OOM_CHILD: usize = 2;

/// By the directives and by the role.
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
    let undo = UndoGuard(Some(move || {
        if let Err(error) = fork::set_oom_score_adj(now) {
            log::warn!("Unable to write oom_score_adj: {}", reason(&error));
        }
    }));
    Ok(PreparedChange::new(move |srv| {
        undo.keep();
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

impl Server {
    /// What the kernel is to be told of a process of ours, while `oom-score-adj` is on.
    pub fn oom_score(&self, class: usize) -> i32 {
        score_of(&self.config, self.identity.oom_score_before.unwrap_or(0), class)
    }
}

/// A thread of the allocator's own gives pages back, or none.
pub fn allocator_thread(srv: &Server, new_config: &mut Config) -> Result<PreparedChange, String> {
    let before = srv.config.jemalloc_bg_thread;
    if !alloc::set_background_purge(new_config.jemalloc_bg_thread) {
        return Err("The allocator refuses".to_owned());
    }
    let undo = UndoGuard(Some(move || {
        alloc::set_background_purge(before);
    }));
    Ok(PreparedChange::new(move |_| undo.keep()))
}
