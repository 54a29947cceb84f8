//! Runs a child process during a test and captures its output.
//!
//! The process runs in its own temporary directory and is killed on drop.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{TEST_TIMEOUT, TempDir, poll_until};

/// Exit code and captured output of a finished process.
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
    /// Spawns `command`, writes `input` to its stdin and closes stdin.
    pub fn new(command: &mut Command, input: &[u8]) -> RunningProcess {
        let dir = TempDir::new();
        let file = |name| std::fs::File::create_new(dir.join(name)).unwrap();
        let command = command.current_dir(dir.path()).stdin(Stdio::piped());
        let mut child = command.stdout(file("out")).stderr(file("error")).spawn().unwrap();
        // The write fails if the process has exited without reading its input.
        let _ = child.stdin.take().unwrap().write_all(input);
        RunningProcess { child, dir }
    }

    pub fn out(&self) -> String {
        self.dir.read("out")
    }

    pub fn error(&self) -> String {
        self.dir.read("error")
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    #[track_caller]
    pub fn wait_for_exit(mut self) -> ProcessOutput {
        let ended = poll_until(4 * TEST_TIMEOUT, || self.child.try_wait().unwrap().is_some());
        let (out, error) = (self.out(), self.error());
        assert!(ended, "the process is still running; its output so far: {out}{error}");
        ProcessOutput { code: self.child.wait().unwrap().code(), out, error }
    }
}

impl Drop for RunningProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
