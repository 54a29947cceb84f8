//! REPLICAOF and SLAVEOF: make this server a replica, or promote it to master.
//!
//! Counterpart in C Redis: `replicaofCommand`.

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::config::MasterAddr;
use redstart_store::config::number::parse_lenient;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::exec::execution_unit::Deferred;
use crate::replication::group::roles;

pub const COMMANDS: &[ServerCommand] = &[REPLICAOF, SLAVEOF];

const BASE_SPEC: Spec = Spec {
    arity: 3,
    flags: ADMIN.or(NOSCRIPT).or(STALE).or(NO_ASYNC_LOADING),
    group: Group::Server,
    complexity: "O(1)",
    syntax: "<host port|NO ONE>",
    ..Spec::BASE
};

pub const REPLICAOF: ServerCommand = Command::new(
    replicaof as ServerHandler,
    Spec {
        name: "replicaof",
        since: "5.0.0",
        summary: "Makes this server a replica of another server, or promotes it to master.",
        ..BASE_SPEC
    },
);

pub const SLAVEOF: ServerCommand = Command::new(
    replicaof as ServerHandler,
    Spec {
        name: "slaveof",
        since: "1.0.0",
        summary: "Makes this server a replica of another server, or promotes it to master.",
        deprecated: Some(("5.0.0", "`REPLICAOF`")),
        ..BASE_SPEC
    },
);

fn replicaof(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.config.cluster_enabled {
        return Err(CmdError::Fixed("ERR REPLICAOF not allowed in cluster mode."));
    }
    // A term contains dots, so it cannot be the port of a host with one of these names.
    let is_election_step = |name: &str| call.args.is(1, name) && call.arg(2).contains(&b'.');
    if is_election_step("FENCE") || is_election_step("LEAD") {
        return roles::election_command(srv, call);
    }
    if call.args.is(1, "FORGET") && call.args.is(2, "ABSENT") {
        srv.replication.group.forget_absent_members()?;
        call.reply.ok();
        return Ok(());
    }
    if srv.replication.failover.is_active() {
        return Err(CmdError::Fixed("ERR REPLICAOF not allowed while failing over."));
    }
    let client_index = call.caller.client.index;
    let client_info = srv.describe(client_index);
    if call.args.is(1, "NO") && call.args.is(2, "ONE") {
        if srv.stop_following() {
            log::info!("MASTER MODE enabled (user request from '{client_info}')");
        }
        roles::force_promotion(srv);
        call.reply.ok();
        return Ok(());
    }
    if srv.clients[client_index].flags.contains(ClientFlags::REPLICA) {
        return Err(CmdError::Fixed("ERR Command is not valid when client is a replica."));
    }
    let port = call.args.int(2).ok().or_else(|| parse_lenient(call.arg(2))).and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(CmdError::Fixed("ERR Invalid master port"))?;
    let host = String::from_utf8(call.arg(1).to_vec());
    let host = host.map_err(|_| CmdError::Fixed("ERR Invalid master host"))?;
    let master = MasterAddr { host, port };
    let text = format!("{}:{}", master.host, master.port);
    // Every sentinel sends this command in a transaction. Only an administrator may move data to another group.
    let may_change_group = srv.between_units().is_some() || srv.ks.total_keys() == 0;
    srv.replication.on_master_chosen(&master, may_change_group);
    if !set_master(srv, master) {
        log::info!("REPLICAOF changes nothing, because it names the current master.");
        call.reply.status("OK Already connected to specified master");
        return Ok(());
    }
    log::info!("REPLICAOF {text} enabled (user request from '{client_info}')");
    call.reply.ok();
    Ok(())
}

/// Starts replicating from `master`. Returns false if this server already replicates from it.
///
/// Inside a transaction, the role change is deferred until the transaction ends, because its earlier commands belong to
/// the old replication stream. The configuration is updated immediately, in case CONFIG REWRITE follows.
fn set_master(srv: &mut Server, master: MasterAddr) -> bool {
    if srv.between_units().is_some() {
        return srv.follow_master(master);
    }
    let new = !srv.replication.follows(&master);
    srv.config.replicaof = Some(master.clone());
    srv.exec.defer(Deferred::ReplicateFrom(master));
    new
}
