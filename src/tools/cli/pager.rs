//! Shows long replies in a pager: the program in `PAGER`, or `less`.
//!
//! Invariants: Ctrl-C affects only the pager, not redis-cli.
//!
//! Counterpart in C Redis: none.

use std::env;
use std::io::{self, ErrorKind, Write};
use std::process::{Command, Stdio};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use redstart_os::sys::terminal;

/// The shell's exit code for a command that was not found.
const COMMAND_NOT_FOUND: i32 = 127;

/// Returns true if standard output is a terminal and `text` does not fit on one screen.
pub fn is_needed(text: &[u8]) -> bool {
    let Some((rows, columns)) = terminal::size(&io::stdout()) else { return false };
    let lines = text.split(|byte| *byte == b'\n');
    lines.map(|line| line.len().div_ceil(columns).max(1)).sum::<usize>() > rows
}

/// Shows `text` in the pager. Returns false if the pager program was not found.
pub fn show(text: &[u8]) -> io::Result<bool> {
    let program = env::var_os("PAGER").filter(|program| !program.is_empty()).unwrap_or_else(|| "less".into());
    // Default `LESS` to `FX`. Without these options, less would clear the text from the screen when it exits.
    let options = env::var_os("LESS").unwrap_or_else(|| "FX".into());
    let signals: SigSet = [Signal::SIGINT, Signal::SIGQUIT].into_iter().collect();
    signals.thread_block()?;
    let signal_fd = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let shown = run_pager(Command::new("sh").arg("-c").arg(program).env("LESS", options), text);
    while signal_fd.read_signal()?.is_some() {}
    signals.thread_unblock()?;
    shown
}

fn run_pager(pager: &mut Command, text: &[u8]) -> io::Result<bool> {
    let mut child = pager.stdin(Stdio::piped()).spawn()?;
    let written = child.stdin.take().map_or(Ok(()), |mut input| input.write_all(text));
    let status = child.wait()?;
    match written {
        // A broken pipe means that the user quit the pager early.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(status.code() != Some(COMMAND_NOT_FOUND)),
    }
}
