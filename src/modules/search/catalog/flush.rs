//! What FLUSHALL on one master means for the catalog of the cluster.
//!
//! The flushed master marks its entries as dropped by a flush. A master without keys accepts that. A master with keys
//! keeps the entries and gives them higher versions, so they return to the flushed one. That includes the flushed master
//! itself once it has been restored from a backup.
//!
//! Invariants: the new numbers do not depend on the clock, so they cannot override a client's next change.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_store::call::{Call, Effects};

use super::{Entry, Name, Version};
use crate::search::Search;

/// The delay before the entries return. A client that flushes all masters in turn must not find them again.
const RETURN_DELAY_MS: u64 = 2_000;
/// Flushes of two masters within this time count as parts of one, even if the first master has new keys.
const SAME_FLUSH_MS: u64 = 60_000;

/// When a recent flush of this master dropped each entry, unless a client has changed the entry since.
#[derive(Debug, Default)]
pub(crate) struct LastFlush(pub(super) BTreeMap<Name, Millis>);

impl Version {
    /// Returns the version of an entry that a flush has dropped. No other version has the size 0.
    pub(super) fn flushed(number: u64, now: Millis) -> Version {
        Version { number, dropped_at: Some(now.0 as u64), size: 0, hash: 0 }
    }
}

impl Search {
    /// Marks all entries as dropped, before a client's FLUSHALL removes them from this master.
    pub(crate) fn mark_flushed(&mut self, now: Millis, fx: &mut Effects) {
        self.last_flush.0.retain(|_, time| time.0.abs_diff(now.0) < SAME_FLUSH_MS);
        for name in self.existing_names() {
            let number = self.version(&name).map_or(0, |version| version.number).saturating_add(1);
            self.last_flush.0.insert(name.clone(), now);
            self.versions.publish(name, Version::flushed(number, now), fx);
        }
    }

    /// On a master with keys, returns true if `newer` comes from a flush that must not drop this master's entry.
    pub(super) fn keep_after_flush(&mut self, newer: &Entry, call: &mut Call<'_>) -> bool {
        let Version { number, dropped_at: Some(dropped_at), size: 0, .. } = newer.version else { return false };
        let Some(own) = self.version(&newer.name).filter(|version| !version.is_dropped()) else { return false };
        // A higher number shows a later change that has reached this master only through `sync`.
        let is_same_flush = |time: &Millis| {
            (time.0 as u64).abs_diff(dropped_at) < SAME_FLUSH_MS && own.number < time.0 as u64 + RETURN_DELAY_MS
        };
        if self.last_flush.0.get(&newer.name).is_some_and(is_same_flush) {
            return false;
        }
        if dropped_at.abs_diff(call.now.0 as u64) >= RETURN_DELAY_MS {
            self.versions.publish(newer.name.clone(), Version { number: number.saturating_add(1), ..own }, call.fx);
        }
        true
    }
}
