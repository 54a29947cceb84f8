//! FT.SEARCH and FT.EXPLAIN.
//!
//! FT.SEARCH parses its `options`, runs the query and resolves the field names that the options contain. `ranking` then
//! selects the best matches, and `reply` writes them. `highlight` and `passages` rewrite their text on request.
//! `cluster` divides this work among the masters of a cluster.
//!
//! Counterpart in C Redis: `aggregate_exec.c` of RediSearch.

mod allowance;
mod cluster;
mod highlight;
mod options;
mod passages;
mod ranking;
mod reply;

use std::borrow::Cow;
use std::collections::BTreeSet;

use redstart_base::millis::Millis;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Db, Keyspace};

use self::allowance::Allowance;
use self::highlight::Highlighter;
use self::options::Request;
use super::{Profile, SPEC};
use crate::context::{Context, ContextCommand};
use crate::search::INDEXED_DB;
use crate::search::args::{self, shown};
use crate::search::deadline::{Deadline, TIMEOUT, TIMEOUT_MESSAGE};
use crate::search::document::{Document, FieldPath, FieldValue, KEY};
use crate::search::index::Index;
use crate::search::query::{self, Matches, QueryOptions, Ranking, TRUNCATED};
use crate::search::schema::Field;

const EXPLAIN: Spec = Spec {
    name: "ft.explain",
    arity: -3,
    flags: READONLY,
    summary: "Returns the syntax tree of a query.",
    syntax: "index:string query [VERBATIM] [LANGUAGE language] [PARAMS count name value [name value ...]] \
             [DIALECT dialect:integer]",
    ..SPEC
};

pub(super) const COMMANDS: &[ContextCommand] = &[
    Command::new(
        |context, call| search(context, call, &mut Profile::default()),
        Spec {
            name: "ft.search",
            complexity: "O(N) for N matching documents.",
            summary: "Returns the documents of an index that match a query.",
            syntax: "index:string query [NOCONTENT] [VERBATIM] [NOSTOPWORDS] [WITHSCORES] [WITHPAYLOADS] [WITHSORTKEYS] \
                     [FILTER field min max] [GEOFILTER field longitude latitude radius <M|KM|FT|MI>] \
                     [INKEYS count key [key ...]] [INFIELDS count field [field ...]] \
                     [RETURN count field [AS name] [field [AS name] ...]] \
                     [SUMMARIZE [FIELDS count field [field ...]] [FRAGS passages:integer] [LEN words:integer] \
                     [SEPARATOR separator]] [HIGHLIGHT [FIELDS count field [field ...]] [TAGS open close]] \
                     [SLOP slop:integer] [INORDER] \
                     [LANGUAGE language] [SCORER scorer] [SORTBY field [<ASC|DESC>]] [LIMIT offset count] \
                     [TIMEOUT milliseconds] [PARAMS count name value [name value ...]] [DIALECT dialect:integer]",
            ..EXPLAIN
        },
    ),
    Command::new(explain::<false>, EXPLAIN),
    Command::new(explain::<true>, Spec { name: "ft.explaincli", ..EXPLAIN }),
];

fn explain<const AS_LINES: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let words = args::collect(call.args, 3);
    let request = Request::parse(context.ks, &words)?;
    let deadline = Deadline::after_ms(context.env.clock, request.options.timeout_ms);
    let text = query::explain(&context.index(call.arg(1))?.definition, call.arg(2), &request.options, deadline)?;
    if AS_LINES {
        call.reply.array(text.split('\n').count());
        text.split('\n').for_each(|line| call.reply.status_bytes(line.as_bytes()));
    } else {
        call.reply.bulk(text.as_bytes());
    }
    Ok(())
}

/// Where a value of a result comes from.
enum Source<'a> {
    /// The distance at this position of [`Matches::distance_names`].
    Distance(usize),
    Key,
    /// A value of the document, with its position and definition in the schema if it has them.
    Document(FieldPath<'a>, Option<(usize, &'a Field)>),
}

struct Results<'a> {
    request: &'a Request<'a>,
    index: &'a Index,
    db: &'a Db,
    now: Millis,
    matches: Matches<'a>,
    sort_source: Option<Source<'a>>,
    /// The values to return before the contents of the document, or instead of them with RETURN.
    columns: Vec<(Cow<'a, [u8]>, Source<'a>)>,
    highlighter: Option<Highlighter<'a>>,
}

pub(super) fn search(context: &mut Context<'_>, call: &mut Call<'_>, profile: &mut Profile) -> CmdResult {
    let words = args::collect(call.args, 3);
    let request = Request::parse(context.ks, &words)?;
    if let Some(task) = context.task()? {
        return cluster::answer(context, call, task, request);
    } else if let Some(index) = context.spread_index(call.arg(1))? {
        return cluster::coordinate(context, call, (&index, &request), profile);
    }
    let (name, text, options) = (call.arg(1), call.arg(2), &request.options);
    context.require_indexed(name, call, options.timeout_ms, |schema| query::last_field(schema, text, options))?;
    let mut deadline = Deadline::after_ms(context.env.clock, options.timeout_ms);
    let (index, ks) = context.open(name, call.now, &mut deadline)?;
    let mut results = Results::find(index, ks, text, &request, call.now, &mut deadline)?;
    let total = results.matches.docs.len();
    profile.end_stage("Index", total);
    let hits = results.rank(&mut deadline);
    profile.end_stage("Sorter", hits.len() as u64);
    let warning = match deadline.has_passed() {
        true if request.options.fails_on_timeout => return Err(TIMEOUT),
        true => Some(TIMEOUT_MESSAGE),
        false => results.matches.is_truncated.then_some(TRUNCATED),
    };
    let page = hits.get(request.offset..).unwrap_or_default();
    let allowance = &mut Allowance::new(&request);
    request.write_reply(total, page, warning, call.reply, |hit, reply| results.write_hit(hit, allowance, reply))?;
    profile.end_stage("Loader", page.len() as u64);
    Ok(())
}

/// Returns the first `count` results of FT.SEARCH for the query `text`, with their scores.
pub(crate) fn best_matches(
    index: &Index,
    ks: &Keyspace,
    text: &[u8],
    options: QueryOptions<'_>,
    count: usize,
    now: Millis,
    deadline: &mut Deadline,
) -> Result<Ranking, CmdError> {
    let request = Request::new(options, count.min(index.len()));
    let mut results = Results::find(index, ks, text, &request, now, deadline)?;
    let hits = results.rank(deadline).iter().map(|hit| (hit.key.to_vec(), hit.score)).collect();
    Ok(Ranking { hits, is_truncated: results.matches.is_truncated })
}

impl<'a> Results<'a> {
    /// Runs the query `text`.
    fn find(
        index: &'a Index,
        ks: &'a Keyspace,
        text: &[u8],
        request: &'a Request<'a>,
        now: Millis,
        deadline: &mut Deadline,
    ) -> Result<Results<'a>, CmdError> {
        let db = ks.db(INDEXED_DB);
        let matches = query::run(index, text, &request.options, request.needs_scores(), now, deadline)?;
        let highlighter = Highlighter::new(index, text, request, deadline)?;
        let mut results =
            Results { request, index, db, now, matches, sort_source: None, columns: Vec::new(), highlighter };
        results.resolve_names()?;
        Ok(results)
    }

    fn source(&self, name: &'a [u8]) -> Source<'a> {
        let definition = &self.index.definition;
        let in_document = || match definition.field(name) {
            None if name == KEY => Source::Key,
            field => Source::Document(FieldPath::resolve(definition, name), field),
        };
        self.matches.distance_names().position(|known| known == name).map_or_else(in_document, Source::Distance)
    }

    fn resolve_names(&mut self) -> CmdResult {
        let request = self.request;
        let sort_by = request.sort_by.map(|name| match self.source(name) {
            Source::Document(_, None) => name.trim_prefix(b"@"),
            _ => name,
        });
        if let Some(name) = sort_by {
            let renamed = request.returned.iter().flatten().find(|(_, alias)| *alias == name);
            self.sort_source = Some(match (self.source(name), renamed) {
                (Source::Document(_, None), Some((field, _))) => self.source(field),
                (Source::Document(_, None), None) => {
                    return Err(CmdError::text(format!("Property `{}` not loaded nor in schema", shown(name))));
                }
                (source, _) => source,
            });
        }
        let distances = self.matches.distance_names().enumerate();
        let is_content = |name: &&[u8]| !self.index.definition.is_metadata(name);
        let mut columns: Vec<_> = match &request.returned {
            Some(returned) => returned.iter().map(|(field, name)| (Cow::Borrowed(*name), self.source(field))).collect(),
            None => (distances.map(|(number, name)| (Cow::Owned(name.to_vec()), Source::Distance(number))))
                .chain(sort_by.filter(is_content).map(|name| (Cow::Borrowed(name), self.source(name))))
                .collect(),
        };
        // As in RediSearch, distances come first, and then the field of SORTBY.
        columns.sort_by_key(|(name, source)| (!matches!(source, Source::Distance(_)), Some(&name[..]) != sort_by));
        let mut names = BTreeSet::new();
        columns.retain(|(name, _)| names.insert(name.clone()));
        self.columns = columns;
        Ok(())
    }

    fn read_field(&self, key: &[u8], path: &FieldPath<'_>) -> Option<FieldValue<'a>> {
        Document::read_field(self.db, key, self.index.definition.key_type, self.now, path)
    }
}
