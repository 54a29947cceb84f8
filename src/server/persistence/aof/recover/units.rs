//! Reads the writes of an AOF as execution units, with their times and databases.
//!
//! Invariants: only one execution unit is in memory, and an incomplete one is never passed on.

use std::io::Read;
use std::ops::Range;

use redstart_base::num;
use redstart_base::resp::Argv;
use redstart_store::aof::timeline::{GAP, Position, STOP, SYNC_PREFIX};
use redstart_store::aof::{Chunk, ReadError, Reader};
use redstart_store::call::Args;

use super::file::AofFile;
use super::scan::AofFiles;
use crate::exec::registry::Registry;

/// A command, or a transaction with its MULTI and EXEC.
pub(super) struct ExecutionUnit<'a> {
    /// The start of the last command.
    pub position: Position,
    /// The Unix time, if it is known.
    pub time: Option<i64>,
    /// Each command comes with its database.
    pub commands: &'a [(u64, Argv)],
}

pub(super) type Visit<'a, E> = dyn FnMut(&ExecutionUnit<'_>) -> Result<(), E> + 'a;

pub(super) struct UnitReader<'a> {
    registry: &'a Registry,
    /// The commands before this position are skipped.
    start: Position,
    time: Option<i64>,
    db: u64,
    /// True if the files say that a full sync has followed, or that the AOF was stopped.
    pub has_ended: bool,
}

impl<'a> UnitReader<'a> {
    pub fn new(registry: &'a Registry, start: Position) -> UnitReader<'a> {
        UnitReader { registry, start, time: None, db: 0, has_ended: false }
    }

    /// Reads the scanned generations up to `end`. Each is read from its start, because the time and the database of a
    /// command depend on what precedes it.
    pub fn read<E: From<String>>(&mut self, aof: &AofFiles, end: Position, visit: &mut Visit<'_, E>) -> Result<(), E> {
        for (&number, scanned) in aof.scanned.range(self.start.generation..=end.generation) {
            let end = scanned.scanner.end.min(end);
            // A generation that could not be opened ends at its start.
            if end.file == 0 && end.offset == 0 {
                continue;
            }
            self.time = None;
            aof.with_generation(number, |generation| {
                // The commands of a base file describe the dataset, and are not writes of clients.
                let mut files = generation.files[..=end.file].iter().enumerate().filter(|(_, file)| !file.is_base());
                files.try_for_each(|(index, file)| {
                    let start = Position { file: index, offset: file.commands_start()?, ..end };
                    self.read_file(file, start..end.min(Position { offset: file.len, ..start }), visit)
                })
            })?;
        }
        Ok(())
    }

    /// Reads a part of one file. It must begin the file, or continue the previous part.
    pub fn read_file<E: From<String>>(
        &mut self,
        file: &AofFile,
        Range { start, end }: Range<Position>,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        if start >= end {
            return Ok(());
        }
        if start.offset == 0 {
            self.db = 0;
        }
        let mut reader = Reader::new(file.read_from(start.offset).take(end.offset - start.offset), start.offset);
        let mut is_in_transaction = false;
        let mut unit = Vec::new();
        loop {
            let commands = match reader.next() {
                Ok(Chunk::Commands(commands)) => commands,
                Ok(Chunk::Annotation(annotation)) => {
                    self.time = annotation.timestamp().or(self.time).filter(|_| annotation.line != GAP);
                    self.has_ended |= [STOP, SYNC_PREFIX].iter().any(|end| annotation.line.starts_with(end.as_bytes()));
                    continue;
                }
                // The intact part of a damaged file can end within a command.
                Ok(Chunk::End) | Err(ReadError::Truncated(_)) => return Ok(()),
                Err(error) => return Err(format!("Can't read {}: {error}", file.path.display()).into()),
            };
            for i in 0..commands.len() {
                let args = Args::new(commands.buf(), commands.spans(i));
                match self.registry.lookup(args).map_or("", |id| self.registry.entry(id).spec.name) {
                    "select" => {
                        self.db = args.opt(1).and_then(num::parse_u64).unwrap_or(self.db);
                        continue;
                    }
                    "multi" => is_in_transaction = true,
                    "exec" | "discard" => is_in_transaction = false,
                    _ => {}
                }
                let position = Position { offset: commands.start(i), ..start };
                if position < self.start {
                    continue;
                }
                unit.push((self.db, args.to_argv()));
                if !is_in_transaction {
                    visit(&ExecutionUnit { position, time: self.time, commands: &unit })?;
                    unit.clear();
                }
            }
        }
    }
}
