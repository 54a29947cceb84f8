//! Notices promptly that the master has restarted after a reset of its machine.
//!
//! TCP doubles the time between its retransmissions, so after an outage of 30 s a replica can need another 20 s to learn
//! that its connection is gone. A master that has lost data accepts writes until a newer replica reconnects, and those
//! writes are then lost. While TCP retransmits, the replica therefore asks for the master's replication id over new
//! connections.
//!
//! Invariants: the link is given up only if the master has another id. After a mere partition, a reconnection could need
//! a full sync, and the master would count this replica twice.
//!
//! Counterpart in C Redis: none.

use redstart_coordination::repl::command;
use redstart_store::metrics::info::Info;

use super::connect::target;
use super::{LinkState, link_settings};
use crate::Server;
use crate::runtime::links::{Event, LinkId, Owner};

/// The time between two probes, and the timeout of each.
const PROBE_US: u64 = 500_000;
/// An established connection needs over a second for this many retransmissions. A lost packet or two cause fewer.
const STREAM_RETRANSMISSIONS: u8 = 3;

#[derive(Default)]
pub(super) struct Probe {
    link: Option<LinkId>,
    next_us: u64,
    has_logged_denial: bool,
}

fn is_denied(replies: &[u8]) -> bool {
    replies.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"-NOPERM"))
}

impl Server {
    /// Returns true if the master's kernel does not answer the packets of the link.
    fn is_master_silent(&mut self) -> bool {
        let Some(replica) = self.replication.replica_state.as_ref().filter(|_| self.uses_restart_check()) else {
            return false;
        };
        match replica.link_state {
            LinkState::Link(id) => replica.link.is_connecting() && self.links.retransmissions(id) > 0,
            LinkState::Stream(client) => {
                self.clients.find(client).is_some_and(|it| it.stream.retransmissions() >= STREAM_RETRANSMISSIONS)
            }
            LinkState::None | LinkState::Unconfirmed | LinkState::Loaded(_) => false,
        }
    }

    /// Ends the previous probe, and begins the next one if the master is silent. Called from cron.
    pub(super) fn probe_silent_master(&mut self) {
        let now_us = self.clock.mono_us();
        let Some(probe) = self.replication.replica_state.as_mut().map(|replica| &mut replica.probe) else { return };
        // Each lookup has a thread, so they must not pile up while the name service is unreachable.
        if now_us < probe.next_us || probe.link.is_some_and(|id| self.links.is_looking_up(id)) {
            return;
        }
        probe.next_us = now_us + PROBE_US;
        if let Some(id) = probe.link.take() {
            self.links.close(&mut self.net, id);
        }
        if self.is_master_silent()
            && let Some(replica) = &mut self.replication.replica_state
        {
            let to = target(replica.link.address(), &self.config, self.tls.connector.as_ref());
            replica.probe.link = Some(self.links.open(&mut self.net, Owner::MasterProbe, &to, now_us));
        }
    }

    pub(crate) fn on_master_probe(&mut self, id: LinkId, event: &Event) {
        let replica = self.replication.replica_state.as_ref();
        if replica.is_none_or(|replica| replica.probe.link != Some(id)) {
            return self.links.close(&mut self.net, id);
        }
        match event {
            Event::Up => {
                // The link's own settings have the password with which it was opened.
                let settings = link_settings(&self.config);
                if let Some(password) = &settings.password {
                    let words = [Some(&b"AUTH"[..]), settings.user.as_deref(), Some(password)];
                    self.links.send(id, &command(&Vec::from_iter(words.into_iter().flatten())));
                }
                self.links.send(id, &command(&[b"INFO", b"replication"]));
            }
            Event::Input(_) if self.is_other_master(self.links.input(id)) => {
                self.links.close(&mut self.net, id);
                self.reconnect_if_silent();
            }
            Event::Input(_) if is_denied(self.links.input(id)) => self.log_denied_probe(),
            _ => {}
        }
    }

    fn log_denied_probe(&mut self) {
        if let Some(replica) = &mut self.replication.replica_state
            && !std::mem::replace(&mut replica.probe.has_logged_denial, true)
        {
            log::warn!(
                "The master denies INFO to this replica, which therefore notices a reset of the master's machine late. \
                 Writes that the master accepts meanwhile can be lost. On the master, give the replica's user \
                 (masteruser) the permission +info."
            );
        }
    }

    /// Returns true if the replies so far come from a master whose stream this replica does not follow.
    fn is_other_master(&self, replies: &[u8]) -> bool {
        let info = Info::parse(replies);
        // The next field shows that the id is complete.
        info.is("role", "master")
            && info.text("master_replid2").is_some()
            && !info.is("master_replid", &self.replication.ids.id.to_string())
    }

    fn reconnect_if_silent(&mut self) {
        if self.is_master_silent()
            && let Some(replica) = &mut self.replication.replica_state
        {
            log::info!("The master has a new replication ID, and the present connection gets no answer. Reconnecting.");
            replica.link.reconnect(self.clock.steady());
            self.run_master_link_actions();
        }
    }
}
