//! Request routing: decides whether this node serves a request or redirects it.
//!
//! Finds the slot of a request's keys, and returns MOVED, ASK, TRYAGAIN, CROSSSLOT or CLUSTERDOWN if the request cannot
//! be served here. Routing changes nothing, so a request is served as a whole or not at all. The error texts match Redis
//! 7.0, because clients parse them.
//!
//! Invariant: a master never redirects a client to itself with MOVED.
//!
//! Counterpart in C Redis: `getNodeByQuery`, `clusterRedirectClient`.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::Argv;
use redstart_coordination::cluster::{ClientTransport, MYSELF, Node, Peer, Slot};
use redstart_os::sys::clock::monotonic_ns;
use redstart_store::call::{Args, ClientIndex, CmdError, DbId};
use redstart_store::command::spec::{MOVABLEKEYS, WRITE};
use redstart_store::config::{ClusterEndpointType, Config};
use redstart_store::keyspace::Keyspace;
use redstart_store::spec::extract_keys;

use crate::Server;
use crate::client::Flags;
use crate::cluster::{ClusterNode, scan};
use crate::exec::checks::MAY_CHANGE;
use crate::exec::pause::PausePurpose;
use crate::exec::registry::{CommandId, Registry};

/// Why this cluster node redirects or rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    CrossSlot,
    /// TRYAGAIN: only some of the request's keys have been migrated to the slot's next owner.
    Unstable,
    NotServed,
    IsDown,
    ReadsOnly,
    Ask(Slot, Peer),
    Moved(Slot, Peer),
}

/// Returns true for a cluster redirection error. EXEC returns such errors unchanged instead of `EXECABORT`.
pub fn is_redirect_error(error: &CmdError) -> bool {
    let words: [&[u8]; 5] = [b"MOVED ", b"ASK ", b"CROSSSLOT ", b"TRYAGAIN ", b"CLUSTERDOWN "];
    matches!(error, CmdError::Fixed(_) | CmdError::Text(_)) && {
        let text = error.message();
        words.iter().any(|word| text.starts_with(word))
    }
}

/// The properties of a request that affect its routing.
#[derive(Clone, Copy, Debug, Default)]
struct RouteFlags {
    /// The client sent ASKING, or the command is RESTORE-ASKING.
    is_asking: bool,
    /// The client sent READONLY, so a replica may serve it.
    is_readonly: bool,
    writes: bool,
    /// The request names shard channels and no keys.
    is_channel: bool,
    /// The command is MIGRATE, which runs locally while its slot is being migrated.
    migrates: bool,
    /// The command is called by a script that has already written.
    has_written: bool,
    /// The command is only being queued, in a cluster with several databases. Which of its keys have been migrated
    /// depends on the queued SELECTs, so EXEC checks that.
    is_queued: bool,
    /// The request moves or copies a key to another database.
    crosses_databases: bool,
}

impl RouteFlags {
    fn of_client(client: Flags) -> RouteFlags {
        let (is_asking, is_readonly) = (client.contains(Flags::ASKING), client.contains(Flags::READONLY));
        RouteFlags { is_asking, is_readonly, ..RouteFlags::default() }
    }
}

/// A key and the database in which a request accesses it.
type KeyInDb<'a> = (DbId, &'a [u8]);

/// Returns the database that a valid SELECT selects.
fn selected_database(ks: &Keyspace, args: Args<'_>) -> Option<DbId> {
    let index = args.opt(1).and_then(num::parse_u64)?;
    (index < ks.selectable_databases as u64).then_some(DbId(index as u32))
}

/// Returns true if a command that runs in `db` is MOVE, or COPY to another database.
fn crosses_databases(name: &str, args: Args<'_>, db: DbId) -> bool {
    let names_other = |at: usize| args.is(at - 1, "db") && num::parse_u64(args.get(at)) != Some(db.0.into());
    name == "move" || name == "copy" && (4..args.len()).any(names_other)
}

fn is_about_channels(name: &str) -> bool {
    matches!(name, "spublish" | "ssubscribe" | "sunsubscribe")
}

impl ClusterNode {
    /// Returns true if the cluster is up and this node has no slot in the migrating or importing state.
    fn is_stable(&self) -> bool {
        let owners = self.core.owners();
        self.core.state().is_ok && !self.waits_for_disk() && owners.migrating.is_empty() && owners.importing.is_empty()
    }

    /// Returns true if the slot is in the migrating or importing state on this node.
    pub(crate) fn is_slot_open(&self, slot: Slot) -> bool {
        let owners = self.core.owners();
        owners.migrating.contains_key(&slot) || owners.importing.contains_key(&slot)
    }
}

/// Returns a node's endpoint for clients, according to `cluster-preferred-endpoint-type`.
pub fn preferred_endpoint(config: &Config, node: &Node, host: &str) -> String {
    match config.cluster_preferred_endpoint_type {
        ClusterEndpointType::Ip => host.to_owned(),
        ClusterEndpointType::Hostname if node.hostname.is_empty() => "?".to_owned(),
        ClusterEndpointType::Hostname => String::from_utf8_lossy(&node.hostname).into_owned(),
        ClusterEndpointType::UnknownEndpoint => String::new(),
    }
}

impl Registry {
    pub(super) fn keys_of<'a>(&self, command_id: CommandId, args: Args<'a>) -> Vec<&'a [u8]> {
        let spec = self.entry(command_id).spec;
        if is_about_channels(spec.name) {
            let end = if spec.name == "spublish" { 2 } else { args.len() };
            return (1..end).filter_map(|at| args.opt(at)).collect();
        }
        if spec.name == "clusterscan" {
            return scan::routed_cursor(args).into_iter().collect();
        }
        extract_keys(spec, args).into_iter().filter_map(|(at, _)| args.opt(at)).collect()
    }

    /// Returns the slot of a request that has keys in exactly one slot. EXEC is left out, because of its queue.
    #[inline(never)]
    fn slot_of_movable_keys(&self, command_id: CommandId, args: Args<'_>) -> Option<Slot> {
        let spec = Some(self.entry(command_id).spec).filter(|spec| spec.name != "exec")?;
        let mut slots = extract_keys(spec, args).into_iter().filter_map(|(at, _)| args.opt(at)).map(Slot::of);
        slots.next().filter(|slot| slots.all(|other| other == *slot))
    }
}

impl Server {
    /// Returns the slot of a request's keys, if it has any, provided that a quick test shows that this node serves the
    /// request. Otherwise returns `None`, and `route_requests` decides. `client` has the flags of the request's client.
    #[inline]
    pub fn route_quickly(&self, client: Flags, command_id: CommandId, args: Args<'_>) -> Option<Option<Slot>> {
        let (node, command) = (self.cluster.as_ref()?, self.registry.entry(command_id));
        let (spec, (first, last, step)) = (command.spec, command.key_range);
        let holds_lease = || node.core.may_write(self.clock.mono_ms());
        let slot = if spec.flags.has(MOVABLEKEYS) {
            self.registry.slot_of_movable_keys(command_id, args)?
        } else if first == 0 {
            return (spec.keys.is_empty() && (!spec.flags.has(MAY_CHANGE) || holds_lease())).then_some(None);
        } else {
            let slot = Slot::of(args.opt(first as usize)?);
            let last = if last < 0 { args.len() as i64 + last } else { last };
            let others = || (first + step..=last).step_by(step.max(1) as usize);
            let is_in_slot = |at: i64| args.opt(at as usize).is_some_and(|key| Slot::of(key) == slot);
            (last == first || others().all(is_in_slot)).then_some(slot)?
        };
        let owners = node.core.owners();
        let reads_on_replica = || {
            client.contains(Flags::READONLY)
                && !spec.flags.has(MAY_CHANGE)
                && owners.of(slot).is_some_and(|owner| node.core.nodes().me().master == Some(owner))
        };
        let is_served = if owners.is_own(slot) { holds_lease() } else { reads_on_replica() };
        (is_served && node.is_stable()).then_some(Some(slot))
    }

    /// Returns a redirection error if this cluster node does not serve the request. Called before a command runs.
    pub fn check_cluster_redirect(
        &self,
        client_index: ClientIndex,
        command_id: CommandId,
        args: Args<'_>,
    ) -> Result<(), CmdError> {
        let client = &self.clients[client_index];
        if self.cluster.is_none() || client.flags.contains(Flags::MASTER) {
            return Ok(());
        }
        let is_exec = self.registry.entry(command_id).spec.name == "exec";
        let queue = client.transaction.iter().filter(|_| is_exec).flat_map(|transaction| &transaction.queue);
        let requests =
            std::iter::once((command_id, args)).chain(queue.map(|(command_id, argv)| (*command_id, Args::of(argv))));
        let is_queued = !is_exec && client.flags.contains(Flags::MULTI) && !self.ks.is_single_database_cluster();
        self.route_requests(requests, client.db, RouteFlags { is_queued, ..RouteFlags::of_client(client.flags) })
            .map(drop)
            .map_err(|why| self.redirection(why, self.transport_of(client)))
    }

    /// Like `check_cluster_redirect`, but for a command called by a script, given the flags of the client that runs the
    /// script. Returns the hash slot of the command's keys, if it has any.
    pub fn slot_for_script(
        &self,
        flags: Flags,
        db: DbId,
        has_written: bool,
        command_id: CommandId,
        args: Args<'_>,
    ) -> Result<Option<Slot>, Redirect> {
        if let Some(slot) = self.route_quickly(flags, command_id, args) {
            return Ok(slot);
        }
        self.route_requests(
            std::iter::once((command_id, args)),
            db,
            RouteFlags { has_written, ..RouteFlags::of_client(flags) },
        )
    }

    /// Returns the redirection for a blocked command that is about to run again, if a slot migration has taken its keys
    /// away. `owners_changed` handles the loss of a slot and the state of the cluster when they occur.
    pub fn woken_client_redirect(&self, client_index: ClientIndex) -> Option<CmdError> {
        // A replica only reads the key that woke the client, which it has.
        let node = self.cluster.as_ref().filter(|node| !node.is_stable() && node.core.nodes().me().is_master())?;
        let client = &self.clients[client_index];
        let blocked = client.blocked.as_ref()?;
        let names = self.registry.keys_of(blocked.command_id(), blocked.args());
        let slot = Slot::of(names.first()?);
        let keys: Vec<KeyInDb<'_>> = names.into_iter().map(|key| (client.db, key)).collect();
        // Only ASKING lets a command block in a slot that is being imported.
        let route = RouteFlags { is_asking: true, ..RouteFlags::default() };
        let why = self.check_slot_owner(node, (slot, node.core.owners().of(slot)?), &keys, route).err()?;
        Some(self.redirection(why, self.transport_of(client)))
    }

    /// Returns false if this is a cluster master whose write lease has expired. Reads the real clock, because the
    /// cached clock is frozen during a script.
    pub fn holds_cluster_lease_now(&self) -> bool {
        let now = Millis((monotonic_ns() / 1_000_000) as i64);
        self.cluster.as_ref().is_none_or(|node| !node.core.nodes().me().owns_slots() || node.core.may_write(now))
    }

    /// Returns the hash slot of a transaction's keys, if it has any. All keys are in the same slot, because EXEC would
    /// otherwise have been rejected with CROSSSLOT.
    pub fn slot_of_queue(&self, queue: &[(CommandId, Argv)]) -> Option<Slot> {
        self.cluster.as_ref()?;
        queue.iter().find_map(|(command_id, argv)| {
            self.registry.keys_of(*command_id, Args::of(argv)).first().map(|key| Slot::of(key))
        })
    }

    /// Checks that this node serves all these requests together, starting in database `db`. Returns the slot of their
    /// keys.
    fn route_requests<'a>(
        &self,
        requests: impl Iterator<Item = (CommandId, Args<'a>)>,
        mut db: DbId,
        mut route: RouteFlags,
    ) -> Result<Option<Slot>, Redirect> {
        let Some(node) = &self.cluster else { return Ok(None) };
        // `others` holds the shard channels and CLUSTERSCAN cursors, which have a slot but are not stored.
        let (mut keys, mut others): (Vec<KeyInDb<'_>>, Vec<KeyInDb<'_>>) = Default::default();
        for (at, (command_id, args)) in requests.enumerate() {
            let name = self.registry.entry(command_id).spec.name;
            route.is_channel |= is_about_channels(name);
            let names = if is_about_channels(name) || name == "clusterscan" { &mut others } else { &mut keys };
            names.extend(self.registry.keys_of(command_id, args).into_iter().map(|key| (db, key)));
            if !self.ks.is_single_database_cluster() {
                route.crosses_databases |= crosses_databases(name, args, db);
                if name == "select" {
                    db = selected_database(&self.ks, args).unwrap_or(db);
                }
            }
            route.writes |= self.effective_flags(command_id, args).has(WRITE);
            if at == 0 {
                route.is_asking |= name == "restore-asking";
                route.migrates = name == "migrate";
            }
        }
        route.is_channel &= keys.is_empty();
        let Some((_, first)) = keys.first().or(others.first()) else { return Ok(None) };
        let slot = Slot::of(first);
        let owner = node.core.owners().of(slot).ok_or(Redirect::NotServed)?;
        if keys.iter().chain(&others).any(|(_, name)| Slot::of(name) != slot) {
            return Err(Redirect::CrossSlot);
        }
        self.check_cluster_state(node, owner, route)?;
        self.check_slot_owner(node, (slot, owner), &keys, route).map(|()| Some(slot))
    }

    /// Returns an error if the cluster is down and the configuration does not allow this request while it is down.
    fn check_cluster_state(&self, node: &ClusterNode, owner: Peer, route: RouteFlags) -> Result<(), Redirect> {
        // A script that has written must run to completion, to stay atomic.
        if route.has_written && owner == MYSELF {
            return Ok(());
        }
        // Do not reject a write during these two pauses: it is postponed, and routed again when the pause ends.
        let is_held = self.pause.is_on_for(PausePurpose::Majority) || self.pause.is_on_for(PausePurpose::Failover);
        let may_write = is_held || node.core.may_write(self.clock.mono_ms());
        let is_up =
            node.core.state().is_ok && !node.waits_for_disk() && (owner != MYSELF || !route.writes || may_write);
        match () {
            () if is_up => Ok(()),
            () if route.is_channel && self.config.cluster_allow_pubsubshard_when_down => Ok(()),
            () if route.is_channel || !self.config.cluster_allow_reads_when_down => Err(Redirect::IsDown),
            () if node.core.may_have_old_data() => Err(Redirect::IsDown),
            () if route.writes => Err(Redirect::ReadsOnly),
            () => Ok(()),
        }
    }

    fn check_slot_owner(
        &self,
        node: &ClusterNode,
        (slot, owner): (Slot, Peer),
        keys: &[KeyInDb<'_>],
        route: RouteFlags,
    ) -> Result<(), Redirect> {
        let core = &node.core;
        // An expired key counts as missing, even if it has not been deleted yet. A queued SELECT may name a database
        // that is not allocated yet.
        let is_there = |(db, key): &&KeyInDb<'_>| {
            let entries = self.ks.dbs().get(db.0 as usize).map(|db| &db.entries);
            let entry = entries.and_then(|entries| entries.get(entries.hash(key), key));
            entry.is_some_and(|entry| !entry.is_expired(self.clock.now()))
        };
        let count_here = || if route.is_queued { keys.len() } else { keys.iter().filter(is_there).count() };
        let me = core.nodes().me();
        // A replica answers reads as its master would, also while a slot migrates.
        let acts_for_shard = me.is_master() || (route.is_readonly || route.is_channel) && !route.writes;
        // While the slot migrates, the key may exist in the other database on either node.
        if route.crosses_databases && acts_for_shard && node.is_slot_open(slot) {
            return Err(Redirect::Unstable);
        }
        if owner == MYSELF || acts_for_shard && me.master == Some(owner) {
            let to = core.owners().migrating.get(&slot).filter(|_| !route.migrates && !route.is_channel);
            return match to.map(|to| (to, count_here())) {
                Some((_, here)) if here == keys.len() => Ok(()),
                Some((to, 0)) => Err(Redirect::Ask(slot, *to)),
                Some(_) => Err(Redirect::Unstable),
                None => Ok(()),
            };
        }
        if acts_for_shard && core.owners().importing.contains_key(&slot) && (route.is_asking || route.migrates) {
            // The slot is being imported. A request for a single key is served even if the key is missing. With several
            // keys, all must be here, because a missing one may still be on the source node.
            let is_one = route.migrates || route.is_channel || keys.iter().all(|key| *key == keys[0]);
            return if is_one || count_here() == keys.len() { Ok(()) } else { Err(Redirect::Unstable) };
        }
        Err(Redirect::Moved(slot, owner))
    }

    /// Returns the error reply for a redirection.
    pub(super) fn redirection(&self, why: Redirect, client: ClientTransport) -> CmdError {
        debug_assert!(!matches!(why, Redirect::Moved(_, MYSELF)));
        let to = |word: &str, slot: Slot, peer: Peer| match self.cluster.as_ref().and_then(|n| n.core.nodes().get(peer))
        {
            Some(node) if !node.is_displaced() => {
                let (host, port) =
                    self.cluster.as_ref().map(|n| n.core.client_address(node, client)).unwrap_or_default();
                CmdError::text(format!(
                    "{word} {slot} {}:{port}",
                    preferred_endpoint(&self.config, node, host.as_str())
                ))
            }
            _ => CmdError::Fixed("CLUSTERDOWN Hash slot not served"),
        };
        CmdError::Fixed(match why {
            Redirect::CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
            Redirect::Unstable => "TRYAGAIN Multiple keys request during rehashing of slot",
            Redirect::NotServed => "CLUSTERDOWN Hash slot not served",
            Redirect::IsDown => "CLUSTERDOWN The cluster is down",
            Redirect::ReadsOnly => "CLUSTERDOWN The cluster is down and only accepts read commands",
            Redirect::Ask(slot, peer) => return to("ASK", slot, peer),
            Redirect::Moved(slot, peer) => return to("MOVED", slot, peer),
        })
    }
}
