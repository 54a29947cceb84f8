//! Verifies and rewrites the checksum file of an AOF.
//!
//! The records are rewritten after a truncation, or when the user accepts the file with `--accept`.
//!
//! Invariants: this module never writes to the AOF. New records are appended only after records that are known to be
//! valid, and the checksum file is replaced atomically.
//!
//! Counterpart in C Redis: none. The `aof` module defines the format.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use redstart_os::sys::files;
use redstart_store::aof;
use redstart_store::aof::checksum::{self, ChecksumFileError, Checksums, Coverage, Damage, RunningChecksum, Verifier};

/// The permissions of a new checksum file. Like other data files, it is readable only by its owner.
const MODE: u32 = 0o600;

const CHUNK_SIZE: usize = 256 * 1024;

/// The result of verifying an AOF against its checksum file.
#[derive(Debug, PartialEq, Eq)]
pub enum ChecksumStatus {
    /// There is no checksum file.
    Absent,
    /// The checksum file cannot be parsed.
    Unusable(ChecksumFileError),
    Damaged(Damage),
    /// The data from this offset on was written by another program that does not maintain checksums.
    ForeignTail(u64),
    /// The checksums do not match, but the user passed `--accept` to trust the AOF instead.
    Overruled,
    Intact(Coverage),
}

impl ChecksumStatus {
    /// Returns the offset up to which the checksums show no damage.
    pub fn trusted_up_to(&self) -> u64 {
        match self {
            ChecksumStatus::Damaged(damage) => damage.from,
            _ => u64::MAX,
        }
    }

    /// Returns the AOF offset up to which the records in the checksum file describe this AOF.
    pub fn applies_up_to(&self) -> u64 {
        match self {
            ChecksumStatus::ForeignTail(from) => *from,
            ChecksumStatus::Overruled => 0,
            _ => u64::MAX,
        }
    }

    /// Returns the status to use with `--accept`: `Overruled`, unless the checksum file is absent or its records match
    /// the AOF.
    pub fn overruled(self) -> ChecksumStatus {
        match self {
            ChecksumStatus::Absent | ChecksumStatus::Intact(Coverage::Complete | Coverage::UpTo(_)) => self,
            _ => ChecksumStatus::Overruled,
        }
    }
}

/// Returns the path of the checksum file for `aof`.
pub fn checksum_path(aof: &Path) -> PathBuf {
    let mut name = OsString::from(aof);
    name.push(aof::CHECKSUM_SUFFIX);
    PathBuf::from(name)
}

fn records(aof: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(checksum_path(aof)) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Verifies all of `file`, the AOF at `path`, against its checksum file.
pub fn inspect(path: &Path, file: &mut File) -> io::Result<ChecksumStatus> {
    let sums = match records(path)?.as_deref().map(Checksums::parse) {
        None => return Ok(ChecksumStatus::Absent),
        Some(Err(error)) => return Ok(ChecksumStatus::Unusable(error)),
        Some(Ok(sums)) => sums,
    };
    let mut verifier = Verifier::new(sums.clone());
    let mut damage = None;
    for_each_chunk(file, u64::MAX, |piece| {
        if damage.is_none() {
            damage = verifier.feed(piece).err();
        }
    })?;
    let Some(damage) = damage else { return Ok(ChecksumStatus::Intact(verifier.coverage())) };
    // Decide, as the server does, whether the mismatch is corruption or data that another program wrote.
    file.seek(SeekFrom::Start(damage.from))?;
    let is_foreign = !sums.is_corruption(damage, file)?;
    Ok(if is_foreign { ChecksumStatus::ForeignTail(damage.from) } else { ChecksumStatus::Damaged(damage) })
}

/// Rewrites the checksum file to match the first `len` bytes of `file`, the AOF at `path`. The existing checksum
/// records must show no damage in those bytes. Records after offset `applies_up_to` do not describe this AOF and are
/// dropped. Does nothing if there is no checksum file.
pub fn rewrite(path: &Path, file: &mut File, len: u64, applies_up_to: u64) -> io::Result<()> {
    let Some(mut records) = records(path)? else { return Ok(()) };
    match Checksums::parse(&records) {
        Ok(sums) => records.truncate(usize::try_from(sums.bytes_up_to(len.min(applies_up_to))).unwrap_or(usize::MAX)),
        Err(_) => records = checksum::HEADER.to_vec(),
    }
    if Checksums::parse(&records).map_or(0, |sums| sums.end()) < len {
        let mut chain = RunningChecksum::new();
        for_each_chunk(file, len, |piece| chain.update(piece))?;
        records.extend_from_slice(&chain.record());
    }
    files::replace_file(&checksum_path(path), &records, MODE)
}

/// Passes the first `len` bytes of the file to `each`, in chunks.
fn for_each_chunk(file: &mut File, len: u64, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    file.seek(SeekFrom::Start(0))?;
    let mut input = file.take(len);
    let mut piece = vec![0; CHUNK_SIZE];
    loop {
        match input.read(&mut piece) {
            Ok(0) => return Ok(()),
            Ok(n) => each(&piece[..n]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates an AOF in a new directory, with one checksum record per group of bytes.
    fn aof_with_checksums(name: &str, groups: &[&[u8]]) -> (PathBuf, File) {
        let dir = std::env::temp_dir().join(format!("redstart-seal-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        let path = dir.join("a.incr.aof");
        let (mut chain, mut records) = (RunningChecksum::new(), checksum::HEADER.to_vec());
        for group in groups {
            chain.update(group);
            records.extend_from_slice(&chain.record());
        }
        fs::write(&path, groups.concat()).unwrap();
        fs::write(checksum_path(&path), records).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        (path, file)
    }

    #[test]
    fn checksums_are_rewritten_after_truncation() {
        for (len, records) in [(9, 4), (6, 3), (5, 3), (3, 2), (1, 2), (0, 1)] {
            let (path, mut file) = aof_with_checksums(&format!("cut-{len}"), &[b"abc", b"def", b"ghi"]);
            assert_eq!(inspect(&path, &mut file).unwrap(), ChecksumStatus::Intact(Coverage::Complete));
            file.set_len(len).unwrap();
            let lost = inspect(&path, &mut file).unwrap();
            assert_eq!(
                matches!(lost, ChecksumStatus::Intact(Coverage::Truncated { written: 9, .. })),
                len < 9,
                "{lost:?}"
            );
            rewrite(&path, &mut file, len, u64::MAX).unwrap();
            assert_eq!(inspect(&path, &mut file).unwrap(), ChecksumStatus::Intact(Coverage::Complete), "{len}");
            assert_eq!(fs::read(checksum_path(&path)).unwrap().len(), records * checksum::RECORD_BYTES, "{len}");
            fs::remove_dir_all(path.parent().unwrap()).unwrap();
        }
    }

    #[test]
    fn damage_is_located_and_invalid_checksum_file_is_replaced() {
        let (path, mut file) = aof_with_checksums("damage", &[b"abc", b"def", b"ghi"]);
        fs::write(&path, b"abcdEfghi").unwrap();
        let status = inspect(&path, &mut file).unwrap();
        assert_eq!((&status, status.trusted_up_to()), (&ChecksumStatus::Damaged(Damage { from: 3, to: 6 }), 3));
        fs::write(checksum_path(&path), b"something else altogether").unwrap();
        assert_eq!(inspect(&path, &mut file).unwrap(), ChecksumStatus::Unusable(ChecksumFileError::NoHeader));
        rewrite(&path, &mut file, 9, u64::MAX).unwrap();
        assert_eq!(inspect(&path, &mut file).unwrap(), ChecksumStatus::Intact(Coverage::Complete));
        fs::remove_file(checksum_path(&path)).unwrap();
        rewrite(&path, &mut file, 9, u64::MAX).unwrap();
        assert_eq!(inspect(&path, &mut file).unwrap(), ChecksumStatus::Absent);
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
    }
}
