//! `AofFile`: one file of an AOF, on this machine or behind a server's AOF command.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use redstart_base::num;
use redstart_os::sys::clock;
use redstart_store::aof::Checksums;
use redstart_store::rdb::{self, Item, ReadOptions};

use super::super::checksum_path;
use super::super::export::MAX_READ_BYTES;
use super::generation::unreadable;
use super::remote::{self, ListedFile};
use crate::persistence::sync::{ValidationDepth, validate_rdb};

const WRITE_WAIT: Duration = Duration::from_secs(30);

/// Polls until `is_written` returns true. A server counts the writes in its buffer as part of its AOF.
pub(super) fn wait_for_write(mut is_written: impl FnMut() -> Result<bool, String>) -> Result<(), String> {
    let started = clock::monotonic_ns();
    while !is_written()? {
        let elapsed = Duration::from_nanos(clock::monotonic_ns() - started);
        if elapsed > WRITE_WAIT {
            return Err(format!("The server has not written its AOF for {} seconds.", WRITE_WAIT.as_secs()));
        }
        thread::sleep(elapsed / 10);
    }
    Ok(())
}

enum Handle {
    /// The file stays readable if the server removes it.
    Local {
        file: File,
        checksums: Option<Checksums>,
    },
    Remote {
        id: Vec<u8>,
        checksum_file: Option<Box<AofFile>>,
    },
}

pub(super) struct AofFile {
    /// Only the name, for a remote file.
    pub path: PathBuf,
    handle: Handle,
    /// The size of the file when it was opened. Later writes are ignored.
    pub len: u64,
    /// The Unix time of the last write before it was opened.
    pub modified: i64,
}

impl AofFile {
    pub fn open(path: &Path) -> io::Result<AofFile> {
        let checksums = fs::read(checksum_path(path)).ok().and_then(|bytes| Checksums::parse(&bytes).ok());
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let handle = Handle::Local { file, checksums };
        Ok(AofFile { path: path.to_owned(), handle, len: metadata.len(), modified: metadata.mtime() })
    }

    pub fn listed(file: &ListedFile) -> AofFile {
        let checksum_file = file.checksums.as_deref().map(AofFile::listed).map(Box::new);
        let handle = Handle::Remote { id: file.id.clone(), checksum_file };
        AofFile { path: PathBuf::from(&file.name), handle, len: file.len, modified: file.modified }
    }

    pub fn local_metadata(&self) -> Option<fs::Metadata> {
        if let Handle::Local { file, .. } = &self.handle { file.metadata().ok() } else { None }
    }

    pub fn checksums(&self) -> Option<Checksums> {
        match &self.handle {
            Handle::Local { checksums, .. } => checksums.clone(),
            Handle::Remote { checksum_file, .. } => {
                let mut bytes = Vec::new();
                checksum_file.as_ref()?.read_from(0).read_to_end(&mut bytes).ok()?;
                Checksums::parse(&bytes).ok()
            }
        }
    }

    /// Makes the writes since the file was opened readable.
    pub fn refresh(&mut self) -> Result<(), String> {
        let len = match &self.handle {
            Handle::Local { file, .. } => file.metadata().map(|metadata| metadata.len()),
            Handle::Remote { id, .. } => remote::read_at(id, &mut [], 0).map(|(_, len)| len),
        };
        self.len = len.map_err(|error| unreadable(&self.path, &error))?;
        Ok(())
    }

    /// Makes the first `len` bytes readable, which the server may not have written yet.
    pub fn extend_to(&mut self, len: u64) -> Result<(), String> {
        match self.handle {
            Handle::Local { .. } => wait_for_write(|| self.refresh().map(|()| self.len >= len))?,
            // The read waits instead, which saves a round trip.
            Handle::Remote { .. } => self.len = len,
        }
        Ok(())
    }

    /// Returns true if the file's name says that it holds only RDB data.
    pub fn is_rdb_base(&self) -> bool {
        self.has_suffix(".base.rdb")
    }

    /// Returns true if the file's name says that a rewrite or a full sync has written it.
    pub fn is_base(&self) -> bool {
        self.is_rdb_base() || self.has_suffix(".base.aof")
    }

    pub fn has_suffix(&self, suffix: &str) -> bool {
        self.path.as_os_str().as_encoded_bytes().ends_with(suffix.as_bytes())
    }

    pub fn is_snapshot(&self) -> bool {
        let mut magic = [0; 6];
        self.read_exact_at(&mut magic, 0).is_ok() && rdb::is_snapshot(&magic)
    }

    fn unbuffered_reader(&self, offset: u64) -> io::Take<FileReader<'_>> {
        FileReader { handle: &self.handle, offset }.take(self.len.saturating_sub(offset))
    }

    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.unbuffered_reader(offset).read_exact(buffer)
    }

    pub fn read_from(&self, offset: u64) -> impl Read {
        let reader = self.unbuffered_reader(offset);
        let capacity = match self.handle {
            Handle::Local { .. } => 0,
            Handle::Remote { .. } => reader.limit().min(MAX_READ_BYTES),
        };
        BufReader::with_capacity(capacity as usize, reader)
    }

    /// Returns the values of a numeric aux field, if the file is in RDB format.
    pub fn aux_values(&self, wanted: &[u8]) -> Vec<i64> {
        let mut reader = rdb::Reader::new(self.unbuffered_reader(0), ReadOptions::default());
        let mut values = Vec::new();
        while let Ok(Item::Aux { name, value }) = reader.next_item() {
            values.extend(num::parse_i64(value).filter(|_| name == wanted));
        }
        values
    }

    /// Returns the offset of the first command.
    pub fn commands_start(&self) -> Result<u64, String> {
        if self.is_rdb_base() {
            return Ok(self.len);
        }
        if !self.is_snapshot() {
            return Ok(0);
        }
        // A single-file AOF from before Redis 7.0 has commands after its RDB data.
        let preamble =
            validate_rdb(self.read_from(0), ReadOptions::default(), usize::MAX, ValidationDepth::Values, |_| {});
        preamble.map(|rdb| rdb.len).map_err(|_| format!("The RDB data in {} is damaged", self.path.display()))
    }
}

struct FileReader<'a> {
    handle: &'a Handle,
    offset: u64,
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        match self.handle {
            Handle::Local { file, .. } => count = file.read_at(buffer, self.offset)?,
            Handle::Remote { id, .. } => wait_for_write(|| {
                (count, _) = remote::read_at(id, buffer, self.offset).map_err(|error| error.to_string())?;
                Ok(count > 0 || buffer.is_empty())
            })
            .map_err(io::Error::other)?,
        }
        self.offset += count as u64;
        Ok(count)
    }
}
