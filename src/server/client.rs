//! One connection: its session, and the replies that it is owed.
//!
//! *Duty:* what is known of a connection; gather its replies and write them. `input` reads from it and has commands run.
//! *Does not know:* what commands do. *Counterpart in C Redis:* `client`, `writeToClient`.
//!
//! Replies gather in a buffer that is borrowed from a pool and goes back when it has been written. Input has a buffer only
//! while a command is not whole. So an idle connection owns no buffer at all.

mod buffers;
mod close;
mod cron;
mod flags;
mod input;
mod limits;
mod memory;
mod zero_copy;

use std::io::IoSlice;
use std::net::SocketAddr;

pub use buffers::{BatchScratch, Buffers};
pub use cron::ClientsCron;
pub use flags::Flags;
pub use limits::FIXED_OUTPUT;
pub use memory::Memory;

use crate::acl::UserId;
use crate::base::errors::reason;
use crate::call::{Caller, ClientId, ClientRef, CmdError, CmdResult, DbId, Origin};
use crate::net::Stream;
use crate::net::stream::IoStatus;
use crate::pubsub::Subscriptions;
use crate::resp::{Argv, Partial, Proto, ReplyBuf};
use crate::server::Server;
use crate::server::blocking::Blocked;
use crate::server::registry::CommandId;
use crate::server::replication::master::Link;
use crate::server::tracking::ClientTracking;

/// The commands that MULTI has queued.
#[derive(Debug, Default)]
pub struct Transaction {
    pub queue: Vec<(CommandId, Argv)>,
    /// Bytes of all queued arguments, for CLIENT LIST.
    pub memory: usize,
    /// The same without overhead, for `client-query-buffer-limit`.
    pub argument_bytes: usize,
}

/// What a client said about itself.
#[derive(Debug, Default)]
pub struct Names {
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_ver: Vec<u8>,
    /// READONLY of one that is [`Flags::REDIRECTED`]: it reads from a replica all the same.
    pub readonly: bool,
}

impl Names {
    /// Whether a text can stand in a line of CLIENT LIST, whose fields end at blanks.
    pub fn is_valid(name: &[u8]) -> bool {
        name.iter().all(|byte| byte.is_ascii_graphic())
    }
}

/// The two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub struct SocketAddrs {
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
}

pub struct Client {
    pub id: ClientId,
    pub stream: Stream,
    /// There once somebody has looked at all clients, who will do so again.
    pub cached_addrs: Option<Box<SocketAddrs>>,
    pub token: mio::Token,
    pub flags: Flags,
    pub db: DbId,
    /// Who is calling; none is the server itself: the stream of a master.
    pub user: Option<UserId>,
    /// Bytes of a command that is not whole yet.
    pub input: Vec<u8>,
    pub partial: Option<Box<Partial>>,
    pub reply: ReplyBuf,
    /// A request of its own is being dealt with, and its replies are elsewhere: nobody reads from it, writes to it or
    /// frees it meanwhile.
    pub executing: bool,
    pub transaction: Option<Box<Transaction>>,
    pub subscriptions: Option<Box<Subscriptions>>,
    pub blocked: Option<Box<Blocked>>,
    pub names: Option<Box<Names>>,
    pub tracking: Option<Box<ClientTracking>>,
    /// What it said about itself as a replica, and what it is being sent.
    pub link: Option<Box<Link>>,
    /// The command that waits for the end of a pause.
    pub postponed: Option<Box<Argv>>,
    /// Bytes that this client was last counted with.
    pub accounted_memory: usize,
    /// The most that `input` held since it was last looked after.
    pub input_peak: u32,
    pub last_command: Option<CommandId>,
    /// Bytes that came and went, and requests that were dealt with, one that waits included.
    pub received: u64,
    pub sent: u64,
    pub requests: u64,
    /// Monotonic milliseconds. It is seen when it sends something, and when it takes something.
    pub created_ms: u64,
    pub last_seen_ms: u64,
    /// Monotonic milliseconds since when the soft output limit is exceeded; 0: it is not.
    pub soft_limit_since_ms: u64,
}

impl Client {
    pub fn new(id: ClientId, stream: Stream, token: mio::Token, now_ms: u64) -> Client {
        Client {
            id,
            stream,
            token,
            flags: Flags::default(),
            db: DbId(0),
            user: None,
            input: Vec::new(),
            partial: None,
            reply: ReplyBuf::in_blocks(Proto::Resp2),
            executing: false,
            cached_addrs: None,
            transaction: None,
            subscriptions: None,
            blocked: None,
            names: None,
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
        }
    }

    pub fn caller(&self, slot: usize) -> Caller {
        Caller {
            client: self.reference(slot),
            db: self.db,
            origin: if self.flags.has(Flags::MASTER) { Origin::Master } else { Origin::Client },
            no_touch: self.flags.has(Flags::NO_TOUCH),
            replayed: false,
        }
    }

    pub fn reference(&self, slot: usize) -> ClientRef {
        ClientRef { slot: slot as u32, id: self.id }
    }

    pub fn proto(&self) -> Proto {
        self.reply.proto
    }

    /// Bytes waiting to be written.
    pub fn output_len(&self) -> usize {
        self.reply.len() - self.reply.sent
    }

    /// Whether the end of the turn is to write to it.
    pub fn is_write_pending(&self) -> bool {
        self.flags.has(Flags::WRITE_PENDING) && !self.flags.has(Flags::CLOSE_ASAP)
    }

    /// Where a message goes that is no reply; `None`: nothing may follow what was written.
    pub fn push_buffer(&mut self) -> Option<&mut ReplyBuf> {
        let closing = Flags(Flags::CLOSE_ASAP.0 | Flags::CLOSE_AFTER_REPLY.0);
        (!self.flags.has(closing)).then_some(&mut self.reply)
    }

    pub fn name(&self) -> &[u8] {
        self.names.as_ref().map_or(b"", |n| &n.name)
    }

    /// The addresses of the connection.
    pub fn addrs(&self) -> SocketAddrs {
        match &self.cached_addrs {
            Some(addrs) => **addrs,
            None => SocketAddrs { peer: self.stream.peer(), local: self.stream.local() },
        }
    }

    /// Remembers the addresses, for which the kernel must be asked.
    pub fn cache_addrs(&mut self) {
        if self.cached_addrs.is_none() {
            self.cached_addrs = Some(Box::new(self.addrs()));
        }
    }

    /// Writes once, up to `len` of the unsent bytes.
    #[inline]
    fn write_replies(&mut self, len: usize) -> std::io::Result<IoStatus> {
        if let Some(unsent) = self.reply.contiguous_unsent() {
            return self.stream.write(&unsent[..len]);
        }
        let slices = self.reply.slices(self.reply.sent..self.reply.sent + len);
        self.stream.write_vectored(&slices.take(WRITE_BLOCKS_MAX).map(IoSlice::new).collect::<Vec<_>>())
    }

    /// CLIENT SETNAME; an empty name is none.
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

/// Bytes of replies that one connection is written in a turn.
const WRITE_MAX: usize = 1 << 20;
/// Enough reply blocks for that.
const WRITE_BLOCKS_MAX: usize = 64;

impl Server {
    /// While a client's replies are taken out: adds to them what was pushed to the client meanwhile.
    #[inline]
    pub fn append_pending_pushes(&mut self, slot: usize, reply: &mut ReplyBuf) {
        let pushed = &mut self.clients[slot].reply;
        if !pushed.is_empty() {
            reply.raw(&pushed.since(0));
            pushed.truncate(0);
        }
    }

    /// Takes a client's replies out, to be written to while commands run on its behalf; an empty one stays behind.
    /// [`Server::restore_reply`] puts it back.
    pub fn take_reply(&mut self, slot: usize) -> ReplyBuf {
        let limit = self.reply_limit(slot);
        let client = &mut self.clients[slot];
        debug_assert!(!client.executing, "replies are taken out once");
        client.executing = true;
        let placeholder = ReplyBuf::new(client.reply.proto);
        let mut reply = std::mem::replace(&mut client.reply, placeholder);
        reply.limit = limit.saturating_add(reply.sent);
        if reply.capacity() == 0 {
            reply.swap_buffer(self.exec.buffers.replies.pop().unwrap_or_default());
        }
        reply
    }

    pub fn restore_reply(&mut self, slot: usize, mut reply: ReplyBuf) {
        let client = &mut self.clients[slot];
        if !client.reply.is_empty() {
            reply.raw(client.reply.bytes());
        }
        let full = reply.is_full();
        client.reply = reply;
        client.executing = false;
        if full {
            // A command may have stopped in the middle of its answer.
            self.close_for_output_limit(slot);
        }
        self.after_output(slot);
    }

    /// Something was added to a client's replies: it is written at the end of the turn, unless the client has
    /// fallen too far behind.
    pub fn after_output(&mut self, slot: usize) {
        let client = &self.clients[slot];
        if client.output_len() == 0 {
            // With CLIENT REPLY OFF there may be no reply to wait for.
            if client.flags.has(Flags::CLOSE_AFTER_REPLY) {
                self.clients.close_asap(slot);
            }
            return self.memory_changed(slot);
        }
        self.clients.schedule_write(slot);
        self.check_output_limit(slot);
        self.memory_changed(slot);
    }

    /// Writes what a client is owed, as far as the kernel takes it and a turn has time for it: one who reads as fast as we
    /// write would have all of a large reply in one go, and others would wait.
    pub fn write_client(&mut self, slot: usize) {
        self.write_some(slot, usize::MAX, WRITE_MAX);
        let client = &self.clients[slot];
        if client.output_len() > 0 && !client.executing {
            self.clients.schedule_write(slot);
        }
    }

    /// The same, for the replies up to `end`: what stands behind them must wait, and stays where it stands.
    pub fn write_client_upto(&mut self, slot: usize, end: usize) {
        self.write_some(slot, end, usize::MAX);
    }

    fn write_some(&mut self, slot: usize, end: usize, at_most: usize) {
        let client = &mut self.clients[slot];
        client.flags.clear(Flags::WRITE_PENDING);
        if client.executing {
            // What is here now belongs behind what is not. It is listed again when that is back.
            return;
        }
        self.stats.writes_processed += 1;
        let now_ms = self.clock.mono_us() / 1000;
        let upto = end.min(client.reply.len());
        let mut left = upto.saturating_sub(client.reply.sent).min(at_most);
        while left > 0 && !client.flags.has(Flags::WRITE_BLOCKED) {
            match client.write_replies(left) {
                Ok(IoStatus::Bytes(n)) => {
                    client.reply.advance(n);
                    left -= n;
                    client.last_seen_ms = now_ms;
                    client.sent += n as u64;
                    self.stats.net_output_bytes += n as u64;
                }
                Ok(_) => client.flags.set(Flags::WRITE_BLOCKED),
                Err(error) => {
                    log::debug!("Error writing to client: {} {}", reason(&error), self.describe(slot));
                    self.clients.close_asap(slot);
                    return;
                }
            }
        }
        if client.output_len() == 0 {
            client.soft_limit_since_ms = 0;
            self.exec.buffers.recycle(&mut client.reply);
            if client.flags.has(Flags::CLOSE_AFTER_REPLY) {
                self.clients.close_asap(slot);
            }
        } else if client.reply.sent == upto {
            client.flags.set(Flags::WRITE_PENDING);
        }
        if self.clients[slot].flags.has(Flags::REPLICA) {
            self.write_replica(slot);
        }
        self.memory_changed(slot);
    }
}
