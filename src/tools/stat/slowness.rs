//! Says why a server was slow. The `latency` mode, the doctor and the web page all get their answers here.
//!
//! `history` collects the stalls of a server. This file puts them into words, and `round_trips` compares them with the
//! delays that a client has seen.
//!
//! Invariants: a cause is named only on evidence. Everything else is called unknown.

mod history;
mod round_trips;

use std::collections::BTreeMap;

use redstart_os::sys::clock::wall_us;
use redstart_store::metrics::stall::{Cause, SlowCall, Stall};

pub use history::StallHistory;
pub use round_trips::RoundTrips;

use super::info::Info;
use super::metrics::{Unit, format_short, format_span};
use super::printable::printable;
use super::sample::Sample;
use super::verdicts::{Level, Verdict};

/// A single stall of this duration is worth a warning.
const LONG_US: u64 = 100_000;
/// So many shorter stalls with one cause within `FREQUENT_SPAN_S` are worth a note.
const FREQUENT: usize = 10;
const FREQUENT_SPAN_S: f64 = 60.0;
/// Older stalls are left out of a summary.
const AGE_MAX_S: f64 = 86_400.0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The cause, in at most seven letters.
    pub word: &'static str,
    pub what: String,
    pub remedy: &'static str,
}

fn duration(us: f64) -> String {
    format_short(Unit::Seconds, us / 1e6)
}

/// Returns the subject of a sentence about a cause.
fn subject(cause: Cause) -> &'static str {
    match cause {
        Cause::Fork => "a fork",
        Cause::Fsync => "an fsync of the AOF",
        Cause::Disk => "an operation on a data file",
        Cause::Expiry => "the removal of expired keys",
        Cause::Eviction => "the eviction of keys",
        Cause::Defrag => "defragmentation",
        Cause::Command => "a command",
        Cause::Script => "a script",
        Cause::Queue => "a queue of commands",
        Cause::Cpu => "a wait for the CPU",
        Cause::Loading => "loading the data",
        Cause::Unknown => "an unknown cause",
    }
}

fn remedy(cause: Cause, info: &Info) -> &'static str {
    match cause {
        // Huge pages shorten a fork, because the kernel has fewer page table entries to copy.
        Cause::Fork if info.is("mem_huge_pages", "0") => {
            "take snapshots on a replica, or let the server use huge pages, which needs huge-pages yes, Linux 6.1 and \
             transparent huge pages set to madvise"
        }
        Cause::Fork => "take snapshots on a replica, or split the data over smaller servers",
        Cause::Fsync => {
            "use a faster or less busy disk; with appendfsync everysec, replies do not wait for an fsync, but a power \
             failure can lose a second of writes"
        }
        Cause::Disk => "keep the data files on a local disk that other programs do not use heavily",
        Cause::Expiry => "vary the TTLs so that fewer keys expire at once, and set lazyfree-lazy-expire yes",
        Cause::Eviction => "lower maxmemory-eviction-tenacity, and set lazyfree-lazy-eviction yes",
        Cause::Defrag => "lower active-defrag-cycle-max",
        Cause::Command => "work on less data in one call, as SCAN does in place of KEYS",
        Cause::Script => "do less work in one call of the script",
        Cause::Queue => "send shorter pipelines, or spread the load over more servers",
        Cause::Cpu => "move other work off the server's machine, or give the server more CPU time",
        Cause::Loading => "these stalls end when the data is loaded",
        Cause::Unknown => "check the server's log, and whether its process or machine was paused or swapping",
    }
}

/// Returns the remedy for a slow call of a command to which the general one does not apply.
fn command_remedy(command: &str) -> Option<&'static str> {
    Some(match command.split('|').next()? {
        "save" => "use BGSAVE, which writes the snapshot in the background",
        "del" => "use UNLINK, which frees the memory in the background",
        "flushall" | "flushdb" => "add ASYNC, which frees the memory in the background",
        "exec" => "put fewer or quicker commands into one transaction",
        "migrate" => "move fewer or smaller keys in one call, and check the target and the network to it",
        "sync" | "psync" => "raise repl-backlog-size, so that replicas need fewer full syncs",
        "acl" | "cluster" | "config" | "debug" | "function" | "module" | "replicaof" | "shutdown" | "slaveof" => {
            "run this administrative command when the server has little traffic"
        }
        _ => return None,
    })
}

/// Describes a call, as in `SORT on key big from 10.0.0.7:51234 (worker)`.
fn describe_call(call: &SlowCall) -> String {
    let mut text = printable(call.command.to_ascii_uppercase().replace('|', " ").as_bytes());
    for (before, bytes, after) in [
        (" ", &call.script, ""),
        (" on key ", &call.key, ""),
        (" from ", &call.address, ""),
        (" (", &call.client_name, ")"),
    ] {
        if !bytes.is_empty() {
            text += &format!("{before}{}{after}", printable(bytes));
        }
    }
    text
}

/// Explains one stall of the server whose INFO is `info`.
pub fn explain(stall: &Stall, info: &Info) -> Explanation {
    let subject = match (&stall.call, stall.cause) {
        (Some(call), _) => describe_call(call),
        (None, Cause::Queue) => format!("a queue of {} commands", stall.commands),
        (None, cause) => subject(cause).to_owned(),
    };
    // A call without a time comes from a histogram, which gives only a lower bound.
    let bound = if stall.call.is_some() && stall.unix_ms == 0 { "at least " } else { "" };
    let mut what = match stall.cause {
        Cause::Unknown => format!("the server stalled for {}", duration(stall.us as f64)),
        _ => format!("{subject} stalled the server for {bound}{}", duration(stall.us as f64)),
    };
    if stall.cause != Cause::Cpu && stall.cpu_wait_us >= stall.us.div_ceil(4).max(1) {
        what += &format!(", including a wait of {} for the CPU", duration(stall.cpu_wait_us as f64));
    }
    let specific = stall.call.as_ref().and_then(|call| command_remedy(&call.command));
    Explanation { word: stall.cause.name(), what, remedy: specific.unwrap_or_else(|| remedy(stall.cause, info)) }
}

/// Returns the seconds since a stall by the server's clock, or `None` if its time is unknown.
fn age_s(stall: &Stall, info: &Info) -> Option<f64> {
    let now_us = info.number("server_time_usec").unwrap_or_else(|| wall_us() as f64);
    (stall.unix_ms > 0).then(|| (now_us / 1e6 - stall.unix_ms as f64 / 1e3).max(0.0))
}

/// Returns a finding for each cause of long or frequent stalls in the last day, longest first.
pub fn summary(sample: &Sample) -> Vec<(Cause, Verdict)> {
    let info = &sample.info;
    let mut by_cause: BTreeMap<Cause, Vec<&Stall>> = BTreeMap::new();
    for stall in sample.stalls.all().filter(|stall| age_s(stall, info).is_none_or(|age| age < AGE_MAX_S)) {
        by_cause.entry(stall.cause).or_default().push(stall);
    }
    // A finished load needs no action.
    if !info.is("loading", "1") && !info.is("async_loading", "1") {
        by_cause.remove(&Cause::Loading);
    }
    let may_be_old = info.number("uptime_in_seconds").is_some_and(|uptime| uptime >= AGE_MAX_S);
    let finding = |stalls: Vec<&Stall>| {
        let is_current = |stall: &Stall| stall.us >= LONG_US && (!may_be_old || age_s(stall, info).is_some());
        let longest = *stalls.iter().max_by_key(|stall| (is_current(stall), stall.us))?;
        let recent = stalls.iter().filter(|stall| age_s(stall, info).is_some_and(|age| age < FREQUENT_SPAN_S)).count();
        let level = match longest.us >= LONG_US {
            true if is_current(longest) => Level::Warning,
            true => Level::Note,
            false if recent >= FREQUENT => Level::Note,
            false => return None,
        };
        let Explanation { word, what, remedy } = explain(longest, info);
        let when =
            age_s(longest, info).map_or(", at an unknown time".to_owned(), |age| format!(", {} ago", format_span(age)));
        let others =
            if stalls.len() > 1 { format!(" (the longest of {} recorded)", stalls.len()) } else { String::new() };
        Some((longest.us, longest.cause, Verdict::new(level, format!("{word}: {what}{when}{others}"), remedy)))
    };
    let mut found: Vec<_> = by_cause.into_values().filter_map(finding).collect();
    found.sort_by_key(|(us, ..)| std::cmp::Reverse(*us));
    found.into_iter().map(|(_, cause, verdict)| (cause, verdict)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::metrics::tests::two_samples;

    #[test]
    fn stall_of_a_load_is_reported_only_during_the_load() {
        let stall = "stall1:cause=loading,time_ms=0,usec=500000";
        let findings = two_samples(&format!("loading:1 {stall}"), &format!("loading:0 {stall}"))
            .map(|sample| summary(&Sample { stalls: StallHistory::from_section(sample.info.clone()), ..sample }).len());
        assert_eq!(findings, [1, 0]);
    }

    #[test]
    fn stall_without_a_time_is_only_a_note_once_it_may_be_a_day_old() {
        let stall = "stall1:cause=fork,time_ms=0,usec=500000";
        let levels = two_samples(&format!("uptime_in_seconds:60 {stall}"), &format!("uptime_in_seconds:90000 {stall}"))
            .map(|sample| {
                summary(&Sample { stalls: StallHistory::from_section(sample.info.clone()), ..sample })[0].1.level
            });
        assert_eq!(levels, [Level::Warning, Level::Note]);
    }

    #[test]
    fn stall_remedy_fits_the_command() {
        for (command, advice) in [("save", "BGSAVE"), ("del", "UNLINK"), ("config|set", "traffic"), ("keys", "SCAN")] {
            let stall = Stall::parse(&format!("cause=command,time_ms=1,usec=500000,command={command}")).unwrap();
            assert!(explain(&stall, &Info::default()).remedy.contains(advice), "{command}");
        }
    }

    #[test]
    fn slow_fork_remedy_recommends_huge_pages_where_they_are_unused() {
        let unused = remedy(Cause::Fork, &Info::parse(b"mem_huge_pages:0"));
        assert!(unused.contains("huge-pages yes") && unused.contains("madvise"));
        assert!(!remedy(Cause::Fork, &Info::parse(b"mem_huge_pages:2097152")).contains("huge"));
    }
}
