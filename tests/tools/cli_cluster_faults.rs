//! Key-by-key slot migration while a node returns errors, disappears or hangs.
//!
//! No key may be lost at any step, and `fix` must be able to continue. A proxy between redis-cli and a node injects the
//! faults. `cli_cluster` tests migration without faults.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redstart_base::slots::Slot;

use crate::cli_cluster::{Nodes, wait_until};

pub const KEY_BY_KEY: &str = "--cluster-key-by-key";

/// What the proxy does with a batch of requests.
pub enum ProxyAction {
    Forward,
    /// Delays the requests until the next batch of requests is forwarded.
    Hold,
    /// Sends this reply for each request without forwarding it.
    Reply(&'static str),
    /// Closes the connection and stops listening, so that the node appears to be gone.
    Disconnect,
}

type Interceptor = Arc<Mutex<dyn FnMut(&str) -> ProxyAction + Send>>;

/// Starts a proxy for `node` and returns its address. `interceptor` decides the action for each batch of requests.
pub fn start_proxy(node: &str, interceptor: impl FnMut(&str) -> ProxyAction + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (node, interceptor): (String, Interceptor) = (node.to_owned(), Arc::new(Mutex::new(interceptor)));
    // The thread runs until the test process exits or the proxy disconnects.
    thread::spawn(move || {
        for client in listener.incoming() {
            if !proxy_connection(client.unwrap(), &node, &interceptor) {
                return;
            }
        }
    });
    address
}

/// Proxies one connection until it closes. Returns false if the proxy must stop listening.
fn proxy_connection(mut client: TcpStream, node: &str, interceptor: &Interceptor) -> bool {
    let mut server = TcpStream::connect(node).unwrap();
    let (mut replies, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
    thread::spawn(move || {
        // Either side may have closed the connection.
        let _ = std::io::copy(&mut replies, &mut back);
        let _ = back.shutdown(Shutdown::Both);
    });
    let mut buffer = vec![0; 1 << 20];
    let (mut is_alive, mut waiting) = (true, Vec::new());
    while is_alive {
        // redis-cli waits for the replies before it sends more, so each read holds complete requests.
        let Ok(len @ 1..) = client.read(&mut buffer) else { break };
        let requests = String::from_utf8_lossy(&buffer[..len]);
        let action = (interceptor.lock().unwrap())(&requests);
        let done = match action {
            ProxyAction::Forward => {
                waiting.extend_from_slice(&buffer[..len]);
                server.write_all(&std::mem::take(&mut waiting))
            }
            ProxyAction::Hold => {
                waiting.extend_from_slice(&buffer[..len]);
                Ok(())
            }
            ProxyAction::Reply(reply) => {
                client.write_all(reply.repeat(1 + requests.matches("\r\n*").count()).as_bytes())
            }
            ProxyAction::Disconnect => {
                is_alive = false;
                Ok(())
            }
        };
        if done.is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Both);
    let _ = client.shutdown(Shutdown::Both);
    is_alive
}

/// Creates one key in each of the first `slots` slots and returns the key names.
pub fn fill(nodes: &Nodes, slots: usize) -> Vec<String> {
    let of_slot = |slot| {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| Slot::of(key.as_bytes()).index() == slot).unwrap()
    };
    let keys: Vec<String> = (0..slots).map(of_slot).collect();
    keys.iter().for_each(|key| assert_eq!(nodes.call(&["set", key, "value"]), "OK"));
    keys
}

/// Returns the arguments of a reshard that moves the first slot of `from`.
fn reshard<'a>(first: &'a str, from: &'a str, to: &'a str) -> [&'a str; 10] {
    ["reshard", first, "--cluster-from", from, "--cluster-to", to, "--cluster-slots", "1", "--cluster-yes", KEY_BY_KEY]
}

#[test]
fn reshard_keeps_slot_if_final_key_check_fails() {
    let nodes = Nodes::redstart(3, 3);
    fill(&nodes, 1);
    let mut key_queries = 0;
    // The proxy answers the first GETKEYSINSLOT with no keys, so the key is still on the source when redis-cli checks
    // again.
    let address = start_proxy(&nodes.0[0].address(), move |requests| {
        key_queries += usize::from(requests.contains("GETKEYSINSLOT"));
        match key_queries {
            _ if !requests.contains("GETKEYSINSLOT") => ProxyAction::Forward,
            1 => ProxyAction::Reply("*0\r\n"),
            _ => ProxyAction::Reply("-ERR not now\r\n"),
        }
    });
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    nodes.assert_fails(&reshard(&address, &from, &to), "ERR not now");
    assert_eq!(nodes.keys(), 1);
    nodes.run_ok(&["fix", &nodes.0[0].address()]);
    assert_eq!((nodes.0[1].call(&["dbsize"]), nodes.keys()), ("1".to_owned(), 1));
}

#[test]
fn reshard_waits_for_the_replica_of_the_target_before_each_step() {
    let nodes = Nodes::redstart(4, 3);
    let (source, target, replica) = (&nodes.0[0], &nodes.0[1], &nodes.0[3]);
    let (from, to) = (source.id(), target.id());
    nodes.run_ok(&["add-node", &replica.address(), &source.address(), "--cluster-slave", "--cluster-master-id", &to]);
    wait_until("the sync", || replica.call(&["info", "replication"]).contains("master_link_status:up"));
    fill(&nodes, 1);
    // The replica reports a lag twice at each step.
    let queries = Arc::new(Mutex::new(0));
    let address = start_proxy(&replica.address(), {
        let queries = Arc::clone(&queries);
        move |requests| {
            if !requests.contains("replication") {
                return ProxyAction::Forward;
            }
            let mut queries = queries.lock().unwrap();
            *queries += 1;
            if *queries % 3 == 0 {
                ProxyAction::Forward
            } else {
                ProxyAction::Reply("$23\r\nmaster_link_status:down\r\n")
            }
        }
    });
    nodes.run_ok(&reshard(&address, &from, &to));
    assert!(*queries.lock().unwrap() >= 9);
    assert_eq!(replica.call(&["dbsize"]), "1");
}

#[test]
fn reshard_does_not_wait_for_the_gossip_of_an_old_redis() {
    let nodes = Nodes::redstart(4, 3);
    let (source, target, replica) = (&nodes.0[0], &nodes.0[1], &nodes.0[3]);
    let (from, to) = (source.id(), target.id());
    nodes.run_ok(&["add-node", &replica.address(), &source.address(), "--cluster-slave", "--cluster-master-id", &to]);
    wait_until("the sync", || replica.call(&["info", "replication"]).contains("master_link_status:up"));
    nodes.wait_until_agreed();
    let address = start_proxy(&target.address(), |requests| match requests.contains("replication") {
        true => ProxyAction::Reply("$20\r\nmaster_repl_offset:0\r\n"),
        false => ProxyAction::Forward,
    });
    nodes.0.iter().for_each(|node| assert_eq!(node.call(&["config", "resetstat"]), "OK"));
    nodes.run_ok(&reshard(&address, &from, &to));
    let queries = |at: usize| -> u32 {
        let stats = nodes.0[at].call(&["info", "commandstats"]);
        stats.split_once("cluster|nodes:calls=").unwrap().1.split(',').next().unwrap().parse().unwrap()
    };
    assert!(queries(3) <= queries(2), "the replica was asked more often than an uninvolved master");
}

#[test]
fn reshard_unblocks_node_that_stalls_pipelined_requests() {
    let nodes = Nodes::redstart(3, 3);
    // The proxy imitates Valkey 9.1: while CLUSTER SETSLOT waits for replicas, pipelined requests stall until more
    // input arrives.
    let address = start_proxy(&nodes.0[0].address(), |requests| match requests.matches("SETSLOT").count() {
        0 | 1 => ProxyAction::Forward,
        _ => ProxyAction::Hold,
    });
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    nodes.run_ok(&[&reshard(&address, &from, &to)[..], &["--cluster-slots", "9"]].concat());
    nodes.wait_until_agreed();
}

#[test]
#[ignore = "slow"]
fn reshard_failure_at_any_step_loses_no_key_and_is_fixable() {
    const SLOTS: usize = 16;
    let nodes = Nodes::redstart(3, 3);
    fill(&nodes, SLOTS);
    let (ids, plain) = ([0, 1].map(|at| nodes.0[at].id()), nodes.0[2].address());
    let mut rounds = 0;
    // Inject faults at the source first, then at the target.
    for (faulty, fails) in [(0, true), (0, false), (1, true), (1, false)] {
        for step in 0.. {
            let seen = Arc::new(Mutex::new(0));
            let count = seen.clone();
            let address = start_proxy(&nodes.0[faulty].address(), move |requests| {
                let mut count = count.lock().unwrap();
                // Count only the requests of the migration. Earlier requests belong to the initial cluster check,
                // during which nothing moves.
                *count += usize::from(["SLOT", "MIGRATE\r\n"].iter().any(|word| requests.contains(word)));
                match *count == step + 1 {
                    false => ProxyAction::Forward,
                    true if fails => ProxyAction::Reply("-ERR not now\r\n"),
                    true => ProxyAction::Disconnect,
                }
            });
            let result = nodes.run(&reshard(&address, &ids[0], &ids[1]), "");
            if *seen.lock().unwrap() <= step {
                assert_eq!(result.code, Some(0), "{result:?}");
                break;
            }
            nodes.run_ok(&["fix", &plain]);
            assert_eq!(nodes.keys(), SLOTS, "node {faulty}, step {step}, fails: {fails}: {result:?}");
            nodes.wait_until_agreed();
            rounds += 1;
        }
    }
    assert!(rounds >= 14, "only {rounds} steps were tested");
}

#[test]
#[ignore = "slow"]
fn reshard_aborts_when_hung_source_is_failed_over() {
    let nodes = Nodes::redstart(4, 3);
    let keys = fill(&nodes, 2);
    let (source, first) = (&nodes.0[0], nodes.0[1].address());
    let (from, to) = (source.id(), nodes.0[1].id());
    nodes.run_ok(&["add-node", &nodes.0[3].address(), &first, "--cluster-slave", "--cluster-master-id", &from]);
    nodes.run_ok(&["call", &first, "config", "set", "cluster-node-timeout", "1500"]);
    wait_until("the replica to have the keys", || nodes.0[3].call(&["dbsize"]) == "2");
    let process = Pid::from_raw(source.process.as_ref().unwrap().id() as i32);
    let mut moves = 0;
    let address = start_proxy(&source.address(), move |requests| {
        moves += usize::from(requests.contains("MIGRATE\r\n"));
        // Suspend the node at the second MIGRATE, when the keys of the first slot have been migrated.
        if moves == 2 {
            kill(process, Signal::SIGSTOP).unwrap();
        }
        ProxyAction::Forward
    });
    let two = [&reshard(&address, &from, &to)[..], &["--cluster-slots", "2", "--cluster-timeout", "500"]].concat();
    let result = nodes.run(&two, "");
    kill(process, Signal::SIGCONT).unwrap();
    assert!(result.code == Some(1) && result.out.contains("is unresponsive and has been failed over"), "{result:?}");
    // The target must not own the slot: the source's promoted replica may have accepted new keys in it and would drop
    // them.
    let known = nodes.0[1].call(&["cluster", "nodes"]);
    let target = known.lines().find(|line| line.contains("myself")).unwrap();
    assert!(!target.split(' ').skip(8).any(|word| word == "0"), "{known}");
    wait_until("the source to become a replica", || source.call(&["role"]).starts_with("slave"));
    nodes.wait_until_ok(4);
    nodes.run_ok(&["fix", &first]);
    nodes.wait_until_agreed();
    keys.iter().for_each(|key| assert_eq!(nodes.call(&["get", key]), "value"));
}
