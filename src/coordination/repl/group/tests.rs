//! Tests of the rules of an acknowledgement group. The simulation in `tests/sim` runs them together with sentinels.

use super::*;
use crate::samples;

const FIRST: &str = "1.1.0";
const SECOND: &str = "2.1.0";
const THREE_MEMBERS: &str = "1+1+2+3";

struct Disk {
    is_full: bool,
}

impl Store for Disk {
    fn save(&mut self, _: &Record) -> bool {
        !self.is_full
    }

    fn is_pending(&self) -> bool {
        false
    }
}

fn disk() -> Disk {
    Disk { is_full: false }
}

fn term(text: &str) -> Term {
    text.parse().unwrap()
}

/// Returns the report of a replica in a group of three. An `offset` of `-` is unknown.
fn replica(id: u64, term: &str, offset: &str) -> Report {
    format!("{id:x} 9.1.0 {term} 0 {THREE_MEMBERS} {offset} 0").parse().unwrap()
}

fn master(id: u64, term: &str, offset: &str) -> Report {
    let report = replica(id, term, offset);
    Report { record: Record { role: Role::Master, ..report.record }, ..report }
}

/// Returns the id of the elected node. A higher id has a better priority.
fn elect(reports: &[Report]) -> Option<u64> {
    let voters: Vec<Voter<'_>> = reports
        .iter()
        .map(|report| Voter { report, priority: Some(-(report.record.id.0 as i64)), is_master: false })
        .collect();
    choose(&voters).ok().map(|index| reports[index].record.id.0)
}

#[test]
fn newest_node_wins_and_priority_only_breaks_ties() {
    assert_eq!(elect(&[replica(2, FIRST, "20"), replica(3, FIRST, "10")]), Some(2));
    assert_eq!(elect(&[replica(2, FIRST, "20"), replica(3, FIRST, "20")]), Some(3));
    assert_eq!(elect(&[replica(2, SECOND, "5"), replica(3, FIRST, "900")]), Some(2));
}

#[test]
fn election_needs_a_quorum_of_distinct_members_with_known_positions() {
    assert_eq!(elect(&[replica(2, FIRST, "20")]), None);
    assert_eq!(elect(&[replica(2, FIRST, "20"), replica(2, FIRST, "20")]), None);
    assert_eq!(elect(&[replica(2, FIRST, "20"), replica(4, FIRST, "20")]), None);
    assert_eq!(elect(&[replica(2, FIRST, "20"), replica(3, FIRST, "-")]), None);
    assert_eq!(elect(&[replica(2, FIRST, "20"), master(1, FIRST, "-")]), None);
    assert_eq!(elect(&[replica(2, SECOND, "20"), replica(3, FIRST, "-")]), Some(2));
    assert_eq!(elect(&[master(1, FIRST, "20"), replica(3, FIRST, "-")]), Some(1));
}

#[test]
fn restored_master_wins_only_if_the_replicas_are_not_enough() {
    let restored = master(1, FIRST, &Report::RESTORED.to_string());
    assert_eq!(elect(&[restored.clone(), replica(2, FIRST, "20"), replica(3, FIRST, "10")]), Some(2));
    assert_eq!(elect(&[restored.clone(), replica(2, FIRST, "-")]), Some(1));
    assert_eq!(elect(&[restored, replica(2, SECOND, "-")]), None);
}

#[test]
fn replica_that_was_promoted_by_force_does_not_replace_the_members() {
    let mut forced = master(3, "1000.1.0", "10");
    forced.record.membership = Membership::default();
    assert_eq!(elect(&[replica(2, FIRST, "20"), forced]), None);
}

#[test]
fn terms_are_ordered_so_that_a_handover_cannot_override_an_election() {
    let current = term(FIRST);
    assert!(current < current.after_handover() && current.after_handover() < current.next(0));
    assert!(current.forced(0, 0) > current && current.forced(1_000, 0) > term("999.ff.9"));
    assert!(Term::first(2).admits(Term::default()) && Term::first(2).after_handover().admits(Term::first(2)));
    assert!(!Term::first(2).admits(Term::first(1)));
}

#[test]
fn texts_survive_a_round_trip_and_damaged_ones_are_rejected() {
    let hello = Hello { session: 7, is_eligible: true, report: master(1, FIRST, "20"), may_change_group: true };
    assert_eq!(format!("{hello} more").parse(), Ok(hello));
    let marker = Marker {
        term: term(FIRST),
        membership: "1+1+2/2+1+2+3".parse().unwrap(),
        sessions: vec![4, 5],
        attachment: "slots".to_owned(),
    };
    assert_eq!(marker.to_string().parse(), Ok(marker));
    for text in ["*", "group", "group 1.1 - 0", "group 1.1.0 1 0", "group 1.1.0 - 99999999999 1"] {
        assert_eq!(text.parse::<Marker>(), Err(InvalidText), "{text}");
    }
}

/// Returns a replica of the first term that has caught up in session 7.
fn joined_replica() -> Group {
    let mut group = Group::new(NodeId(2), Millis(0));
    group.hello(7, true, None);
    let marker = Marker {
        term: term(FIRST),
        membership: THREE_MEMBERS.parse().unwrap(),
        sessions: vec![7],
        attachment: String::new(),
    };
    group.on_marker(&marker, &mut disk()).unwrap();
    group
}

#[test]
fn restarted_replica_has_no_position_before_the_marker_of_its_own_session() {
    let mut group = Group::new(NodeId(9), Millis(0));
    group.restore(Some(joined_replica().record().clone()), Files::Intact, Millis(0), &mut disk());
    group.hello(8, true, Some(10));
    let mut marker = Marker {
        term: term(FIRST),
        membership: THREE_MEMBERS.parse().unwrap(),
        sessions: vec![7],
        attachment: String::new(),
    };
    group.on_marker(&marker, &mut disk()).unwrap();
    assert_eq!(group.offset(Some(10)), None);
    marker.sessions = vec![8];
    group.on_marker(&marker, &mut disk()).unwrap();
    assert_eq!(group.offset(Some(30)), Some(30));
}

#[test]
fn node_leads_only_the_term_that_it_has_promised_and_saved() {
    let (mut group, elected) = (joined_replica(), (term(FIRST), 20));
    assert_eq!(group.fence(term(SECOND), 0, &mut Disk { is_full: true }), Err(Refusal::Unsaved));
    assert_eq!(group.lead(term(SECOND), elected, Some(20), &mut disk()), Err(Refusal::OtherTerm));
    assert_eq!(group.fence(term(SECOND), 0, &mut disk()), Ok(true));
    assert_eq!(group.lead(term(SECOND), elected, Some(19), &mut disk()), Err(Refusal::MissingData));
    assert_eq!(group.lead(term(SECOND), elected, Some(20), &mut disk()), Ok(()));
    group.step_down(25);
    assert_eq!(group.lead(term(SECOND), elected, Some(25), &mut disk()), Err(Refusal::NotLeading));
}

/// Node 2 as the master of `THREE_MEMBERS`, with replicas that acknowledge everything.
struct Master {
    group: Group,
    offset: u64,
    now: Millis,
}

impl Master {
    fn new() -> Master {
        let mut group = joined_replica();
        group.fence(term(SECOND), 0, &mut disk()).unwrap();
        group.lead(term(SECOND), (term(FIRST), 20), Some(20), &mut disk()).unwrap();
        Master { group, offset: 20, now: Millis(0) }
    }

    fn admit(&mut self, id: u64, address: &str) {
        let hello = Group::new(NodeId(id), self.now).hello(id, true, None);
        self.group.admit(Some(&hello), address).unwrap();
    }

    /// Runs long enough for a change of the membership, while these replicas are connected.
    fn run_with(&mut self, ids: &[u64]) -> Access {
        let mut access = Access::Nothing;
        for _ in 0..5 {
            let last_write = self.offset;
            let follower = |id: &u64| Follower {
                id: NodeId(*id),
                session: *id,
                is_eligible: true,
                acked: last_write,
                silent_ms: 0,
            };
            let followers: Vec<Follower> = ids.iter().map(follower).collect();
            self.now = self.now.plus(1_000);
            let facts = LeaderFacts { now: self.now, acks: 1, max_silence_ms: 0, last_write, followers: &followers };
            access = self.group.advance(&facts, &mut disk(), |_| {
                self.offset += 10;
                self.offset
            });
        }
        access
    }
}

#[test]
fn new_replica_counts_only_after_the_old_members_have_committed_the_change() {
    let mut master = Master::new();
    master.run_with(&[4]);
    assert_eq!(master.group.committed(), Some(0));
    master.run_with(&[3, 4]);
    assert_eq!(master.group.record().membership, "1+2+3+4".parse().unwrap());
    assert_eq!(master.group.committed(), Some(master.offset));
}

#[test]
fn lost_members_are_replaced_without_a_quorum_only_if_no_other_member_is_absent() {
    let mut master = Master::new();
    master.admit(3, "same address");
    master.admit(4, "same address");
    // Node 1 may have been elected with the vote of node 3.
    assert_eq!(master.run_with(&[4]), Access::Nothing);
    master.group.forget_members(|id| id == NodeId(1)).unwrap();
    assert_eq!(master.run_with(&[4]), Access::All);
    assert_eq!(master.group.record().membership, "1+2+4".parse().unwrap());
}

#[test]
fn nodes_of_different_groups_hold_no_common_election() {
    let mut reports = [replica(2, FIRST, "20"), replica(3, SECOND, "20")];
    reports[0].record.attachment = "7".to_owned();
    assert_eq!(elect(&reports), Some(3));
    reports[1].record.attachment = "8".to_owned();
    assert_eq!(elect(&reports), None);
}

#[test]
fn later_generation_leaves_only_on_command() {
    let mut master = Master::new();
    master.run_with(&[1, 3]);
    let record = master.group.record().successor(term("1000.1.0"));
    assert_eq!(record.to_string().parse(), Ok(record.clone()));
    let report = Report { record: Record { id: NodeId(1), ..record }, offset: Some(0), is_leading: false };
    let hello = Hello { session: 1, is_eligible: true, report, may_change_group: false };
    assert!(!master.group.must_leave(&hello, "", [(NodeId(3), 0)].into_iter()));
    assert_eq!(master.group.admit(Some(&hello), ""), Err(Refusal::OtherGroup));
    assert!(master.group.must_leave(&Hello { may_change_group: true, ..hello }, "", std::iter::empty()));
}

#[test]
fn fourth_field_of_a_lineage_is_optional() {
    let lineage = |text: &str| text.parse::<Lineage>().ok();
    assert_eq!(lineage("17;3;2.a.0").unwrap().to_string(), "17;3;2.a.0;-");
    assert_eq!(lineage("17;3"), None);
}

#[test]
fn group_messages_match_format_samples() {
    samples::check("ack-group.Record", samples::text::<Record>);
    samples::check("ack-group.Report", samples::text::<Report>);
    samples::check("ack-group.Hello", samples::text::<Hello>);
    samples::check("ack-group.Lineage", |bytes| {
        let (value, encoded) = samples::text::<Lineage>(bytes)?;
        // The offset in a stored record is read, but not written again.
        let offset = bytes.rsplit(|byte| *byte == b';').next()?;
        Some((value, encoded.strip_suffix(b"-").map_or(encoded.clone(), |rest| [rest, offset].concat())))
    });
    samples::check("ack-group.Marker", samples::text::<Marker>);
}
