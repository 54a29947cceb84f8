//! Diagnosis of AOF parse errors.
//!
//! Rescans the command at which the parser stopped or the input ended, and describes the problem as a `Fault`. This
//! runs only once, so speed does not matter.
//!
//! Invariants: input is classified as truncated if and only if it is a valid prefix of a command.
//!
//! Counterpart in C Redis: the errors of `redis-check-aof.c`, whose wording is reused.

use std::fmt;

use redstart_base::resp::request::STRICT_MAX;

/// Maximum length of an annotation (a line that starts with `#`), including the line terminator.
pub(crate) const MAX_ANNOTATION: usize = 1023;

/// The location and cause of an AOF parse error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Offset of the incomplete or invalid command or line. The file is valid up to this offset.
    pub offset: u64,
    /// Offset of the invalid part within that command or line.
    pub(crate) at: u64,
    pub(crate) kind: FaultKind,
    /// Number of line terminators since the start of the file. As in `redis-check-aof`, those inside arguments do not
    /// count.
    pub(crate) lines: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The file ends before or in the middle of a line.
    EndOfFile,
    /// The file ends inside an argument or its trailing CRLF.
    ShortArgument { expected: u64, got: u64 },
    /// A byte that starts neither a command nor an annotation.
    NotACommand(u8),
    /// A count or length line starts with the wrong byte.
    Prefix { expected: u8, got: u8 },
    /// The two bytes found where CRLF was expected.
    LineEnd([u8; 2]),
    /// A command without arguments.
    NoArguments,
    /// The argument count or an argument length exceeds the limit.
    TooLarge(u64),
    /// An annotation is not terminated within `MAX_ANNOTATION` bytes.
    LongAnnotation,
    /// The command is longer than 4 GiB.
    TooLong,
}

impl Fault {
    /// Returns true if the input ends prematurely but is valid up to its end.
    pub(crate) fn is_truncation(&self) -> bool {
        matches!(self.kind, FaultKind::EndOfFile | FaultKind::ShortArgument { .. })
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |byte: u8| char::from(byte).escape_default();
        match *self {
            FaultKind::EndOfFile => write!(f, "Unexpected end of file"),
            FaultKind::ShortArgument { expected, got } => {
                write!(f, "Expected to read {expected} bytes, got {got} bytes")
            }
            FaultKind::NotACommand(got) => write!(f, "Expected prefix '*' or '#', got: '{}'", shown(got)),
            FaultKind::Prefix { expected, got } => {
                write!(f, "Expected prefix '{}', got: '{}'", shown(expected), shown(got))
            }
            FaultKind::LineEnd([a, b]) => write!(f, "Expected \\r\\n, got: {a:02x}{b:02x}"),
            FaultKind::NoArguments => write!(f, "Expected a command, got one without arguments"),
            FaultKind::TooLarge(value) => write!(f, "The length {value} is not in the suitable range"),
            FaultKind::LongAnnotation => write!(f, "Expected the '#' annotation to end within {MAX_ANNOTATION} bytes"),
            FaultKind::TooLong => write!(f, "The command in the AOF is longer than 4 GiB"),
        }
    }
}

/// Diagnoses the incomplete or invalid command at the start of `bytes`. `offset` is its position in the file, and
/// `lines` is the number of lines before it.
pub(super) fn diagnose(bytes: &[u8], offset: u64, lines: u64) -> Fault {
    let mut scanner = Scanner { bytes, at: 0, lines };
    let kind = match bytes.first() {
        None => FaultKind::EndOfFile,
        Some(b'#') if bytes.len() < MAX_ANNOTATION => FaultKind::EndOfFile,
        Some(b'#') => FaultKind::LongAnnotation,
        Some(b'*') => scanner.command(),
        Some(other) => FaultKind::NotACommand(*other),
    };
    Fault { offset, at: offset + scanner.at as u64, kind, lines: scanner.lines }
}

struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
    lines: u64,
}

impl Scanner<'_> {
    fn command(&mut self) -> FaultKind {
        let count = match self.line(b'*') {
            Ok((0, _)) => return FaultKind::NoArguments,
            Ok((count, end)) => {
                self.advance(end);
                count
            }
            Err(kind) => return kind,
        };
        for _ in 0..count {
            if let Err(kind) = self.argument() {
                return kind;
            }
        }
        // The command is complete and valid, so the parser can only have stopped because the command does not fit in
        // the read buffer.
        FaultKind::TooLong
    }

    fn argument(&mut self) -> Result<(), FaultKind> {
        let (len, end) = self.line(b'$')?;
        self.advance(end);
        let expected = len + 2;
        let got = (self.bytes.len() - self.at) as u64;
        if got < expected {
            return Err(FaultKind::ShortArgument { expected, got });
        }
        let end = self.at + expected as usize;
        let line_end = [self.bytes[end - 2], self.bytes[end - 1]];
        if line_end != *b"\r\n" {
            return Err(FaultKind::LineEnd(line_end));
        }
        self.advance(end);
        Ok(())
    }

    fn advance(&mut self, end: usize) {
        self.at = end;
        self.lines += 1;
    }

    /// Parses the count or length line at the current position. Returns its value and the end of the line.
    fn line(&self, prefix: u8) -> Result<(u64, usize), FaultKind> {
        let rest = &self.bytes[self.at..];
        let digits = match rest {
            [] => return Err(FaultKind::EndOfFile),
            [got, ..] if *got != prefix => return Err(FaultKind::Prefix { expected: prefix, got: *got }),
            // Leading zeros are not allowed, so a zero is the whole number.
            [_, b'0', ..] => 1,
            [_, digits @ ..] => digits.iter().take_while(|b| b.is_ascii_digit()).count(),
        };
        let value =
            rest[1..1 + digits].iter().fold(0u64, |v, d| v.saturating_mul(10).saturating_add(u64::from(d - b'0')));
        if value > u64::from(STRICT_MAX) {
            return Err(FaultKind::TooLarge(value));
        }
        match &rest[1 + digits..] {
            [] => Err(FaultKind::EndOfFile),
            [b'\r'] if digits > 0 => Err(FaultKind::EndOfFile),
            [b'\r', b'\n', ..] if digits > 0 => Ok((value, self.at + digits + 3)),
            [a, rest @ ..] => Err(FaultKind::LineEnd([*a, rest.first().copied().unwrap_or(0)])),
        }
    }
}
