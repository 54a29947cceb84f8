//! The `reshard` and `rebalance` subcommands.
//!
//! Decides which slots move between which masters, prompting the user where needed.
//!
//! Invariants: no slot is moved if the cluster check finds problems.
//!
//! Counterpart in C Redis: `clusterManagerCommandReshard`, `clusterManagerCommandRebalance`.

use redstart_base::slots::{SLOTS, Slot, SlotSet};

use super::atomic_migration::AtomicMigration;
use super::interrupt::StopRequest;
use super::migration::Progress;
use super::nodes::Node;
use super::options::MigrationMethod;
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;
use crate::cli::options::{parse_float, parse_int};

/// Chooses up to `count` slots, each with its source. The sources give in proportion to the slots that they own.
fn plan(cluster: &Cluster<'_>, sources: &[usize], count: usize) -> Vec<(usize, Slot)> {
    let mut sources = sources.to_vec();
    sources.sort_by_key(|at| std::cmp::Reverse(cluster.nodes[*at].myself.slots.len()));
    let owned = sources.iter().map(|at| cluster.nodes[*at].myself.slots.len());
    let sizes: Vec<(usize, f32)> = owned.clone().map(|slots| (slots, slots as f32)).collect();
    let shares = apportion(count.min(owned.sum()), &sizes);
    sources.iter().zip(shares).flat_map(|(at, share)| cluster.lowest_slots(*at, share)).collect()
}

impl Cluster<'_> {
    /// Moves `slots` from `source` to `target`, with atomic slot migration if possible.
    fn transfer_slots(
        &mut self,
        source: usize,
        target: usize,
        slots: &[Slot],
        progress: Progress,
        stop: &StopRequest,
    ) -> Result<(), CliError> {
        self.unsaved_targets.insert(target);
        if self.options.cluster.method != MigrationMethod::KeyByKey
            && (AtomicMigration { cluster: self, source, target, slots, stop }).run(progress)?
        {
            return self.exit_if_stopped(stop);
        }
        let moved = self.move_in_batches(source, target, slots, progress, stop);
        // Send the new slot owners to all masters even after a failure, because some slots may have moved.
        let broadcast = self.broadcast_owners().map_err(CliError::new);
        moved.and(broadcast)?;
        self.exit_if_stopped(stop)
    }

    /// Moves `slots` in batches, until the user asks to stop. A failure leaves slots in the migrating or importing
    /// state, which `--cluster fix` can repair.
    fn move_in_batches(
        &mut self,
        source: usize,
        target: usize,
        mut slots: &[Slot],
        progress: Progress,
        stop: &StopRequest,
    ) -> Result<(), CliError> {
        // `move_slots` checks this too, but its errors mean that slots may be open.
        self.check_target_databases(source, target).map_err(|text| output::fatal(format!("\n*** {text}")))?;
        while !slots.is_empty() && !stop.is_pending() {
            let (some, rest) = slots.split_at(self.next_batch_len(source, slots)?);
            if let Err(text) = self.move_slots(source, target, some, progress) {
                output::error(match progress {
                    Progress::Keys => format!("Moving the slot failed: {text}"),
                    Progress::Slots => format!("\n*** Moving a slot failed: {text}"),
                });
                return Err(CliError::new(format!(
                    "These slots may be partially migrated: {}. No keys are lost: run redis-cli --cluster fix \
                     {} to finish the migration.",
                    some.iter().copied().collect::<SlotSet>(),
                    self.nodes[0].addr
                )));
            }
            if progress == Progress::Slots {
                output::partial_line("#".repeat(some.len()));
            }
            slots = rest;
        }
        Ok(())
    }

    pub fn reshard(&mut self) -> Result<i32, CliError> {
        self.check(false)?;
        if self.error_count > 0 {
            return Err(CliError::new("*** Please fix your cluster problems before resharding"));
        }
        let cluster_options = &self.options.cluster;
        let count = self.count_to_move()?;
        let target = match &cluster_options.to {
            Some(id) => id.clone(),
            None => output::prompt("What is the receiving node ID? ")?,
        };
        let target = self.master(&target)?;
        let sources = match &cluster_options.from {
            Some(ids) => self.named_sources(ids, target)?,
            None => self.prompt_for_sources(target)?,
        };
        if sources.is_empty() {
            return Err(CliError::new("*** Resharding needs at least one source node."));
        }
        output::line(format!("\nReady to move {count} slots.\n  Source nodes:"));
        sources.iter().for_each(|at| self.show(&self.nodes[*at], "    "));
        output::line("  Destination node:");
        self.show(&self.nodes[target], "    ");
        output::line("  Resharding plan:");
        let plan = plan(self, &sources, count);
        for (at, slot) in &plan {
            output::line(format!("    Moving slot {slot} from {}", self.nodes[*at].myself.id));
        }
        let question = "Do you want to proceed with the proposed reshard plan (yes/no)? ";
        if !self.options.cluster.yes && !output::confirm(question)? {
            return Ok(1);
        }
        self.wait_for_new_nodes()?;
        let stop = StopRequest::watch()?;
        for same_source in plan.chunk_by(|(a, _), (b, _)| a == b) {
            let slots: Vec<Slot> = same_source.iter().map(|(_, slot)| *slot).collect();
            self.transfer_slots(same_source[0].0, target, &slots, Progress::Keys, &stop)?;
        }
        self.save_and_exit_if_stopped(&stop).map(|()| 0)
    }

    fn count_to_move(&self) -> Result<usize, CliError> {
        let fits = |count: i64| usize::try_from(count).ok().filter(|count| (1..=SLOTS).contains(count));
        match self.options.cluster.slots {
            0 => loop {
                let question = format!("How many slots do you want to move (from 1 to {SLOTS})? ");
                if let Some(count) = fits(parse_int(output::prompt(&question)?.as_bytes())) {
                    return Ok(count);
                }
            },
            count => {
                fits(count).ok_or_else(|| CliError::new(format!("--cluster-slots must be a number from 1 to {SLOTS}.")))
            }
        }
    }

    fn master(&self, id: &str) -> Result<usize, CliError> {
        self.find(id)
            .filter(|at| self.nodes[*at].is_master())
            .ok_or_else(|| output::fatal(format!("*** The node {id} is not known or not a master.")))
    }

    /// Looks up a source master of a reshard by its ID. If that master is also the target, prints an error and returns
    /// `None`.
    fn source(&self, id: &str, target: usize) -> Result<Option<usize>, CliError> {
        let source = self.master(id)?;
        if source == target {
            output::error("*** The target node cannot also be a source.");
        }
        Ok(Some(source).filter(|source| *source != target))
    }

    fn masters_except(&self, target: usize) -> Vec<usize> {
        self.masters().into_iter().filter(|at| *at != target).collect()
    }

    fn named_sources(&self, ids: &str, target: usize) -> Result<Vec<usize>, CliError> {
        let mut sources = Vec::new();
        for id in ids.split(',').filter(|id| !id.is_empty()) {
            match id {
                "all" => return Ok(self.masters_except(target)),
                _ => sources.extend(self.source(id, target)?.filter(|source| !sources.contains(source))),
            }
        }
        Ok(sources)
    }

    fn prompt_for_sources(&self, target: usize) -> Result<Vec<usize>, CliError> {
        output::line(
            "Please enter all the source node IDs, one per line, and then 'done'.\n  'all' takes slots from all other \
             masters.",
        );
        let mut sources = Vec::new();
        loop {
            match output::prompt(&format!("Source node #{}: ", sources.len() + 1))?.as_str() {
                "done" => return Ok(sources),
                "all" => return Ok(self.masters_except(target)),
                id => sources.extend(self.source(id, target)?.filter(|source| !sources.contains(source))),
            }
        }
    }

    /// Returns the index and weight of each master that takes part in rebalancing. Node IDs may be abbreviated.
    fn weights(&self) -> Result<Vec<(usize, f32)>, CliError> {
        let cluster_options = &self.options.cluster;
        let mut weights: Vec<(usize, f32)> = self.masters().into_iter().map(|at| (at, 1.0)).collect();
        for word in &cluster_options.weights {
            let (id, weight) = word.split_once('=').unwrap_or((word, ""));
            let has_id_prefix = |node: &Node| node.myself.id.starts_with(&id.to_ascii_lowercase());
            let named = self.nodes.iter().position(has_id_prefix);
            let named = named.ok_or_else(|| output::fatal(format!("*** No such master node {id}")))?;
            // A master that lost all its slots may have become a replica. Its weight is then ignored.
            if let Some((_, node_weight)) = weights.iter_mut().find(|(at, _)| *at == named) {
                *node_weight = (parse_float(weight.as_bytes()) as f32).max(0.0);
            }
        }
        weights.retain(|(at, _)| cluster_options.use_empty_masters || !self.nodes[*at].myself.slots.is_empty());
        Ok(weights)
    }

    pub fn rebalance(&mut self) -> Result<i32, CliError> {
        let weights = self.weights()?;
        self.check(true)?;
        if self.error_count > 0 {
            return Err(output::fatal("*** Please fix your cluster problems before rebalancing"));
        }
        let threshold = self.options.cluster.threshold;
        let sizes: Vec<(usize, f32)> =
            weights.iter().map(|(at, weight)| (self.nodes[*at].myself.slots.len(), *weight)).collect();
        let Some(surplus) = balance(&sizes, threshold) else {
            output::warn(format!("*** No rebalancing needed! All nodes are within the {threshold:.2}% threshold."));
            return Ok(0);
        };
        let mut nodes: Vec<(usize, i64)> = weights.iter().map(|(at, _)| *at).zip(surplus).collect();
        nodes.sort_by_key(|(_, surplus)| *surplus);
        let total: f32 = weights.iter().map(|(_, weight)| weight).sum();
        output::step(format!(">>> Rebalancing across {} nodes. Total weight = {total:.2}", nodes.len()));
        if self.options.verbose {
            for (at, surplus) in &nodes {
                output::line(format!("{} balance is {surplus} slots", self.nodes[*at].addr));
            }
        }
        if !self.options.cluster.simulate {
            self.wait_for_new_nodes()?;
        }
        self.even_out(&nodes)
    }

    /// Moves the surplus slots of `nodes` to those with a deficit. All surplus slots form one sequence, of which each
    /// receiver takes the next part, so there are fewer transfers than masters (the northwest corner rule).
    fn even_out(&mut self, nodes: &[(usize, i64)]) -> Result<i32, CliError> {
        let positive = |count: i64| usize::try_from(count).unwrap_or(0);
        let offered = nodes.iter().rev().flat_map(|(at, surplus)| self.lowest_slots(*at, positive(*surplus)));
        let targets = nodes.iter().flat_map(|(at, surplus)| std::iter::repeat_n(*at, positive(-surplus)));
        let moves: Vec<_> = offered.zip(targets).map(|((source, slot), target)| ((source, target), slot)).collect();
        let stop = StopRequest::watch()?;
        for transfer in moves.chunk_by(|(a, _), (b, _)| a == b) {
            let ((source, target), _) = transfer[0];
            let slots: Vec<Slot> = transfer.iter().map(|(_, slot)| *slot).collect();
            let (from, to) = (&self.nodes[source].addr, &self.nodes[target].addr);
            output::line(format!("Moving {} slots from {from} to {to}", slots.len()));
            if self.options.cluster.simulate {
                output::partial_line("#".repeat(slots.len()));
            } else {
                self.transfer_slots(source, target, &slots, Progress::Slots, &stop)?;
            }
            output::line("");
        }
        self.save_and_exit_if_stopped(&stop).map(|()| 0)
    }

    /// Returns the `count` lowest slots of the master `at`, each paired with `at`.
    fn lowest_slots(&self, at: usize, count: usize) -> impl Iterator<Item = (usize, Slot)> {
        self.nodes[at].myself.slots.iter().take(count).map(move |slot| (at, slot))
    }
}

/// Takes the slot count and the weight of each master, and returns the number of slots that each has above its share.
/// Returns `None` if no master is further than `threshold` percent from its share.
pub fn balance(masters: &[(usize, f32)], threshold: f32) -> Option<Vec<i64>> {
    let shares = apportion(SLOTS, masters);
    let counts = || masters.iter().map(|(owned, _)| *owned).zip(shares.iter().copied());
    let is_uneven = |(owned, share): (usize, usize)| match owned {
        0 => share >= 2,
        _ => 100.0 * owned.abs_diff(share) as f64 > f64::from(threshold) * owned as f64,
    };
    let is_due = threshold > 0.0 && shares.iter().any(|share| *share > 0) && counts().any(is_uneven);
    is_due.then(|| counts().map(|(owned, share)| owned as i64 - share as i64).collect())
}

/// Divides `total` by weight, with the largest remainder method (Hamilton's method). Of two masters with equal
/// remainders, the one that owns more slots is rounded up, so that a balanced cluster stays as it is.
fn apportion(total: usize, masters: &[(usize, f32)]) -> Vec<usize> {
    let weights = masters.iter().map(|(_, weight)| f64::from(weight.min(f32::MAX)));
    let sum: f64 = weights.clone().sum();
    if sum <= 0.0 {
        return vec![0; masters.len()];
    }
    let quotas: Vec<f64> = weights.map(|weight| total as f64 * weight / sum).collect();
    let mut shares: Vec<usize> = quotas.iter().map(|quota| *quota as usize).collect();
    let mut order: Vec<usize> = (0..masters.len()).collect();
    order.sort_by(|&a, &b| quotas[b].fract().total_cmp(&quotas[a].fract()).then(masters[b].0.cmp(&masters[a].0)));
    for at in order.into_iter().take(total - shares.iter().sum::<usize>()) {
        shares[at] += 1;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_spread_by_weight() {
        assert_eq!(balance(&[(5461, 1.0), (5462, 1.0), (5461, 1.0)], 2.0), None);
        assert_eq!(balance(&[(16384, 1.0), (0, 1.0)], 2.0), Some(vec![8192, -8192]));
        // The slot left over by rounding goes to the master that has the most slots.
        assert_eq!(balance(&[(16384, 1.0), (0, 1.0), (0, 1.0)], 2.0), Some(vec![10922, -5461, -5461]));
        assert_eq!(balance(&[(8192, 0.0), (8192, 1.0)], 2.0), Some(vec![8192, -8192]));
        let with_witness = [(8192, 1.0), (8192, 1.0), (0, 0.0), (0, 1.0)];
        assert_eq!(balance(&with_witness, 2.0), Some(vec![2730, 2731, 0, -5461]));
        assert_eq!(balance(&[(16384, 0.0)], 2.0), None);
        assert_eq!(balance(&[(16384, 1.0), (0, 1.0)], 0.0), None);
        assert_eq!(balance(&[(8192, f32::INFINITY), (8192, 1.0)], 2.0), Some(vec![-8192, 8192]));
    }

    #[test]
    fn rebalance_assigns_all_slots_and_is_not_due_again() {
        let mut rng = redstart_base::rng::Rng::new(1);
        for _ in 0..1000 {
            let mut masters = vec![(SLOTS, 1.0)];
            masters.extend((0..rng.below(40)).map(|_| (0, rng.below(4) as f32 / 3.0)));
            let shares = apportion(SLOTS, &masters);
            assert_eq!(shares.iter().sum::<usize>(), SLOTS);
            let after: Vec<_> = shares.into_iter().zip(masters).map(|(share, (_, weight))| (share, weight)).collect();
            assert!(after.iter().all(|(share, weight)| (*share == 0) == (*weight == 0.0)), "{after:?}");
            assert_eq!(balance(&after, 0.001), None, "{after:?}");
        }
    }
}
