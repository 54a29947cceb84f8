//! `Unverified`, the keys that no comparison has shown to be equal: those that changed too often, and those on which the
//! target has run a script since.
//!
//! Invariants: memory use does not depend on how long the source is followed. Keys that do not fit are counted.
//!
//! Counterpart in C Redis: none.

use std::time::{Duration, Instant};

use super::Copier;
use crate::cli::compare::{self, BusyKey, Report, ScriptKeys};
use crate::cli::deployment::{BATCH_KEYS, Failure, Pair};
use crate::cli::options::Options;

/// The pause compares this many keys of scripts even if that takes long, because a script can give another result.
const SCRIPT_KEYS_MIN: usize = 64;
/// One call of `compare_script_keys` reads batches of this size until this time has passed.
const ROUND_BATCH_KEYS: usize = 256;
const ROUND_TIME: Duration = Duration::from_millis(100);

pub struct Unverified {
    /// In ascending order of size.
    busy_keys: Vec<BusyKey>,
    script_keys: ScriptKeys,
    /// The number of busy keys that were too large or too many to be kept.
    omitted: usize,
    /// How many keys of each of the two kinds the pause compares.
    quota: usize,
}

impl Unverified {
    pub fn new(report: Report) -> Unverified {
        let mut busy_keys = report.busy_keys;
        busy_keys.sort_by_key(|key| key.bytes);
        let omitted = report.changing.saturating_sub(busy_keys.len());
        Unverified { busy_keys, script_keys: ScriptKeys::default(), omitted, quota: BATCH_KEYS }
    }

    /// Compares the keys of recent scripts while the source accepts writes, so that few remain for the pause.
    pub fn compare_script_keys(
        &mut self,
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
    ) -> Result<(), Failure> {
        let begun = Instant::now();
        let mut recent = copier.take_script_keys();
        if let Some(earlier) = self.script_keys.take(ROUND_BATCH_KEYS) {
            recent.merge(earlier, recent.count() + ROUND_BATCH_KEYS);
        }
        while begun.elapsed() < ROUND_TIME
            && let Some(mut batch) = recent.take(ROUND_BATCH_KEYS)
        {
            let keys = batch.select(&mut pair.target, ROUND_BATCH_KEYS)?;
            let report = compare::compare_running(options, pair, copier, &keys)?;
            require_equal(options, &report)?;
            for BusyKey { db, key, .. } in &keys {
                if !report.busy_keys.iter().any(|busy| busy.db == *db && busy.key == *key) {
                    batch.remove(*db, key);
                    self.script_keys.remove(*db, key);
                }
            }
            self.script_keys.merge(batch, BATCH_KEYS);
        }
        self.script_keys.merge(recent, BATCH_KEYS);
        Ok(())
    }

    /// Rehearses `verify` with fewer and fewer keys until it fits into `limit`, and returns the time that it takes.
    pub fn fit_into(
        &mut self,
        limit: Duration,
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
    ) -> Result<Duration, Failure> {
        loop {
            let begun = Instant::now();
            let compared = self.compare_quota(options, pair, copier)?.keys as usize;
            let time = begun.elapsed();
            if time <= limit || self.quota == 0 {
                return Ok(time);
            }
            self.quota = self.quota.min(compared) / 2;
            copier.keep_up(pair)?;
        }
    }

    /// Lets the next `fit_into` try more keys, so that one slow moment does not lower the quota for good.
    pub fn raise_quota(&mut self) {
        self.quota = (self.quota + self.quota / 4 + SCRIPT_KEYS_MIN).min(BATCH_KEYS);
    }

    /// Compares keys while the writes are stopped, and returns how many remain unverified.
    pub fn verify(
        &mut self,
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
    ) -> Result<usize, Failure> {
        let report = self.compare_quota(options, pair, copier)?;
        require_equal(options, &report)?;
        let total = self.busy_keys.len() + self.script_keys.count() + self.omitted;
        Ok(total + report.changing + report.not_comparable - report.keys as usize)
    }

    fn compare_quota(
        &mut self,
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
    ) -> Result<Report, Failure> {
        self.script_keys.merge(copier.take_script_keys(), BATCH_KEYS);
        let mut keys: Vec<BusyKey> = self.busy_keys.iter().take(self.quota).cloned().collect();
        keys.iter().for_each(|busy| self.script_keys.remove(busy.db, &busy.key));
        keys.extend(self.script_keys.select(&mut pair.target, self.quota.max(SCRIPT_KEYS_MIN))?);
        compare::compare_stopped(options, pair, &keys)
    }
}

fn require_equal(options: &Options, report: &Report) -> Result<(), Failure> {
    if report.differences == 0 {
        return Ok(());
    }
    Err(Failure::Fatal(format!("The copy differs from the source.\n{}", report.text(options.style.charset))))
}
