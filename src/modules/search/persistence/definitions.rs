//! The `ft_index0` record of an RDB file, which holds the definitions of all indexes.
//!
//! Version 23 is written, which Redis Stack 7.2 and every later Redis can load, or 24 if an index has INDEXALL. Versions 17
//! to 27 are read. An index that this server cannot represent is skipped, because FT.CREATE can rebuild it from the keys.
//!
//! Invariants: the input is untrusted, and every loaded definition has passed `Definition::validate`.
//!
//! Counterpart in C Redis: `Indexes_RdbSave`, `IndexSpec_CreateFromRdb` and `FieldSpec_RdbLoad` of RediSearch.

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError};

use crate::search::args::{find_keyword, shown};
use crate::search::schema::{
    Definition, ElementType, Field, FieldKind, FieldOptions, HnswSpec, IndexOptions, KeyType, MAX_LINKS, Metric,
    VectorSpec,
};
use crate::search::text::Language;

pub(super) const NAME: &str = "ft_index0";
const VERSION: u16 = 23;
const INDEX_ALL_VERSION: u16 = 24;
pub(crate) const READABLE_VERSIONS: std::ops::RangeInclusive<u16> = 17..=27;

/// The bits of an index's flags that follow from other parts of its definition.
const HAS_STOP_WORDS: u64 = 8;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;
const HAS_PHONETICS: u64 = 0x400;
const HAS_FIELD_ALIAS: u64 = 0x4000;
const HAS_VECTORS: u64 = 0x8000;
const HAS_SUFFIX_TRIE: u64 = 0x1_0000;
const HAS_SHAPES: u64 = 0x4_0000;
const HAS_NON_EMPTY_FIELD: u64 = 0x8_0000;
/// RediSearch needs MAXTEXTFIELDS for more TEXT fields than this.
const NARROW_TEXT_FIELDS: usize = 32;

const TEXT: u64 = 1;
const NUMERIC: u64 = 2;
const GEO: u64 = 4;
const TAG: u64 = 8;
const VECTOR: u64 = 16;
const GEO_SHAPE: u64 = 32;

const TAG_CASE_SENSITIVE: u64 = 1;
const TAG_DEFAULT_FLAGS: u64 = 6;

const FLAT: u64 = 0;
const HNSW: u64 = 1;
/// A graph with a FLAT buffer in front of it.
const TIERED: u64 = 2;
const VAMANA: u64 = 3;
const DEFAULT_BLOCK_SIZE: u64 = 1024;

/// Writes a string with a terminating zero byte.
fn write_text(out: &mut dyn ItemWriter, text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn write_texts<'a>(out: &mut dyn ItemWriter, texts: impl ExactSizeIterator<Item = &'a Vec<u8>>) {
    out.unsigned(texts.len() as u64);
    texts.for_each(|text| write_text(out, text));
}

fn write_optional(out: &mut dyn ItemWriter, text: Option<&Vec<u8>>) {
    write_texts(out, text.into_iter());
}

/// Returns the oldest version that can hold `definitions`.
pub(crate) fn version_for(definitions: &[&Definition]) -> u16 {
    if definitions.iter().any(|definition| definition.indexes_all) { INDEX_ALL_VERSION } else { VERSION }
}

pub(crate) fn save(definitions: &[&Definition], version: u16, out: &mut dyn ItemWriter) {
    out.unsigned(definitions.len() as u64);
    definitions.iter().for_each(|definition| save_definition(definition, version, out));
}

fn flags_of(definition: &Definition) -> u64 {
    let any_field = |test: fn(&Field) -> bool| definition.fields.iter().any(test);
    let text_fields = definition.fields.iter().filter(|field| field.is_text()).count();
    let derived = [
        (HAS_STOP_WORDS, definition.stop_words.is_some()),
        (HAS_SYNONYMS, !definition.synonyms.is_empty()),
        (IS_TEMPORARY, definition.temporary_ms.is_some()),
        (HAS_PHONETICS, any_field(|field| field.has(FieldOptions::PHONETIC))),
        (HAS_FIELD_ALIAS, any_field(|field| field.name != field.path)),
        (HAS_VECTORS, any_field(|field| matches!(field.kind, FieldKind::Vector(_)))),
        (HAS_SUFFIX_TRIE, any_field(|field| field.is_text() && field.has(FieldOptions::SUFFIX_TRIE))),
        (HAS_SHAPES, any_field(|field| matches!(field.kind, FieldKind::GeoShape { .. }))),
        (HAS_NON_EMPTY_FIELD, any_field(|field| field.is_text() && !field.has(FieldOptions::INDEX_EMPTY))),
        (IndexOptions::MAX_TEXT_FIELDS.bits(), text_fields > NARROW_TEXT_FIELDS),
    ];
    derived.iter().filter(|(_, is_set)| *is_set).fold(definition.options.bits(), |flags, (bit, _)| flags | bit)
}

fn save_definition(definition: &Definition, version: u16, out: &mut dyn ItemWriter) {
    write_text(out, &definition.name);
    out.unsigned(flags_of(definition));
    out.unsigned(definition.fields.len() as u64);
    let (mut sortables, mut texts) = (0.., 0..);
    for field in &definition.fields {
        write_text(out, &field.name);
        write_optional(out, Some(&field.path).filter(|path| **path != field.name));
        let sortable = field.has(FieldOptions::SORTABLE).then(|| sortables.next()).flatten();
        save_field(field, sortable, field.is_text().then(|| texts.next()).flatten(), out);
    }
    write_text(out, definition.key_type.name().as_bytes());
    write_texts(out, definition.prefixes.iter());
    for text in [&definition.filter, &definition.language_field, &definition.score_field, &definition.payload_field] {
        write_optional(out, text.as_ref());
    }
    out.double(definition.default_score);
    out.unsigned(definition.language.number());
    if version >= INDEX_ALL_VERSION {
        out.unsigned(definition.indexes_all.into());
    }
    if let Some(words) = &definition.stop_words {
        out.unsigned(words.len() as u64);
        words.iter().for_each(|word| out.string(word));
    }
    if !definition.synonyms.is_empty() {
        out.unsigned(definition.synonyms.len() as u64);
        for (word, groups) in &definition.synonyms {
            write_text(out, word);
            write_texts(out, groups.iter());
        }
    }
    out.unsigned(definition.temporary_ms.unwrap_or(0));
    write_texts(out, definition.aliases.iter());
}

/// Writes a field from its type on. `sortable` and `text` are its numbers among the sortable and the TEXT fields.
fn save_field(field: &Field, sortable: Option<u64>, text: Option<u64>, out: &mut dyn ItemWriter) {
    let kind = match field.kind {
        FieldKind::Text { .. } => TEXT,
        FieldKind::Tag { .. } => TAG,
        FieldKind::Numeric => NUMERIC,
        FieldKind::Geo => GEO,
        FieldKind::Vector(_) => VECTOR,
        FieldKind::GeoShape { .. } => GEO_SHAPE,
    };
    [kind, field.options.bits(), sortable.unwrap_or(u64::MAX)]
        .into_iter()
        .chain(text)
        .for_each(|item| out.unsigned(item));
    match field.kind {
        FieldKind::Text { weight } => out.double(weight),
        FieldKind::Tag { separator, is_case_sensitive } => {
            out.unsigned(TAG_DEFAULT_FLAGS | u64::from(is_case_sensitive));
            out.string(&[separator.unwrap_or(0)]);
        }
        FieldKind::Vector(spec) => {
            let is_multiple = field.path.starts_with(b"$") && may_match_several(&field.path);
            let common = [spec.element as u64, spec.dimension as u64, spec.metric as u64, is_multiple.into()];
            let (before, after) = match spec.hnsw {
                None => (vec![FLAT], vec![DEFAULT_BLOCK_SIZE as usize]),
                Some(hnsw) => (vec![TIERED, HNSW, 0], vec![hnsw.links, hnsw.ef_construction, hnsw.ef_runtime]),
            };
            let after: Vec<_> = after.into_iter().map(|item| item as u64).collect();
            let items = [&[spec.blob_size() as u64], &before[..], &common, &[DEFAULT_BLOCK_SIZE], &after].concat();
            items.into_iter().for_each(|item| out.unsigned(item));
        }
        FieldKind::GeoShape { is_spherical } => out.unsigned(is_spherical.into()),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
}

/// Returns true if a JSON path has a wildcard, a descent, a filter, or a slice or list of indexes.
fn may_match_several(path: &[u8]) -> bool {
    let is_list = |part: &[u8]| !matches!(part, [b'"' | b'\'', ..]) && part.iter().any(|byte| b":,?".contains(byte));
    let mut brackets =
        path.split(|byte| *byte == b'[').skip(1).filter_map(|rest| rest.split(|byte| *byte == b']').next());
    path.contains(&b'*') || path.windows(2).any(|pair| pair == b"..") || brackets.any(is_list)
}

#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub definitions: Vec<Definition>,
    /// A message for each index that was skipped.
    pub skipped: Vec<String>,
    /// A message for each index that was changed.
    pub changed: Vec<String>,
}

struct Loader<'a> {
    input: &'a mut dyn ItemReader,
    version: u16,
    loaded: Loaded,
    /// Why the current index must be skipped.
    obstacle: Option<String>,
    /// True if the meaning of the remaining items is unknown.
    is_layout_unknown: bool,
}

/// Reads `count` definitions. Without `count`, the input starts with their number.
pub(crate) fn load(input: &mut dyn ItemReader, version: u16, count: Option<u64>) -> Result<Loaded, LoadError> {
    let count = count.map_or_else(|| input.unsigned(), Ok)?;
    let mut loader = Loader { input, version, loaded: Loaded::default(), obstacle: None, is_layout_unknown: false };
    for later in (0..count).rev() {
        let name = loader.text()?;
        let skipped = format!("Skipping the search index '{}'", shown(&name));
        match (loader.definition(&name), loader.obstacle.take()) {
            (Ok(definition), None) => loader.loaded.definitions.push(definition),
            (Ok(_), Some(reason)) => loader.loaded.skipped.push(format!("{skipped}: {reason}.")),
            (Err(reason), _) if loader.is_layout_unknown => {
                loader.loaded.skipped.push(format!("{skipped}, and the {later} that follow it: {reason}."));
                loader.input.skip_rest();
                break;
            }
            (Err(error), _) => return Err(error),
        }
    }
    Ok(loader.loaded)
}

impl Loader<'_> {
    /// Returns `value`. If there is none, marks the index as skipped and returns `placeholder`, so that reading continues.
    fn known<T>(&mut self, what: &str, value: Option<T>, placeholder: T) -> T {
        if value.is_none() {
            self.obstacle = Some(format!("it has an unknown {what}"));
        }
        value.unwrap_or(placeholder)
    }

    /// Returns the error for an unknown value that decides which items follow.
    fn unknown_layout(&mut self, what: &str) -> LoadError {
        self.is_layout_unknown = true;
        format!("it has an unknown {what}").into()
    }

    fn unsigned(&mut self) -> Result<u64, LoadError> {
        self.input.unsigned()
    }

    fn size(&mut self) -> Result<usize, LoadError> {
        self.unsigned().map(|value| value as usize)
    }

    fn skip(&mut self, count: usize) -> Result<(), LoadError> {
        (0..count).try_for_each(|_| self.unsigned().map(drop))
    }

    /// Reads a string with a terminating zero byte.
    fn text(&mut self) -> Result<Vec<u8>, LoadError> {
        let mut text = self.input.string()?;
        text.pop_if(|last| *last == 0);
        Ok(text)
    }

    fn optional_text(&mut self) -> Result<Option<Vec<u8>>, LoadError> {
        (self.unsigned()? != 0).then(|| self.text()).transpose()
    }

    /// Reads a count, and that many elements.
    fn list<T, C: FromIterator<T>>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, LoadError>,
    ) -> Result<C, LoadError> {
        (0..self.unsigned()?).map(|_| read(self)).collect()
    }

    fn definition(&mut self, name: &[u8]) -> Result<Definition, LoadError> {
        let mut definition = Definition::new(name);
        let flags = self.unsigned()?;
        definition.options = IndexOptions::from_bits_truncate(flags);
        definition.fields = self.list(Loader::field)?;
        let key_type = find_keyword(&KeyType::NAMES, &self.text()?);
        definition.key_type = self.known("key type", key_type, KeyType::Hash);
        definition.prefixes = self.list(Loader::text)?;
        definition.filter = self.optional_text()?;
        definition.language_field = self.optional_text()?;
        definition.score_field = self.optional_text()?;
        definition.payload_field = self.optional_text()?;
        definition.default_score = self.input.double()?;
        if let Some(language) = Language::from_number(self.unsigned()?) {
            definition.language = language;
        } else {
            definition.disable_stemming();
            let text = format!("The search index '{}' has an unknown language, and gets NOSTEM instead.", shown(name));
            self.loaded.changed.push(text);
        }
        definition.indexes_all = self.version >= INDEX_ALL_VERSION && self.unsigned()? != 0;
        if flags & HAS_STOP_WORDS != 0 {
            definition.stop_words = Some(self.list(|loader| loader.input.string())?);
        }
        if flags & HAS_SYNONYMS != 0 {
            definition.synonyms = self.list(|loader| Ok((loader.text()?, loader.list(Loader::text)?)))?;
        }
        let temporary_ms = self.unsigned()?;
        definition.temporary_ms = (flags & IS_TEMPORARY != 0).then_some(temporary_ms);
        definition.aliases = self.list(Loader::text)?;
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        self.obstacle = self.obstacle.take().or_else(|| definition.validate().err());
        Ok(definition)
    }

    fn field(&mut self) -> Result<Field, LoadError> {
        let name = self.text()?;
        let path = if self.version >= 18 { self.optional_text()? } else { None };
        let (kind, options) = (self.unsigned()?, FieldOptions::from_bits_truncate(self.unsigned()?));
        self.skip(1)?;
        let kind = match kind {
            TEXT => FieldKind::Text { weight: self.skip(1).and_then(|()| self.input.double())? },
            NUMERIC => FieldKind::Numeric,
            GEO => FieldKind::Geo,
            TAG => FieldKind::Tag {
                is_case_sensitive: self.unsigned()? & TAG_CASE_SENSITIVE != 0,
                separator: self.input.string()?.first().copied().filter(|byte| *byte != 0),
            },
            VECTOR => FieldKind::Vector(self.vector()?),
            GEO_SHAPE => FieldKind::GeoShape { is_spherical: self.version >= 23 && self.unsigned()? != 0 },
            _ => return Err(self.unknown_layout("field type")),
        };
        Ok(Field { path: path.unwrap_or_else(|| name.clone()), name, kind, options })
    }

    fn vector(&mut self) -> Result<VectorSpec, LoadError> {
        let version = self.version;
        self.skip(usize::from(version >= 20))?;
        let mut algorithm = self.unsigned()?;
        if algorithm == TIERED {
            algorithm = self.unsigned()?;
            self.skip(1)?;
        }
        if ![FLAT, HNSW, VAMANA].contains(&algorithm) {
            return Err(self.unknown_layout("vector algorithm"));
        }
        let element = ElementType::NAMES.get(self.size()?).map(|(_, element)| *element);
        let element = self.known("vector type", element, ElementType::Float32);
        let dimension = self.size()?;
        let metric = Metric::NAMES.get(self.size()?).map(|(_, metric)| *metric);
        let metric = self.known("distance metric", metric, Metric::L2);
        // Whether a document can have several vectors, and the initial capacity.
        self.skip(usize::from(version >= 21) + usize::from(version < 25))?;
        let mut hnsw = HnswSpec::DEFAULT;
        match algorithm {
            FLAT => self.skip(usize::from(version < 25))?,
            HNSW => {
                (hnsw.links, hnsw.ef_construction, hnsw.ef_runtime) = (self.size()?, self.size()?, self.size()?);
                hnsw.epsilon = if version >= 25 { self.input.double()? } else { hnsw.epsilon };
                self.skip(usize::from(version >= 27))?;
            }
            // An HNSW graph with the default parameters answers the same queries as SVS-VAMANA.
            _ => hnsw.epsilon = self.skip(5).and_then(|()| self.input.double())?,
        }
        hnsw.links = hnsw.links.clamp(2, MAX_LINKS);
        Ok(VectorSpec { element, dimension, metric, hnsw: (algorithm != FLAT).then_some(hnsw) })
    }
}
