//! LRU and LFU arithmetic on the 24 access bits of an entry.
//!
//! LRU: the time of the last access in seconds, modulo 2^24 (194 days). LFU: 16 bits for the time of the last decrement
//! in minutes, and an 8-bit logarithmic counter. The probability of an increment falls as the counter rises, so 255
//! represents millions of accesses.
//!
//! Counterpart in C Redis: `LRU_CLOCK`, `estimateObjectIdleTime`, `LFULogIncr`, `LFUDecrAndReturn`.

use crate::base::millis::Millis;
use crate::base::rng::Rng;

const CLOCK_MAX: u32 = (1 << 24) - 1;
/// The initial LFU counter of a key. It is above zero so that new keys are not evicted first.
const LFU_INIT: u32 = 5;

/// The current time for LRU and LFU, the choice between the two, and the LFU parameters.
#[derive(Clone, Copy, Debug)]
pub struct AccessClock {
    pub lfu: bool,
    /// `lfu-log-factor`
    pub log_factor: u32,
    /// `lfu-decay-time`, minutes.
    pub decay_minutes: u32,
    seconds: u32,
    minutes: u32,
}

impl AccessClock {
    pub fn new() -> AccessClock {
        AccessClock { lfu: false, log_factor: 10, decay_minutes: 1, seconds: 0, minutes: 0 }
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
    pub(crate) fn initial_bits(&self) -> u32 {
        if self.lfu { self.minutes << 8 | LFU_INIT } else { self.seconds }
    }

    /// Returns a key's LRU or LFU bits after one more access.
    #[inline]
    pub(crate) fn after_access(&self, bits: u32, rng: &mut Rng) -> u32 {
        if !self.lfu {
            return self.seconds;
        }
        let counter = self.frequency(bits);
        let base = counter.saturating_sub(LFU_INIT) as f64;
        let chance = 1.0 / (base * self.log_factor as f64 + 1.0);
        let grown = counter < 255 && (rng.next_u64() >> 11) as f64 / ((1u64 << 53) as f64) < chance;
        self.minutes << 8 | (counter + grown as u32)
    }

    /// Returns the LFU counter after applying the decay for the elapsed time.
    pub fn frequency(&self, bits: u32) -> u32 {
        let (last, counter) = (bits >> 8, bits & 0xff);
        let elapsed = (self.minutes.wrapping_sub(last)) & 0xffff;
        let periods = elapsed.checked_div(self.decay_minutes).unwrap_or(0);
        counter.saturating_sub(periods)
    }

    /// Returns the seconds since the last access (LRU).
    pub(crate) fn idle_seconds(&self, bits: u32) -> u32 {
        self.seconds.wrapping_sub(bits) & CLOCK_MAX
    }

    /// Returns the LRU bits that represent the given idle time. Used by RDB loading and RESTORE.
    pub(crate) fn bits_for_idle(&self, seconds: u64) -> u32 {
        self.seconds.wrapping_sub(seconds.min(CLOCK_MAX as u64) as u32) & CLOCK_MAX
    }

    /// Returns the access bits for the given LFU counter. Used by RDB loading and RESTORE.
    pub(crate) fn bits_for_frequency(&self, frequency: u8) -> u32 {
        self.minutes << 8 | frequency as u32
    }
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
            bits = clock.after_access(bits, &mut rng);
        }
        assert!((10..60).contains(&clock.frequency(bits)), "{}", clock.frequency(bits));
        clock.tick(Millis(5 * 60_000));
        assert_eq!(clock.frequency(bits), (bits & 0xff) - 5);
    }
}
