//! `Feed`, which collects the names of the keys that change in one master, with `CLIENT TRACKING ON BCAST`.
//!
//! Invariants: a thread reads the connection all the time. Unread names count as used memory in the source, which would
//! evict keys while this program waits for the target.
//!
//! Counterpart in C Redis: none.

use std::collections::HashSet;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use super::spawn;
use crate::cli::deployment::{Deployment, Failure, Node, bytes_of};
use crate::cli::reply::Reply;

const READ_INTERVAL: Duration = Duration::from_millis(5);
/// The memory that the collected names may use, and the estimated overhead of each.
const NAMES_BYTES_MAX: usize = 256 << 20;
const NAME_OVERHEAD: usize = 64;

#[derive(Default)]
struct Names {
    set: HashSet<Vec<u8>>,
    bytes: usize,
}

/// Dropping it ends the thread and closes the connection.
pub struct Feed {
    requests: Sender<()>,
    results: Receiver<Result<Names, Failure>>,
}

impl Feed {
    /// Opens a feed for each master of the source.
    pub fn open_all(source: &Deployment<'_>) -> Result<Vec<Feed>, Failure> {
        source.masters.iter().map(|master| Feed::open(source.connect(&master.endpoint)?)).collect()
    }

    fn open(mut node: Node) -> Result<Feed, Failure> {
        match node.call(&[b"HELLO", b"3"]).and_then(|_| node.call(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST"])) {
            Err(Failure::Fatal(text)) => Err(Failure::Fatal(format!(
                "{text}\nWithout replication, only HELLO 3 and CLIENT TRACKING can report the source's changes. Allow \
                 these commands, or load a snapshot of the source instead."
            ))),
            opened => opened,
        }?;
        let ((requests, request_receiver), (result_sender, results)) = (mpsc::channel(), mpsc::channel());
        spawn(move || {
            while let Some(result) = collect(&mut node, &request_receiver).transpose() {
                let has_failed = result.is_err();
                if result_sender.send(result).is_err() || has_failed {
                    break;
                }
            }
        });
        Ok(Feed { requests, results })
    }

    /// Returns the names of the keys that have changed since the previous call.
    pub fn take_names(&self) -> Result<HashSet<Vec<u8>>, Failure> {
        // A thread that has ended has left its failure in `results`.
        let _ = self.requests.send(());
        let ended = |_| Failure::Transient("The connection that tracks the source's changes has ended.".to_owned());
        Ok(self.results.recv().map_err(ended)??.set)
    }
}

/// Collects names until the next request. Returns `None` if the `Feed` was dropped.
fn collect(node: &mut Node, requests: &Receiver<()>) -> Result<Option<Names>, Failure> {
    let mut names = Names::default();
    loop {
        match requests.recv_timeout(READ_INTERVAL) {
            Err(RecvTimeoutError::Disconnected) => return Ok(None),
            Err(RecvTimeoutError::Timeout) => read_until_pong(node, &mut names)?,
            Ok(()) => {
                // A server sends invalidations at the end of an event loop iteration, so they can follow the first PONG.
                read_until_pong(node, &mut names)?;
                read_until_pong(node, &mut names)?;
                return Ok(Some(names));
            }
        }
    }
}

fn read_until_pong(node: &mut Node, names: &mut Names) -> Result<(), Failure> {
    let mut reply = node.try_call(&[b"PING"])?;
    while let Reply::Push(parts) = &reply {
        let Some(Reply::Array(keys)) = parts.get(1) else {
            return Err(Failure::Transient("The source has flushed or swapped a database.".to_owned()));
        };
        for key in keys.iter().map(bytes_of) {
            let bytes = key.len() + NAME_OVERHEAD;
            if names.set.insert(key) {
                names.bytes += bytes;
            }
        }
        if names.bytes > NAMES_BYTES_MAX {
            return Err(Failure::Transient("The copy has fallen too far behind the source's changes.".to_owned()));
        }
        reply = node.read()?;
    }
    node.accept(b"PING", reply).map(drop)
}
