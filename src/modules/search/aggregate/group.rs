//! GROUPBY: collects rows into groups and reduces each group to one row.
//!
//! A row whose key is an array belongs to one group for each element. The order of the groups depends only on
//! their keys.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;
use redstart_store::call::CmdError;

use super::limits::{Meter, TIMEOUT};
use super::reducers::{Accumulator, ENTRY_OVERHEAD, Reducer};
use super::value::Value;
use super::{Row, row_memory};
use crate::shards::MALFORMED;

#[derive(Debug)]
pub(super) struct Grouping {
    /// The positions of the key properties in the input rows.
    pub keys: Vec<usize>,
    pub reducers: Vec<Reducer>,
    /// The length of an output row: the keys, the results of the reducers, and room for the following APPLY steps.
    pub width: usize,
}

pub(super) struct Groups<'a> {
    grouping: &'a Grouping,
    /// Maps the identity of a group's key to its position in `groups`.
    positions: BTreeMap<Vec<u8>, usize>,
    groups: Vec<(Row, Vec<Accumulator>)>,
    /// The bytes that were reported to the meter for the groups.
    held: usize,
    /// Reused for each row: the identity of the key, and the chosen element of each key property.
    identity: Vec<u8>,
    choices: Vec<usize>,
}

impl<'a> Groups<'a> {
    pub(super) fn new(grouping: &'a Grouping) -> Groups<'a> {
        let choices = vec![0; grouping.keys.len()];
        Groups { grouping, positions: BTreeMap::new(), groups: Vec::new(), held: 0, identity: Vec::new(), choices }
    }

    /// Adds a row to the group of each combination of its keys' elements.
    pub(super) fn add(&mut self, row: &[Value], rng: &mut Rng, meter: &mut Meter) -> Result<(), CmdError> {
        let held_before = meter.held();
        loop {
            let position = self.find_or_create(row, meter)?;
            for (reducer, state) in self.grouping.reducers.iter().zip(&mut self.groups[position].1) {
                reducer.add(state, row, rng, meter)?;
            }
            if !self.next_combination(row) {
                self.held = (self.held + meter.held()).saturating_sub(held_before);
                return Ok(());
            }
        }
    }

    /// Advances `choices`. Returns false, with all choices back at zero, after the last combination.
    fn next_combination(&mut self, row: &[Value]) -> bool {
        self.choices.iter_mut().zip(&self.grouping.keys).rev().any(|(choice, slot)| {
            *choice = if *choice + 1 < row[*slot].elements().len() { *choice + 1 } else { 0 };
            *choice != 0
        })
    }

    fn find_or_create(&mut self, row: &[Value], meter: &mut Meter) -> Result<usize, CmdError> {
        // GROUPBY 0 has one group. Looking up its empty identity would be slow: see `crate::bytes`.
        if self.grouping.keys.is_empty() && !self.groups.is_empty() {
            return Ok(0);
        }
        let key = self.grouping.keys.iter().zip(&self.choices).map(|(slot, choice)| {
            row[*slot].elements().get(*choice).filter(|value| !value.is_absent()).unwrap_or(&Value::Null)
        });
        // A new group holds the key twice: as values and as its identity.
        let reducers = self.grouping.reducers.len();
        let bytes = 2 * key.clone().map(Value::memory).sum::<usize>()
            + reducers * size_of::<Accumulator>()
            + 2 * ENTRY_OVERHEAD;
        meter.hold(bytes)?;
        self.identity.clear();
        key.clone().for_each(|value| value.write_identity(&mut self.identity));
        if let Some(position) = self.positions.get(&self.identity) {
            meter.release(bytes);
            return Ok(*position);
        }
        self.positions.insert(self.identity.clone(), self.groups.len());
        self.groups.push((key.cloned().collect(), (0..reducers).map(|_| Accumulator::default()).collect()));
        Ok(self.groups.len() - 1)
    }

    /// Returns each group's key and the states of its reducers, for [`Groups::merge`] on another node.
    pub(super) fn into_states(self) -> Vec<(Row, Vec<Accumulator>)> {
        self.groups
    }

    /// Adds a group that another node has formed from its documents.
    pub(super) fn merge(
        &mut self,
        key: Row,
        states: Vec<Accumulator>,
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<(), CmdError> {
        if (key.len(), states.len()) != (self.grouping.keys.len(), self.grouping.reducers.len()) {
            return Err(MALFORMED);
        }
        let (held_before, mut identity) = (meter.held(), Vec::new());
        key.iter().for_each(|value| value.write_identity(&mut identity));
        let position = *self.positions.entry(identity).or_insert(self.groups.len());
        if position == self.groups.len() {
            meter.hold(2 * row_memory(&key) + size_of_val(states.as_slice()) + 2 * ENTRY_OVERHEAD)?;
            self.groups.push((key, states.iter().map(|_| Accumulator::default()).collect()));
        }
        for ((reducer, state), other) in self.grouping.reducers.iter().zip(&mut self.groups[position].1).zip(states) {
            reducer.merge(state, other, rng, meter)?;
        }
        self.held += meter.held().saturating_sub(held_before);
        Ok(())
    }

    /// Returns one row for each group. The meter then holds the rows instead of the groups.
    pub(super) fn finish(mut self, meter: &mut Meter) -> Result<Vec<Row>, CmdError> {
        meter.release(self.held);
        let finish_group = |(mut row, states): (Row, Vec<Accumulator>)| {
            row.reserve_exact(self.grouping.width - row.len());
            row.extend(self.grouping.reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)));
            row.resize(self.grouping.width, Value::Missing);
            meter.hold(row_memory(&row))?;
            if meter.has_timed_out() { Err(TIMEOUT) } else { Ok(row) }
        };
        self.positions
            .into_values()
            .map(|position| std::mem::take(&mut self.groups[position]))
            .map(finish_group)
            .collect()
    }
}
