//! Parses the arguments of FT.HYBRID, without looking at the index.
//!
//! Counterpart in RediSearch: `parse_hybrid.c`.

use std::ops::RangeBounds;

use redstart_base::num;
use redstart_store::call::{CmdError, CmdResult};
use redstart_store::keyspace::Keyspace;

use crate::configured;
use crate::search::aggregate::plan::{KEY, SCORE};
use crate::search::aggregate::request::{Request, Step};
use crate::search::args::{ArgCursor, bad_value, out_of_bounds, shown, unsupported};
use crate::search::query::{QueryOptions, VectorLimit, VectorQuery};
use crate::search::settings;

const DEFAULT_NEIGHBORS: usize = 10;
const DEFAULT_WINDOW: usize = 20;
const DEFAULT_ROWS: usize = 10;
const DEFAULT_RRF: Method = Method::ReciprocalRank { constant: 60.0 };
const DEFAULT_LINEAR: Method = Method::Linear { text_weight: 0.3, vector_weight: 0.7 };

/// How the two rankings give the combined score.
#[derive(Clone, Copy)]
pub(super) enum Method {
    /// Reciprocal rank fusion (RRF): each ranking adds `1 / (constant + rank)`.
    ReciprocalRank { constant: f64 },
    /// The weighted sum of the text score and the similarity of the vectors.
    Linear { text_weight: f64, vector_weight: f64 },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScoreKind {
    Text,
    Vector,
    Combined,
}

pub(super) struct HybridRequest<'a> {
    /// The query of SEARCH.
    pub text: &'a [u8],
    pub vector: VectorQuery<'a>,
    pub method: Method,
    /// The most documents that each search contributes.
    pub window: usize,
    /// The names that YIELD_SCORE_AS gives.
    pub named_scores: Vec<(&'a [u8], ScoreKind)>,
    pub aggregation: Request<'a>,
    pub options: QueryOptions<'a>,
    /// False with NOSORT. The rows are in the order of their scores in any case.
    has_default_limit: bool,
}

fn unknown_argument(word: &[u8], clause: &str) -> CmdError {
    CmdError::text(format!("Unknown argument `{}` in {clause}", shown(word)))
}

fn positive_count(args: &mut ArgCursor<'_, '_>, option: &str) -> Result<usize, CmdError> {
    Some(args.count(option)?).filter(|count| *count > 0).ok_or_else(|| out_of_bounds(option))
}

fn number_in(range: impl RangeBounds<f64>, args: &mut ArgCursor<'_, '_>, option: &str) -> Result<f64, CmdError> {
    Some(args.number(option)?).filter(|number| range.contains(number)).ok_or_else(|| out_of_bounds(option))
}

impl<'a> HybridRequest<'a> {
    pub(super) fn parse(ks: &Keyspace, words: &'a [&'a [u8]]) -> Result<HybridRequest<'a>, CmdError> {
        let args = &mut ArgCursor::new(words);
        // Some clients send the number of searches.
        args.accept("2");
        if !args.accept("SEARCH") {
            return Err(CmdError::Fixed("SEARCH must follow the name of the index"));
        }
        let limit = VectorLimit::Count(DEFAULT_NEIGHBORS);
        let mut request = HybridRequest {
            text: args.value("SEARCH")?,
            vector: VectorQuery { field: b"", parameter: b"", limit, attributes: Vec::new(), filter: b"*" },
            method: DEFAULT_RRF,
            window: DEFAULT_WINDOW,
            named_scores: Vec::new(),
            aggregation: Request { is_ranked: true, ..Request::default() },
            options: QueryOptions::new(ks),
            has_default_limit: true,
        };
        request.parse_search_options(args)?;
        request.parse_vsim(args)?;
        request.parse_other_options(args)?;
        request.options.is_hybrid = true;
        // Dialect 1 has no parameters.
        request.options.dialect = request.options.dialect.max(2);
        request.arrange_loads();
        Ok(request)
    }

    /// Parses the value of YIELD_SCORE_AS.
    fn parse_score_name(&mut self, kind: ScoreKind, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let name = args.value("YIELD_SCORE_AS")?;
        if self.is_named(kind) {
            return Err(bad_value("YIELD_SCORE_AS", "The score already has a name"));
        } else if self.named_scores.iter().any(|(known, _)| *known == name) {
            return Err(CmdError::text(format!("Property `{}` specified more than once", shown(name))));
        }
        self.named_scores.push((name, kind));
        Ok(())
    }

    fn is_named(&self, kind: ScoreKind) -> bool {
        self.named_scores.iter().any(|(_, named)| *named == kind)
    }

    /// Parses the arguments up to and including the keyword VSIM.
    fn parse_search_options(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        while let Some(word) = args.take() {
            match &word.to_ascii_uppercase()[..] {
                b"VSIM" => return Ok(()),
                b"SCORER" => self.options.set_scorer(args.value("SCORER")?)?,
                b"YIELD_SCORE_AS" => self.parse_score_name(ScoreKind::Text, args)?,
                _ => return Err(unknown_argument(word, "SEARCH")),
            }
        }
        Err(CmdError::Fixed("VSIM must follow the SEARCH clause"))
    }

    fn parse_vsim(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let (field, parameter) = (args.value("VSIM")?, args.value("VSIM")?);
        let (Some(field), Some(parameter)) = (field.strip_prefix(b"@"), parameter.strip_prefix(b"$")) else {
            return Err(bad_value("VSIM", "Expected @field and $parameter, with the vector in PARAMS"));
        };
        (self.vector.field, self.vector.parameter) = (field, parameter);
        if args.accept("KNN") {
            self.parse_vector_method("KNN", "K", args)?;
        } else if args.accept("RANGE") {
            self.parse_vector_method("RANGE", "RADIUS", args)?;
        }
        let has_filter = args.accept("FILTER");
        if has_filter {
            self.parse_vector_filter(args)?;
        }
        if args.accept("YIELD_SCORE_AS") {
            self.parse_score_name(ScoreKind::Vector, args)?;
        }
        // From here on, a FILTER without a count is a step of the aggregation.
        let mut rest = *args;
        if !has_filter && rest.accept("FILTER") && rest.peek().and_then(num::parse_u64).is_some() {
            *args = rest;
            self.parse_vector_filter(args)?;
        }
        Ok(())
    }

    /// Parses the counted options of `method`, which must include `required`.
    fn parse_vector_method(&mut self, method: &str, required: &str, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let list = &mut ArgCursor::new(args.list(method)?);
        let mut limit = None;
        while let Some(word) = list.take() {
            match (method, &word.to_ascii_uppercase()[..]) {
                ("KNN", b"K") => limit = Some(VectorLimit::Count(positive_count(list, "K")?)),
                ("RANGE", b"RADIUS") => limit = Some(VectorLimit::Radius(number_in(0.0.., list, "RADIUS")?)),
                ("KNN", b"EF_RUNTIME") | ("RANGE", b"EPSILON") => {
                    self.vector.attributes.push((word, list.value(method)?.to_vec()));
                }
                // Every master returns K documents, which keeps the result exact.
                ("KNN", b"SHARD_K_RATIO") => _ = number_in(f64::MIN_POSITIVE..=1.0, list, "SHARD_K_RATIO")?,
                (_, b"YIELD_SCORE_AS") => self.parse_score_name(ScoreKind::Vector, list)?,
                _ => return Err(unknown_argument(word, method)),
            }
        }
        self.vector.limit = limit.ok_or_else(|| bad_value(method, &format!("{required} is required")))?;
        Ok(())
    }

    /// Parses `[count] query [POLICY policy] [BATCH_SIZE size]`.
    fn parse_vector_filter(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let has_count = args.peek().and_then(num::parse_u64).is_some();
        let mut counted = ArgCursor::new(if has_count { args.list("FILTER")? } else { &[] });
        let list = if has_count { &mut counted } else { args };
        self.vector.filter = list.value("FILTER")?;
        loop {
            if list.accept("POLICY") {
                let policy = if list.accept("ADHOC") { b"ADHOC_BF" } else { list.value("POLICY")? };
                self.vector.attributes.push((b"HYBRID_POLICY", policy.to_vec()));
            } else if list.accept("BATCH_SIZE") {
                self.vector.attributes.push((b"BATCH_SIZE", list.value("BATCH_SIZE")?.to_vec()));
            } else {
                return counted.peek().map_or(Ok(()), |word| Err(unknown_argument(word, "FILTER")));
            }
        }
    }

    fn parse_combine(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        let method = args.accept_one_of(&[("RRF", DEFAULT_RRF), ("LINEAR", DEFAULT_LINEAR)]);
        self.method = method.ok_or_else(|| bad_value("COMBINE", "Expected RRF or LINEAR"))?;
        let list = &mut ArgCursor::new(args.list("COMBINE")?);
        let (mut alpha, mut beta) = (None, None);
        while let Some(word) = list.take() {
            match (&mut self.method, &word.to_ascii_uppercase()[..]) {
                (Method::ReciprocalRank { constant }, b"CONSTANT") => {
                    *constant = number_in(0.0..=f64::MAX, list, "CONSTANT")?;
                }
                (Method::Linear { .. }, b"ALPHA") => alpha = Some(number_in(f64::MIN..=f64::MAX, list, "ALPHA")?),
                (Method::Linear { .. }, b"BETA") => beta = Some(number_in(f64::MIN..=f64::MAX, list, "BETA")?),
                (_, b"WINDOW") => self.window = positive_count(list, "WINDOW")?,
                (_, b"YIELD_SCORE_AS") => self.parse_score_name(ScoreKind::Combined, list)?,
                _ => return Err(unknown_argument(word, "COMBINE")),
            }
        }
        match (alpha, beta) {
            (Some(text_weight), Some(vector_weight)) => self.method = Method::Linear { text_weight, vector_weight },
            (None, None) => {}
            _ => return Err(bad_value("COMBINE", "ALPHA and BETA must be given together")),
        }
        if args.accept("YIELD_SCORE_AS") {
            self.parse_score_name(ScoreKind::Combined, args)?;
        }
        Ok(())
    }

    /// Parses the arguments after the VSIM clause.
    fn parse_other_options(&mut self, args: &mut ArgCursor<'a, 'a>) -> CmdResult {
        while let Some(word) = args.peek() {
            if args.accept("COMBINE") {
                self.parse_combine(args)?;
            } else if args.accept("NOSORT") {
                self.has_default_limit = false;
            } else if args.accept("WITHCURSOR") {
                return Err(unsupported("WITHCURSOR in FT.HYBRID"));
            } else if !self.aggregation.parse_option(args)? && !self.options.parse_option(args)? {
                return Err(unknown_argument(word, "FT.HYBRID"));
            }
        }
        Ok(())
    }

    /// Moves the LOAD steps to the front, as RediSearch does. Without any, loads the key and the combined score.
    fn arrange_loads(&mut self) {
        let is_load = |step: &Step<'_>| matches!(step, Step::Load(_) | Step::LoadAll);
        if self.aggregation.steps.iter().any(is_load) {
            self.aggregation.steps.sort_by_key(|step| !is_load(step));
            return;
        }
        let mut fields = vec![(KEY, KEY)];
        if !self.is_named(ScoreKind::Combined) {
            fields.push((SCORE, SCORE));
        }
        self.aggregation.steps.insert(0, Step::Load(fields));
    }

    /// Checks WINDOW and LIMIT against `search-max-search-results`, and adds the default LIMIT. In a cluster, only the
    /// coordinator does this, because its directives apply.
    pub(super) fn apply_result_limits(&mut self, ks: &Keyspace) -> CmdResult {
        let max = configured::integer(ks, &settings::MAX_SEARCH_RESULTS) as usize;
        let max_window = max.max(DEFAULT_WINDOW);
        if self.window > max_window {
            return Err(CmdError::text(format!("WINDOW exceeds maximum of {max_window}")));
        }
        self.aggregation.check_limits(max)?;
        let mut is_limited = false;
        for step in &self.aggregation.steps {
            match step {
                Step::Arrange(step) if step.count == Some(0) && step.offset > 0 => {
                    return Err(bad_value("LIMIT", "The offset must be 0 if the count is 0"));
                }
                Step::Arrange(step) => is_limited |= step.count.is_some(),
                Step::Group { .. } => is_limited = false,
                _ => {}
            }
        }
        if is_limited {
            return Ok(());
        }
        let count = if self.has_default_limit { DEFAULT_ROWS.min(max) } else { max };
        self.aggregation.change_arrange_step(|step| {
            step.count = Some(count);
            Ok(())
        })
    }
}
