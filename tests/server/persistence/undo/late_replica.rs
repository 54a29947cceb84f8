//! The undo on a node that has received writes of the period only after its end.

use super::{HISTORY, Incident, START, assert_says, follow, rewrite, run_advised, send};
use crate::harness::{Reply, wait_until};
use crate::persistence::aof::kill;

pub fn follow_with_history(replica: &Incident, master: &Incident) {
    follow(&replica.server, &master.server);
    wait_until("the AOF", || replica.server.client().call(&["INFO"]).text().contains("aof_current_file_size"));
}

/// Keeps the replica from its master between two seconds. It then continues with a partial resync.
pub fn interrupt(replica: &Incident, from: u64, until: u64) {
    let has_logged = |text: &str| {
        std::fs::read(replica.server.client().info("aof_current_file")).unwrap().ends_with(text.as_bytes())
    };
    replica.send_at(from, "CONFIG SET masterauth wrong;CLIENT KILL TYPE master");
    wait_until("the gap", || has_logged("#GAP\r\n"));
    replica.send_at(until, "PING");
    replica.server.client().call(&["CONFIG", "SET", "masterauth", ""]);
    wait_until("the end of the gap", || has_logged(&format!("#TS:{}\r\n", START + until)));
}

/// Returns a promoted replica that has received the first of `keys` deletions in second 10, and the others in second 17.
fn promoted_after(keys: usize, has_gap: bool) -> Option<Incident> {
    let (it, master) = (Incident::new(&["PING"])?, Incident::new(&["PING"])?);
    follow_with_history(&it, &master);
    let send_at = |second, commands: Vec<String>| {
        it.send_at(second, "PING");
        send(master.server.client(), &commands.join(";"));
        master.server.client().wait_until_replicas_have_read();
    };
    send_at(1, (0..keys).map(|n| format!("SET key:{n} 1")).collect());
    send_at(10, vec!["DEL key:0".to_owned()]);
    if has_gap {
        interrupt(&it, 11, 14);
    }
    send_at(17, (1..keys).map(|n| format!("DEL key:{n}")).collect());
    it.send_at(20, "REPLICAOF NO ONE");
    Some(it)
}

#[test]
fn undo_on_a_promoted_replica_fails_if_a_burst_follows_the_period_and_names_a_wider_one() {
    for (has_gap, options) in [(false, "--command DEL"), (true, "--command DEL"), (false, "")] {
        let Some(it) = promoted_after(100, has_gap) else { return };
        let output = it.undo(10, 16, &format!("{options} --yes"));
        assert_says(&output, 1, "they may have arrived late");
        it.tick();
        assert_says(&run_advised(&output, "If that node is lost"), 0, "Keys repaired: 99.");
        assert_eq!(it.server.client().call(&["KEYS", "key:*"]).list().len(), 100);
    }
}

#[test]
fn undo_on_a_promoted_replica_takes_few_later_writes_for_late_ones_only_after_a_gap() {
    for has_gap in [false, true] {
        let Some(it) = promoted_after(3, has_gap) else { return };
        assert_says(&it.undo(10, 16, "--command DEL --yes"), i32::from(has_gap), "Keys repaired: 1.");
        assert_eq!(it.server.client().call(&["EXISTS", "key:0"]), Reply::Int(1));
    }
}

fn each(template: &str) -> String {
    (0..30).map(|n| template.replace('#', &n.to_string())).collect::<Vec<_>>().join(";")
}

/// Returns a running replica that has received the steps at the seconds 1, 10, 20 and so on.
fn replica_after(steps: &[String]) -> Option<Incident> {
    let (it, master) = (Incident::new(&["PING"])?, Incident::new(&["PING"])?);
    follow_with_history(&it, &master);
    for (step, commands) in (0..).zip(steps) {
        it.send_at(1.max(10 * step), "PING");
        send(master.server.client(), commands);
        master.server.client().wait_until_replicas_have_read();
    }
    Some(it)
}

#[test]
fn undo_on_a_restarted_replica_ignores_a_later_burst_of_another_command() {
    let steps = [each("SET key:# 1"), each("DEL key:#") + ";SET other 1", each("SET cache:# 1")];
    let Some(it) = replica_after(&steps) else { return };
    assert_says(&it.restart_at(30, HISTORY).undo(10, 11, "--yes"), 0, "Keys repaired: 31.");
}

#[test]
fn undo_on_a_replica_that_restarts_as_a_master_fails_if_a_burst_follows_the_period() {
    let steps = [each("MSET key:# 1 cache:# 1"), each("DEL key:#"), each("DEL cache:#")];
    let Some(it) = replica_after(&steps) else { return };
    let it = it.restart_at(30, HISTORY).restart_at(40, HISTORY);
    assert_says(&it.undo(10, 11, "--command DEL --yes"), 1, "they may have arrived late");
}

#[test]
fn undo_on_a_restarted_master_ignores_a_later_burst() {
    let steps = [each("MSET key:# 1 cache:# 1"), each("DEL key:#"), each("DEL cache:#")];
    let Some(it) = Incident::new(&steps.each_ref().map(String::as_str)) else { return };
    let Incident { server, clock } = it.restart_at(30, HISTORY);
    rewrite(server.client());
    let it = Incident { server: clock.start(kill(server), HISTORY), clock };
    assert_says(&it.undo(10, 11, "--command DEL --yes"), 0, "Keys repaired: 30.");
}

#[test]
fn restart_keeps_the_time_of_a_promotion() {
    let Some(it) = promoted_after(3, false) else { return };
    let since = (START + 20).to_string();
    wait_until("the new period", || {
        let aof = std::fs::read(it.server.client().info("aof_current_file")).unwrap();
        String::from_utf8_lossy(&aof).contains(&format!("#MASTER:{since}"))
    });
    assert_eq!(it.restart_at(30, HISTORY).server.client().info("aof_master_since"), since);
}
