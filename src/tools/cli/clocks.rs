//! Compares the wall clocks of several servers, for `--cluster undo` and the doctor.

use redstart_os::sys::clock::wall_us;
use redstart_store::metrics::info::Info;

use crate::cli::cluster::nodes::Node;

const MAX_DIFFERENCE_MS: i64 = 500;

/// The bounds of the time by which a server's clock is ahead of the local one.
#[derive(Clone, Copy)]
pub struct ClockOffset {
    min_ms: i64,
    max_ms: i64,
}

impl ClockOffset {
    /// Call this when the reply with `server_us` has arrived. `sent_us` is the local time of the request.
    pub fn new(sent_us: i64, server_us: i64) -> ClockOffset {
        ClockOffset { min_ms: (server_us - wall_us()) / 1000, max_ms: (server_us - sent_us) / 1000 }
    }

    pub fn uncertainty_ms(&self) -> i64 {
        self.max_ms - self.min_ms
    }
}

/// Returns a description of the largest difference, if the clocks certainly differ.
fn difference(clocks: &[(String, ClockOffset)]) -> Option<String> {
    let (ahead, latest) = clocks.iter().max_by_key(|(_, offset)| offset.min_ms)?;
    let (behind, earliest) = clocks.iter().min_by_key(|(_, offset)| offset.max_ms)?;
    let ms = latest.min_ms - earliest.max_ms;
    (ms > MAX_DIFFERENCE_MS)
        .then(|| format!("The clock of {ahead} is {:.1} s ahead of that of {behind}", ms as f64 / 1000.0))
}

/// Returns a description of the difference and its upper bound in seconds, unless the clocks certainly agree.
pub fn possible_difference(clocks: &[(String, ClockOffset)]) -> Option<(String, u64)> {
    let pairs = clocks.iter().flat_map(|a| clocks.iter().filter(move |b| a.0 != b.0).map(move |b| (a.1, b.1)));
    let max_ms = pairs.map(|(a, b)| a.max_ms - b.min_ms).max().filter(|ms| *ms > MAX_DIFFERENCE_MS)?;
    let text = difference(clocks).unwrap_or("The nodes reply too slowly for a comparison of their clocks".to_owned());
    Some((text, max_ms.unsigned_abs().div_ceil(1000)))
}

/// Returns the doctor's note, if the clocks of the nodes differ.
pub fn notes(nodes: &mut [Node]) -> Vec<String> {
    let read = |node: &mut Node| {
        let sent_us = wall_us();
        let info = node.call_for_string(&["INFO", "server"]).ok()?;
        let server_us = Info::parse(info.as_bytes()).number("server_time_usec")?;
        Some((node.addr.clone(), ClockOffset::new(sent_us, server_us as i64)))
    };
    let clocks: Vec<_> = nodes.iter_mut().filter_map(read).collect();
    let Some(what) = difference(&clocks) else { return Vec::new() };
    vec![format!("{what}, so the times of an undo select different writes on them: synchronize the clocks")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_a_slow_reply_leaves_unknown_may_differ() {
        let clocks = |max_ms| {
            [("a", 1), ("b", max_ms)].map(|(name, max_ms)| (name.to_owned(), ClockOffset { min_ms: 0, max_ms }))
        };
        assert_eq!(possible_difference(&clocks(400)), None);
        assert_eq!(possible_difference(&clocks(2500)).map(|(_, seconds)| seconds), Some(3));
        assert_eq!(difference(&clocks(2500)), None);
    }
}
