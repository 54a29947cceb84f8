//! LRU and LFU arithmetic on the 25 access bits of an entry.
//!
//! ```text
//! LRU   bits 1..25: the time of the last access in seconds, modulo 2^24 (194 days)
//! LFU   bits 9..25: the time of the last access in minutes; bits 1..9: a logarithmic counter; bit 0: protected
//! ```
//!
//! The probability of an increment falls as the counter rises, so 255 represents millions of accesses. The time and the
//! counter are the same as in Redis. Bit 0 holds the key's [`Segment`], which only eviction reads.
//!
//! Counterpart in C Redis: `LRU_CLOCK`, `estimateObjectIdleTime`, `LFULogIncr`, `LFUDecrAndReturn`.

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

const CLOCK_MAX: u32 = (1 << 24) - 1;
/// The initial LFU counter of a key. It is above zero so that new keys are not evicted first.
pub(super) const LFU_INIT: u32 = 5;
const PROTECTED: u32 = 1;

/// Under an LFU policy, whether a key has shown that it is reused. See [`super::evict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Segment {
    /// The key's value has not been read or modified since the key was created.
    Probation,
    /// The key's value has been read or modified, the key has been accessed many times in other ways, or it was created
    /// again soon after its eviction.
    Protected,
}

impl Segment {
    pub(super) fn of(bits: u32) -> Segment {
        if bits & PROTECTED == 0 { Segment::Probation } else { Segment::Protected }
    }

    pub(super) fn other(self) -> Segment {
        match self {
            Segment::Probation => Segment::Protected,
            Segment::Protected => Segment::Probation,
        }
    }
}

/// The current time for LRU and LFU, the choice between the two, and the LFU parameters.
#[derive(Clone, Copy, Debug)]
pub struct AccessClock {
    pub lfu: bool,
    /// An LRM policy is in effect: the LRU bits hold the time of the last modification, and lookups leave them unchanged.
    pub lrm: bool,
    /// `lfu-log-factor`
    pub log_factor: u32,
    /// `lfu-decay-time`, minutes.
    pub decay_minutes: u32,
    seconds: u32,
    minutes: u32,
}

impl AccessClock {
    pub(crate) fn new() -> AccessClock {
        AccessClock { lfu: false, lrm: false, log_factor: 10, decay_minutes: 1, seconds: 0, minutes: 0 }
    }

    /// Updates the clock, once per event loop iteration. `now` must not jump when the wall clock is set. After a jump
    /// backwards the idle time would wrap around, so recently used keys would appear idle for 194 days and be evicted
    /// first.
    pub fn tick(&mut self, now: Millis) {
        self.seconds = (now.secs() as u32) & CLOCK_MAX;
        self.minutes = (now.secs() / 60) as u32 & 0xffff;
    }

    /// Returns the LRU or LFU bits for a new key.
    #[inline]
    pub fn initial_bits(&self) -> u32 {
        if self.lfu { self.lfu_bits(LFU_INIT, false) } else { self.seconds << 1 }
    }

    /// Returns the LFU bits for a new key that was evicted a short time ago.
    pub(super) fn readmitted_bits(&self) -> u32 {
        self.lfu_bits(LFU_INIT, true)
    }

    #[inline]
    fn lfu_bits(&self, counter: u32, is_protected: bool) -> u32 {
        (self.minutes << 8 | counter) << 1 | u32::from(is_protected)
    }

    /// Returns a key's LRU or LFU bits after one more access. `uses_value` is true if the command reads or modifies the
    /// value, and false if it only replaces the value or changes the TTL.
    #[inline]
    pub(crate) fn after_access(&self, bits: u32, uses_value: bool, rng: &mut Rng) -> u32 {
        if !self.lfu {
            return self.seconds << 1;
        }
        let counter = self.frequency(bits);
        let base = counter.saturating_sub(LFU_INIT) as f64;
        let chance = 1.0 / (base * self.log_factor as f64 + 1.0);
        let grown = counter < 255 && (rng.next_u64() >> 11) as f64 / ((1u64 << 53) as f64) < chance;
        let counter = counter + grown as u32;
        // Other accesses protect a key only if there are many, because clients often set the TTL right after creating a
        // key, and several clients may store the same key after a miss.
        self.lfu_bits(counter, bits & PROTECTED != 0 || uses_value || counter > LFU_INIT + 1)
    }

    /// Returns the LFU counter after applying the decay for the elapsed time.
    pub fn frequency(&self, bits: u32) -> u32 {
        let periods = self.idle_minutes(bits).checked_div(self.decay_minutes).unwrap_or(0);
        (bits >> 1 & 0xff).saturating_sub(periods)
    }

    /// Returns the minutes since the last access (LFU).
    pub(super) fn idle_minutes(&self, bits: u32) -> u32 {
        self.minutes.wrapping_sub(bits >> 9) & 0xffff
    }

    /// Returns the seconds since the last access (LRU).
    pub fn idle_seconds(&self, bits: u32) -> u32 {
        self.seconds.wrapping_sub(lru_field(bits)) & CLOCK_MAX
    }

    /// Returns the LRU bits that represent the given idle time. Used by RDB loading and RESTORE.
    pub fn bits_for_idle(&self, seconds: u64) -> u32 {
        (self.seconds.wrapping_sub(seconds.min(CLOCK_MAX as u64) as u32) & CLOCK_MAX) << 1
    }

    /// Returns the access bits for the given LFU counter. Used by RDB loading and RESTORE. These formats do not store
    /// the segment, so a key is protected if its counter shows an access.
    pub fn bits_for_frequency(&self, frequency: u8) -> u32 {
        self.lfu_bits(frequency.into(), u32::from(frequency) > LFU_INIT)
    }
}

/// Returns the 24 access bits that Redis stores in an object's `lru` field.
#[inline]
pub fn lru_field(bits: u32) -> u32 {
    bits >> 1
}

impl Default for AccessClock {
    fn default() -> AccessClock {
        AccessClock::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lru_idle_time_survives_clock_wraparound() {
        let mut clock = AccessClock::new();
        clock.tick(Millis(((CLOCK_MAX as i64) - 1) * 1000));
        let bits = clock.initial_bits();
        clock.tick(Millis((CLOCK_MAX as i64 + 10) * 1000));
        assert_eq!(clock.idle_seconds(bits), 11);
        assert_eq!(clock.idle_seconds(clock.bits_for_idle(1000)), 1000);
    }

    #[test]
    fn lfu_counter_grows_logarithmically_and_decays() {
        let mut clock = AccessClock { lfu: true, ..AccessClock::new() };
        let mut rng = Rng::new(7);
        clock.tick(Millis(0));
        let mut bits = clock.initial_bits();
        for _ in 0..1000 {
            bits = clock.after_access(bits, true, &mut rng);
        }
        assert!((10..60).contains(&clock.frequency(bits)), "{}", clock.frequency(bits));
        clock.tick(Millis(5 * 60_000));
        assert_eq!(clock.frequency(bits), (lru_field(bits) & 0xff) - 5);
    }

    #[test]
    fn lfu_protects_a_key_after_one_use_of_its_value_or_many_other_accesses() {
        let clock = AccessClock { lfu: true, ..AccessClock::new() };
        let mut rng = Rng::new(7);
        let written = clock.after_access(clock.initial_bits(), false, &mut rng);
        assert_eq!((Segment::of(written), clock.frequency(written)), (Segment::Probation, 6));
        let read = clock.after_access(clock.initial_bits(), true, &mut rng);
        assert_eq!((Segment::of(read), clock.frequency(read)), (Segment::Protected, 6));
        assert_eq!(Segment::of(clock.after_access(read, false, &mut rng)), Segment::Protected);
        let counter = (0..100).fold(written, |bits, _| clock.after_access(bits, false, &mut rng));
        assert_eq!(Segment::of(counter), Segment::Protected);
        assert_eq!(clock.frequency(clock.readmitted_bits()), LFU_INIT);
    }
}
