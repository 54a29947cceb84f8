//! Compares the data of two servers and describes the differences.
//!
//! Datasets are compared by digest, then key by key. Consumer groups and function libraries are compared separately,
//! because the digest does not cover them. Each difference lists the key's most recent commands, as recorded from
//! MONITOR.
//!
//! Invariants: no client writes during the comparison, and all short TTLs have expired.

use std::collections::{BTreeMap, BTreeSet};

use super::context::{StressContext, shorten};
use crate::harness::{Client, Reply};

const DATABASES: usize = 4;
const SHOWN_LENGTH: usize = 600;

/// Runs KEYS in every database, so that expired keys are deleted.
pub fn delete_expired_keys(client: &mut Client) {
    for database in 0..DATABASES {
        client.call(&["SELECT", &database.to_string()]);
        client.call(&["KEYS", "*"]);
    }
    client.call(&["SELECT", "0"]);
}

pub fn have_same_data(one: &mut Client, other: &mut Client) -> bool {
    let digests = [one, other].map(|client| client.call(&["DEBUG", "DIGEST"]));
    matches!(digests[0], Reply::Status(_)) && digests[0] == digests[1]
}

/// Returns a description of each key that differs, with both values and its most recent commands.
pub fn differences(ctx: &StressContext, names: [&str; 2], one: &mut Client, other: &mut Client) -> Vec<String> {
    let mut found = Vec::new();
    for database in 0..DATABASES {
        let mut sides = [&mut *one, &mut *other];
        let keys: BTreeSet<String> = sides.iter_mut().flat_map(|client| keys(client, database)).collect();
        for key in keys {
            let digests = sides.each_mut().map(|client| client.call(&["DEBUG", "DIGEST-VALUE", &key]));
            let has_no_ttl = sides.each_mut().map(|client| client.call(&["TTL", &key]) == Reply::Int(-1));
            if digests[0] == digests[1] && has_no_ttl[0] == has_no_ttl[1] {
                continue;
            }
            let values = sides.each_mut().map(|client| show(client, &key));
            found.push(difference(ctx, &format!("{key} in database {database}"), names, values));
        }
    }
    found
}

/// Formats one difference. The first word of `what` must be the key.
fn difference(ctx: &StressContext, what: &str, names: [&str; 2], values: [String; 2]) -> String {
    let commands = ctx.last_commands(what.split(' ').next().unwrap_or_default());
    let ([name, other_name], [value, other]) = (names, values);
    format!(
        "{what} differs\n    {name}: {value}\n    {other_name}: {other}\n    most recent commands on the \
         key:{commands}"
    )
}

fn keys(client: &mut Client, database: usize) -> Vec<String> {
    client.call(&["SELECT", &database.to_string()]);
    client.call(&["KEYS", "*"]).list().iter().map(Reply::text).collect()
}

/// Formats a key's type, TTL and value for a report.
fn show(client: &mut Client, key: &str) -> String {
    let kind = client.call(&["TYPE", key]).text();
    let value = match kind.as_str() {
        "none" => return "no such key".to_owned(),
        "string" => client.call(&["GET", key]),
        "list" => client.call(&["LRANGE", key, "0", "-1"]),
        "set" => client.call(&["SMEMBERS", key]),
        "hash" => client.call(&["HGETALL", key]),
        "zset" => client.call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
        _ => client.call(&["XRANGE", key, "-", "+"]),
    };
    let ttl = client.call(&["PTTL", key]);
    shorten(&format!("{kind}, PTTL {ttl:?}, {}", plain(&value)), SHOWN_LENGTH)
}

fn plain(value: &Reply) -> String {
    match value {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(items) => format!("[{}]", items.iter().map(plain).collect::<Vec<_>>().join(" ")),
        Reply::Int(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}

/// Returns the differences in state that DEBUG DIGEST does not cover: function libraries and consumer groups.
pub fn metadata_differences(
    ctx: &StressContext,
    names: [&str; 2],
    one: &mut Client,
    other: &mut Client,
) -> Vec<String> {
    let [ours, theirs] = [one, other].map(|client| read_metadata(client, ctx.against_redis));
    let differ = ours.iter().filter(|(what, value)| theirs.get(*what) != Some(value)).map(|(what, _)| what);
    let more = theirs.keys().filter(|what| !ours.contains_key(*what));
    let describe = |what: &String| {
        let values = [&ours, &theirs].map(|side| side.get(what).cloned().unwrap_or_else(|| "nothing".to_owned()));
        difference(ctx, what, names, values)
    };
    differ.chain(more).map(describe).collect()
}

fn read_metadata(client: &mut Client, against_redis: bool) -> BTreeMap<String, String> {
    let libraries = client.call(&["FUNCTION", "LIST", "WITHCODE"]);
    let mut found: BTreeMap<String, String> = libraries
        .list()
        .iter()
        .map(|library| (format!("library {}", plain(&library.list()[1])), plain(library)))
        .collect();
    for database in 0..DATABASES {
        for key in keys(client, database) {
            if client.call(&["TYPE", &key]).text() != "stream" {
                continue;
            }
            for group in client.call(&["XINFO", "GROUPS", &key]).list() {
                let [_, name, _, consumers, _, pending, _, last, ..] = group.list() else { panic!("{group:?}") };
                // Redis 7.0.15 does not propagate every consumer to replicas.
                let consumers = if against_redis { String::new() } else { format!("{} consumers, ", plain(consumers)) };
                let value = format!("{consumers}{} pending, last {}", plain(pending), plain(last));
                found.insert(format!("{key} in database {database}, group {}", plain(name)), value);
            }
        }
    }
    found
}
