//! The way of a connection's bytes to commands.
//!
//! *Duty:* read what has arrived, have it parsed and dispatched, keep what is left over, see the end. *Does not know:*
//! how replies leave. *Counterpart in C Redis:* `readQueryFromClient`, `processInputBuffer`.
//!
//! Bytes are parsed where the kernel put them, in the buffer that all connections share. Only the rest of a command that
//! is not whole yet moves to a buffer of the connection's own, and back in front of the next bytes if it is short; a large
//! bulk is read straight into that, and has it for itself ([`Apart`]).

use super::buffers::READ_SIZE;
use super::{BatchScratch, Client, Flags};
use crate::base::copy;
use crate::base::errors::reason;
use crate::call::{Args, Effects};
use crate::net::stream::IoStatus;
use crate::repl::replica::CloseReason;
use crate::resp::request::{self, End, TRAILING_CAPACITY};
use crate::resp::{Argv, Batch, BigArgs, ProtocolError, ReplyBuf};
use crate::server::Server;
use crate::server::dispatch;
use crate::server::event_loop::Ready;
use crate::server::prefetch::{Prefetched, Prefetcher};

/// Bytes read first from a connection that has its own buffer for large commands: they must be copied there.
const BIG_HEAD_READ: usize = 2 * 1024;
/// A bulk of this length is read straight into the connection's own buffer, to its last byte: were its end to come with
/// the next commands, that buffer would have to grow for them.
const BIG_BULK: usize = 32 * 1024;
/// Bytes of such a bulk that one event reads: so many keep others waiting for half a millisecond. With a limit to the
/// memory of clients all that has come is read, so that it is counted before the next command of anybody runs.
const BIG_READ: usize = 1 << 20;
const BIG_READ_WITH_LIMIT: usize = 4 << 20;
/// Commands with such bulks are read one behind the other until so many bytes have come, and are answered together: a
/// turn and a write for each would be much of what they cost.
const BIG_BATCH_INPUT_MAX: u64 = 384 * 1024;
/// But no more replies than this wait for that: they would count against a limit that the client keeps.
const BIG_BATCH_OUTPUT_MAX: usize = 1024;
/// Who has sent so much of an argument is believed that the rest will come.
const PREALLOC_THRESHOLD: usize = 1 << 20;
/// A connection's own buffer up to this size is kept for the next large command, until the connection is looked after.
const KEPT_INPUT_MAX: usize = 1 << 20;
pub(super) const KEPT_INPUT_MIN: usize = 32 * 1024;

impl Client {
    /// Makes room for `more` bytes of input: as much as there is already, or what the argument that is being read wants.
    /// That counts for `maxmemory`, used or not.
    fn reserve_input(&mut self, more: usize) {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        let needed = len + more;
        if needed > capacity {
            let doubled = needed.max(2 * capacity);
            // Each time the bytes may be copied, which holds others: so a large argument gets all its room at once, and
            // from its beginning if the client has sent such a one of late. One of many does not, or each would copy all
            // before it.
            let partial = self.partial.as_ref().filter(|partial| partial.bulk_len() >= partial.required_len() / 2);
            let wanted = partial.map_or(0, |partial| partial.capacity_hint());
            let is_near = capacity >= PREALLOC_THRESHOLD || wanted / 2 <= doubled.max(self.input_peak as usize);
            let target = if wanted >= needed && is_near { wanted } else { doubled };
            self.input.reserve_exact(target - len);
        }
    }

    /// Bytes that must come before a half command gets on.
    fn bytes_needed(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.required_len().saturating_sub(self.input.len()))
    }

    /// The most that the next read to the shared buffer should bring.
    #[inline]
    fn next_read_limit(&self) -> usize {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        match len {
            // A large bulk is read up to its end, and leaves nothing over; a long row of smaller commands does.
            0 if capacity >= KEPT_INPUT_MIN => BIG_HEAD_READ,
            // Options follow, or a key and the next large bulk.
            1.. if self.partial.as_ref().is_some_and(|partial| partial.ends_with_big_arg()) => BIG_HEAD_READ,
            // A master's stream stays in one buffer. Options behind a large bulk have room there; commands have none.
            BIG_BULK.. if (1..=TRAILING_CAPACITY).contains(&(capacity - len)) => capacity - len,
            _ => usize::MAX,
        }
    }

    /// How many bytes that were left over go in front of those that are read next: all if they are few, else none. Who
    /// sends a row of commands leaves half of one each time, and all that comes would be copied behind that.
    #[inline]
    fn leftover_to_prepend(&self, room: usize) -> usize {
        let is_short = (1..=room / 4).contains(&self.input.len())
            && self.partial.as_ref().is_some_and(|partial| partial.required_len() < BIG_BULK)
            && !self.flags.has(Flags(Flags::STOPPED.0 | Flags::MASTER.0));
        if is_short { self.input.len() } else { 0 }
    }

    /// Keeps the buffer of a finished command's big argument, because the next one is likely to be as long.
    #[cold]
    fn reuse_buffer(&mut self, big_args: BigArgs) {
        // The caller holds the buffer of the request, and moves the rest of it here.
        debug_assert!(self.input.is_empty());
        self.input = big_args.into_first().filter(|spare| spare.capacity() <= KEPT_INPUT_MAX).unwrap_or_default();
        self.input.clear();
    }

    /// Adds bytes that cannot be dealt with yet.
    fn keep_input(&mut self, bytes: &[u8]) {
        self.reserve_input(bytes.len());
        copy::append(&mut self.input, bytes);
        self.input_peak = self.input_peak.max(self.input.len() as u32);
    }
}

impl Server {
    /// A connection's socket is ready.
    pub fn client_ready(&mut self, slot: usize, ready: Ready) {
        let Some(client) = self.clients.get_mut(slot) else {
            return;
        };
        if ready.writable && client.flags.has(Flags::WRITE_BLOCKED) {
            client.flags.clear(Flags::WRITE_BLOCKED);
            self.clients.schedule_write(slot);
        }
        if ready.drain {
            self.clients[slot].stream.drain();
        }
        // What is left of our part of a handshake is written by reading.
        let resume_handshake = ready.writable && self.clients[slot].stream.is_handshaking();
        if ready.readable || ready.drain || resume_handshake {
            self.read_client(slot);
        }
    }

    /// Reads and runs what is whole. A connection that may have more is put at the end of the queue.
    pub fn read_client(&mut self, slot: usize) {
        let Some(before) = self.clients.get(slot).map(|client| client.received) else {
            return;
        };
        while self.read_once(slot) {
            let client = &self.clients[slot];
            if client.received - before >= BIG_BATCH_INPUT_MAX || client.output_len() > BIG_BATCH_OUTPUT_MAX {
                return self.clients.schedule_read(slot);
            }
        }
    }

    /// `true`: a large bulk was read, and it is for the caller to come back for more.
    fn read_once(&mut self, slot: usize) -> bool {
        let client = &self.clients[slot];
        if client.flags.has(Flags(Flags::CLOSE_ASAP.0 | Flags::CLOSE_AFTER_REPLY.0)) {
            return false;
        }
        // What it sends comes after what it has asked for. And a master waits when too much lies here that cannot run yet.
        let is_full =
            client.flags.has(Flags::MASTER) && client.input.len() as u64 > self.config.client_query_buffer_limit;
        if client.executing || is_full && self.between_units().is_none() {
            self.clients.schedule_read(slot);
            return false;
        }
        if client.partial.is_some() && self.wants_big_read(slot) {
            return self.read_big_arg(slot);
        }
        let client = &mut self.clients[slot];
        let mut buffer = std::mem::take(&mut self.exec.buffers.read);
        let in_handshake = client.requests == 0 && client.stream.is_handshaking();
        let room = buffer.len().min(client.next_read_limit());
        let leftover = client.leftover_to_prepend(room);
        let mut got = client.stream.read(&mut buffer[leftover..room]);
        self.stats.reads_processed += 1;
        if in_handshake && !self.clients[slot].stream.is_handshaking() && !self.on_tls_handshake_complete(slot) {
            // What it said does not count.
            got = Ok(IoStatus::WouldBlock);
        }
        let client = &mut self.clients[slot];
        let mut read_more = false;
        match got {
            Ok(IoStatus::Bytes(n)) => {
                self.stats.net_input_bytes += n as u64;
                client.received += n as u64;
                let more = client.stream.may_have_more();
                if leftover > 0 {
                    buffer[..leftover].copy_from_slice(&std::mem::take(&mut client.input));
                }
                self.consume(slot, &mut buffer[..leftover + n]);
                if n == BIG_HEAD_READ && self.clients[slot].input.is_empty() {
                    // A row of small commands that happens to end with the read: the buffer for large ones can go.
                    self.clients[slot].input = Vec::new();
                }
                // A short read may have opened a closed TCP window: the rest of a large bulk is there at once. But a
                // mere promise of one reserves nothing.
                if (more || n >= BIG_BULK) && self.wants_big_read(slot) {
                    read_more = self.read_big_arg(slot);
                } else if more {
                    self.clients.schedule_read(slot);
                }
            }
            // A handshake that has to wait for its turn.
            Ok(IoStatus::WouldBlock) if client.stream.may_have_more() => self.clients.schedule_read(slot),
            Ok(IoStatus::WouldBlock) => {}
            Ok(IoStatus::Closed) => self.handle_eof(slot),
            Err(error) => self.handle_read_error(slot, &error),
        }
        self.exec.buffers.read = buffer;
        read_more
    }

    /// What a master has said before its connection ended is run first: nobody else may have it. While a unit is open that
    /// must wait, and so must the end, which is read once more.
    fn drain_master_input(&mut self, slot: usize) -> bool {
        let client = &self.clients[slot];
        if !client.flags.has(Flags::MASTER) || client.input.is_empty() || client.flags.has(Flags::STOPPED) {
            return false;
        }
        if self.between_units().is_none() {
            self.clients.schedule_read(slot);
            return true;
        }
        self.process_input(slot);
        false
    }

    /// The peer has closed its half. It waits for nothing more and gets no message; what it asked for before is
    /// answered, as somebody may be listening still.
    fn handle_eof(&mut self, slot: usize) {
        if self.drain_master_input(slot) {
            return;
        }
        log::debug!("Client closed connection {}", self.describe(slot));
        self.record_master_close_reason(slot, CloseReason::Eof);
        self.unlink_client(slot);
        let client = &mut self.clients[slot];
        if client.output_len() > 0 && !client.flags.has(Flags(Flags::MASTER.0 | Flags::REPLICA.0)) {
            client.flags.set(Flags::CLOSE_AFTER_REPLY);
        } else {
            self.clients.close_asap(slot);
        }
    }

    fn handle_read_error(&mut self, slot: usize, error: &std::io::Error) {
        if self.drain_master_input(slot) {
            return;
        }
        match self.clients[slot].stream.is_handshaking() {
            true => log::warn!("Error accepting a client connection: {} {}", reason(error), self.describe(slot)),
            false => log::debug!("Reading from client: {} {}", reason(error), self.describe(slot)),
        }
        self.record_master_close_reason(slot, CloseReason::Io(error.to_string()));
        self.unlink_client(slot);
        self.clients.close_asap(slot);
    }

    /// Takes bytes that have arrived: joins them to those that were left over, if any, and runs what is whole.
    fn consume(&mut self, slot: usize, fresh: &mut [u8]) {
        let now_ms = self.clock.mono_us() / 1000;
        let client = &mut self.clients[slot];
        client.last_seen_ms = now_ms;
        if client.flags.has(Flags::MASTER) {
            self.on_master_input(fresh.len());
        }
        let client = &mut self.clients[slot];
        if client.flags.has(Flags::BLOCKED) {
            client.input.extend_from_slice(fresh);
        } else if client.input.is_empty() {
            let consumed = self.process(slot, fresh);
            if consumed < fresh.len() {
                self.clients[slot].keep_input(&fresh[consumed..]);
            }
        } else {
            client.keep_input(fresh);
            self.process_input(slot);
        }
        self.check_input_limit(slot);
    }

    /// Some of a large bulk is missing, and nothing stands in the way of reading on.
    fn wants_big_read(&self, slot: usize) -> bool {
        let client = &self.clients[slot];
        let is_large = client.partial.as_ref().is_some_and(|partial| partial.bulk_len() >= BIG_BULK);
        is_large && client.bytes_needed() > 0 && !client.flags.has(Flags::STOPPED)
    }

    /// Reads of the rest of a large bulk what is there, or as much as a turn has time for, into the connection's own
    /// buffer. That grows with what arrives, or has arrived of late, and not with a mere promise. `true`: there may be more.
    fn read_big_arg(&mut self, slot: usize) -> bool {
        self.isolate_big_arg(slot);
        let received = self.clients[slot].received;
        let mut left = if self.clients.memory_limit == 0 { BIG_READ } else { BIG_READ_WITH_LIMIT };
        let mut ended = Ok(IoStatus::Bytes(0));
        while left > 0 && matches!(ended, Ok(IoStatus::Bytes(_))) {
            let client = &mut self.clients[slot];
            let (before, missing) = (client.input.len(), client.bytes_needed());
            if missing == 0 {
                break;
            }
            client.reserve_input(missing.min(READ_SIZE));
            let room = (client.input.capacity() - before).min(missing).min(left);
            ended = client.stream.read_more(&mut client.input, room);
            let got = client.input.len() - before;
            client.input_peak = client.input_peak.max(client.input.len() as u32);
            client.received += got as u64;
            left = left.saturating_sub(got.max(1));
            self.stats.net_input_bytes += got as u64;
            if self.clients[slot].flags.has(Flags::MASTER) {
                self.on_master_input(got);
            }
        }
        self.stats.reads_processed += 1;
        let has_memory_limit = self.clients.memory_limit != 0;
        let client = &mut self.clients[slot];
        let (has_sent, missing) = (client.received > received, client.bytes_needed());
        if has_sent {
            client.last_seen_ms = self.clock.mono_us() / 1000;
        }
        let is_open = matches!(ended, Ok(IoStatus::Bytes(_) | IoStatus::WouldBlock));
        // The stream of a master is also read in other ways, while it may not run.
        let may_gather = has_sent && is_open && !has_memory_limit && !client.flags.has(Flags::MASTER);
        client.stream.expect_bytes(if may_gather { missing } else { 0 });
        if missing == 0 {
            self.process_input(slot);
        }
        match &ended {
            Ok(IoStatus::Closed) => self.handle_eof(slot),
            Err(error) => self.handle_read_error(slot, error),
            Ok(IoStatus::Bytes(_) | IoStatus::WouldBlock) => {}
        }
        self.check_input_limit(slot);
        matches!(ended, Ok(IoStatus::Bytes(_)))
    }

    /// A large bulk gets the buffer for itself, but for that of a master: its stream is passed on as it came.
    fn isolate_big_arg(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        if let Some(partial) = &mut client.partial
            && !client.flags.has(Flags::MASTER)
        {
            partial.isolate_big_arg(&mut client.input);
        }
    }

    /// Runs what is whole among the bytes that a connection had left over.
    pub fn process_input(&mut self, slot: usize) {
        // Counted while it is here: if that is too much, the command does not run.
        self.memory_changed(slot);
        let client = &mut self.clients[slot];
        let mut input = std::mem::take(&mut client.input);
        if let Some(partial) = &mut client.partial {
            if partial.is_reading_big_arg(&input) {
                client.input = input;
                return;
            }
            partial.detach_big_arg(&mut input);
        }
        let consumed = self.process(slot, &mut input);
        let client = &mut self.clients[slot];
        // `reuse_buffer` has left it a buffer for its next big argument.
        if client.input.capacity() > 0 {
            return client.keep_input(&input[consumed..]);
        }
        input.drain(..consumed);
        let sends_big_commands = (KEPT_INPUT_MIN..=KEPT_INPUT_MAX).contains(&input.capacity());
        if !input.is_empty() || sends_big_commands {
            client.input = input;
        }
    }

    /// Dispatches a command that had been parked whole, and then what the client has sent behind it.
    pub(in crate::server) fn run_parked(&mut self, slot: usize, argv: &Argv) {
        let mut scratch = self.exec.buffers.scratch.take().unwrap_or_default();
        let mut reply = self.take_reply(slot);
        self.exec.start_timing();
        dispatch::dispatch(self, slot, Prefetched::default(), Args::of(argv), &mut reply, &mut scratch.fx);
        self.flush_counts(&mut scratch.fx);
        self.exec.buffers.scratch = Some(scratch);
        self.restore_reply(slot, reply);
        let client = &self.clients[slot];
        if !client.flags.has(Flags::STOPPED) && !client.input.is_empty() {
            self.process_input(slot);
        }
    }

    /// Parses and dispatches commands until the bytes run out or the client may not go on. Returns how many bytes
    /// have been dealt with.
    fn process(&mut self, slot: usize, buf: &mut [u8]) -> usize {
        if self.clients[slot].flags.has(Flags::MASTER) {
            // It is read all the time: a master gives up a replica that takes nothing. It runs when no unit is open.
            if self.between_units().is_none() {
                let client_ref = self.clients[slot].reference(slot);
                self.blocking.resume(client_ref);
                return 0;
            }
            return self.process_stream(slot, buf);
        }
        let mut scratch = self.exec.buffers.scratch.take().unwrap_or_default();
        let BatchScratch { batch, prefetcher, fx } = &mut *scratch;
        let mut partial = self.clients[slot].partial.take();
        let mut reply = self.take_reply(slot);
        self.exec.input_len = buf.len() + partial.as_ref().map_or(0, |partial| partial.big_arg_bytes());
        let mut at = 0;
        loop {
            let limits = self.request_limits(slot);
            let progress = request::parse(buf, at, &mut partial, limits, batch);
            prefetcher.prepare(&self.registry, &self.ks.db(self.clients[slot].db).entries, buf, batch);
            at = progress.consumed;
            if let Some(end) = self.run_batch(slot, buf, batch, prefetcher, &mut reply, fx) {
                // What was parsed ahead is parsed again when the client may go on.
                partial = None;
                at = end;
                break;
            }
            match progress.end {
                End::BatchFull => {}
                End::NeedMore => break,
                End::Error(error) => {
                    self.reply_protocol_error(slot, error, &mut reply);
                    at = buf.len();
                    break;
                }
            }
        }
        if fx.bulk_refs.bytes() > 0 {
            self.resolve_refs(slot, &mut reply, &mut fx.bulk_refs);
        }
        // A command that runs by itself, as one that was parked does, has nobody who would send what it lends.
        fx.bulk_refs.enabled = false;
        self.flush_counts(fx);
        self.exec.buffers.scratch = Some(scratch);
        self.clients[slot].partial = partial;
        self.restore_reply(slot, reply);
        at
    }

    /// Runs a batch. `Some(end)`: the client may not go on; bytes from `end` on have not been dealt with.
    fn run_batch(
        &mut self,
        slot: usize,
        buf: &[u8],
        batch: &mut Batch,
        prefetcher: &Prefetcher,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) -> Option<usize> {
        let (mut requests, mut stopped_at) = (0, None);
        fx.bulk_refs.enabled = self.clients[slot].supports_zero_copy();
        // Reading ahead belongs to no command.
        self.exec.start_timing();
        for i in 0..batch.len() {
            let args = Args::in_batch(buf, batch, i);
            requests += 1;
            if fx.bulk_refs.bytes() > 0 {
                self.resolve_refs_if_needed(slot, prefetcher.get(i), args, reply, &mut fx.bulk_refs);
            }
            dispatch::dispatch(self, slot, prefetcher.get(i), args, reply, fx);
            if !batch.big_args.is_empty() {
                self.clients[slot].reuse_buffer(std::mem::take(&mut batch.big_args));
            }
            // What the command pushed to its own client follows its reply.
            self.append_pending_pushes(slot, reply);
            let client = &self.clients[slot];
            if client.flags.has(Flags::STOPPED) || reply.is_full() {
                stopped_at = Some(batch.command(i).end as usize);
                break;
            }
        }
        self.clients[slot].requests += requests;
        stopped_at
    }

    fn reply_protocol_error(&mut self, slot: usize, error: ProtocolError, reply: &mut ReplyBuf) {
        let message = error.message();
        reply.error(&message);
        self.stats.count_error(&message);
        log::debug!("Protocol error ({error:?}) from client: {}", self.describe(slot));
        self.clients[slot].flags.set(Flags::CLOSE_AFTER_REPLY);
    }
}
