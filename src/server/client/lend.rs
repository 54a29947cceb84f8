//! Writing zero-copy replies ([`Lends`]).
//!
//! *Duty:* write the referenced strings from the keyspace, in one `writev` with the replies around them. Copying one first
//! costs a fifth of its GET. *Does not know:* which commands add references. *Invariants:* only read-only commands of the
//! same client run between a reference and its write. A string is copied after all if its reply must wait, or as far as the
//! socket does not accept it. *Counterpart in Valkey:* `_addBulkStrRefToBufferOrList`.

use std::io::IoSlice;

use super::{Client, Flags, WRITE_MAX};
use crate::call::{Args, DbId, Lends, Loan};
use crate::keyspace::{Entries, EntryRef, View};
use crate::net::stream::Moved;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::look_ahead::Ahead;

/// Fewer bytes are copied if more replies follow, which would need a write of their own.
const WORTH_A_WRITE: usize = 256 * 1024;

impl Client {
    /// Whether strings may be lent to its replies.
    #[inline]
    pub(super) fn may_borrow(&self) -> bool {
        !self.flags.has(Flags::WRITE_BLOCKED) && self.stream.is_plain()
    }
}

impl Server {
    /// Resolves the references before the next request, unless it is read-only and cannot expire their keys.
    #[cold]
    pub(super) fn lend_across(
        &mut self,
        slot: usize,
        ahead: Ahead,
        args: Args<'_>,
        reply: &mut ReplyBuf,
        lends: &mut Lends,
    ) {
        let entries = &self.ks.db(self.clients[slot].db).entries;
        let is_read_only = ahead.row(&self.registry, args).is_ok_and(|(row, _)| self.registry.row(row).only_reads());
        let expiry_of = |loan: &Loan| find(entries, loan)?.expires_at();
        if !is_read_only || lends.bytes() >= WRITE_MAX || lends.has_expired(self.clock.now(), expiry_of) {
            self.settle_loans_early(slot, reply, lends);
        }
    }

    /// Ends the loans although more replies follow.
    #[cold]
    pub(in crate::server) fn settle_loans_early(&mut self, slot: usize, reply: &mut ReplyBuf, lends: &mut Lends) {
        if lends.bytes() < WORTH_A_WRITE {
            return self.copy_loans(self.clients[slot].db, reply, lends);
        }
        self.write_lent(slot, reply, lends);
        if !reply.is_empty() {
            // The next write would be in vain.
            lends.is_open = false;
        }
    }

    /// Ends the loans without a write.
    #[cold]
    pub(in crate::server) fn copy_loans(&mut self, db: DbId, reply: &mut ReplyBuf, lends: &mut Lends) {
        fill_in(reply, &lent(&self.ks.db(db).entries, &lends.take()), 0);
        self.pass_time_of_loans();
    }

    /// Ends the loans behind the last request that was read.
    #[cold]
    pub(super) fn settle_loans(&mut self, slot: usize, reply: &mut ReplyBuf, lends: &mut Lends) {
        self.write_lent(slot, reply, lends);
        if reply.is_empty() {
            self.exec.buffers.take_back(reply);
        }
    }

    /// Writes the replies so far, as far as they may leave and the kernel takes them. The buffer has all the rest.
    fn write_lent(&mut self, slot: usize, reply: &mut ReplyBuf, lends: &mut Lends) {
        let may_leave = self.may_tell_now();
        let client = &mut self.clients[slot];
        let strings = lent(&self.ks.db(client.db).entries, &lends.take());
        let mut gone = 0;
        if may_leave {
            self.stats.writes_processed += 1;
            // Whoever writes the rest meets the error, too.
            if let Ok(Moved::Bytes(count)) = client.stream.write_vectored(&pieces(reply, &strings)) {
                gone = count;
            }
        }
        client.sent += gone as u64;
        self.stats.net_output_bytes += gone as u64;
        fill_in(reply, &strings, gone);
        if reply.is_empty() {
            client.soft_limit_since_ms = 0;
        }
        self.pass_time_of_loans();
    }

    /// The next command is not charged for the loans, and does not live in the past.
    fn pass_time_of_loans(&mut self) {
        self.exec.start_timing();
        self.keep_up_with_time();
    }

    /// Whether replies may leave before the end of the turn: that has nothing to do for the disk or for replicas.
    fn may_tell_now(&self) -> bool {
        self.persistence.aof.is_settled()
            && !self.owes_replicas()
            && self.cluster.as_ref().is_none_or(|node| node.holds_no_reply())
            && self.replication.lease.holds_no_reply()
    }
}

/// A string, and where in the reply it belongs.
type Lent<'a> = (usize, &'a [u8]);

fn lent<'a>(entries: &'a Entries, loans: &[Loan]) -> Vec<Lent<'a>> {
    let string = |loan: &Loan| match find(entries, loan).map(EntryRef::view) {
        Some(View::Str(string)) if string.len() == loan.len => (loan.at, string),
        _ => unreachable!("a string has changed while it was lent"),
    };
    loans.iter().map(string).collect()
}

fn find<'a>(entries: &'a Entries, loan: &Loan) -> Option<EntryRef<'a>> {
    entries.get(entries.hash(&loan.key), &loan.key)
}

/// What has not left of `reply`, with the strings in their places. Of what follows them no more than a turn has time for.
fn pieces<'a>(reply: &'a ReplyBuf, strings: &[Lent<'a>]) -> Vec<IoSlice<'a>> {
    let (mut pieces, mut from) = (Vec::with_capacity(2 * strings.len() + 1), reply.sent);
    for &(at, string) in strings {
        pieces.extend(reply.slices(from..at).chain([string]).map(IoSlice::new));
        from = at;
    }
    pieces.extend(reply.slices(from..from + WRITE_MAX).map(IoSlice::new));
    pieces
}

/// Puts into `reply` what is left of the strings, after `gone` bytes of its [`pieces`] have left.
fn fill_in(reply: &mut ReplyBuf, strings: &[Lent<'_>], mut gone: usize) {
    let (mut left, mut sent) = (Vec::new(), reply.sent);
    for &(at, string) in strings {
        let before = gone.min(at - sent);
        let within = (gone - before).min(string.len());
        (sent, gone) = (sent + before, gone - before - within);
        if within < string.len() {
            left.push((at, &string[within..]));
        }
    }
    if let Some(&(first, _)) = left.first() {
        let behind = reply.split_off(first);
        let mut from = 0;
        for (at, string) in left {
            reply.raw(&behind[from..at - first]);
            reply.raw(string);
            from = at - first;
        }
        reply.raw(&behind[from..]);
    }
    reply.advance(sent + gone - reply.sent);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wherever_a_write_ends_the_buffer_has_the_rest() {
        let strings: [Lent<'_>; 3] = [(4, b"one"), (6, b"second"), (9, b"3")];
        let whole = b"bcdoneefsecondghi3jk";
        for gone in 0..=whole.len() {
            let mut reply = ReplyBuf::in_blocks(crate::resp::Proto::Resp2);
            reply.raw(b"abcdefghijk");
            reply.advance(1);
            let offered: Vec<u8> = pieces(&reply, &strings).iter().flat_map(|piece| piece.to_vec()).collect();
            assert_eq!(offered, whole);
            fill_in(&mut reply, &strings, gone);
            assert_eq!(*reply.since(reply.sent), whole[gone..], "after {gone}");
        }
    }
}
