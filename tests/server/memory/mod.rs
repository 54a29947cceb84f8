//! Memory use: eviction, compression, defragmentation and limits under pressure.

mod backlog;
mod collections;
mod compression;
mod defrag;
pub mod evict;
mod overhead;
pub mod pressure;
