//! Several mistakes that write the same keys, and whose undos run separately.

use super::{HISTORY, Incident, START, assert_says, late_replica, rewrite, run_advised, send, undo, values};
use crate::harness::running::ProcessOutput;
use crate::harness::{Server, bulk};

#[test]
fn undo_and_revert_keep_the_repair_of_another_mistake_on_a_shared_key() {
    let Some(it) = Incident::new(&["MSET a 1 b 2 c 3", "DEL a;INCR c", "DEL b;INCRBY c 10"]) else { return };
    let later = it.undo(20, 21, "--yes");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 2.");
    assert_eq!(values(&it.server, "a b c"), "1 2 3");
    assert_says(&it.revert(&later, ""), 0, "Keys repaired: 2.");
    assert_eq!(values(&it.server, "a b c"), "1 - 13");
}

#[test]
fn undos_of_two_runs_of_a_job_are_right_in_either_order_and_keep_the_writes_between_them() {
    for second_run in ["SET a 1;SET c 1", "MSET a 1 c 1", "DEL a c", "FLUSHALL"] {
        for order in [[10, 30], [30, 10]] {
            let steps = ["MSET a 100 b 100 c 100;SELECT 1;SET d 1", "MSET a 10 b 10 c 10", "SET c 200", second_run];
            let Some(it) = Incident::new(&steps) else { return };
            rewrite(it.server.client());
            let outputs = order.map(|second| it.undo(second, second + 1, "--yes"));
            if (second_run, order[0]) == ("FLUSHALL", 10) {
                assert_says(&outputs[0], 1, "undo it, and then repeat this command");
                assert_says(&outputs[1], 0, "Keys repaired");
            } else {
                outputs.iter().for_each(|output| assert_says(output, 0, "Keys repaired"));
            }
            assert_eq!(values(&it.server, "a b c"), "100 100 200", "{second_run}, {order:?}");
        }
    }
}

#[test]
fn undo_follows_a_chain_of_earlier_attempts_with_their_patterns() {
    let steps = ["MSET long-prefix:a 1 long-prefix:b 1 c 1", "MSET long-prefix:a 2 long-prefix:b 2 c 2"];
    let Some(it) = Incident::new(&steps) else { return };
    it.send_at(20, "MSET long-prefix:a 3 c 3 d 3");
    assert_says(&it.undo(10, 11, "--pattern long-prefix:* --yes"), 0, "Keys repaired: 1.");
    it.send_at(30, "MSET long-prefix:a 4 c 4");
    assert_says(&it.undo(20, 21, "--yes"), 0, "Keys repaired: 1.");
    assert_says(&it.undo(30, 31, "--yes"), 0, "Keys repaired: 2.");
    assert_eq!(values(&it.server, "long-prefix:a long-prefix:b c d"), "1 1 2 -");
}

#[test]
fn undo_counts_a_revert_only_for_its_pattern() {
    let Some(it) = Incident::new(&["MSET a 100 b 100", "MSET a 10 b 10", "MSET a 1 b 1"]) else { return };
    let later = it.undo(20, 21, "--yes");
    assert_says(&it.revert(&later, "--pattern a"), 0, "Keys repaired: 1.");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    assert_eq!(values(&it.server, "a b"), "1 100");
}

#[test]
fn revert_also_reaches_the_keys_that_a_later_undo_has_repaired_without_the_reverted_writes() {
    let Some(it) = Incident::new(&["MSET a 100 b 100", "MSET a 10 b 10", "SET a 1"]) else { return };
    let first = it.undo(10, 11, "--yes");
    assert_says(&it.undo(20, 21, "--yes"), 0, "Keys repaired: 1.");
    let revert = it.revert(&first, "");
    assert_eq!(values(&it.server, "a b"), "10 10");
    assert_says(&it.revert(&revert, ""), 0, "Keys repaired: 2.");
    assert_eq!(values(&it.server, "a b"), "100 100");
}

#[test]
fn undo_leaves_the_keys_alone_that_only_another_mistake_has_written() {
    let steps = ["MSET a 1 b 1 typed 1;SET sum 1.5", "DEL a typed sum", "SADD typed x;INCRBYFLOAT sum 1", "DEL b"];
    let Some(it) = Incident::new(&steps) else { return };
    assert_says(&it.undo(10, 11, "--yes"), 1, "Not repaired");
    assert_says(&it.undo(30, 31, "--yes"), 0, "Keys repaired: 1.");
}

#[test]
fn undo_accepts_the_undo_of_a_later_mistake_on_a_key_that_was_corrected_in_between() {
    let steps = ["MSET a 1 b 1 c 1", "MSET a 0 b 0 c 0", "SET a 2;MSET b 2", "DEL a b"];
    let Some(it) = Incident::new(&steps) else { return };
    assert_says(&it.undo(30, 31, "--yes"), 0, "Keys repaired: 2.");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    assert_eq!(values(&it.server, "a b c"), "2 2 1");
}

#[test]
fn undo_accepts_the_undo_of_a_later_mistake_on_a_hash_that_is_corrected_before_or_after_it() {
    let (mistakes, correction) = (["DEL h", "HSET h f 9 g 9", "HDEL h g", "FLUSHDB"], "HSET h f 2");
    for (second, steps) in mistakes.iter().flat_map(|other| [(30, [correction, other]), (20, [other, correction])]) {
        let first = ["HSET h f 1 g 1;SELECT 1;SET c 1", "HSET h f 0;SELECT 1;SET c 0"];
        let Some(it) = Incident::new(&[first, steps].concat()) else { return };
        assert_says(&it.undo(second, second + 1, "--yes"), 0, "Keys repaired: 1.");
        assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
        assert_eq!(it.server.client().call(&["HMGET", "h", "f", "g"]).list(), [bulk("2"), bulk("1")]);
    }
}

#[test]
fn undo_of_one_run_of_a_job_fails_if_it_changes_nothing_and_counts_for_the_undo_of_the_other() {
    for (job, keys) in [("MSET a 0 b 0", 2), ("HSET h f 0", 1), ("JSON.SET j $ 0", 1)] {
        for [first, second] in [[10, 20], [20, 10]] {
            let Some(it) = Incident::new(&["MSET a 1 b 1;HSET h f 1;JSON.SET j $ 1", job, job]) else { return };
            assert_says(&it.undo(first, first + 1, "--yes"), 1, "If the mistake has another part");
            assert_says(&it.undo(second, second + 1, "--yes"), 0, &format!("Keys repaired: {keys}."));
            assert_eq!(it.server.client().call(&["KEYS", "undo*"]).list(), []);
        }
    }
}

#[test]
fn revert_or_correction_that_changes_no_key_counts_for_a_later_undo() {
    for is_revert in [true, false] {
        let Some(it) = Incident::new(&["MSET a 100 b 100", "SET a 10", "SET b 10", "SET a 1"]) else { return };
        let first = it.undo(10, 21, "--yes");
        let second = if is_revert { it.revert(&first, "--pattern a") } else { it.undo(20, 21, "--yes") };
        assert_says(&second, 0, "records this selection");
        assert_says(&it.undo(30, 31, "--yes"), 0, "Keys repaired: 1.");
        assert_eq!(values(&it.server, "a b"), "10 100");
    }
}

#[test]
fn advice_for_a_later_flush_keeps_the_other_writes_of_the_period_undone() {
    let steps = ["SET a 1;SELECT 1;SET b 1", "SET a 0;FLUSHDB;SELECT 1;SET b 0", "FLUSHDB"];
    let Some(it) = Incident::new(&steps) else { return };
    let output = it.undo(10, 11, "--yes");
    it.tick();
    assert_says(&run_advised(&output, "A later flush"), 0, "Keys repaired: 1.");
    assert_says(&it.undo(10, 11, "--yes"), 0, "nothing to undo");
    assert_eq!(values(&it.server, "a"), "1");
    assert_eq!(it.server.client().try_call(&[&["SELECT", "1"], &["GET", "b"]]), Some(bulk("1")));
}

/// Returns a promoted replica whose master has undone the second 10. The replica has recorded `late` only `lag` seconds later.
fn after_failover(early: &str, late: &str, lag: u64) -> Option<(Incident, ProcessOutput)> {
    let (it, master) = (Incident::new(&["PING"])?, Incident::new(&["PING"])?);
    late_replica::follow_with_history(&it, &master);
    for (second, lag, commands) in [(1, 0, "HSET h f 1"), (10, 0, early), (10, lag, late), (20, 0, "HSET h g 0")] {
        it.send_at(second + lag, "PING");
        master.send_at(second, commands);
        master.server.client().wait_until_replicas_have_read();
    }
    [&it, &master].into_iter().for_each(|node| node.send_at(30, "PING"));
    let output = match late {
        "FLUSHALL" => undo(master.tick(), "last-flush --yes"),
        _ => master.undo(10, 11, "--yes"),
    };
    assert_says(&output, 0, "Keys repaired: 1.");
    master.server.client().wait_until_replicas_have_read();
    it.send_at(40, "REPLICAOF NO ONE");
    Some((it, output))
}

#[test]
fn undo_after_a_failover_recomputes_another_attempt_only_if_the_same_writes_have_its_times() {
    for (early, late) in [("PING", "FLUSHALL"), ("HSET h e 0", "DEL h")] {
        for (lag, code, text) in [(0, 0, "Keys repaired: 1."), (1, 1, "an undo of other writes")] {
            let Some((it, _)) = after_failover(early, late, lag) else { return };
            assert_says(&it.undo(20, 21, "--yes"), code, text);
            assert_eq!(it.server.client().call(&["HGET", "h", "f"]), bulk("1"));
        }
    }
}

#[test]
fn undo_after_a_failover_compares_whole_writes_but_not_the_positions_of_consumer_groups() {
    let read = "XADD s 1-1 f v;XGROUP CREATE s g 0;XREADGROUP GROUP g c STREAMS s >";
    for (lag, code, text) in [(0, 0, "Keys repaired: 1."), (1, 1, "an undo of other writes")] {
        let (Some(it), Some(master)) = (Incident::new(&["PING"]), Incident::new(&["PING"])) else { return };
        late_replica::follow_with_history(&it, &master);
        let mistake = if lag == 0 { format!("DEL h;{read}") } else { "DEL h".to_owned() };
        for (second, commands) in [(1, "PING"), (9, "HSET h f 1"), (10, &mistake), (20, "HSET h g 0"), (30, "PING")] {
            it.send_at(second + lag, "PING");
            master.send_at(second, commands);
            master.server.client().wait_until_replicas_have_read();
        }
        assert_says(&master.undo(10, 11, "--yes"), 0, "Keys repaired");
        master.server.client().wait_until_replicas_have_read();
        it.send_at(40, "REPLICAOF NO ONE");
        assert_says(&it.undo(20 + lag, 21 + lag, "--yes"), code, text);
        assert_eq!(it.server.client().call(&["HGET", "h", "f"]), bulk("1"));
    }
}

#[test]
fn undo_after_a_failover_recognizes_the_undo_of_the_same_flush_at_another_time() {
    let Some((it, _)) = after_failover("PING", "FLUSHALL", 1) else { return };
    assert_says(&undo(it.tick(), "last-flush --yes"), 0, "nothing to undo");
}

#[test]
fn undo_after_a_failover_ignores_a_reverted_attempt_that_it_cannot_recompute() {
    let Some((it, first)) = after_failover("PING", "FLUSHALL", 1) else { return };
    assert_says(&it.revert(&first, ""), 0, "Keys repaired: 1.");
    assert_says(&undo(it.tick(), "last-flush --yes"), 0, "Keys repaired: 1.");
    assert_eq!(it.server.client().call(&["HGET", "h", "f"]), bulk("1"));
}

#[test]
fn undo_of_the_first_run_of_a_job_repairs_the_keys_that_the_undo_of_the_second_has_not_written() {
    for (second_run, afterwards, expected) in
        [("MSET a 0 c 0", "SET d 1", "1 1 1 -"), ("SET a 5", "RENAME a e", "- 1 1 1")]
    {
        let Some(it) = Incident::new(&["MSET a 1 b 1 c 1", "MSET a 0 b 0", second_run, afterwards]) else { return };
        assert_says(&it.undo(20, 21, "--yes"), 0, "Keys repaired: 1.");
        assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 2.");
        assert_eq!(values(&it.server, "a b c e"), expected);
    }
}

#[test]
fn undo_of_a_flush_before_a_later_flush_changes_nothing_and_names_the_command_for_both() {
    let period = format!("--from {} --until {}", START + 10, START + 11);
    for selection in ["flush-1", &period, &format!("{period} --command FLUSHALL")] {
        let steps = ["SET a 1;FT.CREATE i SCHEMA f TAG", "FLUSHALL", "SET b 1", "FLUSHALL"];
        let Some(it) = Incident::new(&steps) else { return };
        let output = undo(it.tick(), &format!("{selection} --yes"));
        assert_says(&output, 1, if selection == period { "undo it" } else { "undo both" });
        assert_eq!((values(&it.server, "a b"), it.server.client().call(&["FT._LIST"]).list().len()), ("- -".into(), 0));
        it.tick();
        assert_says(&run_advised(&output, "A later flush"), 0, "Keys repaired: 2.");
        if selection == period {
            assert_says(&undo(it.tick(), &format!("{selection} --yes")), 0, "Restored the index");
        }
        assert_eq!((values(&it.server, "a b"), it.server.client().call(&["FT._LIST"]).list().len()), ("1 1".into(), 1));
    }
}

#[test]
fn undo_accepts_a_later_flush_that_has_removed_no_key_that_would_return() {
    let steps = ["SET a 1;SELECT 1;SET b 1", "SET a 0;SELECT 1;SET b 0", "SELECT 1;SET b 2", "SELECT 1;FLUSHDB"];
    let Some(it) = Incident::new(&steps) else { return };
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
}

#[test]
fn undo_of_an_earlier_mistake_is_right_after_the_undo_of_a_flush() {
    for mistake in ["SET a 0", "DEL a", "SET new 0", "FLUSHALL"] {
        let Some(it) = Incident::new(&["SET a 1", mistake, "SET b 1", "FLUSHALL"]) else { return };
        assert_says(&undo(it.tick(), "last-flush --yes"), 0, "Keys repaired");
        assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
        assert_eq!(values(&it.server, "a b new"), "1 1 -");
    }
}

#[test]
fn undos_of_two_flushes_in_one_second_keep_each_other() {
    let Some(it) = Incident::new(&["SET a 1;SELECT 1;SET b 1", "FLUSHDB;SELECT 1;FLUSHDB"]) else { return };
    for flush in ["flush-1", "flush-2"] {
        assert_says(&undo(it.tick(), &format!("{flush} --yes")), 0, "Keys repaired: 1.");
    }
    assert_eq!(values(&it.server, "a"), "1");
}

/// Writes `value` to the key `a` as an undo of 0.7.0 does, whose mark has no pattern.
fn restore_as_0_7_0(server: &Server, value: &str, id: u64, second: u64) {
    let mark = [id, 0, START + second, START + second + 1, 0].map(|number| format!(",'IDLETIME','{number}'")).concat();
    let script = format!("redis.call('restore','a',0,redis.call('dump','{value}'),'replace'{mark})");
    send(server.client(), &format!("EVAL {script} 0"));
}

#[test]
fn undo_fails_if_the_pattern_of_another_attempt_is_unknown_and_can_revert_that_attempt() {
    let Some(it) = Incident::new(&["MSET a 1 b 1 one 1", "MSET a 2 b 2", "SET b 3"]) else { return };
    let id = (START + 21) * 1000;
    restore_as_0_7_0(it.tick(), "one", id, 10);
    assert_says(&it.undo(20, 21, "--yes"), 1, "0.7.0 has run that undo");
    assert_says(&undo(it.tick(), &format!("undo-{id} --yes")), 0, "Keys repaired: 1.");
    assert_eq!(values(&it.server, "a b"), "2 2");
}

#[test]
fn undo_fails_if_the_history_lacks_the_writes_that_another_attempt_has_selected() {
    let Some(it) = Incident::new(&["PING"]) else { return };
    let it = it.restart_at(5, "appendonly yes\n");
    it.send_at(5, "MSET a 1 b 1;FLUSHALL;SET b 2");
    let it = it.restart_at(10, HISTORY);
    it.send_at(10, "INCR ticks");
    it.send_at(20, "SET b 3");
    assert_says(&undo(it.tick(), "last-flush --yes"), 0, "Keys repaired: 1.");
    assert_says(&it.undo(20, 21, "--yes"), 1, "its history lacks them");
    assert_eq!(values(&it.server, "a b"), "1 2");
}
