//! Deleting and trimming stream entries that consumer groups may still reference (KEEPREF, DELREF, ACKED).
//!
//! Invariants: with `Acked`, no entry is deleted while it is pending in a group or not yet delivered to one.
//!
//! Counterpart in C Redis: `streamEntryIsReferenced` and `streamCleanupEntryCGroupRefs` of 8.2. Redis keeps an index of
//! references, while this module queries each group.

use std::collections::BTreeMap;
use std::ops::Range;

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
    pub fn delete(&mut self, id: StreamId, refs: RefPolicy, steps: &mut DeletionSteps) -> Deletion {
        if refs == RefPolicy::Drop {
            for (name, group) in self.groups_mut() {
                if group.acknowledge(id).is_some() {
                    steps.acknowledge(name, id);
                }
            }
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
    pub fn trim(&mut self, refs: RefPolicy, threshold: TrimThreshold, approx: bool, limit: u64) -> Trimmed {
        match refs {
            RefPolicy::Keep => self.log_mut().trim(threshold, approx, limit),
            RefPolicy::Drop => {
                let first = self.log().first_id();
                let mut trimmed = self.log_mut().trim(threshold, approx, limit);
                let kept_from = if self.log().is_empty() { StreamId::MAX } else { self.log().first_id() };
                if trimmed.removed > 0 {
                    self.drop_references(first..kept_from, &mut trimmed.steps);
                }
                trimmed
            }
            RefPolicy::Acked => self.trim_acknowledged(threshold, limit),
        }
    }

    fn drop_references(&mut self, ids: Range<StreamId>, steps: &mut DeletionSteps) {
        for (name, group) in self.groups_mut() {
            let pending: Vec<StreamId> = group.pending().range(ids.clone()).map(|(id, _)| *id).collect();
            for id in pending {
                group.acknowledge(id);
                steps.acknowledge(name, id);
            }
        }
    }

    fn trim_acknowledged(&mut self, threshold: TrimThreshold, limit: u64) -> Trimmed {
        let log = self.log();
        let surplus = match threshold {
            TrimThreshold::MaxLen(max) => log.len().saturating_sub(max),
            TrimThreshold::MinId(_) => u64::MAX,
        };
        let most = if limit == 0 { surplus } else { surplus.min(limit) };
        let ids = log.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
        let old = ids.take_while(|id| !matches!(threshold, TrimThreshold::MinId(min) if *id >= min));
        let to_delete: Vec<StreamId> = old.filter(|id| !self.is_referenced(*id)).take(most as usize).collect();
        self.log_mut().delete_all(&to_delete);
        let steps = DeletionSteps { deleted: to_delete, ..DeletionSteps::default() };
        Trimmed { removed: steps.deleted.len() as u64, steps, ..Trimmed::default() }
    }
}
