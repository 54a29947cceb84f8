//! [`Db`]: one database, consisting of its entries and a timing wheel of their expire times.
//!
//! Every key with a TTL has one live wheel record, which fires at or before its expire time. A record holds no pointer,
//! only 40 bits of the key's hash and an id. The entry's `ExpireMeta` holds the id of its live record. Deleting a key
//! therefore leaves a stale record, which finds no key when it fires. Extending a TTL keeps the record, which fires
//! early and is rescheduled. Only shortening a TTL needs a new record. Stale records are counted, and swept once they
//! are the majority. See [`fields`] for hash field TTLs.
//!
//! Counterpart in C Redis: `redisDb`.

mod fields;
mod producers;

pub(crate) use fields::FieldExpireStep;

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use self::fields::HashWheel;
use self::producers::ProducerStreams;
use super::entries::{Entries, EntryMut};
use super::entry::{EntryRef, ExpireMeta, NewValue, RemovedValue};
use crate::ds::table::BucketDraws;
use crate::ds::wheel::{Fired, SlotId, Wheel};
use crate::value::Value;

/// What happens to a key's TTL when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expire {
    Keep,
    Clear,
    At(Millis),
}

pub struct Db {
    pub entries: Entries,
    wheel: Wheel,
    /// The number of keys with a TTL.
    volatile: usize,
    /// The sum of all expire times, used to compute the average TTL in INFO without sampling.
    expire_sum: i128,
    fired: Vec<Fired>,
    hashes: HashWheel,
    producer_streams: ProducerStreams,
    /// True if [`Db::set`] has stored a value that belongs in an index. If not, no scan is needed after a load.
    pub has_indexed_values: bool,
}

/// The set of keys to sample from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    All,
    /// Only keys with a TTL.
    Volatile,
}

impl KeyScope {
    #[inline]
    pub(super) fn contains(self, entry: EntryRef<'_>) -> bool {
        self == KeyScope::All || entry.expire_meta().is_some()
    }
}

/// In a database with at most this many keys in scope, every call of [`Db::sample`] visits at least one bucket.
const SMALL_DB_KEYS: usize = 256;
/// [`Db::sample`] visits at most this many buckets for each key that it is asked for.
const MAX_BUCKETS_PER_SAMPLE: usize = 10;
/// The maximum number of timing wheel records drawn at random to find a live one, that is, one that still belongs to a
/// key. After [`Db::prepare_sampling`], at least one in 17 is live.
const RANDOM_DRAWS: usize = 512;
/// Random sampling of keys tolerates this many stale timing wheel records, plus two for each live record.
const SAMPLING_STALE: usize = 14;
/// A timing wheel with at most this many stale records is not worth sweeping to remove them.
const STALE_FLOOR: usize = 4096;

impl Db {
    pub fn new(seed: HashSeed) -> Db {
        Db::with_entries(Entries::new(seed))
    }

    fn with_entries(entries: Entries) -> Db {
        Db {
            entries,
            wheel: Wheel::new(),
            volatile: 0,
            expire_sum: 0,
            fired: Vec::new(),
            hashes: HashWheel::default(),
            producer_streams: ProducerStreams::default(),
            has_indexed_values: false,
        }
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

    /// Returns the mean TTL of the keys that have one, in ms, or 0 if there are none.
    pub fn average_ttl(&self, now: Millis) -> i64 {
        match self.volatile {
            0 => 0,
            n => ((self.expire_sum / n as i128) as i64).saturating_sub(now.0).max(0),
        }
    }

    /// Returns how long the oldest expired key has been waiting for deletion, in ms.
    pub fn expire_lag(&self, now: Millis) -> i64 {
        // Active expiry does not wake up for a wheel that has only stale records.
        if self.volatile == 0 { 0 } else { self.wheel.lag(now) }
    }

    /// Returns true if the timing wheels for key expiry and hash field expiry are both empty, even of stale records.
    pub(crate) fn wheel_is_empty(&self) -> bool {
        self.wheel.is_empty() && self.hashes.is_empty()
    }

    /// Returns true if cron must visit this database, for resizing, value compression or the records of stream
    /// producers.
    pub(super) fn has_periodic_work(&self) -> bool {
        self.entries.has_periodic_work() || !self.producer_streams.is_empty()
    }

    /// Returns the number of hashes with field TTLs.
    pub fn expiring_hashes(&self) -> usize {
        self.hashes.hashes()
    }

    pub fn wheel_bytes(&self) -> usize {
        self.wheel.memory_usage() + self.hashes.memory_usage()
    }

    /// Returns an empty database with the same hash seed, cluster setting and compression mode.
    pub fn empty_like(&self) -> Db {
        Db::with_entries(self.entries.empty_like())
    }

    /// Replaces this database with an empty one and returns the old contents, so that the caller can choose where to
    /// free them.
    pub(crate) fn take(&mut self) -> Db {
        let fresh = self.empty_like();
        std::mem::replace(self, fresh)
    }

    /// Sets the value of a key. Returns the old value's heap allocations if the key existed.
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

    /// Like [`Db::put`], but takes the key's hash and reports what was replaced. `access` maps the key's old LRU/LFU
    /// bits to the new ones.
    #[inline(always)]
    pub fn set(
        &mut self,
        hash: u64,
        key: &[u8],
        mut value: NewValue<'_>,
        expire: Expire,
        access: impl FnOnce(Option<u32>) -> u32,
        now: Millis,
    ) -> Replaced {
        if value.is_indexed() {
            self.has_indexed_values = true;
        }
        let Db { entries, wheel, volatile, expire_sum, hashes, producer_streams, .. } = self;
        hashes.adopt(&mut value, hash, now);
        producer_streams.adopt(&value, hash);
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

    /// Sets or clears the expire time of a key. Returns false if the key does not exist.
    pub(crate) fn set_expire(&mut self, key: &[u8], expire_at: Option<Millis>, now: Millis) -> bool {
        let (mut key_entry, _) = self.key_entry(self.entries.hash(key), key, Millis(i64::MIN), now);
        key_entry.set_expire(expire_at)
    }

    /// Removes a key, whether or not it has expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<RemovedValue> {
        let (mut key_entry, expired) = self.key_entry(self.entries.hash(key), key, Millis(i64::MIN), Millis(0));
        expired.or_else(|| key_entry.take())
    }

    /// Looks up `key`, whose hash is `hash`. If the key has expired at `now`, removes it and returns the removed value.
    #[inline(always)]
    pub(crate) fn lookup(&mut self, hash: u64, key: &[u8], now: Millis) -> LookupResult<'_> {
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

    /// Returns the occupied or vacant entry for `key`, whose hash is `hash`. A key that has expired at `cutoff` is
    /// removed first, and its value is returned too. Pass `now` as `cutoff`, or pass the minimum time so that no key
    /// counts as expired.
    // Inlined so that the large `KeyEntry` is constructed in the caller's frame.
    #[inline(always)]
    pub(crate) fn key_entry(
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

    /// Deletes expired keys, doing at most `budget` steps of work. Calls `expired` with each key before its removal,
    /// and then with the removed value. Returns true if more expired keys may remain.
    pub(crate) fn expire_some(&mut self, now: Millis, budget: usize, mut expired: impl FnMut(ExpireStep<'_>)) -> bool {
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
        let meta = entry.entry().expire_meta().expect("an entry found by its wheel record has a TTL");
        if meta.expire_at > now || entry.is_hidden() {
            let due = if meta.expire_at > now { meta.expire_at } else { now.plus(HIDDEN_RETRY_MS) };
            let record = wheel.schedule(now, fired.hash40, due).0;
            entry.set_expire_meta(Some(ExpireMeta { record, ..meta }));
            return;
        }
        expired(ExpireStep::Key(entry.entry()));
        *volatile -= 1;
        *expire_sum -= meta.expire_at.0 as i128;
        hashes.on_remove(entry.entry());
        expired(ExpireStep::Value(entry.remove()));
    }

    /// Removes stale records from the expiry timing wheels while they outnumber the live ones, doing about `budget`
    /// steps of work. Returns true if stale records are still the majority.
    pub(crate) fn sweep(&mut self, budget: usize) -> bool {
        let Db { entries, wheel, hashes, .. } = self;
        let keys = sweep(wheel, budget, |hash40, id| entries.by_record(hash40, id.0).is_some());
        hashes.sweep(budget, entries) || keys
    }

    /// Removes stale records from the expiry timing wheel until a random record is likely enough to belong to a key.
    /// Keys with a TTL can then be sampled through the wheel. Each stale record is removed once, so the amortized cost
    /// is constant.
    pub(crate) fn prepare_sampling(&mut self) {
        let Db { entries, wheel, volatile, .. } = self;
        // Background cleanup of the timing wheel starts at one stale record per live record. The threshold here is
        // twice that, so that a large wheel is normally cleaned in the background first.
        while *volatile > 0 && wheel.stale() > 2 * *volatile + SAMPLING_STALE {
            wheel.compact(STALE_FLOOR, |hash40, id| entries.by_record(hash40, id.0).is_some());
        }
    }

    /// Returns the number of keys in `scope`.
    pub(crate) fn count(&self, scope: KeyScope) -> usize {
        match scope {
            KeyScope::All => self.len(),
            KeyScope::Volatile => self.volatile,
        }
    }

    /// Visits about `n` random entries in `scope`, but not more than there are. Each entry is equally likely. If few
    /// keys have a TTL, volatile keys are drawn from the timing wheel, so that no time is spent on the others.
    pub(crate) fn sample(
        &self,
        scope: KeyScope,
        n: usize,
        draws: &mut BucketDraws,
        rng: &mut Rng,
        mut visit: impl FnMut(EntryRef<'_>),
    ) {
        let count = self.count(scope);
        if count * 2 <= self.len() {
            return (0..n.min(count)).filter_map(|_| self.random(scope, rng)).for_each(visit);
        }
        // `maxmemory-samples` may be far above the number of keys, which must then limit the work.
        let (n, table_buckets) = (n.min(count), self.entries.table().bucket_count());
        if n == count && table_buckets <= n * MAX_BUCKETS_PER_SAMPLE {
            return self.entries.iter().filter(|entry| scope.contains(*entry)).for_each(visit);
        }
        // Whole buckets are the cheapest unbiased sample. A bucket often holds more than `n` keys, so the number of
        // buckets is rounded at random and may be 0. In a small database it is rounded up, which keeps the order of
        // eviction close to exact. A table that is sparse because resizing is paused yields fewer keys.
        let rounding = if count <= SMALL_DB_KEYS { count - 1 } else { rng.index(count) };
        let buckets = (n * table_buckets + rounding) / count;
        for _ in 0..buckets.min(n * MAX_BUCKETS_PER_SAMPLE) {
            self.entries.sample_bucket(draws, rng, |entry| {
                if scope.contains(entry) {
                    visit(entry);
                }
            });
        }
    }

    /// Returns an approximately uniformly chosen entry in `scope`.
    pub(crate) fn random(&self, scope: KeyScope, rng: &mut Rng) -> Option<EntryRef<'_>> {
        if scope == KeyScope::All || self.volatile == self.len() {
            return self.entries.random(|| rng.next_u64());
        }
        (0..RANDOM_DRAWS).find_map(|_| self.entries.find_volatile(self.wheel.random(rng)?))
    }

    /// Returns a lower bound on the time at which the next key or hash field expires.
    pub(crate) fn next_expire_time(&self, now: Millis) -> Option<Millis> {
        let keys = if self.volatile > 0 { self.wheel.next_due(now) } else { None };
        let fields = if self.hashes.is_empty() { None } else { self.hashes.next_due(now) };
        keys.into_iter().chain(fields).min()
    }
}

/// Removes some stale records from one timing wheel (for keys or for hash fields), as one step of [`Db::sweep`].
fn sweep(wheel: &mut Wheel, budget: usize, is_live: impl FnMut(u64, SlotId) -> bool) -> bool {
    let is_due = |wheel: &Wheel| wheel.stale() > STALE_FLOOR && wheel.stale() * 2 > wheel.len();
    if is_due(wheel) {
        wheel.compact(budget, is_live);
    }
    is_due(wheel)
}

/// A collection that shrinks to this size moves back into its entry. The size is one size class below the limit for
/// inline values, so that a capped collection does not move out and back for each element.
const REINLINED_BYTES: usize = 448;
const PREFETCH: usize = 16;
/// Active expiry leaves a hidden key to the node that serves its slot, and examines the key again after this time.
const HIDDEN_RETRY_MS: i64 = 1000;

/// What the callback of active expiry receives for an expired key: first the key's name, then its removed value.
pub(crate) enum ExpireStep<'a> {
    Key(EntryRef<'a>),
    Value(RemovedValue),
}

/// What a write replaced, with the old value's heap allocations.
pub enum Replaced {
    Nothing,
    Live(RemovedValue),
    /// A key that had logically expired but was still in the table.
    Expired(RemovedValue),
}

/// The result of a key lookup.
pub(crate) enum LookupResult<'a> {
    Absent,
    Present(EntryMut<'a>),
    /// The key had expired and was deleted. Holds the removed value.
    Expired(RemovedValue),
}

/// A view of one key, which may or may not exist, with mutable access to the database's expiry bookkeeping. Similar to
/// `hash_map::Entry`.
pub(crate) struct KeyEntry<'a> {
    pub(super) state: KeyEntryState<'a>,
    expires: ExpireIndex<'a>,
    hashes: &'a mut HashWheel,
    hash: u64,
    now: Millis,
}

/// The state of a `KeyEntry`.
pub(super) enum KeyEntryState<'a> {
    Occupied(EntryMut<'a>),
    Vacant(&'a mut Entries),
    /// The key was removed through this entry, which must not be written to again.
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

    /// Writes back a modified copy of the key's value, or inserts the key. An existing key keeps its TTL and LRU/LFU
    /// bits. For a hash, the caller must have called `schedule_field_expiry` first.
    pub(super) fn set(&mut self, key: &[u8], access: u32, value: NewValue<'_>) {
        match &mut self.state {
            KeyEntryState::Occupied(entry) => {
                let (meta, access) = (entry.entry().expire_meta(), entry.entry().access());
                entry.replace(meta, access, value);
            }
            KeyEntryState::Vacant(entries) => entries.insert(self.hash, key, None, access, value),
            KeyEntryState::Removed => unreachable!("a removed key entry is never written to"),
        }
    }

    /// Sets or clears the key's expire time. Returns false if the key does not exist.
    pub fn set_expire(&mut self, expire_at: Option<Millis>) -> bool {
        let KeyEntryState::Occupied(entry) = &mut self.state else { return false };
        let meta = self.expires.update(entry.entry().expire_meta(), expire_at, self.hash, self.now);
        entry.set_expire_meta(meta);
        true
    }

    /// Removes the key if it exists, and returns the removed value.
    pub fn take(&mut self) -> Option<RemovedValue> {
        let KeyEntryState::Occupied(entry) = std::mem::replace(&mut self.state, KeyEntryState::Removed) else {
            return None;
        };
        self.expires.update(entry.entry().expire_meta(), None, self.hash, self.now);
        self.hashes.on_remove(entry.entry());
        Some(entry.remove())
    }

    /// Finishes an in-place modification of the value: deletes the key if the value is empty, and otherwise schedules
    /// the expiry of hash fields. `spare` is the number of allocated but unused bytes that the value had before the
    /// modification.
    pub(super) fn on_value_changed(&mut self, spare: usize) {
        let KeyEntryState::Occupied(entry) = &mut self.state else { return };
        entry.update_spare_bytes(spare);
        let Some(value) = entry.object_mut() else { return };
        if value.should_delete() {
            self.take();
            return;
        }
        if let Value::Hash(fields) = value {
            self.hashes.schedule(fields, self.hash, self.now);
        }
        if value.shrink() && value.as_inline().is_some_and(|(_, bytes)| bytes.len() <= REINLINED_BYTES) {
            // Storing the value again moves it into the entry.
            let value = NewValue::Object(Box::new(value.clone()));
            entry.replace(entry.entry().expire_meta(), entry.entry().access(), value);
        }
    }

    /// Schedules active expiry for the fields of `value`, if it is a hash.
    #[inline]
    pub(super) fn schedule_field_expiry(&mut self, value: &mut Value) {
        if let Value::Hash(fields) = value {
            self.hashes.schedule(fields, self.hash, self.now);
        }
    }
}

/// A database's key expiry bookkeeping, borrowed separately from its entries.
struct ExpireIndex<'a> {
    wheel: &'a mut Wheel,
    volatile: &'a mut usize,
    expire_sum: &'a mut i128,
}

impl ExpireIndex<'_> {
    /// Records a change of a key's expire time. Returns the `ExpireMeta` to store in the entry.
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
