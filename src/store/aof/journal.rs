//! The AOF state machine: tracks which file holds each change and up to which offset the log is durable.
//!
//! `Journal` handles enabling and disabling the AOF, starting and finishing a rewrite, moving to another directory, and
//! failed writes. It performs no I/O itself. The caller reports the results of writes, fsyncs and child processes, and
//! file operations go through `AofDir`, where any of them may fail.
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
    fn create(&mut self, name: &[u8]) -> io::Result<Self::File>;
    /// Renames a file that was created in this directory.
    fn rename(&mut self, file: &mut Self::File, name: &[u8]) -> io::Result<()>;
    /// Links or copies a file from another directory into this one. The new file is fsynced at least up to the same
    /// offset as the original. The caller may append to both files.
    fn link_or_copy(&mut self, file: &mut Self::File, name: &[u8]) -> io::Result<Self::File>;
    /// Renames the temporary base file of a rewrite to `name`.
    fn rename_base(&mut self, name: &[u8]) -> io::Result<()>;
    /// Atomically replaces the manifest. On error, the old manifest remains in place.
    fn write_manifest(&mut self, manifest: &Manifest) -> io::Result<()>;
    /// Fsyncs the directory, which makes all file names durable, including that of the manifest.
    fn sync_dir(&mut self) -> io::Result<()>;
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
    RenameBase,
    RenameIncr,
    MoveIncr,
    Manifest,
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
    /// Set if the manifest was replaced but the directory is not fsynced yet. Holds the value that `base_end` takes
    /// after that fsync.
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
        self.state == State::On && offset <= self.durable_offset()
    }

    /// Returns the highest durable offset. Meaningful only in `State::On`.
    fn durable_offset(&self) -> AofOffset {
        AofOffset(if self.needs_rewrite() { self.base_end } else { self.synced.max(self.base_end) })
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

    /// Returns true if the directory must be fsynced before further writes can count as durable.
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
    pub fn on_background_synced(&mut self, upto: AofOffset) {
        if self.current.as_ref().is_some_and(|incr| upto.0 > incr.start) {
            return self.on_synced(upto);
        }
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

    /// Records that the directory has been fsynced.
    pub fn on_dir_synced(&mut self, dir: &mut impl AofDir<File = F>) {
        let Some(base_end) = self.pending_dir_sync.take() else { return };
        self.base_end = self.base_end.max(base_end);
        // The new base file holds the changes not yet written to the previous INCR file, so drop them from the buffer.
        if let Some(start) = self.current.as_ref().map(|incr| incr.start).filter(|start| *start <= self.base_end)
            && let Some(previous) = self.previous.take()
        {
            self.buffer.drain(..start.saturating_sub(self.written_offset().0) as usize);
            dir.close(previous.file, AofOffset(start));
        }
        self.advance_synced();
    }

    /// Replaces the manifest with one that describes the same log contents.
    pub fn write_manifest(&mut self, manifest: Manifest, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        self.commit_manifest(manifest, self.base_end, dir)
    }

    /// Writes `manifest`, whose base file holds all changes up to `base_end`, and fsyncs the directory.
    fn commit_manifest(
        &mut self,
        manifest: Manifest,
        base_end: u64,
        dir: &mut impl AofDir<File = F>,
    ) -> Result<(), JournalError> {
        dir.write_manifest(&manifest).map_err(failed(Step::Manifest, b""))?;
        self.manifest = manifest;
        // A restart now reads the new manifest (barring a power failure), so it stays even if the fsync below fails.
        self.pending_dir_sync = Some(self.pending_dir_sync.unwrap_or(0).max(base_end));
        if dir.sync_dir().is_ok() {
            self.on_dir_synced(dir);
        }
        Ok(())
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

    /// Opens the AOF at startup. The files in `manifest` must hold the whole dataset, and `file` is the last of them.
    pub fn open(&mut self, manifest: Manifest, file: F, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        // Do not rewrite an unchanged manifest, so that the server can start on a full disk.
        if manifest != self.manifest {
            self.commit_manifest(manifest, self.end_offset, dir)?;
        }
        (self.base_end, self.synced) = (self.end_offset, self.end_offset);
        self.current = Some(IncrState::new(file, self.end_offset));
        self.needs_select = true;
        self.state = State::On;
        Ok(())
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

    /// Directs further changes to a new INCR file, so that the caller can fork a child to write the base file.
    /// `filename` is `appendfilename`.
    pub fn begin_rewrite(&mut self, filename: &str, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        match self.state {
            State::Off => {}
            State::WaitRewrite => {
                self.discard_temp_incr(dir);
                let name = temp_incr_name(filename).into_bytes();
                let file = dir.create(&name).map_err(failed(Step::Create, &name))?;
                self.current = Some(IncrState::new(file, self.end_offset));
            }
            // The previous INCR file still has unwritten bytes, so the current INCR file is still empty. Reuse the
            // current file for this rewrite. Everything buffered so far will be written to the previous file.
            State::On if self.has_previous_tail() => {
                if let Some(incr) = &mut self.current {
                    incr.start = self.end_offset;
                }
            }
            State::On => self.open_new_incr(filename, dir)?,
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

    fn open_new_incr(&mut self, filename: &str, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        let mut manifest = self.manifest.clone();
        let name = manifest.new_incr(filename).name.clone();
        let file = dir.create(&name).map_err(failed(Step::Create, &name))?;
        if let Err(failure) = self.write_manifest(manifest, dir) {
            dir.discard(file);
            return Err(failure);
        }
        let before = self.current.replace(IncrState::new(file, self.end_offset));
        match before {
            Some(incr) if self.buffer.is_empty() => dir.close(incr.file, AofOffset(self.end_offset)),
            rest => self.previous = rest,
        }
        Ok(())
    }

    /// Installs the base file that the child has written, so that a restart loads it and the INCR files after it. `rdb`
    /// is true if the base is in RDB format. `moves` is true if `dir` is not the directory of the current INCR file.
    ///
    /// Returns false if the rewrite was abandoned in the meantime.
    pub fn finish_rewrite(
        &mut self,
        (filename, rdb, moves): (&str, bool, bool),
        dir: &mut impl AofDir<File = F>,
    ) -> Result<bool, JournalError> {
        let Some(from) = self.rewrite_offset.take() else { return Ok(false) };
        let mut manifest = self.manifest.clone();
        let base = manifest.new_base(filename, rdb).name.clone();
        dir.rename_base(&base).map_err(failed(Step::RenameBase, &base))?;
        let mut moved_file = None;
        if let Some(incr) = &mut self.current {
            let is_temp = self.state == State::WaitRewrite;
            let last = if is_temp { Some(manifest.new_incr(filename)) } else { manifest.last_incr() };
            let name = last.map(|file| file.name.clone()).unwrap_or_default();
            if moves {
                moved_file = Some(dir.link_or_copy(&mut incr.file, &name).map_err(failed(Step::MoveIncr, &name))?);
            } else if is_temp {
                dir.rename(&mut incr.file, &name).map_err(failed(Step::RenameIncr, &name))?;
            }
        }
        manifest.retire_incrs(self.current.is_some());
        if moves {
            // Do not delete the files in the old directory. They form a complete AOF that a server may still start
            // from.
            manifest.take_obsolete();
        }
        if let Err(failure) = self.commit_manifest(manifest, from, dir) {
            moved_file.into_iter().for_each(|file| dir.discard(file));
            return Err(failure);
        }
        if let (Some(incr), Some(file)) = (&mut self.current, moved_file) {
            let old_file = std::mem::replace(&mut incr.file, file);
            match self.state {
                State::WaitRewrite => dir.discard(old_file),
                _ => dir.close(old_file, AofOffset(incr.start)),
            }
        }
        if self.state == State::WaitRewrite {
            self.state = State::On;
        }
        Ok(true)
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

    /// Removes the obsolete files from the manifest. Returns the files that the caller may now delete, which
    /// are none unless the new manifest is durable.
    pub fn take_obsolete(&mut self, dir: &mut impl AofDir<File = F>) -> Result<Vec<super::File>, JournalError> {
        let mut manifest = self.manifest.clone();
        let obsolete = manifest.take_obsolete();
        if obsolete.is_empty() || self.needs_dir_sync() {
            return Ok(Vec::new());
        }
        self.write_manifest(manifest, dir)?;
        // If the directory fsync failed, the old manifest may still be the one on disk, so the obsolete files are not
        // deleted. This only wastes disk space.
        Ok(if self.needs_dir_sync() { Vec::new() } else { obsolete })
    }
}

#[cfg(test)]
mod tests;
