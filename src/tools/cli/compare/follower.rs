//! `Follower`, which brings the target to the source's offset during a comparison.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use super::ScriptKeys;
use crate::cli::deployment::{Failure, Kind, Pair};

/// The longest wait for a target that is a replica of the source.
const REPLICA_WAIT: Duration = Duration::from_secs(10);

pub trait Follower {
    /// Returns when the target has the writes that the source had acknowledged before the call, except those of keys
    /// for which `is_changing` is then true.
    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;

    /// Is called for each batch of keys. A follower that copies whole values may do less than `catch_up`, because its
    /// lag cannot make a wrong value look right.
    fn keep_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.catch_up(pair)
    }

    /// Returns true if the key is known to have changed since before the last `keep_up`.
    fn is_changing(&self, _key: &[u8]) -> bool {
        false
    }

    /// Is called for a key whose TTL seems wrong in the target. The next `catch_up` may copy that TTL again.
    fn correct_ttl(&mut self, _db: u64, _key: &[u8]) {}

    /// Returns the keys of the scripts that the target has run since the last call.
    fn take_script_keys(&mut self) -> ScriptKeys {
        ScriptKeys::default()
    }
}

/// The follower of `--compare`, which can only wait, and only if the target is a replica of the source.
pub struct Observer {
    is_following: bool,
}

impl Observer {
    pub fn new(pair: &mut Pair<'_>) -> Result<Observer, Failure> {
        let (source, target) = (pair.source.masters[0].info("default")?, pair.target.masters[0].info("default")?);
        let is_replica = pair.target.kind == Kind::Single && target.is_replica();
        Ok(Observer { is_following: is_replica && target.replication_id() == source.replication_id() })
    }
}

impl Follower for Observer {
    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        if !self.is_following {
            return Ok(());
        }
        let wanted = pair.source.masters[0].info("replication")?.number("master_repl_offset");
        let begun = Instant::now();
        while self.is_following {
            let target = pair.target.masters[0].info("replication")?;
            if target.number("master_repl_offset") >= wanted {
                break;
            }
            // A replica that is this far behind is compared like any other server.
            self.is_following = target.text("master_link_status") == "up" && begun.elapsed() < REPLICA_WAIT;
            pair.keep_alive()?;
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}
