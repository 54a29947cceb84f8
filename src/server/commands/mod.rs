//! Commands that need server state beyond the keyspace.
//!
//! The handlers are thin: they parse the arguments, call a subsystem and write the reply.
//!
//! Counterpart in C Redis: the command procedures of `networking.c`, `config.c`, `multi.c`, `pubsub.c`, `server.c`.

pub(crate) mod acl;
pub(crate) mod aof;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod command_info;
pub(crate) mod commandlog;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
pub(crate) mod eval;
pub(crate) mod function;
pub(crate) mod himport;
pub(crate) mod hotkeys;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod lolwut;
pub(crate) mod memory;
pub(crate) mod migrate;
pub(crate) mod module;
pub(crate) mod monitor;
pub(crate) mod persistence;
pub(crate) mod pubsub;
pub(crate) mod replay;
pub(crate) mod replicaof;
pub(crate) mod replication;
pub(crate) mod script;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod shutdown;
pub(crate) mod slowlog;
pub mod specs;
pub(crate) mod transaction;

use redstart_store::call::{Call, CmdResult};
use redstart_store::command::spec::Command;

use crate::Server;

pub(crate) type ServerHandler = fn(&mut Server, &mut Call<'_>) -> CmdResult;
pub(crate) type ServerCommand = Command<ServerHandler>;

/// All server commands, grouped by family.
pub(crate) const SERVER_FAMILIES: &[&[ServerCommand]] = &[
    acl::COMMANDS,
    aof::COMMANDS,
    client::COMMANDS,
    cluster::COMMANDS,
    command_info::COMMANDS,
    config::COMMANDS,
    connection::COMMANDS,
    debug::COMMANDS,
    eval::COMMANDS,
    function::COMMANDS,
    himport::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    migrate::COMMANDS,
    module::COMMANDS,
    monitor::COMMANDS,
    persistence::COMMANDS,
    pubsub::COMMANDS,
    replicaof::COMMANDS,
    replication::COMMANDS,
    replay::COMMANDS,
    script::COMMANDS,
    sentinel::COMMANDS,
    server::COMMANDS,
    shutdown::COMMANDS,
    slowlog::COMMANDS,
    commandlog::COMMANDS,
    transaction::COMMANDS,
];
