//! Slots that a master sends to another one by itself, all together.
//!
//! *Duty:* give the order, which servers of Valkey 9 know (CLUSTER MIGRATESLOTS), and wait until it is carried out. The slots
//! change their owner at its end, all at once: there is no slot half moved, whatever fails. *Does not know:* servers that
//! lack this; [`super::moving`] serves them. *Counterpart in Valkey:* `clusterManagerMigrateSlots`.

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

/// What a master says of slots that it sends or has sent.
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
    /// `None`: it does not know the command.
    fn jobs(&mut self) -> Result<Option<Vec<Job>>, String> {
        match self.call(&["CLUSTER", "GETSLOTMIGRATIONS"]) {
            Ok(reply) => Ok(Some(reply.elements().iter().map(Job::from_reply).collect())),
            Err(text) if text.to_ascii_lowercase().contains("unknown subcommand") => Ok(None),
            Err(text) => Err(text),
        }
    }
}

impl Cluster<'_> {
    /// Has `source` send slots to `target`. `false`: one of the two does not know how, which is told.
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
                output::warn(format!("*** {addr} does not know atomic slot migration: keys move a few at a time."));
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
            output::fatal(format!("\nAtomic slot migration failed: {text}\nNo slot is half moved: try again."))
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
    /// Returns when the node with the id `to` has them.
    fn send_slots(&mut self, slots: &SlotSet, to: &str) -> Result<(), String> {
        let old: BTreeSet<String> = self.jobs()?.into_iter().flatten().map(|job| job.name).collect();
        let mut command: Vec<String> = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).into();
        command.extend(slots.ranges().into_iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]));
        command.extend(["NODE", to].map(str::to_owned));
        // Over a connection that is lost the order may have come, so it is not given again.
        self.call_once(&command)?;
        loop {
            let jobs = self.jobs()?.unwrap_or_default();
            let Some(job) = jobs.into_iter().find(|job| !old.contains(&job.name)) else {
                return Err("the node knows nothing of it any more".to_owned());
            };
            match job.state.as_str() {
                "success" => return Ok(()),
                "failed" | "cancelled" => return Err(format!("{} ({})", job.state, job.message)),
                _ => thread::sleep(Duration::from_millis(100)),
            }
        }
    }
}
