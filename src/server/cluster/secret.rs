//! Protected links: which connections on the bus port use TLS with this node's key, and which are refused.
//!
//! The key comes from `cluster-secret`, or from a secret of the node's own if it pairs. While the bus is open, a node
//! accepts both kinds of link. With `cluster-secret`, it tries TLS first and falls back to a plain link, and a node that
//! gets a secret closes its other links, so that its peers try TLS again. With `tls-cluster`, no key is used.
//!
//! A change of the secret closes the links that the new keys do not protect.
//!
//! Invariant: in protected mode, every new link is TLS from its first byte.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_coordination::cluster::access::{Access, BusKey, Refusal, Trust};
use redstart_coordination::cluster::{Host, Message, Node, NodeId, Via};
use redstart_os::net::tls::{self, Acceptor, Connector, SecretKeys, is_secret_mismatch};
use redstart_os::sys::{files, fsync, random};
use redstart_store::config::{BusProtection, Config, MasterAddr};

use super::bus::{host_of, master_address};
use super::{BusLink, ClusterNode};
use crate::Server;
use crate::runtime::event_loop::Reactor;
use crate::runtime::links::{LinkId, Links, Owner, is_tls_refusal};
use crate::runtime::tls::Tls;

/// The limit on unfinished incoming handshakes, in addition to a bus link and a query link for each known node.
const SPARE_HANDSHAKES: usize = 128;
const MIN_HANDSHAKE_TIMEOUT_MS: u64 = 1_000;
const LOG_INTERVAL_US: u64 = 60_000_000;
/// How long INFO reports a wrong secret after the last failed handshake.
const MISMATCH_REPORT_US: u64 = 5_000_000;

const WRONG_SECRET: &str =
    "the two nodes have a different cluster-secret. Each must accept the first secret of the other";
const PEER_HAS_NO_SECRET: &str = "it does not use cluster-secret. If it is a node of this cluster, give it the secret";
pub(super) const NOT_PAIRED: &str = "it has not proved the password. A Redstart node needs the same password. To admit \
    Redis or Valkey, set cluster-bus-port-protected-mode no on every node of this cluster";
const OPEN_SENDER: &str = "its bus is open, and the bus of this cluster is closed. INFO cluster there shows why. To \
    admit it anyway, set cluster-bus-port-protected-mode no on every node of this cluster";
pub(super) const UNEXPECTED_TLS: &str = "it uses cluster-secret or tls-cluster, and this node uses neither";

#[derive(Default)]
pub(crate) struct BusSecret {
    keys: Option<SecretKeys>,
    /// The node's own secret, until it is in its file.
    unsaved: Option<RunId>,
    /// The keys come from `cluster-secret`.
    is_configured: bool,
    /// The keys come from `cluster-secret`, and protected mode is on.
    is_required: bool,
    /// The bus has closed, and its plain links have been ended.
    is_closed: bool,
    /// The incoming links whose handshake may be unfinished, oldest first.
    handshakes: VecDeque<Handshake>,
    /// The nodes that have rejected this node's key. A TLS 1.3 client learns that only after it has connected, which
    /// is too late for the fallback in `Links`.
    rejected_by: BTreeSet<NodeId>,
    /// The peer and the time of the last handshake that failed because of a wrong secret.
    mismatch: Option<(Host, u64)>,
    /// When each reason for a failed handshake may be logged again.
    next_log_us: BTreeMap<&'static str, u64>,
}

struct Handshake {
    /// The key in `ClusterNode::incoming`.
    number: u64,
    link: LinkId,
    began_us: u64,
}

/// Returns the keys that the bus uses under `config`, if any.
pub(crate) fn derive_keys(config: &Config) -> Result<Option<SecretKeys>, String> {
    let Some(own) = config.cluster_secret.first().filter(|_| !config.tls_cluster) else { return Ok(None) };
    let keys = SecretKeys::derive(own, config.cluster_secret.get(1).map(String::as_str));
    keys.map(Some).map_err(|error| format!("Deriving a key from cluster-secret failed: {error}"))
}

fn bus_port_links(links: &Links) -> impl Iterator<Item = LinkId> {
    links.owned_by(|owner| matches!(owner, Owner::Bus(_) | Owner::Modules))
}

pub(crate) fn is_plain(links: &Links, link: LinkId) -> bool {
    links.established(link).is_some_and(|stream| !stream.is_tls())
}

fn is_protected(keys: Option<&SecretKeys>, links: &Links, link: LinkId) -> bool {
    keys.is_some_and(|keys| links.established(link).is_some_and(|stream| keys.protects(stream)))
}

impl BusSecret {
    pub(super) fn new(config: &Config) -> Result<BusSecret, String> {
        Ok(BusSecret::with(derive_keys(config)?, config))
    }

    fn with(keys: Option<SecretKeys>, config: &Config) -> BusSecret {
        let is_configured = keys.is_some();
        let is_required = is_configured && config.cluster_bus_port_protected_mode == BusProtection::Yes;
        BusSecret { keys, is_configured, is_required, ..BusSecret::default() }
    }

    /// Derives keys from the node's own secret, unless it has keys. A new secret only makes the node pair again.
    pub(super) fn ensure_keys(&mut self, path: &Path) {
        if self.keys.is_some() {
            return;
        }
        let stored = std::fs::read(path).ok().and_then(|text| RunId::parse(text.trim_ascii()));
        let secret = stored.unwrap_or_else(|| {
            let mut bytes = [0; RunId::LEN / 2];
            random::fill(&mut bytes).expect("AWS-LC aborts if it gets no random bytes");
            *self.unsaved.insert(RunId::from_bytes(&bytes))
        });
        self.keys = Some(SecretKeys::derive(secret.as_str(), None).expect("every seed gives an Ed25519 key"));
        // After the start, only the command that sets the first password leads here.
        let _exemption = fsync::allow(fsync::Exemption::Command);
        self.save_own_secret(path);
    }

    /// Writes the node's own secret if it is new. The shutdown repeats a write that has failed.
    pub(super) fn save_own_secret(&mut self, path: &Path) {
        let Some(secret) = self.unsaved else { return };
        match files::replace_file(path, format!("{secret}\n").as_bytes(), 0o600) {
            Ok(()) => self.unsaved = None,
            Err(error) => log::warn!(
                "Writing {} failed: {}. Without that file, this node must prove the password again after a restart.",
                path.display(),
                reason(&error)
            ),
        }
    }

    pub(super) fn own_key(&self) -> BusKey {
        self.keys.as_ref().map(|keys| keys.own).unwrap_or_default()
    }

    /// Replaces the paired keys that new links may present.
    pub(super) fn accept(&self, paired: BTreeSet<BusKey>) {
        if let Some(keys) = self.keys.as_ref().filter(|_| !self.is_required) {
            keys.set_paired(paired);
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_configured
    }

    pub(crate) fn is_required(&self) -> bool {
        self.is_required
    }

    pub(super) fn is_rejected_by(&self, node: &Node) -> bool {
        self.rejected_by.contains(&node.id)
    }

    /// Returns the acceptor that every incoming connection must pass, in protected mode.
    pub(super) fn required_acceptor(&self) -> Option<&Acceptor> {
        self.keys.as_ref().filter(|_| self.is_required).map(|keys| &keys.acceptor)
    }

    /// Returns true if a link to `node` must not fall back to a plain one.
    pub(crate) fn insists_on_tls(&self, node: &Node) -> bool {
        !self.is_open() || node.key().is_some() && !self.is_rejected_by(node)
    }

    /// Returns the connector for the bus port of a node, or `None` for a plain link. With `is_paired`, the node is known
    /// to accept this node's key.
    pub(crate) fn connector(&self, config: &Config, tls: &Tls, to: &Node, is_paired: bool) -> Option<Connector> {
        let Some(keys) = &self.keys else { return tls.connector.clone().filter(|_| config.tls_cluster) };
        let mut connector = keys.connector.clone();
        connector.is_optional = !is_paired && !self.insists_on_tls(to);
        (!connector.is_optional || self.is_configured && !self.is_rejected_by(to)).then_some(connector)
    }

    /// Returns true if `masterauth` may be sent to the client port of `node`. Its address may come from nodes.conf, or
    /// from the time when the bus was open.
    pub(super) fn trusts_address_of(&self, node: &Node) -> bool {
        self.is_open() || node.is_address_confirmed()
    }

    fn is_open(&self) -> bool {
        !self.is_required && !self.is_closed
    }

    /// Switches to the keys of a changed configuration, and closes the links that they do not protect.
    pub(crate) fn replace_keys(&mut self, links: &mut Links, keys: Option<SecretKeys>, config: &Config) {
        if self.is_configured || keys.is_some() {
            // With the first secret, all links end, so that the peers see this node present its key.
            let kept = keys.as_ref().filter(|_| self.is_configured);
            let outdated: Vec<_> = bus_port_links(links).filter(|link| !is_protected(kept, links, *link)).collect();
            outdated.into_iter().for_each(|link| links.abort(link));
        } else if !config.tls_cluster {
            return;
        }
        *self = BusSecret::with(keys, config);
    }
}

impl ClusterNode {
    /// Returns the established bus links and query links that do not use TLS.
    pub(crate) fn plain_links<'a>(&'a self, links: &'a Links) -> impl Iterator<Item = LinkId> + 'a {
        bus_port_links(links).filter(|link| is_plain(links, *link) && !self.pairings.has(*link))
    }

    /// Returns the host with a wrong secret, while it keeps trying or has fallen back to a plain link.
    pub(crate) fn mismatched_host(&self, links: &Links, now_us: u64) -> Option<Host> {
        let (host, at_us) = self.secret.mismatch?;
        let mut streams = self.plain_links(links).filter_map(|link| links.established(link));
        (streams.any(|stream| host_of(stream.peer()) == host) || now_us < at_us + MISMATCH_REPORT_US).then_some(host)
    }

    pub(super) fn end_plain_links_if_closed(&mut self, links: &mut Links) {
        let is_closed = self.pairs() && self.core.access() == Access::Closed;
        if !std::mem::replace(&mut self.secret.is_closed, is_closed) && is_closed {
            self.plain_links(links).collect::<Vec<_>>().into_iter().for_each(|link| links.abort(link));
        }
    }

    /// Returns true if an incoming link may only pair.
    pub(super) fn must_pair(&self, links: &Links, link: LinkId) -> bool {
        self.secret.is_closed && is_plain(links, link)
    }

    /// Returns true if this node may send `requirepass` to the client port of `node`.
    pub(super) fn may_send_requirepass(&self, node: &Node) -> bool {
        self.core.settings.is_tls || node.is_address_confirmed() || node.trust == Trust::Inherited
    }

    pub(super) fn handshake_timeout_us(&self) -> u64 {
        self.core.settings.node_timeout.unsigned_abs().max(MIN_HANDSHAKE_TIMEOUT_MS).saturating_mul(1000)
    }

    /// Returns an error that names a node from which protected mode with `keys` would separate this one.
    pub(crate) fn check_links_are_protected(&self, links: &Links, keys: &SecretKeys) -> Result<(), String> {
        let nodes = self.core.nodes();
        for (peer, node) in nodes.iter().filter(|(_, node)| node.id != nodes.me().id && !node.is_in_handshake()) {
            let incoming = self.incoming.values().filter(|from| from.node == Some(node.id)).map(|from| from.link);
            let problem = if incoming.clone().chain(self.outgoing.get(&peer).copied()).any(|link| is_plain(links, link))
            {
                "has a plain link"
            } else if !node.is_failing() && !incoming.clone().any(|link| is_protected(Some(keys), links, link)) {
                // Only an incoming link shows that both sides accept each other.
                "has no protected link yet"
            } else {
                continue;
            };
            return Err(format!(
                "node {} at {}:{} {problem}. Set the same cluster-secret on every node, and try again",
                node.id, node.address.host, node.address.port
            ));
        }
        Ok(())
    }

    /// Starts to track the handshake of the link that was accepted last.
    pub(super) fn begin_handshake(&mut self, links: &mut Links, link: LinkId, now_us: u64) {
        let Some(keys) = &self.secret.keys else { return };
        if !self.secret.is_required() {
            links.offer_tls(link, &keys.acceptor);
        }
        self.secret.handshakes.push_back(Handshake { number: self.accepted, link, began_us: now_us });
    }

    /// Closes the handshakes that are too old or too many. The oldest go first, so that idle connections cannot keep
    /// a node out.
    pub(super) fn limit_handshakes(&mut self, net: &mut Reactor, links: &mut Links, now_us: u64) {
        let limit = SPARE_HANDSHAKES + 2 * self.core.nodes().len();
        let (timeout_us, mut handshakes) = (self.handshake_timeout_us(), std::mem::take(&mut self.secret.handshakes));
        let is_unfinished = |link| links.established(link).is_none() || self.must_pair(links, link);
        handshakes.retain(|it| self.incoming.contains_key(&it.number) && is_unfinished(it.link));
        while let Some(oldest) = handshakes.front()
            && (handshakes.len() > limit || now_us.saturating_sub(oldest.began_us) > timeout_us)
        {
            links.close(net, oldest.link);
            self.incoming.remove(&oldest.number);
            self.pairings.forget(oldest.link);
            handshakes.pop_front();
        }
        self.secret.handshakes = handshakes;
    }

    /// Returns the key that protects a link.
    pub(super) fn key_of(&self, links: &Links, link: LinkId) -> Option<BusKey> {
        links.established(link).filter(|_| self.secret.keys.is_some()).and_then(tls::peer_key)
    }

    /// Returns true for a plain link, and for one that has remained from the time of `tls-cluster`.
    pub(super) fn lacks_key(&self, links: &Links, link: LinkId) -> bool {
        links.established(link).is_some() && self.key_of(links, link).is_none()
    }

    pub(super) fn log_refusal(&mut self, end: BusLink, refusal: Refusal, now_us: u64) {
        self.log_failed_handshake(end, if refusal == Refusal::OpenSender { OPEN_SENDER } else { NOT_PAIRED }, now_us);
    }

    /// Records what a message proves about its sender. With `is_tls`, `key` or a certificate protects its link.
    pub(super) fn confirm_sender(&mut self, is_tls: bool, key: Option<BusKey>, via: Via, message: &Message) {
        let Some(sender) = self.core.nodes().find(message.sender) else { return };
        self.core.record_key(sender, via, message, key);
        if is_tls {
            self.core.confirm_address(sender, via, message);
            self.secret.rejected_by.remove(&message.sender);
        }
    }

    /// Handles the error that has ended a link. Returns true if a key is its cause.
    pub(super) fn on_secret_error(&mut self, end: BusLink, error: &io::Error, was_up: bool, now_us: u64) -> bool {
        if self.secret.keys.is_none() {
            return false;
        }
        let is_mismatch = is_secret_mismatch(error);
        if let BusLink::Outgoing(peer) = end
            && (is_mismatch || !was_up && is_tls_refusal(error))
        {
            let nodes = self.core.nodes();
            self.secret.rejected_by.retain(|id| nodes.find(*id).is_some());
            self.secret.rejected_by.extend(nodes.get(peer).map(|node| node.id));
        }
        let is_invalid = error.kind() == io::ErrorKind::InvalidData;
        // A node that pairs logs the result of that instead.
        if is_invalid && self.secret.is_configured && !self.pairs() {
            self.log_failed_handshake(end, if is_mismatch { WRONG_SECRET } else { PEER_HAS_NO_SECRET }, now_us);
            if is_mismatch {
                self.secret.mismatch = Some((self.remote_host(end), now_us));
            }
        }
        is_invalid
    }

    pub(super) fn log_failed_handshake(&mut self, end: BusLink, reason: &'static str, now_us: u64) {
        let next_us = self.secret.next_log_us.entry(reason).or_default();
        if now_us >= *next_us {
            *next_us = now_us + LOG_INTERVAL_US;
            let host = self.remote_host(end);
            log::warn!("The cluster bus handshake with {host} failed: {reason}. This is logged at most once a minute.");
        }
    }

    fn remote_host(&self, end: BusLink) -> Host {
        let host = match end {
            BusLink::Outgoing(peer) => self.core.nodes().get(peer).map(|node| node.address.host),
            BusLink::Incoming(number) => self.incoming.get(&number).map(|from| from.remote),
        };
        host.unwrap_or_default()
    }
}

impl Server {
    /// Returns `None` if this replica must wait until the master at this address has confirmed it. Otherwise returns
    /// whether it may send `requirepass` there.
    pub(crate) fn trust_in_master(&self, host: &str, port: u16) -> Option<bool> {
        let Some(own) = &self.cluster else { return Some(false) };
        let is_there = |address: MasterAddr| address.host == host && address.port == port;
        let nodes = || {
            let all = own.core.nodes().iter().map(|(_, node)| node);
            all.filter(|node| is_there(master_address(&self.config, &own.core, &node.address)))
        };
        let may_send = nodes().any(|node| own.may_send_requirepass(node));
        let awaits_key = !may_send && self.config.masterauth.is_empty() && nodes().any(|node| node.key().is_some());
        let is_confirmed = own.secret.is_open() || nodes().any(Node::is_address_confirmed);
        (is_confirmed && !awaits_key).then_some(may_send)
    }
}
