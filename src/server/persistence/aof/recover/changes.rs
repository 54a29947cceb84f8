//! `--changes`: reads the writes between two points, and passes them to a `Printer`.
//!
//! Invariants: only one transaction is in memory. Output for a replay begins only if the files have every write of the
//! range.

use std::io::{self, ErrorKind, Write};
use std::ops::Range;

use redstart_base::errors::reason;
use redstart_store::aof::timeline::Position;
use redstart_store::config::Config;

use super::printer::{ChangesFormat, Printer};
use super::scan::{AofFiles, Selection};
use super::units::UnitReader;
use super::{NO_PERIODS, Point, describe_flush, local_time};
use crate::exec::registry::Registry;

pub struct ChangesOptions {
    pub from: Option<Point>,
    pub until: Point,
    pub pattern: Option<Vec<u8>>,
    pub format: ChangesFormat,
}

enum ChangesError {
    Input(String),
    Output(io::Error),
}

impl From<String> for ChangesError {
    fn from(message: String) -> ChangesError {
        ChangesError::Input(message)
    }
}

impl AofFiles {
    pub fn print_changes(
        mut self,
        config: &Config,
        registry: &Registry,
        options: &ChangesOptions,
    ) -> Result<(), String> {
        // Standard output has only the writes.
        self.report = |line| _ = writeln!(io::stderr(), "{line}");
        let range = self.choose_range(config, options)?;
        let incompleteness = self.check_range(&range, options)?;
        let mut printer = Printer::new(registry, options.format, options.pattern.as_deref());
        let printed = UnitReader::new(registry, range.start)
            .read(&self, range.end, &mut |unit| printer.print(unit.time, unit.commands).map_err(ChangesError::Output));
        match printed.and_then(|()| printer.finish().map_err(ChangesError::Output)) {
            Ok(()) if self.is_damaged() && options.format != ChangesFormat::Resp => {
                Err("The AOF is damaged, so only its intact parts were printed.".to_owned())
            }
            Ok(()) => incompleteness.map_or(Ok(()), Err),
            Err(ChangesError::Input(message)) => Err(message),
            // A pager or `head` has seen enough.
            Err(ChangesError::Output(error))
                if error.kind() == ErrorKind::BrokenPipe && options.format != ChangesFormat::Resp =>
            {
                Ok(())
            }
            Err(ChangesError::Output(error)) => Err(format!("Can't write the changes: {}", reason(&error))),
        }
    }

    fn choose_range(&mut self, config: &Config, options: &ChangesOptions) -> Result<Range<Position>, String> {
        self.scan(config, options.from.map_or(Selection::None, |from| self.selection_for(from)));
        self.scan(config, self.selection_for(options.until));
        // Any other start has already selected all generations that follow it.
        if options.from.is_none_or(|from| from.unix_time().is_some()) {
            let first = options.from.and_then(Point::unix_time).unwrap_or(i64::MIN);
            self.scan(config, Selection::Times { first, last: options.until.unix_time().unwrap_or(i64::MAX) });
        }
        let start = match options.from {
            Some(from) => self.locate(from, options.format)?.end,
            None => Position::default(),
        };
        let end = self.locate(options.until, options.format)?.start;
        if start > end {
            return Err("--from is later than --until.".to_owned());
        }
        Ok(start..end)
    }

    /// Returns the positions just before and just after a point. They differ for a flush.
    fn locate(&self, point: Point, format: ChangesFormat) -> Result<Range<Position>, String> {
        let position = match point {
            Point::LastFlush => return self.last_flush().map(|flush| flush.position..flush.end),
            Point::Flush(number) => return self.flush(number).map(|flush| flush.position..flush.end),
            Point::Sync(number) => self.full_sync(number)?.position,
            Point::End => self.end(),
            Point::Time { .. } if self.timeline.timestamps.is_empty() => return Err(NO_PERIODS.to_owned()),
            // A search for a mistake may begin before the history does.
            Point::Time { time, period: None } if format != ChangesFormat::Resp && !self.timeline.covers(time.unix) => {
                (self.report)(&format!("Note: these files do not cover {time}."));
                let next = self.timeline.timestamps.iter().find(|(timestamp, _)| *timestamp >= time.unix);
                next.map_or(self.end(), |(_, position)| *position)
            }
            Point::Time { time, period } => self.position_at(time.unix, period)?,
        };
        Ok(position..position)
    }

    /// Returns the error that follows the output of an incomplete range. A replay fails at once, because its output
    /// would be applied.
    fn check_range(&self, range: &Range<Position>, options: &ChangesOptions) -> Result<Option<String>, String> {
        let is_for_replay = options.format == ChangesFormat::Resp;
        let incompleteness = self
            .cause_of_missing_writes(range, options.from, options.until)
            .map(|cause| format!("Writes of this range may be missing, because {cause}. Use another node's files."));
        if is_for_replay && let Some(error) = incompleteness {
            return Err(error);
        }
        if let Some(flush) = self.timeline.flushes.iter().find(|flush| is_for_replay && range.contains(&flush.position))
        {
            let flush = describe_flush(flush);
            if options.pattern.is_some() {
                return Err(format!("The range contains the {flush}, which --pattern cannot limit. Begin after it."));
            }
            (self.report)(&format!("Warning: the output contains the {flush}."));
        }
        Ok(incompleteness)
    }

    pub(super) fn cause_of_missing_writes(
        &self,
        range: &Range<Position>,
        from: Option<Point>,
        until: Point,
    ) -> Option<String> {
        let mut syncs = self.timeline.full_syncs.iter();
        if let Some(sync) = syncs.find(|sync| range.start < sync.position && sync.position < range.end) {
            return Some(format!("a full sync replaced the data at {}", local_time(sync.time)));
        }
        for (&number, generation) in self.scanned.range(range.start.generation..=range.end.generation) {
            if generation.is_damaged && generation.scanner.end <= range.end {
                return Some("a file is damaged".to_owned());
            }
            let begins_with_sync = number == range.start.generation && matches!(from, Some(Point::Sync(_)));
            let is_continued = self.scanned.get(&(number + 1)).is_some_and(|next| next.continues(generation));
            if number < range.end.generation && !is_continued && !begins_with_sync {
                return Some(format!("the history has a gap before {}", local_time(self.history[number].last)));
            }
        }
        let is_behind = self.current.in_use_at.is_some() && self.scanned[&self.history.len()].scanner.ends_in_gap;
        (is_behind && until == Point::End).then(|| "the server has lost its master or has stopped its AOF".to_owned())
    }
}
