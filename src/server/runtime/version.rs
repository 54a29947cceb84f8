//! Version strings: the Redis release that Redstart is compatible with, Redstart's own, and its Git commit.

use std::sync::OnceLock;

use redstart_store::config::CompatVersion;

/// The Redis version in files, logs and the output of the tools, whatever `compat-version` reports to clients.
pub const REDIS_VERSION: &str = CompatVersion::Redis70.reported();

pub const REDSTART_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The Git commit from which the program was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    pub sha1: &'static str,
    /// The source tree had uncommitted changes.
    pub is_dirty: bool,
}

impl Commit {
    /// What Redis reports when it is built without Git.
    const UNKNOWN: Commit = Commit { sha1: "00000000", is_dirty: false };

    fn parse(text: &'static str) -> Commit {
        let sha1 = text.trim_suffix("-dirty");
        if sha1.is_empty() || !sha1.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Commit::UNKNOWN;
        }
        Commit { sha1, is_dirty: sha1 != text }
    }
}

static COMMIT: OnceLock<Commit> = OnceLock::new();

/// Records the output of `scripts/source-commit`. The program passes it in, so that a new commit does not recompile
/// the library.
pub fn init_commit(text: &'static str) {
    COMMIT.get_or_init(|| Commit::parse(text));
}

pub(crate) fn commit() -> Commit {
    COMMIT.get().copied().unwrap_or(Commit::UNKNOWN)
}

/// Returns the line that `--version` prints.
pub(crate) fn line() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha={}:{} malloc={} bits={} build=redstart-{REDSTART_VERSION}\n",
        commit().sha1,
        u8::from(commit().is_dirty),
        redstart_os::sys::alloc::allocator_name(),
        usize::BITS
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_hexadecimal_with_an_optional_dirty_suffix() {
        assert_eq!(Commit::parse("0123abcd"), Commit { sha1: "0123abcd", is_dirty: false });
        assert_eq!(Commit::parse("0123abcd-dirty"), Commit { sha1: "0123abcd", is_dirty: true });
        for text in ["", "-dirty", "main", "0123abcd\r\nrole:master"] {
            assert_eq!(Commit::parse(text), Commit::UNKNOWN, "{text:?}");
        }
    }
}
