//! The doctors' findings about the protection of the cluster bus. Each is a description and a piece of advice.

use redstart_store::metrics::info::Info;

/// Returns a finding if a peer of the node has another secret.
pub fn mismatch(info: &Info) -> Option<(String, &'static str)> {
    let host = info.text("cluster_bus_secret_mismatch")?;
    Some((format!("cluster-secret differs from that of a node at {host}"), "set the same secrets on every node"))
}

/// Returns a finding if the node has a password or a secret, but any host can use the bus.
pub fn open_bus(info: &Info) -> Option<(String, &'static str)> {
    if let Some(reason) = info.text("cluster_bus_open_reason") {
        return Some((
            format!("the cluster bus is open to hosts without the password, because {reason}"),
            "it closes once all nodes run this release with the same password, and with the default \
             cluster-bus-port-protected-mode. Remove a node that is gone with CLUSTER FORGET",
        ));
    }
    let is_closed = info.is("cluster_bus_secret_required", "1") || info.is("cluster_bus_access", "closed");
    if !info.is("cluster_bus_secret_used", "1") || is_closed {
        return None;
    }
    let count = info.text("cluster_bus_plain_links")?;
    Some((
        format!("the cluster bus is still open to hosts without the secret (plain links: {count})"),
        "set cluster-secret on every node, and then cluster-bus-port-protected-mode yes",
    ))
}
