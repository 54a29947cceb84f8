//! Replication commands: ROLE, SYNC, PSYNC, REPLCONF, WAIT, WAITAOF and FAILOVER.
//!
//! The handlers delegate to `server::replication`.
//!
//! Counterpart in C Redis: `roleCommand`, `syncCommand`, `replconfCommand`, `waitCommand`, `failoverCommand`.

use redstart_coordination::repl::master::{PeerState, Replconf};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::sentinel::commands as sentinel;

pub const COMMANDS: &[ServerCommand] = &[FAILOVER, PSYNC, REPLCONF, ROLE, SYNC, WAIT, WAITAOF];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, spec)
}

pub const ROLE: ServerCommand = command(
    role,
    Spec {
        name: "role",
        arity: 1,
        flags: NOSCRIPT.or(LOADING).or(STALE).or(FAST),
        acl: Categories::ADMIN.or(Categories::DANGEROUS),
        group: Group::Server,
        since: "2.8.12",
        complexity: "O(1)",
        summary: "Returns the server's role (master, replica or sentinel) and its replication state.",
        ..Spec::BASE
    },
);

fn role(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if sentinel::reply_role(srv, call) || srv.replication.reply_replica_role(&srv.config, call) {
        return Ok(());
    }
    call.reply.array(3);
    call.reply.bulk(b"master");
    call.reply.int(srv.replication.backlog.offset() as i64);
    let online: Vec<_> =
        srv.replication.connected_replicas(&srv.clients).filter(|(peer, ..)| peer.state == PeerState::Online).collect();
    call.reply.array(online.len());
    for (peer, host, port) in online {
        call.reply.array(3);
        call.reply.bulk(host.as_bytes());
        call.reply.bulk(port.to_string().as_bytes());
        call.reply.bulk(peer.ack_offset.to_string().as_bytes());
    }
    Ok(())
}

pub const SYNC: ServerCommand = command(
    |srv, call| srv.sync(call, false),
    Spec {
        name: "sync",
        arity: 1,
        flags: ADMIN.or(NOSCRIPT).or(NO_ASYNC_LOADING).or(NO_MULTI),
        group: Group::Server,
        since: "1.0.0",
        summary: "Internal: starts replication with a full sync, without support for partial resync.",
        ..Spec::BASE
    },
);

pub const PSYNC: ServerCommand = command(
    |srv, call| srv.sync(call, true),
    Spec {
        name: "psync",
        arity: -3,
        flags: ADMIN.or(NOSCRIPT).or(NO_ASYNC_LOADING).or(NO_MULTI),
        group: Group::Server,
        since: "2.8.0",
        summary: "Internal: resumes replication from an offset, or starts a full sync.",
        syntax: "replicationid offset",
        ..Spec::BASE
    },
);

pub const REPLCONF: ServerCommand = command(
    replconf,
    Spec {
        name: "replconf",
        arity: -1,
        flags: ADMIN.or(NOSCRIPT).or(LOADING).or(STALE).or(ALLOW_BUSY),
        group: Group::Server,
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Internal: configures a replication link and exchanges offsets.",
        ..Spec::BASE
    },
);

fn replconf(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    let args: Vec<&[u8]> = call.args.from(1).collect();
    let client = &mut srv.clients[client_index];
    let link = client.link.get_or_insert_default();
    match link.options.apply(&args).map_err(|text| CmdError::text(format!("ERR {text}")))? {
        Replconf::Ok if call.args.is(1, "ack-group") => {
            let hello = link.options.group.clone().ok_or(CmdError::Syntax)?;
            let is_foreign = srv.cluster.as_ref().is_some_and(|node| node.core.is_of_other_shard(&hello.report.record));
            // A server that is loading does not know its record yet.
            if is_foreign && srv.persistence.loading.is_none() {
                call.reply.status("OFF");
            } else {
                call.reply.status(srv.replication.answer_hello(&hello, &client.replica_address(), srv.clock.steady()));
            }
        }
        Replconf::Ok => call.reply.ok(),
        Replconf::Ack(Some(acked)) if client.flags.contains(ClientFlags::REPLICA) => {
            srv.replica_acked(client_index, acked)
        }
        // A GETACK from the master is handled by the code that applies the replication stream. An ACK or GETACK from
        // any other client is ignored and gets no reply.
        Replconf::Ack(_) | Replconf::GetAck => {}
    }
    Ok(())
}

pub const WAIT: ServerCommand = command(
    |srv, call| srv.wait_for_replicas(call),
    Spec {
        name: "wait",
        arity: 3,
        acl: Categories::CONNECTION,
        group: Group::Generic,
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Waits until the given number of replicas have acknowledged the connection's writes.",
        syntax: "numreplicas timeout:integer",
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        ..Spec::BASE
    },
);

pub const WAITAOF: ServerCommand = command(
    |srv, call| srv.wait_for_disk(call),
    Spec {
        name: "waitaof",
        arity: 4,
        flags: BLOCKING,
        acl: Categories::CONNECTION,
        group: Group::Generic,
        since: "7.2.0",
        complexity: "O(1)",
        summary: "Waits until the connection's writes are fsynced to the AOF locally or on replicas.",
        syntax: "numlocal numreplicas timeout:integer",
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        ..Spec::BASE
    },
);

pub const FAILOVER: ServerCommand = command(
    |srv, call| srv.failover(call),
    Spec {
        name: "failover",
        arity: -1,
        flags: ADMIN.or(NOSCRIPT).or(STALE),
        group: Group::Server,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Hands the master role over to a replica without losing writes.",
        syntax: "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]",
        ..Spec::BASE
    },
);
