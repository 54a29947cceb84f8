//! Writers for standard output and standard error that tolerate a closed pipe.
//!
//! Error messages and the replies of a command sequence must not end the program when the reader exits. Modes whose
//! only purpose is their output write to standard output directly, and exit with their reader.
//!
//! Counterpart in C Redis: `main`, which ignores SIGPIPE before it calls `repl`.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// Prints a line to standard error.
pub fn eprint_line(text: impl Display) {
    // There is nowhere to report a failure to write to standard error.
    let _ = writeln!(io::stderr(), "{text}");
}

/// A standard output writer that ignores a broken pipe. With `redis-cli < commands | grep -q OK`, the commands after
/// the first OK still run.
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
