//! [`Position`]: the contents of the position file, from which a cluster node estimates after a crash how far its AOF
//! reaches in the replication stream.
//!
//! The AOF and the stream grow by the same bytes, except for commands such as PING. The file stores the replication id
//! and the difference between the offset of the last write and the length of the AOF. Adding the length of the loaded
//! AOF gives an offset that is lower than that of a replica's last write if the AOF lacks writes that the replica has.
//!
//! Invariant: a PING or WAIT does not change the position, so a node that receives no writes does not use its disk.
//!
//! Counterpart in C Redis: none.

use std::fmt;
use std::str::FromStr;

use redstart_base::ids::RunId;

/// The line is padded to this length, so that one write within a disk sector replaces it, even on a full disk.
const LINE_BYTES: usize = 95;

/// The sequence number and the length of an INCR file.
#[derive(Clone, Copy, Debug)]
pub struct IncrSize {
    pub seq: i64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub replication_id: RunId,
    /// `None` while the AOF does not receive every write.
    pub aof: Option<AofAlignment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AofAlignment {
    /// The sequence number of the current INCR file.
    pub seq: i64,
    /// The replication offset after the last write, minus the length of that file.
    difference: i64,
}

impl Position {
    /// `offset` is the replication offset after the last write. It is `None` without a backlog: the offset does not
    /// advance then, and no replica has this replication id.
    #[inline]
    pub fn new(replication_id: RunId, offset: Option<u64>, incr: Option<IncrSize>) -> Position {
        let align = |IncrSize { seq, bytes }| AofAlignment {
            seq,
            difference: offset.map_or(0, |offset| offset as i64 - bytes as i64),
        };
        Position { replication_id, aof: incr.map(align) }
    }

    /// Returns the replication id and offset at the end of `files`, or `None` if they lack the recorded INCR file.
    pub(super) fn end_of(self, files: &[IncrSize]) -> Option<(RunId, u64)> {
        Some((self.replication_id, self.aof?.offset_after(files)?))
    }
}

impl AofAlignment {
    fn offset_after(self, files: &[IncrSize]) -> Option<u64> {
        let first = files.iter().position(|file| file.seq == self.seq)?;
        files[first..].iter().map(|file| file.bytes).sum::<u64>().checked_add_signed(self.difference)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = match self.aof {
            Some(AofAlignment { seq, difference }) => format!("{} {seq} {difference}", self.replication_id),
            None => self.replication_id.to_string(),
        };
        writeln!(f, "{line:LINE_BYTES$}")
    }
}

impl FromStr for Position {
    type Err = ();

    fn from_str(text: &str) -> Result<Position, ()> {
        let number = |word: &str| word.parse().map_err(drop);
        let (id, aof) = match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            [id] => (id, None),
            [id, seq, difference] => (id, Some(AofAlignment { seq: number(seq)?, difference: number(difference)? })),
            _ => return Err(()),
        };
        Ok(Position { replication_id: RunId::parse(id.as_bytes()).ok_or(())?, aof })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn position_matches_format_samples() {
        samples::check("cluster.Position", samples::text::<Position>);
    }

    #[test]
    fn estimate_counts_the_recorded_file_and_later_ones() {
        let files = [(3, 500), (4, 60), (5, 7)].map(|(seq, bytes)| IncrSize { seq, bytes });
        let estimate = |seq, difference| AofAlignment { seq, difference }.offset_after(&files);
        assert_eq!(estimate(4, 1000), Some(1067));
        assert_eq!(estimate(4, -60), Some(7));
        assert_eq!(estimate(4, -68), None, "the AOF ends before this replication id began");
        assert_eq!(estimate(6, 1000), None, "the AOF is older than the last rewrite");
    }
}
