//! Command table entries for SENTINEL.
//!
//! The handlers are in `server/sentinel/commands.rs`. These commands exist only in sentinel mode. Redis has all of them
//! except DOCTOR and the Valkey aliases.
//!
//! Counterpart in C Redis: `sentinelCommand`.

use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::sentinel::commands as node;

pub const COMMANDS: &[ServerCommand] = &[
    SENTINEL,
    CKQUORUM,
    CONFIG,
    DEBUG,
    DOCTOR,
    FAILOVER,
    FLUSHCONFIG,
    GET_MASTER_ADDR_BY_NAME,
    GET_PRIMARY_ADDR_BY_NAME,
    HELP,
    INFO_CACHE,
    IS_MASTER_DOWN_BY_ADDR,
    IS_PRIMARY_DOWN_BY_ADDR,
    MASTER,
    MASTERS,
    MONITOR,
    MYID,
    PENDING_SCRIPTS,
    PRIMARIES,
    PRIMARY,
    REMOVE,
    REPLICAS,
    RESET,
    SENTINELS,
    SET,
    SIMULATE_FAILURE,
    SLAVES,
];

/// Base spec of the SENTINEL subcommands, most of which take a master name.
const PER_MASTER_SPEC: Spec =
    Spec { arity: 3, flags: ADMIN, group: Group::Sentinel, since: "2.8.4", syntax: "master-name:string", ..Spec::BASE };
const GLOBAL_SPEC: Spec = Spec { arity: 2, syntax: "", ..PER_MASTER_SPEC };

const fn sentinel_command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, spec)
}

pub const SENTINEL: ServerCommand = sentinel_command(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "sentinel",
        arity: -2,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect and configure a sentinel.",
        ..GLOBAL_SPEC
    },
);

pub const CKQUORUM: ServerCommand = sentinel_command(
    node::check_quorum,
    Spec {
        name: "sentinel|ckquorum",
        summary: "Checks whether enough sentinels are reachable for the quorum and for a leader election.",
        ..PER_MASTER_SPEC
    },
);

pub const CONFIG: ServerCommand = sentinel_command(
    node::config,
    Spec {
        name: "sentinel|config",
        arity: -3,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Gets or sets the sentinel's global configuration.",
        syntax: "<SET parameter value [parameter value ...]|GET parameter [parameter ...]>:set_or_get",
        ..GLOBAL_SPEC
    },
);

pub const DEBUG: ServerCommand = sentinel_command(
    node::debug,
    Spec {
        name: "sentinel|debug",
        arity: -2,
        since: "7.0.0",
        complexity: "O(N) for N parameters.",
        summary: "Gets or sets the sentinel's internal timing parameters, in milliseconds.",
        syntax: "[parameter value [parameter value ...]]",
        ..GLOBAL_SPEC
    },
);

pub const DOCTOR: ServerCommand = sentinel_command(
    node::doctor,
    Spec {
        name: "sentinel|doctor",
        complexity: "O(N) for N instances.",
        summary: "Reports whether a failover would succeed now, and if not, why.",
        ..PER_MASTER_SPEC
    },
);

pub const FAILOVER: ServerCommand = sentinel_command(
    node::failover,
    Spec {
        name: "sentinel|failover",
        arity: -3,
        syntax: "master-name:string [COORDINATED]",
        summary: "Forces a failover of a master without the agreement of other sentinels.",
        ..PER_MASTER_SPEC
    },
);

pub const FLUSHCONFIG: ServerCommand = sentinel_command(
    node::flush_config,
    Spec {
        name: "sentinel|flushconfig",
        complexity: "O(1)",
        summary: "Writes the sentinel's current state to its configuration file.",
        ..GLOBAL_SPEC
    },
);

pub const GET_MASTER_ADDR_BY_NAME: ServerCommand = sentinel_command(
    node::master_address,
    Spec {
        name: "sentinel|get-master-addr-by-name",
        complexity: "O(1)",
        summary: "Returns the address of a master.",
        ..PER_MASTER_SPEC
    },
);

pub const HELP: ServerCommand = sentinel_command(
    node::help_text,
    Spec { name: "sentinel|help", since: "6.2.0", group: Group::Sentinel, ..Spec::HELP },
);

pub const INFO_CACHE: ServerCommand = sentinel_command(
    node::info_cache,
    Spec {
        name: "sentinel|info-cache",
        arity: -3,
        since: "3.2.0",
        complexity: "O(N) for N instances.",
        summary: "Returns the cached INFO output of masters and their replicas.",
        syntax: "nodename [nodename ...]",
        ..GLOBAL_SPEC
    },
);

pub const IS_MASTER_DOWN_BY_ADDR: ServerCommand = sentinel_command(
    node::is_master_down,
    Spec {
        name: "sentinel|is-master-down-by-addr",
        arity: 6,
        complexity: "O(1)",
        summary: "Internal: asks a sentinel whether a master is down, and optionally for its vote.",
        syntax: "ip port:integer current-epoch:integer runid",
        ..GLOBAL_SPEC
    },
);

pub const MASTER: ServerCommand = sentinel_command(
    node::master,
    Spec {
        name: "sentinel|master",
        complexity: "O(1)",
        summary: "Reports what this sentinel knows about one master.",
        ..PER_MASTER_SPEC
    },
);

pub const MASTERS: ServerCommand = sentinel_command(
    node::masters,
    Spec {
        name: "sentinel|masters",
        complexity: "O(N) for N masters.",
        summary: "Returns the state of all monitored masters.",
        ..GLOBAL_SPEC
    },
);

pub const MONITOR: ServerCommand = sentinel_command(
    node::monitor,
    Spec {
        name: "sentinel|monitor",
        arity: 6,
        complexity: "O(1)",
        summary: "Starts monitoring a master.",
        syntax: "name ip port:integer quorum:integer",
        ..GLOBAL_SPEC
    },
);

pub const MYID: ServerCommand = sentinel_command(
    node::my_id,
    Spec {
        name: "sentinel|myid",
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Returns the id of this sentinel.",
        ..GLOBAL_SPEC
    },
);

pub const PENDING_SCRIPTS: ServerCommand = sentinel_command(
    node::pending_scripts,
    Spec { name: "sentinel|pending-scripts", summary: "Lists the running and queued scripts.", ..GLOBAL_SPEC },
);

pub const REMOVE: ServerCommand = sentinel_command(
    node::remove,
    Spec { name: "sentinel|remove", complexity: "O(1)", summary: "Stops monitoring a master.", ..PER_MASTER_SPEC },
);

pub const REPLICAS: ServerCommand = sentinel_command(
    node::replicas,
    Spec {
        name: "sentinel|replicas",
        since: "5.0.0",
        complexity: "O(N) for N replicas.",
        summary: "Returns the state of a master's replicas.",
        ..PER_MASTER_SPEC
    },
);

pub const RESET: ServerCommand = sentinel_command(
    node::reset,
    Spec {
        name: "sentinel|reset",
        complexity: "O(N) for N monitored masters.",
        summary: "Resets the matching masters, so that their replicas and sentinels are rediscovered.",
        syntax: "pattern",
        ..PER_MASTER_SPEC
    },
);

pub const SENTINELS: ServerCommand = sentinel_command(
    node::peers,
    Spec {
        name: "sentinel|sentinels",
        complexity: "O(N) for N sentinels.",
        summary: "Returns the other sentinels that monitor a master.",
        ..PER_MASTER_SPEC
    },
);

pub const SET: ServerCommand = sentinel_command(
    node::set,
    Spec {
        name: "sentinel|set",
        arity: -5,
        complexity: "O(1)",
        summary: "Changes the monitoring settings of a master.",
        syntax: "master-name:string option value [option value ...]",
        ..PER_MASTER_SPEC
    },
);

pub const SIMULATE_FAILURE: ServerCommand = sentinel_command(
    node::simulate_failure,
    Spec {
        name: "sentinel|simulate-failure",
        arity: -3,
        since: "3.2.0",
        summary: "Makes the sentinel crash at a given point of a failover, for testing.",
        syntax: "<CRASH-AFTER-ELECTION|CRASH-AFTER-PROMOTION|HELP>:mode ...",
        ..GLOBAL_SPEC
    },
);

pub const SLAVES: ServerCommand = sentinel_command(
    node::replicas,
    Spec {
        name: "sentinel|slaves",
        since: "2.8.0",
        complexity: "O(N) for N replicas.",
        summary: "A deprecated alias of SENTINEL REPLICAS.",
        deprecated: Some(("5.0.0", "`SENTINEL REPLICAS`")),
        ..PER_MASTER_SPEC
    },
);

/// Returns a copy of `command` named `name`, which is Valkey's name for that subcommand.
const fn valkey_alias(command: ServerCommand, name: &'static str) -> ServerCommand {
    sentinel_command(command.run, Spec { name, ..command.spec })
}

pub const GET_PRIMARY_ADDR_BY_NAME: ServerCommand =
    valkey_alias(GET_MASTER_ADDR_BY_NAME, "sentinel|get-primary-addr-by-name");
pub const IS_PRIMARY_DOWN_BY_ADDR: ServerCommand =
    valkey_alias(IS_MASTER_DOWN_BY_ADDR, "sentinel|is-primary-down-by-addr");
pub const PRIMARIES: ServerCommand = valkey_alias(MASTERS, "sentinel|primaries");
pub const PRIMARY: ServerCommand = valkey_alias(MASTER, "sentinel|primary");
