//! Hash commands.
//!
//! This file has the family's command table and the shared events and helpers. Readers do not see expired fields, and a
//! command that modifies fields first deletes the expired ones among them. `value::Hash` handles the encodings. Field
//! TTLs are in `fields` (argument parsing), `expire`, `ttl` and `extended`.
//!
//! Invariants: a command either fails before it modifies data or writes a reply, or it succeeds.
//!
//! Counterpart in C Redis: the second half of `t_hash.c`.

use redstart_base::resp::ReplyBuf;

use super::spec::*;
use crate::call::effects::Subkeys;
use crate::call::{Call, Class, CmdError, Event};
use crate::ds::element::Elem;
use crate::keyspace::{EntryRef, Keyspace, ValueGuard, event};
use crate::value::{Hash, HashRef, ValueRef};

mod expire;
mod extended;
mod fields;
mod get;
mod import;
mod incr;
mod random;
mod scan;
mod set;
mod ttl;

pub use import::Fieldsets;
pub use set::HMSET;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[DataCommand] = &[
    set::HDEL, get::HEXISTS, expire::HEXPIRE, expire::HEXPIREAT, ttl::HEXPIRETIME, get::HGET, get::HGETALL,
    extended::HGETDEL, extended::HGETEX, incr::HINCRBY, incr::HINCRBYFLOAT, get::HKEYS, get::HLEN, get::HMGET,
    set::HMSET, ttl::HPERSIST, expire::HPEXPIRE, expire::HPEXPIREAT, ttl::HPEXPIRETIME, ttl::HPTTL,
    random::HRANDFIELD, scan::HSCAN, set::HSET, extended::HSETEX, set::HSETNX, get::HSTRLEN, ttl::HTTL, get::HVALS,
];

/// Defaults for the command table entries of the hash commands.
const HASH_SPEC: Spec =
    Spec { acl: Categories::HASH, group: Group::Hash, since: "2.0.0", complexity: "O(1)", ..Spec::BASE };

const SET_EVENT: Event = Event::new(Class::HASH, "hset");
const REMOVED: Event = Event::new(Class::HASH, "hdel");
const EXPIRES: Event = Event::new(Class::HASH, "hexpire");
const PERSISTED: Event = Event::new(Class::HASH, "hpersist");

/// Looks up the hash at argument 1 for reading, with expired fields hidden.
fn read<'k>(ks: &'k mut Keyspace, call: &mut Call<'_>) -> Result<Option<HashRef<'k>>, CmdError> {
    let now = Keyspace::field_clock(call);
    Ok(ks.read_typed::<Hash>(call.arg(1), call)?.map(|hash| hash.at(now)))
}

/// Deletes the expired fields among `fields`, propagates an HDEL for each and emits the keyspace event.
fn delete_expired_fields<'f>(
    hash: &mut ValueGuard<'_, Hash>,
    key: &[u8],
    fields: impl Iterator<Item = &'f [u8]>,
    call: &mut Call<'_>,
) {
    let now = Keyspace::field_clock(call);
    if !hash.as_ref().is_due(now) {
        return;
    }
    let (mut any, mut expired) = (false, Subkeys::new(call.fx.mask));
    for field in fields {
        if hash.remove_if_expired(field, now) {
            call.fx.propagate_deletion(call.caller.db, &[b"HDEL", key, field]);
            call.fx.counts.expired_fields += 1;
            expired.add(field);
            any = true;
        }
    }
    if any {
        call.modified_fields(key, event::FIELD_EXPIRED, 0, expired.take());
        // On a replica or during an AOF load, the HDEL of the last field deletes the key together with its TTL. Clear
        // the key's TTL here too, so that the TTLs still agree if this command then adds fields to the hash.
        if hash.is_empty() {
            hash.clear_expire();
        }
    }
}

/// Deletes `field` if it has expired. A non-hash command must call this before it stores a value derived from the
/// field. Otherwise a replica or an AOF load, which still sees the field until an HDEL arrives, would store a different
/// value.
pub(super) fn expire_field_if_needed(ks: &mut Keyspace, key: &[u8], field: &[u8], call: &mut Call<'_>) {
    let now = Keyspace::field_clock(call);
    let is_expired = match ks.inspect_in(call.db(), key, call).and_then(EntryRef::uncompressed_collection) {
        Some(ValueRef::Hash(hash)) => hash.is_expired(field, now),
        _ => false,
    };
    if is_expired && let Ok(Some(mut hash)) = ks.write_typed::<Hash>(key, call) {
        delete_expired_fields(&mut hash, key, [field].into_iter(), call);
        let is_empty = hash.is_empty();
        drop(hash);
        if is_empty {
            call.notify(key, event::DEL);
        }
    }
}

#[inline(always)]
fn reply_elem(reply: &mut ReplyBuf, elem: Elem<'_>) {
    match elem {
        Elem::Int(i) => reply.bulk_int(i),
        Elem::Str(bytes) => reply.bulk(bytes),
    }
}

#[inline(always)]
fn reply_optional(reply: &mut ReplyBuf, elem: Option<Elem<'_>>) {
    match elem {
        Some(elem) => reply_elem(reply, elem),
        None => reply.null(),
    }
}
