//! Broadcast tracking under ACL rules: a client receives only the names of keys that its user may read.

use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, status};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sends the commands in one write, so that they run in one event loop iteration.
fn send_together(client: &mut Client, lines: &[&str]) {
    client.send_raw(&lines.iter().flat_map(|line| encode_request(&words(line))).collect::<Vec<_>>());
}

#[track_caller]
fn run(client: &mut Client, lines: &[&str]) {
    send_together(client, lines);
    for line in lines {
        let reply = client.reply();
        assert!(!matches!(reply, Reply::Error(_) | Reply::Push(_)), "{line}: {reply:?}");
    }
}

/// Creates a user with `rules`, and returns a RESP3 client of that user that tracks all keys.
fn tracker(server: &Server, user: &str, rules: &str, options: &str) -> Client {
    run(&mut server.client(), &[&format!("ACL SETUSER {user} on nopass +@all {rules}")]);
    let mut client = server.client();
    run(&mut client, &[&format!("HELLO 3 AUTH {user} any"), &format!("CLIENT TRACKING ON {options}")]);
    client
}

/// Returns the invalidation messages that have been sent to a RESP3 client, each as its keys joined with spaces.
fn received(client: &mut Client) -> Vec<String> {
    let mut messages = Vec::new();
    // The first PING can run in the event loop iteration at whose end the messages are sent.
    for _ in 0..2 {
        client.send(&["PING"]);
        loop {
            match client.reply() {
                Reply::Push(parts) => {
                    messages.push(parts[1].list().iter().map(Reply::text).collect::<Vec<_>>().join(" "))
                }
                reply if reply == status("PONG") => break,
                reply => assert_eq!(reply, status("OK")),
            }
        }
    }
    messages
}

#[test]
fn bcast_names_only_keys_that_the_user_may_read() {
    let server = Server::start();
    let cases: [(&str, &str, &[&str]); 7] = [
        ("shop", "~shop:*", &["shop:1"]),
        ("shop", "~shop:*", &["shop:1"]),
        ("reader", "%R~pay:* %W~shop:*", &["pay:1"]),
        ("selectors", "~shop:* (%R~log:* +get)", &["log:1 shop:1"]),
        ("other", "~other:*", &[]),
        ("all-keys", "%R~* -@dangerous", &["log:1 pay:1 shop:1"]),
        ("admin", "~* &*", &["log:1 pay:1 shop:1"]),
    ];
    let mut clients = cases.map(|(user, rules, _)| tracker(&server, user, rules, "BCAST"));
    run(&mut server.client(), &["MSET shop:1 v pay:1 v log:1 v"]);
    for (client, (user, _, expected)) in clients.iter_mut().zip(cases) {
        assert_eq!(received(client), expected, "{user}");
    }
}

#[test]
fn bcast_obeys_the_databases_of_each_selector() {
    let server = Server::start();
    let mut client = tracker(&server, "app", "~* db=1 (~b* db=2)", "BCAST");
    let writes = ["MSET a0 v b0 v both v", "SELECT 1", "MSET a1 v both v", "SELECT 2", "MSET a2 v b2 v"];
    run(&mut server.client(), &[&["MULTI"], &writes[..], &["EXEC"]].concat());
    assert_eq!(received(&mut client), ["a1 b2 both"]);
}

#[test]
fn bcast_with_noloop_obeys_key_permissions() {
    let server = Server::start();
    let mut client = tracker(&server, "shop", "~shop:*", "BCAST NOLOOP");
    run(&mut client, &["SET shop:own v"]);
    run(&mut server.client(), &["MSET shop:1 v pay:1 v"]);
    assert_eq!(received(&mut client), ["shop:1"]);
}

#[test]
fn bcast_redirect_uses_the_permissions_of_the_tracking_client_until_its_user_is_deleted() {
    let server = Server::start();
    let mut target = server.client();
    run(&mut target, &["HELLO 3"]);
    let Reply::Int(id) = target.call(&["CLIENT", "ID"]) else { panic!("CLIENT ID returns an integer") };
    let mut client = tracker(&server, "shop", "~shop:*", &format!("BCAST REDIRECT {id}"));
    run(&mut server.client(), &["MSET shop:1 v pay:1 v"]);
    assert_eq!(received(&mut target), ["shop:1"]);

    run(&mut server.client(), &["MULTI", "SET shop:2 v", "ACL DELUSER shop", "SET pay:2 v", "EXEC"]);
    assert_eq!(received(&mut target), ["shop:2"]);
    assert_eq!(client.read_until_closed(), b"");
}

/// The client may have cached a key that was modified just before it lost access.
#[test]
fn bcast_uses_the_permissions_at_the_time_of_the_write() {
    let dir = TempDir::new();
    let file = dir.write("users.acl", "user app on nopass +@all ~c*\nuser last on nopass +@all ~d*\n");
    let server = Server::in_dir(dir, &format!("save \"\"\naclfile {file}\n"));
    let (mut client, mut admin) = (tracker(&server, "app", "allkeys allchannels", "BCAST"), server.client());
    run(&mut admin, &["MULTI", "SET a1 v", "ACL SETUSER app resetkeys ~b*", "MSET a2 v b2 v", "EXEC"]);
    assert_eq!(received(&mut client), ["a1", "b2"]);
    run(&mut admin, &["MULTI", "SET b3 v", "ACL LOAD", "MSET b4 v c4 v", "EXEC"]);
    assert_eq!(received(&mut client), ["b3", "c4"]);
    send_together(&mut client, &["SET c5 v", "AUTH last any", "SET d6 v"]);
    assert_eq!(received(&mut client), ["c5", "d6"]);
    assert_eq!(client.call(&["ACL", "WHOAMI"]), bulk("last"));
}
