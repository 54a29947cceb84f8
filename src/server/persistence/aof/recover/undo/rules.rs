//! Runs a correct write in both datasets, by the `Undo` rule of its command.
//!
//! Invariants: before a command runs in the repaired data, all its keys have diverged, so it finds their values there.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_store::keyspace::EntryRef;
use redstart_store::spec::Undo;

use super::dataset::{Dataset, Key, count_in, strings_of};
use super::datasets::{Datasets, Findings};
use super::write::Write;

const MISFIT: &str = "a later write cannot be replayed on the earlier value";
const WRONG_SUM: &str = "a later float increment has started from the wrong number";
const SKIPPED_ENTRIES: &str = "a consumer group has moved past entries that it has not received";

/// Why a write could not run in both datasets.
enum WriteError {
    /// The write does not apply to the repaired values, so its keys must stay as they are.
    Misfit,
    /// The write has failed in the actual data, although it succeeded on the server.
    Fatal(String),
}

impl From<String> for WriteError {
    fn from(message: String) -> WriteError {
        WriteError::Fatal(message)
    }
}

fn require_fit(fits: bool) -> Result<(), WriteError> {
    fits.ok_or(WriteError::Misfit)
}

impl Datasets {
    /// Runs a write that names a diverged key. `time` is the end of its second.
    pub fn run_in_both(&mut self, write: &Write<'_>, time: Millis) -> Result<(), String> {
        if matches!(write.spec.undo, Undo::DeleteKeys | Undo::SetKeys { if_all_missing: false }) {
            (0..write.keys.len()).try_for_each(|index| self.apply_to_repaired_key(write, index))?;
            return self.actual.run(write.db, write.args).map(drop);
        }
        let (mut obstacle, fields) = (None, write.fields());
        for key in &write.keys {
            obstacle = obstacle.or(self.diverge(key)?.obstacle);
            self.expire_repaired(key, &fields, time)?;
        }
        let first = &write.keys[0];
        let was_missing = write.keys.len() == 1 && self.is_missing(first);
        match self.run_by_rule(write) {
            Ok(()) => {}
            Err(WriteError::Misfit) => obstacle = Some(MISFIT),
            Err(WriteError::Fatal(message)) => return Err(message),
        }
        if was_missing && self.actual.get(first).is_some() {
            self.diverge(first)?.was_recreated = true;
        }
        for key in write.changed_keys().iter().filter(|_| obstacle.is_some()) {
            self.diverge(key)?.obstacle = obstacle;
        }
        Ok(())
    }

    /// Applies a write with independent keys to one of them in the repaired data, if that key has diverged.
    pub fn apply_to_repaired_key(&mut self, write: &Write<'_>, index: usize) -> Result<(), String> {
        let key = &write.keys[index];
        if !self.has_diverged(key) {
            return Ok(());
        }
        // The new value does not depend on the old one, so the earlier findings no longer apply.
        if write.spec.undo != Undo::DeleteKeys {
            *self.diverge(key)? = Findings { was_recreated: self.is_missing(key), ..Findings::default() };
            self.repaired.run_words(key.db, &[b"SET", &key.name, write.args.get(2 * index + 2)])?;
        } else if self.repaired.get(key).is_some() {
            *self.diverge(key)? = Findings { was_deleted: true, ..Findings::default() };
            self.removed_again += i64::from(self.is_missing(key));
            self.repaired.remove(key);
        }
        Ok(())
    }

    /// Updates `inexact` for a correct write, which may replace an inexact value or derive another from it.
    pub fn follow_inexact_keys(&mut self, write: &Write<'_>) {
        let Some(&why) = write.keys.iter().find_map(|key| self.inexact.get(key)) else { return };
        let sets_new_string = write.spec.undo == Undo::SetString && write.read_of_sum().is_none();
        for key in write.changed_keys() {
            if write.has_independent_keys() || sets_new_string {
                self.inexact.remove(key);
            } else {
                self.inexact.insert(key.clone(), why);
            }
        }
    }

    fn run_by_rule(&mut self, write: &Write<'_>) -> Result<(), WriteError> {
        let (key, args) = (&write.keys[0], write.args);
        match write.spec.undo {
            Undo::Pop { from_left } => {
                let reply = self.actual.run(write.db, args)?;
                strings_of(&reply).iter().try_for_each(|element| self.take_element(key, element, from_left).map(drop))
            }
            Undo::PopScored => {
                let reply = self.actual.run(write.db, args)?;
                let mut members = strings_of(&reply).into_iter().step_by(2);
                members.try_for_each(|member| self.run_repaired(key.db, &[b"ZREM", &key.name, member]).map(drop))
            }
            Undo::PopAndPush => self.pop_and_push(write),
            Undo::TrimList => self.trim_list(write),
            Undo::TrimSortedSet => self.trim_sorted_set(write),
            Undo::AddEntry => self.add_entry(write),
            Undo::MoveGroup { name_index } => self.move_group(write, args.get(name_index.into())),
            Undo::SetString | Undo::SetFields => {
                if let Some(read) = write.read_of_sum()
                    && self.actual.run_words(key.db, &read) != self.repaired.run_words(key.db, &read)
                {
                    self.inexact.insert(key.clone(), WRONG_SUM);
                }
                let has_same_reply = self.repeat(write)?;
                require_fit(has_same_reply || write.spec.undo == Undo::SetFields)
            }
            Undo::SameReply | Undo::SetKeys { .. } | Undo::Copy | Undo::Move => require_fit(self.repeat(write)?),
            Undo::Create | Undo::Restore { .. } => match self.repeat(write) {
                Err(WriteError::Misfit) => {
                    let type_in = |data: &Dataset| data.get(key).map(EntryRef::type_name);
                    require_fit(type_in(&self.actual) == type_in(&self.repaired))
                }
                result => result.map(drop),
            },
            Undo::Sort => {
                self.repeat(write)?;
                require_fit(!write.has_option(2, "BY") && !write.has_option(2, "GET"))
            }
            Undo::RemoveElements => {
                let found = count_in(&self.actual.run(write.db, args)?);
                let reply = self.repaired.run(write.db, args).map_err(|_| WriteError::Misfit)?;
                self.removed_again += count_in(&reply) - found;
                Ok(())
            }
            Undo::Repeat | Undo::DeleteKeys | Undo::NoWrite => self.repeat(write).map(drop),
            // An older master may propagate such a command unchanged.
            Undo::RecordedAs(_) => require_fit(self.repeat(write)?),
            Undo::Script | Undo::Flush { .. } | Undo::SwapDatabases | Undo::DropIndex => {
                unreachable!("`Replay` handles these")
            }
        }
    }

    /// Runs a write unchanged in both datasets. Returns true if the replies are equal.
    fn repeat(&mut self, write: &Write<'_>) -> Result<bool, WriteError> {
        let reply = self.actual.run(write.db, write.args)?;
        Ok(reply == self.repaired.run(write.db, write.args).map_err(|_| WriteError::Misfit)?)
    }

    fn run_repaired(&mut self, db: u64, words: &[&[u8]]) -> Result<Vec<u8>, WriteError> {
        self.repaired.run_words(db, words).map_err(|_| WriteError::Misfit)
    }

    /// Removes an element that a pop has taken from the repaired list. Returns false if only the mistake had added it.
    fn take_element(&mut self, key: &Key, element: &[u8], from_left: bool) -> Result<bool, WriteError> {
        let at_end = self.run_repaired(key.db, &[b"LINDEX", &key.name, if from_left { b"0" } else { b"-1" }])?;
        // In a queue, the elements that return precede this one. If they are the majority, the other end is nearer.
        let is_far =
            strings_of(&at_end) != [element] && self.repaired.list_length(key) > 2 * self.actual.list_length(key);
        let direction: &[u8] = if from_left != is_far { b"1" } else { b"-1" };
        Ok(self.run_repaired(key.db, &[b"LREM", &key.name, direction, element])? == b":1\r\n")
    }

    fn pop_and_push(&mut self, write: &Write<'_>) -> Result<(), WriteError> {
        // RPOPLPUSH names no directions.
        let from_left = write.args.len() > 3 && write.args.is(3, "LEFT");
        let to_right = write.args.len() > 4 && write.args.is(4, "RIGHT");
        for element in strings_of(&self.actual.run(write.db, write.args)?) {
            if self.take_element(&write.keys[0], element, from_left)? {
                let push = if to_right { b"RPUSH" } else { b"LPUSH" };
                self.run_repaired(write.db, &[push, &write.keys[1].name, element])?;
            }
        }
        Ok(())
    }

    /// `LTRIM jobs 10 -1` takes ten elements, whereas `LTRIM log 0 99` limits the length.
    fn trim_list(&mut self, write: &Write<'_>) -> Result<(), WriteError> {
        let key = &write.keys[0];
        let [start, stop] = [2, 3].map(|at| num::parse_i64(write.args.get(at)).unwrap_or(0));
        let taken = match (start, stop) {
            (1.., -1) => [0, start - 1],
            (0, ..-1) => [stop + 1, -1],
            _ => {
                self.repeat(write)?;
                return require_fit(start <= 0 && stop >= -1);
            }
        };
        let [first, last] = taken.map(|index| index.to_string());
        let reply = self.actual.run_words(key.db, &[b"LRANGE", &key.name, first.as_bytes(), last.as_bytes()])?;
        self.actual.run(write.db, write.args)?;
        let (mut elements, from_left) = (strings_of(&reply), start > 0);
        if !from_left {
            elements.reverse();
        }
        elements.iter().try_for_each(|element| self.take_element(key, element, from_left).map(drop))
    }

    /// `ZREMRANGEBYRANK jobs 0 9` takes ten members, whereas `ZREMRANGEBYRANK best 0 -101` limits the size.
    fn trim_sorted_set(&mut self, write: &Write<'_>) -> Result<(), WriteError> {
        let (key, start, stop) = (&write.keys[0], write.args.get(2), write.args.get(3));
        if start.starts_with(b"-") != stop.starts_with(b"-") {
            return self.repeat(write).map(drop);
        }
        let taken = self.actual.run_words(key.db, &[b"ZRANGE", &key.name, start, stop])?;
        self.actual.run(write.db, write.args)?;
        strings_of(&taken)
            .iter()
            .try_for_each(|member| self.run_repaired(key.db, &[b"ZREM", &key.name, member]).map(drop))
    }

    /// For a limit with `~`, the AOF has the resulting length or first ID, even if the stream was far below the limit.
    fn add_entry(&mut self, write: &Write<'_>) -> Result<(), WriteError> {
        let args = write.args;
        let length_in = |data: &Dataset| data.stream(&write.keys[0]).map_or(0, |stream| stream.log().len());
        let old_length = length_in(&self.actual);
        self.actual.run(write.db, args)?;
        // The options end at the entry's ID.
        let mut options = (2..args.len()).take_while(|at| !args.get(*at).contains(&b'-'));
        let limit = options.find(|&at| (args.is(at, "MAXLEN") || args.is(at, "MINID")) && args.is(at + 1, "="));
        let mut words: Vec<&[u8]> = args.iter().collect();
        if let Some(at) = limit.filter(|_| length_in(&self.actual) > old_length) {
            words[at] = b"MINID";
            words[at + 2] = b"0";
        }
        self.run_repaired(write.db, &words).map(drop)
    }

    fn move_group(&mut self, write: &Write<'_>, group: &[u8]) -> Result<(), WriteError> {
        let key = &write.keys[0];
        let position_in = |data: &Dataset| Some(data.stream(key)?.groups().get(group)?.last_id);
        let (actual_start, repaired_start) = (position_in(&self.actual), position_in(&self.repaired));
        self.repeat(write)?;
        let has_skipped_entries = || {
            let (actual, repaired) = (self.actual.stream(key)?.log(), self.repaired.stream(key)?.log());
            let mut passed = repaired.range(repaired_start?.next()?, position_in(&self.repaired)?);
            Some(passed.any(|entry| Some(entry.id) <= actual_start || !actual.contains(entry.id)))
        };
        if has_skipped_entries() == Some(true) {
            self.inexact.insert(key.clone(), SKIPPED_ENTRIES);
        }
        Ok(())
    }
}
