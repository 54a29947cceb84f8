//! `redis-cli --migrate-from` with a source before Redis 6.0. No package has such a release, so a relay makes a
//! Redstart server look like one.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use crate::fixtures::nodes::Cluster;
use crate::harness::running::RunningProcess;
use crate::harness::{Client, Reply, Server, binary, bulk, encode_request, wait_until};
use crate::moving::compare_tool::{redis_cli, run};
use crate::moving::follow::{cut_over, follow};
use crate::moving::migration_tool::{assert_says, migrate, start};

/// Parts of the requests with which the cutover stops the writes, and then changes the password.
const FENCE: &[u8] = b"\r\n1000000\r\n";
const LOCKOUT: &[u8] = b"requirepass";

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// Copies one direction of a connection in a thread. `edit` may change the bytes, and returns false to close it.
fn forward(from: &TcpStream, to: &TcpStream, edit: impl Fn(&mut [u8]) -> bool + Send + 'static) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if !edit(&mut buffer[..len]) || to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Starts a relay to `source` and returns its port. It applies `replacements` to the source's output. It calls `action`
/// for the first request that contains `trigger`, and closes that connection if the result is false.
fn start_relay(
    source: u16,
    mut replacements: Vec<(Vec<u8>, Vec<u8>)>,
    trigger: &'static [u8],
    action: impl FnOnce(&[u8]) -> bool + Send + 'static,
) -> u16 {
    replacements.push(("redstart_version".into(), "________________".into()));
    replacements.push(("redis_version:7".into(), "redis_version:3".into()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let action = Arc::new(Mutex::new(Some(action)));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.1", source)) else { return };
            let (action, replacements) = (action.clone(), replacements.clone());
            forward(&client, &server, move |request| {
                // The lock delays the requests of all other connections until the action has ended.
                let mut action = action.lock().unwrap();
                action.take_if(|_| find(request, trigger).is_some()).is_none_or(|action| action(request))
            });
            forward(&server, &client, move |output| {
                for (old, new) in &replacements {
                    if let Some(at) = find(output, old) {
                        output[at..at + old.len()].copy_from_slice(new);
                    }
                }
                true
            });
        }
    });
    port
}

/// Returns a message, and the replacement that adds `replicated` to the stream at `CARRIER channel MESSAGE`.
fn disguise(carrier: &str, replicated: &[&str]) -> (String, (Vec<u8>, Vec<u8>)) {
    // The command takes the place of a part of a message, so that the offsets stay the same.
    let replicated = encode_request(replicated);
    let message = "x".repeat(100 + replicated.len());
    let old = encode_request(&[carrier, "channel", &message]);
    let new = [replicated, encode_request(&[carrier, "channel", &message[..100]])].concat();
    (message, (old, new))
}

/// Starts a relay that runs `write` just before the cutover, and then adds `replicated` to the replication stream.
fn relay_with_late_write(source: &Server, write: &'static str, replicated: &[&str]) -> u16 {
    let (message, replacement) = disguise("PUBLISH", replicated);
    let mut client = source.client();
    start_relay(source.port, vec![replacement], FENCE, move |_| {
        run(&mut client, &format!("{write}; PUBLISH channel @"), &message);
        true
    })
}

#[test]
fn ttl_survives_an_incrbyfloat_that_is_replicated_as_set() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "SET balance 1 EX 10000; SET reset 1 EX 10000", "");
    let relay = relay_with_late_write(&source, "SET reset 0; INCRBYFLOAT balance 1.5", &["SET", "balance", "2.5"]);
    assert_says(&migrate(target.port, relay, &["--cutover"]), 0, "has another password");
    assert_eq!(target.client().call(&["GET", "balance"]), bulk("2.5"));
    assert_matches!(target.client().call(&["TTL", "balance"]), Reply::Int(9000..=10000));
    assert_eq!(target.client().call(&["TTL", "reset"]), Reply::Int(-1));
}

#[test]
fn script_that_gives_another_result_after_the_comparison_prevents_the_cutover() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "SET key 0", "");
    let relay = relay_with_late_write(&source, "SET key 1", &["EVAL", "redis.call('set', KEYS[1], 2)", "1", "key"]);
    assert_says(&migrate(target.port, relay, &["--cutover"]), 1, "The copy differs");
    assert_eq!(source.client().call(&["INCR", "key"]), Reply::Int(2));
}

#[test]
fn lockout_is_undone_after_a_lost_connection_and_rejected_clients_are_closed() {
    let (source, target) = (start(), start());
    let (port, mut other_writer) = (source.port, target.client());
    let (sender, rejected) = mpsc::channel();
    let relay = start_relay(port, Vec::new(), LOCKOUT, move |lockout| {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
        connection.write_all(&[lockout, b"QUIT\r\n"].concat()).unwrap();
        connection.read_to_end(&mut Vec::new()).unwrap();
        // This key prevents a second attempt.
        run(&mut other_writer, "SET other 1", "");
        let mut client = Client::connect(port);
        assert!(client.call(&["PING"]).text().starts_with("NOAUTH"));
        sender.send(client).unwrap();
        false
    });
    assert_says(&migrate(target.port, relay, &["--cutover"]), 1, "No cutover took place");
    assert_eq!(source.client().call(&["INCR", "key"]), Reply::Int(1));
    assert_eq!(rejected.recv().unwrap().try_call(&[&["PING"]]), None);
}

#[test]
fn wrong_ttl_is_corrected_by_the_comparison() {
    let (source, target) = (start(), start());
    let mut client = source.client();
    run(&mut client, "SET session 1 EX 10000", "");
    let (message, replacement) = disguise("PUBLISH", &["EXPIRE", "session", "20000"]);
    let relay = start_relay(source.port, vec![replacement], b"COUNT", move |_| {
        run(&mut client, "PUBLISH channel @", &message);
        true
    });
    assert_says(&migrate(target.port, relay, &[]), 0, "TTLs are copied again");
    assert_matches!(target.client().call(&["TTL", "session"]), Reply::Int(9000..=10000));
}

#[test]
fn ttl_that_arrives_after_a_stall_is_corrected_while_following() {
    let (source, target) =
        (Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nenable-debug-command yes\n"), start());
    let (message, replacement) = disguise("PUBLISH", &["EXPIRE", "session", "20000"]);
    let following = follow(target.port, start_relay(source.port, vec![replacement], FENCE, |_| true), &[]);
    run(&mut source.client(), "MULTI; SET session 1 EX 10000; PUBLISH channel @; DEBUG SLEEP 1; EXEC", &message);
    assert_says(&cut_over(following), 0, "TTLs are copied again");
    assert_matches!(target.client().call(&["TTL", "session"]), Reply::Int(9000..=10000));
}

#[test]
fn script_that_gives_another_result_is_found_while_following() {
    let (source, target) = (start(), start());
    let (message, replacement) = disguise("PUBLISH", &["EVAL", "redis.call('set', KEYS[1], 2)", "1", "key"]);
    let following = follow(target.port, start_relay(source.port, vec![replacement], FENCE, |_| true), &[]);
    let mut client = source.client();
    run(&mut client, "SET key 1; PUBLISH channel @", &message);
    assert_says(&following.wait_for_exit(), 1, "The copy differs");
    assert_eq!(client.call(&["INCR", "key"]), Reply::Int(2), "the client is still connected");
}

#[test]
#[ignore = "slow"]
fn script_without_keys_moves_after_the_printed_slot_migration() {
    let (source, target) = (Cluster::form(vec![binary()], 1), Cluster::form(vec![binary(); 2], 2));
    source[0].call_ok(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let (message, replacement) = disguise("SET", &["EVAL", "redis.call('incr', ARGV[1])", "0", "age"]);
    // A node that knows no other node shows no address, so all connections use the relay.
    let relay = start_relay(source[0].port, vec![replacement], FENCE, |_| true);
    run(&mut source[0].client(), "SET a 1; SET b 1", "");
    let following = follow(target[0].port, relay, &[]);
    run(&mut source[0].client(), "SET channel @", &message);
    let output = following.wait_for_exit();
    assert_says(&output, 1, "undeclared keys");
    let advice = output.out.lines().find_map(|line| line.strip_prefix("  redis-cli ")).unwrap();
    let words: Vec<&str> = advice.split(' ').collect();
    assert_says(&RunningProcess::new(&mut redis_cli(&words), b"").wait_for_exit(), 0, "OK");
    wait_until("the slots", || target.0.iter().all(|node| node.call(&["CLUSTER", "SLOTS"]).list().len() == 1));
    let _following = follow(target[0].port, relay, &[]);
    run(&mut source[0].client(), "SET channel @", &message);
    wait_until("the script", || target.0.iter().any(|node| node.call(&["GET", "age"]) == bulk("1")));
}

#[test]
fn default_user_logs_in_to_a_release_without_users() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "CONFIG SET requirepass secret", "");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (relay, port) = (listener.local_addr().unwrap().port(), source.port);
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut request = encode_request(&["AUTH", "default", "secret"]);
            client.read_exact(&mut request).unwrap();
            client.write_all(b"-ERR wrong number of arguments for 'auth' command\r\n").unwrap();
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            forward(&client, &server, |_| true);
            forward(&server, &client, |_| true);
        }
    });
    let source_uri = format!("redis://default:secret@127.0.0.1:{relay}");
    let mut command = redis_cli(&["-p", &target.port.to_string(), "--migrate-from", &source_uri]);
    assert_says(&RunningProcess::new(&mut command, b"").wait_for_exit(), 0, "Differences: 0.");
}
