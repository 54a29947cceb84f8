//! What the queries over a cluster share: deciding whether other masters are needed, and the surveys of `query::part`.
//!
//! Invariants: a master answers only with the coordinator's definition of the index. A master that runs out of time
//! fails the query.

use redstart_base::codec::{Codec, codec};
use redstart_base::slots::Slot;
use redstart_store::call::{Args, Call, CmdError};
use redstart_store::keyspace::Keyspace;
use roaring::RoaringBitmap;

use super::INDEXED_DB;
use super::catalog::IndexRef;
use super::deadline::{Deadline, TIMEOUT};
use super::index::Index;
use super::query::{QueryOptions, Survey, Totals, last_field};
use crate::context::Context;
use crate::shards::{Audience, MALFORMED, Role, RoundId};

/// An index whose documents are on other masters too.
pub(super) struct SpreadIndex {
    pub index: IndexRef,
    pub slot: Option<Slot>,
}

/// A step of a command that reads an index.
#[derive(Debug)]
struct Step {
    index: IndexRef,
    /// What the command asks for, in its own encoding.
    task: Vec<u8>,
}
codec!(struct Step { index, task });

/// The task of a step of FT.SEARCH or FT.AGGREGATE, or of a survey of FT.HYBRID.
#[derive(Debug)]
pub(super) struct QueryTask {
    totals: Totals,
    /// Without a survey, the master runs the query.
    survey: Option<Survey>,
    /// False if the master need not read the documents that it finds.
    pub needs_contents: bool,
}
codec!(struct QueryTask { totals, survey, needs_contents });

/// A query whose surveys are complete.
pub(super) struct PreparedQuery<'a> {
    index: &'a SpreadIndex,
    pub totals: Totals,
    timeout_ms: u64,
}

/// A master's part of an index.
pub(super) struct Portion {
    pub name: Vec<u8>,
    /// The documents that other masters answer for.
    pub foreign: RoaringBitmap,
}

impl Context<'_> {
    /// Returns the index with this name or alias if a query of it needs other masters.
    pub(super) fn spread_index(&mut self, name: &[u8]) -> Result<Option<SpreadIndex>, CmdError> {
        if !self.needs_shards(None) {
            return Ok(None);
        }
        let slot = self.find(name)?.map(|index| index.definition.slot());
        let Some(slot) = slot.filter(|slot| self.needs_shards(*slot)) else { return Ok(None) };
        let index = self.index_ref(name)?;
        self.depend_on(&index);
        Ok(Some(SpreadIndex { index, slot }))
    }

    /// Returns the answers of the masters that have documents of `spread`.
    pub(super) fn ask_about<T: Codec, A: Codec>(
        &mut self,
        spread: &SpreadIndex,
        args: Args<'_>,
        timeout_ms: u64,
        task: impl FnOnce() -> T,
    ) -> Result<Vec<A>, CmdError> {
        let step = || Step { index: spread.index.clone(), task: task().encode() };
        self.ask(args, Audience::Keys(spread.slot), timeout_ms, step)
    }

    /// On a master, returns the task that [`Context::ask_about`] has sent, and the documents that it concerns.
    pub(super) fn task<T: Codec>(&mut self) -> Result<Option<(T, Portion)>, CmdError> {
        let Some(Step { index, task }) = self.step()? else { return Ok(None) };
        self.expect_index(&index)?;
        self.index(&index.name)?;
        let (Role::Shard(shard), Some(own)) = (&mut self.env.role, self.search.indexes.get_mut(&index.name)) else {
            return Err(MALFORMED);
        };
        let portion = Portion { foreign: own.docs_outside(&shard.scope), name: index.name };
        shard.covered_keys = own.keys_in(&shard.scope.migrating);
        Ok(Some((T::decode(&task).ok_or(MALFORMED)?, portion)))
    }

    /// Runs the surveys that the query of `call` needs.
    pub(super) fn prepare_query<'a>(
        &mut self,
        index: &'a SpreadIndex,
        call: &Call<'_>,
        options: &QueryOptions<'_>,
        needs_scores: bool,
    ) -> Result<PreparedQuery<'a>, CmdError> {
        let totals = self.collect_totals(index, call, call.arg(2), options, needs_scores, |task| task)?;
        Ok(PreparedQuery { index, totals, timeout_ms: options.timeout_ms })
    }

    /// Runs the surveys that the query `text` needs. `wrap` turns each into the task that the handler of `call` expects.
    pub(super) fn collect_totals<T: Codec>(
        &mut self,
        index: &SpreadIndex,
        call: &Call<'_>,
        text: &[u8],
        options: &QueryOptions<'_>,
        needs_scores: bool,
        wrap: fn(QueryTask) -> T,
    ) -> Result<Totals, CmdError> {
        let mut totals = Totals::new(options);
        for survey in Survey::needed_for(&self.index(call.arg(1))?.definition, text, options, needs_scores)? {
            let task = || wrap(QueryTask { totals: totals.clone(), survey: Some(survey), needs_contents: false });
            let answers = self.ask_about(index, call.args, options.timeout_ms, task)?;
            totals.add(survey, answers);
        }
        Ok(totals)
    }

    /// Runs a query on all masters.
    pub(super) fn run_query(
        &mut self,
        query: &PreparedQuery<'_>,
        call: &Call<'_>,
        needs_contents: bool,
    ) -> Result<RoundId, CmdError> {
        let task = || QueryTask { totals: query.totals.clone(), survey: None, needs_contents };
        let step = || Step { index: query.index.index.clone(), task: task().encode() };
        self.ask_encoded(call.args, Audience::Keys(query.index.slot), query.timeout_ms, step)
    }

    /// On a master, restricts `options` to its part, and answers if the task is a survey. Otherwise returns the index, on
    /// which the caller must run the query `text`.
    pub(super) fn begin_query(
        &mut self,
        (task, portion): (QueryTask, Portion),
        text: &[u8],
        call: &mut Call<'_>,
        options: &mut QueryOptions<'_>,
    ) -> Result<Option<(&Index, &Keyspace, Deadline)>, CmdError> {
        options.set_part(portion.foreign, task.totals);
        self.require_indexed(&portion.name, call, options.timeout_ms, |schema| last_field(schema, text, options))?;
        let now = call.now;
        let mut deadline = Deadline::after_ms(self.env.clock, options.timeout_ms);
        let Some(survey) = task.survey else {
            let (index, ks) = self.open(&portion.name, now, &mut deadline)?;
            return Ok(Some((index, ks, deadline)));
        };
        let index = self.search.indexes.get_mut(&portion.name).ok_or(MALFORMED)?;
        index.expire_fields(self.ks.db(INDEXED_DB), now, &mut deadline);
        let answer = survey.answer(index, text, options, now, &mut deadline)?;
        if deadline.has_passed() { Err(TIMEOUT) } else { self.answer(&answer).map(|()| None) }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(search: Step, QueryTask);
