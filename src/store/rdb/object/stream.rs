//! Decoding of streams: listpack nodes, metadata, consumer groups and idempotent producers.
//!
//! The stream loader in `value::stream` validates the contents.
//!
//! Counterpart in C Redis: the stream branch of `rdbLoadObject`.
//!
//! ```text
//! nodes      length (string of 16 bytes: first id; string: a listpack)...
//! metadata   length: entry count; id: last id
//!            from type 19: id: first id; id: max deleted id; length: entries added
//! groups     length (string: name; id: last delivered; from 19: length: entries read; pending; consumers;
//!            27: released)...
//! pending    length (16 bytes: id; 8 bytes: delivery time; length: delivery count)...
//! consumers  length (string: name; 8 bytes: seen time; from 21: 8 bytes: active time; length (16 bytes: id)...)...
//! released   length (16 bytes: id)...      entries that XNACK released from their consumers
//! producers  from 26, the deduplication state of idempotent XADD: length: seconds; length: entries per producer;
//!            length (string: name; length (string; id)...)...; length: entries; length: duplicates
//!
//! id         two lengths: milliseconds, sequence. Times are Unix milliseconds, little endian.
//! ```

use std::io::Read;

use redstart_base::num::MAX_DECIMAL_LEN;

use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::source::{Result, Source};
use crate::value::Stream;
use crate::value::stream::{IdmpLimits, Producers, StreamId, StreamLoader, StreamMeta};

/// Returns the stream, and whether its stored entry count was wrong. Previews of Redis 5 did not decrement the count on
/// XDEL, and later releases load and save the wrong count unchanged.
pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, defaults: IdmpLimits) -> Result<(Stream, bool)> {
    let mut loading = StreamLoader::new();
    let mut digits = [0; MAX_DECIMAL_LEN];
    let mut first = Vec::new();
    for _ in 0..source.count()? {
        source.string()?.store(&mut first);
        let Ok(first) = <&[u8; 16]>::try_from(&first[..]) else {
            return source.fail(Kind::BadValue("a stream node key is not a valid id"));
        };
        let fault = loading.node(StreamId::from_bytes(first), source.string()?.bytes(&mut digits));
        fault.or_else(|reason| source.fail(Kind::CorruptEncoding { value: "Stream", encoding: "listpack", reason }))?;
    }
    decode_after_nodes(source, code, loading, defaults)
}

/// Consumes a stream without decoding its nodes.
pub(in crate::rdb) fn skip<R: Read>(source: &mut Source<R>, code: u8) -> Result<()> {
    for _ in 0..source.count()? {
        source.skip_stored_string()?;
        source.skip_stored_string()?;
    }
    decode_after_nodes(source, code, StreamLoader::new(), IdmpLimits::DEFAULT).map(drop)
}

fn decode_after_nodes<R: Read>(
    source: &mut Source<R>,
    code: u8,
    mut loading: StreamLoader,
    defaults: IdmpLimits,
) -> Result<(Stream, bool)> {
    let (stored_length, length) = (source.length()?, loading.entry_count());
    let last_id = id(source)?;
    let added = if code == kind::STREAM {
        None
    } else {
        id(source)?;
        Some((id(source)?, source.length()?))
    };
    let fault = loading.meta(StreamMeta { length, last_id, added });
    checked(source, fault)?;
    for _ in 0..source.count()? {
        group(source, code, &mut loading)?;
    }
    let mut stream = loading.finish();
    if code >= kind::STREAM_4 {
        let producers = producers(source, defaults)?;
        // Redis writes this section for every stream.
        if producers.must_persist() || producers.added > 0 {
            *stream.producers_or_create(defaults) = producers;
        }
    }
    Ok((stream, stored_length != length))
}

fn producers<R: Read>(source: &mut Source<R>, defaults: IdmpLimits) -> Result<Producers> {
    let limits = IdmpLimits { duration_secs: source.length()?, max_size: source.length()? };
    if !limits.are_valid() {
        return source.fail(Kind::BadValue("a stream's IDMP duration or size is out of range"));
    }
    let (mut producers, mut name, mut iid) = (Producers::new(defaults), Vec::new(), Vec::new());
    producers.set_limits(limits, defaults);
    for _ in 0..source.count()? {
        source.string()?.store(&mut name);
        for _ in 0..source.count()? {
            source.string()?.store(&mut iid);
            if name.is_empty() || iid.is_empty() || producers.find(&name, &iid).is_some() {
                return source.fail(Kind::BadValue("a stream has an empty or duplicate idempotent ID"));
            }
            producers.insert(&name, &iid, id(source)?);
        }
    }
    (producers.added, producers.duplicates) = (source.length()?, source.length()?);
    Ok(producers)
}

fn checked<R: Read, T>(source: &Source<R>, result: std::result::Result<T, &'static str>) -> Result<T> {
    result.or_else(|reason| source.fail(Kind::BadValue(reason)))
}

fn id<R: Read>(source: &mut Source<R>) -> Result<StreamId> {
    Ok(StreamId { ms: source.length()?, seq: source.length()? })
}

fn time<R: Read>(source: &mut Source<R>) -> Result<i64> {
    source.array().map(i64::from_le_bytes)
}

fn group<R: Read>(source: &mut Source<R>, code: u8, loading: &mut StreamLoader) -> Result<()> {
    let mut name = Vec::new();
    source.string()?.store(&mut name);
    let last_id = id(source)?;
    // An unknown count (-1) is stored as a length with all bits set.
    let entries_read = if code == kind::STREAM { None } else { Some(source.length()? as i64) };
    let made = loading.group(&name, last_id, entries_read);
    let mut group = checked(source, made)?;
    for _ in 0..source.count()? {
        let id = StreamId::from_bytes(&source.array()?);
        let (delivered, count) = (time(source)?, source.length()?);
        checked(source, group.pending(id, delivered, count))?;
    }
    for _ in 0..source.count()? {
        source.string()?.store(&mut name);
        let seen = time(source)?;
        let active = if code >= kind::STREAM_3 { Some(time(source)?) } else { None };
        let consumer = checked(source, group.consumer(&name, seen, active))?;
        for _ in 0..source.count()? {
            let id = StreamId::from_bytes(&source.array()?);
            checked(source, group.assign(consumer, id))?;
        }
    }
    if code == kind::STREAM_5 {
        for _ in 0..source.count()? {
            let id = StreamId::from_bytes(&source.array()?);
            checked(source, group.assign_released(id))?;
        }
    }
    checked(source, group.finish())
}
