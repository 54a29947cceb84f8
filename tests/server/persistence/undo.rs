//! `redis-cli --undo`. `scripts/check-undo` runs it on the production settings.

mod cluster;
mod definitions;
mod late_replica;
mod later_writes;
mod marks;
mod parts;
mod random;

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use super::aof_history::{HISTORY, START, TestClock, aof_of, rewrite, send};
use super::disk_errors::SmallDisk;
use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, program, run, wait_until};
use crate::moving::migration_tool::assert_says;

fn run_undo(mut cli: Command, port: u16, options: &str) -> ProcessOutput {
    cli.args(["-p", &port.to_string(), "--undo"]).args(options.split_whitespace());
    RunningProcess::new(&mut cli, b"").wait_for_exit()
}

fn undo(server: &Server, options: &str) -> ProcessOutput {
    run_undo(Command::new(program("redis-cli")), server.port, options)
}

/// Runs the first command that `output` shows.
fn run_printed(server: &Server, output: &ProcessOutput) -> ProcessOutput {
    let prefix = format!("    redis-cli -p {} --undo ", server.port);
    let options = output.out.lines().find_map(|line| line.strip_prefix(&prefix)).expect(&output.out);
    undo(server, &format!("{} --yes", options.replace('\'', "")))
}

/// Runs the command on the line after the first one that has `text`, among the errors.
fn run_advised(output: &ProcessOutput, text: &str) -> ProcessOutput {
    let command = output.error.lines().skip_while(|line| !line.contains(text)).nth(1).expect(&output.error);
    let mut cli = Command::new(program("redis-cli"));
    cli.args(command.replace('\'', "").split_whitespace().skip(1)).arg("--yes");
    RunningProcess::new(&mut cli, b"").wait_for_exit()
}

/// Returns the values of string keys, with `-` for a missing one.
fn values(server: &Server, keys: &str) -> String {
    let value = |key| match server.client().call(&["GET", key]) {
        value @ Reply::Bulk(_) => value.text(),
        _ => "-".to_owned(),
    };
    keys.split(' ').map(value).collect::<Vec<_>>().join(" ")
}

fn follow(replica: &Server, master: &Server) {
    send(master.client(), "CONFIG SET repl-diskless-sync-delay 0");
    send(replica.client(), &format!("REPLICAOF 127.0.0.1 {}", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
}

/// A server whose times are seconds since `START`.
struct Incident {
    server: Server,
    clock: TestClock,
}

impl Incident {
    /// Sends the steps at the seconds 0, 10, 20 and so on.
    fn new(steps: &[&str]) -> Option<Incident> {
        let clock = TestClock::new()?;
        let incident = Incident { server: clock.start(TempDir::new(), HISTORY), clock };
        (0..).zip(steps).for_each(|(step, commands)| incident.send_at(10 * step, commands));
        Some(incident)
    }

    fn send_at(&self, second: u64, commands: &str) {
        self.clock.set(START + second, [self.server.client()]);
        send(self.server.client(), commands);
    }

    /// Stops the server, and starts it again at `second`.
    fn restart_at(mut self, second: u64, config: &str) -> Incident {
        self.server.stop();
        self.clock.set(START + second, []);
        Incident { server: self.clock.start(self.server.into_dir(), config), clock: self.clock }
    }

    /// Lets a second pass, because the time identifies an attempt.
    fn tick(&self) -> &Server {
        let now: u64 = self.server.client().call(&["TIME"]).list()[0].text().parse().unwrap();
        self.send_at(now + 1 - START, "INCR ticks");
        &self.server
    }

    fn undo(&self, from: u64, until: u64, options: &str) -> ProcessOutput {
        undo(self.tick(), &format!("--from {} --until {} {options}", START + from, START + until))
    }

    /// Reverts the run that has printed `output`.
    fn revert(&self, output: &ProcessOutput, options: &str) -> ProcessOutput {
        let id = output.out.split_whitespace().rfind(|word| word.starts_with("undo-")).expect(&output.out);
        undo(self.tick(), &format!("{id} {options} --yes"))
    }
}

#[test]
fn undo_leaves_out_only_the_selected_commands_and_keys() {
    let mistake = "MULTI;DEL o:1 o:2 x;INCR o:3;EXEC;MSET o:4 0 y 0 o:new 0";
    let later = "INCR o:1;COPY o:4 copy;COPY o:4 far DB 1;SWAPDB 1 2";
    let Some(it) = Incident::new(&["MSET o:1 1 o:2 2 o:3 3 o:4 4 x 5 y 6", mistake, later]) else { return };
    let (options, keys) = ("--command del --command MSET --pattern o:*", "o:1 o:2 o:3 o:4 o:new x y copy");
    let preview = it.undo(10, 11, &format!("{options} --dry-run"));
    for part in [r#"return: 1 ("o:2")"#, "change: 4", r#"1 ("o:new")"#, r#"missing: 1 ("o:1")"#, "other writes stay"] {
        assert_says(&preview, 0, part);
    }
    assert_says(&it.undo(10, 11, options), 1, "add --yes");
    assert_eq!(values(&it.server, keys), "1 - 4 0 0 - 0 0");
    assert_says(&it.undo(10, 11, &format!("{options} --yes")), 0, "Keys repaired: 6.");
    assert_eq!(values(&it.server, keys), "2 2 4 4 - - 0 4");
    assert_eq!(it.server.client().try_call(&[&["SELECT", "2"], &["GET", "far"]]), Some(bulk("4")));
}

#[test]
fn undo_replaces_an_earlier_attempt_and_can_be_reverted() {
    let Some(it) = Incident::new(&["MSET a 100 b 1", "MSET a 120 b 2 c 3", "SET a 0"]) else { return };
    assert_says(&it.undo(10, 21, "--yes"), 0, "Keys repaired: 3.");
    it.send_at(30, "INCR a");
    let second = it.undo(20, 21, "--yes");
    assert_says(&second, 0, "replaces the earlier attempt");
    assert_eq!(values(&it.server, "a b c"), "121 2 3");
    assert_says(&it.undo(20, 21, "--yes"), 0, "nothing to undo");
    it.send_at(40, "INCR a");
    rewrite(it.server.client());
    assert_says(&run_printed(it.tick(), &second), 0, "Keys repaired: 3.");
    assert_eq!(values(&it.server, "a b c"), "102 1 -");
    assert_says(&run_printed(it.tick(), &second), 0, "nothing to undo");
    assert_says(&it.undo(20, 21, "--yes"), 0, "Keys repaired: 3.");
    assert_eq!(values(&it.server, "a b c"), "122 2 3");
}

#[test]
fn undo_spans_a_restart_unless_writes_in_the_period_have_no_time() {
    let Some(it) = Incident::new(&["MSET a 1 b 1 c 1", "MSET a 0 b 0"]) else { return };
    let it = it.restart_at(15, HISTORY);
    it.send_at(15, "INCR ticks");
    it.send_at(20, "MSET b 0 c 0");
    assert_says(&it.undo(10, 13, "--yes"), 1, "down or out of contact at one of these times");
    assert_says(&it.undo(10, 21, "--command MSET --yes"), 0, "Keys repaired: 3.");
    assert_eq!(values(&it.server, "a b c"), "1 1 1");

    let it = it.restart_at(30, "appendonly yes\n");
    it.send_at(30, "SET a 0;CONFIG SET aof-history-seconds 86400;INCR ticks");
    it.send_at(40, "SET b 0");
    assert_says(&it.undo(20, 41, "--command SET --yes"), 1, "no history during a part of the period");
}

#[test]
fn undo_refuses_a_period_in_which_the_clock_was_set_back() {
    let Some(it) = Incident::new(&["SET a 1", "SET a 2", "SET a 3"]) else { return };
    [12, 30].into_iter().for_each(|second| it.send_at(second, "SET a 4"));
    assert_says(&it.undo(10, 31, "--yes"), 1, "may lack writes");
}

#[test]
fn undo_fails_at_an_unknown_row_or_a_bad_number_from_its_worker() {
    let (server, dir) = (Server::with_config(HISTORY), TempDir::new());
    let cli = dir.copy_program(&program("redis-cli"));
    for (options, row) in [("last-flush", "novel"), ("last-flush", "free-disk x"), ("", "since x y"), ("", "novel 1 y")]
    {
        let bytes = String::from_utf8(encode_request(&row.split(' ').collect::<Vec<_>>())).unwrap();
        dir.write("response", &format!("{bytes}*0\r\n"));
        dir.write_executable("redis-server", "#!/bin/sh\ncat \"${0%/*}/response\" >&0\nexec cat >/dev/null\n");
        assert_says(&run_undo(Command::new(&cli), server.port, options), 1, "has sent an invalid row");
    }
}

#[test]
fn undo_stops_after_a_restore_with_replace() {
    let restore = "EVAL redis.call('restore','a',0,redis.call('dump','old'),'replace') 0";
    let Some(it) = Incident::new(&["MSET a 2 b 2 old 1", "DEL a b", restore]) else { return };
    assert_says(&it.undo(10, 11, "--yes"), 1, "--restore-from --replace");
    assert_eq!(values(&it.server, "a b"), "1 -");
    assert_says(&it.undo(10, 21, "--command DEL --command RESTORE --yes"), 0, "Keys repaired: 2.");
    assert_eq!(values(&it.server, "a b"), "2 2");
}

#[test]
fn undo_follows_the_ttls_of_the_repaired_keys() {
    let before = "SET expired 1 EX 5;SET short 1 EX 15;SET again 7 EX 15;SET long 1 EX 900;SET lasting 1;HSET h f 1";
    let mistake = "GET expired;DEL short again long;EXPIRE lasting 1;HEXPIRE h 1 FIELDS 1 f";
    let Some(it) = Incident::new(&[before, mistake, "GET lasting;HGET h f;INCR again"]) else { return };
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 3.");
    assert_eq!(values(&it.server, "expired short again long lasting"), "- - 1 1 1");
    assert_eq!(it.server.client().call(&["EXPIRETIME", "long"]), Reply::Int(START as i64 + 900));
    assert_eq!(it.server.client().call(&["HGET", "h", "f"]), bulk("1"));
}

#[test]
fn undo_keeps_the_keys_whose_later_writes_it_cannot_replay() {
    let before = "RPUSH jobs old;MSET a 1 typed 1;TS.CREATE raw;TS.CREATE sums;TS.CREATERULE raw sums AGGREGATION sum 1;\
                  TS.ADD raw 1 1;TS.ADD raw 2 1;TS.ADD plain 1 1";
    let mistake = "DEL jobs a typed;TS.DEL sums 0 9;TS.DEL plain 0 9";
    let Some(it) = Incident::new(&[before, mistake, "RPUSH jobs 1 2;LPOP jobs;SADD typed x;TS.ADD raw 3 1"]) else {
        return;
    };
    let output = it.undo(10, 11, "--yes");
    for part in ["Keys repaired: 3.", r#"value: 1 ("typed")"#, r#"series: 1 ("sums")"#] {
        assert_says(&output, 1, part);
    }
    assert_eq!(it.server.client().call(&["LRANGE", "jobs", "0", "-1"]).list(), [bulk("old"), bulk("2")]);
}

#[test]
fn undo_keeps_a_later_write_to_a_field_that_has_expired() {
    let before = "HSET h count 5 other 1;HEXPIRE h 15 FIELDS 1 count";
    let Some(it) = Incident::new(&[before, "DEL h", "HINCRBY h count 1"]) else { return };
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    assert_eq!(it.server.client().call(&["HMGET", "h", "count", "other"]).list(), [bulk("1"), bulk("1")]);
}

#[test]
fn undo_returns_the_entries_of_capped_streams() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "XADD length 1-1 a b;XADD age 1-1 a b;XADD full 1-1 a b;FLUSHALL");
    send(server.client(), "XADD length MAXLEN ~ 1000 * a b;XADD age MINID ~ 1 LIMIT 10 * a b");
    send(server.client(), "XADD full MAXLEN = 1 * a b;XADD full MAXLEN = 1 * a b");
    assert_says(&undo(&server, "last-flush --yes"), 0, "Keys repaired");
    assert_eq!(["length", "age", "full"].map(|key| server.client().call(&["XLEN", key])), [2, 2, 1].map(Reply::Int));
}

#[test]
fn undo_neither_repeats_trimmed_jobs_nor_drops_conditional_writes() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "RPUSH jobs old;MSET a old b old c old;FLUSHALL");
    send(server.client(), "RPUSH jobs done;LTRIM jobs 1 -1");
    send(server.client(), "SETNX a new;SET b new NX;SET c new GET");
    let output = undo(&server, "last-flush --yes");
    assert_says(&output, 1, r#"value: 2 ("a", "b")"#);
    assert_eq!(values(&server, "a b c"), "new new new");
    assert_eq!(server.client().call(&["LRANGE", "jobs", "0", "-1"]).list(), [bulk("old")]);
}

#[test]
fn undo_of_flushes_restores_every_type_and_the_indexes() {
    let config = format!("{HISTORY}rename-command FLUSHALL WIPE\n");
    let [server, control] = [(); 2].map(|()| Server::with_config(&config));
    let send_to_both = |commands| [&server, &control].map(|server| send(server.client(), commands));
    send_to_both("FT.CREATE names SCHEMA name TAG;HSET user name Li;HEXPIRE user 900 FIELDS 1 name;JSON.SET j $ [1]");
    send_to_both("XADD s 1-1 a b;XGROUP CREATE s g 0;BF.ADD seen a;ZADD z 1 a;SELECT 3;SET count 5");
    send(server.client(), "WIPE;XGROUP CREATE s g 0 MKSTREAM");
    send_to_both("XADD s 2-1 c d;BF.ADD seen b;SELECT 3;INCR count");
    send(server.client(), "SELECT 3;FLUSHDB");
    assert_says(&undo(&server, "last-flush --dry-run"), 0, "does not undo the earlier FLUSHALL");
    assert_says(&undo(&server, "flush-1 --dry-run"), 1, "--from flush-1 --until flush-2");
    assert_says(&undo(&server, "--from flush-1 --until last-flush --yes"), 0, r#"Restored the index "names""#);
    assert_eq!(server.client().call(&["DEBUG", "DIGEST"]), control.client().call(&["DEBUG", "DIGEST"]));
    assert_eq!(server.client().call(&["FT.SEARCH", "names", "@name:{Li}"]).list()[0], Reply::Int(1));
    assert_says(&undo(&server, "--from flush-1 --until flush-2 --yes"), 0, "nothing to undo");
}

#[test]
fn undo_on_a_replica_loses_no_concurrent_write_during_rewrites() {
    const KEYS: usize = 500;
    let [master, replica] = [(); 2].map(|()| Server::with_config(HISTORY));
    follow(&replica, &master);
    rewrite(replica.client());
    send(master.client(), &((0..KEYS).map(|n| format!("SET {n} 1000;")).collect::<String>() + "FLUSHALL"));
    let (mut expected, is_done) = ([1000; KEYS], AtomicBool::new(false));
    let output = thread::scope(|scope| {
        scope.spawn(|| {
            let (mut writer, mut admin) = (master.client(), replica.client());
            for n in (0..KEYS).cycle().take_while(|_| !is_done.load(Relaxed)) {
                writer.call(&["INCR", &n.to_string()]);
                expected[n] += 1;
                admin.call(&[if n == 0 { "BGREWRITEAOF" } else { "PING" }]);
            }
        });
        let output = scope.spawn(|| undo(&replica, "last-flush --yes -i 0.1")).join();
        is_done.store(true, Relaxed);
        output.unwrap()
    });
    assert_says(&output, 0, "Keys repaired: 500.");
    let mut client = master.client();
    (0..KEYS).for_each(|n| assert_eq!(client.call(&["GET", &n.to_string()]), bulk(&expected[n].to_string())));
    assert_says(&undo(&master, "last-flush --yes"), 0, "nothing to undo");
}

/// Returns the port of a relay to `server`, which calls `on_request` before it forwards each piece of a client's input.
fn start_relay(server: &Server, on_request: impl Fn(&str) + Clone + Send + 'static) -> u16 {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.port);
    let relay_port = listener.local_addr().unwrap().port();
    let forward = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (mut replies, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
        thread::spawn(move || io::copy(&mut replies, &mut back));
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = client.read(&mut buffer) {
            on_request(&String::from_utf8_lossy(&buffer[..len]));
            server.write_all(&buffer[..len]).unwrap();
        }
        let _ = server.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            thread::spawn(move || forward(client));
        }
    });
    relay_port
}

/// Undoes the last flush while a client changes the key `busy` just before each transaction, except in a pause.
fn undo_with_busy_key(server: &Server) -> ProcessOutput {
    let port = server.port;
    let relay_port = start_relay(server, move |request| {
        if request.ends_with("EXEC\r\n") && Client::connect(port).info("paused_actions") == "none" {
            send(Client::connect(port), "INCR busy;INCR writes");
        }
    });
    run_undo(Command::new(program("redis-cli")), relay_port, "last-flush --yes")
}

#[test]
fn undo_lists_a_busy_key_unless_it_may_pause_the_writes() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "MSET busy 1000000 quiet 1;FLUSHALL;ACL SETUSER default -client|pause");
    assert_says(&undo_with_busy_key(&server), 1, "1 (\"busy\")\nTheir writers must stop");
    send(server.client(), "ACL SETUSER default +@all");
    let output = undo_with_busy_key(&server);
    for part in ["may pause writes", "were paused for", "Keys repaired: 1."] {
        assert_says(&output, 0, part);
    }
    let writes: u64 = values(&server, "writes").parse().unwrap();
    assert_eq!(values(&server, "busy quiet"), format!("{} 1", 1_000_000 + writes));
}

#[test]
fn undo_with_a_second_pattern_keeps_the_first_repair() {
    let steps = ["MSET o:1 1 o:2 2 u:1 3 u:2 4 u:3 5", "DEL o:1 o:2 u:1 u:2", "INCR o:2;COPY o:2 u:copy;DEL u:2 u:3"];
    let Some(it) = Incident::new(&steps) else { return };
    assert_says(&it.undo(10, 11, "--pattern o:* --yes"), 0, "keys outside the pattern");
    it.send_at(30, "INCR o:1");
    assert_says(&it.undo(10, 11, "--pattern u:* --yes"), 0, "Keys repaired: 1.");
    assert_eq!(values(&it.server, "o:1 o:2 u:1 u:2 u:3 u:copy"), "2 3 3 - - 3");
}

#[test]
fn undo_by_period_finds_a_flush_that_was_the_last_write_before_a_crash() {
    let Some(Incident { server, clock }) = Incident::new(&["SET a 1", "FLUSHALL"]) else { return };
    let incr_file = server.client().info("aof_current_file");
    wait_until("the AOF has the flush", || std::fs::read_to_string(&incr_file).unwrap().contains("FLUSHALL"));
    clock.set(START + 20, []);
    let it = Incident { server: clock.start(server.into_dir(), HISTORY), clock };
    assert_says(&it.undo(10, 11, "--command FLUSHALL --yes"), 0, "Keys repaired: 1.");
}

#[test]
fn undo_fails_if_the_selection_matches_nothing() {
    let Some(it) = Incident::new(&["MSET a 1 b 2", "DEL a", "FLUSHALL"]) else { return };
    for options in ["--command UNLINK --yes", "--pattern b --yes", "--pattern b --dry-run"] {
        assert_says(&it.undo(10, 11, options), 1, "matches no write");
    }
    assert_says(&undo(&it.server, "last-flush --pattern c --yes"), 1, "matches no write");
}

#[test]
fn undo_restores_many_small_keys_that_had_fitted_and_can_revert_that() {
    let server = Server::with_config(HISTORY);
    send(server.client(), "DEBUG POPULATE 20000");
    rewrite(server.client());
    let used: u64 = server.client().info("used_memory").parse().unwrap();
    send(server.client(), &format!("CONFIG SET maxmemory {};FLUSHALL", used * 3 / 2));
    let output = undo(&server, "last-flush --yes");
    assert_says(&output, 0, "Keys repaired: 20000.");
    assert!(!server.client().call(&["INFO", "commandstats"]).text().contains("cmdstat_watch"));
    assert_says(&run_printed(&server, &output), 0, "Keys repaired: 20000.");
    assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(0));
}

#[test]
fn undo_lists_a_deletion_first_with_a_pattern_only_if_that_covers_it() {
    for (prefixes, expected) in
        [(["订单:新:", "订单:旧:"], r#""订单:*""#), (["a[:x:", "a[:y:"], r#""a\\[:*""#), (["a:", "b:"], "any key")]
    {
        let each = |suffix| (0..60).map(|n| format!(" {}{n}{suffix}", prefixes[n % 2])).collect::<String>();
        let later = format!("MSET{}", " other 1".repeat(100));
        let Some(it) = Incident::new(&[&format!("MSET{}", each(" 1")), &format!("DEL{}", each("")), &later]) else {
            return;
        };
        let listing = undo(it.tick(), "");
        assert_says(&listing, 0, &format!("DEL on {expected}, 60 keys"));
        assert_says(&run_printed(&it.server, &listing), 0, "Keys repaired: 60.");
    }
}

#[test]
fn undo_completes_an_interrupted_run() {
    let dir = TempDir::new();
    dir.write("relative.conf", HISTORY);
    let server = Server::in_dir(dir, "include relative.conf\n");
    send(server.client(), "SET a 1;SELECT 1;SET b 1;FLUSHALL");
    let mut cli = Command::new(program("redis-cli"));
    let first = RunningProcess::new(
        cli.args(["-p", &server.port.to_string(), "--undo", "last-flush", "--yes", "-i", "600"]),
        b"",
    );
    wait_until("the first transaction", || values(&server, "a") == "1");
    drop(first);
    send(server.client(), "INCR a");
    assert_says(&undo(&server, "last-flush --yes"), 0, r#"return: 1 (db 1 "b")"#);
    assert_eq!(values(&server, "a"), "2");
}

#[test]
fn undo_of_a_full_sync_adds_the_missing_keys() {
    for (config, event, expected) in
        [(HISTORY, "sync-1", "1 6 new"), (HISTORY, "presync", "1 1 new"), ("", "presync", "1 1 new")]
    {
        let (server, other) = (Server::with_config(&format!("{config}save 3600 1\n")), Server::start());
        send(server.client(), "FLUSHALL;MSET a 1 count 5 both old;SAVE");
        send(other.client(), "SET both new");
        follow(&server, &other);
        assert!(server.log().contains(&format!("redis-cli -p {} --undo presync", server.port)));
        assert!(undo(&server, "").out.contains(&format!("--undo {event}\n")));
        assert_says(&undo(&server, "flush-1 --yes"), 1, &format!("Try 127.0.0.1:{}", other.port));
        assert_says(&undo(&server, &format!("{event} --dry-run")), 0, "run REPLICAOF NO ONE first");
        send(server.client(), "REPLICAOF NO ONE;INCR count");
        assert_says(&undo(&server, &format!("{event} --yes")), i32::from(event == "sync-1"), "Keys repaired");
        assert_eq!(values(&server, "a count both"), expected);
    }
}

#[test]
fn undo_lists_one_screen_with_commands_that_work() {
    let keys: String = (0..50).map(|n| format!(" order:{n}")).collect();
    let pairs: String = (0..50).map(|n| format!(" order:{n} open")).collect();
    let Some(it) = Incident::new(&[&format!("MSET{pairs}"), &format!("DEL{keys}")]) else { return };
    assert_says(&run_printed(&it.server, &undo(it.tick(), "")), 0, "Keys repaired: 50.");
    (2..30).for_each(|step| it.send_at(10 * step, &format!("MSET{pairs};FLUSHALL")));
    let listing = undo(it.tick(), "");
    assert_says(&listing, 0, "--undo flush-28\n");
    assert!(listing.out.lines().count() < 24, "{}", listing.out);
}

#[test]
fn undo_refuses_bad_input_and_a_lack_of_memory() {
    let server = Server::with_config("appendonly yes\n");
    send(server.client(), "SETRANGE big 20000000 x;FLUSHALL");
    assert_says(&undo(&server, "last-flush --yes"), 1, "CONFIG SET aof-history-seconds");
    send(server.client(), "CONFIG SET aof-history-seconds 600 maxmemory 15mb");
    for (options, message) in [
        ("last-flush --yes", "maxmemory"),
        ("--yes", "needs an event"),
        ("--from 1", "either one event"),
        ("last-flush --command DEL", "either one event"),
        ("last-flush --yes --dry-run", "mutually exclusive"),
        ("last-flush -n 1", "all databases"),
        ("everything", "not 'everything'"),
        ("flush-2", "no such flush"),
        ("sync-1", "no such full sync"),
        ("undo-1", "no write of undo-1"),
        ("presync", "no pre-sync copy"),
        ("--from soon --until 2", "Invalid value for --from"),
        ("--from 1 --until 2 --command DELETE", "Invalid value for --command"),
        ("--from 1 --until 2 --command expire", "EXPIRE as PEXPIREAT"),
        ("--from 2 --until 2", "later than --from"),
        ("--from 1 --until 9000000000", "in the future"),
        ("--from 1 --until 2", "may lack writes"),
        ("--from 1 --until 2", "A period may span a restart"),
    ] {
        assert_says(&undo(&server, options), 1, message);
    }
    send(server.client(), "CONFIG SET maxmemory 0");
    assert_says(&undo(&server, "last-flush --yes"), 0, "Keys repaired: 1.");
}

#[test]
fn undo_refuses_a_small_disk_and_files_that_it_cannot_see() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes", "--aof-history-seconds", "600"]);
    send(Client::connect(server.port), &format!("SET big {};FLUSHALL", "x".repeat(400_000)));
    let cli = program("redis-cli");
    assert_says(&run_undo(Command::new(&cli), server.port, "last-flush --yes"), 1, "Not enough disk space");
    send(Client::connect(server.port), "ACL SETUSER default -aof");
    assert_says(&run_undo(disk.command(&cli), server.port, "last-flush --yes"), 1, "Not enough disk space");
    assert_says(&run_undo(Command::new(&cli), server.port, "last-flush --yes"), 1, "Cannot find the server's files");
}

#[test]
fn undo_command_is_in_the_log_and_in_the_doctor_even_after_a_restart() {
    let mut server = Server::with_config(HISTORY);
    send(server.client(), "MSET a 1 b 2;FLUSHALL");
    assert!(server.log().contains(&format!("redis-cli -p {} --undo last-flush", server.port)));
    server.stop();
    let server = Server::in_dir(server.into_dir(), HISTORY);
    let ask_doctor = || {
        let doctor =
            Command::new(program("redis-stat")).args(["doctor", "-p", &server.port.to_string()]).output().unwrap();
        String::from_utf8(doctor.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let report = ask_doctor();
    assert!(report.contains("a flush removed 2 keys") && report.contains("--undo last-flush"), "{report}");
    assert_says(&undo(&server, "last-flush --yes"), 0, "Keys repaired: 2.");
    assert!(!ask_doctor().contains("a flush removed"));
}

#[test]
fn master_that_is_demoted_after_its_restart_does_not_cover_that_time() {
    let Some(Incident { mut server, clock }) = Incident::new(&["SET a 1", "SET a 2"]) else { return };
    server.stop();
    clock.set(START + 20, []);
    let it = Incident { server: clock.start(server.into_dir(), HISTORY), clock };
    let incr_file = it.server.client().info("aof_current_file");
    wait_until("the new period", || std::fs::read_to_string(&incr_file).unwrap().contains(&(START + 20).to_string()));
    it.send_at(30, "PING");
    let successor = Server::start();
    follow(&it.server, &successor);
    assert_says(&undo(&it.server, &format!("--from {} --until {}", START + 25, START + 26)), 1, "out of contact");
    let recover = |second: u64| {
        let (aof, until) = (aof_of(&it.server), (START + second).to_string());
        run(&TempDir::new(), &["--recover", aof.to_str().unwrap(), "--until", &until, "--output", "out.rdb"])
    };
    assert!(recover(25).output.contains("out of contact"));
    assert_eq!(recover(5).code, Some(0));
}
