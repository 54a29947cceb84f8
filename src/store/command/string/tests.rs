//! Tests of string command behaviour that the request-and-reply transcript tests cannot show: commands from the master
//! or the AOF, commands whose notifications and propagation have no receiver, and LRU/LFU data.

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto};

use super::*;
use crate::call::effects::{Op, Replicate};
use crate::call::{Args, Caller, DbId, EffectMask, Effects, Origin};
use crate::keyspace::Keyspace;

struct Fixture {
    ks: Keyspace,
    now: Millis,
    origin: Origin,
    wants: EffectMask,
    fx: Effects,
}

impl Fixture {
    fn new(origin: Origin) -> Fixture {
        let wants =
            EffectMask { ops: true, touched: true, events: Class::all() - Class::REPLACEMENT, ..EffectMask::default() };
        Fixture { ks: Keyspace::new(1, 7), now: Millis(1000), origin, wants, fx: Effects::default() }
    }

    /// Runs a command and returns its reply. Its side effects, such as the commands to propagate, are left in
    /// `self.fx`.
    fn run(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from_args(&words);
        let name = line.split(' ').next().unwrap().to_ascii_lowercase();
        let command = COMMANDS.iter().find(|command| command.spec.name == name).unwrap();
        self.fx = Effects { mask: self.wants, ..Effects::default() };
        let mut reply = ReplyBuf::new(Proto::Resp2);
        let caller = Caller { origin: self.origin, ..Caller::default() };
        let args = Args::of(&argv);
        let mut call =
            Call { args, caller: &caller, now: self.now, woken_by: None, reply: &mut reply, fx: &mut self.fx };
        if let Err(error) = (command.run)(&mut self.ks, &mut call) {
            reply.error(&error.message());
        }
        String::from_utf8_lossy(reply.bytes()).replace("\r\n", " ").trim_end().to_string()
    }

    fn ops(&self) -> Vec<String> {
        let format_op = |op: Op<'_>| {
            let words: Vec<_> = op.args().into_iter().map(String::from_utf8_lossy).collect();
            words.join(" ")
        };
        self.fx.ops.iter().map(format_op).collect()
    }
}

#[test]
fn replayed_commands_see_expired_keys() {
    for origin in [Origin::Aof, Origin::Master] {
        let mut fixture = Fixture::new(origin);
        fixture.run("SET k 1 PXAT 1500");
        fixture.now = Millis(2000);
        assert_eq!(fixture.run("INCR k"), ":2", "{origin:?}");
        assert_eq!(fixture.run("SET k 3 NX"), "$-1");
        assert_eq!(fixture.run("SET k 3 KEEPTTL"), "+OK");
        assert!(fixture.fx.ops.is_empty() && fixture.fx.events.len() == 1);
        fixture.origin = Origin::Client;
        assert_eq!(fixture.run("GET k"), "$-1");
        assert_eq!(fixture.ops(), ["DEL k"]);
    }
}

#[test]
fn replica_hides_expired_keys_until_they_are_written() {
    let mut fixture = Fixture::new(Origin::Client);
    fixture.run("SET k 1 PXAT 1500");
    fixture.run("SET m 1 PXAT 1500");
    fixture.ks.settings.hide_expired = true;
    fixture.now = Millis(2000);
    assert_eq!(fixture.run("GET k"), "$-1");
    assert!(fixture.fx.ops.is_empty());
    // A writable replica deletes the expired key first and propagates the DEL to its own replicas and AOF.
    assert_eq!(
        (fixture.run("SET k 2"), fixture.ops(), fixture.fx.counts.expired),
        ("+OK".into(), vec!["DEL k".into()], 1)
    );
    assert_eq!((fixture.run("SET m 2 KEEPTTL"), fixture.run("GET m")), ("+OK".into(), "$1 2".into()));
    assert_eq!(fixture.run("GETEX k PXAT 1"), "$1 2");
    assert_eq!(fixture.ops(), ["PEXPIREAT k 1"]);
}

#[test]
fn string_length_limit_applies_only_to_clients() {
    for (origin, reply) in [(Origin::Client, "-ERR string exceeds"), (Origin::Aof, ":11"), (Origin::Master, ":11")] {
        let mut fixture = Fixture::new(origin);
        fixture.ks.settings.max_string = 10;
        fixture.run("SET k 0123456789");
        assert!(fixture.run("APPEND k x").starts_with(reply), "{origin:?}");
        assert!(fixture.run("SETRANGE n 10 x").starts_with(reply), "{origin:?}");
    }
}

#[test]
fn effects_without_consumers_are_not_recorded() {
    let mut fixture = Fixture::new(Origin::Client);
    fixture.wants = EffectMask::default();
    for line in ["SET k 1", "SET k 1 GET EX 5", "INCRBYFLOAT k 1", "GETEX k PERSIST", "MSET k a l b", "GETDEL k"] {
        fixture.run(line);
        assert!(fixture.fx.is_quiet() && fixture.fx.dirty > 0, "{line}");
    }
    assert_eq!(fixture.fx.replicate, Replicate::Rewritten);
}

#[test]
fn only_read_lookups_count_hits_and_misses() {
    let mut fixture = Fixture::new(Origin::Client);
    for (line, hits, misses) in [
        ("SET k v", 0, 0),
        ("SET k v GET", 1, 0),
        ("SET k v XX", 0, 0),
        ("SET m v XX GET", 0, 1),
        ("MGET k k m", 2, 1),
        ("GETEX k", 1, 0),
        ("APPEND k w", 0, 0),
        ("STRLEN m", 0, 1),
        ("GETRANGE k x 1", 0, 0),
        ("INCR n", 0, 0),
        ("LCS k k", 2, 0),
        ("MSETNX k 1", 0, 0),
    ] {
        fixture.run(line);
        assert_eq!((fixture.fx.counts.hits, fixture.fx.counts.misses), (hits, misses), "{line}");
    }
}

#[test]
fn set_keeps_lfu_counter_of_overwritten_key() {
    let mut fixture = Fixture::new(Origin::Client);
    fixture.ks.access.lfu = true;
    let bits = |fixture: &Fixture| {
        let entries = &fixture.ks.db(DbId(0)).entries;
        entries.get(entries.hash(b"k"), b"k").unwrap().access()
    };
    fixture.run("SET k v");
    let fresh = bits(&fixture);
    for _ in 0..200 {
        fixture.run("GET k");
    }
    let used = bits(&fixture);
    assert!(used > fresh);
    fixture.run("SET k w");
    assert!(bits(&fixture) >= used);
    fixture.ks.settings.freeze_access = true;
    let frozen = bits(&fixture);
    for _ in 0..200 {
        fixture.run("SET k x");
    }
    assert_eq!(bits(&fixture), frozen);
}

#[test]
fn append_and_setrange_edit_values_of_every_size() {
    for len in [0, 1, 44, 45, 255, 256, 4096, 4097, 300_000] {
        let mut fixture = Fixture::new(Origin::Client);
        let text = "x".repeat(len);
        fixture.run(&format!("SET k {text} EX 100"));
        assert_eq!(fixture.run("APPEND k yz"), format!(":{}", len + 2));
        assert_eq!(fixture.run("SETRANGE k 1 ab"), format!(":{}", (len + 2).max(3)));
        let mut expected = format!("{text}yz");
        expected.replace_range(1..(len + 2).min(3), "ab");
        assert_eq!(fixture.run("GET k"), format!("${} {expected}", expected.len()));
        assert_eq!(fixture.ks.db(DbId(0)).volatile(), 1);
    }
}
