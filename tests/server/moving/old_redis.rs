//! `redis-cli --migrate-from` with a source before Redis 6.0. No package has such a release, so a relay makes a
//! Redstart server look like one.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use crate::harness::{Client, Reply, Server, bulk, encode_request};
use crate::moving::compare_tool::run;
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

/// Starts a relay that runs `write` just before the cutover, and then adds `replicated` to the replication stream.
fn relay_with_late_write(source: &Server, write: &'static str, replicated: &[&str]) -> u16 {
    // The command takes the place of a part of a message, so that the offsets stay the same.
    let replicated = encode_request(replicated);
    let message = "x".repeat(100 + replicated.len());
    let old = encode_request(&["PUBLISH", "channel", &message]);
    let new = [replicated, encode_request(&["PUBLISH", "channel", &message[..100]])].concat();
    let mut client = source.client();
    start_relay(source.port, vec![(old, new)], FENCE, move |_| {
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
    assert!(matches!(target.client().call(&["TTL", "balance"]), Reply::Int(9000..=10000)));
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
