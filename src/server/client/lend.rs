//! Large replies that are written from where the value lies.
//!
//! *Duty:* some readers leave large strings out of their replies ([`Lends`]); the kernel gets them from the keyspace, in one
//! write with what stands between them. To copy one first takes a fifth of the time of its GET, and room for a second one.
//! *Does not know:* who lends. *Invariants:* nothing runs between the command and the write but requests of the same client
//! that leave these strings as they are. Where a reply may not leave yet the string is copied after all, and so is what the
//! kernel does not take.
//! *Counterpart in Valkey:* `_addBulkStrRefToBufferOrList`.

use std::io::IoSlice;

use super::{Client, Flags, WRITE_MAX};
use crate::base::millis::Millis;
use crate::base::num::parse_i64;
use crate::call::{Args, DbId, Lends, Loan, Part};
use crate::ds::element::Elem;
use crate::keyspace::{Entries, View};
use crate::net::stream::Moved;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::look_ahead::Ahead;
use crate::server::registry::Row;
use crate::value::ValueRef;
use crate::value::stream::StreamId;

/// Fewer bytes are copied if more replies follow, which would need a write of their own.
const WORTH_A_WRITE: usize = 256 * 1024;

impl Client {
    /// Whether strings may be lent to its replies. CLIENT LIST tells of the buffer of a new connection.
    #[inline]
    pub(super) fn may_borrow(&self) -> bool {
        self.fresh.is_none() && !self.flags.has(Flags::WRITE_BLOCKED) && self.stream.is_plain()
    }
}

impl Server {
    /// Strings are lent, and a further request is to run: they stay so if it leaves them alone, and if they fit one turn.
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
        if lends.bytes() >= WRITE_MAX || lends.is_overdue(self.clock.now(), |loan| deadline(entries, loan)) {
            return self.settle_loans_early(slot, reply, lends);
        }
        // Behind a change that others hear of they would be copied: for the disk, for replicas or for waiters.
        let may_write = lends.bytes() < WORTH_A_WRITE || !(self.exec.wants.ops || self.exec.wants.touched);
        match ahead.row(&self.registry, args).map(|(row, _)| self.registry.row(row)) {
            Ok(row) if row.only_reads() => {}
            Ok(row) if may_write && row.only_key(args).is_some_and(|key| !lends.is_of(key)) => {}
            Ok(row) if may_write && leaves_time_to_live(row, args) => lends.forget_deadlines(),
            _ => self.settle_loans_early(slot, reply, lends),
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
            self.exec.buffers.take_back(reply, false, self.config.maxmemory == 0);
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

/// Whether the request gives a key a deadline that lies ahead, if it does anything.
fn leaves_time_to_live(row: &Row, args: Args<'_>) -> bool {
    matches!(row.spec.name, "expire" | "pexpire") && args.opt(2).and_then(parse_i64).is_some_and(|span| span > 0)
}

/// When the string of a loan would be removed.
fn deadline(entries: &Entries, loan: &Loan) -> Option<Millis> {
    let entry = entries.get(entries.hash(&loan.key), &loan.key)?;
    let of_field = match (&loan.part, entry.view()) {
        (Part::Field(field), View::Object(ValueRef::Hash(hash))) => hash.deadline(field),
        _ => None,
    };
    entry.expires_at().into_iter().chain(of_field).min()
}

/// A string, and where in the reply it belongs.
type Lent<'a> = (usize, &'a [u8]);

fn lent<'a>(entries: &'a Entries, loans: &[Loan]) -> Vec<Lent<'a>> {
    let string = |loan: &Loan| match find(entries, loan) {
        Some(Elem::Str(string)) if string.len() == loan.len => (loan.at, string),
        _ => unreachable!("a string has changed while it was lent"),
    };
    loans.iter().map(string).collect()
}

fn find<'a>(entries: &'a Entries, loan: &Loan) -> Option<Elem<'a>> {
    match (entries.get(entries.hash(&loan.key), &loan.key)?.view(), &loan.part) {
        (View::Str(string), Part::Whole) => Some(Elem::Str(string)),
        (View::Object(ValueRef::Hash(hash)), Part::Field(field)) => hash.get(field),
        (View::Object(ValueRef::List(list)), Part::Element(index)) => list.in_place(*index),
        (View::Object(ValueRef::Stream(stream)), &Part::OfEntry { ms, seq, number }) => {
            let id = StreamId { ms, seq };
            stream.log().range(id, id).next()?.pairs().nth(number).map(|(_, value)| value)
        }
        _ => None,
    }
}

/// What has not left of `reply`, with the strings in their places. Of what follows them no more than a turn has time for.
fn pieces<'a>(reply: &'a ReplyBuf, strings: &[Lent<'a>]) -> Vec<IoSlice<'a>> {
    let (mut pieces, mut from) = (Vec::with_capacity(2 * strings.len() + 1), reply.sent);
    for &(at, string) in strings {
        pieces.extend([IoSlice::new(&reply.bytes()[from..at]), IoSlice::new(string)]);
        from = at;
    }
    pieces.push(IoSlice::new(&reply.bytes()[from..reply.len().min(from + WRITE_MAX)]));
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
        let behind = reply.bytes_mut().split_off(first);
        reply.make_room(behind.len() + left.iter().map(|(_, string)| string.len()).sum::<usize>());
        let mut from = 0;
        for (at, string) in left {
            reply.raw(&behind[from..at - first]);
            reply.raw(string);
            from = at - first;
        }
        reply.raw(&behind[from..]);
    }
    reply.pass(sent + gone - reply.sent);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wherever_a_write_ends_the_buffer_has_the_rest() {
        let strings: [Lent<'_>; 3] = [(4, b"one"), (6, b"second"), (9, b"3")];
        let whole = b"bcdoneefsecondghi3jk";
        for gone in 0..=whole.len() {
            let mut reply = ReplyBuf::default();
            reply.raw(b"abcdefghijk");
            reply.pass(1);
            let offered: Vec<u8> = pieces(&reply, &strings).iter().flat_map(|piece| piece.to_vec()).collect();
            assert_eq!(offered, whole);
            fill_in(&mut reply, &strings, gone);
            assert_eq!(reply.unsent(), &whole[gone..], "after {gone}");
        }
    }
}
