//! The command history file, `~/.rediscli_history`.
//!
//! Loads and appends lines. The line editor searches them.
//!
//! Invariants: a line that contains a secret is never saved. The file has plain lines, compatible with redis-cli
//! 7.0.15, and is created readable only by its owner.
//!
//! Counterpart in C Redis: `linenoiseHistorySave`, `isSensitiveCommand`.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use redstart_base::quote::split_args;

use super::dotfile_path;

/// The number of lines to keep. The file is trimmed once it has more than twice as many.
pub const MAX_LINES: usize = 1000;

pub struct History {
    path: Option<PathBuf>,
}

impl History {
    pub fn for_current_user() -> History {
        History { path: dotfile_path("HISTFILE", ".rediscli_history") }
    }

    /// Returns the most recent lines, oldest first, and trims the file if it is too long.
    pub fn lines(&self) -> Vec<String> {
        // The file does not exist on first use.
        let bytes = self.path.as_ref().and_then(|path| fs::read(path).ok()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
        let last = &lines[lines.len().saturating_sub(MAX_LINES)..];
        if lines.len() > 2 * MAX_LINES {
            let _ = self.write(false, &format!("{}\n", last.join("\n")));
        }
        last.iter().map(|line| (*line).to_owned()).collect()
    }

    /// Appends a line. Returns false, without saving it, if it contains a secret.
    pub fn add(&self, line: &str) -> bool {
        if is_secret(line) {
            return false;
        }
        // An unwritable history file is not an error.
        let _ = self.write(true, &format!("{line}\n"));
        true
    }

    fn write(&self, append: bool, text: &str) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut options = OpenOptions::new();
        options.create(true).write(true).append(append).truncate(!append).mode(0o600);
        options.open(path)?.write_all(text.as_bytes())
    }
}

/// Returns true if a line may contain a password. A line with unbalanced quotes is split at whitespace and quotes.
fn is_secret(line: &str) -> bool {
    let rough =
        || line.split(|c: char| c.is_whitespace() || matches!(c, '"' | '\'')).map(|word| word.as_bytes().to_vec());
    let words = split_args(line.as_bytes()).unwrap_or_else(|| rough().filter(|word| !word.is_empty()).collect());
    let words: Vec<String> = words.iter().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).collect();
    let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
    if words.first().is_some_and(|word| word.parse::<i64>().is_ok()) {
        words.remove(0);
    }
    crate::secret_arguments::is_secret_command(&words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_secrets_are_detected() {
        for line in [
            "auth pw",
            "AUTH \"pw",
            "2 auth pw",
            "acl setuser ann >pw",
            "config set maxmemory 1 requirepass pw",
            "config set primaryauth pw",
            "config set primaryuser ann",
            "config set cluster-secret pw",
            "config set tls-client-key-file-pass pw",
            "sentinel set m auth-user ann",
            "hello 3 auth ann pw",
            "migrate h 1 k 0 9 AUTH2 ann pw",
            "sentinel set m auth-pass pw",
            "sentinel config set sentinel-pass pw",
        ] {
            assert!(is_secret(line), "{line}");
        }
        for line in ["", "get auth", "config set maxmemory 1", "acl whoami", "hello 3", "get \"a"] {
            assert!(!is_secret(line), "{line}");
        }
    }

    #[test]
    fn long_history_file_is_trimmed() {
        let path = std::env::temp_dir().join(format!("redstart-history-{}", std::process::id()));
        let history = History { path: Some(path.clone()) };
        fs::write(&path, "old \"a\\nb\"\n".repeat(2 * MAX_LINES)).expect("a file");
        assert!(history.add("get new") && !history.add("auth pw"));
        let lines = history.lines();
        assert_eq!(
            (lines.len(), lines[0].as_str(), lines[MAX_LINES - 1].as_str()),
            (MAX_LINES, "old \"a\\nb\"", "get new")
        );
        assert_eq!(fs::read_to_string(&path).expect("a file").lines().count(), MAX_LINES);
        fs::remove_file(&path).expect("a file");
    }
}
