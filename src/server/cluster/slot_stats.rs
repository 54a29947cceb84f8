//! CLUSTER SLOT-STATS: the key count and resource usage of this node's slots.
//!
//! With `cluster-slot-stats-enabled`, each call is charged to the slot of its keys: CPU time, and the bytes of the
//! request, the reply, the replication stream and shard channel messages. MULTI and EXEC have no keys and are not
//! charged. The feature costs nothing while it is off, because `Server::charge_slot` is called only behind the existing
//! `Exec::slow_ticks` check.
//!
//! A script's calls are charged as part of the script. A slot's stats are reset when the slot leaves this shard.
//!
//! Counterpart in Valkey: `cluster_slot_stats.c`.

use redstart_base::resp::encode;
use redstart_coordination::cluster::{SLOTS, Slot};
use redstart_os::sys::clock::ticks_to_ns;
use redstart_store::call::{Args, Call, CmdError, CmdResult, Origin};
use redstart_store::command::help;
use redstart_store::command::spec::MOVABLEKEYS;

use super::commands::{core, slot_of};
use crate::Server;
use crate::diagnostics::CompletedCall;
use crate::exec::registry::{CommandId, Registry};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    KeyCount,
    CpuUsec,
    NetworkBytesIn,
    NetworkBytesOut,
}

/// The CLUSTER SLOT-STATS metrics in reply order. The first, the key count, is available even without
/// `cluster-slot-stats-enabled`.
const METRICS: [(Metric, &str); 4] = [
    (Metric::KeyCount, "key-count"),
    (Metric::CpuUsec, "cpu-usec"),
    (Metric::NetworkBytesIn, "network-bytes-in"),
    (Metric::NetworkBytesOut, "network-bytes-out"),
];

#[derive(Clone, Copy, Default)]
struct Cost {
    ticks: u64,
    received: u64,
    sent: u64,
}

/// The resource usage of each slot since the last reset.
pub(super) struct Costs {
    slots: Box<[Cost]>,
    /// The hash slot of the last command that was counted in the slot stats. The bytes that the command adds to the
    /// replication stream are counted later, when it is propagated.
    last: Option<Slot>,
}

impl Default for Costs {
    fn default() -> Costs {
        Costs { slots: vec![Cost::default(); SLOTS].into_boxed_slice(), last: None }
    }
}

impl Registry {
    fn slot_of_request(&self, command_id: CommandId, args: Args<'_>) -> Option<Slot> {
        let command = self.entry(command_id);
        match command.key_range.0 {
            _ if command.spec.keys.is_empty() => None,
            first if first > 0 && !command.spec.flags.has(MOVABLEKEYS) => args.opt(first as usize).map(Slot::of),
            _ => self.keys_of(command_id, args).first().map(|key| Slot::of(key)),
        }
    }
}

impl Server {
    /// Resets all slot stats, and enables or disables them according to `cluster-slot-stats-enabled`.
    pub fn reset_slot_costs(&mut self) {
        if let Some(node) = &mut self.cluster {
            node.costs = self.config.cluster_slot_stats_enabled.then(Costs::default);
        }
    }

    fn slot_costs(&mut self) -> Option<&mut Costs> {
        self.cluster.as_mut()?.costs.as_mut()
    }

    /// Adds a finished command's CPU time and network bytes to the stats of its hash slot.
    pub fn charge_slot(&mut self, done: &CompletedCall<'_>) {
        let origin = done.caller.origin;
        let is_counted = matches!(origin, Origin::Client | Origin::Exec | Origin::Master);
        // Skip EXEC. It finishes after its queued commands and has no keys, so it would clear `Costs::last`, the slot
        // that their replication traffic is counted for.
        if !is_counted || self.slot_costs().is_none() || self.registry.entry(done.command_id).spec.name == "exec" {
            return;
        }
        let slot = self.registry.slot_of_request(done.command_id, done.args);
        let Some(costs) = self.slot_costs() else { return };
        costs.last = slot;
        let Some(slot) = slot else { return };
        let cost = &mut costs.slots[slot.index()];
        cost.ticks += done.ticks;
        if done.first_run {
            cost.received += encode::request_len(done.args.iter()) as u64;
        }
        if origin != Origin::Master {
            cost.sent += done.reply_bytes as u64;
        }
    }

    /// Adds `bytes` of replication stream, once per replica, to the stats of the last command's hash slot.
    #[inline]
    pub fn charge_stream(&mut self, bytes: usize) {
        if self.cluster.as_ref().is_some_and(|node| node.costs.is_some()) && self.exec.current.is_some() {
            let replicas = self.replication.replicas.len();
            if let Some(costs) = self.slot_costs()
                && let Some(slot) = costs.last
            {
                costs.slots[slot.index()].sent += (bytes * replicas) as u64;
            }
        }
    }

    /// Adds a shard channel message that was delivered to `receivers` subscribers to the stats of the channel's hash
    /// slot.
    pub fn charge_message(&mut self, channel: &[u8], message: &[u8], receivers: usize) {
        if let Some(costs) = self.slot_costs() {
            let each = encode::request_len([b"smessage", channel, message].into_iter());
            costs.slots[Slot::of(channel).index()].sent += (each * receivers) as u64;
        }
    }

    /// Resets the stats of slots that this shard no longer owns.
    pub(super) fn reset_costs_of_lost_slots(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let Some(costs) = &mut node.costs else { return };
        let own = Some(node.core.shard_master());
        for slot in Slot::all().filter(|slot| node.core.owners().of(*slot) != own) {
            costs.slots[slot.index()] = Cost::default();
        }
    }

    fn slot_metric(&self, metric: Metric, slot: Slot) -> u64 {
        let costs = self.cluster.as_ref().and_then(|node| node.costs.as_ref());
        let cost = costs.map(|costs| costs.slots[slot.index()]).unwrap_or_default();
        match metric {
            Metric::KeyCount => self.keys_in_slot(slot) as u64,
            Metric::CpuUsec => ticks_to_ns(cost.ticks) / 1000,
            Metric::NetworkBytesIn => cost.received,
            Metric::NetworkBytesOut => cost.sent,
        }
    }
}

pub(super) fn slot_stats(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let shard = core(srv)?;
    let own = shard.owners().slots_of(shard.shard_master());
    let metrics = if srv.config.cluster_slot_stats_enabled { &METRICS[..] } else { &METRICS[..1] };
    let slots: Vec<Slot> = if call.args.is(2, "slotsrange") && call.args.len() == 5 {
        let (first, last) = (slot_of(call.arg(3))?, slot_of(call.arg(4))?);
        if first > last {
            return Err(CmdError::text(format!(
                "ERR Start slot number {first} is greater than end slot number {last}"
            )));
        }
        own.iter().filter(|slot| (first..=last).contains(slot)).collect()
    } else if call.args.is(2, "orderby") {
        let order = OrderBy::of(call, metrics)?;
        let mut values: Vec<_> = own.iter().map(|slot| (slot, srv.slot_metric(order.metric, slot))).collect();
        // The sort is stable, so ties stay in slot order.
        match order.is_ascending {
            true => values.sort_by_key(|(_, value)| *value),
            false => values.sort_by_key(|(_, value)| std::cmp::Reverse(*value)),
        }
        values.into_iter().take(order.limit).map(|(slot, _)| slot).collect()
    } else {
        return Err(help::unknown_or_misused(call));
    };
    call.reply.array(slots.len());
    for slot in slots {
        call.reply.array(2);
        call.reply.len_of(slot.index());
        call.reply.map(metrics.len());
        for (metric, name) in metrics {
            call.reply.bulk(name.as_bytes());
            call.reply.len_of(srv.slot_metric(*metric, slot) as usize);
        }
    }
    Ok(())
}

/// The parsed ORDERBY arguments.
struct OrderBy {
    metric: Metric,
    limit: usize,
    is_ascending: bool,
}

impl OrderBy {
    fn of(call: &Call<'_>, metrics: &[(Metric, &str)]) -> Result<OrderBy, CmdError> {
        let unknown = CmdError::Fixed("ERR Unrecognized sort metric for ORDERBY.");
        let metric = metrics.iter().find(|(_, name)| call.args.is(3, name)).ok_or(unknown)?.0;
        let (mut limit, mut is_ascending, mut at) = (None, None, 4);
        while at < call.args.len() {
            let is_repeated = if call.args.is(at, "limit") && at + 1 < call.args.len() {
                at += 1;
                let out_of_range = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
                let wanted = usize::try_from(call.args.int(at)?).ok().filter(|wanted| (1..=SLOTS).contains(wanted));
                limit.replace(wanted.ok_or(CmdError::Fixed(out_of_range))?).is_some()
            } else if call.args.is(at, "asc") || call.args.is(at, "desc") {
                is_ascending.replace(call.args.is(at, "asc")).is_some()
            } else {
                return Err(CmdError::Syntax);
            };
            if is_repeated {
                return Err(CmdError::Fixed("ERR Multiple filters of the same type are disallowed."));
            }
            at += 1;
        }
        Ok(OrderBy { metric, limit: limit.unwrap_or(SLOTS), is_ascending: is_ascending.unwrap_or(false) })
    }
}
