//! The driver of the modules' state: it runs the commands that use the state, and the state's background work.
//!
//! | file | contents |
//! |---|---|
//! | `coordinator`, `admission` | the commands of this node that wait for other cluster nodes |
//! | `shard`, `logins` | answering such a command, and authenticating its node |
//! | `messages`, `peers`, `links` | the messages between nodes, and sending and receiving them |
//!
//! Invariants: no file of the server names an individual module. Background work runs in slices, one per event loop
//! iteration.
//!
//! Counterpart in C Redis: the module API, as far as RediSearch and RedisTimeSeries use it.

mod admission;
mod coordinator;
mod links;
mod logins;
mod messages;
mod peers;
mod shard;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_coordination::cluster::{Cluster, NodeId, Slot};
use redstart_modules::context::{Context, ContextHandler, Environment, KeyAccess, Permissions};
use redstart_modules::shards::{Question, Role, ShardCall, Topology};
use redstart_modules::state::LoadedState;
use redstart_os::sys::bio::{Bio, Job};
use redstart_os::sys::clock::{monotonic_ns, ticks};
use redstart_os::sys::preload;
use redstart_store::acl::selector::Access;
use redstart_store::acl::{Commands, Request, User, UserId};
use redstart_store::call::{Args, BlockOn, Call, Caller, CmdError, CmdResult, DbId, Effects, Garbage, Origin, WaitFor};
use redstart_store::command::spec::WRITE;
use redstart_store::keyspace::Keyspace;

pub use self::coordinator::Coordinator;
use self::coordinator::{BlockedCommand, Progress};
pub(super) use self::links::{continue_commands, on_link_event};
use self::messages::Command;
pub(super) use self::messages::SIGNATURE;
use self::peers::Network;
use crate::Server;
use crate::client::acl::AclState;
use crate::exec::propagate::Wrap;
use crate::exec::registry::CommandId;
use crate::keys::changes::ChangeSubscribers;
use crate::keys::evict;

const CLUSTER_IS_DOWN: CmdError = CmdError::Fixed("CLUSTERDOWN The cluster is down");
const CANNOT_WAIT: CmdError =
    CmdError::Fixed("ERR the command needs other cluster nodes, so it cannot run in a transaction or script");

enum CallerPermissions<'a> {
    Unrestricted,
    /// The rules of a user. A user that has been deleted is `None`, and may access nothing.
    Of(Option<&'a User>, &'a Commands),
}

impl CallerPermissions<'_> {
    fn allow(&self, check: impl FnOnce(&User) -> bool) -> bool {
        match self {
            CallerPermissions::Unrestricted => true,
            CallerPermissions::Of(user, _) => user.is_some_and(check),
        }
    }
}

impl Permissions for CallerPermissions<'_> {
    fn may_read(&self, db: DbId, key: &[u8]) -> bool {
        self.allow(|user| user.reads_key(db, key))
    }

    fn allows_prefix(&self, db: DbId, prefix: &[u8], access: KeyAccess) -> bool {
        self.allow(|user| user.allows_prefix(db, prefix, Access { read: true, write: access == KeyAccess::Delete }))
    }

    fn may_run(&self, name: &str) -> bool {
        let CallerPermissions::Of(_, commands) = self else { return true };
        let Some(command) = commands.find(name.as_bytes()) else { return false };
        let request = Request { command, first_arg: None, databases: vec![], keys: vec![], channels: vec![] };
        self.allow(|user| user.check(commands, &request).is_ok())
    }
}

impl AclState {
    fn permissions_of(&self, user: Option<UserId>) -> CallerPermissions<'_> {
        match user.map(|id| self.users.get(id)) {
            Some(user) if !user.is_some_and(User::is_unrestricted) => CallerPermissions::Of(user, &self.commands),
            _ => CallerPermissions::Unrestricted,
        }
    }
}

/// The cluster as one client's command sees it.
struct ClusterView<'a> {
    cluster: &'a Cluster,
    /// False for a replica that has not synchronized with its master since it started.
    has_data: bool,
    /// The client's `lib-name`.
    library: &'a [u8],
}

impl Topology for ClusterView<'_> {
    fn has_all_keys(&self, slot: Option<Slot>) -> bool {
        self.has_data && !self.cluster.may_have_old_data() && self.cluster.has_all_keys(slot)
    }

    fn has_other_master(&self) -> bool {
        !self.cluster.nodes().me().is_master() || self.cluster.query_peers().next().is_some()
    }

    fn own_id(&self) -> NodeId {
        self.cluster.nodes().me().id
    }

    fn query_nodes(&self) -> Vec<NodeId> {
        self.cluster.query_nodes().map(|node| node.id).collect()
    }

    fn client_broadcasts(&self) -> bool {
        self.library.starts_with(b"jedis") && self.cluster.nodes().len() > 1
    }

    fn check_state(&self) -> CmdResult {
        self.cluster.state().is_ok.ok_or(CLUSTER_IS_DOWN)
    }

    fn check_masters(&self) -> CmdResult {
        let mut others = self.cluster.nodes().slot_owners().filter(|(_, node)| node.id != self.own_id());
        others.find(|(_, node)| node.lacks_shard_queries()).map_or(Ok(()), |(_, node)| Err(peers::unsupported(node)))
    }
}

impl ChangeSubscribers {
    fn run_handler(
        &mut self,
        ks: &mut Keyspace,
        handler: ContextHandler,
        env: Environment<'_>,
        call: &mut Call<'_>,
    ) -> CmdResult {
        let result = handler(&mut Context::new(ks, &mut self.modules, env), call);
        preload::start(self.modules.preload());
        self.refresh(ks);
        result
    }
}

/// Returns the coordinator with what it needs of the server, if this is a cluster node.
fn coordination(srv: &mut Server) -> Option<(&mut Coordinator, Network<'_>)> {
    let Server { cluster, acl, links, net, config, tls, clock, coordinator, .. } = srv;
    let (cluster, secret, pairs) = cluster.as_ref().map(|node| (&node.core, &node.secret, node.pairs()))?;
    Some((coordinator, Network { cluster, acl, links, net, config, tls, secret, pairs, now_us: clock.mono_us() }))
}

/// Runs a command that needs the state. In a cluster, this may block the client until other nodes have answered.
pub fn run(srv: &mut Server, handler: ContextHandler, call: &mut Call<'_>) -> CmdResult {
    let (client, now_us) = (call.caller.client, srv.clock.mono_us());
    let wait_until = |until_us: u64, call: &mut Call<'_>| {
        let retry_at = Some(call.now.plus((until_us.saturating_sub(now_us) / 1000 + 1) as i64));
        call.block_on(BlockOn { retry_at, ..BlockOn::new(WaitFor::Nodes, [].into_iter(), None) });
        Ok(())
    };
    resume_work(srv);
    let mut blocked = BlockedCommand::default();
    if let Some((coordinator, mut network)) = coordination(srv) {
        if call.woken_by.is_none() {
            // CLIENT UNBLOCK may have ended the client's previous command.
            coordinator.finish(&mut network, client);
        }
        match coordinator.progress(&mut network, client) {
            Progress::Run(continued) => blocked = continued,
            Progress::Wait(until_us) => return wait_until(until_us, call),
            Progress::Fail(error) => {
                coordinator.finish(&mut network, client);
                return Err(error);
            }
        }
    }

    let caller = srv.clients.get(client.index).filter(|_| !call.caller.must_obey());
    let user = caller.and_then(|client| client.user);
    let view = srv.cluster.as_ref().map(|node| ClusterView {
        cluster: &node.core,
        has_data: node.core.nodes().me().is_master()
            || srv.cluster_facts().data_age.is_some() && !node.core.data_state().is_foreign,
        library: caller.and_then(|client| client.names.as_ref()).map_or(&[], |names| &names.lib_name),
    });
    let role = view.as_ref().map_or(Role::Standalone, |view| Role::Coordinator(view, &mut blocked.exchange));
    let env =
        Environment { clock: monotonic_ns, permissions: &srv.acl.permissions_of(user), config: &mut srv.config, role };
    let start = call.reply.len();
    let mut result = srv.subscribers.run_handler(&mut srv.ks, handler, env, call);
    if let Some(Question { audience, args, step, timeout_ms }) = blocked.exchange.question.take() {
        call.reply.truncate(start);
        blocked.timeout_us = timeout_ms.saturating_mul(1000);
        blocked.is_write = srv.registry.lookup(call.args).is_ok_and(|id| srv.registry.entry(id).spec.flags.has(WRITE));
        let user = user.and_then(|id| srv.acl.users.get(id)).filter(|_| call.caller.origin == Origin::Client);
        result = Err(CANNOT_WAIT);
        if let Some(user) = user.map(|user| user.name.to_vec())
            && let Some((coordinator, mut network)) = coordination(srv)
        {
            let command = Command { user, db: call.db().0, is_resp3: call.reply.proto == Proto::Resp3, args, step };
            match coordinator.ask(&mut network, client, blocked, audience, command) {
                Ok(deadline_us) => return wait_until(deadline_us, call),
                Err(error) => result = Err(error),
            }
        }
    }
    if let Some((coordinator, mut network)) = coordination(srv) {
        coordinator.finish(&mut network, client);
    }
    // A handler that has blocked its caller may have used an error to return early.
    if call.fx.block.is_some() { Ok(()) } else { result }
}

/// Runs a handler for another node, or for this node's coordinator, and applies its effects. A notice has no `command`.
fn run_internally(
    srv: &mut Server,
    handler: ContextHandler,
    (args, db): (Args<'_>, DbId),
    command: Option<(UserId, CommandId)>,
    shard: &mut ShardCall,
    reply: &mut ReplyBuf,
) -> CmdResult {
    srv.clock.refresh();
    resume_work(srv);
    let caller = Caller { db, origin: Origin::Internal, ..Caller::default() };
    let mut fx = Effects { mask: srv.exec.effect_mask, ..Effects::default() };
    let mut call = Call { args, caller: &caller, now: srv.clock.now(), woken_by: None, reply, fx: &mut fx };
    let env = Environment {
        clock: monotonic_ns,
        permissions: &srv.acl.permissions_of(command.map(|(user, _)| user)),
        config: &mut srv.config,
        role: Role::Shard(shard),
    };
    let start = ticks();
    let result = srv.subscribers.run_handler(&mut srv.ks, handler, env, &mut call);
    if let (Some((_, command_id)), Some(node)) = (command, &srv.cluster) {
        let (entry, spent) = (srv.registry.entry_mut(command_id), ticks().saturating_sub(start));
        entry.stats.ticks += spent;
        // This node has already counted the commands of its own clients.
        if shard.sender.is_some() {
            entry.stats.calls += 1;
            entry.stats.failed += u64::from(result.is_err());
        }
        let peer = || peers::describe(&node.core, shard.sender.unwrap_or(node.core.nodes().me().id));
        srv.diagnostics.record_step(&srv.config, (entry.spec.name, args), spent, peer);
    }
    srv.stats.flush_counts(&mut fx);
    // Replicas must add several fields at one time too. The deletions of other steps can span slots, and stay separate.
    let adds_fields = fx.ops.iter().any(|op| op.bytes.split(|byte| *byte == b'\n').nth(2) == Some(b"FT._ALTERIFNX\r"));
    srv.drain_as(if adds_fields { Wrap::IfMultiple } else { Wrap::Never }, &mut fx);
    result
}

/// Runs one slice of background work. Like a write, it first evicts keys if necessary, and does not run if the server
/// stays above `maxmemory`.
#[cold]
pub fn work(srv: &mut Server) {
    // Eviction takes into account what the background thread is about to free.
    free(&srv.bio, srv.subscribers.modules.take_garbage());
    if srv.subscribers.modules.needs_memory() {
        srv.perform_evictions(None);
        if lacks_memory(srv) {
            if srv.subscribers.modules.pause() {
                log::warn!("Indexing for search is paused at 'maxmemory'. Raise the limit, or drop the index.");
            }
            return;
        }
    }
    srv.subscribers.modules.work(&srv.ks, monotonic_ns);
}

fn lacks_memory(srv: &Server) -> bool {
    let ignores_limit = srv.replication.is_replica() && srv.config.replica_ignore_maxmemory;
    let can_make_room = evict::is_active(srv) && !srv.evict.out_of_memory;
    !ignores_limit && !can_make_room && srv.excess_memory().is_some()
}

/// Ends a pause whose cause is gone, so that a query right after the remedy does not fail until the next cron.
fn resume_work(srv: &mut Server) {
    if srv.subscribers.modules.is_paused() && !lacks_memory(srv) {
        srv.subscribers.modules.resume();
    }
}

/// Runs the periodic tasks.
pub fn cron(srv: &mut Server) {
    free(&srv.bio, srv.subscribers.modules.cron(srv.clock.now()));
    links::cron(srv);
}

fn free(bio: &Bio, garbage: Vec<Garbage>) {
    for Garbage { what, objects, bytes, .. } in garbage {
        bio.submit(Job::Drop { value: what, objects, bytes });
    }
}

/// Adds the state of a completed load to the server's.
pub fn install(srv: &mut Server, loaded: LoadedState) {
    // The changes that the load itself has made are already part of the loaded state.
    srv.subscribers.deliver(&mut srv.ks);
    srv.subscribers.modules.install(loaded);
    srv.subscribers.refresh(&mut srv.ks);
}
