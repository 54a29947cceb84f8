//! XADD IDMP and IDMPAUTO, XCFGSET and XIDMPRECORD: deduplication, expiry, and the producers' state in files.

use redstart_base::crc64;
use redstart_base::resp::encode;

use crate::harness::{Client, Reply, Server, TempDir, bulk, error, status, wait_until};
use crate::persistence::aof::{ON, kill, start};

const CONFIG: &str = "save \"\"\nenable-debug-command local\n";

/// Sends a command whose arguments are separated by single spaces.
fn run(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

/// Returns the values of XINFO STREAM from `idmp-duration` to `iids-duplicates`.
fn producer_info(client: &mut Client, key: &str) -> Vec<i64> {
    let info = client.call(&["XINFO", "STREAM", key]);
    let fields = info.list().chunks(2).skip_while(|pair| pair[0] != bulk("idmp-duration")).take(6);
    fields.map(|pair| if let Reply::Int(value) = pair[1] { value } else { panic!("{pair:?}") }).collect()
}

fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} does not exist") };
    payload
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> Reply {
    let mut request = Vec::new();
    encode::request(&mut request, [b"RESTORE", key.as_bytes(), b"0", payload].into_iter());
    client.send_raw(&request);
    client.reply()
}

fn saved_header(server: &Server) -> String {
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    String::from_utf8_lossy(&std::fs::read(server.dir.join("dump.rdb")).unwrap()[..9]).into_owned()
}

#[test]
fn idmp_adds_an_entry_once_per_producer_and_id() {
    let server = Server::with_config("stream-idmp-maxsize 2\n");
    let client = &mut server.client();
    let first = run(client, "XADD s IDMP p 1 * f v");
    assert_eq!(run(client, "XADD s IDMP p 1 MAXLEN 0 * f other"), first);
    assert_ne!(run(client, "XADD s IDMP q 1 * f v"), first);
    assert_eq!(run(client, "XTRIM s MAXLEN 0"), Reply::Int(2));
    assert_eq!(run(client, "XADD s IDMP p 1 * f v"), first, "the record outlives its entry");
    run(client, "XADD s IDMP p 2 * f v");
    run(client, "XADD s IDMP p 3 * f v");
    assert_ne!(run(client, "XADD s IDMP p 1 * f v"), first, "a full producer drops its oldest record");
    assert_eq!(producer_info(client, "s"), [100, 2, 2, 3, 5, 2]);
    assert_eq!(run(client, "XCFGSET s IDMP-MAXSIZE 2"), status("OK"));
    assert_eq!(producer_info(client, "s"), [100, 2, 2, 3, 5, 2]);
    assert_eq!(run(client, "XCFGSET s IDMP-DURATION 50"), status("OK"));
    assert_eq!(producer_info(client, "s"), [50, 2, 0, 0, 5, 2]);
}

#[test]
fn idmpauto_derives_the_same_id_as_redis() {
    let server = Server::start();
    let client = &mut server.client();
    let first = run(client, "XADD s IDMPAUTO p * ab c d efg");
    assert_eq!(run(client, "XADD s IDMPAUTO p * d efg ab c"), first);
    assert_ne!(run(client, "XADD s IDMPAUTO p * a bc d efg"), first);
    let iid_in_redis = 0x72f480272d4d4856969d10e3b39e5165_u128.to_be_bytes();
    assert!(dump(client, "s").windows(16).any(|bytes| bytes == iid_in_redis));
}

#[test]
fn idmp_commands_reject_bad_arguments() {
    let server = Server::start();
    let client = &mut server.client();
    let id = run(client, "XADD s * f v").text();
    run(client, "XADD s IDMP p 1 * f v");
    for (command, message) in [
        ("XADD s IDMP p 2 5-* f v", "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
        ("XADD s IDMP p 2 IDMPAUTO p * f v", "syntax error, IDMP/IDMPAUTO specified multiple times"),
        ("XADD s IDMP  2 * f v", "syntax error, IDMP requires a non-empty producer ID"),
        ("XADD s IDMP p  * f v", "syntax error, IDMP requires a non-empty idempotent ID"),
        ("XADD s IDMPAUTO  * f v", "syntax error, IDMPAUTO requires a non-empty producer ID"),
        ("XADD s IDMP p 2", "wrong number of arguments for 'xadd' command"),
        ("XCFGSET none IDMP-MAXSIZE 1", "no such key"),
        ("XCFGSET s", "At least one parameter must be specified"),
        ("XCFGSET s IDMP-MAXSIZE 5 IDMP-DURATION", "syntax error"),
        ("XCFGSET s IDMP-DURATION 86401", "IDMP-DURATION must be between 1 and 86400 seconds"),
        ("XCFGSET s IDMP-MAXSIZE 1 IDMP-MAXSIZE 1", "IDMP-MAXSIZE specified multiple times"),
        ("XIDMPRECORD none p 2 1-1", "no such key"),
        ("XIDMPRECORD s  2 1-1", "producer ID must be non-empty"),
        ("XIDMPRECORD s p 2 1-1", "No such message in stream"),
        (&format!("XIDMPRECORD s p 1 {id}"), "IID already exists for this producer with a different stream ID"),
    ] {
        assert_eq!(run(client, command), error(&format!("ERR {message}")), "{command}");
    }
    assert_eq!(producer_info(client, "s"), [100, 100, 1, 1, 1, 0]);
}

#[test]
fn idmp_records_expire_also_in_renamed_moved_and_loaded_streams() {
    let server = Server::with_config(&format!("{CONFIG}stream-idmp-duration 1\n"));
    let client = &mut server.client();
    let first = run(client, "XADD s IDMP p 1 * f v");
    for command in ["DEBUG RELOAD", "COPY s t", "RENAME t u", "MOVE u 1"] {
        assert!(!matches!(run(client, command), Reply::Error(_)), "{command}");
    }
    wait_until("the record expires", || producer_info(client, "s") == [1, 100, 0, 0, 1, 0]);
    wait_until("the copy's record expires", || saved_header(&server) == "REDIS0010");
    let milliseconds = |id: Reply| id.text().split('-').next().unwrap().parse::<u64>().unwrap();
    assert!(milliseconds(run(client, "XADD s IDMP p 1 * f v")) >= milliseconds(first) + 1000);
}

#[test]
fn only_streams_with_producer_state_use_the_newer_formats() {
    let server = Server::with_config(CONFIG);
    let client = &mut server.client();
    run(client, "XADD s 1-1 f v");
    let plain = dump(client, "s");
    assert!(producer_info(client, "s").is_empty());
    run(client, "CONFIG SET compat-version 8.8");
    assert_eq!(producer_info(client, "s"), [100, 100, 0, 0, 0, 0]);
    assert_eq!(saved_header(&server), "REDIS0010");
    run(client, "XCFGSET s IDMP-MAXSIZE 5");
    assert_eq!(saved_header(&server), "REDIS0013");
    run(client, "XCFGSET s IDMP-MAXSIZE 100");
    assert_eq!((saved_header(&server).as_str(), dump(client, "s")), ("REDIS0010", plain));
}

#[test]
fn idmp_state_survives_copy_restore_and_reload() {
    let server = Server::with_config(CONFIG);
    let client = &mut server.client();
    run(client, "XGROUP CREATE s g 0 MKSTREAM");
    run(client, "XCFGSET s IDMP-DURATION 9000");
    let id = run(client, "XADD s IDMP p 7 * f v");
    run(client, "XREADGROUP GROUP g c STREAMS s >");
    run(client, "COPY s copy");
    let payload = dump(client, "s");
    assert_eq!(restore(client, "restored", &payload), status("OK"));
    assert_eq!(run(client, "DEBUG RELOAD"), status("OK"));
    for key in ["s", "copy", "restored"] {
        assert_eq!(dump(client, key), payload, "{key}");
        assert_eq!(run(client, &format!("XADD {key} IDMP p 7 * f v")), id, "{key}");
    }
}

#[test]
fn idmp_state_survives_the_aof_and_its_rewrite() {
    for preamble in ["yes", "no"] {
        let config = format!("{ON}aof-use-rdb-preamble {preamble}\n");
        let server = start(TempDir::new(), &config);
        let client = &mut server.client();
        run(client, "XADD s 1-1 f v");
        run(client, "XCFGSET s IDMP-DURATION 9000");
        let trimmed = run(client, "XADD s IDMP p 1 MAXLEN 0 * f v");
        run(client, "BGREWRITEAOF");
        wait_until("the rewrite ends", || client.info("aof_rewrite_in_progress") == "0");
        let kept = run(client, "XADD s IDMPAUTO p * f v");
        assert_eq!(run(client, "XADD s IDMPAUTO p * f v"), kept);

        let server = start(kill(server), &config);
        let client = &mut server.client();
        assert_eq!(producer_info(client, "s"), [9000, 100, 1, 2, 2, 0]);
        assert_eq!([run(client, "XADD s IDMP p 1 * f v"), run(client, "XADD s IDMPAUTO p * f v")], [trimmed, kept]);
        assert_eq!(run(client, "XLEN s"), Reply::Int(1));
    }
}

#[test]
fn restore_rejects_invalid_producer_state() {
    let server = Server::start();
    let client = &mut server.client();
    // An empty stream of type 26, followed by the producers section.
    let payload = |producers: &[u8]| {
        let bytes = [b"\x1a\0\0\0\0\0\0\0\0\0\0", producers, b"\0\0\x0d\0"].concat();
        [&bytes[..], &crc64::update(0, &bytes).to_le_bytes()].concat()
    };
    assert_eq!(restore(client, "valid", &payload(b"\x05\x05\x01\x01p\x01\x01i\x01\x01")), status("OK"));
    for producers in [
        &b"\x00\x05\x00"[..],
        b"\x05\x00\x00",
        b"\x05\x05\x01\x00\x01\x01i\x01\x01",
        b"\x05\x05\x01\x01p\x02\x01i\x01\x01\x01i\x01\x02",
        b"\x05\x05\x01\x01p\x80\xff\xff\xff\xff",
    ] {
        assert_eq!(restore(client, "s", &payload(producers)), error("ERR Bad data format"), "{producers:?}");
    }
}
