//! The directory entries that a disk has stored, and the directory operations that it has not stored yet.
//!
//! An operation is atomic. It is certain to be durable only after an fsync of a directory that it has changed. The
//! others survive a power cut in any combination, except that a rename needs the operation that created its source.

use std::collections::BTreeMap;

use super::file_system::InodeId;
use super::random::Random;

/// A name in a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub directory: InodeId,
    pub name: String,
}

/// A creation or link adds an entry, an unlink removes one, and a rename does both.
pub struct Operation {
    pub sequence: u64,
    pub removed: Option<Entry>,
    pub added: Option<(Entry, InodeId)>,
}

impl Operation {
    fn changes(&self, directory: InodeId) -> bool {
        let added = self.added.as_ref().map(|(entry, _)| entry);
        self.removed.iter().chain(added).any(|entry| entry.directory == directory)
    }
}

#[derive(Default)]
pub struct DurableNames {
    /// Each entry has the sequence number of its last change, so that an older operation cannot undo that change.
    entries: BTreeMap<Entry, (u64, Option<InodeId>)>,
    unsynced: Vec<Operation>,
}

impl DurableNames {
    pub fn record(&mut self, operation: Operation) {
        self.unsynced.push(operation);
    }

    pub fn sync_operation(&mut self, sequence: u64) {
        self.store(|operation| operation.sequence == sequence);
    }

    /// Makes the operations on the directory durable, up to this sequence number.
    pub fn sync_directory(&mut self, directory: InodeId, last: u64) {
        self.store(|operation| operation.sequence <= last && operation.changes(directory));
    }

    pub fn cut_power(&mut self, random: &mut Random) {
        // Independent choices alone would rarely keep or lose all of many operations.
        let kept_of_four = random.index(5);
        self.store(|_| random.index(4) < kept_of_four);
        self.unsynced.clear();
        self.entries.retain(|_, (_, inode)| inode.is_some());
    }

    fn store(&mut self, mut is_selected: impl FnMut(&Operation) -> bool) {
        let mut needed_sources: Vec<Entry> = Vec::new();
        for index in (0..self.unsynced.len()).rev() {
            let operation = &self.unsynced[index];
            let added = operation.added.as_ref().map(|(entry, _)| entry);
            let need = needed_sources.iter().position(|source| Some(source) == added);
            if let Some(position) = need {
                needed_sources.swap_remove(position);
            } else if !is_selected(operation) {
                continue;
            }
            let Operation { sequence, removed, added } = self.unsynced.remove(index);
            if let (Some(source), Some(_)) = (&removed, &added) {
                needed_sources.push(source.clone());
            }
            if let Some(entry) = removed {
                self.set(entry, sequence, None);
            }
            if let Some((entry, inode)) = added {
                self.set(entry, sequence, Some(inode));
            }
        }
    }

    fn set(&mut self, entry: Entry, sequence: u64, inode: Option<InodeId>) {
        let stored = self.entries.entry(entry).or_default();
        if stored.0 < sequence {
            *stored = (sequence, inode);
        }
    }

    pub fn entries_of(&self, directory: InodeId) -> BTreeMap<String, InodeId> {
        let following = self.entries.range(Entry { directory, name: String::new() }..);
        let own = following.take_while(|(entry, _)| entry.directory == directory);
        own.filter_map(|(entry, (_, inode))| Some((entry.name.clone(), (*inode)?))).collect()
    }

    /// Returns the inodes that may have a name after a power cut.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        let added = self.unsynced.iter().filter_map(|operation| Some(operation.added.as_ref()?.1));
        self.entries.values().filter_map(|(_, inode)| *inode).chain(added)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the contents of directory 1 that power cuts can leave. An operation is a removed name, an added name and
    /// an inode. The first `synced` operations are fsynced.
    fn outcomes(operations: &[(&str, &str, InodeId)], synced: u64) -> BTreeSet<String> {
        let entry = |name: &str| (!name.is_empty()).then(|| Entry { directory: 1, name: name.to_string() });
        let outcome = |seed| {
            let mut names = DurableNames::default();
            for (sequence, &(removed, added, inode)) in (1..).zip(operations) {
                names.record(Operation { sequence, removed: entry(removed), added: entry(added).zip(Some(inode)) });
            }
            names.sync_directory(1, synced);
            names.sync_directory(2, u64::MAX);
            names.cut_power(&mut Random::new(seed));
            names.entries_of(1).iter().map(|(name, inode)| format!("{name}{inode}")).collect()
        };
        (0..200).map(outcome).collect()
    }

    fn set(texts: &[&str]) -> BTreeSet<String> {
        texts.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn unsynced_operations_survive_in_any_combination() {
        assert_eq!(outcomes(&[("", "a", 5), ("", "b", 6), ("a", "", 0)], 1), set(&["a5", "a5b6", "b6", ""]));
    }

    #[test]
    fn replacing_rename_is_atomic() {
        let replace = [("", "a", 5), ("", "t", 6), ("t", "a", 6)];
        assert_eq!(outcomes(&replace, 1), set(&["a5", "a5t6", "a6"]));
        assert_eq!(outcomes(&replace, 3), set(&["a6"]));
    }

    #[test]
    fn renamed_file_never_has_two_names() {
        assert_eq!(outcomes(&[("", "a", 5), ("a", "b", 5), ("b", "c", 5)], 1), set(&["a5", "b5", "c5"]));
    }
}
