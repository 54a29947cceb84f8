//! Arrays on a server: files, payloads, replication, notifications, permissions, memory and the tools.
//!
//! tests/commands/arrays.txt covers the replies of the commands.

use std::process::Command;

use redstart_base::crc64;
use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, bulk, status, wait_until};

const CONFIG: &str = "enable-debug-command yes\nrepl-diskless-sync-delay 0\n";

fn run(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn run_all(client: &mut Client, lines: &str) {
    for line in lines.split("; ") {
        let reply = run(client, line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}

fn write_randomly(client: &mut Client, rng: &mut Rng) {
    for _ in 0..100 {
        let ([a, b, c], far) = ([(); 3].map(|()| rng.below(600)), rng.next_u64() / 2);
        let (long, ring_size) = ("x".repeat(a as usize), 5 + a / 500);
        run_all(client, &format!("ARSET dense {a} {b} {b}.5 {long}; ARDEL dense {c}; ARDELRANGE dense {b} {}", b + 2));
        run_all(client, &format!("ARMSET sparse {far} {a} {b} -{far}; ARSEEK sparse 18446744073709551615"));
        run_all(client, &format!("ARRING ring {ring_size} {a} v{b}; ARINSERT log {a}.{b}"));
    }
}

fn state(client: &mut Client) -> Vec<Reply> {
    ["DUMP dense", "DUMP sparse", "DUMP ring", "DUMP log", "DEBUG DIGEST"].map(|line| run(client, line)).into()
}

fn restore(client: &mut Client, body: &[u8]) -> Reply {
    let bytes = [body, &[14, 0]].concat();
    let payload = [&bytes[..], &crc64::update(0, &bytes).to_le_bytes()].concat();
    let mut request = Vec::new();
    redstart_base::resp::encode::request(&mut request, [&b"RESTORE"[..], b"a", b"0", &payload, b"REPLACE"].into_iter());
    client.send_raw(&request);
    client.reply()
}

/// A DUMP payload of Redis 8.8 without its footer. It has a cursor and an element with each tag.
const REDIS_BODY: &[u8] = b"\x1c\x04\x01\x02\x00\x03\x05hello\x01\x01\xf9\xff\xff\xff\xff\xff\xff\xff\
    \x02\x02\x00\x00\x00\x00\x00\x00\x08\x40\x81\x00\x00\x00\xe8\xd4\xa5\x10\x00\x00\x0aeight-plus";

#[test]
fn array_payloads_have_the_format_of_redis() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    assert_eq!(restore(&mut client, REDIS_BODY), status("OK"));
    assert_eq!(run(&mut client, "ARMGET a 0 1 2 1000000000000").list(), ["hello", "-7", "3.0", "eight-plus"].map(bulk));
    assert_eq!(run(&mut client, "ARNEXT a"), Reply::Int(3));
    let Reply::Bulk(payload) = run(&mut client, "DUMP a") else { panic!("DUMP returns a bulk string") };
    assert_eq!(payload[..payload.len() - 8], [REDIS_BODY, &[14, 0]].concat());

    run_all(&mut client, "ARMSET b 0 x 5 y 9 z");
    assert_eq!(run(&mut client, "DEBUG DIGEST-VALUE b").list(), [status("c656f77637ae742ef7c12287cb1747fcc3cf68aa")]);
}

#[test]
fn array_payloads_are_validated() {
    let server = Server::start();
    let mut client = server.client();
    let invalid: [(&str, &[u8]); 7] = [
        ("no elements", b"\x1c\x00\x00"),
        ("a huge count", b"\x1c\x81\x7f\xff\xff\xff\xff\xff\xff\xff\x00\x00\x00\x01x"),
        ("an unknown cursor flag", b"\x1c\x01\x02\x00\x00\x01x"),
        ("a cursor out of range", b"\x1c\x01\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00\x00\x01x"),
        ("an index out of range", b"\x1c\x01\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00\x01x"),
        ("an unknown tag", b"\x1c\x01\x00\x00\x04\x01x"),
        ("a duplicate index", b"\x1c\x02\x00\x05\x00\x01x\x05\x00\x01y"),
    ];
    let truncated = (1..REDIS_BODY.len()).map(|len| ("truncated", &REDIS_BODY[..len]));
    for (fault, body) in invalid.into_iter().chain(truncated) {
        assert!(restore(&mut client, body).text().starts_with("ERR Bad data format"), "{fault}: {body:?}");
    }
    assert_eq!(run(&mut client, "DBSIZE"), Reply::Int(0));

    let mut rng = Rng::new(1);
    for _ in 0..300 {
        let mut body = REDIS_BODY.to_vec();
        body[1 + rng.index(REDIS_BODY.len() - 1)] = rng.next_u64() as u8;
        if restore(&mut client, &body) == status("OK") {
            run_all(&mut client, "AROP a 0 18446744073709551614 SUM; ARLASTITEMS a 9; ARINFO a FULL; ARRING a 2 x");
        }
    }
}

#[test]
fn array_snapshots_have_a_newer_version_only_while_an_array_exists() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    let mut version_after = |lines: &str| {
        run_all(&mut client, &format!("{lines}; SAVE"));
        String::from_utf8_lossy(&std::fs::read(server.dir().join("dump.rdb")).unwrap()[5..9]).into_owned()
    };
    for value in ["x".to_owned(), "x".repeat(1000)] {
        let moves = "ARSET a 1 y; RENAME a b; COPY b a; DEL b; EXPIRE a 9000; MOVE a 1; SWAPDB 0 1; DEBUG RELOAD";
        let removals =
            ["DEL a", "SET a 0123456789abcdef0123456", "ARDEL a 0 1", "PEXPIREAT a 1", "ZADD z 1 m; RENAME z a"];
        for removal in removals {
            assert_eq!(version_after(&format!("FLUSHALL; ARSET a 0 {value}; {moves}")), "0014", "{removal}");
            assert_eq!(version_after(removal), "0010", "{removal}");
        }
    }
}

#[test]
fn arrays_stay_equal_on_a_replica() {
    let master = Server::with_config(CONFIG);
    let (mut writer, mut rng) = (master.client(), Rng::new(1));
    write_randomly(&mut writer, &mut rng);
    let replica = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", master.port));
    let mut reader = replica.client();
    wait_until("the link is up", || reader.info("master_link_status") == "up");
    write_randomly(&mut writer, &mut rng);
    assert_eq!(restore(&mut writer, REDIS_BODY), status("OK"));
    assert_eq!(run(&mut writer, "WAIT 1 0"), Reply::Int(1));
    assert_eq!(state(&mut reader), state(&mut writer));
    assert!(master.log().contains("The dataset contains arrays"));
}

#[test]
fn arrays_survive_aof_rewrites_and_restarts() {
    for preamble in ["yes", "no"] {
        let config = format!("{CONFIG}appendonly yes\naof-use-rdb-preamble {preamble}\n");
        let mut server = Server::with_config(&config);
        let (mut client, mut rng) = (server.client(), Rng::new(2));
        write_randomly(&mut client, &mut rng);
        run_all(&mut client, "BGREWRITEAOF");
        wait_until("the rewrite has finished", || {
            client.info("aof_rewrites") == "1" && client.info("aof_rewrite_in_progress") == "0"
        });
        assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
        run_all(&mut client, "ARINSERT log last; ARRING ring 5 last");
        let before = state(&mut client);
        server.stop();
        assert_eq!(state(&mut Server::in_dir(server.into_dir(), &config).client()), before);
    }
}

#[test]
fn arrays_have_a_notification_class_and_an_acl_category() {
    let server = Server::start();
    let (mut client, mut subscriber) = (server.client(), server.client());
    run_all(&mut subscriber, "SUBSCRIBE __keyspace@0__:a");
    for (flags, line) in [("Kl", "ARSET a 0 x"), ("Ka", "ARINSERT a x"), ("KA", "ARSEEK a 3")] {
        run_all(&mut client, &format!("CONFIG SET notify-keyspace-events {flags}; {line}"));
    }
    assert_eq!([(); 2].map(|()| subscriber.reply().list()[2].text()), ["arinsert", "arseek"]);

    assert_eq!(run(&mut client, "ACL CAT array").list().len(), 18);
    run_all(&mut client, "ACL SETUSER reader on nopass ~* +@array -@write; AUTH reader x; ARGET a 0");
    for line in ["ARSEEK a 0", "GET a"] {
        assert!(run(&mut client, line).text().starts_with("NOPERM"), "{line}");
    }
}

#[test]
fn array_directives_change_what_arinfo_reports() {
    let server = Server::with_config("array-slice-size 256\narray-sparse-kmin 0\narray-sparse-kmax 1\n");
    let mut client = server.client();
    run_all(&mut client, "ARSET a 255 x y z");
    let info = run(&mut client, "ARINFO a FULL");
    let field = |name: &str| info.list().chunks(2).find(|pair| pair[0] == bulk(name)).unwrap()[1].clone();
    assert_eq!(["slice-size", "dense-slices", "sparse-slices"].map(field), [256, 1, 1].map(Reply::Int));
    assert!(run(&mut client, "CONFIG SET array-slice-size 300").text().ends_with("must be a power of two"));
}

#[test]
fn large_arrays_report_their_memory_and_are_freed_in_the_background() {
    let server = Server::start();
    let mut client = server.client();
    run_all(&mut client, &format!("ARINSERT a{}", " 7-bytes".repeat(30_000)));
    let Reply::Int(bytes) = run(&mut client, "MEMORY USAGE a") else { panic!("MEMORY USAGE returns an integer") };
    assert!((8 * 30_000..9 * 30_000).contains(&bytes), "{bytes}");
    run_all(&mut client, "UNLINK a");
    wait_until("the array is freed", || client.info("lazyfreed_objects") == "1");
}

#[test]
fn tools_count_the_elements_of_arrays() {
    let server = Server::start();
    run_all(&mut server.client(), "ARMSET a 1 x 50 y 900 z; SAVE");
    let output = |program: &str, args: &[&str]| {
        String::from_utf8(Command::new(program).args(args).output().unwrap().stdout).unwrap()
    };
    let summary = output(env!("CARGO_BIN_EXE_redis-cli"), &["-p", &server.port.to_string(), "--bigkeys"]);
    assert!(summary.contains("1 arrays with 3 elements"), "{summary}");
    let file = server.dir().join("dump.rdb");
    let stats =
        output(env!("CARGO_BIN_EXE_redis-check-dump"), &[file.to_str().unwrap(), "--stats", "--format", "info"]);
    assert!(stats.contains("db.0.type.array.elements.total:3"), "{stats}");
}
