//! HOTKEYS: the life of a session, the accounting of calls to keys, sampling and slots.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn run(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

fn field(client: &mut Client, name: &str) -> Option<Reply> {
    let reply = run(client, "HOTKEYS GET");
    let (Reply::Array(fields) | Reply::Map(fields)) = &reply.list()[0] else { panic!("{reply:?}") };
    fields.chunks(2).find(|pair| pair[0] == bulk(name)).map(|pair| pair[1].clone())
}

fn number(client: &mut Client, name: &str) -> i64 {
    let Some(Reply::Int(value)) = field(client, name) else { panic!("{name} is not a number") };
    value
}

fn ranking(keys: &[(&str, i64)]) -> Option<Reply> {
    Some(Reply::Array(keys.iter().flat_map(|(key, cost)| [bulk(key), Reply::Int(*cost)]).collect()))
}

#[test]
fn hotkeys_session_starts_stops_and_resets() {
    let server = Server::start();
    let client = &mut server.client();
    assert_eq!([run(client, "HOTKEYS GET"), run(client, "HOTKEYS STOP")], [Reply::Nil, Reply::Nil]);
    assert_eq!(run(client, "INFO hotkeys"), bulk("# Hotkeys\r\n"));
    assert_eq!(run(client, "HOTKEYS START METRICS 1 CPU COUNT 1"), status("OK"));
    assert_eq!(client.info("hotkeys-tracking-active"), "1");
    assert_eq!(run(client, "HOTKEYS START METRICS 1 NET"), error("ERR hotkey tracking session already in progress"));
    assert_eq!(run(client, "HOTKEYS RESET"), error("ERR hotkey tracking session in progress, stop tracking first"));
    run(client, "MGET a b");
    assert_eq!(run(client, "HOTKEYS STOP"), status("OK"));
    let results = run(client, "HOTKEYS GET");
    run(client, "GET c");
    client.wait_server_ms(2);
    assert_eq!(run(client, "HOTKEYS GET"), results);
    assert_eq!(field(client, "by-cpu-time-us").unwrap().list().len(), 2);
    assert_eq!(field(client, "by-net-bytes"), None);
    assert_eq!([run(client, "HOTKEYS RESET"), run(client, "HOTKEYS GET")], [status("OK"), Reply::Nil]);

    run(client, "HELLO 3");
    run(client, "HOTKEYS START METRICS 1 NET DURATION 1");
    assert_matches!(run(client, "HOTKEYS GET").list(), [Reply::Map(_)]);
    wait_until("the session stops", || number(client, "tracking-active") == 0);
    assert!(number(client, "collection-duration-ms") >= 1000);
}

#[test]
fn hotkeys_start_rejects_bad_arguments() {
    let server = Server::start();
    let client = &mut server.client();
    for (arguments, message) in [
        ("COUNT 5", "METRICS parameter is required"),
        ("METRICS 3 CPU NET CPU", "METRICS count must be > 0 and <= 2"),
        ("METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
        ("METRICS 2 net NET", "METRICS NET defined more than once!"),
        ("METRICS 1 DISK", "METRICS no valid metrics passed. Supported: CPU|NET"),
        ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
        ("METRICS 1 CPU DURATION 0", "DURATION must be between 1 and 1000000"),
        ("METRICS 1 CPU SAMPLE x", "SAMPLE ratio must be positive"),
        ("METRICS 1 CPU SLOTS 1 0", "SLOTS parameter cannot be used in non-cluster mode"),
        ("METRICS 1 CPU COUNT", "syntax error"),
    ] {
        assert_eq!(run(client, &format!("HOTKEYS START {arguments}")), error(&format!("ERR {message}")));
    }
    assert_eq!(run(client, "HOTKEYS GET"), Reply::Nil);
}

#[test]
fn hotkeys_counts_commands_transactions_and_scripts_for_their_keys() {
    let server = Server::start();
    let client = &mut server.client();
    run(client, "HOTKEYS START METRICS 2 CPU NET");
    for command in ["SET a b", "PING", "MGET x y", "MULTI", "SET m 1", "GET m", "EXEC"] {
        run(client, command);
    }
    client.call(&["EVAL", r#"redis.call("get","z") redis.call("get",KEYS[1])"#, "1", "q"]);
    assert_eq!(field(client, "by-net-bytes"), ranking(&[("q", 87), ("m", 59), ("a", 32), ("x", 21), ("y", 21)]));
    assert_eq!(number(client, "total-net-bytes"), number(client, "net-bytes-all-commands-all-slots"));
    client.call(&["EVAL", "for i = 1, 1e6 do end", "1", "slow"]);
    assert!(field(client, "by-cpu-time-us").unwrap().list().contains(&bulk("slow")));

    client.call(&["GET", &"k".repeat(5000)]);
    let name = format!("{}... (3976 more bytes)", "k".repeat(1024));
    assert_eq!(field(client, "by-net-bytes").unwrap().list()[0], bulk(&name));
}

#[test]
fn hotkeys_samples_the_selected_slots() {
    let node = Server::cluster_nodes(1).remove(0);
    let client = &mut node.client();
    run(client, "CLUSTER ADDSLOTSRANGE 0 16383");
    run(client, "CONFIG SET cluster-require-full-coverage no");
    run(client, "CLUSTER DELSLOTS 7");
    wait_until("the cluster is up", || run(client, "GET a") == Reply::Nil);
    for (slots, message) in [
        ("2 1", "ERR not enough slot numbers provided"),
        ("2 1 1", "ERR duplicate slot number"),
        ("1 7", "ERR slot 7 not handled by this node"),
        ("1 16384", "ERR Invalid or out of range slot"),
        ("1 1 SLOTS 1 2", "ERR SLOTS parameter already specified"),
    ] {
        assert_eq!(run(client, &format!("HOTKEYS START METRICS 1 NET SLOTS {slots}")), error(message));
    }
    // The key `a` is in slot 15495.
    assert_eq!(run(client, "HOTKEYS START METRICS 1 NET SLOTS 3 15495 2 1 SAMPLE 4"), status("OK"));
    for _ in 0..200 {
        run(client, "GET a");
        run(client, "GET b");
    }
    let range = |ends: &[i64]| Reply::Array(ends.iter().copied().map(Reply::Int).collect());
    assert_eq!(field(client, "selected-slots").unwrap().list(), [range(&[1, 2]), range(&[15495])]);
    assert_eq!(number(client, "net-bytes-all-commands-all-slots"), 400 * 25);
    assert_eq!(number(client, "net-bytes-all-commands-selected-slots"), 200 * 25);
    let sampled = number(client, "net-bytes-sampled-commands-selected-slots");
    assert!((10..100).contains(&(sampled / 25)), "{sampled}");
    assert_eq!(field(client, "by-net-bytes"), ranking(&[("a", sampled)]));
}
