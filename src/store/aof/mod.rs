//! The multi-part AOF format: manifest, command parser, checksum files, rewrite output and the journal state machine.
//!
//! This module converts between AOF bytes and commands, and detects corruption. The caller performs the I/O and decides
//! when to flush, when to rewrite and how to handle a truncated tail. Suggested reading order: `manifest`, `journal`,
//! `reader`, `fault`, `checksum`, `rewrite`, `timeline`.
//!
//! Invariants: any input yields either commands or an error with an offset and a cause. No memory is reserved based on
//! a declared length. Files are compatible with Redis 7.0 in both directions.
//!
//! Counterpart in C Redis: `aof.c`, the parsing half of `redis-check-aof.c`.

pub mod checksum;
mod fault;
pub mod journal;
pub mod kept;
pub mod manifest;
mod reader;
pub mod repair;
pub mod rewrite;
pub mod timeline;

pub use checksum::{ChecksumWriter, Checksums, Coverage, Damage, RunningChecksum, Verifier};
pub use fault::Fault;
pub use manifest::{File, Manifest};
pub use reader::{Annotation, Chunk, Commands, ReadError, Reader};

/// Suffix that is appended to an AOF file's name to form the name of its checksum file.
pub const CHECKSUM_SUFFIX: &str = ".sum";
