//! `Snapshot`, a file to restore from, and the choice among its keys.
//!
//! Invariants: both passes read the same open file, even if a server replaces its `dump.rdb` in between.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use redstart_base::errors::reason;
use redstart_base::glob::{self, Case};
use redstart_base::num;
use redstart_base::slots::{Slot, SlotSet};
use redstart_store::rdb::{
    Entry, FLUSHED_DB_FIELD, Item, ORIGIN_FIELD, RdbWarning, ReadOptions, Reader, SLOT_IMPORT_FIELD, Unsupported,
};

use crate::cli::cluster::output;
use crate::cli::definitions::Definitions;
use crate::cli::deployment::Failure;
use crate::cli::options::Options;
use crate::printable;

/// The length of the hexadecimal mark that ends a diskless transfer.
const EOF_MARK_LEN: usize = 40;

/// What the first pass has found in all files.
#[derive(Default)]
pub struct Contents {
    /// The number of keys, including those that the options exclude.
    pub keys: u64,
    /// The highest database with a key to restore.
    pub highest_db: u64,
    pub definitions: Definitions,
    /// Whether a file has search indexes that this program cannot read.
    pub has_skipped_indexes: bool,
    /// The name of each file, and the slots that its shard owned.
    shards: Vec<(String, SlotSet)>,
}

/// A key of a snapshot.
pub enum SavedKey<'a> {
    Selected(Entry<'a>),
    /// The key does not match `--pattern`, or its database is not selected.
    Excluded,
    /// The key is a copy that an unfinished slot migration has left. Another shard owned the key.
    OfOtherShard,
    /// The key has a module type that this program cannot read.
    Unreadable {
        key: &'a [u8],
        module: [u8; 9],
    },
}

pub struct Snapshot {
    name: String,
    file: File,
    /// The slots of unfinished migrations that the snapshot's shard did not own.
    foreign_slots: SlotSet,
    /// The databases to restore, or none if all are selected.
    databases: Vec<u64>,
}

impl Snapshot {
    /// Reads the whole file, and adds what it holds to `contents`.
    pub fn verify(name: &[u8], options: &Options, contents: &mut Contents) -> Result<Snapshot, Failure> {
        let mut snapshot = Snapshot::open(name)?;
        output::step(format!("Verifying {}.", snapshot.name));
        let (mut migrating, mut owned) = (SlotSet::default(), SlotSet::default());
        let mut databases = Vec::from_iter(options.source.database);
        let has_chosen_databases = options.source.all_databases || !databases.is_empty();
        let warnings = snapshot.read(|db, item| {
            match item {
                Item::Entry(Entry { key, .. }) | Item::Unsupported { key, .. } => {
                    contents.keys += 1;
                    if is_selected(options, &databases, db, key) {
                        contents.highest_db = contents.highest_db.max(db);
                    }
                }
                Item::Aux { name: SLOT_IMPORT_FIELD, value } => {
                    slots_of(value).iter().for_each(|slot| migrating.insert(slot))
                }
                Item::Aux { name: ORIGIN_FIELD, value } => owned = slots_of(value),
                Item::Aux { name: FLUSHED_DB_FIELD, value } if !has_chosen_databases => {
                    databases.extend(num::parse_u64(value));
                }
                Item::Function(code) => contents.definitions.add_library(code),
                Item::ModuleRecord { module, record } => contents.definitions.add_record(&module, &record),
                Item::ModuleAux { module, is_optional: false } => {
                    output::warn(format!("Skipping a record of the module type '{}'.", module.escape_ascii()));
                }
                _ => {}
            }
            Ok(())
        })?;
        contents.has_skipped_indexes |= warnings.contains(&RdbWarning::SearchIndexesSkipped);
        warnings.into_iter().for_each(output::warn);
        // A backup directory that is reused after a failover still has the former master's file.
        if let Some((other, _)) = contents.shards.iter().find(|(_, slots)| slots.intersects(&owned)) {
            return Err(Failure::Fatal(format!(
                "{other} and {} cover the same slots, so one may be outdated. Leave it out, or restore it separately.",
                snapshot.name
            )));
        }
        migrating.subtract(&owned);
        contents.shards.push((snapshot.name.clone(), owned));
        snapshot.foreign_slots = migrating;
        if !has_chosen_databases && !databases.is_empty() {
            let numbers: Vec<String> = databases.iter().map(u64::to_string).collect();
            output::line(format!(
                "The file undoes a FLUSHDB, so it restores only database {}. --source-db all restores the others too.",
                numbers.join(" and ")
            ));
        }
        snapshot.databases = databases;
        Ok(snapshot)
    }

    pub fn restores_database(&self, db: u64) -> bool {
        self.databases.is_empty() || self.databases.contains(&db)
    }

    fn open(name: &[u8]) -> Result<Snapshot, Failure> {
        let (path, name) = (OsStr::from_bytes(name), printable(name).to_string());
        let unreadable = |error: io::Error| Failure::Fatal(format!("Cannot open {name}: {}.", reason(&error)));
        if !fs::metadata(path).map_err(unreadable)?.is_file() {
            return Err(Failure::Fatal(format!("Cannot restore from {name}, which is not a regular file.")));
        }
        let file = File::open(path).map_err(unreadable)?;
        Ok(Snapshot { name, file, foreign_slots: SlotSet::default(), databases: Vec::new() })
    }

    /// Passes each key and its database to `visit`.
    pub fn read_keys(
        &self,
        options: &Options,
        mut visit: impl FnMut(u64, SavedKey<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.read(|db, item| match item {
            Item::Entry(Entry { key, .. }) | Item::Unsupported { key, .. }
                if !is_selected(options, &self.databases, db, key) =>
            {
                visit(db, SavedKey::Excluded)
            }
            Item::Entry(entry) if self.foreign_slots.has(Slot::of(entry.key)) => visit(db, SavedKey::OfOtherShard),
            Item::Entry(entry) => visit(db, SavedKey::Selected(entry)),
            Item::Unsupported { key, module, .. } => visit(db, SavedKey::Unreadable { key, module }),
            _ => Ok(()),
        })?;
        Ok(())
    }

    /// Passes each item and the selected database to `visit`. Returns the warnings about the file.
    fn read(&self, mut visit: impl FnMut(u64, Item<'_>) -> Result<(), Failure>) -> Result<Vec<RdbWarning>, Failure> {
        let unreadable = |reason: String| Failure::Fatal(format!("Cannot read {}: {reason}", self.name));
        let mut file = &self.file;
        let size = file.rewind().and_then(|()| file.metadata()).map_err(|error| unreadable(reason(&error)))?.len();
        let options = ReadOptions { limit: Some(size), unsupported: Unsupported::Skip, ..ReadOptions::default() };
        let (mut reader, mut db) = (Reader::new(file, options), 0);
        loop {
            match reader.next_item().map_err(|error| unreadable(error.to_string()))? {
                Item::Eof(_) => break,
                Item::SelectDb(selected) => db = selected,
                item => visit(db, item)?,
            }
        }
        let end = reader.file_offset();
        let extra = size.saturating_sub(end);
        if extra == 0 || extra == EOF_MARK_LEN as u64 && self.has_eof_mark_at(end) {
            return Ok(reader.warnings().collect());
        }
        Err(unreadable(format!(
            "{extra} bytes follow the end of the snapshot. If it is an AOF, convert it with redis-server --recover."
        )))
    }

    /// Returns true for the mark that Redis' `redis-cli --rdb -` leaves, because it cannot truncate a pipe.
    fn has_eof_mark_at(&self, offset: u64) -> bool {
        let mut mark = [0; EOF_MARK_LEN];
        self.file.read_exact_at(&mut mark, offset).is_ok() && mark.iter().all(u8::is_ascii_hexdigit)
    }
}

fn is_selected(options: &Options, databases: &[u64], db: u64, key: &[u8]) -> bool {
    (databases.is_empty() || databases.contains(&db))
        && options
            .pattern
            .as_ref()
            .is_none_or(|pattern| pattern == b"*" || glob::matches(pattern, key, Case::Sensitive))
}

/// Parses an aux field that consists of a name and slot ranges.
fn slots_of(value: &[u8]) -> SlotSet {
    let ranges: Vec<&[u8]> = value.split(|byte| *byte == b' ').skip(1).collect();
    SlotSet::parse(&ranges).unwrap_or_default()
}
