//! The Sentinel core: monitors masters, agrees with other sentinels that a master is down, and promotes a replica.
//!
//! [`Sentinel`] is a state machine without I/O. Its inputs are link events, replies, the time and admin commands; its
//! output is a queue of [`Action`]s. The driver handles sockets, files, clocks and DNS.
//!
//! Invariants: the driver executes actions in order, so a vote is on disk before it is sent.
//!
//! Counterpart in C Redis: `sentinel.c`.

mod ack_group;
pub(crate) mod admin;
pub mod config_file;
pub mod core;
mod data_gap;
pub(crate) mod doctor;
mod down;
pub(crate) mod election;
mod fail_point;
pub(crate) mod failover;
mod final_offset;
mod handover;
mod hello;
pub(crate) mod info;
pub(crate) mod instance;
mod instance_link;
mod invariants;
mod leaderless;
pub(crate) mod lease;
pub mod lease_command;
mod members;
mod permissions;
mod polls;
mod recency;
mod reconfigure;
mod reconfirm;
mod renewal;
mod roles;
mod selection;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
pub(crate) mod views;

pub use core::{
    Action, Address, Event, Facts, Level, LinkEvent, LinkId, Purpose, Refusal, Script, Sentinel, SimulatedFailure,
    UNSAVED,
};
pub use fail_point::FailPoint;
pub use final_offset::FinalOffset;
pub use hello::hello_sender;
pub use instance::Replica;
pub use instance_link::{Certainty, HELLO_CHANNEL};
pub use lease::Lease;
pub use views::Instance;
