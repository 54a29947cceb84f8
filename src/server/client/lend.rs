//! Large replies that are written from where the value lies.
//!
//! *Duty:* GET leaves a large string out of its reply; the kernel gets it from the keyspace, behind what the client is
//! owed already. To copy it first takes a fifth of the time of such a GET, and room for a second one. *Does not know:*
//! who lends. *Invariants:* nothing runs between the command and the write but GETs that lend too, and so change nothing:
//! their strings leave together, in fuller packets. Where a reply may not leave yet the string is
//! copied after all, and so is what the kernel does not take.
//! *Counterpart in Valkey:* `_addBulkStrRefToBufferOrList`.

use std::io::IoSlice;

use super::{Flags, WRITE_MAX};
use crate::base::millis::Millis;
use crate::call::{Args, Lends};
use crate::keyspace::{Entries, View};
use crate::net::stream::Moved;
use crate::resp::{Batch, ReplyBuf};
use crate::server::Server;

/// Fewer bytes are copied if more replies follow, which would need a write of their own.
const WORTH_A_WRITE: usize = 32 * 1024;

/// The last commands of a batch, whose strings have not been written yet.
pub(super) struct Loans<'a> {
    buf: &'a [u8],
    batch: &'a Batch,
    commands: usize,
    bytes: usize,
}

impl<'a> Loans<'a> {
    pub(super) fn new(buf: &'a [u8], batch: &'a Batch) -> Loans<'a> {
        Loans { buf, batch, commands: 0, bytes: 0 }
    }

    pub(super) fn are_settled(&self) -> bool {
        self.commands == 0
    }

    fn args(&self, i: usize) -> Args<'a> {
        Args::new(self.buf, self.batch.spans(self.batch.command(i)))
    }

    /// What the command number `i` has lent. It counts even if its time has run out since.
    fn lent<'e>(&self, entries: &'e Entries, i: usize) -> &'e [u8] {
        string_at(entries, self.args(i).get(1), Millis(i64::MIN)).expect("nothing has changed since it was read")
    }

    /// The string that the command behind number `i` will find now, if it is a GET too.
    fn read_next<'e>(&self, entries: &'e Entries, i: usize, now: Millis) -> Option<&'e [u8]> {
        let next = (i + 1 < self.batch.len()).then(|| self.args(i + 1))?;
        if next.len() == 2 && next.get(0) == self.args(i).get(0) { string_at(entries, next.get(1), now) } else { None }
    }
}

fn string_at<'e>(entries: &'e Entries, key: &[u8], now: Millis) -> Option<&'e [u8]> {
    let entry = entries.get(entries.hash(key), key).filter(|entry| !entry.is_expired(now))?;
    if let View::Str(value) = entry.view() { Some(value) } else { None }
}

impl Server {
    /// What the commands of a batch may lend. Limits, CLIENT LIST for a new connection and whoever is told of large replies
    /// look at the buffer.
    #[inline]
    pub(super) fn may_lend(&self, slot: usize, reply: &ReplyBuf) -> Lends {
        let client = &self.clients[slot];
        let may = client.fresh.is_none()
            && !client.flags.has(Flags(Flags::WRITE_BLOCKED.0 | Flags::GATED.0))
            && reply.limit == usize::MAX
            && client.stream.is_plain()
            && self.may_tell_now();
        Lends { below: if may { WRITE_MAX.min(self.exec.large_bytes) } else { 0 }, lent: false }
    }

    /// Whether what a reply shows is where it has to be before the reply leaves: on disk, with replicas.
    #[inline]
    fn may_tell_now(&self) -> bool {
        self.exec.alarms == 0 && !self.exec.promises && self.persistence.aof.is_settled()
    }

    /// The command number `i` of a batch has lent a string. It is written, with those before it, unless the next command
    /// will lend one too. Says what that may.
    #[cold]
    pub(super) fn take_loan(&mut self, slot: usize, loans: &mut Loans<'_>, i: usize, reply: &mut ReplyBuf) -> Lends {
        let client = &self.clients[slot];
        let entries = &self.ks.db(client.db).entries;
        loans.commands += 1;
        loans.bytes += loans.lent(entries, i).len();
        let may = self.may_lend(slot, reply);
        let goes_on = !client.flags.has(Flags::STOPPED) && client.reply.is_empty();
        if goes_on
            && let Some(next) = loans.read_next(entries, i, self.clock.now())
            && may.allows(next)
            && loans.bytes + next.len() <= WRITE_MAX
        {
            return may;
        }
        let pays = loans.bytes >= WORTH_A_WRITE || i + 1 == loans.batch.len();
        self.write_lent(slot, loans, i, pays, reply);
        (loans.commands, loans.bytes) = (0, 0);
        if reply.is_empty() || !pays { self.may_lend(slot, reply) } else { Lends::default() }
    }

    /// Replies with the strings that were lent, up to the command number `last`. `pays`: they are worth a write.
    fn write_lent(&mut self, slot: usize, loans: &Loans<'_>, last: usize, pays: bool, reply: &mut ReplyBuf) {
        // A command of the same batch may have changed something.
        let may_leave = pays && self.may_tell_now();
        let client = &mut self.clients[slot];
        let entries = &self.ks.db(client.db).entries;
        let values = (last + 1 - loans.commands..=last).map(|i| loans.lent(entries, i));
        let mut heads = ReplyBuf::new(reply.proto);
        values.clone().for_each(|value| heads.bulk_head(value.len()));
        let heads = heads.bytes().split_inclusive(|byte| *byte == b'\n');
        let pieces = heads.zip(values).flat_map(|(head, value)| [head, value, b"\r\n"]);
        let mut gone = 0;
        if may_leave {
            self.stats.writes_processed += 1;
            let mut all = vec![IoSlice::new(reply.unsent())];
            pieces.clone().for_each(|piece| all.push(IoSlice::new(piece)));
            // Whoever writes the rest meets the error, too.
            if let Ok(Moved::Bytes(count)) = client.stream.write_vectored(&all) {
                gone = count;
            }
        }
        client.sent += gone as u64;
        self.stats.net_output_bytes += gone as u64;
        let of_reply = gone.min(reply.unsent().len());
        reply.pass(of_reply);
        gone -= of_reply;
        for piece in pieces {
            let of_piece = gone.min(piece.len());
            gone -= of_piece;
            reply.raw(&piece[of_piece..]);
        }
    }
}
