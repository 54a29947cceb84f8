//! [`Lends`]: large strings that a reply names instead of holding them.
//!
//! *Duty:* say which strings may be left out, and remember where they belong. *Does not know:* who sends them, or when.
//! *Invariant:* whoever sets [`Lends::is_open`] takes the loans before their keys can change.

use crate::base::millis::Millis;
use crate::resp::ReplyBuf;

/// Strings from this size on take longer to copy than to be found a second time.
pub const WORTH_LENDING: usize = 8 * 1024;
/// Strings that are lent at a time. With what stands between them they are fewer pieces than one `writev` takes, 1,024.
const LOANS_MAX: usize = 500;
/// Bytes that are lent at a time. To write or copy them takes some milliseconds at most, which belong to no command:
/// more would be missed in the slow log.
const LENT_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub struct Lends {
    pub is_open: bool,
    loans: Vec<Loan>,
    bytes: usize,
    first_deadline: Option<Millis>,
}

/// A string of the caller's database that belongs at `at` in the reply, which has its head and its line end.
#[derive(Debug)]
pub struct Loan {
    pub key: Box<[u8]>,
    pub at: usize,
    pub len: usize,
}

impl Lends {
    /// Replies with the string of `key`, but for its bytes. `false`: nothing was written.
    pub fn lend(&mut self, key: &[u8], len: usize, deadline: Option<Millis>, reply: &mut ReplyBuf) -> bool {
        let has_room = self.loans.len() < LOANS_MAX && self.bytes + len <= LENT_MAX;
        // A limit to replies counts what the buffer holds.
        if !self.is_open || !has_room || reply.limit != usize::MAX {
            return false;
        }
        reply.bulk_head(len);
        self.loans.push(Loan { key: key.into(), at: reply.len(), len });
        reply.raw(b"\r\n");
        self.bytes += len;
        self.first_deadline = self.first_deadline.into_iter().chain(deadline).min();
        true
    }

    /// Bytes of all strings that are lent.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a reader would remove one of them.
    pub fn is_overdue(&self, now: Millis) -> bool {
        self.first_deadline.is_some_and(|deadline| deadline <= now)
    }

    /// All loans, in the order of the reply.
    pub fn take(&mut self) -> Vec<Loan> {
        (self.bytes, self.first_deadline) = (0, None);
        std::mem::take(&mut self.loans)
    }
}
