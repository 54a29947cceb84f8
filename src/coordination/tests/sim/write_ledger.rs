//! The acknowledged writes to one slot, and the check that a node's copy of the slot has them.
//!
//! Each write extends the copy on which it was made, so the writes form a tree and a copy is its latest write.
//!
//! Invariant: a write may be lost only in a failover of a shard that had it, to a replica that had not received it.
//! The only exception is a migration that the failover has undone (`WriteLedger::undo_handover`).

use std::collections::BTreeSet;

/// A node's copy of a slot, identified by its latest write. `None` is an empty slot.
pub type Version = Option<usize>;

struct Write {
    parent: Version,
    node: usize,
    at: i64,
    /// The shard that made this write.
    origin: Option<usize>,
    is_in_minority: bool,
    /// The shards whose failover may lose this write.
    shards: BTreeSet<usize>,
    may_be_lost: bool,
}

#[derive(Default)]
pub struct WriteLedger {
    writes: Vec<Write>,
    /// The latest copy that is known to have all required writes.
    complete: Version,
}

impl WriteLedger {
    fn history(&self, copy: Version) -> impl Iterator<Item = usize> {
        std::iter::successors(copy, |write| self.writes[*write].parent)
    }

    /// Returns, for each write, whether `copy` has it.
    fn contents(&self, copy: Version) -> Vec<bool> {
        let mut has = vec![false; self.writes.len()];
        self.history(copy).for_each(|write| has[write] = true);
        has
    }

    /// Returns an error that describes the required writes that `copy` lacks.
    pub fn check(&self, copy: Version) -> Result<(), String> {
        if copy == self.complete {
            return Ok(());
        }
        let writes = self.writes.iter().zip(self.contents(copy));
        let lost: Vec<&Write> = writes.filter(|(write, has)| !has && !write.may_be_lost).map(|pair| pair.0).collect();
        let (Some(first), Some(last)) = (lost.first(), lost.last()) else { return Ok(()) };
        Err(format!(
            "lacks {} writes, from {} on node {} to {} on node {}",
            lost.len(),
            first.at,
            first.node,
            last.at,
            last.node
        ))
    }

    /// Records a write on `copy` and returns the new copy. `shard` is `None` for a master that has been replaced, whose
    /// writes are lost. Any other caller must have checked `copy`.
    pub fn append(
        &mut self,
        copy: Version,
        node: usize,
        at: i64,
        shard: Option<usize>,
        is_in_minority: bool,
    ) -> Version {
        let version = Some(self.writes.len());
        let (shards, may_be_lost) = (shard.into_iter().collect(), shard.is_none());
        self.writes.push(Write { parent: copy, node, at, origin: shard, is_in_minority, shards, may_be_lost });
        if !may_be_lost {
            self.complete = version;
        }
        version
    }

    /// Returns a part of `copy`, as the target has it in the middle of a snapshot.
    pub fn part_of(&self, copy: Version) -> Version {
        self.history(copy).last()
    }

    /// Records that `shard` has taken over `copy`.
    pub fn add_shard(&mut self, shard: usize, copy: Version) {
        for write in self.history(copy).collect::<Vec<_>>() {
            self.writes[write].shards.insert(shard);
        }
    }

    /// Records that `shard` has given up the slot.
    pub fn remove_shard(&mut self, shard: usize) {
        self.writes.iter_mut().for_each(|write| _ = write.shards.remove(&shard));
    }

    /// Records that a replica with `copy` has replaced the master of `shard`.
    pub fn fail_over(&mut self, shard: usize, copy: Version) {
        let contents = self.contents(copy);
        for (write, has) in self.writes.iter_mut().zip(contents) {
            write.may_be_lost |= !has && write.shards.contains(&shard);
        }
    }

    /// Records that the promoted replica serves the slot, even if its master has handed it over. The writes that would
    /// have been lost without the handover may then be lost: the shard's own, and those made in a minority partition.
    pub fn undo_handover(&mut self, shard: usize, copy: Version) {
        let contents = self.contents(copy);
        for (write, has) in self.writes.iter_mut().zip(contents) {
            write.may_be_lost |= !has && (write.origin == Some(shard) || write.is_in_minority);
        }
    }
}
