//! Unit tests of the master's decisions about its replicas.

use std::assert_matches;

use redstart_base::rng::Rng;

use super::*;

const DISK: Config = Config { diskless: false, delay_secs: 5, max_replicas: 0, has_field_ttls: false };
const DISKLESS: Config = Config { diskless: true, delay_secs: 5, max_replicas: 0, has_field_ttls: false };

struct Master {
    replicas: Replicas,
    backlog: Backlog,
    ids: Ids,
    now: Millis,
}

fn options() -> Options {
    Options { listening_port: 6380, eof: true, psync2: true, ..Options::default() }
}

impl Master {
    fn new() -> Master {
        let mut ids = Ids::new(RunId::ZERO);
        let mut backlog = Backlog::new(1 << 20, Vec::new());
        let now = Millis(1_000_000);
        let line = create_backlog(&mut ids, &mut backlog, RunId::random(&mut Rng::new(1))).unwrap();
        assert!(
            line.text.starts_with(&format!("Replication backlog created, my new replication IDs are '{}'", ids.id))
        );
        assert!(create_backlog(&mut ids, &mut backlog, RunId::ZERO).is_none(), "only the first time");
        backlog.append(b"some history");
        Master { replicas: Replicas::new(now), backlog, ids, now }
    }

    fn sync(&mut self, id: PeerId, options: Options, child: Child, config: &Config) -> FullSyncPlan {
        self.replicas.add_waiting(id, format!("10.0.0.{id}:6380"), options, false, self.now);
        let (plan, lines) = self.replicas.plan_full_sync(id, child, config, &self.ids, &mut self.backlog);
        assert_eq!(lines.len(), 1);
        plan
    }

    fn start(&mut self, job: &Job) -> Vec<(PeerId, String)> {
        self.replicas.started(job, &self.ids, &mut self.backlog)
    }

    fn state(&self, id: PeerId) -> PeerState {
        self.replicas.get(id).unwrap().state
    }

    fn done(&mut self, saved: bool, target: Target) -> Vec<(PeerId, AfterChild)> {
        self.replicas.child_done(saved, target, self.now).into_iter().map(|(id, after, _)| (id, after)).collect()
    }

    fn online(&mut self, id: PeerId) {
        self.replicas.add_continued(
            id,
            "h:1".to_string(),
            options(),
            self.backlog.offset(),
            &mut self.backlog,
            self.now,
        );
    }
}

fn job(target: Target, peers: &[PeerId]) -> Job {
    Job { target, filter: Filter::default(), peers: peers.to_vec() }
}

#[test]
fn disk_sync_passes_through_all_states_without_losing_writes() {
    let mut master = Master::new();
    let plan = master.sync(1, options(), Child::None, &DISK);
    assert_eq!(plan, FullSyncPlan::Start(job(Target::Disk, &[1])));
    let lines = master.start(&job(Target::Disk, &[1]));
    assert_eq!(lines, [(1, format!("+FULLRESYNC {} 12\r\n", master.ids.id))]);
    assert_eq!(master.state(1), PeerState::WaitBgsaveEnd);
    master.backlog.append(b"meanwhile");
    assert_eq!(
        master.replicas.get(1).unwrap().streams_from(),
        None,
        "the stream must not start before the file is sent"
    );

    assert_eq!(master.done(true, Target::Disk), [(1, AfterChild::SendFile)]);
    assert_eq!((master.state(1).name(), master.replicas.any_syncing()), ("send_bulk", true));
    let (stays, line) = master.replicas.bulk_sent(1, master.now).unwrap();
    assert!(stays && line.text == "Synchronization with replica 10.0.0.1:6380 succeeded");
    let cursor = master.replicas.get(1).unwrap().streams_from().unwrap();
    assert_eq!((master.backlog.position(cursor), master.backlog.pending(cursor)), (12, 9));
    master.replicas.wrote(1, 9, &mut master.backlog);
    assert_eq!(master.backlog.pending(cursor), 0);
    assert_eq!(master.replicas.bulk_sent(1, master.now), None, "only once");
}

#[test]
fn disk_sync_shares_the_running_child_with_compatible_replicas() {
    let mut master = Master::new();
    master.sync(1, options(), Child::None, &DISK);
    master.start(&job(Target::Disk, &[1]));
    master.backlog.append(b"written during the save");
    let line = Some(format!("+FULLRESYNC {} 12\r\n", master.ids.id));
    assert_eq!(master.sync(2, options(), Child::Disk, &DISK), FullSyncPlan::Joined { offset: 12, line });
    assert_eq!(master.backlog.position(master.replicas.get(2).unwrap().cursor().unwrap()), 12);

    let without_eof = Options { eof: false, ..options() };
    assert_eq!(master.sync(3, without_eof, Child::Disk, &DISK), FullSyncPlan::Waits);
    let filtered = Options { filter: Filter { exclude_data: true, ..Filter::default() }, ..options() };
    assert_eq!(master.sync(4, filtered.clone(), Child::Disk, &DISK), FullSyncPlan::Waits);
    assert_eq!(master.done(true, Target::Disk), [(1, AfterChild::SendFile), (2, AfterChild::SendFile)]);

    // The replicas that could not share that snapshot are served next, with one child process per RDB filter.
    let next = master.replicas.due_job(master.now, Child::None, &DISK).unwrap();
    assert_eq!(next, job(Target::Disk, &[3]));
    assert_eq!(master.replicas.due_job(master.now, Child::Other, &DISK), None);
    master.start(&next);
    let next = master.replicas.due_job(master.now, Child::None, &DISK).unwrap();
    assert_eq!(next, Job { target: Target::Sockets, filter: filtered.filter, peers: vec![4] });
}

#[test]
fn disk_sync_does_not_share_a_child_whose_stream_is_not_retained() {
    let mut master = Master::new();
    let rdb_only = Options { rdb_only: true, ..options() };
    master.sync(1, rdb_only.clone(), Child::None, &DISK);
    master.start(&job(Target::Disk, &[1]));
    assert_eq!(master.sync(2, options(), Child::Disk, &DISK), FullSyncPlan::Waits);
    assert_matches!(master.sync(3, rdb_only, Child::Disk, &DISK), FullSyncPlan::Joined { .. });
    // A replica cannot share a BGSAVE started by a user, because the stream has not been retained since that fork.
    assert_eq!(Master::new().sync(1, options(), Child::Disk, &DISK), FullSyncPlan::Waits);
    master.done(true, Target::Disk);
    assert!(!master.replicas.bulk_sent(1, master.now).unwrap().0);
    assert_eq!(master.state(1).name(), "");
}

#[test]
fn diskless_sync_waits_for_more_replicas_and_for_the_first_ack() {
    let mut master = Master::new();
    assert_eq!(master.sync(1, options(), Child::None, &DISKLESS), FullSyncPlan::Waits);
    master.now = master.now.plus(3_000);
    assert_eq!(master.sync(2, options(), Child::None, &DISKLESS), FullSyncPlan::Waits);
    let due = |master: &Master, config: &Config| master.replicas.due_job(master.now, Child::None, config);
    assert_eq!(due(&master, &DISKLESS), None);
    let two = Config { max_replicas: 2, ..DISKLESS };
    assert_eq!(due(&master, &two), Some(job(Target::Sockets, &[1, 2])), "max_replicas is reached");
    master.now = master.now.plus(2_000);
    let both = due(&master, &DISKLESS).unwrap();
    assert_eq!(both, job(Target::Sockets, &[1, 2]));
    master.start(&both);

    assert_eq!(master.sync(3, options(), Child::Sockets, &DISKLESS), FullSyncPlan::Waits);
    assert_eq!(master.replicas.needing_keepalive(Child::Sockets).collect::<Vec<_>>(), [3]);
    assert_eq!(master.replicas.ack(1, acked(0), master.now), Ack::CheckChild);
    assert_eq!(master.done(true, Target::Sockets), [(1, AfterChild::Streamed), (2, AfterChild::Streamed)]);
    assert_eq!((master.state(1), master.replicas.get(1).unwrap().streams_from()), (PeerState::Online, None));
    assert_eq!(master.replicas.ack(1, acked(12), master.now), Ack::StartStream);
    assert!(master.replicas.get(1).unwrap().streams_from().is_some());
    assert_eq!(master.replicas.ack(1, acked(12), master.now), Ack::Recorded);
    assert_eq!(master.replicas.ack(9, acked(12), master.now), Ack::Unknown);
}

/// A replica can load a small dataset and send its ACK before the RDB child has exited. The master must not ignore that
/// ACK, because the next one may be a second away.
#[test]
fn diskless_sync_accepts_an_ack_before_the_child_exits() {
    let mut master = Master::new();
    (1..=2).for_each(|id| drop(master.sync(id, options(), Child::None, &DISKLESS)));
    master.start(&job(Target::Sockets, &[1, 2]));
    assert_eq!(master.replicas.ack(1, acked(12), master.now), Ack::CheckChild);
    assert_eq!(master.done(true, Target::Sockets), [(1, AfterChild::Streamed), (2, AfterChild::Streamed)]);
    let streams = |id| master.replicas.get(id).unwrap().streams_from().is_some();
    assert_eq!((streams(1), streams(2)), (true, false));
}

#[test]
fn diskless_sync_falls_back_to_disk_if_a_replica_lacks_eof() {
    let mut master = Master::new();
    master.sync(1, options(), Child::Other, &DISKLESS);
    master.sync(2, Options { eof: false, ..options() }, Child::Other, &DISKLESS);
    master.now = master.now.plus(5_000);
    assert_eq!(master.replicas.due_job(master.now, Child::None, &DISKLESS), Some(job(Target::Disk, &[1, 2])));
    let no_delay = Config { delay_secs: 0, ..DISKLESS };
    let started = Master::new().sync(1, options(), Child::None, &no_delay);
    assert_eq!(started, FullSyncPlan::Start(job(Target::Sockets, &[1])));
}

#[test]
fn bgsave_failure_affects_only_its_own_replicas() {
    let mut master = Master::new();
    master.sync(1, options(), Child::None, &DISK);
    assert_eq!(master.replicas.failed_to_start(), (vec![1], "BGSAVE failed, replication can't continue"));
    master.start(&job(Target::Disk, &[1]));
    master.sync(2, options(), Child::Sockets, &DISK);
    assert_eq!(master.done(false, Target::Disk), [(1, AfterChild::Fail)]);
    assert!(!master.replicas.another_waits(1));
    assert!(master.replicas.remove(1, &mut master.backlog, master.now).is_some());
    assert!(master.replicas.remove(1, &mut master.backlog, master.now).is_none());
    assert_eq!(master.backlog.memory().replicas, 0);
}

#[test]
fn acks_determine_wait_count_good_replicas_and_lag_report() {
    let mut master = Master::new();
    for id in 1..=3 {
        master.online(id);
    }
    master.sync(4, options(), Child::Other, &DISK);
    master.replicas.ack(1, acked(12), master.now);
    master.replicas.ack(2, acked(10), master.now);
    master.replicas.ack(2, acked(5), master.now);
    master.replicas.ack(4, acked(12), master.now);
    assert_eq!(
        (master.replicas.count_acks(12), master.replicas.count_acks(10), master.replicas.count_acks(0)),
        (1, 2, 2),
        "replica 3 is online but has not sent an ACK yet"
    );
    let later = master.now.plus(11_000);
    master.replicas.ack(3, acked(12), later);
    assert_eq!((master.replicas.count_good(later, 10), master.replicas.count_good(later, 11)), (1, 3));
    assert!(!master.replicas.all_acked(12));
    let report: Vec<String> = master.replicas.lag_report(12, later).into_iter().map(|line| line.text).collect();
    assert_eq!(
        report,
        [
            "Lagging replica h:1 reported offset 2 behind master, lag=11, state=online.",
            "3 of 4 replicas are in sync when shutting down."
        ]
    );
}

#[test]
fn repl_timeout_drops_unresponsive_replicas_except_sync_clients() {
    let mut master = Master::new();
    master.online(1);
    master.online(2);
    master.replicas.get_mut(2).unwrap().old_protocol = true;
    master.sync(3, options(), Child::None, &DISK);
    master.start(&job(Target::Sockets, &[3]));
    master.replicas.transfer_write(3, false, master.now);
    let at = |secs: i64, child| {
        let late = master.replicas.timed_out(master.now.plus(secs * 1_000), 60, child);
        late.into_iter().map(|(id, line)| (id, line.text)).collect::<Vec<_>>()
    };
    assert_eq!(at(60, Child::Sockets), []);
    assert_eq!(
        at(61, Child::Sockets),
        [
            (1, "Disconnecting timedout replica (streaming sync): h:1".to_string()),
            (3, "Disconnecting timedout replica (full sync): 10.0.0.3:6380".to_string()),
        ]
    );
    assert_eq!(at(61, Child::Disk).len(), 1, "a stalled replica does not block a disk child");
    let later = master.now.plus(60_000);
    master.replicas.on_keepalive(1, later);
    master.replicas.transfer_write(3, true, later);
    assert!(master.replicas.timed_out(later.plus(1_000), 60, Child::Sockets).is_empty());
}

#[test]
fn ping_period_and_backlog_ttl_are_respected() {
    let mut master = Master::new();
    assert!(!master.replicas.ping_due(master.now.plus(10_000), 10), "there are no replicas");
    master.online(1);
    assert!(master.replicas.ping_due(master.now.plus(20_000), 10));
    assert!(!master.replicas.ping_due(master.now.plus(29_999), 10));

    let (mut ids, id) = (master.ids, master.ids.id);
    let new = RunId::random(&mut Rng::new(5));
    let mut expire = |master: &mut Master, secs: i64, ttl: u64| {
        master.replicas.expire_backlog(master.now.plus(secs * 1_000), ttl, &mut ids, &mut master.backlog, new).is_some()
    };
    assert!(!expire(&mut master, 9_999, 3_600), "there is a replica");
    master.replicas.remove(1, &mut master.backlog, master.now);
    assert!(!expire(&mut master, 3_600, 3_600));
    assert!(!expire(&mut master, 3_601, 0), "a TTL of 0 never expires");
    assert!(expire(&mut master, 3_601, 3_600));
    assert!(!expire(&mut master, 9_999, 3_600), "once");
    assert!(ids.id == new && ids.id != id && !master.backlog.is_active());
}

#[test]
fn sync_rejection_errors_have_a_fixed_precedence() {
    let fine = SyncFacts { failing_over: false, master_link_down: false, pending_output: false };
    assert_eq!(fine.refusal(&options()), None);
    let filtered = Options {
        eof: false,
        filter: Filter { exclude_data: true, exclude_functions: true, for_valkey: false },
        ..options()
    };
    assert_eq!(fine.refusal(&filtered), Some("ERR Filtered replica requires EOF capability"));
    let pending = SyncFacts { pending_output: true, ..fine };
    assert_eq!(pending.refusal(&filtered), Some("ERR SYNC and PSYNC are invalid with pending output"));
    let link_down = SyncFacts { master_link_down: true, ..pending };
    assert_eq!(link_down.refusal(&filtered), Some("NOMASTERLINK Can't SYNC while not connected with my master"));
    let failing_over = SyncFacts { failing_over: true, ..link_down };
    assert_eq!(failing_over.refusal(&filtered), Some("NOMASTERLINK Can't SYNC while failing over"));
}

fn acked(offset: i64) -> Acked {
    Acked { offset, on_disk: None }
}

#[test]
fn fsynced_offset_is_counted_separately_from_applied_offset() {
    let mut master = Master::new();
    master.replicas.add_waiting(1, "one".to_string(), Options::default(), false, master.now);
    master.replicas.get_mut(1).unwrap().state = PeerState::Online;
    master.replicas.ack(1, acked(50), master.now);
    assert_eq!((master.replicas.count_acks(50), master.replicas.count_disk_acks(0)), (1, 0));
    master.replicas.ack(1, Acked { offset: 60, on_disk: Some(40) }, master.now);
    assert_eq!((master.replicas.count_disk_acks(40), master.replicas.count_disk_acks(41)), (1, 0));
    master.replicas.ack(1, Acked { offset: 60, on_disk: Some(30) }, master.now);
    assert_eq!(master.replicas.count_disk_acks(40), 1, "the fsynced offset never decreases");
}

#[test]
fn hash_field_ttls_are_sent_in_the_encoding_of_each_replica() {
    let mut master = Master::new();
    let valkey = || Options { valkey: true, ..options() };
    let config = Config { has_field_ttls: true, ..DISK };
    assert_eq!(master.sync(1, valkey(), Child::Other, &config), FullSyncPlan::Waits);
    assert_eq!(master.sync(2, options(), Child::Other, &config), FullSyncPlan::Waits);
    let due = |master: &Master, config| master.replicas.due_job(master.now, Child::None, config).unwrap();
    assert_eq!(due(&master, &DISK), job(Target::Disk, &[1, 2]), "without field TTLs all replicas share one encoding");
    let for_valkey = Filter { for_valkey: true, ..Filter::default() };
    let first = due(&master, &config);
    assert_eq!(first, Job { target: Target::Sockets, filter: for_valkey, peers: vec![1] });
    master.start(&first);
    master.done(true, Target::Sockets);
    let second = due(&master, &config);
    assert_eq!(second, job(Target::Disk, &[2]), "the file uses the Redis encoding");
    master.start(&second);
    assert_matches!(master.sync(3, options(), Child::Disk, &config), FullSyncPlan::Joined { .. });
    assert_eq!(master.sync(4, valkey(), Child::Disk, &config), FullSyncPlan::Waits);
}
