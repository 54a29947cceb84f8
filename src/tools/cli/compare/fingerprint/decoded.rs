//! The fingerprint of a value that this program has decoded, from a snapshot or a DUMP payload.
//!
//! Invariants: it equals the fingerprint that `Reader::for_snapshots` reads from a server with the same value.
//!
//! Counterpart in C Redis: none.

use redstart_base::crc64;
use redstart_base::millis::Millis;
use redstart_store::rdb::{self, PayloadError, ReadOptions};
use redstart_store::value::module::ItemWriter;
use redstart_store::value::stream::StreamId;
use redstart_store::value::{DigitBuf, Elem, HashRef, Stream, ValueRef, View};

use super::{Expiry, Fingerprint, HLL_BYTES_MAX, add, hash, hash_float, hash_hyperloglog, hash_reply, hash_string};
use crate::cli::reply::Reply;

impl Fingerprint {
    /// Returns the fingerprint that a saved key has at the time `now`, by which the key or its fields may have expired.
    pub fn of_saved(value: View<'_>, expire_time: Option<Millis>, now: Millis) -> Fingerprint {
        if is_expired(expire_time, now) {
            return Fingerprint::absent();
        }
        let mut fingerprint = Fingerprint {
            kind: "string".to_owned(),
            expiry: expire_time.map(|time| Expiry(time.0, time.0)),
            ..Fingerprint::default()
        };
        match value {
            View::Int(number) => fingerprint.value = string_digest(number.to_string().as_bytes()),
            View::Str(bytes) => fingerprint.value = string_digest(bytes),
            View::Object(ValueRef::Hash(fields)) if fields.iter_with_expires().all(|(.., at)| is_expired(at, now)) => {
                return Fingerprint::absent();
            }
            View::Object(object) => fingerprint.set_object(object, now),
        }
        fingerprint
    }

    fn set_object(&mut self, object: ValueRef<'_>, now: Millis) {
        object.type_name().clone_into(&mut self.kind);
        let digest = &mut self.value;
        match object {
            ValueRef::List(list) => {
                let mut index = 0;
                list.for_each(|element| {
                    add(digest, hash_element(index, element));
                    index += 1;
                });
            }
            ValueRef::Set(set) => set.iter().for_each(|member| add(digest, hash_element(0, member))),
            ValueRef::Zset(zset) => {
                zset.iter().for_each(|(member, score)| add(digest, hash_float(hash_element(0, member), score)));
            }
            ValueRef::Hash(fields) => self.add_fields(fields, now),
            ValueRef::Stream(stream) => self.add_stream(stream),
            ValueRef::Array(array) => {
                array.iter().for_each(|(index, element)| add(digest, hash_element(index, element)));
                add(digest, hash(array.cursor().unwrap_or(u64::MAX), b"cursor"));
            }
            // The digest of a t-digest has only its size and range, so different distributions would count as equal.
            ValueRef::Module(value) if self.kind == "TDIS-TYPE" => {
                value.with(|value| value.save(&mut ItemHasher(digest)))
            }
            ValueRef::Module(value) => value.with(|value| value.digest(&mut ItemHasher(digest))),
        }
    }

    fn add_fields(&mut self, fields: HashRef<'_>, now: Millis) {
        for (field, value, expire_time) in fields.iter_with_expires().filter(|(.., at)| !is_expired(*at, now)) {
            let field = hash_element(0, field);
            add(&mut self.value, hash_element(field, value));
            self.field_expiries.extend(expire_time.map(|time| (field, Expiry(time.0, time.0))));
        }
        self.field_expiries.sort_by_key(|(field, _)| *field);
    }

    fn add_stream(&mut self, stream: &Stream) {
        let bulk = |element: Elem<'_>| Reply::Bulk(element.to_bytes(&mut DigitBuf::default()).to_vec());
        for entry in stream.log().range(StreamId::MIN, StreamId::MAX) {
            let id = Reply::Bulk(entry.id.to_formatted().to_vec());
            let pairs = entry.pairs().flat_map(|(field, value)| [bulk(field), bulk(value)]).collect();
            add(&mut self.value, hash_reply(0, &Reply::Array(vec![id, Reply::Array(pairs)])));
        }
        add(&mut self.value, hash(0, &stream.log().last_id().to_formatted()));
        for (name, group) in stream.groups() {
            let name = hash(0, name);
            add(&mut self.groups, hash(name, &group.last_id.to_formatted()));
            for (id, pending) in group.pending() {
                let delivery = hash(hash(name, &id.to_formatted()), group.consumer(pending.consumer).name());
                add(&mut self.groups, hash(delivery, pending.delivery_count.to_string().as_bytes()));
            }
        }
    }
}

/// Returns the digest of the value in a DUMP payload.
pub(super) fn payload_digest(payload: &[u8]) -> Result<u64, PayloadError> {
    let value = rdb::parse_payload(payload, &ReadOptions::default().limits, false)?;
    Ok(Fingerprint::of_saved(value.as_ref(), None, Millis(0)).value)
}

fn is_expired(expire_time: Option<Millis>, now: Millis) -> bool {
    expire_time.is_some_and(|time| time <= now)
}

fn string_digest(bytes: &[u8]) -> u64 {
    if bytes.starts_with(b"HYLL") && bytes.len() < HLL_BYTES_MAX {
        return hash_hyperloglog(bytes);
    }
    hash_string(bytes.len(), crc64::update(0, bytes))
}

fn hash_element(seed: u64, element: Elem<'_>) -> u64 {
    hash(seed, element.to_bytes(&mut DigitBuf::default()))
}

/// Hashes the items of a module value in their order.
struct ItemHasher<'a>(&'a mut u64);

impl ItemWriter for ItemHasher<'_> {
    fn unsigned(&mut self, value: u64) {
        self.string(&value.to_le_bytes());
    }

    fn float(&mut self, value: f32) {
        self.double(value.into());
    }

    fn double(&mut self, value: f64) {
        *self.0 = hash_float(*self.0, value);
    }

    fn string(&mut self, bytes: &[u8]) {
        *self.0 = hash(*self.0, bytes);
    }
}
