//! Closing and freeing clients.
//!
//! Closing detaches a client from all subsystems immediately. Its slot is freed at the end of the event loop iteration.
//!
//! Invariants: a closed client is not blocked on any key and receives no messages. A client is not freed while one of
//! its requests is running.
//!
//! Counterpart in C Redis: `freeClient`, `freeClientAsync`, `freeClientsInAsyncFreeQueue`.

use super::Flags;
use crate::net::Stream;
use crate::server::Server;
use crate::server::client::clients::Clients;
use crate::server::runtime::event_loop::Reactor;

impl Clients {
    /// Closes a client's socket but keeps the client allocated.
    fn disconnect(&mut self, net: &mut Reactor, slot: usize) {
        let client = &mut self[slot];
        if !client.executing && !client.stream.is_null() {
            let mut stream = std::mem::replace(&mut client.stream, Stream::null());
            net.remove(&mut stream, client.token);
        }
    }

    /// Closes the sockets of closing clients but does not free the clients, because that is not allowed while a command
    /// or script runs. This releases file descriptors that a new connection may need in order to kill a slow script.
    pub(in crate::server) fn disconnect_closing(&mut self, net: &mut Reactor) {
        for at in 0..self.closing().len() {
            let slot = self.closing()[at] as usize;
            self.disconnect(net, slot);
        }
    }
}

impl Server {
    /// Closes a client other than the current one. The socket is shut down immediately, so the peer sees the disconnect
    /// before the current client gets its reply.
    pub fn kill_client(&mut self, slot: usize) {
        self.clients[slot].stream.shutdown();
        self.unlink_client(slot);
        self.clients.close_asap(slot);
    }

    /// Removes a client from every subsystem that refers to it.
    pub fn unlink_client(&mut self, slot: usize) {
        self.drop_blocked(slot);
        self.pause.drop_postponed(&mut self.clients, slot);
        self.replication.master.drop_ack_wait(&mut self.clients, slot);
        self.drop_shutdown_requester(slot);
        self.cancel_sentinel_monitor(slot);
        self.drop_subscriptions(slot);
        self.drop_tracking(slot);
        self.stop_monitor(slot);
        self.drop_replica(slot);
        self.unwatch(slot);
        if self.clients[slot].flags.contains(Flags::IMPORT) {
            crate::server::cluster::slot_migration::import::on_disconnect(self, slot);
        }
    }

    /// Frees the clients that are scheduled for closing, except those with a request in progress.
    pub fn free_closing(&mut self) {
        for slot in self.clients.take_closing() {
            match self.clients[slot as usize].executing {
                true => self.clients.close_later(slot),
                false => self.free_client(slot as usize),
            }
        }
    }

    /// Unlinks a client from all subsystems, closes its socket and removes it from the client table.
    fn free_client(&mut self, slot: usize) {
        self.unlink_client(slot);
        self.clients.disconnect(&mut self.net, slot);
        let client = self.clients.remove(slot);
        if client.flags.contains(Flags::MASTER) {
            self.master_client_freed(client.reference(slot));
        }
    }
}
