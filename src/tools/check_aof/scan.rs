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

use redstart_base::resp::request::STRICT_MAX;

use crate::printable;

/// The maximum number of bytes kept of a command's name and of its first argument.
pub const MAX_STORED_ARG: usize = 128;

/// The maximum lengths of a length-prefix line and of an annotation line.
const MAX_NUMBER_LINE: usize = 127;
const MAX_ANNOTATION: usize = 1023;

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

pub struct Scan<R> {
    input: BufReader<R>,
    /// The path shown in messages.
    path: String,
    at: u64,
    size: u64,
    /// The current line number, starting at 1.
    pub line: u64,
    /// The offset after the last complete command. A transaction is complete only after its EXEC.
    pub valid_up_to: u64,
    /// The line number at `valid_up_to`.
    pub valid_up_to_line: u64,
    pub error: Option<String>,
    /// The file offset of the annotation, length prefix or argument that is being read.
    part_offset: u64,
    multi: i64,
    noncanonical: bool,
}

/// A part of a command could not be read. `Scan::error` has the reason, unless the file ended.
struct SyntaxError;

type Part<T> = io::Result<Result<T, SyntaxError>>;

/// Like `?` for a [`Part`]: returns early on an I/O error or a syntax error.
macro_rules! part {
    ($part:expr) => {
        match $part? {
            Ok(value) => value,
            Err(wrong) => return Ok(Err(wrong)),
        }
    };
}

impl<R: Read> Scan<R> {
    /// Creates a scanner for `input`, which is positioned at byte `at` of a file of `size` bytes. Data appended since
    /// then is read only to complete a command or transaction that had already begun.
    pub fn new(input: R, at: u64, size: u64, line: u64, path: String) -> Scan<R> {
        let input = BufReader::with_capacity(256 * 1024, input);
        Scan {
            input,
            path,
            at,
            size,
            line,
            valid_up_to: at,
            valid_up_to_line: line,
            error: None,
            part_offset: 0,
            multi: 0,
            noncanonical: false,
        }
    }

    pub fn next(&mut self) -> io::Result<Event> {
        if self.multi == 0 {
            (self.valid_up_to, self.valid_up_to_line) = (self.at, self.line);
            if self.at >= self.size {
                return Ok(Event::End);
            }
        }
        match self.input.fill_buf()?.first() {
            None => {
                self.check_unterminated_multi();
                Ok(Event::End)
            }
            Some(b'#') => {
                self.part_offset = self.at;
                let line = self.read_line(MAX_ANNOTATION)?;
                if line.last() == Some(&b'\n') {
                    return Ok(Event::Annotation { at: self.part_offset, line });
                }
                // Reject an annotation without a line ending. Redis's tool accepts it at EOF, but no server writes one.
                self.set_error(format!("Expected the annotation to end, got {} bytes", line.len()));
                Ok(Event::Broken)
            }
            Some(b'*') => match self.command()? {
                Ok(command) => Ok(Event::Command(command)),
                Err(SyntaxError) => {
                    self.check_unterminated_multi();
                    Ok(Event::Broken)
                }
            },
            Some(_) => Ok(Event::BadFormat),
        }
    }

    fn check_unterminated_multi(&mut self) {
        if self.multi != 0 && self.error.is_none() {
            self.set_error("Reached EOF before reading EXEC for MULTI".to_owned());
        }
    }

    fn set_error(&mut self, text: String) {
        self.error = Some(format!("0x{:16x}: {text}", self.part_offset));
    }

    fn command(&mut self) -> Part<Command> {
        let at = self.at;
        self.noncanonical = false;
        let argc = part!(self.number(b'*'));
        let mut command = Command { at, argc, name: Vec::new(), first: None, noncanonical: false };
        for i in 0..argc {
            let arg = part!(self.string());
            match i {
                0 => {
                    command.name = arg;
                    if !self.track_multi(&command.name) {
                        return Ok(Err(SyntaxError));
                    }
                }
                1 => command.first = Some(arg),
                _ => {}
            }
        }
        command.noncanonical = self.noncanonical;
        Ok(Ok(command))
    }

    /// Tracks MULTI and EXEC. Returns false for a nested MULTI or an EXEC without MULTI.
    fn track_multi(&mut self, name: &[u8]) -> bool {
        let (step, word) = match name {
            _ if name.eq_ignore_ascii_case(b"multi") => (1, "MULTI"),
            _ if name.eq_ignore_ascii_case(b"exec") => (-1, "EXEC"),
            _ => return true,
        };
        self.multi += step;
        let fits = self.multi == i64::from(step > 0);
        if !fits {
            self.set_error(format!("Unexpected {word} in AOF {}", self.path));
        }
        fits
    }

    fn number(&mut self, prefix: u8) -> Part<i64> {
        self.part_offset = self.at;
        let line = self.read_line(MAX_NUMBER_LINE)?;
        let Some((&first, rest)) = line.split_first() else {
            return Ok(Err(SyntaxError));
        };
        if first != prefix {
            self.set_error(format!("Expected prefix '{}', got: '{}'", prefix as char, printable(&[first])));
            return Ok(Err(SyntaxError));
        }
        let (value, used) = leading_number(rest);
        let plain = rest.first().is_some_and(u8::is_ascii_digit) && (rest[0] != b'0' || used == 1);
        self.noncanonical |= !plain || value > i64::from(STRICT_MAX);
        let end = [rest.get(used), rest.get(used + 1)].map(|byte| byte.copied().unwrap_or(0));
        Ok(if self.line_end(end) { Ok(value) } else { Err(SyntaxError) })
    }

    fn string(&mut self) -> Part<Vec<u8>> {
        let len = part!(self.number(b'$'));
        let Some(all) = u64::try_from(len).ok().filter(|len| *len <= i64::MAX as u64 - 2).map(|len| len + 2) else {
            self.set_error(format!("Invalid string length: {len}"));
            return Ok(Err(SyntaxError));
        };
        self.part_offset = self.at;
        let (mut kept, mut end, mut got) = (Vec::new(), [0, 0], 0);
        while got < all {
            let piece = self.input.fill_buf()?;
            if piece.is_empty() {
                self.set_error(format!("Expected to read {all} bytes, got {got} bytes"));
                return Ok(Err(SyntaxError));
            }
            let piece = &piece[..piece.len().min(usize::try_from(all - got).unwrap_or(usize::MAX))];
            kept.extend_from_slice(&piece[..piece.len().min(MAX_STORED_ARG.saturating_sub(kept.len()))]);
            end = match *piece {
                [.., a, b] => [a, b],
                [b] => [end[1], b],
                [] => end,
            };
            let len = piece.len();
            self.input.consume(len);
            self.at += len as u64;
            got += len as u64;
        }
        kept.truncate(usize::try_from(len).unwrap_or(usize::MAX));
        Ok(if self.line_end(end) { Ok(kept) } else { Err(SyntaxError) })
    }

    fn line_end(&mut self, bytes: [u8; 2]) -> bool {
        if bytes == *b"\r\n" {
            self.line += 1;
            return true;
        }
        // Bytes above 127 are sign-extended, to match the output of the C tool.
        let [a, b] = bytes.map(|byte| byte as i8 as i32 as u32);
        self.set_error(format!("Expected \\r\\n, got: {a:02x}{b:02x}"));
        false
    }

    /// Reads up to and including the next line feed, but at most `max` bytes.
    fn read_line(&mut self, max: usize) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.input).take(max as u64).read_until(b'\n', &mut line)?;
        self.at += line.len() as u64;
        Ok(line)
    }
}

/// Returns the number at the start of `text` and its length in bytes, or `(0, 0)` if there is none.
pub fn leading_number(text: &[u8]) -> (i64, usize) {
    let blanks = text.iter().take_while(|b| **b == b' ' || (9..=13).contains(*b)).count();
    let sign = usize::from(matches!(text.get(blanks), Some(b'-' | b'+')));
    let negative = text.get(blanks) == Some(&b'-');
    let mut value = 0i64;
    let mut used = 0;
    for digit in text[blanks + sign..].iter().take_while(|b| b.is_ascii_digit()) {
        let digit = i64::from(digit - b'0');
        value = value.saturating_mul(10).saturating_add(if negative { -digit } else { digit });
        used += 1;
    }
    if used == 0 { (0, 0) } else { (value, blanks + sign + used) }
}

#[cfg(test)]
mod tests {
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
            assert!(matches!(&events[0], Event::Command(command) if command.noncanonical == odd), "{events:?}");
        }
    }

    #[test]
    fn leading_number_parses_like_strtol() {
        for (text, value, used) in [
            ("12\r", 12, 2),
            (" +7x", 7, 3),
            ("-3", -3, 2),
            ("x", 0, 0),
            ("-", 0, 0),
            ("99999999999999999999", i64::MAX, 20),
        ] {
            assert_eq!(leading_number(text.as_bytes()), (value, used), "{text}");
        }
    }
}
