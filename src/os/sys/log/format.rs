//! The layout of a log line: `log-format` and `log-timestamp-format`.
//!
//! Invariants: formatting neither locks nor allocates.
//!
//! Counterpart in C Redis: `serverLogRaw`. The structured formats have the fields of Valkey 9.1.

use std::fmt::{self, Write};

use redstart_base::date::utc_datetime;

use super::{Level, Role};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Legacy,
    Logfmt,
    Json,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimestampFormat {
    #[default]
    Legacy,
    Iso8601,
    Milliseconds,
}

pub(super) struct Timestamp {
    pub format: TimestampFormat,
    pub unix_ms: i64,
    /// The offset of local time from UTC, in seconds.
    pub utc_offset: i64,
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = utc_datetime(self.unix_ms.div_euclid(1000) + self.utc_offset);
        let ms = self.unix_ms.rem_euclid(1000);
        match self.format {
            TimestampFormat::Legacy => write!(f, "{}.{ms:03}", date.strftime("%d %b %Y %T")),
            TimestampFormat::Milliseconds => write!(f, "{}", self.unix_ms),
            TimestampFormat::Iso8601 => {
                let (sign, minutes) = (if self.utc_offset < 0 { '-' } else { '+' }, self.utc_offset.abs() / 60);
                write!(f, "{date}.{ms:03}{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
        }
    }
}

/// A log line without its line break.
pub(super) struct Line<T> {
    pub format: Format,
    pub role: Role,
    pub time: Timestamp,
    pub level: Level,
    pub message: T,
}

impl<T: fmt::Display> fmt::Display for Line<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (pid, Line { format, time, message, .. }) = (std::process::id(), self);
        let role = match self.role {
            Role::Master => "primary",
            Role::Replica => "replica",
            Role::Child => "RDB/AOF",
            Role::Sentinel => "sentinel",
        };
        let (mark, level) = match self.level {
            Level::Debug => ('.', "debug"),
            Level::Verbose => ('-', "info"),
            Level::Notice => ('*', "notice"),
            Level::Warning | Level::Nothing => ('#', "warning"),
        };
        match format {
            Format::Legacy => return write!(f, "{pid}:{} {time} {mark} {message}", self.role as u8 as char),
            Format::Logfmt => write!(f, r#"pid={pid} role={role} timestamp="{time}" level={level} message=""#)?,
            Format::Json => {
                write!(f, r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","level":"{level}","message":""#)?;
            }
        }
        write!(Quoted { out: f, format: *format }, "{message}")?;
        f.write_str(if *format == Format::Json { "\"}" } else { "\"" })
    }
}

/// Escapes text for use between double quotes on a single line.
struct Quoted<'a, 'b> {
    out: &'a mut fmt::Formatter<'b>,
    format: Format,
}

impl Write for Quoted<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|letter| match (self.format, letter) {
            (_, '\\') | (Format::Json, '"') => write!(self.out, "\\{letter}"),
            (Format::Json, '\n') => self.out.write_str("\\n"),
            (Format::Json, ..' ') => write!(self.out, "\\u{:04x}", u32::from(letter)),
            (_, '"') => self.out.write_char('\''),
            (_, '\n' | '\r') => self.out.write_char(' '),
            _ => self.out.write_char(letter),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(format: Format, timestamp: TimestampFormat) -> String {
        let time = Timestamp { format: timestamp, unix_ms: 1_700_000_000_007, utc_offset: -12_600 };
        let line = Line { format, role: Role::Replica, time, level: Level::Verbose, message: "\"a\"\n\x01\\" };
        line.to_string().replacen(&std::process::id().to_string(), "1", 1)
    }

    #[test]
    fn structured_formats_quote_the_message() {
        let json = r#"{"pid":1,"role":"replica","timestamp":"2023-11-14T18:43:20.007-03:30","level":"info","message":"\"a\"\n\u0001\\"}"#;
        assert_eq!(line(Format::Json, TimestampFormat::Iso8601), json);
        let logfmt = "pid=1 role=replica timestamp=\"1700000000007\" level=info message=\"'a' \x01\\\\\"";
        assert_eq!(line(Format::Logfmt, TimestampFormat::Milliseconds), logfmt);
    }
}
