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
        if refs == RefPolicy::Acked && self.is_referenced(id) {
            return if self.log().contains(id) { Deletion::Referenced } else { Deletion::Missing };
        }
        if !self.log_mut().delete(id) {
            return Deletion::Missing;
        }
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
                let candidates = self.ids_below(threshold, StreamId::MAX).take(self.most_to_trim(threshold, limit));
                let mut pending: Vec<StreamId> = candidates.filter(self.pending_test()).collect();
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

    /// Returns a function that tests whether an id is pending in some group. The ids must be passed in ascending order,
    /// so that the function can step through each PEL instead of searching it.
    fn pending_test(&self) -> impl FnMut(&StreamId) -> bool {
        let mut unopened = self.groups().values().map(Group::pending).filter(|list| !list.is_empty());
        let mut cursors = Vec::new();
        move |id: &StreamId| {
            let mut at = 0;
            loop {
                // Open a cursor only when an id needs it, because most trims test few ids or none.
                if at == cursors.len() {
                    let Some(list) = unopened.next() else { return false };
                    cursors.push((list, list.range(*id..).peekable()));
                }
                let (list, cursor) = &mut cursors[at];
                // Search past any number of lower ids, such as those of deleted entries.
                if cursor.peek().is_some_and(|(pending, _)| *pending < id) {
                    *cursor = list.range(*id..).peekable();
                }
                if cursor.next_if(|(pending, _)| *pending == id).is_some() {
                    return true;
                }
                at += 1;
            }
        }
    }

    /// Iterates over the ids of the entries up to `last`, oldest first, and stops at a MINID threshold.
    fn ids_below(&self, threshold: TrimThreshold, last: StreamId) -> impl Iterator<Item = StreamId> {
        let ids = self.log().range(StreamId::MIN, last).map(|entry| entry.id);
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

    /// Iterates over the ids of the entries that ACKED may trim. The entries that the slowest group has yet to read are
    /// not visited, so their number does not affect the cost.
    fn unreferenced_ids(&self, threshold: TrimThreshold) -> impl Iterator<Item = StreamId> {
        let delivered = self.groups().values().map(|group| group.last_id).min().unwrap_or(StreamId::MAX);
        let mut is_pending = self.pending_test();
        self.ids_below(threshold, delivered).filter(move |id| !is_pending(id))
    }

    fn trim_acknowledged(&mut self, threshold: TrimThreshold, limit: u64) -> Trimmed {
        let most = self.most_to_trim(threshold, limit);
        if most == 0 || self.ids_below(threshold, StreamId::MAX).next().is_none() {
            return Trimmed::default();
        }
        let to_delete: Vec<StreamId> = self.unreferenced_ids(threshold).take(most).collect();
        self.log_mut().delete_all(&to_delete);
        let steps = DeletionSteps { deleted: to_delete, ..DeletionSteps::default() };
        Trimmed { removed: steps.deleted.len() as u64, steps, ..Trimmed::default() }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;
    use redstart_base::rng::Rng;

    use super::*;
    use crate::value::Limits;

    #[test]
    fn acked_trim_selects_exactly_the_unreferenced_entries() {
        let (mut rng, limits) = (Rng::new(1), Limits::new(HashSeed::new(1)));
        let id = |n: u64| StreamId { ms: n / 3 + 1, seq: n % 3 };
        for _ in 0..100 {
            let mut stream = Stream::new();
            for n in (0..300).filter(|_| rng.below(5) > 0) {
                stream.log_mut().append(id(n), [&b"f"[..], b"v"].into_iter(), &limits);
            }
            for name in 0..rng.index(4) as u8 {
                let mut group = Group::new(id(rng.below(320)), 0);
                let (consumer, share) = (group.add_consumer(b"c", 0).unwrap(), rng.below(5));
                (0..300).filter(|_| rng.below(4) < share).for_each(|n| _ = group.deliver(id(n), consumer, 0));
                stream.groups_mut().insert([name].into(), group);
            }
            let min = id(rng.below(400));
            let existing = (0..300).map(id).filter(|id| stream.log().contains(*id));
            let expected = existing.filter(|id| *id < min && !stream.is_referenced(*id));
            assert!(stream.unreferenced_ids(TrimThreshold::MinId(min)).eq(expected));
        }
    }
}
