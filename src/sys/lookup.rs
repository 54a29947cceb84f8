//! Questions that may take seconds: the addresses of a host, and what others ask.
//!
//! *Duty:* ask in a thread that lives no longer than that, and wake the event loop when there is an answer. *Does not
//! know:* what the answer is for. *Invariants:* whoever asked never waits; an answer that nobody takes any more is
//! dropped. Signals are blocked in the thread, and it never logs; `bio` is not used, because what stands in its queue
//! would wait for the resolver. *Counterpart in C Redis:* none; there, `anetTcpGenericConnect` waits.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use super::bio::SignalsBlocked;
use super::signals;

/// A question that is under way.
#[derive(Debug)]
pub struct BackgroundTask<T> {
    result: Receiver<T>,
}

/// A name that is looked up.
pub type Lookup = BackgroundTask<io::Result<Vec<SocketAddr>>>;

/// The resolver of libc uses a good part of it.
const STACK: usize = 512 << 10;

impl<T: Send + 'static> BackgroundTask<T> {
    /// Has `work` done in a thread of this name.
    pub fn spawn(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<BackgroundTask<T>> {
        let (sender, result) = channel();
        let blocked = SignalsBlocked::now();
        std::thread::Builder::new().name(name.to_owned()).stack_size(STACK).spawn(move || {
            // Whoever asked may have lost interest.
            let _ = sender.send(work());
            signals::wake();
        })?;
        drop(blocked);
        Ok(BackgroundTask { result })
    }

    /// None: there is no answer yet. Some(None): there never will be one.
    pub fn try_result(&self) -> Option<Option<T>> {
        match self.result.try_recv() {
            Ok(answer) => Some(Some(answer)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(None),
        }
    }
}

impl Lookup {
    /// The addresses of a host.
    pub fn begin(host: &str, port: u16) -> io::Result<Lookup> {
        let host = host.to_owned();
        BackgroundTask::spawn("lookup", move || addresses(&host, port))
    }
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
