//! A tree of directories and files in memory, divided into disks that can fail.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{Content, Outcome};
use super::disk_queue::DiskQueue;
use super::machine::{MachineId, TEST_MACHINE};
use super::names::{DurableNames, Entry, Operation};
use super::random::Random;
use super::{DescriptionId, Errno, Time};

pub type InodeId = u64;
pub type DiskId = usize;

pub const ROOT: InodeId = 1;
pub const BLOCK: u64 = 4096;
pub const DISK_BLOCKS: u64 = (64 << 30) / BLOCK;

pub enum Body {
    File(Content),
    Directory(BTreeMap<String, InodeId>),
}

pub struct Inode {
    pub body: Body,
    pub disk: DiskId,
    /// The entry that was last made for this inode.
    pub entry: Entry,
    pub permissions: u32,
    pub links: u64,
    pub opens: u64,
    pub created: Time,
    pub modified: Time,
    /// The holders of `flock` locks, and whether the lock is exclusive.
    pub locks: BTreeMap<DescriptionId, bool>,
}

impl Inode {
    pub fn is_directory(&self) -> bool {
        matches!(self.body, Body::Directory(_))
    }

    pub fn bytes(&self) -> &[u8] {
        match &self.body {
            Body::File(content) => content.bytes(),
            Body::Directory(_) => &[],
        }
    }

    fn durable_bytes(&self) -> &[u8] {
        match &self.body {
            Body::File(content) => content.durable_bytes(),
            Body::Directory(_) => &[],
        }
    }

    pub fn blocks(&self) -> u64 {
        (self.bytes().len() as u64).div_ceil(BLOCK)
    }

    /// Returns the name, followed by a slash for a directory.
    pub fn label(&self) -> String {
        format!("{}{}", self.entry.name, if self.is_directory() { "/" } else { "" })
    }

    fn is_in_use(&self) -> bool {
        self.links > 0 || self.opens > 0
    }
}

#[derive(Default)]
pub struct Disk {
    pub machine: MachineId,
    pub root: InodeId,
    /// The number of blocks to which a full disk is limited.
    pub block_limit: Option<u64>,
    pub queue: DiskQueue,
    pub is_fsync_failing: bool,
    names: DurableNames,
}

/// The process that changes a file.
#[derive(Clone, Copy)]
pub struct Writer {
    pub machine: MachineId,
    pub wall_clock: Time,
}

pub struct FileSystem {
    pub disks: Vec<Disk>,
    inodes: BTreeMap<InodeId, Inode>,
    /// The number of the last change. An fsync covers the changes that precede its start.
    pub sequence: u64,
}

impl FileSystem {
    pub fn new() -> FileSystem {
        let disks = vec![Disk { root: ROOT, ..Disk::default() }];
        let mut files = FileSystem { disks, inodes: BTreeMap::new(), sequence: 0 };
        let entry = Entry { directory: ROOT, name: String::new() };
        files.new_inode(entry, 0, Body::Directory(BTreeMap::new()), 0o755, 0);
        files.inode_mut(ROOT).links = 1;
        files
    }

    pub fn inode(&self, id: InodeId) -> &Inode {
        &self.inodes[&id]
    }

    pub fn inode_mut(&mut self, id: InodeId) -> &mut Inode {
        self.inodes.get_mut(&id).expect("the inode has a name or is open")
    }

    pub fn entries(&self, directory: InodeId) -> Result<&BTreeMap<String, InodeId>, Errno> {
        match &self.inode(directory).body {
            Body::Directory(entries) => Ok(entries),
            Body::File(_) => Err(libc::ENOTDIR),
        }
    }

    pub fn lookup(&self, entry: &Entry) -> Result<InodeId, Errno> {
        let entries = self.entries(entry.directory)?;
        match entry.name.as_str() {
            "" | "." => Ok(entry.directory),
            ".." => Ok(self.inode(entry.directory).entry.directory),
            name => entries.get(name).copied().ok_or(libc::ENOENT),
        }
    }

    /// Follows all but the last component of a relative path.
    pub fn resolve(&self, start: InodeId, path: &str) -> Result<Entry, Errno> {
        let mut entry = Entry { directory: start, name: String::new() };
        for name in path.split('/').filter(|name| !name.is_empty()) {
            entry = Entry { directory: self.lookup(&entry)?, name: name.to_string() };
        }
        Ok(entry)
    }

    /// Returns the path of a directory from the root, with a slash before each component.
    pub fn path_of(&self, directory: InodeId) -> Result<String, Errno> {
        let inode = self.inode(directory);
        match directory {
            ROOT => Ok(String::new()),
            _ if inode.links == 0 => Err(libc::ENOENT),
            _ => Ok(format!("{}/{}", self.path_of(inode.entry.directory)?, inode.entry.name)),
        }
    }

    fn new_inode(&mut self, entry: Entry, disk: DiskId, body: Body, permissions: u32, created: Time) -> InodeId {
        self.sequence += 1;
        let locks = BTreeMap::new();
        let inode = Inode { body, disk, entry, permissions, links: 0, opens: 0, created, modified: created, locks };
        self.inodes.insert(self.sequence, inode);
        self.sequence
    }

    pub fn add_disk(&mut self, name: &str, machine: MachineId, writer: Writer) -> Result<(), Errno> {
        let entry = Entry { directory: ROOT, name: name.to_string() };
        let root = self.create(entry, Body::Directory(BTreeMap::new()), 0o755, writer)?;
        self.inode_mut(root).disk = self.disks.len();
        self.disks.push(Disk { machine, root, ..Disk::default() });
        Ok(())
    }

    pub fn create(&mut self, entry: Entry, body: Body, permissions: u32, writer: Writer) -> Result<InodeId, Errno> {
        self.require_vacant(&entry)?;
        let disk = self.inode(entry.directory).disk;
        let id = self.new_inode(entry.clone(), disk, body, permissions, writer.wall_clock);
        self.change_names(None, Some((entry, id)), writer);
        Ok(id)
    }

    fn require_vacant(&self, entry: &Entry) -> Result<(), Errno> {
        match self.lookup(entry) {
            Ok(_) => Err(libc::EEXIST),
            Err(libc::ENOENT) if self.inode(entry.directory).links > 0 => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub fn link(&mut self, id: InodeId, entry: Entry, writer: Writer) -> Result<(), Errno> {
        self.require_vacant(&entry)?;
        if self.inode(id).disk != self.inode(entry.directory).disk {
            return Err(libc::EXDEV);
        }
        if self.inode(id).is_directory() {
            return Err(libc::EPERM);
        }
        self.change_names(None, Some((entry, id)), writer);
        Ok(())
    }

    pub fn remove(&mut self, entry: Entry, is_directory: bool, writer: Writer) -> Result<(), Errno> {
        self.require_removable(self.lookup(&entry)?, is_directory)?;
        self.change_names(Some(entry), None, writer);
        Ok(())
    }

    fn require_removable(&self, id: InodeId, is_directory: bool) -> Result<(), Errno> {
        match &self.inode(id).body {
            Body::File(_) if is_directory => Err(libc::ENOTDIR),
            Body::Directory(_) if !is_directory => Err(libc::EISDIR),
            Body::Directory(entries) if !entries.is_empty() => Err(libc::ENOTEMPTY),
            _ => Ok(()),
        }
    }

    pub fn rename(&mut self, from: Entry, to: Entry, writer: Writer) -> Result<(), Errno> {
        let id = self.lookup(&from)?;
        if self.inode(id).disk != self.inode(to.directory).disk {
            return Err(libc::EXDEV);
        }
        match self.lookup(&to) {
            Ok(replaced) if replaced == id => return Ok(()),
            Ok(replaced) => self.require_removable(replaced, self.inode(id).is_directory())?,
            Err(_) => self.require_vacant(&to)?,
        }
        self.change_names(Some(from), Some((to, id)), writer);
        Ok(())
    }

    fn change_names(&mut self, removed: Option<Entry>, added: Option<(Entry, InodeId)>, writer: Writer) {
        let mut disk = 0;
        if let Some(entry) = &removed {
            disk = self.set_entry(entry, None, writer);
        }
        if let Some((entry, id)) = &added {
            disk = self.set_entry(entry, Some(*id), writer);
            let inode = self.inode_mut(*id);
            inode.links += 1;
            inode.entry = entry.clone();
        }
        self.sequence += 1;
        self.disks[disk].names.record(Operation { sequence: self.sequence, removed, added });
        if self.is_durable_at_once(disk, writer) {
            self.disks[disk].names.sync_operation(self.sequence);
        }
    }

    /// Changes an entry as programs see it, and returns its disk.
    fn set_entry(&mut self, entry: &Entry, id: Option<InodeId>, writer: Writer) -> DiskId {
        let directory = self.inode_mut(entry.directory);
        directory.modified = writer.wall_clock;
        let disk = directory.disk;
        let Body::Directory(entries) = &mut directory.body else { unreachable!("the entry was looked up") };
        let replaced = match id {
            Some(id) => entries.insert(entry.name.clone(), id),
            None => entries.remove(&entry.name),
        };
        if let Some(replaced) = replaced {
            self.inode_mut(replaced).links -= 1;
        }
        disk
    }

    fn is_durable_at_once(&self, disk: DiskId, writer: Writer) -> bool {
        writer.machine == TEST_MACHINE || self.disks[disk].machine == TEST_MACHINE
    }

    /// Writes as many of the bytes as fit on the disk, and returns their number.
    pub fn write(&mut self, id: InodeId, offset: usize, bytes: &[u8], writer: Writer) -> Result<usize, Errno> {
        let inode = self.inode(id);
        let mut count = bytes.len();
        if self.disks[inode.disk].block_limit.is_some() {
            let largest_size = (inode.blocks() + self.free_blocks(inode.disk)) * BLOCK;
            count = count.min((largest_size as usize).saturating_sub(offset));
        }
        if count == 0 {
            return if bytes.is_empty() { Ok(0) } else { Err(libc::ENOSPC) };
        }
        self.change_content(id, writer, |content, sequence| content.write(sequence, offset, &bytes[..count]))?;
        Ok(count)
    }

    pub fn set_length(&mut self, id: InodeId, length: usize, writer: Writer) -> Result<(), Errno> {
        self.change_content(id, writer, |content, sequence| content.set_length(sequence, length))
    }

    fn change_content(&mut self, id: InodeId, writer: Writer, edit: impl Fn(&mut Content, u64)) -> Result<(), Errno> {
        self.sequence += 1;
        let sequence = self.sequence;
        let is_durable = self.is_durable_at_once(self.inode(id).disk, writer);
        let inode = self.inode_mut(id);
        let Body::File(content) = &mut inode.body else { return Err(libc::EISDIR) };
        inode.modified = writer.wall_clock;
        edit(content, sequence);
        if is_durable {
            content.sync(sequence);
        }
        Ok(())
    }

    pub fn used_blocks(&self, disk: DiskId) -> u64 {
        self.inodes.values().filter(|inode| inode.disk == disk && inode.is_in_use()).map(Inode::blocks).sum()
    }

    pub fn free_blocks(&self, disk: DiskId) -> u64 {
        self.disks[disk].block_limit.unwrap_or(DISK_BLOCKS).saturating_sub(self.used_blocks(disk))
    }

    /// Completes an fsync that began after the change with the number `last`. It does not store the file's name.
    pub fn sync(&mut self, id: InodeId, last: u64) -> Result<(), Errno> {
        let disk = self.inode(id).disk;
        let is_failing = self.disks[disk].is_fsync_failing;
        match &mut self.inode_mut(id).body {
            Body::File(content) if is_failing => content.fail_sync(last),
            Body::File(content) => content.sync(last),
            Body::Directory(_) if is_failing => {}
            Body::Directory(_) => {
                self.disks[disk].names.sync_directory(id, last);
                self.drop_unreachable(disk);
            }
        }
        if is_failing { Err(libc::EIO) } else { Ok(()) }
    }

    fn drop_unreachable(&mut self, disk: DiskId) {
        let named: BTreeSet<InodeId> = self.disks[disk].names.inodes().collect();
        self.inodes.retain(|id, inode| inode.disk != disk || inode.is_in_use() || named.contains(id));
    }

    /// Returns the names of the files in a directory from which a power cut would remove the bytes of a failed fsync.
    pub fn files_with_dropped_bytes(&self, directory: InodeId) -> Result<Vec<&str>, Errno> {
        let has_dropped_bytes = |id| matches!(&self.inode(id).body, Body::File(content) if content.has_dropped_bytes);
        let damaged = self.entries(directory)?.iter().filter(|(_, id)| has_dropped_bytes(**id));
        Ok(damaged.map(|(name, _)| name.as_str()).collect())
    }

    /// Returns the entries of a directory that a power cut could remove, or whose contents it could change.
    pub fn unsynced_entries(&self, directory: InodeId) -> Result<Vec<(&String, &InodeId)>, Errno> {
        let stored = self.disks[self.inode(directory).disk].names.entries_of(directory);
        let has_unsynced_bytes = |id| self.inode(id).bytes() != self.inode(id).durable_bytes();
        let entries = self.entries(directory)?.iter();
        Ok(entries.filter(|(name, id)| stored.get(*name) != Some(id) || has_unsynced_bytes(**id)).collect())
    }

    /// Returns what the entry would contain after a power cut that discards everything unsynced.
    pub fn durable_contents(&self, entry: &Entry) -> &[u8] {
        let stored = self.disks[self.inode(entry.directory).disk].names.entries_of(entry.directory);
        stored.get(&entry.name).map_or(&[], |&id| self.inode(id).durable_bytes())
    }

    pub fn cut_power(&mut self, machine: MachineId, random: &mut Random) {
        for disk in 0..self.disks.len() {
            if self.disks[disk].machine != machine {
                continue;
            }
            self.disks[disk].names.cut_power(random);
            for inode in self.inodes.values_mut().filter(|inode| inode.disk == disk) {
                inode.links = 0;
                if let Body::File(content) = &mut inode.body {
                    content.cut_power(Outcome::ALL[random.index(Outcome::ALL.len())], random);
                }
            }
            let root = self.disks[disk].root;
            self.inode_mut(root).links = 1;
            self.restore_directory(disk, root);
            self.drop_unreachable(disk);
        }
    }

    /// Replaces the entries of a directory and its subdirectories with the durable ones.
    fn restore_directory(&mut self, disk: DiskId, directory: InodeId) {
        let entries = self.disks[disk].names.entries_of(directory);
        for (name, &id) in &entries {
            let inode = self.inode_mut(id);
            inode.links += 1;
            inode.entry = Entry { directory, name: name.clone() };
            if inode.is_directory() {
                self.restore_directory(disk, id);
            }
        }
        self.inode_mut(directory).body = Body::Directory(entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: Writer = Writer { machine: 1, wall_clock: 0 };

    /// Returns a file system with a disk of the server's machine, and the file `disk/file` with three bytes.
    fn with_file(writer: Writer) -> (FileSystem, Entry, InodeId) {
        let mut files = FileSystem::new();
        files.add_disk("disk", SERVER.machine, SERVER).unwrap();
        let entry = files.resolve(ROOT, "disk/file").unwrap();
        let id = files.create(entry.clone(), Body::File(Content::default()), 0o644, writer).unwrap();
        assert_eq!(files.write(id, 0, b"abc", writer), Ok(3));
        (files, entry, id)
    }

    /// Returns in how many of 40 power cuts the file stays intact.
    fn survivals(writer: Writer, syncs_file: bool, syncs_directory: bool) -> usize {
        let survives = |seed: &u64| {
            let (mut files, entry, id) = with_file(writer);
            for (is_synced, target) in [(syncs_file, id), (syncs_directory, entry.directory)] {
                if is_synced {
                    files.sync(target, files.sequence).unwrap();
                }
            }
            files.cut_power(SERVER.machine, &mut Random::new(*seed));
            files.lookup(&entry) == Ok(id) && files.inode(id).bytes() == b"abc"
        };
        (0..40).filter(survives).count()
    }

    #[test]
    fn new_file_needs_an_fsync_of_itself_and_of_its_directory() {
        assert_eq!(survivals(SERVER, true, true), 40);
        assert!((1..40).contains(&survivals(SERVER, true, false)));
        assert!((1..40).contains(&survivals(SERVER, false, true)));
    }

    #[test]
    fn entry_is_unsynced_until_its_contents_and_its_name_are_stored() {
        for is_directory_first in [true, false] {
            let (mut files, entry, id) = with_file(SERVER);
            for target in if is_directory_first { [entry.directory, id] } else { [id, entry.directory] } {
                assert_eq!(files.unsynced_entries(entry.directory), Ok(vec![(&entry.name, &id)]));
                files.sync(target, files.sequence).unwrap();
            }
            assert_eq!(files.unsynced_entries(entry.directory), Ok(vec![]));
        }
    }

    #[test]
    fn files_of_the_test_are_durable_at_once() {
        assert_eq!(survivals(Writer { machine: TEST_MACHINE, wall_clock: 0 }, false, false), 40);
    }

    #[test]
    fn full_disk_accepts_only_the_rest_of_the_last_block() {
        let (mut files, entry, id) = with_file(SERVER);
        files.disks[1].block_limit = Some(files.used_blocks(1));
        assert_eq!(files.write(id, 3, &[0; 5000], SERVER), Ok(4093));
        assert_eq!(files.write(id, 4096, b"x", SERVER), Err(libc::ENOSPC));
        files.remove(entry, false, SERVER).unwrap();
        assert_eq!(files.free_blocks(1), 1);
    }
}
