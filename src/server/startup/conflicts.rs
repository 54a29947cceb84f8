//! The part of `--check-config` that finds ports and files held by running processes.
//!
//! Reports each conflict, unless the holder is the server that the checked file configures, because a restart releases
//! what that server holds.
//!
//! Invariants: no file is created or changed, and no password is sent. A holder that cannot be identified causes a
//! warning, never an error.
//!
//! Counterpart in C Redis: none.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use redstart_os::net::listener;
use redstart_os::sys::file_lock::{FileLock, LockError, LockInfo};
use redstart_os::sys::{process, procfs};
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::values::Origin;
use redstart_store::config::{Config, Finding, Mode, Severity};

use super::files;
use crate::cluster;

const INFO_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_INFO_BYTES: u64 = 16 << 10;

/// How the process that listens on a port relates to the configuration file being checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    /// The process was started with the configuration file being checked.
    SameFile,
    /// The process uses the same `dir` or `pidfile` as the checked configuration file, so that file is probably a new
    /// version of the process's configuration.
    SameInstance,
    Other,
    Unknown,
}

/// A configured port or Unix socket that another process is already using.
struct BusyEndpoint {
    directive: &'static str,
    description: String,
    pid: Option<u32>,
    /// The address of the process that uses the port, if INFO can be sent there over plain TCP.
    address: Option<SocketAddr>,
}

struct ConflictCheck<'a> {
    loaded: &'a LoadedConfig,
    config: &'a Config,
    /// The configuration file being checked, as the user named it. `path` is its absolute path.
    name: &'a str,
    path: Option<&'a Path>,
    /// The pids of running servers that use, or may use, the configuration file being checked.
    own_pids: Vec<u32>,
    /// True if a process in `own_pids` listens on one of the configured ports.
    own_server_listens: bool,
    findings: Vec<Finding>,
}

/// Returns a finding for each port, socket, data file and pid file of the configuration that another process holds.
pub fn find(loaded: &LoadedConfig, name: &str, path: Option<&Path>, mode: Mode) -> Vec<Finding> {
    let config = &loaded.config;
    let mut check =
        ConflictCheck { loaded, config, name, path, own_pids: vec![], own_server_listens: false, findings: vec![] };
    check.endpoints();
    if mode == Mode::Server {
        check.data_directory();
    }
    check.data_files();
    check.cluster_config_file();
    check.pid_file();
    check.findings
}

impl ConflictCheck<'_> {
    fn report(&mut self, severity: Severity, directive: &str, reason: String) {
        let whole_file = Origin { source: self.name.to_owned(), ..Origin::default() };
        self.findings.push(Finding::new(severity, self.loaded.origin_of(directive).unwrap_or(&whole_file), reason));
    }

    fn is_checked_file(&self, config_file: &str) -> bool {
        self.path.is_some_and(|path| is_same_file(path, Path::new(config_file)))
    }

    fn endpoints(&mut self) {
        let endpoints = busy_endpoints(self.config);
        let mut relations: Vec<(u32, Relation)> = Vec::new();
        for BusyEndpoint { directive, description, pid, .. } in &endpoints {
            let known = relations.iter().find(|(known, _)| Some(*known) == *pid).map(|(_, relation)| *relation);
            let relation = known.or_else(|| pid.map(|pid| self.relation(pid, &endpoints))).unwrap_or(Relation::Unknown);
            relations.extend(pid.map(|pid| (pid, relation)));
            if relation != Relation::Other {
                self.own_server_listens = true;
                self.own_pids.extend(pid);
            }
            let holder = pid.map_or_else(|| "a process that this user cannot inspect".to_owned(), describe);
            let (severity, advice) = match relation {
                Relation::SameFile => continue,
                Relation::SameInstance if known.is_some() => continue,
                Relation::SameInstance => (
                    Severity::Note,
                    "That server has the same 'dir' or 'pidfile', so the check assumes that you will restart it \
                     with this configuration file."
                        .into(),
                ),
                Relation::Unknown => (
                    Severity::Warning,
                    "Unless that process is the server you are about to restart, the start will fail.".into(),
                ),
                Relation::Other => (Severity::Error, format!("Stop that process or change '{directive}'.")),
            };
            self.report(severity, directive, format!("{description} is already in use by {holder}. {advice}"));
        }
    }

    /// Warns if a restart would look for the data in another directory, as it can with the `dir ./` of Redis.
    fn data_directory(&mut self) {
        let Some(pid) = self.own_pids.iter().copied().find(|pid| is_server(*pid)) else { return };
        let Some(used) = procfs::working_directory(pid) else { return };
        let configured = &self.config.dir;
        if !is_same_file(&used, Path::new(configured)) {
            let (holder, used) = (describe(pid), used.display());
            let reason = format!(
                "The running server, {holder}, keeps its data in {used}, but a server that is started from here with \
                 this file would look in {configured}. Set 'dir' to {used}, unless you are moving the data."
            );
            self.report(Severity::Warning, "dir", reason);
        }
    }

    fn relation(&self, pid: u32, endpoints: &[BusyEndpoint]) -> Relation {
        let lock = FileLock::info_of_process(pid);
        if lock.is_none() && !is_server(pid) {
            return if procfs::program_name(pid).is_some() { Relation::Other } else { Relation::Unknown };
        }
        let mut held = endpoints.iter().filter(|endpoint| endpoint.pid == Some(pid));
        let has_locks = lock.is_some();
        let config_file = lock.map(|lock| lock.config).or_else(|| held.find_map(|held| self.query_config_file(held)));
        let dir = procfs::working_directory(pid);
        let has_same_dir = dir.as_deref().is_some_and(|dir| is_same_file(dir, Path::new(&self.config.dir)));
        if config_file.as_deref().is_some_and(|file| self.is_checked_file(file)) {
            Relation::SameFile
        } else if has_same_dir && (!has_locks || self.data_files_are_held_by(pid))
            || process::read_pid_file(Path::new(&self.config.pidfile)) == Some(pid)
        {
            Relation::SameInstance
        } else if config_file.is_some() && dir.is_some() {
            Relation::Other
        } else {
            Relation::Unknown
        }
    }

    fn data_files_are_held_by(&self, pid: u32) -> bool {
        files::files_to_lock(self.config).into_iter().any(|(dir, name, _, hold)| {
            let probe = FileLock::probe(&dir.join(name), hold);
            matches!(probe, Err(LockError::Held { holder: Some(holder), .. }) if holder.pid as u32 == pid)
        })
    }

    /// Sends INFO to the server that occupies `endpoint` and returns its `config_file` field. Works only if that server
    /// needs neither TLS nor authentication.
    fn query_config_file(&self, endpoint: &BusyEndpoint) -> Option<String> {
        if endpoint.directive == "unixsocket" {
            let stream = UnixStream::connect(&self.config.unixsocket).ok()?;
            stream.set_read_timeout(Some(INFO_TIMEOUT)).ok()?;
            return config_file_from_info(stream);
        }
        config_file_from_info(listener::connect_to_local(endpoint.address?, INFO_TIMEOUT).ok()?)
    }

    fn is_own_lock(&self, holder: &LockInfo) -> bool {
        // If the lock holder's process cannot be inspected, recognize it by the port recorded in the lock file.
        self.is_checked_file(&holder.config)
            || self.own_pids.contains(&(holder.pid as u32))
            || self.own_server_listens && holder.port == self.config.main_port()
    }

    fn data_files(&mut self) {
        for (dir, name, directive, hold) in files::files_to_lock(self.config) {
            let data = dir.join(name);
            let Err(error) = FileLock::probe(&data, hold) else { continue };
            let severity = match &error {
                LockError::Held { holder: Some(holder), .. } if self.is_own_lock(holder) => {
                    self.own_pids.push(holder.pid as u32);
                    continue;
                }
                LockError::Held { holder: Some(_), .. } => Severity::Error,
                _ => Severity::Warning,
            };
            let reason = files::lock_conflict_error(self.config, &data, (name, directive), self.path, &error);
            self.report(severity, directive, reason);
        }
    }

    /// Returns how severe it is that process `pid` holds a configured file, or `None` if that process is the server
    /// whose configuration is being checked.
    fn severity_for_holder(&self, pid: u32) -> Option<Severity> {
        match FileLock::info_of_process(pid) {
            _ if self.own_pids.contains(&pid) => None,
            Some(lock) => (!self.is_own_lock(&lock)).then_some(Severity::Error),
            None => Some(Severity::Warning),
        }
    }

    /// Reports a nodes.conf that another server holds. Looks for an open descriptor instead of trying the lock, because
    /// briefly taking the lock would make a node that starts at that moment fail.
    fn cluster_config_file(&mut self) {
        if !self.config.cluster_enabled {
            return;
        }
        let Ok(path) = Path::new(&self.config.dir).join(&self.config.cluster_config_file).canonicalize() else {
            return;
        };
        if let Some(pid) = procfs::process_with_open(&path).filter(|pid| is_server(*pid))
            && let Some(severity) = self.severity_for_holder(pid)
        {
            let (path, holder) = (path.display(), describe(pid));
            let reason = format!(
                "The cluster configuration file {path} is already in use by {holder}. Each node needs its own \
                 'cluster-config-file'."
            );
            self.report(severity, "cluster-config-file", reason);
        }
    }

    /// Reports a pid file that another server holds. This is only a warning, because it does not prevent a start.
    fn pid_file(&mut self) {
        let path = &self.config.pidfile;
        let Some(pid) = process::read_pid_file(Path::new(path)).filter(|pid| is_server(*pid)) else { return };
        let may_be_own = self.own_server_listens && self.own_pids.is_empty();
        if !may_be_own && pid != std::process::id() && self.severity_for_holder(pid).is_some() {
            let holder = describe(pid);
            let reason = format!(
                "The PID file {path} belongs to another running server, {holder}. Give each its own 'pidfile'."
            );
            self.report(Severity::Warning, "pidfile", reason);
        }
    }
}

fn busy_endpoints(config: &Config) -> Vec<BusyEndpoint> {
    let bus_port = if config.cluster_enabled { cluster::bus_port(config).unwrap_or(0) } else { 0 };
    let ports = [
        ("port", "Port", &config.bind, config.port),
        ("tls-port", "Port", &config.bind, config.tls_port),
        ("cluster-port", "Bus port", &config.bind, bus_port),
        ("metrics-port", "Port", &config.metrics_bind, config.metrics_port),
    ];
    let mut endpoints: Vec<BusyEndpoint> = Vec::new();
    for (directive, label, bind, port) in ports.into_iter().filter(|(.., port)| *port != 0) {
        let names = bind.iter().map(|name| name.trim_prefix('-'));
        let addresses = names.flat_map(|name| listener::addresses(name, port).unwrap_or_default());
        for address in addresses.filter(|address| listener::is_address_in_use(*address)) {
            let (pid, address) = procfs::tcp_listener(address).unzip();
            if !endpoints.iter().any(|known| known.directive == directive && known.pid == pid) {
                let address = address.filter(|_| directive == "port");
                endpoints.push(BusyEndpoint { directive, description: format!("{label} {port}"), pid, address });
            }
        }
    }
    let socket = Path::new(&config.unixsocket);
    if listener::is_socket_in_use(socket) {
        let (description, pid) = (format!("The Unix socket {}", socket.display()), listener::socket_owner(socket));
        endpoints.push(BusyEndpoint { directive: "unixsocket", description, pid, address: None });
    }
    endpoints
}

fn config_file_from_info(mut stream: impl Read + Write) -> Option<String> {
    stream.write_all(b"INFO server\r\n").ok()?;
    let mut lines = BufReader::new(stream.take(MAX_INFO_BYTES)).lines().map_while(Result::ok);
    lines.next().filter(|header| header.starts_with('$'))?;
    lines.find_map(|line| line.strip_prefix("config_file:").map(str::to_owned))
}

/// Returns true if the process has the program name of a Redis-compatible server, or the same name as this program.
fn is_server(pid: u32) -> bool {
    procfs::program_name(pid).is_some_and(|name| {
        ["redis", "valkey", "redstart"].iter().any(|prefix| name.starts_with(prefix))
            || Some(name) == procfs::program_name(std::process::id())
    })
}

fn describe(pid: u32) -> String {
    procfs::program_name(pid).map_or_else(|| format!("process {pid}"), |name| format!("process {pid} ({name})"))
}

fn is_same_file(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    id(a).is_some_and(|a| Some(a) == id(b))
}
