//! Manifest updates: the renames, writes and fsyncs that change which files form the AOF.
//!
//! The journal prepares an update, a temporary thread performs it, and the event loop applies the result. Meanwhile
//! changes are appended to the current INCR file as usual.
//!
//! Invariants: at most one update runs. No persistence child is forked or reaped meanwhile, so an update counts as a
//! part of the rewrite that needs it. Code that must use the AOF's files at once calls
//! `Server::wait_for_aof_update` first.
//!
//! Counterpart in C Redis: `persistAofManifest`, which blocks the main thread.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_os::sys::bio::Bio;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::aof::journal::{FileOp, UpdateOutcome};
use redstart_store::aof::manifest::{self, Manifest};
use redstart_store::config::Config;

use super::super::rdb::create;
use super::Aof;
use super::dir::{file_name, infer_manifest};
use super::history::NewGeneration;
use super::incr_file::{checksum_path, remove_if_exists};
use super::kept::StoredAof;
use super::lineage::FirstBase;
use super::rewrite::{RewriteChild, RewriteError};
use crate::Server;

/// How long each poll of the cluster bus may wait while a replica installs the base file of a full sync.
const BUS_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The blocking work of an update.
#[derive(Debug)]
pub(super) struct UpdateJob {
    dir: PathBuf,
    /// The value of `appendfilename`.
    filename: String,
    ops: Vec<FileOp>,
    /// Files and directories to fsync before `ops`. A failure is only logged.
    pub sync_first: Vec<PathBuf>,
    /// The temporary path of the new base file.
    pub base: PathBuf,
    /// The files to link into the history before the manifest drops them.
    pub generation: Option<NewGeneration>,
    /// The AOF of which to keep a copy first, and the server's port for the advice in the log.
    pub to_keep: Option<(StoredAof, u16)>,
    pub first_base: Option<FirstBase>,
}

#[derive(Debug, Default)]
pub(super) struct UpdateResult {
    pub outcome: UpdateOutcome,
    error: Option<RewriteError>,
    /// Lines for the log, which only the main thread may write.
    warnings: Vec<String>,
    generation: Option<(PathBuf, io::Result<()>)>,
    /// The new path of the base file. It is set even if the rename reports an error, because it may have succeeded.
    pub renamed_base: Option<PathBuf>,
    renamed_incr: Option<PathBuf>,
}

struct OpError {
    error: io::Error,
    /// True if the operation may have succeeded.
    is_result_unknown: bool,
}

impl From<io::Error> for OpError {
    fn from(error: io::Error) -> OpError {
        OpError { error, is_result_unknown: false }
    }
}

/// The reason for an update, which determines what follows it.
#[derive(Debug)]
pub(super) enum UpdatePurpose {
    /// Lists a new INCR file. The rewrite's child is forked afterwards.
    BeginRewrite,
    /// Installs the base file that the child has written.
    EndRewrite(RewriteChild),
    /// Writes a manifest again that may not be durable.
    RetryManifest,
}

#[derive(Debug)]
pub(super) struct RunningUpdate {
    task: DiskTask<UpdateResult>,
    purpose: UpdatePurpose,
    /// The Unix time in seconds at which the rewrite began.
    started: i64,
}

impl UpdateResult {
    /// Waits for an update. How far a lost update got is unknown, so the journal could not continue.
    fn of(task: DiskTask<UpdateResult>) -> UpdateResult {
        task.wait().expect("a panic in the thread ends the process")
    }
}

impl UpdateJob {
    /// Performs the update on the calling thread.
    pub fn run(&self) -> UpdateResult {
        let mut result = UpdateResult { outcome: UpdateOutcome::Durable, ..UpdateResult::default() };
        // These fsyncs run in parallel, because a replica waits for this update at the end of a full sync.
        let start = |path: PathBuf| DiskTask::start(move || sync_path(&path).map_err(io::Error::other));
        let tasks: Vec<DiskTask> = self.sync_first.iter().cloned().map(start).collect();
        result
            .warnings
            .extend(self.to_keep.iter().flat_map(|(aof, port)| aof.keep("the server has not loaded it", *port)));
        result.generation = self.generation.as_ref().map(|new| (new.path.clone(), new.link(&self.dir, &self.filename)));
        result.warnings.extend(tasks.into_iter().filter_map(|task| Some(task.wait().err()?.to_string())));
        for op in &self.ops {
            if let Err(OpError { error, is_result_unknown }) = self.perform(op, &mut result) {
                result.outcome = op.outcome_of_failure();
                let message = format!("{}: {}", self.describe(op), reason(&error));
                if is_result_unknown && matches!(op, FileOp::WriteManifest(_)) {
                    result.outcome = UpdateOutcome::NotSynced;
                    result
                        .warnings
                        .push(format!("{message}. The manifest can't be read back, so the old and new files stay."));
                }
                match result.outcome {
                    UpdateOutcome::Durable => result.warnings.push(message),
                    _ => result.error = Some(RewriteError::new(message, &error)),
                }
                break;
            }
        }
        if result.outcome != UpdateOutcome::Unchanged {
            result.warnings.extend(self.first_base.as_ref().and_then(|first| first.record().err()));
        }
        result
    }

    fn perform(&self, op: &FileOp, result: &mut UpdateResult) -> Result<(), OpError> {
        match op {
            FileOp::RenameBase(name) => {
                write_placeholder_manifest(&self.dir, &self.filename, &Manifest::default().to_text())?;
                rename_with_checksums(&self.base, result.renamed_base.insert(self.dir.join(file_name(name))))?;
            }
            FileOp::RenameIncr(name) => {
                let temp = self.dir.join(manifest::temp_incr_name(&self.filename));
                rename_with_checksums(&temp, result.renamed_incr.insert(self.dir.join(file_name(name))))?;
            }
            FileOp::WriteManifest(text) | FileOp::UnlistObsolete(text) => {
                write_manifest(&self.dir, &self.filename, text)?
            }
            FileOp::SyncNewNames | FileOp::SyncDir => files::fsync_dir(&self.dir)?,
        }
        Ok(())
    }

    /// Returns the start of the log message for a failure of `op`.
    fn describe(&self, op: &FileOp) -> String {
        let path = |name: &[u8]| self.dir.join(file_name(name)).display().to_string();
        match op {
            FileOp::RenameBase(name) => {
                format!(
                    "Error trying to rename the temporary AOF base file {} into {}",
                    self.base.display(),
                    path(name)
                )
            }
            FileOp::RenameIncr(name) => {
                format!("Error trying to rename the temporary AOF incr file into {}", path(name))
            }
            FileOp::WriteManifest(_) | FileOp::UnlistObsolete(_) => {
                let name = manifest::manifest_name(&self.filename);
                format!("Error trying to write the AOF manifest file {}", path(name.as_bytes()))
            }
            FileOp::SyncNewNames | FileOp::SyncDir => DIR_SYNC_FAILED.to_owned(),
        }
    }
}

pub(super) const DIR_SYNC_FAILED: &str = "Error syncing the AOF directory";

/// Fsyncs a file or a directory. Returns a line for the log on failure.
pub(super) fn sync_path(path: &Path) -> Result<(), String> {
    let (kind, synced) = match path.is_dir() {
        true => ("directory", files::fsync_dir(path)),
        false => ("file", File::open(path).and_then(|file| fsync::data(&file))),
    };
    synced.map_err(|error| format!("Failed to fsync the {kind} {}: {}", path.display(), reason(&error)))
}

fn rename_with_checksums(from: &Path, to: &Path) -> io::Result<()> {
    match checksum_path(from).try_exists()? {
        true => fs::rename(checksum_path(from), checksum_path(to))?,
        // Remove any checksums that an interrupted rewrite left, as they would not match.
        false => remove_if_exists(&checksum_path(to))?,
    }
    fs::rename(from, to)
}

fn write_manifest(dir: &Path, filename: &str, text: &[u8]) -> Result<(), OpError> {
    let path = dir.join(manifest::manifest_name(filename));
    let temp = dir.join(manifest::temp_manifest_name(filename));
    let mut file = create(&temp, &FileAccess::like(&path))?;
    file.write_all(text)?;
    fsync::all(&file)?;
    drop(file);
    let Err(error) = fs::rename(&temp, &path) else { return Ok(()) };
    // On NFS, a rename can succeed and report an error. Remove the temporary file first, so that a delayed
    // rename cannot take effect after the manifest is read back.
    let _ = fs::remove_file(&temp);
    match fs::read(&path) {
        Ok(found) if found == text => Ok(()),
        Err(unreadable) if unreadable.kind() != io::ErrorKind::NotFound => {
            Err(OpError { error, is_result_unknown: true })
        }
        _ => Err(error.into()),
    }
}

/// Writes a placeholder manifest into a directory that has no AOF. Without a manifest, a restart would infer one from
/// the file names and mistake a lone base file for the complete log.
pub(super) fn write_placeholder_manifest(dir: &Path, filename: &str, text: &[u8]) -> io::Result<()> {
    if dir.join(manifest::manifest_name(filename)).exists() || infer_manifest(dir, filename)? != Ok(Manifest::default())
    {
        return Ok(());
    }
    write_manifest(dir, filename, text).map_err(|failed| failed.error)?;
    files::fsync_dir(dir)
}

impl Aof {
    pub(crate) fn is_updating(&self) -> bool {
        self.update.is_some()
    }

    /// Returns the Unix time at which a rewrite began, if it is waiting for an update.
    pub(in crate::persistence) fn updating_rewrite_start(&self) -> Option<i64> {
        let update = self.update.as_ref()?;
        matches!(update.purpose, UpdatePurpose::BeginRewrite | UpdatePurpose::EndRewrite(_)).then_some(update.started)
    }

    /// Returns the job for operations that the journal has prepared. Its result must be passed to `apply_update`.
    pub(super) fn new_job(&mut self, config: &Config, ops: Vec<FileOp>) -> UpdateJob {
        let sync_first = Vec::from_iter(self.take_unsynced_parent());
        let filename = config.appendfilename.clone();
        let dir = self.dir.clone();
        UpdateJob {
            dir,
            filename,
            ops,
            sync_first,
            base: PathBuf::new(),
            generation: None,
            to_keep: None,
            first_base: None,
        }
    }

    /// Passes the result of an update to the journal, and removes the files that no manifest lists any more. Returns an
    /// error if the manifest is unchanged.
    pub(super) fn apply_update(
        &mut self,
        bio: &Bio,
        config: &Config,
        result: UpdateResult,
    ) -> Result<(), RewriteError> {
        result.warnings.iter().for_each(|warning| log::warn!("{warning}"));
        self.presync.poll_sync(bio);
        if !result.warnings.is_empty() {
            self.list_kept_copies(config);
        }
        if let Some((path, linked)) = result.generation {
            self.on_generation_linked(bio, config, path, linked);
        }
        let (journal, mut files) = self.journal_and_dir(bio, config);
        let obsolete = journal.on_updated(result.outcome, &mut files);
        match result.error {
            Some(error) if result.outcome == UpdateOutcome::Unchanged => {
                for path in result.renamed_base.iter().chain(&result.renamed_incr) {
                    bio.remove_in_background(&checksum_path(path));
                    bio.remove_in_background(path);
                }
                return Err(error);
            }
            error => self.dir_sync_error = error.map(|error| error.errno),
        }
        if let (Some(path), Some(incr)) = (result.renamed_incr, self.journal.current_incr_mut()) {
            let [from, to] = [&incr.path, &path].map(|path| path.file_name().unwrap_or_default().display());
            log::info!("Successfully renamed the temporary AOF incr file {from} into {to}");
            incr.path = path;
        }
        self.remove_files(bio, config, &obsolete);
        Ok(())
    }

    /// Performs an update on the calling thread and applies it.
    pub(super) fn update_now(&mut self, bio: &Bio, config: &Config, ops: Vec<FileOp>) -> Result<(), String> {
        let result = self.new_job(config, ops).run();
        self.apply_update(bio, config, result).map_err(|error| error.message)
    }

    pub(super) fn write_manifest_now(&mut self, bio: &Bio, config: &Config, manifest: Manifest) -> Result<(), String> {
        let ops = self.journal.prepare_manifest(manifest);
        self.update_now(bio, config, ops)
    }

    /// Gives the base file that the start has written its final name. No manifest lists it yet.
    pub(super) fn rename_base_now(&mut self, config: &Config, base: PathBuf, name: Vec<u8>) -> Result<(), String> {
        let job = UpdateJob { base, ..self.new_job(config, vec![FileOp::RenameBase(name)]) };
        job.run().error.map_or(Ok(()), |error| Err(error.message))
    }
}

impl Server {
    /// Starts an update in the background. `started` is the Unix time at which its rewrite began.
    pub(super) fn start_aof_update(&mut self, job: UpdateJob, purpose: UpdatePurpose, started: i64) {
        let task = DiskTask::start(move || Ok(job.run()));
        self.persistence.aof.update = Some(RunningUpdate { task, purpose, started });
    }

    /// Performs an update before it returns, and serves the cluster bus meanwhile, so that this node is not considered
    /// failed.
    pub(super) fn run_aof_update_serving_bus(&mut self, job: UpdateJob) -> UpdateResult {
        fsync::assert_allowed();
        if self.cluster.is_none() || self.between_units().is_none() {
            return job.run();
        }
        let mut task = DiskTask::start(move || Ok(job.run()));
        while !task.is_finished() {
            self.serve_bus(BUS_POLL_INTERVAL);
        }
        UpdateResult::of(task)
    }

    /// Applies the running update if it has ended. During a transaction, a script or a load, leaves this to cron.
    pub(in crate::persistence) fn poll_aof_update(&mut self) {
        if self.between_units().is_some()
            && let Some(update) = self.persistence.aof.update.take_if(|update| update.task.is_finished())
        {
            self.on_aof_updated(UpdateResult::of(update.task), update.purpose, update.started, true);
            self.start_due_sync();
        }
    }

    /// Blocks until the running update, if any, has been applied. A rewrite that has no child yet is left to cron.
    pub(crate) fn wait_for_aof_update(&mut self) {
        fsync::assert_allowed();
        if let Some(update) = self.persistence.aof.update.take() {
            self.on_aof_updated(UpdateResult::of(update.task), update.purpose, update.started, false);
        }
    }

    fn on_aof_updated(&mut self, result: UpdateResult, purpose: UpdatePurpose, started: i64, may_fork: bool) {
        match purpose {
            UpdatePurpose::BeginRewrite => self.on_incr_listed(result, may_fork),
            UpdatePurpose::EndRewrite(rewrite) => {
                let installed = self.apply_base(&rewrite, result, None);
                self.end_rewrite(&rewrite, Some(installed), started);
            }
            UpdatePurpose::RetryManifest => {
                if self.persistence.aof.apply_update(&self.bio, &self.config, result).is_ok() {
                    self.on_aof_io_success();
                }
            }
        }
        self.check_aof_dir_synced();
        self.update_disk_error_flag();
    }

    /// Starts to write the manifest again if the last update has not made it durable.
    pub(in crate::persistence) fn retry_aof_manifest(&mut self) {
        let aof = &mut self.persistence.aof;
        if aof.is_on() && aof.journal.needs_dir_sync() && !aof.is_updating() {
            let ops = aof.journal.prepare_manifest(aof.journal.manifest().clone());
            let job = aof.new_job(&self.config, ops);
            self.start_aof_update(job, UpdatePurpose::RetryManifest, self.clock.now().secs());
        }
    }

    /// Applies CONFIG SET aof-disable-auto-gc. As in Redis, the manifest is up to date when the command replies.
    pub(crate) fn apply_aof_gc_config(&mut self) {
        if !self.config.aof_disable_auto_gc {
            let _exempt = fsync::allow(Exemption::Command);
            self.wait_for_aof_update();
            self.persistence.aof.remove_obsolete_files(&self.bio, &self.config);
        }
    }
}
