//! [`ShardRecord`]: the slots of a shard, and the state of its handovers, as the attachment of its group.
//!
//! The text form has no spaces. Semicolons separate its fields:
//!
//! ```text
//! group;shard;slots;last number;handover;verdicts
//! handover = target:job:slots      verdicts = source:number:accepted,...      slots = first-last,...
//! ```

use std::collections::BTreeMap;
use std::fmt;

use redstart_base::slots::SlotSet;

use crate::cluster::NodeId;
use crate::cluster::slot_migration::JobName;
use crate::repl::group::GroupId;

/// The number of groups whose last verdict is kept.
const VERDICTS_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ShardRecord {
    /// Shard ids are not enough, because two shards can have the same one after CLUSTER RESET.
    pub group: GroupId,
    pub shard: NodeId,
    /// The slots that the shard's master serves. They exclude those of `handover`.
    pub slots: SlotSet,
    /// The number of the latest handover. It exceeds every number that the record had before.
    pub last_number: u64,
    /// The latest handover, while its verdict is unknown.
    pub handover: Option<Handover>,
    /// This group's verdict on the latest handover from each other group.
    pub verdicts: BTreeMap<GroupId, Verdict>,
}

/// Slots that a shard has offered to another one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Handover {
    pub target: GroupId,
    pub job: JobName,
    pub slots: SlotSet,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Verdict {
    pub number: u64,
    pub is_accepted: bool,
}

fn parse_slots(text: &str) -> Option<SlotSet> {
    SlotSet::parse(&text.split_terminator(',').map(str::as_bytes).collect::<Vec<_>>())
}

fn parse_handover(text: &str) -> Option<Handover> {
    let [target, job, slots] = text.split(':').collect::<Vec<_>>()[..] else { return None };
    Some(Handover { target: target.parse().ok()?, job: JobName::parse(job.as_bytes())?, slots: parse_slots(slots)? })
}

fn parse_verdict(text: &str) -> Option<(GroupId, Verdict)> {
    let [source, number, accepted] = text.split(':').collect::<Vec<_>>()[..] else { return None };
    Some((source.parse().ok()?, Verdict { number: number.parse().ok()?, is_accepted: accepted == "1" }))
}

impl ShardRecord {
    pub fn new(group: GroupId, shard: NodeId, slots: SlotSet) -> ShardRecord {
        ShardRecord { group, shard, slots, last_number: 0, handover: None, verdicts: BTreeMap::new() }
    }

    pub fn parse(text: &str) -> Option<ShardRecord> {
        let [group, shard, slots, last_number, handover, verdicts, ..] = text.split(';').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(ShardRecord {
            group: group.parse().ok()?,
            shard: NodeId::parse(shard.as_bytes())?,
            slots: parse_slots(slots)?,
            last_number: last_number.parse().ok()?,
            handover: if handover.is_empty() { None } else { Some(parse_handover(handover)?) },
            verdicts: verdicts.split_terminator(',').map(parse_verdict).collect::<Option<_>>()?,
        })
    }

    /// Returns the highest number of a handover from or to this group. It rises each time that a slot moves on.
    pub fn highest_number(&self) -> u64 {
        self.verdicts.values().map(|verdict| verdict.number).fold(self.last_number, u64::max)
    }

    pub fn add_verdict(&mut self, source: GroupId, verdict: Verdict) {
        let oldest = self.verdicts.iter().min_by_key(|(_, verdict)| verdict.number).map(|(group, _)| *group);
        if let Some(oldest) = oldest.filter(|_| self.verdicts.len() >= VERDICTS_MAX) {
            self.verdicts.remove(&oldest);
        }
        self.verdicts.insert(source, verdict);
    }
}

impl fmt::Display for ShardRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = |slots: &SlotSet| slots.to_string().replace(' ', ",");
        write!(f, "{};{};{};{};", self.group, self.shard, ranges(&self.slots), self.last_number)?;
        if let Some(Handover { target, job, slots }) = &self.handover {
            write!(f, "{target}:{job}:{}", ranges(slots))?;
        }
        let verdicts =
            self.verdicts.iter().map(|(source, it)| format!("{source}:{}:{}", it.number, u8::from(it.is_accepted)));
        write!(f, ";{}", verdicts.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn record_survives_its_text_form() {
        let mut record = ShardRecord::new(GroupId(7), NodeId::ZERO, SlotSet::default());
        assert_eq!(ShardRecord::parse(&record.to_string()).as_ref(), Some(&record));
        record.slots = parse_slots("0-5,9").unwrap();
        record.handover = Some(Handover { target: GroupId(8), job: JobName::ZERO, slots: parse_slots("6,8").unwrap() });
        for number in 0..2 * VERDICTS_MAX as u64 {
            record.add_verdict(GroupId(number), Verdict { number, is_accepted: number % 2 == 0 });
        }
        assert_eq!(record.verdicts.keys().next(), Some(&GroupId(VERDICTS_MAX as u64)));
        assert_eq!(ShardRecord::parse(&format!("{record};later")), Some(record));
        assert_eq!(["", "7;x;;0;;"].map(ShardRecord::parse), [None, None]);
    }

    #[test]
    fn record_matches_format_samples() {
        samples::check("ack-group.ShardRecord", |bytes| {
            let record = ShardRecord::parse(str::from_utf8(bytes).ok()?)?;
            Some((format!("{record:?}"), record.to_string().into_bytes()))
        });
    }
}
