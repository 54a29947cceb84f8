//! `SizeLimit`, the largest argument that all masters of a target accept.
//!
//! Counterpart in C Redis: none.

use super::{Deployment, Failure, Node};
use crate::cli::escape::Charset;

pub struct SizeLimit {
    bytes: u64,
    /// The directive that sets the limit.
    directive: &'static str,
}

impl SizeLimit {
    pub fn read(target: &mut Deployment<'_>) -> Result<SizeLimit, Failure> {
        SizeLimit::of_nodes(&mut target.masters)
    }

    pub fn of_nodes(masters: &mut [Node]) -> Result<SizeLimit, Failure> {
        let mut limit = SizeLimit { bytes: u64::MAX, directive: "" };
        for node in masters {
            for directive in ["client-query-buffer-limit", "proto-max-bulk-len"] {
                if let Some(bytes) = node.config_number(directive)?.filter(|bytes| *bytes < limit.bytes) {
                    limit = SizeLimit { bytes, directive };
                }
            }
        }
        Ok(limit)
    }

    /// Fails if the target would close the connection because of the size of `payload`.
    pub fn check(&self, key: &[u8], payload: &[u8]) -> Result<(), Failure> {
        self.check_size(key, payload.len() as u64)
    }

    pub fn check_size(&self, key: &[u8], size: u64) -> Result<(), Failure> {
        let SizeLimit { bytes, directive } = *self;
        if size <= bytes {
            return Ok(());
        }
        Err(Failure::Fatal(format!(
            "The key {} takes {size} bytes. Raise the target's {directive}, which is {bytes}.",
            Charset::Ascii.quoted(key)
        )))
    }
}
