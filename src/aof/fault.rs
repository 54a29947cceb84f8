//! [`Fault`]: where an append only file stops being commands, and why.
//!
//! *Duty:* walk the one command at which the parser stopped, or the input ended, and say what is wrong with it.
//! *Does not know:* commands before and after it, what becomes of the file. Speed does not matter here: it runs once.
//! *Invariants:* bytes that are the beginning of a command, as far as they go, are a truncation; all others are not.
//! *Counterpart in C Redis:* the errors of `redis-check-aof.c`, whose words these are.

use std::fmt;

use crate::resp::request::STRICT_MAX;

/// The longest line that begins with `#`, its end included.
pub const MAX_ANNOTATION: usize = 1023;

/// What is wrong, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The first byte of the command or line that is not whole: up to here the file is good.
    pub offset: u64,
    /// The first byte of the part of it that is wrong.
    pub at: u64,
    pub kind: FaultKind,
    /// Line ends passed, from the file's beginning, as `redis-check-aof` counts them: none within arguments.
    pub lines: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The file ends where a line had to begin or go on.
    EndOfFile,
    /// The file ends within an argument and its line end.
    ShortArgument { expected: u64, got: u64 },
    /// Neither a command nor an annotation begins with this byte.
    NotACommand(u8),
    /// A line of a count or length begins with another byte.
    Prefix { expected: u8, got: u8 },
    /// Two other bytes stand where a line had to end.
    LineEnd([u8; 2]),
    /// A command without arguments.
    NoArguments,
    /// More arguments than can be, or a longer one.
    TooLarge(u64),
    /// A line that begins with `#` and does not end.
    LongAnnotation,
    /// The commands take more than 4 GiB to be whole.
    TooLong,
}

impl Fault {
    /// The bytes end too early; as far as they go they are good.
    pub fn is_truncation(&self) -> bool {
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
            FaultKind::LongAnnotation => write!(f, "Expected the annotation to end within {MAX_ANNOTATION} bytes"),
            FaultKind::TooLong => write!(f, "The command is longer than 4 GiB"),
        }
    }
}

/// Says what is wrong with the command at `offset`, which begins `bytes` and is not whole in them, or wrong. `lines`
/// were passed before it.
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
        // A whole command: what was wrong with it can only be that it is one too many for the buffer.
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

    /// The number of the line at hand, and where the line ends.
    fn line(&self, prefix: u8) -> Result<(u64, usize), FaultKind> {
        let rest = &self.bytes[self.at..];
        let digits = match rest {
            [] => return Err(FaultKind::EndOfFile),
            [got, ..] if *got != prefix => return Err(FaultKind::Prefix { expected: prefix, got: *got }),
            // A zero is a number of its own.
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
