//! Information about the machine: memory, limits, and kernel settings that affect the server.
//!
//! Reads `/proc`, `/sys` and the process's cgroup, and returns plain values. The server decides which of them deserve a
//! warning.
//!
//! Counterpart in C Redis: `syscheck.c`, `linuxMemoryWarnings`, `checkTcpBacklogSettings`.

#![allow(unsafe_code)]

use std::fs::read_to_string;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Kernel settings that the server checks at startup. A field is `None` if the setting is unavailable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KernelChecks {
    /// vm.overcommit_memory: with 0 or 2 a fork may fail when memory is short.
    pub overcommit_memory: Option<u8>,
    /// The selected value of `transparent_hugepage/enabled`: always, madvise or never.
    pub transparent_hugepages: Option<String>,
    /// `net.core.somaxconn`, which caps the listen backlog.
    pub somaxconn: Option<u32>,
    /// The current clock source. `tsc` is fast; others may need a system call.
    pub clocksource: Option<String>,
}

pub(crate) fn kernel_checks() -> KernelChecks {
    kernel_checks_under(Path::new("/"))
}

fn kernel_checks_under(root: &Path) -> KernelChecks {
    let value = |path: &str| Some(read_to_string(root.join(path)).ok()?.trim().to_string());
    let chosen = |line: String| Some(line.split_once('[')?.1.split_once(']')?.0.to_string());
    KernelChecks {
        overcommit_memory: value("proc/sys/vm/overcommit_memory").and_then(|text| text.parse().ok()),
        transparent_hugepages: value("sys/kernel/mm/transparent_hugepage/enabled").and_then(chosen),
        somaxconn: value("proc/sys/net/core/somaxconn").and_then(|text| text.parse().ok()),
        clocksource: value("sys/devices/system/clocksource/clocksource0/current_clocksource"),
    }
}

/// Disables transparent huge pages for this process. After a fork, modifying a key then copies 4 KB instead of 2 MB.
pub(crate) fn disable_transparent_hugepages() -> io::Result<()> {
    // SAFETY: this `prctl` call takes only integers.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) } < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Returns true if a seccomp filter may apply to this process. A service manager's filter can kill the process for an
/// unexpected system call, so callers skip optional calls in that case.
pub(crate) fn has_seccomp_filter() -> bool {
    // Read `/proc` instead of calling `prctl`, which a filter could forbid. A kernel without seccomp has no `Seccomp`
    // line. If `/proc` is unreadable, assume that there is a filter.
    read_to_string("/proc/self/status").map_or(true, |status| {
        status.lines().filter_map(|line| line.strip_prefix("Seccomp:")).any(|mode| mode.trim() != "0")
    })
}

/// Returns the page size in bytes: 4 KiB on most machines, up to 64 KiB on some.
pub(crate) fn page_size() -> usize {
    // SAFETY: sysconf has no preconditions.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4096)
}

/// Returns the machine's physical memory in bytes.
pub(crate) fn total_ram() -> u64 {
    static PAGES: OnceLock<u64> = OnceLock::new();
    // SAFETY: sysconf has no preconditions.
    let pages = PAGES.get_or_init(|| u64::try_from(unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) }).unwrap_or(0));
    pages * page_size() as u64
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, or `None` if there is no limit below the
/// machine's RAM.
pub(crate) fn cgroup_memory_limit() -> Option<u64> {
    memory_limit_of("self")
}

/// Returns the memory that this process may use: its cgroup's limit, or else the machine's memory.
pub(crate) fn available_memory() -> u64 {
    cgroup_memory_limit().unwrap_or_else(total_ram)
}

/// Like `cgroup_memory_limit`, for the process with the given pid.
pub(crate) fn memory_limit_of(process: &str) -> Option<u64> {
    let groups = read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    cgroup_limit(&groups, Path::new("/sys/fs/cgroup")).filter(|&limit| limit < total_ram())
}

/// Returns the lowest memory limit for the cgroups in `groups`. Lines have the format `number:controllers:path`, with
/// empty controllers for cgroup v2.
fn cgroup_limit(groups: &str, mount: &Path) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?.trim_start_matches('/'));
        if controllers.is_empty() {
            smallest(mount, path, "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            smallest(&mount.join("memory"), path, "memory.limit_in_bytes")
        } else {
            None
        }
    });
    limits.min()
}

/// Returns the lowest memory limit of the cgroup `group` and its ancestors. Inside a container, `group` may be a host
/// path that does not exist; the root is then the container's own cgroup.
fn smallest(root: &Path, group: &str, file: &str) -> Option<u64> {
    let mut dir = PathBuf::from(group);
    let mut found: Option<u64> = None;
    loop {
        // The value `max` means no limit, and fails to parse as a number.
        let limit = read_to_string(root.join(&dir).join(file)).ok().and_then(|text| text.trim().parse().ok());
        found = [found, limit].into_iter().flatten().min();
        if !dir.pop() {
            return found;
        }
    }
}

/// Returns the system name, release and machine type for INFO's `os` field.
pub(crate) fn uname() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(|| match nix::sys::utsname::uname() {
        Ok(name) => [name.sysname(), name.release(), name.machine()].map(|part| part.to_string_lossy()).join(" "),
        Err(_) => "Linux".to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Tree(PathBuf);

    impl Tree {
        fn new(name: &str, files: &[(&str, &str)]) -> Tree {
            let root = std::env::temp_dir().join(format!("redstart-kernel-{name}-{}", std::process::id()));
            for (path, text) in files {
                std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
                std::fs::write(root.join(path), text).unwrap();
            }
            Tree(root)
        }
    }

    impl Drop for Tree {
        fn drop(&mut self) {
            std::fs::remove_dir_all(&self.0).unwrap();
        }
    }

    #[test]
    fn settings_are_read() {
        let tree = Tree::new(
            "checks",
            &[
                ("proc/sys/vm/overcommit_memory", "1\n"),
                ("sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never\n"),
                ("proc/sys/net/core/somaxconn", "4096\n"),
            ],
        );
        let expected = KernelChecks {
            overcommit_memory: Some(1),
            transparent_hugepages: Some("madvise".to_string()),
            somaxconn: Some(4096),
            clocksource: None,
        };
        assert_eq!(kernel_checks_under(&tree.0), expected);
        assert!(kernel_checks().somaxconn.is_some(), "of this machine");
    }

    #[test]
    fn cgroup_limit_is_lowest_among_ancestors() {
        let tree = Tree::new(
            "cgroup",
            &[
                ("system.slice/memory.max", "2000000\n"),
                ("system.slice/redis.service/memory.max", "max\n"),
                ("memory/docker/abc/memory.limit_in_bytes", "1000000\n"),
                ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ],
        );
        assert_eq!(cgroup_limit("0::/system.slice/redis.service\n", &tree.0), Some(2_000_000));
        assert_eq!(cgroup_limit("0::/user.slice\n", &tree.0), None);
        assert_eq!(cgroup_limit("5:cpu:/x\n4:memory,hugetlb:/docker/abc\n", &tree.0), Some(1_000_000));
        assert_eq!(cgroup_limit("4:memory:/unknown/here\n", &tree.0), Some(9_223_372_036_854_771_712));
        assert_eq!(cgroup_limit("nonsense", &tree.0), None);
    }

    #[test]
    fn total_ram_and_uname_are_plausible() {
        assert!(total_ram() > 64 << 20);
        assert!(cgroup_memory_limit().is_none_or(|limit| limit < total_ram()));
        assert!(uname().starts_with("Linux "), "{}", uname());
    }

    #[test]
    fn huge_pages_can_be_switched_off() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        let code = crate::sys::fork::tests::in_child(|| {
            disable_transparent_hugepages().unwrap();
            let status = read_to_string("/proc/self/status").unwrap();
            i32::from(!status.contains("THP_enabled:\t0"))
        });
        assert_eq!(code, 0);
    }
}
