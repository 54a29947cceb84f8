//! [`Offer`]: a request that lies in a buffer of its own, which whoever needs its bytes for longer may keep.
//!
//! *Duty:* say what is worth keeping, and remember who has asked. *Does not know:* whose buffer it is. *Invariant:* who
//! offers hands the buffer over as soon as the request has been dealt with, before anything else runs. Until then a key
//! holds an empty string, and a queued command no bytes.

use std::ops::Range;

use crate::call::{Args, DbId};

/// Arguments from this size on are worth it: to copy them costs more than new memory for the next one.
pub const WORTH_KEEPING: usize = 32 * 1024;

#[derive(Debug, Default)]
pub struct Offer {
    /// The addresses of the buffer; none when nothing is offered.
    buffer: Range<usize>,
    pub taken: Option<Taker>,
}

/// What is to become of an offered buffer.
#[derive(Debug)]
pub enum Taker {
    Key(Kept),
    /// The command that was queued last has its arguments there.
    Queue,
}

/// A key that waits for its string.
#[derive(Debug)]
pub struct Kept {
    pub db: DbId,
    pub key: Vec<u8>,
    /// Where the value lies in the buffer.
    pub value: Range<usize>,
}

impl Offer {
    pub fn of(buffer: &[u8]) -> Offer {
        let Range { start, end } = buffer.as_ptr_range();
        Offer { buffer: start.addr()..end.addr(), taken: None }
    }

    /// Where an argument lies in the buffer, if it is worth taking that.
    #[inline]
    fn place_of(&self, arg: &[u8]) -> Option<Range<usize>> {
        let start = arg.as_ptr().addr();
        let may = arg.len() >= WORTH_KEEPING && self.buffer.contains(&start) && self.taken.is_none();
        may.then(|| start - self.buffer.start..start - self.buffer.start + arg.len())
    }

    /// Takes the offer for `value`, which is to be the string of `key`. `false`: it must be copied.
    #[inline]
    pub fn keep(&mut self, db: DbId, key: &[u8], value: &[u8]) -> bool {
        let Some(value) = self.place_of(value) else { return false };
        self.taken = Some(Taker::Key(Kept { db, key: key.to_vec(), value }));
        true
    }

    /// Takes the offer for a command that is queued. `false`: its arguments must be copied.
    pub fn keep_queued(&mut self, args: Args<'_>) -> bool {
        let keeps = args.iter().any(|arg| self.place_of(arg).is_some());
        if keeps {
            self.taken = Some(Taker::Queue);
        }
        keeps
    }
}
