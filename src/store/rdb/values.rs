//! Serialization of values: the RDB type and the bytes for each in-memory encoding.
//!
//! Values are written as Redis 7.0 would write them, so that it can read them. Hashes with field TTLs, which Redis 7.0
//! lacks, use the format of Redis 7.4 or Valkey 9. Streams with idempotent producers use that of Redis 8.6, and
//! arrays that of Redis 8.8.
//!
//! Counterpart in C Redis: `rdbSaveObjectType`, `rdbSaveObject`.

use std::io::{self, Write};

use super::View;
use super::format::{Dialect, array_tag, kind, node};
use super::output::Output;
use crate::ds::element::Elem;
use crate::ds::listpack::{AMBIGUOUS_LENGTHS, Listpack, has_ambiguous_element};
use crate::ds::pack::ForwardListpackRef;
use crate::ds::quicklist::PackRun;
use crate::value::array::{self, ArrayRef};
use crate::value::stream::{Group, Producers, StreamId};
use crate::value::zset::write_listpack;
use crate::value::{HashRef, ListRef, SetRef, Stream, ValueRef, ZsetRef};

impl<W: Write> Output<W> {
    /// Writes the type byte that precedes an entry's key.
    pub fn kind(&mut self, value: View<'_>) -> io::Result<()> {
        self.byte(match value {
            View::Int(_) | View::Str(_) => kind::STRING,
            View::Object(ValueRef::List(list)) if has_ambiguous_node(list) => kind::LIST,
            View::Object(ValueRef::List(_)) => kind::LIST_QUICKLIST_2,
            View::Object(ValueRef::Set(SetRef::Ints(_))) => kind::SET_INTSET,
            View::Object(ValueRef::Set(_)) => kind::SET,
            View::Object(ValueRef::Hash(hash)) if portable_listpack(hash).is_some() => kind::HASH_LISTPACK,
            View::Object(ValueRef::Hash(hash)) if hash.first_expire().is_some() => match self.dialect {
                Dialect::Redis => kind::HASH_EXPIRING,
                Dialect::Valkey => kind::HASH_EXPIRING_ABSOLUTE,
            },
            View::Object(ValueRef::Hash(_)) => kind::HASH,
            View::Object(ValueRef::Zset(ZsetRef::Packed(pack))) if !has_ambiguous_element(pack.run()) => {
                kind::ZSET_LISTPACK
            }
            View::Object(ValueRef::Zset(_)) => kind::ZSET_2,
            View::Object(ValueRef::Stream(stream)) if stream.persistent_producers().is_some() => kind::STREAM_4,
            View::Object(ValueRef::Stream(_)) => kind::STREAM_2,
            View::Object(ValueRef::Array(_)) => kind::ARRAY,
            View::Object(ValueRef::Module(_)) => kind::MODULE_2,
        })
    }

    #[inline]
    pub fn value(&mut self, value: View<'_>) -> io::Result<()> {
        match value {
            View::Int(value) => self.int(value),
            View::Str(bytes) => self.string(bytes),
            View::Object(ValueRef::List(list)) => self.list(list),
            View::Object(ValueRef::Set(set)) => self.set(set),
            View::Object(ValueRef::Hash(hash)) => self.hash(hash),
            View::Object(ValueRef::Zset(zset)) => self.zset(zset),
            View::Object(ValueRef::Stream(stream)) => self.stream(stream),
            View::Object(ValueRef::Array(array)) => self.array(array),
            View::Object(ValueRef::Module(value)) => self.module_value(b"", value),
        }
    }

    pub(super) fn element(&mut self, element: Elem<'_>) -> io::Result<()> {
        match element {
            Elem::Int(value) => self.int(value),
            Elem::Str(bytes) => self.string(bytes),
        }
    }

    /// Writes the listpack that `fill` builds, as a single string.
    fn listpack(&mut self, fill: impl FnOnce(&mut Listpack)) -> io::Result<()> {
        let mut listpack = self.listpack.take().unwrap_or_default();
        listpack.clear();
        fill(&mut listpack);
        let result = self.string(listpack.as_ref().bytes());
        self.listpack = Some(listpack).filter(|listpack| listpack.capacity() <= KEPT_LISTPACK_BYTES);
        result
    }

    /// Writes a list node by node, each as a listpack or as a single plain element.
    fn list(&mut self, list: ListRef<'_>) -> io::Result<()> {
        if has_ambiguous_node(list) {
            self.length(list.len() as u64)?;
            return list.each_node(|run| run.iter().try_for_each(|element| self.element(element)));
        }
        self.length(list.node_count() as u64)?;
        let mut text = Vec::new();
        list.each_node(|run| {
            if run.is_plain {
                text.clear();
                run.iter().for_each(|element| element.write_to(&mut text));
                self.length(node::PLAIN)?;
                return self.string(&text);
            }
            self.length(node::PACKED)?;
            self.listpack(|listpack| listpack.append_run(run))
        })
    }

    fn set(&mut self, set: SetRef<'_>) -> io::Result<()> {
        if let SetRef::Ints(ints) = set {
            let mut wire = Vec::new();
            ints.write_wire(&mut wire);
            return self.string(&wire);
        }
        self.length(set.len() as u64)?;
        set.iter().try_for_each(|member| self.element(member))
    }

    fn hash(&mut self, hash: HashRef<'_>) -> io::Result<()> {
        if let Some(pack) = portable_listpack(hash) {
            return self.listpack(|listpack| listpack.append_run(PackRun::of(pack)));
        }
        let first = hash.first_expire();
        if first.is_some() && self.dialect == Dialect::Valkey {
            self.length(hash.len() as u64)?;
            return hash.iter_with_expires().try_for_each(|(field, value, expire_at)| {
                self.element(field)?;
                self.element(value)?;
                self.put(&expire_at.map_or(-1, |at| at.0).to_le_bytes())
            });
        }
        if let Some(first) = first {
            self.put(&first.0.to_le_bytes())?;
        }
        self.length(hash.len() as u64)?;
        hash.iter_with_expires().try_for_each(|(field, value, expire_at)| {
            if let Some(first) = first {
                self.length(expire_at.map_or(0, |at| at.since(first) as u64 + 1))?;
            }
            self.element(field)?;
            self.element(value)
        })
    }

    fn zset(&mut self, zset: ZsetRef<'_>) -> io::Result<()> {
        if let ZsetRef::Packed(pack) = zset
            && !has_ambiguous_element(pack.run())
        {
            return self.listpack(|listpack| write_listpack(pack, listpack));
        }
        self.length(zset.len() as u64)?;
        // Write the members in descending order, so that the server that loads them always inserts at the front of its
        // sorted set.
        zset.range(0..zset.len(), true).try_for_each(|(member, score)| {
            self.element(member)?;
            self.put(&score.to_le_bytes())
        })
    }

    /// Writes an array in the layout documented in `object::array`, with the tags that Redis chooses.
    fn array(&mut self, array: ArrayRef<'_>) -> io::Result<()> {
        const TAGGED_INTS: std::ops::Range<i64> = -(1 << 61)..1 << 61;
        const MAX_SHORT_STRING: usize = 7;
        self.length(array.count() as u64)?;
        self.length(array.cursor().is_some().into())?;
        array.cursor().into_iter().try_for_each(|cursor| self.length(cursor))?;
        array.iter().try_for_each(|(index, element)| {
            self.length(index)?;
            let number = match element {
                Elem::Int(value) => TAGGED_INTS.contains(&value).then_some((array_tag::INT, value.to_le_bytes())),
                Elem::Str(text) => array::as_double(text).map(|value| (array_tag::DOUBLE, value.to_le_bytes())),
            };
            if let Some((tag, bytes)) = number {
                self.length(tag)?;
                return self.put(&bytes);
            }
            self.length(if element.str_len() <= MAX_SHORT_STRING {
                array_tag::SHORT_STRING
            } else {
                array_tag::STRING
            })?;
            self.element(element)
        })
    }

    /// Writes a stream in the layout documented in `object::stream`.
    fn stream(&mut self, stream: &Stream) -> io::Result<()> {
        let log = stream.log();
        // Trimming by MINID can leave a node with only deleted entries. Redis 8.8 refuses to load such a node.
        let nodes = || log.nodes().filter(|node| !node.is_empty());
        self.length(nodes().count() as u64)?;
        for node in nodes() {
            self.string(&node.first().to_bytes())?;
            self.listpack(|listpack| node.write_listpack(listpack))?;
        }
        self.length(log.len())?;
        self.id(log.last_id())?;
        self.id(log.first_id())?;
        self.id(log.max_deleted_id())?;
        self.length(log.entries_added())?;
        self.length(stream.groups().len() as u64)?;
        let producers = stream.persistent_producers();
        stream.groups().iter().try_for_each(|(name, group)| self.group(name, group, producers.is_some()))?;
        producers.map_or(Ok(()), |producers| self.producers(producers))
    }

    fn producers(&mut self, producers: &Producers) -> io::Result<()> {
        self.length(producers.limits().duration_secs)?;
        self.length(producers.limits().max_size)?;
        self.length(producers.iter().len() as u64)?;
        for (name, producer) in producers.iter() {
            self.string(name)?;
            self.length(producer.records().len() as u64)?;
            for (iid, id) in producer.records() {
                self.string(iid)?;
                self.id(id)?;
            }
        }
        self.length(producers.added)?;
        self.length(producers.duplicates)
    }

    fn id(&mut self, id: StreamId) -> io::Result<()> {
        self.length(id.ms)?;
        self.length(id.seq)
    }

    fn group(&mut self, name: &[u8], group: &Group, with_active_time: bool) -> io::Result<()> {
        self.string(name)?;
        self.id(group.last_id)?;
        self.length(group.entries_read as u64)?;
        self.length(group.pending().len() as u64)?;
        for (id, pending) in group.pending() {
            self.put(&id.to_bytes())?;
            self.put(&pending.delivery_time.to_le_bytes())?;
            self.length(pending.delivery_count)?;
        }
        self.length(group.consumer_count() as u64)?;
        for consumer in group.consumers() {
            self.string(consumer.name())?;
            self.put(&consumer.seen_time.to_le_bytes())?;
            if with_active_time {
                self.put(&consumer.active_time.to_le_bytes())?;
            }
            self.length(consumer.pending().len() as u64)?;
            consumer.pending().iter().try_for_each(|id| self.put(&id.to_bytes()))?;
        }
        Ok(())
    }
}

/// Returns the fields and values of a hash that is written as a listpack.
fn portable_listpack(hash: HashRef<'_>) -> Option<ForwardListpackRef<'_>> {
    hash.as_listpack().filter(|pack| !has_ambiguous_element(pack.run()))
}

/// Returns true if the list must be written without listpacks, because it has an element that Redis and Valkey releases
/// encode differently in a listpack (see `AMBIGUOUS_LENGTHS`).
fn has_ambiguous_node(list: ListRef<'_>) -> bool {
    match list {
        ListRef::Quick(list) => list.any_large_node(AMBIGUOUS_LENGTHS[0], has_ambiguous_element),
        ListRef::Packed(pack) => has_ambiguous_element(pack.run()),
    }
}

/// Maximum capacity of the scratch listpack that is kept for reuse.
const KEPT_LISTPACK_BYTES: usize = 64 * 1024;
