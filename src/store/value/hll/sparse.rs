//! The sparse HyperLogLog encoding, which run-length encodes the registers.
//!
//! Invariants: values above [`VALUE_MAX`] cannot be represented, and the string never grows beyond the caller's limit.
//! The output is byte-identical to that of Redis, which merges only the runs near a change and leaves other mergeable
//! runs as they are.
//!
//! Counterpart in C Redis: `hllSparseSet` and its opcodes.
//!
//! ```text
//! 00llllll            ZERO:  1 to 64 registers are 0
//! 01llllll llllllll   XZERO: 1 to 16,384 registers are 0
//! 1vvvvvll            VAL:   1 to 4 registers have a value from 1 to 32
//! ```

use super::{Corrupt, HEADER, REGISTERS};

/// The largest register value that the sparse encoding can represent.
const VALUE_MAX: u8 = 32;
/// The maximum length of a one-byte run of zeros. `VALUES_MAX` is the maximum for a non-zero run.
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
/// The number of runs examined for merging after a change.
const MERGE_STEPS: usize = 5;

/// A run of consecutive registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub value: u8,
    pub len: usize,
    /// The encoded size in bytes.
    size: usize,
}

impl Run {
    pub(crate) fn zeros(len: usize) -> Run {
        Run { value: 0, len, size: if len > SHORT_ZEROS_MAX { 2 } else { 1 } }
    }

    fn of(value: u8, len: usize) -> Run {
        if value == 0 { Run::zeros(len) } else { Run { value, len, size: 1 } }
    }

    /// Returns true for the two-byte XZERO opcode, regardless of the run's length.
    pub(crate) fn is_long(&self) -> bool {
        self.size == 2
    }

    fn read(bytes: &[u8]) -> Option<Run> {
        let (&first, rest) = bytes.split_first()?;
        let low = (first & 0x3f) as usize;
        Some(match first >> 6 {
            0 => Run { value: 0, len: low + 1, size: 1 },
            // A truncated second byte is read as 0.
            1 => Run { value: 0, len: (low << 8 | rest.first().map_or(0, |&b| b as usize)) + 1, size: 2 },
            _ => Run { value: (first >> 2 & 0x1f) + 1, len: (first & 3) as usize + 1, size: 1 },
        })
    }

    /// Encodes the run. Only the first `size` bytes of the result are used.
    fn encode(self) -> [u8; 2] {
        let len = self.len - 1;
        match self.value {
            0 if self.is_long() => [0x40 | (len >> 8) as u8, len as u8],
            0 => [len as u8, 0],
            value => [0x80 | (value - 1) << 2 | len as u8, 0],
        }
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode()[..self.size]);
    }
}

/// Iterates over the runs of a sparse HyperLogLog and their byte offsets.
pub fn runs(hll: &[u8]) -> impl Iterator<Item = (usize, Run)> {
    let mut at = HEADER;
    std::iter::from_fn(move || {
        let run = Run::read(hll.get(at..)?)?;
        at += run.size;
        Some((at - run.size, run))
    })
}

/// Calls `visit` with the first register index of each run and the run. Fails unless the runs cover exactly `REGISTERS`
/// registers. A run that extends past the last register is not visited.
pub(super) fn for_each_run(hll: &[u8], mut visit: impl FnMut(usize, Run)) -> Result<(), Corrupt> {
    let mut index = 0;
    for (_, run) in runs(hll) {
        if index + run.len > REGISTERS {
            return Err(Corrupt);
        }
        visit(index, run);
        index += run.len;
    }
    (index == REGISTERS).ok_or(Corrupt)
}

pub(super) enum Raised {
    No,
    Yes,
    /// The update does not fit the sparse encoding, so the caller must convert to the dense one.
    TooLarge,
}

/// The byte offset and first register index of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RunPos {
    at: usize,
    index: usize,
}

impl RunPos {
    pub(super) const FIRST: RunPos = RunPos { at: HEADER, index: 0 };
}

/// Skips quickly to a position a few runs before the one that contains register `index`. Returns `from` if it is
/// already close.
fn seek_near(hll: &[u8], from: RunPos, index: usize) -> RunPos {
    let (mut before, mut pos) = (from, from);
    while let Some((bytes, registers)) = hll.get(pos.at..).and_then(<[u8]>::first_chunk).and_then(skip_eight_bytes)
        && pos.index + registers <= index
    {
        (before, pos) = (pos, RunPos { at: pos.at + bytes, index: pos.index + registers });
    }
    before
}

/// Returns the total encoded size and register count of the runs that start in the first eight bytes. Branch-free,
/// because the opcode types are unpredictable. Returns `None` if three consecutive bytes look like the start of an
/// XZERO, which Redis and Redstart never produce.
#[inline(always)]
fn skip_eight_bytes(bytes: &[u8; 9]) -> Option<(usize, usize)> {
    const ONES: u64 = u64::MAX / 0xff;
    const PAIRS: u64 = u64::MAX / 0xffff;
    let sum = |word: u64| ((word & (0xff * PAIRS)) + (word >> 8 & (0xff * PAIRS))).wrapping_mul(PAIRS) >> 48;
    let ([first @ .., _], [_, next @ ..]) = (*bytes, *bytes);
    let (word, next) = (u64::from_le_bytes(first), u64::from_le_bytes(next));
    // `values` has a 1 in every byte that matches the VAL opcode, and `like_long` in every byte that matches the first
    // byte of an XZERO.
    let values = word >> 7 & ONES;
    let like_long = word >> 6 & !values & ONES;
    if like_long & like_long << 8 & like_long << 16 != 0 {
        return None;
    }
    let long = like_long & !(like_long << 8);
    let (of_long, of_second) = (0xff * long, 0xff * (long << 8));
    let lens = word & ((0x3f * ONES) ^ (0x3c * values)) & !of_second;
    let runs = (ONES & !of_second).wrapping_mul(ONES) >> 56;
    let registers = runs + sum(lens & !of_long | next & of_long) + 256 * sum(lens & of_long);
    Some((8 + (long >> 56) as usize, registers as usize))
}

/// Sets one register to `value` if its current value is lower. The search starts at `from`, which is updated so that a
/// search for a later register can resume there.
pub(super) fn raise(
    hll: &mut Vec<u8>,
    from: &mut RunPos,
    index: usize,
    value: u8,
    max_bytes: usize,
) -> Result<Raised, Corrupt> {
    if value > VALUE_MAX {
        return Ok(Raised::TooLarge);
    }
    let [mut pos, mut before, mut earlier] = [seek_near(hll, *from, index); 3];
    let run = loop {
        let run = hll.get(pos.at..).and_then(Run::read).ok_or(Corrupt)?;
        if index < pos.index + run.len {
            break run;
        }
        (earlier, before) = (before, pos);
        pos = RunPos { at: pos.at + run.size, index: pos.index + run.len };
    };
    // Let the next search resume two runs before this one. Merging may extend the previous run over later registers,
    // and updating a run requires its predecessor.
    *from = if before == *from { RunPos::FIRST } else { earlier };
    let (at, first) = (pos.at, pos.index);
    if run.value >= value {
        return Ok(Raised::No);
    }
    let (mut parts, mut size) = ([0; 6], 0);
    let (left, right) = (index - first, first + run.len - 1 - index);
    for part in [Run::of(run.value, left), Run::of(value, 1), Run::of(run.value, right)] {
        if part.len > 0 {
            parts[size..size + 2].copy_from_slice(&part.encode());
            size += part.size;
        }
    }
    let split = &parts[..size];
    let old_end = (at + run.size).min(hll.len());
    if split.len() > run.size && hll.len() + split.len() - run.size > max_bytes {
        return Ok(Raised::TooLarge);
    }
    // A truncated final XZERO counts as two bytes, as in Redis 7.0.
    let len = hll.len() + split.len() - run.size;
    let tail = old_end..hll.len();
    hll.resize(hll.len().max(at + split.len() + tail.len()), 0);
    hll.copy_within(tail, at + split.len());
    hll[at..at + split.len()].copy_from_slice(split);
    hll.truncate(len);
    join_neighbours(hll, before.at);
    Ok(Raised::Yes)
}

/// Merges adjacent runs with the same value where possible, within `MERGE_STEPS` steps from `at`.
fn join_neighbours(hll: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_STEPS {
        let Some(run) = hll.get(at..).and_then(Run::read) else {
            return;
        };
        let next = if run.value == 0 { None } else { Run::read(&hll[at + 1..]) };
        match next {
            Some(next) if next.value == run.value && run.len + next.len <= VALUES_MAX => {
                hll[at] = Run::of(run.value, run.len + next.len).encode()[0];
                hll.remove(at + 1);
            }
            _ => at += run.size,
        }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn skip_eight_bytes_matches_decoding_the_runs() {
        let (mut rng, mut passed) = (Rng::new(4), 0);
        for _ in 0..20_000 {
            let mut hll = [0; HEADER + 9];
            rng.fill(&mut hll);
            let Some(at_once) = skip_eight_bytes(hll.last_chunk().unwrap()) else { continue };
            let begun = runs(&hll).take_while(|(at, _)| *at < HEADER + 8);
            assert_eq!(at_once, begun.fold((0, 0), |(bytes, len), (_, run)| (bytes + run.size, len + run.len)));
            passed += 1;
        }
        assert!(passed > 15_000, "{passed}");
    }
}
