//! Tests and measures how close the matches of several operands are within a document.
//!
//! Invariants: each operand has a sorted list of positions. Operands with an empty list, such as tags, are ignored.
//!
//! Counterpart in C Redis: `IndexResult_IsWithinRange` and `IndexResult_MinOffsetDelta` of RediSearch.

use super::tree::Proximity;

/// Returns true if one position can be chosen from each list so that they satisfy `proximity`.
pub(super) fn is_satisfied(proximity: Proximity, lists: &[Vec<u32>]) -> bool {
    if proximity == Proximity::default() {
        return true;
    }
    let mut lists = lists.iter().filter(|list| !list.is_empty()).map(Vec::as_slice);
    let count = lists.clone().count();
    if count < 2 {
        return true;
    }
    // The largest allowed distance between the first and the last position.
    let span = proximity.slop.unwrap_or(u32::MAX).saturating_add(count as u32 - 1);
    if proximity.in_order {
        let after = |previous: u32, list: &[u32]| list.get(list.partition_point(|at| *at <= previous)).copied();
        let firsts = lists.next().unwrap_or_default();
        return firsts
            .iter()
            .any(|first| lists.clone().try_fold(*first, after).is_some_and(|last| last - first <= span));
    }
    let mut lists: Vec<_> = lists.collect();
    loop {
        let last = lists.iter().map(|list| list[0]).max().unwrap_or(0);
        let earliest = last.saturating_sub(span);
        if lists.iter().all(|list| list[0] >= earliest) {
            return true;
        }
        for list in &mut lists {
            *list = &list[list.partition_point(|at| *at < earliest)..];
            if list.is_empty() {
                return false;
            }
        }
    }
}

/// Returns the divisor by which the TFIDF and BM25 scorers penalize words that are far apart.
pub(super) fn distance_penalty(lists: &[Vec<u32>]) -> f64 {
    let with_positions: Vec<_> = lists.iter().filter(|list| !list.is_empty()).collect();
    let squares: f64 = with_positions.windows(2).map(|pair| f64::from(smallest_gap(pair[0], pair[1])).powi(2)).sum();
    if squares > 0.0 { squares.sqrt().floor() } else { lists.len().saturating_sub(1).max(1) as f64 }
}

fn smallest_gap(left: &[u32], right: &[u32]) -> u32 {
    let gap = |position: &u32| {
        let next = right.partition_point(|other| other < position);
        right[next.saturating_sub(1)..].iter().take(2).map(|other| other.abs_diff(*position)).min()
    };
    left.iter().filter_map(gap).min().unwrap_or(0)
}
