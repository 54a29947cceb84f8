//! The AOF directory and its manifest file.
//!
//! Reads the manifest, implements `AofDir` for the journal, and deletes files that are no longer in the manifest.
//!
//! Invariants: the on-disk manifest is replaced atomically, and only after the name of every file that it lists is
//! durable. The exception is the adoption of a single file, which the next start completes.
//!
//! Counterpart in C Redis: `aofLoadManifestFromDisk`, `persistAofManifest`, `aofDelHistoryFiles`.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::bio::{Bio, Job};
use redstart_os::sys::data_files::{self, FileAccess};
use redstart_os::sys::file_lock::FileLock;
use redstart_os::sys::{clock, files, notify, temp_files};
use redstart_store::aof::CHECKSUM_SUFFIX;
use redstart_store::aof::checksum::HEADER;
use redstart_store::aof::journal::{AofDir, AofOffset, Journal};
use redstart_store::aof::manifest::{self, Manifest, ManifestError};
use redstart_store::config::Config;
use redstart_store::metrics::stall::Cause;

use super::super::rdb::Snapshot;
use super::incr_file::{IncrFile, checksum_path, remove_if_exists};
use super::rewrite::RewriteError;
use super::update::{sync_path, write_placeholder_manifest};
use super::{Aof, side_files};
use crate::Server;
use crate::diagnostics::{Diagnostics, latency};
use crate::persistence::Persistence;

/// Converts a file name from the manifest to a path.
pub(super) fn file_name(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Returns the access for a file that succeeds those of `manifest`: that of the last one that exists.
fn access_after(dir: &Path, manifest: &Manifest) -> FileAccess {
    let existing = manifest.to_load().map(|file| dir.join(file_name(&file.name))).filter(|path| path.exists());
    existing.last().map_or(FileAccess::NEW, |path| FileAccess::like(&path))
}

impl Aof {
    pub(super) fn file_path(&self, name: &[u8]) -> PathBuf {
        self.dir.join(file_name(name))
    }

    /// Returns the paths of the files that a restart loads.
    pub(in crate::persistence) fn file_paths(&self) -> Vec<PathBuf> {
        self.journal.manifest().to_load().map(|file| self.file_path(&file.name)).collect()
    }

    /// Returns the access for a new base or INCR file.
    pub(crate) fn next_file_access(&self) -> FileAccess {
        access_after(&self.dir, self.journal.manifest())
    }

    /// Creates `directory` if it is missing, and makes it the directory of the AOF files.
    pub(super) fn use_directory(&mut self, config: &Config, directory: PathBuf) -> Result<(), RewriteError> {
        // Even if the directory exists, `mkdir` locks its parent, and so waits for other threads that create files there.
        if !directory.is_dir() {
            if let Err(error) = data_files::create_dir(&directory)
                && !directory.is_dir()
            {
                let message =
                    format!("Can't open or create append-only dir {}: {}", config.appenddirname, reason(&error));
                return Err(RewriteError::new(message, &error));
            }
            self.synced_dir = None;
        }
        self.record_directory(config, directory);
        Ok(())
    }

    /// Returns the parent of the AOF directory if the caller must fsync it. The entry for the AOF directory may not be
    /// on disk yet, even if that directory already existed.
    pub(super) fn take_unsynced_parent(&mut self) -> Option<PathBuf> {
        let before = self.synced_dir.replace(self.dir.clone());
        (before != self.synced_dir).then(|| files::parent_dir(&self.dir).to_owned())
    }

    /// Creates the configured AOF directory at startup if it is missing, and keeps the AOF there.
    pub(super) fn create_dir(&mut self, config: &Config) -> Result<(), String> {
        self.use_directory(config, config.aof_dir()).map_err(|error| error.message)?;
        let mut unsynced = Vec::from_iter(self.take_unsynced_parent());
        // A server that was killed during a rewrite may not have fsynced the manifest's name and the previous INCR file.
        // No write to the last file is durable without them.
        if let [.., previous, _] = &self.journal.manifest().incr[..] {
            unsynced.push(self.file_path(&previous.name));
        }
        unsynced.push(self.dir.clone());
        unsynced.iter().filter_map(|path| sync_path(path).err()).for_each(|error| log::warn!("{error}"));
        Ok(())
    }

    /// Returns true if `manifest` lists only an empty base file. Earlier Redstart releases wrote the first base file
    /// under its final name, and left it empty if they were killed while writing it.
    fn has_only_empty_base(&self, manifest: &Manifest) -> bool {
        let is_empty = |name: &[u8]| std::fs::metadata(self.file_path(name)).is_ok_and(|file| file.len() == 0);
        manifest.incr.is_empty() && manifest.base.as_ref().is_some_and(|base| is_empty(&base.name))
    }

    /// Deletes temporary files left by an interrupted rewrite or manifest update, and orphaned checksum files.
    pub(super) fn remove_temp_files(&mut self, config: &Config) {
        let name = &config.appendfilename;
        let temps =
            [manifest::temp_base_name(name), manifest::temp_incr_name(name), manifest::temp_manifest_name(name)];
        for temp in temps {
            let path = self.dir.join(temp);
            if path.exists() {
                log::info!("Removed {}, left behind by an interrupted AOF rewrite", path.display());
            }
            for path in [checksum_path(&path), path] {
                if let Err(error) = remove_if_exists(&path) {
                    log::warn!("Removing {} failed: {}", path.display(), reason(&error));
                }
            }
        }
        if side_files::is_own_mount(&self.dir) {
            // Rewrites then write their base file here. Ignore errors: a leftover file only wastes disk space.
            let _ = temp_files::clear(&self.dir, "");
        }
        for path in orphaned_checksum_files(&self.dir, name) {
            // Ignore errors: a leftover file only wastes disk space.
            let _ = std::fs::remove_file(path);
        }
    }

    /// Returns the AOF state machine (`Journal`), and the file system access that its methods take as an argument.
    pub(super) fn journal_and_dir<'a>(
        &'a mut self,
        bio: &'a Bio,
        config: &'a Config,
    ) -> (&'a mut Journal<IncrFile>, DiskDir<'a>) {
        let Aof { journal, dir, .. } = self;
        let (filename, with_checksums) = (config.appendfilename.as_str(), config.aof_checksum);
        (journal, DiskDir { dir, filename, with_checksums, bio })
    }

    /// Handles a missing manifest. AOF files may still exist and must not be overwritten. At startup the manifest is
    /// rebuilt from their names, if the names determine the load order.
    fn handle_missing_manifest(&mut self, bio: &Bio, config: &Config, path: &Path) -> Result<(), String> {
        let inferred = match infer_manifest(&self.dir, &config.appendfilename) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(format!("Can't read the directory of {}: {}", path.display(), reason(&error))),
            Ok(inferred) => inferred,
        };
        if inferred.as_ref().is_ok_and(|manifest| self.has_only_empty_base(manifest)) {
            return Ok(());
        }
        let starts = config.appendonly && !self.is_on();
        match inferred {
            Ok(manifest) if starts && !manifest.is_empty() => {
                log::warn!("{} is missing. Rebuilding it from these files in the AOF directory:", path.display());
                manifest.to_load().for_each(|file| log::warn!("  {}", file.name.escape_ascii()));
                self.write_manifest_now(bio, config, manifest)
            }
            Err(_) if starts => Err(format!(
                "{} is missing, and the file names in the AOF directory are ambiguous. Nothing was changed. \
                 Restore the manifest, or write it by hand: a line 'file NAME seq N type b' for the base file, \
                 then a line with 'type i' for each INCR file in order. To start without these files, move \
                 them elsewhere.",
                path.display()
            )),
            inferred => {
                let numbers =
                    inferred.map_or_else(|ambiguous| ambiguous.without_files(), |manifest| manifest.without_files());
                self.journal.set_manifest(numbers);
                Ok(())
            }
        }
    }

    /// Reads the manifest, if there is one. Does nothing while the AOF is open, because the in-memory manifest is then
    /// current.
    pub(in crate::persistence) fn read_manifest(&mut self, bio: &Bio, config: &Config) -> Result<(), String> {
        if self.is_open() {
            return Ok(());
        }
        self.dir = config.aof_dir();
        self.journal.set_manifest(Manifest::default());
        let name = manifest::manifest_name(&config.appendfilename);
        let path = self.dir.join(&name);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                log::debug!("The AOF manifest file {name} doesn't exist");
                return self.handle_missing_manifest(bio, config, &path);
            }
            other => other.map_err(|error| {
                format!("Fatal error: can't open the AOF manifest file {name} for reading: {}", reason(&error))
            })?,
        };
        self.journal.set_manifest(Manifest::parse(&text).map_err(|error| bad_manifest(&error))?);
        Ok(())
    }

    /// Reads the manifest at startup. With `appendonly no`, an error is not fatal.
    pub(in crate::persistence) fn read_manifest_at_start(&mut self, bio: &Bio, config: &Config) -> Result<(), String> {
        match self.read_manifest(bio, config) {
            Err(error) if !config.appendonly => {
                log::warn!("{error}. Starting anyway, because appendonly is no.");
                // Forget the AOF directory. Enabling the AOF later then reads the manifest again, instead of
                // overwriting the files that could not be read.
                self.dir = PathBuf::new();
                Ok(())
            }
            read => read,
        }
    }

    /// Unlocks the previous AOF directory after a rewrite. That directory no longer shares a file with the live AOF, so
    /// another server may start there. `old` is the directory that this rewrite moved the AOF out of, if any.
    pub(super) fn unlock_previous_dir(&mut self, locks: &mut Vec<FileLock>, old: Option<PathBuf>) {
        let Some(previous) = std::mem::replace(&mut self.previous_dir, old) else { return };
        let current = self.dir.canonicalize().ok();
        if let Ok(previous) = previous.canonicalize()
            && Some(&previous) != current.as_ref()
        {
            locks.retain(|lock| lock.path().parent() != Some(&previous));
        }
    }

    /// Deletes the files that the manifest lists as obsolete, unless `aof-disable-auto-gc` is set. Waits for the disk.
    pub(super) fn remove_obsolete_files(&mut self, bio: &Bio, config: &Config) {
        if !config.aof_disable_auto_gc
            && let Some(ops) = self.journal.prepare_cleanup()
            && let Err(error) = self.update_now(bio, config, ops)
        {
            // Only log the error: the next rewrite deletes the obsolete files.
            log::warn!("{error}");
        }
    }

    /// Deletes files that a durable manifest has dropped.
    pub(super) fn remove_files(&mut self, bio: &Bio, config: &Config, obsolete: &[manifest::File]) {
        let paths: Vec<PathBuf> = obsolete.iter().map(|file| self.file_path(&file.name)).collect();
        self.presync.rename_obsolete(bio, config, |path| paths.iter().any(|file| file == path));
        for file in obsolete {
            // Redis's message would suggest that the AOF history loses the file.
            if config.aof_history_seconds == 0 {
                log::info!("Removing the history file {} in the background", file.name.escape_ascii());
            }
            let path = self.file_path(&file.name);
            bio.remove_in_background(&checksum_path(&path));
            bio.remove_in_background(&path);
        }
    }
}

impl Persistence {
    /// Returns the directories that must stay locked against other servers: the AOF directory, the destination of a
    /// rewrite in progress, and the previous AOF directory, which shares the INCR file until the next rewrite.
    pub(crate) fn aof_directories_in_use(&self) -> Vec<PathBuf> {
        let aof = &self.aof;
        let destination = self.aof_rewrite_in_progress().then_some(&aof.destination);
        let directories = [&aof.dir].into_iter().chain(&aof.previous_dir).chain(destination);
        if aof.is_open() || aof.is_updating() { directories.cloned().collect() } else { Vec::new() }
    }
}

impl Diagnostics {
    /// Returns the size of a file, and records the latency because the call can block on a slow disk.
    pub(super) fn aof_file_size(&mut self, config: &Config, path: &Path) -> io::Result<u64> {
        let began = clock::monotonic_ns();
        let size = std::fs::metadata(path).map(|meta| meta.len());
        self.record_work(config, Cause::Disk, latency::AOF_FSTAT, (clock::monotonic_ns() - began) / 1000);
        size
    }
}

impl Server {
    /// Writes the current dataset as the base file of a new AOF. Until the manifest lists that file, a restart still
    /// loads the RDB snapshot.
    pub(super) fn write_base_at_start(&mut self, manifest: &mut Manifest) -> Result<(), String> {
        let filename = self.config.appendfilename.clone();
        let name = manifest.new_base(&filename, self.config.aof_use_rdb_preamble).name.clone();
        log::info!("Creating AOF base file {} on server start", name.escape_ascii());
        let temp = self.persistence.aof.file_path(manifest::temp_base_name(&filename).as_bytes());
        let access = self.persistence.aof.next_file_access();
        let written = Snapshot::of(self).write_base(&temp, access, |_| notify::extend_timeout());
        written.map_err(|error| error.to_string())?;
        self.persistence.aof.rename_base_now(&self.config, temp, name.clone())?;
        let size = self.diagnostics.aof_file_size(&self.config, &self.persistence.aof.file_path(&name)).unwrap_or(0);
        (self.persistence.aof.aof_base_size, self.persistence.aof.aof_current_size) = (size, size);
        Ok(())
    }
}

/// Returns the checksum files whose AOF file no longer exists. Redis and Valkey delete their obsolete files without
/// knowing about checksum files.
fn orphaned_checksum_files(dir: &Path, filename: &str) -> Vec<PathBuf> {
    let first = format!("{filename}.");
    let is_orphaned = |name: &[u8]| {
        let file = name.strip_suffix(CHECKSUM_SUFFIX.as_bytes()).filter(|file| file.starts_with(first.as_bytes()));
        file.is_some_and(|file| dir.join(file_name(file)).try_exists().is_ok_and(|is_there| !is_there))
    };
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let paths = names.filter(|name| is_orphaned(name.as_bytes())).map(|name| dir.join(name));
    // Check the header, so that an operator's file with a similar name, such as sha256sum output, is not deleted.
    paths.filter(|path| has_checksum_header(path)).collect()
}

fn has_checksum_header(path: &Path) -> bool {
    let mut head = [0; HEADER.len()];
    std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok() && head == HEADER
}

/// The `AofDir` implementation for the real file system.
pub(super) struct DiskDir<'a> {
    pub dir: &'a Path,
    /// The value of `appendfilename`, with which the names of all AOF files begin.
    pub filename: &'a str,
    with_checksums: bool,
    bio: &'a Bio,
}

/// Infers a manifest from the file names in `dir`. See `Manifest::from_names`.
pub(super) fn infer_manifest(dir: &Path, filename: &str) -> io::Result<Result<Manifest, Box<Manifest>>> {
    let names: Vec<Vec<u8>> = std::fs::read_dir(dir)?.flatten().map(|entry| entry.file_name().into_vec()).collect();
    Ok(Manifest::from_names(filename, names.iter().map(Vec::as_slice)))
}

impl AofDir for DiskDir<'_> {
    type File = IncrFile;

    fn create(&mut self, name: &[u8], current: &Manifest) -> io::Result<IncrFile> {
        let access = access_after(self.dir, current);
        let incr = IncrFile::create(self.dir.join(file_name(name)), &access, self.with_checksums)?;
        log::info!("Creating AOF incr file {} on background rewrite", name.escape_ascii());
        Ok(incr)
    }

    fn link_or_copy(&mut self, file: &mut IncrFile, name: &[u8]) -> io::Result<IncrFile> {
        // The data is still in the old directory. This manifest makes a restart here fail rather than start empty.
        write_placeholder_manifest(self.dir, self.filename, manifest::MOVE_IN_PROGRESS)?;
        file.link_or_copy(self.dir.join(file_name(name)))
    }

    fn close(&mut self, file: IncrFile, upto: AofOffset) {
        self.bio.submit(Job::Fsync { fd: file.into_descriptor(), upto: upto.0 });
    }

    fn discard(&mut self, file: IncrFile) {
        log::info!("Removing the temp incr aof file {} in the background", file.path.display());
        for path in [checksum_path(&file.path), file.path.clone()] {
            // Ignore errors: a leftover file only wastes disk space.
            let _ = std::fs::remove_file(path);
        }
        // Close the unlinked file in the background, because the last close frees its disk blocks, which can be slow.
        self.bio.submit(Job::Close { fd: file.into_descriptor(), fsync: false });
    }
}

fn bad_manifest(error: &ManifestError) -> String {
    log::warn!("*** FATAL AOF MANIFEST FILE ERROR ***");
    if let Some(line) = &error.line {
        log::warn!("Reading the manifest file, at line {}", error.line_number);
        log::warn!(">>> '{}'", line.escape_ascii());
    }
    error.message.to_owned()
}

/// Removes the placeholder manifest from `dir` after an attempt to move the AOF to that directory has failed.
pub(super) fn remove_placeholder_manifest(config: &Config, dir: &Path) {
    let path = dir.join(manifest::manifest_name(&config.appendfilename));
    if std::fs::read(&path).is_ok_and(|text| text == manifest::MOVE_IN_PROGRESS)
        && let Err(error) = std::fs::remove_file(&path)
    {
        log::warn!("Removing {} failed: {}", path.display(), reason(&error));
    }
}
