//! `Durations`: command execution times as measured by the server.
//!
//! Parses LATENCY HISTOGRAM (Redis 7.0 and later), subtracts an earlier sample and computes percentiles. Network time
//! is not included.
//!
//! Invariants: the server reports only power-of-two buckets, so a percentile is the upper bound of its bucket and the
//! true value may be as low as half of it. The last bucket also counts all longer calls, so it has no upper bound. The
//! commands that redis-stat itself sends are excluded.

use std::collections::BTreeMap;

use redstart_base::resp::reader::Element;

/// The server records every longer call as if it had taken this many microseconds.
pub const RECORDED_MAX_US: u64 = 1_000_000;

/// A histogram for each command, mapping a bucket's upper bound in microseconds to its number of calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durations(BTreeMap<String, BTreeMap<u64, u64>>);

/// Returns true for commands that redis-stat and other monitoring tools send. They are left out of the latency
/// statistics, because they are slower than most client commands.
pub fn is_monitoring_command(command: &str) -> bool {
    let command = command.split('|').next().unwrap_or(command);
    ["info", "latency", "cluster", "slowlog", "config", "hotkeys"].contains(&command)
}

impl Durations {
    /// Removes the commands for which `is_omitted` returns true.
    pub fn without(mut self, is_omitted: impl Fn(&str) -> bool) -> Durations {
        self.0.retain(|name, _| !is_omitted(name));
        self
    }

    /// Parses the reply of LATENCY HISTOGRAM. Returns `None` for any other reply.
    pub fn parse(reply: &[Element<'_>]) -> Option<Durations> {
        let mut elements = reply.iter();
        let commands = match elements.next()? {
            Element::Array(parts) => parts / 2,
            Element::Map(pairs) => *pairs,
            _ => return None,
        };
        let mut all = BTreeMap::new();
        for _ in 0..commands {
            let Element::Bulk(name) = elements.next()? else { return None };
            let (Element::Array(4) | Element::Map(2)) = elements.next()? else { return None };
            // Skip `calls`, its value and `histogram_usec`.
            elements.nth(2)?;
            let buckets = match elements.next()? {
                Element::Array(parts) => parts / 2,
                Element::Map(pairs) => *pairs,
                _ => return None,
            };
            let (mut counts, mut before) = (BTreeMap::new(), 0);
            for _ in 0..buckets {
                let (Element::Int(upto), Element::Int(calls)) = (elements.next()?, elements.next()?) else {
                    return None;
                };
                // The counts in the reply are cumulative.
                let calls = u64::try_from(*calls).ok()?;
                counts.insert(u64::try_from(*upto).ok()?, calls.checked_sub(before)?);
                before = calls;
            }
            all.insert(String::from_utf8_lossy(name).into_owned(), counts);
        }
        Some(Durations(all))
    }

    /// Returns the calls counted since `before`. If CONFIG RESETSTAT ran in between, returns all current counts.
    pub fn since(&self, before: &Durations) -> Durations {
        let subtract = |now: &BTreeMap<u64, u64>, then: &BTreeMap<u64, u64>| {
            let rest = now.iter().map(|(upto, calls)| Some((*upto, calls.checked_sub(*then.get(upto).unwrap_or(&0))?)));
            let gone = then.keys().any(|upto| !now.contains_key(upto));
            rest.collect::<Option<BTreeMap<u64, u64>>>().filter(|_| !gone)
        };
        let of = |(name, now): (&String, &BTreeMap<u64, u64>)| {
            let rest = before.0.get(name).and_then(|then| subtract(now, then)).unwrap_or_else(|| now.clone());
            (name.clone(), rest)
        };
        Durations(self.0.iter().map(of).collect())
    }

    /// Gives the calls in the last bucket their mean duration, if that exceeds the bucket's nominal bound. `total_us`
    /// returns the time of all calls of a command, from which the time of the shorter calls is subtracted.
    pub fn with_long_calls(mut self, total_us: impl Fn(&str) -> Option<f64>) -> Durations {
        for (name, buckets) in &mut self.0 {
            let Some((&bound, &calls)) = buckets.range(RECORDED_MAX_US..).next_back() else { continue };
            let shorter: f64 = buckets.range(..bound).map(|(upto, calls)| *upto as f64 * *calls as f64).sum();
            let mean = total_us(name).filter(|_| calls > 0).map(|total| ((total - shorter) / calls as f64) as u64);
            if let Some(mean) = mean.filter(|mean| *mean > bound) {
                buckets.remove(&bound);
                buckets.insert(mean, calls);
            }
        }
        self
    }

    /// Returns the time in microseconds within which `percent` percent of the calls finished, or `None` if there were
    /// no calls.
    pub fn percentile(&self, percent: f64) -> Option<u64> {
        let mut all = BTreeMap::new();
        for (upto, calls) in
            self.0.iter().filter(|(name, _)| !is_monitoring_command(name)).flat_map(|(_, buckets)| buckets)
        {
            *all.entry(*upto).or_insert(0u64) += calls;
        }
        let total: u64 = all.values().sum();
        let rank = ((percent / 100.0 * total as f64).ceil() as u64).max(1);
        let mut seen = 0;
        let bucket = all.into_iter().find(|(_, calls)| {
            seen += calls;
            seen >= rank
        });
        bucket.map(|(upto, _)| upto)
    }

    /// Returns each command with its histogram.
    pub fn commands(&self) -> impl Iterator<Item = (&str, &BTreeMap<u64, u64>)> {
        self.0.iter().map(|(name, buckets)| (name.as_str(), buckets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::elements;

    /// Builds and parses a reply from commands and their cumulative counts.
    fn reply(commands: &[(&str, &[(u64, u64)])]) -> Durations {
        let mut text = format!("*{}\r\n", 2 * commands.len());
        for (name, buckets) in commands {
            text += &format!("${}\r\n{name}\r\n*4\r\n$5\r\ncalls\r\n:9\r\n$14\r\nhistogram_usec\r\n", name.len());
            text += &format!("*{}\r\n", 2 * buckets.len());
            buckets.iter().for_each(|(upto, calls)| text += &format!(":{upto}\r\n:{calls}\r\n"));
        }
        Durations::parse(&elements(text.as_bytes())).unwrap()
    }

    #[test]
    fn percentiles_cover_only_the_interval() {
        let before = reply(&[("get", &[(1, 1000), (8454, 1010)]), ("info", &[(264, 4)])]);
        let now =
            reply(&[("get", &[(1, 1000), (2, 1098), (8454, 1110)]), ("info", &[(528, 9)]), ("set", &[(16, 100)])]);
        let since = now.since(&before);
        // 98 GETs up to 2 us, 100 SETs up to 16 us and 2 GETs up to 8,454 us. INFO is excluded.
        let percentiles = [49.0, 50.0, 99.0, 99.5, 100.0].map(|percent| since.percentile(percent).unwrap());
        assert_eq!(percentiles, [2, 16, 16, 8454, 8454]);
        assert_eq!(now.since(&now).percentile(99.0), None);
    }

    #[test]
    fn calls_beyond_the_last_bucket_get_their_real_duration() {
        let all = reply(&[("eval", &[(1000, 100), (1_073_741, 102)])]);
        let longest = |total_us| all.clone().with_long_calls(|_| total_us).percentile(100.0).unwrap();
        assert_eq!([Some(5.1e6), Some(1.5e6), None].map(longest), [2_500_000, 1_073_741, 1_073_741]);
    }

    #[test]
    fn all_counts_are_new_after_resetstat() {
        let before = reply(&[("get", &[(1, 1000), (8454, 1010)])]);
        assert_eq!(reply(&[("get", &[(1, 3)])]).since(&before).percentile(100.0), Some(1));
        assert_eq!(reply(&[("get", &[(8454, 1003)])]).since(&before).percentile(100.0), Some(8454));
    }

    #[test]
    fn unexpected_reply_parses_as_none() {
        for text in ["-ERR unknown\r\n", "*2\r\n+x\r\n:1\r\n", "*2\r\n$1\r\na\r\n*4\r\n:1\r\n", "*0\r\n"] {
            assert_eq!(Durations::parse(&elements(text.as_bytes())).is_some(), text == "*0\r\n", "{text}");
        }
    }
}
