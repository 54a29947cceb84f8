//! INFO replication and cluster.
//!
//! This file writes the master-side fields. The fields about this server's own master are written by
//! `replication::replica`.
//!
//! Counterpart in C Redis: the same sections of `genRedisInfoString`.

use super::InfoWriter;
use crate::Server;

pub fn write(srv: &Server, out: &mut InfoWriter) {
    let replication = &srv.replication;
    if !srv.replication.write_replica_info(&srv.clock, &srv.config, out) {
        out.line("role", "master");
    }
    out.line("connected_slaves", srv.replication.connected_replicas(&srv.clients).count());
    if srv.config.min_replicas_to_write != 0 && srv.config.min_replicas_max_lag != 0 {
        out.line("min_slaves_good_slaves", srv.replication.good_replicas(&srv.clock, &srv.config));
    }
    let shown = srv.replication.connected_replicas(&srv.clients).filter(|(peer, ..)| !peer.state.name().is_empty());
    for (number, (peer, host, port)) in shown.enumerate() {
        let (state, offset, lag) = (peer.state.name(), peer.ack_offset, peer.lag_secs(srv.clock.steady()));
        out.line(
            format_args!("slave{number}"),
            format_args!("ip={host},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
    out.line("master_failover_state", replication.failover.state_name());
    if srv.is_behind_replica() {
        out.flag("master_behind_replica", true);
    }
    if !srv.config.cluster_enabled {
        // By default, sentinels send FAILOVER LEASE only to servers that report this field.
        out.line("lease_protocol", 2);
    }
    if let Some((state, why)) = replication.lease.info_fields().filter(|_| !replication.is_replica()) {
        out.line("sentinel_lease", state);
        if !why.is_empty() {
            out.sentence("sentinel_lease_reason", &why);
        }
    }
    replication.write_group_info(&srv.config, out);
    out.line("master_replid", replication.ids.id.as_str());
    out.line("master_replid2", replication.ids.second_id().as_str());
    let backlog = &replication.backlog;
    out.line("master_repl_offset", backlog.offset());
    out.line("second_repl_offset", replication.ids.second_offset());
    out.numbers(&[
        ("repl_backlog_active", u64::from(backlog.is_active())),
        ("repl_backlog_size", srv.config.repl_backlog_size),
        ("repl_backlog_first_byte_offset", if backlog.is_active() { backlog.first() + 1 } else { 0 }),
        ("repl_backlog_histlen", backlog.len()),
    ]);
}

pub fn cluster(srv: &Server, out: &mut InfoWriter) {
    out.flag("cluster_enabled", srv.config.cluster_enabled);
    if let Some(node) = &srv.cluster {
        let (fault, failover) = node.status_texts(&srv.cluster_facts());
        out.sentence("cluster_fault", &fault);
        out.sentence("cluster_failover", &failover);
        out.line("cluster_bus_access", node.core.access().name());
        if let Some(reason) = node.core.why_open().filter(|_| node.pairs()) {
            out.sentence("cluster_bus_open_reason", &reason);
        }
        out.flag("cluster_bus_secret_used", node.secret.is_used());
        out.flag("cluster_bus_secret_required", node.secret.is_required());
        out.line("cluster_bus_plain_links", node.plain_links(&srv.links).count() as u64);
        if let Some(host) = node.mismatched_host(&srv.links, srv.clock.mono_us()) {
            out.line("cluster_bus_secret_mismatch", host.as_str());
        }
    }
}
