//! CLUSTER VOTERS, and the INFO texts that explain whether a failover is possible.
//!
//! Counterpart in C Redis: none.

use redstart_coordination::cluster::quorum::FailoverBlocker;
use redstart_coordination::cluster::voters::{NoConfigReason, VoterId};
use redstart_coordination::cluster::{Cluster, Facts, NodeId};
use redstart_store::call::{Call, CmdError, CmdResult};

use super::commands::{core, node_of, run_admin_command};
use crate::Server;

/// Handles `CLUSTER VOTERS [id ... [FORCE]]`.
pub(super) fn voters(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() == 2 {
        return show(srv, call);
    }
    let last = call.args.len() - 1;
    let forced = call.args.is(last, "force");
    let end = if forced { last } else { last + 1 };
    let ids: Vec<NodeId> = (2..end).map(|at| node_of(call.arg(at), "Unknown node")).collect::<Result<_, _>>()?;
    if ids.is_empty() {
        return Err(CmdError::Syntax);
    }
    run_admin_command(srv, call, |core, facts| core.set_voters(facts, &ids, forced))
}

fn show(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let core = core(srv)?;
    let config = core.voter_config();
    let masters: Vec<NodeId> = core.nodes().slot_owners().map(|(_, node)| node.id).collect();
    let named = |members: &[VoterId]| members.iter().map(|voter| voter.node).collect::<Vec<_>>();
    let (rule, voters) = if config.is_active() { ("list", named(&config.members)) } else { ("masters", masters) };
    call.reply.map(4);
    call.reply.bulk(b"rule");
    call.reply.bulk(rule.as_bytes());
    call.reply.bulk(b"epoch");
    call.reply.int(config.version.epoch as i64);
    for (name, nodes) in [("voters", voters), ("next", named(&config.next))] {
        call.reply.bulk(name.as_bytes());
        call.reply.array(nodes.len());
        nodes.iter().for_each(|node| call.reply.bulk(node.as_bytes()));
    }
    Ok(())
}

/// Returns the number of voting nodes, the number needed for a majority, and the number that respond.
pub(super) fn count_voters(core: &Cluster, facts: &Facts) -> (usize, usize, usize) {
    let config = core.voter_config();
    let live =
        core.nodes().iter().filter(|(peer, _)| core.is_valid_voter(*peer) && core.is_responsive(facts, *peer)).count();
    match config.is_active() {
        true => (config.members.len(), config.quorum(), live.min(config.members.len())),
        false => (core.nodes().slot_owners().count(), core.nodes().quorum(), live),
    }
}

impl super::ClusterNode {
    /// Returns the texts of `cluster_fault` and `cluster_failover` in INFO.
    pub(crate) fn status_texts(&self, facts: &Facts) -> (String, String) {
        let core = &self.core;
        let masters = core.nodes().slot_owners().count();
        let failover = match core.failover_blocker(facts) {
            None => "possible for masters that have a replica".to_owned(),
            Some(FailoverBlocker::NoMasters) => "no master has slots: no failover is possible; add slots".to_owned(),
            Some(FailoverBlocker::NoQuorum) if masters < 3 && !core.has_voter_config() => {
                let topology = if masters == 1 { "1 master" } else { "2 masters, and both must agree" };
                let advice = match core.no_config_reason(facts) {
                    NoConfigReason::Policy => "set 'cluster-voters auto', or add masters until there are three",
                    NoConfigReason::Foreign => "add masters until there are three, or run Redstart on all nodes",
                    NoConfigReason::TooFew => "add replicas until there are three nodes",
                    NoConfigReason::Unknown => "use CLUSTER MEET to add the nodes that 'cluster-voters' names",
                    NoConfigReason::MasterDown => {
                        "a master failed before a tie-breaker was chosen: bring it back, or run CLUSTER FAILOVER \
                         TAKEOVER on its replica"
                    }
                    NoConfigReason::Soon => "wait a moment: the nodes are still choosing the failover voters",
                };
                format!("{topology}: no failover is possible; {advice}")
            }
            Some(FailoverBlocker::NoQuorum) => {
                let (all, quorum, live) = count_voters(core, facts);
                format!("{live} of {all} voters answer and {quorum} must agree: no further failover is possible")
            }
            Some(FailoverBlocker::NoReplicas) => {
                format!("{masters} masters, and none has a replica: no failover is possible; add replicas")
            }
            Some(FailoverBlocker::NoGroupElection) => {
                "no failover is possible for this master: too few members of its group answer (min-replicas-to-ack)"
                    .to_owned()
            }
            Some(FailoverBlocker::NoCandidate(master)) => {
                let address = core.nodes()[master].address;
                format!(
                    "no failover is possible for {}:{}: each of its replicas is down, has not synchronized, or has \
                     'cluster-replica-no-failover' set",
                    address.host, address.port
                )
            }
        };
        // The cluster doctor splits the text at "; no automatic promotion. ".
        let failover = match core.promotion_blocker(facts) {
            Some(reason) => format!("{failover}; no automatic promotion. {reason} {}", core.promotion_advice(facts)),
            None => failover,
        };
        // The core's state is not updated while the node waits for the disk.
        let fault = match self.disk_error() {
            Some(error) => format!(
                "this node cannot write its cluster-config-file ({error}) and has stopped using the cluster bus; \
                 check the disk (df -h)"
            ),
            None if core.state().is_ok && core.is_group_election_blocked() => {
                "this master waits for an election that its group cannot hold (min-replicas-to-ack)".to_owned()
            }
            None => core.state().reason.to_string(),
        };
        (fault, failover)
    }
}
