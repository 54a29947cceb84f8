//! Version strings: the Redis release that Redstart is compatible with, and Redstart's own.

/// The Redis version reported to clients, which use it for feature detection.
pub const REDIS_VERSION: &str = "7.4.0";
/// Returns `REDIS_VERSION` as a number with one byte per component, as scripts see it.
pub(crate) fn version_number() -> u32 {
    REDIS_VERSION.split('.').fold(0, |number, part| number << 8 | part.parse().unwrap_or(0))
}

pub const REDSTART_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the line that `--version` prints.
pub fn line() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha=00000000:0 malloc={} bits={} build=redstart-{REDSTART_VERSION}\n",
        crate::sys::alloc::allocator_name(),
        usize::BITS
    )
}
