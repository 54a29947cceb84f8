//! XGROUP and XACK: managing consumer groups and acknowledging entries.
//!
//! Invariants: a change to a consumer group does not mark the key as modified for WATCH. The exception is XGROUP
//! DESTROY, which must wake the group's blocked consumers.
//!
//! Counterpart in C Redis: `xgroupCommand`, `xackCommand`.

use redstart_base::num::{self, IntBuf};
use redstart_base::resp::Argv;

use super::{CONSUMER_CREATED, INVALID_ID, id_arg, lookup_with_stats, stream_event};
use crate::call::{Args, Call, CmdError, CmdResult, Event, Garbage};
use crate::command::help;
use crate::command::spec::*;
use crate::keyspace::{Keyspace, ValueGuard};
use crate::value::Stream;
use crate::value::stream::{Group as ConsumerGroup, Log, StreamId, UNKNOWN};

const CREATED: Event = stream_event("xgroup-create");
const ID_SET: Event = stream_event("xgroup-setid");
const DESTROYED: Event = stream_event("xgroup-destroy");
const CONSUMER_DELETED: Event = stream_event("xgroup-delconsumer");

/// A group with more pending entries than this is freed on the background thread.
const LAZYFREE_THRESHOLD: usize = 64;

pub(crate) const XGROUP: DataCommand = Command::new(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "xgroup",
        arity: -2,
        group: Group::Stream,
        since: "5.0.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage consumer groups.",
        ..Spec::BASE
    },
);

const SUBCOMMAND: Spec = Spec {
    flags: WRITE,
    acl: Categories::STREAM,
    group: Group::Stream,
    since: "5.0.0",
    complexity: "O(1)",
    ..Spec::BASE
};

const INSERTS: &[KeySpec] = &[KeySpec::one(2, KeyFlags::RW.or(KeyFlags::INSERT))];
const UPDATES: &[KeySpec] = &[KeySpec::one(2, KeyFlags::RW.or(KeyFlags::UPDATE))];
const DELETES: &[KeySpec] = &[KeySpec::one(2, KeyFlags::RW.or(KeyFlags::DELETE))];

pub(crate) const CREATE: DataCommand = Command::new(
    create,
    Spec {
        name: "xgroup|create",
        arity: -5,
        flags: WRITE.or(DENYOOM),
        keys: INSERTS,
        summary: "Creates a consumer group on a stream.",
        syntax: "key group <id|$> [MKSTREAM] [ENTRIESREAD entries-read]",
        history: &[("7.0.0", "Added the option `ENTRIESREAD`.")],
        undo: Undo::Create,
        ..SUBCOMMAND
    },
);

pub(crate) const SETID: DataCommand = Command::new(
    set_id,
    Spec {
        name: "xgroup|setid",
        arity: -5,
        keys: UPDATES,
        summary: "Sets the ID of the last entry delivered to a consumer group.",
        syntax: "key group <id|$> [ENTRIESREAD entries-read]",
        history: &[("7.0.0", "Added the option `ENTRIESREAD`.")],
        undo: Undo::MoveGroup { name_index: 3 },
        ..SUBCOMMAND
    },
);

pub(crate) const DESTROY: DataCommand = Command::new(
    destroy,
    Spec {
        name: "xgroup|destroy",
        arity: 4,
        keys: DELETES,
        complexity: "O(N) for N pending entries. A large group is freed in the background.",
        summary: "Removes a consumer group.",
        syntax: "key group",
        undo: Undo::Repeat,
        ..SUBCOMMAND
    },
);

pub(crate) const CREATECONSUMER: DataCommand = Command::new(
    create_consumer,
    Spec {
        name: "xgroup|createconsumer",
        arity: 5,
        flags: WRITE.or(DENYOOM),
        keys: INSERTS,
        since: "6.2.0",
        summary: "Adds a consumer to a consumer group.",
        syntax: "key group consumer",
        undo: Undo::Repeat,
        ..SUBCOMMAND
    },
);

pub(crate) const DELCONSUMER: DataCommand = Command::new(
    delete_consumer,
    Spec {
        name: "xgroup|delconsumer",
        arity: 5,
        keys: DELETES,
        summary: "Removes a consumer and its pending entries from a consumer group.",
        syntax: "key group consumer",
        undo: Undo::Repeat,
        ..SUBCOMMAND
    },
);

pub(crate) const HELP: DataCommand = Command::new(
    |_, call| {
        help::reply(
            call,
            &[
                "CREATE <key> <groupname> <id|$> [option]",
                "    Add a consumer group to a stream. Options are:",
                "    * MKSTREAM",
                "      If the key does not exist, create it as an empty stream.",
                "    * ENTRIESREAD entries_read",
                "      Set the number of entries that count as read (for the AOF and replicas).",
                "CREATECONSUMER <key> <groupname> <consumer>",
                "    Add a consumer to a group.",
                "DELCONSUMER <key> <groupname> <consumer>",
                "    Remove a consumer from a group.",
                "DESTROY <key> <groupname>",
                "    Remove a group.",
                "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
                "    Set the last delivered ID and the number of entries that count as read.",
            ],
        );
        Ok(())
    },
    Spec { name: "xgroup|help", arity: 2, flags: LOADING.or(STALE), summary: "Lists the subcommands.", ..SUBCOMMAND },
);

/// The options that follow the ID in XGROUP CREATE and XGROUP SETID.
struct Options {
    mkstream: bool,
    entries_read: i64,
    /// The argument index of the ENTRIESREAD value.
    read_at: usize,
}

impl Options {
    fn parse(call: &Call<'_>, allow_mkstream: bool) -> Result<Options, CmdError> {
        let args: Args<'_> = call.args;
        let mut options = Options { mkstream: false, entries_read: UNKNOWN, read_at: 0 };
        let mut i = 5;
        while i < args.len() {
            if allow_mkstream && args.is(i, "MKSTREAM") {
                options.mkstream = true;
                i += 1;
            } else if args.is(i, "ENTRIESREAD") && i + 1 < args.len() {
                options.entries_read = args.int(i + 1)?;
                if options.entries_read < UNKNOWN {
                    return Err(CmdError::Fixed("ERR value for ENTRIESREAD must be positive or -1"));
                }
                options.read_at = i + 1;
                i += 2;
            } else {
                return Err(help::unknown_or_misused(call));
            }
        }
        Ok(options)
    }

    /// Returns ENTRIESREAD, clamped to the number of entries ever added. Values from the master or the AOF are not
    /// clamped, because a Redis 7.0 master accepts any value.
    fn entries_read_of(&self, log: &Log, call: &Call<'_>) -> i64 {
        match i64::try_from(log.entries_added()) {
            Ok(added) if !call.caller.must_obey() => self.entries_read.min(added),
            _ => self.entries_read,
        }
    }

    /// Propagates the command. If `read` differs from the ENTRIESREAD value that the client gave, `read` replaces that
    /// value.
    fn replicate(&self, read: i64, call: &mut Call<'_>) {
        if read == self.entries_read {
            return;
        }
        let (mut argv, mut digits) = (Argv::new(), IntBuf::default());
        let read = num::format_i64(read, &mut digits);
        call.args.iter().enumerate().for_each(|(i, arg)| argv.push(if i == self.read_at { read } else { arg }));
        call.replicate_argv(argv);
    }
}

const NO_KEY: CmdError = CmdError::Fixed(
    "ERR The XGROUP subcommand requires the key to exist. XGROUP CREATE with MKSTREAM creates a missing stream.",
);

fn existing<'k>(ks: &'k mut Keyspace, key: &'k [u8], call: &mut Call<'_>) -> Result<ValueGuard<'k, Stream>, CmdError> {
    ks.write_typed::<Stream>(key, call)?.ok_or(NO_KEY)
}

/// Returns the NOGROUP error for the group in `argv[3]`.
fn no_group(call: &Call<'_>) -> CmdError {
    let (key, group) = (call.arg(2), call.arg(3));
    CmdError::text([b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"].concat())
}

fn group_of<'s>(stream: &'s mut Stream, call: &Call<'_>) -> Result<&'s mut ConsumerGroup, CmdError> {
    stream.groups_mut().get_mut(call.arg(3)).ok_or_else(|| no_group(call))
}

fn create(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let options = Options::parse(call, true)?;
    let (key, name) = (call.arg(2), call.arg(3));
    let last = match ks.write_typed::<Stream>(key, call)? {
        Some(stream) => Some(stream.log().last_id()),
        None if options.mkstream => None,
        None => return Err(NO_KEY),
    };
    if call.args.len() > 8 {
        return Err(help::unknown_or_misused(call));
    }
    let id = match call.arg(4) {
        b"$" => last.unwrap_or(StreamId::MIN),
        arg => id_arg(arg, 0)?,
    };
    let mut stream = ks.write_or_create::<Stream>(key, call)?;
    if stream.groups().contains_key(name) {
        return Err(CmdError::Fixed("BUSYGROUP Consumer Group name already exists"));
    }
    let read = options.entries_read_of(stream.log(), call);
    stream.groups_mut().insert(name.into(), ConsumerGroup::new(id, read));
    if last.is_none() {
        call.fx.touch(call.db(), key);
    }
    call.reply.ok();
    call.fx.dirty += 1;
    call.notify(key, CREATED);
    options.replicate(read, call);
    Ok(())
}

fn set_id(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let options = Options::parse(call, false)?;
    let mut stream = existing(ks, call.arg(2), call)?;
    let (last, read) = (stream.log().last_id(), options.entries_read_of(stream.log(), call));
    let group = group_of(&mut stream, call)?;
    if !matches!(call.args.len(), 5 | 7) {
        return Err(help::unknown_or_misused(call));
    }
    group.last_id = match call.arg(4) {
        b"$" => last,
        arg => StreamId::parse_or_end(arg, 0).ok_or(INVALID_ID)?,
    };
    group.entries_read = read;
    call.reply.ok();
    call.fx.dirty += 1;
    call.notify(call.arg(2), ID_SET);
    options.replicate(read, call);
    Ok(())
}

fn destroy(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut stream = existing(ks, call.arg(2), call)?;
    let Some(group) = stream.groups_mut().remove(call.arg(3)) else {
        call.reply.int(0);
        return Ok(());
    };
    if group.pending().len() > LAZYFREE_THRESHOLD {
        call.fx.garbage.push(Garbage { objects: 0, bytes: group.memory(), what: Box::new(group), timed: false });
    }
    call.reply.int(1);
    call.modified(call.arg(2), DESTROYED, 1);
    Ok(())
}

fn create_consumer(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut stream = existing(ks, call.arg(2), call)?;
    let created = group_of(&mut stream, call)?.add_consumer(call.arg(4), call.now.0).is_some();
    if created {
        call.fx.dirty += 1;
        call.notify(call.arg(2), CONSUMER_CREATED);
    }
    call.reply.int(created as i64);
    Ok(())
}

fn delete_consumer(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut stream = existing(ks, call.arg(2), call)?;
    let pending = group_of(&mut stream, call)?.remove_consumer(call.arg(4));
    if pending.is_some() {
        call.fx.dirty += 1;
        call.notify(call.arg(2), CONSUMER_DELETED);
    }
    call.reply.len_of(pending.unwrap_or(0));
    Ok(())
}

pub(crate) const XACK: DataCommand = Command::new(
    xack,
    Spec {
        name: "xack",
        arity: -4,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        acl: Categories::STREAM,
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(log N) per ID.",
        summary: "Acknowledges entries, removing them from a consumer group's pending entries.",
        syntax: "key group id [id ...]",
        undo: Undo::RemoveElements,
        ..Spec::BASE
    },
);

fn xack(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut stream = lookup_with_stats(ks, call.arg(1), call)?;
    let Some(group) = stream.as_mut().and_then(|stream| stream.groups_mut().get_mut(call.arg(2))) else {
        call.reply.int(0);
        return Ok(());
    };
    let ids = call.args.from(3).map(|arg| id_arg(arg, 0)).collect::<Result<Vec<_>, _>>()?;
    let done = ids.into_iter().filter(|id| group.acknowledge(*id).is_some()).count();
    call.fx.dirty += done as u64;
    call.reply.len_of(done);
    Ok(())
}
