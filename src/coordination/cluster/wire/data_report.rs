//! The wire format of `Body::DataReport`, which states how much data a master had.
//!
//! It is sent as a module message, which Redis and Valkey ignore. The invariants of `wire` apply.
//!
//! ```text
//! "RSreport"   length u32   kind u8   master [40]   age in ms u32   offset u64   two history tags u16
//! ```

use std::num::NonZeroU16;

use redstart_base::ids::RunId;

use super::{Body, Fields, HistoryTag, WireError, put16};

pub(super) const MODULE: &[u8; 8] = b"RSreport";
const LENGTH: usize = RunId::LEN + 16;
const HAD_KEYS: u8 = 0;
const FINAL: u8 = 1;

/// A position in a master's replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataReport {
    pub(crate) offset: u64,
    /// The replication id to which the offset refers.
    pub(crate) history: Option<HistoryTag>,
    /// An earlier replication id of the master, if it has written nothing since.
    pub(crate) equal_history: Option<HistoryTag>,
    /// True if the master has shut down with the writes up to this offset on disk. Otherwise it had keys at this offset.
    pub(crate) is_final: bool,
}

pub(super) fn parse(fields: &mut Fields<'_>) -> Result<Body, WireError> {
    fields.take(MODULE.len())?;
    let (length, &[kind]) = (fields.u32()? as usize, fields.array()?);
    let mut fields = Fields(fields.take(length)?);
    // A later release may add kinds, or append fields.
    if ![HAD_KEYS, FINAL].contains(&kind) {
        return Ok(Body::Module);
    }
    let (master, age_ms, offset) = (fields.node()?, fields.u32()?, fields.u64()?);
    let [history, equal_history] = [fields.u16()?, fields.u16()?].map(|tag| NonZeroU16::new(tag).map(HistoryTag));
    let report = DataReport { offset, history, equal_history, is_final: kind == FINAL };
    Ok(Body::DataReport { master, age_ms, report })
}

impl DataReport {
    pub(super) fn put(&self, master: RunId, age_ms: u32, out: &mut Vec<u8>) {
        out.extend(MODULE);
        out.extend((LENGTH as u32).to_be_bytes());
        out.push(if self.is_final { FINAL } else { HAD_KEYS });
        out.extend(master.as_bytes());
        out.extend(age_ms.to_be_bytes());
        out.extend(self.offset.to_be_bytes());
        put16(out, [self.history, self.equal_history].map(|tag| tag.map_or(0, |tag| tag.0.get())));
    }
}
