//! redis-check-aof: is this append only file whole, and where not?
//!
//! *Duty:* the command line, the lines and the exit codes of redis-check-aof: a manifest with all its files, or a
//! single file of the old kind, with an RDB in front of the commands or without. Beyond them: the checksums beside a
//! file, and the commands that the server would refuse. *Does not know:* the format of commands ([`scan`]), of
//! checksums ([`seal`]), of the manifest ([`aof::manifest`]). *Invariants:* without `--fix`, `--accept` and
//! `--truncate-to-timestamp` nothing is written. Only the last file is cut, and what is cut off is kept in a file
//! beside it where there is room. Exit code 0 says that the server can load all of it. *Counterpart in C Redis:* `redis-check-aof.c`.

mod checksums;
mod scan;
mod single;
mod truncate;
mod validate;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{LibraryCheck, printable, reason, version_line};
use crate::aof::{self, Manifest};
use crate::rdb;
use crate::sys::files::parent_dir;
use validate::CommandValidator;

const MAX_ANSWER_LEN: u64 = 1000;

/// What to do with what is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Check,
    Fix,
    /// Keep every well-formed file as it is, and replace checksums that do not match it.
    Accept,
    /// Cut the last file before the first annotation that is later than this.
    Timestamp(i64),
}

/// Why the program is over.
enum CheckError {
    /// What is wrong has been said.
    Reported,
    /// Nobody listens any more.
    Output(io::Error),
}

impl From<io::Error> for CheckError {
    fn from(error: io::Error) -> CheckError {
        CheckError::Output(error)
    }
}

/// What became of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Valid,
    Empty,
    Truncated,
    TimestampTruncated,
    /// Its checksums have been made anew, it is as it was.
    Accepted,
    /// It is whole, but so many commands in it would end the server's start.
    Refused(u64),
    /// The file is well-formed, but the server cannot load its RDB preamble.
    UnloadablePreamble,
}

/// One run.
struct Check<'o> {
    out: &'o mut dyn Write,
    answers: &'o mut dyn BufRead,
    mode: Mode,
    validator: CommandValidator,
    check_libraries: LibraryCheck,
    /// As in redis-check-aof the lines of all files are counted on.
    line: u64,
    /// Commands and RDB preambles that the server would refuse, in all files.
    refused: u64,
}

const OPTIONS_HELP: &str =
    "       --fix                         truncate the last file at the first damage, after asking
       --accept                      keep well-formed files and replace checksums that do not match
       --truncate-to-timestamp <t>   truncate the last file before the first annotation after Unix time <t>
       -v, --version                 print the version
       -h, --help                    print this help
Without an option nothing is written. The exit code is 0 if the server can load the AOF, otherwise 1.";

fn usage(argv: &[OsString]) -> String {
    let program = argv.first().map_or("redis-check-aof".into(), |program| program.to_string_lossy());
    format!("Usage: {program} [--fix|--accept|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>")
}

/// The whole program. `answers` is standard input.
pub fn run(
    argv: &[OsString],
    version: &str,
    check_libraries: LibraryCheck,
    answers: &mut dyn BufRead,
    out: &mut dyn Write,
) -> io::Result<i32> {
    let args: Vec<&[u8]> = argv.iter().skip(1).map(|arg| arg.as_bytes()).collect();
    let (file, mode) = match args[..] {
        [b"-v" | b"--version"] => {
            out.write_all(version_line("redis-check-aof", version).as_bytes())?;
            return Ok(0);
        }
        [b"-h" | b"--help"] => {
            writeln!(out, "{}\n{OPTIONS_HELP}", usage(argv))?;
            return Ok(0);
        }
        [file] => (file, Mode::Check),
        [b"--fix", file] => (file, Mode::Fix),
        [b"--accept", file] => (file, Mode::Accept),
        [b"--truncate-to-timestamp", timestamp, file] => match scan::leading_number(timestamp) {
            // As in redis-check-aof zero is no limit.
            (0, used) if used == timestamp.len() && used > 0 => (file, Mode::Check),
            (at, used) if used == timestamp.len() && used > 0 => (file, Mode::Timestamp(at)),
            _ => {
                writeln!(out, "Invalid timestamp, aborting...")?;
                return Ok(1);
            }
        },
        _ => {
            writeln!(out, "{}", usage(argv))?;
            return Ok(1);
        }
    };
    let mut check =
        Check { out, answers, mode, validator: CommandValidator::new(), check_libraries, line: 1, refused: 0 };
    match check.check_input(file) {
        Ok(()) => Ok(i32::from(check.refused > 0)),
        Err(CheckError::Reported) => Ok(1),
        Err(CheckError::Output(error)) => Err(error),
    }
}

impl Check<'_> {
    fn check_input(&mut self, name: &[u8]) -> Result<(), CheckError> {
        let path = Path::new(OsStr::from_bytes(name));
        match self.detect_kind(path)? {
            FileKind::Manifest => self.check_multi_part(path),
            FileKind::Rdb => self.check_old_style(path, name, true),
            FileKind::Commands => self.check_old_style(path, name, false),
        }
    }

    fn check_old_style(&mut self, path: &Path, name: &[u8], preamble: bool) -> Result<(), CheckError> {
        writeln!(self.out, "Start checking Old-Style AOF")?;
        let verdict = self.check_file(name, path, true, preamble)?;
        self.print_verdict("AOF", name, verdict)
    }

    fn check_multi_part(&mut self, manifest_path: &Path) -> Result<(), CheckError> {
        writeln!(self.out, "Start checking Multi Part AOF")?;
        let (manifest, dir) = (self.read_manifest(manifest_path)?, parent_dir(manifest_path));
        let path_of = |file: &aof::File| -> PathBuf { dir.join(OsStr::from_bytes(&file.name)) };
        if let Some(base) = &manifest.base {
            let path = path_of(base);
            if self.was_replaced(manifest_path, &manifest, &path)? {
                return self.check_multi_part(manifest_path);
            }
            let preamble = self.detect_kind(&path)? == FileKind::Rdb;
            writeln!(self.out, "Start to check BASE AOF ({} format).", if preamble { "RDB" } else { "RESP" })?;
            let verdict = self.check_file(&base.name, &path, manifest.incr.is_empty(), preamble)?;
            self.print_verdict("BASE AOF", &base.name, verdict)?;
        }
        if !manifest.incr.is_empty() {
            writeln!(self.out, "Start to check INCR files.")?;
        }
        for (i, incr) in manifest.incr.iter().enumerate() {
            let (path, last) = (path_of(incr), i + 1 == manifest.incr.len());
            if self.was_replaced(manifest_path, &manifest, &path)? {
                return self.check_multi_part(manifest_path);
            }
            let verdict = self.check_file(&incr.name, &path, last, false)?;
            self.print_verdict("INCR AOF", &incr.name, verdict)?;
        }
        if self.refused == 0 {
            writeln!(self.out, "All AOF files and manifest are valid")?;
        }
        Ok(())
    }

    /// Whether this file is gone because a running server has rewritten its AOF. Then all begins anew.
    fn was_replaced(&mut self, manifest_path: &Path, manifest: &Manifest, part: &Path) -> Result<bool, CheckError> {
        if part.exists() || self.read_manifest(manifest_path)? == *manifest {
            return Ok(false);
        }
        writeln!(self.out, "The server has rewritten this AOF meanwhile")?;
        (self.line, self.refused) = (1, 0);
        Ok(true)
    }

    fn read_manifest(&mut self, path: &Path) -> Result<Manifest, CheckError> {
        let text = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) => return self.fail(format_args!("Cannot open file {}: {}", path.display(), reason(&error))),
        };
        match Manifest::parse(&text) {
            Ok(manifest) => Ok(manifest),
            Err(error) => {
                writeln!(self.out, "\n*** FATAL AOF MANIFEST FILE ERROR ***")?;
                writeln!(self.out, "Reading the manifest file, at line {}", error.line_number)?;
                if let Some(line) = &error.line {
                    writeln!(self.out, ">>> '{}'", printable(line))?;
                }
                self.fail(format_args!("{}", error.message))
            }
        }
    }

    /// What sort of file this is, by its first bytes.
    fn detect_kind(&mut self, path: &Path) -> Result<FileKind, CheckError> {
        match FileKind::of(path) {
            Ok(kind) => Ok(kind),
            Err(error) => self.fail(format_args!("Cannot open file {}: {}", path.display(), reason(&error))),
        }
    }

    fn print_verdict(&mut self, what: &str, name: &[u8], verdict: Verdict) -> Result<(), CheckError> {
        let name = printable(name);
        match (verdict, self.mode) {
            (Verdict::Valid, _) => writeln!(self.out, "{what} {name} is valid")?,
            (Verdict::Empty, _) => writeln!(self.out, "{what} {name} is empty")?,
            (Verdict::TimestampTruncated, Mode::Timestamp(at)) => {
                writeln!(self.out, "Successfully truncated AOF {name} to timestamp {at}")?;
            }
            (Verdict::Truncated | Verdict::TimestampTruncated, _) => {
                writeln!(self.out, "Successfully truncated AOF {name}")?;
            }
            (Verdict::Accepted, _) => writeln!(self.out, "Accepted AOF {name} as it is and replaced its checksums")?,
            (Verdict::UnloadablePreamble, _) => {
                writeln!(self.out, "{what} {name} is well-formed, but the server cannot load its RDB data")?;
            }
            (Verdict::Refused(count), _) => {
                writeln!(self.out, "{what} {name} is whole, but the server would refuse {count} of its commands")?;
            }
        }
        Ok(())
    }

    /// Says the last line of this run.
    fn fail<T>(&mut self, text: std::fmt::Arguments<'_>) -> Result<T, CheckError> {
        writeln!(self.out, "{text}")?;
        Err(CheckError::Reported)
    }

    /// Asks on standard input.
    fn confirm(&mut self) -> Result<(), CheckError> {
        write!(self.out, "Continue? [y/N]: ")?;
        self.out.flush()?;
        // All of the line, since there may be a second question.
        let mut answer = Vec::new();
        let read = self.answers.take(MAX_ANSWER_LEN).read_until(b'\n', &mut answer);
        if read.is_ok() && answer.first().is_some_and(|first| first.eq_ignore_ascii_case(&b'y')) {
            return Ok(());
        }
        self.fail(format_args!("Aborting..."))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    Manifest,
    /// It begins with an RDB.
    Rdb,
    Commands,
}

impl FileKind {
    fn of(path: &Path) -> io::Result<FileKind> {
        /// Room for the comments that may stand before a manifest's first line.
        const PROBE_BYTES: u64 = 64 * 1024;
        let mut head = Vec::new();
        File::open(path)?.take(PROBE_BYTES).read_to_end(&mut head)?;
        let first_line = head.split(|b| *b == b'\n').find(|line| !line.starts_with(b"#")).unwrap_or_default();
        Ok(match &head[..] {
            _ if first_line.starts_with(b"file") => FileKind::Manifest,
            head if rdb::is_snapshot(head) => FileKind::Rdb,
            _ => FileKind::Commands,
        })
    }
}
