//! The master's side of replication: the connections of replicas and the writes to them.
//!
//! Executes the decisions of `repl::Replicas`. This file holds the state, writes the stream and removes replicas. Of
//! the submodules, `sync` handles SYNC and PSYNC and starts children, `transfer` sends RDBs, `acks` implements WAIT,
//! `cron` does the periodic work, and `failover` implements FAILOVER.
//!
//! Invariants: from SYNC until it disconnects, a replica's client has `Flags::REPLICA`, a [`Link`] and an entry in
//! `Replicas`. A replica is sent, in this order: its reply buffer (the PSYNC reply, keepalive newlines, the RDB
//! header), the RDB, and the stream; the last two are not copied into a buffer of its own. A replica's command that
//! produces a reply closes the connection, because the reply would be mistaken for stream data.
//!
//! Counterpart in C Redis: the master's half of `replication.c`, and `writeToClient` for replicas.

mod acks;
mod cron;
mod failover;
mod sync;
mod transfer;

use std::fs::File;
use std::io::IoSlice;

use redstart_base::errors::reason;
use redstart_base::resp::ReplyBuf;
use redstart_coordination::repl::Backlog;
use redstart_coordination::repl::master::{Options, Peer, PeerId, PeerState};
use redstart_coordination::repl::replica::link_failure::quote;
use redstart_os::net::stream::{IoStatus, Stream};
use redstart_os::sys::log::user_data;
use redstart_store::call::{ClientIndex, ClientRef};

use crate::Server;
use crate::client::clients::Clients;
use crate::client::{Client, Flags};
use crate::exec::registry::CommandId;
use crate::replication::Replication;
use acks::Waiter;
pub(crate) use sync::log_line;
use transfer::SyncPipe;

/// The maximum number of buffers in one vectored write to a replica, and the maximum number of such writes before other
/// clients are served.
const MAX_SLICES: usize = 4;
const WRITES_PER_ITERATION: usize = 4;

/// The state of the connections to this server's replicas.
#[derive(Debug, Default)]
pub struct Master {
    peers: Vec<ClientRef>,
    /// The replication offset up to which writes to the replicas have been scheduled.
    scheduled_offset: u64,
    /// True if a replica's ACK or another event requires a recheck of the clients in WAIT, and of a pending failover or
    /// shutdown.
    acked: bool,
    /// True if a client in WAIT or WAITAOF needs ACKs from the replicas, so REPLCONF GETACK must be sent.
    wants_acks: bool,
    waiters: Vec<Waiter>,
    pipe: Option<SyncPipe>,
    /// When `master_cron` next does its periodic work, in monotonic microseconds.
    next_cron_us: u64,
    /// The buffer for reading chunks of the RDB file.
    chunk: Vec<u8>,
    /// True once the server has logged that older replicas cannot load the dataset.
    warned_about_old_replicas: bool,
    /// True if the RDB file on disk was created only for replicas (`rdb-del-sync-files`).
    file_for_replicas: bool,
}

impl Master {
    pub(crate) fn peer(&self, id: PeerId) -> Option<ClientRef> {
        self.peers.iter().copied().find(|peer| peer.id.0 == id)
    }
}

/// The REPLCONF options of a connection, and the RDB file being sent to it.
#[derive(Debug, Default)]
pub struct Link {
    pub options: Options,
    file: Option<FileTransfer>,
    /// The numbers of bytes and of requests received from this replica, as of the last check for keepalive newlines.
    input_totals: (u64, u64),
}

#[derive(Debug)]
struct FileTransfer {
    file: File,
    at: u64,
    size: u64,
}

impl Client {
    /// Returns the client's address as a replica: the announced IP address, or else the peer address, and the announced
    /// port.
    pub fn replica_address(&self) -> (String, i64) {
        let options = self.link.as_ref().map(|link| &link.options);
        let host = options.and_then(|o| o.ip_address.as_ref()).filter(|ip| !ip.is_empty());
        let host = match host {
            Some(ip) => String::from_utf8_lossy(ip).into_owned(),
            None => self.stream.peer().map_or_else(String::new, |address| address.ip().to_string()),
        };
        (host, options.map_or(0, |o| o.listening_port))
    }

    /// Returns the replica's name for log lines.
    fn replica_name(&self) -> String {
        match self.replica_address() {
            (host, _) if host.is_empty() => format!("client id #{}", self.id.0),
            (host, 0) => format!("{host}:<unknown-replica-port>"),
            (host, port) if host.contains(':') => format!("[{host}]:{port}"),
            (host, port) => format!("{host}:{port}"),
        }
    }
}

impl Replication {
    /// If the client is a replica, returns the backlog memory that is retained for it. That memory counts toward its
    /// `client-output-buffer-limit`.
    pub fn replica_output_memory(&self, clients: &Clients, client_index: ClientIndex) -> Option<u64> {
        let client = &clients[client_index];
        if !client.flags.contains(Flags::REPLICA) {
            return None;
        }
        let cursor = self.replicas.get(client.id.0).and_then(|peer| peer.cursor());
        Some(cursor.map_or(0, |cursor| self.backlog.output_memory(cursor)))
    }

    /// Returns all replicas with their announced host and port. Skips replicas that are about to be closed. Those can
    /// linger, because no client is freed during a slow script.
    pub fn connected_replicas(&self, clients: &Clients) -> impl Iterator<Item = (&Peer, String, i64)> {
        self.replicas.iter().filter_map(|peer| {
            let client = clients.get(self.master.peer(peer.id)?.index)?;
            if client.flags.contains(Flags::CLOSE_ASAP) {
                return None;
            }
            let (host, port) = client.replica_address();
            Some((peer, host, port))
        })
    }

    /// Schedules writes of new stream data to the replicas. This is safe during a transaction or script, because their
    /// commands enter the stream only when they have finished.
    pub(crate) fn schedule_replica_writes(&mut self, clients: &mut Clients) {
        let end = self.backlog.offset();
        if self.master.scheduled_offset == end {
            return;
        }
        self.master.scheduled_offset = end;
        for at in 0..self.master.peers.len() {
            let peer = self.master.peers[at];
            if self.replicas.get(peer.id.0).is_some_and(|peer| peer.streams_from().is_some()) {
                clients.schedule_write(peer.index);
            }
        }
    }
}

impl Server {
    /// Processes ACKs and schedules writes of new stream data to the replicas. Called from `before_sleep`.
    pub fn serve_replicas(&mut self) {
        self.process_replica_acks();
        self.update_fsynced_repl_offset();
        self.replication.schedule_replica_writes(&mut self.clients);
    }

    /// Writes pending data to the replicas now, before the replies to ordinary clients are written.
    pub(crate) fn write_to_replicas(&mut self) {
        for at in 0..self.replication.master.peers.len() {
            let client_index = self.replication.master.peers[at].index;
            if self.clients.get(client_index).is_some_and(Client::is_write_pending) {
                self.write_client(client_index);
            }
        }
    }

    /// Writes the RDB or the stream to a replica once its reply buffer is empty.
    pub fn write_replica(&mut self, client_index: ClientIndex) {
        let client = &self.clients[client_index];
        if client.output_len() > 0 || client.flags.intersects(Flags::WRITE_BLOCKED | Flags::CLOSE_ASAP) {
            return;
        }
        let id = client.id.0;
        if client.link.as_ref().is_some_and(|link| link.file.is_some()) && !self.send_file(client_index) {
            return;
        }
        match self.replication.replicas.get(id).map(|peer| peer.state) {
            Some(PeerState::WaitBgsaveEnd) => self.resume_pipe_transfer(client_index),
            Some(PeerState::Online) => self.send_stream(client_index),
            _ => {}
        }
    }

    fn send_stream(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        let replication = &mut self.replication;
        let id = client.id.0;
        let Some(cursor) = replication.replicas.get(id).and_then(|peer| peer.streams_from()) else { return };
        for _ in 0..WRITES_PER_ITERATION {
            let at = replication.backlog.position(cursor);
            if at == replication.backlog.offset() {
                return;
            }
            match write_from(&replication.backlog, at, &mut client.stream) {
                Ok(IoStatus::Bytes(n)) => {
                    self.stats.net_repl_output_bytes += n as u64;
                    client.sent += n as u64;
                    replication.replicas.wrote(id, n as u64, &mut replication.backlog);
                }
                Ok(_) => return client.flags.insert(Flags::WRITE_BLOCKED),
                Err(error) => return self.replica_write_failed(client_index, &error),
            }
        }
        self.clients.schedule_write(client_index);
    }

    fn replica_write_failed(&mut self, client_index: ClientIndex, error: &std::io::Error) {
        log::debug!("Error writing to client: {} {}", reason(error), self.describe(client_index));
        self.clients.close_asap(client_index);
    }

    /// Disconnects the replicas that exceed their output buffer limit. Called when the stream has grown.
    pub(super) fn check_replicas_output(&mut self) {
        for at in 0..self.replication.master.peers.len() {
            self.check_output_limit(self.replication.master.peers[at].index);
        }
    }

    /// Removes the replica state of a client that is about to be freed.
    pub fn drop_replica(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        if !client.flags.contains(Flags::REPLICA) {
            return;
        }
        client.link = None;
        let id = client.id;
        let (now, replication) = (self.clock.steady(), &mut self.replication);
        replication.master.peers.retain(|peer| peer.id != id);
        let Some(gone) = replication.replicas.remove(id.0, &mut replication.backlog, now) else { return };
        log::warn!("Connection with replica {} lost.", gone.name);
        replication.master.acked = true;
        if gone.state == PeerState::WaitBgsaveEnd {
            self.on_syncing_replica_lost(id.0);
        }
    }

    /// Discards the reply and disconnects the replica if a command from that replica produced a reply. The replica
    /// would mistake the reply for part of the replication stream.
    pub fn refuse_reply_to_replica(
        &mut self,
        client_index: ClientIndex,
        command_id: Option<CommandId>,
        before: usize,
        reply: &mut ReplyBuf,
    ) {
        if reply.len() == before {
            return;
        }
        let name = command_id.map_or("<unknown>", |command_id| self.registry.entry(command_id).spec.name);
        if let Some(error) = reply.error_since(before) {
            let text = user_data(quote(error.trim_ascii_end()));
            self.stats.unexpected_error_replies += 1;
            log::warn!(
                "== CRITICAL == This master is sending an error to its replica: '{text}' after processing the command \
                 '{name}'"
            );
        }
        reply.truncate(before);
        let client_info = self.describe(client_index);
        log::warn!("Replica generated a reply to command '{name}', disconnecting it: {client_info}");
        self.clients.close_asap(client_index);
    }
}

fn write_from(backlog: &Backlog, at: u64, stream: &mut Stream) -> std::io::Result<IoStatus> {
    let mut io_slices = [IoSlice::new(&[]); MAX_SLICES];
    let slices = backlog.slices_from(at).expect("the cursor is within the backlog");
    let mut count = 0;
    for (io_slice, slice) in io_slices.iter_mut().zip(slices) {
        *io_slice = IoSlice::new(slice);
        count += 1;
    }
    stream.write_vectored(&io_slices[..count])
}
