//! Maps times, flushes and full syncs to the positions in AOF files at which a recovery must stop.
//!
//! The data *at* second T is the result of all commands with a timestamp before T. It is known if two consecutive
//! timestamp annotations enclose T, with no [`GAP`] between them.
//!
//! Invariants: no position lies inside a transaction. A script's writes are a transaction in the AOF.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeSet;
use std::io::Read;

use redstart_base::num;

use super::{Annotation, Chunk, ReadError, Reader};

/// The annotation that says that the data between the previous timestamp and the next one is unknown. Redis skips it.
pub const GAP: &[u8] = b"#GAP";
/// The annotation that ends an AOF whose server keeps running, so that later writes may be in no file.
pub const STOP: &str = "#STOP";
/// Begins the annotation that follows the last write before a full sync. Its value is the Unix time.
pub const SYNC_PREFIX: &str = "#SYNC:";
/// Begins the annotation that says that the node has been out of contact with its shard since this Unix time.
pub const ABSENT_PREFIX: &str = "#ABSENT:";
/// Begins the annotation that follows a master's [`GAP`]. Since this Unix time, the node has run its writes as a master.
pub const MASTER_PREFIX: &str = "#MASTER:";

/// A byte of one file of a generation. A generation is a base file with its INCR files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub generation: usize,
    pub file: usize,
    pub offset: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Timestamp(i64),
    Gap,
    Stop,
    /// `end` is the offset after the command, or after the transaction that contains it.
    Flush {
        scope: FlushScope,
        end: u64,
    },
    FullSync(i64),
    AbsentSince(i64),
}

impl Event {
    fn of(annotation: Annotation<'_>) -> Option<Event> {
        if annotation.line == GAP {
            return Some(Event::Gap);
        }
        if annotation.line == STOP.as_bytes() {
            return Some(Event::Stop);
        }
        let time_after = |prefix: &str| num::parse_i64(annotation.line.strip_prefix(prefix.as_bytes())?);
        annotation
            .timestamp()
            .map(Event::Timestamp)
            .or_else(|| time_after(SYNC_PREFIX).map(Event::FullSync))
            .or_else(|| time_after(ABSENT_PREFIX).map(Event::AbsentSince))
    }

    /// Returns the time of a timestamp annotation.
    pub fn timestamp(&self) -> Option<i64> {
        if let Event::Timestamp(time) = self { Some(*time) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushScope {
    All,
    /// A transaction can flush several databases.
    Databases(BTreeSet<u64>),
}

impl FlushScope {
    fn add(&mut self, db: u64) {
        if let FlushScope::Databases(databases) = self {
            databases.insert(db);
        }
    }
}

/// Returns the original name of a command that may have been renamed.
pub type ResolveName = fn(&[u8]) -> Option<&'static str>;

/// Collects the events in the files of one generation.
pub struct Scanner {
    /// The new and the original name of each renamed command.
    renames: Vec<(Vec<u8>, Vec<u8>)>,
    /// Takes the place of `renames` if the new names are not known in advance.
    pub resolve_name: Option<ResolveName>,
    pub events: Vec<(Position, Event)>,
    /// The end of the last complete command, transaction or annotation.
    pub end: Position,
    has_timestamp: bool,
    /// True if a command precedes the first timestamp annotation.
    pub has_undated_commands: bool,
    /// True if neither a command nor a timestamp follows the last gap.
    pub ends_in_gap: bool,
    pub has_restore: bool,
}

impl Scanner {
    pub fn new(renames: Vec<(Vec<u8>, Vec<u8>)>) -> Scanner {
        Scanner {
            renames,
            resolve_name: None,
            events: Vec::new(),
            end: Position::default(),
            has_timestamp: false,
            has_undated_commands: false,
            ends_in_gap: false,
            has_restore: false,
        }
    }

    /// Scans a file whose commands begin at `start`. After an error, only the events before the damage remain.
    pub fn scan(&mut self, mut reader: Reader<impl Read>, start: Position) -> Result<(), ReadError> {
        self.end = start;
        let mut db = 0;
        let mut is_in_transaction = false;
        let mut flush = None;
        loop {
            match reader.next() {
                Ok(Chunk::Commands(commands)) => {
                    self.has_undated_commands |= !self.has_timestamp;
                    self.ends_in_gap = false;
                    for i in 0..commands.len() {
                        let name = self.original_name(commands.arg(i, 0).unwrap_or_default());
                        let is = |command: &str| name.eq_ignore_ascii_case(command.as_bytes());
                        if is("select") {
                            db = commands.arg(i, 1).and_then(num::parse_u64).unwrap_or(db);
                        } else if is("multi") || is("exec") || is("discard") {
                            is_in_transaction = is("multi");
                        } else if is("flushall") {
                            flush = Some(FlushScope::All);
                        } else if is("flushdb") {
                            flush.get_or_insert(FlushScope::Databases(BTreeSet::new())).add(db);
                        } else if is("restore") {
                            self.has_restore = true;
                        }
                        if !is_in_transaction {
                            let end = commands.end(i);
                            self.complete(flush.take().map(|scope| Event::Flush { scope, end }), end);
                        }
                    }
                }
                // Redis may write a timestamp inside a transaction. It then applies from the start of the transaction.
                Ok(Chunk::Annotation(annotation)) => {
                    self.has_timestamp |= annotation.timestamp().is_some();
                    let event = Event::of(annotation);
                    if matches!(event, Some(Event::Gap | Event::Timestamp(_))) {
                        self.ends_in_gap = event == Some(Event::Gap);
                    }
                    self.complete(event, if is_in_transaction { self.end.offset } else { reader.offset() });
                }
                Ok(Chunk::End) => return Ok(()),
                Err(error) => {
                    // The reader may have returned commands before it reached their checksum.
                    if let ReadError::Damaged(damage) = &error {
                        let damaged = Position { offset: damage.from, ..start };
                        self.events.retain(|(position, _)| *position < damaged);
                        self.end = self.end.min(damaged);
                    }
                    return Err(error);
                }
            }
        }
    }

    fn original_name<'a>(&'a self, name: &'a [u8]) -> &'a [u8] {
        if let Some(resolve) = self.resolve_name {
            return resolve(name).map_or(name, str::as_bytes);
        }
        self.renames.iter().find(|(new, _)| new.eq_ignore_ascii_case(name)).map_or(name, |(_, original)| original)
    }

    /// Records the event, if any, of the item that ends at `offset`.
    fn complete(&mut self, event: Option<Event>, offset: u64) {
        if let Some(event) = event {
            self.events.push((self.end, event));
        }
        self.end.offset = offset;
    }
}

/// A range of Unix seconds, each of which can be recovered.
#[derive(Clone, Debug)]
pub struct Period {
    pub first: i64,
    pub last: i64,
    /// True if the node was out of contact, so that its shard may have had other data.
    pub is_absence: bool,
    /// The timestamp annotations, in ascending order.
    timestamps: Vec<(i64, Position)>,
}

impl Period {
    /// Returns where the data at `time` ends, if this period covers that time.
    pub fn position_at(&self, time: i64) -> Option<Position> {
        let index = self.timestamps.partition_point(|(timestamp, _)| *timestamp < time);
        self.timestamps.get(index).filter(|_| (self.first..=self.last).contains(&time)).map(|(_, position)| *position)
    }
}

#[derive(Debug)]
pub struct Flush {
    pub scope: FlushScope,
    pub time: Option<i64>,
    /// The start of the command, or of the transaction that contains it.
    pub position: Position,
    /// The end of that command or transaction.
    pub end: Position,
}

#[derive(Debug)]
pub struct FullSync {
    pub time: i64,
    /// The end of the data that the sync has replaced.
    pub position: Position,
}

/// The periods and the events in the order of the log. Periods overlap if the clock was set back.
#[derive(Debug, Default)]
pub struct Timeline {
    pub periods: Vec<Period>,
    pub flushes: Vec<Flush>,
    pub full_syncs: Vec<FullSync>,
    /// All timestamp annotations, including those that belong to no period.
    pub timestamps: Vec<(i64, Position)>,
}

impl Timeline {
    /// Adds the events of the next generation.
    pub fn extend(&mut self, events: &[(Position, Event)]) {
        let mut time = None;
        for &(position, ref event) in events {
            match *event {
                Event::Gap | Event::Stop => time = None,
                Event::Flush { ref scope, end } => {
                    let end = Position { offset: end, ..position };
                    self.flushes.push(Flush { scope: scope.clone(), time, position, end });
                }
                Event::FullSync(time) => self.full_syncs.push(FullSync { time, position }),
                Event::AbsentSince(last_contact) => self.mark_absence(last_contact),
                Event::Timestamp(next) => {
                    if let Some(previous) = time.filter(|previous| *previous < next) {
                        self.cover(previous, next, position);
                    }
                    self.timestamps.push((next, position));
                    time = Some(next);
                }
            }
        }
    }

    fn cover(&mut self, previous: i64, next: i64, position: Position) {
        match self.periods.last_mut() {
            Some(period) if period.last == previous && !period.is_absence => {
                period.last = next;
                period.timestamps.push((next, position));
            }
            _ => self.periods.push(Period {
                first: previous + 1,
                last: next,
                is_absence: false,
                timestamps: vec![(next, position)],
            }),
        }
    }

    /// Turns the times after `last_contact` at the end of the log into periods of absence.
    fn mark_absence(&mut self, last_contact: i64) {
        for index in (0..self.periods.len()).rev() {
            let period = &mut self.periods[index];
            if period.first > last_contact {
                period.is_absence = true;
                continue;
            }
            if period.last > last_contact {
                let absence = Period { first: last_contact + 1, is_absence: true, ..period.clone() };
                period.last = last_contact;
                self.periods.insert(index + 1, absence);
            }
            return;
        }
    }

    /// Returns the periods in which the node had the data of its shard.
    pub fn covered(&self) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(|period| !period.is_absence)
    }

    pub fn covers(&self, time: i64) -> bool {
        self.covered().any(|period| period.position_at(time).is_some())
    }

    /// Returns the last covered time before `time` and the first one after it, where they exist.
    pub fn nearest(&self, time: i64) -> impl Iterator<Item = i64> {
        let before = self.covered().map(|period| period.last).filter(|last| *last < time).max();
        let after = self.covered().map(|period| period.first).filter(|first| *first > time).min();
        before.into_iter().chain(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes commands and annotations that are separated by semicolons.
    fn encode(log: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for item in log.split(';') {
            if item.starts_with('#') {
                bytes.extend(format!("{item}\r\n").bytes());
            } else {
                let words: Vec<&[u8]> = item.split(' ').map(str::as_bytes).collect();
                redstart_base::resp::encode::request(&mut bytes, words.into_iter());
            }
        }
        bytes
    }

    fn timeline_of(log: &str) -> Timeline {
        let mut scanner = Scanner::new(vec![(b"wipe".to_vec(), b"FLUSHALL".to_vec())]);
        scanner.scan(Reader::new(&encode(log)[..], 0), Position::default()).unwrap();
        let mut timeline = Timeline::default();
        timeline.extend(&scanner.events);
        timeline
    }

    #[test]
    fn gaps_and_clock_steps_separate_periods() {
        let cases: [(&str, &[(i64, i64)]); 5] = [
            ("DEL a;#TS:10;DEL b", &[]),
            ("#TS:10;#TS:12;#TS:12;#TS:20", &[(11, 20)]),
            ("#TS:10;#TS:12;#GAP;#TS:12;#TS:20", &[(11, 20)]),
            ("#TS:10;#TS:12;#GAP;#TS:15;#TS:20", &[(11, 12), (16, 20)]),
            ("#TS:10;#TS:20;#TS:15;#TS:30", &[(11, 20), (16, 30)]),
        ];
        for (log, expected) in cases {
            let periods: Vec<_> = timeline_of(log).periods.iter().map(|period| (period.first, period.last)).collect();
            assert_eq!(periods, expected, "{log}");
        }
    }

    #[test]
    fn absence_withdraws_the_times_after_the_last_contact() {
        let timeline = timeline_of("#TS:10;#TS:20;#GAP;#TS:22;#TS:25;#GAP;#ABSENT:14;#TS:25;#TS:27");
        let covered: Vec<i64> = (0..30).filter(|time| timeline.covers(*time)).collect();
        assert_eq!(covered, [11, 12, 13, 14, 26, 27]);
        assert_eq!(timeline.periods[1].position_at(15), timeline.periods[0].position_at(14));
    }

    #[test]
    fn positions_are_never_inside_a_transaction() {
        let before = "#TS:10;SELECT 3;DEL a";
        let timeline = timeline_of(&format!("{before};MULTI;DEL b;#TS:12;FLUSHDB;EXEC;WIPE;MULTI;FLUSHALL"));
        let start = Some(Position { offset: encode(before).len() as u64, ..Position::default() });
        assert_eq!([10, 11, 12, 13].map(|time| timeline.periods[0].position_at(time)), [None, start, start, None]);
        assert_eq!(Some(timeline.flushes[0].position), start);
        let scopes: Vec<_> = timeline.flushes.iter().map(|flush| flush.scope.clone()).collect();
        assert_eq!(scopes, [FlushScope::Databases([3].into()), FlushScope::All]);
    }
}
