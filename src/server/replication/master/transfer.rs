//! Sending the RDB of a full sync to replicas.
//!
//! A disk-based sync sends a length header and then the file in chunks. A diskless sync forwards the child's output
//! from a pipe to all replicas that share the child.
//!
//! Invariants: at most one chunk of the pipe is buffered, and the next is read only when all replicas have been sent
//! the previous one, so the slowest replica sets the pace. The child stays alive until its last byte has been
//! forwarded.
//!
//! Counterpart in C Redis: `sendBulkToSlave`, `rdbPipeReadHandler`, `rdbPipeWriteHandler`.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_coordination::repl::master::{Job, PeerId};
use redstart_os::net::stream::IoStatus;
use redstart_os::sys::pipe;
use redstart_store::call::ClientIndex;
use redstart_store::config::Config;

use super::FileTransfer;
use super::sync::log_line;
use crate::Server;
use crate::client::Flags;
use crate::client::clients::Clients;
use crate::exec::execution_unit::NoOpenUnit;
use crate::replication::master::Master;
use crate::runtime::event_loop::Route;

const CHUNK_SIZE: usize = 64 << 10;
/// The maximum number of RDB chunks sent to replicas, from a file or from the child's pipe, before other clients are
/// served.
const CHUNKS_PER_ITERATION: usize = 16;

/// The pipe from the child of a diskless sync.
#[derive(Debug)]
pub struct SyncPipe {
    reader: PipeReader,
    token: mio::Token,
    /// The child waits on this pipe after writing the RDB. Closing the pipe lets the child exit.
    exit_pipe: Option<PipeWriter>,
    /// The receiving replicas, each with the number of bytes of the current chunk sent to it.
    peers: Vec<(PeerId, usize)>,
    chunk: Vec<u8>,
}

impl Master {
    /// Lets the child of a diskless sync exit after its whole output has been forwarded. The replicas are put online
    /// when its exit is handled.
    fn on_sync_pipe_eof(&mut self) {
        let Some(pipe) = &mut self.pipe else { return };
        log::warn!("Diskless rdb transfer, done reading from pipe, {} replicas still up.", pipe.peers.len());
        pipe.exit_pipe = None;
    }

    /// Opens the finished RDB file for a replica and sends the length header.
    pub(super) fn start_rdb_file_transfer(&mut self, clients: &mut Clients, config: &Config, id: PeerId) {
        let path = config.snapshot_path();
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (size, file) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                log::warn!("SYNC failed. Can't open/stat DB after BGSAVE: {}", reason(&error));
                return self.close_peer(clients, id);
            }
        };
        let Some(peer) = self.peer(id) else { return };
        if let Some(client) = clients.find(peer) {
            client.link.get_or_insert_default().file = Some(FileTransfer { file, at: 0, size });
        }
        self.send_to_replica(clients, id, format!("${size}\r\n").as_bytes());
    }
}

impl Server {
    /// Sends a replica as much of the RDB file as its socket accepts. Returns true if the whole file has been sent, so
    /// that the replication stream may follow.
    pub(super) fn send_file(&mut self, client_index: ClientIndex) -> bool {
        let mut chunk = std::mem::take(&mut self.replication.master.chunk);
        chunk.resize(CHUNK_SIZE, 0);
        let done = self.send_rdb_chunks(client_index, &mut chunk);
        self.replication.master.chunk = if done { Vec::new() } else { chunk };
        if !done {
            return false;
        }
        let client = &mut self.clients[client_index];
        let id = client.id.0;
        client.link.get_or_insert_default().file = None;
        let Some((stays, line)) = self.replication.replicas.bulk_sent(id, self.clock.steady()) else { return false };
        log_line(line);
        if !stays {
            self.clients.close_asap(client_index);
        }
        stays
    }

    fn send_rdb_chunks(&mut self, client_index: ClientIndex, chunk: &mut [u8]) -> bool {
        for _ in 0..CHUNKS_PER_ITERATION {
            let client = &mut self.clients[client_index];
            let Some(sending) = client.link.as_mut().and_then(|link| link.file.as_mut()) else { return false };
            if sending.at == sending.size {
                return true;
            }
            let want = (sending.size - sending.at).min(chunk.len() as u64) as usize;
            let got = match sending.file.read_at(&mut chunk[..want], sending.at) {
                Ok(0) => Err(std::io::Error::from(ErrorKind::UnexpectedEof)),
                other => other,
            };
            let got = match got {
                Ok(got) => got,
                Err(error) => {
                    log::warn!("Read error sending DB to replica: {}", reason(&error));
                    self.clients.close_asap(client_index);
                    return false;
                }
            };
            match client.stream.write(&chunk[..got]) {
                Ok(IoStatus::Bytes(n)) => {
                    sending.at += n as u64;
                    self.stats.net_repl_output_bytes += n as u64;
                    client.sent += n as u64;
                }
                Ok(_) => {
                    client.flags.insert(Flags::WRITE_BLOCKED);
                    return false;
                }
                Err(error) => {
                    log::warn!("Write error sending DB to replica: {}", reason(&error));
                    self.clients.close_asap(client_index);
                    return false;
                }
            }
        }
        self.clients.schedule_write(client_index);
        false
    }

    /// Starts a diskless sync: forks a child that writes the RDB to a pipe for the replicas of `job`.
    pub(super) fn start_transfer(&mut self, between: &NoOpenUnit, job: &Job) -> Result<(), String> {
        let text = |error: io::Error| error.to_string();
        let (reader, writer) = pipe::from_child().map_err(text)?;
        let (child_exit_pipe, exit_pipe) = io::pipe().map_err(text)?;
        let token = self.net.add_fd(reader.as_raw_fd(), Route::SyncPipe).map_err(text)?;
        let mark = RunId::random(&mut self.ks.rng);
        let parent_fds = [reader.as_raw_fd(), exit_pipe.as_raw_fd()];
        if let Err(error) = self.bgsave_to_pipe(between, (writer, child_exit_pipe), parent_fds, mark, job.filter) {
            self.net.remove_fd(reader.as_raw_fd(), token);
            return Err(error);
        }
        let peers = job.peers.iter().map(|id| (*id, 0)).collect();
        let exit_pipe = Some(exit_pipe);
        self.replication.master.pipe = Some(SyncPipe { reader, token, exit_pipe, peers, chunk: Vec::new() });
        Ok(())
    }

    /// Forwards the RDB of a diskless sync from the child's pipe to the replicas, chunk by chunk. Called when the pipe
    /// is readable or a replica has been sent all of the previous chunk.
    pub fn pump_sync_pipe(&mut self) {
        for _ in 0..CHUNKS_PER_ITERATION {
            let Some(pipe) = &mut self.replication.master.pipe else { return };
            let done = |(_, sent): &(PeerId, usize)| *sent == pipe.chunk.len();
            if pipe.exit_pipe.is_none() || !pipe.peers.iter().all(done) {
                return;
            }
            pipe.chunk.resize(CHUNK_SIZE, 0);
            let got = pipe.reader.read(&mut pipe.chunk);
            pipe.chunk.truncate(*got.as_ref().unwrap_or(&0));
            // No replica has been sent any of the new chunk yet. An empty chunk thus counts as fully sent.
            pipe.peers.iter_mut().for_each(|(_, sent)| *sent = 0);
            match got {
                Ok(0) => return self.replication.master.on_sync_pipe_eof(),
                Ok(_) => self.forward_pipe_chunk(),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return,
                Err(error) => {
                    log::warn!("Diskless rdb transfer, read error sending DB to replicas: {}", reason(&error));
                    return self.persistence.stop_save_child(&self.bio);
                }
            }
        }
        // Yield to other clients. Schedule a write to the first replica, which resumes reading from the pipe.
        let first = self.replication.master.pipe.as_ref().and_then(|pipe| pipe.peers.first().copied());
        if let Some(peer) = first.and_then(|(id, _)| self.replication.master.peer(id)) {
            self.clients.schedule_write(peer.index);
        }
    }

    fn forward_pipe_chunk(&mut self) {
        let peers: Vec<PeerId> = match &self.replication.master.pipe {
            Some(pipe) => pipe.peers.iter().map(|(id, _)| *id).collect(),
            None => return,
        };
        for id in peers {
            if let Some(peer) = self.replication.master.peer(id) {
                self.send_pipe_chunk(peer.index);
            }
        }
    }

    /// Resumes a diskless transfer when a replica's socket is writable again.
    pub(super) fn resume_pipe_transfer(&mut self, client_index: ClientIndex) {
        self.send_pipe_chunk(client_index);
        self.pump_sync_pipe();
    }

    /// Sends a replica the rest of the RDB chunk that was last read from the child's pipe.
    fn send_pipe_chunk(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        let id = client.id.0;
        let Some(pipe) = &mut self.replication.master.pipe else { return };
        let Some((_, sent)) = pipe.peers.iter_mut().find(|(peer, _)| *peer == id) else { return };
        // The replica's reply buffer must be sent before the RDB. This function is called again once that buffer is
        // flushed.
        let busy = client.output_len() > 0 || client.flags.intersects(Flags::WRITE_BLOCKED | Flags::CLOSE_ASAP);
        if busy || *sent == pipe.chunk.len() {
            return;
        }
        let before = *sent;
        while *sent < pipe.chunk.len() {
            match client.stream.write(&pipe.chunk[*sent..]) {
                Ok(IoStatus::Bytes(n)) => {
                    *sent += n;
                    self.stats.net_repl_output_bytes += n as u64;
                    client.sent += n as u64;
                }
                Ok(_) => {
                    client.flags.insert(Flags::WRITE_BLOCKED);
                    break;
                }
                Err(error) => {
                    log::warn!("Diskless rdb transfer, write error sending DB to replica: {}", reason(&error));
                    return self.clients.close_asap(client_index);
                }
            }
        }
        let complete = *sent == pipe.chunk.len();
        if complete || *sent > before || before == 0 {
            self.replication.replicas.transfer_write(id, complete, self.clock.steady());
        }
    }

    /// Removes a disconnected replica from the diskless transfer, and kills the child if no replica remains.
    pub(super) fn remove_pipe_replica(&mut self, id: PeerId) {
        let Some(pipe) = &mut self.replication.master.pipe else { return };
        pipe.peers.retain(|(peer, _)| *peer != id);
        if !pipe.peers.is_empty() {
            return self.pump_sync_pipe();
        }
        if pipe.exit_pipe.is_some() {
            log::warn!("Diskless rdb transfer, last replica dropped, killing fork child.");
            self.persistence.stop_save_child(&self.bio);
        }
    }

    /// Closes the pipe after the child has exited.
    pub(super) fn close_sync_pipe(&mut self) {
        if let Some(pipe) = self.replication.master.pipe.take() {
            self.net.remove_fd(pipe.reader.as_raw_fd(), pipe.token);
        }
    }
}
