//! Fault tests for `min-replicas-to-ack 1` with real processes: a master, two replicas and three sentinels, or a cluster
//! with two replicas in each shard. Each process has its own address in a network namespace. `ack_group.rs` and
//! `ack_group_cluster.rs` have the tests that need no partitions.
//!
//! Clients write throughout each test, and every test ends with the checks in `history`. The pauses of the writes are
//! printed (use `--nocapture`), but not asserted. These variables control the seeded run:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `REDSTART_SEED` | 1 | the first seed |
//! | `REDSTART_SEEDS` | 1 | the number of seeds |
//! | `REDSTART_ACK_FAULTS` | 3 | the number of faults in each run |
//! | `REDSTART_ACK_REPLICAS` | 1 | `min-replicas-to-ack`. With 0, the checks must report lost writes |
//! | `REDSTART_ACK_LOGS` | 0 | with 1, the logs of all nodes are printed after each run |

mod cluster;
mod deployment;
mod history;
mod run;
mod workload;

use redstart_base::rng::Rng;

use crate::fixtures::netns::with_netns;
use crate::harness::{status, wait_until};
use crate::seeds::{env_number, seed_range};
use deployment::{ADDRESSES, Deployment, Layout, SENTINELS, Settings};
use run::{Fault, Run};

/// The timeout is long enough that a busy machine causes no failover before the fault.
const SCRIPTED: Settings = Settings { layout: Layout::Sentinel, acks: 1, down_after_ms: 3_000 };

/// Starts a deployment and its clients, calls `scenario`, repairs all faults and checks the history.
fn with_run(settings: Settings, seed: u64, scenario: impl FnOnce(&mut Run) + Send) {
    with_netns(&ADDRESSES, || {
        let mut run = Run::start(Deployment::start(settings), Rng::new(seed));
        scenario(&mut run);
        run.finish();
    });
}

#[test]
#[ignore = "slow"]
fn partitioned_master_loses_no_acknowledged_write() {
    with_run(SCRIPTED, 1, |run| {
        let old = run.master;
        run.inject(Fault::CutMaster);
        assert_ne!(run.master, old);
    });
}

#[test]
#[ignore = "slow"]
fn lagging_replica_with_better_priority_is_not_promoted() {
    with_run(SCRIPTED, 1, |run| {
        let [current, _lagging] = run.replicas()[..] else { panic!("the group has two replicas") };
        run.inject(Fault::CutMasterWithLaggingReplica);
        assert_eq!(run.master, current);
    });
}

#[test]
#[ignore = "slow"]
fn master_partitioned_with_one_replica_is_not_replaced() {
    with_run(SCRIPTED, 1, |run| {
        let (master, majority) = (run.master, &SENTINELS[1..]);
        run.nodes.isolate(&[master, run.replicas()[0], SENTINELS[0]]);
        let reason = "it could lose acknowledged writes (min-replicas-to-ack): 2 of the group's 3 members must take part \
                      to find all acknowledged writes, but only 1 can";
        // After a split vote, the sentinels start no second failover, because they know that it would fail.
        let has_refused = |log: &str| {
            let is_split = log.contains("-failover-abort-not-elected");
            log.contains(&format!("No failover of 'main', because {reason}"))
                || is_split && log.contains(&format!("A failover of 'main' would not succeed: {reason}"))
        };
        wait_until("a sentinel to refuse the failover", || {
            majority.iter().any(|sentinel| has_refused(&run.nodes.log(*sentinel)))
        });
        // The master and its replica are still a write quorum.
        run.wait_for_writes(20);
        for sentinel in SENTINELS {
            assert_eq!(run.nodes.reported_master(sentinel), Some(master));
        }
    });
}

#[test]
#[ignore = "slow"]
fn master_that_restarts_empty_loses_no_acknowledged_write() {
    with_run(SCRIPTED, 1, |run| {
        let old = run.master;
        run.inject(Fault::RestartMasterWithoutData);
        assert_ne!(run.master, old);
        let old = run.master;
        run.inject(Fault::RestartMasterWithoutDirectory);
        assert_ne!(run.master, old);
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_failover_of_healthy_master_keeps_the_guarantee() {
    with_run(SCRIPTED, 1, |run| {
        let old = run.master;
        assert_eq!(run.nodes.call(SENTINELS[0], &["SENTINEL", "FAILOVER", "main"]), Some(status("OK")));
        wait_until("a new master", || run.nodes.reported_master(SENTINELS[0]).is_some_and(|new| new != old));
        // `Run::finish` checks that no log reports the end of the guarantee.
    });
}

/// Runs random faults for each seed, in the layout that `layout_of` returns for that seed.
fn run_seeds(layout_of: impl Fn(u64) -> Layout, faults: &[Fault]) {
    for seed in seed_range(1, 1) {
        println!("REDSTART_SEED={seed}");
        let acks = env_number("REDSTART_ACK_REPLICAS", 1);
        with_run(Settings { layout: layout_of(seed), acks, down_after_ms: 1_000 }, seed, |run| {
            for _ in 0..env_number("REDSTART_ACK_FAULTS", 3) {
                let fault = run.pick(faults);
                run.inject(fault);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn seeded_faults_lose_no_acknowledged_write() {
    run_seeds(|_| Layout::Sentinel, &Fault::ALL);
}

#[test]
#[ignore = "slow"]
fn seeded_faults_in_a_cluster_lose_no_acknowledged_write() {
    let faults = [&Fault::ALL[..], &[Fault::MoveSlot; 5]].concat();
    run_seeds(|seed| Layout::Cluster { has_third_master: seed % 2 == 0 }, &faults);
}

#[test]
#[ignore = "slow"]
fn cluster_loses_no_acknowledged_write_in_partitions_and_slot_moves() {
    with_run(Settings { layout: Layout::Cluster { has_third_master: true }, ..SCRIPTED }, 1, |run| {
        let [current, _lagging] = run.replicas()[..] else { panic!("the shard has two replicas") };
        run.inject(Fault::CutMasterWithLaggingReplica);
        assert_eq!(run.master, current);
        run.inject(Fault::MoveSlot);
    });
}
