//! `Tree`: an array or object that is too large for the packed encoding, or is being modified.
//!
//! An object's items are alternating names and values. A wide object also has a hash index from name to position.
//!
//! Invariants: member names are unique. Members keep the order of insertion, except that removing a member moves the last
//! member into its position, as in RedisJSON. The index, if present, has one entry for each member.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

use super::items::{Items, NewItem};
use super::node::Node;
use super::packed::{self, ContainerKind, MAX_ITEMS};
use super::view::JsonRef;

#[derive(Clone, Debug)]
pub(super) struct Tree {
    pub(super) kind: ContainerKind,
    /// For an object, only the methods of `Tree` may add, remove or rename items.
    pub(super) items: Items,
    index: Option<Box<NameIndex>>,
}

#[derive(Clone, Debug, Default)]
struct NameIndex {
    hasher: RandomState,
    table: HashTable<IndexEntry>,
}

#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    /// Stored so that the table can grow without reading the names.
    hash: u32,
    /// The item index of the member's value.
    item: u32,
}

/// Extends a stored hash to the 64 bits of which the table uses both ends.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl NameIndex {
    fn hash(&self, name: &[u8]) -> u32 {
        self.hasher.hash_one(name) as u32
    }

    fn insert(&mut self, name: &[u8], item: usize) {
        let entry = IndexEntry { hash: self.hash(name), item: item as u32 };
        self.table.insert_unique(widen(entry.hash), entry, |entry| widen(entry.hash));
    }

    fn remove(&mut self, name: &[u8], item: usize) {
        if let Ok(entry) = self.table.find_entry(widen(self.hash(name)), |entry| entry.item as usize == item) {
            entry.remove();
        }
        if self.table.len() < self.table.capacity() / 8 {
            self.table.shrink_to_fit(|entry| widen(entry.hash));
        }
    }
}

impl Tree {
    /// Creates a tree from `count` packed items.
    pub(super) fn new(kind: ContainerKind, count: usize, items: Vec<u8>) -> Box<Tree> {
        Box::new(Tree { kind, items: Items::from_packed(count, items), index: None })
    }

    /// Returns the heap usage in bytes, including the `Tree` itself, in constant time.
    pub(super) fn memory(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| size_of::<NameIndex>() + index.table.allocation_size());
        size_of::<Tree>() + self.items.memory() + index
    }

    /// Returns the item index and the value of the member `name`.
    pub(super) fn find_member(&self, name: &[u8]) -> Option<(usize, JsonRef<'_>)> {
        let item = match &self.index {
            Some(index) => {
                let hash = index.hash(name);
                let is_match =
                    |entry: &IndexEntry| entry.hash == hash && self.items.get(entry.item as usize - 1).name() == name;
                index.table.find(widen(hash), is_match)?.item as usize
            }
            None => 2 * self.items.iter().step_by(2).position(|candidate| candidate.name() == name)? + 1,
        };
        Some((item, self.items.get(item)))
    }

    /// Replaces the value of a member, or appends the member. `name` is a packed string.
    pub(super) fn set_member(&mut self, name: &[u8], value: NewItem<'_>) {
        match self.find_member(JsonRef::from_packed(name).name()) {
            Some((item, _)) => {
                let mut value = value.into_node();
                self.items.update(item, &mut |node| std::mem::swap(node, &mut value));
            }
            None => self.push_packed_member(name, value),
        }
    }

    /// Appends a member. The caller must have checked that the object has no member `name`.
    pub(super) fn push_member(&mut self, name: &[u8], value: Node) {
        let mut packed_name = Vec::new();
        packed::push_string(&mut packed_name, name);
        self.push_packed_member(&packed_name, NewItem::Owned(value));
    }

    fn push_packed_member(&mut self, name: &[u8], value: NewItem<'_>) {
        self.items.push(NewItem::Packed(name));
        self.items.push(value);
        if let Some(index) = &mut self.index {
            index.insert(JsonRef::from_packed(name).name(), self.items.len() - 1);
        } else if self.items.len() > MAX_ITEMS {
            let index = self.index.insert(Box::default());
            for (item, name) in self.items.iter().enumerate().step_by(2) {
                index.insert(name.name(), item + 1);
            }
        }
    }

    /// Removes the element, or the member, whose value is at item index `item`. Lower indexes remain valid.
    pub(super) fn remove(&mut self, item: usize) {
        if self.kind == ContainerKind::Array {
            return self.items.remove(item, 1);
        }
        let last = self.items.len() - 1;
        if let Some(index) = &mut self.index {
            index.remove(self.items.get(item - 1).name(), item);
            if item != last {
                let moved = self.items.get(last - 1).name();
                index.remove(moved, last);
                index.insert(moved, item);
            }
        }
        if item == last {
            return self.items.remove(item - 1, 2);
        }
        for (from, to) in [(last, item), (last - 1, item - 1)] {
            let mut moved = self.items.take(from);
            self.items.update(to, &mut |node| std::mem::swap(node, &mut moved));
        }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.items.check_invariants();
        if let Some(index) = &self.index {
            assert_eq!(2 * index.table.len(), self.items.len());
            for (item, name) in self.items.iter().enumerate().step_by(2) {
                assert_eq!(self.find_member(name.name()).unwrap().0, item + 1);
            }
        }
    }
}
