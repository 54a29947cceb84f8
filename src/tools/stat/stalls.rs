//! `StallMonitor`: measures how long the local machine stalls.
//!
//! Alternates between sleeping and spinning, and detects when either takes too long because the kernel or hypervisor
//! ran something else.
//!
//! Invariants: it uses a tenth of one CPU.
//!
//! Counterpart in C Redis: `redis-cli --intrinsic-latency`, which uses a whole CPU and does nothing else meanwhile.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

const SLEEP_TIME: Duration = Duration::from_millis(9);
const SPIN_TIME: Duration = Duration::from_millis(1);
/// How long stall measurements are kept before they are discarded.
const RETENTION: Duration = Duration::from_secs(600);

/// The end time of a measurement round and the longest stall in it.
type Gap = (Instant, Duration);

pub struct StallMonitor {
    receiver: Receiver<Gap>,
    gaps: VecDeque<Gap>,
}

impl StallMonitor {
    /// Starts measuring in a thread that runs until the monitor is dropped.
    pub fn start() -> StallMonitor {
        let (sender, receiver) = channel();
        thread::spawn(move || {
            loop {
                let gap = measure_round();
                if sender.send((Instant::now(), gap)).is_err() {
                    return;
                }
            }
        });
        StallMonitor { receiver, gaps: VecDeque::new() }
    }

    /// Returns the longest stall since `begun`.
    pub fn worst_since(&mut self, begun: Instant) -> Duration {
        self.gaps.extend(self.receiver.try_iter());
        while self.gaps.front().is_some_and(|(at, _)| at.elapsed() > RETENTION) {
            self.gaps.pop_front();
        }
        self.gaps.iter().rev().take_while(|(at, _)| *at >= begun).map(|(_, gap)| *gap).max().unwrap_or_default()
    }
}

fn measure_round() -> Duration {
    let begun = Instant::now();
    thread::sleep(SLEEP_TIME);
    let mut last = Instant::now();
    let (mut worst, end) = ((last - begun).saturating_sub(SLEEP_TIME), last + SPIN_TIME);
    while last < end {
        let now = Instant::now();
        worst = worst.max(now - last);
        last = now;
    }
    worst
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_since_ignores_earlier_stalls() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let gaps = [(1, 90), (2, 5), (3, 7), (4, 1)].map(|(at, gap)| (now + ms(at), ms(gap)));
        let mut machine = StallMonitor { receiver: channel().1, gaps: VecDeque::from(gaps) };
        assert_eq!(machine.worst_since(now + ms(2)), ms(7));
        assert_eq!(machine.worst_since(now + ms(5)), ms(0));
    }
}
