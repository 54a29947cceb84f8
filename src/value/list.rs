//! Lists: elements in order, pushed and popped at both ends.
//!
//! *Duty:* the operations behind the list commands. A short list is a pack, which lies in its key's entry; a longer one
//! a [`Quicklist`]. *Does not know:* keys, waiting clients.
//! *Invariants:* a pack holds at most [`PACKED_BYTES`] and is never cut into more than one node by
//! `list-max-listpack-size`; a quicklist that was emptied to [`REPACKED_BYTES`] becomes a pack again. OBJECT ENCODING
//! says `quicklist` either way, as 7.0.15 does.
//! *Counterpart in C Redis:* the `listType...` functions of `t_list.c`.

use std::ops::ControlFlow;

use super::{InlineEncoding, Limits};
use crate::ds::element::{self, Elem, Needle};
use crate::ds::pack::{ForwardListpack, ForwardListpackRef};
pub use crate::ds::quicklist::{End, Removed};
use crate::ds::quicklist::{NodeLimits, PackRun, Quicklist};

/// The longest list that is one pack.
const PACKED_BYTES: usize = 512;
/// Down to this many bytes a list is not made a pack again: no list goes to and fro with each push and pop.
const REPACKED_BYTES: usize = 128;

#[derive(Clone, Debug)]
pub enum List {
    Packed(ForwardListpack),
    Quick(Box<Quicklist>),
}

/// A list, borrowed.
#[derive(Clone, Copy, Debug)]
pub enum ListRef<'a> {
    Packed(ForwardListpackRef<'a>),
    Quick(&'a Quicklist),
}

impl Default for List {
    fn default() -> List {
        List::new()
    }
}

fn node_limits(limits: &Limits) -> NodeLimits {
    NodeLimits {
        fill: limits.list_max_listpack_size,
        depth: limits.list_compress_depth as usize,
        plain_threshold: limits.list_packed_threshold,
    }
}

impl List {
    pub fn new() -> List {
        List::Packed(ForwardListpack::new())
    }

    #[inline]
    pub fn as_ref(&self) -> ListRef<'_> {
        match self {
            List::Packed(pack) => ListRef::Packed(pack.as_ref()),
            List::Quick(list) => ListRef::Quick(list),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match self {
            List::Packed(pack) => pack.is_empty(),
            List::Quick(list) => list.is_empty(),
        }
    }

    pub(super) fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            List::Packed(pack) => Some((InlineEncoding::List, pack.as_ref().bytes())),
            List::Quick(_) => None,
        }
    }

    pub(super) fn from_inline(bytes: Vec<u8>) -> List {
        List::Packed(ForwardListpack::from_bytes(bytes))
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            List::Packed(pack) => pack.into_bytes(),
            List::Quick(_) => Vec::new(),
        }
    }

    /// Makes sure that an element can be added: a pack that would become too long becomes a quicklist.
    #[inline]
    fn convert_if_full(&mut self, elem: Elem<'_>, limits: &Limits) {
        let List::Packed(pack) = self else { return };
        let (len, elem_len) = (pack.as_ref().byte_len(), element::encoded_len(elem));
        let fits = len + elem_len <= PACKED_BYTES && elem_len < limits.list_packed_threshold;
        if !fits || (limits.list_max_listpack_size >= 0 && !node_limits(limits).allows(len + elem_len, pack.len() + 1))
        {
            *self = List::Quick(Box::new(Quicklist::from_pack(pack.as_ref(), node_limits(limits))));
        }
    }

    /// Back to a pack, if there is little left.
    #[inline]
    fn pack_if_small(&mut self) {
        if let List::Quick(list) = self
            && list.node_count() == 1
            && let Some(pack) = list.to_pack(REPACKED_BYTES)
        {
            *self = List::Packed(pack);
        }
    }

    #[inline]
    pub fn push(&mut self, end: End, string: &[u8], limits: &Limits) {
        self.push_elem(end, Elem::parse(string), limits);
    }

    #[inline]
    pub fn push_elem(&mut self, end: End, elem: Elem<'_>, limits: &Limits) {
        self.convert_if_full(elem, limits);
        match (self, end) {
            (List::Quick(list), _) => list.push(end, elem),
            (List::Packed(pack), End::Right) => pack.push_elem(elem),
            (List::Packed(pack), End::Left) => {
                let at = pack.as_ref().first().unwrap_or(pack.as_ref().end());
                pack.insert_elem(at, elem);
            }
        }
    }

    /// As if each element were pushed on the right.
    pub fn append(&mut self, more: ForwardListpackRef<'_>, limits: &Limits) {
        for (at, elem) in more.iter() {
            match self {
                List::Quick(list) => return list.append(more, at),
                List::Packed(_) => self.push_elem(End::Right, elem, limits),
            }
        }
    }

    /// Takes the outermost element off and shows it to `take` before it goes.
    #[inline]
    pub fn pop<R>(&mut self, end: End, take: impl FnOnce(Elem<'_>) -> R) -> Option<R> {
        match self {
            List::Quick(list) => {
                let taken = list.pop(end, take);
                self.pack_if_small();
                taken
            }
            List::Packed(pack) => {
                let view = pack.as_ref();
                let at = if end == End::Left { view.first() } else { view.nth(view.len().checked_sub(1)?) }?;
                let taken = take(view.get(at));
                pack.remove(at, 1);
                Some(taken)
            }
        }
    }

    /// Inserts an element that then has the number `index`, at most the length.
    pub fn insert(&mut self, index: usize, string: &[u8], limits: &Limits) {
        let elem = Elem::parse(string);
        self.convert_if_full(elem, limits);
        match self {
            List::Quick(list) => list.insert(index, elem),
            List::Packed(pack) => {
                let at = pack.as_ref().nth(index).unwrap_or(pack.as_ref().end());
                pack.insert_elem(at, elem);
            }
        }
    }

    /// Puts another element in the place of number `index`. `false`: there is none.
    pub fn replace(&mut self, index: usize, string: &[u8], limits: &Limits) -> bool {
        if index >= self.len() {
            return false;
        }
        let elem = Elem::parse(string);
        self.convert_if_full(elem, limits);
        match self {
            List::Quick(list) => list.replace(index, elem),
            List::Packed(pack) => {
                let at = pack.as_ref().nth(index).expect("there are so many");
                pack.replace_elem(at, elem);
            }
        }
        true
    }

    /// Removes elements from number `index` on: `elements` in all, or as many as there are.
    pub fn remove(&mut self, index: usize, elements: usize) -> Removed {
        match self {
            List::Quick(list) => {
                let removed = list.remove(index, elements);
                self.pack_if_small();
                removed
            }
            List::Packed(pack) => {
                if let Some(at) = pack.as_ref().nth(index) {
                    pack.remove(at, elements);
                }
                Removed::default()
            }
        }
    }

    /// Removes the elements with this text, at most `max` of them, searching from one end. Returns how many.
    pub fn remove_matching(&mut self, string: &[u8], max: usize, from: End) -> usize {
        match self {
            List::Quick(list) => {
                let removed = list.remove_matching(string, max, from);
                self.pack_if_small();
                removed
            }
            List::Packed(pack) => {
                let mut positions: Vec<_> = pack.as_ref().find_all(string).collect();
                let skip = if from == End::Right { positions.len().saturating_sub(max) } else { 0 };
                positions.drain(..skip);
                positions.truncate(max);
                // From the back, so that the places in front stay what they are.
                positions.iter().rev().for_each(|at| pack.remove(*at, 1));
                positions.len()
            }
        }
    }
}

impl<'a> ListRef<'a> {
    pub(super) fn from_inline(bytes: &'a [u8]) -> ListRef<'a> {
        ListRef::Packed(ForwardListpackRef::new(bytes))
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            ListRef::Packed(pack) => pack.len(),
            ListRef::Quick(list) => list.len(),
        }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The index of the first element with this text.
    pub fn index_of(self, string: &[u8]) -> Option<usize> {
        if let ListRef::Packed(pack) = self {
            return pack.find(string, 1).map(|at| pack.index_of(at));
        }
        let needle = Needle::new(string);
        let (mut index, mut found) = (0, None);
        self.walk(0, End::Right, |elem| {
            if needle.matches(elem) {
                found = Some(index);
                return ControlFlow::Break(());
            }
            index += 1;
            ControlFlow::Continue(())
        });
        found
    }

    /// Shows `visit` the elements from number `index` on, to the right or to the left, until it breaks.
    #[inline]
    pub fn walk(self, index: usize, towards: End, mut visit: impl FnMut(Elem<'_>) -> ControlFlow<()>) {
        match (self, towards) {
            (ListRef::Quick(list), _) => list.walk(index, towards, visit),
            (ListRef::Packed(pack), End::Right) => {
                let _ = pack.iter().skip(index).try_for_each(|(_, elem)| visit(elem));
            }
            (ListRef::Packed(pack), End::Left) => {
                let elements: Vec<Elem<'_>> = pack.iter().map(|(_, elem)| elem).collect();
                let _ = elements.get(..=index).unwrap_or_default().iter().rev().try_for_each(|elem| visit(*elem));
            }
        }
    }

    /// Shows `visit` so many elements from number `index` on, or as many as there are.
    #[inline]
    pub fn range(self, index: usize, elements: usize, towards: End, mut visit: impl FnMut(Elem<'_>)) {
        let mut left = elements;
        if left == 0 {
            return;
        }
        self.walk(index, towards, |elem| {
            visit(elem);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }

    /// All elements from left to right.
    pub fn for_each(self, visit: impl FnMut(Elem<'_>)) {
        self.range(0, usize::MAX, End::Right, visit);
    }

    /// Hands out the nodes, each a run of elements.
    pub fn each_node<E>(self, mut visit: impl FnMut(PackRun<'_>) -> Result<(), E>) -> Result<(), E> {
        match self {
            ListRef::Quick(list) => list.each_node(visit),
            ListRef::Packed(pack) if pack.is_empty() => Ok(()),
            ListRef::Packed(pack) => visit(PackRun::of(pack)),
        }
    }

    pub fn node_count(self) -> usize {
        match self {
            ListRef::Quick(list) => list.node_count(),
            ListRef::Packed(_) => 1,
        }
    }

    /// The shape of its nodes, or what it would be if the list became long.
    pub fn node_limits(self, limits: &Limits) -> NodeLimits {
        match self {
            ListRef::Quick(list) => list.limits(),
            ListRef::Packed(_) => node_limits(limits),
        }
    }

    /// Bytes of all elements as they are coded, uncompressed.
    pub fn encoded_len(self) -> usize {
        match self {
            ListRef::Quick(list) => list.uncompressed(),
            ListRef::Packed(pack) => pack.byte_len(),
        }
    }

    pub fn encoding(self) -> &'static str {
        "quicklist"
    }

    pub fn memory(self) -> usize {
        match self {
            ListRef::Packed(pack) => pack.byte_len(),
            ListRef::Quick(list) => list.memory(),
        }
    }

    pub fn free_effort(self) -> usize {
        match self {
            ListRef::Packed(_) => 1,
            ListRef::Quick(list) => list.free_effort(),
        }
    }
}

#[cfg(test)]
mod tests;
