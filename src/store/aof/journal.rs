//! The AOF state machine: tracks which file holds each change and up to which offset the log is durable.
//!
//! `Journal` handles enabling and disabling the AOF, starting and finishing a rewrite, moving to another directory, and
//! failed writes. It performs no I/O itself. The caller reports the results of writes, fsyncs and child processes, and
//! file operations go through `AofDir`, where any of them may fail.
//!
//! The manifest changes in an *update*: a `prepare_` method returns `FileOp`s, the caller performs them on any thread,
//! and `on_updated` receives the outcome. Until then, no rewrite or other update may begin, and the AOF is not disabled.
//! Changes are appended and fsynced as usual: in `State::On`, both manifests list the current INCR file.
//!
//! Invariants: for any order of events, the files in the on-disk manifest hold a prefix of the log, without gaps or
//! duplicates. `Journal::is_durable` returns true only for fsynced offsets within that prefix. Per-file state is
//! dropped together with its INCR file, and offsets are never reused.
//!
//! Counterpart in C Redis: `server.aof_state`, `aof_buf`, `aof_manifest`; `rewriteAppendOnlyFileBackground`,
//! `backgroundRewriteDoneHandler`.
//!
//! ```text
//!  log   0 ──────── base_end ──────────── start ─────── written ── end_offset
//!        │ base file   │ older INCR files   │ current INCR │  buffer  │
//!
//!  Off ──switch_on──> WaitRewrite ──first base complete──> On ──switch_off──> Off
//! ```

use std::io;

use super::manifest::{Manifest, temp_incr_name};

/// A logical offset in the AOF stream. Replies, WAITAOF and replica acknowledgements wait for an offset to become
/// durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AofOffset(pub u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Off,
    On,
    /// Enabled at runtime. The AOF becomes valid when the first rewrite completes.
    WaitRewrite,
}

/// File operations on the AOF directory. Names are file names as they appear in the manifest.
pub trait AofDir {
    type File;

    /// Creates an empty file for appending. An existing file of that name is not in any manifest and may be replaced.
    /// The new file gets the permissions of the files in `current`.
    fn create(&mut self, name: &[u8], current: &Manifest) -> io::Result<Self::File>;
    /// Links or copies a file from another directory into this one. The new file is fsynced at least up to the same
    /// offset as the original. The caller may append to both files.
    fn link_or_copy(&mut self, file: &mut Self::File, name: &[u8]) -> io::Result<Self::File>;
    /// Fsyncs and closes an INCR file that receives no more writes. The implementation must report the result later
    /// through `Journal::on_background_synced` or `Journal::on_sync_failed`.
    fn close(&mut self, file: Self::File, upto: AofOffset);
    /// Removes a file that is not in any manifest.
    fn discard(&mut self, file: Self::File);
}

/// A failed file operation and the name of the affected file.
#[derive(Debug)]
pub struct JournalError {
    pub step: Step,
    pub name: Vec<u8>,
    pub error: io::Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    MoveIncr,
}

/// A step of a manifest update. The steps run in order, up to the first failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    /// Gives the temporary base file of a rewrite this name.
    RenameBase(Vec<u8>),
    /// Gives the temporary INCR file this name.
    RenameIncr(Vec<u8>),
    /// Fsyncs the directory before the manifest lists new files. Its rename could otherwise reach the disk before them.
    SyncNewNames,
    /// Atomically replaces the manifest with this text. If it is unknown whether that has happened, the outcome is
    /// `NotSynced`.
    WriteManifest(Vec<u8>),
    /// Fsyncs the directory, which makes all file names durable, including that of the manifest.
    SyncDir,
    /// Like `WriteManifest`, for a text that only omits the obsolete files. Either manifest may remain after a failure.
    UnlistObsolete(Vec<u8>),
}

impl FileOp {
    pub fn outcome_of_failure(&self) -> UpdateOutcome {
        match self {
            FileOp::SyncDir => UpdateOutcome::NotSynced,
            FileOp::UnlistObsolete(_) => UpdateOutcome::Durable,
            _ => UpdateOutcome::Unchanged,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpdateOutcome {
    /// The old manifest is still in place.
    #[default]
    Unchanged,
    /// A restart may find either manifest, so the new one must be written again.
    NotSynced,
    Durable,
}

/// How a rewrite's base file is installed.
#[derive(Clone, Copy, Debug)]
pub struct BaseOptions {
    /// The file is in RDB format.
    pub rdb: bool,
    /// The file goes to another directory than the current INCR file. Nothing may be written during such an update,
    /// because the INCR file may be a copy.
    pub moves: bool,
    /// The replaced files are to be deleted, and not listed as obsolete.
    pub removes_obsolete: bool,
}

/// A manifest update whose outcome is not known yet.
#[derive(Debug)]
struct Update<F> {
    manifest: Manifest,
    /// The files that may be deleted once `manifest` is durable.
    dropped: Vec<super::File>,
    change: ManifestChange<F>,
}

#[derive(Debug)]
enum ManifestChange<F> {
    /// The same files are loaded as before.
    None,
    /// An empty INCR file follows the current one.
    NewIncr(F),
    /// A new base file holds all changes up to `end`. `moved` is the current INCR file in the new directory.
    NewBase { end: u64, moved: Option<F> },
}

fn failed(step: Step, name: &[u8]) -> impl FnOnce(io::Error) -> JournalError {
    move |error| JournalError { step, name: name.to_vec(), error }
}

/// An open INCR file and its fsync progress.
#[derive(Debug)]
struct IncrState<F> {
    file: F,
    /// Log offset at which the file starts. `synced` is the log offset up to which the file is fsynced.
    start: u64,
    synced: u64,
}

impl<F> IncrState<F> {
    fn new(file: F, start: u64) -> IncrState<F> {
        IncrState { file, start, synced: start }
    }
}

#[derive(Debug)]
pub struct Journal<F> {
    state: State,
    manifest: Manifest,
    /// The INCR file that receives new writes.
    current: Option<IncrState<F>>,
    /// The previous INCR file. It stays open as long as its last bytes cannot be written. Those bytes are at the front
    /// of `buffer`.
    previous: Option<IncrState<F>>,
    /// Changes that have not been written to a file yet.
    buffer: Vec<u8>,
    /// Log offset of the end of `buffer`. It never decreases, and also advances when the AOF is disabled.
    end_offset: u64,
    /// Log offset up to which the on-disk base file holds all changes.
    base_end: u64,
    /// Log offset up to which all changes are in fsynced files, without gaps.
    synced: u64,
    /// The highest log offset that a failed fsync should have covered. The kernel may have dropped the dirty pages, so
    /// only a new base file can make the changes up to this offset durable.
    sync_failed_upto: u64,
    /// Log offset at which the base file of the running rewrite ends.
    rewrite_offset: Option<u64>,
    update: Option<Update<F>>,
    /// True if another program has deleted or replaced files, so that a restart would not load this log.
    has_lost_files: bool,
    /// Set after the outcome `NotSynced`. Holds the value that `base_end` takes after the next durable update.
    pending_dir_sync: Option<u64>,
    /// The next append must start with SELECT, because it may be the first command that is loaded from its file.
    needs_select: bool,
}

impl<F> Default for Journal<F> {
    fn default() -> Journal<F> {
        Journal {
            state: State::Off,
            manifest: Manifest::default(),
            current: None,
            previous: None,
            buffer: Vec::new(),
            end_offset: 1,
            base_end: 0,
            synced: 0,
            sync_failed_upto: 0,
            rewrite_offset: None,
            update: None,
            has_lost_files: false,
            pending_dir_sync: None,
            needs_select: true,
        }
    }
}

/// Accessors and durability queries.
impl<F> Journal<F> {
    pub fn state(&self) -> State {
        self.state
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub fn current_incr(&self) -> Option<&F> {
        self.current.as_ref().map(|incr| &incr.file)
    }

    pub fn current_incr_mut(&mut self) -> Option<&mut F> {
        self.current.as_mut().map(|incr| &mut incr.file)
    }

    /// Returns the number of bytes, including buffered ones, that were added to the current INCR file since it was opened.
    pub fn added_to_current_incr(&self) -> u64 {
        self.current.as_ref().map_or(0, |incr| self.end_offset - incr.start)
    }

    pub fn buffer(&self) -> &Vec<u8> {
        &self.buffer
    }

    /// Returns the end of the log. When this offset is durable, so are all changes made so far.
    pub fn end_offset(&self) -> AofOffset {
        AofOffset(self.end_offset)
    }

    /// Returns the log offset at which the buffer starts. Everything before it has been written, or has been taken for
    /// writing with `take_buffer`.
    pub fn written_offset(&self) -> AofOffset {
        AofOffset(self.end_offset - self.buffer.len() as u64)
    }

    /// Returns true if all changes up to `offset` would survive a restart, even after a power failure.
    pub fn is_durable(&self, offset: AofOffset) -> bool {
        self.state == State::On && !self.has_lost_files && offset <= self.durable_offset()
    }

    pub fn has_lost_files(&self) -> bool {
        self.has_lost_files
    }

    pub fn set_lost_files(&mut self, are_lost: bool) {
        self.has_lost_files = are_lost;
    }

    /// Returns the highest durable offset. Meaningful only in `State::On`.
    fn durable_offset(&self) -> AofOffset {
        let is_in_doubt = self.needs_rewrite() || self.needs_dir_sync();
        AofOffset(if is_in_doubt { self.base_end } else { self.synced.max(self.base_end) })
    }

    /// Returns true if a failed fsync may have lost written data, so that the AOF must be rewritten.
    pub fn needs_rewrite(&self) -> bool {
        self.state == State::On && self.sync_failed_upto > self.base_end
    }

    /// Returns true if all AOF files that a restart would load before the current INCR file are completely fsynced.
    pub fn earlier_files_synced(&self) -> bool {
        self.state == State::WaitRewrite || self.is_synced_to_current_incr()
    }

    fn is_synced_to_current_incr(&self) -> bool {
        self.current.as_ref().is_none_or(|incr| self.synced.max(self.base_end) >= incr.start)
    }

    /// Returns true if an update must make the manifest durable before anything more is written.
    pub fn needs_dir_sync(&self) -> bool {
        self.pending_dir_sync.is_some()
    }
}

/// Buffering, writing and fsyncing of changes.
impl<F> Journal<F> {
    /// Appends changes to the log by letting `write` extend the buffer.
    #[inline]
    pub fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.buffer.len();
        write(&mut self.buffer);
        self.end_offset += (self.buffer.len() - before) as u64;
    }

    /// Returns true if the next append must start with SELECT, and clears the flag.
    #[inline]
    pub fn take_needs_select(&mut self) -> bool {
        std::mem::take(&mut self.needs_select)
    }

    /// Returns the previous INCR file and the bytes that still have to be written to it. These must be written before
    /// anything is appended to the current file, or the log would have a gap.
    pub fn previous_tail(&mut self) -> Option<(&mut F, &[u8])> {
        let start = self.current.as_ref()?.start;
        let tail_len = start.saturating_sub(self.written_offset().0) as usize;
        self.previous.as_mut().map(|incr| (&mut incr.file, &self.buffer[..tail_len]))
    }

    pub fn has_previous_tail(&self) -> bool {
        self.previous.is_some()
    }

    /// Records that `bytes` bytes of `previous_tail` were written (only a part of it after an error). Closes the
    /// previous file once it is complete.
    pub fn on_previous_tail_written(&mut self, bytes: usize, dir: &mut impl AofDir<File = F>) {
        let Some(start) = self.current.as_ref().map(|incr| incr.start) else { return };
        self.buffer.drain(..bytes);
        if self.written_offset().0 >= start
            && let Some(previous) = self.previous.take()
        {
            dir.close(previous.file, AofOffset(start));
        }
    }

    /// Takes the buffered changes for writing to the current INCR file. `spare` becomes the new buffer.
    pub fn take_buffer(&mut self, spare: Vec<u8>) -> Vec<u8> {
        debug_assert!(spare.is_empty() && !self.has_previous_tail());
        std::mem::replace(&mut self.buffer, spare)
    }

    /// Adopts the empty vector `spare` as the AOF buffer to reuse its allocation, unless the current buffer holds data.
    pub fn reuse(&mut self, spare: Vec<u8>) {
        if self.buffer.is_empty() {
            self.buffer = spare;
        }
    }

    /// Records that the first `bytes` bytes of `taken`, the result of `take_buffer`, were written to the INCR file.
    /// Puts the remainder back at the front of the buffer.
    pub fn on_appended(&mut self, taken: &[u8], bytes: usize) {
        if bytes < taken.len() {
            self.buffer.splice(..0, taken[bytes..].iter().copied());
        }
    }

    /// Records that the current INCR file is fsynced up to `upto`.
    pub fn on_synced(&mut self, upto: AofOffset) {
        if let Some(incr) = &mut self.current {
            incr.synced = incr.synced.max(upto.0);
        }
        self.advance_synced();
    }

    /// Records that the background thread has fsynced a closed INCR file or the current one up to `upto`.
    /// That thread works in order, so this covers all earlier files. Their failures must be reported first.
    pub fn on_background_synced(&mut self, upto: AofOffset) {
        self.synced = self.synced.max(upto.0);
        self.advance_synced();
    }

    /// Advances the log's `synced` offset to that of the current INCR file, provided that everything before that file
    /// is durable.
    fn advance_synced(&mut self) {
        let incr = self.current.as_ref().map_or(0, |incr| incr.synced);
        if self.pending_dir_sync.is_none() && self.is_synced_to_current_incr() {
            self.synced = self.synced.max(incr).max(self.base_end);
        }
    }

    /// Records a failed fsync of the data up to `upto`. Returns false if the affected file is no longer needed.
    pub fn on_sync_failed(&mut self, upto: AofOffset) -> bool {
        self.sync_failed_upto = self.sync_failed_upto.max(upto.0);
        match self.state {
            State::Off => false,
            State::On => self.needs_rewrite(),
            State::WaitRewrite => self.current.as_ref().is_some_and(|incr| upto.0 > incr.start),
        }
    }
}

/// Manifest updates.
impl<F> Journal<F> {
    fn ops_to_write(&self, manifest: &Manifest) -> Vec<FileOp> {
        let has_new_file = manifest.to_load().any(|file| self.manifest.to_load().all(|listed| listed != file));
        let first = has_new_file.then_some(FileOp::SyncNewNames);
        first.into_iter().chain([FileOp::WriteManifest(manifest.to_text()), FileOp::SyncDir]).collect()
    }

    fn prepare(&mut self, manifest: Manifest, dropped: Vec<super::File>, change: ManifestChange<F>) -> Vec<FileOp> {
        debug_assert!(self.update.is_none());
        let ops = self.ops_to_write(&manifest);
        self.update = Some(Update { manifest, dropped, change });
        ops
    }

    /// Prepares to replace the manifest with one that describes the same log contents.
    pub fn prepare_manifest(&mut self, manifest: Manifest) -> Vec<FileOp> {
        self.prepare(manifest, Vec::new(), ManifestChange::None)
    }

    /// Prepares to remove the obsolete files from the manifest. Returns `None` if there are none.
    pub fn prepare_cleanup(&mut self) -> Option<Vec<FileOp>> {
        let mut manifest = self.manifest.clone();
        let dropped = manifest.take_obsolete();
        (!dropped.is_empty()).then(|| self.prepare(manifest, dropped, ManifestChange::None))
    }

    /// Creates the INCR file that will follow a new base file, and prepares to list it. The file stays empty until
    /// `on_updated`, so a crash can truncate only the last file that has data. Returns `None` if `begin_rewrite` needs
    /// no update. `filename` is `appendfilename`.
    pub fn prepare_rewrite(
        &mut self,
        filename: &str,
        dir: &mut impl AofDir<File = F>,
    ) -> Result<Option<Vec<FileOp>>, JournalError> {
        if self.state != State::On || self.has_previous_tail() {
            return Ok(None);
        }
        let mut manifest = self.manifest.clone();
        let name = &manifest.new_incr(filename).name;
        let file = dir.create(name, &self.manifest).map_err(failed(Step::Create, name))?;
        Ok(Some(self.prepare(manifest, Vec::new(), ManifestChange::NewIncr(file))))
    }

    /// Prepares to install the base file that the child has written, so that a restart loads it and the INCR file after
    /// it. Requires `begin_rewrite`.
    pub fn prepare_base(
        &mut self,
        filename: &str,
        options: BaseOptions,
        dir: &mut impl AofDir<File = F>,
    ) -> Result<Vec<FileOp>, JournalError> {
        let end = self.rewrite_offset.take().expect("a rewrite has begun");
        let mut manifest = self.manifest.clone();
        let mut ops = vec![FileOp::RenameBase(manifest.new_base(filename, options.rdb).name.clone())];
        let mut moved = None;
        if let Some(incr) = &mut self.current {
            let is_temp = self.state == State::WaitRewrite;
            let last = if is_temp { Some(manifest.new_incr(filename)) } else { manifest.last_incr() };
            let name = last.map(|file| file.name.clone()).unwrap_or_default();
            if options.moves {
                moved = Some(dir.link_or_copy(&mut incr.file, &name).map_err(failed(Step::MoveIncr, &name))?);
            } else if is_temp {
                ops.push(FileOp::RenameIncr(name));
            }
        }
        manifest.retire_incrs(self.current.is_some());
        if options.moves {
            // Do not delete the files in the old directory. They form a complete AOF that a server may still start
            // from.
            manifest.take_obsolete();
        }
        // The replaced files stay listed until the new manifest is durable, so that a start after a crash deletes them.
        ops.extend(self.ops_to_write(&manifest));
        let dropped = if options.removes_obsolete { manifest.take_obsolete() } else { Vec::new() };
        if !dropped.is_empty() {
            ops.push(FileOp::UnlistObsolete(manifest.to_text()));
        }
        self.prepare(manifest, dropped, ManifestChange::NewBase { end, moved });
        Ok(ops)
    }

    /// Records the outcome of the prepared update. Returns the files that the caller may now delete.
    pub fn on_updated(&mut self, outcome: UpdateOutcome, dir: &mut impl AofDir<File = F>) -> Vec<super::File> {
        let Some(Update { manifest, dropped, change }) = self.update.take() else { return Vec::new() };
        if outcome == UpdateOutcome::Unchanged {
            if let ManifestChange::NewIncr(file) | ManifestChange::NewBase { moved: Some(file), .. } = change {
                dir.discard(file);
            }
            return Vec::new();
        }
        self.manifest = manifest;
        let mut base_end = self.pending_dir_sync.take().unwrap_or(0).max(self.base_end);
        match change {
            ManifestChange::None => {}
            ManifestChange::NewIncr(file) => self.switch_to_incr(file, dir),
            ManifestChange::NewBase { end, moved } => {
                base_end = end;
                self.switch_to_base(moved, dir);
            }
        }
        if outcome == UpdateOutcome::NotSynced {
            self.pending_dir_sync = Some(base_end);
            // The old manifest may return, so its files stay until a later update drops them.
            self.manifest.obsolete.extend(dropped);
            return Vec::new();
        }
        self.base_end = base_end;
        self.advance_synced();
        dropped
    }

    fn switch_to_incr(&mut self, file: F, dir: &mut impl AofDir<File = F>) {
        let current = self.current.as_mut().expect("the AOF stays on during an update");
        let before = std::mem::replace(current, IncrState::new(file, self.end_offset));
        self.needs_select = true;
        if self.buffer.is_empty() {
            dir.close(before.file, AofOffset(self.end_offset));
        } else {
            self.previous = Some(before);
        }
    }

    fn switch_to_base(&mut self, moved: Option<F>, dir: &mut impl AofDir<File = F>) {
        let written = self.written_offset().0;
        // Without a current file, this was a rewrite of a disabled AOF.
        let Some(incr) = &mut self.current else { return };
        if let Some(previous) = self.previous.take() {
            // The new base file holds the changes not yet written to the previous INCR file.
            self.buffer.drain(..incr.start.saturating_sub(written) as usize);
            dir.close(previous.file, AofOffset(incr.start));
        }
        if let Some(file) = moved {
            let old_file = std::mem::replace(&mut incr.file, file);
            match self.state {
                State::WaitRewrite => dir.discard(old_file),
                _ => dir.close(old_file, AofOffset(incr.start)),
            }
        }
        self.state = State::On;
    }
}

/// State transitions.
impl<F> Journal<F> {
    /// Sets the in-memory manifest to the one found on disk. No file is written until `open` is called.
    pub fn set_manifest(&mut self, manifest: Manifest) {
        self.manifest = manifest;
    }

    /// Marks all AOF files as obsolete (to be deleted), because the dataset is loaded from a newer RDB snapshot that
    /// supersedes them.
    pub fn mark_superseded(&mut self) {
        self.manifest.retire_all();
    }

    /// Opens the AOF at startup. The files in the manifest must hold the whole dataset, and `file` is the last of them.
    pub fn open(&mut self, file: F) {
        (self.base_end, self.synced) = (self.end_offset, self.end_offset);
        self.current = Some(IncrState::new(file, self.end_offset));
        self.needs_select = true;
        self.state = State::On;
    }

    /// Like [`Journal::open`], for a file whose contents may not be on the disk yet. They get an offset of their own,
    /// which is returned. Nothing is durable until a background fsync has reached it, and a failed one needs a rewrite.
    pub fn open_unsynced(&mut self, file: F) -> AofOffset {
        let start = self.end_offset;
        self.end_offset += 1;
        self.open(file);
        (self.base_end, self.synced) = (start, start);
        self.end_offset()
    }

    /// Enables the AOF. It is not valid until a rewrite has produced the first base file.
    pub fn switch_on(&mut self) {
        debug_assert!(self.state == State::Off && self.current.is_none());
        self.state = State::WaitRewrite;
        self.rewrite_offset = None;
    }

    /// Disables the AOF, dropping unwritten changes and any rewrite in progress. The files on disk remain a valid
    /// prefix of the log.
    pub fn switch_off(&mut self, dir: &mut impl AofDir<File = F>) {
        debug_assert!(self.update.is_none());
        if self.state == State::WaitRewrite {
            self.discard_temp_incr(dir);
        }
        self.buffer.clear();
        for incr in [self.previous.take(), self.current.take()].into_iter().flatten() {
            dir.close(incr.file, AofOffset(incr.start));
        }
        self.rewrite_offset = None;
        self.state = State::Off;
        // Changes made while the AOF is disabled are not logged. Advance the log's end offset past the fsynced offset,
        // so that those changes are not mistaken for durable ones.
        self.end_offset += 1;
    }

    /// Makes the new base file end at the current offset, so that the caller can fork a child to write it. Call this
    /// directly after the update of `prepare_rewrite`, if there is one.
    pub fn begin_rewrite(&mut self, filename: &str, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        match self.state {
            State::Off => {}
            State::WaitRewrite => {
                self.discard_temp_incr(dir);
                let name = temp_incr_name(filename).into_bytes();
                let file = dir.create(&name, &self.manifest).map_err(failed(Step::Create, &name))?;
                self.current = Some(IncrState::new(file, self.end_offset));
            }
            // The current INCR file is empty: it is new, or the previous one still has unwritten bytes. Everything
            // buffered so far will be written to the previous file.
            State::On => {
                debug_assert!(self.has_previous_tail() || self.added_to_current_incr() == 0);
                if let Some(incr) = &mut self.current {
                    incr.start = self.end_offset;
                }
            }
        }
        self.needs_select = true;
        self.rewrite_offset = Some(self.end_offset);
        if self.state == State::Off {
            // The AOF is disabled, so changes made after the fork are neither in the base file nor logged. Advance the
            // offset past the end of the base file, so that they are not mistaken for durable changes.
            self.end_offset += 1;
        }
        Ok(())
    }

    /// Abandons the rewrite. The existing files, if any, remain the valid AOF.
    pub fn abort_rewrite(&mut self, dir: &mut impl AofDir<File = F>) {
        self.rewrite_offset = None;
        if self.state == State::WaitRewrite {
            self.discard_temp_incr(dir);
        }
    }

    /// Discards the temporary INCR file and the buffer, which are useless without a base file.
    fn discard_temp_incr(&mut self, dir: &mut impl AofDir<File = F>) {
        self.buffer.clear();
        if let Some(incr) = self.current.take() {
            dir.discard(incr.file);
        }
    }
}

#[cfg(test)]
mod tests;
