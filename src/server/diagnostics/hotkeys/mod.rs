//! Hot key tracking: the session that HOTKEYS START opens, and the accounting of calls to their keys.
//!
//! A call's duration and its request and reply bytes are divided equally among its keys. Commands without keys are not
//! counted, so a transaction counts as its commands. A script counts as one call on the keys that it declares.
//!
//! Invariants: tracking costs nothing while no session is active, because `record` is called only behind the existing
//! `Exec::slow_ticks` check. The results of a stopped session do not change.
//!
//! Counterpart in C Redis: `hotkeys.c`.

mod ranking;

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::resp::{ReplyBuf, encode};
use redstart_base::rng::Rng;
use redstart_coordination::cluster::{Slot, SlotSet};
use redstart_os::sys::clock::{Clock, ticks_to_ns};
use redstart_os::sys::process::{CpuScope, CpuTime, cpu_time};
use redstart_store::call::Origin;
use redstart_store::command::spec::extract_keys;

use super::CompletedCall;
use super::info::InfoWriter;
use crate::Server;
use ranking::Ranking;

/// The arguments of HOTKEYS START.
pub struct Settings {
    pub tracks_cpu: bool,
    pub tracks_net: bool,
    /// The number of keys to report for each metric.
    pub count: usize,
    /// The session stops by itself after this many milliseconds.
    pub duration_ms: Option<i64>,
    /// One in this many calls is ranked.
    pub sample_ratio: u64,
    /// The slots whose keys are ranked, or `None` for all slots.
    pub slots: Option<SlotSet>,
}

#[derive(Clone, Copy, Default)]
struct Cost {
    ticks: u64,
    bytes: u64,
}

impl Cost {
    fn add(&mut self, other: Cost) {
        self.ticks += other.ticks;
        self.bytes += other.bytes;
    }
}

/// A reading of the monotonic clock and of the CPU time of the process.
#[derive(Clone, Copy)]
struct Reading {
    at: Millis,
    cpu: CpuTime,
}

impl Reading {
    fn now(clock: &Clock) -> Reading {
        Reading { at: clock.mono_ms(), cpu: cpu_time(CpuScope::Process) }
    }
}

pub struct Session {
    settings: Settings,
    start_time: Millis,
    started: Reading,
    stopped: Option<Reading>,
    /// The cost of all calls, of the calls in the selected slots, and of the sampled calls among those.
    all: Cost,
    selected: Cost,
    sampled: Cost,
    by_ticks: Ranking,
    by_bytes: Ranking,
    /// The time that the tracking itself has taken.
    overhead_ticks: u64,
    rng: Rng,
    hasher: HashSeed,
}

impl Session {
    pub fn is_active(&self) -> bool {
        self.stopped.is_none()
    }

    /// Counts a call. `keys` must not be empty.
    fn count<'a>(&mut self, keys: impl ExactSizeIterator<Item = &'a [u8]> + Clone, cost: Cost) {
        self.all.add(cost);
        let Settings { tracks_cpu, tracks_net, sample_ratio, slots, .. } = &self.settings;
        // All keys of a call in cluster mode are in one slot.
        if slots.as_ref().is_some_and(|slots| keys.clone().next().is_some_and(|key| !slots.has(Slot::of(key)))) {
            return;
        }
        self.selected.add(cost);
        if self.rng.below(*sample_ratio) != 0 {
            return;
        }
        self.sampled.add(cost);
        let key_count = keys.len() as u64;
        for key in keys {
            let hash = self.hasher.hash(key);
            if *tracks_cpu {
                self.by_ticks.add(hash, key, cost.ticks / key_count);
            }
            if *tracks_net {
                self.by_bytes.add(hash, key, cost.bytes / key_count);
            }
        }
    }

    /// Writes the map of HOTKEYS GET. `served` holds the slots that this server serves.
    pub fn write_report(&self, served: &SlotSet, clock: &Clock, reply: &mut ReplyBuf) {
        let Settings { tracks_cpu, tracks_net, count, sample_ratio, slots, .. } = &self.settings;
        let totals = self.totals(self.stopped.unwrap_or_else(|| Reading::now(clock)));
        reply.map(3 + totals.len() + usize::from(*tracks_cpu) + usize::from(*tracks_net));
        write_pair(reply, b"tracking-active", self.is_active().into());
        write_pair(reply, b"sample-ratio", *sample_ratio);
        reply.bulk(b"selected-slots");
        write_slot_ranges(reply, slots.as_ref().unwrap_or(served));
        totals.into_iter().for_each(|(name, value)| write_pair(reply, name.as_bytes(), value));
        if *tracks_cpu {
            write_keys(reply, "by-cpu-time-us", &self.by_ticks.top(*count), microseconds);
        }
        if *tracks_net {
            write_keys(reply, "by-net-bytes", &self.by_bytes.top(*count), |bytes| bytes);
        }
    }

    /// Returns the totals that apply to the session's settings, in reply order.
    fn totals(&self, end: Reading) -> Vec<(&'static str, u64)> {
        let Settings { tracks_cpu, tracks_net, sample_ratio, ref slots, .. } = self.settings;
        let (has_slots, start) = (slots.is_some(), self.started);
        let samples_slots = has_slots && sample_ratio > 1;
        let totals = [
            (samples_slots, "sampled-commands-selected-slots-us", microseconds(self.sampled.ticks)),
            (has_slots, "all-commands-selected-slots-us", microseconds(self.selected.ticks)),
            (true, "all-commands-all-slots-us", microseconds(self.all.ticks)),
            (samples_slots, "net-bytes-sampled-commands-selected-slots", self.sampled.bytes),
            (has_slots, "net-bytes-all-commands-selected-slots", self.selected.bytes),
            (true, "net-bytes-all-commands-all-slots", self.all.bytes),
            (true, "collection-start-time-unix-ms", self.start_time.0 as u64),
            (true, "collection-duration-ms", end.at.since(start.at) as u64),
            (tracks_cpu, "total-cpu-time-user-ms", end.cpu.user_us.saturating_sub(start.cpu.user_us) / 1000),
            (tracks_cpu, "total-cpu-time-sys-ms", end.cpu.sys_us.saturating_sub(start.cpu.sys_us) / 1000),
            (tracks_net, "total-net-bytes", self.sampled.bytes),
        ];
        totals.into_iter().filter(|(applies, ..)| *applies).map(|(_, name, value)| (name, value)).collect()
    }

    pub(super) fn write_info(&self, out: &mut InfoWriter) {
        out.flag("hotkeys-tracking-active", self.is_active());
        out.line("hotkeys-cmd-cpu-time", ticks_to_ns(self.overhead_ticks) / 1_000_000);
    }
}

/// Rounds up, because most commands take less than a microsecond and a listed key should not show a cost of zero.
fn microseconds(ticks: u64) -> u64 {
    ticks_to_ns(ticks).div_ceil(1000)
}

fn write_pair(reply: &mut ReplyBuf, name: &[u8], value: u64) {
    reply.bulk(name);
    reply.int(value as i64);
}

fn write_keys(reply: &mut ReplyBuf, name: &str, keys: &[(&[u8], u64)], convert: fn(u64) -> u64) {
    reply.bulk(name.as_bytes());
    reply.array(2 * keys.len());
    keys.iter().for_each(|(key, total)| write_pair(reply, key, convert(*total)));
}

fn write_slot_ranges(reply: &mut ReplyBuf, slots: &SlotSet) {
    let ranges = slots.ranges();
    reply.array(ranges.len());
    for (first, last) in ranges {
        let ends = if first == last { &[first][..] } else { &[first, last] };
        reply.array(ends.len());
        ends.iter().for_each(|slot| reply.len_of(slot.index()));
    }
}

/// Starts a session, which replaces the results of the previous one.
pub fn start(srv: &mut Server, settings: Settings) {
    srv.diagnostics.hotkeys = Some(Box::new(Session {
        settings,
        start_time: srv.clock.now(),
        started: Reading::now(&srv.clock),
        stopped: None,
        all: Cost::default(),
        selected: Cost::default(),
        sampled: Cost::default(),
        by_ticks: Ranking::default(),
        by_bytes: Ranking::default(),
        overhead_ticks: 0,
        rng: Rng::new(srv.ks.rng.next_u64()),
        hasher: HashSeed::new(srv.ks.rng.next_u64()),
    }));
    srv.refresh_diagnostics();
}

/// Stops the active session and keeps its results. Returns false if no session is active.
pub fn stop(srv: &mut Server) -> bool {
    let Some(session) = srv.diagnostics.hotkeys.as_mut().filter(|session| session.is_active()) else { return false };
    session.stopped = Some(Reading::now(&srv.clock));
    srv.refresh_diagnostics();
    true
}

/// Stops the active session if its DURATION has passed.
pub fn stop_if_due(srv: &mut Server) {
    if let Some(session) = &srv.diagnostics.hotkeys
        && session.settings.duration_ms.is_some_and(|ms| srv.clock.mono_ms().since(session.started.at) >= ms)
    {
        stop(srv);
    }
}

/// Counts a finished call for its keys, if a session is active.
pub(super) fn record(srv: &mut Server, call: &CompletedCall<'_>) {
    let Some(session) = srv.diagnostics.hotkeys.as_mut().filter(|session| session.is_active()) else { return };
    if call.caller.origin == Origin::Script {
        return;
    }
    let keys = extract_keys(srv.registry.entry(call.command_id).spec, call.args);
    if keys.is_empty() {
        return;
    }
    let request_bytes = if call.first_run { encode::request_len(call.args.iter()) } else { 0 };
    // A replica sends no replies to its master.
    let reply_bytes = if call.caller.origin == Origin::Master { 0 } else { call.reply_bytes };
    let cost = Cost { ticks: call.ticks, bytes: (request_bytes + reply_bytes) as u64 };
    session.count(keys.iter().map(|(at, _)| call.args.get(*at)), cost);
    // Restart the timer, so that the next call of a pipeline is not charged for this work.
    let began = srv.exec.last_ticks();
    srv.exec.start_timing();
    session.overhead_ticks += srv.exec.last_ticks().saturating_sub(began);
}
