//! The cluster: what a node knows, decides and says, as 7.0.15 speaks it on the bus.
//!
//! *Duty:* [`Cluster`] takes messages, the fate of links, the time and an administrator's orders, and leaves behind
//! [`Action`]s. [`wire`] has the bytes, [`config_file`] nodes.conf. *Does not know:* sockets, files, clocks, keys.
//! *Invariants:* actions are carried out in their order, so what must be on disk before others hear of it is. Only a node
//! that was met, or that a known node vouches for and that has answered under its name, changes anything here.
//! *Counterpart in C Redis:* `cluster.c`.

pub mod addresses;
pub mod admin;
pub mod claims;
pub mod config_file;
pub mod core;
pub mod data;
pub mod election;
pub mod empty_restart;
pub mod failure;
pub mod gossip;
pub mod manual_failover;
pub mod nodes;
pub mod publish;
pub mod quorum;
pub mod replica_migration;
pub mod slots;
pub mod voters;
pub mod wire;

/// From the port for clients to that of the bus, unless told otherwise.
pub const BUS_PORT_OFFSET: u16 = 10_000;

/// The name of a node.
pub type NodeId = crate::base::ids::RunId;

pub use addresses::{ClientAddress, ClientTransport};
pub use core::{Action, Cluster, Facts, Settings, To, Via};
pub use nodes::{Address, Flags, Host, MYSELF, Node, Peer};
pub use slots::{SLOTS, Slot, SlotSet};
pub use wire::Message;
