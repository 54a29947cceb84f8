//! Tests that a replica with a different clock and hash seed reaches the same data by replaying the propagated
//! commands.
//!
//! The test runs random requests for every write command on a few keys and elements, with short TTLs. After each
//! request, it replays the propagated commands on a second keyspace and compares the two. Any dependence on time or
//! hash table order must therefore be explicit in the propagated commands. The transcripts cover command semantics.
//! `REPLAY_STEPS` sets the length of the run and `REDSTART_SEED` its seed.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_base::rng::Rng;
use redstart_store::call::effects::{Replicate, Targets};
use redstart_store::call::{Args, Call, Caller, DbId, EffectMask, Effects, Origin};
use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{DataCommand, WRITE};
use redstart_store::keyspace::Keyspace;

use crate::newer::is_newer_than;
use crate::reply;
use crate::seeds::{env_number, first_seed};

/// Request templates. A single capital letter is a placeholder: S string key, L list, T set, H hash, Z sorted set, X
/// stream, Y array, K any key, F field, E element, N number, M TTL in milliseconds, A absolute time close to now, I
/// stream entry ID, C consumer.
const REQUESTS: &[&str] = &[
    "append S E",
    "ardel Y N N",
    "ardelrange Y N N",
    "arinsert Y E E",
    "armset Y N E N E",
    "arring Y N E E",
    "arseek Y N",
    "arset Y N E E",
    "bitfield S SET u8 N N INCRBY u4 N N",
    "bitop XOR S S S",
    "bitop ONE S S S",
    "bitop DIFF S S S",
    "blmove L L LEFT RIGHT 0",
    "blmovem L L RIGHT LEFT 0 EXACTLY N BULK",
    "blmpop 0 2 L L LEFT COUNT N",
    "blpop L L 0",
    "brpop L 0",
    "brpoplpush L L 0",
    "bzmpop 0 2 Z Z MIN COUNT N",
    "bzpopmax Z 0",
    "bzpopmin Z 0",
    "copy K K REPLACE",
    "copy H H",
    "copy T T",
    "decr S",
    "decrby S N",
    "del K",
    "delex S IFNE E",
    "delex K",
    "delifeq S E",
    "expire K N",
    "expireat K 1",
    "geoadd Z N N E",
    "georadius Z N N 500 km STORE Z",
    "georadius Z N N 500 km COUNT 2 ANY STOREDIST Z",
    "georadiusbymember Z E 500 km STORE Z",
    "geosearchstore Z Z FROMLONLAT N N BYRADIUS 500 km COUNT 2 ANY",
    "getdel S",
    "getex S PX M",
    "getset S E",
    "hdel H F F",
    "hexpire H N FIELDS 1 F",
    "hexpireat H 2 FIELDS 1 F",
    "hgetdel H FIELDS 2 F F",
    "hgetex H PX M FIELDS 2 F F",
    "hgetex H PERSIST FIELDS 1 F",
    "hincrby H F N",
    "hincrbyfloat H F N",
    "hmset H F E F E",
    "hpersist H FIELDS 1 F",
    "hpexpire H M FIELDS 1 F",
    "hpexpire H M NX FIELDS 2 F F",
    "hpexpire H M GT FIELDS 1 F",
    "hpexpireat H A FIELDS 2 F F",
    "hset H F E",
    "hset H F N F N",
    "hsetex H PX M FIELDS 1 F E",
    "hsetex H FNX KEEPTTL FIELDS 2 F E F E",
    "hsetex H XX KEEPTTL FIELDS 1 F E",
    "hsetex H NX FIELDS 1 F E",
    "hsetnx H F E",
    "incr S",
    "incrby S N",
    "incrbyfloat S N",
    "increx S BYINT N UBOUND 9 SATURATE PX M",
    "increx S BYFLOAT N PXAT A ENX",
    "increx S PERSIST",
    "linsert L BEFORE E E",
    "lmove L L LEFT RIGHT",
    "lmovem L L LEFT LEFT COUNT N OBO",
    "lmovem L L LEFT LEFT COUNT N BULK",
    "lmovem L L LEFT RIGHT COUNT N OBO",
    "lmovem L L RIGHT RIGHT COUNT N OBO",
    "lmovem L L RIGHT RIGHT EXACTLY N BULK",
    "lmpop 2 L L RIGHT COUNT N",
    "lpop L N",
    "lpush L E E E",
    "lpushx L E",
    "lrem L N E",
    "lset L 0 E",
    "ltrim L 0 N",
    "move K 1",
    "mset S E S E",
    "msetex 1 S E PX M",
    "msetnx S E S E",
    "persist K",
    "pexpire K M",
    "pexpire K M GT",
    "pexpireat K A",
    "pfadd S E E",
    "pfmerge S S S",
    "psetex S M E",
    "rename K K",
    "rename H H",
    "renamenx K K",
    "rpop L",
    "rpoplpush L L",
    "rpush L E E",
    "rpushx L E",
    "sadd T E E E E",
    "sdiffstore T T T",
    "set S E PX M",
    "set S E XX KEEPTTL",
    "set S E IFNE E",
    "setbit S N 1",
    "setex S N E",
    "setnx S E",
    "setrange S N E",
    "sinterstore T T T",
    "smove T T E",
    "sort T BY h*->F STORE L",
    "sort T BY h*->F ALPHA STORE L",
    "sort T BY h*->F ALPHA DESC LIMIT 0 N GET # GET h*->F STORE L",
    "sort L BY s* ALPHA GET # STORE L",
    "sort T BY nosort GET s* STORE L",
    "sort Z BY nosort DESC STORE L",
    "spop T",
    "spop T N",
    "srem T E E",
    "sunionstore T T T",
    "swapdb 0 1",
    "unlink K",
    "xack X g I I",
    "xackdel X g IDS 1 I",
    "xadd X * F E",
    "xadd X MAXLEN 4 * F E",
    "xadd X MAXLEN 4 DELREF * F E",
    "xadd X KEEPREF * F E",
    "xadd X ACKED MINID ~ I * F E",
    "xautoclaim X g C 0 0 COUNT 2",
    "xautoclaim X g C M 0 JUSTID",
    "xclaim X g C 0 I I",
    "xclaim X g C M I FORCE JUSTID",
    "xdel X I",
    "xdelex X IDS 1 I",
    "xgroup|create X g 0 MKSTREAM",
    "xgroup|create X g $ ENTRIESREAD N",
    "xgroup|createconsumer X g C",
    "xgroup|delconsumer X g C",
    "xgroup|destroy X g",
    "xgroup|setid X g 0",
    "xnack X g FAIL IDS 2 I I",
    "xnack X g FATAL IDS 1 I FORCE",
    "xreadgroup GROUP g C COUNT 2 STREAMS X >",
    "xreadgroup GROUP g C MAXSIZE 60 CLAIM 0 STREAMS X X > >",
    "xreadgroup GROUP g C NOACK STREAMS X >",
    "xreadgroup GROUP g C CLAIM M COUNT 2 STREAMS X >",
    "xreadgroup GROUP g C CLAIM 0 NOACK STREAMS X >",
    "xreadgroup GROUP g C STREAMS X 0",
    "xsetid X 99999999",
    "xtrim X MAXLEN 2",
    "xtrim X MINID ~ I",
    "xtrim X MINID ~ I ACKED",
    "xtrim X MAXLEN N DELREF",
    "zadd Z N E N E",
    "zadd Z GT CH N E",
    "zdiffstore Z 2 Z T",
    "zincrby Z N E",
    "zinterstore Z 2 Z T",
    "zmpop 2 Z Z MAX COUNT N",
    "zpopmax Z",
    "zpopmin Z N",
    "zrangestore Z Z 0 N",
    "zrem Z E E",
    "zremrangebylex Z - (2",
    "zremrangebyrank Z 0 0",
    "zremrangebyscore Z 1 2",
    "zunionstore Z 2 Z T WEIGHTS N N",
];

/// Commands newer than Redis 7.0 that may still be propagated, because 7.0 has no hash field expiry and no arrays.
const WITHOUT_OLDER_FORM: &[&str] =
    &["hpersist", "hpexpireat", "hsetex", "ardel", "ardelrange", "arinsert", "armset", "arring", "arseek", "arset"];
/// Options newer than Redis 7.0, which must never be propagated.
const NEWER_OPTIONS: &[&[u8]] = &[b"KEEPREF", b"DELREF", b"ACKED", b"ONE", b"DIFF", b"FNX", b"IFNE"];

/// Write commands that have no template in `REQUESTS`.
const EXCLUDED_COMMANDS: &[&str] = &[
    // These commands need a DUMP payload as an argument.
    "restore",
    "restore-asking",
    // Changes only the encoding of a value, not its content.
    "pfdebug",
    // Redis 7.0 has no equivalent. The server tests replicate these commands.
    "xcfgset",
    "xidmprecord",
];

const NAMES: [(char, &[&str]); 7] = [
    ('S', &["s1", "s2", "s3", "s4"]),
    ('L', &["l1", "l2"]),
    ('T', &["t1", "t2", "t3"]),
    ('H', &["h1", "h2", "h3", "h4"]),
    ('Z', &["z1", "z2"]),
    ('X', &["x1", "x2"]),
    ('Y', &["y1"]),
];
const ELEMENTS: &[&str] = &["1", "2", "3", "4", "a", "b", "10", "0.5"];

fn keys() -> impl Iterator<Item = &'static str> {
    NAMES.iter().flat_map(|(_, names)| names.iter().copied())
}

struct Instance {
    ks: Keyspace,
    origin: Origin,
    commands: BTreeMap<&'static str, &'static DataCommand>,
}

impl Instance {
    fn new(seed: u64, origin: Origin) -> Instance {
        let mut ks = Keyspace::new(2, seed);
        ks.settings.hide_expired = origin == Origin::Master;
        // Compact encodings have a deterministic order. Lower the limits so that hash table order is exercised too.
        ks.settings.limits.hash_max_listpack_entries = 2;
        ks.settings.limits.set_max_intset_entries = 2;
        let entries = FAMILIES.iter().copied().flatten();
        Instance { ks, origin, commands: entries.map(|command| (command.spec.name, command)).collect() }
    }

    /// Runs a request and returns its reply lines, or `None` if it failed.
    fn run(&mut self, db: DbId, now: Millis, argv: &Argv, fx: &mut Effects) -> Option<Vec<String>> {
        let mut reply = ReplyBuf::new(Proto::Resp2);
        let (args, caller) = (Args::of(argv), Caller { db, origin: self.origin, ..Caller::default() });
        let mut call = Call { args, caller: &caller, now, woken_by: None, reply: &mut reply, fx };
        let name = String::from_utf8_lossy(args.get(0)).to_ascii_lowercase();
        let container = matches!(&*name, "xgroup" | "xinfo");
        let name = if container {
            format!("{name}|{}", String::from_utf8_lossy(args.get(1))).to_ascii_lowercase()
        } else {
            name
        };
        let command = self.commands.get(&*name).unwrap_or_else(|| panic!("{name} is not a data command"));
        (command.run)(&mut self.ks, &mut call).ok()?;
        Some(if fx.block.take().is_some() { Vec::new() } else { reply::lines(reply.bytes()) })
    }

    /// Runs a request in database 0, and leaves in `fx.ops` what a server would propagate.
    fn run_and_propagate(&mut self, now: Millis, words: &[String], fx: &mut Effects) {
        let argv = Argv::from_args(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
        if self.run(DbId(0), now, &argv, fx).is_some() && fx.dirty > 0 && fx.replicate == Replicate::Verbatim {
            fx.ops.push(DbId(0), Targets::ALL, Args::of(&argv).iter());
        }
    }

    /// Returns a key's content as lines that do not depend on hash table order. Includes logically expired data.
    fn describe(&mut self, db: DbId, now: Millis, key: &str) -> Vec<String> {
        let origin = std::mem::replace(&mut self.origin, Origin::Master);
        let mut query = |words: &[&str]| {
            let request: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            self.run(db, now, &Argv::from_args(&request), &mut Effects::default()).unwrap_or_default()
        };
        let sorted = |mut lines: Vec<String>| {
            lines.sort();
            lines
        };
        let mut all = query(&["type", key]);
        all.extend(query(&["pexpiretime", key]));
        match all[0].trim_start_matches(['<', ' ', '+']) {
            "string" => all.extend(query(&["get", key])),
            "list" => all.extend(query(&["lrange", key, "0", "-1"])),
            "set" => all.extend(sorted(query(&["smembers", key]))),
            "zset" => all.extend(query(&["zrange", key, "0", "-1", "withscores"])),
            "array" => all.extend([query(&["arscan", key, "0", "1000000"]), query(&["arnext", key])].concat()),
            "hash" => {
                for field in ELEMENTS {
                    all.extend(query(&["hget", key, field]));
                    all.extend(query(&["hpexpiretime", key, "FIELDS", "1", field]));
                }
            }
            "stream" => {
                all.extend(query(&["xrange", key, "-", "+"]));
                all.extend(query(&["xpending", key, "g"]));
                all.extend(query(&["xinfo", "groups", key]));
                // Skip the integer replies, which include idle and delivery times that are not replicated exactly.
                let of_consumers =
                    [query(&["xpending", key, "g", "-", "+", "100"]), query(&["xinfo", "consumers", key, "g"])];
                all.extend(of_consumers.into_iter().flatten().filter(|line| !line.starts_with("< :")));
            }
            _ => {}
        }
        self.origin = origin;
        all
    }
}

/// Builds a request from a template in `REQUESTS`.
fn fill(line: &str, now: Millis, rng: &mut Rng) -> Vec<String> {
    let mut pick = |from: &[&str]| from[rng.index(from.len())].to_owned();
    let all: Vec<&str> = keys().collect();
    let mut words = Vec::new();
    for word in line.replacen('|', " ", 1).split(' ') {
        let names = NAMES.iter().find(|(letter, _)| word.len() == 1 && word.starts_with(*letter));
        words.push(match (names, word) {
            (Some((_, names)), _) => pick(names),
            (_, "K") => pick(&all),
            (_, "F" | "E") => pick(ELEMENTS),
            (_, "C") => pick(&["alice", "bob"]),
            (_, "N") => pick(&["0", "1", "2", "3", "7"]),
            (_, "M") => pick(&["0", "1", "5", "20", "60"]),
            (_, "A") => (now.0 + pick(&["-5", "1", "10", "40"]).parse::<i64>().unwrap()).to_string(),
            (_, "I") => format!("{}-0", now.0 - pick(&["0", "1", "3", "9", "20"]).parse::<i64>().unwrap()),
            _ => word.replace("->F", &format!("->{}", pick(ELEMENTS))),
        });
    }
    words
}

fn propagating_effects() -> Effects {
    Effects { mask: EffectMask { ops: true, ..EffectMask::default() }, ..Effects::default() }
}

#[test]
#[ignore = "slow"]
fn replaying_propagated_commands_gives_same_data() {
    let (steps, seed) = (env_number("REPLAY_STEPS", 25_000), first_seed(1));
    let mut rng = Rng::new(seed);
    let (mut master, mut replica) = (Instance::new(1, Origin::Client), Instance::new(2, Origin::Master));
    let mut now = Millis(1_000_000);
    let mut log: Vec<String> = Vec::new();
    for step in 0..steps {
        now = now.plus(rng.below(4) as i64);
        let (mut fx, began) = (propagating_effects(), log.len());
        if rng.below(20) == 0 {
            while master.ks.expire_slice(now, 100, &mut fx) {}
            log.push(format!("{}: expiry", now.0));
        } else {
            let words = fill(REQUESTS[rng.index(REQUESTS.len())], now, &mut rng);
            log.push(format!("{}: {}", now.0, words.join(" ")));
            master.run_and_propagate(now, &words, &mut fx);
        }
        let later = now.plus(7_000);
        for op in fx.ops.iter() {
            log.push(format!(
                "    {}",
                op.args().iter().map(|arg| arg.escape_ascii().to_string() + " ").collect::<String>()
            ));
            assert!(is_known_to_7_0(&op.args()), "{}", log[began..].join("\n"));
            replica.run(op.db, later, &Argv::from_args(&op.args()), &mut Effects::default());
        }
        // Only the keys named in this step can have changed, unless SWAPDB ran.
        let step_log = log[began..].join(" ");
        let affected = keys().filter(|key| step_log.contains("swapdb") || step_log.contains(key));
        for (db, key) in affected.flat_map(|key| [(DbId(0), key), (DbId(1), key)]) {
            let (ours, theirs) = (master.describe(db, now, key), replica.describe(db, now, key));
            let end = &log[log.len().saturating_sub(25)..];
            assert_eq!(ours, theirs, "seed {seed}, step {step}, {key} of {db:?} after\n{}", end.join("\n"));
        }
    }
}

/// Random requests rarely create a pending stream entry with one of the IDs that the templates use.
fn master_with_pending_entries(now: Millis) -> Instance {
    let mut master = Instance::new(1, Origin::Client);
    let additions = [9, 3, 1].map(|age| format!("xadd x1 {}-0 f v", now.0 - age));
    let reads = ["xgroup create x1 g 0", "xreadgroup GROUP g alice STREAMS x1 >"];
    for line in additions.iter().map(String::as_str).chain(reads) {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        master.run_and_propagate(now, &words, &mut Effects::default());
    }
    master
}

#[test]
fn every_write_command_propagates_commands_that_redis_7_0_knows() {
    let name_of = |template: &'static str| template.split(' ').next().unwrap();
    let mut silent: BTreeSet<&str> = REQUESTS.iter().copied().map(name_of).collect();
    let (mut rng, now) = (Rng::new(1), Millis(1_000_000));
    let mut master = master_with_pending_entries(now);
    for step in 1..12_000 {
        if step % 400 == 0 {
            // RENAME and COPY leave more and more keys with a type that the templates do not expect.
            master = master_with_pending_entries(now);
        }
        let template = REQUESTS[rng.index(REQUESTS.len())];
        let (words, mut fx) = (fill(template, now, &mut rng), propagating_effects());
        master.run_and_propagate(now, &words, &mut fx);
        for op in fx.ops.iter() {
            assert!(
                is_known_to_7_0(&op.args()),
                "'{}' propagates '{}', which Redis 7.0 does not know. Pass an equivalent to `Call::replicate_as`.",
                words.join(" "),
                op.args().join(&b' ').escape_ascii()
            );
            if fx.dirty > 0 {
                silent.remove(name_of(template));
            }
        }
    }
    assert!(silent.is_empty(), "{silent:?} never propagate a change. Call `Call::modified`, or correct the template.");
}

/// Returns true if the command may be propagated to a Redis 7.0 replica or to an AOF that 7.0 loads after a downgrade.
fn is_known_to_7_0(args: &[&[u8]]) -> bool {
    let name = String::from_utf8_lossy(args[0]).to_ascii_lowercase();
    let mut commands = FAMILIES.iter().copied().flatten();
    let newer = commands.any(|command| command.spec.name == name && is_newer_than(&command.spec, [7, 0]));
    (!newer || WITHOUT_OLDER_FORM.contains(&&*name)) && !args.iter().any(|arg| NEWER_OPTIONS.contains(arg))
}

/// Returns one bit of the result of BITOP, given that bit of each source.
fn bitop_model(operation: &str, bits: &[bool]) -> bool {
    let (count, in_others) = (bits.iter().filter(|bit| **bit).count(), bits[1..].contains(&true));
    match operation {
        "AND" => count == bits.len(),
        "OR" => count > 0,
        "XOR" => count % 2 == 1,
        "NOT" => !bits[0],
        "DIFF" => bits[0] && !in_others,
        "DIFF1" => !bits[0] && in_others,
        "ANDOR" => bits[0] && in_others,
        _ => count == 1,
    }
}

#[test]
fn bitop_matches_a_model_and_propagates_large_results_compactly() {
    let (mut rng, now) = (Rng::new(1), Millis(1_000_000));
    let keys = ["s1", "s2", "s3", "s4", "s5"];
    for operation in ["AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"].repeat(20) {
        let mut servers = [Instance::new(1, Origin::Client), Instance::new(2, Origin::Master)];
        let run = |server: &mut Instance, args: &[&[u8]]| {
            server.run(DbId(0), now, &Argv::from_args(args), &mut Effects::default()).unwrap()
        };
        let values = keys.map(|_| {
            let mut value = vec![0; [0, 0, 5, 5, 300, 300, 301, 301, 1000, 1000, 32_768, 33_000][rng.index(12)]];
            rng.fill(&mut value);
            value
        });
        for (key, value) in keys.iter().zip(&values).filter(|(_, value)| !value.is_empty()) {
            servers.iter_mut().for_each(|server| _ = run(server, &[b"SET", key.as_bytes(), value]));
        }
        let count = match operation {
            "NOT" => 1,
            "DIFF" | "DIFF1" | "ANDOR" => 2 + rng.index(3),
            _ => 1 + rng.index(4),
        };
        let (target, sources): (_, Vec<_>) = (rng.index(5), (0..count).map(|_| rng.index(5)).collect());
        let words = ["BITOP", operation, keys[target]].into_iter().chain(sources.iter().map(|i| keys[*i]));
        let (words, mut fx): (Vec<_>, _) = (words.map(str::to_owned).collect(), propagating_effects());
        servers[0].run_and_propagate(now, &words, &mut fx);
        for op in fx.ops.iter() {
            assert!(is_known_to_7_0(&op.args()), "{words:?}");
            let may_be_large = sources.contains(&target) || (operation, count) == ("ONE", 4);
            assert!(may_be_large || op.bytes.len() < 300, "{words:?}");
            run(&mut servers[1], &op.args());
        }
        let byte = |at: usize| {
            let bytes: Vec<u8> = sources.iter().map(|i| values[*i].get(at).copied().unwrap_or(0)).collect();
            let bit =
                |bit: u8| bitop_model(operation, &[0, 1, 2, 3].map(|i| i < count && bytes[i] >> bit & 1 == 1)[..count]);
            (0..8).fold(0, |byte, n| byte | u8::from(bit(n)) << n)
        };
        let expected: Vec<u8> = (0..sources.iter().map(|i| values[*i].len()).max().unwrap()).map(byte).collect();
        for server in &mut servers {
            if !expected.is_empty() {
                run(server, &[b"SET", b"expected", &expected]);
            }
            let actual = run(server, &[b"GET", keys[target].as_bytes()]);
            assert!(actual == run(server, &[b"GET", b"expected"]), "{words:?}");
        }
    }
}

#[test]
fn every_write_command_has_a_replay_template() {
    let tried: BTreeSet<&str> = REQUESTS.iter().filter_map(|line| line.split(' ').next()).collect();
    for command in FAMILIES.iter().copied().flatten().filter(|command| command.spec.flags.has(WRITE)) {
        let name = command.spec.name;
        assert!(
            tried.contains(name) != EXCLUDED_COMMANDS.contains(&name),
            "{name} must be in exactly one of REQUESTS and EXCLUDED_COMMANDS in tests/commands/replay.rs"
        );
    }
}
