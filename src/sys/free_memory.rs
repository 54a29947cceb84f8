//! Finds out how much memory this process can allocate without taking it from other processes.
//!
//! Counterpart in C Redis: none.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the free bytes of the machine, or of one of this process's cgroups if it has fewer. The page cache counts as
/// free.
pub(crate) fn free_memory() -> Option<u64> {
    let mut free = field(&read_to_string("/proc/meminfo").ok()?, "MemAvailable:")? * 1024;
    for line in read_to_string("/proc/self/cgroup").unwrap_or_default().lines() {
        let Some((_, group)) = line.split_once("::/").or(line.split_once("memory:/")) else { continue };
        for group in Path::new(group).ancestors() {
            let v2 = free_in_cgroup(&Path::new("/sys/fs/cgroup").join(group), "memory.max", "anon");
            let v1 =
                free_in_cgroup(&Path::new("/sys/fs/cgroup/memory").join(group), "memory.limit_in_bytes", "total_rss");
            free = free.min(v2.or(v1).unwrap_or(free));
        }
    }
    Some(free)
}

fn free_in_cgroup(dir: &Path, limit_file: &str, usage_field: &str) -> Option<u64> {
    let limit: u64 = read_to_string(dir.join(limit_file)).ok()?.trim().parse().ok()?;
    let stats = read_to_string(dir.join("memory.stat")).ok()?;
    Some(limit.saturating_sub(field(&stats, usage_field)? + field(&stats, "shmem").unwrap_or(0)))
}

/// Returns the number after the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}
