//! The master's side of a command that another node, or this one, coordinates.
//!
//! Invariants: a step runs only if the client could have connected to this node as that user, and run the command here.

use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_coordination::cluster::coverage::Coverage;
use redstart_modules::context::ContextHandler;
use redstart_modules::shards::{MALFORMED, Scope, ShardCall};
use redstart_store::call::{Args, CmdError};
use redstart_store::command::spec::WRITE;

use super::coordinator::OVERLOADED;
use super::messages::{Command, MAX_LEN, Reply, Request};
use super::{CLUSTER_IS_DOWN, coordination, run_internally};
use crate::Server;
use crate::client::acl::db_context;
use crate::exec::checks::SlowPathFlags;
use crate::exec::registry::{CommandId, Handler, Registry};
use crate::runtime::links::LinkId;

/// A request that this node has not answered yet.
pub(super) struct QueuedRequest {
    /// `None` for a request of this node itself.
    pub link: Option<LinkId>,
    pub id: u64,
    pub request: Box<Request>,
    pub since_us: u64,
}

fn find_handler(registry: &Registry, args: Args<'_>) -> Result<(CommandId, ContextHandler), CmdError> {
    let command_id = args.opt(0).and_then(|name| registry.command(name));
    let command_id = command_id.ok_or(CmdError::Fixed("ERR the command is renamed on another master"))?;
    let entry = registry.entry(command_id);
    match entry.run {
        Handler::Context(handler) if entry.spec.arity_fits(args.len()) => Ok((command_id, handler)),
        _ => Err(MALFORMED),
    }
}

/// Answers a request.
pub(super) fn serve(
    srv: &mut Server,
    QueuedRequest { link, request, since_us, .. }: QueuedRequest,
) -> Result<Reply, CmdError> {
    let db = srv.ks.selectable_database(request.command.db.into()).ok_or(CmdError::DbIndexOutOfRange)?;
    let (coordinator, network) = coordination(srv).ok_or(MALFORMED)?;
    let user = coordinator.logins.authenticate(&network, link, &request)?;
    if network.now_us.saturating_sub(since_us) > network.node_timeout_us() {
        return Err(OVERLOADED);
    }
    let cluster = &srv.cluster.as_ref().ok_or(MALFORMED)?.core;
    let Command { is_resp3, args, step, .. } = request.command;
    let mut argv = Argv::new();
    args.iter().for_each(|arg| argv.push(arg));
    let args = Args::of(&argv);
    let (command_id, handler) = find_handler(&srv.registry, args)?;
    let spec = srv.registry.entry(command_id).spec;
    let checked = srv.acl.check(&srv.registry, Some(user), db_context(&srv.ks, db), command_id, args);
    checked.map_err(|denied| srv.acl.no_permission(&srv.config, Some(user), denied, spec.name))?;

    let is_write = spec.flags.has(WRITE);
    let is_referral = request.assignment.as_ref().is_some_and(|assignment| assignment.is_referral);
    let (coverage, mut skipped_keys) = match request.assignment {
        Some(assignment) => {
            let allows_reads = srv.config.cluster_allow_reads_when_down && !cluster.may_have_old_data();
            if !cluster.state().is_ok && (is_write || !allows_reads) {
                return Err(CLUSTER_IS_DOWN);
            }
            if cluster.awaits_term() {
                return Ok(Reply::NotReady(b"a master waits for an election".to_vec()));
            }
            let Some(coverage) = cluster.cover(&assignment) else {
                return Ok(Reply::NotReady(b"a slot has no owner".to_vec()));
            };
            if coverage.own.is_empty() {
                return Ok(Reply::Done { answer: None, referrals: coverage.into_referrals(&[]) });
            }
            (coverage, assignment.covered_keys)
        }
        None => (Coverage::default(), Vec::new()),
    };
    if is_write {
        let lacks_lease = !coverage.own.is_empty() && !srv.holds_cluster_lease_now();
        if srv.pause.is_on() || !cluster.is_settled_master() || lacks_lease {
            return Ok(Reply::NotReady(b"a master does not accept writes".to_vec()));
        }
        srv.check_writable(&[SlowPathFlags::DISK_ERROR, SlowPathFlags::ACK_GROUP, SlowPathFlags::MIN_REPLICAS])?;
    }

    skipped_keys.sort_unstable();
    let scope = Scope { slots: coverage.own.clone(), migrating: coverage.migrating.clone(), skipped_keys, is_referral };
    let (sender, has_all_keys) = (link.map(|_| request.sender), cluster.has_all_keys(None));
    let mut shard = ShardCall { step, scope, sender, has_all_keys, ..ShardCall::default() };
    let mut reply = ReplyBuf::new(if is_resp3 { Proto::Resp3 } else { Proto::Resp2 });
    reply.limit = MAX_LEN / 2;
    let result = run_internally(srv, handler, (args, db), Some((user, command_id)), &mut shard, &mut reply);
    match shard.obstacle {
        Some(reason) => Ok(Reply::NotReady(reason.into())),
        None => result.map(|()| Reply::Done {
            answer: Some(shard.answer),
            referrals: coverage.into_referrals(&shard.covered_keys),
        }),
    }
}
