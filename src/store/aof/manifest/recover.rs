//! Reconstruction of a missing manifest from the file names in the AOF directory.
//!
//! Invariants: an ambiguous set of names is an error. Guessing could replay an obsolete file or omit a needed one.
//!
//! Counterpart in C Redis: none. Redis treats such a directory as empty and overwrites its files.

use super::{File, FileKind, Manifest};

impl Manifest {
    /// Builds the manifest that matches `names`, which is empty if none of them is an AOF file. If the names are
    /// ambiguous, returns `Err` with a manifest that holds only the highest sequence numbers.
    pub fn from_names<'a>(filename: &str, names: impl Iterator<Item = &'a [u8]>) -> Result<Manifest, Box<Manifest>> {
        let mut files: Vec<File> = names.filter_map(|name| parse_file_name(filename, name)).collect();
        files.sort_by_key(|file| file.seq);
        let (bases, incr): (Vec<File>, Vec<File>) = files.into_iter().partition(|file| file.kind == FileKind::Base);
        let last = |files: &[File]| files.last().map_or(0, |file| file.seq);
        let mut manifest = Manifest { base_seq: last(&bases), incr_seq: last(&incr), ..Manifest::default() };
        let consecutive = incr.windows(2).all(|pair| pair[1].seq - pair[0].seq == 1);
        // INCR files must be consecutive and follow exactly one base file.
        if bases.len() > 1 || bases.is_empty() && !incr.is_empty() || !consecutive {
            return Err(Box::new(manifest));
        }
        manifest.base = bases.into_iter().next();
        manifest.incr = incr;
        Ok(manifest)
    }

    /// Returns a manifest with the same sequence numbers but no files, so that new names do not collide with existing
    /// files.
    pub fn without_files(&self) -> Manifest {
        Manifest { base_seq: self.base_seq, incr_seq: self.incr_seq, ..Manifest::default() }
    }
}

/// Parses `FILENAME.N.base.rdb`, `FILENAME.N.base.aof`, `FILENAME.N.incr.aof`, or the name of a single-file AOF from
/// before Redis 7.0.
fn parse_file_name(filename: &str, name: &[u8]) -> Option<File> {
    let text = std::str::from_utf8(name).ok()?;
    let rest = text.strip_prefix(filename)?;
    if rest.is_empty() {
        return Some(File { name: name.to_vec(), seq: 1, kind: FileKind::Base });
    }
    let (seq, kind) = rest.strip_prefix('.')?.split_once('.')?;
    let kind = match kind {
        "base.rdb" | "base.aof" => FileKind::Base,
        "incr.aof" => FileKind::Incr,
        _ => return None,
    };
    let seq = seq.parse().ok().filter(|seq| *seq > 0)?;
    Some(File { name: name.to_vec(), seq, kind })
}
