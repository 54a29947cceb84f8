//! Client-side caching: the tables of clients that need an invalidation message when a key changes.
//!
//! [`Keys`] records the keys that clients have read. [`Prefixes`] records the clients that track every key with a given
//! prefix (BCAST). Both are plain data structures; the server handles client options and sends the messages.
//!
//! Counterpart in C Redis: `tracking.c`.

mod keys;
mod prefixes;

use std::collections::BTreeSet;

pub use keys::{Keys, TrackerId};
pub(crate) use prefixes::Prefixes;
pub use prefixes::{Broadcast, Change};

use crate::call::ClientRef;

#[derive(Default)]
pub struct Tracking {
    pub keys: Keys,
    pub prefixes: Prefixes,
    /// The clients that have tracking enabled.
    pub clients: BTreeSet<ClientRef>,
    /// The number of consecutive attempts to evict tracked keys after which the table still exceeded
    /// `tracking-table-max-keys`.
    pub too_large: u32,
}

impl Tracking {
    /// Returns true if a key change may require an invalidation message.
    pub fn is_active(&self) -> bool {
        !self.clients.is_empty() || !self.keys.is_empty()
    }
}
