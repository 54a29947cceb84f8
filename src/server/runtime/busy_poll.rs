//! Decides when the event loop polls for the next request instead of sleeping (`busy-poll-microseconds`).
//!
//! Polling saves the time that the kernel needs to wake the process. It starts after a request. If no further request
//! arrives in time, polling is skipped after the next requests, with exponential backoff. Timing the requests of a
//! sleeping server could not replace these attempts, because their intervals include the wake-up.
//!
//! Invariants: without requests, the server does not poll.
//!
//! Counterpart in C Redis: none.

/// The maximum number of requests without polling between two attempts.
const BACKOFF_MAX: u32 = 63;

#[derive(Debug, Default)]
pub struct BusyPoll {
    /// The number of commands that the server had run at the previous call.
    commands: u64,
    /// The end of the current attempt, in monotonic microseconds.
    deadline_us: Option<u64>,
    /// The number of requests to skip if the current attempt fails.
    backoff: u32,
    /// The remaining number of requests to skip.
    skips: u32,
}

impl BusyPoll {
    /// Returns until when the event loop should poll, or `None` if it should sleep. `commands` is the number of commands
    /// that the server has run, and `window_us` is the duration of an attempt.
    pub fn deadline_us(&mut self, commands: u64, now_us: u64, window_us: u64) -> Option<u64> {
        if commands != self.commands {
            self.commands = commands;
            if self.deadline_us.is_some() {
                self.backoff = 0;
            }
            self.deadline_us = (self.skips == 0).then_some(now_us + window_us);
            self.skips = self.skips.saturating_sub(1);
        } else if self.deadline_us.is_some_and(|deadline_us| now_us >= deadline_us) {
            self.deadline_us = None;
            self.skips = self.backoff;
            self.backoff = (2 * self.backoff + 1).min(BACKOFF_MAX);
        }
        self.deadline_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_US: u64 = 30;

    /// Simulates a thousand requests at this interval, and returns after how many of them the server has polled.
    fn attempts(poll: &mut BusyPoll, interval_us: u64) -> u32 {
        let mut attempts = 0;
        for request in 0..1000 {
            let commands = poll.commands + 1;
            let Some(deadline_us) = poll.deadline_us(commands, request * interval_us, WINDOW_US) else { continue };
            attempts += 1;
            if interval_us > WINDOW_US {
                assert_eq!(poll.deadline_us(commands, deadline_us, WINDOW_US), None);
            }
        }
        attempts
    }

    #[test]
    fn polling_follows_the_interval_of_the_requests() {
        let mut poll = BusyPoll::default();
        assert_eq!(attempts(&mut poll, 20), 1000);
        assert!(attempts(&mut poll, 40) < 25);
        assert!(attempts(&mut poll, 20) >= 1000 - BACKOFF_MAX);
    }

    #[test]
    fn other_events_neither_start_nor_extend_an_attempt() {
        let mut poll = BusyPoll::default();
        assert_eq!(poll.deadline_us(0, 50, WINDOW_US), None);
        let deadlines = [100, 110, 130, 140].map(|now_us| poll.deadline_us(1, now_us, WINDOW_US));
        assert_eq!(deadlines, [Some(130), Some(130), None, None]);
    }
}
