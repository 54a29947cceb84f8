//! Nodes as the listpacks of RDB files and DUMP payloads, both ways.
//!
//! *Duty:* write a node as the listpack that the reference would keep, and read one of unknown origin. *Does not
//! know:* files, other nodes. *Invariants:* whatever the bytes say, reading them ends with a node whose invariants
//! hold or with a reason, and takes no more room than the bytes have. *Counterpart in C Redis:*
//! `streamValidateListpackIntegrity`, `streamIteratorGetID`.
//!
//! ```text
//! master   | live | deleted | n | name … name | 0 |
//! entry    | flags | ms | seq |             value … value       | elements before this one |
//! entry    | flags | ms | seq | n | name value … name value     | elements before this one |
//! ```
//!
//! Flags: 1 deleted, 2 same fields as the master. Ids are differences to the node's. Deleted entries are dropped when
//! a node is read, and only counted.

use super::id::StreamId;
use super::node::{DELETED, FIXED_ELEMENTS, Node, SAME_FIELDS};
use crate::ds::element::Elem;
use crate::ds::listpack::{self, Listpack, element_len};

/// Why a node or a stream was refused.
pub type Reason = &'static str;

impl Node {
    /// Fills an empty listpack with the node. Entries that were deleted are not in it.
    pub fn write_listpack(&self, listpack: &mut Listpack) {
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

    /// The node that a listpack holds whose ids are differences to `first`. Nothing in the bytes is believed.
    pub fn from_listpack(first: StreamId, bytes: &[u8]) -> Result<Node, Reason> {
        // Of several faults that of the listpack is told.
        Node::read(first, bytes).map_err(|reason| Listpack::check(bytes).err().unwrap_or(reason))
    }

    fn read(first: StreamId, bytes: &[u8]) -> Result<Node, Reason> {
        let mut reader = Reader { listpack: listpack::Reader::new(bytes)?, taken: Vec::new() };
        let (live, deleted, fields) = (reader.count()?, reader.count()?, reader.count()?);
        let mut node = Node::new(first, reader.take(fields)?.iter().copied(), bytes.len());
        if reader.int()? != 0 {
            return Err("no end of the master entry");
        }
        let mut last = None;
        for _ in 0..live + deleted {
            reader.entry(&mut node, fields, &mut last)?;
        }
        if reader.listpack.read()?.is_some() {
            return Err("more elements than entries");
        }
        if node.len() != live {
            return Err("the number of entries is wrong");
        }
        node.shrink();
        Ok(node)
    }
}

const TRUNCATED: Reason = "an entry is cut short";

struct Reader<'a> {
    listpack: listpack::Reader<'a>,
    /// What [`Reader::take`] gave last.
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
        self.listpack.read()?.ok_or(TRUNCATED)?.as_int().ok_or("not an integer")
    }

    /// A number of things of which each takes an element at least.
    #[inline(always)]
    fn count(&mut self) -> Result<usize, Reason> {
        let count = usize::try_from(self.int()?).map_err(|_| "a negative number")?;
        if count > self.listpack.bytes_left() / 2 { Err("a number beyond the elements there are") } else { Ok(count) }
    }

    /// The next entry, into `node` unless it is deleted. `last` is the greatest id that is there.
    #[inline(always)]
    fn entry(&mut self, node: &mut Node, fields: usize, last: &mut Option<StreamId>) -> Result<(), Reason> {
        let (flags, ms, seq) = (self.int()?, self.int()?, self.int()?);
        let id = StreamId { ms: node.first.ms.wrapping_add(ms as u64), seq: node.first.seq.wrapping_add(seq as u64) };
        let own = if flags & SAME_FIELDS != 0 { None } else { Some(self.count()?) };
        let before = FIXED_ELEMENTS + usize::from(own.is_some()) + self.take(own.map_or(fields, |own| own * 2))?.len();
        if self.int()? != before as i64 {
            return Err("the number of an entry's elements is wrong");
        }
        let elements = self.taken.iter().copied();
        if flags & DELETED != 0 {
            let numbers = [flags, ms, seq, before as i64].into_iter().chain(own.map(|own| own as i64));
            node.record_deleted(id, numbers.map(Elem::Int).chain(elements).map(element_len).sum());
            return Ok(());
        }
        if id < node.first || last.is_some_and(|last| id <= last) {
            return Err("ids do not ascend");
        }
        *last = Some(id);
        node.push(id, own, elements, 0);
        Ok(())
    }
}
