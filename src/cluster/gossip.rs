//! Links and pings: who is asked when, what is told of others, what is learnt from it.
//!
//! *Duty:* a connection to each node, a ping to each in time, the gossip in both directions.
//! *Does not know:* what silence means (`failure`), whose slots are whose (`claims`).
//! *Invariants:* a node that only gossip knows has to answer under the name that gossip gave, and is greeted with a ping:
//! its address may belong to another cluster by now. *Counterpart in C Redis:* `clusterSendPing`,
//! `clusterProcessGossipSection`, `clusterProcessPingExtensions`, the first half of `clusterCron`.

use super::addresses::ClientAddress;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{Flags, Link, MYSELF, Node, Peer};
use super::slots::Slot;
use super::wire::{Body, Gossip, Greeting, Message, Move, Stamp};
use crate::base::millis::Millis;

/// Between two pings to some node that has not been asked for long.
const ROUND_MS: i64 = 1_000;
/// From how many nodes that one is chosen.
const SAMPLE: usize = 5;
/// Of how many nodes a ping tells at least, where there are so many.
const GOSSIP_MIN: usize = 3;
/// A clock of others may go ahead by so much.
const CLOCKS_DIFFER_MS: i64 = 500;
/// The least time that a handshake may take.
const HANDSHAKE_MIN_MS: i64 = 1_000;
/// A replica pings its master often and reports a late reply. The voters then ping the master at once, so the node timeout
/// starts to run soon after the master has frozen.
const MASTER_PING_MS: i64 = 350;
const LATE_REPLY_MS: i64 = 150;
/// The longest interval between pings to the members of a voter set, which is changed when one of them stops responding.
const VOTER_PING_MS: i64 = 500;

pub fn is_hostname(name: &[u8]) -> bool {
    name.len() < 256 && name.iter().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(b))
}

/// What is done in turns.
#[derive(Default)]
pub struct Rounds {
    last: Option<Millis>,
    /// The send time of the unanswered ping to the master that has been reported.
    reported_ping: Option<Millis>,
}

impl Cluster {
    /// A message of this node.
    pub(super) fn message(&mut self, facts: &Facts, body: Body) -> Box<Message> {
        let master = self.shard_master();
        let slots = self.owners.claim_of(master);
        let (me, leader) = (self.nodes.me(), &self.nodes[master]);
        Box::new(Message {
            sender: me.id,
            current_epoch: self.current_epoch,
            config_epoch: leader.config_epoch,
            offset: self.told_offset(facts),
            slots,
            master: me.master.map(|_| leader.id),
            address: super::Address { host: self.settings.address.host, ..me.address },
            flags: me.flags,
            is_ok: self.state.is_ok,
            is_paused: self.handover.is_paused(),
            is_forced: false,
            stamp: Some(self.stamp(facts)),
            body,
        })
    }

    pub(super) fn send(&mut self, facts: &Facts, to: To, body: Body) {
        if self.is_mute(facts) {
            return;
        }
        let mut message = self.message(facts, body);
        self.hide_tls_port(&mut message, &to, None);
        self.act(Action::Send(to, message));
    }

    pub(super) fn ping(&mut self, facts: &Facts, peer: Peer) {
        if self.is_mute(facts) {
            self.data.was_mute = true;
            return;
        }
        let greeting = self.greeting(facts, Some(peer));
        let node = &mut self.nodes[peer];
        let is_meet = node.flags.has(Flags::MEET) || node.meet_until.is_some_and(|until| facts.now < until);
        // The oldest that is not answered counts.
        node.ping_sent.get_or_insert(facts.now);
        node.pinged = Some(facts.now);
        let body = if is_meet { Body::Meet(greeting) } else { Body::Ping(greeting) };
        self.send(facts, To::Peers(vec![peer]), body);
    }

    /// The replicas know what this node does before anybody else does.
    pub(super) fn tell_replicas(&mut self, facts: &Facts) {
        for peer in self.linked(|node| node.is_kin() && node.master == Some(MYSELF)) {
            self.ping(facts, peer);
        }
    }

    pub(super) fn answer(&mut self, facts: &Facts, link: u64, sender: Option<Peer>, stamp: Option<Stamp>) {
        if self.is_mute(facts) {
            return self.answer_later(link, sender.map(|peer| self.nodes[peer].id));
        }
        let (patience, has_list) = (self.election_ms(), self.has_list());
        if let Some(sender) = sender.and_then(|peer| self.nodes.get_mut(peer)) {
            // Its successor may have all votes by now. With this answer it would write on beside him.
            if !has_list && sender.is_voter() && sender.given_up.is_some_and(|(at, _)| facts.now.since(at) <= patience)
            {
                return;
            }
            sender.answered_at = Some(facts.now);
        }
        let greeting = self.greeting(facts, sender);
        let mut message = self.message(facts, Body::Pong(greeting));
        message.stamp = stamp.or(message.stamp);
        self.hide_tls_port(&mut message, &To::Incoming(link), sender);
        self.act(Action::Send(To::Incoming(link), message));
    }

    /// Tells everybody, or one's own shard only, how things stand now.
    pub(super) fn tell(&mut self, facts: &Facts, is_told: impl Fn(&Node) -> bool) {
        let greeting = self.greeting(facts, None);
        let peers = self.linked(is_told);
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::Pong(greeting));
        }
    }

    pub(super) fn linked(&self, is_meant: impl Fn(&Node) -> bool) -> Vec<Peer> {
        let reached = |node: &Node| matches!(node.link, Link::Up { .. }) && !node.is_in_handshake();
        self.nodes.iter().filter(|(_, node)| reached(node) && is_meant(node)).map(|(peer, _)| peer).collect()
    }

    /// Some nodes by chance, and all that do not answer.
    fn greeting(&mut self, facts: &Facts, to: Option<Peer>) -> Greeting {
        let wanted = (self.nodes.len() / 10).max(GOSSIP_MIN);
        let is_told = |peer: Peer, node: &Node| {
            let is_useful = !node.flags.has(Flags::NO_ADDRESS) || node.is_silent();
            peer != MYSELF && Some(peer) != to && !node.is_in_handshake() && is_useful
        };
        let (mut silent, mut others) = (Vec::new(), Vec::with_capacity(self.nodes.len()));
        for (peer, node) in self.nodes.iter().filter(|(peer, node)| is_told(*peer, node)) {
            let is_late_master = self.nodes.me().master == Some(peer) && self.late_master_ping(facts).is_some();
            if node.is_silent() || is_late_master { silent.push(peer) } else { others.push(peer) }
        }
        let count = wanted.min(others.len());
        for at in 0..count {
            let other = at + self.rng.index(others.len() - at);
            others.swap(at, other);
        }
        let told = others.into_iter().take(count).chain(silent);
        // On the wire are seconds of the clock on the wall.
        let seconds = |time: Option<Millis>| time.map_or(0, |at| facts.wall.plus(at.since(facts.now)).secs() as u32);
        let gossip = told.map(|peer| {
            let node = &self.nodes[peer];
            let (ping_sent, pong_received) = (seconds(node.ping_sent), seconds(node.pong_received));
            Gossip { node: node.id, ping_sent, pong_received, address: node.address, flags: node.flags }
        });
        let gossip = gossip.collect();
        let me = self.nodes.me();
        let named = |name: &Vec<u8>| (!name.is_empty()).then(|| name.clone());
        // 7.0.15 writes a line to its log for each thing that it does not know.
        let is_newer = to.is_some_and(|to| self.nodes[to].is_newer());
        let reads_client_address = to.is_some_and(|to| self.nodes[to].is_kin() || self.nodes[to].is_valkey);
        Greeting {
            gossip,
            client_address: if reads_client_address { me.client_address } else { ClientAddress::default() },
            hostname: named(&me.hostname),
            human_name: named(&me.human_name),
            shard: me.shard.filter(|_| is_newer),
            forgotten: if is_newer { self.nodes.forgotten(facts.now) } else { Vec::new() },
            moves: to.and_then(|to| self.moves_for(to)),
        }
    }

    /// A slot on the move belongs to the shard: whoever takes over from this node has to go on with it.
    fn moves_for(&self, to: Peer) -> Option<Vec<Move>> {
        let replica = &self.nodes[to];
        if !replica.is_kin() || replica.master != Some(MYSELF) {
            return None;
        }
        let named =
            |goes: bool| move |(slot, other): (&Slot, &Peer)| Move { slot: *slot, goes, other: self.nodes[*other].id };
        let (goes, comes) =
            (self.owners.migrating.iter().map(named(true)), self.owners.importing.iter().map(named(false)));
        Some(goes.chain(comes).collect())
    }

    /// The master tells which of its slots are on the move.
    fn learn_moves(&mut self, moves: &[Move]) {
        let known = moves.iter().filter_map(|moved| Some((moved, self.nodes.find(moved.other)?)));
        let (goes, comes): (Vec<_>, Vec<_>) = known.partition(|(moved, _)| moved.goes);
        let migrating = goes.into_iter().map(|(moved, other)| (moved.slot, other)).collect();
        let importing = comes.into_iter().map(|(moved, other)| (moved.slot, other)).collect();
        if (&self.owners.migrating, &self.owners.importing) != (&migrating, &importing) {
            (self.owners.migrating, self.owners.importing) = (migrating, importing);
            self.owners.moves_changed();
        }
    }

    /// Where a node was, or, if it does not answer there, where its name leads now and then: all nodes of a cluster may
    /// have new addresses after a restart.
    pub(super) fn connect(&mut self, facts: &Facts, peer: Peer) {
        let timeout = self.settings.node_timeout;
        let node = &mut self.nodes[peer];
        node.link = Link::Asked;
        let is_met_by_name = node.is_in_handshake() && node.address.host.is_empty();
        node.is_by_name = is_met_by_name || node.is_silent_and_named() && node.looks_up(facts.now, timeout);
        if node.is_by_name {
            node.looked_up_at = Some(facts.now);
            return self.act(Action::LookUp(peer));
        }
        let address = node.address;
        self.act(Action::Connect(peer, address));
    }

    pub(super) fn reconnect(&mut self, facts: &Facts, peer: Peer) {
        self.act(Action::Disconnect(peer));
        self.connect(facts, peer);
    }

    /// The fate of a connection that was asked for.
    pub fn on_link(&mut self, facts: &Facts, peer: Peer, is_up: bool) {
        let Some(node) = self.nodes.get_mut(peer) else { return };
        if is_up {
            node.link = Link::Up { since: facts.now };
            // Whoever was not heard since keeps that time: a new connection is no answer.
            self.ping(facts, peer);
        } else {
            node.link = Link::Down;
            node.ping_sent.get_or_insert(facts.now);
        }
    }

    pub(super) fn keep_links(&mut self, facts: &Facts) {
        // A node without an address cannot be pinged, and times out like one that does not answer.
        for (_, node) in
            self.nodes.iter_mut().filter(|(peer, node)| *peer != MYSELF && node.flags.has(Flags::NO_ADDRESS))
        {
            node.ping_sent.get_or_insert(facts.now);
        }
        let patience = self.settings.node_timeout / 2;
        let mut down = Vec::new();
        let timeout = self.settings.node_timeout;
        let has_place = |node: &Node| {
            !node.flags.has(Flags::NO_ADDRESS) || node.is_silent_and_named() && node.looks_up(facts.now, timeout)
        };
        for (peer, node) in self.nodes.iter().filter(|(peer, node)| *peer != MYSELF && has_place(node)) {
            let is_stuck = |since: Millis| {
                let is_old = |at: Millis| facts.now.since(at) > patience;
                facts.now.since(since) > self.settings.node_timeout
                    && node.ping_sent.is_some_and(is_old)
                    // Whoever decides may have had his reasons not to answer, and is asked again. On a new connection,
                    // so that the answer belongs to the question.
                    && (node.is_voter() || node.heard.is_none_or(is_old))
            };
            match node.link {
                Link::Down => down.push((peer, false)),
                Link::Up { since } if is_stuck(since) => down.push((peer, true)),
                _ => {}
            }
        }
        for (peer, was_up) in down {
            if was_up { self.reconnect(facts, peer) } else { self.connect(facts, peer) }
        }
    }

    /// Asks one node now and then that has not been asked for long, and in time each one.
    pub(super) fn ping_in_turn(&mut self, facts: &Facts) {
        let age = |node: &Node| node.pinged.map_or(i64::MAX, |at| facts.now.since(at));
        let is_free = |node: &Node| matches!(node.link, Link::Up { .. }) && node.ping_sent.is_none();
        if self.rounds.last.is_none_or(|last| facts.now.since(last) >= ROUND_MS) {
            self.rounds.last = Some(facts.now);
            let free: Vec<Peer> = self.nodes.iter().filter(|(_, node)| is_free(node)).map(|(peer, _)| peer).collect();
            let sample = (0..SAMPLE.min(free.len())).map(|_| free[self.rng.index(free.len())]).collect::<Vec<_>>();
            if let Some(peer) = sample.into_iter().max_by_key(|peer| age(&self.nodes[*peer])) {
                self.ping(facts, peer);
            }
        }
        // This node may write only while a majority of those who decide has answered itself. Of others it is enough that
        // somebody has heard them.
        let limit = self.settings.node_timeout / if self.has_list() { 4 } else { 2 };
        let voter_limit = if self.is_lease_short(facts) { 0 } else { VOTER_PING_MS };
        let heard = |node: &Node| node.pong_received.map_or(i64::MAX, |at| facts.now.since(at));
        // Whom a replica follows it has to say itself.
        let is_unclear = |node: &Node| !node.is_master() && node.master.is_none();
        let (list, own_master) = (&self.voters.list, self.nodes.me().master.map(|master| self.nodes[master].id));
        let is_due = |node: &Node| {
            age(node) > limit && (node.is_voter() || list.has(node.id) || heard(node) > limit || is_unclear(node))
                || age(node) > voter_limit && list.has(node.id)
                || age(node) > MASTER_PING_MS && own_master == Some(node.id)
        };
        let follower = self.handover.follower();
        let due = self
            .nodes
            .iter()
            .filter(|(peer, node)| *peer != MYSELF && (is_free(node) && is_due(node) || follower == Some(*peer)));
        for peer in due.map(|(peer, _)| peer).collect::<Vec<_>>() {
            self.ping(facts, peer);
        }
    }

    /// Returns the send time of an overdue ping to this replica's master.
    fn late_master_ping(&self, facts: &Facts) -> Option<Millis> {
        let master = &self.nodes[self.nodes.me().master?];
        master.ping_sent.filter(|at| facts.now.since(*at) > LATE_REPLY_MS + master.round_trip)
    }

    pub(super) fn report_late_master(&mut self, facts: &Facts) {
        let late = self.late_master_ping(facts);
        if late.is_some() && std::mem::replace(&mut self.rounds.reported_ping, late) != late {
            // The siblings rank themselves by the offset in this message.
            let master = self.nodes.me().master;
            self.tell(facts, |node| node.is_voter() && node.is_revision_2() || node.master == master);
        }
    }

    pub(super) fn end_handshakes(&mut self, facts: &Facts) {
        let patience = self.settings.node_timeout.max(HANDSHAKE_MIN_MS);
        let is_over = |node: &Node| node.is_in_handshake() && facts.now.since(node.created) > patience;
        let over: Vec<Peer> = self.nodes.iter().filter(|(_, node)| is_over(node)).map(|(peer, _)| peer).collect();
        for peer in over {
            let (address, is_met) = (self.nodes[peer].address, self.nodes[peer].flags.has(Flags::MEET));
            if is_met {
                let name = String::from_utf8_lossy(&self.nodes[peer].hostname);
                let host = if name.is_empty() { address.host.as_str() } else { &name };
                let text = format!("No answer to MEET from the bus port of {host}:{}.", address.bus_port);
                self.log(Level::Warning, text);
            }
            self.drop_node(peer);
        }
    }

    pub(super) fn learn_names(&mut self, facts: &Facts, sender: Peer, greeting: &Greeting) {
        let node = &mut self.nodes[sender];
        // It goes into a line of nodes.conf.
        let hostname = greeting.hostname.clone().filter(|name| is_hostname(name));
        let human_name = greeting.human_name.clone();
        let names = (hostname.unwrap_or_default(), human_name.unwrap_or_default());
        let shard = greeting.shard.or(node.shard);
        if (&node.hostname, &node.human_name, node.shard) != (&names.0, &names.1, shard) {
            (node.hostname, node.human_name) = names;
            node.shard = shard;
            self.save_later();
        }
        // A replica is of its master's shard.
        if self.nodes.me().master == Some(sender) {
            let me = self.nodes.me_mut();
            me.shard = shard.or(me.shard);
            if let Some(moves) = &greeting.moves {
                self.learn_moves(moves);
            }
        }
        for (id, seconds) in &greeting.forgotten {
            let until = facts.now.plus(i64::try_from(*seconds).unwrap_or(i64::MAX / 1000).saturating_mul(1000));
            let stays = |peer: Peer| [MYSELF, sender].contains(&peer) || self.nodes.me().master == Some(peer);
            let told = self.nodes.find(*id).filter(|peer| !stays(*peer) && !self.nodes.has_obeyed(*id, until));
            if let Some(peer) = told {
                let (gone, by) = (self.nodes[peer].shown(), self.nodes[sender].shown());
                self.log(Level::Notice, format!("Node {gone} is forgotten, as node {by} tells."));
                self.nodes.forget(*id, until);
                self.drop_node(peer);
                self.on_forgotten(facts, *id);
            }
        }
    }

    pub(super) fn learn_gossip(&mut self, facts: &Facts, sender: Peer, greeting: &Greeting) {
        for told in &greeting.gossip {
            let Some(peer) = self.nodes.find(told.node) else {
                let is_good = !told.flags.has(Flags::NO_ADDRESS.or(Flags::HANDSHAKE));
                if is_good && !self.nodes.is_forgotten(told.node, facts.now) {
                    self.greet(facts, told.address, Some(told.node));
                }
                continue;
            };
            if peer == MYSELF || self.nodes[peer].is_in_handshake() {
                continue;
            }
            self.learn_report(facts, sender, peer, told.flags.has(Flags::FAIL.or(Flags::PFAIL)));
            let is_idle = Cluster::is_linked(&self.nodes[peer]) && self.nodes[peer].ping_sent.is_none();
            if told.ping_sent != 0 && self.nodes[sender].master == Some(peer) && is_idle {
                self.ping(facts, peer);
            }
            let node = &mut self.nodes[peer];
            let is_told_well = !told.flags.has(Flags::FAIL.or(Flags::PFAIL).or(Flags::NO_ADDRESS));
            if !node.is_silent() && node.ping_sent.is_none() && node.reports.is_empty() {
                let at = facts.now.plus(Millis(i64::from(told.pong_received) * 1000).since(facts.wall));
                if at <= facts.now.plus(CLOCKS_DIFFER_MS) && node.pong_received.is_some_and(|known| at > known) {
                    node.pong_received = Some(at.min(facts.now));
                }
            }
            let is_lost = node.is_silent() && node.ping_sent.is_some() || node.flags.has(Flags::NO_ADDRESS);
            if is_lost && is_told_well && told.address != node.address && !told.address.host.is_empty() {
                // It does not answer here, and another node has it elsewhere.
                self.set_address(facts, peer, told.address);
            }
        }
    }
}
