//! The master's side of a command that another node, or this one, coordinates.
//!
//! The cluster bus port has no authentication of its own. A request therefore names the client's user and proves that
//! its sender knows a password hash of that user.
//!
//! Invariants: a step runs only if the client could have connected to this node as that user, and run the command here.

use super::messages::{Command, MAX_LEN, Reply, Request};
use super::{CLUSTER_IS_DOWN, run_internally};
use crate::acl::UserId;
use crate::call::{Args, CmdError};
use crate::cluster::Cluster;
use crate::cluster::coverage::Coverage;
use crate::command::spec::WRITE;
use crate::config::Config;
use crate::modules::shards::{MALFORMED, Scope, ShardCall};
use crate::resp::{Argv, Proto, ReplyBuf};
use crate::server::Server;
use crate::server::client::acl::{AclState, no_permission};
use crate::server::exec::checks::{SlowPathFlags, check_disk_error};
use crate::server::exec::registry::Handler;

/// Where a request has come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    ThisNode,
    Loopback,
    OtherHost,
}

/// Returns the user as whom a request runs.
fn authenticate(
    acl: &AclState,
    config: &Config,
    cluster: &Cluster,
    request: &Request,
    sender: Sender,
) -> Result<UserId, CmdError> {
    let me = cluster.nodes().me();
    if request.receiver != me.id || cluster.nodes().find(request.sender).is_none() {
        return Err(CmdError::Fixed("CLUSTERDOWN The command needs a node that does not know this cluster"));
    }
    let is_protected = sender == Sender::OtherHost && config.protected_mode && acl.users.default_user().nopass;
    let is_accepted = |id: &UserId| {
        acl.users.get(*id).is_some_and(|user| {
            // A user without passwords can only authenticate with a certificate, as the sending node has.
            let is_certified = user.enabled && user.passwords.is_empty() && config.tls_cluster;
            is_certified || user.accepts_proofs(me.id.as_bytes(), &request.proofs)
        })
    };
    let user = acl.users.find(&request.command.user);
    user.filter(|id| sender == Sender::ThisNode || !is_protected && is_accepted(id)).ok_or_else(|| {
        let (name, port) = (request.command.user.escape_ascii(), me.address.port);
        let reason = match is_protected {
            true => "runs in protected mode".to_owned(),
            false => format!("does not have the user '{name}', enabled and with the same password"),
        };
        CmdError::text(format!("NOPERM The command needs the node {}:{port}, which {reason}", me.address.host))
    })
}

/// Answers a request.
pub(super) fn serve(srv: &mut Server, request: Request, sender: Sender) -> Result<Reply, CmdError> {
    let db = srv.ks.selectable_database(request.command.db.into()).ok_or(CmdError::DbIndexOutOfRange)?;
    let cluster = &srv.cluster.as_ref().ok_or(MALFORMED)?.core;
    let user = authenticate(&srv.acl, &srv.config, cluster, &request, sender)?;
    let Command { is_resp3, args, step, .. } = request.command;
    let mut argv = Argv::new();
    args.iter().for_each(|arg| argv.push(arg));
    let args = Args::of(&argv);
    let command_id = args.opt(0).and_then(|name| srv.registry.command(name));
    let command_id = command_id.ok_or(CmdError::Fixed("ERR the command is renamed on another master"))?;
    let (spec, handler) = (srv.registry.entry(command_id).spec, srv.registry.entry(command_id).run);
    let (Handler::Context(handler), true) = (handler, spec.arity_fits(args.len())) else { return Err(MALFORMED) };
    let checked = srv.acl.check(&srv.registry, Some(user), srv.ks.db_context(db), command_id, args);
    checked.map_err(|denied| no_permission(denied, spec.name))?;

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
        check_disk_error(srv)?;
        srv.replication.group.check_access(true)?;
        if srv.exec.has_flag(SlowPathFlags::MIN_REPLICAS)
            && !srv.replication.has_enough_replicas(&srv.clock, &srv.config)
        {
            return Err(CmdError::NoReplicas);
        }
    }

    skipped_keys.sort_unstable();
    let scope = Scope { slots: coverage.own.clone(), migrating: coverage.migrating.clone(), skipped_keys, is_referral };
    let mut shard = ShardCall { step, scope, ..ShardCall::default() };
    let mut reply = ReplyBuf::new(if is_resp3 { Proto::Resp3 } else { Proto::Resp2 });
    reply.limit = MAX_LEN / 2;
    let result = run_internally(srv, handler, (args, db), Some(user), &mut shard, &mut reply);
    match shard.obstacle {
        Some(reason) => Ok(Reply::NotReady(reason.into())),
        None => result.map(|()| Reply::Done {
            answer: Some(shard.answer),
            referrals: coverage.into_referrals(&shard.covered_keys),
        }),
    }
}
