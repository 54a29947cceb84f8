//! ARLEN, ARCOUNT and ARINFO: the size and shape of an array.
//!
//! ARINFO describes the slices and the directory in which Redis stores an array. Redstart has neither, and reports those
//! that Redis would build if the elements were set in ascending order.
//!
//! Counterpart in C Redis: `arlenCommand`, `arcountCommand`, `arinfoCommand`.

use super::READ;
use super::cursor::next_index;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Limits;
use crate::value::array::{Array, ArrayRef};

const SIZE: Spec = Spec { arity: 2, flags: READONLY.or(FAST), syntax: "key", ..READ };

pub(super) const ARLEN: DataCommand = Command::new(
    arlen,
    Spec {
        name: "arlen",
        complexity: "O(log N) for an array of N elements.",
        summary: "Returns the highest used index of an array, plus one.",
        ..SIZE
    },
);

fn arlen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<Array>(call.arg(1), call)?.map_or(0, ArrayRef::end);
    call.reply.unsigned(len);
    Ok(())
}

pub(super) const ARCOUNT: DataCommand = Command::new(
    arcount,
    Spec { name: "arcount", complexity: "O(1)", summary: "Returns the number of elements in an array.", ..SIZE },
);

fn arcount(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = ks.read_typed::<Array>(call.arg(1), call)?.map_or(0, ArrayRef::count);
    call.reply.len_of(count);
    Ok(())
}

pub(super) const ARINFO: DataCommand = Command::new(
    arinfo,
    Spec {
        name: "arinfo",
        arity: -2,
        complexity: "O(N) for an array of N slices.",
        summary: "Returns information about an array.",
        syntax: "key [FULL]",
        ..READ
    },
);

fn arinfo(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let is_full = match call.args.len() {
        2 => false,
        3 if call.args.is(2, "FULL") => true,
        _ => return Err(CmdError::Syntax),
    };
    let limits = ks.settings.limits;
    let array = ks.read_typed::<Array>(call.arg(1), call)?.ok_or(CmdError::NoSuchKey)?;
    let slices = if is_full { Slices::of(array, &limits) } else { Slices::default() };
    let slice_count = if is_full { slices.dense + slices.sparse } else { array.count_blocks(limits.array_slice_size) };
    let (directory_size, directory_blocks) = directory(array, limits.array_slice_size);
    let counts = [
        ("count", array.count() as u64),
        ("len", array.end()),
        ("next-insert-index", next_index(array).unwrap_or(0)),
        ("slices", slice_count),
        ("directory-size", directory_size),
        ("super-dir-entries", directory_blocks),
        ("slice-size", limits.array_slice_size),
        ("dense-slices", slices.dense),
        ("sparse-slices", slices.sparse),
    ];
    let ratios = [
        ("avg-dense-size", slices.dense_slots, slices.dense),
        ("avg-dense-fill", slices.dense_elements, slices.dense_slots),
        ("avg-sparse-size", slices.sparse_slots, slices.sparse),
    ];
    let (counts, ratios) = if is_full { (&counts[..], &ratios[..]) } else { (&counts[..7], &ratios[..0]) };
    call.reply.map(counts.len() + ratios.len());
    for &(name, count) in counts {
        call.reply.bulk(name.as_bytes());
        call.reply.unsigned(count);
    }
    for &(name, dividend, divisor) in ratios {
        call.reply.bulk(name.as_bytes());
        call.reply.double(dividend as f64 / divisor.max(1) as f64);
    }
    Ok(())
}

const SLICES_PER_BLOCK: u64 = 2048;
const MIN_BLOCKS: u64 = 4;
const MIN_DENSE_SLOTS: u64 = 8;
const MIN_SPARSE_SLOTS: u64 = 4;

/// Totals over the slices that have elements.
#[derive(Default)]
struct Slices {
    dense: u64,
    dense_slots: u64,
    dense_elements: u64,
    sparse: u64,
    sparse_slots: u64,
}

impl Slices {
    fn of(array: ArrayRef<'_>, limits: &Limits) -> Slices {
        let mut slices = Slices::default();
        array.for_each_block(limits.array_slice_size, |slice| {
            let count = slice.count as u64;
            if count > limits.array_sparse_kmax {
                slices.dense += 1;
                slices.dense_slots += (slice.last - slice.first + 1).next_power_of_two().max(MIN_DENSE_SLOTS);
                slices.dense_elements += count;
            } else {
                slices.sparse += 1;
                slices.sparse_slots += count.next_power_of_two().max(MIN_SPARSE_SLOTS).min(limits.array_sparse_kmax);
            }
        });
        slices
    }
}

/// Returns the capacity of the directory and its number of blocks. A directory of low slices has no blocks.
fn directory(array: ArrayRef<'_>, slice_size: u64) -> (u64, u64) {
    let last_slice = array.end().saturating_sub(1) / slice_size;
    if last_slice < SLICES_PER_BLOCK {
        return ((last_slice + 1).next_power_of_two(), 0);
    }
    let blocks = array.count_blocks(slice_size * SLICES_PER_BLOCK);
    (blocks.next_power_of_two().max(MIN_BLOCKS), blocks)
}
