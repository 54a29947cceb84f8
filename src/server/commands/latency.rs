//! LATENCY LATEST, HISTORY, RESET, GRAPH, DOCTOR, HISTOGRAM and HELP.
//!
//! The handlers format the samples and histograms that `diagnostics` and `exec` record.
//!
//! Counterpart in C Redis: `latencyCommand`.

use redstart_base::histogram::Doublings;
use redstart_os::sys::clock::{ticks_to_ns, wall_us};
use redstart_os::sys::{kernel, process};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::diagnostics::{doctor, graph};
use crate::exec::registry::{CommandEntry, Registry};

pub const COMMANDS: &[ServerCommand] = &[
    LATENCY,
    LATENCY_DOCTOR,
    LATENCY_GRAPH,
    LATENCY_HELP,
    LATENCY_HISTOGRAM,
    LATENCY_HISTORY,
    LATENCY_LATEST,
    LATENCY_RESET,
];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the LATENCY subcommands.
const BASE_SPEC: Spec = Spec {
    flags: ADMIN.or(NOSCRIPT).or(LOADING).or(STALE),
    since: "2.8.13",
    complexity: "O(1)",
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    ..Spec::BASE
};

pub const LATENCY: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "latency",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that report on latency.",
        tips: &[],
        ..BASE_SPEC
    },
);

fn now_s() -> i64 {
    wall_us() / 1_000_000
}

pub const LATENCY_LATEST: ServerCommand = command(
    latest,
    Spec { name: "latency|latest", arity: 2, summary: "Returns the latest latency sample of each event.", ..BASE_SPEC },
);

fn latest(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let events = srv.diagnostics.latency.iter();
    call.reply.array(events.len());
    for (event, series) in events {
        let last = series.last().expect("a series has at least one sample");
        call.reply.array(4);
        call.reply.bulk(event.as_bytes());
        call.reply.int(last.unix_s);
        call.reply.int(last.ms as i64);
        call.reply.int(series.max_ms as i64);
    }
    Ok(())
}

pub const LATENCY_HISTORY: ServerCommand = command(
    history,
    Spec {
        name: "latency|history",
        arity: 3,
        summary: "Returns the latency samples of an event, oldest first.",
        syntax: "event",
        ..BASE_SPEC
    },
);

fn history(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let Some((_, series)) = srv.diagnostics.latency.get(call.arg(2)) else {
        call.reply.array(0);
        return Ok(());
    };
    call.reply.array(series.samples().len());
    for sample in series.samples() {
        call.reply.array(2);
        call.reply.int(sample.unix_s);
        call.reply.int(sample.ms as i64);
    }
    Ok(())
}

pub const LATENCY_GRAPH: ServerCommand = command(
    draw,
    Spec {
        name: "latency|graph",
        arity: 3,
        summary: "Returns an ASCII graph of an event's latency samples.",
        syntax: "event",
        ..BASE_SPEC
    },
);

fn draw(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let Some((event, series)) = srv.diagnostics.latency.get(call.arg(2)) else {
        return Err(CmdError::text([b"ERR No samples available for event '", call.arg(2), b"'"].concat()));
    };
    call.reply.verbatim("txt", graph(event, series, now_s()).as_bytes());
    Ok(())
}

/// Returns the bytes in transparent huge pages if the kernel allocates such pages automatically, and otherwise 0. In
/// the other THP modes, and with `disable-thp yes`, the only huge pages are those that the server requests on purpose
/// (`runtime::huge_pages`).
fn automatic_huge_page_bytes() -> u64 {
    let is_automatic = kernel::kernel_checks().transparent_hugepages.as_deref() == Some("always");
    if is_automatic { process::huge_page_bytes() } else { 0 }
}

pub const LATENCY_DOCTOR: ServerCommand = command(
    |srv, call| {
        let huge_pages = if srv.config.disable_thp { || 0 } else { automatic_huge_page_bytes };
        let report = doctor(&srv.diagnostics.latency, &srv.config, huge_pages, now_s());
        call.reply.verbatim("txt", report.as_bytes());
        Ok(())
    },
    Spec {
        name: "latency|doctor",
        arity: 2,
        summary: "Returns a human-readable latency report with advice.",
        ..BASE_SPEC
    },
);

pub const LATENCY_RESET: ServerCommand = command(
    |srv, call| {
        let cleared = srv.diagnostics.latency.reset(call.args.from(2));
        call.reply.len_of(cleared);
        Ok(())
    },
    Spec {
        name: "latency|reset",
        arity: -2,
        summary: "Clears the latency samples of the given events, or of all events.",
        syntax: "[event [event ...]]",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
        ..BASE_SPEC
    },
);

pub const LATENCY_HISTOGRAM: ServerCommand = command(
    histogram,
    Spec {
        name: "latency|histogram",
        arity: -2,
        since: "7.0.0",
        complexity: "O(N) for N reported commands.",
        summary: "Returns the latency histograms of the given commands, or of all commands.",
        syntax: "[command [command ...]]",
        ..BASE_SPEC
    },
);

fn histogram(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let registry = &srv.registry;
    let wanted: Vec<&CommandEntry> = if call.args.len() == 2 {
        registry.commands().flat_map(|(_, entry)| with_subcommands(registry, entry)).collect()
    } else {
        let named = call.args.from(2).filter_map(|name| registry.by_full_name(name));
        named.flat_map(|id| with_subcommands(registry, registry.entry(id))).collect()
    };
    let known = wanted.into_iter().filter_map(|entry| Some((entry, entry.durations.as_ref()?)));
    let doublings = Doublings::new(ticks_to_ns);
    let mark = call.reply.defer();
    let mut shown = 0;
    for (entry, latencies) in known {
        let buckets = latencies.cumulative_counts(&doublings);
        call.reply.bulk(entry.spec.name.as_bytes());
        call.reply.map(2);
        call.reply.bulk(b"calls");
        call.reply.int(latencies.count() as i64);
        call.reply.bulk(b"histogram_usec");
        call.reply.map(buckets.len());
        for (ns, calls) in buckets {
            call.reply.int((ns / 1000) as i64);
            call.reply.int(calls as i64);
        }
        shown += 1;
    }
    call.reply.close_map(mark, shown);
    Ok(())
}

/// Iterates over a command and its subcommands.
fn with_subcommands<'a>(registry: &'a Registry, entry: &'a CommandEntry) -> impl Iterator<Item = &'a CommandEntry> {
    std::iter::once(entry).chain(entry.subcommands.iter().map(|id| registry.entry(*id)))
}

pub const LATENCY_HELP: ServerCommand = command(
    help,
    Spec {
        name: "latency|help",
        arity: 2,
        flags: LOADING.or(STALE),
        summary: "Lists the subcommands.",
        tips: &[],
        ..BASE_SPEC
    },
);

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "DOCTOR",
            "    Return a human-readable latency report with advice.",
            "GRAPH <event>",
            "    Return an ASCII graph of the latency samples of <event>.",
            "HISTORY <event>",
            "    Return the latency samples of <event> with their timestamps.",
            "LATEST",
            "    Return the latest latency sample of each event.",
            "RESET [<event> ...]",
            "    Clear the samples of the given events (default: all).",
            "HISTOGRAM [<command> ...]",
            "    Return the latency histograms of the given commands (default: all that were called).",
        ],
    );
    Ok(())
}
