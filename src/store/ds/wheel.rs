//! [`Wheel`]: a hierarchical timing wheel for active expiry.
//!
//! The wheel yields due records in approximate deadline order and uses about nine bytes per record. Scheduling and
//! firing take constant time, and every step is bounded by a budget. A record consists of 40 bits of the key's hash
//! (enough for a lookup in [`super::table`]) and 24 bits of deadline. The owner stores a [`SlotId`] with each key to
//! identify the key's live record.
//!
//! Invariants: a record fires late only if the budget runs out. It fires early only if its deadline was rounded: by up
//! to 16 ms if it is several days away, and by up to three days if it is years away. The owner checks the exact
//! deadline and reschedules such a record, so no key expires early. A record fires with the `SlotId` that
//! `Wheel::schedule` returned for it. See `levels` for the internal invariants.
//!
//! Counterpart in C Redis: the `expires` dict and the sampling of `activeExpireCycle`.
//!
//! # Changing a deadline
//! Records cannot be looked up or cancelled. The owner schedules a new record and stores its id. When the old record
//! fires, its id does not match and it is dropped. Two ids collide with a probability of 1 in 65,536; the old record is
//! then treated as the live one, and is rescheduled if it fired early. `Wheel::mark_stale` counts stale records, so
//! that the owner can call [`Wheel::compact`] when there are many.

mod levels;
mod pool;

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use levels::{Levels, Record};

/// The mask of the low 40 bits of a key's hash, which a timing wheel record stores to identify the key.
pub(crate) const HASH_MASK: u64 = (1 << 40) - 1;

/// An id that distinguishes a key's current timing wheel record from its outdated ones. It is derived from the record's
/// deadline, so it does not change when the record moves between the wheel's levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SlotId(pub u16);

/// A timing wheel record whose deadline has been reached, as returned by [`Wheel::advance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fired {
    /// The low 40 bits of the key's hash.
    pub hash40: u64,
    pub(crate) id: SlotId,
}

/// The result of an operation with a work budget. `more` is true if the budget ran out before the work was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub more: bool,
}

/// A hierarchical timing wheel. See the module documentation.
#[derive(Default)]
pub struct Wheel {
    levels: Levels,
    /// Old sets of wheel slots that were in use when the system clock was set back. A `Levels` cannot accept deadlines
    /// before its current time, so a new one replaced each of these. Their records are moved to `levels` incrementally.
    draining: Vec<Levels>,
    stale: usize,
    sweep: Option<levels::Sweep>,
    /// The number of records that became stale (their key was overwritten or deleted) since the current sweep of
    /// [`Wheel::compact`] began.
    stale_since_sweep: usize,
}

impl Wheel {
    /// Creates an empty wheel without allocating.
    pub fn new() -> Wheel {
        Wheel::default()
    }

    /// Returns the number of records, including stale ones whose key has been overwritten or deleted.
    pub fn len(&self) -> usize {
        self.levels.len() + self.draining.iter().map(Levels::len).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Schedules a record for the key with this hash to fire at `deadline`. The caller stores the returned id with the
    /// key.
    pub fn schedule(&mut self, now: Millis, hash: u64, deadline: Millis) -> SlotId {
        let (now, deadline) = (unsigned(now), unsigned(deadline));
        if self.levels.len() == 0 {
            self.levels.restart(now);
        } else if deadline < self.levels.position() && !self.levels.step_back(now) {
            let old = std::mem::take(&mut self.levels);
            self.levels.restart(now);
            self.draining.push(old);
            self.sweep = None;
        }
        let deadline = deadline.max(self.levels.position());
        self.levels.insert(Record { deadline, hash40: hash & HASH_MASK })
    }

    /// Appends the records that are due at `now` to `fired`. `budget` limits the number of records fired, moved or
    /// examined, but the call may exceed that limit by up to 15 records.
    pub fn advance(&mut self, now: Millis, budget: usize, fired: &mut Vec<Fired>) -> Progress {
        let now = unsigned(now);
        let mut budget = budget;
        let mut more = self.levels.advance(now, &mut budget, fired);
        for index in (0..self.draining.len()).rev() {
            more |= reschedule(&mut self.levels, &mut self.draining[index], now, &mut budget, fired);
            if self.draining[index].len() == 0 {
                self.draining.swap_remove(index);
            }
        }
        Progress { more }
    }

    /// Returns when [`Wheel::advance`] should next be called: a lower bound on the earliest deadline, but not before
    /// `now`.
    pub fn next_due(&self, now: Millis) -> Option<Millis> {
        let earliest = self.earliest()?;
        Some(Millis(i64::try_from(earliest).unwrap_or(i64::MAX)).max(now))
    }

    /// Returns an upper bound on how late the oldest due record is, in ms.
    pub(crate) fn lag(&self, now: Millis) -> i64 {
        let is_due = self.earliest().filter(|&earliest| earliest <= unsigned(now));
        let since = |earliest: u64| unsigned(now).saturating_sub(earliest.max(self.levels.position()));
        is_due.map_or(0, |earliest| since(earliest) as i64)
    }

    /// Increments the count of stale records. Called when the keyspace overwrites or deletes a key whose record is
    /// still in the wheel.
    pub(crate) fn mark_stale(&mut self) {
        self.stale += 1;
        self.stale_since_sweep += 1;
    }

    /// Decrements the count of stale records. Called when a due record turns out to belong to an overwritten or deleted
    /// key.
    pub(crate) fn on_stale_fired(&mut self) {
        self.stale = self.stale.saturating_sub(1);
    }

    /// Returns the number of records whose key has been overwritten or deleted, as counted by `mark_stale`.
    pub(crate) fn stale(&self) -> usize {
        self.stale.min(self.len())
    }

    /// Continues an incremental sweep that drops the records for which `keep` returns false, examining about `budget`
    /// records. Call it repeatedly until it reports that no work remains; a call after that starts a new sweep. Records
    /// that move between calls may be missed or visited twice.
    pub(crate) fn compact(&mut self, budget: usize, mut keep: impl FnMut(u64, SlotId) -> bool) -> Progress {
        let mut sweep = self.sweep.take().unwrap_or_else(|| {
            self.stale_since_sweep = 0;
            levels::Sweep::default()
        });
        let mut dropped = 0;
        let more = self.levels.sweep(&mut sweep, budget, |record| {
            let kept = keep(record.hash40, record.fired().id);
            dropped += usize::from(!kept);
            kept
        });
        self.stale = self.stale.saturating_sub(dropped);
        if !more {
            // The sweep has visited all records, so only those that became stale during the sweep can remain. Cap the
            // stale count accordingly, so that an overestimate cannot make the caller sweep forever.
            self.stale = self.stale.min(self.stale_since_sweep);
        }
        self.sweep = more.then_some(sweep);
        Progress { more }
    }

    /// Returns the 40-bit key hash of an approximately uniformly chosen record. That key may have been overwritten or
    /// deleted since.
    pub(crate) fn random(&self, rng: &mut Rng) -> Option<u64> {
        let mut index = rng.index(self.len());
        for levels in std::iter::once(&self.levels).chain(&self.draining) {
            if index < levels.len() {
                return levels.random(rng);
            }
            index -= levels.len();
        }
        None
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        let draining = self.draining.capacity() * size_of::<Levels>();
        self.levels.memory_usage() + draining + self.draining.iter().map(Levels::memory_usage).sum::<usize>()
    }

    fn earliest(&self) -> Option<u64> {
        let draining = self.draining.iter().filter_map(Levels::earliest);
        self.levels.earliest().into_iter().chain(draining).min()
    }
}

/// Moves records from `old`, the wheel from before the clock was set back, to `levels`. A record stays in `old` and
/// fires from there if it is so far in the future that moving it would change its `SlotId`. Returns true if work
/// remains.
fn reschedule(levels: &mut Levels, old: &mut Levels, now: u64, budget: &mut usize, fired: &mut Vec<Fired>) -> bool {
    while *budget > 0 {
        let Some(record) = old.pop_any() else { return false };
        *budget -= 1;
        if record.deadline <= now {
            fired.push(record.fired());
        } else if levels.can_keep(record) {
            levels.insert(record);
        } else {
            old.insert(record);
            return old.advance(now, budget, fired);
        }
    }
    true
}

/// Converts a time to unsigned milliseconds, clamping times before 1970 to 0.
fn unsigned(time: Millis) -> u64 {
    time.0.max(0) as u64
}

#[cfg(test)]
mod tests;
