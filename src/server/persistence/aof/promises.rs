//! Replies that promise what is not on disk yet (`appendfsync always`).
//!
//! *Duty:* note them; when the disk has refused what one of them promises, put an error in its place. *Does not know:*
//! who writes to the disk, or when. *Invariants:* a promise is one only if its unit fed the append only file; it ends
//! with the turn in which its group came to the disk, or with the file. Only where replies are about to leave is one
//! replaced: before that its client's replies may be out of their place, and the disk may come round.
//! *Counterpart in C Redis:* none; there the process ends.

use crate::aof::journal::Point;
use crate::base::errors::reason;
use crate::call::{ClientRef, CmdError};
use crate::server::Server;
use crate::server::client::Flags;

/// A reply in a client's buffer that must not leave before the disk has what it promises.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    pub client: ClientRef,
    /// Where in the client's replies it stands.
    pub start: usize,
    pub end: usize,
}

/// Promises in the order in which they were given, each with the point behind which its changes stand.
#[derive(Debug, Default)]
pub(super) struct Promises(Vec<(Promise, Point)>);

impl Promises {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Those that go with a group under way.
    pub fn take(&mut self, here: Point) -> Promises {
        self.drop_empty(here);
        std::mem::take(self)
    }

    /// A group has come back: what came after it is not on disk either.
    pub fn put_back(&mut self, mut earlier: Promises) {
        earlier.0.append(&mut self.0);
        *self = earlier;
    }

    /// The last unit told replicas something and the file nothing, as PUBLISH does: there is no promise.
    fn drop_empty(&mut self, here: Point) {
        if self.0.last().is_some_and(|(_, behind)| *behind == here) {
            self.0.pop();
        }
    }
}

impl super::Aof {
    /// Notes a reply that must wait for the disk, before the operations of its unit are fed.
    pub fn promise(&mut self, promise: Promise) {
        // Who waits, or wants no replies, was promised nothing.
        if promise.start == promise.end {
            return;
        }
        let here = self.journal.here();
        self.promises.drop_empty(here);
        self.promises.0.push((promise, here));
    }

    /// The client gets none of its replies from this offset on: they promise nothing, and what will stand there is
    /// another one.
    pub fn withdraw_promises(&mut self, client: ClientRef, from: usize) {
        let promises = &mut self.promises.0;
        // Behind it there may be those of clients that its command has woken.
        while let Some(at) = promises.iter().rposition(|(promise, _)| promise.client == client)
            && promises[at].0.start >= from
        {
            promises.remove(at);
        }
    }
}

impl Server {
    /// Replies are about to leave: those that promise what the disk refused become errors. `all_here`: no client's
    /// replies are out of their place. Else a promise about those waits on.
    pub(super) fn settle_promises(&mut self, all_here: bool) {
        let Some(errno) = self.persistence.aof.disk_error() else {
            return self.persistence.aof.promises.clear();
        };
        let here = self.persistence.aof.here();
        let promises = self.persistence.aof.promises.take(here).0;
        let refusal = CmdError::MisconfAof(reason(&errno.into()));
        let line = [b"-".as_slice(), &refusal.message(), NOT_ON_DISK, b"\r\n"].concat();
        let mut waits = Vec::new();
        // From the last one on, so that those before it stay where they are.
        for (promise, behind) in promises.into_iter().rev() {
            let kept = self.persistence.aof.holds(Point(behind.0 + 1));
            let Some(client) = self.clients.find(promise.client).filter(|_| !kept) else { continue };
            if client.flags.has(Flags::CLOSE_ASAP) || promise.start < client.reply.sent {
                continue;
            }
            if promise.end <= client.reply.len() {
                let later = client.reply.split_off(promise.end);
                client.reply.truncate(promise.start);
                client.reply.raw(&line);
                client.reply.raw(&later);
            } else if !all_here {
                waits.push((promise, behind));
            }
        }
        waits.reverse();
        self.persistence.aof.promises = Promises(waits);
    }
}

/// A request that is refused has changed nothing; this one has, and must not be sent again.
const NOT_ON_DISK: &[u8] = b". The change was made, but it is not on disk yet: do not repeat it";
