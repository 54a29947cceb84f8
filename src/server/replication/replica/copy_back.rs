//! The *copy-back*: a replica sends a full sync to its master, which has restarted with older data.
//!
//! The two servers exchange their parts on the connection that the replica has opened. The master therefore needs no
//! password, certificate or route for the replica, and sends no secret to an address that a client has named.
//!
//! Invariants: the master has a `ReplicaState` during the copy, but no `replicaof`. INFO and a rewritten configuration thus
//! show a master throughout. That link never connects by itself.
//!
//! Counterpart in C Redis: none.

use redstart_coordination::repl::MasterLink;
use redstart_coordination::repl::replica::Address;
use redstart_coordination::repl::restart::COPY_BACK_LINE;
use redstart_os::net::Stream;
use redstart_store::call::ClientRef;

use super::{LinkState, link_settings};
use crate::Server;
use crate::client::Flags;
use crate::runtime::links::{LinkId, Owner};

/// The progress of a copy-back on the master.
#[derive(Clone, Copy, Debug)]
pub(in crate::replication) enum CopyBack {
    /// The PSYNC of this client awaits its reply. A connection cannot change its owner while its command runs.
    Chosen(ClientRef),
    Receiving,
    Loaded,
}

impl Server {
    /// Advances the copy-back on the master. No command may be running.
    #[cold]
    pub(in crate::replication) fn continue_copy_back(&mut self) {
        let now = self.clock.steady();
        let has_failed = self.replication.replica_state.as_ref().is_some_and(|it| it.link.error(now).is_some());
        match self.replication.copy_back {
            Some(CopyBack::Chosen(client)) => match self.take_connection(client) {
                Some((id, address)) => self.receive_copy(id, address),
                None => self.end_copy_back(),
            },
            Some(CopyBack::Receiving) if !has_failed => {}
            _ => self.end_copy_back(),
        }
    }

    /// Turns the connection of a replica's client into a link, and returns it with the replica's address.
    fn take_connection(&mut self, client_ref: ClientRef) -> Option<(LinkId, Address)> {
        let client = self.clients.find(client_ref)?;
        let (host, port) = client.replica_address();
        let mut stream = std::mem::replace(&mut client.stream, Stream::null());
        self.net.remove(&mut stream, client.token);
        self.clients.close_asap(client_ref.index);
        let id = self.links.adopt(&mut self.net, Owner::Master, stream).ok()?;
        Some((id, Address::new(host, u16::try_from(port).unwrap_or(0))))
    }

    fn receive_copy(&mut self, id: LinkId, address: Address) {
        self.replication.copy_back = Some(CopyBack::Receiving);
        self.links.send(id, COPY_BACK_LINE);
        self.unblock_for_new_master();
        let link = MasterLink::for_copy_back(address, link_settings(&self.config), self.clock.steady());
        self.begin_with_link(link, LinkState::Link(id));
    }

    /// Makes this server an ordinary master again, if a copy-back is in progress.
    pub(super) fn end_copy_back(&mut self) {
        let Some(progress) = self.replication.copy_back else { return };
        self.become_master();
        self.replication.copy_back = None;
        if let CopyBack::Loaded = progress {
            log::warn!("This master has copied the newer data from its replica, and serves again.");
            self.replication.restart.close();
        } else {
            self.replication.restart.on_copy_failed(self.clock.steady());
        }
        self.apply_restart_state();
    }

    /// On the replica, turns the connection to the master into that of a replica, and starts its full sync.
    pub(super) fn send_copy(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        let LinkState::Link(id) = std::mem::replace(&mut replica.link_state, LinkState::None) else { return };
        log::warn!("The master {} has restarted with older data. Sending it this data.", replica.link.address());
        let released = self.links.release(&mut self.net, id);
        let Some(client_index) = released.and_then(|released| self.register_client(released.stream)) else { return };
        // The master needs no login, as on the connection that carries its stream.
        let client = &mut self.clients[client_index];
        client.flags.insert(Flags::AUTHENTICATED);
        client.flags.remove(Flags::RESTRICTED);
        client.user = None;
        self.begin_unrequested_full_sync(client_index);
    }
}
