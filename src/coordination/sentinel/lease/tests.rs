//! Unit tests for the individual rules of [`Lease`]. `tests/sim/` tests them with simulated sentinels and servers.

use super::*;
use crate::samples;

const MS: i64 = 900;

fn renewal(sentinel: &str, stamp: i64, sentinels: usize) -> Renewal {
    let replicas = vec!["10.0.0.2:6379".to_string()];
    Renewal { sentinel: sentinel.to_string(), ms: MS, stamp, sentinels, replicas, ..Renewal::default() }
}

fn renew(lease: &mut Lease, now: i64, renewal: Renewal) {
    lease.on_command(Millis(now), &LeaseCommand::Renew(renewal), true);
}

/// Grants the write lease from each sentinel, given as its id and the number of sentinels that it reports. Returns true
/// if the master holds the lease afterwards.
fn grant(lease: &mut Lease, now: i64, sentinels: &[(&str, usize)]) -> bool {
    sentinels.iter().for_each(|(id, size)| renew(lease, now, renewal(id, now, *size)));
    lease.is_held(Millis(now))
}

fn leave(lease: &mut Lease, now: i64, sentinel: &str) {
    lease.on_command(Millis(now), &LeaseCommand::Leave(sentinel.to_string()), true);
}

fn held_by_three() -> Lease {
    let mut lease = Lease::default();
    assert!(grant(&mut lease, 1_000, &[("s1", 3), ("s2", 3), ("s3", 3)]));
    lease
}

fn held_by_default() -> Lease {
    let mut lease = Lease::default();
    for id in ["s1", "s2", "s3"] {
        renew(&mut lease, 1_000, Renewal { is_auto: true, ..renewal(id, 1_000, 3) });
    }
    assert!(lease.is_held(Millis(1_000)));
    lease
}

fn promoted(now: i64, group_size: usize) -> Lease {
    let mut lease = Lease::default();
    lease.on_command(Millis(now), &LeaseCommand::Promote(renewal("s1", 0, group_size)), false);
    lease.on_promotion(Millis(now), false);
    lease
}

#[test]
fn lease_starts_with_a_majority_and_continues_with_half() {
    let mut lease = Lease::default();
    renew(&mut lease, 1_000, renewal("s1", 900, 4));
    renew(&mut lease, 1_000, renewal("s2", 950, 4));
    assert_eq!(lease.off_reason(), Some(&OffReason::NoMajority));
    renew(&mut lease, 1_000, renewal("s3", 980, 4));
    assert!(
        lease.is_held(Millis(1_799)) && !lease.is_held(Millis(1_800)),
        "the lease runs from the oldest timestamp of the majority"
    );
    renew(&mut lease, 1_700, renewal("s3", 1_600, 4));
    renew(&mut lease, 1_700, renewal("s1", 1_650, 4));
    assert!(lease.is_held(Millis(2_499)) && !lease.is_held(Millis(2_500)));
    assert_eq!(lease.candidates().unwrap().len(), 1);
}

#[test]
fn announced_promotion_needs_new_grants() {
    let mut lease = promoted(1_100, 3);
    assert!(lease.is_on() && !lease.is_held(Millis(1_100)) && lease.candidates().is_none());
    renew(&mut lease, 1_200, renewal("s1", 1_050, 3));
    renew(&mut lease, 1_200, renewal("s2", 1_050, 3));
    assert!(!lease.is_held(Millis(1_200)));
    assert!(grant(&mut lease, 1_300, &[("s1", 3), ("s2", 3)]));
    lease.on_demotion(Millis(1_400));
    lease.on_promotion(Millis(1_500), false);
    assert!(!lease.is_on(), "this promotion was not announced");
}

#[test]
fn dead_peers_that_one_sentinel_remembers_do_not_raise_the_majority() {
    assert!(grant(&mut promoted(1_000, 3), 1_100, &[("old", 7), ("s1", 3)]));
    let mut lease = held_by_three();
    assert!(grant(&mut lease, 20_000, &[("s1", 7), ("s2", 7)]));
}

#[test]
fn group_shrinks_only_when_the_smaller_group_stays_complete() {
    let mut lease = held_by_three();
    for now in [2_000, 12_000, 30_000] {
        assert!(
            !grant(&mut lease, now, &[("new", 2)]) && lease.is_on(),
            "the group size is still three, so one grant is not enough"
        );
    }
    assert!(grant(&mut lease, 31_000, &[("new", 2), ("s1", 3)]));
    assert!(!grant(&mut lease, 32_000, &[("new", 2)]), "s1 knows a third sentinel");
    assert!(grant(&mut lease, 32_000, &[("new", 2), ("s1", 2)]));
    assert!(grant(&mut lease, 33_000, &[("new", 2)]), "half of the smaller group keeps the lease");
}

#[test]
fn restart_restores_the_candidates_and_waits_for_a_majority() {
    assert_eq!(Lease::default().to_file(), None);
    let lease = held_by_three();
    let file = lease.to_file().unwrap();
    let mut next = Lease::resume(Millis(5_000), &file, true);
    assert!(next.is_on() && !next.is_held(Millis(5_000)));
    assert_eq!((next.candidates(), next.to_file()), (lease.candidates(), Some(file.clone())));
    for length in 0..file.len() {
        assert_eq!(Lease::resume(Millis(5_000), &file[..length], true).candidates(), None, "{length} bytes");
    }
    renew(&mut next, 5_100, renewal("s1", 5_050, 3));
    renew(&mut next, 5_100, renewal("s2", 4_990, 3));
    assert!(!next.is_held(Millis(5_100)), "a timestamp from before the restart is invalid");
}

#[test]
fn wait_for_the_first_lease_is_bounded() {
    for mut lease in [Lease::resume(Millis(5_000), "", true), promoted(5_000, 3)] {
        assert!(!grant(&mut lease, 64_000, &[("s1", 3)]));
        assert!(!lease.stop_waiting_if_due(Millis(64_999)) && lease.stop_waiting_if_due(Millis(65_000)));
        assert_eq!((lease.off_reason(), lease.to_file()), (Some(&OffReason::TimedOut), None));
    }
}

#[test]
fn unconfirmed_lease_file_counts_only_if_a_sentinel_offers_a_lease() {
    let mut lease = Lease::resume(Millis(5_000), "", false);
    assert!(lease.clone().stop_waiting_if_due(Millis(6_500)));
    renew(&mut lease, 6_000, renewal("s1", 0, 3));
    assert!(!lease.stop_waiting_if_due(Millis(6_500)) && lease.is_on());
}

#[test]
fn default_lease_file_counts_only_if_a_sentinel_withholds_its_grant() {
    let file = held_by_default().to_file().unwrap();
    let mut lease = Lease::resume(Millis(5_000), &file, true);
    assert_eq!((lease.candidates(), lease.to_file()), (held_by_default().candidates(), Some(file)));
    assert!(lease.is_on() && lease.clone().stop_waiting_if_due(Millis(6_500)));
    renew(&mut lease, 6_000, Renewal { is_auto: true, ..renewal("s1", 0, 3) });
    assert!(!lease.stop_waiting_if_due(Millis(6_500)) && lease.is_on());
    assert!(lease.awaits_reconnection(Millis(7_999)) && !lease.awaits_reconnection(Millis(8_000)));
}

#[test]
fn restarted_default_master_waits_only_while_a_sentinel_withholds_its_grant() {
    let auto = |id, stamp| Renewal { is_auto: true, ..renewal(id, stamp, 3) };
    let mut lease = Lease::resume(Millis(5_000), &held_by_default().to_file().unwrap(), true);
    renew(&mut lease, 5_100, auto("s1", 5_050));
    assert!(!lease.stop_waiting_if_due(Millis(6_499)) && lease.clone().stop_waiting_if_due(Millis(6_500)));
    renew(&mut lease, 5_200, auto("s2", 0));
    assert!(!lease.stop_waiting_if_due(Millis(65_000)) && lease.stop_waiting_if_due(Millis(65_100)));
    let mut strict = Lease::resume(Millis(5_000), &held_by_three().to_file().unwrap(), true);
    renew(&mut strict, 5_100, auto("s1", 5_050));
    assert!(!strict.stop_waiting_if_due(Millis(6_500)), "an absent sentinel has `lease yes`");
}

#[test]
fn default_lease_ends_when_a_sentinel_leaves_whose_grant_it_needs() {
    for (is_auto, left_at, stays_on) in [(true, 1_100, false), (true, 2_000, true), (false, 1_100, true)] {
        let mut lease = Lease::default();
        for id in ["s1", "s2"] {
            renew(&mut lease, 1_000, Renewal { is_auto, ..renewal(id, 1_000, 3) });
        }
        leave(&mut lease, left_at, "s2");
        assert_eq!(lease.is_on(), stays_on, "auto: {is_auto}, left at {left_at}");
    }
    let mut lease = held_by_default();
    leave(&mut lease, 1_100, "s3");
    assert!(lease.is_held(Millis(1_100)));
}

#[test]
fn one_sentinel_with_lease_yes_makes_a_restarted_master_wait() {
    let mut lease = held_by_default();
    renew(&mut lease, 1_000, renewal("s1", 1_000, 3));
    renew(&mut lease, 1_000, Renewal { is_auto: true, ..renewal("s2", 1_000, 3) });
    assert!(!Lease::resume(Millis(5_000), &lease.to_file().unwrap(), true).stop_waiting_if_due(Millis(6_500)));
}

#[test]
fn only_the_default_lease_ends_when_the_replicas_follow_long_after_its_expiry() {
    let (mut lease, since) = (held_by_default(), Millis(2_000));
    assert!(!lease.end_if_abandoned(Millis(61_999), since) && lease.end_if_abandoned(Millis(62_000), since));
    assert_eq!((lease.off_reason(), lease.to_file()), (Some(&OffReason::Abandoned), None));
    assert!(grant(&mut lease, 63_000, &[("s1", 3), ("s2", 3)]), "a majority starts the lease again");
    assert!(!held_by_three().end_if_abandoned(Millis(1_000_000), since));
    let mut lease = held_by_default();
    renew(&mut lease, 1_000, Renewal { ms: 540_000, is_auto: true, ..renewal("s1", 1_000, 3) });
    assert!(!lease.end_if_abandoned(Millis(500_000), since), "such slow sentinels may still fail over");
}

#[test]
fn master_is_not_replaced_at_the_expiry_of_its_lease_or_without_candidates() {
    let lease = held_by_three();
    assert!(!lease.may_be_replaced(Millis(2_000)) && lease.may_be_replaced(Millis(2_050)));
    assert!(Lease::resume(Millis(0), "", true).may_be_replaced(Millis(0)));
    assert!(!Lease::resume(Millis(0), "replicas  end\n", true).may_be_replaced(Millis(0)));
}

#[test]
fn shorter_renewals_of_a_majority_shorten_the_lease() {
    let mut lease = Lease::default();
    for id in ["s1", "s2", "s3"] {
        renew(&mut lease, 1_000, Renewal { ms: 27_000, ..renewal(id, 1_000, 3) });
    }
    assert!(grant(&mut lease, 1_100, &[("s1", 3)]) && lease.is_held(Millis(27_000)));
    assert!(grant(&mut lease, 1_200, &[("s2", 3)]) && lease.is_on_time(Millis(1_200)));
    assert!(!lease.is_on_time(Millis(1_760)) && !lease.is_held(Millis(2_100)));
}

#[test]
fn renewals_are_late_after_five_periods_of_their_own_sentinel() {
    let mut lease = held_by_three();
    for _ in 0..2 {
        assert!(lease.is_on_time(Millis(1_559)) && !lease.is_on_time(Millis(1_560)) && lease.is_held(Millis(1_560)));
        renew(&mut lease, 1_000, Renewal { ms: 27_000, ..renewal("s3", 1_000, 3) });
    }
}

#[test]
fn sentinel_that_only_publishes_hellos_turns_the_lease_off() {
    let mut lease = held_by_three();
    for now in [2_000, 4_000] {
        lease.on_hello(Millis(now), "s1");
        assert!(grant(&mut lease, now, &[("s1", 3), ("s2", 3)]), "s1 also sends lease commands");
    }
    lease.on_hello(Millis(4_000), "s3");
    assert!(lease.is_on());
    lease.on_hello(Millis(6_000), "s3");
    assert!(!grant(&mut lease, 6_000, &[("s1", 3), ("s2", 3)]));
    assert_eq!(lease.off_reason(), Some(&OffReason::Unsupported("s3".to_string())));
    assert!(grant(&mut lease, 7_000, &[("s3", 3), ("s2", 3)]));
}

#[test]
fn lease_is_off_with_a_non_granting_sentinel_a_single_one_or_by_command() {
    let mut lease = held_by_three();
    renew(&mut lease, 1_000, Renewal { non_granting: vec!["s2".to_string()], ..renewal("s1", 1_000, 3) });
    assert!(lease.is_on(), "s2 sends lease commands itself");
    renew(&mut lease, 1_000, Renewal { non_granting: vec!["s4".to_string()], ..renewal("s1", 1_000, 3) });
    assert_eq!(lease.off_reason(), Some(&OffReason::Unsupported("s4".to_string())));
    let mut lease = held_by_three();
    renew(&mut lease, 1_100, Renewal { ms: 0, ..renewal("s2", 0, 3) });
    assert_eq!(lease.off_reason(), Some(&OffReason::Disabled("s2".to_string())));
    assert!(grant(&mut lease, 2_000, &[("s1", 3), ("s2", 3)]));
    lease.on_command(Millis(2_000), &LeaseCommand::Off, true);
    assert_eq!(lease.off_reason(), Some(&OffReason::Command));
    assert!(!grant(&mut lease, 18_000, &[("s1", 1)]));
    assert_eq!(lease.off_reason(), Some(&OffReason::SingleSentinel));
}

#[test]
fn lease_ends_when_a_majority_of_the_sentinels_has_left() {
    let mut lease = held_by_three();
    for (old, new) in [("s1", "s4"), ("s2", "s5"), ("s3", "s6")] {
        leave(&mut lease, 1_000, old);
        assert!(lease.is_on() && grant(&mut lease, 1_000, &[(new, 3)]), "a replacement does not count");
    }
    leave(&mut lease, 1_000, "s4");
    leave(&mut lease, 1_000, "s5");
    assert!(!grant(&mut lease, 1_000, &[("s6", 3)]) && lease.to_file().is_none());
    leave(&mut lease, 1_000, "s6");
    assert!(!lease.is_monitored(Millis(1_000)));
}

#[test]
fn lease_ends_again_when_a_sentinel_that_returned_leaves() {
    let mut lease = held_by_three();
    leave(&mut lease, 1_000, "s3");
    leave(&mut lease, 1_000, "s2");
    assert!(grant(&mut lease, 1_100, &[("s1", 3), ("s2", 3)]));
    leave(&mut lease, 1_200, "s2");
    assert_eq!(lease.off_reason(), Some(&OffReason::NoMajority));
}

#[test]
fn sentinel_that_returned_does_not_count_as_departed() {
    let mut lease = Lease::default();
    assert!(grant(&mut lease, 1_000, &["s1", "s2", "s3", "s4", "s5"].map(|id| (id, 5))));
    leave(&mut lease, 1_000, "s5");
    leave(&mut lease, 1_000, "s4");
    assert!(grant(&mut lease, 1_100, &[("s4", 5)]));
    leave(&mut lease, 1_200, "s4");
    assert!(lease.is_on());
}

#[test]
fn unreachable_sentinel_does_not_count_as_departed() {
    // s1 has sent nothing for so long that it is no longer present.
    let now = 1_000 + PRESENT_MS;
    for departed in [&["s2"][..], &["s2", "s3"]] {
        for returned_id in ["s2", "new"] {
            let mut lease = held_by_three();
            departed.iter().for_each(|id| leave(&mut lease, 1_000, id));
            assert!(grant(&mut lease, now, &[(returned_id, 3), ("s3", 3)]));
            leave(&mut lease, now, returned_id);
            assert!(lease.is_on(), "{departed:?} left, and s2 returned as {returned_id}");
        }
    }
}

#[test]
fn lease_file_matches_format_samples() {
    samples::check("lease.file", |bytes| {
        let lease = Lease::resume(Millis(0), str::from_utf8(bytes).ok()?, true);
        Some((format!("{:?}", lease.term.candidates), lease.to_file()?.into_bytes()))
    });
}
