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
use super::node::{DELETED, FIXED_ELEMENTS, Node, SAME_FIELDS};
use crate::ds::element::Elem;
use crate::ds::listpack::{self, Listpack, element_len};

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
                let (entry, next) = self.entry(at);
                at = next;
                let same = entry.has_node_fields();
                out.push(Elem::Int(if same { SAME_FIELDS } else { 0 }));
                out.push(Elem::Int(entry.id.ms.wrapping_sub(self.first.ms) as i64));
                out.push(Elem::Int(entry.id.seq.wrapping_sub(self.first.seq) as i64));
                if !same {
                    out.push(Elem::Int(entry.fields as i64));
                }
                let elements = FIXED_ELEMENTS + usize::from(!same) + out.run(entry.encoded());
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
        let mut reader = Reader { listpack: listpack::Reader::new(bytes)?, taken: Vec::new() };
        let (live, deleted, fields) = (reader.count()?, reader.count()?, reader.count()?);
        let mut node = Node::new(first, reader.take(fields)?.iter().copied(), bytes.len());
        if reader.int()? != 0 {
            return Err("the master entry (header) of a stream node has no terminator");
        }
        let mut last = None;
        for _ in 0..live + deleted {
            reader.entry(&mut node, fields, &mut last)?;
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
    /// The elements returned by the last call to [`Reader::take`].
    taken: Vec<Elem<'a>>,
}

impl<'a> Reader<'a> {
    #[inline(always)]
    fn take(&mut self, count: usize) -> Result<&[Elem<'a>], Reason> {
        self.taken.clear();
        for _ in 0..count {
            self.taken.push(self.listpack.read()?.ok_or(TRUNCATED)?);
        }
        Ok(&self.taken)
    }

    #[inline(always)]
    fn int(&mut self) -> Result<i64, Reason> {
        self.listpack.read()?.ok_or(TRUNCATED)?.as_int().ok_or("a stream entry header element is not an integer")
    }

    /// Reads an item count. Each item needs at least one listpack element, so a count too large for the remaining bytes
    /// is rejected.
    #[inline(always)]
    fn count(&mut self) -> Result<usize, Reason> {
        let count = usize::try_from(self.int()?).map_err(|_| "a count is negative")?;
        if count > self.listpack.bytes_left() / 2 { Err("a count exceeds the remaining elements") } else { Ok(count) }
    }

    /// Reads the next entry and appends it to `node`, unless it is deleted. `last` is the greatest live id so far.
    #[inline(always)]
    fn entry(&mut self, node: &mut Node, fields: usize, last: &mut Option<StreamId>) -> Result<(), Reason> {
        let (flags, ms, seq) = (self.int()?, self.int()?, self.int()?);
        let id = StreamId { ms: node.first.ms.wrapping_add(ms as u64), seq: node.first.seq.wrapping_add(seq as u64) };
        let own = if flags & SAME_FIELDS != 0 { None } else { Some(self.count()?) };
        let before = FIXED_ELEMENTS + usize::from(own.is_some()) + self.take(own.map_or(fields, |own| own * 2))?.len();
        if self.int()? != before as i64 {
            return Err("an entry's element count is wrong");
        }
        let elements = self.taken.iter().copied();
        if flags & DELETED != 0 {
            let numbers = [flags, ms, seq, before as i64].into_iter().chain(own.map(|own| own as i64));
            node.record_deleted(id, numbers.map(Elem::Int).chain(elements).map(element_len).sum());
            return Ok(());
        }
        if id < node.first || last.is_some_and(|last| id <= last) {
            return Err("stream entry IDs are not in ascending order");
        }
        *last = Some(id);
        node.push(id, own, elements, 0);
        Ok(())
    }
}
