//! Progress and safety while the cluster state is fsynced in the background.
//!
//! A sync takes up to two fsyncs of 3 s. That range lies on both sides of the node timeout, of the time limit of a manual
//! failover, and of every retry interval. One node, a random set or all nodes are slow.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::voters::Rule;

use crate::rule_mutations::panic_message;
use crate::scenarios::seeds;
use crate::world::{TIMEOUT, World};

const NODE_TIMEOUT: i64 = 5_000;
const MAX_SYNC_MS: i64 = 6_000;
/// The numbers of masters and of nodes.
const SHAPES: [(usize, usize); 5] = [(2, 4), (1, 3), (2, 6), (3, 6), (1, 5)];

fn cluster((masters, nodes): (usize, usize), seed: u64) -> World {
    let mut world = World::new(nodes, seed, NODE_TIMEOUT);
    world.form(masters);
    world.nodes.iter_mut().for_each(|node| node.core.settings.require_full_coverage = false);
    let phase = world.rng.below(1_000) as i64;
    world.run(3 * NODE_TIMEOUT + phase);
    world.back_up();
    world
}

fn slow_cluster(shape: (usize, usize), seed: u64) -> World {
    let mut world = cluster(shape, seed);
    world.disk_ms = MAX_SYNC_MS.min(50 + world.rng.below(8_000) as i64);
    let (kind, slow) = (world.rng.below(3), world.rng.index(shape.1));
    let is_fast = |node: &usize| kind == 0 && *node != slow || kind == 1 && world.rng.below(2) == 0;
    world.fast_disks = (0..shape.1).filter(is_fast).collect();
    println!("REDSTART_SEED={seed}, {shape:?}, syncs of {} ms except on {:?}", world.disk_ms, world.fast_disks);
    world
}

fn writers(world: &World) -> Vec<usize> {
    (0..world.nodes.len()).filter(|node| world.writes(*node)).collect()
}

fn is_voter(world: &World, node: usize) -> bool {
    world.nodes[writers(world)[0]].core.voter_config().has(world.id(node))
}

fn tie_breaker(world: &World) -> usize {
    if is_voter(world, 2) { 2 } else { 3 }
}

/// Runs until `holds` returns true, and checks that the current masters accept writes all the time.
#[track_caller]
fn serve_until(world: &mut World, what: &str, limit: i64, holds: impl Fn(&World) -> bool) {
    let masters = writers(world);
    world.until(what, limit, |w| {
        if let Some(node) = masters.iter().find(|node| !w.writes(**node)) {
            w.fail(&format!("node {node} stops accepting writes"));
        }
        holds(w)
    });
}

fn serve_for(world: &mut World, ms: i64) {
    let end = world.now + ms;
    serve_until(world, "the time passes", 2 * ms, |w| w.now >= end);
}

/// The candidate's epoch takes one fsync, and the vote and the winner's role up to two each. The vote may wait for the
/// fsync of an epoch.
fn election_ms(world: &World) -> i64 {
    1_500 + 3 * world.disk_ms
}

fn replace_first_master(world: &mut World) {
    let masters = writers(world).len();
    world.kill(0);
    serve_until(world, "a replica takes over", NODE_TIMEOUT + election_ms(world), |w| writers(w).len() == masters);
    serve_for(world, 6 * NODE_TIMEOUT);
    world.until("the dead master is no voter", 0, |w| !is_voter(w, 0) && !w.is_any_syncing());
}

#[test]
#[ignore = "slow"]
fn dead_master_is_replaced_and_no_other_master_pauses() {
    // With the last seed, two replicas would split the votes if their delay by rank passed during their fsyncs.
    for seed in seeds(30).chain([8097]) {
        replace_first_master(&mut slow_cluster(SHAPES[seed as usize % SHAPES.len()], seed));
    }
}

#[test]
#[ignore = "slow"]
fn restart_of_the_tie_breaker_pauses_no_master() {
    for seed in seeds(12) {
        let mut world = slow_cluster((2, 4), seed);
        let (node, absence) = (tie_breaker(&world), 100 + world.rng.below(12_000) as i64);
        world.stop(node);
        serve_for(&mut world, absence);
        world.start(node);
        serve_for(&mut world, 6 * NODE_TIMEOUT);
        replace_first_master(&mut world);
    }
}

#[test]
#[ignore = "slow"]
fn manual_failover_completes_and_loses_no_write() {
    // With the last seed, the lease from the votes is almost over when the claim is durable.
    for seed in seeds(30).chain([279]) {
        let shape = SHAPES[seed as usize % SHAPES.len()];
        let (mut world, replica) = (slow_cluster(shape, seed), shape.0);
        world.fail_over(replica, FailoverMode::Default).unwrap();
        let epoch = world.nodes[replica].core.current_epoch();
        world.until("the master pauses", 100 + 3 * world.disk_ms / 2, |w| !w.writes(0));
        let limit = election_ms(&world);
        serve_until(&mut world, "the replica takes over", limit, |w| w.writes(replica) || w.writes(0));
        world.until("the master has not resumed", 0, |w| !w.writes(0));
        assert_eq!(world.nodes[replica].core.nodes().me().config_epoch, epoch + 1, "each further epoch costs an fsync");
        serve_for(&mut world, 6 * NODE_TIMEOUT);
    }
}

#[test]
#[ignore = "slow"]
fn master_that_dies_during_a_change_of_the_voters_is_replaced() {
    // With the last seeds, the first winner needs the grants of a voter whose answer still waits for the disk, or
    // the next change would interrupt the election.
    for seed in seeds(20).chain([104, 166, 8034]) {
        let mut world = slow_cluster((2, 4), seed);
        world.fail_over(2, FailoverMode::Default).unwrap();
        world.until("the replica takes over", election_ms(&world), |w| w.writes(2));
        let wait = 100 + world.rng.below(2 * world.disk_ms as u64) as i64;
        world.run(wait);
        world.kill(1);
        let limit = NODE_TIMEOUT + election_ms(&world) + world.disk_ms / 2;
        serve_until(&mut world, "the other replica takes over", limit, |w| w.writes(3));
    }
}

/// The shapes with voters and under Redis' standard rule.
const BOTH_RULES: [(usize, usize); 2] = [(2, 4), (3, 6)];

fn is_master(world: &World, node: usize) -> bool {
    world.nodes[node].core.nodes().me().is_master()
}

fn hang_disk(world: &mut World, hung: usize) {
    world.disk_ms = 1_000_000;
    world.fast_disks = (0..world.nodes.len()).filter(|node| *node != hung).collect();
}

#[test]
fn replica_whose_disk_hangs_does_not_disturb_its_master() {
    for shape in BOTH_RULES {
        for mode in [FailoverMode::Default, FailoverMode::Force] {
            let (mut world, replica) = (cluster(shape, 1), shape.0);
            hang_disk(&mut world, replica);
            world.fail_over(replica, mode).unwrap();
            serve_for(&mut world, 3 * NODE_TIMEOUT);
            world.kill(replica);
            world.disk_ms = 0;
            world.start(replica);
            serve_for(&mut world, 2 * NODE_TIMEOUT);
            assert!(!is_master(&world, replica));
        }
    }
}

#[test]
fn replica_whose_disk_hangs_leaves_the_votes_to_another_replica() {
    for hung in [3, 6] {
        let mut world = cluster((3, 9), 1);
        hang_disk(&mut world, hung);
        world.kill(0);
        world.until("the other replica takes over", 2 * NODE_TIMEOUT, |w| w.writes(9 - hung));
    }
}

#[test]
fn only_replica_replaces_its_dead_master_although_each_of_its_syncs_times_out() {
    for shape in BOTH_RULES {
        for master in [0, 1] {
            let (mut world, replica) = (cluster(shape, 1), shape.0 + master);
            hang_disk(&mut world, replica);
            world.disk_ms = 22_000;
            world.kill(master);
            world.until("the replica takes over", 20 * NODE_TIMEOUT, |w| w.writes(replica));
        }
    }
}

/// Stops a replica in each way at each stage of a manual failover, and starts it again sooner or later. If the master has
/// accepted writes meanwhile, it must keep the shard.
#[test]
#[ignore = "slow"]
fn interrupted_winner_never_replaces_a_master_that_has_continued() {
    let stops: [fn(&mut World, usize); 3] = [World::kill, World::power_off, World::stop];
    for seed in seeds(60) {
        let shape = BOTH_RULES[seed as usize % 2];
        let (mut world, replica) = (cluster(shape, seed), shape.0);
        println!("REDSTART_SEED={seed}");
        world.disk_ms = 1_000;
        world.fail_over(replica, FailoverMode::Default).unwrap();
        let (stage, absence) = (world.rng.below(2_800) as i64, [100, 6 * NODE_TIMEOUT][world.rng.index(2)]);
        world.run(stage);
        stops[world.rng.index(3)](&mut world, replica);
        world.run(absence);
        let has_continued = absence > NODE_TIMEOUT && world.writes(0);
        world.start(replica);
        if has_continued {
            serve_for(&mut world, 2 * NODE_TIMEOUT);
        }
        world.wait("the shard accepts writes", 10 * NODE_TIMEOUT, 100, |w| {
            writers(w).len() == shape.0 && w.is_converged()
        });
    }
}

#[test]
fn winner_repeats_a_promotion_that_it_has_forgotten() {
    for shape in BOTH_RULES {
        let (mut world, replica) = (cluster(shape, 1), shape.0);
        world.disk_ms = 1_000;
        world.fail_over(replica, FailoverMode::Default).unwrap();
        world.until("the master steps down", NODE_TIMEOUT, |w| !is_master(w, 0));
        world.power_off_before_sync(replica);
        world.start(replica);
        assert!(!is_master(&world, replica));
        world.wait("the shard accepts writes", 3 * NODE_TIMEOUT, 100, |w| {
            writers(w).len() == shape.0 && w.is_converged()
        });
    }
}

#[test]
fn dead_master_is_replaced_although_the_first_winner_has_forgotten_its_promotion() {
    for shape in [(2, 6), (3, 9)] {
        let (mut world, replicas) = (cluster(shape, 1), [shape.0, 2 * shape.0]);
        world.disk_ms = 1_000;
        world.kill(0);
        world.until("a replica wins", 3 * NODE_TIMEOUT, |w| replicas.iter().any(|node| is_master(w, *node)));
        let winner = replicas.into_iter().find(|node| is_master(&world, *node)).unwrap();
        world.run(100);
        world.power_off_before_sync(winner);
        world.start(winner);
        world.until("the shard accepts writes", 6 * NODE_TIMEOUT, |w| writers(w).len() == shape.0);
    }
}

#[test]
fn master_that_returns_after_its_exit_cancels_the_failover() {
    let mut world = cluster((3, 6), 1);
    world.disk_ms = MAX_SYNC_MS;
    world.stop(0);
    world.apply(3, |core, facts| core.replace_exited_master(facts)).unwrap();
    world.until("the replica waits for its disk", NODE_TIMEOUT, |w| w.is_syncing(3));
    world.start(0);
    world.finish_loading(0);
    world.until("the master accepts writes", NODE_TIMEOUT, |w| w.writes(0));
    serve_for(&mut world, 2 * NODE_TIMEOUT);
}

#[test]
#[ignore = "slow"]
fn master_that_restarts_empty_is_replaced_before_it_serves() {
    for seed in seeds(20) {
        let (masters, nodes) = SHAPES[seed as usize % SHAPES.len()];
        let mut world = slow_cluster((masters, nodes), seed);
        world.nodes[0].offset = 0;
        world.restart(0);
        world.until("the shard accepts writes", 4 * NODE_TIMEOUT, |w| writers(w).len() == masters);
        world.until("the master is a replica", 0, |w| !w.writes(0));
    }
}

#[test]
fn restarted_master_keeps_its_shard_if_the_disk_of_its_replica_hangs() {
    for shape in BOTH_RULES {
        let (mut world, replica) = (cluster(shape, 1), shape.0);
        hang_disk(&mut world, replica);
        world.nodes[0].offset = 0;
        world.restart(0);
        // The replica falls silent after two node timeouts, and the master waits one more.
        world.until("the shard accepts writes", 3 * NODE_TIMEOUT + 1_000, |w| w.writes(0) || is_master(w, replica));
        assert!(!is_master(&world, replica));
    }
}

#[test]
fn tie_breaker_whose_disk_hangs_is_replaced() {
    let mut world = cluster((2, 4), 1);
    let hung = tie_breaker(&world);
    hang_disk(&mut world, hung);
    world.apply(0, |core, _| core.bump_epoch()).unwrap();
    serve_until(&mut world, "another tie-breaker", 3 * NODE_TIMEOUT, |w| !is_voter(w, hung));
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_from_crashes_and_power_failures_during_syncs() {
    // With the last seeds, voters with different configurations could keep interrupting each other.
    for seed in seeds(30).chain([162, 174]) {
        let (masters, nodes) = SHAPES[seed as usize % SHAPES.len()];
        // Only the voters guarantee a single writer across restarts and partitions.
        let masters = masters.min(2);
        let mut world = slow_cluster((masters, nodes), seed);
        for _ in 0..6 {
            let isolated = world.rng.index(nodes);
            world.split(&[isolated]);
            world.run_to_transition(4 * NODE_TIMEOUT);
            let wait = world.rng.below(3 * world.disk_ms as u64 / 2) as i64;
            world.run(wait);
            for node in 0..nodes {
                match world.rng.below(3) {
                    0 if world.is_syncing(node) => world.power_off(node),
                    1 if world.is_syncing(node) => world.kill(node),
                    _ => continue,
                }
                world.start(node);
            }
            world.cuts.clear();
            let wait = world.rng.below(4 * NODE_TIMEOUT as u64) as i64;
            world.run(wait);
        }
        world.wait("all shards accept writes", 20 * NODE_TIMEOUT, 100, |w| {
            writers(w).len() == masters && w.is_converged()
        });
    }
}

/// A master is cut off until the other master has voted for its replica. It then reaches that voter again, but does not
/// learn the result of the election.
fn master_returns_while_a_vote_is_pending(world: &mut World) {
    let replica = tie_breaker(world);
    let (master, voter) = (replica - 2, 3 - replica);
    world.disk_ms = 9_000;
    world.fast_disks = vec![master, replica];
    world.split(&[master]);
    world.until("a vote", 2 * NODE_TIMEOUT, |w| w.nodes[voter].core.voters_text().contains("voted"));
    world.cuts.retain(|(from, to)| ![*from, *to].contains(&voter));
    world.run(3 * NODE_TIMEOUT);
}

fn master_is_confirmed_after_a_lost_election(world: &mut World) {
    let replica = tie_breaker(world);
    let (master, voter) = (replica - 2, 3 - replica);
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("a vote", 2 * NODE_TIMEOUT, |w| w.nodes[voter].core.voters_text().contains("voted"));
    world.kill(replica);
    world.until("the master resumes", 10 * NODE_TIMEOUT, |w| w.writes(master));
}

#[test]
#[ignore = "slow"]
fn disabling_each_storage_rule_causes_a_violation() {
    let failover: fn(&mut World) = replace_first_master;
    let mutations = [
        (Rule::GrantChecksPendingVotes, master_returns_while_a_vote_is_pending as _, "write the same slots"),
        (Rule::AnswerOnDiskFirst, failover, "gives a vote that is not on disk"),
        (Rule::EpochOnDiskFirst, failover, "requests an epoch that is not on disk"),
        (Rule::PromotionOnDiskFirst, failover, "writes in a role that is not on disk"),
        (Rule::ClaimOnDiskFirst, master_is_confirmed_after_a_lost_election as _, "claims an epoch that is not on disk"),
        (Rule::PongHasDurableEpoch, failover, "consents to an epoch that is not on disk"),
        (Rule::PongShowsPendingAnswer, failover, "a replica takes over"),
    ];
    for (rule, scenario, expected) in mutations {
        let run = |disabled_rule| {
            let mut world = cluster((2, 4), 1);
            world.disk_ms = MAX_SYNC_MS;
            world.disable_rule(disabled_rule);
            catch_unwind(AssertUnwindSafe(|| scenario(&mut world))).err().map(panic_message)
        };
        assert_eq!(run(None), None);
        let violation = run(Some(rule));
        assert!(violation.as_ref().is_some_and(|text| text.contains(expected)), "without {rule:?}: {violation:?}");
    }
}

/// The tie-breaker needs its own vote, and votes for the other shard's candidate while a second vote awaits a disk.
#[test]
fn vote_for_another_shard_does_not_void_the_election_of_the_tie_breaker() {
    for seed in seeds(6) {
        let mut world = World::formed(2, 1, seed);
        world.run(5 * TIMEOUT);
        let candidate =
            [2, 3].into_iter().find(|node| world.nodes[0].core.voter_config().has(world.id(*node))).unwrap();
        let (master, voter, other) = (candidate - 2, 3 - candidate, 5 - candidate);
        (world.disk_ms, world.fast_disks) = (3 * TIMEOUT, vec![candidate, other]);
        world.kill(master);
        let last_vote = |w: &World, node: usize| w.nodes[node].core.last_vote_epoch();
        let before = last_vote(&world, voter);
        world.until("the other master votes", 5 * TIMEOUT, |w| last_vote(w, voter) > before);
        let epoch = last_vote(&world, voter);
        world.until("the epoch spreads", TIMEOUT, |w| w.nodes[other].core.current_epoch() >= epoch);
        world.fail_over(other, FailoverMode::Force).unwrap();
        world.until("the candidate votes", TIMEOUT, |w| last_vote(w, candidate) > epoch);
        world.until("the candidate wins", 10 * TIMEOUT, |w| w.nodes[candidate].core.nodes().me().owns_slots());
        assert_eq!(world.nodes[candidate].core.nodes().me().config_epoch, epoch, "seed {seed}");
    }
}
