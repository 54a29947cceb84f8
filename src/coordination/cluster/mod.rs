//! The cluster state machine, compatible with the cluster bus of Redis 7.0.
//!
//! `Cluster` takes bus messages, link events, the time and admin commands as input, and queues `Action`s. The driver
//! performs all I/O and owns the clocks and keys. `wire` encodes bus messages, and `config_file` encodes nodes.conf.
//!
//! Invariants: actions are executed in order, and state is persisted before any message that depends on it is sent,
//! except in a `promotion`. A node can change this node's state only if it was introduced with MEET, or was gossiped by
//! a known node and then replied with the gossiped id.
//!
//! Counterpart in C Redis: `cluster.c`.

pub mod access;
pub mod ack_group;
pub(crate) mod addresses;
pub mod admin;
pub(crate) mod claims;
pub(crate) mod config_file;
pub mod core;
pub mod coverage;
pub mod data;
pub(crate) mod election;
mod epoch;
pub(crate) mod failure;
pub mod gossip;
mod hostnames;
mod invariants;
pub mod manual_failover;
pub mod missing_data;
mod moved_slots;
pub mod nodes;
mod open_votes;
mod pending_claim;
mod promotion;
pub(crate) mod publish;
pub mod quorum;
mod recent_imports;
pub(crate) mod replica_migration;
pub(crate) mod restart_check;
pub mod slot_assignment;
pub mod slot_migration;
mod storage;
pub mod voters;
pub mod wire;

/// The default offset from the client port to the bus port.
pub const BUS_PORT_OFFSET: u16 = 10_000;

/// The unique id of a node.
pub type NodeId = redstart_base::ids::RunId;

pub use addresses::{ClientAddress, ClientTransport};
pub use core::{Action, Cluster, Facts, Settings, To, Via};
pub use nodes::{Address, Flags, Host, MYSELF, Node, Peer};
pub use redstart_base::slots::{SLOTS, Slot, SlotSet};
pub use wire::Message;
