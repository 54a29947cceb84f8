//! The periods in which the cluster guarantees less than usual, and their share of the simulated time.
//!
//! Invariants: an excuse follows from a change of a node's state, and ends by itself. Only an administrator's force
//! excuses two writers for longer than a node timeout.

use std::collections::{BTreeMap, BTreeSet};

use redstart_coordination::cluster::manual_failover::{FailoverMode, TIMEOUT_MS};

use super::{TICK, World};

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Excuse {
    None,
    /// Suspends all checks on writers, winners and voter configurations, except that two writers must end in time.
    Brief,
    /// Suspends that check too.
    Force,
}

#[derive(Default)]
pub struct Excuses {
    brief_until: i64,
    force_until: i64,
    /// An administrator has used force, and some node does not know the result yet.
    is_force_spreading: bool,
    /// The replicas that have accepted CLUSTER FAILOVER FORCE, with the time at which that attempt ends.
    forcing: BTreeMap<usize, i64>,
    share: ExcusedShare,
}

/// The excused time and the total time of one or more runs, in ms.
#[derive(Clone, Copy, Default)]
pub struct ExcusedShare {
    brief: i64,
    force: i64,
    total: i64,
}

impl ExcusedShare {
    pub fn add(&mut self, world: &World) {
        let ExcusedShare { brief, force, total } = world.excuses.share;
        (self.brief, self.force, self.total) = (self.brief + brief, self.force + force, self.total + total);
    }

    /// Prints the share, and checks that it is at most `max_percent`.
    pub fn report(&self, name: &str, max_percent: f64) {
        let [brief, force] = [self.brief, self.force].map(|ms| 100.0 * ms as f64 / self.total as f64);
        println!("{name}: excused {brief:.1} % of the time briefly, and {force:.1} % after force");
        assert!(brief + force <= max_percent, "the checks are suspended for too much of the time");
    }
}

impl World {
    /// Runs CLUSTER FAILOVER on a replica.
    pub fn fail_over(&mut self, replica: usize, mode: FailoverMode) -> Result<(), &'static str> {
        self.apply(replica, |core, facts| core.fail_over(facts, mode))?;
        match mode {
            FailoverMode::Default => _ = self.excuses.forcing.remove(&replica),
            FailoverMode::Force => _ = self.excuses.forcing.insert(replica, self.now + TIMEOUT_MS + TICK),
            FailoverMode::Takeover => self.excuse_force(),
        }
        Ok(())
    }

    pub(super) fn excuse(&self) -> Excuse {
        match () {
            () if self.excuses.is_force_spreading || self.now < self.excuses.force_until => Excuse::Force,
            () if self.now < self.excuses.brief_until => Excuse::Brief,
            () => Excuse::None,
        }
    }

    /// Returns the longest time for which a write lease outlasts its last renewal, allowing for clock drift.
    pub(super) fn lease_ms(&self) -> i64 {
        self.timeout + self.timeout / 32 + TICK
    }

    pub(super) fn excuse_force(&mut self) {
        self.excuses.is_force_spreading = true;
    }

    /// Excuses the next `ms`, and the write leases that begin in that time.
    pub(super) fn excuse_briefly(&mut self, ms: i64) {
        self.excuses.brief_until = self.excuses.brief_until.max(self.now + ms + self.lease_ms());
    }

    /// Handles an election that a node has won with forced vote requests.
    pub(super) fn excuse_manual_failover(&mut self, winner: usize) {
        if self.excuses.forcing.remove(&winner).is_some_and(|until| self.now <= until) {
            self.excuse_force();
        } else if !self.nodes[winner].config.is_active() && self.nodes[winner].core.nodes().quorum() == 1 {
            // A master that is the only voter resumes after its pause unless it knows the result, as in Redis.
            self.excuse_briefly(TIMEOUT_MS);
        }
    }

    /// Accounts for the last `ms`, and ends the excuse for force once its result has spread.
    pub(super) fn update_excuses(&mut self, ms: i64, has_two_writers: bool) {
        let excuse = self.excuse();
        let share = &mut self.excuses.share;
        share.total += ms;
        match excuse {
            Excuse::Force => share.force += ms,
            _ if excuse == Excuse::Brief || has_two_writers => share.brief += ms,
            _ => {}
        }
        if self.excuses.is_force_spreading && self.members_agree() {
            (self.excuses.is_force_spreading, self.excuses.force_until) = (false, self.now + self.lease_ms());
        }
    }

    /// Returns true if no shard has two masters and all nodes have the same voter configuration. A node that is down
    /// counts until the others have forgotten it.
    fn members_agree(&mut self) -> bool {
        let (mut shards, mut versions) = (BTreeSet::new(), BTreeSet::new());
        for number in 0..self.nodes.len() {
            let id = self.id(number);
            if !self.nodes.iter().any(|node| node.is_up && node.knows(id)) {
                continue;
            }
            versions.insert(self.nodes[number].config.version);
            if versions.len() > 1 || self.first_slot(number).is_some_and(|slot| !shards.insert(slot)) {
                return false;
            }
        }
        true
    }
}
