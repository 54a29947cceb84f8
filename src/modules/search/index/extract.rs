//! Extraction of the values to index from a document.
//!
//! Invariants: extraction does not change the index, so a document with an invalid field leaves no trace in it.
//!
//! Counterpart in C Redis: `Document_LoadSchemaFieldHash`, `Document_LoadSchemaFieldJson` and the field preprocessors
//! of RediSearch.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use redstart_base::float;
use redstart_base::hash::HashSeed;

use super::record::{self, Location, Record, Role, SortString, Statistics};
use crate::json::{Budget, Json, JsonRef};
use crate::search::chinese;
use crate::search::document::{Document, FieldPath, bytes_of};
use crate::search::geo::Point;
use crate::search::schema::{Definition, Field, FieldKind, FieldOptions, VectorSpec};
use crate::search::text::{self, Language, MIN_STEMMED_BYTES, STEM_MARK};
use crate::vector::Vector;

/// The distance between the positions of two strings of one TEXT field, which keeps a phrase within one string.
const POSITION_GAP: u32 = 100;
/// The most words, tags, numbers and points of one document. It keeps the size of a record within 32 bits.
const MAX_VALUES: usize = 1 << 26;
const TOO_MANY_VALUES: &str = "The document has too many values to index";
/// The most bytes of a sort string. TEXT fields are mostly used for sorting, which the first bytes usually decide. TAG
/// fields are also used for grouping, which needs the whole value.
const SORTED_TEXT_BYTES: usize = 16;
const SORTED_TAG_BYTES: usize = 48;
/// A smaller value is converted again at each write, so that its record needs no fingerprint for it.
const MIN_FINGERPRINTED_BYTES: usize = 256;

/// Secret, so that a client cannot choose two texts with the same fingerprint. Fingerprints are never saved.
static FINGERPRINT_SEED: LazyLock<HashSeed> = LazyLock::new(|| HashSeed::new(RandomState::new().hash_one(0)));

/// Terms, each with its positions.
type Terms = BTreeMap<Vec<u8>, Vec<Location>>;

pub(super) enum Values {
    /// The document does not have the field.
    Missing,
    /// The document has the field, but nothing is indexed for it.
    Ignored,
    /// The field has the values that the previous record lists.
    Unchanged,
    Terms(Terms),
    Numbers(Vec<f64>),
    Points(Vec<Point>),
    Vectors(Vec<Vector>),
}

/// What the index stores for a document.
#[derive(Default)]
pub(super) struct Extracted {
    /// The values of each field of the schema.
    pub values: Vec<Values>,
    pub statistics: Statistics,
    /// The last part of the record.
    pub summary: Vec<u8>,
}

/// The reason that a document cannot be indexed.
pub(super) struct Rejection {
    pub field: usize,
    pub reason: &'static str,
}

/// The value of a field before it is converted.
enum Source<'a> {
    Bytes(Cow<'a, [u8]>),
    /// The matches of a JSON path.
    Json(Vec<JsonRef<'a>>),
}

struct Extractor<'d> {
    definition: &'d Definition,
    language: Language,
    /// The position of the previous word. Positions continue from one TEXT field to the next.
    position: u32,
    values: usize,
    old: Option<&'d Record>,
    /// The previous record of the document, if it was built from the same text.
    same_text: Option<&'d Record>,
    summary: Vec<u8>,
}

/// Extracts the values of a document. Its text and its other large values are converted only if they differ from
/// those of the record `old`.
pub(super) fn extract(
    definition: &Definition,
    document: Document<'_>,
    old: Option<&Record>,
) -> Result<Extracted, Rejection> {
    let get = |path: &Option<Vec<u8>>| document.get(&FieldPath::new(definition.key_type, path.as_ref()?));
    let language = get(&definition.language_field).and_then(|name| Language::from_name(&name.into_bytes()?));
    let language = language.unwrap_or(definition.language);
    let score = get(&definition.score_field).and_then(|score| score.as_number()).filter(|score| score.is_finite());
    let fingerprint = text_fingerprint(definition, document, language);
    let same_text = old.filter(|old| fingerprint.is_ok_and(|new| old.text_fingerprint() == Some(new)));
    let summary = fingerprint.unwrap_or(0).to_le_bytes().to_vec();
    let mut extractor = Extractor { definition, language, position: 0, values: 0, old, same_text, summary };
    let values = (0..definition.fields.len())
        .map(|field| extractor.field(field, document).map_err(|reason| Rejection { field, reason }))
        .collect::<Result<Vec<_>, _>>();
    // The count of unchanged values is too high, for example because it includes stems. Get the exact count.
    if old.is_some() && extractor.values > MAX_VALUES {
        return extract(definition, document, None);
    }
    let values = values?;
    let mut statistics = statistics(definition, &values, score.unwrap_or(definition.default_score));
    if let Some(old) = same_text {
        statistics = Statistics { score: statistics.score, ..old.statistics() };
    }
    Ok(Extracted { values, statistics, summary: extractor.summary })
}

/// Returns a hash of everything that decides the terms of the TEXT fields and their positions.
fn text_fingerprint(definition: &Definition, document: Document<'_>, language: Language) -> Result<u64, &'static str> {
    let mut fingerprint = language.number();
    let fields = definition.fields.iter().enumerate();
    for (number, field) in fields.filter(|(_, field)| field.is_text() && !field.has(FieldOptions::NO_INDEX)) {
        let Some(source) = Source::of(definition, field, document)? else { continue };
        for string in source.strings(false)? {
            let parts = [fingerprint, number as u64, FINGERPRINT_SEED.hash(string)].map(u64::to_le_bytes);
            fingerprint = FINGERPRINT_SEED.hash(parts.as_flattened());
        }
    }
    Ok(fingerprint)
}

fn statistics(definition: &Definition, values: &[Values], score: f64) -> Statistics {
    let (mut length, mut frequencies) = (0u32, BTreeMap::<&[u8], u32>::new());
    for (field, values) in definition.fields.iter().zip(values).filter(|(field, _)| field.is_text()) {
        let Values::Terms(terms) = values else { continue };
        for (term, positions) in terms {
            let is_stem = term.first() == Some(&STEM_MARK);
            let frequency = field.frequency_step(is_stem).saturating_mul(positions.len() as u32);
            let total = frequencies.entry(term).or_default();
            *total = total.saturating_add(frequency);
            length = length.saturating_add(if is_stem { 0 } else { frequency });
        }
    }
    let score = (score as f32).clamp(f32::MIN, f32::MAX);
    Statistics { length, max_frequency: frequencies.into_values().max().unwrap_or(0), score }
}

fn add_position(terms: &mut Terms, term: &[u8], position: u32, role: Role) {
    let location = Location::new(position, role);
    match terms.get_mut(term) {
        Some(locations) => locations.push(location),
        None => _ = terms.insert(term.to_vec(), vec![location]),
    }
}

impl Extractor<'_> {
    fn field(&mut self, number: usize, document: Document<'_>) -> Result<Values, &'static str> {
        let definition = self.definition;
        let field = &definition.fields[number];
        let Some(source) = Source::of(definition, field, document)? else { return Ok(Values::Missing) };
        if field.has(FieldOptions::SORTABLE) {
            self.add_sort_string(number, field, &source);
        }
        if field.has(FieldOptions::NO_INDEX) {
            return Ok(Values::Ignored);
        }
        let is_unchanged = !field.is_text() && self.add_fingerprint(number, &source);
        let values = match field.kind {
            _ if is_unchanged => Values::Unchanged,
            FieldKind::Text { .. } if self.same_text.is_some() => Values::Unchanged,
            FieldKind::Text { .. } => Values::Terms(self.words(field, &source.strings(false)?)),
            FieldKind::Tag { separator, is_case_sensitive } => {
                Values::Terms(self.tags(field, &source.strings(true)?, separator, is_case_sensitive))
            }
            FieldKind::Numeric => Values::Numbers(source.numbers()?),
            FieldKind::Geo => {
                let points: Option<_> = source.strings(false)?.into_iter().map(Point::parse).collect();
                Values::Points(points.ok_or("Invalid geo string")?)
            }
            FieldKind::Vector(spec) => Values::Vectors(source.vectors(&spec)?),
            FieldKind::GeoShape { .. } => Values::Ignored,
        };
        self.values += match &values {
            Values::Unchanged if is_unchanged => source.size() + 1,
            Values::Unchanged => self.same_text.map_or(0, |old| old.occurrences(number).len()),
            Values::Numbers(numbers) => numbers.len(),
            Values::Points(points) => points.len(),
            Values::Vectors(vectors) => vectors.len(),
            _ => 0,
        };
        if self.values > MAX_VALUES { Err(TOO_MANY_VALUES) } else { Ok(values) }
    }

    /// Records the hash of a large value. Returns true if the previous record has the same hash.
    fn add_fingerprint(&mut self, number: usize, source: &Source<'_>) -> bool {
        if source.size() < MIN_FINGERPRINTED_BYTES {
            return false;
        }
        let mut fingerprint = 0;
        let mut add = |block: &[u8]| {
            let parts = [fingerprint, FINGERPRINT_SEED.hash(block)].map(u64::to_le_bytes);
            fingerprint = FINGERPRINT_SEED.hash(parts.as_flattened());
        };
        match source {
            Source::Bytes(bytes) => add(bytes),
            Source::Json(matches) => matches.iter().for_each(|value| value.for_each_block(&mut add)),
        }
        record::write_fingerprint(number, fingerprint, &mut self.summary);
        self.old.is_some_and(|old| old.fingerprint(number) == Some(fingerprint))
    }

    fn add_sort_string(&mut self, number: usize, field: &Field, source: &Source<'_>) {
        let limit = match field.kind {
            FieldKind::Text { .. } => SORTED_TEXT_BYTES,
            FieldKind::Tag { .. } => SORTED_TAG_BYTES,
            _ => return,
        };
        let value: &[u8] = match source {
            Source::Bytes(bytes) => bytes,
            Source::Json(matches) => match matches[0].get() {
                Json::String(string) => string,
                _ => return,
            },
        };
        let folded = (!field.has(FieldOptions::UNNORMALIZED)).then(|| text::folded_start(value, limit + 1));
        let start = folded.as_deref().unwrap_or(value);
        let bytes = &start[..limit.min(start.len())];
        let is_complete = start.len() <= limit;
        SortString { bytes, is_complete, is_verbatim: is_complete && bytes == value }.write(number, &mut self.summary);
    }

    /// Counts one value. Returns false if the document has too many.
    fn count_value(&mut self) -> bool {
        self.values += 1;
        self.values <= MAX_VALUES
    }

    fn words(&mut self, field: &Field, strings: &[&[u8]]) -> Terms {
        let mut terms = Terms::new();
        for (number, string) in strings.iter().enumerate() {
            if number > 0 {
                self.position = self.position.saturating_add(POSITION_GAP - 1);
            }
            if string.is_empty() && field.has(FieldOptions::INDEX_EMPTY) && self.count_value() {
                add_position(&mut terms, b"", self.position, Role::Plain);
            }
            if self.language == Language::CHINESE {
                self.add_chinese_words(string, &mut terms);
                continue;
            }
            text::for_each_word(string, |word| {
                if !self.definition.is_stop_word(word) && self.count_value() {
                    self.position = self.position.saturating_add(1);
                    add_position(&mut terms, word, self.position, Role::Plain);
                }
            });
        }
        if !field.has(FieldOptions::NO_STEM) {
            let stems: Vec<_> = (terms.iter().filter(|(word, _)| word.len() >= MIN_STEMMED_BYTES))
                .filter_map(|(word, positions)| {
                    let stem = self.language.marked_stem(word).filter(|stem| stem[1..] != word[..])?;
                    Some((stem, positions.clone()))
                })
                .collect();
            stems.into_iter().for_each(|(stem, positions)| terms.entry(stem).or_default().extend(positions));
        }
        terms
    }

    fn add_chinese_words(&mut self, string: &[u8], terms: &mut Terms) {
        let definition = self.definition;
        let mut simplified = chinese::simplified_words(string).into_iter().peekable();
        for (place, word) in chinese::words(string) {
            if definition.is_stop_word(&word) {
                if chinese::is_single_letter(&word) {
                    self.add_chinese_term(&word, Role::StopLetter, terms);
                }
                continue;
            }
            chinese::for_each_term(&word, |range, is_part| {
                let end = place.start + range.end;
                self.add_chinese_term(&word[range], if is_part { Role::Part } else { Role::Plain }, terms);
                while is_part && let Some((_, word)) = simplified.next_if(|(bytes, _)| bytes.start < end) {
                    if !definition.is_stop_word(&word) {
                        self.add_chinese_term(&word, Role::Plain, terms);
                    }
                }
            });
        }
    }

    fn add_chinese_term(&mut self, term: &[u8], role: Role, terms: &mut Terms) {
        if self.count_value() {
            self.position = self.position.saturating_add((role == Role::Part).into());
            add_position(terms, term, self.position, role);
        }
    }

    fn tags(&mut self, field: &Field, strings: &[&[u8]], separator: Option<u8>, is_case_sensitive: bool) -> Terms {
        let tags = strings.iter().flat_map(|string| string.split(|byte| Some(*byte) == separator));
        tags.map(<[u8]>::trim_ascii)
            .filter(|tag| (!tag.is_empty() || field.has(FieldOptions::INDEX_EMPTY)) && self.count_value())
            .map(|tag| {
                (if is_case_sensitive { tag.to_vec() } else { text::folded(tag) }, vec![Location::new(0, Role::Plain)])
            })
            .collect()
    }
}

/// Iterates over the matches of a path, with each array replaced by its elements and without nulls.
fn scalars<'a>(matches: &[JsonRef<'a>]) -> impl Iterator<Item = Json<'a>> {
    let flattened = matches.iter().flat_map(|value| {
        let array = if let Json::Array(array) = value.get() { Some(array) } else { None };
        array.is_none().then_some(*value).into_iter().chain(array.into_iter().flat_map(|array| array.iter()))
    });
    flattened.map(JsonRef::get).filter(|value| !matches!(value, Json::Null))
}

fn wrong_type(value: Json<'_>) -> &'static str {
    match value {
        Json::String(_) => "Invalid JSON type: String type can represent only TEXT, TAG, GEO or GEOMETRY field",
        Json::Number(_) => "Invalid JSON type: Numeric type can represent only NUMERIC field",
        Json::Bool(_) => "Invalid JSON type: Boolean type can be represent only TAG field",
        Json::Null | Json::Array(_) | Json::Object(_) => "Invalid JSON type: the field cannot hold this value",
    }
}

impl<'a> Source<'a> {
    /// Returns the value of a field, or `None` if the document does not have it.
    fn of(definition: &Definition, field: &Field, document: Document<'a>) -> Result<Option<Source<'a>>, &'static str> {
        Ok(match (document, FieldPath::new(definition.key_type, &field.path)) {
            (Document::Hash(hash), _) => hash.get(&field.path).map(bytes_of).map(Source::Bytes),
            (Document::Json(root), FieldPath::Json(path)) => {
                let matches = path.select(root, &mut Budget::for_document(root.size()));
                let matches = matches.map_err(|_| "The JSON path takes too many steps on this document")?;
                (!matches.is_empty()).then_some(Source::Json(matches))
            }
            (Document::Json(_), _) => None,
        })
    }

    /// Returns the bytes that the value takes in memory.
    fn size(&self) -> usize {
        match self {
            Source::Bytes(bytes) => bytes.len(),
            Source::Json(matches) => matches.iter().map(|value| value.size()).sum(),
        }
    }

    fn strings(&self, allows_booleans: bool) -> Result<Vec<&[u8]>, &'static str> {
        match self {
            Source::Bytes(bytes) => Ok(vec![bytes]),
            Source::Json(matches) => (scalars(matches).take(MAX_VALUES + 1))
                .map(|value| match value {
                    Json::String(string) => Ok(string),
                    Json::Bool(value) if allows_booleans => Ok(if value { &b"true"[..] } else { b"false" }),
                    other => Err(wrong_type(other)),
                })
                .collect(),
        }
    }

    fn numbers(&self) -> Result<Vec<f64>, &'static str> {
        match self {
            Source::Bytes(bytes) => Ok(vec![float::parse_f64(bytes).ok_or("Invalid numeric value")?]),
            Source::Json(matches) => scalars(matches).take(MAX_VALUES + 1).map(number_of).collect(),
        }
    }

    fn vectors(&self, spec: &VectorSpec) -> Result<Vec<Vector>, &'static str> {
        const WRONG_LENGTH: &str = "Invalid vector length: it does not match the field";
        let space = super::vectors::space_of(spec);
        let matches = match self {
            Source::Bytes(blob) => return Ok(vec![space.encode(blob).ok_or(WRONG_LENGTH)?]),
            Source::Json(matches) => matches,
        };
        let is_nested = matches!(scalars(matches).next(), Some(Json::Array(_)));
        let arrays: Vec<_> =
            if is_nested { scalars(matches).collect() } else { matches.iter().map(|value| value.get()).collect() };
        (arrays.into_iter().filter(|value| !matches!(value, Json::Null)))
            .map(|value| {
                let Json::Array(array) = value else { return Err(wrong_type(value)) };
                let numbers = array.iter().map(|element| number_of(element.get())).collect::<Result<Vec<_>, _>>()?;
                space.encode_numbers(&numbers).ok_or(WRONG_LENGTH)
            })
            .collect()
    }
}

fn number_of(value: Json<'_>) -> Result<f64, &'static str> {
    if let Json::Number(number) = value { Ok(number.as_f64()) } else { Err(wrong_type(value)) }
}
