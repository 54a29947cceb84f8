//! The folder of the append only file, and its manifest.
//!
//! *Duty:* find out what there is, carry out what the journal asks of its [`Folder`], move an old single file in, throw
//! out what no manifest names any more. *Does not know:* when (`aof::journal`), the manifest's text (`aof::manifest`),
//! or what the files hold.
//! *Invariant:* the manifest on disk is replaced by a whole one, and only after every file that it names is there.
//! *Counterpart in C Redis:* `aofLoadManifestFromDisk`, `persistAofManifest`, `aofUpgradePrepare`,
//! `aofDelHistoryFiles`.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::super::rdb::{Snapshot, create};
use super::Aof;
use super::increment::{Increment, remove_if_there, seals_path};
use crate::aof::SUMS_SUFFIX;
use crate::aof::journal::{Failure, Folder, Journal, Point, Step};
use crate::aof::manifest::{self, Manifest, ManifestError};
use crate::aof::sums::HEADER;
use crate::base::errors::reason;
use crate::server::Server;
use crate::server::diagnostics::latency;
use crate::sys::bio::{Bio, Job};
use crate::sys::{clock, files, notify};

/// A file's name as the manifest has it.
pub(super) fn file_name(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

impl Server {
    /// Returns the directories that must stay locked: that of the AOF, the destination of a rewrite in progress, and the
    /// previous one, which shares the INCR file until the next rewrite.
    pub(in crate::server) fn aof_directories_in_use(&self) -> Vec<PathBuf> {
        let aof = &self.persistence.aof;
        let destination = self.persistence.aof_rewrite_in_progress().then_some(&aof.destination);
        let directories = [&aof.folder].into_iter().chain(&aof.left).chain(destination);
        if aof.is_fed() { directories.cloned().collect() } else { Vec::new() }
    }

    /// A rewrite has begun new files. Nothing that grows is in the folder from which they came before, so others may
    /// start there.
    pub(super) fn release_left_folder(&mut self, old: Option<PathBuf>) {
        let Some(left) = std::mem::replace(&mut self.persistence.aof.left, old) else { return };
        let here = self.persistence.aof.folder.canonicalize().ok();
        if let Ok(left) = left.canonicalize()
            && Some(&left) != here.as_ref()
        {
            self.event_loop.locks.retain(|lock| lock.path().parent() != Some(&left));
        }
    }

    /// Where `dir` and `appenddirname` put the append only file.
    pub(super) fn append_folder(&self) -> PathBuf {
        self.data_folder().join(&self.config.appenddirname)
    }

    pub(super) fn append_file(&self, name: &[u8]) -> PathBuf {
        self.persistence.aof.folder.join(file_name(name))
    }

    /// How large a file is. On a slow disk the answer may take its time.
    pub(super) fn append_file_size(&mut self, path: &Path) -> io::Result<u64> {
        let began = clock::monotonic_ns();
        let size = std::fs::metadata(path).map(|meta| meta.len());
        self.record_latency(latency::AOF_FSTAT, (clock::monotonic_ns() - began) / 1000);
        size
    }

    /// The journal, and the folder that it asks.
    pub(super) fn journal(&mut self) -> (&mut Journal<Increment>, Files<'_>) {
        let Aof { journal, folder, .. } = &mut self.persistence.aof;
        let (filename, seal) = (self.config.appendfilename.as_str(), self.config.aof_checksum);
        (journal, Files { folder, filename, seal, bio: &self.bio, base: None, named: None, move_here: false })
    }

    /// The files have not come here after all.
    pub(super) fn withdraw_first_manifest(&self, folder: &Path) {
        let path = folder.join(manifest::manifest_name(&self.config.appendfilename));
        if std::fs::read(&path).is_ok_and(|text| text == manifest::UNDER_WAY)
            && let Err(error) = std::fs::remove_file(&path)
        {
            log::warn!("Removing {} failed: {}", path.display(), reason(&error));
        }
    }

    /// Makes the folder if it is missing.
    pub(super) fn make_append_folder(&mut self) -> Result<(), String> {
        self.use_append_directory(self.append_folder())
    }

    /// Creates the directory if it is missing, and keeps the AOF in it from now on.
    pub(super) fn use_append_directory(&mut self, directory: PathBuf) -> Result<(), String> {
        let made = match std::fs::create_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
            other => other,
        };
        let dir = &self.config.appenddirname;
        made.map_err(|error| format!("Can't open or create append-only dir {dir}: {}", reason(&error)))?;
        // The directory entry may not be on disk yet, even if the directory already existed.
        if self.persistence.aof.folder != directory || !self.persistence.aof.is_on() {
            let parent = files::folder_of(&directory);
            if let Err(error) = files::fsync_dir(parent) {
                log::warn!("Failed to fsync the directory {}: {}", parent.display(), reason(&error));
            }
        }
        self.record_aof_directory(directory);
        Ok(())
    }

    /// Reads the manifest, if there is one, unless the files grow: then it is known.
    pub(in crate::server::persistence) fn read_manifest(&mut self) -> Result<(), String> {
        if self.persistence.aof.is_fed() {
            return Ok(());
        }
        self.persistence.aof.folder = self.append_folder();
        self.persistence.aof.journal.found(Manifest::default());
        let name = manifest::manifest_name(&self.config.appendfilename);
        let path = self.persistence.aof.folder.join(&name);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                log::debug!("The AOF manifest file {name} doesn't exist");
                return self.do_without_manifest(&path);
            }
            other => other.map_err(|error| {
                format!("Fatal error: can't open the AOF manifest file {name} for reading: {}", reason(&error))
            })?,
        };
        self.persistence.aof.journal.found(Manifest::parse(&text).map_err(|error| bad_manifest(&error))?);
        self.recognize_successor();
        self.note_equal_snapshot();
        Ok(())
    }

    /// Reads the manifest at a start with `appendonly no`, which does not depend on it.
    pub(in crate::server::persistence) fn read_unused_manifest(&mut self) {
        if let Err(error) = self.read_manifest() {
            log::warn!("{error}. Starting anyway, because appendonly is no.");
            // Enabling the AOF reads the manifest again, so that files which could not be read are not overwritten.
            self.persistence.aof.folder = PathBuf::new();
        }
    }

    /// With the files, an equal snapshot is of no use; the mark on disk ends by itself when they grow. Without them, what
    /// is saved from here on is newer.
    fn note_equal_snapshot(&mut self) {
        let mut manifest = self.persistence.aof.journal.manifest().clone();
        if manifest.is_snapshot_equal {
            match self.config.appendonly {
                true => manifest.forget_snapshot(),
                false => manifest.is_snapshot_equal = false,
            }
            self.persistence.aof.journal.found(manifest);
        }
    }

    /// There may be files all the same, which nobody must write over. At a start they are loaded, if their names tell
    /// in which order.
    fn do_without_manifest(&mut self, path: &Path) -> Result<(), String> {
        let told = match manifest_by_names(&self.persistence.aof.folder, &self.config.appendfilename) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(format!("Can't read the folder of {}: {}", path.display(), reason(&error))),
            Ok(told) => told,
        };
        if told.as_ref().is_ok_and(|manifest| self.is_first_base_cut_off(manifest)) {
            return Ok(());
        }
        let starts = self.config.appendonly && !self.persistence.aof.is_on();
        match told {
            Ok(manifest) if starts && !manifest.is_empty() => {
                log::warn!("{} is missing. The files beside it leave no doubt, so it is made anew:", path.display());
                manifest.to_load().for_each(|file| log::warn!("  {}", file.name.escape_ascii()));
                let (journal, mut files) = self.journal();
                journal.put_manifest(manifest, &mut files).map_err(|failure| files.text(&failure))
            }
            Err(_) if starts => Err(format!(
                "{} is missing, and the files beside it may belong together in more than one way. Nothing was changed. \
                 Put the manifest back, or write it: a line 'file NAME seq N type b' for the base, then one with 'type \
                 i' for each file that follows it. To begin without these files move them elsewhere.",
                path.display()
            )),
            told => {
                let numbers = told.map_or_else(|doubtful| doubtful.numbers(), |manifest| manifest.numbers());
                self.persistence.aof.journal.found(numbers);
                Ok(())
            }
        }
    }

    /// Versions that wrote the first base under its own name have left an empty one if they were killed meanwhile.
    fn is_first_base_cut_off(&self, manifest: &Manifest) -> bool {
        let is_empty = |name: &[u8]| std::fs::metadata(self.append_file(name)).is_ok_and(|file| file.len() == 0);
        manifest.incr.is_empty() && manifest.base.as_ref().is_some_and(|base| is_empty(&base.name))
    }

    /// A new append only file begins with the data as they are. Until the manifest names the base the snapshot counts.
    pub(super) fn write_base_at_start(&mut self, manifest: &mut Manifest) -> Result<(), String> {
        let filename = self.config.appendfilename.clone();
        let name = manifest.new_base(&filename, self.config.aof_use_rdb_preamble).name.clone();
        log::info!("Creating AOF base file {} on server start", name.escape_ascii());
        let temp = self.append_file(manifest::temp_base_name(&filename).as_bytes());
        let written = Snapshot::of(self).write_base(&temp, |_| notify::extend_timeout());
        written.map_err(|error| error.to_string())?;
        let (_, mut files) = self.journal();
        files.base = Some(&temp);
        let named = files.name_base(&name);
        named.map_err(|error| files.text(&Failure { step: Step::NameBase, name: name.clone(), error }))?;
        let size = self.append_file_size(&self.append_file(&name)).unwrap_or(0);
        (self.persistence.aof.aof_base_size, self.persistence.aof.aof_current_size) = (size, size);
        Ok(())
    }

    /// An append only file of before 7.0 moves into the folder and becomes its base.
    pub(in crate::server::persistence) fn adopt_single_file(&mut self) -> Result<(), String> {
        let name = self.config.appendfilename.clone();
        let old = self.data_folder().join(&name);
        let (known, folder) = (self.persistence.aof.journal.manifest(), &self.persistence.aof.folder);
        let unfinished = known.incr.is_empty()
            && known.base.as_ref().is_some_and(|base| base.name == name.as_bytes())
            && !folder.join(&name).exists();
        if !old.is_file() || !(known.is_empty() || unfinished) {
            return Ok(());
        }
        self.make_append_folder()?;
        let mut manifest = Manifest::default();
        manifest.adopt_single_file(&name);
        let (journal, mut files) = self.journal();
        journal.put_manifest(manifest, &mut files).map_err(|failure| files.text(&failure))?;
        let dir = self.config.appenddirname.clone();
        files::rename_durable(&old, &self.persistence.aof.folder.join(&name)).map_err(|error| {
            format!("Error trying to move the old AOF file {name} into dir {dir}: {}", reason(&error))
        })?;
        log::info!("Successfully migrated an old-style AOF file ({name}) into the AOF directory ({dir}).");
        Ok(())
    }

    /// Removes what a rewrite has made superfluous, unless `aof-disable-auto-gc` says to keep it.
    pub(in crate::server) fn remove_history(&mut self) {
        if self.config.aof_disable_auto_gc {
            return;
        }
        let (journal, mut files) = self.journal();
        let history = journal.take_history(&mut files).unwrap_or_else(|failure| {
            // It is done after the next rewrite.
            log::warn!("{}", files.text(&failure));
            Vec::new()
        });
        for file in history {
            log::info!("Removing the history file {} in the background", file.name.escape_ascii());
            let path = self.append_file(&file.name);
            self.remove_in_background(&seals_path(&path));
            self.remove_in_background(&path);
        }
    }

    /// What a rewrite or a change of the manifest left half done.
    pub(super) fn remove_append_leftovers(&mut self) {
        let name = &self.config.appendfilename;
        let temps =
            [manifest::temp_base_name(name), manifest::temp_incr_name(name), manifest::temp_manifest_name(name)];
        for temp in temps {
            let path = self.persistence.aof.folder.join(temp);
            if path.exists() {
                log::info!("Removed {}, left behind by a rewrite that was cut off", path.display());
            }
            for path in [seals_path(&path), path] {
                if let Err(error) = remove_if_there(&path) {
                    log::warn!("Removing {} failed: {}", path.display(), reason(&error));
                }
            }
        }
        for path in lonely_sums(&self.persistence.aof.folder, name) {
            // It costs room and nothing else if it stays.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Sums whose file is gone: other servers remove their old files, and know nothing of what lies beside them.
fn lonely_sums(folder: &Path, filename: &str) -> Vec<PathBuf> {
    let first = format!("{filename}.");
    let is_lonely = |name: &[u8]| {
        let file = name.strip_suffix(SUMS_SUFFIX.as_bytes()).filter(|file| file.starts_with(first.as_bytes()));
        file.is_some_and(|file| folder.join(file_name(file)).try_exists().is_ok_and(|is_there| !is_there))
    };
    let names = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let paths = names.filter(|name| is_lonely(name.as_bytes())).map(|name| folder.join(name));
    // The operator may keep the output of a tool such as sha256sum under a similar name.
    paths.filter(|path| has_checksum_header(path)).collect()
}

fn has_checksum_header(path: &Path) -> bool {
    let mut head = [0; HEADER.len()];
    std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok() && head == HEADER
}

/// The folder as the journal knows it.
pub(super) struct Files<'a> {
    pub folder: &'a Path,
    /// `appendfilename`.
    pub filename: &'a str,
    seal: bool,
    bio: &'a Bio,
    /// What a rewrite has made, and where it is when it has a name.
    pub base: Option<&'a Path>,
    pub named: Option<PathBuf>,
    /// The files come from another folder.
    pub move_here: bool,
}

/// What the names of the files in a folder tell: see [`Manifest::from_names`].
fn manifest_by_names(folder: &Path, filename: &str) -> io::Result<Result<Manifest, Box<Manifest>>> {
    let names: Vec<Vec<u8>> = std::fs::read_dir(folder)?.flatten().map(|entry| entry.file_name().into_vec()).collect();
    Ok(Manifest::from_names(filename, names.iter().map(Vec::as_slice)))
}

impl Files<'_> {
    /// Where there is no manifest a start goes by the names, and would take a base for the whole history before what
    /// belongs to it is there. One that names nothing prevents that.
    fn put_first_manifest(&mut self) -> io::Result<()> {
        let is_there = self.folder.join(manifest::manifest_name(self.filename)).exists();
        if is_there || manifest_by_names(self.folder, self.filename)? != Ok(Manifest::default()) {
            return Ok(());
        }
        // In a new folder there is nothing else to start from: a start must not be an empty one.
        let text = if self.move_here { manifest::UNDER_WAY.to_vec() } else { Manifest::default().to_text() };
        self.put_manifest_text(&text)?;
        // If that fails, it is done with the manifest that follows.
        let _ = self.sync_names();
        Ok(())
    }

    fn put_manifest_text(&self, text: &[u8]) -> io::Result<()> {
        let temp = self.folder.join(manifest::temp_manifest_name(self.filename));
        let mut file = create(&temp)?;
        file.write_all(text)?;
        file.sync_all()?;
        std::fs::rename(&temp, self.folder.join(manifest::manifest_name(self.filename)))
    }

    /// What could not be done, as people are told.
    pub fn text(&self, failure: &Failure) -> String {
        let Failure { step, name, error } = failure;
        let (shown, why) = (name.escape_ascii(), reason(error));
        let target = self.folder.join(file_name(name));
        let target = target.display();
        match step {
            Step::Create => format!("Can't open the append-only file {shown}: {why}"),
            Step::NameBase => {
                let temp = self.base.unwrap_or(Path::new("")).display();
                format!("Error trying to rename the temporary AOF base file {temp} into {target}: {why}")
            }
            Step::NameIncrement => format!("Error trying to rename the temporary AOF incr file into {target}: {why}"),
            Step::Bring => format!("Error trying to take the AOF file {shown} to the new folder: {why}"),
            Step::Manifest => {
                let target = self.folder.join(manifest::manifest_name(self.filename));
                format!("Error trying to write the AOF manifest file {}: {why}", target.display())
            }
        }
    }
}

impl Folder for Files<'_> {
    type File = Increment;

    fn create(&mut self, name: &[u8]) -> io::Result<Increment> {
        let increment = Increment::create(self.folder.join(file_name(name)), self.seal)?;
        log::info!("Creating AOF incr file {} on background rewrite", name.escape_ascii());
        Ok(increment)
    }

    fn rename(&mut self, file: &mut Increment, name: &[u8]) -> io::Result<()> {
        let before = file.path.clone();
        file.rename(self.folder.join(file_name(name)))?;
        let (before, name) = (before.file_name().unwrap_or_default().display(), name.escape_ascii());
        log::info!("Successfully renamed the temporary AOF incr file {before} into {name}");
        Ok(())
    }

    fn bring(&mut self, file: &mut Increment, name: &[u8]) -> io::Result<Increment> {
        file.bring(self.folder.join(file_name(name)))
    }

    fn name_base(&mut self, name: &[u8]) -> io::Result<()> {
        self.put_first_manifest()?;
        let (from, to) = (self.base.unwrap_or(Path::new("")), self.folder.join(file_name(name)));
        match std::fs::rename(seals_path(from), seals_path(&to)) {
            // What an interrupted rewrite left under the new name would contradict the new base.
            Err(error) if error.kind() == io::ErrorKind::NotFound => remove_if_there(&seals_path(&to))?,
            renamed => renamed?,
        }
        std::fs::rename(from, &to)?;
        self.named = Some(to);
        Ok(())
    }

    fn put_manifest(&mut self, manifest: &Manifest) -> io::Result<()> {
        self.put_manifest_text(&manifest.to_text())
    }

    fn sync_names(&mut self) -> io::Result<()> {
        files::fsync_dir(self.folder)
    }

    fn close(&mut self, file: Increment, upto: Point) {
        self.bio.submit(Job::Fsync { fd: file.into_descriptor(), upto: upto.0 });
    }

    fn discard(&mut self, file: Increment) {
        log::info!("Removing the temp incr aof file {} in the background", file.path.display());
        for path in [seals_path(&file.path), file.path.clone()] {
            // It costs room and nothing else if it stays.
            let _ = std::fs::remove_file(path);
        }
        // The last close frees the blocks.
        self.bio.submit(Job::Close { fd: file.into_descriptor(), fsync: false });
    }
}

fn bad_manifest(error: &ManifestError) -> String {
    log::warn!("*** FATAL AOF MANIFEST FILE ERROR ***");
    if let Some(line) = &error.line {
        log::warn!("Reading the manifest file, at line {}", error.line_number);
        log::warn!(">>> '{}'", line.escape_ascii());
    }
    error.what.to_owned()
}
