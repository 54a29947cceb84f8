//! Pre-execution checks: the conditions under which a known command is rejected.
//!
//! Each state that can fail a check sets a bit in `SlowPathFlags`. `remaining_flags` clears the bits that cannot affect
//! a request, and `run_checks` runs the checks of the other bits in the order of `CHECKS`. If no bit remains,
//! `dispatch` takes the fast path.
//!
//! Invariants: skipping checks never changes the result. Debug builds assert this.
//!
//! Counterpart in C Redis: the body of `processCommand`.

use redstart_base::errors;
use redstart_base::resp::Proto;
use redstart_coordination::repl::restart::PING_REFUSAL;
use redstart_coordination::sentinel::HELLO_CHANNEL;
use redstart_store::call::{Args, ClientIndex, CmdError, CmdResult};
use redstart_store::command::spec::{
    ALLOW_BUSY, DENYOOM, Flags as CommandFlags, LOADING, MAY_REPLICATE, NO_ASYNC_LOADING, NO_AUTH, NO_MANDATORY_KEYS,
    NO_MULTI, READONLY, STALE, Spec, WRITE,
};
use redstart_store::config::CompatVersion;

use crate::Server;
use crate::client::Flags;
use crate::client::acl::db_context;
use crate::commands::{debug, module};
use crate::exec::registry::{CommandId, Handler};
use crate::replication::restart::BEHIND;
use crate::sentinel::lease::NO_LEASE;

/// The input of the checks that decide whether a command may run.
pub(super) struct CheckContext<'a> {
    srv: &'a Server,
    client_index: ClientIndex,
    command_id: CommandId,
    spec: &'static Spec,
    /// The command's flags, or those of the script that it runs.
    flags: CommandFlags,
    args: Args<'a>,
}

impl<'a> CheckContext<'a> {
    pub(super) fn new(
        srv: &'a Server,
        client_index: ClientIndex,
        command_id: CommandId,
        args: Args<'a>,
    ) -> CheckContext<'a> {
        let spec = srv.registry.entry(command_id).spec;
        CheckContext { srv, client_index, command_id, spec, flags: srv.effective_flags(command_id, args), args }
    }

    /// Returns true if the command's reply can depend on the dataset, or the command adds to the replication stream.
    fn uses_data(&self) -> bool {
        // Scripts and functions have the flag `NO_MANDATORY_KEYS`.
        const USES_DATA: CommandFlags = WRITE.or(READONLY).or(MAY_REPLICATE).or(NO_MANDATORY_KEYS);
        match self.spec.name {
            "publish" => self.args.opt(1) != Some(HELLO_CHANNEL),
            "function|list" | "function|dump" => true,
            "exec" => self.has_conditions() || self.srv.queued_flags(self.client_index).has(USES_DATA),
            _ => self.flags.has(USES_DATA),
        }
    }

    /// Returns the replication offset if this is a write command, a script that may write, or a transaction with either.
    pub(super) fn offset_if_write(&self) -> Option<u64> {
        let may_write = self.has_any(WRITE) || self.has_any(MAY_REPLICATE) && self.has_any(NO_MANDATORY_KEYS);
        may_write.then(|| self.srv.replication.backlog.offset())
    }

    /// Returns true if the command has any of `flags`. For EXEC, the queued commands count too.
    fn has_any(&self, flags: CommandFlags) -> bool {
        self.flags.has(flags)
            || self.spec.name == "exec" && self.srv.queued_flags(self.client_index).has(flags)
            || self.has_conditions() && flags.has(READONLY)
    }

    /// Returns the error of `Server::check_writable` for `reason` if the command writes.
    fn reject_write(&self, reason: SlowPathFlags) -> CmdResult {
        if self.has_any(WRITE) { self.srv.check_writable(&[reason]) } else { Ok(()) }
    }

    /// Runs the checks that belong to `flags` and returns the first error.
    fn run(&self, flags: SlowPathFlags) -> CmdResult {
        CHECKS.iter().filter(|(flag, _)| flags.intersects(*flag)).try_for_each(|(_, check)| check(self))
    }

    /// Returns true if the command has `flag`. For EXEC, every queued command must have it too.
    fn all_have(&self, flag: CommandFlags) -> bool {
        self.flags.has(flag)
            && (self.spec.name != "exec" || self.srv.all_queued_have(self.client_index, flag))
            && !self.has_conditions()
    }

    /// Returns true if this cluster replica has a master run the command, which changes the state of a module and no key.
    fn is_forwarded(&self) -> bool {
        matches!(self.srv.registry.entry(self.command_id).run, Handler::Context(_))
            && self.spec.keys.is_empty()
            && self.srv.cluster.as_ref().is_some_and(|node| !node.core.nodes().me().is_master())
            && !self.srv.clients[self.client_index].flags.contains(Flags::MULTI)
    }

    /// Returns true for an EXEC with conditions. It reads keys, so the checks treat it as if it had queued a GET.
    fn has_conditions(&self) -> bool {
        self.args.len() > 1 && self.spec.name == "exec"
    }
}

type Check = fn(&CheckContext<'_>) -> Result<(), CmdError>;

/// The checks in the order of Redis, each with the flags under which it can fail.
const CHECKS: &[(SlowPathFlags, Check)] = &[
    (SlowPathFlags::CLIENT, arity),
    (SlowPathFlags::all(), protected_command),
    (SlowPathFlags::CLIENT, authenticated),
    (SlowPathFlags::CLIENT, allowed_in_multi),
    (SlowPathFlags::ACL, permitted),
    (SlowPathFlags::CLIENT, master_redirect),
    (SlowPathFlags::CLUSTER, cluster_redirect),
    (SlowPathFlags::BEHIND, behind_replica),
    (SlowPathFlags::MEMORY, memory),
    (SlowPathFlags::DISK_ERROR, disk_error),
    (SlowPathFlags::MIN_REPLICAS, min_replicas),
    (SlowPathFlags::ACK_GROUP, ack_group),
    (SlowPathFlags::READ_ONLY, read_only),
    (SlowPathFlags::LEASE, leased),
    (SlowPathFlags::CLIENT, pubsub_context),
    (SlowPathFlags::STALE, stale),
    (SlowPathFlags::LOADING, loading),
    (SlowPathFlags::ASYNC_LOADING, async_loading),
    (SlowPathFlags::BUSY, busy),
    (SlowPathFlags::CLIENT, replica_or_monitor),
];

/// The flags of the commands that may write. Scripts, functions and EXEC have `NO_MANDATORY_KEYS`.
pub const MAY_CHANGE: CommandFlags = WRITE.or(MAY_REPLICATE).or(NO_MANDATORY_KEYS);

bitflags::bitflags! {
    /// States that can keep a command from taking the fast path, which skips the pre-execution checks.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct SlowPathFlags: u32 {
        const LOADING = 1 << 0;
        /// `maxmemory` is set.
        const MEMORY = 1 << 1;
        /// The last snapshot failed, or the AOF cannot be written.
        const DISK_ERROR = 1 << 2;
        /// `min-replicas-to-write` is in effect.
        const MIN_REPLICAS = 1 << 3;
        /// This server is a read-only replica.
        const READ_ONLY = 1 << 4;
        /// This replica has lost its master and must not serve stale data.
        const STALE = 1 << 5;
        /// A new dataset is loading into temporary databases while the old one is served.
        const ASYNC_LOADING = 1 << 6;
        /// Actions that were deferred to the end of a transaction or script are waiting to run.
        const DEFERRED = 1 << 7;
        /// Clients are paused.
        const PAUSED = 1 << 8;
        /// Total client memory exceeds `maxmemory-clients`.
        const CLIENT_MEMORY = 1 << 10;
        /// The CLIENT TRACKING table exceeds `tracking-table-max-keys`.
        const TRACKING = 1 << 9;
        /// A script has exceeded the busy threshold, and other clients are served while it runs.
        const BUSY = 1 << 11;
        /// The snapshot for shutdown has been written, so the effects of any further command would be lost.
        const EXITING = 1 << 12;
        /// Cluster mode is enabled.
        const CLUSTER = 1 << 13;
        /// The write lease that sentinels grant to this master has expired, so they may have failed it over.
        const LEASE = 1 << 14;
        /// `min-replicas-to-ack` is set, so the output of a master waits for replicas.
        const ACK_GROUP = 1 << 15;
        /// The client has one of `Flags::SLOW_PATH`. This flag and the next belong to a request, never to the server.
        const CLIENT = 1 << 16;
        /// The client's user has ACL restrictions.
        const ACL = 1 << 17;
        /// This master has restarted with older data than one of its replicas.
        const BEHIND = 1 << 18;
    }
}

/// Returns the flags that can affect a request that has the right arity and comes from an authenticated client.
///
/// Each state that lasts in normal operation has a quick test that clears its own flag, so the costs of several states
/// only add up. A quick test may keep a flag needlessly, because the checks then decide.
#[inline(always)]
pub fn remaining_flags(
    srv: &Server,
    client_index: ClientIndex,
    command_id: CommandId,
    args: Args<'_>,
) -> SlowPathFlags {
    let (client, spec) = (&srv.clients[client_index], srv.registry.entry(command_id).spec);
    let mut flags = srv.exec.slow_path_flags;
    // Deferred actions run before the checks, and can change any state.
    if flags.contains(SlowPathFlags::DEFERRED) {
        return SlowPathFlags::all();
    }
    if client.flags.intersects(Flags::SLOW_PATH) {
        flags.insert(SlowPathFlags::CLIENT);
    }
    if client.flags.contains(Flags::RESTRICTED) && !srv.acl.allows_quickly(client.user, command_id, spec, args) {
        flags.insert(SlowPathFlags::ACL);
    }
    if flags.contains(SlowPathFlags::MEMORY) && srv.can_skip_eviction() {
        flags.remove(SlowPathFlags::MEMORY);
    }
    if flags.contains(SlowPathFlags::CLUSTER) && srv.route_quickly(client.flags, command_id, args).is_some() {
        flags.remove(SlowPathFlags::CLUSTER);
    }
    if !spec.flags.has(MAY_CHANGE) {
        flags.remove(SlowPathFlags::READ_ONLY | SlowPathFlags::MIN_REPLICAS);
    }
    if flags.contains(SlowPathFlags::MIN_REPLICAS) && srv.replication.has_enough_replicas(&srv.clock, &srv.config) {
        flags.remove(SlowPathFlags::MIN_REPLICAS);
    }
    // A command that does not use the dataset takes the slow path, which exempts its reply from waiting for replicas.
    if flags.contains(SlowPathFlags::ACK_GROUP)
        && spec.flags.has(WRITE.or(READONLY))
        && !srv.replication.group.rejects_writes()
    {
        flags.remove(SlowPathFlags::ACK_GROUP);
    }
    flags
}

/// Runs the checks that belong to `flags`, the flags that can affect the request, and returns the first error.
pub fn run_checks(
    srv: &Server,
    client_index: ClientIndex,
    command_id: CommandId,
    args: Args<'_>,
    flags: SlowPathFlags,
) -> Result<(), CmdError> {
    let context = CheckContext::new(srv, client_index, command_id, args);
    let result = context.run(flags);
    debug_assert_eq!(
        result.as_ref().map_err(CmdError::message),
        context.run(SlowPathFlags::all()).as_ref().map_err(CmdError::message),
        "{} fails a check that {flags:?} skips",
        context.spec.name
    );
    result.map_err(|error| match srv.config.compat_version {
        CompatVersion::Redis3 => to_legacy_wording(error),
        _ => error,
    })
}

/// Returns true if the reply to a command must wait for replicas (`min-replicas-to-ack`).
pub fn uses_data(srv: &Server, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) -> bool {
    CheckContext::new(srv, client_index, command_id, args).uses_data()
}

/// Panics if a command that takes the fast path would fail a pre-execution check. Changes no state.
#[cfg(debug_assertions)]
pub fn assert_fast_path_passes(srv: &Server, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) {
    let context = CheckContext::new(srv, client_index, command_id, args);
    // A disabled DEBUG or MODULE command may take the fast path, because its handler rejects it.
    if protected_command(&context).is_err() {
        return;
    }
    let sort_error = || srv.sort_acl_error(client_index, srv.clients[client_index].db, command_id, args);
    if let Some(error) = context.run(SlowPathFlags::all()).err().or_else(sort_error) {
        panic!("{} took the fast path but fails a check: {}", context.spec.name, error.message().escape_ascii());
    }
}

/// Rewords an error as Redis 4.0 and earlier did, with "slave" instead of "replica".
fn to_legacy_wording(error: CmdError) -> CmdError {
    let is_about_replicas =
        |text: &str| ["READONLY ", "NOREPLICAS ", "MASTERDOWN "].iter().any(|s| text.starts_with(s));
    let text = String::from_utf8_lossy(&error.message()).into_owned();
    if is_about_replicas(&text) { CmdError::Text(text.replace("replica", "slave").into()) } else { error }
}

fn arity(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.spec.arity_fits(v.args.len()).ok_or_else(|| CmdError::Arity(v.spec.name.into()))
}

/// Enforces `enable-debug-command` and `enable-module-command`. The handlers repeat this check, because the fast path
/// skips it. Checking here as well rejects the command when MULTI queues it, so that EXEC runs nothing.
fn protected_command(v: &CheckContext<'_>) -> Result<(), CmdError> {
    match v.spec.name {
        "debug" => debug::allowed(v.srv, v.client_index),
        "module|load" | "module|loadex" | "module|unload" => module::allowed(v.srv, v.client_index),
        _ => Ok(()),
    }
}

fn authenticated(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.flags.has(NO_AUTH) || v.srv.clients.is_authenticated(&v.srv.acl, v.client_index) {
        Ok(())
    } else {
        Err(CmdError::NoAuth)
    }
}

fn allowed_in_multi(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let inside = v.srv.clients[v.client_index].flags.contains(Flags::MULTI);
    if inside && v.flags.has(NO_MULTI) {
        return Err(CmdError::Fixed("ERR Command not allowed inside a transaction"));
    }
    Ok(())
}

/// Checks ACL permissions. The caller logs a denial with `Server::log_denied`.
fn permitted(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let client = &v.srv.clients[v.client_index];
    if !client.flags.contains(Flags::RESTRICTED) {
        return Ok(());
    }
    let dbs = db_context(&v.srv.ks, client.db_for(v.spec));
    let checked = v.srv.acl.check(&v.srv.registry, client.user, dbs, v.command_id, v.args);
    checked.map_err(|denied| v.srv.acl.no_permission(&v.srv.config, client.user, denied, v.spec.name))
}

/// On a replica, redirects clients with `CLIENT CAPA redirect` to the master, as Valkey does. Other clients get
/// READONLY from a later check, or MOVED in a cluster.
fn master_redirect(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.srv.redirect_to_master(v.client_index, |flags| v.has_any(flags)).map_or(Ok(()), Err)
}

/// Redirects the command if this cluster node does not serve its slot.
fn cluster_redirect(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.srv.check_cluster_redirect(v.client_index, v.command_id, v.args)
}

/// Rejects the use of outdated data. A save would also make that data look recent to the next start.
fn behind_replica(v: &CheckContext<'_>) -> Result<(), CmdError> {
    match v.spec.name {
        _ if !v.srv.is_behind_replica() => Ok(()),
        "ping" if v.srv.replication.restart.awaits_failover() => Err(CmdError::Fixed(PING_REFUSAL)),
        "ping" | "save" | "bgsave" => Err(BEHIND),
        _ if v.uses_data() => Err(BEHIND),
        _ => Ok(()),
    }
}

fn memory(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let Err(error) = v.srv.check_writable(&[SlowPathFlags::MEMORY]) else { return Ok(()) };
    // Inside MULTI, any command that would be queued counts as using memory, even if it only reads.
    let takes_memory = match (v.srv.clients[v.client_index].flags.contains(Flags::MULTI), v.spec.name) {
        (true, "exec") => v.srv.queued_flags(v.client_index).has(DENYOOM),
        (true, "discard" | "quit" | "reset") => false,
        (inside, _) => inside || v.flags.has(DENYOOM),
    };
    if takes_memory { Err(error) } else { Ok(()) }
}

fn disk_error(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.has_any(WRITE) || v.spec.name == "ping" { v.srv.check_writable(&[SlowPathFlags::DISK_ERROR]) } else { Ok(()) }
}

fn pubsub_context(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let client = &v.srv.clients[v.client_index];
    if !client.flags.contains(Flags::SUBSCRIBED) || client.proto() == Proto::Resp3 {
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

/// Rejects other clients' commands while a slow script runs, except those flagged `ALLOW_BUSY`.
fn busy(v: &CheckContext<'_>) -> Result<(), CmdError> {
    match v.srv.busy_with_script() {
        Some(error) if !v.flags.has(ALLOW_BUSY) => Err(error),
        _ => Ok(()),
    }
}

/// Rejects commands while loading. Unlike Redis 7.0, allows the cluster topology commands, because clients may ask any
/// node for the topology and give up on an error.
fn loading(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let is_topology_query =
        || ["cluster|slots", "cluster|shards", "cluster|nodes", "cluster|info"].contains(&v.spec.name);
    let refused = v.srv.exec.has_flag(SlowPathFlags::LOADING) && !v.all_have(LOADING) && !is_topology_query();
    if refused { Err(CmdError::Loading) } else { Ok(()) }
}

/// Rejects writes if fewer good replicas are connected than `min-replicas-to-write` requires.
fn min_replicas(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.reject_write(SlowPathFlags::MIN_REPLICAS)
}

/// Rejects the commands whose replies would only wait for replicas that are missing (`min-replicas-to-ack`).
fn ack_group(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let group = &v.srv.replication.group;
    // The pause postpones the command, and it is checked again afterwards.
    if !group.rejects_writes() || !v.uses_data() || v.srv.pause.is_on_for(super::pause::PausePurpose::Election) {
        return Ok(());
    }
    group.check_access(v.has_any(WRITE) || ["publish", "spublish", "pfcount"].contains(&v.spec.name))
}

fn async_loading(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let refused = v.srv.exec.has_flag(SlowPathFlags::ASYNC_LOADING) && v.has_any(NO_ASYNC_LOADING);
    if refused { Err(CmdError::Loading) } else { Ok(()) }
}

fn read_only(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if v.is_forwarded() { Ok(()) } else { v.reject_write(SlowPathFlags::READ_ONLY) }
}

fn leased(v: &CheckContext<'_>) -> Result<(), CmdError> {
    v.reject_write(SlowPathFlags::LEASE)
}

/// Enforces `replica-serve-stale-data no`.
fn stale(v: &CheckContext<'_>) -> Result<(), CmdError> {
    if !v.srv.exec.has_flag(SlowPathFlags::STALE) || v.all_have(STALE) {
        return Ok(());
    }
    Err(CmdError::Fixed("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."))
}

/// Rejects keyspace commands sent by replicas and MONITOR clients, whose connections are only meant to receive a
/// stream. Redis 7.0 uses the same error for both.
fn replica_or_monitor(v: &CheckContext<'_>) -> Result<(), CmdError> {
    let about_keys = WRITE.or(READONLY).or(MAY_REPLICATE);
    if v.srv.clients[v.client_index].flags.intersects(Flags::MONITOR | Flags::REPLICA) && v.has_any(about_keys) {
        return Err(CmdError::Fixed("ERR Replica can't interact with the keyspace"));
    }
    Ok(())
}

impl Server {
    /// Returns the error for the first of `reasons` that makes this node reject writes now. The caller chooses the
    /// order, because Redis has one for commands and another for scripts. Pass `MEMORY` only if the write needs memory.
    #[inline(always)]
    pub fn check_writable(&self, reasons: &[SlowPathFlags]) -> CmdResult {
        // Callers pass constants, so this is a single test.
        let any = reasons.iter().fold(SlowPathFlags::empty(), |any, reason| any | *reason);
        if self.exec.has_flag(any) { self.first_write_error(reasons) } else { Ok(()) }
    }

    fn first_write_error(&self, reasons: &[SlowPathFlags]) -> CmdResult {
        let Server { persistence, replication, config, .. } = self;
        reasons.iter().filter(|reason| self.exec.has_flag(**reason)).try_for_each(|reason| match *reason {
            SlowPathFlags::MEMORY if self.evict.out_of_memory => Err(CmdError::Oom),
            SlowPathFlags::DISK_ERROR if persistence.snapshot_error_blocks_writes(config) => Err(CmdError::MisconfRdb),
            SlowPathFlags::DISK_ERROR => {
                persistence.aof.error().map_or(Ok(()), |errno| Err(CmdError::MisconfAof(errors::reason(&errno.into()))))
            }
            SlowPathFlags::MIN_REPLICAS if !replication.has_enough_replicas(&self.clock, config) => {
                Err(CmdError::NoReplicas)
            }
            SlowPathFlags::ACK_GROUP => replication.group.check_access(true),
            SlowPathFlags::READ_ONLY => Err(CmdError::ReadOnly),
            SlowPathFlags::LEASE => Err(NO_LEASE),
            _ => Ok(()),
        })
    }

    /// Returns the REDIRECT error if this is a standalone replica, the client has `CLIENT CAPA redirect`, and its command
    /// belongs on the master. `has_any` returns true if the command has one of the given flags.
    pub fn redirect_to_master(
        &self,
        client_index: ClientIndex,
        has_any: impl Fn(CommandFlags) -> bool,
    ) -> Option<CmdError> {
        let client = &self.clients[client_index];
        if !client.flags.contains(Flags::CAPA_REDIRECT) || self.cluster.is_some() {
            return None;
        }
        let master = self.config.replicaof.as_ref()?;
        let reads_here = client.names.as_ref().is_some_and(|names| names.readonly);
        let redirected = if reads_here { WRITE } else { WRITE.or(READONLY) };
        has_any(redirected).then(|| CmdError::text(format!("REDIRECT {}:{}", master.host, master.port)))
    }

    /// Returns the union of the flags of a client's queued commands.
    pub fn queued_flags(&self, client_index: ClientIndex) -> CommandFlags {
        let queue = self.clients[client_index].transaction.iter().flat_map(|t| &t.queue);
        queue.fold(CommandFlags::NONE, |all, (command_id, argv)| {
            all.or(self.effective_flags(*command_id, Args::of(argv)))
        })
    }

    /// Returns true if every command that a client has queued has `flag`.
    fn all_queued_have(&self, client_index: ClientIndex, flag: CommandFlags) -> bool {
        let mut queue = self.clients[client_index].transaction.iter().flat_map(|t| &t.queue);
        queue.all(|(command_id, argv)| self.effective_flags(*command_id, Args::of(argv)).has(flag))
    }
}
