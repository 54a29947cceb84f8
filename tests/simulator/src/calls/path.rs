//! The calls that take paths. Only the files under [`MOUNT_POINT`] are simulated.

use std::collections::BTreeMap;

use super::call::{Call, Outcome, Stop};
use super::{descriptor, file, process};
use crate::model::content::Content;
use crate::model::descriptors::Kind;
use crate::model::disk_queue::Waiter;
use crate::model::file_system::{Body, InodeId, ROOT};
use crate::model::names::Entry;
use crate::model::world::World;

pub const MOUNT_POINT: &str = "/sim";
const UMASK: u32 = 0o022;

/// Returns true if each path argument of the call follows the descriptor of a directory, as in `openat`.
fn has_directory_argument(call: &Call) -> bool {
    use libc::*;
    let creating = [SYS_openat, SYS_mkdirat, SYS_unlinkat, SYS_renameat, SYS_linkat];
    let examining = [SYS_newfstatat, SYS_statx, SYS_faccessat, SYS_faccessat2, SYS_utimensat];
    creating.contains(&call.number) || examining.contains(&call.number)
}

/// Returns the index of the argument with the call's first or second path.
fn path_index(call: &Call, ordinal: usize) -> usize {
    if has_directory_argument(call) { 2 * ordinal + 1 } else { ordinal }
}

/// Returns the entry that the call's first or second path names.
fn locate(world: &mut World, call: &Call, ordinal: usize) -> Outcome<Entry> {
    let index = path_index(call, ordinal);
    let path = call.text(index)?;
    if path.starts_with('/') {
        return resolve_absolute(world, path);
    }
    if path.is_empty() {
        return Err(libc::ENOENT.into());
    }
    let start = if has_directory_argument(call) && call.int(index - 1) != libc::AT_FDCWD {
        let id = descriptor::lookup(world, call, index - 1)?;
        world.description(id).inode().ok_or(libc::ENOTDIR)?
    } else {
        world.scheduler.process(call.pid).directory.ok_or(Stop::Real)?
    };
    Ok(world.files.resolve(start, path)?)
}

pub fn resolve_absolute(world: &World, path: &str) -> Outcome<Entry> {
    let inside = path.strip_prefix(MOUNT_POINT).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    Ok(world.files.resolve(ROOT, inside.ok_or(Stop::Real)?)?)
}

/// Returns true if the call examines or changes the descriptor in its first argument, and not a path.
pub fn targets_descriptor(call: &Call) -> bool {
    use libc::*;
    match call.number {
        SYS_fstat | SYS_fstatfs | SYS_fchmod | SYS_fchown | SYS_fchdir => true,
        SYS_newfstatat | SYS_statx | SYS_utimensat => {
            call.int(0) != AT_FDCWD && call.text(1).is_ok_and(str::is_empty) || call.is_null(1)
        }
        _ => false,
    }
}

/// Returns the existing file that the call examines or changes.
pub fn target(world: &mut World, call: &Call) -> Outcome<InodeId> {
    if targets_descriptor(call) {
        return file::open_inode(world, call);
    }
    let entry = locate(world, call, 0)?;
    Ok(world.files.lookup(&entry)?)
}

pub fn open(world: &mut World, call: &Call) -> Outcome {
    let index = path_index(call, 0);
    let flags = call.int(index + 1);
    let entry = match locate(world, call, 0) {
        Err(Stop::Real) => {
            let kind = kernel_file(world, call, call.text(index)?)?;
            return descriptor::create(world, call, kind, flags);
        }
        other => other?,
    };
    if flags & libc::O_DSYNC != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE {
        return Err(Stop::Unknown);
    }
    let writer = file::writer(world, call);
    let creates = flags & libc::O_CREAT != 0;
    let inode = match world.files.lookup(&entry) {
        Ok(_) if creates && flags & libc::O_EXCL != 0 => return Err(libc::EEXIST.into()),
        Err(libc::ENOENT) if creates => {
            file::await_flush(world, call, Waiter::Create, entry.directory)?;
            let permissions = call.int(index + 2) as u32 & 0o777 & !UMASK;
            let inode = world.files.create(entry, Body::File(Content::default()), permissions, writer)?;
            file::report(world, call, "create", inode);
            inode
        }
        found => found?,
    };
    let kind = match world.files.inode(inode).is_directory() {
        true if flags & libc::O_ACCMODE != libc::O_RDONLY => return Err(libc::EISDIR.into()),
        true => Kind::Directory { inode, listed: String::new() },
        false if flags & libc::O_DIRECTORY != 0 => return Err(libc::ENOTDIR.into()),
        false => Kind::File { inode, offset: 0 },
    };
    if flags & libc::O_TRUNC != 0 && !world.files.inode(inode).bytes().is_empty() {
        world.files.set_length(inode, 0, writer)?;
        file::report(world, call, "truncate", inode);
    }
    world.files.inode_mut(inode).opens += 1;
    descriptor::create(world, call, kind, flags)
}

/// Replaces the files through which the kernel would reveal the real machine or real randomness.
fn kernel_file(world: &World, call: &Call, path: &str) -> Outcome<Kind> {
    let text = |text: String| Ok(Kind::Text(text.into_bytes().into()));
    match path {
        "/dev/random" | "/dev/urandom" => Ok(Kind::RandomBytes),
        "/proc/sys/kernel/random/boot_id" => {
            text(format!("{:08x}-0000-4000-8000-{:012x}\n", call.machine, world.machines[call.machine].boots))
        }
        "/proc/meminfo" => text(format!("MemTotal: {0} kB\nMemAvailable: {0} kB\n", process::MEMORY_BYTES / 1024)),
        // Programs read only addresses, names and states from these files.
        "/proc/self/stat" | "/proc/self/maps" | "/proc/self/exe" => Err(Stop::Real),
        _ if path.starts_with("/proc/") && path.ends_with("/status") => Err(Stop::Real),
        _ if path.starts_with("/proc/") || path.starts_with("/sys/") => Err(libc::ENOENT.into()),
        _ => Err(Stop::Real),
    }
}

pub fn make_directory(world: &mut World, call: &Call) -> Outcome {
    let entry = locate(world, call, 0)?;
    file::await_flush(world, call, Waiter::Create, entry.directory)?;
    let permissions = call.int(path_index(call, 0) + 1) as u32 & 0o777 & !UMASK;
    let inode = world.files.create(entry, Body::Directory(BTreeMap::new()), permissions, file::writer(world, call))?;
    file::report(world, call, "create", inode);
    Ok(0)
}

pub fn remove(world: &mut World, call: &Call) -> Outcome {
    let entry = locate(world, call, 0)?;
    let inode = world.files.lookup(&entry)?;
    let is_directory = match call.number {
        libc::SYS_unlinkat => call.int(2) & libc::AT_REMOVEDIR != 0,
        number => number == libc::SYS_rmdir,
    };
    world.files.remove(entry, is_directory, file::writer(world, call))?;
    file::report(world, call, "unlink", inode);
    Ok(0)
}

pub fn rename_or_link(world: &mut World, call: &Call) -> Outcome {
    let (from, to) = match (locate(world, call, 0), locate(world, call, 1)) {
        (Err(Stop::Real), Ok(_)) | (Ok(_), Err(Stop::Real)) => return Err(libc::EXDEV.into()),
        (from, to) => (from?, to?),
    };
    let inode = world.files.lookup(&from)?;
    if matches!(call.number, libc::SYS_link | libc::SYS_linkat) {
        world.files.link(inode, to, file::writer(world, call))?;
        file::report(world, call, "link", inode);
    } else {
        world.files.rename(from, to, file::writer(world, call))?;
        file::report(world, call, "rename", inode);
    }
    Ok(0)
}

pub fn change_directory(world: &mut World, call: &Call) -> Outcome {
    let directory = match target(world, call) {
        Err(Stop::Real) => call.execute().map(|_| None)?,
        Ok(inode) if !world.files.inode(inode).is_directory() => return Err(libc::ENOTDIR.into()),
        other => Some(other?),
    };
    world.set_directory(call.pid, directory);
    Ok(0)
}

pub fn working_directory(world: &mut World, call: &Call) -> Outcome {
    let directory = world.scheduler.process(call.pid).directory.ok_or(Stop::Real)?;
    let path = format!("{MOUNT_POINT}{}\0", world.files.path_of(directory)?);
    call.buffer(0)?.get_mut(..path.len()).ok_or(libc::ERANGE)?.copy_from_slice(path.as_bytes());
    Ok(path.len() as i64)
}
