//! Serving the cluster bus during and between long-running commands.
//!
//! A node that sends nothing for `cluster-node-timeout` is considered failed, even if it is only busy. After a slow
//! command, the bus is therefore served before the next client. MIGRATE, which waits for another server, and RESTORE of
//! a large payload also serve it while they run.
//!
//! Invariants: during a command, the rules of an open execution unit apply: no client is read, no key changes, and a
//! role change is deferred until the command ends. The command holds no references into the dataset meanwhile.
//!
//! Counterpart in C Redis: none; in Redis a big key can cause a failover.

use std::time::Duration;

use redstart_os::sys::lookup::BackgroundTask;
use redstart_store::call::{Call, CmdResult, Origin};
use redstart_store::command::generic::dump;
use redstart_store::rdb::{self, PayloadError, ValueOwned};

use super::{ClusterNode, TICK_US};
use crate::Server;
use crate::exec::registry::{Handler, Registry};
use crate::runtime::links::Owner;

/// How long each poll of the cluster bus may wait during a long-running command.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The RESTORE payload size from which parsing moves to another thread, so that the main thread can serve the cluster
/// bus. A smaller payload is parsed in a few dozen milliseconds.
const LARGE_PAYLOAD: usize = 1 << 20;

impl Server {
    /// Returns true if cluster bus messages may be handled while the current command runs. That is not allowed inside a
    /// transaction or script.
    fn may_serve_bus(&self) -> bool {
        self.cluster.is_some() && self.between_units().is_some()
    }

    /// Serves the bus if the cluster timer has missed a tick. Called before each client, and before that timer, which
    /// would otherwise close a link on which a PONG waits unread.
    #[inline]
    pub(crate) fn serve_bus_if_late(&mut self) {
        if self.cluster.as_ref().is_some_and(|node| self.clock.mono_us() > node.next_tick_us + TICK_US) {
            self.serve_late_bus();
        }
    }

    #[cold]
    fn serve_late_bus(&mut self) {
        if !self.may_serve_bus() || self.event_loop.exit.is_some() {
            return;
        }
        // Try each socket, because a poll would also fetch events of clients, and so prolong this iteration.
        (0..self.cluster.as_deref().map_or(0, ClusterNode::listener_count)).for_each(|index| self.accept_nodes(index));
        let is_bus = |owner| matches!(owner, Owner::Bus(_));
        for _ in 0..self.links.assume_ready(&mut self.net, is_bus, self.clock.mono_us()) {
            let Some((link, Owner::Bus(end), event)) = self.links.next(&mut self.net, is_bus) else { break };
            self.on_bus_link(link, end, event);
        }
        self.tick_cluster();
        self.flush_cluster_config();
        self.capture_lease_deadline();
    }

    /// Handles cluster bus events and runs the cluster timer, waiting up to `at_most` for events.
    pub fn serve_bus(&mut self, at_most: Duration) {
        if !self.may_serve_bus() {
            return;
        }
        self.exec.open_unit(&mut self.clock);
        let saved = self.exec.save_state();
        let before = (self.replication.is_replica(), self.ks.total_keys());
        self.serve_link_events(at_most);
        self.tick_cluster();
        debug_assert_eq!((self.replication.is_replica(), self.ks.total_keys()), before);
        self.exec.restore_state(saved);
        self.exec.close_unit(&mut self.clock);
    }

    /// Parses the payload of RESTORE. A large payload is parsed in another thread while this thread handles cluster bus
    /// messages.
    fn read_payload(&mut self, call: &Call<'_>) -> Result<ValueOwned, PayloadError> {
        let (payload, limits, checksums) =
            (call.arg(3), self.ks.settings.limits, dump::verifies_checksum(&self.ks, call));
        if payload.len() >= LARGE_PAYLOAD && call.caller.origin == Origin::Client && self.may_serve_bus() {
            let copy = payload.to_vec();
            let task = BackgroundTask::spawn("restore", move || rdb::parse_payload(&copy, &limits, checksums));
            while let Ok(task) = &task {
                match task.try_result() {
                    Some(Some(value)) => return value,
                    Some(None) => break,
                    None => self.serve_bus(POLL_INTERVAL),
                }
            }
        }
        rdb::parse_payload(payload, &limits, checksums)
    }
}

fn restore(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let options = dump::check_restore_args(&mut srv.ks, call)?;
    let value = srv.read_payload(call);
    // Check for a redirect again: bus messages handled during parsing may have moved the key's slot.
    let client_index = call.caller.client.index;
    if call.caller.origin == Origin::Client
        && let Some(command_id) = srv.clients[client_index].last_command
    {
        srv.check_cluster_redirect(client_index, command_id, call.args)?;
    }
    dump::store(&mut srv.ks, call, &options, value)
}

/// Replaces the handler of RESTORE with `restore`, which keeps handling cluster bus messages while it parses a
/// large payload.
pub(super) fn install_restore(registry: &mut Registry) {
    for name in [b"restore".as_slice(), b"restore-asking"] {
        if let Some(command_id) = registry.by_full_name(name) {
            registry.entry_mut(command_id).run = Handler::Server(restore);
        }
    }
}
