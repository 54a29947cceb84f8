//! [`StreamId`]: a stream entry id, consisting of a millisecond time and a sequence number.
//!
//! Ids are ordered like the 128-bit number `ms:seq`.
//!
//! Counterpart in C Redis: `streamID`, `streamCompareID`, `streamGenericParseIDOrReply`.

use redstart_base::num;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

/// The maximum length of an id argument in bytes.
const MAX_ARG_LEN: usize = 127;

/// A buffer large enough for any formatted id.
pub type IdBuf = [u8; 41];

impl StreamId {
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    #[cfg(test)]
    pub(crate) const fn new(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    pub(crate) fn is_zero(self) -> bool {
        self == StreamId::MIN
    }

    /// Returns the next id, or `None` for the maximum id.
    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { ms: self.ms, seq }),
            None => Some(StreamId { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// Returns the previous id, or `None` for the minimum id.
    pub(crate) fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { ms: self.ms, seq }),
            None => Some(StreamId { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Returns the RDB representation: `ms` and then `seq`, both big endian.
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.ms.to_be_bytes());
        bytes[8..].copy_from_slice(&self.seq.to_be_bytes());
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; 16]) -> StreamId {
        let half = |i: usize| u64::from_be_bytes(bytes[i..i + 8].try_into().expect("half of sixteen bytes"));
        StreamId { ms: half(0), seq: half(8) }
    }

    /// Formats the id as `ms-seq` into `buf`.
    pub(crate) fn format(self, buf: &mut IdBuf) -> &[u8] {
        let mut digits = [0; num::MAX_DECIMAL_LEN];
        let ms = num::format_u64(self.ms, &mut digits);
        let dash = ms.len();
        buf[..dash].copy_from_slice(ms);
        buf[dash] = b'-';
        let seq = num::format_u64(self.seq, &mut digits);
        let end = dash + 1 + seq.len();
        buf[dash + 1..end].copy_from_slice(seq);
        &buf[..end]
    }

    pub fn to_formatted(self) -> Vec<u8> {
        self.format(&mut [0; 41]).to_vec()
    }

    /// Parses an id argument: `ms-seq`, or just `ms`, in which case `missing` is the sequence number.
    pub fn parse(arg: &[u8], missing: u64) -> Option<StreamId> {
        match IdArg::parse(arg, missing)? {
            IdArg::Full(id) => Some(id),
            IdArg::Milliseconds(_) => None,
        }
    }

    /// Like [`StreamId::parse`], but also accepts `-` and `+` for the minimum and maximum id.
    pub(crate) fn parse_or_end(arg: &[u8], missing: u64) -> Option<StreamId> {
        match arg {
            b"-" => Some(StreamId::MIN),
            b"+" => Some(StreamId::MAX),
            _ => StreamId::parse(arg, missing),
        }
    }
}

/// The parsed id argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdArg {
    Full(StreamId),
    /// `ms-*`: the stream chooses the sequence number.
    Milliseconds(u64),
}

impl IdArg {
    /// Parses an id argument. A zero byte ends the input, because Redis 7.0 reads it as a C string.
    pub fn parse(arg: &[u8], missing: u64) -> Option<IdArg> {
        if arg.len() > MAX_ARG_LEN {
            return None;
        }
        let arg = arg.split(|&b| b == 0).next()?;
        let Some(dash) = arg.iter().position(|&b| b == b'-') else {
            return Some(IdArg::Full(StreamId { ms: num::parse_u64_lax(arg)?, seq: missing }));
        };
        let ms = num::parse_u64_lax(&arg[..dash])?;
        match &arg[dash + 1..] {
            b"*" => Some(IdArg::Milliseconds(ms)),
            seq => Some(IdArg::Full(StreamId { ms, seq: num::parse_u64_lax(seq)? })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_id_round_trips_through_string_and_bytes() {
        for id in [StreamId::MIN, StreamId::MAX, StreamId::new(1526919030474, 55), StreamId::new(5, u64::MAX)] {
            assert_eq!(StreamId::parse(&id.to_formatted(), 7), Some(id));
            assert_eq!(StreamId::from_bytes(&id.to_bytes()), id);
        }
        assert_eq!(StreamId::new(12, 0).to_formatted(), b"12-0");
    }

    #[test]
    fn stream_id_parsing_matches_redis() {
        let id = |ms, seq| Some(StreamId { ms, seq });
        assert_eq!(StreamId::parse(b"5", 9), id(5, 9));
        assert_eq!(StreamId::parse(b"+5-007", 0), id(5, 7));
        assert_eq!(StreamId::parse(b"5\x00junk", 1), id(5, 1));
        for bad in
            [&b""[..], b"-", b"+", b"-1", b"1-", b"1-2-3", b"1-*", b"a-1", b"1-18446744073709551616", &[b'1'; 128]]
        {
            assert_eq!(StreamId::parse(bad, 0), None, "{}", bad.escape_ascii());
        }
        assert_eq!(IdArg::parse(b"3-*", 0), Some(IdArg::Milliseconds(3)));
        assert_eq!(StreamId::parse_or_end(b"-", 3), id(0, 0));
        assert_eq!(StreamId::parse_or_end(b"+", 3), Some(StreamId::MAX));
    }

    #[test]
    fn next_and_previous_id_carry_and_stop_at_the_limits() {
        assert_eq!(StreamId::new(1, u64::MAX).next(), Some(StreamId::new(2, 0)));
        assert_eq!(StreamId::new(2, 0).previous(), Some(StreamId::new(1, u64::MAX)));
        assert_eq!((StreamId::MAX.next(), StreamId::MIN.previous()), (None, None));
    }
}
