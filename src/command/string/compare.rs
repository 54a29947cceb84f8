//! Value comparisons: the conditions of SET and DELEX, DELIFEQ, and DIGEST.
//!
//! A digest lets a client compare a long string without sending it. It is the unseeded 64-bit XXH3 hash, which clients
//! can also compute.
//!
//! Invariants: a condition is evaluated only on this server. The AOF and replicas receive the resulting unconditional
//! command.
//!
//! Counterpart in C Redis: `delexCommand` and `digestCommand` in Redis 8.4. DELIFEQ comes from Valkey.

use twox_hash::XxHash3_64;

use super::{STRING_SPEC, bytes_of};
use crate::base::num;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, Keyspace, event};

/// An IFEQ, IFNE, IFDEQ or IFDNE condition of SET or DELEX, which compares the stored string or its digest with an
/// operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    to: Operand<'a>,
    /// True if the string must match the operand, false if it must differ.
    equal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operand<'a> {
    Value(&'a [u8]),
    Digest(u64),
}

impl<'a> Comparison<'a> {
    /// Returns true if `word` is IFEQ, IFNE, IFDEQ or IFDNE. Each of these keywords is followed by an operand.
    pub(super) fn is_keyword(word: &[u8]) -> bool {
        ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Parses a condition from its keyword and operand. `word` must be IFEQ, IFNE, IFDEQ or IFDNE.
    pub(super) fn new(word: &[u8], operand: &'a [u8]) -> Result<Comparison<'a>, CmdError> {
        let equal = word.eq_ignore_ascii_case(b"IFEQ") || word.eq_ignore_ascii_case(b"IFDEQ");
        let by_value = word.len() == "IFEQ".len();
        let to = if by_value { Operand::Value(operand) } else { Operand::Digest(digest_arg(operand)?) };
        Ok(Comparison { to, equal })
    }

    /// Returns true if the value satisfies the condition. A missing value is not equal to any operand.
    pub(super) fn holds(self, value: Option<&[u8]>) -> bool {
        let equals = value.is_some_and(|value| match self.to {
            Operand::Value(wanted) => value == wanted,
            Operand::Digest(wanted) => digest(value) == wanted,
        });
        equals == self.equal
    }
}

fn digest(value: &[u8]) -> u64 {
    XxHash3_64::oneshot(value)
}

fn digest_arg(arg: &[u8]) -> Result<u64, CmdError> {
    let digits = std::str::from_utf8(arg).ok().filter(|text| text.len() == 16 && !text.starts_with('+'));
    let digest = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    digest.ok_or(CmdError::Fixed("ERR must be exactly 16 hexadecimal characters"))
}

pub(crate) const DIGEST: DataCommand = Command::new(
    |ks, call| {
        let mut digits = [0; num::MAX_DECIMAL_LEN];
        match ks.read(call.arg(1), call) {
            Some(entry) => {
                let digest = digest(bytes_of(entry.view(), &mut digits)?);
                call.reply.bulk(format!("{digest:016x}").as_bytes());
            }
            None => call.reply.null(),
        }
        Ok(())
    },
    Spec {
        name: "digest",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "8.4.0",
        complexity: "O(N) for a string of N bytes.",
        summary: "Hashes a string with XXH3 and returns the digest in hexadecimal.",
        syntax: "key",
        ..STRING_SPEC
    },
);

pub(crate) const DELEX: DataCommand = Command::new(
    delex,
    Spec {
        name: "delex",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE).or(KeyFlags::VARIABLE))],
        since: "8.4.0",
        complexity: "O(N) for a string of N bytes if its digest is compared (IFDEQ or IFDNE).",
        summary: "Deletes a key, optionally only if its string value or digest meets a condition.",
        syntax: "key [<IFEQ value|IFNE value|IFDEQ digest|IFDNE digest>:condition]",
        ..STRING_SPEC
    },
);

fn delex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let condition = match call.args.len() {
        2 => None,
        4 if Comparison::is_keyword(call.arg(2)) => Some(Comparison::new(call.arg(2), call.arg(3))?),
        4 => return Err(CmdError::Fixed("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        _ => return Err(CmdError::Arity("delex".into())),
    };
    let mut digits = [0; num::MAX_DECIMAL_LEN];
    let entry = ks.write(call.arg(1), call).map(EntryMut::into_entry);
    let met = match (entry, condition) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(entry), Some(_)) if !entry.is_string() => {
            return Err(CmdError::Fixed("ERR Key should be of string type if conditions are specified"));
        }
        (Some(entry), Some(condition)) => condition.holds(Some(bytes_of(entry.view(), &mut digits)?)),
    };
    delete_if(met, ks, call);
    Ok(())
}

pub(crate) const DELIFEQ: DataCommand = Command::new(
    delifeq,
    Spec {
        name: "delifeq",
        arity: 3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RM.or(KeyFlags::DELETE))],
        since: "9.0.0",
        summary: "Deletes a key if its value equals the given string.",
        syntax: "key value",
        ..STRING_SPEC
    },
);

fn delifeq(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut digits = [0; num::MAX_DECIMAL_LEN];
    let equal = match ks.write(call.arg(1), call).map(EntryMut::into_entry) {
        Some(entry) => bytes_of(entry.view(), &mut digits)? == call.arg(2),
        None => false,
    };
    delete_if(equal, ks, call);
    Ok(())
}

/// Deletes the command's key if its condition is `met`, in which case the key must exist. Replies with 1 if the key was
/// deleted and 0 otherwise.
fn delete_if(met: bool, ks: &mut Keyspace, call: &mut Call<'_>) {
    let key = call.arg(1);
    if met {
        let lazy = ks.settings.lazy_user_del;
        ks.delete_with_lazyfree(call.db(), key, lazy, call);
        call.modified(key, event::DEL, 1);
        call.replicate_as(&[deletion(lazy), key]);
    }
    call.reply.int(met as i64);
}

/// Returns the command that propagates a deletion: UNLINK if `lazy`, otherwise DEL.
pub(super) fn deletion(lazy: bool) -> &'static [u8] {
    if lazy { b"UNLINK" } else { b"DEL" }
}
