//! Sentinel: who watches masters, agrees that one is gone, and puts a replica in its place.
//!
//! *Duty:* [`Sentinel`] takes the fate of links, replies, the time and an administrator's orders, and leaves behind
//! [`Action`]s. *Does not know:* sockets, files, clocks, names of hosts. *Invariants:* actions are carried out in their
//! order, so a vote is on disk before it leaves. *Counterpart in C Redis:* `sentinel.c`.

pub mod admin;
pub mod config_file;
pub mod core;
pub mod doctor;
mod down;
pub mod election;
pub mod failover;
mod hello;
pub mod info;
pub mod instance;
mod instance_link;
mod leaderless;
pub mod lease;
pub mod lease_command;
mod members;
mod polls;
mod reconfirm;
mod renewal;
mod roles;
mod selection;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod views;

pub use core::{
    Action, Address, Event, Facts, Level, LinkEvent, LinkId, Purpose, Refusal, Script, Sentinel, SimulatedFailure,
};
pub use doctor::Diagnosis;
pub use election::IsMasterDownReply;
pub use hello::hello_sender;
pub use instance::{Master, Peer, Replica};
pub use lease::Lease;
pub use settings::{Settings, Times};
pub use views::{Fields, Instance, Summary};
