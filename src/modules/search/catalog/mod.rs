//! The *catalog*: the index definitions and dictionaries that all masters of a cluster share.
//!
//! Each index, with its aliases and synonyms, is one *entry*, and so is each dictionary. An entry has a [`Version`], and
//! the higher of two versions wins. A dropped entry keeps its version, so that a node which has missed the drop cannot
//! bring the entry back. `change` runs a client's command for the whole cluster, and `sync` repairs what a master has
//! missed. `flush` decides what FLUSHALL drops, and `repeats` recognizes a command that a client sends to every node.
//!
//! Invariants: a stored version describes the entry as it is. An entry that changes without a new version, as on a
//! server outside a cluster, loses its stored one and counts as older than any other.

mod change;
mod flush;
mod repeats;
mod sync;

use std::collections::BTreeMap;

use redstart_base::codec::{Codec, codec};
use redstart_base::millis::Millis;
use redstart_store::call::{CmdError, CmdResult, Effects};

pub(super) use self::change::{Subject, change};
pub(super) use self::flush::LastFlush;
pub(super) use self::repeats::RecentChanges;
pub(crate) use self::sync::{creation_commands, on_notice, restore_index};
use super::{INDEXED_DB, Search};
use crate::context::Context;

/// The aux field of an RDB file that holds the versions.
pub(super) const AUX_FIELD: &[u8] = b"search-versions";
/// A version reaches replicas and the AOF as `FT._ALIASDELIFX <MARKER><name and version>`. For RediSearch and for older
/// releases that command has no effect. The marker alone discards all versions.
pub const MARKER: &[u8] = b"redstart:search-version ";
/// The most dropped entries that are remembered.
const MAX_DROPPED: usize = 1024;
/// From this size in bytes, an entry is not hashed and sent again for each change of its words.
const LARGE_ENTRY: u64 = 2048;

/// A command as its name and its arguments.
type Words = Vec<Vec<u8>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Index(Vec<u8>),
    Dictionary(Vec<u8>),
}
codec!(enum Name { 0 => Index(name), 1 => Dictionary(name) });

/// Versions compare by their fields in this order, so different contents never have equal versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    /// The time of the change in milliseconds, but higher than the entry's previous number. If that time is
    /// unknown, the number is 1 once a master with slots has had the entry, and 0 before.
    number: u64,
    /// When the entry was dropped, in milliseconds.
    dropped_at: Option<u64>,
    /// The length and the hash of the entry's commands. See also [`Version::edited`] and [`Version::flushed`].
    size: u64,
    hash: u64,
}
codec!(struct Version { number, dropped_at, size, hash });

#[derive(Clone, Debug)]
struct Entry {
    name: Name,
    version: Version,
    /// The commands that create the entry. A dropped entry has none.
    commands: Vec<Words>,
}
codec!(struct Entry { name, version, commands });

/// Identifies an index with one particular definition, on which all nodes of a query must agree.
#[derive(Clone, Debug)]
pub(super) struct IndexRef {
    pub name: Vec<u8>,
    hash: u64,
}
codec!(struct IndexRef { name, hash });

#[derive(Debug, Default)]
pub(super) struct Versions(BTreeMap<Name, Version>);

impl Version {
    fn of(number: u64, commands: &Vec<Words>, now: Millis) -> Version {
        let bytes = commands.encode();
        let hash = twox_hash::XxHash3_64::oneshot(&bytes);
        Version { number, dropped_at: commands.is_empty().then_some(now.0 as u64), size: bytes.len() as u64, hash }
    }

    fn is_large(&self) -> bool {
        self.size >= LARGE_ENTRY
    }

    /// Returns the version after `command`. It is derived from this one, in a time that does not depend on the entry.
    fn edited(self, command: Words, now: Millis) -> Version {
        let bytes = (self.hash, command).encode();
        Version {
            number: self.number.saturating_add(1).max(now.0 as u64),
            dropped_at: None,
            size: self.size.saturating_add(bytes.len() as u64),
            hash: twox_hash::XxHash3_64::oneshot(&bytes),
        }
    }

    fn is_dropped(&self) -> bool {
        self.dropped_at.is_some()
    }
}

fn marker_command(payload: &[u8]) -> Words {
    vec![b"FT._ALIASDELIFX".to_vec(), [MARKER, payload].concat()]
}

fn propagate_marker(payload: &[u8], fx: &mut Effects) {
    fx.dirty += 1;
    fx.also_propagate(INDEXED_DB, &marker_command(payload).iter().map(Vec::as_slice).collect::<Vec<_>>());
}

impl Versions {
    /// Stores a version, and passes it to the replicas and the AOF.
    fn publish(&mut self, name: Name, version: Version, fx: &mut Effects) {
        let record = (name, version);
        propagate_marker(&record.encode(), fx);
        self.0.insert(record.0, version);
        let dropped = || self.0.iter().filter(|(_, version)| version.is_dropped());
        if version.is_dropped()
            && dropped().count() > MAX_DROPPED
            && let Some((oldest, _)) = dropped().min_by_key(|(_, version)| version.dropped_at)
        {
            self.0.remove(&oldest.clone());
        }
    }

    /// Applies the argument of a command from the master or the AOF if it is a marker. Returns true if it is.
    pub(super) fn apply_marker(&mut self, argument: &[u8], fx: &mut Effects) -> bool {
        let Some(payload) = argument.strip_prefix(MARKER) else { return false };
        match Codec::decode(payload) {
            Some((name, version)) => self.publish(name, version, fx),
            None => self.discard_all(fx),
        }
        true
    }

    /// Discards the versions, which have no meaning in another cluster.
    pub(super) fn discard_all(&mut self, fx: &mut Effects) {
        if self.known().next().is_some() {
            self.0.clear();
            propagate_marker(b"", fx);
        }
    }

    /// Removes the versions of the entries that exist, after the database has been emptied.
    pub(super) fn on_cleared(&mut self) {
        self.0.retain(|_, version| version.is_dropped());
    }

    fn known(&self) -> impl Iterator<Item = (Name, Version)> {
        self.0.iter().filter(|(_, version)| version.number > 0).map(|(name, version)| (name.clone(), *version))
    }

    /// Returns the value of [`AUX_FIELD`], or `None` if there is nothing to save.
    pub(super) fn to_aux_field(&self) -> Option<Vec<u8>> {
        Some(self.known().collect::<Vec<_>>()).filter(|known| !known.is_empty()).map(|known| known.encode())
    }

    pub(super) fn from_aux_field(value: &[u8]) -> Versions {
        Versions(Vec::decode(value).unwrap_or_default().into_iter().collect())
    }

    pub(super) fn to_commands(&self) -> impl Iterator<Item = Words> {
        self.known().map(|record| marker_command(&record.encode()))
    }
}

impl Search {
    fn commands_of(&self, name: &Name) -> Vec<Words> {
        match name {
            Name::Index(name) => self.indexes.get(name).map(|index| index.definition.to_commands()).unwrap_or_default(),
            Name::Dictionary(name) => {
                let start = [b"FT.DICTADD".to_vec(), name.clone()];
                let command: Words =
                    start.into_iter().chain(self.dictionaries.words(name).map(<[u8]>::to_vec)).collect();
                if command.len() > 2 { vec![command] } else { Vec::new() }
            }
        }
    }

    fn existing_names(&self) -> Vec<Name> {
        let dictionaries = self.dictionaries.names().map(|name| Name::Dictionary(name.to_vec()));
        self.indexes.keys().cloned().map(Name::Index).chain(dictionaries).collect()
    }

    /// Returns the version of an entry, or `None` if this node knows nothing about it.
    fn version(&mut self, name: &Name) -> Option<Version> {
        if let Some(version) = self.versions.0.get(name) {
            return Some(*version);
        }
        let version =
            Some(Version::of(0, &self.commands_of(name), Millis(0))).filter(|version| !version.is_dropped())?;
        self.versions.0.insert(name.clone(), version);
        Some(version)
    }

    fn exists(&self, name: &Name) -> bool {
        match name {
            Name::Index(name) => self.indexes.contains_key(name),
            Name::Dictionary(name) => self.dictionaries.words(name).next().is_some(),
        }
    }

    fn entry(&mut self, name: Name) -> Option<Entry> {
        Some(Entry { version: self.version(&name)?, commands: self.commands_of(&name), name })
    }

    /// Returns a version with a number above `previous` for an entry that has just changed.
    fn next_version(&self, name: &Name, previous: u64, now: Millis) -> Version {
        Version::of(previous.saturating_add(1).max(now.0 as u64), &self.commands_of(name), now)
    }

    /// See [`Versions::discard_all`].
    pub(crate) fn leave_cluster(&mut self, fx: &mut Effects) {
        self.versions.discard_all(fx);
    }
}

impl Context<'_> {
    /// Identifies the index with this name or alias, for a step.
    pub(super) fn index_ref(&mut self, name: &[u8]) -> Result<IndexRef, CmdError> {
        let name = self.index(name)?.definition.name.clone();
        let hash = self.search.version(&Name::Index(name.clone())).map_or(0, |version| version.hash);
        Ok(IndexRef { name, hash })
    }

    /// Makes the coordinator ask again unless this master has the same definition.
    pub(super) fn expect_index(&mut self, index: &IndexRef) -> CmdResult {
        match self.search.version(&Name::Index(index.name.clone())) {
            Some(version) if version.hash == index.hash => Ok(()),
            _ => Err(self.not_ready("the masters do not have the same definition of the index yet")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    samples::codec_samples!(catalog: Name, Version, Entry, IndexRef);

    #[test]
    fn stored_versions_match_format_samples() {
        samples::check("catalog.aux-field", |bytes| {
            let versions = Versions::from_aux_field(bytes);
            Some((format!("{versions:?}"), versions.to_aux_field()?))
        });
        samples::check("catalog.marker", |bytes| {
            let mut versions = Versions::default();
            versions.apply_marker(bytes.strip_prefix(b"FT._ALIASDELIFX ")?, &mut Effects::default());
            Some((format!("{versions:?}"), versions.to_commands().next()?.join(&b' ')))
        });
    }
}
