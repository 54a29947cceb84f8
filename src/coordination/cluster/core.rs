//! `Cluster`: one node's view of the cluster, and the dispatch of its inputs.
//!
//! This module routes each input to the modules that handle it, and holds their shared state: the nodes, the slots, the
//! epochs and the action queue. The parent module lists the invariants.
//!
//! Counterpart in C Redis: `clusterState`, `clusterProcessPacket`, `clusterCron`.

use std::collections::VecDeque;

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_base::slots::SlotSet;

use super::NodeId;
use super::access::AccessState;
use super::ack_group::GroupState;
use super::addresses::{ClientAddress, announced_address};
use super::claims::Owners;
use super::data::DataState;
use super::election::Election;
use super::epoch::ReservedEpochs;
use super::failure::{StallDetector, State};
use super::gossip::PingState;
use super::manual_failover::ManualFailover;
use super::nodes::{Address, Flags, Host, Link, MYSELF, Node, Nodes, Peer};
use super::open_votes::OpenVote;
use super::pending_claim::PendingClaim;
use super::recent_imports::RecentImports;
use super::restart_check::RestartCheck;
use super::slot_assignment::Assignments;
use super::slot_migration::Migrations;
use super::storage::{Sequence, Storage};
use super::voters::{Policy, Voters};
use super::wire::{Body, Message, ReconfigMsg};

/// The current time and server state, which the server passes to the cluster state machine with every input.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// Monotonic time.
    pub now: Millis,
    /// Wall-clock time. Its distance from `now` changes only when the clock is set.
    pub wall: Millis,
    /// This node's replication offset.
    pub offset: u64,
    /// For a replica, the time since it last received data from its master. `None` if it has not synchronized since it
    /// started or became a replica.
    pub data_age: Option<i64>,
    /// The dataset is being loaded.
    pub is_loading: bool,
    /// For a replica: the initial sync is complete and the replication link is up.
    pub is_in_sync: bool,
    pub has_keys: bool,
    /// For a replica: it has skipped a command of its master since its last full sync.
    pub has_skipped_command: bool,
}

/// The configuration of the cluster state machine. The server updates it in place.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `cluster-node-timeout`, in ms.
    pub node_timeout: i64,
    /// `cluster-ping-interval`, in ms. It can only shorten the interval, because write leases depend on the pings.
    pub ping_interval: Option<i64>,
    /// `cluster-replica-validity-factor`.
    pub validity_factor: i64,
    /// `repl-ping-replica-period`, in ms.
    pub replica_ping_ms: i64,
    pub no_failover: bool,
    pub migration_barrier: usize,
    pub allow_migration: bool,
    pub require_full_coverage: bool,
    pub voters: Policy,
    /// `min-replicas-to-ack` is set.
    pub has_ack_group: bool,
    /// `tls-cluster`.
    pub is_tls: bool,
    /// The announced address. The host is `cluster-announce-ip`; if it is empty, peers use the address that they see.
    pub address: Address,
    pub client_address: ClientAddress,
    pub hostname: Vec<u8>,
    pub human_name: Vec<u8>,
}

/// The destination of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum To {
    /// The outgoing link to each of these nodes.
    Peers(Vec<Peer>),
    /// The incoming link with this id.
    Incoming(u64),
}

/// The link on which a message arrived.
#[derive(Clone, Copy, Debug)]
pub enum Via {
    /// The outgoing link to this node.
    Outgoing(Peer),
    /// An incoming link, with its id and its remote and local addresses.
    Incoming { link: u64, remote: Host, local: Host },
}

/// An action that the cluster state machine asks the server to perform. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Open a connection to this node, and report the result to `Cluster::on_link`.
    Connect(Peer, Address),
    /// Like `Connect`, but resolve the node's host name instead of using its address.
    ConnectByName(Peer),
    /// Open an additional connection to this node's host name. If that succeeds, call `Cluster::adopt_probe`.
    ProbeHostname(Peer),
    /// Close the connection to this node, without calling `Cluster::on_link`.
    Disconnect(Peer),
    Send(To, Box<Message>),
    /// Write nodes.conf. If `sync` is set, make it durable before executing further actions.
    SaveConfig {
        sync: bool,
    },
    /// Write nodes.conf, because a node has become failing or reachable. Nothing depends on this write, so it may wait.
    SaveFailureFlags,
    /// Hand all earlier messages to the network now, without waiting for a write of nodes.conf.
    FlushMessages,
    /// Write nodes.conf and the voter state file, and fsync them in the background. Call `Cluster::on_synced` once this
    /// state or a later one is durable.
    BeginSync,
    /// Become a replica of the server at this address.
    ReplicateFrom(Address),
    /// Become a master.
    Promote,
    /// Pause client writes for a manual failover.
    PauseWrites {
        until: Millis,
    },
    ResumeWrites,
    /// Delete the keys of these slots, which other nodes now own.
    DropKeys(SlotSet),
    /// Slot ownership has changed, so blocked clients may have to be redirected.
    OwnersChanged,
    /// Deliver a Pub/Sub message to local subscribers.
    Deliver {
        is_sharded: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    Log(Level, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Notice,
    Warning,
}

pub struct Cluster {
    pub settings: Settings,
    pub migrations: Migrations,
    pub(super) nodes: Nodes,
    pub(super) owners: Owners,
    pub(super) current_epoch: u64,
    pub(super) last_vote_epoch: u64,
    pub(super) open_votes: Vec<OpenVote>,
    pub(super) state: State,
    pub(super) ping_state: PingState,
    pub(super) election: Election,
    pub(super) manual_failover: ManualFailover,
    pub(super) rng: Rng,
    pub(super) data: DataState,
    pub(super) restart_check: Option<RestartCheck>,
    pub(super) stall_detector: StallDetector,
    pub(super) voters: Voters,
    pub(super) group: GroupState,
    pub(super) access: AccessState,
    /// This node has learned its non-loopback IP address from an incoming connection since it started.
    pub(super) knows_own_host: bool,
    pub(super) storage: Storage,
    pub(super) reserved_epochs: Option<ReservedEpochs>,
    pub(super) pending_claim: Option<PendingClaim>,
    pub(super) assignments: Assignments,
    pub(super) recent_imports: RecentImports,
    /// The change that records this node's last promotion.
    pub(super) promotion: Sequence,
    actions: VecDeque<Action>,
    /// There are changes that have not been written to nodes.conf.
    unsaved: bool,
    has_unsaved_flags: bool,
}

impl Cluster {
    /// Creates a node that knows no other nodes.
    pub fn new(id: NodeId, settings: Settings, seed: u64, now: Millis) -> Cluster {
        let mut me = Node::new(id, Flags::MYSELF.or(Flags::MASTER), settings.address, now);
        me.shard = Some(NodeId::random(&mut Rng::new(seed ^ 1)));
        Cluster {
            settings,
            migrations: Migrations::default(),
            nodes: Nodes::new(me),
            owners: Owners::default(),
            current_epoch: 0,
            last_vote_epoch: 0,
            open_votes: Vec::new(),
            state: State::default(),
            ping_state: PingState::default(),
            election: Election::default(),
            manual_failover: ManualFailover::default(),
            rng: Rng::new(seed),
            data: DataState::default(),
            restart_check: None,
            stall_detector: StallDetector::new(now),
            voters: Voters::new(seed),
            group: GroupState::default(),
            access: AccessState::default(),
            knows_own_host: false,
            storage: Storage::default(),
            reserved_epochs: None,
            pending_claim: None,
            assignments: Assignments::default(),
            recent_imports: RecentImports::default(),
            promotion: Sequence::default(),
            actions: VecDeque::new(),
            unsaved: true,
            has_unsaved_flags: false,
        }
    }

    /// Returns the next queued action for the server. The caller must execute it before calling this again.
    pub fn take_action(&mut self) -> Option<Action> {
        if self.actions.is_empty() && self.storage.begin_sync(self.current_epoch, self.stall_detector.last_tick) {
            (self.unsaved, self.has_unsaved_flags) = (false, false);
            return Some(Action::BeginSync);
        }
        if self.actions.is_empty() && std::mem::take(&mut self.unsaved) {
            return Some(Action::SaveConfig { sync: false });
        }
        if self.actions.is_empty() && std::mem::take(&mut self.has_unsaved_flags) {
            return Some(Action::SaveFailureFlags);
        }
        self.actions.pop_front()
    }

    pub(super) fn push_action(&mut self, action: Action) {
        if let Action::Send(_, message) = &action {
            self.check_message(message);
        }
        let action = self.hold_for_replicas(action);
        self.actions.extend(action);
    }

    pub(super) fn log(&mut self, level: Level, text: impl Into<String>) {
        self.push_action(Action::Log(level, text.into()));
    }

    /// Schedules a write of nodes.conf, to be done after all queued actions.
    pub(super) fn save_later(&mut self) {
        self.unsaved = true;
    }

    /// Like `save_later`, if only the flag PFAIL or FAIL has changed.
    pub(super) fn save_failure_flags(&mut self) {
        self.has_unsaved_flags = true;
    }

    /// Queues a write and fsync that block the event loop. Only for the start, the shutdown and admin commands.
    pub(super) fn save_now(&mut self) {
        self.unsaved = false;
        // A write stores the state at the time when it runs, so one that is still queued covers this change too.
        if !self.actions.iter().any(|action| matches!(action, Action::SaveConfig { sync: true })) {
            self.push_action(Action::SaveConfig { sync: true });
        }
    }

    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    pub fn current_epoch(&self) -> u64 {
        self.current_epoch
    }

    pub fn last_vote_epoch(&self) -> u64 {
        self.last_vote_epoch
    }

    /// Returns this node's master, or this node if it is a master.
    pub fn shard_master(&self) -> Peer {
        self.nodes.me().master.unwrap_or(MYSELF)
    }

    /// Handles a bus message that has been parsed but not otherwise validated.
    pub fn on_message(&mut self, facts: &Facts, via: Via, message: &Message) {
        let known = self.nodes.find(message.sender).filter(|peer| !self.nodes[*peer].is_in_handshake());
        if let Some(sender) = known.filter(|sender| *sender != MYSELF) {
            if self.shows_forgotten_promotion(sender, message) {
                // The sender's next ping repeats the information.
                if !self.may_repeat_promotion(facts, message) {
                    return;
                }
                self.repeat_promotion(facts, sender, message);
            }
            self.update_sender(facts, sender, message);
        }
        let Some(payload) = message.body.ping_payload() else {
            return self.on_control_message(facts, known, message);
        };
        if let Via::Incoming { remote, local, .. } = via {
            let is_meet = matches!(message.body, Body::Meet(_));
            if is_meet || known.is_some() {
                self.learn_own_host(local);
            }
            if is_meet && known.is_none() {
                self.start_handshake(facts, announced_address(remote, message), None);
            }
        }
        if let Some(sender) = self.identify(facts, via, known, message) {
            if let Via::Outgoing(_) = via {
                self.on_reply_during_failover(facts, sender);
            }
            if !self.is_outdated(facts, sender, message) {
                self.learn_role(facts, sender, message);
                self.learn_claims(facts, via, sender, message);
                self.confirm_handovers(facts, via, message);
                self.record_known_slots(sender, message);
            }
            // A PONG on an incoming link is a broadcast, and broadcasts omit the extension with the sender's client
            // address. Keep the known client address in that case.
            if !matches!((via, &message.body), (Via::Incoming { .. }, Body::Pong(_))) {
                self.nodes[sender].client_address = payload.client_address;
            }
            self.process_ping_extensions(facts, sender, payload);
            self.learn_gossip(facts, sender, payload);
            self.advance_assignments(facts);
        }
        // Send the PONG last, so that a master that has been replaced receives the UPDATE first. The PONG alone could
        // renew that master's write lease and let it keep accepting writes.
        if let (Via::Incoming { link, .. }, Body::Ping(_) | Body::Meet(_)) = (via, &message.body) {
            let header =
                self.handle_lease_request(facts, known.filter(|peer| self.nodes.get(*peer).is_some()), message);
            self.send_pong(facts, link, known, Some(header));
        }
    }

    /// Returns the node that sent a bus message, or `None` if the message's header and gossip cannot be trusted.
    fn identify(&mut self, facts: &Facts, via: Via, known: Option<Peer>, message: &Message) -> Option<Peer> {
        match via {
            Via::Outgoing(peer) => self.on_reply(facts, peer, known, message),
            Via::Incoming { remote, .. } => {
                let sender = known.filter(|sender| *sender != MYSELF);
                if let Some(sender) = sender {
                    self.stop_repeating_meet(facts, sender, message);
                    self.learn_inbound_address(facts, sender, remote, message);
                }
                sender
            }
        }
    }

    /// Stops sending MEET to `sender` if its message shows that it knows this node.
    fn stop_repeating_meet(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        // A MEET may belong to a handshake that the sender will abandon.
        if matches!(message.body, Body::Meet(_)) || !std::mem::take(&mut self.nodes[sender].repeats_meet) {
            return;
        }
        // If both nodes have sent MEET, the sender may have ignored this node's confirmation because it came too early.
        // Confirm again, because the sender's next MEET would undo a CLUSTER FORGET of the sender.
        if matches!(message.body, Body::Pong(_)) {
            self.broadcast_pong(facts, |node| node.id == message.sender);
        }
    }

    /// Updates the sender's state from the header fields that every message has.
    fn update_sender(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        debug_assert!(sender != MYSELF && !self.nodes[sender].is_in_handshake(), "only a member changes the state");
        if message.current_epoch > self.current_epoch {
            self.current_epoch = message.current_epoch;
            self.save_later();
        }
        let node = &mut self.nodes[sender];
        node.lease_header = message.lease_header;
        node.data_received = Some(facts.now);
        node.offset = message.offset;
        if message.is_paused || message.lease_header.is_some_and(|header| header.is_released) {
            node.paused_at = Some(facts.now);
        }
        node.flags.set(Flags::NO_FAILOVER, message.flags.has(Flags::NO_FAILOVER));
        node.is_valkey = message.flags.has(Flags::VALKEY);
        // A replica's header carries its master's config epoch. If the sender has just become a replica and is still
        // recorded as owning slots, do not adopt that epoch: it would make the outdated ownership look newer.
        let is_demoted = node.owns_slots() && message.master.is_some();
        if message.config_epoch > node.config_epoch && !is_demoted {
            node.config_epoch = message.config_epoch;
            if node.owns_slots() {
                self.owners.bump_version();
            }
            self.save_later();
        }
        self.close_lost_vote(message);
        self.record_paused_offset(facts, sender, message);
        self.on_lease_header(facts, sender, message);
    }

    /// Handles every message other than PING, PONG and MEET. Messages from unknown nodes are ignored.
    fn on_control_message(&mut self, facts: &Facts, sender: Option<Peer>, message: &Message) {
        let Some(sender) = sender.filter(|sender| *sender != MYSELF) else { return };
        if matches!(message.body, Body::VoteRequest | Body::ManualFailover) {
            self.nodes[sender].failover_requested_at = Some(facts.now);
            self.nodes[sender].has_unforced_request = message.body == Body::VoteRequest && !message.is_forced;
        }
        if let (Body::VoteRequest | Body::Voters(ReconfigMsg::Prepare), Some(header)) =
            (&message.body, message.lease_header)
        {
            self.nodes[sender].consent_request_time = header.request_time;
        }
        match &message.body {
            Body::Fail(node) => self.on_fail(facts, sender, *node),
            Body::Publish { is_sharded, channel, message } => {
                let (is_sharded, channel, message) = (*is_sharded, channel.clone(), message.clone());
                self.push_action(Action::Deliver { is_sharded, channel, message });
            }
            // A replica of Redstart 0.8.0 sends this while its fsync runs. It requests no vote.
            Body::VoteRequest if message.current_epoch == 0 => {}
            Body::VoteRequest if self.has_voter_config() => self.on_config_vote_request(facts, sender, message),
            Body::Vote if self.has_voter_config() || self.nodes.me().is_master() => {
                self.on_config_vote(facts, sender, message)
            }
            Body::VoteRequest => self.on_vote_request(facts, sender, message),
            Body::Vote => self.on_vote(facts, sender, message),
            Body::Voters(reconfig) => self.on_reconfig_message(facts, sender, message, reconfig),
            Body::Update { node, slots, .. } if *node == self.nodes.me().id => self.on_handoff(facts, sender, slots),
            Body::Update { node, config_epoch, slots } => self.on_update(facts, *node, *config_epoch, slots),
            Body::AckGroup(report) => self.on_group_message(facts, sender, message, report),
            Body::DataReport { master, age_ms, report } => self.on_data_report(facts, *master, *age_ms, *report),
            Body::ManualFailover => self.on_manual_failover_request(facts, sender, message),
            Body::Module | Body::Ping(_) | Body::Pong(_) | Body::Meet(_) => {}
        }
    }

    /// Handles a message on the outgoing link to `peer`. Returns the sender if its header can be trusted.
    fn on_reply(&mut self, facts: &Facts, peer: Peer, known: Option<Peer>, message: &Message) -> Option<Peer> {
        let node = self.nodes.get(peer)?;
        if node.is_in_handshake() {
            if let Some(known) = known {
                // The handshake reached a known node at a new address, or this node itself.
                let host = node.address.host;
                self.drop_node(peer);
                if known != MYSELF {
                    self.learn_inbound_address(facts, known, host, message);
                }
                return None;
            }
            if node.has_expected_id && node.id != message.sender {
                let shown = format!("{}:{}", node.address.host, node.address.bus_port);
                self.log(
                    Level::Debug,
                    format!(
                        "Handshake with {shown} aborted: the node there does not have the id that gossip reported."
                    ),
                );
                self.drop_node(peer);
                return None;
            }
            // Only MEET can bring back a forgotten node; gossip cannot.
            if node.has_expected_id && self.nodes.is_forgotten(message.sender, facts.now) {
                self.drop_node(peer);
                return None;
            }
            self.complete_handshake(facts, peer, message);
        } else if node.id != message.sender {
            if node.is_by_name {
                // The host name resolved to a different node. Disconnect but keep the recorded address, because the DNS
                // record may be stale, or may have changed before the node moved.
                self.nodes[peer].link = Link::Down;
                self.push_action(Action::Disconnect(peer));
                return None;
            }
            // The address now belongs to a different node.
            let shown = node.display_name();
            self.log(
                Level::Notice,
                format!("A different node responds at the address of node {shown}. Clearing that address."),
            );
            self.mark_no_address(peer);
            return None;
        }
        if matches!(message.body, Body::Pong(_)) {
            if let Some(header) = &message.lease_header {
                self.record_grant(peer, header, message.current_epoch);
                self.nodes[peer].has_replied_without_lease = header.is_released;
            }
            self.on_pong(facts, peer);
            self.learn_announced_address(peer, message);
        }
        Some(peer)
    }

    /// Completes a handshake: the node gets its real id and becomes a cluster member.
    fn complete_handshake(&mut self, facts: &Facts, peer: Peer, message: &Message) {
        debug_assert!(!self.nodes[peer].has_expected_id || self.nodes[peer].id == message.sender);
        self.nodes.rename(peer, message.sender);
        let node = &mut self.nodes[peer];
        node.lease_header = message.lease_header;
        node.repeats_meet = node.flags.has(Flags::MEET);
        node.flags.set(Flags::HANDSHAKE.or(Flags::MEET), false);
        node.flags.set(message.flags.role(), true);
        node.data_received = Some(facts.now);
        node.config_epoch = message.config_epoch;
        let text = format!(
            "Node {} at {}:{} has joined the cluster.",
            node.display_name(),
            node.address.host,
            node.address.port
        );
        self.log(Level::Notice, text);
        self.current_epoch = self.current_epoch.max(message.current_epoch);
        self.save_later();
        // Confirm the handshake, or two nodes that have met each other would both keep sending MEET.
        self.broadcast_pong(facts, |node| node.id == message.sender && node.repeats_meet);
    }

    pub(super) fn drop_node(&mut self, peer: Peer) {
        self.owners.remove_node(peer);
        self.drop_group_report(peer);
        if self.nodes.remove(peer).is_some() {
            self.push_action(Action::Disconnect(peer));
            self.save_later();
        }
    }

    /// Runs the periodic tasks. Must be called ten times per second.
    pub fn tick(&mut self, facts: &Facts) {
        self.record_tick(facts.now);
        self.check_sync_timeout(facts);
        self.tick_group();
        self.announce(facts);
        self.update_data_state(facts);
        self.tick_restart_check(facts);
        self.settle_moved_slots(facts);
        self.restore_slot_data_flag(facts);
        self.resume_bus(facts);
        self.fix_replica_chain(facts);
        self.update_slots_lost_by_master();
        self.expire_handshakes(facts);
        self.check_pending_addresses(facts);
        self.maintain_links(facts);
        self.probe_hostnames(facts);
        self.send_periodic_pings(facts);
        self.report_late_master(facts);
        self.check_node_timeouts(facts);
        self.tick_manual_failover(facts);
        self.close_decided_votes();
        self.tick_pending_claim(facts);
        self.advance_assignments(facts);
        self.tick_voters(facts);
        self.tick_access(facts);
        if self.nodes.me().master.is_some() {
            if !self.has_voter_config() {
                self.stand_for_election(facts);
            }
            self.migrate_to_orphan_if_needed(facts);
        }
        self.update_state(facts);
        self.check_state(facts);
    }

    /// Prepares for a clean shutdown.
    pub fn shut_down(&mut self, facts: &Facts) {
        self.announce_slots(facts);
        self.record_final_data_state(facts);
        self.resign(facts);
        if !self.storage.is_idle() {
            self.save_now();
        }
    }
}
