//! redis-check-rdb, also installed under its older name redis-check-dump: checks an RDB file.
//!
//! Prints the same lines as Redis's tool, so that scripts that parse them keep working. It adds a summary by type and
//! database, one line per key with `--keys`, and the statistics of Valkey's checker with `--stats`. When run as
//! redis-check-dump, it adds that program's opcode count. `--target` says whether another release can load the file.
//! The `rdb` module parses the file.
//!
//! Invariants: the file is only read. Every failure, including an unreadable file or an invalid argument, gives exit
//! code 1.
//!
//! Counterpart in C Redis: `redis-check-rdb.c`; `redis-check-dump.c` up to 3.0.

mod compression;
mod loadable;
mod release;
mod stats;
mod target;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use redstart_base::millis::Millis;
use redstart_os::sys::clock;
use redstart_os::sys::data_files::FileAccess;
use redstart_store::rdb::{
    self, CheckEvent, CheckFailure, CheckNote, CheckStats, Checksum, KeyInfo, RdbErrorKind, ReadOptions,
};

use super::{LibraryCheck, printable, version_line};
use compression::Estimate;
use loadable::LoadCheck;
use release::Release;
use stats::{Format, Stats};

/// Selects the output that is printed in addition to the lines of Redis 7.0.15's redis-check-rdb.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extra {
    pub summary: bool,
    pub keys: bool,
    /// Whether to print the final lines of redis-check-dump.
    pub opcodes: bool,
    pub stats: Option<Format>,
    pub compression: bool,
    /// True if the snapshot is the base file of an AOF. The server then loads even its expired keys.
    pub is_aof_base: bool,
}

/// The result for a snapshot that is not damaged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intact {
    /// The offset after the RDB data.
    pub end: u64,
    pub is_loadable: bool,
}

/// The parsed command line.
#[derive(Default)]
struct Options<'a> {
    file: Option<&'a [u8]>,
    keys: bool,
    stats: bool,
    compression: bool,
    format: Format,
    output: Option<&'a [u8]>,
    target: Option<&'a [u8]>,
    modules: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    /// Returns `None` if the arguments are invalid.
    fn parse(args: &[&'a [u8]]) -> Option<Options<'a>> {
        let mut options = Options::default();
        let mut rest = args.iter();
        while let Some(&arg) = rest.next() {
            match arg {
                b"--keys" => options.keys = true,
                b"--stats" => options.stats = true,
                b"--compression" => options.compression = true,
                b"--format" => options.format = Format::from_name(rest.next()?)?,
                b"--output" => options.output = Some(rest.next()?),
                b"--target" => options.target = Some(rest.next()?),
                b"--modules" => options.modules = Some(rest.next()?),
                _ if options.file.is_some() => return None,
                _ => options.file = Some(arg),
            }
        }
        (options.file.is_some() && (options.target.is_some() || options.modules.is_none())).then_some(options)
    }
}

/// Runs redis-check-rdb and returns its exit code.
pub fn run(argv: &[OsString], version: &str, check_libraries: LibraryCheck, out: &mut dyn Write) -> io::Result<i32> {
    let program = argv.first().map_or(OsStr::new("redis-check-rdb"), OsString::as_os_str);
    let args: Vec<&[u8]> = argv.iter().skip(1).map(|arg| arg.as_bytes()).collect();
    if let [b"-v" | b"--version"] = args[..] {
        out.write_all(version_line("redis-check-rdb", version).as_bytes())?;
        return Ok(0);
    }
    if let [b"-h" | b"--help"] = args[..] {
        out.write_all(usage(program).as_bytes())?;
        return Ok(0);
    }
    let Some((options, file)) = Options::parse(&args).and_then(|options| options.file.map(|file| (options, file)))
    else {
        eprint!("{}", usage(program));
        return Ok(1);
    };
    let release = match options.target.map(|name| Release::parse(name, options.modules)).transpose() {
        Ok(release) => release,
        Err(error) => {
            eprintln!("{error}");
            return Ok(1);
        }
    };
    let mut output = match options.output.map(|path| create(Path::new(OsStr::from_bytes(path)))).transpose() {
        Ok(output) => output,
        Err(error) => {
            eprintln!("Cannot write {}: {}", printable(options.output.unwrap_or_default()), super::reason(&error));
            return Ok(1);
        }
    };
    let out = output.as_mut().map_or(out, |file| file as &mut dyn Write);
    let opcodes = Path::new(program).file_name().is_some_and(|name| contains(name.as_bytes(), b"check-dump"));
    let stats = options.stats.then_some(options.format);
    let (keys, compression) = (options.keys && release.is_none(), options.compression);
    let extra = Extra { summary: true, keys, opcodes, stats, compression, is_aof_base: false };
    let good = match open(Path::new(OsStr::from_bytes(file))) {
        Ok((_, None)) if release.is_some() => {
            eprintln!("--target reads the snapshot twice, so {} must be a regular file", printable(file));
            false
        }
        Ok((mut input, size)) => {
            let checked = check_rdb(&input, size, file, extra, check_libraries, out)?;
            let is_loadable = checked.is_some_and(|rdb| rdb.is_loadable);
            match release {
                Some(release) if is_loadable => {
                    input.rewind()?;
                    target::check(input, size, &release, options.keys, check_libraries, out)?
                }
                _ => is_loadable,
            }
        }
        Err(error) => {
            writeln!(out, "[offset 0] Checking RDB file {}", printable(file))?;
            eprintln!("Cannot open file {}: {}", printable(file), super::reason(&error));
            false
        }
    };
    out.flush()?;
    Ok(i32::from(!good))
}

fn usage(program: &OsStr) -> String {
    format!("Usage: {} <rdb-file-name>\n{OPTIONS_HELP}", program.display())
}

const OPTIONS_HELP: &str = "       --keys                        print a line for each key
       --stats                       print statistics for each type and database
       --format table|csv|info       the format of the statistics
       --compression                 estimate the memory that value-compression would save
       --output <file-name>          write to this new file instead of standard output
       --target <release>            say whether that release can load the file, and name what it cannot load:
                                     redis-X.Y, valkey-X.Y or redstart-X.Y. With --keys, name all of it
       --modules <name,...>          the modules that the target loads: ReJSON, bf, search, timeseries
       -v, --version                 print the version
       -h, --help                    print this help
The exit code is 0 if the file is intact and the server (or the target) can load it, otherwise 1.
";

/// Creates the output file. Fails if the path exists, so that a snapshot is never overwritten by mistake.
fn create(path: &Path) -> io::Result<BufWriter<File>> {
    FileAccess::NEW.create_new(path).map(BufWriter::new)
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

/// Opens a file and returns its size if it is a regular file.
fn open(path: &Path) -> io::Result<(File, Option<u64>)> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    Ok((file, metadata.is_file().then_some(metadata.len())))
}

/// Checks `input`, which has at most `size` bytes, and prints the findings. Returns `None` if the data is damaged.
pub(super) fn check_rdb(
    input: impl Read,
    size: Option<u64>,
    name: &[u8],
    extra: Extra,
    check_libraries: LibraryCheck,
    out: &mut dyn Write,
) -> io::Result<Option<Intact>> {
    writeln!(out, "[offset 0] Checking RDB file {}", printable(name))?;
    let options = ReadOptions { limit: size, ..ReadOptions::default() };
    let now = Millis(clock::wall_us() / 1000);
    let (totals, stats) = (Totals::default(), Stats::default());
    let estimate = extra.compression.then(Estimate::new);
    let mut report = Report { out, written: Ok(()), extra, totals, stats, estimate, now, checksum: None };
    let mut load_check = LoadCheck::new((!extra.is_aof_base).then_some(now));
    let checked = rdb::check(input, options, now, |offset, passed| {
        load_check.record(&passed);
        report.record(offset, passed);
    });
    let Report { out, written, totals, mut stats, estimate, checksum, .. } = report;
    written?;
    match checked {
        Ok(checked) => {
            let (warning, errors) = (load_check.warning(), load_check.errors(check_libraries));
            if errors.is_empty() {
                writeln!(out, "[offset {}] \\o/ RDB looks OK! \\o/", checked.end)?;
            } else {
                writeln!(out, "--- RDB ERROR DETECTED ---")?;
                writeln!(out, "[offset {}] The file is well-formed, but this server cannot load it", checked.end)?;
                errors.iter().try_for_each(|error| writeln!(out, "[additional info] {error}"))?;
            }
            generic_info(&checked, checked.keys, out)?;
            if let Some(warning) = warning {
                writeln!(out, "[warning] {warning}")?;
            }
            if extra.summary {
                summary(&checked, &totals, size, out)?;
            }
            if let Some(format) = extra.stats {
                stats.write(format, out)?;
            }
            if let Some(estimate) = estimate {
                estimate.write(out)?;
            }
            if extra.opcodes {
                let sum = if checksum == Some(Checksum::Verified) { CHECKSUM_BYTES } else { 0 };
                let bytes = checked.end.saturating_sub(HEADER_BYTES + sum);
                centered(&format!("Processed {} valid opcodes (in {bytes} bytes)", checked.items), out)?;
                if sum > 0 {
                    writeln!(out, "CRC64 checksum is OK")?;
                }
            }
            Ok(Some(Intact { end: checked.end, is_loadable: errors.is_empty() }))
        }
        Err(failure) => {
            print_failure(&failure, out)?;
            if extra.opcodes {
                let bytes = failure.error.offset.saturating_sub(HEADER_BYTES);
                centered(&format!("Processed {} valid opcodes (in {bytes} bytes)", failure.stats.items), out)?;
                writeln!(out, "\nTotal unprocessable opcodes: 1")?;
            }
            Ok(None)
        }
    }
}

const HEADER_BYTES: u64 = 9;
const CHECKSUM_BYTES: u64 = 8;

/// Prints progress while the file is read, and collects totals for the summary.
struct Report<'o> {
    out: &'o mut dyn Write,
    /// The first write error on `out`, if any.
    written: io::Result<()>,
    extra: Extra,
    totals: Totals,
    stats: Stats,
    estimate: Option<Estimate>,
    now: Millis,
    checksum: Option<Checksum>,
}

impl Report<'_> {
    fn record(&mut self, offset: u64, passed: CheckEvent<'_>) {
        let line = match passed {
            CheckEvent::Key(key) => {
                if self.extra.summary {
                    self.totals.add(&key);
                }
                if self.extra.stats.is_some() {
                    self.stats.add(&key, self.now);
                }
                self.extra.keys.then(|| key_line(&key))
            }
            CheckEvent::Value(value) => return self.estimate.iter_mut().for_each(|estimate| estimate.add(value)),
            CheckEvent::Note(note) => {
                match note {
                    CheckNote::Checksum(checksum) => self.checksum = Some(checksum),
                    CheckNote::SelectDb(id) => {
                        self.stats.add_database(id);
                        self.estimate.iter_mut().for_each(Estimate::end_database);
                    }
                    _ => {}
                }
                note_line(&note).map(|text| format!("[offset {offset}] {text}"))
            }
        };
        if let (Some(line), true) = (line, self.written.is_ok()) {
            self.written = writeln!(self.out, "{line}");
        }
    }
}

fn note_line(note: &CheckNote) -> Option<String> {
    Some(match note {
        // The pieces of a saved HNSW graph are binary and large.
        CheckNote::Aux { name, .. } if name.starts_with(b"search-hnsw") => return None,
        CheckNote::Aux { name, value } => format!("AUX FIELD {} = '{}'", printable(name), printable(value)),
        CheckNote::SelectDb(id) => format!("Selecting DB ID {id}"),
        CheckNote::ModuleAux { module, .. } | CheckNote::ModuleRecord { module } => {
            format!("MODULE AUX for: {}", printable(module))
        }
        CheckNote::EmptyKey { key } => format!("Key '{}' has no elements and will not be loaded", printable(key)),
        CheckNote::Warning(warning) => warning.to_string(),
        CheckNote::Checksum(Checksum::Verified) => "Checksum OK".to_owned(),
        CheckNote::Checksum(Checksum::NotWritten) => {
            "RDB file was saved with checksum disabled: no check performed.".to_owned()
        }
        CheckNote::Checksum(Checksum::NotCompared | Checksum::NotInThisVersion) | CheckNote::Function(_) => {
            return None;
        }
    })
}

/// Formats a line for `--keys`. The key comes last because it may contain any byte.
fn key_line(key: &KeyInfo<'_>) -> String {
    let expire = key.expire.map_or("none".to_owned(), |at| at.0.to_string());
    format!(
        "[key] db={} offset={} bytes={} type={} stored={} elements={} expire={expire} key={}",
        key.db,
        key.offset,
        key.bytes,
        key.type_name,
        rdb_type_name(key.code),
        key.elements,
        printable(key.name)
    )
}

fn rdb_type_name(code: u8) -> &'static str {
    rdb::type_name(code).unwrap_or("unknown")
}

fn generic_info(checked: &CheckStats, keys: u64, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "[info] {keys} keys read")?;
    writeln!(out, "[info] {} expires", checked.expires)?;
    writeln!(out, "[info] {} already expired", checked.already_expired)
}

/// Prints an error in the layout of Redis's redis-check-rdb, using that tool's message if it has one for this error.
fn print_failure(failure: &CheckFailure, out: &mut dyn Write) -> io::Result<()> {
    let kind = &failure.error.kind;
    let known = match kind {
        RdbErrorKind::BadSignature(_) => Some("Wrong signature trying to load DB from file".to_owned()),
        RdbErrorKind::UnsupportedVersion(version) => Some(format!("Can't handle RDB format version {version}")),
        RdbErrorKind::ShortRead => Some("Unexpected EOF reading RDB file".to_owned()),
        RdbErrorKind::WrongChecksum { .. } => Some("RDB CRC error".to_owned()),
        RdbErrorKind::UnknownOpcode(code) => Some(format!("Invalid object type: {code}")),
        _ => None,
    };
    writeln!(out, "--- RDB ERROR DETECTED ---")?;
    writeln!(out, "[offset {}] {}", failure.error.offset, known.clone().unwrap_or_else(|| kind.to_string()))?;
    writeln!(out, "[additional info] While doing: {}", failure.phase.name())?;
    if let Some(key) = &failure.key {
        writeln!(out, "[additional info] Reading key '{}'", printable(key))?;
    }
    if let Some(code) = failure.code {
        writeln!(out, "[additional info] Reading type {code} ({})", rdb_type_name(code))?;
    }
    if known.is_some() {
        writeln!(out, "[additional info] Which means: {kind}")?;
    }
    // Include the damaged key in the number of keys read.
    generic_info(&failure.stats, failure.stats.keys + u64::from(failure.key.is_some()), out)
}

/// The totals of one type or one database.
#[derive(Clone, Debug, Default)]
struct Total {
    keys: u64,
    expires: u64,
    elements: u64,
    bytes: u64,
    largest: (u64, Vec<u8>),
}

#[derive(Default)]
struct Totals {
    types: BTreeMap<&'static str, Total>,
    databases: BTreeMap<u64, Total>,
}

impl Totals {
    fn add(&mut self, key: &KeyInfo<'_>) {
        self.types.entry(key.type_name).or_default().add(key);
        self.databases.entry(key.db).or_default().add(key);
    }
}

impl Total {
    fn add(&mut self, key: &KeyInfo<'_>) {
        self.keys += 1;
        self.expires += u64::from(key.expire.is_some());
        self.elements += key.elements;
        self.bytes += key.bytes;
        if key.bytes > self.largest.0 {
            self.largest.0 = key.bytes;
            self.largest.1.clear();
            self.largest.1.extend_from_slice(key.name);
        }
    }
}

fn summary(checked: &CheckStats, totals: &Totals, size: Option<u64>, out: &mut dyn Write) -> io::Result<()> {
    for (id, total) in &totals.databases {
        let Total { keys, expires, bytes, .. } = total;
        writeln!(out, "[summary] DB {id}: {keys} keys, {expires} expires, {bytes} bytes")?;
    }
    for (name, total) in &totals.types {
        let Total { keys, elements, bytes, largest, .. } = total;
        let counted = match *name {
            "string" => format!("{elements} bytes of string data"),
            "module" => "not inspected".to_owned(),
            _ => format!("{elements} elements"),
        };
        let (most, key) = (largest.0, printable(&largest.1));
        writeln!(out, "[summary] {name}: {keys} keys, {counted}, {bytes} bytes, largest {most} bytes: '{key}'")?;
    }
    if checked.functions > 0 {
        writeln!(out, "[summary] {} function libraries", checked.functions)?;
    }
    if checked.empty > 0 {
        writeln!(out, "[summary] {} keys without elements, which are not loaded", checked.empty)?;
    }
    match size {
        Some(size) if size > checked.end => {
            writeln!(out, "[summary] {} bytes follow the end of the RDB data", size - checked.end)
        }
        _ => Ok(()),
    }
}

/// Prints a title inside an 80-column rule, as redis-check-dump does.
fn centered(title: &str, out: &mut dyn Write) -> io::Result<()> {
    const LEFT: usize = 4;
    const BETWEEN: usize = 74;
    writeln!(out, "{} {title} {}", "=".repeat(LEFT), "=".repeat(BETWEEN.saturating_sub(title.len())))
}

#[cfg(test)]
mod tests {
    use redstart_base::crc64;

    use super::*;

    fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
        let sum = crc64::update(0, &bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    fn check(bytes: &[u8], extra: Extra) -> (Option<u64>, String) {
        let mut out = Vec::new();
        let intact = check_rdb(bytes, Some(bytes.len() as u64), b"dump.rdb", extra, |_, _| Ok(()), &mut out).unwrap();
        (intact.map(|rdb| rdb.end), String::from_utf8(out).unwrap())
    }

    #[test]
    fn valid_file_prints_redis_compatible_lines() {
        let bytes = with_checksum(b"REDIS0009\xfa\x04name\x05value\xfe\x03\0\x03key\x05value\xff".to_vec());
        let old = "[offset 0] Checking RDB file dump.rdb\n\
                   [offset 21] AUX FIELD name = 'value'\n\
                   [offset 23] Selecting DB ID 3\n\
                   [offset 43] Checksum OK\n\
                   [offset 43] \\o/ RDB looks OK! \\o/\n\
                   [info] 1 keys read\n\
                   [info] 0 expires\n\
                   [info] 0 already expired\n";
        assert_eq!(check(&bytes, Extra::default()), (Some(43), old.to_owned()));
        let (_, all) = check(&bytes, Extra { summary: true, keys: true, opcodes: true, ..Extra::default() });
        assert!(
            all.contains("[key] db=3 offset=23 bytes=11 type=string stored=string elements=5 expire=none key=key\n")
        );
        assert!(all.contains("[summary] DB 3: 1 keys, 0 expires, 11 bytes\n"), "{all}");
        assert!(
            all.contains("[summary] string: 1 keys, 5 bytes of string data, 11 bytes, largest 11 bytes: 'key'\n"),
            "{all}"
        );
        let line = all.lines().rev().nth(1).unwrap();
        assert!(line.starts_with("==== Processed 4 valid opcodes (in 26 bytes) ====") && line.len() == 80, "{line}");
        assert!(all.ends_with("CRC64 checksum is OK\n"));
    }

    #[test]
    fn damage_is_reported_with_offset_key_and_type() {
        let (end, text) = check(b"REDIS0009\xfe\0\x01\x03key\x02\x01a\x05", Extra::default());
        let block = "--- RDB ERROR DETECTED ---\n\
                     [offset 20] Unexpected EOF reading RDB file\n\
                     [additional info] While doing: read-object-value\n\
                     [additional info] Reading key 'key'\n\
                     [additional info] Reading type 1 (list-linked)\n\
                     [additional info] Which means: unexpected end of data\n\
                     [info] 1 keys read\n";
        assert_eq!(end, None);
        assert!(text.contains(block), "{text}");
        for (bytes, words) in [
            (&b"RODIS0009"[..], "Wrong signature trying to load DB from file"),
            (b"REDIS0000", "Can't handle RDB format version 0"),
            (b"REDIS0009\x28\x01k", "Invalid object type: 40"),
            (b"REDIS0009\xff\x01\x02\x03\x04\x05\x06\x07\x08", "RDB CRC error"),
        ] {
            let (end, text) = check(bytes, Extra::default());
            assert!(end.is_none() && text.contains(&format!("] {words}\n")), "{text}");
        }
    }

    #[test]
    fn a_file_of_a_later_version_passes_with_warnings() {
        let bytes = with_checksum(b"REDIS0017\xf1\x00\x01k\x01v\xff".to_vec());
        let (end, text) = check(&bytes, Extra::default());
        assert_eq!(end, Some(bytes.len() as u64));
        assert!(text.contains("RDB version 17 is newer") && text.contains("BLESS"), "{text}");
    }

    #[test]
    fn trailing_bytes_are_reported_but_not_an_error() {
        let bytes = [with_checksum(b"REDIS0009\xff".to_vec()), b"*1\r\n".to_vec()].concat();
        let (end, text) = check(&bytes, Extra { summary: true, ..Extra::default() });
        assert_eq!(end, Some(18));
        assert!(text.contains("[summary] 4 bytes follow the end of the RDB data"), "{text}");
    }
}
