//! `WriterWatch`, which detects the writes of other clients to the target during one run, across all its attempts.
//!
//! The marker describes one master. After a failover or a resharding, the keys are on other servers, and only the
//! counters of all servers together show that they are still an untouched copy.
//!
//! Counterpart in C Redis: none.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::ownership::{self, client_changes};
use crate::cli::deployment::{Deployment, Failure, Info};

const REPLICA_WAIT: Duration = Duration::from_secs(2);
/// A lost master takes its counter with it. The last check stands in for that counter for this long, which covers the
/// timeouts with which the loss is noticed, and the failover.
const LAST_CHECK_VALIDITY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct WriterWatch {
    /// The `total_client_changes` of each server when the copy began, by run ID. It is 0 for one that started later.
    changes: HashMap<String, u64>,
    /// The run IDs of the masters at the last check that passed, and its time.
    masters: Vec<String>,
    last_check: Option<Instant>,
}

impl WriterWatch {
    /// Accepts the changes that clients have made so far on this server.
    pub fn record(&mut self, info: &Info) {
        self.changes.extend(client_changes(info).map(|changes| (info.text("run_id").to_owned(), changes)));
    }

    /// Like `record`, for all replicas. They may have been masters before.
    pub fn record_replicas(&mut self, target: &mut Deployment<'_>) -> Result<(), Failure> {
        read_all(target)?[target.masters.len()..].iter().for_each(|(_, info)| self.record(info));
        Ok(())
    }

    /// Records that no other client has written to these masters.
    pub fn record_check(&mut self, masters: &[Info]) {
        self.masters = masters.iter().map(|info| info.text("run_id").to_owned()).collect();
        self.last_check = Some(Instant::now());
    }

    pub fn has_begun(&self) -> bool {
        self.last_check.is_some()
    }

    /// Fails unless the target is empty or holds only a copy of `sources`, from this run or an earlier one.
    pub fn check_keys(&self, target: &mut Deployment<'_>, sources: &[Info]) -> Result<(), Failure> {
        if self.is_untouched(target)? && ownership::is_marked_for(target, sources)? {
            return Ok(());
        }
        ownership::check_keys(target, sources)
    }

    /// Returns false if the counters cannot show whether another client has written, and fails if one has.
    pub fn is_untouched(&self, target: &mut Deployment<'_>) -> Result<bool, Failure> {
        let Some(last_check) = self.last_check else { return Ok(false) };
        let servers = read_all(target)?;
        for (name, info) in &servers {
            let Some(changes) = client_changes(info) else { return Ok(false) };
            match self.changes.get(info.text("run_id")) {
                Some(before) if changes != *before => return Err(other_writer(name)),
                None if changes != 0 => return Ok(false),
                _ => {}
            }
        }
        let is_reachable = |id: &String| servers.iter().any(|(_, info)| info.text("run_id") == id);
        Ok(self.masters.iter().all(is_reachable) || last_check.elapsed() < LAST_CHECK_VALIDITY)
    }
}

/// Returns the name and the INFO of each master, followed by those of the replicas that answer.
fn read_all(target: &mut Deployment<'_>) -> Result<Vec<(String, Info)>, Failure> {
    target.reserve_connections(true, REPLICA_WAIT)?;
    let servers = target.nodes().map(|node| Ok((node.name.clone(), node.info("default")?))).collect();
    target.release_connections();
    servers
}

pub fn other_writer(server: &str) -> Failure {
    Failure::Fatal(format!(
        "Another client has written to {server}. If you do not need its writes and the source still has the data, stop \
         that client, empty the target, and run this command again."
    ))
}
