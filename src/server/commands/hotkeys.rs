//! HOTKEYS START, STOP, GET, RESET and HELP: finds the keys that cost the most CPU time or network traffic.
//!
//! The tracking is in `diagnostics/hotkeys`.
//!
//! Counterpart in C Redis: `hotkeysCommand`.

use redstart_coordination::cluster::{SLOTS, Slot, SlotSet};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::cluster::commands::slot_of;
use crate::diagnostics::hotkeys::{self, Settings};

pub const COMMANDS: &[ServerCommand] = &[HOTKEYS, GET, HELP, RESET, START, STOP];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the HOTKEYS subcommands.
const BASE_SPEC: Spec = Spec {
    arity: 2,
    flags: ADMIN.or(NOSCRIPT),
    since: "8.6.0",
    complexity: "O(1)",
    tips: &["request_policy:special"],
    ..Spec::BASE
};

const HOTKEYS: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "hotkeys",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that find the keys with the highest cost.",
        tips: &[],
        ..BASE_SPEC
    },
);

const START: ServerCommand = command(
    start,
    Spec {
        name: "hotkeys|start",
        arity: -2,
        summary: "Starts counting the CPU time and network bytes of each key.",
        syntax: "(METRICS count [CPU] [NET]):metrics [COUNT k:integer] [DURATION seconds] [SAMPLE ratio:integer] \
                 [SLOTS count slot [slot ...]]:slots",
        ..BASE_SPEC
    },
);

fn start(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.diagnostics.tracks_hot_keys() {
        return Err(CmdError::Fixed("ERR hotkey tracking session already in progress"));
    }
    let args = call.args;
    let (mut settings, mut at) = parse_metrics(args)?;
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(CmdError::Syntax);
        } else if args.is(at, "count") {
            settings.count = parse_count(args, at + 1, 64, "ERR COUNT must be between 1 and 64")?;
        } else if args.is(at, "duration") {
            let seconds = parse_count(args, at + 1, 1_000_000, "ERR DURATION must be between 1 and 1000000")?;
            settings.duration_ms = Some(seconds as i64 * 1000);
        } else if args.is(at, "sample") {
            let ratio = parse_count(args, at + 1, i32::MAX as usize, "ERR SAMPLE ratio must be positive")?;
            settings.sample_ratio = ratio as u64;
        } else if args.is(at, "slots") {
            if settings.slots.is_some() {
                return Err(CmdError::Fixed("ERR SLOTS parameter already specified"));
            }
            at += settings.slots.insert(parse_slots(srv, args, at + 1)?).len();
        } else {
            return Err(CmdError::Syntax);
        }
        at += 2;
    }
    hotkeys::start(srv, settings);
    call.reply.ok();
    Ok(())
}

/// Parses the argument at index `at` as an integer from 1 to `max`.
fn parse_count(args: Args<'_>, at: usize, max: usize, error: &'static str) -> Result<usize, CmdError> {
    let value = args.int(at).ok().and_then(|value| usize::try_from(value).ok());
    value.filter(|value| (1..=max).contains(value)).ok_or(CmdError::Fixed(error))
}

/// Parses `METRICS count name ...`. Returns the default settings for these metrics and the index of the next argument.
/// As in Redis, an unknown name is ignored if a known one is given too.
fn parse_metrics(args: Args<'_>) -> Result<(Settings, usize), CmdError> {
    if args.len() < 4 || !args.is(2, "metrics") {
        return Err(CmdError::Fixed("ERR METRICS parameter is required"));
    }
    let end = 4 + parse_count(args, 3, 2, "ERR METRICS count must be > 0 and <= 2")?;
    if end > args.len() {
        return Err(CmdError::Fixed("ERR METRICS count does not match number of metric types provided"));
    }
    let is_named = |metric: &str| match (4..end).filter(|at| args.is(*at, metric)).count() {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(CmdError::text(format!("ERR METRICS {metric} defined more than once!"))),
    };
    let (tracks_cpu, tracks_net) = (is_named("CPU")?, is_named("NET")?);
    if !tracks_cpu && !tracks_net {
        return Err(CmdError::Fixed("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    Ok((Settings { tracks_cpu, tracks_net, count: 10, duration_ms: None, sample_ratio: 1, slots: None }, end))
}

/// Parses the count at index `at` and the slots that follow it.
fn parse_slots(srv: &Server, args: Args<'_>, at: usize) -> Result<SlotSet, CmdError> {
    if srv.cluster.is_none() {
        return Err(CmdError::Fixed("ERR SLOTS parameter cannot be used in non-cluster mode"));
    }
    let count = parse_count(args, at, SLOTS, "ERR SLOTS count must be between 1 and 16384")?;
    if at + count >= args.len() {
        return Err(CmdError::Fixed("ERR not enough slot numbers provided"));
    }
    let (served, mut slots) = (served_slots(srv), SlotSet::default());
    for word in args.from(at + 1).take(count) {
        let slot = slot_of(word)?;
        if !served.has(slot) {
            return Err(CmdError::text(format!("ERR slot {slot} not handled by this node")));
        }
        slots.insert(slot);
    }
    if slots.len() < count { Err(CmdError::Fixed("ERR duplicate slot number")) } else { Ok(slots) }
}

/// Returns the slots of this node's shard, or all slots outside cluster mode.
fn served_slots(srv: &Server) -> SlotSet {
    match &srv.cluster {
        Some(node) => node.core.owners().slots_of(node.core.shard_master()).clone(),
        None => Slot::all().collect(),
    }
}

const STOP: ServerCommand = command(
    |srv, call| {
        if hotkeys::stop(srv) {
            call.reply.ok()
        } else {
            call.reply.null()
        }
        Ok(())
    },
    Spec { name: "hotkeys|stop", summary: "Stops the tracking of hot keys and keeps its results.", ..BASE_SPEC },
);

const GET: ServerCommand = command(
    |srv, call| {
        match &srv.diagnostics.hotkeys {
            // The reply is an array, so that a cluster client can concatenate the reports of several nodes.
            Some(session) => {
                call.reply.array(1);
                session.write_report(&served_slots(srv), &srv.clock, call.reply);
            }
            None => call.reply.null(),
        }
        Ok(())
    },
    Spec {
        name: "hotkeys|get",
        complexity: "O(K) for K returned keys.",
        summary: "Returns the keys with the highest cost in the current or last tracking session.",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        ..BASE_SPEC
    },
);

const RESET: ServerCommand = command(
    |srv, call| {
        if srv.diagnostics.tracks_hot_keys() {
            return Err(CmdError::Fixed("ERR hotkey tracking session in progress, stop tracking first"));
        }
        srv.diagnostics.hotkeys = None;
        call.reply.ok();
        Ok(())
    },
    Spec { name: "hotkeys|reset", summary: "Discards the results of a stopped tracking session.", ..BASE_SPEC },
);

const HELP: ServerCommand = command(
    help,
    Spec {
        name: "hotkeys|help",
        flags: LOADING.or(STALE),
        since: "8.6.1",
        summary: "Lists the subcommands.",
        tips: &[],
        ..BASE_SPEC
    },
);

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
            "      [SLOTS <count> <slot> ...]",
            "    Start ranking keys by CPU time, network bytes or both. Options are:",
            "    * COUNT: report <k> keys, from 1 to 64 (default: 10).",
            "    * DURATION: stop after <seconds> (default: run until STOP).",
            "    * SAMPLE: rank one in <ratio> commands (default: 1).",
            "    * SLOTS: rank only the keys of these slots, in cluster mode.",
            "STOP",
            "    Stop the tracking and keep its results.",
            "GET",
            "    Return the results of the current or last session.",
            "RESET",
            "    Discard the results of a stopped session.",
        ],
    );
    Ok(())
}
