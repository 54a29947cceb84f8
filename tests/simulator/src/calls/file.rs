//! The calls on open files and directories.

use std::ops::Bound;

use super::call::{Call, OnSignal, Outcome, Stop, wait};
use super::descriptor;
use crate::model::descriptors::Kind;
use crate::model::disk_queue::Waiter;
use crate::model::file_system::{InodeId, Writer};
use crate::model::machine::{Clock, TEST_MACHINE};
use crate::model::scheduler::Subject;
use crate::model::world::World;
use crate::model::{DescriptionId, Errno, NEVER};

pub fn writer(world: &World, call: &Call) -> Writer {
    Writer { machine: call.machine, wall_clock: world.machines[call.machine].read_clock(Clock::Wall, world.now) }
}

/// Reports a file operation to the test, if that waits for one.
pub fn report(world: &mut World, call: &Call, operation: &str, inode: InodeId) {
    if world.is_watched(call.machine) {
        let text = format!("{operation} {}", world.files.inode(inode).label());
        world.report_event(call.machine, &text);
    }
}

/// Returns the inode of the descriptor in the first argument.
pub fn open_inode(world: &mut World, call: &Call) -> Outcome<InodeId> {
    let id = descriptor::lookup(world, call, 0)?;
    Ok(world.description(id).inode().ok_or(libc::EINVAL)?)
}

fn inode_and_offset(world: &mut World, id: DescriptionId) -> (InodeId, &mut usize) {
    let Kind::File { inode, offset } = &mut world.description(id).kind else { unreachable!("the caller has a file") };
    (*inode, offset)
}

pub fn read(world: &mut World, id: DescriptionId, position: Option<usize>, buffer: &mut [u8]) -> usize {
    let (inode, &mut offset) = inode_and_offset(world, id);
    let rest = world.files.inode(inode).bytes().get(position.unwrap_or(offset)..).unwrap_or_default();
    let count = rest.len().min(buffer.len());
    buffer[..count].copy_from_slice(&rest[..count]);
    if position.is_none() {
        *inode_and_offset(world, id).1 += count;
    }
    count
}

pub fn write(
    world: &mut World,
    call: &Call,
    id: DescriptionId,
    position: Option<usize>,
    bytes: &[u8],
) -> Result<usize, Errno> {
    let (inode, &mut offset) = inode_and_offset(world, id);
    let appends = world.description(id).flags & libc::O_APPEND != 0;
    let start = if appends { world.files.inode(inode).bytes().len() } else { position.unwrap_or(offset) };
    let count = world.files.write(inode, start, bytes, writer(world, call))?;
    if position.is_none() {
        *inode_and_offset(world, id).1 = start + count;
    }
    if world.files.inode(inode).entry.name.ends_with(".incr.aof") && call.machine != TEST_MACHINE {
        world.costs.aof_bytes += count;
    }
    // A server writes only its log and its pid file outside its own disks.
    if world.files.disks[world.files.inode(inode).disk].machine == TEST_MACHINE {
        world.report_event(call.machine, str::from_utf8(bytes).unwrap_or_default());
    } else {
        report(world, call, "write", inode);
    }
    Ok(count)
}

pub fn truncate(world: &mut World, call: &Call) -> Outcome {
    let inode = open_inode(world, call)?;
    world.files.set_length(inode, call.arguments[1], writer(world, call))?;
    report(world, call, "truncate", inode);
    Ok(0)
}

pub fn seek(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let (inode, offset) = match &mut world.description(id).kind {
        Kind::File { inode, offset } => (*inode, *offset),
        Kind::Directory { listed, .. } if call.arguments[1] == 0 && call.int(2) == libc::SEEK_SET => {
            listed.clear();
            return Ok(0);
        }
        _ => return Err(libc::ESPIPE.into()),
    };
    let base = match call.int(2) {
        libc::SEEK_SET => 0,
        libc::SEEK_CUR => offset,
        libc::SEEK_END => world.files.inode(inode).bytes().len(),
        _ => return Err(libc::EINVAL.into()),
    };
    let target = base.checked_add_signed(call.arguments[1] as isize).ok_or(libc::EINVAL)?;
    *inode_and_offset(world, id).1 = target;
    Ok(target as i64)
}

pub fn sync(world: &mut World, call: &Call) -> Outcome {
    let inode = open_inode(world, call)?;
    let disk = world.files.inode(inode).disk;
    if !call.has_waited {
        world.costs.fsyncs += 1;
        report(world, call, "fsync", inode);
    }
    if let Some(until) = world.files.disks[disk].queue.fsync_waits_until(call.started, world.now) {
        return wait(Subject::Disk(disk), until, OnSignal::KeepWaiting);
    }
    let label = world.files.inode(inode).label();
    let is_ignored = world.ignored_fsyncs.iter().any(|pattern| label.contains(pattern));
    report(world, call, "fsynced", inode);
    if !is_ignored {
        world.files.sync(inode, call.sequence)?;
    }
    Ok(0)
}

/// Lets a server's call wait for a flush of the disk that has the inode, if that disk delays such calls.
pub fn await_flush(world: &mut World, call: &Call, waiter: Waiter, inode: InodeId) -> Outcome<()> {
    let disk = world.files.inode(inode).disk;
    match world.files.disks[disk].queue.waits_until(waiter, call.started, world.now) {
        Some(until) if call.machine != TEST_MACHINE => wait(Subject::Disk(disk), until, OnSignal::KeepWaiting),
        _ => Ok(()),
    }
}

/// Lets the `close` that frees the blocks of a replaced or removed file wait for the disk.
pub fn await_release(world: &mut World, call: &Call) -> Outcome<()> {
    let Ok(id) = descriptor::lookup(world, call, 0) else { return Ok(()) };
    let description = world.description(id);
    let (Some(inode), 1) = (description.inode(), description.references) else { return Ok(()) };
    let file = world.files.inode(inode);
    if file.links == 0 && file.opens == 1 && file.blocks() > 0 {
        await_flush(world, call, Waiter::Close, inode)?;
    }
    Ok(())
}

pub fn lock(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let inode = open_inode(world, call)?;
    // Linux too releases the old lock before it attempts a conversion.
    world.unlock(inode, id);
    let is_exclusive = match call.int(1) & !libc::LOCK_NB {
        libc::LOCK_UN => return Ok(0),
        operation => operation == libc::LOCK_EX,
    };
    let locks = &mut world.files.inode_mut(inode).locks;
    if !locks.values().any(|&is_held_exclusively| is_held_exclusively || is_exclusive) {
        locks.insert(id, is_exclusive);
        return Ok(0);
    }
    if call.int(1) & libc::LOCK_NB != 0 {
        return Err(libc::EWOULDBLOCK.into());
    }
    wait(Subject::Lock(inode), NEVER, OnSignal::Restart)
}

/// Fills the buffer with `linux_dirent64` records.
pub fn list(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let description = world.descriptions.get_mut(&id).expect("the description is open");
    let Kind::Directory { inode, listed } = &mut description.kind else { return Err(Stop::Error(libc::ENOTDIR)) };
    let buffer = call.buffer(1)?;
    let mut length = 0;
    for (name, &child) in world.files.entries(*inode)?.range((Bound::Excluded(listed.clone()), Bound::Unbounded)) {
        let kind = if world.files.inode(child).is_directory() { libc::DT_DIR } else { libc::DT_REG };
        let size = (std::mem::offset_of!(libc::dirent64, d_name) + name.len() + 1).next_multiple_of(8);
        let Some(slot) = buffer.get_mut(length..length + size) else { break };
        let mut record =
            [&child.to_le_bytes()[..], &[0; 8], &(size as u16).to_le_bytes(), &[kind], name.as_bytes()].concat();
        record.resize(size, 0);
        slot.copy_from_slice(&record);
        length += size;
        listed.clone_from(name);
    }
    Ok(length as i64)
}
