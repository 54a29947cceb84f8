//! [`ShutdownRecord`]: what a server's files contained when it was shut down.
//!
//! Counterpart in C Redis: none.
//!
//! ```text
//! keys 1000
//! aof 52114 8c1f0a7d3e5b9264             the length and checksum of the AOF, if it has the whole dataset
//! snapshot 17220 03d9e1b27c44a8f0        the same for the snapshot
//! position <replication id> 48911 0      the replication offset and the database that the stream has selected
//! last-write 48818                       the offset after the last write, if commands such as PING follow it
//! previous <replication id> 48818        the previous id and its last offset, if no write follows it
//! complete <replication id> 48790        the position from which a replica has all of a master's keys
//! checksum 5be07a91c3d2f468              the CRC-64 of the lines above
//! ```

use std::fmt::{self, Write};
use std::str::FromStr;

use redstart_base::crc64;
use redstart_base::ids::RunId;

use crate::repl::RdbReplInfo;

/// The total length and a combined checksum of one or more files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    length: u64,
    checksum: u64,
}

impl Fingerprint {
    pub fn add_file(&mut self, length: u64, checksum: u64) {
        self.length += length;
        self.checksum = crc64::update(self.checksum, &[length.to_le_bytes(), checksum.to_le_bytes()].concat());
    }

    fn parse(length: &str, checksum: &str) -> Option<Fingerprint> {
        Some(Fingerprint { length: length.parse().ok()?, checksum: u64::from_str_radix(checksum, 16).ok()? })
    }
}

/// Positions before the end of the replication stream at which a replica already has every write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EarlierPositions {
    /// The offset after the last write, if commands such as PING follow it.
    pub last_write: Option<u64>,
    /// The previous replication id of a master and its last offset, if the master has written nothing since.
    pub previous: Option<(RunId, u64)>,
    /// The position from which a replica may replace this master. It may lack Pub/Sub messages, so a partial resync
    /// does not use this position.
    pub complete: Option<(RunId, u64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownRecord {
    /// The number of keys in memory. It reveals keys that never reached the AOF.
    pub keys: usize,
    pub aof: Option<Fingerprint>,
    pub snapshot: Option<Fingerprint>,
    /// The point of the replication stream that the files correspond to, if there is one.
    pub position: Option<RdbReplInfo>,
    pub earlier: EarlierPositions,
}

impl fmt::Display for ShutdownRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = format!("keys {}\n", self.keys);
        for (name, fingerprint) in [("aof", self.aof), ("snapshot", self.snapshot)] {
            if let Some(Fingerprint { length, checksum }) = fingerprint {
                writeln!(lines, "{name} {length} {checksum:016x}")?;
            }
        }
        if let Some(RdbReplInfo { id, offset, stream_db }) = self.position {
            writeln!(lines, "position {id} {offset} {stream_db}")?;
        }
        if let Some(offset) = self.earlier.last_write {
            writeln!(lines, "last-write {offset}")?;
        }
        if let Some((id, offset)) = self.earlier.previous {
            writeln!(lines, "previous {id} {offset}")?;
        }
        if let Some((id, offset)) = self.earlier.complete {
            writeln!(lines, "complete {id} {offset}")?;
        }
        writeln!(f, "{lines}checksum {:016x}", crc64::update(0, lines.as_bytes()))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct DamagedRecord;

impl FromStr for ShutdownRecord {
    type Err = DamagedRecord;

    fn from_str(text: &str) -> Result<ShutdownRecord, DamagedRecord> {
        let (lines, checksum) = text.split_once("checksum ").ok_or(DamagedRecord)?;
        if checksum != format!("{:016x}\n", crc64::update(0, lines.as_bytes())) {
            return Err(DamagedRecord);
        }
        let mut record = ShutdownRecord::default();
        for line in lines.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["keys", count] => record.keys = count.parse().map_err(|_| DamagedRecord)?,
                ["aof", length, checksum] => record.aof = Fingerprint::parse(length, checksum),
                ["snapshot", length, checksum] => record.snapshot = Fingerprint::parse(length, checksum),
                ["position", id, offset, db] => {
                    record.position =
                        RdbReplInfo::parse(Some(id.as_bytes()), Some(offset.as_bytes()), Some(db.as_bytes()));
                }
                ["last-write", offset] => record.earlier.last_write = offset.parse().ok(),
                ["previous", id, offset] => {
                    record.earlier.previous = RunId::parse(id.as_bytes()).zip(offset.parse().ok())
                }
                ["complete", id, offset] => {
                    record.earlier.complete = RunId::parse(id.as_bytes()).zip(offset.parse().ok())
                }
                // A later release may add lines.
                _ => {}
            }
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn record_matches_format_samples() {
        samples::check("repl.ShutdownRecord", samples::text::<ShutdownRecord>);
    }

    #[test]
    fn changed_or_truncated_record_is_rejected() {
        let position = Some(RdbReplInfo { id: RunId::ZERO, offset: 77, stream_db: 3 });
        let aof = Some(Fingerprint::default());
        let earlier = EarlierPositions {
            last_write: Some(40),
            previous: Some((RunId::ZERO, 54)),
            complete: Some((RunId::ZERO, 31)),
        };
        let record = ShutdownRecord { keys: 5, aof, snapshot: None, position, earlier };
        let text = record.to_string();
        assert_eq!(text.parse(), Ok(record));
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1;
            assert!(str::from_utf8(&changed).unwrap().parse::<ShutdownRecord>().is_err());
            assert!(text[..at].parse::<ShutdownRecord>().is_err());
        }
    }
}
