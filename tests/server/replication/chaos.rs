//! Replication under random faults and write load, with a master, two replicas and a sub-replica.
//!
//! Nodes are suspended, killed, shut down and restarted, and links are cut, blackholed and slowed down. Meanwhile some
//! clients write and others verify the results of WAIT. At the end, all datasets must be equal and contain every
//! acknowledged write, and every full sync must have had a cause. The unit tests of `repl` try faults at every byte;
//! these tests use real sockets, files and signals. `REDSTART_CHAOS_SECONDS` sets the duration and
//! `REDSTART_SEED` the random seed.
//!
//! Invariants: a master that is killed has an AOF with `appendfsync always`, and a master that is shut down saves an
//! RDB, so acknowledged writes survive. Every link goes through a `Proxy`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::fixtures::proxy::{Mode, Proxy};
use crate::harness::{Client, Reply, Server, SetOnDrop, TEST_TIMEOUT, TempDir, poll_until, wait_until};
use crate::persistence::crash::{Model, Rng, start};
use crate::seeds::{env_number, first_seed};

/// Node indexes: the master, its two replicas, and the replica of `FIRST`.
const MASTER: usize = 0;
const FIRST: usize = 1;
const SECOND: usize = 2;
const CHAINED: usize = 3;
const NAMES: [&str; 4] = ["master", "first", "second", "chained"];
/// For each node, the index of the node that it replicates from.
const UPSTREAM: [usize; 4] = [MASTER, MASTER, MASTER, FIRST];

const WRITERS: usize = 3;
const WAITERS: usize = 2;
const REPL_TIMEOUT_MS: u64 = 6_000;
/// Timeout for queries to a node that may be suspended.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Node state that is shared with the client threads.
#[derive(Default)]
struct SharedState {
    ports: [AtomicU16; 4],
    /// A counter per node, incremented before the node is terminated and again when it has restarted.
    generations: [AtomicU64; 4],
    stop: AtomicBool,
}

/// Results of the clients that verify WAIT.
#[derive(Clone, Copy, Default)]
struct WaitStats {
    answered: u64,
    /// Sum of the replica counts that WAIT returned. `confirmed` counts the replicas that were then seen to have the
    /// write.
    reported: u64,
    confirmed: u64,
    violations: u64,
}

/// Repeatedly writes `key`, calls WAIT, and verifies the result by reading from the replicas.
fn verify_wait(shared: &SharedState, key: &str, counter: &mut u64, mut rng: Rng) -> WaitStats {
    let mut waits = WaitStats::default();
    let Some(mut master) = Client::try_connect(shared.ports[MASTER].load(Ordering::SeqCst), CONVERGENCE_TIMEOUT) else {
        return waits;
    };
    while !shared.stop.load(Ordering::SeqCst) {
        let before: Vec<u64> = shared.generations.iter().map(|generation| generation.load(Ordering::SeqCst)).collect();
        *counter += 1;
        let (value, wanted) = (counter.to_string(), (1 + rng.below(2)).to_string());
        let limit = [1, 20, 200, 500][rng.below(4) as usize].to_string();
        let Some(Reply::Int(reported)) = master.try_call(&[&["SET", key, &value], &["WAIT", &wanted, &limit]]) else {
            break;
        };
        let (mut has, mut missing) = (0, 0);
        for node in [FIRST, SECOND] {
            let found = probe(shared, node, &[&["GET", key]]);
            if shared.generations[node].load(Ordering::SeqCst) != before[node] {
                continue;
            }
            match found {
                // If the replica is loading or does not reply, it is unknown whether it has the write.
                None | Some(Reply::Error(_)) => {}
                Some(Reply::Bulk(bytes)) if String::from_utf8_lossy(&bytes).parse::<u64>().unwrap() >= *counter => {
                    has += 1
                }
                Some(_) => missing += 1,
            }
        }
        waits.answered += 1;
        waits.reported += reported as u64;
        waits.confirmed += has.min(reported as u64);
        if missing > 2 - reported {
            waits.violations += 1;
            eprintln!(
                "WAIT {wanted} {limit} returned {reported} for {key} = {value}, but {missing} of 2 replicas lack \
                 the write"
            );
        }
    }
    waits
}

/// Queries a node that may be suspended or down, with a short timeout.
fn probe(shared: &SharedState, node: usize, request: &[&[&str]]) -> Option<Reply> {
    call(shared, node, PROBE_TIMEOUT, request)
}

fn call(shared: &SharedState, node: usize, limit: Duration, request: &[&[&str]]) -> Option<Reply> {
    Client::try_connect(shared.ports[node].load(Ordering::SeqCst), limit)?.try_call(request)
}

/// How a node is terminated.
#[derive(Clone, Copy, PartialEq)]
enum Termination {
    Killed,
    Graceful,
}

enum Undo {
    Continue(usize),
    Open(usize),
}

struct Topology {
    nodes: Vec<Option<Server>>,
    configs: Vec<String>,
    /// The proxy for each replica's link. The master's entry is unused.
    links: Vec<Proxy>,
    shared: &'static SharedState,
    rng: Rng,
    long: bool,
    undo: Vec<(Instant, Undo)>,
    stopped: [bool; 4],
    faults: BTreeMap<String, u64>,
    /// For each node, the number of full syncs that the injected faults can explain. Any more fail the test.
    allowed_full_syncs: [u64; 4],
}

impl Topology {
    fn new(termination: Termination, seed: u64, long: bool) -> Topology {
        let common = format!(
            "repl-backlog-size 256mb\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\nrepl-timeout {}\n\
             enable-debug-command local\nshutdown-timeout 1\n",
            REPL_TIMEOUT_MS / 1000
        );
        let keep = match termination {
            Termination::Killed => "save \"\"\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n",
            Termination::Graceful => "save 3600 100000000\nrepl-diskless-sync no\n",
        };
        let master = start(TempDir::new(), &format!("{common}{keep}"));
        let port = master.port;
        let mut topology = Topology {
            links: (0..4).map(|_| Proxy::to(0)).collect(),
            nodes: vec![Some(master)],
            configs: vec![format!("{common}{keep}")],
            shared: Box::leak(Box::default()),
            rng: Rng(seed),
            long,
            undo: Vec::new(),
            stopped: [false; 4],
            faults: BTreeMap::new(),
            allowed_full_syncs: [0, 1, 1, 1],
        };
        topology.publish_port(MASTER, port);
        for (node, load) in [(FIRST, "disabled"), (SECOND, "swapdb"), (CHAINED, "on-empty-db")] {
            let link = topology.links[node].port;
            topology
                .configs
                .push(format!("{common}save 3600 100000000\nrepl-diskless-load {load}\nreplicaof 127.0.0.1 {link}\n"));
            let server = start(TempDir::new(), &topology.configs[node]);
            let port = server.port;
            topology.nodes.push(Some(server));
            topology.publish_port(node, port);
        }
        topology
    }

    fn node(&self, node: usize) -> &Server {
        self.nodes[node].as_ref().expect("a node is absent only during its restart")
    }

    /// Publishes a node's port to the clients and proxies. Port 0 marks the node as down, so that clients and proxies
    /// do not connect to its old port, which another process may reuse.
    fn publish_port(&self, node: usize, port: u16) {
        self.shared.ports[node].store(port, Ordering::SeqCst);
        (1..4)
            .filter(|follower| UPSTREAM[*follower] == node)
            .for_each(|follower| self.links[follower].set_target(port));
    }

    fn count(&mut self, what: &str) {
        *self.faults.entry(what.to_owned()).or_default() += 1;
    }

    /// Allows one more full sync if the replica's link is down, because a fault may interrupt a transfer and restart
    /// it.
    fn allow_full_sync_if_link_down(&mut self, node: usize) {
        let info = probe(self.shared, node, &[&["INFO", "replication"]]);
        if !info.is_some_and(|info| info.text().contains("master_link_status:up")) {
            self.allowed_full_syncs[node] += 1;
        }
    }

    fn stop_node(&mut self, node: usize) {
        if !self.stopped[node] {
            (1..4).filter(|n| *n == node || UPSTREAM[*n] == node).for_each(|n| self.allow_full_sync_if_link_down(n));
            self.stopped[node] = true;
            self.node(node).signal(Signal::SIGSTOP);
            let until = Instant::now() + Duration::from_millis(50 + self.rng.below(1_500));
            self.undo.push((until, Undo::Continue(node)));
        }
    }

    fn continue_node(&mut self, node: usize) {
        if std::mem::take(&mut self.stopped[node]) {
            self.node(node).signal(Signal::SIGCONT);
        }
    }

    /// Terminates a node and keeps its files.
    fn terminate(&mut self, node: usize, terminate: Termination) {
        self.shared.generations[node].fetch_add(1, Ordering::SeqCst);
        if terminate == Termination::Graceful {
            self.continue_node(node);
        }
        self.stopped[node] = false;
        self.publish_port(node, 0);
        let server = self.nodes[node].as_mut().unwrap();
        match terminate {
            Termination::Killed => {
                server.signal(Signal::SIGKILL);
                server.wait();
            }
            Termination::Graceful => assert_eq!(server.stop(), Some(0), "{} must shut down cleanly", NAMES[node]),
        }
    }

    /// Starts a terminated node again in its directory.
    fn start_again(&mut self, node: usize) {
        let dir = self.nodes[node].take().unwrap().into_dir();
        let server = start(dir, &self.configs[node]);
        let port = server.port;
        self.nodes[node] = Some(server);
        // Increment the node's restart counter before publishing its port: a client that sees the new port must know
        // that the node has restarted and may have lost acknowledged writes.
        self.shared.generations[node].fetch_add(1, Ordering::SeqCst);
        self.publish_port(node, port);
        // Allow one more full sync for the node and its replicas: the node's data may predate its master's backlog, and
        // its own replication stream starts afresh.
        (1..4).filter(|n| *n == node || UPSTREAM[*n] == node).for_each(|n| self.allowed_full_syncs[n] += 1);
    }

    fn restart(&mut self, node: usize, termination: Termination) {
        self.terminate(node, termination);
        self.start_again(node);
    }

    fn inject_fault(&mut self) {
        let replica = 1 + self.rng.below(3) as usize;
        let ms = 50 + self.rng.below(1_500);
        let mode = match self.rng.below(12) {
            0..=2 => {
                self.count("link cut");
                self.allow_full_sync_if_link_down(replica);
                return self.links[replica].cut();
            }
            3 => (Mode::Closed, "link closed for a while", ms),
            4 => (Mode::Slow, "link slow", ms * 2),
            5 if self.long && self.rng.below(3) == 0 => {
                (Mode::Stalled, "link silent beyond repl-timeout", REPL_TIMEOUT_MS + 2_000)
            }
            5 => (Mode::Stalled, "link silent", ms),
            6..=8 => {
                let node = self.rng.below(4) as usize;
                self.count(&format!("SIGSTOP of {}", NAMES[node]));
                return self.stop_node(node);
            }
            9 | 10 => {
                self.count(&format!("SIGKILL of {}", NAMES[replica]));
                return self.restart(replica, Termination::Killed);
            }
            _ => {
                self.count(&format!("SIGTERM of {}", NAMES[replica]));
                return self.restart(replica, Termination::Graceful);
            }
        };
        let (mode, name, ms) = mode;
        self.count(name);
        self.allow_full_sync_if_link_down(replica);
        self.links[replica].set(mode);
        self.undo.push((Instant::now() + Duration::from_millis(ms), Undo::Open(replica)));
    }

    /// Undoes the faults whose duration has elapsed, or all faults if `all` is set.
    fn repair(&mut self, all: bool) {
        let now = Instant::now();
        let (due, later) = std::mem::take(&mut self.undo).into_iter().partition(|(at, _)| all || *at <= now);
        self.undo = later;
        let due: Vec<(Instant, Undo)> = due;
        for (_, undo) in due {
            match undo {
                Undo::Continue(node) => self.continue_node(node),
                Undo::Open(link) => self.links[link].set(Mode::Open),
            }
        }
    }

    fn inject_faults_until(&mut self, until: Instant) {
        let mut next = Instant::now();
        while Instant::now() < until {
            thread::sleep(Duration::from_millis(10));
            self.repair(false);
            if Instant::now() >= next {
                self.inject_fault();
                next = Instant::now() + Duration::from_millis(50 + self.rng.below(if self.long { 1_500 } else { 500 }));
            }
        }
    }

    /// Undoes all faults, and waits until every link is up and all datasets are equal.
    fn wait_for_convergence(&mut self) {
        self.repair(true);
        let mut digests: Vec<Option<Reply>> = Vec::new();
        let has_converged = poll_until(CONVERGENCE_TIMEOUT, || {
            digests = (0..4).map(|node| call(self.shared, node, TEST_TIMEOUT, &[&["DEBUG", "DIGEST"]])).collect();
            let up = (1..4).all(|node| {
                call(self.shared, node, TEST_TIMEOUT, &[&["INFO", "replication"]])
                    .is_some_and(|info| info.text().contains("master_link_status:up"))
            });
            let same = matches!(digests[0], Some(Reply::Status(_))) && digests.iter().all(|d| *d == digests[0]);
            up && same
        });
        assert!(has_converged, "the datasets did not converge: {digests:?}");
    }

    fn count_in_logs(&self, nodes: &[usize], what: &str) -> u64 {
        nodes.iter().map(|node| self.node(*node).log().matches(what).count() as u64).sum()
    }

    fn full_syncs(&self, node: usize) -> u64 {
        self.count_in_logs(&[node], "Full resync from master")
    }

    fn partial_syncs(&self, node: usize) -> u64 {
        self.count_in_logs(&[node], "Successful partial resynchronization with master")
    }
}

struct Workload {
    models: Vec<Model>,
    counters: Vec<u64>,
    written: u64,
    waits: WaitStats,
}

impl Workload {
    fn new() -> Workload {
        let models = (0..WRITERS).map(|i| Model::new(format!("w{i}"))).collect();
        Workload { models, counters: vec![0; WAITERS], written: 0, waits: WaitStats::default() }
    }

    /// Runs the writers and the WAIT clients while `meanwhile` runs.
    fn run_during(&mut self, topology: &mut Topology, meanwhile: impl FnOnce(&mut Topology)) {
        let shared = topology.shared;
        shared.stop.store(false, Ordering::SeqCst);
        let seeds: Vec<u64> = (0..WAITERS).map(|_| topology.rng.below(u64::MAX - 1) + 1).collect();
        let port = shared.ports[MASTER].load(Ordering::SeqCst);
        thread::scope(|scope| {
            let writers: Vec<_> =
                self.models.iter_mut().map(|model| scope.spawn(move || model.write(port, &shared.stop))).collect();
            let waiters: Vec<_> = (self.counters.iter_mut().zip(seeds).enumerate())
                .map(|(i, (counter, seed))| {
                    scope.spawn(move || verify_wait(shared, &format!("wait:{i}"), counter, Rng(seed)))
                })
                .collect();
            let stop = SetOnDrop(&shared.stop);
            meanwhile(topology);
            drop(stop);
            self.written += writers.into_iter().map(|writer| writer.join().unwrap()).sum::<u64>();
            for waits in waiters.into_iter().map(|waiter| waiter.join().unwrap()) {
                self.waits.answered += waits.answered;
                self.waits.reported += waits.reported;
                self.waits.confirmed += waits.confirmed;
                self.waits.violations += waits.violations;
            }
        });
    }

    /// Asserts that the node has all acknowledged writes, plus at most one in-flight write per writer.
    fn check(&mut self, topology: &Topology, node: usize) {
        let mut client = topology.node(node).client();
        for model in &mut self.models {
            let found = model.read(&mut client);
            match model.reaches(&found, 1) {
                Some((_, state)) => *model = state,
                None => panic!(
                    "{} differs from the acknowledged writes in {} places",
                    NAMES[node],
                    model.differences(&found)
                ),
            }
        }
    }
}

/// Returns true if, without other faults, replicas use a partial resync after a cut link and after a graceful master
/// restart. On a busy machine, `repl-timeout` may cause additional partial resyncs.
fn resumes_with_partial_resync(topology: &mut Topology, workload: &mut Workload, termination: Termination) -> bool {
    let before: Vec<(u64, u64)> =
        (1..4).map(|node| (topology.full_syncs(node), topology.partial_syncs(node))).collect();
    workload.run_during(topology, |topology| {
        for node in [FIRST, SECOND, CHAINED] {
            let partials = topology.partial_syncs(node);
            topology.links[node].cut();
            wait_until("a partial resync", || topology.partial_syncs(node) > partials);
        }
    });
    topology.wait_for_convergence();
    if termination == Termination::Graceful {
        topology.restart(MASTER, Termination::Graceful);
        topology.wait_for_convergence();
    }
    let more = if termination == Termination::Graceful { [2, 2, 2] } else { [1, 1, 1] };
    let mut all_partial = true;
    for (node, (fulls, partials)) in (1..4).zip(before) {
        // The return value already reports these full syncs, so the final check of the full sync count must allow them.
        topology.allowed_full_syncs[node] += topology.full_syncs(node) - fulls;
        all_partial &= topology.full_syncs(node) == fulls && topology.partial_syncs(node) >= partials + more[node - 1];
    }
    all_partial
}

fn chaos(termination: Termination, seconds: u64) {
    let seed = first_seed(0x5DEE_CE66_D1CE_4E5B);
    let long = seconds > 60;
    let mut topology = Topology::new(termination, seed, long);
    let mut workload = Workload::new();
    topology.wait_for_convergence();
    let over = Instant::now() + Duration::from_secs(seconds);
    let mut master_restarts = 0;
    while Instant::now() < over {
        let uptime = Duration::from_millis(if long { 5_000 } else { 2_000 } + topology.rng.below(seconds * 200));
        workload.run_during(&mut topology, |topology| {
            topology.inject_faults_until((Instant::now() + uptime).min(over));
            topology.terminate(MASTER, termination);
        });
        topology.start_again(MASTER);
        workload.check(&topology, MASTER);
        master_restarts += 1;
    }
    topology.wait_for_convergence();
    assert!(
        resumes_with_partial_resync(&mut topology, &mut workload, termination),
        "a replica did not use a partial resync although there was no other fault"
    );
    [MASTER, FIRST, SECOND, CHAINED].into_iter().for_each(|node| workload.check(&topology, node));
    report(&topology, &workload, termination, seed, master_restarts);
    let waits = workload.waits;
    assert_eq!(waits.violations, 0, "WAIT counted replicas that lacked the write");
    assert!(waits.reported > 0 && waits.confirmed > 0, "no result of WAIT was verified");
    if termination == Termination::Killed {
        assert_eq!(
            topology.count_in_logs(&[MASTER], "for lack of backlog"),
            0,
            "the backlog must hold all writes since the master started"
        );
    }
    // A full sync of a replica resets its replication stream, which forces a full sync of its sub-replica.
    topology.allowed_full_syncs[CHAINED] += topology.full_syncs(FIRST);
    for node in [FIRST, SECOND, CHAINED] {
        let (fulls, allowed) = (topology.full_syncs(node), topology.allowed_full_syncs[node]);
        assert!(fulls <= allowed, "{} had {fulls} full resyncs, but the faults justify at most {allowed}", NAMES[node]);
    }
}

fn report(topology: &Topology, workload: &Workload, termination: Termination, seed: u64, master_restarts: u64) {
    let how = if termination == Termination::Killed {
        "SIGKILL of master (append only file)"
    } else {
        "SIGTERM of master (snapshot)"
    };
    println!(
        "seed {seed}, {master_restarts} times {how}, {} writes acknowledged, all datasets equal",
        workload.written
    );
    for (what, times) in &topology.faults {
        println!("  {times:4} {what}");
    }
    for node in [FIRST, SECOND, CHAINED] {
        println!(
            "  {:8} {:4} partial and {:4} full resyncs",
            NAMES[node],
            topology.partial_syncs(node),
            topology.full_syncs(node)
        );
    }
    let waits = workload.waits;
    println!(
        "  {} WAITs reported {} replica acknowledgements; {} were confirmed, {} violations",
        waits.answered, waits.reported, waits.confirmed, waits.violations
    );
}

fn seconds() -> u64 {
    env_number("REDSTART_CHAOS_SECONDS", 12)
}

#[test]
#[ignore = "slow"]
fn datasets_converge_after_faults_and_master_kills() {
    chaos(Termination::Killed, seconds());
}

#[test]
#[ignore = "slow"]
fn datasets_converge_after_faults_and_graceful_master_restarts() {
    chaos(Termination::Graceful, seconds());
}
