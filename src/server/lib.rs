//! The server shell, which connects the I/O-free cores to the operating system.
//!
//! `Server` owns all state in one tree. This module runs the event loop, executes commands and applies their effects.
//! Suggested reading order: `event_loop` (one iteration), `client` (parsing input into commands), `dispatch` and
//! `checks`, then `exec`.
//!
//! Replies are normally written, and clients freed, in `event_loop::before_sleep`. Loading, a busy script and shutdown
//! keep the loop from getting there, so they write replies themselves. Loading also frees clients.
//!
//! Invariants: only `exec` runs command handlers. Every field of `Server` is a subsystem.
//!
//! Counterpart in C Redis: `server.c`, `networking.c`.

pub(crate) mod client;
pub mod cluster;
pub(crate) mod commands;
pub mod config;
pub(crate) mod diagnostics;
pub(crate) mod exec;
pub(crate) mod keys;
mod modules;
pub(crate) mod persistence;
pub(crate) mod replication;
pub mod runtime;
pub mod scripting;
pub mod sentinel;
pub mod startup;

use crate::config::Config;
use crate::keyspace::Keyspace;
use crate::pubsub::PubSub;
use crate::sys::bio::Bio;
use crate::sys::clock::Clock;
use crate::tracking::Tracking;
use client::acl::AclState;
use client::clients::Clients;
use commands::migrate::Migrations;
use diagnostics::Diagnostics;
use diagnostics::stats::Stats;
use exec::Exec;
use exec::blocking::Blocking;
use exec::pause::Pause;
use exec::registry::Registry;
use keys::changes::ChangeSubscribers;
use keys::evict::Evict;
use keys::expire::Expiry;
use keys::watch::Watch;
use persistence::Persistence;
use replication::Replication;
use runtime::event_loop::{EventLoop, Reactor};
use runtime::identity::Identity;
use runtime::links::Links;
use scripting::Scripts;
use scripting::functions::Functions;
use scripting::host::ScriptRunState;

pub(crate) struct Server {
    pub ks: Keyspace,
    pub clients: Clients,
    pub net: Reactor,
    pub links: Links,
    pub registry: Registry,
    pub acl: AclState,
    pub exec: Exec,
    pub event_loop: EventLoop,
    pub expiry: Expiry,
    pub evict: Evict,
    pub migrations: Migrations,
    pub watch: Watch,
    pub subscribers: ChangeSubscribers,
    /// The commands of modules that wait for other cluster nodes.
    pub coordinator: modules::Coordinator,
    pub blocking: Blocking,
    pub pubsub: PubSub,
    pub tracking: Tracking,
    pub script_run: ScriptRunState,
    pub ldb: scripting::ldb::LdbState,
    pub defrag: keys::defrag::Defrag,
    pub conversion: keys::conversion::Conversion,
    pub scripts: Scripts,
    pub functions: Functions,
    pub pause: Pause,
    pub config: Config,
    pub clock: Clock,
    pub stats: Stats,
    pub bio: Bio,
    pub identity: Identity,
    pub persistence: Persistence,
    pub huge_pages: runtime::huge_pages::HugePageState,
    pub diagnostics: Diagnostics,
    pub replication: Replication,
    /// Cluster state. Present only with `cluster-enabled yes`.
    pub cluster: Option<Box<cluster::ClusterNode>>,
    /// Sentinel state. Present only when running as `redis-sentinel`.
    pub sentinel: Option<Box<sentinel::SentinelNode>>,
    pub tls: runtime::tls::Tls,
}
