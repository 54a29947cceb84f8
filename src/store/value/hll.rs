//! HyperLogLog: estimates the number of distinct elements to about 1% in at most 12 KiB.
//!
//! A HyperLogLog is a string in a dense or sparse encoding. Both are bit-identical to those of Redis, because clients
//! can GET and SET them and RDB files contain them.
//!
//! Invariants: [`encoding`] checks only the header, so the body may still be invalid. Functions that traverse the body
//! report that as [`Corrupt`] and never read out of bounds.
//!
//! Counterpart in C Redis: the first two thirds of `hyperloglog.c`.
//!
//! ```text
//! bytes 0..4   HYLL
//! byte  4      0: dense, 1: sparse
//! bytes 5..8   unused
//! bytes 8..16  the cached estimate, little endian; the highest bit marks it as stale
//! from 16      dense:  16,384 registers of 6 bits, lowest bits first, in 12,288 bytes
//!              sparse: run-length encoded registers, see `sparse`
//! ```
//!
//! The low 14 bits of an element's hash select a register. The register stores the maximum number of trailing zeros
//! seen in the other 50 bits, plus one.

use redstart_base::murmur::murmur64a;

mod dense;
mod estimate;
mod sparse;
#[cfg(test)]
mod tests;

pub(crate) use estimate::estimate;
pub(crate) use sparse::{Run, runs};

pub(crate) const HEADER: usize = 16;
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;
pub(crate) const DENSE_LEN: usize = HEADER + REGISTERS / 4 * 3;
/// The largest value that a 6-bit dense register can hold. Adding elements never produces a value this large.
pub(crate) const REGISTER_MAX: u8 = 63;

const INDEX_BITS: u32 = 14;
const RUN_BITS: u32 = 64 - INDEX_BITS;
const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const ESTIMATE: std::ops::Range<usize> = 8..16;
const STALE: u8 = 0x80;

/// All registers, unpacked to one byte each.
pub type Registers = [u8; REGISTERS];
/// The number of registers that have each value.
pub(crate) type Histogram = [u32; REGISTER_MAX as usize + 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Dense,
    Sparse,
}

/// The error for a string that has a HyperLogLog header but an invalid body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// Returns the encoding of a string with a valid HyperLogLog header, or `None`.
pub fn encoding(hll: &[u8]) -> Option<Encoding> {
    if hll.len() < HEADER || !hll.starts_with(MAGIC) {
        return None;
    }
    match hll[ENCODING_AT] {
        0 if hll.len() == DENSE_LEN => Some(Encoding::Dense),
        1 => Some(Encoding::Sparse),
        _ => None,
    }
}

fn is_dense(hll: &[u8]) -> bool {
    hll[ENCODING_AT] == 0
}

/// Returns an empty HyperLogLog in the sparse encoding.
pub(crate) fn empty() -> Vec<u8> {
    // Leave room for the first runs, so that appending them does not reallocate.
    let mut hll = Vec::with_capacity(2 * HEADER);
    hll.resize(HEADER, 0);
    hll[..MAGIC.len()].copy_from_slice(MAGIC);
    hll[ENCODING_AT] = 1;
    Run::zeros(REGISTERS).write(&mut hll);
    hll
}

/// Returns the cached estimate, or `None` if it is stale.
pub(crate) fn cached_estimate(hll: &[u8]) -> Option<u64> {
    let bytes: [u8; 8] = hll[ESTIMATE].try_into().expect("the cached estimate has eight bytes");
    (bytes[7] & STALE == 0).then_some(u64::from_le_bytes(bytes))
}

pub(crate) fn set_cached_estimate(hll: &mut [u8], estimate: u64) {
    hll[ESTIMATE].copy_from_slice(&estimate.to_le_bytes());
}

pub(crate) fn invalidate_estimate(hll: &mut [u8]) {
    hll[ESTIMATE.end - 1] |= STALE;
}

/// Adds an element. Returns true if a register changed. `sparse_max` is `hll-sparse-max-bytes`.
pub(crate) fn add(hll: &mut Vec<u8>, element: &[u8], sparse_max: usize) -> Result<bool, Corrupt> {
    let (index, value) = register_for(element);
    raise(hll, index, value, sparse_max)
}

/// Returns the register index and register value for an element.
pub(crate) fn register_for(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, 0xadc8_3b19);
    // A sentinel bit limits the count of zeros to `RUN_BITS`.
    let run = hash >> INDEX_BITS | 1 << RUN_BITS;
    (hash as usize & (REGISTERS - 1), run.trailing_zeros() as u8 + 1)
}

/// Sets a register to `value` if its current value is lower. Returns true if it changed.
pub(crate) fn raise(hll: &mut Vec<u8>, index: usize, value: u8, sparse_max: usize) -> Result<bool, Corrupt> {
    let mut from = sparse::RunPos::FIRST;
    raise_from(hll, &mut from, index, value, sparse_max)
}

/// Like [`raise`], but in the sparse encoding the search for the register starts at `from`. Intended for updates in
/// ascending register order.
fn raise_from(
    hll: &mut Vec<u8>,
    from: &mut sparse::RunPos,
    index: usize,
    value: u8,
    sparse_max: usize,
) -> Result<bool, Corrupt> {
    if is_dense(hll) {
        return Ok(raise_dense(&mut hll[HEADER..], index, value));
    }
    match sparse::raise(hll, from, index, value, sparse_max)? {
        sparse::Raised::No => Ok(false),
        sparse::Raised::Yes => {
            invalidate_estimate(hll);
            Ok(true)
        }
        sparse::Raised::TooLarge => {
            make_dense(hll)?;
            Ok(raise_dense(&mut hll[HEADER..], index, value))
        }
    }
}

/// Converts a HyperLogLog to the dense encoding. Returns true if it was sparse.
pub(crate) fn make_dense(hll: &mut Vec<u8>) -> Result<bool, Corrupt> {
    if is_dense(hll) {
        return Ok(false);
    }
    let mut registers = [0; REGISTERS];
    merge(&mut registers, hll)?;
    store_dense(hll, &registers);
    Ok(true)
}

/// Stores `registers` in the dense encoding, keeping the rest of the header.
fn store_dense(hll: &mut Vec<u8>, registers: &Registers) {
    hll[ENCODING_AT] = 0;
    if hll.len() != DENSE_LEN {
        hll.reserve_exact(DENSE_LEN.saturating_sub(hll.len()));
        hll.resize(DENSE_LEN, 0);
    }
    dense::pack(registers, (&mut hll[HEADER..]).try_into().expect("the buffer was resized to the dense length"));
}

/// Unpacks four dense registers from three bytes.
#[inline]
fn unpack(three: &[u8]) -> [u8; 4] {
    let packed = three[0] as u32 | (three[1] as u32) << 8 | (three[2] as u32) << 16;
    [packed as u8 & 63, (packed >> 6) as u8 & 63, (packed >> 12) as u8 & 63, (packed >> 18) as u8]
}

/// Returns one register of the dense encoding.
pub(crate) fn dense_register(registers: &[u8], index: usize) -> u8 {
    unpack(&registers[index / 4 * 3..][..3])[index % 4]
}

pub(crate) fn set_dense_register(registers: &mut [u8], index: usize, value: u8) {
    let three = &mut registers[index / 4 * 3..][..3];
    let shift = index % 4 * 6;
    let packed = three[0] as u32 | (three[1] as u32) << 8 | (three[2] as u32) << 16;
    let packed = packed & !(63 << shift) | (value as u32 & 63) << shift;
    three.copy_from_slice(&packed.to_le_bytes()[..3]);
}

/// Like [`raise`], for dense registers without the header.
pub(crate) fn raise_dense(registers: &mut [u8], index: usize, value: u8) -> bool {
    let lower = dense_register(registers, index) < value;
    if lower {
        set_dense_register(registers, index, value);
    }
    lower
}

/// Merges `hll` into `registers`, taking the maximum of each register.
pub fn merge(registers: &mut Registers, hll: &[u8]) -> Result<(), Corrupt> {
    if is_dense(hll) {
        dense::raise(registers, hll[HEADER..].try_into().map_err(|_| Corrupt)?);
        return Ok(());
    }
    sparse::for_each_run(hll, |at, run| {
        let values = &mut registers[at..at + run.len];
        // Skip runs of zero registers, which are the most common and do not change the maximum.
        if run.value > 0 {
            values.iter_mut().for_each(|register| *register = (*register).max(run.value));
        }
    })
}

/// Writes merged `registers` back to `hll`, which must be one of the merge's inputs. `force_dense` selects the dense
/// encoding.
pub(crate) fn store(
    hll: &mut Vec<u8>,
    registers: &Registers,
    force_dense: bool,
    sparse_max: usize,
) -> Result<(), Corrupt> {
    if force_dense {
        store_dense(hll, registers);
    } else {
        raise_all(hll, registers, sparse_max)?;
    }
    invalidate_estimate(hll);
    Ok(())
}

/// Sets each register of `hll` to its value in `registers` if that is higher. Usually few change, because most
/// registers are zero in both.
fn raise_all(hll: &mut Vec<u8>, registers: &Registers, sparse_max: usize) -> Result<(), Corrupt> {
    const CHUNK_LEN: usize = 64;
    let mut own = [0; REGISTERS];
    merge(&mut own, hll)?;
    let mut from = sparse::RunPos::FIRST;
    let pairs = registers.as_chunks::<CHUNK_LEN>().0.iter().zip(own.as_chunks().0);
    for (chunk, (new, old)) in pairs.enumerate().filter(|(_, (new, old))| new != old) {
        for (i, (&value, _)) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| new > old) {
            raise_from(hll, &mut from, chunk * CHUNK_LEN + i, value, sparse_max)?;
        }
    }
    Ok(())
}

/// Returns the estimated number of distinct elements.
pub(crate) fn count(hll: &[u8]) -> Result<u64, Corrupt> {
    let mut histogram = [0; 64];
    if is_dense(hll) {
        // Use four histograms, so that adjacent registers with equal values do not stall on the same counter.
        let mut partial = [[0u32; 64]; 4];
        for three in hll[HEADER..].as_chunks::<3>().0 {
            let values = unpack(three);
            partial.iter_mut().zip(values).for_each(|(counts, value)| counts[value as usize] += 1);
        }
        for counts in partial {
            histogram.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
    } else {
        sparse::for_each_run(hll, |_, run| histogram[run.value as usize] += run.len as u32)?;
    }
    Ok(estimate(&histogram))
}

/// Like [`count`], for unpacked registers.
pub(crate) fn count_registers(registers: &Registers) -> u64 {
    // There are only about a dozen distinct register values, so one vectorised pass per value is faster than a scalar
    // pass over the registers.
    const BLOCK: usize = 2048;
    let mut histogram = [0; 64];
    for block in registers.as_chunks::<BLOCK>().0 {
        let (least, most) = block.iter().fold((u8::MAX, 0), |(least, most), own| (least.min(*own), most.max(*own)));
        for value in least..=most {
            histogram[usize::from(value)] += count_equal(block, value);
        }
    }
    estimate(&histogram)
}

/// Returns the number of registers that equal `value`. If this function is inlined into a loop over the values, the
/// compiler generates code that is ten times slower.
#[inline(never)]
fn count_equal<const N: usize>(registers: &[u8; N], value: u8) -> u32 {
    // The count of a row fits in a byte, which lets the compiler compare many registers at once.
    let in_row = |row: &[u8; 128]| row.iter().fold(0, |count, own| count + u8::from(*own == value));
    registers.as_chunks().0.iter().map(|row| u32::from(in_row(row))).sum()
}
