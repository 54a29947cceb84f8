//! Three machines, each with a server and a sentinel, and wires between them that are cut.
//!
//! *Duty:* what clients lose who are cut off together with their master. *Does not know:* why a sentinel decides.
//! `sentinel` has the failures of single processes.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::harness::{Client, Folder, Reply, Server, binary, status, wait_until};
use crate::machines::{cut, mend, with_machines};

const MACHINES: [&str; 3] = ["10.9.0.1", "10.9.0.2", "10.9.0.3"];
const SERVER: u16 = 6379;
const SENTINEL: u16 = 26379;

struct Machine {
    address: &'static str,
    /// They end with it.
    _processes: [Server; 2],
}

impl Machine {
    /// The first one has the master.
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
            command.args(["--replicaof", MACHINES[0], &SERVER.to_string()]);
        }
        let run = |folder, command: &mut Command, port| {
            let started = Server::on_port(folder, command, port);
            started.unwrap_or_else(|(_, ended)| panic!("{address} does not start: {}", ended.output))
        };
        let server = run(Folder::new(), &mut command, SERVER);
        let folder = Folder::new();
        let text = format!(
            "bind {address}\nbind-source-addr {address}\nsentinel monitor main {} {SERVER} 2\n\
             sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 20000\n\
             sentinel lease main yes\n",
            MACHINES[0]
        );
        let mut command = Command::new(binary());
        command.args([&folder.write("sentinel.conf", &text), "--sentinel"]);
        Machine { address, _processes: [server, run(folder, &mut command, SENTINEL)] }
    }

    fn ask(&self, port: u16, words: &[&str]) -> Reply {
        Client::connect_to(self.address, port).ask(words)
    }

    /// Whether INFO replication has this line. Clients are cut while the role changes.
    fn says(&self, line: &str) -> bool {
        let reply = Client::connect_to(self.address, SERVER).try_ask(&[&["INFO", "replication"]]);
        reply.is_some_and(|reply| reply.text().lines().any(|said| said == line))
    }

    /// Where its sentinel sends clients.
    fn told(&self) -> String {
        self.ask(SENTINEL, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]).list()[0].text()
    }
}

/// All know each other, and the master has its lease.
fn three_machines() -> [Machine; 3] {
    let all = MACHINES.map(Machine::start);
    let set = |name, ms| {
        let is_set = |machine: &Machine| machine.ask(SENTINEL, &["SENTINEL", "DEBUG", name, ms]) == status("OK");
        assert!(all.iter().all(is_set));
    };
    // Sentinels discover replicas through INFO.
    set("info-period", "500");
    wait_until("a lease", || all[0].says("sentinel_lease:held"));
    wait_until("a failover to be possible", || {
        let doctor = |machine: &Machine| machine.ask(SENTINEL, &["SENTINEL", "DOCTOR", "main"]).text();
        all.iter().all(|machine| doctor(machine).starts_with("A failover of 'main' would succeed"))
    });
    set("info-period", "10000");
    all
}

/// A change that a client was told of: its number, and when it was sent and answered.
type Told = (usize, Instant, Instant);

/// Writes where it is as long as it is answered. `replicas`: so many must have a change before it counts as done.
fn writer<'s>(
    scope: &'s Scope<'s, '_>,
    name: &'static str,
    replicas: Option<&'static str>,
    ends: &'s AtomicBool,
) -> ScopedJoinHandle<'s, Vec<Told>> {
    scope.spawn(move || {
        let (mut client, mut told) = (Client::connect_to(MACHINES[0], SERVER), Vec::new());
        for number in 0.. {
            let sent = Instant::now();
            if ends.load(Ordering::Relaxed) {
                break;
            }
            match client.try_ask(&[&["SET", &format!("{name}:{number}"), "v"]]) {
                Some(reply) if reply == status("OK") => {}
                Some(Reply::Error(text)) if text.starts_with("READONLY") => {
                    std::thread::sleep(Duration::from_millis(10));
                    continue;
                }
                // Its connection is ended when its master becomes a replica, or would tell of what may be lost.
                None => {
                    client = Client::connect_to(MACHINES[0], SERVER);
                    continue;
                }
                other => panic!("{other:?}"),
            }
            let is_done = replicas.is_none_or(|count| {
                let reply = client.try_ask(&[&["WAIT", count, "100"]]);
                matches!(reply, Some(Reply::Int(have)) if have >= count.parse().unwrap())
            });
            if is_done {
                told.push((number, sent, Instant::now()));
            }
        }
        told
    })
}

/// Ends the writers, also when the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes where the sentinels of these machines send clients, until that succeeds. Who it was.
#[track_caller]
fn first_write(machines: &[Machine]) -> &Machine {
    let mut found = None;
    wait_until("another master to take writes", || {
        let told = machines[0].told();
        found = machines.iter().find(|machine| machine.address == told && machines[1].told() == told);
        let write = |machine: &Machine| Client::connect_to(machine.address, SERVER).try_ask(&[&["SET", "new", "v"]]);
        found.and_then(write) == Some(status("OK"))
    });
    found.expect("somebody took it")
}

/// How many of these the new master lacks.
fn lacks<'t>(new: &Machine, name: &str, told: impl Iterator<Item = &'t Told>) -> usize {
    let keys: Vec<String> = told.map(|(number, ..)| format!("{name}:{number}")).collect();
    let has = |keys: &[String]| {
        let words: Vec<&str> = ["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        match new.ask(SERVER, &words) {
            Reply::Int(count) => count as usize,
            other => panic!("{other:?}"),
        }
    };
    keys.len() - keys.chunks(1_000).map(has).sum::<usize>()
}

/// 7.0.15 takes writes on both sides until the wires are mended, and those of the old master are lost.
#[test]
fn a_master_that_is_cut_off_with_its_clients_stops_before_another_begins() {
    with_machines(&MACHINES, || {
        let (all, ends) = (three_machines(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let end = End(&ends);
            let (plain, safe) = (writer(scope, "plain", None, &ends), writer(scope, "safe", Some("1"), &ends));
            wait_until("writes", || all[2].ask(SERVER, &["EXISTS", "plain:50", "safe:50"]) == Reply::Int(2));
            let before = Instant::now();
            MACHINES[1..].iter().for_each(|other| cut(MACHINES[0], other));
            let apart = Instant::now();
            let new = first_write(&all[1..]);
            let first = Instant::now();
            assert_eq!(all[0].told(), MACHINES[0], "the sentinel on the side of the few decides nothing");
            MACHINES[1..].iter().for_each(|other| mend(MACHINES[0], other));
            let mended = Instant::now();
            wait_until("the old master to follow", || all[0].says(&format!("master_host:{}", new.address)));
            let back = mended.elapsed();
            drop(end);
            let (plain, safe) = (plain.join().unwrap(), safe.join().unwrap());
            let last = plain.iter().chain(&safe).map(|(_, sent, _)| *sent).max().unwrap();
            assert!(last < first, "the old master took a write {:?} after the new one", last - first);
            // Its lease lasts for less than the silence that makes it count as down.
            assert!(last < apart + Duration::from_secs(1), "it took writes for {:?}", last - apart);
            let early = plain.iter().filter(|(.., answered)| *answered < before);
            assert_eq!((lacks(new, "plain", early), lacks(new, "safe", safe.iter())), (0, 0), "writes are lost");
            println!(
                "writable after {} ms; a replica again after {} ms; lost: {} of {} writes, and 0 of {} that a replica had",
                (first - before).as_millis(),
                back.as_millis(),
                lacks(new, "plain", plain.iter()),
                plain.len(),
                safe.len()
            );
        });
    });
}
