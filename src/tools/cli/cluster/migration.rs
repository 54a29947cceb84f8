//! Slots go from one master to another, with their keys.
//!
//! *Duty:* the orders to both in the right turn, the keys in between, and what to do when a key is there already.
//! *Does not know:* which slot shall go where.
//! *Invariants:* the slot has an owner at each moment, and each key is at one of the two nodes at least. Whatever fails,
//! `fix` can go on. *Counterpart in C Redis:* `clusterManagerMoveSlot`, `clusterManagerMigrateKeysInSlot`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use super::nodes::{Node, NodeInfo, no_error, split_addr};
use super::output;
use super::topology::Cluster;
use crate::base::quote;
use crate::cluster::slots::Slot;
use crate::resp::encode;
use crate::tools::cli::CliError;
use crate::tools::cli::reply::Reply;
use crate::tools::connection::Login;

/// What is shown of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// A line for each slot, and a dot for each key.
    Keys,
    /// A sign for each slot, by whoever moves them.
    Slots,
}

/// So many slots are on their way at once, and so many keys. A client that asks for a key of such a slot may be sent to two
/// nodes, so it is not to take long.
pub const MAX_BATCH_SLOTS: usize = 64;
const MAX_BATCH_KEYS: i64 = 1000;
/// When so many slots have moved, all masters are told.
const BROADCAST_THRESHOLD: usize = 1000;

/// How many slots with so many keys each may be on their way together, counted from the first.
pub fn batch_len(counts: impl Iterator<Item = i64>) -> usize {
    let mut keys = 0;
    let fits = |count: &i64| {
        keys += count;
        keys <= MAX_BATCH_KEYS
    };
    counts.take(MAX_BATCH_SLOTS).take_while(fits).count().max(1)
}

impl Cluster<'_> {
    /// How many of these slots of `source` may be on their way together, counted from the first.
    pub fn next_batch_len(&mut self, source: usize, slots: &[Slot]) -> Result<usize, CliError> {
        let counts = self.nodes[source].count_keys(&slots[..slots.len().min(MAX_BATCH_SLOTS)])?;
        Ok(batch_len(counts.into_iter()))
    }

    /// Gives slots of `source` to `target`, all at once: with each order that comes alone a node writes a file.
    pub fn move_slots(
        &mut self,
        source: usize,
        target: usize,
        slots: &[Slot],
        progress: Progress,
    ) -> Result<(), String> {
        let (from, to) = (self.nodes[source].myself.id.clone(), self.nodes[target].myself.id.clone());
        // Whoever takes must know it first: the other sends clients there from now on.
        self.nodes[target].set_slots(slots, &["IMPORTING", &from])?;
        // If this fails the slots stay open at the other end, where `fix` sees it: there may be keys from an earlier try.
        self.nodes[source].set_slots(slots, &["MIGRATING", &to])?;
        let mut moved = Ok(());
        let mut completed = 0;
        for (slot, keys) in slots.iter().zip(self.keys_in(source, slots)?) {
            if progress == Progress::Keys {
                let (source, target) = (&self.nodes[source].addr, &self.nodes[target].addr);
                output::partial_line(format!("Moving slot {slot} from {source} to {target}: "));
            }
            moved = self.move_keys(source, target, *slot, keys, progress);
            if progress == Progress::Keys {
                output::line("");
            }
            if moved.is_err() {
                break;
            }
            completed += 1;
        }
        // One that fails does not leave the others open.
        let finished =
            if completed > 0 { self.transfer_ownership(source, target, &slots[..completed]) } else { Ok(()) };
        moved.and(finished)
    }

    /// Makes `target` the owner of slots whose keys it has.
    fn transfer_ownership(&mut self, source: usize, target: usize, slots: &[Slot]) -> Result<(), String> {
        // No slot gets new keys while it is on its way. If one did, the source would drop them now.
        let left = match self.keys_in(source, slots) {
            // It is away: its replica must hear of the new owner before it takes over. If it has done so, it may have new keys.
            Err(_) if !self.nodes[source].client.is_open() && !self.has_lost(source, slots) => Vec::new(),
            left => left?,
        };
        for (slot, keys) in slots.iter().zip(left) {
            self.move_keys(source, target, *slot, keys, Progress::Slots)?;
        }
        // The new owner is the first to know, else nobody has a slot if it fails now.
        let to = self.nodes[target].myself.id.clone();
        self.nodes[target].set_slots(slots, &["NODE", &to])?;
        for slot in slots {
            self.nodes[source].myself.slots.remove(*slot);
            self.nodes[target].myself.slots.insert(*slot);
            self.unannounced.insert(*slot, target);
        }
        self.nodes[source].set_slots_if_master(slots, &["NODE", &to])?;
        if self.unannounced.len() < BROADCAST_THRESHOLD { Ok(()) } else { self.broadcast_owners() }
    }

    /// Whether another master has one of these slots of `master` by now, as far as anybody knows.
    fn has_lost(&mut self, master: usize, slots: &[Slot]) -> bool {
        let id = self.nodes[master].myself.id.clone();
        let others = self.masters().into_iter().filter(|at| *at != master);
        let has_lost = |line: &NodeInfo| !slots.iter().all(|slot| line.slots.has(*slot));
        others.collect::<Vec<_>>().into_iter().any(|at| self.nodes[at].sees(&id, has_lost))
    }

    /// Tells all masters who has the slots that have moved since the last time. They hear of it from the owners too, only
    /// later, so this can wait until there are many: each time, every master writes its file anew.
    pub fn broadcast_owners(&mut self) -> Result<(), String> {
        let mut moved = std::mem::take(&mut self.unannounced);
        for owner in moved.values().copied().collect::<BTreeSet<_>>() {
            // If it has been replaced meanwhile, this is old news, and would take the slots from who has them now.
            let node = &mut self.nodes[owner];
            let is_still_master = node.refresh().is_ok() && node.is_master();
            moved.retain(|slot, at| *at != owner || is_still_master && node.myself.slots.has(*slot));
        }
        let masters = if moved.is_empty() { Vec::new() } else { self.masters() };
        let mut sent = Vec::new();
        for at in masters {
            let (mut requests, mut count) = (Vec::new(), 0);
            for (slot, owner) in moved.iter().filter(|(_, owner)| **owner != at) {
                requests.extend(setslot_requests(&[*slot], &["NODE", &self.nodes[*owner].myself.id]));
                count += 1;
            }
            // A connection that is lost has no answer either, and that is looked at.
            let _ = self.nodes[at].client.send_bytes(&requests);
            sent.push((at, requests, count));
        }
        // Each answer is read, whatever the others say: the next question must not get it.
        let mut done = Ok(());
        for (at, requests, count) in sent {
            let node = &mut self.nodes[at];
            let result = node.read_replies(count).and_then(|replies| check_setslot_replies(&replies));
            // What has failed may do so for a moment only.
            let result = result.or_else(|_| check_setslot_replies(&node.call_pipelined(&requests, count)?));
            done =
                done.and(result.map_err(|text| format!("{} has not heard who has the slots now: {text}", node.addr)));
        }
        done
    }

    /// The first keys of each slot, as many as travel together.
    pub fn keys_in(&mut self, node: usize, slots: &[Slot]) -> Result<Vec<Reply>, String> {
        let count = self.pipeline().to_string();
        let mut requests = Vec::new();
        for slot in slots {
            let words = ["CLUSTER", "GETKEYSINSLOT", &slot.to_string(), &count];
            encode::request(&mut requests, words.iter().map(|word| word.as_bytes()));
        }
        let replies = self.nodes[node].call_pipelined(&requests, slots.len())?;
        no_errors(&replies)?;
        Ok(replies)
    }

    fn pipeline(&self) -> usize {
        usize::try_from(self.options.cluster.pipeline).unwrap_or(0).max(1)
    }

    /// Sends the keys of a slot, a few at a time. `keys`: the first of them.
    pub fn move_keys(
        &mut self,
        source: usize,
        target: usize,
        slot: Slot,
        mut keys: Reply,
        progress: Progress,
    ) -> Result<(), String> {
        let mut failing_since = None;
        loop {
            let names: Vec<&[u8]> = keys.elements().iter().filter_map(Reply::text).collect();
            if names.is_empty() {
                return Ok(());
            }
            let mut is_last = names.len() < self.pipeline();
            match self.migrate(source, target, &names, self.options.cluster.replace) {
                Err(text) if text.contains("BUSYKEY") && !self.options.cluster.replace => {
                    self.resolve_duplicate_keys(source, target, slot, &names)?;
                    is_last = false;
                }
                Err(text) if is_transient(&text) && within_retry_window(&mut failing_since) => {
                    thread::sleep(Duration::from_millis(100));
                    continue;
                }
                done => {
                    done?;
                    failing_since = None;
                }
            }
            if progress == Progress::Keys {
                output::partial_line(".".repeat(names.len()));
            }
            if is_last {
                return Ok(());
            }
            keys = self.keys_in(source, &[slot])?.remove(0);
        }
    }

    fn migrate(&mut self, source: usize, target: usize, keys: &[&[u8]], replace: bool) -> Result<(), String> {
        let (host, port) = self.addr_for_peers(target);
        let timeout = self.options.cluster.timeout_ms.to_string();
        let mut words: Vec<&[u8]> = vec![b"MIGRATE", host.as_bytes(), port.as_bytes(), b"", b"0", timeout.as_bytes()];
        words.extend(replace.then_some(b"REPLACE".as_slice()));
        words.extend(credentials(&self.options.server.login));
        words.push(b"KEYS");
        words.extend(keys);
        let limit = Duration::from_millis(u64::try_from(self.options.cluster.timeout_ms).unwrap_or(0).max(1));
        let (before, after) = self.nodes.split_at_mut(source);
        let (from, after) = after.split_first_mut().expect("the source is a node");
        let mut others: Vec<&mut Node> = before.iter_mut().chain(after).filter(|node| node.is_master()).collect();
        let id = from.myself.id.clone();
        let is_replaced = |line: &NodeInfo| line.has("fail") && line.slots.is_empty();
        // The limit counts each step, and big keys have many. But one that has been replaced may never come to an end.
        from.call_slow(&words, limit, || others.iter_mut().any(|node| node.sees(&id, is_replaced))).map(drop)
    }

    /// Where other servers find a node. The place that was typed may lead elsewhere from there, as 127.0.0.1 does.
    pub fn addr_for_peers(&self, node: usize) -> (String, String) {
        let this_node = &self.nodes[node];
        let mut lines = self.nodes.iter().flat_map(|other| &other.others).filter(|line| line.id == this_node.myself.id);
        let known = lines.find_map(|line| split_addr(&line.addr));
        let (host, port) = known.unwrap_or((&this_node.client.server.host, this_node.client.server.port));
        (host.to_owned(), port.to_string())
    }

    /// Some keys are at both nodes, as a MIGRATE leaves them that was cut off. Where both have the same value the copy
    /// at the node that does not own the slot is dropped; else somebody has to choose.
    fn resolve_duplicate_keys(
        &mut self,
        source: usize,
        target: usize,
        slot: Slot,
        keys: &[&[u8]],
    ) -> Result<(), String> {
        output::warn("\n*** Target key exists\n*** Checking key values on both nodes...");
        let (mut same, mut different) = (Vec::new(), Vec::new());
        for key in keys {
            if let (Some(here), Some(there)) = (self.nodes[source].value(key)?, self.nodes[target].value(key)?) {
                if here == there { &mut same } else { &mut different }.push(*key);
            }
        }
        if !different.is_empty() {
            let (source, target) = (&self.nodes[source].addr, &self.nodes[target].addr);
            output::error(format!(
                "*** Found {} key(s) in both source node and target node having different values.\n    \
                Source node: {source}\n    Target node: {target}\n    Keys(s):",
                different.len()
            ));
            different.iter().for_each(|key| output::error(format!("    - {}", display_key(key))));
            output::error(
                "Remove the wrong copy of each, or use --cluster-replace: then those of the source node stay.",
            );
            return Err("keys differ".to_owned());
        }
        output::warn("*** They are the same. Dropping one copy of each...");
        let non_owner = if self.nodes[source].myself.slots.has(slot) { target } else { source };
        for key in same {
            self.nodes[non_owner].call_with_asking(&[b"UNLINK".as_slice(), key])?;
        }
        Ok(())
    }
}

/// Whether MIGRATE may well succeed soon. A node that has just joined, or has missed the others for a moment, takes nothing
/// yet, and ends the connections on which something was changed: also that of the server which sends the keys. One that
/// cannot be connected to is gone.
fn is_transient(error: &str) -> bool {
    error.contains("CLUSTERDOWN") || (error.starts_with("IOERR") && !error.contains("connecting"))
}

/// Whether something has lasted for less than a cluster may take to come to itself.
fn within_retry_window(since: &mut Option<Instant>) -> bool {
    since.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(15)
}

/// How MIGRATE logs in to the other server.
pub fn credentials(login: &Login) -> Vec<&[u8]> {
    match (&login.user, &login.password) {
        (Some(user), Some(password)) => vec![b"AUTH2", user, password],
        (None, Some(password)) => vec![b"AUTH", password],
        _ => Vec::new(),
    }
}

pub fn no_errors(replies: &[Reply]) -> Result<(), String> {
    match replies.iter().find_map(Reply::error) {
        Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
        None => Ok(()),
    }
}

/// A master that has lost its last slot is a replica by now, and hears of slots from its master.
fn check_setslot_replies(replies: &[Reply]) -> Result<(), String> {
    let is_replica = |text: &&[u8]| text.ends_with(b"Please use SETSLOT only with masters.");
    match replies.iter().filter_map(Reply::error).find(|text| !is_replica(text)) {
        Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
        None => Ok(()),
    }
}

/// The same order for each of these slots.
fn setslot_requests(slots: &[Slot], args: &[&str]) -> Vec<u8> {
    let mut requests = Vec::new();
    for slot in slots {
        let slot = slot.to_string();
        let words = [&["CLUSTER", "SETSLOT", &slot], args].concat();
        encode::request(&mut requests, words.iter().map(|word| word.as_bytes()));
    }
    requests
}

pub fn display_key(key: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.into(),
        _ => {
            let mut text = Vec::new();
            quote::repr(&mut text, key);
            String::from_utf8_lossy(&text).into_owned().into()
        }
    }
}

impl Node {
    /// Whether this is so with another node, as far as this one knows. One of 7.0.15 that takes a slot does not hear who has it
    /// meanwhile, so more than one must be asked.
    fn sees(&mut self, id: &str, predicate: impl Fn(&NodeInfo) -> bool) -> bool {
        self.refresh().is_ok() && self.others.iter().any(|line| line.id == id && predicate(line))
    }

    pub fn set_slots(&mut self, slots: &[Slot], args: &[&str]) -> Result<(), String> {
        no_errors(&self.call_pipelined(&setslot_requests(slots, args), slots.len())?)
    }

    /// Tells a master how it is with slots that have moved.
    pub fn set_slots_if_master(&mut self, slots: &[Slot], args: &[&str]) -> Result<(), String> {
        check_setslot_replies(&self.call_pipelined(&setslot_requests(slots, args), slots.len())?)
    }

    /// A command for a slot that the node does not own, or not yet.
    fn call_with_asking(&mut self, words: &[&[u8]]) -> Result<Reply, String> {
        let mut requests = Vec::new();
        encode::request(&mut requests, [b"ASKING".as_slice()].into_iter());
        encode::request(&mut requests, words.iter().copied());
        // Together: on another connection the first would say nothing of the second.
        no_error(self.call_pipelined(&requests, 2)?.remove(1))
    }

    /// All that a key holds, in an order that does not depend on the node. `None`: it is not there.
    fn value(&mut self, key: &[u8]) -> Result<Option<Vec<Reply>>, String> {
        let mut ask = |words: &[&[u8]]| match self.call_with_asking(words) {
            // The key has left already.
            Err(text) if text.starts_with("ASK ") => Ok(Reply::Status(b"none".to_vec())),
            reply => reply,
        };
        let kind = ask(&[b"TYPE", key])?;
        let command: &[&[u8]] = match kind.text() {
            Some(b"none") => return Ok(None),
            Some(b"string") => &[b"GET", key],
            Some(b"list") => &[b"LRANGE", key, b"0", b"-1"],
            Some(b"set") => &[b"SMEMBERS", key],
            Some(b"hash") => &[b"HGETALL", key],
            Some(b"zset") => &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
            _ => &[b"DUMP", key],
        };
        let reply = ask(command)?;
        let mut parts = reply.elements().to_vec();
        match kind.text() {
            Some(b"set") => parts.sort_by(|a, b| a.text().cmp(&b.text())),
            Some(b"hash") => {
                let mut pairs: Vec<&[Reply]> = reply.elements().chunks(2).collect();
                pairs.sort_by(|a, b| a[0].text().cmp(&b[0].text()));
                parts = pairs.concat();
            }
            Some(b"list" | b"zset") => {}
            _ => parts = vec![reply],
        }
        Ok(Some([vec![kind], parts].concat()))
    }
}
