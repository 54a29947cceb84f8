//! FT.HYBRID: ranks documents by a text query and by a vector, and passes the combined ranking through an aggregation.
//!
//! `request` parses the arguments, `fusion` combines the two rankings, and `cluster` collects the rankings and the
//! documents from the masters of a cluster.
//!
//! Invariants: a document is read only if its row can affect the reply.
//!
//! Counterpart in RediSearch: `HybridRequest`.

mod cluster;
mod fusion;
mod request;

use redstart_base::rng::Rng;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use self::fusion::{Candidate, Rankings};
use self::request::HybridRequest;
use super::commands::make_plan;
use super::limits::{Meter, TIMEOUT, TIMEOUT_MESSAGE};
use super::pipeline::{NoDocuments, Pipeline};
use super::plan::{Load, Plan, Stage};
use super::source::Loader;
use super::{Row, Value, row_memory};
use crate::context::{Context, ContextCommand};
use crate::search::commands::{SPEC, best_matches};
use crate::search::deadline::Deadline;
use crate::search::query::last_field;
use crate::search::schema::Definition;
use crate::search::{INDEXED_DB, args};

pub(crate) const COMMANDS: &[ContextCommand] = &[Command::new(
    hybrid,
    Spec {
        name: "ft.hybrid",
        arity: -7,
        flags: READONLY,
        complexity: "That of the text query plus that of the vector search.",
        summary: "Combines the results of a text query and a vector search into one ranking. The steps of FT.AGGREGATE \
                  may follow.",
        syntax: "index:string (SEARCH query [SCORER scorer] [YIELD_SCORE_AS name]):search \
                 (VSIM field parameter [<KNN count K neighbors:integer [EF_RUNTIME size:integer]\
                 |RANGE count RADIUS radius [EPSILON epsilon:double]>:method] [FILTER query] [YIELD_SCORE_AS name]):vsim \
                 [COMBINE <RRF count [CONSTANT constant:double]|LINEAR count [ALPHA alpha:double BETA beta:double]>:method \
                 [WINDOW window:integer] [YIELD_SCORE_AS name]] [NOSORT] [step ...] \
                 PARAMS count name value [name value ...] [TIMEOUT milliseconds]",
        ..SPEC
    },
)];

/// The combined ranking, as the input of the aggregation steps.
struct Fused {
    plan: Plan,
    /// The candidates whose rows the plan reads, best first.
    candidates: Vec<Candidate>,
    /// The number of all candidates.
    total: usize,
    warnings: Vec<String>,
}

fn hybrid(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let clock = context.env.clock;
    let start_ns = clock();
    let words = args::collect(call.args, 2);
    let mut request = HybridRequest::parse(context.ks, &words)?;
    if let Some((task, portion)) = context.task()? {
        return cluster::answer(context, call, task, portion, request);
    }
    request.apply_result_limits(context.ks)?;
    if let Some(index) = context.spread_index(call.arg(1))? {
        return cluster::coordinate(context, call, &index, &request);
    }

    let options = &request.options;
    context.require_indexed(call.arg(1), call, options.timeout_ms, |schema| request.last_field(schema))?;
    let mut deadline = Deadline::after_ms(clock, options.timeout_ms);
    let mut warnings = Vec::new();
    let (index, ks) = context.open(call.arg(1), call.now, &mut deadline)?;
    let text = best_matches(index, ks, request.text, options.clone(), request.window, call.now, &mut deadline)?;
    if deadline.has_passed() {
        warnings.push(format!("{TIMEOUT_MESSAGE} (SEARCH)"));
    }
    let vector = request.vector.run(index, options, request.window, call.now, &mut deadline)?;
    if deadline.has_passed() {
        warnings.push(format!("{TIMEOUT_MESSAGE} (VSIM)"));
    }
    if !options.fails_on_timeout {
        // The searches may have used up the time, and their partial results must still pass the steps.
        deadline = Deadline::after_ms(clock, options.timeout_ms);
    } else if deadline.has_passed() {
        return Err(TIMEOUT);
    }

    let meter = &mut Meter::new(deadline, options.max_memory);
    let mut fused = Fused::new(ks, &index.definition, &request, Rankings { text, vector }, meter)?;
    fused.warnings.extend(warnings);
    let layout = (&fused.plan.loads[..], fused.plan.width);
    let loader = Loader::new(layout, &index.definition, ks.db(INDEXED_DB), options.dialect, call.now);
    let load = |key: &[u8], meter: &mut Meter| loader.row(Row::new(), (key, None), |_| Value::Missing, meter);
    let rows = fused.rows(&request, meter, load)?;
    fused.reply(context, call, rows, start_ns, meter)
}

impl HybridRequest<'_> {
    /// Returns the highest position in the schema of a field that one of the two searches needs.
    fn last_field(&self, definition: &Definition) -> Result<usize, CmdError> {
        let [text, filter] = [self.text, self.vector.filter].map(|text| last_field(definition, text, &self.options));
        Ok(text?.max(filter?).max(self.vector.resolve_field(definition)?.0))
    }
}

impl Fused {
    fn new(
        ks: &Keyspace,
        definition: &Definition,
        request: &HybridRequest<'_>,
        rankings: Rankings,
        meter: &mut Meter,
    ) -> Result<Fused, CmdError> {
        // The planner treats the named scores like the named distances of a query.
        let score_names = request.named_scores.iter().map(|(name, _)| *name).collect();
        let plan = make_plan(ks, definition, &request.aggregation, &request.options, score_names)?;
        if plan.loads.iter().any(|(_, load)| *load == Load::MatchedTerms) {
            return Err(args::unsupported("matched_terms in FT.HYBRID"));
        }
        let (_, field) = request.vector.resolve_field(definition)?;
        let warnings = rankings.warnings();
        let mut candidates = rankings.fuse(request, field.metric, meter)?;
        let total = candidates.len();
        let first_selection = plan.stages.iter().find(|stage| !matches!(stage, Stage::Apply { .. }));
        if let Some(Stage::Limit { skip, take }) = first_selection {
            candidates.truncate(skip.saturating_add(*take));
        }
        Ok(Fused { plan, candidates, total, warnings })
    }

    /// Returns true if a row has other values than the key and the scores.
    fn needs_documents(&self) -> bool {
        self.plan.loads.iter().any(|(_, load)| !load.is_from_query() && *load != Load::Key)
    }

    /// Returns the rows of the candidates. `load` returns a row with the values of a document, or `None` if the
    /// document has been deleted.
    fn rows(
        &self,
        request: &HybridRequest<'_>,
        meter: &mut Meter,
        mut load: impl FnMut(&[u8], &mut Meter) -> Result<Option<Row>, CmdError>,
    ) -> Result<Vec<Row>, CmdError> {
        let needs_documents = self.needs_documents();
        let mut rows = Vec::with_capacity(self.candidates.len());
        for candidate in &self.candidates {
            let held_before = meter.held();
            let row = if needs_documents {
                load(&candidate.key, meter)?
            } else {
                Some(vec![Value::Missing; self.plan.width])
            };
            // The row is counted below, when it is complete.
            meter.release(meter.held() - held_before);
            let Some(mut row) = row else { continue };
            for (slot, load) in &self.plan.loads {
                row[*slot] = match load {
                    Load::Key => Value::String(candidate.key.clone()),
                    Load::Score => Value::Number(candidate.scores.combined),
                    Load::Distance(position) => {
                        let (_, kind) = request.named_scores[*position];
                        candidate.scores.get(kind).map_or(Value::Missing, Value::Number)
                    }
                    _ => continue,
                };
            }
            meter.hold(row_memory(&row))?;
            meter.check_timeout()?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// Runs the aggregation steps on `rows`, and writes the reply of a command that began at `start_ns`.
    fn reply(
        self,
        context: &mut Context<'_>,
        call: &mut Call<'_>,
        rows: Vec<Row>,
        start_ns: u64,
        meter: &mut Meter,
    ) -> CmdResult {
        let rng = &mut Rng::new(context.ks.rng.next_u64());
        let deleted = self.candidates.len() - rows.len();
        let mut pipeline = Pipeline::resume(self.plan, 0, self.total - deleted, rows, rng, meter)?;
        let batch = pipeline.read(usize::MAX, &mut NoDocuments, meter)?;
        if batch.has_timed_out {
            return Err(TIMEOUT);
        }
        let reply = &mut *call.reply;
        reply.map(4);
        reply.status("total_results");
        reply.len_of(pipeline.total());
        reply.status("results");
        reply.array(batch.rows.len());
        batch.rows.iter().for_each(|row| pipeline.reply_row(row, reply));
        reply.status("warnings");
        reply.array(self.warnings.len());
        self.warnings.iter().for_each(|warning| reply.status(warning));
        reply.status("execution_time");
        let elapsed_ms = ((context.env.clock)() - start_ns) as f64 / 1e6;
        reply.double_text(elapsed_ms.to_string().as_bytes());
        Ok(())
    }
}
