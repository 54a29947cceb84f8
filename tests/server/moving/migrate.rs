//! MIGRATE between two servers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use nix::sys::signal::Signal;

use crate::harness::{Reply, Server, error, free_port, status, wait_until};

fn read_length(stream: &mut impl BufRead) -> usize {
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    line[1..].trim().parse().unwrap()
}

/// Reads one request and returns its arguments.
fn read_request(stream: &mut impl BufRead) -> Vec<Vec<u8>> {
    let count = read_length(stream);
    let word = |_| {
        let mut bytes = vec![0; read_length(stream) + 2];
        stream.read_exact(&mut bytes).unwrap();
        bytes.truncate(bytes.len() - 2);
        bytes
    };
    (0..count).map(word).collect()
}

/// The test mocks a Valkey server, which accepts hash field TTLs only in its own payload version.
#[test]
fn migrate_retries_hash_field_ttls_in_the_valkey_format() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SET", "plain", "1"]);
    for key in ["h", "taken"] {
        client.call(&["HSET", key, "field", "value"]);
        client.call(&["HEXPIRE", key, "1000", "FIELDS", "1", "field"]);
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let valkey = thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut received = Vec::new();
        for _ in 0..6 {
            let words = read_request(&mut stream);
            let version = words.get(3).map_or(0, |payload| payload[payload.len() - 10]);
            let answer = match (&words[1][..], version) {
                (_, 12) => "-ERR DUMP payload version or checksum are wrong\r\n",
                (b"taken", _) => "-BUSYKEY Target key name already exists.\r\n",
                _ => "+OK\r\n",
            };
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
            received.push((String::from_utf8(words[1].clone()).unwrap(), version));
        }
        received
    });
    let moved = client.call(&["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS", "h", "plain", "taken"]);
    assert_eq!(moved, error("ERR Target instance replied with error: BUSYKEY Target key name already exists."));
    let received = valkey.join().unwrap();
    let received: Vec<(&str, u8)> = received.iter().map(|(key, version)| (&**key, *version)).collect();
    assert_eq!(received, [("0", 0), ("h", 12), ("plain", 10), ("taken", 12), ("h", 80), ("taken", 80)]);
    assert_eq!(client.call(&["EXISTS", "h", "plain", "taken"]), Reply::Int(1));
}

#[test]
fn migrate_moves_keys_with_ttls_and_caches_the_connection() {
    let (from, to) = (Server::start(), Server::start());
    let (mut source, mut target) = (from.client(), to.client());
    let port = to.port.to_string();
    source.call(&["SET", "a", "1"]);
    source.call(&["SET", "b", "text", "EX", "100"]);
    source.call(&["RPUSH", "l", "x", "y"]);
    let migrate = ["MIGRATE", "127.0.0.1", &port, "", "9", "5000", "KEYS", "a", "nosuch", "b", "l"];
    assert_eq!(source.call(&migrate), status("OK"));
    assert_eq!(source.call(&["DBSIZE"]), Reply::Int(0));
    assert_eq!(source.info("migrate_cached_sockets"), "1");
    target.call(&["SELECT", "9"]);
    assert_eq!(target.call(&["GET", "a"]).text(), "1");
    assert_eq!(target.call(&["LLEN", "l"]), Reply::Int(2));
    let Reply::Int(ttl) = target.call(&["TTL", "b"]) else { panic!("no TTL") };
    assert!((95..=100).contains(&ttl), "{ttl}");
    assert_eq!(source.call(&migrate), status("NOKEY"));
    source.call(&["SET", "c", "3"]);
    assert_eq!(source.call(&["MIGRATE", "127.0.0.1", &port, "c", "9", "5000", "COPY"]), status("OK"));
    assert_eq!(source.call(&["GET", "c"]).text(), "3");
    assert_eq!(target.call(&["GET", "c"]).text(), "3");
}

#[test]
fn migrate_deletes_only_keys_that_the_target_accepted() {
    let (from, to) = (Server::with_config("save \"\"\nnotify-keyspace-events Eg\n"), Server::start());
    let (mut source, mut target, mut listener) = (from.client(), to.client(), from.client());
    let port = to.port.to_string();
    listener.call(&["SUBSCRIBE", "__keyevent@0__:del"]);
    source.call(&["MSET", "a", "1", "b", "2", "c", "3"]);
    target.call(&["SET", "b", "mine"]);
    let migrate = ["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS", "a", "b", "c"];
    let busy = error("ERR Target instance replied with error: BUSYKEY Target key name already exists.");
    assert_eq!(source.call(&migrate), busy);
    assert_eq!(source.call(&["EXISTS", "a", "b", "c"]), Reply::Int(1));
    assert_eq!(target.call(&["MGET", "a", "b", "c"]).list()[1].text(), "mine");
    assert_eq!(listener.reply().list()[2].text(), "a");
    assert_eq!(listener.reply().list()[2].text(), "c");
    let replace = ["MIGRATE", "127.0.0.1", &port, "b", "0", "5000", "REPLACE"];
    assert_eq!(source.call(&replace), status("OK"));
    assert_eq!(target.call(&["GET", "b"]).text(), "2");
}

#[test]
fn migrate_auth_moves_keys_only_with_the_right_password() {
    let (from, to) = (Server::start(), Server::with_config("save \"\"\nrequirepass right\n"));
    let mut source = from.client();
    let port = to.port.to_string();
    let migrate = |source: &mut crate::harness::Client, more: &[&str]| {
        source.call(&["SET", "k", "v"]);
        let request = [&["MIGRATE", "127.0.0.1", &port, "k", "0", "5000"], more].concat();
        (source.call(&request).text(), source.call(&["EXISTS", "k"]) == Reply::Int(0))
    };
    let start = "ERR Target instance replied with error: ";
    let refused = |(text, gone): (String, bool), why: &str| text.starts_with(&format!("{start}{why}")) && !gone;
    assert!(refused(migrate(&mut source, &[]), "NOAUTH"));
    assert!(refused(migrate(&mut source, &["AUTH", "wrong"]), "WRONGPASS"));
    assert_eq!(migrate(&mut source, &["AUTH", "right"]), ("OK".to_owned(), true));
    assert_eq!(migrate(&mut source, &["REPLACE", "AUTH2", "default", "right"]), ("OK".to_owned(), true));
    assert_eq!(migrate(&mut source, &["AUTH"]).0, "ERR syntax error");
    assert_eq!(migrate(&mut source, &["AUTH2", "default"]).0, "ERR syntax error");
}

#[test]
fn migrate_reports_io_errors_and_reconnects_a_closed_connection() {
    let (from, to) = (Server::start(), Server::start());
    let mut source = from.client();
    let port = to.port.to_string();
    source.call(&["SET", "k", "v"]);
    let unused_port = free_port().to_string();
    assert_eq!(
        source.call(&["MIGRATE", "127.0.0.1", &unused_port, "k", "0", "500"]),
        error("IOERR error or timeout connecting to the client")
    );
    assert_eq!(source.call(&["MIGRATE", "127.0.0.1", &port, "k", "0", "5000"]), status("OK"));
    to.client().call(&["CLIENT", "KILL", "TYPE", "normal"]);
    source.call(&["SET", "k2", "v"]);
    assert_eq!(source.call(&["MIGRATE", "127.0.0.1", &port, "k2", "0", "5000"]), status("OK"));
    to.signal(Signal::SIGSTOP);
    wait_until("the target to stop", || to.proc_status("State").starts_with('T'));
    source.call(&["SET", "k3", "v"]);
    assert_eq!(
        source.call(&["MIGRATE", "127.0.0.1", &port, "k3", "0", "200"]),
        error("IOERR error or timeout reading to target instance")
    );
    assert_eq!(source.call(&["EXISTS", "k3"]), Reply::Int(1));
    assert_eq!(source.info("migrate_cached_sockets"), "0");
    to.signal(Signal::SIGCONT);
}
