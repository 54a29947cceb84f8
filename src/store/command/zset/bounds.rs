//! Parsing of sorted set ranges, and their conversion to ranks.
//!
//! A range is given by score (`(1.5 +inf`), lexicographically (`[a (b`) or by rank (`0 -1`).
//!
//! Counterpart in C Redis: `zslParseRange`, `zslParseLexRange`, `zzlFirstInRange` and related functions.

use std::cmp::Ordering;
use std::ops::Range;

use redstart_base::float::parse_f64;

use crate::call::{Args, CmdError};
use crate::value::ZsetRef;

/// Whether a sorted set range is given by rank, by score or lexicographically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Bounds<'a> {
    /// The first and last rank. Negative ranks count from the end.
    Rank(i64, i64),
    Score(Edge<f64>, Edge<f64>),
    Lex(LexEdge<'a>, LexEdge<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Edge<T> {
    at: T,
    exclusive: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LexEdge<'a> {
    First,
    Last,
    At(Edge<&'a [u8]>),
}

impl<'a> Bounds<'a> {
    /// Parses the two bounds that start at argument `at`. If `swapped` is true, a score or lexicographic range has its
    /// upper bound first. Rank bounds are never swapped.
    pub fn parse(args: Args<'a>, at: usize, by: By, swapped: bool) -> Result<Bounds<'a>, CmdError> {
        let (low, high) = if swapped && by != By::Rank { (at + 1, at) } else { (at, at + 1) };
        let not_float = CmdError::Fixed("ERR min or max is not a float");
        let not_item = CmdError::Fixed("ERR min or max not valid string range item");
        Ok(match by {
            By::Rank => Bounds::Rank(args.int(low)?, args.int(high)?),
            By::Score => match (score_edge(args.get(low)), score_edge(args.get(high))) {
                (Some(low), Some(high)) => Bounds::Score(low, high),
                _ => return Err(not_float),
            },
            By::Lex => match (lex_edge(args.get(low)), lex_edge(args.get(high))) {
                (Some(low), Some(high)) => Bounds::Lex(low, high),
                _ => return Err(not_item),
            },
        })
    }

    /// Returns the ranks within the bounds, counted from the lowest score. With `reverse`, rank bounds are interpreted
    /// as counting from the highest score.
    pub(crate) fn ranks(&self, zset: ZsetRef<'_>, reverse: bool) -> Range<usize> {
        let len = zset.len();
        let (start, end) = match *self {
            Bounds::Rank(first, last) => {
                let ranks = index_range(first, last, len);
                return if reverse { len - ranks.end..len - ranks.start } else { ranks };
            }
            Bounds::Score(low, high) => {
                let start = zset.count_below(low.at, low.exclusive);
                let end = if start == len { len } else { zset.count_below(high.at, !high.exclusive) };
                (start, end)
            }
            Bounds::Lex(low, high) => (lex_rank(zset, low, false), lex_rank(zset, high, true)),
        };
        start..end.max(start)
    }
}

/// Converts the inclusive indices `first..=last` to a range within `len`. Negative indices count from the end.
fn index_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_end = |i: i64| if i < 0 { i.saturating_add(len) } else { i };
    let (first, last) = (from_end(first).max(0), from_end(last).min(len - 1));
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

/// Returns the rank at which a lexicographic bound falls, which is the number of members before it. A member equal to
/// the bound counts as before an inclusive upper bound or an exclusive lower bound.
fn lex_rank(zset: ZsetRef<'_>, edge: LexEdge<'_>, upper: bool) -> usize {
    match edge {
        LexEdge::First => 0,
        LexEdge::Last => zset.len(),
        LexEdge::At(Edge { at, exclusive }) if exclusive == upper => zset.partition(|member| order(member, at).is_lt()),
        LexEdge::At(Edge { at, .. }) => zset.partition(|member| order(member, at).is_le()),
    }
}

/// Compares two byte strings, avoiding the `memcmp` call if their first bytes differ.
#[inline(always)]
fn order(one: &[u8], other: &[u8]) -> Ordering {
    one.first().cmp(&other.first()).then_with(|| one.cmp(other))
}

/// Parses a score bound like C's `strtod`. A leading `(` makes the bound exclusive.
///
/// Quirks: parsing stops at a NUL byte, an empty string is 0, leading whitespace is allowed, and a value that overflows
/// is infinite.
fn score_edge(arg: &[u8]) -> Option<Edge<f64>> {
    let (exclusive, arg) = match arg {
        [b'(', rest @ ..] => (true, rest),
        _ => (false, arg),
    };
    let arg = arg.split(|&b| b == 0).next().unwrap_or_default();
    if arg.is_empty() {
        return Some(Edge { at: 0.0, exclusive });
    }
    let blanks = arg.iter().take_while(|&&b| b == b' ' || (9..=13).contains(&b)).count();
    let number = &arg[blanks..];
    let at = parse_f64(number).or_else(|| {
        let lax: f64 = std::str::from_utf8(number).ok()?.parse().ok()?;
        (!lax.is_nan()).then_some(lax)
    })?;
    Some(Edge { at, exclusive })
}

/// Parses a lexicographic bound: `-`, `+`, `[member` or `(member`. Quirk: after `-` or `+`, a NUL byte ends the
/// argument.
fn lex_edge(arg: &[u8]) -> Option<LexEdge<'_>> {
    match arg {
        [b'-'] | [b'-', 0, ..] => Some(LexEdge::First),
        [b'+'] | [b'+', 0, ..] => Some(LexEdge::Last),
        [b'(', at @ ..] => Some(LexEdge::At(Edge { at, exclusive: true })),
        [b'[', at @ ..] => Some(LexEdge::At(Edge { at, exclusive: false })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;
    use redstart_base::resp::Argv;

    use super::*;
    use crate::value::{Limits, Zset};

    #[test]
    fn score_bounds_are_parsed_like_strtod() {
        let at = |arg: &[u8]| score_edge(arg).map(|edge| (edge.at, edge.exclusive));
        assert_eq!(at(b""), Some((0.0, false)));
        assert_eq!(at(b"("), Some((0.0, true)));
        assert_eq!(at(b" 1.5"), Some((1.5, false)));
        assert_eq!(at(b"(+1e400"), Some((f64::INFINITY, true)));
        assert_eq!(at(b"-inf"), Some((f64::NEG_INFINITY, false)));
        assert_eq!(at(b"0x10"), Some((16.0, false)));
        assert_eq!(at(b"5\0x"), Some((5.0, false)));
        for bad in [&b"nan"[..], b"1 ", b"x", b"((1", b" ", b"1_0", b"( "] {
            assert_eq!(at(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn range_bounds_convert_to_ranks() {
        let limits = Limits::new(HashSeed::new(1));
        let mut zset = Zset::new();
        for (member, score) in [("a", 1.0), ("b", 2.0), ("c", 2.0), ("d", 3.0)] {
            zset.insert(member.as_bytes(), score, &limits);
        }
        let ranks = |by, reverse, low: &str, high: &str| {
            let argv = Argv::from_args(&[low.as_bytes(), high.as_bytes()]);
            let bounds = Bounds::parse(Args::of(&argv), 0, by, reverse).expect("well formed");
            bounds.ranks(zset.as_ref(), reverse)
        };
        assert_eq!(ranks(By::Score, false, "2", "2"), 1..3);
        assert_eq!(ranks(By::Score, false, "(1", "(3"), 1..3);
        assert_eq!(ranks(By::Score, false, "(2", "2"), 3..3);
        assert_eq!(ranks(By::Score, true, "inf", "2"), 1..4);
        assert_eq!(ranks(By::Score, false, "3", "1"), 3..3);
        assert_eq!(ranks(By::Lex, false, "[b", "(d"), 1..3);
        assert_eq!(ranks(By::Lex, false, "(b", "+"), 2..4);
        assert_eq!(ranks(By::Lex, true, "+", "-"), 0..4);
        assert_eq!(ranks(By::Rank, false, "1", "-2"), 1..3);
        assert_eq!(ranks(By::Rank, true, "0", "0"), 3..4);
        assert_eq!(ranks(By::Rank, false, "-100", "100"), 0..4);
        assert!(ranks(By::Rank, false, "5", "9").is_empty());
    }
}
