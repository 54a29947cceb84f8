//! DEL, UNLINK, EXISTS, TOUCH, TYPE and DBSIZE.
//!
//! Long key lists are processed in windows. The memory for all lookups of a window is prefetched first, so that their
//! cache misses overlap.
//!
//! Counterpart in C Redis: `delGenericCommand`, `existsCommand`, `touchCommand`, `typeCommand`.

use super::{LookupMode, read};
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, Keyspace, event};

/// The number of keys that are prefetched together.
const WINDOW: usize = 16;
/// The minimum database size for prefetching. Smaller databases fit in the CPU caches.
const PREFETCH_MIN_KEYS: usize = 4096;

const MULTI_KEY_SPEC: Spec = Spec {
    arity: -2,
    acl: Categories::KEYSPACE,
    group: Group::Generic,
    syntax: "key [key ...]",
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    ..Spec::BASE
};

const DELETED_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::RM.or(KeyFlags::DELETE))];
const INSPECTED_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::RO)];

pub(crate) const DEL: DataCommand = Command::new(
    del,
    Spec {
        name: "del",
        flags: WRITE,
        keys: DELETED_KEYS,
        since: "1.0.0",
        complexity: "O(N) for N keys that hold strings, plus O(M) for each key that holds a collection of M elements.",
        summary: "Deletes keys.",
        undo: Undo::DeleteKeys,
        ..MULTI_KEY_SPEC
    },
);

pub(crate) const UNLINK: DataCommand = Command::new(
    unlink,
    Spec {
        name: "unlink",
        flags: WRITE.or(FAST),
        keys: DELETED_KEYS,
        since: "4.0.0",
        complexity: "O(1) per key, regardless of its size. A background thread then frees the memory, in O(N) for N \
                     allocations.",
        summary: "Deletes keys and frees their memory in a background thread.",
        undo: Undo::DeleteKeys,
        ..MULTI_KEY_SPEC
    },
);

fn del(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let lazy = ks.settings.lazy_user_del;
    delete_each(ks, lazy, call)
}

fn unlink(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    delete_each(ks, true, call)
}

fn delete_each(ks: &mut Keyspace, lazy: bool, call: &mut Call<'_>) -> CmdResult {
    let mut deleted = 0;
    for_each_key(ks, call, |ks, key, call| {
        if ks.delete_with_lazyfree(call.db(), key, lazy, call) {
            call.modified(key, event::DEL, 1);
            deleted += 1;
        }
    });
    call.reply.int(deleted);
    Ok(())
}

pub(crate) const EXISTS: DataCommand = Command::new(
    |ks, call| count_found(ks, call, LookupMode::NoTouch),
    Spec {
        name: "exists",
        flags: READONLY.or(FAST),
        keys: INSPECTED_KEYS,
        since: "1.0.0",
        complexity: "O(N) for N keys.",
        summary: "Returns how many of the given keys exist. A repeated key is counted each time.",
        history: &[("3.0.3", "Accepts more than one `key`.")],
        ..MULTI_KEY_SPEC
    },
);

pub(crate) const TOUCH: DataCommand = Command::new(
    |ks, call| count_found(ks, call, LookupMode::Touch),
    Spec {
        name: "touch",
        flags: READONLY.or(FAST),
        keys: INSPECTED_KEYS,
        since: "3.2.1",
        complexity: "O(N) for N keys.",
        summary: "Updates the last access time of keys and returns how many of them exist.",
        ..MULTI_KEY_SPEC
    },
);

fn count_found(ks: &mut Keyspace, call: &mut Call<'_>, mode: LookupMode) -> CmdResult {
    let mut found = 0;
    for_each_key(ks, call, |ks, key, call| found += read(ks, key, call, mode).is_some() as i64);
    call.reply.int(found);
    Ok(())
}

/// Calls `visit` for each key argument.
fn for_each_key(ks: &mut Keyspace, call: &mut Call<'_>, mut visit: impl FnMut(&mut Keyspace, &[u8], &mut Call<'_>)) {
    let keys = call.args.from(1);
    let should_prefetch = keys.len() > 1 && ks.db(call.db()).len() >= PREFETCH_MIN_KEYS;
    for first in (1..call.args.len()).step_by(WINDOW) {
        let window = call.args.from(first).take(WINDOW);
        if should_prefetch {
            prefetch(ks, window.clone(), call);
        }
        window.for_each(|key| visit(ks, key, call));
    }
}

/// Prefetches the buckets of up to [`WINDOW`] keys, then the entries that the buckets point to.
fn prefetch<'k>(ks: &Keyspace, keys: impl Iterator<Item = &'k [u8]>, call: &Call<'_>) {
    let entries = &ks.db(call.db()).entries;
    let mut hashes = [0; WINDOW];
    let mut count = 0;
    for (hash, key) in hashes.iter_mut().zip(keys) {
        *hash = entries.hash(key);
        entries.prefetch_bucket(*hash);
        count += 1;
    }
    hashes[..count].iter().for_each(|hash| entries.prefetch_entry(*hash));
}

pub(crate) const TYPE: DataCommand = Command::new(
    type_of,
    Spec {
        name: "type",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the data type of a key's value.",
        syntax: "key",
        ..Spec::BASE
    },
);

fn type_of(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let name = read(ks, call.arg(1), call, LookupMode::NoTouch).map_or("none", EntryRef::type_name);
    call.reply.status(name);
    Ok(())
}

pub(crate) const DBSIZE: DataCommand = Command::new(
    db_size,
    Spec {
        name: "dbsize",
        arity: 1,
        flags: READONLY.or(FAST),
        acl: Categories::KEYSPACE,
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns how many keys the selected database contains.",
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        ..Spec::BASE
    },
);

/// Handles DBSIZE. As in Redis 7.0, the count includes expired keys that have not been deleted yet.
fn db_size(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    call.reply.len_of(ks.db(call.db()).entries.visible_len());
    Ok(())
}
