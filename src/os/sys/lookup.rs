//! Runs blocking work, such as DNS lookups, on a temporary thread.
//!
//! The thread wakes the event loop when the result is ready, and then exits. The `bio` thread is not used, because its
//! jobs would have to wait for the resolver.
//!
//! Invariants: only `wait` blocks the caller, and an unclaimed result is dropped. The thread blocks signals and never logs.
//!
//! Counterpart in C Redis: none. `anetTcpGenericConnect` blocks.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use super::bio::SignalsBlocked;
use super::signals;

/// A handle to work that runs on a temporary thread.
#[derive(Debug)]
pub struct BackgroundTask<T> {
    result: Receiver<T>,
}

/// A DNS lookup in progress.
pub type Lookup = BackgroundTask<io::Result<Vec<SocketAddr>>>;

/// Stack size of the thread. The libc resolver needs a large part of it.
const STACK: usize = 512 << 10;

impl<T: Send + 'static> BackgroundTask<T> {
    /// Runs `work` on a new thread called `name`.
    pub fn spawn(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<BackgroundTask<T>> {
        let (sender, result) = channel();
        let blocked = SignalsBlocked::now();
        std::thread::Builder::new().name(name.to_owned()).stack_size(STACK).spawn(move || {
            // Ignore a send error: the caller may have dropped the `BackgroundTask` and no longer wants the result.
            let _ = sender.send(work());
            signals::wake();
        })?;
        drop(blocked);
        Ok(BackgroundTask { result })
    }

    /// Blocks until the result is ready. Returns `None` if there will never be one.
    pub fn wait(self) -> Option<T> {
        self.result.recv().ok()
    }

    /// Returns the result without blocking: `None` if it is not ready yet, and `Some(None)` if there will never be one.
    pub fn try_result(&self) -> Option<Option<T>> {
        match self.result.try_recv() {
            Ok(answer) => Some(Some(answer)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(None),
        }
    }
}

impl Lookup {
    /// Starts resolving `host`.
    pub fn begin(host: &str, port: u16) -> io::Result<Lookup> {
        let host = host.to_owned();
        BackgroundTask::spawn("lookup", move || addresses(&host, port))
    }
}

/// Returns true if a lookup failed because no name server gave an answer (`EAI_AGAIN`), so that the name may still
/// exist. The standard library keeps only the message of that error, which differs between glibc and musl.
pub fn is_temporary(error: &io::Error) -> bool {
    let text = error.to_string();
    text.ends_with("Temporary failure in name resolution") || text.ends_with("Try again")
}

fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok((host, port).to_socket_addrs()?.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use std::time::{Duration, Instant};

    fn wait_for<T: Send + 'static>(task: BackgroundTask<T>) -> T {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(answer) = task.try_result() {
                return answer.unwrap();
            }
            assert!(Instant::now() < end, "no answer");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn lookup_returns_addresses_or_error_asynchronously() {
        let found = wait_for(Lookup::begin("127.0.0.9", 7).unwrap()).unwrap();
        assert_eq!(found, [(Ipv4Addr::new(127, 0, 0, 9), 7).into()]);
        assert!(wait_for(Lookup::begin("no such name", 7).unwrap()).is_err());
    }
}
