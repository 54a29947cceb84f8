//! `Spool`, a queue of bytes that overflows from memory into a file of limited size.
//!
//! Invariants: the file has no name, so no other user can open it, and it disappears however the program ends. A file
//! that is full or cannot be written loses nothing: the bytes stay in memory, and the caller must stop adding more.
//!
//! Counterpart in C Redis: none.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{env, io, mem};

use redstart_os::sys::files;

/// The size from which the newest bytes move into the file, and the size of the blocks that are read from it.
const BLOCK_BYTES: usize = 256 << 10;
/// The limit for the files of all masters together.
const TOTAL_BYTES_MAX: u64 = 16 << 30;

pub struct Spool {
    pub directory: PathBuf,
    /// A ring buffer of `limit` bytes, which is created when it is first needed.
    file: Option<File>,
    limit: u64,
    /// The position of the oldest byte in the file, and the number of bytes from there on.
    start: u64,
    stored: u64,
    /// The bytes that follow those in the file.
    newest: Vec<u8>,
}

impl Spool {
    /// Returns one of `count` spools, which together use at most half of the free space of the temporary directory.
    pub fn one_of(count: usize) -> Spool {
        // On many systems, /tmp is held in memory.
        let directory = env::var_os("TMPDIR").filter(|name| !name.is_empty()).unwrap_or_else(|| "/var/tmp".into());
        let free = files::available_bytes(Path::new(&directory)).unwrap_or(0);
        Spool::new(directory.into(), (free / 2).min(TOTAL_BYTES_MAX) / count as u64)
    }

    fn new(directory: PathBuf, limit: u64) -> Spool {
        Spool { directory, file: None, limit, start: 0, stored: 0, newest: Vec::new() }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.newest.extend_from_slice(bytes);
    }

    /// Moves bytes into the file if there are too many in memory. The error says why that is not possible now.
    pub fn make_room(&mut self) -> io::Result<()> {
        if self.newest.len() < BLOCK_BYTES {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            missing => missing.insert(create_unnamed(&self.directory)?),
        };
        let len = self.newest.len() as u64;
        if self.stored + len > self.limit {
            return Err(io::Error::other(format!("the limit of {} MB is reached", self.limit >> 20)));
        }
        let end = (self.start + self.stored) % self.limit;
        let (before_wrap, after_wrap) = self.newest.split_at(len.min(self.limit - end) as usize);
        file.write_all_at(before_wrap, end)?;
        file.write_all_at(after_wrap, 0)?;
        self.stored += len;
        self.newest.clear();
        Ok(())
    }

    /// Removes and returns the oldest bytes. The result is empty only if the spool is.
    pub fn pop(&mut self) -> io::Result<Vec<u8>> {
        let Some(file) = self.file.as_ref().filter(|_| self.stored > 0) else { return Ok(mem::take(&mut self.newest)) };
        let len = self.stored.min(self.limit - self.start).min(BLOCK_BYTES as u64);
        let mut block = vec![0; len as usize];
        file.read_exact_at(&mut block, self.start)?;
        self.start = (self.start + len) % self.limit;
        self.stored -= len;
        if self.stored == 0 {
            self.file = None;
            self.start = 0;
        }
        Ok(block)
    }
}

fn create_unnamed(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!("redis-cli-spool-{:016x}", RandomState::new().hash_one(std::process::id())));
    let file = files::create_new_private(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// Passes 3 MB through `spool`, and takes bytes out only while it has no room.
    fn assert_keeps_order(mut spool: Spool, check_full: impl Fn(&Spool)) {
        let input = (0..251).collect::<Vec<u8>>().repeat(12_000);
        let mut output = Vec::new();
        for piece in input.chunks(100_003) {
            spool.push(piece);
            while spool.make_room().is_err() {
                check_full(&spool);
                output.extend(spool.pop().unwrap());
            }
        }
        assert!(!output.is_empty(), "the spool has been full");
        while spool.stored > 0 || !spool.newest.is_empty() {
            output.extend(spool.pop().unwrap());
        }
        assert!(output == input && spool.file.is_none());
    }

    #[test]
    fn spool_wraps_around_in_a_private_file_within_its_limit() {
        assert_keeps_order(Spool::new(env::temp_dir(), 1_000_000), |spool| {
            let metadata = spool.file.as_ref().unwrap().metadata().unwrap();
            assert!((700_000..=1_000_000).contains(&metadata.len()));
            assert_eq!((metadata.nlink(), metadata.mode() & 0o077), (0, 0));
        });
    }

    #[test]
    fn spool_without_a_directory_loses_nothing() {
        assert_keeps_order(Spool::new("/dev/null".into(), 1_000_000), |spool| assert!(spool.file.is_none()));
    }
}
