//! The `fix` subcommand, which repairs slots that are open (half migrated), have no owner or have several.
//!
//! Chooses an owner for each such slot and moves all of its keys there. Slots that need the same commands are pipelined
//! together, because a node rewrites nodes.conf for each command that arrives alone.
//!
//! Invariants: a node releases a slot before another node claims it, because a master that loses a slot through gossip
//! deletes its keys. While a master is unreachable nothing is repaired unless the user forces it, because that master's
//! slots only appear to be unowned.
//!
//! Counterpart in C Redis: `clusterManagerFixOpenSlot`, `clusterManagerFixSlotsCoverage`,
//! `clusterManagerFixMultipleSlotOwners`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::slots::{Slot, SlotSet};

use super::migration::{MAX_BATCH_SLOTS, Progress, batch_len, no_errors};
use super::nodes::{Node, OpenSlot, ranges};
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;

/// The masters that claim one slot or have keys in it. Nodes are identified by their index in `Cluster::nodes`.
struct SlotClaims {
    slot: Slot,
    /// The masters that claim to own the slot.
    owners: Vec<usize>,
    /// The number of keys that each master has in the slot.
    keys: Vec<(usize, i64)>,
}

impl SlotClaims {
    fn keys_of(&self, node: usize) -> i64 {
        self.keys.iter().find(|(at, _)| *at == node).map_or(0, |(_, keys)| *keys)
    }

    /// Returns the masters, other than `owner`, that have keys in the slot.
    fn holders(&self, owner: Option<usize>) -> Vec<usize> {
        self.keys.iter().filter(|(at, keys)| *keys > 0 && Some(*at) != owner).map(|(at, _)| *at).collect()
    }

    /// Returns the master with the most keys in the slot. If any masters claim to own the slot, only those are
    /// considered.
    fn best_owner(&self) -> Option<usize> {
        let claims = |at: usize| self.owners.is_empty() || self.owners.contains(&at);
        let fit = self.keys.iter().filter(|(at, _)| claims(*at));
        fit.rev().max_by_key(|(_, keys)| *keys).map(|(at, _)| *at)
    }
}

fn slots_of(all: &[SlotClaims]) -> Vec<Slot> {
    all.iter().map(|claims| claims.slot).collect()
}

/// The action that repairs an open slot, that is, a slot left in the migrating or importing state.
#[derive(PartialEq, Eq)]
enum SlotFix {
    /// Resume an interrupted migration. The nodes in `rest` are also importing the slot and are set to STABLE.
    Move { from: usize, to: usize, rest: Vec<usize> },
    /// Make `owner` the only owner and move all keys to it. `open` lists the nodes that are migrating or importing the
    /// slot.
    Assign { owner: usize, open: Vec<usize> },
}

fn join_addrs(cluster: &Cluster<'_>, nodes: &[usize]) -> String {
    nodes.iter().map(|at| cluster.nodes[*at].addr.as_str()).collect::<Vec<_>>().join(",")
}

impl Cluster<'_> {
    fn unreachable_masters(&self) -> usize {
        self.unreachable.iter().filter(|line| !line.has("slave")).count()
    }

    /// Returns an error if a master is unreachable, unless the user has forced the repair despite unreachable masters.
    fn require_all_masters(&self, what: &str) -> Result<(), CliError> {
        let unreachable_masters = self.unreachable_masters();
        if unreachable_masters == 0 || self.options.cluster.fix_with_unreachable_masters {
            return Ok(());
        }
        output::warn(format!(
            "*** Fixing {what} with {unreachable_masters} unreachable masters is dangerous: their slots would be treated as \
             unowned and assigned to other nodes, without their keys. Bring those masters back first. If they \
             have been failed over or are permanently gone, use the --cluster-fix-with-unreachable-masters \
             option."
        ));
        Err(CliError::new(""))
    }

    /// Asks every master which of `slots` it owns and how many keys it has in each. Returns the results in the order of
    /// `slots`.
    fn query_claims(&mut self, slots: &[Slot]) -> Result<Vec<SlotClaims>, CliError> {
        let masters = self.masters();
        let owners = |slot: Slot| masters.iter().copied().filter(|at| self.nodes[*at].myself.slots.has(slot)).collect();
        let mut claims: Vec<SlotClaims> =
            slots.iter().map(|slot| SlotClaims { slot: *slot, owners: owners(*slot), keys: Vec::new() }).collect();
        for at in masters {
            let counts = self.nodes[at].count_keys(slots)?;
            claims.iter_mut().zip(counts).for_each(|(claims, count)| claims.keys.push((at, count)));
        }
        Ok(claims)
    }

    /// Repairs the slots that are left migrating or importing. Returns true if all of them were repaired.
    pub(crate) fn close_slots(&mut self, open: &BTreeSet<Slot>) -> Result<bool, CliError> {
        self.require_all_masters("open slots")?;
        let are_closed = self.close_groups(open);
        if let Err(text) = self.broadcast_owners() {
            output::error(format!("[ERR] {text}"));
            return are_closed.map(|_| false);
        }
        are_closed
    }

    fn close_groups(&mut self, open: &BTreeSet<Slot>) -> Result<bool, CliError> {
        let mut left: Vec<Slot> = open.iter().copied().collect();
        let mut owners: Vec<usize> = self.masters();
        owners.retain(|at| !self.nodes[*at].myself.slots.is_empty());
        while !left.is_empty() {
            // Query slot ownership once for all groups of slots, because each query goes to every master and there may
            // be many groups. Query again only when a master becomes a replica, which makes the result stale.
            for (fix, claims) in self.group_by_fix(&left)? {
                if !self.close_group(&fix, &claims)? {
                    return Ok(false);
                }
                left.retain(|slot| !claims.iter().any(|claims| claims.slot == *slot));
                if self.has_new_replicas(&mut owners)? {
                    break;
                }
            }
        }
        Ok(true)
    }

    /// Applies `fix` to a group of open (migrating or importing) slots, in batches.
    fn close_group(&mut self, fix: &SlotFix, mut claims: &[SlotClaims]) -> Result<bool, CliError> {
        while !claims.is_empty() {
            let most = match fix {
                SlotFix::Move { from, .. } => batch_len(claims.iter().map(|claims| claims.keys_of(*from))),
                SlotFix::Assign { .. } => claims.len().min(MAX_BATCH_SLOTS),
            };
            let (some, rest) = claims.split_at(most);
            some.iter().for_each(|claims| self.report_fix(claims, fix));
            if let Err(text) = self.close(some, fix) {
                let slots: SlotSet = slots_of(some).into_iter().collect();
                output::error(format!("[ERR] Slots may still be open: {slots}. {text}"));
                return Ok(false);
            }
            claims = rest;
        }
        Ok(true)
    }

    /// Removes the masters without slots from `owners`. Returns true if one of them has become a replica after losing
    /// its last slot.
    fn has_new_replicas(&mut self, owners: &mut Vec<usize>) -> Result<bool, CliError> {
        let mut found = false;
        for at in owners.extract_if(.., |at| self.nodes[*at].myself.slots.is_empty()).collect::<Vec<_>>() {
            let node = &mut self.nodes[at];
            node.refresh().map_err(|text| node.fatal_error(&text))?;
            found |= !node.is_master();
        }
        Ok(found)
    }

    /// Groups the open (migrating or importing) slots by the repair that they need.
    fn group_by_fix(&mut self, open: &[Slot]) -> Result<Vec<(SlotFix, Vec<SlotClaims>)>, CliError> {
        let mut groups: Vec<(SlotFix, Vec<SlotClaims>)> = Vec::new();
        for claims in self.query_claims(open)? {
            let fix = self.choose_fix(&claims).ok_or_else(|| output::fatal("[ERR] There is no master."))?;
            match groups.iter_mut().find(|(known, _)| *known == fix) {
                Some((_, some)) => some.push(claims),
                None => groups.push((fix, vec![claims])),
            }
        }
        // Run a migration last if it takes a master's last slot. That master then becomes a replica and drops the keys
        // that it still has in other slots.
        let empties = |from: usize, claims: &[SlotClaims]| self.nodes[from].myself.slots.len() <= claims.len();
        groups.sort_by_key(|(fix, claims)| matches!(fix, SlotFix::Move { from, .. } if empties(*from, claims)));
        Ok(groups)
    }

    /// Returns the masters that are migrating `slot`, and the other masters that are importing it.
    fn migrating_and_importing(&self, slot: Slot) -> (Vec<usize>, Vec<usize>) {
        let has = |open: &[OpenSlot]| open.iter().any(|open| open.slot == slot);
        let (migrating, others): (Vec<usize>, Vec<usize>) =
            self.masters().into_iter().partition(|at| has(&self.nodes[*at].myself.migrating));
        (migrating, others.into_iter().filter(|at| has(&self.nodes[*at].myself.importing)).collect())
    }

    /// Chooses how to repair an open (migrating or importing) slot. Returns `None` if there is no master.
    fn choose_fix(&self, claims: &SlotClaims) -> Option<SlotFix> {
        let (migrating, importing) = self.migrating_and_importing(claims.slot);
        let open = [migrating, importing.clone()].concat();
        let [owner] = claims.owners.as_slice() else {
            return Some(SlotFix::Assign { owner: claims.best_owner()?, open });
        };
        let others: BTreeSet<usize> = claims.holders(Some(*owner)).into_iter().chain(importing).collect();
        let others: Vec<usize> = others.into_iter().collect();
        Some(match self.migration_target(claims, *owner, &others) {
            Some(to) => SlotFix::Move { from: *owner, to, rest: others.into_iter().filter(|at| *at != to).collect() },
            None => SlotFix::Assign { owner: *owner, open },
        })
    }

    fn report_fix(&self, claims: &SlotClaims, fix: &SlotFix) {
        let (slot, (migrating, importing)) = (claims.slot, self.migrating_and_importing(claims.slot));
        output::step(format!(">>> Fixing open slot {slot}"));
        for at in claims.holders(None).into_iter().filter(|at| !claims.owners.contains(at)) {
            let addr = &self.nodes[at].addr;
            output::warn(format!("*** Found keys about slot {slot} in non-owner node {addr}!"));
        }
        for (state, nodes) in [("migrating", &migrating), ("importing", &importing)] {
            if !nodes.is_empty() {
                output::line(format!("Set as {state} in: {}", join_addrs(self, nodes)));
            }
        }
        match fix {
            SlotFix::Move { from, to, .. } => {
                let (from, to) = (&self.nodes[*from].addr, &self.nodes[*to].addr);
                output::step(format!(">>> Case 1: Moving slot {slot} from {from} to {to}"));
            }
            SlotFix::Assign { owner, .. } if claims.owners.len() != 1 => {
                output::step(">>> The slot has no single owner. Choosing the node with the most keys...");
                output::warn(format!("*** Configuring {} as the slot owner", self.nodes[*owner].addr));
            }
            SlotFix::Assign { owner, .. } if importing.is_empty() && claims.holders(Some(*owner)).is_empty() => {
                output::step(format!(">>> Case 4: Closing slot {slot} on {}", join_addrs(self, &migrating)));
            }
            SlotFix::Assign { owner, .. } => {
                let addr = &self.nodes[*owner].addr;
                output::step(format!(">>> Case 2: Moving all the {slot} slot keys to its owner {addr}"));
            }
        }
    }

    fn close(&mut self, all: &[SlotClaims], fix: &SlotFix) -> Result<(), String> {
        match fix {
            SlotFix::Move { from, to, rest } => {
                let slots = slots_of(all);
                self.move_slots(*from, *to, &slots, Progress::Keys)?;
                rest.iter().try_for_each(|at| self.nodes[*at].set_slots_if_master(&slots, &["STABLE"]))
            }
            SlotFix::Assign { owner, open } => self.assign_slots(all, *owner, open),
        }
    }

    /// Returns the target of the slot migration that `owner` left unfinished, or `None` if nodes besides these two have
    /// keys in the slot. If `others` has only one node, that node is the target even if `owner` recorded a different
    /// ID, because the original target may have been failed over.
    fn migration_target(&self, claims: &SlotClaims, owner: usize, others: &[usize]) -> Option<usize> {
        let open = self.nodes[owner].myself.migrating.iter().find(|open| open.slot == claims.slot)?;
        match others {
            [target] => Some(*target),
            _ => {
                let target = others.iter().copied().find(|at| self.nodes[*at].myself.id == open.peer)?;
                others.iter().all(|at| *at == target || claims.keys_of(*at) == 0).then_some(target)
            }
        }
    }

    /// Makes `owner` the only owner of the slots and moves all their keys to it. `open` lists the nodes that are
    /// migrating or importing them.
    fn assign_slots(&mut self, all: &[SlotClaims], owner: usize, open: &[usize]) -> Result<(), String> {
        let slots = slots_of(all);
        if open.contains(&owner) {
            self.nodes[owner].set_slots(&slots, &["STABLE"])?;
        }
        // Count the keys again: until now, clients were redirected to the importing node and may have created keys
        // there.
        let all = &self.query_claims(&slots).map_err(|_| "Failed to count the keys of the slots.")?;
        let (complete, scattered): (Vec<&SlotClaims>, Vec<&SlotClaims>) =
            all.iter().partition(|claims| claims.holders(Some(owner)).is_empty());
        self.take_over(&complete, owner)?;
        for claims in scattered {
            // `owner` serves the slot after this call, so move the slot's keys to it before handling the next slot.
            self.take_over(&[claims], owner)?;
            self.gather_keys(claims, owner)?;
        }
        self.unannounced.extend(slots.iter().map(|slot| (*slot, owner)));
        self.broadcast_owners()?;
        for at in self.masters().into_iter().filter(|at| *at != owner) {
            let is_affected =
                |claims: &&SlotClaims| open.contains(&at) || claims.keys_of(at) > 0 || claims.owners.contains(&at);
            let slots: Vec<Slot> = all.iter().filter(is_affected).map(|claims| claims.slot).collect();
            for slot in &slots {
                output::step(format!(">>> Setting {slot} as STABLE in {}", self.nodes[at].addr));
            }
            self.nodes[at].set_slots_if_master(&slots, &["STABLE"])?;
        }
        Ok(())
    }

    /// Makes `owner` the owner of these slots, after the other masters have given up their ownership.
    fn take_over(&mut self, all: &[&SlotClaims], owner: usize) -> Result<(), String> {
        let id = self.nodes[owner].myself.id.clone();
        for claims in all {
            for at in claims.owners.iter().copied().filter(|at| *at != owner) {
                self.nodes[at].release_slot(&claims.slot.to_string(), &id)?;
                self.nodes[at].myself.slots.remove(claims.slot);
            }
        }
        let new = all.iter().filter(|claims| claims.owners.as_slice() != [owner]);
        let new: Vec<Slot> = new.map(|claims| claims.slot).collect();
        if new.is_empty() { Ok(()) } else { self.claim(owner, &new) }
    }

    /// Moves all keys of a slot to its owner.
    fn gather_keys(&mut self, claims: &SlotClaims, owner: usize) -> Result<(), String> {
        let (slot, id) = (claims.slot, self.nodes[owner].myself.id.clone());
        for at in claims.holders(Some(owner)) {
            // The node that holds the keys would redirect MIGRATE unless it is importing the slot.
            self.nodes[at].set_slots_if_master(&[slot], &["NODE", &id])?;
            self.nodes[at].set_slots(&[slot], &["IMPORTING", &id])?;
            let (from, to) = (&self.nodes[at].addr, &self.nodes[owner].addr);
            output::partial_line(format!("Moving slot {slot} from {from} to {to}: "));
            let keys = self.keys_in(at, &[slot])?.remove(0);
            let moved = self.move_keys(at, owner, slot, keys, Progress::Keys);
            output::line("");
            moved?;
        }
        Ok(())
    }

    /// Assigns the slots to `owner`, regardless of their previous owners.
    fn claim(&mut self, owner: usize, slots: &[Slot]) -> Result<(), String> {
        // Bump the config epoch first, so that this node wins over every other master that claims the slots, including
        // unreachable ones.
        self.nodes[owner].call(&["CLUSTER", "BUMPEPOCH"])?;
        self.take_slots(owner, slots)?;
        slots.iter().for_each(|slot| self.nodes[owner].myself.slots.insert(*slot));
        Ok(())
    }

    /// Runs CLUSTER SETSLOT NODE on the new owner of the slots. Redstart waits for a quorum or for all of its replicas,
    /// except in a transaction. After the user has given up the unreachable masters, neither may ever answer.
    pub(super) fn take_slots(&mut self, owner: usize, slots: &[Slot]) -> Result<(), String> {
        let is_forced = self.options.cluster.fix_with_unreachable_masters && self.unreachable_masters() > 0;
        let node = &mut self.nodes[owner];
        let id = node.myself.id.clone();
        if is_forced && node.call_for_string(&["INFO", "server"])?.contains("redstart_version:") {
            node.set_slots_in_transaction(slots, &["NODE", &id])
        } else {
            node.set_slots(slots, &["NODE", &id])
        }
    }

    /// Assigns owners to uncovered slots after asking for confirmation. Returns true if all were assigned.
    pub(crate) fn cover(&mut self, uncovered: &SlotSet) -> Result<bool, CliError> {
        self.require_all_masters("slots coverage")?;
        output::step(">>> Fixing slots coverage...");
        let mut claims = self.query_claims(&uncovered.iter().collect::<Vec<_>>())?;
        let mut is_covered = true;
        for (count, description, question) in [
            (0, "have no keys across the cluster", "covering with a random node"),
            (1, "have keys in just one node", "covering with those nodes"),
            (2, "have keys in multiple nodes", "moving keys into a single node"),
        ] {
            let some: Vec<SlotClaims> =
                claims.extract_if(.., |claims| claims.holders(None).len().min(2) == count).collect();
            if some.is_empty() {
                continue;
            }
            output::line(format!("The following uncovered slots {description}:"));
            output::line(ranges(&slots_of(&some).into_iter().collect()));
            // Ask even with `--cluster-yes`, because data may be lost.
            if !output::confirm(&format!("Fix these slots by {question}? (type 'yes' to accept): "))? {
                is_covered = false;
                continue;
            }
            let smallest = self.masters().into_iter().min_by_key(|at| self.nodes[*at].myself.slots.len());
            let mut owners = BTreeMap::<usize, Vec<SlotClaims>>::new();
            for claims in some {
                let owner = if count == 0 { smallest } else { claims.best_owner() };
                let owner = owner.ok_or_else(|| output::fatal("[ERR] There is no master."))?;
                let how = if count == 2 { "moving keys to" } else { "with" };
                output::step(format!(">>> Covering slot {} {how} {}", claims.slot, self.nodes[owner].addr));
                owners.entry(owner).or_default().push(claims);
            }
            for (owner, all) in owners {
                let done =
                    if count == 2 { self.assign_slots(&all, owner, &[]) } else { self.claim(owner, &slots_of(&all)) };
                done.map_err(|text| self.nodes[owner].fatal_error(&text))?;
            }
        }
        Ok(is_covered)
    }

    /// Finds slots that several masters claim or have keys in, and repairs them if `fix` is set. Returns true if none
    /// remain.
    pub(crate) fn check_multiple_owners(&mut self, fix: bool) -> Result<bool, CliError> {
        let mut is_healthy = true;
        for claims in self.query_claims(&Slot::all().collect::<Vec<_>>())? {
            let slot = claims.slot;
            let mut owners: BTreeSet<usize> = claims.owners.iter().copied().collect();
            owners.extend(claims.holders(None));
            if owners.len() < 2 {
                continue;
            }
            output::error(format!("[WARNING] Slot {slot} has {} owners:", owners.len()));
            owners.iter().for_each(|at| output::error(format!("    {}", self.nodes[*at].addr)));
            is_healthy &= fix;
            if fix {
                self.require_all_masters("slots with several owners")?;
                output::step(format!(">>> Fixing multiple owners for slot {slot}..."));
                let owner = claims.best_owner().expect("the slot has at least two owners");
                output::step(format!(">>> Setting slot {slot} owner: {}", self.nodes[owner].addr));
                if let Err(text) = self.assign_slots(&[claims], owner, &[]) {
                    output::error(format!("Failed to fix multiple owners for slot {slot}\n{text}"));
                    return Ok(false);
                }
            }
        }
        if is_healthy {
            output::success("[OK] No multiple owners found.");
        }
        Ok(is_healthy)
    }
}

impl Node {
    /// Assigns a slot of this node to the master `owner` without deleting the node's keys in it. Uses MULTI/EXEC, so
    /// that no gossip message between the commands makes the node delete the keys.
    fn release_slot(&mut self, slot: &str, owner: &str) -> Result<(), String> {
        self.call(&["MULTI"])?;
        // Do not reconnect: a new connection would be outside the transaction.
        let queued = self
            .call_once(&["CLUSTER", "DELSLOTS", slot])
            .and_then(|_| self.call_once(&["CLUSTER", "SETSLOT", slot, "IMPORTING", owner]));
        if queued.is_err() {
            // Close the connection to discard the open transaction. Otherwise later commands would be queued too, and
            // appear to succeed.
            self.client.close();
        }
        queued?;
        no_errors(self.call_once(&["EXEC"])?.elements())
    }
}
