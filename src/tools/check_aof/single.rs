//! Checks one file of an AOF and truncates it on request.
//!
//! Checks the checksums, the RDB preamble and the commands, in that order. With the user's confirmation, truncates the
//! file and rewrites its checksums.
//!
//! Invariants: a file is truncated only between commands and never inside MULTI. The tail is saved to a separate file
//! first, unless the user was warned that this is not possible. No server uses the AOF during the truncation. The
//! checksums match the file again before success is reported.
//!
//! Counterpart in C Redis: `checkSingleAof`, `processAnnotations`.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use redstart_base::num;
use redstart_os::sys::file_lock::FileLock;
use redstart_os::sys::fsync;
use redstart_store::aof::checksum::{Coverage, Damage};
use redstart_store::aof::repair;
use redstart_store::aof::timeline::GAP;

use super::checksums::{self, ChecksumStatus};
use super::scan::{Command, Event, Scan};
use super::{Check, CheckError, Mode, Verdict, truncate};
use crate::check_dump::{self, Extra, Intact};
use crate::{printable, reason};

/// The maximum number of commands printed in a list of commands that the server would refuse, or that lie in a damaged
/// part of the file.
const MAX_LISTED: usize = 10;

/// The file that is being checked.
struct CheckedFile<'n> {
    name: String,
    path: &'n Path,
    file: File,
    size: u64,
    last: bool,
    checksums: ChecksumStatus,
}

/// The result of scanning the commands of a file.
struct ScanResult {
    /// The offset up to which the file is valid.
    valid_up_to: u64,
    /// The offset of the first annotation after the `--truncate-to-timestamp` time.
    later_annotation: Option<u64>,
    refused: u64,
    /// The number of readable commands after `valid_up_to`.
    lost: u64,
}

impl Check<'_> {
    /// Checks the file at `path`, which is shown as `name` in messages.
    pub(super) fn check_file(
        &mut self,
        name: &[u8],
        path: &Path,
        last: bool,
        preamble: bool,
    ) -> Result<Verdict, CheckError> {
        let mut aof = self.open(name, path, last, preamble)?;
        self.coverage.on_file(&aof.file);
        if aof.size == 0
            && !matches!(aof.checksums, ChecksumStatus::Intact(Coverage::Truncated { .. }) | ChecksumStatus::Overruled)
        {
            self.require_coverage(&aof, false)?;
            return Ok(Verdict::Empty);
        }
        let rdb = if preamble { self.check_preamble(&mut aof, name)? } else { Intact { end: 0, is_loadable: true } };
        self.refused += u64::from(!rdb.is_loadable);
        let scanned = self.scan_commands(&mut aof, rdb.end)?;
        if let (Some(at), Mode::Timestamp(timestamp)) = (scanned.later_annotation, self.mode) {
            return self.truncate_to(&mut aof, at, timestamp);
        }
        let diff = aof.size - scanned.valid_up_to;
        if let (0, Mode::Timestamp(timestamp)) = (diff, self.mode) {
            self.require_coverage(&aof, false)?;
            writeln!(self.out, "Truncate nothing in AOF {} to timestamp {timestamp}", aof.name)?;
        } else {
            let CheckedFile { name, size, .. } = &aof;
            let ScanResult { valid_up_to, .. } = scanned;
            let line = self.line;
            writeln!(
                self.out,
                "AOF analyzed: filename={name}, size={size}, ok_up_to={valid_up_to}, ok_up_to_line={line}, diff={diff}"
            )?;
        }
        if diff > 0 {
            self.reject_converted_file(&aof, rdb.end)?;
            return self.report_or_fix(&mut aof, &scanned);
        }
        self.earlier_bytes += aof.size;
        self.refused += scanned.refused;
        let verdict = self.finish_well_formed(&mut aof, &scanned)?;
        Ok(if rdb.is_loadable { verdict } else { Verdict::UnloadablePreamble })
    }

    fn open<'n>(
        &mut self,
        name: &[u8],
        path: &'n Path,
        last: bool,
        preamble: bool,
    ) -> Result<CheckedFile<'n>, CheckError> {
        let write = !matches!(self.mode, Mode::Check | Mode::Accept);
        let mut file = match OpenOptions::new().read(true).write(write).open(path) {
            Ok(file) => file,
            Err(error) => {
                return self.fail(format_args!("Cannot open file {}: {}, aborting...", path.display(), reason(&error)));
            }
        };
        // As in the server, a file with an RDB preamble relies on the RDB's own checksum.
        let inspected = if preamble { Ok(ChecksumStatus::Absent) } else { checksums::inspect(path, &mut file) };
        let inspected = if self.mode == Mode::Accept { inspected.map(ChecksumStatus::overruled) } else { inspected };
        // Read the file size after verifying the checksums. A running server writes data before its checksums, so the
        // size then includes all data that the checksums cover.
        match inspected.and_then(|seal| Ok((seal, file.metadata()?.len()))) {
            Ok((checksums, size)) => Ok(CheckedFile { name: printable(name), path, file, size, last, checksums }),
            Err(error) => self.unreadable(&printable(name), &error),
        }
    }

    fn unreadable<T>(&mut self, name: &str, error: &io::Error) -> Result<T, CheckError> {
        self.fail(format_args!("Failed to read from AOF {name}: {}, aborting...", reason(error)))
    }

    /// Checks the RDB preamble and returns its end offset and whether it can be loaded.
    fn check_preamble(&mut self, aof: &mut CheckedFile<'_>, name: &[u8]) -> Result<Intact, CheckError> {
        if let Err(error) = aof.file.seek(SeekFrom::Start(0)) {
            return self.unreadable(&aof.name, &error);
        }
        let extra = Extra { is_aof_base: true, ..Extra::default() };
        let checked = check_dump::check_rdb(&aof.file, Some(aof.size), name, extra, self.check_libraries, self.out)?;
        let Some(rdb) = checked else {
            return self.fail(format_args!("RDB preamble of AOF file is not sane, aborting."));
        };
        let state = if rdb.is_loadable { "is OK" } else { "cannot be loaded" };
        writeln!(self.out, "RDB preamble {state}, proceeding with AOF tail...")?;
        Ok(rdb)
    }

    /// Scans the commands and prints any errors.
    fn scan_commands(&mut self, aof: &mut CheckedFile<'_>, begin: u64) -> Result<ScanResult, CheckError> {
        if let Err(error) = aof.file.seek(SeekFrom::Start(begin)) {
            return self.unreadable(&aof.name, &error);
        }
        let path = aof.path.display().to_string();
        let mut scan = Scan::new(GrowingFile(&aof.file), begin, aof.size, self.line, path);
        let trusted = aof.checksums.trusted_up_to();
        let mut scanned = ScanResult { valid_up_to: begin, later_annotation: None, refused: 0, lost: 0 };
        let (mut damaged_commands, mut line) = (Vec::new(), self.line);
        let end = loop {
            let event = match scan.next() {
                Ok(event) => event,
                Err(error) => return self.unreadable(&aof.name, &error),
            };
            if scan.valid_up_to <= trusted && scan.valid_up_to != scanned.valid_up_to {
                (scanned.valid_up_to, scanned.lost) = (scan.valid_up_to, 0);
                line = scan.valid_up_to_line;
            }
            match event {
                Event::Command(command) => {
                    scanned.lost += 1;
                    if let ChecksumStatus::Damaged(Damage { from, to }) = aof.checksums
                        && (from..to).contains(&command.at)
                    {
                        damaged_commands.push(command);
                        damaged_commands.truncate(MAX_LISTED + 1);
                    } else if let Some(why) = self.validator.load_error(&command) {
                        scanned.refused += 1;
                        self.warn_of_refusal(aof, &command, &why, scanned.refused)?;
                    }
                }
                Event::Annotation { at, line } if self.is_later(&line)? => {
                    scanned.later_annotation = Some(at);
                    return Ok(scanned);
                }
                Event::Annotation { .. } => {}
                end => break end,
            }
        };
        self.line = if scan.valid_up_to <= trusted { scan.line } else { line };
        let error = scan.error.take();
        aof.size = aof.size.max(scanned.valid_up_to);
        if end == Event::BadFormat {
            writeln!(self.out, "AOF {} format error", aof.name)?;
        }
        if let Some(error) = error {
            writeln!(self.out, "{error}")?;
        }
        if matches!(aof.checksums, ChecksumStatus::Damaged(_)) {
            self.print_damage(aof)?;
            self.print_damaged_commands(&damaged_commands)?;
            if end == Event::End && scan.valid_up_to >= aof.size {
                let name = &aof.name;
                writeln!(
                    self.out,
                    "AOF {name} is well-formed. If it was edited or restored, --accept keeps all of it and \
                     replaces its checksums."
                )?;
            }
        }
        Ok(scanned)
    }

    fn warn_of_refusal(
        &mut self,
        aof: &CheckedFile<'_>,
        command: &Command,
        why: &str,
        count: u64,
    ) -> Result<(), CheckError> {
        let name = &aof.name;
        match count.cmp(&(MAX_LISTED as u64 + 1)) {
            std::cmp::Ordering::Less => {
                writeln!(
                    self.out,
                    "Warning: the server would refuse to load AOF {name} at byte {}: {why}",
                    command.at
                )?;
            }
            std::cmp::Ordering::Equal => writeln!(self.out, "Warning: more commands would be refused in AOF {name}")?,
            std::cmp::Ordering::Greater => {}
        }
        Ok(())
    }

    /// Returns true if `line` is a timestamp annotation later than the time that the user gave.
    fn is_later(&mut self, line: &[u8]) -> Result<bool, CheckError> {
        self.coverage.is_in_gap |= line.trim_ascii_end() == GAP;
        let (Mode::Timestamp(limit), Some(rest)) = (self.mode, line.strip_prefix(b"#TS:")) else {
            return Ok(false);
        };
        let (at, used) = num::parse_i64_prefix(rest);
        if rest.get(used) != Some(&b'\r') {
            return self.fail(format_args!("Invalid timestamp annotation"));
        }
        if at <= limit {
            self.coverage.on_timestamp(at);
        }
        Ok(at > limit)
    }

    /// In the last file, fails if the commands so far may include writes after the `--truncate-to-timestamp` time.
    fn require_coverage(&mut self, aof: &CheckedFile<'_>, has_later_timestamp: bool) -> Result<(), CheckError> {
        match self.mode {
            Mode::Timestamp(time) if aof.last && !self.coverage.covers(time, has_later_timestamp) => self.fail(format_args!(
                "The AOF does not cover timestamp {time}: it has no timestamp annotations around that time, or it was \
                 rewritten since. Nothing was changed.\n'redis-server --recover AOF_DIRECTORY' lists what can be recovered."
            )),
            _ => Ok(()),
        }
    }

    fn print_damage(&mut self, aof: &CheckedFile<'_>) -> Result<(), CheckError> {
        if let ChecksumStatus::Damaged(damage) = &aof.checksums {
            writeln!(self.out, "0x{:16x}: In AOF {} {damage}", damage.from, aof.name)?;
        }
        Ok(())
    }

    fn print_damaged_commands(&mut self, commands: &[Command]) -> Result<(), CheckError> {
        if commands.is_empty() {
            return Ok(());
        }
        writeln!(self.out, "Commands that start in the damaged range:")?;
        for command in commands.iter().take(MAX_LISTED) {
            let first = command.first.as_deref().map(|first| format!(" {}", printable(first))).unwrap_or_default();
            let (name, more) = (printable(&command.name), if command.argc > 2 { " ..." } else { "" });
            let why = self.validator.load_error(command).map(|why| format!("   ({why})")).unwrap_or_default();
            writeln!(self.out, "  byte {}: {name}{first}{more}{why}", command.at)?;
        }
        if commands.len() > MAX_LISTED {
            writeln!(self.out, "  and more")?;
        }
        Ok(())
    }

    /// Reports the checksum status of a file whose commands are all well-formed.
    fn finish_well_formed(&mut self, aof: &mut CheckedFile<'_>, scanned: &ScanResult) -> Result<Verdict, CheckError> {
        let name = aof.name.clone();
        match &aof.checksums {
            ChecksumStatus::Intact(Coverage::UpTo(covered)) => {
                let rest = aof.size - covered;
                writeln!(self.out, "Checksums of AOF {name} are valid; its last {rest} bytes have no checksum yet")?;
            }
            ChecksumStatus::Intact(Coverage::Complete) => writeln!(self.out, "Checksums of AOF {name} are valid")?,
            ChecksumStatus::Intact(Coverage::Truncated { written, .. }) => {
                let missing = written - aof.size;
                writeln!(
                    self.out,
                    "Warning: AOF {name} is {missing} bytes shorter than its checksums say. That is normal for a backup; \
                     otherwise the last writes are lost"
                )?;
            }
            ChecksumStatus::Unusable(error) => {
                let checksum_path = checksums::checksum_path(aof.path);
                writeln!(
                    self.out,
                    "Warning: {} is not a checksum file and is ignored: {error}",
                    checksum_path.display()
                )?;
            }
            ChecksumStatus::Overruled if scanned.refused == 0 => return self.accept(aof),
            ChecksumStatus::ForeignTail(from) => {
                writeln!(self.out, "Another program has written to AOF {name} from byte {from} on, without checksums")?;
            }
            ChecksumStatus::Absent | ChecksumStatus::Damaged(_) | ChecksumStatus::Overruled => {}
        }
        Ok(if scanned.refused > 0 { Verdict::Refused(scanned.refused) } else { Verdict::Valid })
    }

    /// Implements `--accept`: replaces the stored checksums with those of the AOF's current contents.
    fn accept(&mut self, aof: &mut CheckedFile<'_>) -> Result<Verdict, CheckError> {
        let _lock = self.lock(aof)?;
        let has_checksums = self.rewrite_checksums(aof, aof.size)?;
        Ok(if has_checksums { Verdict::Accepted } else { Verdict::Valid })
    }

    /// Fails if the file was converted as text, because a truncation would then discard intact commands.
    fn reject_converted_file(&mut self, aof: &CheckedFile<'_>, begin: u64) -> Result<(), CheckError> {
        let mut head = vec![0; repair::HEAD_BYTES.min(aof.size - begin) as usize];
        if let Err(error) = aof.file.read_exact_at(&mut head, begin) {
            return self.unreadable(&aof.name, &error);
        }
        let cause = repair::text_conversion(&head);
        cause.map_or(Ok(()), |cause| self.fail(format_args!("AOF {} is not valid. {cause}", aof.name)))
    }

    fn excessive_loss(&self, aof: &CheckedFile<'_>, valid_up_to: u64) -> Option<String> {
        repair::excessive_loss(self.earlier_bytes + valid_up_to, self.earlier_bytes + aof.size)
    }

    fn invalid<T>(&mut self, aof: &CheckedFile<'_>, valid_up_to: u64) -> Result<T, CheckError> {
        let loss = self.excessive_loss(aof, valid_up_to);
        let advice = loss.as_deref().unwrap_or("Run again with --fix to repair it.");
        self.fail(format_args!("AOF {} is not valid. {advice}", aof.name))
    }

    /// Handles a file that is valid only up to `scanned.valid_up_to`: reports the error, or truncates the file with
    /// `--fix`.
    fn report_or_fix(&mut self, aof: &mut CheckedFile<'_>, scanned: &ScanResult) -> Result<Verdict, CheckError> {
        let (name, size, valid_up_to) = (aof.name.clone(), aof.size, scanned.valid_up_to);
        if self.mode != Mode::Fix {
            return self.invalid(aof, valid_up_to);
        }
        if !aof.last {
            return self.fail(format_args!("Failed to truncate AOF {name} because it is not the last file"));
        }
        drop(self.lock(aof)?);
        let diff = size - valid_up_to;
        writeln!(
            self.out,
            "This will shrink the AOF {name} from {size} bytes, with {diff} bytes, to {valid_up_to} bytes"
        )?;
        if scanned.lost > 0 {
            writeln!(self.out, "The removed data starts with {} readable commands", scanned.lost)?;
        }
        if let Some(loss) = self.excessive_loss(aof, valid_up_to) {
            writeln!(self.out, "Warning: {loss}")?;
        }
        let save_tail = self.can_save_tail(aof, valid_up_to)?;
        self.confirm()?;
        self.shrink(aof, valid_up_to, save_tail, format_args!("Failed to truncate AOF {name}"))?;
        Ok(Verdict::Truncated)
    }

    fn truncate_to(&mut self, aof: &mut CheckedFile<'_>, at: u64, timestamp: i64) -> Result<Verdict, CheckError> {
        let path = aof.path.display();
        if at == 0 {
            return self.fail(format_args!("AOF {path} has nothing before timestamp {timestamp}, aborting..."));
        }
        let failed = format!("Failed to truncate AOF {path} to timestamp {timestamp}");
        if !aof.last {
            writeln!(self.out, "{failed} to offset {at} because it is not the last file.")?;
            return self.fail(format_args!(
                "To truncate it, delete the files that follow it in the manifest, and their lines there. Then run \
                 redis-check-aof again."
            ));
        }
        if aof.checksums.trusted_up_to() < at {
            self.print_damage(aof)?;
            return self.invalid(aof, aof.checksums.trusted_up_to());
        }
        self.require_coverage(aof, true)?;
        drop(self.lock(aof)?);
        let save_tail = self.can_save_tail(aof, at)?;
        if !save_tail {
            self.confirm()?;
        }
        self.shrink(aof, at, save_tail, format_args!("{failed}"))?;
        self.remove_position_files(aof.path)?;
        Ok(Verdict::TimestampTruncated)
    }

    /// Completes `--accept`, also if the checksums already matched: the files may be an old copy.
    pub(super) fn finish_accept(&mut self, part: &Path) -> Result<(), CheckError> {
        let is_accepted = self.mode == Mode::Accept && self.refused == 0;
        if is_accepted && !truncate::position_files(part).is_empty() && truncate::lock_aof(part).is_ok() {
            self.remove_position_files(part)?;
        }
        Ok(())
    }

    fn remove_position_files(&mut self, part: &Path) -> Result<(), CheckError> {
        for path in truncate::position_files(part) {
            let shown = path.display();
            if let Err(error) = truncate::remove_durably(&path) {
                let error = reason(&error);
                return self
                    .fail(format_args!("Cannot remove {shown}: {error}. Remove it before you start the server"));
            }
            writeln!(self.out, "Removed {shown}, so that a cluster master keeps this data")?;
        }
        Ok(())
    }

    /// Locks the AOF so that no server can use it, and checks that the file's size has not changed. The caller must not
    /// hold the lock while prompting the user, because a server that finds the AOF locked does not start.
    fn lock(&mut self, aof: &CheckedFile<'_>) -> Result<Option<FileLock>, CheckError> {
        let lock = match truncate::lock_aof(aof.path) {
            Ok(lock) => lock,
            Err(held) => {
                return self.fail(format_args!("AOF {} is in use, {held}. Stop that server first.", aof.name));
            }
        };
        match aof.file.metadata() {
            Ok(now) if now.len() == aof.size => Ok(lock),
            Ok(_) => self.fail(format_args!("AOF {} changed during the check. Run the check again.", aof.name)),
            Err(error) => self.unreadable(&aof.name, &error),
        }
    }

    /// Returns true if the bytes that truncating to `len` would remove can be saved to a backup file. Otherwise prints
    /// a warning.
    fn can_save_tail(&mut self, aof: &CheckedFile<'_>, len: u64) -> Result<bool, CheckError> {
        let space = truncate::check_disk_space(aof.path, len, aof.size - len);
        if let Err(error) = &space {
            writeln!(
                self.out,
                "The removed data will be lost, because it cannot be saved in this directory: {}",
                reason(error)
            )?;
        }
        Ok(space.is_ok())
    }

    /// Truncates the file to `len` bytes and rewrites its checksums. If `save_tail` is set, first copies the removed
    /// bytes to a backup file.
    fn shrink(
        &mut self,
        aof: &mut CheckedFile<'_>,
        len: u64,
        save_tail: bool,
        failed: std::fmt::Arguments<'_>,
    ) -> Result<(), CheckError> {
        let _lock = self.lock(aof)?;
        match save_tail.then(|| truncate::save_tail(aof.path, &mut aof.file, len)).transpose() {
            Ok(Some(kept)) => writeln!(self.out, "The removed data was saved to {}", kept.display())?,
            Ok(None) => {}
            Err(error) => {
                return self.fail(format_args!("{failed}: cannot save the removed data: {}", reason(&error)));
            }
        }
        if let Err(error) = aof.file.set_len(len).and_then(|()| fsync::all(&aof.file)) {
            return self.fail(format_args!("{failed}: {}", reason(&error)));
        }
        self.rewrite_checksums(aof, len).map(drop)
    }

    /// Rewrites the checksums to match the file. Returns false if the file is left without checksums, for example
    /// because the disk is full.
    fn rewrite_checksums(&mut self, aof: &mut CheckedFile<'_>, len: u64) -> Result<bool, CheckError> {
        if aof.checksums == ChecksumStatus::Absent {
            return Ok(false);
        }
        let Err(error) = checksums::rewrite(aof.path, &mut aof.file, len, aof.checksums.applies_up_to()) else {
            return Ok(true);
        };
        let (checksum_path, error) = (checksums::checksum_path(aof.path), reason(&error));
        // The server can load an AOF without checksums, but not one with stale checksums.
        if truncate::remove_durably(&checksum_path).is_err() {
            return self.fail(format_args!("Cannot write the checksum file {}: {error}", checksum_path.display()));
        }
        writeln!(self.out, "AOF {} no longer has checksums, because they could not be written: {error}", aof.name)?;
        Ok(false)
    }
}

/// A reader for a file that a server may be appending to. At EOF it retries once, in case a command is only partly
/// written.
struct GrowingFile<'f>(&'f File);

impl Read for GrowingFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        /// The time to wait for the rest of a large write, which becomes visible to readers in pieces.
        const RETRY_DELAY: Duration = Duration::from_millis(10);
        match self.0.read(buffer)? {
            0 => {
                thread::sleep(RETRY_DELAY);
                self.0.read(buffer)
            }
            read => Ok(read),
        }
    }
}
