//! The options of FT.SEARCH and FT.EXPLAIN.
//!
//! Counterpart in C Redis: `aggregate_request.c` of RediSearch.

use std::ops::Bound;

use redstart_base::float;
use redstart_store::call::{CmdError, CmdResult};
use redstart_store::keyspace::Keyspace;

use super::highlight::HighlightOptions;
use crate::configured;
use crate::search::args::{ArgCursor, bad_value, shown};
use crate::search::geo::Circle;
use crate::search::query::{FieldFilter, QueryOptions};
use crate::search::settings;

/// The most names after RETURN, and the most FILTER and GEOFILTER options.
const MAX_LISTED_FIELDS: usize = 4096;

pub(super) struct Request<'a> {
    pub options: QueryOptions<'a>,
    pub has_content: bool,
    pub with_scores: bool,
    pub with_payloads: bool,
    pub with_sort_keys: bool,
    /// The fields after RETURN, each with its name in the reply.
    pub returned: Option<Vec<(&'a [u8], &'a [u8])>>,
    pub highlight: HighlightOptions<'a>,
    pub sort_by: Option<&'a [u8]>,
    pub is_descending: bool,
    pub offset: usize,
    pub count: usize,
}

impl<'a> Request<'a> {
    /// Returns a request for the `count` documents with the highest scores.
    pub(super) fn new(options: QueryOptions<'a>, count: usize) -> Request<'a> {
        Request {
            options,
            has_content: true,
            with_scores: false,
            with_payloads: false,
            with_sort_keys: false,
            returned: None,
            highlight: HighlightOptions::default(),
            sort_by: None,
            is_descending: false,
            offset: 0,
            count,
        }
    }

    pub(super) fn parse(ks: &Keyspace, words: &'a [&'a [u8]]) -> Result<Request<'a>, CmdError> {
        let limit = configured::integer(ks, &settings::MAX_SEARCH_RESULTS) as usize;
        let mut request = Request::new(QueryOptions::new(ks), limit.min(10));
        let mut args = ArgCursor::new(words);
        while args.peek().is_some() {
            if !request.options.parse_option(&mut args)? {
                request.parse_option(&mut args)?;
            }
        }
        if request.count > limit {
            return Err(CmdError::text(format!("LIMIT exceeds maximum of {limit}")));
        } else if request.offset > limit {
            return Err(CmdError::text(format!("OFFSET exceeds maximum of {limit}")));
        } else if request.options.filters.len().max(request.returned.as_ref().map_or(0, Vec::len)) > MAX_LISTED_FIELDS {
            return Err(CmdError::text(format!("RETURN and FILTER are limited to {MAX_LISTED_FIELDS} fields")));
        }
        // Only a limit that the user has set shortens a page, because a client takes a short page for the last one.
        if configured::is_changed(ks, &settings::MAX_SEARCH_RESULTS) {
            request.count = request.count.min(limit - request.offset);
        }
        Ok(request)
    }

    pub(super) fn needs_scores(&self) -> bool {
        self.count > 0 && (self.with_scores || self.sort_by.is_none())
    }

    fn parse_option(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let option = args.take().unwrap_or_default();
        match &option.to_ascii_uppercase()[..] {
            b"NOCONTENT" => self.has_content = false,
            b"WITHSCORES" => self.with_scores = true,
            b"WITHPAYLOADS" => self.with_payloads = true,
            b"WITHSORTKEYS" => self.with_sort_keys = true,
            // The total is always exact.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            b"LIMIT" => (self.offset, self.count) = (args.count("LIMIT")?, args.count("LIMIT")?),
            b"SORTBY" if self.sort_by.is_some() => {
                return Err(CmdError::Fixed("Multiple SORTBY steps are not allowed"));
            }
            b"SORTBY" => {
                self.sort_by = Some(args.value("SORTBY")?);
                self.is_descending = args.accept_one_of(&[("ASC", false), ("DESC", true)]).unwrap_or(false);
            }
            b"RETURN" => self.parse_returned(args.list("RETURN")?)?,
            b"HIGHLIGHT" => self.highlight.parse_highlight(args)?,
            b"SUMMARIZE" => self.highlight.parse_summarize(args)?,
            b"FILTER" => {
                let field = args.value("FILTER")?;
                self.options.filters.push((field, FieldFilter::Numeric((parse_bound(args)?, parse_bound(args)?))));
            }
            b"GEOFILTER" => {
                let field = args.value("GEOFILTER")?;
                let mut number = || args.number("GEOFILTER");
                let circle = Circle::new(number()?, number()?, number()?, args.value("GEOFILTER")?)?;
                self.options.filters.push((field, FieldFilter::Geo(circle)));
            }
            _ => return Err(CmdError::text(format!("Unknown argument `{}`", shown(option)))),
        }
        Ok(())
    }

    fn parse_returned(&mut self, words: &'a [&'a [u8]]) -> CmdResult {
        self.has_content &= !words.is_empty();
        let (mut args, returned) = (ArgCursor::new(words), self.returned.get_or_insert_default());
        while let Some(field) = args.take() {
            let name = if args.accept("AS") { args.take() } else { Some(field) };
            returned.push((field, name.ok_or(CmdError::Fixed("RETURN path AS name - must be accompanied with NAME"))?));
        }
        Ok(())
    }
}

fn parse_bound(args: &mut ArgCursor<'_, '_>) -> Result<Bound<f64>, CmdError> {
    let text = args.value("FILTER")?;
    let bound = match text.strip_prefix(b"(") {
        Some(number) => float::parse_f64(number).map(Bound::Excluded),
        None => float::parse_f64(text).map(Bound::Included),
    };
    bound.ok_or_else(|| bad_value("FILTER", "Could not convert argument to expected type"))
}
