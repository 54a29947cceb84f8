//! The single-file AOF of Redis before 7.0, which is in `dir` instead of the AOF directory.
//!
//! If the AOF directory has no files, the single file is loaded and becomes the base file. Otherwise it is either a
//! leftover, or an old Redis has written to it since. Modification times alone cannot decide that, because a copy
//! changes them. The AOF directory therefore records the fingerprints of the single files that earlier runs have seen.
//!
//! Invariants: the file moves only after it has loaded, so the old Redis still finds it after a failed start.
//!
//! Counterpart in C Redis: `aofUpgradePrepare`, which moves the file first and ignores one beside a manifest.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use redstart_base::crc64;
use redstart_base::errors::reason;
use redstart_os::sys::bio::Bio;
use redstart_os::sys::{files, fsync};
use redstart_store::aof::manifest::{self, Manifest};
use redstart_store::config::Config;

use super::Aof;
use crate::persistence::origin;
use crate::persistence::start::choice::{AofFacts, Layout};

/// Number of bytes from each end of a file that go into its fingerprint.
const FINGERPRINT_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct SingleFile {
    path: PathBuf,
    size: u64,
    fingerprint: String,
}

impl SingleFile {
    fn read(path: &Path) -> io::Result<SingleFile> {
        let size = fs::metadata(path)?.len();
        Ok(SingleFile { path: path.to_owned(), size, fingerprint: fingerprint(path, size)? })
    }

    fn starts_with(&self, other: &SingleFile) -> bool {
        fingerprint(&self.path, other.size).is_ok_and(|start| start == other.fingerprint)
    }

    /// Returns true if the file was last written before `dir` was created. That holds for a file that was moved there,
    /// until a copy changes the modification times.
    fn predates(&self, dir: &Path) -> bool {
        let modified = fs::metadata(&self.path).and_then(|file| file.modified());
        let created = fs::metadata(dir).and_then(|dir| dir.created());
        matches!((modified, created), (Ok(modified), Ok(created)) if modified < created)
    }
}

/// Returns the fingerprint of the first `size` bytes of a file.
fn fingerprint(path: &Path, size: u64) -> io::Result<String> {
    let file = File::open(path)?;
    let length = size.min(FINGERPRINT_BYTES);
    let mut bytes = vec![0; length as usize];
    let mut checksum = 0;
    for offset in [0, size - length] {
        file.read_exact_at(&mut bytes, offset)?;
        checksum = crc64::update(checksum, &bytes);
    }
    // The CRC of a whole RDB file is always 0, because the file ends with its own CRC. That one identifies it.
    if checksum == 0 {
        checksum = bytes.last_chunk().map_or(0, |stored| u64::from_le_bytes(*stored));
    }
    Ok(format!("{size} {checksum:016x}"))
}

/// Returns the path of the file that lists the fingerprints, one per line.
fn seen_list_path(config: &Config) -> PathBuf {
    config.aof_dir().join(format!(".{}.seen", config.appendfilename))
}

fn add_to_seen_list(config: &Config, single: &SingleFile) {
    let path = seen_list_path(config);
    let written = File::options().create(true).append(true).open(&path).and_then(|mut file| {
        file.write_all(format!("{}\n", single.fingerprint).as_bytes())?;
        fsync::all(&file)
    });
    if let Err(error) = written {
        log::warn!("Can't write {}: {}", path.display(), reason(&error));
    }
}

pub(in crate::persistence) fn two_aofs_error(config: &Config) -> String {
    let (file, dir) = (config.data_dir().join(&config.appendfilename), config.aof_dir());
    let (file, dir) = (file.display(), dir.display());
    format!(
        "There are two AOFs: {file}, as Redis writes it before 7.0, has changed since this server last used {dir}/{}. \
         Neither was modified. To load {file}, move {dir} elsewhere. To load {dir}, move {file} elsewhere.",
        manifest::manifest_name(&config.appendfilename)
    )
}

impl Aof {
    /// Describes the AOF that a start with `appendonly yes` would load, if there is one.
    pub(in crate::persistence) fn facts(&self, config: &Config) -> Option<AofFacts> {
        let single = config.data_dir().join(&config.appendfilename);
        let (layout, paths) = match self.has_own_files(config) {
            false if single.is_file() => (Layout::SingleFile, vec![single]),
            true if self.find_leftover(config).is_err() => (Layout::Conflicting, self.file_paths()),
            _ => (Layout::Manifest, self.file_paths()),
        };
        (!paths.is_empty()).then(|| AofFacts {
            layout,
            fingerprint: origin::fingerprint(&paths),
            bytes: paths.iter().map(|path| path.metadata().map_or(0, |file| file.len())).sum(),
            end: self.stored_end(config),
            is_unused: layout == Layout::Manifest && self.has_never_held_data(),
            is_enabled_by_command: self.is_enabled_by_command(config),
        })
    }

    /// Selects the single file if `loads_aof` is set and there is no other AOF. Otherwise records it as a leftover.
    pub(in crate::persistence) fn settle_single_file(
        &mut self,
        config: &Config,
        loads_aof: bool,
    ) -> Result<(), String> {
        let name = &config.appendfilename;
        let path = config.data_dir().join(name);
        if !path.is_file() {
            return Ok(());
        }
        if self.has_own_files(config) {
            self.record_leftover(config)?;
            log::warn!("Ignoring the old-style AOF {}, because {} has an AOF.", path.display(), self.dir.display());
            return Ok(());
        }
        let mut manifest = Manifest::default();
        if loads_aof {
            self.single_file = Some(SingleFile::read(&path).map_err(|error| {
                format!("Fatal error: can't open the append log file {name} for reading: {}", reason(&error))
            })?);
            manifest.adopt_single_file(name);
        }
        self.journal.set_manifest(manifest);
        Ok(())
    }

    /// Returns true if the manifest lists files, and is not left from an unfinished move of the single file.
    fn has_own_files(&self, config: &Config) -> bool {
        let (name, known) = (&config.appendfilename, self.journal.manifest());
        let is_move_unfinished = known.incr.is_empty()
            && known.base.as_ref().is_some_and(|base| base.name == name.as_bytes())
            && !self.dir.join(name).exists();
        !known.is_empty() && !is_move_unfinished
    }

    /// Fails if a start would refuse the single file. Changes nothing, and leaves other faults to the start.
    pub(crate) fn check_single_file(config: &Config) -> Result<(), String> {
        let mut aof = Aof { dir: config.aof_dir(), ..Aof::default() };
        let text = fs::read(aof.dir.join(manifest::manifest_name(&config.appendfilename))).unwrap_or_default();
        aof.journal.set_manifest(Manifest::parse(&text).unwrap_or_default());
        if config.appendonly && aof.has_own_files(config) { aof.find_leftover(config).map(drop) } else { Ok(()) }
    }

    /// Records a leftover that has appeared since the start, before a copy of the directory can change its time.
    pub(crate) fn record_leftover_at_exit(&self, config: &Config) {
        if self.is_open() && self.dir == config.aof_dir() {
            // The next start reports a newer file.
            let _ = self.record_leftover(config);
        }
    }

    fn record_leftover(&self, config: &Config) -> Result<(), String> {
        if let Some(single) = self.find_leftover(config)? {
            add_to_seen_list(config, &single);
        }
        Ok(())
    }

    /// Returns the single file if it is a leftover that is not in the list yet. Fails if it has writes that are newer
    /// than the files of the manifest.
    fn find_leftover(&self, config: &Config) -> Result<Option<SingleFile>, String> {
        let path = config.data_dir().join(&config.appendfilename);
        let Some(Ok(single)) = path.is_file().then(|| SingleFile::read(&path)) else { return Ok(None) };
        let seen = fs::read_to_string(seen_list_path(config)).unwrap_or_default();
        // Release 0.6.0 stored the checksum 0 for a file that is a whole RDB file.
        let old_fingerprint = format!("{} {:016x}", single.size, 0);
        if single.size == 0 || seen.lines().any(|line| line == single.fingerprint || line == old_fingerprint) {
            return Ok(None);
        }
        let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
        let is_later = self.file_paths().iter().all(|path| modified(path) <= modified(&single.path));
        // Redis and earlier releases keep no list, so they may have been ignoring this file for a long time.
        let is_new = !seen.is_empty();
        let has_newer_writes = match SingleFile::read(&self.dir.join(&config.appendfilename)) {
            Ok(adopted) if adopted.starts_with(&single) => false,
            Ok(adopted) if single.starts_with(&adopted) => is_new || is_later && adopted.predates(&self.dir),
            _ => is_new && is_later,
        };
        if has_newer_writes { Err(two_aofs_error(config)) } else { Ok(Some(single)) }
    }

    /// Returns the present location of a file of the manifest.
    pub(super) fn path_to_load(&self, name: &[u8]) -> PathBuf {
        self.single_file.as_ref().map_or_else(|| self.file_path(name), |single| single.path.clone())
    }

    /// Makes the repair advice of a load error name the single file, if any, which has no manifest yet.
    pub(in crate::persistence) fn name_single_file(&self, error: String) -> String {
        let Some(single) = &self.single_file else { return error };
        error.replace("<filename.manifest>", &single.path.to_string_lossy())
    }

    /// Moves the loaded single file, if any, into the AOF directory, where it becomes the base file.
    pub(in crate::persistence) fn adopt_single_file(&mut self, bio: &Bio, config: &Config) -> Result<(), String> {
        let Some(single) = self.single_file.take() else { return Ok(()) };
        let (name, dir) = (&config.appendfilename, &config.appenddirname);
        self.create_dir(config)?;
        add_to_seen_list(config, &single);
        self.write_manifest_now(bio, config, self.journal.manifest().clone())?;
        files::rename_durable(&single.path, &self.dir.join(name)).map_err(|error| {
            format!("Error trying to move the old AOF file {name} into dir {dir}: {}", reason(&error))
        })?;
        self.was_single_file = true;
        log::info!("Successfully migrated an old-style AOF file ({name}) into the AOF directory ({dir}).");
        Ok(())
    }
}
