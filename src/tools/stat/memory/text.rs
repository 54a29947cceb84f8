//! The breakdown of the memory in `redis-stat keys`.
//!
//! Invariants: the servers are surveyed in parallel. A total that lacks a server says so.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use super::{Breakdown, Effort, Part, Row, Survey, query_info, without_copies};
use crate::connection::Server;
use crate::printable;
use crate::stat::info::Info;
use crate::stat::keys::quoted_name;
use crate::stat::metrics::{Unit, format_short};
use crate::stat::sample::Connection;
use crate::stat::table::wrapped;

const TIME_LIMIT: Duration = Duration::from_secs(8);

struct Target {
    name: String,
    conn: Connection,
    info: Info,
}

/// Surveys `servers` and prints their breakdown. `silent` is the number of further servers that have not answered.
/// Returns false if a server could not be surveyed.
pub fn run(
    servers: &[&Server],
    silent: usize,
    is_exact: bool,
    columns: usize,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let (mut targets, mut errors) = (Vec::new(), Vec::new());
    for server in servers {
        let (name, mut conn) = (server.endpoint().to_string(), Connection::new((*server).clone()));
        match query_info(&mut conn) {
            Ok(info) => targets.push(Target { name, conn, info }),
            Err(why) => errors.push(format!("{name} is not counted: {why}")),
        }
    }
    let answering = targets.len();
    let mut targets = without_copies(targets, |target| (&target.name, &target.info));
    let effort = Effort { time_limit: (!is_exact).then_some(TIME_LIMIT), pause_factor: 0 };
    let surveys: Vec<Result<Survey, String>> = thread::scope(|scope| {
        let threads =
            targets.iter_mut().map(|Target { conn, info, .. }| scope.spawn(move || Survey::take(conn, info, effort)));
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|thread| thread.join().expect("a survey does not panic")).collect()
    });
    for (target, survey) in targets.iter().zip(&surveys) {
        errors.extend(survey.as_ref().err().map(|why| format!("The keys of {} were not measured: {why}", target.name)));
    }
    let mut breakdown =
        Breakdown::of(targets.iter().zip(&surveys).map(|(target, survey)| (&target.info, survey.as_ref().ok())));
    let subject = match &targets[..] {
        [] => None,
        [only] => Some(printable(only.name.as_bytes())),
        several => Some(format!("{} servers", several.len())),
    };
    if answering > targets.len() {
        breakdown.notes.push("Replicas are not counted, except in place of a missing master.".to_owned());
    }
    if silent > 0 {
        breakdown.notes.push(format!("The total may be incomplete: {silent} of the servers could not be examined."));
    }
    if let Some(subject) = subject {
        print(&subject, &breakdown, columns, out)?;
    }
    errors.iter().try_for_each(|error| writeln!(out, "{}", printable(error.as_bytes())))?;
    Ok(errors.is_empty())
}

fn print(subject: &str, breakdown: &Breakdown, columns: usize, out: &mut dyn Write) -> io::Result<()> {
    let bytes = |bytes: f64| format_short(Unit::Bytes, bytes);
    if !breakdown.largest.is_empty() {
        writeln!(out, "largest of the measured keys:")?;
    }
    for key in &breakdown.largest {
        let (kind, name) = (printable(key.kind.as_bytes()), quoted_name(&key.name, columns));
        let database = if key.database == 0 { String::new() } else { format!(" (db {})", key.database) };
        writeln!(out, "  {:>5} {kind:<8} {name}{database}", bytes(key.bytes as f64))?;
    }
    let gap = if breakdown.largest.is_empty() { "" } else { "\n" };
    writeln!(
        out,
        "{gap}memory of {subject}: {}, of which used_memory is {}",
        bytes(breakdown.total),
        bytes(breakdown.used)
    )?;
    writeln!(out, "{}", line(["memory", "share", "error", "keys", "no TTL", "types", "part or prefix"]))?;
    for part in &breakdown.parts {
        writeln!(out, "{}", row(part, "", breakdown.total))?;
        for prefix in breakdown.prefixes.iter().filter(|_| part.name == Part::Keys.name()) {
            writeln!(out, "{}", row(prefix, "  ", breakdown.total))?;
        }
    }
    let has_estimate = breakdown.parts.iter().chain(&breakdown.prefixes).any(|row| row.is_estimate);
    let notes = breakdown.notes.iter().map(String::as_str).chain(has_estimate.then_some("~ marks an estimate."));
    let notes = notes.collect::<Vec<_>>().join(" ");
    wrapped(&notes, columns).iter().filter(|line| !line.is_empty()).try_for_each(|line| writeln!(out, "{line}"))
}

/// The name comes last, so that its length and wide characters do not shift the columns.
fn line([bytes, share, error, keys, without_ttl, types, name]: [&str; 7]) -> String {
    format!("{bytes:>7} {share:>6} {error:>5} {keys:>6} {without_ttl:>6} {types:<11} {name}")
}

fn row(row: &Row, indent: &str, total: f64) -> String {
    let marked = |unit, value| format!("{}{}", if row.is_estimate { "~" } else { "" }, format_short(unit, value));
    let (bytes, share) = (marked(Unit::Bytes, row.bytes), format!("{:.1}%", row.bytes / total.max(1.0) * 100.0));
    let mut name = format!("{indent}{}", row.name);
    let Some(keys) = &row.keys else { return line([&bytes, &share, "", "", "", "", &name]) };
    if !keys.databases.is_empty() {
        name += &format!(" (db {})", keys.databases.iter().map(u32::to_string).collect::<Vec<_>>().join(", "));
    }
    let error = keys.margin_percent.map_or(String::new(), |percent| format!("{percent:.0}%"));
    let without_ttl = format!("{:.0}%", keys.percent_without_ttl);
    line([&bytes, &share, &error, &marked(Unit::Count, keys.count), &without_ttl, &keys.types.join(","), &name])
}
