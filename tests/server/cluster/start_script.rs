//! Tests of `scripts/start-cluster.sh`, which starts and manages a cluster on one machine.

use crate::harness::{
    Client, Daemon, TempDir, binary, cluster_ports, poll_until, skip_missing, status, stop_listening, wait_until,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A cluster created by the script. Nodes that are still running are stopped on drop.
struct ScriptedCluster {
    dir: TempDir,
    first: u16,
    count: u16,
}

impl ScriptedCluster {
    fn new(count: u16) -> ScriptedCluster {
        ScriptedCluster { dir: TempDir::new(), first: cluster_ports(count), count }
    }

    /// Runs the script with `input` on stdin. Returns whether it succeeded, and its stdout followed by its stderr.
    fn run(&self, args: &[&str], input: &str) -> (bool, String) {
        self.run_with(&mut Command::new(SCRIPT), binary().parent().unwrap(), args, input)
    }

    fn run_with(&self, command: &mut Command, programs: &Path, args: &[&str], input: &str) -> (bool, String) {
        command.args(args).arg("--dir").arg(self.dir.join("a cluster")).arg("--bin").arg(programs);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // Ignore write errors, because only some invocations read stdin.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let combined = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&combined).into_owned())
    }

    #[track_caller]
    fn assert_succeeds(&self, args: &[&str], input: &str) -> String {
        let (succeeded, text) = self.run(args, input);
        assert!(succeeded, "{args:?}: {text}");
        text
    }

    #[track_caller]
    fn assert_fails(&self, args: &[&str], input: &str, reason: &str) {
        let (succeeded, text) = self.run(args, input);
        assert!(!succeeded && text.contains(reason), "{args:?}: {text}");
    }

    fn ports(&self) -> std::ops::Range<u16> {
        self.first..self.first + self.count
    }

    fn file(&self, port: u16, name: &str) -> String {
        format!("a cluster/{port}/{name}")
    }

    fn pids(&self) -> Vec<Pid> {
        let text = |port| self.dir.read(&self.file(port, "redis.pid"));
        self.ports().filter_map(|port| text(port).trim().parse().ok().map(Pid::from_raw)).collect()
    }
}

impl Drop for ScriptedCluster {
    fn drop(&mut self) {
        // A failed test keeps its directory, but its servers must still be stopped.
        self.pids().into_iter().map(Daemon).for_each(drop);
    }
}

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/start-cluster.sh");
const PASSWORD: &str = "jö \"h\\n ny$";

#[test]
#[ignore = "slow"]
fn start_cluster_script_supports_start_status_stop_and_clean() {
    let cluster = ScriptedCluster::new(4);
    let port = cluster.first.to_string();
    let start = ["--masters", "2", "--replicas", "1", "--port", &port];
    let with_password = [&start[..], &["--password"]].concat();
    cluster.assert_fails(&["status"], "", "there is no cluster");
    cluster.assert_fails(&[&with_password[..], &["secret"]].concat(), "", "other users can see command lines");
    let text = cluster.assert_succeeds(&with_password, &format!("{PASSWORD}\n"));
    for line in ["master   0-8191", "master   8192-16383", "replicates 127.0.0.1", "failure of any one node"] {
        assert!(text.contains(line), "{line}: {text}");
    }
    let configuration = cluster.dir.join(&cluster.file(cluster.first, "redis.conf"));
    assert_eq!(fs::metadata(configuration).unwrap().mode() & 0o777, 0o600);
    let mut client = Client::connect(cluster.first);
    assert_eq!(client.call(&["AUTH", PASSWORD]), status("OK"));
    let stranger = crate::harness::Server::cluster_nodes(1).remove(0);
    assert_eq!(stranger.client().call(&["CLUSTER", "MEET", "127.0.0.1", &port]), status("OK"));
    let log = cluster.file(cluster.first, "redis.log");
    wait_until("the refusal", || cluster.dir.read(&log).contains("it has not proved the password"));
    assert!(client.call(&["CLUSTER", "INFO"]).text().contains("cluster_known_nodes:4"));

    // Starting a cluster that is already running changes nothing.
    let before = cluster.pids();
    assert_eq!(cluster.assert_succeeds(&start, ""), text);
    assert_eq!(cluster.pids(), before);
    assert_eq!(cluster.assert_succeeds(&["status"], ""), text);
    cluster.assert_fails(&["--masters", "3"], "", "was made with --masters 2");
    cluster.assert_fails(&["--password"], "another\n", "another password");
    cluster.assert_fails(&["clean"], "", "stop the cluster first");

    // A killed node is restarted with the same identity.
    let last = cluster.first + 3;
    kill(before[3], Signal::SIGKILL).unwrap();
    wait_until("the node to end", || !cluster.run(&["status"], "").0);
    cluster.assert_fails(&["status"], "", &format!("node {last} does not run"));
    assert_eq!(cluster.assert_succeeds(&[], ""), text);
    assert_eq!(cluster.pids()[..3], before[..3]);

    // The script must not signal an unrelated process that the pid file names.
    let (name, own) = (cluster.file(last, "redis.pid"), cluster.pids()[3]);
    let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
    cluster.dir.write(&name, &format!("{}\n", unrelated.id()));
    cluster.assert_succeeds(&["stop"], "");
    assert_eq!(unrelated.try_wait().unwrap(), None);
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
    cluster.dir.write(&name, &format!("{own}\n"));
    cluster.assert_succeeds(&["stop"], "");
    assert_eq!(cluster.pids(), []);

    for name in ["appendonlydir.appendonly.aof.history", "appendonlydir.appendonly.aof.presync-1-1-1"] {
        fs::create_dir(cluster.dir.join(&cluster.file(cluster.first, name))).unwrap();
    }
    for name in ["dump.rdb.presync-1-1-1", "nodes.conf.before2.tmp"] {
        cluster.dir.write(&cluster.file(cluster.first, name), "");
    }
    let kept = cluster.dir.write(&cluster.file(last, "mine"), "");
    assert!(cluster.assert_succeeds(&["clean"], "").contains("kept"));
    let left: Vec<_> = fs::read_dir(cluster.dir.join("a cluster")).unwrap().collect();
    assert!(left.len() == 1 && Path::new(&kept).exists(), "{left:?}");
}

#[test]
fn start_cluster_script_reports_why_startup_failed() {
    let cluster = ScriptedCluster::new(1);
    let port = cluster.first.to_string();
    let taken = std::net::TcpListener::bind(("127.0.0.1", cluster.first)).unwrap();
    let start = ["--masters", "1", "--replicas", "0", "--port", &port];
    cluster.assert_fails(&start, "", "in use");
    stop_listening(taken);
    assert!(cluster.assert_succeeds(&start, "").contains("master   0-16383"));
    cluster.assert_succeeds(&["stop"], "");
    cluster.assert_succeeds(&["clean"], "");
    assert!(!cluster.dir.join("a cluster").exists());
}

/// The script could mistake nodes started by another user for stopped nodes, and its `clean` command would then delete
/// their data.
#[test]
fn nodes_of_another_user_are_not_treated_as_stopped() {
    if !geteuid().is_root() {
        skip_missing("root, to switch to another user");
        return;
    }
    let cluster = ScriptedCluster::new(1);
    let start = ["--masters", "1", "--replicas", "0", "--port", &cluster.first.to_string()];
    cluster.assert_succeeds(&start, "");
    let given = Command::new("chown").args(["-R", "65534:65534"]).arg(cluster.dir.path()).status();
    assert!(given.unwrap().success());
    let public = TempDir::new();
    let script = public.copy_program(Path::new(SCRIPT));
    public.copy_program(&binary());
    public.copy_program(&binary().with_file_name("redis-cli"));
    for verb in ["status", "stop", "clean"] {
        let mut command = Command::new(&script);
        command.uid(65_534).gid(65_534).current_dir(public.path());
        let (succeeded, text) = cluster.run_with(&mut command, public.path(), &[verb], "");
        assert!(!succeeded && text.contains("was started by another user"), "{verb}: {text}");
    }
    assert_eq!(Client::connect(cluster.first).call(&["PING"]), status("PONG"));
    // A node started by root would create files that the cluster's owner cannot use.
    cluster.assert_fails(&start, "", "belongs to user nobody");
    cluster.assert_succeeds(&["stop"], "");
    let taken = std::net::TcpListener::bind(("127.0.0.1", cluster.first)).unwrap();
    cluster.assert_fails(&["clean"], "", "something listens");
    stop_listening(taken);
    cluster.assert_succeeds(&["clean"], "");
}

#[test]
fn symlinked_script_finds_binaries_relative_to_its_real_path() {
    let dir = TempDir::new();
    for name in ["installed/scripts", "elsewhere/bin"] {
        fs::create_dir_all(dir.join(name)).unwrap();
    }
    let script = dir.join("installed/scripts/start-cluster.sh");
    // A child of another test could inherit this process's open copy, and executing it would then fail with ETXTBSY.
    assert!(Command::new("cp").arg(SCRIPT).arg(&script).status().unwrap().success());
    symlink(binary().parent().unwrap(), dir.join("installed/bin")).unwrap();
    symlink(&script, dir.join("elsewhere/bin/cluster")).unwrap();
    let mut command = Command::new(dir.join("elsewhere/bin/cluster"));
    let output = command.args(["status", "--dir"]).arg(dir.join("none")).output().unwrap();
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    assert!(stderr_text.contains("there is no cluster of this script"), "{stderr_text}");
}

/// Adds up a counter of all threads of these processes. It is the number after `label` in each thread's `file`.
fn thread_total(pids: &[Pid], file: &str, label: &str) -> u64 {
    let threads = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).unwrap());
    let count = |thread: fs::DirEntry| {
        // A thread may just have ended.
        let text = fs::read_to_string(thread.path().join(file)).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    threads.filter_map(|thread| count(thread.unwrap())).sum()
}

/// An idle node has only its timers and the pings of the bus to handle. A busy machine can only lower these rates.
///
/// `REDSTART_CLUSTER_MASTERS` sets the number of masters, each of which has one replica.
#[test]
#[ignore = "slow"]
fn idle_cluster_nodes_use_little_cpu() {
    let masters = std::env::var("REDSTART_CLUSTER_MASTERS").map_or(3, |text| text.parse().expect("a number"));
    let cluster = ScriptedCluster::new(2 * masters);
    let (shown, port) = (masters.to_string(), cluster.first.to_string());
    cluster.assert_succeeds(&["--masters", &shown, "--replicas", "1", "--port", &port], "");
    let knows_all = |port| {
        let mut client = Client::connect(port);
        let nodes = client.call(&["CLUSTER", "NODES"]).text();
        nodes.matches("slave ").count() == usize::from(masters) && client.info("aof_rewrite_in_progress") == "0"
    };
    // Nodes learn which master a replica has only through PING messages, which each node sends infrequently.
    assert!(poll_until(Duration::from_secs(60), || cluster.ports().all(knows_all)));
    let mut clients: Vec<Client> = cluster.ports().map(Client::connect).collect();
    let pids = cluster.pids();
    let mut counters = || {
        let iterations = clients.iter_mut().map(|client| client.info("eventloop_cycles").parse::<u64>().unwrap()).sum();
        [iterations, thread_total(&pids, "status", "voluntary_ctxt_switches:"), thread_total(&pids, "schedstat", "")]
    };
    let started = Instant::now();
    let before = counters();
    // This is the period of the measurement. A wait that polled a node would add work.
    std::thread::sleep(Duration::from_secs(5));
    let after = counters();
    let node_seconds = pids.len() as f64 * started.elapsed().as_secs_f64();
    let [iterations, wakeups, cpu_ns] = [0, 1, 2].map(|at| after[at].saturating_sub(before[at]) as f64 / node_seconds);
    println!("each of {} nodes uses {:.3} % of a CPU", pids.len(), cpu_ns / 1e7);
    println!("per second, it has {iterations:.0} event loop iterations and {wakeups:.0} wakeups");
    // The timer runs ten times per second, and each peer adds a few messages.
    let limit = 30.0 + 3.0 * pids.len() as f64;
    assert!(iterations < limit && wakeups < limit);
}

#[test]
#[ignore = "slow"]
fn start_cluster_status_warns_if_one_failure_would_stop_writes() {
    let cluster = ScriptedCluster::new(4);
    cluster.assert_succeeds(&["--masters", "2", "--replicas", "1", "--port", &cluster.first.to_string()], "");
    for port in (cluster.first..cluster.first + 4).rev() {
        assert_eq!(Client::connect(port).call(&["CONFIG", "SET", "min-replicas-to-ack", "1"]), status("OK"));
    }
    wait_until("the warning", || cluster.run(&["status"], "").1.contains("would stop the writes"));
    assert!(!cluster.run(&["status"], "").1.contains("failure of any one node"));
    cluster.assert_succeeds(&["stop"], "");
    assert!(!cluster.assert_succeeds(&["clean"], "").contains("do not belong"));
}
