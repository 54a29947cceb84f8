//! [`Db`]: one database: its entries and the timing wheel of their deadlines.
//!
//! *Duty:* keep entries, stamps and wheel in step. *Does not know:* other databases, events, replication.
//! *Counterpart in C Redis:* `redisDb`.
//!
//! Deadlines. Every key that expires has one record in the wheel that fires at its deadline *or before*. The record
//! holds no pointer, only 40 bits of the key's hash, and an id; the entry's stamp holds the id of the one record that
//! counts. So a key that goes away leaves its record behind (it fires and finds nothing), and a deadline that moves
//! back keeps its record (it fires early and is filed anew). Only a deadline that moves forward needs a second one.
//! Left-behind records are counted, and swept when they are the majority. Deadlines of hash fields: see [`fields`].

mod fields;

pub use fields::FieldExpireStep;

use self::fields::HashWheel;
use super::entries::{Entries, EntryMut};
use super::entry::{EntryRef, ExpireMeta, NewValue, RemovedValue};
use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::base::rng::Rng;
use crate::ds::table::Handle;
use crate::ds::wheel::{Fired, SlotId, Wheel};
use crate::value::Value;

/// What happens to a key's deadline when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expire {
    Keep,
    Clear,
    At(Millis),
}

pub struct Db {
    pub entries: Entries,
    wheel: Wheel,
    /// Keys with a deadline.
    volatile: usize,
    /// Sum of all deadlines, from which INFO's average TTL follows without a sample.
    expire_sum: i128,
    fired: Vec<Fired>,
    hashes: HashWheel,
}

/// Which keys a question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    All,
    /// Those with a deadline.
    Volatile,
}

/// Wheel records drawn in search of a live one. After [`Db::prepare_sampling`] at least one in 17 is live.
const RANDOM_DRAWS: usize = 512;
/// The stale records that sampling tolerates, in addition to two for each live record.
const SAMPLING_STALE: usize = 14;
/// Left-behind records up to this many are not worth a sweep.
const STALE_FLOOR: usize = 4096;

impl Db {
    pub fn new(seed: HashSeed) -> Db {
        Db::with_entries(Entries::new(seed))
    }

    fn with_entries(entries: Entries) -> Db {
        Db { entries, wheel: Wheel::new(), volatile: 0, expire_sum: 0, fired: Vec::new(), hashes: HashWheel::default() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn volatile(&self) -> usize {
        self.volatile
    }

    /// Mean time to live of the keys that have one, in ms; 0 when there are none.
    pub fn average_ttl(&self, now: Millis) -> i64 {
        match self.volatile {
            0 => 0,
            n => ((self.expire_sum / n as i128) as i64).saturating_sub(now.0).max(0),
        }
    }

    /// How late the oldest overdue key is, in ms.
    pub fn expire_lag(&self, now: Millis) -> i64 {
        self.wheel.lag(now)
    }

    /// No record is left, not even of keys that went away.
    pub fn wheel_is_empty(&self) -> bool {
        self.wheel.is_empty() && self.hashes.is_empty()
    }

    /// Hashes whose fields have deadlines.
    pub fn expiring_hashes(&self) -> usize {
        self.hashes.hashes()
    }

    pub fn wheel_bytes(&self) -> usize {
        self.wheel.memory_usage() + self.hashes.memory_usage()
    }

    /// An empty database that can take the place of this one.
    pub fn empty_like(&self) -> Db {
        Db::with_entries(self.entries.empty_like())
    }

    /// An empty database in place of this one; what was there is returned, to be freed wherever is best.
    pub fn take(&mut self) -> Db {
        let fresh = self.empty_like();
        std::mem::replace(self, fresh)
    }

    /// Sets a key's value; returns what the old value owned, if there was one.
    pub fn put(
        &mut self,
        key: &[u8],
        value: NewValue<'_>,
        expire: Expire,
        access: u32,
        now: Millis,
    ) -> Option<RemovedValue> {
        match self.set(self.entries.hash(key), key, value, expire, |_| access, now) {
            Replaced::Nothing => None,
            Replaced::Live(removed) | Replaced::Expired(removed) => Some(removed),
        }
    }

    /// As [`Db::put`] of a key with this hash, and says what was there before. `access` makes the new access bits of
    /// the old ones.
    #[inline]
    pub fn set(
        &mut self,
        hash: u64,
        key: &[u8],
        mut value: NewValue<'_>,
        expire: Expire,
        access: impl FnOnce(Option<u32>) -> u32,
        now: Millis,
    ) -> Replaced {
        let Db { entries, wheel, volatile, expire_sum, hashes, .. } = self;
        hashes.adopt(&mut value, hash, now);
        let mut expires = ExpireIndex { wheel, volatile, expire_sum };
        match entries.get_mut(hash, key) {
            Some(mut entry) => {
                let old = entry.entry().expire_meta();
                let meta = match expire {
                    Expire::Keep => old,
                    Expire::Clear => expires.update(old, None, hash, now),
                    Expire::At(at) => expires.update(old, Some(at), hash, now),
                };
                let expired = entry.entry().is_expired(now);
                let access = access(Some(entry.entry().access()));
                hashes.on_remove(entry.entry());
                let removed = entry.replace(meta, access, value);
                if expired { Replaced::Expired(removed) } else { Replaced::Live(removed) }
            }
            None => {
                let meta = match expire {
                    Expire::At(at) => expires.update(None, Some(at), hash, now),
                    _ => None,
                };
                entries.insert(hash, key, meta, access(None), value);
                Replaced::Nothing
            }
        }
    }

    /// Sets or clears a key's deadline; `false` when there is no such key.
    pub fn set_expire(&mut self, key: &[u8], expire_at: Option<Millis>, now: Millis) -> bool {
        let (mut key_entry, _) = self.key_entry(self.entries.hash(key), key, Millis(i64::MIN), now);
        key_entry.set_expire(expire_at)
    }

    /// Takes a key out, whatever its deadline.
    pub fn remove(&mut self, key: &[u8]) -> Option<RemovedValue> {
        let (mut key_entry, expired) = self.key_entry(self.entries.hash(key), key, Millis(i64::MIN), Millis(0));
        expired.or_else(|| key_entry.take())
    }

    /// The entry of `key`, which has this hash, or, if its deadline has passed at `now`, what is left after taking it
    /// out.
    #[inline(always)]
    pub fn lookup(&mut self, hash: u64, key: &[u8], now: Millis) -> LookupResult<'_> {
        let Db { entries, wheel, volatile, expire_sum, hashes, .. } = self;
        match entries.get_mut(hash, key) {
            None => LookupResult::Absent,
            Some(entry) if !entry.entry().is_expired(now) => LookupResult::Present(entry),
            Some(entry) => {
                ExpireIndex { wheel, volatile, expire_sum }.update(entry.entry().expire_meta(), None, hash, now);
                hashes.on_remove(entry.entry());
                LookupResult::Expired(entry.remove())
            }
        }
    }

    /// Where `key`, which has this hash, is or would be, and what a key in this place left that was overdue at
    /// `deadline`, which is `now` or, for who takes no notice of deadlines, long ago.
    // A place is large, and so it is made where it is used.
    #[inline(always)]
    pub fn key_entry(
        &mut self,
        hash: u64,
        key: &[u8],
        cutoff: Millis,
        now: Millis,
    ) -> (KeyEntry<'_>, Option<RemovedValue>) {
        let Db { entries, wheel, volatile, expire_sum, hashes, .. } = self;
        let mut expires = ExpireIndex { wheel, volatile, expire_sum };
        let mut removed = None;
        let state = match entries.get_or_self(hash, key) {
            Ok(entry) if !entry.entry().is_expired(cutoff) => KeyEntryState::Occupied(entry),
            Ok(entry) => {
                expires.update(entry.entry().expire_meta(), None, hash, now);
                hashes.on_remove(entry.entry());
                let (value, entries) = entry.remove_and_release();
                removed = Some(value);
                KeyEntryState::Vacant(entries)
            }
            Err(entries) => KeyEntryState::Vacant(entries),
        };
        (KeyEntry { state, expires, hashes, hash, now }, removed)
    }

    /// Takes out overdue keys, at most `budget` steps of work: `expired` sees each key before it goes, and then what
    /// its value owned. `true`: there may be more.
    pub fn expire_some(&mut self, now: Millis, budget: usize, mut expired: impl FnMut(ExpireStep<'_>)) -> bool {
        let mut fired = std::mem::take(&mut self.fired);
        let progress = self.wheel.advance(now, budget, &mut fired);
        for window in 0..fired.len().div_ceil(PREFETCH) {
            let chunk = &fired[window * PREFETCH..fired.len().min((window + 1) * PREFETCH)];
            chunk.iter().for_each(|f| self.entries.prefetch_bucket(f.hash40));
            chunk.iter().for_each(|f| self.entries.prefetch_entry(f.hash40));
            for f in chunk {
                self.expire_one(f, now, &mut expired);
            }
        }
        fired.clear();
        self.fired = fired;
        progress.more
    }

    fn expire_one(&mut self, fired: &Fired, now: Millis, expired: &mut impl FnMut(ExpireStep<'_>)) {
        let Db { entries, wheel, volatile, expire_sum, hashes, .. } = self;
        let Some(mut entry) = entries.by_record(fired.hash40, fired.id.0) else {
            wheel.on_stale_fired();
            return;
        };
        let meta = entry.entry().expire_meta().expect("found by its stamp");
        if meta.expire_at > now {
            let record = wheel.schedule(now, fired.hash40, meta.expire_at).0;
            entry.set_expire_meta(Some(ExpireMeta { record, ..meta }));
            return;
        }
        expired(ExpireStep::Key(entry.entry()));
        *volatile -= 1;
        *expire_sum -= meta.expire_at.0 as i128;
        hashes.on_remove(entry.entry());
        expired(ExpireStep::Value(entry.remove()));
    }

    /// Throws records out that no entry counts on any more, when they are the majority: some `budget` steps of work.
    /// `true`: they still are.
    pub fn sweep(&mut self, budget: usize) -> bool {
        let Db { entries, wheel, hashes, .. } = self;
        let keys = sweep(wheel, budget, |hash40, id| entries.by_record(hash40, id.0).is_some());
        hashes.sweep(budget, entries) || keys
    }

    /// Drops stale wheel records until enough records are live, so that keys with a TTL can be sampled through the wheel.
    /// Each stale record is dropped once, so the amortized cost is constant.
    pub fn prepare_sampling(&mut self) {
        let Db { entries, wheel, volatile, .. } = self;
        // Twice the background sweep's threshold, so that a large wheel is left to that sweep.
        while *volatile > 0 && wheel.stale() > 2 * *volatile + SAMPLING_STALE {
            wheel.compact(STALE_FLOOR, |hash40, id| entries.by_record(hash40, id.0).is_some());
        }
    }

    /// Up to `n` random entries, of all or of those with a deadline. Where few have one, they are found through the
    /// wheel, so that no time is spent on the others.
    pub fn sample(
        &self,
        scope: KeyScope,
        n: usize,
        rng: &mut Rng,
        scratch: &mut Vec<Handle>,
        mut visit: impl FnMut(EntryRef<'_>),
    ) {
        if scope == KeyScope::All || self.volatile == self.len() {
            return self.entries.sample(n, || rng.next_u64(), scratch, visit);
        }
        if self.volatile * 2 < self.len() {
            return (0..n.min(self.volatile)).filter_map(|_| self.random(scope, rng)).for_each(visit);
        }
        let mut left = n;
        self.entries.sample(
            n * 2,
            || rng.next_u64(),
            scratch,
            |entry| {
                if left > 0 && entry.expire_meta().is_some() {
                    left -= 1;
                    visit(entry);
                }
            },
        );
    }

    /// A random entry, each about as likely as any other.
    pub fn random(&self, scope: KeyScope, rng: &mut Rng) -> Option<EntryRef<'_>> {
        if scope == KeyScope::All || self.volatile == self.len() {
            return self.entries.random(|| rng.next_u64());
        }
        (0..RANDOM_DRAWS).find_map(|_| self.entries.find_volatile(self.wheel.random(rng)?))
    }

    /// When the next record that may matter fires at the earliest.
    pub fn next_expire_time(&self, now: Millis) -> Option<Millis> {
        let keys = if self.volatile > 0 { self.wheel.next_due(now) } else { None };
        let fields = if self.hashes.is_empty() { None } else { self.hashes.next_due(now) };
        keys.into_iter().chain(fields).min()
    }
}

/// One step of [`Db::sweep`] in one of the two wheels.
fn sweep(wheel: &mut Wheel, budget: usize, is_live: impl FnMut(u64, SlotId) -> bool) -> bool {
    let is_due = |wheel: &Wheel| wheel.stale() > STALE_FLOOR && wheel.stale() * 2 > wheel.len();
    if is_due(wheel) {
        wheel.compact(budget, is_live);
    }
    is_due(wheel)
}

const PREFETCH: usize = 16;

/// An overdue key on its way out.
pub enum ExpireStep<'a> {
    Key(EntryRef<'a>),
    Value(RemovedValue),
}

/// What a new value met in its place, and what that owned.
pub enum Replaced {
    Nothing,
    Live(RemovedValue),
    /// A key whose deadline had passed: for everybody but the table it was gone already.
    Expired(RemovedValue),
}

/// What a lookup met.
pub enum LookupResult<'a> {
    Absent,
    Present(EntryMut<'a>),
    /// The key was overdue and is gone; this is what its value owned.
    Expired(RemovedValue),
}

/// The place of one key, borrowed together with the books of its database.
pub struct KeyEntry<'a> {
    pub(super) state: KeyEntryState<'a>,
    expires: ExpireIndex<'a>,
    hashes: &'a mut HashWheel,
    hash: u64,
    now: Millis,
}

/// What is in a [`Place`].
pub(super) enum KeyEntryState<'a> {
    Occupied(EntryMut<'a>),
    Vacant(&'a mut Entries),
    /// The key was taken out; the place is of no more use.
    Removed,
}

impl KeyEntry<'_> {
    #[inline]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        match &self.state {
            KeyEntryState::Occupied(entry) => Some(entry.entry()),
            KeyEntryState::Vacant(_) | KeyEntryState::Removed => None,
        }
    }

    /// Gives the key the value that was copied out of it, or its first; a key that is there keeps its deadline and
    /// access bits. The deadlines of a hash's fields were looked at by [`Place::schedule_field_expiry`].
    pub(super) fn set(&mut self, key: &[u8], access: u32, value: NewValue<'_>) {
        match &mut self.state {
            KeyEntryState::Occupied(entry) => {
                let (meta, access) = (entry.entry().expire_meta(), entry.entry().access());
                entry.replace(meta, access, value);
            }
            KeyEntryState::Vacant(entries) => entries.insert(self.hash, key, None, access, value),
            KeyEntryState::Removed => unreachable!("nothing is set in a place that was left"),
        }
    }

    /// Gives the key a deadline or takes it from it; `false` when there is no key.
    pub fn set_expire(&mut self, expire_at: Option<Millis>) -> bool {
        let KeyEntryState::Occupied(entry) = &mut self.state else { return false };
        let meta = self.expires.update(entry.entry().expire_meta(), expire_at, self.hash, self.now);
        entry.set_expire_meta(meta);
        true
    }

    /// Takes the key out, if it is there; returns what its value owned.
    pub fn take(&mut self) -> Option<RemovedValue> {
        let KeyEntryState::Occupied(entry) = std::mem::replace(&mut self.state, KeyEntryState::Removed) else {
            return None;
        };
        self.expires.update(entry.entry().expire_meta(), None, self.hash, self.now);
        self.hashes.on_remove(entry.entry());
        Some(entry.remove())
    }

    /// The value that lies here was changed: the key goes if it is empty now, and its fields' deadlines are looked at.
    /// It had so many spare bytes before.
    pub(super) fn on_value_changed(&mut self, spare: usize) {
        let KeyEntryState::Occupied(entry) = &mut self.state else { return };
        entry.update_spare_bytes(spare);
        let Some(value) = entry.object_mut() else { return };
        if value.should_delete() {
            self.take();
        } else if let Value::Hash(fields) = value {
            self.hashes.schedule(fields, self.hash, self.now);
        }
    }

    /// Sees to it that the fields of a hash that belongs here expire in time.
    #[inline]
    pub(super) fn schedule_field_expiry(&mut self, value: &mut Value) {
        if let Value::Hash(fields) = value {
            self.hashes.schedule(fields, self.hash, self.now);
        }
    }
}

/// The books of a database's deadlines, apart from its entries.
struct ExpireIndex<'a> {
    wheel: &'a mut Wheel,
    volatile: &'a mut usize,
    expire_sum: &'a mut i128,
}

impl ExpireIndex<'_> {
    /// Books a change of deadline and returns the stamp that the entry must carry.
    fn update(&mut self, old: Option<ExpireMeta>, new: Option<Millis>, hash: u64, now: Millis) -> Option<ExpireMeta> {
        if let Some(meta) = old {
            *self.volatile -= 1;
            *self.expire_sum -= meta.expire_at.0 as i128;
        }
        let Some(expire_at) = new else {
            if old.is_some() {
                self.wheel.mark_stale();
            }
            return None;
        };
        *self.volatile += 1;
        *self.expire_sum += expire_at.0 as i128;
        let record = match old {
            Some(meta) if expire_at >= meta.expire_at => meta.record,
            _ => {
                if old.is_some() {
                    self.wheel.mark_stale();
                }
                self.wheel.schedule(now, hash, expire_at).0
            }
        };
        Some(ExpireMeta { expire_at, record })
    }
}
