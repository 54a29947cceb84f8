//! `LostDefinitions`: the search indexes, dictionaries and libraries that the mistake has removed.

use redstart_base::errors::reason;
use redstart_base::num;
use redstart_store::keyspace::Keyspace;

use super::Respond;
use super::dataset::Dataset;
use crate::persistence::rdb::Snapshot;

/// A snapshot has no keys.
enum Change {
    AllLost {
        snapshot: Vec<u8>,
    },
    IndexLost {
        snapshot: Vec<u8>,
        name: Vec<u8>,
    },
    /// A correct write has dropped this index or alias, so it must not return.
    Dropped {
        name: Vec<u8>,
    },
    /// The same for all indexes.
    Flushed,
}

#[derive(Default)]
pub(super) struct LostDefinitions(Vec<Change>);

impl LostDefinitions {
    pub fn add_all(&mut self, data: &Dataset) -> Result<(), String> {
        self.0.push(Change::AllLost { snapshot: snapshot_of(data)? });
        Ok(())
    }

    pub fn add_index(&mut self, data: &Dataset, name: &[u8]) -> Result<(), String> {
        self.0.push(Change::IndexLost { snapshot: snapshot_of(data)?, name: name.to_vec() });
        Ok(())
    }

    pub fn remove(&mut self, name: &[u8]) {
        self.0.push(Change::Dropped { name: name.to_vec() });
    }

    pub fn remove_all_indexes(&mut self) {
        self.0.push(Change::Flushed);
    }

    pub fn report(&self, respond: &mut Respond<'_>) {
        self.0.iter().for_each(|change| match change {
            Change::AllLost { snapshot } => respond(&[b"definitions", snapshot]),
            Change::IndexLost { snapshot, name } => respond(&[b"definitions", snapshot, name]),
            Change::Dropped { name } => respond(&[b"dropped", name]),
            Change::Flushed => respond(&[b"flushed"]),
        });
    }
}

fn snapshot_of(data: &Dataset) -> Result<Vec<u8>, String> {
    let no_keys = Keyspace::new(1, 0);
    let mut snapshot = Snapshot::of(&data.0);
    snapshot.ks = &no_keys;
    snapshot.to_bytes().map_err(|error| reason(&error))
}

/// Returns the prefixes of the keys that the search index covers.
pub(super) fn prefixes_of(data: &Dataset, index: &[u8]) -> Option<Vec<Vec<u8>>> {
    // The words are `FT._CREATEIFNX name ON type PREFIX count prefix...`.
    let mut commands = data.0.subscribers.modules.to_commands();
    let words = commands.find(|words| words[0] == b"FT._CREATEIFNX" && words[1] == index)?;
    let count = num::parse_u64(words.get(5)?)? as usize;
    Some(words.into_iter().skip(6).take(count).collect())
}
