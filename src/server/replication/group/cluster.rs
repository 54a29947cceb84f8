//! Connects the group to the cluster state machine, which runs its elections and slot handovers (`cluster::ack_group`).

use redstart_base::millis::Millis;
use redstart_coordination::cluster::ack_group::GroupContext;
use redstart_coordination::repl::group::Group;

use super::{AckGroup, run_actions, update};
use crate::Server;
use crate::exec::pause::PausePurpose;
use crate::replication::Replication;
use crate::replication::group::ack_wait_ms;
use crate::runtime::links::{LinkId, Links};

/// How long a promoted cluster node postpones commands while it waits for its term and its first replicas. After a
/// planned failover, clients then see no errors.
pub(crate) const ELECTION_PAUSE_MS: i64 = 1_000;

/// The answer to another node's search or time series request, which waits for replicas like a reply to a client.
#[derive(Debug)]
pub(super) struct HeldAnswer {
    link: LinkId,
    frame: Vec<u8>,
    offset: u64,
    since: Millis,
}

impl Replication {
    /// Sends the answer to another node's request, as soon as all earlier writes are committed.
    pub(crate) fn send_answer(&mut self, links: &mut Links, link: LinkId, frame: Vec<u8>, now: Millis) {
        let offset = self.last_write_offset();
        // A master without a term answers no request with its data.
        if self.group.core.as_ref().is_some_and(Group::is_leading) && !self.group.held.is_committed(offset) {
            self.group.answers.push_back(HeldAnswer { link, frame, offset, since: now });
        } else {
            links.send(link, &frame);
        }
    }
}

impl AckGroup {
    pub(crate) fn drop_answers_to(&mut self, link: LinkId) {
        self.answers.retain(|answer| answer.link != link);
    }

    /// Sends the committed answers, and drops those that have been held since before `deadline`.
    fn send_answers(&mut self, links: &mut Links, deadline: Millis) {
        self.answers.retain(|answer| {
            let is_committed = self.held.is_committed(answer.offset);
            if is_committed {
                links.send(answer.link, &answer.frame);
            }
            !is_committed && answer.since >= deadline && self.held.is_on()
        });
    }
}

/// Advances the cluster's part of the protocol. Called after `update`, before the event loop sleeps.
pub(crate) fn advance(srv: &mut Server) {
    let (facts, is_between_units) = (srv.cluster_facts(), srv.between_units().is_some());
    let (applied, last_write) = (srv.replication.applied_offset(), srv.replication.last_write_offset());
    let (is_replica, accepts_writes) = (srv.replication.is_replica(), !srv.replication.group.rejects_writes());
    let (Some(node), AckGroup { core: Some(group), file, cluster_problem, .. }) =
        (&mut srv.cluster, &mut srv.replication.group)
    else {
        return;
    };
    if !is_between_units || node.core.nodes().me().is_master() == is_replica {
        return;
    }
    let was_committed = group.is_attachment_committed();
    let mut context = GroupContext { group: &mut *group, store: file, applied, last_write, accepts_writes };
    node.core.advance_group(&facts, &mut context);
    let has_changed = !(is_replica || was_committed && group.is_attachment_committed());
    if cluster_problem.as_deref() != node.core.group_problem() {
        *cluster_problem = node.core.group_problem().map(str::to_owned);
    }
    let has_acted = run_actions(srv);
    srv.run_cluster_actions();
    if has_changed || has_acted {
        update(srv);
    }
    srv.replication.group.send_answers(&mut srv.links, srv.clock.steady().plus(-ack_wait_ms(&srv.config)));
    if srv.pause.is_on_for(PausePurpose::Election) && !srv.replication.group.rejects_writes() {
        srv.unpause_clients(PausePurpose::Election);
    }
}
