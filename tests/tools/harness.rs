//! Test helpers: a temporary directory and programs that run in it.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub use crate::prerequisites::redis7_binary;

pub const CHECK_DUMP: &str = env!("CARGO_BIN_EXE_redis-check-dump");
pub const CHECK_AOF: &str = env!("CARGO_BIN_EXE_redis-check-aof");
pub const SERVER: &str = env!("CARGO_BIN_EXE_redis-server");

pub struct TempDir(PathBuf);

impl TempDir {
    pub fn new() -> TempDir {
        TempDir(tempfile::Builder::new().prefix("redstart-tools-").tempdir().unwrap().keep())
    }

    pub fn with(files: &[(&str, &[u8])]) -> TempDir {
        let dir = TempDir::new();
        files.iter().for_each(|(name, bytes)| dir.write(name, bytes));
        dir
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.0.join(name), bytes).unwrap();
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Returns the contents of each file in which `--fix` saved the bytes that it truncated from `name`.
    pub fn saved_tails(&self, name: &str) -> Vec<Vec<u8>> {
        let prefix = format!("{name}.cut-");
        self.names().iter().filter(|name| name.starts_with(&prefix)).map(|name| self.read(name)).collect()
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).unwrap();
        let mut names: Vec<_> = entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Runs a program in this directory with `input` as its standard input.
    pub fn run(&self, program: impl AsRef<Path>, args: &[&str], input: &str) -> ProcessOutput {
        let mut child = Command::new(program.as_ref())
            .args(args)
            .current_dir(&self.0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The write fails if the program exits without reading its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ProcessOutput { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct ProcessOutput {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Encodes a command as it appears in an AOF.
pub fn command(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    bytes
}

pub fn commands(all: &[&[&str]]) -> Vec<u8> {
    all.iter().flat_map(|args| command(args)).collect()
}

/// Reads a test snapshot that was written by Redis 7.0.15.
pub fn snapshot(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/rdb").join(name)).unwrap()
}
