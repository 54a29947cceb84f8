//! SENTINEL: what a client says to a sentinel.
//!
//! *Duty:* the rows; what stands behind them is in `server/sentinel/commands.rs`. *Does not know:* masters. *Invariant:*
//! only a server that was started as a sentinel has these commands, and Redis lacks only DOCTOR and Valkey's spellings.
//! *Counterpart in C Redis:* `sentinelCommand`.

use super::{ServerCommand, ServerHandler};
use crate::command::help;
use crate::command::spec::*;
use crate::server::sentinel::commands as node;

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

/// What the rows have in common; most are about one master.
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
        complexity: "Depends on subcommand.",
        summary: "A container for commands about the masters that a sentinel watches.",
        ..GLOBAL_SPEC
    },
);

pub const CKQUORUM: ServerCommand = sentinel_command(
    node::check_quorum,
    Spec {
        name: "sentinel|ckquorum",
        summary: "Tells whether enough sentinels are there to agree on a failure and to elect a leader.",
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
        summary: "Shows or changes what holds for the sentinel as such.",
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
        complexity: "O(N) where N is the number of configurable parameters",
        summary: "Shows or changes the periods after which a sentinel acts, in milliseconds.",
        syntax: "[parameter value [parameter value ...]]",
        ..GLOBAL_SPEC
    },
);

pub const DOCTOR: ServerCommand = sentinel_command(
    node::doctor,
    Spec {
        name: "sentinel|doctor",
        complexity: "O(N) where N is the number of instances",
        summary: "Tells whether a failover would succeed now, and if not, why.",
        ..PER_MASTER_SPEC
    },
);

pub const FAILOVER: ServerCommand = sentinel_command(
    node::failover,
    Spec {
        name: "sentinel|failover",
        arity: -3,
        syntax: "master-name:string [COORDINATED]",
        summary: "Puts a replica in the place of a master that is there, without asking other sentinels.",
        ..PER_MASTER_SPEC
    },
);

pub const FLUSHCONFIG: ServerCommand = sentinel_command(
    node::flush_config,
    Spec {
        name: "sentinel|flushconfig",
        complexity: "O(1)",
        summary: "Writes the configuration file, with all that the sentinel knows.",
        ..GLOBAL_SPEC
    },
);

pub const GET_MASTER_ADDR_BY_NAME: ServerCommand = sentinel_command(
    node::master_address,
    Spec {
        name: "sentinel|get-master-addr-by-name",
        complexity: "O(1)",
        summary: "Tells clients where the master is.",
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
        complexity: "O(N) where N is the number of instances",
        summary: "Shows the last INFO of masters and their replicas.",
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
        summary: "By this sentinels ask each other about a master, and for a vote.",
        syntax: "ip port:integer current-epoch:integer runid",
        ..GLOBAL_SPEC
    },
);

pub const MASTER: ServerCommand = sentinel_command(
    node::master,
    Spec { name: "sentinel|master", complexity: "O(1)", summary: "Shows the state of a master.", ..PER_MASTER_SPEC },
);

pub const MASTERS: ServerCommand = sentinel_command(
    node::masters,
    Spec {
        name: "sentinel|masters",
        complexity: "O(N) where N is the number of masters",
        summary: "Shows the state of all masters.",
        ..GLOBAL_SPEC
    },
);

pub const MONITOR: ServerCommand = sentinel_command(
    node::monitor,
    Spec {
        name: "sentinel|monitor",
        arity: 6,
        complexity: "O(1)",
        summary: "Watches one more master.",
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
        summary: "Shows the name by which other sentinels know this one.",
        ..GLOBAL_SPEC
    },
);

pub const PENDING_SCRIPTS: ServerCommand = sentinel_command(
    node::pending_scripts,
    Spec { name: "sentinel|pending-scripts", summary: "Shows the scripts that run or wait.", ..GLOBAL_SPEC },
);

pub const REMOVE: ServerCommand = sentinel_command(
    node::remove,
    Spec { name: "sentinel|remove", complexity: "O(1)", summary: "Watches a master no longer.", ..PER_MASTER_SPEC },
);

pub const REPLICAS: ServerCommand = sentinel_command(
    node::replicas,
    Spec {
        name: "sentinel|replicas",
        since: "5.0.0",
        complexity: "O(N) where N is the number of replicas",
        summary: "Shows the state of the replicas of a master.",
        ..PER_MASTER_SPEC
    },
);

pub const RESET: ServerCommand = sentinel_command(
    node::reset,
    Spec {
        name: "sentinel|reset",
        complexity: "O(N) where N is the number of monitored masters",
        summary: "Forgets replicas and other sentinels of the masters whose names match, and finds them again.",
        syntax: "pattern",
        ..PER_MASTER_SPEC
    },
);

pub const SENTINELS: ServerCommand = sentinel_command(
    node::peers,
    Spec {
        name: "sentinel|sentinels",
        complexity: "O(N) where N is the number of Sentinels",
        summary: "Shows the other sentinels that watch a master.",
        ..PER_MASTER_SPEC
    },
);

pub const SET: ServerCommand = sentinel_command(
    node::set,
    Spec {
        name: "sentinel|set",
        arity: -5,
        complexity: "O(1)",
        summary: "Changes how a master is watched.",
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
        summary: "Has the sentinel end at a moment of a failover, to see what the others do.",
        syntax: "<CRASH-AFTER-ELECTION|CRASH-AFTER-PROMOTION|HELP>:mode ...",
        ..GLOBAL_SPEC
    },
);

pub const SLAVES: ServerCommand = sentinel_command(
    node::replicas,
    Spec {
        name: "sentinel|slaves",
        since: "2.8.0",
        complexity: "O(N) where N is the number of slaves",
        summary: "An older name of SENTINEL REPLICAS.",
        deprecated: Some(("5.0.0", "`SENTINEL REPLICAS`")),
        ..PER_MASTER_SPEC
    },
);

/// Returns `command` under the name that Valkey has for it.
const fn valkey_alias(command: ServerCommand, name: &'static str) -> ServerCommand {
    sentinel_command(command.run, Spec { name, ..command.spec })
}

pub const GET_PRIMARY_ADDR_BY_NAME: ServerCommand =
    valkey_alias(GET_MASTER_ADDR_BY_NAME, "sentinel|get-primary-addr-by-name");
pub const IS_PRIMARY_DOWN_BY_ADDR: ServerCommand =
    valkey_alias(IS_MASTER_DOWN_BY_ADDR, "sentinel|is-primary-down-by-addr");
pub const PRIMARIES: ServerCommand = valkey_alias(MASTERS, "sentinel|primaries");
pub const PRIMARY: ServerCommand = valkey_alias(MASTER, "sentinel|primary");
