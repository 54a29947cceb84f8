//! Notifications to a service manager: systemd's NOTIFY_SOCKET protocol and upstart's SIGSTOP.
//!
//! Invariants: nothing is sent before `supervise` or after `STOPPING=1`. `READY=1` is retried until it is delivered,
//! because systemd would otherwise kill the server. For the same reason, a slow startup or shutdown reports its
//! progress.
//!
//! Counterpart in C Redis: `redisCommunicateSystemd`, `redisSupervisedUpstart`.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nix::sys::signal::{Signal, raise};

use super::clock;

static SUPERVISED: AtomicBool = AtomicBool::new(false);
/// True if sending `READY=1` to systemd failed and must be retried.
static READY_DUE: AtomicBool = AtomicBool::new(false);

/// Monotonic time at which systemd was last asked to extend its start or stop timeout.
static EXTENDED_NS: AtomicU64 = AtomicU64::new(0);
static MAY_EXTEND: AtomicBool = AtomicBool::new(true);

/// The notification that extends systemd's start or stop timeout by 90 seconds. It is repeated as work progresses, so
/// the period must cover the longest single step, such as the final fsync of a file.
const EXTENSION: &str = "EXTEND_TIMEOUT_USEC=90000000";
const EXTEND_EVERY_NS: u64 = 1_000_000_000;

const READY: &str = "READY=1";
const STOPPING: &str = "STOPPING=1";

/// Returns true if systemd has started this process and expects notifications.
pub fn is_supervised_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty())
}

/// Returns true if upstart has started this process.
pub fn is_supervised_upstart() -> bool {
    std::env::var_os("UPSTART_JOB").is_some()
}

/// Enables systemd notifications. NOTIFY_SOCKET must be set.
pub fn supervise() {
    SUPERVISED.store(true, Relaxed);
}

/// Sends a state such as `READY=1` or `STATUS=...` to systemd, one per line. Does nothing unless notifications are
/// enabled.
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

/// Resends `READY=1` if it could not be delivered. Call this periodically.
pub fn retry_ready() {
    if READY_DUE.load(Relaxed) {
        // Ignore the error: the first failure has already been reported, and the next call retries.
        let _ = send_state(READY);
    }
}

/// Sets whether `extend_timeout` has an effect.
pub fn allow_extensions(is_allowed: bool) {
    MAY_EXTEND.store(is_allowed, Relaxed);
}

/// Asks systemd to extend its timeout while a load or save makes progress. This is rate-limited, so it can be called at
/// any frequency.
pub fn extend_timeout() {
    if !SUPERVISED.load(Relaxed) || !MAY_EXTEND.load(Relaxed) {
        return;
    }
    let now = clock::monotonic_ns();
    let last = EXTENDED_NS.load(Relaxed);
    if last == 0 || now - last >= EXTEND_EVERY_NS {
        EXTENDED_NS.store(now, Relaxed);
        // Ignore a send error, because the request to extend the timeout is repeated periodically.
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

/// Signals readiness to upstart by stopping this process. Upstart then resumes it.
pub fn upstart_ready() -> io::Result<()> {
    raise(Signal::SIGSTOP).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};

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

    /// Runs `work` in a child that is supervised through the socket `name`.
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
        if passed_in_own_process() {
            return;
        }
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
        if passed_in_own_process() {
            return;
        }
        let path = std::env::temp_dir().join(format!("redstart-notify-late-{}", std::process::id()));
        supervised(path.to_str().unwrap(), || {
            assert!(send_state("READY=1\n").is_err(), "the socket does not exist yet");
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
        if passed_in_own_process() {
            return;
        }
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
        if passed_in_own_process() {
            return;
        }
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
