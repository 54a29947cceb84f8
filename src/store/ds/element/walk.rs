//! Searching and skipping in a run of encoded elements, without decoding them.
//!
//! Each step depends on the length read in the previous one, which costs about six CPU cycles. Where consecutive
//! elements have the same length, a fixed stride removes that dependency.
//!
//! Invariants: elements are canonical, as produced by [`Elem::parse`] and [`encode`](super::encode), so two elements
//! are equal exactly if their encodings are.

use std::iter::zip;

use redstart_base::bytes::is_same;

use super::{Elem, INT_LENS, head, skip};

/// With fewer bytes or elements than these limits, stepping one element at a time is faster than trying to jump over
/// equal-length elements with a fixed stride.
const FEW_BYTES: usize = 256;
const FEW_ELEMENTS: usize = 16;

/// Returns the offset of the first element equal to `string`, checking every `step`-th element from offset `at`.
pub fn find(run: &[u8], mut at: usize, string: &[u8], step: usize) -> Option<usize> {
    let (elem, mut buf) = (Elem::parse(string), [0; 9]);
    let head_len = head(elem, &mut buf);
    let (head, string) = (&buf[..head_len], if let Elem::Str(string) = elem { string } else { &[] });
    let mut probe = Probe::of(head, string);
    loop {
        if run.len() >= at + FEW_BYTES {
            at = probe.skip_by_stride(run, at, step);
        }
        at = match step {
            1 => probe.first(run, at, 1),
            2 => probe.first(run, at, 2),
            3 if run.len() >= at + FEW_BYTES => probe.first_of_triples(run, at),
            3 => probe.first(run, at, 3),
            _ => probe.first(run, at, step),
        }?;
        let other = run.get(at + head_len..)?.get(..string.len())?;
        if is_same(other, string) && (head_len == 1 || run[at..].starts_with(head)) {
            return Some(at);
        }
        probe.refine(head_len, string, other);
        at = skip_each(run, at, step);
    }
}

/// Returns the offset of the first group of three elements, from offset `at`, that `is_wanted` accepts. `is_wanted`
/// receives the offsets of the group's first and last element.
#[inline(always)]
pub fn find_triple(run: &[u8], mut at: usize, mut is_wanted: impl FnMut(usize, usize) -> bool) -> Option<usize> {
    /// A fixed stride must pass this many groups to make up for the mispredicted branch at its end.
    const WORTHWHILE_GROUPS: usize = 8;
    let mut single_steps = 0;
    while at < run.len() {
        let start = at;
        let second = skip(&run[at..]);
        let third = skip_each(run, at + second, 1) - at;
        let stride = skip_each(run, at + third, 1) - at;
        let has_same_lengths = |group: &[u8]| {
            group.len() >= stride
                && usize::from(LENS[usize::from(group[0])]) == second
                && usize::from(LENS[usize::from(group[second])]) == third - second
                && usize::from(LENS[usize::from(group[third])]) == stride - third
        };
        loop {
            if is_wanted(at, at + third) {
                return Some(at);
            }
            at += stride;
            if !has_same_lengths(&run[at..]) {
                break;
            }
        }
        // While the lengths are irregular, try a stride ever more rarely.
        single_steps = if at - start >= WORTHWHILE_GROUPS * stride { 0 } else { 4 * single_steps + 4 };
        for _ in 0..single_steps {
            if at >= run.len() {
                return None;
            }
            let last = skip_each(run, at, 2);
            if is_wanted(at, last) {
                return Some(at);
            }
            at = skip_each(run, last, 1);
        }
    }
    None
}

/// The encoded length of an element by its first byte, or 0 if that byte does not determine it.
static LENS: [u8; 256] = {
    let mut lens = INT_LENS;
    let mut head = 0;
    while head < 0xc0 {
        lens[head as usize] = if head < 0x80 { 1 } else { head - 0x7f };
        head += 1;
    }
    lens
};

/// A cheap prefilter for a listpack search. It holds the first byte of the wanted element, and two more bytes in which
/// other elements are likely to differ. Only elements that match these bytes are compared in full.
#[derive(Clone, Copy)]
struct Probe {
    head: u8,
    /// Two bytes of the wanted element that are compared in addition to its first byte. `None` for a one-byte element.
    pair: Option<[u8; 2]>,
    /// The offset of `pair` from the start of the element.
    distance: usize,
}

impl Probe {
    /// Creates the search prefilter for an element. It compares the last two bytes of a string, where ids usually
    /// differ, or the low bytes of an integer.
    #[inline(always)]
    fn of(head: &[u8], string: &[u8]) -> Probe {
        let end = (head.len() + string.len()).saturating_sub(2);
        let (pair, distance) = match (head, string) {
            ([_, a, b, ..], []) => (Some([*a, *b]), 1),
            (_, [.., a, b]) | ([.., a], [b]) | ([a, b], []) => (Some([*a, *b]), end),
            _ => (None, 0),
        };
        Probe { head: head[0], pair, distance }
    }

    /// Adapts the search prefilter after `other` passed it wrongly: it now compares the first position where `other`
    /// differs from the wanted string.
    fn refine(&mut self, head_len: usize, string: &[u8], other: &[u8]) {
        let Some(last) = string.len().checked_sub(2) else { return };
        let words = zip(string.as_chunks::<8>().0, other.as_chunks::<8>().0).take_while(|(a, b)| a == b).count();
        let alike = 8 * words + zip(&string[8 * words..], &other[8 * words..]).take_while(|(a, b)| a == b).count();
        let at = alike.min(last);
        (self.pair, self.distance) = (Some([string[at], string[at + 1]]), head_len + at);
    }

    /// Returns the offset of the first element whose bytes match this prefilter, checking every `step`-th element from
    /// `at`.
    #[inline(always)]
    fn first(self, run: &[u8], mut at: usize, step: usize) -> Option<usize> {
        let Some(pair) = self.pair else {
            while *run.get(at)? != self.head {
                at = skip_each(run, at, step);
            }
            return Some(at);
        };
        let pairs = run.get(self.distance..)?;
        while *pairs.get(at..at + 2)? != pair || run[at] != self.head {
            at = skip_each(run, at, step);
        }
        Some(at)
    }

    /// Like `first` with a step of 3, for a long run.
    #[inline(never)]
    fn first_of_triples(self, run: &[u8], at: usize) -> Option<usize> {
        let Some(pair) = self.pair else { return find_triple(run, at, |at, _| run[at] == self.head) };
        let pairs = run.get(self.distance..)?;
        find_triple(run, at, |at, _| pairs.get(at..at + 2).is_some_and(|own| own == pair) && run[at] == self.head)
    }

    /// Skips elements that do not match this prefilter, jumping by a fixed stride for as long as they have equal
    /// lengths. Returns the offset reached.
    #[inline(never)]
    fn skip_by_stride(self, run: &[u8], at: usize, step: usize) -> usize {
        let (Some(pair), Some(stride)) = (self.pair, Stride::of(&run[at..], step)) else { return at };
        let differs = |group: &&[u8]| group.get(self.distance..).and_then(<[u8]>::first_chunk) != Some(&pair);
        let run = &run[at..];
        let passed = match step {
            1 => run.chunks_exact(stride.len).take_while(|own| own[0] == stride.heads[0] && differs(own)).count(),
            _ => stride.groups(run).take_while(differs).count(),
        };
        at + stride.len * passed
    }
}

/// The header bytes and lengths of one or two consecutive elements, a group that is expected to repeat, as with ids or
/// timestamps of equal length. While the header bytes match, a search can jump to the next group without waiting for
/// each length to load.
struct Stride {
    heads: [u8; 2],
    /// The offset of the group's last element. `len` is the length of the whole group.
    last: usize,
    len: usize,
}

impl Stride {
    /// Returns the header bytes and lengths of the first `elements` elements of `run`. Returns `None` for more than two
    /// elements, or if an element's length does not follow from its first byte alone.
    #[inline(always)]
    fn of(run: &[u8], elements: usize) -> Option<Stride> {
        let head = |at: usize| run.get(at).copied().filter(|head| !matches!(head, 0xe0..=0xf0));
        let first = head(0).filter(|_| elements <= 2)?;
        let last = if elements == 2 { skip(run) } else { 0 };
        Some(Stride { heads: [first, head(last)?], last, len: last + skip(&run[last..]) })
    }

    /// Splits `run` into groups of this stride's length, and yields them for as long as their header bytes match this
    /// stride's.
    #[inline(always)]
    fn groups<'a>(&self, run: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        run.chunks_exact(self.len).take_while(|group| group[0] == self.heads[0] && group[self.last] == self.heads[1])
    }
}

/// Returns the offset reached by skipping `elements` elements from `at`, or the end of the run if there are fewer.
#[inline]
pub fn after(run: &[u8], at: usize, elements: usize) -> usize {
    if elements < FEW_ELEMENTS { skip_each(run, at, elements) } else { far_after(run, at, elements) }
}

fn far_after(run: &[u8], mut at: usize, mut elements: usize) -> usize {
    if let Some(stride) = Stride::of(&run[at..], 2) {
        let groups = stride.groups(&run[at..]).take(elements / 2).count();
        (at, elements) = (at + groups * stride.len, elements - 2 * groups);
    }
    skip_each(run, at, elements)
}

#[inline(always)]
fn skip_each(run: &[u8], mut at: usize, elements: usize) -> usize {
    for _ in 0..elements {
        if at >= run.len() {
            break;
        }
        at += skip(&run[at..]);
    }
    at
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;
    use crate::ds::element::encode;

    /// Returns a random string of the given kind. Most kinds have a fixed length; some contain bytes that look like
    /// element headers, and some differ only in the middle.
    fn random_string(kind: u64, rng: &mut Rng) -> Vec<u8> {
        match kind {
            0 => format!("id:{:03}", rng.below(200)).into_bytes(),
            1 => (100_000 + rng.below(200)).to_string().into_bytes(),
            2 => (0..2).map(|_| [0x82, 0x81, 1, b'a'][rng.index(4)]).collect(),
            3 => rng.below(3).to_string().into_bytes(),
            4 => vec![0x82; rng.index(4)],
            5 => format!("/items/{:03}/{}/page", rng.below(30), rng.below(2)).into_bytes(),
            6 => (1_000_000_000_000 + (rng.below(3) << 16) + rng.below(3)).to_string().into_bytes(),
            _ => [vec![b'a'; 30], vec![b'a' + rng.below(2) as u8], vec![b'a'; 31 + rng.index(6)]].concat(),
        }
    }

    #[test]
    fn find_triple_visits_every_group_when_lengths_change() {
        let mut rng = Rng::new(2);
        for _ in 0..300 {
            let (mut run, mut groups, mut kinds) = (Vec::new(), Vec::new(), [0; 3]);
            for _ in 0..rng.index(150) {
                if rng.below(20) == 0 {
                    kinds[rng.index(3)] = rng.below(8);
                }
                let [first, _, last] = kinds.map(|kind| {
                    let at = run.len();
                    encode(&mut run, Elem::parse(&random_string(kind, &mut rng)));
                    at
                });
                groups.push((first, last));
            }
            let (wanted, mut visited) = (rng.index(160), Vec::new());
            let found = find_triple(&run, 0, |first, last| {
                visited.push((first, last));
                visited.len() > wanted
            });
            assert_eq!(found, groups.get(wanted).map(|group| group.0));
            assert_eq!(visited, groups[..groups.len().min(wanted + 1)]);
        }
    }

    #[test]
    fn strided_search_matches_stepwise_search() {
        let mut rng = Rng::new(1);
        for _ in 0..3000 {
            let (kinds, regular) = ([rng.below(8), rng.below(8)], rng.index(120));
            let (mut run, mut offsets, mut strings) = (Vec::new(), Vec::new(), Vec::new());
            for i in 0..rng.index(120) {
                strings.push(random_string(if i < regular { kinds[i % 2] } else { rng.below(8) }, &mut rng));
                offsets.push(run.len());
                encode(&mut run, Elem::parse(&strings[i]));
            }
            offsets.push(run.len());
            for step in [1, 2, 3, 1, 2, 3] {
                let (from, far, wanted) =
                    (rng.index(offsets.len()), rng.index(130), random_string(rng.below(8), &mut rng));
                assert_eq!(after(&run, offsets[from], far), offsets[(from + far).min(strings.len())]);
                let expected = (from..strings.len()).step_by(step).find(|i| strings[*i] == wanted);
                assert_eq!(find(&run, offsets[from], &wanted, step), expected.map(|i| offsets[i]));
            }
        }
    }
}
