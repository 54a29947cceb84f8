//! [`Machine`]: how long this machine itself stands still.
//!
//! *Duty:* sleep and work in turn, and notice when either takes longer than it should: the kernel ran something else, or
//! the host of a virtual machine did. *Does not know:* any server. *Invariant:* it takes a tenth of one processor.
//! *Counterpart in C Redis:* `--intrinsic-latency` of redis-cli, which takes a whole one and nothing else meanwhile.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

const SLEEP_TIME: Duration = Duration::from_millis(9);
const SPIN_TIME: Duration = Duration::from_millis(1);
/// What is older is forgotten.
const RETENTION: Duration = Duration::from_secs(600);

/// When a round was over, and the longest standstill in it.
type Gap = (Instant, Duration);

pub struct StallMonitor {
    receiver: Receiver<Gap>,
    gaps: VecDeque<Gap>,
}

impl StallMonitor {
    /// Looks from now on, until this is dropped.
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

    /// The longest standstill since then.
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
