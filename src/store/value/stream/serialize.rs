//! Conversion between stream nodes and the listpacks in RDB files and DUMP payloads.
//!
//! A node is written as the listpack that Redis 7.0 would use. Loading drops deleted entries and keeps only their
//! count.
//!
//! ```text
//! master   | live | deleted | n | name … name | 0 |
//! entry    | flags | ms | seq |             value … value       | number of preceding elements |
//! entry    | flags | ms | seq | n | name value … name value     | number of preceding elements |
//! ```
//!
//! The flags are 1 for deleted and 2 for the same fields as the master entry. Ids are stored as deltas from the node's
//! id.
//!
//! Invariants: loading any input yields either a valid node or an error, and allocates memory only in proportion to the
//! input size.
//!
//! Counterpart in C Redis: `streamValidateListpackIntegrity`, `streamIteratorGetID`.

use super::id::StreamId;
use super::node::{DELETED, FIXED_ELEMENTS, Node, SAME_FIELDS, int_len};
use crate::ds::element::Elem;
use crate::ds::listpack::{self, Listpack, element_len, with_backlen};

/// The reason why a serialized node or stream was rejected.
pub type Reason = &'static str;

impl Node {
    /// Writes the node into an empty listpack, omitting deleted entries.
    pub(crate) fn write_listpack(&self, listpack: &mut Listpack) {
        listpack.append_with(self.listpack_len(), |out| {
            let (count, names) = self.names();
            [self.len(), 0, count].into_iter().for_each(|number| out.push(Elem::Int(number as i64)));
            out.run(names);
            out.push(Elem::Int(0));
            let (mut at, end) = self.span();
            while at < end {
                let head = self.head(at);
                at = head.end;
                out.push(Elem::Int(if head.own.is_none() { SAME_FIELDS } else { 0 }));
                out.push(Elem::Int(head.id.ms.wrapping_sub(self.first.ms) as i64));
                out.push(Elem::Int(head.id.seq.wrapping_sub(self.first.seq) as i64));
                if let Some(fields) = head.own {
                    out.push(Elem::Int(fields as i64));
                }
                let copied = out.run_prefix(&self.bytes[head.elements..], head.elements_end - head.elements);
                let elements = FIXED_ELEMENTS + usize::from(head.own.is_some()) + copied;
                out.push(Elem::Int(elements as i64));
            }
        });
    }

    /// Returns true if releases disagree on the listpack of this node (see [`listpack::AMBIGUOUS_LENGTHS`]).
    pub fn has_ambiguous_element(&self) -> bool {
        let (mut at, end) = self.span();
        let mut is_found = listpack::has_ambiguous_element(self.names().1);
        while at < end && !is_found {
            let (entry, next) = self.entry(at);
            (at, is_found) = (next, listpack::has_ambiguous_element(entry.encoded()));
        }
        is_found
    }

    /// Parses and fully validates an untrusted listpack whose ids are deltas from `first`.
    pub(crate) fn from_listpack(first: StreamId, bytes: &[u8]) -> Result<Node, Reason> {
        // If the listpack itself is malformed, report that instead of the stream-level error.
        Node::read(first, bytes).map_err(|reason| Listpack::check(bytes).err().unwrap_or(reason))
    }

    fn read(first: StreamId, bytes: &[u8]) -> Result<Node, Reason> {
        let mut reader = Reader { listpack: listpack::Reader::new(bytes)?, last_id: None, last_len: 0 };
        let (live, deleted, fields) = (reader.count()?, reader.count()?, reader.count()?);
        let names = (0..fields).map(|_| reader.element()).collect::<Result<Vec<_>, _>>()?;
        let mut node = Node::new(first, names.into_iter(), bytes.len());
        if reader.int()? != 0 {
            return Err("the master entry (header) of a stream node has no terminator");
        }
        for _ in 0..live + deleted {
            reader.entry(&mut node, fields)?;
        }
        if reader.listpack.read()?.is_some() {
            return Err("a stream node has extra elements after its last entry");
        }
        if node.len() != live {
            return Err("the number of entries does not match the master entry (header) of the stream node");
        }
        node.shrink();
        Ok(node)
    }
}

const TRUNCATED: Reason = "an entry is truncated";

struct Reader<'a> {
    listpack: listpack::Reader<'a>,
    /// The id of the last live entry.
    last_id: Option<StreamId>,
    /// The length of that entry in the node, which is an estimate for the next one.
    last_len: usize,
}

impl<'a> Reader<'a> {
    #[inline(always)]
    fn element(&mut self) -> Result<Elem<'a>, Reason> {
        self.listpack.read()?.ok_or(TRUNCATED)
    }

    #[inline(always)]
    fn int(&mut self) -> Result<i64, Reason> {
        self.element()?.as_int().ok_or("a stream entry header element is not an integer")
    }

    /// Reads an item count. Each item needs at least one listpack element, so a count too large for the remaining bytes
    /// is rejected.
    #[inline(always)]
    fn count(&mut self) -> Result<usize, Reason> {
        let count = usize::try_from(self.int()?).map_err(|_| "a count is negative")?;
        if count > self.listpack.bytes_left() / 2 { Err("a count exceeds the remaining elements") } else { Ok(count) }
    }

    /// Reads the next entry and appends it to `node`, unless it is deleted.
    #[inline(always)]
    fn entry(&mut self, node: &mut Node, fields: usize) -> Result<(), Reason> {
        let (flags, ms, seq) = (self.int()?, self.int()?, self.int()?);
        let id = StreamId { ms: node.first.ms.wrapping_add(ms as u64), seq: node.first.seq.wrapping_add(seq as u64) };
        let own = if flags & SAME_FIELDS != 0 { None } else { Some(self.count()?) };
        let count = own.map_or(fields, |own| own * 2);
        let before = FIXED_ELEMENTS + usize::from(own.is_some()) + count;
        let is_live = flags & DELETED == 0;
        if is_live {
            self.last_len = node.push_with(id, own, self.last_len, |bytes| {
                let mut size = 0;
                for _ in 0..count {
                    size += with_backlen(self.listpack.copy_to(bytes)?.ok_or(TRUNCATED)?.len());
                }
                Ok::<_, Reason>((count, size))
            })?;
        } else {
            let numbers = [flags, ms, seq, before as i64].into_iter().chain(own.map(|own| own as i64));
            let elements = (0..count).map(|_| self.element().map(element_len)).sum::<Result<usize, _>>()?;
            node.record_deleted(id, numbers.map(int_len).sum::<usize>() + elements);
        }
        if self.int()? != before as i64 {
            return Err("an entry's element count is wrong");
        }
        if is_live && (id < node.first || self.last_id.replace(id).is_some_and(|last| id <= last)) {
            return Err("stream entry IDs are not in ascending order");
        }
        Ok(())
    }
}
