//! [`Peers`]: the connections on which this node sends the messages of its modules.
//!
//! They are separate from the links of the cluster bus, so that a large answer cannot delay a ping.
//!
//! Invariants: a connection is closed when the cluster bus reports its node as failing or at another address, and when it
//! has received nothing for the node timeout.

use std::collections::BTreeMap;

use redstart_coordination::cluster::access::Trust;
use redstart_coordination::cluster::coverage::Assignment;
use redstart_coordination::cluster::{Cluster, Host, Node, NodeId};
use redstart_store::call::CmdError;
use redstart_store::config::Config;

use super::logins::Logins;
use super::messages::{Command, Message, PING_ID, Request, SIGNATURE};
use crate::client::acl::AclState;
use crate::cluster::secret::{BusSecret, is_plain};
use crate::runtime::event_loop::Reactor;
use crate::runtime::links::{LinkId, Links, Owner, Target};
use crate::runtime::tls::Tls;

/// A node that leaves this many bytes unread, as during a long script, gets no further messages.
const MAX_UNSENT: usize = 16 << 20;
const MAX_PING_INTERVAL_US: u64 = 1_000_000;
/// Logins are repeated, because the other node can get a user later. This pause for each user limits the traffic.
const LOGIN_INTERVAL_US: u64 = 20_000;

/// The parts of the server that sending a message needs.
pub(super) struct Network<'a> {
    pub cluster: &'a Cluster,
    pub acl: &'a AclState,
    pub links: &'a mut Links,
    pub net: &'a mut Reactor,
    pub config: &'a Config,
    pub tls: &'a Tls,
    pub secret: &'a BusSecret,
    /// This node pairs, so it exchanges password proofs only with the nodes that it trusts.
    pub pairs: bool,
    pub now_us: u64,
}

#[derive(Default)]
pub(super) struct Peers {
    links: BTreeMap<NodeId, PeerLink>,
}

struct PeerLink {
    id: LinkId,
    address: (Host, u16),
    next_ping_us: u64,
    next_login_us: u64,
    /// The sum of the ping intervals since the last input. Unlike elapsed time, it leaves out this node's own stalls.
    silence_us: u64,
}

pub(super) fn find(cluster: &Cluster, id: NodeId) -> Option<&Node> {
    cluster.nodes().get(cluster.nodes().find(id)?)
}

/// Returns the address of a node for an error message, or its id if the node is unknown.
pub(super) fn describe(cluster: &Cluster, id: NodeId) -> String {
    find(cluster, id).map_or_else(|| id.to_string(), |node| format!("{}:{}", node.address.host, node.address.port))
}

pub(super) fn unreachable(cluster: &Cluster, id: NodeId) -> CmdError {
    CmdError::text(format!("CLUSTERDOWN The command needs the node {}, which cannot be reached", describe(cluster, id)))
}

pub(super) fn unsupported(node: &Node) -> CmdError {
    CmdError::text(format!(
        "ERR search and time series queries over a cluster are not supported by the master {}:{}, which runs another \
         server",
        node.address.host, node.address.port
    ))
}

impl Peers {
    /// Returns the link to a node, and opens it if necessary.
    pub(super) fn link_to(&mut self, network: &mut Network<'_>, to: NodeId) -> Result<LinkId, CmdError> {
        let cluster = network.cluster;
        let node = find(cluster, to).filter(|node| !node.is_failing() && node.data_received.is_some());
        let node = node.ok_or_else(|| unreachable(cluster, to))?;
        if node.lacks_shard_queries() {
            return Err(unsupported(node));
        }
        if network.pairs && node.trust != Trust::Inherited && !network.secret.insists_on_tls(node) {
            return Err(CmdError::text(format!(
                "NOPERM The command needs the node {}, which has not proved the password on the cluster bus",
                describe(cluster, to)
            )));
        }
        Ok(self.links.entry(to).or_insert_with(|| network.connect(node)).id)
    }

    pub(super) fn send(&mut self, network: &mut Network<'_>, to: NodeId, message: &Message) -> Result<(), CmdError> {
        let link = self.link_to(network, to)?;
        if network.links.unsent(link) > MAX_UNSENT {
            return Err(unreachable(network.cluster, to));
        }
        let frame = message.to_frame().ok_or(CmdError::Fixed("ERR the command is too large to send to other nodes"))?;
        network.links.send(link, &frame);
        Ok(())
    }

    /// Records that `link` has had an event. Returns its node if this node has opened it.
    pub(super) fn on_event(&mut self, link: LinkId) -> Option<NodeId> {
        let (node, link) = self.links.iter_mut().find(|(_, known)| known.id == link)?;
        link.silence_us = 0;
        Some(*node)
    }

    /// Forgets the link to a node, which has been closed.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.links.remove(&node);
    }

    /// Sends the pings that are due. Closes the links that no longer reach their nodes, and returns these nodes.
    pub(super) fn check_links(&mut self, network: &mut Network<'_>, logins: &Logins) -> Vec<NodeId> {
        let mut closed = Vec::new();
        self.links.retain(|id, link| {
            let is_current = |node: &&Node| {
                let has_got_key = network.secret.insists_on_tls(node) && is_plain(network.links, link.id);
                !node.is_failing() && !has_got_key && link.address == (node.address.host, node.address.bus_port)
            };
            match find(network.cluster, *id).filter(is_current) {
                Some(node) if link.silence_us <= network.node_timeout_us() => {
                    if network.now_us >= link.next_ping_us {
                        link.ping(network, *id, logins.is_member(network, node));
                    }
                    return true;
                }
                Some(_) => log::warn!(
                    "The connection for search queries to node {} has been silent for the node timeout. Reconnecting.",
                    describe(network.cluster, *id)
                ),
                None => {}
            }
            network.links.close(network.net, link.id);
            closed.push(*id);
            false
        });
        closed
    }
}

impl PeerLink {
    fn ping(&mut self, network: &mut Network<'_>, node: NodeId, may_log_in: bool) {
        let interval_us = MAX_PING_INTERVAL_US.min(network.node_timeout_us() / 4);
        self.next_ping_us = network.now_us + interval_us;
        self.silence_us += interval_us;
        let mut names = Vec::new();
        if may_log_in && network.now_us >= self.next_login_us {
            let users = network.acl.users.iter().filter(|user| user.enabled && !user.passwords.is_empty());
            names.extend(users.map(|user| user.name.to_vec()));
            self.next_login_us = network.now_us + LOGIN_INTERVAL_US * names.len() as u64;
        }
        if names.is_empty() {
            names.push(Vec::new());
        }
        for user in names {
            let request = network.request(node, Command { user, ..Command::default() }, None);
            network.links.send_batched(self.id, &Message::Request(PING_ID, request).to_frame().unwrap_or_default());
        }
    }
}

impl Network<'_> {
    pub(super) fn node_timeout_us(&self) -> u64 {
        self.config.cluster_node_timeout.saturating_mul(1000)
    }

    pub(super) fn request(&self, receiver: NodeId, command: Command, assignment: Option<Assignment>) -> Box<Request> {
        let user = self.acl.users.by_name(&command.user);
        let proofs = user.map(|user| user.password_proofs(receiver.as_bytes())).unwrap_or_default();
        Box::new(Request { sender: self.cluster.nodes().me().id, receiver, command, proofs, assignment })
    }

    fn connect(&mut self, node: &Node) -> PeerLink {
        let tls = self.secret.connector(self.config, self.tls, node, false);
        let target = Target {
            host: node.address.host.as_str(),
            port: node.address.bus_port,
            source: self.config.bind_source_addr.parse().ok(),
            limit_us: Some(self.node_timeout_us()),
            tls: tls.as_ref(),
        };
        let id = self.links.open(self.net, Owner::Modules, &target, self.now_us);
        self.links.send(id, SIGNATURE);
        let address = (node.address.host, node.address.bus_port);
        let mut link = PeerLink { id, address, next_ping_us: 0, next_login_us: 0, silence_us: 0 };
        if node.owns_slots() {
            // The logins must precede the first notice.
            link.ping(self, node.id, true);
        }
        link
    }
}
