//! `Filter`: the values of `--command` and `--pattern`, as words and as options of a printed command.

use std::ops::Range;

use redstart_base::escape::Charset;
use redstart_store::config::fix::shell_word;

use super::worker::{Field, field, text_in};
use crate::cli::options::Options;

pub struct Filter {
    /// The names in upper case. If there are none, all commands are selected.
    pub commands: Vec<String>,
    pub pattern: Option<Vec<u8>>,
}

impl Filter {
    pub fn of(options: &Options) -> Filter {
        let commands = options.undo.values("--command").map(|name| text_in(name).to_ascii_uppercase()).collect();
        Filter { commands, pattern: options.pattern.clone() }
    }

    pub fn of_flushes(options: &Options) -> Filter {
        Filter { commands: vec!["FLUSHALL".to_owned(), "FLUSHDB".to_owned()], pattern: options.pattern.clone() }
    }

    pub fn describe(&self) -> String {
        let commands = if self.commands.is_empty() { "every write".to_owned() } else { self.commands.join(", ") };
        let keys = self.pattern.as_ref().map_or("any key".to_owned(), |pattern| Charset::Utf8.quoted(pattern));
        format!("{commands} on {keys}")
    }

    /// Returns the options of redis-cli for this filter, each after a space.
    pub fn options(&self) -> String {
        let commands = self.commands.iter().map(|name| format!(" --command {}", shell_word(name)));
        let pattern = self.pattern.as_ref().map(|pattern| match str::from_utf8(pattern) {
            Ok(text) if !text.contains(char::is_control) => format!(" --pattern {}", shell_word(text)),
            _ => format!(" --quoted-pattern {}", shell_word(&Charset::Ascii.quoted(pattern))),
        });
        commands.chain(pattern).collect()
    }

    /// Returns the options of redis-cli that select these writes in `seconds`.
    pub fn selection(&self, seconds: &Range<u64>) -> String {
        format!("--from {} --until {}{}", seconds.start, seconds.end, self.options())
    }

    /// Returns the commands for the worker, after `first`.
    pub fn fields_after(&self, first: &[Field]) -> Vec<Field> {
        first.iter().cloned().chain(self.commands.iter().map(|name| field("--command", name))).collect()
    }

    /// Like `selection`, for the worker.
    pub fn fields(&self, seconds: &Range<u64>) -> Vec<Field> {
        self.fields_after(&[field("--from", seconds.start), field("--until", seconds.end)])
    }
}
