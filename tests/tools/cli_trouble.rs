//! Slots that move while a node refuses, is gone or hangs: no key may be lost, whatever the step, and `fix` goes on.
//!
//! *Duty:* [`NoOpenUnit`], which stands between redis-cli and a node and answers in its place where a test says so. *Does not
//! know:* how slots move when all is well; `cli_cluster` has that.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redstart::cluster::slots::Slot;

use crate::cli_cluster::{Nodes, wait_until};

/// What becomes of requests that have come.
enum Fate {
    Pass,
    /// The node hears of them when more comes.
    Wait,
    /// Each gets this reply, and the node never hears of them.
    Answer(&'static str),
    /// The node is gone, as far as redis-cli can tell.
    Vanish,
}

type Judge = Arc<Mutex<dyn FnMut(&str) -> Fate + Send>>;

/// Where redis-cli finds a node that is judged.
fn between(node: &str, judge: impl FnMut(&str) -> Fate + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let place = listener.local_addr().unwrap().to_string();
    let (node, judge): (String, Judge) = (node.to_owned(), Arc::new(Mutex::new(judge)));
    // It ends with the test, or with the node.
    thread::spawn(move || {
        for client in listener.incoming() {
            if !carry(client.unwrap(), &node, &judge) {
                return;
            }
        }
    });
    place
}

/// Serves one connection to its end; `false`: there shall be no other.
fn carry(mut client: TcpStream, node: &str, judge: &Judge) -> bool {
    let mut server = TcpStream::connect(node).unwrap();
    let (mut replies, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
    thread::spawn(move || {
        // Either side may have gone.
        let _ = std::io::copy(&mut replies, &mut back);
        let _ = back.shutdown(Shutdown::Both);
    });
    let mut buffer = vec![0; 1 << 20];
    let (mut is_there, mut waiting) = (true, Vec::new());
    while is_there {
        // redis-cli asks nothing more before it has the replies, so what comes is whole.
        let Ok(len @ 1..) = client.read(&mut buffer) else { break };
        let requests = String::from_utf8_lossy(&buffer[..len]);
        let fate = (judge.lock().unwrap())(&requests);
        let done = match fate {
            Fate::Pass => {
                waiting.extend_from_slice(&buffer[..len]);
                server.write_all(&std::mem::take(&mut waiting))
            }
            Fate::Wait => {
                waiting.extend_from_slice(&buffer[..len]);
                Ok(())
            }
            Fate::Answer(reply) => client.write_all(reply.repeat(1 + requests.matches("\r\n*").count()).as_bytes()),
            Fate::Vanish => {
                is_there = false;
                Ok(())
            }
        };
        if done.is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Both);
    let _ = client.shutdown(Shutdown::Both);
    is_there
}

/// Puts a key into each of the first slots; returns their names.
fn fill(nodes: &Nodes, slots: usize) -> Vec<String> {
    let of_slot = |slot| {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| Slot::of(key.as_bytes()).index() == slot).unwrap()
    };
    let keys: Vec<String> = (0..slots).map(of_slot).collect();
    keys.iter().for_each(|key| assert_eq!(nodes.ask(&["set", key, "value"]), "OK"));
    keys
}

/// Moves the first slot of a node.
fn reshard<'a>(first: &'a str, from: &'a str, to: &'a str) -> [&'a str; 9] {
    ["reshard", first, "--cluster-from", from, "--cluster-to", to, "--cluster-slots", "1", "--cluster-yes"]
}

#[test]
fn a_slot_is_not_taken_from_a_source_that_refuses_the_last_look() {
    let nodes = Nodes::ours(3, 3);
    fill(&nodes, 1);
    let mut looks = 0;
    // The first look finds nothing, so the key is still there at the last one.
    let place = between(&nodes.0[0].place(), move |requests| {
        looks += usize::from(requests.contains("GETKEYSINSLOT"));
        match looks {
            _ if !requests.contains("GETKEYSINSLOT") => Fate::Pass,
            1 => Fate::Answer("*0\r\n"),
            _ => Fate::Answer("-ERR not now\r\n"),
        }
    });
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    nodes.refuses(&reshard(&place, &from, &to), "ERR not now");
    assert_eq!(nodes.keys(), 1);
    nodes.well(&["fix", &nodes.0[0].place()]);
    assert_eq!((nodes.0[1].says(&["dbsize"]), nodes.keys()), ("1".to_owned(), 1));
}

#[test]
fn a_node_that_forgets_requests_until_more_comes_is_urged() {
    let nodes = Nodes::ours(3, 3);
    // As Valkey 9.1 does it while it waits for its replicas.
    let place = between(&nodes.0[0].place(), |requests| match requests.matches("SETSLOT").count() {
        0 | 1 => Fate::Pass,
        _ => Fate::Wait,
    });
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    nodes.well(&[&reshard(&place, &from, &to)[..], &["--cluster-slots", "9"]].concat());
    nodes.until_agreed();
}

/// Two nodes that answer as those of Valkey 9, which this machine need not have.
#[test]
fn servers_that_send_whole_slots_are_asked_to() {
    let nodes = Nodes::ours(3, 3);
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    let atomic = "--cluster-use-atomic-slot-migration";
    // Ours do not: the keys go as ever.
    let said = nodes.well(&[&reshard(&nodes.0[0].place(), &from, &to)[..], &[atomic]].concat());
    assert!(said.contains("does not know atomic slot migration"), "{said}");
    nodes.until_agreed();

    let reply = |text: String| -> &'static str { format!("${}\r\n{text}\r\n", text.len()).leak() };
    let job = |state: &str| -> &'static str {
        let words = ["name", "a job", "state", state, "message", "as told"];
        let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*1\r\n*6\r\n{words}").leak()
    };
    for (last, is_good) in [("success", true), ("failed", false)] {
        let target = between(&nodes.0[1].place(), |requests| match requests.contains("GETSLOTMIGRATIONS") {
            true => Fate::Answer("*0\r\n"),
            false => Fate::Pass,
        });
        let known = reply(nodes.0[0].says(&["cluster", "nodes"]).replace(&nodes.0[1].place(), &target) + "\n");
        let (mut states, order) =
            (Vec::new(), format!("SLOTSRANGE\r\n$1\r\n1\r\n$1\r\n9\r\n$4\r\nNODE\r\n$40\r\n{to}"));
        let states_after = [job(last), job("snapshotting")];
        let source = between(&nodes.0[0].place(), move |requests| {
            if requests.contains("\r\nNODES\r\n") {
                return Fate::Answer(known);
            }
            if requests.contains("MIGRATESLOTS") {
                states = states_after.to_vec();
                return Fate::Answer(if requests.contains(&order) { "+OK\r\n" } else { "-ERR other slots\r\n" });
            }
            match requests.contains("GETSLOTMIGRATIONS") {
                true => Fate::Answer(states.pop().unwrap_or("*0\r\n")),
                false => Fate::Pass,
            }
        });
        let order = [&reshard(&source, &from, &to)[..], &["--cluster-slots", "9", atomic]].concat();
        if is_good {
            assert!(nodes.well(&order).contains("Moving slots 1-9 from"));
        } else {
            nodes.refuses(&order, "Atomic slot migration failed: failed (as told)");
        }
    }
}

#[test]
fn whatever_fails_at_whichever_step_costs_no_key_and_can_be_mended() {
    const SLOTS: usize = 16;
    let nodes = Nodes::ours(3, 3);
    fill(&nodes, SLOTS);
    let (ids, plain) = ([0, 1].map(|at| nodes.0[at].id()), nodes.0[2].place());
    let mut rounds = 0;
    // Who gives is judged, then who takes.
    for (judged, fails) in [(0, true), (0, false), (1, true), (1, false)] {
        for step in 0.. {
            let seen = Arc::new(Mutex::new(0));
            let count = seen.clone();
            let place = between(&nodes.0[judged].place(), move |requests| {
                let mut count = count.lock().unwrap();
                // What comes before is the examination, after which nothing moves.
                *count += usize::from(["SLOT", "MIGRATE\r\n"].iter().any(|word| requests.contains(word)));
                match *count == step + 1 {
                    false => Fate::Pass,
                    true if fails => Fate::Answer("-ERR not now\r\n"),
                    true => Fate::Vanish,
                }
            });
            let said = nodes.run(&reshard(&place, &ids[0], &ids[1]), "");
            if *seen.lock().unwrap() <= step {
                assert_eq!(said.code, Some(0), "{said:?}");
                break;
            }
            nodes.well(&["fix", &plain]);
            assert_eq!(nodes.keys(), SLOTS, "node {judged}, step {step}, fails: {fails}: {said:?}");
            nodes.until_agreed();
            rounds += 1;
        }
    }
    assert!(rounds >= 14, "{rounds} steps are not all");
}

#[test]
fn a_source_that_hangs_and_is_replaced_is_not_waited_for() {
    let nodes = Nodes::ours(4, 3);
    let keys = fill(&nodes, 2);
    let (source, first) = (&nodes.0[0], nodes.0[1].place());
    let (from, to) = (source.id(), nodes.0[1].id());
    nodes.well(&["add-node", &nodes.0[3].place(), &first, "--cluster-slave", "--cluster-master-id", &from]);
    nodes.well(&["call", &first, "config", "set", "cluster-node-timeout", "1500"]);
    wait_until("the replica to have the keys", || nodes.0[3].says(&["dbsize"]) == "2");
    let process = Pid::from_raw(source.process.as_ref().unwrap().id() as i32);
    let mut moves = 0;
    let place = between(&source.place(), move |requests| {
        moves += usize::from(requests.contains("MIGRATE\r\n"));
        // The keys of the first slot have come by then.
        if moves == 2 {
            kill(process, Signal::SIGSTOP).unwrap();
        }
        Fate::Pass
    });
    let two = [&reshard(&place, &from, &to)[..], &["--cluster-slots", "2", "--cluster-timeout", "500"]].concat();
    let said = nodes.run(&two, "");
    kill(process, Signal::SIGCONT).unwrap();
    assert!(said.code == Some(1) && said.out.contains("does not answer, and has been replaced"), "{said:?}");
    // The replica may have taken new keys of that slot, and would drop them.
    let known = nodes.0[1].says(&["cluster", "nodes"]);
    let target = known.lines().find(|line| line.contains("myself")).unwrap();
    assert!(!target.split(' ').skip(8).any(|word| word == "0"), "{known}");
    wait_until("the source to follow", || source.says(&["role"]).starts_with("slave"));
    nodes.until_well(4);
    nodes.well(&["fix", &first]);
    nodes.until_agreed();
    keys.iter().for_each(|key| assert_eq!(nodes.ask(&["get", key]), "value"));
}
