//! [`Transfer`]: the framing of the RDB payload in a full sync.
//!
//! Parses the header (`$<length>`, or `$EOF:<mark>` if the length is not known in advance) and determines how much of
//! each piece of input is payload. The payload is not copied: the caller writes it to a file or feeds it to a parser
//! from its own buffer.
//!
//! Invariants: no byte of the EOF mark is ever reported as payload. If the input ends with a possible prefix of the
//! mark, those bytes (at most 39) are not consumed, and the caller passes them again with the next input. The mark is
//! therefore found however it is split.
//!
//! Counterpart in C Redis: the first half of `readSyncBulkPayload`, which writes the mark to the file and then
//! truncates it.

use redstart_base::num;

use super::LogLine;

pub(crate) const MARK_LEN: usize = 40;

/// How the end of the payload is determined: by its length or by an EOF mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Size(u64),
    Mark([u8; MARK_LEN]),
}

impl Kind {
    /// Parses the header line that follows `+FULLRESYNC`, without its line ending.
    pub(crate) fn parse(line: &[u8]) -> Option<Kind> {
        let rest = line.strip_prefix(b"$")?;
        match rest.strip_prefix(b"EOF:") {
            Some(mark) => Some(Kind::Mark(mark.get(..MARK_LEN)?.try_into().expect("a slice of this length"))),
            None => num::parse_u64(rest).map(Kind::Size),
        }
    }

    /// Returns the length of the payload, if it is known.
    pub fn size(&self) -> Option<u64> {
        match self {
            Kind::Size(size) => Some(*size),
            Kind::Mark(_) => None,
        }
    }

    /// Returns the log line for the start of the transfer. `to_parser` is true for a diskless load.
    pub fn log(&self, to_parser: bool) -> LogLine {
        let target = if to_parser { "to parser" } else { "to disk" };
        LogLine::notice(match self {
            Kind::Size(size) => format!("MASTER <-> REPLICA sync: receiving {size} bytes from master {target}"),
            Kind::Mark(_) => format!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF {target}"),
        })
    }
}

/// What the first bytes of the input are during an RDB transfer: payload, the EOF mark, or too few bytes to decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// More input is needed.
    NeedMore,
    Payload(usize),
    /// The payload has ended, and this many bytes are the EOF mark.
    End(usize),
}

#[derive(Clone, Debug)]
pub struct Transfer {
    kind: Kind,
    read: u64,
    /// The Boyer-Moore-Horspool shift table for finding the EOF mark. The mark consists of hex digits, so the search
    /// skips nearly all bytes of a binary payload.
    jump: [u8; 256],
}

impl Transfer {
    pub fn new(kind: Kind) -> Transfer {
        let mut jump = [MARK_LEN as u8; 256];
        if let Kind::Mark(mark) = &kind {
            for (i, byte) in mark[..MARK_LEN - 1].iter().enumerate() {
                jump[usize::from(*byte)] = (MARK_LEN - 1 - i) as u8;
            }
        }
        Transfer { kind, read: 0, jump }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the number of RDB bytes received so far.
    pub(crate) fn read(&self) -> u64 {
        self.read
    }

    pub fn feed(&mut self, input: &[u8]) -> Piece {
        let payload = match &self.kind {
            Kind::Size(size) if *size == self.read => return Piece::End(0),
            Kind::Size(size) => usize::try_from(size - self.read).unwrap_or(usize::MAX).min(input.len()),
            Kind::Mark(mark) => match self.find(mark, input) {
                Some(0) => return Piece::End(MARK_LEN),
                Some(at) => at,
                None => input.len() - partial_mark_len(mark, input),
            },
        };
        if payload == 0 {
            return Piece::NeedMore;
        }
        self.read += payload as u64;
        Piece::Payload(payload)
    }

    fn find(&self, mark: &[u8; MARK_LEN], input: &[u8]) -> Option<usize> {
        let mut at = 0;
        while let Some(window) = input.get(at..at + MARK_LEN) {
            if window == mark {
                return Some(at);
            }
            at += usize::from(self.jump[usize::from(window[MARK_LEN - 1])]);
        }
        None
    }
}

/// Returns the length of the longest suffix of `input` that is a prefix of the EOF mark.
fn partial_mark_len(mark: &[u8; MARK_LEN], input: &[u8]) -> usize {
    let longest = input.len().min(MARK_LEN - 1);
    (1..=longest).rev().find(|len| input.ends_with(&mark[..*len])).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// Feeds `input` to `transfer` in pieces of random length. Returns the payload and the bytes after it.
    fn run(transfer: &mut Transfer, input: &[u8], rng: &mut Rng) -> (Vec<u8>, Vec<u8>) {
        let (mut payload, mut held, mut fed) = (Vec::new(), Vec::new(), 0);
        loop {
            match transfer.feed(&held) {
                Piece::Payload(len) => payload.extend(held.drain(..len)),
                Piece::End(len) => {
                    held.drain(..len);
                    held.extend_from_slice(&input[fed..]);
                    return (payload, held);
                }
                Piece::NeedMore => {
                    assert!(fed < input.len(), "the end was not found");
                    assert!(held.len() < MARK_LEN, "held back {} bytes", held.len());
                    let next = (fed + 1 + rng.index(90)).min(input.len());
                    held.extend_from_slice(&input[fed..next]);
                    fed = next;
                }
            }
        }
    }

    #[test]
    fn transfer_header_parsing() {
        let mark = *b"0123456789012345678901234567890123456789";
        assert_eq!(Kind::parse(b"$1234"), Some(Kind::Size(1234)));
        assert_eq!(Kind::parse(&[b"$EOF:" as &[u8], &mark].concat()), Some(Kind::Mark(mark)));
        for bad in [b"" as &[u8], b"$", b"$-1", b"$12a", b"$EOF:short", b"+OK", b"1234"] {
            assert_eq!(Kind::parse(bad), None);
        }
        assert!(Kind::Size(5).log(true).text.ends_with("receiving 5 bytes from master to parser"));
    }

    #[test]
    fn sized_transfer_ends_after_its_length() {
        let mut transfer = Transfer::new(Kind::Size(10));
        assert_eq!(transfer.feed(b""), Piece::NeedMore);
        assert_eq!(transfer.feed(b"0123"), Piece::Payload(4));
        assert_eq!(transfer.feed(b"456789*1\r\n"), Piece::Payload(6));
        assert_eq!(transfer.feed(b"*1\r\n"), Piece::End(0));
        assert_eq!(transfer.read(), 10);
    }

    #[test]
    fn eof_mark_is_found_across_any_split_and_after_any_payload() {
        let mut rng = Rng::new(1);
        for round in 0..3_000_usize {
            // Use a small alphabet, so that the payload is full of prefixes of the EOF mark.
            let letters = if round.is_multiple_of(2) { 2 } else { 16 };
            let mut letter = || b"0123456789abcdef"[rng.index(letters)];
            let mark: [u8; MARK_LEN] = std::array::from_fn(|_| letter());
            let payload: Vec<u8> = (0..round % 400).map(|_| letter()).collect();
            let cut = &mark[..round % MARK_LEN];
            let input = [&payload[..], cut, &mark, b"after"].concat();
            // With a small alphabet, the payload can accidentally form an earlier occurrence of the EOF mark.
            let first = input.windows(MARK_LEN).position(|w| w == mark).unwrap();
            let found = run(&mut Transfer::new(Kind::Mark(mark)), &input, &mut rng);
            assert_eq!(found, (input[..first].to_vec(), input[first + MARK_LEN..].to_vec()), "round {round}");
        }
    }
}
