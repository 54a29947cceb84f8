//! What a person prefers at the prompt.
//!
//! *Duty:* `:set` and `:get`, typed or in `~/.redisclirc`. *Does not know:* what a preference changes.
//! *Counterpart in C Redis:* `cliSetPreferences`, `cliLoadPreferences`.

use std::fs;
use std::io::{self, Write};

use super::dotfile_path;
use super::stdio::LenientStdout;
use crate::base::quote::split_args;
use crate::base::text_file;

/// `:set NAME` switches one on, `:set noNAME` off.
pub struct Preferences {
    /// The arguments that are to come are shown while a command is typed.
    pub hints: bool,
    /// Tab completes names of keys, which the server is asked for.
    pub keys: bool,
    /// A text that is JSON is shown over several lines.
    pub json: bool,
    /// What is longer than the terminal goes to a pager.
    pub pager: bool,
}

impl Preferences {
    pub fn new() -> Preferences {
        Preferences { hints: true, keys: true, json: false, pager: false }
    }

    fn named(&mut self, name: &str) -> Option<&mut bool> {
        match name {
            "hints" => Some(&mut self.hints),
            "keys" => Some(&mut self.keys),
            "json" => Some(&mut self.json),
            "pager" => Some(&mut self.pager),
            _ => None,
        }
    }

    /// Obeys a line for the program itself. `Some`: the value that was asked for. `Err` says what nobody knows.
    /// `listening`: the connection has subscribed to something, which `:get pubsub` tells.
    pub fn execute(&mut self, words: &[Vec<u8>], is_subscribed: bool) -> Result<Option<bool>, String> {
        let text = |index: usize| words.get(index).map(|word| String::from_utf8_lossy(word)).unwrap_or_default();
        let (command, name) = (text(0), text(1));
        let wanted = name.to_ascii_lowercase();
        match command.to_ascii_lowercase().as_str() {
            ":set" if words.len() > 1 => {
                let (kind, value) = wanted.strip_prefix("no").map_or((wanted.as_str(), true), |kind| (kind, false));
                *self.named(kind).ok_or_else(|| format!("unknown redis-cli preference '{name}'"))? = value;
                Ok(None)
            }
            ":get" if wanted == "pubsub" => Ok(Some(is_subscribed)),
            ":get" if words.len() > 1 => {
                let value = self.named(&wanted).ok_or_else(|| format!("unknown redis-cli get option '{name}'"))?;
                Ok(Some(*value))
            }
            _ => Err(format!("unknown redis-cli internal command '{command}'")),
        }
    }

    /// Obeys the file of preferences, if there is one. What is wrong in it is told and no reason to stop.
    pub fn load(&mut self) -> io::Result<()> {
        let text = dotfile_path("RCFILE", ".redisclirc").and_then(|path| fs::read(path).ok()).unwrap_or_default();
        if text_file::is_utf16(&text) {
            return writeln!(LenientStdout, ".redisclirc: {}", text_file::UTF16_ERROR);
        }
        for line in text_file::normalize(&text).split(|byte| *byte == b'\n') {
            let words = match split_args(line) {
                Some(words) if words.first().is_none_or(|word| word.starts_with(b"#")) => continue,
                words => words.ok_or_else(|| "Invalid argument(s)".to_owned()),
            };
            match words.and_then(|words| self.execute(&words, false)) {
                Ok(None) => {}
                Ok(Some(value)) => writeln!(LenientStdout, "{}", u8::from(value))?,
                Err(text) => writeln!(LenientStdout, ".redisclirc: {text}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferences_can_be_set_and_queried() {
        let mut preferences = Preferences::new();
        let mut run = |line: &str| preferences.execute(&split_args(line.as_bytes()).expect("words"), true);
        assert_eq!(
            (run(":get hints"), run(":set NoHints"), run(":GET hints")),
            (Ok(Some(true)), Ok(None), Ok(Some(false)))
        );
        assert_eq!((run(":set hints"), run(":get hints")), (Ok(None), Ok(Some(true))));
        assert_eq!((run(":get pubsub"), run(":get json")), (Ok(Some(true)), Ok(Some(false))));
        for (line, text) in [
            (":set Nothing", "unknown redis-cli preference 'Nothing'"),
            (":get nohints", "unknown redis-cli get option 'nohints'"),
            (":set", "unknown redis-cli internal command ':set'"),
            (":x hints", "unknown redis-cli internal command ':x'"),
        ] {
            assert_eq!(run(line), Err(text.to_owned()), "{line}");
        }
    }
}
