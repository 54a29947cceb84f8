//! The AOF manifest: the files that make up the AOF, and their order.
//!
//! Parses and serializes the manifest, and implements its transitions: adding a base file, adding an INCR file, and
//! marking files as obsolete. Nothing here touches the disk. The caller modifies a copy, performs the file operations,
//! writes the copy and then adopts it.
//!
//! Invariants: there is at most one base file, INCR sequence numbers ascend, and a new file name never equals one
//! already in the manifest.
//!
//! Counterpart in C Redis: `aofManifest`, `aofInfo`, `aofLoadManifestFromFile`.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b       base file: at most one, listed first
//! file appendonly.aof.1.incr.aof seq 1 type h       obsolete file: to be deleted
//! file appendonly.aof.2.incr.aof seq 2 type i       INCR files, replayed in this order
//! #newer-snapshot 0123456789abcdef                  up to Redstart 0.7.0: this snapshot supersedes the files
//! #equal-snapshot 0123456789abcdef                  Redstart 0.2.0: it holds the same data as the files
//! ```

mod recover;

use std::fmt;

use redstart_base::{num, quote, text_file};

/// The maximum length of a line that describes a file, with its LF.
const MAX_ENTRY_LEN: usize = 1024;
/// Prefixes of the manifest lines that name an RDB snapshot with newer data than the AOF, or with the same data. Redis
/// 7.0 treats these lines as comments.
const NEWER: &[u8] = b"#newer-snapshot ";
const EQUAL: &[u8] = b"#equal-snapshot ";
/// Contents of a manifest without files. An empty manifest is rejected, both here and by Redis 7.0.
const NO_FILES: &[u8] = b"#no files yet\n";
/// Placeholder manifest that is written while the AOF is being moved to another directory. It is deliberately invalid,
/// so that any server that reads it prints the line and refuses to start.
pub const MOVE_IN_PROGRESS: &[u8] =
    b"These files were being moved here. They are whole in the folder where they were before.\n";

/// Returns true if `text` is a placeholder manifest. A new AOF can be created in such a directory without overwriting
/// any data.
pub fn is_placeholder(text: &[u8]) -> bool {
    text == NO_FILES || text == MOVE_IN_PROGRESS
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Base,
    /// Redis calls these "history" files. In Redstart, the history is what `aof-history-seconds` keeps.
    Obsolete,
    Incr,
}

impl FileKind {
    fn letter(self) -> u8 {
        match self {
            FileKind::Base => b'b',
            FileKind::Obsolete => b'h',
            FileKind::Incr => b'i',
        }
    }
}

/// One line of the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// File name without a directory.
    pub name: Vec<u8>,
    pub seq: i64,
    pub(crate) kind: FileKind,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub base: Option<File>,
    /// Files that are no longer loaded and are waiting to be deleted.
    pub(crate) obsolete: Vec<File>,
    pub incr: Vec<File>,
    /// Fingerprint of an RDB snapshot that supersedes the AOF files: it holds all their data plus later changes.
    pub newer_snapshot: Option<u64>,
    /// True if the RDB snapshot in `newer_snapshot` holds exactly the same data as the AOF files.
    pub is_snapshot_equal: bool,
    /// The sequence numbers most recently assigned to a base file and to an INCR file.
    base_seq: i64,
    incr_seq: i64,
}

/// A manifest parse error, worded as in Redis 7.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestError {
    /// One-based line number, counting comment lines.
    pub line_number: usize,
    /// The offending line, or `None` for errors where Redis 7.0 does not print it.
    pub line: Option<Vec<u8>>,
    pub message: &'static str,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.line {
            Some(line) => write!(f, "{} (line {}: '{}')", self.message, self.line_number, line.escape_ascii()),
            None => f.write_str(self.message),
        }
    }
}

impl std::error::Error for ManifestError {}

impl File {
    /// Parses a line of keys and values.
    fn parse(entry: &[u8]) -> Result<File, &'static str> {
        const MALFORMED: &str = "Invalid AOF manifest file format";
        let words = quote::split_args(entry).ok_or(MALFORMED)?;
        let (pairs @ [_, _, _, ..], []) = words.as_chunks::<2>() else { return Err(MALFORMED) };
        let values = |wanted: &'static [u8]| {
            pairs.iter().filter(move |[key, _]| key.eq_ignore_ascii_case(wanted)).map(|[_, value]| value)
        };
        if values(b"file").flatten().any(|byte| b"/\\".contains(byte)) {
            return Err("File can't be a path, just a filename");
        }
        let name = values(b"file").next_back().ok_or(MALFORMED)?.clone();
        let seq = values(b"seq").next_back().map(|digits| num::parse_i64_prefix(digits).0);
        let seq = seq.filter(|seq| *seq != 0).ok_or(MALFORMED)?;
        let letter = *values(b"type").next_back().and_then(|word| word.first()).ok_or(MALFORMED)?;
        let kind =
            [FileKind::Base, FileKind::Obsolete, FileKind::Incr].into_iter().find(|kind| kind.letter() == letter);
        Ok(File { name, seq, kind: kind.ok_or("Unknown AOF file type")? })
    }
}

impl Manifest {
    /// Parses the text of a manifest. The error describes the first faulty line.
    pub fn parse(text: &[u8]) -> Result<Manifest, ManifestError> {
        if text.is_empty() {
            return Err(ManifestError { line_number: 0, line: None, message: "Found an empty AOF manifest" });
        }
        let mut manifest = Manifest::default();
        for (line_number, line) in (1..).zip(text.split_inclusive(|byte| *byte == b'\n')) {
            if line.starts_with(b"#") {
                manifest.read_comment(line);
            } else if line.len() <= MAX_ENTRY_LEN && line.ends_with(b"\n") && !line.contains(&0) {
                let entry = text_file::trim(&line[..line.len() - 1]);
                let added = File::parse(entry).and_then(|file| manifest.add(file));
                added.map_err(|message| ManifestError { line_number, line: Some(entry.to_vec()), message })?;
            } else {
                let message = "The AOF manifest file contains too long line";
                return Err(ManifestError { line_number, line: None, message });
            }
        }
        Ok(manifest)
    }

    /// Records the snapshot that `comment` names, or that it names none.
    fn read_comment(&mut self, comment: &[u8]) {
        let digits = [NEWER, EQUAL].iter().find_map(|prefix| str::from_utf8(comment.strip_prefix(*prefix)?).ok());
        self.newer_snapshot = digits.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
        self.is_snapshot_equal = comment.starts_with(EQUAL);
    }

    /// Adds a parsed file, unless that would violate an invariant.
    fn add(&mut self, file: File) -> Result<(), &'static str> {
        match file.kind {
            FileKind::Base if self.base.is_some() => return Err("Found duplicate base file information"),
            FileKind::Incr if file.seq <= self.incr_seq => return Err("Found a non-monotonic sequence number"),
            FileKind::Base => self.base_seq = self.base.insert(file).seq,
            FileKind::Incr => {
                self.incr_seq = file.seq;
                self.incr.push(file);
            }
            FileKind::Obsolete => self.obsolete.push(file),
        }
        Ok(())
    }

    /// Serializes the manifest.
    pub fn to_text(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for file in self.base.iter().chain(&self.obsolete).chain(&self.incr) {
            out.extend_from_slice(b"file ");
            if needs_quotes(&file.name) {
                quote::repr(&mut out, &file.name);
            } else {
                out.extend_from_slice(&file.name);
            }
            out.extend_from_slice(b" seq ");
            num::write_i64(&mut out, file.seq);
            out.extend_from_slice(b" type ");
            out.extend([file.kind.letter(), b'\n']);
        }
        if let Some(fingerprint) = self.newer_snapshot {
            out.extend_from_slice(if self.is_snapshot_equal { EQUAL } else { NEWER });
            out.extend_from_slice(format!("{fingerprint:016x}\n").as_bytes());
        }
        if out.is_empty() { NO_FILES.to_vec() } else { out }
    }

    /// Returns the files to load at startup, in order.
    pub fn to_load(&self) -> impl Iterator<Item = &File> {
        self.base.iter().chain(&self.incr)
    }

    /// Returns true if there is neither a base file nor an INCR file to load.
    pub fn is_empty(&self) -> bool {
        self.base.is_none() && self.incr.is_empty()
    }

    pub fn last_incr(&self) -> Option<&File> {
        self.incr.last()
    }

    /// Adds a new base file in RDB or AOF format, and marks the previous one as obsolete. `filename` is
    /// `appendfilename`.
    pub fn new_base(&mut self, filename: &str, rdb: bool) -> &File {
        self.forget_snapshot();
        if let Some(before) = self.base.take() {
            self.obsolete.insert(0, File { kind: FileKind::Obsolete, ..before });
        }
        let format = if rdb { "rdb" } else { "aof" };
        let (name, seq) = self.free_name(self.base_seq, |seq| format!("{filename}.{seq}.base.{format}"));
        self.base_seq = seq;
        self.base.insert(File { name, seq, kind: FileKind::Base })
    }

    /// Adds a new INCR file at the end.
    pub fn new_incr(&mut self, filename: &str) -> &File {
        let (name, seq) = self.free_name(self.incr_seq, |seq| format!("{filename}.{seq}.incr.aof"));
        self.incr_seq = seq;
        self.incr.push(File { name, seq, kind: FileKind::Incr });
        self.incr.last().expect("an entry was just pushed")
    }

    /// Makes new files get higher sequence numbers than those of `other`.
    pub fn skip_numbers_of(&mut self, other: &Manifest) {
        self.base_seq = self.base_seq.max(other.base_seq);
        self.incr_seq = self.incr_seq.max(other.incr_seq);
    }

    /// Returns the first file name after sequence number `last` that is not in the manifest, and its number. Names of
    /// obsolete files are skipped too, because files with those names will be deleted.
    fn free_name(&self, last: i64, name: impl Fn(i64) -> String) -> (Vec<u8>, i64) {
        let mut seq = last;
        loop {
            seq = seq.saturating_add(1).max(1);
            let name = name(seq).into_bytes();
            let taken = self.to_load().chain(&self.obsolete).any(|file| file.name == name);
            if !taken || seq == i64::MAX {
                return (name, seq);
            }
        }
    }

    /// Marks the INCR files as obsolete after a new base has replaced them. `keep_last` exempts the last one, which is
    /// still being written.
    pub(crate) fn retire_incrs(&mut self, keep_last: bool) {
        let retired = self.incr.len() - usize::from(keep_last && !self.incr.is_empty());
        let retired = self.incr.drain(..retired).map(|file| File { kind: FileKind::Obsolete, ..file });
        self.obsolete.splice(0..0, retired);
    }

    /// Marks all AOF files as obsolete (to be deleted), because an RDB snapshot supersedes them.
    pub(crate) fn retire_all(&mut self) {
        self.retire_incrs(false);
        self.obsolete.extend(self.base.take().map(|base| File { kind: FileKind::Obsolete, ..base }));
        self.forget_snapshot();
    }

    pub fn forget_snapshot(&mut self) {
        (self.newer_snapshot, self.is_snapshot_equal) = (None, false);
    }

    /// Returns the manifest for a copy of the files that a restart loads.
    pub fn standalone(&self) -> Manifest {
        Manifest { obsolete: Vec::new(), newer_snapshot: None, is_snapshot_equal: false, ..self.clone() }
    }

    /// Removes and returns the obsolete files.
    pub fn take_obsolete(&mut self) -> Vec<File> {
        std::mem::take(&mut self.obsolete)
    }

    /// Makes a single-file AOF from before Redis 7.0 the base file. Its name has no sequence number.
    pub fn adopt_single_file(&mut self, filename: &str) -> &File {
        self.base_seq = 1;
        self.base.insert(File { name: filename.as_bytes().to_vec(), seq: 1, kind: FileKind::Base })
    }
}

pub fn manifest_name(filename: &str) -> String {
    format!("{filename}.manifest")
}

/// Returns the temporary name under which the manifest is written.
pub fn temp_manifest_name(filename: &str) -> String {
    format!("temp-{filename}.manifest")
}

/// Returns the temporary name of a base file that is written at startup.
pub fn temp_base_name(filename: &str) -> String {
    format!("temp-{filename}.base")
}

/// Returns the temporary name of an INCR file that is not in the manifest yet.
pub fn temp_incr_name(filename: &str) -> String {
    format!("temp-{filename}.incr")
}

/// Returns true if `name` must be quoted. This includes names with a single quote, which Redis 7.0 writes unquoted and
/// then cannot parse.
fn needs_quotes(name: &[u8]) -> bool {
    name.is_empty() || name.iter().any(|b| !b.is_ascii_graphic() || matches!(b, b'\\' | b'"' | b'\''))
}

#[cfg(test)]
mod tests;
