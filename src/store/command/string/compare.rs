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
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, Keyspace, ValueBuf, event};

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
    /// Hexadecimal digits. As in Redis, they are checked only when there is a value to compare them with.
    Digest(&'a [u8]),
}

impl<'a> Comparison<'a> {
    /// Returns true if `word` is IFEQ, IFNE, IFDEQ or IFDNE. Each of these keywords is followed by an operand.
    pub(super) fn is_keyword(word: &[u8]) -> bool {
        ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Returns the condition with this keyword and operand. `word` must be IFEQ, IFNE, IFDEQ or IFDNE.
    pub(super) fn new(word: &[u8], operand: &'a [u8]) -> Comparison<'a> {
        let equal = word.eq_ignore_ascii_case(b"IFEQ") || word.eq_ignore_ascii_case(b"IFDEQ");
        let to = if word.len() == "IFEQ".len() { Operand::Value(operand) } else { Operand::Digest(operand) };
        Comparison { to, equal }
    }

    pub(super) fn has_keyword_of(self, other: Comparison<'_>) -> bool {
        self.equal == other.equal && matches!(self.to, Operand::Value(_)) == matches!(other.to, Operand::Value(_))
    }

    /// Returns true if the value satisfies the condition. A missing value is not equal to any operand.
    pub(super) fn holds(self, value: Option<&[u8]>) -> Result<bool, CmdError> {
        let equals = match (value, self.to) {
            (None, _) => false,
            (Some(value), Operand::Value(wanted)) => value == wanted,
            (Some(value), Operand::Digest(wanted)) => parse_digest(wanted)? == Some(digest(value)),
        };
        Ok(equals == self.equal)
    }
}

fn digest(value: &[u8]) -> u64 {
    XxHash3_64::oneshot(value)
}

/// Returns `None` for 16 bytes that are not all hexadecimal digits. Redis accepts them, and they match no value.
fn parse_digest(arg: &[u8]) -> Result<Option<u64>, CmdError> {
    if arg.len() != 16 {
        return Err(CmdError::Fixed("ERR must be exactly 16 hexadecimal characters"));
    }
    Ok(arg.iter().try_fold(0, |digest, &digit| Some(digest << 4 | u64::from(char::from(digit).to_digit(16)?))))
}

pub(crate) const DIGEST: DataCommand = Command::new(
    |ks, call| {
        let mut buf = ValueBuf::new();
        match ks.read(call.arg(1), call) {
            Some(entry) => {
                let digest = digest(bytes_of(entry, &mut buf)?);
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
        undo: Undo::RecordedAs(&["DEL"]),
        ..STRING_SPEC
    },
);

fn delex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let has_condition = match call.args.len() {
        2 => false,
        4 => true,
        _ => return Err(CmdError::Arity("delex".into())),
    };
    let mut buf = ValueBuf::new();
    let met = match ks.write(call.arg(1), call).map(EntryMut::into_entry) {
        None => false,
        Some(_) if !has_condition => true,
        Some(entry) if !entry.is_string() => {
            return Err(CmdError::Fixed("ERR Key should be of string type if conditions are specified"));
        }
        Some(_) if !Comparison::is_keyword(call.arg(2)) => {
            return Err(CmdError::Fixed("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"));
        }
        Some(entry) => Comparison::new(call.arg(2), call.arg(3)).holds(Some(bytes_of(entry, &mut buf)?))?,
    };
    if !met && !has_condition {
        call.replicate_deletion_of_missing(call.arg(1));
    }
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
        undo: Undo::RecordedAs(&["DEL"]),
        ..STRING_SPEC
    },
);

fn delifeq(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut buf = ValueBuf::new();
    let equal = match ks.write(call.arg(1), call).map(EntryMut::into_entry) {
        Some(entry) => bytes_of(entry, &mut buf)? == call.arg(2),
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
