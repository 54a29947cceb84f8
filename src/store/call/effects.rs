//! `Effects`: everything that the server must do as a result of a command.
//!
//! Collects, in order, the commands to propagate to the AOF and replicas, the modified keys, keyspace events, a request
//! to block and the values to free. `server::exec` destructures it exhaustively, so a new field is a compile error
//! until it is handled.
//!
//! Invariants: an effect is recorded only if `EffectMask` says that it has a consumer.
//!
//! Counterpart in C Redis: `alsoPropagate`, `signalModifiedKey`, `notifyKeyspaceEvent`, `server.dirty`.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::{Argv, encode};

use crate::call::{DbId, RemovalMark, StreamWait};

/// The kinds of command effects that must be recorded, because the AOF, a replica or another client needs them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EffectMask {
    /// Record commands to propagate, because there is an AOF or a replica.
    pub ops: bool,
    /// Also record what only `redis-cli --undo` needs, because the server keeps an AOF history.
    pub history: bool,
    /// Record modified keys, because a client is watching, tracking or blocked on keys, or for an LRM policy.
    pub touched: bool,
    /// The keyspace event classes to record, from `notify-keyspace-events`.
    pub events: Class,
    /// Measure the time to free expired values, for the latency monitor.
    pub time_frees: bool,
}

/// A set of keyspace event classes, one bit each (the letters of `notify-keyspace-events`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Class(pub u16);

bitflags::bitflags! {
    impl Class: u16 {
        const GENERIC = 1 << 0;
        const STRING = 1 << 1;
        const LIST = 1 << 2;
        const SET = 1 << 3;
        const HASH = 1 << 4;
        const ZSET = 1 << 5;
        const EXPIRED = 1 << 6;
        const EVICTED = 1 << 7;
        const STREAM = 1 << 8;
        const KEY_MISS = 1 << 9;
        const NEW = 1 << 10;
        const MODULE = 1 << 11;
        const ARRAY = 1 << 12;
        const OVERWRITTEN = 1 << 13;
        const TYPE_CHANGED = 1 << 14;
        /// Not a class of its own: the events of hashes also record the affected fields.
        const SUBKEYS = 1 << 15;
    }
}

impl Class {
    /// The classes of the events that accompany the replacement of a whole value.
    pub const REPLACEMENT: Class = Class::OVERWRITTEN.union(Class::TYPE_CHANGED);

    #[inline]
    pub(crate) fn has(self, other: Class) -> bool {
        self.intersects(other)
    }
}

/// A named keyspace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub(crate) class: Class,
    pub name: &'static str,
}

impl Event {
    /// The event for a write that sends no keyspace notification. It is in no class, so it is never recorded.
    pub const NONE: Event = Event::new(Class::empty(), "");

    pub const fn new(class: Class, name: &'static str) -> Event {
        Event { class, name }
    }
}

/// A keyspace event for one key, waiting to be published.
#[derive(Debug)]
pub struct KeyspaceEvent {
    pub event: Event,
    pub db: DbId,
    pub key: Box<[u8]>,
    pub subkeys: Vec<Box<[u8]>>,
}

/// Collects the hash fields that an event concerns, if a subkey channel is enabled.
pub(crate) struct Subkeys(Option<Vec<Box<[u8]>>>);

impl Subkeys {
    #[inline]
    pub(crate) fn new(mask: EffectMask) -> Subkeys {
        Subkeys(mask.events.has(Class::SUBKEYS).then(Vec::new))
    }

    #[inline]
    pub(crate) fn add(&mut self, field: &[u8]) {
        if let Some(fields) = &mut self.0 {
            fields.push(field.into());
        }
    }

    /// Returns the fields collected so far, and starts again.
    pub(crate) fn take(&mut self) -> Vec<Box<[u8]>> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

/// The type of value that a blocked client waits for. A key of another type does not unblock it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    List,
    Zset,
    Stream,
    /// A consumer group of a stream. The client is unblocked with an error if the key is deleted or changes type.
    Group,
    /// Nothing but `BlockOn::retry_at`. The command does its work in several steps.
    Retry,
    /// The answers of other cluster nodes. The command changes nothing on this node when it runs again.
    Nodes,
    /// A thread that reads files. The command changes nothing.
    Disk,
    /// Background work, which the command checks at `BlockOn::retry_at`. The command changes nothing, and fails with
    /// this error at its timeout.
    Background(&'static str),
}

impl WaitFor {
    /// Returns true if the command only collects a result when it runs again.
    pub fn is_result(self) -> bool {
        matches!(self, WaitFor::Nodes | WaitFor::Disk | WaitFor::Background(_))
    }

    /// Returns the type name as TYPE reports it.
    pub fn type_name(self) -> &'static str {
        match self {
            WaitFor::List => "list",
            WaitFor::Zset => "zset",
            WaitFor::Stream | WaitFor::Group => "stream",
            WaitFor::Retry | WaitFor::Nodes | WaitFor::Disk | WaitFor::Background(_) => "none",
        }
    }
}

/// A key that was modified or deleted.
#[derive(Debug)]
pub struct Touched {
    pub db: DbId,
    pub key: Box<[u8]>,
    /// True if the key expired and was not changed by a client.
    pub expired: bool,
    /// True if the command has set the key's idle time itself, so that an LRM policy must not reset it.
    pub(crate) keeps_idle_time: bool,
}

/// A request to block the caller on one or more keys.
///
/// When a key holds the expected type, the command runs again with `Call::woken_by` set and considers only that key. If
/// it blocks again, it keeps its position in the queue. On timeout the reply is a null array, or an error if
/// [`WaitFor::is_result`].
#[derive(Debug)]
pub struct BlockOn {
    pub wait_for: WaitFor,
    pub keys: Vec<Box<[u8]>>,
    /// For each of `keys`, what the stream must have before the command runs again. If empty, any change suffices.
    pub stream_waits: Vec<StreamWait>,
    /// The timeout, or `None` to block forever.
    pub deadline: Option<Millis>,
    /// When to run the blocked command again even if no key was modified.
    pub retry_at: Option<Millis>,
    /// Reply with a null instead of a null array where blocking is not allowed (inside EXEC and scripts).
    pub null_if_cannot_block: bool,
    /// The command to rerun instead of the original, such as XREAD with `$` resolved to an id.
    pub rerun: Option<Argv>,
}

impl BlockOn {
    pub fn new<'k>(wait_for: WaitFor, keys: impl Iterator<Item = &'k [u8]>, deadline: Option<Millis>) -> BlockOn {
        let keys = keys.map(Box::from).collect();
        BlockOn {
            wait_for,
            keys,
            stream_waits: Vec::new(),
            deadline,
            retry_at: None,
            null_if_cannot_block: false,
            rerun: None,
        }
    }

    pub(crate) fn or_null(self) -> BlockOn {
        BlockOn { null_if_cannot_block: true, ..self }
    }

    pub fn rerun_as(self, argv: Argv) -> BlockOn {
        BlockOn { rerun: Some(argv), ..self }
    }
}

/// How the command is propagated to the AOF and replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replicate {
    /// Propagate the command as it was received, if it changed anything.
    #[default]
    Verbatim,
    /// Propagate the commands recorded in `Effects::ops` instead of the original command.
    Rewritten,
}

/// The destinations of a propagated command, as a bit set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Targets(u8);

bitflags::bitflags! {
    impl Targets: u8 {
        const AOF = 1;
        const REPLICAS = 2;
        const ALL = 3;
        /// Propagate to both the AOF and the replicas. A script cannot override this with `redis.set_repl`.
        const FORCED = 7;
    }
}

impl Targets {
    #[inline]
    pub fn has(self, other: Targets) -> bool {
        self.intersects(other)
    }
}

/// The commands to propagate, in order, already encoded as RESP in one buffer.
#[derive(Debug, Default)]
pub struct PropagationBuffer {
    bytes: Vec<u8>,
    marks: Vec<Mark>,
}

#[derive(Debug)]
struct Mark {
    db: DbId,
    to: Targets,
    /// End offset in `bytes`. The command starts where the previous one ends.
    end: usize,
}

/// One command to propagate.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    pub db: DbId,
    pub to: Targets,
    /// The encoded request.
    pub bytes: &'a [u8],
}

/// A propagation buffer larger than this is freed after a command, transaction or script instead of being reused.
const RETAINED_CAPACITY_MAX: usize = 64 * 1024;

impl PropagationBuffer {
    #[inline]
    pub fn push<'a>(&mut self, db: DbId, to: Targets, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        encode::request(&mut self.bytes, args);
        self.marks.push(Mark { db, to, end: self.bytes.len() });
    }

    /// Returns the name of the last command, which is the third line of its encoding.
    fn last_name_mut(&mut self) -> &mut [u8] {
        let start = self.marks.iter().nth_back(1).map_or(0, |previous| previous.end);
        let line = self.bytes[start..].split_mut(|byte| *byte == b'\r').nth(2).expect("an encoded request");
        &mut line[1..]
    }

    /// Appends commands that are already encoded and independent of each other. They count as one command.
    pub fn push_encoded(&mut self, db: DbId, commands: &[u8]) {
        self.bytes.extend_from_slice(commands);
        self.marks.push(Mark { db, to: Targets::ALL, end: self.bytes.len() });
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Returns true if a command goes to the AOF, other than the deletion of an expired key or field.
    #[inline]
    pub fn has_aof_write(&self) -> bool {
        self.marks.iter().any(|mark| mark.to & Targets::FORCED.difference(Targets::REPLICAS) == Targets::AOF)
    }

    /// Restricts the commands from index `from` on to the targets `to`, or drops them if it is `None`. Commands with
    /// `Targets::FORCED` are exempt.
    pub fn restrict(&mut self, from: usize, to: Option<Targets>) {
        let Some(to) = to else { return self.drop_unforced(from) };
        let restricted = self.marks[from..].iter_mut().filter(|mark| mark.to != Targets::FORCED);
        restricted.for_each(|mark| mark.to &= to);
    }

    fn drop_unforced(&mut self, from: usize) {
        let begin = from.checked_sub(1).map_or(0, |last| self.marks[last].end);
        let (marks, bytes) = (self.marks.split_off(from), self.bytes.split_off(begin));
        let mut start = 0;
        for mark in marks {
            let end = mark.end - begin;
            if mark.to == Targets::FORCED {
                self.bytes.extend_from_slice(&bytes[start..end]);
                self.marks.push(Mark { end: self.bytes.len(), ..mark });
            }
            start = end;
        }
    }

    /// If the buffer holds only one command, which is large and is meant for `db` and `to`, removes and returns it. A
    /// buffer of that size would not be reused anyway.
    #[inline]
    pub fn take_large_command(&mut self, db: DbId, to: Targets) -> Option<Vec<u8>> {
        let is_wanted = self.bytes.len() > RETAINED_CAPACITY_MAX
            && matches!(self.marks.as_slice(), [only] if only.db == db && only.to.has(to));
        is_wanted.then(|| {
            self.marks.clear();
            std::mem::take(&mut self.bytes)
        })
    }

    #[inline]
    pub fn clear(&mut self) {
        self.marks.clear();
        self.bytes.clear();
        if self.bytes.capacity() > RETAINED_CAPACITY_MAX {
            self.bytes = Vec::new();
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Op<'_>> {
        let mut start = 0;
        self.marks.iter().map(move |mark| {
            let bytes = &self.bytes[start..mark.end];
            start = mark.end;
            Op { db: mark.db, to: mark.to, bytes }
        })
    }
}

impl<'a> Op<'a> {
    /// Decodes the arguments, for inspection only. Propagation uses the encoded bytes.
    pub fn args(self) -> Vec<&'a [u8]> {
        let mut rest = self.bytes;
        let line = |rest: &mut &'a [u8]| {
            let end = rest.iter().position(|byte| *byte == b'\r').expect("an encoded request");
            let n = num::parse_u64(&rest[1..end]).expect("an encoded length") as usize;
            *rest = &rest[end + 2..];
            n
        };
        let count = line(&mut rest);
        let argument = |_| {
            let len = line(&mut rest);
            let (arg, after) = rest.split_at(len);
            rest = &after[2..];
            arg
        };
        (0..count).map(argument).collect()
    }
}

/// A value for the server to free, usually on the background thread.
#[derive(Debug)]
pub struct Garbage {
    pub what: Box<dyn std::any::Any + Send>,
    /// Number of keys or values contained, as INFO counts them.
    pub objects: usize,
    /// The number of bytes that dropping the value frees, as far as is known without traversing the value.
    pub bytes: usize,
    /// True for an expired value that is freed synchronously after the command, transaction or script, so that the
    /// latency monitor can time the free (`EffectMask::time_frees`).
    pub timed: bool,
}

#[derive(Debug, Default)]
pub struct Effects {
    pub mask: EffectMask,
    /// Changes to the data set, as `rdb_changes_since_last_save` counts them.
    pub dirty: u64,
    pub ops: PropagationBuffer,
    pub replicate: Replicate,
    pub touched: Vec<Touched>,
    /// Number of `touched` entries for which client-side caching has already sent invalidations.
    pub invalidated: usize,
    pub events: Vec<KeyspaceEvent>,
    /// Pairs of swapped databases, whose watched keys and blocked clients must be rechecked.
    pub swapped: Vec<(DbId, DbId)>,
    /// A request to block the caller. Boxed because the server moves this field out after every command, and moving a
    /// large `Option` copies all of its bytes even when it is `None`.
    pub block: Option<Box<BlockOn>>,
    /// Databases and large values to free.
    pub garbage: Vec<Garbage>,
    pub counts: Counts,
}

/// The INFO stats counters that keyspace operations update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    /// Number of expired hash fields.
    pub expired_fields: u64,
    /// Number of RESTORE payloads that were fully validated.
    pub payloads_checked: u64,
}

impl Effects {
    /// Returns true if the command had no effects other than updating counters. The server checks for this common case
    /// before it applies any effect.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.ops.is_empty()
            && self.touched.is_empty()
            && self.events.is_empty()
            && self.swapped.is_empty()
            && self.garbage.is_empty()
            && self.block.is_none()
    }

    /// Records an additional command to propagate along with the current one.
    pub fn also_propagate(&mut self, db: DbId, args: &[&[u8]]) {
        if self.mask.ops {
            self.ops.push(db, Targets::ALL, args.iter().copied());
            self.mark_if_ambiguous(args[0]);
        }
    }

    /// Marks the removal that was recorded last, if the server keeps an AOF history.
    #[inline]
    pub fn mark_removal(&mut self, mark: RemovalMark) {
        if self.mask.history && self.mask.ops {
            mark.apply(self.ops.last_name_mut());
        }
    }

    /// Marks the command that was recorded last, if it could be taken for an expiry.
    #[inline]
    pub(crate) fn mark_if_ambiguous(&mut self, name: &[u8]) {
        if RemovalMark::is_ambiguous(name) {
            self.mark_removal(RemovalMark::Explicit);
        }
    }

    /// Records the deletion of an expired key or field. It is always propagated, even if a script disabled propagation,
    /// because later commands depend on it.
    pub(crate) fn propagate_deletion(&mut self, db: DbId, args: &[&[u8]]) {
        if self.mask.ops {
            self.ops.push(db, Targets::FORCED, args.iter().copied());
            self.mark_removal(RemovalMark::Expiry);
        }
    }

    #[inline]
    pub fn notify(&mut self, db: DbId, event: Event, key: &[u8]) {
        if self.mask.events.has(event.class) {
            self.push_event(db, event, key);
        }
    }

    // Kept out of line, so that `notify` inlines to a cheap test when the event is disabled.
    #[inline(never)]
    fn push_event(&mut self, db: DbId, event: Event, key: &[u8]) {
        self.events.push(KeyspaceEvent { event, db, key: key.into(), subkeys: Vec::new() });
    }

    /// Like `Effects::notify`, for an event that concerns these fields of a hash.
    #[inline]
    pub(crate) fn notify_fields(
        &mut self,
        db: DbId,
        event: Event,
        key: &[u8],
        fields: impl IntoIterator<Item: Into<Box<[u8]>>>,
    ) {
        if self.mask.events.has(event.class) {
            let is_wanted = self.mask.events.has(Class::SUBKEYS);
            let subkeys = if is_wanted { fields.into_iter().map(Into::into).collect() } else { Vec::new() };
            self.events.push(KeyspaceEvent { event, db, key: key.into(), subkeys });
        }
    }

    #[inline]
    pub fn touch(&mut self, db: DbId, key: &[u8]) {
        if self.mask.touched {
            self.push_touched(db, key, false);
        }
    }

    /// Like `Effects::touch`, for a key that expired.
    pub(crate) fn touch_expired(&mut self, db: DbId, key: &[u8]) {
        if self.mask.touched {
            self.push_touched(db, key, true);
        }
    }

    #[inline(never)]
    fn push_touched(&mut self, db: DbId, key: &[u8], expired: bool) {
        self.touched.push(Touched { db, key: key.into(), expired, keeps_idle_time: false });
    }

    /// Sets `Touched::keeps_idle_time` for the key that the command has just touched.
    pub(crate) fn keep_idle_time(&mut self) {
        if let Some(touched) = self.touched.last_mut().filter(|_| self.mask.touched) {
            touched.keeps_idle_time = true;
        }
    }

    pub(crate) fn swap(&mut self, first: DbId, second: DbId) {
        if self.mask.touched {
            self.swapped.push((first, second));
        }
    }
}
