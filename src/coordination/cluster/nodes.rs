//! The node table: what this node knows about itself and its peers.
//!
//! `Nodes` looks up nodes by id or by `Peer` handle, and tracks each replica's master and the blacklist of forgotten
//! nodes.
//!
//! Invariants: a `Peer` is never reused, and the first one is this node. A replica's master is always in the table.
//!
//! Counterpart in C Redis: `clusterNode`, `server.cluster->nodes`, `nodes_black_list`.

use std::collections::BTreeMap;
use std::fmt;

use redstart_base::millis::Millis;

use super::NodeId;
use super::access::Trust;
use super::addresses::ClientAddress;
use super::voters::Grant;
use super::wire::{DataReport, LeaseHeader};

/// The blacklist entries of CLUSTER FORGET are gossiped with a delay and in whole seconds. Two entries whose expiry
/// times differ by less than this are taken to come from the same command.
const SAME_FORGET_MS: i64 = 5_000;

/// A node's flags, as they appear on the bus and in nodes.conf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u16);

// The bit values are those of the wire format. Decode with `from_bits_retain`, because peers may set other bits.
bitflags::bitflags! {
    impl Flags: u16 {
        const MASTER = 1;
        const REPLICA = 2;
        /// Possible failure: the flagged node does not answer the local node's pings.
        const PFAIL = 4;
        /// A majority of the voting nodes agrees that the node has failed.
        const FAIL = 8;
        const MYSELF = 16;
        /// The handshake is in progress, so the node's id is not confirmed yet.
        const HANDSHAKE = 32;
        /// The node's address is unknown.
        const NO_ADDRESS = 64;
        /// The node must be sent MEET instead of PING.
        const MEET = 128;
        /// The master is a valid target for replica migration, because it has had replicas.
        const MIGRATE_TO = 256;
        const NO_FAILOVER = 512;
        /// Valkey sets this in its headers (support for light headers). Redis does not.
        const VALKEY = 2048;
    }
}

impl Flags {
    pub(crate) const NONE: Flags = Flags::empty();

    pub(crate) const fn or(self, other: Flags) -> Flags {
        self.union(other)
    }

    pub fn has(self, any: Flags) -> bool {
        self.intersects(any)
    }

    /// Returns only the `MASTER` and `REPLICA` bits.
    pub(crate) fn role(self) -> Flags {
        self & (Flags::MASTER | Flags::REPLICA)
    }
}

/// A host in the text form that nodes exchange, usually an IP address. Empty if unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Host {
    length: u8,
    bytes: [u8; Host::MAX],
}

impl Default for Host {
    fn default() -> Host {
        Host { length: 0, bytes: [0; Host::MAX] }
    }
}

impl Host {
    pub(crate) const MAX: usize = 45;

    /// Returns `None` if the host is too long or has a character that is not allowed in a field of nodes.conf.
    pub fn parse(text: &[u8]) -> Option<Host> {
        let fits = text.len() <= Host::MAX && text.iter().all(|b| b.is_ascii_graphic() && !b",@ ".contains(b));
        fits.then(|| {
            let mut host = Host { length: text.len() as u8, ..Host::default() };
            host.bytes[..text.len()].copy_from_slice(text);
            host
        })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("a host is validated as ASCII")
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Address {
    pub host: Host,
    /// The client port that uses the same transport as the bus: the TLS port if `tls-cluster` is set, otherwise the
    /// plain port.
    pub port: u16,
    /// The client port with the other transport, or 0.
    pub secondary_port: u16,
    pub bus_port: u16,
}

/// A handle to a node in the table. It stays valid when the node's id changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer(pub u32);

pub const MYSELF: Peer = Peer(0);

/// The state of the outgoing link to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Down,
    /// The server has been asked to open the connection and has not reported the result yet.
    Connecting,
    Up {
        since: Millis,
        /// The same moment on the wall clock, for CLUSTER LINKS.
        created: Millis,
    },
}

/// The state of one node. A timestamp of `None` means never.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: NodeId,
    pub flags: Flags,
    pub address: Address,
    pub client_address: ClientAddress,
    pub hostname: Vec<u8>,
    pub(crate) human_name: Vec<u8>,
    pub shard: Option<NodeId>,
    pub config_epoch: u64,
    /// The number of slots that the node owns.
    pub slots: u32,
    pub master: Option<Peer>,
    pub link: Link,
    /// The last connection attempt was refused, so no process listens at the node's address.
    pub(super) refuses_connections: bool,
    /// The link was opened to the node's host name instead of its recorded address.
    pub(crate) is_by_name: bool,
    /// When to connect to the node's host name, if the node is still unreachable then.
    pub(crate) next_hostname_probe: Option<Millis>,
    pub(crate) created: Millis,
    /// The send time of the oldest unanswered ping.
    pub(crate) ping_sent: Option<Millis>,
    pub(crate) pong_received: Option<Millis>,
    /// The send time of the latest ping.
    pub(crate) pinged: Option<Millis>,
    /// The send time of the latest ping that the node has answered.
    pub(crate) acked_ping_sent: Option<Millis>,
    /// Like `acked_ping_sent`, for the answers that count towards the local node's write lease under the standard quorum.
    pub(super) renewed_from: Option<Millis>,
    /// The answer to a ping sent up to this time does not count, because the local node's role has been at stake since.
    pub(super) last_void_ping: Option<Millis>,
    /// When the latest Pub/Sub message was sent to the node.
    pub(crate) published: Option<Millis>,
    /// When any message was last received from the node.
    pub data_received: Option<Millis>,
    pub(crate) failed_at: Option<Millis>,
    /// When the local node last voted for a replica to replace this master.
    pub(crate) voted_at: Option<Millis>,
    /// When the local node last sent this peer a PONG. The peer may accept writes for one node timeout after that.
    pub(crate) answered_at: Option<Millis>,
    /// When, and for which replica, the local node voted in an automatic failover of this master.
    pub(crate) failover_vote: Option<(Millis, Peer)>,
    /// When this node last asked the local node for a vote, or to pause its writes for a manual failover.
    pub(crate) failover_requested_at: Option<Millis>,
    /// That request was a vote request without the forced flag.
    pub(super) has_unforced_request: bool,
    /// When this master was last known to have paused its writes, for a manual failover or after a restart.
    pub(super) paused_at: Option<Millis>,
    pub offset: u64,
    /// How much data this master had, and when. It is dropped when the master answers again.
    pub(super) data_report: Option<(DataReport, Millis)>,
    /// The time of the report for which the local node has last logged that it refuses this replica a vote.
    pub(super) refused_for: Option<Millis>,
    /// Since when the node has been a master with slots but no working replica.
    pub(crate) orphaned_at: Option<Millis>,
    /// Failure reports about the node: the reporter and the time of its latest report.
    pub(crate) reports: Vec<(Peer, Millis)>,
    /// The hash of the slot claim last processed from this peer, and the version of the slot table at that time. An
    /// identical claim is skipped until the table changes.
    pub(crate) processed_claim: Option<(u64, u64)>,
    /// During a handshake: the node's id came from gossip, and the reply must match it.
    pub(crate) has_expected_id: bool,
    /// Redstart's header extension (write lease and voter fields) from the node's last message. `None` if the node does
    /// not run Redstart.
    pub(crate) lease_header: Option<LeaseHeader>,
    /// The last write lease that the local node, as a voter, granted to this peer.
    pub(crate) grant_given: Option<Grant>,
    /// When the local node sent the latest lease request that this peer granted.
    pub(crate) grant_received: Option<Millis>,
    /// The send time of the last ping that the node has answered, as its PONG repeats it. `acked_ping_sent` can be later
    /// than that if several pings were unanswered.
    pub(super) echoed_ping_sent: Option<Millis>,
    /// When the node last asked for a vote, promise or acceptance, on its own clock.
    pub(super) consent_request_time: u64,
    /// In its last reply, this peer refused the local node a write lease, because the peer has voted in a newer epoch.
    pub(crate) needs_new_epoch: bool,
    /// The incarnation number in this peer's last ping, which changes when the peer loses its voter state file. `Some`
    /// also proves that the peer knows the local node.
    pub(crate) ping_incarnation: Option<u32>,
    /// The node has answered a MEET, but has not shown yet that it knows the local node. Pings to it are sent as MEET.
    pub(crate) repeats_meet: bool,
    /// When the local node saw this peer change from replica to master.
    pub(crate) promoted_at: Option<Millis>,
    /// The replica that has replaced this master in a failover. Shard ids cannot show this, because neither nodes.conf
    /// nor an UPDATE message has those of other nodes.
    pub(crate) successor: Option<NodeId>,
    pub(crate) is_valkey: bool,
    /// The node was flagged `noaddr` in nodes.conf.
    pub(crate) had_no_address: bool,
    /// The round-trip time of the last ping, in ms.
    pub(crate) round_trip: i64,
    /// A different address from which the node has connected, and when. It is adopted unless the recorded address still
    /// responds.
    pub(crate) pending_address: Option<(Address, Millis)>,
    /// The last PONG from the recorded address said that the node has given up its write lease.
    pub(crate) has_replied_without_lease: bool,
    /// When the first and the last request of this restarted master's current series of failover requests arrived.
    pub(super) request_series: Option<(Millis, Millis)>,
    /// The last address that the node itself has given over a protected link.
    pub(super) confirmed_address: Option<Address>,
    /// The recorded address has changed since the start, and since the node last confirmed it.
    pub(super) has_moved: bool,
    pub trust: Trust,
}

impl Node {
    pub(crate) fn new(id: NodeId, flags: Flags, address: Address, now: Millis) -> Node {
        Node {
            id,
            flags,
            address,
            client_address: ClientAddress::default(),
            hostname: Vec::new(),
            human_name: Vec::new(),
            shard: None,
            config_epoch: 0,
            slots: 0,
            master: None,
            link: Link::Down,
            refuses_connections: false,
            is_by_name: false,
            next_hostname_probe: None,
            created: now,
            ping_sent: None,
            pong_received: None,
            pinged: None,
            acked_ping_sent: None,
            renewed_from: None,
            last_void_ping: None,
            published: None,
            data_received: None,
            failed_at: None,
            voted_at: None,
            answered_at: None,
            failover_vote: None,
            failover_requested_at: None,
            has_unforced_request: false,
            paused_at: None,
            offset: 0,
            data_report: None,
            refused_for: None,
            orphaned_at: None,
            reports: Vec::new(),
            processed_claim: None,
            has_expected_id: false,
            lease_header: None,
            grant_given: None,
            grant_received: None,
            echoed_ping_sent: None,
            consent_request_time: 0,
            needs_new_epoch: false,
            ping_incarnation: None,
            repeats_meet: false,
            promoted_at: None,
            successor: None,
            is_valkey: false,
            had_no_address: flags.has(Flags::NO_ADDRESS),
            round_trip: 0,
            pending_address: None,
            has_replied_without_lease: false,
            request_series: None,
            confirmed_address: None,
            has_moved: false,
            trust: Trust::None,
        }
    }

    pub fn is_master(&self) -> bool {
        self.flags.has(Flags::MASTER)
    }

    /// Returns true for a master with at least one slot. These nodes are the voters unless there is an explicit voter
    /// configuration.
    pub fn owns_slots(&self) -> bool {
        self.is_master() && self.slots > 0
    }

    pub fn has_failed(&self) -> bool {
        self.flags.has(Flags::FAIL)
    }

    pub fn is_failing(&self) -> bool {
        self.flags.has(Flags::FAIL.or(Flags::PFAIL))
    }

    /// Returns true if a different node now responds at this node's address. Redis keeps serving the other slots in
    /// that case, so such a master is replaced if possible but never takes the cluster down.
    ///
    /// Returns false for a node that has not answered since startup, because all nodes may have restarted with new
    /// addresses. The exception is a node that nodes.conf already flagged `noaddr`.
    pub fn is_displaced(&self) -> bool {
        self.flags.has(Flags::NO_ADDRESS) && (self.acked_ping_sent.is_some() || self.had_no_address)
    }

    /// Returns true if the node supports the ping extensions added in Redis 7.2.
    pub(crate) fn supports_7_2_extensions(&self) -> bool {
        self.supports_extensions() || self.shard.is_some()
    }

    pub fn is_in_handshake(&self) -> bool {
        self.flags.has(Flags::HANDSHAKE)
    }

    /// Returns true for a Redstart node, which supports Redstart's extensions of the bus protocol.
    pub fn supports_extensions(&self) -> bool {
        self.lease_header.is_some()
    }

    /// Returns the node's id, followed by its human-readable name if it has one.
    pub(crate) fn display_name(&self) -> String {
        match self.human_name.is_empty() {
            true => self.id.to_string(),
            false => format!("{} ({})", self.id, self.human_name.escape_ascii()),
        }
    }
}

/// The node table. Most operations scan all nodes or look up one, so the nodes are stored contiguously, in the order of
/// `peers`.
pub struct Nodes {
    peers: Vec<Peer>,
    nodes: Vec<Node>,
    by_id: BTreeMap<NodeId, Peer>,
    next: u32,
    /// The blacklist: forgotten nodes, and the time until which gossip cannot add them again.
    forgotten: BTreeMap<NodeId, Millis>,
}

impl Nodes {
    pub(crate) fn new(myself: Node) -> Nodes {
        let (by_id, forgotten) = (BTreeMap::new(), BTreeMap::new());
        let mut nodes = Nodes { peers: Vec::new(), nodes: Vec::new(), by_id, next: 0, forgotten };
        nodes.insert(myself);
        nodes
    }

    pub(crate) fn insert(&mut self, node: Node) -> Peer {
        let peer = Peer(self.next);
        self.next += 1;
        self.by_id.insert(node.id, peer);
        self.peers.push(peer);
        self.nodes.push(node);
        peer
    }

    fn index_of(&self, peer: Peer) -> Option<usize> {
        // Fast path: unless many nodes were removed, the node's index is at or just below `peer.0`.
        let end = self.peers.len().min(peer.0 as usize + 1);
        let near = end.saturating_sub(8);
        match self.peers[near..end].iter().rposition(|other| *other == peer) {
            Some(index) => Some(near + index),
            None => self.peers[..near].binary_search(&peer).ok(),
        }
    }

    pub(crate) fn remove(&mut self, peer: Peer) -> Option<Node> {
        debug_assert_ne!(peer, MYSELF);
        let index = self.index_of(peer)?;
        self.peers.remove(index);
        let node = self.nodes.remove(index);
        self.unindex(node.id, peer);
        for other in &mut self.nodes {
            other.reports.retain(|(by, _)| *by != peer);
            if other.master == Some(peer) {
                other.master = None;
            }
        }
        self.on_replica_removed(node.master);
        Some(node)
    }

    /// Sets or clears a node's master. A master whose replicas fail stays a target for replica migration, but a master
    /// whose last replica is reassigned does not.
    pub(crate) fn set_master(&mut self, peer: Peer, master: Option<Peer>) {
        let before = std::mem::replace(&mut self[peer].master, master);
        if let Some(master) = master {
            self[master].flags.set(Flags::MIGRATE_TO, true);
        }
        if before != master {
            self.on_replica_removed(before);
        }
    }

    fn on_replica_removed(&mut self, master: Option<Peer>) {
        if let Some(master) = master
            && self.replicas_of(master).next().is_none()
            && let Some(master) = self.get_mut(master)
        {
            master.flags.set(Flags::MIGRATE_TO, false);
        }
    }

    /// Changes a node's id, for example when its handshake completes.
    pub(crate) fn rename(&mut self, peer: Peer, id: NodeId) {
        let Some(node) = self.get_mut(peer) else { return };
        let before = std::mem::replace(&mut node.id, id);
        self.unindex(before, peer);
        self.by_id.insert(id, peer);
    }

    /// Removes the id from the index only if it still maps to `peer`, because two handshakes may reach the same node.
    fn unindex(&mut self, id: NodeId, peer: Peer) {
        if self.by_id.get(&id) == Some(&peer) {
            self.by_id.remove(&id);
        }
    }

    pub fn find(&self, id: NodeId) -> Option<Peer> {
        self.by_id.get(&id).copied()
    }

    pub fn get(&self, peer: Peer) -> Option<&Node> {
        self.index_of(peer).map(|index| &self.nodes[index])
    }

    pub(crate) fn get_mut(&mut self, peer: Peer) -> Option<&mut Node> {
        self.index_of(peer).map(|index| &mut self.nodes[index])
    }

    pub fn me(&self) -> &Node {
        &self[MYSELF]
    }

    pub(crate) fn me_mut(&mut self) -> &mut Node {
        &mut self[MYSELF]
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        false
    }

    pub fn iter(&self) -> impl Iterator<Item = (Peer, &Node)> {
        self.peers.iter().copied().zip(&self.nodes)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (Peer, &mut Node)> {
        self.peers.iter().copied().zip(&mut self.nodes)
    }

    /// Returns the replicas of `master`.
    pub fn replicas_of(&self, master: Peer) -> impl Iterator<Item = (Peer, &Node)> {
        self.iter().filter(move |(_, node)| node.master == Some(master))
    }

    /// Returns the masters with slots, including failing ones.
    pub fn slot_owners(&self) -> impl Iterator<Item = (Peer, &Node)> {
        self.iter().filter(|(_, node)| node.owns_slots())
    }

    /// Returns the size of a majority of the masters with slots.
    pub fn quorum(&self) -> usize {
        self.slot_owners().count() / 2 + 1
    }

    pub(crate) fn forget(&mut self, id: NodeId, until: Millis) {
        self.forgotten.insert(id, until);
    }

    /// Returns true if this id is still blacklisted.
    pub(crate) fn is_forgotten(&mut self, id: NodeId, now: Millis) -> bool {
        self.forgotten.retain(|_, until| now.since(*until) < SAME_FORGET_MS);
        self.forgotten.get(&id).is_some_and(|until| *until > now)
    }

    /// Returns true if CLUSTER FORGET removed the node with this id within about the last minute.
    pub(crate) fn was_forgotten(&self, id: NodeId) -> bool {
        self.forgotten.contains_key(&id)
    }

    /// Returns true if this node has already applied the CLUSTER FORGET that blacklists `id` until `until`. If the
    /// forgotten node is in the table anyway, CLUSTER MEET has added it again since.
    pub(crate) fn has_applied_forget(&self, id: NodeId, until: Millis) -> bool {
        self.forgotten.get(&id).is_some_and(|known| until.since(*known) < SAME_FORGET_MS)
    }

    /// Returns the blacklisted ids, each with its remaining time in seconds.
    pub(crate) fn forgotten(&self, now: Millis) -> Vec<(NodeId, u64)> {
        let left = |until: &Millis| u64::try_from(until.since(now) / 1000).ok().filter(|seconds| *seconds > 0);
        let gone = self.forgotten.iter().filter(|(id, _)| self.find(**id).is_none());
        gone.filter_map(|(id, until)| Some((*id, left(until)?))).collect()
    }

    pub(crate) fn clear_blacklist(&mut self) {
        self.forgotten.clear();
    }
}

impl std::ops::Index<Peer> for Nodes {
    type Output = Node;

    fn index(&self, peer: Peer) -> &Node {
        self.get(peer).expect("this node is in the table")
    }
}

impl std::ops::IndexMut<Peer> for Nodes {
    fn index_mut(&mut self, peer: Peer) -> &mut Node {
        self.get_mut(peer).expect("this node is in the table")
    }
}
