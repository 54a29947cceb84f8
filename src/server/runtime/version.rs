//! Version strings: the Redis release that Redstart is compatible with, and Redstart's own.

use crate::config::CompatVersion;

/// The Redis version in files, logs and the output of the tools, whatever `compat-version` reports to clients.
pub const REDIS_VERSION: &str = CompatVersion::Redis70.reported();

pub const REDSTART_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the line that `--version` prints.
pub fn line() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha=00000000:0 malloc={} bits={} build=redstart-{REDSTART_VERSION}\n",
        crate::sys::alloc::allocator_name(),
        usize::BITS
    )
}
