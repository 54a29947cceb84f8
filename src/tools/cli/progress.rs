//! `Progress`, which shows how many keys a long task has handled: as a bar on a terminal, and otherwise as an
//! occasional line on standard error.
//!
//! Counterpart in C Redis: none.

use std::time::Instant;

use redstart_base::progress::{Amount, ProgressLog};

use super::cluster::output::ProgressBar;
use super::stdio::eprint_line;

pub struct Progress {
    bar: Option<ProgressBar>,
    log: ProgressLog,
    started: Instant,
    total: u64,
}

impl Progress {
    pub fn new(total: u64) -> Progress {
        Progress { bar: ProgressBar::on_terminal(), log: ProgressLog::new(0), started: Instant::now(), total }
    }

    pub fn show(&mut self, done: u64, state: &str) {
        let (total, now_ms) = (self.total, self.started.elapsed().as_millis() as u64);
        if let Some(bar) = &mut self.bar {
            bar.draw(done as i64, total as i64, state);
        } else if let Some(line) = self.log.line(now_ms, Amount::Keys { done, total }) {
            eprint_line(format_args!("{line}, {state}"));
        }
    }
}
