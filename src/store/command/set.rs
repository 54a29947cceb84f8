//! Set commands.
//!
//! This file has the family's command table and shared helpers for replying with members, reading several sets and
//! storing a result. `value::set` handles the encodings.
//!
//! Invariants: an empty set is never stored. The value guard deletes the key of a set that becomes empty, and the
//! command emits the `del` event.
//!
//! Counterpart in C Redis: the commands in `t_set.c`.

use redstart_base::resp::ReplyBuf;

use super::spec::*;
use crate::call::{Call, Class, CmdError, Event};
use crate::ds::element::Elem;
use crate::keyspace::{EntryRef, Expire, Keyspace, NewValue, RemovedValue, discard, event};
use crate::value::{Set, SetRef, Typed, ValueRef};

mod algebra;
mod members;
mod random;
mod scan;

pub const COMMANDS: &[DataCommand] = &[
    members::SADD,
    members::SCARD,
    algebra::SDIFF,
    algebra::SDIFFCARD,
    algebra::SDIFFSTORE,
    algebra::SINTER,
    algebra::SINTERCARD,
    algebra::SINTERSTORE,
    members::SISMEMBER,
    members::SMEMBERS,
    members::SMISMEMBER,
    members::SMOVE,
    random::SPOP,
    random::SRANDMEMBER,
    members::SREM,
    scan::SSCAN,
    algebra::SUNION,
    algebra::SUNIONCARD,
    algebra::SUNIONSTORE,
];

/// Defaults for the command table entries of the set commands.
const SET_SPEC: Spec = Spec { acl: Categories::SET, group: Group::Set, ..Spec::BASE };

/// The key specification of a command that reads one set.
const READ_KEY: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))];

const ADDED: Event = Event::new(Class::SET, "sadd");
const REMOVED: Event = Event::new(Class::SET, "srem");
const POPPED: Event = Event::new(Class::SET, "spop");

#[inline(always)]
fn reply_member(reply: &mut ReplyBuf, member: Elem<'_>) {
    match member {
        Elem::Int(value) => reply.bulk_int(value),
        Elem::Str(bytes) => reply.bulk(bytes),
    }
}

/// Replies with all members as a RESP set.
fn reply_set(reply: &mut ReplyBuf, set: SetRef<'_>) {
    reply.set(set.len());
    set.iter().for_each(|member| reply_member(reply, member));
}

/// Returns the sets stored at several keys, with `None` for a missing key. A read lookup needs mutable access to the
/// keyspace, so all keys are looked up before any set is borrowed.
fn read_sets<'a>(
    ks: &'a mut Keyspace,
    keys: impl Iterator<Item = &'a [u8]> + Clone,
    call: &mut Call<'_>,
) -> Result<Vec<Option<SetRef<'a>>>, CmdError> {
    let mut visible = Vec::new();
    for key in keys.clone() {
        visible.push(ks.read_typed::<Set>(key, call)?.is_some());
    }
    let entries = &ks.db(call.db()).entries;
    let borrow = |key: &[u8]| match entries.get(entries.hash(key), key).and_then(EntryRef::uncompressed_collection) {
        Some(ValueRef::Set(set)) => Some(set),
        _ => None,
    };
    Ok(keys.zip(visible).map(|(key, visible)| if visible { borrow(key) } else { None }).collect())
}

/// Stores `result` at `target` and replies with its size. An empty result deletes the key.
fn store(ks: &mut Keyspace, call: &mut Call<'_>, target: &[u8], result: Set, stored: Event) {
    call.reply.len_of(result.len());
    if !result.is_empty() {
        ks.set(target, NewValue::Object(Box::new(result.into_value())), Expire::Clear, call);
        call.modified(target, stored, 1);
    } else if ks.delete(target, call) {
        call.modified(target, event::DEL, 1);
    }
}

/// Frees a set that is not stored in the keyspace, in the background if it is large.
fn drop_set(set: Set, call: &mut Call<'_>) {
    discard(RemovedValue::Object(Box::new(set.into_value())), true, call.fx);
}
