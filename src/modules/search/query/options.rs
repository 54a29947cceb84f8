//! The options that FT.SEARCH, FT.AGGREGATE, FT.HYBRID and FT.EXPLAIN share.
//!
//! Counterpart in C Redis: `RSSearchOptions` and `handleCommonArgs` of RediSearch.

use std::collections::BTreeMap;

use redstart_store::call::CmdError;
use redstart_store::keyspace::Keyspace;

use super::part::Part;
use super::score::Scorer;
use super::tree::{Kind, Node, NumberRange, Proximity};
use crate::configured;
use crate::search::args::{ArgCursor, find_keyword, shown, unsupported};
use crate::search::geo::Circle;
use crate::search::schema::{Definition, FieldKind};
use crate::search::text::Language;
use crate::search::{memory, settings};

const MAX_DIALECT: usize = 4;

/// A FILTER or GEOFILTER option of FT.SEARCH.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldFilter {
    Numeric(NumberRange),
    Geo(Circle),
}

#[derive(Clone, Debug)]
pub(crate) struct QueryOptions<'a> {
    pub dialect: u32,
    pub scorer: Scorer,
    /// The time limit in milliseconds, or 0 for none.
    pub timeout_ms: u64,
    /// The most bytes that the query may hold.
    pub max_memory: usize,
    /// True if a query that runs out of time is an error, and false if it returns what it has found.
    pub fails_on_timeout: bool,
    /// True for the queries within FT.HYBRID. As in RediSearch, they have no vector clauses, and tags add no score.
    pub is_hybrid: bool,
    pub filters: Vec<(&'a [u8], FieldFilter)>,
    parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(super) is_verbatim: bool,
    pub(super) keeps_stop_words: bool,
    pub(super) language: Option<Language>,
    pub(super) proximity: Proximity,
    pub(super) in_fields: Option<&'a [&'a [u8]]>,
    pub(super) in_keys: Option<&'a [&'a [u8]]>,
    pub(super) max_expansions: usize,
    /// The fewest bytes of a prefix, a suffix or an infix.
    pub(super) min_affix: usize,
    /// Set if the query covers only one master's part of the index.
    pub(super) part: Option<Box<Part>>,
}

impl<'a> QueryOptions<'a> {
    /// Returns the options that the server's configuration sets.
    pub(crate) fn new(ks: &Keyspace) -> QueryOptions<'a> {
        QueryOptions {
            dialect: configured::integer(ks, &settings::DEFAULT_DIALECT),
            scorer: Scorer::Bm25Standard,
            timeout_ms: configured::integer(ks, &settings::TIMEOUT).into(),
            max_memory: memory::query_limit(ks),
            fails_on_timeout: configured::text(ks, &settings::ON_TIMEOUT) == "fail",
            is_hybrid: false,
            filters: Vec::new(),
            parameters: BTreeMap::new(),
            is_verbatim: false,
            keeps_stop_words: false,
            language: None,
            proximity: Proximity::default(),
            in_fields: None,
            in_keys: None,
            max_expansions: configured::integer(ks, &settings::MAX_EXPANSIONS) as usize,
            min_affix: configured::integer(ks, &settings::MIN_PREFIX) as usize,
            part: None,
        }
    }

    /// Returns the value that PARAMS gives to `$name`.
    pub(crate) fn parameter(&self, name: &[u8]) -> Option<&'a [u8]> {
        self.parameters.get(name).copied()
    }

    /// Like [`QueryOptions::parameter`], but fails if there is no such parameter.
    pub(super) fn required_parameter(&self, name: &[u8]) -> Result<&'a [u8], CmdError> {
        self.parameter(name).ok_or_else(|| CmdError::text(format!("No such parameter `{}`", shown(name))))
    }

    pub(crate) fn set_scorer(&mut self, name: &[u8]) -> Result<(), CmdError> {
        let scorer = find_keyword(&Scorer::NAMES, name);
        self.scorer = scorer.ok_or_else(|| CmdError::text(format!("No such scorer {}", shown(name))))?;
        Ok(())
    }

    /// Parses the next option if it is one of the shared ones. Returns true if it is.
    pub(crate) fn parse_option(&mut self, args: &mut ArgCursor<'a, 'a>) -> Result<bool, CmdError> {
        let mut rest = *args;
        match &rest.take().unwrap_or_default().to_ascii_uppercase()[..] {
            b"PARAMS" => self.set_parameters(rest.list("PARAMS")?)?,
            b"DIALECT" => {
                let dialect = rest.count("DIALECT").ok().filter(|dialect| (1..=MAX_DIALECT).contains(dialect));
                let error = CmdError::Fixed("DIALECT requires a non negative integer >=1 and <= 4");
                self.dialect = dialect.ok_or(error)? as u32;
            }
            b"SCORER" => self.set_scorer(rest.value("SCORER")?)?,
            b"LANGUAGE" => {
                let language =
                    Language::from_name(rest.value("LANGUAGE")?).ok_or(CmdError::Fixed("No such language"))?;
                if !language.is_supported() {
                    return Err(unsupported(format!("LANGUAGE {}", language.name())));
                }
                self.language = Some(language);
            }
            b"TIMEOUT" => self.timeout_ms = rest.count("TIMEOUT")? as u64,
            b"VERBATIM" => self.is_verbatim = true,
            b"NOSTOPWORDS" => self.keeps_stop_words = true,
            b"SLOP" => self.proximity.slop = u32::try_from(rest.integer("SLOP")?).ok(),
            b"INORDER" => self.proximity.in_order = true,
            b"INFIELDS" => self.in_fields = Some(rest.list("INFIELDS")?).filter(|names| !names.is_empty()),
            b"INKEYS" => self.in_keys = Some(rest.list("INKEYS")?),
            b"FORMAT" if rest.accept("STRING") => {}
            name @ (b"FORMAT" | b"EXPANDER" | b"PAYLOAD" | b"EXPLAINSCORE") => {
                return Err(unsupported(shown(name)));
            }
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }

    fn set_parameters(&mut self, words: &[&'a [u8]]) -> Result<(), CmdError> {
        let (pairs, []) = words.as_chunks::<2>() else {
            return Err(CmdError::Fixed("Parameters must be specified in PARAM VALUE pairs"));
        };
        match pairs.iter().find(|[name, value]| self.parameters.insert(name, value).is_some()) {
            Some([name, _]) => Err(CmdError::text(format!("Duplicate parameter `{}`", shown(name)))),
            None => Ok(()),
        }
    }

    /// Returns the conditions of the FILTER and GEOFILTER options.
    pub(super) fn filter_nodes(&self, definition: &Definition) -> Result<Vec<Node>, CmdError> {
        let kind_of = |&(name, filter): &(&[u8], FieldFilter)| match (
            definition.field(name).map(|(number, field)| (number, field.kind)),
            filter,
        ) {
            (Some((number, FieldKind::Numeric)), FieldFilter::Numeric(range)) => Ok(Kind::Numeric(number, range)),
            (Some((number, FieldKind::Geo)), FieldFilter::Geo(circle)) => Ok(Kind::Geo(number, circle)),
            _ if self.dialect == 1 => Ok(Kind::Nothing),
            _ => Err(CmdError::text(format!("Unknown Field '{}'", shown(name)))),
        };
        self.filters.iter().map(|filter| Ok(Node { kind: kind_of(filter)?, weight: 0.0 })).collect()
    }
}
