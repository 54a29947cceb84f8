//! The program, run to its end or left running.

use crate::harness::wait_until;
pub use crate::running::{ProcessOutput, RunningProcess};
use std::process::Command;

/// Starts it with the words of `line`, on a screen of 80 columns.
pub fn start(line: &str, environment: &[(&str, &str)]) -> RunningProcess {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redis-stat"));
    command.env_remove("REDISCLI_AUTH").env("COLUMNS", "80").env("LC_ALL", "C").envs(environment.iter().copied());
    RunningProcess::new(command.args(line.split_ascii_whitespace()), b"")
}

impl RunningProcess {
    #[track_caller]
    pub fn wait_for_output(&self, words: &str) {
        wait_until(words, || self.out().contains(words));
    }
}

/// Runs it with the words of `line` to its end.
#[track_caller]
pub fn run(line: &str) -> ProcessOutput {
    start(line, &[]).wait_for_exit()
}

/// As [`run`]; it must have ended well.
#[track_caller]
pub fn run_ok(line: &str) -> String {
    let result = run(line);
    assert_eq!((result.code, result.error.as_str()), (Some(0), ""), "{line}: {result:?}");
    result.out
}
