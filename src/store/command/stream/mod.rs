//! Stream commands: adding, trimming and reading entries, and consumer groups.
//!
//! This file has the shared events, ID parsing and reply helpers. `value/stream` stores the entries, and the server
//! manages blocked clients.
//!
//! Invariants: propagated commands contain explicit IDs, lengths and times, so they have the same effect on replicas
//! and in the AOF.
//!
//! Counterpart in C Redis: `t_stream.c`.

mod add;
mod claim;
mod delete;
mod group;
mod idempotent;
mod info;
mod pending;
mod range;
mod read;
mod release;

use redstart_base::num;
use redstart_base::resp::ReplyBuf;

use super::spec::DataCommand;
use crate::call::{Call, Class, CmdError, Event};
use crate::ds::element::Elem;
use crate::keyspace::{Keyspace, ValueGuard, event};
use crate::value::Stream;
use crate::value::stream::{Entry, Group, Pending, StreamId};

pub const COMMANDS: &[DataCommand] = &[
    group::XACK,
    delete::XACKDEL,
    add::XADD,
    claim::XAUTOCLAIM,
    idempotent::XCFGSET,
    claim::XCLAIM,
    range::XDEL,
    delete::XDELEX,
    group::XGROUP,
    group::CREATE,
    group::CREATECONSUMER,
    group::DELCONSUMER,
    group::DESTROY,
    group::HELP,
    group::SETID,
    idempotent::XIDMPRECORD,
    info::XINFO,
    info::CONSUMERS,
    info::GROUPS,
    info::HELP,
    info::STREAM,
    range::XLEN,
    release::XNACK,
    pending::XPENDING,
    range::XRANGE,
    read::XREAD,
    read::XREADGROUP,
    range::XREVRANGE,
    range::XSETID,
    add::XTRIM,
];

const CONSUMER_CREATED: Event = stream_event("xgroup-createconsumer");

const fn stream_event(name: &'static str) -> Event {
    Event::new(Class::STREAM, name)
}

const INVALID_ID: CmdError = CmdError::Fixed("ERR Invalid stream ID specified as stream command argument");

/// Parses an ID argument. `missing` is the sequence number to use if the ID has none.
fn id_arg(arg: &[u8], missing: u64) -> Result<StreamId, CmdError> {
    StreamId::parse(arg, missing).ok_or(INVALID_ID)
}

/// Parses the start of an interval: `-`, an ID, or `(` followed by an ID for an exclusive bound.
fn start_arg(arg: &[u8]) -> Result<StreamId, CmdError> {
    match exclusive(arg) {
        None => StreamId::parse_or_end(arg, 0).ok_or(INVALID_ID),
        Some(arg) => id_arg(arg, 0)?.next().ok_or(CmdError::Fixed("ERR invalid start ID for the interval")),
    }
}

/// Parses the end of an interval.
fn end_arg(arg: &[u8]) -> Result<StreamId, CmdError> {
    match exclusive(arg) {
        None => StreamId::parse_or_end(arg, u64::MAX).ok_or(INVALID_ID),
        Some(arg) => id_arg(arg, u64::MAX)?.previous().ok_or(CmdError::Fixed("ERR invalid end ID for the interval")),
    }
}

fn exclusive(arg: &[u8]) -> Option<&[u8]> {
    arg.strip_prefix(b"(").filter(|id| !id.is_empty())
}

fn reply_id(reply: &mut ReplyBuf, id: StreamId) {
    reply.bulk(id.format(&mut [0; 41]));
}

fn reply_entry(reply: &mut ReplyBuf, entry: &Entry<'_>) {
    reply.array(2);
    reply_contents(reply, entry);
}

/// Writes an entry's ID and its fields as two elements of an enclosing array.
fn reply_contents(reply: &mut ReplyBuf, entry: &Entry<'_>) {
    reply_id(reply, entry.id);
    reply.array(2 * entry.fields);
    for (field, value) in entry.pairs() {
        reply_elem(reply, field);
        reply_elem(reply, value);
    }
}

#[inline(always)]
fn reply_elem(reply: &mut ReplyBuf, elem: Elem<'_>) {
    match elem {
        Elem::Str(bytes) => reply.bulk(bytes),
        Elem::Int(value) => reply.bulk_int(value),
    }
}

/// Replies with an array of at most `count` entries, or of all entries if `count` is 0. Returns the number of entries
/// written.
fn reply_entries<'a>(reply: &mut ReplyBuf, entries: impl Iterator<Item = Entry<'a>>, count: usize) -> usize {
    let mark = reply.defer();
    let mut sent = 0;
    for entry in entries.take(if count == 0 { usize::MAX } else { count }) {
        reply_entry(reply, &entry);
        sent += 1;
    }
    reply.close_array(mark, sent);
    sent
}

/// Looks up a stream for writing, but updates `keyspace_hits` or `keyspace_misses` as a read lookup does. Used by
/// commands that modify only consumer groups.
fn lookup_with_stats<'k>(
    ks: &'k mut Keyspace,
    key: &'k [u8],
    call: &mut Call<'_>,
) -> Result<Option<ValueGuard<'k, Stream>>, CmdError> {
    let found = ks.write_typed::<Stream>(key, call);
    if matches!(found, Ok(None)) {
        call.fx.counts.misses += 1;
        call.notify(key, event::KEY_MISS);
    } else {
        call.fx.counts.hits += 1;
    }
    found
}

fn no_group_of_key(key: &[u8], group: &[u8]) -> CmdError {
    CmdError::text([b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"].concat())
}

/// Propagates the current owner of the pending entry `id` as an idempotent XCLAIM. `id` is the ID as the client wrote
/// it.
fn replicate_pending(call: &mut Call<'_>, key: &[u8], name: &[u8], group: &Group, id: &[u8], pending: Pending) {
    call.fx.replicate = crate::call::effects::Replicate::Rewritten;
    if !call.needs_propagation() {
        return;
    }
    let (mut time, mut count) = (Vec::new(), Vec::new());
    num::write_i64(&mut time, pending.delivery_time);
    num::write_u64(&mut count, pending.delivery_count);
    let consumer = group.consumer(pending.consumer).name();
    let last_id = group.last_id.to_formatted();
    call.replicate_as(&[
        b"XCLAIM",
        key,
        name,
        consumer,
        b"0",
        id,
        b"TIME",
        &time,
        b"RETRYCOUNT",
        &count,
        b"FORCE",
        b"JUSTID",
        b"LASTID",
        &last_id,
    ]);
}
