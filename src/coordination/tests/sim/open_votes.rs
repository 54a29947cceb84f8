//! Elections whose outcome the old master does not learn.

use std::panic::catch_unwind;

use redstart_coordination::cluster::manual_failover::{FailoverMode, TIMEOUT_MS};
use redstart_coordination::cluster::voters::{Policy, Rule};
use redstart_coordination::cluster::wire::Body;

use crate::rule_mutations::panic_message;
use crate::scenarios::seeds;
use crate::world::{MessageFilter, TIMEOUT, World};

const MASTER: usize = 0;
/// The default node timeout, with which a lease outlasts the pause of a manual failover.
const LONG: i64 = 15_000;
/// The time in which a master whose pause has ended regains its lease.
const RECOVERY_MS: i64 = 1_000;

const REQUEST: MessageFilter = |message| message.body == Body::VoteRequest;
const VOTE: MessageFilter = |message| message.body == Body::Vote;

/// Returns a cluster in which node `masters` replicates `MASTER`.
fn cluster(masters: usize, timeout: i64, seed: u64, rule: Option<Rule>) -> World {
    println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim open_votes --nocapture");
    let mut world = World::new(2 * masters, seed, timeout);
    world.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
    world.form(masters);
    world.run(timeout + TIMEOUT);
    world.disable_rule(rule);
    world
}

fn is_master(world: &World, node: usize) -> bool {
    world.nodes[node].core.nodes().me().owns_slots()
}

fn config_epoch(world: &World, node: usize) -> u64 {
    world.nodes[node].core.nodes().me().config_epoch
}

fn assert_no_write(world: &mut World, node: usize, ms: i64) {
    for _ in 0..ms / 10 {
        world.run(10);
        if world.writes(node) {
            world.fail(&format!("node {node} accepts a write that will be lost"));
        }
    }
}

/// Lets the replica win the election that follows `start`, and drops all that it sends from just before its victory.
fn elect_unheard(world: &mut World, replica: usize, start: impl FnOnce(&mut World)) {
    world.hold_rules.extend((0..replica).map(|voter| (voter, replica, VOTE)));
    start(world);
    let quorum = world.nodes[replica].core.nodes().quorum();
    let has_voted = |w: &World, voter: usize| w.nodes[voter].log.iter().any(|line| line.contains("auth granted"));
    world.until("the masters vote", 5 * TIMEOUT, |w| (0..replica).filter(|it| has_voted(w, *it)).count() >= quorum);
    world.cuts.extend((0..world.nodes.len()).map(|node| (replica, node)));
    world.release_held(replica);
    world.until("the replica wins", TIMEOUT, |w| is_master(w, replica));
}

fn plan_failover(replica: usize) -> impl FnOnce(&mut World) {
    move |world| world.fail_over(replica, FailoverMode::Default).unwrap()
}

/// Waits until the old master accepts writes, and checks that the return of the winner does not erase them.
fn check_that_the_master_stays(world: &mut World, replica: usize, limit: i64) {
    world.until("the old master resumes", limit, |w| w.writes(MASTER) || w.writes(replica));
    assert_no_write(world, replica, TIMEOUT);
    world.cuts.clear();
    world.until("all agree", 3 * LONG, World::is_converged);
    if !is_master(world, MASTER) {
        world.fail("the winner has erased the writes of the old master");
    }
}

fn cut_off_master(seed: u64, rule: Option<Rule>) {
    let (mut world, replica) = (cluster(3, LONG, seed, rule), 3);
    world.hold_rules.extend((0..3).map(|voter| (replica, voter, REQUEST)));
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the election starts", TIMEOUT, |w| w.held_count() > 0);
    world.split(&[MASTER]);
    [1, 2].into_iter().for_each(|voter| world.release_held(voter));
    world.until("the replica takes over", TIMEOUT, |w| w.writes(replica));
    assert_no_write(&mut world, MASTER, LONG);
}

fn cut_off_winner(masters: usize, seed: u64, rule: Option<Rule>) {
    let (mut world, replica) = (cluster(masters, LONG, seed, rule), masters);
    if masters > 2 && seed.is_multiple_of(2) {
        world.hold_rules.push((replica, MASTER, REQUEST));
    }
    elect_unheard(&mut world, replica, plan_failover(replica));
    world.take_held();
    check_that_the_master_stays(&mut world, replica, TIMEOUT_MS + RECOVERY_MS);
}

/// The winner and one master are a majority. The old master and the third one are another.
fn split_after_the_votes(seed: u64, rule: Option<Rule>) {
    let (mut world, replica) = (cluster(3, LONG, seed, rule), 3);
    world.hold_rules.extend((0..3).map(|voter| (voter, replica, VOTE)));
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the masters vote", TIMEOUT, |w| w.held_count() >= 3);
    world.split(&[replica, 2]);
    world.release_held(replica);
    world.until("the winner accepts writes", TIMEOUT, |w| w.writes(replica));
    assert_no_write(&mut world, MASTER, 2 * TIMEOUT_MS);
    world.cuts.clear();
    world.until("all agree", 3 * LONG, World::is_converged);
    assert!(is_master(&world, replica));
}

/// While the votes are on their way, the candidate alone hears of `elections` later epochs.
fn overtake_cut_off_candidate(elections: usize, seed: u64, rule: Option<Rule>) {
    let (mut world, replica, other) = (cluster(3, LONG, seed, rule), 3, 4);
    world.hold_rules.extend((0..3).map(|voter| (voter, replica, VOTE)));
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the masters vote", TIMEOUT, |w| w.held_count() >= 3);
    world.cuts.extend([0, 1, 2, 5].into_iter().flat_map(|node| [(replica, node), (other, node)]));
    for _ in 0..elections {
        world.fail_over(other, FailoverMode::Force).unwrap();
        world.run(200);
    }
    // A vote request goes to the masters only, so the epoch travels in a ping.
    let epoch = |w: &World, node: usize| w.nodes[node].core.current_epoch();
    world.until("the candidate hears the epoch", TIMEOUT_MS - 1_000, |w| epoch(w, replica) >= epoch(w, other));
    world.run(200);
    world.release_held(replica);
    world.until("the replica wins", TIMEOUT, |w| is_master(w, replica));
    check_that_the_master_stays(&mut world, replica, TIMEOUT_MS + RECOVERY_MS);
}

#[test]
fn master_overrides_a_winner_that_has_heard_of_later_epochs() {
    for elections in 1..=3 {
        seeds(3).for_each(|seed| overtake_cut_off_candidate(elections, seed, None));
    }
}

/// The first epoch gets one vote, and the second one needs that voter again.
#[test]
fn voter_repeats_its_vote_in_a_new_epoch() {
    for seed in seeds(4) {
        let (mut world, replica) = (cluster(3, LONG, seed, None), 3);
        world.hold_rules.push((replica, 2, REQUEST));
        world.kill(MASTER);
        let epochs = |w: &World| w.nodes[replica].log.iter().filter(|it| it.contains("election for epoch")).count();
        world.until("the replica tries a third epoch", 3 * LONG, |w| epochs(w) >= 3);
        world.take_held();
        world.hold_rules.clear();
        world.until("the replica takes over", RECOVERY_MS, |w| w.writes(replica));
    }
}

#[test]
fn simultaneous_elections_succeed_on_slow_disks() {
    for seed in seeds(10) {
        let mut world = cluster(5, 5 * TIMEOUT, seed, None);
        world.disk_ms = 2_000;
        [0, 1].into_iter().for_each(|master| world.kill(master));
        let limit = 2 * world.timeout() + 6 * world.disk_ms;
        world.until("both replicas take over", limit, |w| w.writes(5) && w.writes(6));
    }
}

#[test]
fn cut_off_winner_does_not_blame_a_voter_set() {
    let (mut world, replica) = (cluster(3, LONG, 1, None), 3);
    elect_unheard(&mut world, replica, plan_failover(replica));
    world.until("the winner is down", 2 * RECOVERY_MS, |w| !w.nodes[replica].core.state().is_ok);
    assert!(world.nodes[replica].core.state().reason.to_string().starts_with("no majority of the masters"));
}

/// Returns two masters and their replicas, one of which is the third voter.
fn cluster_with_voter_set(seed: u64, rule: Option<Rule>) -> World {
    println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim open_votes --nocapture");
    let mut world = World::formed(2, 1, seed);
    world.run(5 * TIMEOUT);
    world.disable_rule(rule);
    world
}

fn cut_off_winner_of_a_voter_set(seed: u64, rule: Option<Rule>) {
    let (mut world, replica) = (cluster_with_voter_set(seed, rule), 2);
    elect_unheard(&mut world, replica, plan_failover(replica));
    assert_no_write(&mut world, replica, TIMEOUT);
    check_that_the_master_stays(&mut world, replica, TIMEOUT_MS + RECOVERY_MS);
}

#[test]
fn winner_of_a_voter_set_accepts_no_write_until_the_voters_know_it() {
    seeds(6).for_each(|seed| cut_off_winner_of_a_voter_set(seed, None));
}

#[test]
fn master_that_is_cut_off_in_its_pause_does_not_resume() {
    seeds(2).for_each(|seed| cut_off_master(seed, None));
}

#[test]
fn master_overrides_a_winner_that_is_cut_off() {
    for masters in 2..=5 {
        seeds(2).for_each(|seed| cut_off_winner(masters, seed, None));
    }
}

#[test]
fn master_does_not_override_a_winner_that_has_a_majority() {
    seeds(2).for_each(|seed| split_after_the_votes(seed, None));
}

#[test]
fn each_rule_prevents_a_loss() {
    let check = |scenario: fn(u64, Option<Rule>), rule: Rule, expected: &str| {
        let found = catch_unwind(|| scenario(1, Some(rule))).err().map(panic_message);
        assert!(found.as_ref().is_some_and(|found| found.contains(expected)), "{rule:?}: {found:?}");
    };
    check(cut_off_master, Rule::RoleChangeVoidsPongs, "write the same slots");
    check(|seed, rule| cut_off_winner(3, seed, rule), Rule::RoleChangeVoidsPongs, "will be lost");
    check(|seed, rule| cut_off_winner(3, seed, rule), Rule::VoteStaysOpen, "has erased");
    check(|seed, rule| overtake_cut_off_candidate(2, seed, rule), Rule::VotesCountForOneEpoch, "has erased");
    check(cut_off_winner_of_a_voter_set, Rule::WinnerRequestsLease, "will be lost");
    check(split_after_the_votes, Rule::ReconfirmationExcludesRivals, "write the same slots");
}

#[test]
fn returning_master_overrides_the_unannounced_winner_of_an_automatic_failover() {
    for seed in seeds(4) {
        let (mut world, replica) = (cluster(3, TIMEOUT, seed, None), 3);
        elect_unheard(&mut world, replica, |world| world.kill(MASTER));
        world.start(MASTER);
        check_that_the_master_stays(&mut world, replica, 10 * TIMEOUT);
    }
}

#[test]
fn open_vote_survives_a_power_failure() {
    for seed in seeds(4) {
        let (mut world, replica) = (cluster(3, TIMEOUT, seed, None), 3);
        elect_unheard(&mut world, replica, plan_failover(replica));
        for voter in 0..3 {
            world.power_off(voter);
            world.start(voter);
        }
        check_that_the_master_stays(&mut world, replica, 10 * TIMEOUT);
    }
}

/// The second vote waits for a disk. No reconfirmation is possible without the third master, but
/// the candidate reports that it has given up.
#[test]
fn master_resumes_after_a_lost_election_while_another_master_is_down() {
    for seed in seeds(2) {
        let (mut world, replica) = (cluster(3, LONG, seed, None), 3);
        let epoch = config_epoch(&world, MASTER);
        [2, 5].into_iter().for_each(|node| world.kill(node));
        (world.disk_ms, world.fast_disks) = (4 * TIMEOUT_MS, vec![MASTER, replica]);
        world.fail_over(replica, FailoverMode::Default).unwrap();
        world.until("the master stops", TIMEOUT, |w| !w.writes(MASTER));
        world.until("the master resumes", TIMEOUT_MS + RECOVERY_MS, |w| w.writes(MASTER));
        assert_eq!(config_epoch(&world, MASTER), epoch);
    }
}

#[test]
fn administrator_resumes_a_master_that_cannot_learn_the_outcome() {
    let (mut world, replica) = (cluster(3, LONG, 1, None), 3);
    [2, 5].into_iter().for_each(|node| world.kill(node));
    elect_unheard(&mut world, replica, plan_failover(replica));
    assert_no_write(&mut world, MASTER, TIMEOUT_MS + 2 * RECOVERY_MS);
    let reason = world.nodes[MASTER].core.state().reason.to_string();
    assert!(reason.contains(&world.id(replica).to_string()) && reason.contains("CLUSTER BUMPEPOCH"), "{reason}");
    world.apply(MASTER, |core, _| core.bump_epoch()).unwrap();
    world.until("the master resumes", RECOVERY_MS, |w| w.writes(MASTER));
}

#[test]
fn winner_accepts_writes_one_round_trip_after_its_election() {
    let clusters = |seed| [(cluster(3, TIMEOUT, seed, None), 3), (cluster_with_voter_set(seed, None), 2)];
    for (mut world, replica) in seeds(10).flat_map(clusters) {
        world.fail_over(replica, FailoverMode::Default).unwrap();
        world.wait("the replica wins", TIMEOUT, 1, |w| is_master(w, replica));
        let round_trip = 2 * world.delay;
        world.wait("the replica accepts writes", round_trip, 1, |w| w.writes(replica));
    }
}

/// A random node is cut off or killed at a random step of each planned failover.
#[test]
#[ignore = "slow"]
fn interrupted_failovers_erase_no_write() {
    for seed in seeds(40) {
        let masters = 3 + seed as usize % 3;
        let (mut world, replica) = (cluster(masters, 16 * TIMEOUT, seed, None), masters);
        (world.delay, world.disk_ms) = ([2, 50][world.rng.index(2)], [0, 100][world.rng.index(2)]);
        world.fail_over(replica, FailoverMode::Default).unwrap();
        for _ in 0..=world.rng.index(masters) {
            world.run_to_transition(TIMEOUT);
        }
        let node = [MASTER, replica, replica, 1][world.rng.index(4)];
        match world.rng.below(4) {
            0 => world.power_off(node),
            1 => world.split(&[node]),
            2 => world.split(&[node, 2]),
            _ => world.cuts.extend((0..2 * masters).map(|other| (node, other))),
        }
        // The fault and the reconnections end before the failure timeout, so no write may be lost.
        let (mut writers, heals_at) = (Vec::new(), world.now + TIMEOUT_MS + world.rng.below(1_500) as i64);
        while world.now < heals_at + 2 * world.timeout() {
            world.run(10);
            writers.extend([MASTER, replica].into_iter().filter(|node| world.writes(*node)));
            if world.now >= heals_at {
                world.cuts.clear();
                if !world.nodes[node].is_up {
                    world.start(node);
                }
            }
        }
        world.until("the shard has a writer", LONG, |w| w.is_converged() && (w.writes(MASTER) || w.writes(replica)));
        if writers.iter().any(|node| !world.writes(*node)) {
            world.fail("a node that has accepted writes has lost its slots");
        }
    }
}

#[test]
fn restarted_replica_accepts_a_forced_failover_while_it_connects_to_the_voters() {
    for ms in (0..400).step_by(50) {
        let (mut world, replica) = (cluster(3, 8 * TIMEOUT, 0, None), 3);
        world.delay = 300;
        [MASTER, replica].into_iter().for_each(|node| world.kill(node));
        world.start(replica);
        world.run(ms);
        assert_eq!(world.fail_over(replica, FailoverMode::Force), Ok(()), "after {ms} ms");
    }
}
