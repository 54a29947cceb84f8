//! `Budget`: how long the cutover may stop the source's writes, and how long it is expected to.
//!
//! Invariants: all times are measured while the source still accepts writes.
//!
//! Counterpart in C Redis: none.

use std::time::{Duration, Instant};

use super::Copier;
use super::unverified::Unverified;
use crate::cli::cluster::output;
use crate::cli::deployment::{Deployment, Failure, Pair};
use crate::cli::options::Options;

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
    pub expected: Duration,
}

impl Budget {
    pub fn new(options: &Options, pair: &mut Pair<'_>) -> Result<Budget, Failure> {
        let timeout = pair.source.failure_timeout()?.unwrap_or(Duration::MAX);
        let limit = options.source.max_pause.unwrap_or(DEFAULT_LIMIT.min(timeout / 2));
        if limit >= timeout {
            output::warn(format!(
                "--max-pause is not below the source's failure timeout of {} ms.",
                timeout.as_millis()
            ));
        }
        Ok(Budget { limit, expected: Duration::ZERO })
    }

    /// Updates the expected pause. Also brings the target as close to the source as it gets.
    pub fn measure(
        &mut self,
        options: &Options,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
        unverified: &mut Unverified,
    ) -> Result<(), Failure> {
        let round_trips =
            SOURCE_ROUND_TRIPS * round_trip(&mut pair.source)? + TARGET_ROUND_TRIPS * round_trip(&mut pair.target)?;
        // The writes that have not been applied yet can add keys to the comparison.
        copier.keep_up(pair)?;
        let comparison = unverified.fit_into(COMPARISON_TIME.min(self.limit / 4), options, pair, copier)?;
        self.expected = round_trips + comparison + reduce_lag(pair, copier)?;
        Ok(())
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

    /// Returns why the cutover must not begin, if it is not expected to fit.
    pub fn obstacle(&self) -> Option<String> {
        let advice = "Reduce the writes, run this command closer to the servers, or raise --max-pause.";
        (self.expected >= self.commit_time()).then(|| format!("{} {advice}", self.describe()))
    }
}

/// Returns the median of several round trips to all masters.
fn round_trip(side: &mut Deployment<'_>) -> Result<Duration, Failure> {
    let mut times = [Duration::ZERO; 3];
    for time in &mut times {
        let begun = Instant::now();
        side.infos("all")?;
        *time = begun.elapsed();
    }
    times.sort();
    Ok(times[1])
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
