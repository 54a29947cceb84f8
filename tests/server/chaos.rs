//! Replication under faults: a master, two replicas, and a replica of the first one, with writers on.
//!
//! *Duty:* nodes are stopped, killed, ended and started again, links between them cut, silenced and slowed down, at
//! random from a seed; meanwhile writers write and others hold WAIT to its word. At the end all data sets are equal and
//! hold what was acknowledged, and no replica had a full resync for which there was no reason. *Does not know:* the
//! world of `repl`'s own tests, which tries every byte; here are real sockets, files and signals. *Invariants:* a
//! master that is killed has an append only file with `appendfsync always`, one that is ended has a snapshot, so that
//! what it acknowledged is there again. Every link goes through a [`Proxy`]. REDSTART_CHAOS_SECONDS sets the length,
//! REDSTART_CHAOS_SEED the faults.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::crash::{Model, Rng, env_number, start};
use crate::harness::{Client, Reply, Server, TEST_TIMEOUT, TempDir, poll_until, wait_until};
use crate::proxy::{Mode, Proxy};

/// The master, its two replicas, and the replica of `FIRST`.
const MASTER: usize = 0;
const FIRST: usize = 1;
const SECOND: usize = 2;
const CHAINED: usize = 3;
const NAMES: [&str; 4] = ["master", "first", "second", "chained"];
/// Whom each of the replicas follows.
const UPSTREAM: [usize; 4] = [MASTER, MASTER, MASTER, FIRST];

const WRITERS: usize = 3;
const WAITERS: usize = 2;
const REPL_TIMEOUT_MS: u64 = 6_000;
/// How long a stopped server is waited for by those who only look.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// What the threads must know of the nodes.
#[derive(Default)]
struct SharedState {
    ports: [AtomicU16; 4],
    /// Counts each time that a node is ended, before it is, and each time that it is back.
    generations: [AtomicU64; 4],
    stop: AtomicBool,
}

/// What those who wait have seen.
#[derive(Clone, Copy, Default)]
struct WaitStats {
    answered: u64,
    /// Replicas that WAIT said have it, and replicas that were asked afterwards and had it.
    reported: u64,
    confirmed: u64,
    violations: u64,
}

/// A writer of one key who asks WAIT, and then the replicas themselves.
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
                // One that loads, or does not answer now, says nothing.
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
            eprintln!("WAIT {wanted} {limit} said {reported} for {key} = {value}, but {missing} of 2 lack it");
        }
    }
    waits
}

/// Asks a node that may be stopped, or gone.
fn probe(shared: &SharedState, node: usize, request: &[&[&str]]) -> Option<Reply> {
    call(shared, node, PROBE_TIMEOUT, request)
}

fn call(shared: &SharedState, node: usize, limit: Duration, request: &[&[&str]]) -> Option<Reply> {
    Client::try_connect(shared.ports[node].load(Ordering::SeqCst), limit)?.try_call(request)
}

/// How the master's life ends.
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
    /// The link of each replica; the master's own is not used.
    links: Vec<Proxy>,
    shared: &'static SharedState,
    rng: Rng,
    long: bool,
    undo: Vec<(Instant, Undo)>,
    stopped: [bool; 4],
    faults: BTreeMap<String, u64>,
    /// Full resyncs for which there was a reason.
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
        self.nodes[node].as_ref().expect("a node is only away while it is started again")
    }

    /// 0: nobody is to look for it, or find somebody else, on the port that it had.
    fn publish_port(&self, node: usize, port: u16) {
        self.shared.ports[node].store(port, Ordering::SeqCst);
        (1..4)
            .filter(|follower| UPSTREAM[*follower] == node)
            .for_each(|follower| self.links[follower].set_target(port));
    }

    fn count(&mut self, what: &str) {
        *self.faults.entry(what.to_owned()).or_default() += 1;
    }

    /// A replica whose link is not up may be in the middle of a data set, which is begun anew then.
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

    /// Ends a node; its files stay.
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
            Termination::Graceful => assert_eq!(server.stop(), Some(0), "{} ends in order", NAMES[node]),
        }
    }

    /// Starts it again on its files.
    fn start_again(&mut self, node: usize) {
        let dir = self.nodes[node].take().unwrap().into_dir();
        let server = start(dir, &self.configs[node]);
        let port = server.port;
        self.nodes[node] = Some(server);
        // In this order: whoever finds the port knows that this is another life, which may lack what the last one said
        // it had.
        self.shared.generations[node].fetch_add(1, Ordering::SeqCst);
        self.publish_port(node, port);
        // What it kept may be of a time before the stream that its master still has; and its own stream begins anew.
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

    /// Takes back the faults whose time is over, or all of them.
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

    /// Until every replica is linked and every data set is the same.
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
        assert!(has_converged, "the data sets do not become the same: {digests:?}");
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

    /// All of them at work while `meanwhile` runs.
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
            meanwhile(topology);
            shared.stop.store(true, Ordering::SeqCst);
            self.written += writers.into_iter().map(|writer| writer.join().unwrap()).sum::<u64>();
            for waits in waiters.into_iter().map(|waiter| waiter.join().unwrap()) {
                self.waits.answered += waits.answered;
                self.waits.reported += waits.reported;
                self.waits.confirmed += waits.confirmed;
                self.waits.violations += waits.violations;
            }
        });
    }

    /// The node has what was acknowledged, or the request more that was under way.
    fn check(&mut self, topology: &Topology, node: usize) {
        let mut client = topology.node(node).client();
        for model in &mut self.models {
            let found = model.read(&mut client);
            match model.reaches(&found, 1) {
                Some((_, state)) => *model = state,
                None => panic!("{} lacks {} parts of what was acknowledged", NAMES[node], model.differences(&found)),
            }
        }
    }
}

/// With nothing else in the way a link that is cut goes on where it was, and so does the stream of a master that was
/// asked to end. A machine that is busy beyond `repl-timeout` may cut some more.
fn resumes_with_partial_resync(topology: &mut Topology, workload: &mut Workload, termination: Termination) -> bool {
    let before: Vec<(u64, u64)> =
        (1..4).map(|node| (topology.full_syncs(node), topology.partial_syncs(node))).collect();
    workload.run_during(topology, |topology| {
        for node in [FIRST, SECOND, CHAINED] {
            let partials = topology.partial_syncs(node);
            topology.links[node].cut();
            wait_until("the link to go on", || topology.partial_syncs(node) > partials);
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
        // What is told of here has a reason for the last check of all.
        topology.allowed_full_syncs[node] += topology.full_syncs(node) - fulls;
        all_partial &= topology.full_syncs(node) == fulls && topology.partial_syncs(node) >= partials + more[node - 1];
    }
    all_partial
}

fn chaos(termination: Termination, seconds: u64) {
    let seed = env_number("REDSTART_CHAOS_SEED", 0x5DEE_CE66_D1CE_4E5B);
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
        "a link that was cut in peace did not go on where it was"
    );
    [MASTER, FIRST, SECOND, CHAINED].into_iter().for_each(|node| workload.check(&topology, node));
    report(&topology, &workload, termination, seed, master_restarts);
    let waits = workload.waits;
    assert_eq!(waits.violations, 0, "WAIT lied");
    assert!(waits.reported > 0 && waits.confirmed > 0, "WAIT was never put to the test");
    if termination == Termination::Killed {
        assert_eq!(topology.count_in_logs(&[MASTER], "for lack of backlog"), 0, "the backlog holds all of this life");
    }
    // A data set from elsewhere ends the stream of the replica that it came to, and so that of its own replica.
    topology.allowed_full_syncs[CHAINED] += topology.full_syncs(FIRST);
    for node in [FIRST, SECOND, CHAINED] {
        let (fulls, allowed) = (topology.full_syncs(node), topology.allowed_full_syncs[node]);
        assert!(fulls <= allowed, "{} had {fulls} full resyncs, {allowed} at most had a reason", NAMES[node]);
    }
}

fn report(topology: &Topology, workload: &Workload, termination: Termination, seed: u64, master_restarts: u64) {
    let how = if termination == Termination::Killed {
        "SIGKILL of master (append only file)"
    } else {
        "SIGTERM of master (snapshot)"
    };
    println!(
        "seed {seed}, {master_restarts} times {how}, {} writes acknowledged, all data sets equal",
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
        "  {} WAITs said that {} replicas have it; {} of those were seen to have it, {} lies",
        waits.answered, waits.reported, waits.confirmed, waits.violations
    );
}

fn seconds() -> u64 {
    env_number("REDSTART_CHAOS_SECONDS", 12)
}

#[test]
fn datasets_converge_after_faults_and_master_kills() {
    chaos(Termination::Killed, seconds());
}

#[test]
fn datasets_converge_after_faults_and_graceful_master_restarts() {
    chaos(Termination::Graceful, seconds());
}
