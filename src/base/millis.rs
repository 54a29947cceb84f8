//! [`Millis`]: the timestamp type used throughout the core.
//!
//! A Unix time in milliseconds, as a newtype so that it cannot be confused with a duration or a count. The core never
//! reads the clock; the shell passes the time in as `now: Millis`.
//!
//! Counterpart in C Redis: `mstime_t`.

/// Milliseconds since 1970-01-01 00:00:00 UTC. Negative values are earlier times, and commands accept them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub i64);

impl Millis {
    /// Returns the time `ms` milliseconds later, or earlier if `ms` is negative. Saturates on overflow.
    pub fn plus(self, ms: i64) -> Millis {
        Millis(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds from `earlier` to `self`. The result is negative if `earlier` is later than `self`.
    pub fn since(self, earlier: Millis) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the Unix time in seconds, rounded down.
    #[inline]
    pub fn secs(self) -> i64 {
        self.0.div_euclid(1000)
    }
}
