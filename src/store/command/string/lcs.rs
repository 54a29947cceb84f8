//! LCS: the longest common subsequence of two strings, its length, or the positions of its runs.
//!
//! The dynamic programming table has one bit per pair of prefixes and is computed 64 cells at a time (Hyyrö, 2004). A
//! request is rejected if Redis' table, with four bytes per cell, would exceed `proto-max-bulk-len`. Backtracking from
//! the last cell yields one longest subsequence in reverse, and adjacent bytes are merged into runs.
//!
//! Counterpart in C Redis: `lcsCommand`. If there are several longest subsequences, both find the same one with the
//! same runs.

use redstart_base::resp::ReplyBuf;

use super::{STRING_SPEC, bytes_of};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, ValueBuf};

pub(crate) const LCS: DataCommand = Command::new(
    lcs,
    Spec {
        name: "lcs",
        arity: -3,
        flags: READONLY,
        keys: &[KeySpec::range(1, 1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "7.0.0",
        complexity: "O(N*M) for strings of lengths N and M.",
        summary: "Finds the longest common subsequence of two strings.",
        syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
        ..STRING_SPEC
    },
);

fn lcs(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let a = string_of(ks, call, 1);
    let b = string_of(ks, call, 2);
    let (a, b) = (a?, b?);
    let options = Options::parse(call.args)?;
    check_size(a.len(), b.len(), ks.settings.max_string)?;
    if options.len {
        call.reply.len_of(length(&a, &b));
        return Ok(());
    }
    let table = Table::new(&a, &b)?;
    if options.idx {
        reply_runs(call.reply, &runs(&table, &a, &b), table.length, &options);
    } else {
        let mut common: Vec<u8> = table.walk(&a, &b).map(|(i, _)| a[i]).collect();
        common.reverse();
        call.reply.bulk(&common);
    }
    Ok(())
}

/// Returns the string stored at the key in argument `i`. A missing key counts as an empty string.
fn string_of(ks: &mut Keyspace, call: &mut Call<'_>, i: usize) -> Result<Vec<u8>, CmdError> {
    let mut buf = ValueBuf::new();
    match ks.read(call.arg(i), call) {
        None => Ok(Vec::new()),
        Some(entry) => bytes_of(entry, &mut buf)
            .map(<[u8]>::to_vec)
            .map_err(|_| CmdError::Fixed("ERR The specified keys must contain string values")),
    }
}

#[derive(Default)]
struct Options {
    len: bool,
    idx: bool,
    with_len: bool,
    min_len: i64,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, CmdError> {
        let mut options = Options::default();
        let mut i = 3;
        while i < args.len() {
            match i {
                _ if args.is(i, "IDX") => options.idx = true,
                _ if args.is(i, "LEN") => options.len = true,
                _ if args.is(i, "WITHMATCHLEN") => options.with_len = true,
                _ if args.is(i, "MINMATCHLEN") && i + 1 < args.len() => {
                    i += 1;
                    options.min_len = args.int(i)?;
                }
                _ => return Err(CmdError::Syntax),
            }
            i += 1;
        }
        if options.len && options.idx {
            return Err(CmdError::Fixed("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

/// Rejects strings whose LCS dynamic programming table would exceed `limit` bytes. The LEN option needs no table, but
/// has the same limit.
fn check_size(a: usize, b: usize, limit: u64) -> CmdResult {
    const LONGEST: usize = u32::MAX as usize - 2;
    if a > LONGEST || b > LONGEST {
        return Err(CmdError::Fixed("ERR String too long for LCS"));
    }
    let bytes = (a as u128 + 1) * (b as u128 + 1) * size_of::<u32>() as u128;
    if bytes > u128::from(limit) {
        return Err(CmdError::Fixed("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"));
    }
    Ok(())
}

/// Computes the bit-packed LCS [`Table`] in strips of 64 columns, and calls `each` with every 64-bit word in storage
/// order. Returns the LCS length. `carries` holds one carry bit per byte of `a`, passed from one strip to the next.
#[inline(always)]
fn sweep(a: &[u8], b: &[u8], carries: &mut [bool], mut each: impl FnMut(u64)) -> usize {
    let (mut positions_of, mut length) = ([0u64; 256], 0);
    for strip in b.chunks(64) {
        strip.iter().enumerate().for_each(|(position, byte)| positions_of[usize::from(*byte)] |= 1 << position);
        let mut row = u64::MAX;
        for (byte, carry) in a.iter().zip(&mut *carries) {
            let equal = positions_of[usize::from(*byte)];
            let sum = u128::from(row) + u128::from(row & equal) + u128::from(*carry);
            (row, *carry) = (sum as u64 | row & !equal, sum >> 64 != 0);
            each(row);
        }
        length += row.count_zeros() as usize;
        strip.iter().for_each(|byte| positions_of[usize::from(*byte)] = 0);
    }
    length
}

/// Returns the length of the longest common subsequence.
fn length(a: &[u8], b: &[u8]) -> usize {
    let (short, long) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    sweep(short, long, &mut vec![false; short.len()], |_| ())
}

/// The bit-packed LCS table. Cell (i, j) is the LCS length of the first `i` bytes of one string and the first `j` bytes
/// of the other. In row i, bit j - 1 is 0 if cell (i, j) is greater than its left neighbour.
struct Table {
    /// The table's bits, stored in strips of 64 columns. Each strip has one word per row, starting at row 1.
    words: Vec<u64>,
    rows: usize,
    length: usize,
}

impl Table {
    fn new(a: &[u8], b: &[u8]) -> Result<Table, CmdError> {
        let (mut words, mut carries) = (Vec::new(), Vec::new());
        words
            .try_reserve_exact(a.len() * b.len().div_ceil(64))
            .and_then(|()| carries.try_reserve_exact(a.len()))
            .map_err(|_| CmdError::Fixed("ERR Insufficient memory, failed allocating transient memory for LCS"))?;
        carries.resize(a.len(), false);
        let length = sweep(a, b, &mut carries, |word| words.push(word));
        Ok(Table { words, rows: a.len(), length })
    }

    /// Returns true if cell (i, j) is greater than its left neighbour. Both indices start at 1.
    fn grows_at(&self, i: usize, j: usize) -> bool {
        self.words[(j - 1) / 64 * self.rows + i - 1] >> ((j - 1) % 64) & 1 == 0
    }

    /// Backtracks through the LCS table. Yields the indices in `a` and `b` of each byte of the subsequence, last byte
    /// first.
    fn walk<'a>(&'a self, a: &'a [u8], b: &'a [u8]) -> impl Iterator<Item = (usize, usize)> + 'a {
        let (mut i, mut j) = (a.len(), b.len());
        std::iter::from_fn(move || {
            while i > 0 && j > 0 {
                if a[i - 1] == b[j - 1] {
                    (i, j) = (i - 1, j - 1);
                    return Some((i, j));
                }
                if self.grows_at(i, j) {
                    i -= 1;
                } else {
                    j -= 1;
                }
            }
            None
        })
    }
}

/// A run of common bytes that are contiguous in both strings.
struct Run {
    a: usize,
    b: usize,
    len: usize,
}

/// Returns the parts of the longest common subsequence that are contiguous in both strings, last part first.
fn runs(table: &Table, a: &[u8], b: &[u8]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (i, j) in table.walk(a, b) {
        match runs.last_mut() {
            Some(run) if (run.a, run.b) == (i + 1, j + 1) => *run = Run { a: i, b: j, len: run.len + 1 },
            _ => runs.push(Run { a: i, b: j, len: 1 }),
        }
    }
    runs
}

fn reply_runs(reply: &mut ReplyBuf, runs: &[Run], length: usize, options: &Options) {
    let matches: Vec<&Run> = runs.iter().filter(|run| run.len as i64 >= options.min_len).collect();
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(matches.len());
    for run in matches {
        reply.array(2 + usize::from(options.with_len));
        for start in [run.a, run.b] {
            reply.array(2);
            reply.len_of(start);
            reply.len_of(start + run.len - 1);
        }
        if options.with_len {
            reply.len_of(run.len);
        }
    }
    reply.bulk(b"len");
    reply.len_of(length);
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// Computes the LCS lengths for all pairs of prefixes with the textbook algorithm.
    fn naive_table(a: &[u8], b: &[u8]) -> Vec<Vec<usize>> {
        let mut cells = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, j) in (0..a.len()).flat_map(|i| (0..b.len()).map(move |j| (i, j))) {
            cells[i + 1][j + 1] = if a[i] == b[j] { cells[i][j] + 1 } else { cells[i][j + 1].max(cells[i + 1][j]) };
        }
        cells
    }

    #[test]
    fn lcs_table_and_runs_match_naive_algorithm() {
        let mut rng = Rng::new(3);
        for round in 0..500 {
            let mut random_string = || -> Vec<u8> {
                let (longest, letters) = ([9, 70, 200][round % 3], 1 + rng.below(40));
                (0..rng.index(longest)).map(|_| rng.below(letters) as u8).collect()
            };
            let (a, b) = (random_string(), random_string());
            let (table, cells) = (Table::new(&a, &b).unwrap(), naive_table(&a, &b));
            for (i, j) in (1..=a.len()).flat_map(|i| (1..=b.len()).map(move |j| (i, j))) {
                assert_eq!(table.grows_at(i, j), cells[i][j] > cells[i][j - 1], "{i} {j} in round {round}");
            }
            let wanted = cells[a.len()][b.len()];
            assert_eq!((table.length, length(&a, &b)), (wanted, wanted));
            let runs = runs(&table, &a, &b);
            assert_eq!(runs.iter().map(|run| run.len).sum::<usize>(), wanted);
            for run in &runs {
                assert_eq!(a[run.a..run.a + run.len], b[run.b..run.b + run.len]);
            }
            let descends = |w: &[Run]| w[1].a + w[1].len <= w[0].a && w[1].b + w[1].len <= w[0].b;
            assert!(runs.windows(2).all(descends));
        }
    }
}
