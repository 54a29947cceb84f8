//! The types of values beside strings, each with its own encodings.
//!
//! *Duty:* one owned form ([`Value`]) and one borrowed form ([`ValueRef`]) for all types, and the bytes of those that
//! are small enough to lie in their key's entry ([`Rest`]). *Does not know:* keys, databases, commands.
//! *Invariant:* a `Value` is `Send` and owns all that it holds, so that freeing it may move to another thread.
//! *Counterpart in C Redis:* `robj` and the type halves of `t_*.c`.
//!
//! A type reads through its `...Ref` (a copyable borrow, which does not say where the bytes are) and changes through
//! its owned form. A small collection has no allocation of its own: it rests as plain bytes inside the entry of its
//! key, is read there, and becomes an owned value only while it is changed.

mod dup_filter;
pub mod hash;
pub mod hll;
pub mod limits;
pub mod list;
pub mod set;
pub mod stream;
pub mod zset;

pub use dup_filter::DupFilter;
pub use hash::{Hash, HashRef};
pub use limits::Limits;
pub use list::{List, ListRef};
pub use set::{Set, SetRef};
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
}

/// A value borrowed from where it lies.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    List(ListRef<'a>),
    Set(SetRef<'a>),
    Hash(HashRef<'a>),
    Zset(ZsetRef<'a>),
    Stream(&'a Stream),
}

/// Anything that a key can hold, borrowed.
#[derive(Clone, Copy, Debug)]
pub enum View<'a> {
    Int(i64),
    Str(&'a [u8]),
    Object(ValueRef<'a>),
}

/// The forms whose content is one run of bytes, which can lie inside an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InlineEncoding {
    /// [`crate::ds::pack`]: elements.
    List,
    /// [`crate::ds::intset`]
    Ints,
    /// [`crate::ds::pack`]: members.
    Set,
    /// [`crate::ds::pack`]: field, value, field, value.
    Hash,
    /// [`crate::ds::pack`]: a hash whose fields have deadlines, as [`hash`] has it.
    ListpackEx,
    /// [`crate::ds::pack`]: member, score, member, score.
    Zset,
}

impl Value {
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::List(list) => ValueRef::List(list.as_ref()),
            Value::Set(set) => ValueRef::Set(set.as_ref()),
            Value::Hash(hash) => ValueRef::Hash(hash.as_ref()),
            Value::Zset(zset) => ValueRef::Zset(zset.as_ref()),
            Value::Stream(stream) => ValueRef::Stream(stream),
        }
    }

    /// The bytes that stand for this value, if it is in a form that has such.
    pub fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            Value::List(list) => list.as_inline(),
            Value::Set(set) => set.as_inline(),
            Value::Hash(hash) => hash.as_inline(),
            Value::Zset(zset) => zset.as_inline(),
            Value::Stream(_) => None,
        }
    }

    /// The value that `bytes` stand for.
    pub fn from_inline(encoding: InlineEncoding, bytes: Vec<u8>) -> Value {
        match encoding {
            InlineEncoding::List => Value::List(List::from_inline(bytes)),
            InlineEncoding::Ints | InlineEncoding::Set => Value::Set(Set::from_inline(encoding, bytes)),
            InlineEncoding::Hash | InlineEncoding::ListpackEx => Value::Hash(Hash::from_inline(encoding, bytes)),
            InlineEncoding::Zset => Value::Zset(Zset::from_inline(bytes)),
        }
    }

    /// The buffer behind [`Value::rest`], to be used again; empty for other forms.
    pub fn into_buffer(self) -> Vec<u8> {
        match self {
            Value::List(list) => list.into_buffer(),
            Value::Set(set) => set.into_buffer(),
            Value::Hash(hash) => hash.into_buffer(),
            Value::Zset(zset) => zset.into_buffer(),
            Value::Stream(_) => Vec::new(),
        }
    }

    /// A collection that has become empty and whose key goes with it. Streams may be empty.
    pub fn should_delete(&self) -> bool {
        match self {
            Value::List(list) => list.is_empty(),
            Value::Set(set) => set.is_empty(),
            Value::Hash(hash) => hash.is_empty(),
            Value::Zset(zset) => zset.is_empty(),
            Value::Stream(_) => false,
        }
    }

    /// Heap bytes, the `Value` itself included.
    pub fn memory(&self) -> usize {
        std::mem::size_of::<Value>() + self.as_ref().memory()
    }

    /// Of these, what removed members have left in an arena.
    #[inline]
    pub fn spare_bytes(&self) -> usize {
        match self {
            Value::Set(Set::Table(dict)) => dict.spare_bytes(),
            Value::Hash(Hash::Table(big)) => big.spare_bytes(),
            Value::Zset(Zset::Tree(tree)) => tree.spare_bytes(),
            _ => 0,
        }
    }

    /// A step towards giving that back; see [`Dict::compact`](crate::ds::dict::Dict::compact).
    pub fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        match self {
            Value::Set(Set::Table(dict)) => dict.compact(percent, moves),
            Value::Hash(Hash::Table(big)) => big.compact(percent, moves),
            Value::Zset(Zset::Tree(tree)) => tree.compact(percent, moves),
            _ => false,
        }
    }

    /// How many frees it takes to drop it: what decides whether the background thread does.
    pub fn free_effort(&self) -> usize {
        self.as_ref().free_effort()
    }
}

impl<'a> ValueRef<'a> {
    /// A value that rests as bytes in its entry.
    pub fn from_inline(encoding: InlineEncoding, bytes: &'a [u8]) -> ValueRef<'a> {
        match encoding {
            InlineEncoding::List => ValueRef::List(ListRef::from_inline(bytes)),
            InlineEncoding::Ints | InlineEncoding::Set => ValueRef::Set(SetRef::from_inline(encoding, bytes)),
            InlineEncoding::Hash | InlineEncoding::ListpackEx => ValueRef::Hash(HashRef::from_inline(encoding, bytes)),
            InlineEncoding::Zset => ValueRef::Zset(ZsetRef::from_inline(bytes)),
        }
    }

    pub fn type_name(self) -> &'static str {
        match self {
            ValueRef::List(_) => "list",
            ValueRef::Set(_) => "set",
            ValueRef::Hash(_) => "hash",
            ValueRef::Zset(_) => "zset",
            ValueRef::Stream(_) => "stream",
        }
    }

    /// What OBJECT ENCODING says.
    pub fn encoding(self) -> &'static str {
        match self {
            ValueRef::List(list) => list.encoding(),
            ValueRef::Set(set) => set.encoding(),
            ValueRef::Hash(hash) => hash.encoding(),
            ValueRef::Zset(zset) => zset.encoding(),
            ValueRef::Stream(_) => "stream",
        }
    }

    /// Heap bytes behind the value.
    pub fn memory(self) -> usize {
        match self {
            ValueRef::List(list) => list.memory(),
            ValueRef::Set(set) => set.memory(),
            ValueRef::Hash(hash) => hash.memory(),
            ValueRef::Zset(zset) => zset.memory(),
            ValueRef::Stream(stream) => stream.memory(),
        }
    }

    pub fn free_effort(self) -> usize {
        match self {
            ValueRef::List(list) => list.free_effort(),
            ValueRef::Set(set) => set.free_effort(),
            ValueRef::Hash(hash) => hash.free_effort(),
            ValueRef::Zset(zset) => zset.free_effort(),
            ValueRef::Stream(stream) => stream.free_effort(),
        }
    }
}

/// A type that a key can hold and a command can ask for.
pub trait Typed: Sized {
    /// Its borrowed form.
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
