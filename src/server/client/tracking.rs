//! Client-side caching: per-client tracking options and invalidation messages.
//!
//! Records the keys that tracking clients read and notifies them of changes, with a push in RESP3 or a
//! `__redis__:invalidate` message to the redirect target in RESP2. The tables are in `redstart_store::tracking`.
//!
//! Invariants: a tracking client has `Flags::TRACKING`, which is part of `Flags::SLOW_PATH`, so reads are recorded only
//! on the slow path of `dispatch` and other clients pay nothing. Invalidations that a command causes for its own client
//! follow its reply; those caused before it runs (by eviction or table trimming) precede the reply. BCAST messages are
//! batched and sent at the end of the event loop iteration. They name only keys that the tracking client's user may
//! read, so they are also sent before a client's permissions change: it may have cached a key under the old ones.
//!
//! Counterpart in C Redis: `trackingRememberKeys`, `trackingInvalidateKey`, `sendTrackingMessage`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_coordination::cluster::Slot;
use redstart_os::sys::bio::Job;
use redstart_store::acl::{User, UserId};
use redstart_store::call::{Args, ClientId, ClientIndex, ClientRef, Effects, Touched};
use redstart_store::command::spec::{READONLY, extract_keys};
use redstart_store::tracking::{Broadcast, Change, TrackerId};

use super::Flags;
use crate::Server;
use crate::exec::checks::SlowPathFlags;
use crate::exec::registry::CommandId;

/// The CLIENT TRACKING state that does not fit in the client's flags. It remains after tracking is turned off.
#[derive(Debug, Default)]
pub struct ClientTracking {
    /// The client that receives the invalidation messages instead of this one.
    pub redirect: Option<ClientRef>,
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// The client's id in the tracking table, assigned when it first reads a key.
    tracker: Option<TrackerId>,
}

impl ClientTracking {
    /// Returns one of the client's BCAST prefixes that overlaps `prefix`, meaning that one starts with the other. Only
    /// the neighbors of `prefix` in sort order need checking, because a client's prefixes do not overlap each other,
    /// except for the empty one that plain BCAST uses.
    pub fn overlapping(&self, prefix: &[u8]) -> Option<&[u8]> {
        if self.prefixes.contains(b"".as_slice()) {
            return Some(b"");
        }
        let before = self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(prefix))).next_back();
        let after = self.prefixes.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded)).next();
        let shorter = before.filter(|other| prefix.starts_with(other));
        shorter.or(after.filter(|other| other.starts_with(prefix))).map(|other| &**other)
    }

    /// Returns the approximate memory used by this state and its prefixes, including their table entries.
    pub fn memory(&self) -> usize {
        size_of::<ClientTracking>() + self.prefixes.len() * PREFIX_BYTES
    }

    /// Returns the id that CLIENT GETREDIR reports.
    pub fn redirect_id(&self) -> u64 {
        self.redirect.map_or(0, |to| to.id.0)
    }
}

/// The client flags that hold the options of CLIENT TRACKING.
const OPTIONS: Flags = Flags::TRACKING_BROKEN
    .union(Flags::TRACKING_BCAST)
    .union(Flags::TRACKING_OPTIN)
    .union(Flags::TRACKING_OPTOUT)
    .union(Flags::TRACKING_NOLOOP);
/// Estimated memory per BCAST prefix in bytes. A constant keeps client memory accounting O(1).
const PREFIX_BYTES: usize = 64;
/// Estimated bytes per tracked key.
const KEY_BYTES: usize = 96;
/// Keys that one call of `trim_tracking` evicts while the tracking table exceeds `tracking-table-max-keys`. The budget
/// grows by this many after each call that leaves the table too large.
const TRIM_STEPS: u32 = 100;
/// Number of tracked keys that are scanned per event loop iteration to remove disconnected clients from the tracking
/// table.
const CLEANUP_STEPS: usize = 500;

impl Server {
    /// Implements CLIENT TRACKING ON. The caller has validated the options.
    pub fn enable_tracking(
        &mut self,
        client_index: ClientIndex,
        options: Flags,
        redirect: Option<ClientRef>,
        prefixes: &[&[u8]],
    ) {
        let client = &mut self.clients[client_index];
        let client_ref = client.reference(client_index);
        self.tracking.clients.insert(client_ref);
        client.flags.remove(OPTIONS);
        client.flags.insert(options | Flags::TRACKING);
        let caching = client.tracking.get_or_insert_default();
        caching.redirect = redirect;
        if options.contains(Flags::TRACKING_BCAST) {
            let all: &[&[u8]] = &[b""];
            for prefix in if prefixes.is_empty() { all } else { prefixes } {
                self.tracking.prefixes.add(prefix, client_ref);
                caching.prefixes.insert((*prefix).into());
            }
        }
        self.refresh_effect_mask();
    }

    /// Implements CLIENT TRACKING OFF. The keys that the client has read stay in the table and apply again if tracking
    /// is re-enabled.
    pub fn disable_tracking(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        let client_ref = client.reference(client_index);
        if let Some(caching) = &mut client.tracking {
            for prefix in std::mem::take(&mut caching.prefixes) {
                self.tracking.prefixes.remove(&prefix, client_ref);
            }
        }
        if client.flags.contains(Flags::TRACKING) {
            self.tracking.clients.remove(&client_ref);
            client.flags.remove(OPTIONS | Flags::TRACKING | Flags::TRACKING_CACHING);
            self.refresh_effect_mask();
        }
    }

    /// Removes a closing client from the tracking tables.
    pub fn drop_tracking(&mut self, client_index: ClientIndex) {
        if self.clients[client_index].tracking.is_none() {
            return;
        }
        self.disable_tracking(client_index);
        let tracker = self.clients[client_index].tracking.take().and_then(|caching| caching.tracker);
        if let Some(tracker) = tracker {
            self.tracking.keys.unregister(tracker);
            self.purge_closed_trackers();
        }
    }

    /// Does one step of removing disconnected clients from the tracking table. Returns true if more work remains.
    pub fn purge_closed_trackers(&mut self) -> bool {
        let more = self.tracking.keys.purge_unregistered(CLEANUP_STEPS);
        self.refresh_effect_mask();
        more
    }

    /// Records the keys of a read-only command for a tracking client. A script is skipped here, because the keys are
    /// recorded for each command that it calls.
    pub fn remember_keys(&mut self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) {
        let spec = self.registry.entry(command_id).spec;
        let script = matches!(spec.name, "eval_ro" | "evalsha_ro" | "fcall_ro");
        if spec.flags.has(READONLY) && !script && self.clients[client_index].flags.contains(Flags::TRACKING) {
            self.track_keys(client_index, extract_keys(spec, args).into_iter().map(|(at, _)| args.get(at)));
        }
    }

    /// Records the keys of a read-only command called by a script. Both the command's keys (as in Redis 7.2) and the
    /// script's declared keys (as in Redis 7.0) are tracked, because a client may cache the result under either.
    pub fn remember_keys_of_script(&mut self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) {
        let reads = self.registry.entry(command_id).spec.flags.has(READONLY);
        if reads && self.clients[client_index].flags.contains(Flags::TRACKING) {
            let keys = std::mem::take(&mut self.script_run.declared_keys);
            self.track_keys(client_index, keys.iter().map(Vec::as_slice));
            self.script_run.declared_keys = keys;
            self.remember_keys(client_index, command_id, args);
        }
    }

    fn track_keys<'a>(&mut self, client_index: ClientIndex, keys: impl Iterator<Item = &'a [u8]>) {
        let client = &mut self.clients[client_index];
        let flags = client.flags;
        let caching_called = flags.contains(Flags::TRACKING_CACHING);
        let opted_out = flags.contains(Flags::TRACKING_OPTIN) && !caching_called
            || flags.contains(Flags::TRACKING_OPTOUT) && caching_called;
        if opted_out || flags.contains(Flags::TRACKING_BCAST) {
            return;
        }
        let client_ref = client.reference(client_index);
        let caching = client.tracking.get_or_insert_default();
        for key in keys {
            let tracker = *caching.tracker.get_or_insert_with(|| self.tracking.keys.register(client_ref));
            self.tracking.keys.remember(tracker, key);
        }
        self.refresh_tracking_flag();
    }

    /// Records the hash slot of a script's declared keys, and the keys themselves if the client has tracking enabled.
    pub fn declare_keys<'a>(&mut self, client_ref: ClientRef, keys: impl Iterator<Item = &'a [u8]> + Clone) {
        self.script_run.slot =
            self.cluster.as_ref().and_then(|_| keys.clone().next().map(Slot::of)).or(self.script_run.outer_slot);
        let tracks = self.clients.find(client_ref).is_some_and(|client| client.flags.contains(Flags::TRACKING));
        self.script_run.declared_keys = if tracks { keys.map(<[u8]>::to_vec).collect() } else { Vec::new() };
    }

    /// Invalidates modified keys. `by` is the client that modified them, or `None` for the server itself.
    pub fn invalidate(&mut self, touched: &[Touched], by: Option<ClientRef>) {
        if !self.tracking.is_active() {
            return;
        }
        for key in touched {
            if !self.tracking.prefixes.is_empty() {
                let by = by.filter(|_| !key.expired);
                self.tracking.prefixes.record_change(key.db, &key.key, by.map(|by| by.id));
            }
            self.invalidate_key(&key.key, by);
        }
    }

    /// Sends an invalidation to the clients that have read `key`, except to the modifying client if it uses NOLOOP.
    fn invalidate_key(&mut self, key: &[u8], by: Option<ClientRef>) {
        let readers = self.tracking.keys.invalidate(key);
        if !self.tracking.is_active() {
            self.refresh_effect_mask();
        }
        if readers.is_empty() {
            return;
        }
        let mut payload = ReplyBuf::default();
        payload.array(1);
        payload.bulk(key);
        for client_ref in readers {
            let Some(client) = self.clients.find(client_ref) else { continue };
            let wants = client.flags.contains(Flags::TRACKING) && !client.flags.contains(Flags::TRACKING_BCAST);
            let own = by == Some(client_ref) && client.flags.contains(Flags::TRACKING_NOLOOP);
            if wants && !own {
                self.send_invalidation(client_ref, payload.bytes());
            }
        }
    }

    /// Sends invalidations for the keys that a transaction or script has modified so far, before its next command reads
    /// any keys.
    pub fn flush_invalidations(&mut self, fx: &mut Effects, by: ClientRef) {
        if self.tracking.is_active() {
            self.invalidate(&fx.touched[fx.invalidated..], Some(by));
            fx.invalidated = fx.touched.len();
        }
    }

    /// Invalidates all keys for all tracking clients, for example after a flush.
    pub fn invalidate_everything(&mut self) {
        // Encode the null that means "all keys" in the tracking client's protocol, even if it is redirected.
        let [resp2, resp3]: [&[u8]; 2] = [b"$-1\r\n", b"_\r\n"];
        for client_ref in self.tracking.clients.iter().copied().collect::<Vec<_>>() {
            let Some(client) = self.clients.find(client_ref) else { continue };
            let payload = if client.proto() == Proto::Resp2 { resp2 } else { resp3 };
            self.send_invalidation(client_ref, payload);
        }
        if !self.tracking.keys.is_empty() {
            let objects = self.tracking.keys.len();
            let value = Box::new(self.tracking.keys.clear());
            self.bio.submit(Job::Drop { value, objects, bytes: objects * KEY_BYTES });
            self.refresh_effect_mask();
        }
        self.refresh_tracking_flag();
    }

    /// Sends the batched invalidations to BCAST clients. The permissions of the tracking client apply, not those of its
    /// redirect target.
    pub fn broadcast_invalidations(&mut self) {
        for Broadcast { clients, keys } in self.tracking.prefixes.take_pending() {
            let everything = keys_message(keys.keys());
            // The clients of one restricted user share a message.
            let mut by_user: BTreeMap<UserId, Option<ReplyBuf>> = BTreeMap::new();
            for client_ref in clients {
                let Some(client) = self.clients.find(client_ref) else { continue };
                let own = client.flags.contains(Flags::TRACKING_NOLOOP).then_some(client_ref.id);
                let user = match client.user.filter(|_| client.flags.contains(Flags::RESTRICTED)) {
                    None => None,
                    Some(id) => {
                        let Some(user) = self.acl.users.get(id) else { continue };
                        (!user.reads_everything()).then_some((id, user))
                    }
                };
                let message = match (user, own) {
                    (None, None) => Some(&everything),
                    (Some((id, user)), None) => {
                        by_user.entry(id).or_insert_with(|| filtered_message(&keys, Some(user), None)).as_ref()
                    }
                    (user, Some(_)) => {
                        if let Some(message) = filtered_message(&keys, user.map(|(_, user)| user), own) {
                            self.send_invalidation(client_ref, message.bytes());
                        }
                        continue;
                    }
                };
                if let Some(message) = message {
                    self.send_invalidation(client_ref, message.bytes());
                }
            }
        }
    }

    /// Writes an invalidation message to a tracking client or to its redirect target.
    fn send_invalidation(&mut self, client_ref: ClientRef, payload: &[u8]) {
        let Some(client) = self.clients.find(client_ref) else { return };
        let redirect = client.tracking.as_ref().and_then(|caching| caching.redirect);
        let to = redirect.unwrap_or(client_ref);
        let Some(target) = self.clients.find(to) else {
            return self.notify_broken_redirect(client_ref, to.id);
        };
        let listens = redirect.is_some() && target.flags.contains(Flags::SUBSCRIBED);
        let Some(out) = target.push_buffer() else {
            return if redirect.is_some() {
                self.notify_broken_redirect(client_ref, to.id)
            };
        };
        // A RESP2 connection can receive invalidation messages only while it is subscribed.
        if out.proto == Proto::Resp2 && !listens {
            return;
        }
        self.push_message(to, |out| {
            if out.proto == Proto::Resp3 {
                out.push(2);
                out.bulk(b"invalidate");
            } else {
                out.push(3);
                out.bulk(b"message");
                out.bulk(b"__redis__:invalidate");
            }
            out.raw(payload);
        });
    }

    fn notify_broken_redirect(&mut self, client_ref: ClientRef, gone: ClientId) {
        let Some(client) = self.clients.find(client_ref) else { return };
        client.flags.insert(Flags::TRACKING_BROKEN);
        if client.proto() == Proto::Resp3 {
            self.push_message(client_ref, |out| {
                out.push(2);
                out.bulk(b"tracking-redir-broken");
                out.int(gone.0 as i64);
            });
        }
    }

    /// Sets `SlowPathFlags::TRACKING` while the table exceeds `tracking-table-max-keys`, so that it is trimmed before
    /// each command.
    pub fn refresh_tracking_flag(&mut self) {
        let limit = self.config.tracking_table_max_keys;
        let too_large = limit > 0 && self.tracking.keys.len() as u64 > limit;
        self.exec.set_flag(SlowPathFlags::TRACKING, too_large && !self.tracking.clients.is_empty());
        if !too_large {
            self.tracking.too_large = 0;
        }
    }

    /// Evicts keys from the tracking table, invalidating them as if they had changed. Stops when the table is within
    /// `tracking-table-max-keys` or this call has evicted its maximum number of keys.
    pub fn trim_tracking(&mut self) {
        for _ in 0..TRIM_STEPS * (self.tracking.too_large + 1) {
            let Some(key) = self.tracking.keys.eviction_candidate() else { break };
            self.invalidate_key(&key, None);
            if self.tracking.keys.len() as u64 <= self.config.tracking_table_max_keys {
                break;
            }
        }
        self.tracking.too_large += 1;
        self.refresh_tracking_flag();
    }
}

/// Returns the message with the keys that `user` may read and that were not modified by the client `own` alone, or
/// `None` if there is no such key.
fn filtered_message(
    keys: &BTreeMap<Box<[u8]>, Change>,
    user: Option<&User>,
    own: Option<ClientId>,
) -> Option<ReplyBuf> {
    let mut message = ReplyBuf::default();
    let (header, mut count) = (message.defer(), 0);
    for (key, change) in keys {
        let is_own = own.is_some() && change.by == own;
        if !is_own && user.is_none_or(|user| change.databases().any(|db| user.reads_key(db, key))) {
            message.bulk(key);
            count += 1;
        }
    }
    message.close_array(header, count);
    (count > 0).then_some(message)
}

fn keys_message<'a>(keys: impl ExactSizeIterator<Item = &'a Box<[u8]>>) -> ReplyBuf {
    let mut message = ReplyBuf::default();
    message.array(keys.len());
    keys.for_each(|key| message.bulk(key));
    message
}
