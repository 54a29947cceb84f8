//! Seeded random workload: about twenty clients work on a few keys of a master with two replicas.
//!
//! Each round runs the actors for a few seconds. It then checks that the server is still up, that all jobs are
//! accounted for, and that the replicas and a restart from the AOF have the master's data. Known bugs have their own
//! tests. `REDSTART_STRESS_SECONDS` sets how long to keep starting rounds, and `REDSTART_SEED` sets the first
//! seed.
//!
//! Invariants: each round starts with empty servers and its own seed, so it can be rerun alone, although thread timing
//! varies.

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::commands::{SOON_MS, words};
use super::context::{StopIfPanicking, StressContext, is_error};
use super::jobs::{self, Ledger, MAKE_GROUP};
use super::{actors, comparison, is_redis, start_replica, wait_for_link};
use crate::harness::{Client, Server, TEST_TIMEOUT, TempDir, bulk, poll_until, status, wait_until};
use crate::persistence::crash::{Rng, start};
use crate::seeds::{env_number, first_seed};

const COMMON: &str = "save \"\"\nenable-debug-command yes\nbusy-reply-threshold 5\nrepl-diskless-sync-delay 0\n";

/// Maximum number of failures printed in full for each check.
const MAX_SHOWN: usize = 6;

/// A simulated client of the workload: its name and the function that its thread runs.
type Actor<'a> = (String, Box<dyn FnOnce(Rng) + Send + 'a>);

struct Round {
    seed: u64,
    config: String,
    master: Server,
    replicas: Vec<Server>,
    ctx: StressContext,
    ledger: Ledger,
    found: usize,
}

impl Round {
    fn new(seed: u64) -> Round {
        let mut rng = Rng(seed);
        let config = format!(
            "{COMMON}appendonly yes\nappendfsync {}\naof-use-rdb-preamble {}\nauto-aof-rewrite-min-size 1mb\n",
            ["always", "everysec", "everysec"][rng.below(3) as usize],
            ["yes", "no"][rng.below(2) as usize],
        );
        let master = Server::with_config(&config);
        let mut client = master.client();
        let group: Vec<&str> = MAKE_GROUP.split(' ').collect();
        assert_eq!(client.call(&group), status("OK"));
        assert_eq!(client.call(&["FUNCTION", "LOAD", &actors::library()]), bulk("work"));
        let replicas = vec![start_replica(&master, COMMON), start_replica(&master, COMMON)];
        let ctx = StressContext::new(master.port, is_redis(&mut client));
        Round { seed, config, master, replicas, ctx, ledger: Ledger::default(), found: 0 }
    }

    fn run_workload(&self, length: Duration) {
        let (ctx, ledger) = (&self.ctx, &self.ledger);
        // Mix the seed, so that consecutive seeds give unrelated random sequences.
        let mut seeds = Rng(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        let mut actor_list: Vec<Actor<'_>> = vec![
            ("journal".to_owned(), Box::new(|_| ctx.record_journal())),
            ("administrator".to_owned(), Box::new(|rng| actors::administer(ctx, ledger, rng))),
            ("slow reader".to_owned(), Box::new(|rng| actors::read_slowly(ctx, rng))),
            ("publisher".to_owned(), Box::new(|rng| actors::publish(ctx, rng))),
            ("cacher".to_owned(), Box::new(|rng| actors::cache(ctx, rng))),
        ];
        for n in 0..3 {
            actor_list.push((format!("writer {n}"), Box::new(move |rng| actors::write(ctx, 1 + n % 2, rng))));
        }
        for n in 0..2 {
            actor_list.push((format!("producer {n}"), Box::new(|rng| jobs::produce(ctx, ledger, rng))));
        }
        for n in 0..5 {
            let name = format!("consumer-{n}");
            actor_list.push((name.clone(), Box::new(move |rng| jobs::consume(ctx, ledger, &name, rng))));
        }
        for (n, replica) in self.replicas.iter().enumerate() {
            actor_list.push((format!("replica {n}"), Box::new(move |rng| actors::exercise_replica(ctx, replica, rng))));
        }
        thread::scope(|scope| {
            let _stop = StopIfPanicking(ctx);
            for (name, act) in actor_list {
                let rng = Rng(seeds.below(u64::MAX - 1) + 1);
                let run_actor = move || {
                    let _stop = StopIfPanicking(ctx);
                    act(rng);
                };
                thread::Builder::new().name(name).spawn_scoped(scope, run_actor).unwrap();
            }
            let end = Instant::now() + length;
            while Instant::now() < end && !ctx.is_stopped() {
                thread::sleep(Duration::from_millis(10));
            }
            ctx.request_stop();
        });
    }

    /// Prints and counts failures immediately, because they may make a later step panic.
    fn report(&mut self, findings: Vec<String>) {
        findings.iter().take(MAX_SHOWN).for_each(|finding| println!("  FOUND: {finding}"));
        if findings.len() > MAX_SHOWN {
            println!("  FOUND: {} more of this kind", findings.len() - MAX_SHOWN);
        }
        self.found += findings.len();
    }

    /// Runs the final checks and returns the number of failures.
    fn verify(mut self) -> usize {
        self.report(self.ctx.findings());
        let mut client = Client::try_connect(self.master.port, TEST_TIMEOUT).expect("the master is gone");
        self.quiesce(&mut client);
        self.report(self.ledger.verify(&mut client, self.ctx.against_redis));
        let mut replica_clients: Vec<Client> = self.replicas.iter().map(Server::client).collect();
        for (replica_client, name) in replica_clients.iter_mut().zip(["first replica", "second replica"]) {
            let port = self.master.port.to_string();
            wait_until("the replica to follow", || !is_error(&replica_client.call(&["REPLICAOF", "127.0.0.1", &port])));
            if self.ctx.against_redis {
                // In Redis 7.0, a PSYNC sent during a busy script falls back to SYNC, after which the stream may never
                // start.
                replica_client.call(&["CLIENT", "KILL", "TYPE", "master"]);
            }
            // Wait only for the link, not for equal offsets, because a replica that used SYNC has no replication
            // offset.
            wait_for_link(replica_client);
            self.report(compare(&self.ctx, ["master", name], &mut client, replica_client));
        }
        if self.found > 0 {
            // The logs show how each server synchronized its data.
            for server in std::iter::once(&self.master).chain(&self.replicas) {
                println!("  the log of the server at port {}:\n{}", server.port, server.log());
            }
        }
        // Promote the first replica, so that it keeps the master's data for comparison after the restart.
        let mut replica_client = replica_clients.swap_remove(0);
        assert_eq!(replica_client.call(&["REPLICAOF", "NO", "ONE"]), status("OK"));
        drop(client);
        if self.config.contains("always") {
            self.master.signal(Signal::SIGKILL);
            self.master.wait();
        } else {
            assert_eq!(self.master.stop(), Some(0), "the master shuts down cleanly");
        }
        let dir = std::mem::replace(&mut self.master.dir, TempDir::new());
        self.master = start(dir, &self.config);
        let mut client = self.master.client();
        self.report(compare(&self.ctx, ["restarted", "before the restart"], &mut client, &mut replica_client));
        let (pushed, received) = self.ledger.counts();
        println!("  {} commands, {pushed} jobs pushed, {received} received", self.ctx.reply_count());
        self.found
    }

    /// Lifts the memory limits, enables the AOF, waits for short TTLs and background saves to finish, and deletes
    /// expired keys.
    fn quiesce(&self, client: &mut Client) {
        for setting in ["maxmemory 0", "maxmemory-clients 0", "appendonly yes"] {
            let request = words(&format!("CONFIG SET {setting}"));
            let request: Vec<&str> = request.iter().map(String::as_str).collect();
            wait_until(setting, || client.call(&request) == status("OK"));
        }
        // Wait for the last short TTL to expire.
        client.wait_server_ms(SOON_MS);
        wait_until("background saves and AOF rewrites to finish", || {
            ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"]
                .iter()
                .all(|field| client.info(field) == "0")
        });
        comparison::delete_expired_keys(client);
    }
}

/// Gives two servers time to converge and returns their remaining differences.
fn compare(ctx: &StressContext, names: [&str; 2], one: &mut Client, other: &mut Client) -> Vec<String> {
    match poll_until(TEST_TIMEOUT / 3, || comparison::have_same_data(one, other)) {
        true => comparison::metadata_differences(ctx, names, one, other),
        false => comparison::differences(ctx, names, one, other),
    }
}

#[test]
#[ignore = "slow"]
fn random_concurrent_workload_keeps_data_consistent() {
    let seconds = env_number("REDSTART_STRESS_SECONDS", 0);
    let first = first_seed(7);
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut bad = Vec::new();
    for seed in first.. {
        println!("REDSTART_SEED={seed} cargo test --test server stress::random_workload -- --nocapture");
        let round = Round::new(seed);
        round.run_workload(Duration::from_millis(2_500));
        if round.verify() > 0 {
            bad.push(seed);
            break;
        }
        if Instant::now() >= end {
            break;
        }
    }
    assert!(bad.is_empty(), "these seeds failed, see the output above: {bad:?}");
}
