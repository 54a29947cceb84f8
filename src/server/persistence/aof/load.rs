//! Loading the AOF, at startup and for DEBUG LOADAOF.
//!
//! Loads the base file (RDB or AOF format) and the INCR files in manifest order, verifies their checksums, handles a
//! truncated tail, and reports the location and cause of corruption.
//!
//! Invariants: a load either completes or fails, and a corrupt file is never modified. Only the last file may be
//! truncated, and only if `aof-load-truncated` allows it; the removed tail is saved to a separate file if there is
//! space. Zeros at the end of that file belong to the tail. An incomplete transaction is dropped entirely.
//!
//! Counterpart in C Redis: `loadAppendOnlyFiles`, `loadSingleAppendOnlyFile`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::{clock, files, fsync};
use redstart_store::aof::{
    Checksums, Chunk, Coverage, Damage, Fault, ReadError, Reader, RunningChecksum, Verifier, repair,
};
use redstart_store::config::Config;
use redstart_store::rdb;

use super::super::DataSource;
use super::super::load::LoadAbort;
use super::super::rdb::create;
use super::incr_file::{IncrFile, LoadedChecksums, checksum_path};
use super::replay::Replay;
use crate::Server;

/// The outcome of loading the AOF.
#[derive(Debug)]
pub(in crate::persistence) enum AofLoadOutcome {
    /// The manifest lists no files, or only empty ones.
    Empty,
    /// The AOF was loaded. Holds the checksum state of the last file.
    Loaded(Option<LoadedChecksums>),
    /// A shutdown request interrupted the load.
    Interrupted,
}

/// Reads the checksum file for `path`. Returns `None` if checksums are disabled, or the file is missing or
/// unreadable.
fn read_aof_checksums(config: &Config, path: &Path) -> Option<Checksums> {
    if !config.aof_checksum {
        return None;
    }
    let checksum_file = checksum_path(path);
    let bytes = match std::fs::read(&checksum_file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        other => other.map_err(|error| reason(&error)),
    };
    match bytes.and_then(|bytes| Checksums::parse(&bytes).map_err(|error| error.to_string())) {
        Ok(sums) => {
            if sums.damaged() > 0 {
                log::warn!(
                    "{} checksum records in {} are corrupt and are ignored, so parts of the AOF are not verified.",
                    sums.damaged(),
                    checksum_file.display()
                );
            }
            Some(sums)
        }
        Err(error) => {
            log::warn!("The checksums in {} cannot be read: {error}. Loading without them.", checksum_file.display());
            None
        }
    }
}

/// Returns the offset at which the zeros at the end of `start..end` begin, or `end` if there are none.
///
/// A power failure leaves such zeros if the file's length reached the disk but its last blocks did not. They are never
/// part of a complete command, which ends with a newline.
pub(super) fn zero_tail_start(
    read_exact_at: impl Fn(&mut [u8], u64) -> io::Result<()>,
    start: u64,
    mut end: u64,
) -> io::Result<u64> {
    let mut buffer = vec![0; 64 * 1024];
    while end > start {
        let from = end.saturating_sub(buffer.len() as u64).max(start);
        let piece = &mut buffer[..(end - from) as usize];
        read_exact_at(piece, from)?;
        if let Some(last) = piece.iter().rposition(|byte| *byte != 0) {
            return Ok(from + last as u64 + 1);
        }
        end = from;
    }
    Ok(end)
}

/// Returns the offset at which the loader stops reading `file`, and whether zeros follow that offset.
fn find_data_end(part: &Part<'_>, file: &File, begin: u64) -> io::Result<(u64, bool)> {
    let len = file.metadata()?.len();
    let end = if part.is_last { zero_tail_start(|piece, at| file.read_exact_at(piece, at), begin, len)? } else { len };
    // A base file is fsynced before it is used, so a power failure cannot leave it with zeros only.
    if end == 0 && part.is_base {
        return Ok((len, false));
    }
    if end < len {
        let (name, zeros) = (part.name.escape_ascii(), len - end);
        log::warn!("The AOF file {name} ends in {zeros} zero bytes, as after a power failure. It counts as truncated.");
    }
    Ok((end, end < len))
}

/// Truncates an AOF file with an incomplete tail at offset `valid`, if `aof-load-truncated` allows it. Saves the
/// removed bytes to a separate file.
fn truncate_aof_tail(config: &Config, part: &Part<'_>, path: &Path, valid: u64) -> Result<(), LoadAbort> {
    let name = part.name.escape_ascii();
    if !part.is_last {
        let mut text = format!(
            "Fatal error: the truncated file is not the last file. To replace {name}, restore a backup, or move the AOF \
             directory away and sync from another server."
        );
        if !part.is_base {
            text += " To keep only the writes before the damage, copy the AOF directory, and move the later INCR files \
                     out of it and delete their lines in the manifest.";
        }
        return Err(LoadAbort::Unloadable(text));
    }
    if !config.aof_load_truncated {
        let fix = "Back up the AOF and run redis-check-aof --fix <filename.manifest>, or start with \
            'aof-load-truncated yes'.";
        let loss = repair::excessive_loss(part.before + valid, part.total);
        let advice = loss.as_deref().unwrap_or(fix);
        return Err(LoadAbort::Unloadable(format!(
            "Unexpected end of file reading the append only file {name}. {advice}"
        )));
    }
    log::warn!("The AOF file {name} is incomplete at its end.");
    log::warn!("Truncating the AOF {name} at offset {valid}.");
    match save_tail(path, valid) {
        Ok(Some(kept)) => log::warn!("The truncated AOF tail was saved to {}.", kept.display()),
        Ok(None) => {}
        // Continue anyway: a full disk is the usual cause of an incomplete tail, and must not prevent startup.
        Err(error) => log::warn!("Discarding the incomplete AOF tail: it can't be backed up: {}.", reason(&error)),
    }
    let file = File::options().write(true).open(path);
    let truncated = file.and_then(|file| file.set_len(valid).and_then(|()| fsync::all(&file)));
    truncated
        .map_err(|error| LoadAbort::Unloadable(format!("Error truncating the AOF file {name}: {}", reason(&error))))?;
    log::warn!("AOF {name} loaded anyway because aof-load-truncated is enabled");
    Ok(())
}

impl Server {
    /// Loads the files in the manifest. On error, the details have already been logged.
    pub(in crate::persistence) fn load_append_only_files(&mut self, serve: bool) -> Result<AofLoadOutcome, String> {
        let manifest = self.persistence.aof.journal.manifest();
        let has_base = manifest.base.is_some();
        let names: Vec<Vec<u8>> = manifest.to_load().map(|file| file.name.clone()).collect();
        let mut sizes = Vec::new();
        for name in &names {
            let path = self.persistence.aof.path_to_load(name);
            let size = self.diagnostics.aof_file_size(&self.config, &path);
            sizes.push(size.map_err(|error| {
                log::warn!("Unable to obtain the AOF file {} length. stat: {}", name.escape_ascii(), reason(&error));
                UNREADABLE.to_owned()
            })?);
        }
        let total: u64 = sizes.iter().sum();
        if total == 0 {
            return Ok(AofLoadOutcome::Empty);
        }
        self.persistence.source = DataSource::Aof;
        self.begin_loading(total);
        let mut checksums = None;
        let mut before = 0;
        for (i, name) in names.iter().enumerate() {
            let is_base = has_base && i == 0;
            // A failed write can leave a truncated INCR file followed only by empty ones. Treat it as the last file,
            // which may be truncated.
            let is_last = i + 1 == names.len() || !is_base && sizes[i + 1..].iter().all(|size| *size == 0);
            let part = Part { name, is_base, is_last, before, total, serve };
            match self.load_aof_file(part) {
                Ok(known) => checksums = known,
                Err(LoadAbort::Exit) => return Ok(AofLoadOutcome::Interrupted),
                Err(stop) => {
                    self.clear_loading_state();
                    return Err(stop.into_message().unwrap_or_else(|| UNREADABLE.to_owned()));
                }
            }
            if is_last && i + 1 < names.len() && checksums.is_some() && self.persistence.source != DataSource::Aof {
                // Reopening adjusts the checksums to the loaded data. Otherwise each start would report the same loss.
                if let Err(error) = IncrFile::reopen(self.persistence.aof.file_path(name), checksums, true) {
                    log::warn!("Can't update the checksums of {}: {}", name.escape_ascii(), reason(&error));
                }
            }
            before += sizes[i];
        }
        let aof = &mut self.persistence.aof;
        aof.aof_current_size = total;
        aof.aof_base_size = if has_base { sizes[0] } else { 0 };
        self.clear_loading_state();
        Ok(AofLoadOutcome::Loaded(checksums))
    }

    fn load_aof_file(&mut self, part: Part<'_>) -> Result<Option<LoadedChecksums>, LoadAbort> {
        let began = clock::monotonic_ns();
        let path = self.persistence.aof.path_to_load(part.name);
        let shown = part.name.escape_ascii().to_string();
        let fatal = |error: io::Error| {
            LoadAbort::Unloadable(format!(
                "Fatal error: can't open the append log file {shown} for reading: {}",
                reason(&error)
            ))
        };
        let mut file = File::open(&path).map_err(fatal)?;
        let mut magic = [0; 6];
        let is_snapshot = file.read_exact(&mut magic).is_ok() && rdb::is_snapshot(&magic);
        file.seek(SeekFrom::Start(0)).map_err(fatal)?;
        let mut begin = 0;
        if is_snapshot {
            let old_style = part.is_base && part.name == self.config.appendfilename.as_bytes();
            match old_style {
                true => log::info!("Reading the RDB preamble of the AOF"),
                false => log::info!("Reading the AOF's base file, which is an RDB file"),
            }
            begin = self.load_preamble(&path, file, part.serve).map_err(|stop| match stop {
                LoadAbort::Exit => LoadAbort::Exit,
                _ => LoadAbort::Unloadable(format!("Error reading the RDB base file {shown}, AOF loading aborted")),
            })?;
            if old_style {
                log::info!("Reading the remaining AOF tail...");
            }
            file = File::open(&path).map_err(fatal)?;
            file.seek(SeekFrom::Start(begin)).map_err(fatal)?;
        }
        let checksums = self.replay_aof_file(&part, &path, file, begin)?;
        let seconds = (clock::monotonic_ns() - began) as f64 / 1e9;
        let kind = if part.is_base { "base" } else { "incr" };
        log::info!("DB loaded from {kind} file {shown}: {seconds:.3} seconds");
        Ok(checksums)
    }

    /// Replays the commands of a file, starting at offset `begin`.
    fn replay_aof_file(
        &mut self,
        part: &Part<'_>,
        path: &Path,
        file: File,
        begin: u64,
    ) -> Result<Option<LoadedChecksums>, LoadAbort> {
        let stored = if begin == 0 { read_aof_checksums(&self.config, path) } else { None };
        // Set if another program has modified the file: the offset up to which the checksums still apply.
        let mut modified_at = None;
        let (data_end, has_zero_tail) = find_data_end(part, &file, begin).map_err(|error| unreadable(path, &error))?;
        let read_from = |file: File, at: u64| Reader::new(file.take(data_end.saturating_sub(at)), at);
        let mut reader = read_from(file, begin);
        if let Some(checksums) = &stored {
            reader = reader.verified(Verifier::new(checksums.clone()));
        }
        let mut replay = Replay::new(self, part.before, begin, part.serve);
        let end = loop {
            let at = reader.offset();
            match reader.next() {
                Ok(Chunk::Commands(commands)) => replay.run(self, part.name, commands)?,
                Ok(Chunk::Annotation(annotation)) => self.persistence.aof.on_loaded_annotation(annotation),
                Ok(Chunk::End) => break None,
                Err(ReadError::Truncated(fault)) => break Some(fault),
                Err(ReadError::Damaged(damage)) if is_externally_modified(path, stored.as_ref(), damage) => {
                    log::warn!(
                        "{} does not match its checksums from byte {} on: another program has modified it. \
                         Loading it without checksum verification.",
                        path.display(),
                        damage.from
                    );
                    let mut file = File::open(path).map_err(|error| unreadable(path, &error))?;
                    file.seek(SeekFrom::Start(at)).map_err(|error| unreadable(path, &error))?;
                    reader = read_from(file, at);
                    modified_at = Some(damage.from);
                }
                Err(error) => return Err(LoadAbort::Unloadable(report(part, path, begin, &error))),
            }
        };
        let coverage = reader.verifier().map(Verifier::coverage);
        if let Some(Coverage::Truncated { written, .. }) = coverage {
            report_short_file(path, written, reader.offset());
        }
        if replay.open_transaction().is_some() {
            log::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {}", part.name.escape_ascii());
        }
        let has_tail = has_zero_tail || replay.open_transaction().is_some();
        let torn = end.map(|fault: Fault| fault.offset).or(has_tail.then_some(reader.offset()));
        let is_cut = matches!(coverage, Some(Coverage::Truncated { .. }));
        self.persistence.aof.contradicts_checksums |= is_cut || modified_at.is_some();
        if torn.is_none() && !is_cut && modified_at.is_none() {
            let end = reader.offset();
            return Ok(stored.zip(reader.into_verifier()).map(|(checksums, verifier)| LoadedChecksums {
                checksum: verifier.running_checksum(),
                valid_len: checksums.bytes_up_to(end),
            }));
        }
        self.persistence.source = if is_cut { DataSource::ShortenedAof } else { DataSource::AlteredAof };
        let valid = replay.open_transaction().or(torn).unwrap_or(reader.offset());
        if torn.is_some() {
            truncate_aof_tail(&self.config, part, path, valid)?;
        }
        let Some(checksums) = stored else { return Ok(None) };
        let checksum = checksum_file_contents(path).map_err(|error| unreadable(path, &error))?;
        let verified = modified_at.map_or(valid, |modified_at: u64| modified_at.min(valid));
        let checksum = checksum.recorded_to(checksums.end_up_to(verified));
        Ok(Some(LoadedChecksums { checksum, valid_len: checksums.bytes_up_to(verified) }))
    }
}

/// The final log message when the AOF could not be loaded.
const UNREADABLE: &str = "The append only file could not be loaded and was not modified. Exiting.";

/// One file of the multi-part AOF that is being loaded.
struct Part<'a> {
    name: &'a [u8],
    is_base: bool,
    is_last: bool,
    /// Total size of the AOF files loaded before this one.
    before: u64,
    /// Total size of all files of the AOF.
    total: u64,
    /// Whether to serve clients during the load.
    serve: bool,
}

/// Copies the bytes after offset `valid` to a new file. Returns its path, or `None` if there are no such bytes.
fn save_tail(path: &Path, valid: u64) -> io::Result<Option<PathBuf>> {
    let mut file = File::open(path)?;
    if file.metadata()?.len() <= valid {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(valid))?;
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".cut-{valid}-{}", clock::wall_us() / 1_000_000));
    let kept = PathBuf::from(name);
    let mut out = create(&kept, &FileAccess::like(path))?;
    io::copy(&mut file, &mut out).and_then(|_| fsync::all(&out)).inspect_err(|_| _ = std::fs::remove_file(&kept))?;
    files::fsync_dir(files::parent_dir(&kept))?;
    Ok(Some(kept))
}

fn unreadable(path: &Path, error: &io::Error) -> LoadAbort {
    LoadAbort::Unloadable(format!("{}: {}", path.display(), reason(error)))
}

/// Returns true if the file looks restored or edited rather than corrupted. Modification times are not used, because
/// copies do not preserve them reliably.
fn is_externally_modified(path: &Path, checksums: Option<&Checksums>, damage: Damage) -> bool {
    let is_corruption = || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(damage.from))?;
        checksums.map_or(Ok(true), |checksums| checksums.is_corruption(damage, file))
    };
    // If the file cannot be read, treat it as corrupted and not as edited.
    !is_corruption().unwrap_or(true)
}

fn checksum_file_contents(path: &Path) -> io::Result<RunningChecksum> {
    let mut file = File::open(path)?;
    let mut checksum = RunningChecksum::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(checksum),
            n => checksum.update(&buffer[..n]),
        }
    }
}

/// Logs the details of a read error. Returns the final error message, which includes advice for the operator.
fn report(part: &Part<'_>, path: &Path, begin: u64, error: &ReadError) -> String {
    let name = part.name.escape_ascii();
    let valid = match error {
        ReadError::Io(error) => {
            return format!("Unrecoverable error reading the append only file {name}: {}", reason(error));
        }
        ReadError::Damaged(damage) => {
            report_damage(path, *damage);
            damage.from
        }
        ReadError::Truncated(fault) | ReadError::Format(fault) => {
            log::warn!("{error}");
            fault.offset
        }
    };
    let bad_format = format!("Bad file format reading the append only file {name}");
    if let Some(cause) = repair::text_conversion(&read_part(path, begin, repair::HEAD_BYTES).unwrap_or_default()) {
        return format!("{bad_format}: {cause}");
    }
    let loss = repair::excessive_loss(part.before + valid, part.total);
    if !matches!(error, ReadError::Damaged(_)) {
        let fix = "back up the AOF, and then run redis-check-aof --fix <filename.manifest>";
        return format!("{bad_format}: {}", loss.as_deref().unwrap_or(fix));
    }
    let fix = "Restore the file from a backup or a replica. 3) Make a backup, then run redis-check-aof --fix \
               <filename.manifest>, which truncates the file where the damage starts.";
    format!(
        "You can: 1) If the file was edited or restored on purpose, run redis-check-aof --accept <filename.manifest>, \
         which keeps it as it is. 2) {}",
        loss.as_deref().unwrap_or(fix)
    )
}

fn read_part(path: &Path, from: u64, len: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(from))?;
    file.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn report_short_file(path: &Path, written: u64, end: u64) {
    log::warn!(
        "{} is shorter than its checksums: they cover {written} bytes, but the file ends at byte {end}. This is normal \
         for a backup; otherwise the last writes have been lost.",
        path.display()
    );
}

fn report_damage(path: &Path, damage: Damage) {
    log::warn!("The append only file {} is damaged: {damage}.", path.display());
}
