//! Runs a plan and writes its rows as a reply.
//!
//! [`Pipeline::start`] runs all stages up to the last SORTBY or GROUPBY. [`Pipeline::read`] then pulls rows through the
//! remaining stages, so a cursor without those two steps loads its documents only when the client reads them.
//!
//! Invariants: a timeout never gives wrong rows. It makes `start` fail, and `read` return fewer rows.
//!
//! Counterpart in RediSearch: the chain of `ResultProcessor`s.

use std::collections::VecDeque;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_base::rng::Rng;
use redstart_store::call::CmdError;

use super::group::Groups;
use super::limits::{Meter, TIMEOUT_MESSAGE};
use super::plan::{Plan, Stage};
use super::sort::TopRows;
use super::value::Value;
use super::{Row, row_memory};

/// The documents that match the query.
pub(super) trait Documents {
    /// Returns the number of documents that `next` has not consumed.
    fn remaining(&self) -> usize;

    /// Consumes one document, and returns its row with the values of the plan's loads. Returns `None` if the document
    /// no longer exists. Each loaded value must be reported to [`Meter::hold`].
    fn next(&mut self, meter: &mut Meter) -> Result<Option<Row>, CmdError>;

    /// Accepts a row that is no longer needed, so that `next` can reuse its allocations. Such a row keeps old values
    /// in the positions of APPLY steps, which are always written before they are read.
    fn recycle(&mut self, _row: Row) {}
}

/// The documents of a pipeline that already has its rows.
pub(super) struct NoDocuments;

impl Documents for NoDocuments {
    fn remaining(&self) -> usize {
        0
    }

    fn next(&mut self, _: &mut Meter) -> Result<Option<Row>, CmdError> {
        Ok(None)
    }
}

#[derive(Debug)]
pub(super) struct Pipeline {
    pub plan: Plan,
    /// The warning of the query, which RESP3 replies show.
    pub warning: Option<&'static str>,
    input: Input,
    /// The position of the first stage that the rows of `input` have not passed.
    first_stage: usize,
}

#[derive(Debug)]
struct Input {
    /// The output of the last blocking stage that has run, or `None` while rows come from the documents.
    rows: Option<VecDeque<Row>>,
    /// The number of documents or groups, minus the rows that FILTER has dropped so far.
    total: usize,
}

/// The rows of one reply.
#[derive(Debug)]
pub(super) struct Batch {
    pub rows: Vec<Row>,
    pub is_last: bool,
    pub has_timed_out: bool,
}

impl Pipeline {
    pub(super) fn start(
        plan: Plan,
        documents: &mut dyn Documents,
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<Pipeline, CmdError> {
        Pipeline::of_documents(plan, documents.remaining()).run_blocking_stages(documents, rng, meter)
    }

    /// Returns a pipeline for `total` documents, of which no stage has run.
    pub(super) fn of_documents(plan: Plan, total: usize) -> Pipeline {
        Pipeline { plan, warning: None, input: Input { rows: None, total }, first_stage: 0 }
    }

    /// Like [`Pipeline::start`], for `rows` that have passed the stages before `first_stage`.
    pub(super) fn resume(
        plan: Plan,
        first_stage: usize,
        total: usize,
        rows: Vec<Row>,
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<Pipeline, CmdError> {
        let input = Input { rows: Some(rows.into()), total };
        Pipeline { plan, warning: None, input, first_stage }.run_blocking_stages(&mut NoDocuments, rng, meter)
    }

    fn run_blocking_stages(
        self,
        documents: &mut dyn Documents,
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<Pipeline, CmdError> {
        let Pipeline { mut plan, mut input, mut first_stage, .. } = self;
        while let Some(len) = plan.stages[first_stage..].iter().position(Stage::is_blocking) {
            let (stages, following) = plan.stages[first_stage..].split_at_mut(len);
            let rows = match &following[0] {
                Stage::Group(grouping) => {
                    let mut groups = Groups::new(grouping);
                    input.drain(stages, documents, usize::MAX, meter, |row, meter| groups.add(row, rng, meter))?;
                    let rows = groups.finish(meter)?;
                    input.total = rows.len();
                    rows
                }
                Stage::Sort { keys, capacity } => {
                    let mut top = TopRows::new(keys, *capacity);
                    input.drain(stages, documents, usize::MAX, meter, |row, meter| {
                        top.add(std::mem::take(row), meter)
                    })?;
                    top.finish(meter)?
                }
                _ => unreachable!("only SORTBY and GROUPBY are blocking"),
            };
            // A LIMIT may have left rows of the previous input unread.
            input.rows.replace(rows.into()).iter().flatten().for_each(|row| meter.release(row_memory(row)));
            first_stage += len + 1;
        }
        Ok(Pipeline { plan, warning: None, input, first_stage })
    }

    /// Returns true if `read` takes rows from the documents.
    pub(super) fn reads_documents(&self) -> bool {
        self.input.rows.is_none()
    }

    /// Returns the number of documents or groups, minus the rows that FILTER has dropped so far.
    pub(super) fn total(&self) -> usize {
        self.input.total
    }

    /// Returns true if a LIMIT lets no further row pass.
    pub(super) fn has_reached_limit(&self) -> bool {
        self.plan.stages[self.first_stage..].iter().any(Stage::is_exhausted)
    }

    /// Returns the next `count` rows, or fewer at the end and after a timeout.
    pub(super) fn read(
        &mut self,
        count: usize,
        documents: &mut dyn Documents,
        meter: &mut Meter,
    ) -> Result<Batch, CmdError> {
        let (stages, mut rows) = (&mut self.plan.stages[self.first_stage..], Vec::new());
        // Every row of the reply repeats the names.
        let names: usize = self.plan.columns.iter().map(|column| column.name.len()).sum();
        while rows.len() < count && !self.input.is_finished(stages, documents) && !meter.has_timed_out() {
            if let Some(row) = self.input.pull(stages, documents, meter)? {
                meter.hold(row_memory(&row) + names)?;
                rows.push(row);
            }
        }
        let is_last = self.input.is_finished(stages, documents);
        Ok(Batch { has_timed_out: !is_last && rows.len() < count, rows, is_last })
    }

    /// Returns the approximate memory usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.plan.memory() + self.input.rows.iter().flatten().map(|row| row_memory(row)).sum::<usize>()
    }

    pub(super) fn reply(&self, batch: &Batch, reply: &mut ReplyBuf) {
        if reply.proto == Proto::Resp2 {
            reply.array(1 + batch.rows.len());
            reply.len_of(self.input.total);
            return batch.rows.iter().for_each(|row| self.reply_row(row, reply));
        }
        reply.map(5);
        reply.status("attributes");
        reply.array(0);
        reply.status("format");
        reply.status("STRING");
        reply.status("results");
        reply.array(batch.rows.len());
        for row in &batch.rows {
            reply.map(2);
            reply.status("extra_attributes");
            self.reply_row(row, reply);
            reply.status("values");
            reply.array(0);
        }
        reply.status("total_results");
        reply.len_of(self.input.total);
        reply.status("warning");
        let warning = if batch.has_timed_out { Some(TIMEOUT_MESSAGE) } else { self.warning };
        reply.array(usize::from(warning.is_some()));
        warning.into_iter().for_each(|warning| reply.status(warning));
    }

    /// Writes the properties of a row, followed by the fields of `LOAD *` that have other names.
    pub(super) fn reply_row(&self, row: &[Value], reply: &mut ReplyBuf) {
        let columns = &self.plan.columns;
        let properties = columns.iter().map(|column| (column.name.as_slice(), &row[column.reply_slot]));
        let fields = self.plan.all_fields.map_or(&[][..], |slot| row[slot].elements()).as_chunks::<2>().0;
        let fields = fields.iter().filter_map(|pair| match &pair[0] {
            Value::String(name) if columns.iter().all(|column| column.name != *name) => {
                Some((name.as_slice(), &pair[1]))
            }
            _ => None,
        });
        let pairs = properties.filter(|(_, value)| !matches!(value, Value::Missing)).chain(fields);
        reply.map(pairs.clone().count());
        for (name, value) in pairs {
            reply.bulk(name);
            value.reply(reply);
        }
    }
}

/// Passes the first `wanted` rows that pass `stages` to `consume`. Returns the number of documents, minus the rows that
/// FILTER has dropped.
pub(super) fn feed(
    stages: &mut [Stage],
    documents: &mut dyn Documents,
    wanted: usize,
    meter: &mut Meter,
    consume: impl FnMut(&mut Row, &mut Meter) -> Result<(), CmdError>,
) -> Result<usize, CmdError> {
    let mut input = Input { rows: None, total: documents.remaining() };
    input.drain(stages, documents, wanted, meter, consume).map(|()| input.total)
}

impl Input {
    /// Returns true if no further row can pass `stages`.
    fn is_finished(&self, stages: &[Stage], documents: &dyn Documents) -> bool {
        self.rows.as_ref().map_or_else(|| documents.remaining(), VecDeque::len) == 0
            || stages.iter().any(Stage::is_exhausted)
    }

    /// Passes the rows that pass `stages` to `consume`, but at most `wanted`.
    fn drain(
        &mut self,
        stages: &mut [Stage],
        documents: &mut dyn Documents,
        mut wanted: usize,
        meter: &mut Meter,
        mut consume: impl FnMut(&mut Row, &mut Meter) -> Result<(), CmdError>,
    ) -> Result<(), CmdError> {
        while wanted > 0 && !self.is_finished(stages, documents) {
            meter.check_timeout()?;
            if let Some(mut row) = self.pull(stages, documents, meter)? {
                consume(&mut row, meter)?;
                documents.recycle(row);
                wanted -= 1;
            }
        }
        Ok(())
    }

    /// Takes one row and runs it through `stages`. Returns `None` if a stage drops it. The meter does not hold the
    /// returned row.
    fn pull(
        &mut self,
        stages: &mut [Stage],
        documents: &mut dyn Documents,
        meter: &mut Meter,
    ) -> Result<Option<Row>, CmdError> {
        let held_before = meter.held();
        let row = match &mut self.rows {
            Some(rows) => rows.pop_front(),
            None => documents.next(meter)?,
        };
        let bytes = row_memory(row.as_deref().unwrap_or_default());
        meter.release(if self.rows.is_some() { bytes } else { meter.held() - held_before });
        meter.work(bytes + size_of_val(stages))?;
        meter.start_row();
        let Some(mut row) = row else {
            self.total = self.total.saturating_sub(1);
            return Ok(None);
        };
        for stage in stages {
            match stage {
                Stage::Apply { expression, slot } => row[*slot] = expression.evaluate(&row, meter)?,
                Stage::Filter(expression) if !expression.evaluate(&row, meter)?.is_true() => {
                    self.total = self.total.saturating_sub(1);
                    return Ok(None);
                }
                Stage::Limit { skip: skip @ 1.., .. } => {
                    *skip -= 1;
                    return Ok(None);
                }
                Stage::Limit { take, .. } => *take -= 1,
                Stage::Filter(_) | Stage::Sort { .. } | Stage::Group(_) => {}
            }
        }
        Ok(Some(row))
    }
}
