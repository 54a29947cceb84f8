//! Tests of `assess` with the evidence of crashes, clean shutdowns and changed files.

use super::*;

const INCR_FILES: [IncrSize; 1] = [IncrSize { seq: 4, bytes: 60 }];

fn id(number: u8) -> RunId {
    RunId::from_bytes(&[number; RunId::LEN / 2])
}

fn fingerprint(length: u64) -> Option<Fingerprint> {
    let mut fingerprint = Fingerprint::default();
    fingerprint.add_file(length, 7);
    Some(fingerprint)
}

/// Returns the evidence of a cluster node in a group that was killed with a whole AOF, whose last write ends at 1060.
fn after_crash() -> Evidence<'static> {
    let position = Some(Position::new(id(1), Some(1060), Some(INCR_FILES[0])));
    Evidence {
        source: DataSource::Aof,
        keys: 3,
        cluster: ClusterEvidence { position, incr_files: &INCR_FILES, has_position_file: true, ..Default::default() },
        group: GroupEvidence { names_loaded_file: true, has_used_aof: true, shutdown: None },
        ..Evidence::default()
    }
}

/// Returns the evidence of the same node after a clean shutdown at offset 1074.
fn after_shutdown() -> Evidence<'static> {
    let position = Some(RdbReplInfo { id: id(1), offset: 1074, stream_db: 0 });
    let mut evidence = after_crash();
    evidence.aof = fingerprint(60);
    let earlier = EarlierPositions { last_write: Some(1060), ..EarlierPositions::default() };
    evidence.shutdown_record = Some(ShutdownRecord { keys: 3, aof: evidence.aof, snapshot: None, position, earlier });
    evidence.group.shutdown = Some(GroupShutdown { offset: 1060, position: (id(1), 1074) });
    evidence
}

#[test]
fn crash_gives_an_estimate_but_no_partial_resync() {
    let freshness = assess(&after_crash());
    assert_eq!((freshness.resume, freshness.end), (None, Some((id(1), 1060))));
    assert_eq!((freshness.is_intact_aof, freshness.group_files), (true, Files::Intact));
}

#[test]
fn clean_shutdown_gives_the_exact_position() {
    let freshness = assess(&after_shutdown());
    assert_eq!((freshness.resume.map(|it| it.offset), freshness.end), (Some(1074), Some((id(1), 1074))));
    assert_eq!(freshness.group_files, Files::OfShutdown(1060));
}

#[test]
fn shutdown_record_extends_only_the_position_of_its_own_snapshot() {
    let mut evidence = after_shutdown();
    evidence.shutdown_record.as_mut().unwrap().snapshot = fingerprint(500);
    evidence.source = DataSource::Snapshot;
    evidence.snapshot_position = Some(RdbReplInfo { id: id(1), offset: 1060, stream_db: 0 });
    for (length, expected) in [(500, (1074, Some(1060))), (499, (1060, None))] {
        let freshness = assess(&Evidence { snapshot: fingerprint(length), ..evidence });
        assert_eq!((freshness.resume.unwrap().offset, freshness.earlier.last_write), expected);
    }
}

#[test]
fn aof_that_differs_from_the_shutdown_record_is_not_resumed() {
    let changes: [fn(&mut Evidence<'_>); 4] =
        [|it| it.aof = fingerprint(59), |it| it.aof = None, |it| it.keys = 2, |it| it.source = DataSource::AlteredAof];
    for change in changes {
        let mut evidence = after_shutdown();
        change(&mut evidence);
        let freshness = assess(&evidence);
        assert_eq!((freshness.resume, freshness.end), (None, Some((id(1), 1060))));
        assert_eq!(freshness.group_files == Files::Unverified, evidence.aof != fingerprint(60));
    }
}

#[test]
fn shutdown_record_of_a_backup_does_not_count_for_the_group() {
    let mut evidence = after_shutdown();
    let shutdown = Some(GroupShutdown { offset: 2000, position: (id(1), 2000) });
    evidence.group = GroupEvidence { names_loaded_file: false, has_used_aof: false, shutdown };
    assert_eq!(assess(&evidence).group_files, Files::Unverified);
}

#[test]
fn aof_without_a_current_position_file_has_no_offset_to_compare() {
    let changes: [fn(&mut ClusterEvidence<'_>); 3] =
        [|it| it.position = None, |it| it.has_position_file = false, |it| it.was_single_file = true];
    for change in changes {
        for mut evidence in [after_crash(), after_shutdown()] {
            change(&mut evidence.cluster);
            let freshness = assess(&evidence);
            assert_eq!((freshness.is_intact_aof, freshness.end, freshness.last_id), (true, None, None));
        }
    }
}

#[test]
fn aof_from_before_the_last_rewrite_stays_incomplete_after_another_restart() {
    let mut evidence = after_crash();
    evidence.cluster.incr_files = &[IncrSize { seq: 3, bytes: 500 }];
    for _ in 0..2 {
        let freshness = assess(&evidence);
        assert_eq!((freshness.is_intact_aof, freshness.end, freshness.last_id), (false, None, Some(id(1))));
        assert_eq!(freshness.position_file, PositionUpdate::MarkIncomplete);
        evidence.cluster.position = Some(Position::new(id(1), None, None));
    }
}

#[test]
fn lone_master_resumes_from_an_aof_that_it_has_used_unless_it_was_edited() {
    assert!(assess(&after_crash()).may_resume_alone);
    assert!(assess(&Evidence { source: DataSource::AlteredAof, ..after_crash() }).may_resume_alone);
    assert!(!assess(&Evidence { contradicts_checksums: true, ..after_crash() }).may_resume_alone);
    assert!(!assess(&Evidence { source: DataSource::Snapshot, ..after_crash() }).may_resume_alone);
    assert!(!assess(&Evidence { group: GroupEvidence::default(), ..after_crash() }).may_resume_alone);
}
