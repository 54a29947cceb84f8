//! `Node`: an owned JSON value, and the operations that modify one.
//!
//! A small value is a packed byte string. A large container is a tree whose small descendants are packed. An update
//! descends through the trees and rewrites one packed value, so its cost does not depend on the size of the document.
//!
//! A *location* names a value within a node. It lists an item index for each level: the index of an array element, or the
//! index of a member's value among an object's alternating names and values.
//!
//! Invariants: between operations, a container is a tree only if it does not fit the packed encoding. The operations
//! cannot fail; the caller checks types and limits first.

use std::mem;

use super::items::NewItem;
use super::number::Number;
use super::packed::{self, ContainerKind, HEADER_SIZE, MAX_SIZE};
use super::tree::Tree;
use super::view::{Json, JsonRef};

#[derive(Clone, Debug)]
pub(super) enum Node {
    Packed(Vec<u8>),
    Tree(Box<Tree>),
}

impl Node {
    pub(super) fn null() -> Node {
        Node::Packed(vec![packed::NULL])
    }

    pub(super) fn boolean(value: bool) -> Node {
        Node::Packed(vec![if value { packed::TRUE } else { packed::FALSE }])
    }

    pub(super) fn number(number: Number) -> Node {
        let mut bytes = Vec::with_capacity(9);
        packed::push_number(&mut bytes, number);
        Node::Packed(bytes)
    }

    pub(super) fn string(string: &[u8]) -> Node {
        let mut bytes = Vec::new();
        packed::push_string(&mut bytes, string);
        Node::Packed(bytes)
    }

    pub(super) fn empty(kind: ContainerKind) -> Node {
        Node::Packed(packed::header(kind, 0, 0).to_vec())
    }

    #[inline]
    pub(super) fn as_ref(&self) -> JsonRef<'_> {
        match self {
            Node::Packed(bytes) => JsonRef::from_packed(bytes),
            Node::Tree(tree) => JsonRef::from_tree(tree),
        }
    }

    /// Returns the packed bytes if the value is small enough to be stored among the bytes of its container.
    #[inline]
    pub(super) fn as_small(&self) -> Option<&[u8]> {
        match self {
            Node::Packed(bytes) if bytes.len() <= MAX_SIZE => Some(bytes),
            _ => None,
        }
    }

    /// Returns the heap usage in bytes, in constant time.
    pub(super) fn memory(&self) -> usize {
        match self {
            Node::Packed(bytes) => bytes.capacity(),
            Node::Tree(tree) => tree.memory(),
        }
    }

    /// Converts a container to a tree, so that items can be added and removed. `edit` converts it back if it is small.
    pub(super) fn as_tree(&mut self) -> &mut Tree {
        if let Node::Packed(bytes) = self {
            let kind = packed::container_kind(bytes).expect("the caller checked the type");
            let count = packed::item_count(bytes);
            bytes.drain(..HEADER_SIZE);
            *self = Node::Tree(Tree::new(kind, count, mem::take(bytes)));
        }
        let Node::Tree(tree) = self else { unreachable!("the node was just converted") };
        tree
    }

    pub(super) fn pack_if_small(&mut self) {
        if let Node::Tree(tree) = self
            && let Some(size) = tree.items.packed_size()
        {
            let mut bytes = Vec::with_capacity(HEADER_SIZE + size);
            bytes.extend_from_slice(&packed::header(tree.kind, tree.items.len(), size));
            tree.items.write_packed(&mut bytes);
            *self = Node::Packed(bytes);
        }
    }

    /// Calls `change` once with the value at `location`, and stores the result.
    pub(super) fn edit(&mut self, location: &[u32], change: &mut dyn FnMut(&mut Node)) {
        match (&mut *self, location.split_first()) {
            (_, None) => change(self),
            (Node::Tree(tree), Some((&item, rest))) => {
                tree.items.update(item as usize, &mut |child| child.edit(rest, change));
            }
            (Node::Packed(_), Some(_)) => {
                let mut target = self.as_ref().at(location).to_node();
                target.edit(&[], change);
                self.replace(location, target);
            }
        }
        self.pack_if_small();
    }

    /// Replaces the value at `location`.
    pub(super) fn replace(&mut self, location: &[u32], value: Node) {
        let Some((&item, rest)) = location.split_first() else { return *self = value };
        if let (Node::Packed(bytes), Node::Packed(new)) = (&mut *self, &value)
            && packed::replace_nested(bytes, 0, location, new).is_some()
        {
            return;
        }
        let mut value = Some(value);
        self.as_tree().items.update(item as usize, &mut |child| {
            child.replace(rest, value.take().expect("only one item is updated"));
        });
        self.pack_if_small();
    }

    /// Removes the value at `location`, which is not the root, from its container.
    pub(super) fn remove(&mut self, location: &[u32]) {
        let (&item, parent) = location.split_last().expect("the root has no container");
        self.edit(parent, &mut |container| container.as_tree().remove(item as usize));
    }

    /// Inserts copies of `values` into this array, and returns the array's new length.
    pub(super) fn insert_elements(&mut self, index: usize, values: &[Node]) -> usize {
        let items = &mut self.as_tree().items;
        for (offset, value) in values.iter().enumerate() {
            let item = value.as_small().map_or_else(|| NewItem::Owned(value.clone()), NewItem::Packed);
            items.insert(index + offset, item);
        }
        items.len()
    }

    /// Appends to this string, and returns its new length in bytes.
    pub(super) fn append_to_string(&mut self, suffix: &[u8]) -> usize {
        let Node::Packed(bytes) = self else { unreachable!("the caller checked the type") };
        packed::append_to_string(bytes, suffix)
    }

    /// Applies a JSON Merge Patch (RFC 7396).
    pub(super) fn merge(&mut self, patch: JsonRef<'_>) {
        let Json::Object(members) = patch.get() else { return *self = patch.to_node() };
        if !matches!(self.as_ref().get(), Json::Object(_)) {
            *self = Node::empty(ContainerKind::Object);
        }
        let tree = self.as_tree();
        for (name, value) in members.iter() {
            match (tree.find_member(name), value.get()) {
                (Some((item, _)), Json::Null) => tree.remove(item),
                (Some((item, _)), _) => tree.items.update(item, &mut |member| member.merge(value)),
                (None, Json::Null) => {}
                (None, _) => {
                    let mut member = Node::null();
                    member.merge(value);
                    tree.push_member(name, member);
                }
            }
        }
        self.pack_if_small();
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        match self {
            Node::Packed(bytes) => assert_eq!(packed::size(bytes), bytes.len()),
            Node::Tree(tree) => {
                assert!(tree.items.packed_size().is_none());
                tree.check_invariants();
            }
        }
    }
}
