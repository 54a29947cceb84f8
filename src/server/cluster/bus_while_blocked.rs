//! The bus beside a command that takes long.
//!
//! *Duty:* a node that is silent for `cluster-node-timeout` is held for dead, also if it is at work. So MIGRATE, which waits
//! for another server, and RESTORE of a long payload let the bus have a turn now and then. *Does not know:* what they do.
//! *Invariants:* only the bus is served, and as in the middle of a unit: no client is read, no key changes, and a new role
//! waits for the end of the command. Nothing is borrowed from the data set meanwhile. *Counterpart in C Redis:* none;
//! there a big key costs a master its place.

use std::time::Duration;

use crate::call::{Call, CmdResult, Origin};
use crate::command::generic::dump;
use crate::rdb::{self, PayloadError, ValueOwned};
use crate::server::Server;
use crate::server::registry::Handler;
use crate::sys::lookup::BackgroundTask;

/// Between two looks at the bus.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A shorter payload is read in a few dozen milliseconds.
const LARGE_PAYLOAD: usize = 1 << 20;

impl Server {
    /// Whether a command can let the bus have a turn: not while it is part of something larger.
    fn may_serve_bus(&self) -> bool {
        self.cluster.is_some() && self.between_units().is_some()
    }

    /// Answers other nodes, waiting for them at most so long.
    pub fn serve_bus(&mut self, at_most: Duration) {
        if !self.may_serve_bus() {
            return;
        }
        self.open_unit();
        let saved = self.exec.save_state();
        self.serve_link_events(at_most);
        self.tick_cluster();
        self.exec.restore_state(saved);
        self.close_unit();
    }

    /// On a node of a cluster RESTORE is run by [`restore`].
    pub(super) fn install_cluster_restore(&mut self) {
        for name in [b"restore".as_slice(), b"restore-asking"] {
            if let Some(command_id) = self.registry.by_full_name(name) {
                self.registry.entry_mut(command_id).run = Handler::Server(restore);
            }
        }
    }

    /// Reads a payload; a long one in a thread, while this one serves the bus.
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
    // The slot may have gone meanwhile.
    let client = call.caller.client.slot as usize;
    if call.caller.origin == Origin::Client
        && let Some(command_id) = srv.clients[client].last_command
    {
        srv.check_cluster_redirect(client, command_id, call.args)?;
    }
    dump::store(&mut srv.ks, call, &options, value)
}
