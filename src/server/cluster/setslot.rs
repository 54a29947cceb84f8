//! CLUSTER SETSLOT, and the clients that wait while this node takes a slot.
//!
//! `cluster::slot_assignment` has the steps. The command blocks until the node may take the slot, which needs a wait only
//! for a new epoch or write lease. It then takes effect, and its reply is held until the replicas know. The rest of a
//! pipeline runs meanwhile, so that its commands share one round trip and one write of nodes.conf.
//!
//! Invariant: a client has `Flags::AWAITS_REPLICAS` only while it is in `ClusterNode::slot_clients`.
//!
//! Counterpart in C Redis: the SETSLOT part of `clusterCommand`.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::cluster::Slot;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::slot_assignment::Readiness;
use redstart_store::call::{BlockOn, Call, ClientRef, CmdError, CmdResult, Origin, WaitFor, options};

use super::commands::{DISABLED, check_disk, core, run_admin_command, slot_of};
use crate::Server;
use crate::client::Flags;

/// The interval at which a blocked command runs again.
const RETRY_MS: i64 = 2;
const TIMED_OUT: &str = "ERR Timed out before this node could take the slot. It needs a working disk, and answers from \
                         a quorum of the voters or from all of its replicas. Remove lost replicas with CLUSTER FORGET";
const SUPERSEDED: CmdError = CmdError::Fixed("ERR Another CLUSTER SETSLOT has changed the slot while this one waited");

pub(super) fn set_slot(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let is_from_master = call.caller.origin == Origin::Master;
    if !core(srv)?.nodes().me().is_master() && !is_from_master {
        return Err(CmdError::Fixed("ERR Please use SETSLOT only with masters."));
    }
    let slot = slot_of(call.arg(2))?;
    let (mut count, mut deadline) = (call.args.len(), None);
    if count >= 6 && call.args.is(count - 2, "timeout") {
        deadline = options::timeout_millis(call.arg(count - 1), call.now)?;
        count -= 2;
    }
    let is_action = |word: &str| count == 5 && call.args.is(3, word);
    // Replace a malformed node id with one that matches no node. The cluster state machine then reports the unknown
    // node, unless one of its earlier checks fails first.
    let named = call.args.opt(4).map(|text| (RunId::parse(text).unwrap_or(RunId::ZERO), String::from_utf8_lossy(text)));
    let id = named.as_ref().map_or(RunId::ZERO, |(id, _)| *id);
    let action = match () {
        () if is_action("migrating") => SetSlotAction::Migrating(id),
        () if is_action("importing") => SetSlotAction::Importing(id),
        () if is_action("node") => SetSlotAction::Node(id),
        () if count == 4 && call.args.is(3, "stable") => SetSlotAction::Stable,
        () => {
            return Err(CmdError::Fixed("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"));
        }
    };
    if is_from_master {
        let facts = srv.cluster_facts();
        srv.cluster.as_mut().ok_or(DISABLED)?.core.apply_replicated_setslot(&facts, slot, action);
        srv.run_cluster_actions();
        call.reply.ok();
        return Ok(());
    }
    match prepare(srv, call, slot, action)? {
        Readiness::Waiting => return block(srv, call, deadline),
        Readiness::Superseded => return Err(SUPERSEDED),
        Readiness::Unaffected | Readiness::Ready => {}
    }
    let has_keys = matches!(action, SetSlotAction::Node(_)) && srv.keys_in_slot(slot) > 0;
    run_admin_command(srv, call, |core, facts| {
        let with_given_id = |text: String| match &named {
            Some((id, given)) => text.replace(&id.to_string(), given),
            None => text,
        };
        core.set_slot(facts, slot, action, has_keys).map_err(with_given_id)
    })?;
    // A repeated command must not be answered before the first one either.
    if matches!(action, SetSlotAction::Node(_)) && core(srv)?.owners().is_own(slot) && !call.caller.must_obey() {
        srv.hold_until_replicas_know(call.caller.client);
    }
    Ok(())
}

fn prepare(srv: &mut Server, call: &Call<'_>, slot: Slot, action: SetSlotAction) -> Result<Readiness, CmdError> {
    // A transaction or script cannot block, so it takes an epoch as CLUSTER BUMPEPOCH does.
    if call.caller.origin != Origin::Client {
        return Ok(Readiness::Unaffected);
    }
    let facts = srv.cluster_facts();
    let node = srv.cluster.as_mut().ok_or(DISABLED)?;
    let readiness = node.core.prepare_setslot(&facts, slot, action, call.woken_by.is_some());
    if readiness == Readiness::Unaffected {
        return Ok(readiness);
    }
    // The ping to the replicas would wait for the pending write of nodes.conf, which can hang with the slot in the file.
    let awaits_write = node.file_state.is_outdated() && !node.core.replicas_to_await(&facts).is_empty();
    srv.run_cluster_actions();
    check_disk(srv)?;
    Ok(if readiness == Readiness::Ready && awaits_write { Readiness::Waiting } else { readiness })
}

fn block(srv: &Server, call: &mut Call<'_>, deadline: Option<Millis>) -> CmdResult {
    let deadline = deadline.unwrap_or(call.now.plus(core(srv)?.assignment_limit_ms()));
    let wait = BlockOn::new(WaitFor::Background(TIMED_OUT), [].into_iter(), Some(deadline));
    call.block_on(BlockOn { retry_at: Some(call.now.plus(RETRY_MS)), ..wait });
    Ok(())
}

impl Server {
    fn hold_until_replicas_know(&mut self, client_ref: ClientRef) {
        let Some(node) = self.cluster.as_mut().filter(|node| node.core.awaits_replicas()) else { return };
        let Some(client) = self.clients.find(client_ref) else { return };
        debug_assert_eq!(client.flags.contains(Flags::AWAITS_REPLICAS), node.slot_clients.contains(&client_ref));
        if !client.flags.contains(Flags::AWAITS_REPLICAS) {
            client.flags.insert(Flags::AWAITS_REPLICAS);
            node.slot_clients.push(client_ref);
        }
    }

    /// Ends the wait for the replicas if it is over. The replies then depend on the pending write of nodes.conf.
    pub(super) fn release_slot_clients(&mut self) {
        let is_over = |node: &&mut Box<super::ClusterNode>| !node.core.awaits_replicas() || node.waits_for_disk();
        let Some(node) = self.cluster.as_mut().filter(is_over) else { return };
        for client_ref in std::mem::take(&mut node.slot_clients) {
            let Some(client) = self.clients.find(client_ref) else { continue };
            client.flags.remove(Flags::AWAITS_REPLICAS);
            if node.waits_for_disk() {
                self.clients.close_asap(client_ref.index);
            } else {
                node.admin_clients.push(client_ref);
                self.clients.schedule_write(client_ref.index);
                self.clients.schedule_read(client_ref.index);
            }
        }
    }
}
