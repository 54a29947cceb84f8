//! `redis-server --recover`: writes the data of an earlier time, from an AOF and its history, to a snapshot.
//!
//! A first pass scans the files for timestamps and flushes, and this module chooses where to stop. `dataset` then loads
//! one generation up to that position.
//!
//! Invariants: the input is only read. A time that the files do not determine is an error.
//!
//! Counterpart in C Redis: none.

mod dataset;
mod generation;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::aof::timeline::{Event, Flush, FlushScope, Position, Scanner, Timeline};
use crate::base::date::ZonedTime;
use crate::config::Config;
use crate::server::Server;
use crate::sys::clock;
use crate::sys::log::local_offset;
use generation::{Generation, find_manifest};

/// The time between two progress lines of the scan.
const PROGRESS_NS: u64 = 3_000_000_000;
const SECONDS_PER_HOUR: i64 = 3600;

/// The value of `--until`. Flushes and periods are numbered from 1, as in the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    LastFlush,
    Flush(usize),
    Time { time: ZonedTime, period: Option<usize> },
    End,
}

#[derive(Clone, Copy)]
struct RecoveryPoint {
    position: Position,
    /// The Unix time, if it is known.
    time: Option<i64>,
    /// The databases that must have keys. If they are empty, the flush at this point has probably repeated another one.
    expects_keys_in: Option<FlushScope>,
}

/// Prints a line. A closed pipe does not end the recovery.
fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn local_time(unix: i64) -> ZonedTime {
    ZonedTime { unix, offset: local_offset(unix) }
}

fn describe_flush(flush: &Flush) -> String {
    let time = flush.time.map_or("an unknown time".to_owned(), |time| local_time(time).to_string());
    match flush.scope {
        FlushScope::All => format!("FLUSHALL at {time}"),
        FlushScope::Database(db) => format!("FLUSHDB of database {db} at {time}"),
    }
}

/// An AOF and its history, after the first pass.
pub struct ScannedAof {
    manifest: PathBuf,
    /// The manifests of the replaced generations, oldest first.
    history: Vec<PathBuf>,
    /// This generation stays open, because a rewrite may replace it at any time.
    current: Generation,
    timeline: Timeline,
    end: Position,
    is_damaged: bool,
    has_unscanned_generations: bool,
}

impl ScannedAof {
    /// Scans as many generations as `until` requires, newest first.
    pub fn scan(input: &Path, config: &Config, until: Option<Until>) -> Result<ScannedAof, String> {
        let manifest = find_manifest(input)?;
        let current = Generation::open(&manifest)?;
        let history = current.predecessors(&manifest);
        let renames = config.rename_command.iter().filter_map(|line| line.words.first_chunk());
        let renames: Vec<_> = renames.map(|[original, new]| (new.to_vec(), original.to_vec())).collect();
        let mut scanners = Vec::new();
        let mut is_damaged = false;
        let mut reported_at = clock::monotonic_ns();
        for number in (0..=history.len()).rev() {
            let mut scanner = Scanner::new(renames.clone());
            let scanned = match history.get(number) {
                Some(path) => Generation::open(path).and_then(|older| older.scan(number, &mut scanner, config)),
                None => current.scan(number, &mut scanner, config),
            };
            if let Err(error) = scanned {
                print_line(format_args!("Warning: {error}. The writes from there to the next rewrite are unknown."));
                is_damaged = true;
            }
            let has_flush = scanner.events.iter().any(|(_, event)| matches!(event, Event::Flush(_)));
            scanners.push(scanner);
            if until == Some(Until::End) || until == Some(Until::LastFlush) && has_flush {
                break;
            }
            if clock::monotonic_ns() - reported_at > PROGRESS_NS {
                log::info!("Scanned {} of {} generations of the AOF", scanners.len(), history.len() + 1);
                reported_at = clock::monotonic_ns();
            }
        }
        let mut timeline = Timeline::default();
        for scanner in scanners.iter().rev() {
            timeline.extend(&scanner.events);
        }
        let has_unscanned_generations = scanners.len() <= history.len();
        Ok(ScannedAof {
            manifest,
            history,
            current,
            timeline,
            end: scanners[0].end,
            is_damaged,
            has_unscanned_generations,
        })
    }

    pub fn print_listing(&self) {
        let Timeline { periods, flushes } = &self.timeline;
        print_line(if periods.is_empty() { NO_PERIODS } else { "Covered periods:" });
        for (number, period) in (1..).zip(periods) {
            print_line(format_args!("  {number}: {} to {}", local_time(period.first), local_time(period.last)));
        }
        print_line(if flushes.is_empty() { "No flushes." } else { "Flushes:" });
        for (number, flush) in (1..).zip(flushes) {
            print_line(format_args!("  flush-{number}: {}", describe_flush(flush)));
        }
    }

    /// Writes the data at `until` to `output`. `srv` must be empty and have no persistence of its own.
    pub fn recover(self, srv: &mut Server, until: Until, memory_limit: u64, output: &Path) -> Result<(), String> {
        let point = self.choose_point(until)?;
        let reserved_bytes = self.current.reserved_bytes(&self.manifest, output);
        let generation = match self.history.get(point.position.generation) {
            Some(manifest) => Generation::open(manifest)?,
            None => self.current,
        };
        dataset::rebuild(srv, &generation, point, memory_limit, output, reserved_bytes)
    }

    fn choose_point(&self, until: Until) -> Result<RecoveryPoint, String> {
        let flushes = &self.timeline.flushes;
        let flush = match until {
            Until::Time { time, period } => {
                print_line(format_args!("Recovering the data as of {time} (Unix time {}).", time.unix));
                let position = self.position_at(time.unix, period)?;
                return Ok(RecoveryPoint { position, time: Some(time.unix), expects_keys_in: None });
            }
            Until::LastFlush | Until::End if self.is_damaged => {
                return Err("The AOF is damaged. Run without --until, and choose a listed time or flush.".to_owned());
            }
            Until::End => return Ok(RecoveryPoint { position: self.end, time: None, expects_keys_in: None }),
            Until::LastFlush => flushes.last().ok_or(
                "The AOF contains no flush. Without aof-history-seconds, a rewrite removes it; another node may still \
                 have it. If the command is renamed, pass --config.",
            )?,
            Until::Flush(number) => {
                flushes.get(number - 1).ok_or(format!("There is no flush-{number}. Run without --until for a list."))?
            }
        };
        print_line(format_args!("Recovering the data just before the {}.", describe_flush(flush)));
        let mut expects_keys_in = None;
        if until == Until::LastFlush {
            self.warn_of_other_flushes(flush);
            expects_keys_in = (flushes.len() > 1 || self.has_unscanned_generations).then_some(flush.scope);
        }
        Ok(RecoveryPoint { position: flush.position, time: flush.time, expects_keys_in })
    }

    /// Prints the reasons why `last` may not be the flush that the user means.
    fn warn_of_other_flushes(&self, last: &Flush) {
        if let [.., previous, _] = &self.timeline.flushes[..] {
            print_line(format_args!(
                "Warning: the snapshot lacks the keys that the earlier {} removed. Run without --until for a list.",
                describe_flush(previous)
            ));
        } else if self.has_unscanned_generations {
            print_line("Older files may contain earlier flushes. Run without --until for a list.");
        }
        let Some(time) = last.time else { return };
        let hours = (clock::wall_us() / 1_000_000).saturating_sub(time) / SECONDS_PER_HOUR;
        if hours > 0 {
            print_line(format_args!("Warning: the last flush in these files is over {hours} h old."));
        }
        if self.timeline.periods.iter().any(|period| period.first > time.saturating_add(1)) {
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
        let positions: Vec<Position> = periods.iter().filter_map(|period| period.position_at(time)).collect();
        match positions[..] {
            [position] => Ok(position),
            [] if periods.is_empty() => Err(NO_PERIODS.to_owned()),
            [] => {
                let nearest: Vec<String> =
                    self.timeline.nearest(time).map(|time| local_time(time).to_string()).collect();
                Err(format!("That time is not covered. Nearest covered: {}.", nearest.join(" and ")))
            }
            _ => {
                self.print_listing();
                Err("The server's clock was set back, so that time occurred more than once. Add --period NUMBER."
                    .to_owned())
            }
        }
    }
}

const NO_PERIODS: &str = "No time is covered. Recovery by time needs aof-history-seconds or aof-timestamp-enabled.";
