//! Telling a service manager.
//!
//! *Duty:* messages to systemd over NOTIFY_SOCKET, and the stop that upstart waits for.
//! *Does not know:* the `supervised` directive, nor when what is said.
//! *Invariants:* nothing is said before [`supervise`], nor after the end was announced. That the server is ready is said
//! until it is taken: a manager that has not heard it would end the server. So it would if a start or an end took too
//! long, unless it hears that there is progress.
//! *Counterpart in C Redis:* `redisCommunicateSystemd`, `redisSupervisedUpstart`.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nix::sys::signal::{Signal, raise};

use super::clock;

static SUPERVISED: AtomicBool = AtomicBool::new(false);
/// The server is ready, and systemd's socket has not taken the news.
static READY_DUE: AtomicBool = AtomicBool::new(false);

/// When more time was asked for last, by the monotonic clock.
static EXTENDED_NS: AtomicU64 = AtomicU64::new(0);

/// A manager that waits for the start or the end waits so long for the next word of progress. A single step, such as
/// bringing the end of a file to the disk, must be possible within it.
const EXTENSION: &str = "EXTEND_TIMEOUT_USEC=90000000";
const EXTEND_EVERY_NS: u64 = 1_000_000_000;

const READY: &str = "READY=1";
const STOPPING: &str = "STOPPING=1";

/// Whether systemd has started this process and wants to hear from it.
pub fn is_supervised_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty())
}

/// Whether upstart has started this process.
pub fn is_supervised_upstart() -> bool {
    std::env::var_os("UPSTART_JOB").is_some()
}

/// From now on systemd is told; it has given a NOTIFY_SOCKET.
pub fn supervise() {
    SUPERVISED.store(true, Relaxed);
}

/// Sends a state such as `READY=1` or `STATUS=...` (several in one go, by lines), if somebody is to hear it.
pub fn send_state(state: &str) -> io::Result<()> {
    if !SUPERVISED.load(Relaxed) {
        return Ok(());
    }
    let sent = send(state);
    if state.contains(READY) {
        READY_DUE.store(sent.is_err(), Relaxed);
    }
    if state.contains(STOPPING) {
        SUPERVISED.store(false, Relaxed);
        READY_DUE.store(false, Relaxed);
    }
    sent
}

/// To be called now and then: says once more that the server is ready, if that was not taken.
pub fn retry_ready() {
    if READY_DUE.load(Relaxed) {
        // The first refusal was told; there will be another time.
        let _ = send_state(READY);
    }
}

/// To be called while a load or a save gets ahead, as often as one likes: whoever waits for it goes on waiting.
pub fn extend_timeout() {
    if !SUPERVISED.load(Relaxed) {
        return;
    }
    let now = clock::monotonic_ns();
    let last = EXTENDED_NS.load(Relaxed);
    if last == 0 || now - last >= EXTEND_EVERY_NS {
        EXTENDED_NS.store(now, Relaxed);
        // One that is lost is followed by the next.
        let _ = send(EXTENSION);
    }
}

fn send(state: &str) -> io::Result<()> {
    let name = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default().into_vec();
    let address = match name.split_first() {
        Some((b'@', rest)) => SocketAddr::from_abstract_name(rest)?,
        _ => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(&name))?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(state.as_bytes(), &address).map(drop)
}

/// Stops this process, which is how upstart is told of readiness; upstart continues it.
pub fn upstart_ready() -> io::Result<()> {
    raise(Signal::SIGSTOP).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::tests::in_child;

    #[allow(unsafe_code)]
    fn set_notify_socket(name: &str) {
        // SAFETY: called in a child, which has one thread.
        unsafe { std::env::set_var("NOTIFY_SOCKET", name) };
    }

    fn received(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 256];
        socket.set_nonblocking(true).unwrap();
        let len = socket.recv(&mut buffer).unwrap_or(0);
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    }

    /// A child that is supervised by way of `name` says what `work` has it say.
    fn supervised(name: &str, work: impl FnOnce()) {
        let code = in_child(|| {
            set_notify_socket(name);
            supervise();
            work();
            0
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn states_are_sent_to_path_and_abstract_sockets() {
        let path = std::env::temp_dir().join(format!("redstart-notify-{}", std::process::id()));
        let socket = UnixDatagram::bind(&path).unwrap();
        supervised(path.to_str().unwrap(), || send_state("STATUS=Ready\nREADY=1\n").unwrap());
        assert_eq!(received(&socket), "STATUS=Ready\nREADY=1\n");
        std::fs::remove_file(&path).unwrap();

        let name = format!("redstart-notify-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        supervised(&format!("@{name}"), || send_state("STATUS=Loading\n").unwrap());
        assert_eq!(received(&socket), "STATUS=Loading\n");
    }

    #[test]
    fn ready_is_retried_and_nothing_is_sent_after_stopping() {
        let path = std::env::temp_dir().join(format!("redstart-notify-late-{}", std::process::id()));
        supervised(path.to_str().unwrap(), || {
            assert!(send_state("READY=1\n").is_err(), "nobody listens yet");
            let socket = UnixDatagram::bind(&path).unwrap();
            retry_ready();
            assert_eq!(received(&socket), "READY=1");
            retry_ready();
            assert_eq!(received(&socket), "", "once is enough");
            send_state("STOPPING=1\n").unwrap();
            assert_eq!(received(&socket), "STOPPING=1\n");
            send_state("READY=1\n").unwrap();
            send_state("STATUS=Ready\n").unwrap();
            assert_eq!(received(&socket), "");
        });
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn timeout_extensions_are_rate_limited() {
        let path = std::env::temp_dir().join(format!("redstart-notify-extend-{}", std::process::id()));
        let socket = UnixDatagram::bind(&path).unwrap();
        supervised(path.to_str().unwrap(), || {
            extend_timeout();
            extend_timeout();
            assert_eq!(received(&socket), EXTENSION);
            assert_eq!(received(&socket), "", "the second came too soon to be sent");
            EXTENDED_NS.fetch_sub(EXTEND_EVERY_NS, Relaxed);
            extend_timeout();
            assert_eq!(received(&socket), EXTENSION);
        });
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn nothing_is_sent_unless_supervised() {
        let code = in_child(|| {
            set_notify_socket("/nonexistent/socket");
            assert!(is_supervised_systemd());
            send_state("READY=1\n").unwrap();
            supervise();
            assert!(send_state("READY=1\n").is_err());
            set_notify_socket("");
            i32::from(is_supervised_systemd())
        });
        assert_eq!(code, 0);
    }
}
