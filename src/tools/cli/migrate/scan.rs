//! The copy by scan: SCAN, DUMP and RESTORE, with `CLIENT TRACKING ON BCAST` as the feed of changed keys.
//!
//! Invariants: the feeds are open before the first key is read, and a name is taken from a feed before its key is read.
//! A change during or after a copy therefore causes another copy, and the commands for one key need not be atomic.
//!
//! Counterpart in C Redis: `migrateCommand`, which copies a key in the same way.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use redstart_base::hash::HashSeed;
use redstart_store::rdb::{self, ValueOwned, View};
use redstart_store::value::{Limits, Value};
use twox_hash::XxHash3_64;

use super::Copier;
use super::checks::{self, MEMORY_MARGIN, Plan};
use super::feed::Feed;
use super::target::{ClearedTarget, copy_definitions};
use super::writers::WriterWatch;
use crate::cli::compare::Follower;
use crate::cli::deployment::{
    BATCH_KEYS, Deployment, Failure, Info, Kind, PIPELINE_BYTES, Pair, estimated_bytes, is_demoted, pipelines,
};
use crate::cli::escape::Charset;
use crate::cli::options::Options;
use crate::cli::progress::Progress;
use crate::cli::reply::Reply;
use crate::printable;

/// The shortest time between two readings of the feeds.
const FEED_INTERVAL: Duration = Duration::from_millis(50);
/// An expire time in the past. RESTORE with it deletes the key.
const EXPIRED: i64 = 1;

/// The shortest time between two copies of a large key. It doubles with each copy.
const LARGE_KEY_DELAY: Duration = Duration::from_secs(2);

/// Limits how often a large key is dumped, which blocks the source.
struct Backoff {
    copied: Instant,
    delay: Duration,
    /// Whether the key has changed since it was copied.
    is_stale: bool,
}

/// A key that is about to be dumped.
struct Item<'a> {
    key: &'a [u8],
    bytes: u64,
    is_stream: bool,
}

/// The length and the hash of the payload from which the target's copy of a stream was restored.
#[derive(Clone, Copy, PartialEq)]
struct CopiedStream {
    bytes: u64,
    digest: u64,
}

impl CopiedStream {
    fn of(payload: &[u8]) -> CopiedStream {
        CopiedStream { bytes: payload.len() as u64, digest: XxHash3_64::oneshot(payload) }
    }
}

pub struct ScanCopy<'a> {
    plan: &'a Plan,
    allow_eviction: bool,
    feeds: Vec<Feed>,
    /// Each database in which the source has had keys. An invalidation does not name one.
    databases: BTreeSet<u64>,
    /// The streams of each database. Commands for consumer groups send no invalidation.
    streams: BTreeMap<u64, HashMap<Vec<u8>, CopiedStream>>,
    /// The INFO of the masters when the copy began.
    sources: Vec<Info>,
    target: ClearedTarget<'a>,
    /// The keys that are larger than a pipeline, by name.
    large_keys: HashMap<Vec<u8>, Backoff>,
    /// How many bytes each master of the source had free at the last reading of the feeds.
    free_memory: Vec<u64>,
    next_reading: Instant,
    /// How many changed keys the last reading of the feeds named.
    lag: usize,
}

impl<'a> ScanCopy<'a> {
    /// Replaces the target's data with the source's. The checks must have shown that it may be replaced.
    pub fn start(
        options: &Options,
        pair: &mut Pair<'_>,
        plan: &'a Plan,
        writers: &'a mut WriterWatch,
    ) -> Result<ScanCopy<'a>, Failure> {
        let feeds = Feed::open_all(&pair.source)?;
        let sources = pair.source.infos("all")?;
        let mut copy = ScanCopy {
            plan,
            allow_eviction: options.source.allow_eviction,
            feeds,
            databases: BTreeSet::new(),
            streams: BTreeMap::new(),
            target: ClearedTarget::clear(pair, &sources, writers)?,
            large_keys: HashMap::new(),
            free_memory: sources.iter().map(Info::free_memory).collect(),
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

    /// Copies the keys that the feeds have named. If `may_defer` is set, a large key waits for its backoff.
    fn copy_changes(&mut self, pair: &mut Pair<'_>, may_defer: bool) -> Result<(), Failure> {
        self.target.supervise(pair)?;
        let (begun, mut names) = (Instant::now(), Vec::new());
        for feed in &self.feeds {
            names.extend(feed.take_names()?);
        }
        for (at, info) in pair.source.infos("all")?.iter().enumerate() {
            // Redis and Valkey send no invalidation for SWAPDB. A master that became a replica loads data without any.
            let swaps = |info: &Info| info.counts("cmdstat_swapdb").map(|(_, calls)| calls).sum::<u64>();
            if swaps(info) != swaps(&self.sources[at]) || info.is_replica() {
                return Err(Failure::Transient("The source has swapped databases or changed its role.".to_owned()));
            }
            self.databases.extend(info.databases().map(|(db, _)| db));
            self.free_memory[at] = info.free_memory();
            self.require_memory(pair, at, MEMORY_MARGIN / 2)?;
        }
        names.retain(|name| {
            let Some(backoff) = self.large_keys.get_mut(name) else { return true };
            backoff.is_stale = true;
            false
        });
        for (name, backoff) in self.large_keys.iter_mut().filter(|(_, backoff)| backoff.is_stale) {
            if !may_defer || backoff.copied.elapsed() >= backoff.delay {
                *backoff = Backoff { copied: Instant::now(), delay: backoff.delay.saturating_mul(2), is_stale: false };
                names.push(name.clone());
            }
        }
        for db in self.databases.clone() {
            for keys in names.chunks(BATCH_KEYS) {
                if self.databases.len() == 1
                    || may_have_any(&mut pair.target, db, keys)?
                    || may_have_any(&mut pair.source, db, keys)?
                {
                    self.copy_keys(pair, db, keys)?;
                }
            }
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
        let items = keys.iter().zip(replies.as_chunks::<2>().0).map(|(key, replies)| Item {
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
            if *bytes > PIPELINE_BYTES {
                let first = Backoff { copied: Instant::now(), delay: LARGE_KEY_DELAY, is_stale: false };
                self.large_keys.entry(key.to_vec()).or_insert(first);
            }
            pair.source.queue(key, &[b"DUMP", key]);
            pair.source.queue(key, &[b"PEXPIRETIME", key]);
        }
        let replies = pair.source.exchange()?;
        let (streams, placeholder) = (self.streams.entry(db).or_default(), rdb::dump_payload(View::Int(0), false));
        for (Item { key, is_stream, .. }, replies) in items.iter().zip(replies.as_chunks::<2>().0) {
            replies.iter().try_for_each(|reply| check_key_reply("read", key, reply))?;
            let (from, to) = (pair.source.master_of(key), pair.target.master_of(key));
            let shift = checks::clock_shift(self.plan.source_clocks[from], self.plan.target_clocks[to]);
            let (payload, expire_time) = match (replies[0].text(), replies[1].int()) {
                (Some(payload), Some(-1)) => (payload, 0),
                (Some(payload), Some(time @ 0..)) => (payload, time.saturating_add(shift).max(EXPIRED)),
                _ => (placeholder.as_slice(), EXPIRED),
            };
            if *is_stream && expire_time != EXPIRED {
                streams.insert(key.to_vec(), CopiedStream::of(payload));
            } else {
                streams.remove(*key);
            }
            let (shifted, time) = (shift_field_expiry(payload, shift), expire_time.to_string());
            let payload = shifted.as_deref().unwrap_or(payload);
            self.target.size_limit.check(key, payload)?;
            self.target.throttle.count(to, &[key, payload]);
            pair.target.queue(key, &[b"RESTORE-ASKING", key, time.as_bytes(), payload, b"REPLACE", b"ABSTTL"]);
        }
        let mut replies = items.iter().zip(pair.target.exchange()?);
        replies.try_for_each(|(item, reply)| check_key_reply("restore", item.key, &reply))?;
        self.target.supervise(pair)
    }

    /// Copies each stream whose payload has changed. This takes most of the cutover's pause.
    fn copy_streams(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for db in self.databases.clone() {
            let (streams, mut changed) = (self.streams.get(&db).into_iter().flatten().collect::<Vec<_>>(), Vec::new());
            pair.source.select(db)?;
            for streams in pipelines(&streams, |(_, copy)| copy.bytes) {
                pair.target.keep_alive()?;
                streams.iter().for_each(|(key, _)| pair.source.queue(key, &[b"DUMP", key]));
                for ((key, copy), reply) in streams.iter().zip(pair.source.exchange()?) {
                    if reply.text().map(CopiedStream::of) != Some(**copy) {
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
        if Instant::now() < self.next_reading { Ok(()) } else { self.copy_changes(pair, true) }
    }

    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        copy_definitions(pair)?;
        self.copy_streams(pair)?;
        self.copy_changes(pair, true)
    }

    fn is_changing(&self, key: &[u8]) -> bool {
        self.large_keys.get(key).is_some_and(|backoff| backoff.is_stale)
    }
}

impl Copier for ScanCopy<'_> {
    fn knows_aliases(&self) -> bool {
        false
    }

    fn complete(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        copy_definitions(pair)?;
        self.copy_streams(pair)?;
        self.copy_changes(pair, false)
    }

    fn check_target(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.target.check_untouched(&mut pair.target)
    }
}

/// Returns false if one command shows that none of `keys` exists in the database `db`.
fn may_have_any(side: &mut Deployment<'_>, db: u64, keys: &[Vec<u8>]) -> Result<bool, Failure> {
    if side.kind == Kind::Cluster {
        return Ok(true);
    }
    side.select(db)?;
    let mut args: Vec<&[u8]> = vec![b"EXISTS"];
    args.extend(keys.iter().map(Vec::as_slice));
    Ok(side.masters[0].try_call(&args)?.int() != Some(0))
}

fn check_key_reply(action: &str, key: &[u8], reply: &Reply) -> Result<(), Failure> {
    let Some(text) = reply.error() else { return Ok(()) };
    let text = format!("Cannot {action} the key {}: {}", Charset::Ascii.quoted(key), printable(text));
    Err(if is_demoted(reply) { Failure::Transient(text) } else { Failure::Fatal(text) })
}

/// Returns the payload of a hash with `shift` added to the expire times of its fields, which are absolute. Returns
/// `None` if there is nothing to change.
fn shift_field_expiry(payload: &[u8], shift: i64) -> Option<Vec<u8>> {
    /// The RDB types of hashes with field TTLs, in Redis and Valkey.
    const EXPIRING_HASH_TYPES: std::ops::RangeInclusive<u8> = 22..=25;
    let code = payload.get(usize::from(rdb::is_protected_from_eviction(payload)))?;
    if shift == 0 || !EXPIRING_HASH_TYPES.contains(code) {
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
