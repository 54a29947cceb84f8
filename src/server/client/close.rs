//! The end of a connection.
//!
//! *Duty:* take a connection out of everything that knows it, at once, and free its slot at the end of the turn.
//! *Does not know:* who has to go, and why. *Invariants:* a connection that was ended takes part in nothing from then on
//! (it waits for no key, hears no message); one whose request is being dealt with stays until it has been.
//! *Counterpart in C Redis:* `freeClient`, `freeClientAsync`, `freeClientsInAsyncFreeQueue`.

use super::Flags;
use crate::net::Stream;
use crate::server::Server;

impl Server {
    /// Ends a connection other than the one whose command runs. Its peer hears of it before whoever asked for it does,
    /// so that what is asked there next shows it.
    pub fn kill_client(&mut self, slot: usize) {
        self.clients[slot].stream.shutdown();
        self.unlink_client(slot);
        self.clients.close_asap(slot);
    }

    /// Takes a connection out of everything that knows it.
    pub fn unlink_client(&mut self, slot: usize) {
        self.drop_blocked(slot);
        self.drop_postponed(slot);
        self.drop_ack_wait(slot);
        self.drop_shutdown_requester(slot);
        self.cancel_sentinel_monitor(slot);
        self.drop_subscriptions(slot);
        self.drop_tracking(slot);
        self.stop_monitor(slot);
        self.drop_replica(slot);
        self.unwatch(slot);
    }

    /// Frees the clients whose time has come. One whose request is being dealt with stays until it has been.
    pub fn free_closing(&mut self) {
        for slot in self.clients.take_closing() {
            match self.clients[slot as usize].executing {
                true => self.clients.close_later(slot),
                false => self.free_client(slot as usize),
            }
        }
    }

    /// While a unit is open no client is freed. But a descriptor that nobody uses may be the last one that the next
    /// connection, which is to end a slow script, could have had.
    pub(in crate::server) fn disconnect_closing(&mut self) {
        for at in 0..self.clients.closing().len() {
            let slot = self.clients.closing()[at] as usize;
            self.disconnect(slot);
        }
    }

    /// Closes the connection of a client that stays for a while without one.
    fn disconnect(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        if !client.executing && !client.stream.is_null() {
            let mut stream = std::mem::replace(&mut client.stream, Stream::null());
            self.net.remove(&mut stream, client.token);
        }
    }

    /// Takes a connection out of everything that knows it, and closes it.
    fn free_client(&mut self, slot: usize) {
        self.unlink_client(slot);
        self.disconnect(slot);
        let client = self.clients.remove(slot);
        if client.flags.has(Flags::MASTER) {
            self.master_client_freed(client.reference(slot));
        }
    }
}
