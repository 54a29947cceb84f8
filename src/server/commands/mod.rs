//! Commands that need server state beyond the keyspace.
//!
//! The handlers are thin: they parse the arguments, call a subsystem and write the reply.
//!
//! Counterpart in C Redis: the command procedures of `networking.c`, `config.c`, `multi.c`, `pubsub.c`, `server.c`.

pub mod acl;
pub mod client;
pub mod cluster;
pub mod command_info;
pub mod commandlog;
pub mod config;
pub mod connection;
pub mod debug;
pub mod eval;
pub mod function;
pub mod himport;
pub mod hotkeys;
pub mod info;
pub mod latency;
pub mod lolwut;
pub mod memory;
pub mod migrate;
pub mod module;
pub mod monitor;
pub mod persistence;
pub mod pubsub;
pub mod replay;
pub mod replicaof;
pub mod replication;
pub mod script;
pub mod sentinel;
pub mod server;
pub mod shutdown;
pub mod slowlog;
pub mod specs;
pub mod transaction;

use crate::call::{Call, CmdResult};
use crate::command::spec::Command;
use crate::server::Server;

pub type ServerHandler = fn(&mut Server, &mut Call<'_>) -> CmdResult;
pub type ServerCommand = Command<ServerHandler>;

/// All server commands, grouped by family.
pub const SERVER_FAMILIES: &[&[ServerCommand]] = &[
    acl::COMMANDS,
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
