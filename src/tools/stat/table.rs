//! The terminal table: problems first, then one row per server and interval.
//!
//! Chooses the columns that fit the screen and lays out the rows.
//!
//! Invariants: no row is wider than the screen, unless all columns were requested. Color is never the only indication
//! of anything. Terminal control characters are escaped.

use std::io::{self, Write};

use redstart_os::sys::clock::wall_us;

use super::fleet::{Fleet, Member};
use super::info::Info;
use super::metrics::{METRICS, Metric, SamplePair, Value, format_short, format_span};
use super::verdicts::{Level, Verdict, current_problems};
use crate::connection::Endpoint;
use crate::printable;

/// The size and capabilities of the terminal.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    pub columns: usize,
    /// The number of rows between two headers.
    pub lines: usize,
    pub unicode: bool,
    pub colour: bool,
}

/// The default columns by priority. On a narrow screen the last ones are dropped first. The list has all columns of the
/// redis-stat Ruby gem, plus additional ones that are shown if a server reports them.
const BY_PRIORITY: &[&str] = &[
    "cmd/s", "p99", "avg", "mem", "cl", "keys", "us", "lag", "sy", "hit%/s", "evt/s", "bcl", "p50", "exp/s", "slots",
    "rss", "mis/s", "hit/s", "aofcs",
];
/// The columns of the original redis-stat's `overview`.
const OVERVIEW: &[&str] = &["keys", "mem", "cl", "bcl", "cmd/s", "cmd", "conn"];
/// Columns that are shown only if some server has a value for them.
const OPTIONAL: &[&str] = &["p50", "p99", "avg", "lag", "behind", "slots", "turn", "busy"];

const RED: &str = "31;1";
const YELLOW: &str = "33";
const BOLD: &str = "1";

pub struct Table {
    /// The current screen. The window may be resized between rows.
    pub screen: Screen,
    verbose: bool,
    is_overview: bool,
    columns: Vec<&'static Metric>,
    /// The number of rows since the last header.
    rows: usize,
    /// The problems of the previous interval.
    previous_problems: Vec<(String, Verdict)>,
}

impl Table {
    pub fn new(screen: Screen, verbose: bool, is_overview: bool) -> Table {
        Table { screen, verbose, is_overview, columns: Vec::new(), rows: usize::MAX, previous_problems: Vec::new() }
    }

    /// Prints one summary line per server, followed by any current problems.
    pub(crate) fn print_summary(&mut self, fleet: &Fleet, out: &mut dyn Write) -> io::Result<()> {
        let width = name_width(fleet, 30);
        let head = format!("{:<width$} {:<14} {:<8} {:>4} {:>5}  aof  pid", "server", "version", "role", "up", "saved");
        writeln!(out, "{}", self.paint(BOLD, &head))?;
        for member in &fleet.members {
            match member.current() {
                Some(now) => {
                    writeln!(out, "{:<width$} {}", printable(member.name.as_bytes()), server_summary(&now.info))?
                }
                None => writeln!(out, "{:<width$} no answer", printable(member.name.as_bytes()))?,
            }
        }
        let problems = all_problems(fleet);
        if !problems.is_empty() {
            writeln!(out)?;
            self.messages(&problems, fleet.members.len() == 1, true, out)?;
        }
        self.previous_problems = problems;
        writeln!(out)
    }

    /// Prints the rows of one interval.
    pub fn rows(&mut self, fleet: &Fleet, time: &str, out: &mut dyn Write) -> io::Result<()> {
        let (problems, is_single) = (all_problems(fleet), fleet.members.len() == 1);
        // Compare the problems with those of the previous interval by their remedy text. Their descriptions contain
        // numbers that change all the time.
        let kinds =
            |all: &[(String, Verdict)]| -> Vec<_> { all.iter().map(|(n, v)| (n.clone(), v.remedy.clone())).collect() };
        let has_changed = kinds(&problems) != kinds(&self.previous_problems);
        if is_single && !has_changed && self.rows < self.screen.lines {
            self.rows += 1;
        } else {
            let is_first = self.rows == usize::MAX;
            if !is_first {
                writeln!(out)?;
            }
            if has_changed && problems.is_empty() {
                writeln!(out, "{time} all problems are resolved")?;
            }
            // An unreachable server's row already shows the error, so repeat it in the problem list only when the
            // problems have changed.
            let is_listed = |(name, _): &&(String, Verdict)| {
                has_changed || fleet.members.iter().any(|member| member.name == *name && member.current().is_some())
            };
            let now: Vec<_> = problems.iter().filter(is_listed).cloned().collect();
            // Do not repeat unchanged problems before the first row, because `print_summary` has just printed them.
            if has_changed || !is_first {
                self.messages(&now, is_single, has_changed, out)?;
            }
            self.header(fleet, time, out)?;
            self.rows = 1;
        }
        self.previous_problems = problems;
        let mut members: Vec<&Member> = fleet.members.iter().collect();
        members.sort_by_key(|member| worst(member));
        for member in members {
            self.row(member, time, if is_single { None } else { Some(name_width(fleet, 21)) }, out)?;
        }
        if !is_single && !self.is_overview {
            self.sum(fleet, out)?;
        }
        Ok(())
    }

    /// Prints one server's row. `width` is the width of the name column if there are several servers.
    fn row(&self, member: &Member, time: &str, width: Option<usize>, out: &mut dyn Write) -> io::Result<()> {
        let name = printable(member.name.as_bytes());
        // Keep the end of a long name, which has the port.
        let cut = name.chars().count().saturating_sub(width.unwrap_or(0));
        let head =
            width.map_or(time.to_owned(), |width| format!("{:<width$}", name.chars().skip(cut).collect::<String>()));
        let (mark, colour) = match worst(member) {
            Level::Error => ("!", Some(RED)),
            Level::Warning => ("?", Some(YELLOW)),
            _ => (" ", None),
        };
        let head =
            colour.map_or_else(|| format!("{head}{mark}"), |colour| self.paint(colour, &format!("{head}{mark}")));
        let cells = match (pair(member), current_problems(member).first()) {
            (Some(pair), _) => self.format_cells(&pair),
            (None, Some(verdict)) => {
                let room = self.screen.columns.saturating_sub(width.unwrap_or(8) + 2);
                format!(" {}", printable(verdict.problem.as_bytes()).chars().take(room).collect::<String>())
            }
            (None, None) => String::new(),
        };
        writeln!(out, "{}", format!("{head}{cells}").trim_end())
    }

    /// Prints the problems, each with its remedy if `with_remedies` is set.
    fn messages(
        &self,
        problems: &[(String, Verdict)],
        is_single: bool,
        with_remedies: bool,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        for (name, verdict) in problems {
            let (mark, colour) = if verdict.level == Level::Error { ("!", RED) } else { ("?", YELLOW) };
            let name = if is_single { String::new() } else { format!("{}: ", printable(name.as_bytes())) };
            let text = format!("{name}{}", printable(verdict.problem.as_bytes()));
            for (at, line) in wrapped(&text, self.screen.columns.saturating_sub(2)).iter().enumerate() {
                let mark = if at == 0 { mark } else { " " };
                writeln!(out, "{}", self.paint(colour, &format!("{mark} {line}")))?;
            }
            let remedy = if with_remedies { verdict.remedy.as_str() } else { "" };
            for line in wrapped(remedy, self.screen.columns.saturating_sub(4)).iter().filter(|line| !line.is_empty()) {
                writeln!(out, "    {line}")?;
            }
        }
        Ok(())
    }

    fn header(&mut self, fleet: &Fleet, time: &str, out: &mut dyn Write) -> io::Result<()> {
        let is_single = fleet.members.len() == 1;
        let first = if is_single { 8 } else { name_width(fleet, 21) };
        self.columns = self.choose_columns(fleet, self.screen.columns.saturating_sub(first + 1));
        let mut line = format!("{:<first$} ", if is_single { "time" } else { time });
        for metric in &self.columns {
            line.push_str(&format!("{:>1$} ", metric.column, width(metric)));
        }
        if self.is_overview {
            line.push_str("child");
        }
        let line = line.trim_end();
        writeln!(out, "{}", self.paint(BOLD, line))?;
        writeln!(out, "{}", (if self.screen.unicode { "─" } else { "-" }).repeat(line.chars().count()))
    }

    /// Returns the columns that fit into `room` characters, in table order.
    fn choose_columns(&self, fleet: &Fleet, mut room: usize) -> Vec<&'static Metric> {
        let has_value = |metric: &Metric| {
            let mut pairs = fleet.members.iter().filter_map(pair);
            pairs.any(|pair| match metric.of(&pair) {
                Value::Known(_) => true,
                // Hide the `lag` column if it has nothing to measure, which means that there are no replicas. Show
                // other columns with nothing to measure, because they get values once commands arrive.
                Value::Idle => metric.column != "lag",
                Value::Unknown => false,
            })
        };
        // Show the mean command duration if any server does not report percentiles.
        let lacks_percentiles = Metric::from_name("p99")
            .is_some_and(|p99| fleet.members.iter().filter_map(pair).any(|pair| p99.of(&pair) == Value::Unknown));
        let is_shown = |metric: &&Metric| {
            let is_wanted = metric.column != "avg" || self.verbose || lacks_percentiles;
            is_wanted && (!OPTIONAL.contains(&metric.column) || has_value(metric))
        };
        if self.verbose {
            return METRICS.iter().filter(is_shown).collect();
        }
        let names = if self.is_overview { OVERVIEW } else { BY_PRIORITY };
        let mut chosen: Vec<&str> = Vec::new();
        for metric in names.iter().filter_map(|name| Metric::from_name(name)).filter(is_shown) {
            // The last column needs no trailing space.
            if width(metric) <= room {
                room = room.saturating_sub(width(metric) + 1);
                chosen.push(metric.column);
            } else {
                break;
            }
        }
        METRICS.iter().filter(|metric| chosen.contains(&metric.column)).collect()
    }

    fn format_cells(&self, pair: &SamplePair<'_>) -> String {
        let cell = |metric: &&Metric| {
            let text = metric.of(pair).known().map_or("-".to_owned(), |value| format_short(metric.unit, value));
            format!("{text:>0$} ", width(metric))
        };
        let mut line: String = self.columns.iter().map(cell).collect();
        if self.is_overview {
            line.push_str(child(&pair.now.info));
        }
        line
    }

    /// Prints the totals row for several servers. Percentiles and ratios are not summed.
    fn sum(&self, fleet: &Fleet, out: &mut dyn Write) -> io::Result<()> {
        let mut line = format!("{:<1$} ", "all", name_width(fleet, 21));
        let all: Vec<SamplePair<'_>> = fleet.members.iter().filter_map(pair).collect();
        let datasets = one_per_dataset(&all, &fleet.members);
        for metric in &self.columns {
            let counted = if metric.column == "keys" { &datasets } else { &all };
            let known = counted.iter().filter_map(|pair| metric.of(pair).known());
            let sum = known.reduce(|a, b| a + b).filter(|_| metric.is_additive);
            line.push_str(&format!(
                "{:>1$} ",
                sum.map_or(String::new(), |sum| format_short(metric.unit, sum)),
                width(metric)
            ));
        }
        writeln!(out, "{}", line.trim_end())
    }

    fn paint(&self, colour: &str, text: &str) -> String {
        if self.screen.colour { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// Returns a server's latest sample with its previous one, or `None` if the server does not answer.
pub fn pair(member: &Member) -> Option<SamplePair<'_>> {
    Some(SamplePair { now: member.current()?, before: member.before.as_ref() })
}

/// Returns one server per distinct dataset: all masters, plus one replica for each master that is not monitored.
fn one_per_dataset<'a>(all: &[SamplePair<'a>], members: &[Member]) -> Vec<SamplePair<'a>> {
    let (replicas, mut chosen): (Vec<SamplePair<'a>>, Vec<SamplePair<'a>>) =
        all.iter().partition(|pair| pair.now.info.is("role", "slave"));
    // A sub-replica has a replication id of its own if the replica above it has accepted writes.
    let follows_member = |info: &Info| {
        let master = master_address(info).filter(|_| info.is("master_link_status", "up"));
        members.iter().any(|member| member.current().is_some() && Some(&member.name) == master.as_ref())
    };
    for replica in replicas.into_iter().filter(|replica| !follows_member(&replica.now.info)) {
        // Redis before 4.0 has no replication id. Such a replica is assumed to hold the same data as a server that is
        // already in `chosen`.
        let id = replica.now.info.text("master_replid");
        // Check `master_replid2` too: after a failover, a replica that has not reconnected yet still has the old id.
        let is_copy_of = |other: &SamplePair<'_>| {
            id.is_none_or(|id| other.now.info.is("master_replid", id) || other.now.info.is("master_replid2", id))
        };
        if !chosen.iter().any(is_copy_of) {
            chosen.push(replica);
        }
    }
    chosen
}

fn master_address(info: &Info) -> Option<String> {
    let (host, port) = (info.text("master_host")?.to_owned(), info.text("master_port")?.parse().ok()?);
    Some(Endpoint::Tcp { host, port }.to_string())
}

fn width(metric: &Metric) -> usize {
    let min = match metric.column {
        "us" | "sy" | "bcl" => 3,
        "cl" => 4,
        _ => 5,
    };
    metric.column.len().max(min)
}

fn name_width(fleet: &Fleet, max: usize) -> usize {
    let names = fleet.members.iter().map(|member| printable(member.name.as_bytes()).chars().count());
    names.max().unwrap_or(0).clamp(8, max)
}

/// Returns the problems of all servers, worst first.
fn all_problems(fleet: &Fleet) -> Vec<(String, Verdict)> {
    let of = |member: &Member| {
        current_problems(member).into_iter().map(|verdict| (member.name.clone(), verdict)).collect::<Vec<_>>()
    };
    let mut all: Vec<_> = fleet.members.iter().flat_map(of).collect();
    all.sort_by_key(|(_, verdict)| verdict.rank());
    all
}

fn worst(member: &Member) -> Level {
    current_problems(member).first().map_or(Level::Good, |verdict| verdict.level)
}

/// Returns the summary of a server: version, role, uptime, last save, AOF state and process id.
pub(crate) fn server_summary(info: &Info) -> String {
    let field = |name: &str| info.text(name).map(|text| printable(text.as_bytes()));
    let version = info.version().map(|text| printable(text.as_bytes())).unwrap_or_default();
    let role = match (field("role").as_deref(), info.replicas().count()) {
        (Some("slave"), _) => "replica".to_owned(),
        (Some(role), 0) => role.to_owned(),
        (Some(role), replicas) => format!("{role}+{replicas}"),
        (None, _) => "-".to_owned(),
    };
    let now = wall_us() as f64 / 1e6;
    let saved = info.number("rdb_last_save_time").filter(|at| *at > 0.0);
    let saved = saved.map_or("-".to_owned(), |at| format_span((now - at).max(0.0)));
    let up = info.number("uptime_in_seconds").map_or("-".to_owned(), format_span);
    let aof = if info.is("aof_enabled", "1") { "on" } else { "off" };
    let process = field("process_id").unwrap_or_default();
    format!("{version:<14} {role:<8} {up:>4} {saved:>5}  {aof:<4} {process}")
}

/// Returns what the server's child process is doing.
fn child(info: &Info) -> &'static str {
    match (info.is("rdb_bgsave_in_progress", "1"), info.is("aof_rewrite_in_progress", "1")) {
        (true, true) => "BGSAVE+AOF",
        (true, false) => "BGSAVE",
        (false, true) => "AOFREWRITE",
        (false, false) => "",
    }
}

/// Wraps `text` at spaces into lines of at most `width` characters. A longer word is not split.
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last_mut().expect("there is at least one line");
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
            lines.push(word.to_owned());
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_wrapped_at_spaces() {
        assert_eq!(wrapped("one two three", 7), ["one two", "three"]);
        assert_eq!(wrapped("immeasurable x", 5), ["immeasurable", "x"]);
        assert_eq!(wrapped("", 5), [""]);
    }

    #[test]
    fn column_lists_name_existing_metrics() {
        for name in BY_PRIORITY.iter().chain(OVERVIEW).chain(OPTIONAL) {
            assert!(Metric::from_name(name).is_some_and(|metric| metric.column == *name), "{name}");
        }
    }
}
