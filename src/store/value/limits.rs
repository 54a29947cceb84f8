//! [`Limits`]: the configured thresholds for the compact collection encodings.
//!
//! The struct is `Copy`, so that a command can read it before borrowing a value. Its fields are named after the
//! directives.
//!
//! Counterpart in C Redis: `server.hash_max_listpack_entries` and similar fields.

use redstart_base::hash::HashSeed;

use crate::ds::quicklist::NodeLimits;
use crate::value::stream::IdmpLimits;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub hash_max_listpack_entries: usize,
    /// The maximum length of a field or value, in bytes.
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    pub zset_max_listpack_value: usize,
    /// If positive, the maximum number of elements per node. If negative, the node size: -1 is 4 KiB, and each step
    /// down to -5 doubles it.
    pub list_max_listpack_size: i32,
    /// The number of nodes at each end of a list that are never compressed. 0 disables compression.
    pub list_compress_depth: u32,
    /// List elements of at least this many bytes get their own node. Set by DEBUG QUICKLIST-PACKED-THRESHOLD, not by a
    /// directive.
    pub list_packed_threshold: usize,
    pub stream_node_max_bytes: usize,
    pub stream_node_max_entries: usize,
    pub stream_idmp: IdmpLimits,
    pub hll_sparse_max_bytes: usize,
    /// The two array directives change only what ARINFO reports.
    pub array_slice_size: u64,
    pub array_sparse_kmax: u64,
    /// The seed for the hash tables of large collections.
    pub seed: HashSeed,
}

impl Limits {
    /// Returns the defaults of Redis 7.0.15, or those of 7.2 for directives that 7.0.15 lacks.
    pub fn new(seed: HashSeed) -> Limits {
        Limits {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            list_compress_depth: 0,
            list_packed_threshold: NodeLimits::PLAIN_THRESHOLD,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            stream_idmp: IdmpLimits::DEFAULT,
            hll_sparse_max_bytes: 3000,
            array_slice_size: 4096,
            array_sparse_kmax: 10,
            seed,
        }
    }
}
