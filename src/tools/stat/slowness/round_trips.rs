//! Explains the slow round trips of an interval by what the server has reported for that interval.
//!
//! Invariants: the network is blamed only if the server's own figures exclude the server.

use redstart_store::metrics::stall::{Cause, THRESHOLD_US};

use super::{Explanation, duration, explain, remedy, subject};
use crate::stat::metrics::SamplePair;
use crate::stat::sample::Sample;

const SLOW_MEDIAN_US: f64 = 1000.0;
/// The longest delay that a server can cause without recording a stall. A request can wait for the rest of one
/// iteration, for the server to wake up, and for its own iteration, and a wake-up is timed only to within one threshold.
const UNRECORDED_MAX_US: f64 = 4.0 * THRESHOLD_US as f64;
/// A server that is occupied for a smaller share of the time does not delay the median request.
const OCCUPIED_SHARE: f64 = 0.25;

/// The PINGs of one interval. Times are in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrips {
    pub count: f64,
    pub min: f64,
    pub median: f64,
    pub max: f64,
    /// How long the local machine has delayed the median and the slowest PING.
    pub local_median: f64,
    pub local_max: f64,
}

/// What a server did in an interval. Times are in microseconds.
struct Activity {
    interval: f64,
    /// The time in which the server could not take a new request.
    occupied: f64,
    /// The timed work with the largest total.
    work: (Cause, f64),
    cpu_wait: Option<f64>,
}

impl Activity {
    fn of(pair: &SamplePair<'_>, before: &Sample) -> Option<Activity> {
        let total = |name: &str| {
            let field = format!("total_{name}_usec");
            Some((pair.now.stalls.fields.number(&field)? - before.stalls.fields.number(&field)?).max(0.0))
        };
        let expiry = pair.delta("expire_cycle_cpu_milliseconds").map_or(0.0, |ms| ms * 1000.0);
        let timed = Cause::TIMED.into_iter().filter_map(|cause| Some((cause, total(cause.name())?)));
        let work = timed.fold((Cause::Expiry, expiry), |most, next| if next.1 > most.1 { next } else { most });
        let interval = pair.seconds()? * 1e6;
        let awake = pair.delta("eventloop_duration_sum").unwrap_or(0.0).max(pair.busy()? / 100.0 * interval);
        Some(Activity { interval, occupied: awake.max(work.1), work, cpu_wait: total("cpu_wait") })
    }

    /// Returns the cause of delays that are too short to be stalls but affect most requests, and its total time.
    fn constant_cause(&self, trips: &RoundTrips, pair: &SamplePair<'_>) -> Option<(Cause, f64)> {
        let cpu_wait = self.cpu_wait.unwrap_or(0.0);
        if cpu_wait >= trips.count * trips.median / 2.0 && cpu_wait >= self.occupied / 2.0 {
            return Some((Cause::Cpu, cpu_wait));
        }
        if self.occupied < OCCUPIED_SHARE * self.interval {
            return None;
        }
        if self.work.1 >= self.occupied / 2.0 {
            return Some(self.work);
        }
        // A busy server whose iterations are short answers quickly.
        let has_long_iterations = pair.mean_iteration().known().is_none_or(|s| s * 1e6 >= trips.median / 10.0);
        let computes = pair.busy()? / 100.0 * self.interval >= self.occupied / 2.0;
        (computes && has_long_iterations).then_some((Cause::Queue, self.occupied))
    }
}

impl RoundTrips {
    /// Returns `None` if the round trips were quick and the server had no stall.
    pub fn explain(&self, pair: &SamplePair<'_>) -> Option<Explanation> {
        let (info, history) = (&pair.now.info, &pair.now.stalls);
        let is_spike = self.max >= THRESHOLD_US as f64 && self.max >= 3.0 * self.median;
        let is_constant = !is_spike && self.median >= SLOW_MEDIAN_US;
        let (trip, local) = if is_constant { (self.median, self.local_median) } else { (self.max, self.local_max) };
        let stall = pair.before.and_then(|before| history.since(&before.stalls).max_by_key(|stall| stall.us));
        // A request can wait for more than one stall.
        if let Some(stall) = stall.filter(|stall| stall.us as f64 >= trip / 3.0) {
            return Some(explain(stall, info));
        }
        if !is_spike && !is_constant {
            return None;
        }
        if local >= trip / 2.0 {
            let what = format!("the local machine delayed redis-stat for {}", duration(local));
            return Some(Explanation { word: "machine", what, remedy: "measure from a machine that is less busy" });
        }
        if pair.commands().is_some_and(|all| all.iter().any(|it| it.name == "client|pause" && it.calls > 0.0)) {
            let what = format!("a round trip took {} in an interval with a CLIENT PAUSE", duration(trip));
            return Some(Explanation { word: "pause", what, remedy: "find the program that pauses the clients" });
        }
        let activity = pair.before.and_then(|before| Activity::of(pair, before));
        let longest_stall = stall.map_or(0.0, |stall| stall.us as f64);
        if activity.as_ref().is_some_and(|it| self.excludes_server(it, is_constant, longest_stall, pair)) {
            let what = format!("a round trip took {}, but the server was ready to answer", duration(trip));
            let remedy = "check the network and any proxy; --intrinsic shows pauses of the local machine";
            return Some(Explanation { word: "network", what, remedy });
        }
        if let Some(activity) = activity.filter(|_| self.median >= SLOW_MEDIAN_US)
            && let Some((cause, us)) = activity.constant_cause(self, pair)
        {
            let share = (100.0 * us / activity.interval).min(100.0);
            let what = format!("{} delayed clients repeatedly, for {share:.0} % of the time", subject(cause));
            return Some(Explanation { word: cause.name(), what, remedy: remedy(cause, info) });
        }
        let what = format!("a round trip took {}, and the cause is unknown", duration(trip));
        let (what, remedy) = match &history.limits {
            Some(limits) => (format!("{what}: {}", limits.what), limits.remedy),
            None => (what, "the server recorded no stall that explains it; compare with a run on the server's machine"),
        };
        Some(Explanation { word: Cause::Unknown.name(), what, remedy })
    }

    /// Returns true if the server cannot have caused half of the delay.
    fn excludes_server(&self, activity: &Activity, is_constant: bool, stall: f64, pair: &SamplePair<'_>) -> bool {
        let is_idle = activity.occupied < OCCUPIED_SHARE * activity.interval;
        let trip = if is_constant { self.median } else { self.max };
        match activity.cpu_wait {
            Some(wait) if is_constant && is_idle && wait < self.count * trip / 2.0 => true,
            Some(wait) => (activity.occupied + wait).min(UNRECORDED_MAX_US + stall) < trip / 2.0,
            // Waits for the CPU are not reported, but they vary too much to delay every request alike.
            None => {
                let hides_disk = pair.now.info.is("aof_enabled", "1") && pair.delta("eventloop_duration_sum").is_none();
                is_constant && is_idle && !hides_disk && self.min >= self.median * 0.75
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::metrics::tests::two_samples;
    use crate::stat::slowness::StallHistory;

    /// Returns the verdict on two seconds in which the given counters rose from zero. Round trips are in milliseconds.
    fn verdict(median: f64, max: f64, local: f64, fields: &str) -> &'static str {
        let fields = format!("used_cpu_user:0 used_cpu_sys:0 {fields}");
        let counters =
            fields.split(' ').filter_map(|field| field.split_once(':')).filter(|(name, _)| *name != "stall1");
        let zeros: String = counters.map(|(name, _)| format!("{name}:0 ")).collect();
        let [before, now] = two_samples(&zeros, &fields)
            .map(|sample| Sample { stalls: StallHistory::from_section(sample.info.clone()), ..sample });
        let [median, max, local] = [median, max, local].map(|ms| ms * 1000.0);
        let trips = RoundTrips { count: 100.0, min: median, median, max, local_median: local, local_max: local };
        trips.explain(&SamplePair { now: &now, before: Some(&before) }).map_or("quick", |found| found.word)
    }

    #[test]
    fn slow_round_trips_get_the_cause_that_the_figures_support() {
        for (median, max, local, fields, expected) in [
            (0.2, 2.0, 0.0, "used_cpu_user:2", "quick"),
            (0.2, 300.0, 0.0, "total_cpu_wait_usec:0 stall1:cause=fork,time_ms=1,usec=290000", "fork"),
            (0.2, 300.0, 0.0, "total_cpu_wait_usec:0 stall1:cause=fork,time_ms=1,usec=11000", "network"),
            (0.2, 300.0, 200.0, "total_cpu_wait_usec:0", "machine"),
            (0.2, 300.0, 0.0, "total_cpu_wait_usec:0 cmdstat_client|pause:calls=1,usec=1", "pause"),
            (0.2, 15.0, 0.0, "total_cpu_wait_usec:90000", "unknown"),
            (5.0, 6.0, 0.0, "total_cpu_wait_usec:0", "network"),
            (5.0, 6.0, 0.0, "total_cpu_wait_usec:450000", "cpu"),
            (5.0, 6.0, 0.0, "total_cpu_wait_usec:0 total_fsync_usec:1800000", "fsync"),
            (5.0, 6.0, 0.0, "total_cpu_wait_usec:0 used_cpu_user:1.9", "queue"),
            // Servers without `INFO stalls`.
            (0.2, 300.0, 0.0, "aof_enabled:0", "unknown"),
            (5.0, 6.0, 0.0, "aof_enabled:0", "network"),
            (5.0, 6.0, 0.0, "aof_enabled:1", "unknown"),
            (5.0, 6.0, 0.0, "used_cpu_user:1.9", "queue"),
        ] {
            assert_eq!(verdict(median, max, local, fields), expected, "{median} {max} {fields}");
        }
    }
}
