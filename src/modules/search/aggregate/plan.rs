//! Turns the steps of a request into a [`Plan`], in which every property is a position in a row.
//!
//! All values of a document are loaded when its row is created, wherever the LOAD steps are. A step that redefines a
//! name therefore writes to a new position, and earlier steps still read the old one.
//!
//! Invariants: a plan does not borrow from the request or the index, so a cursor can keep it.
//!
//! Counterpart in RediSearch: `RLookup`, `AREQ_BuildPipeline`.

use redstart_base::codec::codec;
use redstart_store::call::CmdError;

use super::expr::{Expression, Names};
use super::group::Grouping;
use super::limits::{MAX_PROPERTIES, too_many_properties};
use super::reducers::Reducer;
use super::request::{Arrange, Reduce, Request, Step, without_at};
use super::sort::SortKey;
use crate::search::args::shown;
pub(super) use crate::search::document::KEY;

pub(super) const SCORE: &[u8] = b"__score";
/// The rows that a SORTBY without MAX or LIMIT returns.
const DEFAULT_SORTED_ROWS: usize = 10;

/// What the planner needs to know about the index and the query.
pub(super) trait Catalog {
    fn field(&self, name: &[u8]) -> Option<FieldTraits>;
    fn is_json(&self) -> bool;
    fn dialect(&self) -> u32;
    /// Returns the names of the vector distances that the query yields.
    fn distances(&self) -> &[&[u8]];
    fn parameter(&self, name: &[u8]) -> Option<&[u8]>;
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FieldTraits {
    pub is_sortable: bool,
    /// True if the field's sort value is in lower case.
    pub is_normalized: bool,
}

/// A value to read for each document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Key,
    Score,
    /// The distance at this position of [`Catalog::distances`].
    Distance(usize),
    /// A field of the schema, a field of the hash, or a JSON path.
    Field {
        name: Vec<u8>,
        in_lowercase: bool,
    },
    /// All matches of a JSON path as JSON text, which replies show from dialect 3 on.
    AllMatches(Vec<u8>),
    /// An array with the name and the value of each field.
    AllFields,
    MatchedTerms,
}
codec!(enum Load {
    0 => Key, 1 => Score, 2 => Distance(position), 3 => Field { name, in_lowercase }, 4 => AllMatches(path),
    5 => AllFields, 6 => MatchedTerms,
});

impl Load {
    /// Returns true if the value comes from the query, and not from the document.
    pub(super) fn is_from_query(&self) -> bool {
        matches!(self, Load::Score | Load::Distance(_) | Load::MatchedTerms)
    }
}

#[derive(Debug)]
pub(super) enum Stage {
    Apply {
        expression: Expression,
        slot: usize,
    },
    Filter(Expression),
    /// Both counts decrease while rows pass.
    Limit {
        skip: usize,
        take: usize,
    },
    Sort {
        keys: Vec<SortKey>,
        capacity: usize,
    },
    Group(Grouping),
}

/// A named position in a row.
#[derive(Debug)]
pub(super) struct Column {
    pub name: Vec<u8>,
    pub slot: usize,
    /// The position of the value in replies. It differs from `slot` only for [`Load::AllMatches`].
    pub reply_slot: usize,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The values to read for each document, each with its position in the row.
    pub loads: Vec<(usize, Load)>,
    /// The length of a document's row.
    pub width: usize,
    pub stages: Vec<Stage>,
    /// The properties of the reply.
    pub columns: Vec<Column>,
    /// The position of [`Load::AllFields`], if the reply includes them.
    pub all_fields: Option<usize>,
}

impl Stage {
    /// Returns true if the stage needs all its input before it can return a row.
    pub(super) fn is_blocking(&self) -> bool {
        matches!(self, Stage::Sort { .. } | Stage::Group(_))
    }

    /// Returns true if the stage lets no further row pass.
    pub(super) fn is_exhausted(&self) -> bool {
        matches!(self, Stage::Limit { take: 0, .. })
    }
}

impl Plan {
    pub(super) fn new(request: &Request<'_>, catalog: &dyn Catalog) -> Result<Plan, CmdError> {
        let mut planner =
            Planner { plan: Plan::default(), catalog, is_ranked: request.is_ranked, width: 0, last_group: None };
        for (position, name) in catalog.distances().iter().enumerate() {
            planner.load(name, Load::Distance(position))?;
        }
        if request.adds_scores {
            planner.load(SCORE, Load::Score)?;
        }
        request.steps.iter().try_for_each(|step| planner.add(step))?;
        planner.finish_row_layout();
        Ok(planner.plan)
    }

    /// Adds the key to the rows of documents, and returns its position.
    pub(super) fn load_key(&mut self) -> usize {
        self.loads.push((self.width, Load::Key));
        self.width += 1;
        self.width - 1
    }

    /// Returns true if `loads` and `width`, which come from another node, can be those of a plan.
    pub(super) fn is_valid_layout(loads: &[(usize, Load)], width: usize) -> bool {
        width.max(loads.len()) <= MAX_PROPERTIES && loads.iter().all(|(slot, _)| *slot < width)
    }

    /// Returns true if the result depends on the order of the documents. They must then be supplied in the order of
    /// their keys, so that every server with the same data gives the same reply.
    pub(super) fn depends_on_order(&self) -> bool {
        match self.stages.iter().find(|stage| !matches!(stage, Stage::Apply { .. } | Stage::Filter(_))) {
            Some(Stage::Sort { .. }) => false,
            Some(Stage::Group(grouping)) => grouping.reducers.iter().any(Reducer::depends_on_order),
            _ => true,
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub(super) fn memory(&self) -> usize {
        let stages = self.stages.iter().map(|stage| match stage {
            Stage::Apply { expression, .. } | Stage::Filter(expression) => expression.memory(),
            Stage::Limit { .. } => 0,
            Stage::Sort { keys, .. } => size_of_val(keys.as_slice()),
            Stage::Group(grouping) => size_of_val(grouping.keys.as_slice()) + size_of_val(grouping.reducers.as_slice()),
        });
        let loads = self
            .loads
            .iter()
            .map(|(_, load)| if let Load::Field { name, .. } | Load::AllMatches(name) = load { name.len() } else { 0 });
        let columns = self.columns.iter().map(|column| column.name.len());
        stages.chain(loads).chain(columns).map(|bytes| bytes + size_of::<Stage>()).sum()
    }
}

struct Planner<'a> {
    plan: Plan,
    catalog: &'a dyn Catalog,
    /// See [`Request::is_ranked`].
    is_ranked: bool,
    /// The positions that are in use since the last GROUPBY.
    width: usize,
    /// The position of the last GROUPBY in `plan.stages`. Rows after it no longer belong to documents.
    last_group: Option<usize>,
}

impl Planner<'_> {
    fn add(&mut self, step: &Step<'_>) -> Result<(), CmdError> {
        match step {
            Step::Load(_) | Step::LoadAll if self.last_group.is_some() => {
                return Err(CmdError::Fixed("LOAD cannot be applied after projectors or reducers"));
            }
            Step::Load(fields) => fields.iter().try_for_each(|(field, name)| self.load_explicitly(field, name))?,
            Step::LoadAll => self.plan.all_fields = Some(self.load_unnamed(Load::AllFields)?),
            Step::Apply { expression, name } => {
                let (expression, slot) = (Expression::parse(expression, self)?, self.new_slot()?);
                self.define(name, slot);
                self.plan.stages.push(Stage::Apply { expression, slot });
            }
            Step::Filter(expression) => {
                let expression = Expression::parse(expression, self)?;
                self.plan.stages.push(Stage::Filter(expression));
            }
            Step::Group { keys, reducers } => self.group(keys, reducers)?,
            Step::Arrange(step) => self.arrange(step)?,
        }
        Ok(())
    }

    fn new_slot(&mut self) -> Result<usize, CmdError> {
        if self.width == MAX_PROPERTIES {
            return Err(too_many_properties());
        }
        self.width += 1;
        Ok(self.width - 1)
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        self.plan.columns.iter().find(|column| column.name == name).map(|column| column.slot)
    }

    /// Makes `name` refer to `slot`. A name that exists keeps its place in the reply.
    fn define(&mut self, name: &[u8], slot: usize) {
        match self.plan.columns.iter_mut().find(|column| column.name == name) {
            Some(column) => (column.slot, column.reply_slot) = (slot, slot),
            None => self.plan.columns.push(Column { name: name.to_vec(), slot, reply_slot: slot }),
        }
    }

    fn find_load(&self, load: &Load) -> Option<usize> {
        self.plan.loads.iter().find(|(_, known)| known == load).map(|(slot, _)| *slot)
    }

    /// Returns the position of a document's value, which is loaded only once.
    fn load_unnamed(&mut self, load: Load) -> Result<usize, CmdError> {
        if let Some(slot) = self.find_load(&load) {
            return Ok(slot);
        }
        let slot = self.new_slot()?;
        self.plan.loads.push((slot, load));
        Ok(slot)
    }

    fn load(&mut self, name: &[u8], load: Load) -> Result<usize, CmdError> {
        let slot = self.load_unnamed(load)?;
        self.define(name, slot);
        Ok(slot)
    }

    fn load_explicitly(&mut self, field: &[u8], name: &[u8]) -> Result<(), CmdError> {
        if self.plan.columns.len() == MAX_PROPERTIES {
            return Err(too_many_properties());
        }
        let load = match self.catalog.distances().iter().position(|distance| *distance == field) {
            Some(position) => Load::Distance(position),
            None if field == KEY => Load::Key,
            None if field == SCORE && (self.is_ranked || self.find_load(&Load::Score).is_some()) => Load::Score,
            None => Load::Field { name: field.to_vec(), in_lowercase: false },
        };
        let shows_all_matches =
            matches!(load, Load::Field { .. }) && self.catalog.is_json() && self.catalog.dialect() >= 3;
        self.load(name, load)?;
        if shows_all_matches {
            let slot = self.load_unnamed(Load::AllMatches(field.to_vec()))?;
            self.plan
                .columns
                .iter_mut()
                .filter(|column| column.name == name)
                .for_each(|column| column.reply_slot = slot);
        }
        Ok(())
    }

    /// Returns the position of a property, and loads it if that is possible without LOAD. Sortable fields and the
    /// fields of a hash after `LOAD *` can always be loaded, and other fields of the schema only if `any_field` is set.
    fn resolve(&mut self, name: &[u8], any_field: bool) -> Result<Option<usize>, CmdError> {
        if self.find(name).is_some() || self.last_group.is_some() {
            return Ok(self.find(name));
        }
        let field = |in_lowercase| Load::Field { name: name.to_vec(), in_lowercase };
        let load = match self.catalog.field(name) {
            None if name == KEY => Load::Key,
            None if name == SCORE && self.is_ranked => Load::Score,
            _ if self.plan.all_fields.is_some() && !self.catalog.is_json() => field(false),
            Some(traits) if traits.is_sortable => field(traits.is_normalized),
            Some(_) if any_field => field(false),
            _ => return Ok(None),
        };
        self.load(name, load).map(Some)
    }

    fn group(&mut self, keys: &[&[u8]], reduce: &[Reduce<'_>]) -> Result<(), CmdError> {
        let mut grouping = Grouping { keys: Vec::new(), reducers: Vec::new(), width: 0 };
        for key in keys {
            let unknown = || CmdError::text(format!("No such property `{}`", shown(key)));
            grouping.keys.push(self.resolve(key, true)?.ok_or_else(unknown)?);
        }
        for Reduce { function, args, .. } in reduce.iter().take(MAX_PROPERTIES) {
            grouping.reducers.push(Reducer::parse(function, args, &mut |property| {
                let name = without_at(property);
                let unknown =
                    || CmdError::text(format!("Property `{}` not present in document or pipeline", shown(name)));
                self.resolve(name, true)?.ok_or_else(unknown)
            })?);
        }
        self.finish_row_layout();
        (self.width, self.last_group) = (0, Some(self.plan.stages.len()));
        (self.plan.columns, self.plan.all_fields) = (Vec::new(), None);
        self.plan.stages.push(Stage::Group(grouping));
        for name in keys.iter().copied().chain(reduce.iter().map(|reducer| reducer.name.as_slice())) {
            if self.find(name).is_some() {
                return Err(CmdError::text(format!("Property `{}` specified more than once", shown(name))));
            }
            let slot = self.new_slot()?;
            self.define(name, slot);
        }
        Ok(())
    }

    fn arrange(&mut self, step: &Arrange<'_>) -> Result<(), CmdError> {
        let mut keys = Vec::new();
        for &(name, is_descending) in &step.keys {
            let unknown = || CmdError::text(format!("Property `{}` not loaded nor in schema", shown(name)));
            keys.push(SortKey { slot: self.resolve(name, true)?.ok_or_else(unknown)?, is_descending });
        }
        let take = step.count.unwrap_or(DEFAULT_SORTED_ROWS);
        if let Some(&SortKey { is_descending, .. }) = keys.last() {
            // As in FT.SEARCH, documents that are equal are ordered by key.
            if self.last_group.is_none() {
                keys.push(SortKey { slot: self.load_unnamed(Load::Key)?, is_descending });
            }
            let capacity = step.offset.saturating_add(take);
            self.plan.stages.push(Stage::Sort { keys, capacity });
        } else if (take == 0 || self.is_ranked)
            && self.plan.stages.iter().any(|stage| matches!(stage, Stage::Filter(_)))
        {
            // `LIMIT 0 0` and FT.HYBRID need the exact count, so every row must pass the filters. A sort without keys
            // reads all rows, and keeps the first ones in their order.
            let capacity = if take == 0 { 0 } else { step.offset.saturating_add(take) };
            self.plan.stages.push(Stage::Sort { keys, capacity });
        }
        self.plan.stages.push(Stage::Limit { skip: step.offset, take });
        Ok(())
    }

    /// Passes the final length of the current rows to the stage that creates them.
    fn finish_row_layout(&mut self) {
        match self.last_group.map(|position| &mut self.plan.stages[position]) {
            Some(Stage::Group(grouping)) => grouping.width = self.width,
            _ => self.plan.width = self.width,
        }
    }
}

impl Names for Planner<'_> {
    fn property(&mut self, name: &[u8]) -> Result<usize, CmdError> {
        let unknown = || CmdError::text(format!("Property `{}` not loaded nor in pipeline", shown(name)));
        self.resolve(name, false)?.ok_or_else(unknown)
    }

    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        self.catalog.parameter(name)
    }

    fn matched_terms(&mut self) -> Result<usize, CmdError> {
        match self.last_group {
            Some(_) => Err(CmdError::Fixed("The function matched_terms cannot be used after GROUPBY")),
            None => self.load_unnamed(Load::MatchedTerms),
        }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(aggregate: Load);
