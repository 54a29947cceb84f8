//! Tests of the master side of replication.
//!
//! A fake replica sends SYNC and PSYNC over a raw socket, and Redis 7.0.15 acts as a replica if it is installed. The
//! unit tests in `repl` cover the decision logic.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, TempDir, bulk, error, free_port, status, wait_until};

const DISK: &str = "save \"\"\nrepl-diskless-sync no\nenable-debug-command local\n";
const DISKLESS: &str = "save \"\"\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 0\nenable-debug-command local\n";

/// A fake replica controlled by the test.
struct FakeReplica(BufReader<TcpStream>);

impl FakeReplica {
    fn connect(server: &Server) -> FakeReplica {
        let stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
        FakeReplica(BufReader::new(stream))
    }

    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\r\n").as_bytes()).unwrap();
    }

    /// Reads the next line, skipping the empty lines that the master sends as keepalives.
    fn line(&mut self) -> String {
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).unwrap() > 0, "the connection ended");
            if !line.trim().is_empty() {
                return line.trim().to_string();
            }
        }
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.line()
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Reads a length-prefixed RDB payload.
    fn read_rdb(&mut self) -> Vec<u8> {
        let head = self.line();
        let size = head.strip_prefix('$').and_then(|n| n.parse().ok());
        self.bytes(size.unwrap_or_else(|| panic!("expected a length: {head}")))
    }

    /// Reads an RDB payload that is delimited by EOF markers (diskless sync).
    fn read_rdb_with_eof_marker(&mut self) -> Vec<u8> {
        let head = self.line();
        let mark =
            head.strip_prefix("$EOF:").unwrap_or_else(|| panic!("expected an EOF marker: {head}")).as_bytes().to_vec();
        let mut bytes = Vec::new();
        while !bytes.ends_with(&mark) {
            bytes.extend(self.bytes(1));
        }
        bytes.truncate(bytes.len() - mark.len());
        bytes
    }

    /// Reads the replication stream up to and including `last`. Returns one string per command, omitting PING and
    /// REPLCONF.
    fn stream_until(&mut self, last: &str) -> Vec<String> {
        let mut seen = Vec::new();
        while seen.last().map(String::as_str) != Some(last) {
            let head = self.line();
            let words = head.strip_prefix('*').and_then(|n| n.parse::<usize>().ok()).expect("a command");
            let mut command = Vec::new();
            for _ in 0..words {
                self.line();
                command.push(self.line());
            }
            if !matches!(command[0].as_str(), "PING" | "REPLCONF") {
                seen.push(command.join(" "));
            }
        }
        seen
    }
}

fn offset(client: &mut Client) -> u64 {
    client.info("master_repl_offset").parse().unwrap()
}

fn connect_and_full_sync(server: &Server) -> (FakeReplica, String) {
    let mut peer = FakeReplica::connect(server);
    assert_eq!(peer.call("REPLCONF listening-port 7001 capa psync2"), "+OK");
    let answer = peer.call("PSYNC ? -1");
    let id = answer.split(' ').nth(1).unwrap().to_string();
    assert!(answer.starts_with("+FULLRESYNC "), "{answer}");
    assert!(peer.read_rdb().starts_with(b"REDIS00"));
    (peer, id)
}

#[test]
fn full_sync_is_followed_by_stream_of_writes() {
    let server = Server::with_config(DISK);
    let mut client = server.client();
    client.call(&["SET", "before", "1"]);
    let (mut peer, id) = connect_and_full_sync(&server);
    assert_eq!(client.info("master_replid"), id);
    for command in ["SET a 1", "MULTI", "SET b 2", "INCR a", "EXEC", "SELECT 3", "GETDEL a", "SETEX x 100 y", "DEL x"] {
        client.call(&command.split(' ').collect::<Vec<_>>());
    }
    let seen = peer.stream_until("DEL x");
    assert_eq!(seen[..6], ["SELECT 0", "SET a 1", "MULTI", "SET b 2", "INCR a", "EXEC"]);
    assert_eq!(seen[6], "SELECT 3");
    assert!(seen[7].starts_with("SET x y PXAT "), "{seen:?}");
    assert_eq!((client.info("connected_slaves"), client.info("sync_full")), ("1".into(), "1".into()));
    let line = client.info("slave0");
    assert!(line.starts_with("ip=127.0.0.1,port=7001,state=online,"), "{line}");
}

/// If the reply were sent first, a master that crashes between the two sends would have acknowledged a write that no
/// replica received.
#[test]
fn write_is_sent_to_replicas_before_client_gets_reply() {
    let server = Server::with_config(&format!("{DISK}unixsocket redis.sock\n"));
    let mut client = server.client();
    // On a Unix socket, data is readable as soon as the write returns. TCP may deliver it later.
    let mut replica = UnixStream::connect(server.dir().join("redis.sock")).unwrap();
    replica.write_all(b"SYNC\r\n").unwrap();
    replica.set_nonblocking(true).unwrap();
    let mut is_replicated_before_reply = |value: &str| {
        client.call(&["SET", "k", value]);
        let mut stream = Vec::new();
        assert_eq!(replica.read_to_end(&mut stream).unwrap_err().kind(), ErrorKind::WouldBlock);
        String::from_utf8_lossy(&stream).contains(&format!("\r\n{value}\r\n"))
    };
    wait_until("the stream to flow", || is_replicated_before_reply("first"));
    (0..2000).for_each(|round| assert!(is_replicated_before_reply(&format!("round {round}")), "round {round}"));
}

#[test]
fn psync_continues_from_requested_offset() {
    let server = Server::with_config(DISK);
    let mut client = server.client();
    let (peer, id) = connect_and_full_sync(&server);
    drop(peer);
    client.call(&["SET", "a", "1"]);
    client.call(&["SET", "b", "2"]);
    let end = offset(&mut client);
    // Resume from the first byte of the backlog, then from its end.
    let mut peer = FakeReplica::connect(&server);
    peer.call("REPLCONF capa psync2");
    assert_eq!(peer.call(&format!("PSYNC {id} 1")), format!("+CONTINUE {id}"));
    assert_eq!(peer.stream_until("SET b 2"), ["SELECT 0", "SET a 1", "SET b 2"]);
    let mut old = FakeReplica::connect(&server);
    assert_eq!(old.call(&format!("PSYNC {id} {}", end + 1)), "+CONTINUE");
    client.call(&["SET", "c", "3"]);
    assert_eq!(old.stream_until("SET c 3"), ["SET c 3"]);
    assert_eq!((client.info("sync_partial_ok"), client.info("sync_partial_err")), ("2".into(), "0".into()));
    // An offset past the end, an offset before the start and an unknown replication ID each force a full sync.
    let beyond = offset(&mut client) + 1000;
    for request in [format!("{id} {beyond}"), format!("{id} 0"), format!("{} 1", "0123456789".repeat(4))] {
        let answer = FakeReplica::connect(&server).call(&format!("PSYNC {request}"));
        assert!(answer.starts_with(&format!("+FULLRESYNC {id} ")), "{request}: {answer}");
    }
    assert_eq!(client.info("sync_partial_err"), "3");
    assert_eq!(FakeReplica::connect(&server).call("PSYNC ? x"), "-ERR value is not an integer or out of range");
}

#[test]
fn psync_before_backlog_start_forces_full_sync() {
    let server = Server::with_config(&format!("{DISK}repl-backlog-size 16384\n"));
    let mut client = server.client();
    let (peer, id) = connect_and_full_sync(&server);
    drop(peer);
    wait_until("the replica to be gone", || client.info("connected_slaves") == "0");
    let value = "x".repeat(1000);
    for _ in 0..100 {
        client.call(&["SET", "a", &value]);
    }
    let first: u64 = client.info("repl_backlog_first_byte_offset").parse().unwrap();
    assert!(first > 1, "{first}");
    let mut peer = FakeReplica::connect(&server);
    let answer = peer.call(&format!("PSYNC {id} {}", first - 1));
    assert!(answer.starts_with("+FULLRESYNC"), "{answer}");
    assert_eq!(FakeReplica::connect(&server).call(&format!("PSYNC {id} {first}")), "+CONTINUE");
}

#[test]
fn concurrent_replicas_share_one_diskless_sync_child() {
    let server = Server::with_config(&format!("{DISKLESS}repl-diskless-sync-delay 1\n"));
    let mut client = server.client();
    client.call(&["DEBUG", "POPULATE", "2000", "key", "500"]);
    let mut peers: Vec<FakeReplica> = (0..3).map(|_| FakeReplica::connect(&server)).collect();
    for peer in &mut peers {
        peer.call("REPLCONF capa eof capa psync2");
        peer.send("PSYNC ? -1");
    }
    let sets: Vec<Vec<u8>> = peers
        .iter_mut()
        .map(|peer| {
            assert!(peer.line().starts_with("+FULLRESYNC"));
            peer.read_rdb_with_eof_marker()
        })
        .collect();
    assert!(sets[0].len() > 10_000 && sets[0] == sets[1] && sets[1] == sets[2]);
    client.call(&["SET", "a", "1"]);
    for peer in &mut peers {
        // The master starts streaming after the replica's first ACK.
        peer.send("REPLCONF ACK 0");
        assert_eq!(peer.stream_until("SET a 1"), ["SELECT 0", "SET a 1"]);
    }
    assert_eq!((client.info("total_forks"), client.info("sync_full")), ("1".into(), "3".into()));
}

#[test]
fn replicas_attach_to_running_disk_based_sync() {
    let server = Server::with_config(&format!("{DISK}rdb-key-save-delay 2000\n"));
    let mut client = server.client();
    client.call(&["DEBUG", "POPULATE", "500", "key", "10"]);
    let mut peers: Vec<FakeReplica> = (0..3).map(|_| FakeReplica::connect(&server)).collect();
    for peer in &mut peers {
        peer.call("REPLCONF capa eof capa psync2");
        assert!(peer.call("PSYNC ? -1").starts_with("+FULLRESYNC"));
        // This write is not in the RDB that the replicas share, so every replica must receive it in the replication
        // stream.
        client.call(&["INCR", "n"]);
    }
    let sets: Vec<Vec<u8>> = peers.iter_mut().map(FakeReplica::read_rdb).collect();
    assert!(sets[0].len() > 5_000 && sets[0] == sets[1] && sets[1] == sets[2]);
    client.call(&["SET", "a", "1"]);
    for peer in &mut peers {
        assert_eq!(peer.stream_until("SET a 1"), ["SELECT 0", "INCR n", "INCR n", "INCR n", "SET a 1"]);
    }
    assert_eq!((client.info("total_forks"), client.info("sync_full")), ("1".into(), "3".into()));
}

#[test]
fn replica_commands_that_produce_replies_are_rejected() {
    let server = Server::with_config(DISK);
    let (mut peer, _) = connect_and_full_sync(&server);
    peer.send("PING");
    let mut rest = Vec::new();
    peer.0.read_to_end(&mut rest).unwrap();
    assert_eq!(rest, b"");
    assert!(server.log().contains("Replica generated a reply to command 'ping', disconnecting it: "));
    let (mut peer, _) = connect_and_full_sync(&server);
    peer.send("GET key");
    let message = "== CRITICAL == This master is sending an error to its replica: 'ERR Replica can't interact with the \
                keyspace' after processing the command 'get'";
    wait_until("the error is logged", || server.log().contains(message));
}

#[test]
fn wait_counts_replicas_that_acknowledged_offset() {
    let server = Server::with_config(DISK);
    let mut client = server.client();
    assert_eq!(client.call(&["WAIT", "0", "0"]), Reply::Int(0));
    assert_eq!(client.call(&["WAIT", "1", "20"]), Reply::Int(0));
    assert_eq!(client.call(&["WAIT", "1", "-1"]), error("ERR timeout is negative"));
    assert_eq!(client.call(&["WAIT", "x", "1"]), error("ERR value is not an integer or out of range"));
    let (mut peer, _) = connect_and_full_sync(&server);
    client.call(&["SET", "a", "1"]);
    assert_eq!(client.call(&["WAIT", "1", "20"]), Reply::Int(0));
    let end = offset(&mut client);
    client.send(&["WAIT", "1", "10000"]);
    peer.send(&format!("REPLCONF ACK {end}"));
    assert_eq!(client.reply(), Reply::Int(1));
    // Commands can be pipelined after WAIT.
    client.send(&["WAIT", "1", "0"]);
    client.send(&["PING"]);
    assert_eq!((client.reply(), client.reply()), (Reply::Int(1), status("PONG")));
    assert_eq!(client.call(&["ROLE"]).list()[2].list()[0].list()[2], bulk(&end.to_string()));
}

#[test]
fn min_replicas_to_write_rejects_writes() {
    let server = Server::with_config(&format!("{DISK}min-replicas-to-write 1\n"));
    let mut client = server.client();
    let refusal = error("NOREPLICAS Not enough good replicas to write.");
    assert_eq!(client.call(&["SET", "a", "1"]), refusal);
    assert_eq!(client.call(&["GET", "a"]), Reply::Nil);
    let _peer = connect_and_full_sync(&server);
    wait_until("the replica to count", || client.info("min_slaves_good_slaves") == "1");
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    client.call(&["CONFIG", "SET", "min-replicas-to-write", "2"]);
    assert_eq!(client.call(&["SET", "a", "1"]), refusal);
}

#[test]
fn master_restart_preserves_replication_offset_for_psync() {
    let config = "save 3600 1000\nrepl-diskless-sync no\n";
    let mut server = Server::with_config(config);
    let mut client = server.client();
    let (mut peer, id) = connect_and_full_sync(&server);
    client.call(&["SET", "a", "1"]);
    let end = offset(&mut client);
    peer.stream_until("SET a 1");
    drop(peer);
    wait_until("the replica to be gone", || client.info("connected_slaves") == "0");
    assert_eq!(server.stop(), Some(0));
    let server = Server::in_dir(server.into_dir(), config);
    let mut client = server.client();
    assert_eq!(client.info("master_replid2"), id);
    assert_eq!(offset(&mut client), end);
    let mut peer = FakeReplica::connect(&server);
    peer.call("REPLCONF capa psync2");
    let new = client.info("master_replid");
    assert_eq!(peer.call(&format!("PSYNC {id} {}", end + 1)), format!("+CONTINUE {new}"));
    client.call(&["SET", "b", "2"]);
    assert_eq!(peer.stream_until("SET b 2"), ["SELECT 0", "SET b 2"]);
}

#[test]
fn shutdown_waits_for_lagging_replicas() {
    let mut server = Server::with_config(&format!("{DISK}shutdown-timeout 60\n"));
    let (mut peer, _) = connect_and_full_sync(&server);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.send(&["SHUTDOWN"]);
    wait_until("the server to wait", || server.log().contains("Waiting for replicas before shutting down."));
    let mut other = server.client();
    assert_eq!(other.call(&["SHUTDOWN", "ABORT"]), status("OK"));
    assert_eq!(client.reply(), error("ERR Errors trying to SHUTDOWN. Check logs."));
    assert_eq!(client.call(&["SET", "a", "2"]), status("OK"));
    client.send(&["SHUTDOWN"]);
    wait_until("the server to wait again", || server.log().matches("Waiting for replicas").count() == 2);
    let end = offset(&mut other);
    peer.send(&format!("REPLCONF ACK {end}"));
    assert_eq!(server.wait(), Some(0));
    assert!(server.log().contains("1 of 1 replicas are in sync when shutting down."));
}

/// A replica answers REPLCONF GETACK with the offset before that command. Its next ACK comes only a second later.
#[test]
fn shutdown_ends_with_the_answer_to_its_getack() {
    let mut server = Server::with_config(&format!("{DISK}shutdown-timeout 60\nrepl-ping-replica-period 3600\n"));
    let (mut peer, _) = connect_and_full_sync(&server);
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["SET", "a", "1"]);
    let end = offset(&mut client);
    client.send(&["SHUTDOWN"]);
    wait_until("the server to wait", || server.log().contains("Waiting for replicas before shutting down."));
    peer.send(&format!("REPLCONF ACK {}", end - 1));
    wait_until("the ACK of a part of the write", || other.info("slave0").contains(&format!("offset={},", end - 1)));
    assert!(!server.log().contains("when shutting down"));
    peer.send(&format!("REPLCONF ACK {end}"));
    assert_eq!(server.wait(), Some(0));
    assert!(server.log().contains("1 of 1 replicas are in sync when shutting down."));
}

/// A Redis 7.0 replica process, killed on drop.
struct RedisReplica {
    process: Child,
    _dir: TempDir,
}

impl Drop for RedisReplica {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts a Redis 7.0 replica of `server` and waits for the link. Returns `None` if Redis is not installed.
fn start_redis_replica(server: &Server) -> Option<(RedisReplica, Client)> {
    let program = redis7_binary("redis-server")?;
    let (dir, port) = (TempDir::new(), free_port());
    let child = Command::new(program)
        .args(["--port", &port.to_string(), "--save", "", "--enable-debug-command", "local"])
        .args(["--dir", dir.path().to_str().unwrap()])
        .args(["--replicaof", &format!("127.0.0.1 {}", server.port)])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let redis = RedisReplica { process: child, _dir: dir };
    wait_until("Redis to listen", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let mut client = Client::connect(port);
    wait_until("the Redis replica to sync", || client.info("master_link_status") == "up");
    Some((redis, client))
}

#[test]
fn redis_replica_syncs_and_reconnects_with_psync() {
    for config in [DISK, DISKLESS] {
        let server = Server::with_config(config);
        let mut client = server.client();
        client.call(&["DEBUG", "POPULATE", "3000", "key", "100"]);
        for command in
            ["RPUSH l a b c", "HSET h f v", "ZADD z 1.5 m", "SADD s x 1", "XADD st 1-1 f v", "SET n 12 EX 999"]
        {
            client.call(&command.split(' ').collect::<Vec<_>>());
        }
        let Some((_redis, mut replica)) = start_redis_replica(&server) else { return };
        for command in ["MULTI", "INCR n", "LPOP l", "EXEC", "SPOP s", "XADD st * f w", "HINCRBYFLOAT h g 1.5"] {
            client.call(&command.split(' ').collect::<Vec<_>>());
        }
        assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1));
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), replica.call(&["DEBUG", "DIGEST"]));
        replica.call(&["CLIENT", "KILL", "TYPE", "master"]);
        wait_until("the replica to reconnect", || client.info("sync_partial_ok") == "1");
        client.call(&["SET", "again", "1"]);
        assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1));
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), replica.call(&["DEBUG", "DIGEST"]));
        assert_eq!(client.info("sync_full"), "1");
    }
}

#[test]
fn replica_that_sends_only_keepalives_does_not_time_out() {
    let server = Server::with_config(&format!("{DISK}repl-timeout 3\n"));
    let mut client = server.client();
    let [mut loading, _silent] = [0, 1].map(|_| {
        let mut replica = FakeReplica::connect(&server);
        replica.call("PSYNC ? -1");
        replica.read_rdb();
        replica
    });
    // The loading replica went online before the silent one, so without its keepalive newlines it would time out first.
    wait_until("the silent replica is disconnected", || {
        loading.send("");
        server.log().contains("Disconnecting timedout replica")
    });
    loading.send("REPLCONF ACK 1");
    wait_until("the loading replica is still connected", || {
        client.call(&["INFO", "replication"]).text().contains("offset=1,")
    });
    assert_eq!(client.info("connected_slaves"), "1");
}
