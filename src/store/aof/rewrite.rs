//! Serializes a dataset as commands, for a base file in AOF format.
//!
//! `Writer` emits the shortest commands that rebuild each key, with collections in batches. The caller selects the
//! keys. `Writer::new` allocates the buffer, so call it before forking the child that writes.
//!
//! Invariants: the output is byte-identical to that of Redis 7.0 wherever the element order is defined. Hash field
//! TTLs and stream producers, which Redis 7.0 lacks, follow their key. Pending entries of deleted messages, which
//! Redis loses, precede it. Nothing is allocated per key, except for module types. After an error, both the file and
//! the writer are unusable.
//!
//! Counterpart in C Redis: `rewriteAppendOnlyFileRio` and its callees.
//!
//! ```text
//! SELECT 0
//! SET key value                                    PEXPIREAT key ms      after any key with a TTL
//! RPUSH key element...         64 at most          SADD key member...
//! ZADD key score member...     64 members          HMSET key field value...
//! XADD key id field value...   one by one          XSETID key id ENTRIESADDED n MAXDELETEDID id
//! XGROUP CREATE key group id ENTRIESREAD n         XGROUP CREATECONSUMER key group consumer
//! XCLAIM key group consumer 0 id TIME ms RETRYCOUNT n JUSTID FORCE
//! XCFGSET key IDMP-DURATION s IDMP-MAXSIZE n       XIDMPRECORD key producer iid id
//! HPEXPIREAT key ms FIELDS 1 field                 RESTORE key 0 payload, unless a module type has its own commands
//! ```

use std::io::{self, Write};

use redstart_base::buffered::{BUFFER_BYTES, Buffered, Progress};
use redstart_base::float;
use redstart_base::millis::Millis;
use redstart_base::num;

use crate::rdb;
use crate::value::module::{CommandWriter, ModuleRef};
use crate::value::stream::{Group, Producers, StreamId};
use crate::value::{ArrayRef, HashRef, ListRef, SetRef, Stream, ValueRef, View, ZsetRef};

/// Maximum number of elements per command.
const BATCH: usize = 64;
/// Collections larger than this are written one element per command, because a batch might exceed the reader's 4 GiB
/// command buffer.
const BATCHED_BYTES: usize = 3 << 30;
/// The largest stream that is written as one RESTORE. Its payload stays below the default `proto-max-bulk-len`.
const RESTORED_BYTES: usize = 256 << 20;
/// Maximum length of a header line: prefix byte, number and CRLF.
const LINE_BYTES: usize = 1 + num::MAX_DECIMAL_LEN + 2;

pub struct Writer<W> {
    out: Output<W>,
    keys: u64,
    /// The key and byte counts that `progress_every` last returned.
    reported: Progress,
}

impl<W: Write> Writer<W> {
    pub fn new(sink: W) -> Writer<W> {
        let out = Output { out: Buffered::new(sink, BUFFER_BYTES), number: Vec::with_capacity(64) };
        Writer { out, keys: 0, reported: Progress::default() }
    }

    /// Writes a timestamp annotation for the commands that follow (`aof-timestamp-enabled`).
    pub fn timestamp(&mut self, unix_secs: i64) -> io::Result<()> {
        self.out.put(b"#TS:")?;
        self.out.put(num::format_i64(unix_secs, &mut [0; num::MAX_DECIMAL_LEN]))?;
        self.out.put(b"\r\n")
    }

    /// Writes a function library. Libraries must precede the first database.
    pub fn function(&mut self, source: &[u8]) -> io::Result<()> {
        self.out.words(&[b"FUNCTION", b"LOAD", source])
    }

    /// Writes a command that belongs to no key. Before the first database, it runs in database 0.
    pub fn command(&mut self, words: &[&[u8]]) -> io::Result<()> {
        self.out.words(words)
    }

    /// Starts database `id`, which has `keys` keys. Writes nothing for an empty database.
    pub fn begin_db(&mut self, id: u64, keys: u64) -> io::Result<()> {
        if keys == 0 {
            return Ok(());
        }
        self.out.words(&[b"SELECT", num::format_u64(id, &mut [0; num::MAX_DECIMAL_LEN])])
    }

    #[inline]
    pub fn entry(&mut self, key: &[u8], value: View<'_>, expire: Option<Millis>) -> io::Result<()> {
        match value {
            View::Int(value) => {
                self.out.head(3, b"SET", key)?;
                self.out.int(value)?;
            }
            View::Str(bytes) => {
                self.out.head(3, b"SET", key)?;
                self.out.bulk(bytes)?;
            }
            View::Object(ValueRef::List(list)) => self.out.list(key, list)?,
            View::Object(ValueRef::Set(set)) => self.out.set(key, set)?,
            View::Object(ValueRef::Hash(hash)) => self.out.hash(key, hash)?,
            View::Object(ValueRef::Zset(zset)) => self.out.zset(key, zset)?,
            View::Object(ValueRef::Stream(stream)) => self.out.stream(key, stream)?,
            View::Object(ValueRef::Array(array)) => self.out.array(key, array)?,
            View::Object(ValueRef::Module(value)) => self.out.module_value(key, value)?,
        }
        self.end_entry(key, expire)
    }

    /// Writes a key that moves to another server. A stream with pending entries of deleted messages becomes one
    /// RESTORE if it is small enough.
    #[inline]
    pub fn moved_entry(&mut self, key: &[u8], value: View<'_>, expire: Option<Millis>) -> io::Result<()> {
        match value {
            View::Object(object @ ValueRef::Stream(stream))
                if object.memory() <= RESTORED_BYTES && has_deleted_pending_entries(stream) =>
            {
                self.out.words(&[b"RESTORE", key, b"0", &rdb::dump_payload(value, false)])?;
                self.end_entry(key, expire)
            }
            _ => self.entry(key, value, expire),
        }
    }

    #[inline]
    fn end_entry(&mut self, key: &[u8], expire: Option<Millis>) -> io::Result<()> {
        if let Some(at) = expire {
            self.out.head(3, b"PEXPIREAT", key)?;
            self.out.int(at.0)?;
        }
        self.keys += 1;
        Ok(())
    }

    pub fn progress(&self) -> Progress {
        Progress { keys: self.keys, bytes: self.out.out.position() }
    }

    /// Returns the number of keys and bytes written, if they have grown by `keys` keys or `bytes` bytes since the last
    /// report. Cheap enough to call after each key.
    #[inline]
    pub fn progress_every(&mut self, keys: u64, bytes: u64) -> Option<Progress> {
        let now = self.progress();
        self.reported.step(now, keys, bytes)
    }

    /// Flushes the buffer, and returns the sink and the number of bytes written. The caller must fsync.
    pub fn finish(self) -> io::Result<(W, u64)> {
        self.out.out.finish()
    }
}

fn has_deleted_pending_entries(stream: &Stream) -> bool {
    stream.groups().iter().any(|(_, group)| deleted_pending_ids(stream, group).next().is_some())
}

/// Returns the IDs of a group's pending entries whose messages were deleted or trimmed.
fn deleted_pending_ids(stream: &Stream, group: &Group) -> impl Iterator<Item = StreamId> {
    // Only a damaged payload can contain the ID 0-0, which XADD rejects.
    group.pending().keys().copied().filter(|id| !id.is_zero() && !stream.log().contains(*id))
}

/// Writes the commands of one module value until the first error.
struct ModuleCommands<'a, W> {
    out: &'a mut Output<W>,
    key: &'a [u8],
    value: ModuleRef<'a>,
    result: io::Result<()>,
}

impl<W: Write> CommandWriter for ModuleCommands<'_, W> {
    fn command(&mut self, args: &[&[u8]]) {
        if self.result.is_ok() {
            self.result = self.out.words(args);
        }
    }

    fn restore(&mut self) {
        let payload = rdb::dump_payload(View::Object(ValueRef::Module(self.value)), true);
        self.command(&[b"RESTORE", self.key, b"0", &payload]);
    }
}

/// Buffered RESP encoder for commands.
struct Output<W> {
    out: Buffered<W>,
    /// Scratch buffer for formatting scores.
    number: Vec<u8>,
}

impl<W: Write> Output<W> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.put(bytes)
    }

    /// Writes a RESP header line: a prefix byte and a number.
    #[inline]
    fn line(&mut self, prefix: u8, number: usize) -> io::Result<()> {
        let buf = self.out.room(LINE_BYTES)?;
        buf.push(prefix);
        num::write_u64(buf, number as u64);
        buf.extend_from_slice(b"\r\n");
        Ok(())
    }

    #[inline]
    fn bulk(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.line(b'$', bytes.len())?;
        self.put(bytes)?;
        self.put(b"\r\n")
    }

    #[inline]
    fn int(&mut self, value: i64) -> io::Result<()> {
        self.bulk(num::format_i64(value, &mut [0; num::MAX_DECIMAL_LEN]))
    }

    fn id(&mut self, id: StreamId) -> io::Result<()> {
        self.bulk(id.format(&mut [0; 41]))
    }

    fn score(&mut self, score: f64) -> io::Result<()> {
        let mut text = std::mem::take(&mut self.number);
        text.clear();
        float::write_f64(&mut text, score);
        let result = self.bulk(&text);
        self.number = text;
        result
    }

    /// Starts a command of `args` arguments by writing its header, name and key.
    #[inline]
    fn head(&mut self, args: usize, name: &[u8], key: &[u8]) -> io::Result<()> {
        self.line(b'*', args)?;
        self.bulk(name)?;
        self.bulk(key)
    }

    fn module_value(&mut self, key: &[u8], value: ModuleRef<'_>) -> io::Result<()> {
        let mut commands = ModuleCommands { out: self, key, value, result: Ok(()) };
        value.with(|value| value.rewrite(key, &mut commands));
        commands.result
    }

    /// Writes a complete command.
    fn words(&mut self, words: &[&[u8]]) -> io::Result<()> {
        self.line(b'*', words.len())?;
        words.iter().try_for_each(|word| self.bulk(word))
    }

    fn list(&mut self, key: &[u8], list: ListRef<'_>) -> io::Result<()> {
        let mut batches = Batches::new(b"RPUSH", key, list.len(), 1, list.encoded_len());
        list.each_node(|run| {
            run.iter().try_for_each(|element| {
                batches.next(self)?;
                self.bulk(element.to_bytes(&mut Default::default()))
            })
        })
    }

    fn set(&mut self, key: &[u8], set: SetRef<'_>) -> io::Result<()> {
        let mut batches = Batches::new(b"SADD", key, set.len(), 1, set.memory());
        set.iter().try_for_each(|member| {
            batches.next(self)?;
            self.bulk(member.to_bytes(&mut Default::default()))
        })
    }

    fn zset(&mut self, key: &[u8], zset: ZsetRef<'_>) -> io::Result<()> {
        let mut batches = Batches::new(b"ZADD", key, zset.len(), 2, zset.memory());
        zset.iter().try_for_each(|(member, score)| {
            batches.next(self)?;
            self.score(score)?;
            self.bulk(member.to_bytes(&mut Default::default()))
        })
    }

    fn hash(&mut self, key: &[u8], hash: HashRef<'_>) -> io::Result<()> {
        let mut batches = Batches::new(b"HMSET", key, hash.len(), 2, hash.memory());
        hash.iter().try_for_each(|(field, value)| {
            batches.next(self)?;
            self.bulk(field.to_bytes(&mut Default::default()))?;
            self.bulk(value.to_bytes(&mut Default::default()))
        })?;
        if hash.first_expire().is_none() {
            return Ok(());
        }
        hash.iter_with_expires().try_for_each(|(field, _, expire_at)| {
            let Some(at) = expire_at else { return Ok(()) };
            self.head(6, b"HPEXPIREAT", key)?;
            self.int(at.0)?;
            self.bulk(b"FIELDS")?;
            self.bulk(b"1")?;
            self.bulk(field.to_bytes(&mut Default::default()))
        })
    }

    fn array(&mut self, key: &[u8], array: ArrayRef<'_>) -> io::Result<()> {
        let mut batches = Batches::new(b"ARMSET", key, array.count(), 2, array.memory());
        array.iter().try_for_each(|(index, element)| {
            batches.next(self)?;
            self.bulk(num::format_u64(index, &mut Default::default()))?;
            self.bulk(element.to_bytes(&mut Default::default()))
        })?;
        let Some(cursor) = array.cursor() else { return Ok(()) };
        self.words(&[b"ARSEEK", key, num::format_u64(cursor + 1, &mut Default::default())])
    }

    fn stream(&mut self, key: &[u8], stream: &Stream) -> io::Result<()> {
        let has_deleted = has_deleted_pending_entries(stream);
        if has_deleted {
            stream.groups().iter().try_for_each(|(name, group)| self.deleted_pending(key, stream, name, group))?;
        }
        let log = stream.log();
        for entry in log.range(StreamId::MIN, StreamId::MAX) {
            self.head(3 + 2 * entry.fields, b"XADD", key)?;
            self.id(entry.id)?;
            for (field, value) in entry.pairs() {
                self.bulk(field.to_bytes(&mut Default::default()))?;
                self.bulk(value.to_bytes(&mut Default::default()))?;
            }
        }
        if log.is_empty() {
            // Adding an entry with MAXLEN 0 creates an empty stream.
            self.words(&[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"x", b"y"])?;
        }
        self.head(7, b"XSETID", key)?;
        self.id(log.last_id())?;
        self.bulk(b"ENTRIESADDED")?;
        self.int(log.entries_added() as i64)?;
        self.bulk(b"MAXDELETEDID")?;
        self.id(log.max_deleted_id())?;
        for (name, group) in stream.groups().iter() {
            self.group(if has_deleted { b"SETID" } else { b"CREATE" }, key, name, group)?;
            // A second XCLAIM would remove the pending entry of a deleted message.
            self.consumers(key, name, group, |id| !has_deleted || log.contains(id))?;
        }
        stream.persistent_producers().map_or(Ok(()), |producers| self.producers(key, producers))
    }

    fn producers(&mut self, key: &[u8], producers: &Producers) -> io::Result<()> {
        self.head(6, b"XCFGSET", key)?;
        self.bulk(b"IDMP-DURATION")?;
        self.int(producers.limits().duration_secs as i64)?;
        self.bulk(b"IDMP-MAXSIZE")?;
        self.int(producers.limits().max_size as i64)?;
        for (name, producer) in producers.iter() {
            for (iid, id) in producer.records() {
                self.words(&[b"XIDMPRECORD", key, name, iid, id.format(&mut [0; 41])])?;
            }
        }
        Ok(())
    }

    /// Creates a group with the pending entries of its deleted messages, and leaves the stream empty.
    ///
    /// XCLAIM needs an existing message, so each gets a placeholder. XTRIM removes the placeholders because, unlike
    /// XDEL, it does not change the stream's greatest deleted ID.
    fn deleted_pending(&mut self, key: &[u8], stream: &Stream, name: &[u8], group: &Group) -> io::Result<()> {
        self.words(&[b"XGROUP", b"CREATE", key, name, b"0-0", b"MKSTREAM"])?;
        for id in deleted_pending_ids(stream, group) {
            self.words(&[b"XADD", key, id.format(&mut [0; 41]), b"x", b"y"])?;
            self.claim(key, name, group, id)?;
        }
        self.words(&[b"XTRIM", key, b"MAXLEN", b"0"])?;
        self.words(&[b"XSETID", key, b"0-0"])
    }

    fn group(&mut self, subcommand: &[u8], key: &[u8], name: &[u8], group: &Group) -> io::Result<()> {
        self.head(7, b"XGROUP", subcommand)?;
        self.bulk(key)?;
        self.bulk(name)?;
        self.id(group.last_id)?;
        self.bulk(b"ENTRIESREAD")?;
        self.int(group.entries_read)
    }

    /// Writes a group's consumers, with the pending entries that `include` accepts.
    fn consumers(
        &mut self,
        key: &[u8],
        name: &[u8],
        group: &Group,
        include: impl Fn(StreamId) -> bool,
    ) -> io::Result<()> {
        group.consumers().try_for_each(|consumer| {
            // Consumers with pending entries are created implicitly by XCLAIM.
            if consumer.pending().is_empty() {
                return self.words(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer.name()]);
            }
            consumer.pending().iter().filter(|id| include(**id)).try_for_each(|id| self.claim(key, name, group, *id))
        })
    }

    fn claim(&mut self, key: &[u8], name: &[u8], group: &Group, id: StreamId) -> io::Result<()> {
        let pending = group.pending().get(&id).expect("a consumer's pending entry is in the group's PEL");
        self.head(12, b"XCLAIM", key)?;
        self.bulk(name)?;
        self.bulk(group.consumer(pending.consumer).name())?;
        self.bulk(b"0")?;
        self.id(id)?;
        self.bulk(b"TIME")?;
        self.int(pending.delivery_time)?;
        self.bulk(b"RETRYCOUNT")?;
        self.int(pending.delivery_count as i64)?;
        self.bulk(b"JUSTID")?;
        self.bulk(b"FORCE")
    }
}

/// Splits a collection into commands, starting a new one whenever the current one is full.
struct Batches<'a> {
    name: &'static [u8],
    key: &'a [u8],
    /// Number of elements still to be written.
    left: usize,
    /// Number of elements still to be written for the current command.
    open: usize,
    /// Maximum number of elements per command. The field `args` below is the number of arguments per element.
    batch_size: usize,
    args: usize,
}

impl<'a> Batches<'a> {
    fn new(name: &'static [u8], key: &'a [u8], elements: usize, args: usize, bytes: usize) -> Batches<'a> {
        let batch_size = if bytes > BATCHED_BYTES { 1 } else { BATCH };
        Batches { name, key, left: elements, open: 0, batch_size, args }
    }

    /// Writes the start of a new command if the current one is full. Must be called before writing each element.
    #[inline]
    fn next<W: Write>(&mut self, out: &mut Output<W>) -> io::Result<()> {
        if self.open == 0 {
            self.open = self.left.min(self.batch_size);
            out.head(2 + self.open * self.args, self.name, self.key)?;
        }
        self.open -= 1;
        self.left -= 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
