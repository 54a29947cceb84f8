//! MONITOR: sends every call to the monitoring clients as one line.
//!
//! Invariants: a call is shown after it has run, so the commands of a transaction appear before its EXEC.
//! Administrative commands are not shown, and nothing is shown while loading.
//!
//! Counterpart in C Redis: `replicationFeedMonitors`, `monitorCommand`.

use std::io::Write;

use redstart_base::quote::repr;
use redstart_os::sys::clock::wall_us;
use redstart_store::call::{Args, Call, Caller, ClientIndex, ClientRef, Origin};
use redstart_store::command::spec::{ADMIN, SKIP_MONITOR};

use super::{CompletedCall, redact};
use crate::Server;
use crate::client::Flags;
use crate::exec::checks::SlowPathFlags;

impl Server {
    /// Puts a client into MONITOR mode.
    pub fn start_monitor(&mut self, client_ref: ClientRef) {
        self.clients[client_ref.index].flags.insert(Flags::MONITOR);
        self.diagnostics.monitors.push(client_ref);
        self.refresh_diagnostics();
    }

    /// Takes a client out of MONITOR mode, on RESET or disconnect.
    pub fn stop_monitor(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        if !client.flags.contains(Flags::MONITOR) {
            return;
        }
        client.flags.remove(Flags::MONITOR);
        let client_ref = client.reference(client_index);
        self.diagnostics.monitors.retain(|monitor| *monitor != client_ref);
        self.refresh_diagnostics();
    }

    pub(super) fn feed_monitors(&mut self, call: &CompletedCall<'_>) {
        let spec = self.registry.entry(call.command_id).spec;
        if !spec.flags.has(ADMIN.or(SKIP_MONITOR)) {
            self.show_to_monitors(spec.name, call.args, call.caller);
        }
    }

    /// Shows a command such as EVAL to MONITOR clients before it runs, so that it precedes the commands that its script
    /// calls.
    pub fn show_script_to_monitors(&mut self, call: &Call<'_>) {
        if !self.diagnostics.monitors.is_empty() {
            self.show_to_monitors("", call.args, *call.caller);
        }
    }

    fn show_to_monitors(&mut self, command: &str, args: Args<'_>, caller: Caller) {
        if self.exec.has_flag(SlowPathFlags::LOADING) {
            return;
        }
        let line = self.monitor_line(command, args, caller);
        for client_ref in self.diagnostics.monitors.clone() {
            if self.clients.find(client_ref).is_some_and(|client| !client.flags.contains(Flags::REPLY_OFF)) {
                self.push_message(client_ref, |out| out.raw(&line));
            }
        }
    }

    fn monitor_line(&mut self, command: &str, args: Args<'_>, caller: Caller) -> Vec<u8> {
        let now = wall_us();
        let mut line = Vec::with_capacity(64 + args.total_len());
        write!(line, "+{}.{:06} ", now.div_euclid(1_000_000), now.rem_euclid(1_000_000))
            .expect("writing to a Vec cannot fail");
        let client_index = caller.client.index;
        // SELECT is shown with the newly selected database.
        let db = self.clients.find(caller.client).map_or(caller.db, |client| client.db).0;
        let written = match caller.origin {
            Origin::Script => write!(line, "[{} lua]", caller.db.0),
            _ if self.clients.get(client_index).is_none() => write!(line, "[{db} ?:0]"),
            _ if self.clients[client_index].stream.is_unix() => write!(line, "[{db} unix:{}]", self.config.unixsocket),
            _ => write!(line, "[{db} {}]", self.peer_name(client_index)),
        };
        written.expect("writing to a Vec cannot fail");
        for arg in redact::redacted_args(command, args) {
            line.push(b' ');
            repr(&mut line, arg);
        }
        line.extend_from_slice(b"\r\n");
        line
    }
}
