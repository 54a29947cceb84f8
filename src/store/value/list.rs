//! The list type: the operations behind the list commands.
//!
//! A short list is a `ForwardListpack`, and a longer one is a [`Quicklist`]. OBJECT ENCODING reports `quicklist` for
//! both, as Redis 7.0.15 does. A quicklist takes about 200 bytes more, but pops in constant time.
//!
//! Invariants: a packed list fits in one node under `list-max-listpack-size`. A quicklist that shrinks to one
//! node and to half the limits of a packed list is converted back.
//!
//! Counterpart in C Redis: the `listType...` functions of `t_list.c`.

use std::ops::ControlFlow;

use super::{InlineEncoding, Limits};
use crate::ds::element::{self, Elem, Needle};
use crate::ds::pack::{ForwardListpack, ForwardListpackRef};
pub use crate::ds::quicklist::End;
pub(crate) use crate::ds::quicklist::Removed;
use crate::ds::quicklist::{NodeLimits, PackRun, Quicklist};

/// The size in bytes up to which a list stays packed whatever its length.
const PACKED_BYTES: usize = 512;
/// The maximum size in bytes of a packed list, which bounds the bytes that a push or pop on the left moves.
const MEDIUM_BYTES: usize = 4096;
/// The maximum length of a packed list of more than `PACKED_BYTES`, which bounds the time to find an index.
const MEDIUM_LEN: usize = 128;

#[derive(Clone, Debug)]
pub enum List {
    Packed(ForwardListpack),
    Quick(Box<Quicklist>),
}

/// A borrowed list value.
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

/// Returns true if a list of `len` elements and `bytes` bytes may be packed.
#[inline]
fn may_pack(len: usize, bytes: usize, limits: &Limits) -> bool {
    (bytes <= PACKED_BYTES || bytes <= MEDIUM_BYTES && len <= MEDIUM_LEN)
        && (limits.list_max_listpack_size < 0 || node_limits(limits).allows(bytes, len))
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

    /// Converts a packed list to a quicklist if adding `elem` would exceed the limits.
    #[inline]
    fn convert_if_full(&mut self, elem: Elem<'_>, limits: &Limits) {
        let List::Packed(pack) = self else { return };
        let elem_len = element::encoded_len(elem);
        let bytes = pack.as_ref().byte_len() + elem_len;
        if elem_len >= limits.list_packed_threshold || !may_pack(pack.len() + 1, bytes, limits) {
            self.convert_to_quicklist(limits);
        }
    }

    #[cold]
    fn convert_to_quicklist(&mut self, limits: &Limits) {
        if let List::Packed(pack) = self {
            *self = List::Quick(Box::new(Quicklist::from_pack(pack.as_ref(), node_limits(limits))));
        }
    }

    /// Converts a quicklist back to a packed list at half the limits, so that alternating pushes and pops do not
    /// convert it every time.
    #[inline]
    fn pack_if_small(&mut self) {
        if let List::Quick(list) = self
            && list.node_count() == 1
            && let Some(pack) = list.to_pack(if list.len() <= MEDIUM_LEN / 2 { MEDIUM_BYTES } else { PACKED_BYTES } / 2)
        {
            *self = List::Packed(pack);
        }
    }

    #[inline]
    pub fn push(&mut self, end: End, string: &[u8], limits: &Limits) {
        self.push_elem(end, Elem::parse(string), limits);
    }

    /// Pushes each of `strings` in turn. A packed list grows, shifts or is converted only once.
    #[inline]
    pub(crate) fn push_all<'s>(
        &mut self,
        end: End,
        strings: impl ExactSizeIterator<Item = &'s [u8]> + Clone,
        limits: &Limits,
    ) {
        // More elements than bytes cannot fit, so there is no need to add up their sizes.
        if strings.len() > PACKED_BYTES {
            self.convert_to_quicklist(limits);
        }
        if let List::Packed(pack) = self {
            // Parsing is not worth its time here. The sum is only too high if there are integers.
            let bytes: usize = strings.clone().map(|string| element::encoded_len(Elem::Str(string))).sum();
            let fits = may_pack(pack.len() + strings.len(), pack.as_ref().byte_len() + bytes, limits);
            if fits && bytes < limits.list_packed_threshold {
                pack.reserve(bytes);
                return match end {
                    End::Left => pack.prepend_each(strings.map(Elem::parse)),
                    End::Right => strings.for_each(|string| pack.push(string)),
                };
            }
            if bytes > MEDIUM_BYTES {
                self.convert_to_quicklist(limits);
            }
        }
        strings.for_each(|string| self.push(end, string, limits));
    }

    #[inline]
    pub(crate) fn push_elem(&mut self, end: End, elem: Elem<'_>, limits: &Limits) {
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

    /// Appends all elements of `more`, as if each were pushed on the right.
    pub(crate) fn append(&mut self, more: ForwardListpack, limits: &Limits) {
        let bytes = more.as_ref().byte_len();
        if self.is_empty() && bytes < limits.list_packed_threshold && may_pack(more.len(), bytes, limits) {
            *self = List::Packed(more);
            return;
        }
        let more = more.as_ref();
        if let List::Packed(pack) = self {
            let bytes = more.run().len();
            if may_pack(pack.len() + more.len(), pack.as_ref().byte_len() + bytes, limits) {
                pack.reserve(bytes);
            } else {
                self.convert_to_quicklist(limits);
            }
        }
        for (at, elem) in more.iter() {
            match self {
                List::Quick(list) => return list.append(more, at),
                List::Packed(_) => self.push_elem(End::Right, elem, limits),
            }
        }
    }

    /// Removes the element at one end and returns the result of calling `take` on it.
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

    /// Inserts an element at `index`, which must not exceed the length.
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

    /// Replaces the element at `index`. Returns false if the index is out of range.
    pub fn replace(&mut self, index: usize, string: &[u8], limits: &Limits) -> bool {
        if index >= self.len() {
            return false;
        }
        let elem = Elem::parse(string);
        self.convert_if_full(elem, limits);
        match self {
            List::Quick(list) => list.replace(index, elem),
            List::Packed(pack) => {
                let at = pack.as_ref().nth(index).expect("the index was checked against the length");
                pack.replace_elem(at, elem);
            }
        }
        true
    }

    /// Removes up to `elements` elements starting at `index`.
    pub fn remove(&mut self, index: usize, elements: usize) -> Removed {
        match self {
            List::Quick(list) => {
                let removed = list.remove(index, elements);
                self.pack_if_small();
                removed
            }
            List::Packed(pack) => {
                if index < pack.len()
                    && let Some(at) = pack.as_ref().nth(index)
                {
                    pack.remove(at, elements);
                }
                Removed::default()
            }
        }
    }

    /// Removes up to `max` elements equal to `string`, searching from the given end. Returns the number removed.
    pub fn remove_matching(&mut self, string: &[u8], max: usize, from: End) -> usize {
        match self {
            List::Quick(list) => {
                let removed = list.remove_matching(string, max, from);
                self.pack_if_small();
                removed
            }
            List::Packed(pack) => {
                let searched = if from == End::Left { max } else { usize::MAX };
                let mut positions: Vec<_> = pack.as_ref().find_all(string).take(searched).collect();
                let skip = if from == End::Right { positions.len().saturating_sub(max) } else { 0 };
                positions.drain(..skip);
                // Remove from the back, so that the earlier positions stay valid.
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

    /// Returns the index of the first element equal to `string`.
    pub(crate) fn index_of(self, string: &[u8]) -> Option<usize> {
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

    /// Calls `visit` for each element from `index` towards the given end, until it returns `Break`.
    #[inline]
    pub fn walk(self, index: usize, towards: End, mut visit: impl FnMut(Elem<'_>) -> ControlFlow<()>) {
        match (self, towards) {
            (ListRef::Quick(list), _) => list.walk(index, towards, visit),
            (ListRef::Packed(pack), End::Right) => {
                let Some(start) = pack.nth(index) else { return };
                let _ = pack.iter_from(start).try_for_each(|(_, elem)| visit(elem));
            }
            (ListRef::Packed(pack), End::Left) => {
                let positions = pack.positions();
                let _ =
                    positions.get(..=index).unwrap_or_default().iter().rev().try_for_each(|at| visit(pack.get(*at)));
            }
        }
    }

    /// Calls `visit` for up to `elements` elements from `index` towards the given end.
    #[inline]
    pub(crate) fn range(self, index: usize, elements: usize, towards: End, mut visit: impl FnMut(Elem<'_>)) {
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

    /// Calls `visit` for every element, from left to right.
    pub fn for_each(self, visit: impl FnMut(Elem<'_>)) {
        self.range(0, usize::MAX, End::Right, visit);
    }

    /// Calls `visit` with the encoded elements of each node. A packed list counts as one node.
    pub fn each_node<E>(self, mut visit: impl FnMut(PackRun<'_>) -> Result<(), E>) -> Result<(), E> {
        match self {
            ListRef::Quick(list) => list.each_node(visit),
            ListRef::Packed(pack) if pack.is_empty() => Ok(()),
            ListRef::Packed(pack) => visit(PackRun::of(pack)),
        }
    }

    /// Calls `visit` with the buffer of each quicklist node as it is stored, which may be compressed.
    pub fn each_stored_node(self, visit: impl FnMut(&[u8])) {
        if let ListRef::Quick(list) = self {
            list.each_stored_node(visit);
        }
    }

    pub fn node_count(self) -> usize {
        match self {
            ListRef::Quick(list) => list.node_count(),
            ListRef::Packed(_) => 1,
        }
    }

    /// Returns the limits of the list's quicklist nodes. For a list that is still a single listpack, returns the limits
    /// that it would get on conversion.
    pub fn node_limits(self, limits: &Limits) -> NodeLimits {
        match self {
            ListRef::Quick(list) => list.limits(),
            ListRef::Packed(_) => node_limits(limits),
        }
    }

    /// Returns the total uncompressed size of the encoded elements in bytes.
    pub fn encoded_len(self) -> usize {
        match self {
            ListRef::Quick(list) => list.uncompressed(),
            ListRef::Packed(pack) => pack.byte_len(),
        }
    }

    pub(crate) fn encoding(self) -> &'static str {
        "quicklist"
    }

    pub(crate) fn memory(self) -> usize {
        match self {
            ListRef::Packed(pack) => pack.byte_len(),
            ListRef::Quick(list) => list.memory(),
        }
    }

    pub(crate) fn free_effort(self) -> usize {
        match self {
            ListRef::Packed(_) => 1,
            ListRef::Quick(list) => list.free_effort(),
        }
    }
}

#[cfg(test)]
mod tests;
