//! The safety invariants of the Sentinel simulation, checked after every step.
//!
//! The ledger records votes, leaders, advertised masters and writers for the whole run.

use std::collections::{BTreeMap, BTreeSet};

use redstart_coordination::sentinel::{Event, Sentinel};

use super::world::NAME;

#[derive(Default)]
pub struct Ledger {
    /// The leader that each sentinel voted for in each epoch. A sentinel that loses its configuration keeps its index.
    votes: BTreeMap<(usize, u64), String>,
    /// The newest epoch of each sentinel.
    epochs: BTreeMap<usize, u64>,
    /// The sentinels whose last failover was started by SENTINEL FAILOVER.
    forced: BTreeSet<usize>,
    /// True between the log line of a SENTINEL FAILOVER command and its `+try-failover` event.
    is_command: bool,
    /// The elected leader of each epoch. `advertised` holds the master that clients were given for each config epoch.
    winners: BTreeMap<u64, usize>,
    advertised: BTreeMap<u64, String>,
    /// Epochs that may have two masters: the epochs of SENTINEL FAILOVER commands, those in which a sentinel voted
    /// before it lost its configuration file, and those in which a test moves the master with SENTINEL RESET.
    pub shared: BTreeSet<u64>,
    pub failovers: usize,
    /// The server index and term of the master that last accepted a write while holding a write lease. A term is one
    /// period as master. `past` holds the earlier terms.
    pub writer: Option<MasterTerm>,
    past: BTreeSet<MasterTerm>,
    /// If true, the safety checks also cover writes that a master accepts without a write lease from the sentinels.
    pub counts_all: bool,
    /// True if one sentinel lost its configuration while another sentinel's was out of date. Together those two can
    /// revert a failover.
    pub is_forgotten: bool,
}

type MasterTerm = (usize, u32);

impl Ledger {
    /// Checks and records an event of the sentinel `number`, whose run id is `id`.
    pub fn record_event(&mut self, number: usize, id: &str, event: &Event) {
        match event.name {
            "+new-epoch" => {
                self.epochs.insert(number, event.text.parse().unwrap());
            }
            "+vote-for-leader" => {
                let (leader, epoch) = event.text.split_once(' ').unwrap();
                let epoch = epoch.parse().unwrap();
                let before = self.votes.insert((number, epoch), leader.to_string());
                let is_first = before.as_deref().is_none_or(|before| before == leader);
                assert!(is_first, "sentinel {number} votes for {before:?} and {leader} in epoch {epoch}");
            }
            "+try-failover" if std::mem::take(&mut self.is_command) => {
                self.forced.insert(number);
                self.shared.insert(self.epochs[&number]);
            }
            "+try-failover" => _ = self.forced.remove(&number),
            "+elected-leader" if !self.forced.contains(&number) => {
                // Derive the election's epoch from the votes, because the leader may have learned of newer epochs since
                // it was elected.
                let votes = self.votes.iter().filter(|(_, leader)| *leader == id);
                let epoch = *votes.map(|((_, epoch), _)| epoch).max().unwrap_or(&self.epochs[&number]);
                let before = self.winners.insert(epoch, number);
                let is_first = before.is_none_or(|before| before == number);
                assert!(is_first || self.shared.contains(&epoch), "{before:?} and {number} lead in epoch {epoch}");
            }
            "+promoted-slave" => self.failovers += 1,
            _ => {}
        }
    }

    /// Records that a sentinel has lost its configuration file, and with it the record of its votes.
    pub fn forget_votes(&mut self, number: usize) {
        self.shared.extend(self.votes.keys().filter(|(voter, _)| *voter == number).map(|(_, epoch)| *epoch));
        self.votes.retain(|(voter, _), _| *voter != number);
        self.epochs.remove(&number);
    }

    /// Records a write that a master acknowledged while holding a write lease, and checks that this master has not been
    /// replaced.
    pub fn record_write(&mut self, term: MasterTerm) {
        if self.writer == Some(term) || self.is_forgotten {
            return;
        }
        assert!(!self.past.contains(&term), "{term:?} accepts a write after {:?} has taken over", self.writer);
        self.past.extend(self.writer.replace(term));
    }

    /// Checks that any successor of a master has a given write. The master had no valid write lease, so it acknowledged
    /// the write only after all failover candidates had received it.
    pub fn check_replicated_write(&mut self, term: MasterTerm, has_it: impl Fn(usize) -> bool) {
        if let Some((writer, _)) = self.writer.filter(|writer| *writer != term && !self.is_forgotten) {
            assert!(has_it(writer), "{writer} has taken over and lacks a write of {term:?}");
        }
    }

    pub fn record_log(&mut self, text: &str) {
        self.is_command |= text.starts_with("Executing user requested FAILOVER");
    }

    /// Checks that all sentinels advertise the same master for a config epoch.
    pub fn check_advertised_master(&mut self, number: usize, core: &Sentinel) {
        let Some(master) = core.master(NAME) else { return };
        // The last octet of an address identifies the machine.
        let host = core.master_address(NAME).unwrap().0;
        let (epoch, address) = (master.config_epoch(), host.rsplit('.').next().unwrap().to_string());
        let first = self.advertised.entry(epoch).or_insert_with(|| address.clone());
        assert!(
            *first == address || self.shared.contains(&epoch),
            "sentinel {number} advertises {address:?} in epoch {epoch}, but others advertise {first:?}"
        );
    }
}
