//! Saving the state of search in RDB files and AOF rewrites, and restoring it.
//!
//! Definitions and HNSW graphs are saved. Everything else is rebuilt from the keys at the end of a load, while the server
//! still replies that it is loading.
//!
//! Invariants: a server without search state writes nothing. A load changes the server's indexes only when it has
//! succeeded.
//!
//! Counterpart in C Redis: the `aux_save` and `aux_load` callbacks of RediSearch.

pub(super) mod definitions;
mod graphs;

use std::any::Any;
use std::io::{self, Write};

use redstart_base::progress::Amount;
use redstart_store::keyspace::Db;
use redstart_store::rdb::Writer;
use redstart_store::value::module::{AuxPosition, AuxRecord, AuxType, LoadError};

use self::definitions::Loaded;
use self::graphs::SavedGraph;
use super::Search;
use super::args::shown;
use super::catalog::{self, Versions};
use super::deadline::Deadline;
use super::dictionaries::{self, Dictionaries};
use super::index::{FieldContents, Index};
use super::schema::Definition;

/// The module records that are not part of a key. [`LoadedSearch::add_record`] receives what they load.
pub(crate) const AUX_TYPES: &[AuxType] = &[
    AuxType {
        name: definitions::NAME,
        skips_version: |version| !definitions::READABLE_VERSIONS.contains(&version),
        load: |input, version, position| match position {
            AuxPosition::BeforeKeys => Ok(Box::new(definitions::load(input, version, None)?)),
            AuxPosition::AfterKeys => Ok(Box::new(())),
        },
        has_skipped_indexes: |record| record.downcast_ref::<Loaded>().is_some_and(|it| !it.skipped.is_empty()),
        names: |record| definitions_of(record).map(|definition| &definition.name[..]).collect(),
        commands: |record, name| {
            let definitions = definitions_of(record).filter(|definition| definition.name == name);
            definitions.flat_map(catalog::creation_commands).collect()
        },
    },
    AuxType {
        name: dictionaries::NAME,
        // Unlike an index, a word list cannot be rebuilt from the keys, so an unknown version is an error.
        skips_version: |_| false,
        load: |input, version, position| match position {
            _ if version > dictionaries::VERSION => Err(LoadError::unknown_version(version)),
            AuxPosition::BeforeKeys => Ok(Box::new(())),
            AuxPosition::AfterKeys => Ok(Box::new(Dictionaries::load(input)?)),
        },
        has_skipped_indexes: |_| false,
        names: |record| record.downcast_ref().into_iter().flat_map(Dictionaries::names).collect(),
        commands: |record, name| {
            let commands = record.downcast_ref().into_iter().flat_map(Dictionaries::to_commands);
            commands.filter(|words| words[1] == name).collect()
        },
    },
];

fn definitions_of(record: &AuxRecord) -> impl Iterator<Item = &Definition> {
    record.downcast_ref::<Loaded>().into_iter().flat_map(|loaded| &loaded.definitions)
}

impl Search {
    /// Writes the records that belong at `position` of an RDB file.
    pub(crate) fn save<W: Write>(&self, position: AuxPosition, writer: &mut Writer<W>) -> io::Result<()> {
        if position == AuxPosition::BeforeKeys && !self.indexes.is_empty() {
            let all: Vec<_> = self.indexes.values().map(|index| &index.definition).collect();
            let version = definitions::version_for(&all);
            writer.module_aux(definitions::NAME, version, position, |out| definitions::save(&all, version, out))?;
            self.indexes
                .values()
                .try_for_each(|index| graphs::save(index, &mut |name, value| writer.aux(name, value)))?;
        }
        if let Some(versions) = self.versions.to_aux_field().filter(|_| position == AuxPosition::BeforeKeys) {
            writer.aux(catalog::AUX_FIELD, &versions)?;
        }
        if position == AuxPosition::AfterKeys && !self.dictionaries.is_empty() {
            writer
                .module_aux(dictionaries::NAME, dictionaries::VERSION, position, |out| self.dictionaries.save(out))?;
        }
        Ok(())
    }

    /// Returns the commands that recreate the state. They must run in database 0, before the keys are created.
    pub(crate) fn to_commands(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        let definitions = self.indexes.values().flat_map(|index| index.definition.to_commands());
        // The versions of dropped indexes alone must not keep a server without search from loading the file.
        let versions = self.versions.to_commands().filter(|_| !self.is_empty());
        definitions.chain(self.dictionaries.to_commands()).chain(versions)
    }

    /// Returns the empty state for a load.
    pub(crate) fn begin_load(&self) -> LoadedSearch {
        let search = Search { skips_indexing: self.skips_indexing, ..Search::default() };
        LoadedSearch { search, ..LoadedSearch::default() }
    }

    /// Adds what a load has built. Loaded indexes replace those of the same name.
    pub(crate) fn install(&mut self, loaded: LoadedSearch) {
        self.dictionaries.merge(loaded.search.dictionaries);
        self.versions = loaded.search.versions;
        loaded.search.indexes.into_values().for_each(|index| self.insert(index));
    }
}

/// The search state of an RDB file that is being loaded.
#[derive(Debug, Default)]
pub struct LoadedSearch {
    search: Search,
    graphs: Vec<SavedGraph>,
    /// True if the aux fields that follow belong to the last of `graphs`.
    is_in_graph: bool,
    warnings: Vec<String>,
    /// True if a definition was skipped or changed.
    pub(crate) is_incomplete: bool,
}

impl LoadedSearch {
    /// Accepts a record that one of [`AUX_TYPES`] has loaded.
    pub(crate) fn add_record(&mut self, record: Box<dyn Any + Send>) {
        match record.downcast::<Loaded>() {
            Ok(loaded) => {
                let before = self.warnings.len();
                self.warnings.extend(loaded.skipped.into_iter().chain(loaded.changed));
                self.is_incomplete |= self.warnings.len() > before;
                loaded.definitions.into_iter().for_each(|definition| self.add_index(definition));
            }
            Err(other) => other.downcast().into_iter().for_each(|loaded| self.search.dictionaries.merge(*loaded)),
        }
    }

    /// See [`Search::preload`].
    pub(crate) fn preload(&self) -> Option<fn()> {
        self.search.preload()
    }

    fn add_index(&mut self, definition: Definition) {
        if let Some(feature) = definition.missing_feature() {
            let name = shown(&definition.name);
            self.warnings
                .push(format!("The search index '{name}' uses {feature}, which has no effect on this server."));
        }
        self.graphs.retain(|graph| graph.index_name != definition.name);
        self.is_in_graph = false;
        let mut index = Index::new(definition);
        index.start_scan();
        self.search.insert(index);
    }

    /// Accepts an aux field. Returns false if it does not belong to search.
    pub(crate) fn add_aux_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        let graph = self.graphs.last_mut().filter(|_| self.is_in_graph && !self.search.skips_indexing);
        match name {
            graphs::START => {
                let graph = graphs::parse_start(value).and_then(|(name, field, epsilon)| {
                    SavedGraph::start(self.search.indexes.get_mut(name)?, field, epsilon)
                });
                self.is_in_graph = graph.is_some();
                self.graphs.extend(graph);
            }
            graphs::NODES => graph.into_iter().for_each(|graph| graph.add_nodes(value)),
            graphs::LINKS => graph.into_iter().for_each(|graph| graph.add_links(value)),
            catalog::AUX_FIELD => self.search.versions = Versions::from_aux_field(value),
            _ => return false,
        }
        true
    }

    /// Indexes the keys of `db`, which is completely loaded, until about the deadline. Returns true when all is done.
    pub(crate) fn build(&mut self, db: &Db, deadline: &mut Deadline) -> bool {
        if self.search.skips_indexing {
            // The indexes must not wait for their saved graphs.
            self.search.rebuild();
            return true;
        }
        if self.search.has_work() {
            self.search.work(db, deadline);
            return false;
        }
        let Some(graph) = self.graphs.last_mut() else { return true };
        let Some(index) = self.search.indexes.get_mut(&graph.index_name) else { return self.graphs.pop().is_none() };
        match graph.step(index, deadline) {
            Ok(false) => {}
            Ok(true) => _ = self.graphs.pop(),
            Err(reason) => {
                let definition = index.definition.clone();
                self.warnings.push(format!("Rebuilding the search index '{}': {reason}.", shown(&definition.name)));
                self.add_index(definition);
            }
        }
        false
    }

    /// Returns what [`LoadedSearch::build`] is doing, as text for the log, and how far it has come.
    pub(crate) fn progress(&self, db: &Db) -> (&'static str, Amount) {
        let indexes = self.search.indexes.values();
        if self.search.has_work() {
            let share = indexes.map(|index| index.scan_progress(db)).sum::<f64>() / self.search.indexes.len() as f64;
            let total = db.len() as u64;
            return ("Building the search indexes", Amount::Keys { done: (share * total as f64) as u64, total });
        }
        let (mut done, mut total) = (0, 0);
        for field in indexes.flat_map(Index::fields) {
            if let FieldContents::Vectors(vectors) = &field.contents {
                total += vectors.len() as u64;
                done += (vectors.len() - vectors.pending.as_ref().map_or(0, |pending| pending.len())) as u64;
            }
        }
        ("Restoring the HNSW graphs", Amount::Vectors { done, total })
    }

    /// Returns the messages for the log that have accumulated.
    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }
}
