//! Information about other processes, read from `/proc`.
//!
//! Finds the process that listens on a TCP address or has a file open. Processes that this user may not inspect, or
//! that are in another PID namespace, are not found.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Returns the pid and the address of a listener that prevents binding to `address`.
pub fn tcp_listener(address: SocketAddr) -> Option<(u32, SocketAddr)> {
    let table = fs::read_to_string(if address.is_ipv4() { "/proc/net/tcp" } else { "/proc/net/tcp6" }).ok()?;
    let (local, inode) = table.lines().filter_map(parse_listener).find(|(local, _)| {
        let is_wildcard = local.ip().is_unspecified() || address.ip().is_unspecified();
        local.port() == address.port() && (is_wildcard || local.ip() == address.ip())
    })?;
    Some((process_with_open(Path::new(&format!("socket:[{inode}]")))?, local))
}

/// Returns the address and the inode in a line of `/proc/net/tcp` or `tcp6`, if the socket is listening.
fn parse_listener(line: &str) -> Option<(SocketAddr, &str)> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    // The kernel prints the address as 32-bit words in host byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(octets) => IpAddr::V4(Ipv4Addr::from(octets)),
        Err(_) => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?)),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode))
}

/// Returns a process that has the file with this canonical path open.
pub fn process_with_open(path: &Path) -> Option<u32> {
    let mut pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid| open_files(*pid).any(|file| file == path))
}

/// Returns the paths of the files that a process has open.
pub(crate) fn open_files(pid: u32) -> impl Iterator<Item = PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.filter_map(|entry| fs::read_link(entry.path()).ok())
}

/// Returns the program name of a process, which the kernel truncates to 15 bytes.
pub fn program_name(pid: u32) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/comm")).ok().map(|name| name.trim_end().to_owned())
}

/// Returns the working directory of a process.
pub fn working_directory(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/cwd")).ok()
}
