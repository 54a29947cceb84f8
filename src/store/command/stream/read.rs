//! XREAD and XREADGROUP.
//!
//! Reads the entries after a given ID from several streams, directly or through a consumer group, and optionally blocks
//! if there are none. When a key becomes ready, the server runs the command again for that key only.
//!
//! Invariants: a client is never unblocked with an empty reply. `$` is resolved to an ID before the client blocks.
//!
//! Counterpart in C Redis: `xreadCommand`, `streamReplyWithRange`, `serveClientsBlockedOnStreamKey`.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::reply::Deferred;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_base::shared_bytes::SharedBytes;

use super::{
    CONSUMER_CREATED, INVALID_ID, id_arg, lookup_with_stats, replicate_pending, reply_contents, reply_entry, reply_id,
};
use crate::call::effects::Replicate;
use crate::call::options::timeout_millis;
use crate::call::{BlockOn, Call, CmdError, CmdResult, StreamWait, WaitFor};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Stream;
use crate::value::stream::{ConsumerId, Entry, Group as ConsumerGroup, Log, Pending, StreamId, UNKNOWN};

const READ: Spec = Spec {
    acl: Categories::STREAM,
    group: Group::Stream,
    since: "5.0.0",
    complexity: "O(N) for N returned entries. XADD takes an additional O(M) for M blocked clients.",
    ..Spec::BASE
};

const REPLY_LIMITS: (&str, &str) = ("8.10.0", "Added the `MAXCOUNT` and `MAXSIZE` options.");

const fn streams_from(from: i16) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword { word: "STREAMS", from },
        find: Find::Range { last: -1, step: 1, limit: 2 },
        flags: KeyFlags::RO.or(KeyFlags::ACCESS),
    }
}

pub(crate) const XREAD: DataCommand = Command::new(
    |ks, call| read(ks, call, Kind::Plain),
    Spec {
        name: "xread",
        arity: -4,
        flags: READONLY.or(BLOCKING).or(MOVABLEKEYS),
        keys: &[streams_from(1)],
        summary: "Returns the entries after given IDs from one or more streams, optionally blocking until there are any.",
        syntax: "[COUNT count] [MAXCOUNT maxcount:integer] [MAXSIZE maxsize:integer] [BLOCK milliseconds] \
                 STREAMS key [key ...] id [id ...]",
        history: &[("7.4.0", "Added the special ID `+`, which reads from the last entry."), REPLY_LIMITS],
        ..READ
    },
);

pub(crate) const XREADGROUP: DataCommand = Command::new(
    |ks, call| read(ks, call, Kind::Group),
    Spec {
        name: "xreadgroup",
        arity: -7,
        flags: WRITE.or(BLOCKING).or(MOVABLEKEYS),
        keys: &[streams_from(4)],
        summary: "Returns new entries, or the consumer's own pending entries, to a consumer in a group.",
        syntax: "GROUP group consumer [COUNT count] [MAXCOUNT maxcount:integer] [MAXSIZE maxsize:integer] \
                 [BLOCK milliseconds] [CLAIM min-idle-time:integer] [NOACK] STREAMS key [key ...] id [id ...]",
        history: &[("8.4.0", "Added the `CLAIM` option."), REPLY_LIMITS],
        undo: Undo::RecordedAs(&["XCLAIM"]),
        ..READ
    },
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Group,
}

/// The maximum number of entries returned to a client that was blocked and gave no COUNT.
const COUNT_AFTER_WAIT: usize = 1000;

/// The options that precede the stream keys.
#[derive(Default)]
struct Options<'a> {
    /// The maximum number of entries per stream, or 0 for no limit.
    count: usize,
    /// The limits for the whole reply, in entries and in bytes.
    max_count: Option<usize>,
    max_size: Option<usize>,
    /// The BLOCK option, if given, with its deadline. `Some(None)` blocks indefinitely.
    block: Option<Option<Millis>>,
    member: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// The CLAIM option: the idle time in milliseconds after which a pending entry is claimed by this consumer.
    claim: Option<i64>,
    /// The argument index of the first key. `keys` is the number of keys.
    keys_at: usize,
    keys: usize,
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>, kind: Kind) -> Result<Options<'a>, CmdError> {
        let args = call.args;
        let mut options = Options::default();
        let mut i = 1;
        while i < args.len() && options.keys_at == 0 {
            let more = args.len() - 1 - i;
            if args.is(i, "BLOCK") && more > 0 {
                options.block = Some(block_arg(call, i + 1)?);
                i += 1;
            } else if args.is(i, "COUNT") && more > 0 {
                options.count = args.int(i + 1)?.max(0) as usize;
                i += 1;
            } else if args.is(i, "MAXCOUNT") && more > 0 {
                options.max_count = Some(positive_arg(call, i + 1, "ERR MAXCOUNT must be a positive integer")?);
                i += 1;
            } else if args.is(i, "MAXSIZE") && more > 0 {
                options.max_size = Some(positive_arg(call, i + 1, "ERR MAXSIZE must be a positive integer")?);
                i += 1;
            } else if args.is(i, "STREAMS") && more > 0 {
                if !more.is_multiple_of(2) {
                    return Err(CmdError::Fixed(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
                (options.keys_at, options.keys) = (i + 1, more / 2);
            } else if args.is(i, "GROUP") && more >= 2 {
                only_for_groups(kind, "GROUP")?;
                options.member = Some((args.get(i + 1), args.get(i + 2)));
                i += 2;
            } else if args.is(i, "CLAIM") && more > 0 {
                only_for_groups(kind, "CLAIM")?;
                options.claim = Some(claim_arg(args.get(i + 1))?);
                i += 1;
            } else if args.is(i, "NOACK") {
                only_for_groups(kind, "NOACK")?;
                options.no_ack = true;
            } else {
                return Err(CmdError::Syntax);
            }
            i += 1;
        }
        if options.keys_at == 0 {
            return Err(CmdError::Syntax);
        }
        if kind == Kind::Group && options.member.is_none() {
            return Err(CmdError::Fixed("ERR Missing GROUP option for XREADGROUP"));
        }
        if options.max_count.is_some_and(|max| max < options.count) {
            return Err(CmdError::Fixed("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        Ok(options)
    }
}

fn positive_arg(call: &Call<'_>, at: usize, error: &'static str) -> Result<usize, CmdError> {
    match call.args.int(at)? {
        value @ 1.. => Ok(value as usize),
        _ => Err(CmdError::Fixed(error)),
    }
}

/// Enforces COUNT, MAXCOUNT and MAXSIZE while a reply is written. The entry that reaches MAXSIZE is still returned, so
/// that a client makes progress even if a single entry is larger.
struct ReplyBudget {
    per_stream: usize,
    total: usize,
    /// The length of the reply buffer at which MAXSIZE is reached.
    reply_end: usize,
    sent: usize,
    sent_of_stream: usize,
}

impl ReplyBudget {
    /// `default_count` applies if the request has no COUNT.
    fn new(options: &Options<'_>, default_count: usize, reply: &ReplyBuf) -> ReplyBudget {
        /// No entry is shorter in a reply. MAXSIZE therefore also limits the pending entries that are collected.
        const MIN_ENTRY_BYTES: usize = 16;
        let max_size = options.max_size.unwrap_or(usize::MAX);
        ReplyBudget {
            per_stream: if options.count == 0 { default_count } else { options.count },
            total: options.max_count.unwrap_or(usize::MAX).min(max_size.div_ceil(MIN_ENTRY_BYTES)),
            reply_end: reply.len().saturating_add(max_size),
            sent: 0,
            sent_of_stream: 0,
        }
    }

    /// Starts the next stream. Returns false if the reply is full.
    fn begin_stream(&mut self, reply: &ReplyBuf) -> bool {
        self.sent_of_stream = 0;
        self.sent == 0 || self.sent < self.total && reply.len() < self.reply_end
    }

    /// Returns the maximum number of further entries from the current stream.
    fn entries_left(&self) -> usize {
        (self.per_stream - self.sent_of_stream).min(self.total - self.sent)
    }

    /// Counts an entry that is about to be written. Returns false if it must be left out.
    fn admit(&mut self, reply: &ReplyBuf) -> bool {
        let fits = self.entries_left() > 0 && (self.sent_of_stream == 0 || reply.len() < self.reply_end);
        self.sent += usize::from(fits);
        self.sent_of_stream += usize::from(fits);
        fits
    }
}

fn only_for_groups(kind: Kind, option: &str) -> Result<(), CmdError> {
    if kind == Kind::Group {
        return Ok(());
    }
    let message = format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
    Err(CmdError::text(message))
}

fn claim_arg(arg: &[u8]) -> Result<i64, CmdError> {
    match num::parse_i64(arg) {
        None => Err(CmdError::Fixed("ERR min-idle-time is not an integer or out of range")),
        Some(..0) => Err(CmdError::Fixed("ERR min-idle-time must be a positive integer")),
        Some(min_idle) => Ok(min_idle),
    }
}

/// Parses the BLOCK timeout in milliseconds as a deadline. A timeout of 0 gives `None`.
fn block_arg(call: &Call<'_>, at: usize) -> Result<Option<Millis>, CmdError> {
    timeout_millis(call.arg(at), call.now)
}

/// The position from which a stream is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadFrom {
    /// Read the entries after this ID.
    After(StreamId),
    /// The ID `>`: read the entries after the group's last delivered ID.
    New,
}

impl ReadFrom {
    fn of_id(id: StreamId, options: &Options<'_>) -> ReadFrom {
        // Quirk: in XREADGROUP the maximum ID means the same as `>`, because Redis 7.0 represents `>` internally as that
        // ID.
        if id == StreamId::MAX && options.member.is_some() { ReadFrom::New } else { ReadFrom::After(id) }
    }
}

/// Resolves the special ID `+` to the position just before the last entry, or to the start if the stream is empty.
fn before_last(stream: Option<&Stream>) -> ReadFrom {
    let last = stream.and_then(|stream| stream.log().last_entry_id());
    ReadFrom::After(last.and_then(StreamId::previous).unwrap_or(StreamId::MIN))
}

fn read(ks: &mut Keyspace, call: &mut Call<'_>, kind: Kind) -> CmdResult {
    let options = Options::parse(call, kind)?;
    if kind == Kind::Group {
        // XREADGROUP is not propagated itself. Its changes to the group are propagated entry by entry.
        call.fx.replicate = Replicate::Rewritten;
    }
    if let Some(key) = call.woken_by {
        return read_woken(ks, call, &options, key);
    }
    let mut from = Vec::with_capacity(options.keys);
    for i in 0..options.keys {
        from.push(starting_point(ks, call, &options, i)?);
    }
    let mark = call.reply.defer();
    let (mut served, mut budget) = (0, ReplyBudget::new(&options, usize::MAX, call.reply));
    for (i, from) in from.iter().enumerate() {
        if !budget.begin_stream(call.reply) {
            break;
        }
        let key = call.arg(options.keys_at + i);
        served += usize::from(read_key(ks, call, &options, key, *from, &mut budget)?);
    }
    if served > 0 {
        close_streams(call, mark, served);
    } else if let Some(deadline) = options.block {
        wait(ks, call, &options, &from, deadline);
    } else {
        call.reply.null_array();
    }
    Ok(())
}

/// Serves a blocked client after `key` became ready. The command's other streams are not read.
fn read_woken(ks: &mut Keyspace, call: &mut Call<'_>, options: &Options<'_>, key: &[u8]) -> CmdResult {
    let at = (0..options.keys).find(|i| call.arg(options.keys_at + i) == key);
    let from = match at.map(|i| call.arg(options.keys_at + options.keys + i)) {
        Some(b">") | None => ReadFrom::New,
        Some(b"+") => before_last(ks.read_typed::<Stream>(key, call)?),
        Some(id) => ReadFrom::of_id(id_arg(id, 0)?, options),
    };
    if let Some((group, _)) = options.member {
        let stream = ks.write_typed::<Stream>(key, call)?;
        if !stream.is_some_and(|stream| stream.groups().contains_key(group)) {
            return Err(no_group(key, group));
        }
    }
    let mut budget = ReplyBudget::new(options, COUNT_AFTER_WAIT, call.reply);
    let mark = call.reply.defer();
    if read_key(ks, call, options, key, from, &mut budget)? {
        close_streams(call, mark, 1);
    } else {
        wait(ks, call, options, &[], None);
    }
    Ok(())
}

fn close_streams(call: &mut Call<'_>, mark: Deferred, streams: usize) {
    match call.reply.proto {
        Proto::Resp2 => call.reply.close_array(mark, streams),
        Proto::Resp3 => call.reply.close_map(mark, streams),
    }
}

fn no_group(key: &[u8], group: &[u8]) -> CmdError {
    let parts = [b"NOGROUP No such key '", key, b"' or consumer group '", group, b"' in XREADGROUP with GROUP option"];
    CmdError::text(parts.concat())
}

/// Validates key `i` and its ID, and resolves `$` to a concrete ID.
fn starting_point(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &Options<'_>,
    i: usize,
) -> Result<ReadFrom, CmdError> {
    let key = call.arg(options.keys_at + i);
    let id = call.arg(options.keys_at + options.keys + i);
    let stream = ks.read_typed::<Stream>(key, call)?;
    if let Some((group, _)) = options.member
        && !stream.is_some_and(|stream| stream.groups().contains_key(group))
    {
        return Err(no_group(key, group));
    }
    match id {
        b"$" | b"+" if options.member.is_some() => {
            let id = char::from(id[0]);
            Err(CmdError::text(format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: use > for new entries, or an explicit \
                 ID for this consumer's pending entries."
            )))
        }
        b"$" => Ok(ReadFrom::After(stream.map_or(StreamId::MIN, |stream| stream.log().last_id()))),
        b"+" => Ok(before_last(stream)),
        b">" if options.member.is_none() => Err(CmdError::Fixed(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        b">" => Ok(ReadFrom::New),
        id => Ok(ReadFrom::of_id(StreamId::parse(id, 0).ok_or(INVALID_ID)?, options)),
    }
}

/// Replies with one stream's key and entries. Returns false, without replying, if there is nothing to read.
fn read_key(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &Options<'_>,
    key: &[u8],
    from: ReadFrom,
    budget: &mut ReplyBudget,
) -> Result<bool, CmdError> {
    if let Some(member) = options.member {
        return read_with_group(ks, call, GroupRead { key, name: member.0, consumer: member.1, options, budget }, from);
    }
    let stream = match call.woken_by {
        Some(_) => ks.write_typed::<Stream>(key, call)?,
        None => lookup_with_stats(ks, key, call)?,
    };
    let (Some(stream), ReadFrom::After(after)) = (stream, from) else { return Ok(false) };
    let log = stream.log();
    if log.last_entry_id().is_none_or(|last| last <= after) {
        return Ok(false);
    }
    open_stream(call, key);
    let start = after.next().expect("a later entry exists, so the ID is below the maximum");
    let mark = call.reply.defer();
    for entry in log.range(start, StreamId::MAX).take(budget.entries_left()) {
        if !budget.admit(call.reply) {
            break;
        }
        reply_entry(call.reply, &entry);
    }
    call.reply.close_array(mark, budget.sent_of_stream);
    Ok(true)
}

fn open_stream(call: &mut Call<'_>, key: &[u8]) {
    if call.reply.proto == Proto::Resp2 {
        call.reply.array(2);
    }
    call.reply.bulk(key);
}

/// A read from one stream by a consumer in a group.
struct GroupRead<'a> {
    key: &'a [u8],
    /// The group's name.
    name: &'a [u8],
    consumer: &'a [u8],
    options: &'a Options<'a>,
    budget: &'a mut ReplyBudget,
}

fn read_with_group(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    mut request: GroupRead<'_>,
    from: ReadFrom,
) -> Result<bool, CmdError> {
    let stream = match call.woken_by {
        Some(_) => ks.write_typed::<Stream>(request.key, call)?,
        None => lookup_with_stats(ks, request.key, call)?,
    };
    let Some(mut stream) = stream else { return Ok(false) };
    let (log, groups) = stream.split();
    let Some(group) = groups.get_mut(request.name) else { return Ok(false) };
    // Create the consumer even if the client then blocks.
    let consumer = get_or_create_consumer(group, (request.key, request.name, request.consumer), call);
    let claimable = if from == ReadFrom::New { request.claimable_ids(log, group, call.now) } else { Vec::new() };
    if from == ReadFrom::New && claimable.is_empty() && log.last_entry_id().is_none_or(|last| last <= group.last_id) {
        return Ok(false);
    }
    open_stream(call, request.key);
    match from {
        ReadFrom::New => request.deliver(log, group, consumer, claimable, call),
        ReadFrom::After(id) => request.history(log, group, consumer, id, call),
    }
    Ok(true)
}

/// Returns the named consumer, creating it if needed, and updates its seen time. The creation is propagated explicitly,
/// because the command may propagate nothing else.
pub(super) fn get_or_create_consumer(
    group: &mut ConsumerGroup,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    call: &mut Call<'_>,
) -> ConsumerId {
    if let Some(id) = group.find(consumer) {
        group.consumer_mut(id).seen_time = call.now.0;
        return id;
    }
    let id = group.add_consumer(consumer, call.now.0).expect("the consumer does not exist yet");
    call.fx.dirty += 1;
    call.notify(key, CONSUMER_CREATED);
    call.replicate_as(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
    id
}

impl GroupRead<'_> {
    /// Returns the pending entries that have been idle long enough for XREADGROUP's CLAIM option, longest idle first.
    fn claimable_ids(&self, log: &Log, group: &mut ConsumerGroup, now: Millis) -> Vec<StreamId> {
        let Some(min_idle) = self.options.claim else { return Vec::new() };
        let idle = group.by_time().iter().take_while(|(time, _)| now.since(Millis(*time)) >= min_idle);
        idle.map(|(_, id)| *id).filter(|id| log.contains(*id)).take(self.budget.entries_left()).collect()
    }

    /// Delivers the `claimable` entries, followed by the entries that the group has not delivered yet.
    fn deliver(
        &mut self,
        log: &Log,
        group: &mut ConsumerGroup,
        consumer: ConsumerId,
        claimable: Vec<StreamId>,
        call: &mut Call<'_>,
    ) {
        let mark = call.reply.defer();
        for id in claimable {
            if !self.budget.admit(call.reply) {
                break;
            }
            self.claim_entry(log, group, consumer, id, call);
        }
        let before = group.last_id;
        let new = before.next().into_iter().flat_map(|start| log.range(start, StreamId::MAX));
        for entry in new.take(self.budget.entries_left()) {
            if !self.budget.admit(call.reply) {
                break;
            }
            advance(log, group, entry.id);
            self.reply(&entry, (0, 0), call);
            if !self.options.no_ack {
                let pending = group.deliver(entry.id, consumer, call.now.0);
                self.replicate(group, entry.id, pending, call);
            }
        }
        call.reply.close_array(mark, self.budget.sent_of_stream);
        group.consumer_mut(consumer).active_time = call.now.0;
        if group.last_id != before {
            // Also propagate XGROUP SETID, because the propagated XCLAIMs carry the last delivered ID but not the
            // entries-read counter.
            replicate_position(call, self.key, self.name, group);
        }
        call.fx.dirty += 1;
    }

    /// Claims a pending entry for `consumer` and delivers it.
    fn claim_entry(
        &self,
        log: &Log,
        group: &mut ConsumerGroup,
        consumer: ConsumerId,
        id: StreamId,
        call: &mut Call<'_>,
    ) {
        let before = group.pending()[&id];
        let entry = log.range(id, id).next().expect("claimable entries exist in the stream");
        self.reply(&entry, (call.now.since(Millis(before.delivery_time)), before.delivery_count), call);
        let pending = Pending { delivery_time: call.now.0, delivery_count: before.next_delivery_count(), consumer };
        group.set_pending(id, pending);
        self.replicate(group, id, pending, call);
    }

    /// Replies with an entry. With CLAIM, the reply includes the entry's idle time and previous delivery count.
    fn reply(&self, entry: &Entry<'_>, (idle, deliveries): (i64, u64), call: &mut Call<'_>) {
        if self.options.claim.is_none() {
            return reply_entry(call.reply, entry);
        }
        call.reply.array(4);
        reply_contents(call.reply, entry);
        call.reply.int(idle);
        call.reply.int(deliveries as i64);
    }

    fn replicate(&self, group: &ConsumerGroup, id: StreamId, pending: Pending, call: &mut Call<'_>) {
        if call.needs_propagation() {
            replicate_pending(call, self.key, self.name, group, &id.to_formatted(), pending);
        }
    }

    /// Replies with the consumer's pending entries. A deleted entry is returned as its ID with null fields. As in Redis
    /// 7.0, the redelivery is not propagated.
    fn history(
        &mut self,
        log: &Log,
        group: &mut ConsumerGroup,
        consumer: ConsumerId,
        after: StreamId,
        call: &mut Call<'_>,
    ) {
        let start = after.next().unwrap_or(StreamId::MIN);
        let limit = self.budget.entries_left();
        let ids: Vec<StreamId> = group.consumer(consumer).pending().range(start..).take(limit).copied().collect();
        let mark = call.reply.defer();
        for id in ids {
            if !self.budget.admit(call.reply) {
                break;
            }
            match log.range(id, id).next() {
                Some(entry) => {
                    reply_entry(call.reply, &entry);
                    group.deliver_again(id, call.now.0);
                }
                None => {
                    call.reply.array(2);
                    reply_id(call.reply, id);
                    call.reply.null_array();
                }
            }
        }
        call.reply.close_array(mark, self.budget.sent_of_stream);
    }
}

/// Records `id` as the group's last delivered ID and updates the entries-read counter, if it can be determined.
pub(super) fn advance(log: &Log, group: &mut ConsumerGroup, id: StreamId) {
    if group.entries_read != UNKNOWN && log.has_no_gaps_after(group.last_id) {
        group.entries_read = group.entries_read.wrapping_add(1);
    } else if log.entries_added() > 0 {
        group.entries_read = log.added_up_to(id).unwrap_or(UNKNOWN);
    }
    group.last_id = id;
}

/// Propagates the group's last delivered ID and entries-read counter as XGROUP SETID.
pub(super) fn replicate_position(call: &mut Call<'_>, key: &[u8], name: &[u8], group: &ConsumerGroup) {
    let mut read = Vec::new();
    num::write_i64(&mut read, group.entries_read);
    call.replicate_as(&[b"XGROUP", b"SETID", key, name, &group.last_id.to_formatted(), b"ENTRIESREAD", &read]);
}

/// Blocks the client on the stream keys. The command runs again when a key is ready, so each `$` in it is replaced by
/// the stream's current last ID.
fn wait(ks: &mut Keyspace, call: &mut Call<'_>, options: &Options<'_>, from: &[ReadFrom], deadline: Option<Millis>) {
    let keys = call.args.from(options.keys_at).take(options.keys);
    let wait_for = if options.member.is_some() { WaitFor::Group } else { WaitFor::Stream };
    let mut on = BlockOn { retry_at: next_idle(ks, call, options), ..BlockOn::new(wait_for, keys, deadline) };
    on.stream_waits = stream_waits(options, from);
    let ids_at = options.keys_at + options.keys;
    if call.args.from(ids_at).any(|id| id == b"$") {
        let mut argv = Argv::new();
        for (i, arg) in call.args.iter().enumerate() {
            match i.checked_sub(ids_at).and_then(|i| from.get(i)) {
                Some(ReadFrom::After(id)) if arg == b"$" => argv.push(&id.to_formatted()),
                _ => argv.push(arg),
            }
        }
        on = on.rerun_as(argv);
    }
    call.block_on(on);
}

/// Returns what the client waits for in each stream. With CLAIM it returns nothing, because a delivery to any consumer
/// can change the time of the next retry.
fn stream_waits(options: &Options<'_>, from: &[ReadFrom]) -> Vec<StreamWait> {
    if options.claim.is_some() {
        return Vec::new();
    }
    let member = options.member.map(|(group, consumer)| (SharedBytes::new([group, consumer].concat()), group.len()));
    let wait = |from: &ReadFrom| match *from {
        ReadFrom::After(StreamId { ms, seq }) => Some(StreamWait::EntryAfter { ms, seq }),
        ReadFrom::New => {
            member.clone().map(|(names, group_len)| StreamWait::Undelivered { names, group_len, consumer_hint: 0 })
        }
    };
    from.iter().map_while(wait).collect()
}

/// Returns the time at which the next pending entry becomes claimable, if the CLAIM option is given.
fn next_idle(ks: &mut Keyspace, call: &mut Call<'_>, options: &Options<'_>) -> Option<Millis> {
    let (Some(min_idle), Some((name, _))) = (options.claim, options.member) else { return None };
    let mut next = None;
    for i in options.keys_at..options.keys_at + options.keys {
        if call.arg(i + options.keys) != b">" {
            continue;
        }
        let Ok(Some(mut stream)) = ks.write_typed::<Stream>(call.arg(i), call) else { continue };
        let (log, groups) = stream.split();
        let Some(group) = groups.get_mut(name) else { continue };
        let oldest = group.by_time().iter().find(|(_, id)| log.contains(*id));
        let at = oldest.map(|(time, _)| Millis(*time).plus(min_idle));
        next = [next, at].into_iter().flatten().min();
    }
    next
}
