//! A program at work beside a test, and how it ended.
//!
//! *Duty:* start it in a folder of its own, hear what it says, end it with the test. *Does not know:* which program.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use crate::harness::{TEST_TIMEOUT, TempDir, poll_until};

/// How it ended, and what it said.
#[derive(Debug)]
pub struct ProcessOutput {
    pub code: Option<i32>,
    pub out: String,
    pub error: String,
}

pub struct RunningProcess {
    child: Child,
    dir: TempDir,
}

impl RunningProcess {
    /// `input` is all that it can read.
    pub fn new(command: &mut Command, input: &[u8]) -> RunningProcess {
        let dir = TempDir::new();
        let file = |name| std::fs::File::create_new(dir.join(name)).unwrap();
        let command = command.current_dir(dir.path()).stdin(Stdio::piped());
        let mut child = command.stdout(file("out")).stderr(file("error")).spawn().unwrap();
        // One that does not read it may have ended.
        let _ = child.stdin.take().unwrap().write_all(input);
        RunningProcess { child, dir }
    }

    pub fn out(&self) -> String {
        self.dir.read("out")
    }

    pub fn error(&self) -> String {
        self.dir.read("error")
    }

    #[track_caller]
    pub fn wait_for_exit(mut self) -> ProcessOutput {
        let ended = poll_until(4 * TEST_TIMEOUT, || self.child.try_wait().unwrap().is_some());
        let (out, error) = (self.out(), self.error());
        assert!(ended, "it still runs, and said {out}{error}");
        ProcessOutput { code: self.child.wait().unwrap().code(), out, error }
    }
}

impl Drop for RunningProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
