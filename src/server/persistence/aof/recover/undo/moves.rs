//! `SlotMoves`: the slots that have changed their shard since the start of the mistake.
//!
//! redis-cli compares those of all shards, and so notices keys whose shard of that time no longer exists.

use redstart_base::slots::{Slot, SlotSet};
use redstart_store::spec::Undo;

use super::dataset::Dataset;
use super::write::Write;

#[derive(Default)]
pub(super) struct SlotMoves {
    /// The slots that the shard has begun to import.
    pub imported: SlotSet,
    /// Slots that the shard has owned before any import of them, including all that it has exported with keys.
    pub owned: SlotSet,
}

impl SlotMoves {
    /// Adds the atomic slot migrations that are running in `data`.
    pub fn add_migrations(&mut self, data: &Dataset) {
        let records = &data.0.replication.slot_records;
        let copies = records.aux_values_of_copies();
        for record in records.aux_values() {
            let words: Vec<&[u8]> = record.split(' ').map(str::as_bytes).collect();
            let slots = SlotSet::parse(&words[1..]).unwrap_or_default();
            if copies.contains(&record) && words[0] != b"lost" {
                self.imported.add_all(&slots);
            } else {
                slots.iter().for_each(|slot| self.add_owned(slot));
            }
        }
    }

    /// Adds a write that may stem from MIGRATE, which restores keys on the target and deletes them on the source.
    pub fn add_write(&mut self, write: &Write<'_>) {
        let slots = write.keys.iter().map(|key| Slot::of(&key.name));
        match write.spec.undo {
            Undo::Restore { is_migration: true } => slots.for_each(|slot| self.imported.insert(slot)),
            Undo::DeleteKeys => slots.for_each(|slot| self.add_owned(slot)),
            _ => {}
        }
    }

    fn add_owned(&mut self, slot: Slot) {
        if !self.imported.has(slot) {
            self.owned.insert(slot);
        }
    }
}
