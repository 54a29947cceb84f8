//! The CLUSTER, ASKING, READONLY and READWRITE commands in cluster mode.
//!
//! This module parses the arguments, checks the affected keys, and passes admin commands to the core. `info` implements
//! the read-only subcommands.
//!
//! Counterpart in C Redis: `clusterCommand`.

use std::net::IpAddr;

use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_coordination::cluster::gossip::is_hostname;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::{Address, BUS_PORT_OFFSET, Cluster, Facts, Host, NodeId, Slot, SlotSet};
use redstart_store::call::{Args, Call, CmdError, CmdResult, Origin};
use redstart_store::command::help;

use super::{info, keys, setslot, slot_stats, voters};
use crate::Server;
use crate::client::Flags;

pub(super) const DISABLED: CmdError = CmdError::Fixed("ERR This instance has cluster support disabled");

type Subcommand = fn(&mut Server, &mut Call<'_>) -> CmdResult;

const SUBCOMMANDS: &[(&str, Subcommand)] = &[
    ("addslots", |srv, call| run_slots_command(srv, call, false, Cluster::add_slots)),
    ("addslotsrange", |srv, call| run_slots_command(srv, call, true, Cluster::add_slots)),
    ("bumpepoch", bump_epoch),
    ("count-failure-reports", info::failure_reports),
    ("countkeysinslot", |srv, call| {
        let slot = u64::try_from(call.args.int(2)?).ok().and_then(Slot::new);
        let slot = slot.ok_or(CmdError::Fixed("ERR Invalid slot"))?;
        call.reply.len_of(keys::count_in_database(srv, call.db(), slot));
        Ok(())
    }),
    ("delslots", |srv, call| run_slots_command(srv, call, false, Cluster::delete_slots)),
    ("delslotsrange", |srv, call| run_slots_command(srv, call, true, Cluster::delete_slots)),
    ("failover", failover),
    ("flushslots", flush_slots),
    ("forget", |srv, call| run_node_command(srv, call, |core, facts, id| core.forget(facts, id))),
    ("getkeysinslot", keys_in_slot),
    ("help", help_text),
    ("info", info::info),
    ("keyslot", |_, call| {
        call.reply.len_of(Slot::of(call.arg(2)).index());
        Ok(())
    }),
    ("links", info::links),
    ("meet", meet),
    ("myshardid", |srv, call| {
        let id = core(srv)?.nodes().me().shard.unwrap_or(NodeId::ZERO);
        call.reply.bulk(id.as_bytes());
        Ok(())
    }),
    ("myid", |srv, call| {
        let id = core(srv)?.nodes().me().id;
        call.reply.bulk(id.as_bytes());
        Ok(())
    }),
    ("nodes", info::nodes),
    ("protect", |srv, call| {
        srv.refresh_bus_access();
        run_admin_command(srv, call, |core, _| core.protect()).map(|()| srv.refresh_bus_access())
    }),
    ("replicas", info::replicas),
    ("replicate", replicate),
    ("reset", reset),
    ("saveconfig", |srv, call| {
        if let Some(node) = &mut srv.cluster {
            node.file.discard_manual_edit(&node.core);
        }
        let saved = srv.save_cluster_config_durably();
        saved.map_err(|why| CmdError::text(format!("ERR error saving the cluster node config: {why}")))?;
        call.reply.ok();
        Ok(())
    }),
    ("set-config-epoch", set_config_epoch),
    ("setslot", setslot::set_slot),
    ("shards", info::shards),
    ("slaves", info::replicas),
    ("slot-stats", slot_stats::slot_stats),
    ("slots", info::slots),
    ("voters", voters::voters),
];

/// Dispatches a subcommand of CLUSTER.
pub fn cluster(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.cluster.is_none() {
        return Err(DISABLED);
    }
    let found = SUBCOMMANDS.iter().find(|(name, _)| call.args.is(1, name));
    let (_, run) = found.ok_or_else(|| help::unknown_subcommand(call))?;
    run(srv, call)
}

/// Handles ASKING, which lets the next command access a slot that is being imported.
pub fn asking(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    set_client_flag(srv, call, Flags::ASKING, true)
}

/// Handles READONLY and READWRITE.
pub fn set_readonly(srv: &mut Server, call: &mut Call<'_>, on: bool) -> CmdResult {
    set_client_flag(srv, call, Flags::READONLY, on)
}

fn set_client_flag(srv: &mut Server, call: &mut Call<'_>, flag: Flags, on: bool) -> CmdResult {
    if srv.cluster.is_none() {
        return Err(DISABLED);
    }
    let flags = &mut srv.clients[call.caller.client.index].flags;
    flags.set(flag, on);
    call.reply.ok();
    Ok(())
}

pub(super) fn core(srv: &Server) -> Result<&Cluster, CmdError> {
    srv.cluster.as_ref().map(|node| &node.core).ok_or(DISABLED)
}

pub fn slot_of(text: &[u8]) -> Result<Slot, CmdError> {
    num::parse_u64(text).and_then(Slot::new).ok_or(CmdError::Fixed("ERR Invalid or out of range slot"))
}

pub(super) fn node_of(text: &[u8], error_prefix: &str) -> Result<NodeId, CmdError> {
    let unknown = || CmdError::text(format!("ERR {error_prefix} {}", String::from_utf8_lossy(text)));
    RunId::parse(text).ok_or_else(unknown)
}

/// Runs an admin command on the cluster state machine, executes the resulting actions, saves nodes.conf and replies OK.
pub(super) fn run_admin_command(
    srv: &mut Server,
    call: &mut Call<'_>,
    run: impl FnOnce(&mut Cluster, &Facts) -> Result<(), String>,
) -> CmdResult {
    let facts = srv.cluster_facts();
    let node = srv.cluster.as_mut().ok_or(DISABLED)?;
    run(&mut node.core, &facts).map_err(|error| CmdError::text(format!("ERR {error}")))?;
    srv.run_cluster_actions();
    ensure_persisted(srv, call)?;
    call.reply.ok();
    Ok(())
}

/// Saves the effect of an admin command to nodes.conf. Returns an error if the file cannot be written, because a
/// restart would undo the command.
fn ensure_persisted(srv: &mut Server, call: &Call<'_>) -> CmdResult {
    srv.persist_cluster_command(call.caller.client);
    check_disk(srv)
}

pub(super) fn check_disk(srv: &Server) -> CmdResult {
    match &srv.cluster {
        Some(node) if node.waits_for_disk() => Err(CmdError::text(format!(
            "ERR {} can't be written. This node sends no cluster bus messages until the write succeeds; see \
             its log for the reason.",
            srv.config.cluster_config_file
        ))),
        _ => Ok(()),
    }
}

/// Parses the arguments from `first` on as distinct slots, or as ranges of slots.
pub(super) fn slots_from(args: Args<'_>, first: usize, are_ranges: bool) -> Result<SlotSet, CmdError> {
    let (mut slots, numbers) = (SlotSet::default(), args.from(first).map(slot_of).collect::<Result<Vec<_>, _>>()?);
    let pairs: Vec<(Slot, Slot)> = match are_ranges {
        true => numbers.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect(),
        false => numbers.into_iter().map(|slot| (slot, slot)).collect(),
    };
    for (first, last) in pairs {
        if first > last {
            return Err(CmdError::text(format!(
                "ERR start slot number {first} is greater than end slot number {last}"
            )));
        }
        for slot in Slot::range(first, last) {
            if slots.has(slot) {
                return Err(CmdError::text(format!("ERR Slot {slot} specified multiple times")));
            }
            slots.insert(slot);
        }
    }
    Ok(slots)
}

fn run_slots_command(
    srv: &mut Server,
    call: &mut Call<'_>,
    are_ranges: bool,
    run: fn(&mut Cluster, &Facts, &SlotSet) -> Result<(), String>,
) -> CmdResult {
    if are_ranges && call.args.len() % 2 == 1 {
        let name = if call.args.is(1, "addslotsrange") { "cluster|addslotsrange" } else { "cluster|delslotsrange" };
        return Err(CmdError::Arity(name.into()));
    }
    let slots = slots_from(call.args, 2, are_ranges)?;
    run_admin_command(srv, call, |core, facts| run(core, facts, &slots))
}

fn run_node_command(
    srv: &mut Server,
    call: &mut Call<'_>,
    run: impl FnOnce(&mut Cluster, &Facts, NodeId) -> Result<(), String>,
) -> CmdResult {
    let id = node_of(call.arg(2), "Unknown node")?;
    run_admin_command(srv, call, |core, facts| run(core, facts, id))
}

fn bump_epoch(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let node = srv.cluster.as_mut().ok_or(DISABLED)?;
    let (bumped, epoch) = (node.core.bump_epoch().is_some(), node.core.nodes().me().config_epoch);
    srv.run_cluster_actions();
    ensure_persisted(srv, call)?;
    call.reply.status(&format!("{} {epoch}", if bumped { "BUMPED" } else { "STILL" }));
    Ok(())
}

fn failover(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let len = call.args.len();
    if call.caller.origin == Origin::Master && len >= 4 && call.args.is(len - 2, "replicaid") {
        return failover_for_master(srv, call);
    }
    let mode = match call.args.len() {
        2 => FailoverMode::Default,
        3 if call.args.is(2, "force") => FailoverMode::Force,
        3 if call.args.is(2, "takeover") => FailoverMode::Takeover,
        4.. => return Err(help::unknown_or_misused(call)),
        _ => return Err(CmdError::Syntax),
    };
    run_admin_command(srv, call, |core, facts| core.fail_over(facts, mode).map_err(str::to_owned))
}

/// Handles `CLUSTER FAILOVER [FORCE] REPLICAID id`, which a master that is shutting down sends to all its replicas. A
/// refusal is only logged, because an error in the replication stream would mean that the data has diverged.
fn failover_for_master(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let core = &mut srv.cluster.as_mut().ok_or(DISABLED)?.core;
    if call.arg(call.args.len() - 1) == core.nodes().me().id.as_bytes() {
        let (kind, started) = match call.args.is(2, "force") {
            true => ("Forced", core.replace_exited_master(&facts)),
            false => ("Manual", core.fail_over(&facts, FailoverMode::Default)),
        };
        match started {
            Ok(()) => log::info!("{kind} failover primary request accepted: the master is shutting down."),
            Err(reason) => log::warn!("The master is shutting down, but this replica can't take over: {reason}"),
        }
        srv.run_cluster_actions();
    }
    call.reply.ok();
    Ok(())
}

fn flush_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.has_keys() {
        return Err(CmdError::Fixed("ERR DB must be empty to perform CLUSTER FLUSHSLOTS."));
    }
    run_admin_command(srv, call, |core, facts| {
        core.flush_slots(facts);
        Ok(())
    })
}

fn keys_in_slot(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let invalid = || CmdError::Fixed("ERR Invalid slot or number of keys");
    let (slot, count) = (call.args.int(2)?, call.args.int(3)?);
    let slot = u64::try_from(slot).ok().and_then(Slot::new).ok_or_else(invalid)?;
    let count = usize::try_from(count).map_err(|_| invalid())?;
    // A resharding tool would take the slot for empty and end its move, while a replica still has its keys.
    let is_served = |core: &Cluster| core.owners().is_own(slot) || core.owners().importing.contains_key(&slot);
    if srv.cluster.as_ref().is_some_and(|node| node.core.may_have_old_data() && is_served(&node.core)) {
        return Err(CmdError::Fixed("CLUSTERDOWN This master has restarted, and a replica may have newer keys"));
    }
    let keys = srv.some_keys_in_slot(call.db(), slot, count);
    call.reply.array(keys.len());
    keys.for_each(|key| call.reply.bulk(key));
    Ok(())
}

fn meet(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 5 {
        return Err(help::unknown_or_misused(call));
    }
    let number = |at: usize, what: &str| {
        let text = call.arg(at);
        let invalid = || CmdError::text(format!("ERR Invalid TCP {what} specified: {}", String::from_utf8_lossy(text)));
        num::parse_i64(text).ok_or_else(invalid)
    };
    let port = number(3, "base port")?;
    let bus_port = match call.args.len() {
        5 => number(4, "bus port")?,
        _ => port.saturating_add(BUS_PORT_OFFSET.into()),
    };
    let invalid = || {
        let (host, port) = (String::from_utf8_lossy(call.arg(2)), String::from_utf8_lossy(call.arg(3)));
        CmdError::text(format!("ERR Invalid node address specified: {host}:{port}"))
    };
    let port_of = |number: i64| u16::try_from(number).ok().filter(|port| *port > 0).ok_or_else(invalid);
    let target = call.arg(2);
    let host = match std::str::from_utf8(target).ok().and_then(|text| text.parse::<IpAddr>().ok()) {
        Some(ip) => Some(Host::parse(ip.to_string().as_bytes()).ok_or_else(invalid)?),
        // Require a letter, so that a mistyped IP address is not taken for a host name.
        None if is_hostname(target) && target.iter().any(u8::is_ascii_alphabetic) => None,
        None => return Err(invalid()),
    };
    let (port, bus_port) = (port_of(port)?, port_of(bus_port)?);
    let (address, name) =
        (Address { host: host.unwrap_or_default(), port, secondary_port: 0, bus_port }, target.to_vec());
    run_admin_command(srv, call, |core, facts| {
        match host {
            Some(_) => core.meet(facts, address),
            None => core.meet_by_name(facts, &name, address),
        }
        Ok(())
    })
}

fn replicate(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let has_keys = srv.has_keys();
    match call.args.len() {
        3 => run_node_command(srv, call, |core, facts, id| core.replicate(facts, id, has_keys)),
        4 if call.args.is(2, "no") && call.args.is(3, "one") => replicate_no_one(srv, call),
        _ => Err(CmdError::Arity("cluster|replicate".into())),
    }
}

fn replicate_no_one(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if core(srv)?.nodes().me().is_master() {
        call.reply.ok();
        return Ok(());
    }
    flush_replica_data(srv, call)?;
    run_admin_command(srv, call, |core, facts| {
        core.stop_replicating(facts);
        Ok(())
    })
}

fn reset(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let hard = match call.args.len() {
        2 => false,
        3 if call.args.is(2, "hard") => true,
        3 if call.args.is(2, "soft") => false,
        4.. => return Err(help::unknown_or_misused(call)),
        _ => return Err(CmdError::Syntax),
    };
    // Keys that are still being loaded would survive the reset.
    if srv.persistence.loading.is_some() {
        return Err(CmdError::Loading);
    }
    let is_master = core(srv)?.nodes().me().is_master();
    if is_master && srv.has_keys() {
        return Err(CmdError::Fixed("ERR CLUSTER RESET can't be called with master nodes containing keys"));
    }
    if !is_master {
        flush_replica_data(srv, call)?;
    }
    srv.subscribers.modules.leave_cluster(call.fx);
    if let Some(node) = &mut srv.cluster {
        node.file.discard_manual_edit(&node.core);
    }
    run_admin_command(srv, call, |core, facts| {
        core.reset(facts, hard);
        Ok(())
    })
}

/// Flushes a replica's data, which belongs to its former master. The flush is propagated and the replication id is
/// changed, so that neither this node's files nor a partial resync can preserve the data.
fn flush_replica_data(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    // A node that waits for its disk does not change its role, so it would continue to replicate into an empty dataset.
    check_disk(srv)?;
    let id = RunId::random(&mut srv.ks.rng);
    srv.replication.ids.change(id);
    let all = 0..srv.ks.dbs().len();
    srv.exec.dirty += srv.empty_databases(all, true, call.fx);
    srv.on_flushall();
    call.replicate_as(&[b"FLUSHALL"]);
    Ok(())
}

fn set_config_epoch(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let epoch = call.args.int(2)?;
    let invalid = || CmdError::text(format!("ERR Invalid config epoch specified: {epoch}"));
    let epoch = u64::try_from(epoch).map_err(|_| invalid())?;
    run_admin_command(srv, call, |core, _| core.set_config_epoch(epoch).map_err(str::to_owned))
}

/// Handles DEBUG DROP-CLUSTER-PACKET-FILTER.
pub fn drop_messages(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let kind = call.args.int(2)?;
    if let Some(node) = &mut srv.cluster {
        node.drop_filter = kind;
    }
    call.reply.ok();
    Ok(())
}

/// Handles DEBUG CLUSTERLINK KILL.
pub fn kill_link(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if !call.args.is(2, "kill") {
        return Err(help::unknown_or_misused(call));
    }
    let facts = srv.cluster_facts();
    let Some(node) = &mut srv.cluster else {
        return Err(CmdError::Fixed("ERR Debug option only available for cluster mode enabled setup!"));
    };
    let id = node_of(call.arg(4), "Unknown node")?;
    let peer = node.core.nodes().find(id).ok_or_else(|| CmdError::text(format!("ERR Unknown node {id}")))?;
    let (to, from) = match () {
        () if call.args.is(3, "to") => (true, false),
        () if call.args.is(3, "from") => (false, true),
        () if call.args.is(3, "all") => (true, true),
        () => return Err(CmdError::text([b"ERR Unknown direction ", call.arg(3)].concat())),
    };
    if from {
        let links = node.incoming.values().filter(|link| link.node == Some(id));
        links.for_each(|link| srv.links.cut(link.link));
    }
    if to && node.outgoing.contains_key(&peer) {
        node.close_outgoing(&mut srv.net, &mut srv.links, peer);
        node.core.on_link(&facts, peer, false);
        srv.run_cluster_actions();
    }
    call.reply.ok();
    Ok(())
}

fn help_text(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(call, HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "ADDSLOTS <slot> [<slot> ...]",
    "    Assigns slots to this node.",
    "ADDSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Assigns ranges of slots to this node.",
    "BUMPEPOCH",
    "    Gives this node the highest config epoch.",
    "CANCELSLOTMIGRATIONS",
    "    Cancels the atomic slot migrations from this node.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Returns the number of failure reports for a node.",
    "COUNTKEYSINSLOT <slot>",
    "    Returns the number of keys that this node has in a slot of the selected database.",
    "DELSLOTS <slot> [<slot> ...]",
    "    Marks slots as unassigned on this node.",
    "DELSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Marks ranges of slots as unassigned on this node.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Promotes this replica to master.",
    "FORGET <node-id>",
    "    Removes a node from the cluster.",
    "GETKEYSINSLOT <slot> <count>",
    "    Returns the names of keys that this node has in a slot of the selected database.",
    "GETSLOTMIGRATIONS",
    "    Lists the running and recent atomic slot migrations.",
    "FLUSHSLOT <slot> [ASYNC|SYNC]",
    "    Deletes all keys of a slot.",
    "FLUSHSLOTS",
    "    Unassigns all slots of this node.",
    "INFO",
    "    Returns the state and statistics of the cluster.",
    "KEYSLOT <key>",
    "    Returns the hash slot of a key.",
    "MEET <ip or host name> <port> [<bus-port>]",
    "    Connects this node to another node, joining their clusters.",
    "MIGRATESLOTS SLOTSRANGE <start slot> <end slot> [...] NODE <node-id> [SLOTSRANGE ...]",
    "    Moves slots atomically from this node to other masters.",
    "MIGRATION (IMPORT <start slot> <end slot> [...]|STATUS (ID <id>|ALL)|CANCEL (ID <id>|ALL))",
    "    Moves slots atomically to this node, or lists or cancels such migrations.",
    "MYID",
    "    Returns the id of this node.",
    "MYSHARDID",
    "    Returns the id of this node's shard.",
    "NODES",
    "    Lists the nodes: <id> <ip:port@bus-port[,hostname]> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
    "PROTECT",
    "    Closes the cluster bus to hosts without the password, without waiting until the cluster is in use.",
    "REPLICATE (<node-id>|NO ONE)",
    "    Makes this node a replica of a master. NO ONE makes a replica an empty master.",
    "RESET [HARD|SOFT]",
    "    Forgets all other nodes and all slots. HARD also resets the node id and the epochs.",
    "SET-CONFIG-EPOCH <epoch>",
    "    Sets the configuration epoch of a new node.",
    "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>)",
    "    Sets the migration state or the owner of a slot.",
    "REPLICAS <node-id>",
    "    Lists the replicas of a master.",
    "SAVECONFIG",
    "    Saves the cluster configuration to disk.",
    "SLOT-STATS (SLOTSRANGE <start slot> <end slot>|ORDERBY <metric> [LIMIT <limit>] [ASC|DESC])",
    "    Returns the key count of this node's slots and, with cluster-slot-stats-enabled, their CPU \
             and network usage.",
    "SLOTS",
    "    Lists ranges of slots with their nodes.",
    "SHARDS",
    "    Lists shards with their slots and nodes.",
    "LINKS",
    "    Lists the connections between this node and others.",
    "VOTERS [<node-id> ... [FORCE]]",
    "    Lists or sets the nodes that vote in failovers. FORCE sets them without a quorum of the \
             current voters.",
];
