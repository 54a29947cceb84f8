//! Mutation tests: for each rule of the protocol, a run that loses acknowledged writes if the servers break the rule,
//! and loses none if they follow it. The model's driver breaks the rules; the cores are unchanged.

use super::super::world::World;
use super::nodes::MAX_LAG_MS;
use super::{random_faults, scenarios};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Rule 1: the master replies without waiting for the commit.
    ReplyBeforeCommit,
    /// Rule 2: INFO has no report, so the sentinels select a replica as they do for Redis.
    NoElection,
    /// Rule 2: a fenced server keeps its replication links.
    FenceKeepsLinks,
    /// Rule 3: a restarted master starts a new term by itself.
    RestartedMasterLeads,
    /// Rule 3: a restarted replica reports the offset of the data that it has.
    RestartedReplicaCounts,
    /// Rule 4: without a write quorum, the master accepts writes and replies at once.
    AsynchronousFallback,
}

/// Runs a fault with and without a mutation, and counts the acknowledged writes that the newest master then lacks.
fn check(mutation: Mutation, fault: fn(&mut World)) {
    let lost_writes = |mutation: Option<Mutation>, seed: u64| {
        let mut world = World::with_ack_group(&[100, 10], 1, seed);
        world.nodes_mut().mutation = mutation;
        world.run(1_500);
        fault(&mut world);
        world.run(MAX_LAG_MS + 2_000);
        let lost = world.nodes().leader().map_or(0, |leader| world.nodes().lost_writes(leader));
        assert!(lost == 0 || world.nodes().ledger.violation.is_some(), "the safety check has missed the loss");
        lost
    };
    assert!((0..3).all(|seed| lost_writes(None, seed) == 0));
    assert!((0..3).any(|seed| lost_writes(Some(mutation), seed) > 0), "no write is lost with {mutation:?}");
}

#[test]
fn reply_before_commit_loses_writes() {
    check(Mutation::ReplyBeforeCommit, scenarios::isolate_master);
}

#[test]
fn promotion_without_election_loses_writes() {
    check(Mutation::NoElection, scenarios::isolate_master_while_preferred_replica_lags);
    check(Mutation::NoElection, scenarios::isolate_master_with_replica);
}

#[test]
fn fence_that_keeps_links_loses_writes() {
    check(Mutation::FenceKeepsLinks, scenarios::separate_master_from_sentinels);
}

#[test]
fn restarted_master_that_leads_loses_writes() {
    check(Mutation::RestartedMasterLeads, scenarios::restart_master_empty);
}

#[test]
fn restarted_replica_that_counts_loses_writes() {
    check(Mutation::RestartedReplicaCounts, scenarios::lose_master_and_newest_replica);
}

#[test]
fn asynchronous_fallback_loses_writes() {
    check(Mutation::AsynchronousFallback, scenarios::isolate_master);
}

/// `NoElection` is left out, because the safety check rejects its promotions whether or not they lose a write.
#[test]
fn random_faults_detect_mutations() {
    use Mutation::*;
    for mutation in
        [ReplyBeforeCommit, FenceKeepsLinks, RestartedMasterLeads, RestartedReplicaCounts, AsynchronousFallback]
    {
        let seed = (0..200).find(|seed| random_faults::detects(mutation, *seed));
        println!("{mutation:?} is detected with seed {}", seed.unwrap_or_else(|| panic!("{mutation:?} is missed")));
    }
}
