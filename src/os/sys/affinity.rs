//! CPU affinity of threads.
//!
//! Parses a CPU list such as `0,2,4-7` or `0-11:2` (every second CPU), and binds the calling thread to it.
//!
//! Invariants: an invalid list changes nothing.
//!
//! Counterpart in C Redis: `setcpuaffinity.c`.

#![allow(unsafe_code)]

use std::io;
use std::sync::OnceLock;

use redstart_base::errors::reason;

use crate::sys::{fork, kernel};

/// Capacity of the kernel's CPU set.
const MAX_CPUS: usize = libc::CPU_SETSIZE as usize;

/// Returns the log message for a CPU list that could not be applied.
pub fn failure_message(directive: &str, list: &str, error: &io::Error) -> String {
    format!("Unable to set the CPU affinity from {directive} '{list}': {}", reason(error))
}

/// Binds the calling thread, and the threads and processes that it starts later, to the CPUs in `list`. An empty list
/// changes nothing.
pub fn bind_thread(list: &str) -> io::Result<()> {
    if list.is_empty() {
        return Ok(());
    }
    let cpus = parse(list).ok_or_else(|| io::Error::from_raw_os_error(libc::EINVAL))?;
    if !is_allowed() {
        return Err(io::Error::from_raw_os_error(libc::EPERM));
    }
    // SAFETY: an all-zero `cpu_set_t` is a valid empty set. `parse` returns only numbers below its capacity, so CPU_SET
    // stays in bounds. The kernel only reads the set.
    let status = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|&processor| libc::CPU_SET(processor, &mut set));
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set)
    };
    (status == 0).ok_or_else(io::Error::last_os_error)
}

/// Returns true if `sched_setaffinity` is safe to call. A service manager's seccomp filter may kill a process that
/// calls it.
fn is_allowed() -> bool {
    static ALLOWED: OnceLock<bool> = OnceLock::new();
    // SAFETY: the kernel rejects the null CPU set without accessing memory.
    let harmless = || _ = unsafe { libc::sched_setaffinity(0, 0, std::ptr::null()) };
    *ALLOWED.get_or_init(|| !kernel::has_seccomp_filter() || fork::survives_syscall(harmless))
}

/// Parses a CPU list. Returns `None` if it is invalid.
fn parse(list: &str) -> Option<Vec<usize>> {
    let number = |text: &str| text.trim().parse::<usize>().ok().filter(|&n| n < MAX_CPUS);
    let mut cpus = Vec::new();
    for part in list.split(',') {
        let (range, step) = match part.split_once(':') {
            Some((range, step)) => (range, number(step).filter(|&step| step > 0)?),
            None => (part, 1),
        };
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None => (number(range)?, number(range)?),
        };
        if first > last {
            return None;
        }
        cpus.extend((first..=last).step_by(step));
    }
    Some(cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_parsed() {
        assert_eq!(parse("3"), Some(vec![3]));
        assert_eq!(parse("0,2,5-7"), Some(vec![0, 2, 5, 6, 7]));
        assert_eq!(parse("1-8:3, 10"), Some(vec![1, 4, 7, 10]));
        for wrong in ["", "a", "3-1", "0-4:0", "1,", "-1", "1024", "0-2000"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn bind_thread_affects_only_the_calling_thread() {
        let allowed = || {
            let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
            line.trim().to_owned()
        };
        let before = allowed();
        let first = before.split(['-', ',']).next().unwrap().to_owned();
        let bound = first.clone();
        let inside = std::thread::spawn(move || {
            bind_thread(&bound).unwrap();
            assert!(bind_thread("none").is_err());
            bind_thread("").unwrap();
            allowed()
        });
        assert_eq!(inside.join().unwrap(), first);
        assert_eq!(allowed(), before);
    }
}
