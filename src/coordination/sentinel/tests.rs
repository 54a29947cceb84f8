//! Unit tests that feed single inputs to one sentinel. `tests/sim/` simulates several sentinels and servers together.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::quote;

use super::core::*;
use super::election::IsMasterDownReply;
use super::*;

const ID: &str = "c3d1b71256d9099dd06fe40b625f0b3bc908df37";
const PEER: &str = "7071e5011b6a7a01902e14b73c40df0cda1a4353";

/// A file written by Redis 7.0.15, with only the `sentinel` directives.
const FILE: &str = "sentinel monitor mymaster 127.0.0.1 27312 2
sentinel down-after-milliseconds mymaster 1000
sentinel announce-port 27314
sentinel myid c3d1b71256d9099dd06fe40b625f0b3bc908df37
sentinel config-epoch mymaster 1
sentinel leader-epoch mymaster 1
sentinel current-epoch 1
sentinel known-replica mymaster 127.0.0.1 27311
sentinel known-sentinel mymaster 127.0.0.1 27315 7071e5011b6a7a01902e14b73c40df0cda1a4353";

fn facts(now: i64) -> Facts {
    Facts { now: Millis(now), wall: Millis(now), is_executable: |path| path.starts_with("/bin/") }
}

fn words(line: &str) -> Vec<Vec<u8>> {
    quote::split_args(line.as_bytes()).unwrap()
}

fn read(text: &str) -> Result<Sentinel, String> {
    let mut sentinel = Sentinel::new(RunId::ZERO, 1);
    sentinel.set_address("m.example", "10.0.0.9".parse().unwrap());
    let mut lines: Vec<_> = text.lines().map(|line| words(line).split_off(1)).collect();
    lines.sort_by_key(|line| config_file::load_phase(line));
    for line in lines {
        sentinel.read_line(&facts(0), &line)?;
    }
    Ok(sentinel)
}

fn sorted(lines: Vec<Vec<u8>>) -> Vec<String> {
    let mut lines: Vec<_> = lines.into_iter().map(|line| String::from_utf8(line).unwrap()).collect();
    lines.sort();
    lines
}

fn events(sentinel: &mut Sentinel) -> Vec<String> {
    let mut events = Vec::new();
    while let Some(action) = sentinel.take_action() {
        if let Action::Emit(event) = action {
            events.push(format!("{} {}", event.name, event.text));
        }
    }
    events
}

#[test]
fn replica_with_port_0_is_not_monitored() {
    let sentinel = read(&format!("{FILE}\nsentinel known-replica mymaster 127.0.0.1 0")).unwrap();
    let count = |sentinel: &Sentinel| sentinel.master("mymaster").unwrap().replicas.len();
    assert_eq!(count(&sentinel), count(&read(FILE).unwrap()));
}

#[test]
fn config_written_by_redis_round_trips() {
    let sentinel = read(FILE).unwrap();
    let expected = FILE.lines().map(|line| line.as_bytes().to_vec()).collect();
    assert_eq!(sorted(sentinel.config_lines()), sorted(expected));
    assert_eq!((sentinel.id(), sentinel.current_epoch()), (ID, 1));
}

#[test]
fn config_round_trips_every_option() {
    let more = "sentinel auth-pass mymaster \"with blank\"
sentinel auth-user mymaster u
sentinel failover-timeout mymaster 7
sentinel parallel-syncs mymaster 2
sentinel notification-script mymaster /bin/true
sentinel client-reconfig-script mymaster /bin/false
sentinel master-reboot-down-after-period mymaster 5
sentinel rename-command mymaster CONFIG Secret
sentinel lease mymaster yes
sentinel deny-scripts-reconfig no
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip s.example
sentinel sentinel-user su
sentinel sentinel-pass sp
sentinel monitor other m.example 6379 1
sentinel config-epoch other 0
sentinel leader-epoch other 0";
    let text = format!("{FILE}\n{more}");
    let expected = text.lines().map(|line| line.as_bytes().to_vec()).collect();
    assert_eq!(sorted(read(&text).unwrap().config_lines()), sorted(expected));
}

#[test]
fn config_stores_the_lease_option_unless_it_is_the_default() {
    let stored = |sentinel: &Sentinel| sentinel.config_lines().into_iter().find(|it| it.starts_with(b"sentinel lease"));
    assert_eq!(stored(&read(FILE).unwrap()), None);
    for (value, is_stored) in [("no", true), ("yes", true), ("auto", false)] {
        let line = format!("sentinel lease mymaster {value}");
        let expected = is_stored.then(|| line.clone().into_bytes());
        assert_eq!(stored(&read(&format!("{FILE}\n{line}")).unwrap()), expected);
        let mut sentinel = read(&format!("{FILE}\nsentinel lease mymaster yes")).unwrap();
        sentinel.set(&facts(0), "mymaster", &words(&format!("lease {value}"))).unwrap();
        assert_eq!(stored(&sentinel), expected);
        sentinel.on_saved(false, 0);
        assert_eq!(sentinel.may_vote(), value != "yes", "lease {value} with a full disk");
    }
}

#[test]
fn config_errors_match_redis() {
    let cases = [
        ("monitor m 10.0.0.1 6379 0", "Quorum must be 1 or greater."),
        ("monitor mymaster 10.0.0.1 6379 1", "Duplicate master name."),
        ("monitor m no.example 6379 1", "Can't resolve instance hostname."),
        ("monitor m 10.0.0.1 70000 1", "Invalid port number."),
        ("down-after-milliseconds mymaster 0", "negative or zero time parameter."),
        ("down-after-milliseconds nobody 1", "No such master with specified name."),
        ("notification-script mymaster /no", "Notification script seems non existing or non executable."),
        ("myid abc", "Malformed Sentinel id in myid option."),
        ("nothing mymaster 1", "Unrecognized sentinel configuration statement."),
        ("monitor mymaster", "Unrecognized sentinel configuration statement."),
        ("deny-scripts-reconfig maybe", "Please specify yes or no for the deny-scripts-reconfig options."),
    ];
    for (line, error) in cases {
        assert_eq!(read(&format!("{FILE}\nsentinel {line}")).err().as_deref(), Some(error), "{line}");
    }
}

#[test]
fn sentinel_set_applies_valid_options_and_reports_invalid_ones() {
    let mut sentinel = read(FILE).unwrap();
    let mut set = |line: &str| {
        let result = sentinel.set(&facts(0), "mymaster", &words(line)).map_err(|refusal| refusal.0);
        (result, events(&mut sentinel).len())
    };
    let bad = |text: &str| Err(format!("ERR {text}"));
    assert_eq!(set("quorum 3 parallel-syncs 2 auth-pass secret"), (Ok(()), 3));
    assert_eq!(set("quorum 4 quorum x quorum 5"), (bad("Invalid argument 'x' for SENTINEL SET 'quorum'"), 1));
    assert_eq!(
        set("rename-command CONFIG"),
        (bad("Unknown option or number of arguments for SENTINEL SET 'rename-command'"), 0)
    );
    assert_eq!(set("notification-script /bin/true").0.unwrap_err()[..39], *"ERR Reconfiguration of scripts path is ");
    let master = sentinel.master("mymaster").unwrap();
    assert_eq!((master.config().quorum, master.config().auth_pass.as_deref()), (4, Some(&b"secret"[..])));
    let refusal = sentinel.check_quorum("mymaster").unwrap_err();
    assert_eq!(
        refusal.0,
        "NOQUORUM 2 usable Sentinels. Not enough available Sentinels to reach the specified quorum for this master"
    );
}

#[test]
fn sentinel_set_masks_auth_pass_in_event() {
    let mut sentinel = read(FILE).unwrap();
    sentinel.set(&facts(0), "mymaster", &words("auth-pass secret")).unwrap();
    assert_eq!(events(&mut sentinel), ["+set master mymaster 127.0.0.1 27312 auth-pass ******"]);
}

#[test]
fn instance_fields_are_in_redis_order() {
    let sentinel = read(FILE).unwrap();
    let names = |instance| sentinel.describe(&facts(0), instance).iter().map(|(name, _)| *name).collect::<Vec<_>>();
    let common = "name ip port runid flags link-pending-commands link-refcount last-ping-sent last-ok-ping-reply \
        last-ping-reply down-after-milliseconds";
    let server = "info-refresh role-reported role-reported-time";
    let master = names(Instance::Master(sentinel.master("mymaster").unwrap())).join(" ");
    let replica = names(Instance::Replica(sentinel.replicas("mymaster").unwrap().next().unwrap())).join(" ");
    let peer = names(Instance::Peer(sentinel.peers("mymaster").unwrap().next().unwrap())).join(" ");
    let more = "config-epoch num-slaves num-other-sentinels quorum failover-timeout parallel-syncs lease";
    assert_eq!(master, format!("{common} {server} {more}"));
    let more = "master-link-down-time master-link-status master-host master-port slave-priority slave-repl-offset \
        replica-announced";
    assert_eq!(replica, format!("{common} {server} {more}"));
    assert_eq!(peer, format!("{common} last-hello-message voted-leader voted-leader-epoch"));
}

#[test]
fn hello_with_newer_config_epoch_switches_master() {
    let mut sentinel = read(FILE).unwrap();
    let hello = |sentinel: &mut Sentinel, text: &str| {
        sentinel.on_hello(&facts(5), text.as_bytes());
        events(sentinel)
    };
    let old = format!("127.0.0.1,27315,{PEER},1,mymaster,127.0.0.1,27311,1");
    assert!(hello(&mut sentinel, &old).is_empty());
    let new = format!("127.0.0.1,27315,{PEER},3,mymaster,127.0.0.1,27311,2");
    let at = "127.0.0.1 27315 @ mymaster 127.0.0.1 27312";
    assert_eq!(
        hello(&mut sentinel, &new),
        [
            "+new-epoch 3",
            &format!("+config-update-from sentinel {PEER} {at}"),
            "+switch-master mymaster 127.0.0.1 27312 127.0.0.1 27311",
            "+slave slave 127.0.0.1:27312 127.0.0.1 27312 @ mymaster 127.0.0.1 27311",
        ]
    );
    assert_eq!(sentinel.master_address("mymaster"), Some(("127.0.0.1".to_string(), 27311)));
    for wrong in ["", "a,b", "127.0.0.1,x,id,1,mymaster,127.0.0.1,27311,9", "h,1,i d,1,mymaster,127.0.0.1,27311,9"] {
        assert!(hello(&mut sentinel, wrong).is_empty(), "{wrong}");
    }
}

/// A sentinel that lost its configuration returns with a new id. It must replace its old entry, so that the number of
/// sentinels needed for a majority does not change.
#[test]
fn hello_with_new_id_replaces_peer_at_same_address() {
    let mut sentinel = read(FILE).unwrap();
    let new = "f".repeat(40);
    sentinel.on_hello(&facts(5), format!("127.0.0.1,27315,{new},1,mymaster,127.0.0.1,27312,1").as_bytes());
    let peers: Vec<_> = sentinel.peers("mymaster").unwrap().map(|peer| peer.id().to_string()).collect();
    assert_eq!(peers, [new]);
}

#[test]
fn vote_is_cast_once_per_epoch_and_persisted() {
    let mut sentinel = read(FILE).unwrap();
    let mut ask = |epoch, id: &str| sentinel.is_master_down(&facts(5), "127.0.0.1", 27312, epoch, id);
    let voted =
        |leader: &str, leader_epoch| IsMasterDownReply { is_down: false, leader: leader.to_string(), leader_epoch };
    assert_eq!(ask(2, "*"), voted("*", 0));
    assert_eq!(ask(2, PEER), voted(PEER, 2));
    assert_eq!(ask(2, ID), voted(PEER, 2));
    assert_eq!(ask(1, ID), voted(PEER, 2));
    assert_eq!(ask(-1, ID), voted(PEER, 2));
    let mut saved = false;
    while let Some(action) = sentinel.take_action() {
        saved |= action == Action::Save { sync: true };
    }
    assert!(saved && sorted(sentinel.config_lines()).contains(&"sentinel leader-epoch mymaster 2".to_string()));
}

#[test]
fn hello_with_unresolved_hostname_is_applied_after_lookup() {
    let mut sentinel = read(&format!("{FILE}\nsentinel resolve-hostnames yes")).unwrap();
    let hello = format!("127.0.0.1,27315,{PEER},1,mymaster,new.example,6379,2");
    sentinel.on_hello(&facts(5), hello.as_bytes());
    assert_eq!(sentinel.take_action(), Some(Action::Resolve("new.example".to_string())));
    assert_eq!(sentinel.master("mymaster").unwrap().config_epoch(), 1);
    sentinel.set_address("new.example", "10.0.0.7".parse().unwrap());
    sentinel.on_hello(&facts(6), hello.as_bytes());
    assert_eq!(sentinel.master_address("mymaster"), Some(("10.0.0.7".to_string(), 6379)));
}

#[test]
fn sentinel_that_the_file_lists_twice_counts_once() {
    for id in [PEER, "0000000000000000000000000000000000000001"] {
        let mut sentinel = read(&format!("{FILE}\nsentinel known-sentinel mymaster 127.0.0.1 27315 {id}")).unwrap();
        sentinel.on_hello(&facts(5), format!("127.0.0.1,27315,{PEER},1,mymaster,127.0.0.1,27312,1").as_bytes());
        assert_eq!(sorted(sentinel.config_lines()), sorted(read(FILE).unwrap().config_lines()));
    }
    assert!(read(&format!("{FILE}\nsentinel known-sentinel mymaster 127.0.0.1 27316 {PEER}")).is_err());
}

#[test]
fn doctor_reports_why_failover_would_fail() {
    let sentinel = read(FILE).unwrap();
    let diagnosis = sentinel.doctor(&facts(0), "mymaster").unwrap();
    assert_eq!(
        diagnosis.text,
        "A failover of 'mymaster' would not succeed: no replica is eligible: 127.0.0.1:27311 is not connected."
    );
    assert!(!diagnosis.would_succeed && sentinel.doctor(&facts(0), "nobody").is_err());
}

#[test]
fn doctor_reports_replica_monitored_as_master() {
    let mut sentinel = read("sentinel monitor mymaster 127.0.0.1 27312 1").unwrap();
    let master = instance::InstanceId::Master(*sentinel.masters.keys().next().unwrap());
    sentinel.on_info(
        &facts(1),
        master,
        b"role:slave\r\nmaster_host:10.0.0.7\r\nmaster_port:6379\r\n",
        Certainty::Final,
    );
    let text = sentinel.doctor(&facts(2), "mymaster").unwrap().text;
    assert!(text.contains("127.0.0.1:27312 is itself a replica of 10.0.0.7:6379; no replica is known"), "{text}");
}

/// Two sentinels share an id when a configuration file is copied. Each then ignores the other's hellos.
#[test]
fn doctor_reports_duplicate_sentinel_id() {
    let mut sentinel = read(FILE).unwrap();
    sentinel.on_hello(&facts(5), format!("10.0.0.5,27314,{ID},1,mymaster,127.0.0.1,27312,1").as_bytes());
    let text = |now| sentinel.doctor(&facts(now), "mymaster").unwrap().text;
    assert!(text(6).contains("the sentinel at 10.0.0.5:27314 has the same id as this one"));
    assert!(!text(60_000).contains("same id"));
}

#[test]
fn info_is_repeated_as_soon_as_the_name_of_a_replica_is_resolved() {
    let mut sentinel = read("sentinel resolve-hostnames yes\nsentinel monitor mymaster 127.0.0.1 27312 1").unwrap();
    let key = *sentinel.masters.keys().next().unwrap();
    sentinel.masters.get_mut(&key).unwrap().server.info_sent_at = Some(Millis(0));
    sentinel.on_info(
        &facts(1),
        instance::InstanceId::Master(key),
        b"role:master\r\nslave0:ip=new.example,port=6379\r\n",
        Certainty::Final,
    );
    sentinel.set_address("new.example", "10.0.0.7".parse().unwrap());
    assert_eq!(sentinel.masters[&key].server.info_sent_at, None);
}

#[test]
fn provisional_address_yields_replicas_only_at_the_first_contact() {
    let mut sentinel = read("sentinel monitor mymaster 127.0.0.1 27312 1").unwrap();
    let key = *sentinel.masters.keys().next().unwrap();
    for (port, certainty, known, is_repeated) in
        [(1, Certainty::Provisional, 1, false), (2, Certainty::Provisional, 1, true), (2, Certainty::Final, 2, false)]
    {
        sentinel.masters.get_mut(&key).unwrap().server.info_sent_at = Some(Millis(0));
        let info = format!("run_id:{ID}\r\nrole:master\r\nslave0:ip=10.0.0.7,port={port}\r\n");
        sentinel.on_info(&facts(1), instance::InstanceId::Master(key), info.as_bytes(), certainty);
        let master = &sentinel.masters[&key];
        assert_eq!((master.replicas.len(), master.server.info_sent_at.is_none()), (known, is_repeated));
    }
}

/// Runs the timer during `times`. Returns the time of each election that started, and the number of file writes.
fn run_timer(sentinel: &mut Sentinel, times: std::ops::Range<i64>) -> (Vec<i64>, usize) {
    let (mut elections, mut writes) = (Vec::new(), 0);
    for now in times.step_by(100) {
        sentinel.tick(&facts(now));
        while let Some(action) = sentinel.take_action() {
            match action {
                Action::Emit(event) if event.name == "+try-failover" => elections.push(now),
                Action::Save { .. } => {
                    writes += 1;
                    sentinel.on_saved(true, 0);
                }
                _ => {}
            }
        }
    }
    (elections, writes)
}

fn with_unreachable_masters(count: usize) -> Sentinel {
    let lines = |n| format!("sentinel monitor m{n} 127.0.0.1 {n} 1\nsentinel down-after-milliseconds m{n} 1000\n");
    read(&(1..=count).map(lines).collect::<String>()).unwrap()
}

#[test]
fn elections_of_one_tick_share_one_write() {
    let (elections, writes) = run_timer(&mut with_unreachable_masters(100), 0..3_000);
    assert_eq!((elections.len(), writes), (100, 1));
}

#[test]
fn rank_delay_restarts_after_tilt() {
    // A sentinel that reaches no replica has rank 1.
    let start = run_timer(&mut with_unreachable_masters(1), 0..3_000).0[0];
    let mut sentinel = with_unreachable_masters(1);
    run_timer(&mut sentinel, 0..start);
    assert!(sentinel.master("m1").unwrap().odown_since.is_some());
    assert_eq!(run_timer(&mut sentinel, 10_000..41_000).0, [40_300]);
}
