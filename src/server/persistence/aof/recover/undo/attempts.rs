//! `Attempts`: the earlier runs of the undo. With this run, `own`, they decide which writes the replay leaves out.
//!
//! An earlier attempt has treated the writes of this mistake as correct, so its values cannot be used. The replay
//! therefore *recomputes* it: the repaired data gets neither the writes that it has selected nor those that it has sent.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use redstart_store::aof::timeline::Position;
use redstart_store::config::Config;

use super::super::scan::AofFiles;
use super::super::units::UnitReader;
use super::attempt::Attempt;
use crate::exec::registry::Registry;

pub(super) struct Attempts {
    /// The other attempts whose writes the replay reads, by their numbers.
    pub others: BTreeMap<i64, Attempt>,
    recomputed: BTreeSet<i64>,
}

impl Attempts {
    /// Finds the attempts after `start`. Returns them with the start of the earliest selection that is recomputed.
    pub fn read(
        aof: &mut AofFiles,
        config: &Config,
        registry: &Registry,
        own: &Attempt,
        mut start: Position,
    ) -> Result<(Attempts, Position), String> {
        let mut attempts = Attempts { others: BTreeMap::new(), recomputed: BTreeSet::new() };
        let mut end = aof.end();
        // An earlier start may reveal further attempts, whose selections begin earlier still.
        while start < end {
            let found = aof.read_attempts(registry, start..end)?;
            end = start;
            let ids: Vec<i64> = found.keys().copied().collect();
            attempts.others.extend(found.into_iter().map(|(id, (attempt, _))| (id, attempt)));
            for id in ids {
                let attempt = &attempts.others[&id];
                if attempts.may_recompute(own, attempt)
                    && let Some(range) = aof.locate_selection(config, &attempt.seconds)
                    && checksum_in(aof, registry, attempt, &range)? == attempt.checksum
                {
                    start = start.min(range.start);
                    attempts.recomputed.insert(id);
                }
            }
        }
        for other in attempts.others.values() {
            if attempts.recomputed.contains(&other.reverts) {
                attempts.recomputed.insert(other.id);
            }
        }
        Ok((attempts, start))
    }

    fn may_recompute(&self, own: &Attempt, other: &Attempt) -> bool {
        // A revert returns to the values that the earlier attempts for its mistake have sent, even if they were interrupted.
        let reverted = self.others.get(&own.reverts).filter(|reverted| reverted.reverts == 0);
        let precedes_reverted =
            reverted.is_some_and(|reverted| other.id < reverted.id && other.has_same_mistake(reverted));
        other.reverts == 0 && other.pattern.is_some() && !other.is_for_sync() && !precedes_reverted
    }

    pub fn is_recomputed(&self, id: i64) -> bool {
        self.recomputed.contains(&id)
    }

    /// Returns true if the writes of `other` to the key have been reverted, or are themselves that revert.
    pub fn is_cancelled(&self, other: &Attempt, key: &[u8]) -> bool {
        self.is_reverted(other, key) || self.others.get(&other.reverts).is_some_and(|it| self.is_reverted(it, key))
    }

    /// Unlike `Attempt::takes_back`, this counts only a revert that the AOF has, and that names `attempt` itself.
    fn is_reverted(&self, attempt: &Attempt, key: &[u8]) -> bool {
        let mut later = self.others.values().filter(|other| other.id > attempt.id);
        later.any(|other| other.reverts == attempt.id && other.has_key(key) && !self.is_reverted(other, key))
    }

    /// Returns true if the latest attempt for the same mistake equals this run, which therefore needs no record.
    pub fn is_repetition(&self, own: &Attempt) -> bool {
        let latest = self.others.values().rfind(|other| other.has_same_mistake(own));
        latest.is_some_and(|other| {
            other.has_same_selection(own) && (other.reverts, &other.pattern) == (own.reverts, &own.pattern)
        })
    }

    /// Returns the recomputed attempts that have selected this command in this second.
    pub fn selecting(&self, second: i64, name: &str) -> Vec<i64> {
        self.recomputed.iter().copied().filter(|id| self.others[id].selects(second, name)).collect()
    }

    /// Returns true if one of the attempts `ids` is in force for the key.
    pub fn is_in_force(&self, own: &Attempt, ids: &[i64], key: &[u8]) -> bool {
        !ids.is_empty() && self.in_force(own, key).iter().any(|attempt| ids.contains(&attempt.id))
    }

    /// Returns the attempts whose selections apply to the key, because no later one has reverted or replaced them.
    fn in_force<'a>(&'a self, own: &'a Attempt, key: &[u8]) -> Vec<&'a Attempt> {
        let (mut later, mut in_force) = (Vec::<&Attempt>::new(), Vec::new());
        for attempt in self.others.values().chain([own]).rev().filter(|attempt| self.covers(attempt, key)) {
            if later.iter().any(|other| other.takes_back(attempt)) {
                continue;
            }
            let is_replaced = later.iter().any(|other| other.reverts == 0 && other.has_same_mistake(attempt));
            if attempt.reverts == 0 && !is_replaced {
                in_force.push(attempt);
            }
            later.push(attempt);
        }
        in_force
    }

    /// Returns true if the key matches the pattern of the attempt, and that of the attempt that it reverts.
    fn covers(&self, attempt: &Attempt, key: &[u8]) -> bool {
        let reverted = self.others.get(&attempt.reverts).filter(|reverted| reverted.id < attempt.id);
        attempt.has_key(key) && reverted.is_none_or(|reverted| self.covers(reverted, key))
    }

    /// Returns an attempt for another mistake that is in force for one of the keys, but cannot be recomputed.
    /// Call this after the replay, which computes the checksum of `own`.
    pub fn unknown_for<'k>(&self, own: &Attempt, mut keys: impl Iterator<Item = &'k [u8]>) -> Option<i64> {
        let is_unknown = |other: &&Attempt| {
            let is_for_same_mistake = own.has_same_mistake(other) || own.has_same_writes(other);
            !self.is_recomputed(other.id) && !other.is_for_sync() && !is_for_same_mistake
        };
        self.others.values().find(is_unknown)?;
        keys.find_map(|key| self.in_force(own, key).into_iter().filter(|other| other.id != own.id).find(is_unknown))
            .map(|other| other.id)
    }
}

fn checksum_in(aof: &AofFiles, registry: &Registry, attempt: &Attempt, range: &Range<Position>) -> Result<i64, String> {
    let mut checksum = 0;
    UnitReader::new(registry, range.start).read::<String>(aof, range.end, &mut |unit| {
        checksum = attempt.extend_checksum(checksum, registry, unit);
        Ok(())
    })?;
    Ok(checksum)
}
