//! The sentinel's side of fencing: the leases that it grants to masters.
//!
//! Renews the current master's grant. With `lease yes`, it grants to no other server until that grant has expired, and a
//! failover waits for that. With `lease auto` nothing waits: a master that is cut off has stopped its writes long
//! before it counts as down. The master's side is in `lease`.
//!
//! On the master, a grant runs from the timestamp that the master sent; on the sentinel, from the arrival of that
//! timestamp. It therefore never expires on the sentinel first, provided that no clock drifts by more than 1.5 %.
//!
//! Invariants: for each master name with `lease yes`, at most one server at a time holds this sentinel's grant. Each
//! hello to a master is preceded by a lease command, because otherwise a master disables its lease. With `lease auto`,
//! a server whose INFO shows no lease support is sent no lease command.
//!
//! Counterpart in C Redis: none.

use ::core::net::IpAddr;

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::core::{Address, Facts, Level, Sentinel};
use super::fail_point::FailPoint;
use super::failover::Failover;
use super::instance::{InstanceId, Key, Master, Peer, Replica, Role, Server};
use super::instance_link::PendingRequest;
use super::lease;
use super::lease_command::{LeaseCommand, Renewal, Status};
use super::settings::LeaseMode;

/// The interval between FAILOVER LEASE commands while the master has no valid write lease grant from this sentinel.
const URGENT_MS: i64 = 100;
/// The interval at which a sentinel that offers no lease reports this to a master that uses a write lease.
const DISABLED_MS: i64 = 1_000;
/// The write lease state that a master reports is logged only after it has lasted this long.
const LOG_DELAY_MS: i64 = 15_000;
/// The winner of an election promotes a replica or gives up within this time after the vote.
const ELECTION_MS: i64 = 3_000;
/// If a leader election announces no new master, the sentinels withhold the old master's write lease this much longer,
/// to have time to confirm that master in a new epoch (see `reconfirm`).
const RECONFIRM_MS: i64 = 500;
/// With a shorter `down-after-milliseconds`, `lease auto` grants nothing, because the lease of a healthy master could
/// expire between two renewals.
const MIN_AUTO_DOWN_AFTER_MS: i64 = 1_000;
/// With `lease auto`, a replica or sentinel counts as retired once it has been down for this many times
/// `down-after-milliseconds`. Such a replica is too stale to be promoted, unless it restarts.
const RETIRED_PERIODS: i64 = 10;

const NO_REPLY: &str = "the master has not replied yet";

type Endpoint = (IpAddr, u16);

fn endpoint(address: &Address) -> Endpoint {
    (address.ip, address.port)
}

/// The write lease state from the master's last reply to FAILOVER LEASE.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Reported {
    #[default]
    Nothing,
    /// The master is not a Redstart server, or the sentinel's ACL user may not run FAILOVER.
    Unsupported,
    On,
    Off(String),
}

#[derive(Clone, Debug)]
pub struct Grants {
    /// The last server to which this sentinel has granted a write lease, and when all its grants have expired. Only
    /// `lease yes` waits for that, but the setting can change while a grant is valid.
    granted: Option<(Endpoint, Millis)>,
    /// The timestamp from the last reply to FAILOVER LEASE: the server that sent it, its value and its arrival time.
    timestamp: Option<(Endpoint, i64, Millis)>,
    /// True if the master reports that the write lease granted by this sentinel is still valid.
    is_valid: bool,
    /// True if the master reports that it holds the write lease, regardless of which sentinels granted it.
    is_held: bool,
    /// When a master last reported that it holds the write lease.
    held_at: Option<Millis>,
    sent_at: Option<Millis>,
    awaits_reply: bool,
    reported: Reported,
    reported_since: Millis,
    logged: Reported,
    /// True if the master required a write lease according to its last FAILOVER LEASE reply, even one on an earlier
    /// connection.
    was_on: bool,
    /// A server to which this sentinel grants no write lease until the given time, because a failover may replace it.
    withheld: Option<(Endpoint, Millis)>,
    /// When this sentinel began to monitor the master. Any write lease that it granted before a restart expires within
    /// one lease duration of this time.
    created_at: Millis,
}

impl Grants {
    pub(super) fn new(now: Millis) -> Grants {
        Grants {
            granted: None,
            withheld: None,
            timestamp: None,
            is_valid: false,
            is_held: false,
            held_at: None,
            sent_at: None,
            awaits_reply: false,
            reported: Reported::Nothing,
            reported_since: now,
            logged: Reported::Nothing,
            was_on: false,
            created_at: now,
        }
    }

    /// Resets the write lease state for a new connection or a new master. After a reboot of the master's host, an old
    /// timestamp from the master could be mistaken for a current one.
    pub(super) fn reset(&mut self) {
        (self.is_valid, self.is_held, self.awaits_reply) = (false, false, false);
        (self.timestamp, self.sent_at, self.reported) = (None, None, Reported::Nothing);
    }

    fn record(&mut self, now: Millis, reported: Reported) {
        self.was_on = reported == Reported::On;
        if reported != self.reported {
            (self.reported, self.reported_since) = (reported, now);
        }
    }
}

/// Returns the duration of the write lease that this sentinel grants, which is shorter than `down-after-milliseconds`.
fn lease_ms(master: &Master) -> i64 {
    (master.config.down_after - master.config.down_after / 10 - 1).max(1)
}

/// Returns the duration of a write lease plus a margin for clock drift.
fn lease_with_drift_ms(master: &Master) -> i64 {
    let ms = lease_ms(master);
    ms + ms / 32 + 1
}

impl Master {
    /// Returns the reason why this sentinel grants no lease to one of the group's servers, if there is one.
    fn lease_obstacle(&self, server: &Server) -> Option<&'static str> {
        match self.config.lease {
            LeaseMode::Yes => None,
            LeaseMode::No => Some("leases are disabled on this sentinel"),
            LeaseMode::Auto if server.info_at.is_none() => Some(NO_REPLY),
            LeaseMode::Auto if !server.info.supports_auto_lease => Some("the master does not support 'lease auto'"),
            // Such a master loses no acknowledged write, so a lease could only stop it needlessly.
            LeaseMode::Auto if self.is_ack_group() => Some("min-replicas-to-ack protects the writes instead"),
            LeaseMode::Auto if self.config.down_after < MIN_AUTO_DOWN_AFTER_MS => {
                Some("down-after-milliseconds is less than 1000")
            }
            LeaseMode::Auto => None,
        }
    }

    fn offers_lease_to(&self, server: &Server) -> bool {
        self.lease_obstacle(server).is_none()
    }

    /// Returns true if SENTINEL DOCTOR should describe the lease. With `lease auto`, it does so only if the group is
    /// large enough for a lease and the master reports that it has none.
    pub(super) fn is_lease_noteworthy(&self) -> bool {
        let is_missing = !self.peers.is_empty() && matches!(self.grants.reported, Reported::Off(_));
        self.config.lease == LeaseMode::Yes || self.offers_lease_to(&self.server) && is_missing
    }

    /// Returns true if the master reports that it needs a lease and does not hold one.
    pub(super) fn awaits_lease(&self) -> bool {
        self.grants.reported == Reported::On && !self.grants.is_held
    }

    /// Returns true if the master's lease should not depend on a replica or sentinel that has been down since `since`.
    /// Only the time until the master last held its lease counts, so a minority in a partition retires no member.
    fn is_retired(&self, since: Option<Millis>) -> bool {
        let limit = self.config.down_after.saturating_mul(RETIRED_PERIODS);
        let is_long = |(since, held_at): (Millis, Millis)| held_at.since(since) >= limit;
        self.config.lease == LeaseMode::Auto && since.zip(self.grants.held_at).is_some_and(is_long)
    }

    /// Returns true if the server may be sent FAILOVER LEASE. Until the first INFO of a connection, it may have been
    /// replaced by a Redis server, which would count an error.
    fn may_ask(&self, server: &Server) -> bool {
        self.config.lease == LeaseMode::Yes || server.is_info_current
    }
}

impl Sentinel {
    /// Returns the server that should hold the write lease: the master, or during a failover the promoted replica.
    fn holder(master: &Master, key: Key) -> InstanceId {
        let promoted = master.failover.as_ref().filter(|failover| failover.is_promoted()).and_then(|it| it.promoted);
        promoted.map_or(InstanceId::Master(key), |replica| InstanceId::Replica(key, replica))
    }

    fn holding_server(master: &Master) -> &Server {
        let promoted = master.failover.as_ref().filter(|failover| failover.is_promoted()).and_then(|it| it.promoted);
        promoted.and_then(|key| master.replicas.get(&key)).map_or(&master.server, |replica| &replica.server)
    }

    fn offers_lease(master: &Master) -> bool {
        master.offers_lease_to(Sentinel::holding_server(master))
    }

    /// Returns true if FAILOVER LEASE should be sent to the master. A sentinel that offers no lease sends it only to end
    /// one that the master is still using.
    fn sends_lease_commands(master: &Master) -> bool {
        let server = Sentinel::holding_server(master);
        match master.grants.reported {
            Reported::Unsupported => false,
            Reported::Nothing => master.may_ask(server) && (master.offers_lease_to(server) || server.info.uses_lease),
            Reported::On | Reported::Off(_) => true,
        }
    }

    /// Starts the FAILOVER LEASE exchange with a server, after connecting to it or promoting it.
    pub(super) fn begin_lease(&mut self, facts: &Facts, instance: InstanceId) {
        let key = instance.master();
        let Some(master) = self.masters.get_mut(&key) else { return };
        if Sentinel::holder(master, key) == instance {
            master.grants.reset();
        } else if let InstanceId::Replica(_, replica) = instance {
            master.replicas.entry(replica).and_modify(|replica| replica.lacks_leases = false);
        }
        self.send_lease_command(facts, instance);
        // The writes of a restarted master wait for the lease, so the INFO must not wait for the next timer tick.
        let master = &self.masters[&key];
        if self.server(instance).is_some_and(|server| master.offers_lease_to(server) && !master.may_ask(server)) {
            self.request_info(facts, instance);
        }
    }

    /// Offers the lease again to a server that has refused it for lack of a permission.
    pub(super) fn retry_lease(&mut self, instance: InstanceId) {
        let Some(master) = self.masters.get_mut(&instance.master()) else { return };
        if Sentinel::holder(master, instance.master()) == instance {
            if master.grants.reported == Reported::Unsupported {
                master.grants.reset();
            }
        } else if let InstanceId::Replica(_, replica) = instance {
            master.replicas.entry(replica).and_modify(|replica| replica.lacks_leases = false);
        }
    }

    /// Sends FAILOVER LEASE before a hello message. A master stops requiring a write lease when a sentinel sends it
    /// hello messages without FAILOVER LEASE.
    pub(super) fn before_hello(&mut self, facts: &Facts, instance: InstanceId) {
        self.send_lease_command(facts, instance);
    }

    fn send_lease_command(&mut self, facts: &Facts, instance: InstanceId) {
        let master = &self.masters[&instance.master()];
        match Sentinel::holder(master, instance.master()) == instance {
            true => self.renew_now(facts, instance.master()),
            false => self.offer_without_grant(instance),
        }
    }

    /// Sends a FAILOVER LEASE that grants nothing to a server other than the current master. The reply shows whether
    /// the server supports write leases. The command also lists the current master among the replicas that could be
    /// promoted. A replaced master thus learns that one of those servers lacks its writes.
    fn offer_without_grant(&mut self, instance: InstanceId) {
        let master = &self.masters[&instance.master()];
        let Some(server) = self.server(instance).filter(|it| master.may_ask(it) && master.offers_lease_to(it)) else {
            return;
        };
        let mut offer = self.lease_offer(master, server, 0);
        match instance {
            InstanceId::Replica(_, key) if !master.replicas[&key].lacks_leases => {
                let own = self.candidate_name(master, &master.replicas[&key]);
                offer.replicas.retain(|other| *other != own);
                offer.replicas.push(format!("{}:{}", master.server.address.host, master.server.address.port));
            }
            // The instance is the old master of a failover that is still finishing. Leave the list of replicas as it
            // is.
            InstanceId::Master(_) => {}
            _ => return,
        }
        self.send_request(
            instance,
            PendingRequest::Lease { is_granted: false },
            LeaseCommand::Renew(offer).to_request(),
        );
    }

    /// Renews the master's write lease if a renewal is due. Called on each timer tick.
    pub(super) fn renew(&mut self, facts: &Facts, key: Key) {
        let Some(master) = self.masters.get(&key) else { return };
        let grants = &master.grants;
        let period = match (Sentinel::offers_lease(master), grants.is_valid) {
            (false, _) => DISABLED_MS,
            (true, false) => URGENT_MS,
            (true, true) => lease::period(lease_ms(master)),
        };
        if grants.sent_at.is_none_or(|at| facts.now.since(at) >= period) && !grants.awaits_reply {
            self.renew_now(facts, key);
        }
        self.log_lease_state(facts, key);
    }

    pub(super) fn renew_now(&mut self, facts: &Facts, key: Key) {
        let Some(master) = self.masters.get(&key).filter(|master| Sentinel::sends_lease_commands(master)) else {
            return;
        };
        let (instance, server) = (Sentinel::holder(master, key), Sentinel::holding_server(master));
        let to = endpoint(&server.address);
        let stamp = master.grants.timestamp.filter(|(from, ..)| *from == to && self.may_grant(facts, master, to));
        let is_exclusive = master.config.lease == LeaseMode::Yes;
        let until = stamp.map(|(_, _, arrival)| arrival.plus(lease_with_drift_ms(master)));
        let offer = self.lease_offer(master, server, stamp.map_or(0, |(_, stamp, _)| stamp));
        if !self.send_request(
            instance,
            PendingRequest::Lease { is_granted: stamp.is_some() },
            LeaseCommand::Renew(offer).to_request(),
        ) {
            return;
        }
        let may_overlap = !is_exclusive || self.fails_at(FailPoint::GrantsToTwoServers);
        let grants = &mut self.masters.get_mut(&key).expect("master was found above").grants;
        (grants.sent_at, grants.awaits_reply) = (Some(facts.now), true);
        if let Some(until) = until {
            let has_other_holder = grants.granted.is_some_and(|(holder, end)| holder != to && facts.now < end);
            debug_assert!(!has_other_holder || may_overlap, "one server at a time holds the grant");
            let before = grants.granted.map(|(_, before)| before);
            grants.granted = Some((to, before.map_or(until, |before| before.max(until))));
        }
    }

    fn may_grant(&self, facts: &Facts, master: &Master, to: Endpoint) -> bool {
        let grants = &master.grants;
        let is_replaced = master.failover.as_ref().is_some_and(|it| !it.is_forced() && !it.is_promoted());
        let is_down = master.server.down_since.is_some() && endpoint(&master.server.address) == to;
        let has_open_vote = master.vote.epoch > master.config_epoch && !self.fails_at(FailPoint::GrantsAfterVote);
        let is_withheld = has_open_vote && grants.withheld.is_some_and(|(from, until)| from == to && facts.now < until);
        let is_contested = is_replaced || is_withheld;
        // A master that was only busy counts as down until the next PING, although it already answers lease commands.
        let ping_since = self.instance_links.get(&master.server.instance_link).and_then(|link| link.ping_since);
        let was_busy = ping_since.is_some_and(|since| facts.now.since(since) > master.config.down_after);
        let allows_it = match master.config.lease {
            LeaseMode::Yes => !is_contested && !is_down && self.is_grant_exclusive(facts, master, to),
            _ if is_down && !was_busy => false,
            // An election without an eligible replica replaces no master.
            _ => !is_contested && !is_down || self.select_replica(facts, master).is_none(),
        };
        allows_it && Sentinel::offers_lease(master)
    }

    /// Returns true if no other server holds this sentinel's grant, and a restart would not make it forget this one.
    fn is_grant_exclusive(&self, facts: &Facts, master: &Master, to: Endpoint) -> bool {
        let grants = &master.grants;
        let is_free = match grants.granted {
            Some((holder, until)) => holder == to || facts.now >= until || self.fails_at(FailPoint::GrantsToTwoServers),
            None if self.fails_at(FailPoint::GrantsRightAfterStart) => true,
            // Another server may still hold a lease that this sentinel granted before restarting. Rule that out first.
            None => {
                let is_old = facts.now.since(grants.created_at) >= lease_with_drift_ms(master);
                grants.is_valid || grants.is_held || is_old || Sentinel::all_follow(master)
            }
        };
        // After a restart, this sentinel would not know a new holder that is missing from sentinel.conf.
        let is_recorded = !self.is_unsaved || grants.granted.is_some_and(|(holder, _)| holder == to);
        is_recorded && is_free
    }

    /// Returns true if every replica has reported the replica role since this sentinel started, and this sentinel has
    /// not voted in an election that could still produce another master. No other server can then hold a write lease
    /// from this sentinel.
    fn all_follow(master: &Master) -> bool {
        let has_followed = |replica: &Replica| {
            let server = &replica.server;
            server.address.port == 0 || server.role == Role::Replica && server.info_at > Some(master.grants.created_at)
        };
        let has_voted = master.vote.epoch > master.config_epoch;
        !has_voted && !master.replicas.is_empty() && master.replicas.values().all(has_followed)
    }

    /// Stops renewing the master's write lease after this sentinel has voted for a failover.
    pub(super) fn withhold_lease(&mut self, facts: &Facts, key: Key) {
        let master = self.masters.get_mut(&key).expect("master exists");
        // If this sentinel still reaches the master, withhold the write lease longer: with `lease yes`, the elected
        // leader first waits for the last lease granted by this sentinel to expire.
        let leader_waits = master.config.lease == LeaseMode::Yes && master.server.down_since.is_none();
        let grant_ms = if leader_waits { lease_with_drift_ms(master) } else { 0 };
        let until = facts.now.plus(grant_ms + ELECTION_MS + RECONFIRM_MS);
        master.grants.withheld = Some((endpoint(&master.server.address), until));
    }

    /// If this sentinel has voted in a leader election whose result is unknown, returns the time by which a new master
    /// should have been announced.
    pub(super) fn election_deadline(&self, master: &Master) -> Option<Millis> {
        let grants = &master.grants;
        let has_open_vote = master.vote.epoch > master.config_epoch && Sentinel::offers_lease(master) && grants.was_on;
        // After a restart the time of this sentinel's vote is unknown, because sentinel.conf stores only its epoch.
        // Measure the election timeout from the start of monitoring instead.
        let over = grants.withheld.map_or(grants.created_at.plus(ELECTION_MS), |(_, until)| until.plus(-RECONFIRM_MS));
        has_open_vote.then_some(over)
    }

    /// Returns true if the master's write lease has certainly expired, `waited` ms after the election of `epoch`. That
    /// is the case once a full lease duration has passed, or once too few sentinels still renew the lease. Another
    /// sentinel is known to have stopped renewing only if it sees the master down and has voted: without the vote it
    /// could resume at any moment. Only `lease yes` makes a failover wait.
    pub(super) fn is_lease_over(&self, master: &Master, epoch: u64, waited: i64) -> bool {
        let is_bound = |peer: &&Peer| {
            peer.sees_master_down && (peer.vote.epoch >= epoch || self.fails_at(FailPoint::TrustsNonVoters))
        };
        let missing = 1 + master.peers.values().filter(is_bound).count();
        let is_leased = master.config.lease == LeaseMode::Yes && master.grants.was_on;
        !is_leased || missing > master.peers.len().div_ceil(2) || waited > lease_with_drift_ms(master)
    }

    fn lease_offer(&self, master: &Master, to: &Server, stamp: i64) -> Renewal {
        let is_offered = master.offers_lease_to(to);
        let is_non_granting = |peer: &&Peer| peer.supports_leases == Some(false) && peer.down_since.is_none();
        // Replicas that are down are failover candidates too, because they can return and be promoted. A replica with
        // port 0 is no candidate: it is a backup client that used SYNC.
        let is_candidate = |replica: &&Replica| replica.server.info.priority != 0 && replica.server.address.port != 0;
        let is_omitted = |replica: &Replica| {
            let since = replica.server.down_since;
            master.is_retired(since) || self.fails_at(FailPoint::OmitsDownCandidates) && since.is_some()
        };
        // A peer whose hellos still arrive is running, even if this sentinel cannot connect to it.
        let is_counted = |peer: &&Peer| !master.is_retired(peer.down_since.map(|it| it.max(peer.hello_received_at)));
        let candidates = master.replicas.values().filter(is_candidate).filter(|replica| !is_omitted(replica));
        // With two counted sentinels, the master's own one could keep the lease while the other two elect a leader.
        let counted = (master.peers.values().filter(is_counted).count() + 1).max((master.peers.len() + 1).min(3));
        let quorum = if self.fails_at(FailPoint::GroupSizeIgnoresQuorum) { 0 } else { master.config.quorum as usize };
        Renewal {
            sentinel: self.id.clone(),
            ms: if is_offered { lease_ms(master) } else { 0 },
            stamp,
            // Report at least `quorum` sentinels, because after losing its configuration file this sentinel may not
            // have discovered the others yet.
            sentinels: counted.max(quorum),
            non_granting: master.peers.values().filter(is_non_granting).map(|peer| peer.id.clone()).collect(),
            replicas: candidates.map(|replica| self.candidate_name(master, replica)).collect(),
            is_auto: is_offered && master.config.lease == LeaseMode::Auto,
        }
    }

    fn candidate_name(&self, master: &Master, replica: &Replica) -> String {
        let (host, port) = self.announced_address(master, replica);
        format!("{host}:{port}")
    }

    /// Sends another sentinel a subcommand that only Redstart has, to detect whether it supports write leases.
    pub(super) fn probe_lease_support(&mut self, instance: InstanceId) {
        let Some(master) = self.masters.get(&instance.master()).filter(|_| matches!(instance, InstanceId::Peer(..)))
        else {
            return;
        };
        let request = [&b"SENTINEL"[..], b"DOCTOR", master.name.as_bytes()].map(<[u8]>::to_vec);
        self.send_request(instance, PendingRequest::LeaseProbe, request.into());
    }

    pub(super) fn on_lease_probe_reply(&mut self, instance: InstanceId, reply: Element<'_>) {
        let InstanceId::Peer(key, peer) = instance else { return };
        let supports_leases = match reply {
            Element::Bulk(_) => true,
            Element::Error(text) if text.to_ascii_lowercase().starts_with(b"err unknown") => false,
            _ => return,
        };
        let Some(it) = self.masters.get_mut(&key).and_then(|master| master.peers.get_mut(&peer)) else { return };
        // The diagnosis of a sentinel that holds elections mentions the directive if a server has it set.
        let mentions_directive = |text: &[u8]| memchr::memmem::find(text, b"min-replicas-to-ack").is_some();
        it.holds_elections = Some(matches!(reply, Element::Bulk(text) if mentions_directive(text)));
        let id = it.id.clone();
        let peers = self.masters.values_mut().flat_map(|master| master.peers.values_mut());
        peers.filter(|peer| peer.id == id).for_each(|peer| peer.supports_leases = Some(supports_leases));
    }

    /// Announces to a server that it is about to be promoted. After an automatic failover with `lease yes`, the server
    /// must wait for a write lease from a majority of the sentinels. Otherwise it accepts writes at once, as in Redis:
    /// SENTINEL FAILOVER must work without a majority, and the default must not delay a failover.
    pub(super) fn announce_promotion(&mut self, instance: InstanceId) {
        let master = &self.masters[&instance.master()];
        let Some(server) = self.server(instance).filter(|it| master.may_ask(it) && master.offers_lease_to(it)) else {
            return;
        };
        let is_forced = master.failover.as_ref().is_some_and(Failover::is_forced);
        let command = match is_forced || master.config.lease == LeaseMode::Auto {
            true if server.role == Role::Master => LeaseCommand::Off,
            false if self.fails_at(FailPoint::UnannouncedPromotion) => return,
            false if matches!(master.grants.reported, Reported::On | Reported::Nothing) => {
                LeaseCommand::Promote(self.lease_offer(master, server, 0))
            }
            _ => return,
        };
        self.send_request(instance, PendingRequest::Lease { is_granted: false }, command.to_request());
    }

    /// Notifies the master that this sentinel stops monitoring it.
    pub(super) fn send_lease_leave(&mut self, key: Key) {
        if let Some(master) = self.masters.get(&key).filter(|master| Sentinel::sends_lease_commands(master)) {
            let request = LeaseCommand::Leave(self.id.clone()).to_request();
            self.send_request(Sentinel::holder(master, key), PendingRequest::Ignored, request);
        }
    }

    pub(super) fn on_lease_reply(
        &mut self,
        facts: &Facts,
        instance: InstanceId,
        is_granted: bool,
        reply: &[Element<'_>],
    ) {
        let key = instance.master();
        let Some(from) = self.server(instance).map(|server| endpoint(&server.address)) else { return };
        let Some(master) = self.masters.get_mut(&key) else { return };
        let is_unsupported = matches!(reply, [Element::Error(text)] if is_permanent(text));
        let status = match reply {
            [Element::Array(3), Element::Int(stamp), Element::Bulk(state), Element::Bulk(list)] => {
                Some((*stamp, Status::decode(state, list)))
            }
            _ => None,
        };
        if Sentinel::holder(master, key) != instance {
            if let InstanceId::Replica(_, replica) = instance
                && let Some(replica) = master.replicas.get_mut(&replica)
            {
                replica.lacks_leases = is_unsupported;
                replica.restarted_as_master = status.is_some_and(|(_, status)| status.is_restarted);
            }
            return;
        }
        let grants = &mut master.grants;
        grants.awaits_reply = false;
        if is_unsupported {
            grants.record(facts.now, Reported::Unsupported);
        }
        let Some((stamp, status)) = status else {
            // The master is busy. Renew often, because its writes wait only briefly for a lease afterwards.
            grants.is_valid = false;
            return;
        };
        grants.timestamp = Some((from, stamp, facts.now));
        grants.is_valid = status.grantors.iter().any(|(id, is_valid)| *id == self.id && *is_valid);
        grants.is_held = status.is_held;
        if status.is_held {
            grants.held_at = Some(facts.now);
        }
        grants.record(facts.now, status.off.map_or(Reported::On, Reported::Off));
        // Granting a write lease needs a timestamp from the master. One has just arrived, so grant the lease now.
        if !is_granted && !grants.is_valid && self.may_grant(facts, &self.masters[&key], from) {
            self.renew_now(facts, key);
        }
    }

    /// Handles a server's INFO. Forgets the write lease granted to a replica, because a server drops its lease when it
    /// is demoted. Sends a master the lease command that had to wait for this INFO. A replaced master gets one each
    /// time, because it waits only briefly for a sentinel after it has loaded its data.
    pub(super) fn update_lease_from_info(&mut self, facts: &Facts, instance: InstanceId, role: Role) {
        let Some(from) = self.server(instance).map(|server| endpoint(&server.address)) else { return };
        let Some(master) = self.masters.get_mut(&instance.master()) else { return };
        if role == Role::Replica && master.grants.granted.is_some_and(|(holder, _)| holder == from) {
            master.grants.granted = Some((from, Millis(0)));
        }
        let is_due = master.grants.sent_at.is_none() || Sentinel::holder(master, instance.master()) != instance;
        if role == Role::Master && is_due && master.config.lease != LeaseMode::Yes {
            self.send_lease_command(facts, instance);
        }
    }

    /// Returns true if this server may still hold a write lease from this sentinel. The new master cannot get one until
    /// that lease is released or has expired.
    pub(super) fn awaits_release(&self, facts: &Facts, instance: InstanceId) -> bool {
        let Some(master) = self.masters.get(&instance.master()) else { return false };
        let from = self.server(instance).map(|server| endpoint(&server.address));
        let is_promised = |(holder, until): (Endpoint, Millis)| Some(holder) == from && facts.now < until;
        master.config.lease == LeaseMode::Yes
            && master.grants.granted.is_some_and(is_promised)
            && Sentinel::holder(master, instance.master()) != instance
    }

    /// Returns the value of the `lease` field of SENTINEL MASTER.
    pub(crate) fn lease_status(&self, master: &Master) -> String {
        if let Some(why) = master.lease_obstacle(Sentinel::holding_server(master)) {
            return format!("off: {why}");
        }
        match &master.grants.reported {
            Reported::Nothing => format!("off: {NO_REPLY}"),
            Reported::Unsupported => {
                "off: the master does not support leases, or 'auth-user' is not allowed to run FAILOVER".to_string()
            }
            Reported::Off(why) => format!("off: {why}"),
            Reported::On if master.awaits_lease() => "awaited: too few sentinels grant it".to_string(),
            Reported::On => "on".to_string(),
        }
    }

    fn log_lease_state(&mut self, facts: &Facts, key: Key) {
        let Some(master) = self.masters.get_mut(&key).filter(|master| Sentinel::offers_lease(master)) else { return };
        let is_awaited = master.awaits_lease();
        let grants = &mut master.grants;
        let is_new = grants.reported != Reported::Nothing && grants.reported != grants.logged && !is_awaited;
        if !is_new || facts.now.since(grants.reported_since) < LOG_DELAY_MS {
            return;
        }
        grants.logged = grants.reported.clone();
        let master = &self.masters[&key];
        let (name, state) = (&master.name, self.lease_status(master));
        let text = match state.strip_prefix("off: ") {
            Some(why) => {
                format!("Master '{name}' has no lease, so it could keep accepting writes after a failover: {why}")
            }
            None => {
                format!("Master '{name}' has a lease: it stops accepting writes as soon as it may have been replaced")
            }
        };
        let is_unexpected = state != "on" && master.config.lease == LeaseMode::Yes;
        self.log(if is_unexpected { Level::Warning } else { Level::Notice }, text);
    }
}

/// Returns false if an error reply to FAILOVER LEASE is temporary, and so does not mean that the server lacks lease
/// support.
fn is_permanent(error: &[u8]) -> bool {
    ![&b"LOADING"[..], b"BUSY", b"MASTERDOWN", b"NOAUTH"].iter().any(|start| error.starts_with(start))
}
