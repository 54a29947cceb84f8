//! Clients that wait for lists: who is served, in which order, and what ends a wait.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

/// Sends a command that blocks, and returns when the server has parked it.
fn park(watcher: &mut Client, client: &mut Client, command: &[&str]) {
    let before: u64 = watcher.info("blocked_clients").parse().expect("a number");
    client.send(command);
    wait_until("the client to block", || watcher.info("blocked_clients").parse() == Ok(before + 1));
}

fn pair(key: &str, element: &str) -> Reply {
    Reply::Array(vec![bulk(key), bulk(element)])
}

#[test]
fn first_come_first_served_and_each_element_once() {
    let server = Server::start();
    let mut pusher = server.client();
    let mut waiters: Vec<Client> = (0..3).map(|_| server.client()).collect();
    for waiter in &mut waiters {
        park(&mut pusher, waiter, &["BLPOP", "list", "0"]);
    }
    assert_eq!(pusher.ask(&["RPUSH", "list", "a", "b"]), Reply::Int(2));
    assert_eq!(waiters[0].reply(), pair("list", "a"));
    assert_eq!(waiters[1].reply(), pair("list", "b"));
    assert_eq!(pusher.info("blocked_clients"), "1");
    assert_eq!(pusher.ask(&["EXISTS", "list"]), Reply::Int(0));
    assert_eq!(pusher.ask(&["LPUSH", "list", "c"]), Reply::Int(1));
    assert_eq!(waiters[2].reply(), pair("list", "c"));
    assert_eq!(pusher.info("total_blocking_keys"), "0");
}

#[test]
fn of_several_keys_the_one_that_was_ready_first_counts() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    park(&mut pusher, &mut waiter, &["BLPOP", "one", "two", "0"]);
    pusher.ask(&["MULTI"]);
    pusher.ask(&["RPUSH", "two", "2"]);
    pusher.ask(&["RPUSH", "one", "1"]);
    pusher.ask(&["EXEC"]);
    assert_eq!(waiter.reply(), pair("two", "2"));
    assert_eq!(pusher.ask(&["LLEN", "one"]), Reply::Int(1));
    park(&mut pusher, &mut waiter, &["BLMPOP", "0", "3", "a", "b", "c", "RIGHT", "COUNT", "2"]);
    pusher.ask(&["RPUSH", "b", "1", "2", "3"]);
    let elements = Reply::Array(vec![bulk("3"), bulk("2")]);
    assert_eq!(waiter.reply(), Reply::Array(vec![bulk("b"), elements]));
}

#[test]
fn what_a_served_client_pushes_serves_the_next() {
    let server = Server::start();
    let mut pusher = server.client();
    let (mut first, mut second, mut last) = (server.client(), server.client(), server.client());
    park(&mut pusher, &mut last, &["BLPOP", "c", "0"]);
    park(&mut pusher, &mut second, &["BRPOPLPUSH", "b", "c", "0"]);
    park(&mut pusher, &mut first, &["BLMOVE", "a", "b", "LEFT", "RIGHT", "0"]);
    assert_eq!(pusher.ask(&["RPUSH", "a", "x"]), Reply::Int(1));
    assert_eq!(first.reply(), bulk("x"));
    assert_eq!(second.reply(), bulk("x"));
    assert_eq!(last.reply(), pair("c", "x"));
    assert_eq!(pusher.ask(&["DBSIZE"]), Reply::Int(0));
}

#[test]
fn a_key_of_another_type_leaves_them_waiting_and_a_bad_target_ends_the_wait() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    park(&mut pusher, &mut waiter, &["BLPOP", "k", "0"]);
    pusher.ask(&["SET", "k", "v"]);
    assert_eq!(pusher.info("blocked_clients"), "1");
    pusher.ask(&["DEL", "k"]);
    pusher.ask(&["RPUSH", "k", "x"]);
    assert_eq!(waiter.reply(), pair("k", "x"));
    pusher.ask(&["SET", "target", "v"]);
    park(&mut pusher, &mut waiter, &["BLMOVE", "k", "target", "LEFT", "LEFT", "0"]);
    pusher.ask(&["RPUSH", "k", "y"]);
    assert_eq!(waiter.reply(), error("WRONGTYPE Operation against a key holding the wrong kind of value"));
    assert_eq!(pusher.ask(&["LRANGE", "k", "0", "-1"]), Reply::Array(vec![bulk("y")]));
}

#[test]
fn nobody_sees_what_a_transaction_takes_back() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    park(&mut pusher, &mut waiter, &["BLPOP", "k", "0"]);
    pusher.ask(&["MULTI"]);
    pusher.ask(&["RPUSH", "k", "gone"]);
    pusher.ask(&["DEL", "k"]);
    pusher.ask(&["EXEC"]);
    assert_eq!(pusher.info("blocked_clients"), "1");
    pusher.ask(&["RPUSH", "k", "there"]);
    assert_eq!(waiter.reply(), pair("k", "there"));
}

#[test]
fn where_nobody_may_wait_the_answer_is_nothing() {
    let server = Server::start();
    let mut client = server.client();
    client.ask(&["MULTI"]);
    client.ask(&["BLPOP", "k", "0"]);
    client.ask(&["BLMOVE", "k", "l", "LEFT", "LEFT", "0"]);
    client.ask(&["BLMPOP", "0", "1", "k", "LEFT"]);
    client.send_raw(b"EXEC\r\n");
    assert_eq!(client.reply(), Reply::Array(vec![Reply::Nil, Reply::Nil, Reply::Nil]));
    for command in [&["BLMPOP", "0.01", "1", "k", "LEFT"][..], &["BLMOVE", "k", "l", "LEFT", "LEFT", "0.01"]] {
        assert_eq!(client.ask(command), Reply::Nil, "{command:?}");
    }
    assert_eq!(client.ask(&["PING"]), status("PONG"));
}

#[test]
fn a_move_to_the_same_list_serves_the_mover_again_and_again() {
    let server = Server::start();
    let (mut pusher, mut mover, mut popper) = (server.client(), server.client(), server.client());
    park(&mut pusher, &mut mover, &["BRPOPLPUSH", "k", "k", "0"]);
    park(&mut pusher, &mut popper, &["BLPOP", "k", "0"]);
    pusher.ask(&["RPUSH", "k", "x"]);
    assert_eq!(mover.reply(), bulk("x"));
    assert_eq!(popper.reply(), pair("k", "x"));
    assert_eq!(pusher.ask(&["EXISTS", "k"]), Reply::Int(0));
}

#[test]
fn who_waits_for_a_consumer_group_hears_why_it_waits_in_vain() {
    let server = Server::start();
    let (mut client, mut worker) = (server.client(), server.client());
    let no_group = "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    let wrong_type = "WRONGTYPE Operation against a key holding the wrong kind of value";
    let ends: [(&[&str], &str); 6] = [
        (&["DEL", "s"], no_group),
        (&["XGROUP", "DESTROY", "s", "g"], no_group),
        (&["FLUSHALL"], no_group),
        (&["SWAPDB", "0", "1"], no_group),
        (&["SET", "s", "v"], wrong_type),
        (&["EVAL", "redis.call('DEL', 's') return redis.call('SADD', 's', 'v')", "0"], wrong_type),
    ];
    for (end, answer) in ends {
        client.ask(&["FLUSHALL"]);
        client.ask(&["CONFIG", "RESETSTAT"]);
        client.ask(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
        park(&mut client, &mut worker, &["XREADGROUP", "GROUP", "g", "me", "BLOCK", "0", "STREAMS", "s", ">"]);
        client.ask(end);
        assert_eq!(worker.reply(), error(answer), "{end:?}");
        assert!(client.info("cmdstat_xreadgroup").ends_with("rejected_calls=0,failed_calls=1"));
        assert_eq!(client.info("total_error_replies"), "1");
    }
}

#[test]
fn what_another_consumer_leaves_pending_ends_a_wait_that_claims() {
    let server = Server::start();
    let (mut client, mut worker) = (server.client(), server.client());
    client.ask(&["XADD", "s", "1-0", "f", "v"]);
    client.ask(&["XGROUP", "CREATE", "s", "g", "0"]);
    client.ask(&["XREADGROUP", "GROUP", "g", "other", "STREAMS", "s", ">"]);
    let claim = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "0", "CLAIM", "200", "STREAMS", "s", ">"];
    park(&mut client, &mut worker, &claim);
    // Nobody writes meanwhile.
    assert!(matches!(worker.reply(), Reply::Array(streams) if streams.len() == 1));
    let owned = client.ask(&["XPENDING", "s", "g", "-", "+", "10", "me"]);
    assert!(matches!(owned, Reply::Array(entries) if entries.len() == 1));

    // A pause holds it up, and a wait with an end ends.
    park(&mut client, &mut worker, &claim);
    client.ask(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    client.ask(&["DEBUG", "SLEEP", "0.25"]);
    assert_eq!(client.info("blocked_clients"), "1");
    client.ask(&["CLIENT", "UNPAUSE"]);
    assert!(matches!(worker.reply(), Reply::Array(streams) if streams.len() == 1));
    let in_vain = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "20", "CLAIM", "100000", "STREAMS", "s", ">"];
    assert_eq!(worker.ask(&in_vain), Reply::Nil);
}

#[test]
fn those_who_leave_the_middle_of_a_queue_leave_the_order_of_the_others() {
    let server = Server::start();
    let (mut watcher, mut waiters) = (server.client(), [(); 9].map(|()| server.client()));
    let ids = waiters.each_mut().map(|waiter| match waiter.ask(&["CLIENT", "ID"]) {
        Reply::Int(id) => id.to_string(),
        other => panic!("{other:?}"),
    });
    waiters.iter_mut().for_each(|waiter| park(&mut watcher, waiter, &["BLPOP", "other", "jobs", "other", "0"]));
    for leaves in [4, 0, 8, 5] {
        assert_eq!(watcher.ask(&["CLIENT", "UNBLOCK", &ids[leaves]]), Reply::Int(1));
        waiters[leaves].reply();
    }
    park(&mut watcher, &mut waiters[0], &["BLPOP", "jobs", "0"]);
    watcher.ask(&["RPUSH", "jobs", "1", "2", "3", "6", "7", "0", "left"]);
    for served in [1, 2, 3, 6, 7, 0] {
        assert_eq!(waiters[served].reply(), pair("jobs", &served.to_string()));
    }
    watcher.ask(&["RPUSH", "other", "left"]);
    assert_eq!(watcher.ask(&["EXISTS", "jobs", "other"]), Reply::Int(2));
}
