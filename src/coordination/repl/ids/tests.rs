//! Tests of the PSYNC rules and their boundary cases.

use std::assert_matches;

use redstart_base::rng::Rng;

use super::*;

fn id(seed: u64) -> RunId {
    RunId::random(&mut Rng::new(seed))
}

/// Returns a master whose backlog covers the offsets 100 to 300.
fn master() -> (Ids, Backlog) {
    let mut backlog = Backlog::new(1 << 20, Vec::new());
    backlog.activate();
    backlog.restart_at(100);
    backlog.append(&[b'x'; 200]);
    (Ids::new(id(1)), backlog)
}

fn psync(id: RunId, byte: i64, ids: &Ids, backlog: &Backlog) -> Decision {
    decide(&Request { id: id.as_bytes(), byte }, ids, backlog)
}

fn texts(lines: Vec<LogLine>) -> String {
    lines.into_iter().map(|line| line.text + "\n").collect()
}

#[test]
fn psync_accepts_both_ends_of_the_backlog() {
    let (ids, backlog) = master();
    let held = |byte: i64| match psync(ids.id, byte, &ids, &backlog) {
        Decision::Continue { from, bytes, by: Match::Current } => Some((from, bytes)),
        _ => None,
    };
    assert_eq!(held(101), Some((100, 200)));
    assert_eq!(held(301), Some((300, 0)), "an up-to-date replica requests the next byte");
    assert_eq!(
        (held(100), held(302), held(0), held(-1), held(i64::MIN), held(i64::MAX)),
        (None, None, None, None, None, None)
    );
}

#[test]
fn psync_distinguishes_offset_ahead_from_too_old() {
    let (ids, backlog) = master();
    let refusal = |byte| psync(ids.id, byte, &ids, &backlog);
    assert_eq!(refusal(302), Decision::FullResync(FullResyncReason::NotInBacklog { byte: 302, ahead: true }));
    assert_eq!(refusal(100), Decision::FullResync(FullResyncReason::NotInBacklog { byte: 100, ahead: false }));
    let request = Request { id: ids.id.as_bytes(), byte: 302 };
    let log = texts(decide(&request, &ids, &backlog).log(&request, "10.0.0.1:6380"));
    assert!(log.starts_with(
        "Unable to partial resync with replica 10.0.0.1:6380 for lack of backlog: it needs offset 302.\n"
    ));
    assert!(log.ends_with("asked for an offset that this master has not reached.\n"), "{log}");
}

#[test]
fn psync_compares_ids_case_insensitively() {
    let (ids, backlog) = master();
    let upper = ids.id.as_bytes().to_ascii_uppercase();
    let decision = decide(&Request { id: &upper, byte: 150 }, &ids, &backlog);
    assert_eq!(decision, Decision::Continue { from: 149, bytes: 151, by: Match::Current });
}

#[test]
fn psync_accepts_the_second_id_up_to_the_promotion_offset() {
    let (mut ids, mut backlog) = master();
    let old = ids.id;
    let line = ids.shift(id(2), backlog.offset());
    assert_eq!(
        line.text,
        format!("Setting secondary replication ID to {old}, which ends at offset 301. The new ID is {}", id(2))
    );
    backlog.append(&[b'y'; 50]);
    assert_eq!((ids.second_id(), ids.second_offset()), (old, 301));
    assert_eq!(psync(old, 301, &ids, &backlog), Decision::Continue { from: 300, bytes: 50, by: Match::Second });
    assert_eq!(psync(old, 200, &ids, &backlog), Decision::Continue { from: 199, bytes: 151, by: Match::Second });
    let beyond = psync(old, 302, &ids, &backlog);
    assert_eq!(beyond, Decision::FullResync(FullResyncReason::BeyondSecond { byte: 302, limit: 301 }));
    assert!(beyond.is_failed_partial());
    assert_eq!(psync(id(2), 302, &ids, &backlog), Decision::Continue { from: 301, bytes: 49, by: Match::Current });
}

#[test]
fn complete_position_survives_restarts_until_a_write_or_a_sync() {
    let restart = |old: Ids, seed| {
        let mut ids = Ids::new(id(seed));
        ids.resume_as_master(&RdbReplInfo { id: old.id, offset: 300, stream_db: 0 });
        ids.set_complete_position(Some(old.complete_position(if old.id == id(1) { 250 } else { 300 })));
        ids
    };
    let mut ids = (2..6).fold(Ids::new(id(1)), restart);
    assert_eq!(ids.final_position(300), (Some(id(1)), 250));
    assert_eq!((ids.final_position(301), ids.complete_position(301)), ((None, 301), (id(5), 301)));
    ids.mark_served();
    assert_eq!(ids.final_position(300), (Some(id(1)), 250));
    assert_eq!(restart(ids, 6).final_position(300), (Some(id(5)), 250));
    ids.mark_diverged(id(4));
    assert_eq!(ids.final_position(300), (None, 300));
    ids.shift(id(7), 400);
    assert_eq!(ids.final_position(400), (Some(id(5)), 400));
}

#[test]
fn psync_question_mark_is_not_a_failed_partial_resync() {
    let (ids, backlog) = master();
    let request = Request { id: b"?", byte: -1 };
    let decision = decide(&request, &ids, &backlog);
    assert_eq!(decision, Decision::FullResync(FullResyncReason::Requested));
    assert!(!decision.is_failed_partial());
    assert_eq!(texts(decision.log(&request, "h:1")), "Full resync requested by replica h:1\n");
}

#[test]
fn psync_with_unknown_id_logs_both_ids() {
    let (ids, backlog) = master();
    let request = Request { id: b"nonsense\r\n", byte: 200 };
    let decision = decide(&request, &ids, &backlog);
    let zeros = "0".repeat(40);
    assert_eq!(
        texts(decision.log(&request, "h:1")),
        format!(
            "Partial resynchronization not accepted: Replication ID mismatch (Replica asked for 'nonsense\\r\\n', my \
             replication IDs are '{}' and '{zeros}')\n",
            ids.id
        )
    );
}

#[test]
fn psync_with_all_zero_id_gets_a_full_resync() {
    let (ids, backlog) = master();
    for byte in [-1, 0, 1, 150] {
        assert_matches!(psync(RunId::ZERO, byte, &ids, &backlog), Decision::FullResync(_));
    }
}

#[test]
fn psync_without_backlog_gets_a_full_resync() {
    let (ids, mut backlog) = master();
    backlog.deactivate();
    assert_matches!(psync(ids.id, 301, &ids, &backlog), Decision::FullResync(FullResyncReason::NotInBacklog { .. }));
}

#[test]
fn rdb_repl_info_is_saved_only_if_partial_resync_is_possible() {
    let (ids, mut backlog) = master();
    let saved = |role, backlog: &Backlog| RdbReplInfo::current(&ids, backlog, role);
    let of = |stream_db| Some(RdbReplInfo { id: ids.id, offset: 300, stream_db });
    assert_eq!(saved(ReplRole::Master { selected: Some(9) }, &backlog), of(9));
    assert_eq!(saved(ReplRole::Master { selected: None }, &backlog), of(0));
    assert_eq!(saved(ReplRole::Replica { stream_db: Some(3) }, &backlog), of(3));
    assert_eq!(saved(ReplRole::Replica { stream_db: None }, &backlog), None);
    backlog.deactivate();
    assert_eq!(saved(ReplRole::Master { selected: Some(9) }, &backlog), None);
}

#[test]
fn rdb_repl_info_requires_all_fields_to_be_valid() {
    let name = id(7);
    let parse = |id: &[u8], offset: &[u8], db: &[u8]| RdbReplInfo::parse(Some(id), Some(offset), Some(db));
    assert_eq!(parse(name.as_bytes(), b"42", b"1"), Some(RdbReplInfo { id: name, offset: 42, stream_db: 1 }));
    assert_eq!(parse(name.as_bytes(), b"42", b"-1"), None);
    assert_eq!(parse(name.as_bytes(), b"-1", b"0"), None);
    assert_eq!(parse(name.as_bytes(), b"18446744073709551615", b"0"), None);
    assert_eq!(parse(b"short", b"42", b"0"), None);
    assert_eq!(RdbReplInfo::parse(Some(name.as_bytes()), None, Some(b"0")), None);
}

#[test]
fn psync_after_master_restart_accepts_offsets_up_to_the_snapshot() {
    let saved = RdbReplInfo { id: id(3), offset: 5_000, stream_db: 0 };
    let (mut ids, mut backlog) = (Ids::new(id(4)), Backlog::new(1 << 20, Vec::new()));
    backlog.activate();
    backlog.append(b"DEL of a key that expired");
    backlog.rebase(saved.offset);
    ids.resume_as_master(&saved);
    assert_eq!(psync(id(3), 5_001, &ids, &backlog), Decision::Continue { from: 5_000, bytes: 25, by: Match::Second });
    assert_matches!(psync(id(3), 5_002, &ids, &backlog), Decision::FullResync(FullResyncReason::BeyondSecond { .. }));
    assert_matches!(psync(id(3), 5_000, &ids, &backlog), Decision::FullResync(FullResyncReason::NotInBacklog { .. }));
}

#[test]
fn psync_replies_have_the_wire_format() {
    assert_eq!(continue_line(id(1), true), format!("+CONTINUE {}\r\n", id(1)));
    assert_eq!(continue_line(id(1), false), "+CONTINUE\r\n");
    assert_eq!(full_resync_line(id(1), 17), format!("+FULLRESYNC {} 17\r\n", id(1)));
}

#[test]
fn psync_accepts_the_id_from_before_a_promotion_and_a_restart() {
    let (mut promoted, backlog) = master();
    promoted.shift(id(2), 200);
    assert_eq!(promoted.second_with_all_writes(201), None);
    let mut ids = Ids::new(id(3));
    ids.resume_as_master(&RdbReplInfo { id: id(2), offset: 214, stream_db: 0 });
    ids.set_third(promoted.second_with_all_writes(200));
    assert_eq!(psync(id(1), 201, &ids, &backlog), Decision::Continue { from: 200, bytes: 100, by: Match::Second });
    assert!(psync(id(1), 202, &ids, &backlog).is_failed_partial());
    promoted.mark_diverged(id(1));
    assert_eq!(promoted.second_with_all_writes(200), None);
}
