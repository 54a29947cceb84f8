//! The write downtime that each kind of failure causes in a cluster of two shards.
//!
//! The masters M1 and M2 have the replicas S1 and S2, and the voters are M1, M2 and S1. Each case states the longest
//! time for which the slots of M1 and of M2 may be unwritable. `scenarios` covers random faults.

use crate::world::{TIMEOUT, World};

/// The longest time without a writable master, in ms. `None` if the shard does not recover.
type Gap = Option<i64>;

const NONE: Gap = Some(0);
/// The allowed write downtime of a failover: one node timeout plus a few cron ticks.
const FAILOVER: Gap = Some(TIMEOUT + 500);

struct Case {
    name: &'static str,
    inject: fn(&mut World, [usize; 4]),
    gaps: [Gap; 2],
}

fn kill(world: &mut World, nodes: &[usize]) {
    nodes.iter().for_each(|node| world.kill(*node));
}

fn cut(world: &mut World, from: usize, to: usize) {
    world.cuts.insert((from, to));
}

const CASES: &[Case] = &[
    Case { name: "M1 dies", inject: |w, [m1, ..]| kill(w, &[m1]), gaps: [FAILOVER, NONE] },
    Case { name: "M2 dies", inject: |w, [_, m2, ..]| kill(w, &[m2]), gaps: [NONE, FAILOVER] },
    Case { name: "S1 dies", inject: |w, [_, _, s1, _]| kill(w, &[s1]), gaps: [NONE, NONE] },
    Case { name: "S2 dies", inject: |w, [.., s2]| kill(w, &[s2]), gaps: [NONE, NONE] },
    Case { name: "M1 and S2 die", inject: |w, [m1, _, _, s2]| kill(w, &[m1, s2]), gaps: [FAILOVER, NONE] },
    Case { name: "S1 and S2 die", inject: |w, [_, _, s1, s2]| kill(w, &[s1, s2]), gaps: [NONE, NONE] },
    Case { name: "M2 and S2 die", inject: |w, [_, m2, _, s2]| kill(w, &[m2, s2]), gaps: [NONE, None] },
    Case { name: "M1 and M2 die", inject: |w, [m1, m2, ..]| kill(w, &[m1, m2]), gaps: [None, None] },
    Case { name: "M1 and S1 die", inject: |w, [m1, _, s1, _]| kill(w, &[m1, s1]), gaps: [None, None] },
    Case { name: "M2 and S1 die", inject: |w, [_, m2, s1, _]| kill(w, &[m2, s1]), gaps: [None, None] },
    Case {
        name: "M1 dies, M2 after 2.5 timeouts",
        inject: |w, [m1, m2, ..]| {
            w.kill(m1);
            w.run(5 * TIMEOUT / 2);
            w.kill(m2);
        },
        gaps: [FAILOVER, FAILOVER],
    },
    Case {
        name: "M2's link to S1 is dropped, M1 dies",
        inject: |w, [m1, m2, s1, _]| {
            w.forget_connection(m2, s1);
            w.run(2 * TIMEOUT);
            w.kill(m1);
        },
        gaps: [FAILOVER, NONE],
    },
    Case {
        name: "M1's link to S2 is dropped, M2 dies",
        inject: |w, [m1, m2, _, s2]| {
            w.forget_connection(m1, s2);
            w.run(2 * TIMEOUT);
            w.kill(m2);
        },
        gaps: [NONE, Some(2 * TIMEOUT)],
    },
    Case { name: "M1 is cut off", inject: |w, [m1, ..]| w.split(&[m1]), gaps: [FAILOVER, NONE] },
    Case { name: "M1 S1 | M2 S2", inject: |w, [m1, _, s1, _]| w.split(&[m1, s1]), gaps: [NONE, None] },
    Case { name: "M1 M2 | S1 S2", inject: |w, [m1, m2, ..]| w.split(&[m1, m2]), gaps: [NONE, NONE] },
    Case { name: "M1 S2 | M2 S1", inject: |w, [m1, _, _, s2]| w.split(&[m1, s2]), gaps: [FAILOVER, NONE] },
    Case {
        name: "M1 and M2 do not reach each other",
        inject: |w, [m1, m2, ..]| {
            cut(w, m1, m2);
            cut(w, m2, m1);
        },
        gaps: [NONE, NONE],
    },
    Case { name: "M1 does not reach M2", inject: |w, [m1, m2, ..]| cut(w, m1, m2), gaps: [NONE, NONE] },
    Case { name: "S1 does not reach M1", inject: |w, [m1, _, s1, _]| cut(w, s1, m1), gaps: [NONE, NONE] },
    Case {
        name: "M1 receives no messages",
        inject: |w, [m1, a, b, c]| [a, b, c].into_iter().for_each(|other| cut(w, other, m1)),
        gaps: [FAILOVER, NONE],
    },
    Case {
        name: "no node receives M1's messages",
        inject: |w, [m1, a, b, c]| [a, b, c].into_iter().for_each(|other| cut(w, m1, other)),
        gaps: [FAILOVER, NONE],
    },
    Case { name: "M1 is paused", inject: |w, [m1, ..]| w.pause(m1, 5 * TIMEOUT), gaps: [FAILOVER, NONE] },
];

/// Runs for ten node timeouts, and returns the longest write downtime of each shard.
fn measure_gaps(world: &mut World, [m1, m2, s1, s2]: [usize; 4]) -> [Gap; 2] {
    let (mut last, mut gaps) = ([world.now; 2], [0; 2]);
    let end = world.now + 10 * TIMEOUT;
    while world.now < end {
        world.run(10);
        for (shard, nodes) in [[m1, s1], [m2, s2]].into_iter().enumerate() {
            if nodes.into_iter().any(|node| world.writes(node)) {
                gaps[shard] = gaps[shard].max(world.now - last[shard] - 10);
                last[shard] = world.now;
            }
        }
    }
    [0, 1].map(|shard| (end - last[shard] < TIMEOUT).then_some(gaps[shard]))
}

#[test]
#[ignore = "slow"]
fn two_master_write_downtime_is_bounded_for_each_failure() {
    let mut wrong = 0;
    for case in CASES {
        let mut worst = [Some(0); 2];
        let mut is_right = true;
        for seed in 0..5 {
            let mut world = World::formed(2, 1, seed);
            world.run(3 * TIMEOUT);
            for node in &mut world.nodes {
                node.core.settings.require_full_coverage = false;
            }
            let is_voter = |node: usize| {
                let core = &world.nodes[node].core;
                core.voter_config().has(core.nodes().me().id)
            };
            let names = if is_voter(2) { [0, 1, 2, 3] } else { [1, 0, 3, 2] };
            (case.inject)(&mut world, names);
            let gaps = measure_gaps(&mut world, names);
            for shard in 0..2 {
                is_right &= match (gaps[shard], case.gaps[shard]) {
                    (Some(gap), Some(limit)) => gap <= limit,
                    (gap, limit) => gap == limit,
                };
                worst[shard] = worst[shard].and_then(|before| gaps[shard].map(|gap| gap.max(before)));
            }
        }
        println!("{:<36} {worst:?} {}", case.name, if is_right { "" } else { "WRONG" });
        wrong += u32::from(!is_right);
    }
    assert_eq!(wrong, 0, "number of cases with unexpected downtime");
}
