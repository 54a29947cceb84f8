//! Tests of `MasterLink` against scripted master replies.

use redstart_base::rng::Rng;

use super::*;

fn settings() -> Settings {
    Settings {
        user: None,
        password: None,
        fallback_password: None,
        listening_port: 6380,
        announce_ip: None,
        timeout_secs: 60,
    }
}

fn id(seed: u64) -> RunId {
    RunId::random(&mut Rng::new(seed))
}

fn resume(offset: u64) -> Resume {
    Resume { id: id(1), offset, db: Some(2) }
}

/// A link under test, with the actions and log lines that it has produced.
struct Probe {
    link: MasterLink,
    now: Millis,
    /// The actions that the link has queued so far, except `Log`.
    done: Vec<Action>,
    log: Vec<String>,
}

impl Probe {
    fn with(settings: Settings, resume: Option<Resume>) -> Probe {
        let now = Millis(1_000_000);
        let link = MasterLink::new(Address::new("10.0.0.1", 6379), settings, resume, now);
        let mut probe = Probe { link, now, done: Vec::new(), log: Vec::new() };
        assert_eq!(probe.actions(), [Action::Connect(Address::new("10.0.0.1", 6379))]);
        assert!(probe.logged("Connecting to MASTER 10.0.0.1:6379"));
        probe
    }

    fn new(resume: Option<Resume>) -> Probe {
        Probe::with(settings(), resume)
    }

    /// Returns the actions since the last call, except `Log`.
    fn actions(&mut self) -> Vec<Action> {
        while let Some(action) = self.link.take_action() {
            match action {
                Action::Log(line) => self.log.push(line.text),
                action => self.done.push(action),
            }
        }
        std::mem::take(&mut self.done)
    }

    /// Returns the bytes sent since the last call, with `|` in place of CRLF.
    fn sent(&mut self) -> String {
        let mut out = Vec::new();
        for action in self.actions() {
            match action {
                Action::Send(bytes) => out.extend(bytes),
                other => panic!("{other:?}"),
            }
        }
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    fn logged(&mut self, text: &str) -> bool {
        let rest = self.actions();
        self.done.extend(rest);
        self.log.iter().any(|line| line.contains(text))
    }

    fn connect(&mut self) -> &mut Probe {
        self.link.on_connected(self.now);
        self
    }

    /// Feeds one reply line from the master.
    fn line(&mut self, text: &str) -> &mut Probe {
        let bytes = format!("{text}\r\n");
        let consumed = self.link.on_bytes(self.now, bytes.as_bytes());
        assert!(
            matches!(consumed, Consumed::Protocol(len) if len == bytes.len()) || consumed == Consumed::Dropped,
            "{text}: {consumed:?}"
        );
        self
    }

    /// Feeds the link the master's replies to all handshake commands before PSYNC.
    fn handshake(&mut self) -> &mut Probe {
        self.connect().line("+PONG").line("+OK").line("+OK").line("+OK")
    }

    fn online(&mut self) -> &mut Probe {
        self.handshake().line(&format!("+FULLRESYNC {} 100", id(1))).line("$3");
        assert_eq!(self.link.on_bytes(self.now, b"RDB"), Consumed::Payload(3));
        self.link.on_load_result(self.now, Ok(Some(0)));
        assert!(self.link.is_online());
        self.actions();
        self
    }

    fn after(&mut self, secs: i64) -> &mut Probe {
        self.now = self.now.plus(secs * 1_000);
        self.link.tick(self.now);
        self
    }

    fn error(&self) -> String {
        self.link.error(self.now).unwrap_or_default()
    }
}

#[test]
fn first_sync_runs_the_full_handshake_and_transfer() {
    let mut probe = Probe::with(
        Settings {
            user: Some(b"repl".to_vec()),
            password: Some(b"secret".to_vec()),
            announce_ip: Some(b"9.9.9.9".to_vec()),
            ..settings()
        },
        None,
    );
    assert_eq!(probe.link.role_state(), "connecting");
    assert_eq!(probe.connect().sent(), "*1|$4|PING|");
    assert_eq!(
        probe.line("+PONG").sent(),
        "*3|$4|AUTH|$4|repl|$6|secret|*3|$8|REPLCONF|$14|listening-port|$4|6380|*3|$8|REPLCONF|$10|ip-address|$7|\
         9.9.9.9|*5|$8|REPLCONF|$4|capa|$3|eof|$4|capa|$6|psync2|*3|$8|REPLCONF|$7|version|$7|9.0.255|"
    );
    assert_eq!(probe.link.role_state(), "handshake");
    probe.line("+OK").line("+OK").line("+OK").line("+OK");
    // An error reply to Valkey's `version` option is harmless.
    assert_eq!(probe.line("-ERR Unrecognized REPLCONF option: version").sent(), "*3|$5|PSYNC|$1|?|$2|-1|");
    assert!(probe.logged("Partial resynchronization not possible (no cached master)"));

    // A master sends keepalive newlines while it is still forking.
    assert_eq!(probe.link.on_bytes(probe.now, b"\n"), Consumed::Protocol(1));
    probe.line(&format!("+FULLRESYNC {} 777", id(1)));
    assert_eq!((probe.link.role_state(), probe.link.transfer_id()), ("sync", Some(id(1))));
    assert_eq!(probe.link.progress(probe.now).unwrap().total, -1);
    assert_eq!(probe.link.on_bytes(probe.now, b"\n$1"), Consumed::Protocol(1));
    assert_eq!(probe.link.on_bytes(probe.now, b"$1"), Consumed::NeedMore);
    probe.line("$10");
    assert_eq!(probe.actions(), [Action::BeginTransfer(Kind::Size(10))]);

    assert_eq!(probe.link.on_bytes(probe.now, b"012345"), Consumed::Payload(6));
    let progress = probe.link.progress(probe.now).unwrap();
    assert_eq!((progress.total, progress.read), (10, 6));
    assert_eq!(probe.actions(), []);
    assert_eq!(probe.link.on_bytes(probe.now, b"6789*1\r\n"), Consumed::Payload(4));
    assert_eq!(probe.actions(), [Action::Load]);
    assert_eq!(probe.link.on_bytes(probe.now, b"*1\r\n"), Consumed::Hold);
    assert!(probe.link.is_syncing());

    probe.link.on_load_result(probe.now, Ok(Some(3)));
    let start = StreamStart::Loaded { id: Some(id(1)), offset: 777, db: Some(3) };
    assert_eq!(probe.actions(), [Action::Online(start)]);
    assert_eq!(probe.link.on_bytes(probe.now, b"*1\r\n"), Consumed::Stream);
    assert_eq!(
        (probe.link.role_state(), probe.link.offset(), probe.link.stream_db()),
        ("connected", Some(777), Some(3))
    );
    assert!(probe.logged("MASTER <-> REPLICA sync: Finished with success"));
}

#[test]
fn diskless_transfer_ends_at_eof_mark_and_is_acked_immediately() {
    let mut probe = Probe::new(None);
    let mark = "0123456789abcdef0123456789abcdef01234567";
    probe.handshake().line(&format!("+FULLRESYNC {} 5", id(1))).line(&format!("$EOF:{mark}"));
    probe.actions();
    let input = format!("data 0123{mark}");
    assert_eq!(probe.link.on_bytes(probe.now, &input.as_bytes()[..20]), Consumed::Payload(9));
    assert_eq!(probe.link.on_bytes(probe.now, &input.as_bytes()[9..]), Consumed::Protocol(40));
    assert_eq!(probe.actions(), [Action::Load]);
    assert!(probe.link.newline_due(probe.now.plus(1_000)) && !probe.link.newline_due(probe.now.plus(1_900)));
    probe.link.on_load_result(probe.now, Ok(None));
    let sent = Action::Send(command(&[b"REPLCONF", b"ACK", b"5"]));
    let online = Action::Online(StreamStart::Loaded { id: Some(id(1)), offset: 5, db: None });
    assert_eq!(probe.actions(), [online, sent.clone()]);
    let mut acks = Vec::new();
    for ms in (0..4_000).step_by(50) {
        probe.link.tick(probe.now.plus(ms));
        acks.extend(probe.actions().iter().map(|action| (*action == sent).then_some(ms)));
    }
    let soon = [50, 150, 350, 750, 1_550, 2_550, 3_550].map(Some);
    assert_eq!(acks, soon, "the master may have ignored the first ACK");
}

#[test]
fn lost_link_resumes_from_the_next_unapplied_byte() {
    let mut probe = Probe::new(None);
    probe.online();
    probe.link.on_stream_read(probe.now, 30);
    probe.link.on_applied(20, 4);
    assert_eq!((probe.link.offset(), probe.link.read_offset()), (Some(120), Some(130)));
    probe.link.on_closed(probe.now, CloseReason::Eof);
    assert_eq!(probe.actions(), [Action::Offline, Action::Connect(Address::new("10.0.0.1", 6379))]);
    assert_eq!(probe.link.down_since(), Some(probe.now));
    assert!(probe.error().contains("the connection to 10.0.0.1:6379 was lost (connection lost)"), "{}", probe.error());

    probe.handshake();
    assert!(
        probe.sent().ends_with(&format!("PSYNC|$40|{}|$3|121|", id(1))),
        "the ten bytes of the incomplete command are requested again"
    );
    probe.line("+CONTINUE");
    let start = StreamStart::Continued { new_id: None, offset: 120, db: Some(4) };
    assert_eq!(probe.actions(), [Action::Online(start)]);
    assert_eq!((probe.error().as_str(), probe.link.down_since(), probe.link.resume()), ("", None, None));
}

#[test]
fn continue_with_new_id_updates_the_resume_point() {
    let mut probe = Probe::new(Some(resume(50)));
    probe.handshake().line(&format!("+CONTINUE {}", id(9)));
    probe.link.on_applied(5, 2);
    probe.link.on_closed(probe.now, CloseReason::Eof);
    assert_eq!(probe.link.resume(), Some(Resume { id: id(9), offset: 55, db: Some(2) }));
    let online = Action::Online(StreamStart::Continued { new_id: Some(id(9)), offset: 50, db: Some(2) });
    assert!(probe.actions().contains(&online));
    assert!(probe.logged(&format!("Master replication ID changed to {}", id(9))));
}

#[test]
fn unexpected_or_malformed_continue_is_rejected() {
    let mut probe = Probe::new(None);
    probe.handshake().line("+CONTINUE");
    assert!(!probe.link.is_online());
    assert!(probe.actions().contains(&Action::Close));
    assert!(probe.error().contains("is invalid: "), "{}", probe.error());

    let mut probe = Probe::new(Some(resume(50)));
    probe.handshake().line("+CONTINUE zzz");
    assert!(!probe.link.is_online());
    assert_eq!(probe.link.resume(), None, "the dataset may not match that master's history");
}

#[test]
fn link_error_reports_missing_or_wrong_password() {
    let mut probe = Probe::new(None);
    probe.connect().line("-NOAUTH Authentication required.");
    probe.line("-NOAUTH Authentication required.").line("-NOAUTH Authentication required.");
    probe.line("-NOAUTH Authentication required.").line("-NOAUTH Authentication required.");
    assert!(probe.logged("(Non critical) Master does not understand REPLCONF listening-port: -NOAUTH"));
    assert!(probe.logged("Retrying with SYNC..."));
    probe.line("-NOAUTH Authentication required.");
    assert!(probe.logged("MASTER aborted replication with an error: NOAUTH Authentication required."));
    assert!(probe.error().contains("10.0.0.1:6379 asks for a password: set masterauth"), "{}", probe.error());
    assert_eq!(probe.link.role_state(), "connect");

    let mut probe = Probe::with(Settings { password: Some(b"secret".to_vec()), ..settings() }, None);
    probe.connect().line("-NOAUTH Authentication required.");
    assert!(probe.sent().contains("*2|$4|AUTH|$6|secret|"));
    probe.line("-WRONGPASS invalid username-password pair or user is disabled.");
    assert!(probe.logged("Unable to AUTH to MASTER: -WRONGPASS"));
    assert!(probe.error().contains("does not accept masterauth"), "{}", probe.error());
    assert!(!probe.error().contains("secret"));
}

const NOAUTH: &str = "-NOAUTH Authentication required.";

fn with_fallback(password: Option<&[u8]>) -> Probe {
    let (password, fallback_password) = (password.map(<[u8]>::to_vec), Some(b"own-secret".to_vec()));
    Probe::with(Settings { password, fallback_password, ..settings() }, None)
}

#[test]
fn fallback_password_is_sent_only_after_noauth_without_masterauth() {
    assert!(!with_fallback(None).connect().line("+PONG").sent().contains("AUTH"));
    assert!(!with_fallback(Some(b"other")).connect().line(NOAUTH).sent().contains("own-secret"));
    assert!(!with_fallback(None).expect(7, true).connect().line(NOAUTH).sent().contains("AUTH"));

    let mut probe = with_fallback(None);
    for _ in 0..3 {
        assert!(probe.connect().line(NOAUTH).sent().contains("*2|$4|AUTH|$10|own-secret|"));
        probe.line("-WRONGPASS invalid username-password pair or user is disabled.").after(1).actions();
    }
    assert!(probe.error().contains("rejects this node's requirepass: set masterauth"), "{}", probe.error());
    assert_eq!(probe.log.iter().filter(|line| line.contains("trying this node's requirepass")).count(), 1);
    assert!(!probe.logged("own-secret"));
}

impl Probe {
    fn expect(&mut self, seed: u64, address_lost: bool) -> &mut Probe {
        self.link.expect_node(MasterNode { id: id(seed), address_lost, replica_id: id(9) }, self.now);
        self
    }

    /// Runs a handshake in which the master answers CLUSTER MYID with the lines in `reply`. Returns true if the replica
    /// then sends PSYNC.
    fn syncs_after(&mut self, reply: &[&str]) -> bool {
        self.actions();
        assert!(self.handshake().sent().ends_with("CLUSTER|$4|MYID|"));
        for line in reply {
            self.line(line);
        }
        matches!(&self.actions()[..], [Action::Send(bytes)] if bytes.starts_with(b"*3\r\n$5\r\nPSYNC"))
    }
}

#[test]
fn wrong_node_id_keeps_resume_point_and_data_age() {
    let mut probe = Probe::new(None);
    probe.online().expect(7, false);
    probe.link.on_closed(probe.now, CloseReason::Eof);
    let resume = probe.link.resume();
    for _ in 0..3 {
        assert!(!probe.syncs_after(&["$40", id(8).as_str()]));
        probe.after(1);
    }
    let expected = format!("is not the master {} but node {}", id(7), id(8));
    assert!(probe.error().contains(&expected), "{}", probe.error());
    assert_eq!(probe.log.iter().filter(|line| line.contains(&expected)).count(), 1);
    assert_eq!((probe.link.resume(), probe.link.data_age(probe.now)), (resume, Some(3_000)));
    assert!(probe.syncs_after(&["$40", id(7).as_str()]));
}

#[test]
fn node_check_uses_cluster_bus_only_if_cluster_myid_is_unavailable() {
    let syncs = |address_lost, reply: &[&str]| Probe::new(None).expect(7, address_lost).syncs_after(reply);
    for reply in ["-NOPERM User r has no permissions to run the 'cluster|myid' command", "-ERR unknown command"] {
        assert!(syncs(false, &[reply]) && !syncs(true, &[reply]), "{reply}");
    }
    for reply in ["-ERR This instance has cluster support disabled", "-LOADING wait", "-BUSY wait", "$-1"] {
        assert!(!syncs(false, &[reply]), "{reply}");
    }
    assert!(syncs(true, &["$40", id(7).as_str()]));
}

#[test]
fn link_reconnects_when_the_master_node_changes() {
    for (seed, address_lost) in [(8, false), (7, true)] {
        let mut probe = Probe::new(None);
        assert_eq!(probe.online().expect(7, false).expect(7, false).actions(), []);
        let again = [Action::Close, Action::Offline, Action::Connect(Address::new("10.0.0.1", 6379))];
        assert_eq!(probe.expect(seed, address_lost).actions(), again);
        assert_eq!(probe.expect(seed, address_lost).actions(), []);
    }
}

#[test]
fn link_error_reports_the_cause_of_each_ping_error() {
    for (reply, cause) in [
        ("-LOADING Redis is loading the dataset in memory", "is loading its dataset"),
        ("HTTP/1.1 400 Bad Request", "is not that of a Redis master: HTTP/1.1 400 Bad Request"),
        ("-DENIED Redis is running in protected mode", "rejected the replication request: DENIED"),
        ("-MASTERDOWN Link with MASTER is down", "rejected the replication request: MASTERDOWN"),
    ] {
        let mut probe = Probe::new(None);
        probe.connect().line(reply);
        assert!(probe.logged(&format!("Error reply to PING from master: '{reply}'")));
        assert!(probe.error().contains(cause), "{}", probe.error());
        assert!(probe.actions().contains(&Action::Close));
        probe.after(1);
        assert_eq!(probe.link.role_state(), "connecting");
    }
}

#[test]
fn temporary_psync_error_keeps_the_resume_point() {
    for (reply, cause) in [
        ("-NOMASTERLINK Can't SYNC while not connected with my master", "not in sync with its own master"),
        ("-LOADING Redis is loading the dataset in memory", "is loading its dataset"),
        ("-BUSY Redis is busy running a script.", "is busy with a script"),
    ] {
        let mut probe = Probe::new(Some(resume(5)));
        probe.handshake().line(reply);
        assert!(probe.logged("Master is currently unable to PSYNC, so this replica will try again"));
        assert!(probe.error().contains(cause), "{}", probe.error());
        assert_eq!(probe.link.resume(), Some(resume(5)), "the resume point stays valid");
    }
}

#[test]
fn master_without_psync_falls_back_to_sync() {
    let mut probe = Probe::new(Some(resume(5)));
    probe.handshake();
    probe.actions();
    assert_eq!(probe.line("-ERR unknown command 'PSYNC'").sent(), "SYNC|");
    assert!(probe.logged("Master does not support PSYNC or is in error state"));
    probe.line("$1");
    assert_eq!(probe.link.on_bytes(probe.now, b"x"), Consumed::Payload(1));
    probe.link.on_load_result(probe.now, Ok(None));
    assert!(probe.actions().contains(&Action::Online(StreamStart::Loaded { id: None, offset: 0, db: None })));
    probe.after(5);
    assert_eq!(probe.actions(), [], "a SYNC master gets no ACKs");
    probe.link.on_closed(probe.now, CloseReason::Eof);
    assert_eq!(probe.link.resume(), None);
}

#[test]
fn malformed_fullresync_reply_leaves_no_replication_id() {
    for line in ["+FULLRESYNC", "+FULLRESYNC short 5", &format!("+FULLRESYNC {} x", id(1))] {
        let mut probe = Probe::new(None);
        probe.handshake().line(line);
        assert!(probe.logged("Master replied with wrong +FULLRESYNC syntax."), "{line}");
        assert_eq!((probe.link.role_state(), probe.link.transfer_id()), ("sync", None));
    }
}

#[test]
fn refused_connections_are_retried_and_counted() {
    let mut probe = Probe::new(None);
    for _ in 0..5 {
        probe.link.on_connect_failed(probe.now, ConnectError::Refused, "Connection refused");
        assert_eq!(probe.actions(), []);
        probe.after(1);
        assert_eq!(probe.actions(), [Action::Connect(Address::new("10.0.0.1", 6379))]);
    }
    assert!(probe.logged("Error condition on socket for SYNC: Connection refused"));
    assert!(probe.error().contains("nothing listens on port 6379"), "{}", probe.error());
    assert!(probe.error().ends_with("for 5 s, 5 attempts"), "{}", probe.error());
    assert_eq!(probe.log.iter().filter(|line| line.starts_with("No link to the master")).count(), 1);
    assert_eq!(probe.link.down_since(), None, "the link was never up");
}

#[test]
fn repl_timeout_applies_in_every_state() {
    type Prepare = fn(&mut Probe);
    let timeouts: [(Prepare, &str, &str); 4] = [
        (|_| {}, "Timeout connecting to the MASTER...", "did not accept a connection within 60 s"),
        (|p| _ = p.connect().line("+PONG"), "Timeout connecting to the MASTER...", "has not answered for 60 s"),
        (
            |p| _ = p.handshake().line(&format!("+FULLRESYNC {} 1", id(1))).line("$9"),
            "Timeout receiving bulk data from MASTER",
            "no RDB data received",
        ),
        (|p| _ = p.online(), "MASTER timeout: no data nor PING received", "no data or PING received"),
    ];
    for (prepare, log, cause) in timeouts {
        let mut probe = Probe::new(None);
        prepare(&mut probe);
        probe.actions();
        probe.after(60);
        assert!(!probe.logged(log), "{log}: not before the time has passed");
        probe.actions();
        probe.after(1);
        assert!(probe.logged(log) && probe.logged("Reconnecting to MASTER 10.0.0.1:6379 after failure"), "{log}");
        assert_eq!(probe.actions().first(), Some(&Action::Close), "{log}");
        assert!(probe.error().contains(cause), "{}", probe.error());
    }
}

#[test]
fn ack_is_sent_every_second_and_on_request() {
    let mut probe = Probe::new(None);
    probe.online();
    for second in 1..=3 {
        probe.link.on_stream_read(probe.now, 10);
        probe.link.on_applied(10, 0);
        let ack = format!("*3|$8|REPLCONF|$3|ACK|$3|{}|", 100 + 10 * second);
        assert_eq!(probe.after(1).sent(), ack);
        probe.link.tick(probe.now.plus(500));
        assert_eq!(probe.sent(), "", "not twice in a second");
    }
    probe.link.send_ack(probe.now);
    assert!(probe.sent().ends_with("|130|"));
}

#[test]
fn corrupt_rdb_is_retried_with_exponential_backoff() {
    let mut probe = Probe::new(Some(resume(5)));
    let mut pauses = Vec::new();
    for round in 0..7 {
        probe.handshake().line(&format!("+FULLRESYNC {} 100", id(1))).line("$1");
        probe.link.on_bytes(probe.now, b"x");
        let why = LoadFailure::Corrupt;
        let error = LoadError { why, text: "Wrong signature".to_string(), old_data_kept: round == 0 };
        probe.actions();
        probe.link.on_load_result(probe.now, Err(error));
        assert_eq!(probe.actions(), [Action::Close, Action::AbortTransfer]);
        assert_eq!(probe.link.resume().is_some(), round == 0, "a flushed dataset has no resume point");
        assert!(probe.error().contains("cannot be loaded: Wrong signature"), "{}", probe.error());
        let mut secs = 0;
        while !probe.link.role_state().starts_with("connecting") {
            probe.after(1);
            secs += 1;
        }
        pauses.push(secs);
    }
    assert_eq!(pauses, [1, 2, 4, 8, 16, 16, 16]);
}

#[test]
fn invalid_stream_triggers_full_sync_after_backoff() {
    let mut probe = Probe::new(None);
    probe.online();
    probe.link.on_closed(probe.now, CloseReason::InvalidStream("invalid multibulk length".to_string()));
    assert_eq!(probe.actions(), [Action::Offline]);
    assert_eq!((probe.link.resume(), probe.link.role_state()), (None, "connect"));
    assert_eq!(probe.link.next_deadline(), Some(probe.now.plus(1_000)));
    probe.after(1).handshake();
    assert!(probe.logged("Partial resynchronization not possible"));
}

#[test]
fn connection_loss_during_load_keeps_the_loaded_dataset() {
    let mut probe = Probe::new(None);
    probe.handshake().line(&format!("+FULLRESYNC {} 100", id(1))).line("$1");
    probe.link.on_bytes(probe.now, b"x");
    probe.actions();
    probe.link.on_closed(probe.now, CloseReason::Eof);
    assert_eq!(probe.actions(), []);
    probe.link.on_load_result(probe.now, Ok(Some(0)));
    let online = Action::Online(StreamStart::Loaded { id: Some(id(1)), offset: 100, db: Some(0) });
    let connect = Action::Connect(Address::new("10.0.0.1", 6379));
    assert_eq!(probe.actions(), [online, Action::Offline, connect]);
    assert_eq!(probe.link.resume().map(|r| r.offset), Some(100));
}

#[test]
fn immediate_reconnections_are_limited() {
    let mut probe = Probe::new(None);
    let mut calls = 0;
    for _ in 0..20 {
        if probe.link.role_state() != "connecting" {
            break;
        }
        calls += 1;
        probe.handshake().line(&format!("+FULLRESYNC {} 1", id(1)));
        probe.link.on_closed(probe.now, CloseReason::Eof);
    }
    assert_eq!(calls, 1 + MAX_IMMEDIATE_RETRIES);
    probe.after(1);
    assert_eq!(probe.link.role_state(), "connecting");
}

#[test]
fn retarget_tries_partial_resync_and_stop_ends_the_link() {
    let mut probe = Probe::new(None);
    probe.online();
    let other = Address::new("10.0.0.2", 7000);
    probe.link.retarget(other.clone(), probe.now);
    assert_eq!(probe.actions(), [Action::Close, Action::Offline, Action::Connect(other.clone())]);
    assert_eq!((probe.link.address(), probe.link.offset()), (&other, Some(100)));
    probe.handshake();
    assert!(probe.sent().ends_with(&format!("PSYNC|$40|{}|$3|101|", id(1))));
    probe.link.stop(probe.now);
    assert_eq!(probe.actions(), [Action::Close]);
    assert_eq!(probe.link.role_state(), "none");
    probe.after(100);
    assert_eq!(probe.actions(), []);
    assert_eq!(probe.link.on_bytes(probe.now, b"+CONTINUE\r\n"), Consumed::Dropped);
}

#[test]
fn psync_failover_reports_acceptance_or_rejection() {
    let mut probe = Probe::new(Some(resume(70)));
    probe.link.request_takeover();
    probe.handshake();
    assert!(probe.sent().ends_with(&format!("*4|$5|PSYNC|$40|{}|$2|71|$8|FAILOVER|", id(1))));
    probe.line(&format!("+CONTINUE {}", id(8)));
    assert_eq!(probe.actions()[0], Action::FailoverAccepted);

    for reply in ["-ERR PSYNC FAILOVER replid must match my replid.", "-NOMASTERLINK Can't SYNC while failing over"] {
        let mut probe = Probe::new(Some(resume(70)));
        probe.link.request_takeover();
        probe.handshake();
        probe.actions();
        probe.line(reply);
        assert_eq!(probe.actions(), [Action::Close, Action::FailoverRejected]);
        assert_eq!(probe.link.role_state(), "none");
    }
}

#[test]
fn former_master_follows_a_target_that_took_over_without_a_reply() {
    let repeat_request = || {
        let mut probe = Probe::new(Some(resume(70)));
        probe.link.request_takeover();
        for reply in [None, Some("-BUSY Redis is busy running a script")] {
            probe.handshake();
            match reply {
                None => probe.link.on_closed(probe.now, CloseReason::Eof),
                Some(reply) => _ = probe.line(reply),
            }
            assert!(!probe.after(2).actions().contains(&Action::FailoverRejected));
        }
        assert!(probe.handshake().sent().ends_with("|$2|71|$8|FAILOVER|"));
        assert!(probe.line("-ERR PSYNC FAILOVER can't be sent to a master.").sent().ends_with("|$2|71|"));
        probe
    };
    assert_eq!(repeat_request().line(&format!("+CONTINUE {}", id(8))).actions()[0], Action::FailoverAccepted);
    // The target has restarted as a master without the data.
    let actions = repeat_request().line(&format!("+FULLRESYNC {} 0", id(8))).actions();
    assert_eq!(actions, [Action::Close, Action::FailoverRejected]);
}

#[test]
fn overlong_reply_line_drops_the_connection() {
    let mut probe = Probe::new(None);
    probe.connect();
    assert_eq!(probe.link.on_bytes(probe.now, &[b'x'; 1023]), Consumed::NeedMore);
    assert_eq!(probe.link.on_bytes(probe.now, &[b'x'; 1024]), Consumed::Dropped);
    assert!(probe.error().contains("is not that of a Redis master: xxx"));
}

#[test]
fn random_input_does_not_panic() {
    let words = [
        "+PONG\r\n",
        "+OK\r\n",
        "-ERR x\r\n",
        "+CONTINUE\r\n",
        "$5\r\n",
        "$EOF:",
        "+FULLRESYNC ",
        "\n",
        "*1\r\n",
        "$0\r\n",
    ];
    for seed in 0..2_000_u64 {
        let mut rng = Rng::new(seed);
        let mut probe = Probe::new(seed.is_multiple_of(2).then(|| resume(9)));
        let mut input = Vec::new();
        for _ in 0..40 {
            match rng.below(12) {
                0 => probe.link.on_closed(probe.now, CloseReason::Eof),
                1 => _ = probe.after(rng.below(70) as i64),
                2 => probe.link.on_load_result(probe.now, Ok(None)),
                3 | 4 => probe.link.on_connected(probe.now),
                _ => {
                    input.extend_from_slice(words[rng.index(words.len())].as_bytes());
                    if rng.below(4) == 0 {
                        input.extend_from_slice(format!("{} 5\r\n", id(1)).as_bytes());
                    }
                    loop {
                        match probe.link.on_bytes(probe.now, &input) {
                            Consumed::Protocol(len) | Consumed::Payload(len) => drop(input.drain(..len)),
                            Consumed::Dropped | Consumed::Stream => input.clear(),
                            Consumed::NeedMore | Consumed::Hold => break,
                        }
                        if input.is_empty() {
                            break;
                        }
                    }
                }
            }
            let connects = probe.actions().iter().filter(|a| matches!(a, Action::Connect(_))).count();
            assert!(connects <= 1, "seed {seed}");
        }
    }
}
