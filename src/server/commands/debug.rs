//! The DEBUG command, for tests and troubleshooting.
//!
//! This file holds the `SUBCOMMANDS` table and the short handlers. `inspect` and `digest` examine data, `knobs` changes
//! internal settings, and `faults` crashes, restarts or stresses the process. Subcommands for unimplemented features
//! are rejected as unknown.
//!
//! Invariants: nothing runs for a client that `enable-debug-command` excludes. As in Redis 7.0, DEBUG is a single
//! command, and its subcommands have no command table entries.
//!
//! Counterpart in C Redis: `debugCommand`.

pub(crate) mod digest;
mod faults;
mod inspect;
mod knobs;
pub mod mirror;

use std::ops::RangeInclusive;
use std::time::Duration;

use redstart_base::glob::{self, Case};
use redstart_base::resp::Proto;
use redstart_base::{float, num, units};
use redstart_os::sys::crash;
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::command::spec::*;
use redstart_store::ds::quicklist::NodeLimits;
use redstart_store::keyspace::{Expire, NewValue, event};

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::cluster::commands::{drop_messages, kill_link};
use crate::cluster::slot_migration::commands::debug_switch;

pub const COMMANDS: &[ServerCommand] = &[DEBUG];

pub const DEBUG: ServerCommand = Command::new(
    debugCommand,
    Spec {
        name: "debug",
        arity: -2,
        flags: ADMIN.or(NOSCRIPT).or(LOADING).or(STALE),
        group: Group::Server,
        complexity: "Varies by subcommand.",
        summary: "Inspects internals or injects faults, for testing.",
        ..Spec::BASE
    },
);

struct Subcommand {
    name: &'static str,
    /// Allowed number of arguments, including DEBUG and the subcommand name.
    arguments: RangeInclusive<usize>,
    run: ServerHandler,
    /// The usage and description lines for DEBUG HELP.
    help: &'static [&'static str],
}

const fn sub(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    run: ServerHandler,
    help: &'static [&'static str],
) -> Subcommand {
    Subcommand { name, arguments, run, help }
}

#[rustfmt::skip]
const SUBCOMMANDS: &[Subcommand] = &[
    sub("ASSERT", 2..=2, knobs::assert, &[
        "ASSERT",
        "    Crash the server with a failed assertion.",
    ]),
    sub("CHANGE-REPL-ID", 2..=2, knobs::change_replid, &[
        "CHANGE-REPL-ID",
        "    Change the replication id, so that replicas cannot partially resync.",
    ]),
    sub("CLIENT-EVICTION", 2..=2, faults::client_eviction, &[
        "CLIENT-EVICTION",
        "    Show the number of clients and their memory in each size bucket used for client eviction.",
    ]),
    sub("CLUSTERLINK", 5..=5, kill_link, &[
        "CLUSTERLINK KILL <TO|FROM|ALL> <node-id>",
        "    Close the outbound, inbound or all cluster bus links of a node.",
    ]),
    sub("CONFIG-REWRITE-FORCE-ALL", 2..=2, rewrite_all, &[
        "CONFIG-REWRITE-FORCE-ALL",
        "    Like CONFIG REWRITE, but also write parameters that have their default value.",
    ]),
    sub("CRASH-AND-RECOVER", 2..=usize::MAX, faults::crash_and_recover, &[
        "CRASH-AND-RECOVER [<milliseconds>]",
        "    Restart the server without saving, after an optional delay.",
    ]),
    sub("DIGEST", 2..=2, digest::digest, &[
        "DIGEST",
        "    Return a digest of the dataset. Servers with equal data have equal digests.",
    ]),
    sub("DIGEST-VALUE", 2..=usize::MAX, digest::digest_value, &[
        "DIGEST-VALUE <key> [<key> ...]",
        "    Return a digest of the value of each key.",
    ]),
    sub("DROP-CLUSTER-PACKET-FILTER", 3..=3, drop_messages, &[
        "DROP-CLUSTER-PACKET-FILTER <packet-type>",
        "    Drop incoming cluster bus packets of this type. -1 disables the filter, -2 drops all packets.",
    ]),
    sub("ERROR", 3..=3, error, &[
        "ERROR <string>",
        "    Reply with <string> as an error.",
    ]),
    sub("HTSTATS", 3..=3, inspect::htstats, &[
        "HTSTATS <dbid>",
        "    Return hash table statistics for a database.",
    ]),
    sub("HTSTATS-KEY", 3..=3, inspect::htstats_key, &[
        "HTSTATS-KEY <key>",
        "    Return hash table statistics for the value of <key>.",
    ]),
    sub("KEY-MIRROR", 3..=3, mirror::key_mirror, &[
        "KEY-MIRROR <START|STOP|CHECK|CHANGES>",
        "    Keep a digest of each key, updated only from the internal stream of key changes. CHECK returns",
        "    the keys whose digest is wrong. CHANGES returns the latest changes since the previous call.",
    ]),
    sub("LEAK", 3..=3, faults::leak, &[
        "LEAK <string>",
        "    Leak a copy of <string>.",
    ]),
    sub("LISTPACK", 3..=3, inspect::listpack, &[
        "LISTPACK <key>",
        "    Print the elements of a listpack-encoded hash or sorted set to stdout.",
    ]),
    sub("LOG", 3..=3, log, &[
        "LOG <message>",
        "    Write <message> to the log.",
    ]),
    sub("MALLCTL", 3..=4, knobs::mallctl, &[
        "MALLCTL <key> [<val>]",
        "    Get or set an integer allocator setting.",
    ]),
    sub("MALLCTL-STR", 3..=4, knobs::mallctl_str, &[
        "MALLCTL-STR <key> [VOID]",
        "    Get a string allocator setting, or with VOID run an allocator action.",
    ]),
    sub("OBJECT", 3..=3, inspect::object, &[
        "OBJECT <key>",
        "    Show the address, encoding and other internals of the value of <key>.",
    ]),
    sub("OOM", 2..=usize::MAX, faults::out_of_memory, &[
        "OOM",
        "    Crash the server with an out-of-memory error.",
    ]),
    sub("PANIC", 2..=usize::MAX, panic, &[
        "PANIC",
        "    Crash the server with a panic.",
    ]),
    sub("PAUSE-CRON", 3..=3, knobs::pause_cron, &[
        "PAUSE-CRON <0|1>",
        "    With 1, suspend the periodic tasks of the server.",
    ]),
    sub("POPULATE", 3..=5, populate, &[
        "POPULATE <count> [<prefix>] [<size>]",
        "    Create <count> strings named <prefix>:<number>, of <size> bytes. They are",
        "    not propagated to replicas.",
    ]),
    sub("PROTOCOL", 3..=3, protocol, &[
        "PROTOCOL <type>",
        "    Reply with a sample value of the given RESP type: string, integer,",
        "    double, bignum, null, array, set, map, attrib, push, verbatim, true, false.",
    ]),
    sub("QUICKLIST", 3..=4, inspect::quicklist, &[
        "QUICKLIST <key> [<0|1>]",
        "    Print the nodes of a list to stdout. With 1, also print their elements.",
    ]),
    sub("QUICKLIST-PACKED-THRESHOLD", 3..=3, set_packed_threshold, &[
        "QUICKLIST-PACKED-THRESHOLD <size>",
        "    Store list elements of at least <size> bytes in plain nodes, in lists that",
        "    are converted to quicklists from now on. 0 restores the default of 1gb.",
    ]),
    sub("AOF-FLUSH-SLEEP", 3..=3, knobs::aof_flush_sleep, &[
        "AOF-FLUSH-SLEEP <microseconds>",
        "    Sleep for this long before each write to the AOF.",
    ]),
    sub("LOADAOF", 2..=2, load_aof, &[
        "LOADAOF",
        "    Flush pending writes to the AOF, empty the dataset and reload it from the AOF.",
    ]),
    sub("RELOAD", 2..=usize::MAX, reload, &[
        "RELOAD [option ...]",
        "    Save the RDB, empty the dataset and reload it. NOSAVE and NOFLUSH each",
        "    skip one step. Keys from the file replace existing keys",
        "    (with or without MERGE).",
    ]),
    sub("REPLICATE", 3..=usize::MAX, knobs::replicate, &[
        "REPLICATE <command> [<argument> ...]",
        "    Send a command to replicas without running it, so that their data may diverge.",
    ]),
    sub("REPLYBUFFER", 4..=4, knobs::reply_buffer, &[
        "REPLYBUFFER PEAK-RESET-TIME <NEVER|RESET|milliseconds>",
        "    Accepted for compatibility, but has no effect: reply buffers are pooled.",
        "REPLYBUFFER RESIZING <0|1>",
        "    With 0, connections keep their reply buffers instead of pooling them.",
    ]),
    sub("RESTART", 2..=usize::MAX, faults::restart, &[
        "RESTART [<milliseconds>]",
        "    Save the data if configured, rewrite the configuration file and restart",
        "    the server, after an optional delay.",
    ]),
    sub("SDSLEN", 3..=3, inspect::string_lengths, &[
        "SDSLEN <key>",
        "    Show the length and allocation size of a key and its string value.",
    ]),
    sub("SEGFAULT", 2..=usize::MAX, segfault, &[
        "SEGFAULT",
        "    Crash the server with a segmentation fault.",
    ]),
    sub("SET-ACTIVE-EXPIRE", 3..=3, set_active_expire, &[
        "SET-ACTIVE-EXPIRE <0|1>",
        "    With 0, disable active expiry: keys expire only when they are accessed.",
    ]),
    sub("SET-DISABLE-DENY-SCRIPTS", 3..=3, faults::allow_noscript, &[
        "SET-DISABLE-DENY-SCRIPTS <0|1>",
        "    With 1, allow scripts to call commands that are flagged noscript.",
    ]),
    sub("SET-SKIP-CHECKSUM-VALIDATION", 3..=3, knobs::skip_checksums, &[
        "SET-SKIP-CHECKSUM-VALIDATION <0|1>",
        "    With 1, skip checksum validation of RDB files and RESTORE payloads.",
    ]),
    sub("SLEEP", 3..=3, sleep, &[
        "SLEEP <seconds>",
        "    Block the server for <seconds>.",
    ]),
    sub("SLOTMIGRATION", 4..=4, debug_switch, &[
        "SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>",
        "    Keep atomic slot migrations from pausing writes on the source, or from taking over on the target.",
    ]),
    sub("STRUCTSIZE", 2..=2, knobs::sizes, &[
        "STRUCTSIZE",
        "    Return the sizes of some internal structures.",
    ]),
    sub("STRINGMATCH-LEN", 4..=4, match_pattern, &[
        "STRINGMATCH-LEN <pattern> <string>",
        "    Return 1 if <pattern> matches <string>, otherwise 0.",
    ]),
    sub("STRINGMATCH-TEST", 2..=2, faults::stringmatch_test, &[
        "STRINGMATCH-TEST",
        "    Fuzz the glob matcher with random patterns and strings.",
    ]),
];

const NOT_ALLOWED: &str = "ERR DEBUG command not allowed. Restart the server with enable-debug-command set to \
    \"yes\", or to \"local\" for local connections only.";

/// Returns an error unless `enable-debug-command` allows this client to run DEBUG.
pub fn allowed(srv: &Server, client_index: ClientIndex) -> CmdResult {
    if srv.config.enable_debug_command.allows(|| srv.clients.is_local(client_index)) {
        Ok(())
    } else {
        Err(CmdError::Fixed(NOT_ALLOWED))
    }
}

/// Implements DEBUG. The function has the same name as in Redis, because searches in stack traces expect that name.
#[allow(non_snake_case)]
fn debugCommand(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    allowed(srv, call.caller.client.index)?;
    if call.args.len() == 2 && call.args.is(1, "HELP") {
        let lines: Vec<&str> = SUBCOMMANDS.iter().flat_map(|s| s.help).copied().collect();
        redstart_store::command::help::reply(call, &lines);
        return Ok(());
    }
    let is_match = |s: &&Subcommand| call.args.is(1, s.name) && s.arguments.contains(&call.args.len());
    match SUBCOMMANDS.iter().find(is_match) {
        Some(subcommand) => (subcommand.run)(srv, call),
        None => Err(unknown_or_misused(call)),
    }
}

fn error(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.error(call.args.get(2));
    Ok(())
}

fn log(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    log::warn!("DEBUG LOG: {}", String::from_utf8_lossy(call.arg(2)));
    call.reply.ok();
    Ok(())
}

fn panic(srv: &mut Server, _: &mut Call<'_>) -> CmdResult {
    panic!("DEBUG PANIC called at Unix time {}", srv.clock.now().secs());
}

fn segfault(_: &mut Server, _: &mut Call<'_>) -> CmdResult {
    crash::fault();
    Err(CmdError::Fixed("ERR DEBUG SEGFAULT failed to crash the server"))
}

fn rewrite_all(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.rewrite_config(true)?;
    call.reply.ok();
    Ok(())
}

fn set_active_expire(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.ks.settings.active_expire = num::parse_i64(call.arg(2)).is_some_and(|n| n != 0);
    call.reply.ok();
    Ok(())
}

fn set_packed_threshold(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    const MAX: u64 = (1 << 32) - (1 << 20);
    let size = units::parse_memory(call.arg(2)).filter(|size| *size <= MAX);
    srv.ks.settings.limits.list_packed_threshold = match size {
        Some(0) => NodeLimits::PLAIN_THRESHOLD,
        Some(size) => size as usize,
        None => {
            return Err(CmdError::Fixed("ERR argument must be a memory value above 1 and below 4gb"));
        }
    };
    call.reply.ok();
    Ok(())
}

fn reload(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (mut save, mut flush, mut merge) = (true, true, false);
    for option in call.args.from(2) {
        match option.to_ascii_uppercase().as_slice() {
            b"NOSAVE" => save = false,
            b"NOFLUSH" => flush = false,
            b"MERGE" => merge = true,
            _ => {
                return Err(CmdError::Fixed("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."));
            }
        }
    }
    srv.debug_reload(save, flush, merge)?;
    call.reply.ok();
    Ok(())
}

fn load_aof(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.debug_load_aof()?;
    call.reply.ok();
    Ok(())
}

fn sleep(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let seconds = float::parse_f64(call.arg(2)).unwrap_or_default();
    if let Ok(time) = Duration::try_from_secs_f64(seconds) {
        std::thread::sleep(time);
    }
    // Refresh the clock after the sleep, so that the next command in this event loop iteration sees the current time.
    // Inside a transaction or script the clock stays frozen.
    if !srv.exec.units.is_open() {
        srv.clock.refresh();
        srv.ks.access.tick(srv.clock.steady());
    }
    call.reply.ok();
    Ok(())
}

fn match_pattern(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let found = glob::matches(call.arg(2), call.arg(3), Case::Sensitive);
    call.reply.int(found as i64);
    Ok(())
}

/// Maximum number of keys for which DEBUG POPULATE reserves hash table space up front. Beyond that, the table grows as
/// usual.
const POPULATE_RESERVE_MAX: usize = 1 << 26;

fn populate(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let count = positive(call.arg(2))?;
    let prefix = call.args.opt(3).unwrap_or(b"key");
    let size = match call.args.opt(4) {
        None => 0,
        Some(size) => positive(size)?,
    };
    if size as u64 > srv.ks.settings.max_string {
        return Err(CmdError::Fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let db = call.db();
    srv.persistence.aof.differs_from_stream = true;
    srv.ks.reserve(db, count.min(POPULATE_RESERVE_MAX));
    for i in 0..count {
        let key = [prefix, format!(":{i}").as_bytes()].concat();
        if srv.ks.write(&key, call).is_some() {
            continue;
        }
        let mut value = format!("value:{i}").into_bytes();
        if size > 0 {
            value.resize(size, 0);
        }
        srv.ks.put(&key, NewValue::Bytes(&value), Expire::Clear, call);
        call.notify(&key, event::NEW);
        call.fx.touch(db, &key);
    }
    call.reply.ok();
    Ok(())
}

fn positive(arg: &[u8]) -> Result<usize, CmdError> {
    let n = num::parse_i64(arg).and_then(|n| usize::try_from(n).ok());
    n.ok_or(CmdError::Fixed("ERR value is out of range, must be positive"))
}

#[allow(clippy::approx_constant, reason = "the value that tests expect, not pi")]
const PROTOCOL_DOUBLE: f64 = 3.141;

fn protocol(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let name = call.arg(2).to_ascii_lowercase();
    let reply = &mut *call.reply;
    match name.as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.int(12345),
        b"double" => reply.double(PROTOCOL_DOUBLE),
        b"bignum" => reply.big_number(b"1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" | b"set" => {
            if name == b"set" {
                reply.set(3);
            } else {
                reply.array(3);
            }
            (0..3).for_each(|i| reply.int(i));
        }
        b"map" => {
            reply.map(3);
            for i in 0..3 {
                reply.int(i);
                reply.boolean(i == 1);
            }
        }
        b"attrib" => {
            if reply.proto == Proto::Resp3 {
                reply.attribute(1);
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.int(90);
            }
            // A RESP3 attribute is not a reply itself, so the reply that it describes must follow.
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if reply.proto == Proto::Resp2 => {
            return Err(CmdError::Fixed("ERR RESP2 is not supported by this command"));
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.int(42);
            // A push message is not a reply, so a real reply must follow.
            reply.bulk(b"Some real reply following the push reply");
        }
        b"true" | b"false" => reply.boolean(name == b"true"),
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        _ => {
            return Err(CmdError::Fixed(
                "ERR Wrong protocol type name. The types are \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}
