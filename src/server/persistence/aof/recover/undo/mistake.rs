//! `Mistake`, which says which writes the undo leaves out, and how it is found in the files.
//!
//! Invariants: a mistake is found only if the files have every write from its start to the present.

use std::collections::BTreeMap;
use std::ops::Range;

use redstart_store::aof::timeline::{Period, Position};
use redstart_store::config::Config;
use redstart_store::spec::{Spec, Undo};

use super::super::scan::{AofFiles, Selection};
use super::super::units::{ExecutionUnit, UnitReader};
use super::super::{Point, describe_flush, local_time, print_line};
use super::attempt::{Attempt, Mark, SYNC};
use super::{Filter, Request, Subject};
use crate::exec::registry::Registry;

pub(super) const FLUSHES: [&str; 2] = ["flushall", "flushdb"];
const SEVERAL_FLUSHES: &str = "--undo --from flush-NUMBER --until flush-NUMBER undoes several flushes.";
/// The time of an attempt comes from the clock of another node, which may be this far ahead.
const MAX_CLOCK_DIFFERENCE: i64 = 3600;
const EARLIER_FLUSH_SECONDS: i64 = 600;

type Found = BTreeMap<i64, (Attempt, Position)>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The selected commands in the seconds of the attempt.
    Period,
    Flushes,
    /// The full sync that has replaced the data at this position.
    Sync(Position),
    /// The writes of an earlier attempt.
    Revert,
}

pub(super) struct Mistake {
    pub kind: Kind,
    /// The replay begins at the start, and leaves out no command after the end.
    pub range: Range<Position>,
    pub filter: Filter,
    pub attempt: Attempt,
}

impl Mistake {
    /// Returns the mistake of a full sync at the Unix time `time`.
    pub fn of_sync(request: &Request, time: i64, before: Position, after: Position) -> Mistake {
        let attempt = Attempt::new(request, time..time + 1, &[SYNC]);
        Mistake { kind: Kind::Sync(before), range: after..after, filter: request.filter.clone(), attempt }
    }

    /// Returns true if this command of `unit` is left out for the matching keys.
    pub fn includes(&self, unit: &ExecutionUnit<'_>, spec: &Spec) -> bool {
        let is_selected = match self.kind {
            Kind::Period => unit.time.is_some_and(|time| self.attempt.selects(time, spec.name)),
            Kind::Flushes => matches!(spec.undo, Undo::Flush { .. }),
            Kind::Sync(_) | Kind::Revert => false,
        };
        is_selected && self.range.contains(&unit.position)
    }

    pub fn add_to_checksum(&mut self, registry: &Registry, unit: &ExecutionUnit<'_>) {
        if self.range.contains(&unit.position) {
            self.attempt.checksum = self.attempt.extend_checksum(self.attempt.checksum, registry, unit);
        }
    }

    /// Returns true if this run replaces `other`, whose period or commands were wrong.
    pub fn corrects(&self, other: &Attempt) -> bool {
        self.kind == Kind::Period && self.attempt.has_same_mistake(other) && !self.attempt.has_same_selection(other)
    }

    /// Fails if `unit` lies in the period but has no time, so that `includes` would miss it.
    pub fn check_time(&self, unit: &ExecutionUnit<'_>) -> Result<(), String> {
        if self.kind == Kind::Period && unit.time.is_none() && self.range.contains(&unit.position) {
            return Err("This node has kept no history during a part of the period.".to_owned());
        }
        Ok(())
    }
}

impl AofFiles {
    pub(super) fn find_mistake(
        &mut self,
        config: &Config,
        registry: &Registry,
        request: &Request,
    ) -> Result<Mistake, String> {
        let mistake = match request.subject {
            Subject::Period { from, until } => self.find_period(config, request, from..until)?,
            Subject::Flushes { first, last } => self.find_flushes(config, request, first, last)?,
            Subject::Sync(number) => self.find_sync(config, request, number)?,
            Subject::Attempt(id) => self.find_attempt(config, registry, request, id)?,
            Subject::List { .. } | Subject::ListLastFlush | Subject::PresyncCopy => {
                return Err("No mistake was selected.".to_owned());
            }
        };
        match self.cause_of_missing_writes(&(mistake.range.start..self.end()), None, Point::End) {
            Some(cause) => Err(format!("This node's files may lack later writes, because {cause}.")),
            None => Ok(mistake),
        }
    }

    pub(super) fn scan_since(&mut self, config: &Config, first: i64) {
        let later = Selection::Times { first, last: i64::MAX };
        self.scan(config, if self.has_unordered_names() { Selection::All } else { later });
    }

    fn find_period(&mut self, config: &Config, request: &Request, seconds: Range<i64>) -> Result<Mistake, String> {
        // redis-cli looks for earlier flushes too. The last flush may be the last write before a crash.
        let (first, last) = match request.filter.has_only_flushes() {
            true => (seconds.start - EARLIER_FLUSH_SECONDS, seconds.end - 1),
            false => (seconds.start, seconds.end),
        };
        let last = last.min(request.end.now_ms / 1000);
        self.scan_since(config, first);
        let times = format!("from {} until {}", local_time(seconds.start), local_time(seconds.end));
        let Some((start, period)) = self.locate_period(seconds.start, last) else {
            return Err(format!(
                "This node's files may lack writes {times}: its history begins later, it was down or out of contact at \
                 one of these times, or its clock was set back. A period may span a restart or a failover."
            ));
        };
        // In its last second, the mistake may continue beyond the present end of the files.
        let end = period.position_at(seconds.end).filter(|end| *end < self.end());
        let end = end.unwrap_or(Position { generation: usize::MAX, ..start });
        let attempt = Attempt::new(request, seconds, &request.filter.commands);
        Ok(Mistake { kind: Kind::Period, range: start..end, filter: request.filter.clone(), attempt })
    }

    /// Returns the position of the second `first`, and the covered period that has the second `last`. Gaps may lie between
    /// them: a node loses no write in a gap unless a full sync follows, which `find_mistake` checks.
    fn locate_period(&self, first: i64, last: i64) -> Option<(Position, &Period)> {
        let periods: Vec<&Period> = self.timeline.covered().collect();
        let overlaps = |period: &&Period| period.first <= last && first <= period.last;
        let periods = &periods[periods.iter().position(overlaps)?..=periods.iter().rposition(overlaps)?];
        let is_ascending = periods.is_sorted_by(|earlier, later| earlier.last < later.first);
        let final_period = periods.last().filter(|period| is_ascending && last <= period.last)?;
        Some((periods[0].position_at(first)?, final_period))
    }

    /// Returns where another attempt's `seconds` lie, if the files have every write from their start to the present.
    pub(super) fn locate_selection(&mut self, config: &Config, seconds: &Range<i64>) -> Option<Range<Position>> {
        self.scan_since(config, seconds.start);
        let (start, period) = self.locate_period(seconds.start, seconds.end - 1)?;
        let end = period.position_at(seconds.end).unwrap_or(self.end());
        self.cause_of_missing_writes(&(start..self.end()), None, Point::End).is_none().then_some(start..end)
    }

    /// Returns true if the node was down or out of contact between the start and the end of `seconds`.
    pub(super) fn has_gap(&self, seconds: &Range<i64>) -> bool {
        self.timeline.covered().filter(|period| period.first <= seconds.end && seconds.start <= period.last).count() > 1
    }

    fn find_flushes(
        &mut self,
        config: &Config,
        request: &Request,
        first: Point,
        last: Point,
    ) -> Result<Mistake, String> {
        self.scan(config, self.selection_for(first));
        self.scan(config, self.selection_for(last));
        let flushes = &self.timeline.flushes;
        let index = |point| if let Point::Flush(number) = point { number } else { flushes.len() };
        let first_index = index(first).saturating_sub(1);
        let chosen = flushes.get(first_index..index(last)).unwrap_or_default();
        let (Some(first), Some(last)) = (chosen.first(), chosen.last()) else {
            return Err("This node's files have no such flush. --undo alone lists them.".to_owned());
        };
        chosen.iter().for_each(|flush| print_line(format_args!("The mistake: the {}.", describe_flush(flush))));
        if let Some(earlier) = flushes[..first_index].last() {
            print_line(format_args!("This does not undo the earlier {}. {SEVERAL_FLUSHES}", describe_flush(earlier)));
        }
        let attempt = Attempt::new(request, first.time.unwrap_or(0)..last.time.unwrap_or(0) + 1, &FLUSHES);
        Ok(Mistake { kind: Kind::Flushes, range: first.position..last.end, filter: request.filter.clone(), attempt })
    }

    fn find_sync(&mut self, config: &Config, request: &Request, number: usize) -> Result<Mistake, String> {
        self.scan(config, Selection::All);
        let sync = self.full_sync(number).ok().filter(|sync| sync.position.generation < self.history.len());
        let sync = sync.ok_or("This node's files have no such full sync. --undo alone lists them.")?;
        print_line(format_args!("The mistake: the full sync at {}.", local_time(sync.time)));
        let generation = sync.position.generation + 1;
        let offset = self.with_generation(generation, |next| Ok::<_, String>(next.files[0].len))?;
        Ok(Mistake::of_sync(request, sync.time, sync.position, Position { generation, file: 0, offset }))
    }

    /// Returns the attempts in `range` by their numbers, each with the start of the file that has its first write.
    pub(super) fn read_attempts(&self, registry: &Registry, range: Range<Position>) -> Result<Found, String> {
        let mut attempts = Found::new();
        if !self.scanned.values().any(|generation| generation.scanner.has_restore) {
            return Ok(attempts);
        }
        UnitReader::new(registry, range.start).read::<String>(self, range.end, &mut |unit| {
            if let Some(Mark::Description(attempt)) = Mark::of(unit) {
                attempts.entry(attempt.id).or_insert((attempt, Position { offset: 0, ..unit.position }));
            }
            Ok(())
        })?;
        Ok(attempts)
    }

    fn find_attempt(
        &mut self,
        config: &Config,
        registry: &Registry,
        request: &Request,
        id: i64,
    ) -> Result<Mistake, String> {
        self.scan_since(config, id / 1000 - MAX_CLOCK_DIFFERENCE);
        let found = self.read_attempts(registry, Position::default()..self.end())?.remove(&id);
        // If the files cover the attempt's time and lack its writes, it has changed only other shards.
        let at_its_time = self.timeline.covered().find_map(|period| period.position_at(id / 1000));
        let found = found.or(at_its_time.map(|position| (Attempt::unknown(id), position)));
        let (attempt, start) = found.ok_or(format!("This node's files have no write of undo-{id}."))?;
        let attempt = attempt.reverted_by(request);
        Ok(Mistake { kind: Kind::Revert, range: start..start, filter: request.filter.clone(), attempt })
    }
}
