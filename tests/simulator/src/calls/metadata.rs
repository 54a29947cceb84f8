//! The calls that read or change the attributes of files.

use super::call::{Call, Outcome, Plain, from_timespec, to_timespec};
use super::{descriptor, file, path};
use crate::model::descriptors::Kind;
use crate::model::file_system::{BLOCK, DISK_BLOCKS};
use crate::model::world::World;
use crate::model::{SECOND, Time};

/// The disks are the minor devices of a major number that Linux reserves for local use.
const MAJOR_DEVICE: u32 = 240;

#[derive(Default)]
struct Attributes {
    disk: u32,
    inode: u64,
    mode: u32,
    links: u64,
    size: u64,
    created: Time,
    modified: Time,
}

impl Attributes {
    fn sectors(&self) -> u64 {
        self.size.next_multiple_of(BLOCK) / 512
    }
}

fn attributes(world: &mut World, call: &Call) -> Outcome<Attributes> {
    if path::targets_descriptor(call) {
        let id = descriptor::lookup(world, call, 0)?;
        let mode = match world.description(id).kind {
            Kind::File { .. } | Kind::Directory { .. } => None,
            Kind::Socket => Some(libc::S_IFSOCK),
            Kind::PipeReader { .. } | Kind::PipeWriter { .. } => Some(libc::S_IFIFO),
            _ => Some(libc::S_IFCHR),
        };
        if let Some(mode) = mode {
            return Ok(Attributes { mode, ..Attributes::default() });
        }
    }
    let id = path::target(world, call)?;
    let inode = world.files.inode(id);
    Ok(Attributes {
        disk: inode.disk as u32,
        inode: id,
        mode: inode.permissions | if inode.is_directory() { libc::S_IFDIR } else { libc::S_IFREG },
        links: inode.links,
        size: inode.bytes().len() as u64,
        created: inode.created,
        modified: inode.modified,
    })
}

pub fn stat(world: &mut World, call: &Call) -> Outcome {
    let attributes = attributes(world, call)?;
    let modified = to_timespec(attributes.modified);
    let mut stat = libc::stat::zeroed();
    stat.st_dev = libc::makedev(MAJOR_DEVICE, attributes.disk);
    stat.st_ino = attributes.inode;
    stat.st_mode = attributes.mode;
    stat.st_nlink = attributes.links;
    stat.st_size = attributes.size as i64;
    stat.st_blksize = BLOCK as i64;
    stat.st_blocks = attributes.sectors() as i64;
    (stat.st_mtime, stat.st_mtime_nsec) = (modified.tv_sec, modified.tv_nsec);
    (stat.st_ctime, stat.st_ctime_nsec) = (modified.tv_sec, modified.tv_nsec);
    call.write(if call.number == libc::SYS_fstat { 1 } else { 2 }, stat)
}

pub fn extended_stat(world: &mut World, call: &Call) -> Outcome {
    let attributes = attributes(world, call)?;
    let mut stat = libc::statx::zeroed();
    stat.stx_mask = libc::STATX_BASIC_STATS | libc::STATX_BTIME;
    stat.stx_dev_major = MAJOR_DEVICE;
    stat.stx_dev_minor = attributes.disk;
    stat.stx_ino = attributes.inode;
    stat.stx_mode = attributes.mode as u16;
    stat.stx_nlink = attributes.links as u32;
    stat.stx_size = attributes.size;
    stat.stx_blksize = BLOCK as u32;
    stat.stx_blocks = attributes.sectors();
    for (field, time) in [(&mut stat.stx_btime, attributes.created), (&mut stat.stx_mtime, attributes.modified)] {
        field.tv_sec = (time / SECOND) as i64;
        field.tv_nsec = (time % SECOND) as u32;
    }
    stat.stx_ctime = stat.stx_mtime;
    call.write(4, stat)
}

pub fn file_system_stat(world: &mut World, call: &Call) -> Outcome {
    let inode = path::target(world, call)?;
    let mut stat = libc::statfs::zeroed();
    stat.f_type = libc::EXT4_SUPER_MAGIC;
    stat.f_bsize = BLOCK as i64;
    stat.f_frsize = BLOCK as i64;
    stat.f_blocks = DISK_BLOCKS;
    stat.f_bfree = world.files.free_blocks(world.files.inode(inode).disk);
    stat.f_bavail = stat.f_bfree;
    stat.f_namelen = 255;
    call.write(1, stat)
}

pub fn set_permissions(world: &mut World, call: &Call) -> Outcome {
    let inode = path::target(world, call)?;
    world.files.inode_mut(inode).permissions = call.int(1) as u32 & 0o7777;
    Ok(0)
}

pub fn set_times(world: &mut World, call: &Call) -> Outcome {
    let inode = path::target(world, call)?;
    world.files.inode_mut(inode).modified = match call.read::<[libc::timespec; 2]>(2) {
        Ok([_, modified]) if modified.tv_nsec == libc::UTIME_OMIT => return Ok(0),
        Ok([_, modified]) if modified.tv_nsec != libc::UTIME_NOW => from_timespec(modified),
        _ => file::writer(world, call).wall_clock,
    };
    Ok(0)
}
