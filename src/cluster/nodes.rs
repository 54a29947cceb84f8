//! [`Nodes`]: what this node knows of itself and of the others.
//!
//! *Duty:* find nodes by name and by [`Peer`], remember who follows whom and who is forgotten.
//! *Does not know:* slots beyond how many a node has; what is sent to whom. *Invariants:* a [`Peer`] is never used twice,
//! and the first one is this node; a replica's master is a node of the table. *Counterpart in C Redis:* `clusterNode`,
//! `server.cluster->nodes`, `nodes_black_list`.

use std::collections::BTreeMap;
use std::fmt;

use super::NodeId;
use super::addresses::ClientAddress;
use super::voters::Grant;
use super::wire::LeaseHeader;
use crate::base::millis::Millis;

/// Nodes tell each other of one FORGET late and in whole seconds: two times that differ by less belong to the same one.
const SAME_FORGET_MS: i64 = 5_000;

/// What a node is, as the bus and nodes.conf say it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u16);

/// As they stand in messages.
impl Flags {
    pub const NONE: Flags = Flags(0);
    pub const MASTER: Flags = Flags(1);
    pub const REPLICA: Flags = Flags(2);
    /// It does not answer this node.
    pub const PFAIL: Flags = Flags(4);
    /// It does not answer a majority.
    pub const FAIL: Flags = Flags(8);
    pub const MYSELF: Flags = Flags(16);
    /// Its name is not known yet.
    pub const HANDSHAKE: Flags = Flags(32);
    /// Nobody knows where it is.
    pub const NO_ADDRESS: Flags = Flags(64);
    /// It is to be greeted with MEET.
    pub const MEET: Flags = Flags(128);
    /// It had replicas, so replicas of others may come to its help.
    pub const MIGRATE_TO: Flags = Flags(256);
    pub const NO_FAILOVER: Flags = Flags(512);
    /// Valkey sets this in its headers (support for light headers). Redis does not.
    pub const VALKEY: Flags = Flags(2048);

    pub fn from_bits(bits: u16) -> Flags {
        Flags(bits)
    }

    pub fn bits(self) -> u16 {
        self.0
    }

    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub fn has(self, any: Flags) -> bool {
        self.0 & any.0 != 0
    }

    /// Whether it is a master or a replica.
    pub fn role(self) -> Flags {
        Flags(self.0 & (Flags::MASTER.0 | Flags::REPLICA.0))
    }

    pub fn set(&mut self, flags: Flags, on: bool) {
        if on { self.0 |= flags.0 } else { self.0 &= !flags.0 }
    }
}

/// An address in words, as nodes tell it: mostly an IP address. Empty: not known.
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
    pub const MAX: usize = 45;

    /// `None`: it is too long, or no word of a line.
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
        std::str::from_utf8(self.as_bytes()).expect("it is ASCII")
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
    /// The client port with the transport of the bus: the TLS port if `tls-cluster` is set, otherwise the plain port.
    pub port: u16,
    /// The client port with the other transport, or 0.
    pub secondary_port: u16,
    pub bus_port: u16,
}

/// A node of the table, whatever its name is by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer(pub u32);

pub const MYSELF: Peer = Peer(0);

/// Our connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Down,
    /// The driver was asked for it.
    Connecting,
    Up {
        since: Millis,
    },
}

/// One node. A time of `None` is one that never was.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: NodeId,
    pub flags: Flags,
    pub address: Address,
    pub client_address: ClientAddress,
    pub hostname: Vec<u8>,
    pub human_name: Vec<u8>,
    pub shard: Option<NodeId>,
    pub config_epoch: u64,
    /// How many slots it owns.
    pub slots: u32,
    pub master: Option<Peer>,
    pub link: Link,
    /// The connection leads to where its name leads, and not to its address.
    pub is_by_name: bool,
    /// When that was tried last.
    pub looked_up_at: Option<Millis>,
    pub created: Millis,
    /// The oldest ping that it has not answered.
    pub ping_sent: Option<Millis>,
    pub pong_received: Option<Millis>,
    /// The newest ping.
    pub pinged: Option<Millis>,
    /// When the newest ping was sent that it has answered.
    pub acked_ping_sent: Option<Millis>,
    /// Any message from it.
    pub data_received: Option<Millis>,
    pub failed_at: Option<Millis>,
    /// When this node last voted for a successor of it.
    pub voted_at: Option<Millis>,
    /// When this node last answered it: it may write for a timeout from then on.
    pub answered_at: Option<Millis>,
    /// This node has voted for a successor who takes over because it is silent: when, and for whom.
    pub failover_vote: Option<(Millis, Peer)>,
    pub offset: u64,
    /// Since when it is a master with slots and without a replica that works.
    pub orphaned_at: Option<Millis>,
    /// Who says that it does not answer, and when he said so last.
    pub reports: Vec<(Peer, Millis)>,
    /// The last slots that it claimed, and the state of the table of slots when all was said about that.
    pub processed_claim: Option<(u64, u64)>,
    /// In a handshake: others have told the name that it must have.
    pub has_expected_id: bool,
    /// What it has said last of those who decide. `None`: it is not Redstart.
    pub lease_header: Option<LeaseHeader>,
    /// With a list of voters: what this node has let it do, and the newest question to it that it has let this node write
    /// for.
    pub grant_given: Option<Grant>,
    pub grant_received: Option<Millis>,
    /// Its last reply refused this node a lease because it has voted in a newer epoch.
    pub needs_new_epoch: bool,
    /// The token in its last ping. A node that pings this node knows it.
    pub ping_incarnation: Option<u32>,
    /// It has answered a MEET but has not connected back. Until this time pings to it are sent as MEET.
    pub meet_until: Option<Millis>,
    /// When this node saw it change from replica to master.
    pub promoted_at: Option<Millis>,
    pub is_valkey: bool,
    /// nodes.conf had it as `noaddr`.
    pub had_no_address: bool,
    /// How long its last reply took, in ms.
    pub round_trip: i64,
    /// A different address from which it has connected, and when. It is adopted unless the recorded one still answers.
    pub pending_address: Option<(Address, Millis)>,
}

impl Node {
    pub fn new(id: NodeId, flags: Flags, address: Address, now: Millis) -> Node {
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
            is_by_name: false,
            looked_up_at: None,
            created: now,
            ping_sent: None,
            pong_received: None,
            pinged: None,
            acked_ping_sent: None,
            data_received: None,
            failed_at: None,
            voted_at: None,
            answered_at: None,
            failover_vote: None,
            offset: 0,
            orphaned_at: None,
            reports: Vec::new(),
            processed_claim: None,
            has_expected_id: false,
            lease_header: None,
            grant_given: None,
            grant_received: None,
            needs_new_epoch: false,
            ping_incarnation: None,
            meet_until: None,
            promoted_at: None,
            is_valkey: false,
            had_no_address: flags.has(Flags::NO_ADDRESS),
            round_trip: 0,
            pending_address: None,
        }
    }

    pub fn is_master(&self) -> bool {
        self.flags.has(Flags::MASTER)
    }

    /// A master that takes part in decisions.
    pub fn owns_slots(&self) -> bool {
        self.is_master() && self.slots > 0
    }

    pub fn has_failed(&self) -> bool {
        self.flags.has(Flags::FAIL)
    }

    pub fn is_failing(&self) -> bool {
        self.flags.has(Flags::FAIL.or(Flags::PFAIL))
    }

    /// It does not answer where it was, and has a name that may lead to where it is.
    pub fn is_unreachable_with_hostname(&self) -> bool {
        (self.is_failing() || self.flags.has(Flags::NO_ADDRESS)) && !self.hostname.is_empty()
    }

    /// The name is tried in turn with the address.
    pub fn is_lookup_due(&self, now: Millis, node_timeout: i64) -> bool {
        self.looked_up_at.is_none_or(|at| now.since(at) > node_timeout / 2)
    }

    /// Returns true if another node has taken this node's address. Redis keeps serving the other slots then, so such a
    /// master is replaced if possible but never stops the cluster. An address that is wrong from the start does not count:
    /// all nodes may have restarted with new ones.
    pub fn is_displaced(&self) -> bool {
        self.flags.has(Flags::NO_ADDRESS) && (self.acked_ping_sent.is_some() || self.had_no_address)
    }

    /// It knows what 7.2 has added to pings.
    pub fn supports_7_2_extensions(&self) -> bool {
        self.supports_extensions() || self.shard.is_some()
    }

    pub fn is_in_handshake(&self) -> bool {
        self.flags.has(Flags::HANDSHAKE)
    }

    /// It knows what only Redstart says.
    pub fn supports_extensions(&self) -> bool {
        self.lease_header.is_some()
    }

    /// Returns true for a node of Redstart 0.1.0.
    pub fn is_revision_1(&self) -> bool {
        self.supports_extensions() && !self.is_revision_2()
    }

    /// Returns true for a Redstart node with [`Stamp::is_revision_2`].
    pub fn is_revision_2(&self) -> bool {
        self.lease_header.is_some_and(|header| header.is_revision_2)
    }

    /// Its name, and how people call it.
    pub fn display_name(&self) -> String {
        match self.human_name.is_empty() {
            true => self.id.to_string(),
            false => format!("{} ({})", self.id, self.human_name.escape_ascii()),
        }
    }
}

/// Most of what a node does goes through all of them, or looks one up: so they lie side by side, in the order of `peers`.
pub struct Nodes {
    peers: Vec<Peer>,
    nodes: Vec<Node>,
    by_id: BTreeMap<NodeId, Peer>,
    next: u32,
    /// Nodes that were forgotten, and until when nobody may bring them back.
    forgotten: BTreeMap<NodeId, Millis>,
}

impl Nodes {
    pub fn new(myself: Node) -> Nodes {
        let (by_id, forgotten) = (BTreeMap::new(), BTreeMap::new());
        let mut nodes = Nodes { peers: Vec::new(), nodes: Vec::new(), by_id, next: 0, forgotten };
        nodes.insert(myself);
        nodes
    }

    pub fn insert(&mut self, node: Node) -> Peer {
        let peer = Peer(self.next);
        self.next += 1;
        self.by_id.insert(node.id, peer);
        self.peers.push(peer);
        self.nodes.push(node);
        peer
    }

    fn index_of(&self, peer: Peer) -> Option<usize> {
        // As long as few were removed it is near.
        let end = self.peers.len().min(peer.0 as usize + 1);
        let near = end.saturating_sub(8);
        match self.peers[near..end].iter().rposition(|other| *other == peer) {
            Some(index) => Some(near + index),
            None => self.peers[..near].binary_search(&peer).ok(),
        }
    }

    pub fn remove(&mut self, peer: Peer) -> Option<Node> {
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

    /// A node follows another master, or none. Who had replicas and has lost them gets one of others, but not who had them
    /// taken away.
    pub fn set_master(&mut self, peer: Peer, master: Option<Peer>) {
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

    /// A node has told its name.
    pub fn rename(&mut self, peer: Peer, id: NodeId) {
        let Some(node) = self.get_mut(peer) else { return };
        let before = std::mem::replace(&mut node.id, id);
        self.unindex(before, peer);
        self.by_id.insert(id, peer);
    }

    /// Two that shake hands may turn out to be one.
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

    pub fn get_mut(&mut self, peer: Peer) -> Option<&mut Node> {
        self.index_of(peer).map(|index| &mut self.nodes[index])
    }

    pub fn me(&self) -> &Node {
        &self[MYSELF]
    }

    pub fn me_mut(&mut self) -> &mut Node {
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

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Peer, &mut Node)> {
        self.peers.iter().copied().zip(&mut self.nodes)
    }

    /// Those that follow `master`.
    pub fn replicas_of(&self, master: Peer) -> impl Iterator<Item = (Peer, &Node)> {
        self.iter().filter(move |(_, node)| node.master == Some(master))
    }

    /// The masters that decide, those that do not answer included.
    pub fn slot_owners(&self) -> impl Iterator<Item = (Peer, &Node)> {
        self.iter().filter(|(_, node)| node.owns_slots())
    }

    /// How many of them a decision takes.
    pub fn quorum(&self) -> usize {
        self.slot_owners().count() / 2 + 1
    }

    pub fn forget(&mut self, id: NodeId, until: Millis) {
        self.forgotten.insert(id, until);
    }

    /// Whether this name may not come back yet.
    pub fn is_forgotten(&mut self, id: NodeId, now: Millis) -> bool {
        self.forgotten.retain(|_, until| now.since(*until) < SAME_FORGET_MS);
        self.forgotten.get(&id).is_some_and(|until| *until > now)
    }

    /// Returns true if this id was forgotten about a minute ago or less.
    pub fn was_forgotten(&self, id: NodeId) -> bool {
        self.forgotten.contains_key(&id)
    }

    /// Whether this node has heard of that FORGET before. If it knows the other all the same, that was met again since.
    pub fn has_applied_forget(&self, id: NodeId, until: Millis) -> bool {
        self.forgotten.get(&id).is_some_and(|known| until.since(*known) < SAME_FORGET_MS)
    }

    /// Who is to stay away, and for how many seconds more.
    pub fn forgotten(&self, now: Millis) -> Vec<(NodeId, u64)> {
        let left = |until: &Millis| u64::try_from(until.since(now) / 1000).ok().filter(|seconds| *seconds > 0);
        let gone = self.forgotten.iter().filter(|(id, _)| self.find(**id).is_none());
        gone.filter_map(|(id, until)| Some((*id, left(until)?))).collect()
    }

    pub fn clear_blacklist(&mut self) {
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
