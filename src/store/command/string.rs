//! String commands.
//!
//! This file has the family's command table and shared helpers for reading a value as bytes and checking the length
//! limit. The only storage detail visible here is that a value may be an integer. `set` has the expiry options that SET
//! and GETEX share.
//!
//! Invariants: a command either fails before it modifies data or writes a reply, or it succeeds. GET, INCR and SET of
//! an existing key look up the key only once.
//!
//! Counterpart in C Redis: `t_string.c`.

use redstart_base::resp::ReplyBuf;
use redstart_base::shared_bytes::SHARED_MIN;

use super::spec::*;
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::keyspace::{EntryRef, ValueBuf, View};

mod compare;
mod get;
mod incr;
mod increx;
mod lcs;
mod multi;
mod range;
mod set;

pub(super) use range::make_room;

pub const COMMANDS: &[DataCommand] = &[
    range::APPEND,
    incr::DECR,
    incr::DECRBY,
    compare::DELEX,
    compare::DELIFEQ,
    compare::DIGEST,
    get::GET,
    get::GETDEL,
    get::GETEX,
    range::GETRANGE,
    set::GETSET,
    incr::INCR,
    incr::INCRBY,
    incr::INCRBYFLOAT,
    increx::INCREX,
    lcs::LCS,
    multi::MGET,
    multi::MSET,
    multi::MSETEX,
    multi::MSETNX,
    set::PSETEX,
    set::SET,
    set::SETEX,
    set::SETNX,
    range::SETRANGE,
    range::STRLEN,
    range::SUBSTR,
];

/// Defaults for the command table entries of the string commands.
const STRING_SPEC: Spec = Spec { acl: Categories::STRING, group: Group::String, complexity: "O(1)", ..Spec::BASE };

/// The keyspace event of every command that replaces a string.
pub(super) const SET_EVENT: Event = Event::new(Class::STRING, "set");

/// Replies with the string value of an entry. A large string is not copied (a zero-copy reply). For another type,
/// returns WRONGTYPE without writing a reply.
#[inline(always)]
fn reply_string(reply: &mut ReplyBuf, entry: EntryRef<'_>) -> CmdResult {
    match entry.view(&mut ValueBuf::new()) {
        View::Int(i) => reply.bulk_int(i),
        View::Str(bytes) if bytes.len() >= SHARED_MIN => reply_large_string(reply, entry, bytes),
        View::Str(bytes) => reply.bulk(bytes),
        View::Object(_) => return Err(CmdError::WrongType),
    }
    Ok(())
}

#[inline(never)]
fn reply_large_string(reply: &mut ReplyBuf, entry: EntryRef<'_>, bytes: &[u8]) {
    match entry.shared_string() {
        Some(shared) => reply.bulk_shared(shared),
        None => reply.bulk(bytes),
    }
}

/// Returns the bytes of a string value, or WRONGTYPE.
pub(super) fn bytes_of<'a>(entry: EntryRef<'a>, buf: &'a mut ValueBuf) -> Result<&'a [u8], CmdError> {
    entry.string(buf).ok_or(CmdError::WrongType)
}

pub(super) fn len_of(entry: EntryRef<'_>) -> Result<usize, CmdError> {
    entry.string_len().ok_or(CmdError::WrongType)
}

/// Returns an error if `len + added` exceeds `limit`. Commands from the master or the AOF are exempt, because they were
/// within the limit on the originating server.
fn check_len(len: usize, added: usize, limit: u64, call: &Call<'_>) -> CmdResult {
    let fits = len.checked_add(added).is_some_and(|total| total as u64 <= limit);
    if fits || call.caller.skips_size_limits() {
        return Ok(());
    }
    Err(CmdError::Fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
}

#[cfg(test)]
mod tests;
