//! Writing zero-copy replies (`BulkRefs`).
//!
//! Referenced strings are written straight from the keyspace, in one `writev` with the surrounding replies. Copying a
//! string first would add about a fifth of the cost of its GET.
//!
//! Invariants: only read-only commands of the same client run between the creation of a reference and its write. A
//! string is copied after all if its reply must be held back, and so is any part that the socket does not accept.
//!
//! Counterpart in Valkey: `_addBulkStrRefToBufferOrList`.

use std::io::IoSlice;

use super::{Client, Flags, WRITE_MAX};
use crate::call::{Args, BulkRef, BulkRefs, DbId};
use crate::keyspace::{Entries, EntryRef, View};
use crate::net::stream::IoStatus;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::exec::Exec;
use crate::server::exec::prefetch::Prefetched;
use crate::sys::clock::Clock;

/// Minimum total size of pending zero-copy strings for which the socket is written in the middle of a pipeline. Below
/// this size the strings are copied into the reply buffer, which is cheaper than an extra write.
const EARLY_WRITE_MIN: usize = 256 * 1024;

impl Client {
    /// Returns true if the client can receive zero-copy replies.
    #[inline]
    pub(super) fn supports_zero_copy(&self) -> bool {
        !self.flags.contains(Flags::WRITE_BLOCKED) && self.stream.is_plain()
    }
}

impl Exec {
    /// Restarts the command timer and refreshes the cached clock after zero-copy replies were written. The next
    /// command's duration then excludes that write, and the command sees the current time.
    fn refresh_time_after_refs(&mut self, clock: &mut Clock) {
        self.start_timing();
        self.refresh_clock_if_stale(clock);
    }
}

impl Server {
    /// Writes or copies the values that pending zero-copy replies refer to, before the next request can change them.
    /// This can wait if that request is read-only, none of their keys has expired, and they total less than
    /// `WRITE_MAX`.
    #[cold]
    pub(super) fn resolve_refs_if_needed(
        &mut self,
        slot: usize,
        prefetched: Prefetched,
        args: Args<'_>,
        reply: &mut ReplyBuf,
        refs: &mut BulkRefs,
    ) {
        let entries = &self.ks.db(self.clients[slot].db).entries;
        let is_read_only = prefetched
            .command_id(&self.registry, args)
            .is_ok_and(|(command_id, _)| self.registry.entry(command_id).is_read_only());
        let expiry_of = |bulk_ref: &BulkRef| find(entries, bulk_ref)?.expires_at();
        if !is_read_only || refs.bytes() >= WRITE_MAX || refs.has_expired(self.clock.now(), expiry_of) {
            self.resolve_refs_early(slot, reply, refs);
        }
    }

    /// Finishes the pending zero-copy replies in the middle of a pipeline, by writing the referenced values to the
    /// socket or copying them into the reply buffer.
    #[cold]
    pub(in crate::server) fn resolve_refs_early(&mut self, slot: usize, reply: &mut ReplyBuf, refs: &mut BulkRefs) {
        if refs.bytes() < EARLY_WRITE_MIN {
            return self.copy_refs(self.clients[slot].db, reply, refs);
        }
        self.write_refs(slot, reply, refs);
        if !reply.is_empty() {
            // The socket did not accept everything, so further strings would have to be copied anyway. Stop using
            // zero-copy replies.
            refs.enabled = false;
        }
    }

    /// Turns the pending zero-copy replies into ordinary ones, by copying the referenced values into the reply buffer.
    #[cold]
    pub(in crate::server) fn copy_refs(&mut self, db: DbId, reply: &mut ReplyBuf, refs: &mut BulkRefs) {
        copy_unsent(reply, &lookup_refs(&self.ks.db(db).entries, &refs.take()), 0);
        self.exec.refresh_time_after_refs(&mut self.clock);
    }

    /// Writes or copies the values of the pending zero-copy replies, after the last request that was read has run.
    #[cold]
    pub(super) fn resolve_refs(&mut self, slot: usize, reply: &mut ReplyBuf, refs: &mut BulkRefs) {
        self.write_refs(slot, reply, refs);
        if reply.is_empty() {
            self.exec.buffers.recycle(reply);
        }
    }

    /// Writes the pending replies, including their zero-copy strings, if they may be sent now. Anything not written is
    /// left in, or copied into, the reply buffer.
    fn write_refs(&mut self, slot: usize, reply: &mut ReplyBuf, refs: &mut BulkRefs) {
        let can_send = self.can_reply_immediately();
        let client = &mut self.clients[slot];
        let strings = lookup_refs(&self.ks.db(client.db).entries, &refs.take());
        let mut written = 0;
        if can_send {
            self.stats.writes_processed += 1;
            // Ignore write errors here, because the regular write path will get the same error and handle it.
            if let Ok(IoStatus::Bytes(count)) = client.stream.write_vectored(&io_slices(reply, &strings)) {
                written = count;
            }
        }
        client.sent += written as u64;
        self.stats.net_output_bytes += written as u64;
        copy_unsent(reply, &strings, written);
        if reply.is_empty() {
            client.soft_limit_since_ms = 0;
        }
        self.exec.refresh_time_after_refs(&mut self.clock);
    }

    /// Returns true if replies may be sent before the end of the event loop iteration, that is, if they need not wait
    /// for the AOF, for replicas or for the master's write lease.
    fn can_reply_immediately(&self) -> bool {
        self.persistence.aof.is_idle()
            && !self.replication.has_pending_replica_writes(&self.clients)
            && self.cluster.as_ref().is_none_or(|node| node.holds_no_reply())
            && self.replication.lease.holds_no_reply()
    }
}

/// The string of a zero-copy reply, with the offset in the reply buffer at which it belongs.
type ResolvedRef<'a> = (usize, &'a [u8]);

fn lookup_refs<'a>(entries: &'a Entries, refs: &[BulkRef]) -> Vec<ResolvedRef<'a>> {
    let string = |bulk_ref: &BulkRef| match find(entries, bulk_ref).map(EntryRef::view) {
        Some(View::Str(string)) if string.len() == bulk_ref.len => (bulk_ref.at, string),
        _ => unreachable!("a string changed while a zero-copy reply referenced it"),
    };
    refs.iter().map(string).collect()
}

fn find<'a>(entries: &'a Entries, bulk_ref: &BulkRef) -> Option<EntryRef<'a>> {
    entries.get(entries.hash(&bulk_ref.key), &bulk_ref.key)
}

/// Returns the unsent part of `reply` with the zero-copy strings spliced in. At most `WRITE_MAX` bytes after the last
/// string are included.
fn io_slices<'a>(reply: &'a ReplyBuf, strings: &[ResolvedRef<'a>]) -> Vec<IoSlice<'a>> {
    let (mut pieces, mut from) = (Vec::with_capacity(2 * strings.len() + 1), reply.sent);
    for &(at, string) in strings {
        pieces.extend(reply.slices(from..at).chain([string]).map(IoSlice::new));
        from = at;
    }
    pieces.extend(reply.slices(from..from + WRITE_MAX).map(IoSlice::new));
    pieces
}

/// Copies the unsent parts of the zero-copy strings into `reply`. `written` is the number of bytes of `io_slices` that
/// the socket accepted.
fn copy_unsent(reply: &mut ReplyBuf, strings: &[ResolvedRef<'_>], mut written: usize) {
    let (mut left, mut sent) = (Vec::new(), reply.sent);
    for &(at, string) in strings {
        let before = written.min(at - sent);
        let within = (written - before).min(string.len());
        (sent, written) = (sent + before, written - before - within);
        if within < string.len() {
            left.push((at, &string[within..]));
        }
    }
    if let Some(&(first, _)) = left.first() {
        let tail = reply.split_off(first);
        let mut from = 0;
        for (at, string) in left {
            reply.raw(&tail[from..at - first]);
            reply.raw(string);
            from = at - first;
        }
        reply.raw(&tail[from..]);
    }
    reply.advance(sent + written - reply.sent);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_write_leaves_the_remainder_in_the_reply_buffer() {
        let strings: [ResolvedRef<'_>; 3] = [(4, b"one"), (6, b"second"), (9, b"3")];
        let whole = b"bcdoneefsecondghi3jk";
        for written in 0..=whole.len() {
            let mut reply = ReplyBuf::in_blocks(crate::resp::Proto::Resp2);
            reply.raw(b"abcdefghijk");
            reply.advance(1);
            let offered: Vec<u8> = io_slices(&reply, &strings).iter().flat_map(|piece| piece.to_vec()).collect();
            assert_eq!(offered, whole);
            copy_unsent(&mut reply, &strings, written);
            assert_eq!(*reply.since(reply.sent), whole[written..], "after {written}");
        }
    }
}
