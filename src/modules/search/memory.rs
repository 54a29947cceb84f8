//! The limit on the memory of one query.
//!
//! A short query can ask for far more memory than its documents take: it can double a string in each step, repeat a field
//! under many names, or put long tags around each word. The `maxmemory` check before a command does not see that.
//!
//! Counterpart in C Redis: none.

use redstart_store::keyspace::Keyspace;

/// The limit without `maxmemory`.
pub(super) const MAX_BYTES: usize = 512 << 20;
const MIN_BYTES: u64 = 16 << 20;

/// Returns the most bytes that a query may hold now.
pub(super) fn query_limit(ks: &Keyspace) -> usize {
    // The reply is a second copy of the rows, so a query gets half of the unused memory. A full server must still answer
    // ordinary queries, and may exceed `maxmemory` by a quarter, as for unsent replies.
    let bytes = (ks.unused_memory() / 2).max(ks.settings.memory_limit.bytes / 4);
    bytes.clamp(MIN_BYTES, MAX_BYTES as u64) as usize
}
