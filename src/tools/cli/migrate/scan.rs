//! The copy by scan: SCAN, DUMP and RESTORE, with `CLIENT TRACKING ON BCAST` as the feed of changed keys.
//!
//! Invariants: the feeds are open before the first key is read, and a name is taken from a feed before its key is read.
//! A change during or after a copy therefore causes another copy, and the commands for one key need not be atomic.
//!
//! Counterpart in C Redis: `migrateCommand`, which copies a key in the same way.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use twox_hash::XxHash3_64;

use super::checks::{self, MEMORY_MARGIN, Plan};
use super::feed::Feed;
use super::{Copier, ownership};
use crate::base::hash::HashSeed;
use crate::rdb::{self, ValueOwned, View};
use crate::tools::cli::compare::Follower;
use crate::tools::cli::definitions::{Class, Definitions};
use crate::tools::cli::deployment::{BATCH_KEYS, Failure, Info, Node, Pair, estimated_bytes, pipelines};
use crate::tools::cli::escape::Charset;
use crate::tools::cli::options::Options;
use crate::tools::cli::progress::Progress;
use crate::tools::cli::reply::Reply;
use crate::tools::printable;
use crate::value::{Limits, Value};

/// The shortest time between two readings of the feeds.
const FEED_INTERVAL: Duration = Duration::from_millis(50);
/// An expire time in the past. RESTORE with it deletes the key.
const EXPIRED: i64 = 1;

/// A key that is about to be dumped.
struct Item<'a> {
    key: &'a [u8],
    bytes: u64,
    is_stream: bool,
}

/// The length and the hash of the payload from which the target's copy of a stream was restored.
#[derive(Clone, Copy, PartialEq)]
struct StreamCopy {
    bytes: u64,
    digest: u64,
}

impl StreamCopy {
    fn of(payload: &[u8]) -> StreamCopy {
        StreamCopy { bytes: payload.len() as u64, digest: XxHash3_64::oneshot(payload) }
    }
}

pub struct ScanCopy<'a> {
    plan: &'a Plan,
    allow_eviction: bool,
    feeds: Vec<Feed>,
    /// Each database in which the source has had keys. An invalidation does not name one.
    databases: BTreeSet<u64>,
    /// The streams of each database. Commands for consumer groups send no invalidation.
    streams: BTreeMap<u64, HashMap<Vec<u8>, StreamCopy>>,
    /// The INFO of the masters when the copy began.
    sources: Vec<Info>,
    targets: Vec<Info>,
    /// How many bytes each master of the source had free at the last reading of the feeds.
    free_memory: Vec<u64>,
    next_reading: Instant,
    /// How many changed keys the last reading of the feeds named.
    lag: usize,
}

impl<'a> ScanCopy<'a> {
    /// Replaces the target's data with the source's. The checks must have shown that it may be replaced.
    pub fn start(options: &Options, pair: &mut Pair<'_>, plan: &'a Plan) -> Result<ScanCopy<'a>, Failure> {
        let feeds = Feed::open_all(&pair.source)?;
        let sources = pair.source.infos("everything")?;
        let mut copy = ScanCopy {
            plan,
            allow_eviction: options.source.allow_eviction,
            feeds,
            databases: BTreeSet::new(),
            streams: BTreeMap::new(),
            targets: clear_target(pair, &sources)?,
            free_memory: sources.iter().map(checks::free_memory).collect(),
            sources,
            next_reading: Instant::now(),
            lag: 0,
        };
        // With the indexes in place, the target indexes each key as it arrives.
        copy_definitions(pair)?;
        let mut scan = pair.source.start_scan()?;
        let (mut progress, mut done) = (Progress::new(scan.total), 0);
        while let Some(batch) = pair.source.next_batch(&mut scan)? {
            copy.databases.insert(batch.db);
            copy.copy_keys(pair, batch.db, &batch.keys)?;
            copy.keep_up(pair)?;
            done += batch.keys.len() as u64;
            progress.show(done, &format!("lag {} keys", copy.lag));
        }
        copy.catch_up(pair)?;
        Ok(copy)
    }

    /// Copies the keys that the feeds have named.
    fn copy_changes(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        let (begun, mut names) = (Instant::now(), Vec::new());
        for feed in &self.feeds {
            names.extend(feed.take_names()?);
        }
        for (at, info) in pair.source.infos("everything")?.iter().enumerate() {
            // Redis and Valkey send no invalidation for SWAPDB. A master that became a replica loads data without any.
            let swaps = |info: &Info| info.counts("cmdstat_swapdb").map(|(_, calls)| calls).sum::<u64>();
            if swaps(info) != swaps(&self.sources[at]) || info.is_replica() {
                return Err(Failure::Transient("The source has swapped databases or changed its role.".to_owned()));
            }
            self.databases.extend(info.databases().map(|(db, _)| db));
            self.free_memory[at] = checks::free_memory(info);
            self.require_memory(pair, at, MEMORY_MARGIN / 2)?;
        }
        for db in self.databases.clone() {
            names.chunks(BATCH_KEYS).try_for_each(|keys| self.copy_keys(pair, db, keys))?;
        }
        // Leave at least half of the time to the scan.
        (self.lag, self.next_reading) = (names.len(), Instant::now() + FEED_INTERVAL.max(begun.elapsed()));
        Ok(())
    }

    fn require_memory(&self, pair: &Pair<'_>, master: usize, bytes: u64) -> Result<(), Failure> {
        match self.allow_eviction || self.free_memory[master] >= bytes {
            true => Ok(()),
            false => Err(checks::memory_failure(&pair.source.masters[master], bytes.max(MEMORY_MARGIN))),
        }
    }

    /// Gives each of `keys` the state in the target that it has in the source.
    fn copy_keys(&mut self, pair: &mut Pair<'_>, db: u64, keys: &[Vec<u8>]) -> Result<(), Failure> {
        pair.source.select(db)?;
        for key in keys {
            pair.source.queue(key, &[b"TYPE", key]);
            pair.source.queue(key, &[b"MEMORY", b"USAGE", key]);
        }
        let replies = pair.source.exchange()?;
        let items = keys.iter().zip(replies.chunks_exact(2)).map(|(key, replies)| Item {
            key,
            bytes: estimated_bytes(&replies[1]),
            is_stream: replies[0].text() == Some(b"stream"),
        });
        pair.target.select(db)?;
        pipelines(&items.collect::<Vec<_>>(), |item| item.bytes).try_for_each(|items| self.transfer(pair, db, items))
    }

    fn transfer(&mut self, pair: &mut Pair<'_>, db: u64, items: &[Item<'_>]) -> Result<(), Failure> {
        for Item { key, bytes, .. } in items {
            self.require_memory(pair, pair.source.master_of(key), *bytes)?;
            pair.source.queue(key, &[b"DUMP", key]);
            pair.source.queue(key, &[b"PEXPIRETIME", key]);
        }
        let replies = pair.source.exchange()?;
        let (streams, placeholder) = (self.streams.entry(db).or_default(), rdb::dump_payload(View::Int(0), false));
        for (Item { key, is_stream, .. }, replies) in items.iter().zip(replies.chunks_exact(2)) {
            replies.iter().try_for_each(|reply| check_key_reply("read", key, reply))?;
            let (from, to) = (pair.source.master_of(key), pair.target.master_of(key));
            let shift = checks::clock_shift(self.plan.source_clocks[from], self.plan.target_clocks[to]);
            let (payload, expire_time) = match (replies[0].text(), replies[1].int()) {
                (Some(payload), Some(-1)) => (payload, 0),
                (Some(payload), Some(time @ 0..)) => (payload, time.saturating_add(shift).max(EXPIRED)),
                _ => (placeholder.as_slice(), EXPIRED),
            };
            if *is_stream && expire_time != EXPIRED {
                streams.insert(key.to_vec(), StreamCopy::of(payload));
            } else {
                streams.remove(*key);
            }
            let (shifted, time) = (shift_field_expiry(payload, shift), expire_time.to_string());
            let payload = shifted.as_deref().unwrap_or(payload);
            pair.target.queue(key, &[b"RESTORE-ASKING", key, time.as_bytes(), payload, b"REPLACE", b"ABSTTL"]);
        }
        let mut replies = items.iter().zip(pair.target.exchange()?);
        replies.try_for_each(|(item, reply)| check_key_reply("restore", item.key, &reply))
    }

    /// Copies each stream whose payload has changed. This takes most of the cutover's pause.
    fn copy_streams(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for db in self.databases.clone() {
            let (streams, mut changed) = (self.streams.get(&db).into_iter().flatten().collect::<Vec<_>>(), Vec::new());
            pair.source.select(db)?;
            for streams in pipelines(&streams, |(_, copy)| copy.bytes) {
                streams.iter().for_each(|(key, _)| pair.source.queue(key, &[b"DUMP", key]));
                for ((key, copy), reply) in streams.iter().zip(pair.source.exchange()?) {
                    if reply.text().map(StreamCopy::of) != Some(**copy) {
                        changed.push(key.to_vec());
                    }
                }
            }
            changed.chunks(BATCH_KEYS).try_for_each(|keys| self.copy_keys(pair, db, keys))?;
        }
        Ok(())
    }
}

impl Follower for ScanCopy<'_> {
    fn keep_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        if Instant::now() < self.next_reading { Ok(()) } else { self.copy_changes(pair) }
    }

    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        copy_definitions(pair)?;
        self.copy_streams(pair)?;
        self.copy_changes(pair)
    }
}

impl Copier for ScanCopy<'_> {
    fn finish(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for (node, before) in pair.target.masters.iter_mut().zip(&self.targets) {
            let now = node.info("everything")?;
            if now.number("evicted_keys") != before.number("evicted_keys") {
                return Err(Failure::Fatal(format!("Raise the maxmemory of {}, which has evicted keys.", node.name)));
            }
            if ownership::write_digest(&now) != ownership::write_digest(before) {
                return Err(Failure::Fatal(format!("Another client has written to {}.", node.name)));
            }
        }
        Ok(())
    }
}

fn check_key_reply(action: &str, key: &[u8], reply: &Reply) -> Result<(), Failure> {
    let Some(text) = reply.error() else { return Ok(()) };
    Err(Failure::Fatal(format!("Cannot {action} the key {}: {}", Charset::Ascii.quoted(key), printable(text))))
}

/// Makes each master of the target an empty master with a marker, and returns its INFO at that moment.
fn clear_target(pair: &mut Pair<'_>, sources: &[Info]) -> Result<Vec<Info>, Failure> {
    if pair.target.masters[0].info("replication")?.is_replica() {
        // Send both commands at once, so that no master is left with an unmarked copy.
        let node = &mut pair.target.masters[0];
        node.queue(&[b"REPLICAOF", b"NO", b"ONE"]);
        let promoted = node.try_call(&[b"FLUSHALL"])?;
        node.read()?;
        node.accept(b"REPLICAOF", promoted)?;
    }
    // The checks may have been a while ago.
    ownership::check_keys(&mut pair.target, sources)?;
    let clear = |node: &mut Node| {
        if node.info("keyspace")?.databases().next().is_some() {
            node.call(&[b"FLUSHALL", b"SYNC"])?;
        }
        let info = node.info("everything")?;
        if info.databases().next().is_some() {
            return Err(Failure::Fatal(format!("Another client has written to {}.", node.name)));
        }
        node.call(&[b"FUNCTION", b"LOAD", b"REPLACE", ownership::marker(sources, &info).as_bytes()])?;
        Ok(info)
    };
    pair.target.masters.iter_mut().map(clear).collect()
}

/// Gives each master of the target the libraries and indexes of the source.
fn copy_definitions(pair: &mut Pair<'_>) -> Result<(), Failure> {
    let source = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
    pair.target.select(0)?;
    for node in &mut pair.target.masters {
        let target = Definitions::read(node)?;
        for (id @ (class, name), commands) in &target.commands {
            if source.commands.get(id) != Some(commands) && !source.unreadable.contains_key(class) {
                // An error means that the change has already spread from another master.
                match class {
                    Class::Library => node.try_call(&[b"FUNCTION", b"DELETE", name])?,
                    Class::Index => node.try_call(&[b"FT.DROPINDEX", name])?,
                };
            }
        }
        for (id, commands) in source.commands.iter().filter(|(id, new)| target.commands.get(*id) != Some(*new)) {
            for command in commands {
                let reply = node.try_call(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
                if let Some(text) = reply.error().filter(|text| !text.ends_with(b"Index already exists")) {
                    let (class, name) = (id.0.name(), Charset::Ascii.quoted(&id.1));
                    return Err(Failure::Fatal(format!("Cannot create the {class} {name}: {}", printable(text))));
                }
            }
        }
    }
    Ok(())
}

/// Returns the payload of a hash with `shift` added to the expire times of its fields, which are absolute. Returns
/// `None` if there is nothing to change.
fn shift_field_expiry(payload: &[u8], shift: i64) -> Option<Vec<u8>> {
    /// The RDB types of hashes with field TTLs, in Redis and Valkey.
    const EXPIRING_HASH_TYPES: std::ops::RangeInclusive<u8> = 22..=25;
    if shift == 0 || !EXPIRING_HASH_TYPES.contains(payload.first()?) {
        return None;
    }
    let limits = Limits::new(HashSeed::new(0));
    let mut value = rdb::parse_payload(payload, &limits, true).ok()?;
    let ValueOwned::Object(object) = &mut value else { return None };
    let Value::Hash(hash) = &mut **object else { return None };
    let fields = hash.as_ref().iter_with_expires().filter_map(|(field, _, time)| Some((field.to_vec(), time?)));
    for (field, time) in fields.collect::<Vec<_>>() {
        hash.set_expire(&field, Some(time.plus(shift)), limits.seed);
    }
    Some(rdb::dump_payload(value.as_ref(), false))
}
