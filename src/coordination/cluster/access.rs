//! Who may use the cluster bus: the members' keys, and the change from an open bus to a closed one.
//!
//! The server reports the key that protects each message's link. docs/internals/bus-access.md has the design.
//!
//! Invariants: a closed node accepts no message on a plain link. A node closes only if it has the key of every member,
//! so closing never disconnects one.
//!
//! Counterpart in C Redis: none.

use std::fmt;

use redstart_base::millis::Millis;

use super::core::{Cluster, Facts, Level, Via};
use super::nodes::{MYSELF, Node, Peer};
use super::wire::{Body, Message};

/// How long a cluster that is in use waits before it closes. Tools assign the slots first, and then send CLUSTER MEET
/// to all nodes, of which the last may be a Redis node.
const IN_USE_DELAY_MS: i64 = 1_000;
/// The same for an unused cluster, whose nodes a script may introduce one after another.
const UNUSED_DELAY_MS: i64 = 5_000;

/// An Ed25519 public key.
pub type BusKey = [u8; 32];

/// A node's state, as its messages announce it. The numbers are those of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// The node is open and cannot pair: it runs Redis or Valkey.
    #[default]
    Unsupported = 0,
    Open = 1,
    /// The node accepts plain links, but none of its members needs one.
    Ready = 2,
    Closed = 3,
}

impl Access {
    pub(super) fn from_bits(bits: u8) -> Access {
        [Access::Unsupported, Access::Open, Access::Ready, Access::Closed][usize::from(bits & 3)]
    }

    pub fn name(self) -> &'static str {
        match self {
            Access::Unsupported | Access::Open => "open",
            Access::Ready => "ready",
            Access::Closed => "closed",
        }
    }

    fn is_open(self) -> bool {
        matches!(self, Access::Unsupported | Access::Open)
    }
}

/// What the server's settings permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessPolicy {
    #[default]
    NoPassword,
    /// Every link needs a certificate or `cluster-secret`, which the server checks.
    Required,
    /// `cluster-bus-port-protected-mode no`.
    StayOpen,
    Close,
}

impl AccessPolicy {
    fn pairs(self) -> bool {
        matches!(self, AccessPolicy::StayOpen | AccessPolicy::Close)
    }
}

/// Why this node takes a member for a holder of the password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    #[default]
    None,
    /// The node was a member at its present address before this one began to pair, or has paired there and then gone
    /// back to a server that cannot.
    Inherited,
    Key(BusKey),
}

impl Trust {
    pub(super) fn parse(text: &[u8]) -> Option<Trust> {
        if text == b"inherited" {
            return Some(Trust::Inherited);
        }
        let byte = |digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        text.chunks(2).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok().map(Trust::Key)
    }
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trust::None => Ok(()),
            Trust::Inherited => f.write_str("inherited"),
            Trust::Key(key) => key.iter().try_for_each(|byte| write!(f, "{byte:02x}")),
        }
    }
}

/// Why a message is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has arrived on a plain link.
    NotPaired,
    /// Its sender wants to join a closed cluster, and would pass on the claims of any host.
    OpenSender,
}

#[derive(Default)]
pub(super) struct AccessState {
    policy: AccessPolicy,
    /// The node has paired, or was able to, since nodes.conf was created. Its members are then no longer inherited.
    pub has_begun_pairing: bool,
    pub is_closed: bool,
    /// This node has the key of every member. It is cached because each message header needs it.
    has_all_keys: bool,
    /// Since when the conditions for closing have held.
    may_close_since: Option<Millis>,
}

impl Message {
    fn access(&self) -> Access {
        self.lease_header.unwrap_or_default().access
    }
}

impl Node {
    pub fn key(&self) -> Option<BusKey> {
        if let Trust::Key(key) = self.trust { Some(key) } else { None }
    }

    /// Returns true if the node's last message has shown that it cannot pair.
    pub fn cannot_pair(&self) -> bool {
        self.data_received.is_some() && self.access() == Access::Unsupported
    }

    fn access(&self) -> Access {
        self.lease_header.unwrap_or_default().access
    }
}

impl Cluster {
    pub fn access(&self) -> Access {
        match &self.access {
            AccessState { is_closed: true, .. } | AccessState { policy: AccessPolicy::Required, .. } => Access::Closed,
            AccessState { policy: AccessPolicy::Close, has_all_keys: true, .. } => Access::Ready,
            _ => Access::Open,
        }
    }

    /// Returns the other nodes that have joined.
    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|(peer, node)| *peer != MYSELF && !node.is_in_handshake()).map(|(_, node)| node)
    }

    /// Returns a member that needs plain links, or accepts them for a reason of its own.
    fn open_member(&self) -> Option<&Node> {
        // The bus does not close before each member has answered, or is known to be down.
        let is_awaited = |node: &Node| !node.is_failing() && (node.data_received.is_some() || !self.access.is_closed);
        let is_open = |node: &&Node| node.access().is_open() && is_awaited(node);
        self.members().find(|node| node.key().is_none()).or_else(|| self.members().find(is_open))
    }

    /// Returns what keeps the bus from closing, or what keeps another member's bus open.
    pub fn why_open(&self) -> Option<String> {
        let node = match self.access.policy {
            AccessPolicy::Required => return None,
            AccessPolicy::NoPassword => return Some("this node has no password".to_owned()),
            AccessPolicy::StayOpen => return Some("cluster-bus-port-protected-mode is no".to_owned()),
            AccessPolicy::Close => self.open_member()?,
        };
        let cause = match node.key() {
            Some(_) if node.data_received.is_none() => "has not answered yet",
            Some(_) => "accepts plain links",
            None if node.is_failing() => "is down and has never proved the password",
            None if node.cannot_pair() => "runs Redis or Valkey",
            None => "has not proved the password",
        };
        Some(format!("node {} ({}, port {}) {cause}", node.id, node.address.host, node.address.port))
    }

    fn count_keys(&mut self) {
        let has_all_keys = self.members().all(|node| node.key().is_some());
        self.access.has_all_keys = has_all_keys;
    }

    pub fn set_access_policy(&mut self, policy: AccessPolicy) {
        self.access.policy = policy;
        if policy.pairs() && !std::mem::replace(&mut self.access.has_begun_pairing, true) {
            for (_, node) in self.nodes.iter_mut().filter(|(peer, node)| *peer != MYSELF && !node.is_in_handshake()) {
                (node.trust, node.has_moved) = (Trust::Inherited, false);
            }
            self.save_later();
        }
        if policy != AccessPolicy::Close && std::mem::take(&mut self.access.is_closed) {
            self.log(Level::Notice, "The password no longer decides who may use the cluster bus.");
            self.save_later();
        }
        self.count_keys();
    }

    /// Handles CLUSTER PROTECT, which closes the bus without waiting until the cluster is in use.
    pub fn protect(&mut self) -> Result<(), String> {
        if self.access() == Access::Closed {
            return Ok(());
        }
        if let Some(reason) = self.why_open() {
            return Err(format!("The cluster bus must stay open, because {reason}"));
        }
        self.close_bus();
        Ok(())
    }

    fn close_bus(&mut self) {
        debug_assert!(self.members().all(|node| node.key().is_some()));
        if !std::mem::replace(&mut self.access.is_closed, true) {
            self.log(Level::Notice, "The cluster bus now admits only nodes that prove the password.");
            self.save_later();
        }
    }

    pub(super) fn tick_access(&mut self, facts: &Facts) {
        let is_in_use = facts.has_keys || self.owners.unowned() == 0;
        let delay_ms = if is_in_use { IN_USE_DELAY_MS } else { UNUSED_DELAY_MS };
        let is_new = !is_in_use && self.members().next().is_none();
        if self.access() != Access::Ready || is_new || self.open_member().is_some() {
            self.access.may_close_since = None;
        } else if facts.now.since(*self.access.may_close_since.get_or_insert(facts.now)) >= delay_ms {
            self.close_bus();
        }
    }

    /// Decides whether `Cluster::on_message` may receive a message.
    pub fn admit(&mut self, via: Via, message: &Message, is_protected: bool) -> Result<(), Refusal> {
        let is_member = || self.find_member(message.sender, "").is_ok();
        // A PING from an unknown node changes nothing, and its reply shows who has this address now.
        let is_joining = || (matches!(via, Via::Outgoing(_)) || matches!(message.body, Body::Meet(_))) && !is_member();
        match (self.access(), message.access()) {
            _ if self.access.policy == AccessPolicy::Required => {}
            (Access::Closed, _) if !is_protected => return Err(Refusal::NotPaired),
            (Access::Closed, sender) if sender.is_open() && is_joining() => return Err(Refusal::OpenSender),
            (Access::Ready, Access::Closed) if is_protected && (is_member() || is_joining()) => self.close_bus(),
            // Only a node that cannot pair has a reason to join without it.
            (Access::Ready, Access::Unsupported) => {}
            (Access::Ready, _) if !is_protected && is_joining() && self.open_member().is_none() => {
                return Err(Refusal::NotPaired);
            }
            _ => {}
        }
        debug_assert!(is_protected || !self.access.is_closed || self.access.policy == AccessPolicy::Required);
        Ok(())
    }

    /// Records the key under which a member's message has arrived, after `Cluster::on_message`.
    pub fn record_key(&mut self, sender: Peer, via: Via, message: &Message, key: Option<BusKey>) {
        if message.body.ping_payload().is_none() || sender == MYSELF || self.nodes[sender].is_in_handshake() {
            return;
        }
        let node = &mut self.nodes[sender];
        let is_rolled_back = matches!(via, Via::Outgoing(_)) && message.access() == Access::Unsupported;
        let trust = match key {
            Some(key) if self.access.policy.pairs() || node.key().is_some() => Trust::Key(key),
            None if node.key().is_some() && is_rolled_back && node.has_moved => Trust::None,
            None if node.key().is_some() && is_rolled_back => Trust::Inherited,
            _ => node.trust,
        };
        if std::mem::replace(&mut node.trust, trust) != trust {
            self.save_later();
        }
        self.count_keys();
    }

    /// Returns the variables for nodes.conf.
    pub(super) fn access_vars(&self) -> String {
        if !self.access.has_begun_pairing {
            return String::new();
        }
        let trusted = self.nodes.iter().filter(|(_, node)| node.trust != Trust::None);
        let keys: String = trusted.map(|(_, node)| format!(" busKey-{} {}", node.id, node.trust)).collect();
        format!(" busClosed {}{keys}", u8::from(self.access.is_closed))
    }
}
