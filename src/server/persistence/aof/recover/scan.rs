//! The first pass: chooses generations by their names, and scans them for timestamps, flushes and full syncs.

use std::collections::BTreeMap;
use std::path::Path;

use redstart_os::sys::clock;
use redstart_store::aof::timeline::{Event, Position, ResolveName, Scanner, Timeline};
use redstart_store::config::Config;

use super::generation::{Generation, Location, Predecessor};
use super::remote::{self, Listing, Role};

/// The time between two progress lines.
pub(super) const PROGRESS_NS: u64 = 3_000_000_000;

/// The generations to scan in addition to the current one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    None,
    BackToLastFlush,
    /// Those whose names overlap this range of Unix times.
    Times {
        first: i64,
        last: i64,
    },
    All,
}

pub(super) struct ScannedGeneration {
    pub scanner: Scanner,
    pub is_damaged: bool,
}

impl ScannedGeneration {
    /// Returns true if a rewrite has led from `previous` to this generation, so that no write lies between them. A rewrite
    /// ends one INCR file and begins the next with the same timestamp.
    pub fn continues(&self, previous: &ScannedGeneration) -> bool {
        if matches!(previous.scanner.events.last(), Some((_, Event::Stop))) {
            return false;
        }
        let time_in_incr_file = |(position, event): &(Position, Event)| event.timestamp().filter(|_| position.file > 0);
        let first = self.scanner.events.iter().find_map(time_in_incr_file);
        first.is_some() && first == previous.scanner.events.iter().rev().find_map(time_in_incr_file)
    }
}

/// An AOF and its history. Generations are numbered from 0, and the current one is the last.
pub struct AofFiles {
    pub(super) history: Vec<Predecessor>,
    /// This generation stays open, because a rewrite may replace it at any time.
    pub(super) current: Generation,
    pub(super) scanned: BTreeMap<usize, ScannedGeneration>,
    /// The events of the scanned generations.
    pub(super) timeline: Timeline,
    /// Prints a warning or a progress line.
    pub(super) report: fn(&str),
    resolve_name: Option<ResolveName>,
}

impl AofFiles {
    pub fn open(input: &Path) -> Result<AofFiles, String> {
        let current = Generation::open_input(input)?;
        Ok(AofFiles::new(current.predecessors(), current, None))
    }

    /// Opens the first generation of a server's listing, with the listed history.
    pub(super) fn open_listed(listing: Listing) -> Result<AofFiles, String> {
        let current = Generation::listed(listing.generations.first().ok_or("The server no longer has these files.")?)?;
        let history = listing.generations.into_iter().filter_map(|listed| match listed.role {
            Role::History { first, last } => Some(Predecessor { location: Location::Remote(listed), first, last }),
            Role::Current { .. } | Role::PresyncCopy => None,
        });
        Ok(AofFiles::new(history.collect(), current, (!listing.renamed.is_empty()).then_some(remote::original_name)))
    }

    fn new(history: Vec<Predecessor>, current: Generation, resolve_name: Option<ResolveName>) -> AofFiles {
        AofFiles {
            history,
            current,
            scanned: BTreeMap::new(),
            timeline: Timeline::default(),
            report: |line| super::print_line(line),
            resolve_name,
        }
    }

    pub(super) fn with_generation<T, E: From<String>>(
        &self,
        number: usize,
        read: impl FnOnce(&Generation) -> Result<T, E>,
    ) -> Result<T, E> {
        match self.history.get(number).map(|older| &older.location) {
            Some(Location::Manifest(path)) => read(&Generation::open(path)?),
            Some(Location::Remote(listed)) => read(&Generation::listed(listed)?),
            None => read(&self.current),
        }
    }

    /// Scans the selected generations that have not been scanned yet, newest first.
    pub(super) fn scan(&mut self, config: &Config, selection: Selection) {
        let mut reported_at = clock::monotonic_ns();
        let mut has_flush = false;
        for number in (0..=self.history.len()).rev() {
            let is_selected = self.history.get(number).is_none_or(|older| match selection {
                Selection::None => false,
                Selection::BackToLastFlush => !has_flush,
                Selection::Times { first, last } => older.first <= last && first <= older.last,
                Selection::All => true,
            });
            if !is_selected {
                continue;
            }
            if !self.scanned.contains_key(&number) {
                let generation = self.scan_generation(number, config);
                self.scanned.insert(number, generation);
            }
            has_flush |=
                self.scanned[&number].scanner.events.iter().any(|(_, event)| matches!(event, Event::Flush { .. }));
            if clock::monotonic_ns() - reported_at > PROGRESS_NS {
                (self.report)(&format!(
                    "Scanned {} of {} generations of the AOF",
                    self.scanned.len(),
                    self.history.len() + 1
                ));
                reported_at = clock::monotonic_ns();
            }
        }
        self.timeline = Timeline::default();
        for generation in self.scanned.values() {
            self.timeline.extend(&generation.scanner.events);
        }
    }

    fn scan_generation(&self, number: usize, config: &Config) -> ScannedGeneration {
        let renames = config.rename_command.iter().filter_map(|line| line.words.first_chunk());
        let mut scanner = Scanner::new(renames.map(|[original, new]| (new.to_vec(), original.to_vec())).collect());
        scanner.resolve_name = self.resolve_name;
        scanner.end.generation = number;
        let scanned = self.with_generation(number, |generation| generation.scan(number, &mut scanner, config));
        if let Err(error) = &scanned {
            (self.report)(&format!("Warning: {error}. The writes from there to the next rewrite are unknown."));
        }
        ScannedGeneration { scanner, is_damaged: scanned.is_err() }
    }

    /// Returns true if the names show that the clock was set back, so that they do not bound the times in the files.
    pub(super) fn has_unordered_names(&self) -> bool {
        !self.history.is_sorted_by_key(|older| older.last) || self.history.iter().any(|older| older.first > older.last)
    }

    /// Returns the position after the last write.
    pub(super) fn end(&self) -> Position {
        self.scanned[&self.history.len()].scanner.end
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.scanned.values().any(|generation| generation.is_damaged)
    }

    pub(super) fn has_unscanned_generations(&self) -> bool {
        self.scanned.len() <= self.history.len()
    }
}
