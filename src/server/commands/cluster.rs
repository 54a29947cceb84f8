//! Command table entries for CLUSTER, READONLY, READWRITE and ASKING.
//!
//! The handlers are in `server/cluster/commands.rs`. Outside cluster mode, a client with CLIENT CAPA redirect can use
//! READONLY to read from a replica instead of being redirected.
//!
//! Invariants: the entries match those of Redis, so ACL rules can name these commands.
//!
//! Counterpart in C Redis: `clusterCommand`, `readonlyCommand`, `readwriteCommand`, `askingCommand`.

use redstart_store::call::{Call, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::cluster::slot_migration::commands as migration;
use crate::cluster::{commands as node, scan, slot_records};

pub const COMMANDS: &[ServerCommand] = &[
    ASKING,
    READONLY_MODE,
    READWRITE_MODE,
    CLUSTER,
    CLUSTERSCAN,
    ADDSLOTS,
    ADDSLOTSRANGE,
    BUMPEPOCH,
    CANCELSLOTMIGRATIONS,
    COUNT_FAILURE_REPORTS,
    COUNTKEYSINSLOT,
    DELSLOTS,
    DELSLOTSRANGE,
    CLUSTER_FAILOVER,
    FLUSHSLOT,
    FLUSHSLOTS,
    FORGET,
    GETKEYSINSLOT,
    GETSLOTMIGRATIONS,
    CLUSTER_HELP,
    CLUSTER_INFO,
    KEYSLOT,
    LINKS,
    MEET,
    MIGRATESLOTS,
    MIGRATION,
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
    PROTECT,
    TRIMSLOTS,
];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    let acl = Categories::CONNECTION;
    Command::new(run, Spec { arity: 1, acl, group: Group::Cluster, since: "3.0.0", complexity: "O(1)", ..spec })
}

fn set_readonly(srv: &mut Server, call: &mut Call<'_>, readonly: bool) -> CmdResult {
    let client = &mut srv.clients[call.caller.client.index];
    if srv.cluster.is_some() || !client.flags.contains(ClientFlags::CAPA_REDIRECT) {
        return node::set_readonly(srv, call, readonly);
    }
    client.names.get_or_insert_default().readonly = readonly;
    call.reply.ok();
    Ok(())
}

pub const ASKING: ServerCommand = command(
    node::asking,
    Spec {
        name: "asking",
        flags: FAST,
        summary: "Signals that the next command follows an -ASK redirect.",
        ..Spec::BASE
    },
);

pub const READONLY_MODE: ServerCommand = command(
    |srv, call| set_readonly(srv, call, true),
    Spec {
        name: "readonly",
        flags: LOADING.or(STALE).or(FAST),
        summary: "Allows the connection to read from a replica instead of being redirected to the master.",
        ..Spec::BASE
    },
);

pub const READWRITE_MODE: ServerCommand = command(
    |srv, call| set_readonly(srv, call, false),
    Spec {
        name: "readwrite",
        flags: LOADING.or(STALE).or(FAST),
        summary: "Cancels READONLY for the connection.",
        ..Spec::BASE
    },
);

pub const CLUSTERSCAN: ServerCommand = Command::new(
    scan::cluster_scan,
    Spec {
        name: "clusterscan",
        arity: -2,
        flags: READONLY.or(TOUCHES_ARBITRARY_KEYS),
        keys: &[KeySpec::one(1, KeyFlags::NOT_KEY)],
        acl: Categories::KEYSPACE,
        group: Group::Cluster,
        since: "9.1.0",
        complexity: "O(1) per call; O(N) for a full iteration over N keys.",
        summary: "Iterates incrementally over the keys of the whole cluster, using a cursor.",
        syntax: "cursor:string [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        ..Spec::BASE
    },
);

/// Base specs of the CLUSTER subcommands: public queries, administrative queries, and changes.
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
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect and configure the cluster.",
        ..QUERY_SPEC
    },
);

pub const ADDSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|addslots",
    arity: -3,
    complexity: "O(N) for N given slots.",
    summary: "Assigns hash slots to this node.",
    syntax: "slot [slot ...]",
    ..CHANGE_SPEC
});

pub const ADDSLOTSRANGE: ServerCommand = subcommand(Spec {
    name: "cluster|addslotsrange",
    arity: -4,
    complexity: "O(N) for N slots in the given ranges.",
    summary: "Assigns ranges of hash slots to this node.",
    syntax: "start-slot end-slot [start-slot end-slot ...]",
    since: "7.0.0",
    ..CHANGE_SPEC
});

pub const BUMPEPOCH: ServerCommand = subcommand(Spec {
    name: "cluster|bumpepoch",
    arity: 2,
    complexity: "O(1)",
    summary: "Advances the node's configuration epoch.",
    tips: NONDETERMINISTIC,
    ..CHANGE_SPEC
});

pub const COUNT_FAILURE_REPORTS: ServerCommand = subcommand(Spec {
    name: "cluster|count-failure-reports",
    arity: 3,
    complexity: "O(N) for N failure reports.",
    summary: "Counts the unexpired reports that a node is failing.",
    syntax: "node-id",
    tips: NONDETERMINISTIC,
    ..ADMIN_QUERY_SPEC
});

pub const COUNTKEYSINSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|countkeysinslot",
    arity: 3,
    complexity: "O(1)",
    summary: "Counts this node's keys in one hash slot.",
    syntax: "slot",
    ..QUERY_SPEC
});

pub const DELSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|delslots",
    arity: -3,
    complexity: "O(N) for N given slots.",
    summary: "Marks hash slots as unassigned on this node.",
    syntax: "slot [slot ...]",
    ..CHANGE_SPEC
});

pub const DELSLOTSRANGE: ServerCommand = subcommand(Spec {
    name: "cluster|delslotsrange",
    arity: -4,
    complexity: "O(N) for N slots in the given ranges.",
    summary: "Marks ranges of hash slots as unassigned on this node.",
    syntax: "start-slot end-slot [start-slot end-slot ...]",
    since: "7.0.0",
    ..CHANGE_SPEC
});

pub const CLUSTER_FAILOVER: ServerCommand = subcommand(Spec {
    name: "cluster|failover",
    arity: -2,
    complexity: "O(1)",
    summary: "Starts a manual failover that promotes this replica.",
    syntax: "[<FORCE|TAKEOVER>]:options",
    ..CHANGE_SPEC
});

pub const FLUSHSLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|flushslots",
    arity: 2,
    complexity: "O(1)",
    summary: "Removes all of this node's hash slot assignments.",
    ..CHANGE_SPEC
});

pub const FORGET: ServerCommand = subcommand(Spec {
    name: "cluster|forget",
    arity: 3,
    complexity: "O(1)",
    summary: "Removes a node from the node table.",
    syntax: "node-id",
    ..CHANGE_SPEC
});

pub const GETKEYSINSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|getkeysinslot",
    arity: 4,
    complexity: "O(N) for N returned keys.",
    summary: "Lists up to a given number of this node's keys in one hash slot.",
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
    summary: "Reports the cluster's state, slot coverage and message counters.",
    tips: NONDETERMINISTIC,
    ..QUERY_SPEC
});

pub const KEYSLOT: ServerCommand = subcommand(Spec {
    name: "cluster|keyslot",
    arity: 3,
    complexity: "O(N) for a key of N bytes.",
    summary: "Returns the hash slot of a key.",
    syntax: "key",
    ..QUERY_SPEC
});

pub const LINKS: ServerCommand = subcommand(Spec {
    name: "cluster|links",
    arity: 2,
    complexity: "O(N) for N known nodes.",
    summary: "Lists this node's inbound and outbound cluster bus connections.",
    tips: NONDETERMINISTIC,
    since: "7.0.0",
    ..QUERY_SPEC
});

pub const MEET: ServerCommand = subcommand(Spec {
    name: "cluster|meet",
    arity: -4,
    complexity: "O(1)",
    summary: "Starts a handshake with another node to join it to the cluster.",
    syntax: "ip port [cluster_bus_port:integer@4.0.0]",
    history: &[("4.0.0", "The port of the cluster bus may be given.")],
    ..CHANGE_SPEC
});

pub const MYID: ServerCommand = subcommand(Spec {
    name: "cluster|myid",
    arity: 2,
    complexity: "O(1)",
    summary: "Returns the id of this node.",
    ..QUERY_SPEC
});

pub const MYSHARDID: ServerCommand = subcommand(Spec {
    name: "cluster|myshardid",
    arity: 2,
    complexity: "O(1)",
    summary: "Returns the shard id of this node.",
    tips: NONDETERMINISTIC,
    since: "7.2.0",
    ..QUERY_SPEC
});

pub const NODES: ServerCommand = subcommand(Spec {
    name: "cluster|nodes",
    arity: 2,
    complexity: "O(N) for N known nodes.",
    summary: "Returns this node's view of the cluster configuration.",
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
    arity: -3,
    complexity: "O(1)",
    summary: "Makes this node a replica of the given master, or an empty master.",
    syntax: "<node-id|NO ONE>",
    ..CHANGE_SPEC
});

pub const CLUSTER_RESET: ServerCommand = subcommand(Spec {
    name: "cluster|reset",
    arity: -2,
    flags: STALE.or(ADMIN).or(NOSCRIPT),
    complexity: "O(N) for N known nodes. A replica also deletes all its keys.",
    summary: "Resets the node's cluster state.",
    syntax: "[<HARD|SOFT>]",
    ..QUERY_SPEC
});

pub const SAVECONFIG: ServerCommand = subcommand(Spec {
    name: "cluster|saveconfig",
    arity: 2,
    complexity: "O(1)",
    summary: "Saves the cluster configuration file.",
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
    summary: "Sets the owner or the migration state of a hash slot.",
    syntax: "slot <IMPORTING node-id|MIGRATING node-id|NODE node-id|STABLE>:subcommand [TIMEOUT timeout:integer]",
    ..CHANGE_SPEC
});

pub const SHARDS: ServerCommand = subcommand(Spec {
    name: "cluster|shards",
    arity: 2,
    complexity: "O(N) for N known nodes.",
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
    complexity: "O(N log N) for N slots of this node, or O(N) with SLOTSRANGE.",
    summary: "Returns the key count and resource usage of this node's hash slots.",
    syntax: "<SLOTSRANGE start-slot end-slot|ORDERBY metric [LIMIT limit] [<ASC|DESC>]>",
    tips: &["nondeterministic_output", "request_policy:all_shards"],
    flags: STALE.or(LOADING),
    since: "8.0.0",
    ..QUERY_SPEC
});

pub const SLOTS: ServerCommand = subcommand(Spec {
    name: "cluster|slots",
    arity: 2,
    complexity: "O(N) for N known nodes.",
    summary: "Returns the mapping of hash slots to nodes.",
    tips: NONDETERMINISTIC,
    deprecated: Some(("7.0.0", "`CLUSTER SHARDS`")),
    history: &[
        ("4.0.0", "The reply includes each node's ID."),
        ("7.0.0", "The reply includes each node's other endpoints, such as its hostname."),
    ],
    ..QUERY_SPEC
});

pub const MIGRATESLOTS: ServerCommand = Command::new(
    migration::migrate_slots,
    Spec {
        name: "cluster|migrateslots",
        arity: -4,
        complexity: "O(N) for N slots.",
        summary: "Starts to move hash slots atomically from this node to other masters.",
        syntax: "SLOTSRANGE (start-slot end-slot [start-slot end-slot ...]):ranges NODE node-id [more-ranges ...]",
        since: "9.0.0",
        ..CHANGE_SPEC
    },
);

pub const GETSLOTMIGRATIONS: ServerCommand = Command::new(
    migration::list_jobs,
    Spec {
        name: "cluster|getslotmigrations",
        arity: 2,
        complexity: "O(N) for N migrations.",
        summary: "Lists the running and recent atomic slot migrations.",
        tips: NONDETERMINISTIC,
        since: "9.0.0",
        ..CHANGE_SPEC
    },
);

pub const CANCELSLOTMIGRATIONS: ServerCommand = Command::new(
    migration::cancel_exports,
    Spec {
        name: "cluster|cancelslotmigrations",
        arity: 2,
        complexity: "O(N) for N migrations.",
        summary: "Cancels the atomic slot migrations from this node.",
        since: "9.0.0",
        ..CHANGE_SPEC
    },
);

pub const MIGRATION: ServerCommand = Command::new(
    migration::migration,
    Spec {
        name: "cluster|migration",
        arity: -4,
        complexity: "O(N) for N slots or migrations.",
        summary: "Starts to move hash slots atomically to this node, or lists or cancels such migrations.",
        syntax: "<IMPORT|STATUS|CANCEL>:subcommand argument [argument ...]",
        since: "8.4.0",
        ..CHANGE_SPEC
    },
);

// A standalone server also runs the next three commands when they come from its master or its AOF.

pub const FLUSHSLOT: ServerCommand = Command::new(
    slot_records::flush_slot,
    Spec {
        name: "cluster|flushslot",
        arity: -3,
        flags: WRITE.or(ADMIN).or(NO_ASYNC_LOADING),
        acl: Categories::KEYSPACE,
        complexity: "O(N) for N keys in the slot.",
        summary: "Deletes all keys of a slot.",
        syntax: "slot [<ASYNC|SYNC>:flush-type]",
        since: "9.0.0",
        undo: Undo::Repeat,
        ..QUERY_SPEC
    },
);

pub const SYNCSLOTS: ServerCommand = Command::new(
    migration::sync_slots,
    Spec {
        name: "cluster|syncslots",
        arity: -3,
        complexity: "O(1)",
        summary: "Internal: coordinates an atomic slot migration between the nodes.",
        tips: &["nondeterministic_output"],
        syntax: "subcommand [argument [argument ...]]",
        since: "8.4.0",
        ..CHANGE_SPEC
    },
);

pub const TRIMSLOTS: ServerCommand = Command::new(
    slot_records::trim_slots,
    Spec {
        name: "trimslots",
        arity: -5,
        flags: WRITE,
        acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
        group: Group::Server,
        complexity: "O(N) for N keys in the slots.",
        summary: "Deletes the keys of slots that this node does not serve.",
        syntax: "RANGES numranges start-slot end-slot [start-slot end-slot ...]",
        since: "8.4.0",
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

/// CLUSTER PROTECT, a subcommand that only Redstart has.
pub const PROTECT: ServerCommand = subcommand(Spec {
    name: "cluster|protect",
    arity: 2,
    complexity: "O(N) for N known nodes.",
    summary: "Closes the cluster bus to hosts without the password, before the cluster is in use.",
    ..CHANGE_SPEC
});

/// CLUSTER VOTERS, a subcommand that only Redstart has.
pub const VOTERS: ServerCommand = subcommand(Spec {
    name: "cluster|voters",
    arity: -2,
    complexity: "O(N) for N voters.",
    summary: "Lists or changes the voters, the nodes that vote in failovers.",
    syntax: "[node-id [node-id ...] [FORCE]]",
    ..CHANGE_SPEC
});
