//! Writes the repaired keys to the master, with commands that fail if a client has changed one of their keys.
//!
//! Invariants: WATCH precedes the end of the AOF up to which the worker replays. Every change of a key is therefore either
//! part of its repaired value, or makes EXEC fail. A pause only makes success likely, so it may end at any time.

use std::thread;
use std::time::{Duration, Instant};

use redstart_base::num::parse_u64;
use redstart_base::slots::Slot;

use super::plan::{Change, Plan};
use super::shard::Shard;
use super::worker::Worker;
use crate::cli::cluster::output;
use crate::cli::deployment::{BATCH_KEYS, Failure, SizeLimit, pipelines};
use crate::cli::options::Options;
use crate::cli::progress::Progress;
use crate::cli::reply::Reply;

const TRANSACTION_KEYS: usize = 128;
/// The repair gives up if the number of remaining keys has not fallen for this long.
const BUSY_LIMIT: Duration = Duration::from_secs(5);
const ROUNDS_WITHOUT_PAUSE: u32 = 3;
/// The server ends a pause after this time, which is half of the default timeout of Jedis.
pub const MAX_PAUSE: Duration = Duration::from_secs(1);
pub const MAX_TOTAL_PAUSE: Duration = Duration::from_secs(5);

pub struct Repair<'a, 'b> {
    options: &'a Options,
    shard: &'a mut Shard<'b>,
    worker: &'a mut Worker,
    size_limit: SizeLimit,
    progress: Progress,
    /// The time for which the writes of other clients have been paused.
    paused: Duration,
    pub written: u64,
}

impl<'a, 'b> Repair<'a, 'b> {
    pub fn new(
        options: &'a Options,
        shard: &'a mut Shard<'b>,
        worker: &'a mut Worker,
        keys: u64,
    ) -> Result<Self, Failure> {
        let size_limit = SizeLimit::of_nodes(std::slice::from_mut(&mut shard.master))?;
        // If the server refused MULTI later, the pipelined writes would run without the protection of WATCH.
        shard.master.call(&[b"MULTI"])?;
        shard.master.call(&[b"EXEC"])?;
        Ok(Repair {
            options,
            shard,
            worker,
            size_limit,
            progress: Progress::new(keys),
            paused: Duration::ZERO,
            written: 0,
        })
    }

    /// Repairs keys until none differs, or until the rest is too busy. Returns that rest.
    pub fn run(&mut self, mut plan: Plan) -> Result<Plan, Failure> {
        let (mut fewest, mut improved_at, mut round) = (u64::MAX, Instant::now(), 0);
        while plan.len() > 0 && (round <= ROUNDS_WITHOUT_PAUSE || improved_at.elapsed() < BUSY_LIMIT) {
            let (others, queues) = plan.changes.split_at(plan.changes.partition_point(|change| change.pass == 0));
            for (pass, changes) in [others, queues].into_iter().enumerate() {
                plan.untouched_dbs[pass].iter().try_for_each(|db| self.restore_untouched(*db, pass))?;
                self.write_changes(changes, round >= ROUNDS_WITHOUT_PAUSE)?;
            }
            if self.options.undo.is_presync_copy() {
                // Another round would bring back the keys that clients have deleted since the first one.
                return Ok(Plan { report: plan.report.only_remaining(), ..Plan::default() });
            }
            plan = Plan::read(self.options, self.shard, self.worker)?;
            if plan.len() < fewest {
                (fewest, improved_at) = (plan.len(), Instant::now());
            }
            round += 1;
        }
        if !self.paused.is_zero() {
            output::line(format!(
                "Writes to {} were paused for {} ms in all.",
                self.shard.master.name,
                self.paused.as_millis()
            ));
        }
        Ok(plan)
    }

    /// Records the attempt in a shard where no key differs, because the undo of another part of the mistake must know it.
    /// Only a RESTORE can carry the mark, so one transaction creates and deletes a key.
    pub fn write_mark(&mut self, id: u64, marked_restore: &[Vec<u8>]) -> Result<(), Failure> {
        let slots = self.shard.cluster_master().map(|node| &node.slots);
        if slots.is_some_and(|slots| slots.is_empty()) {
            return Ok(());
        }
        let mut names = (0..).map(|number: u64| format!("undo-{id}:{number}").into_bytes());
        let is_own = |name: &Vec<u8>| slots.is_none_or(|slots| slots.has(Slot::of(name)));
        let name = names.find(is_own).expect("the names reach every slot");
        let restore = [b"RESTORE", &name[..]].into_iter().chain(marked_restore.iter().map(Vec::as_slice));
        let master = &mut self.shard.master;
        master.call(&[b"MULTI"])?;
        master.call(&restore.collect::<Vec<_>>())?;
        master.call(&[b"UNLINK", &name])?;
        master.call(&[b"EXEC"]).map(drop)
    }

    fn finish_batch(&mut self) {
        self.progress.show(self.written, "repairing");
        thread::sleep(Duration::from_micros(self.options.interval_us));
    }

    /// Restores the deleted keys that no client has named since. They need no transaction, so a pipeline spans all slots.
    fn restore_untouched(&mut self, db: u64, pass: usize) -> Result<(), Failure> {
        let limit = if self.options.interval_us > 0 { TRANSACTION_KEYS } else { BATCH_KEYS };
        self.shard.master.call(&[b"SELECT", db.to_string().as_bytes()])?;
        let mut cursor = 0;
        loop {
            let end = self.shard.aof_end()?;
            let master = &mut self.shard.master;
            let arguments = [db, pass as u64, cursor, limit as u64].map(|number| number.to_string());
            let (mut count, mut size_check) = (0, Ok(()));
            self.worker.call("restore", &end, &arguments.each_ref().map(String::as_bytes), |row| {
                let [next, commands, pipeline, largest_key, largest_size] = *row else { return None };
                (cursor, count) = (parse_u64(next)?, parse_u64(commands)? as usize);
                size_check = self.size_limit.check_size(largest_key, parse_u64(largest_size)?);
                master.queue_encoded(pipeline, count);
                Some(())
            })?;
            size_check?;
            master.flush()?;
            for _ in 0..count {
                let reply = master.read()?;
                // The next round repairs a key that a client has just created.
                if !reply.error().is_some_and(|error| error.starts_with(b"BUSYKEY ")) {
                    master.accept(b"RESTORE", reply)?;
                    self.written += 1;
                }
            }
            self.finish_batch();
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    fn write_changes(&mut self, changes: &[Change], may_pause: bool) -> Result<(), Failure> {
        for database in changes.chunk_by(|a, b| a.db == b.db) {
            self.shard.master.call(&[b"SELECT", database[0].db.to_string().as_bytes()])?;
            let batches = database.chunk_by(|a, b| a.slot == b.slot).flat_map(|slot| slot.chunks(TRANSACTION_KEYS));
            for batch in batches.flat_map(|batch| pipelines(batch, |change| change.size)) {
                if !(may_pause && self.try_write_in_pause(batch)?) {
                    self.write_or_split(batch)?;
                }
                self.finish_batch();
            }
        }
        Ok(())
    }

    /// Pauses the writes of all other clients, or ends that pause. Returns false if the server refuses.
    fn set_pause(&mut self, time: Duration) -> Result<bool, Failure> {
        let ms = time.as_millis().to_string();
        Ok(self.shard.master.try_call(&[b"CLIENT", b"PAUSE", ms.as_bytes(), b"WRITE", b"SKIPME"])?.error().is_none())
    }

    fn try_write_in_pause(&mut self, batch: &[Change]) -> Result<bool, Failure> {
        let started = Instant::now();
        if self.paused + MAX_PAUSE > MAX_TOTAL_PAUSE || !self.set_pause(MAX_PAUSE)? {
            return Ok(false);
        }
        let is_written = self.try_write(batch)?;
        self.set_pause(Duration::ZERO)?;
        let pause = started.elapsed().min(MAX_PAUSE);
        self.paused += pause;
        // The clients need time to catch up before another pause.
        thread::sleep(pause);
        Ok(is_written)
    }

    /// Halves a batch that fails, so that a busy key does not hold up the others.
    fn write_or_split(&mut self, batch: &[Change]) -> Result<(), Failure> {
        if self.try_write(batch)? || batch.len() == 1 {
            return Ok(());
        }
        batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| self.write_or_split(half))
    }

    /// Returns false if nothing was written, because a client has changed one of the keys.
    fn try_write(&mut self, batch: &[Change]) -> Result<bool, Failure> {
        let db = batch[0].db.to_string();
        let with_keys =
            |first| [first].into_iter().chain(batch.iter().map(|change| &change.key[..])).collect::<Vec<&[u8]>>();
        self.shard.master.call(&with_keys(b"WATCH"))?;
        if self.options.undo.is_presync_copy() && self.shard.master.call(&with_keys(b"EXISTS"))?.int() != Some(0) {
            return self.shard.master.call(&[b"UNWATCH"]).map(|_| false);
        }
        let end = self.shard.aof_end()?;
        let master = &mut self.shard.master;
        let (mut keys, mut too_large) = (Vec::new(), None);
        master.queue(&[b"MULTI"]);
        self.worker.call("repair", &end, &with_keys(db.as_bytes()), |command| {
            if let [_, key, _, payload, ..] = command {
                too_large = too_large.take().or(self.size_limit.check(key, payload).err());
            }
            keys.push(command.get(1)?.to_vec());
            master.queue(command);
            Some(())
        })?;
        too_large.map_or(Ok(()), Err)?;
        master.queue(&[b"EXEC"]);
        master.flush()?;
        let mut reply = Reply::Nil;
        for _ in 0..keys.len() + 2 {
            reply = master.read().and_then(|reply| master.accept(b"RESTORE", reply))?;
        }
        if reply == Reply::Nil {
            return Ok(false);
        }
        reply.elements().iter().try_for_each(|result| master.accept(b"RESTORE", result.clone()).map(drop))?;
        keys.dedup();
        self.written += keys.len() as u64;
        Ok(true)
    }
}
