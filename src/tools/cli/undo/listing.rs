//! `Listing`: the likely mistakes of one or more shards, each with its command, on one screen.

use std::cmp::Reverse;
use std::ops::Range;

use redstart_base::num::parse_u64;

use super::filter::Filter;
use super::other_shards;
use super::scope::visit_shards;
use super::shard::{NO_HISTORY, Shard};
use super::worker::{Field, Worker, field, text_in};
use crate::cli::cluster::output;
use crate::cli::deployment::Failure;
use crate::cli::options::Options;
use crate::connection::Endpoint;

const MAX_FLUSHES: usize = 3;
/// The list has this many bursts of removals, and as many of other writes.
const MAX_BURSTS: usize = 4;
/// The flushes of two shards are one mistake if they are at most this many seconds apart.
pub const SAME_FLUSH_SECONDS: u64 = 600;
/// The same for bursts. The limit is lower, because the correct writes between them are undone too.
const SAME_BURST_SECONDS: u64 = 10;

/// A flush, a burst or another event of the history.
#[derive(Clone, Default)]
pub struct Event {
    pub seconds: Range<u64>,
    /// The first second as text, or the description of a flush.
    text: String,
    /// The nodes whose files have the event.
    nodes: Vec<Endpoint>,
    /// The command of a burst, or the number of an attempt.
    name: String,
    keys: u64,
    prefixes: Vec<Vec<u8>>,
}

impl Event {
    /// Returns a pattern that covers all keys of the burst, if their prefixes begin with the same segments.
    fn pattern(&self) -> Option<Vec<u8>> {
        let (mut common, mut pattern) = (Vec::new(), Vec::new());
        for segment in self.prefixes.first()?.split_inclusive(|byte| *byte == b':') {
            common.extend_from_slice(segment);
            if !self.prefixes.iter().all(|prefix| prefix.starts_with(&common)) {
                break;
            }
            for byte in segment {
                pattern.extend(br"*?[\".contains(byte).then_some(b'\\'));
                pattern.push(*byte);
            }
        }
        (!pattern.is_empty()).then(|| [&pattern[..], b"*"].concat())
    }
}

/// Joins the events of different shards that have one name and are at most `gap` seconds apart. The latest come first.
fn join_shards(events: &[Event], gap: u64) -> Vec<Event> {
    let mut events: Vec<&Event> = events.iter().rev().collect();
    events.sort_by_key(|event| Reverse(event.seconds.start));
    let mut joined: Vec<Event> = Vec::new();
    for event in events {
        let near = joined.iter_mut().rev().take_while(|later| later.seconds.start <= event.seconds.end + gap);
        let mut matching = near.filter(|later| later.name == event.name).take(1);
        let Some(later) = matching.find(|later| !later.nodes.contains(&event.nodes[0])) else {
            joined.push(event.clone());
            continue;
        };
        later.seconds = event.seconds.start..later.seconds.end.max(event.seconds.end);
        later.text.clone_from(&event.text);
        later.keys += event.keys;
        later.nodes.extend_from_slice(&event.nodes);
        later.prefixes.extend_from_slice(&event.prefixes);
    }
    joined
}

#[derive(Default)]
pub struct Listing {
    /// The start of each node's history.
    starts: Vec<Event>,
    flushes: Vec<Event>,
    pub removals: Vec<Event>,
    pub writes: Vec<Event>,
    syncs: Vec<Event>,
    presync_copies: Vec<Event>,
    attempts: Vec<Event>,
    /// The seconds from `list-since` up to `list-until` that have selected writes.
    pub seconds: Vec<u64>,
}

impl Listing {
    /// Adds the events in the files of a shard.
    pub fn read(&mut self, options: &Options, shard: &mut Shard<'_>, fields: &[Field]) -> Result<(), Failure> {
        if options.undo.all_shards && !shard.has_history() {
            return Err(Failure::Unsuitable(NO_HISTORY.to_owned()));
        }
        let node = shard.local_node().endpoint.clone();
        Worker::start(options, shard, fields, |row| self.add(&node, row)).map(drop)
    }

    fn add(&mut self, node: &Endpoint, row: &[&[u8]]) -> Option<()> {
        let [kind, time, text, ref details @ ..] = *row else { return None };
        let time = parse_u64(time)?;
        let event =
            Event { seconds: time..time + 1, text: text_in(text), nodes: vec![node.clone()], ..Event::default() };
        match (kind, details) {
            (b"since", []) => self.starts.push(event),
            (b"second", []) => self.seconds.push(time),
            (b"sync", []) => self.syncs.push(event),
            (b"presync", []) => self.presync_copies.push(event),
            (b"flush", [text]) => self.flushes.push(Event { text: text_in(text), ..event }),
            (b"undo", [id]) => self.attempts.push(Event { name: text_in(id), ..event }),
            (b"removals" | b"writes", [until, command, keys, prefixes @ ..]) => {
                let bursts = if kind == b"removals" { &mut self.removals } else { &mut self.writes };
                bursts.push(Event {
                    seconds: time..parse_u64(until)?,
                    name: text_in(command).to_ascii_uppercase(),
                    keys: parse_u64(keys)?,
                    prefixes: prefixes.iter().map(|prefix| prefix.to_vec()).collect(),
                    ..event
                });
            }
            _ => return None,
        }
        Some(())
    }

    fn print(&self, options: &Options) {
        let (command, all_shards) = (options.undo_command(), options.undo.all_shards);
        let print_entry = |event: &Event, what: &str, selection: &str| {
            let shards = format!(", on {} of {} shards", event.nodes.len(), self.starts.len());
            output::line(format!("{what}{}\n    {command} {selection}", if all_shards { &shards } else { "" }));
        };
        let flushes = match all_shards {
            true => join_shards(&self.flushes, SAME_FLUSH_SECONDS),
            false => self.flushes.iter().rev().cloned().collect(),
        };
        let mut bursts = [&self.removals, &self.writes].map(|bursts| join_shards(bursts, SAME_BURST_SECONDS));
        if let Some(start) = self.starts.iter().max_by_key(|start| start.seconds.start) {
            let (flushes, bursts, syncs) = (flushes.len(), bursts[0].len() + bursts[1].len(), self.syncs.len());
            output::line(format!(
                "History since {}. Flushes: {flushes}. Unusual periods: {bursts}. Full syncs: {syncs}.",
                start.text
            ));
        }
        for (index, flush) in flushes.iter().enumerate().take(MAX_FLUSHES) {
            let selection = match all_shards {
                true => Filter::of_flushes(options).selection(&flush.seconds),
                false => format!("flush-{}", flushes.len() - index),
            };
            print_entry(flush, &flush.text, &selection);
        }
        for bursts in &mut bursts {
            // The latest bursts are followed by the largest.
            bursts.get_mut(MAX_BURSTS / 2..).unwrap_or_default().sort_by_key(|burst| Reverse(burst.keys));
            for burst in bursts.iter().take(MAX_BURSTS) {
                let filter =
                    Filter { commands: vec![burst.name.clone()], pattern: options.pattern.clone().or(burst.pattern()) };
                let length = burst.seconds.end - burst.seconds.start;
                let what =
                    format!("Unusual: {}, {} keys in {length} s from {}", filter.describe(), burst.keys, burst.text);
                print_entry(burst, &what, &filter.selection(&burst.seconds));
            }
        }
        self.print_syncs(options);
        if let Some(attempt) = self.attempts.iter().max_by_key(|attempt| &attempt.name) {
            output::line(format!("Undo at {}, which this reverts:\n    {command} undo-{}", attempt.text, attempt.name));
        }
    }

    /// Prints the last full sync and the last pre-sync copy. Each belongs to one node.
    fn print_syncs(&self, options: &Options) {
        let command_for = |event: &Event| options.undo.command_for(&event.nodes[0]);
        let numbered = self.syncs.chunk_by(|a, b| a.nodes == b.nodes).flat_map(|of_node| (1..).zip(of_node));
        if let Some((number, sync)) = numbered.max_by_key(|(_, sync)| sync.seconds.start) {
            output::line(format!("Full sync at {}\n    {} sync-{number}", sync.text, command_for(sync)));
        }
        if let Some(copy) = self.presync_copies.iter().max_by_key(|copy| copy.seconds.start) {
            output::line(format!("Pre-sync copy of {}\n    {} presync", copy.text, command_for(copy)));
        }
    }
}

/// Prints the list. Returns the reasons why it is incomplete.
pub fn run(options: &Options) -> Result<Vec<String>, Failure> {
    let mut listing = Listing::default();
    let visited = visit_shards(options, |shard| listing.read(options, shard, &options.undo.selection))?;
    listing.print(options);
    let (shard, ()) = &visited.shards[0];
    if !shard.has_history() {
        return Ok(vec![NO_HISTORY.to_owned()]);
    }
    output::line("Each command shows its effect and asks first. --command and --pattern narrow this list.");
    if let Some(advice) = other_shards::cluster_command(options, shard) {
        output::line(advice);
    }
    Ok(visited.skipped)
}

/// Returns the seconds of the cluster's last flush, which may have reached its shards one after the other.
pub fn find_last_flush(options: &Options) -> Result<Range<u64>, Failure> {
    let mut listing = Listing::default();
    let visited = visit_shards(options, |shard| listing.read(options, shard, &[field("list-last-flush", "")]))?;
    let flushes = join_shards(&listing.flushes, SAME_FLUSH_SECONDS);
    let Some(last) = flushes.first().filter(|last| last.seconds.start > 0) else {
        let none = "The history has no flush. For one before the history began, run --undo last-flush on each master.";
        return Err(Failure::Fatal([&visited.skipped[..], &[none.to_owned()]].concat().join("\n")));
    };
    if let Some(earlier) = flushes.iter().find(|earlier| earlier.seconds.start < last.seconds.start) {
        output::line(format!("This does not undo the earlier {}.", earlier.text));
    }
    Ok(last.seconds.clone())
}
