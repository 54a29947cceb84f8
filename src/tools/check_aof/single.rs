//! One file of an AOF: what is in it, what is wrong, and the cut.
//!
//! *Duty:* the order of the checks (checksums, RDB, commands), the verdict, and with the user's consent the cut and the
//! new checksums. *Does not know:* the other files; whether this is the last one is an argument.
//! *Invariants:* a cut goes between commands and never into a MULTI; what is cut off lies in a file of its own before
//! the cut is made, unless the user knows that it cannot; no server runs meanwhile; the checksums fit the file again before the program says that it was successful.
//! *Counterpart in C Redis:* `checkSingleAof`, `processAnnotations`.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::scan::{Command, Event, Scan, leading_number};
use super::seal::{self, Seal};
use super::{Check, Mode, Stop, Verdict, cut};
use crate::aof::checksum::{Coverage, Damage};
use crate::sys::file_lock::FileLock;
use crate::tools::check_dump::{self, Extra, Intact};
use crate::tools::{printable, reason};

/// Of commands that are refused, and of those among damaged bytes, so many are shown.
const SHOWN: usize = 10;

/// The file that is being checked.
struct Subject<'n> {
    name: String,
    path: &'n Path,
    file: File,
    size: u64,
    last: bool,
    seal: Seal,
}

/// What the walk over the commands has found.
struct Walk {
    /// Up to where all is well.
    sound: u64,
    /// Where a later timestamp stands.
    later: Option<u64>,
    refused: u64,
    /// Commands behind `sound`, as far as they can be told.
    lost: u64,
}

impl Check<'_> {
    /// Checks the file `path`, which messages call `name`.
    pub(super) fn single(&mut self, name: &[u8], path: &Path, last: bool, preamble: bool) -> Result<Verdict, Stop> {
        let mut subject = self.open(name, path, last, preamble)?;
        if subject.size == 0 && !matches!(subject.seal, Seal::Intact(Coverage::Truncated { .. }) | Seal::Overruled) {
            return Ok(Verdict::Empty);
        }
        let rdb = if preamble { self.preamble(&mut subject, name)? } else { Intact { end: 0, is_loadable: true } };
        self.refused += u64::from(!rdb.is_loadable);
        let walk = self.walk(&mut subject, rdb.end)?;
        if let (Some(at), Mode::Timestamp(timestamp)) = (walk.later, self.mode) {
            return self.truncate_to(&mut subject, at, timestamp);
        }
        let diff = subject.size - walk.sound;
        if let (0, Mode::Timestamp(timestamp)) = (diff, self.mode) {
            writeln!(self.out, "Truncate nothing in AOF {} to timestamp {timestamp}", subject.name)?;
        } else {
            let Subject { name, size, .. } = &subject;
            let Walk { sound, .. } = walk;
            let line = self.line;
            writeln!(
                self.out,
                "AOF analyzed: filename={name}, size={size}, ok_up_to={sound}, ok_up_to_line={line}, diff={diff}"
            )?;
        }
        if diff > 0 {
            return self.cut(&mut subject, &walk);
        }
        self.refused += walk.refused;
        let verdict = self.whole(&mut subject, &walk)?;
        Ok(if rdb.is_loadable { verdict } else { Verdict::UnloadablePreamble })
    }

    fn open<'n>(&mut self, name: &[u8], path: &'n Path, last: bool, preamble: bool) -> Result<Subject<'n>, Stop> {
        let write = !matches!(self.mode, Mode::Check | Mode::Accept);
        let mut file = match OpenOptions::new().read(true).write(write).open(path) {
            Ok(file) => file,
            Err(error) => {
                return self.fail(format_args!("Cannot open file {}: {}, aborting...", path.display(), reason(&error)));
            }
        };
        // As in the server: a snapshot has a checksum of its own.
        let inspected = if preamble { Ok(Seal::Absent) } else { seal::inspect(path, &mut file) };
        let inspected = if self.mode == Mode::Accept { inspected.map(Seal::overruled) } else { inspected };
        // A running server writes checksums behind what they are about: asked for later, the size is no smaller.
        match inspected.and_then(|seal| Ok((seal, file.metadata()?.len()))) {
            Ok((seal, size)) => Ok(Subject { name: printable(name), path, file, size, last, seal }),
            Err(error) => self.unreadable(&printable(name), &error),
        }
    }

    fn unreadable<T>(&mut self, name: &str, error: &io::Error) -> Result<T, Stop> {
        self.fail(format_args!("Failed to read from AOF {name}: {}, aborting...", reason(error)))
    }

    /// Checks the RDB at the file's beginning; returns where it ends.
    fn preamble(&mut self, subject: &mut Subject<'_>, name: &[u8]) -> Result<Intact, Stop> {
        if let Err(error) = subject.file.seek(SeekFrom::Start(0)) {
            return self.unreadable(&subject.name, &error);
        }
        let extra = Extra { is_aof_base: true, ..Extra::default() };
        let checked =
            check_dump::examine(&subject.file, Some(subject.size), name, extra, self.check_libraries, self.out)?;
        let Some(rdb) = checked else {
            return self.fail(format_args!("RDB preamble of AOF file is not sane, aborting."));
        };
        let state = if rdb.is_loadable { "is OK" } else { "cannot be loaded" };
        writeln!(self.out, "RDB preamble {state}, proceeding with AOF tail...")?;
        Ok(rdb)
    }

    /// Walks over the commands, and says what is wrong with them.
    fn walk(&mut self, subject: &mut Subject<'_>, begin: u64) -> Result<Walk, Stop> {
        if let Err(error) = subject.file.seek(SeekFrom::Start(begin)) {
            return self.unreadable(&subject.name, &error);
        }
        let path = subject.path.display().to_string();
        let mut scan = Scan::new(Arriving(&subject.file), begin, subject.size, self.line, path);
        let trusted = subject.seal.trusted();
        let mut walk = Walk { sound: begin, later: None, refused: 0, lost: 0 };
        let (mut there, mut line) = (Vec::new(), self.line);
        let end = loop {
            let event = match scan.next() {
                Ok(event) => event,
                Err(error) => return self.unreadable(&subject.name, &error),
            };
            if scan.sound <= trusted && scan.sound != walk.sound {
                (walk.sound, walk.lost) = (scan.sound, 0);
                line = scan.sound_line;
            }
            match event {
                Event::Command(command) => {
                    walk.lost += 1;
                    if let Seal::Damaged(Damage { from, to }) = subject.seal
                        && (from..to).contains(&command.at)
                    {
                        there.push(command);
                        there.truncate(SHOWN + 1);
                    } else if let Some(why) = self.judge.refusal(&command) {
                        walk.refused += 1;
                        self.warn_of_refusal(subject, &command, &why, walk.refused)?;
                    }
                }
                Event::Annotation { at, line } if self.is_later(&line)? => {
                    walk.later = Some(at);
                    return Ok(walk);
                }
                Event::Annotation { .. } => {}
                end => break end,
            }
        };
        self.line = if scan.sound <= trusted { scan.line } else { line };
        let error = scan.error.take();
        subject.size = subject.size.max(walk.sound);
        if end == Event::BadFormat {
            writeln!(self.out, "AOF {} format error", subject.name)?;
        }
        if let Some(error) = error {
            writeln!(self.out, "{error}")?;
        }
        if matches!(subject.seal, Seal::Damaged(_)) {
            self.tell_damage(subject)?;
            self.tell_commands(&there)?;
            if end == Event::End && scan.sound >= subject.size {
                let name = &subject.name;
                writeln!(
                    self.out,
                    "AOF {name} is well-formed. If it was edited or restored, --accept keeps all of it."
                )?;
            }
        }
        Ok(walk)
    }

    fn warn_of_refusal(&mut self, subject: &Subject<'_>, it: &Command, why: &str, count: u64) -> Result<(), Stop> {
        let name = &subject.name;
        match count.cmp(&(SHOWN as u64 + 1)) {
            std::cmp::Ordering::Less => {
                writeln!(self.out, "Warning: the server would refuse to load AOF {name} at byte {}: {why}", it.at)?;
            }
            std::cmp::Ordering::Equal => writeln!(self.out, "Warning: there are more such commands in AOF {name}")?,
            std::cmp::Ordering::Greater => {}
        }
        Ok(())
    }

    /// Is this annotation a time behind the one that the user gave?
    fn is_later(&mut self, line: &[u8]) -> Result<bool, Stop> {
        let (Mode::Timestamp(limit), Some(rest)) = (self.mode, line.strip_prefix(b"#TS:")) else {
            return Ok(false);
        };
        let (at, used) = leading_number(rest);
        if rest.get(used) != Some(&b'\r') {
            return self.fail(format_args!("Invalid timestamp annotation"));
        }
        Ok(at > limit)
    }

    fn tell_damage(&mut self, subject: &Subject<'_>) -> Result<(), Stop> {
        if let Seal::Damaged(damage) = &subject.seal {
            writeln!(self.out, "0x{:16x}: In AOF {} {damage}", damage.from, subject.name)?;
        }
        Ok(())
    }

    fn tell_commands(&mut self, there: &[Command]) -> Result<(), Stop> {
        if there.is_empty() {
            return Ok(());
        }
        writeln!(self.out, "The commands that begin there now:")?;
        for command in there.iter().take(SHOWN) {
            let first = command.first.as_deref().map(|first| format!(" {}", printable(first))).unwrap_or_default();
            let (name, more) = (printable(&command.name), if command.argc > 2 { " ..." } else { "" });
            let why = self.judge.refusal(command).map(|why| format!("   ({why})")).unwrap_or_default();
            writeln!(self.out, "  byte {}: {name}{first}{more}{why}", command.at)?;
        }
        if there.len() > SHOWN {
            writeln!(self.out, "  and others")?;
        }
        Ok(())
    }

    /// A file whose commands are all there: what remains are its checksums.
    fn whole(&mut self, subject: &mut Subject<'_>, walk: &Walk) -> Result<Verdict, Stop> {
        let name = subject.name.clone();
        match &subject.seal {
            Seal::Intact(Coverage::UpTo(sound)) => {
                let rest = subject.size - sound;
                writeln!(self.out, "Checksums of AOF {name} are right; its last {rest} bytes have none yet")?;
            }
            Seal::Intact(Coverage::Complete) => writeln!(self.out, "Checksums of AOF {name} are right")?,
            Seal::Intact(Coverage::Truncated { written, .. }) => {
                let missing = written - subject.size;
                writeln!(
                    self.out,
                    "Warning: AOF {name} is {missing} bytes shorter than its checksums say. That is normal for a backup; \
                     otherwise the last writes are lost"
                )?;
            }
            Seal::Unusable(error) => {
                let beside = seal::beside(subject.path);
                writeln!(self.out, "Warning: {} is not a checksum file and is ignored: {error}", beside.display())?;
            }
            Seal::Overruled if walk.refused == 0 => return self.accept(subject),
            Seal::Others(from) => {
                writeln!(self.out, "Another program has written to AOF {name} from byte {from} on, without checksums")?;
            }
            Seal::Absent | Seal::Damaged(_) | Seal::Overruled => {}
        }
        Ok(if walk.refused > 0 { Verdict::Refused(walk.refused) } else { Verdict::Valid })
    }

    /// Replaces the checksums with those of the file as it is.
    fn accept(&mut self, subject: &mut Subject<'_>) -> Result<Verdict, Stop> {
        let _lock = self.claim(subject)?;
        let is_sealed = self.renew(subject, subject.size)?;
        Ok(if is_sealed { Verdict::Sealed } else { Verdict::Valid })
    }

    fn invalid<T>(&mut self, name: &str) -> Result<T, Stop> {
        self.fail(format_args!("AOF {name} is not valid. Use the --fix option to try fixing it."))
    }

    /// The file is good up to `walk.sound`: says so, or cuts it there.
    fn cut(&mut self, subject: &mut Subject<'_>, walk: &Walk) -> Result<Verdict, Stop> {
        let (name, size, sound) = (subject.name.clone(), subject.size, walk.sound);
        if self.mode != Mode::Fix {
            return self.invalid(&name);
        }
        if !subject.last {
            return self.fail(format_args!("Failed to truncate AOF {name} because it is not the last file"));
        }
        drop(self.claim(subject)?);
        let diff = size - sound;
        writeln!(self.out, "This will shrink the AOF {name} from {size} bytes, with {diff} bytes, to {sound} bytes")?;
        if walk.lost > 0 {
            writeln!(self.out, "The bytes that go begin with {} commands that can be read", walk.lost)?;
        }
        let keeps = self.keeps(subject, sound)?;
        self.consent()?;
        self.shrink(subject, sound, keeps, format_args!("Failed to truncate AOF {name}"))?;
        Ok(Verdict::Truncated)
    }

    fn truncate_to(&mut self, subject: &mut Subject<'_>, at: u64, timestamp: i64) -> Result<Verdict, Stop> {
        let (name, path) = (subject.name.clone(), subject.path.display());
        if at == 0 {
            return self.fail(format_args!("AOF {path} has nothing before timestamp {timestamp}, aborting..."));
        }
        let failed = format!("Failed to truncate AOF {path} to timestamp {timestamp}");
        if !subject.last {
            writeln!(self.out, "{failed} to offset {at} because it is not the last file.")?;
            return self.fail(format_args!(
                "If you insist, please delete all files after this file according to the manifest file and delete the \
                 corresponding records in manifest file manually. Then re-run redis-check-aof."
            ));
        }
        if subject.seal.trusted() < at {
            self.tell_damage(subject)?;
            return self.invalid(&name);
        }
        drop(self.claim(subject)?);
        let keeps = self.keeps(subject, at)?;
        if !keeps {
            self.consent()?;
        }
        self.shrink(subject, at, keeps, format_args!("{failed}"))?;
        Ok(Verdict::TimestampTruncated)
    }

    /// No server writes to this file, nor does one begin until the lock is dropped. That is soon: a server that finds it
    /// locked does not start, so nobody is asked meanwhile.
    fn claim(&mut self, subject: &Subject<'_>) -> Result<Option<FileLock>, Stop> {
        let lock = match cut::claim(subject.path) {
            Ok(lock) => lock,
            Err(held) => {
                return self.fail(format_args!("AOF {} is in use, {held}. End that server first.", subject.name));
            }
        };
        match subject.file.metadata() {
            Ok(now) if now.len() == subject.size => Ok(lock),
            Ok(_) => self.fail(format_args!("AOF {} has changed meanwhile: check it again", subject.name)),
            Err(error) => self.unreadable(&subject.name, &error),
        }
    }

    /// Whether what is cut off at `len` can be kept; says so if not.
    fn keeps(&mut self, subject: &Subject<'_>, len: u64) -> Result<bool, Stop> {
        let room = cut::room(subject.path, len, subject.size - len);
        if let Err(error) = &room {
            writeln!(self.out, "What is cut off will be lost, since it cannot be kept here: {}", reason(error))?;
        }
        Ok(room.is_ok())
    }

    /// Cuts the file, what is cut off being kept if it can be, and makes its checksums fit.
    fn shrink(
        &mut self,
        subject: &mut Subject<'_>,
        len: u64,
        keeps: bool,
        failed: std::fmt::Arguments<'_>,
    ) -> Result<(), Stop> {
        let _lock = self.claim(subject)?;
        match keeps.then(|| cut::keep_tail(subject.path, &mut subject.file, len)).transpose() {
            Ok(Some(kept)) => writeln!(self.out, "What is cut off is kept in {}", kept.display())?,
            Ok(None) => {}
            Err(error) => {
                return self.fail(format_args!("{failed}: what is cut off cannot be kept: {}", reason(&error)));
            }
        }
        if let Err(error) = subject.file.set_len(len).and_then(|()| subject.file.sync_all()) {
            return self.fail(format_args!("{failed}: {}", reason(&error)));
        }
        self.renew(subject, len).map(drop)
    }

    /// Makes the checksums fit. `false`: there are none any more, for want of room.
    fn renew(&mut self, subject: &mut Subject<'_>, len: u64) -> Result<bool, Stop> {
        if subject.seal == Seal::Absent {
            return Ok(false);
        }
        let Err(error) = seal::renew(subject.path, &mut subject.file, len, subject.seal.holds()) else {
            return Ok(true);
        };
        let (beside, error) = (seal::beside(subject.path), reason(&error));
        // A file without any can be loaded, one with those of before can not.
        if std::fs::remove_file(&beside).is_err() {
            return self.fail(format_args!("Cannot write the checksums {}: {error}", beside.display()));
        }
        writeln!(self.out, "AOF {} has no checksums from now on, since they cannot be written: {error}", subject.name)?;
        Ok(false)
    }
}

/// A file to which a server may be writing: where it ends, the rest of a command may be on its way.
struct Arriving<'f>(&'f File);

impl Read for Arriving<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        /// The kernel shows a long write piece by piece.
        const ON_ITS_WAY: Duration = Duration::from_millis(10);
        match self.0.read(buffer)? {
            0 => {
                thread::sleep(ON_ITS_WAY);
                self.0.read(buffer)
            }
            read => Ok(read),
        }
    }
}
