//! Storing the result of the sorted set STORE commands.
//!
//! Counterpart in C Redis: the end of `zunionInterDiffGenericCommand`, and `zrangeResultFinalizeStore`.

use crate::call::{Call, Event};
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf, event};
use crate::rdb;
use crate::value::{Typed, Zset};

/// Stores `zset` at `key`, emits `store_event` and adds `changes` to the dirty counter. An empty result deletes the key
/// instead. Replies with the size of the result.
pub(in crate::command) fn store(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    key: &[u8],
    zset: Zset,
    store_event: Event,
    changes: u64,
) {
    call.reply.len_of(zset.len());
    if zset.is_empty() {
        if ks.delete(key, call) {
            call.modified(key, event::DEL, 1);
        }
        return;
    }
    ks.set(key, NewValue::Object(Box::new(zset.into_value())), Expire::Clear, call);
    call.modified(key, store_event, changes);
}

/// Propagates the value stored at `key` instead of the STORE command itself. Used if some Redis release would reject
/// the command.
pub(in crate::command) fn propagate_result(ks: &mut Keyspace, key: &[u8], call: &mut Call<'_>) {
    if !call.needs_propagation() {
        return;
    }
    let compress = ks.settings.compress_dumps;
    let payload =
        ks.inspect_in(call.db(), key, call).map(|entry| rdb::dump_payload(entry.view(&mut ValueBuf::new()), compress));
    match payload {
        Some(payload) => call.replicate_as(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]),
        None => call.replicate_as(&[b"DEL", key]),
    }
}
