//! [`Allowance`]: bounds what the options of FT.SEARCH add to the documents in a reply.
//!
//! Counterpart in C Redis: none.

use redstart_store::call::{CmdError, CmdResult};

use super::options::Request;
use crate::search::memory;

/// The most bytes of tags and separators in one reply.
const MAX_MARKUP_BYTES: usize = 64 << 20;

pub(super) struct Allowance {
    max_bytes: usize,
    markup: usize,
    returned: usize,
}

impl Allowance {
    pub(super) fn new(request: &Request<'_>) -> Allowance {
        Allowance { max_bytes: request.options.max_memory, markup: 0, returned: 0 }
    }

    /// Counts tags and separators that are about to be written.
    pub(super) fn add_markup(&mut self, bytes: usize) -> CmdResult {
        self.markup = self.markup.saturating_add(bytes);
        if self.markup > MAX_MARKUP_BYTES {
            let limit = MAX_MARKUP_BYTES >> 20;
            return Err(CmdError::text(format!(
                "HIGHLIGHT and SUMMARIZE add more than {limit} MiB to the reply. Use shorter tags or a lower LIMIT"
            )));
        }
        Ok(())
    }

    /// Counts names and values that the request lists.
    pub(super) fn add_returned(&mut self, bytes: usize) -> CmdResult {
        self.returned += bytes;
        if self.returned > self.max_bytes {
            let (limit, hint) = (self.max_bytes >> 20, memory::maxmemory_hint(self.max_bytes, memory::MAX_BYTES));
            return Err(CmdError::text(format!(
                "The returned fields need more than {limit} MiB of memory. Use fewer fields or a lower LIMIT{hint}"
            )));
        }
        Ok(())
    }
}
