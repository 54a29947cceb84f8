//! What depends on what a string is: the conditions of SET and DELEX, DELIFEQ, and DIGEST, by which a long string is
//! compared without being sent.
//!
//! *Invariants:* a condition is asked once, here: AOF and replicas get what was done. A digest is XXH3 with 64 bits and
//! without a seed, as clients compute it. *Counterpart in C Redis:* `delexCommand`, `digestCommand` of 8.4;
//! DELIFEQ is Valkey's.

use twox_hash::XxHash3_64;

use super::{STRING_SPEC, bytes_of};
use crate::base::num;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, Keyspace, event};

/// IFEQ, IFNE, IFDEQ, IFDNE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    to: Operand<'a>,
    /// Whether the string must be so, or must not be so.
    equal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operand<'a> {
    Value(&'a [u8]),
    Digest(u64),
}

impl<'a> Comparison<'a> {
    /// Whether `word` begins a comparison: its operand follows.
    pub(super) fn is_keyword(word: &[u8]) -> bool {
        ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// The comparison that `word` means, which is one.
    pub(super) fn new(word: &[u8], operand: &'a [u8]) -> Result<Comparison<'a>, CmdError> {
        let equal = word.eq_ignore_ascii_case(b"IFEQ") || word.eq_ignore_ascii_case(b"IFDEQ");
        let by_value = word.len() == "IFEQ".len();
        let to = if by_value { Operand::Value(operand) } else { Operand::Digest(digest_arg(operand)?) };
        Ok(Comparison { to, equal })
    }

    /// Whether a string is as it must be. One that is not there equals nothing.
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

pub const DIGEST: DataCommand = Command::new(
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
        complexity: "O(N) with N the length of the string.",
        summary: "Returns the XXH3 hash of a string, in hexadecimal.",
        syntax: "key",
        ..STRING_SPEC
    },
);

pub const DELEX: DataCommand = Command::new(
    delex,
    Spec {
        name: "delex",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE).or(KeyFlags::VARIABLE))],
        since: "8.4.0",
        complexity: "O(N) with N the length of the string, if a digest is compared.",
        summary: "Deletes a key, if it holds a string that is as it must be.",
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

pub const DELIFEQ: DataCommand = Command::new(
    delifeq,
    Spec {
        name: "delifeq",
        arity: 3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RM.or(KeyFlags::DELETE))],
        since: "9.0.0",
        summary: "Deletes a key if it holds this string.",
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

/// Replies whether the key of the request, which is there, was to be deleted, and deletes it.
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

/// The command as which a deletion travels.
pub(super) fn deletion(lazy: bool) -> &'static [u8] {
    if lazy { b"UNLINK" } else { b"DEL" }
}
