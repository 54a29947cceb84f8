//! MEMORY USAGE, STATS, DOCTOR, PURGE, MALLOC-STATS and HELP.
//!
//! The handlers format the statistics that `server::keys::memory` computes.
//!
//! Counterpart in C Redis: `memoryCommand`.

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::alloc;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;
use redstart_store::metrics::info::Info;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::diagnostics::info;
use crate::keys::memory::{MemoryReport, doctor, entry_bytes};

pub const COMMANDS: &[ServerCommand] =
    &[MEMORY, MEMORY_DOCTOR, MEMORY_HELP, MEMORY_MALLOC_STATS, MEMORY_PURGE, MEMORY_STATS, MEMORY_USAGE];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, since: "4.0.0", ..spec })
}

const PER_SHARD_TIPS: &[&str] = &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

pub const MEMORY: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "memory",
        arity: -2,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that report on memory use.",
        ..Spec::BASE
    },
);

pub const MEMORY_USAGE: ServerCommand = command(
    usage,
    Spec {
        name: "memory|usage",
        arity: -3,
        flags: READONLY,
        keys: &[KeySpec::one(2, KeyFlags::RO)],
        complexity: "O(1) for the core types, regardless of SAMPLES.",
        summary: "Returns the memory used by a key and its value, in bytes.",
        syntax: "key [SAMPLES count]",
        ..Spec::BASE
    },
);

/// Implements MEMORY USAGE. SAMPLES is validated but ignored, because a value's size is known without sampling.
fn usage(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mut at = 3;
    while at < call.args.len() {
        if !call.args.is(at, "samples") || at + 1 == call.args.len() || call.args.int(at + 1)? < 0 {
            return Err(CmdError::Syntax);
        }
        at += 2;
    }
    // This lookup does not update the key's LRU/LFU data, and it also finds expired keys that are not deleted yet.
    let (db, key) = (srv.ks.db(call.db()), call.arg(2));
    match db.entries.get(db.entries.hash(key), key) {
        Some(entry) => call.reply.len_of(entry_bytes(db, entry)),
        None => call.reply.null(),
    }
    Ok(())
}

pub const MEMORY_STATS: ServerCommand = command(
    stats,
    Spec {
        name: "memory|stats",
        arity: 2,
        complexity: "O(1)",
        summary: "Returns a breakdown of the server's memory usage.",
        tips: PER_SHARD_TIPS,
        ..Spec::BASE
    },
);

/// Number of fields in the MEMORY STATS reply, excluding the per-database ones.
const FIXED_FIELDS: usize = 27;

fn stats(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.stats.peak_memory = srv.stats.peak_memory.max(srv.used_memory());
    let report = srv.memory_report();
    let reply = &mut *call.reply;
    reply.map(FIXED_FIELDS + report.tables.len());
    numbers(
        reply,
        &[
            ("peak.allocated", report.peak),
            ("total.allocated", report.used),
            ("startup.allocated", report.startup),
            ("replication.backlog", report.stream.backlog),
            ("clients.slaves", report.stream.replicas),
            ("clients.normal", report.clients),
            ("cluster.links", report.cluster_links),
            ("aof.buffer", report.aof_buffer),
            ("lua.caches", report.scripts),
            ("functions.caches", report.functions),
        ],
    );
    for (db, [main, expires, by_slot]) in &report.tables {
        reply.bulk(format!("db.{}", db.0).as_bytes());
        reply.map(3);
        numbers(
            reply,
            &[
                ("overhead.hashtable.main", *main),
                ("overhead.hashtable.expires", *expires),
                ("overhead.hashtable.slot-to-keys", *by_slot),
            ],
        );
    }
    numbers(
        reply,
        &[
            ("overhead.total", report.overhead),
            ("keys.count", report.keys),
            ("keys.bytes-per-key", report.bytes_per_key()),
            ("dataset.bytes", report.dataset),
        ],
    );
    proportions(reply, &report);
    Ok(())
}

fn numbers(reply: &mut ReplyBuf, lines: &[(&str, u64)]) {
    for (name, value) in lines {
        reply.bulk(name.as_bytes());
        reply.int(*value as i64);
    }
}

fn proportions(reply: &mut ReplyBuf, report: &MemoryReport) {
    for (name, percent) in [("dataset", report.dataset_percent()), ("peak", report.peak_percent())] {
        reply.bulk(format!("{name}.percentage").as_bytes());
        reply.double(percent);
    }
    numbers(
        reply,
        &[
            ("allocator.allocated", report.allocator.allocated as u64),
            ("allocator.active", report.allocator.active as u64),
            ("allocator.resident", report.allocator.resident as u64),
        ],
    );
    let excesses = [
        ("allocator-fragmentation.ratio", "allocator-fragmentation.bytes", report.allocator_fragmentation()),
        ("allocator-rss.ratio", "allocator-rss.bytes", report.allocator_rss()),
        ("rss-overhead.ratio", "rss-overhead.bytes", report.rss_overhead()),
        ("fragmentation", "fragmentation.bytes", report.fragmentation()),
    ];
    for (ratio, bytes, excess) in excesses {
        reply.bulk(ratio.as_bytes());
        reply.double(excess.ratio);
        reply.bulk(bytes.as_bytes());
        reply.int(excess.bytes);
    }
}

pub const MEMORY_DOCTOR: ServerCommand = command(
    |srv, call| {
        let info = Info::parse(&info::generate(srv, [&b"memory"[..], b"keyspace"].into_iter(), None));
        let report = doctor(&srv.memory_report(), &info, srv.clients.len() as u64);
        call.reply.verbatim("txt", report.as_bytes());
        Ok(())
    },
    Spec {
        name: "memory|doctor",
        arity: 2,
        complexity: "O(1)",
        summary: "Returns a human-readable report on memory problems.",
        tips: PER_SHARD_TIPS,
        ..Spec::BASE
    },
);

pub const MEMORY_MALLOC_STATS: ServerCommand = command(
    |_, call| {
        call.reply.verbatim("txt", &alloc::statistics_text());
        Ok(())
    },
    Spec {
        name: "memory|malloc-stats",
        arity: 2,
        complexity: "Grows with the allocator's arenas and size classes.",
        summary: "Returns the allocator's internal statistics.",
        tips: PER_SHARD_TIPS,
        ..Spec::BASE
    },
);

pub const MEMORY_PURGE: ServerCommand = command(
    |srv, call| {
        if !alloc::purge() {
            return Err(CmdError::Fixed("ERR Error purging dirty pages"));
        }
        srv.stats.invalidate_footprint();
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "memory|purge",
        arity: 2,
        complexity: "Grows with the unused memory that is returned to the system, and can delay other clients.",
        summary: "Asks the allocator to return unused memory to the operating system.",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..Spec::BASE
    },
);

pub const MEMORY_HELP: ServerCommand = command(help, Spec { name: "memory|help", ..Spec::HELP });

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "DOCTOR",
            "    Return a human-readable report on memory problems.",
            "MALLOC-STATS",
            "    Return the allocator's internal statistics.",
            "PURGE",
            "    Ask the allocator to return unused memory to the operating system.",
            "STATS",
            "    Return a breakdown of the server's memory usage.",
            "USAGE <key> [SAMPLES <count>]",
            "    Return how many bytes of memory <key> and its value use. The whole value is",
            "    always counted, so <count> is ignored.",
        ],
    );
    Ok(())
}
