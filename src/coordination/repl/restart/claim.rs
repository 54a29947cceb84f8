//! [`Claim`]: what a replica tells a master about the data that it has received from that master's address.
//!
//! The replica sends it as a value of `REPLCONF capa`, because every server ignores an unknown capability:
//!
//! ```text
//! followed:REPLICATION_ID,OFFSET,AGE_MS,HAS_DATA,IS_WATCHED,HAS_DIVERGED
//! ```

use std::fmt;

use redstart_base::ids::RunId;

const PREFIX: &str = "followed:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub id: RunId,
    /// The replication offset, without the commands such as PING and PUBLISH at the end of the stream.
    pub offset: u64,
    /// The time since the replica last received anything from the stream. Unlike a time of day, it needs no common clock.
    pub age_ms: i64,
    /// The replica has keys or functions.
    pub has_data: bool,
    /// Sentinels monitor the replica, and may promote it.
    pub is_watched: bool,
    /// The replica has skipped a command or has changes of its own, so its offset does not describe its data.
    pub has_diverged: bool,
}

impl Claim {
    /// Ignores further fields, which a later release may add.
    pub(crate) fn parse(value: &[u8]) -> Option<Claim> {
        let fields: Vec<&str> = str::from_utf8(value).ok()?.strip_prefix(PREFIX)?.split(',').collect();
        let [id, offset, age_ms, has_data, is_watched, has_diverged, ..] = fields[..] else { return None };
        Some(Claim {
            id: RunId::parse(id.as_bytes())?,
            offset: offset.parse().ok()?,
            age_ms: age_ms.parse().ok().filter(|age| *age >= 0)?,
            has_data: has_data == "1",
            is_watched: is_watched == "1",
            has_diverged: has_diverged == "1",
        })
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Claim { id, offset, age_ms, has_data, is_watched, has_diverged } = *self;
        let [has_data, is_watched, has_diverged] = [has_data, is_watched, has_diverged].map(u8::from);
        write!(f, "{PREFIX}{id},{offset},{age_ms},{has_data},{is_watched},{has_diverged}")
    }
}
