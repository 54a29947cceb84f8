//! [`Lends`]: large strings that a reply names instead of holding them.
//!
//! *Duty:* say which strings may be left out, and remember where they belong. *Does not know:* who sends them, or when.
//! *Invariants:* whoever sets [`Lends::is_open`] takes the loans before their keys can change. A command that has lent
//! does not fail any more.

use crate::base::millis::Millis;
use crate::call::{Call, Origin};
use crate::resp::ReplyBuf;

/// Strings from this size on take longer to copy than to be found a second time.
pub const WORTH_LENDING: usize = 8 * 1024;
/// The same for those in a collection, which may have to be walked for it.
pub const PART_WORTH_LENDING: usize = 32 * 1024;
/// Strings that are lent at a time. With what stands between them they are fewer pieces than one `writev` takes, 1,024.
const LOANS_MAX: usize = 500;
/// Bytes that are lent at a time. To write or copy them takes some milliseconds at most, which belong to no command:
/// more would be missed in the slow log.
const LENT_MAX: usize = 8 << 20;
/// Each loan has a copy of its key and its field, and they are hashed again.
const NAME_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct Lends {
    pub is_open: bool,
    loans: Vec<Loan>,
    bytes: usize,
    /// How many of the first loans were asked for their deadlines, and the earliest of those.
    dated: usize,
    first_deadline: Option<Millis>,
}

/// A string of the caller's database that belongs at `at` in the reply, which has its head and its line end.
#[derive(Debug)]
pub struct Loan {
    pub key: Box<[u8]>,
    pub part: Part,
    pub at: usize,
    pub len: usize,
}

/// Where in the value of its key a string is found again.
#[derive(Debug)]
pub enum Part {
    Whole,
    /// The value of this field of a hash.
    Field(Box<[u8]>),
    /// The element of this number in a list.
    Element(usize),
    /// The value of this number in the entry of a stream.
    OfEntry {
        ms: u64,
        seq: u64,
        number: usize,
    },
}

impl Part {
    pub fn field(name: &[u8]) -> Option<Part> {
        (name.len() <= NAME_MAX).then(|| Part::Field(name.into()))
    }
}

impl Call<'_> {
    /// Replies with a large string of `key`, which the command leaves as it is: without its bytes, if it can be sent from
    /// where it lies. `part` tells where it is found again, if it is.
    #[cold]
    #[inline(never)]
    pub fn reply_large(&mut self, key: &[u8], bytes: &[u8], part: impl FnOnce() -> Option<Part>) {
        let is_sent = matches!(self.caller.origin, Origin::Client | Origin::Exec) && !self.fx.wants.whole_replies;
        // A limit to replies counts what the buffer holds.
        let may = is_sent && self.reply.limit == usize::MAX && self.fx.lends.has_room(key, bytes.len());
        match may.then(part).flatten() {
            Some(part) => self.fx.lends.lend(key, part, bytes.len(), self.reply),
            None => self.reply.bulk(bytes),
        }
    }
}

impl Lends {
    fn has_room(&self, key: &[u8], len: usize) -> bool {
        self.is_open && key.len() <= NAME_MAX && self.loans.len() < LOANS_MAX && self.bytes + len <= LENT_MAX
    }

    fn lend(&mut self, key: &[u8], part: Part, len: usize, reply: &mut ReplyBuf) {
        reply.bulk_head(len);
        self.loans.push(Loan { key: key.into(), part, at: reply.len(), len });
        reply.raw(b"\r\n");
        self.bytes += len;
    }

    /// So many bytes were put into the reply at `at`, where a reply begins.
    pub fn shift(&mut self, at: usize, bytes: usize) {
        self.loans.iter_mut().rev().take_while(|loan| loan.at > at).for_each(|loan| loan.at += bytes);
    }

    /// Bytes of all strings that are lent.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_of(&self, key: &[u8]) -> bool {
        self.loans.iter().any(|loan| *loan.key == *key)
    }

    /// Whether a reader would remove one of them. Each is asked for its deadline once.
    pub fn is_overdue(&mut self, now: Millis, deadline_of: impl Fn(&Loan) -> Option<Millis>) -> bool {
        self.first_deadline = self.loans[self.dated..].iter().filter_map(deadline_of).chain(self.first_deadline).min();
        self.dated = self.loans.len();
        self.first_deadline.is_some_and(|deadline| deadline <= now)
    }

    /// One of them may get another deadline.
    pub fn forget_deadlines(&mut self) {
        (self.dated, self.first_deadline) = (0, None);
    }

    /// All loans, in the order of the reply.
    pub fn take(&mut self) -> Vec<Loan> {
        self.bytes = 0;
        self.forget_deadlines();
        std::mem::take(&mut self.loans)
    }
}
