//! The value types other than strings, and their encodings.
//!
//! [`Value`] is the owned representation of any type and [`ValueRef`] the borrowed one. Each type is read through its
//! `...Ref`, a copyable view that hides where the bytes are stored, and modified through its owned type. A small
//! collection has no allocation of its own: it is stored and read inline in its key's entry (`InlineEncoding`), and
//! becomes an owned value only while it is being modified.
//!
//! Invariants: a `Value` is `Send` and owns all its data, so it can be freed on another thread.
//!
//! Counterpart in C Redis: `robj` and the data structure code in `t_*.c`.

pub(crate) mod array;
pub mod compression;
mod dup_filter;
pub mod hash;
pub mod hll;
pub(crate) mod limits;
pub mod list;
pub mod module;
pub(crate) mod set;
pub mod stream;
pub mod zset;

pub use crate::ds::element::{DigitBuf, Elem};
pub(crate) use array::Array;
pub use array::ArrayRef;
pub(crate) use dup_filter::DupFilter;
pub use hash::{Hash, HashRef};
pub use limits::Limits;
pub use list::{List, ListRef};
pub(crate) use module::{ModuleBox, ModuleRef};
pub use set::Set;
pub(crate) use set::SetRef;
pub use stream::Stream;
pub use zset::{Zset, ZsetRef};

use crate::ds::arena::DefragContext;

/// A value of a type other than string.
#[derive(Clone, Debug)]
pub enum Value {
    List(List),
    Set(Set),
    Hash(Hash),
    Zset(Zset),
    Stream(Stream),
    Array(Array),
    /// A value of a type in `src/modules/`.
    Module(ModuleBox),
}

// The array and module variants must not enlarge `Value`, which every large collection pays for, or `ValueRef`.
const _: () = assert!(size_of::<ModuleBox>() <= 16 && size_of::<ModuleRef<'_>>() <= 16);
const _: () = assert!(size_of::<Array>() <= size_of::<List>() && size_of::<ArrayRef<'_>>() <= 16);

/// A borrowed collection, stored either inline or on the heap.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    List(ListRef<'a>),
    Set(SetRef<'a>),
    Hash(HashRef<'a>),
    Zset(ZsetRef<'a>),
    Stream(&'a Stream),
    Array(ArrayRef<'a>),
    Module(ModuleRef<'a>),
}

/// A borrowed value of any type, including strings.
#[derive(Clone, Copy, Debug)]
pub enum View<'a> {
    Int(i64),
    Str(&'a [u8]),
    Object(ValueRef<'a>),
}

/// The encodings that consist of one contiguous byte string and can therefore be stored inside an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InlineEncoding {
    /// A `ForwardListpack` of list elements.
    List,
    /// A set stored as an intset.
    Ints,
    /// A `ForwardListpack` of set members.
    Set,
    /// A `ForwardListpack` of alternating fields and values.
    Hash,
    /// A hash with field TTLs, stored as a `ListpackEx`.
    ListpackEx,
    /// A `ForwardListpack` of alternating members and scores.
    Zset,
    /// The single node of a small array.
    Array,
    /// A value of a module type, in that type's own encoding. The first byte identifies the type.
    Module,
}

impl Value {
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::List(list) => ValueRef::List(list.as_ref()),
            Value::Set(set) => ValueRef::Set(set.as_ref()),
            Value::Hash(hash) => ValueRef::Hash(hash.as_ref()),
            Value::Zset(zset) => ValueRef::Zset(zset.as_ref()),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::Array(array) => ValueRef::Array(array.as_ref()),
            Value::Module(value) => ValueRef::Module(ModuleRef::Heap(value)),
        }
    }

    /// Returns the value's encoding and bytes, if that encoding can be stored inline.
    pub(crate) fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            Value::List(list) => list.as_inline(),
            Value::Set(set) => set.as_inline(),
            Value::Hash(hash) => hash.as_inline(),
            Value::Zset(zset) => zset.as_inline(),
            Value::Stream(_) => None,
            Value::Array(array) => array.as_bytes().map(|bytes| (InlineEncoding::Array, bytes)),
            Value::Module(value) => value.0.as_inline().map(|bytes| (InlineEncoding::Module, bytes)),
        }
    }

    /// Creates a value from its inline representation.
    pub(crate) fn from_inline(encoding: InlineEncoding, bytes: Vec<u8>) -> Value {
        match encoding {
            InlineEncoding::List => Value::List(List::from_inline(bytes)),
            InlineEncoding::Ints | InlineEncoding::Set => Value::Set(Set::from_inline(encoding, bytes)),
            InlineEncoding::Hash | InlineEncoding::ListpackEx => Value::Hash(Hash::from_inline(encoding, bytes)),
            InlineEncoding::Zset => Value::Zset(Zset::from_inline(bytes)),
            InlineEncoding::Array => Value::Array(Array::from_bytes(bytes)),
            InlineEncoding::Module => Value::Module(ModuleBox::from_inline(bytes)),
        }
    }

    /// Returns the buffer of an inline encoding for reuse, or an empty buffer for other encodings.
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        match self {
            Value::List(list) => list.into_buffer(),
            Value::Set(set) => set.into_buffer(),
            Value::Hash(hash) => hash.into_buffer(),
            Value::Zset(zset) => zset.into_buffer(),
            Value::Stream(_) => Vec::new(),
            Value::Array(array) => array.into_buffer(),
            Value::Module(value) => value.0.into_buffer(),
        }
    }

    /// Releases the buffer capacity that a command has left unused. Returns true if a value that consists of a single
    /// buffer has shrunk, and so may now fit into its entry.
    #[inline]
    pub(crate) fn shrink(&mut self) -> bool {
        match self {
            Value::List(List::Packed(pack))
            | Value::Set(Set::Packed(pack))
            | Value::Hash(Hash::Packed(pack))
            | Value::Zset(Zset::Packed(pack)) => pack.shrink(),
            Value::Set(Set::Ints(ints)) => ints.shrink(),
            Value::Hash(Hash::ListpackEx(listpack)) => listpack.shrink(),
            Value::List(List::Quick(list)) => {
                list.shrink();
                false
            }
            _ => false,
        }
    }

    /// Returns true if the collection is empty and its key must be deleted. Always false for streams and module
    /// types, which may be empty.
    pub fn should_delete(&self) -> bool {
        match self {
            Value::List(list) => list.is_empty(),
            Value::Set(set) => set.is_empty(),
            Value::Hash(hash) => hash.is_empty(),
            Value::Zset(zset) => zset.is_empty(),
            Value::Array(array) => array.is_empty(),
            Value::Stream(_) | Value::Module(_) => false,
        }
    }

    /// Returns the heap usage in bytes, including the `Value` itself.
    pub(crate) fn memory(&self) -> usize {
        std::mem::size_of::<Value>() + self.as_ref().memory()
    }

    /// Returns the number of bytes that removed members have left unused in the collection's arena.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> usize {
        match self {
            Value::Set(Set::Table(dict)) => dict.spare_bytes(),
            Value::Hash(Hash::Table(big)) => big.spare_bytes(),
            Value::Zset(Zset::Tree(tree)) => tree.spare_bytes(),
            Value::Module(value) => value.0.spare_bytes(),
            _ => 0,
        }
    }

    /// Runs one defragmentation step. See [`Dict::compact`](crate::ds::dict::Dict::compact).
    pub(crate) fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        match self {
            Value::Set(Set::Table(dict)) => dict.compact(percent, moves),
            Value::Hash(Hash::Table(big)) => big.compact(percent, moves),
            Value::Zset(Zset::Tree(tree)) => tree.compact(percent, moves),
            Value::Module(value) => value.0.compact(percent, moves),
            _ => false,
        }
    }

    /// Runs one short step of moving the value to new blocks of the global allocator. Start with cursor 0. Returns the
    /// next cursor, or 0 at the end. The value may change or be replaced between two steps.
    pub(crate) fn reallocate(&mut self, cursor: u128, moves: &mut DefragContext) -> u128 {
        if cursor == 0 && self.may_reallocate_by_cloning(moves.largest_slab_block) {
            moves.reallocate_by_cloning(self);
            return 0;
        }
        match self {
            Value::Set(Set::Table(dict)) if cursor == 0 => moves.reallocate_box(dict),
            Value::Hash(Hash::Table(table)) if cursor == 0 => moves.reallocate_box(table),
            _ => {}
        }
        match self {
            Value::Set(Set::Table(dict)) => dict.reallocate(cursor as u64, moves).into(),
            Value::Hash(Hash::Table(table)) => table.reallocate(cursor, moves),
            Value::Zset(Zset::Tree(tree)) => tree.reallocate(cursor as u64, moves).into(),
            Value::List(List::Quick(list)) => list.reallocate(cursor as usize, moves) as u128,
            Value::Stream(stream) => stream.log_mut().reallocate(cursor, moves),
            _ => 0,
        }
    }

    /// Returns true if a clone is quick to make and clients cannot distinguish it from the value.
    fn may_reallocate_by_cloning(&self, largest_slab_block: usize) -> bool {
        /// Cloning this many bytes of small members takes about as long as a time slice of defragmentation.
        const MAX_BYTES: usize = 64 << 10;
        /// The memory of lists and streams is exact only up to this many nodes, and an estimate could miss a huge one.
        const MAX_NODES: usize = 8;
        /// Likewise, the estimate for a stream could miss a consumer group with many pending entries.
        const MAX_PARTS: usize = 1024;
        if let Some((_, bytes)) = self.as_inline() {
            return bytes.len() <= largest_slab_block;
        }
        let is_eligible = match self {
            // The clone of a table has another order.
            Value::Set(_) | Value::Hash(_) => false,
            Value::List(list) => list.as_ref().node_count() <= MAX_NODES,
            Value::Stream(stream) => stream.log().node_count() <= MAX_NODES && stream.free_effort() <= MAX_PARTS,
            // A clone has no links to other keys.
            Value::Module(value) => value.0.linked_keys().is_empty(),
            Value::Zset(_) | Value::Array(_) => true,
        };
        is_eligible && self.memory() <= MAX_BYTES
    }

    /// Returns the number of `free` calls needed to drop the value, which decides whether it is freed on the background
    /// thread.
    pub(crate) fn free_effort(&self) -> usize {
        self.as_ref().free_effort()
    }
}

/// Returns every name that TYPE can report for a key.
pub fn type_names() -> impl Iterator<Item = &'static str> {
    let basic = ["string", "list", "set", "hash", "zset", "stream", "array"];
    basic.into_iter().chain(module::ModuleType::all().map(|known| known.name))
}

impl<'a> ValueRef<'a> {
    /// Creates a view of a value that is stored inline in its entry.
    pub(crate) fn from_inline(encoding: InlineEncoding, bytes: &'a [u8]) -> ValueRef<'a> {
        match encoding {
            InlineEncoding::List => ValueRef::List(ListRef::from_inline(bytes)),
            InlineEncoding::Ints | InlineEncoding::Set => ValueRef::Set(SetRef::from_inline(encoding, bytes)),
            InlineEncoding::Hash | InlineEncoding::ListpackEx => ValueRef::Hash(HashRef::from_inline(encoding, bytes)),
            InlineEncoding::Zset => ValueRef::Zset(ZsetRef::from_inline(bytes)),
            InlineEncoding::Array => ValueRef::Array(ArrayRef::from_bytes(bytes)),
            InlineEncoding::Module => ValueRef::Module(ModuleRef::Inline(bytes)),
        }
    }

    pub fn type_name(self) -> &'static str {
        match self {
            ValueRef::List(_) => "list",
            ValueRef::Set(_) => "set",
            ValueRef::Hash(_) => "hash",
            ValueRef::Zset(_) => "zset",
            ValueRef::Stream(_) => "stream",
            ValueRef::Array(_) => "array",
            ValueRef::Module(value) => value.type_name(),
        }
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(self) -> &'static str {
        match self {
            ValueRef::List(list) => list.encoding(),
            ValueRef::Set(set) => set.encoding(),
            ValueRef::Hash(hash) => hash.encoding(),
            ValueRef::Zset(zset) => zset.encoding(),
            ValueRef::Stream(_) => "stream",
            ValueRef::Array(_) => "sliced-array",
            ValueRef::Module(_) => "raw",
        }
    }

    /// Returns the heap usage of the value's contents in bytes.
    pub fn memory(self) -> usize {
        match self {
            ValueRef::List(list) => list.memory(),
            ValueRef::Set(set) => set.memory(),
            ValueRef::Hash(hash) => hash.memory(),
            ValueRef::Zset(zset) => zset.memory(),
            ValueRef::Stream(stream) => stream.memory(),
            ValueRef::Array(array) => array.memory(),
            ValueRef::Module(value) => value.memory(),
        }
    }

    pub fn free_effort(self) -> usize {
        match self {
            ValueRef::List(list) => list.free_effort(),
            ValueRef::Set(set) => set.free_effort(),
            ValueRef::Hash(hash) => hash.free_effort(),
            ValueRef::Zset(zset) => zset.free_effort(),
            ValueRef::Stream(stream) => stream.free_effort(),
            ValueRef::Array(array) => array.free_effort(),
            ValueRef::Module(value) => value.free_effort(),
        }
    }
}

/// A collection type that a command can request from the keyspace.
pub trait Typed: Sized {
    /// The borrowed view of the type.
    type Ref<'a>: Copy;

    fn of(value: ValueRef<'_>) -> Option<Self::Ref<'_>>;
    fn of_owned(value: &Value) -> Option<&Self>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
}

/// Implements [`Typed`] for the type of a variant of [`Value`].
macro_rules! typed {
    ($variant:ident, $reference:ty) => {
        impl Typed for $variant {
            type Ref<'a> = $reference;

            fn of(value: ValueRef<'_>) -> Option<Self::Ref<'_>> {
                match value {
                    ValueRef::$variant(inner) => Some(inner),
                    _ => None,
                }
            }

            fn of_owned(value: &Value) -> Option<&Self> {
                match value {
                    Value::$variant(inner) => Some(inner),
                    _ => None,
                }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                match value {
                    Value::$variant(inner) => Some(inner),
                    _ => None,
                }
            }

            fn into_value(self) -> Value {
                Value::$variant(self)
            }
        }
    };
}

typed!(List, ListRef<'a>);
typed!(Set, SetRef<'a>);
typed!(Hash, HashRef<'a>);
typed!(Zset, ZsetRef<'a>);
typed!(Stream, &'a Stream);
typed!(Array, ArrayRef<'a>);
