//! Eviction: chooses the next key to evict under a `maxmemory-policy`.
//!
//! As in Redis 7.0, [`Eviction::victim`] samples a few random keys and keeps the best candidates in a pool between
//! calls, which approximates the exact order. The caller (`server::keys::evict`) checks the memory limit and deletes
//! the key.
//!
//! The LFU policies add two ideas from the literature. As in S3-FIFO, a new key is on probation until its value is
//! read or modified, and keys on probation are evicted quickly. As in ARC, the share of keys on probation adapts to the
//! workload, using a record of recent evictions ([`History`]). Neither needs a queue: a key's [`Segment`] is one bit in
//! its entry, each segment has its own pool, and the samples estimate the sizes of the segments.
//!
//! Invariants: a pool holds hashes of keys, not entries. A candidate may have been deleted, accessed or changed since it
//! was sampled, so it is looked up and ranked again before it is returned.
//!
//! Counterpart in C Redis: `evictionPoolPopulate` and the selection in `performEvictions`.

mod history;
mod pool;

pub(crate) use history::History;
use pool::{Candidate, Pool};
use redstart_base::rng::Rng;

use super::Keyspace;
use super::access::{AccessClock, LFU_INIT, Segment};
use super::db::{Db, KeyScope};
use super::db_list::DbList;
use super::entry::EntryRef;
use crate::call::DbId;
use crate::ds::table::BucketDraws;

/// The criterion by which keys are ranked for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// Least recently used first or, under an LRM policy, least recently modified first.
    Lru,
    /// Least frequently used first.
    Lfu,
    /// Earliest expire time first.
    Ttl,
    Random,
}

/// A `maxmemory-policy` other than `noeviction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub scope: KeyScope,
    pub rank: Rank,
}

/// If this many rounds of sampling find no candidate, a random key is evicted.
const MAX_SAMPLING_ROUNDS: usize = 32;
/// If this many rounds of sampling find no candidate in the segment that is due, the other segment supplies the victim.
const SEGMENT_ROUNDS: usize = 8;
/// The number of recent samples over which the share of keys on probation is averaged.
const SHARE_WINDOW: f64 = 1024.0;
/// A key is not evicted while the other segment has a candidate whose LFU counter is lower by at least this much. A
/// new key therefore outlasts keys whose counters have decayed to zero, and a hot key outlasts new keys.
const DECISIVE_COUNTER_GAP: u64 = LFU_INIT as u64;
/// In an LFU score, the number of bits below the counter. They hold the idle time in minutes.
const IDLE_BITS: u32 = 16;

/// The state that victim selection keeps between evictions.
#[derive(Default)]
pub struct Eviction {
    /// One pool for each [`Segment`]. Policies other than LFU treat all keys as being on probation.
    pools: [Pool; 2],
    policy: Option<Policy>,
    draws: BucketDraws,
    /// The estimated share of the evictable keys that are on probation.
    probation_share: f64,
    /// The database that the last random victim came from.
    last_db: usize,
}

impl Eviction {
    /// Chooses the next key to evict, copies its name to `key`, and returns its database. Returns `None` if no key is
    /// evictable under `policy`.
    pub fn victim(&mut self, ks: &mut Keyspace, policy: Policy, samples: usize, key: &mut Vec<u8>) -> Option<DbId> {
        if self.policy != Some(policy) {
            // Scores are not comparable across policies.
            *self = Eviction { policy: Some(policy), probation_share: 1.0, ..Eviction::default() };
        }
        let Keyspace { dbs, access, rng, eviction_history: history, .. } = ks;
        key.clear();
        if policy.rank == Rank::Random {
            return self.random_victim(dbs, policy.scope, rng, key);
        }
        if policy.scope == KeyScope::Volatile {
            dbs.prepare_sampling();
        }
        let evictable: usize = dbs.with_keys().map(|(_, db)| evictable_in(db, policy.scope)).sum();
        if evictable == 0 {
            return None;
        }
        for round in 1..=MAX_SAMPLING_ROUNDS {
            for (i, db) in dbs.with_keys().filter(|(_, db)| db.count(policy.scope) > 0) {
                let weight = db.count(policy.scope) as f64 / evictable as f64 / SHARE_WINDOW;
                db.sample(policy.scope, samples, &mut self.draws, rng, |entry| {
                    if db.entries.is_hidden(entry.key()) {
                        return;
                    }
                    let (segment, score) = rank(entry, policy.rank, access);
                    self.probation_share += weight * (f64::from(segment == Segment::Probation) - self.probation_share);
                    self.pools[segment as usize].offer(score, DbId(i as u32), || db.entries.hash(entry.key()));
                });
            }
            let is_probation_due = policy.rank != Rank::Lfu || self.probation_share >= history.probation_target();
            let due = if is_probation_due { Segment::Probation } else { Segment::Protected };
            while let Some((segment, Candidate { score, db, hash })) = self.pop(due, round >= SEGMENT_ROUNDS) {
                let entries = &dbs[db.0 as usize].entries;
                let Some(entry) = entries.with_hash(hash).filter(|entry| !entries.is_hidden(entry.key())) else {
                    continue;
                };
                let (segment_now, score_now) = rank(entry, policy.rank, access);
                if policy.scope.contains(entry) && segment_now == segment && score_now >= score {
                    if policy.rank == Rank::Lfu {
                        history.record(db, hash, segment, evictable);
                    }
                    key.extend_from_slice(entry.key());
                    return Some(db);
                }
            }
        }
        self.random_victim(dbs, policy.scope, rng, key)
    }

    /// Removes and returns the best candidate of the segment that is `due`. Takes the other segment's best candidate
    /// instead if its counter is much lower, or if `due` has no candidate and `may_fall_back` is true.
    fn pop(&mut self, due: Segment, may_fall_back: bool) -> Option<(Segment, Candidate)> {
        let best = |segment: Segment| self.pools[segment as usize].best_score().map(|score| score >> IDLE_BITS);
        let segment = match (best(due), best(due.other())) {
            (Some(own), Some(other)) if other >= own + DECISIVE_COUNTER_GAP => due.other(),
            (None, _) if may_fall_back => due.other(),
            _ => due,
        };
        Some((segment, self.pools[segment as usize].pop()?))
    }

    /// Copies the name of a random key to `key`, and returns its database. Rotates through the databases.
    fn random_victim(&mut self, dbs: &mut DbList, scope: KeyScope, rng: &mut Rng, key: &mut Vec<u8>) -> Option<DbId> {
        let next_from = |dbs: &DbList, start| {
            dbs.with_keys_from(start).find(|(_, db)| evictable_in(db, scope) > 0).map(|(index, _)| index)
        };
        for (mut start, last) in [(self.last_db + 1, usize::MAX), (0, self.last_db)] {
            while let Some(index) = next_from(dbs, start).filter(|index| *index <= last) {
                if scope == KeyScope::Volatile {
                    dbs[index].prepare_sampling();
                }
                if let Some(entry) = random_in(&dbs[index], scope, rng) {
                    key.extend_from_slice(entry.key());
                    self.last_db = index;
                    return Some(DbId(index as u32));
                }
                start = index + 1;
            }
        }
        None
    }
}

/// Returns an upper bound on the number of keys in `scope` that are not hidden.
fn evictable_in(db: &Db, scope: KeyScope) -> usize {
    db.count(scope).min(db.entries.visible_len())
}

/// Returns a random key in `scope` that is not hidden.
fn random_in<'a>(db: &'a Db, scope: KeyScope, rng: &mut Rng) -> Option<EntryRef<'a>> {
    /// Keys with a TTL count as absent if this many draws find only hidden ones. A scan would repeat for every command.
    const DRAWS: usize = 1000;
    match scope {
        // A random draw practically never fails. The scan guarantees that eviction makes progress if it does.
        _ if db.entries.hidden_len() == 0 => {
            db.random(scope, rng).or_else(|| db.entries.iter().find(|entry| scope.contains(*entry)))
        }
        KeyScope::All => db.entries.random_visible(rng),
        KeyScope::Volatile => {
            (0..DRAWS).filter_map(|_| db.random(scope, rng)).find(|entry| !db.entries.is_hidden(entry.key()))
        }
    }
}

/// Returns a key's segment and its score. Within a segment, keys with a higher score are evicted first.
#[inline]
fn rank(entry: EntryRef<'_>, rank: Rank, clock: &AccessClock) -> (Segment, u64) {
    let bits = entry.access();
    match rank {
        Rank::Lfu => {
            let score = (255 - clock.frequency(bits)) << IDLE_BITS | clock.idle_minutes(bits);
            (Segment::of(bits), score.into())
        }
        Rank::Lru => (Segment::Probation, clock.idle_seconds(bits).into()),
        Rank::Ttl => (Segment::Probation, u64::MAX - entry.expires_at().map_or(u64::MAX, |at| at.0.max(0) as u64)),
        Rank::Random => (Segment::Probation, 0),
    }
}

#[cfg(test)]
mod tests;
