//! The `info` and `check` subcommands.
//!
//! Reports the keys and slots of each master. Checks that all nodes agree, that no slot is open (migrating or
//! importing) and that every slot has an owner. For `fix`, passes each problem on to the `fix` module.
//!
//! Counterpart in C Redis: `clusterManagerCheckCluster`.

use std::collections::BTreeSet;

use redstart_base::slots::{SLOTS, Slot, SlotSet};
use redstart_coordination::repl::group::Report;

use super::nodes::{Node, OpenSlot, ranges};
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;

impl Cluster<'_> {
    pub fn info(&mut self) -> Result<(), CliError> {
        let (mut keys, masters) = (0, self.masters());
        for at in &masters {
            let size = self.nodes[*at].count_all_keys()?;
            let node = &self.nodes[*at];
            let (slots, replicas) = (node.myself.slots.len(), self.replicas(&node.myself.id));
            let id = node.myself.id.get(..8).unwrap_or_default();
            output::line(format!("{} ({id}...) -> {size} keys | {slots} slots | {replicas} slaves.", node.addr));
            keys += size;
        }
        output::success(format!("[OK] {keys} keys in {} masters.", masters.len()));
        output::line(format!("{:.2} keys per slot on average.", keys as f64 / SLOTS as f64));
        Ok(())
    }

    /// Prints a node in the format used by `check`, `create` and `reshard`.
    pub fn show(&self, node: &Node, indent: &str) {
        let (myself, letter) = (&node.myself, if node.is_master() { 'M' } else { 'S' });
        let flags: Vec<&str> = myself.flags.iter().map(String::as_str).filter(|flag| *flag != "myself").collect();
        output::line(format!("{indent}{letter}: {} {}", myself.id, node.addr));
        // Omit the slots line for a replica that `create` has only planned. Such a node has no flags yet.
        if !flags.is_empty() {
            let slots = format!("slots:{} ({} slots) {}", ranges(&myself.slots), myself.slots.len(), flags.join(","));
            output::line(format!("{indent}   {slots}"));
        }
        let replicas = self.replicas(&myself.id);
        match &myself.master {
            Some(master) => output::line(format!("{indent}   replicates {master}")),
            None if replicas > 0 => output::line(format!("{indent}   {replicas} additional replica(s)")),
            None => {}
        }
    }

    pub(crate) fn show_all(&self) {
        self.nodes.iter().for_each(|node| self.show(node, ""));
    }

    /// Checks the cluster and returns true if there are no problems.
    pub fn check(&mut self, is_quiet: bool) -> Result<bool, CliError> {
        self.check_or_fix(is_quiet, false)
    }

    /// Checks the cluster and, if `fix` is set, repairs the problems found. Returns true if there were none or the
    /// repair succeeded.
    pub(crate) fn check_or_fix(&mut self, is_quiet: bool, fix: bool) -> Result<bool, CliError> {
        output::step(format!(">>> Performing Cluster Check (using node {})", self.nodes[0].addr));
        if !is_quiet {
            self.show_all();
        }
        let mut is_healthy = self.is_consistent();
        match is_healthy {
            true => output::success("[OK] All nodes agree about slots configuration."),
            false => self.report_error("[ERR] Nodes don't agree about configuration!"),
        }
        output::step(">>> Check for open slots...");
        let open = self.open_slots();
        let mut are_closed = true;
        if !open.is_empty() {
            output::error(format!("[WARNING] The following slots are open: {}.", join_slots(&open)));
            are_closed = fix && self.close_slots(&open)?;
            is_healthy = are_closed;
        }
        output::step(">>> Check slots coverage...");
        let uncovered = self.uncovered();
        match uncovered.is_empty() {
            true => output::success(format!("[OK] All {SLOTS} slots covered.")),
            false => {
                self.report_error(&format!("[ERR] Not all {SLOTS} slots are covered by nodes.\n"));
                is_healthy = fix && self.cover(&uncovered)? && are_closed;
            }
        }
        if self.options.cluster.search_multiple_owners {
            output::step(">>> Check for multiple slot owners...");
            is_healthy &= self.check_multiple_owners(fix)?;
        }
        Ok(is_healthy)
    }

    /// Reports each master that waits for an election which its shard cannot hold (`min-replicas-to-ack`), and returns
    /// true if there is none.
    pub fn check_elections(&mut self) -> bool {
        let mut is_healthy = true;
        for at in self.masters() {
            let node = &mut self.nodes[at];
            if !node.myself.slots.is_empty() && awaits_election(node) {
                let text = format!(
                    "[ERR] Node {} serves no data until an election (min-replicas-to-ack). See --cluster doctor.",
                    node.addr
                );
                self.report_error(&text);
                is_healthy = false;
            }
        }
        is_healthy
    }

    fn report_error(&mut self, text: &str) {
        self.error_count += 1;
        output::error(text);
    }

    fn open_slots(&mut self) -> BTreeSet<Slot> {
        let mut open = BTreeSet::new();
        for at in 0..self.nodes.len() {
            let myself = &self.nodes[at].myself;
            for (state, slots) in [("migrating", myself.migrating.clone()), ("importing", myself.importing.clone())] {
                let slots: Vec<Slot> = slots.into_iter().map(|OpenSlot { slot, .. }| slot).collect();
                if !slots.is_empty() {
                    let addr = &self.nodes[at].addr;
                    let text = format!("[WARNING] Node {addr} has slots in {state} state {}.", join_slots(&slots));
                    self.report_error(&text);
                    open.extend(slots);
                }
            }
        }
        open
    }

    /// Fails if a slot is assigned to a master that cannot be reached.
    pub(crate) fn require_slot_owners(&self) -> Result<(), CliError> {
        let uncovered = self.uncovered();
        match self.nodes.iter().flat_map(|node| &node.others).find(|line| line.slots.intersects(&uncovered)) {
            Some(line) => {
                Err(output::fatal(format!("[ERR] The keys of the unreachable master {} are missing.", line.addr)))
            }
            None => Ok(()),
        }
    }

    /// Returns the slots that no reachable node owns.
    pub(crate) fn uncovered(&self) -> SlotSet {
        Slot::all().filter(|slot| !self.nodes.iter().any(|node| node.myself.slots.has(*slot))).collect()
    }
}

/// Returns true for a master without a term that reports the cluster as down. A normal election leaves the state `ok`.
fn awaits_election(node: &mut Node) -> bool {
    let info = node.call_for_string(&["INFO", "replication"]).unwrap_or_default();
    let report = info.lines().find_map(|line| line.strip_prefix("ack_group_report:")?.parse::<Report>().ok());
    report.is_some_and(|report| !report.is_leading)
        && node.call_for_string(&["CLUSTER", "INFO"]).is_ok_and(|state| state.contains("cluster_state:fail"))
}

fn join_slots<'s>(slots: impl IntoIterator<Item = &'s Slot>) -> String {
    slots.into_iter().map(Slot::to_string).collect::<Vec<_>>().join(",")
}
