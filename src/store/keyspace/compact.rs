//! [`Compaction`]: active defragmentation, which releases memory after many deletions.
//!
//! A pass scans one database in small steps and moves entries and collection members out of sparse pages. This module
//! decides which database needs a pass and when the pass ends; [`crate::ds::blocks`] chooses where a block moves. A
//! *slab pass* does the same in all databases for the blocks of the global allocator, by allocating them again.
//!
//! Invariants: compaction is invisible to clients. After an ineffective pass, a database is skipped until its unused
//! memory grows.
//!
//! Counterpart in C Redis: `defrag.c`.

use super::Keyspace;
use crate::ds::arena::DefragContext;
use crate::ds::blocks::EvacuationBoundary;

/// The thresholds for starting a defragmentation pass over a database. The database must have at least `idle_bytes` of
/// unused arena memory, and that must be at least `percent` percent of the memory in use.
#[derive(Clone, Copy, Debug)]
pub struct CompactionThreshold {
    pub idle_bytes: usize,
    pub percent: usize,
}

#[derive(Default)]
pub struct Compaction {
    pass: Option<Pass>,
    slab_pass: Option<SlabPass>,
    /// For each database, the unused bytes that remained after a defragmentation pass that freed little memory, or 0.
    unreclaimed: Vec<usize>,
    pub moves: DefragContext,
}

struct Pass {
    db: usize,
    cursor: u64,
    /// The first arena chunk that the second scan of the database empties. `NONE` during the first scan, which only
    /// moves entries from sparse pages into fuller ones.
    boundary: EvacuationBoundary,
    /// `idle` is the number of unused bytes at the start of this defragmentation pass, `least` the minimum since then,
    /// and `freed` the number of bytes released.
    idle: usize,
    least: usize,
    freed: usize,
    /// A large collection is defragmented too if its unused memory reaches this percentage.
    percent: usize,
}

struct SlabPass {
    db: usize,
    /// The SCAN cursor of the next bucket, or `None` after the last one.
    cursor: Option<u64>,
    /// The keys of the last bucket whose collections remain to be moved, each with its cursor for `Value::reallocate`.
    collections: Vec<(Box<[u8]>, u128)>,
}

impl Compaction {
    /// Starts a slab pass that moves blocks of up to `largest_block` bytes.
    pub fn begin_slab_pass(&mut self, largest_block: usize) {
        self.moves.largest_slab_block = largest_block;
        self.slab_pass = Some(SlabPass { db: 0, cursor: Some(0), collections: Vec::new() });
    }

    pub fn is_in_slab_pass(&self) -> bool {
        self.slab_pass.is_some()
    }

    pub fn is_running(&self) -> bool {
        self.pass.is_some() || self.slab_pass.is_some()
    }
}

impl Keyspace {
    /// Starts a defragmentation pass on the first database that exceeds the thresholds, unless a pass is already
    /// running.
    pub fn begin_compacting(&mut self, threshold: CompactionThreshold) {
        let Compaction { pass, unreclaimed, .. } = &mut self.compaction;
        unreclaimed.resize(self.dbs.len(), 0);
        for (db, unreclaimed) in unreclaimed.iter_mut().enumerate() {
            let (idle, used) = (self.dbs.spare_bytes_of(db), || self.dbs[db].entries.small_bytes());
            *unreclaimed = idle.min(*unreclaimed);
            let is_new = idle > *unreclaimed + *unreclaimed / 4;
            if pass.is_none() && is_new && idle >= threshold.idle_bytes && idle * 100 >= used() * threshold.percent {
                *pass = Some(Pass {
                    db,
                    cursor: 0,
                    boundary: EvacuationBoundary::NONE,
                    idle,
                    least: idle,
                    freed: 0,
                    percent: threshold.percent,
                });
            }
        }
    }

    /// Runs one step of defragmentation. It processes one bucket, either of a large collection at the scan cursor or of
    /// the database's main table.
    pub fn compact_step(&mut self) {
        if self.compaction.slab_pass.is_some() {
            return self.slab_pass_step();
        }
        let Compaction { pass, unreclaimed, moves, .. } = &mut self.compaction;
        let Some(Pass { db, cursor, boundary, idle, least, freed, percent }) = pass else { return };
        let entries = &mut self.dbs[*db].entries;
        let before = entries.spare_bytes();
        let next =
            (!entries.compact_value(*cursor, *percent, moves)).then(|| entries.compact(*cursor, boundary, moves));
        *least = before.min(*least);
        *freed += before.saturating_sub(entries.spare_bytes());
        *cursor = next.unwrap_or(*cursor);
        if next == Some(0) && *boundary == EvacuationBoundary::NONE {
            *boundary = entries.evacuation_boundary();
        } else if next == Some(0) {
            // If this defragmentation pass freed less than a quarter of the unused memory, record the rest as
            // unreclaimable. Leave out memory that became unused during the pass, which may just have been missed.
            unreclaimed[*db] = if *freed < *idle / 4 { (*idle - *freed).min(*least) } else { 0 };
            *pass = None;
        }
    }

    fn slab_pass_step(&mut self) {
        let Compaction { slab_pass: Some(pass), moves, .. } = &mut self.compaction else { return };
        if pass.db >= self.dbs.len() {
            self.compaction.slab_pass = None;
            return;
        }
        let entries = &mut self.dbs[pass.db].entries;
        if let Some((key, cursor)) = pass.collections.last_mut() {
            *cursor = entries.reallocate_collection(key, *cursor, moves);
            if *cursor == 0 {
                pass.collections.pop();
            }
        } else if let Some(cursor) = pass.cursor.filter(|_| entries.needs_walk()) {
            let next = entries.reallocate_bucket(cursor, moves, |key| pass.collections.push((key.into(), 0)));
            pass.cursor = Some(next).filter(|next| *next != 0);
        } else {
            (pass.db, pass.cursor) = (pass.db + 1, Some(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;
    use redstart_base::millis::Millis;
    use redstart_base::rng::Rng;

    use super::*;
    use crate::keyspace::{Expire, NewValue, ValueGuard};
    use crate::value::{Limits, Set, Typed};

    const THRESHOLD: CompactionThreshold = CompactionThreshold { idle_bytes: 1 << 20, percent: 25 };

    /// Runs defragmentation passes until none is needed. Returns the number of passes.
    fn compact(ks: &mut Keyspace) -> usize {
        for passes in 0..20 {
            ks.begin_compacting(THRESHOLD);
            if !ks.compaction.is_running() {
                return passes;
            }
            while ks.compaction.is_running() {
                ks.compact_step();
            }
        }
        panic!("compaction does not terminate");
    }

    #[test]
    fn compaction_reclaims_memory_when_entry_sizes_change() {
        let (mut ks, now) = (Keyspace::new(1, 9), Millis(1_000));
        let put = |ks: &mut Keyspace, n: u32, len: usize| {
            ks.dbs[0].put(&n.to_le_bytes(), NewValue::Bytes(&vec![b'v'; len]), Expire::Clear, 0, now);
        };
        (0..100_000).for_each(|n| put(&mut ks, n, 150));
        for n in 0..60_000 {
            ks.dbs[0].remove(&(n * 7919 % 100_000u32).to_le_bytes());
            if n % 2 == 0 {
                put(&mut ks, 100_000 + n, 300);
            }
        }
        compact(&mut ks);
        let entries = &ks.dbs[0].entries;
        let (idle, used) = (entries.spare_bytes(), entries.small_bytes());
        assert!(idle < used / 5, "{idle} bytes unused, {used} used");
    }

    #[test]
    #[ignore = "slow"]
    fn compaction_reclaims_members_removed_during_a_pass() {
        let limits = Limits::new(HashSeed::new(1));
        let members: Vec<String> = (0..40_000).map(|n| format!("{n:0200}")).collect();
        let member = |n: usize| members[n].as_bytes();
        for steps in [0, 300, 500, 600, 700, 900, 1100, 3000, 7000, 9000, 20_000] {
            let (mut ks, mut set, mut scratch) = (Keyspace::new(1, 9), Set::default(), Vec::new());
            (0..40_000).for_each(|n| _ = set.insert(member(n), &limits));
            ks.dbs[0].put(b"k", NewValue::Object(Box::new(set.into_value())), Expire::Clear, 0, Millis(0));
            let mut keep = |ks: &mut Keyspace, kept: fn(usize) -> bool| {
                let hash = ks.dbs[0].entries.hash(b"k");
                let (key_entry, _) = ks.dbs[0].key_entry(hash, b"k", Millis(0), Millis(0));
                let mut set = ValueGuard::<Set>::existing(key_entry, b"k", &mut scratch).unwrap();
                (0..40_000)
                    .for_each(|n| _ = if kept(n) { set.insert(member(n), &limits) } else { set.remove(member(n)) });
            };
            // The set is modified during a defragmentation pass. In case 1 it ends with fewer members than it had when
            // the pass started. In case 2 it is refilled and ends with the same number.
            for (first, refilled) in [((|n| n % 10 < 7) as fn(usize) -> bool, false), (|n| n % 20 == 7, true)] {
                keep(&mut ks, |_| true);
                keep(&mut ks, first);
                ks.begin_compacting(THRESHOLD);
                assert!(ks.compaction.is_running());
                (0..steps).for_each(|_| ks.compact_step());
                if refilled {
                    keep(&mut ks, |_| true);
                    (0..steps % 7).for_each(|_| ks.compact_step());
                }
                keep(&mut ks, |n| n % 20 == 0);
                compact(&mut ks);
                assert!(ks.spare_bytes() < THRESHOLD.idle_bytes, "{} after {steps} steps", ks.spare_bytes());
            }
            ks.dbs[0].remove(b"k");
            assert!(ks.spare_bytes() < 100_000);
        }
    }

    #[test]
    fn compaction_runs_again_after_a_pass_on_a_refilled_database() {
        let mut ks = Keyspace::new(1, 9);
        let put = |ks: &mut Keyspace| {
            for n in 0..50_000u32 {
                ks.dbs[0].put(&n.to_le_bytes(), NewValue::Bytes(&[b'v'; 150]), Expire::Clear, 0, Millis(0));
            }
        };
        let thin_out = |ks: &mut Keyspace| {
            (0..50_000u32).filter(|n| n % 10 != 0).for_each(|n| drop(ks.dbs[0].remove(&n.to_le_bytes())));
        };
        put(&mut ks);
        thin_out(&mut ks);
        ks.begin_compacting(THRESHOLD);
        assert!(ks.compaction.is_running());
        put(&mut ks);
        while ks.compaction.is_running() {
            ks.compact_step();
        }
        thin_out(&mut ks);
        compact(&mut ks);
        assert!(ks.spare_bytes() < THRESHOLD.idle_bytes, "{}", ks.spare_bytes());
    }

    fn value(n: u32) -> Vec<u8> {
        n.to_string().repeat(1 + n as usize % 60).into_bytes()
    }

    #[test]
    #[ignore = "slow"]
    fn compaction_releases_memory_and_preserves_remaining_keys() {
        let (mut ks, mut rng, now) = (Keyspace::new(16, 9), Rng::new(4), Millis(1_000));
        let mut kept = Vec::new();
        for n in 0..120_000u32 {
            let expire = if n % 3 == 0 { Expire::At(Millis(5_000 + i64::from(n))) } else { Expire::Clear };
            ks.dbs[2].put(&n.to_le_bytes(), NewValue::Bytes(&value(n)), expire, n & 0xffff, now);
        }
        let full = ks.dbs[2].entries.held_bytes();
        assert_eq!(compact(&mut ks), 0, "full pages need no compaction");
        for n in 0..120_000u32 {
            match rng.next_u64() % 10 {
                0 => kept.push(n),
                _ => drop(ks.dbs[2].remove(&n.to_le_bytes())),
            }
        }
        let sparse = ks.dbs[2].entries.held_bytes();
        assert!(sparse > full / 2, "{sparse} of {full} before");
        let passes = compact(&mut ks);
        let compacted = ks.dbs[2].entries.held_bytes();
        assert!(passes > 0 && compacted < full / 6, "{compacted} of {full} after {passes} passes");
        for n in kept {
            let entries = &ks.dbs[2].entries;
            let entry = entries.get(entries.hash(&n.to_le_bytes()), &n.to_le_bytes()).expect("it was kept");
            let expire_at = (n % 3 == 0).then(|| Millis(5_000 + i64::from(n)));
            assert_eq!((entry.expires_at(), entry.access()), (expire_at, n & 0xffff));
            let mut actual = Vec::new();
            match entry.view(&mut crate::keyspace::ValueBuf::new()) {
                crate::keyspace::View::Int(number) => redstart_base::num::write_i64(&mut actual, number),
                crate::keyspace::View::Str(bytes) => actual.extend_from_slice(bytes),
                crate::keyspace::View::Object(_) => panic!("a string was put there"),
            }
            assert_eq!(actual, value(n));
        }
    }
}
