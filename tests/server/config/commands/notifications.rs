//! The letters of `notify-keyspace-events` that come from Redis 8.8.

use crate::harness::{Client, Server, status};

/// Starts a server with these letters, and returns it with a client and a subscriber to all channels.
fn subscribed(letters: &str) -> (Server, Client, Client) {
    let server = Server::with_config(&format!("notify-keyspace-events {letters}\n"));
    let (client, mut subscriber) = (server.client(), server.client());
    subscriber.call(&["PSUBSCRIBE", "*"]);
    (server, client, subscriber)
}

fn next_message(subscriber: &mut Client) -> String {
    let message = subscriber.reply();
    format!("{} {}", message.list()[2].text(), message.list()[3].text())
}

/// Runs a command, and returns the channel and the text of each message that it causes.
fn messages(client: &mut Client, subscriber: &mut Client, line: &str) -> Vec<String> {
    client.call(&line.split(' ').collect::<Vec<_>>());
    client.call(&["PUBLISH", "last", "message"]);
    std::iter::repeat_with(|| next_message(subscriber)).take_while(|message| message != "last message").collect()
}

#[test]
fn replacing_a_value_raises_overwritten_and_type_changed() {
    let (_server, mut client, mut subscriber) = subscribed("Koc");
    let cases: [(&str, &[&str]); 10] = [
        ("MSET k 1 text 1", &[]),
        ("SADD set a", &[]),
        ("INCR k", &[]),
        ("INCREX k", &[]),
        ("SET k v NX", &[]),
        ("SET k v", &["overwritten"]),
        ("SUNIONSTORE k set", &["overwritten", "type_changed"]),
        ("COPY set k REPLACE", &["overwritten"]),
        ("RENAME text k", &["overwritten", "type_changed"]),
        ("DEL k", &[]),
    ];
    for (line, events) in cases {
        let expected: Vec<_> = events.iter().map(|event| format!("__keyspace@0__:k {event}")).collect();
        assert_eq!(messages(&mut client, &mut subscriber, line), expected, "{line}");
    }
}

#[test]
fn subkey_channels_name_the_affected_fields() {
    let (_server, mut client, mut subscriber) = subscribed("hSTIV");
    let expected = [
        "__subkeyspace@0__:h hset|2:id,1:x",
        "__subkeyevent@0__:hset 1:h|2:id,1:x",
        "__subkeyspaceitem@0__:h\nid hset",
        "__subkeyspaceitem@0__:h\nx hset",
        "__subkeyspaceevent@0__:hset|h 2:id,1:x",
    ];
    assert_eq!(messages(&mut client, &mut subscriber, "HSET h id 1 x 2"), expected);
    assert_eq!(client.call(&["CONFIG", "SET", "notify-keyspace-events", "hS"]), status("OK"));
    for (line, message) in [
        ("HINCRBY h n 1", "hincrby|1:n"),
        ("HEXPIRE h 900 FIELDS 2 missing x", "hexpire|1:x"),
        ("HPERSIST h FIELDS 2 id x", "hpersist|1:x"),
        ("HDEL h missing n", "hdel|1:n"),
    ] {
        assert_eq!(messages(&mut client, &mut subscriber, line), [format!("__subkeyspace@0__:h {message}")]);
    }
    client.call(&["HPEXPIRE", "h", "1", "FIELDS", "1", "x"]);
    assert_eq!(next_message(&mut subscriber), "__subkeyspace@0__:h hexpire|1:x");
    assert_eq!(next_message(&mut subscriber), "__subkeyspace@0__:h hexpired|1:x");
}
