//! Tests of the replica side of replication.
//!
//! The master is Redis 7.0.15 (if installed), Redstart, or a fake master that sends invalid data. The unit tests in
//! `repl` cover the link's state machine.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, TempDir, bulk, error, free_port, status, wait_until};

const REPLICA: &str = "save \"\"\nenable-debug-command local\n";
const MASTER: &str = "save \"\"\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 0\nenable-debug-command local\n";

fn replicaof(replica: &mut Client, port: u16) {
    assert_eq!(replica.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]), status("OK"));
}

fn wait_for_link(replica: &mut Client) {
    wait_until("the link is up", || replica.info("master_link_status") == "up");
}

/// Waits until the replica has reached the master's current replication offset.
fn wait_for_offset_sync(master: &mut Client, replica: &mut Client) {
    let offset = master.info("master_repl_offset");
    wait_until("the replica has caught up", || replica.info("slave_repl_offset") == offset);
}

struct RedisServer {
    child: Child,
    port: u16,
    _dir: TempDir,
}

impl RedisServer {
    /// Starts Redis 7.0.15. Returns `None` if it is not installed.
    fn start() -> Option<RedisServer> {
        let program = redis7_binary("redis-server")?;
        let (dir, port) = (TempDir::new(), free_port());
        let child = Command::new(program)
            .args(["--port", &port.to_string(), "--save", "", "--repl-diskless-sync-delay", "0"])
            .args(["--dir", dir.path().to_str().unwrap(), "--repl-diskless-sync", "no"])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        wait_until("Redis is listening", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        Some(RedisServer { child, port, _dir: dir })
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn replica_of_redis_master_uses_psync_after_disconnects_and_restart() {
    let Some(redis) = RedisServer::start() else { return };
    let mut master = Client::connect(redis.port);
    for i in 0..2_000 {
        master.call(&["SET", &format!("key:{i}"), "value"]);
    }
    let server = Server::with_config("save 3600 1\nenable-debug-command local\n");
    let mut replica = server.client();
    replicaof(&mut replica, redis.port);
    wait_for_link(&mut replica);
    for command in [&["MULTI"][..], &["INCR", "n"], &["SELECT", "3"], &["LPUSH", "l", "a", "b"], &["EXEC"]] {
        master.call(command);
    }
    wait_for_offset_sync(&mut master, &mut replica);
    assert_eq!(replica.call(&["DBSIZE"]), Reply::Int(2_001));
    replica.call(&["SELECT", "3"]);
    assert_eq!(replica.call(&["LRANGE", "l", "0", "-1"]), Reply::Array(vec![bulk("b"), bulk("a")]));
    assert!(replica.call(&["CLIENT", "LIST", "TYPE", "master"]).text().contains("flags=M"));

    master.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    master.call(&["SET", "after", "1"]);
    wait_until("the link is back", || master.info("sync_partial_ok") == "1");
    wait_for_link(&mut replica);
    replica.call(&["CLIENT", "KILL", "TYPE", "master"]);
    wait_until("the link is back again", || master.info("sync_partial_ok") == "2");
    wait_for_link(&mut replica);
    wait_for_offset_sync(&mut master, &mut replica);

    // The RDB saved at shutdown records the replication offset and the selected database.
    replica.send(&["SHUTDOWN"]);
    replica.read_until_closed();
    master.call(&["SELECT", "3"]);
    master.call(&["SET", "meanwhile", "1"]);
    let config = format!("save 3600 1\nreplicaof 127.0.0.1 {}\n", redis.port);
    let server = Server::in_dir(server.into_dir(), &config);
    let mut replica = server.client();
    wait_for_link(&mut replica);
    wait_for_offset_sync(&mut master, &mut replica);
    replica.call(&["SELECT", "3"]);
    assert_eq!(replica.call(&["GET", "meanwhile"]), bulk("1"));
    assert_eq!(master.info("sync_full"), "1");
}

#[test]
fn replica_enforces_read_only_and_stale_data_settings_and_can_be_promoted() {
    let (first, second) = (Server::with_config(MASTER), Server::with_config(REPLICA));
    let (mut master, mut replica) = (first.client(), second.client());
    master.call(&["SET", "k", "1"]);
    replicaof(&mut replica, first.port);
    wait_for_link(&mut replica);
    assert_eq!(
        replica.call(&["REPLICAOF", "127.0.0.1", &first.port.to_string()]),
        status("OK Already connected to specified master")
    );
    assert_eq!(replica.call(&["SET", "k", "2"]), error("READONLY You can't write against a read only replica."));
    assert_eq!(replica.call(&["GET", "k"]), bulk("1"));
    replica.call(&["CONFIG", "SET", "replica-read-only", "no"]);
    replica.call(&["SET", "own", "1", "PX", "100"]);
    let hello = replica.call(&["HELLO", "2"]);
    assert_eq!(hello.list()[10..12], [bulk("role"), bulk("replica")]);
    wait_until("the locally written key expires", || replica.call(&["DBSIZE"]) == Reply::Int(1));

    let id = replica.info("master_replid");
    assert_eq!(id, master.info("master_replid"));
    assert_eq!(replica.call(&["SLAVEOF", "no", "one"]), status("OK"));
    assert_eq!(replica.info("role"), "master");
    assert_eq!(replica.info("master_replid2"), id);
    replicaof(&mut replica, 1);
    wait_until("the link error", || replica.info("master_link_error").starts_with("127.0.0.1 1 refuses connections"));
    replica.call(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    assert!(replica.call(&["GET", "k"]).text().contains("MASTERDOWN"));
}

/// Starts a fake master and returns its port. It completes each handshake and replies to PSYNC on the nth connection
/// with `psync_replies[n]`, repeating the last entry for later connections.
fn start_fake_master(psync_replies: &'static [&'static [u8]]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for (attempt, stream) in listener.incoming().enumerate() {
            let mut stream = stream.unwrap();
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            while let Some(Ok(line)) = lines.next() {
                let answer: &[u8] = match line.to_ascii_uppercase().as_str() {
                    "PING" => b"+PONG\r\n",
                    "REPLCONF" => b"+OK\r\n",
                    "PSYNC" => psync_replies[attempt.min(psync_replies.len() - 1)],
                    _ => continue,
                };
                if stream.write_all(answer).is_err() {
                    break;
                }
                if line == "PSYNC" && attempt + 1 < psync_replies.len() {
                    break;
                }
            }
        }
    });
    port
}

#[test]
fn full_sync_with_corrupt_rdb_keeps_old_dataset() {
    for load in ["disabled", "swapdb"] {
        let server = Server::with_config(&format!("{REPLICA}repl-diskless-load {load}\n"));
        let mut client = server.client();
        client.call(&["SET", "old", "data"]);
        let port = start_fake_master(&[
            b"+FULLRESYNC 0123456789012345678901234567890123456789 7\r\n$EOF:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\n\
              REDIS0010this is no data set at all, whatever it says of itself\
              aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
        ]);
        replicaof(&mut client, port);
        wait_until("the link error", || client.info("master_link_error").contains("cannot be loaded"));
        assert_eq!(client.call(&["GET", "old"]), bulk("data"), "{load}");
        assert_eq!(client.info("master_link_status"), "down");
        assert!(server.log().contains("Reconnecting to the master in"));
    }
}

/// Covers RDB errors that a checksum cannot detect, because the master computed the checksum over the unloadable
/// content.
#[test]
fn full_sync_with_unloadable_rdb_keeps_old_dataset_without_checksum_error() {
    const BAD: [(&[u8], &str); 3] = [
        (b"\xfe\x00\x00\x03new\x011\x63\x01k\x01v", "99"),
        (b"\xfe\x63\x00\x03new\x011", "more than 16 databases"),
        (b"\xf5\x13#!lua name=l\nno lua\xfe\x00\x00\x03new\x011", "function library"),
    ];
    for (contents, why) in BAD {
        let mut bytes = b"REDIS0010".to_vec();
        bytes.extend_from_slice(contents);
        bytes.extend_from_slice(b"\xff\0\0\0\0\0\0\0\0");
        let mut answer = b"+FULLRESYNC 0123456789012345678901234567890123456789 7\r\n".to_vec();
        answer.extend_from_slice(format!("${}\r\n", bytes.len()).as_bytes());
        answer.extend_from_slice(&bytes);
        let answer: &'static [u8] = answer.leak();
        let server = Server::with_config(REPLICA);
        let mut client = server.client();
        client.call(&["SET", "old", "data"]);
        replicaof(&mut client, start_fake_master(vec![answer].leak()));
        wait_until("the link error", || client.info("master_link_error").contains(why));
        assert_eq!(client.call(&["GET", "old"]), bulk("data"), "{why}");
        wait_until("another attempt", || server.log().matches("Full resync from master").count() > 1);
        assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1), "{why}");
        assert!(!server.log().contains("Flushing old data"), "{why}");
    }
}

/// Only decoding the set reveals its duplicate member. A replica without data leaves that to the load.
#[test]
fn full_sync_decodes_values_in_advance_only_if_the_replica_has_data() {
    const RDB: &[u8] = b"REDIS0010\xfe\x00\x02\x01s\x02\x01a\x01a\xff\0\0\0\0\0\0\0\0";
    const LIBRARY: &str = "#!lua name=l\nredis.register_function('f', function() end)";
    let key: &[&str] = &["SET", "old", "data"];
    let index: &[&str] = &["FT.CREATE", "index", "SCHEMA", "tag", "TAG"];
    let ping: &[&str] = &["PING"];
    for (before, during) in
        [(key, ping), (&["FUNCTION", "LOAD", LIBRARY], ping), (index, ping), (ping, key), (ping, ping)]
    {
        let server = Server::with_config(&format!("{REPLICA}replica-read-only no\n"));
        let mut client = server.client();
        client.call(before);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        replicaof(&mut client, listener.local_addr().unwrap().port());
        let mut link = listener.accept().unwrap().0;
        for line in BufReader::new(link.try_clone().unwrap()).lines() {
            match line.unwrap().to_ascii_uppercase().as_str() {
                "PING" => link.write_all(b"+PONG\r\n").unwrap(),
                "REPLCONF" => link.write_all(b"+OK\r\n").unwrap(),
                "PSYNC" => break,
                _ => {}
            }
        }
        write!(link, "+FULLRESYNC {} 7\r\n${}\r\n", "a".repeat(40), RDB.len()).unwrap();
        wait_until("the transfer begins", || server.log().contains("bytes from master"));
        client.call(during);
        link.write_all(RDB).unwrap();
        wait_until("the error", || server.log().contains("dup elements"));
        let has_data = before != during;
        assert_eq!(server.log().contains("Flushing old data"), !has_data, "{before:?} {during:?}");
        assert_eq!(client.call(&["DBSIZE"]), Reply::Int((before == key || during == key).into()));
    }
}

#[test]
fn protocol_error_in_replication_stream_triggers_full_sync() {
    // An empty RDB (version 10, no checksum), followed by a valid and a malformed command.
    const EMPTY: &[u8] =
        b"+FULLRESYNC 0123456789012345678901234567890123456789 7\r\n$18\r\nREDIS0010\xff\0\0\0\0\0\0\0\0\
        *3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n*3\r\n$x\r\n";
    let server = Server::with_config(REPLICA);
    let mut client = server.client();
    replicaof(&mut client, start_fake_master(&[EMPTY]));
    wait_until("the link error", || client.info("master_link_error").contains("is invalid - "));
    assert_eq!(client.call(&["GET", "a"]), bulk("1"));
    wait_until("another attempt", || server.log().matches("Full resync from master").count() > 1);
}

#[test]
fn propagation_error_behavior_panic_on_replicas_stops_replica() {
    const DATA: &[u8] =
        b"+FULLRESYNC 0123456789012345678901234567890123456789 7\r\n$18\r\nREDIS0010\xff\0\0\0\0\0\0\0\0\
        *3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nx\r\n*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
    let mut server = Server::with_config(REPLICA);
    let mut client = server.client();
    replicaof(&mut client, start_fake_master(&[DATA]));
    let message = "This replica is sending an error to its master: 'ERR value is not an integer or out of range'";
    wait_until("the error is logged", || server.log().contains(message));
    assert_eq!(client.call(&["GET", "a"]), bulk("x"));
    client.call(&["REPLICAOF", "NO", "ONE"]);
    client.call(&["CONFIG", "SET", "propagation-error-behavior", "panic-on-replicas"]);
    replicaof(&mut client, start_fake_master(&[DATA]));
    assert_ne!(server.wait(), Some(0));
    assert!(server.log().contains("This replica panicked sending an error to its master after processing the command"));
}

#[test]
fn diskless_load_parses_rdb_from_socket() {
    for load in ["on-empty-db", "swapdb"] {
        let first = Server::with_config(MASTER);
        let second = Server::with_config(&format!("{REPLICA}repl-diskless-load {load}\n"));
        let (mut master, mut replica) = (first.client(), second.client());
        master.call(&["DEBUG", "POPULATE", "10000", "key", "100"]);
        replicaof(&mut replica, first.port);
        wait_for_link(&mut replica);
        master.call(&["SET", "more", "1"]);
        wait_for_offset_sync(&mut master, &mut replica);
        assert_eq!(master.call(&["DEBUG", "DIGEST"]), replica.call(&["DEBUG", "DIGEST"]), "{load}");
        assert!(second.log().contains("to parser"));
    }
}

#[test]
fn exec_during_load_is_rejected_if_a_queued_command_would_be() {
    for (load, queued) in [("disabled", ["GET", "key:1", ""]), ("swapdb", ["REPLICAOF", "NO", "ONE"])] {
        let first = Server::with_config(&format!("{MASTER}repl-backlog-size 16kb\n"));
        let second = Server::with_config(&format!("{REPLICA}repl-diskless-load {load}\n"));
        let (mut master, mut replica, mut client) = (first.client(), second.client(), second.client());
        master.call(&["DEBUG", "POPULATE", "3000", "key", "100"]);
        replicaof(&mut replica, first.port);
        wait_for_link(&mut replica);
        replica.call(&["CONFIG", "SET", "key-load-delay", "1000", "loading-process-events-interval-bytes", "1024"]);
        client.call(&["MULTI"]);
        let words = queued.split(|word| word.is_empty()).next().unwrap();
        assert_eq!(client.call(words), status("QUEUED"));
        // Make the replica miss more data than the backlog holds, which forces a full sync.
        second.signal(Signal::SIGSTOP);
        master.call(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
        master.call(&["SET", "more", &"x".repeat(40_000)]);
        second.signal(Signal::SIGCONT);
        let field = if load == "swapdb" { "async_loading" } else { "loading" };
        wait_until("the replica is loading", || replica.info(field) == "1");
        let why = "EXECABORT Transaction discarded because of: LOADING Redis is loading the dataset in memory";
        assert_eq!(client.call(&["EXEC"]), error(why), "{load}");
    }
}

#[test]
fn info_reports_link_down_in_same_iteration_as_master_disconnect() {
    let (first, second) = (Server::with_config(MASTER), Server::with_config(REPLICA));
    let (mut sleeper, mut replica) = (second.client(), second.client());
    replicaof(&mut replica, first.port);
    wait_for_link(&mut replica);
    // When the replica wakes up, the disconnect and the INFO request are both pending, so one event loop iteration
    // handles both.
    sleeper.send(&["DEBUG", "SLEEP", "0.3"]);
    drop(first);
    assert_eq!(replica.info("master_link_status"), "down");
    assert_eq!(sleeper.reply(), status("OK"));
}

#[test]
fn restarted_old_master_uses_psync_with_promoted_replica() {
    let config = "save 3600 1000000\nrepl-diskless-sync-delay 0\nenable-debug-command local\n";
    let (mut first, second) = (Server::with_config(config), Server::with_config(config));
    let (mut client, mut other) = (first.client(), second.client());
    replicaof(&mut other, first.port);
    wait_for_link(&mut other);
    client.call(&["SELECT", "3"]);
    client.call(&["SET", "saved", "1"]);
    // The replica can be in sync before the master has reaped the child that sent the data.
    wait_until("the end of the transfer", || client.info("rdb_bgsave_in_progress") == "0");
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    // The replication stream does not repeat SELECT before this write.
    client.call(&["SET", "later", "1"]);
    wait_for_offset_sync(&mut client, &mut other);
    first.signal(Signal::SIGKILL);
    first.wait();
    other.call(&["REPLICAOF", "NO", "ONE"]);
    other.call(&["SET", "since", "1"]);
    let mut first = Server::in_dir(first.into_dir(), config);
    let mut client = first.client();
    assert_eq!(client.info("role"), "master");
    replicaof(&mut client, second.port);
    wait_for_link(&mut client);
    wait_for_offset_sync(&mut other, &mut client);
    assert_eq!((other.info("sync_full"), other.info("sync_partial_ok")), ("0".to_owned(), "1".to_owned()));
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), other.call(&["DEBUG", "DIGEST"]));
    client.call(&["SELECT", "3"]);
    assert_eq!(client.call(&["EXISTS", "saved", "later"]), Reply::Int(2));

    // A master that has accepted a write since its restart discards that write when it becomes a replica.
    assert_eq!(first.stop(), Some(0));
    let first = Server::in_dir(first.into_dir(), config);
    let mut client = first.client();
    client.call(&["SET", "own", "1"]);
    replicaof(&mut client, second.port);
    wait_for_link(&mut client);
    assert_eq!(client.call(&["EXISTS", "own"]), Reply::Int(0));
}
