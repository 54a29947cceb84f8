//! FT.HYBRID over a cluster.
//!
//! Each master sends the best keys of both searches. The coordinator merges them into two rankings of the whole index
//! before it combines them, because a rank within one master says nothing about the other masters' documents. It then
//! fetches the documents that the aggregation steps read, and runs all steps itself.

use std::collections::BTreeMap;

use redstart_base::codec::codec;
use redstart_store::call::{Call, CmdError, CmdResult};

use super::Fused;
use super::fusion::Rankings;
use super::request::HybridRequest;
use crate::context::Context;
use crate::search::aggregate::cluster::Fetch;
use crate::search::aggregate::{Meter, Row};
use crate::search::cluster::{Portion, QueryTask, SpreadIndex};
use crate::search::commands::best_matches;
use crate::search::deadline::{Deadline, TIMEOUT};
use crate::search::query::{QueryOptions, Totals};
use crate::shards::MALFORMED;

#[derive(Debug)]
pub(super) enum Task {
    /// A survey for the query of SEARCH.
    SurveyText(QueryTask),
    /// A survey for the filter of VSIM.
    SurveyFilter(QueryTask),
    /// Asks for the master's [`Rankings`].
    Rank {
        text: Totals,
        filter: Totals,
    },
    Fetch(Fetch),
}
codec!(enum Task { 0 => SurveyText(task), 1 => SurveyFilter(task), 2 => Rank { text, filter }, 3 => Fetch(fetch) });

pub(super) fn coordinate(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    index: &SpreadIndex,
    request: &HybridRequest<'_>,
) -> CmdResult {
    let (clock, options) = (context.env.clock, &request.options);
    let start_ns = context.remember(|_| Ok(clock()))?;
    let text = context.collect_totals(index, call, request.text, options, true, Task::SurveyText)?;
    let filter = context.collect_totals(index, call, request.vector.filter, options, false, Task::SurveyFilter)?;
    let answers = context.ask_about(index, call.args, options.timeout_ms, || Task::Rank { text, filter })?;
    let rankings = answers.into_iter().fold(Rankings::default(), Rankings::merge);

    let meter = &mut Meter::new(Deadline::after_ms(clock, options.timeout_ms), options.max_memory);
    let name = context.index(call.arg(1))?.definition.name.clone();
    let fused = Fused::new(context.ks, &context.search.indexes[&name].definition, request, rankings, meter)?;
    let mut documents = fetch_documents(context, call, index, &fused, options)?;
    let rows = fused.rows(request, meter, |key, _| Ok(documents.remove(key)))?;
    fused.reply(context, call, rows, start_ns, meter)
}

/// Returns the rows of the candidates by key, if the plan reads their documents.
fn fetch_documents(
    context: &mut Context<'_>,
    call: &Call<'_>,
    index: &SpreadIndex,
    fused: &Fused,
    options: &QueryOptions<'_>,
) -> Result<BTreeMap<Vec<u8>, Row>, CmdError> {
    if fused.candidates.is_empty() || !fused.needs_documents() {
        return Ok(BTreeMap::new());
    }
    let keys = fused.candidates.iter().map(|candidate| candidate.key.clone()).collect();
    let fetch = Fetch::new(keys, &fused.plan, options.dialect, options.timeout_ms);
    // CONFIG SET can change the plan while the command waits.
    context.depend_on(&fetch);
    let answers: Vec<Vec<(Vec<u8>, Row)>> =
        context.ask_about(index, call.args, options.timeout_ms, || Task::Fetch(fetch))?;
    if answers.iter().flatten().any(|(_, row)| row.len() != fused.plan.width) {
        return Err(MALFORMED);
    }
    Ok(answers.into_iter().flatten().collect())
}

/// Answers a step of FT.HYBRID.
pub(super) fn answer(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    task: Task,
    portion: Portion,
    mut request: HybridRequest<'_>,
) -> CmdResult {
    let (text, filter, window) = (request.text, request.vector.filter, request.window);
    match task {
        Task::SurveyText(task) => context.begin_query((task, portion), text, call, &mut request.options).map(drop),
        Task::SurveyFilter(task) => context.begin_query((task, portion), filter, call, &mut request.options).map(drop),
        Task::Rank { text: text_totals, filter: filter_totals } => {
            let mut text_options = request.options.clone();
            text_options.set_part(portion.foreign.clone(), text_totals);
            request.options.set_part(portion.foreign, filter_totals);
            let options = &request.options;
            context.require_indexed(&portion.name, call, options.timeout_ms, |schema| request.last_field(schema))?;
            let deadline = &mut Deadline::after_ms(context.env.clock, options.timeout_ms);
            let (index, ks) = context.open(&portion.name, call.now, deadline)?;
            let rankings = Rankings {
                text: best_matches(index, ks, text, text_options, window, call.now, deadline)?,
                vector: request.vector.run(index, options, window, call.now, deadline)?,
            };
            if deadline.has_passed() { Err(TIMEOUT) } else { context.answer(&rankings) }
        }
        Task::Fetch(fetch) => fetch.answer(context, call, &portion),
    }
}

#[cfg(test)]
crate::samples::codec_samples!(hybrid: Task);
