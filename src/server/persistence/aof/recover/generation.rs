//! Finds, opens and scans the generations of an AOF, while a server may append to, replace or remove them.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::file_lock::{FileLock, LockError, LockMode};
use redstart_os::sys::{clock, files};
use redstart_store::aof::timeline::{Event, Position, Scanner};
use redstart_store::aof::{Manifest, ReadError, Reader, Verifier};
use redstart_store::config::Config;

use super::super::dir::file_name;
use super::super::load::zero_tail_start;
use super::super::{checksum_path, history};
use super::file::AofFile;
use super::remote::{ListedGeneration, Role};

/// The longest time, in seconds, from a timestamp annotation to the write of its commands.
const MAX_WRITE_DELAY: i64 = 3;

pub fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("Can't read {}: {}", path.display(), reason(error))
}

/// Opens the files that a manifest lists, in their order. There is at least one.
pub fn open_listed_files<T>(manifest_path: &Path, open: fn(&Path) -> io::Result<T>) -> Result<Vec<T>, String> {
    let read_manifest = || fs::read(manifest_path).map_err(|error| unreadable(manifest_path, &error));
    let text = read_manifest()?;
    let manifest = Manifest::parse(&text).map_err(|error| format!("{}: {error}", manifest_path.display()))?;
    if manifest.is_empty() {
        return Err(format!("{} lists no files", manifest_path.display()));
    }
    let mut files = Vec::new();
    // Open the last file first. Once it has data, the files before it no longer grow, so there is no gap.
    for file in manifest.base.iter().chain(&manifest.incr).rev() {
        let path = manifest_path.with_file_name(file_name(&file.name));
        match open(&path) {
            Ok(file) => files.insert(0, file),
            // A rewrite has just finished.
            Err(error) if error.kind() == ErrorKind::NotFound && read_manifest()? != text => {
                return open_listed_files(manifest_path, open);
            }
            Err(error) => return Err(unreadable(&path, &error)),
        }
    }
    Ok(files)
}

fn history_of(manifest_path: &Path) -> Vec<history::KeptGeneration> {
    history::list(files::parent_dir(manifest_path), &manifest_path.file_stem().unwrap_or_default().to_string_lossy())
}

/// Returns the generations before the one that begins with the file `base`, oldest first, each with its manifest.
pub(in super::super) fn predecessors(
    manifest_path: &Path,
    base: &fs::Metadata,
) -> Vec<(history::KeptGeneration, PathBuf)> {
    let older = history_of(manifest_path).into_iter().take_while(|kept| !kept.has_file(base));
    let with_manifest = |kept: history::KeptGeneration| {
        let manifest = kept.path.join(manifest_path.file_name()?);
        // A generation has no manifest while the server creates or removes it.
        manifest.try_exists().unwrap_or(true).then_some((kept, manifest))
    };
    older.filter_map(with_manifest).collect()
}

/// Returns the disk space that must stay free, or the server of this AOF would remove its history.
pub fn reserved_bytes(manifest_path: &Path, aof_bytes: u64) -> u64 {
    match &history_of(manifest_path)[..] {
        [] => 0,
        kept => history::reserved_bytes(aof_bytes, kept.iter().map(|generation| generation.bytes).sum()),
    }
}

pub(super) enum Location {
    Manifest(PathBuf),
    Remote(ListedGeneration),
}

/// A generation in the history, with the range of Unix times that its name gives.
pub(super) struct Predecessor {
    pub location: Location,
    pub first: i64,
    pub last: i64,
}

/// A base file and its INCR files. There is at least one file.
pub(super) struct Generation {
    pub files: Vec<AofFile>,
    /// `None` for a single-file AOF, and for remote files.
    manifest: Option<PathBuf>,
    pub is_single_file: bool,
    /// The Unix time at which the files were opened, if a server was using them.
    pub in_use_at: Option<i64>,
}

impl Generation {
    /// Opens an AOF directory, a manifest or a single-file AOF.
    pub fn open_input(input: &Path) -> Result<Generation, String> {
        if input.is_file() && !is_manifest(input) {
            return Generation::open_single_file(input);
        }
        Generation::open(&find_manifest(input)?)
    }

    pub fn listed(listed: &ListedGeneration) -> Result<Generation, String> {
        let files: Vec<AofFile> = listed.files.as_ref()?.iter().map(AofFile::listed).collect();
        if files.is_empty() {
            return Err("The server lists an AOF without files".to_owned());
        }
        let in_use_at = if let Role::Current { now } = listed.role { Some(now) } else { None };
        Ok(Generation { files, manifest: None, is_single_file: false, in_use_at })
    }

    pub fn open(manifest_path: &Path) -> Result<Generation, String> {
        let now = clock::wall_us() / 1_000_000;
        let files = open_listed_files(manifest_path, AofFile::open)?;
        let lock = FileLock::probe(&manifest_path.with_extension(""), LockMode::Shared);
        Ok(Generation {
            files,
            manifest: Some(manifest_path.to_owned()),
            is_single_file: false,
            in_use_at: matches!(lock, Err(LockError::Held { .. })).then_some(now),
        })
    }

    /// Opens an AOF that has no manifest, as Redis wrote it before 7.0.
    fn open_single_file(path: &Path) -> Result<Generation, String> {
        let file = AofFile::open(path).map_err(|error| unreadable(path, &error))?;
        if file.is_base() || file.has_suffix(".incr.aof") {
            return Err(format!("{} is only a part of an AOF. Name its directory.", path.display()));
        }
        Ok(Generation { files: vec![file], manifest: None, is_single_file: true, in_use_at: None })
    }

    /// Returns the paths of all files that a copy of this generation needs.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(self.manifest.clone());
        for file in &self.files {
            paths.push(file.path.clone());
            paths.extend(file.checksums().map(|_| checksum_path(&file.path)));
        }
        paths
    }

    /// Returns the generations that precede this one, oldest first.
    pub fn predecessors(&self) -> Vec<Predecessor> {
        let (Some(manifest_path), Some(base)) = (&self.manifest, self.files[0].local_metadata()) else {
            return Vec::new();
        };
        let older = predecessors(manifest_path, &base).into_iter();
        older
            .map(|(kept, manifest)| Predecessor {
                location: Location::Manifest(manifest),
                first: kept.first,
                last: kept.last,
            })
            .collect()
    }

    /// Returns the disk space that must stay free beside `output`, or the running server would remove its history.
    pub fn reserved_bytes(&self, output: &Path) -> u64 {
        let (Some(manifest_path), Some(base)) = (&self.manifest, self.files[0].local_metadata()) else { return 0 };
        let is_same_disk = files::parent_dir(output).metadata().is_ok_and(|dir| dir.dev() == base.dev());
        if !is_same_disk || self.in_use_at.is_none() {
            return 0;
        }
        reserved_bytes(manifest_path, self.files.iter().map(|file| file.len).sum())
    }

    /// Passes the files to `scanner`, and verifies their checksums. `number` identifies this generation in positions.
    pub fn scan(&self, number: usize, scanner: &mut Scanner, config: &Config) -> Result<(), String> {
        for (index, file) in self.files.iter().enumerate() {
            let offset = file.commands_start()?;
            let end = zero_tail_start(|piece, at| file.read_exact_at(piece, at), offset, file.len);
            let end = end.map_err(|error| unreadable(&file.path, &error))?;
            let mut reader = Reader::new(file.read_from(offset).take(end.saturating_sub(offset)), offset);
            if offset == 0
                && config.aof_checksum
                && let Some(checksums) = file.checksums()
            {
                reader = reader.verified(Verifier::new(checksums));
            }
            match scanner.scan(reader, Position { generation: number, file: index, offset }) {
                Ok(()) | Err(ReadError::Truncated(_)) => {}
                Err(error) => return Err(format!("{} is damaged: {error}", file.path.display())),
            }
            // An incomplete command or transaction is normal only at the end of the log.
            if scanner.end.offset < file.len {
                if self.files[index + 1..].iter().any(|later| later.len > 0) {
                    return Err(format!("{} is truncated at byte {}", file.path.display(), scanner.end.offset));
                }
                break;
            }
        }
        self.add_idle_times(scanner);
        Ok(())
    }

    /// Adds the times before the first write and after the last one, for which a server writes no timestamps.
    fn add_idle_times(&self, scanner: &mut Scanner) {
        let modified = self.files[1..].iter().map(|file| file.modified).max().unwrap_or(i64::MAX);
        let last_timestamp = scanner.events.iter().rev().find_map(|(_, event)| event.timestamp());
        // A server keeps its lock after it has closed the AOF. Only one with history then ends the period with a gap.
        let marks_gaps = scanner.events.iter().any(|(_, event)| *event == Event::Gap);
        // Files that have changed long after their last timestamp end with writes of an unknown time.
        if let Some(now) = self.in_use_at
            && marks_gaps
            && last_timestamp.is_some_and(|last| modified.saturating_sub(last) <= MAX_WRITE_DELAY)
        {
            scanner.events.push((scanner.end, Event::Timestamp(now)));
        }
        if let Some(created) = self.files[0].aux_values(b"ctime").pop().filter(|_| !scanner.has_undated_commands) {
            let start = Position { file: 0, offset: 0, ..scanner.end };
            scanner.events.insert(0, (start, Event::Timestamp(created)));
        }
    }
}

fn is_manifest(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    name.ends_with(b".manifest") && !name.starts_with(b"temp-")
}

/// Returns the manifest that `input` names, or the only one in that directory.
pub fn find_manifest(input: &Path) -> Result<PathBuf, String> {
    if is_manifest(input) {
        return Ok(input.to_owned());
    }
    let entries = fs::read_dir(input).map_err(|error| unreadable(input, &error))?;
    let manifests: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(|path| is_manifest(path)).collect();
    match &manifests[..] {
        [manifest] => Ok(manifest.clone()),
        [] => Err(format!(
            "{} has no AOF manifest. Name the AOF directory, usually appendonlydir, or a single-file AOF.",
            input.display()
        )),
        _ => Err(format!("{} holds several AOFs. Name the manifest of one of them.", input.display())),
    }
}
