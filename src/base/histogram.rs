//! [`Histogram`]: a latency histogram with two significant digits, from 1 ns to 1 s.
//!
//! Recording a value takes a shift and an addition. Values are recorded in the caller's clock ticks and converted to
//! nanoseconds only when they are queried, so commands do not pay for the conversion. Memory is allocated in pages of
//! 128 buckets, one page per power of two, and few pages are used in practice.
//!
//! The crate `hdrhistogram` 7.6 records as fast, in about 3 ns, but allocates 24 KiB for each command instead of 1 KiB
//! for each page in use.
//!
//! Invariants: each value below 256 has its own bucket. Above that, each power of two has 128 buckets, so the values in
//! a bucket differ by less than 1%. The reported values equal those of an HDR histogram with range 1 to 10^9 and two
//! significant digits, which is what Redis 7.0.15 reports.
//!
//! Counterpart in C Redis: `deps/hdr_histogram`, `updateCommandLatencyHistogram`.

/// The number of buckets per page. A page is the unit in which the histogram allocates its buckets.
const PAGE: usize = 128;
/// The number of buckets that the search for a percentile sums and skips at once.
const ROW: usize = 16;
/// The number of pages of buckets. The first two cover the values 0 to 255, and each further page covers one power of
/// two.
const PAGES: usize = 28;
/// The largest duration, in clock ticks, that can be recorded without clamping: several seconds on the fastest clock.
const MAX_TICKS: u64 = (1 << 34) - 1;
/// The largest reported value, one second in nanoseconds. `PAGES_NS` is the number of pages needed to cover it.
const MAX_NS: u64 = 1_000_000_000;
const PAGES_NS: usize = 24;

type Page = [u64; PAGE];

#[derive(Clone, Debug, Default)]
pub struct Histogram {
    pages: [Option<Box<Page>>; PAGES],
}

/// Returns the index of the bucket that counts `value`.
#[inline]
fn bucket_of(value: u64) -> usize {
    let doubling = 56 - (value | 255).leading_zeros() as usize;
    (doubling << 7) + (value >> doubling) as usize
}

/// Returns the smallest and the largest value of a bucket.
fn values_at(bucket: usize) -> (u64, u64) {
    let doubling = (bucket >> 7).saturating_sub(1);
    let least = ((bucket - (doubling << 7)) as u64) << doubling;
    (least, least + (1 << doubling) - 1)
}

impl Histogram {
    /// Records a value. Values above the maximum are clamped.
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.add(bucket_of(value.min(MAX_TICKS)), 1);
    }

    #[inline]
    fn add(&mut self, bucket: usize, count: u64) {
        match &mut self.pages[bucket / PAGE] {
            Some(page) => page[bucket % PAGE] += count,
            none => allocate_page(none, bucket % PAGE, count),
        }
    }

    /// Returns the given percentiles in nanoseconds. Converting only the results is enough, because the conversion is
    /// monotonic.
    pub fn percentiles_in_ns(&self, percents: &[f64], to_ns: impl Fn(u64) -> u64) -> Vec<u64> {
        let pages = self.page_counts();
        let converted = |from: usize| values_at(bucket_of(middle_in_ns(from, &to_ns)));
        percents.iter().map(|&percent| self.value_at_percentile(&pages, percent, converted)).collect()
    }

    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.page_counts().iter().sum()
    }

    /// Returns the number of recorded values in each page of buckets.
    fn page_counts(&self) -> [u64; PAGES] {
        self.pages.each_ref().map(|page| page.as_ref().map_or(0, |page| page.iter().sum()))
    }

    /// Returns the value at the given percentile, or 0 if the histogram is empty.
    #[cfg(test)]
    pub(crate) fn percentile(&self, percent: f64) -> u64 {
        self.value_at_percentile(&self.page_counts(), percent, values_at)
    }

    /// Returns the value at the given percentile, or 0 if the histogram is empty. `values` maps a bucket to its value
    /// range. The search skips whole pages, and groups of `ROW` buckets, by their total counts. It must be fast,
    /// because INFO requests three percentiles for every command that has been called.
    fn value_at_percentile(&self, pages: &[u64; PAGES], percent: f64, values: impl Fn(usize) -> (u64, u64)) -> u64 {
        let total: u64 = pages.iter().sum();
        let mut rank = ((percent.min(100.0) / 100.0 * total as f64 + 0.5) as u64).max(1);
        // Returns true if the wanted rank lies beyond a group of `count` values, and then subtracts `count` from the
        // rank.
        let mut passes = |count: u64| {
            count < rank && {
                rank -= count;
                true
            }
        };
        let Some(at) = pages.iter().position(|&count| !passes(count)) else { return 0 };
        let page = self.pages[at].as_ref().expect("a page with a nonzero count is allocated");
        let row =
            page.chunks(ROW).position(|row| !passes(row.iter().sum())).expect("the rank is within this page") * ROW;
        let column = page[row..].iter().position(|&count| !passes(count)).expect("the rank is within this row");
        let (least, greatest) = values(at * PAGE + row + column);
        if percent == 0.0 { least } else { greatest }
    }

    /// Returns the cumulative distribution, with one entry for each power of two from 1,024 nanoseconds upwards. An
    /// entry holds the upper bound of the bucket that contains the power, and the number of values up to that bound. An
    /// entry with the same count as the previous one is omitted.
    pub fn cumulative_counts(&self, doublings: &Doublings) -> Vec<(u64, u64)> {
        let bounds = (0..DOUBLINGS).map(|doubling| values_at(last_bucket_of_doubling(doubling)).1);
        let mut previous = 0;
        let grows = |(_, upto): &(u64, u64)| std::mem::replace(&mut previous, *upto) < *upto;
        bounds.zip(self.counts_up_to(doublings)).filter(grows).collect()
    }

    /// Returns the counts of [`Histogram::cumulative_counts`] for every power of two.
    pub fn counts_up_to(&self, doublings: &Doublings) -> [u64; DOUBLINGS] {
        let (mut from, mut upto) = (0, 0);
        doublings.0.map(|end| {
            while from < end {
                let (offset, len) = (from % PAGE, (end - from).min(PAGE - from % PAGE));
                upto += self.pages[from / PAGE].as_ref().map_or(0, |page| page[offset..offset + len].iter().sum());
                from += len;
            }
            upto
        })
    }
}

/// The number of powers of two at which cumulative counts are reported: 2^10 to 2^30 nanoseconds.
const DOUBLINGS: usize = 21;

/// Returns the bucket that contains 2^(10 + `doubling`). 2^30 is outside the reported range, so it gets the last bucket
/// below it.
#[inline]
fn last_bucket_of_doubling(doubling: usize) -> usize {
    bucket_of(1024 << doubling).min(PAGES_NS * PAGE - 1)
}

/// For each reported power of two, the first bucket of a histogram in ticks that lies above it.
pub struct Doublings([usize; DOUBLINGS]);

impl Doublings {
    pub fn new(to_ns: impl Fn(u64) -> u64) -> Doublings {
        Doublings(std::array::from_fn(|doubling| {
            let (mut low, mut high) = (0, PAGES * PAGE);
            while low < high {
                let middle = low.midpoint(high);
                if bucket_of(middle_in_ns(middle, &to_ns)) <= last_bucket_of_doubling(doubling) {
                    low = middle + 1;
                } else {
                    high = middle;
                }
            }
            low
        }))
    }
}

/// Returns the midpoint of a bucket's value range, converted from clock ticks to nanoseconds.
fn middle_in_ns(bucket: usize, to_ns: impl Fn(u64) -> u64) -> u64 {
    let (least, greatest) = values_at(bucket);
    to_ns(least + (greatest - least) / 2).clamp(1, MAX_NS)
}

#[cold]
fn allocate_page(page: &mut Option<Box<Page>>, at: usize, count: u64) {
    page.insert(Box::new([0; PAGE]))[at] = count;
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Histogram {
        /// Converts the whole histogram to nanoseconds. The queries must give the same results without doing so.
        fn in_ns(&self, to_ns: impl Fn(u64) -> u64) -> Histogram {
            let mut converted = Histogram::default();
            for (bucket, count) in self.buckets().filter(|(_, count)| *count > 0) {
                converted.add(bucket_of(middle_in_ns(bucket, &to_ns)), count);
            }
            converted
        }

        fn buckets(&self) -> impl Iterator<Item = (usize, u64)> {
            (0..PAGES * PAGE).filter_map(|bucket| Some((bucket, self.pages[bucket / PAGE].as_ref()?[bucket % PAGE])))
        }
    }

    fn of(values: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::default();
        values.into_iter().for_each(|value| histogram.record(value));
        histogram.in_ns(|ns| ns)
    }

    #[test]
    fn histogram_buckets_contain_their_values_and_have_no_gaps() {
        let mut last = 0;
        for value in (1..100_000).chain((0..30).flat_map(|log2| [(1 << log2) - 1, 1 << log2, (1 << log2) + 1])) {
            let (least, greatest) = values_at(bucket_of(value));
            assert!((least..=greatest).contains(&value), "{value}");
            assert!(greatest - least <= value / 128, "{value}");
        }
        for bucket in 0..PAGES * PAGE {
            let (least, greatest) = values_at(bucket);
            assert!(bucket == 0 || least == last + 1, "no gaps at {bucket}");
            last = greatest;
        }
        assert_eq!(last, MAX_TICKS);
    }

    #[test]
    fn histogram_converts_ticks_of_any_rate_to_nanoseconds() {
        for (ticks_per_ns, ns) in [(1, 300), (2, 41), (3, 5_000), (5, 999_000_000)] {
            let mut ticks = Histogram::default();
            (0..10).for_each(|_| ticks.record(ns * ticks_per_ns));
            let converted = ticks.in_ns(|ticks| ticks / ticks_per_ns);
            assert_eq!((converted.count(), ticks.count()), (10, 10));
            assert!(converted.percentile(50.0).abs_diff(ns) <= ns / 64 + 1, "{ns}");
        }
        // Out-of-range values are clamped, not dropped.
        let mut ends = Histogram::default();
        [0, u64::MAX].into_iter().for_each(|ticks| ends.record(ticks));
        let ends = ends.in_ns(|ticks| ticks / 4);
        assert_eq!((ends.percentile(0.0), ends.percentile(100.0)), (1, of([1_000_000_000]).percentile(50.0)));
    }

    #[test]
    fn percentiles_in_ns_match_converted_histogram() {
        let mut rng = crate::rng::Rng::new(9);
        for values in [0, 1, 2, 50, 5000] {
            let mut ticks = Histogram::default();
            (0..values).for_each(|_| ticks.record(rng.next_u64() >> (28 + rng.below(36))));
            let percents = [99.9, 0.0, 50.0, 12.5, 100.0, 99.0];
            let whole = ticks.in_ns(|ticks| ticks * 3 / 7);
            assert_eq!(
                ticks.percentiles_in_ns(&percents, |ticks| ticks * 3 / 7),
                percents.map(|p| whole.percentile(p))
            );
        }
    }

    /// The expected values are what Redis 7.0.15 reports for calls of 114, 0, 3, 4 and 43 microseconds.
    #[test]
    fn percentiles_match_hdr_histogram() {
        let one = of([114_000]);
        assert_eq!([0.0, 12.5, 50.0, 100.0].map(|p| one.percentile(p)), [113_664, 114_175, 114_175, 114_175]);
        let pings = of([vec![0; 97], vec![2_000], vec![3_000], vec![4_000]].concat());
        assert_eq!([50.0, 98.0, 99.0, 99.9].map(|p| pings.percentile(p)), [1, 2_007, 3_007, 4_015]);
        assert_eq!(of([43_000]).percentile(99.0), 43_007);
        assert_eq!(of([]).percentile(50.0), 0);
        assert_eq!(of([u64::MAX]).percentile(50.0), of([1_000_000_000]).percentile(50.0));
    }

    #[test]
    fn counts_up_to_match_converted_histogram() {
        let (mut rng, mut ticks) = (crate::rng::Rng::new(9), Histogram::default());
        (0..50_000).for_each(|_| ticks.record(rng.next_u64() >> (28 + rng.below(36))));
        let to_ns = |ticks| ticks * 3 / 7;
        let converted = ticks.in_ns(to_ns);
        let up_to = |last| converted.buckets().filter(|(bucket, _)| *bucket <= last).map(|(_, count)| count).sum();
        let expected: Vec<u64> = (0..DOUBLINGS).map(last_bucket_of_doubling).map(up_to).collect();
        assert_eq!(ticks.counts_up_to(&Doublings::new(to_ns)), expected[..]);
    }

    #[test]
    fn cumulative_counts_omit_empty_ranges() {
        let doublings = Doublings::new(|ns| ns);
        let histogram = of([0, 5_000, 30_000, 30_000, 60_000].map(|us| us * 1000));
        let expected = [(1_031, 1), (8_454_143, 2), (33_816_575, 4), (67_633_151, 5)];
        assert_eq!(histogram.cumulative_counts(&doublings), expected);
        // A value just above a power of two is in the same bucket as that power.
        assert_eq!(of([1_030]).cumulative_counts(&doublings), [(1_031, 1)]);
        assert_eq!(of([1_032]).cumulative_counts(&doublings), [(2_063, 1)]);
        assert_eq!(of([999_999_999]).cumulative_counts(&doublings), [((1 << 30) - 1, 1)]);
        assert!(of([]).cumulative_counts(&doublings).is_empty());
    }
}
