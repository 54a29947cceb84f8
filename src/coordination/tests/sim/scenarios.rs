//! Cluster-wide guarantees: one scenario per test, and randomized fault injection.

use redstart_base::ids::RunId;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::voters::Policy;
use redstart_coordination::cluster::wire::Body;
use redstart_coordination::cluster::{MYSELF, SLOTS, Slot, Via};

use crate::seeds::{env_number, is_seed_chosen, seed_range};
use crate::world::{ExcusedShare, MessageFilter, TIMEOUT, World};

#[test]
fn meet_with_one_node_spreads_to_all_nodes() {
    let world = World::formed(3, 1, 1);
    assert!(world.is_converged());
}

/// Kills the first of `masters` masters, with several seeds, and checks that it is replaced in time and rejoins as a
/// replica.
fn check_failover_of_dead_master(masters: usize) {
    let mut longest = 0;
    for seed in 0..30 {
        let mut world = World::formed(masters, 1, seed);
        if masters < 3 {
            world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
            world.run(3 * TIMEOUT);
            assert!(world.is_converged());
        }
        world.kill(0);
        let took = world.until("its replica takes over", 10 * TIMEOUT, |w| w.writes(masters));
        longest = longest.max(took);
        world.until("all agree", 10 * TIMEOUT, World::is_converged);
        world.start(0);
        world.until("it comes back as a replica", 10 * TIMEOUT, |w| {
            w.nodes[0].core.nodes().me().master.is_some() && w.is_converged()
        });
    }
    println!("replaced after {longest} ms at most");
    assert!(longest <= TIMEOUT + 1_000, "{longest}");
}

#[test]
fn pongs_from_before_a_stall_do_not_renew_the_lease_of_a_replaced_master() {
    for seed in seeds(3) {
        let mut world = World::formed(3, 1, seed);
        // Each CLUSTER FORGET pings all nodes, so two PONGs of each master arrive during the stall.
        for replica in [4, 5] {
            let id = world.id(replica);
            world.kill(replica);
            world.apply(0, |core, facts| core.forget(facts, id)).unwrap();
        }
        world.pause(0, 4 * TIMEOUT);
        world.run(100);
        world.split(&[0]);
        world.until("its replica takes over", 3 * TIMEOUT, |w| w.writes(3));
        // The simulator checks for two writable masters.
        world.run(6 * TIMEOUT);
        assert!(!world.writes(0));
    }
}

#[test]
#[ignore = "slow"]
fn failover_completes_within_a_second_after_node_timeout() {
    check_failover_of_dead_master(3);
}

/// The surviving master is not a majority of the masters, so the election also needs the vote of a replica (the
/// tie-breaker).
#[test]
#[ignore = "slow"]
fn failover_works_with_two_masters() {
    check_failover_of_dead_master(2);
}

/// A vote is fsynced before it is sent. If that takes longer than the candidate's first election attempt lasts, the
/// candidate must back off and wait longer.
#[test]
#[ignore = "slow"]
fn failover_works_with_two_masters_on_slow_disks() {
    for seed in 0..10 {
        let mut world = World::formed(2, 1, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
        world.run(3 * TIMEOUT);
        world.disk_ms = 300;
        world.kill(0);
        world.until("its replica takes over", 20 * TIMEOUT, |w| w.writes(2));
    }
}

/// The master dies just before the stalled replica resumes, and the replica cannot know how long the master has been
/// down.
#[test]
#[ignore = "slow"]
fn stalled_replica_does_not_mark_master_failing_on_resume() {
    for seed in 0..30 {
        let mut world = World::formed(1, 1, seed);
        world.pause(1, 5 * TIMEOUT);
        world.run(5 * TIMEOUT - 10);
        world.kill(0);
        for _ in 0..TIMEOUT / 2 {
            world.run(1);
            let state = world.nodes[1].core.state();
            assert!(state.is_ok, "seed {seed}: {}", state.reason);
        }
    }
}

#[test]
#[ignore = "slow"]
fn minority_master_stops_writes_within_node_timeout() {
    for seed in 0..10 {
        let mut world = World::formed(3, 1, seed);
        world.split(&[0, 4]);
        world.run(TIMEOUT);
        assert!(!world.writes(0), "seed {seed}: a master without a majority still accepts writes");
        world.until("the majority has a successor", 10 * TIMEOUT, |w| w.writes(3));
        world.cuts.clear();
        world.until("all agree", 20 * TIMEOUT, World::is_converged);
    }
}

#[test]
fn replaced_master_accepts_no_writes_after_a_stall() {
    let mut world = World::formed(3, 1, 7);
    world.pause(1, 5 * TIMEOUT);
    world.until("its replica takes over", 5 * TIMEOUT, |w| w.writes(4));
    let end = world.now + 10 * TIMEOUT;
    while world.now < end {
        world.run(1);
        assert!(!(world.writes(1) && world.writes(4)), "both write");
    }
    assert!(world.is_converged());
}

/// On a slow network, the old master receives replies to its pings before it learns of its successor. The simulator
/// checks at every step that no slot is writable on two nodes.
#[test]
#[ignore = "slow"]
fn master_resuming_during_election_never_overlaps_with_successor() {
    for sleep in (TIMEOUT..2 * TIMEOUT).step_by(5) {
        let mut world = World::formed(3, 1, sleep as u64);
        world.delay = 50;
        world.pause(0, sleep);
        world.run(3 * TIMEOUT);
    }
}

/// Each node loads its dataset for up to two node timeouts, during which a master does not respond. With even seeds the
/// nodes restart empty, like a cache.
#[test]
#[ignore = "slow"]
fn cluster_recovers_after_all_nodes_restart() {
    for seed in 0..20 {
        let mut world = World::formed(3, 1, seed);
        (0..6).for_each(|node| world.kill(node));
        world.run(100);
        for node in 0..6 {
            if seed % 2 == 0 {
                world.nodes[node].offset = 0;
            }
            world.start(node);
        }
        let took = world.until("all agree", 10 * TIMEOUT, World::is_converged);
        println!("converged after {took} ms");
    }
}

/// A restarted replica's files may lack any number of writes that the master has acknowledged.
#[test]
fn restarted_replica_takes_over_unsynchronized_only_with_validity_factor_0() {
    for masters in [2, 3] {
        let mut world = World::formed(masters, 1, 1);
        world.run(3 * TIMEOUT);
        [0, masters].into_iter().for_each(|node| world.kill(node));
        world.start(masters);
        world.run(10 * TIMEOUT);
        assert!(!world.nodes[masters].core.nodes().me().is_master());
        world.nodes[masters].core.settings.validity_factor = 0;
        world.until("it takes over", 2 * TIMEOUT, |w| w.writes(masters));
    }
}

#[test]
fn displaced_master_without_a_replica_does_not_stop_the_others() {
    for masters in [2, 3] {
        let mut world = World::formed(masters, 0, 1);
        world.kill(0);
        world.run(10);
        world.add_node(Some(0));
        for _ in 0..500 {
            world.run(10);
            world.until("the other master serves", 0, |w| w.writes(1) || w.holds_writes(1));
        }
        world.restart(1);
        world.until("it serves after a restart", TIMEOUT, |w| w.writes(1));
    }
}

#[test]
fn master_restarted_empty_does_not_wait_for_a_displaced_master() {
    let mut world = World::new(3, 1, TIMEOUT);
    world.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
    world.form(2);
    world.run(TIMEOUT);
    world.kill(1);
    world.run(10);
    world.add_node(Some(1));
    world.run(2 * TIMEOUT);
    world.nodes[0].offset = 0;
    world.restart(0);
    world.until("it serves", 5_000, |w| w.writes(0));
}

/// A frozen master closes no connection, so only unanswered pings show the failure.
#[test]
#[ignore = "slow"]
fn frozen_master_is_replaced_within_a_second_after_the_timeout() {
    const LONG: i64 = 10_000;
    for seed in 0..20 {
        let masters = 2 + seed as usize % 2;
        let mut world = World::new(2 * masters, seed, LONG);
        world.form(masters);
        world.run(2 * LONG + 337 * seed as i64);
        // A stall shorter than the node timeout must not cause a failover.
        world.pause(0, LONG - 600);
        world.run(2 * LONG);
        assert!(world.writes(0));
        world.pause(0, 3 * LONG);
        world.until("its replica takes over", LONG + 1_000, |w| w.writes(masters));
    }
}

/// A frozen node stands for a master whose address accepts connections after its exit, or drops them.
#[test]
#[ignore = "slow"]
fn failover_requested_at_exit_starts_only_if_the_master_is_silent() {
    for is_silent in [false, true] {
        let mut world = World::formed(3, 3, 1);
        let master = world.id(0);
        let follows_master = |node: &usize| {
            let nodes = world.nodes[*node].core.nodes();
            nodes.me().master.is_some_and(|peer| nodes[peer].id == master)
        };
        let replica = (0..world.nodes.len()).find(follows_master).unwrap();
        if is_silent {
            world.pause(0, 10 * TIMEOUT);
        }
        world.apply(replica, |core, facts| core.replace_exited_master(facts)).unwrap();
        world.run(TIMEOUT * 3 / 4);
        assert_eq!(world.nodes[replica].core.nodes().me().is_master(), is_silent);
    }
}

/// With a slow disk, a voter's request for a new epoch arrives after every election. If each one started another
/// election, the elections would never end.
#[test]
fn late_request_for_a_new_epoch_starts_no_second_election() {
    let mut world = World::formed(2, 1, 1);
    world.run(3 * TIMEOUT);
    let (master, other, candidate) = if voters_of(&world, 0).contains(&world.id(2)) { (1, 0, 3) } else { (0, 1, 2) };
    let config_epoch = |w: &World| w.nodes[master].core.nodes().me().config_epoch;
    let before = config_epoch(&world);
    world.cuts.extend([(master, other), (other, master), (master, candidate), (candidate, master)]);
    world.until("the other master votes", 3 * TIMEOUT, |w| w.nodes[other].core.voters_text().contains("voted"));
    world.cuts.clear();
    world.hold_rules.push((other, master, |message| message.lease_header.is_some_and(|it| it.needs_new_epoch)));
    world.until("the voter asks for a new epoch", 3 * TIMEOUT, |w| w.held_count() > 0);
    let late = world.take_held().remove(0);
    world.until("a new epoch", 5 * TIMEOUT, |w| config_epoch(w) > before);
    world.run(3 * TIMEOUT);

    let after = config_epoch(&world);
    world.apply(master, |core, facts| {
        core.on_message(facts, Via::Outgoing(core.nodes().find(late.sender).unwrap()), &late);
        core.tick(facts);
    });
    world.run(TIMEOUT);
    assert_eq!(config_epoch(&world), after);
}

/// The replica keeps sending on its own links, but gets its votes only on those that the voters have opened.
#[test]
fn manual_failover_succeeds_after_the_links_to_the_replica_were_silently_dropped() {
    for mode in [FailoverMode::Default, FailoverMode::Force] {
        let mut world = World::formed(2, 1, 1);
        world.run(3 * TIMEOUT);
        let replica = if voters_of(&world, 0).contains(&world.id(2)) { 3 } else { 2 };
        (0..4).for_each(|node| world.forget_connection(node, replica));
        world.run(2 * TIMEOUT);
        world.fail_over(replica, mode).unwrap();
        world.until("the replica takes over", 5_000, |w| w.writes(replica));
    }
}

/// The master pauses and releases its lease, while the replica's node timeout ends.
#[test]
fn manual_failover_does_not_elect_a_replica_that_receives_nothing_from_its_master() {
    for (masters, replicas, seed) in [(2, 1, 1), (2, 1, 2), (2, 1, 3), (1, 2, 4), (3, 1, 5)] {
        let mut world = World::formed(masters, replicas, seed);
        world.run(3 * TIMEOUT);
        let replica = masters;
        world.cuts.insert((0, replica));
        world.run(TIMEOUT / 4);
        assert!(world.nodes[replica].offset < world.nodes[0].offset);
        world.fail_over(replica, FailoverMode::Default).unwrap();
        world.until("the master pauses", TIMEOUT, |w| !w.writes(0));
        world.run(12_000);
        assert!(world.writes(0) && !world.nodes[replica].core.nodes().me().is_master(), "seed {seed}");
    }
}

#[test]
fn manual_failover_does_not_count_the_offset_from_before_a_restart_of_the_master() {
    let (mut world, master, replica) = (World::formed(3, 1, 1), 0, 3);
    world.nodes[replica].is_stream_stalled = true;
    // A restarted master begins a new stream.
    world.nodes[master].offset = 0;
    world.run(TIMEOUT / 4);
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.run(7_000);
    assert!(world.writes(master) && world.nodes[replica].core.nodes().me().master.is_some());
    world.nodes[replica].is_stream_stalled = false;
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the replica takes over", TIMEOUT, |w| w.writes(replica));
}

#[test]
fn master_that_was_promoted_before_its_first_sync_advertises_its_offset() {
    let (mut world, node) = (World::formed(3, 1, 1), 3);
    world.kill(1);
    let dead_master = world.id(1);
    world.apply(node, |core, facts| core.replicate(facts, dead_master, true)).unwrap();
    world.fail_over(node, FailoverMode::Takeover).unwrap();
    world.until("the node accepts writes", 10 * TIMEOUT, |w| w.writes(node));
    assert_eq!(world.nodes[node].core.advertised_offset(&world.facts(node)), world.nodes[node].offset);
}

/// The paused master stands for a proxy that accepts connections for a master that has exited.
#[test]
fn failover_after_exit_is_cancelled_by_an_answer_and_not_by_a_connection() {
    for has_restarted in [false, true] {
        let (mut world, master, replica) = (World::formed(3, 1, 1), 0, 3);
        world.hold_rules.extend([1, 2].map(|voter| (replica, voter, (|_| true) as MessageFilter)));
        world.kill(master);
        world.apply(replica, |core, facts| core.replace_exited_master(facts)).unwrap();
        world.run(TIMEOUT / 10);
        world.restart(master);
        if !has_restarted {
            world.pause(master, 10 * TIMEOUT);
        }
        world.run(TIMEOUT / 4);
        [1, 2].into_iter().for_each(|voter| world.release_held(voter));
        world.run(TIMEOUT / 4);
        assert_eq!(world.nodes[replica].core.nodes().me().is_master(), !has_restarted);
    }
}

/// An election is one vote short, and the master returns. The node that voted must then grant the master write leases
/// again. Otherwise the master would stop accepting writes when the one voting replica fails, although both masters are
/// running.
#[test]
fn master_regains_a_voter_after_an_election_without_a_winner() {
    let mut world = World::formed(2, 1, 1);
    world.run(3 * TIMEOUT);
    let (master, other, candidate, tie_breaker) =
        if voters_of(&world, 0).contains(&world.id(2)) { (1, 0, 3, 2) } else { (0, 1, 2, 3) };
    let epoch = world.nodes[master].core.nodes().me().config_epoch;
    world.cuts.extend([(master, other), (other, master), (master, candidate), (candidate, master)]);
    world.until("the other master votes", 3 * TIMEOUT, |w| w.nodes[other].core.voters_text().contains("voted"));
    world.cuts.clear();
    world.until("a new epoch", 5 * TIMEOUT, |w| w.nodes[master].core.nodes().me().config_epoch > epoch);
    [candidate, tie_breaker].into_iter().for_each(|node| world.kill(node));
    for _ in 0..300 {
        world.run(10);
        assert!(world.writes(master));
    }
}

#[test]
fn meet_is_repeated_until_the_other_node_connects_back() {
    let mut world = World::new(2, 1, TIMEOUT);
    let address = world.address(1);
    world.apply(0, |core, facts| core.meet(facts, address));
    world
        .hold_rules
        .push((1, 0, |message| matches!(message.body, redstart_coordination::cluster::wire::Body::Meet(_))));
    world.run(3 * TIMEOUT);
    assert_eq!((world.nodes[0].known(), world.nodes[1].known()), (2, 1));
    world.hold_rules.clear();
    world.until("both know each other", 5 * TIMEOUT, |w| w.nodes[1].known() == 2);
}

/// As with restarted containers, the addresses in nodes.conf are stale and only the host names are still valid.
#[test]
#[ignore = "slow"]
fn nodes_with_new_addresses_find_each_other_by_name() {
    for moved in [1, 3, 6] {
        let mut world = World::formed(3, 1, moved as u64);
        (0..6).for_each(|node| world.kill(node));
        (0..moved).for_each(|node| world.move_away(node));
        (0..6).for_each(|node| world.start(node));
        world.until("all agree", 10 * TIMEOUT, World::is_converged);
    }
}

#[test]
fn forgotten_node_can_rejoin_with_meet() {
    let mut world = World::formed(3, 1, 3);
    let id = world.nodes[5].core.nodes().me().id;
    (0..5).for_each(|node| _ = world.apply(node, |core, facts| core.forget(facts, id)));
    world.apply(5, |core, facts| core.reset(facts, false));
    world.run(5 * TIMEOUT);
    assert!((0..5).all(|node| world.nodes[node].known() == 5), "gossip has added the forgotten node again");
    let address = world.nodes[0].core.nodes().me().address;
    world.apply(5, |core, facts| core.meet(facts, address));
    world.until("it is met", 2 * TIMEOUT, |w| w.nodes[0].known() == 6);
    // The other nodes ignore gossip about the forgotten node until their CLUSTER FORGET blacklist entries expire.
    world.until("all nodes know it", 70_000, |w| w.nodes.iter().all(|node| node.known() == 6));
}

/// One node is partitioned during the FORGET, and the forgotten node keeps pinging all nodes.
#[test]
#[ignore = "slow"]
fn forget_propagates_to_all_nodes() {
    for seed in 0..10 {
        let mut world = World::formed(3, 1, seed);
        let id = world.nodes[5].core.nodes().me().id;
        let knows = |world: &World, node: usize| world.nodes[node].core.nodes().find(id).is_some();
        world.split(&[4]);
        world.apply(0, |core, facts| core.forget(facts, id).unwrap());
        world.run(2 * TIMEOUT);
        assert!((0..4).all(|node| !knows(&world, node)) && knows(&world, 4));
        world.cuts.clear();
        world.until("the partitioned node learns of the FORGET", 5 * TIMEOUT, |w| !knows(w, 4));
        // FORGET succeeds for a node that was already forgotten through gossip, but fails for an unknown id.
        world.apply(1, |core, facts| core.forget(facts, id).unwrap());
        assert!(world.apply(1, |core, facts| core.forget(facts, RunId::ZERO)).is_err());
        // The node stays forgotten until a CLUSTER MEET. After that it stays known, although the other nodes still
        // gossip its blacklist entry.
        world.run(10 * TIMEOUT);
        assert!((0..5).all(|node| !knows(&world, node)));
        let address = world.nodes[5].core.nodes().me().address;
        world.apply(2, |core, facts| core.meet(facts, address));
        world.until("it is met", 2 * TIMEOUT, |w| knows(w, 2));
        for _ in 0..70 {
            world.run(TIMEOUT);
            assert!(knows(&world, 2));
        }
        assert!(world.nodes.iter().all(|node| node.known() == 6));
    }
}

#[test]
fn replica_ignores_gossiped_forget_of_its_master() {
    let mut world = World::formed(3, 1, 1);
    let id = world.nodes[2].core.nodes().me().id;
    world.apply(0, |core, facts| core.forget(facts, id).unwrap());
    world.run(5 * TIMEOUT);
    let knows: Vec<bool> = world.nodes.iter().map(|node| node.core.nodes().find(id).is_some()).collect();
    assert_eq!(knows, [false, false, true, false, false, true]);
}

/// Returns the value of a numeric environment variable.
/// Measures the time to form a cluster, the idle bus traffic per node, and the failover time, with the default node
/// timeout of 15 s. `REDSTART_SIM_NODES` sets the number of nodes.
#[test]
#[ignore = "slow"]
fn large_cluster_forms_and_fails_over() {
    const USUAL_TIMEOUT: i64 = 15_000;
    let count = env_number("REDSTART_SIM_NODES", 100) as usize;
    let mut world = World::new(count, 1, USUAL_TIMEOUT);
    let formed = world.form(count / 2);
    world.run(USUAL_TIMEOUT);
    let (messages, bytes) = (world.messages, world.bytes);
    world.run(USUAL_TIMEOUT);
    let each = |total: u64| total as f64 / count as f64 / (USUAL_TIMEOUT as f64 / 1_000.0);
    let (messages, bytes) = (each(world.messages - messages), each(world.bytes - bytes));
    world.kill(0);
    let took = world.until("its replica takes over", 10 * USUAL_TIMEOUT, |w| w.writes(count / 2));
    println!(
        "{count} nodes know each other after {formed} ms; at rest each sends {messages:.0} messages with {bytes:.0} bytes \
         a second; a master is replaced after {took} ms"
    );
    assert!(took <= USUAL_TIMEOUT + 1_000, "{took}");
}

/// Returns the seeds for randomized runs: `REDSTART_SEEDS` seeds, starting at `REDSTART_SEED`.
pub fn seeds(usual: u64) -> std::ops::Range<u64> {
    seed_range(1, usual)
}

/// Which admin commands a randomized run issues along with the faults. Each variant includes the previous ones.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum AdminCommands {
    None,
    /// Changes of the voters with CLUSTER VOTERS.
    VoterChanges,
    Failovers,
    /// All admin commands, including slot migrations.
    All,
}

/// Injects random faults, then heals the network and starts all nodes, and checks that their views converge.
fn run_random_faults(name: &str, masters: usize, replicas: usize, commands: AdminCommands) {
    // Always run these seeds: each once led to a state from which the cluster could not recover without an
    // administrator, or to two writers.
    let regressions = [120, 149, 562, 1000].into_iter().filter(|_| !is_seed_chosen());
    let mut excused = ExcusedShare::default();
    for seed in seeds(40).chain(regressions) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim {name} --nocapture");
        let mut world = World::formed(masters, replicas, seed);
        world.loss = 200;
        for node in 0..world.nodes.len() {
            let drift = world.rng.below(21) as i64 - 10;
            world.set_clock(node, drift);
        }
        // The moments right after a vote, a promotion or a change of the voters are the most critical, so most runs
        // inject faults then.
        let waits = !seed.is_multiple_of(3);
        for _ in 0..20 {
            let ms = world.rng.below(2 * TIMEOUT as u64) as i64;
            let decided = if waits { world.run_to_transition(2 * ms) } else { None };
            match decided {
                Some(_) => {
                    let ms = world.rng.below(10) as i64;
                    world.run(ms);
                }
                None if !waits => world.run(ms),
                None => {}
            }
            inject_fault(&mut world, decided, commands);
        }
        world.cuts.clear();
        world.loss = 0;
        world.delay = 2;
        for node in 0..world.nodes.len() {
            if !world.nodes[node].is_up {
                world.start(node);
            }
        }
        world.run(10 * TIMEOUT);
        (0..world.nodes.len()).for_each(|node| close_open_slots(&mut world, node));
        cover_slots(&mut world);
        world.until("all agree", 60 * TIMEOUT, World::is_converged);
        // Liveness: with all nodes up, every master becomes writable without an administrator.
        world.until("all masters are writable", 10 * TIMEOUT, |w| {
            (0..w.nodes.len()).all(|at| w.writes(at) || !w.nodes[at].core.nodes().me().owns_slots())
        });
        excused.add(&world);
    }
    excused.report(name, if commands > AdminCommands::VoterChanges { 15.0 } else { 3.0 });
}

/// Injects one random fault or admin command. Often targets `decided`, the node that has just voted, become a master or
/// persisted a voter configuration.
pub fn inject_fault(world: &mut World, decided: Option<usize>, commands: AdminCommands) {
    let any = world.rng.index(world.nodes.len());
    let node = decided.filter(|_| world.rng.below(2) == 0).unwrap_or(any);
    let other = world.rng.index(world.nodes.len());
    match world.rng.below([9, 11, 12, 13][commands as usize]) {
        0 if world.nodes[node].is_up => world.kill(node),
        0 | 1 if !world.nodes[node].is_up => world.start(node),
        1 => {
            world.kill(node);
            if world.rng.below(4) == 0 && world.can_lose_votes(node) {
                world.lose_votes(node);
            }
            world.start(node);
        }
        2 => world.split(&[node, other]),
        3 => _ = world.cuts.insert((node, other)),
        4 | 5 => world.cuts.clear(),
        6 | 7 => {
            let ms = world.rng.below(3 * TIMEOUT as u64) as i64;
            world.pause(node, ms);
        }
        8 => world.delay = [2, 2, 50, 300][world.rng.index(4)],
        9 | 10 => choose_voters(world, node),
        12 => move_slot(world, node, other),
        11 if world.nodes[node].is_up => {
            let modes = [FailoverMode::Default, FailoverMode::Force, FailoverMode::Takeover];
            let mode = modes[world.rng.index(modes.len())];
            // Ignore errors: CLUSTER FAILOVER fails on a master, and on a replica whose master is unreachable.
            _ = world.fail_over(node, mode);
        }
        _ => {}
    }
}

#[test]
#[ignore = "slow"]
fn three_masters_converge_after_random_faults() {
    run_random_faults("three_masters_converge_after_random_faults", 3, 1, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn three_masters_converge_after_faults_and_admin_commands() {
    run_random_faults("three_masters_converge_after_faults_and_admin", 3, 1, AdminCommands::All);
}

#[test]
#[ignore = "slow"]
fn four_masters_converge_after_faults_and_manual_failovers() {
    run_random_faults("four_masters_converge_after_faults_and_manual", 4, 1, AdminCommands::Failovers);
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_converges_after_random_faults() {
    run_random_faults("two_master_cluster_converges_after_random_faults", 2, 1, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_converges_after_faults_and_admin_commands() {
    run_random_faults("two_master_cluster_converges_after_faults_and_admin", 2, 1, AdminCommands::All);
}

#[test]
#[ignore = "slow"]
fn one_master_with_two_replicas_converges_after_faults() {
    run_random_faults("one_master_with_two_replicas", 1, 2, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn one_master_with_three_replicas_converges_after_faults() {
    run_random_faults("one_master_with_three_replicas", 1, 3, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn one_master_with_four_replicas_converges_after_faults() {
    run_random_faults("one_master_with_four_replicas", 1, 4, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_converges_after_faults_and_voter_changes() {
    run_random_faults("two_master_cluster_converges_after_faults_and_voter", 2, 1, AdminCommands::VoterChanges);
}

/// This topology also exercises replica migration.
#[test]
#[ignore = "slow"]
fn two_masters_with_two_replicas_converge_after_faults() {
    run_random_faults("two_masters_with_two", 2, 2, AdminCommands::None);
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_converges_after_faults_and_manual_failovers() {
    run_random_faults("two_master_cluster_converges_after_faults_and_manual", 2, 1, AdminCommands::Failovers);
}

/// Sends CLUSTER VOTERS with three randomly chosen nodes.
fn choose_voters(world: &mut World, node: usize) {
    let count = world.nodes.len();
    let first = world.rng.index(count);
    let ids: Vec<RunId> = (0..3).map(|at| world.nodes[(first + at) % count].core.nodes().me().id).collect();
    if world.nodes[node].is_up {
        // Ignore errors: CLUSTER VOTERS fails on a node that is not a voter or cannot reach one of the named nodes.
        _ = world.apply(node, |core, facts| core.set_voters(facts, &ids, false));
    }
}

/// Cancels a node's unfinished slot migrations, as `redis-cli --cluster fix` does.
fn close_open_slots(world: &mut World, node: usize) {
    let owners = world.nodes[node].core.owners();
    let open: Vec<Slot> = owners.importing.keys().chain(owners.migrating.keys()).copied().collect();
    for slot in open {
        // Ignore errors: CLUSTER SETSLOT fails on a replica, which gets the new state from its master.
        _ = world.apply(node, |core, facts| core.set_slot(facts, slot, SetSlotAction::Stable, false));
    }
}

/// Assigns unowned slots to the first master, as `redis-cli --cluster fix` does. A slot ends up unowned if its last
/// owner was replaced before the other nodes learned that it owned the slot.
fn cover_slots(world: &mut World) {
    let is_claimed = |slot: &Slot| world.nodes.iter().any(|node| node.core.owners().of(*slot) == Some(MYSELF));
    let free: Vec<Slot> = Slot::all().filter(|slot| !is_claimed(slot)).collect();
    let Some(target) = world.nodes.iter().position(|node| node.core.nodes().me().owns_slots()) else { return };
    let id = world.nodes[target].core.nodes().me().id;
    for slot in &free {
        world.apply(target, |core, facts| core.set_slot(facts, *slot, SetSlotAction::Node(id), false)).unwrap();
    }
    if !free.is_empty() {
        world.apply(target, |core, _| core.bump_epoch());
    }
}

/// Migrates a slot between two masters, possibly without finishing. Both masters may briefly own the slot. This
/// therefore moves the source's last slot, because the check for two writable masters compares only each node's first
/// slot.
fn move_slot(world: &mut World, from: usize, to: usize) {
    let owned = |world: &World| {
        let owners = world.nodes[from].core.owners();
        Slot::all().filter(|slot| owners.of(*slot) == Some(MYSELF)).last()
    };
    let (true, true, Some(slot)) = (world.nodes[from].is_up, world.nodes[to].is_up, owned(world)) else { return };
    let id = |world: &World, number: usize| world.nodes[number].core.nodes().me().id;
    let (source, target) = (id(world, from), id(world, to));
    let steps = [
        (to, SetSlotAction::Importing(source)),
        (from, SetSlotAction::Migrating(target)),
        (to, SetSlotAction::Node(target)),
        (from, SetSlotAction::Node(target)),
    ];
    for (node, action) in steps {
        let ms = world.rng.below(TIMEOUT as u64 / 10) as i64;
        world.run(ms);
        if !world.nodes[node].is_up
            || world.apply(node, |core, facts| core.set_slot(facts, slot, action, false)).is_err()
        {
            return;
        }
    }
}

/// If the late claim were ranked by the sender's new config epoch, the observer would send the slot's real owner an
/// UPDATE, and that node would delete the keys.
#[test]
fn late_message_does_not_claim_a_slot_that_has_moved() {
    let [source, target, observer] = [0, 1, 2];
    let mut world = World::formed(3, 0, 1);
    let slot = Slot::new(SLOTS as u64 / 3 - 1).unwrap();
    world.hold_rules.push((source, observer, |message| matches!(message.body, Body::Ping(_))));
    world.until("a message is held", TIMEOUT, |w| w.held_count() > 0);
    let late = world.take_held().remove(0);
    move_slot(&mut world, source, target);
    world.run(2 * TIMEOUT);
    world.apply(source, |core, _| core.bump_epoch()).unwrap();
    world.run(2 * TIMEOUT);

    let host = world.address(source).host;
    world.apply(observer, |core, facts| {
        core.delete_slots(facts, &[slot].into_iter().collect()).unwrap();
        core.on_message(facts, Via::Incoming { link: 0, remote: host, local: host }, &late);
        assert_eq!(core.owners().of(slot), None);
    });
    world.until("the cluster converges", 3 * TIMEOUT, World::is_converged);
    assert_eq!(world.nodes[target].core.owners().of(slot), Some(MYSELF));
}

/// A master ignores other nodes' claims to a slot that it imports. As a replica, it must accept such a claim.
#[test]
fn importing_master_learns_the_owner_of_the_slot_when_it_loses_its_shard() {
    let [target, source, replica] = [0, 2, 3];
    let is_update: MessageFilter = |message| matches!(message.body, Body::Update { .. });
    // Of two masters with the same epoch, the one with the smaller ID takes a new one.
    let mut worlds = (1..).map(|seed| World::formed(3, 1, seed));
    let mut world = worlds.find(|world| world.id(target) < world.id(replica)).unwrap();
    let slot = Slot::new(SLOTS as u64 - 1).unwrap();
    let (source_id, target_id) = (world.id(source), world.id(target));
    world.apply(target, |core, facts| core.set_slot(facts, slot, SetSlotAction::Importing(source_id), false)).unwrap();
    world.run(TIMEOUT);

    // The replica takes over and continues the import. The old master finishes the import in the same epoch.
    world.split(&[target]);
    world.fail_over(replica, FailoverMode::Takeover).unwrap();
    world.apply(target, |core, facts| core.set_slot(facts, slot, SetSlotAction::Node(target_id), false)).unwrap();
    // The replica hears of the old master's claim last, and from that master itself.
    world.cuts.clear();
    world.hold_rules.extend((0..6).map(|from| (from, replica, is_update)));
    world.hold_rules.push((target, replica, |_| true));
    world.run(TIMEOUT / 2);
    world.hold_rules.pop();
    world.until("the old master replaces its successor", 5 * TIMEOUT, |w| {
        !w.nodes[replica].core.nodes().me().is_master()
    });
    world.hold_rules.clear();
    world.until("all nodes name the same owner", 5 * TIMEOUT, World::is_converged);
}

#[test]
fn importing_master_learns_the_owner_of_the_slot_after_cluster_replicate() {
    let [source, owner] = [2, 1];
    let mut world = World::formed(3, 0, 1);
    let importer = world.join_empty_master();
    let slot = Slot::new(SLOTS as u64 - 1).unwrap();
    let (source_id, owner_id) = (world.id(source), world.id(owner));
    for (node, action) in [(importer, SetSlotAction::Importing(source_id)), (owner, SetSlotAction::Node(owner_id))] {
        world.run(2 * TIMEOUT);
        world.apply(node, |core, facts| core.set_slot(facts, slot, action, false)).unwrap();
    }
    world.run(3 * TIMEOUT);
    world.apply(importer, |core, facts| core.replicate(facts, owner_id, false)).unwrap();
    world.until("all nodes name the same owner", 5 * TIMEOUT, World::is_converged);
}

/// A Valkey master propagates CLUSTER SETSLOT, so that a promoted replica knows the open migrations.
#[test]
fn replica_applies_setslot_from_its_master() {
    const REPLICA: usize = 2;
    let mut world = World::formed(2, 1, 1);
    let slot = Slot::new(0).unwrap();
    let other = world.nodes[1].core.nodes().me().id;
    let mut repeat = |action| {
        world.apply(REPLICA, |core, facts| core.apply_replicated_setslot(facts, slot, action));
        let core = &world.nodes[REPLICA].core;
        let (owners, other) = (core.owners(), core.nodes().find(other));
        let is_migrating = owners.migrating.get(&slot).copied() == other;
        (is_migrating, owners.importing.get(&slot).copied() == other, owners.of(slot) == other)
    };
    assert_eq!(repeat(SetSlotAction::Migrating(other)), (true, false, false));
    assert_eq!(repeat(SetSlotAction::Stable), (false, false, false));
    assert_eq!(repeat(SetSlotAction::Importing(other)), (false, true, false));
    assert_eq!(repeat(SetSlotAction::Node(other)), (false, false, true));
}

/// All nodes lose their voter configuration after a restore from a backup, which omits the voter state file.
#[test]
#[ignore = "slow"]
fn voter_config_is_recreated_after_all_nodes_lose_it() {
    for seed in 0..5 {
        let mut world = World::formed(2, 1, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
        (0..4).for_each(|node| world.kill(node));
        (0..4).for_each(|node| world.lose_votes(node));
        (0..4).for_each(|node| world.start(node));
        world.until("a new voter set", 20 * TIMEOUT, |w| {
            w.is_converged() && w.nodes.iter().all(|n| n.core.has_voter_config())
        });
    }
}

pub fn voters_of(world: &World, node: usize) -> Vec<RunId> {
    let config = world.nodes[node].core.voter_config();
    let mut nodes: Vec<RunId> = config.members.iter().map(|voter| voter.node).collect();
    nodes.sort_unstable();
    if config.version.is_committed { nodes } else { Vec::new() }
}

/// Removes the replicas one after the other, as `redis-cli --cluster del-node` does.
#[test]
#[ignore = "slow"]
fn forgotten_voters_are_replaced_immediately() {
    for seed in 0..20 {
        let mut world = World::formed(1, 4, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
        for gone in 1..5 {
            let id = world.nodes[gone].core.nodes().me().id;
            for node in (0..5).filter(|node| *node == 0 || *node > gone) {
                world.apply(node, |core, facts| core.forget(facts, id)).unwrap();
            }
            world.apply(gone, |core, facts| core.reset(facts, false));
            for _ in 0..TIMEOUT / 10 {
                world.run(1);
                assert!(world.writes(0), "seed {seed}: the master rejects writes after node {gone} was removed");
            }
        }
    }
}

/// Covers the one case in which a master stops accepting writes although a Redis master would not, and the recovery
/// from it.
#[test]
fn single_master_that_loses_both_tie_breakers_at_once_resumes_after_forget() {
    let mut world = World::formed(1, 2, 1);
    world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
    [1, 2].into_iter().for_each(|node| world.kill(node));
    world.run(5 * TIMEOUT);
    assert!(!world.writes(0));
    let id = world.id(1);
    world.apply(0, |core, facts| core.forget(facts, id)).unwrap();
    world.until("the master is writable", 200, |w| w.writes(0));
}

fn single_master_with_voters(timeout: i64) -> World {
    let mut world = World::new(3, 1, timeout);
    world.form(1);
    world.until("a voter set", 5_000, |w| (0..3).all(|node| voters_of(w, node).len() == 3));
    world
}

#[test]
fn single_master_serves_if_its_replicas_stop_cleanly_while_it_is_busy() {
    let mut world = single_master_with_voters(15_000);
    world.pause(0, 4_000);
    world.run(3_000);
    [1, 2].into_iter().for_each(|node| world.stop(node));
    world.run(30_000);
    assert!(world.writes(0));
}

#[test]
fn single_master_needs_no_voters_if_no_replica_may_replace_it() {
    let mut world = single_master_with_voters(TIMEOUT);
    world.nodes.iter_mut().for_each(|node| node.core.settings.no_failover = true);
    world.run(2 * TIMEOUT);
    [1, 2].into_iter().for_each(|node| world.kill(node));
    world.run(3 * TIMEOUT);
    assert!(world.writes(0));
}

#[test]
fn cluster_voters_masters_makes_a_stopped_master_writable() {
    let mut world = single_master_with_voters(TIMEOUT);
    [1, 2].into_iter().for_each(|node| world.kill(node));
    world.run(3 * TIMEOUT);
    let own = [world.id(0)];
    let refusal = world.apply(0, |core, facts| core.set_voters(facts, &own, false)).unwrap_err();
    assert!(refusal.contains("FORCE"), "{refusal}");
    world.nodes[0].core.settings.voters = Policy::Masters;
    world.until("the master is writable", 200, |w| w.writes(0));
}

#[test]
fn commands_that_cannot_take_effect_return_errors() {
    // One replica stops being a voter when it shuts down, and the master dies before it can make that replica a voter
    // again.
    let mut world = single_master_with_voters(15_000);
    world.pause(0, 10_000);
    world.stop(1);
    world.kill(0);
    world.start(1);
    world.run(TIMEOUT);
    assert!(world.fail_over(2, FailoverMode::Force).is_err());

    let mut world = World::formed(3, 1, 1);
    let replicas = [3, 4, 5].map(|node| world.id(node));
    assert!(world.apply(0, |core, facts| core.set_voters(facts, &replicas, true)).is_err());
}

#[test]
fn voters_chosen_by_command_stay_until_one_fails() {
    let mut world = World::formed(2, 1, 1);
    world.run(3 * TIMEOUT);
    let mut chosen = [1, 2, 3].map(|node| world.id(node));
    chosen.sort_unstable();
    world.apply(1, |core, facts| core.set_voters(facts, &chosen, false)).unwrap();
    world.run(5 * TIMEOUT);
    world.restart(1);
    world.run(5 * TIMEOUT);
    assert_eq!(voters_of(&world, 0), chosen);
    world.kill(3);
    world.until("both masters vote", 3 * TIMEOUT, |w| voters_of(w, 0).contains(&w.id(0)));
}

/// The two masters cannot reach each other, but the third voter, a replica, reaches both.
#[test]
#[ignore = "slow"]
fn voter_unreachable_from_one_node_stays_a_voter() {
    for seed in 0..10 {
        let mut world = World::formed(2, 1, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_voter_config()));
        let voters = voters_of(&world, 0);
        world.cuts.extend([(0, 1), (1, 0)]);
        for _ in 0..30 {
            world.run(TIMEOUT);
            assert_eq!(voters_of(&world, 2), voters, "seed {seed}");
        }
    }
}

/// The named nodes vote regardless of the number of masters, and a failed voter is not replaced.
#[test]
#[ignore = "slow"]
fn cluster_voters_with_node_ids_fixes_the_voters() {
    for (masters, voter_count) in [(2, 3), (3, 1), (3, 5)] {
        let mut world = World::formed(masters, 1, voter_count as u64);
        let mut named: Vec<RunId> =
            world.nodes.iter().rev().take(voter_count).map(|n| n.core.nodes().me().id).collect();
        for node in &mut world.nodes {
            node.core.settings.voters = Policy::Explicit(named.clone());
        }
        named.sort_unstable();
        let all = |world: &World| (0..world.nodes.len()).all(|node| voters_of(world, node) == named);
        world.until("the named nodes are the voters", 10 * TIMEOUT, all);
        world.run(3 * TIMEOUT);
        world.kill(0);
        world.until("its replica takes over", 2 * TIMEOUT, |w| w.writes(masters));
        world.run(5 * TIMEOUT);
        assert_eq!(voters_of(&world, 1), named);
    }
}
