//! Follows the AOF of a running server, also across rewrites.

use std::path::{Path, PathBuf};

use redstart_store::aof::timeline::Position;

use super::super::file::AofFile;
use super::super::scan::AofFiles;
use super::super::units::{UnitReader, Visit};
use super::Source;

const INTERRUPTED: &str = "A full sync, a move or a stop has interrupted the server's AOF.";

/// The end of the AOF at some instant, as INFO reports it. The server may not have written the last bytes yet.
#[derive(Default)]
pub struct AofEnd {
    pub path: PathBuf,
    pub size: u64,
    /// The server's Unix time in milliseconds.
    pub now_ms: i64,
}

impl AofEnd {
    /// Returns the value of `appendfilename`.
    pub(super) fn aof_name(&self) -> &str {
        split_name(&self.path).map_or("", |(name, _)| name)
    }
}

/// Splits `NAME.NUMBER.incr.aof`.
fn split_name(path: &Path) -> Option<(&str, u64)> {
    let (name, number) = path.file_name()?.to_str()?.strip_suffix(".incr.aof")?.rsplit_once('.')?;
    Some((name, number.parse().ok()?))
}

pub(super) struct Tail<'a> {
    source: Source,
    reader: UnitReader<'a>,
    file: AofFile,
    position: Position,
}

impl<'a> Tail<'a> {
    /// Continues where `reader` has reached the end of `aof`.
    pub fn new(source: Source, mut aof: AofFiles, reader: UnitReader<'a>) -> Tail<'a> {
        let end = aof.end();
        // A rewrite lists its new file while the server still appends to the previous one.
        let index = aof.current.files.iter().rposition(|file| file.len > 0).unwrap_or(end.file);
        let file = aof.current.files.swap_remove(index);
        let position = end.min(Position { file: index, offset: file.len, ..end });
        Tail { source, reader, file, position }
    }

    /// Passes all further writes up to `end` to `visit`.
    pub fn read_to(&mut self, end: &AofEnd, visit: &mut Visit<'_, String>) -> Result<(), String> {
        let (_, last) = split_name(&end.path).ok_or(INTERRUPTED)?;
        loop {
            let (_, number) = split_name(&self.file.path).filter(|(_, number)| *number <= last).ok_or(INTERRUPTED)?;
            let offset = if number == last {
                self.file.extend_to(end.size)?;
                end.size
            } else {
                self.source.wait_for(end)?;
                self.file.refresh()?;
                self.file.len
            };
            let next = Position { offset, ..self.position };
            self.reader.read_file(&self.file, self.position..next, visit)?;
            if self.reader.has_ended || next < self.position {
                return Err(INTERRUPTED.to_owned());
            }
            self.position = next;
            if number == last {
                return Ok(());
            }
            self.file = self.source.open_incr_file(end, number + 1)?;
            self.position = Position { file: next.file + 1, offset: 0, ..next };
        }
    }
}
