//! [`Compaction`]: entries and members leave sparse pages, so that memory goes back after many went.
//!
//! *Duty:* a pass through the entries of one database, in small steps: which database is worth one, and when that is over.
//! *Does not know:* time, children, how a better place is found ([`crate::ds::blocks`]). *Invariants:* nothing that anybody
//! can see changes; a database that a pass has not helped is left alone until more of it is idle. *Counterpart in C Redis:*
//! `defrag.c`.

use super::Keyspace;
use crate::ds::arena::Moves;
use crate::ds::blocks::Border;

/// When a database is worth a pass: its pages have so many bytes without use, and this share of what is in use, in
/// hundredths.
#[derive(Clone, Copy, Debug)]
pub struct Worth {
    pub idle_bytes: usize,
    pub percent: usize,
}

#[derive(Default)]
pub struct Compaction {
    pass: Option<Pass>,
    /// By database: idle bytes that a pass has left, if it was of little use.
    left: Vec<usize>,
    pub moves: Moves,
}

struct Pass {
    db: usize,
    cursor: u64,
    /// None the first time through, which fills pages; then where the chunks begin that are emptied.
    border: Border,
    /// Idle bytes when it began, the fewest since, and how many it has given back.
    idle: usize,
    least: usize,
    freed: usize,
    /// The share from which on a large collection is worth it too.
    percent: usize,
}

impl Compaction {
    pub fn is_running(&self) -> bool {
        self.pass.is_some()
    }
}

impl Keyspace {
    /// Looks for a database that is worth a pass, if there is none under way.
    pub fn begin_compacting(&mut self, worth: Worth) {
        let Compaction { pass, left, .. } = &mut self.compaction;
        left.resize(self.dbs.len(), 0);
        for (db, left) in left.iter_mut().enumerate() {
            let entries = &self.dbs[db].entries;
            let (idle, used) = (entries.spare_bytes(), entries.small_bytes());
            *left = idle.min(*left);
            let is_new = idle > *left + *left / 4;
            if pass.is_none() && is_new && idle >= worth.idle_bytes && idle * 100 >= used * worth.percent {
                *pass = Some(Pass {
                    db,
                    cursor: 0,
                    border: Border::NONE,
                    idle,
                    least: idle,
                    freed: 0,
                    percent: worth.percent,
                });
            }
        }
    }

    /// One more bucket: of a large collection that the pass has come to, or of the entries.
    pub fn go_on_compacting(&mut self) {
        let Compaction { pass, left, moves } = &mut self.compaction;
        let Some(Pass { db, cursor, border, idle, least, freed, percent }) = pass else { return };
        let entries = &mut self.dbs[*db].entries;
        let before = entries.spare_bytes();
        let next = (!entries.compact_value(*cursor, *percent, moves)).then(|| entries.compact(*cursor, border, moves));
        *least = before.min(*least);
        *freed += before.saturating_sub(entries.spare_bytes());
        *cursor = next.unwrap_or(*cursor);
        if next == Some(0) && *border == Border::NONE {
            *border = entries.border();
        } else if next == Some(0) {
            // Room that has fallen idle meanwhile has not had its chance.
            left[*db] = if *freed < *idle / 4 { (*idle - *freed).min(*least) } else { 0 };
            *pass = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::HashSeed;
    use crate::base::millis::Millis;
    use crate::base::rng::Rng;
    use crate::keyspace::{Expire, New, Typing};
    use crate::value::{Limits, Set, Typed};

    const WORTH: Worth = Worth { idle_bytes: 1 << 20, percent: 25 };

    /// Runs all passes that are worth it; returns how many there were.
    fn compact(ks: &mut Keyspace) -> usize {
        for passes in 0..20 {
            ks.begin_compacting(WORTH);
            if !ks.compaction.is_running() {
                return passes;
            }
            while ks.compaction.is_running() {
                ks.go_on_compacting();
            }
        }
        panic!("passes come to an end");
    }

    #[test]
    fn two_sizes_that_take_turns_leave_no_room_idle() {
        let (mut ks, now) = (Keyspace::new(1, 9), Millis(1_000));
        let put = |ks: &mut Keyspace, n: u32, len: usize| {
            ks.dbs[0].put(&n.to_le_bytes(), New::Bytes(&vec![b'v'; len]), Expire::Clear, 0, now);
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
        assert!(idle < used / 5, "{idle} idle beside {used}");
    }

    #[test]
    fn members_that_go_at_any_point_of_a_pass_leave_no_room_idle() {
        let limits = Limits::new(HashSeed::new(1));
        let member = |n: usize| format!("{n:0200}").into_bytes();
        for steps in [0, 300, 500, 600, 700, 900, 1100, 3000, 7000, 9000, 20_000] {
            let (mut ks, mut set, mut scratch) = (Keyspace::new(1, 9), Set::default(), Vec::new());
            (0..40_000).for_each(|n| _ = set.insert(&member(n), &limits));
            ks.dbs[0].put(b"k", New::Object(Box::new(set.into_value())), Expire::Clear, 0, Millis(0));
            let mut keep = |ks: &mut Keyspace, kept: fn(usize) -> bool| {
                let hash = ks.dbs[0].entries.hash(b"k");
                let (place, _) = ks.dbs[0].place(hash, b"k", Millis(0), Millis(0));
                let mut set = Typing::<Set>::there(place, b"k", &mut scratch).unwrap();
                (0..40_000)
                    .for_each(|n| _ = if kept(n) { set.insert(&member(n), &limits) } else { set.remove(&member(n)) });
            };
            // Once fewer are left in the end than the pass began with; once as many, after all had come back.
            for (first, refilled) in [((|n| n % 10 < 7) as fn(usize) -> bool, false), (|n| n % 20 == 7, true)] {
                keep(&mut ks, |_| true);
                keep(&mut ks, first);
                ks.begin_compacting(WORTH);
                assert!(ks.compaction.is_running());
                (0..steps).for_each(|_| ks.go_on_compacting());
                if refilled {
                    keep(&mut ks, |_| true);
                    (0..steps % 7).for_each(|_| ks.go_on_compacting());
                }
                keep(&mut ks, |n| n % 20 == 0);
                compact(&mut ks);
                assert!(ks.spare_bytes() < WORTH.idle_bytes, "{} after {steps} steps", ks.spare_bytes());
            }
            ks.dbs[0].remove(b"k");
            assert!(ks.spare_bytes() < 100_000);
        }
    }

    #[test]
    fn a_pass_that_found_all_room_taken_again_does_not_prevent_the_next() {
        let mut ks = Keyspace::new(1, 9);
        let put = |ks: &mut Keyspace| {
            for n in 0..50_000u32 {
                ks.dbs[0].put(&n.to_le_bytes(), New::Bytes(&[b'v'; 150]), Expire::Clear, 0, Millis(0));
            }
        };
        let thin_out = |ks: &mut Keyspace| {
            (0..50_000u32).filter(|n| n % 10 != 0).for_each(|n| drop(ks.dbs[0].remove(&n.to_le_bytes())));
        };
        put(&mut ks);
        thin_out(&mut ks);
        ks.begin_compacting(WORTH);
        assert!(ks.compaction.is_running());
        put(&mut ks);
        while ks.compaction.is_running() {
            ks.go_on_compacting();
        }
        thin_out(&mut ks);
        compact(&mut ks);
        assert!(ks.spare_bytes() < WORTH.idle_bytes, "{}", ks.spare_bytes());
    }

    fn value(n: u32) -> Vec<u8> {
        n.to_string().repeat(1 + n as usize % 60).into_bytes()
    }

    #[test]
    fn what_was_deleted_goes_back_and_all_else_stays_as_it_is() {
        let (mut ks, mut rng, now) = (Keyspace::new(16, 9), Rng::new(4), Millis(1_000));
        let mut kept = Vec::new();
        for n in 0..120_000u32 {
            let expire = if n % 3 == 0 { Expire::At(Millis(5_000 + i64::from(n))) } else { Expire::Clear };
            ks.dbs[2].put(&n.to_le_bytes(), New::Bytes(&value(n)), expire, n & 0xffff, now);
        }
        let full = ks.dbs[2].entries.held_bytes();
        assert_eq!(compact(&mut ks), 0, "full pages stay");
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
            let deadline = (n % 3 == 0).then(|| Millis(5_000 + i64::from(n)));
            assert_eq!((entry.expires_at(), entry.access()), (deadline, n & 0xffff));
            let mut text = Vec::new();
            match entry.view() {
                crate::keyspace::View::Int(number) => crate::base::num::write_i64(&mut text, number),
                crate::keyspace::View::Str(bytes) => text.extend_from_slice(bytes),
                crate::keyspace::View::Object(_) => panic!("a string was put there"),
            }
            assert_eq!(text, value(n));
        }
    }
}
