//! Generates random requests from command templates for all data types.
//!
//! Invariants: there are few keys, so that many commands hit each one. A key's first letter indicates its type,
//! although commands such as RENAME and COPY can store other types under it. A TTL either expires within `SOON_MS` or
//! far outlasts the test.

use crate::persistence::crash::Rng;

/// Upper bound of the short TTLs, in milliseconds.
pub const SOON_MS: u64 = 300;
const KEYS: u64 = 12;

pub type Request = Vec<String>;

/// Splits `text` at spaces into a request.
pub fn words(text: &str) -> Request {
    text.split(' ').map(str::to_owned).collect()
}

/// Command templates. A word that starts with `%` is a placeholder; see `expand_placeholder`.
const COMMANDS: &[&str] = &[
    "SET %s %v",
    "SET %s %v PX %soon",
    "SET %s %v EX %later",
    "SET %s %v EX %later",
    "SET %s %v KEEPTTL GET",
    "SET %n %i",
    "SETNX %s %v",
    "MSET %s %v %s %v",
    "MSETNX %s %v %s %v",
    "GETSET %s %v",
    "GETDEL %s",
    "GETEX %s PX %soon",
    "GETEX %s PERSIST",
    "GET %k",
    "MGET %s %s %n",
    "APPEND %s %v",
    "SETRANGE %s %i %v",
    "INCR %n",
    "INCRBY %n %i",
    "INCRBYFLOAT %n 0.25",
    "SETBIT %s %i 1",
    "BITFIELD %s INCRBY u8 %i 77",
    "BITOP XOR %s %s %s",
    "PFADD %p %m %v",
    "PFMERGE %p %p %p",
    "PFCOUNT %p",
    "RPUSH %l %m %v",
    "RPUSH %l %m %m %m",
    "LPUSH %l %v",
    "LPOP %l",
    "RPOP %l 2",
    "LINSERT %l BEFORE %m %v",
    "LSET %l 0 %v",
    "LTRIM %l 0 %i",
    "LREM %l 1 %m",
    "LMOVE %l %l LEFT RIGHT",
    "LMPOP 2 %l %l LEFT COUNT 2",
    "LRANGE %l 0 -1",
    "BLPOP %l %l 0.002",
    "BLMOVE %l %l LEFT RIGHT 0.002",
    "BLMPOP 0.002 1 %l RIGHT",
    "SADD %e %m %m %m",
    "SADD %e %m %v",
    "SREM %e %m",
    "SPOP %e",
    "SPOP %e 3",
    "SMOVE %e %e %m",
    "SINTERSTORE %e %e %e",
    "SUNIONSTORE %e %e %e",
    "SDIFFSTORE %e %e %e",
    "SMEMBERS %e",
    "HSET %h %m %v weight %i",
    "HSET %h weight %i",
    "HSETNX %h %m %v",
    "HDEL %h %m weight",
    "HINCRBY %h weight %i",
    "HINCRBYFLOAT %h weight 0.5",
    "HGETALL %h",
    "ZADD %z %i %m %i %m",
    "ZADD %z GT CH %i %m",
    "ZINCRBY %z 0.5 %m",
    "ZREM %z %m",
    "ZPOPMIN %z",
    "ZPOPMAX %z 2",
    "BZPOPMIN %z 0.002",
    "ZRANGESTORE %z %z 0 5",
    "ZUNIONSTORE %z 2 %z %e WEIGHTS 2 1",
    "ZINTERSTORE %z 2 %z %z AGGREGATE MAX",
    "ZREMRANGEBYRANK %z 0 1",
    "ZRANGE %z 0 -1 WITHSCORES",
    "GEOADD %g 13.4 52.5 %m 2.3 48.8 %m",
    "GEOSEARCHSTORE %z %g FROMLONLAT 13 52 BYRADIUS 500 km",
    "XADD %x * field %v",
    "XADD %x MAXLEN 20 * field %v other %m",
    "XADD %x NOMKSTREAM * field %v",
    "XTRIM %x MAXLEN ~ 10",
    "XGROUP CREATE %x group 0 MKSTREAM",
    "XGROUP CREATE %x group $ MKSTREAM",
    "XGROUP CREATECONSUMER %x group %m",
    "XGROUP DELCONSUMER %x group %m",
    "XGROUP DESTROY %x group",
    "XREADGROUP GROUP group %m COUNT 2 STREAMS %x >",
    "XREADGROUP GROUP group %m COUNT 2 NOACK STREAMS %x >",
    "XREADGROUP GROUP group %m COUNT 1 BLOCK 2 STREAMS %x >",
    "XAUTOCLAIM %x group %m 0 0 COUNT 2",
    "XREAD BLOCK 2 STREAMS %x $",
    "DEL %k",
    "UNLINK %k %k",
    "EXPIRE %k %later",
    "EXPIRE %k %later",
    "PEXPIRE %k %soon",
    "PERSIST %k",
    "RENAME %k %k",
    "RENAMENX %k %k",
    "COPY %k %k REPLACE",
    "COPY %k %k DB 2 REPLACE",
    "MOVE %k 2",
    "SORT %e BY h:*->weight STORE %l",
    "SORT %l BY h:*->weight GET # GET h:*->weight STORE %l",
    "SORT %e ALPHA STORE %l",
    "SORT %l STORE %l",
    "TYPE %k",
    "RANDOMKEY",
    "SCAN 0 COUNT 100",
    "DBSIZE",
    "OBJECT ENCODING %k",
    "RESET",
];

/// Templates that are not run against Redis 7.0.15, which lacks these commands or handles them differently.
const REDSTART_ONLY_COMMANDS: &[&str] = &[
    "HPEXPIRE %h %soon FIELDS 2 %m weight",
    "HPEXPIRE %h %soon FIELDS 1 weight",
    "HEXPIRE %h %later FIELDS 1 %m",
    "HPERSIST %h FIELDS 1 %m",
    "HSETEX %h PX %soon FIELDS 1 %m %v",
    "HGETEX %h PX %soon FIELDS 1 %m",
    "HGETDEL %h FIELDS 1 %m",
    "XREADGROUP GROUP group %m STREAMS %x 0",
];

/// Key prefixes, one per data type.
const TYPES: &[&str] = &["s", "n", "p", "l", "e", "h", "z", "g", "x"];

pub fn key(rng: &mut Rng, letter: &str) -> String {
    format!("{letter}:{}", rng.below(KEYS))
}

fn expand_placeholder(rng: &mut Rng, word: &str) -> String {
    match word {
        // Members, elements, fields and consumers are numbers, so that SORT BY finds weight keys for them.
        "%m" | "%i" => rng.below(KEYS).to_string(),
        "%soon" => (1 + rng.below(SOON_MS)).to_string(),
        "%later" => "100000".to_owned(),
        "%v" => value(rng),
        "%k" => {
            let letter = TYPES[rng.below(TYPES.len() as u64) as usize];
            key(rng, letter)
        }
        _ => key(rng, &word[1..]),
    }
}

/// Returns a random string. The lengths span the thresholds at which encodings change.
fn value(rng: &mut Rng) -> String {
    let length = match rng.below(20) {
        0 => 5_000,
        1 => 600,
        2..=5 => 70,
        _ => 8,
    };
    let letter = char::from(b'a' + rng.below(26) as u8);
    letter.to_string().repeat(1 + rng.below(length) as usize)
}

pub fn random_command(rng: &mut Rng, against_redis: bool) -> Request {
    let own = if against_redis { 0 } else { REDSTART_ONLY_COMMANDS.len() };
    let n = rng.below((COMMANDS.len() + own) as u64) as usize;
    let template = COMMANDS.get(n).unwrap_or_else(|| &REDSTART_ONLY_COMMANDS[n - COMMANDS.len()]);
    let drawn = template
        .split(' ')
        .map(|word| if word.starts_with('%') { expand_placeholder(rng, word) } else { word.to_owned() });
    drawn.collect()
}
