//! What tests need and a machine may lack, the programs of Redis 7.0.15 above all.
//!
//! *Invariant:* nothing is left out in silence, and nothing at all where REDSTART_ALL_TESTS is set, as in CI.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

/// Says once, past the capture of a test's output, that this machine lacks what the test needs.
#[track_caller]
pub fn skip_missing(prerequisite: &str) {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    assert!(std::env::var_os("REDSTART_ALL_TESTS").is_none(), "this machine lacks {prerequisite}");
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let line = format!("{test} is not run in full: this machine lacks {prerequisite}");
    if REPORTED.lock().unwrap().insert(line.clone()) {
        let _ = writeln!(io::stderr(), "{line}");
    }
}

/// The program of 7.0.15 with this name: in /usr/bin, or where `REDSTART_REFERENCE` says.
#[track_caller]
pub fn redis7_binary(name: &str) -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("REDSTART_REFERENCE").unwrap_or("/usr/bin".into()));
    // Each is asked itself, since ours may lie beside that of 7.0.15. One does not tell, and is the same file as another.
    let version_program = dir.join(if name == "redis-check-aof" { "redis-check-rdb" } else { name });
    let output = Command::new(version_program).arg("--version").output();
    let path = dir.join(name);
    let is_usable =
        path.exists() && output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("7.0.15"));
    if !is_usable {
        skip_missing(&format!("{name} of 7.0.15"));
    }
    is_usable.then_some(path)
}
