//! The output formats of `--changes`, and its `--pattern`.
//!
//! Invariants: text has no character that controls the terminal. A transaction is printed whole or not at all.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, StdoutLock, Write};

use redstart_base::escape::Charset;
use redstart_base::glob::{self, Case};
use redstart_base::resp::{Argv, encode};
use redstart_os::sys::terminal;
use redstart_store::call::Args;
use redstart_store::spec::{Spec, extract_keys};

use super::local_time;
use crate::exec::registry::Registry;

const UNKNOWN_TIME: &str = "unknown time";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum ChangesFormat {
    /// One line for each command.
    #[default]
    Text,
    /// One line for each second, database and command name.
    Counts,
    /// Requests, for `redis-cli --pipe` or for appending to a snapshot.
    Resp,
}

#[derive(Default)]
struct Count {
    calls: usize,
    keys: usize,
}

pub(super) struct Printer<'a> {
    registry: &'a Registry,
    format: ChangesFormat,
    pattern: Option<&'a [u8]>,
    charset: Charset,
    out: BufWriter<StdoutLock<'static>>,
    time: Option<i64>,
    time_text: String,
    /// The commands of the second `time`, by database and name.
    counts: BTreeMap<(u64, String), Count>,
    /// The database that the printed requests have selected.
    selected_db: Option<u64>,
}

impl<'a> Printer<'a> {
    pub fn new(registry: &'a Registry, format: ChangesFormat, pattern: Option<&'a [u8]>) -> Printer<'a> {
        Printer {
            registry,
            format,
            pattern,
            charset: if terminal::is_utf8() { Charset::Utf8 } else { Charset::Ascii },
            out: BufWriter::new(io::stdout().lock()),
            time: None,
            time_text: UNKNOWN_TIME.to_owned(),
            counts: BTreeMap::new(),
            selected_db: None,
        }
    }

    /// Prints an execution unit, which is a command or a transaction. Each command comes with its database.
    pub fn print(&mut self, time: Option<i64>, unit: &[(u64, Argv)]) -> io::Result<()> {
        if !unit.iter().any(|(_, argv)| self.is_selected(Args::of(argv))) {
            return Ok(());
        }
        if time != self.time {
            self.write_counts()?;
            self.time = time;
            self.time_text = time.map_or(UNKNOWN_TIME.to_owned(), |time| local_time(time).to_string());
        }
        for (db, argv) in unit {
            match self.format {
                ChangesFormat::Text => self.write_text(*db, Args::of(argv))?,
                ChangesFormat::Counts => self.count(*db, Args::of(argv)),
                ChangesFormat::Resp => self.write_request(*db, Args::of(argv))?,
            }
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.write_counts()?;
        self.out.flush()
    }

    fn spec(&self, args: Args<'_>) -> Option<&'static Spec> {
        let spec = self.registry.entry(self.registry.lookup(args).ok()?).spec;
        spec.arity_fits(args.len()).then_some(spec)
    }

    fn is_selected(&self, args: Args<'_>) -> bool {
        if self.pattern.is_none() {
            return true;
        }
        match self.spec(args).map(|spec| spec.name) {
            // These commands may change matching keys without naming them, so the user must see them.
            Some("flushall" | "flushdb" | "swapdb") | None => self.format != ChangesFormat::Resp,
            Some(_) => self.count_matching_keys(args) > 0,
        }
    }

    fn count_matching_keys(&self, args: Args<'_>) -> usize {
        let matches =
            |key| self.pattern.is_none_or(|pattern| pattern == b"*" || glob::matches(pattern, key, Case::Sensitive));
        let keys = self.spec(args).map(|spec| extract_keys(spec, args)).unwrap_or_default();
        keys.iter().filter(|(at, _)| matches(args.get(*at))).count()
    }

    fn write_text(&mut self, db: u64, args: Args<'_>) -> io::Result<()> {
        let mut line = format!("{} db {db} {}", self.time_text, command_name(args)).into_bytes();
        for argument in args.from(1) {
            line.push(b' ');
            self.charset.quote(&mut line, argument);
        }
        line.push(b'\n');
        self.out.write_all(&line)
    }

    fn write_request(&mut self, db: u64, args: Args<'_>) -> io::Result<()> {
        let mut request = Vec::new();
        if self.selected_db.replace(db) != Some(db) {
            encode::request(&mut request, [b"SELECT", db.to_string().as_bytes()].into_iter());
        }
        encode::request(&mut request, args.iter());
        self.out.write_all(&request)
    }

    fn count(&mut self, db: u64, args: Args<'_>) {
        let is_delimiter = self.spec(args).is_some_and(|spec| matches!(spec.name, "multi" | "exec"));
        if self.is_selected(args) && !is_delimiter {
            let keys = self.count_matching_keys(args);
            let count = self.counts.entry((db, command_name(args))).or_default();
            count.calls += 1;
            count.keys += keys;
        }
    }

    fn write_counts(&mut self) -> io::Result<()> {
        for ((db, name), Count { calls, keys }) in std::mem::take(&mut self.counts) {
            writeln!(self.out, "{} db {db} {name:<12} {calls:>8} calls {keys:>8} keys", self.time_text)?;
        }
        Ok(())
    }
}

fn command_name(args: Args<'_>) -> String {
    args.get(0).to_ascii_uppercase().escape_ascii().to_string()
}
