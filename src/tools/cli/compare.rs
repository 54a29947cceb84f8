//! `--compare`, which finds the differences between the data of a source and a target.
//!
//! Scans the source and compares the fingerprints of each key, then scans the target for keys that the source lacks.
//! The target's copy is read before and after the source's, and the target catches up in between. If both readings
//! agree, they show the key at the offset at which the source was read. Any other key is a suspect, and is read again.
//!
//! Invariants: only reads. Memory use does not depend on the number of keys.
//!
//! Counterpart in C Redis: none.

mod fingerprint;
mod follower;
mod report;
mod script_keys;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use super::CliError;
use super::definitions::Definitions;
use super::deployment::{BATCH_KEYS, Batch, Failure, KnownNodes, Pair};
use super::format::Output;
use super::options::Options;
use super::progress::Progress;
pub use fingerprint::{Fingerprint, Mismatch, Reader};
pub use follower::Follower;
use follower::Observer;
pub use report::Report;
use report::{Finding, Subject};
pub use script_keys::ScriptKeys;

/// The exit code if the data may or may not be equal.
pub const CANNOT_COMPARE: i32 = 2;

/// The suspects are checked again as soon as there are this many.
const SUSPECTS_MAX: usize = 10_000;
/// A suspect is reported once the target's copy has been wrong and unchanged in this many consecutive checks.
const STABLE_CHECKS: u32 = 6;
/// The number of checks after which a suspect that keeps changing is given up.
const CHECKS_MAX: u32 = 15;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// After this time, the suspects that keep changing are given up early.
const CHECKS_TIME: Duration = Duration::from_secs(5);
/// Suspects are read in smaller batches, so that fewer of them change meanwhile.
const SUSPECT_BATCH_KEYS: usize = 512;
/// A larger suspect is read from the source again only after its copy has stopped changing.
const LARGE_KEY_BYTES: u64 = 256 << 10;

pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut pair = Pair::open(options, &mut KnownNodes::default())?;
    pair.narrow_to_shard()?;
    pair.check_distinct()?;
    let mut observer = Observer::new(&mut pair)?;
    let report = compare(options, &mut pair, &mut observer, true)?;
    let is_json = matches!(options.output, Output::Json | Output::QuotedJson);
    writeln!(io::stdout(), "{}", if is_json { report.json() } else { report.text(options.style.charset) })?;
    Ok(report.exit_code())
}

/// Compares all data. `has_delivery_counts` says whether pending entries must have been delivered equally often.
pub fn compare(
    options: &Options,
    pair: &mut Pair<'_>,
    follower: &mut dyn Follower,
    has_delivery_counts: bool,
) -> Result<Report, Failure> {
    let mut comparison = Comparison::new(options, pair, follower, has_delivery_counts);
    comparison.compare_definitions()?;
    comparison.compare_keys()?;
    let report = comparison.report;
    // A scan misses the keys that move to a master that it has finished.
    pair.source.check_layout()?;
    pair.target.check_layout()?;
    Ok(report)
}

/// Compares `keys` while the source accepts writes. The report's `busy_keys` are those that changed meanwhile.
pub fn compare_running(
    options: &Options,
    pair: &mut Pair<'_>,
    follower: &mut dyn Follower,
    keys: &[BusyKey],
) -> Result<Report, Failure> {
    let mut comparison = Comparison::new(options, pair, follower, false);
    for keys in keys.chunk_by(|first, second| first.db == second.db) {
        let (db, names) = (keys[0].db, keys.iter().map(|busy| busy.key.as_slice()).collect::<Vec<_>>());
        let mut differing = Vec::new();
        for (busy, reading) in keys.iter().zip(comparison.check(db, &names)?) {
            if reading.has_changed || matches!(reading.mismatch, Some(Mismatch::NotComparable(_))) {
                comparison.report.busy_keys.push(busy.clone());
            } else if reading.mismatch.is_some() {
                differing.push(busy.key.clone());
            }
        }
        if !differing.is_empty() {
            comparison.check_batch(Batch { db, keys: differing })?;
        }
    }
    comparison.resolve_suspects()?;
    Ok(comparison.report)
}

/// A key that changed too often to be compared.
#[derive(Clone)]
pub struct BusyKey {
    pub db: u64,
    pub key: Vec<u8>,
    pub bytes: u64,
}

/// Compares `keys` once. The result is valid only if the source's writes have stopped and the target has caught up.
pub fn compare_stopped(options: &Options, pair: &mut Pair<'_>, keys: &[BusyKey]) -> Result<Report, Failure> {
    let (reader, tolerance) = (Reader::new(false), options.source.ttl_tolerance_ms);
    let mut report = Report::new(options.source.max_differences);
    for db in keys.iter().map(|busy| busy.db).collect::<BTreeSet<_>>() {
        let names: Vec<&[u8]> = keys.iter().filter(|busy| busy.db == db).map(|busy| busy.key.as_slice()).collect();
        let targets = reader.read(&mut pair.target, &mut pair.source, db, &names, &[])?;
        let sources = reader.read(&mut pair.source, &mut pair.target, db, &names, &targets)?;
        for (at, (source, target)) in sources.iter().zip(&targets).enumerate() {
            let Some(mismatch) = source.mismatch(target, tolerance) else { continue };
            // Keys go on expiring while the writes are stopped.
            let is_expiring = reader.is_expiring(source, tolerance) || reader.is_expiring(target, tolerance);
            let mismatch = (!is_expiring).then_some(mismatch);
            report.add(Finding { subject: Subject::Key(db), name: names[at].to_vec(), mismatch });
        }
    }
    report.keys = keys.len() as u64;
    Ok(report)
}

/// The result of one check of a key.
struct Reading {
    /// The target's later fingerprint.
    target: Fingerprint,
    mismatch: Option<Mismatch>,
    /// Whether the key has changed during the check, so that `mismatch` proves nothing.
    has_changed: bool,
}

impl Reading {
    fn is_equal(&self) -> bool {
        self.mismatch.is_none() && !self.has_changed
    }
}

/// A key that no check has shown to be equal so far.
struct Suspect {
    db: u64,
    key: Vec<u8>,
    /// The target's latest fingerprint.
    target: Fingerprint,
    /// Whether the types have differed in every check.
    has_other_type: bool,
    /// The number of consecutive checks in which the target's copy was wrong and unchanged.
    stable_checks: u32,
}

struct Comparison<'a, 'b> {
    pair: &'a mut Pair<'b>,
    follower: &'a mut dyn Follower,
    reader: Reader,
    tolerance_ms: u64,
    suspects: Vec<Suspect>,
    report: Report,
}

impl<'a, 'b> Comparison<'a, 'b> {
    fn new(
        options: &Options,
        pair: &'a mut Pair<'b>,
        follower: &'a mut dyn Follower,
        has_delivery_counts: bool,
    ) -> Self {
        Comparison {
            pair,
            follower,
            reader: Reader::new(has_delivery_counts),
            tolerance_ms: options.source.ttl_tolerance_ms,
            suspects: Vec::new(),
            report: Report::new(options.source.max_differences),
        }
    }

    fn compare_keys(&mut self) -> Result<(), Failure> {
        // The scan covers the scripts that have run so far.
        self.follower.take_script_keys();
        let mut scan = self.pair.source.start_scan()?;
        let mut progress = Progress::new(scan.total);
        while !self.report.is_full()
            && let Some(batch) = self.pair.source.next_batch(&mut scan)?
        {
            self.report.keys += batch.keys.len() as u64;
            self.check_batch(batch)?;
            progress.show(self.report.keys, "comparing");
        }
        drop(progress);
        let mut scan = self.pair.target.start_scan()?;
        let (mut progress, mut done) = (Progress::new(scan.total), 0);
        while !self.report.is_full()
            && let Some(mut batch) = self.pair.target.next_batch(&mut scan)?
        {
            done += batch.keys.len() as u64;
            if self.pair.source.try_select(batch.db)? {
                batch.keys.iter().for_each(|key| self.pair.source.queue(key, &[b"TYPE", key]));
                let mut kinds = self.pair.source.exchange()?.into_iter();
                batch.keys.retain(|_| kinds.next().is_some_and(|kind| kind.text().is_none_or(|kind| kind == b"none")));
            }
            self.check_batch(batch)?;
            progress.show(done, "looking for extra keys");
        }
        self.check_script_keys()?;
        self.resolve_suspects()
    }

    fn check_script_keys(&mut self) -> Result<(), Failure> {
        let mut keys = self.follower.take_script_keys();
        self.suspects.iter().for_each(|suspect| keys.remove(suspect.db, &suspect.key));
        self.report.changing += keys.omitted;
        keys.into_batches().into_iter().try_for_each(|batch| self.check_batch(batch))
    }

    fn read_target(&mut self, db: u64, keys: &[&[u8]]) -> Result<Vec<Fingerprint>, Failure> {
        self.reader.read(&mut self.pair.target, &mut self.pair.source, db, keys, &[])
    }

    fn check(&mut self, db: u64, keys: &[&[u8]]) -> Result<Vec<Reading>, Failure> {
        let earlier = self.read_target(db, keys)?;
        let sources = self.reader.read(&mut self.pair.source, &mut self.pair.target, db, keys, &earlier)?;
        self.follower.keep_up(self.pair)?;
        let mut readings = Vec::new();
        for (at, target) in self.read_target(db, keys)?.into_iter().enumerate() {
            let mismatch = sources[at].mismatch(&target, self.tolerance_ms);
            // A key can also change and change back between the two readings of the target.
            let is_explained = self.follower.is_changing(keys[at]) || self.reader.is_expiring(&sources[at], 0);
            let has_changed =
                !earlier[at].is_unchanged(&target, self.tolerance_ms) || (mismatch.is_some() && is_explained);
            if mismatch == Some(Mismatch::Ttl) && !has_changed {
                self.follower.correct_ttl(db, keys[at]);
            }
            readings.push(Reading { target, mismatch, has_changed });
        }
        Ok(readings)
    }

    fn check_batch(&mut self, Batch { db, keys }: Batch) -> Result<(), Failure> {
        let readings = self.check(db, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        for (key, reading) in keys.into_iter().zip(readings).filter(|(_, reading)| !reading.is_equal()) {
            let has_other_type = reading.mismatch == Some(Mismatch::Type);
            self.suspects.push(Suspect { db, key, target: reading.target, has_other_type, stable_checks: 0 });
        }
        if self.suspects.len() >= SUSPECTS_MAX { self.resolve_suspects() } else { Ok(()) }
    }

    /// Checks the suspects until each one is equal or reported.
    fn resolve_suspects(&mut self) -> Result<(), Failure> {
        let begun = Instant::now();
        for check in 1..=CHECKS_MAX {
            if self.suspects.is_empty() || self.report.is_full() {
                break;
            }
            if check > 1 {
                thread::sleep(CHECK_INTERVAL);
            }
            self.follower.catch_up(self.pair)?;
            let mut remaining = std::mem::take(&mut self.suspects);
            while let Some(db) = remaining.first().map(|suspect| suspect.db) {
                let len = remaining.iter().take(SUSPECT_BATCH_KEYS).take_while(|suspect| suspect.db == db).count();
                self.recheck(db, remaining.drain(..len).collect())?;
            }
            let is_late = check > 2 && begun.elapsed() > CHECKS_TIME;
            for suspect in std::mem::take(&mut self.suspects) {
                if check == CHECKS_MAX || (is_late && suspect.stable_checks == 0) {
                    self.give_up(suspect);
                } else {
                    self.suspects.push(suspect);
                }
            }
        }
        Ok(())
    }

    /// Clears, reports or keeps each suspect of `batch`.
    fn recheck(&mut self, db: u64, batch: Vec<Suspect>) -> Result<(), Failure> {
        let mut due = Vec::new();
        for suspect in batch {
            if suspect.target.bytes > LARGE_KEY_BYTES {
                let target = self.read_target(db, &[&suspect.key])?.remove(0);
                if self.follower.is_changing(&suspect.key) || !suspect.target.is_unchanged(&target, self.tolerance_ms) {
                    self.suspects.push(Suspect { target, stable_checks: 0, ..suspect });
                    continue;
                }
            }
            due.push(suspect);
        }
        let readings = self.check(db, &due.iter().map(|suspect| suspect.key.as_slice()).collect::<Vec<_>>())?;
        for (mut suspect, reading) in due.into_iter().zip(readings).filter(|(_, reading)| !reading.is_equal()) {
            let is_stable = !reading.has_changed && suspect.target.is_unchanged(&reading.target, self.tolerance_ms);
            suspect.stable_checks = if is_stable { suspect.stable_checks + 1 } else { 0 };
            suspect.has_other_type &= reading.mismatch == Some(Mismatch::Type);
            if suspect.stable_checks >= STABLE_CHECKS {
                self.report.add(Finding { subject: Subject::Key(db), name: suspect.key, mismatch: reading.mismatch });
            } else {
                self.suspects.push(Suspect { target: reading.target, ..suspect });
            }
        }
        Ok(())
    }

    /// Reports a suspect that keeps changing.
    fn give_up(&mut self, Suspect { db, key, target, has_other_type, .. }: Suspect) {
        let busy_keys = &mut self.report.busy_keys;
        let is_wanted = target.bytes <= LARGE_KEY_BYTES && busy_keys.len() < BATCH_KEYS;
        if is_wanted && !busy_keys.iter().any(|busy| busy.db == db && busy.key == key) {
            busy_keys.push(BusyKey { db, key: key.clone(), bytes: target.bytes });
        }
        let mismatch = has_other_type.then_some(Mismatch::Type);
        self.report.add(Finding { subject: Subject::Key(db), name: key, mismatch });
    }

    /// Reports the definitions that differ before and after the target has had time to catch up.
    fn compare_definitions(&mut self) -> Result<(), Failure> {
        let mut findings = self.differing_definitions()?;
        if !findings.is_empty() {
            thread::sleep(CHECK_INTERVAL);
            self.follower.catch_up(self.pair)?;
            let later = self.differing_definitions()?;
            findings.retain(|finding| later.contains(finding));
        }
        findings.into_iter().for_each(|finding| self.report.add(finding));
        Ok(())
    }

    fn differing_definitions(&mut self) -> Result<Vec<Finding>, Failure> {
        let sources = Definitions::of_masters(&mut self.pair.source)?;
        let targets = Definitions::of_masters(&mut self.pair.target)?;
        let (source, target) = (Definitions::union(&sources), Definitions::union(&targets));
        let mut unreadable = source.unreadable;
        unreadable.extend(target.unreadable);
        let mut findings = Vec::new();
        for id in source.commands.keys().chain(target.commands.keys()).collect::<BTreeSet<_>>() {
            // Each master of the target must agree with some master of the source.
            let is_known = |found| sources.iter().any(|master| master.commands.get(id) == found);
            let odd = targets.iter().map(|master| master.commands.get(id)).find(|found| !is_known(*found));
            let mismatch = match odd {
                _ if unreadable.contains_key(&id.0) => continue,
                _ if !source.commands.contains_key(id) => Mismatch::Extra,
                _ if !target.commands.contains_key(id) => Mismatch::Missing,
                Some(None) => Mismatch::Missing,
                Some(Some(_)) => Mismatch::Value,
                None => continue,
            };
            findings.push(Finding { subject: Subject::Definition(id.0), name: id.1.clone(), mismatch: Some(mismatch) });
        }
        findings.extend(unreadable.into_iter().map(|(class, error)| Finding {
            subject: Subject::Definition(class),
            name: b"*".to_vec(),
            mismatch: Some(Mismatch::NotComparable(error)),
        }));
        Ok(findings)
    }
}
