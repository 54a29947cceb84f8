//! `--compare`, which finds the differences between the data of a source and a target.
//!
//! Scans the source and compares the fingerprints of each key, then scans the target for keys that the source lacks. A
//! key that differs is only a suspect, because the target may lag. See `docs/internals/migration.md`.
//!
//! Invariants: only reads. Memory use does not depend on the number of keys.
//!
//! Counterpart in C Redis: none.

mod fingerprint;
mod report;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use super::CliError;
use super::definitions::Definitions;
use super::deployment::{BATCH_KEYS, Batch, Deployment, Failure, Kind, Pair};
use super::format::Output;
use super::options::Options;
use super::progress::Progress;
use fingerprint::{Fingerprint, Mismatch, Reader};
pub use report::Report;
use report::{Finding, Subject};

/// The exit code if the data may or may not be equal.
pub const CANNOT_COMPARE: i32 = 2;

/// The suspects are checked again as soon as there are this many.
const SUSPECTS_MAX: usize = 10_000;
/// A suspect is reported once the target's copy has been wrong and unchanged in this many consecutive checks.
const STABLE_CHECKS: u32 = 6;
/// The number of checks after which a suspect that keeps changing is given up.
const CHECKS_MAX: u32 = 15;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long one check reads a batch of keys that keep changing, and the first check that does so.
const SAMPLING_TIME: Duration = Duration::from_millis(100);
const FIRST_SAMPLING_CHECK: u32 = 3;
/// The longest wait for a target that is a replica of the source, before each check.
const REPLICA_WAIT: Duration = Duration::from_secs(10);

/// What keeps the target up to date during a comparison.
pub trait Follower {
    /// Is called between batches. It may do nothing.
    fn keep_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;

    /// Returns when the target has the writes that the source had acknowledged before the call.
    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;
}

/// The follower of `--compare`, which can only wait, and only if the target is a replica of the source.
struct Observer;

impl Follower for Observer {
    fn keep_up(&mut self, _: &mut Pair<'_>) -> Result<(), Failure> {
        Ok(())
    }

    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        let (source, begun) = (pair.source.masters[0].info("replication")?, Instant::now());
        while pair.target.kind == Kind::Single && begun.elapsed() < REPLICA_WAIT {
            let target = pair.target.masters[0].info("replication")?;
            let is_following = target.text("master_link_status") == "up"
                && target.text("master_replid") == source.text("master_replid");
            if !is_following || target.number("master_repl_offset") >= source.number("master_repl_offset") {
                break;
            }
            thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut pair = Pair::open(options)?;
    pair.check_distinct()?;
    let report = compare(options, &mut pair, &mut Observer, true)?;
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
    let mut comparison = Comparison {
        pair,
        follower,
        reader: Reader::new(has_delivery_counts),
        tolerance_ms: options.source.ttl_tolerance_ms,
        suspects: Vec::new(),
        report: Report::new(options.source.max_differences),
    };
    comparison.compare_definitions()?;
    comparison.compare_keys()?;
    let report = comparison.report;
    // A scan misses the keys that move to a master that it has finished.
    pair.source.check_layout()?;
    pair.target.check_layout()?;
    Ok(report)
}

/// A key whose copies have differed in every check so far, with the latest fingerprints.
struct Suspect {
    db: u64,
    key: Vec<u8>,
    source: Fingerprint,
    target: Fingerprint,
    has_source_changed: bool,
    /// Whether the types have differed in every check.
    has_other_type: bool,
    /// The number of consecutive checks in which the target's copy was unchanged.
    stable_checks: u32,
}

/// Reads the keys of `batch` repeatedly, and returns all fingerprints of each.
fn sample(reader: &Reader, side: &mut Deployment<'_>, batch: &[Suspect]) -> Result<Vec<Vec<Fingerprint>>, Failure> {
    let keys: Vec<&[u8]> = batch.iter().map(|suspect| suspect.key.as_slice()).collect();
    let (begun, mut samples) = (Instant::now(), vec![Vec::new(); keys.len()]);
    while begun.elapsed() < SAMPLING_TIME {
        for (states, state) in samples.iter_mut().zip(reader.read(side, batch[0].db, &keys)?) {
            states.push(state);
        }
    }
    Ok(samples)
}

struct Comparison<'a, 'b> {
    pair: &'a mut Pair<'b>,
    follower: &'a mut dyn Follower,
    reader: Reader,
    tolerance_ms: u64,
    suspects: Vec<Suspect>,
    report: Report,
}

impl Comparison<'_, '_> {
    fn compare_keys(&mut self) -> Result<(), Failure> {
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
        self.resolve_suspects()
    }

    fn read_both(&mut self, db: u64, keys: &[&[u8]]) -> Result<Vec<(Fingerprint, Fingerprint)>, Failure> {
        self.follower.keep_up(self.pair)?;
        let sources = self.reader.read(&mut self.pair.source, db, keys)?;
        Ok(sources.into_iter().zip(self.reader.read(&mut self.pair.target, db, keys)?).collect())
    }

    fn check_batch(&mut self, Batch { db, keys }: Batch) -> Result<(), Failure> {
        let fingerprints = self.read_both(db, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        for (key, (source, target)) in keys.into_iter().zip(fingerprints) {
            if let Some(mismatch) = source.mismatch(&target, self.tolerance_ms) {
                let has_other_type = mismatch == Mismatch::Type;
                self.suspects.push(Suspect {
                    db,
                    key,
                    source,
                    target,
                    has_source_changed: false,
                    has_other_type,
                    stable_checks: 0,
                });
            }
        }
        if self.suspects.len() >= SUSPECTS_MAX { self.resolve_suspects() } else { Ok(()) }
    }

    /// Checks the suspects until each one is equal or reported.
    fn resolve_suspects(&mut self) -> Result<(), Failure> {
        for check in 1..=CHECKS_MAX {
            if self.suspects.is_empty() || self.report.is_full() {
                break;
            }
            if check > 1 {
                thread::sleep(CHECK_INTERVAL);
            }
            self.follower.catch_up(self.pair)?;
            if check >= FIRST_SAMPLING_CHECK {
                self.clear_by_sampling()?;
            }
            let (suspects, mut fingerprints) = (std::mem::take(&mut self.suspects), Vec::new());
            for batch in suspects.chunk_by(|a, b| a.db == b.db).flat_map(|run| run.chunks(BATCH_KEYS)) {
                let keys: Vec<&[u8]> = batch.iter().map(|suspect| suspect.key.as_slice()).collect();
                fingerprints.extend(self.read_both(batch[0].db, &keys)?);
            }
            for (suspect, (source, target)) in suspects.into_iter().zip(fingerprints) {
                self.judge(suspect, source, target, check == CHECKS_MAX);
            }
        }
        Ok(())
    }

    /// Clears the changing suspects that pass through the same state on both sides. A key that changes faster than it
    /// can be read twice never looks equal otherwise, so both sides are read repeatedly and at the same time.
    fn clear_by_sampling(&mut self) -> Result<(), Failure> {
        let is_changing = |suspect: &Suspect| suspect.has_source_changed && suspect.stable_checks == 0;
        let (changing, others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.suspects).into_iter().partition(is_changing);
        let (reader, tolerance, mut matches) = (&self.reader, self.tolerance_ms, Vec::new());
        for batch in changing.chunk_by(|a, b| a.db == b.db).flat_map(|run| run.chunks(BATCH_KEYS)) {
            self.follower.keep_up(self.pair)?;
            let Pair { source, target } = &mut *self.pair;
            let (sources, targets) = thread::scope(|scope| {
                let sources = scope.spawn(|| sample(reader, source, batch));
                let targets = sample(reader, target, batch);
                (sources.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), targets)
            });
            matches.extend(sources?.iter().zip(&targets?).map(|(sources, targets)| {
                sources.iter().any(|source| targets.iter().any(|target| source.mismatch(target, tolerance).is_none()))
            }));
        }
        self.suspects = others;
        self.suspects
            .extend(changing.into_iter().zip(matches).filter(|(_, matches)| !matches).map(|(suspect, _)| suspect));
        Ok(())
    }

    /// Clears, reports or keeps a suspect, given its new fingerprints.
    fn judge(&mut self, mut suspect: Suspect, source: Fingerprint, target: Fingerprint, is_last_check: bool) {
        let tolerance = self.tolerance_ms;
        let Some(mismatch) = source.mismatch(&target, tolerance) else { return };
        let is_stable = suspect.target.is_unchanged(&target, tolerance);
        if !is_stable && suspect.source.mismatch(&target, tolerance).is_none() {
            // The target has reached the state that the source had at the previous check.
            return;
        }
        suspect.has_source_changed |= !suspect.source.is_unchanged(&source, tolerance);
        suspect.stable_checks = if is_stable { suspect.stable_checks + 1 } else { 0 };
        suspect.has_other_type &= mismatch == Mismatch::Type;
        let is_stale = suspect.stable_checks >= STABLE_CHECKS;
        if is_stale || is_last_check {
            let mismatch = (is_stale || suspect.has_other_type || !suspect.has_source_changed).then_some(mismatch);
            self.report.add(Finding { subject: Subject::Key(suspect.db), name: suspect.key, mismatch });
        } else {
            self.suspects.push(Suspect { source, target, ..suspect });
        }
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
