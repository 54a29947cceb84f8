//! Ctrl-C during resharding.
//!
//! The first Ctrl-C asks the subcommand to stop where no slot is half migrated. The second one terminates the program,
//! so that a node that does not reply cannot hold up the user.

use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::{io, thread};

use nix::sys::signal::{SigSet, Signal, raise};
use redstart_base::errors::reason;

use crate::cli::CliError;
use crate::cli::stdio::eprint_line;

/// Records whether the user has pressed Ctrl-C. The thread that receives the signal then closes the channel.
pub struct StopRequest(Receiver<()>);

impl StopRequest {
    /// Catches the next SIGINT, for the rest of the program.
    pub fn watch() -> Result<StopRequest, CliError> {
        StopRequest::start_thread().map_err(|error| CliError::new(format!("Cannot catch SIGINT: {}", reason(&error))))
    }

    fn start_thread() -> io::Result<StopRequest> {
        let signals = SigSet::from(Signal::SIGINT);
        signals.thread_block()?;
        let (sender, receiver) = mpsc::channel();
        thread::Builder::new().spawn(move || {
            let _ = signals.wait();
            let _ = signals.thread_unblock();
            drop(sender);
            eprint_line("\nStopping after the current step. Press Ctrl-C again to stop at once.");
            // The second SIGINT is delivered only if a thread exists that does not block it.
            loop {
                thread::park();
            }
        })?;
        Ok(StopRequest(receiver))
    }

    pub fn is_pending(&self) -> bool {
        self.0.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Terminates the program by SIGINT if a stop is pending, so that a shell also ends the calling script. Returns an
    /// error instead if the program was started with SIGINT ignored.
    pub fn exit_if_pending(&self) -> Result<(), CliError> {
        if !self.is_pending() {
            return Ok(());
        }
        eprint_line("Interrupted. No slot is partially migrated.");
        let _ = SigSet::from(Signal::SIGINT).thread_unblock().and_then(|()| raise(Signal::SIGINT));
        Err(CliError::new(""))
    }
}
