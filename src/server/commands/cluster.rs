//! CLUSTER, READONLY, READWRITE and ASKING: what a client says to a node of a cluster.
//!
//! *Duty:* the rows; what stands behind them is in `server/cluster/commands.rs`. Outside a cluster, whom a replica sends
//! to its master (CLIENT CAPA) may say that it will read here. *Does not know:* slots and nodes. *Invariant:* the rows are the reference's, so
//! rules of users may name these commands. *Counterpart in C Redis:* `clusterCommand`, `readonlyCommand`,
//! `readwriteCommand`, `askingCommand`.

use super::{ServerCommand, ServerHandler};
use crate::call::{Call, CmdResult};
use crate::command::help;
use crate::command::spec::*;
use crate::server::Server;
use crate::server::client::Flags as ClientFlags;
use crate::server::cluster::{atomic_migration, commands as node};

pub const COMMANDS: &[ServerCommand] = &[
    ASKING,
    READONLY_MODE,
    READWRITE_MODE,
    CLUSTER,
    ADDSLOTS,
    ADDSLOTSRANGE,
    BUMPEPOCH,
    COUNT_FAILURE_REPORTS,
    COUNTKEYSINSLOT,
    DELSLOTS,
    DELSLOTSRANGE,
    CLUSTER_FAILOVER,
    FLUSHSLOT,
    FLUSHSLOTS,
    FORGET,
    GETKEYSINSLOT,
    CLUSTER_HELP,
    CLUSTER_INFO,
    KEYSLOT,
    LINKS,
    MEET,
    MYID,
    MYSHARDID,
    NODES,
    REPLICAS,
    REPLICATE,
    CLUSTER_RESET,
    SAVECONFIG,
    SET_CONFIG_EPOCH,
    SETSLOT,
    SHARDS,
    SLAVES,
    SLOT_STATS,
    SLOTS,
    SYNCSLOTS,
    VOTERS,
    TRIMSLOTS,
];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    let acl = Categories::CONNECTION;
    Command::new(run, Spec { arity: 1, acl, group: Group::Cluster, since: "3.0.0", complexity: "O(1)", ..spec })
}

fn set_readonly(srv: &mut Server, call: &mut Call<'_>, readonly: bool) -> CmdResult {
    let client = &mut srv.clients[call.caller.client.slot as usize];
    if srv.cluster.is_some() || !client.flags.has(ClientFlags::CAPA_REDIRECT) {
        return node::set_readonly(srv, call, readonly);
    }
    client.names.get_or_insert_default().readonly = readonly;
    call.reply.ok();
    Ok(())
}

pub const ASKING: ServerCommand = command(
    node::asking,
    Spec { name: "asking", flags: FAST, summary: "Follows an -ASK of another node.", ..Spec::BASE },
);

pub const READONLY_MODE: ServerCommand = command(
    |srv, call| set_readonly(srv, call, true),
    Spec {
        name: "readonly",
        flags: LOADING.or(STALE).or(FAST),
        summary: "Lets this connection read from a replica in a cluster, or from one that would send it to the master.",
        ..Spec::BASE
    },
);

pub const READWRITE_MODE: ServerCommand = command(
    |srv, call| set_readonly(srv, call, false),
    Spec { name: "readwrite", flags: LOADING.or(STALE).or(FAST), summary: "Ends what READONLY began.", ..Spec::BASE },
);

/// What the rows of CLUSTER have in common, by what they do: look at this node, look at another one, change something.
const QUERY_SPEC: Spec = Spec { flags: STALE, since: "3.0.0", group: Group::Cluster, ..Spec::BASE };
const ADMIN_QUERY_SPEC: Spec = Spec { flags: STALE.or(ADMIN), ..QUERY_SPEC };
const CHANGE_SPEC: Spec = Spec { flags: STALE.or(ADMIN).or(NO_ASYNC_LOADING), ..QUERY_SPEC };
const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];

const fn subcommand(spec: Spec) -> ServerCommand {
    Command::new(node::cluster, spec)
}

pub const CLUSTER: ServerCommand = Command::new(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "cluster",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Depends on subcommand.",
        summary: "A container for commands about the cluster.",
        ..QUERY_SPEC
    },
);

pub const ADDSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|addslots",
    arity: -3,
    complexity: "O(N) where N is the total number of hash slot arguments",
    summary: "Gives slots to this node.",
    syntax: "slot [slot ...]",
    ..CHANGE_SPEC
});

pub const ADDSLOTSRANGE: ServerCommand = subcommand(Spec {
    name: "cluster|addslotsrange",
    arity: -4,
    complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
    summary: "Gives ranges of slots to this node.",
    syntax: "start-slot end-slot [start-slot end-slot ...]",
    since: "7.0.0",
    ..CHANGE_SPEC
});

pub const BUMPEPOCH: ServerCommand = subcommand(Spec {
    name: "cluster|bumpepoch",
    arity: 2,
    complexity: "O(1)",
    summary: "Raises the node's configuration epoch.",
    tips: NONDETERMINISTIC,
    ..CHANGE_SPEC
});

pub const COUNT_FAILURE_REPORTS: ServerCommand = subcommand(Spec {
    name: "cluster|count-failure-reports",
    arity: 3,
    complexity: "O(N) where N is the number of failure reports",
    summary: "Tells how many nodes report that this one fails.",
    syntax: "node-id",
    tips: NONDETERMINISTIC,
    ..ADMIN_QUERY_SPEC
});

pub const COUNTKEYSINSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|countkeysinslot",
    arity: 3,
    complexity: "O(1)",
    summary: "Tells how many keys are in a slot.",
    syntax: "slot",
    ..QUERY_SPEC
});

pub const DELSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|delslots",
    arity: -3,
    complexity: "O(N) where N is the total number of hash slot arguments",
    summary: "Takes slots from this node.",
    syntax: "slot [slot ...]",
    ..CHANGE_SPEC
});

pub const DELSLOTSRANGE: ServerCommand = subcommand(Spec {
    name: "cluster|delslotsrange",
    arity: -4,
    complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
    summary: "Takes ranges of slots from this node.",
    syntax: "start-slot end-slot [start-slot end-slot ...]",
    since: "7.0.0",
    ..CHANGE_SPEC
});

pub const CLUSTER_FAILOVER: ServerCommand = subcommand(Spec {
    name: "cluster|failover",
    arity: -2,
    complexity: "O(1)",
    summary: "Makes this replica the master.",
    syntax: "[<FORCE|TAKEOVER>]:options",
    ..CHANGE_SPEC
});

pub const FLUSHSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|flushslots",
    arity: 2,
    complexity: "O(1)",
    summary: "Takes all slots from this node.",
    ..CHANGE_SPEC
});

pub const FORGET: ServerCommand = subcommand(Spec {
    name: "cluster|forget",
    arity: 3,
    complexity: "O(1)",
    summary: "Removes a node from the list of nodes.",
    syntax: "node-id",
    ..CHANGE_SPEC
});

pub const GETKEYSINSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|getkeysinslot",
    arity: 4,
    complexity: "O(log(N)) where N is the number of requested keys",
    summary: "Names keys of a slot.",
    syntax: "slot count",
    tips: NONDETERMINISTIC,
    ..QUERY_SPEC
});

pub const CLUSTER_HELP: ServerCommand =
    subcommand(Spec { name: "cluster|help", since: "5.0.0", group: Group::Cluster, ..Spec::HELP });

pub const CLUSTER_INFO: ServerCommand = subcommand(Spec {
    name: "cluster|info",
    arity: 2,
    complexity: "O(1)",
    summary: "Tells how the cluster is.",
    tips: NONDETERMINISTIC,
    ..QUERY_SPEC
});

pub const KEYSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|keyslot",
    arity: 3,
    complexity: "O(N) where N is the number of bytes in the key",
    summary: "Tells the slot of a key.",
    syntax: "key",
    ..QUERY_SPEC
});

pub const LINKS: ServerCommand = subcommand(Spec {
    name: "cluster|links",
    arity: 2,
    complexity: "O(N) where N is the total number of Cluster nodes",
    summary: "Lists the connections between this node and others.",
    tips: NONDETERMINISTIC,
    since: "7.0.0",
    ..QUERY_SPEC
});

pub const MEET: ServerCommand = subcommand(Spec {
    name: "cluster|meet",
    arity: -4,
    complexity: "O(1)",
    summary: "Makes this node and another one know each other.",
    syntax: "ip port [cluster_bus_port:integer@4.0.0]",
    history: &[("4.0.0", "Added the optional `cluster_bus_port` argument.")],
    ..CHANGE_SPEC
});

pub const MYID: ServerCommand = subcommand(Spec {
    name: "cluster|myid",
    arity: 2,
    complexity: "O(1)",
    summary: "Tells the node's id.",
    ..QUERY_SPEC
});

pub const MYSHARDID: ServerCommand = subcommand(Spec {
    name: "cluster|myshardid",
    arity: 2,
    complexity: "O(1)",
    summary: "Tells the id of the node's shard.",
    tips: NONDETERMINISTIC,
    since: "7.2.0",
    ..QUERY_SPEC
});

pub const NODES: ServerCommand = subcommand(Spec {
    name: "cluster|nodes",
    arity: 2,
    complexity: "O(N) where N is the total number of Cluster nodes",
    summary: "Lists the nodes as this one sees them.",
    tips: NONDETERMINISTIC,
    ..QUERY_SPEC
});

pub const REPLICAS: ServerCommand = subcommand(Spec {
    name: "cluster|replicas",
    arity: 3,
    complexity: "O(1)",
    summary: "Lists the replicas of a master.",
    syntax: "node-id",
    tips: NONDETERMINISTIC,
    since: "5.0.0",
    ..ADMIN_QUERY_SPEC
});

pub const REPLICATE: ServerCommand = subcommand(Spec {
    name: "cluster|replicate",
    arity: 3,
    complexity: "O(1)",
    summary: "Makes this node a replica.",
    syntax: "node-id",
    ..CHANGE_SPEC
});

pub const CLUSTER_RESET: ServerCommand = subcommand(Spec {
    name: "cluster|reset",
    arity: -2,
    flags: STALE.or(ADMIN).or(NOSCRIPT),
    complexity: "O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side effect.",
    summary: "Makes this a new node.",
    syntax: "[<HARD|SOFT>]",
    ..QUERY_SPEC
});

pub const SAVECONFIG: ServerCommand = subcommand(Spec {
    name: "cluster|saveconfig",
    arity: 2,
    complexity: "O(1)",
    summary: "Writes the node's file.",
    ..CHANGE_SPEC
});

pub const SET_CONFIG_EPOCH: ServerCommand = subcommand(Spec {
    name: "cluster|set-config-epoch",
    arity: 3,
    complexity: "O(1)",
    summary: "Sets the configuration epoch of a new node.",
    syntax: "config-epoch",
    ..CHANGE_SPEC
});

pub const SETSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|setslot",
    arity: -4,
    complexity: "O(1)",
    summary: "Gives a slot to a node, or says where it moves.",
    syntax: "slot <IMPORTING node-id|MIGRATING node-id|NODE node-id|STABLE>:subcommand",
    ..CHANGE_SPEC
});

pub const SHARDS: ServerCommand = subcommand(Spec {
    name: "cluster|shards",
    arity: 2,
    complexity: "O(N) where N is the total number of cluster nodes",
    summary: "Lists the shards with their slots and nodes.",
    tips: NONDETERMINISTIC,
    since: "7.0.0",
    ..QUERY_SPEC
});

pub const SLAVES: ServerCommand = subcommand(Spec {
    name: "cluster|slaves",
    arity: 3,
    complexity: "O(1)",
    summary: "Lists the replicas of a master.",
    syntax: "node-id",
    tips: NONDETERMINISTIC,
    deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")),
    ..ADMIN_QUERY_SPEC
});

pub const SLOT_STATS: ServerCommand = subcommand(Spec {
    name: "cluster|slot-stats",
    arity: -4,
    complexity: "O(N log N) where N is the number of slots of this node, O(N) for a range",
    summary: "Tells how full this node's slots are, and what they cost.",
    syntax: "<SLOTSRANGE start-slot end-slot|ORDERBY metric [LIMIT limit] [<ASC|DESC>]>",
    tips: &["nondeterministic_output", "request_policy:all_shards"],
    flags: STALE.or(LOADING),
    since: "8.0.0",
    ..QUERY_SPEC
});

pub const SLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|slots",
    arity: 2,
    complexity: "O(N) where N is the total number of Cluster nodes",
    summary: "Lists the slots with their nodes.",
    tips: NONDETERMINISTIC,
    deprecated: Some(("7.0.0", "`CLUSTER SHARDS`")),
    history: &[("4.0.0", "Added node IDs."), ("7.0.0", "Added additional networking metadata field.")],
    ..QUERY_SPEC
});

// A standalone server runs the next three too, when they come from its master or its append only file.

pub const FLUSHSLOT: ServerCommand = Command::new(
    atomic_migration::flush_slot,
    Spec {
        name: "cluster|flushslot",
        arity: -3,
        flags: WRITE.or(ADMIN).or(NO_ASYNC_LOADING),
        acl: Categories::KEYSPACE,
        complexity: "O(N) where N is the number of keys in the slot",
        summary: "Deletes all keys of a slot.",
        syntax: "slot [<ASYNC|SYNC>:flush-type]",
        since: "9.0.0",
        ..QUERY_SPEC
    },
);

pub const SYNCSLOTS: ServerCommand = Command::new(
    atomic_migration::sync_slots,
    Spec {
        name: "cluster|syncslots",
        arity: -3,
        complexity: "O(1)",
        summary: "Internal: reports the progress of a master's atomic slot migration to its replicas.",
        syntax: "subcommand [argument [argument ...]]",
        since: "8.4.0",
        ..CHANGE_SPEC
    },
);

pub const TRIMSLOTS: ServerCommand = Command::new(
    atomic_migration::trim_slots,
    Spec {
        name: "trimslots",
        arity: -5,
        flags: WRITE,
        acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
        group: Group::Server,
        complexity: "O(N) where N is the number of keys in the slots",
        summary: "Deletes the keys of slots that this node does not serve.",
        syntax: "RANGES numranges start-slot end-slot [start-slot end-slot ...]",
        since: "8.4.0",
        ..Spec::BASE
    },
);

/// Ours.
pub const VOTERS: ServerCommand = subcommand(Spec {
    name: "cluster|voters",
    arity: -2,
    complexity: "O(N) where N is the number of voters",
    summary: "Lists the nodes that decide who is a master, or says who shall.",
    syntax: "[node-id [node-id ...] [FORCE]]",
    ..CHANGE_SPEC
});
