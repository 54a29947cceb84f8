//! The append only file: its course through files and failures, its manifest, its commands, the sums beside it, and
//! values as commands.
//!
//! *Duty:* turn the bytes of a multi-part AOF into commands and back, and tell sound bytes from damaged ones.
//! *Does not know:* files, folders, clocks, what a command does. Whoever opens the files decides what becomes of a
//! torn tail, when to flush and when to rewrite.
//! *Invariants:* whatever bytes come in, the answer is commands or an error that says where and what; nothing is
//! reserved for what a length promises. 7.0.15 reads what is written here, and the other way round.
//! *Reading order:* `manifest`, `journal`, `reader` with its `fault`, `sums`, `rewrite`. *Counterpart in C Redis:*
//! `aof.c`, the parsing half of `redis-check-aof.c`.

pub mod checksum;
mod fault;
pub mod journal;
pub mod manifest;
mod reader;
pub mod rewrite;

pub use checksum::{ChecksumFileError, ChecksumWriter, Checksums, Coverage, Damage, RunningChecksum, Verifier};
pub use fault::{Fault, FaultKind};
pub use manifest::{File, FileKind, Manifest, ManifestError};
pub use reader::{Annotation, Chunk, Commands, ReadError, Reader};

/// What the name of a file of sums adds to that of the file that it stands beside.
pub const CHECKSUM_SUFFIX: &str = ".sum";
