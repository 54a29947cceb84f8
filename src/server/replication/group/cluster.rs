//! Connects the group to the cluster state machine, which runs its elections and slot handovers (`cluster::ack_group`).

use super::{AckGroup, update};
use crate::cluster::ack_group::{GroupContext, GroupEvent};
use crate::server::Server;
use crate::server::exec::pause::PausePurpose;

/// How long a promoted cluster node postpones commands while it waits for its term and its first replicas. After a
/// planned failover, clients then see no errors.
pub(in crate::server) const ELECTION_PAUSE_MS: i64 = 1_000;

/// Advances the cluster's part of the protocol. Called after `update`, before the event loop sleeps.
pub(in crate::server) fn advance(srv: &mut Server) {
    let (facts, is_between_units) = (srv.cluster_facts(), srv.between_units().is_some());
    let (applied, last_write) = (srv.replication.applied_offset(), srv.replication.last_write_offset());
    let is_replica = srv.replication.is_replica();
    let (Some(node), AckGroup { core: Some(group), file, cluster_problem, .. }) =
        (&mut srv.cluster, &mut srv.replication.group)
    else {
        return;
    };
    if !is_between_units || node.core.nodes().me().is_master() == is_replica {
        return;
    }
    let was_committed = group.is_attachment_committed();
    let events = node.core.advance_group(&facts, &mut GroupContext { group, store: file, applied, last_write });
    let has_changed = !events.is_empty() || !(is_replica || was_committed && group.is_attachment_committed());
    if cluster_problem.as_deref() != node.core.group_problem() {
        *cluster_problem = node.core.group_problem().map(str::to_owned);
    }
    for event in events {
        let link = srv.replication.replica_state.as_mut().map(|replica| &mut replica.link);
        match (event, link) {
            (GroupEvent::Fenced, Some(link)) => link.reconnect(srv.clock.steady()),
            (GroupEvent::MasterLeads, Some(link)) => link.retry(srv.clock.steady()),
            (GroupEvent::Leads, _) => srv.ensure_backlog(),
            (GroupEvent::Fenced | GroupEvent::MasterLeads, None) => {}
        }
        srv.run_master_link_actions();
        if event == GroupEvent::Fenced {
            srv.drop_replicas();
        }
    }
    srv.run_cluster_actions();
    if has_changed {
        update(srv);
    }
    if srv.pause.is_on_for(PausePurpose::Election) && !srv.replication.group.rejects_writes() {
        srv.unpause_clients(PausePurpose::Election);
    }
}
