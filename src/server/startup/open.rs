//! Server construction: state, listening sockets, pid file and process title.
//!
//! Counterpart in C Redis: `initServer`, `listenToPort`, `redisSetProcTitle`, `createPidFile`.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_base::rng::Rng;
use redstart_coordination::cluster::Slot;
use redstart_os::net::Listener;
use redstart_os::net::listener::{addresses, remove_socket};
use redstart_os::sys::bio::Bio;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::process::PidFile;
use redstart_os::sys::{affinity, alloc, crash, process, signals, title};
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::{Config, Finding, Mode, RawDirective, Severity};
use redstart_store::keyspace::Keyspace;
use redstart_store::tracking::{Keys, Tracking};

use super::StartupError;
use crate::Server;
use crate::diagnostics::metrics;
use crate::exec::registry::Registry;
use crate::replication::Replication;
use crate::runtime::event_loop::{Reactor, Route};
use crate::runtime::tls::Tls;
use crate::sentinel::SentinelNode;

/// The pid file of a daemon that has no `pidfile` configured.
const DEFAULT_PIDFILE: &str = "/var/run/redis.pid";

pub(crate) fn build(
    argv: &[std::ffi::OsString],
    config: Config,
    file: Option<PathBuf>,
    clock: Clock,
    mode: Mode,
) -> Result<Box<Server>, StartupError> {
    alloc::claim_main_thread();
    // Clients must not be able to guess the RNG seed. `RandomState` gets kernel randomness without opening a file.
    let mut rng = Rng::new(RandomState::new().hash_one(std::process::id()));
    let mut net = reactor()?;
    if let Some(fd) = signals::wake_fd() {
        net.add_fd(fd.as_raw_fd(), Route::Wake).map_err(|e| format!("Can't watch for signals: {}", reason(&e)))?;
    }
    let registry = build_registry(&config, mode)?;
    let identity = crate::runtime::identity::Identity::new(argv, file, &clock, &mut rng);
    let replication = Replication::new(RunId::random(&mut rng), config.repl_backlog_size, clock.steady());
    let persistence = crate::persistence::Persistence::new(clock.now());
    let ks = keyspace(&config, &clock, rng.next_u64());
    let sentinel = match mode {
        Mode::Server => None,
        Mode::Sentinel => Some(Box::new(SentinelNode::read(&config, &clock, &mut rng)?)),
    };
    let tls = Tls::read(&config).map_err(|reason| format!("Failed to configure TLS: {reason}"))?.log_warnings();
    let bio = background_threads(&config.bio_cpulist)?;
    let mut srv = Box::new(Server {
        ks,
        clients: Default::default(),
        net,
        acl: crate::client::acl::AclState::new(&registry),
        registry,
        expiry: Default::default(),
        exec: Default::default(),
        event_loop: Default::default(),
        evict: Default::default(),
        migrations: Default::default(),
        links: Default::default(),
        watch: Default::default(),
        subscribers: Default::default(),
        coordinator: Default::default(),
        blocking: Default::default(),
        pubsub: Default::default(),
        tracking: Tracking { keys: Keys::new(rng.next_u64()), ..Tracking::default() },
        script_run: Default::default(),
        ldb: Default::default(),
        defrag: Default::default(),
        conversion: Default::default(),
        scripts: Default::default(),
        functions: Default::default(),
        pause: Default::default(),
        config,
        clock,
        stats: Default::default(),
        bio,
        identity,
        persistence,
        huge_pages: Default::default(),
        diagnostics: Default::default(),
        replication,
        cluster: None,
        sentinel,
        tls,
    });
    srv.apply_all_config();
    Ok(srv)
}

fn background_threads(cpu_list: &str) -> Result<Bio, String> {
    Bio::start(cpu_list, |error| log::warn!("{}", affinity::failure_message("bio_cpulist", cpu_list, &error)))
        .map_err(|e| format!("Can't start the background thread: {}", reason(&e)))
}

fn reactor() -> Result<Reactor, String> {
    let mut net = Reactor::new().map_err(|e| format!("Can't create the event loop: {}", reason(&e)))?;
    if let Err(error) = net.add_timer() {
        log::debug!("Can't create the event loop timer; using poll timeouts instead: {}", reason(&error));
    }
    Ok(net)
}

/// Creates an empty keyspace.
fn keyspace(config: &Config, clock: &Clock, seed: u64) -> Keyspace {
    let mut ks = Keyspace::new(config.databases as usize, seed);
    ks.access.tick(clock.steady());
    if config.cluster_enabled {
        ks.enable_cluster_mode(config.cluster_databases as usize, |key| Slot::of(key).index());
    }
    ks
}

/// Adds an error finding for each invalid `rename-command` line.
pub fn validate_renames(loaded: &mut LoadedConfig, mode: Mode) {
    if loaded.config.rename_command.is_empty() {
        return;
    }
    let mut registry = Registry::new(mode);
    for line in &loaded.config.rename_command {
        if let Err(reason) = rename(line, &mut registry) {
            loaded.findings.push(Finding::new(Severity::Error, &line.origin, reason));
        }
    }
}

/// Returns the command table with the names that `config` gives the commands.
pub fn build_registry(config: &Config, mode: Mode) -> Result<Registry, StartupError> {
    let mut registry = Registry::new(mode);
    for line in &config.rename_command {
        rename(line, &mut registry)?;
    }
    Ok(registry)
}

/// Applies one `rename-command` line to `registry`.
fn rename(line: &RawDirective, registry: &mut Registry) -> Result<(), StartupError> {
    let [old, new] = line.words.as_slice() else { return Ok(()) };
    if registry.command(old).is_none() {
        return Err(format!("rename-command: no such command '{}'", old.escape_ascii()));
    }
    if !registry.rename(old, new) {
        return Err(format!("rename-command: target command name '{}' already exists", new.escape_ascii()));
    }
    Ok(())
}

impl Server {
    /// Opens all listening sockets of the configuration.
    pub fn listen_all(&mut self) -> Result<(), StartupError> {
        check_has_endpoint(&self.config)?;
        for listener in open_tcp(&self.config)? {
            self.add_listener(listener)?;
        }
        if !self.config.unixsocket.is_empty() {
            let path = self.config.unixsocket.clone();
            let listener = Listener::unix(Path::new(&path), self.config.unixsocketperm, self.config.tcp_backlog);
            let listener = listener.map_err(|error| unix_socket_error(&path, &error))?;
            // Store the absolute path, because `CONFIG SET dir` may change the working directory.
            self.identity.unix_socket = std::path::absolute(&path).ok();
            self.add_listener(listener)?;
        }
        let listeners = metrics::open_listeners(&self.config)?;
        self.diagnostics.metrics.replace_listeners(&mut self.net, &self.config, listeners);
        Ok(())
    }

    /// Stops listening and removes the Unix socket. The pid file stays until [`Server::release_for_exit`].
    pub fn stop_listening(&mut self) {
        if self.identity.pidfile.is_some() {
            log::info!("Removing the pid file.");
        }
        self.event_loop.listeners.clear();
        self.diagnostics.metrics.replace_listeners(&mut self.net, &self.config, Vec::new());
        if let Some(path) = self.identity.unix_socket.take() {
            log::info!("Removing the unix socket file.");
            remove_socket(&path);
        }
    }

    /// Releases locks and ports, and only then removes the pid file and closes the clients. Restart scripts start the
    /// next server as soon as the pid file disappears or their connection closes.
    pub(super) fn release_for_exit(mut self: Box<Server>) {
        let (pidfile, clients) = (self.identity.pidfile.take(), std::mem::take(&mut self.clients));
        self.ks.leak();
        self.subscribers.modules.leak();
        drop(self);
        if let Some(pidfile) = pidfile {
            pidfile.remove();
        }
        drop(clients);
    }

    /// Registers a listening socket with the event loop.
    pub fn add_listener(&mut self, mut listener: Listener) -> Result<(), StartupError> {
        mark_listener(&listener, &self.config);
        let index = self.event_loop.listeners.len() as u32;
        let token = self.net.add(&mut listener, Route::Listener(index));
        let token = token.map_err(|e| format!("Can't watch a listening socket: {}", reason(&e)))?;
        self.event_loop.listeners.push((listener, token));
        Ok(())
    }
}

/// Applies `socket-mark-id` to a listening socket.
pub fn mark_listener(listener: &Listener, config: &Config) {
    let mark = config.socket_mark_id;
    if mark != 0
        && let Err(error) = listener.mark(mark)
    {
        log::warn!("Failed to set socket-mark-id {mark} on a listening socket: {}", reason(&error));
    }
}

/// Returns an error if the configuration has no port or Unix socket to listen on.
pub fn check_has_endpoint(config: &Config) -> Result<(), StartupError> {
    let has_port = config.main_port() != 0 && !config.bind.is_empty();
    if !has_port && config.unixsocket.is_empty() {
        return Err("Configured to not listen anywhere, exiting. Set 'port' and 'bind', or 'unixsocket'.".to_owned());
    }
    Ok(())
}

/// Returns the error message for a Unix socket that cannot be opened, with a hint if the path is in use.
pub fn unix_socket_error(path: &str, error: &io::Error) -> StartupError {
    let hint = match error.kind() {
        ErrorKind::AddrInUse => "; the path is used by a running server or is not a socket: change 'unixsocket'",
        _ => "",
    };
    format!("Failed opening Unix socket: bind: {} ({path}{hint})", reason(error))
}

/// Opens the listening sockets for `port` and `tls-port` on every `bind` address.
pub fn open_tcp(config: &Config) -> Result<Vec<Listener>, StartupError> {
    let open = |port| open_on_each_address(&config.bind, port, |address| Listener::tcp(address, config.tcp_backlog));
    let mut listeners = open(config.port)?;
    listeners.extend(open(config.tls_port)?.into_iter().map(Listener::for_tls));
    Ok(listeners)
}

/// Calls `open` for `port` on each address in `bind` and returns the results.
pub fn open_on_each_address<T>(
    bind: &[String],
    port: u16,
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> Result<Vec<T>, StartupError> {
    let listen_error = || format!("Failed listening on port {port} (tcp), aborting.");
    if port == 0 {
        return Ok(Vec::new());
    }
    let mut sockets = Vec::new();
    for word in bind {
        // A leading dash makes the address optional: it is skipped if this machine does not have it.
        let (optional, name) = match word.strip_prefix('-') {
            Some(name) => (true, name),
            None => (false, word.as_str()),
        };
        if let Err(error) = open_name(name, port, &open, &mut sockets) {
            log::warn!("Could not create server TCP listening socket {name}:{port}: {}", reason(&error));
            if !(is_family_unsupported(&error) || optional && error.kind() == ErrorKind::AddrNotAvailable) {
                return Err(listen_error());
            }
        }
    }
    if sockets.is_empty() && !bind.is_empty() {
        return Err(listen_error());
    }
    Ok(sockets.into_iter().map(|(_, socket)| socket).collect())
}

/// Opens a socket on each address that `name` resolves to (`localhost` has one per family). Unavailable addresses are
/// an error only if none is available.
fn open_name<T>(
    name: &str,
    port: u16,
    open: &impl Fn(SocketAddr) -> io::Result<T>,
    sockets: &mut Vec<(SocketAddr, T)>,
) -> io::Result<()> {
    let (mut served, mut missing) = (false, None);
    for address in addresses(name, port)? {
        if sockets.iter().any(|(taken, _)| *taken == address) {
            served = true;
            continue;
        }
        match open(address) {
            Ok(socket) => {
                sockets.push((address, socket));
                served = true;
            }
            Err(error) if is_family_unsupported(&error) || error.kind() == ErrorKind::AddrNotAvailable => {
                missing = Some(error)
            }
            Err(error) => return Err(error),
        }
    }
    missing.filter(|_| !served).map_or(Ok(()), Err)
}

/// Returns true if `error` means that this machine does not support the address family.
fn is_family_unsupported(error: &io::Error) -> bool {
    let missing = [libc::EAFNOSUPPORT, libc::EPFNOSUPPORT, libc::EPROTONOSUPPORT, libc::ESOCKTNOSUPPORT];
    error.raw_os_error().is_some_and(|errno| missing.contains(&errno) || errno == libc::ENOPROTOOPT)
}

/// Writes the pid file and sets the process title.
pub fn set_pidfile_and_title(srv: &mut Server, background: bool) {
    if let Some(path) = pidfile(&srv.config, background) {
        match PidFile::write(Path::new(&path)) {
            Ok(file) => {
                crash::set_pidfile(Some(file.path()));
                srv.identity.pidfile = Some(file);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => warn_of_shared_pidfile(&path),
            // As in Redis 7.0, failing to write the pid file is not fatal.
            Err(error) => log::warn!("Failed to write PID file {path}: {}", reason(&error)),
        }
    }
    if srv.config.set_proc_title {
        title::set(&srv.process_title());
    }
}

/// Warns that another server holds the pid file. The file is left unchanged, because scripts use it to find that
/// server.
fn warn_of_shared_pidfile(path: &str) {
    let holder = process::read_pid_file(Path::new(path)).map_or_else(String::new, |pid| format!(" (process {pid})"));
    log::warn!(
        "The PID file {path} belongs to another running server{holder}, so this server does not write one. \
         Give each server its own 'pidfile'."
    );
}

/// Returns the path of the pid file, if one is to be written.
fn pidfile(config: &Config, background: bool) -> Option<String> {
    match config.pidfile.as_str() {
        "" if background => Some(DEFAULT_PIDFILE.to_owned()),
        "" => None,
        path => Some(path.to_owned()),
    }
}

impl Server {
    /// Returns the process title, expanded from `proc-title-template`.
    pub fn process_title(&self) -> String {
        let address = match self.config.bind.first().map(|a| a.trim_start_matches('-')) {
            _ if self.config.main_port() == 0 => String::new(),
            None | Some("*") => "*".to_owned(),
            Some("::*") => "::*".to_owned(),
            Some(name) => name.to_owned(),
        };
        let listen = if self.config.main_port() != 0 {
            format!("{address}:{}", self.config.main_port())
        } else {
            self.config.unixsocket.clone()
        };
        let mode = match self.mode() {
            "standalone" => String::new(),
            mode => format!("[{mode}]"),
        };
        let fields = [
            ("{title}", self.identity.program.clone()),
            ("{listen-addr}", listen),
            ("{server-mode}", mode),
            ("{port}", self.config.port.to_string()),
            ("{tls-port}", self.config.tls_port.to_string()),
            ("{unixsocket}", self.config.unixsocket.clone()),
            ("{config-file}", self.identity.config_file.display().to_string()),
        ];
        let template = self.config.proc_title_template.clone();
        let title = fields.iter().fold(template, |text, (name, value)| text.replace(name, value));
        title.trim_end().to_owned()
    }
}
