//! Lists and reads the files for the AOF command. `readers` runs this code on temporary threads.
//!
//! The ID of a file is `NAME@INODE`, so it stays valid when a rewrite moves the file to the history.
//!
//! Invariants: an ID is only compared with those of the listed files, and never becomes part of a path.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::{clock, files, kernel};

use super::checksum_path;
use super::recover::generation::{find_manifest, open_listed_files, predecessors, reserved_bytes, unreadable};

/// A reply stays below the default of `commandlog-reply-larger-than`.
pub const MAX_READ_BYTES: u64 = 512 << 10;

/// The directives that affect the result of a replay, or the memory that it needs.
pub const REPLAY_SETTINGS: &[&str] = &[
    "*-max-listpack-*",
    "aof-checksum",
    "array-*",
    "bf-*",
    "cf-*",
    "compat-version",
    "databases",
    "hll-*",
    "list-compress-depth",
    "lua-enable-deprecated-api",
    "proto-max-bulk-len",
    "rdbchecksum",
    "search-default-dialect",
    "search-enable-unstable-features",
    "set-max-intset-entries",
    "stream-*",
    "ts-*",
    "value-compression",
];

/// An element of the reply to AOF LIST. The first word says what it describes.
pub type Row = Vec<Vec<u8>>;

pub enum Query {
    List { holds_files: bool },
    Read { id: Vec<u8>, offset: u64, count: u64 },
}

#[derive(Debug)]
pub enum Answer {
    Rows(Vec<Row>),
    Bytes { file_size: u64, bytes: Vec<u8> },
}

/// Where the server keeps its files.
pub(super) struct Locations {
    /// `None` if the AOF is off.
    pub manifest: Option<PathBuf>,
    pub presync_copy: Option<PathBuf>,
}

#[derive(Debug)]
struct OpenFile {
    id: Vec<u8>,
    path: PathBuf,
    file: File,
    metadata: Metadata,
}

impl OpenFile {
    fn open(path: &Path) -> io::Result<OpenFile> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let id = format!("{}@{}", path.file_name().unwrap_or_default().display(), metadata.ino());
        Ok(OpenFile { id: id.into(), path: path.to_owned(), file, metadata })
    }

    fn read(&self, offset: u64, count: u64) -> io::Result<Answer> {
        let file_size = self.file.metadata()?.len();
        let count = count.min(file_size.saturating_sub(offset));
        let mut bytes = Vec::with_capacity(count as usize);
        (&self.file).seek(SeekFrom::Start(offset.min(file_size)))?;
        (&self.file).take(count).read_to_end(&mut bytes)?;
        Ok(Answer::Bytes { file_size, bytes })
    }
}

struct FileWithChecksums {
    data: OpenFile,
    checksums: Option<OpenFile>,
}

impl FileWithChecksums {
    fn open(path: &Path) -> io::Result<FileWithChecksums> {
        // In this order, the listed checksums cover no byte beyond the listed size.
        let checksums = OpenFile::open(&checksum_path(path)).ok();
        Ok(FileWithChecksums { data: OpenFile::open(path)?, checksums })
    }
}

fn open_presync_copy(path: &Path) -> Result<Vec<FileWithChecksums>, String> {
    if path.is_dir() {
        return open_listed_files(&find_manifest(path)?, FileWithChecksums::open);
    }
    Ok(vec![FileWithChecksums::open(path).map_err(|error| unreadable(path, &error))?])
}

fn word(number: impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

#[derive(Default)]
struct Catalog {
    rows: Vec<Row>,
    paths: BTreeMap<Vec<u8>, PathBuf>,
    current_files: Vec<OpenFile>,
}

impl Catalog {
    fn read(locations: &Locations) -> Catalog {
        let mut catalog = Catalog::default();
        if let Some(manifest) = &locations.manifest {
            catalog.add_aof(manifest);
        }
        if let Some(path) = &locations.presync_copy {
            catalog.add_generation(vec![word("presync")], &open_presync_copy(path));
        }
        catalog.rows.extend(kernel::free_memory().map(|bytes| vec![word("free-memory"), word(bytes)]));
        catalog
    }

    fn add_aof(&mut self, manifest: &Path) {
        let heading = vec![word("current"), word(clock::wall_us() / 1_000_000)];
        let current = open_listed_files(manifest, FileWithChecksums::open);
        self.add_generation(heading, &current);
        let Ok(current) = current else { return };
        for (kept, manifest) in predecessors(manifest, &current[0].data.metadata) {
            let heading = vec![word("history"), word(kept.first), word(kept.last)];
            self.add_generation(heading, &open_listed_files(&manifest, FileWithChecksums::open));
        }
        if let Some(free) = files::available_bytes(files::parent_dir(manifest)) {
            let reserved = reserved_bytes(manifest, current.iter().map(|file| file.data.metadata.len()).sum());
            self.rows.push(vec![word("free-disk"), word(free.saturating_sub(reserved))]);
        }
        self.current_files = current.into_iter().flat_map(|file| [Some(file.data), file.checksums]).flatten().collect();
    }

    fn add_generation(&mut self, heading: Row, files: &Result<Vec<FileWithChecksums>, String>) {
        self.rows.push(heading);
        self.rows.extend(files.as_ref().err().map(|why| vec![word("unreadable"), word(why)]));
        for file in files.iter().flatten() {
            self.add_file("file", &file.data);
            file.checksums.iter().for_each(|checksums| self.add_file("checksums", checksums));
        }
    }

    fn add_file(&mut self, kind: &str, file: &OpenFile) {
        self.rows.push(vec![word(kind), file.id.clone(), word(file.metadata.len()), word(file.metadata.mtime())]);
        self.paths.insert(file.id.clone(), file.path.clone());
    }
}

/// The files of one connection. The open ones stay readable if a rewrite replaces them and the history has no room.
#[derive(Debug, Default)]
pub(super) struct ConnectionFiles {
    /// The last known path for each ID.
    paths: BTreeMap<Vec<u8>, PathBuf>,
    /// The files of AOF LIST HOLD.
    held: Vec<OpenFile>,
    last_read: Option<OpenFile>,
}

impl ConnectionFiles {
    pub fn answer(&mut self, query: Query, locations: &Locations) -> Result<Answer, String> {
        match query {
            Query::List { holds_files } => {
                let catalog = Catalog::read(locations);
                self.paths = catalog.paths;
                self.held = if holds_files { catalog.current_files } else { Vec::new() };
                Ok(Answer::Rows(catalog.rows))
            }
            Query::Read { id, offset, count } => {
                let file = self.find(&id, locations).ok_or("The server has no such file, or cannot open it")?;
                self.last_read.insert(file).read(offset, count).map_err(|error| reason(&error))
            }
        }
    }

    fn find(&mut self, id: &[u8], locations: &Locations) -> Option<OpenFile> {
        if let Some(file) = self.last_read.take_if(|file| file.id == id) {
            return Some(file);
        }
        if let Some(held) = self.held.iter().find(|file| file.id == id) {
            let file = held.file.try_clone().ok()?;
            return Some(OpenFile { id: id.to_vec(), path: held.path.clone(), file, metadata: held.metadata.clone() });
        }
        self.open_known_path(id).or_else(|| {
            let catalog = Catalog::read(locations);
            self.paths = catalog.paths;
            // A current file may move again before it could be opened by its path.
            catalog.current_files.into_iter().find(|file| file.id == id).or_else(|| self.open_known_path(id))
        })
    }

    fn open_known_path(&self, id: &[u8]) -> Option<OpenFile> {
        OpenFile::open(self.paths.get(id)?).ok().filter(|file| file.id == id)
    }

    pub fn into_open_files(self) -> impl Iterator<Item = File> {
        self.held.into_iter().chain(self.last_read).map(|open| open.file)
    }
}
