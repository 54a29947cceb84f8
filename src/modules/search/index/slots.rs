//! [`DocSlots`]: the hash slot of each document, with which a master hides the documents that it does not answer for.
//!
//! A master has such documents only during a slot migration. The table is built for the first query over a cluster.

use redstart_base::slots::{Slot, SlotSet};
use roaring::RoaringBitmap;

use super::{DocId, Index};
use crate::shards::Scope;

/// The most sets of slots whose documents are cached. A master needs a few for each migration in progress.
const MAX_SELECTIONS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct DocSlots {
    by_doc: Vec<Slot>,
    /// The slots of all documents, and possibly those of removed ones.
    used: SlotSet,
    /// The documents of recently used sets of slots, the latest last. They may include removed documents.
    selections: Vec<(SlotSet, RoaringBitmap)>,
    /// The number of documents that `select` has visited.
    #[cfg(test)]
    visited: u64,
}

impl DocSlots {
    pub(super) fn add(&mut self, doc: DocId, key: &[u8]) {
        let slot = Slot::of(key);
        if self.by_doc.len() <= doc as usize {
            self.by_doc.resize(doc as usize + 1, slot);
        }
        self.by_doc[doc as usize] = slot;
        self.used.insert(slot);
        for (slots, docs) in &mut self.selections {
            // The id may have belonged to a document in another slot.
            _ = if slots.has(slot) { docs.insert(doc) } else { docs.remove(doc) };
        }
    }

    /// Returns the documents in `slots`, and possibly removed ones. Only the first call for a set visits `all` documents.
    fn select(&mut self, slots: &SlotSet, all: &RoaringBitmap) -> &RoaringBitmap {
        let selection = match self.selections.iter().position(|(known, _)| known == slots) {
            Some(position) => self.selections.remove(position),
            None => {
                #[cfg(test)]
                {
                    self.visited += all.len();
                }
                (slots.clone(), all.iter().filter(|doc| slots.has(self.by_doc[*doc as usize])).collect())
            }
        };
        if self.selections.len() == MAX_SELECTIONS {
            self.selections.remove(0);
        }
        self.selections.push(selection);
        &self.selections[self.selections.len() - 1].1
    }
}

impl Index {
    /// Returns the keys of the documents in `slots`. [`Index::docs_outside`] must have been called before.
    pub(crate) fn keys_in(&mut self, slots: &SlotSet) -> Vec<Vec<u8>> {
        let Some(table) = self.slots.as_mut().filter(|table| table.used.intersects(slots)) else { return Vec::new() };
        let docs = table.select(slots, &self.docs) & &self.docs;
        docs.iter().map(|doc| self.key(doc).to_vec()).collect()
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
            docs = &self.docs - slots.select(&scope.slots, &self.docs);
            if docs.is_empty() {
                slots.used.subtract(&foreign_slots);
            }
        }
        docs.extend(scope.skipped_keys.iter().filter_map(|key| self.find(key)));
        docs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::fuzzing::sample_index;

    /// Returns the number of documents that were visited for one query during which `open_slot` migrates.
    fn visits_of_query(index: &mut Index, open_slot: Slot) -> u64 {
        let visited = |index: &Index| index.slots.as_ref().map_or(0, |table| table.visited);
        let before = visited(index);
        let slots = Slot::all().filter(|slot| *slot != open_slot).collect();
        index.docs_outside(&Scope { slots, ..Scope::default() });
        index.keys_in(&SlotSet::from_iter([open_slot]));
        visited(index) - before
    }

    #[test]
    fn only_the_first_query_during_a_migration_visits_all_documents() {
        let (mut index, _) = sample_index();
        assert_eq!(visits_of_query(&mut index, Slot::of(b"no document is in this slot")), 0);
        let used_slot = Slot::of(index.key(index.docs.min().unwrap()));
        assert_eq!(visits_of_query(&mut index, used_slot), 2 * index.docs.len());
        assert_eq!(visits_of_query(&mut index, used_slot), 0);
    }
}
