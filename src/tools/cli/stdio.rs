//! Standard output and standard error, whose readers may go away.
//!
//! *Duty:* errors are told, and the replies of many commands written, without an end of the program when nobody reads them
//! any more. *Does not know:* what is said. What has no other purpose than its output writes to standard output itself, and
//! ends with its reader. *Counterpart in C Redis:* `main`, which ignores SIGPIPE where it calls `repl`.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// A line on standard error.
pub fn eprint_line(text: impl Display) {
    // There is nobody else to tell that nobody listens.
    let _ = writeln!(io::stderr(), "{text}");
}

/// Standard output for commands that come one after another. In `redis-cli < commands | grep -q OK` those behind the first
/// OK are obeyed too.
pub struct LenientStdout;

fn ignore_broken_pipe<T>(done: io::Result<T>, fallback: T) -> io::Result<T> {
    match done {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(fallback),
        done => done,
    }
}

impl Write for LenientStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_broken_pipe(io::stdout().write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_broken_pipe(io::stdout().flush(), ())
    }
}
