//! [`Backlog`]: the replication backlog, which is also the shared output buffer of all replicas.
//!
//! Keeps the last `repl-backlog-size` bytes for partial resyncs, plus everything that has not been sent to a connected
//! replica yet. These bytes are stored and counted once: a replica has no output buffer of its own, only a [`Cursor`],
//! and its pending data is written to the socket directly from the backlog.
//!
//! Invariants: the buffer starts at `first()`. It grows and shrinks by whole blocks, and keeps those that a cursor still
//! has to read. Memory use is therefore `repl-backlog-size` in whole blocks, plus at most one block, plus what the
//! slowest replica retains.
//!
//! Counterpart in C Redis: `replBacklog`, `replBufBlock` with their reference counts, `feedReplicationBuffer`,
//! `incrementalTrimReplicationBacklog`, `copyReplicaOutputBuffer`.

use std::ops::Range;

use redstart_base::copy;
use redstart_base::sliding_buffer::SlidingBuffer;

use super::command;

/// The number of bytes by which the buffer grows and shrinks.
const BLOCK: u64 = 16 << 10;
/// Smaller values of `repl-backlog-size` are rounded up to this.
const SIZE_MIN: u64 = 16 << 10;

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Returns true for a PING, REPLCONF GETACK or CLUSTER FAILOVER. Masters and replicas append each of them in a call of
/// its own.
#[inline]
fn is_control_command(bytes: &[u8]) -> bool {
    // The sixth byte is the length of the command's name.
    match bytes.get(5) {
        Some(b'4') => bytes.eq_ignore_ascii_case(PING),
        Some(b'7') => bytes[4..].starts_with(b"$7\r\nCLUSTER\r\n$8\r\nFAILOVER\r\n"),
        Some(b'8') => bytes.starts_with(b"*3\r\n$8\r\nREPLCONF\r\n"),
        _ => false,
    }
}

/// Returns true for a Pub/Sub message, such as the hello of a sentinel, and for the commands that may surround it.
#[inline]
fn is_idle_command(bytes: &[u8]) -> bool {
    // A command is replicated in the case in which its client has sent it.
    let starts_with = |prefix: &[u8]| bytes.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix));
    match bytes.get(5) {
        Some(b'4') => bytes == b"*1\r\n$4\r\nEXEC\r\n",
        Some(b'5') => bytes == b"*1\r\n$5\r\nMULTI\r\n",
        Some(b'6') => bytes.starts_with(b"*2\r\n$6\r\nSELECT\r\n"),
        Some(b'7') => starts_with(b"*3\r\n$7\r\nPUBLISH\r\n"),
        Some(b'8') => starts_with(b"*3\r\n$8\r\nSPUBLISH\r\n"),
        _ => false,
    }
}

/// Returns PING commands with a total of `length` bytes, or `None` if no combination has that length. Empty lines would
/// not do, because a replica counts them only if it reads them together with the next command.
fn pings(length: usize) -> Option<Vec<u8>> {
    if length.is_multiple_of(PING.len()) {
        return Some(PING.repeat(length / PING.len()));
    }
    // The argument always has a two-digit length, so the command grows only by the added bytes.
    let with_argument = |added: usize| command(&[b"PING", &b"x".repeat(10 + added)]);
    let rest = length.checked_sub(with_argument(0).len())?;
    Some([PING.repeat(rest / PING.len()), with_argument(rest % PING.len())].concat())
}

/// A handle for one replica's read position in the backlog. The backlog stores the position itself. The handle is valid
/// until it is passed to `Backlog::detach`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor(usize);

/// The memory used by the replication stream, broken down as in INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// `mem_total_replication_buffers`.
    pub total: u64,
    /// `mem_replication_backlog`: the memory that the backlog would use without any replica.
    pub backlog: u64,
    /// `mem_clients_slaves`: the memory that is retained only for slow replicas.
    pub replicas: u64,
    /// The replication buffer memory that is not counted toward `maxmemory`, because evicting keys cannot reduce it.
    pub not_counted: u64,
}

#[derive(Debug)]
pub struct Backlog {
    active: bool,
    /// `repl-backlog-size`.
    size: u64,
    /// The replication offset just before the oldest byte in the backlog.
    first: u64,
    /// `master_repl_offset`.
    end: u64,
    /// The number of bytes at the end of the stream that belong to commands such as PING, which change no data.
    control_bytes: u64,
    /// The same, including Pub/Sub messages, SELECT, MULTI and EXEC. A partial resync cannot send PINGs for those.
    idle_bytes: u64,
    /// The offsets after the last write of the previous process, whose backlog is lost.
    lost_control_range: Range<u64>,
    buffer: Box<dyn SlidingBuffer>,
    /// The length of `buffer`.
    allocated: u64,
    /// The replication offset up to which the stream has been sent to each replica, indexed by `Cursor`. `None` marks a
    /// free slot, which is reused.
    cursors: Vec<Option<u64>>,
}

impl Backlog {
    /// Creates an inactive backlog in an empty buffer. A server that has never had a replica stores nothing, and its
    /// offset does not advance.
    pub fn new(size: u64, buffer: impl SlidingBuffer + 'static) -> Backlog {
        Backlog {
            active: false,
            size: size.max(SIZE_MIN),
            first: 0,
            end: 0,
            control_bytes: 0,
            idle_bytes: 0,
            lost_control_range: 0..0,
            buffer: Box::new(buffer),
            allocated: 0,
            cursors: Vec::new(),
        }
    }

    /// Activates the backlog, so that it stores appended data from now on.
    pub fn activate(&mut self) {
        self.active = true;
        // Allocate the first block now, so that the first write does not increase memory use and trigger eviction.
        if self.allocated == 0 {
            self.open_block();
        }
    }

    pub fn is_active(&self) -> bool {
        self.active
    }

    /// Discards all data and stops storing appended data, but keeps the replication offset. The cursors of all replicas
    /// must have been detached.
    pub fn deactivate(&mut self) {
        self.restart_at(self.end);
        self.active = false;
    }

    /// Discards all data and continues at `offset`, such as the master's offset after a full sync. The cursors of all
    /// replicas must have been detached.
    pub fn restart_at(&mut self, offset: u64) {
        assert!(self.cursors.iter().all(Option::is_none), "a replica still reads the backlog that is being discarded");
        self.buffer.discard(self.allocated as usize);
        self.allocated = 0;
        self.first = offset;
        self.end = offset;
        (self.control_bytes, self.idle_bytes) = (0, 0);
        self.lost_control_range = 0..0;
    }

    /// Records that the stream before a restart ended with `range`, which contains no write.
    pub fn set_lost_control_range(&mut self, range: Range<u64>) {
        // A replica that has missed only this range still has every write at the next shutdown.
        if self.end - self.idle_bytes == range.end {
            self.idle_bytes += range.end.saturating_sub(range.start);
        }
        self.lost_control_range = range;
    }

    /// Returns commands without effect that take a replica from `offset` to the start of the backlog, or `None` if the
    /// replica would miss a write.
    pub fn padding_from(&self, offset: u64) -> Option<Vec<u8>> {
        let range = &self.lost_control_range;
        let is_in_range = self.active && range.end == self.first && range.contains(&offset);
        if is_in_range && range.end - offset <= self.size { pings((range.end - offset) as usize) } else { None }
    }

    /// Adds `by` to all offsets. Used when a master loads an RDB file: data appended during the load must come after
    /// the replication offset stored in the file, which is known only once the load has ended.
    pub fn rebase(&mut self, by: u64) {
        self.first += by;
        self.end += by;
        self.cursors.iter_mut().flatten().for_each(|at| *at += by);
    }

    /// Returns `master_repl_offset`: the total number of bytes in the stream so far.
    pub fn offset(&self) -> u64 {
        self.end
    }

    /// Returns the offset without the commands at the end of the stream that change no data, such as PING.
    pub fn data_offset(&self) -> u64 {
        self.end - self.control_bytes
    }

    /// Returns [`Backlog::data_offset`] without the Pub/Sub messages that have been published since the last write.
    pub fn offset_before_messages(&self) -> u64 {
        self.end - self.idle_bytes
    }

    /// Returns the offset before the first stored byte. INFO's `repl_backlog_first_byte_offset` is one more.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Panics unless the backlog holds all data that a replica has yet to be sent.
    pub fn check_invariants(&self) {
        assert!(self.first <= self.end, "the backlog begins after its end");
        for sent in self.cursors.iter().flatten() {
            assert!((self.first..=self.end).contains(sent), "the position of a replica is outside the backlog");
        }
    }

    /// Returns `repl_backlog_histlen`: the number of stored bytes.
    pub fn len(&self) -> u64 {
        self.end - self.first
    }

    /// Returns true if the backlog holds all bytes after `offset`, so that a partial resync is possible from there.
    /// This is also true if `offset` is the end of the stream.
    pub(crate) fn can_continue_from(&self, offset: u64) -> bool {
        self.active && (self.first..=self.end).contains(&offset)
    }

    #[cfg(test)]
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Applies a new `repl-backlog-size`, keeping as much data as fits.
    pub fn resize(&mut self, size: u64) {
        self.size = size.max(SIZE_MIN);
        self.trim();
    }

    /// Appends to the stream if the backlog is active. Returns true if a block was added, in which case the caller
    /// should check the replicas' output buffer limits.
    pub fn append(&mut self, mut bytes: &[u8]) -> bool {
        if !self.active {
            return false;
        }
        (self.control_bytes, self.idle_bytes) = match bytes.len() as u64 {
            len if is_control_command(bytes) => (self.control_bytes + len, self.idle_bytes + len),
            len if is_idle_command(bytes) => (0, self.idle_bytes + len),
            _ => (0, 0),
        };
        let mut opened = false;
        while !bytes.is_empty() {
            if self.len() == self.allocated {
                self.open_block();
                opened = true;
            }
            let room = self.buffer.piece_mut((self.end - self.first) as usize);
            let (now, later) = bytes.split_at(room.len().min(bytes.len()));
            copy::overwrite(&mut room[..now.len()], now);
            self.end += now.len() as u64;
            bytes = later;
        }
        opened
    }

    #[cold]
    fn open_block(&mut self) {
        self.trim();
        self.buffer.grow(BLOCK as usize);
        self.allocated += BLOCK;
    }

    /// Discards the blocks that are neither within `repl-backlog-size` nor still unsent to a replica.
    fn trim(&mut self) {
        let slowest_cursor = self.cursors.iter().flatten().min().copied().unwrap_or(self.end);
        let unneeded = self.len().saturating_sub(self.size).min(slowest_cursor - self.first);
        let bytes = unneeded / BLOCK * BLOCK;
        if bytes > 0 {
            self.buffer.discard(bytes as usize);
            self.allocated -= bytes;
            self.first += bytes;
        }
    }

    /// Returns the memory of discarded blocks that has not been reused since the previous call.
    pub fn take_unused_memory(&mut self) -> Option<Box<dyn Send>> {
        self.buffer.take_unused()
    }

    /// Adds a read position for a replica that has received the stream up to `offset`. Panics unless
    /// [`Backlog::can_continue_from`] is true for `offset`.
    pub(crate) fn attach(&mut self, offset: u64) -> Cursor {
        assert!(
            self.can_continue_from(offset),
            "cursor offset {offset} is outside the backlog range {}..={}",
            self.first,
            self.end
        );
        let free = self.cursors.iter().position(Option::is_none).unwrap_or_else(|| {
            self.cursors.push(None);
            self.cursors.len() - 1
        });
        self.cursors[free] = Some(offset);
        Cursor(free)
    }

    /// Removes a replica's cursor and frees the blocks that only this replica needed.
    pub(crate) fn detach(&mut self, cursor: Cursor) {
        self.position(cursor);
        self.cursors[cursor.0] = None;
        self.trim();
    }

    /// Returns the offset up to which the stream has been sent to the cursor's replica.
    pub fn position(&self, cursor: Cursor) -> u64 {
        self.cursors[cursor.0].expect("the cursor is attached")
    }

    /// Advances a replica's cursor after `bytes` more bytes were written to that replica.
    pub(crate) fn advance(&mut self, cursor: Cursor, bytes: u64) {
        let to = self.position(cursor) + bytes;
        assert!(to <= self.end, "cursor advanced past the end of the backlog");
        self.cursors[cursor.0] = Some(to);
        self.trim();
    }

    /// Returns the number of bytes not yet sent to the cursor's replica.
    #[cfg(test)]
    pub(crate) fn pending(&self, cursor: Cursor) -> u64 {
        self.end - self.position(cursor)
    }

    /// Returns the memory of the blocks that a replica has yet to receive, starting with the block at its cursor. This
    /// is reported as the replica's output buffer size, although all replicas share the blocks.
    pub fn output_memory(&self, cursor: Cursor) -> u64 {
        let at = self.position(cursor);
        if at == self.end { 0 } else { self.allocated - (at - self.first) / BLOCK * BLOCK }
    }

    /// Returns the data after `offset` as slices for a vectored write, or `None` if `offset` is outside the backlog.
    pub fn slices_from(&self, offset: u64) -> Option<impl Iterator<Item = &[u8]>> {
        if !(self.first..=self.end).contains(&offset) {
            return None;
        }
        let mut unread = (offset - self.first) as usize..self.len() as usize;
        Some(std::iter::from_fn(move || {
            if unread.is_empty() {
                return None;
            }
            let piece = self.buffer.piece(unread.start);
            let slice = &piece[..piece.len().min(unread.len())];
            unread.start += slice.len();
            Some(slice)
        }))
    }

    /// Returns up to `max` bytes from the end of the stream, for logging after a replication error.
    pub fn tail(&self, max: u64) -> Vec<u8> {
        let from = self.end - self.len().min(max);
        let slices = self.slices_from(from).expect("the offset is within the backlog");
        slices.flatten().copied().collect()
    }

    #[inline]
    pub fn memory(&self) -> Memory {
        let readers = self.cursors.iter().any(Option::is_some);
        let total = self.allocated;
        let not_counted = total.saturating_sub(self.size);
        let replicas = if readers { not_counted } else { 0 };
        Memory { total, backlog: total - replicas, replicas, not_counted }
    }

    /// Returns the effective hard limit of a replica's output buffer; 0 means no limit. A limit below the backlog size
    /// is raised to the backlog size, because a lower one would disconnect replicas right after a partial resync and
    /// save no memory.
    pub fn output_limit(&self, hard: u64) -> u64 {
        if hard == 0 { 0 } else { hard.max(self.size) }
    }
}

#[cfg(test)]
mod tests;
