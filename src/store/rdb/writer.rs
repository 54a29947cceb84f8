//! Streaming writer for RDB files.
//!
//! `Writer` emits the file structure (magic, aux fields, database selectors, end marker and checksum) and the entries
//! with their expire times and LRU/LFU data. The caller selects the entries. `Writer::new` allocates the buffers, so
//! call it before forking the child that writes.
//!
//! Invariants: nothing is allocated per key. After an error, both the file and the writer are unusable.
//!
//! Counterpart in C Redis: `rdbSaveRio`, `rdbSaveDb`, `rdbSaveKeyValuePair`.

use std::io::{self, Write};

use redstart_base::buffered::{BUFFER_BYTES, Progress};
use redstart_base::millis::Millis;

use super::format::{Dialect, TEMPLATE_VERSION, VALKEY_VERSION, op};
use super::output::Output;
use super::{View, WriteOptions};
use crate::value::ValueRef;
use crate::value::module::{AuxPosition, ItemWriter};

pub struct Writer<W> {
    out: Output<W>,
    keys: u64,
    /// The progress that `progress_every` last returned to the caller.
    reported: Progress,
}

/// An entry's eviction metadata, which is saved only under an LRU or LFU policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The LRU idle time in seconds.
    Idle(u64),
    /// The logarithmic LFU counter, after decay for the elapsed time.
    Frequency(u8),
}

/// The aux fields that each file begins with.
#[derive(Clone, Debug)]
pub struct AuxFields<'a> {
    pub redis_version: &'a str,
    pub created: Millis,
    pub used_memory: u64,
    pub replication: Option<ReplicationAux<'a>>,
    /// True if the file is the base of an AOF.
    pub aof_base: bool,
}

/// The position in the replication stream that a snapshot corresponds to.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationAux<'a> {
    pub stream_db: i64,
    pub id: &'a str,
    pub offset: i64,
}

impl<W: Write> Writer<W> {
    /// Creates a writer and buffers the file header.
    ///
    /// # Panics
    /// Panics unless `options.version` is `VALKEY_VERSION` or between 9 and `TEMPLATE_VERSION`.
    pub fn new(sink: W, options: WriteOptions) -> Writer<W> {
        let valkey = options.version == VALKEY_VERSION;
        assert!(valkey || (9..=TEMPLATE_VERSION).contains(&options.version), "RDB version {}", options.version);
        let mut out = Output::new(sink, BUFFER_BYTES, options.checksum, options.compress);
        out.dialect = if valkey { Dialect::Valkey } else { Dialect::Redis };
        let magic = if valkey { format!("VALKEY{VALKEY_VERSION:03}") } else { format!("REDIS{:04}", options.version) };
        out.put(magic.as_bytes()).expect("an empty buffer has room for the magic");
        Writer { out, keys: 0, reported: Progress::default() }
    }

    /// Writes the standard aux fields of Redis 7.0, in the same order.
    pub fn aux_fields(&mut self, fields: &AuxFields<'_>) -> io::Result<()> {
        self.aux(b"redis-ver", fields.redis_version.as_bytes())?;
        self.aux_int(b"redis-bits", i64::from(usize::BITS))?;
        self.aux_int(b"ctime", fields.created.secs())?;
        self.aux_int(b"used-mem", i64::try_from(fields.used_memory).unwrap_or(i64::MAX))?;
        if let Some(replication) = fields.replication {
            self.aux_int(b"repl-stream-db", replication.stream_db)?;
            self.aux(b"repl-id", replication.id.as_bytes())?;
            self.aux_int(b"repl-offset", replication.offset)?;
        }
        self.aux_int(b"aof-base", i64::from(fields.aof_base))
    }

    /// Writes an aux field. Readers ignore unknown fields.
    pub fn aux(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.out.byte(op::AUX)?;
        self.out.string(name)?;
        self.out.string(value)
    }

    pub(crate) fn aux_int(&mut self, name: &[u8], value: i64) -> io::Result<()> {
        self.out.byte(op::AUX)?;
        self.out.string(name)?;
        self.out.int(value)
    }

    /// Writes a module's record that belongs to no key. `save` supplies its items.
    pub fn module_aux(
        &mut self,
        name: &str,
        version: u16,
        position: AuxPosition,
        save: impl FnOnce(&mut dyn ItemWriter),
    ) -> io::Result<()> {
        self.out.byte(op::MODULE_AUX)?;
        self.out.module_items(name, version, |items| {
            items.unsigned(position as u64);
            save(items);
        })
    }

    /// Writes a function library. Libraries must precede the first database.
    pub fn function(&mut self, source: &[u8]) -> io::Result<()> {
        self.out.byte(op::FUNCTION)?;
        self.out.string(source)
    }

    /// Starts database `id`, which has `keys` keys, `expires` of them with a TTL. Writes nothing for an empty database.
    pub fn begin_db(&mut self, id: u64, keys: u64, expires: u64) -> io::Result<()> {
        if keys == 0 {
            return Ok(());
        }
        self.out.byte(op::SELECT_DB)?;
        self.out.length(id)?;
        self.out.byte(op::RESIZE_DB)?;
        self.out.length(keys)?;
        self.out.length(expires)
    }

    #[inline]
    pub fn entry(
        &mut self,
        key: &[u8],
        value: View<'_>,
        expire: Option<Millis>,
        access: Option<Access>,
    ) -> io::Result<()> {
        if let Some(at) = expire {
            let [a, b, c, d, e, f, g, h] = at.0.to_le_bytes();
            self.out.put(&[op::EXPIRE_MS, a, b, c, d, e, f, g, h])?;
        }
        match access {
            Some(Access::Idle(seconds)) => {
                self.out.byte(op::IDLE)?;
                self.out.length(seconds)?;
            }
            Some(Access::Frequency(counter)) => self.out.put(&[op::FREQ, counter])?,
            None => {}
        }
        self.out.kind(value)?;
        self.out.string(key)?;
        match value {
            View::Object(ValueRef::Module(value)) => self.out.module_value(key, value)?,
            _ => self.out.value(value)?,
        }
        self.keys += 1;
        Ok(())
    }

    pub fn progress(&self) -> Progress {
        Progress { keys: self.keys, bytes: self.out.position() }
    }

    /// Returns the progress if it has advanced by `keys` keys or `bytes` bytes since the last report. Cheap enough to
    /// call after each entry.
    #[inline]
    pub fn progress_every(&mut self, keys: u64, bytes: u64) -> Option<Progress> {
        let now = self.progress();
        self.reported.step(now, keys, bytes)
    }

    /// Writes the end marker and the checksum. Returns the sink and the number of bytes written. The caller must fsync.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.out.byte(op::EOF)?;
        self.out.finish()
    }
}
