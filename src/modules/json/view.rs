//! Read access to JSON values: `JsonRef` and the typed `Json`.
//!
//! These copyable views hide whether a value is packed or a tree. Code outside this directory reads documents through
//! them and through `Path`.
//!
//! Invariants: strings and names are valid UTF-8.

use super::items::Iter;
use super::node::Node;
use super::number::Number;
use super::packed::{self, ContainerKind, HEADER_SIZE};
use super::tree::Tree;

/// A borrowed JSON value.
#[derive(Clone, Copy, Debug)]
pub struct JsonRef<'a>(Storage<'a>);

#[derive(Clone, Copy, Debug)]
enum Storage<'a> {
    Packed(&'a [u8]),
    Tree(&'a Tree),
}

/// A borrowed JSON value, by type.
#[derive(Clone, Copy, Debug)]
pub enum Json<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(&'a [u8]),
    Array(ArrayRef<'a>),
    Object(ObjectRef<'a>),
}

#[derive(Clone, Copy, Debug)]
pub struct ArrayRef<'a>(JsonRef<'a>);

#[derive(Clone, Copy, Debug)]
pub struct ObjectRef<'a>(JsonRef<'a>);

impl<'a> JsonRef<'a> {
    /// Wraps the bytes of exactly one packed value.
    #[inline]
    pub(super) fn from_packed(bytes: &'a [u8]) -> JsonRef<'a> {
        JsonRef(Storage::Packed(bytes))
    }

    #[inline]
    pub(super) fn from_tree(tree: &'a Tree) -> JsonRef<'a> {
        JsonRef(Storage::Tree(tree))
    }

    #[inline]
    pub(crate) fn get(self) -> Json<'a> {
        let container = |kind| match kind {
            ContainerKind::Array => Json::Array(ArrayRef(self)),
            ContainerKind::Object => Json::Object(ObjectRef(self)),
        };
        let bytes = match self.0 {
            Storage::Packed(bytes) => bytes,
            Storage::Tree(tree) => return container(tree.kind),
        };
        if let Some(kind) = packed::container_kind(bytes) {
            container(kind)
        } else if let Some(string) = packed::as_string(bytes) {
            Json::String(string)
        } else if let Some(number) = packed::as_number(bytes) {
            Json::Number(number)
        } else if bytes[0] == packed::NULL {
            Json::Null
        } else {
            Json::Bool(bytes[0] == packed::TRUE)
        }
    }

    /// Returns the bytes that the value takes in memory, in constant time. This is at least the number of values in it.
    #[inline]
    pub fn size(self) -> usize {
        match self.0 {
            Storage::Packed(bytes) => bytes.len(),
            Storage::Tree(tree) => tree.memory(),
        }
    }

    /// Passes the stored form of the value to `visit`, for hashing. Different values give different bytes, but equal
    /// values can do so too.
    pub(crate) fn for_each_block(self, visit: &mut dyn FnMut(&[u8])) {
        match self.0 {
            Storage::Packed(bytes) => visit(bytes),
            Storage::Tree(tree) => {
                visit(&[packed::UNUSED_TAG, tree.kind as u8]);
                visit(&(tree.items.len() as u64).to_le_bytes());
                tree.items.for_each_block(visit);
            }
        }
    }

    pub(super) fn to_node(self) -> Node {
        match self.0 {
            Storage::Packed(bytes) => Node::Packed(bytes.to_vec()),
            Storage::Tree(tree) => Node::Tree(Box::new(tree.clone())),
        }
    }

    /// Returns the value at `location`, which must exist.
    pub(super) fn at(self, location: &[u32]) -> JsonRef<'a> {
        location.iter().fold(self, |container, &item| container.item(item as usize))
    }

    /// Returns the bytes of an item that is the name of a member.
    #[inline]
    pub(super) fn name(self) -> &'a [u8] {
        match self.0 {
            Storage::Packed(bytes) => packed::as_string(bytes),
            Storage::Tree(_) => None,
        }
        .expect("a name is a string")
    }

    /// Returns the elements of an array or the member values of an object, each with its item index.
    pub(super) fn children(self) -> impl Iterator<Item = (usize, JsonRef<'a>)> {
        let (items, stride) = match self.get() {
            Json::Array(_) => (self.items(), 1),
            Json::Object(_) => (self.items(), 2),
            _ => (Iter::over_packed(&[]), 1),
        };
        items.enumerate().filter(move |(item, _)| stride == 1 || item % 2 == 1)
    }

    fn item_count(self) -> usize {
        match self.0 {
            Storage::Packed(bytes) => packed::item_count(bytes),
            Storage::Tree(tree) => tree.items.len(),
        }
    }

    fn item(self, index: usize) -> JsonRef<'a> {
        match self.0 {
            Storage::Packed(bytes) => {
                let items = &bytes[HEADER_SIZE..];
                JsonRef::from_packed(&items[packed::item_range(items, index)])
            }
            Storage::Tree(tree) => tree.items.get(index),
        }
    }

    #[inline]
    fn items(self) -> Iter<'a> {
        match self.0 {
            Storage::Packed(bytes) => Iter::over_packed(&bytes[HEADER_SIZE..]),
            Storage::Tree(tree) => tree.items.iter(),
        }
    }
}

impl<'a> ArrayRef<'a> {
    pub fn len(self) -> usize {
        self.0.item_count()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn get(self, index: usize) -> Option<JsonRef<'a>> {
        (index < self.len()).then(|| self.0.item(index))
    }

    pub fn iter(self) -> impl Iterator<Item = JsonRef<'a>> {
        self.0.items()
    }
}

impl<'a> ObjectRef<'a> {
    pub fn len(self) -> usize {
        self.0.item_count() / 2
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn get(self, name: &[u8]) -> Option<JsonRef<'a>> {
        Some(self.find(name)?.1)
    }

    /// Returns the item index and the value of the member `name`.
    #[inline]
    pub(super) fn find(self, name: &[u8]) -> Option<(usize, JsonRef<'a>)> {
        match self.0.0 {
            Storage::Packed(bytes) => packed::find_member(&bytes[HEADER_SIZE..], name)
                .map(|(item, value)| (item, JsonRef::from_packed(value))),
            Storage::Tree(tree) => tree.find_member(name),
        }
    }

    /// Returns the names and values of the members in order.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], JsonRef<'a>)> {
        let mut items = self.0.items();
        std::iter::from_fn(move || Some((items.next()?.name(), items.next()?)))
    }
}

impl Json<'_> {
    /// Returns the name that JSON.TYPE reports.
    pub fn type_name(self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Number(Number::Float(_)) => "number",
            Json::Number(_) => "integer",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }
    }

    /// Returns an upper bound on the bytes that a comparison with this value reads.
    pub(super) fn size(self) -> usize {
        match self {
            Json::String(string) => string.len(),
            Json::Array(ArrayRef(container)) | Json::Object(ObjectRef(container)) => container.size(),
            _ => 0,
        }
    }

    /// Returns true if both values have the same contents, in any order of members.
    pub(super) fn equals(self, other: Json<'_>, same_number: fn(Number, Number) -> bool) -> bool {
        let same = |left: JsonRef<'_>, right: JsonRef<'_>| left.get().equals(right.get(), same_number);
        match (self, other) {
            (Json::Null, Json::Null) => true,
            (Json::Bool(left), Json::Bool(right)) => left == right,
            (Json::Number(left), Json::Number(right)) => same_number(left, right),
            (Json::String(left), Json::String(right)) => left == right,
            (Json::Array(left), Json::Array(right)) => {
                left.len() == right.len() && left.iter().zip(right.iter()).all(|(left, right)| same(left, right))
            }
            (Json::Object(left), Json::Object(right)) => {
                left.len() == right.len()
                    && left.iter().all(|(name, value)| right.get(name).is_some_and(|other| same(value, other)))
            }
            _ => false,
        }
    }
}
