//! [`Offer`]: arguments that lie in buffers of their own ([`Apart`](crate::resp::Apart)), which whoever needs their bytes
//! for longer may keep.
//!
//! *Duty:* remember who has asked. *Does not know:* whose buffers they are. *Invariant:* who runs a command with such
//! arguments hands the buffers over as soon as it has been dealt with. Until then a key holds an empty string, and a queued
//! command lacks these bytes.

use crate::call::DbId;

#[derive(Debug, Default)]
pub struct Offer {
    pub kept: Vec<Kept>,
    /// The command that was queued last wants all of them.
    pub is_queued: bool,
}

/// A key that waits for its string.
#[derive(Debug)]
pub struct Kept {
    pub db: DbId,
    pub key: Vec<u8>,
    /// Which of those apart it is.
    pub number: usize,
}
