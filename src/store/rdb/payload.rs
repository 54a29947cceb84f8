//! DUMP payloads, which hold a single value or all function libraries.
//!
//! Creates the payloads of DUMP and FUNCTION DUMP, and parses them for RESTORE and FUNCTION RESTORE. The key name and
//! TTL are command arguments, not part of the payload.
//!
//! Invariants: the checksum is verified before the body is parsed.
//!
//! Counterpart in C Redis: `createDumpPayload`, `verifyDumpPayload`, `functionDumpCommand`.

use std::fmt;
use std::io::{self, Write};

use redstart_base::{copy, crc64, num};

use super::format::{
    ARRAY_VERSION, Dialect, EXPIRING_VERSION, PRODUCERS_VERSION, TEMPLATE_VERSION, VALKEY_VERSION, VERSION, kind, op,
};
use super::object::{self, Decoded, Templates};
use super::output::Output;
use super::source::Source;
use super::{RdbError, RdbErrorKind, ValueOwned, View};
use crate::value::{HashRef, Limits, ValueRef};

const FOOTER_BYTES: usize = 10;
const CHECKSUM_BYTES: usize = 8;

/// Size of the write buffer. It can be small because the destination is memory; most payloads fit and are written at
/// once.
const BUFFER_BYTES: usize = 4096;

/// The reasons for rejecting a DUMP payload. RESTORE replies with a different error for each.
#[derive(Debug)]
pub enum PayloadError {
    /// The payload is too short, or fails its checksum.
    VersionOrChecksum,
    /// The footer is valid, but the body is not a valid value.
    BadData(RdbError),
}

impl fmt::Display for PayloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PayloadError::VersionOrChecksum => f.write_str("DUMP payload version or checksum are wrong"),
            PayloadError::BadData(error) => write!(f, "Bad data format: {error}"),
        }
    }
}

impl std::error::Error for PayloadError {}

/// In-memory sink for a payload.
#[derive(Default)]
struct Payload(Vec<u8>);

impl Write for Payload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        copy::append(&mut self.0, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the DUMP payload for `value`.
pub fn dump_payload(value: View<'_>, compress: bool) -> Vec<u8> {
    dump_in(Dialect::Redis, value, compress)
}

/// Returns the DUMP payload in Valkey's format if that format differs, which is the case for hashes with field TTLs.
pub fn dump_for_valkey(value: View<'_>, compress: bool) -> Option<Vec<u8>> {
    has_field_ttls(value).then(|| dump_in(Dialect::Valkey, value, compress))
}

/// Returns the payload of a hash without the expire times of its fields, which Redis and Valkey encode differently.
pub fn dump_without_field_expiry(hash: HashRef<'_>, compress: bool) -> Vec<u8> {
    let write = || {
        let mut out = Output::new(Payload::default(), BUFFER_BYTES, true, compress);
        out.byte(kind::HASH)?;
        out.length(hash.len() as u64)?;
        for (field, value) in hash.iter() {
            out.element(field)?;
            out.element(value)?;
        }
        out.put(&(VERSION as u16).to_le_bytes())?;
        out.finish()
    };
    write().expect("writing to a Vec cannot fail").0.0
}

fn has_field_ttls(value: View<'_>) -> bool {
    matches!(value, View::Object(ValueRef::Hash(hash)) if hash.first_expire().is_some())
}

fn has_producers(value: View<'_>) -> bool {
    matches!(value, View::Object(ValueRef::Stream(stream)) if stream.persistent_producers().is_some())
}

fn dump_in(dialect: Dialect, value: View<'_>, compress: bool) -> Vec<u8> {
    const NEVER_FAILS: &str = "writing to a Vec cannot fail";
    let mut out = Output::new(Payload::default(), BUFFER_BYTES, true, compress);
    out.dialect = dialect;
    out.kind(value).expect(NEVER_FAILS);
    out.value(value).expect(NEVER_FAILS);
    let version = match dialect {
        _ if has_producers(value) => PRODUCERS_VERSION,
        _ if matches!(value, View::Object(ValueRef::Array(_))) => ARRAY_VERSION,
        _ if !has_field_ttls(value) => VERSION,
        Dialect::Redis => EXPIRING_VERSION,
        Dialect::Valkey => VALKEY_VERSION,
    };
    let version = u16::try_from(version).expect("the version fits in 16 bits");
    out.put(&version.to_le_bytes()).expect(NEVER_FAILS);
    out.finish().expect(NEVER_FAILS).0.0
}

/// Parses a payload for RESTORE. The checksum is verified only if `checksum` is set.
pub fn parse_payload(payload: &[u8], limits: &Limits, checksum: bool) -> Result<ValueOwned, PayloadError> {
    let (body, version) = checked_body(payload, checksum).ok_or(PayloadError::VersionOrChecksum)?;
    let marker_len = usize::from(is_protected_from_eviction(payload));
    parse_body(&body[marker_len..], version, limits).map_err(PayloadError::BadData)
}

/// Returns true if the payload begins with the marker that BLESS sets in Redis 8.12. `parse_payload` skips it.
pub fn is_protected_from_eviction(payload: &[u8]) -> bool {
    let has_marker = payload.len() > FOOTER_BYTES && payload[0] == op::NO_EVICT;
    has_marker
        && payload_version(payload).is_some_and(|version| (TEMPLATE_VERSION + 1..VALKEY_VERSION).contains(&version))
}

/// Returns the RDB version in the payload's footer.
fn payload_version(payload: &[u8]) -> Option<u32> {
    let footer = payload.last_chunk::<FOOTER_BYTES>()?;
    Some(u32::from(footer[0]) | u32::from(footer[1]) << 8)
}

/// Returns true if the checksum is zero, which means that none was computed. Redis 8 sends such payloads when it migrates
/// a slot atomically.
pub fn lacks_checksum(payload: &[u8]) -> bool {
    payload.ends_with(&[0; CHECKSUM_BYTES])
}

/// How a payload must be converted so that Redis 7.0 can read it.
pub enum DowngradedPayload {
    /// Redis 7.0 can read the payload as it is.
    Unchanged,
    /// The payload with a new footer: an older version, or a checksum where it had none.
    NewFooter(Vec<u8>),
    /// The payload uses a newer encoding, so the caller must dump the value again.
    NeedsRedump,
}

pub fn downgrade_payload(payload: &[u8]) -> DowngradedPayload {
    let code = payload.first().copied().unwrap_or_default();
    if payload_version(payload) <= Some(VERSION) {
        return match payload_version(payload) {
            Some(version) if lacks_checksum(payload) => DowngradedPayload::NewFooter(with_footer(payload, version)),
            _ => DowngradedPayload::Unchanged,
        };
    }
    if code > kind::STREAM_2 {
        return DowngradedPayload::NeedsRedump;
    }
    DowngradedPayload::NewFooter(with_footer(payload, VERSION))
}

/// Returns a FUNCTION DUMP payload with the version of Redis 7.0, or `None` if the version is not newer than that.
pub fn downgrade_functions(payload: &[u8]) -> Option<Vec<u8>> {
    (payload_version(payload) > Some(VERSION)).then(|| with_footer(payload, VERSION))
}

/// Returns the DUMP payload with its footer replaced by `version` and a recomputed checksum.
fn with_footer(payload: &[u8], version: u32) -> Vec<u8> {
    let mut bytes = payload[..payload.len() - FOOTER_BYTES].to_vec();
    bytes.extend_from_slice(&u16::try_from(version).expect("the version fits in 16 bits").to_le_bytes());
    let sum = crc64::update(0, &bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    bytes
}

/// Verifies the payload's checksum. Returns the body and the version.
fn checked_body(payload: &[u8], checksum: bool) -> Option<(&[u8], u32)> {
    let version = payload_version(payload)?;
    let (body, footer) = payload.split_at(payload.len() - FOOTER_BYTES);
    let stored = &footer[FOOTER_BYTES - CHECKSUM_BYTES..];
    let computed = crc64::update(0, &payload[..payload.len() - CHECKSUM_BYTES]);
    (!checksum || computed.to_le_bytes() == stored).then_some((body, version))
}

fn parse_body(body: &[u8], version: u32, limits: &Limits) -> Result<ValueOwned, RdbError> {
    let dialect = Dialect::of_payload(version);
    let mut source = Source::new(body, false, Some(body.len() as u64));
    let code = source.byte()?;
    if !dialect.has_type(code) && version > dialect.newest_known_version() {
        return source.fail(RdbErrorKind::NewerRecord(code));
    }
    let value = if code == kind::STRING {
        let mut bytes = Vec::new();
        source.string()?.store(&mut bytes);
        num::parse_i64(&bytes).map_or(ValueOwned::Bytes(bytes), ValueOwned::Int)
    } else {
        let templates = Templates::default();
        match source.observed(&mut |_| Ok(()), |source| object::decode(source, code, dialect, &templates, limits))? {
            Decoded::Value(value) => ValueOwned::Object(Box::new(value)),
            Decoded::Repaired(_) => {
                return source.fail(RdbErrorKind::BadValue("the stream length does not match the number of entries"));
            }
            Decoded::Empty => return source.fail(RdbErrorKind::EmptyValue),
            Decoded::UnknownModule(name) => return source.fail(RdbErrorKind::ModuleType(name)),
            Decoded::Unsupported => return source.fail(RdbErrorKind::UnsupportedType(code)),
        }
    };
    match source.left() {
        Some(left @ 1..) => source.fail(RdbErrorKind::TrailingBytes(left)),
        _ => Ok(value),
    }
}

/// The reasons for rejecting a FUNCTION RESTORE payload.
#[derive(Debug)]
pub enum FunctionsError {
    /// The payload is too short, or fails its checksum.
    VersionOrChecksum,
    /// The payload contains an item that is not a function library.
    NoFunction,
    /// A library in the format of the Redis 7.0 release candidates.
    PreRelease,
    /// The footer is valid, but the body is malformed.
    BadData(RdbError),
}

/// Returns the FUNCTION DUMP payload for these library sources.
pub fn dump_functions<'a>(sources: impl Iterator<Item = &'a [u8]>, compress: bool) -> Vec<u8> {
    const NEVER_FAILS: &str = "writing to a Vec cannot fail";
    let mut out = Output::new(Payload::default(), BUFFER_BYTES, true, compress);
    for source in sources {
        out.byte(op::FUNCTION).expect(NEVER_FAILS);
        out.string(source).expect(NEVER_FAILS);
    }
    let version = u16::try_from(VERSION).expect("the version fits in 16 bits");
    out.put(&version.to_le_bytes()).expect(NEVER_FAILS);
    out.finish().expect(NEVER_FAILS).0.0
}

/// Returns the library sources in a FUNCTION DUMP payload.
pub fn parse_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, FunctionsError> {
    let (body, _) = checked_body(payload, true).ok_or(FunctionsError::VersionOrChecksum)?;
    let mut source = Source::new(body, false, Some(body.len() as u64));
    let mut sources = Vec::new();
    while source.left() != Some(0) {
        match source.byte().map_err(FunctionsError::BadData)? {
            op::FUNCTION => {
                let mut code = Vec::new();
                source.string().map_err(FunctionsError::BadData)?.store(&mut code);
                sources.push(code);
            }
            op::FUNCTION_PRE_GA => return Err(FunctionsError::PreRelease),
            _ => return Err(FunctionsError::NoFunction),
        }
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn function_dump_payload_round_trips() {
        let sources = [&b"#!lua name=a\n"[..], &b"x".repeat(5000)];
        for compress in [false, true] {
            let payload = dump_functions(sources.into_iter(), compress);
            assert_eq!(parse_functions(&payload).unwrap(), sources);
            for cut in 0..payload.len() {
                assert!(parse_functions(&payload[..cut]).is_err(), "{cut}");
            }
        }
        assert_eq!(dump_functions(std::iter::empty(), true), b"\n\0\x5d\x9b\\@\x0f\x7f\xa2\xda");
        let value = dump_payload(View::Str(b"v"), true);
        assert_matches!(parse_functions(&value), Err(FunctionsError::NoFunction));
    }
}
