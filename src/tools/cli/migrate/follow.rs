//! `--follow`: keeps the verified copy up to date and shows its state, until the user asks for the cutover.
//!
//! Invariants: only a complete line with the word starts a cutover. What was typed on a terminal while this program was
//! busy for long is discarded, because the user has chosen that moment and not a later one.
//!
//! Counterpart in C Redis: none.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::termios::{FlushArg, tcflush};

use super::cutover::{self, Outcome, is_readable};
use super::{VerifiedCopy, checks, replicas};
use crate::cli::cluster::output;
use crate::cli::deployment::{Failure, Kind};
use crate::cli::source_options::Risk;

const PROMPT: &str = "Following the source. Type 'cutover' to switch to the target, or press Ctrl-C to stop.";
/// The columns of a terminal that are left for typing, before the status.
const INPUT_WIDTH: usize = 14;
const LINE_BYTES_MAX: usize = 256;
const INPUT_WAIT_MS: u8 = 20;
/// Input that may have waited on a terminal for longer is discarded.
const INPUT_AGE_MAX: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of the status lines if the output is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A lag that was measured longer ago is shown as unknown.
const STATUS_AGE_MAX: Duration = Duration::from_secs(3);
/// Measuring the pause loads the source, so the next measurement waits this many times as long, or for the interval.
const MEASUREMENT_SPACING: u32 = 100;
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);

pub fn run(copy: &mut VerifiedCopy<'_, '_>) -> Result<(), Failure> {
    let mut following = Following { copy, line: Vec::new(), next_measurement: Instant::now() };
    following.measure()?;
    loop {
        // The thread ends before the cutover, which defers signals only in the main thread.
        let typed = thread::scope(|scope| {
            let (sender, statuses) = mpsc::channel();
            scope.spawn(move || show_statuses(&statuses));
            following.wait_for_word(&sender)
        });
        typed.inspect_err(|_| output::line(""))?;
        match cut_over(following.copy)? {
            Outcome::Complete => return Ok(()),
            Outcome::Refused(reason) => output::warn(format!("{reason}\nNo cutover took place.")),
        }
    }
}

fn cut_over(copy: &mut VerifiedCopy<'_, '_>) -> Result<Outcome, Failure> {
    copy.copier.keep_up(copy.pair)?;
    match replicas::wait_for_recent_writes(copy.pair)? {
        Some(obstacle) => Ok(Outcome::Refused(obstacle)),
        None => cutover::run(copy),
    }
}

struct Following<'a, 'b, 'c> {
    copy: &'a mut VerifiedCopy<'b, 'c>,
    /// The incomplete line of input.
    line: Vec<u8>,
    next_measurement: Instant,
}

struct Status {
    text: String,
    /// When the target had last caught up.
    time: Instant,
}

/// Shows each status until it is too old. It has its own thread, because the main thread waits for a silent server for
/// up to a minute.
fn show_statuses(statuses: &Receiver<Status>) {
    let Ok(mut status) = statuses.recv() else { return };
    let (mut next_log, mut was_current) = (Instant::now(), true);
    loop {
        let age = status.time.elapsed();
        let is_current = age <= STATUS_AGE_MAX;
        if !is_current {
            status.text = format!("Lag: unknown for {} s. A server is slow or does not answer.", age.as_secs());
        }
        if has_cursor_control() {
            // Save the cursor, rewrite the rest of the line and go back, which keeps what the user is typing.
            output::partial_line(format!("\x1b7\r\x1b[{INPUT_WIDTH}C{}\x1b[K\x1b8", status.text));
        } else if Instant::now() >= next_log || is_current != was_current {
            output::line(&status.text);
            next_log = Instant::now() + LOG_INTERVAL;
        }
        was_current = is_current;
        match statuses.recv_timeout(CHECK_INTERVAL) {
            Ok(next) => status = next,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Following<'_, '_, '_> {
    fn wait_for_word(&mut self, statuses: &Sender<Status>) -> Result<(), Failure> {
        discard_typed_input();
        prompt();
        let mut next_check = Instant::now();
        let mut lag = Duration::ZERO;
        loop {
            let begun = Instant::now();
            self.copy.copier.keep_up(self.copy.pair)?;
            lag = lag.max(begun.elapsed());
            self.copy.pair.keep_alive()?;
            if begun >= next_check {
                let time = Instant::now();
                self.check()?;
                // The receiver outlasts this function.
                let _ = statuses.send(Status { text: self.describe(std::mem::take(&mut lag))?, time });
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            if !is_readable(io::stdin().as_fd(), INPUT_WAIT_MS) {
                continue;
            }
            if begun.elapsed() > INPUT_AGE_MAX && discard_typed_input() {
                output::warn("\nThis program was busy when you typed, and has ignored that.");
                prompt();
            }
            match self.read_line()? {
                Some(line) if self.is_request(&line) => return Ok(()),
                Some(_) => prompt(),
                None => {}
            }
        }
    }

    /// Returns true for the word `cutover`. `--accept` may follow it, so that accepting a risk needs no new copy.
    fn is_request(&mut self, line: &str) -> bool {
        match line.trim_start_matches('\u{feff}').split_whitespace().collect::<Vec<_>>()[..] {
            ["cutover"] => true,
            ["cutover", "--accept", names] => Risk::parse_list(names.as_bytes())
                .map(|risks| self.copy.accepted.extend(risks))
                .map_err(output::warn)
                .is_ok(),
            _ => false,
        }
    }

    /// Runs the checks that would otherwise fail only at the cutover.
    fn check(&mut self) -> Result<(), Failure> {
        let copy = &mut *self.copy;
        for side in [&mut copy.pair.source, &mut copy.pair.target] {
            if side.kind == Kind::Cluster {
                side.check_layout()?;
            }
        }
        checks::check_memory(copy.pair, copy.plan)?;
        copy.unverified.compare_script_keys(copy.options, copy.pair, copy.copier)?;
        if Instant::now() >= self.next_measurement { self.measure() } else { Ok(()) }
    }

    fn measure(&mut self) -> Result<(), Failure> {
        self.copy.unverified.raise_quota();
        self.copy.measure_pause()?;
        let interval = MEASUREMENT_INTERVAL.max(self.copy.budget.expected * MEASUREMENT_SPACING);
        self.next_measurement = Instant::now() + interval;
        Ok(())
    }

    fn describe(&mut self, lag: Duration) -> Result<String, Failure> {
        let copy = &mut *self.copy;
        let mut text = format!("Lag: {} ms. Expected pause: {} ms.", lag.as_millis(), copy.budget.expected.as_millis());
        if !copy.replicas.poll(&mut copy.pair.target)?.is_empty() {
            text += " A replica lags.";
        } else if copy.budget.obstacle().is_some() {
            text += " That is too long.";
        }
        Ok(text)
    }

    /// Returns the next line if it is complete. It reads single bytes, to leave the answers to later questions unread.
    fn read_line(&mut self) -> Result<Option<String>, Failure> {
        for _ in 0..LINE_BYTES_MAX {
            if !is_readable(io::stdin().as_fd(), 0) {
                break;
            }
            let mut byte = [0];
            match nix::unistd::read(io::stdin(), &mut byte) {
                Err(Errno::EINTR | Errno::EAGAIN) => break,
                Ok(0) | Err(_) => {
                    return Err(Failure::Fatal("The input has ended without the line 'cutover'.".to_owned()));
                }
                Ok(_) if byte == *b"\n" => {
                    let line = std::mem::take(&mut self.line);
                    return Ok((line.len() < LINE_BYTES_MAX).then(|| String::from_utf8_lossy(&line).into_owned()));
                }
                Ok(_) if self.line.len() < LINE_BYTES_MAX => self.line.extend(byte),
                Ok(_) => {}
            }
        }
        Ok(None)
    }
}

fn has_cursor_control() -> bool {
    io::stdout().is_terminal() && std::env::var("TERM").is_ok_and(|term| term != "dumb")
}

fn prompt() {
    output::step(PROMPT);
    if has_cursor_control() {
        output::partial_line("> ");
    }
}

/// Returns false if the input is not a terminal, in which case it is kept.
fn discard_typed_input() -> bool {
    tcflush(io::stdin(), FlushArg::TCIFLUSH).is_ok()
}
