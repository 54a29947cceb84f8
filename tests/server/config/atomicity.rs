//! CONFIG SET is atomic: if one value is rejected, no other value takes effect, not even briefly.
//!
//! Pairs a new value for each settable parameter with each kind of rejected value, in both orders. The parameters,
//! users, slow log, backlog, files, sockets and process attributes must then be unchanged. The list of parameters comes
//! from `CONFIG GET *`.

use std::assert_matches;
use std::net::TcpStream;

use crate::harness::{Client, Reply, Server, bulk, status, stop_listening, wait_until};

/// Values to try with CONFIG SET. For every parameter that is not an enum, at least one is valid and differs from the
/// current value.
const VALUES: &[&str] = &[
    "yes",
    "no",
    "1",
    "7",
    "20000",
    "60 1",
    "KEA",
    "normal 0 0 7",
    "0 300 900",
    "{title} {port}",
    "other",
    "127.0.0.1 127.0.0.2",
    ".",
];

const NEEDS_ANOTHER_BUILD: &[&str] = &["tls-port", "tls-replication", "tls-cluster"];

fn set_expecting_error(client: &mut Client, pairs: [(&str, &str); 2]) -> String {
    let [(a, x), (b, y)] = pairs;
    match client.call(&["CONFIG", "SET", a, x, b, y]) {
        Reply::Error(text) => text,
        other => panic!("CONFIG SET {a} {x} {b} {y} did not fail: {other:?}"),
    }
}

/// Returns the allowed values of an enum parameter, or nothing for other parameters.
fn choices(client: &mut Client, name: &str) -> Vec<String> {
    let text = client.call(&["CONFIG", "SET", name, "?"]).text();
    let names = text.split_once("must be one of the following: ").map(|(_, names)| names.split(", "));
    names.into_iter().flatten().map(str::to_owned).collect()
}

/// Returns all server state that a parameter could change.
fn state(server: &Server, client: &mut Client) -> Vec<(String, String)> {
    let parameters = client.call(&["CONFIG", "GET", "*"]);
    let mut found: Vec<(String, String)> =
        parameters.list().chunks(2).map(|pair| (pair[0].text(), pair[1].text())).collect();
    for request in [&["ACL", "LIST"][..], &["ACL", "GETUSER", "default"], &["SLOWLOG", "GET", "-1"]] {
        found.push((request.join(" "), format!("{:?}", client.call(request))));
    }
    for field in [
        "repl_backlog_histlen",
        "repl_backlog_first_byte_offset",
        "aof_enabled",
        "aof_rewrite_in_progress",
        "aof_rewrite_scheduled",
        "listener0",
        "evicted_keys",
        "total_forks",
    ] {
        found.push((field.to_owned(), client.info(field)));
    }
    let process = format!("/proc/{}", server.pid());
    let read = |name: &str| std::fs::read_to_string(format!("{process}/{name}")).unwrap();
    found.push(("oom_score_adj".to_owned(), read("oom_score_adj")));
    found.push(("title".to_owned(), read("cmdline")));
    let dir = std::fs::read_link(format!("{process}/cwd")).unwrap();
    let mut files: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|file| file.unwrap().file_name()).collect();
    files.sort();
    found.push((dir.display().to_string(), format!("{files:?}")));
    found
}

/// Starts a server with state that CONFIG SET could destroy by applying a value even briefly: a second password, a slow
/// log and a replication backlog.
fn server_with_state(text: &str) -> (Server, Client) {
    let server = Server::with_config(&format!(
        "save \"\"\nenable-protected-configs yes\nlogfile log\nslowlog-log-slower-than 0\nrepl-diskless-sync-delay 0\n{text}"
    ));
    let mut client = server.client();
    let mut replica = server.client();
    replica.send(&["PSYNC", "?", "-1"]);
    wait_until("a backlog", || client.info("repl_backlog_active") == "1");
    drop(replica);
    wait_until("the replica to be gone", || {
        client.info("connected_slaves") == "0" && client.info("rdb_bgsave_in_progress") == "0"
    });
    for _ in 0..20 {
        assert_eq!(client.call(&["SET", "key", &"x".repeat(10_000)]), status("OK"));
    }
    assert_eq!(client.call(&["ACL", "SETUSER", "default", "resetpass", ">first", ">second"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"]), status("OK"));
    (server, client)
}

fn assert_rejections_change_nothing(server: &Server, client: &mut Client, refused: &[(&str, &str)]) {
    let parameters = client.call(&["CONFIG", "GET", "*"]);
    let mut tried = 0;
    let mut before = state(server, client);
    for name in parameters.list().chunks(2).map(|pair| pair[0].text()) {
        let alone = client.call(&["CONFIG", "SET", &name, "?", "bind", "192.0.2.1"]).text();
        if alone.contains("immutable") || NEEDS_ANOTHER_BUILD.contains(&name.as_str()) {
            continue;
        }
        let now = client.config(&name);
        let mut values = choices(client, &name);
        values.extend(VALUES.iter().map(|value| (*value).to_owned()));
        values.retain(|value| *value != now);
        // "?" may be valid for this parameter and may have been applied, so restore the value.
        client.call(&["CONFIG", "SET", &name, &now]);
        if name == "requirepass" {
            client.call(&["ACL", "SETUSER", "default", "resetpass", ">first", ">second"]);
        }
        before = if alone.contains(&format!("'{name}'")) { before } else { state(server, client) };
        let own = format!("argument '{name}')");
        for (other, bad) in refused.iter().filter(|(other, _)| *other != name) {
            let good =
                values.iter().find(|value| !set_expecting_error(client, [(&name, value), (other, bad)]).contains(&own));
            let Some(good) = good else { continue };
            set_expecting_error(client, [(other, bad), (&name, good)]);
            tried += 1;
        }
        let after = state(server, client);
        let changed: Vec<_> = before.iter().zip(&after).filter(|(a, b)| a != b).collect();
        assert!(changed.is_empty() && before.len() == after.len(), "{name}: {changed:?}");
    }
    assert!(tried > 100 * refused.len(), "only {tried} pairs were rejected because of the other parameter");
    TcpStream::connect(("127.0.0.1", server.port)).unwrap();
}

#[test]
#[ignore = "slow"]
fn config_set_with_a_rejected_value_changes_nothing() {
    let taken = Server::with_config("save 900 1\n");
    let (port, theirs) = (taken.port.to_string(), taken.dir.path().display().to_string());
    let (server, mut client) = server_with_state("");
    let refused = [
        ("dir", "/nonexistent"),
        ("bind", "192.0.2.1"),
        ("port", &port),
        ("maxclients", "4000000000"),
        ("tls-port", "1"),
    ];
    assert_rejections_change_nothing(&server, &mut client, &refused);
    let text = set_expecting_error(&mut client, [("save", "900 1"), ("dir", &theirs)]);
    assert!(text.contains("Another running instance writes"), "{text}");
    assert_eq!(client.config("save"), "");
}

#[test]
#[ignore = "slow"]
fn failed_config_set_appendonly_changes_nothing() {
    for lock in ["file-lock yes\n", "file-lock no\n"] {
        let (server, mut client) = server_with_state(lock);
        // A regular file at the path of the AOF directory makes enabling the AOF fail.
        server.dir.write("appendonlydir", "");
        assert_rejections_change_nothing(&server, &mut client, &[("appendonly", "yes")]);
        std::fs::remove_file(server.dir.join("appendonlydir")).unwrap();
        assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    }
}

#[test]
fn config_set_bind_rebinds_the_same_port_and_rolls_back_on_conflict() {
    let server = Server::start();
    let mut client = server.client();
    let connects = |address: &str| TcpStream::connect((address, server.port)).is_ok();
    for (bind, second) in [("127.0.0.1", false), ("*", true), ("127.0.0.2 127.0.0.1", true), ("127.0.0.1", false)] {
        assert_eq!(client.call(&["CONFIG", "SET", "bind", bind]), status("OK"));
        assert_eq!((connects("127.0.0.1"), connects("127.0.0.2")), (true, second), "{bind}");
    }
    // Another socket holds the port on a different address, so binding the wildcard address fails.
    let other = std::net::TcpListener::bind(("127.0.0.3", server.port)).unwrap();
    assert_matches!(client.call(&["CONFIG", "SET", "bind", "*"]), Reply::Error(_));
    assert_eq!(client.config("bind"), "127.0.0.1");
    assert_eq!(server.client().call(&["ECHO", "still here"]), bulk("still here"));
    stop_listening(other);
    assert_eq!(client.call(&["CONFIG", "SET", "bind", "*"]), status("OK"));
}
