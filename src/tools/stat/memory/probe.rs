//! `Probe`: lists and measures the keys of one database, in short pipelines.
//!
//! Invariants: no value is read, and no access time changes. Only one pipeline is in flight, so other clients wait for
//! at most one.

use std::thread;
use std::time::Instant;

use redstart_base::resp::reader::Element;

use super::Effort;
use crate::connection::elements;
use crate::stat::sample::Connection;

/// The number of keys in one pipeline, and in one reply of SCAN. Each takes the server about a millisecond.
pub const BATCH_KEYS: usize = 200;
const SCAN_COUNT: &[u8] = b"2000";
/// The number of elements from which Redis estimates the size of a collection. Its default of 5 is too few if the
/// elements differ in size.
const ELEMENT_SAMPLES: &[u8] = b"32";
/// A collection of this size is measured again from more elements, because its error would distort a whole prefix.
const LARGE_BYTES: u64 = 256 << 10;
const LARGE_ELEMENT_SAMPLES: &[u8] = b"2000";
/// The number of such collections in one pipeline.
const BATCH_LARGE_KEYS: usize = 10;

#[derive(Clone, Debug)]
pub struct Key {
    pub database: u32,
    pub name: Vec<u8>,
    pub kind: String,
    pub bytes: u64,
    pub has_ttl: bool,
}

/// The keys of one database.
pub trait Keys {
    /// Returns up to `BATCH_KEYS` random names, which may repeat.
    fn random(&mut self) -> Result<Vec<Vec<u8>>, String>;

    /// Passes some names to `visit`, like SCAN. Returns the next cursor, which is 0 at the end.
    fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8])) -> Result<u64, String>;

    /// Measures up to `BATCH_KEYS` keys. Omits those that have been deleted or migrated.
    fn measure(&mut self, names: &[Vec<u8>]) -> Result<Vec<Key>, String>;
}

pub struct Probe<'a> {
    conn: &'a mut Connection,
    database: u32,
    effort: Effort,
}

impl<'a> Probe<'a> {
    pub fn select(conn: &'a mut Connection, database: u32, effort: Effort) -> Result<Probe<'a>, String> {
        conn.call_checked(&[b"SELECT", database.to_string().as_bytes()])?;
        Ok(Probe { conn, database, effort })
    }

    fn pipeline<'w>(&mut self, commands: impl Iterator<Item = Vec<&'w [u8]>>) -> Result<Vec<u8>, String> {
        let commands: Vec<_> = commands.collect();
        let begun = Instant::now();
        let replies = self.conn.pipeline(&commands)?;
        thread::sleep(begun.elapsed() * self.effort.pause_factor);
        Ok(replies)
    }

    fn measure_large_collections(&mut self, keys: &mut [Key]) -> Result<(), String> {
        let mut large: Vec<_> =
            keys.iter_mut().filter(|key| key.bytes >= LARGE_BYTES && key.kind != "string").collect();
        for batch in large.chunks_mut(BATCH_LARGE_KEYS) {
            let commands =
                batch.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", &key.name, b"SAMPLES", LARGE_ELEMENT_SAMPLES]);
            let replies = self.pipeline(commands)?;
            for (key, reply) in batch.iter_mut().zip(elements(&replies)) {
                if let Element::Int(bytes @ 0..) = reply {
                    key.bytes = bytes as u64;
                }
            }
        }
        Ok(())
    }
}

/// Returns the first error among `replies`, unless it only says that a key is now on another node.
fn check(replies: &[Element<'_>]) -> Result<(), String> {
    let is_redirect = |text: &[u8]| [&b"MOVED "[..], b"ASK "].iter().any(|code| text.starts_with(code));
    replies.iter().try_for_each(|reply| match reply {
        Element::Error(text) if !is_redirect(text) => Err(String::from_utf8_lossy(text).into_owned()),
        _ => Ok(()),
    })
}

impl Keys for Probe<'_> {
    fn random(&mut self) -> Result<Vec<Vec<u8>>, String> {
        let replies = self.pipeline((0..BATCH_KEYS).map(|_| vec![&b"RANDOMKEY"[..]]))?;
        let replies = elements(&replies);
        check(&replies)?;
        let name = |reply: &Element<'_>| if let Element::Bulk(name) = reply { Some(name.to_vec()) } else { None };
        Ok(replies.iter().filter_map(name).collect())
    }

    fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8])) -> Result<u64, String> {
        let cursor = cursor.to_string();
        let reply = self.pipeline([vec![&b"SCAN"[..], cursor.as_bytes(), b"COUNT", SCAN_COUNT]].into_iter())?;
        let reply = elements(&reply);
        check(&reply[..reply.len().min(1)])?;
        let unexpected = || "unexpected reply to SCAN".to_owned();
        let [Element::Array(2), Element::Bulk(cursor), Element::Array(_), names @ ..] = &reply[..] else {
            return Err(unexpected());
        };
        for name in names {
            if let Element::Bulk(name) = name {
                visit(name);
            }
        }
        redstart_base::num::parse_u64(cursor).ok_or_else(unexpected)
    }

    fn measure(&mut self, names: &[Vec<u8>]) -> Result<Vec<Key>, String> {
        let samples: &[u8] = if self.effort.is_exact() { b"0" } else { ELEMENT_SAMPLES };
        let commands = names.iter().map(Vec::as_slice).flat_map(|name| {
            let usage: Vec<&[u8]> = vec![b"MEMORY", b"USAGE", name, b"SAMPLES", samples];
            [usage, vec![&b"TYPE"[..], name], vec![&b"PTTL"[..], name]]
        });
        let replies = self.pipeline(commands)?;
        let replies = elements(&replies);
        check(&replies)?;
        let key = |(name, replies): (&Vec<u8>, &[Element<'_>])| match *replies {
            // PTTL returns -1 for a key without a TTL, and -2 for a missing key.
            [Element::Int(bytes @ 0..), Element::Status(kind), Element::Int(ttl @ -1..)] => Some(Key {
                database: self.database,
                name: name.clone(),
                kind: String::from_utf8_lossy(kind).into_owned(),
                bytes: bytes as u64,
                has_ttl: ttl >= 0,
            }),
            _ => None,
        };
        let mut keys: Vec<Key> = names.iter().zip(replies.chunks(3)).filter_map(key).collect();
        if !self.effort.is_exact() {
            self.measure_large_collections(&mut keys)?;
        }
        Ok(keys)
    }
}
