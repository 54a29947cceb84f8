//! Failure detection: subjectively down (SDOWN) for this sentinel, and objectively down (ODOWN) for a quorum.
//!
//! Tracks PING replies and asks the other sentinels whether they consider the master down.
//!
//! Counterpart in C Redis: `sentinelCheckSubjectivelyDown`, `sentinelCheckObjectivelyDown`,
//! `sentinelAskMasterStateToOtherSentinels`.

use ::core::net::IpAddr;

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::core::{Facts, Level, Purpose, Sentinel};
use super::fail_point::FailPoint;
use super::instance::{InstanceId, Key, Role};
use super::instance_link::{PendingRequest, Rejection};
use crate::repl::restart::PING_REFUSAL;

/// How many times per `ask_period` this sentinel sends IS-MASTER-DOWN-BY-ADDR to a peer. The rate applies while the
/// peer has not yet reported the master as down, or has not voted.
const URGENT_ASKS_PER_PERIOD: i64 = 10;

impl Sentinel {
    pub(super) fn on_pong(&mut self, facts: &Facts, instance: InstanceId, reply: Element<'_>) {
        let Some(link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get_mut(&key)) else {
            return;
        };
        link.answered_at = facts.now;
        let (Element::Status(text) | Element::Error(text)) = reply else { return };
        link.rejection = match () {
            () if text.starts_with(b"NOAUTH") => Some(Rejection::Password),
            () if text.starts_with(b"NOPERM") => Some(Rejection::Permission),
            () => None,
        };
        link.behind_since = link.behind_since.or(Some(facts.now)).filter(|_| text == PING_REFUSAL.as_bytes());
        let is_valid = [&b"PONG"[..], b"LOADING", b"MASTERDOWN"].iter().any(|start| text.starts_with(start));
        if is_valid {
            (link.available_at, link.ping_since) = (facts.now, None);
        }
        if let (InstanceId::Master(key), true) = (instance, text.starts_with(b"PONG"))
            && let Some(master) = self.masters.get_mut(&key)
        {
            master.rebooted_at = None;
        }
        let Some(server) = self.server_mut(instance) else { return };
        // The server may be stuck in an endless script. Send SCRIPT KILL once, after the server is flagged as down.
        if text.starts_with(b"BUSY") && server.down_since.is_some() && !server.is_script_killed {
            server.is_script_killed = true;
            self.send_request(instance, PendingRequest::Ignored, vec![b"SCRIPT".to_vec(), b"KILL".to_vec()]);
        }
    }

    /// Returns how long an instance has been unresponsive, in milliseconds.
    pub(super) fn unresponsive_ms(&self, facts: &Facts, instance: InstanceId) -> i64 {
        let Some(link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get(&key)) else {
            return 0;
        };
        match link.ping_since {
            Some(since) => facts.now.since(since),
            None if !link.is_up() => facts.now.since(link.available_at),
            None => 0,
        }
    }

    pub(super) fn check_down(&mut self, facts: &Facts, instance: InstanceId) {
        let Some(master) = self.masters.get(&instance.master()) else { return };
        let down_after = master.config.down_after;
        let mut is_down = self.unresponsive_ms(facts, instance) > down_after;
        // Clients must not read from a server of another group, and a failover must not wait for it.
        is_down |=
            self.server(instance).is_some_and(|server| server.advice.is_some() && master.has_foreign_data(server));
        if let InstanceId::Master(_) = instance {
            let server = &master.server;
            let wait = down_after + self.times.info_period * 2;
            is_down |= server.role == Role::Replica && facts.now.since(server.role_since) > wait;
            is_down |= self.is_behind_replica(facts, master) && !self.fails_at(FailPoint::RestoresStaleMaster);
            is_down |= master.awaits_election();
            is_down |= self.is_ready_for_replacement(instance.master());
            is_down |= self.has_unannounced_successor(facts, master);
            let is_over = |at: Millis| facts.now.since(at) > master.config.reboot_down_after;
            is_down |= master.rebooted_at.is_some_and(is_over);
        }
        self.close_idle_links(facts, instance, down_after);
        let Some(since) = self.down_since_mut(instance) else { return };
        if is_down && since.is_none() {
            *since = Some(facts.now);
            self.emit(Level::Warning, "+sdown", instance, "");
        } else if !is_down && since.take().is_some() {
            if let Some(server) = self.server_mut(instance) {
                server.is_script_killed = false;
            }
            self.emit(Level::Warning, "-sdown", instance, "");
        }
    }

    /// Returns true if a master serves nothing until it is replaced, so that waiting would only prolong the outage. A
    /// silent replica may have the newest data, and gets the usual time to answer.
    fn is_ready_for_replacement(&self, key: Key) -> bool {
        let link = |instance| self.instance_link_of(instance).and_then(|link| self.instance_links.get(&link));
        let Some(since) = link(InstanceId::Master(key)).and_then(|link| link.behind_since) else { return false };
        self.masters[&key].replicas.iter().all(|(id, replica)| {
            replica.server.down_since.is_some()
                || link(InstanceId::Replica(key, *id)).is_some_and(|link| link.available_at > since)
        })
    }

    fn down_since_mut(&mut self, instance: InstanceId) -> Option<&mut Option<Millis>> {
        let master = self.masters.get_mut(&instance.master())?;
        Some(match instance {
            InstanceId::Master(_) => &mut master.server.down_since,
            InstanceId::Replica(_, key) => &mut master.replicas.get_mut(&key)?.server.down_since,
            InstanceId::Peer(_, key) => &mut master.peers.get_mut(&key)?.down_since,
        })
    }

    /// Closes idle connections so that they are reopened. They may be half-open, for example after the remote host has
    /// restarted.
    fn close_idle_links(&mut self, facts: &Facts, instance: InstanceId, down_after: i64) {
        let Some(key) = self.instance_link_of(instance) else { return };
        let (link, times) = (&self.instance_links[&key], &self.times);
        let silence = facts.now.since(link.answered_at);
        let age = |conn: &Option<super::instance_link::Conn>| {
            conn.as_ref().filter(|conn| conn.local.is_some()).map_or(0, |conn| facts.now.since(conn.since))
        };
        // Reconnect quickly at first, then back off, so as not to fill the listen backlog of a suspended server.
        let min_age = (silence / 2).clamp(2 * times.ping_period, times.min_link_reconnect_period);
        let is_waiting = link.ping_since.is_some_and(|since| facts.now.since(since) > down_after / 2);
        let is_commands_idle = is_waiting && silence > down_after / 2 && age(&link.commands) > min_age;
        let is_pubsub_idle = age(&link.pubsub) > times.min_link_reconnect_period
            && facts.now.since(link.pubsub_active_at) > times.publish_period * 3;
        // A new command connection would repeat a promotion that may only be slow. The Pub/Sub connection then finds out
        // whether the server is reachable, and whether it is still blocked.
        let is_pubsub_served = link.pubsub.as_ref().is_some_and(|conn| conn.has_replied)
            && link.pubsub_active_at.since(link.answered_at) > down_after / 2;
        let may_be_promoting = link.awaits_promotion() && !is_pubsub_served;
        let probes_pubsub = is_commands_idle && may_be_promoting && age(&link.pubsub) > min_age;
        if is_commands_idle && !may_be_promoting {
            self.close(key, Purpose::Commands);
        }
        if is_pubsub_idle || probes_pubsub {
            self.close(key, Purpose::PubSub);
        }
    }

    pub(super) fn check_odown(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let agreed = 1 + master.peers.values().filter(|peer| peer.sees_master_down).count();
        let is_down = master.server.down_since.is_some() && agreed >= master.config.quorum as usize;
        let (quorum, instance) = (master.config.quorum, InstanceId::Master(key));
        if is_down == master.odown_since.is_some() {
            return;
        }
        let master = self.masters.get_mut(&key).expect("master exists");
        master.odown_since = is_down.then_some(facts.now);
        // Reset the failover backoff: failed attempts in an earlier outage must not delay the next failover.
        master.failures = 0;
        match is_down {
            true => self.emit(Level::Warning, "+odown", instance, &format!(" #quorum {agreed}/{quorum}")),
            false => self.emit(Level::Warning, "-odown", instance, ""),
        }
    }

    /// Asks the other sentinels whether the master is down, and requests their votes while this sentinel is a
    /// candidate.
    pub(super) fn ask_peers(&mut self, facts: &Facts, key: Key) {
        let ask_period = self.times.ask_period;
        let master = self.masters.get_mut(&key).expect("master exists");
        let candidate = master.candidacy_epoch();
        let is_down = master.server.down_since.is_some();
        let mut due = Vec::new();
        for (peer, it) in &mut master.peers {
            let is_over = |at: Option<Millis>, ms: i64| at.is_none_or(|at| facts.now.since(at) >= ms);
            if is_over(it.answered_at, ask_period * 5) {
                (it.sees_master_down, it.vote.leader) = (false, None);
            }
            let is_undecided = match candidate {
                Some(epoch) => it.vote.epoch != epoch || it.vote.leader.is_none(),
                None => !it.sees_master_down,
            };
            let period = if is_undecided { ask_period / URGENT_ASKS_PER_PERIOD } else { ask_period };
            if (is_down || candidate.is_some()) && is_over(it.asked_at, period) {
                due.push(*peer);
            }
        }
        let address = master.server.address.clone();
        let epoch = candidate.unwrap_or(self.current_epoch);
        let id = if candidate.is_some() { self.id.clone() } else { "*".to_string() };
        for peer in due {
            let instance = InstanceId::Peer(key, peer);
            let args = [
                "SENTINEL",
                "is-master-down-by-addr",
                &self.display_host(&address),
                &address.port.to_string(),
                &epoch.to_string(),
                &id,
            ];
            let request = args.iter().map(|word| word.as_bytes().to_vec()).collect();
            let pending = PendingRequest::IsDown { ip: address.ip, port: address.port };
            if !self.is_overloaded(instance) && self.send_request(instance, pending, request) {
                let master = self.masters.get_mut(&key).expect("master exists");
                master.peers.get_mut(&peer).expect("peer exists").asked_at = Some(facts.now);
            }
        }
    }

    /// Handles a peer's reply to SENTINEL IS-MASTER-DOWN-BY-ADDR: whether it considers the master down, and its vote.
    pub(super) fn on_is_master_down_reply(
        &mut self,
        facts: &Facts,
        instance: InstanceId,
        master_address: (IpAddr, u16),
        reply: &[Element<'_>],
    ) {
        let (
            InstanceId::Peer(key, peer),
            [Element::Array(3), Element::Int(is_down), Element::Bulk(leader), Element::Int(epoch)],
        ) = (instance, reply)
        else {
            return;
        };
        let Some(master) = self.masters.get_mut(&key) else { return };
        // The monitored master's address may have changed since the request was sent.
        let is_current = (master.server.address.ip, master.server.address.port) == master_address;
        let Some(it) = master.peers.get_mut(&peer).filter(|_| is_current) else { return };
        it.answered_at = Some(facts.now);
        it.sees_master_down = *is_down == 1;
        if *leader != b"*" {
            let (leader, epoch) = (String::from_utf8_lossy(leader).into_owned(), (*epoch).max(0) as u64);
            let text = (it.vote.epoch != epoch).then(|| format!("{} voted for {leader} {epoch}", it.id));
            (it.vote.leader, it.vote.epoch) = (Some(leader), epoch);
            if let Some(text) = text {
                self.log(Level::Warning, text);
            }
        }
        self.evaluate_master(facts, key);
    }
}
