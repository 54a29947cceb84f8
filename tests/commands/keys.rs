//! Tests that key extraction finds the keys that a command actually accesses.
//!
//! The requests are random and use option names as key names. Every key that a command misses or modifies must be among
//! the keys extracted for ACL checks, COMMAND GETKEYS and client-side caching. Every modified key must also be flagged
//! as written.

use std::collections::BTreeSet;

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_base::rng::Rng;
use redstart_store::call::{Args, Call, Caller, Class, EffectMask, Effects};
use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{KeyFlags, extract_keys};
use redstart_store::keyspace::Keyspace;

/// Request templates. `K` stands for a key. Options in brackets may appear any number of times in any order.
const REQUESTS: &[&str] = &[
    "bitop or K K K",
    "copy K K [REPLACE]",
    "georadius K 1 1 9 km [STORE K|STOREDIST K|COUNT 1|ANY|ASC|DESC]",
    "georadiusbymember K 1 9 km [STORE K|STOREDIST K|COUNT 1|ANY|ASC|DESC]",
    "geosearchstore K K FROMLONLAT 1 1 BYRADIUS 9 km [COUNT 1|STOREDIST|ASC]",
    "lcs K K [LEN|IDX]",
    "lmovem K K LEFT RIGHT COUNT 2 BULK",
    "lmpop 2 K K LEFT [COUNT 1]",
    "mset K 1 K 1",
    "msetex 2 K 1 K 1 [NX|XX|EX 9]",
    "pfmerge K [K]",
    "rename K K",
    "sdiffcard 2 K K [LIMIT 1]",
    "sintercard 2 K K [LIMIT 1]",
    "smove K K 1",
    "sort K [STORE K|LIMIT 0 1|ASC|DESC|ALPHA|BY K|GET #|GET K]",
    "sort_ro K [LIMIT 0 1|BY K|GET K]",
    "sunioncard 2 K K [APPROX|LIMIT 1]",
    "sunionstore K K K",
    "xread [COUNT 1|MAXCOUNT 2|MAXSIZE 99] STREAMS K K 0 0",
    "xreadgroup [COUNT 1|NOACK] GROUP g K [COUNT 1|CLAIM 5|NOACK] STREAMS K K > 0",
    "zmpop 2 K K MIN [COUNT 1]",
    "zrangestore K K 0 1 [REV]",
    "zunionstore K 2 K K [WEIGHTS 1 1|AGGREGATE MIN]",
];

/// Key names, most of which are also option names of some command.
const NAMES: &[&str] = &["store", "STOREDIST", "count", "streams", "GROUP", "noack", "limit", "get", "by", "1", "a"];

/// Command templates that each create the key `K`. One is run for every key name before the tested request. `None`
/// leaves the keyspace empty.
const CONTENTS: &[Option<&str>] =
    &[None, Some("geoadd K 1 1 1"), Some("rpush K 1"), Some("sadd K 1"), Some("xgroup create K g 0 mkstream")];

fn request(template: &str, rng: &mut Rng) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = template;
    while let Some((before, options)) = rest.split_once('[') {
        let (options, after) = options.split_once(']').expect("a bracket is closed");
        words.extend(before.split_whitespace());
        let options: Vec<&str> = options.split('|').collect();
        for _ in 0..rng.below(4) {
            words.extend(options[rng.index(options.len())].split(' '));
        }
        rest = after;
    }
    words.extend(rest.split_whitespace());
    words.into_iter().map(|word| if word == "K" { NAMES[rng.index(NAMES.len())] } else { word }.to_owned()).collect()
}

/// Runs a request. Returns the keys that it looked up without finding them and the keys that it modified, or `None` if
/// it failed.
fn run(ks: &mut Keyspace, argv: &Argv) -> Option<[BTreeSet<Vec<u8>>; 2]> {
    let mask = EffectMask { touched: true, events: Class(u16::MAX), ..EffectMask::default() };
    let (mut fx, mut reply) = (Effects { mask, ..Effects::default() }, ReplyBuf::new(Proto::Resp2));
    let args = Args::of(argv);
    let name = String::from_utf8_lossy(args.get(0)).into_owned();
    let commands = || FAMILIES.iter().copied().flatten();
    let sub = format!("{name}|{}", String::from_utf8_lossy(args.get(1)));
    let command = commands()
        .find(|command| command.spec.name == sub)
        .or_else(|| commands().find(|command| command.spec.name == name));
    let caller = Caller::default();
    let mut call = Call { args, caller: &caller, now: Millis(1000), woken_by: None, reply: &mut reply, fx: &mut fx };
    (command.expect("a data command").run)(ks, &mut call).ok()?;
    let missed = fx.events.iter().filter(|event| event.event.name == "keymiss").map(|event| event.key.to_vec());
    Some([missed.collect(), fx.touched.iter().map(|touched| touched.key.to_vec()).collect()])
}

#[test]
fn key_extraction_covers_all_keys_that_command_accesses() {
    let mut rng = Rng::new(1);
    let mut ran = BTreeSet::new();
    for round in 0..5_000 {
        let template = REQUESTS[round % REQUESTS.len()];
        let words = request(template, &mut rng);
        let argv = Argv::from_args(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
        let args = Args::of(&argv);
        let spec = FAMILIES
            .iter()
            .copied()
            .flatten()
            .find(|command| command.spec.name == words[0])
            .expect("a data command")
            .spec;
        let found = extract_keys(&spec, args);
        let changes = KeyFlags::INSERT.or(KeyFlags::DELETE).or(KeyFlags::UPDATE);
        let written = |(at, flags): &(usize, KeyFlags)| flags.has(changes).then(|| args.get(*at).to_vec());
        let all: BTreeSet<Vec<u8>> = found.iter().map(|(at, _)| args.get(*at).to_vec()).collect();
        let written: BTreeSet<Vec<u8>> = found.iter().filter_map(written).collect();
        let mut ks = Keyspace::new(1, 1);
        if let Some(content) = CONTENTS[rng.index(CONTENTS.len())] {
            for name in NAMES {
                let filling: Vec<&[u8]> =
                    content.split(' ').map(|w| if w == "K" { name } else { w }.as_bytes()).collect();
                run(&mut ks, &Argv::from_args(&filling)).expect("populating a new key succeeds");
            }
        }
        let Some([missed, changed]) = run(&mut ks, &argv) else { continue };
        ran.insert(template);
        let request = words.join(" ");
        assert!(missed.is_subset(&all), "{request}: {found:?}, but it reads {missed:?}");
        // XREADGROUP modifies the stream, but its keys are flagged as reads, as in Redis 7.0.
        let allowed = if template.starts_with("xreadgroup") { &all } else { &written };
        assert!(changed.is_subset(allowed), "{request}: {found:?}, but it changes {changed:?}");
    }
    assert_eq!(ran.len(), REQUESTS.len(), "every template must succeed at least once");
}
