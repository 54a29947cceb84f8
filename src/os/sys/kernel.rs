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

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";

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

pub fn kernel_checks() -> KernelChecks {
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
pub fn disable_transparent_hugepages() -> io::Result<()> {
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
pub fn total_ram() -> u64 {
    static PAGES: OnceLock<u64> = OnceLock::new();
    // SAFETY: sysconf has no preconditions.
    let pages = PAGES.get_or_init(|| u64::try_from(unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) }).unwrap_or(0));
    pages * page_size() as u64
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, or `None` if there is no limit below the
/// machine's RAM.
pub fn cgroup_memory_limit() -> Option<u64> {
    memory_limit_of("self")
}

/// Returns the memory that this process may use: its cgroup's limit, or else the machine's memory.
pub fn available_memory() -> u64 {
    cgroup_memory_limit().unwrap_or_else(total_ram)
}

/// Like `cgroup_memory_limit`, for the process with the given pid.
pub fn memory_limit_of(process: &str) -> Option<u64> {
    let groups = read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    cgroup_limit(&groups, Path::new(CGROUP_MOUNT)).filter(|&limit| limit < total_ram())
}

fn cgroup_limit(groups: &str, mount: &Path) -> Option<u64> {
    limited_cgroups(groups, mount).iter().map(|cgroup| cgroup.limit).min()
}

/// Returns the free bytes of the machine, or of one of this process's cgroups if it has fewer. The page cache counts as
/// free.
pub fn free_memory() -> Option<u64> {
    let on_machine = number_after(&read_to_string("/proc/meminfo").ok()?, "MemAvailable:")? * 1024;
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    limited_cgroups(&groups, Path::new(CGROUP_MOUNT)).iter().filter_map(Cgroup::free_bytes).chain([on_machine]).min()
}

struct Cgroup {
    dir: PathBuf,
    limit: u64,
    /// The field of `memory.stat` that counts anonymous memory.
    usage_field: &'static str,
}

impl Cgroup {
    fn free_bytes(&self) -> Option<u64> {
        let stats = read_to_string(self.dir.join("memory.stat")).ok()?;
        let used = number_after(&stats, self.usage_field)? + number_after(&stats, "shmem").unwrap_or(0);
        Some(self.limit.saturating_sub(used))
    }
}

/// Returns the cgroups with a memory limit among `groups` and their ancestors. Lines have the format
/// `number:controllers:path`, with empty controllers for cgroup v2.
fn limited_cgroups(groups: &str, mount: &Path) -> Vec<Cgroup> {
    let mut found = Vec::new();
    for line in groups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (root, limit_file, usage_field) = if controllers.is_empty() {
            (mount.to_owned(), "memory.max", "anon")
        } else if controllers.split(',').any(|name| name == "memory") {
            (mount.join("memory"), "memory.limit_in_bytes", "total_rss")
        } else {
            continue;
        };
        // In a container, `path` may be a host path that does not exist. The root is then the container's own cgroup.
        for dir in Path::new(path.trim_start_matches('/')).ancestors().map(|group| root.join(group)) {
            // The value `max` means no limit, and fails to parse as a number.
            if let Ok(limit) = read_to_string(dir.join(limit_file)).unwrap_or_default().trim().parse() {
                found.push(Cgroup { dir, limit, usage_field });
            }
        }
    }
    found
}

fn number_after(text: &str, name: &str) -> Option<u64> {
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}

/// Returns the system name, release and machine type for INFO's `os` field.
pub fn uname() -> &'static str {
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
    fn cgroup_limit_and_free_memory_include_ancestors() {
        let tree = Tree::new(
            "cgroup",
            &[
                ("system.slice/memory.max", "2000000\n"),
                ("system.slice/redis.service/memory.max", "max\n"),
                ("memory/docker/abc/memory.limit_in_bytes", "1000000\n"),
                ("system.slice/memory.stat", "anon 500000\nfile 900000\nshmem 100000\n"),
                ("memory/docker/abc/memory.stat", "rss 1\ntotal_rss 300000\n"),
                ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ],
        );
        assert_eq!(cgroup_limit("0::/system.slice/redis.service\n", &tree.0), Some(2_000_000));
        assert_eq!(cgroup_limit("0::/user.slice\n", &tree.0), None);
        assert_eq!(cgroup_limit("5:cpu:/x\n4:memory,hugetlb:/docker/abc\n", &tree.0), Some(1_000_000));
        assert_eq!(cgroup_limit("4:memory:/unknown/here\n", &tree.0), Some(9_223_372_036_854_771_712));
        assert_eq!(cgroup_limit("nonsense", &tree.0), None);
        let cgroups = limited_cgroups("0::/system.slice/redis.service\n4:memory,hugetlb:/docker/abc\n", &tree.0);
        assert_eq!(cgroups.iter().filter_map(Cgroup::free_bytes).collect::<Vec<_>>(), [1_400_000, 700_000]);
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
