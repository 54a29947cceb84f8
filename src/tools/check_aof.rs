//! redis-check-aof: checks an append-only file and reports where it is damaged.
//!
//! Has the command line, output and exit codes of Redis's tool. Accepts a manifest with all its files, or a single
//! old-style file with or without an RDB preamble. In addition, it verifies the checksum file and finds commands that
//! the server would refuse to load.
//!
//! Invariants: nothing is written without `--fix`, `--accept` or `--truncate-to-timestamp`. Only the last file is
//! truncated, and the removed tail is saved next to it if there is disk space. Exit code 0 means that the server can
//! load the whole AOF.
//!
//! Counterpart in C Redis: `redis-check-aof.c`.

mod checksums;
mod coverage;
mod scan;
mod single;
mod truncate;
mod validate;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use redstart_os::sys::files::parent_dir;
use redstart_store::aof::{self, Manifest};
use redstart_store::rdb;

use super::{LibraryCheck, printable, reason, version_line};
use validate::CommandValidator;

const MAX_ANSWER_LEN: u64 = 1000;

/// The action selected on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Check,
    Fix,
    /// `--accept`: leave every well-formed AOF file unchanged, and replace its checksums if they do not match.
    Accept,
    /// Truncate the last AOF file before the first `#TS` annotation that is later than this Unix time.
    Timestamp(i64),
}

/// The reason why the check ended early.
enum CheckError {
    /// The check failed, and the reason has been printed.
    Reported,
    /// Writing the output failed.
    Output(io::Error),
}

impl From<io::Error> for CheckError {
    fn from(error: io::Error) -> CheckError {
        CheckError::Output(error)
    }
}

/// The result for one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Valid,
    Empty,
    Truncated,
    TimestampTruncated,
    /// The AOF file is unchanged, and `--accept` has replaced its checksums.
    Accepted,
    /// The file is well-formed, but this many of its commands would abort the server's startup.
    Refused(u64),
    /// The file is well-formed, but the server cannot load its RDB preamble.
    UnloadablePreamble,
}

/// The state of one run of the checker.
struct Check<'o> {
    out: &'o mut dyn Write,
    answers: &'o mut dyn BufRead,
    mode: Mode,
    validator: CommandValidator,
    check_libraries: LibraryCheck,
    /// The current line number. As in Redis's tool, it continues across files.
    line: u64,
    /// The number of commands and RDB preambles, over all files, that the server would refuse to load.
    refused: u64,
    /// The total size of the files before the one that is being checked.
    earlier_bytes: u64,
    coverage: coverage::TimeCoverage,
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

/// Runs redis-check-aof and returns its exit code. `answers` is standard input.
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
        [b"--truncate-to-timestamp", timestamp, file] => match redstart_base::num::parse_i64_prefix(timestamp) {
            // As in Redis's tool, a timestamp of zero means that nothing is truncated.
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
    let mut check = Check {
        out,
        answers,
        mode,
        validator: CommandValidator::new(),
        check_libraries,
        line: 1,
        refused: 0,
        earlier_bytes: 0,
        coverage: Default::default(),
    };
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
        self.print_verdict("AOF", name, verdict)?;
        self.finish_accept(path)
    }

    fn check_multi_part(&mut self, manifest_path: &Path) -> Result<(), CheckError> {
        writeln!(self.out, "Start checking Multi Part AOF")?;
        let (manifest, dir) = (self.read_manifest(manifest_path)?, parent_dir(manifest_path));
        let path_of = |file: &aof::File| -> PathBuf { dir.join(OsStr::from_bytes(&file.name)) };
        let mut is_truncated = false;
        if let Some(base) = &manifest.base {
            let path = path_of(base);
            if self.was_replaced(manifest_path, &manifest, &path)? {
                return self.check_multi_part(manifest_path);
            }
            let preamble = self.detect_kind(&path)? == FileKind::Rdb;
            writeln!(self.out, "Start to check BASE AOF ({} format).", if preamble { "RDB" } else { "RESP" })?;
            let verdict = self.check_file(&base.name, &path, manifest.incr.is_empty(), preamble)?;
            self.print_verdict("BASE AOF", &base.name, verdict)?;
            is_truncated |= verdict == Verdict::TimestampTruncated;
        }
        if !manifest.incr.is_empty() {
            writeln!(self.out, "Start to check INCR files.")?;
        }
        for (i, incr) in manifest.incr.iter().enumerate() {
            // A rewrite lists its empty INCR file before it stops writing to the previous one.
            let is_ignored =
                |later| self.mode == Mode::Fix && path_of(later).metadata().is_ok_and(|file| file.len() == 0);
            let (path, last) = (path_of(incr), manifest.incr[i + 1..].iter().all(is_ignored));
            if self.was_replaced(manifest_path, &manifest, &path)? {
                return self.check_multi_part(manifest_path);
            }
            let verdict = self.check_file(&incr.name, &path, last, false)?;
            self.print_verdict("INCR AOF", &incr.name, verdict)?;
            is_truncated |= verdict == Verdict::TimestampTruncated;
        }
        if is_truncated {
            self.keep_recovered_aof(manifest_path, &manifest)?;
        }
        if let Some(last) = manifest.to_load().last() {
            self.finish_accept(&path_of(last))?;
        }
        if self.refused == 0 {
            writeln!(self.out, "All AOF files and manifest are valid")?;
        }
        Ok(())
    }

    /// Protects the result of `--truncate-to-timestamp` from a full sync, which deletes the files of the manifest.
    fn keep_recovered_aof(&mut self, manifest_path: &Path, manifest: &Manifest) -> Result<(), CheckError> {
        writeln!(self.out, "If a replica has taken over, the server replaces this AOF with that replica's data.")?;
        match truncate::copy_aof(manifest_path, manifest) {
            Ok(dir) => Ok(writeln!(
                self.out,
                "The recovered AOF is also kept in {0} until you delete it. To get its keys back without a restart:\n  \
                 redis-server --recover {0} --until end --output recovered.rdb\n  \
                 redis-cli --restore-from recovered.rdb",
                dir.display()
            )?),
            Err(error) => self.fail(format_args!(
                "Cannot keep a copy: {}. Copy the AOF before you start the server.",
                reason(&error)
            )),
        }
    }

    /// Returns true if the AOF file `part` is missing because a running server has rewritten its AOF. The caller must
    /// then start over with the new manifest.
    fn was_replaced(&mut self, manifest_path: &Path, manifest: &Manifest, part: &Path) -> Result<bool, CheckError> {
        if part.exists() || self.read_manifest(manifest_path)? == *manifest {
            return Ok(false);
        }
        writeln!(self.out, "The server rewrote this AOF during the check. Starting again.")?;
        (self.line, self.refused, self.earlier_bytes) = (1, 0, 0);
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

    /// Detects the kind of a file from its first bytes.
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
                writeln!(
                    self.out,
                    "{what} {name} is well-formed, but the server would refuse {count} of its commands"
                )?;
            }
        }
        Ok(())
    }

    /// Prints a final error message and ends the check.
    fn fail<T>(&mut self, text: std::fmt::Arguments<'_>) -> Result<T, CheckError> {
        writeln!(self.out, "{text}")?;
        Err(CheckError::Reported)
    }

    /// Asks for confirmation on standard input, and fails unless the answer is yes.
    fn confirm(&mut self) -> Result<(), CheckError> {
        write!(self.out, "Continue? [y/N]: ")?;
        self.out.flush()?;
        // Consume the whole line, because a second prompt may follow.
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
    /// The file starts with RDB data.
    Rdb,
    Commands,
}

impl FileKind {
    fn of(path: &Path) -> io::Result<FileKind> {
        /// How many bytes are read to detect the kind of a file. This is enough to skip any comments before a
        /// manifest's first entry.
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
