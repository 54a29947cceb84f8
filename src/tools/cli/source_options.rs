//! The options of the modes that have a source and a target. The ordinary connection options describe the target.
//!
//! Invariants: neither side is sent the password or the client certificate of the other side.
//!
//! Counterpart in C Redis: none.

use std::time::Duration;

use redstart_base::num;

use super::CliError;
use super::options::Options;
use crate::connection::Server;

/// A known loss or difference that makes a mode fail, unless `--accept` names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    Durability,
    Events,
    EvictionPolicy,
    Replicaof,
    Aliases,
    Indexes,
    TargetReplicas,
    SourceReplicas,
    KeptKeys,
}

const RISK_NAMES: [(Risk, &str); 9] = [
    (Risk::Durability, "durability"),
    (Risk::Events, "events"),
    (Risk::EvictionPolicy, "eviction-policy"),
    (Risk::Replicaof, "replicaof"),
    (Risk::Aliases, "aliases"),
    (Risk::Indexes, "indexes"),
    (Risk::TargetReplicas, "target-replicas"),
    (Risk::SourceReplicas, "source-replicas"),
    (Risk::KeptKeys, "kept-keys"),
];

impl Risk {
    pub fn name(self) -> &'static str {
        RISK_NAMES.iter().find(|(risk, _)| *risk == self).expect("each risk has a name").1
    }

    /// Parses the value of `--accept`.
    pub fn parse_list(names: &[u8]) -> Result<Vec<Risk>, String> {
        names.split(|byte| *byte == b',').map(Risk::parse).collect()
    }

    fn parse(name: &[u8]) -> Result<Risk, String> {
        let found = RISK_NAMES.iter().find(|(_, known)| known.as_bytes() == name).map(|(risk, _)| *risk);
        found.ok_or_else(|| {
            format!("Invalid value for --accept. The names are: {}.", RISK_NAMES.map(|(_, name)| name).join(", "))
        })
    }
}

pub struct SourceOptions {
    pub server: Server,
    pub ask_password: bool,
    /// The name of the master, if the source's URI is that of a sentinel.
    pub master_name: Option<Vec<u8>>,
    /// The comparison ends after this many differences.
    pub max_differences: usize,
    pub ttl_tolerance_ms: u64,
    pub cutover: bool,
    /// Whether the cutover waits for the word `cutover` on standard input.
    pub follow: bool,
    pub max_pause: Option<Duration>,
    pub no_psync: bool,
    pub allow_eviction: bool,
    pub accepted: Vec<Risk>,
    pub replace: bool,
    pub dry_run: bool,
    /// Whether a dry run of a restore fails if keys differ from the snapshots.
    pub strict: bool,
    /// The only database to restore.
    pub database: Option<u64>,
    /// Restore every database, even from a snapshot that was recovered to undo a FLUSHDB.
    pub all_databases: bool,
}

impl Default for SourceOptions {
    fn default() -> SourceOptions {
        SourceOptions {
            server: Server::new(None),
            ask_password: false,
            master_name: None,
            max_differences: 1000,
            ttl_tolerance_ms: 1000,
            cutover: false,
            follow: false,
            max_pause: None,
            no_psync: false,
            allow_eviction: false,
            accepted: Vec::new(),
            replace: false,
            dry_run: false,
            strict: false,
            database: None,
            all_databases: false,
        }
    }
}

/// Returns `--cacert` for `--source-cacert`.
fn without_prefix(name: &str) -> Option<String> {
    name.strip_prefix("--source-").map(|rest| format!("--{rest}"))
}

impl SourceOptions {
    /// Returns false for a rehearsal.
    pub fn may_cut_over(&self) -> bool {
        self.cutover || self.follow
    }

    /// Applies an option without a value. Returns false if `name` is not such an option.
    pub fn parse_flag(&mut self, name: &str) -> bool {
        match name {
            "--source-askpass" => self.ask_password = true,
            "--follow" => self.follow = true,
            "--cutover" => self.cutover = true,
            "--replace" => self.replace = true,
            "--dry-run" => self.dry_run = true,
            "--strict" => self.strict = true,
            "--no-psync" => self.no_psync = true,
            "--allow-eviction" => self.allow_eviction = true,
            _ => return without_prefix(name).is_some_and(|name| self.server.tls.flag(&name)),
        }
        true
    }

    /// Applies an option with a value. Returns false if `name` is not such an option.
    pub fn parse_value_option(&mut self, name: &str, value: &[u8]) -> Result<bool, String> {
        let at_least = |least: u64| {
            num::parse_u64(value).filter(|number| *number >= least).ok_or_else(|| format!("Invalid value for {name}."))
        };
        match name {
            "--source-master" => self.master_name = Some(value.to_vec()),
            "--accept" => self.accepted.extend(Risk::parse_list(value)?),
            "--max-differences" => self.max_differences = usize::try_from(at_least(1)?).unwrap_or(usize::MAX),
            "--max-pause" => {
                let seconds = String::from_utf8_lossy(value).parse().ok().filter(|s| (0.001..=3600.0).contains(s));
                let seconds = seconds.ok_or("Invalid value for --max-pause. Give 0.001 to 3600 seconds.")?;
                self.max_pause = Some(Duration::from_secs_f64(seconds));
            }
            "--source-db" if value.eq_ignore_ascii_case(b"all") => self.all_databases = true,
            "--source-db" => self.database = Some(at_least(0)?),
            "--ttl-tolerance" => self.ttl_tolerance_ms = at_least(0)?,
            _ => {
                return Ok(without_prefix(name)
                    .and_then(|name| self.server.option(&name, value))
                    .transpose()?
                    .is_some());
            }
        }
        Ok(true)
    }
}

/// Checks the options of both sides, and gives each side a TLS connector of its own.
pub fn prepare(options: &mut Options) -> Result<(), CliError> {
    if !options.args.is_empty() {
        return Err(CliError::new("This mode takes no command. The target is given with -u, or with -h and -p."));
    }
    options.source.server.connect_options = options.server.connect_options;
    for server in [&mut options.server, &mut options.source.server] {
        if server.login.database != 0 {
            return Err(CliError::new("This mode covers all databases. Remove the database number."));
        }
        let connector = server.tls.build().map_err(CliError::new)?;
        server.connect_options.connector = connector.map(|connector| &*Box::leak(Box::new(connector)));
    }
    Ok(())
}
