//! Seeded runs of restarts, kills, rewrites, truncations and restored copies, under writes that are not idempotent.
//!
//! `REDSTART_SEEDS=200` runs more seeds.

use redstart_base::rng::Rng;

use super::{assert_converges, replica_of, server};
use crate::fixtures::nodes::{Node, copy_of};
use crate::harness::{Client, TempDir, encode_request};
use crate::seeds::seed_range;

const STEPS: usize = 12;

struct Run {
    rng: Rng,
    /// The master comes first.
    nodes: Vec<Node>,
    backups: Vec<TempDir>,
    /// The database of the writes. It changes rarely, so that the stream often continues without a SELECT.
    db: u64,
}

impl Run {
    /// Sends writes to the master, and returns when it has begun to execute them.
    fn write(&mut self) -> Client {
        let mut commands = format!("SELECT {}", self.db);
        for _ in 0..20 {
            let n = self.rng.below(1000);
            let command = match self.rng.below(10) {
                0 if n < 300 => {
                    self.db = n % 4;
                    format!("SELECT {}", self.db)
                }
                1 => format!("PUBLISH news {n}"),
                2 => format!("MULTI;INCR counter;RPUSH list {n};EXEC"),
                3 => format!("INCR short{0};PEXPIRE short{0} {1}", n % 5, 1 + n / 5),
                4 => format!("HINCRBY hash {0} 1;HPEXPIRE hash {1} FIELDS 1 {0}", n % 5, 1 + n / 5),
                5 => format!("SADD set {n} a{n};SPOP set"),
                6 => format!("XADD stream * n {n}"),
                _ => format!("APPEND text {n}"),
            };
            commands = format!("{commands};{command}");
        }
        let requests = commands.split(';').flat_map(|command| encode_request(&command.split(' ').collect::<Vec<_>>()));
        let mut client = self.nodes[0].client();
        client.send_raw(&requests.collect::<Vec<u8>>());
        client.reply();
        client
    }

    fn restart(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        match self.rng.below(5) {
            0 => node.kill(),
            how => {
                let mut client = node.client();
                client.send(if how == 1 { &["SHUTDOWN", "FORCE"] } else { &["SHUTDOWN", "FORCE", "NOW"] });
                node.wait_for_exit();
            }
        }
        self.backups.push(copy_of(node.dir()));
        match self.rng.below(6) {
            0 => node.edit_aof(|aof| aof.truncate(self.rng.below(aof.len() as u64 + 1) as usize)),
            1 => node.restore(&self.backups[self.rng.below(self.backups.len() as u64) as usize]),
            _ => {}
        }
        if index > 0 {
            self.write();
        }
        self.nodes[index].start();
    }

    fn promote(&mut self, index: usize) {
        self.nodes.swap(0, index);
        let master = format!("127.0.0.1 {}", self.nodes[0].port);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let target = if index == 0 { "no one" } else { &master };
            node.run(&format!("REPLICAOF {target}"));
            node.add_options(&format!("--replicaof {target}"));
        }
    }

    fn assert_converges(&self) {
        self.nodes[1..].iter().for_each(|replica| assert_converges(&self.nodes[0], replica));
    }
}

/// Returns the number of starts at which the shutdown record was used.
fn run(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let options = ["", "", "--aof-checksum no", "--aof-use-rdb-preamble no", "--repl-diskless-load swapdb"];
    let options = options[rng.below(options.len() as u64) as usize];
    let master = server(options);
    let replicas = [replica_of(&master, options), replica_of(&master, options)];
    let mut run = Run { rng, nodes: [master].into_iter().chain(replicas).collect(), backups: Vec::new(), db: 0 };
    for _ in 0..STEPS {
        // A later full sync would hide a difference, so most steps begin with a comparison.
        if run.rng.below(4) > 0 {
            run.assert_converges();
        }
        let _writer = run.write();
        let index = run.rng.below(3) as usize;
        match run.rng.below(8) {
            0 => _ = run.nodes[index].run("BGREWRITEAOF"),
            1 => {
                run.assert_converges();
                run.promote(index);
            }
            _ => run.restart(index),
        }
        run.write();
    }
    run.assert_converges();
    run.nodes.iter().map(|node| node.log().matches("The AOF ends at offset").count()).sum()
}

#[test]
#[ignore = "slow"]
fn replicas_end_with_the_digest_of_their_master() {
    let seeds: Vec<u64> = seed_range(1, 4).collect();
    let mut records_used = 0;
    for batch in seeds.chunks(8) {
        let spawn =
            |&seed: &u64| std::thread::Builder::new().name(format!("seed {seed}")).spawn(move || run(seed)).unwrap();
        let threads: Vec<_> = batch.iter().map(spawn).collect();
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        records_used += results.into_iter().map(Result::unwrap).sum::<usize>();
    }
    println!("{} seeds, with at least {records_used} starts from a shutdown record", seeds.len());
    assert!(records_used > 0);
}
