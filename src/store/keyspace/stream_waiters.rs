//! Finds the blocked readers of a stream that have something to read, without running their commands.
//!
//! Invariant: a reader is skipped only if the stream has nothing for it. Its permissions and cluster redirects are
//! checked when the stream has something. A skipped consumer gets a new seen time, as if its command had run, because
//! programs delete consumers by the `idle` of XINFO CONSUMERS.

use redstart_base::bytes::is_same;
use redstart_base::millis::Millis;

use super::Keyspace;
use crate::call::{DbId, StreamWait};
use crate::value::stream::{Group, StreamId};
use crate::value::{Stream, Value};

impl Keyspace {
    /// Returns the first of the `waiters` on the stream at `key` whose command must run again.
    pub fn first_ready_reader<'w, T>(
        &mut self,
        db: DbId,
        key: &[u8],
        now: Millis,
        mut waiters: impl Iterator<Item = (T, Option<&'w mut StreamWait>)>,
    ) -> Option<T> {
        let entries = &mut self.dbs[db.0 as usize].entries;
        let mut entry = entries.get_mut(entries.hash(key), key);
        match entry.as_mut().and_then(|entry| entry.object_mut()) {
            Some(Value::Stream(stream)) => first_ready(stream, now, waiters),
            _ => waiters.next().map(|(waiter, _)| waiter),
        }
    }
}

fn first_ready<'w, T>(
    stream: &mut Stream,
    now: Millis,
    waiters: impl Iterator<Item = (T, Option<&'w mut StreamWait>)>,
) -> Option<T> {
    let last_id = stream.log().last_id();
    // Consecutive waiters mostly belong to one group, which is then looked up once.
    let mut current: Option<(&[u8], &mut Group)> = None;
    for (waiter, wait) in waiters {
        let stays_blocked = match wait {
            None => false,
            Some(StreamWait::EntryAfter { ms, seq }) => last_id <= StreamId { ms: *ms, seq: *seq },
            Some(StreamWait::Undelivered { names, group_len, consumer_hint }) => {
                let (name, consumer) = names.split_at(*group_len);
                if !current.as_ref().is_some_and(|(known, _)| is_same(known, name)) {
                    current = stream.groups_mut().get_mut(name).map(|group| (name, group));
                }
                // If the group is gone, the command fails. If the consumer is gone, the command creates it again.
                current.as_mut().is_some_and(|(_, group)| {
                    last_id <= group.last_id && group.set_seen_time(consumer, consumer_hint, now.0)
                })
            }
        };
        if !stays_blocked {
            return Some(waiter);
        }
    }
    None
}
