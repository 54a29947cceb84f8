//! A master under a lease of its sentinels: what becomes of writes when it is over.
//!
//! *Duty:* FAILOVER LEASE; look at the lease when a turn begins, and again before replies leave, as the process may have
//! stood still in between. *Does not know:* when a lease holds (`crate::sentinel::lease`). *Invariants:* who hears of a
//! change hears of it while the lease holds, or when every replica that could take over has it. Whoever raises
//! `PausePurpose::Lease` or `SlowPathFlags::LEASE` is in this file, and [`ExpiredLease`] is there as long as the lease is over. *Counterpart in C
//! Redis:* none.
//!
//! Without a lease, writes wait for a moment: mostly sentinels or replicas answer. Then they are refused with READONLY, at
//! which clients ask a sentinel for the master. Nothing else changes the data either: a replica may yet go on from them.

use std::net::IpAddr;

use crate::base::millis::Millis;
use crate::call::{Call, ClientRef, CmdError, CmdResult};
use crate::repl::master::{Peer, PeerState};
use crate::sentinel::lease_command::LeaseCommand;
use crate::sentinel::{Lease, hello_sender};
use crate::server::Server;
use crate::server::checks::SlowPathFlags;
use crate::server::client::Flags;
use crate::server::pause::{PausePurpose, PauseScope};
use crate::server::sentinel::lease_file::LeaseFile;
use crate::sys::clock::monotonic_ns;

/// So long writes wait for a lease, or for replicas, before they are refused.
const WRITE_WAIT_MS: i64 = 1_000;
/// So long nothing is asked of replicas: if they have left, each word to them would part their history from this one.
const GETACK_DELAY_MS: i64 = 300;

pub const NO_LEASE: CmdError = CmdError::Fixed(
    "READONLY This master may have been replaced: too few of its sentinels and replicas are in reach. Ask a sentinel for \
     the master, or try again.",
);

#[derive(Debug)]
pub struct LeaseState {
    core: Lease,
    /// Who is to hear of a change at the end of this turn.
    writers: Vec<ClientRef>,
    /// Whose replies wait. Their `WRITE_PENDING` is set; no list of `Clients` names them.
    held: Vec<ClientRef>,
    /// Connections of sentinels, whose replies never wait: they bring the lease.
    sentinels: Vec<ClientRef>,
    /// Where the stream stood behind the last change that they are to hear of.
    held_offset: u64,
    held_since: Millis,
    expired: Option<ExpiredLease>,
    /// The log has it.
    was_on: bool,
    pub(super) file: LeaseFile,
}

/// The lease is over.
#[derive(Debug)]
struct ExpiredLease {
    /// Since when writes are in doubt.
    since: Millis,
    /// A replica that has this much of the stream was there when the lease was over already. `None`: none was asked yet.
    probe_offset: Option<u64>,
    /// Every replica that could take over is there: changes are made, and told when all have them.
    is_covered: bool,
    rejects_writes: bool,
}

impl Default for LeaseState {
    fn default() -> LeaseState {
        LeaseState {
            core: Lease::default(),
            writers: Vec::new(),
            held: Vec::new(),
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

    /// Whether replies may leave in the middle of a turn: none tells of a change that the lease must cover.
    pub fn holds_no_reply(&self) -> bool {
        self.writers.is_empty() && self.held.is_empty()
    }

    /// Whether writes are refused, and the data set stands still.
    pub fn rejects_writes(&self) -> bool {
        self.expired.as_ref().is_some_and(|expired| expired.rejects_writes)
    }

    /// Whether replicas are not told of messages. They are no changes, but would part the history of a master that was
    /// replaced from that of its successor.
    #[inline]
    pub fn suppresses_propagation(&self) -> bool {
        self.expired.as_ref().is_some_and(|expired| !expired.is_covered)
    }

    /// Restores the state of the lease file: this master needs a lease from the start.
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
}

fn now() -> Millis {
    Millis((monotonic_ns() / 1_000_000) as i64)
}

impl Server {
    /// FAILOVER LEASE, by which sentinels speak to masters.
    pub(in crate::server) fn failover_lease(&mut self, call: &mut Call<'_>) -> CmdResult {
        let args: Vec<&[u8]> = call.args.from(2).collect();
        let command = LeaseCommand::parse(&args).ok_or(CmdError::Syntax)?;
        let (now, is_master) = (self.mono_ms(), !self.replication.is_replica());
        self.replication.lease.core.on_command(now, &command, is_master);
        let client_ref = call.caller.client;
        if !self.replication.lease.sentinels.contains(&client_ref) {
            let clients = &mut self.clients;
            self.replication.lease.sentinels.retain(|client_ref| clients.find_any(*client_ref).is_some());
            self.replication.lease.sentinels.push(client_ref);
        }
        self.lease_changed();
        self.update_lease_file();
        let (state, known) = self.replication.lease.core.status(now).encode();
        call.reply.array(3);
        call.reply.int(now.0);
        call.reply.bulk(state.as_bytes());
        call.reply.bulk(known.as_bytes());
        Ok(())
    }

    /// Lets the lease see the hellos that sentinels publish on a master.
    pub(in crate::server) fn observe_hello(&mut self, channel: &[u8], message: &[u8]) {
        let Some(sentinel) = hello_sender(channel, message).filter(|_| !self.replication.is_replica()) else { return };
        let (now, was_on) = (self.mono_ms(), self.replication.lease.is_on());
        self.replication.lease.core.on_hello(now, sentinel);
        if was_on && !self.replication.lease.is_on() {
            self.lease_changed();
            self.update_lease_file();
        }
    }

    /// REPLICAOF NO ONE, or what comes to the same.
    pub(in crate::server) fn update_lease_on_promotion(&mut self, was_master: bool) {
        let now = self.mono_ms();
        self.replication.lease.core.on_promotion(now, was_master);
        self.lease_changed();
        self.update_lease_file();
    }

    /// This server is a replica from now on. What it has done when it was none any more, nobody may hear of.
    pub(in crate::server) fn update_lease_on_demotion(&mut self) {
        let lease = &mut self.replication.lease;
        if lease.core.is_on() && !lease.core.is_on_time(now()) {
            let writers = std::mem::take(&mut lease.writers);
            lease.held.extend(writers);
            self.close_held_writers();
        }
        let now = self.mono_ms();
        self.replication.lease.core.on_demotion(now);
        self.lease_changed();
    }

    fn lease_changed(&mut self) {
        let is_on = self.replication.lease.is_on();
        if std::mem::replace(&mut self.replication.lease.was_on, is_on) != is_on {
            self.refresh_effect_mask();
            match (is_on, self.replication.lease.core.off_reason()) {
                (false, Some(why)) if !self.replication.is_replica() => {
                    log::warn!("This master has no lease of its sentinels any more, and does without: {why}.");
                }
                (true, _) => log::info!("This master has a lease of its sentinels, and writes as long as it holds."),
                _ => {}
            }
        }
        self.check_sentinel_lease();
    }

    /// A turn begins, or something has changed: whether writes may go on.
    pub(in crate::server) fn check_sentinel_lease(&mut self) {
        let now = self.mono_ms();
        let core = &mut self.replication.lease.core;
        // Between both, the lease holds and renewals are late: replies wait until replicas have what they tell.
        if !core.is_on() || core.is_on_time(now) || core.is_held(now) && self.replication.lease.expired.is_some() {
            return self.clear_expired_lease();
        }
        if core.is_held(now) {
            return;
        }
        if core.stop_waiting_if_due(now) {
            self.update_lease_file();
            return self.lease_changed();
        }
        let may_refuse = !core.is_unconfirmed();
        if self.replication.lease.expired.is_none() {
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            let expired = ExpiredLease { since: now, probe_offset: None, is_covered: false, rejects_writes: false };
            self.replication.lease.expired = Some(expired);
        }
        let Some(expired) = &self.replication.lease.expired else { return };
        let (was_covered, rejects_writes, since) = (expired.is_covered, expired.rejects_writes, expired.since);
        if expired.probe_offset.is_none() && now.since(since) >= GETACK_DELAY_MS {
            let probe_offset = self.probe_replicas();
            self.replication.lease.expired.iter_mut().for_each(|expired| expired.probe_offset = Some(probe_offset));
        }
        let probe_offset = self.replication.lease.expired.as_ref().and_then(|expired| expired.probe_offset);
        let is_covered = probe_offset.is_some_and(|probe_offset| self.candidates_have_acked(probe_offset))
            && !self.is_lease_ack_late(now);
        if is_covered && !was_covered {
            log::info!("Too few sentinels renew the lease. Each change waits until all replicas have it.");
            self.update_expired_lease(now, true, false);
        } else if was_covered && !is_covered {
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            self.update_expired_lease(now, false, false);
        } else if !is_covered && !rejects_writes && may_refuse && now.since(since) >= WRITE_WAIT_MS {
            log::warn!(
                "Writes are refused: this master may have been replaced, as too few of its sentinels and replicas are in \
                 reach. If they are gone for good, 'FAILOVER LEASE OFF' lets it go on."
            );
            self.close_held_writers();
            self.update_expired_lease(now, false, true);
        }
    }

    /// A replica is connected, but does not tell that it has a change for which a client waits.
    fn is_lease_ack_late(&self, now: Millis) -> bool {
        let lease = &self.replication.lease;
        !lease.held.is_empty() && now.since(lease.held_since) >= WRITE_WAIT_MS
    }

    /// Writes that wait run now, or are refused now.
    fn update_expired_lease(&mut self, since: Millis, is_covered: bool, rejects_writes: bool) {
        if let Some(expired) = &mut self.replication.lease.expired {
            (expired.since, expired.is_covered, expired.rejects_writes) = (since, is_covered, rejects_writes);
        }
        self.exec.set_flag(SlowPathFlags::LEASE, rejects_writes);
        if (is_covered || rejects_writes) && self.replication.lease.held.is_empty() {
            self.unpause_clients(PausePurpose::Lease);
        }
        self.refresh_hide_expired();
    }

    fn clear_expired_lease(&mut self) {
        if self.replication.lease.expired.is_none() && !self.pause.is_on_for(PausePurpose::Lease) {
            return;
        }
        if self.replication.lease.expired.take().is_some_and(|expired| expired.rejects_writes || expired.is_covered) {
            log::info!("Writes go on as before.");
        }
        self.release_held_writers();
        self.exec.set_flag(SlowPathFlags::LEASE, false);
        self.unpause_clients(PausePurpose::Lease);
        self.refresh_hide_expired();
    }

    /// Has replicas tell how far they are. Who has all up to the offset that is returned has read it from now on.
    fn probe_replicas(&mut self) -> u64 {
        self.request_replica_acks();
        let probe_offset = self.replication.backlog.offset();
        // What a replica tells is where it stood before the request.
        self.request_replica_acks();
        self.serve_replicas();
        probe_offset
    }

    /// Whether every replica that could take over has so much of the stream.
    fn candidates_have_acked(&self, offset: u64) -> bool {
        let Some(candidates) = self.replication.lease.core.candidates() else { return false };
        if candidates.is_empty() {
            return true;
        }
        let acked = self.replicas().filter(|(peer, ..)| peer.state == PeerState::Online && peer.ack_offset >= offset);
        // A sentinel names a replica by its announced address; one of release 0.1.0 by the IP address of that name.
        let names = |(peer, host, port): (&Peer, String, i64)| {
            let client = self.replication.master.peer(peer.id).and_then(|peer| self.clients.get(peer.slot as usize));
            let ip = client.and_then(|client| client.stream.peer()).filter(|_| host.parse::<IpAddr>().is_err());
            let by_ip = ip.map(|address| format!("{}:{port}", address.ip().to_canonical()));
            by_ip.into_iter().chain([format!("{host}:{port}")])
        };
        let acked: Vec<String> = acked.flat_map(names).collect();
        candidates.iter().all(|candidate| acked.contains(candidate))
    }

    /// Before replies leave: those of changes stay if the lease has run out meanwhile.
    pub(in crate::server) fn hold_writers(&mut self) {
        if self.replication.lease.writers.is_empty() && self.replication.lease.held.is_empty() {
            return;
        }
        // The process may be stopped at any point. If that is before the look at the clock, the lease is over; if it is
        // after it, replicas have what clients will hear of.
        self.write_to_replicas();
        let lease = &mut self.replication.lease;
        if !lease.core.is_on() || lease.core.is_on_time(now()) {
            lease.writers.clear();
            self.release_held_writers();
            return;
        }
        if !lease.writers.is_empty() {
            self.move_writers_to_held();
            if self.candidates_have_acked(self.replication.lease.held_offset) {
                return self.release_held_writers();
            }
            // Nobody changes anything before that is settled, or it never would be.
            self.pause_clients(PausePurpose::Lease, PauseScope::Writes, Millis(i64::MAX));
            self.probe_replicas();
        } else if self.candidates_have_acked(self.replication.lease.held_offset) {
            self.release_held_writers();
            if self.replication.lease.expired.as_ref().is_none_or(|expired| expired.is_covered) {
                self.unpause_clients(PausePurpose::Lease);
            }
            return;
        }
        self.exclude_held_writers();
    }

    /// The same in the middle of a script that takes long. Sentinels cannot renew the lease meanwhile, so it is soon late, and
    /// what lets replies go is that replicas have the changes, as they tell each second without being asked.
    pub(in crate::server) fn hold_writers_during_script(&mut self) {
        let lease = &mut self.replication.lease;
        if !lease.core.is_on() {
            return;
        }
        if lease.core.is_on_time(now()) {
            lease.writers.clear();
            return self.release_held_writers();
        }
        self.move_writers_to_held();
        if self.candidates_have_acked(self.replication.lease.held_offset) {
            return self.release_held_writers();
        }
        self.exclude_held_writers();
    }

    fn move_writers_to_held(&mut self) {
        let lease = &mut self.replication.lease;
        if lease.writers.is_empty() {
            return;
        }
        lease.held.append(&mut lease.writers);
        lease.held_since = now();
        self.replication.lease.held_offset = self.replication.last_write_offset();
    }

    /// Of all replies that are about to leave, those that are held back do not.
    fn exclude_held_writers(&mut self) {
        self.release_replies();
        let all = self.clients.take_writers();
        for slot in all {
            let client_ref = self.clients.get(slot as usize).map(|client| client.reference(slot as usize));
            if client_ref.is_some_and(|client_ref| !self.replication.lease.held.contains(&client_ref)) {
                self.clients.requeue_write(slot as usize);
            }
        }
    }

    fn release_held_writers(&mut self) {
        for client_ref in std::mem::take(&mut self.replication.lease.held) {
            if self.clients.find(client_ref).is_some_and(|client| client.flags.has(Flags::WRITE_PENDING)) {
                self.clients.requeue_write(client_ref.slot as usize);
            }
        }
    }

    /// Ends the connections of those who would hear of changes that may be lost.
    fn close_held_writers(&mut self) {
        let held = std::mem::take(&mut self.replication.lease.held);
        let connected: Vec<_> =
            held.into_iter().filter(|client_ref| self.clients.find(*client_ref).is_some()).collect();
        if !connected.is_empty() {
            log::warn!("Connections that would hear of changes which may be lost are closed: {}.", connected.len());
        }
        connected.iter().for_each(|client_ref| self.clients.close_asap(client_ref.slot as usize));
    }

    /// This client will hear of a change.
    pub(in crate::server) fn record_leased_writer(&mut self, client: ClientRef) {
        let lease = &mut self.replication.lease;
        if lease.writers.last() != Some(&client)
            && !lease.suppresses_propagation()
            && !lease.sentinels.contains(&client)
        {
            lease.writers.push(client);
        }
    }
}
