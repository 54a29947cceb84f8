//! Data pipes between the server and a child. The report pipe is in `fork`.
//!
//! Invariants: both ends are close-on-exec.
//!
//! Counterpart in C Redis: `anetPipe`.

use std::fs::File;
use std::io;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::pipe2;

/// Creates a pipe with a non-blocking read end for the server and a blocking write end for the child.
pub fn from_child() -> io::Result<(File, File)> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    let reader = File::from(reader);
    fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((reader, File::from(writer)))
}

/// Sets the capacity of a pipe. The pipe keeps its capacity if the system's limits do not allow this one.
pub fn try_resize(pipe: &File, bytes: usize) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(bytes as i32));
}

/// Creates a pipe on which a child blocks until the server closes its end. Returns the child's end and the server's
/// end.
pub fn to_child() -> io::Result<(File, File)> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    Ok((File::from(reader), File::from(writer)))
}
