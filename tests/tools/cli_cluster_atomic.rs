//! `redis-cli --cluster reshard` with atomic slot migration: its output, the fallback to MIGRATE, and Ctrl-C.
//!
//! Where a job must stay in one state, a proxy in front of the source node reports that job.

use std::process::Child;
use std::sync::mpsc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cli_cluster::{Nodes, wait_until};
use crate::cli_cluster_faults::{KEY_BY_KEY, ProxyAction, fill, start_proxy};
use crate::cli_prompt::{self, Terminal};
use crate::harness::TempDir;

const ATOMIC: &str = "--cluster-use-atomic-slot-migration";
const STOPPED: &str = "Interrupted. No slot is partially migrated";
const FALLBACK: &str = "Falling back to key-by-key migration";

/// A cluster of three masters. The first has one key in each of its lowest slots, and gives slots to the second.
struct Pair {
    nodes: Nodes,
    address: String,
    ids: [String; 2],
}

impl Pair {
    fn new() -> Pair {
        let nodes = Nodes::redstart(3, 3);
        fill(&nodes, 8);
        Pair { address: nodes.0[0].address(), ids: [0, 1].map(|at| nodes.0[at].id()), nodes }
    }

    /// Returns the arguments that move the source's two lowest slots.
    fn reshard<'a>(&'a self, address: &'a str, more: &[&'a str]) -> Vec<&'a str> {
        let [from, to] = &self.ids;
        let pair = ["reshard", address, "--cluster-from", from, "--cluster-to", to];
        [&pair, ["--cluster-slots", "2", "--cluster-yes"].as_slice(), more].concat()
    }

    /// Moves two slots and returns the output.
    #[track_caller]
    fn run_ok(&self, address: &str, more: &[&str]) -> String {
        let output = self.nodes.run_ok(&self.reshard(address, more));
        self.nodes.wait_until_agreed();
        output
    }

    fn start_on_terminal(&self, dir: &TempDir, address: &str, more: &[&str]) -> (Child, Terminal) {
        cli_prompt::start(dir, &[&["-a", "pw", "--cluster"], &self.reshard(address, more)[..]].concat())
    }

    fn successful_jobs(&self) -> usize {
        self.nodes.0[0].call(&["cluster", "getslotmigrations"]).lines().filter(|line| *line == "success").count()
    }

    /// Waits until the target has `moved` keys and the source has the others.
    #[track_caller]
    fn wait_for_keys(&self, moved: usize) {
        let sizes = [8 - moved, moved].map(|size| size.to_string());
        wait_until("each key to be at its owner", || [0, 1].map(|at| self.nodes.0[at].call(&["dbsize"])) == sizes);
    }

    /// Starts a proxy for the source, on which a job for `slots` stays in `state` until it is cancelled.
    fn stalled_source(&self, slots: &'static str, state: &'static str) -> String {
        let job = move |state: &str| -> &'static str {
            let words = ["name", "a job", "operation", "EXPORT", "slot_ranges", slots, "state", state];
            let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
            format!("*1\r\n*8\r\n{words}").leak()
        };
        let (running, cancelled, mut listed) = (job(state), job("cancelled"), "*0\r\n");
        start_proxy(&self.address, move |requests| {
            for (command, list) in [("MIGRATESLOTS", running), ("CANCELSLOTMIGRATIONS", cancelled)] {
                if requests.contains(command) {
                    listed = list;
                    return ProxyAction::Reply("+OK\r\n");
                }
            }
            if requests.contains("GETSLOTMIGRATIONS") { ProxyAction::Reply(listed) } else { ProxyAction::Forward }
        })
    }
}

#[test]
#[ignore = "slow"]
fn reshard_uses_one_job_and_shows_progress_only_on_a_terminal() {
    let pair = Pair::new();
    let output = pair.run_ok(&pair.address, &[]);
    let line = |slot| format!("\nMoving slot {slot} from {} to {}: ", pair.address, pair.nodes.0[1].address());
    assert!(output.ends_with(&format!("{}{}\n", line(0), line(1))), "{output}");
    assert_eq!(pair.successful_jobs(), 1);
    pair.wait_for_keys(2);

    pair.run_ok(&pair.address, &[KEY_BY_KEY]);
    assert_eq!(pair.successful_jobs(), 1);
    pair.wait_for_keys(4);

    let stalled = pair.stalled_source("4-5", "snapshotting");
    let dir = TempDir::new();
    let (mut child, mut terminal) = pair.start_on_terminal(&dir, &stalled, &[]);
    terminal.read_until("via atomic slot migration");
    terminal.read_until("]   0% of 2 keys, snapshotting");
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    // The proxy ends the job only after CLUSTER CANCELSLOTMIGRATIONS.
    terminal.read_until(STOPPED);
    assert!(!child.wait().unwrap().success());
    pair.wait_for_keys(4);
}

#[test]
#[ignore = "slow"]
fn reshard_falls_back_to_migrate_if_the_job_is_refused_fails_or_stalls() {
    let pair = Pair::new();
    let source = &pair.nodes.0[0];
    source.call(&["config", "set", "masterauth", "wrong"]);
    pair.nodes.assert_fails(&pair.reshard(&pair.address, &[ATOMIC]), "Atomic slot migration failed: ");
    pair.wait_for_keys(0);
    assert!(pair.run_ok(&pair.address, &[]).contains(FALLBACK));
    pair.wait_for_keys(2);
    source.call(&["config", "set", "masterauth", "pw"]);

    let stalled = pair.stalled_source("2-3", "waiting-to-snapshot");
    let output = pair.run_ok(&stalled, &["--cluster-timeout", "1000"]);
    assert!(output.contains("no progress for 1 s in the state waiting-to-snapshot"), "{output}");
    pair.wait_for_keys(4);

    source.call(&["acl", "setuser", "default", "-cluster|migrateslots"]);
    assert!(pair.run_ok(&pair.address, &[]).contains("NOPERM"));
    pair.wait_for_keys(6);

    // A node that cannot list jobs counts as an older server, which deserves no warning.
    source.call(&["acl", "setuser", "default", "-cluster|getslotmigrations"]);
    assert!(!pair.run_ok(&pair.address, &[]).contains(FALLBACK));
    pair.wait_for_keys(8);
}

#[test]
#[ignore = "slow"]
fn reshard_to_a_full_target_leaves_no_open_slot() {
    let pair = Pair::new();
    pair.nodes.0[1].call(&["config", "set", "maxmemory", "1"]);
    let reason = "(OOM) during slot import\nThe keys do not fit into the maxmemory limit";
    pair.nodes.assert_fails(&pair.reshard(&pair.address, &[]), reason);
    pair.nodes.run_ok(&["check", &pair.address]);
    pair.wait_for_keys(0);

    // The failure of an earlier job for the same slots must not prevent the fallback.
    pair.nodes.0[1].call(&["config", "set", "maxmemory", "0"]);
    pair.nodes.0[0].call(&["acl", "setuser", "default", "-cluster|migrateslots"]);
    assert!(pair.run_ok(&pair.address, &[]).contains(FALLBACK));
    pair.wait_for_keys(2);
}

#[test]
#[ignore = "slow"]
fn ctrl_c_during_key_by_key_reshard_leaves_no_open_slot() {
    let pair = Pair::new();
    let ((started, has_started), (resume, may_resume)) = (mpsc::channel(), mpsc::channel::<()>());
    let address = start_proxy(&pair.address, move |requests| {
        if requests.contains("MIGRATING") {
            let _ = started.send(());
            let _ = may_resume.recv();
        }
        ProxyAction::Forward
    });
    let dir = TempDir::new();
    let (mut child, mut terminal) = pair.start_on_terminal(&dir, &address, &[KEY_BY_KEY, "--cluster-slots", "100"]);
    terminal.read_until("Moving slot 99 from");
    wait_until("the first slots to be open", || has_started.try_recv().is_ok());
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    terminal.read_until("Stopping after the current step");
    drop(resume);
    assert!(!terminal.read_until(STOPPED).contains("Moving slot 99 from"));
    assert!(!child.wait().unwrap().success());
    pair.nodes.wait_until_agreed();
    pair.wait_for_keys(8);
}
