//! The definition of an index: which keys it covers, and the fields of its schema.
//!
//! Invariants: a definition that has passed [`Definition::validate`] can be indexed, saved and turned back into
//! commands. It may use features that [`Definition::missing_feature`] reports, if a file or a master supplied it.
//!
//! Counterpart in C Redis: `IndexSpec`, `SchemaRule` and `FieldSpec` of RediSearch.

mod format;
mod parse;

use std::collections::{BTreeMap, BTreeSet};

use bitflags::bitflags;
use redstart_base::slots::Slot;

use super::args::shown;
use super::document::FieldPath;
use super::filter;
use super::text::{self, Language};
pub(super) use parse::{parse_definition, parse_fields};

pub(super) const MAX_FIELDS: usize = 1024;
pub(super) const MAX_TEXT_FIELDS: usize = 128;
pub(super) const MAX_DIMENSION: usize = 32_768;
pub(super) const MAX_LINKS: usize = 512;
/// The largest effective EF_CONSTRUCTION. It bounds the time that a write takes.
pub(super) const MAX_EF_CONSTRUCTION: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum KeyType {
    #[default]
    Hash,
    Json,
}

impl KeyType {
    pub(super) const NAMES: [(&str, KeyType); 2] = [("HASH", KeyType::Hash), ("JSON", KeyType::Json)];

    pub(super) fn name(self) -> &'static str {
        KeyType::NAMES[self as usize].0
    }
}

bitflags! {
    /// The options of an index, with the bits that they have in RDB files. They save memory in RediSearch and have no
    /// effect here, except for `SKIP_INITIAL_SCAN`, and `BYTE_OFFSETS`, which allows HIGHLIGHT and SUMMARIZE.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct IndexOptions: u64 {
        const POSITIONS = 1;
        const FIELD_MASKS = 2;
        const FREQUENCIES = 0x10;
        const BYTE_OFFSETS = 0x40;
        const MAX_TEXT_FIELDS = 0x80;
        const SKIP_INITIAL_SCAN = 0x1000;
    }

    /// The options of a field, with the bits that they have in RDB files.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct FieldOptions: u64 {
        const SORTABLE = 1;
        const NO_STEM = 2;
        const NO_INDEX = 4;
        const PHONETIC = 8;
        /// A sortable string keeps its case.
        const UNNORMALIZED = 0x20;
        const SUFFIX_TRIE = 0x40;
        const INDEX_EMPTY = 0x100;
        const INDEX_MISSING = 0x200;
    }
}

impl IndexOptions {
    const DEFAULT: IndexOptions = IndexOptions::from_bits_truncate(0x53);
}

/// The keywords that remove options from the default.
const NEGATIVE_INDEX_OPTIONS: [(&str, IndexOptions); 4] = [
    ("NOFREQS", IndexOptions::FREQUENCIES),
    ("NOFIELDS", IndexOptions::FIELD_MASKS),
    ("NOOFFSETS", IndexOptions::POSITIONS.union(IndexOptions::BYTE_OFFSETS)),
    ("NOHL", IndexOptions::BYTE_OFFSETS),
];

/// The field options that are a single keyword, in the order of FT.INFO.
const FIELD_OPTIONS: [(&str, FieldOptions); 7] = [
    ("SORTABLE", FieldOptions::SORTABLE),
    ("UNF", FieldOptions::UNNORMALIZED),
    ("NOSTEM", FieldOptions::NO_STEM),
    ("NOINDEX", FieldOptions::NO_INDEX),
    ("WITHSUFFIXTRIE", FieldOptions::SUFFIX_TRIE),
    ("INDEXEMPTY", FieldOptions::INDEX_EMPTY),
    ("INDEXMISSING", FieldOptions::INDEX_MISSING),
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Definition {
    pub name: Vec<u8>,
    pub key_type: KeyType,
    /// The prefixes of the keys to index. One empty prefix selects all keys.
    pub prefixes: Vec<Vec<u8>>,
    /// An expression that a document must satisfy.
    pub filter: Option<Vec<u8>>,
    pub language: Language,
    pub language_field: Option<Vec<u8>>,
    pub default_score: f64,
    pub score_field: Option<Vec<u8>>,
    pub payload_field: Option<Vec<u8>>,
    pub options: IndexOptions,
    /// INDEXALL, which is kept only for RediSearch. An index here always has the set of its documents.
    pub indexes_all: bool,
    /// The idle time in milliseconds after which RediSearch would drop the index.
    pub temporary_ms: Option<u64>,
    /// `None` selects the default stop words.
    pub stop_words: Option<BTreeSet<Vec<u8>>>,
    /// The ids of the synonym groups of each word.
    pub synonyms: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    pub aliases: BTreeSet<Vec<u8>>,
    pub fields: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    /// The name in queries.
    pub name: Vec<u8>,
    /// The hash field or JSON path that holds the value.
    pub path: Vec<u8>,
    pub kind: FieldKind,
    pub options: FieldOptions,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FieldKind {
    Text {
        weight: f64,
    },
    Tag {
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Numeric,
    Geo,
    Vector(VectorSpec),
    /// Kept only so that the definition can be saved again. Shapes are not indexed.
    GeoShape {
        is_spherical: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct VectorSpec {
    pub element: ElementType,
    pub dimension: usize,
    pub metric: Metric,
    /// `None` for a FLAT field.
    pub hnsw: Option<HnswSpec>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct HnswSpec {
    pub links: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

impl HnswSpec {
    pub(super) const DEFAULT: HnswSpec = HnswSpec { links: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 };
}

/// The type of a vector's elements. The order is that of their numbers in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElementType {
    Float32,
    Float64,
    BFloat16,
    Float16,
    Int8,
    UInt8,
}

impl ElementType {
    pub(super) const NAMES: [(&str, ElementType); 6] = [
        ("FLOAT32", ElementType::Float32),
        ("FLOAT64", ElementType::Float64),
        ("BFLOAT16", ElementType::BFloat16),
        ("FLOAT16", ElementType::Float16),
        ("INT8", ElementType::Int8),
        ("UINT8", ElementType::UInt8),
    ];

    pub(super) fn name(self) -> &'static str {
        ElementType::NAMES[self as usize].0
    }

    fn size(self) -> usize {
        match self {
            ElementType::Float64 => 8,
            ElementType::Float32 => 4,
            ElementType::BFloat16 | ElementType::Float16 => 2,
            ElementType::Int8 | ElementType::UInt8 => 1,
        }
    }
}

/// The distance between vectors. The order is that of their numbers in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    L2,
    InnerProduct,
    Cosine,
}

impl Metric {
    pub(super) const NAMES: [(&str, Metric); 3] =
        [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

    pub(super) fn name(self) -> &'static str {
        Metric::NAMES[self as usize].0
    }
}

impl VectorSpec {
    /// Returns the size of one vector in a hash field or a query.
    pub(super) fn blob_size(&self) -> usize {
        self.dimension * self.element.size()
    }

    pub(super) fn algorithm_name(&self) -> &'static str {
        if self.hnsw.is_some() { "HNSW" } else { "FLAT" }
    }

    fn validate(&self) -> Result<(), String> {
        if !(1..=MAX_DIMENSION).contains(&self.dimension) {
            return Err(format!("Bad arguments for vector similarity: DIM must be between 1 and {MAX_DIMENSION}"));
        }
        match self.hnsw {
            Some(hnsw) if !(2..=MAX_LINKS).contains(&hnsw.links) => {
                Err(format!("Bad arguments for vector similarity: M must be between 2 and {MAX_LINKS}"))
            }
            Some(hnsw) if hnsw.ef_construction.max(hnsw.ef_runtime) > u32::MAX as usize => {
                Err("Bad arguments for vector similarity: EF_CONSTRUCTION or EF_RUNTIME is too large".to_owned())
            }
            Some(hnsw) if !(hnsw.epsilon.is_finite() && hnsw.epsilon >= 0.0) => {
                Err("Bad arguments for vector similarity: EPSILON must not be negative".to_owned())
            }
            _ => Ok(()),
        }
    }
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
            FieldKind::GeoShape { .. } => "GEOSHAPE",
        }
    }
}

impl Field {
    pub(crate) fn has(&self, option: FieldOptions) -> bool {
        self.options.contains(option)
    }

    pub(super) fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }

    /// Returns the keywords of the field's options that have no value.
    pub(super) fn option_names(&self) -> impl Iterator<Item = &'static str> {
        let is_case_sensitive = matches!(self.kind, FieldKind::Tag { is_case_sensitive: true, .. });
        let names = FIELD_OPTIONS.iter().filter(|(_, option)| self.has(*option)).map(|(name, _)| *name);
        is_case_sensitive.then_some("CASESENSITIVE").into_iter().chain(names)
    }

    /// Returns how much one occurrence of a word, or of a stem, adds to its frequency in a document.
    pub(super) fn frequency_step(&self, is_stem: bool) -> u32 {
        const STEM_FACTOR: f64 = 0.2;
        match self.kind {
            FieldKind::Text { weight } => ((weight * if is_stem { STEM_FACTOR } else { 1.0 }) as u32).max(1),
            _ => 1,
        }
    }
}

impl Definition {
    pub(super) fn new(name: &[u8]) -> Definition {
        Definition {
            name: name.to_vec(),
            key_type: KeyType::Hash,
            prefixes: vec![Vec::new()],
            filter: None,
            language: Language::default(),
            language_field: None,
            default_score: 1.0,
            score_field: None,
            payload_field: None,
            options: IndexOptions::DEFAULT,
            indexes_all: false,
            temporary_ms: None,
            stop_words: None,
            synonyms: BTreeMap::new(),
            aliases: BTreeSet::new(),
            fields: Vec::new(),
        }
    }

    /// Returns the position and the definition of the field that queries call `name`.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    /// Returns true if `key` has one of the index's prefixes.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| crate::bytes::starts_with(key, prefix))
    }

    /// Returns the hash slot of all keys that the index can cover, if its prefixes contain a hash tag.
    pub(super) fn slot(&self) -> Option<Slot> {
        let mut slots = self.prefixes.iter().map(|prefix| Slot::of_prefix(prefix));
        slots.next()?.filter(|first| slots.all(|slot| slot == Some(*first)))
    }

    pub(super) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.as_ref().map_or_else(|| text::is_default_stop_word(word), |words| words.contains(word))
    }

    /// Returns the other words in the synonym groups of `word`.
    pub(super) fn synonyms_of<'a>(&'a self, word: &'a [u8]) -> impl Iterator<Item = &'a Vec<u8>> {
        self.synonyms.get(word).into_iter().flat_map(move |groups| {
            let is_synonym = move |(other, ids): &(&Vec<u8>, &Vec<Vec<u8>>)| {
                *other != word && ids.iter().any(|id| groups.contains(id))
            };
            self.synonyms.iter().filter(is_synonym).map(|(other, _)| other)
        })
    }

    /// Returns the keywords of the options that differ from the default.
    pub(super) fn option_names(&self) -> Vec<&'static str> {
        let removed = NEGATIVE_INDEX_OPTIONS.iter().filter(|(_, option)| !self.options.intersects(*option));
        let mut names: Vec<_> = removed.map(|(name, _)| *name).collect();
        names.extend(self.options.contains(IndexOptions::MAX_TEXT_FIELDS).then_some("MAXTEXTFIELDS"));
        names
    }

    /// Checks the rules that apply to definitions from both commands and files.
    pub(super) fn validate(&self) -> Result<(), String> {
        if self.fields.is_empty() {
            return Err("Fields arguments are missing".to_owned());
        }
        if self.fields.len() > MAX_FIELDS {
            return Err(format!("Schema is limited to {MAX_FIELDS} fields"));
        }
        if self.fields.iter().filter(|field| field.is_text()).count() > MAX_TEXT_FIELDS {
            return Err(format!("Schema is limited to {MAX_TEXT_FIELDS} TEXT fields"));
        }
        if !(0.0..=1.0).contains(&self.default_score) {
            return Err("Invalid score".to_owned());
        }
        let mut names = BTreeSet::new();
        for field in &self.fields {
            if !names.insert(&field.name) {
                return Err(format!("Duplicate field in schema - {}", shown(&field.name)));
            }
            if !FieldPath::new(self.key_type, &field.path).is_valid() {
                return Err(format!("Invalid JSONPath '{}' in attribute '{}'", shown(&field.path), shown(&field.name)));
            }
            match field.kind {
                FieldKind::Vector(spec) => spec.validate()?,
                FieldKind::Text { weight } if !weight.is_finite() => return Err("Invalid weight".to_owned()),
                _ => {}
            }
        }
        self.filter.as_ref().map_or(Ok(()), |expression| filter::validate(expression))
    }

    /// Returns the field that holds a document's payload. The default for hashes is the field that the FT.ADD of
    /// RediSearch writes.
    pub(super) fn payload_source(&self) -> Option<&[u8]> {
        match (&self.payload_field, self.key_type) {
            (None, KeyType::Hash) => Some(b"__payload"),
            (field, _) => field.as_deref(),
        }
    }

    /// Returns true if the hash field `name` holds a document's score, language or payload. A reply has such a field
    /// only if the command names it.
    pub(super) fn is_metadata(&self, name: &[u8]) -> bool {
        let fields = [self.score_field.as_deref(), self.language_field.as_deref(), self.payload_source()];
        self.key_type == KeyType::Hash && fields.contains(&Some(name))
    }

    /// Gives the index NOSTEM in all its TEXT fields. This replaces a language whose name or number is unknown.
    pub(super) fn disable_stemming(&mut self) {
        let fields = self.fields.iter_mut().filter(|field| field.is_text());
        fields.for_each(|field| field.options.insert(FieldOptions::NO_STEM));
    }

    pub(super) fn can_hold_chinese(&self) -> bool {
        self.language == Language::CHINESE || self.language_field.is_some()
    }

    /// Returns the name of a feature that the definition uses and that is not implemented.
    pub(crate) fn missing_feature(&self) -> Option<String> {
        if self.temporary_ms.is_some() {
            return Some("TEMPORARY".to_owned());
        }
        // The language comes last, because redis-cli copies an index that lacks nothing else.
        let language = || (!self.language.is_supported()).then(|| format!("LANGUAGE {}", self.language.name()));
        self.fields.iter().find_map(Field::missing_feature).map(str::to_owned).or_else(language)
    }
}

impl Field {
    /// Returns the name of a feature that the field uses and that is not implemented.
    pub(super) fn missing_feature(&self) -> Option<&'static str> {
        match self.kind {
            FieldKind::GeoShape { .. } => Some("GEOSHAPE"),
            _ => self.has(FieldOptions::PHONETIC).then_some("PHONETIC"),
        }
    }
}
