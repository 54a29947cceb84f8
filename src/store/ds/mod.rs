//! General-purpose containers of byte strings and integers, independent of Redis semantics.
//!
//! Start with [`table`], the hash table behind the keyspace and large sets and hashes. [`blocks`] is the arena for its
//! entries, and [`arena`] wraps one for a single collection. [`dict`] combines a table and an arena to store byte
//! records. `zset_tree` implements large sorted sets, and [`wheel`] is the timing wheel for expire times. Small
//! collections use compact encodings: [`pack`] and [`listpack`] are sequences of [`element`]s, and [`intset`] holds
//! integers. [`quicklist`] is a sequence of packed nodes for large lists, and [`sparse_array`] maps 64-bit indexes
//! to elements.
//!
//! Invariants: no third-party dependencies. Every container that can grow large works in bounded steps. Every container
//! is `Send`, so a large one can be freed on another thread.

pub(crate) mod arena;
pub mod blocks;
mod buffer;
pub mod dict;
pub mod element;
pub mod intset;
pub mod listpack;
pub mod pack;
pub mod quicklist;
pub(crate) mod sparse_array;
pub mod table;
#[cfg(test)]
mod valgrind;
pub mod wheel;
pub mod zset_tree;

pub use buffer::size_class;
