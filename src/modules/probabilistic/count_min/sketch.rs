//! [`CountMinSketch`]: a Count-min sketch (Cormode and Muthukrishnan, 2005) with the layout of RedisBloom.
//!
//! An item has one counter in each row. Its estimated count is the smallest of them, which is never too low.
//!
//! Invariants: `width` and `depth` are not 0, and `counters` holds `width * depth` counters.
//!
//! Counterpart in C Redis: `CMSketch` in RedisBloom.

use redstart_base::murmur::murmur2;
use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;

pub(super) const COUNTER_LEN: usize = 4;

const OVERFLOW: CmdError = CmdError::Fixed("CMS: MERGE overflow");

#[derive(Clone, Debug)]
pub(super) struct CountMinSketch {
    pub width: u64,
    pub depth: u32,
    /// The sum of all increments.
    pub total: u64,
    /// The rows of 32-bit counters. They are kept as little-endian bytes, so that saving needs no copy.
    pub counters: Vec<u8>,
}

impl CountMinSketch {
    pub(super) fn new(width: u64, depth: u32, budget: &mut MemoryBudget) -> Result<CountMinSketch, CmdError> {
        let counters = budget.zeroed(width.saturating_mul(u64::from(depth) * COUNTER_LEN as u64))?;
        Ok(CountMinSketch { width, depth, total: 0, counters })
    }

    /// Returns the width and depth for which an estimate exceeds the true count by more than `error` times the total
    /// with at most the given probability.
    pub(super) fn dimensions_for(error: f64, probability: f64) -> (u64, u32) {
        ((2.0 / error).ceil() as u64, (-probability.log2()).ceil() as u32)
    }

    /// Returns the estimated count of `item`.
    pub(super) fn count(&self, item: &[u8]) -> u32 {
        let counters = self.counters.as_chunks().0;
        (0..self.depth).map(|row| u32::from_le_bytes(counters[self.index(item, row)])).fold(u32::MAX, u32::min)
    }

    /// Adds `increment` to the count of `item` and returns the new estimate. A counter stops at `u32::MAX`.
    pub(super) fn increase(&mut self, item: &[u8], increment: u64) -> u32 {
        let mut estimate = u32::MAX;
        for row in 0..self.depth {
            let index = self.index(item, row);
            let counter = &mut self.counters.as_chunks_mut().0[index];
            let count = u32::from_le_bytes(*counter).saturating_add(increment.try_into().unwrap_or(u32::MAX));
            *counter = count.to_le_bytes();
            estimate = estimate.min(count);
        }
        self.total = self.total.saturating_add(increment);
        estimate
    }

    fn index(&self, item: &[u8], row: u32) -> usize {
        (u64::from(row) * self.width + u64::from(murmur2(item, row)) % self.width) as usize
    }
}

/// A weighted sum of sketches with the same dimensions. Intermediate results may be negative.
pub(super) struct WeightedSum {
    total: i128,
    counters: Vec<i64>,
}

impl WeightedSum {
    /// Creates a sum of zero for sketches with `counters` counters.
    pub(super) fn new(counters: u64, budget: &mut MemoryBudget) -> Result<WeightedSum, CmdError> {
        Ok(WeightedSum { total: 0, counters: budget.zeroed(counters)? })
    }

    pub(super) fn add(&mut self, sketch: &CountMinSketch, weight: i64) -> Result<(), CmdError> {
        self.total = self.total.checked_add(i128::from(sketch.total) * i128::from(weight)).ok_or(OVERFLOW)?;
        for (sum, counter) in self.counters.iter_mut().zip(sketch.counters.as_chunks().0) {
            let term = weight.checked_mul(u32::from_le_bytes(*counter).into());
            *sum = term.and_then(|term| sum.checked_add(term)).ok_or(OVERFLOW)?;
        }
        Ok(())
    }

    /// Replaces the counts of `sketch` with the sum. Changes nothing if a result is out of range.
    pub(super) fn store_in(&self, sketch: &mut CountMinSketch) -> Result<(), CmdError> {
        if self.counters.iter().any(|sum| u32::try_from(*sum).is_err()) {
            return Err(OVERFLOW);
        }
        sketch.total = self.total.try_into().map_err(|_| OVERFLOW)?;
        for (counter, sum) in sketch.counters.as_chunks_mut().0.iter_mut().zip(&self.counters) {
            *counter = (*sum as u32).to_le_bytes();
        }
        Ok(())
    }
}
