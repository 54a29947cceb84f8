//! Enforcement of the Sentinel lease on a master: holds replies and rejects writes when the lease is late or has
//! expired.
//!
//! Implements FAILOVER LEASE. The lease (`redstart_coordination::sentinel::lease`) is checked at the start of each
//! event loop iteration, and again before replies are sent, because the process may have stalled in between.
//!
//! Without a lease, writes first wait briefly, because sentinels or replicas usually respond. After that they are
//! rejected with READONLY, which makes clients ask a sentinel for the master. Nothing else modifies the dataset either,
//! so that a partial resync remains possible.
//!
//! Invariants: a write is acknowledged only while the lease is held, or once every failover candidate has it. Only this
//! file sets `PausePurpose::Lease` and `SlowPathFlags::LEASE`. An [`ExpiredLease`] exists for as long as the lease is
//! expired.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;
use redstart_coordination::repl::master::PeerState;
use redstart_coordination::sentinel::lease_command::{LeaseCommand, OffReason};
use redstart_coordination::sentinel::{Lease, hello_sender};
use redstart_os::sys::clock::monotonic_ns;
use redstart_store::call::{Call, ClientRef, CmdError, CmdResult};

use crate::Server;
use crate::client::clients::Clients;
use crate::client::held_replies::HeldReplies;
use crate::exec::checks::SlowPathFlags;
use crate::exec::pause::{PausePurpose, PauseScope};
use crate::replication::Replication;
use crate::sentinel::lease_file::LeaseFile;

/// How long writes wait before they are rejected, if this master has neither a write lease from the sentinels nor ACKs
/// from its replicas.
const WRITE_WAIT_MS: i64 = 1_000;
/// The delay before replicas are sent REPLCONF GETACK. GETACK advances the replication offset. If the replicas have
/// already switched to a new master, that makes this server's history diverge from theirs, so it is not sent at once
/// after a stall or a restart.
const GETACK_DELAY_MS: i64 = 300;

pub const NO_LEASE: CmdError = CmdError::Fixed(
    "READONLY This master may have been replaced: too few of its sentinels and replicas are reachable. Ask a \
     sentinel for the current master, or try again.",
);

#[derive(Debug)]
pub struct LeaseState {
    core: Lease,
    /// The clients that will be sent a reply to a write at the end of this event loop iteration.
    writers: Vec<ClientRef>,
    /// The output of the clients whose replies to writes are held back because the write lease is late or expired.
    pub held: HeldReplies,
    /// The connections of sentinels. Replies to them are never held back, because sentinels renew this master's write
    /// lease over these connections.
    sentinels: Vec<ClientRef>,
    /// The replication offset that replicas must acknowledge before the held-back replies to writes are sent.
    held_offset: u64,
    held_since: Millis,
    expired: Option<ExpiredLease>,
    /// Whether this master needed a write lease from sentinels when the lease state was last logged.
    was_on: bool,
    pub(crate) file: LeaseFile,
}

/// The state of a master whose write lease, granted by the sentinels, has expired.
#[derive(Debug)]
struct ExpiredLease {
    /// When writes were paused because the lease had expired.
    since: Millis,
    /// A replication offset reached after the write lease expired. A replica that acknowledges this offset was still
    /// connected after the expiry. `None` until REPLCONF GETACK has been sent.
    probe_offset: Option<u64>,
    /// True if every replica that sentinels could promote is connected. Writes are then executed without a lease, and
    /// clients get their replies once all those replicas have the writes.
    is_covered: bool,
    rejects_writes: bool,
}

impl Default for LeaseState {
    fn default() -> LeaseState {
        LeaseState {
            core: Lease::default(),
            writers: Vec::new(),
            held: HeldReplies::default(),
            sentinels: Vec::new(),
            held_offset: 0,
            held_since: Millis(0),
            expired: None,
            was_on: false,
            file: LeaseFile::default(),
        }
    }
}

impl LeaseState {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.core.is_on()
    }

    /// Returns true if this master rejects writes because its write lease has expired. The dataset must not change
    /// then.
    pub fn rejects_writes(&self) -> bool {
        self.expired.as_ref().is_some_and(|expired| expired.rejects_writes)
    }

    /// Returns true if Pub/Sub messages must not be propagated to replicas. If this master has been failed over, they
    /// would make its replication history diverge from that of the new master.
    #[inline]
    pub fn suppresses_propagation(&self) -> bool {
        self.expired.as_ref().is_some_and(|expired| !expired.is_covered)
    }

    /// Restores the lease state from the lease file at startup, so that a restarted master still needs a write lease
    /// from the sentinels.
    pub(super) fn resume(&mut self, text: &str, is_confirmed: bool) {
        (self.core, self.was_on) = (Lease::resume(now(), text, is_confirmed), true);
    }

    pub(super) fn to_file(&self) -> Option<String> {
        self.core.to_file()
    }

    /// Returns the INFO fields `sentinel_lease` and `sentinel_lease_reason`, or `None` if no sentinel monitors this master.
    pub fn info_fields(&self) -> Option<(&'static str, String)> {
        let why = self.core.off_reason().map_or(String::new(), ToString::to_string);
        let state = match &self.expired {
            _ if !self.core.is_on() => "off",
            None if self.core.is_on_time(now()) => "held",
            Some(expired) if expired.is_covered => "replicas",
            Some(expired) if expired.rejects_writes => "lost",
            _ => "awaited",
        };
        self.core.is_monitored(now()).then_some((state, why))
    }

    /// Returns true if a reply to a write has been held back for `WRITE_WAIT_MS` because a connected replica has not
    /// acknowledged the write.
    fn is_ack_late(&self, now: Millis) -> bool {
        self.held.count() > 0 && now.since(self.held_since) >= WRITE_WAIT_MS
    }

    /// Records that this client has a pending reply to a write, which may have to be held back if the write lease is
    /// late.
    pub(crate) fn record_writer(&mut self, client: ClientRef) {
        if self.writers.last() != Some(&client) && !self.suppresses_propagation() && !self.sentinels.contains(&client) {
            self.writers.push(client);
        }
    }

    fn hold_writers(&mut self) {
        self.held_since = now();
        self.writers.drain(..).for_each(|client| self.held.hold_client(client, self.held_since));
    }

    /// Disconnects the clients whose replies are held back, because their writes may be lost and must not be
    /// acknowledged.
    fn close_held_writers(&mut self, clients: &mut Clients) {
        let closed = self.held.close_late(clients, Millis(i64::MAX));
        if closed > 0 {
            log::warn!(
                "This master may have been replaced. Closed {closed} client connections with unacknowledged writes; \
                 those writes may be lost."
            );
        }
    }
}

fn now() -> Millis {
    Millis((monotonic_ns() / 1_000_000) as i64)
}

impl Replication {
    fn move_writers_to_held(&mut self) {
        let lease = &mut self.lease;
        if lease.writers.is_empty() {
            return;
        }
        lease.hold_writers();
        self.lease.held_offset = self.last_write_offset();
    }

    /// Returns true if every replica that sentinels could promote has acknowledged the replication stream up to
    /// `offset`.
    fn candidates_have_acked(&self, clients: &Clients, offset: u64) -> bool {
        let Some(candidates) = self.lease.core.candidates() else { return false };
        if candidates.is_empty() {
            return true;
        }
        let acked = self
            .connected_replicas(clients)
            .filter(|(peer, ..)| peer.state == PeerState::Online && peer.ack_offset >= offset);
        let acked: Vec<String> = acked.map(|(_, host, port)| format!("{host}:{port}")).collect();
        candidates.iter().all(|candidate| acked.contains(candidate))
    }
}

impl Server {
    /// Handles FAILOVER LEASE, which sentinels send to a master to manage its write lease.
    pub(crate) fn failover_lease(&mut self, call: &mut Call<'_>) -> CmdResult {
        let args: Vec<&[u8]> = call.args.from(2).collect();
        let command = LeaseCommand::parse(&args).ok_or(CmdError::Syntax)?;
        let (now, is_master) = (self.clock.mono_ms(), !self.replication.is_replica());
        self.replication.lease.core.on_command(now, &command, is_master);
        let client_ref = call.caller.client;
        if !self.replication.lease.sentinels.contains(&client_ref) {
            let clients = &mut self.clients;
            self.replication.lease.sentinels.retain(|client_ref| clients.find_any(*client_ref).is_some());
            self.replication.lease.sentinels.push(client_ref);
        }
        self.lease_changed();
        self.replication.update_lease_file(&self.config);
        let (state, known) = self.replication.lease.core.status(now).encode();
        call.reply.array(3);
        call.reply.int(now.0);
        call.reply.bulk(state.as_bytes());
        call.reply.bulk(known.as_bytes());
        Ok(())
    }

    /// Updates the write lease state from a hello message that a sentinel published on this master.
    pub(crate) fn observe_hello(&mut self, channel: &[u8], message: &[u8]) {
        let Some(sentinel) = hello_sender(channel, message).filter(|_| !self.replication.is_replica()) else { return };
        let (now, was_on) = (self.clock.mono_ms(), self.replication.lease.is_on());
        self.replication.lease.core.on_hello(now, sentinel);
        if was_on && !self.replication.lease.is_on() {
            self.lease_changed();
            self.replication.update_lease_file(&self.config);
        }
    }

    /// Updates the state of the Sentinel write lease after REPLICAOF NO ONE or an equivalent promotion.
    pub(crate) fn update_lease_on_promotion(&mut self, was_master: bool) {
        let now = self.clock.mono_ms();
        self.replication.lease.core.on_promotion(now, was_master);
        self.lease_changed();
        self.replication.update_lease_file(&self.config);
    }

    /// Updates the state of the Sentinel write lease when this server becomes a replica. If the lease had expired or
    /// its renewal was late, a new master may have taken over before the latest writes ran. Those writes must not be
    /// acknowledged, so their clients are disconnected.
    pub(crate) fn update_lease_on_demotion(&mut self) {
        let lease = &mut self.replication.lease;
        if lease.core.is_on() && !lease.core.is_on_time(now()) {
            lease.hold_writers();
            self.replication.lease.close_held_writers(&mut self.clients);
        }
        let now = self.clock.mono_ms();
        self.replication.lease.core.on_demotion(now);
        self.lease_changed();
    }

    fn lease_changed(&mut self) {
        let is_on = self.replication.lease.is_on();
        if std::mem::replace(&mut self.replication.lease.was_on, is_on) != is_on {
            self.refresh_effect_mask();
            match (is_on, self.replication.lease.core.off_reason()) {
                // A demotion sets `replicaof` first, and ends the lease before the role changes.
                (false, Some(why)) if self.config.replicaof.is_none() => {
                    // A sentinel offers no lease only because of settings that an administrator has chosen.
                    let is_intended = matches!(why, OffReason::Disabled(_));
                    log::log!(
                        if is_intended { log::Level::Info } else { log::Level::Warn },
                        "This master no longer has a Sentinel lease and accepts writes without one: {why}."
                    );
                }
                (true, _) => {
                    log::info!("This master has a Sentinel lease and accepts writes as long as the lease is valid.")
                }
                _ => {}
            }
        }
        self.check_sentinel_lease();
    }

    /// Pauses, resumes or rejects writes according to the state of the write lease that sentinels grant to this master.
    /// Called at the start of each event loop iteration and after any change to the lease.
    pub(crate) fn check_sentinel_lease(&mut self) {
        // During a long script, no other write runs and the sentinels cannot renew. The wait for them starts afterwards.
        if self.exec.has_flag(SlowPathFlags::BUSY) {
            return;
        }
        let now = self.clock.mono_ms();
        let core = &mut self.replication.lease.core;
        // The write lease can still be valid although the sentinels are late in renewing it. Writes then continue, but
        // their replies wait until the replicas have the writes.
        if !core.is_on() || core.is_on_time(now) || core.is_held(now) && self.replication.lease.expired.is_some() {
            return self.clear_expired_lease();
        }
        if core.is_held(now) {
            return;
        }
        let covered_since = self.replication.lease.expired.as_ref().filter(|it| it.is_covered).map(|it| it.since);
        if core.stop_waiting_if_due(now) || covered_since.is_some_and(|since| core.end_if_abandoned(now, since)) {
            self.replication.update_lease_file(&self.config);
            return self.lease_changed();
        }
        let may_refuse = !core.awaits_reconnection(now);
        let getack_delay = if core.may_be_replaced(now) { GETACK_DELAY_MS } else { 0 };
        if self.replication.lease.expired.is_none() {
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            let expired = ExpiredLease { since: now, probe_offset: None, is_covered: false, rejects_writes: false };
            self.replication.lease.expired = Some(expired);
        }
        let Some(expired) = &self.replication.lease.expired else { return };
        let (was_covered, rejects_writes, since) = (expired.is_covered, expired.rejects_writes, expired.since);
        if expired.probe_offset.is_none() && now.since(since) >= getack_delay {
            let probe_offset = self.probe_replicas();
            self.replication.lease.expired.iter_mut().for_each(|expired| expired.probe_offset = Some(probe_offset));
        }
        let probe_offset = self.replication.lease.expired.as_ref().and_then(|expired| expired.probe_offset);
        let is_covered = probe_offset
            .is_some_and(|probe_offset| self.replication.candidates_have_acked(&self.clients, probe_offset))
            && !self.replication.lease.is_ack_late(now);
        if is_covered && !was_covered {
            log::info!(
                "Too few sentinels are renewing the lease. Each write is now acknowledged only after all replicas \
                 have it."
            );
            self.update_expired_lease(now, true, false);
        } else if was_covered && !is_covered {
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            self.update_expired_lease(now, false, false);
        } else if !is_covered && !rejects_writes && may_refuse && now.since(since) >= WRITE_WAIT_MS {
            log::warn!(
                "Rejecting writes: this master may have been replaced, because too few of its sentinels and \
                 replicas are reachable. If they are gone permanently, run 'FAILOVER LEASE OFF' to accept \
                 writes again."
            );
            self.replication.lease.close_held_writers(&mut self.clients);
            self.update_expired_lease(now, false, true);
        } else if is_covered && self.replication.lease.held.count() == 0 {
            // A script or a failed shutdown may have released the replies for which writes were paused.
            self.unpause_clients(PausePurpose::Lease);
        }
    }

    /// Updates the `ExpiredLease` state of this master, and unpauses waiting writes if they can now be executed or
    /// rejected.
    fn update_expired_lease(&mut self, since: Millis, is_covered: bool, rejects_writes: bool) {
        if let Some(expired) = &mut self.replication.lease.expired {
            (expired.since, expired.is_covered, expired.rejects_writes) = (since, is_covered, rejects_writes);
        }
        self.exec.set_flag(SlowPathFlags::LEASE, rejects_writes);
        if (is_covered || rejects_writes) && self.replication.lease.held.count() == 0 {
            self.unpause_clients(PausePurpose::Lease);
        }
        self.refresh_hide_expired();
    }

    fn clear_expired_lease(&mut self) {
        if self.replication.lease.expired.is_none() && !self.pause.is_on_for(PausePurpose::Lease) {
            return;
        }
        if self.replication.lease.expired.take().is_some_and(|expired| expired.rejects_writes || expired.is_covered) {
            log::info!("The lease no longer restricts writes. Resuming normal operation.");
        }
        self.replication.lease.held.switch_off(&mut self.clients);
        self.exec.set_flag(SlowPathFlags::LEASE, false);
        self.unpause_clients(PausePurpose::Lease);
        self.refresh_hide_expired();
    }

    /// Sends REPLCONF GETACK to the replicas and returns a replication offset. An ACK of that offset proves that the
    /// replica was still connected after this call.
    fn probe_replicas(&mut self) -> u64 {
        self.request_replica_acks();
        let probe_offset = self.replication.backlog.offset();
        // An ACK reports the offset before the GETACK that triggered it, so a second GETACK is needed to get the first
        // one acknowledged.
        self.request_replica_acks();
        self.serve_replicas();
        probe_offset
    }

    /// Holds back the replies to writes if the write lease has expired or the sentinels are late in renewing it. Called
    /// before replies are sent.
    pub(crate) fn hold_writers(&mut self) {
        if self.replication.lease.writers.is_empty() && self.replication.lease.held.count() == 0 {
            return;
        }
        // Send to the replicas before reading the clock. If the process stalls before the clock read, the write lease
        // is seen as expired. If it stalls afterwards, the writes have already been sent to the replicas.
        self.write_to_replicas();
        let lease = &mut self.replication.lease;
        if !lease.core.is_on() || lease.core.is_on_time(now()) {
            lease.writers.clear();
            self.replication.lease.held.switch_off(&mut self.clients);
            return;
        }
        if !lease.writers.is_empty() {
            self.replication.move_writers_to_held();
            if self.replication.candidates_have_acked(&self.clients, self.replication.lease.held_offset) {
                return self.replication.lease.held.switch_off(&mut self.clients);
            }
            // Pause new writes until the replicas have acknowledged the earlier ones, or they might never catch up.
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            self.probe_replicas();
        } else if self.replication.candidates_have_acked(&self.clients, self.replication.lease.held_offset) {
            self.replication.lease.held.switch_off(&mut self.clients);
            if self.replication.lease.expired.as_ref().is_none_or(|expired| expired.is_covered) {
                self.unpause_clients(PausePurpose::Lease);
            }
        }
    }

    /// Like `hold_writers`, but during a shutdown or a long-running script. Sentinels cannot renew the write lease
    /// then, so replies to writes are soon held back. The ACKs that replicas send every second release them.
    pub(crate) fn hold_writers_early(&mut self) {
        let lease = &mut self.replication.lease;
        if !lease.core.is_on() {
            return;
        }
        if lease.core.is_on_time(now()) {
            lease.writers.clear();
            return self.replication.lease.held.switch_off(&mut self.clients);
        }
        self.replication.move_writers_to_held();
        if self.replication.candidates_have_acked(&self.clients, self.replication.lease.held_offset) {
            self.replication.lease.held.switch_off(&mut self.clients);
        }
    }
}
