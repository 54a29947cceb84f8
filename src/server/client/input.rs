//! Reading client input and turning it into commands.
//!
//! Input is parsed in place in the shared read buffer. Only a trailing incomplete command is moved to the client's own
//! buffer; if short, it is copied back in front of the next read. A big argument is read directly into the client's
//! buffer and gets that buffer to itself (`BigArgs`). This module also handles EOF and read errors.
//!
//! Counterpart in C Redis: `readQueryFromClient`, `processInputBuffer`.

use redstart_base::copy;
use redstart_base::errors::reason;
use redstart_base::resp::request::{self, End, TRAILING_CAPACITY};
use redstart_base::resp::{Argv, Batch, BigArgs, ProtocolError, ReplyBuf};
use redstart_coordination::repl::replica::CloseReason;
use redstart_os::net::stream::IoStatus;
use redstart_store::call::{Args, ClientIndex, Effects};

use super::buffers::READ_SIZE;
use super::{BatchScratch, Client, Flags, suspend};
use crate::Server;
use crate::client::clients::Clients;
use crate::cluster::slot_migration::import;
use crate::exec::dispatch;
use crate::exec::prefetch::{Prefetched, Prefetcher};
use crate::runtime::event_loop::Ready;

/// Size of the first read for a client that still has its own input buffer from an earlier command with a big argument.
/// The read is small because its bytes must be copied from the shared read buffer into the client's buffer.
const BIG_HEAD_READ: usize = 2 * 1024;
/// Minimum length of a bulk string that is read directly into the client's own buffer. The read stops at its last byte,
/// so that the buffer does not have to grow for the following commands.
const BIG_BULK: usize = 32 * 1024;
/// Maximum bytes of a big argument read per socket event; this delays other clients by about 0.5 ms. With
/// `maxmemory-clients`, the larger `BIG_READ_WITH_LIMIT` applies instead. All data that has arrived then counts toward
/// the client's memory before the next command runs.
const BIG_READ: usize = 1 << 20;
const BIG_READ_WITH_LIMIT: usize = 4 << 20;
/// Consecutive commands with big arguments are read, up to this many bytes in total, and answered with one write.
/// Otherwise each would need its own event loop iteration and write, a large part of its cost.
const BIG_BATCH_INPUT_MAX: u64 = 384 * 1024;
/// Maximum bytes of replies held back while consecutive commands with big arguments are batched, so that batching does
/// not push a client over its output limit.
const BIG_BATCH_OUTPUT_MAX: usize = 1024;
/// Once the input buffer reaches this size, the declared length of the bulk string being read is trusted, and space for
/// all of it is allocated.
const PREALLOC_THRESHOLD: usize = 1 << 20;
/// A client's input buffer up to this size is kept for its next command with a big argument, until `clients_cron`
/// shrinks it.
const KEPT_INPUT_MAX: usize = request::REUSED_BUFFER_MAX;
pub(super) const KEPT_INPUT_MIN: usize = 32 * 1024;

impl Client {
    /// Reserves space for `more` bytes of input, by doubling the buffer or sizing it for the argument being read.
    /// Unused capacity counts toward `maxmemory`.
    fn reserve_input(&mut self, more: usize) {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        let needed = len + more;
        if needed > capacity {
            let doubled = needed.max(2 * capacity);
            // Each reallocation may copy the buffer and stall other clients, so grow to a big argument's full size in
            // one step. Do so at once if the client recently sent an argument of similar size. If the argument is only
            // a small part of its command, double the buffer instead: resizing for each argument would copy all the
            // earlier ones.
            let partial = self.partial.as_ref().filter(|partial| partial.bulk_len() >= partial.required_len() / 2);
            let wanted = partial.map_or(0, |partial| partial.capacity_hint());
            let is_near = capacity >= PREALLOC_THRESHOLD || wanted / 2 <= doubled.max(self.input_peak as usize);
            let target = if wanted >= needed && is_near { wanted } else { doubled };
            self.input.reserve_exact(target - len);
        }
    }

    /// Returns the number of bytes still needed before parsing of the incomplete command can continue.
    fn bytes_needed(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.required_len().saturating_sub(self.input.len()))
    }

    /// Returns the maximum size of the next read into the shared buffer.
    #[inline]
    fn next_read_limit(&self) -> usize {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        match len {
            // A large but empty buffer suggests that another big argument follows. Such an argument is read exactly to
            // its end and leaves the buffer empty, whereas a long pipeline of small commands leaves a partial command.
            0 if capacity >= KEPT_INPUT_MIN => BIG_HEAD_READ,
            // Read only a little after a big argument: what follows is usually just options, or a key and the next big
            // argument, which should go directly into the client's buffer.
            1.. if self.partial.as_ref().is_some_and(|partial| partial.ends_with_big_arg()) => BIG_HEAD_READ,
            // On the link to the master, big arguments stay in the input buffer. Its spare room fits a command's
            // trailing options but no further commands. Read only what fits, so that the buffer need not grow.
            BIG_BULK.. if (1..=TRAILING_CAPACITY).contains(&(capacity - len)) => capacity - len,
            _ => usize::MAX,
        }
    }

    /// Returns how many leftover bytes to copy into the shared buffer in front of the next read: all of them if they
    /// are few, otherwise none. A pipelining client leaves a partial command after each read. Copying those few bytes
    /// is cheaper than appending all the new input to them in the client's own buffer.
    #[inline]
    fn leftover_to_prepend(&self, room: usize) -> usize {
        let is_short = (1..=room / 4).contains(&self.input.len())
            && self.partial.as_ref().is_some_and(|partial| partial.required_len() < BIG_BULK)
            && !self.flags.intersects(Flags::STOPPED | Flags::MASTER);
        if is_short { self.input.len() } else { 0 }
    }

    /// Reuses the buffer of a finished command's big argument as the input buffer, because the client's next big
    /// argument is likely to be as long.
    #[cold]
    fn reuse_buffer(&mut self, big_args: BigArgs) {
        // `self.input` is empty because the caller has taken the input buffer out. The caller copies any unprocessed
        // input into the new buffer afterwards.
        debug_assert!(self.input.is_empty());
        self.input = big_args.into_first().filter(|spare| spare.capacity() <= KEPT_INPUT_MAX).unwrap_or_default();
        self.input.clear();
    }

    /// Buffers input that cannot be processed yet.
    fn keep_input(&mut self, bytes: &[u8]) {
        self.reserve_input(bytes.len());
        copy::append(&mut self.input, bytes);
        self.input_peak = self.input_peak.max(self.input.len() as u32);
    }
}

impl Clients {
    /// Returns true if part of a big argument is still missing and the client may continue reading.
    fn wants_big_read(&self, client_index: ClientIndex) -> bool {
        let client = &self[client_index];
        let is_large = client.partial.as_ref().is_some_and(|partial| partial.bulk_len() >= BIG_BULK);
        is_large && client.bytes_needed() > 0 && !client.flags.intersects(Flags::STOPPED)
    }

    /// Moves a big argument to the start of the input buffer, so that the buffer holds only that argument. The link to
    /// the master is exempt, because the replication stream is forwarded verbatim.
    fn isolate_big_arg(&mut self, client_index: ClientIndex) {
        let client = &mut self[client_index];
        if let Some(partial) = &mut client.partial
            && !client.flags.contains(Flags::MASTER)
        {
            partial.isolate_big_arg(&mut client.input);
        }
    }
}

impl Server {
    /// Handles a readiness event on a client's socket.
    pub fn client_ready(&mut self, client_index: ClientIndex, ready: Ready) {
        let Some(client) = self.clients.get_mut(client_index) else {
            return;
        };
        if ready.writable && client.flags.contains(Flags::WRITE_BLOCKED) {
            client.flags.remove(Flags::WRITE_BLOCKED);
            self.clients.schedule_write(client_index);
        }
        if ready.drain {
            self.clients[client_index].stream.drain();
        }
        // Treat a writable socket as readable during a TLS handshake, because the read path flushes handshake output.
        let resume_handshake = ready.writable && self.clients[client_index].stream.is_handshaking();
        if ready.readable || ready.drain || resume_handshake {
            self.read_client(client_index);
        }
    }

    /// Reads from a client and runs its complete commands. A client that may have more input goes to the back of the
    /// read queue.
    pub fn read_client(&mut self, client_index: ClientIndex) {
        let Some(before) = self.clients.get(client_index).map(|client| client.received) else {
            return;
        };
        while self.read_once(client_index) {
            let client = &self.clients[client_index];
            if client.received - before >= BIG_BATCH_INPUT_MAX || client.output_len() > BIG_BATCH_OUTPUT_MAX {
                return self.clients.schedule_read(client_index);
            }
        }
    }

    /// Performs one read. Returns true if it read part of a big argument and the caller should read again.
    fn read_once(&mut self, client_index: ClientIndex) -> bool {
        let (flags, closing) = (self.clients[client_index].flags, Flags::CLOSE_ASAP | Flags::CLOSE_AFTER_REPLY);
        let no_read = closing | Flags::AWAITS_FREE | Flags::AWAITS_REPLICAS;
        if flags.intersects(no_read | Flags::IMPORT) && (flags.intersects(no_read) || import::defer_read(self)) {
            return false;
        }
        let client = &self.clients[client_index];
        // Defer the read while an earlier request of this client is running. Also defer it if this is the master link,
        // its query buffer is over the limit, and a running command or script keeps that input from being applied.
        let is_full =
            client.flags.contains(Flags::MASTER) && client.input.len() as u64 > self.config.client_query_buffer_limit;
        if client.executing || is_full && self.between_units().is_none() {
            self.clients.schedule_read(client_index);
            return false;
        }
        if client.deferred.is_some() {
            suspend::serve(self, client_index);
            return false;
        }
        if client.partial.is_some() && self.clients.wants_big_read(client_index) {
            return self.read_big_arg(client_index);
        }
        let client = &mut self.clients[client_index];
        let mut buffer = std::mem::take(&mut self.exec.buffers.read);
        let in_handshake = client.requests == 0 && client.stream.is_handshaking();
        let room = buffer.len().min(client.next_read_limit());
        let leftover = client.leftover_to_prepend(room);
        let mut got = client.stream.read(&mut buffer[leftover..room]);
        self.stats.reads_processed += 1;
        if in_handshake
            && !self.clients[client_index].stream.is_handshaking()
            && !self.on_tls_handshake_complete(client_index)
        {
            // The client was rejected after the TLS handshake, so discard what it sent.
            got = Ok(IoStatus::WouldBlock);
        }
        let client = &mut self.clients[client_index];
        let mut read_more = false;
        match got {
            Ok(IoStatus::Bytes(n)) => {
                self.stats.net_input_bytes += n as u64;
                client.received += n as u64;
                let more = client.stream.may_have_more();
                if leftover > 0 {
                    buffer[..leftover].copy_from_slice(&std::mem::take(&mut client.input));
                }
                self.consume(client_index, &mut buffer[..leftover + n]);
                if n == BIG_HEAD_READ && self.clients[client_index].input.is_empty() {
                    // The read ended exactly between two small commands, so free the input buffer kept for big
                    // arguments.
                    self.clients[client_index].input = Vec::new();
                }
                // Even after a short read, the rest of a big argument may be available immediately, because the read
                // reopened the TCP window. Continue only if much data has arrived or more is pending, so that a
                // declared length alone does not reserve memory.
                if (more || n >= BIG_BULK) && self.clients.wants_big_read(client_index) {
                    read_more = self.read_big_arg(client_index);
                } else if more {
                    self.clients.schedule_read(client_index);
                }
            }
            // The TLS handshake was deferred to a later event loop iteration, so queue the client for another read.
            Ok(IoStatus::WouldBlock) if client.stream.may_have_more() => self.clients.schedule_read(client_index),
            Ok(IoStatus::WouldBlock) => {}
            Ok(IoStatus::Closed) => self.handle_eof(client_index),
            Err(error) => self.handle_read_error(client_index, &error),
        }
        self.exec.buffers.read = buffer;
        read_more
    }

    /// Runs the master's buffered commands before its disconnect is handled, because no other node may have them.
    /// Returns true if another command or script is still running; the buffered commands and the disconnect are then
    /// deferred to a later read.
    fn drain_master_input(&mut self, client_index: ClientIndex) -> bool {
        let client = &self.clients[client_index];
        if !client.flags.contains(Flags::MASTER) || client.input.is_empty() || client.flags.intersects(Flags::STOPPED) {
            return false;
        }
        if self.between_units().is_none() {
            self.clients.schedule_read(client_index);
            return true;
        }
        self.process_input(client_index);
        false
    }

    /// Handles EOF. The client stops blocking and receives no more messages, but pending replies are still sent because
    /// the peer may have closed only its write side.
    pub(super) fn handle_eof(&mut self, client_index: ClientIndex) {
        if self.clients[client_index].defer_eof() {
            return;
        }
        if self.drain_master_input(client_index) {
            return;
        }
        log::debug!("Client closed connection {}", self.describe(client_index));
        self.replication.record_master_close_reason(&self.clients, client_index, CloseReason::Eof);
        self.unlink_client(client_index);
        let client = &mut self.clients[client_index];
        if client.output_len() > 0 && !client.flags.intersects(Flags::MASTER | Flags::REPLICA) {
            client.flags.insert(Flags::CLOSE_AFTER_REPLY);
        } else {
            self.clients.close_asap(client_index);
        }
    }

    fn handle_read_error(&mut self, client_index: ClientIndex, error: &std::io::Error) {
        if self.drain_master_input(client_index) {
            return;
        }
        match self.clients[client_index].stream.is_handshaking() {
            true => {
                log::warn!("Error accepting a client connection: {} {}", reason(error), self.describe(client_index))
            }
            false => log::debug!("Reading from client: {} {}", reason(error), self.describe(client_index)),
        }
        self.replication.record_master_close_reason(&self.clients, client_index, CloseReason::Io(error.to_string()));
        self.unlink_client(client_index);
        self.clients.close_asap(client_index);
    }

    /// Appends newly read bytes to any leftover input and runs the complete commands.
    pub(super) fn consume(&mut self, client_index: ClientIndex, fresh: &mut [u8]) {
        let now_ms = self.clock.mono_us() / 1000;
        let client = &mut self.clients[client_index];
        client.last_seen_ms = now_ms;
        if client.flags.contains(Flags::MASTER) {
            self.on_master_input(fresh.len());
        }
        let client = &mut self.clients[client_index];
        if client.flags.contains(Flags::BLOCKED) {
            client.input.extend_from_slice(fresh);
        } else if client.input.is_empty() {
            let consumed = self.process(client_index, fresh);
            if consumed < fresh.len() {
                self.clients[client_index].keep_input(&fresh[consumed..]);
            }
        } else {
            client.keep_input(fresh);
            self.process_input(client_index);
        }
        self.check_input_limit(client_index);
    }

    /// Reads the available part of a big argument into the client's own buffer, up to the per-event limit. The buffer
    /// grows with the data received now or recently, not with the declared length. Returns true if more data may be
    /// available.
    fn read_big_arg(&mut self, client_index: ClientIndex) -> bool {
        self.clients.isolate_big_arg(client_index);
        let received = self.clients[client_index].received;
        let mut left = if self.clients.memory_limit == 0 { BIG_READ } else { BIG_READ_WITH_LIMIT };
        let mut ended = Ok(IoStatus::Bytes(0));
        while left > 0 && matches!(ended, Ok(IoStatus::Bytes(_))) {
            let client = &mut self.clients[client_index];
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
            if self.clients[client_index].flags.contains(Flags::MASTER) {
                self.on_master_input(got);
            }
        }
        self.stats.reads_processed += 1;
        let has_memory_limit = self.clients.memory_limit != 0;
        let client = &mut self.clients[client_index];
        let (has_sent, missing) = (client.received > received, client.bytes_needed());
        if has_sent {
            client.last_seen_ms = self.clock.mono_us() / 1000;
        }
        let is_open = matches!(ended, Ok(IoStatus::Bytes(_) | IoStatus::WouldBlock));
        // Decide whether to raise `SO_RCVLOWAT`, so that the socket becomes readable only when more of the argument has
        // arrived. The master link is exempt, because other code also reads it while its commands cannot run.
        let may_gather = has_sent && is_open && !has_memory_limit && !client.flags.contains(Flags::MASTER);
        client.stream.expect_bytes(if may_gather { missing } else { 0 });
        if missing == 0 {
            self.process_input(client_index);
        }
        match &ended {
            Ok(IoStatus::Closed) => self.handle_eof(client_index),
            Err(error) => self.handle_read_error(client_index, error),
            Ok(IoStatus::Bytes(_) | IoStatus::WouldBlock) => {}
        }
        self.check_input_limit(client_index);
        matches!(ended, Ok(IoStatus::Bytes(_)))
    }

    /// Runs the complete commands in a client's buffered input.
    pub fn process_input(&mut self, client_index: ClientIndex) {
        // Update the client's memory accounting before taking its input buffer out, so that a client over the memory
        // limit is evicted before its command runs.
        self.memory_changed(client_index);
        let client = &mut self.clients[client_index];
        let mut input = std::mem::take(&mut client.input);
        if let Some(partial) = &mut client.partial {
            if partial.is_reading_big_arg(&input) {
                client.input = input;
                return;
            }
            partial.detach_big_arg(&mut input);
        }
        let consumed = self.process(client_index, &mut input);
        let client = &mut self.clients[client_index];
        // If `reuse_buffer` gave the client a new input buffer meanwhile, copy the unprocessed input into it.
        if client.input.capacity() > 0 {
            return client.keep_input(&input[consumed..]);
        }
        input.drain(..consumed);
        let sends_big_commands = (KEPT_INPUT_MIN..=KEPT_INPUT_MAX).contains(&input.capacity());
        if !input.is_empty() || sends_big_commands {
            client.input = input;
        }
    }

    /// Dispatches a command that was postponed by a client pause, then any input that the client sent after it.
    pub(crate) fn run_parked(&mut self, client_index: ClientIndex, argv: &Argv) {
        let mut scratch = self.exec.buffers.scratch.take().unwrap_or_default();
        let mut reply = self.take_reply(client_index);
        self.exec.start_timing();
        dispatch::dispatch(self, client_index, Prefetched::default(), Args::of(argv), &mut reply, &mut scratch.fx);
        self.stats.flush_counts(&mut scratch.fx);
        self.exec.buffers.scratch = Some(scratch);
        self.restore_reply(client_index, reply);
        let client = &self.clients[client_index];
        if !client.flags.intersects(Flags::STOPPED) && !client.input.is_empty() {
            self.process_input(client_index);
        }
    }

    /// Parses and dispatches commands until the input runs out, or the client blocks, closes or is suspended. Returns
    /// the number of bytes consumed.
    fn process(&mut self, client_index: ClientIndex, buf: &mut [u8]) -> usize {
        if self.clients[client_index].flags.contains(Flags::MASTER) {
            // The master link is read even while a command or script runs, because a master drops a replica that stops
            // reading. The master's commands wait until that command or script has ended.
            if self.between_units().is_none() {
                let client_ref = self.clients[client_index].reference(client_index);
                self.blocking.resume(client_ref);
                return 0;
            }
            return self.process_stream(client_index, buf);
        }
        let mut scratch = self.exec.buffers.scratch.take().unwrap_or_default();
        let BatchScratch { batch, prefetcher, fx } = &mut *scratch;
        let mut partial = self.clients[client_index].partial.take();
        let mut reply = self.take_reply(client_index);
        self.exec.input_len = buf.len() + partial.as_ref().map_or(0, |partial| partial.big_arg_bytes());
        let (mut at, mut check_at) = (0, self.clients[client_index].first_suspend_check(&reply));
        loop {
            let limits = self.clients.request_limits(&self.acl, &self.config, client_index);
            let progress = request::parse(buf, at, &mut partial, limits, batch);
            prefetcher.prepare(&self.registry, &self.ks.db(self.clients[client_index].db).entries, buf, batch);
            at = progress.consumed;
            if let Some(end) = self.run_batch(client_index, buf, (batch, prefetcher), &mut reply, &mut check_at, fx) {
                // The commands that were parsed but not run are parsed again when the client resumes.
                partial = None;
                at = end;
                break;
            }
            match progress.end {
                End::BatchFull => {}
                End::NeedMore => break,
                End::Error(error) => {
                    self.reply_protocol_error(client_index, error, &mut reply);
                    at = buf.len();
                    break;
                }
            }
        }
        self.stats.flush_counts(fx);
        self.exec.buffers.scratch = Some(scratch);
        self.clients[client_index].partial = partial;
        self.restore_reply(client_index, reply);
        at
    }

    /// Runs a batch of commands. Returns `Some(end)` if the client blocked, closed or was suspended before the batch
    /// ended, where `end` is the offset of the first byte that the caller must keep. The pipeline may be suspended when
    /// the length of `reply` reaches `check_at`.
    fn run_batch(
        &mut self,
        client_index: ClientIndex,
        buf: &[u8],
        (batch, prefetcher): (&mut Batch, &Prefetcher),
        reply: &mut ReplyBuf,
        check_at: &mut usize,
        fx: &mut Effects,
    ) -> Option<usize> {
        let (mut requests, mut stopped_at) = (0, None);
        // Restart the command timer, so that the first command's duration excludes the key prefetch.
        self.exec.start_timing();
        for i in 0..batch.len() {
            let args = Args::in_batch(buf, batch, i);
            requests += 1;
            dispatch::dispatch(self, client_index, prefetcher.get(i), args, reply, fx);
            if !batch.big_args.is_empty() {
                self.clients[client_index].reuse_buffer(std::mem::take(&mut batch.big_args));
            }
            // Push messages that the command sent to its own client go after its reply.
            self.clients.append_pending_pushes(client_index, reply);
            let client = &self.clients[client_index];
            if client.flags.intersects(Flags::STOPPED) || reply.is_full() {
                stopped_at = Some(batch.command(i).end as usize);
                break;
            }
            if reply.len() >= *check_at {
                if suspend::suspend_if_needed(self, client_index, reply, &buf[batch.command(i).end as usize..]) {
                    stopped_at = Some(buf.len());
                    break;
                }
                *check_at = suspend::next_check(reply);
            }
        }
        self.clients[client_index].requests += requests;
        stopped_at
    }

    fn reply_protocol_error(&mut self, client_index: ClientIndex, error: ProtocolError, reply: &mut ReplyBuf) {
        let message = error.message();
        reply.error(&message);
        self.stats.count_error(&message);
        log::debug!("Protocol error ({error:?}) from client: {}", self.describe(client_index));
        self.clients[client_index].flags.insert(Flags::CLOSE_AFTER_REPLY);
    }
}
