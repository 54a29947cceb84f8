//! Notices promptly that a master is back after its machine or the network was down.
//!
//! TCP doubles the time between its retransmissions, so after an outage of 30 s a replica can need another 20 s to learn
//! that its connection is gone. A master that has lost data accepts writes until a newer replica reconnects, and those
//! writes are then lost. While TCP retransmits, the replica therefore also tries new connections, and reconnects as soon
//! as one succeeds.
//!
//! Invariants: the link stays open as long as the master is unreachable.
//!
//! Counterpart in C Redis: none.

use std::net::SocketAddr;

use super::LinkState;
use crate::Server;
use crate::runtime::links::{Event, LinkId, Owner, Target};

/// The time between two probes, and the timeout of each.
const PROBE_US: u64 = 500_000;
/// An established connection needs over a second for this many retransmissions. A lost packet or two cause fewer.
const STREAM_RETRANSMISSIONS: u8 = 3;

impl Server {
    /// Returns the address at which the master was last reached, if its kernel does not answer the link's packets.
    fn silent_master(&mut self) -> Option<SocketAddr> {
        let replica = self.replication.replica_state.as_ref().filter(|_| self.uses_restart_check())?;
        let is_silent = match replica.link_state {
            LinkState::Link(id) => replica.link.is_connecting() && self.links.retransmissions(id) > 0,
            LinkState::Stream(client) => self.clients.find(client)?.stream.retransmissions() >= STREAM_RETRANSMISSIONS,
            LinkState::None | LinkState::Unconfirmed | LinkState::Loaded(_) => false,
        };
        let (address, ip) = replica.last_reached.as_ref()?;
        (is_silent && address == replica.link.address()).then_some(SocketAddr::new(*ip, address.port))
    }

    /// Called from cron.
    pub(super) fn probe_silent_master(&mut self) {
        let now_us = self.clock.mono_us();
        let Some(replica) = self.replication.replica_state.as_mut().filter(|it| now_us >= it.next_probe_us) else {
            return;
        };
        replica.next_probe_us = now_us + PROBE_US;
        let Some(address) = self.silent_master() else { return };
        let (host, source) = (address.ip().to_string(), self.config.bind_source_addr.parse().ok());
        let to = Target { host: &host, port: address.port(), source, limit_us: Some(PROBE_US), tls: None };
        self.links.open(&mut self.net, Owner::MasterProbe, &to, now_us);
    }

    pub(crate) fn on_master_probe(&mut self, id: LinkId, event: &Event) {
        self.links.close(&mut self.net, id);
        if matches!(event, Event::Up)
            && self.silent_master().is_some()
            && let Some(replica) = &mut self.replication.replica_state
        {
            log::info!("The master accepts connections again, while TCP is still waiting to retry the present one.");
            replica.link.reconnect(self.clock.steady());
            self.run_master_link_actions();
        }
    }
}
