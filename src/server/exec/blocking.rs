//! Clients blocked on keys (BLPOP, XREAD and similar commands).
//!
//! A command that finds no data is parked until one of its keys is modified and holds the right type, or until its
//! timeout. Clients are served in FIFO order by running the command again with the ready key, so this module needs no
//! knowledge of individual commands. A reader of a stream is skipped until its `StreamWait` is met.
//!
//! Invariants: a blocked client appears exactly once in the queue of each of its keys. Queues are never empty. Keys
//! become ready only at the end of an execution unit, so intermediate states of a transaction are not visible.
//!
//! Counterpart in C Redis: `blocked.c`.

mod queue;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use queue::{Queue, is_woken_by};
use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, ReplyBuf};
use redstart_base::segmented_map::SegmentedMap;
use redstart_store::acl::log::Context;
use redstart_store::call::client_queue::Ticket;
use redstart_store::call::{Args, BlockOn, Caller, ClientIndex, ClientRef, CmdError, DbId, Effects, WaitFor};
use redstart_store::keyspace::Keyspace;

use super::dispatch::apply_reply_mode;
use super::propagate::Wrap;
use super::registry::CommandId;
use crate::Server;
use crate::client::acl::db_context;
use crate::client::{Client, Flags};
use crate::persistence::aof::PendingAck;

/// The state of a client that is blocked on keys.
#[derive(Debug)]
pub struct Blocked {
    ticket: Ticket,
    command_id: CommandId,
    /// The blocked command, which runs again when one of its keys becomes ready.
    argv: Argv,
    db: DbId,
    wait_for: WaitFor,
    keys: Vec<Box<[u8]>>,
    /// When the blocked command times out. Like all times in this file, it uses the monotonic clock.
    deadline: Option<Millis>,
    /// When to retry the command even if no key was modified.
    retry_at: Option<Millis>,
    /// True if the client has closed its side of the connection, and that is handled when the command has ended.
    has_deferred_eof: bool,
}

impl Blocked {
    /// Returns the earlier of the timeout and the retry time.
    fn due(&self) -> Option<Millis> {
        [self.deadline, self.retry_at].into_iter().flatten().min()
    }

    /// Returns the memory used by the blocked command's arguments, in bytes.
    pub fn argument_memory(&self) -> usize {
        self.argv.memory()
    }

    /// Returns the blocked command.
    pub fn command_id(&self) -> CommandId {
        self.command_id
    }

    pub fn args(&self) -> Args<'_> {
        Args::of(&self.argv)
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &**key)
    }
}

impl Client {
    /// Returns true if the client is blocked until other cluster nodes have answered.
    pub fn waits_for_nodes(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.wait_for == WaitFor::Nodes)
    }

    pub fn waits_for_disk(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.wait_for == WaitFor::Disk)
    }

    /// Returns true if the client has closed its side of the connection while it waits for a result.
    pub fn has_deferred_eof(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.has_deferred_eof)
    }

    /// Returns true if the end of the client's input must wait. A single server would have answered before it noticed.
    pub fn defer_eof(&mut self) -> bool {
        let blocked = self.blocked.as_mut().filter(|blocked| blocked.wait_for.is_result());
        blocked.map(|blocked| blocked.has_deferred_eof = true).is_some()
    }
}

/// The database and name of a key that clients are blocked on.
pub type Key = (DbId, Box<[u8]>);

#[derive(Default)]
pub struct Blocking {
    /// A database keeps its empty table, so that each blocking command need not create one.
    waiting: BTreeMap<DbId, SegmentedMap<Box<[u8]>, Queue>>,
    /// The number of keys in all tables of `waiting`.
    key_count: usize,
    next_ticket: Ticket,
    /// Timeouts and retry times of blocked clients, earliest first.
    deadlines: BTreeSet<(Millis, ClientRef)>,
    /// Modified keys that have blocked clients, in order of modification.
    ready: VecDeque<Key>,
    serving: bool,
    /// Unblocked clients whose pending input must be processed before the event loop sleeps.
    resumed: VecDeque<ClientRef>,
}

impl Blocking {
    pub fn is_empty(&self) -> bool {
        self.key_count == 0
    }

    /// Returns the number of keys that have blocked clients.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// Returns all clients that are blocked on a key.
    pub fn clients(&self) -> BTreeSet<ClientRef> {
        self.waiting.values().flat_map(SegmentedMap::values).flat_map(Queue::clients).collect()
    }

    /// Returns the number of blocked clients that have a timeout or a retry time.
    pub fn timer_count(&self) -> usize {
        self.deadlines.len()
    }

    fn queue_mut(&mut self, db: DbId, key: &[u8]) -> Option<&mut Queue> {
        self.waiting.get_mut(&db)?.get_mut(key)
    }

    pub fn signal_key_ready(&mut self, db: DbId, key: &[u8]) {
        if !self.is_empty()
            && self.queue_mut(db, key).is_some_and(|queue| !std::mem::replace(&mut queue.is_ready, true))
        {
            self.ready.push_back((db, key.into()));
        }
    }

    /// Signals the keys whose clients the new contents of `db` may unblock.
    pub fn signal_database_replaced(&mut self, ks: &Keyspace, db: DbId) {
        for (key, queue) in self.waiting.get_mut(&db).into_iter().flat_map(SegmentedMap::iter_mut) {
            if (queue.has_waiter_for(None) || ks.key_exists(db, key)) && !std::mem::replace(&mut queue.is_ready, true) {
                self.ready.push_back((db, key.clone()));
            }
        }
    }

    /// Pops the next ready key that still has blocked clients.
    fn next_ready(&mut self) -> Option<Key> {
        loop {
            let key = self.ready.pop_front()?;
            if let Some(queue) = self.queue_mut(key.0, &key.1) {
                queue.is_ready = false;
                return Some(key);
            }
        }
    }

    /// Iterates over the keys in `db` that have blocked clients.
    pub fn keys_in(&self, db: DbId) -> impl Iterator<Item = &[u8]> {
        self.waiting.get(&db).into_iter().flat_map(SegmentedMap::keys).map(|key| &**key)
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// Queues a client that was just unblocked, so that its pending input is processed. Used for all kinds of blocking.
    pub fn resume(&mut self, client_ref: ClientRef) {
        self.resumed.push_back(client_ref);
    }

    pub fn next_resumed(&mut self) -> Option<ClientRef> {
        self.resumed.pop_front()
    }

    fn forget(&mut self, client_ref: ClientRef, blocked: &Blocked) {
        for key in &blocked.keys {
            if let Some(queues) = self.waiting.get_mut(&blocked.db)
                && let Some(queue) = queues.get_mut(key)
            {
                queue.leave(blocked.ticket, blocked.wait_for);
                if queue.is_empty() {
                    queues.remove(key);
                    self.key_count -= 1;
                }
            }
        }
        if let Some(at) = blocked.due() {
            self.deadlines.remove(&(at, client_ref));
        }
    }
}

impl Blocking {
    /// Sets or clears the retry time of a blocked client.
    fn set_retry_time(&mut self, client_ref: ClientRef, blocked: &mut Blocked, retry_at: Option<Millis>) {
        if blocked.retry_at == retry_at {
            return;
        }
        if let Some(at) = blocked.due() {
            self.deadlines.remove(&(at, client_ref));
        }
        blocked.retry_at = retry_at;
        self.deadlines.extend(blocked.due().map(|at| (at, client_ref)));
    }
}

/// The reason a client was unblocked without receiving data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// The timeout elapsed, or CLIENT UNBLOCK requested a timeout reply.
    Timeout,
    /// CLIENT UNBLOCK was called with the ERROR option.
    Error,
    /// This server has become a replica.
    RoleChanged,
}

pub const UNBLOCKED: &[u8] = b"UNBLOCKED client unblocked via CLIENT UNBLOCK";

pub const ROLE_CHANGED: &[u8] =
    b"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// Returns the key's type as TYPE reports it, or `None` if the key is missing or expired.
fn type_at(ks: &Keyspace, now: Millis, db: DbId, key: &[u8]) -> Option<&'static str> {
    let entries = &ks.db(db).entries;
    let entry = entries.get(entries.hash(key), key)?;
    (!entry.is_expired(now)).then(|| entry.type_name())
}

impl Server {
    pub fn block_client(&mut self, command_id: CommandId, args: Args<'_>, caller: Caller, on: BlockOn) {
        let client_ref = caller.client;
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let ticket = self.blocking.next_ticket;
        self.blocking.next_ticket += 1;
        let mut stream_waits = on.stream_waits.into_iter();
        for key in on.keys {
            let queue = self.blocking.waiting.entry(caller.db).or_default().get_or_default(key.clone());
            self.blocking.key_count += usize::from(queue.is_empty());
            if queue.join(ticket, client_ref, on.wait_for, stream_waits.next()) {
                keys.push(key);
            }
        }
        self.clients.park(client_ref.index);
        let client = &mut self.clients[client_ref.index];
        let argv = on.rerun.unwrap_or_else(|| args.to_argv());
        let to_monotonic = |at| self.clock.to_steady(at);
        let (wait_for, deadline, retry_at) =
            (on.wait_for, on.deadline.map(to_monotonic), on.retry_at.map(to_monotonic));
        let blocked = Blocked {
            ticket,
            command_id,
            argv,
            db: caller.db,
            wait_for,
            keys,
            deadline,
            retry_at,
            has_deferred_eof: false,
        };
        self.blocking.deadlines.extend(blocked.due().map(|at| (at, client_ref)));
        client.blocked = Some(Box::new(blocked));
        self.refresh_effect_mask();
    }

    /// Unblocks a client without replying. Its pending input is processed later in this event loop iteration.
    fn release_blocked(&mut self, client_ref: ClientRef) -> Option<Box<Blocked>> {
        let client = self.clients.find_any(client_ref)?;
        let blocked = client.blocked.take()?;
        self.clients.unpark(client_ref.index);
        self.blocking.forget(client_ref, &blocked);
        self.blocking.resumed.push_back(client_ref);
        if blocked.has_deferred_eof {
            self.clients.schedule_read(client_ref.index);
        }
        self.refresh_effect_mask();
        Some(blocked)
    }

    /// Removes the blocking state of a client that is being closed.
    pub fn drop_blocked(&mut self, client_index: ClientIndex) {
        let client_ref = self.clients[client_index].reference(client_index);
        self.release_blocked(client_ref);
    }

    /// Runs the commands of clients blocked on ready keys. If those commands make further keys ready, this call serves
    /// them too.
    pub fn serve_blocked(&mut self) {
        if self.blocking.serving || self.blocking.ready.is_empty() {
            return;
        }
        self.blocking.serving = true;
        while let Some(key) = self.blocking.next_ready() {
            self.expire_ready_key_if_needed(&key);
            let mut from = 0;
            while let Some(queue) = self.blocking.queue_mut(key.0, &key.1)
                && let Some((ticket, client_ref)) =
                    queue.next_to_serve(&mut self.ks, (key.0, &key.1), self.clock.now(), from)
            {
                from = ticket + 1;
                self.serve_blocked_client(client_ref, &key);
            }
        }
        self.blocking.serving = false;
    }

    /// Deletes a key that became ready for blocked clients but has expired since, with the usual notification and
    /// propagation.
    fn expire_ready_key_if_needed(&mut self, (db, key): &Key) {
        let now = self.clock.now();
        let entries = &self.ks.db(*db).entries;
        let expired = entries.get(entries.hash(key), key).is_some_and(|entry| entry.is_expired(now));
        if expired && !self.replication.is_replica() && !self.pause.is_on() {
            let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
            self.ks.expire_one(*db, key, now, &mut fx);
            self.stats.flush_counts(&mut fx);
            self.drain_as(Wrap::Never, &mut fx);
        }
    }

    /// Serves a client blocked on `key` if the key has the expected type or the client is blocked on a consumer group.
    fn serve_blocked_client(&mut self, client_ref: ClientRef, key: &Key) {
        let key_type = type_at(&self.ks, self.clock.now(), key.0, &key.1);
        let Some(wait_for) =
            self.clients.find(client_ref).and_then(|client| client.blocked.as_ref()).map(|b| b.wait_for)
        else {
            return;
        };
        if is_woken_by(wait_for, key_type) {
            match self.woken_client_redirect(client_ref.index) {
                Some(redirect) => _ = self.reject_blocked(client_ref, &redirect),
                None => self.rerun_blocked(client_ref, &key.1),
            }
        }
    }

    /// Reruns a blocked command. If it still finds no data, the client stays blocked and keeps its position in each
    /// key's queue.
    pub fn rerun_blocked(&mut self, client_ref: ClientRef, key: &[u8]) {
        let client_index = client_ref.index;
        if self.unblock_if_denied(client_ref) {
            return;
        }
        let Some(client) = self.clients.find(client_ref) else { return };
        let caller = client.caller(client_index);
        let Some(mut blocked) = client.blocked.take() else { return };
        let mut reply = self.take_reply(client_index);
        let mut fx = Effects::default();
        self.exec.start_timing();
        let (command_id, start) = (blocked.command_id, reply.len());
        self.call_or_rerun(command_id, blocked.args(), &caller, Some(key), &mut reply, &mut fx);
        self.registry.count_changes(command_id, &caller, fx.dirty);
        let wait = fx.block.take();
        let still_waits = wait.is_some();
        if let Some(wait) = wait.as_ref().filter(|wait| wait.wait_for != blocked.wait_for) {
            // If slots have moved, a query can wait for other nodes instead of an index, or the reverse. Neither has keys.
            self.blocking.forget(client_ref, &blocked);
            (blocked.wait_for, blocked.retry_at) = (wait.wait_for, None);
            blocked.deadline = wait.deadline.map(|at| self.clock.to_steady(at));
        }
        let retry_at = wait.and_then(|wait| wait.retry_at).map(|at| self.clock.to_steady(at));
        self.blocking.set_retry_time(client_ref, &mut blocked, retry_at);
        self.clients[client_index].blocked = Some(blocked);
        if !still_waits {
            self.release_blocked(client_ref);
        }
        apply_reply_mode(self, client_index, start, &mut reply);
        if !fx.ops.is_empty() {
            self.register_write_ack(PendingAck { client: client_ref, command_id, start, end: reply.len() }, &fx);
        }
        self.restore_reply(client_index, reply);
        self.stats.flush_counts(&mut fx);
        // Attribute the changes to the unblocked client, not to the client whose write woke it.
        let outer = self.exec.current.replace(client_ref);
        self.drain_as(Wrap::IfMultiple, &mut fx);
        self.exec.current = outer;
    }

    /// Unblocks the client with a NOPERM error if its user may no longer run the blocked command. Returns true in that
    /// case.
    fn unblock_if_denied(&mut self, client_ref: ClientRef) -> bool {
        let client_index = client_ref.index;
        let Some(client) = self.clients.get(client_index).filter(|client| client.flags.contains(Flags::RESTRICTED))
        else {
            return false;
        };
        let Some(blocked) = &client.blocked else { return false };
        let dbs = db_context(&self.ks, blocked.db);
        let Err(denied) = self.acl.check(&self.registry, client.user, dbs, blocked.command_id, blocked.args()) else {
            return false;
        };
        let error = self.acl.no_permission(
            &self.config,
            client.user,
            denied,
            self.registry.entry(blocked.command_id).spec.name,
        );
        let Some(blocked) = self.reject_blocked(client_ref, &error) else { return false };
        self.log_denied(client_index, blocked.db, blocked.command_id, blocked.args(), Context::TopLevel);
        true
    }

    /// Unblocks a client with `error` and counts its command as rejected.
    pub fn reject_blocked(&mut self, client_ref: ClientRef, error: &CmdError) -> Option<Box<Blocked>> {
        let blocked = self.release_blocked(client_ref)?;
        let message = error.message();
        self.reply_to_blocked(client_ref.index, |_, reply| reply.error(&message));
        self.stats.count_error(&message);
        self.registry.entry_mut(blocked.command_id).stats.rejected += 1;
        Some(blocked)
    }

    /// Times out blocked clients whose deadline has passed, and retries those whose retry time has come.
    pub fn handle_blocked_timeouts(&mut self, now: Millis) {
        while let Some((at, client_ref)) = self.blocking.deadlines.first().copied() {
            if at > now {
                break;
            }
            let blocked = self.clients.find_any(client_ref).and_then(|client| client.blocked.as_ref());
            if blocked.is_some_and(|blocked| blocked.deadline.is_none_or(|deadline| deadline > now)) {
                self.retry_blocked(client_ref, now);
            } else {
                self.blocking.deadlines.remove(&(at, client_ref));
                self.unblock(client_ref, UnblockReason::Timeout);
            }
        }
    }

    /// Retries a blocked client's command for each of its keys.
    fn retry_blocked(&mut self, client_ref: ClientRef, now: Millis) {
        /// How long to delay the retry of a blocked command while writes are paused.
        const PAUSED_RETRY_MS: i64 = 100;
        let Some(blocked) = self.clients.find_any(client_ref).and_then(|client| client.blocked.as_mut()) else {
            return;
        };
        let is_excluded = self.pause.exclusive_owner().is_some_and(|owner| owner != client_ref.index);
        let is_paused = (self.pause.is_on() || is_excluded) && !blocked.wait_for.is_result();
        let later = is_paused.then(|| now.plus(PAUSED_RETRY_MS));
        self.blocking.set_retry_time(client_ref, blocked, later);
        if later.is_none() {
            let keys: Vec<Key> = blocked.keys.iter().map(|key| (blocked.db, key.clone())).collect();
            match blocked.wait_for {
                WaitFor::Retry | WaitFor::Nodes | WaitFor::Disk | WaitFor::Background(_) => {
                    self.rerun_blocked(client_ref, b"")
                }
                _ => keys.iter().for_each(|key| self.serve_blocked_client(client_ref, key)),
            }
            self.serve_blocked();
        }
    }

    /// Unblocks a client with the reply that matches `why`. Returns false if the client was not blocked.
    pub fn unblock(&mut self, client_ref: ClientRef, why: UnblockReason) -> bool {
        let Some(blocked) = self.release_blocked(client_ref) else { return self.end_ack_wait(client_ref, why) };
        let error = match (why, blocked.wait_for) {
            (UnblockReason::RoleChanged, _) => Some(ROLE_CHANGED),
            (UnblockReason::Timeout, WaitFor::Background(error)) => Some(error.as_bytes()),
            // A null would read as an empty result of a query.
            (UnblockReason::Timeout, wait_for) if !wait_for.is_result() => None,
            _ => Some(UNBLOCKED),
        };
        self.reply_to_blocked(client_ref.index, |_, reply| match error {
            Some(error) => reply.error(error),
            None => reply.null_array(),
        });
        if let Some(error) = error {
            self.stats.count_error(error);
            self.registry.entry_mut(blocked.command_id).stats.failed += 1;
        }
        true
    }

    /// Unblocks a client that has set `CLIENT CAPA redirect`, with a REDIRECT error that names the master. A client
    /// that may read from a replica stays blocked.
    pub fn redirect_blocked_to_master(&mut self, client_ref: ClientRef) {
        let client_index = client_ref.index;
        let Some(command_id) = self.clients[client_index].blocked.as_ref().map(|blocked| blocked.command_id) else {
            return;
        };
        let flags = self.registry.entry(command_id).spec.flags;
        let Some(redirect) = self.redirect_to_master(client_index, |wanted| flags.has(wanted)) else { return };
        self.release_blocked(client_ref);
        self.reply_to_blocked(client_index, |_, reply| reply.error(&redirect.message()));
        self.stats.count_error(&redirect.message());
        self.registry.entry_mut(command_id).stats.failed += 1;
    }

    /// Writes the final reply of a blocked command that is not rerun, honoring CLIENT REPLY.
    pub fn reply_to_blocked(&mut self, client_index: ClientIndex, write: impl FnOnce(&mut Server, &mut ReplyBuf)) {
        let mut reply = self.take_reply(client_index);
        let before = reply.len();
        write(self, &mut reply);
        apply_reply_mode(self, client_index, before, &mut reply);
        self.restore_reply(client_index, reply);
    }
}
