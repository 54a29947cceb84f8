//! `Request`: what the user has selected, and what redis-cli has learned from the server.

use std::ops::Range;
use std::path::PathBuf;

use redstart_base::escape::Charset;
use redstart_base::glob::{self, Case};
use redstart_store::config::fix::shell_word;

use super::super::Point;
use super::{AofEnd, Source};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    List,
    /// Unix times. The second `until` is not included.
    Period {
        from: i64,
        until: i64,
    },
    Flushes {
        first: Point,
        last: Point,
    },
    Sync(usize),
    PresyncCopy,
    Attempt(i64),
}

pub struct Request {
    pub subject: Subject,
    pub filter: Filter,
    /// Its size is 0 if the server has no history.
    pub end: AofEnd,
    pub source: Source,
    pub presync_copy: Option<PathBuf>,
    pub presync_time: i64,
    /// The start of a printed command, such as `redis-cli -p 6380`.
    pub cli: String,
}

/// The values of `--command` and `--pattern`. A missing option selects everything.
#[derive(Clone)]
pub struct Filter {
    pub commands: Vec<&'static str>,
    pub pattern: Option<Vec<u8>>,
}

impl Filter {
    pub(super) fn has_command(&self, name: &str) -> bool {
        let container = name.split_once('|').map_or(name, |(container, _)| container);
        self.commands.is_empty() || self.commands.contains(&name) || self.commands.contains(&container)
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern == b"*" || glob::matches(pattern, key, Case::Sensitive))
    }

    pub(super) fn describe(&self) -> String {
        let commands = if self.commands.is_empty() {
            "every write".to_owned()
        } else {
            self.commands.join(", ").to_ascii_uppercase()
        };
        let keys = self.pattern.as_ref().map_or("any key".to_owned(), |pattern| Charset::Utf8.quoted(pattern));
        format!("{commands} on {keys}")
    }

    /// Returns the options of redis-cli for this filter, each after a space.
    pub(super) fn options(&self) -> String {
        let commands =
            self.commands.iter().map(|name| format!(" --command {}", shell_word(&name.to_ascii_uppercase())));
        let pattern = self.pattern.as_ref().map(|pattern| match str::from_utf8(pattern) {
            Ok(text) if !text.contains(char::is_control) => format!(" --pattern {}", shell_word(text)),
            _ => format!(" --quoted-pattern {}", shell_word(&Charset::Ascii.quoted(pattern))),
        });
        commands.chain(pattern).collect()
    }

    /// Returns the options of redis-cli that select these writes in `seconds`.
    pub(super) fn selection(&self, seconds: &Range<i64>) -> String {
        format!("--from {} --until {}{}", seconds.start, seconds.end, self.options())
    }
}
