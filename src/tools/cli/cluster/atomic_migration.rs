//! Atomic slot migration, in which the source master transfers the slots by itself.
//!
//! Sends CLUSTER MIGRATESLOTS (Valkey 9) and waits for the job to finish. All slots change owner together at the end,
//! so a failure leaves no slot half migrated. Servers without this command use the key-by-key `migration` module.
//!
//! Counterpart in Valkey: `clusterManagerMigrateSlots`.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::migration::Progress;
use super::nodes::Node;
use super::output;
use super::topology::Cluster;
use crate::cluster::slots::{Slot, SlotSet};
use crate::tools::cli::CliError;
use crate::tools::cli::reply::Reply;

/// One migration job, as CLUSTER GETSLOTMIGRATIONS reports it.
struct Job {
    name: String,
    state: String,
    message: String,
}

impl Job {
    fn from_reply(reply: &Reply) -> Job {
        let field = |name: &str| {
            let mut pairs = reply.elements().chunks_exact(2);
            let pair = pairs.find(|pair| pair[0].text() == Some(name.as_bytes()));
            let value = pair.and_then(|pair| pair[1].text()).unwrap_or_default();
            String::from_utf8_lossy(value).into_owned()
        };
        Job { name: field("name"), state: field("state"), message: field("message") }
    }
}

impl Node {
    /// Returns the node's migration jobs, or `None` if it does not support atomic slot migration.
    fn jobs(&mut self) -> Result<Option<Vec<Job>>, String> {
        match self.call(&["CLUSTER", "GETSLOTMIGRATIONS"]) {
            Ok(reply) => Ok(Some(reply.elements().iter().map(Job::from_reply).collect())),
            Err(text) if text.to_ascii_lowercase().contains("unknown subcommand") => Ok(None),
            Err(text) => Err(text),
        }
    }
}

impl Cluster<'_> {
    /// Migrates `slots` atomically from `source` to `target`. Prints a warning and returns false if either node lacks
    /// support.
    pub fn migrate_atomically(
        &mut self,
        source: usize,
        target: usize,
        slots: &[Slot],
        progress: Progress,
    ) -> Result<bool, CliError> {
        for at in [target, source] {
            let node = &mut self.nodes[at];
            if node.jobs().map_err(|text| node.fatal_error(&text))?.is_none() {
                let addr = &node.addr;
                output::warn(format!(
                    "*** {addr} does not support atomic slot migration. Falling back to key-by-key migration."
                ));
                return Ok(false);
            }
        }
        let set: SlotSet = slots.iter().copied().collect();
        if progress == Progress::Keys {
            let (from, to) = (&self.nodes[source].addr, &self.nodes[target].addr);
            output::line(format!("Moving slots {set} from {from} to {to} via atomic slot migration"));
        }
        let to = self.nodes[target].myself.id.clone();
        self.nodes[source].send_slots(&set, &to).map_err(|text| {
            output::fatal(format!(
                "\nAtomic slot migration failed: {text}\nNo slot is partially migrated, so it is safe to retry."
            ))
        })?;
        for slot in slots {
            self.nodes[source].myself.slots.remove(*slot);
            self.nodes[target].myself.slots.insert(*slot);
        }
        if progress == Progress::Slots {
            output::partial_line("#".repeat(slots.len()));
        }
        Ok(true)
    }
}

impl Node {
    /// Starts migrating `slots` to the node with ID `to` and waits until the job ends.
    fn send_slots(&mut self, slots: &SlotSet, to: &str) -> Result<(), String> {
        let old: BTreeSet<String> = self.jobs()?.into_iter().flatten().map(|job| job.name).collect();
        let mut command: Vec<String> = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).into();
        command.extend(slots.ranges().into_iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]));
        command.extend(["NODE", to].map(str::to_owned));
        // Do not retry after a lost connection, because CLUSTER MIGRATESLOTS may already have run.
        self.call_once(&command)?;
        loop {
            let jobs = self.jobs()?.unwrap_or_default();
            let Some(job) = jobs.into_iter().find(|job| !old.contains(&job.name)) else {
                return Err("the migration is no longer in the source node's list of migrations".to_owned());
            };
            match job.state.as_str() {
                "success" => return Ok(()),
                "failed" | "cancelled" => return Err(format!("{} ({})", job.state, job.message)),
                _ => thread::sleep(Duration::from_millis(100)),
            }
        }
    }
}
