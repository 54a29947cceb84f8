//! Per-connection state, and the buffering and writing of replies.
//!
//! The `input` submodule reads from the connection and dispatches its commands. Replies accumulate in a pooled buffer
//! that is returned once it has been written. An input buffer is allocated only while a command is incomplete, so an
//! idle connection owns no buffers.
//!
//! Counterpart in C Redis: `client`, `writeToClient`.

pub mod acl;
mod buffers;
pub mod clients;
mod close;
mod cron;
mod flags;
pub mod held_replies;
mod input;
mod limits;
mod memory;
mod messages;
mod suspend;
pub mod tracking;
pub mod unread;

use std::io::IoSlice;
use std::net::SocketAddr;

pub use buffers::{BatchScratch, Buffers};
pub use cron::ClientsCron;
pub use flags::Flags;
pub use limits::FIXED_OUTPUT;
pub use memory::Memory;

use redstart_base::errors::reason;
use redstart_base::resp::{Argv, Partial, Proto, ReplyBuf};
use redstart_base::shared_bytes::SHARED_MIN;
use redstart_os::net::Stream;
use redstart_os::net::stream::IoStatus;
use redstart_store::acl::UserId;
use redstart_store::call::{Caller, ClientId, ClientIndex, ClientRef, CmdError, CmdResult, DbId, Origin};
use redstart_store::command::hash::Fieldsets;
use redstart_store::pubsub::Subscriptions;

use crate::Server;
use crate::client::clients::Clients;
use crate::client::suspend::DeferredInput;
use crate::client::tracking::ClientTracking;
use crate::exec::blocking::Blocked;
use crate::exec::registry::CommandId;
use crate::replication::master::Link;

/// The commands that MULTI has queued.
#[derive(Debug, Default)]
pub struct Transaction {
    pub queue: Vec<(CommandId, Argv)>,
    /// Memory used by the queued arguments in bytes, for CLIENT LIST.
    pub memory: usize,
    /// Total length of the queued arguments without overhead, for `client-query-buffer-limit`.
    pub argument_bytes: usize,
    /// The database of the last queued SELECT, against which the permissions of later commands are checked.
    pub selected: Option<DbId>,
}

/// Metadata set by the client, mainly through CLIENT SETNAME and CLIENT SETINFO.
#[derive(Debug, Default)]
pub struct Names {
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_ver: Vec<u8>,
    /// Set by READONLY on a client with `Flags::CAPA_REDIRECT`: a replica serves its reads instead of redirecting them.
    pub readonly: bool,
}

impl Names {
    /// Returns true if `name` can appear in CLIENT LIST output, where fields are separated by spaces.
    pub fn is_valid(name: &[u8]) -> bool {
        name.iter().all(|byte| byte.is_ascii_graphic())
    }
}

/// The remote and local addresses of a connection.
#[derive(Clone, Copy, Debug)]
pub struct SocketAddrs {
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
}

pub struct Client {
    pub id: ClientId,
    pub stream: Stream,
    /// Cached socket addresses. Filled in by the commands that report or filter them, since such commands tend to
    /// repeat.
    pub cached_addrs: Option<Box<SocketAddrs>>,
    pub token: mio::Token,
    pub flags: Flags,
    pub db: DbId,
    /// The ACL user. `None` for internal clients such as the master link, which are unrestricted.
    pub user: Option<UserId>,
    /// Query buffer that holds an incomplete command.
    pub input: Vec<u8>,
    pub partial: Option<Box<Partial>>,
    /// Present while the pipeline is suspended because of unsent replies, and until it has caught up with its input.
    pub deferred: Option<Box<DeferredInput>>,
    pub reply: ReplyBuf,
    /// The bytes that `Server::push_message` has appended since the output was last sent completely.
    pub message_bytes: usize,
    /// True while one of this client's requests is running and its reply buffer has been moved out by `take_reply`. The
    /// client must not be read from, written to or freed during that time.
    pub executing: bool,
    pub transaction: Option<Box<Transaction>>,
    pub subscriptions: Option<Box<Subscriptions>>,
    pub blocked: Option<Box<Blocked>>,
    pub names: Option<Box<Names>>,
    /// The fieldsets of HIMPORT PREPARE.
    pub fieldsets: Option<Box<Fieldsets>>,
    pub tracking: Option<Box<ClientTracking>>,
    /// Replica state: what the client announced with REPLCONF and what it is being sent.
    pub link: Option<Box<Link>>,
    /// The command that is postponed until a client pause ends.
    pub postponed: Option<Box<Argv>>,
    /// This client's memory usage in bytes, as last added to the total for `maxmemory-clients`.
    pub accounted_memory: usize,
    /// Peak length of `input` since the last `clients_cron` visit.
    pub input_peak: u32,
    pub last_command: Option<CommandId>,
    /// Totals of bytes received, bytes sent and requests processed (including a currently blocked one).
    pub received: u64,
    pub sent: u64,
    pub requests: u64,
    /// Times of creation and of the last read or write, in monotonic milliseconds.
    pub created_ms: u64,
    pub last_seen_ms: u64,
    /// When the soft output limit was first exceeded, in monotonic milliseconds, or 0 if it is not exceeded.
    pub soft_limit_since_ms: u64,
    /// The amount of unsent output at which the pipeline is suspended. See `suspend::suspend_if_needed`.
    pub suspend_at: usize,
}

impl Client {
    pub fn new(id: ClientId, stream: Stream, token: mio::Token, now_ms: u64) -> Client {
        let mut reply = ReplyBuf::in_blocks(Proto::Resp2);
        reply.writes_blocks_singly = stream.is_tls();
        Client {
            id,
            stream,
            token,
            flags: Flags::default(),
            db: DbId(0),
            user: None,
            input: Vec::new(),
            partial: None,
            deferred: None,
            reply,
            message_bytes: 0,
            executing: false,
            cached_addrs: None,
            transaction: None,
            subscriptions: None,
            blocked: None,
            names: None,
            fieldsets: None,
            tracking: None,
            link: None,
            postponed: None,
            accounted_memory: size_of::<Client>(),
            input_peak: 0,
            last_command: None,
            received: 0,
            sent: 0,
            requests: 0,
            created_ms: now_ms,
            last_seen_ms: now_ms,
            soft_limit_since_ms: 0,
            suspend_at: usize::MAX,
        }
    }

    pub fn caller(&self, client_index: ClientIndex) -> Caller {
        Caller {
            client: self.reference(client_index),
            db: self.db,
            origin: if self.flags.contains(Flags::MASTER) { Origin::Master } else { Origin::Client },
            no_touch: self.flags.contains(Flags::NO_TOUCH),
            replayed: false,
            is_import_source: self.flags.contains(Flags::IMPORT_SOURCE),
        }
    }

    pub fn reference(&self, client_index: ClientIndex) -> ClientRef {
        ClientRef { index: client_index, id: self.id }
    }

    pub fn proto(&self) -> Proto {
        self.reply.proto
    }

    /// Returns the number of bytes waiting to be written.
    pub fn output_len(&self) -> usize {
        self.reply.len() - self.reply.sent
    }

    /// Returns true if the client's output is to be written at the end of this event loop iteration.
    pub fn is_write_pending(&self) -> bool {
        self.flags.contains(Flags::WRITE_PENDING) && !self.flags.contains(Flags::CLOSE_ASAP)
    }

    /// Returns the buffer for push messages, or `None` if the client is closing and must get no more output.
    pub fn push_buffer(&mut self) -> Option<&mut ReplyBuf> {
        let closing = Flags::CLOSE_ASAP | Flags::CLOSE_AFTER_REPLY;
        (!self.flags.intersects(closing)).then_some(&mut self.reply)
    }

    pub fn name(&self) -> &[u8] {
        self.names.as_ref().map_or(b"", |n| &n.name)
    }

    /// Returns the connection's addresses, from the cache if available.
    pub fn addrs(&self) -> SocketAddrs {
        match &self.cached_addrs {
            Some(addrs) => **addrs,
            None => SocketAddrs { peer: self.stream.peer(), local: self.stream.local() },
        }
    }

    /// Returns the local address, with at most one system call.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.cached_addrs.as_ref().map_or_else(|| self.stream.local(), |addrs| addrs.local)
    }

    /// Caches the connection's addresses to avoid repeated system calls.
    pub fn cache_addrs(&mut self) {
        if self.cached_addrs.is_none() {
            self.cached_addrs = Some(Box::new(self.addrs()));
        }
    }

    /// Writes up to `len` unsent bytes with a single write call.
    #[inline]
    fn write_replies(&mut self, len: usize) -> std::io::Result<IoStatus> {
        if let Some(unsent) = self.reply.contiguous_unsent() {
            return self.stream.write(&unsent[..len]);
        }
        let slices = self.reply.slices(self.reply.sent..self.reply.sent + len);
        self.stream.write_vectored(&slices.take(WRITE_BLOCKS_MAX).map(IoSlice::new).collect::<Vec<_>>())
    }

    /// Implements CLIENT SETNAME. An empty name clears the current one.
    pub fn set_name(&mut self, name: &[u8]) -> CmdResult {
        if !Names::is_valid(name) {
            return Err(CmdError::Fixed("ERR Client names cannot contain spaces, newlines or special characters."));
        }
        if !name.is_empty() {
            self.names.get_or_insert_default().name = name.to_vec();
        } else if let Some(names) = &mut self.names {
            names.name.clear();
        }
        Ok(())
    }
}

/// Maximum bytes written to one connection per event loop iteration.
const WRITE_MAX: usize = 1 << 20;
/// Maximum reply blocks per write, enough to cover `WRITE_MAX`.
const WRITE_BLOCKS_MAX: usize = 2 * WRITE_MAX / SHARED_MIN + 1;

impl Clients {
    /// Appends to `reply`, the buffer obtained from `take_reply`, any messages that were pushed to the client since
    /// that call.
    #[inline]
    pub fn append_pending_pushes(&mut self, client_index: ClientIndex, reply: &mut ReplyBuf) {
        // Out of line, so that the check below is small enough to be inlined after every command.
        #[cold]
        fn append(pushed: &mut ReplyBuf, reply: &mut ReplyBuf) {
            reply.raw(&pushed.since(0));
            pushed.truncate(0);
        }
        let pushed = &mut self[client_index].reply;
        if !pushed.is_empty() {
            append(pushed, reply);
        }
    }
}

impl Server {
    /// Moves a client's reply buffer out so that commands can write to it, leaving an empty placeholder.
    /// `Server::restore_reply` puts it back.
    pub fn take_reply(&mut self, client_index: ClientIndex) -> ReplyBuf {
        let limit = self.clients.reply_limit(&self.config, client_index);
        let client = &mut self.clients[client_index];
        debug_assert!(!client.executing, "the reply buffer is already checked out");
        client.executing = true;
        let placeholder = ReplyBuf::new(client.reply.proto);
        let mut reply = std::mem::replace(&mut client.reply, placeholder);
        reply.limit = limit.saturating_add(reply.sent);
        reply.doubles = self.config.compat_version.doubles();
        if reply.capacity() == 0 {
            reply.swap_buffer(self.exec.buffers.replies.pop().unwrap_or_default());
        }
        reply
    }

    pub fn restore_reply(&mut self, client_index: ClientIndex, mut reply: ReplyBuf) {
        let client = &mut self.clients[client_index];
        if !client.reply.is_empty() {
            reply.raw(client.reply.bytes());
        }
        let full = reply.is_full();
        // Messages are appended whole, and `after_output` applies the limits to them.
        reply.limit = usize::MAX;
        client.reply = reply;
        client.executing = false;
        if full {
            self.close_for_output_limit(client_index);
            // The output is incomplete. Free it now, or the next command would evict keys because of it.
            self.clients[client_index].reply.swap_buffer(Vec::new());
        }
        self.after_output(client_index);
    }

    /// Call after appending to a client's output. Schedules a write for the end of the event loop iteration and
    /// enforces the output buffer limits.
    pub fn after_output(&mut self, client_index: ClientIndex) {
        let client = &self.clients[client_index];
        if client.output_len() == 0 {
            // There is no reply to wait for, as with CLIENT REPLY OFF, so a `CLOSE_AFTER_REPLY` client is closed now.
            if client.flags.contains(Flags::CLOSE_AFTER_REPLY) {
                self.clients.close_asap(client_index);
            }
            return self.memory_changed(client_index);
        }
        self.clients.schedule_write(client_index);
        self.check_output_limit(client_index);
        self.memory_changed(client_index);
    }

    /// Writes a client's pending output, up to `WRITE_MAX` bytes. Without that cap, a fast reader of a large reply
    /// would starve other clients.
    pub fn write_client(&mut self, client_index: ClientIndex) {
        let is_held = self.write_some(client_index);
        let client = &self.clients[client_index];
        if client.output_len() > 0 && !client.executing && !is_held {
            self.clients.schedule_write(client_index);
        }
    }

    /// Returns the index in the client's reply buffer up to which no `HeldReplies` holds its output.
    #[inline]
    fn sendable_output(&mut self, client_index: ClientIndex) -> usize {
        let (client, replication) = (&self.clients[client_index], &mut self.replication);
        let (aof, next_batch) = self.persistence.aof.held_replies();
        let mut sendable = client.reply.len();
        if aof.is_on() || replication.lease.held.is_on() || replication.group.held.is_on() {
            let last_write = (!self.exec.units.is_open()).then(|| replication.last_write_offset());
            let all = [
                (aof, Some(next_batch)),
                (&mut replication.lease.held, Some(0)),
                (&mut replication.group.held, last_write),
            ];
            for (held, offset) in all.into_iter().filter(|(held, _)| held.is_on()) {
                sendable = sendable.min(held.sendable(client, client_index, offset, self.clock.steady()));
            }
        }
        sendable
    }

    /// Returns true if all remaining output is held. The write is scheduled again when it is released.
    fn write_some(&mut self, client_index: ClientIndex) -> bool {
        let client = &mut self.clients[client_index];
        client.flags.remove(Flags::WRITE_PENDING);
        if client.executing {
            // A running command has taken the client's reply buffer, and output added since must be sent after the
            // replies in that buffer. `restore_reply` schedules the write again.
            return false;
        }
        let sendable = self.sendable_output(client_index);
        let client = &mut self.clients[client_index];
        if sendable == client.reply.sent && client.output_len() > 0 {
            self.clients.resume_if_read(client_index, true);
            return true;
        }
        self.stats.writes_processed += 1;
        let now_ms = self.clock.mono_us() / 1000;
        let mut left = sendable.saturating_sub(client.reply.sent).min(WRITE_MAX);
        if client.discards_replies() {
            client.reply.advance(sendable.saturating_sub(client.reply.sent));
            left = 0;
        }
        while left > 0 && !client.flags.intersects(Flags::CANNOT_WRITE) {
            match client.write_replies(left) {
                Ok(IoStatus::Bytes(n)) => {
                    client.reply.advance(n);
                    left -= n;
                    client.last_seen_ms = now_ms;
                    client.sent += n as u64;
                    self.stats.net_output_bytes += n as u64;
                }
                Ok(_) => client.flags.insert(Flags::WRITE_BLOCKED),
                Err(_) if client.deferred.is_some() => {
                    self.clients.disconnect_suspended(client_index);
                    return false;
                }
                Err(error) => {
                    log::debug!("Error writing to client: {} {}", reason(&error), self.describe(client_index));
                    self.clients.close_asap(client_index);
                    return false;
                }
            }
        }
        let is_held = client.reply.sent == sendable && client.output_len() > 0;
        if client.output_len() == 0 {
            client.soft_limit_since_ms = 0;
            client.message_bytes = 0;
            client.suspend_at = usize::MAX;
            self.exec.buffers.recycle(&mut client.reply);
            if client.flags.contains(Flags::CLOSE_AFTER_REPLY) {
                self.clients.close_asap(client_index);
            }
        }
        self.clients.resume_if_read(client_index, is_held);
        if self.clients[client_index].flags.contains(Flags::REPLICA) {
            self.write_replica(client_index);
        }
        self.memory_changed(client_index);
        is_held
    }
}
