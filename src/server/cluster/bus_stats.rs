//! Statistics about cluster bus connections, for INFO and MEMORY STATS.
//!
//! Counterpart in C Redis: `getClusterConnectionsCount`, `stat_cluster_links_memory`.

use crate::Server;
use crate::runtime::links::LinkId;

impl Server {
    fn bus_links(&self) -> impl Iterator<Item = LinkId> {
        let nodes = self.cluster.iter();
        nodes.flat_map(|node| node.outgoing.values().copied().chain(node.incoming.values().map(|from| from.link)))
    }

    /// Returns the number of inbound and outbound bus connections.
    pub fn bus_connections(&self) -> usize {
        self.bus_links().count()
    }

    /// Returns the memory used by the bus connections and their buffers, in bytes.
    pub fn bus_memory(&self) -> usize {
        self.bus_links().map(|link| self.links.memory(link)).sum()
    }
}
