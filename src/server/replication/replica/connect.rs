//! The connection to the master before the stream starts.
//!
//! Opens the connection through `links`, lets [`MasterLink`](redstart_coordination::repl::MasterLink) classify the
//! input, and sends its requests.
//!
//! Invariants: unconsumed bytes are passed to the link again together with later input, and are discarded when the
//! connection closes.
//!
//! Counterpart in C Redis: `connectWithMaster`, and the I/O of `syncWithMaster`.

use std::io;
use std::net::SocketAddr;

use redstart_base::errors::reason;
use redstart_coordination::repl::Consumed;
use redstart_coordination::repl::replica::{Address, CloseReason, ConnectError, LoadError, LoadFailure};
use redstart_os::net::tls::{Connector, explain_failure};
use redstart_os::sys::clock::Clock;
use redstart_store::config::Config;

use super::{LinkState, ReplicaState};
use crate::Server;
use crate::persistence::sync::SyncLoadError;
use crate::replication::Replication;
use crate::replication::replica::link_settings;
use crate::runtime::links::{Event, Fallback, LinkId, Owner, Target};

impl Replication {
    /// Aborts the full sync because its RDB was rejected, and keeps the old dataset. If the whole RDB has arrived,
    /// `MasterLink` is already waiting for the load result, so the error is reported as a failed load.
    pub(super) fn reject_received_rdb(&mut self, clock: &Clock, (why, text): SyncLoadError) {
        let now = clock.steady();
        let Some(replica) = &mut self.replica_state else { return };
        let error = LoadError { why, text, old_data_kept: true };
        if replica.link.is_loading() {
            replica.link.on_load_result(now, Err(error));
        } else {
            replica.link.on_transfer_failed(now, error);
        }
    }

    /// Aborts the full sync because the RDB from the master cannot be stored locally.
    pub(super) fn transfer_failed(&mut self, clock: &Clock, text: String) {
        self.reject_received_rdb(clock, (LoadFailure::Storage, text));
    }
}

/// The target has no connect timeout, because `MasterLink` enforces `repl-timeout`.
pub(super) fn target<'a>(address: &'a Address, config: &Config, connector: Option<&'a Connector>) -> Target<'a> {
    let (source, tls) = (config.bind_source_addr.parse().ok(), connector.filter(|_| config.tls_replication));
    Target { host: &address.host, port: address.port, source, limit_us: None, tls }
}

impl Server {
    pub(super) fn connect_to_master(&mut self, address: &Address) {
        let may_send_requirepass = self.trust_in_master(&address.host, address.port);
        let mut settings = link_settings(&self.config);
        settings.fallback_password.take_if(|_| may_send_requirepass != Some(true));
        let hello = self.replication.group_hello(&self.config, &mut self.ks.rng);
        let claim = self.restart_claim();
        let Some(replica) = &mut self.replication.replica_state else { return };
        (replica.link.settings, replica.link.group_hello, replica.link.claim) = (settings, hello, claim);
        replica.link.has_keys = self.ks.total_keys() > 0;
        if may_send_requirepass.is_none() {
            log::info!("Waiting for the master at {address} to confirm its address on the protected cluster bus.");
            replica.link_state = LinkState::Unconfirmed;
            return;
        }
        let to = target(address, &self.config, self.tls.connector.as_ref());
        // A sync with the wrong server would replace the dataset, so use the last address only if the name service
        // gives no answer at all.
        let fallback = replica.last_reached.as_ref().filter(|(master, _)| master == address).map(|(_, ip)| Fallback {
            address: SocketAddr::new(*ip, address.port),
            delay_us: u64::from(self.config.repl_timeout) * 1_000_000 / 2,
            covers_unknown_name: false,
        });
        let link = self.links.open_with_fallback(&mut self.net, Owner::Master, &to, fallback, self.clock.mono_us());
        replica.link_state = LinkState::Link(link);
    }

    /// Opens the connection that has waited for the confirmation of the master's address, if that has arrived.
    pub(crate) fn connect_to_confirmed_master(&mut self) {
        let Some(replica) = &self.replication.replica_state else { return };
        let address = replica.link.address();
        if matches!(replica.link_state, LinkState::Unconfirmed)
            && self.between_units().is_some()
            && self.trust_in_master(&address.host, address.port).is_some()
        {
            self.connect_to_master(&address.clone());
        }
    }

    /// Closes the connection to the master, in any state, without notifying `MasterLink`.
    pub(super) fn close_master_connection(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        match std::mem::replace(&mut replica.link_state, LinkState::None) {
            LinkState::None | LinkState::Unconfirmed | LinkState::Loaded(_) => {}
            LinkState::Link(id) => self.links.close(&mut self.net, id),
            LinkState::Stream(client_ref) => {
                if self.clients.find(client_ref).is_some() {
                    self.kill_client(client_ref.index);
                }
            }
        }
    }

    pub(super) fn send_to_master(&mut self, bytes: &[u8]) {
        let Some(replica) = &self.replication.replica_state else { return };
        match replica.link_state {
            LinkState::None | LinkState::Unconfirmed | LinkState::Loaded(_) => {}
            LinkState::Link(id) => self.links.send(id, bytes),
            LinkState::Stream(client_ref) => {
                if let Some(out) = self.clients.find(client_ref).and_then(|client| client.push_buffer()) {
                    out.raw(bytes);
                    self.clients.schedule_write(client_ref.index);
                }
            }
        }
    }

    pub(crate) fn on_master_link(&mut self, id: LinkId, event: Event) {
        // Update the master's node id before handling the event, because the update may close the connection that the
        // event belongs to.
        self.update_master_node();
        self.run_master_link_actions();
        let now = self.clock.steady();
        let Some(replica) = &mut self.replication.replica_state else { return };
        if !matches!(replica.link_state, LinkState::Link(current) if current == id) {
            return;
        }
        match event {
            Event::Up => {
                replica.last_reached = self.links.ends(id).map(|(remote, _)| (replica.link.address().clone(), remote));
                replica.link.on_connected(now);
            }
            Event::Input(count) => {
                self.stats.net_repl_input_bytes += count as u64;
                return self.process_master_link_input();
            }
            Event::Failed { was_attempted, error } => {
                replica.link_state = LinkState::None;
                let tls_failure = explain_failure(&error);
                let kind = match error.kind() {
                    _ if tls_failure.is_some() => ConnectError::Tls,
                    _ if !was_attempted => ConnectError::Immediate,
                    io::ErrorKind::ConnectionRefused => ConnectError::Refused,
                    _ => ConnectError::Other,
                };
                replica.link.on_connect_failed(now, kind, &tls_failure.unwrap_or_else(|| reason(&error)));
            }
            Event::Closed(error) => {
                replica.link_state = LinkState::None;
                let lost = error.map_or(CloseReason::Eof, |error| {
                    explain_failure(&error).map_or_else(|| CloseReason::Io(reason(&error)), CloseReason::Tls)
                });
                replica.link.on_closed(now, lost);
            }
        }
        self.run_master_link_actions();
    }

    /// Passes the bytes received from the master to `MasterLink`, which identifies each piece as protocol data, RDB
    /// payload or replication stream. RDB payload is written to the transfer file.
    pub(super) fn process_master_link_input(&mut self) {
        loop {
            let now = self.clock.steady();
            let Some(replica) = &mut self.replication.replica_state else { return };
            let id = match replica.link_state {
                LinkState::Link(id) => id,
                LinkState::Stream(_) => return self.process_stream_head(),
                LinkState::None | LinkState::Unconfirmed | LinkState::Loaded(_) => return,
            };
            let input = self.links.input(id);
            let consumed = replica.link.on_bytes(now, input);
            match consumed {
                Consumed::Protocol(count) => self.links.take(id, count),
                Consumed::Payload(count) => {
                    let kept = replica.store_payload(&input[..count]);
                    self.links.take(id, count);
                    if let Err(text) = kept {
                        self.replication.transfer_failed(&self.clock, text);
                    }
                }
                Consumed::NeedMore | Consumed::Hold | Consumed::Dropped | Consumed::Stream => {}
            }
            self.run_master_link_actions();
            if !matches!(consumed, Consumed::Protocol(_) | Consumed::Payload(_)) {
                return;
            }
        }
    }
}

impl ReplicaState {
    fn store_payload(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.receiving.as_mut().map_or(Ok(()), |receiving| receiving.append(bytes))
    }
}
