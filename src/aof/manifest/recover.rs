//! A folder whose manifest is gone: what the names of its files tell.
//!
//! *Duty:* put the manifest together again where the names leave no doubt. *Does not know:* files, or what is in them.
//! *Invariant:* a doubt is never resolved by guessing: a file too many would be replayed, one too few would be lost.
//! *Counterpart in C Redis:* none; there such a folder counts as empty, and its files are written over.

use super::{File, FileKind, Manifest};

impl Manifest {
    /// The manifest that fits to `names`, empty if none of them is one of ours. `Err`: they may belong together in more
    /// than one way.
    pub fn from_names<'a>(filename: &str, names: impl Iterator<Item = &'a [u8]>) -> Result<Manifest, Box<Manifest>> {
        let mut files: Vec<File> = names.filter_map(|name| parse_file_name(filename, name)).collect();
        files.sort_by_key(|file| file.seq);
        let (bases, incr): (Vec<File>, Vec<File>) = files.into_iter().partition(|file| file.kind == FileKind::Base);
        let last = |files: &[File]| files.last().map_or(0, |file| file.seq);
        let mut manifest = Manifest { base_seq: last(&bases), incr_seq: last(&incr), ..Manifest::default() };
        let consecutive = incr.windows(2).all(|pair| pair[1].seq - pair[0].seq == 1);
        // Each file that grows begins behind a base.
        if bases.len() > 1 || bases.is_empty() && !incr.is_empty() || !consecutive {
            return Err(Box::new(manifest));
        }
        manifest.base = bases.into_iter().next();
        manifest.incr = incr;
        Ok(manifest)
    }

    /// The same numbers, and no files: what is begun here takes no name that is there already.
    pub fn without_files(&self) -> Manifest {
        Manifest { base_seq: self.base_seq, incr_seq: self.incr_seq, ..Manifest::default() }
    }
}

/// `FILENAME.N.base.rdb`, `FILENAME.N.base.aof`, `FILENAME.N.incr.aof`, or the single file of old.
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
