//! Helpers to run redis-stat to completion or in the background.

pub use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{program, wait_until};
use std::process::Command;

/// Starts redis-stat with the arguments in `line` and a screen of 80 columns.
pub fn start(line: &str, environment: &[(&str, &str)]) -> RunningProcess {
    let mut command = Command::new(program("redis-stat"));
    command.env_remove("REDISCLI_AUTH").env("COLUMNS", "80").env("LC_ALL", "C").envs(environment.iter().copied());
    RunningProcess::new(command.args(line.split_ascii_whitespace()), b"")
}

impl RunningProcess {
    #[track_caller]
    pub fn wait_for_output(&self, words: &str) {
        wait_until(words, || self.out().contains(words));
    }
}

/// Runs redis-stat to completion with the arguments in `line`.
#[track_caller]
pub fn run(line: &str) -> ProcessOutput {
    start(line, &[]).wait_for_exit()
}

/// Like `run`, but asserts success and returns the standard output.
#[track_caller]
pub fn run_ok(line: &str) -> String {
    let result = run(line);
    assert_eq!((result.code, result.error.as_str()), (Some(0), ""), "{line}: {result:?}");
    result.out
}
