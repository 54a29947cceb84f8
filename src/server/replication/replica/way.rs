//! The way to the master before the stream runs.
//!
//! *Duty:* open a link to it, have [`MasterLink`](crate::repl::MasterLink) say to whom belongs what comes, write what
//! that says. *Does not know:* the dialogue, nor sockets: `links` does. *Invariant:* bytes that nobody has taken are shown
//! again, with those that follow; they are worth nothing once the connection is closed. *Counterpart in C Redis:*
//! `connectWithMaster`, `syncWithMaster`'s reading and writing.

use std::io;

use super::{Follow, Way};
use crate::base::errors::reason;
use crate::repl::Took;
use crate::repl::replica::{Address, ConnectError, LoadError, LoadFailure, Lost};
use crate::server::Server;
use crate::server::links::{Event, LinkId, Owner, Target};
use crate::server::persistence::sync::NotLoaded;

impl Server {
    pub(super) fn connect_to_master(&mut self, address: &Address) {
        let settings = self.link_settings();
        let Some(follow) = &mut self.replication.follow else { return };
        follow.link.settings = settings;
        let source = self.config.bind_source_addr.parse().ok();
        // How long a master may keep silent, the link knows.
        let tls = self.tls.connector.as_ref().filter(|_| self.config.tls_replication);
        let to = Target { host: &address.host, port: address.port, source, limit_us: None, tls };
        follow.way = Way::Link(self.links.open(&mut self.net, Owner::Master, &to, self.clock.mono_us()));
    }

    /// Closes whatever connects us with the master. The link knows.
    pub(super) fn close_way(&mut self) {
        let Some(follow) = &mut self.replication.follow else { return };
        match std::mem::replace(&mut follow.way, Way::None) {
            Way::None | Way::Loaded(_) => {}
            Way::Link(id) => self.links.close(&mut self.net, id),
            Way::Stream(who) => {
                if self.clients.find(who).is_some() {
                    self.kill_client(who.slot as usize);
                }
            }
        }
    }

    pub(super) fn send_to_master(&mut self, bytes: &[u8]) {
        let Some(follow) = &self.replication.follow else { return };
        match follow.way {
            Way::None | Way::Loaded(_) => {}
            Way::Link(id) => self.links.send(id, bytes),
            Way::Stream(who) => {
                if let Some(out) = self.clients.find(who).and_then(|client| client.push_buffer()) {
                    out.raw(bytes);
                    self.clients.schedule_write(who.slot as usize);
                }
            }
        }
    }

    pub(in crate::server) fn on_master_link(&mut self, id: LinkId, event: Event) {
        // Before the event is handled: this may close the connection that it belongs to.
        self.update_master_node();
        self.carry_out_link();
        let now = self.clock.steady();
        let Some(follow) = &mut self.replication.follow else { return };
        if !matches!(follow.way, Way::Link(ours) if ours == id) {
            return;
        }
        match event {
            Event::Up => follow.link.on_connected(now),
            Event::Input(count) => {
                self.stats.net_repl_input_bytes += count as u64;
                return self.show_input();
            }
            Event::Failed { was_attempted, error } => {
                follow.way = Way::None;
                let kind = match error.kind() {
                    _ if !was_attempted => ConnectError::AtOnce,
                    io::ErrorKind::ConnectionRefused => ConnectError::Refused,
                    _ => ConnectError::Other,
                };
                follow.link.on_connect_failed(now, kind, &reason(&error));
            }
            Event::Closed(error) => {
                follow.way = Way::None;
                let lost = error.map_or(Lost::Eof, |error| Lost::Io(reason(&error)));
                follow.link.on_closed(now, lost);
            }
        }
        self.carry_out_link();
    }

    /// Has the link say to whom each piece of what came belongs.
    pub(super) fn show_input(&mut self) {
        loop {
            let now = self.clock.steady();
            let Some(follow) = &mut self.replication.follow else { return };
            let id = match follow.way {
                Way::Link(id) => id,
                Way::Stream(_) => return self.hand_over_to_stream(),
                Way::None | Way::Loaded(_) => return,
            };
            let input = self.links.input(id);
            let took = follow.link.on_bytes(now, input);
            match took {
                Took::Own(count) => self.links.take(id, count),
                Took::Payload(count) => {
                    let kept = follow.keep_payload(&input[..count]);
                    self.links.take(id, count);
                    if let Err(text) = kept {
                        self.transfer_failed(text);
                    }
                }
                Took::Nothing | Took::Hold | Took::Dropped | Took::Stream => {}
            }
            self.carry_out_link();
            if !matches!(took, Took::Own(_) | Took::Payload(_)) {
                return;
            }
        }
    }

    /// What came cannot be stored here.
    pub(super) fn transfer_failed(&mut self, text: String) {
        self.transfer_is_worthless((LoadFailure::Store, text));
    }

    /// The data set before it stays. The last piece comes when the link waits for the load already.
    pub(super) fn transfer_is_worthless(&mut self, (why, text): NotLoaded) {
        let now = self.clock.steady();
        let Some(follow) = &mut self.replication.follow else { return };
        let error = LoadError { why, text, old_data_kept: true };
        if follow.link.is_loading() {
            follow.link.on_load_result(now, Err(error));
        } else {
            follow.link.on_transfer_failed(now, error);
        }
    }
}

impl Follow {
    fn keep_payload(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.receiving.as_mut().map_or(Ok(()), |receiving| receiving.take_in(bytes))
    }
}
