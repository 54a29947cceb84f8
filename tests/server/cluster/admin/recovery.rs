//! Recovery of earlier data in a cluster. `REDSTART_SEED=7` runs another seed.

use redstart_base::rng::Rng;

use super::fixture::{LONG_TIMEOUT, cli, form_from, form_with, slot_of, tool};
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Reply, bulk};
use crate::persistence::aof_history::{START, TestClock, Viewer, rewrite, send};
use crate::persistence::presync_copy::run_logged_commands;
use crate::seeds::first_seed;

/// Two shards. Node `n` and node `n ^ 2` form a shard.
struct Run {
    cluster: Cluster,
    rng: Rng,
}

impl Run {
    fn master(&self, shard: usize) -> usize {
        if self.cluster[shard].is_master() { shard } else { shard ^ 2 }
    }

    fn owner(&self, tag: &str) -> usize {
        let id = self.cluster[0].owner_of(slot_of(tag)).unwrap();
        (0..4).find(|node| self.cluster[*node].id() == id).unwrap()
    }

    /// Writes to both shards, and waits for the replicas. The slots of `a` and `b` never move.
    fn write(&mut self) {
        for tag in ["a", "b", "c"] {
            let n = self.rng.below(1000);
            let commands = match self.rng.below(6) {
                0 if n < 200 => "FLUSHALL".to_owned(),
                1 => format!("MULTI;INCR @counter;RPUSH @list {n};EXEC"),
                2 => format!("SADD @set {n} a{n};SPOP @set"),
                3 => format!("SET @volatile{n} v EX 100000;XADD @stream * n {n}"),
                4 => "EVAL redis.call('incr',KEYS[1])redis.call('lpop',KEYS[2]) 2 @counter @list".to_owned(),
                _ => format!("APPEND @text {n}"),
            };
            let owner = self.owner(tag);
            send(self.cluster[owner].client(), &commands.replace('@', &format!("{{{tag}}}")));
            self.cluster.wait_replicated(owner, owner ^ 2);
        }
    }

    fn move_slot(&self) {
        let slot = slot_of("c");
        let source = self.owner("c");
        let target = self.cluster[self.master(1 - source % 2)].id();
        self.cluster[source].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
        self.cluster.wait("the slot has moved", || {
            self.cluster.running().all(|node| node.owner_of(slot).as_ref() == Some(&target))
                && self.cluster[source].run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")) == Reply::Int(0)
        });
    }

    fn disturb(&mut self, step: u64) {
        let shard = self.rng.below(2) as usize;
        let master = self.master(shard);
        let node = self.rng.below(4) as usize;
        match step % 7 {
            0 => self.cluster[node].restart(),
            2 => self.cluster.fail_over(master, master ^ 2),
            4 => self.move_slot(),
            5 => {
                // A killed replica needs a full sync.
                self.cluster[master ^ 2].kill();
                self.cluster[master ^ 2].start();
            }
            _ => rewrite(self.cluster[node].client()),
        }
        self.cluster.wait_until_healthy();
        self.cluster.wait("all nodes agree on the masters", || {
            let agrees =
                |node: &Node, tag, shard| node.owner_of(slot_of(tag)) == Some(self.cluster[self.master(shard)].id());
            self.cluster.running().all(|node| agrees(node, "b", 0) && agrees(node, "a", 1))
                && self.cluster.is_writable()
        });
        for master in [self.master(0), self.master(1)] {
            self.cluster
                .wait("the replica has synced", || self.cluster[master ^ 2].is_replica_of(&self.cluster[master]));
        }
    }
}

#[test]
#[ignore = "slow"]
fn recover_gives_the_recorded_digest_at_100_random_times() {
    let Some(clock) = TestClock::new() else { return };
    let seed = first_seed(1);
    let program = clock.program();
    let options =
        format!("--aof-history-seconds 86400 --appendfsync no --cluster-node-timeout {}", LONG_TIMEOUT.as_millis());
    let nodes = (0..4).map(|_| Node::new(program.clone()).with(&options)).collect();
    let mut run = Run { cluster: form_from(nodes, 2), rng: Rng::new(seed) };
    let mut now = START;
    let mut samples = Vec::new();
    run.write();
    for step in 0..100 {
        let node = run.rng.below(4) as usize;
        let pause = 1 + run.rng.below(5);
        samples.push((node, now + 1 + run.rng.below(pause), run.cluster[node].run("DEBUG DIGEST")));
        now += pause;
        clock.set(now, run.cluster.running().map(Node::client));
        run.write();
        if step % 5 == 0 {
            run.disturb(step / 5);
            run.write();
        }
    }
    let viewer = Viewer::new();
    for (node, time, digest) in samples {
        let mut recovered = viewer.load(&run.cluster[node].dir().join("appendonlydir"), time);
        assert_eq!(recovered.call(&["DEBUG", "DIGEST"]), digest, "seed {seed}, node {node}, time {time}");
    }
}

#[test]
#[ignore = "slow"]
fn flushall_is_undone_after_a_rewrite_and_newer_writes_survive() {
    let cluster = form_with(2, 2, LONG_TIMEOUT, "--appendonly yes --aof-history-seconds 86400");
    let mut files = String::new();
    for (master, tag, source) in [(0, "{b}", 0), (1, "{a}", 3)] {
        send(cluster[master].client(), &format!("MSET {tag}1 old {tag}2 old;FLUSHALL;SET {tag}2 new"));
        cluster.wait_replicated(master, master + 2);
        rewrite(cluster[source].client());
        let dir = cluster[source].dir().path().display();
        let args = format!("--recover {dir}/appendonlydir --until last-flush --output {dir}/before.rdb");
        let (is_ok, output) = tool("redis-server", &args);
        assert!(is_ok, "{output}");
        files += &format!(" {dir}/before.rdb");
    }
    cli(&format!("-p {} --restore-from{files} --accept kept-keys", cluster[0].port));
    for tag in ["{a}", "{b}"] {
        assert_eq!(cluster.routed(&format!("MGET {tag}1 {tag}2")).list(), [bulk("old"), bulk("new")]);
    }
}

#[test]
fn aof_that_was_truncated_to_a_timestamp_is_kept_if_the_replica_takes_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --aof-timestamp-enabled yes");
    cluster[0].ok("SET key wanted");
    let time = cluster[0].run("TIME").list()[0].text();
    cluster[0].client().wait_server_ms(1001);
    cluster[0].ok("FLUSHALL");
    cluster[0].stop();
    let manifest = cluster[0].dir().join("appendonlydir/appendonly.aof.manifest");
    let (_, output) = tool("redis-check-aof", &format!("--truncate-to-timestamp {time} {}", manifest.display()));
    let kept = output.split(' ').skip_while(|word| *word != "--recover").nth(1).expect(&output);
    cluster[1].ok("CLUSTER FAILOVER TAKEOVER");
    cluster[0].start();
    cluster.wait("the full sync", || cluster[0].is_replica_of(&cluster[1]));
    assert_eq!(Viewer::new().load(kept.as_ref(), "end").call(&["GET", "key"]), bulk("wanted"));
}

#[test]
#[ignore = "slow"]
fn presync_copy_restores_the_keys_of_a_master_that_came_back_empty() {
    for appendonly in ["yes", "no"] {
        // Without the second option, the replica would take over and lose nothing.
        let options = format!("--appendonly {appendonly} --cluster-replica-no-failover yes");
        let mut cluster = form_with(2, 2, LONG_TIMEOUT, &options);
        send(cluster[0].client(), "MSET {b}1 one {b}2 two");
        cluster.wait_replicated(0, 2);
        if appendonly == "no" {
            cluster[2].call_ok(&["CONFIG", "SET", "save", "3600 1"]);
            cluster[2].ok("SAVE");
        }
        cluster[0].kill();
        // The master has at most one of these.
        let _ = std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir"));
        let _ = std::fs::remove_file(cluster[0].dir().join("dump.rdb"));
        cluster[0].start();
        cluster.wait("the replica is empty", || cluster[2].run("DBSIZE") == Reply::Int(0));
        cluster.wait_until_healthy();
        cluster.wait("the cluster accepts writes", || cluster.is_writable());
        let (_, report) = tool("redis-cli", &format!("--cluster doctor {}", cluster[1].address()));
        assert!(report.contains(&cluster[2].client().info("presync_copy_path")), "{report}");
        run_logged_commands(&cluster[2].log());
        assert_eq!(cluster.routed("MGET {b}1 {b}2").list(), [bulk("one"), bulk("two")]);
        cluster.wait_replicated(0, 2);
        let (_, report) = tool("redis-cli", &format!("--cluster doctor {}", cluster[1].address()));
        assert!(!report.contains(".presync-"), "{report}");
    }
}
