//! [`Durations`]: how long the commands of an interval took, as the server itself has counted.
//!
//! *Duty:* read LATENCY HISTOGRAM (since 7.0), take what was counted before away from what is counted now, and answer
//! percentiles. *Does not know:* the round trip, which the server never sees.
//! *Invariants:* the server tells in which doubling a duration lies, no more. So a percentile is the upper end of its
//! doubling: no command of that share took longer, and some may have been quicker by half. What redis-stat itself asks
//! counts for nobody.

use std::collections::BTreeMap;

use crate::resp::reader::Element;

/// For each command its durations: up to so many microseconds, so many calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durations(BTreeMap<String, BTreeMap<u64, u64>>);

/// Sent by redis-stat and its like, and slower than most that clients send.
pub fn is_monitoring_command(command: &str) -> bool {
    let command = command.split('|').next().unwrap_or(command);
    ["info", "latency", "cluster", "slowlog", "config"].contains(&command)
}

impl Durations {
    /// The reply of LATENCY HISTOGRAM; `None`: it is something else.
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
            // `calls`, their number, `histogram_usec`.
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
                // Each place counts those below it too.
                let calls = u64::try_from(*calls).ok()?;
                counts.insert(u64::try_from(*upto).ok()?, calls.checked_sub(before)?);
                before = calls;
            }
            all.insert(String::from_utf8_lossy(name).into_owned(), counts);
        }
        Some(Durations(all))
    }

    /// What was counted since. After CONFIG RESETSTAT that is all there is.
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

    /// Microseconds within which `percent` of all calls ended. `None`: there were none.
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

    /// The command whose slowest call took longest, and how long.
    pub fn slowest(&self) -> Option<(&str, u64)> {
        let greatest = |buckets: &BTreeMap<u64, u64>| buckets.iter().rev().find(|(_, calls)| **calls > 0).map(|p| *p.0);
        let all = self.0.iter().filter(|(name, _)| !is_monitoring_command(name));
        all.filter_map(|(name, buckets)| Some((name.as_str(), greatest(buckets)?))).max_by_key(|(_, upto)| *upto)
    }

    /// Each command with its places, for those who add up by themselves.
    pub fn commands(&self) -> impl Iterator<Item = (&str, &BTreeMap<u64, u64>)> {
        self.0.iter().map(|(name, buckets)| (name.as_str(), buckets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::connection::elements;

    /// The reply for commands with their cumulative counts.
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
        // 98 of GET up to 2 us, 100 of SET up to 16, 2 of GET up to 8,454; of INFO nobody wants to know.
        let percentiles = [49.0, 50.0, 99.0, 99.5, 100.0].map(|percent| since.percentile(percent).unwrap());
        assert_eq!(percentiles, [2, 16, 16, 8454, 8454]);
        assert_eq!(since.slowest(), Some(("get", 8454)));
        assert_eq!(now.since(&now).percentile(99.0), None);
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
