//! The marks that say why a removal is in the AOF, and what the list and the replay make of them.

use super::{HISTORY, Incident, START, assert_says, follow, run_printed, send, undo, values};
use crate::harness::{Reply, Server, TempDir, wait_until};

/// Returns the commands that a server with this configuration appends to its AOF for `commands`.
fn logged(config: &str, before: &str, commands: &str) -> String {
    let server = Server::with_config(&format!("{config}appendfsync always\nenable-debug-command yes\n"));
    send(server.client(), &format!("DEBUG SET-ACTIVE-EXPIRE 0;{before}"));
    server.client().wait_server_ms(5);
    let read = || server.dir().read("appendonlydir/appendonly.aof.1.incr.aof");
    let start = read().len();
    send(server.client(), commands);
    let aof = read();
    aof[start..].lines().filter(|line| !line.starts_with(['*', '$', '#'])).collect::<Vec<_>>().join(" ")
}

fn each(template: &str, numbers: std::ops::Range<usize>) -> String {
    numbers.map(|n| template.replace('#', &n.to_string())).collect::<Vec<_>>().join(";")
}

#[test]
fn undo_marks_are_written_only_with_a_history_and_replace_those_of_a_client() {
    let before = "MSET a 1 b 1 c 1;SADD s x y;HSET h f 1 g 1 i 1;HPEXPIRE h 1 FIELDS 1 f;SET old 1 PX 1";
    let commands = "DEL a;dEl b;GETDEL c;GET old;SPOP s 2;HGETDEL h FIELDS 1 g;HGETEX h FIELDS 1 f;\
                    DEL a;GETDEL a;SREM s x;HGETDEL h FIELDS 1 g";
    assert_eq!(logged("appendonly yes\n", before, commands), "DEL a dEl b DEL c DEL old DEL s HDEL h g HDEL h f");
    assert_eq!(
        logged(HISTORY, before, commands),
        "del a del b del c dEl old DeL s hdel h g hdEl h f deL a deL a sreM s x hdeL h g"
    );
}

#[test]
fn undo_of_an_spop_that_empties_a_set_needs_only_the_name_of_the_key() {
    let Some(it) = Incident::new(&[&each("SADD pool member-#", 0..500)]) else { return };
    let replica = Server::start();
    follow(&replica, &it.server);
    it.send_at(10, "SET first 1");
    let offset = || it.server.client().info("master_repl_offset").parse::<u64>().unwrap();
    let before = offset();
    it.send_at(10, "SPOP pool 500");
    assert!(offset() - before < 100);
    it.send_at(20, "SADD pool new;WAIT 1 0");
    assert_eq!(replica.client().call(&["SCARD", "pool"]), Reply::Int(1));
    assert_says(&it.undo(10, 11, "--command SREM --yes"), 0, "Keys repaired: 1.");
    assert_eq!(it.server.client().call(&["SCARD", "pool"]), Reply::Int(501));
}

#[test]
fn undo_list_does_not_count_removals_that_found_nothing() {
    for removal in ["DEL user:#", "HDEL user:# f"] {
        let Some(it) = Incident::new(&[&each("HSET user:# f 1", 0..120)]) else { return };
        for second in 1..12 {
            it.send_at(second, &each(removal, 1000..1030));
            if second == 10 {
                it.send_at(second, &each(removal, 0..120));
            }
        }
        assert_says(&run_printed(&it.server, &undo(it.tick(), "")), 0, "Keys repaired: 120.");
    }
}

#[test]
fn undo_list_begins_with_the_wrong_ttl_and_its_undo_keeps_a_logout_just_before_the_expiry() {
    let mistake = each(&format!("PEXPIREAT s:# {}", (START + 20) * 1000 + 900), 0..30);
    let Some(it) = Incident::new(&[&each("MSET s:# 1", 0..30), &mistake, "DEL s:0;GETDEL s:1"]) else { return };
    it.send_at(21, "PING");
    wait_until("the expiry", || it.server.client().call(&["DBSIZE"]) == Reply::Int(0));
    assert_says(&run_printed(&it.server, &undo(it.tick(), "")), 0, "Keys repaired: 28.");
    assert_eq!(values(&it.server, "s:0 s:1 s:2"), "- - 1");
}

#[test]
fn undo_recognizes_by_its_time_the_expiry_of_a_master_without_marks() {
    let Some(it) = Incident::new(&["PING"]) else { return };
    let master = it.clock.start(TempDir::new(), "");
    follow(&it.server, &master);
    wait_until("the AOF", || it.server.client().call(&["INFO"]).text().contains("aof_current_file_size"));
    for (second, commands) in [(0, "SET a 1"), (10, "EXPIRE a 5"), (20, "GET a")] {
        it.clock.set(START + second, [master.client(), it.server.client()]);
        send(master.client(), commands);
        master.client().wait_until_replicas_have_read();
    }
    send(it.server.client(), "REPLICAOF NO ONE");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    assert_eq!(values(&it.server, "a"), "1");
}

#[test]
fn undo_takes_no_camel_case_removal_of_a_master_without_marks_for_an_expiry() {
    let Some(it) = Incident::new(&["PING"]) else { return };
    let master = it.clock.start(TempDir::new(), "");
    follow(&it.server, &master);
    wait_until("the AOF", || it.server.client().call(&["INFO"]).text().contains("aof_current_file_size"));
    for (second, commands) in [(0, "HSET h a 1 b 1 c 1"), (10, "hDel h a"), (20, "hDel h b")] {
        it.clock.set(START + second, [master.client(), it.server.client()]);
        send(master.client(), commands);
        master.client().wait_until_replicas_have_read();
    }
    send(it.server.client(), "REPLICAOF NO ONE");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    let has = |field| it.server.client().call(&["HEXISTS", "h", field]);
    assert_eq!(["a", "b", "c"].map(has), [1, 0, 1].map(Reply::Int));
}
