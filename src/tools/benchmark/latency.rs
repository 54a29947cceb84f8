//! `Latencies`: a latency histogram with a fixed number of significant digits.
//!
//! Wraps the `hdrhistogram` crate and reports percentiles, mean, minimum and maximum. The server's histogram
//! (`base::histogram`) is not used because it has two digits and ends at one second.
//!
//! Invariants: the values in one bucket differ by less than one unit of the last significant digit. The mean, minimum
//! and maximum are exact.
//!
//! Counterpart in C Redis: `deps/hdr_histogram`.

use hdrhistogram::Histogram;

/// The largest supported number of significant digits.
const MAX_DIGITS: usize = 4;

#[derive(Clone, Debug)]
pub struct Latencies {
    histogram: Histogram<u64>,
    // `Histogram` rounds the mean, minimum and maximum to its buckets, so the exact values are kept here.
    sum: u128,
    min: u64,
    max: u64,
}

/// A point of the cumulative distribution: `count` durations were at most `ns` nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CumulativeCount {
    pub ns: u64,
    pub count: u64,
}

impl Latencies {
    pub fn new(digits: usize) -> Latencies {
        let histogram = Histogram::new(digits.min(MAX_DIGITS) as u8).expect("the precision is supported");
        Latencies { histogram, sum: 0, min: u64::MAX, max: 0 }
    }

    /// Records a duration `times` times.
    #[inline]
    pub fn record(&mut self, ns: u64, times: u64) {
        self.histogram.record_n(ns, times).expect("the histogram grows as needed");
        self.sum += u128::from(ns) * u128::from(times);
        self.min = self.min.min(ns);
        self.max = self.max.max(ns);
    }

    pub fn merge(&mut self, other: &Latencies) {
        self.histogram.add(&other.histogram).expect("the histogram grows as needed");
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// Returns the mean in nanoseconds, or 0 if the histogram is empty.
    pub fn mean(&self) -> f64 {
        if self.histogram.is_empty() { 0.0 } else { self.sum as f64 / self.count() as f64 }
    }

    pub fn min(&self) -> u64 {
        if self.histogram.is_empty() { 0 } else { self.min }
    }

    pub fn max(&self) -> u64 {
        self.max
    }

    /// Returns the duration that `percent` percent of the samples do not exceed.
    pub fn percentile(&self, percent: f64) -> CumulativeCount {
        // `value_at_quantile` returns the lower bound of a bucket for quantile 0, and the upper bound otherwise.
        // `highest_equivalent` makes it the upper bound in both cases.
        let ns = self.histogram.highest_equivalent(self.histogram.value_at_quantile(percent / 100.0)).min(self.max);
        CumulativeCount { ns, count: self.count_up_to(ns) }
    }

    /// Returns `(upper bound, count)` for each power-of-two range, from 1024 ns up to the largest sample.
    pub fn power_of_two_buckets(&self) -> Vec<(u64, u64)> {
        let (mut found, mut before) = (Vec::new(), 0);
        for upto in (10..64).map(|log2| 1u64 << log2) {
            let count = self.count_up_to(upto);
            found.push((upto, count - before));
            before = count;
            if count == self.count() {
                break;
            }
        }
        found
    }

    /// Returns the number of samples in all buckets up to and including that of `ns`.
    pub fn count_up_to(&self, ns: u64) -> u64 {
        self.histogram.count_between(0, ns)
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// Returns random durations of all magnitudes, biased towards short ones.
    fn durations(rng: &mut Rng) -> Vec<u64> {
        let len = 1 + rng.index(400);
        (0..len).map(|_| rng.next_u64() >> (20 + rng.below(44))).collect()
    }

    #[test]
    #[ignore = "slow"]
    fn percentiles_match_sorted_samples_within_precision() {
        let mut rng = Rng::new(7);
        for round in 0..100 {
            let digits = round % 5;
            let mut all = durations(&mut rng);
            // Record into two histograms and merge them, as two threads would.
            let (mut counted, mut other) = (Latencies::new(digits), Latencies::new(digits));
            let half = rng.index(all.len());
            all[..half].iter().for_each(|ns| counted.record(*ns, 1));
            all[half..].iter().for_each(|ns| other.record(*ns, 1));
            counted.merge(&other);
            all.sort_unstable();
            assert_eq!((counted.count(), counted.min(), counted.max()), (all.len() as u64, all[0], all[all.len() - 1]));
            assert_eq!(counted.power_of_two_buckets().iter().map(|(_, count)| count).sum::<u64>(), counted.count());
            let mean = all.iter().map(|ns| *ns as f64).sum::<f64>() / all.len() as f64;
            assert!((counted.mean() - mean).abs() <= mean / 1e9);
            for percent in [0.0, 12.5, 50.0, 90.0, 99.9, 100.0] {
                let rank = ((percent / 100.0 * all.len() as f64).ceil() as usize).max(1);
                let (exact, reported) = (all[rank - 1], counted.percentile(percent));
                assert!(reported.ns >= exact && reported.count >= rank as u64, "{percent} of {all:?}");
                assert!(
                    (reported.ns - exact) as f64 <= exact as f64 / 10f64.powi(digits as i32),
                    "{exact} reported as {reported:?}"
                );
                assert_eq!(counted.count_up_to(reported.ns), reported.count);
            }
        }
    }

    #[test]
    fn empty_histogram_reports_zero() {
        assert_eq!(Latencies::new(3).percentile(50.0), CumulativeCount { ns: 0, count: 0 });
    }
}
