//! [`ProgressLog`]: decides when a long task logs its progress, and estimates the time left.
//!
//! Counterpart in C Redis: none. Redis reports the progress of a load only in INFO.

use super::units::write_human;

/// A task that ends within this time logs no progress.
const FIRST_LINE_MS: u64 = 3_000;
/// The time between two lines is a tenth of the elapsed time, but at least this long.
const MIN_INTERVAL_MS: u64 = 5_000;

/// How far a task has come. A total of 0 means that the total is unknown.
#[derive(Clone, Copy, Debug)]
pub enum Amount {
    Bytes { done: u64, total: u64 },
    Keys { done: u64, total: u64 },
    Vectors { done: u64, total: u64 },
}

#[derive(Clone, Copy, Debug)]
pub struct ProgressLog {
    started_ms: u64,
    next_line_ms: u64,
}

impl ProgressLog {
    /// Starts timing a task. All times are from a monotonic clock.
    pub fn new(now_ms: u64) -> ProgressLog {
        ProgressLog { started_ms: now_ms, next_line_ms: now_ms + FIRST_LINE_MS }
    }

    /// Returns a description of the progress if a log line is due.
    pub fn line(&mut self, now_ms: u64, amount: Amount) -> Option<String> {
        if now_ms < self.next_line_ms {
            return None;
        }
        let elapsed_ms = now_ms - self.started_ms;
        self.next_line_ms = now_ms + MIN_INTERVAL_MS.max(elapsed_ms / 10);
        let (done, total, shown) = match amount {
            Amount::Bytes { done, total } if total >= done => {
                (done, total, format!("{} of {}", human(done), human(total)))
            }
            Amount::Keys { done, total } if total >= done => (done, total, format!("{done} of {total} keys")),
            Amount::Vectors { done, total } => (done, total, format!("{done} of {total} vectors")),
            Amount::Bytes { done, .. } => (0, 0, human(done)),
            Amount::Keys { done, .. } => (0, 0, format!("{done} keys")),
        };
        if done == 0 {
            return Some(format!("{shown} after {} s", elapsed_ms / 1000));
        }
        let share = done as f64 / total as f64;
        let seconds_left = (elapsed_ms as f64 / 1000.0 * (1.0 - share) / share).ceil();
        Some(format!("{shown} ({}%), about {seconds_left} s left", (share * 100.0).floor()))
    }
}

pub fn human(bytes: u64) -> String {
    let mut text = Vec::new();
    write_human(&mut text, bytes);
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_logged_after_three_seconds_and_then_at_intervals() {
        let mut log = ProgressLog::new(1_000);
        let quarter = Amount::Bytes { done: 1 << 28, total: 1 << 30 };
        assert_eq!(log.line(3_999, quarter), None);
        assert_eq!(log.line(4_000, quarter).unwrap(), "256.00M of 1.00G (25%), about 9 s left");
        assert_eq!(log.line(8_999, quarter), None);
        let half = Amount::Keys { done: 50, total: 100 };
        assert_eq!(log.line(101_000, half).unwrap(), "50 of 100 keys (50%), about 100 s left");
        assert_eq!(log.line(110_999, half), None);
    }

    #[test]
    fn progress_has_no_estimate_without_a_rate_or_a_total() {
        let line = |amount| ProgressLog::new(0).line(4_000, amount).unwrap();
        assert_eq!(line(Amount::Keys { done: 0, total: 10 }), "0 of 10 keys after 4 s");
        assert_eq!(line(Amount::Keys { done: 7, total: 0 }), "7 keys after 4 s");
        assert_eq!(line(Amount::Bytes { done: 7, total: 0 }), "7B after 4 s");
    }
}
