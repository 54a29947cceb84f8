//! Terminal handling for password input and Ctrl-C.
//!
//! Disables echo while a password is typed and restores it afterwards, even if a signal terminates or stops the
//! program. `Interrupts` makes Ctrl-C pollable instead of fatal.

use std::io::{self, Stdin, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

use super::stdio::eprint_line;

/// The signals that may terminate or stop the program while echo is disabled.
const SIGNALS: [Signal; 5] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGTSTP];

/// A guard that restores terminal echo when dropped.
pub struct EchoGuard<'a> {
    input: &'a Stdin,
    before: Termios,
    no_echo: Termios,
}

/// Disables echo. Returns `None` if `input` is not a terminal.
pub fn disable_echo(input: &Stdin) -> Option<EchoGuard<'_>> {
    let before = tcgetattr(input).ok()?;
    let mut no_echo = before.clone();
    no_echo.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(input, SetArg::TCSAFLUSH, &no_echo).ok()?;
    Some(EchoGuard { input, before, no_echo })
}

impl EchoGuard<'_> {
    /// Prints `question` and waits until a line can be read. Signals take effect only after the terminal settings are
    /// restored.
    pub fn prompt(&self, question: &str) -> io::Result<()> {
        let signals: SigSet = SIGNALS.into_iter().collect();
        signals.thread_block()?;
        let signal_fd = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        write!(io::stderr(), "{question}")?;
        loop {
            let mut waits = [self.input.as_fd(), signal_fd.as_fd()].map(|end| PollFd::new(end, PollFlags::POLLIN));
            poll(&mut waits, PollTimeout::NONE)?;
            let Some(signal) =
                signal_fd.read_signal()?.and_then(|signal| Signal::try_from(signal.ssi_signo as i32).ok())
            else {
                return Ok(signals.thread_unblock()?);
            };
            self.restore();
            eprint_line("");
            raise(signal)?;
            signals.thread_unblock()?;
            // Reached only if the signal stopped the program (Ctrl-Z) and the program was then resumed.
            signals.thread_block()?;
            tcsetattr(self.input, SetArg::TCSAFLUSH, &self.no_echo)?;
            write!(io::stderr(), "{question}")?;
        }
    }

    fn restore(&self) {
        // Nothing can be done if the terminal is gone.
        let _ = tcsetattr(self.input, SetArg::TCSANOW, &self.before);
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        self.restore();
    }
}

/// A guard that blocks SIGINT and makes it pollable through a signalfd.
pub struct Interrupts {
    signal_fd: SignalFd,
    signals: SigSet,
}

impl Interrupts {
    pub fn watch() -> io::Result<Interrupts> {
        Interrupts::watch_with(&[])
    }

    /// Also watches the signals in `deferred`. Unlike SIGINT, they take effect when the guard is dropped.
    pub fn watch_with(deferred: &[Signal]) -> io::Result<Interrupts> {
        let signals: SigSet = deferred.iter().copied().chain([Signal::SIGINT]).collect();
        signals.thread_block()?;
        let signal_fd = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Interrupts { signal_fd, signals })
    }

    /// Keeps the watched signals from taking effect for the rest of the program.
    pub fn ignore_until_exit(self) {
        std::mem::forget(self);
    }

    /// Waits until a watched signal arrives or `limit` has passed.
    pub fn wait(&self, limit: Duration) -> io::Result<()> {
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        poll(&mut [PollFd::new(self.as_fd(), PollFlags::POLLIN)], timeout)?;
        Ok(())
    }
}

impl AsFd for Interrupts {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.signal_fd.as_fd()
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        // Discard a pending SIGINT, so that unblocking it does not terminate the program.
        let _ = self.signal_fd.set_mask(&SigSet::from(Signal::SIGINT));
        while let Ok(Some(_)) = self.signal_fd.read_signal() {}
        let _ = self.signals.thread_unblock();
    }
}
