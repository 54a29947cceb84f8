//! Tests that jobs, replies and messages reach the right client, complete and in order.
//!
//! Covers clients that disconnect while blocked, half-close, read slowly, stay idle, exceed a limit, suppress replies,
//! or WAIT for another client's write.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{is_redis, is_timeout, start_replica};
use crate::harness::socket_state::socket_state;
use crate::harness::{Client, Reply, Server, TEST_TIMEOUT, bulk, encode_request, status, wait_until};

#[track_caller]
fn wait_for_blocked(client: &mut Client, count: usize) {
    wait_until("the consumers to block", || client.info("blocked_clients") == count.to_string());
}

#[test]
fn blpop_skips_disconnected_client_and_serves_next_one() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let (mut client, mut other) = (server.client(), server.client());
    if is_redis(&mut client) {
        return; // Redis 7.0.15 serves the disconnected client if it sees the EOF and the push in the same event loop iteration.
    }
    for round in 0..20 {
        let mut leaves = server.client();
        leaves.send(&["BLPOP", "jobs", "0"]);
        wait_for_blocked(&mut client, 1);
        let mut stays = Client::try_connect(server.port, Duration::from_secs(2)).unwrap();
        stays.send(&["BLPOP", "jobs", "0"]);
        wait_for_blocked(&mut client, 2);
        // In every other round, keep the server busy so that it sees the disconnect and the push together.
        let busy = round % 2 == 1;
        if busy {
            other.send(&["DEBUG", "SLEEP", "0.05"]);
            other.wait_until_read();
        }
        let port = leaves.port();
        drop(leaves);
        wait_until("the FIN to arrive", || socket_state(server.port, port).is_none_or(|end| !end.is_established));
        let job = round.to_string();
        assert_eq!(client.call(&["RPUSH", "jobs", &job]), Reply::Int(1));
        let got = stays.try_reply().unwrap_or_else(|e| {
            let (left, waiting) = (client.call(&["LLEN", "jobs"]), client.info("blocked_clients"));
            panic!("job {job} was not delivered ({e}): {left:?} in the list, {waiting} clients still blocked")
        });
        assert_eq!(got, Reply::Array(vec![bulk("jobs"), bulk(&job)]));
        if busy {
            other.reply();
        }
    }
}

#[test]
fn half_closed_client_still_gets_its_reply() {
    let server = Server::start();
    for n in 1..=60 {
        let mut client = server.client();
        client.send(&["INCR", "n"]);
        client.half_close();
        assert_eq!(client.read_until_closed(), format!(":{n}\r\n").into_bytes(), "connection {n}");
    }
}

#[test]
fn idle_timeout_spares_blocked_monitoring_and_slow_reading_clients() {
    let server = Server::with_config("save \"\"\ntimeout 2\n");
    if is_redis(&mut server.client()) {
        return; // The Redis 7.0 cron may close a just unblocked client as idle before sending its reply.
    }
    let value = "0123456789abcdef".repeat(2 << 20);
    server.client().call(&["SET", "big", &value]);
    let mut workers: Vec<Client> = (0..4).map(|_| server.client()).collect();
    // The jobs go to the workers in the order in which the server has read their requests.
    for worker in &mut workers {
        worker.send(&["BLPOP", "jobs", "0"]);
        worker.wait_until_read();
    }
    let mut monitor = server.client();
    assert_eq!(monitor.call(&["MONITOR"]), status("OK"));
    // This read takes longer than the idle `timeout`, so the blocked clients and the MONITOR client also wait longer
    // than that.
    read_slowly(server.port, value.len(), Duration::from_millis(3_200));
    let mut client = server.client();
    for (n, worker) in workers.iter_mut().enumerate() {
        client.call(&["RPUSH", "jobs", &n.to_string()]);
        worker.reply();
    }
    // Simulate work on the jobs, long enough for cron to check every client.
    client.wait_server_ms(400);
    for worker in &mut workers {
        worker.send(&["INCR", "results"]);
        assert_matches!(
            worker.try_reply(),
            Ok(Reply::Int(_)),
            "a worker was disconnected before it could store its result"
        );
    }
    while !monitor.reply().text().contains("results") {}
}

/// Reads the value of `big`, spreading the reads evenly over `time`. If the reader falls behind schedule, it catches up
/// at once, because the server may close a client to which nothing can be sent for `timeout`.
#[track_caller]
fn read_slowly(port: u16, length: usize, time: Duration) {
    let mut slow = TcpStream::connect(("127.0.0.1", port)).unwrap();
    slow.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    slow.write_all(&encode_request(&["GET", "big"])).unwrap();
    let total = format!("${length}\r\n\r\n").len() + length;
    let (began, mut got, mut buf) = (Instant::now(), 0, vec![0; total / 40]);
    while got < total {
        match slow.read(&mut buf) {
            Ok(0) | Err(_) => panic!("the reply was cut after {got} of {total} bytes"),
            Ok(n) => got += n,
        }
        thread::sleep(time.mul_f64(got as f64 / total as f64).saturating_sub(began.elapsed()));
    }
}

#[test]
fn idle_timeout_spares_clients_that_sent_requests_during_slow_command() {
    let server = Server::with_config("save \"\"\ntimeout 1\nenable-debug-command yes\n");
    if is_redis(&mut server.client()) {
        return; // The Redis 7.0 cron may close a client as idle before reading its pending request.
    }
    let mut clients: Vec<Client> = (0..30).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| drop(client.call(&["PING"])));
    let mut sleeper = server.client();
    sleeper.send(&["DEBUG", "SLEEP", "2.2"]);
    sleeper.wait_until_read();
    clients.iter_mut().for_each(|client| client.send(&["INCR", "n"]));
    let ran = clients.iter_mut().filter_map(|client| client.try_reply().ok()).count();
    assert_eq!(ran, 30, "requests that were run");
}

/// Returns the reply to `request`, or `None` if the connection was closed. A trailing ECHO detects a truncated reply
/// that still parses.
fn complete_reply_or_closed(client: &mut Client, request: &[&str]) -> Option<Reply> {
    client.send(request);
    client.send(&["ECHO", "behind it"]);
    let read = client.try_reply().and_then(|reply| Ok((reply, client.try_reply()?)));
    match read {
        Ok((reply, next)) => {
            assert_eq!(next, bulk("behind it"), "the next reply, after {}", request[0]);
            Some(reply)
        }
        Err(e) => {
            assert!(!is_timeout(&e), "{} hangs and the connection stays open", request[0]);
            None
        }
    }
}

#[test]
fn maxmemory_clients_sends_complete_reply_or_closes_connection() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory-clients 200kb\n");
    let mut client = server.client();
    client.call(&["DEBUG", "POPULATE", "20000"]);
    client.call(&["EVAL", "for i = 1, 20000 do redis.call('SADD', 'set', 'member:' .. i) end", "0"]);
    let requests =
        [&["KEYS", "*"][..], &["SRANDMEMBER", "set", "-30000"], &["SMEMBERS", "set"], &["SORT", "set", "ALPHA"]];
    for request in requests {
        let mut client = Client::try_connect(server.port, Duration::from_secs(5)).unwrap();
        if let Some(reply) = complete_reply_or_closed(&mut client, request) {
            let wanted = if request[0] == "SRANDMEMBER" { 30_000 } else { 20_000 };
            assert!(reply.list().len() >= wanted, "{} gives {} of {wanted}", request[0], reply.list().len());
        }
    }
}

#[test]
fn pipeline_switches_to_normal_output_limit_after_unsubscribe() {
    for leave in ["UNSUBSCRIBE", "RESET"] {
        let server = Server::with_config("save \"\"\nclient-output-buffer-limit pubsub 1mb 0 0\n");
        let mut client = Client::try_connect(server.port, Duration::from_secs(5)).unwrap();
        client.call(&["SET", "big", &"v".repeat(1 << 20)]);
        client.call(&["HELLO", "3"]);
        client.call(&["SUBSCRIBE", "channel"]);
        let pipeline =
            [encode_request(&[leave]), encode_request(&["GET", "big"]).repeat(20), encode_request(&["ECHO", "end"])];
        client.send_raw(&pipeline.concat());
        let mut reply = || client.try_reply().unwrap_or_else(|e| panic!("no reply after {leave}: {e}"));
        while reply() != bulk("end") {}
    }
}

#[test]
fn client_reply_skip_and_off_apply_to_blocking_commands() {
    let server = Server::start();
    for (mode, wait) in [("SKIP", "BLPOP"), ("OFF", "BLPOP"), ("SKIP", "BLMOVE"), ("SKIP", "BZPOPMIN")] {
        let (mut blocked, mut client) = (server.client(), server.client());
        blocked.send(&["CLIENT", "REPLY", mode]);
        match wait {
            "BLMOVE" => blocked.send(&["BLMOVE", "q", "done", "LEFT", "LEFT", "0"]),
            _ => blocked.send(&[wait, "q", "0"]),
        }
        wait_for_blocked(&mut client, 1);
        if wait == "BZPOPMIN" {
            client.call(&["ZADD", "q", "1", "job"]);
        } else {
            client.call(&["RPUSH", "q", "job"]);
        }
        wait_for_blocked(&mut client, 0);
        if mode == "OFF" {
            blocked.send(&["CLIENT", "REPLY", "ON"]);
            assert_eq!(blocked.reply(), status("OK"), "{wait} after CLIENT REPLY {mode}");
        }
        assert_eq!(blocked.call(&["ECHO", "mine"]), bulk("mine"), "{wait} after CLIENT REPLY {mode}");
    }
}

#[test]
fn wait_covers_writes_of_other_clients() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let replica = start_replica(&server, "");
    let (mut writer, mut client) = (server.client(), server.client());
    assert_eq!(writer.call(&["SET", "k", "1"]), status("OK"));
    assert_eq!(writer.call(&["WAIT", "1", "0"]), Reply::Int(1));
    replica.signal(Signal::SIGSTOP);
    writer.call(&["SET", "k", "2"]);
    assert_eq!(client.call(&["GET", "k"]), bulk("2"));
    let counted = client.call(&["WAIT", "1", "50"]);
    replica.signal(Signal::SIGCONT);
    assert_eq!(counted, Reply::Int(0), "the value that this client has read is not replicated yet");
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
}

#[test]
fn blocked_xread_on_replica_is_unblocked_when_master_changes() {
    let [first, second] = ["", ""].map(|_| Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n"));
    let replica = start_replica(&first, "");
    let (mut reader, mut client) = (replica.client(), replica.client());
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]);
    wait_for_blocked(&mut client, 1);
    client.call(&["REPLICAOF", "127.0.0.1", &second.port.to_string()]);
    let reply = reader.reply();
    assert_matches!(&reply, Reply::Error(text) if text.starts_with("UNBLOCKED"), "{reply:?}");
}

/// Returns a RESP3 client with CLIENT TRACKING enabled.
fn tracking_client(server: &Server, options: &[&str]) -> Client {
    let mut client = Client::try_connect(server.port, Duration::from_secs(3)).unwrap();
    client.call(&["HELLO", "3"]);
    assert_eq!(client.call(&[&["CLIENT", "TRACKING", "ON"], options].concat()), status("OK"));
    client
}

/// Returns the types of the pending push messages, using an ECHO to mark their end.
fn drain_pushes(client: &mut Client) -> Vec<String> {
    client.send(&["ECHO", "end of pushes"]);
    let mut pushes = Vec::new();
    loop {
        match client.reply() {
            Reply::Push(items) => pushes.push(items[0].text()),
            reply if reply == bulk("end of pushes") => return pushes,
            reply => panic!("not a push: {reply:?}"),
        }
    }
}

#[test]
fn tracking_redirect_to_just_killed_client_reports_redir_broken() {
    let server = Server::start();
    let (mut target, mut client) = (server.client(), server.client());
    let Reply::Int(id) = target.call(&["CLIENT", "ID"]) else { panic!("no id") };
    let id = id.to_string();
    let mut tracker = tracking_client(&server, &["REDIRECT", &id]);
    tracker.call(&["GET", "k"]);
    let requests = [&["CLIENT", "KILL", "ID", &id][..], &["SET", "k", "1"]];
    client.send_raw(&requests.map(encode_request).concat());
    assert_eq!((client.reply(), client.reply()), (Reply::Int(1), status("OK")));
    assert_eq!(drain_pushes(&mut tracker), ["tracking-redir-broken"]);
}

#[test]
fn tracking_noloop_reports_writes_of_unblocked_client() {
    let server = Server::start();
    let (mut tracker, mut blocked, mut client) =
        (tracking_client(&server, &["NOLOOP"]), server.client(), server.client());
    tracker.call(&["GET", "done"]);
    blocked.send(&["BLMOVE", "jobs", "done", "LEFT", "LEFT", "0"]);
    wait_for_blocked(&mut client, 1);
    // RPUSH unblocks the BLMOVE client. The write to `done` counts as made by that client, not by the tracking client,
    // so the tracking client gets an invalidation for it.
    tracker.call(&["RPUSH", "jobs", "job"]);
    assert_eq!(blocked.reply(), bulk("job"));
    assert_eq!(drain_pushes(&mut tracker), ["invalidate"]);
}

#[test]
fn client_caching_applies_only_to_next_command() {
    let server = Server::start();
    let mut tracker = tracking_client(&server, &["OPTIN"]);
    tracker.call(&["CLIENT", "CACHING", "YES"]);
    assert_matches!(tracker.call(&["NO-SUCH-COMMAND"]), Reply::Error(_));
    tracker.call(&["GET", "k"]);
    server.client().call(&["SET", "k", "1"]);
    assert!(drain_pushes(&mut tracker).is_empty(), "the next command was the unknown one");
}

#[test]
fn keyspace_events_are_sent_when_transaction_later_disables_them() {
    let server = Server::with_config("save \"\"\nnotify-keyspace-events KEA\n");
    let (mut subscriber, mut client) = (server.client(), server.client());
    subscriber.call(&["SUBSCRIBE", "__keyspace@0__:k"]);
    client.call(&["MULTI"]);
    client.call(&["SET", "k", "1"]);
    client.call(&["CONFIG", "SET", "notify-keyspace-events", ""]);
    client.call(&["EXEC"]);
    client.call(&["PUBLISH", "__keyspace@0__:k", "end"]);
    assert_eq!(subscriber.reply().list()[2], bulk("set"));
}

#[test]
fn errorstats_counts_oom_after_many_custom_error_codes() {
    let server = Server::start();
    let mut client = server.client();
    for n in 0..140 {
        client.call(&["EVAL", &format!("return redis.error_reply('KIND{n} of an error')"), "0"]);
    }
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(client.call(&["SET", "k", "1"]).text().starts_with("OOM"));
    assert_eq!(client.info("errorstat_OOM"), "count=1");
}
