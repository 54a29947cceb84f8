//! The server shell, which connects the I/O-free cores to the operating system.
//!
//! `Server` owns all state in one tree. This module runs the event loop, executes commands and applies their effects.
//! Suggested reading order: `event_loop` (one iteration), `client` (parsing input into commands), `dispatch` and
//! `checks`, then `exec`.
//!
//! Invariants: only `exec` runs command handlers. Only `event_loop::before_sleep` writes replies and frees clients.
//! Every field of `Server` is a subsystem.
//!
//! Counterpart in C Redis: `server.c`, `networking.c`.

pub mod acl;
pub mod apply_config;
pub mod blocking;
pub mod checks;
pub mod client;
pub mod clients;
pub mod cluster;
pub mod commands;
pub mod cron;
pub mod db_replaced;
pub mod defrag;
pub mod diagnostics;
pub mod dispatch;
pub mod event_loop;
pub mod evict;
pub mod exec;
pub mod execution_unit;
pub mod expire;
pub mod functions;
pub mod huge_pages;
pub mod identity;
pub mod info;
pub mod ldb;
pub mod links;
pub mod memory;
pub mod notify;
pub mod pause;
pub mod persistence;
pub mod prefetch;
pub mod propagate;
pub mod registry;
pub mod replication;
pub mod script_host;
pub mod scripting;
pub mod sentinel;
pub mod shutdown;
pub mod specs;
pub mod startup;
pub mod stats;
pub mod tls;
pub mod tracking;
pub mod version;
pub mod watch;

use crate::config::Config;
use crate::keyspace::Keyspace;
use crate::pubsub::PubSub;
use crate::sys::bio::Bio;
use crate::sys::clock::Clock;
use crate::tracking::Tracking;
use acl::AclState;
use blocking::Blocking;
use clients::Clients;
use commands::migrate::Migrations;
use diagnostics::Diagnostics;
use event_loop::{EventLoop, Reactor};
use evict::Evict;
use exec::Exec;
use expire::Expiry;
use functions::Functions;
use identity::Identity;
use links::Links;
use pause::Pause;
use persistence::Persistence;
use registry::Registry;
use replication::Replication;
use script_host::ScriptRunState;
use scripting::Scripts;
use stats::Stats;
use watch::Watch;

pub struct Server {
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
    pub blocking: Blocking,
    pub pubsub: PubSub,
    pub tracking: Tracking,
    pub script_run: ScriptRunState,
    pub ldb: ldb::LdbState,
    pub defrag: defrag::Defrag,
    pub scripts: Scripts,
    pub functions: Functions,
    pub pause: Pause,
    pub config: Config,
    pub clock: Clock,
    pub stats: Stats,
    pub bio: Bio,
    pub identity: Identity,
    pub persistence: Persistence,
    pub huge_pages: huge_pages::HugePageState,
    pub diagnostics: Diagnostics,
    pub replication: Replication,
    /// Cluster state. Present only with `cluster-enabled yes`.
    pub cluster: Option<Box<cluster::ClusterNode>>,
    /// Sentinel state. Present only when running as `redis-sentinel`.
    pub sentinel: Option<Box<sentinel::SentinelNode>>,
    pub tls: tls::Tls,
}
