//! Parser for the conditions of EXEC.
//!
//! Invariants: key extraction and the command both use this parser, so ACL rules and cluster routing see the keys that
//! EXEC reads.
//!
//! Counterpart in Valkey: `execGetKeys`. C Redis has none.

use crate::call::Args;

/// A condition on one key.
pub struct Condition<'a> {
    /// The argument index of the key.
    pub key_at: usize,
    /// The string to compare the key's value with, or `None` to test whether the key exists.
    pub value: Option<&'a [u8]>,
    /// The result that the comparison or test must have.
    pub expected: bool,
}

/// Parses the arguments of EXEC. Returns `None` if they are malformed.
pub fn parse(args: Args<'_>) -> Option<Vec<Condition<'_>>> {
    let (mut conditions, mut at) = (Vec::new(), 1);
    while at < args.len() {
        let kinds = [("IFEQ", true, true), ("IFNE", true, false), ("XX", false, true), ("NX", false, false)];
        let (_, compares, expected) = kinds.into_iter().find(|(word, ..)| args.is(at, word))?;
        let last = at + 1 + usize::from(compares);
        conditions.push(Condition { key_at: at + 1, value: compares.then_some(args.opt(last)?), expected });
        at = last + 1;
    }
    Some(conditions)
}
