//! Correct writes that have found other values because of the mistake: removals, pops, sums and consumer groups.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{HISTORY, Incident, START, assert_says, follow, run_undo, send, start_relay, undo, values};
use crate::harness::{Client, Reply, Server, program, status};

fn elements(server: &Server, command: &str) -> String {
    let reply = server.client().call(&command.split(' ').collect::<Vec<_>>());
    reply.list().iter().map(Reply::text).collect::<Vec<_>>().join(" ")
}

#[test]
fn undo_keeps_removals_that_found_nothing_also_from_the_files_of_a_replica() {
    for read_only in ["yes", "no"] {
        let [master, replica] =
            [(); 2].map(|()| Server::with_config(&format!("{HISTORY}replica-read-only {read_only}\n")));
        follow(&replica, &master);
        send(
            master.client(),
            "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1;HSET h x 1 y 1 z 1;SADD s x y;ZADD z 1 x 2 y;RPUSH l x y",
        );
        send(master.client(), "FLUSHALL;DEL a;UNLINK b;GETDEL c;DELEX d;EXPIRE e 0;EVAL redis.call('del','f') 0");
        send(master.client(), "MULTI;HDEL h x;HGETDEL h FIELDS 1 z;SREM s x;EXEC;ZREM z x;LREM l 1 x");
        replica.client().call(&["DEL", "missing"]);
        assert_says(&undo(&replica, "last-flush --yes"), 0, "do not return: 6");
        assert_eq!(values(&master, "a b c d e f g"), "- - - - - - 1");
        for command in ["HKEYS h", "SMEMBERS s", "ZRANGE z 0 -1", "LRANGE l 0 -1"] {
            assert_eq!(elements(&master, command), "y", "{command}");
        }
    }
}

#[test]
fn removal_that_finds_nothing_is_logged_only_with_a_history_and_has_no_other_effect() {
    let server = Server::with_config(&format!("{HISTORY}notify-keyspace-events KEA\n"));
    let (mut watcher, mut subscriber) = (server.client(), server.client());
    let file = watcher.info("aof_current_file");
    watcher.call(&["WATCH", "logged"]);
    subscriber.call(&["PSUBSCRIBE", "*"]);
    assert_eq!(server.client().call(&["DEL", "logged"]), Reply::Int(0));
    assert_eq!(watcher.try_call(&[&["MULTI"], &["PING"], &["EXEC"]]).unwrap().list(), [status("PONG")]);
    assert_eq!(subscriber.call(&["PING"]).list()[0].text(), "pong");
    assert_eq!(watcher.info("rdb_changes_since_last_save"), "0");
    send(watcher, "CONFIG SET aof-history-seconds 0 appendfsync always;DEL omitted;SET last 1");
    let aof = std::fs::read_to_string(file).unwrap();
    assert!(aof.contains("logged") && aof.contains("last") && !aof.contains("omitted"), "{aof}");
}

#[test]
fn undo_keeps_the_writes_that_arrive_just_before_its_restore() {
    static HAS_WRITTEN: [AtomicBool; 2] = [AtomicBool::new(false), AtomicBool::new(false)];
    let server = Server::with_config(HISTORY);
    send(server.client(), "MSET revoked 1 count 10 quiet 1;SADD set old revoked;FLUSHALL;SADD set new");
    let port = server.port;
    let relay_port = start_relay(&server, move |request| {
        let is_transaction = request.contains("MULTI");
        if request.contains("RESTORE") && !HAS_WRITTEN[usize::from(is_transaction)].swap(true, Relaxed) {
            send(Client::connect(port), if is_transaction { "SREM set revoked" } else { "DEL revoked;INCR count" });
        }
    });
    assert_says(&run_undo(Command::new(program("redis-cli")), relay_port, "last-flush --yes"), 0, "Keys repaired");
    assert_eq!(values(&server, "revoked count quiet"), "- 11 1");
    assert_eq!(elements(&server, "SORT set ALPHA"), "new old");
}

#[test]
fn undo_returns_exactly_the_jobs_that_have_not_run() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "RPUSH jobs a b;RPUSH active c;ZADD due 1 a;SADD pool a;FLUSHALL");
    send(server.client(), "RPUSH jobs 1 2 3 4 5 6 7 8;BLPOP jobs 1;LPOP jobs 2;BLMOVE jobs active LEFT RIGHT 1");
    send(
        server.client(),
        "RPOPLPUSH jobs active;LTRIM jobs 0 -3;ZADD due 2 b 2 bb 3 c;BZPOPMIN due 1;ZREMRANGEBYRANK due 0 0;SADD pool b;SPOP pool 9",
    );
    assert_says(&undo(&server, "last-flush --yes"), 0, "Keys repaired: 4.");
    let reads = ["LRANGE jobs 0 -1", "LRANGE active 0 -1", "ZRANGE due 0 -1", "SMEMBERS pool"];
    assert_eq!(reads.map(|read| elements(&server, read)), ["a b 5", "8 c 4", "a c", "a"]);
}

#[test]
fn undo_lists_wrong_sums_and_consumer_groups_in_every_run() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "MSET sum 10 reset 10;HSET hash sum 10 name Li;HSET plain number 1");
    send(
        server.client(),
        "XADD unread 1-1 a b;XGROUP CREATE unread g 0;XADD read 1-1 a b;XGROUP CREATE read g $;FLUSHALL",
    );
    send(server.client(), "INCRBYFLOAT sum 2;HINCRBYFLOAT hash sum 2;INCRBYFLOAT reset 2;SET reset 0");
    send(server.client(), "HSET plain number 2.5;HINCRBYFLOAT plain new 2.5");
    for key in ["unread", "read"] {
        send(
            server.client(),
            &format!("XADD {key} 2-1 a b;XGROUP CREATE {key} g 0;XREADGROUP GROUP g c STREAMS {key} >"),
        );
    }
    for _ in 0..2 {
        let output = undo(&server, "last-flush --yes");
        assert_says(&output, 1, r#"wrong number: 2 ("hash", "sum")"#);
        assert_says(&output, 1, r#"not received: 1 ("unread")"#);
    }
    assert_eq!(elements(&server, "HMGET hash name sum"), "Li 2");
    assert_eq!(server.client().call(&["XLEN", "unread"]), Reply::Int(2));
}

#[test]
fn undo_restores_the_jobs_before_the_queues_that_hold_their_ids() {
    let server = Server::with_config(&format!("{HISTORY}notify-keyspace-events Eg\n"));
    (0..20).for_each(|n| send(server.client(), &format!("HSET job:{n} task mail;RPUSH ids:{n} {n}")));
    send(server.client(), "FLUSHALL;HSET job:0 state late;RPUSH ids:1 20");
    let mut subscriber = server.client();
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:restore"]);
    assert_says(&undo(&server, "last-flush --yes"), 0, "Keys repaired: 40.");
    let first_keys: Vec<String> = (0..20).map(|_| subscriber.reply().list()[2].text()).collect();
    assert!(first_keys.iter().all(|key| key.starts_with("job:")), "{first_keys:?}");
}

#[test]
fn undo_fails_and_names_the_whole_period_if_a_deletion_has_run_twice() {
    for (deletion, keys) in [("DEL a b", 2), ("HDEL h a b", 1)] {
        let Some(it) = Incident::new(&["MSET a 1 b 1;HSET h a 1 b 1", deletion, deletion]) else { return };
        assert_says(&it.undo(20, 21, "--yes"), 1, "matches no write");
        assert_says(&it.undo(10, 11, "--yes"), 1, &format!("use --until {}.", START + 21));
        assert_says(&it.undo(10, 21, "--yes"), 0, &format!("Keys repaired: {keys}."));
    }
}
