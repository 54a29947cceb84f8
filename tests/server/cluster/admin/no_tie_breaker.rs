//! What the nodes report if a master fails in a small cluster that has no tie-breaker.

use super::fixture::{LONG_TIMEOUT, form_with};

#[test]
#[ignore = "slow"]
fn log_and_info_say_that_a_master_failed_before_the_tie_breaker_was_chosen() {
    for (masters, replicas) in [(2, 2), (2, 1), (1, 2)] {
        // The setting delays the choice of a tie-breaker until the master is down.
        let mut cluster = form_with(masters, replicas, LONG_TIMEOUT, "--cluster-voters masters");
        cluster[0].kill();
        cluster.running().for_each(|node| node.ok("CONFIG SET cluster-voters auto cluster-node-timeout 1000"));
        cluster.wait("the nodes to give the reason", || {
            cluster.running().all(|node| {
                node.log().contains("a master became unreachable before the cluster had chosen a tie-breaker")
                    && node.client().info("cluster_failover").contains("failed before a tie-breaker was chosen")
            })
        });
        assert!(cluster.running().all(|node| !node.log().contains("With fewer than three masters")));
        cluster[masters].ok("CLUSTER FAILOVER TAKEOVER");
        cluster.wait("the advice to work", || cluster.is_writable());
    }
}
