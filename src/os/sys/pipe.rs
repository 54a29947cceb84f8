//! Data pipes between the server and a child. The report pipe is in `fork`.
//!
//! Invariants: both ends are close-on-exec.
//!
//! Counterpart in C Redis: `anetPipe`.

use std::io::{self, PipeReader, PipeWriter};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

/// Creates a pipe with a non-blocking read end for the server and a blocking write end for the child.
pub fn from_child() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((reader, writer))
}

/// Sets the capacity of a pipe. The pipe keeps its capacity if the system's limits do not allow this one.
pub fn try_resize(pipe: &PipeReader, bytes: usize) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(bytes as i32));
}
