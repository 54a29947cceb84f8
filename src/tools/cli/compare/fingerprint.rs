//! `Fingerprint`, a summary of a key's decoded value and expire times, and the commands that compute it.
//!
//! A key is read in steps. The reply to a step can add further steps, such as the next piece of a list. The steps of
//! all keys of a batch share one pipeline.
//!
//! Invariants: a digest is a sum of hashes, so it depends neither on the order of the steps nor on the size of the
//! pieces. The hash of an ordered element includes its position.
//!
//! Counterpart in C Redis: `xorObjectDigest`, which runs in the server and omits consumer groups.

mod decoded;

use std::time::Instant;

use redstart_base::crc64;
use redstart_store::value::hll;
use redstart_store::value::stream::StreamId;
use twox_hash::XxHash3_64;

use crate::cli::deployment::{
    ASSUMED_BYTES, Deployment, Failure, PIPELINE_BYTES, bytes_of, estimated_bytes, is_unknown, pipelines, text_of,
};
use crate::cli::reply::Reply;
use crate::printable;

/// The number of elements that all steps of one pipeline ask for together, unless each would get too few.
const PIPELINE_ELEMENTS: usize = 16384;
const PIECE_ELEMENTS_MIN: usize = 16;
const PIECE_BYTES_MIN: usize = 256;
/// The number of elements in the first piece of a key that is known to be small.
const SMALL_KEY_ELEMENTS: usize = 128;
/// No HyperLogLog is this long, whatever its encoding.
const HLL_BYTES_MAX: usize = 64 << 10;
/// The highest index of an array.
const ARRAY_END: &[u8] = b"18446744073709551614";
/// The version and checksum at the end of a DUMP payload.
const DUMP_FOOTER_BYTES: usize = 10;

/// The earliest and latest possible expire time, in milliseconds on this program's clock. The server computed the TTL
/// at some time between the request and the reply. Its own clock plays no part. In a comparison with a snapshot, both
/// are the Unix time in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Expiry(i64, i64);

impl Expiry {
    fn is_near(self, other: Expiry, tolerance_ms: u64) -> bool {
        let gap = self.0.saturating_sub(other.1).max(other.0.saturating_sub(self.1));
        gap <= 0 || gap.unsigned_abs() <= tolerance_ms
    }
}

#[derive(Clone, Debug, Default)]
pub struct Fingerprint {
    /// The reply of TYPE.
    pub kind: String,
    /// The size of the replies that were read.
    pub bytes: u64,
    value: u64,
    groups: u64,
    expiry: Option<Expiry>,
    /// The hash of each field that has a TTL, in ascending order, with its expire time.
    field_expiries: Vec<(u64, Expiry)>,
    /// Whether `value` is a hash of the DUMP payload. Equal data can have different payloads.
    is_opaque: bool,
    /// The error with which the server refused a step.
    error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Missing,
    Extra,
    Type,
    Value,
    Groups,
    Ttl,
    FieldTtl,
    /// The data may or may not be equal, for this reason.
    NotComparable(String),
}

impl Fingerprint {
    /// Returns the fingerprint of a key that does not exist.
    pub fn absent() -> Fingerprint {
        Fingerprint { kind: "none".to_owned(), ..Fingerprint::default() }
    }

    pub fn is_absent(&self) -> bool {
        self.kind == "none"
    }

    /// Returns the first way in which `target` differs from this key of the source.
    pub fn mismatch(&self, target: &Fingerprint, tolerance_ms: u64) -> Option<Mismatch> {
        let is_near = |a: Option<Expiry>, b: Option<Expiry>| match (a, b) {
            (Some(a), Some(b)) => a.is_near(b, tolerance_ms),
            _ => a.is_none() && b.is_none(),
        };
        let mut fields = self.field_expiries.iter().zip(&target.field_expiries);
        let same_fields = self.field_expiries.len() == target.field_expiries.len()
            && fields.all(|(a, b)| a.0 == b.0 && a.1.is_near(b.1, tolerance_ms));
        let has_types = !self.kind.is_empty() && !target.kind.is_empty();
        Some(match self.error.as_ref().or(target.error.as_ref()) {
            _ if has_types && self.kind != target.kind => match (self.kind.as_str(), target.kind.as_str()) {
                ("none", _) => Mismatch::Extra,
                (_, "none") => Mismatch::Missing,
                _ => Mismatch::Type,
            },
            Some(error) => Mismatch::NotComparable(error.clone()),
            None if self.is_absent() => return None,
            None if self.value != target.value && !self.is_opaque => Mismatch::Value,
            None if self.groups != target.groups => Mismatch::Groups,
            None if !is_near(self.expiry, target.expiry) => Mismatch::Ttl,
            None if !same_fields => Mismatch::FieldTtl,
            None if self.value != target.value => {
                Mismatch::NotComparable(format!("the DUMP payloads of the type {} differ", self.kind))
            }
            None => return None,
        })
    }

    /// Returns true if two readings of one key on one side found the same.
    pub fn is_unchanged(&self, later: &Fingerprint, tolerance_ms: u64) -> bool {
        self.mismatch(later, tolerance_ms).is_none() || (self.error.is_some() && self.error == later.error)
    }
}

/// One command on a key. Where a step has a position, it is that of the piece to read.
enum Step {
    Type,
    Ttl,
    Bytes {
        offset: usize,
        checksum: u64,
    },
    /// A string that begins like a HyperLogLog, which must be read in one piece.
    HyperLogLog,
    List(usize),
    SortedSet(usize),
    Set(Vec<u8>),
    Hash(Vec<u8>),
    FieldTtls(Vec<Vec<u8>>),
    Entries(Vec<u8>),
    StreamInfo,
    Groups,
    Pending {
        group: Vec<u8>,
        start: Vec<u8>,
    },
    Array(Vec<u8>),
    ArrayCursor,
    Json,
    Samples(Vec<u8>),
    SeriesInfo,
    VectorNames(Vec<u8>),
    Vector(Vec<u8>),
    VectorAttributes(Vec<u8>),
    Dump,
}

/// The sizes of the pieces in one pipeline, and the times at which it was sent and answered.
struct Round {
    elements: usize,
    bytes: usize,
    window: Expiry,
}

pub struct Reader {
    started: Instant,
    /// Whether the digest of a consumer group includes how often each pending entry was delivered.
    has_delivery_counts: bool,
    is_for_snapshots: bool,
}

impl Reader {
    pub fn new(has_delivery_counts: bool) -> Reader {
        Reader { started: Instant::now(), has_delivery_counts, is_for_snapshots: false }
    }

    /// Returns a reader whose results can be compared with [`Fingerprint::of_saved`]. It reads absolute expire times,
    /// which needs Redis 7.0, and decodes the DUMP payloads of arrays and module types.
    pub fn for_snapshots() -> Reader {
        Reader { is_for_snapshots: true, ..Reader::new(true) }
    }

    /// Returns true if the key or one of its fields expires within `margin_ms` from now, or has expired.
    pub fn is_expiring(&self, fingerprint: &Fingerprint, margin_ms: u64) -> bool {
        let limit = (self.started.elapsed().as_millis() as i64).saturating_add_unsigned(margin_ms);
        let fields = fingerprint.field_expiries.iter().map(|(_, expiry)| expiry);
        fields.chain(&fingerprint.expiry).any(|expiry| expiry.0 <= limit)
    }

    /// Returns the fingerprints of `keys` in the database `db` of `side`, and keeps the connections of `other` alive.
    /// `copies` may hold the other side's fingerprints, whose sizes are used if `side` lacks MEMORY USAGE.
    pub fn read(
        &self,
        side: &mut Deployment<'_>,
        other: &mut Deployment<'_>,
        db: u64,
        keys: &[&[u8]],
        copies: &[Fingerprint],
    ) -> Result<Vec<Fingerprint>, Failure> {
        self.read_with_keepalive(side, &mut || other.keep_alive(), db, keys, copies)
    }

    /// Like `read`, for a mode that has only one side.
    pub fn read_alone(&self, side: &mut Deployment<'_>, db: u64, keys: &[&[u8]]) -> Result<Vec<Fingerprint>, Failure> {
        self.read_with_keepalive(side, &mut || Ok(()), db, keys, &[])
    }

    fn read_with_keepalive(
        &self,
        side: &mut Deployment<'_>,
        keep_alive: &mut dyn FnMut() -> Result<(), Failure>,
        db: u64,
        keys: &[&[u8]],
        copies: &[Fingerprint],
    ) -> Result<Vec<Fingerprint>, Failure> {
        if !side.try_select(db)? {
            return Ok(vec![Fingerprint::absent(); keys.len()]);
        }
        keys.iter().for_each(|key| side.queue(key, &[b"MEMORY", b"USAGE", key]));
        let mut sized: Vec<(&[u8], Option<u64>)> = Vec::new();
        for (at, usage) in side.exchange()?.iter().enumerate() {
            let copy = copies.get(at).filter(|copy| !copy.is_absent());
            let bytes =
                if usage.error().is_none() { Some(estimated_bytes(usage)) } else { copy.map(|copy| copy.bytes) };
            sized.push((keys[at], bytes));
        }
        let mut fingerprints = Vec::new();
        for group in pipelines(&sized, |(_, bytes)| bytes.unwrap_or(ASSUMED_BYTES)) {
            let is_small = group.iter().all(|(_, bytes)| bytes.is_some_and(|bytes| bytes <= PIPELINE_BYTES));
            let keys: Vec<&[u8]> = group.iter().map(|(key, _)| *key).collect();
            let piece = if is_small { SMALL_KEY_ELEMENTS } else { 1 };
            fingerprints.extend(self.read_group(side, keep_alive, &keys, piece)?);
        }
        Ok(fingerprints)
    }

    /// Reads keys in shared pipelines, beginning with pieces of `piece` elements. Replies count as used memory in the
    /// server, so the size of each further piece follows from the bytes of the previous replies.
    fn read_group(
        &self,
        side: &mut Deployment<'_>,
        keep_alive: &mut dyn FnMut() -> Result<(), Failure>,
        keys: &[&[u8]],
        mut piece: usize,
    ) -> Result<Vec<Fingerprint>, Failure> {
        let budget = PIPELINE_BYTES as usize;
        let now = || self.started.elapsed().as_millis() as i64;
        let mut fingerprints = vec![Fingerprint::default(); keys.len()];
        let mut steps: Vec<(usize, Step)> = (0..keys.len()).map(|at| (at, Step::Type)).collect();
        while !steps.is_empty() {
            let elements = (PIPELINE_ELEMENTS / steps.len()).max(PIECE_ELEMENTS_MIN).min(piece);
            let mut round =
                Round { elements, bytes: budget.div_ceil(steps.len()).max(PIECE_BYTES_MIN), window: Expiry(now(), 0) };
            steps.iter().for_each(|(at, step)| queue(side, keys[*at], step, &round, self.is_for_snapshots));
            keep_alive()?;
            let replies = side.exchange()?;
            round.window.1 = now() + 1;
            if !matches!(steps[0].1, Step::Type) {
                let bytes: usize = replies.iter().map(reply_bytes).sum();
                piece = (elements.saturating_mul(budget) / bytes.max(1)).clamp(1, 4 * elements);
            }
            for ((at, step), reply) in std::mem::take(&mut steps).into_iter().zip(&replies) {
                fingerprints[at].bytes += reply_bytes(reply) as u64;
                self.apply(&mut fingerprints[at], step, reply, &round, &mut |next| steps.push((at, next)));
            }
        }
        for fingerprint in &mut fingerprints {
            fingerprint.field_expiries.sort_by_key(|(field, _)| *field);
        }
        Ok(fingerprints)
    }

    /// Adds the reply of `step` to `fingerprint`, and passes the steps that follow from it to `next`.
    fn apply(
        &self,
        fingerprint: &mut Fingerprint,
        step: Step,
        reply: &Reply,
        round: &Round,
        next: &mut dyn FnMut(Step),
    ) {
        let expiry = |ttl: &Reply| {
            let ttl = ttl.int().filter(|ttl| *ttl >= 0)?;
            if self.is_for_snapshots {
                return Some(Expiry(ttl, ttl));
            }
            Some(Expiry(round.window.0.saturating_add(ttl), round.window.1.saturating_add(ttl)))
        };
        match (step, reply.error()) {
            // A server without HPTTL has no field TTLs.
            (Step::FieldTtls(_), Some(_)) if is_unknown(reply) => {}
            (_, Some(text)) => fingerprint.error = Some(printable(text)),
            (Step::Type, _) => {
                fingerprint.kind = text_of(reply);
                first_steps(&fingerprint.kind, self.is_for_snapshots).into_iter().for_each(next);
            }
            (Step::Ttl, _) => fingerprint.expiry = expiry(reply),
            (Step::FieldTtls(fields), _) => {
                let ttls = fields.iter().zip(reply.elements());
                fingerprint.field_expiries.extend(ttls.filter_map(|(field, ttl)| Some((hash(0, field), expiry(ttl)?))));
            }
            (Step::Groups, _) => {
                // The other fields of a group differ between a Redis master and its replica.
                for group in reply.elements() {
                    add(&mut fingerprint.groups, hash_fields(group, &["name", "last-delivered-id"]));
                    let group = group.field("name").map(bytes_of).unwrap_or_default();
                    next(Step::Pending { group, start: b"-".to_vec() });
                }
            }
            (Step::Pending { group, .. }, _) => {
                for entry in reply.elements() {
                    let [id, consumer, _idle, deliveries] = entry.elements() else { continue };
                    let deliveries = if self.has_delivery_counts { deliveries } else { &Reply::Nil };
                    add(
                        &mut fingerprint.groups,
                        [id, consumer, deliveries].into_iter().fold(hash(0, &group), hash_reply),
                    );
                }
                if let Some(start) = next_stream_id(reply, round) {
                    next(Step::Pending { group, start });
                }
            }
            (Step::Dump, _) if self.is_for_snapshots => match decoded::payload_digest(reply.text().unwrap_or_default())
            {
                Ok(digest) => fingerprint.value = digest,
                Err(error) => fingerprint.error = Some(printable(error.to_string().as_bytes())),
            },
            (step, _) => {
                fingerprint.is_opaque |= matches!(step, Step::Dump);
                apply_value(&mut fingerprint.value, step, reply, round, next);
            }
        }
    }
}

/// Returns the approximate size of a reply in the server's output buffer.
fn reply_bytes(reply: &Reply) -> usize {
    8 + reply.text().map_or(0, <[u8]>::len) + reply.elements().iter().map(reply_bytes).sum::<usize>()
}

fn first_steps(kind: &str, is_for_snapshots: bool) -> Vec<Step> {
    let (zero, lowest) = (b"0".to_vec(), b"-".to_vec());
    let mut steps = match kind {
        "none" => return Vec::new(),
        "string" => vec![Step::Bytes { offset: 0, checksum: 0 }],
        "list" => vec![Step::List(0)],
        "zset" => vec![Step::SortedSet(0)],
        "set" => vec![Step::Set(zero)],
        "hash" => vec![Step::Hash(zero)],
        "stream" => vec![Step::Entries(lowest), Step::StreamInfo, Step::Groups],
        _ if is_for_snapshots => vec![Step::Dump],
        "array" => vec![Step::Array(zero), Step::ArrayCursor],
        "ReJSON-RL" => vec![Step::Json],
        "TSDB-TYPE" => vec![Step::Samples(lowest), Step::SeriesInfo],
        "vectorset" => vec![Step::VectorNames(lowest)],
        _ => vec![Step::Dump],
    };
    steps.push(Step::Ttl);
    steps
}

fn queue(side: &mut Deployment<'_>, key: &[u8], step: &Step, round: &Round, is_for_snapshots: bool) {
    let text = |number: usize| number.to_string().into_bytes();
    let count = || text(round.elements);
    let mut send = |args: &[&[u8]]| side.queue(key, args);
    match step {
        Step::Type => send(&[b"TYPE", key]),
        Step::Ttl if is_for_snapshots => send(&[b"PEXPIRETIME", key]),
        Step::Ttl => send(&[b"PTTL", key]),
        Step::Bytes { offset, .. } => send(&[b"GETRANGE", key, &text(*offset), &text(offset + round.bytes - 1)]),
        Step::HyperLogLog => send(&[b"GETRANGE", key, b"0", &text(HLL_BYTES_MAX - 1)]),
        Step::List(at) => send(&[b"LRANGE", key, &text(*at), &text(at + round.elements - 1)]),
        Step::SortedSet(at) => send(&[b"ZRANGE", key, &text(*at), &text(at + round.elements - 1), b"WITHSCORES"]),
        Step::Set(cursor) => send(&[b"SSCAN", key, cursor, b"COUNT", &count()]),
        Step::Hash(cursor) => send(&[b"HSCAN", key, cursor, b"COUNT", &count()]),
        Step::FieldTtls(fields) => {
            let count = text(fields.len());
            let head: [&[u8]; 4] = [if is_for_snapshots { b"HPEXPIRETIME" } else { b"HPTTL" }, key, b"FIELDS", &count];
            send(&head.into_iter().chain(fields.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        }
        Step::Entries(start) => send(&[b"XRANGE", key, start, b"+", b"COUNT", &count()]),
        Step::StreamInfo => send(&[b"XINFO", b"STREAM", key]),
        Step::Groups => send(&[b"XINFO", b"GROUPS", key]),
        Step::Pending { group, start } => send(&[b"XPENDING", key, group, start, b"+", &count()]),
        Step::Array(start) => send(&[b"ARSCAN", key, start, ARRAY_END, b"LIMIT", &count()]),
        Step::ArrayCursor => send(&[b"ARNEXT", key]),
        Step::Json => send(&[b"JSON.GET", key]),
        Step::Samples(start) => send(&[b"TS.RANGE", key, start, b"+", b"COUNT", &count()]),
        Step::SeriesInfo => send(&[b"TS.INFO", key]),
        Step::VectorNames(start) => send(&[b"VRANGE", key, start, b"+", &count()]),
        Step::Vector(name) => send(&[b"VEMB", key, name]),
        Step::VectorAttributes(name) => send(&[b"VGETATTR", key, name]),
        Step::Dump => send(&[b"DUMP", key]),
    }
}

/// Like `Reader::apply`, for the steps that read the value.
fn apply_value(digest: &mut u64, step: Step, reply: &Reply, round: &Round, next: &mut dyn FnMut(Step)) {
    let (items, text) = (reply.elements(), reply.text().unwrap_or_default());
    match step {
        Step::Bytes { offset: 0, .. } if text.starts_with(b"HYLL") => next(Step::HyperLogLog),
        Step::HyperLogLog if text.len() < HLL_BYTES_MAX => add(digest, hash_hyperloglog(text)),
        Step::HyperLogLog => next(Step::Bytes { offset: text.len(), checksum: crc64::update(0, text) }),
        Step::Bytes { offset, checksum } => match (offset + text.len(), crc64::update(checksum, text)) {
            (offset, checksum) if text.len() == round.bytes => next(Step::Bytes { offset, checksum }),
            (len, checksum) => add(digest, hash_string(len, checksum)),
        },
        Step::List(start) => {
            items.iter().zip(start..).for_each(|(item, at)| add(digest, hash_reply(at as u64, item)));
            if items.len() == round.elements {
                next(Step::List(start + items.len()));
            }
        }
        Step::SortedSet(start) => {
            let pairs = items.as_chunks().0.iter();
            pairs.for_each(|[member, score]| add(digest, hash_number(hash_reply(0, member), score)));
            if items.len() == 2 * round.elements {
                next(Step::SortedSet(start + round.elements));
            }
        }
        Step::Set(_) | Step::Hash(_) => {
            let [cursor, page] = items else { return };
            let is_hash = matches!(step, Step::Hash(_));
            let entries = page.elements().chunks(if is_hash { 2 } else { 1 });
            entries.clone().for_each(|entry| add(digest, entry.iter().fold(0, hash_reply)));
            if is_hash && entries.len() > 0 {
                next(Step::FieldTtls(entries.map(|entry| bytes_of(&entry[0])).collect()));
            }
            if let Some(cursor) = cursor.text().filter(|cursor| *cursor != b"0").map(<[u8]>::to_vec) {
                next(if is_hash { Step::Hash(cursor) } else { Step::Set(cursor) });
            }
        }
        Step::Entries(_) => {
            items.iter().for_each(|entry| add(digest, hash_reply(0, entry)));
            next_stream_id(reply, round).into_iter().for_each(|id| next(Step::Entries(id)));
        }
        Step::Array(_) => {
            items.iter().for_each(|cell| add(digest, hash_reply(0, cell)));
            let last = last_position(reply, round).filter(|index| index != ARRAY_END);
            last.and_then(|index| successor(&index)).into_iter().for_each(|index| next(Step::Array(index)));
        }
        Step::Samples(_) => {
            items.iter().for_each(|sample| add(digest, hash_sample(sample)));
            let last = last_position(reply, round);
            last.and_then(|time| successor(&time)).into_iter().for_each(|time| next(Step::Samples(time)));
        }
        Step::VectorNames(_) => {
            for name in items.iter().map(bytes_of) {
                next(Step::Vector(name.clone()));
                next(Step::VectorAttributes(name));
            }
            let last = items.last().filter(|_| items.len() == round.elements);
            last.into_iter().for_each(|name| next(Step::VectorNames(after(&bytes_of(name)))));
        }
        Step::Vector(name) => add(digest, items.iter().fold(hash(0, &name), hash_number)),
        Step::VectorAttributes(name) => add(digest, hash_reply(hash(1, &name), reply)),
        Step::StreamInfo => add(digest, hash_fields(reply, &["last-generated-id"])),
        Step::SeriesInfo => add(digest, hash_series_settings(reply)),
        // Parsing removes differences in the order of members and in the notation of numbers.
        Step::Json => match serde_json::from_slice::<serde_json::Value>(text) {
            Ok(document) => add(digest, hash(0, document.to_string().as_bytes())),
            Err(_) => add(digest, hash(0, text)),
        },
        Step::Dump => add(digest, hash(0, &text[..text.len().saturating_sub(DUMP_FOOTER_BYTES)])),
        _ => add(digest, hash_reply(0, reply)),
    }
}

/// Returns the ID, index or timestamp of the last element of a full piece, or `None` if no further piece follows.
fn last_position(reply: &Reply, round: &Round) -> Option<Vec<u8>> {
    let last = reply.elements().last().filter(|_| reply.elements().len() >= round.elements)?;
    last.elements().first().map(bytes_of)
}

/// Returns the ID at which the next piece of a stream starts. Redis before 6.2 has no exclusive ranges.
fn next_stream_id(reply: &Reply, round: &Round) -> Option<Vec<u8>> {
    Some(StreamId::parse(&last_position(reply, round)?, 0)?.next()?.to_formatted().to_vec())
}

fn hash_string(len: usize, checksum: u64) -> u64 {
    hash(len as u64, &checksum.to_le_bytes())
}

/// Hashes the registers of a valid HyperLogLog, because equal ones can differ in their encoding and cached count.
fn hash_hyperloglog(string: &[u8]) -> u64 {
    let mut registers = [0; size_of::<hll::Registers>()];
    let is_valid = hll::encoding(string).is_some() && hll::merge(&mut registers, string).is_ok();
    if is_valid { hash(1, &registers) } else { hash(0, string) }
}

/// Returns the exclusive start of a range.
fn after(position: &[u8]) -> Vec<u8> {
    [b"(", position].concat()
}

fn successor(number: &[u8]) -> Option<Vec<u8>> {
    Some(str::from_utf8(number).ok()?.parse::<u64>().ok()?.checked_add(1)?.to_string().into_bytes())
}

fn add(digest: &mut u64, hash: u64) {
    *digest = digest.wrapping_add(hash);
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    // Hash twice, because XXH3 can give related results for short inputs with related seeds.
    XxHash3_64::oneshot([seed, XxHash3_64::oneshot(bytes)].map(u64::to_le_bytes).as_flattened())
}

fn hash_reply(seed: u64, reply: &Reply) -> u64 {
    match reply {
        Reply::Array(parts) => parts.iter().fold(hash(!seed, &(parts.len() as u64).to_le_bytes()), hash_reply),
        Reply::Int(_) => hash(seed, &bytes_of(reply)),
        _ => hash(seed, reply.text().unwrap_or_default()),
    }
}

/// Hashes the value of a floating-point number, because releases print different numbers of digits.
fn hash_number(seed: u64, reply: &Reply) -> u64 {
    hash_float(seed, text_of(reply).parse().unwrap_or(f64::NAN))
}

fn hash_float(seed: u64, number: f64) -> u64 {
    // Adding zero turns -0 into 0. The compact encodings of Redis do not keep the sign of zero.
    if number.is_nan() { hash(seed, b"nan") } else { hash(seed, &(number + 0.0).to_le_bytes()) }
}

fn hash_sample(sample: &Reply) -> u64 {
    let [time, value] = sample.elements() else { return 0 };
    hash_number(hash_reply(0, time), value)
}

fn hash_fields(reply: &Reply, names: &[&str]) -> u64 {
    names.iter().map(|name| reply.field(name).unwrap_or(&Reply::Nil)).fold(0, hash_reply)
}

fn hash_series_settings(info: &Reply) -> u64 {
    let mut digest = hash_fields(info, &["retentionTime", "sourceKey"]);
    for name in ["labels", "rules"] {
        let items = info.field(name).map_or(&[][..], Reply::elements);
        items.iter().for_each(|item| add(&mut digest, hash_reply(0, item)));
    }
    // Older releases show no policy if the default applies.
    let policy = info.field("duplicatePolicy").and_then(Reply::text).unwrap_or(b"block");
    hash(digest, policy)
}
