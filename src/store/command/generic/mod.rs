//! Commands that work on keys of any type: deleting, moving, expiring, listing and inspecting them.
//!
//! Values are handled only through the methods of [`Value`](crate::value::Value). Lazy freeing, propagation and waking
//! blocked clients are requested through the call's effects.
//!
//! Counterpart in C Redis: `db.c`, `expire.c` and the OBJECT command in `object.c`.

pub mod dump;
mod expire;
mod keys;
mod object;
mod relocate;
mod scan;
pub(crate) mod sort;
#[cfg(test)]
mod tests;
mod ttl;

use super::spec::*;
use crate::call::{Call, Caller};
use crate::keyspace::{EntryRef, Keyspace};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[DataCommand] = &[
    relocate::COPY, keys::DBSIZE, keys::DEL, dump::DUMP, keys::EXISTS, expire::EXPIRE, expire::EXPIREAT, ttl::EXPIRETIME,
    scan::KEYS, relocate::MOVE, object::OBJECT, object::ENCODING, object::FREQ, object::HELP, object::IDLETIME,
    object::REFCOUNT, ttl::PERSIST, expire::PEXPIRE, expire::PEXPIREAT, ttl::PEXPIRETIME, ttl::PTTL,
    scan::RANDOMKEY, relocate::RENAME, relocate::RENAMENX, dump::RESTORE, dump::RESTORE_ASKING, scan::SCAN, sort::SORT,
    sort::SORT_RO, relocate::SWAPDB, keys::TOUCH, ttl::TTL, keys::TYPE, keys::UNLINK,
];

/// Whether a lookup updates the key's LRU/LFU data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LookupMode {
    Touch,
    /// Leaves the LRU/LFU data unchanged, for commands that read only a key's metadata.
    NoTouch,
}

/// Like [`Keyspace::read`], but `mode` overrides the client's CLIENT NO-TOUCH setting.
fn read<'k>(ks: &'k mut Keyspace, key: &[u8], call: &mut Call<'_>, mode: LookupMode) -> Option<EntryRef<'k>> {
    let caller = Caller { no_touch: mode == LookupMode::NoTouch, ..*call.caller };
    let Call { args, now, woken_by, .. } = *call;
    ks.read(key, &mut Call { args, caller: &caller, now, woken_by, reply: call.reply, fx: call.fx })
}
