//! Tests of behaviour that transcripts cannot show: hit and miss counts, lazy freeing, large databases, replicas and
//! AOF loading.

use std::collections::BTreeSet;

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};

use super::COMMANDS;
use crate::call::{Args, Call, Caller, DbId, EffectMask, Effects, Origin};
use crate::keyspace::{Expire, Keyspace, NewValue};
use crate::value::list::End;
use crate::value::{Limits, List, Typed};

struct Fixture {
    ks: Keyspace,
    now: Millis,
    caller: Caller,
}

impl Fixture {
    fn new() -> Fixture {
        let mut ks = Keyspace::new(16, 7);
        ks.access.tick(Millis(1000));
        Fixture { ks, now: Millis(1000), caller: Caller::default() }
    }

    fn advance(&mut self, ms: i64) {
        self.now = self.now.plus(ms);
        self.ks.access.tick(self.now);
    }

    /// Runs a command and returns its raw reply and its effects.
    fn run_args(&mut self, args: &[&[u8]]) -> (String, Effects) {
        let argv = Argv::from_args(args);
        let mut reply = ReplyBuf::new(Proto::Resp2);
        let mask = EffectMask { touched: true, ..EffectMask::default() };
        let mut fx = Effects { mask, ..Effects::default() };
        let mut call = Call {
            args: Args::of(&argv),
            caller: &self.caller,
            now: self.now,
            woken_by: None,
            reply: &mut reply,
            fx: &mut fx,
        };
        let word = |i: usize| args.get(i).map(|arg| String::from_utf8_lossy(arg).to_ascii_lowercase());
        let name = word(0).unwrap();
        let with_sub = word(1).map(|sub| format!("{name}|{sub}"));
        let lookup = |name: &str| COMMANDS.iter().find(|command| command.spec.name == name);
        let command = with_sub.and_then(|name| lookup(&name)).or_else(|| lookup(&name)).unwrap();
        (command.run)(&mut self.ks, &mut call).unwrap();
        (String::from_utf8(reply.bytes().to_vec()).unwrap(), fx)
    }

    fn run(&mut self, line: &str) -> (String, Effects) {
        self.run_args(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn reply(&mut self, line: &str) -> String {
        self.run(line).0
    }

    fn put(&mut self, key: &str, value: NewValue<'_>, expire: Expire) {
        self.ks.insert(DbId(0), key.as_bytes(), value, expire, self.ks.access.initial_bits(), self.now);
    }

    /// Stores a list that has one node per element.
    fn put_list(&mut self, key: &str, len: usize) {
        let mut list = List::new();
        let limits = Limits { list_max_listpack_size: 1, ..self.ks.settings.limits };
        (0..len).for_each(|i| list.push(End::Right, &[i as u8], &limits));
        self.put(key, NewValue::Object(Box::new(list.into_value())), Expire::Clear);
    }
}

fn elements(reply: &str) -> Vec<String> {
    reply.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with(['*', '$'])).map(String::from).collect()
}

#[test]
fn swapdb_records_effect_only_for_different_databases() {
    let mut fixture = Fixture::new();
    fixture.put("k", NewValue::Int(1), Expire::Clear);
    assert_eq!(fixture.run("SWAPDB 3 0").1.swapped, [(DbId(3), DbId(0))]);
    assert_eq!((fixture.ks.dbs()[0].len(), fixture.ks.dbs()[3].len()), (0, 1));
    let (_, fx) = fixture.run("SWAPDB 3 3");
    assert!(fx.swapped.is_empty() && fx.dirty == 1);
}

#[test]
fn exists_unlink_and_del_handle_long_key_lists() {
    let mut fixture = Fixture::new();
    for i in 0..10_000 {
        fixture.put(&format!("key:{i}"), NewValue::Int(i), Expire::Clear);
    }
    let keys: Vec<String> = (9_950..10_050).map(|i| format!("key:{i}")).collect();
    let request = |name: &'static str| {
        std::iter::once(name.as_bytes()).chain(keys.iter().map(|k| k.as_bytes())).collect::<Vec<&[u8]>>()
    };
    let (reply, fx) = fixture.run_args(&request("EXISTS"));
    assert_eq!((reply.as_str(), fx.counts.hits, fx.counts.misses), (":50\r\n", 50, 50));
    let (reply, fx) = fixture.run_args(&request("UNLINK"));
    assert_eq!((reply.as_str(), fx.dirty, fx.touched.len()), (":50\r\n", 50, 50));
    assert_eq!(fixture.run_args(&request("DEL")).0, ":0\r\n");
    assert_eq!(fixture.reply("DBSIZE"), ":9950\r\n");
}

#[test]
fn scan_returns_every_key_present_for_whole_iteration() {
    let mut fixture = Fixture::new();
    for i in 0..3_000 {
        fixture.put(&format!("key:{i}"), NewValue::Int(i), Expire::Clear);
    }
    fixture.put_list("list", 3);
    let (mut seen, mut cursor, mut calls) = (BTreeSet::new(), "0".to_string(), 0);
    loop {
        let (reply, fx) = fixture.run(&format!("SCAN {cursor} COUNT 25 TYPE string MATCH *[02468]"));
        let mut found = elements(&reply);
        cursor = found.remove(0);
        assert!(fx.counts.hits >= found.len() as u64 && fx.counts.misses == 0);
        seen.extend(found);
        // Keys that are added and deleted during the scan must not cause other keys to be missed.
        for i in 0..20 {
            let odd = (calls * 20 + i) * 2 + 1;
            fixture.reply(&format!("DEL key:{odd}"));
            fixture.put(&format!("more:{calls}:{i}1"), NewValue::Bytes(b"x"), Expire::Clear);
        }
        calls += 1;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, (0..3_000).step_by(2).map(|i| format!("key:{i}")).collect());
    assert!(calls > 20, "{calls}");
}

#[test]
fn lazyfree_applies_to_large_values_only() {
    let mut fixture = Fixture::new();
    // Use one node per element, so that each element adds to the cost of freeing the list.
    fixture.ks.settings.limits.list_max_listpack_size = 1;
    fixture.put_list("a", 1_000);
    assert!(fixture.run("DEL a").1.garbage.is_empty(), "lazyfree is off and the value is cheap to free");
    fixture.put_list("a", 20_000);
    assert_eq!(
        fixture.run("DEL a").1.garbage[0].objects,
        1,
        "a very large value is freed in the background even with lazyfree off"
    );
    (fixture.ks.settings.lazy_user_del, fixture.ks.settings.lazy_server_del) = (true, true);
    let freed = |fixture: &mut Fixture, line: &str| fixture.run(line).1.garbage.len();
    for (len, lazy_frees) in [(10, 0), (1_000, 1)] {
        fixture.put_list("a", len);
        fixture.put_list("b", 1);
        assert_eq!(freed(&mut fixture, "RENAME b a"), lazy_frees);
        fixture.put_list("b", len);
        assert_eq!(freed(&mut fixture, "COPY a b REPLACE"), lazy_frees);
        fixture.put_list("b", len);
        assert_eq!(freed(&mut fixture, "RENAME b c"), 0, "a value that moves is not freed");
        assert_eq!(freed(&mut fixture, "DEL a c"), lazy_frees);
    }
    fixture.put("text", NewValue::Owned(vec![b'x'; 1 << 20]), Expire::Clear);
    assert_eq!(freed(&mut fixture, "MOVE text 1"), 0);
    fixture.caller.db = DbId(1);
    assert_eq!(freed(&mut fixture, "UNLINK text"), 1);
}

#[test]
fn metadata_lookups_count_hits_and_misses_without_touching_key() {
    let mut fixture = Fixture::new();
    fixture.put("k", NewValue::Int(1), Expire::Clear);
    fixture.advance(50_000);
    for command in ["EXISTS k", "TYPE k", "TTL k", "OBJECT ENCODING k", "OBJECT REFCOUNT k"] {
        assert_eq!(fixture.run(command).1.counts.hits, 1, "{command}");
        assert_eq!(fixture.run(&command.replace('k', "missing")).1.counts.misses, 1, "{command}");
    }
    assert_eq!(fixture.reply("OBJECT IDLETIME k"), ":50\r\n");
    // TOUCH updates the access time even with CLIENT NO-TOUCH.
    fixture.caller.no_touch = true;
    fixture.reply("TOUCH k");
    assert!(fixture.caller.no_touch);
    assert_eq!(fixture.reply("OBJECT IDLETIME k"), ":0\r\n");
}

#[test]
fn expired_keys_are_not_deleted_on_replica_or_during_aof_load() {
    for origin in [Origin::Client, Origin::Master, Origin::Aof] {
        let mut fixture = Fixture::new();
        fixture.caller.origin = origin;
        fixture.ks.settings.hide_expired = origin != Origin::Aof;
        fixture.put("k", NewValue::Int(1), Expire::Clear);
        assert_eq!(fixture.reply("PEXPIREAT k 500"), ":1\r\n");
        assert_eq!(fixture.reply("DBSIZE"), ":1\r\n", "{origin:?}");
        // If all keys have expired, RANDOMKEY returns one of them instead of looping forever.
        assert_eq!(fixture.reply("RANDOMKEY"), "$1\r\nk\r\n");
        let visible = origin != Origin::Client;
        assert_eq!(fixture.reply("EXISTS k"), if visible { ":1\r\n" } else { ":0\r\n" }, "{origin:?}");
        assert_eq!(fixture.reply("KEYS k*"), "*0\r\n");
    }
}

#[test]
fn randomkey_reaches_every_key() {
    let mut fixture = Fixture::new();
    (0..20).for_each(|i| fixture.put(&format!("k{i}"), NewValue::Int(i), Expire::Clear));
    (0..20).for_each(|i| fixture.put(&format!("expired{i}"), NewValue::Int(i), Expire::At(Millis(1001))));
    fixture.advance(10);
    let drawn: BTreeSet<String> = (0..1_000).flat_map(|_| elements(&fixture.reply("RANDOMKEY"))).collect();
    assert_eq!(drawn.len(), 20, "{drawn:?}");
    assert_eq!(fixture.ks.dbs()[0].len(), 20, "RANDOMKEY deletes the expired keys that it samples");
}
