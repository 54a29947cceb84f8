//! Clients that wait for keys.
//!
//! *Duty:* park a command that found nothing, run it again when one of its keys was touched and holds what it waits
//! for, first come first served, and end the wait at its deadline. *Does not know:* what the commands do: serving one
//! *is* running it again, with the key that is ready.
//! *Invariants:* a blocked client stands in the queue of each of its keys once; queues are never empty; keys become
//! ready at the end of a unit, so that what MULTI does in between is not seen.
//! *Counterpart in C Redis:* `blocked.c`.

mod queue;

use std::collections::{BTreeSet, HashMap, VecDeque};

use queue::{Queue, Ticket};

use super::Server;
use super::access::no_permission;
use super::client::Flags;
use super::dispatch::apply_reply_mode;
use super::persistence::aof::Promise;
use super::propagate::Wrap;
use super::registry::RowId;
use crate::acl::log::Context;
use crate::base::millis::Millis;
use crate::call::{Args, BlockOn, Caller, ClientRef, CmdError, DbId, Effects, WaitFor};
use crate::resp::{Argv, ReplyBuf};

/// What a client waits for.
#[derive(Debug)]
pub struct Blocked {
    ticket: Ticket,
    row: RowId,
    /// What runs when a key is ready.
    argv: Argv,
    db: DbId,
    what: WaitFor,
    keys: Vec<Box<[u8]>>,
    /// As all times in this file, by the clock that nobody sets.
    deadline: Option<Millis>,
    /// When to look at the keys again although none was touched.
    again: Option<Millis>,
}

impl Blocked {
    /// When something is to be done about this wait.
    fn due(&self) -> Option<Millis> {
        [self.deadline, self.again].into_iter().flatten().min()
    }

    /// Bytes of the arguments of the command that waits.
    pub fn argument_memory(&self) -> usize {
        self.argv.memory()
    }

    /// The command that waits.
    pub fn row(&self) -> RowId {
        self.row
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &**key)
    }
}

/// A key somebody waits for, and where.
pub type Key = (DbId, Box<[u8]>);

#[derive(Default)]
pub struct Blocking {
    waiting: HashMap<Key, Queue>,
    next_ticket: Ticket,
    /// When something is to be done about a wait.
    deadlines: BTreeSet<(Millis, ClientRef)>,
    /// Touched keys that somebody waits for, in the order in which they were touched.
    ready: VecDeque<Key>,
    serving: bool,
    /// Clients that wait no more: their left-over input is run before the loop sleeps.
    resumed: VecDeque<ClientRef>,
}

impl Blocking {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Keys that somebody waits for.
    pub fn key_count(&self) -> usize {
        self.waiting.len()
    }

    /// Who waits for a key.
    pub fn clients(&self) -> BTreeSet<ClientRef> {
        self.waiting.values().flat_map(Queue::clients).collect()
    }

    /// Waits with a deadline.
    pub fn timed(&self) -> usize {
        self.deadlines.len()
    }

    pub fn note_ready(&mut self, db: DbId, key: &[u8]) {
        if self.waiting.is_empty() {
            return;
        }
        let key = (db, Box::from(key));
        if self.waiting.get_mut(&key).is_some_and(|queue| !std::mem::replace(&mut queue.is_ready, true)) {
            self.ready.push_back(key);
        }
    }

    /// The next key to be served, if somebody still waits for it.
    fn next_ready(&mut self) -> Option<Key> {
        loop {
            let key = self.ready.pop_front()?;
            if let Some(queue) = self.waiting.get_mut(&key) {
                queue.is_ready = false;
                return Some(key);
            }
        }
    }

    /// The keys of these databases that somebody waits for.
    pub fn awaited_in(&self, dbs: &[DbId]) -> Vec<Key> {
        self.waiting.keys().filter(|(db, _)| dbs.contains(db)).cloned().collect()
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// A client waits no more, for whatever it was.
    pub fn resume(&mut self, who: ClientRef) {
        self.resumed.push_back(who);
    }

    pub fn next_resumed(&mut self) -> Option<ClientRef> {
        self.resumed.pop_front()
    }

    fn forget(&mut self, who: ClientRef, blocked: &Blocked) {
        for key in &blocked.keys {
            let key = (blocked.db, key.clone());
            if let Some(queue) = self.waiting.get_mut(&key) {
                queue.leave(blocked.ticket, blocked.what);
                if queue.is_empty() {
                    self.waiting.remove(&key);
                }
            }
        }
        if let Some(at) = blocked.due() {
            self.deadlines.remove(&(at, who));
        }
    }
}

impl Blocking {
    /// Looks at the keys of a wait again at another time.
    fn look_again_at(&mut self, who: ClientRef, blocked: &mut Blocked, again: Option<Millis>) {
        if blocked.again == again {
            return;
        }
        if let Some(at) = blocked.due() {
            self.deadlines.remove(&(at, who));
        }
        blocked.again = again;
        self.deadlines.extend(blocked.due().map(|at| (at, who)));
    }
}

/// Why a wait ended without an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// The time was up, or CLIENT UNBLOCK said so.
    Timeout,
    /// CLIENT UNBLOCK … ERROR.
    Error,
    /// This server has become a replica.
    RoleChanged,
}

pub const UNBLOCKED: &[u8] = b"UNBLOCKED client unblocked via CLIENT UNBLOCK";

pub const ROLE_CHANGED: &[u8] =
    b"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

impl Server {
    pub(super) fn block_client(&mut self, row: RowId, args: Args<'_>, caller: Caller, on: BlockOn) {
        let who = caller.client;
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let ticket = self.blocking.next_ticket;
        self.blocking.next_ticket += 1;
        for key in on.keys {
            if self.blocking.waiting.entry((caller.db, key.clone())).or_default().join(ticket, who, on.what) {
                keys.push(key);
            }
        }
        self.clients.park(who.slot as usize);
        let client = &mut self.clients[who.slot as usize];
        let argv = on.rerun.unwrap_or_else(|| args.to_argv());
        let by_steady = |at| self.clock.steadily(at);
        let (what, deadline, again) = (on.what, on.deadline.map(by_steady), on.again.map(by_steady));
        let blocked = Blocked { ticket, row, argv, db: caller.db, what, keys, deadline, again };
        self.blocking.deadlines.extend(blocked.due().map(|at| (at, who)));
        client.blocked = Some(Box::new(blocked));
        self.refresh_wants();
    }

    /// Takes a client out of its wait. Its left-over input runs later in this turn.
    fn release(&mut self, who: ClientRef) -> Option<Box<Blocked>> {
        let client = self.clients.find_any(who)?;
        let blocked = client.blocked.take()?;
        self.clients.unpark(who.slot as usize);
        self.blocking.forget(who, &blocked);
        self.blocking.resumed.push_back(who);
        self.refresh_wants();
        Some(blocked)
    }

    /// Forgets the wait of a client that goes away.
    pub fn drop_blocked(&mut self, slot: usize) {
        let who = self.clients[slot].reference(slot);
        self.release(who);
    }

    /// Runs the commands of those who wait for keys that were touched. What these runs touch is served in the same
    /// sweep.
    pub(super) fn serve_blocked(&mut self) {
        if self.blocking.serving || self.blocking.ready.is_empty() {
            return;
        }
        self.blocking.serving = true;
        while let Some(key) = self.blocking.next_ready() {
            self.take_out_if_overdue(&key);
            let mut from = 0;
            // Behind the last element there may be thousands who wait on.
            while let Some(queue) = self.blocking.waiting.get(&key)
                && (queue.minds_absence() || self.type_at(&key).is_some())
                && let Some((ticket, who)) = queue.first_from(from)
            {
                from = ticket + 1;
                self.serve_one(who, &key);
            }
        }
        self.blocking.serving = false;
    }

    /// A key whose time is over meanwhile is met here as by a command: it goes, and all hear of it.
    fn take_out_if_overdue(&mut self, (db, key): &Key) {
        let now = self.clock.now();
        let entries = &self.ks.db(*db).entries;
        let overdue = entries.get(entries.hash(key), key).is_some_and(|entry| entry.is_expired(now));
        if overdue && !self.replication.is_replica() && !self.pause.is_on() {
            let mut fx = Effects { wants: self.exec.wants, ..Effects::default() };
            self.ks.expire_one(*db, key, now, &mut fx);
            self.settle_counts(&mut fx);
            self.drain_as(Wrap::Never, &mut fx);
        }
    }

    /// What is at a key, as TYPE names it.
    fn type_at(&self, (db, key): &Key) -> Option<&'static str> {
        let entries = &self.ks.db(*db).entries;
        let entry = entries.get(entries.hash(key), key)?;
        (!entry.is_expired(self.clock.now())).then(|| entry.type_name())
    }

    /// Serves a client that waits for `key`, if the key holds what it waits for or its wait is in vain.
    fn serve_one(&mut self, who: ClientRef, key: &Key) {
        let there = self.type_at(key);
        let Some(what) = self.clients.find(who).and_then(|client| client.blocked.as_ref()).map(|b| b.what) else {
            return;
        };
        // Who waits for a group waits for nothing when its stream is gone: the command finds that out by itself.
        if there == Some(what.type_name()) || what == WaitFor::Group {
            self.run_again(who, &key.1);
        }
    }

    /// Runs a parked command again. If it still finds nothing, it stays parked where it is.
    fn run_again(&mut self, who: ClientRef, key: &[u8]) {
        let slot = who.slot as usize;
        if self.lost_its_right(who) {
            return;
        }
        let Some(client) = self.clients.find(who) else { return };
        let caller = client.caller(slot);
        let Some(mut blocked) = client.blocked.take() else { return };
        let mut reply = self.take_reply(slot);
        let mut fx = Effects::default();
        self.exec.start_timing();
        let start = reply.len();
        self.call_again(blocked.row, Args::of(&blocked.argv), &caller, Some(key), &mut reply, &mut fx);
        let wait = fx.block.take();
        let still_waits = wait.is_some();
        let again = wait.and_then(|wait| wait.again).map(|at| self.clock.steadily(at));
        self.blocking.look_again_at(who, &mut blocked, again);
        self.clients[slot].blocked = Some(blocked);
        if !still_waits {
            self.release(who);
        }
        apply_reply_mode(self, slot, start, &mut reply);
        if self.exec.promises && !fx.ops.is_empty() {
            self.promise(Promise { client: who, start, end: reply.len() });
        }
        self.give_reply(slot, reply);
        self.settle_counts(&mut fx);
        // It is this client that changed something, not the one whose change it has waited for.
        let outer = self.exec.current.replace(who);
        self.drain_as(Wrap::Several, &mut fx);
        self.exec.current = outer;
    }

    /// The client's user may no longer do what the client waits for: the wait ends with the refusal.
    fn lost_its_right(&mut self, who: ClientRef) -> bool {
        let slot = who.slot as usize;
        let Some(client) = self.clients.get(slot).filter(|client| client.flags.has(Flags::RESTRICTED)) else {
            return false;
        };
        let Some(blocked) = &client.blocked else { return false };
        let Err(denied) = self.acl_check(client.user, blocked.row, Args::of(&blocked.argv)) else { return false };
        let refusal = no_permission(denied, self.registry.row(blocked.row).spec.name);
        let Some(blocked) = self.refuse_wait(who, &refusal) else { return false };
        self.log_denied(slot, blocked.row, Args::of(&blocked.argv), Context::TopLevel);
        true
    }

    /// Ends a client's wait for keys with a refusal of the command that waits.
    pub fn refuse_wait(&mut self, who: ClientRef, refusal: &CmdError) -> Option<Box<Blocked>> {
        let blocked = self.release(who)?;
        let message = refusal.message();
        self.answer_wait(who.slot as usize, |_, reply| reply.error(&message));
        self.stats.count_error(&message);
        self.registry.row_mut(blocked.row).stats.rejected += 1;
        Some(blocked)
    }

    /// Ends waits whose time is up, and looks again for those who asked for that.
    pub fn end_overdue_waits(&mut self, now: Millis) {
        while let Some((at, who)) = self.blocking.deadlines.first().copied() {
            if at > now {
                break;
            }
            let blocked = self.clients.find_any(who).and_then(|client| client.blocked.as_ref());
            if blocked.is_some_and(|blocked| blocked.deadline.is_none_or(|deadline| deadline > now)) {
                self.look_again(who, now);
            } else {
                self.blocking.deadlines.remove(&(at, who));
                self.unblock(who, Unblock::Timeout);
            }
        }
    }

    /// Runs the command of a client that waits again, for each of its keys.
    fn look_again(&mut self, who: ClientRef, now: Millis) {
        /// While the data set stands still.
        const LATER_MS: i64 = 100;
        let later = self.pause.is_on().then(|| now.plus(LATER_MS));
        let Some(blocked) = self.clients.find_any(who).and_then(|client| client.blocked.as_mut()) else { return };
        self.blocking.look_again_at(who, blocked, later);
        if later.is_none() {
            let keys: Vec<Key> = blocked.keys.iter().map(|key| (blocked.db, key.clone())).collect();
            keys.iter().for_each(|key| self.serve_one(who, key));
            self.serve_blocked();
        }
    }

    /// Ends a client's wait with the answer that belongs to it. `false`: it did not wait.
    pub fn unblock(&mut self, who: ClientRef, why: Unblock) -> bool {
        let Some(blocked) = self.release(who) else { return self.end_ack_wait(who, why) };
        self.answer_wait(who.slot as usize, |_, reply| match why {
            Unblock::Timeout => reply.null_array(),
            Unblock::Error => reply.error(UNBLOCKED),
            Unblock::RoleChanged => reply.error(ROLE_CHANGED),
        });
        if why != Unblock::Timeout {
            self.stats.count_error(UNBLOCKED);
            self.registry.row_mut(blocked.row).stats.failed += 1;
        }
        true
    }

    /// Ends the wait of a client with `CLIENT CAPA redirect` with a REDIRECT error, unless it may read from a replica.
    pub(super) fn redirect_blocked_to_master(&mut self, who: ClientRef) {
        let slot = who.slot as usize;
        let Some(row) = self.clients[slot].blocked.as_ref().map(|blocked| blocked.row) else { return };
        let flags = self.registry.row(row).spec.flags;
        let Some(redirect) = self.redirect_to_master(slot, |wanted| flags.has(wanted)) else { return };
        self.release(who);
        self.answer_wait(slot, |_, reply| reply.error(&redirect.message()));
        self.stats.count_error(&redirect.message());
        self.registry.row_mut(row).stats.failed += 1;
    }

    /// The answer to a command that waited for anything and does no more; none for a client that wants none.
    pub(super) fn answer_wait(&mut self, slot: usize, write: impl FnOnce(&mut Server, &mut ReplyBuf)) {
        let mut reply = self.take_reply(slot);
        let before = reply.len();
        write(self, &mut reply);
        apply_reply_mode(self, slot, before, &mut reply);
        self.give_reply(slot, reply);
    }
}
