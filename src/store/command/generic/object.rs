//! OBJECT: reports a value's encoding and its key's idle time or access frequency.
//!
//! The lookup counts as a keyspace hit or miss, but does not update the LRU/LFU data or emit a keyspace event.
//!
//! Counterpart in C Redis: `objectCommand`.

use crate::call::{Call, CmdError, CmdResult};
use crate::command::help;
use crate::command::spec::*;
use crate::keyspace::{EntryRef, Keyspace, ValueBuf, View};

pub(crate) const OBJECT: DataCommand = Command::new(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "object",
        arity: -2,
        group: Group::Generic,
        since: "2.2.3",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect how a key's value is stored.",
        ..Spec::BASE
    },
);

const SUBCOMMAND_SPEC: Spec = Spec {
    arity: 3,
    flags: READONLY,
    keys: &[KeySpec::one(2, KeyFlags::RO)],
    acl: Categories::KEYSPACE,
    group: Group::Generic,
    since: "2.2.3",
    complexity: "O(1)",
    syntax: "key",
    tips: &["nondeterministic_output"],
    ..Spec::BASE
};

/// Looks up the key argument. If the key does not exist, replies with null and returns `None`.
fn lookup_or_reply_null<'k>(ks: &'k mut Keyspace, call: &mut Call<'_>) -> Option<EntryRef<'k>> {
    let entry = ks.inspect(call.arg(2), call);
    match entry {
        Some(_) => call.fx.counts.hits += 1,
        None => {
            call.fx.counts.misses += 1;
            call.reply.null();
        }
    }
    entry
}

pub(crate) const ENCODING: DataCommand = Command::new(
    |ks, call| {
        if let Some(entry) = lookup_or_reply_null(ks, call) {
            call.reply.bulk(entry.encoding().as_bytes());
        }
        Ok(())
    },
    Spec {
        name: "object|encoding",
        summary: "Returns the encoding in which a key's value is stored.",
        ..SUBCOMMAND_SPEC
    },
);

pub(crate) const REFCOUNT: DataCommand = Command::new(
    refcount,
    Spec { name: "object|refcount", summary: "Returns the number of references to a key's value.", ..SUBCOMMAND_SPEC },
);

/// Handles OBJECT REFCOUNT. Redstart never shares values, but reports `i32::MAX` for small integers, as Redis 7.0 does
/// for its shared integer objects.
fn refcount(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let shared = 0..ks.settings.shared_integers;
    if let Some(entry) = lookup_or_reply_null(ks, call) {
        let is_shared = matches!(entry.view(&mut ValueBuf::new()), View::Int(i) if shared.contains(&i));
        call.reply.int(if is_shared { i32::MAX as i64 } else { 1 });
    }
    Ok(())
}

pub(crate) const IDLETIME: DataCommand = Command::new(
    idle_time,
    Spec {
        name: "object|idletime",
        summary: "Returns the number of seconds since a key was last accessed.",
        ..SUBCOMMAND_SPEC
    },
);

fn idle_time(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let clock = ks.access;
    let Some(entry) = lookup_or_reply_null(ks, call) else { return Ok(()) };
    if clock.lfu {
        return Err(CmdError::Fixed(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Use OBJECT FREQ, or change \
             maxmemory-policy.",
        ));
    }
    call.reply.int(clock.idle_seconds(entry.access()) as i64);
    Ok(())
}

pub(crate) const FREQ: DataCommand = Command::new(
    frequency,
    Spec {
        name: "object|freq",
        since: "4.0.0",
        summary: "Returns a key's LFU counter, a logarithmic measure of how often it was accessed recently.",
        ..SUBCOMMAND_SPEC
    },
);

fn frequency(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let clock = ks.access;
    let Some(entry) = lookup_or_reply_null(ks, call) else { return Ok(()) };
    if !clock.lfu {
        return Err(CmdError::Fixed(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Use OBJECT IDLETIME, or \
             change maxmemory-policy.",
        ));
    }
    call.reply.int(clock.frequency(entry.access()) as i64);
    Ok(())
}

pub(crate) const HELP: DataCommand = Command::new(
    |_, call| {
        help::reply(
            call,
            &[
                "ENCODING <key>",
                "    Return the encoding in which the value of <key> is stored.",
                "FREQ <key>",
                "    Return the LFU counter of <key>. It grows logarithmically with the number",
                "    of accesses and decays over time.",
                "IDLETIME <key>",
                "    Return the approximate number of seconds since <key> was last accessed.",
                "REFCOUNT <key>",
                "    Return the reference count of the value at <key>.",
            ],
        );
        Ok(())
    },
    Spec { name: "object|help", acl: Categories::KEYSPACE, since: "6.2.0", ..Spec::HELP },
);
