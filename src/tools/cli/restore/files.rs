//! `Snapshot`, a file to restore from, and the choice among its keys.
//!
//! Invariants: both passes read the same open file, even if a server replaces its `dump.rdb` in between.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::ffi::OsStrExt;

use super::definitions::SavedDefinitions;
use crate::base::errors::reason;
use crate::base::glob::{self, Case};
use crate::cluster::slots::{Slot, SlotSet};
use crate::rdb::{Entry, Item, ORIGIN_FIELD, ReadOptions, Reader, SLOT_IMPORT_FIELD, Trailing, Unsupported};
use crate::tools::cli::cluster::output;
use crate::tools::cli::deployment::Failure;
use crate::tools::cli::options::Options;
use crate::tools::printable;

/// What the first pass has found in all files.
#[derive(Default)]
pub struct Contents {
    /// The number of keys, including those that the options exclude.
    pub keys: u64,
    /// The highest database with a key to restore.
    pub highest_db: u64,
    pub definitions: SavedDefinitions,
    /// The name of each file, and the slots that its shard owned.
    shards: Vec<(String, SlotSet)>,
}

/// A key of a snapshot.
pub enum SavedKey<'a> {
    Selected(Entry<'a>),
    /// The key does not match `--pattern` or `--source-db`.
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
}

impl Snapshot {
    /// Reads the whole file, and adds what it holds to `contents`.
    pub fn verify(name: &[u8], options: &Options, contents: &mut Contents) -> Result<Snapshot, Failure> {
        let mut snapshot = Snapshot::open(name)?;
        output::step(format!("Verifying {}.", snapshot.name));
        let (mut migrating, mut owned) = (SlotSet::default(), SlotSet::default());
        snapshot.read(|db, item| {
            match item {
                Item::Entry(Entry { key, .. }) | Item::Unsupported { key, .. } => {
                    contents.keys += 1;
                    if is_selected(options, db, key) {
                        contents.highest_db = contents.highest_db.max(db);
                    }
                }
                Item::Aux { name: SLOT_IMPORT_FIELD, value } => {
                    slots_of(value).iter().for_each(|slot| migrating.insert(slot))
                }
                Item::Aux { name: ORIGIN_FIELD, value } => owned = slots_of(value),
                Item::Function(code) => contents.definitions.add_library(code),
                Item::ModuleRecord { module, record } => contents.definitions.add_record(&module, &record),
                Item::ModuleAux { module, is_empty: false } => {
                    output::warn(format!("Skipping a record of the module type '{}'.", module.escape_ascii()));
                }
                _ => {}
            }
            Ok(())
        })?;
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
        Ok(snapshot)
    }

    fn open(name: &[u8]) -> Result<Snapshot, Failure> {
        let (path, name) = (OsStr::from_bytes(name), printable(name).to_string());
        let unreadable = |error: io::Error| Failure::Fatal(format!("Cannot open {name}: {}.", reason(&error)));
        if !fs::metadata(path).map_err(unreadable)?.is_file() {
            return Err(Failure::Fatal(format!("Cannot restore from {name}, which is not a regular file.")));
        }
        let file = File::open(path).map_err(unreadable)?;
        Ok(Snapshot { name, file, foreign_slots: SlotSet::default() })
    }

    /// Passes each key and its database to `visit`.
    pub fn read_keys(
        &self,
        options: &Options,
        mut visit: impl FnMut(u64, SavedKey<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.read(|db, item| match item {
            Item::Entry(Entry { key, .. }) | Item::Unsupported { key, .. } if !is_selected(options, db, key) => {
                visit(db, SavedKey::Excluded)
            }
            Item::Entry(entry) if self.foreign_slots.has(Slot::of(entry.key)) => visit(db, SavedKey::OfOtherShard),
            Item::Entry(entry) => visit(db, SavedKey::Selected(entry)),
            Item::Unsupported { key, module, .. } => visit(db, SavedKey::Unreadable { key, module }),
            _ => Ok(()),
        })
    }

    /// Passes each item and the selected database to `visit`.
    fn read(&self, mut visit: impl FnMut(u64, Item<'_>) -> Result<(), Failure>) -> Result<(), Failure> {
        let unreadable = |reason: String| Failure::Fatal(format!("Cannot read {}: {reason}", self.name));
        let mut file = &self.file;
        let size = file.rewind().and_then(|()| file.metadata()).map_err(|error| unreadable(reason(&error)))?.len();
        // The commands that follow the snapshot in an AOF of one file must not be ignored silently.
        let options = ReadOptions {
            limit: Some(size),
            trailing: Trailing::Refuse,
            unsupported: Unsupported::Skip,
            ..ReadOptions::default()
        };
        let (mut reader, mut db) = (Reader::new(file, options), 0);
        loop {
            match reader.next_item().map_err(|error| unreadable(error.to_string()))? {
                Item::Eof(_) => return Ok(()),
                Item::SelectDb(selected) => db = selected,
                item => visit(db, item)?,
            }
        }
    }
}

fn is_selected(options: &Options, db: u64, key: &[u8]) -> bool {
    options.source.database.is_none_or(|only| only == db)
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
