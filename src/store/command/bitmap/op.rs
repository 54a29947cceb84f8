//! BITOP: bitwise operations on whole strings.
//!
//! The sources are folded into the result one at a time, so only the first one is copied.
//!
//! Invariants: the result is as long as the longest source, and shorter sources are treated as zero-padded. An empty
//! result deletes the destination key.
//!
//! Counterpart in C Redis: `bitopCommand`.

use super::{BITMAP_SPEC, words};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::command::string::{SET_EVENT, bytes_of};
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf, event};

pub(crate) const BITOP: DataCommand = Command::new(
    bitop,
    Spec {
        name: "bitop",
        arity: -4,
        flags: WRITE.or(DENYOOM),
        keys: &[
            KeySpec::one(2, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(3, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ],
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Combines strings with a bitwise operation and stores the result in a key.",
        history: &[("8.2.0", "Added `DIFF`, `DIFF1`, `ANDOR` and `ONE`.")],
        syntax: "operation destkey key [key ...]",
        undo: Undo::Repeat,
        ..BITMAP_SPEC
    },
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first source and in no other source.
    Diff,
    /// Bits set in at least one other source but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other source.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("and", Operation::And),
    ("or", Operation::Or),
    ("xor", Operation::Xor),
    ("not", Operation::Not),
    ("diff", Operation::Diff),
    ("diff1", Operation::Diff1),
    ("andor", Operation::AndOr),
    ("one", Operation::One),
];

impl Operation {
    fn parse(word: &[u8]) -> Option<Operation> {
        let mut all = OPERATIONS.into_iter();
        all.find_map(|(name, operation)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(operation))
    }

    /// Returns true if the operation treats the first source differently from the others.
    fn is_asymmetric(self) -> bool {
        matches!(self, Operation::Diff | Operation::Diff1 | Operation::AndOr)
    }

    /// Returns true if Redis 7.0 lacks this operation. Such an operation is propagated as a SET or DEL of its result.
    fn is_new(self) -> bool {
        self.is_asymmetric() || self == Operation::One
    }

    /// Checks that `count` is a valid number of sources for this operation.
    fn check_sources(self, count: usize) -> CmdResult {
        let few = |text| if count < 2 { Err(CmdError::Fixed(text)) } else { Ok(()) };
        match self {
            Operation::Not if count != 1 => {
                Err(CmdError::Fixed("ERR BITOP NOT must be called with a single source key."))
            }
            Operation::Diff => few("ERR BITOP DIFF must be called with at least two source keys."),
            Operation::Diff1 => few("ERR BITOP DIFF1 must be called with at least two source keys."),
            Operation::AndOr => few("ERR BITOP ANDOR must be called with at least two source keys."),
            _ => Ok(()),
        }
    }

    /// Applies the operation to the first source and `others`, which is the OR of all other sources. Leaves the result
    /// in `others`.
    fn combine_with_first(self, others: &mut Vec<u8>, first: &[u8]) {
        if others.len() < first.len() {
            others.resize(first.len(), 0);
        }
        let common = first.len();
        match self {
            Operation::Diff => {
                words::not(&mut others[..common]);
                words::and(&mut others[..common], first);
                others[common..].fill(0);
            }
            Operation::AndOr => {
                words::and(&mut others[..common], first);
                others[common..].fill(0);
            }
            _ => words::and_not(&mut others[..common], first),
        }
    }

    /// Folds one more source into the accumulated `result`.
    fn fold(self, result: &mut Vec<u8>, source: &[u8]) {
        let common = result.len().min(source.len());
        if result.len() < source.len() {
            // The previous sources are shorter, so treat them as zero-padded.
            match self {
                Operation::And => result.resize(source.len(), 0),
                _ => result.extend_from_slice(&source[common..]),
            }
        }
        match self {
            Operation::And => {
                words::and(&mut result[..common], source);
                result[common..].fill(0);
            }
            Operation::Or => words::or(&mut result[..common], source),
            Operation::Xor => words::xor(&mut result[..common], source),
            Operation::Not => unreachable!("NOT has one source"),
            _ => unreachable!("DIFF, DIFF1, ANDOR and ONE are folded as OR"),
        }
    }
}

/// Accumulator for BITOP ONE: finds the bits that are set in exactly one source.
#[derive(Default)]
struct ExactlyOne {
    any: Vec<u8>,
    twice: Vec<u8>,
}

impl ExactlyOne {
    fn add(&mut self, source: &[u8]) {
        let len = self.any.len().max(source.len());
        self.twice.resize(len, 0);
        let mut again = self.any.clone();
        again.truncate(source.len());
        words::and(&mut again, source);
        words::or(&mut self.twice[..again.len()], &again);
        Operation::Or.fold(&mut self.any, source);
    }

    fn into_bits(mut self) -> Vec<u8> {
        words::and_not(&mut self.any, &self.twice);
        self.any
    }
}

fn bitop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let operation = Operation::parse(call.arg(1)).ok_or(CmdError::Syntax)?;
    operation.check_sources(call.args.len() - 3)?;
    let target = call.arg(2);
    let (mut result, mut first, mut once) = (Vec::new(), Vec::new(), ExactlyOne::default());
    let folded = if operation.is_asymmetric() { Operation::Or } else { operation };
    for (i, key) in call.args.from(3).enumerate() {
        let mut buf = ValueBuf::new();
        let source = match ks.read(key, call) {
            Some(entry) => bytes_of(entry, &mut buf)?,
            None => b"",
        };
        match i {
            _ if operation == Operation::One => once.add(source),
            0 if operation.is_asymmetric() => first = source.to_vec(),
            0 if operation == Operation::Not => result = source.iter().map(|byte| !byte).collect(),
            0 => result = source.to_vec(),
            _ => folded.fold(&mut result, source),
        }
    }
    match operation {
        Operation::One => result = once.into_bits(),
        _ if operation.is_asymmetric() => operation.combine_with_first(&mut result, &first),
        _ => {}
    }
    call.reply.len_of(result.len());
    if !result.is_empty() {
        let propagated = (operation.is_new() && call.needs_propagation()).then(|| result.clone());
        ks.set(target, NewValue::Owned(result), Expire::Clear, call);
        call.modified(target, SET_EVENT, 1);
        if let Some(result) = propagated {
            call.replicate_as(&[b"SET", target, &result]);
        }
    } else if ks.delete(target, call) {
        call.modified(target, event::DEL, 1);
        if operation.is_new() {
            call.replicate_as(&[b"DEL", target]);
        }
    }
    Ok(())
}
