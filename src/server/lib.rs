//! The server, which connects the I/O-free cores to the operating system.
//!
//! `Server` owns all state, and each of its fields is a subsystem. This crate runs the event loop, executes commands
//! and applies their effects. The decisions of replication, the cluster and Sentinel belong in `redstart_coordination`,
//! where the simulator tests them. Only `exec` runs command handlers.
//!
//! Start with `runtime::event_loop` (one iteration), then read `client` (parsing input into commands),
//! `exec::dispatch`, `exec::checks` and `exec`.
//!
//! Counterpart in C Redis: `server.c`, `networking.c`.

pub(crate) mod client;
pub(crate) mod cluster;
pub mod commands;
pub(crate) mod config;
pub(crate) mod diagnostics;
pub(crate) mod exec;
pub(crate) mod keys;
mod modules;
pub(crate) mod persistence;
pub(crate) mod replication;
pub mod runtime;
#[cfg(test)]
#[path = "../../tests/common/samples.rs"]
mod samples;
pub mod scripting;
pub(crate) mod sentinel;
pub mod startup;

use redstart_os::sys::bio::Bio;
use redstart_os::sys::clock::Clock;
use redstart_store::config::Config;
use redstart_store::keyspace::Keyspace;
use redstart_store::pubsub::PubSub;
use redstart_store::tracking::Tracking;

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
