//! [`DocSlots`]: the hash slot of each document, with which a master hides the documents that it does not answer for.
//!
//! A master has such documents only during a slot migration. The table is built for the first query over a cluster.

use roaring::RoaringBitmap;

use super::{DocId, Index};
use crate::cluster::slots::{Slot, SlotSet};
use crate::modules::shards::Scope;

#[derive(Debug, Default)]
pub(super) struct DocSlots {
    by_doc: Vec<Slot>,
    /// The slots of all documents, and possibly those of removed ones.
    used: SlotSet,
}

impl DocSlots {
    pub(super) fn add(&mut self, doc: DocId, key: &[u8]) {
        let slot = Slot::of(key);
        if self.by_doc.len() <= doc as usize {
            self.by_doc.resize(doc as usize + 1, slot);
        }
        self.by_doc[doc as usize] = slot;
        self.used.insert(slot);
    }
}

impl Index {
    /// Returns the keys of the documents in `slots`. [`Index::docs_outside`] must have been called before.
    pub(crate) fn keys_in(&self, slots: &SlotSet) -> Vec<Vec<u8>> {
        let Some(table) = self.slots.as_ref().filter(|table| table.used.intersects(slots)) else { return Vec::new() };
        self.docs
            .iter()
            .filter(|doc| slots.has(table.by_doc[*doc as usize]))
            .map(|doc| self.key(doc).to_vec())
            .collect()
    }

    /// Returns the documents whose keys are not in `scope`.
    pub(crate) fn docs_outside(&mut self, scope: &Scope) -> RoaringBitmap {
        let slots = self.slots.get_or_insert_with(|| {
            let mut slots = DocSlots::default();
            self.docs.iter().for_each(|doc| slots.add(doc, self.records[doc].key()));
            slots
        });
        let (mut foreign_slots, mut docs) = (slots.used.clone(), RoaringBitmap::new());
        foreign_slots.subtract(&scope.slots);
        if !foreign_slots.is_empty() {
            slots.used = self.docs.iter().map(|doc| slots.by_doc[doc as usize]).collect();
            docs.extend(self.docs.iter().filter(|doc| foreign_slots.has(slots.by_doc[*doc as usize])));
        }
        docs.extend(scope.skipped_keys.iter().filter_map(|key| self.find(key)));
        docs
    }
}
