//! Executes the [`Action`]s of the Sentinel core, and feeds it connection events and replies.
//!
//! The votes, hello messages and replies of one event loop iteration form a *batch*, which shares one write of
//! sentinel.conf. With a write for each, the failure of many masters would stall the sentinel into TILT mode.
//!
//! Invariants: actions are executed in order. A batch ends before the event loop writes replies to clients.
//!
//! Counterpart in C Redis: `sentinelReconnectInstance`, `sentinelEvent`, and the hiredis callbacks.

use redstart_base::errors::reason;
use redstart_base::resp::encode;
use redstart_base::resp::reader::ReplyScanner;
use redstart_coordination::sentinel::{
    Action, Address, Certainty, Event, Facts, Level, LinkEvent, LinkId, Refusal, Sentinel, UNSAVED,
};
use redstart_os::net::tls;
use redstart_os::sys::fork::exit_now;

use super::sentinel_facts;
use crate::Server;
use crate::runtime::links::{self, Fallback, Owner, Target};

/// An outgoing connection to a monitored server or another sentinel.
pub struct Connection {
    link: links::LinkId,
    /// Tracks how much input has been scanned for the end of the next RESP reply.
    end: ReplyScanner,
    to: Address,
}

/// The connect timeout. The Sentinel state machine retries a connection attempt that times out.
const CONNECT_US: u64 = 10_000_000;
/// The maximum size of a reply, far above any valid one. INFO of a server with many clients is about 10 KiB.
const REPLY_MAX: usize = 64 << 20;
/// The exit code of a crash caused by SENTINEL SIMULATE-FAILURE.
const CRASHED: i32 = 99;

impl Server {
    /// Executes the actions that the Sentinel state machine has queued.
    pub(super) fn run_sentinel_actions(&mut self) {
        let mut is_changed = false;
        while let Some(node) = &mut self.sentinel
            && let Some(action) = node.core.take_action()
        {
            match action {
                Action::Connect { link, to, .. } => self.open_sentinel_link(link, to),
                Action::Disconnect(link) => {
                    if let Some(conn) = node.connections.remove(&link) {
                        self.links.close(&mut self.net, conn.link);
                    }
                }
                Action::Send(link, args) => {
                    let Some(conn) = node.connections.get(&link) else { continue };
                    let mut request = Vec::new();
                    encode::request(&mut request, args.iter().map(Vec::as_slice));
                    self.links.send(conn.link, &request);
                }
                Action::Resolve(host) => self.resolve_for_sentinel(&host),
                Action::Save { sync: true } => {
                    self.save_sentinel();
                    is_changed = false;
                }
                Action::Save { sync: false } => is_changed = true,
                Action::Emit(event) => self.emit_sentinel_event(&event),
                Action::Log(level, text) => log_at(level, &text),
                Action::Run(script) => self.enqueue_script(script),
                Action::Crash => exit_now(CRASHED),
            }
        }
        if is_changed {
            self.save_sentinel();
        }
    }

    /// Executes the queued actions, or leaves them to the end of the batch if they include a write of sentinel.conf.
    pub(super) fn batch_sentinel_actions(&mut self) {
        let Some(node) = &self.sentinel else { return };
        if node.ended_batch == self.event_loop.iterations || !node.core.has_queued_save() {
            self.run_sentinel_actions();
        }
    }

    /// Runs a command that changes the configuration. Fails if the change could not be saved, as in Redis.
    pub(super) fn configure_sentinel(
        &mut self,
        change: impl FnOnce(&mut Sentinel, &Facts) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.run_sentinel_command(change)?;
        let is_unsaved = self.sentinel.as_ref().is_some_and(|node| node.core.is_unsaved());
        if is_unsaved { Err(Refusal(UNSAVED.to_owned())) } else { Ok(()) }
    }

    /// Runs a command on the Sentinel state machine, and executes the resulting actions.
    pub(super) fn run_sentinel_command<T>(
        &mut self,
        command: impl FnOnce(&mut Sentinel, &Facts) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let facts = sentinel_facts(&self.clock);
        let Some(node) = &mut self.sentinel else {
            return Err(Refusal("ERR This instance is not running in Sentinel mode".to_owned()));
        };
        let done = command(&mut node.core, &facts)?;
        self.run_sentinel_actions();
        Ok(done)
    }

    /// Logs an event and, unless it is a debug event, publishes it on the channel with the event's name.
    pub(super) fn emit_sentinel_event(&mut self, event: &Event) {
        log_at(event.level, &format!("{} {}", event.name, event.text));
        if event.level != Level::Debug {
            self.publish(event.name.as_bytes(), event.text.as_bytes());
        }
    }

    fn open_sentinel_link(&mut self, id: LinkId, to: Address) {
        let source = self.config.bind_source_addr.parse().ok();
        // A hostname may resolve differently by now, so the known address is only the fallback. Without it, a failure
        // of the name service would look like a failure of the instance.
        let fallback = to.is_resolved().then(|| Fallback::prompt(to.ip, to.port));
        let tls = self.tls.connector.as_ref().filter(|_| self.config.tls_replication);
        let target = Target { host: &to.host, port: to.port, source, limit_us: Some(CONNECT_US), tls };
        let link =
            self.links.open_with_fallback(&mut self.net, Owner::Watched(id), &target, fallback, self.clock.mono_us());
        if let Some(node) = &mut self.sentinel {
            node.connections.insert(id, Connection { link, end: ReplyScanner::default(), to });
        }
    }

    pub(crate) fn on_sentinel_link(&mut self, link: links::LinkId, id: LinkId, event: links::Event) {
        match event {
            links::Event::Input(_) => self.read_sentinel_link(id),
            links::Event::Up => match self.links.ends(link) {
                Some((remote, local)) => {
                    let conn = self.sentinel.as_ref().and_then(|node| node.connections.get(&id));
                    let has_moved = conn.is_some_and(|conn| conn.to.ip != remote);
                    if let (true, Some(node)) = (has_moved, &mut self.sentinel) {
                        let host = node.connections[&id].to.host.clone();
                        node.core.set_address(&host, remote);
                    }
                    self.report_sentinel_link_event(id, LinkEvent::Up { remote, local });
                }
                None => self.close_sentinel_link(id, "the connection was closed immediately"),
            },
            links::Event::Failed { error, .. } if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                self.report_sentinel_link_event(id, LinkEvent::Refused(reason(&error)));
            }
            links::Event::Failed { error, .. } | links::Event::Closed(Some(error)) => {
                let event = tls::explain_failure(&error).map_or(LinkEvent::Down(reason(&error)), LinkEvent::TlsFailed);
                self.report_sentinel_link_event(id, event);
            }
            links::Event::Closed(None) => {
                self.report_sentinel_link_event(id, LinkEvent::Down("Server closed the connection".to_owned()));
            }
        }
    }

    fn report_sentinel_link_event(&mut self, id: LinkId, event: LinkEvent) {
        let facts = sentinel_facts(&self.clock);
        let Some(node) = &mut self.sentinel else { return };
        if !matches!(event, LinkEvent::Up { .. }) {
            node.connections.remove(&id);
        }
        node.core.on_link(&facts, id, event);
        self.batch_sentinel_actions();
    }

    /// Closes a connection after an error and reports that to the Sentinel state machine.
    fn close_sentinel_link(&mut self, id: LinkId, why: &str) {
        let Some(conn) = self.sentinel.as_ref().and_then(|node| node.connections.get(&id)) else { return };
        self.links.close(&mut self.net, conn.link);
        self.report_sentinel_link_event(id, LinkEvent::Down(why.to_owned()));
    }

    /// Passes all complete replies received on a connection to the Sentinel state machine.
    fn read_sentinel_link(&mut self, id: LinkId) {
        // A slow write of sentinel.conf may have come first. A lease grant runs from the arrival of a reply, and would
        // expire too early with the time from before that write.
        self.clock.refresh();
        let facts = sentinel_facts(&self.clock);
        while let Some(node) = &mut self.sentinel
            && let Some(conn) = node.connections.get_mut(&id)
        {
            let certainty = if self.links.is_looking_up(conn.link) { Certainty::Provisional } else { Certainty::Final };
            let (link, input) = (conn.link, self.links.input(conn.link));
            match conn.end.find_end(input) {
                Ok(Some(length)) => {
                    conn.end = ReplyScanner::default();
                    node.core.on_reply(&facts, id, &input[..length], certainty);
                    self.links.take(link, length);
                    self.batch_sentinel_actions();
                }
                Ok(None) if input.len() <= REPLY_MAX => return,
                Ok(None) => return self.close_sentinel_link(id, "the reply is too long"),
                Err(_) => return self.close_sentinel_link(id, "protocol error in the reply"),
            }
        }
    }
}

fn log_at(level: Level, text: &str) {
    match level {
        Level::Debug => log::trace!("{text}"),
        Level::Verbose => log::debug!("{text}"),
        Level::Notice => log::info!("{text}"),
        Level::Warning => log::warn!("{text}"),
    }
}
