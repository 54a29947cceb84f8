//! KEYS, SCAN and RANDOMKEY: commands that iterate over or sample a whole database.
//!
//! These commands filter the hash table's entries and skip expired keys. See
//! [`Table::scan`](crate::ds::table::Table::scan) for how SCAN avoids missing keys.
//!
//! Counterpart in C Redis: `keysCommand`, `scanGenericCommand`, `dbRandomKey`.

use redstart_base::glob;
use redstart_base::millis::Millis;

use crate::call::{Call, CmdResult};
use crate::command::scanning::{self, Filter, name_matches, tagged_prefix};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, Keyspace, event};

pub const KEYS: DataCommand = Command::new(
    keys,
    Spec {
        name: "keys",
        arity: 2,
        flags: READONLY,
        acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(N) for N keys in the database, or O(1) if the pattern has no wildcards.",
        summary: "Lists the keys whose names match a pattern.",
        syntax: "pattern",
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        ..Spec::BASE
    },
);

/// Returns the time against which KEYS and SCAN check expire times.
fn listing_clock(call: &Call<'_>) -> Millis {
    if call.caller.is_import_source { Millis(i64::MIN) } else { call.now }
}

/// Handles KEYS. Expired keys are skipped but not deleted, and the hit and miss counters are not updated.
fn keys(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (pattern, now) = (call.arg(1), listing_clock(call));
    let entries = &ks.db(call.db()).entries;
    if glob::is_literal(pattern) {
        let found =
            entries.get(entries.hash(pattern), pattern).filter(|e| !e.is_expired(now) && !entries.is_hidden(pattern));
        call.reply.array(found.is_some() as usize);
        if found.is_some() {
            call.reply.bulk(pattern);
        }
        return Ok(());
    }
    let is_visible = |entry: &EntryRef<'_>| !entries.is_hidden(entry.key());
    match tagged_prefix(pattern).and_then(|prefix| entries.entries_in_slot_if_few(prefix)) {
        Some(few) => reply_matching(call, pattern, few.into_iter().filter(is_visible)),
        None if entries.has_mostly_small_entries() => {
            reply_matching(call, pattern, entries.iter_by_address().filter(is_visible))
        }
        None => reply_matching(call, pattern, entries.iter().filter(is_visible)),
    }
    Ok(())
}

fn reply_matching<'a>(call: &mut Call<'_>, pattern: &[u8], entries: impl Iterator<Item = EntryRef<'a>>) {
    let (mark, now) = (call.reply.defer(), listing_clock(call));
    let mut count = 0;
    // Nested iterators run faster through `for_each` than in a `for` loop.
    entries.for_each(|entry| {
        if name_matches(pattern, entry.key()) && !entry.is_expired(now) {
            call.reply.bulk(entry.key());
            count += 1;
        }
    });
    call.reply.close_array(mark, count);
}

pub(crate) const SCAN: DataCommand = Command::new(
    scan,
    Spec {
        name: "scan",
        arity: -2,
        flags: READONLY.or(TOUCHES_ARBITRARY_KEYS),
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "2.8.0",
        complexity: "O(1) per call; O(N) for a full iteration over N keys.",
        summary: "Iterates incrementally over the keys of the selected database, using a cursor.",
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type@6.0.0]",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        history: &[("6.0.0", "Added the `TYPE` option to filter by type.")],
        ..Spec::BASE
    },
);

fn scan(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let cursor = scanning::parse_cursor(call.arg(1))?;
    let filter = Filter::parse_for_keyspace(call)?;
    let (mut kept, mut expired) = (Vec::new(), Vec::new());
    let entries = &ks.db(call.db()).entries;
    // Do not make the client page through a table of hidden keys for a few visible ones.
    let is_mostly_hidden = cursor == 0 && entries.hidden_len() > 0 && entries.visible_len() as u64 <= filter.count();
    let next = filter.walk(cursor, 1, |cursor, visited| {
        let visit = |entry| {
            let entry: EntryRef<'_> = entry;
            *visited += 1;
            if entries.is_hidden(entry.key()) || !filter.matches(entry.key()) {
                return;
            }
            if entry.is_expired(listing_clock(call)) {
                expired.push(entry.key().to_vec());
                return;
            }
            // With a TYPE filter, each key whose type SCAN checks counts in `keyspace_hits`.
            call.fx.counts.hits += filter.type_name.is_some() as u64;
            if filter.matches_type(entry) {
                kept.push(entry);
            }
        };
        if is_mostly_hidden {
            entries.iter_visible_slots().for_each(visit);
            return 0;
        }
        entries.scan(cursor, visit)
    });
    scanning::reply_head(call.reply, next, kept.len());
    kept.iter().for_each(|entry| call.reply.bulk(entry.key()));
    for key in expired {
        ks.inspect(&key, call);
        if filter.type_name.is_some() {
            call.fx.counts.misses += 1;
            call.notify(&key, event::KEY_MISS);
        }
    }
    Ok(())
}

pub(crate) const RANDOMKEY: DataCommand = Command::new(
    random_key,
    Spec {
        name: "randomkey",
        arity: 1,
        flags: READONLY.or(TOUCHES_ARBITRARY_KEYS),
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the name of a randomly chosen key.",
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        ..Spec::BASE
    },
);

/// If all keys have a TTL, RANDOMKEY on a replica returns an expired key after this many attempts. A replica cannot
/// delete expired keys, so the search for a live key might otherwise never end.
const REPLICA_MAX_ATTEMPTS: usize = 100;

fn random_key(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut attempts = 0;
    loop {
        let Some(entry) = ks.random_entry(call.db()) else {
            call.reply.null();
            return Ok(());
        };
        if !entry.is_expired(call.now) {
            call.reply.bulk(entry.key());
            return Ok(());
        }
        attempts += 1;
        let key = entry.key().to_vec();
        let db = ks.db(call.db());
        let may_all_be_expired = ks.settings.hide_expired && db.volatile() == db.len();
        // `Keyspace::inspect` returns `None` for an expired key, so another key is tried. For a command from the master
        // or the AOF, it still finds the key.
        if ks.inspect(&key, call).is_some() || (may_all_be_expired && attempts == REPLICA_MAX_ATTEMPTS) {
            call.reply.bulk(&key);
            return Ok(());
        }
    }
}
