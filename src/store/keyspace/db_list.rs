//! [`DbList`]: the databases, and which of them active expiry must visit.
//!
//! Active expiry runs up to a thousand times per second, so it must not visit thousands of idle databases. A database
//! becomes *active* after a mutable access or at its next expire time, for one visit. The first databases are always
//! active, so that the usual commands need not record their access.
//!
//! Invariants: every database becomes active at least once per `IDLE_VISIT_MS`. That covers changes through the slice,
//! which are not recorded, and lets the timing wheels advance.
//!
//! Counterpart in C Redis: `CRON_DBS_PER_CALL`.

use std::ops::{Deref, DerefMut, Index, IndexMut};

use redstart_base::millis::Millis;

use super::{Db, INITIAL_DATABASES};

const IDLE_VISIT_MS: i64 = 1000;

#[derive(Default)]
pub(super) struct DbList {
    dbs: Vec<Db>,
    /// The indexes of the active databases.
    active: Vec<usize>,
    /// For each database, the time at which it becomes active, or `None` if it is active.
    wake_at: Vec<Option<Millis>>,
    /// A lower bound on the times in `wake_at`.
    next_wake: Option<Millis>,
    /// True if some times in `wake_at` ignore the expire times, because active expiry was disabled.
    ignores_expire_times: bool,
}

impl DbList {
    pub fn push(&mut self, db: Db) {
        self.active.push(self.dbs.len());
        self.wake_at.push(None);
        self.dbs.push(db);
    }

    /// Lets the next call of `activate_due` activate a database.
    #[inline(always)]
    fn mark_due(&mut self, index: usize) {
        if index >= INITIAL_DATABASES
            && let Some(Some(at)) = self.wake_at.get_mut(index)
        {
            *at = Millis(0);
            self.next_wake = Some(*at);
        }
    }

    pub fn swap(&mut self, first: usize, second: usize) {
        self.mark_due(first);
        self.mark_due(second);
        self.dbs.swap(first, second);
    }

    /// Activates the databases whose time has come. `expires` is true if active expiry is enabled.
    pub fn activate_due(&mut self, now: Millis, expires: bool) {
        let has_resumed = expires && std::mem::take(&mut self.ignores_expire_times);
        // A time beyond the longest interval shows that the clock has been set back.
        let is_due = |at: Millis| has_resumed || at <= now || at > now.plus(IDLE_VISIT_MS);
        if self.next_wake.is_some_and(is_due) {
            for (index, wake_at) in self.wake_at.iter_mut().enumerate() {
                if wake_at.take_if(|at| is_due(*at)).is_some() {
                    self.active.push(index);
                }
            }
            self.next_wake = self.wake_at.iter().flatten().min().copied();
        }
    }

    pub fn active(&self) -> impl Iterator<Item = &Db> {
        self.active.iter().map(|index| &self.dbs[*index])
    }

    pub fn for_each_active(&mut self, mut visit: impl FnMut(usize, &mut Db)) {
        self.active.iter().for_each(|index| visit(*index, &mut self.dbs[*index]));
    }

    /// Deactivates each database until its next expire time. Returns when active expiry must run next.
    pub fn deactivate(&mut self, now: Millis, expires: bool) -> Option<Millis> {
        self.ignores_expire_times |= !expires;
        let next_work = |db: &Db| if expires { db.next_expire_time(now) } else { None };
        // All idle databases get the same time, so that they share one wake-up of the event loop.
        let idle_visit = now.plus(IDLE_VISIT_MS - now.0.rem_euclid(IDLE_VISIT_MS));
        self.active.retain(|&index| {
            if index < INITIAL_DATABASES {
                return true;
            }
            let at = next_work(&self.dbs[index]).map_or(idle_visit, |at| at.min(idle_visit));
            self.wake_at[index] = Some(at);
            self.next_wake = Some(self.next_wake.map_or(at, |next| next.min(at)));
            false
        });
        self.active().filter_map(next_work).chain(self.next_wake).min().filter(|_| expires)
    }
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
        self.mark_due(index);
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

impl DerefMut for DbList {
    #[inline]
    fn deref_mut(&mut self) -> &mut [Db] {
        &mut self.dbs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{DbId, Effects};
    use crate::keyspace::{Expire, Keyspace, NewValue};

    const START: Millis = Millis(1_000_000_000);

    fn idle_databases() -> Keyspace {
        let mut ks = Keyspace::new(200, 1);
        for number in 0..200 {
            let db = ks.database(number).unwrap();
            ks.insert(db, b"distant", NewValue::Int(1), Expire::At(START.plus(3_000_000)), 0, START);
        }
        assert_eq!(run_expiry(&mut ks, START), 200);
        ks
    }

    /// Runs active expiry as the server does, and returns the number of databases that it has visited.
    fn run_expiry(ks: &mut Keyspace, now: Millis) -> usize {
        ks.begin_expiry_poll(now);
        while ks.expire_slice(now, 64, &mut Effects::default()) {}
        let visited = ks.dbs.active().count();
        ks.end_expiry_poll(now);
        visited
    }

    #[test]
    fn expiry_visits_only_databases_that_changed_or_are_due() {
        let mut ks = idle_databases();
        assert_eq!(run_expiry(&mut ks, START.plus(10)), INITIAL_DATABASES);
        ks.insert(DbId(150), b"lock", NewValue::Int(1), Expire::At(START.plus(100)), 0, START.plus(10));
        assert_eq!(run_expiry(&mut ks, START.plus(20)), INITIAL_DATABASES + 1);
        assert!(ks.end_expiry_poll(START.plus(20)).is_some_and(|next| next <= START.plus(100)));
        ks.swap(DbId(150), DbId(170));
        assert_eq!(run_expiry(&mut ks, START.plus(30)), INITIAL_DATABASES + 2);
        assert_eq!(ks.db(DbId(170)).len(), 2);
        assert_eq!(run_expiry(&mut ks, START.plus(101)), INITIAL_DATABASES + 1);
        assert_eq!(ks.db(DbId(170)).len(), 1);
    }

    #[test]
    fn expiry_visits_all_databases_when_a_pause_ends() {
        let mut ks = idle_databases();
        ks.settings.hide_expired = true;
        assert_eq!(run_expiry(&mut ks, START.plus(10)), INITIAL_DATABASES);
        ks.settings.hide_expired = false;
        assert_eq!(run_expiry(&mut ks, START.plus(20)), 200);
    }

    #[test]
    fn expiry_visits_all_databases_each_second_and_when_the_clock_is_set_back() {
        let mut ks = idle_databases();
        assert_eq!(run_expiry(&mut ks, START.plus(IDLE_VISIT_MS)), 200);
        assert_eq!(run_expiry(&mut ks, START.plus(-70_000)), 200);
    }
}
