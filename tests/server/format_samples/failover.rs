//! The files, commands and INFO fields of Sentinel leases and acknowledgement groups.
//!
//! The tests take the place of the sentinels and replicas. They write the lease file and the group file themselves,
//! because each holds its own inode number.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::UNIX_EPOCH;

use super::cluster::aux_fields;
use super::{assert_matches_samples, escape, run};
use crate::harness::{Client, Reply, Server, TEST_TIMEOUT, TempDir, binary, free_port, wait_for, wait_until};

/// Starts a server with the file `<prefix>-<port>`, which has `text` after its inode number.
fn start_with_file(dir: TempDir, prefix: &str, text: &str, options: &[&str]) -> Server {
    let port = free_port();
    let name = format!("{prefix}-{port}");
    let inode = fs::metadata(dir.write(&name, "")).unwrap().ino();
    dir.write(&name, &format!("inode {inode}\n{text}"));
    let started = Server::on_port(dir, Command::new(binary()).args(options), port);
    started.unwrap_or_else(|(_, exited)| panic!("the server did not start: {}", exited.output))
}

fn read_file(server: &Server, prefix: &str) -> String {
    let file = fs::File::open(server.dir().join(&format!("{prefix}-{}", server.port))).unwrap();
    let first_line = format!("inode {}\n", file.metadata().unwrap().ino());
    let text = std::io::read_to_string(file).unwrap();
    // Earlier releases ignore the checksum and the second slot of a group file.
    let text = escape(text.split("checksum ").next().unwrap().as_bytes());
    format!("file {}", text.replace(&escape(first_line.as_bytes()), "inode <inode><0a>"))
}

fn info(client: &mut Client, field: &str) -> String {
    format!("info {field}:{}", client.info(field))
}

#[test]
fn lease_file_and_replies_are_unchanged() {
    let text = "After a restart this master waits for a lease from its sentinels.\nreplicas 127.0.0.1:1 end\n";
    let server = start_with_file(TempDir::new(), "sentinel-lease", text, &[]);
    assert!(server.log().contains("for at most a minute"), "the file is not confirmed: {}", server.log());
    let (mut client, mut lines, mut stamp) = (server.client(), Vec::new(), 0);
    for sentinel in ["s1", "s2", "s1"] {
        let reply = run(&mut client, &format!("FAILOVER LEASE {sentinel} 600000 {stamp} 3 - 127.0.0.1:2"));
        let [Reply::Int(time), state, grantors] = reply.list() else { panic!("{reply:?}") };
        stamp = *time;
        lines.push(format!("< {} {}", state.text(), grantors.text()));
    }
    wait_until("the file is replaced", || {
        run(&mut client, &format!("FAILOVER LEASE s1 600000 {stamp} 3 - 127.0.0.1:2"));
        !read_file(&server, "sentinel-lease").contains("127.0.0.1:1")
    });
    lines.extend([info(&mut client, "sentinel_lease"), read_file(&server, "sentinel-lease")]);
    run(&mut client, "FAILOVER LEASE OFF");
    lines.push(info(&mut client, "sentinel_lease_reason"));
    assert_matches_samples("lease.txt", &lines);
}

/// Starts a sentinel with these `settings` for the master `m`, and returns the `sentinel` lines that it then writes.
fn rewritten_sentinel_conf(settings: &str) -> Vec<String> {
    let (master, dir) = (Server::start(), TempDir::new());
    let address = format!("127.0.0.1 {}", master.port);
    let text = format!("sentinel myid {}\nsentinel monitor m {address} 2\n{settings}", "a".repeat(40));
    let path = dir.write("sentinel.conf", &text);
    let sentinel = Server::loading_on_port(dir, Command::new(binary()).args([&path, "--sentinel"]), free_port());
    // Other sentinels detect support for leases with this command.
    run(&mut sentinel.client(), "SENTINEL DOCTOR m");
    run(&mut sentinel.client(), "SENTINEL FLUSHCONFIG");
    let text = sentinel.dir().read("sentinel.conf").replace(&address, "<address>");
    text.lines().filter(|line| line.starts_with("sentinel ")).map(String::from).collect()
}

#[test]
fn sentinel_conf_is_unchanged() {
    assert_matches_samples("sentinel-conf.txt", &rewritten_sentinel_conf("sentinel lease m yes\n"));
    let settings = "sentinel rename-command m ack-group-id 11\n";
    assert_matches_samples("sentinel-conf-group.txt", &rewritten_sentinel_conf(settings));
}

/// Returns the inode number and the creation time by which a group file identifies a data file.
fn identity(file: &fs::Metadata) -> String {
    let created = file.created().map_or(0, |time| time.duration_since(UNIX_EPOCH).unwrap().as_nanos());
    format!("{} {created}", file.ino())
}

/// Connects as a replica, and returns the command with the first marker that names its session.
fn marker_for_replica(server: &Server) -> String {
    let mut replica = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    replica.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut lines =
        BufReader::new(replica.try_clone().unwrap()).split(b'\n').map(|it| escape(it.unwrap().trim_ascii()));
    replica.write_all(b"REPLCONF ack-group \"77 1 2 4.b.0 3.a.0 0 1+1+2+3 0 0\"\r\n").unwrap();
    assert_eq!(lines.next().unwrap(), "+OK");
    replica.write_all(b"PSYNC ? -1\r\n").unwrap();
    let mut words = Vec::new();
    wait_until("a marker", || {
        words.extend(lines.next().filter(|line| !line.starts_with('$')));
        words.last().is_some_and(|word| word.contains(" 1 77"))
    });
    format!("< {}", words[words.len() - 3..].join(" "))
}

#[test]
fn group_file_and_election_are_unchanged() {
    let server = Server::start();
    run(&mut server.client(), "SAVE");
    let dir = server.into_dir();
    let rdb = fs::metadata(dir.join("dump.rdb")).unwrap();
    let data = format!("rdb {} {} {}.{}", identity(&rdb), rdb.len(), rdb.mtime(), rdb.mtime_nsec());
    let text = format!("record 1 3.a.0 3.a.0 1 1+1+2+3\ndata {data}\n");
    let server = start_with_file(dir, "ack-group", &text, &["--min-replicas-to-ack", "1"]);
    let mut client = server.client();
    let mut lines = vec![read_file(&server, "ack-group").replace(&data, "<snapshot>")];
    for line in ["SLAVEOF FENCE 4.b.0", &format!("SLAVEOF LEAD \"4.b.0 3.a.0 {}\"", u64::MAX)] {
        lines.extend([info(&mut client, "ack_group_report"), format!("> {line}")]);
        run(&mut client, line);
        wait_for("the promise", || client.info("ack_group_report").contains(" 4.b.0 ").then_some(()));
    }
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    for (fsync, suffix) in [("always", "fsynced"), ("everysec", boot.trim())] {
        run(&mut client, &format!("CONFIG SET appendonly yes appendfsync {fsync}"));
        let file =
            wait_for("the AOF's identity", || Some(read_file(&server, "ack-group")).filter(|it| it.contains(suffix)));
        let aof = fs::metadata(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
        lines.push(file.replace(&identity(&aof), "<identity>").replace(boot.trim(), "<boot>"));
    }
    lines.push(marker_for_replica(&server));
    // The new master gives the group an id. Earlier releases store and forward it as an attachment.
    let lines: Vec<String> = lines.iter().map(|line| line.replace(" @11", "")).collect();
    assert_matches_samples("ack-group.txt", &lines);
    wait_until("a snapshot after the AOF rewrite", || !matches!(client.call(&["SAVE"]), Reply::Error(_)));
    assert_matches_samples("ack-group-snapshot.txt", &aux_fields(server.dir().path()));
}
