//! The location of the programs under test.

use std::path::{Path, PathBuf};

/// Returns the path of one of this package's programs. It is in the directory `REDSTART_TEST_PROGRAMS` if that is set,
/// and otherwise the build that Cargo has made for this test run.
pub fn program(name: &str) -> PathBuf {
    match std::env::var_os("REDSTART_TEST_PROGRAMS") {
        Some(dir) => Path::new(&dir).join(name),
        None => Path::new(env!("CARGO_BIN_EXE_redis-server")).with_file_name(name),
    }
}
