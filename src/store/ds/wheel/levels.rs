//! [`Levels`]: the slots of the timing wheel.
//!
//! Records are stored by deadline in four levels of slots and a far list, and cascade to lower levels as their deadline
//! approaches. Times are unsigned and must not go backwards; the owner starts a new `Levels` if the clock is set back.
//!
//! # Levels
//! ```text
//!  level        slot width      the 24 bits of a record           range
//!  0            16 ms           low bits of the deadline          4 to 8 seconds
//!  1            4,096 ms        low bits of the deadline          17 to 35 minutes
//!  2            2^20 ms         low bits of the deadline          3 to 6 days
//!  3            2^28 ms         low bits of the deadline / 16     2 to 4 years
//!  4: far list  -               the deadline / 2^28               unlimited
//! ```
//! The slot determines the upper bits of a deadline. Slot number n of a level covers the deadlines d with
//! `d >> shift == n` and is stored at index `n mod 512`. 256 slots span one slot of the level above, so a level covers
//! two such slots: the current one, and the next one, which is cascaded ahead of time.
//!
//! # Invariants
//! * `tick` is the wheel's position in 16 ms ticks, and level 0 holds nothing earlier. It advances up to the tick of
//!   the latest `now`, or stops earlier if the budget runs out.
//! * `bound[k]` is one more than the last slot number of level k whose cascade has started. It is 1 or 2 above the
//!   current number `tick >> 8k`. A record is placed in the lowest level k with `d >> shift(k + 1) < bound[k + 1]`.
//! * Each level k > 0 therefore holds slot numbers from `bound[k] - 1` (the slot being cascaded) to below
//!   `256 * bound[k + 1]`. That is fewer than 512 numbers, so no two share an index.
//! * The position enters a slot of any level only after that slot has been cascaded completely.

use redstart_base::rng::Rng;

use super::pool::{Pool, Queue};
use super::{Fired, HASH_MASK, SlotId};

const TICK_BITS: u32 = 4;
const LEVEL_BITS: u32 = 8;
const LEVELS: usize = 4;
const FAR: usize = LEVELS;
/// The number of slots in each level of the timing wheel. Together they cover the time of two slots of the level above.
const SLOTS: usize = 2 << LEVEL_BITS;
const REMAINDER: u64 = (1 << 24) - 1;
const HASH_BITS: u32 = 40;

/// A timing wheel record in unpacked form: a key's hash and its full deadline.
#[derive(Clone, Copy)]
pub(super) struct Record {
    pub(super) deadline: u64,
    pub(super) hash40: u64,
}

impl Record {
    pub(super) fn fired(self) -> Fired {
        let tick = self.deadline >> TICK_BITS;
        Fired { hash40: self.hash40, id: SlotId((tick ^ tick >> 16 ^ tick >> 32) as u16) }
    }

    /// Packs the record into the 64 bits stored at `level`.
    fn pack(self, level: usize) -> u64 {
        let remainder = match level {
            0..=2 => self.deadline,
            3 => self.deadline >> TICK_BITS,
            _ => self.deadline >> shift(3),
        };
        (remainder & REMAINDER) << HASH_BITS | self.hash40
    }

    /// Unpacks a record stored in slot `number` of `level`.
    fn unpack(bits: u64, level: usize, number: u64) -> Record {
        let remainder = bits >> HASH_BITS;
        let low = |remainder: u64| remainder & ((1 << shift(level)) - 1);
        let deadline = match level {
            0..=2 => number << shift(level) | low(remainder),
            3 => number << shift(level) | low(remainder << TICK_BITS),
            _ => remainder << shift(3),
        };
        Record { deadline, hash40: bits & HASH_MASK }
    }

    /// Returns the record with its deadline rounded down to the precision of `level`.
    fn rounded(self, level: usize) -> Record {
        let deadline = match level {
            0..=2 => self.deadline,
            3 => self.deadline >> TICK_BITS << TICK_BITS,
            _ => (self.deadline >> shift(3)).min(REMAINDER) << shift(3),
        };
        Record { deadline, ..self }
    }
}

/// The cursor of an incremental sweep that drops stale records from the timing wheel.
#[derive(Default)]
pub(super) struct Sweep {
    level: usize,
    index: usize,
    /// The number of records in the current wheel slot that the sweep has yet to examine. `None` until the sweep enters
    /// the slot.
    left: Option<usize>,
}

#[derive(Default)]
struct Level {
    /// The wheel slots of this level, each a queue of records. Allocated on first use.
    slots: Box<[Queue]>,
    occupied: [u64; SLOTS / 64],
}

impl Level {
    fn queue(&mut self, number: u64) -> &mut Queue {
        if self.slots.is_empty() {
            self.slots = vec![Queue::EMPTY; SLOTS].into();
        }
        &mut self.slots[number as usize % SLOTS]
    }

    fn len(&self, number: u64) -> usize {
        self.slots.get(number as usize % SLOTS).map_or(0, Queue::len)
    }

    fn update_occupied(&mut self, number: u64) {
        let index = number as usize % SLOTS;
        let bit = 1 << (index % 64);
        if self.len(number) > 0 {
            self.occupied[index / 64] |= bit;
        } else {
            self.occupied[index / 64] &= !bit;
        }
    }

    /// Returns the number of the first non-empty wheel slot of this level, starting at slot number `base`.
    fn first_from(&self, base: u64) -> Option<u64> {
        let start = base as usize % SLOTS;
        let words = self.occupied.len();
        for step in 0..=words {
            let word = (start / 64 + step) % words;
            let mut bits = self.occupied[word];
            if step == 0 {
                bits &= !0 << (start % 64);
            } else if step == words {
                bits &= !(!0 << (start % 64));
            }
            if bits != 0 {
                let index = word * 64 + bits.trailing_zeros() as usize;
                return Some(base + ((index + SLOTS - start) % SLOTS) as u64);
            }
        }
        None
    }
}

/// A scan for due records in the wheel slot of the current 16 ms tick. It may span several calls of `advance`. When the
/// scan ends, the slot holds no due record.
struct Pass {
    /// The number of records at the front of the wheel slot that the scan has yet to examine.
    left: usize,
    /// A lower bound on the deadlines of the records that are queued in this wheel slot after the `left` unexamined
    /// ones.
    floor: u64,
}

pub(super) struct Levels {
    pool: Pool,
    levels: [Level; LEVELS],
    far: Queue,
    /// The number of records in `far` (deadlines beyond the top level) that the current cascade has yet to examine. It
    /// moves the records of slot number `bound[FAR] - 1` down into the levels.
    far_left: usize,
    len: usize,
    tick: u64,
    /// A lower bound on the deadlines in the wheel slot of the current 16 ms tick.
    floor: u64,
    /// The unfinished scan for due records in the current tick's slot. It is kept across calls of `advance`, so that a
    /// small budget is not spent on the same records repeatedly.
    pass: Option<Pass>,
    /// For each level, the number of the first slot whose records have not begun to cascade (move) to lower levels.
    /// Index 0 is unused.
    bound: [u64; LEVELS + 1],
}

impl Default for Levels {
    fn default() -> Levels {
        Levels {
            pool: Pool::default(),
            levels: Default::default(),
            far: Queue::EMPTY,
            far_left: 0,
            len: 0,
            tick: 0,
            floor: 0,
            pass: None,
            bound: [1; LEVELS + 1],
        }
    }
}

impl Levels {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the wheel's current time in ms, which is the earliest deadline that can be inserted.
    pub(super) fn position(&self) -> u64 {
        self.tick << TICK_BITS
    }

    /// Resets the wheel's current time to `now`. The wheel must be empty.
    pub(super) fn restart(&mut self, now: u64) {
        debug_assert_eq!(self.len, 0);
        self.set_tick(now >> TICK_BITS);
        for level in 1..=FAR {
            self.bound[level] = self.current(level) + 2;
        }
        self.far_left = 0;
    }

    /// Moves the wheel's current time back to `now`, but only if both times are in the same level 1 slot. Returns true
    /// if the wheel's time is then not ahead of `now`.
    pub(super) fn step_back(&mut self, now: u64) -> bool {
        let tick = now >> TICK_BITS;
        if tick < self.tick && tick >> LEVEL_BITS == self.current(1) {
            self.set_tick(tick);
        }
        tick >= self.tick
    }

    /// Returns true if inserting the record would not change its `SlotId`, which is derived from its rounded deadline.
    pub(super) fn can_keep(&self, record: Record) -> bool {
        let is_far = record.deadline >> shift(FAR) >= self.bound[FAR];
        record.deadline >= self.position() && (!is_far || record.rounded(FAR).deadline == record.deadline)
    }

    /// Inserts a record, whose deadline must not be before the wheel's current time.
    pub(super) fn insert(&mut self, record: Record) -> SlotId {
        debug_assert!(record.deadline >= self.position());
        let is_home = |&level: &usize| record.deadline >> shift(level + 1) < self.bound[level + 1];
        let level = (0..LEVELS).find(is_home).unwrap_or(FAR);
        let record = record.rounded(level);
        if level == FAR {
            self.pool.push(&mut self.far, record.pack(FAR));
        } else {
            let number = record.deadline >> shift(level);
            if level == 0 && number == self.tick {
                self.floor = self.floor.min(record.deadline);
                if let Some(pass) = &mut self.pass {
                    pass.floor = pass.floor.min(record.deadline);
                }
            }
            let home = &mut self.levels[level];
            self.pool.push(home.queue(number), record.pack(level));
            home.update_occupied(number);
        }
        self.len += 1;
        record.fired().id
    }

    /// Returns a lower bound on all deadlines, or `None` if the wheel is empty.
    pub(super) fn earliest(&self) -> Option<u64> {
        let far_number = self.bound[FAR] - u64::from(self.far_left > 0);
        let far = (!self.far.is_empty()).then(|| far_number << shift(FAR));
        let start_of = |level: usize| Some(self.levels[level].first_from(self.base(level))? << shift(level));
        let nearest = match start_of(0) {
            Some(start) if start == self.position() => Some(self.floor),
            other => other,
        };
        (1..LEVELS).filter_map(start_of).chain(far).chain(nearest).min()
    }

    /// Appends the due records to `fired`, and moves records whose deadline is approaching to lower levels. Returns
    /// true if work remains.
    pub(super) fn advance(&mut self, now: u64, budget: &mut usize, fired: &mut Vec<Fired>) -> bool {
        let now_tick = now >> TICK_BITS;
        if self.len == 0 || now_tick < self.tick {
            return false;
        }
        loop {
            let earliest = self.earliest().map_or(u64::MAX, |earliest| earliest >> TICK_BITS);
            let target = earliest.max(self.tick).min(now_tick);
            let number_at = |level: usize| target >> (LEVEL_BITS * level as u32);
            let blocks_target = |&level: &usize| self.is_cascading(level) && self.bound[level] <= number_at(level) + 1;
            if let Some(level) = (1..=FAR).rev().find(blocks_target) {
                if *budget == 0 {
                    return true;
                }
                self.cascade(level, now, budget, fired);
                continue;
            }
            if target != self.tick {
                self.step_to(target);
                continue;
            }
            if self.levels[0].len(target) == 0 || target == now_tick && self.floor > now {
                break;
            }
            if *budget == 0 {
                return true;
            }
            self.fire(now, budget, fired);
        }
        self.cascade_ahead();
        for level in (1..=FAR).rev() {
            if self.is_cascading(level) {
                self.cascade(level, now, budget, fired);
            }
        }
        (1..=FAR).any(|level| self.is_cascading(level)) || self.earliest().is_some_and(|earliest| earliest <= now)
    }

    /// Removes and returns an arbitrary record.
    pub(super) fn pop_any(&mut self) -> Option<Record> {
        for level in 0..LEVELS {
            if let Some(number) = self.levels[level].first_from(self.base(level)) {
                return self.pop(level, number);
            }
        }
        let bits = self.pool.pop(&mut self.far)?;
        self.len -= 1;
        Some(Record::unpack(bits, FAR, 0))
    }

    /// Examines about `budget` records from the `sweep` cursor and drops those for which `keep` returns false. Returns
    /// false when the sweep is complete.
    pub(super) fn sweep(&mut self, sweep: &mut Sweep, budget: usize, mut keep: impl FnMut(Record) -> bool) -> bool {
        let mut budget = budget;
        while sweep.level <= FAR {
            if budget == 0 {
                return true;
            }
            let level = sweep.level;
            let number = if level == FAR { 0 } else { self.number_at_index(level, sweep.index) };
            let len = if level == FAR { self.far.len() } else { self.levels[level].len(number) };
            let left = sweep.left.unwrap_or(len).min(len);
            if left == 0 {
                sweep.left = None;
                sweep.index += 1;
                if level == FAR || sweep.index == SLOTS || self.levels[level].slots.is_empty() {
                    (sweep.level, sweep.index) = (level + 1, 0);
                }
                continue;
            }
            let examined = self.sweep_chunk(level, number, &mut keep);
            if level == 0 && number == self.tick {
                // The sweep reordered this slot's records, so the unfinished scan for due records would miss some.
                // Restart that scan.
                self.pass = None;
            }
            budget = budget.saturating_sub(examined);
            sweep.left = Some(left.saturating_sub(examined));
        }
        false
    }

    /// Returns the hash of a random record. See [`Pool::random`].
    pub(super) fn random(&self, rng: &mut Rng) -> Option<u64> {
        self.pool.random(rng).map(|bits| bits & HASH_MASK)
    }

    pub(super) fn memory_usage(&self) -> usize {
        let slots: usize = self.levels.iter().map(|level| level.slots.len()).sum();
        self.pool.memory_usage() + slots * size_of::<Queue>()
    }

    /// Returns the number of the slot at `level` that contains the current tick.
    fn current(&self, level: usize) -> u64 {
        self.tick >> (LEVEL_BITS * level as u32)
    }

    /// Returns the lowest slot number that `level` can hold.
    fn base(&self, level: usize) -> u64 {
        if level == 0 { self.tick } else { self.bound[level] - 1 }
    }

    fn number_at_index(&self, level: usize, index: usize) -> u64 {
        let base = self.base(level);
        base + ((index + SLOTS - base as usize % SLOTS) % SLOTS) as u64
    }

    /// Returns true if a slot of this level is still being cascaded, that is, its records are being moved to lower
    /// levels.
    fn is_cascading(&self, level: usize) -> bool {
        if level == FAR { self.far_left > 0 } else { self.levels[level].len(self.bound[level] - 1) > 0 }
    }

    fn set_tick(&mut self, tick: u64) {
        self.tick = tick;
        self.floor = self.position();
        self.pass = None;
    }

    /// Advances the wheel's current time to `tick`, and starts moving the records of the newly entered slots to lower
    /// levels. No record may be due before `tick`.
    fn step_to(&mut self, tick: u64) {
        self.set_tick(tick);
        for level in 1..=FAR {
            let current = self.current(level);
            if self.bound[level] <= current {
                self.begin_cascade(level, current);
            }
        }
    }

    /// On every level, starts moving the records of the next slot to lower levels, unless that has already begun.
    fn cascade_ahead(&mut self) {
        for level in 1..=FAR {
            let next = self.current(level) + 1;
            if self.bound[level] == next && !self.is_cascading(level) {
                self.begin_cascade(level, next);
            }
        }
    }

    fn begin_cascade(&mut self, level: usize, number: u64) {
        self.bound[level] = number + 1;
        if level == FAR {
            self.far_left = self.far.len();
        }
    }

    /// Continues to empty the slot of `level` that is being cascaded, within `budget`. Due records are appended to
    /// `fired`, and the others are reinserted, normally at a lower level.
    fn cascade(&mut self, level: usize, now: u64, budget: &mut usize, fired: &mut Vec<Fired>) {
        if level == FAR {
            return self.cascade_far(now, budget, fired);
        }
        let number = self.bound[level] - 1;
        while *budget > 0 {
            let Some(record) = self.pop(level, number) else { return };
            *budget -= 1;
            self.fire_or_insert(record, now, fired);
        }
    }

    fn cascade_far(&mut self, now: u64, budget: &mut usize, fired: &mut Vec<Fired>) {
        while *budget > 0 && self.far_left > 0 {
            let (records, len) = self.pool.pop_chunk(&mut self.far);
            *budget = budget.saturating_sub(len);
            self.far_left = self.far_left.saturating_sub(len);
            self.len -= len;
            for &bits in &records[..len] {
                self.fire_or_insert(Record::unpack(bits, FAR, 0), now, fired);
            }
        }
    }

    fn fire_or_insert(&mut self, record: Record, now: u64, fired: &mut Vec<Fired>) {
        if record.deadline <= now {
            fired.push(record.fired());
        } else {
            self.insert(record);
        }
    }

    /// Moves the due records from the wheel slot of the current tick to `fired`.
    fn fire(&mut self, now: u64, budget: &mut usize, fired: &mut Vec<Fired>) {
        let number = self.tick;
        if number < now >> TICK_BITS {
            while *budget > 0 {
                let Some(record) = self.pop(0, number) else { return };
                *budget -= 1;
                fired.push(record.fired());
            }
            return;
        }
        let len = self.levels[0].len(number);
        let mut pass = self.pass.take().unwrap_or(Pass { left: len, floor: u64::MAX });
        pass.left = pass.left.min(len);
        while pass.left > 0 && *budget > 0 {
            let examined = self.sweep_chunk(0, number, &mut |record| {
                if record.deadline <= now {
                    fired.push(record.fired());
                } else {
                    pass.floor = pass.floor.min(record.deadline);
                }
                record.deadline > now
            });
            pass.left = pass.left.saturating_sub(examined);
            *budget = budget.saturating_sub(examined);
        }
        if pass.left == 0 {
            self.floor = pass.floor;
        } else {
            self.pass = Some(pass);
        }
    }

    fn pop(&mut self, level: usize, number: u64) -> Option<Record> {
        let home = &mut self.levels[level];
        let bits = self.pool.pop(home.queue(number))?;
        home.update_occupied(number);
        self.len -= 1;
        Some(Record::unpack(bits, level, number))
    }

    /// Removes the first chunk (up to 15 records) from a wheel slot's queue, and re-appends the records for which
    /// `keep` returns true. Returns the number of records examined.
    fn sweep_chunk(&mut self, level: usize, number: u64, keep: &mut impl FnMut(Record) -> bool) -> usize {
        let queue = if level == FAR { &mut self.far } else { self.levels[level].queue(number) };
        let (records, len) = self.pool.pop_chunk(queue);
        for &bits in &records[..len] {
            if keep(Record::unpack(bits, level, number)) {
                self.pool.push(queue, bits);
            } else {
                self.len -= 1;
            }
        }
        if level != FAR {
            self.levels[level].update_occupied(number);
        } else if self.far_left > 0 {
            // The sweep reordered the far-future list, so the scan that moves its records into the levels must start
            // over.
            self.far_left = self.far.len();
        }
        len
    }
}

/// Returns the number of bits by which a deadline is shifted right to get its slot number at `level`.
fn shift(level: usize) -> u32 {
    TICK_BITS + LEVEL_BITS * level as u32
}
