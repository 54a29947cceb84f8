//! [`Journal`]: what the append only file has taken in, in which file it is, and up to where a start would find it.
//!
//! *Duty:* switching on and off, beginning and ending a rewrite, moving to another folder, what becomes of changes that
//! the disk refuses. *Does not know:* files, clocks, children: it is told what has come of a write, a sync or a child,
//! and asks a [`Folder`] for the rest, whose every answer may be an error.
//! *Invariants:* whatever the order of events, what the manifest on disk names is the history from its beginning to
//! some point, without a gap and nothing twice; and [`Journal::holds`] says yes only of points before that one, whose
//! bytes are synced. What belongs to one increment goes with it, and a point of the history never means another one.
//! *Counterpart in C Redis:* `server.aof_state`, `aof_buf`, `aof_manifest`; `rewriteAppendOnlyFileBackground`,
//! `backgroundRewriteDoneHandler`.
//!
//! ```text
//!  history    0 ─────────── covered ──────── begins ─── written ────── fed
//!             │ in the base │ older increments │  growing  │   buffer   │
//!
//!  Off ──switch_on──> WaitRewrite ──the first base is whole──> On ──switch_off──> Off
//! ```

use std::io;

use super::manifest::{Manifest, temp_incr_name};

/// "Up to here" in the history of changes: what a reply, a WAITAOF or a replica's acknowledgement waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AofOffset(pub u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Off,
    On,
    /// Switched on while the server runs: the file counts once the first rewrite is done.
    WaitRewrite,
}

/// Where the files are. A name is one of the manifest's.
pub trait AofDir {
    type File;

    /// Makes an empty file to be appended to. Whatever has its name is in no manifest.
    fn create(&mut self, name: &[u8]) -> io::Result<Self::File>;
    /// Gives a file that was made here another name.
    fn rename(&mut self, file: &mut Self::File, name: &[u8]) -> io::Result<()>;
    /// Puts a file of another folder into this one too, synced as far as that one is. Both can be appended to.
    fn link_or_copy(&mut self, file: &mut Self::File, name: &[u8]) -> io::Result<Self::File>;
    /// Gives the base that a rewrite has made its name.
    fn rename_base(&mut self, name: &[u8]) -> io::Result<()>;
    /// Puts a whole manifest in the place of the old one. An error: the old one is still there.
    fn write_manifest(&mut self, manifest: &Manifest) -> io::Result<()>;
    /// Brings all names to disk, the manifest's too.
    fn sync_dir(&mut self) -> io::Result<()>;
    /// Syncs and closes a file that grows no more, and has [`Journal::on_background_synced`] or [`Journal::refused`] called.
    fn close(&mut self, file: Self::File, upto: AofOffset);
    /// Removes a file that no manifest names.
    fn discard(&mut self, file: Self::File);
}

/// What could not be done, and to which file.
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

/// An increment, and what is owed to it.
#[derive(Debug)]
struct IncrState<F> {
    file: F,
    /// Where in the history it begins, and up to where it is synced.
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
    /// The increment that grows.
    current: Option<IncrState<F>>,
    /// The one before it, while the disk refuses what it still lacks. The buffer begins with that.
    previous: Option<IncrState<F>>,
    /// Changes that are in no file yet.
    buffer: Vec<u8>,
    /// Where in the history the buffer ends. It goes on while there is no file, and never back.
    end_offset: u64,
    /// The base on disk holds all up to here.
    base_end: u64,
    /// All up to here is in files that are synced, one behind the other.
    synced: u64,
    /// The kernel could not sync what was written up to here, and may have forgotten it: only a base helps.
    sync_failed_upto: u64,
    /// The base that a child writes holds the history up to here.
    rewrite_offset: Option<u64>,
    /// The manifest was replaced, but the folder is not synced. When it is, the base counts up to here.
    pending_dir_sync: Option<u64>,
    /// Whoever reads on here knows nothing of what stands before it, not even which database is selected.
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

/// What there is, and what is promised.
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

    pub fn buffer(&self) -> &Vec<u8> {
        &self.buffer
    }

    /// The end of the history: who waits for this waits for all that has happened.
    pub fn end_offset(&self) -> AofOffset {
        AofOffset(self.end_offset)
    }

    /// Up to where the files hold the history, as far as the buffer is concerned.
    pub fn written_offset(&self) -> AofOffset {
        AofOffset(self.end_offset - self.buffer.len() as u64)
    }

    /// Whether a start from the disk, even after a power failure, has all up to this point.
    pub fn is_durable(&self, offset: AofOffset) -> bool {
        self.state == State::On && offset <= self.durable_offset()
    }

    /// The last point that is held while the file is on.
    fn durable_offset(&self) -> AofOffset {
        AofOffset(if self.needs_rewrite() { self.base_end } else { self.synced.max(self.base_end) })
    }

    /// A part of what was written may be gone: everything is to be written anew.
    pub fn needs_rewrite(&self) -> bool {
        self.state == State::On && self.sync_failed_upto > self.base_end
    }

    /// The files before the one that grows are on disk as a whole, as far as they count.
    pub fn earlier_files_synced(&self) -> bool {
        self.state == State::WaitRewrite || self.is_synced_to_current_incr()
    }

    fn is_synced_to_current_incr(&self) -> bool {
        self.current.as_ref().is_none_or(|incr| self.synced.max(self.base_end) >= incr.start)
    }

    /// The folder must be synced before anything in it counts.
    pub fn needs_dir_sync(&self) -> bool {
        self.pending_dir_sync.is_some()
    }
}

/// Changes on their way to the disk.
impl<F> Journal<F> {
    /// Takes changes in: `write` adds them to the buffer.
    #[inline]
    pub fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.buffer.len();
        write(&mut self.buffer);
        self.end_offset += (self.buffer.len() - before) as u64;
    }

    /// Whether what is taken in next must say which database it is about. True once.
    #[inline]
    pub fn take_needs_select(&mut self) -> bool {
        std::mem::take(&mut self.needs_select)
    }

    /// The increment before the one that grows, and what it lacks. Nothing may be appended to the other before that is
    /// written: there would be a gap.
    pub fn previous_tail(&mut self) -> Option<(&mut F, &[u8])> {
        let start = self.current.as_ref()?.start;
        let tail_len = start.saturating_sub(self.written_offset().0) as usize;
        self.previous.as_mut().map(|incr| (&mut incr.file, &self.buffer[..tail_len]))
    }

    pub fn has_previous_tail(&self) -> bool {
        self.previous.is_some()
    }

    /// So many bytes of [`Journal::rest`] have been appended, fewer than all after an error.
    pub fn on_previous_tail_written(&mut self, bytes: usize, dir: &mut impl AofDir<File = F>) {
        let Some(start) = self.current.as_ref().map(|incr| incr.start) else { return };
        self.buffer.drain(..bytes);
        if self.written_offset().0 >= start
            && let Some(previous) = self.previous.take()
        {
            dir.close(previous.file, AofOffset(start));
        }
    }

    /// Takes all changes out, to be appended to the file that grows; `spare` is the next buffer.
    pub fn take_buffer(&mut self, spare: Vec<u8>) -> Vec<u8> {
        debug_assert!(spare.is_empty() && !self.has_previous_tail());
        std::mem::replace(&mut self.buffer, spare)
    }

    /// An empty buffer to be used again, if there is nothing in the one that there is.
    pub fn reuse(&mut self, spare: Vec<u8>) {
        if self.buffer.is_empty() {
            self.buffer = spare;
        }
    }

    /// Of what was taken out, so many bytes are in the file; what is missing comes before what was taken in since.
    pub fn on_appended(&mut self, taken: &[u8], bytes: usize) {
        if bytes < taken.len() {
            self.buffer.splice(..0, taken[bytes..].iter().copied());
        }
    }

    /// The increment that grows is synced up to here.
    pub fn on_synced(&mut self, upto: AofOffset) {
        if let Some(incr) = &mut self.current {
            incr.synced = incr.synced.max(upto.0);
        }
        self.advance_synced();
    }

    /// The other thread has synced what it was given: an increment that was closed, or the one that grows.
    pub fn on_background_synced(&mut self, upto: AofOffset) {
        if self.current.as_ref().is_some_and(|incr| upto.0 > incr.start) {
            return self.on_synced(upto);
        }
        self.synced = self.synced.max(upto.0);
        self.advance_synced();
    }

    /// What is synced in the file that grows counts when nothing is missing before it.
    fn advance_synced(&mut self) {
        let incr = self.current.as_ref().map_or(0, |incr| incr.synced);
        if self.pending_dir_sync.is_none() && self.is_synced_to_current_incr() {
            self.synced = self.synced.max(incr).max(self.base_end);
        }
    }

    /// A sync of what was written up to here has failed. `false`: that was in a file which no longer matters.
    pub fn on_sync_failed(&mut self, upto: AofOffset) -> bool {
        self.sync_failed_upto = self.sync_failed_upto.max(upto.0);
        match self.state {
            State::Off => false,
            State::On => self.needs_rewrite(),
            State::WaitRewrite => self.current.as_ref().is_some_and(|incr| upto.0 > incr.start),
        }
    }

    /// The folder has been synced.
    pub fn on_dir_synced(&mut self, dir: &mut impl AofDir<File = F>) {
        let Some(base_end) = self.pending_dir_sync.take() else { return };
        self.base_end = self.base_end.max(base_end);
        // The base has what the older increment lacks.
        if let Some(start) = self.current.as_ref().map(|incr| incr.start).filter(|start| *start <= self.base_end)
            && let Some(previous) = self.previous.take()
        {
            self.buffer.drain(..start.saturating_sub(self.written_offset().0) as usize);
            dir.close(previous.file, AofOffset(start));
        }
        self.advance_synced();
    }

    /// Puts another manifest in the place of the one that there is; both name the same history.
    pub fn write_manifest(&mut self, manifest: Manifest, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        self.commit_manifest(manifest, self.base_end, dir)
    }

    /// The manifest's base holds all up to `covered`.
    fn commit_manifest(
        &mut self,
        manifest: Manifest,
        base_end: u64,
        dir: &mut impl AofDir<File = F>,
    ) -> Result<(), JournalError> {
        dir.write_manifest(&manifest).map_err(failed(Step::Manifest, b""))?;
        self.manifest = manifest;
        // From here on the new one is what a start reads, unless the power fails. There is no way back.
        self.pending_dir_sync = Some(self.pending_dir_sync.unwrap_or(0).max(base_end));
        if dir.sync_dir().is_ok() {
            self.on_dir_synced(dir);
        }
        Ok(())
    }
}

/// The steps between the states.
impl<F> Journal<F> {
    /// What was found in the folder. Nothing of it is written to until it is opened.
    pub fn set_manifest(&mut self, manifest: Manifest) {
        self.manifest = manifest;
    }

    /// The data are loaded from elsewhere, where they went on: no start reads these files any more.
    pub fn mark_superseded(&mut self) {
        self.manifest.retire_all();
    }

    /// A start: all that is in memory is in the files that `manifest` names, of which `file` is the last.
    pub fn open(&mut self, manifest: Manifest, file: F, dir: &mut impl AofDir<File = F>) -> Result<(), JournalError> {
        // A full disk is no reason not to start: what is there can be read, and takes up no more.
        if manifest != self.manifest {
            self.commit_manifest(manifest, self.end_offset, dir)?;
        }
        (self.base_end, self.synced) = (self.end_offset, self.end_offset);
        self.current = Some(IncrState::new(file, self.end_offset));
        self.needs_select = true;
        self.state = State::On;
        Ok(())
    }

    /// From now on a file is wanted, and there is none before a rewrite has made it.
    pub fn switch_on(&mut self) {
        debug_assert!(self.state == State::Off && self.current.is_none());
        self.state = State::WaitRewrite;
        self.rewrite_offset = None;
    }

    /// The end of the file. What the disk did not take is given up with it, and so is a base under way: what is there
    /// stays a whole history up to here.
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
        // What happens without it is on no disk, so it is no point of what was.
        self.end_offset += 1;
    }

    /// What happens from here on is in another increment, and a child may be born that writes the base before it.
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
            // The file that grows is empty still: it begins here, and the one before it takes the rest.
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
            // What comes now is not in the base, and nobody takes it in.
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

    /// The child has written a base; it and the increments behind it become what a start reads. `rdb`: it is a
    /// snapshot. `moves`: `folder` is another one than that in which the increment was begun.
    /// `false`: nobody waits for it any more.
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
            // What is left behind there is whole, and somebody may start with it.
            manifest.take_history();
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

    /// There will be no base. The files that are there are the history still, if there were any.
    pub fn abort_rewrite(&mut self, dir: &mut impl AofDir<File = F>) {
        self.rewrite_offset = None;
        if self.state == State::WaitRewrite {
            self.discard_temp_incr(dir);
        }
    }

    /// An increment without a base before it is worth nothing.
    fn discard_temp_incr(&mut self, dir: &mut impl AofDir<File = F>) {
        self.buffer.clear();
        if let Some(incr) = self.current.take() {
            dir.discard(incr.file);
        }
    }

    /// Takes what no start reads out of the manifest. The files may be removed when that is on disk.
    pub fn take_history(&mut self, dir: &mut impl AofDir<File = F>) -> Result<Vec<super::File>, JournalError> {
        let mut manifest = self.manifest.clone();
        let history = manifest.take_history();
        if history.is_empty() || self.needs_dir_sync() {
            return Ok(Vec::new());
        }
        self.write_manifest(manifest, dir)?;
        // Else they are left behind, which costs room and nothing else.
        Ok(if self.needs_dir_sync() { Vec::new() } else { history })
    }
}

#[cfg(test)]
mod tests;
