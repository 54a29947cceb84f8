//! `Budget`: how long the cutover may stop the source's writes, how long it is expected to, and which keys fit in.
//!
//! Invariants: all times are measured while the source still accepts writes.
//!
//! Counterpart in C Redis: none.

use std::time::{Duration, Instant};

use super::Copier;
use crate::tools::cli::cluster::output;
use crate::tools::cli::compare::{self, BusyKey};
use crate::tools::cli::deployment::{Deployment, Failure, Pair};
use crate::tools::cli::options::Options;

const DEFAULT_LIMIT: Duration = Duration::from_secs(5);
/// The round trips of a cutover, apart from those that copy and compare.
const SOURCE_ROUND_TRIPS: u32 = 8;
const TARGET_ROUND_TRIPS: u32 = 4;
/// How much the comparison of the busy keys may add to the pause.
const COMPARISON_TIME: Duration = Duration::from_millis(200);
/// The most rounds of catching up. They end earlier when the lag no longer shrinks.
const ROUNDS_MAX: u32 = 20;

pub struct Budget {
    pub limit: Duration,
    expected: Duration,
    /// The keys to compare while the writes are stopped.
    pub keys: Vec<BusyKey>,
}

impl Budget {
    /// Also brings the target as close to the source as it gets.
    pub fn measure(
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
        mut keys: Vec<BusyKey>,
    ) -> Result<Budget, Failure> {
        let timeout = pair.source.failure_timeout()?.unwrap_or(Duration::MAX);
        let limit = options.source.max_pause.unwrap_or(DEFAULT_LIMIT.min(timeout / 2));
        if limit >= timeout {
            output::warn(format!(
                "--max-pause is not below the source's failure timeout of {} ms.",
                timeout.as_millis()
            ));
        }
        let mut expected =
            SOURCE_ROUND_TRIPS * round_trip(&mut pair.source)? + TARGET_ROUND_TRIPS * round_trip(&mut pair.target)?;
        keys.sort_by_key(|key| key.bytes);
        while !keys.is_empty() {
            let begun = Instant::now();
            compare::compare_stopped(options, pair, &keys)?;
            if begun.elapsed() <= COMPARISON_TIME.min(limit / 4) {
                expected += begun.elapsed();
                break;
            }
            keys.truncate(keys.len() / 2);
            copier.keep_up(pair)?;
        }
        expected += reduce_lag(pair, copier)?;
        Ok(Budget { limit, expected, keys })
    }

    /// Returns the time within which the cutover must be committed. The rest of the limit is left for undoing it.
    pub fn commit_time(&self) -> Duration {
        self.limit.mul_f64(0.9)
    }

    pub fn describe(&self) -> String {
        format!(
            "The cutover is expected to stop the writes for {} ms, and may do so for at most {} ms.",
            self.expected.as_millis(),
            self.limit.as_millis()
        )
    }

    /// Fails if the cutover is not expected to fit.
    pub fn check(&self) -> Result<(), Failure> {
        if self.expected < self.commit_time() {
            return Ok(());
        }
        let advice = "Reduce the writes, run this command closer to the servers, or raise --max-pause.";
        Err(Failure::Fatal(format!("{} {advice}", self.describe())))
    }
}

/// Returns the fastest of several round trips to all masters.
fn round_trip(side: &mut Deployment<'_>) -> Result<Duration, Failure> {
    let mut fastest = Duration::MAX;
    for _ in 0..3 {
        let begun = Instant::now();
        side.infos("default")?;
        fastest = fastest.min(begun.elapsed());
    }
    Ok(fastest)
}

/// Catches up until the lag no longer shrinks, and returns how long the last round took.
fn reduce_lag(pair: &mut Pair<'_>, copier: &mut dyn Copier) -> Result<Duration, Failure> {
    let mut lag = Duration::MAX;
    for _ in 0..ROUNDS_MAX {
        let (begun, previous) = (Instant::now(), lag);
        copier.complete(pair)?;
        lag = begun.elapsed();
        if lag < Duration::from_millis(20) || lag > previous / 10 * 9 {
            break;
        }
    }
    Ok(lag)
}
