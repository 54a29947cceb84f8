//! Preferences of the interactive prompt.
//!
//! Implements `:set` and `:get`, whether typed or read from `~/.redisclirc`.
//!
//! Counterpart in C Redis: `cliSetPreferences`, `cliLoadPreferences`.

use std::fs;
use std::io::{self, Write};

use redstart_base::quote::split_args;
use redstart_base::text_file;

use super::dotfile_path;
use super::stdio::LenientStdout;

/// The user's preferences. `:set NAME` enables one and `:set noNAME` disables it.
pub struct Preferences {
    /// Whether to show the remaining arguments while a command is typed.
    pub hints: bool,
    /// Whether Tab completes key names by querying the server.
    pub keys: bool,
    /// Whether to pretty-print strings that contain JSON.
    pub json: bool,
    /// Whether to use a pager for output that does not fit on the screen.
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

    /// Executes a `:set` or `:get` line. Returns the value for `:get`, or an error for an unknown command or
    /// preference. `is_subscribed` is the value that `:get pubsub` reports.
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

    /// Executes the preferences file, if there is one. Errors in it are printed but not fatal.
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
