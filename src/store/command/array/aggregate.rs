//! AROP: aggregating the elements in a range.
//!
//! Redis computes in `long double`, so the order of the elements can change a sum. Integers take a faster path for as
//! long as that gives the same result.
//!
//! Counterpart in C Redis: `aropCommand`.

use redstart_base::longdouble::LongDouble;
use redstart_base::resp::ReplyBuf;

use super::{IndexRange, READ};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::ds::element::{Elem, Needle};
use crate::keyspace::Keyspace;
use crate::value::array::{self, Array, ArrayRef};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Sum,
    Min,
    Max,
    And,
    Or,
    Xor,
    Match,
    Used,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("SUM", Operation::Sum),
    ("MIN", Operation::Min),
    ("MAX", Operation::Max),
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("MATCH", Operation::Match),
    ("USED", Operation::Used),
];

pub(super) const AROP: DataCommand = Command::new(
    arop,
    Spec {
        name: "arop",
        arity: -5,
        complexity: "O(N) for N elements in the range.",
        summary: "Aggregates the elements in a range of an array.",
        syntax: "key start end <SUM|MIN|MAX|AND|OR|XOR|MATCH value|USED>:operation",
        ..READ
    },
);

fn arop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let range = IndexRange::parse(call, 2)?;
    let found = OPERATIONS.iter().find(|(name, _)| call.args.is(4, name));
    let &(_, operation) = found.ok_or(CmdError::Fixed("ERR unknown operation"))?;
    match (operation, call.args.len()) {
        (Operation::Match, 6) => {}
        (Operation::Match, _) => return Err(CmdError::Fixed("ERR MATCH requires a value argument")),
        (_, 5) => {}
        _ => return Err(CmdError::Arity("arop".into())),
    }
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    let (args, reply) = (call.args, &mut *call.reply);
    match operation {
        Operation::Sum => write_number(reply, reduce_numbers(array, range, i64::checked_add, Number::plus)),
        Operation::Min => write_number(reply, reduce_numbers(array, range, |a, b| Some(a.min(b)), Number::lower)),
        Operation::Max => write_number(reply, reduce_numbers(array, range, |a, b| Some(a.max(b)), Number::higher)),
        Operation::And => write_bits(reply, reduce(array, range, integer_part, |a, b| a & b)),
        Operation::Or => write_bits(reply, reduce(array, range, integer_part, |a, b| a | b)),
        Operation::Xor => write_bits(reply, reduce(array, range, integer_part, |a, b| a ^ b)),
        Operation::Match => {
            let needle = Needle::new(args.get(5));
            let count = reduce(array, range, |elem| needle.matches(elem).then_some(1), |a, b| a + b);
            reply.len_of(count.unwrap_or(0));
        }
        Operation::Used => reply.len_of(array.map_or(0, |array| array.count_range(range.low, range.high))),
    }
    Ok(())
}

/// Combines the elements that `convert` accepts. Returns `None` if there are none.
fn reduce<T>(
    array: Option<ArrayRef<'_>>,
    range: IndexRange,
    convert: impl Fn(Elem<'_>) -> Option<T>,
    combine: impl Fn(T, T) -> T,
) -> Option<T> {
    let values = array?.values(range.low, range.high).filter_map(convert);
    if range.is_reversed { values.rev().reduce(combine) } else { values.reduce(combine) }
}

/// Combines the numeric elements. `combine_ints` is the fast path for two integers, and returns `None` on overflow.
fn reduce_numbers(
    array: Option<ArrayRef<'_>>,
    range: IndexRange,
    combine_ints: impl Fn(i64, i64) -> Option<i64>,
    combine: impl Fn(Number, Number) -> Number,
) -> Option<Number> {
    let mut result = None;
    // An integer is updated in place, because copying a whole `Number` takes longer than decoding an element.
    let add = |elem| {
        if let (Some(Number::Int(a)), Elem::Int(b)) = (&mut result, elem)
            && let Some(combined) = combine_ints(*a, b)
        {
            *a = combined;
        } else {
            accumulate(&mut result, elem, &combine);
        }
    };
    let values = array?.values(range.low, range.high);
    if range.is_reversed {
        values.rev().for_each(add);
    } else {
        values.for_each(add);
    }
    result
}

/// The slow path of `reduce_numbers`. It is not inlined, so that the loop over integers stays small.
#[inline(never)]
fn accumulate(result: &mut Option<Number>, elem: Elem<'_>, combine: impl Fn(Number, Number) -> Number) {
    if let Some(value) = Number::of(elem) {
        *result = Some(result.map_or(value, |result| combine(result, value)));
    }
}

#[derive(Clone, Copy)]
enum Number {
    Int(i64),
    Float(LongDouble),
}

impl Number {
    #[inline]
    fn of(elem: Elem<'_>) -> Option<Number> {
        match elem {
            Elem::Int(value) => Some(Number::Int(value)),
            Elem::Str(text) => parse_float(text).map(Number::Float),
        }
    }

    #[inline]
    fn to_float(self) -> LongDouble {
        match self {
            Number::Int(value) => LongDouble::from_i64(value),
            Number::Float(value) => value,
        }
    }

    fn plus(self, other: Number) -> Number {
        Number::Float(self.to_float().add(other.to_float()))
    }

    fn lower(self, other: Number) -> Number {
        if other.to_float().is_below(self.to_float()) { other } else { self }
    }

    fn higher(self, other: Number) -> Number {
        if self.to_float().is_below(other.to_float()) { other } else { self }
    }
}

fn parse_float(text: &[u8]) -> Option<LongDouble> {
    let value = LongDouble::parse(text)?;
    // A value that a double represents exactly is the same however Redis stores it.
    Some(if value.has_f64_precision() { value } else { array::as_double(text).map_or(value, LongDouble::from_f64) })
}

#[inline]
fn integer_part(elem: Elem<'_>) -> Option<i64> {
    match elem {
        Elem::Int(value) => Some(value),
        Elem::Str(text) => parse_float(text)?.truncated(),
    }
}

fn write_number(reply: &mut ReplyBuf, number: Option<Number>) {
    /// `%.17Lg` prints smaller integers in full.
    const SCIENTIFIC_FROM: u64 = 10u64.pow(17);
    match number {
        None => reply.null(),
        Some(Number::Int(value)) if value.unsigned_abs() < SCIENTIFIC_FROM => reply.bulk_int(value),
        Some(number) => {
            let mut text = Vec::new();
            number.to_float().write_general(&mut text);
            reply.bulk(&text);
        }
    }
}

fn write_bits(reply: &mut ReplyBuf, bits: Option<i64>) {
    match bits {
        Some(bits) => reply.int(bits),
        None => reply.null(),
    }
}
