//! Deleting entries with an eye on the groups that still refer to them.
//!
//! *Duty:* what KEEPREF, DELREF and ACKED mean. *Does not know:* commands, who is told. *Invariant:* under
//! [`RefPolicy::Acked`] nothing goes that some group has pending, or has not been delivered yet. *Counterpart in C Redis:*
//! `streamEntryIsReferenced` and `streamCleanupEntryCGroupRefs` of 8.2, which keep an index; here groups are asked.

use std::collections::BTreeMap;
use std::ops::Range;

use super::id::StreamId;
use super::log::{TrimThreshold, Trimmed};
use super::{Group, Stream};

/// What becomes of an entry that groups refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RefPolicy {
    /// It goes, and what is pending stays as it is.
    #[default]
    Keep,
    /// It goes, and is pending nowhere any more.
    Drop,
    /// It goes only when every group has got and acknowledged it.
    Acked,
}

/// How a deletion ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    Missing,
    Done,
    Referenced,
}

/// A deletion as the single steps that XACK and XDEL repeat, for those who know no more than these.
#[derive(Debug, Default)]
pub struct DeletionSteps {
    /// What is pending no more, by group.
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
    /// Whether a group has `id` pending, or will be delivered it.
    pub fn is_referenced(&self, id: StreamId) -> bool {
        let refers = |group: &Group| group.last_id < id || group.pending().contains_key(&id);
        self.groups().values().any(refers)
    }

    /// Deletes an entry, and notes in `steps` what was done. [`RefPolicy::Drop`] also takes away what refers to one that is
    /// gone already.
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

    /// [`Log::trim`](super::Log::trim) with an eye on references. Under [`RefPolicy::Acked`] entries are looked at one by
    /// one, whole nodes or not, and those behind one that stays may go: only then [`Steps::deleted`] names them.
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
