//! BITOP: bitwise operations on whole strings.
//!
//! The result is built in blocks that stay in the CPU cache while the sources are folded into them.
//!
//! Invariants: the result is as long as the longest source, and shorter sources are treated as zero-padded. An empty
//! result deletes the destination key.
//!
//! Counterpart in C Redis: `bitopCommand`.

use std::ops::Range;

use super::{BITMAP_SPEC, words};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::command::string::{SET_EVENT, len_of};
use crate::keyspace::{EntryRef, Expire, Keyspace, NewValue, ValueBuf, event};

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

/// The number of bytes of the result that are computed at a time. A compressed string fits in one block, so it is
/// decompressed only once.
const BLOCK: usize = 32 * 1024;
/// A result of up to this many bytes is cheaper to propagate than the commands that compute it.
const MAX_PROPAGATED_RESULT: usize = 256;

/// One BITOP command, as its operation and its sources.
type Step<'a> = (&'static str, Vec<&'a [u8]>);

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

    /// Returns true if Redis 7.0 lacks this operation.
    fn is_new(self) -> bool {
        matches!(self, Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One)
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

    /// Returns the result of the operation on `first` and `others`.
    fn apply(self, first: Source<'_>, mut others: Vec<Source<'_>>) -> Vec<u8> {
        let lens = || others.iter().map(|source| source.len);
        let len = lens().fold(first.len, usize::max);
        // The result has only zeros from this offset on.
        let end = match self {
            Operation::And => lens().fold(first.len, usize::min),
            Operation::Diff | Operation::AndOr => first.len,
            _ => len,
        };
        let (mut result, mut any, mut buf) = (Vec::with_capacity(len), Vec::new(), ValueBuf::new());
        for start in (0..end).step_by(BLOCK) {
            let range = start..end.min(start + BLOCK);
            match self {
                // These operations need the first source only after the others.
                Operation::Diff1 | Operation::AndOr => {}
                Operation::Not => result.extend(first.part(&range, &mut buf).iter().map(|byte| !byte)),
                _ => result.extend_from_slice(first.part(&range, &mut buf)),
            }
            result.resize(range.end, 0);
            let block = &mut result[start..];
            if self == Operation::One {
                any.clear();
                any.extend_from_slice(block);
            }
            others.retain(|source| source.len > start);
            for source in &others {
                let source = source.part(&range, &mut buf);
                match self {
                    Operation::And => words::combine_into(block, source, |a, b| a & b),
                    Operation::Xor => words::combine_into(block, source, |a, b| a ^ b),
                    Operation::Diff => words::combine_into(block, source, |a, b| a & !b),
                    Operation::One => words::count_into(block, &mut any, source),
                    _ => words::combine_into(block, source, |a, b| a | b),
                }
            }
            match self {
                Operation::Diff1 => words::combine_into(block, first.part(&range, &mut buf), |a, b| a & !b),
                Operation::AndOr => words::combine_into(block, first.part(&range, &mut buf), |a, b| a & b),
                _ => {}
            }
        }
        result.resize(len, 0);
        result
    }

    /// Returns BITOP commands of Redis 7.0 that leave the result of this newer operation in `target`.
    /// Returns `None` if that would need a temporary key.
    fn older_steps<'a>(self, target: &'a [u8], sources: &[&'a [u8]]) -> Option<Vec<Step<'a>>> {
        let (first, others) = (&sources[..1], &sources[1..]);
        // The first step reads only sources. Each later step combines the target with some sources.
        let steps: &[(&str, &[&[u8]])] = match (self, sources.len()) {
            (Operation::Diff, 2) => &[("OR", sources), ("XOR", others)],
            (Operation::Diff, _) => &[("OR", others), ("AND", first), ("XOR", first)],
            (Operation::Diff1, _) => &[("OR", sources), ("XOR", first)],
            (Operation::AndOr, 2) => &[("AND", sources)],
            (Operation::AndOr, _) => &[("OR", others), ("AND", first)],
            (Operation::One, 1 | 2) => &[("XOR", sources)],
            (Operation::One, 3) => &[("AND", sources), ("XOR", sources)],
            _ => return None,
        };
        // A later step cannot read a source that the first step has overwritten.
        if steps[1..].iter().any(|(_, keys)| keys.contains(&target)) {
            return None;
        }
        let later = steps[1..].iter().map(|&(name, keys)| (name, [&[target][..], keys].concat()));
        Some(std::iter::once((steps[0].0, steps[0].1.to_vec())).chain(later).collect())
    }
}

/// A source string. A missing key has no entry and counts as empty.
#[derive(Clone, Copy)]
struct Source<'a> {
    entry: Option<EntryRef<'a>>,
    len: usize,
}

impl<'a> Source<'a> {
    /// Returns the bytes that lie within `range`.
    fn part<'b>(self, range: &Range<usize>, buf: &'b mut ValueBuf) -> &'b [u8]
    where
        'a: 'b,
    {
        let entry = self.entry.filter(|_| range.start < self.len);
        entry.and_then(|entry| entry.string(buf)).map_or(&[], |bytes| &bytes[range.start..range.end.min(self.len)])
    }
}

fn bitop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let operation = Operation::parse(call.arg(1)).ok_or(CmdError::Syntax)?;
    operation.check_sources(call.args.len() - 3)?;
    let target = call.arg(2);
    let result = compute(ks, call, operation)?;
    call.reply.len_of(result.len());
    if !result.is_empty() {
        let is_translated = operation.is_new() && call.needs_propagation();
        let steps = (is_translated && result.len() > MAX_PROPAGATED_RESULT)
            .then(|| operation.older_steps(target, &call.args.from(3).collect::<Vec<_>>()))
            .flatten();
        let copy = (is_translated && steps.is_none()).then(|| result.clone());
        ks.set(target, NewValue::Owned(result), Expire::Clear, call);
        call.modified(target, SET_EVENT, 1);
        if let Some(result) = copy {
            call.replicate_as(&[b"SET", target, &result]);
        }
        for (name, keys) in steps.into_iter().flatten() {
            call.replicate_as(&[&[&b"BITOP"[..], name.as_bytes(), target][..], &keys].concat());
        }
    } else if ks.delete(target, call) {
        call.modified(target, event::DEL, 1);
        if operation.is_new() {
            call.replicate_as(&[b"DEL", target]);
        }
    }
    Ok(())
}

/// Returns the result of `operation` on the source keys. A read lookup needs mutable access to the keyspace, so all
/// keys are looked up before any string is borrowed.
fn compute(ks: &mut Keyspace, call: &mut Call<'_>, operation: Operation) -> Result<Vec<u8>, CmdError> {
    let keys = call.args.from(3);
    let mut sources = Vec::with_capacity(keys.len());
    for key in keys.clone() {
        sources.push(Source { entry: None, len: ks.read(key, call).map_or(Ok(0), len_of)? });
    }
    let entries = &ks.db(call.db()).entries;
    for (source, key) in sources.iter_mut().zip(keys).filter(|(source, _)| source.len > 0) {
        source.entry = entries.get(entries.hash(key), key);
    }
    Ok(operation.apply(sources.remove(0), sources))
}
