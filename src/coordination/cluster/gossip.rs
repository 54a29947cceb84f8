//! Bus links, ping scheduling and gossip.
//!
//! This module keeps a link to every node, pings each node in time, and builds and processes gossip sections. `failure`
//! handles timeouts, and `claims` handles slot ownership.
//!
//! Invariant: a node known only from gossip is sent PING, not MEET, and must reply with the gossiped id, because its
//! address may now belong to another cluster.
//!
//! Counterpart in C Redis: `clusterSendPing`, `clusterProcessGossipSection`, `clusterProcessPingExtensions`, the first
//! half of `clusterCron`.

use redstart_base::millis::Millis;
use redstart_base::slots::Slot;

use super::addresses::ClientAddress;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{Flags, Link, MYSELF, Node, Peer};
use super::wire::{Body, Gossip, LeaseHeader, Message, PingPayload, SlotMigration};

/// The interval between pings to a randomly sampled node.
const RANDOM_PING_MS: i64 = 1_000;
/// The number of nodes sampled for the random ping. The least recently pinged of them receives it.
const SAMPLE: usize = 5;
/// The minimum number of gossip entries in a ping, if there are that many nodes.
const GOSSIP_MIN: usize = 3;
/// How far in the future a gossiped PONG time may be and still be accepted, to allow for clock skew between nodes.
const MAX_CLOCK_SKEW_MS: i64 = 500;
/// The minimum handshake timeout.
const HANDSHAKE_MIN_MS: i64 = 1_000;
/// The interval at which a replica pings its master. If the PONG takes longer than `LATE_REPLY_MS`, the replica
/// notifies the voting nodes, which then ping the master at once. The node timeout on the voting nodes therefore starts
/// soon after the master has frozen.
const MASTER_PING_MS: i64 = 350;
const LATE_REPLY_MS: i64 = 150;
/// The longest interval between pings to the members of the voter configuration. It is short so that an unresponsive
/// voter is noticed and replaced quickly.
const VOTER_PING_MS: i64 = 500;

pub fn is_hostname(name: &[u8]) -> bool {
    name.len() < 256 && name.iter().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(b))
}

/// The state of periodic pinging.
#[derive(Default)]
pub(crate) struct PingState {
    last_random_ping: Option<Millis>,
    /// The send time of the last ping that this replica's master was late to answer and that this replica reported to
    /// the voting nodes.
    reported_ping: Option<Millis>,
}

impl Cluster {
    /// Builds a message with this node's header.
    pub(super) fn message(&mut self, facts: &Facts, body: Body) -> Box<Message> {
        let master = self.shard_master();
        let slots = self.owners.cached_slots_of(master);
        let (me, leader) = (self.nodes.me(), &self.nodes[master]);
        Box::new(Message {
            sender: me.id,
            current_epoch: self.current_epoch,
            config_epoch: leader.config_epoch,
            offset: self.advertised_offset(facts),
            slots,
            master: me.master.map(|_| leader.id),
            address: super::Address { host: self.settings.address.host, ..me.address },
            flags: me.flags,
            is_ok: self.state.is_ok,
            is_paused: self.manual_failover.is_paused(),
            is_forced: false,
            lease_header: Some(self.build_lease_header(facts)),
            body,
        })
    }

    pub(super) fn send(&mut self, facts: &Facts, to: To, body: Body) {
        if self.is_bus_suspended(facts) {
            return;
        }
        let mut message = self.message(facts, body);
        if let To::Peers(peers) = &to
            && let [peer] = peers[..]
        {
            self.omit_control_commands(facts, &mut message, Some(peer));
        }
        self.push_action(Action::Send(to, message));
    }

    pub(super) fn ping(&mut self, facts: &Facts, peer: Peer) {
        if self.is_bus_suspended(facts) {
            self.data.was_bus_suspended = true;
            return;
        }
        let payload = self.build_ping_payload(facts, Some(peer));
        let node = &mut self.nodes[peer];
        let is_meet = node.flags.has(Flags::MEET) || node.repeats_meet;
        debug_assert!(!(is_meet && node.has_expected_id), "a node that is known from gossip gets no MEET");
        // Keep the time of the oldest unanswered ping.
        node.ping_sent.get_or_insert(facts.now);
        node.pinged = Some(facts.now);
        let body = if is_meet { Body::Meet(payload) } else { Body::Ping(payload) };
        self.send(facts, To::Peers(vec![peer]), body);
    }

    /// Pings those replicas of this node that run Redstart, so that they receive this node's new state before other
    /// nodes do.
    pub(super) fn ping_replicas(&mut self, facts: &Facts) {
        for peer in self.linked_peers(|node| node.supports_extensions() && node.master == Some(MYSELF)) {
            self.ping(facts, peer);
        }
    }

    pub(super) fn send_pong(&mut self, facts: &Facts, link: u64, sender: Option<Peer>, header: Option<LeaseHeader>) {
        if self.is_bus_suspended(facts) {
            return self.defer_pong(link, sender.map(|peer| self.nodes[peer].id), header);
        }
        let (timeout_ms, has_voter_config) = (self.election_ms(), self.has_voter_config());
        if let Some(sender) = sender.and_then(|peer| self.nodes.get_mut(peer)) {
            // Do not answer a master that this node has just voted to replace. The candidate may have won by now, and a
            // PONG would let the old master keep accepting writes.
            if !has_voter_config
                && sender.owns_slots()
                && sender.failover_vote.is_some_and(|(at, _)| facts.now.since(at) <= timeout_ms)
            {
                return;
            }
            sender.answered_at = Some(facts.now);
        }
        let payload = self.build_ping_payload(facts, sender);
        let mut message = self.message(facts, Body::Pong(payload));
        message.current_epoch = self.epoch_for_pong(sender);
        message.lease_header = header.or(message.lease_header);
        self.omit_control_commands(facts, &mut message, sender);
        self.push_action(Action::Send(To::Incoming(link), message));
    }

    /// Sends an unsolicited PONG with this node's current state to the connected peers that match `filter`.
    pub(super) fn broadcast_pong(&mut self, facts: &Facts, filter: impl Fn(&Node) -> bool) {
        let payload = self.build_ping_payload(facts, None);
        let peers = self.linked_peers(filter);
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::Pong(payload));
        }
    }

    pub(super) fn linked_peers(&self, filter: impl Fn(&Node) -> bool) -> Vec<Peer> {
        let reached = |node: &Node| matches!(node.link, Link::Up { .. }) && !node.is_in_handshake();
        self.nodes.iter().filter(|(_, node)| reached(node) && filter(node)).map(|(peer, _)| peer).collect()
    }

    /// Builds the body of a PING, PONG or MEET. The gossip covers a random sample of nodes and all failing nodes.
    fn build_ping_payload(&mut self, facts: &Facts, to: Option<Peer>) -> PingPayload {
        let wanted = (self.nodes.len() / 10).max(GOSSIP_MIN);
        let is_included = |peer: Peer, node: &Node| {
            let is_useful = !node.flags.has(Flags::NO_ADDRESS) || node.is_failing();
            peer != MYSELF && Some(peer) != to && !node.is_in_handshake() && is_useful
        };
        let (mut failing, mut others) = (Vec::new(), Vec::with_capacity(self.nodes.len()));
        for (peer, node) in self.nodes.iter().filter(|(peer, node)| is_included(*peer, node)) {
            let is_late_master = self.nodes.me().master == Some(peer) && self.late_master_ping(facts).is_some();
            if node.is_failing() || is_late_master { failing.push(peer) } else { others.push(peer) }
        }
        let count = wanted.min(others.len());
        for at in 0..count {
            let other = at + self.rng.index(others.len() - at);
            others.swap(at, other);
        }
        let selected = others.into_iter().take(count).chain(failing);
        // The wire format uses Unix time in seconds.
        let seconds = |time: Option<Millis>| time.map_or(0, |at| facts.wall.plus(at.since(facts.now)).secs() as u32);
        let gossip = selected.map(|peer| {
            let node = &self.nodes[peer];
            let (ping_sent, pong_received) = (seconds(node.ping_sent), seconds(node.pong_received));
            Gossip { node: node.id, ping_sent, pong_received, address: node.address, flags: node.flags }
        });
        let gossip = gossip.collect();
        let me = self.nodes.me();
        let named = |name: &Vec<u8>| (!name.is_empty()).then(|| name.clone());
        // Send the extensions of Redis 7.2 only to nodes that support them, because Redis 7.0 logs a line for every
        // unknown extension.
        let supports_7_2 = to.is_some_and(|to| self.nodes[to].supports_7_2_extensions());
        let reads_client_address =
            to.is_some_and(|to| self.nodes[to].supports_extensions() || self.nodes[to].is_valkey);
        PingPayload {
            gossip,
            client_address: if reads_client_address { me.client_address } else { ClientAddress::default() },
            hostname: named(&me.hostname),
            human_name: named(&me.human_name),
            shard: me.shard.filter(|_| supports_7_2),
            forgotten: if supports_7_2 { self.nodes.forgotten(facts.now) } else { Vec::new() },
            migrations: to.and_then(|to| self.migrations_for(to)),
        }
    }

    /// Returns the open slot migrations if `to` is a Redstart replica of this node. The replica must continue them
    /// after a failover.
    fn migrations_for(&self, to: Peer) -> Option<Vec<SlotMigration>> {
        let replica = &self.nodes[to];
        if !replica.supports_extensions() || replica.master != Some(MYSELF) {
            return None;
        }
        // A restarted master derives its open slots from files that may be outdated, and this replica may replace it.
        if self.may_have_old_data() && replica.lease_header.is_some_and(|header| header.has_synced) {
            return None;
        }
        let named = |is_migrating: bool| {
            move |(slot, other): (&Slot, &Peer)| SlotMigration {
                slot: *slot,
                is_migrating,
                other: self.nodes[*other].id,
            }
        };
        let (migrating, importing) =
            (self.owners.migrating.iter().map(named(true)), self.owners.importing.iter().map(named(false)));
        Some(migrating.chain(importing).collect())
    }

    /// Replaces this replica's open slot migrations with those that its master has sent.
    fn learn_migrations(&mut self, moves: &[SlotMigration]) {
        let known = moves.iter().filter_map(|migration| Some((migration, self.nodes.find(migration.other)?)));
        let (outgoing, incoming): (Vec<_>, Vec<_>) = known.partition(|(migration, _)| migration.is_migrating);
        let migrating = outgoing.into_iter().map(|(migration, other)| (migration.slot, other)).collect();
        let importing = incoming.into_iter().map(|(migration, other)| (migration.slot, other)).collect();
        if (&self.owners.migrating, &self.owners.importing) != (&migrating, &importing) {
            (self.owners.migrating, self.owners.importing) = (migrating, importing);
            self.owners.bump_version();
        }
    }

    /// Connects to a node's recorded address, or to the host name given in CLUSTER MEET.
    pub(super) fn connect(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.link = Link::Connecting;
        node.is_by_name = node.is_in_handshake() && node.address.host.is_empty();
        if node.is_by_name {
            return self.push_action(Action::ConnectByName(peer));
        }
        let address = node.address;
        self.push_action(Action::Connect(peer, address));
    }

    pub(super) fn reconnect(&mut self, peer: Peer) {
        self.push_action(Action::Disconnect(peer));
        if self.nodes[peer].flags.has(Flags::NO_ADDRESS) {
            self.nodes[peer].link = Link::Down;
        } else {
            self.connect(peer);
        }
    }

    /// Handles the result of a connection attempt, or the loss of an outgoing link.
    pub fn on_link(&mut self, facts: &Facts, peer: Peer, is_up: bool) {
        let Some(node) = self.nodes.get_mut(peer) else { return };
        node.refuses_connections = false;
        if is_up {
            node.link = Link::Up { since: facts.now, created: facts.wall };
            // A new connection does not prove that the node is alive, so this keeps the time of an earlier unanswered
            // ping.
            self.ping(facts, peer);
        } else {
            node.link = Link::Down;
            node.ping_sent.get_or_insert(facts.now);
            self.on_link_lost_during_failover(facts, peer);
        }
    }

    /// Records that the failure just reported to `on_link` was a refused connection.
    pub fn on_connection_refused(&mut self, peer: Peer) {
        self.nodes.get_mut(peer).into_iter().for_each(|node| node.refuses_connections = true);
    }

    pub(super) fn maintain_links(&mut self, facts: &Facts) {
        // A node without an address cannot be pinged, and times out like one that does not answer.
        for (_, node) in
            self.nodes.iter_mut().filter(|(peer, node)| *peer != MYSELF && node.flags.has(Flags::NO_ADDRESS))
        {
            node.ping_sent.get_or_insert(facts.now);
        }
        let timeout_ms = self.settings.node_timeout / 2;
        let mut down = Vec::new();
        let is_connectable = |node: &Node| !node.flags.has(Flags::NO_ADDRESS) || Cluster::is_linked(node);
        for (peer, node) in self.nodes.iter().filter(|(peer, node)| *peer != MYSELF && is_connectable(node)) {
            let is_stuck = |since: Millis| {
                let is_old = |at: Millis| facts.now.since(at) > timeout_ms;
                facts.now.since(since) > self.settings.node_timeout
                    && node.ping_sent.is_some_and(is_old)
                    // A master that still sends data may have withheld its PONG on purpose, so ping it again. Use a new
                    // connection, so that its PONG cannot be the answer to an older ping. A firewall may also have
                    // dropped only the outgoing connection, which carries votes and lease requests.
                    && (self.needs_working_link(facts, node) || node.data_received.is_none_or(is_old))
            };
            match node.link {
                Link::Down => down.push((peer, false)),
                Link::Up { since, .. } if is_stuck(since) => down.push((peer, true)),
                _ => {}
            }
        }
        for (peer, was_up) in down {
            // A frozen node never completes a TLS handshake, so its timeout starts with the connection attempt.
            self.nodes[peer].ping_sent.get_or_insert(facts.now);
            if was_up { self.reconnect(peer) } else { self.connect(peer) }
        }
    }

    /// Returns true if the node may vote in the cluster's or its group's elections, is a replica that may stand in one, or
    /// counts as failing until it answers a ping. Links to other nodes are kept while those send data, because a new
    /// link would lose queued Pub/Sub messages.
    fn needs_working_link(&self, facts: &Facts, node: &Node) -> bool {
        let has_failing_master = node.master.and_then(|master| self.nodes.get(master)).is_some_and(Node::is_failing);
        let has_asked = node.failover_requested_at.is_some_and(|at| facts.now.since(at) <= self.settings.node_timeout);
        let is_candidate = has_failing_master || has_asked;
        let may_vote = node.owns_slots() || self.voters.config.has(node.id) || self.needs_link_to_spare_voter(node);
        may_vote || is_candidate || node.has_ack_group() || node.is_failing()
    }

    /// With fewer than three masters, each node may have to replace a tie-breaker. If Pub/Sub messages may have delayed
    /// its ping, it needs a new link only after a voter has failed.
    fn needs_link_to_spare_voter(&self, node: &Node) -> bool {
        let uses_tie_breakers = self.has_voter_config() || self.nodes.slot_owners().nth(2).is_none();
        let may_have_backlog = node.published.is_some() && node.published >= node.acked_ping_sent;
        // The voter configuration ends if no node can replace a failed voter.
        let may_have_voted = |other: &Node| !self.has_voter_config() || self.voters.config.has(other.id);
        let lacks_voter = || self.nodes.iter().any(|(_, other)| other.is_failing() && may_have_voted(other));
        uses_tie_breakers && (!may_have_backlog || lacks_voter())
    }

    /// Pings one randomly sampled node per second, and every node whose ping is due.
    pub(super) fn send_periodic_pings(&mut self, facts: &Facts) {
        let age = |node: &Node| node.pinged.map_or(i64::MAX, |at| facts.now.since(at));
        let is_free = |node: &Node| matches!(node.link, Link::Up { .. }) && node.ping_sent.is_none();
        if self.ping_state.last_random_ping.is_none_or(|last| facts.now.since(last) >= RANDOM_PING_MS) {
            self.ping_state.last_random_ping = Some(facts.now);
            let free: Vec<Peer> = self.nodes.iter().filter(|(_, node)| is_free(node)).map(|(peer, _)| peer).collect();
            let sample = (0..SAMPLE.min(free.len())).map(|_| free[self.rng.index(free.len())]).collect::<Vec<_>>();
            if let Some(peer) = sample.into_iter().max_by_key(|peer| age(&self.nodes[*peer])) {
                self.ping(facts, peer);
            }
        }
        // Renewing the write lease needs direct PONGs from a majority of the voting nodes. For other nodes, a recent
        // PONG time from gossip is enough.
        let limit = self.settings.node_timeout / if self.has_voter_config() { 4 } else { 2 };
        let limit = self.settings.ping_interval.map_or(limit, |interval| interval.min(limit));
        let voter_limit = if self.is_lease_short(facts) { 0 } else { VOTER_PING_MS };
        let pong_age = |node: &Node| node.pong_received.map_or(i64::MAX, |at| facts.now.since(at));
        // Gossip does not carry a replica's master, so ping a replica whose master is unknown.
        let is_unclear = |node: &Node| !node.is_master() && node.master.is_none();
        let (config, own_master) = (&self.voters.config, self.nodes.me().master.map(|master| self.nodes[master].id));
        let is_due = |node: &Node| {
            age(node) > limit
                && (node.owns_slots() || config.has(node.id) || pong_age(node) > limit || is_unclear(node))
                || age(node) > voter_limit && config.has(node.id)
                || age(node) > MASTER_PING_MS && own_master == Some(node.id)
                || age(node) > 0 && (self.awaits_renewal_by(node) || self.awaits_outcome_of(node.id))
        };
        let failover_replica = self.manual_failover.target_replica();
        // A node that cannot write nodes.conf drops pings. If it is a replica, `maintain_links` may keep its link.
        let is_lost = |node: &Node| {
            Cluster::is_linked(node) && node.ping_sent.is_some() && age(node) > self.settings.node_timeout
        };
        let due = self.nodes.iter().filter(|(peer, node)| {
            *peer != MYSELF && (is_free(node) && is_due(node) || is_lost(node) || failover_replica == Some(*peer))
        });
        for peer in due.map(|(peer, _)| peer).collect::<Vec<_>>() {
            self.ping(facts, peer);
        }
    }

    /// If this replica's master is late in answering a ping, returns the send time of that ping.
    fn late_master_ping(&self, facts: &Facts) -> Option<Millis> {
        let master = &self.nodes[self.nodes.me().master?];
        master.ping_sent.filter(|at| facts.now.since(*at) > LATE_REPLY_MS + master.round_trip)
    }

    pub(super) fn report_late_master(&mut self, facts: &Facts) {
        let late = self.late_master_ping(facts);
        if late.is_some() && std::mem::replace(&mut self.ping_state.reported_ping, late) != late {
            // The master's other replicas receive this message too, because they compute their election rank from the
            // replication offset in it.
            let master = self.nodes.me().master;
            self.broadcast_pong(facts, |node| node.owns_slots() && node.supports_extensions() || node.master == master);
        }
    }

    pub(super) fn expire_handshakes(&mut self, facts: &Facts) {
        let timeout_ms = self.settings.node_timeout.max(HANDSHAKE_MIN_MS);
        let is_over = |node: &Node| node.is_in_handshake() && facts.now.since(node.created) > timeout_ms;
        let over: Vec<Peer> = self.nodes.iter().filter(|(_, node)| is_over(node)).map(|(peer, _)| peer).collect();
        for peer in over {
            let (address, is_met) = (self.nodes[peer].address, self.nodes[peer].flags.has(Flags::MEET));
            if is_met {
                let name = String::from_utf8_lossy(&self.nodes[peer].hostname);
                let host = if name.is_empty() { address.host.as_str() } else { &name };
                let text = format!("CLUSTER MEET timed out: no reply from the bus port {host}:{}.", address.bus_port);
                self.log(Level::Warning, text);
            }
            self.drop_node(peer);
        }
    }

    pub(super) fn process_ping_extensions(&mut self, facts: &Facts, sender: Peer, payload: &PingPayload) {
        let node = &mut self.nodes[sender];
        // Validate the host name, because it is written to nodes.conf.
        let hostname = payload.hostname.clone().filter(|name| is_hostname(name));
        let human_name = payload.human_name.clone();
        let names = (hostname.unwrap_or_default(), human_name.unwrap_or_default());
        let shard = payload.shard.or(node.shard);
        if (&node.hostname, &node.human_name, node.shard) != (&names.0, &names.1, shard) {
            (node.hostname, node.human_name) = names;
            node.shard = shard;
            self.save_later();
        }
        // A replica inherits its master's shard id.
        if self.nodes.me().master == Some(sender) {
            let me = self.nodes.me_mut();
            me.shard = shard.or(me.shard);
            if let Some(moves) = &payload.migrations {
                self.learn_migrations(moves);
            }
        }
        for (id, seconds) in &payload.forgotten {
            let until = facts.now.plus(i64::try_from(*seconds).unwrap_or(i64::MAX / 1000).saturating_mul(1000));
            let stays = |peer: Peer| [MYSELF, sender].contains(&peer) || self.nodes.me().master == Some(peer);
            let target =
                self.nodes.find(*id).filter(|peer| !stays(*peer) && !self.nodes.has_applied_forget(*id, until));
            if let Some(peer) = target {
                let (gone, by) = (self.nodes[peer].display_name(), self.nodes[sender].display_name());
                self.log(Level::Notice, format!("Forgetting node {gone}, as requested by node {by}."));
                self.nodes.forget(*id, until);
                self.drop_node(peer);
                self.on_forgotten(facts, *id);
            }
        }
    }

    pub(super) fn learn_gossip(&mut self, facts: &Facts, sender: Peer, payload: &PingPayload) {
        for entry in &payload.gossip {
            let Some(peer) = self.nodes.find(entry.node) else {
                let is_good = !entry.flags.has(Flags::NO_ADDRESS.or(Flags::HANDSHAKE));
                if is_good && !self.nodes.is_forgotten(entry.node, facts.now) {
                    self.start_handshake(facts, entry.address, Some(entry.node));
                }
                continue;
            };
            if peer == MYSELF || self.nodes[peer].is_in_handshake() {
                continue;
            }
            self.update_failure_report(facts, sender, peer, entry.flags.has(Flags::FAIL.or(Flags::PFAIL)));
            let is_idle = Cluster::is_linked(&self.nodes[peer]) && self.nodes[peer].ping_sent.is_none();
            if entry.ping_sent != 0 && self.nodes[sender].master == Some(peer) && is_idle {
                self.ping(facts, peer);
            }
            let node = &mut self.nodes[peer];
            let is_reported_healthy = !entry.flags.has(Flags::FAIL.or(Flags::PFAIL).or(Flags::NO_ADDRESS));
            if !node.is_failing() && node.ping_sent.is_none() && node.reports.is_empty() {
                let at = facts.now.plus(Millis(i64::from(entry.pong_received) * 1000).since(facts.wall));
                if at <= facts.now.plus(MAX_CLOCK_SKEW_MS) && node.pong_received.is_some_and(|known| at > known) {
                    node.pong_received = Some(at.min(facts.now));
                }
            }
            let is_lost = node.is_failing() && node.ping_sent.is_some() || node.flags.has(Flags::NO_ADDRESS);
            if is_lost && is_reported_healthy && entry.address != node.address && !entry.address.host.is_empty() {
                // The node does not respond at its recorded address, so adopt the address at which the gossip sender
                // reaches it.
                self.set_address(peer, entry.address);
            }
        }
    }
}
