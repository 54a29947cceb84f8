//! Zero-copy replies: a reply refers to a large string value instead of holding its bytes.
//!
//! This module decides which values may be referenced and records their positions in the reply. The server writes them.
//!
//! Invariants: the caller that sets `BulkRefs::enabled` resolves the references before any key can change. A command
//! does not fail after it has added a reference.

use crate::base::millis::Millis;
use crate::call::{Call, Origin};

/// Minimum size for a zero-copy reply. From this size on, copying a string is slower than looking its key up again.
pub const ZERO_COPY_MIN: usize = 8 * 1024;
/// Maximum number of values that one reply buffer refers to without copying. Together with the reply bytes between
/// them, they fit in the 1,024 buffers of one `writev`.
const REFS_MAX: usize = 500;
/// Maximum total size of the values that zero-copy replies refer to. Writing or copying this much takes a few
/// milliseconds, which the slow log does not attribute to any command.
const REF_BYTES_MAX: usize = 8 << 20;
/// Maximum key length for a zero-copy reply, because such a reply stores a copy of the key and looks it up again.
const KEY_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct BulkRefs {
    pub enabled: bool,
    refs: Vec<BulkRef>,
    bytes: usize,
    /// The number of entries of `refs` whose key has been checked for a TTL. `first_expiry` is the earliest expire time
    /// among those keys.
    checked: usize,
    first_expiry: Option<Millis>,
}

/// A zero-copy reference to a string value in the client's database. The value's bytes belong at offset `at` of the
/// reply, between the bulk header and the CRLF.
#[derive(Debug)]
pub struct BulkRef {
    pub key: Box<[u8]>,
    pub at: usize,
    pub len: usize,
}

impl Call<'_> {
    /// Replies with the large string value of `key`, by reference if possible. The command must not change the value.
    #[cold]
    #[inline(never)]
    pub(crate) fn reply_large(&mut self, key: &[u8], value: &[u8]) {
        let is_sent = matches!(self.caller.origin, Origin::Client | Origin::Exec) && !self.fx.mask.copy_replies;
        let bulk_refs = &mut self.fx.bulk_refs;
        let has_room =
            key.len() <= KEY_MAX && bulk_refs.refs.len() < REFS_MAX && bulk_refs.bytes + value.len() <= REF_BYTES_MAX;
        // Copy the value if the reply has a size limit, because the limit counts only the bytes in the buffer and would
        // miss a referenced value.
        if !is_sent || !bulk_refs.enabled || !has_room || self.reply.limit != usize::MAX {
            return self.reply.bulk(value);
        }
        self.reply.bulk_header(value.len());
        bulk_refs.refs.push(BulkRef { key: key.into(), at: self.reply.len(), len: value.len() });
        self.reply.raw(b"\r\n");
        bulk_refs.bytes += value.len();
    }
}

impl BulkRefs {
    /// Returns the total length of the string values that the zero-copy replies refer to.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the key of a zero-copy reply has expired at `now`, so that the next read of the key could delete
    /// the value. Calls `expiry_of` only for the references that were added since the last call.
    pub(crate) fn has_expired(&mut self, now: Millis, expiry_of: impl Fn(&BulkRef) -> Option<Millis>) -> bool {
        self.first_expiry = self.refs[self.checked..].iter().filter_map(expiry_of).chain(self.first_expiry).min();
        self.checked = self.refs.len();
        self.first_expiry.is_some_and(|expiry| expiry <= now)
    }

    /// Removes all zero-copy references and returns them in the order in which they appear in the reply.
    pub fn take(&mut self) -> Vec<BulkRef> {
        (self.bytes, self.checked, self.first_expiry) = (0, 0, None);
        std::mem::take(&mut self.refs)
    }
}
