//! The responses to redis-cli after the replay: which keys differ, and the commands that repair them.

use redstart_base::escape::Charset;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::encode;
use redstart_base::slots::{Slot, SlotSet};
use redstart_store::keyspace::EntryRef;
use redstart_store::rdb::{self, View};

use super::attempt::{Attempt, Mark};
use super::dataset::{Key, command_for, payload_of, restore_command};
use super::{AofEnd, Respond, Undo};

/// The estimated memory of a key in the hash table, the index of slots and the timing wheel.
const KEY_OVERHEAD: usize = 16;
const EXAMPLES: usize = 3;
/// A pipeline ends when it has reached this size.
const PIPELINE_BYTES: usize = 1 << 20;
const MOVED: &str = "the slot belongs to another shard now";

fn estimated_memory(entry: EntryRef<'_>) -> usize {
    KEY_OVERHEAD + entry.block_size() + entry.external_len()
}

/// Returns the pass in which a key is written. A queue may hold the IDs of jobs that other keys describe, and a worker
/// takes them at once. The types of queues therefore return after all other keys.
fn pass_of(entry: EntryRef<'_>) -> usize {
    usize::from(!entry.is_string() && matches!(entry.type_name(), "list" | "set" | "zset" | "stream"))
}

/// The untouched keys of one database and pass.
#[derive(Default)]
struct Untouched<'a> {
    count: usize,
    size: usize,
    examples: Vec<&'a [u8]>,
}

fn respond_with_key(respond: &mut Respond<'_>, effect: &str, key: &Key, details: &[&str]) {
    let db = key.db.to_string();
    let mut row = vec![effect.as_bytes(), db.as_bytes(), &key.name];
    row.extend(details.iter().map(|detail| detail.as_bytes()));
    respond(&row);
}

impl Undo<'_> {
    /// Returns the reason why a tracked key that differs must stay as it is. Fails if the whole undo must stop.
    fn obstacle(&mut self, key: &Key) -> Result<Option<&'static str>, String> {
        let data = &mut self.replay.data;
        let found = &data.tracked[key];
        if let Some(id) = found.replaced_by {
            if !self.replay.mistake.filter.has_key(&key.name) {
                return Ok(Some("another undo or a RESTORE has replaced the key, which lies outside the pattern"));
            }
            let (writer, advice) = match id {
                0 => (
                    "A RESTORE, as from --restore-from --replace,".to_owned(),
                    "Select it too, with --command RESTORE and a later --until",
                ),
                id => {
                    (format!("undo-{id}, an undo of other writes,"), "Revert it, select both mistakes in one command")
                }
            };
            return Err(format!(
                "{writer} has replaced the key {} since the mistake. It is unknown which writes its value includes. \
                 {advice}, or exclude such keys with --pattern.",
                Charset::Ascii.quoted(&key.name)
            ));
        }
        // The AOF does not show the writes of a compaction rule.
        if data.actual.get(key).is_some_and(|entry| entry.type_name() == "TSDB-TYPE") {
            let info = data.actual.run_words(key.db, &[b"TS.INFO", &key.name])?;
            if !String::from_utf8_lossy(&info).contains("sourceKey\r\n$-1") {
                return Ok(Some("a compaction rule writes to the time series"));
            }
        }
        Ok(found.obstacle)
    }

    /// Responds with the keys that differ or that the user must know about. `slots` are those of the shard, in a cluster.
    pub fn plan(&mut self, end: &AofEnd, slots: Option<&SlotSet>, respond: &mut Respond<'_>) -> Result<(), String> {
        self.catch_up(end)?;
        let now = Millis(end.now_ms);
        let has_moved = |name: &[u8]| slots.is_some_and(|slots| !slots.has(Slot::of(name)));
        // For the pre-sync copy, redis-cli asks the master about each key.
        let is_copy = self.tail.is_none();
        for db in self.replay.data.repaired.databases() {
            self.plan_untouched_keys(db, now, |name| is_copy || has_moved(name), respond);
        }
        for key in self.replay.data.tracked.keys().cloned().collect::<Vec<_>>() {
            // A key that has moved is missing here with or without the mistake, so it may seem equal.
            if has_moved(&key.name) {
                respond_with_key(respond, "kept", &key, &[MOVED]);
            } else {
                self.plan_tracked_key(&key, now, respond)?;
            }
        }
        let data = &self.replay.data;
        for (key, why) in &data.inexact {
            if data.actual.get_unexpired(key, now).or(data.repaired.get_unexpired(key, now)).is_some() {
                respond_with_key(respond, "inexact", key, &[why]);
            }
        }
        Ok(())
    }

    /// Responds with the number, the size and examples of a database's untouched keys. Tracks those that `needs_row`
    /// accepts instead.
    fn plan_untouched_keys(
        &mut self,
        db: u64,
        now: Millis,
        needs_row: impl Fn(&[u8]) -> bool,
        respond: &mut Respond<'_>,
    ) {
        let data = &mut self.replay.data;
        let mut passes = [Untouched::default(), Untouched::default()];
        for entry in data.repaired.entries(db).filter(|entry| !entry.is_expired(now)) {
            let key = Key { db, name: entry.key().into() };
            if needs_row(&key.name) {
                data.tracked.entry(key).or_default();
            } else if !data.tracked.contains_key(&key) {
                let keys = &mut passes[pass_of(entry)];
                keys.count += 1;
                keys.size += estimated_memory(entry);
                if keys.examples.len() < EXAMPLES {
                    keys.examples.push(entry.key());
                }
            }
        }
        for (pass, keys) in passes.iter().enumerate().filter(|(_, keys)| keys.count > 0) {
            let numbers = [db as usize, pass, keys.count, keys.size].map(|number| number.to_string());
            let mut row: Vec<&[u8]> = vec![b"untouched"];
            row.extend(numbers.iter().map(String::as_bytes));
            row.extend(&keys.examples);
            respond(&row);
        }
    }

    fn plan_tracked_key(&mut self, key: &Key, now: Millis, respond: &mut Respond<'_>) -> Result<(), String> {
        let found = self.replay.data.tracked[key].clone();
        if found.was_recreated {
            respond_with_key(respond, "recreated", key, &[]);
        } else if found.was_deleted {
            respond_with_key(respond, "deleted", key, &[]);
        }
        if !self.replay.data.compare(key, now) {
            return Ok(());
        }
        if let Some(why) = self.obstacle(key)? {
            respond_with_key(respond, "kept", key, &[why]);
            return Ok(());
        }
        let entries = [&self.replay.data.actual, &self.replay.data.repaired].map(|data| data.get_unexpired(key, now));
        let [old_size, size] = entries.map(|entry| entry.map_or(0, estimated_memory).to_string());
        let pass = entries[1].map_or(0, pass_of).to_string();
        respond_with_key(respond, "differs", key, &[&pass, &old_size, &size]);
        Ok(())
    }

    /// Responds with the next cursor and a pipeline of RESTOREs for about `limit` untouched keys. Without REPLACE, a
    /// RESTORE fails if a client has created its key. The key with the largest payload follows, for a check of its size.
    pub fn restore(
        &mut self,
        end: &AofEnd,
        db: u64,
        pass: usize,
        mut cursor: u64,
        limit: u64,
        respond: &mut Respond<'_>,
    ) -> Result<(), String> {
        self.catch_up(end)?;
        let (data, attempt) = (&self.replay.data, &self.replay.mistake.attempt);
        let is_described = self.replay.is_described;
        let mark = if is_described { Mark::Number(attempt.id) } else { Mark::Description(attempt.clone()) }.arguments();
        let keys = data.repaired.0.ks.dbs().get(db as usize).ok_or("There is no such database.")?;
        let (mut pipeline, mut count) = (Vec::new(), 0);
        let (mut largest_key, mut largest_size) = (&b""[..], 0);
        loop {
            cursor = keys.entries.scan(cursor, |entry| {
                let key = Key { db, name: entry.key().into() };
                if pass_of(entry) != pass || entry.is_expired(Millis(end.now_ms)) || data.tracked.contains_key(&key) {
                    return;
                }
                let payload = payload_of(entry);
                encode_restore(&mut pipeline, entry, &payload, &mark);
                count += 1;
                if payload.len() > largest_size {
                    (largest_key, largest_size) = (entry.key(), payload.len());
                }
            });
            if cursor == 0 || count >= limit || pipeline.len() >= PIPELINE_BYTES {
                break;
            }
        }
        let [cursor, count, largest_size] = [cursor, count, largest_size as u64].map(|number| number.to_string());
        respond(&[cursor.as_bytes(), count.as_bytes(), &pipeline, largest_key, largest_size.as_bytes()]);
        Ok(())
    }

    /// Responds with the commands of the transaction that repairs these tracked keys.
    pub fn repair(
        &mut self,
        end: &AofEnd,
        db: u64,
        names: &[Vec<u8>],
        respond: &mut Respond<'_>,
    ) -> Result<(), String> {
        self.catch_up(end)?;
        let now = Millis(end.now_ms);
        let mut commands = Vec::new();
        for name in names {
            let key = Key { db, name: name[..].into() };
            // The plan has compared the values. Doing so again would give clients more time to change the key.
            if !self.replay.data.tracked.contains_key(&key) || self.obstacle(&key)?.is_some() {
                continue;
            }
            self.replay.data.diverge(&key)?.is_sent = true;
            let entry = self.replay.data.repaired.get_unexpired(&key, now);
            // The mark needs a RESTORE in the AOF, and one whose TTL has just ended is propagated as a DEL.
            if commands.is_empty() && entry.is_none_or(|entry| entry.expires_at().is_some()) {
                commands.push(restore_of_empty_string(name));
            }
            commands.push(entry.map_or_else(|| vec!["UNLINK".into(), name.clone()], command_for));
        }
        if let Some(first) = commands.first_mut() {
            first.extend(Mark::Description(self.replay.mistake.attempt.clone()).arguments());
        }
        commands.iter().for_each(|command| respond(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()));
        Ok(())
    }
}

fn restore_of_empty_string(name: &[u8]) -> Vec<Vec<u8>> {
    restore_command(name, None, rdb::dump_payload(View::Str(b""), false))
}

/// Responds with the arguments after the key of a RESTORE that serves only to record the attempt.
pub(super) fn report_marked_restore(attempt: &Attempt, respond: &mut Respond<'_>) {
    let words = [&restore_of_empty_string(b"")[2..], &Mark::Description(attempt.clone()).arguments()].concat();
    respond(&[&b"marked-restore"[..]].into_iter().chain(words.iter().map(Vec::as_slice)).collect::<Vec<_>>());
}

fn encode_restore(pipeline: &mut Vec<u8>, entry: EntryRef<'_>, payload: &[u8], mark: &[Vec<u8>]) {
    let mut digits = num::IntBuf::default();
    let mut words: Vec<&[u8]> = Vec::with_capacity(5 + mark.len());
    words.extend([b"RESTORE", entry.key(), b"0", payload]);
    if let Some(time) = entry.expires_at() {
        words[2] = num::format_i64(time.0, &mut digits);
        words.push(b"ABSTTL");
    }
    words.extend(mark.iter().map(Vec::as_slice));
    encode::request(pipeline, words.into_iter());
}
