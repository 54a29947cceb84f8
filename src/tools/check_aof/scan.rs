//! `Scan`: reads the commands and annotations of an AOF, with the offsets and line numbers that redis-check-aof
//! reports.
//!
//! Syntax errors use the messages of Redis's tool. The server loads with `aof::Reader`; this separate parser exists
//! because it also tracks line numbers, the offset of the invalid part, and the end of the last command outside MULTI.
//!
//! Invariants: at most `MAX_STORED_ARG` bytes of an argument are stored, whatever its declared length. The scan ends
//! after any event other than a command or an annotation.
//!
//! Counterpart in C Redis: `processRESP`, `readArgc`, `readString` and `consumeNewline` in `redis-check-aof.c`.

use std::io::{self, BufRead, BufReader, Read};
use std::mem::replace;

use redstart_base::num;
use redstart_base::resp::request::STRICT_MAX;

use crate::printable;

/// The maximum number of bytes kept of a command's name and of its first argument.
pub const MAX_STORED_ARG: usize = 128;

/// The maximum lengths of a line with a count or a length, and of an annotation, with their line endings.
const MAX_HEADER: u64 = 127;
const MAX_ANNOTATION: u64 = 1023;

#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    pub at: u64,
    pub argc: i64,
    pub name: Vec<u8>,
    /// The first argument, usually a key or a subcommand.
    pub first: Option<Vec<u8>>,
    /// Whether a length prefix has a sign, whitespace or leading zeros, or is too large. No server writes such a
    /// prefix.
    pub noncanonical: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    Command(Command),
    /// A line that starts with `#`, including its line ending.
    Annotation {
        at: u64,
        line: Vec<u8>,
    },
    /// The end of the file.
    End,
    /// A malformed or truncated command or annotation. `Scan::error` may have the reason.
    Broken,
    /// Neither a command nor an annotation begins here.
    BadFormat,
}

/// The reason why an item could not be read.
enum Failure {
    Io(io::Error),
    /// The input ends between two arguments.
    MissingArgument,
    /// A defect of the token at `Scan::token_at`.
    Defect(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Io(error)
    }
}

pub struct Scan<R> {
    input: BufReader<R>,
    path: String,
    /// The size of the file before the scan. A running server may have appended to it since.
    size: u64,
    /// The offset of the next unread byte.
    offset: u64,
    /// The offset of the latest count, length, argument or annotation.
    token_at: u64,
    /// The result of `read_line`.
    text: Vec<u8>,
    is_in_transaction: bool,
    /// The current line number. Annotations and line breaks inside arguments do not count.
    pub line: u64,
    /// The offset of the latest event's item, or of the transaction that contains it.
    pub valid_up_to: u64,
    pub valid_up_to_line: u64,
    pub error: Option<String>,
}

impl<R: Read> Scan<R> {
    /// `input` must be at offset `at` and line `line` of the file.
    pub fn new(input: R, at: u64, size: u64, line: u64, path: String) -> Scan<R> {
        Scan {
            input: BufReader::with_capacity(1 << 16, input),
            path,
            size,
            offset: at,
            token_at: at,
            text: Vec::new(),
            is_in_transaction: false,
            line,
            valid_up_to: at,
            valid_up_to_line: line,
            error: None,
        }
    }

    pub fn next(&mut self) -> io::Result<Event> {
        if !self.is_in_transaction {
            (self.valid_up_to, self.valid_up_to_line) = (self.offset, self.line);
            if self.offset >= self.size {
                return Ok(Event::End);
            }
        }
        let (event, defect) = match self.read_item() {
            Ok(Event::End) => (Event::End, None),
            Ok(event) => return Ok(event),
            Err(Failure::MissingArgument) => (Event::Broken, None),
            Err(Failure::Defect(text)) => (Event::Broken, Some(text)),
            Err(Failure::Io(error)) => return Err(error),
        };
        let unfinished = self.is_in_transaction.then(|| "Reached EOF before reading EXEC for MULTI".to_owned());
        self.error = defect.or(unfinished).map(|text| format!("0x{:16x}: {text}", self.token_at));
        Ok(event)
    }

    fn read_item(&mut self) -> Result<Event, Failure> {
        match self.input.fill_buf()?.first() {
            None => Ok(Event::End),
            Some(b'*') => self.read_command().map(Event::Command),
            Some(b'#') => match self.read_line(MAX_ANNOTATION)? {
                [.., b'\n'] => Ok(Event::Annotation { at: self.token_at, line: self.text.clone() }),
                part => Err(Failure::Defect(format!("Expected the annotation to end, got {} bytes", part.len()))),
            },
            Some(_) => Ok(Event::BadFormat),
        }
    }

    fn read_command(&mut self) -> Result<Command, Failure> {
        let mut command = Command { at: self.offset, argc: 0, name: Vec::new(), first: None, noncanonical: false };
        command.argc = self.read_header(b'*', &mut command.noncanonical)?;
        for index in 0..command.argc {
            let len = self.read_header(b'$', &mut command.noncanonical)?;
            let stored = self.read_argument(len, if index < 2 { MAX_STORED_ARG } else { 0 })?;
            if index == 0 {
                self.track_transaction(&stored)?;
                command.name = stored;
            } else {
                command.first.get_or_insert(stored);
            }
        }
        Ok(command)
    }

    fn track_transaction(&mut self, name: &[u8]) -> Result<(), Failure> {
        for (keyword, opens) in [("MULTI", true), ("EXEC", false)] {
            if name.eq_ignore_ascii_case(keyword.as_bytes()) && replace(&mut self.is_in_transaction, opens) == opens {
                return Err(Failure::Defect(format!("Unexpected {keyword} in AOF {}", self.path)));
            }
        }
        Ok(())
    }

    /// Reads a line that consists of `prefix` and a number, and returns the number.
    fn read_header(&mut self, prefix: u8, noncanonical: &mut bool) -> Result<i64, Failure> {
        let (&found, rest) = self.read_line(MAX_HEADER)?.split_first().ok_or(Failure::MissingArgument)?;
        if found != prefix {
            let (prefix, found) = (char::from(prefix), printable(&[found]));
            return Err(Failure::Defect(format!("Expected prefix '{prefix}', got: '{found}'")));
        }
        let (number, used) = num::parse_i64_prefix(rest);
        let (digits, ending) = rest.split_at(used);
        require_crlf(ending)?;
        *noncanonical |= num::parse_u64(digits).is_none_or(|number| number > u64::from(STRICT_MAX));
        self.line += 1;
        Ok(number)
    }

    /// Reads an argument of `len` bytes and its line ending. Returns at most `keep` bytes from its start.
    fn read_argument(&mut self, len: i64, keep: usize) -> Result<Vec<u8>, Failure> {
        if !(0..=i64::MAX - 2).contains(&len) {
            return Err(Failure::Defect(format!("Invalid string length: {len}")));
        }
        let (len, mut stored) = (len as u64, Vec::new());
        self.token_at = self.offset;
        self.text.clear();
        let kept = len.min(keep as u64);
        let read = pass_bytes(&mut self.input, kept, |bytes| stored.extend_from_slice(bytes))?
            + pass_bytes(&mut self.input, len - kept, |_| {})?
            + pass_bytes(&mut self.input, 2, |bytes| self.text.extend_from_slice(bytes))?;
        self.offset += read;
        if read < len + 2 {
            return Err(Failure::Defect(format!("Expected to read {} bytes, got {read} bytes", len + 2)));
        }
        require_crlf(&self.text)?;
        self.line += 1;
        Ok(stored)
    }

    /// Reads up to and including the next LF, but no more than `limit` bytes.
    fn read_line(&mut self, limit: u64) -> io::Result<&[u8]> {
        self.token_at = self.offset;
        self.text.clear();
        self.offset += (&mut self.input).take(limit).read_until(b'\n', &mut self.text)? as u64;
        Ok(&self.text)
    }
}

/// Passes the next `len` bytes to `sink`, in pieces. Returns their number, which is less at the end of the input.
fn pass_bytes(input: &mut impl BufRead, len: u64, mut sink: impl FnMut(&[u8])) -> io::Result<u64> {
    let mut part = input.take(len);
    while let piece @ [_, ..] = part.fill_buf()? {
        sink(piece);
        let used = piece.len();
        part.consume(used);
    }
    Ok(len - part.limit())
}

fn require_crlf(ending: &[u8]) -> Result<(), Failure> {
    if ending.starts_with(b"\r\n") {
        return Ok(());
    }
    // The bytes are sign-extended, as in the output of Redis's tool.
    let [first, second] = [0, 1].map(|at| ending.get(at).map_or(0, |byte| i32::from(byte.cast_signed())));
    Err(Failure::Defect(format!("Expected \\r\\n, got: {first:02x}{second:02x}")))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Returns all events, the valid offset, the line number and the error.
    fn scan_all(bytes: &[u8]) -> (Vec<Event>, u64, u64, Option<String>) {
        let mut scan = Scan::new(bytes, 0, bytes.len() as u64, 1, "x.aof".to_owned());
        let mut events = Vec::new();
        loop {
            events.push(scan.next().unwrap());
            if !matches!(events.last(), Some(Event::Command(_) | Event::Annotation { .. })) {
                return (events, scan.valid_up_to, scan.line, scan.error);
            }
        }
    }

    fn command(at: u64, argc: i64, name: &str, first: Option<&str>) -> Event {
        let first = first.map(|first| first.as_bytes().to_vec());
        Event::Command(Command { at, argc, name: name.as_bytes().to_vec(), first, noncanonical: false })
    }

    #[test]
    fn scan_yields_commands_and_annotations_with_offsets() {
        let (events, valid_up_to, line, error) =
            scan_all(b"#TS:17\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\n$4\r\nPING\r\n");
        let annotation = Event::Annotation { at: 0, line: b"#TS:17\r\n".to_vec() };
        let expected = vec![annotation, command(8, 2, "GET", Some("k")), command(28, 1, "PING", None), Event::End];
        assert_eq!(events, expected);
        assert_eq!((valid_up_to, line, error), (42, 9, None));
    }

    #[test]
    fn long_arguments_are_skipped_and_stored_truncated() {
        let bytes = [&b"*2\r\n$3\r\nGET\r\n$600000\r\n"[..], &vec![b'k'; 600_000], b"\r\n"].concat();
        let (events, valid_up_to, ..) = scan_all(&bytes);
        assert_eq!(events[0], command(0, 2, "GET", Some(&"k".repeat(MAX_STORED_ARG))));
        assert_eq!(valid_up_to, bytes.len() as u64);
    }

    #[test]
    fn syntax_errors_use_redis_messages() {
        for (bytes, valid_up_to, words) in [
            (
                &b"*1\r\n$4\r\nPING\r\n*1\r\n$9\r\nPING\r\n"[..],
                14,
                "0x              16: Expected to read 11 bytes, got 6 bytes",
            ),
            (b"*1\r\n!4\r\nPING\r\n", 0, "0x               4: Expected prefix '$', got: '!'"),
            (b"*1\r\n$4\r\nPINGxy", 0, "0x               8: Expected \\r\\n, got: 7879"),
            (b"*1\r\n$4\r\nPING\xff\n", 0, "0x               8: Expected \\r\\n, got: ffffffff0a"),
            (b"*1", 0, "0x               0: Expected \\r\\n, got: 0000"),
            (b"#TS:1", 0, "0x               0: Expected the annotation to end, got 5 bytes"),
            (b"*1x\r\n", 0, "0x               0: Expected \\r\\n, got: 780d"),
            (b"*1\r\n$-1\r\n", 0, "0x               4: Invalid string length: -1"),
            (b"*1\r\n$5\r\nMULTI\r\n", 0, "0x               8: Reached EOF before reading EXEC for MULTI"),
            (b"*1\r\n$5\r\nMULTI\r\n*1\r\n", 0, "0x              13: Reached EOF before reading EXEC for MULTI"),
            (b"*1\r\n$5\r\nMULTI\r\n*1\r\n$5\r\nmulti\r\n", 0, "0x              17: Unexpected MULTI in AOF x.aof"),
            (b"*1\r\n$4\r\nEXEC\r\n", 0, "0x               8: Unexpected EXEC in AOF x.aof"),
        ] {
            let (events, at, _, error) = scan_all(bytes);
            assert_eq!((at, error.as_deref()), (valid_up_to, Some(words)), "{events:?}");
        }
        assert_eq!(
            scan_all(b"*1\r\n$4\r\nPING\r\n!!!"),
            (vec![command(0, 1, "PING", None), Event::BadFormat], 14, 4, None)
        );
        assert_eq!(scan_all(b"*2\r\n"), (vec![Event::Broken], 0, 2, None));
    }

    #[test]
    fn appended_data_is_read_only_to_complete_a_command() {
        let bytes = b"*1\r\n$5\r\nMULTI\r\n*1\r\n$4\r\nEXEC\r\n*1\r\n$4\r\nPING\r\n";
        for (size, valid_up_to) in [(0, 0), (1, 29), (15, 29), (29, 29), (30, 43), (43, 43)] {
            let mut scan = Scan::new(&bytes[..], 0, size, 1, "x.aof".to_owned());
            while scan.next().unwrap() != Event::End {}
            assert_eq!((scan.valid_up_to, scan.error), (valid_up_to, None), "{size}");
        }
    }

    #[test]
    fn noncanonical_length_prefixes_are_flagged() {
        for (bytes, odd) in [
            (&b"*1\r\n$4\r\nPING\r\n"[..], false),
            (b"*01\r\n$4\r\nPING\r\n", true),
            (b"*1\r\n$+4\r\nPING\r\n", true),
            (b"*1\r\n$ 4\r\nPING\r\n", true),
            (b"*1\r\n$0\r\n\r\n", false),
        ] {
            let (events, ..) = scan_all(bytes);
            assert_matches!(&events[0], Event::Command(command) if command.noncanonical == odd, "{events:?}");
        }
    }

    #[test]
    fn numbers_may_have_whitespace_signs_and_trailing_text() {
        for (text, value, used) in [
            ("12\r", 12, 2),
            (" +7x", 7, 3),
            ("-3", -3, 2),
            ("x", 0, 0),
            ("-", 0, 0),
            ("99999999999999999999", i64::MAX, 20),
        ] {
            assert_eq!(num::parse_i64_prefix(text.as_bytes()), (value, used), "{text}");
        }
    }
}
