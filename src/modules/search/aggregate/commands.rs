//! FT.AGGREGATE and FT.CURSOR.
//!
//! Invariants: a command writes its reply only after all its rows are computed, so an error is the whole reply. A
//! cursor is closed by its last row and by an error.

use redstart_base::rng::Rng;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::cluster::{self, Fetch, Fetched};
use super::cursors::{CursorLimits, Cursors};
use super::limits::{Meter, TIMEOUT};
use super::pipeline::{Batch, NoDocuments, Pipeline};
use super::plan::{Load, Plan, Stage};
use super::remote_cursor;
use super::request::{CursorOptions, Request};
use super::source::{IndexCatalog, LiveMatches, Loader, SavedMatches};
use crate::configured;
use crate::context::{Context, ContextCommand};
use crate::search::args::{self, ArgCursor, shown};
use crate::search::cluster::SpreadIndex;
use crate::search::commands::{Profile, SPEC, no_such_index};
use crate::search::deadline::Deadline;
use crate::search::index::Index;
use crate::search::query::{self, Matches, QueryOptions, TRUNCATED};
use crate::search::schema::Definition;
use crate::search::{INDEXED_DB, memory, settings};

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
    pub(super) pipeline: Pipeline,
    pub(super) matches: SavedMatches,
    pub(super) count: usize,
    pub(super) dialect: u32,
    pub(super) timeout_ms: u64,
}

/// A plan, and the matches that it runs on.
pub(super) struct Prepared<'a> {
    pub plan: Plan,
    pub matches: Matches<'a>,
}

pub(super) fn make_plan(
    ks: &Keyspace,
    definition: &Definition,
    request: &Request<'_>,
    options: &QueryOptions<'_>,
    distances: Vec<&[u8]>,
) -> Result<Plan, CmdError> {
    let mut plan = Plan::new(request, &IndexCatalog { definition, options, distances })?;
    plan.stages
        .push(Stage::Limit { skip: 0, take: configured::integer(ks, &settings::MAX_AGGREGATE_RESULTS) as usize });
    Ok(plan)
}

impl<'a> Prepared<'a> {
    /// Runs the query of `call`, and plans the request.
    pub(super) fn new(
        index: &'a Index,
        ks: &Keyspace,
        call: &Call<'_>,
        (request, options): (&Request<'_>, &QueryOptions<'_>),
        deadline: &mut Deadline,
    ) -> Result<Prepared<'a>, CmdError> {
        let mut matches = query::run(index, call.arg(2), options, request.adds_scores, call.now, deadline)?;
        let plan = make_plan(ks, &index.definition, request, options, matches.distance_names().collect())?;
        // Only a query that is prepared for scoring can report its terms.
        if !request.adds_scores && plan.loads.iter().any(|(_, load)| *load == Load::MatchedTerms) {
            drop(matches);
            matches = query::run(index, call.arg(2), options, true, call.now, deadline)?;
        }
        Ok(Prepared { plan, matches })
    }
}

fn parse<'a>(ks: &Keyspace, words: &'a [&'a [u8]]) -> Result<(Request<'a>, QueryOptions<'a>), CmdError> {
    let (mut request, mut options, mut args) = (Request::default(), QueryOptions::new(ks), ArgCursor::new(words));
    while let Some(word) = args.peek() {
        let is_known = request.parse_option(&mut args)? || options.parse_option(&mut args)?;
        if !is_known && !args.accept("WITHCOUNT") && !args.accept("WITHOUTCOUNT") {
            return Err(CmdError::text(format!("Unknown argument `{}`", shown(word))));
        }
    }
    request.check_limits(configured::integer(ks, &settings::MAX_AGGREGATE_RESULTS) as usize)?;
    Ok((request, options))
}

pub(crate) fn aggregate(context: &mut Context<'_>, call: &mut Call<'_>, profile: &mut Profile) -> CmdResult {
    let words = args::collect(call.args, 3);
    let (request, options) = parse(context.ks, &words)?;
    if let Some(task) = context.task()? {
        return cluster::answer(context, call, task, (request, options));
    } else if let Some(index) = context.spread_index(call.arg(1))? {
        return aggregate_over_cluster(context, call, &index, (&request, &options), profile);
    }
    let (name, text) = (call.arg(1), call.arg(2));
    context.require_indexed(name, call, options.timeout_ms, |schema| query::last_field(schema, text, &options))?;
    let mut rng = Rng::new(context.ks.rng.next_u64());
    let clock = context.env.clock;
    let mut deadline = Deadline::after_ms(clock, options.timeout_ms);
    let (index, ks) = context.open(name, call.now, &mut deadline)?;
    let Prepared { plan, matches } = Prepared::new(index, ks, call, (&request, &options), &mut deadline)?;
    let (definition, warning) = (&index.definition, matches.is_truncated.then_some(TRUNCATED));
    profile.end_stage("Index", matches.docs.len());

    let (meter, loads) = (&mut Meter::new(deadline, options.max_memory), plan.loads.clone());
    let loader = Loader::new((&loads, plan.width), definition, ks.db(INDEXED_DB), options.dialect, call.now);
    let mut documents = LiveMatches::new(matches, loader, &plan, meter)?;
    meter.check_timeout()?;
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
    let meter = &mut Meter::new(Deadline::after_ms(clock, options.timeout_ms), options.max_memory);
    let matches = if pipeline.reads_documents() { documents.save(meter)? } else { SavedMatches::default() };
    let state = Aggregation { pipeline, matches, count, dialect: options.dialect, timeout_ms: options.timeout_ms };
    open_cursor(context, call, state, cursor, &batch)
}

fn aggregate_over_cluster(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    index: &SpreadIndex,
    (request, options): (&Request<'_>, &QueryOptions<'_>),
    profile: &mut Profile,
) -> CmdResult {
    let meter = &mut Meter::new(Deadline::after_ms(context.env.clock, options.timeout_ms), options.max_memory);
    let (pipeline, matches) = cluster::start(context, call, index, (request, options), meter)?;
    let count = request.cursor.map_or(usize::MAX, |cursor| cursor.count.unwrap_or(DEFAULT_CURSOR_COUNT));
    let mut state = Aggregation { pipeline, matches, count, dialect: options.dialect, timeout_ms: options.timeout_ms };
    let batch = if state.pipeline.reads_documents() {
        let fetched = state.next_fetch().run(context, index)?;
        state.read_fetched(fetched, meter)?
    } else {
        state.pipeline.read(count, &mut NoDocuments, meter)?
    };
    profile.end_stage("Network", batch.rows.len() as u64);
    match request.cursor {
        None if batch.has_timed_out => return Err(TIMEOUT),
        None => state.pipeline.reply(&batch, call.reply),
        Some(_) if batch.is_last => reply_with_cursor(&state.pipeline, &batch, 0, call),
        Some(cursor) => return open_cursor(context, call, state, cursor, &batch),
    }
    Ok(())
}

/// Stores an aggregation in a new cursor, and replies with its first batch.
fn open_cursor(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    state: Aggregation,
    options: CursorOptions,
    batch: &Batch,
) -> CmdResult {
    let (name, limits) = (context.index(call.arg(1))?.definition.name.clone(), cursor_limits(context.ks, options));
    let memory = state.pipeline.memory() + state.matches.memory;
    let new_id = || remote_cursor::new_id(&mut context.ks.rng, &context.env.role);
    let (id, state) = context.search.cursors.open(&name, (state, memory), limits, call.now, new_id)?;
    reply_with_cursor(&state.pipeline, batch, id, call);
    Ok(())
}

fn cursor_limits(ks: &Keyspace, options: CursorOptions) -> CursorLimits {
    let longest = configured::integer(ks, &settings::CURSOR_MAX_IDLE);
    CursorLimits {
        per_index: configured::integer(ks, &settings::INDEX_CURSOR_LIMIT) as usize,
        total_memory: 2 * memory::query_limit(ks),
        max_idle_ms: options.max_idle_ms.map_or(longest, |requested| requested.min(longest as usize) as u32),
    }
}

fn reply_with_cursor(pipeline: &Pipeline, batch: &Batch, id: u64, call: &mut Call<'_>) {
    call.reply.array(2);
    pipeline.reply(batch, call.reply);
    call.reply.int(if batch.is_last { 0 } else { id as i64 });
}

fn cursor(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    // No cursor has the id 0, which marks the step that fetches documents.
    if call.arg(3) == b"0"
        && let Some((fetch, portion)) = context.task::<Fetch>()?
    {
        return fetch.answer(context, call, &portion);
    }
    let index = context.index(call.arg(2))?.definition.name.clone();
    let id = call.args.int(3).map_err(|_| CmdError::Fixed("Bad cursor ID"))? as u64;
    let (count, is_read) = match call.arg(1).to_ascii_uppercase().as_slice() {
        b"READ" => (parse_count(call)?, true),
        b"DEL" => (None, false),
        b"GC" => {
            call.reply.len_of(context.search.cursors.expire(call.now));
            return Ok(());
        }
        other => return Err(CmdError::text(format!("Unknown subcommand `{}`", shown(other)))),
    };
    let Some(state) = context.search.cursors.resume(&index, id, call.now) else {
        let error = if is_read { not_found(id) } else { CmdError::Fixed("Cursor does not exist") };
        return remote_cursor::forward(context, call, (&index, id), error);
    };
    state.count = count.unwrap_or(state.count);
    let needs_documents = is_read && state.pipeline.reads_documents();
    let finish = |context: &mut Context<'_>, call: &mut Call<'_>, fetched| {
        if is_read {
            return read_cursor(context, call, (&index, id), fetched);
        }
        context.search.cursors.close(id);
        call.reply.ok();
        Ok(())
    };
    if context.env.role.scope().is_some() {
        let fetch = needs_documents.then(|| state.next_fetch());
        return remote_cursor::answer(context, call, fetch, finish);
    }
    let mut fetched = None;
    if needs_documents && let Some(spread) = context.spread_index(&index)? {
        let state = context.search.cursors.resume(&index, id, call.now).ok_or_else(|| not_found(id))?;
        fetched = Some(state.next_fetch().run(context, &spread)?);
    }
    finish(context, call, fetched)
}

fn not_found(id: u64) -> CmdError {
    CmdError::text(format!("Cursor not found, id: {id}"))
}

fn parse_count(call: &Call<'_>) -> Result<Option<usize>, CmdError> {
    let words = args::collect(call.args, 4);
    let mut args = ArgCursor::new(&words);
    let options = CursorOptions::parse(&mut args)?;
    match args.peek() {
        Some(word) => Err(CmdError::text(format!("Unknown argument `{}`", shown(word)))),
        None => Ok(options.count),
    }
}

/// Replies with the next batch. Without `fetched`, it reads the documents of this server.
fn read_cursor(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    (index, id): (&[u8], u64),
    fetched: Option<Fetched>,
) -> CmdResult {
    let definition = &context.search.indexes.get(index).ok_or_else(|| no_such_index(index))?.definition;
    let state = context.search.cursors.resume(index, id, call.now).ok_or_else(|| not_found(id))?;
    let (loads, width) = (state.pipeline.plan.loads.clone(), state.pipeline.plan.width);
    let loader = Loader::new((&loads, width), definition, context.ks.db(INDEXED_DB), state.dialect, call.now);
    let meter =
        &mut Meter::new(Deadline::after_ms(context.env.clock, state.timeout_ms), memory::query_limit(context.ks));
    let batch = match fetched {
        Some(fetched) => state.read_fetched(fetched, meter),
        None => state.pipeline.read(state.count, &mut (&mut state.matches, loader), meter),
    };
    if let Ok(batch) = &batch {
        reply_with_cursor(&state.pipeline, batch, id, call);
    }
    if !batch.as_ref().is_ok_and(|batch| !batch.is_last) {
        context.search.cursors.close(id);
    }
    batch.map(drop)
}
