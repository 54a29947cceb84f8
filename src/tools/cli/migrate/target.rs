//! Prepares a target to which this program writes the data itself, and keeps checking that no other client does.
//!
//! Invariants: a master of the target that holds a copy has the marker, whenever this program ends. The only exception
//! is a promoted master that requires replicas, until they have reconnected.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use super::ownership;
use super::replicas::{self, RECONNECT_WAIT, Throttle};
use super::writers::{WriterWatch, other_writer};
use crate::cli::definitions::{self, Class, Definitions};
use crate::cli::deployment::{BATCH_KEYS, Deployment, Failure, Info, Node, Pair, SizeLimit, bytes_of};
use crate::cli::escape::Charset;
use crate::cli::reply::Reply;
use crate::printable;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub struct ClearedTarget<'a> {
    /// The INFO of each master while it was empty.
    infos: Vec<Info>,
    writers: &'a mut WriterWatch,
    next_check: Instant,
    pub size_limit: SizeLimit,
    pub throttle: Throttle,
}

impl<'a> ClearedTarget<'a> {
    /// Makes each master of the target an empty master with a marker.
    pub fn clear(pair: &mut Pair<'_>, sources: &[Info], writers: &'a mut WriterWatch) -> Result<Self, Failure> {
        if pair.target.masters[0].info("replication")?.is_replica() {
            promote(&mut pair.target.masters[0], sources)?;
        }
        // The checks may have been a while ago.
        writers.check_keys(&mut pair.target, sources)?;
        writers.record_replicas(&mut pair.target)?;
        let mut infos = Vec::new();
        for at in 0..pair.target.masters.len() {
            let node = &mut pair.target.masters[at];
            let has_keys = node.info("keyspace")?.databases().next().is_some();
            if has_keys && node.try_call(&[b"FLUSHALL", b"SYNC"])?.error().is_some() {
                delete_keys(pair, at, None, None)?;
            }
            let node = &mut pair.target.masters[at];
            let info = node.info("all")?;
            if info.databases().next().is_some() {
                return Err(other_writer(&node.name));
            }
            writers.record(&info);
            node.call(&[b"FUNCTION", b"LOAD", b"REPLACE", ownership::marker(sources, &info).as_bytes()])?;
            infos.push(info);
        }
        writers.record_check(&infos);
        let size_limit = SizeLimit::read(&mut pair.target)?;
        let throttle = Throttle::new(&mut pair.target)?;
        Ok(ClearedTarget { infos, writers, next_check: Instant::now(), size_limit, throttle })
    }

    /// Lets the target's replicas keep up, and calls `check_untouched` at intervals. Must be called between pipelines.
    pub fn supervise(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        // A deadline means that the source's clients are waiting.
        if pair.target.masters[0].deadline().is_some() {
            return Ok(());
        }
        if Instant::now() >= self.next_check {
            self.check_untouched(&mut pair.target)?;
        }
        self.throttle.wait(pair)
    }

    /// Fails if the target has failed over, evicted a key or run another client's write since it was cleared.
    pub fn check_untouched(&mut self, target: &mut Deployment<'_>) -> Result<(), Failure> {
        for (at, now) in target.infos("all")?.iter().enumerate() {
            let (name, before) = (&target.masters[at].name, &self.infos[at]);
            if now.number("evicted_keys") != before.number("evicted_keys") {
                return Err(Failure::Fatal(format!("Raise the maxmemory of {name}, which has evicted keys.")));
            }
            if now.is_replica() {
                return Err(Failure::Transient(format!("A failover has made {name} a replica.")));
            }
            if ownership::has_other_writes(before, now) {
                return Err(other_writer(name));
            }
        }
        self.writers.record_check(&self.infos);
        self.next_check = Instant::now() + CHECK_INTERVAL;
        Ok(())
    }
}

/// Makes a replica of the source a master that accepts writes and has a marker.
pub fn promote(node: &mut Node, sources: &[Info]) -> Result<(), Failure> {
    let info = node.info("all")?;
    if let Some(shortage) = replicas::find_shortage(node, &info)? {
        return Err(Failure::Transient(shortage));
    }
    let marker = ownership::marker(sources, &info);
    let load_marker: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", marker.as_bytes()];
    // Send both commands at once, because this program may be killed between two writes.
    node.queue(&[b"REPLICAOF", b"NO", b"ONE"]);
    let promoted = node.try_call(&load_marker)?;
    let mut marked = node.read()?;
    node.accept(b"REPLICAOF", promoted)?;
    // A promotion disconnects the replicas. A master that requires replicas rejects writes until they are back.
    let deadline = Instant::now() + RECONNECT_WAIT;
    while marked.error().is_some_and(|text| text.starts_with(b"NOREPLICAS ")) {
        thread::sleep(RETRY_INTERVAL);
        // The time limit of the pause can end the wait too.
        marked = match node.try_call(&load_marker) {
            Ok(reply) if reply.error().is_none() || Instant::now() < deadline => reply,
            _ => {
                return Err(Failure::Fatal(format!(
                    "The replicas that min-replicas-to-write requires have not reconnected to {} after its promotion. \
                     Reconnect them, and run FLUSHALL there before the next run.",
                    node.name
                )));
            }
        };
    }
    node.accept(b"FUNCTION", marked).map(drop)
}

/// Deletes keys of the target's master `at`, including expired ones. `only_db` limits that to one database, and
/// `only_from` to the slots of one master of the source.
pub fn delete_keys(
    pair: &mut Pair<'_>,
    at: usize,
    only_db: Option<u64>,
    only_from: Option<usize>,
) -> Result<(), Failure> {
    // REPLAY suspends expiry until its connection closes.
    let mut node = pair.target.connect(&pair.target.masters[at].endpoint)?;
    node.set_deadline(pair.target.masters[at].deadline());
    let count = BATCH_KEYS.to_string();
    for (db, _) in node.info("keyspace")?.databases().filter(|(db, _)| only_db.is_none_or(|only| only == *db)) {
        node.call(&[b"SELECT", db.to_string().as_bytes()])?;
        let mut cursor = Some(b"0".to_vec());
        while let Some(position) = cursor {
            let reply = node.call(&[b"REPLAY", b"0", b"SCAN", &position, b"COUNT", count.as_bytes()])?;
            let [next, page] = reply.elements() else {
                return Err(Failure::Fatal(format!("Unexpected reply to SCAN from {}.", node.name)));
            };
            let mut keys: Vec<&[u8]> = page.elements().iter().filter_map(Reply::text).collect();
            keys.retain(|key| only_from.is_none_or(|from| pair.source.master_of(key) == from));
            keys.iter().for_each(|key| node.queue(&[b"REPLAY", b"0", b"DEL", key]));
            node.flush()?;
            for _ in keys {
                let deleted = node.read()?;
                node.accept(b"DEL", deleted)?;
            }
            pair.keep_alive()?;
            cursor = Some(bytes_of(next)).filter(|next| next != b"0");
        }
    }
    Ok(())
}

/// Gives each master of the target the libraries and indexes of the source.
pub fn copy_definitions(pair: &mut Pair<'_>) -> Result<(), Failure> {
    let source = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
    pair.target.select(0)?;
    for node in &mut pair.target.masters {
        let target = Definitions::read(node)?;
        for (id @ (class, name), commands) in &target.commands {
            if source.commands.get(id) != Some(commands) && !source.unreadable.contains_key(class) {
                // An error means that the change has already spread from another master.
                match class {
                    Class::Library => node.try_call(&[b"FUNCTION", b"DELETE", name])?,
                    Class::Index => node.try_call(&[b"FT.DROPINDEX", name])?,
                    Class::Dictionary | Class::Alias => continue,
                };
            }
        }
        for (id, commands) in source.commands.iter().filter(|(id, new)| target.commands.get(*id) != Some(*new)) {
            let commands = source.full_commands.get(id).unwrap_or(commands);
            if let Some(Reply::Error(text)) = definitions::create(node, commands)? {
                let (class, name) = (id.0.name(), Charset::Ascii.quoted(&id.1));
                return Err(Failure::Fatal(format!("Cannot create the {class} {name}: {}", printable(&text))));
            }
        }
    }
    Ok(())
}
