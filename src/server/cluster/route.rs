//! Where a request has to go: here, or to the node that has its slot.
//!
//! *Duty:* find the slot of a request's keys, and answer MOVED, ASK, TRYAGAIN, CROSSSLOT or CLUSTERDOWN where another node
//! is to be asked, or none. *Does not know:* how slots change hands. *Invariants:* a request is either served as a whole or
//! has changed nothing; the texts are those of 7.0.15, which clients read. *Counterpart in C Redis:* `getNodeByQuery`,
//! `clusterRedirectClient`.

use crate::base::millis::Millis;
use crate::call::{Args, CmdError, DbId};
use crate::cluster::{ClientTransport, MYSELF, Node, Peer, Slot};
use crate::command::spec::{MOVABLEKEYS, WRITE};
use crate::config::ClusterEndpointType;
use crate::resp::Argv;
use crate::server::Server;
use crate::server::checks::SlowPathFlags;
use crate::server::client::Flags;
use crate::server::cluster::ClusterNode;
use crate::server::pause::PausePurpose;
use crate::server::registry::CommandId;
use crate::spec::found_keys;
use crate::sys::clock::monotonic_ns;

/// Why a request is not served here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    CrossSlot,
    /// Some of its keys have gone to the slot's next owner already, some have not.
    Unstable,
    NotServed,
    IsDown,
    ReadsOnly,
    Ask(Slot, Peer),
    Moved(Slot, Peer),
}

/// Whether an error sends a client to another node. EXEC says these as they are, and not as `EXECABORT`.
pub fn sends_away(error: &CmdError) -> bool {
    let words: [&[u8]; 5] = [b"MOVED ", b"ASK ", b"CROSSSLOT ", b"TRYAGAIN ", b"CLUSTERDOWN "];
    matches!(error, CmdError::Fixed(_) | CmdError::Text(_)) && {
        let text = error.message();
        words.iter().any(|word| text.starts_with(word))
    }
}

/// What a request may do beyond others.
#[derive(Clone, Copy, Debug, Default)]
struct Visit {
    /// It was sent here by ASK.
    asks: bool,
    /// READONLY: it takes what a replica has.
    reads: bool,
    writes: bool,
    /// It names sharded channels and no key.
    is_channel: bool,
    /// MIGRATE knows what it does.
    migrates: bool,
    /// It is part of a script that has written.
    goes_on: bool,
}

fn is_about_channels(name: &str) -> bool {
    matches!(name, "spublish" | "ssubscribe" | "sunsubscribe")
}

impl ClusterNode {
    /// All slots of this node are where they belong, and the cluster can be used.
    fn is_calm(&self, now: Millis) -> bool {
        let owners = self.core.owners();
        let is_up = self.core.state().is_ok && self.core.may_write(now) && !self.waits_for_disk;
        is_up && owners.migrating.is_empty() && owners.importing.is_empty()
    }
}

impl Server {
    /// Nothing but cluster mode has raised an alarm, and all keys of the request are of one slot of this node.
    #[inline]
    pub fn only_cluster_and_own(&self, row: CommandId, args: Args<'_>) -> bool {
        self.exec.slow_path_flags == SlowPathFlags::CLUSTER.0 && self.is_plainly_own(row, args)
    }

    /// The quick look, for commands whose keys stand where their row says. `false`: [`Server::is_elsewhere`] knows.
    #[inline]
    fn is_plainly_own(&self, row: CommandId, args: Args<'_>) -> bool {
        let (Some(node), row) = (&self.cluster, self.registry.entry(row)) else { return false };
        let (first, last, step) = row.key_range;
        if first == 0 {
            return row.spec.keys.is_empty() && row.spec.name != "exec";
        }
        if row.spec.flags.has(MOVABLEKEYS) || !node.is_calm(self.mono_ms()) {
            return false;
        }
        let Some(key) = args.opt(first as usize) else { return false };
        let slot = Slot::of(key);
        if !node.core.owners().is_own(slot) {
            return false;
        }
        let last = if last < 0 { args.len() as i64 + last } else { last };
        let others = (first + step..=last).step_by(step.max(1) as usize);
        last == first || others.into_iter().all(|at| args.opt(at as usize).is_some_and(|key| Slot::of(key) == slot))
    }

    /// The gate of cluster mode: whether a client's request is served here.
    pub fn is_elsewhere(&self, client: usize, row: CommandId, args: Args<'_>) -> Result<(), CmdError> {
        let client = &self.clients[client];
        if self.cluster.is_none() || client.flags.has(Flags::MASTER) {
            return Ok(());
        }
        let is_exec = self.registry.entry(row).spec.name == "exec";
        let queue = client.transaction.iter().filter(|_| is_exec).flat_map(|transaction| &transaction.queue);
        let requests = std::iter::once((row, args)).chain(queue.map(|(row, argv)| (*row, Args::of(argv))));
        self.place_of(requests, client.flags, false)
            .map(drop)
            .map_err(|why| self.redirection(why, self.transport_of(client)))
    }

    /// The same for a command of a script that runs for a client with these flags. The slot of its keys, if it has some.
    pub fn slot_for_script(
        &self,
        flags: Flags,
        has_written: bool,
        row: CommandId,
        args: Args<'_>,
    ) -> Result<Option<Slot>, Elsewhere> {
        if self.is_plainly_own(row, args) {
            let first = self.registry.entry(row).key_range.0 as usize;
            return Ok(args.opt(first).filter(|_| first > 0).map(Slot::of));
        }
        self.place_of(std::iter::once((row, args)), flags, has_written)
    }

    /// Whether a majority has answered this master lately, at this very moment: the clock of a script stands still.
    pub fn is_master_still(&self) -> bool {
        let now = Millis((monotonic_ns() / 1_000_000) as i64);
        self.cluster.as_ref().is_none_or(|node| !node.core.nodes().me().is_voter() || node.core.may_write(now))
    }

    /// The slot of what a client has queued, if that has keys. All of them have it: EXEC has passed the gate.
    pub fn slot_of_queue(&self, queue: &[(CommandId, Argv)]) -> Option<Slot> {
        self.cluster.as_ref()?;
        queue.iter().find_map(|(row, argv)| self.keys_of(*row, Args::of(argv)).first().map(|key| Slot::of(key)))
    }

    pub(super) fn keys_of<'a>(&self, row: CommandId, args: Args<'a>) -> Vec<&'a [u8]> {
        let spec = self.registry.entry(row).spec;
        if is_about_channels(spec.name) {
            let end = if spec.name == "spublish" { 2 } else { args.len() };
            return (1..end).filter_map(|at| args.opt(at)).collect();
        }
        found_keys(spec, args).into_iter().filter_map(|(at, _)| args.opt(at)).collect()
    }

    /// Whether all these requests together are served here, for a client with these flags. The slot of their keys.
    fn place_of<'a>(
        &self,
        requests: impl Iterator<Item = (CommandId, Args<'a>)>,
        client: Flags,
        goes_on: bool,
    ) -> Result<Option<Slot>, Elsewhere> {
        let Some(node) = &self.cluster else { return Ok(None) };
        let (mut keys, mut channels, mut visit) = (Vec::new(), Vec::new(), Visit { goes_on, ..Visit::default() });
        (visit.asks, visit.reads) = (client.has(Flags::ASKING), client.has(Flags::READONLY));
        for (at, (row, args)) in requests.enumerate() {
            let name = self.registry.entry(row).spec.name;
            let names = if is_about_channels(name) { &mut channels } else { &mut keys };
            names.extend(self.keys_of(row, args));
            visit.writes |= self.effective_flags(row, args).has(WRITE);
            if at == 0 {
                visit.asks |= name == "restore-asking";
                visit.migrates = name == "migrate";
            }
        }
        visit.is_channel = keys.is_empty();
        let Some(first) = keys.first().or(channels.first()) else { return Ok(None) };
        let slot = Slot::of(first);
        let owner = node.core.owners().of(slot).ok_or(Elsewhere::NotServed)?;
        if keys.iter().chain(&channels).any(|name| Slot::of(name) != slot) {
            return Err(Elsewhere::CrossSlot);
        }
        self.may_use(node, owner, visit)?;
        self.is_here(node, (slot, owner), &keys, visit).map(|()| Some(slot))
    }

    /// Whether the cluster can be used for this.
    fn may_use(&self, node: &ClusterNode, owner: Peer, visit: Visit) -> Result<(), Elsewhere> {
        // What has been written cannot be half of something.
        if visit.goes_on && owner == MYSELF {
            return Ok(());
        }
        // During these pauses a write is held, and routed again when the pause ends.
        let is_held = self.pause.is_on_for(PausePurpose::Majority) || self.pause.is_on_for(PausePurpose::Failover);
        let may_write = is_held || node.core.may_write(self.mono_ms());
        let is_up = node.core.state().is_ok && !node.waits_for_disk && (owner != MYSELF || !visit.writes || may_write);
        match () {
            () if is_up => Ok(()),
            () if visit.is_channel && self.config.cluster_allow_pubsubshard_when_down => Ok(()),
            () if visit.is_channel || !self.config.cluster_allow_reads_when_down => Err(Elsewhere::IsDown),
            () if visit.writes => Err(Elsewhere::ReadsOnly),
            () => Ok(()),
        }
    }

    fn is_here(
        &self,
        node: &ClusterNode,
        (slot, owner): (Slot, Peer),
        keys: &[&[u8]],
        visit: Visit,
    ) -> Result<(), Elsewhere> {
        let core = &node.core;
        let (entries, now) = (&self.ks.db(DbId(0)).entries, self.clock.now());
        // One that has run out is gone, whether it was taken out or not.
        let is_there = |key: &&&[u8]| entries.get(entries.hash(key), key).is_some_and(|entry| !entry.is_expired(now));
        let count_here = || keys.iter().filter(is_there).count();
        let me = core.nodes().me();
        // A replica answers reads as its master would, also while a slot migrates.
        let acts_for_shard = me.is_master() || (visit.reads || visit.is_channel) && !visit.writes;
        if owner == MYSELF || acts_for_shard && me.master == Some(owner) {
            let to = core.owners().migrating.get(&slot).filter(|_| !visit.migrates && !visit.is_channel);
            return match to.map(|to| (to, count_here())) {
                Some((_, here)) if here == keys.len() => Ok(()),
                Some((to, 0)) => Err(Elsewhere::Ask(slot, *to)),
                Some(_) => Err(Elsewhere::Unstable),
                None => Ok(()),
            };
        }
        if acts_for_shard && core.owners().importing.contains_key(&slot) && (visit.asks || visit.migrates) {
            // One key that is not here may be made here. Of several, some may be where the slot comes from.
            let is_one = visit.migrates || visit.is_channel || keys.iter().all(|key| *key == keys[0]);
            return if is_one || count_here() == keys.len() { Ok(()) } else { Err(Elsewhere::Unstable) };
        }
        Err(Elsewhere::Moved(slot, owner))
    }

    /// As clients are told.
    pub(super) fn redirection(&self, why: Elsewhere, client: ClientTransport) -> CmdError {
        let to = |word: &str, slot: Slot, peer: Peer| match self.cluster.as_ref().and_then(|n| n.core.nodes().get(peer))
        {
            Some(node) if !node.is_displaced() => {
                let (host, port) =
                    self.cluster.as_ref().map(|n| n.core.client_address(node, client)).unwrap_or_default();
                CmdError::text(format!("{word} {slot} {}:{port}", self.endpoint(node, host.as_str())))
            }
            _ => CmdError::Fixed("CLUSTERDOWN Hash slot not served"),
        };
        CmdError::Fixed(match why {
            Elsewhere::CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
            Elsewhere::Unstable => "TRYAGAIN Multiple keys request during rehashing of slot",
            Elsewhere::NotServed => "CLUSTERDOWN Hash slot not served",
            Elsewhere::IsDown => "CLUSTERDOWN The cluster is down",
            Elsewhere::ReadsOnly => "CLUSTERDOWN The cluster is down and only accepts read commands",
            Elsewhere::Ask(slot, peer) => return to("ASK", slot, peer),
            Elsewhere::Moved(slot, peer) => return to("MOVED", slot, peer),
        })
    }

    /// How a node is named to clients.
    pub fn endpoint(&self, node: &Node, host: &str) -> String {
        match self.config.cluster_preferred_endpoint_type {
            ClusterEndpointType::Ip => host.to_owned(),
            ClusterEndpointType::Hostname if node.hostname.is_empty() => "?".to_owned(),
            ClusterEndpointType::Hostname => String::from_utf8_lossy(&node.hostname).into_owned(),
            ClusterEndpointType::UnknownEndpoint => String::new(),
        }
    }
}
