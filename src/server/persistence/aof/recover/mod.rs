//! `redis-server --recover`: writes the data of an earlier time, from an AOF and its history, to a snapshot.
//!
//! `scan` reads the timestamps and flushes in the files, and this module chooses where to stop. `dataset` then loads one
//! generation up to that position. With `--changes`, `changes` prints the writes between two positions instead.
//!
//! Invariants: the input is only read. A time that the files do not determine is an error.
//!
//! Counterpart in C Redis: none.

mod changes;
mod dataset;
mod file;
pub(super) mod generation;
mod printer;
mod remote;
mod scan;
pub mod undo;
mod units;

pub use changes::ChangesOptions;
pub use printer::ChangesFormat;
pub use remote::Listing;
pub use scan::AofFiles;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use jiff::tz::TimeZone;
use redstart_base::date::ZonedTime;
use redstart_os::sys::clock;
use redstart_store::aof::timeline::{Flush, FlushScope, FullSync, Position, Timeline};
use redstart_store::config::Config;
use redstart_store::rdb::FLUSHED_DB_FIELD;

use crate::Server;
use scan::Selection;

const SECONDS_PER_HOUR: i64 = 3600;

/// The value of `--from` or `--until`. Flushes, full syncs and periods are numbered from 1, as in the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    LastFlush,
    Flush(usize),
    Sync(usize),
    Time { time: ZonedTime, period: Option<usize> },
    End,
}

impl Point {
    fn unix_time(self) -> Option<i64> {
        if let Point::Time { time, .. } = self { Some(time.unix) } else { None }
    }
}

struct RecoveryPoint {
    position: Position,
    /// The Unix time, if it is known.
    time: Option<i64>,
    /// The databases that must have keys. If they are empty, the flush at this point has probably repeated another one.
    expects_keys_in: Option<FlushScope>,
    /// The databases whose FLUSHDB the recovery undoes.
    flushed_dbs: Vec<u64>,
}

impl RecoveryPoint {
    fn new(position: Position, time: Option<i64>) -> RecoveryPoint {
        RecoveryPoint { position, time, expects_keys_in: None, flushed_dbs: Vec::new() }
    }
}

/// Prints a line. A closed pipe does not end the recovery.
fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Returns the local time zone. It is unknown if `TZ` is invalid, and UTC on a machine that has none, such as a container.
pub fn local_zone() -> TimeZone {
    let is_set = std::env::var_os("TZ").is_some();
    TimeZone::try_system().unwrap_or(if is_set { TimeZone::unknown() } else { TimeZone::UTC })
}

fn local_time(unix: i64) -> ZonedTime {
    ZonedTime::new(unix, &local_zone())
}

fn describe_flush(flush: &Flush) -> String {
    let time = flush.time.map_or("an unknown time".to_owned(), |time| local_time(time).to_string());
    match &flush.scope {
        FlushScope::All => format!("FLUSHALL at {time}"),
        FlushScope::Databases(databases) => {
            let numbers: Vec<String> = databases.iter().map(u64::to_string).collect();
            format!("FLUSHDB of database {} at {time}", numbers.join(" and "))
        }
    }
}

impl AofFiles {
    pub fn print_listing(mut self, config: &Config) {
        self.scan(config, Selection::All);
        let Timeline { periods, flushes, full_syncs, .. } = &self.timeline;
        let print_periods = |is_absence| {
            for (number, period) in (1..).zip(periods).filter(|(_, period)| period.is_absence == is_absence) {
                print_line(format_args!("  {number}: {} to {}", local_time(period.first), local_time(period.last)));
            }
        };
        print_line(if periods.is_empty() { NO_PERIODS } else { "Covered periods:" });
        print_periods(false);
        print_line(if flushes.is_empty() { "No flushes." } else { "Flushes:" });
        for (number, flush) in (1..).zip(flushes) {
            print_line(format_args!("  flush-{number}: {}", describe_flush(flush)));
        }
        if !full_syncs.is_empty() {
            print_line("Full syncs:");
        }
        for (number, sync) in (1..).zip(full_syncs) {
            print_line(format_args!("  sync-{number}: at {}", local_time(sync.time)));
        }
        if periods.iter().any(|period| period.is_absence) {
            print_line("Periods without contact, in which another node may have been the master:");
            print_periods(true);
        }
    }

    /// Writes the data at `until` to `output`. `srv` must be empty and have no persistence of its own.
    pub fn recover(mut self, srv: &mut Server, until: Point, memory_limit: u64, output: &Path) -> Result<(), String> {
        self.scan(&srv.config, self.selection_for(until));
        // The names do not show every covered time, and the error needs the nearest times.
        if until.unix_time().is_some_and(|time| !self.timeline.covers(time)) {
            self.scan(&srv.config, Selection::All);
        }
        let point = self.choose_point(until)?;
        let reserved_bytes = self.current.reserved_bytes(output);
        self.with_generation(point.position.generation, |generation| {
            dataset::rebuild(srv, generation, point, memory_limit, output, reserved_bytes)
        })
    }

    /// Returns the generations that are needed to find `point`. The numbers of the listing depend on all of them.
    fn selection_for(&self, point: Point) -> Selection {
        match point {
            Point::End => Selection::None,
            Point::LastFlush => Selection::BackToLastFlush,
            Point::Time { time, period: None } if !self.has_unordered_names() => {
                Selection::Times { first: time.unix, last: time.unix }
            }
            Point::Time { .. } | Point::Flush(_) | Point::Sync(_) => Selection::All,
        }
    }

    fn choose_point(&self, until: Point) -> Result<RecoveryPoint, String> {
        let flush = match until {
            Point::Time { time, period } => {
                print_line(format_args!("Recovering the data as of {time} (Unix time {}).", time.unix));
                return Ok(RecoveryPoint::new(self.position_at(time.unix, period)?, Some(time.unix)));
            }
            Point::Sync(number) => {
                let sync = self.full_sync(number)?;
                print_line(format_args!("Recovering the data just before the full sync at {}.", local_time(sync.time)));
                return Ok(RecoveryPoint::new(sync.position, Some(sync.time)));
            }
            Point::End => return self.end_point(),
            Point::LastFlush => self.last_flush()?,
            Point::Flush(number) => self.flush(number)?,
        };
        print_line(format_args!("Recovering the data just before the {}.", describe_flush(flush)));
        let mut point = RecoveryPoint::new(flush.position, flush.time);
        if let FlushScope::Databases(databases) = &flush.scope {
            point.flushed_dbs.extend(databases);
        }
        if until == Point::LastFlush {
            self.warn_of_other_flushes(flush);
            let may_repeat_a_flush = self.timeline.flushes.len() > 1 || self.has_unscanned_generations();
            point.expects_keys_in = may_repeat_a_flush.then(|| flush.scope.clone());
        }
        Ok(point)
    }

    fn end_point(&self) -> Result<RecoveryPoint, String> {
        self.require_intact()?;
        let mut point = RecoveryPoint::new(self.end(), None);
        // A recovered snapshot with the later writes appended still undoes the same FLUSHDB.
        if self.current.is_single_file {
            point.flushed_dbs =
                self.current.files[0].aux_values(FLUSHED_DB_FIELD).into_iter().map(|db| db as u64).collect();
        }
        Ok(point)
    }

    fn require_intact(&self) -> Result<(), String> {
        if self.is_damaged() {
            return Err("The AOF is damaged. Run without --until, and choose a listed time or flush.".to_owned());
        }
        Ok(())
    }

    fn last_flush(&self) -> Result<&Flush, String> {
        self.require_intact()?;
        Ok(self.timeline.flushes.last().ok_or(
            "The AOF contains no flush. Without aof-history-seconds, a rewrite removes it; another node may still have \
             it. If the command is renamed, pass --config.",
        )?)
    }

    fn flush(&self, number: usize) -> Result<&Flush, String> {
        let flush = self.timeline.flushes.get(number - 1);
        flush.ok_or(format!("There is no flush-{number}. Run without --until for a list."))
    }

    fn full_sync(&self, number: usize) -> Result<&FullSync, String> {
        let sync = self.timeline.full_syncs.get(number - 1);
        sync.ok_or(format!("There is no sync-{number}. Run without --until for a list."))
    }

    /// Prints the reasons why `last` may not be the flush that the user means.
    fn warn_of_other_flushes(&self, last: &Flush) {
        if let [.., previous, _] = &self.timeline.flushes[..] {
            print_line(format_args!(
                "Warning: the snapshot lacks the keys that the earlier {} removed. Run without --until for a list.",
                describe_flush(previous)
            ));
        } else if self.has_unscanned_generations() {
            print_line("Older files may contain earlier flushes. Run without --until for a list.");
        }
        let Some(time) = last.time else { return };
        let hours = (clock::wall_us() / 1_000_000).saturating_sub(time) / SECONDS_PER_HOUR;
        if hours > 0 {
            print_line(format_args!("Warning: the last flush in these files is over {hours} h old."));
        }
        if self.timeline.covered().any(|period| period.first > time.saturating_add(1)) {
            print_line("Warning: the files have a gap after their last flush. Another node may have a later flush.");
        }
    }

    fn position_at(&self, time: i64, wanted_period: Option<usize>) -> Result<Position, String> {
        let periods = &self.timeline.periods;
        if let Some(number) = wanted_period {
            let position = periods.get(number - 1).and_then(|period| period.position_at(time));
            return position
                .ok_or(format!("Period {number} does not cover that time. Run without --until for a list."));
        }
        let positions: Vec<Position> = self.timeline.covered().filter_map(|period| period.position_at(time)).collect();
        match positions[..] {
            [position] => Ok(position),
            [] if periods.is_empty() => Err(NO_PERIODS.to_owned()),
            [] if periods.iter().any(|period| period.position_at(time).is_some()) => Err(ABSENT.to_owned()),
            [] => {
                let nearest: Vec<String> =
                    self.timeline.nearest(time).map(|time| local_time(time).to_string()).collect();
                Err(format!("That time is not covered. Nearest covered: {}.", nearest.join(" and ")))
            }
            _ => Err(REPEATED_TIME.to_owned()),
        }
    }
}

const NO_PERIODS: &str = "No time is covered. Recovery by time needs aof-history-seconds or aof-timestamp-enabled.";
const ABSENT: &str = "That time is not covered: this node was out of contact, and another one may have been the master. \
    Use that node's files. For this node's own data, add --period NUMBER. Run without --until for a list.";
const REPEATED_TIME: &str = "The server's clock was set back, so that time occurred more than once. Add --period NUMBER. \
    Run without --until for a list.";
