//! The gates: reasons for which a command that exists is not run now.
//!
//! *Duty:* [`GATES`] is the order in which they are asked, and so the documentation of that order. *Invariant:* the
//! short way past all of them (in `dispatch`) is open only while none could refuse: no alarm is raised, and the
//! client is in no special state. *Counterpart in C Redis:* the body of `processCommand`.

use crate::base::errors::reason;
use crate::call::{Args, CmdError};
use crate::command::spec::{
    ALLOW_BUSY, DENYOOM, Flags as CommandFlags, LOADING, MAY_REPLICATE, NO_ASYNC_LOADING, NO_AUTH, NO_MULTI, READONLY,
    STALE, Spec, WRITE,
};
use crate::config::CompatVersion;
use crate::resp::Proto;
use crate::server::Server;
use crate::server::acl::no_permission;
use crate::server::client::Flags;
use crate::server::commands::{debug, module};
use crate::server::registry::CommandId;
use crate::server::sentinel::lease::NO_LEASE;

/// What a gate looks at.
struct CheckContext<'a> {
    srv: &'a Server,
    slot: usize,
    command_id: CommandId,
    spec: &'static Spec,
    /// Those of the row, or of the script that is to run.
    flags: CommandFlags,
    args: Args<'a>,
}

impl CheckContext<'_> {
    /// Whether the command has one of these flags, or with EXEC any that it would run.
    fn has_any(&self, flags: CommandFlags) -> bool {
        self.flags.has(flags) || self.spec.name == "exec" && self.srv.queued_flags(self.slot).has(flags)
    }

    /// Whether the command has this flag, and with EXEC all that it would run.
    fn all_have(&self, flag: CommandFlags) -> bool {
        self.flags.has(flag) && (self.spec.name != "exec" || self.srv.all_queued_have(self.slot, flag))
    }
}

type Check = fn(&CheckContext<'_>) -> Result<(), CmdError>;

const CHECKS: &[Check] = &[
    arity,
    protected_command,
    authenticated,
    allowed_in_multi,
    permitted,
    master_redirect,
    cluster_redirect,
    memory,
    disk_error,
    min_replicas,
    read_only,
    leased,
    pubsub_context,
    stale,
    loading,
    async_loading,
    busy,
    replica_or_monitor,
];

/// A state of the server in which some commands are refused; each is one bit of `Exec::alarms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowPathFlags(pub u32);

impl SlowPathFlags {
    pub const LOADING: SlowPathFlags = SlowPathFlags(1 << 0);
    /// `maxmemory` is set.
    pub const MEMORY: SlowPathFlags = SlowPathFlags(1 << 1);
    /// The last snapshot failed, or the append only file cannot be written.
    pub const DISK_ERROR: SlowPathFlags = SlowPathFlags(1 << 2);
    /// `min-replicas-to-write` asks for replicas.
    pub const MIN_REPLICAS: SlowPathFlags = SlowPathFlags(1 << 3);
    /// A replica that only its master changes.
    pub const READ_ONLY: SlowPathFlags = SlowPathFlags(1 << 4);
    /// A replica without its master, which is not to show what it has.
    pub const STALE: SlowPathFlags = SlowPathFlags(1 << 5);
    /// A data set is loaded aside, and the one from before is served.
    pub const ASYNC_LOADING: SlowPathFlags = SlowPathFlags(1 << 6);
    /// What a unit has put off is due.
    pub const DEFERRED: SlowPathFlags = SlowPathFlags(1 << 7);
    /// CLIENT PAUSE.
    pub const PAUSED: SlowPathFlags = SlowPathFlags(1 << 8);
    /// All clients together take more than `maxmemory-clients`.
    pub const CLIENT_MEMORY: SlowPathFlags = SlowPathFlags(1 << 10);
    /// Tracking clients have read more keys than `tracking-table-max-keys`.
    pub const TRACKING: SlowPathFlags = SlowPathFlags(1 << 9);
    /// A script runs for long, and others are served beside it.
    pub const BUSY: SlowPathFlags = SlowPathFlags(1 << 11);
    /// The final snapshot is written: whatever runs now would be lost.
    pub const EXITING: SlowPathFlags = SlowPathFlags(1 << 12);
    /// This server is a node of a cluster.
    pub const CLUSTER: SlowPathFlags = SlowPathFlags(1 << 13);
    /// Sentinels may have replaced this master.
    pub const LEASE: SlowPathFlags = SlowPathFlags(1 << 14);
}

/// Asks all gates.
pub fn run_checks(srv: &Server, slot: usize, command_id: CommandId, args: Args<'_>) -> Result<(), CmdError> {
    let context = CheckContext {
        srv,
        slot,
        command_id,
        spec: srv.registry.entry(command_id).spec,
        flags: srv.effective_flags(command_id, args),
        args,
    };
    CHECKS.iter().try_for_each(|check| check(&context)).map_err(|error| match srv.config.compat_version {
        CompatVersion::Redis7 => error,
        CompatVersion::Redis3 => to_legacy_wording(error),
    })
}

/// As Redis said it up to 4.0.
fn to_legacy_wording(error: CmdError) -> CmdError {
    let is_about_replicas =
        |text: &str| ["READONLY ", "NOREPLICAS ", "MASTERDOWN "].iter().any(|s| text.starts_with(s));
    let text = String::from_utf8_lossy(&error.message()).into_owned();
    if is_about_replicas(&text) { CmdError::Text(text.replace("replica", "slave").into()) } else { error }
}

fn arity(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.spec.arity_fits(v.args.len()) { Ok(()) } else { Err(CmdError::Arity(v.spec.name.into())) }
}

/// Most clients get past the gates, so the handlers ask this too. In a transaction only a gate can: the client must hear
/// of it when it sends the command, and EXEC must run nothing.
fn protected_command(v: &CheckContext<'_>) -> Result<(), CmdError> {
    match v.spec.name {
        "debug" => debug::allowed(v.srv, v.slot),
        "module|load" | "module|loadex" | "module|unload" => module::allowed(v.srv, v.slot),
        _ => Ok(()),
    }
}

fn authenticated(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.flags.has(NO_AUTH) || v.srv.is_authenticated(v.slot) { Ok(()) } else { Err(CmdError::NoAuth) }
}

fn allowed_in_multi(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let inside = v.srv.clients[v.slot].flags.has(Flags::MULTI);
    if inside && v.flags.has(NO_MULTI) {
        return Err(CmdError::Fixed("ERR Command not allowed inside a transaction"));
    }
    Ok(())
}

/// Whoever runs the gates logs what is refused here: [`Server::log_denied`].
fn permitted(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let client = &v.srv.clients[v.slot];
    if !client.flags.has(Flags::RESTRICTED) {
        return Ok(());
    }
    let checked = v.srv.acl_check(client.user, v.command_id, v.args);
    checked.map_err(|denied| no_permission(denied, v.spec.name))
}

/// A replica sends those away who said that they understand it, as Valkey does; others hear of READONLY further on. In a
/// cluster MOVED says it.
fn master_redirect(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.srv.redirect_to_master(v.slot, |flags| v.has_any(flags)).map_or(Ok(()), Err)
}

/// A node of a cluster serves its own slots.
fn cluster_redirect(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.srv.check_cluster_redirect(v.slot, v.command_id, v.args)
}

fn memory(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::MEMORY) || !v.srv.evict.out_of_memory {
        return Ok(());
    }
    // What waits for EXEC takes memory, whatever it is.
    let takes_memory = match (v.srv.clients[v.slot].flags.has(Flags::MULTI), v.spec.name) {
        (true, "exec") => v.srv.queued_flags(v.slot).has(DENYOOM),
        (true, "discard" | "quit" | "reset") => false,
        (inside, _) => inside || v.flags.has(DENYOOM),
    };
    if takes_memory { Err(CmdError::Oom) } else { Ok(()) }
}

fn disk_error(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.has_any(WRITE) || v.spec.name == "ping" { check_disk_error(v.srv) } else { Ok(()) }
}

/// Whether what is written now would be lost, because files cannot be written.
pub(super) fn check_disk_error(srv: &Server) -> Result<(), CmdError> {
    if !srv.exec.has_flag(SlowPathFlags::DISK_ERROR) {
        return Ok(());
    }
    match srv.persistence.aof.error() {
        _ if srv.snapshot_error_blocks_writes() => Err(CmdError::MisconfRdb),
        Some(errno) => Err(CmdError::MisconfAof(reason(&errno.into()))),
        None => Ok(()),
    }
}

fn pubsub_context(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let client = &v.srv.clients[v.slot];
    if !client.flags.has(Flags::SUBSCRIBED) || client.proto() == Proto::Resp3 {
        return Ok(());
    }
    let allowed = [
        "ping",
        "subscribe",
        "ssubscribe",
        "unsubscribe",
        "sunsubscribe",
        "psubscribe",
        "punsubscribe",
        "quit",
        "reset",
    ];
    if allowed.contains(&v.spec.name) {
        return Ok(());
    }
    Err(CmdError::text(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        v.spec.name
    )))
}

/// While a script runs for long, for those who are served beside it.
fn busy(v: &CheckContext<'_>) -> Result<(), CmdError> {
    match v.srv.busy_with_script() {
        Some(error) if !v.flags.has(ALLOW_BUSY) => Err(error),
        _ => Ok(()),
    }
}

/// Clients ask any node of a cluster where the others are. 7.0.15 refuses that while it loads, and they give up.
fn loading(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let is_topology_query =
        || ["cluster|slots", "cluster|shards", "cluster|nodes", "cluster|info"].contains(&v.spec.name);
    let refused = v.srv.exec.has_flag(SlowPathFlags::LOADING) && !v.all_have(LOADING) && !is_topology_query();
    if refused { Err(CmdError::Loading) } else { Ok(()) }
}

/// `min-replicas-to-write`: a change that too few would hear of is refused.
fn min_replicas(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::MIN_REPLICAS) || v.srv.has_enough_replicas() {
        return Ok(());
    }
    if v.has_any(WRITE) { Err(CmdError::Fixed("NOREPLICAS Not enough good replicas to write.")) } else { Ok(()) }
}

fn async_loading(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let refused = v.srv.exec.has_flag(SlowPathFlags::ASYNC_LOADING) && v.has_any(NO_ASYNC_LOADING);
    if refused { Err(CmdError::Loading) } else { Ok(()) }
}

fn read_only(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::READ_ONLY) {
        return Ok(());
    }
    if v.has_any(WRITE) { Err(CmdError::ReadOnly) } else { Ok(()) }
}

fn leased(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::LEASE) {
        return Ok(());
    }
    if v.has_any(WRITE) { Err(NO_LEASE) } else { Ok(()) }
}

/// `replica-serve-stale-data no`.
fn stale(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::STALE) {
        return Ok(());
    }
    if v.all_have(STALE) {
        return Ok(());
    }
    Err(CmdError::Fixed("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."))
}

/// A replica is told what happens and asks nothing. Who monitors only watches, too, and 7.0.15 has the same words for
/// it.
fn replica_or_monitor(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let about_keys = WRITE.or(READONLY).or(MAY_REPLICATE);
    if v.srv.clients[v.slot].flags.has(Flags(Flags::MONITOR.0 | Flags::REPLICA.0)) && v.has_any(about_keys) {
        return Err(CmdError::Fixed("ERR Replica can't interact with the keyspace"));
    }
    Ok(())
}

impl Server {
    /// Returns the REDIRECT error if this is a standalone replica, the client has `CLIENT CAPA redirect`, and its command
    /// belongs on the master. `has_any` returns true if the command has one of the given flags.
    pub(super) fn redirect_to_master(&self, slot: usize, has_any: impl Fn(CommandFlags) -> bool) -> Option<CmdError> {
        let client = &self.clients[slot];
        if !client.flags.has(Flags::CAPA_REDIRECT) || self.cluster.is_some() {
            return None;
        }
        let master = self.config.replicaof.as_ref()?;
        let reads_here = client.names.as_ref().is_some_and(|names| names.readonly);
        let redirected = if reads_here { WRITE } else { WRITE.or(READONLY) };
        has_any(redirected).then(|| CmdError::text(format!("REDIRECT {}:{}", master.host, master.port)))
    }

    /// The flags of all commands that a client has queued, together.
    pub fn queued_flags(&self, slot: usize) -> CommandFlags {
        let queue = self.clients[slot].transaction.iter().flat_map(|t| &t.queue);
        queue.fold(CommandFlags::NONE, |all, (command_id, argv)| {
            all.or(self.effective_flags(*command_id, Args::of(argv)))
        })
    }

    /// Whether each command that a client has queued has this flag.
    fn all_queued_have(&self, slot: usize, flag: CommandFlags) -> bool {
        let mut queue = self.clients[slot].transaction.iter().flat_map(|t| &t.queue);
        queue.all(|(command_id, argv)| self.effective_flags(*command_id, Args::of(argv)).has(flag))
    }
}
