//! Closing and freeing clients.
//!
//! Closing detaches a client from all subsystems immediately. It is freed at the end of the event loop iteration.
//!
//! Invariants: a closed client is not blocked on any key and receives no messages. A client is not freed while one of
//! its requests is running.
//!
//! Counterpart in C Redis: `freeClient`, `freeClientAsync`, `freeClientsInAsyncFreeQueue`.

use redstart_os::net::Stream;
use redstart_store::call::ClientIndex;

use super::Flags;
use crate::Server;
use crate::client::clients::Clients;
use crate::runtime::event_loop::Reactor;

impl Clients {
    /// Closes a client's socket but keeps the client allocated.
    fn disconnect(&mut self, net: &mut Reactor, client_index: ClientIndex) {
        let client = &mut self[client_index];
        if !client.executing && !client.stream.is_null() {
            let mut stream = std::mem::replace(&mut client.stream, Stream::null());
            net.remove(&mut stream, client.token);
        }
    }

    /// Closes the sockets of closing clients but does not free the clients, because that is not allowed while a command
    /// or script runs. This releases file descriptors that a new connection may need in order to kill a slow script.
    pub(crate) fn disconnect_closing(&mut self, net: &mut Reactor) {
        for at in 0..self.closing().len() {
            let client_index = self.closing()[at];
            self.disconnect(net, client_index);
        }
    }
}

impl Server {
    /// Closes a client other than the current one. The socket is shut down immediately, so the peer sees the disconnect
    /// before the current client gets its reply.
    pub fn kill_client(&mut self, client_index: ClientIndex) {
        self.clients[client_index].stream.shutdown();
        self.unlink_client(client_index);
        self.clients.close_asap(client_index);
    }

    /// Removes a client from every subsystem that refers to it.
    pub fn unlink_client(&mut self, client_index: ClientIndex) {
        self.drop_blocked(client_index);
        self.pause.drop_postponed(&mut self.clients, client_index);
        self.replication.master.drop_ack_wait(&mut self.clients, client_index);
        self.drop_shutdown_requester(client_index);
        self.cancel_sentinel_monitor(client_index);
        self.drop_subscriptions(client_index);
        self.drop_tracking(client_index);
        self.stop_monitor(client_index);
        self.drop_replica(client_index);
        self.unwatch(client_index);
        if self.pause.exclusive_owner() == Some(client_index) {
            self.end_exclusive_pause();
        }
        if self.pause.replaying_clients.remove(&client_index) {
            self.refresh_hide_expired();
        }
        if self.clients[client_index].flags.contains(Flags::IMPORT) {
            crate::cluster::slot_migration::import::on_disconnect(self, client_index);
        }
    }

    /// Frees the clients that are scheduled for closing, except those with a request in progress.
    pub fn free_closing(&mut self) {
        for client_index in self.clients.take_closing() {
            match self.clients[client_index].executing {
                true => self.clients.close_later(client_index),
                false => self.free_client(client_index),
            }
        }
    }

    /// Unlinks a client from all subsystems, closes its socket and removes it from the client table.
    fn free_client(&mut self, client_index: ClientIndex) {
        self.unlink_client(client_index);
        self.clients.disconnect(&mut self.net, client_index);
        let client = self.clients.remove(client_index);
        if client.flags.contains(Flags::MASTER) {
            self.master_client_freed(client.reference(client_index));
        }
    }
}
