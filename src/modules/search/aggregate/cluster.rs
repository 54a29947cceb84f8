//! FT.AGGREGATE over a cluster.
//!
//! Each master runs the plan up to its first GROUPBY, SORTBY or LIMIT, and sends what that step needs of its documents:
//! the groups with the states of their reducers, or the first rows. The coordinator merges them and runs the rest.
//!
//! A cursor without GROUPBY or SORTBY gets only the keys of the matches, as on a single server. Each batch then fetches
//! its documents from the masters that have them at that time.

use redstart_base::codec::codec;
use redstart_base::resp::Argv;
use redstart_base::rng::Rng;
use redstart_store::call::{Args, Call, CmdError, CmdResult};

use super::commands::{Aggregation, Prepared, make_plan};
use super::group::Groups;
use super::limits::Meter;
use super::pipeline::{Batch, Pipeline, feed};
use super::plan::{Load, Plan, Stage};
use super::reducers::Accumulator;
use super::request::Request;
use super::sort::TopRows;
use super::source::{FetchedMatches, LiveMatches, Loader, SavedMatches};
use super::{Row, Value, row_memory};
use crate::context::Context;
use crate::search::cluster::{Portion, QueryTask, SpreadIndex};
use crate::search::deadline::{Deadline, TIMEOUT};
use crate::search::query::{QueryOptions, TRUNCATED};
use crate::search::{INDEXED_DB, memory};
use crate::shards::MALFORMED;

/// What a master contributes to an aggregation.
#[derive(Debug, Default)]
struct Partial {
    distance_names: Vec<Vec<u8>>,
    is_truncated: bool,
    /// The number of matches, minus those that FILTER has dropped.
    total: usize,
    /// One of the following three is used, as [`Split`] decides.
    groups: Vec<(Row, Vec<Accumulator>)>,
    rows: Vec<Row>,
    /// Keys, each with the values that come from the query.
    matches: Vec<(Vec<u8>, Vec<Value>)>,
}
codec!(struct Partial { distance_names, is_truncated, total, groups, rows, matches });

/// What the masters send. A number is the position of the first stage that the coordinator runs.
#[derive(Clone, Copy)]
enum Split {
    Groups(usize),
    TopRows(usize),
    /// Rows for a stage that depends on their order. The second number is the position of the key in a row.
    RowsByKey(usize, usize),
    Matches,
}

impl Split {
    fn of(plan: &mut Plan, request: &Request<'_>) -> Split {
        let is_per_row = |stage: &&Stage| matches!(stage, Stage::Apply { .. } | Stage::Filter(_));
        let position = plan.stages.iter().take_while(is_per_row).count();
        match &plan.stages[position] {
            _ if request.cursor.is_some() && !plan.stages.iter().any(Stage::is_blocking) => Split::Matches,
            _ if plan.depends_on_order() => Split::RowsByKey(position, plan.load_key()),
            Stage::Group(_) => Split::Groups(position),
            _ => Split::TopRows(position),
        }
    }
}

/// Runs an aggregation up to the point at which its rows can be read.
pub(super) fn start(
    context: &mut Context<'_>,
    call: &Call<'_>,
    index: &SpreadIndex,
    (request, options): (&Request<'_>, &QueryOptions<'_>),
    meter: &mut Meter,
) -> Result<(Pipeline, SavedMatches), CmdError> {
    let query = context.prepare_query(index, call, options, request.adds_scores)?;
    let round = context.run_query(&query, call, true)?;
    let partials: Vec<Partial> = context.answers(round)?;
    let rng = &mut Rng::new(context.ks.rng.next_u64());
    let name = context.index(call.arg(1))?.definition.name.clone();
    let distances = partials.first().ok_or(MALFORMED)?.distance_names.iter().map(Vec::as_slice).collect();
    let mut plan = make_plan(context.ks, &context.search.indexes[&name].definition, request, options, distances)?;
    let warning = partials.iter().any(|partial| partial.is_truncated).then_some(TRUNCATED);
    let total = partials.iter().map(|partial| partial.total).sum();

    let mut saved = SavedMatches::default();
    let mut pipeline = match Split::of(&mut plan, request) {
        Split::Matches => {
            saved = SavedMatches::from_list(partials.into_iter().flat_map(|partial| partial.matches), meter)?;
            Pipeline::of_documents(plan, total)
        }
        Split::Groups(position) => {
            let Stage::Group(grouping) = &plan.stages[position] else { return Err(MALFORMED) };
            let mut groups = Groups::new(grouping);
            for (key, states) in partials.into_iter().flat_map(|partial| partial.groups) {
                groups.merge(key, states, rng, meter)?;
            }
            let rows = groups.finish(meter)?;
            Pipeline::resume(plan, position + 1, rows.len(), rows, rng, meter)?
        }
        split @ (Split::TopRows(position) | Split::RowsByKey(position, _)) => {
            let mut rows: Vec<Row> = partials.into_iter().flat_map(|partial| partial.rows).collect();
            rows.iter().try_for_each(|row| {
                if row.len() == plan.width { meter.hold(row_memory(row)) } else { Err(MALFORMED) }
            })?;
            if let Split::RowsByKey(_, key) = split {
                rows.sort_by(|left, right| left[key].sort_order(&right[key]));
            }
            Pipeline::resume(plan, position, total, rows, rng, meter)?
        }
    };
    pipeline.warning = warning;
    Ok((pipeline, saved))
}

/// Answers a step of FT.AGGREGATE.
pub(super) fn answer(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    task: (QueryTask, Portion),
    (request, mut options): (Request<'_>, QueryOptions<'_>),
) -> CmdResult {
    let rng = &mut Rng::new(context.ks.rng.next_u64());
    let Some((index, ks, mut deadline)) = context.begin_query(task, call.arg(2), call, &mut options)? else {
        return Ok(());
    };
    let Prepared { mut plan, matches } = Prepared::new(index, ks, call, (&request, &options), &mut deadline)?;
    let split = Split::of(&mut plan, &request);
    let mut partial = Partial {
        distance_names: matches.distance_names().map(<[u8]>::to_vec).collect(),
        is_truncated: matches.is_truncated,
        total: matches.docs.len() as usize,
        ..Partial::default()
    };
    let (meter, loads) = (&mut Meter::new(deadline, options.max_memory), plan.loads.clone());
    let loader = Loader::new((&loads, plan.width), &index.definition, ks.db(INDEXED_DB), options.dialect, call.now);
    let mut documents = LiveMatches::new(matches, loader, &plan, meter)?;
    match split {
        Split::Matches => partial.matches = documents.save(meter)?.into_list(),
        Split::Groups(position) | Split::TopRows(position) | Split::RowsByKey(position, _) => {
            let (per_row, rest) = plan.stages.split_at_mut(position);
            match (&rest[0], split) {
                (Stage::Group(grouping), Split::Groups(_)) => {
                    let mut groups = Groups::new(grouping);
                    let add = |row: &mut Row, meter: &mut Meter| groups.add(row, rng, meter);
                    partial.total = feed(per_row, &mut documents, usize::MAX, meter, add)?;
                    partial.groups = groups.into_states();
                }
                (Stage::Sort { keys, capacity }, _) => {
                    let mut top = TopRows::new(keys, *capacity);
                    let add = |row: &mut Row, meter: &mut Meter| top.add(std::mem::take(row), meter);
                    partial.total = feed(per_row, &mut documents, usize::MAX, meter, add)?;
                    partial.rows = top.finish(meter)?;
                }
                (stage, _) => {
                    let wanted =
                        if let Stage::Limit { skip, take } = stage { skip.saturating_add(*take) } else { usize::MAX };
                    let add = |row: &mut Row, meter: &mut Meter| {
                        meter.hold(row_memory(row)).map(|()| partial.rows.push(std::mem::take(row)))
                    };
                    partial.total = feed(per_row, &mut documents, wanted, meter, add)?;
                }
            }
        }
    }
    if meter.has_timed_out() { Err(TIMEOUT) } else { context.answer(&partial) }
}

/// Asks the masters for the documents of a cursor's next batch, or for those that FT.HYBRID has ranked.
#[derive(Debug)]
pub(super) struct Fetch {
    keys: Vec<Vec<u8>>,
    loads: Vec<(usize, Load)>,
    width: usize,
    dialect: u32,
    timeout_ms: u64,
}
codec!(struct Fetch { keys, loads, width, dialect, timeout_ms });

/// The documents of a batch.
#[derive(Debug)]
pub(super) struct Fetched {
    /// The keys that were asked for. Those without a row have been deleted.
    keys: Vec<Vec<u8>>,
    rows: Vec<(Vec<u8>, Row)>,
}
codec!(struct Fetched { keys, rows });

impl Fetched {
    pub(super) fn is_answer_to(&self, fetch: &Fetch) -> bool {
        self.keys == fetch.keys
    }
}

impl Aggregation {
    pub(super) fn next_fetch(&mut self) -> Fetch {
        let plan = &self.pipeline.plan;
        let skipped = plan.stages.iter().map(|stage| if let Stage::Limit { skip, .. } = stage { *skip } else { 0 });
        let keys = self.matches.next_keys(skipped.fold(self.count, usize::saturating_add));
        Fetch::new(keys, plan, self.dialect, self.timeout_ms)
    }

    /// Returns the rows of the fetched documents that pass the plan.
    pub(super) fn read_fetched(&mut self, fetched: Fetched, meter: &mut Meter) -> Result<Batch, CmdError> {
        if fetched.rows.iter().any(|(_, row)| row.len() != self.pipeline.plan.width) {
            return Err(MALFORMED);
        }
        let loads = self.pipeline.plan.loads.clone();
        let rows = fetched.rows.into_iter().collect();
        let mut documents = FetchedMatches { saved: &mut self.matches, loads: &loads, rows, len: fetched.keys.len() };
        let batch = self.pipeline.read(self.count, &mut documents, meter)?;
        Ok(Batch { is_last: self.matches.is_empty() || self.pipeline.has_reached_limit(), ..batch })
    }
}

impl Fetch {
    pub(super) fn new(keys: Vec<Vec<u8>>, plan: &Plan, dialect: u32, timeout_ms: u64) -> Fetch {
        Fetch { keys, loads: plan.loads.clone(), width: plan.width, dialect, timeout_ms }
    }

    pub(super) fn run(self, context: &mut Context<'_>, index: &SpreadIndex) -> Result<Fetched, CmdError> {
        // Another client may read from the same cursor meanwhile.
        context.depend_on(&self.keys);
        // The step belongs to FT.CURSOR also for the first batch, so that a master can tell it from a query.
        let argv = Argv::from_args(&[b"FT.CURSOR", b"READ", b"", b"0"]);
        let (keys, timeout_ms) = (self.keys.clone(), self.timeout_ms);
        let answers: Vec<Vec<(Vec<u8>, Row)>> = context.ask_about(index, Args::of(&argv), timeout_ms, || self)?;
        Ok(Fetched { keys, rows: answers.into_iter().flatten().collect() })
    }

    /// Answers with the rows of the requested keys that this master has. The values from the query are missing.
    pub(super) fn answer(self, context: &mut Context<'_>, call: &Call<'_>, portion: &Portion) -> CmdResult {
        let (Some(scope), Some(index)) = (context.env.role.scope(), context.search.indexes.get(&portion.name)) else {
            return Err(MALFORMED);
        };
        if !Plan::is_valid_layout(&self.loads, self.width) {
            return Err(MALFORMED);
        }
        let (db, definition) = (context.ks.db(INDEXED_DB), &index.definition);
        let loader = Loader::new((&self.loads, self.width), definition, db, self.dialect, call.now);
        let deadline = Deadline::after_ms(context.env.clock, self.timeout_ms);
        let (meter, mut rows) = (&mut Meter::new(deadline, memory::query_limit(context.ks)), Vec::new());
        for key in self.keys.iter().filter(|key| scope.contains(key) && definition.covers(key)) {
            rows.extend(loader.row(Row::new(), (key, None), |_| Value::Missing, meter)?.map(|row| (key.clone(), row)));
        }
        context.answer(&rows)
    }
}

#[cfg(test)]
crate::samples::codec_samples!(aggregate: Partial, Fetch, Fetched);
