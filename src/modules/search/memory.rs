//! The limit on the memory of one query.
//!
//! A short query can ask for far more memory than its documents take: it can double a string in each step, repeat a field
//! under many names, or put long tags around each word. The `maxmemory` check before a command does not see that.
//!
//! Counterpart in C Redis: none.

use redstart_store::keyspace::Keyspace;

/// The limit without `maxmemory`.
pub(super) const MAX_BYTES: usize = 512 << 20;
const MIN_BYTES: u64 = 64 << 20;

/// Returns the most bytes that a query may hold.
pub(super) fn query_limit(ks: &Keyspace) -> usize {
    // The limit ignores the unused memory, because a full server must still be able to group its documents.
    match ks.settings.memory_limit.bytes {
        0 => MAX_BYTES,
        maxmemory => (maxmemory / 2).clamp(MIN_BYTES, MAX_BYTES as u64) as usize,
    }
}

/// Returns the end of the error message for a query that has exceeded `limit`, which can be at most `max`.
pub(super) fn maxmemory_hint(limit: usize, max: usize) -> &'static str {
    if limit < max { ". A higher maxmemory helps if it is more than twice this limit" } else { "" }
}
