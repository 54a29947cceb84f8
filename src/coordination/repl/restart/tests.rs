//! Tests the decisions of a master that has restarted after a crash.

use super::Verdict::*;
use super::*;

const START: Millis = Millis(1_000_000);
const LIMIT_MS: i64 = 60_000;

fn id(byte: u8) -> RunId {
    RunId::from_bytes(&[byte; RunId::LEN / 2])
}

/// The claim of a replica that has followed the id 1 until a second ago.
fn claim(offset: u64) -> Claim {
    Claim { id: id(1), offset, age_ms: 1_000, has_data: true, is_watched: true, has_diverged: false }
}

fn snapshot(position: Option<(RunId, u64)>, age_ms: i64) -> Loaded {
    Loaded::Snapshot { position, saved_at: Some(START.plus(-age_ms)) }
}

/// Passes a request to the check, `ms` after the start of a master with the id 9.
fn sync(check: &mut RestartCheck, ms: i64, claim: Option<Claim>) -> Verdict {
    check.tick(START.plus(ms), Some(id(9)), LIMIT_MS);
    check.on_sync(START.plus(ms), claim, if claim.is_some() { "replica" } else { "new replica" })
}

#[test]
fn master_stops_waiting_for_a_replica_that_has_restarted() {
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(sync(&mut check, 0, Some(claim(1))), Refuse);
    assert_eq!(check.on_sync(START.plus(4_000), None, "replica"), Refuse);
    assert_eq!(check.on_sync(START.plus(4_001), None, "replica"), Refuse);
    assert!(!check.awaits_failover());
    assert_eq!(check.on_sync(START.plus(4_002 + GRACE_MS), None, "replica"), Admit);

    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(sync(&mut check, 0, Some(Claim { is_watched: false, ..claim(1) })), Refuse);
    assert_eq!(check.on_sync(START.plus(4_001), None, "replica"), Admit);
}

#[test]
fn master_waits_for_its_demotion_if_one_of_its_replicas_may_have_been_promoted() {
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(check.on_sync(START, Some(claim(5)), "promoted"), Refuse);
    assert_eq!(sync(&mut check, LIMIT_MS + 1, Some(claim(5))), Refuse);
    assert!(check.is_behind() && !check.awaits_failover());
    let end = LIMIT_MS + 1 + GRACE_MS + DEMOTION_MS;
    assert_eq!(sync(&mut check, end, Some(claim(5))), Refuse);
    assert_eq!(sync(&mut check, end + 1, Some(claim(5))), CopyBack);
}

#[test]
fn loaded_data_is_unconfirmed_until_a_replica_syncs() {
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(check.unconfirmed(), Some(Loaded::Nothing));
    assert_eq!(sync(&mut check, 0, None), Admit);
    assert_eq!(check.unconfirmed(), None);
}

#[test]
fn master_is_behind_only_a_replica_with_newer_data() {
    let at_500 = snapshot(Some((id(1), 500)), 5_000);
    let table = [
        ("empty start", Loaded::Nothing, Some(claim(0)), true),
        ("both are empty", Loaded::Nothing, Some(Claim { has_data: false, ..claim(700) }), false),
        ("later writes", at_500, Some(claim(501)), true),
        ("later flush", at_500, Some(Claim { has_data: false, ..claim(501) }), true),
        ("diverged replica", at_500, Some(Claim { has_diverged: true, ..claim(501) }), false),
        ("diverged replica, empty start", Loaded::Nothing, Some(Claim { has_diverged: true, ..claim(501) }), true),
        ("complete snapshot", at_500, Some(claim(500)), false),
        ("lagging replica", at_500, Some(claim(499)), false),
        ("new, restarted or Redis replica", at_500, None, false),
        ("replica of this process", Loaded::Nothing, Some(Claim { id: id(9), ..claim(700) }), false),
        ("saved before the first sync", snapshot(None, 5_000), Some(claim(0)), true),
        ("saved before the promotion", snapshot(Some((id(2), 900)), 5_000), Some(claim(700)), true),
        ("cut off since before the save", snapshot(Some((id(2), 5)), 999), Some(claim(700)), false),
        ("clock set back", Loaded::Snapshot { position: None, saved_at: None }, Some(claim(0)), true),
    ];
    for (name, loaded, claim, is_behind) in table {
        let mut check = RestartCheck::open(loaded, START);
        assert_eq!(sync(&mut check, 0, claim), if is_behind { Refuse } else { Admit }, "{name}");
        assert_eq!((check.is_behind(), check.awaits_failover()), (is_behind, is_behind), "{name}");
    }
}

#[test]
fn late_replica_or_chosen_start_leaves_the_master_in_charge() {
    assert_eq!(sync(&mut RestartCheck::open(Loaded::Nothing, START), LIMIT_MS, Some(claim(1))), Refuse);
    assert_eq!(sync(&mut RestartCheck::open(Loaded::Nothing, START), LIMIT_MS + 1, Some(claim(1))), Admit);
    assert_eq!(sync(&mut RestartCheck::default(), 0, Some(claim(1))), Admit);
}

#[test]
fn replica_with_an_earlier_id_of_this_process_is_not_ahead() {
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    check.tick(START, Some(id(1)), LIMIT_MS);
    assert_eq!(sync(&mut check, 10, Some(claim(700))), Admit);
}

#[test]
fn master_that_is_behind_refuses_every_replica_for_a_limited_time() {
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(sync(&mut check, 0, None), Admit);
    assert_eq!(sync(&mut check, 100, Some(claim(1))), Refuse);
    assert_eq!(sync(&mut check, 100 + LIMIT_MS, None), Refuse);
    assert_eq!(sync(&mut check, 101 + LIMIT_MS, None), Refuse);
    let end = 101 + LIMIT_MS + GRACE_MS + DEMOTION_MS;
    assert_eq!(sync(&mut check, end, None), Refuse);
    assert_eq!(sync(&mut check, end + 1, Some(claim(1))), Admit);
    assert!(check.is_closed());
}

#[test]
fn master_copies_from_the_best_running_replica_unless_sentinels_may_still_act() {
    let alone = |offset| Claim { is_watched: false, ..claim(offset) };
    let outdated = Claim { id: id(2), age_ms: 500_000, ..alone(9_000) };
    let diverged = Claim { has_diverged: true, ..alone(6) };
    type Step = (i64, Claim, Verdict);
    let table: [(&str, &[Step]); 7] = [
        (
            "diverged replica",
            &[(0, diverged, Refuse), (9, alone(5), Refuse), (1_000, diverged, Refuse), (1_009, alone(5), CopyBack)],
        ),
        ("one replica", &[(0, alone(5), Refuse), (999, alone(5), Refuse), (1_000, alone(5), CopyBack)]),
        (
            "higher offset",
            &[(0, alone(5), Refuse), (9, alone(6), Refuse), (1_000, alone(5), Refuse), (1_009, alone(6), CopyBack)],
        ),
        (
            "other id",
            &[(0, outdated, Refuse), (9, alone(5), Refuse), (1_000, outdated, Refuse), (1_009, alone(5), CopyBack)],
        ),
        ("best replica fails", &[(0, alone(6), Refuse), (3_000, alone(5), Refuse), (3_001, alone(5), CopyBack)]),
        ("one of two is watched", &[(0, alone(5), Refuse), (9, claim(5), Refuse), (2_000, alone(5), Refuse)]),
        (
            "idle sentinels",
            &[
                (0, claim(5), Refuse),
                (LIMIT_MS, claim(5), Refuse),
                (LIMIT_MS + 1, claim(5), Refuse),
                (LIMIT_MS + 1 + GRACE_MS, claim(5), Refuse),
                (LIMIT_MS + 2 + GRACE_MS, claim(5), CopyBack),
            ],
        ),
    ];
    for (name, requests) in table {
        let mut check = RestartCheck::open(Loaded::Nothing, START);
        for (ms, claim, verdict) in requests {
            assert_eq!(sync(&mut check, *ms, Some(*claim)), *verdict, "{name}, after {ms} ms");
        }
    }
}

#[test]
fn slow_copy_continues_and_three_failed_ones_end_the_wait() {
    let alone = Some(Claim { is_watched: false, ..claim(5) });
    let mut check = RestartCheck::open(Loaded::Nothing, START);
    assert_eq!(sync(&mut check, 0, alone), Refuse);
    let mut ms = 1_000;
    for _ in 0..3 {
        assert_eq!(sync(&mut check, ms, alone), CopyBack);
        assert_eq!(sync(&mut check, ms + 1, alone), Refuse, "one copy at a time");
        ms += 10 * LIMIT_MS;
        assert_eq!(sync(&mut check, ms, None), Refuse);
        check.on_copy_failed(START.plus(ms));
    }
    assert_eq!(sync(&mut check, ms, alone), Admit);
}

#[test]
fn claim_matches_its_wire_format() {
    let text = format!("followed:{},77,1000,1,0,0", id(1));
    let sent = Claim { is_watched: false, ..claim(77) };
    assert_eq!(sent.to_string(), text);
    assert_eq!(Claim::parse(text.as_bytes()), Some(sent));
    assert_eq!(Claim::parse(format!("{text},later").as_bytes()), Some(sent));
    for bad in ["eof", "followed:", "followed:x,1,1,1,1", &text.replace("1000", "-1"), &text.replace(",77", "")] {
        assert_eq!(Claim::parse(bad.as_bytes()), None, "{bad}");
    }
}
