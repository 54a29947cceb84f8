//! What a cluster promises as a whole, one situation each.

use redstart::base::ids::RunId;
use redstart::cluster::manual_failover::Manner;
use redstart::cluster::orders::SlotOrder;
use redstart::cluster::voters::Policy;
use redstart::cluster::{MYSELF, Slot};

use crate::world::{TIMEOUT, World};

#[test]
fn nodes_that_meet_one_know_all() {
    let world = World::formed(3, 1, 1);
    assert!(world.is_whole());
}

/// The first of so many masters dies, again and again in another world, and comes back as a replica.
fn replaces_a_dead_master(masters: usize) {
    let mut longest = 0;
    for seed in 0..30 {
        let mut world = World::formed(masters, 1, seed);
        if masters < 3 {
            world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
            world.run(3 * TIMEOUT);
            assert!(world.is_whole());
        }
        world.kill(0);
        let took = world.until("its replica takes over", 10 * TIMEOUT, |w| w.writes(masters));
        longest = longest.max(took);
        world.until("all agree", 10 * TIMEOUT, World::is_whole);
        world.start(0);
        world.until("it comes back as a replica", 10 * TIMEOUT, |w| {
            w.nodes[0].core.nodes().me().master.is_some() && w.is_whole()
        });
    }
    println!("replaced after {longest} ms at most");
    assert!(longest <= TIMEOUT + 1_000, "{longest}");
}

#[test]
fn a_dead_master_is_replaced_within_a_second_after_the_timeout() {
    replaces_a_dead_master(3);
}

/// The one that is left could not replace the other alone.
#[test]
fn one_of_two_masters_is_replaced() {
    replaces_a_dead_master(2);
}

/// A vote is on disk before it leaves. Where that takes longer than an epoch lasts at first, later ones must last longer.
#[test]
fn one_of_two_masters_is_replaced_on_slow_disks_too() {
    for seed in 0..10 {
        let mut world = World::formed(2, 1, seed);
        world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
        world.run(3 * TIMEOUT);
        world.disk_ms = 300;
        world.kill(0);
        world.until("its replica takes over", 20 * TIMEOUT, |w| w.writes(2));
    }
}

/// Its master has just gone, and who slept cannot know for how long.
#[test]
fn a_replica_that_slept_holds_nobody_for_silent_at_once() {
    for seed in 0..30 {
        let mut world = World::formed(1, 1, seed);
        world.pause(1, 5 * TIMEOUT);
        world.run(5 * TIMEOUT - 10);
        world.kill(0);
        for _ in 0..TIMEOUT / 2 {
            world.run(1);
            let state = world.nodes[1].core.state();
            assert!(state.is_ok, "seed {seed}: {}", state.why);
        }
    }
}

#[test]
fn a_minority_stops_writing_within_the_timeout() {
    for seed in 0..10 {
        let mut world = World::formed(3, 1, seed);
        world.split(&[0, 4]);
        world.run(TIMEOUT);
        assert!(!world.writes(0), "seed {seed}: a master that reaches no majority writes on");
        world.until("the majority has a successor", 10 * TIMEOUT, |w| w.writes(3));
        world.cuts.clear();
        world.until("all agree", 20 * TIMEOUT, World::is_whole);
    }
}

#[test]
fn a_master_that_slept_writes_nothing_when_it_wakes() {
    let mut world = World::formed(3, 1, 7);
    world.pause(1, 5 * TIMEOUT);
    world.until("its replica takes over", 5 * TIMEOUT, |w| w.writes(4));
    let end = world.now + 10 * TIMEOUT;
    while world.now < end {
        world.run(1);
        assert!(!(world.writes(1) && world.writes(4)), "both write");
    }
    assert!(world.is_whole());
}

/// On a slow network the news of a successor arrives after the answers to the old master's questions. That no slot is
/// written at two nodes is checked at each step.
#[test]
fn a_master_that_wakes_amid_the_election_does_not_write_beside_its_successor() {
    for sleep in (TIMEOUT..2 * TIMEOUT).step_by(5) {
        let mut world = World::formed(3, 1, sleep as u64);
        world.delay = 50;
        world.pause(0, sleep);
        world.run(3 * TIMEOUT);
    }
}

/// Each node reads its data set for up to two timeouts, and keeps silent as long. With its data or, as a cache, without.
#[test]
fn a_cluster_that_is_restarted_as_a_whole_goes_on() {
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
        let took = world.until("all agree", 10 * TIMEOUT, World::is_whole);
        println!("whole again after {took} ms");
    }
}

/// Its file may lack any number of writes that the master has acknowledged.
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
fn frozen_master_is_replaced_within_a_second_after_the_timeout() {
    const LONG: i64 = 10_000;
    for seed in 0..20 {
        let masters = 2 + seed as usize % 2;
        let mut world = World::new(2 * masters, seed, LONG);
        world.form(masters);
        world.run(2 * LONG + 337 * seed as i64);
        // A shorter stall is no reason for a failover.
        world.pause(0, LONG - 600);
        world.run(2 * LONG);
        assert!(world.writes(0));
        world.pause(0, 3 * LONG);
        world.until("its replica takes over", LONG + 1_000, |w| w.writes(masters));
    }
}

/// The election has one vote too few, and the master returns. It must get that voter's grants back, or the loss of the
/// tie-breaker would stop it although both masters run.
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
    world.order(0, |core, facts| core.meet(facts, address));
    world.late.push((1, 0, |message| matches!(message.body, redstart::cluster::wire::Body::Meet(_))));
    world.run(3 * TIMEOUT);
    assert_eq!((world.nodes[0].known(), world.nodes[1].known()), (2, 1));
    world.late.clear();
    world.until("both know each other", 5 * TIMEOUT, |w| w.nodes[1].known() == 2);
}

/// As containers do: the files tell of addresses where nobody is any more, and only the names are still good.
#[test]
fn nodes_with_new_addresses_find_each_other_by_name() {
    for moved in [1, 3, 6] {
        let mut world = World::formed(3, 1, moved as u64);
        (0..6).for_each(|node| world.kill(node));
        (0..moved).for_each(|node| world.move_away(node));
        (0..6).for_each(|node| world.start(node));
        world.until("all agree", 10 * TIMEOUT, World::is_whole);
    }
}

#[test]
fn who_was_forgotten_can_be_met_again() {
    let mut world = World::formed(3, 1, 3);
    let id = world.nodes[5].core.nodes().me().id;
    (0..5).for_each(|node| _ = world.order(node, |core, facts| core.forget(facts, id)));
    world.order(5, |core, facts| core.reset(facts, false));
    world.run(5 * TIMEOUT);
    assert!((0..5).all(|node| world.nodes[node].known() == 5), "hearsay has brought it back");
    let address = world.nodes[0].core.nodes().me().address;
    world.order(5, |core, facts| core.meet(facts, address));
    world.until("it is met", 2 * TIMEOUT, |w| w.nodes[0].known() == 6);
    // The others take nobody's word for it until they have forgotten that they forgot it.
    world.until("everybody knows it", 70_000, |w| w.nodes.iter().all(|node| node.known() == 6));
}

/// Somebody is cut off meanwhile, and the forgotten node itself goes on asking everybody.
#[test]
fn one_forget_reaches_all() {
    for seed in 0..10 {
        let mut world = World::formed(3, 1, seed);
        let id = world.nodes[5].core.nodes().me().id;
        let knows = |world: &World, node: usize| world.nodes[node].core.nodes().find(id).is_some();
        world.split(&[4]);
        world.order(0, |core, facts| core.forget(facts, id).unwrap());
        world.run(2 * TIMEOUT);
        assert!((0..4).all(|node| !knows(&world, node)) && knows(&world, 4));
        world.cuts.clear();
        world.until("who was away hears of it", 5 * TIMEOUT, |w| !knows(w, 4));
        // Another node has passed it on, and an unknown name is an error as ever.
        world.order(1, |core, facts| core.forget(facts, id).unwrap());
        assert!(world.order(1, |core, facts| core.forget(facts, RunId::ZERO)).is_err());
        // Whom somebody meets again stays, although the others go on telling that he is forgotten.
        world.run(10 * TIMEOUT);
        assert!((0..5).all(|node| !knows(&world, node)));
        let address = world.nodes[5].core.nodes().me().address;
        world.order(2, |core, facts| core.meet(facts, address));
        world.until("it is met", 2 * TIMEOUT, |w| knows(w, 2));
        for _ in 0..70 {
            world.run(TIMEOUT);
            assert!(knows(&world, 2));
        }
        assert!(world.nodes.iter().all(|node| node.known() == 6));
    }
}

#[test]
fn a_replica_does_not_forget_its_master() {
    let mut world = World::formed(3, 1, 1);
    let id = world.nodes[2].core.nodes().me().id;
    world.order(0, |core, facts| core.forget(facts, id).unwrap());
    world.run(5 * TIMEOUT);
    let knows: Vec<bool> = world.nodes.iter().map(|node| node.core.nodes().find(id).is_some()).collect();
    assert_eq!(knows, [false, false, true, false, false, true]);
}

/// A number that a run is told by this variable.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// With the usual timeout of 15 s, as many nodes as `REDSTART_SIM_NODES` says: how long they take to know each other,
/// what the bus costs each of them at rest, and how long a shard is without a master.
#[test]
fn a_large_cluster_forms_and_replaces_a_master() {
    const USUAL_TIMEOUT: i64 = 15_000;
    let count = number("REDSTART_SIM_NODES").unwrap_or(100) as usize;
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

/// Seeds of random runs: `REDSTART_SIM_SEEDS` of them, from `REDSTART_SIM_SEED` on.
pub fn seeds(usual: u64) -> std::ops::Range<u64> {
    let first = number("REDSTART_SIM_SEED").unwrap_or(1);
    first..first + number("REDSTART_SIM_SEEDS").unwrap_or(usual)
}

/// What an administrator does amid trouble.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Orders {
    None,
    /// Other voters.
    Lists,
    Failovers,
    /// He moves slots too.
    All,
}

/// Everything at once for a while; then the network is whole, all nodes are up, and they must come to one view.
fn trouble(name: &str, masters: usize, replicas: usize, orders: Orders) {
    // Each of these has found a state that needed an administrator.
    let regressions = [120, 149, 562].into_iter().filter(|_| number("REDSTART_SIM_SEED").is_none());
    for seed in seeds(40).chain(regressions) {
        println!("REDSTART_SIM_SEED={seed} REDSTART_SIM_SEEDS=1 cargo test --test sim {name} -- --nocapture");
        let mut world = World::formed(masters, replicas, seed);
        world.has_unvoted = orders > Orders::Lists;
        // FORCE and TAKEOVER do not wait for the old master's lease.
        world.has_two_writers = orders > Orders::Lists;
        world.loss = 200;
        for node in 0..world.nodes.len() {
            let excess = world.rng.below(21) as i64 - 10;
            world.set_clock(node, excess);
        }
        // What a node does right after a decision matters most, so most runs strike there.
        let waits = !seed.is_multiple_of(3);
        for _ in 0..20 {
            let ms = world.rng.below(2 * TIMEOUT as u64) as i64;
            let decided = if waits { world.run_to_moment(2 * ms) } else { None };
            match decided {
                Some(_) => {
                    let ms = world.rng.below(10) as i64;
                    world.run(ms);
                }
                None if !waits => world.run(ms),
                None => {}
            }
            strike(&mut world, decided, orders);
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
        world.until("all agree", 60 * TIMEOUT, World::is_whole);
        // Liveness: with all nodes up, every master becomes writable without an administrator.
        world.until("all masters are writable", 10 * TIMEOUT, |w| {
            (0..w.nodes.len()).all(|at| w.writes(at) || !w.nodes[at].core.nodes().me().is_voter())
        });
    }
}

/// Something happens, often to the node that has just decided something.
fn strike(world: &mut World, decided: Option<usize>, orders: Orders) {
    let any = world.rng.index(world.nodes.len());
    let node = decided.filter(|_| world.rng.below(2) == 0).unwrap_or(any);
    let other = world.rng.index(world.nodes.len());
    match world.rng.below([9, 11, 12, 13][orders as usize]) {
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
            let manners = [Manner::Agreed, Manner::Forced, Manner::Alone];
            let manner = manners[world.rng.index(manners.len())];
            // A master refuses, and so does a replica whose master is away.
            _ = world.order(node, |core, facts| core.fail_over(facts, manner));
        }
        _ => {}
    }
}

#[test]
fn after_any_trouble_all_views_become_one() {
    trouble("after_any_trouble", 3, 1, Orders::None);
}

#[test]
fn after_orders_amid_trouble_all_views_become_one() {
    trouble("after_orders", 3, 1, Orders::All);
}

#[test]
fn two_masters_get_over_any_trouble() {
    trouble("two_masters_get_over", 2, 1, Orders::None);
}

#[test]
fn two_masters_get_over_orders_amid_trouble() {
    trouble("two_masters_get_over_orders", 2, 1, Orders::All);
}

#[test]
fn three_nodes_get_over_any_trouble() {
    trouble("three_nodes_get_over", 1, 2, Orders::None);
}

#[test]
fn one_master_gets_over_any_trouble() {
    trouble("one_master_gets_over", 1, 3, Orders::None);
}

#[test]
fn two_masters_get_over_other_voters() {
    trouble("two_masters_get_over_other", 2, 1, Orders::Lists);
}

/// A master that has lost its replicas gets one from the other.
#[test]
fn two_masters_with_two_replicas_get_over_any_trouble() {
    trouble("two_masters_with_two", 2, 2, Orders::None);
}

#[test]
fn two_masters_get_over_failovers_by_order() {
    trouble("two_masters_get_over_failovers", 2, 1, Orders::Failovers);
}

/// Somebody wants other nodes to decide.
fn choose_voters(world: &mut World, node: usize) {
    let count = world.nodes.len();
    let first = world.rng.index(count);
    let ids: Vec<RunId> = (0..3).map(|at| world.nodes[(first + at) % count].core.nodes().me().id).collect();
    if world.nodes[node].is_up {
        // Who is no voter refuses, and so does one that misses a node.
        _ = world.order(node, |core, facts| core.set_voters(facts, &ids, false));
    }
}

/// Who finds a move that has not come to its end calls it off, as `redis-cli --cluster fix` does.
fn close_open_slots(world: &mut World, node: usize) {
    let owners = world.nodes[node].core.owners();
    let open: Vec<Slot> = owners.importing.keys().chain(owners.migrating.keys()).copied().collect();
    for slot in open {
        // A replica refuses; its master tells it.
        _ = world.order(node, |core, facts| core.set_slot(facts, slot, SlotOrder::Stable, false));
    }
}

/// Who took a slot last was replaced before anybody heard of it, so it is nobody's. The first master gets it, as by
/// `redis-cli --cluster fix`.
fn cover_slots(world: &mut World) {
    let is_claimed = |slot: &Slot| world.nodes.iter().any(|node| node.core.owners().of(*slot) == Some(MYSELF));
    let free: Vec<Slot> = Slot::all().filter(|slot| !is_claimed(slot)).collect();
    let Some(heir) = world.nodes.iter().position(|node| node.core.nodes().me().is_voter()) else { return };
    let id = world.nodes[heir].core.nodes().me().id;
    for slot in &free {
        world.order(heir, |core, facts| core.set_slot(facts, *slot, SlotOrder::Node(id), false)).unwrap();
    }
    if !free.is_empty() {
        world.order(heir, |core, _| core.bump_epoch());
    }
}

/// Somebody moves a slot from one master to another, and may not come to the end of it. For a moment both may have it, so
/// it is none of those by which writers are compared.
fn move_slot(world: &mut World, from: usize, to: usize) {
    let owned = |world: &World| {
        let owners = world.nodes[from].core.owners();
        Slot::all().filter(|slot| owners.of(*slot) == Some(MYSELF)).last()
    };
    let (true, true, Some(slot)) = (world.nodes[from].is_up, world.nodes[to].is_up, owned(world)) else { return };
    let id = |world: &World, number: usize| world.nodes[number].core.nodes().me().id;
    let (source, target) = (id(world, from), id(world, to));
    let steps = [
        (to, SlotOrder::Importing(source)),
        (from, SlotOrder::Migrating(target)),
        (to, SlotOrder::Node(target)),
        (from, SlotOrder::Node(target)),
    ];
    for (node, order) in steps {
        let ms = world.rng.below(TIMEOUT as u64 / 10) as i64;
        world.run(ms);
        if !world.nodes[node].is_up
            || world.order(node, |core, facts| core.set_slot(facts, slot, order, false)).is_err()
        {
            return;
        }
    }
}

/// A master of Valkey has its replicas repeat its orders, so one of ours knows what moves when it takes over.
#[test]
fn a_replica_repeats_what_its_master_is_told_of_slots() {
    const REPLICA: usize = 2;
    let mut world = World::formed(2, 1, 1);
    let slot = Slot::new(0).unwrap();
    let other = world.nodes[1].core.nodes().me().id;
    let mut repeat = |order| {
        world.order(REPLICA, |core, facts| core.repeat_slot(facts, slot, order));
        let core = &world.nodes[REPLICA].core;
        let (owners, other) = (core.owners(), core.nodes().find(other));
        let goes = owners.migrating.get(&slot).copied() == other;
        (goes, owners.importing.get(&slot).copied() == other, owners.of(slot) == other)
    };
    assert_eq!(repeat(SlotOrder::Migrating(other)), (true, false, false));
    assert_eq!(repeat(SlotOrder::Stable), (false, false, false));
    assert_eq!(repeat(SlotOrder::Importing(other)), (false, true, false));
    assert_eq!(repeat(SlotOrder::Node(other)), (false, false, true));
}

/// As after a restore from a backup, which leaves that file out.
#[test]
fn when_all_nodes_have_lost_the_list_they_make_another() {
    for seed in 0..5 {
        let mut world = World::formed(2, 1, seed);
        world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
        (0..4).for_each(|node| world.kill(node));
        (0..4).for_each(|node| world.lose_votes(node));
        (0..4).for_each(|node| world.start(node));
        world.until("another list", 20 * TIMEOUT, |w| w.is_whole() && w.nodes.iter().all(|n| n.core.has_list()));
    }
}

fn voters_of(world: &World, node: usize) -> Vec<RunId> {
    let list = world.nodes[node].core.voters_list();
    let mut nodes: Vec<RunId> = list.seats.iter().map(|seat| seat.node).collect();
    nodes.sort_unstable();
    if list.number.is_settled { nodes } else { Vec::new() }
}

/// As `redis-cli --cluster del-node` does with one replica after the other.
#[test]
fn voters_that_are_forgotten_have_successors_at_once() {
    for seed in 0..20 {
        let mut world = World::formed(1, 4, seed);
        world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
        for gone in 1..5 {
            let id = world.nodes[gone].core.nodes().me().id;
            for node in (0..5).filter(|node| *node == 0 || *node > gone) {
                world.order(node, |core, facts| core.forget(facts, id)).unwrap();
            }
            world.order(gone, |core, facts| core.reset(facts, false));
            for _ in 0..TIMEOUT / 10 {
                world.run(1);
                assert!(world.writes(0), "seed {seed}: without node {gone} nothing is written");
            }
        }
    }
}

/// The one case in which a master stops and a Redis master would not, and the way out of it.
#[test]
fn single_master_that_loses_both_tie_breakers_at_once_resumes_after_forget() {
    let mut world = World::formed(1, 2, 1);
    world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
    [1, 2].into_iter().for_each(|node| world.kill(node));
    world.run(5 * TIMEOUT);
    assert!(!world.writes(0));
    let id = world.id(1);
    world.order(0, |core, facts| core.forget(facts, id)).unwrap();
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
    let refusal = world.order(0, |core, facts| core.set_voters(facts, &own, false)).unwrap_err();
    assert!(refusal.contains("FORCE"), "{refusal}");
    world.nodes[0].core.settings.voters = Policy::Masters;
    world.until("the master is writable", 200, |w| w.writes(0));
}

#[test]
fn commands_that_cannot_take_effect_return_errors() {
    // One replica has given up its vote, and the master has died before it could seat it again.
    let mut world = single_master_with_voters(15_000);
    world.pause(0, 10_000);
    world.stop(1);
    world.kill(0);
    world.start(1);
    world.run(TIMEOUT);
    assert!(world.order(2, |core, facts| core.fail_over(facts, Manner::Forced)).is_err());

    let mut world = World::formed(3, 1, 1);
    let replicas = [3, 4, 5].map(|node| world.id(node));
    assert!(world.order(0, |core, facts| core.set_voters(facts, &replicas, true)).is_err());
}

#[test]
fn voters_chosen_by_command_stay_until_one_fails() {
    let mut world = World::formed(2, 1, 1);
    world.run(3 * TIMEOUT);
    let mut chosen = [1, 2, 3].map(|node| world.id(node));
    chosen.sort_unstable();
    world.order(1, |core, facts| core.set_voters(facts, &chosen, false)).unwrap();
    world.run(5 * TIMEOUT);
    world.restart(1);
    world.run(5 * TIMEOUT);
    assert_eq!(voters_of(&world, 0), chosen);
    world.kill(3);
    world.until("both masters vote", 3 * TIMEOUT, |w| voters_of(w, 0).contains(&w.id(0)));
}

/// Who hears a voter does not agree that he is silent.
#[test]
fn a_voter_that_only_one_node_misses_keeps_his_seat() {
    for seed in 0..10 {
        let mut world = World::formed(2, 1, seed);
        world.until("a list of voters", 10 * TIMEOUT, |w| w.nodes.iter().all(|n| n.core.has_list()));
        let voters = voters_of(&world, 0);
        world.cuts.extend([(0, 1), (1, 0)]);
        for _ in 0..30 {
            world.run(TIMEOUT);
            assert_eq!(voters_of(&world, 2), voters, "seed {seed}");
        }
    }
}

/// However many masters there are, and when one of them is lost nobody takes its place in the list.
#[test]
fn nodes_that_are_named_decide() {
    for (masters, seats) in [(2, 3), (3, 1), (3, 5)] {
        let mut world = World::formed(masters, 1, seats as u64);
        let mut named: Vec<RunId> = world.nodes.iter().rev().take(seats).map(|n| n.core.nodes().me().id).collect();
        for node in &mut world.nodes {
            node.core.settings.voters = Policy::These(named.clone());
        }
        named.sort_unstable();
        let all = |world: &World| (0..world.nodes.len()).all(|node| voters_of(world, node) == named);
        world.until("them to decide", 10 * TIMEOUT, all);
        world.run(3 * TIMEOUT);
        world.kill(0);
        world.until("its replica takes over", 2 * TIMEOUT, |w| w.writes(masters));
        world.run(5 * TIMEOUT);
        assert_eq!(voters_of(&world, 1), named);
    }
}
