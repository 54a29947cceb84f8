//! `CommandTimes`: the commands on which each server spent its time in the last minute.
//!
//! Also separates the commands that a replica received from its master, so that the page counts each write once.
//!
//! Invariants: the commands of monitoring tools are left out, as in the latency figures. Rates cover only the time that
//! was measured. An outage removes nothing that is less than a minute old.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use redstart_server::commands::specs;
use redstart_store::spec::{Flags, Table};
use serde_json::{Value, json};

use crate::stat::durations::is_monitoring_command;
use crate::stat::fleet::Member;
use crate::stat::metrics::SamplePair;
use crate::stat::printable::printable;
use crate::stat::table::pair;

const WINDOW: Duration = Duration::from_secs(60);
/// The number of commands that are reported for each server.
const COMMANDS_MAX: usize = 30;

/// Returns true if the calls of the command `name` came from the server's master. INFO does not report the origin of
/// calls, so this assumes that the clients of a replica send no writes, transactions or messages.
fn is_replicated(pair: &SamplePair<'_>, name: &str) -> bool {
    static TABLE: LazyLock<Table> = LazyLock::new(specs::table);
    let is_write = || {
        let mut words = name.split('|').map(str::as_bytes);
        let entry = TABLE.lookup(words.next().unwrap_or_default(), words.next());
        entry.is_ok_and(|entry| entry.spec.flags.has(Flags::WRITE))
    };
    pair.now.info.is("role", "slave") && (["multi", "exec", "publish", "spublish"].contains(&name) || is_write())
}

/// Returns the commands per second that a server received from its master.
pub fn replicated_rate(pair: &SamplePair<'_>) -> Option<f64> {
    let commands = pair.commands()?.into_iter().filter(|command| is_replicated(pair, command.name));
    Some(commands.fold(0.0, |calls, command| calls + command.calls) / pair.seconds()?)
}

/// A command's name, and whether its calls came from the master.
type Command = (String, bool);

/// The time between two samples, with the calls and the microseconds of each command that ran in it.
struct Interval {
    end: Instant,
    seconds: f64,
    commands: Vec<(Command, f64, f64)>,
}

impl Interval {
    fn of(pair: &SamplePair<'_>) -> Option<Interval> {
        let commands = pair.commands()?.into_iter();
        let commands = commands.filter(|command| command.calls > 0.0 && !is_monitoring_command(command.name));
        let commands = commands
            .map(|used| ((used.name.to_ascii_lowercase(), is_replicated(pair, used.name)), used.calls, used.us));
        Some(Interval { end: pair.now.at, seconds: pair.seconds()?, commands: commands.collect() })
    }
}

/// The latest intervals of one server, newest first.
#[derive(Default)]
struct Window(VecDeque<Interval>);

impl Window {
    /// Adds the latest interval, if there is one, and removes those that ended more than a minute before `now`.
    fn advance(&mut self, latest: Option<Interval>, now: Instant) {
        self.0.retain(|interval| now.saturating_duration_since(interval.end) < WINDOW);
        if let Some(latest) = latest {
            self.0.push_front(latest);
        }
    }

    fn seconds(&self) -> f64 {
        self.0.iter().map(|interval| interval.seconds).sum()
    }

    /// Returns the commands that took the most time, each with its calls and its seconds per second.
    fn json(&self) -> Value {
        let seconds = self.seconds();
        let mut totals: BTreeMap<&Command, (f64, f64)> = BTreeMap::new();
        for (command, calls, us) in self.0.iter().flat_map(|interval| &interval.commands) {
            let total = totals.entry(command).or_default();
            *total = (total.0 + calls, total.1 + us);
        }
        let mut ranked: Vec<_> = totals.into_iter().collect();
        ranked.sort_by(|(_, (_, a)), (_, (_, b))| b.total_cmp(a));
        let row = |((name, is_replicated), (calls, us)): (&Command, (f64, f64))| {
            let (name, calls, time) = (printable(name.as_bytes()), calls / seconds, us / 1e6 / seconds);
            json!({ "name": name, "is_replicated": is_replicated, "calls": calls, "time": time })
        };
        ranked.into_iter().take(COMMANDS_MAX).map(row).collect()
    }
}

#[derive(Default)]
pub struct CommandTimes(BTreeMap<String, Window>);

impl CommandTimes {
    /// Adds the latest interval of each server.
    pub fn observe(&mut self, members: &[Member]) {
        let mut before = std::mem::take(&mut self.0);
        for member in members {
            let mut window = before.remove(&member.name).unwrap_or_default();
            window.advance(pair(member).and_then(|pair| Interval::of(&pair)), Instant::now());
            self.0.insert(member.name.clone(), window);
        }
    }

    /// Returns the longest time that the figures of a server cover.
    pub fn seconds(&self) -> f64 {
        self.0.values().map(Window::seconds).fold(0.0, f64::max)
    }

    /// Returns the commands of each server.
    pub fn json(&self) -> Value {
        self.0.iter().map(|(server, window)| (server.as_str(), window.json())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::metrics::tests::two_samples;

    const STATS: &str = "cmdstat_get:calls=100,usec=100 cmdstat_set:calls=20,usec=4000 cmdstat_info:calls=1,usec=9000 \
                         cmdstat_JSON.SET:calls=2,usec=2 cmdstat_xgroup|create:calls=2,usec=2 cmdstat_exec:calls=2,usec=2";

    #[test]
    fn only_the_writes_of_a_replica_count_as_replicated() {
        for (role, rate) in [("master", 0.0), ("slave", 13.0)] {
            let [before, now] = two_samples("", &format!("role:{role} {STATS}"));
            assert_eq!(replicated_rate(&SamplePair { now: &now, before: Some(&before) }), Some(rate));
        }
    }

    #[test]
    fn commands_are_ranked_by_their_time_in_the_last_minute() {
        let (mut window, [before, now]) = (Window::default(), two_samples("", STATS));
        window.advance(Interval::of(&SamplePair { now: &now, before: Some(&before) }), now.at);
        assert_eq!(window.json()[0], json!({ "name": "set", "is_replicated": false, "calls": 10.0, "time": 0.002 }));
        let end = now.at + Duration::from_secs(38);
        window.advance(None, end);
        assert_eq!(window.json()[0]["calls"], 10.0, "an outage changes nothing");
        window.advance(Some(Interval { end, seconds: 38.0, commands: Vec::new() }), end);
        assert_eq!(window.json()[0]["calls"], 0.5);
        window.advance(None, now.at + WINDOW);
        assert_eq!(window.json(), json!([]));
    }
}
