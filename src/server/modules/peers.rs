//! [`Peers`]: the connections on which this node sends the messages of its modules.
//!
//! They are separate from the links of the cluster bus, so that a large answer cannot delay a ping.
//!
//! Invariants: a connection is opened on first use. It is closed when the cluster bus reports its node as failing.

use std::collections::BTreeMap;

use super::messages::{Message, SIGNATURE};
use crate::acl::Users;
use crate::call::CmdError;
use crate::cluster::{Cluster, Node, NodeId};
use crate::config::Config;
use crate::server::runtime::event_loop::Reactor;
use crate::server::runtime::links::{LinkId, Links, Owner, Target};
use crate::server::runtime::tls::Tls;

/// A node that leaves this many bytes unread, as during a long script, gets no further messages.
const MAX_UNSENT: usize = 16 << 20;

/// The parts of the server that sending a message needs.
pub(super) struct Network<'a> {
    pub cluster: &'a Cluster,
    pub users: &'a Users,
    pub links: &'a mut Links,
    pub net: &'a mut Reactor,
    pub config: &'a Config,
    pub tls: &'a Tls,
    pub now_us: u64,
}

#[derive(Default)]
pub(super) struct Peers {
    links: BTreeMap<NodeId, LinkId>,
}

fn find(cluster: &Cluster, id: NodeId) -> Option<&Node> {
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
         server or an older release of Redstart",
        node.address.host, node.address.port
    ))
}

impl Peers {
    pub(super) fn send(&mut self, network: &mut Network<'_>, to: NodeId, message: &Message) -> Result<(), CmdError> {
        let cluster = network.cluster;
        let node = find(cluster, to).filter(|node| !node.is_failing() && node.data_received.is_some());
        let node = node.ok_or_else(|| unreachable(cluster, to))?;
        if node.lacks_shard_queries() {
            return Err(unsupported(node));
        }
        let link = *self.links.entry(to).or_insert_with(|| network.connect(node));
        if network.links.unsent(link) > MAX_UNSENT {
            return Err(unreachable(cluster, to));
        }
        let frame = message.to_frame().ok_or(CmdError::Fixed("ERR the command is too large to send to other nodes"))?;
        network.links.send(link, &frame);
        Ok(())
    }

    /// Returns the node to which this node has opened `link`.
    pub(super) fn node_of(&self, link: LinkId) -> Option<NodeId> {
        self.links.iter().find(|(_, known)| **known == link).map(|(id, _)| *id)
    }

    /// Forgets the link to a node, which has been closed.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.links.remove(&node);
    }

    /// Closes the links to the nodes that are failing or forgotten, and returns these nodes.
    pub(super) fn close_failing(&mut self, network: &mut Network<'_>) -> Vec<NodeId> {
        let mut closed = Vec::new();
        self.links.retain(|id, link| {
            let is_failing = find(network.cluster, *id).is_none_or(Node::is_failing);
            if is_failing {
                network.links.close(network.net, *link);
                closed.push(*id);
            }
            !is_failing
        });
        closed
    }
}

impl Network<'_> {
    fn connect(&mut self, node: &Node) -> LinkId {
        let target = Target {
            host: node.address.host.as_str(),
            port: node.address.bus_port,
            source: self.config.bind_source_addr.parse().ok(),
            limit_us: Some(self.config.cluster_node_timeout.saturating_mul(1000)),
            tls: self.tls.connector.as_ref().filter(|_| self.config.tls_cluster),
        };
        let link = self.links.open(self.net, Owner::Modules, &target, self.now_us);
        self.links.send(link, SIGNATURE);
        link
    }
}
