//! The options HIGHLIGHT and SUMMARIZE of FT.SEARCH, and the fields that they apply to.
//!
//! The index has no byte offsets. `passages` analyses the text of each returned field again instead.
//!
//! Invariants: only the values of TEXT fields change. The result depends on the query and the document, but not on the
//! statistics of the index.
//!
//! Counterpart in C Redis: `summarize_spec.c` and `highlight_processor.c` of RediSearch.

use std::borrow::Cow;
use std::collections::BTreeMap;

use redstart_store::call::{CmdError, CmdResult};

use super::allowance::Allowance;
use super::options::Request;
use super::passages::{MarkedText, Output, Summary, Tags};
use crate::search::args::ArgCursor;
use crate::search::deadline::Deadline;
use crate::search::document::{Document, FieldPath};
use crate::search::index::Index;
use crate::search::query::{QueryWords, TextField};
use crate::search::schema::{Definition, Field, FieldOptions, IndexOptions, KeyType};
use crate::search::text::Language;

/// The settings of an option, which can be repeated for different fields.
#[derive(Default)]
struct PerField<'a, T> {
    listed: BTreeMap<&'a [u8], T>,
    others: Option<T>,
}

impl<'a, T: Copy> PerField<'a, T> {
    fn set(&mut self, names: &[&'a [u8]], value: T) {
        if names.is_empty() {
            self.others = Some(value);
        }
        self.listed.extend(names.iter().map(|name| (*name, value)));
    }

    /// Returns the settings of a field that has the name `alias` in the reply.
    fn get(&self, alias: &[u8], field: &Field) -> Option<T> {
        [alias, &field.name, &field.path].into_iter().find_map(|name| self.listed.get(name).copied()).or(self.others)
    }

    fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.others.is_none()
    }
}

#[derive(Default)]
pub(super) struct HighlightOptions<'a> {
    tags: PerField<'a, Tags<'a>>,
    summaries: PerField<'a, Summary<'a>>,
}

fn parse_names<'a>(args: &mut ArgCursor<'a, 'a>, option: &str) -> Result<&'a [&'a [u8]], CmdError> {
    if args.accept("FIELDS") { args.list(option) } else { Ok(&[]) }
}

impl<'a> HighlightOptions<'a> {
    pub(super) fn parse_highlight(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let (names, mut tags) = (parse_names(args, "HIGHLIGHT")?, Tags::default());
        while args.accept("TAGS") {
            tags = Tags { open: args.value("HIGHLIGHT")?, close: args.value("HIGHLIGHT")? };
        }
        self.tags.set(names, tags);
        Ok(())
    }

    pub(super) fn parse_summarize(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let (names, mut summary) = (parse_names(args, "SUMMARIZE")?, Summary::default());
        loop {
            if args.accept("FRAGS") {
                summary.passages = args.count("SUMMARIZE")?;
            } else if args.accept("LEN") {
                summary.context_words = args.count("SUMMARIZE")?;
            } else if args.accept("SEPARATOR") {
                summary.separator = args.value("SUMMARIZE")?;
            } else {
                self.summaries.set(names, summary);
                return Ok(());
            }
        }
    }
}

/// What is done to one value of a result.
struct Treatment<'a> {
    /// `None` if the field is not indexed, and therefore has no matches.
    field: Option<TextField>,
    tags: Option<Tags<'a>>,
    summary: Option<Summary<'a>>,
}

/// Applies both options to the results of one query.
pub(super) struct Highlighter<'a> {
    definition: &'a Definition,
    words: QueryWords,
    /// By the name that the value has in the reply.
    treatments: BTreeMap<&'a [u8], Treatment<'a>>,
}

impl<'a> Highlighter<'a> {
    /// Returns `None` if the request has neither option.
    pub(super) fn new(
        index: &'a Index,
        query: &[u8],
        request: &Request<'a>,
        deadline: &mut Deadline,
    ) -> Result<Option<Highlighter<'a>>, CmdError> {
        let (definition, HighlightOptions { tags, summaries }) = (&index.definition, &request.highlight);
        if tags.is_empty() && summaries.is_empty() {
            return Ok(None);
        } else if !definition.options.contains(IndexOptions::BYTE_OFFSETS) {
            return Err(CmdError::Fixed("Cannot use HIGHLIGHT/SUMMARIZE because the index has NOOFFSETS or NOHL"));
        }
        // Without RETURN, a result has the fields of a hash, and the field of SORTBY under its name in the schema.
        let sort_by = request.sort_by.map(|name| name.trim_prefix(b"@"));
        let mut treatments = BTreeMap::new();
        let text_fields = definition.fields.iter().enumerate().filter(|(_, field)| field.is_text());
        for (number, (position, field)) in text_fields.enumerate() {
            let is_field = |name: &[u8]| name == field.name || name == field.path;
            let aliases: Vec<&[u8]> = match &request.returned {
                Some(returned) => returned.iter().filter(|(name, _)| is_field(name)).map(|(_, alias)| *alias).collect(),
                None if sort_by == Some(&field.name[..]) => vec![&field.path, &field.name],
                None => vec![&field.path],
            };
            let is_stemmed = !field.has(FieldOptions::NO_STEM);
            let is_searched = !field.has(FieldOptions::NO_INDEX) && index.is_complete_up_to(position);
            let searched = is_searched.then_some(TextField { number, is_stemmed });
            for alias in aliases {
                let (tags, summary) = (tags.get(alias, field), summaries.get(alias, field));
                if tags.is_some() || summary.is_some() {
                    treatments.entry(alias).or_insert(Treatment { field: searched, tags, summary });
                }
            }
        }
        let words = QueryWords::of(index, query, &request.options, deadline)?;
        Ok(Some(Highlighter { definition, words, treatments }))
    }

    pub(super) fn language(&self, document: Document<'_>) -> Language {
        let own = self.definition.language_field.as_ref().and_then(|field| {
            Language::from_name(&document.get(&FieldPath::new(self.definition.key_type, field))?.into_bytes()?)
        });
        own.unwrap_or(self.definition.language)
    }

    /// Returns the value of the field `name` as the reply shows it.
    pub(super) fn rewrite<'v>(
        &self,
        name: &[u8],
        value: Cow<'v, [u8]>,
        language: Language,
        allowance: &mut Allowance,
    ) -> Result<Cow<'v, [u8]>, CmdError> {
        let Some(treatment) = self.treatments.get(name) else { return Ok(value) };
        // Only a JSON string is borrowed from its document. Other values are JSON text, which must stay valid.
        if self.definition.key_type == KeyType::Json && matches!(value, Cow::Owned(_)) {
            return Ok(value);
        }
        let searched = treatment.field.map(|field| (&self.words, field));
        let text = MarkedText::new(&value, language, self.definition, searched);
        let mut output = Output { bytes: Vec::new(), allowance };
        match treatment.summary {
            Some(summary) => text.summarize(summary, treatment.tags, &mut output)?,
            None => text.highlight(treatment.tags, &mut output)?,
        }
        Ok(Cow::Owned(output.bytes))
    }
}
