//! FT.AGGREGATE and FT.CURSOR.
//!
//! Invariants: a command writes its reply only after all its rows are computed, so an error is the whole reply. A
//! cursor is closed by its last row and by an error.

use super::cursors::{CursorLimits, Cursors};
use super::limits::{Meter, TIMEOUT};
use super::pipeline::{Batch, Pipeline};
use super::plan::{Load, Plan, Stage};
use super::request::{CursorOptions, Request, Step};
use super::source::{IndexCatalog, LiveMatches, Loader, SavedMatches};
use crate::base::rng::Rng;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::modules::context::{Context, ContextCommand};
use crate::modules::search::args::{self, ArgCursor, shown};
use crate::modules::search::commands::{Profile, SPEC, no_such_index};
use crate::modules::search::deadline::Deadline;
use crate::modules::search::query::{self, QueryOptions};
use crate::modules::search::{INDEXED_DB, settings};
use crate::modules::{self};

/// The rows per reply of a cursor without COUNT.
const DEFAULT_CURSOR_COUNT: usize = 1000;

pub(crate) const COMMANDS: &[ContextCommand] = &[
    Command::new(
        |context, call| aggregate(context, call, &mut Profile::default()),
        Spec {
            name: "ft.aggregate",
            arity: -3,
            flags: READONLY,
            complexity: "O(N) for N matching documents.",
            summary: "Transforms, groups and sorts the documents of an index that match a query. The steps run in \
                      the given order, and may repeat.",
            syntax: "index:string query [VERBATIM] [ADDSCORES] [LOAD <*:all|count field [AS name] [field [AS name] ...]>] \
                     [APPLY expression AS name] [GROUPBY count [property ...] \
                     [REDUCE function count [argument ...] [AS name] \
                     [REDUCE function count [argument ...] [AS name] ...]]] [FILTER expression] \
                     [SORTBY count property [<ASC|DESC>] [property [<ASC|DESC>] ...] [MAX rows:integer]] \
                     [LIMIT offset count] [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] [SCORER scorer] \
                     [TIMEOUT milliseconds] [PARAMS count name value [name value ...]] [DIALECT dialect:integer]",
            ..SPEC
        },
    ),
    Command::new(
        cursor,
        Spec {
            name: "ft.cursor",
            arity: -4,
            flags: READONLY,
            complexity: "O(N) for N rows read.",
            summary: "Reads from or deletes a cursor of FT.AGGREGATE.",
            syntax: "<READ|DEL|GC> index:string cursor_id:integer [COUNT count]",
            ..SPEC
        },
    ),
];

pub(crate) type OpenCursors = Cursors<Aggregation>;

/// An aggregation whose remaining rows a cursor returns.
#[derive(Debug)]
pub(crate) struct Aggregation {
    pipeline: Pipeline,
    matches: SavedMatches,
    count: usize,
    dialect: u32,
    timeout_ms: u64,
}

fn parse<'a>(ks: &Keyspace, words: &'a [&'a [u8]]) -> Result<(Request<'a>, QueryOptions<'a>), CmdError> {
    let (mut request, mut options, mut args) = (Request::default(), QueryOptions::new(ks), ArgCursor::new(words));
    while let Some(word) = args.peek() {
        let is_known = request.parse_option(&mut args)? || options.parse_option(&mut args)?;
        if !is_known && !args.accept("WITHCOUNT") && !args.accept("WITHOUTCOUNT") {
            return Err(CmdError::text(format!("Unknown argument `{}`", shown(word))));
        }
    }
    let max = modules::integer(ks, &settings::MAX_AGGREGATE_RESULTS) as usize;
    if request.steps.iter().any(|step| matches!(step, Step::Arrange(step) if step.count > Some(max))) {
        return Err(CmdError::text(format!("LIMIT exceeds maximum of {max}")));
    }
    Ok((request, options))
}

pub(crate) fn aggregate(context: &mut Context<'_>, call: &mut Call<'_>, profile: &mut Profile) -> CmdResult {
    let words = args::collect(call.args, 3);
    let (request, options) = parse(context.ks, &words)?;
    let mut rng = Rng::new(context.ks.rng.next_u64());
    let clock = context.env.clock;
    let mut deadline = Deadline::after_ms(clock, options.timeout_ms);
    let (index, ks) = context.open(call.arg(1), call.now, &mut deadline)?;
    let matches = query::run(index, call.arg(2), &options, request.adds_scores, call.now, &mut deadline)?;

    let definition = &index.definition;
    let catalog = IndexCatalog { definition, options: &options, distances: matches.distance_names().collect() };
    let mut plan = Plan::new(&request, &catalog)?;
    plan.stages.push(Stage::Limit { skip: 0, take: modules::integer(ks, &settings::MAX_AGGREGATE_RESULTS) as usize });
    // Only a query that is prepared for scoring can report its terms.
    let needs_terms = !request.adds_scores && plan.loads.iter().any(|(_, load)| *load == Load::MatchedTerms);
    let matches =
        if needs_terms { query::run(index, call.arg(2), &options, true, call.now, &mut deadline)? } else { matches };
    let warning = matches.is_truncated.then_some("Max prefix expansions limit was reached");
    profile.end_stage("Index", matches.docs.len());

    let (meter, loads) = (&mut Meter::new(deadline), plan.loads.clone());
    let loader = Loader::new((&loads, plan.width), definition, ks.db(INDEXED_DB), options.dialect, call.now);
    let mut documents = LiveMatches::new(matches, loader, &plan, meter)?;
    if meter.has_timed_out() {
        return Err(TIMEOUT);
    }
    let mut pipeline = Pipeline::start(plan, &mut documents, &mut rng, meter)?;
    pipeline.warning = warning;
    let count = request.cursor.map_or(usize::MAX, |cursor| cursor.count.unwrap_or(DEFAULT_CURSOR_COUNT));
    let batch = pipeline.read(count, &mut documents, meter)?;
    profile.end_stage("Pipeline", batch.rows.len() as u64);
    let Some(cursor) = request.cursor else {
        if batch.has_timed_out && options.fails_on_timeout {
            return Err(TIMEOUT);
        }
        pipeline.reply(&batch, call.reply);
        return Ok(());
    };
    if batch.is_last {
        reply_with_cursor(&pipeline, &batch, 0, call);
        return Ok(());
    }

    // The first batch may have used up the time. That must shorten the batch, but not prevent the cursor.
    let meter = &mut Meter::new(Deadline::after_ms(clock, options.timeout_ms));
    let matches = if pipeline.reads_documents() { documents.save(meter)? } else { SavedMatches::default() };
    let (name, limits) = (definition.name.clone(), cursor_limits(ks, cursor));
    let memory = pipeline.memory() + matches.memory;
    let state = Aggregation { pipeline, matches, count, dialect: options.dialect, timeout_ms: options.timeout_ms };
    let (id, state) = context.search.cursors.open(&name, (state, memory), limits, call.now, &mut rng)?;
    reply_with_cursor(&state.pipeline, &batch, id, call);
    Ok(())
}

fn cursor_limits(ks: &Keyspace, options: CursorOptions) -> CursorLimits {
    let longest = modules::integer(ks, &settings::CURSOR_MAX_IDLE);
    CursorLimits {
        per_index: modules::integer(ks, &settings::INDEX_CURSOR_LIMIT) as usize,
        max_idle_ms: options.max_idle_ms.map_or(longest, |requested| requested.min(longest as usize) as u32),
    }
}

fn reply_with_cursor(pipeline: &Pipeline, batch: &Batch, id: u64, call: &mut Call<'_>) {
    call.reply.array(2);
    pipeline.reply(batch, call.reply);
    call.reply.int(if batch.is_last { 0 } else { id as i64 });
}

fn cursor(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let index = context.index(call.arg(2))?.definition.name.clone();
    let id = call.args.int(3).map_err(|_| CmdError::Fixed("Bad cursor ID"))? as u64;
    let cursors = &mut context.search.cursors;
    match call.arg(1).to_ascii_uppercase().as_slice() {
        b"READ" => return read_cursor(context, &index, id, call),
        b"DEL" => {
            cursors.resume(&index, id, call.now).ok_or(CmdError::Fixed("Cursor does not exist"))?;
            cursors.close(id);
            call.reply.ok();
        }
        b"GC" => call.reply.len_of(cursors.expire(call.now)),
        other => return Err(CmdError::text(format!("Unknown subcommand `{}`", shown(other)))),
    }
    Ok(())
}

fn read_cursor(context: &mut Context<'_>, index: &[u8], id: u64, call: &mut Call<'_>) -> CmdResult {
    let words = args::collect(call.args, 4);
    let mut args = ArgCursor::new(&words);
    let options = CursorOptions::parse(&mut args)?;
    if let Some(word) = args.peek() {
        return Err(CmdError::text(format!("Unknown argument `{}`", shown(word))));
    }
    let definition = &context.search.indexes.get(index).ok_or_else(|| no_such_index(index))?.definition;
    let state = context.search.cursors.resume(index, id, call.now);
    let state = state.ok_or_else(|| CmdError::text(format!("Cursor not found, id: {id}")))?;
    state.count = options.count.unwrap_or(state.count);

    let (loads, width) = (state.pipeline.plan.loads.clone(), state.pipeline.plan.width);
    let loader = Loader::new((&loads, width), definition, context.ks.db(INDEXED_DB), state.dialect, call.now);
    let meter = &mut Meter::new(Deadline::after_ms(context.env.clock, state.timeout_ms));
    let batch = state.pipeline.read(state.count, &mut (&mut state.matches, loader), meter);
    if let Ok(batch) = &batch {
        reply_with_cursor(&state.pipeline, batch, id, call);
    }
    if !batch.as_ref().is_ok_and(|batch| !batch.is_last) {
        context.search.cursors.close(id);
    }
    batch.map(drop)
}
