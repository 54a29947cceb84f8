//! Network partition tests for Sentinel, on three simulated machines that each run a server and a sentinel.
//!
//! Checks which writes are lost when clients are partitioned together with their master. `sentinel.rs` covers failures
//! of single processes.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::fixtures::netns::{cut_link, restore_link, with_netns};
use crate::harness::{Client, Reply, Server, SetOnDrop, TempDir, binary, status, wait_until};

const MACHINES: [&str; 3] = ["10.9.0.1", "10.9.0.2", "10.9.0.3"];
const SERVER_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
/// Long enough that a busy machine causes no failover before the partition.
const DOWN_AFTER_MS: u64 = 3_000;

struct Machine {
    address: &'static str,
    /// The server and the sentinel, which are killed on drop.
    _processes: [Server; 2],
}

impl Machine {
    /// Starts a server and a sentinel. The server at `MACHINES[0]` is the master.
    #[track_caller]
    fn start(address: &'static str) -> Machine {
        let mut command = Command::new(binary());
        command.args([
            "--bind",
            address,
            "--bind-source-addr",
            address,
            "--save",
            "",
            "--repl-diskless-sync-delay",
            "0",
            "--protected-mode",
            "no",
        ]);
        if address != MACHINES[0] {
            command.args(["--replicaof", MACHINES[0], &SERVER_PORT.to_string()]);
        }
        let run = |dir, command: &mut Command, port| {
            let started = Server::on_port(dir, command, port);
            started.unwrap_or_else(|(_, ended)| panic!("{address} does not start: {}", ended.output))
        };
        let server = run(TempDir::new(), &mut command, SERVER_PORT);
        let dir = TempDir::new();
        let text = format!(
            "bind {address}\nbind-source-addr {address}\nsentinel monitor main {} {SERVER_PORT} 2\n\
             sentinel down-after-milliseconds main {DOWN_AFTER_MS}\nsentinel failover-timeout main 20000\n",
            MACHINES[0]
        );
        let mut command = Command::new(binary());
        command.args([&dir.write("sentinel.conf", &text), "--sentinel"]);
        Machine { address, _processes: [server, run(dir, &mut command, SENTINEL_PORT)] }
    }

    fn call(&self, port: u16, words: &[&str]) -> Reply {
        Client::connect_to(self.address, port).call(words)
    }

    /// Returns true if INFO replication contains `line`. Returns false if the connection is closed, as happens during a
    /// role change.
    fn info_has_line(&self, line: &str) -> bool {
        let reply = Client::connect_to(self.address, SERVER_PORT).try_call(&[&["INFO", "replication"]]);
        reply.is_some_and(|reply| reply.text().lines().any(|actual| actual == line))
    }

    /// Returns the master address that this machine's sentinel reports.
    fn reported_master(&self) -> String {
        self.call(SENTINEL_PORT, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]).list()[0].text()
    }
}

/// Starts the three machines and waits until discovery is complete and the sentinels have granted the master a write
/// lease.
fn three_machines() -> [Machine; 3] {
    let all = MACHINES.map(Machine::start);
    let set = |name, ms| {
        let is_set = |machine: &Machine| machine.call(SENTINEL_PORT, &["SENTINEL", "DEBUG", name, ms]) == status("OK");
        assert!(all.iter().all(is_set));
    };
    // Sentinels discover replicas through INFO.
    set("info-period", "500");
    // A sentinel that knows only one other is half of its group, which is enough to renew a lease.
    wait_until("the sentinels to know each other", || {
        all.iter().all(|machine| machine.call(SENTINEL_PORT, &["SENTINEL", "SENTINELS", "main"]).list().len() == 2)
    });
    wait_until("a lease", || all[0].info_has_line("sentinel_lease:held"));
    wait_until("a failover to be possible", || {
        let doctor = |machine: &Machine| machine.call(SENTINEL_PORT, &["SENTINEL", "DOCTOR", "main"]).text();
        all.iter().all(|machine| doctor(machine).starts_with("A failover of 'main' would succeed"))
    });
    set("info-period", "10000");
    all
}

/// An acknowledged write: its sequence number, send time and acknowledgement time.
type AckedWrite = (usize, Instant, Instant);

/// Spawns a thread that writes to the initial master until `stop` is set and returns the acknowledged writes. If
/// `replicas` is given, a write only counts once WAIT confirms that many replicas.
fn writer<'s>(
    scope: &'s Scope<'s, '_>,
    name: &'static str,
    replicas: Option<&'static str>,
    stop: &'s AtomicBool,
) -> ScopedJoinHandle<'s, Vec<AckedWrite>> {
    scope.spawn(move || {
        let (mut client, mut acked) = (Client::connect_to(MACHINES[0], SERVER_PORT), Vec::new());
        for number in 0.. {
            let sent = Instant::now();
            if stop.load(Ordering::Relaxed) {
                break;
            }
            match client.try_call(&[&["SET", &format!("{name}:{number}"), "v"]]) {
                Some(reply) if reply == status("OK") => {}
                Some(Reply::Error(text)) if text.starts_with("READONLY") => {
                    std::thread::sleep(Duration::from_millis(10));
                    continue;
                }
                // The master closed the connection. It does so when it becomes a replica, or to avoid acknowledging a
                // write that may be lost.
                None => {
                    client = Client::connect_to(MACHINES[0], SERVER_PORT);
                    continue;
                }
                other => panic!("{other:?}"),
            }
            let is_done = replicas.is_none_or(|count| {
                let reply = client.try_call(&[&["WAIT", count, "100"]]);
                matches!(reply, Some(Reply::Int(have)) if have >= count.parse().unwrap())
            });
            if is_done {
                acked.push((number, sent, Instant::now()));
            }
        }
        acked
    })
}

/// Asks the sentinels of `machines` for the master and writes to it, retrying until a write succeeds. Returns the
/// machine that accepted the write.
#[track_caller]
fn first_write(machines: &[Machine]) -> &Machine {
    let mut found = None;
    wait_until("a new master to accept writes", || {
        let reported = machines[0].reported_master();
        found =
            machines.iter().find(|machine| machine.address == reported && machines[1].reported_master() == reported);
        let write =
            |machine: &Machine| Client::connect_to(machine.address, SERVER_PORT).try_call(&[&["SET", "new", "v"]]);
        found.and_then(write) == Some(status("OK"))
    });
    found.expect("a machine accepted the write")
}

/// Returns how many of the acknowledged writes are missing on the new master.
fn count_missing<'t>(new: &Machine, name: &str, acked: impl Iterator<Item = &'t AckedWrite>) -> usize {
    let keys: Vec<String> = acked.map(|(number, ..)| format!("{name}:{number}")).collect();
    let has = |keys: &[String]| {
        let words: Vec<&str> = ["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        match new.call(SERVER_PORT, &words) {
            Reply::Int(count) => count as usize,
            other => panic!("{other:?}"),
        }
    };
    keys.len() - keys.chunks(1_000).map(has).sum::<usize>()
}

/// In contrast, Redis 7.0.15 accepts writes on both sides until the partition heals, and those on the old master are
/// lost.
#[test]
#[ignore = "slow"]
fn partitioned_master_stops_writes_before_new_master_accepts_them() {
    with_netns(&MACHINES, || {
        let (all, stop) = (three_machines(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let stop_guard = SetOnDrop(&stop);
            let (plain, safe) = (writer(scope, "plain", None, &stop), writer(scope, "safe", Some("1"), &stop));
            wait_until("writes", || all[2].call(SERVER_PORT, &["EXISTS", "plain:50", "safe:50"]) == Reply::Int(2));
            let before = Instant::now();
            MACHINES[1..].iter().for_each(|other| cut_link(MACHINES[0], other));
            let partitioned = Instant::now();
            let new = first_write(&all[1..]);
            let first = Instant::now();
            assert_eq!(
                all[0].reported_master(),
                MACHINES[0],
                "the sentinel in the minority partition does not fail over"
            );
            MACHINES[1..].iter().for_each(|other| restore_link(MACHINES[0], other));
            let healed = Instant::now();
            wait_until("the old master to follow", || all[0].info_has_line(&format!("master_host:{}", new.address)));
            let back = healed.elapsed();
            drop(stop_guard);
            let (plain, safe) = (plain.join().unwrap(), safe.join().unwrap());
            let last = plain.iter().chain(&safe).map(|(_, sent, _)| *sent).max().unwrap();
            assert!(last < first, "the old master accepted a write {:?} after the new master did", last - first);
            // The old master must stop accepting writes within `down-after-milliseconds`, because the write lease from
            // its sentinels is shorter than that.
            assert!(
                last < partitioned + Duration::from_millis(DOWN_AFTER_MS),
                "the old master accepted writes for {:?}",
                last - partitioned
            );
            let early = plain.iter().filter(|(.., answered)| *answered < before);
            assert_eq!(
                (count_missing(new, "plain", early), count_missing(new, "safe", safe.iter())),
                (0, 0),
                "writes are lost"
            );
            println!(
                "writable after {} ms; a replica again after {} ms; lost: {} of {} writes, and 0 of {} that a replica had",
                (first - before).as_millis(),
                back.as_millis(),
                count_missing(new, "plain", plain.iter()),
                plain.len(),
                safe.len()
            );
        });
    });
}
