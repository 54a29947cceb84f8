//! Mutation tests: for each rule of the protocol, a run that loses acknowledged writes if the servers break the rule,
//! and loses none if they follow it. A fail point in the core breaks the rule.

use redstart_coordination::repl::group::FailPoint;

use super::super::world::World;
use super::nodes::MAX_LAG_MS;
use super::{random_faults, scenarios};

/// Runs a fault with and without a mutation, and counts the acknowledged writes that the newest master then lacks.
fn check(mutation: FailPoint, fault: fn(&mut World)) {
    let lost_writes = |mutation: Option<FailPoint>, seed: u64| {
        let mut world = World::with_ack_group(&[100, 10], 1, seed);
        world.nodes_mut().set_mutation(mutation);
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
    check(FailPoint::ReplyBeforeCommit, scenarios::isolate_master);
}

#[test]
fn promotion_without_election_loses_writes() {
    check(FailPoint::NoElection, scenarios::isolate_master_while_preferred_replica_lags);
    check(FailPoint::NoElection, scenarios::isolate_master_with_replica);
}

#[test]
fn fence_that_keeps_links_loses_writes() {
    check(FailPoint::FenceKeepsLinks, scenarios::separate_master_from_sentinels);
}

#[test]
fn restarted_master_that_leads_loses_writes() {
    check(FailPoint::RestartedMasterLeads, scenarios::restart_master_empty);
}

#[test]
fn restarted_replica_that_counts_loses_writes() {
    check(FailPoint::RestartedReplicaCounts, scenarios::lose_master_and_newest_replica);
}

#[test]
fn asynchronous_fallback_loses_writes() {
    check(FailPoint::AsynchronousFallback, scenarios::isolate_master);
}

#[test]
#[ignore = "slow"]
fn random_faults_detect_mutations() {
    use FailPoint::*;
    for mutation in [
        ReplyBeforeCommit,
        NoElection,
        FenceKeepsLinks,
        RestartedMasterLeads,
        RestartedReplicaCounts,
        AsynchronousFallback,
    ] {
        let seed = (0..200).find(|seed| random_faults::detects(mutation, *seed));
        println!("{mutation:?} is detected with seed {}", seed.unwrap_or_else(|| panic!("{mutation:?} is missed")));
    }
}
