//! [`StreamWait`]: what a client that is blocked in XREAD or XREADGROUP needs from one stream.
//!
//! A stream stays when its entries have been read, so a write would otherwise run the command of every blocked client.

use redstart_base::shared_bytes::SharedBytes;

#[derive(Debug)]
pub enum StreamWait {
    /// An entry with an ID above this one.
    EntryAfter { ms: u64, seq: u64 },
    /// An entry that the consumer's group has not delivered yet.
    Undelivered {
        /// The group's name followed by the consumer's. All keys of a command share it.
        names: SharedBytes,
        group_len: usize,
        /// The index at which the group last had the consumer. It only saves a search, and may be wrong.
        consumer_hint: u32,
    },
}
