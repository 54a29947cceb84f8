//! Key-by-key migration of slots between two masters.
//!
//! Sends the CLUSTER SETSLOT commands to both nodes in the required order, moves the keys with MIGRATE, and handles
//! keys that already exist on the target.
//!
//! Invariants: a slot always has an owner, and every key exists on at least one of the two nodes. After any failure,
//! `fix` can resume the migration.
//!
//! Counterpart in C Redis: `clusterManagerMoveSlot`, `clusterManagerMigrateKeysInSlot`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::quote;
use redstart_base::resp::encode;
use redstart_base::slots::Slot;
use redstart_store::metrics::info::Info;

use super::nodes::{Node, NodeInfo, no_error, split_addr};
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;
use crate::cli::reply::Reply;
use crate::connection::Login;

/// The level of detail of the progress output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Print a line for each migrated slot, and a dot for each key.
    Keys,
    /// Print only one character per migrated slot. The caller prints it.
    Slots,
}

/// The maximum number of slots migrated in one batch. `MAX_BATCH_KEYS` limits the number of keys. Batches are kept
/// small, because a client may need two round trips for a key in a slot that is being migrated.
pub const MAX_BATCH_SLOTS: usize = 64;
const MAX_BATCH_KEYS: i64 = 1000;
/// The number of moved slots after which the new owners are broadcast to all masters.
const BROADCAST_THRESHOLD: usize = 1000;
/// How long a step of the migration waits for the replicas of the target.
const REPLICA_WAIT: Duration = Duration::from_secs(15);

/// The first keys of a slot in each database that has any: the database and the reply to CLUSTER GETKEYSINSLOT.
pub type SlotKeys = Vec<(i64, Reply)>;

/// Returns how many leading slots fit in one batch, given their key counts. The result is at least 1.
pub fn batch_len(counts: impl Iterator<Item = i64>) -> usize {
    let mut keys = 0;
    let fits = |count: &i64| {
        keys += count;
        keys <= MAX_BATCH_KEYS
    };
    counts.take(MAX_BATCH_SLOTS).take_while(fits).count().max(1)
}

impl Cluster<'_> {
    /// Returns how many of the leading `slots` of `source` fit in one batch.
    pub fn next_batch_len(&mut self, source: usize, slots: &[Slot]) -> Result<usize, CliError> {
        let counts = self.nodes[source].count_keys(&slots[..slots.len().min(MAX_BATCH_SLOTS)])?;
        Ok(batch_len(counts.into_iter()))
    }

    /// Migrates a batch of slots from `source` to `target`. The CLUSTER SETSLOT commands are pipelined, because a node
    /// would otherwise rewrite nodes.conf after each of them.
    pub fn move_slots(
        &mut self,
        source: usize,
        target: usize,
        slots: &[Slot],
        progress: Progress,
    ) -> Result<(), String> {
        let (from, to) = (self.nodes[source].myself.id.clone(), self.nodes[target].myself.id.clone());
        self.check_target_databases(source, target)?;
        self.wait_for_replicas(target, &[]);
        // The target must be importing first, because the source starts to redirect clients to it.
        self.nodes[target].set_slots(slots, &["IMPORTING", &from])?;
        // If this fails, leave the target in the importing state for `--cluster fix` to find, because the target may
        // have keys from an earlier attempt.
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
        // Transfer the ownership of the fully migrated slots, even if a later slot failed.
        let finished =
            if completed > 0 { self.transfer_ownership(source, target, &slots[..completed]) } else { Ok(()) };
        moved.and(finished)
    }

    /// Returns an error if `target` lacks a database in which `source` has keys. MIGRATE would store those keys in
    /// another database.
    pub fn check_target_databases(&mut self, source: usize, target: usize) -> Result<(), String> {
        let last = self.nodes[source].databases()?.pop().unwrap_or(0);
        let node = &mut self.nodes[target];
        node.select(last).map_err(|text| {
            format!("{} can't select database {last}: {text}. Set the same cluster-databases on all nodes", node.addr)
        })
    }

    /// Makes `target` the owner of slots whose keys it has received.
    fn transfer_ownership(&mut self, source: usize, target: usize, slots: &[Slot]) -> Result<(), String> {
        // The source should have no keys left, because a migrating slot gets no new keys there. Check anyway, because
        // the source deletes any remaining keys when it loses the slot.
        let left = match self.keys_in(source, slots) {
            // The source is unreachable. Continue, so that its replica learns the slots' new owner before a failover.
            // If the failover has already happened, fail instead: the promoted replica may have new keys.
            Err(_) if !self.nodes[source].client.is_open() && !self.has_lost(source, slots) => Vec::new(),
            left => left?,
        };
        for (slot, keys) in slots.iter().zip(left) {
            self.move_keys(source, target, *slot, keys, Progress::Slots)?;
        }
        // Update the target first. Otherwise a failure at this point would leave the slots without an owner.
        let to = self.nodes[target].myself.id.clone();
        self.wait_for_replicas(target, &[]);
        self.take_slots(target, slots)?;
        if self.nodes[target].announces_new_slots() {
            self.wait_for_replicas(target, slots);
        }
        for slot in slots {
            self.nodes[source].myself.slots.remove(*slot);
            self.nodes[target].myself.slots.insert(*slot);
            self.unannounced.insert(*slot, target);
        }
        self.nodes[source].set_slots_if_master(slots, &["NODE", &to])?;
        if self.unannounced.len() < BROADCAST_THRESHOLD { Ok(()) } else { self.broadcast_owners() }
    }

    /// Waits until the replicas of `target` have its writes, and know that it owns `slots`. A replica that took over
    /// earlier would lack the moved keys or slots. One that is late causes a warning, and is not waited for again.
    fn wait_for_replicas(&mut self, target: usize, slots: &[Slot]) {
        let id = self.nodes[target].myself.id.clone();
        let is_awaited = |node: &Node| node.myself.master.as_ref() == Some(&id) && !node.is_lagging;
        let replicas: Vec<usize> = (0..self.nodes.len()).filter(|at| is_awaited(&self.nodes[*at])).collect();
        if replicas.is_empty() {
            return;
        }
        // The next step reports a target that has failed.
        let Ok(Some(offset)) = self.nodes[target].replication_offset() else { return };
        let deadline = Instant::now() + REPLICA_WAIT;
        let owns_slots = |line: &NodeInfo| slots.iter().all(|slot| line.slots.has(*slot));
        for at in replicas {
            let replica = &mut self.nodes[at];
            loop {
                match replica.replication_offset() {
                    Ok(Some(own)) if own >= offset && (slots.is_empty() || replica.sees(&id, owns_slots)) => break,
                    Ok(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(2)),
                    _ => {
                        replica.is_lagging = true;
                        output::warn(format!(
                            "\n*** WARNING: Continuing although the replica {} has not caught up. If it replaces the \
                             target now, the moved slots are lost.",
                            replica.addr
                        ));
                        break;
                    }
                }
            }
        }
    }

    /// Returns true if any other master reports that `master` no longer owns all of `slots`.
    fn has_lost(&mut self, master: usize, slots: &[Slot]) -> bool {
        let id = self.nodes[master].myself.id.clone();
        let others = self.masters().into_iter().filter(|at| *at != master);
        let has_lost = |line: &NodeInfo| !slots.iter().all(|slot| line.slots.has(*slot));
        others.collect::<Vec<_>>().into_iter().any(|at| self.nodes[at].sees(&id, has_lost))
    }

    /// Sends the new owners of the recently moved slots to all masters.
    ///
    /// The masters also learn them later through gossip, so calls can be batched. Each call makes every master rewrite
    /// nodes.conf.
    pub fn broadcast_owners(&mut self) -> Result<(), String> {
        let mut moved = std::mem::take(&mut self.unannounced);
        for owner in moved.values().copied().collect::<BTreeSet<_>>() {
            // Skip slots that their recorded owner has since lost, for example in a failover. Broadcasting the outdated
            // owner would take them from the current one.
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
            // A send failure is detected below, when the replies are read.
            let _ = self.nodes[at].client.send_bytes(&requests);
            sent.push((at, requests, count));
        }
        // Read all replies even after an error, so that a later command does not receive a stale reply.
        let mut done = Ok(());
        for (at, requests, count) in sent {
            let node = &mut self.nodes[at];
            let result = node.read_replies(count).and_then(|replies| check_setslot_replies(&replies));
            // Retry once, because the failure may be transient.
            let result = result.or_else(|_| check_setslot_replies(&node.call_pipelined(&requests, count)?));
            done =
                done.and(result.map_err(|text| format!("Failed to send the new slot owners to {}: {text}", node.addr)));
        }
        done
    }

    /// Returns the first keys of each slot in each database, as many as fit in one MIGRATE.
    pub fn keys_in(&mut self, node: usize, slots: &[Slot]) -> Result<Vec<SlotKeys>, String> {
        let mut found = vec![SlotKeys::new(); slots.len()];
        for db in self.nodes[node].databases()? {
            self.nodes[node].select(db)?;
            for (of_slot, keys) in found.iter_mut().zip(self.keys_in_selected_database(node, slots)?) {
                if !keys.elements().is_empty() {
                    of_slot.push((db, keys));
                }
            }
        }
        Ok(found)
    }

    fn keys_in_selected_database(&mut self, node: usize, slots: &[Slot]) -> Result<Vec<Reply>, String> {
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

    /// Migrates all keys of a slot in batches. `keys` is the first batch of each database.
    pub fn move_keys(
        &mut self,
        source: usize,
        target: usize,
        slot: Slot,
        keys: SlotKeys,
        progress: Progress,
    ) -> Result<(), String> {
        for (db, keys) in keys {
            self.unsaved_targets.insert(target);
            self.nodes[source].select(db)?;
            self.nodes[target].select(db)?;
            self.move_keys_of_selected_database(source, target, slot, keys, progress)?;
        }
        Ok(())
    }

    fn move_keys_of_selected_database(
        &mut self,
        source: usize,
        target: usize,
        slot: Slot,
        mut keys: Reply,
        progress: Progress,
    ) -> Result<(), String> {
        let (mut failing_since, mut unreplicated) = (None, 0);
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
            unreplicated += names.len() as i64;
            if unreplicated >= MAX_BATCH_KEYS {
                self.wait_for_replicas(target, &[]);
                unreplicated = 0;
            }
            keys = self.keys_in_selected_database(source, &[slot])?.remove(0);
        }
    }

    fn migrate(&mut self, source: usize, target: usize, keys: &[&[u8]], replace: bool) -> Result<(), String> {
        let (host, port) = self.addr_for_peers(target);
        let timeout = self.options.cluster.timeout_ms.to_string();
        let db = self.nodes[source].client.server.login.database.to_string();
        let mut words: Vec<&[u8]> =
            vec![b"MIGRATE", host.as_bytes(), port.as_bytes(), b"", db.as_bytes(), timeout.as_bytes()];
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
        // The MIGRATE timeout applies to each I/O step, and big keys take many steps, so keep waiting for the reply.
        // Give up only if the source has been failed over, because it may then never reply.
        from.call_slow(&words, limit, || others.iter_mut().any(|node| node.sees(&id, is_replaced))).map(drop)
    }

    /// Returns the host and port at which other servers reach a node. The address on the command line, such as
    /// 127.0.0.1, may not work from there.
    pub fn addr_for_peers(&self, node: usize) -> (String, String) {
        let this_node = &self.nodes[node];
        let mut lines = self.nodes.iter().flat_map(|other| &other.others).filter(|line| line.id == this_node.myself.id);
        let known = lines.find_map(|line| split_addr(&line.addr));
        let (host, port) = known.unwrap_or((&this_node.client.server.host, this_node.client.server.port));
        (host.to_owned(), port.to_string())
    }

    /// Resolves keys that exist on both nodes after an interrupted MIGRATE. If all values are equal, deletes the copies
    /// on the node that does not own the slot. Otherwise fails, so that the user can choose.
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
        let (owner, non_owner) =
            if self.nodes[source].myself.slots.has(slot) { (source, target) } else { (target, source) };
        if !different.is_empty() {
            let (source, target) = (&self.nodes[source].addr, &self.nodes[target].addr);
            output::error(format!(
                "*** {} key(s) have different values on the two nodes.\n    \
                 Source: {source}\n    Target: {target}\n    Keys:",
                different.len()
            ));
            different.iter().for_each(|key| output::error(format!("    - {}", display_key(key))));
            let server = &self.nodes[non_owner].client.server;
            output::error(format!(
                "Clients see the values on {}, which owns the slot. Delete the wrong copy of each key and run fix \
                 again, or use --cluster-replace to keep the source node's values.\n\
                 The other node needs ASKING before each command. This deletes its copy of KEY:\n    \
                 printf '%s\\n' ASKING 'DEL KEY' | redis-cli -h {} -p {}",
                self.nodes[owner].addr, server.host, server.port
            ));
            return Err("keys differ".to_owned());
        }
        output::warn("*** Both nodes have equal values. Deleting the keys from the node that does not own the slot...");
        for key in same {
            self.nodes[non_owner].call_with_asking(&[b"UNLINK".as_slice(), key])?;
        }
        Ok(())
    }
}

/// Returns true if a MIGRATE error is likely to be transient.
///
/// A target that has just joined or briefly lost contact with the cluster rejects writes (CLUSTERDOWN). It also closes
/// the connections on which it received writes, including the one from the source (IOERR). A failure to connect is not
/// transient: it means that the target is down.
fn is_transient(error: &str) -> bool {
    error.contains("CLUSTERDOWN") || (error.starts_with("IOERR") && !error.contains("connecting"))
}

/// Returns true while a failed request should be retried, that is, until the cluster has had enough time to recover.
/// `since` is the time of the first failure and is set by the first call.
fn within_retry_window(since: &mut Option<Instant>) -> bool {
    since.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(15)
}

/// Returns the AUTH or AUTH2 arguments for MIGRATE.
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

/// Returns the first error among CLUSTER SETSLOT replies. Ignores the error from a master that has become a replica
/// after losing its last slot, because that node learns the slot owners from its new master.
fn check_setslot_replies(replies: &[Reply]) -> Result<(), String> {
    let is_replica = |text: &&[u8]| text.ends_with(b"Please use SETSLOT only with masters.");
    match replies.iter().filter_map(Reply::error).find(|text| !is_replica(text)) {
        Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
        None => Ok(()),
    }
}

/// Encodes one CLUSTER SETSLOT request with the same `args` for each slot.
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
    /// Returns true if this node's view of node `id` satisfies `predicate`. Callers must ask several nodes, because
    /// Redis 7.0.15 ignores ownership changes of a slot that it is importing.
    fn sees(&mut self, id: &str, predicate: impl Fn(&NodeInfo) -> bool) -> bool {
        self.refresh().is_ok() && self.others.iter().any(|line| line.id == id && predicate(line))
    }

    /// Returns false before Redis 6.2, which added this field. Replicas then learn of a new slot seconds later.
    fn announces_new_slots(&mut self) -> bool {
        self.call_for_string(&["INFO", "replication"]).is_ok_and(|info| info.contains("master_failover_state:"))
    }

    /// Returns the replication offset, or `None` for a replica whose link is down.
    fn replication_offset(&mut self) -> Result<Option<u64>, String> {
        let info = Info::parse(self.call_for_string(&["INFO", "replication"])?.as_bytes());
        let offset = info.text("slave_repl_offset").or(info.text("master_repl_offset"));
        Ok(offset.and_then(|text| text.parse().ok()).filter(|_| !info.is("master_link_status", "down")))
    }

    pub fn set_slots(&mut self, slots: &[Slot], args: &[&str]) -> Result<(), String> {
        no_errors(&self.call_pipelined(&setslot_requests(slots, args), slots.len())?)
    }

    pub fn set_slots_in_transaction(&mut self, slots: &[Slot], args: &[&str]) -> Result<(), String> {
        let mut requests = Vec::new();
        encode::request(&mut requests, [b"MULTI".as_slice()].into_iter());
        requests.extend(setslot_requests(slots, args));
        encode::request(&mut requests, [b"EXEC".as_slice()].into_iter());
        let replies = self.call_pipelined(&requests, slots.len() + 2)?;
        no_errors(&replies)?;
        no_errors(replies[slots.len() + 1].elements())
    }

    /// Like `set_slots`, but succeeds if the node has become a replica.
    pub fn set_slots_if_master(&mut self, slots: &[Slot], args: &[&str]) -> Result<(), String> {
        check_setslot_replies(&self.call_pipelined(&setslot_requests(slots, args), slots.len())?)
    }

    /// Sends ASKING and then a command, for a slot that the node does not own.
    fn call_with_asking(&mut self, words: &[&[u8]]) -> Result<Reply, String> {
        let mut requests = Vec::new();
        encode::request(&mut requests, [b"ASKING".as_slice()].into_iter());
        encode::request(&mut requests, words.iter().copied());
        // Send both in one pipeline, because ASKING would be lost if redis-cli reconnected between them.
        no_error(self.call_pipelined(&requests, 2)?.remove(1))
    }

    /// Returns the type and contents of a key in a canonical order, or `None` if the key does not exist.
    fn value(&mut self, key: &[u8]) -> Result<Option<Vec<Reply>>, String> {
        let mut ask = |words: &[&[u8]]| match self.call_with_asking(words) {
            // An ASK redirection means that the key has already been migrated, so treat it as missing.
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
