//! [`DbList`]: the databases, with indexes that let frequent work skip those that it does not concern.
//!
//! A server may have thousands of databases, which must not slow down each write, eviction, expiry poll or cron run.
//! Every such loop visits the first `INITIAL_DATABASES`, so that the usual commands need not record their access. The
//! *further* databases are indexed. A mutable access *opens* such a database, which adds it to all indexes. It stays
//! open until another one is opened, so a series of commands on one database updates the indexes once.
//!
//! Invariants: of the further databases, only the open one can differ from its recorded [`Totals`]. The open one is in
//! every index.
//!
//! Counterpart in C Redis: `CRON_DBS_PER_CALL`.

use std::collections::BTreeSet;
use std::ops::{Deref, Index, IndexMut, Range};

use redstart_base::millis::Millis;

use super::{Db, INITIAL_DATABASES};

/// Active expiry visits a database with expire times at least this often, to let its timing wheels advance.
const IDLE_VISIT_MS: i64 = 60_000;
/// The same with at least `MANY_EXPIRE_TIMES`. Such a wheel must move its records to lower levels ahead of time.
const LARGE_VISIT_MS: i64 = 1000;
const MANY_EXPIRE_TIMES: usize = 256;

/// The quantities that are summed over all databases.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub keys: usize,
    pub volatile: usize,
    pub spare_bytes: usize,
    /// The number of databases whose entries own memory outside the arena.
    pub with_heap_values: usize,
}

impl Totals {
    #[inline(always)]
    fn of(db: &Db) -> Totals {
        Totals {
            keys: db.len(),
            volatile: db.volatile(),
            spare_bytes: db.entries.spare_bytes(),
            with_heap_values: db.entries.needs_walk().into(),
        }
    }

    /// Replaces the part `old` of these totals with `new`.
    #[inline(always)]
    fn replace(self, old: Totals, new: Totals) -> Totals {
        Totals {
            keys: self.keys - old.keys + new.keys,
            volatile: self.volatile - old.volatile + new.volatile,
            spare_bytes: self.spare_bytes - old.spare_bytes + new.spare_bytes,
            with_heap_values: self.with_heap_values - old.with_heap_values + new.with_heap_values,
        }
    }
}

/// The memberships of a further database in the indexes of a [`DbList`].
#[derive(Clone, Copy, Default)]
struct Membership {
    is_active: bool,
    is_maintained: bool,
    wake_at: Option<Millis>,
}

#[derive(Default)]
pub(super) struct DbList {
    dbs: Vec<Db>,
    /// The index of the open database, or 0 if none is open.
    open: usize,
    /// The totals of each further database when it was last closed, and their sum.
    recorded: Vec<Totals>,
    recorded_sum: Totals,
    memberships: Vec<Membership>,
    /// The further databases that have keys.
    in_use: BTreeSet<usize>,
    /// The further databases that may have periodic work.
    maintained: Vec<usize>,
    /// The further databases that the current or next expiry poll visits.
    active: Vec<usize>,
    /// The times at which further databases become active.
    wake_times: BTreeSet<(Millis, usize)>,
    polled_at: Option<Millis>,
}

impl DbList {
    pub fn push(&mut self, db: Db) {
        self.dbs.push(db);
        self.recorded.push(Totals::default());
        self.memberships.push(Membership::default());
        self.record_access(self.dbs.len() - 1);
    }

    pub fn swap(&mut self, first: usize, second: usize) {
        self.dbs.swap(first, second);
        self.record_access(first);
        self.record_access(second);
    }

    /// Returns the indexes of the databases that every loop visits.
    #[inline]
    fn initial(&self) -> Range<usize> {
        0..self.dbs.len().min(INITIAL_DATABASES)
    }

    #[inline(always)]
    fn record_access(&mut self, index: usize) {
        if index >= INITIAL_DATABASES && index != self.open {
            self.open(index);
        }
    }

    #[inline(never)]
    fn open(&mut self, index: usize) {
        self.close();
        self.open = index;
        if self.recorded[index].keys == 0 {
            self.in_use.insert(index);
        }
        if !std::mem::replace(&mut self.memberships[index].is_maintained, true) {
            self.maintained.push(index);
        }
        self.activate(index);
    }

    fn close(&mut self) {
        let index @ 1.. = std::mem::take(&mut self.open) else { return };
        self.record_totals(index);
        if self.dbs[index].is_empty() {
            self.in_use.remove(&index);
        }
    }

    fn record_totals(&mut self, index: usize) {
        let new = Totals::of(&self.dbs[index]);
        let old = std::mem::replace(&mut self.recorded[index], new);
        self.recorded_sum = self.recorded_sum.replace(old, new);
    }

    /// Returns the totals of all databases, in constant time.
    // Inlined, so that only the quantity that the caller uses is computed.
    #[inline(always)]
    pub fn totals(&self) -> Totals {
        let further = match self.open {
            0 => self.recorded_sum,
            open => self.recorded_sum.replace(self.recorded[open], Totals::of(&self.dbs[open])),
        };
        self.dbs[self.initial()].iter().fold(further, |sum, db| sum.replace(Totals::default(), Totals::of(db)))
    }

    /// Returns the spare bytes of one database, without loading an idle database into the CPU cache.
    #[inline]
    pub fn spare_bytes_of(&self, index: usize) -> usize {
        if index < INITIAL_DATABASES || index == self.open {
            self.dbs[index].entries.spare_bytes()
        } else {
            self.recorded[index].spare_bytes
        }
    }

    /// Iterates over the databases that have keys, with their indexes in ascending order.
    #[inline]
    pub fn with_keys(&self) -> impl Iterator<Item = (usize, &Db)> {
        self.with_keys_from(0)
    }

    /// Like `with_keys`, but skips the databases before `start`.
    #[inline]
    pub fn with_keys_from(&self, start: usize) -> impl Iterator<Item = (usize, &Db)> {
        let indexes = (start..self.initial().end).chain(self.in_use.range(start..).copied());
        indexes.map(|index| (index, &self.dbs[index])).filter(|(_, db)| !db.is_empty())
    }

    /// Calls [`Db::prepare_sampling`], which changes no total, for the databases that have keys.
    pub fn prepare_sampling(&mut self) {
        self.initial().chain(self.in_use.iter().copied()).for_each(|index| self.dbs[index].prepare_sampling());
    }

    pub fn for_each(&mut self, mut visit: impl FnMut(&mut Db)) {
        (0..self.dbs.len()).for_each(|index| visit(&mut self[index]));
    }

    /// Iterates over the databases for which [`Db::has_periodic_work`] may be true, with their indexes.
    pub fn maintained(&self) -> impl Iterator<Item = (usize, &Db)> {
        self.initial().chain(self.maintained.iter().copied()).map(|index| (index, &self.dbs[index]))
    }

    /// Visits at least the databases for which [`Db::has_periodic_work`] is true. `visit` must change neither the set
    /// of keys nor an expire time.
    pub fn for_each_maintained(&mut self, mut visit: impl FnMut(&mut Db)) {
        self.close();
        self.dbs.iter_mut().take(INITIAL_DATABASES).for_each(&mut visit);
        let mut maintained = std::mem::take(&mut self.maintained);
        maintained.retain(|&index| {
            visit(&mut self.dbs[index]);
            self.record_totals(index);
            self.memberships[index].is_maintained = self.dbs[index].has_periodic_work();
            self.memberships[index].is_maintained
        });
        self.maintained = maintained;
    }

    fn activate(&mut self, index: usize) {
        if !std::mem::replace(&mut self.memberships[index].is_active, true) {
            self.active.push(index);
        }
    }

    /// Activates the databases whose time has come, or all that wait if the clock has been set back.
    pub fn activate_due(&mut self, now: Millis) {
        let is_set_back = self.polled_at.replace(now).is_some_and(|earlier| now < earlier);
        while let Some(&(at, index)) = self.wake_times.first()
            && (at <= now || is_set_back)
        {
            self.wake_times.pop_first();
            self.memberships[index].wake_at = None;
            self.activate(index);
        }
    }

    pub fn active(&self) -> impl Iterator<Item = &Db> {
        self.initial().chain(self.active.iter().copied()).map(|index| &self.dbs[index])
    }

    pub fn for_each_active(&mut self, mut visit: impl FnMut(usize, &mut Db)) {
        self.initial().for_each(|index| visit(index, &mut self.dbs[index]));
        for position in 0..self.active.len() {
            let index = self.active[position];
            visit(index, &mut self[index]);
        }
    }

    /// Deactivates each further database until its next expire time. Returns when active expiry must run next.
    pub fn deactivate(&mut self, now: Millis) -> Option<Millis> {
        self.close();
        for index in self.active.drain(..) {
            let (membership, new) = (&mut self.memberships[index], next_visit(&self.dbs[index], now));
            membership.is_active = false;
            let old = std::mem::replace(&mut membership.wake_at, new);
            if old != new {
                if let Some(at) = old {
                    self.wake_times.remove(&(at, index));
                }
                self.wake_times.extend(new.map(|at| (at, index)));
            }
        }
        let further = self.wake_times.first().map(|(at, _)| *at);
        self.active().filter_map(|db| db.next_expire_time(now)).chain(further).min()
    }
}

/// Returns when active expiry must next visit a further database if no command changes it.
fn next_visit(db: &Db, now: Millis) -> Option<Millis> {
    if db.wheel_is_empty() {
        return None;
    }
    let is_large = db.volatile() + db.expiring_hashes() >= MANY_EXPIRE_TIMES;
    let interval = if is_large { LARGE_VISIT_MS } else { IDLE_VISIT_MS };
    // The idle databases get the same time, so that they share one wake-up of the event loop.
    let idle_visit = now.plus(interval - now.0.rem_euclid(interval));
    Some(db.next_expire_time(now).map_or(idle_visit, |at| at.min(idle_visit)))
}

impl FromIterator<Db> for DbList {
    fn from_iter<I: IntoIterator<Item = Db>>(dbs: I) -> DbList {
        let mut list = DbList::default();
        dbs.into_iter().for_each(|db| list.push(db));
        list
    }
}

impl Index<usize> for DbList {
    type Output = Db;

    #[inline]
    fn index(&self, index: usize) -> &Db {
        &self.dbs[index]
    }
}

impl IndexMut<usize> for DbList {
    #[inline(always)]
    fn index_mut(&mut self, index: usize) -> &mut Db {
        self.record_access(index);
        &mut self.dbs[index]
    }
}

impl Deref for DbList {
    type Target = [Db];

    #[inline]
    fn deref(&self) -> &[Db] {
        &self.dbs
    }
}

#[cfg(test)]
mod tests;
