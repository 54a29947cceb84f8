//! Mutation tests for the rules of Sentinel and its leases.
//!
//! Each check runs an ordinary test of the simulation with a fail point, which must make it fail with the expected
//! message. The same seed must pass without the fail point.

use std::cell::Cell;
use std::panic::catch_unwind;

use redstart_coordination::sentinel::FailPoint::{self, *};

use super::*;
use crate::rule_mutations::panic_message;

/// Most scenarios depend on timing, so a check tries up to this many seeds.
const MAX_SEEDS: u64 = 200;

const TWO_WRITERS: &str = "accepts a write after";
const TWO_LEASES: &str = "two may write";
const WRITES_LOST: &str = "acknowledged writes were lost";

thread_local! {
    // The scenarios are tests themselves, so they cannot take these as arguments.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static FAIL_POINT: Cell<Option<FailPoint>> = const { Cell::new(None) };
}

/// Returns the seed that a mutation test has chosen for the running scenario.
pub fn seed() -> Option<u64> {
    SEED.get()
}

/// Returns the fail point for all sentinels and servers of the running scenario.
pub fn fail_point() -> Option<FailPoint> {
    FAIL_POINT.get()
}

/// Runs a scenario with one seed, and returns its failure message, if any.
fn run(scenario: fn(), seed: u64, fail_point: Option<FailPoint>) -> Option<String> {
    SEED.set(Some(seed));
    FAIL_POINT.set(fail_point);
    let result = catch_unwind(scenario);
    SEED.set(None);
    FAIL_POINT.set(None);
    result.err().map(panic_message)
}

#[track_caller]
fn check(fail_point: FailPoint, scenario: fn(), expected: &str) {
    let detects = |seed: &u64| run(scenario, *seed, Some(fail_point)).is_some_and(|failure| failure.contains(expected));
    let Some(seed) = (0..MAX_SEEDS).find(detects) else { panic!("{fail_point:?} never causes '{expected}'") };
    assert_eq!(run(scenario, seed, None), None, "seed {seed} also fails without {fail_point:?}");
    println!("{fail_point:?} is detected with seed {seed}");
}

fn random_faults() {
    run_random_faults(3, 3, false, true, 1, &[]);
}

#[test]
#[ignore = "slow"]
fn each_election_rule_is_needed() {
    check(VotesTwice, random_faults, "votes for");
    check(MinorityElects, random_faults, "lead in epoch");
    check(AdoptsOlderConfig, delayed_hello_does_not_undo_a_failover, "the failover was undone");
}

#[test]
#[ignore = "slow"]
fn each_promotion_rule_is_needed() {
    check(AdvertisesBeforePromotion, stalled_master_accepts_no_write_after_it_was_replaced, "but others advertise");
    check(OldMasterEligibleAtOnce, old_master_that_returns_first_does_not_take_over, WRITES_LOST);
    check(PromotesBesideSilentMaster, handover::manual_failover_waits_for_a_busy_master, WRITES_LOST);
    check(EndsBeforePromotionAck, manual_failover_loses_no_write, "would replicate the old one");
    check(
        PromotesIncompleteData,
        administration::replicas_that_restart_from_an_aof_replace_a_dead_master,
        "the empty replica was promoted",
    );
    check(PromotesIncompleteData, incomplete_data::lagging_replica_waits_for_a_stopped_master, "was promoted");
}

#[test]
#[ignore = "slow"]
fn each_role_correction_rule_is_needed() {
    check(
        DemotesWithoutWaiting,
        sentinel_that_missed_a_failover_does_not_demote_new_master,
        "the new master was demoted",
    );
    check(DemotesMasterAlias, master_with_two_addresses_does_not_replicate_itself, "the master replicates itself");
    check(NeverRestoresMaster, replication_cycle_gets_a_master_again, "ms: one server is the master");
    check(
        RestoresStaleMaster,
        administration::promoted_master_that_restarts_as_replica_keeps_role_only_with_newest_data,
        WRITES_LOST,
    );
}

#[test]
#[ignore = "slow"]
fn each_reconfirmation_rule_is_needed() {
    check(NoReconfirmationAfterElection, leader_partitioned_with_promoted_replica_loses_no_writes, WRITES_LOST);
    check(NoReconfirmationAfterConflict, epoch_conflict_keeps_the_master_of_the_majority, "ms: all agree");
    check(ReconfiguresDuringConflict, epoch_conflict_without_majority_demotes_neither_master, "a master was demoted");
    check(ReconfirmsWithoutQuorum, lost_election_with_high_quorum_does_not_stop_the_master, "it has stopped");
}

#[test]
#[ignore = "slow"]
fn each_sentinel_lease_rule_is_needed() {
    check(GrantsToTwoServers, restarted_sentinel_waits_before_granting_lease_to_new_master, TWO_LEASES);
    check(GrantsRightAfterStart, restarted_sentinel_waits_before_granting_lease_to_new_master, TWO_LEASES);
    check(GrantsAfterVote, master_reachable_by_majority_has_no_lease_when_replaced, WRITES_LOST);
    check(GroupSizeIgnoresQuorum, sentinel_that_lost_its_config_cannot_sustain_a_lease_alone, WRITES_LOST);
    check(OmitsDownCandidates, long_absent_replica_can_take_over_safely, "lacks a write");
    check(UnannouncedPromotion, leader_partitioned_with_promoted_replica_loses_no_writes, WRITES_LOST);
    check(PromotesDuringLease, promotion_waits_for_lease_renewed_by_non_voting_sentinel, TWO_WRITERS);
    check(TrustsNonVoters, promotion_waits_for_lease_renewed_by_non_voting_sentinel, TWO_WRITERS);
}

#[test]
#[ignore = "slow"]
fn each_master_lease_rule_is_needed() {
    check(LeaseFromArrival, delayed_renewals_do_not_extend_the_lease, WRITES_LOST);
    check(OneGrantSuffices, partitioned_master_stops_before_successor_accepts_writes, TWO_WRITERS);
    check(TrustsSmallestGroupSize, sentinel_that_lost_its_config_cannot_sustain_a_lease_alone, TWO_WRITERS);
    check(NoLeaseFile, master_replaced_while_down_accepts_no_write_after_restart, WRITES_LOST);
    check(IgnoresLateRenewals, partitioned_master_stops_before_successor_accepts_writes, WRITES_LOST);
    check(AssumesNoCandidates, leader_partitioned_with_promoted_replica_loses_no_writes, "lacks a write");
}
