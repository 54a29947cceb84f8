//! Turning a definition back into commands, for an AOF rewrite without an RDB preamble.
//!
//! Invariants: running the commands yields an equal definition.
//!
//! Counterpart in C Redis: none. RediSearch loses its indexes in such a rewrite.

use std::collections::BTreeMap;

use super::{Definition, Field, FieldKind, FieldOptions, IndexOptions, VectorSpec};

/// A command as its name and its arguments.
#[derive(Default)]
struct Words(Vec<Vec<u8>>);

impl Words {
    fn push(&mut self, word: impl AsRef<[u8]>) -> &mut Words {
        self.0.push(word.as_ref().to_vec());
        self
    }

    fn number(&mut self, option: &str, value: impl std::fmt::Debug) -> &mut Words {
        self.push(option).push(format!("{value:?}"))
    }

    fn list(&mut self, option: &str, words: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.number(option, words.len());
        words.for_each(|word| _ = self.push(word));
    }

    fn field(&mut self, field: &Field) {
        self.push(&field.path).push("AS").push(&field.name).push(field.kind.name());
        match field.kind {
            FieldKind::Text { weight } => _ = self.number("WEIGHT", weight),
            FieldKind::Tag { separator, .. } => _ = self.push("SEPARATOR").push([separator.unwrap_or(0)]),
            FieldKind::Vector(spec) => self.vector(&spec),
            FieldKind::GeoShape { is_spherical } => _ = self.push(if is_spherical { "SPHERICAL" } else { "FLAT" }),
            FieldKind::Numeric | FieldKind::Geo => {}
        }
        if field.has(FieldOptions::PHONETIC) {
            self.push("PHONETIC").push("dm:en");
        }
        field.option_names().for_each(|name| _ = self.push(name));
    }

    fn vector(&mut self, spec: &VectorSpec) {
        let mut words = Words::default();
        words.push("TYPE").push(spec.element.name()).number("DIM", spec.dimension);
        words.push("DISTANCE_METRIC").push(spec.metric.name());
        if let Some(hnsw) = spec.hnsw {
            words.number("M", hnsw.links).number("EF_CONSTRUCTION", hnsw.ef_construction);
            words.number("EF_RUNTIME", hnsw.ef_runtime).number("EPSILON", hnsw.epsilon);
        }
        self.list(spec.algorithm_name(), words.0.iter());
    }
}

impl Definition {
    /// Returns the commands that create the index with its synonyms and aliases.
    pub(crate) fn to_commands(&self) -> Vec<Vec<Vec<u8>>> {
        let mut commands = vec![self.create_command()];
        // Each further field has its own command, or a path such as `sortable` would be an option of the field before.
        for field in self.fields.iter().skip(1) {
            let mut words = Words::default();
            words.push("FT._ALTERIFNX").push(&self.name).push("SKIPINITIALSCAN").push("SCHEMA").push("ADD");
            words.field(field);
            commands.push(words.0);
        }
        let mut groups: BTreeMap<&[u8], Vec<Vec<u8>>> = BTreeMap::new();
        for (word, ids) in &self.synonyms {
            ids.iter().for_each(|id| groups.entry(id).or_default().push(word.clone()));
        }
        for (id, words) in groups {
            let start = [b"FT.SYNUPDATE", &self.name[..], id, b"SKIPINITIALSCAN"].map(<[u8]>::to_vec);
            commands.push(start.into_iter().chain(words).collect());
        }
        let add_alias = |alias: &Vec<u8>| vec![b"FT._ALIASADDIFNX".to_vec(), alias.clone(), self.name.clone()];
        commands.extend(self.aliases.iter().map(add_alias));
        commands
    }

    /// Returns the command that creates the index with its first field.
    fn create_command(&self) -> Vec<Vec<u8>> {
        let mut words = Words::default();
        words.push("FT._CREATEIFNX").push(&self.name).push("ON").push(self.key_type.name());
        words.list("PREFIX", self.prefixes.iter());
        words.push("LANGUAGE").push(self.language.name()).number("SCORE", self.default_score);
        for (option, value) in [
            ("FILTER", &self.filter),
            ("LANGUAGE_FIELD", &self.language_field),
            ("SCORE_FIELD", &self.score_field),
            ("PAYLOAD_FIELD", &self.payload_field),
        ] {
            value.iter().for_each(|value| _ = words.push(option).push(value));
        }
        self.option_names().iter().for_each(|name| _ = words.push(name));
        if self.options.contains(IndexOptions::SKIP_INITIAL_SCAN) {
            words.push("SKIPINITIALSCAN");
        }
        if self.indexes_all {
            words.push("INDEXALL").push("ENABLE");
        }
        self.temporary_ms.iter().for_each(|ms| _ = words.number("TEMPORARY", ms / 1000));
        self.stop_words.iter().for_each(|stop_words| words.list("STOPWORDS", stop_words.iter()));
        words.push("SCHEMA");
        self.fields.iter().take(1).for_each(|field| words.field(field));
        words.0
    }
}
