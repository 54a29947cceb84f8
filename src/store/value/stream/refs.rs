//! Deleting and trimming stream entries that consumer groups may still reference (KEEPREF, DELREF, ACKED).
//!
//! Invariants: with `Acked`, no entry is deleted while it is pending in a group or not yet delivered to one.
//!
//! Counterpart in C Redis: `streamEntryIsReferenced` and `streamCleanupEntryCGroupRefs` of 8.2. Redis keeps an index of
//! references, while this module queries each group.

use std::collections::BTreeMap;

use super::id::StreamId;
use super::log::{TrimThreshold, Trimmed};
use super::{Group, Stream};

/// How a deletion treats an entry that consumer groups reference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RefPolicy {
    /// KEEPREF: delete the entry and leave the PELs unchanged.
    #[default]
    Keep,
    /// DELREF: delete the entry and remove it from every PEL.
    Drop,
    /// ACKED: delete the entry only if every group has read and acknowledged it.
    Acked,
}

/// The outcome of deleting one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    Missing,
    Done,
    Referenced,
}

/// The effects of a deletion as plain XACK and XDEL operations, for propagation to servers that support only those
/// commands.
#[derive(Debug, Default)]
pub struct DeletionSteps {
    /// The ids removed from each group's PEL.
    pub acknowledged: BTreeMap<Box<[u8]>, Vec<StreamId>>,
    pub deleted: Vec<StreamId>,
}

impl DeletionSteps {
    pub fn acknowledge(&mut self, group: &[u8], id: StreamId) {
        match self.acknowledged.get_mut(group) {
            Some(ids) => ids.push(id),
            None => _ = self.acknowledged.insert(group.into(), vec![id]),
        }
    }
}

impl Stream {
    /// Returns true if `id` is pending in some group, or has not been delivered to some group yet.
    pub(crate) fn is_referenced(&self, id: StreamId) -> bool {
        let refers = |group: &Group| group.last_id < id || group.pending().contains_key(&id);
        self.groups().values().any(refers)
    }

    /// Deletes an entry and records the effects in `steps`. With DELREF, references are removed even if the entry no
    /// longer exists.
    pub(crate) fn delete(&mut self, id: StreamId, refs: RefPolicy, steps: &mut DeletionSteps) -> Deletion {
        if refs == RefPolicy::Drop {
            self.drop_references(id, steps);
        }
        if !self.log().contains(id) {
            return Deletion::Missing;
        }
        if refs == RefPolicy::Acked && self.is_referenced(id) {
            return Deletion::Referenced;
        }
        self.log_mut().delete(id);
        steps.deleted.push(id);
        Deletion::Done
    }

    /// Like [`Log::trim`](super::Log::trim), but applies a reference policy. With ACKED, entries are checked
    /// individually regardless of `approx`, and entries after a referenced one may still be deleted. Only ACKED fills
    /// `deleted` in the returned steps.
    pub(crate) fn trim(&mut self, refs: RefPolicy, threshold: TrimThreshold, approx: bool, limit: u64) -> Trimmed {
        match refs {
            RefPolicy::Keep => self.log_mut().trim(threshold, approx, limit),
            RefPolicy::Drop if self.groups().values().all(|group| group.pending().is_empty()) => {
                self.log_mut().trim(threshold, approx, limit)
            }
            RefPolicy::Drop => {
                // Only the references to entries that this trim removes are dropped, not those to earlier deletions.
                let is_pending = |id: &StreamId| self.groups().values().any(|group| group.pending().contains_key(id));
                let candidates = self.ids_below(threshold).take(self.most_to_trim(threshold, limit));
                let mut pending: Vec<StreamId> = candidates.filter(is_pending).collect();
                let mut trimmed = self.log_mut().trim(threshold, approx, limit);
                pending.retain(|id| self.log().is_empty() || *id < self.log().first_id());
                for id in pending {
                    self.drop_references(id, &mut trimmed.steps);
                }
                trimmed
            }
            RefPolicy::Acked => self.trim_acknowledged(threshold, limit),
        }
    }

    fn drop_references(&mut self, id: StreamId, steps: &mut DeletionSteps) {
        for (name, group) in self.groups_mut() {
            if group.acknowledge(id).is_some() {
                steps.acknowledge(name, id);
            }
        }
    }

    /// Iterates over the ids of the entries, oldest first, and stops at a MINID threshold.
    fn ids_below(&self, threshold: TrimThreshold) -> impl Iterator<Item = StreamId> {
        let ids = self.log().range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
        ids.take_while(move |id| !matches!(threshold, TrimThreshold::MinId(min) if *id >= min))
    }

    /// Returns the maximum number of entries that a MAXLEN threshold and a non-zero `limit` allow a trim to remove.
    fn most_to_trim(&self, threshold: TrimThreshold, limit: u64) -> usize {
        let surplus = match threshold {
            TrimThreshold::MaxLen(max) => self.log().len().saturating_sub(max),
            TrimThreshold::MinId(_) => u64::MAX,
        };
        (if limit == 0 { surplus } else { surplus.min(limit) }) as usize
    }

    fn trim_acknowledged(&mut self, threshold: TrimThreshold, limit: u64) -> Trimmed {
        let unreferenced = self.ids_below(threshold).filter(|id| !self.is_referenced(*id));
        let to_delete: Vec<StreamId> = unreferenced.take(self.most_to_trim(threshold, limit)).collect();
        self.log_mut().delete_all(&to_delete);
        let steps = DeletionSteps { deleted: to_delete, ..DeletionSteps::default() };
        Trimmed { removed: steps.deleted.len() as u64, steps, ..Trimmed::default() }
    }
}
