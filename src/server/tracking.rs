//! Client-side caching: the options of each client, and the invalidation messages.
//!
//! *Duty:* note what tracking clients read, tell them what changed, in the way each asked for: a push in RESP3, a
//! message of `__redis__:invalidate` to the connection that a RESP2 client redirects to.
//! *Does not know:* the tables (`tracking`). *Invariants:* a tracking client carries `Flags::TRACKING`, which is one of
//! `Flags::GATED`: what it reads is noted on the gated way through `dispatch`, so nobody else pays. What a command
//! invalidates for its own client follows its reply; what is invalidated before it runs (eviction, a table that is too
//! large) comes before the reply. BCAST messages are gathered and leave at the bottom of the turn.
//! *Counterpart in C Redis:* `trackingRememberKeys`, `trackingInvalidateKey`, `sendTrackingMessage`.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::Server;
use super::checks::SlowPathFlags;
use super::client::Flags;
use super::registry::CommandId;
use crate::call::{Args, ClientId, ClientRef, Effects, Touched};
use crate::cluster::Slot;
use crate::command::spec::{READONLY, extract_keys};
use crate::resp::{Proto, ReplyBuf};
use crate::sys::bio::Job;
use crate::tracking::{Broadcast, TrackerId};

/// What a client that tracks, or has tracked, keeps beside its flags.
#[derive(Debug, Default)]
pub struct ClientTracking {
    /// Who gets the messages instead.
    pub redirect: Option<ClientRef>,
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// Where it stands in the table of keys, once it has read one.
    tracker: Option<TrackerId>,
}

impl ClientTracking {
    /// A prefix of the client that begins with `prefix`, or the other way round. As no two of a client's own do, save the
    /// empty one that BCAST alone stands for, only the neighbours can.
    pub fn overlapping(&self, prefix: &[u8]) -> Option<&[u8]> {
        if self.prefixes.contains(b"".as_slice()) {
            return Some(b"");
        }
        let before = self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(prefix))).next_back();
        let after = self.prefixes.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded)).next();
        let shorter = before.filter(|other| prefix.starts_with(other));
        shorter.or(after.filter(|other| other.starts_with(prefix))).map(|other| &**other)
    }

    /// Bytes of the prefixes, here and in the table.
    pub fn memory(&self) -> usize {
        size_of::<ClientTracking>() + self.prefixes.len() * PREFIX_BYTES
    }

    /// The id that CLIENT GETREDIR tells.
    pub fn redirect_id(&self) -> u64 {
        self.redirect.map_or(0, |to| to.id.0)
    }
}

/// All flags that belong to tracking.
const OPTIONS: Flags = Flags(
    Flags::TRACKING_BROKEN.0
        | Flags::TRACKING_BCAST.0
        | Flags::TRACKING_OPTIN.0
        | Flags::TRACKING_OPTOUT.0
        | Flags::TRACKING_NOLOOP.0,
);
/// What a prefix of some length takes, roughly: counting must not depend on how many there are.
const PREFIX_BYTES: usize = 64;
/// What a remembered key takes, roughly.
const KEY_BYTES: usize = 96;
/// Keys given up in one go while the table is too large; more each time that was not enough.
const TRIM_STEPS: u32 = 100;
/// Keys that a client which goes away is taken out of, in one turn.
const CLEANUP_STEPS: usize = 500;

impl Server {
    /// CLIENT TRACKING ON, its options checked.
    pub fn enable_tracking(&mut self, slot: usize, options: Flags, redirect: Option<ClientRef>, prefixes: &[&[u8]]) {
        let client = &mut self.clients[slot];
        if !client.flags.has(Flags::TRACKING) {
            self.tracking.clients += 1;
        }
        let client_ref = client.reference(slot);
        client.flags.clear(OPTIONS);
        client.flags.set(Flags(options.0 | Flags::TRACKING.0));
        let caching = client.tracking.get_or_insert_default();
        caching.redirect = redirect;
        if options.has(Flags::TRACKING_BCAST) {
            let all: &[&[u8]] = &[b""];
            for prefix in if prefixes.is_empty() { all } else { prefixes } {
                self.tracking.prefixes.add(prefix, client_ref);
                caching.prefixes.insert((*prefix).into());
            }
        }
        self.refresh_effect_mask();
    }

    /// CLIENT TRACKING OFF. What the client has read stays in the table: it counts again if tracking comes back.
    pub fn disable_tracking(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        let client_ref = client.reference(slot);
        if let Some(caching) = &mut client.tracking {
            for prefix in std::mem::take(&mut caching.prefixes) {
                self.tracking.prefixes.remove(&prefix, client_ref);
            }
        }
        if client.flags.has(Flags::TRACKING) {
            self.tracking.clients -= 1;
            client.flags.clear(Flags(OPTIONS.0 | Flags::TRACKING.0 | Flags::TRACKING_CACHING.0));
            self.refresh_effect_mask();
        }
    }

    /// Takes a client that goes away out of all tables.
    pub fn drop_tracking(&mut self, slot: usize) {
        if self.clients[slot].tracking.is_none() {
            return;
        }
        self.disable_tracking(slot);
        let tracker = self.clients[slot].tracking.take().and_then(|caching| caching.tracker);
        if let Some(tracker) = tracker {
            self.tracking.keys.unregister(tracker);
            self.purge_closed_trackers();
        }
    }

    /// A slice of the work that clients which went away have left in the table of keys. `true`: there is more.
    pub(super) fn purge_closed_trackers(&mut self) -> bool {
        let more = self.tracking.keys.purge_unregistered(CLEANUP_STEPS);
        if !more {
            self.refresh_effect_mask();
        }
        more
    }

    /// A tracking client has run a command: notes the keys if it read them. Of scripts, the commands in them count.
    pub fn remember_keys(&mut self, slot: usize, command_id: CommandId, args: Args<'_>) {
        let spec = self.registry.entry(command_id).spec;
        let script = matches!(spec.name, "eval_ro" | "evalsha_ro" | "fcall_ro");
        if spec.flags.has(READONLY) && !script && self.clients[slot].flags.has(Flags::TRACKING) {
            self.track_keys(slot, extract_keys(spec, args).into_iter().map(|(at, _)| args.get(at)));
        }
    }

    /// A command in a script of this client has read something. Its keys count, as since 7.2, and all that the script
    /// was given, as in 7.0.15: a client may keep the answer under either.
    pub fn remember_keys_of_script(&mut self, slot: usize, command_id: CommandId, args: Args<'_>) {
        let reads = self.registry.entry(command_id).spec.flags.has(READONLY);
        if reads && self.clients[slot].flags.has(Flags::TRACKING) {
            let keys = std::mem::take(&mut self.script_run.declared_keys);
            self.track_keys(slot, keys.iter().map(Vec::as_slice));
            self.script_run.declared_keys = keys;
            self.remember_keys(slot, command_id, args);
        }
    }

    fn track_keys<'a>(&mut self, slot: usize, keys: impl Iterator<Item = &'a [u8]>) {
        let client = &mut self.clients[slot];
        let flags = client.flags;
        let caching_called = flags.has(Flags::TRACKING_CACHING);
        let opted_out =
            flags.has(Flags::TRACKING_OPTIN) && !caching_called || flags.has(Flags::TRACKING_OPTOUT) && caching_called;
        if opted_out || flags.has(Flags::TRACKING_BCAST) {
            return;
        }
        let client_ref = client.reference(slot);
        let caching = client.tracking.get_or_insert_default();
        for key in keys {
            let tracker = *caching.tracker.get_or_insert_with(|| self.tracking.keys.register(client_ref));
            self.tracking.keys.remember(tracker, key);
        }
        self.refresh_tracking_flag();
    }

    /// The keys that a script is given, as long as it may have to remember them.
    pub fn declare_keys<'a>(&mut self, client_ref: ClientRef, keys: impl Iterator<Item = &'a [u8]> + Clone) {
        self.script_run.slot =
            self.cluster.as_ref().and_then(|_| keys.clone().next().map(Slot::of)).or(self.script_run.outer_slot);
        let tracks = self.clients.find(client_ref).is_some_and(|client| client.flags.has(Flags::TRACKING));
        self.script_run.declared_keys = if tracks { keys.map(<[u8]>::to_vec).collect() } else { Vec::new() };
    }

    /// Keys changed, by `by` or by the server itself.
    pub(super) fn invalidate(&mut self, touched: &[Touched], by: Option<ClientRef>) {
        if !self.tracking.is_active() {
            return;
        }
        for key in touched {
            if !self.tracking.prefixes.is_empty() {
                let by = by.filter(|_| !key.expired);
                self.tracking.prefixes.record_change(&key.key, by.map(|by| by.id));
            }
            self.invalidate_key(&key.key, by);
        }
    }

    /// Tells those who have read a key. A client that changed it itself and wants no echo is spared.
    fn invalidate_key(&mut self, key: &[u8], by: Option<ClientRef>) {
        let readers = self.tracking.keys.invalidate(key);
        if readers.is_empty() {
            return;
        }
        let mut payload = ReplyBuf::default();
        payload.array(1);
        payload.bulk(key);
        for client_ref in readers {
            let Some(client) = self.clients.find(client_ref) else { continue };
            let wants = client.flags.has(Flags::TRACKING) && !client.flags.has(Flags::TRACKING_BCAST);
            let own = by == Some(client_ref) && client.flags.has(Flags::TRACKING_NOLOOP);
            if wants && !own {
                self.send_invalidation(client_ref, payload.bytes());
            }
        }
    }

    /// Within a unit: what the last command changed is dealt with before the next one reads.
    pub(super) fn flush_invalidations(&mut self, fx: &mut Effects, by: ClientRef) {
        if self.tracking.is_active() {
            self.invalidate(&fx.touched[fx.invalidated..], Some(by));
            fx.invalidated = fx.touched.len();
        }
    }

    /// A database was emptied: what anybody has read is void.
    pub fn invalidate_everything(&mut self) {
        if self.tracking.clients > 0 {
            let all = self.clients.iter().filter(|(_, c)| c.flags.has(Flags::TRACKING));
            let all: Vec<(ClientRef, Proto)> = all.map(|(slot, c)| (c.reference(slot), c.proto())).collect();
            for (client_ref, proto) in all {
                // The form is that of who tracks, even if somebody else gets it.
                let mut payload = ReplyBuf::new(proto);
                payload.null();
                self.send_invalidation(client_ref, payload.bytes());
            }
        }
        if !self.tracking.keys.is_empty() {
            let objects = self.tracking.keys.len();
            let value = Box::new(self.tracking.keys.clear());
            self.bio.submit(Job::Drop { value, objects, bytes: objects * KEY_BYTES });
            self.refresh_effect_mask();
        }
        self.refresh_tracking_flag();
    }

    /// Sends the changed keys that have gathered for BCAST clients.
    pub(super) fn broadcast_invalidations(&mut self) {
        for Broadcast { clients, keys } in self.tracking.prefixes.take_pending() {
            let everything = keys_message(keys.keys());
            for client_ref in clients {
                let Some(client) = self.clients.find(client_ref) else { continue };
                if !client.flags.has(Flags::TRACKING_NOLOOP) {
                    self.send_invalidation(client_ref, everything.bytes());
                    continue;
                }
                let own: Option<ClientId> = Some(client_ref.id);
                let others = keys.iter().filter(|(_, by)| **by != own).map(|(key, _)| key);
                if others.clone().next().is_some() {
                    self.send_invalidation(client_ref, keys_message(others).bytes());
                }
            }
        }
    }

    /// Writes a message to a tracking client, or to whom it redirects.
    fn send_invalidation(&mut self, client_ref: ClientRef, payload: &[u8]) {
        let Some(client) = self.clients.find(client_ref) else { return };
        let redirect = client.tracking.as_ref().and_then(|caching| caching.redirect);
        let to = redirect.unwrap_or(client_ref);
        let Some(target) = self.clients.find(to) else {
            return self.notify_broken_redirect(client_ref, to.id);
        };
        let listens = redirect.is_some() && target.flags.has(Flags::SUBSCRIBED);
        let Some(out) = target.push_buffer() else {
            return if redirect.is_some() {
                self.notify_broken_redirect(client_ref, to.id)
            };
        };
        match out.proto {
            Proto::Resp3 => {
                out.push(2);
                out.bulk(b"invalidate");
            }
            Proto::Resp2 if listens => {
                out.push(3);
                out.bulk(b"message");
                out.bulk(b"__redis__:invalidate");
            }
            // RESP2 has no place for it.
            Proto::Resp2 => return,
        }
        out.raw(payload);
        self.after_output(to.slot as usize);
    }

    fn notify_broken_redirect(&mut self, client_ref: ClientRef, gone: ClientId) {
        let Some(client) = self.clients.find(client_ref) else { return };
        client.flags.set(Flags::TRACKING_BROKEN);
        let Some(out) = client.push_buffer().filter(|out| out.proto == Proto::Resp3) else { return };
        out.push(2);
        out.bulk(b"tracking-redir-broken");
        out.int(gone.0 as i64);
        self.after_output(client_ref.slot as usize);
    }

    /// Raised while the table of keys is larger than `tracking-table-max-keys`: then keys are given up before each
    /// command.
    pub(super) fn refresh_tracking_flag(&mut self) {
        let limit = self.config.tracking_table_max_keys;
        let too_large = limit > 0 && self.tracking.keys.len() as u64 > limit;
        self.exec.set_flag(SlowPathFlags::TRACKING, too_large && self.tracking.clients > 0);
        if !too_large {
            self.tracking.too_large = 0;
        }
    }

    /// Gives keys up, as if they had changed, until the table has the size it may have or the effort is spent.
    pub(super) fn trim_tracking(&mut self) {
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

fn keys_message<'a>(keys: impl Iterator<Item = &'a Box<[u8]>> + Clone) -> ReplyBuf {
    let mut message = ReplyBuf::default();
    message.array(keys.clone().count());
    keys.for_each(|key| message.bulk(key));
    message
}
