//! Blocking commands: which clients are served, in which order, and what unblocks them.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

/// Sends a blocking command and waits until the server has blocked the client.
fn block_client(watcher: &mut Client, client: &mut Client, command: &[&str]) {
    let before: u64 = watcher.info("blocked_clients").parse().expect("a number");
    client.send(command);
    wait_until("the client to block", || watcher.info("blocked_clients").parse() == Ok(before + 1));
}

fn pair(key: &str, element: &str) -> Reply {
    Reply::Array(vec![bulk(key), bulk(element)])
}

#[test]
fn blpop_serves_clients_in_fifo_order_and_each_element_once() {
    let server = Server::start();
    let mut pusher = server.client();
    let mut waiters: Vec<Client> = (0..3).map(|_| server.client()).collect();
    for waiter in &mut waiters {
        block_client(&mut pusher, waiter, &["BLPOP", "list", "0"]);
    }
    assert_eq!(pusher.call(&["RPUSH", "list", "a", "b"]), Reply::Int(2));
    assert_eq!(waiters[0].reply(), pair("list", "a"));
    assert_eq!(waiters[1].reply(), pair("list", "b"));
    assert_eq!(pusher.info("blocked_clients"), "1");
    assert_eq!(pusher.call(&["EXISTS", "list"]), Reply::Int(0));
    assert_eq!(pusher.call(&["LPUSH", "list", "c"]), Reply::Int(1));
    assert_eq!(waiters[2].reply(), pair("list", "c"));
    assert_eq!(pusher.info("total_blocking_keys"), "0");
}

#[test]
fn multi_key_blocking_pop_uses_the_key_that_became_ready_first() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    block_client(&mut pusher, &mut waiter, &["BLPOP", "one", "two", "0"]);
    pusher.call(&["MULTI"]);
    pusher.call(&["RPUSH", "two", "2"]);
    pusher.call(&["RPUSH", "one", "1"]);
    pusher.call(&["EXEC"]);
    assert_eq!(waiter.reply(), pair("two", "2"));
    assert_eq!(pusher.call(&["LLEN", "one"]), Reply::Int(1));
    block_client(&mut pusher, &mut waiter, &["BLMPOP", "0", "3", "a", "b", "c", "RIGHT", "COUNT", "2"]);
    pusher.call(&["RPUSH", "b", "1", "2", "3"]);
    let elements = Reply::Array(vec![bulk("3"), bulk("2")]);
    assert_eq!(waiter.reply(), Reply::Array(vec![bulk("b"), elements]));
}

#[test]
fn blmove_push_unblocks_the_next_client() {
    let server = Server::start();
    let mut pusher = server.client();
    let (mut first, mut second, mut last) = (server.client(), server.client(), server.client());
    block_client(&mut pusher, &mut last, &["BLPOP", "c", "0"]);
    block_client(&mut pusher, &mut second, &["BRPOPLPUSH", "b", "c", "0"]);
    block_client(&mut pusher, &mut first, &["BLMOVE", "a", "b", "LEFT", "RIGHT", "0"]);
    assert_eq!(pusher.call(&["RPUSH", "a", "x"]), Reply::Int(1));
    assert_eq!(first.reply(), bulk("x"));
    assert_eq!(second.reply(), bulk("x"));
    assert_eq!(last.reply(), pair("c", "x"));
    assert_eq!(pusher.call(&["DBSIZE"]), Reply::Int(0));
}

#[test]
fn wrong_type_source_keeps_blocking_and_wrong_type_destination_fails() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    block_client(&mut pusher, &mut waiter, &["BLPOP", "k", "0"]);
    pusher.call(&["SET", "k", "v"]);
    assert_eq!(pusher.info("blocked_clients"), "1");
    pusher.call(&["DEL", "k"]);
    pusher.call(&["RPUSH", "k", "x"]);
    assert_eq!(waiter.reply(), pair("k", "x"));
    pusher.call(&["SET", "target", "v"]);
    block_client(&mut pusher, &mut waiter, &["BLMOVE", "k", "target", "LEFT", "LEFT", "0"]);
    pusher.call(&["RPUSH", "k", "y"]);
    assert_eq!(waiter.reply(), error("WRONGTYPE Operation against a key holding the wrong kind of value"));
    assert_eq!(pusher.call(&["LRANGE", "k", "0", "-1"]), Reply::Array(vec![bulk("y")]));
}

#[test]
fn blpop_ignores_a_push_deleted_in_the_same_transaction() {
    let server = Server::start();
    let (mut pusher, mut waiter) = (server.client(), server.client());
    block_client(&mut pusher, &mut waiter, &["BLPOP", "k", "0"]);
    pusher.call(&["MULTI"]);
    pusher.call(&["RPUSH", "k", "gone"]);
    pusher.call(&["DEL", "k"]);
    pusher.call(&["EXEC"]);
    assert_eq!(pusher.info("blocked_clients"), "1");
    pusher.call(&["RPUSH", "k", "there"]);
    assert_eq!(waiter.reply(), pair("k", "there"));
}

#[test]
fn blocking_commands_return_nil_in_multi_and_on_timeout() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["MULTI"]);
    client.call(&["BLPOP", "k", "0"]);
    client.call(&["BLMOVE", "k", "l", "LEFT", "LEFT", "0"]);
    client.call(&["BLMPOP", "0", "1", "k", "LEFT"]);
    client.send_raw(b"EXEC\r\n");
    assert_eq!(client.reply(), Reply::Array(vec![Reply::Nil, Reply::Nil, Reply::Nil]));
    for command in [&["BLMPOP", "0.01", "1", "k", "LEFT"][..], &["BLMOVE", "k", "l", "LEFT", "LEFT", "0.01"]] {
        assert_eq!(client.call(command), Reply::Nil, "{command:?}");
    }
    assert_eq!(client.call(&["PING"]), status("PONG"));
}

#[test]
fn brpoplpush_to_the_same_list_passes_the_element_to_the_next_client() {
    let server = Server::start();
    let (mut pusher, mut mover, mut popper) = (server.client(), server.client(), server.client());
    block_client(&mut pusher, &mut mover, &["BRPOPLPUSH", "k", "k", "0"]);
    block_client(&mut pusher, &mut popper, &["BLPOP", "k", "0"]);
    pusher.call(&["RPUSH", "k", "x"]);
    assert_eq!(mover.reply(), bulk("x"));
    assert_eq!(popper.reply(), pair("k", "x"));
    assert_eq!(pusher.call(&["EXISTS", "k"]), Reply::Int(0));
}

#[test]
fn blocked_xreadgroup_fails_when_its_stream_or_group_is_removed() {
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
        client.call(&["FLUSHALL"]);
        client.call(&["CONFIG", "RESETSTAT"]);
        client.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
        block_client(&mut client, &mut worker, &["XREADGROUP", "GROUP", "g", "me", "BLOCK", "0", "STREAMS", "s", ">"]);
        client.call(end);
        assert_eq!(worker.reply(), error(answer), "{end:?}");
        assert!(client.info("cmdstat_xreadgroup").ends_with("rejected_calls=0,failed_calls=1"));
        assert_eq!(client.info("total_error_replies"), "1");
    }
}

#[test]
fn blocked_xreadgroup_claim_is_served_by_an_idle_pending_entry() {
    let server = Server::start();
    let (mut client, mut worker) = (server.client(), server.client());
    client.call(&["XADD", "s", "1-0", "f", "v"]);
    client.call(&["XGROUP", "CREATE", "s", "g", "0"]);
    client.call(&["XREADGROUP", "GROUP", "g", "other", "STREAMS", "s", ">"]);
    let claim = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "0", "CLAIM", "200", "STREAMS", "s", ">"];
    block_client(&mut client, &mut worker, &claim);
    // No write occurs here: the blocked XREADGROUP CLAIM is served just because the pending entry has been idle long
    // enough.
    assert_matches!(worker.reply(), Reply::Array(streams) if streams.len() == 1);
    let owned = client.call(&["XPENDING", "s", "g", "-", "+", "10", "me"]);
    assert_matches!(owned, Reply::Array(entries) if entries.len() == 1);

    // CLIENT PAUSE delays a blocked XREADGROUP CLAIM, and the BLOCK timeout still applies.
    block_client(&mut client, &mut worker, &claim);
    client.call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    client.wait_server_ms(250);
    assert_eq!(client.info("blocked_clients"), "1");
    client.call(&["CLIENT", "UNPAUSE"]);
    assert_matches!(worker.reply(), Reply::Array(streams) if streams.len() == 1);
    let times_out = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "20", "CLAIM", "100000", "STREAMS", "s", ">"];
    assert_eq!(worker.call(&times_out), Reply::Nil);
}

#[test]
fn client_unblock_preserves_the_order_of_the_remaining_clients() {
    let server = Server::start();
    let (mut watcher, mut waiters) = (server.client(), [(); 9].map(|()| server.client()));
    let ids = waiters.each_mut().map(|waiter| match waiter.call(&["CLIENT", "ID"]) {
        Reply::Int(id) => id.to_string(),
        other => panic!("{other:?}"),
    });
    waiters.iter_mut().for_each(|waiter| block_client(&mut watcher, waiter, &["BLPOP", "other", "jobs", "other", "0"]));
    for leaves in [4, 0, 8, 5] {
        assert_eq!(watcher.call(&["CLIENT", "UNBLOCK", &ids[leaves]]), Reply::Int(1));
        waiters[leaves].reply();
    }
    block_client(&mut watcher, &mut waiters[0], &["BLPOP", "jobs", "0"]);
    watcher.call(&["RPUSH", "jobs", "1", "2", "3", "6", "7", "0", "left"]);
    for served in [1, 2, 3, 6, 7, 0] {
        assert_eq!(waiters[served].reply(), pair("jobs", &served.to_string()));
    }
    watcher.call(&["RPUSH", "other", "left"]);
    assert_eq!(watcher.call(&["EXISTS", "jobs", "other"]), Reply::Int(2));
}

#[test]
fn blmovem_waits_for_an_existing_list_to_grow_without_delaying_other_clients() {
    let server = Server::start();
    let (mut pusher, mut mover, mut popper) = (server.client(), server.client(), server.client());
    block_client(&mut pusher, &mut mover, &["BLMOVEM", "a", "b", "LEFT", "LEFT", "0", "EXACTLY", "3", "OBO"]);
    block_client(&mut pusher, &mut popper, &["BLPOP", "a", "0"]);
    pusher.call(&["RPUSH", "a", "0", "1"]);
    assert_eq!(popper.reply(), pair("a", "0"));
    pusher.call(&["RPUSH", "a", "3"]);
    assert_eq!(pusher.info("blocked_clients"), "1");
    pusher.call(&["LINSERT", "a", "BEFORE", "3", "2"]);
    assert_eq!(mover.reply().list(), ["3", "2", "1"].map(bulk));
}

/// Returns the IDs in the reply of XREAD or XREADGROUP for one stream.
fn entry_ids(reply: &Reply) -> Vec<String> {
    reply.list()[0].list()[1].list().iter().map(|entry| entry.list()[0].text()).collect()
}

#[test]
fn xadd_reruns_only_the_blocked_readers_that_it_serves_in_fifo_order() {
    // With these settings, OBJECT FREQ counts the lookups of a key.
    let server = Server::with_config("save \"\"\nmaxmemory-policy allkeys-lfu\nlfu-log-factor 0\nlfu-decay-time 0\n");
    let mut client = server.client();
    let groups = ["even", "odd"];
    for group in groups {
        client.call(&["XGROUP", "CREATE", "s", group, "$", "MKSTREAM"]);
    }
    let mut waiters: Vec<[Client; 3]> = (0..10).map(|_| [(); 3].map(|()| server.client())).collect();
    for (n, [even, odd, reader]) in waiters.iter_mut().enumerate() {
        for (group, consumer) in groups.into_iter().zip([even, odd]) {
            let read = ["XREADGROUP", "GROUP", group, &format!("c{n}"), "BLOCK", "0", "STREAMS", "s", ">"];
            block_client(&mut client, consumer, &read);
        }
        let read = ["XREAD", "BLOCK", "0", "STREAMS", "other", "s", "99-0", &format!("{n}-1")];
        block_client(&mut client, reader, &read);
    }
    let lookups = |client: &mut Client| match client.call(&["OBJECT", "FREQ", "s"]) {
        Reply::Int(count) if count < 255 => count,
        other => panic!("{other:?}"),
    };
    let mut costs = Vec::new();
    for (n, served) in waiters.iter_mut().enumerate() {
        let (id, before) = (format!("{n}-2"), lookups(&mut client));
        client.call(&["XADD", "s", &id, "f", "v"]);
        for waiter in served {
            assert_eq!(entry_ids(&waiter.reply()), [id.as_str()]);
        }
        assert_eq!(client.info("blocked_clients"), (27 - 3 * n).to_string());
        costs.push(lookups(&mut client) - before);
    }
    assert!(costs.iter().all(|cost| *cost == costs[9]), "the work depends on the remaining clients: {costs:?}");
}

#[test]
fn xadd_keeps_blocked_consumers_seen_and_recreates_deleted_ones() {
    let server = Server::start();
    let (mut client, mut workers) = (server.client(), [(); 4].map(|()| server.client()));
    client.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    // The maximum ID means the same as `>`.
    let ids = [">", ">", ">", "18446744073709551615-18446744073709551615"];
    for ((worker, name), id) in workers.iter_mut().zip(["a", "b", "c", "d"]).zip(ids) {
        block_client(&mut client, worker, &["XREADGROUP", "GROUP", "g", name, "BLOCK", "0", "STREAMS", "s", id]);
    }
    let field = |map: &Reply, name: &str| map.list().chunks(2).find(|pair| pair[0] == bulk(name)).unwrap()[1].clone();
    let seen_times = |client: &mut Client| -> Vec<i64> {
        let groups = field(&client.call(&["XINFO", "STREAM", "s", "FULL"]), "groups");
        let time = |consumer: &Reply| match field(consumer, "seen-time") {
            Reply::Int(time) => time,
            other => panic!("{other:?}"),
        };
        field(&groups.list()[0], "consumers").list().iter().map(time).collect()
    };
    let before = seen_times(&mut client);
    client.wait_server_ms(5);
    client.call(&["XGROUP", "DELCONSUMER", "s", "g", "c"]);
    client.call(&["XADD", "s", "1-1", "f", "v"]);
    assert_eq!(entry_ids(&workers[0].reply()), ["1-1"]);
    let after = seen_times(&mut client);
    assert!(after.len() == 4 && after.iter().zip(&before).all(|(after, before)| after > before), "{after:?}");
    assert_eq!(client.info("blocked_clients"), "3");
    for (worker, id) in workers[1..].iter_mut().zip(["2-1", "3-1", "4-1"]) {
        client.call(&["XADD", "s", id, "f", "v"]);
        assert_eq!(entry_ids(&worker.reply()), [id]);
    }
}

#[test]
fn swapdb_serves_the_blocked_clients_of_both_databases_only() {
    let server = Server::start();
    let (mut client, mut waiters) = (server.client(), [(); 3].map(|()| server.client()));
    for (waiter, (db, key)) in waiters.iter_mut().zip([("0", "b"), ("1", "a"), ("2", "a")]) {
        waiter.call(&["SELECT", db]);
        block_client(&mut client, waiter, &["BLPOP", "missing", key, "0"]);
    }
    client.call(&["RPUSH", "a", "from 0"]);
    client.call(&["SELECT", "1"]);
    client.call(&["RPUSH", "b", "from 1"]);
    assert_eq!(client.info("total_blocking_keys"), "6");
    client.call(&["SWAPDB", "0", "1"]);
    assert_eq!([waiters[0].reply(), waiters[1].reply()], [pair("b", "from 1"), pair("a", "from 0")]);
    assert_eq!(client.info("total_blocking_keys"), "2");
}
