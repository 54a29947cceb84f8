//! Draws a histogram as a bar chart, with one line per power of two.
//!
//! Invariants: a non-empty bucket has a bar of at least one character, so that one slow reply among a million is
//! visible.

const MAX_BAR_WIDTH: f64 = 40.0;

/// Returns the lines of the chart. `buckets` holds upper bounds and counts in ascending order. With `logscale`, bar
/// lengths are logarithmic.
pub fn lines(buckets: &[(String, u64)], unicode: bool, logscale: bool) -> Vec<String> {
    let scale = |count: u64| if logscale { (count as f64).ln_1p() } else { count as f64 };
    let greatest = buckets.iter().map(|(_, count)| scale(*count)).fold(0.0, f64::max);
    let first = buckets.iter().position(|(_, count)| *count > 0).unwrap_or(buckets.len());
    let end = buckets.iter().rposition(|(_, count)| *count > 0).map_or(first, |last| last + 1);
    let line = |(upto, count): &(String, u64)| {
        let width = if *count == 0 { 0 } else { (scale(*count) / greatest * MAX_BAR_WIDTH).round().max(1.0) as usize };
        let bar = (if unicode { "█" } else { "#" }).repeat(width);
        format!("  <= {upto:>5} {bar}{}{count}", if *count == 0 { "" } else { " " })
    };
    buckets[first..end].iter().map(line).collect()
}

/// Counts `values` in power-of-two buckets and returns `(upper bound, count)` pairs.
pub fn power_of_two_buckets(values: impl IntoIterator<Item = u64>) -> Vec<(u64, u64)> {
    let mut counts = vec![0; 65];
    values.into_iter().for_each(|value| counts[value.max(1).next_power_of_two().trailing_zeros() as usize] += 1);
    counts
        .into_iter()
        .enumerate()
        .map(|(log2, count)| (1u64.checked_shl(log2 as u32).unwrap_or(u64::MAX), count))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_nonempty_bucket_has_a_visible_bar() {
        let buckets: Vec<(String, u64)> = power_of_two_buckets([1, 2, 2, 8].into_iter().chain([7; 1000]))
            .into_iter()
            .map(|(upto, n)| (upto.to_string(), n))
            .collect();
        let bars = lines(&buckets, false, false);
        assert_eq!(bars.iter().map(|line| line.matches('#').count()).collect::<Vec<_>>(), [1, 1, 0, 40]);
        assert!(bars[2].ends_with("<=     4 0") && bars[3].ends_with(" 1001"), "{bars:?}");
        assert!(lines(&buckets, true, true)[1].matches('█').count() > 3);
        assert!(lines(&[], false, false).is_empty() && lines(&[("1".into(), 0)], false, false).is_empty());
        assert_eq!(power_of_two_buckets([u64::MAX / 2])[63].1, 1);
    }
}
