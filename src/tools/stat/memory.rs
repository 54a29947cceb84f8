//! `Breakdown`: what uses the memory of a server or of several, for `redis-stat keys` and the dashboard.
//!
//! INFO gives the parts, such as the keys and the search indexes. A `Survey` divides the keys by prefix.
//!
//! Invariants: the rows add up to the total. Memory that the survey does not explain has its own row, and is never
//! spread over the prefixes. Replicated data counts once.

mod groups;
mod patterns;
mod probe;
mod survey;
pub mod text;

use redstart_base::escape::Charset;
use redstart_store::metrics::memory::{Part, Parts, SEARCH_INDEXES_FIELD};

use super::info::Info;
use super::metrics::{Unit, format_short};
use super::sample::{Connection, string_reply};
use groups::{Groups, Name, Tally};
pub use survey::{Effort, Survey};

const PREFIX_ROWS_MAX: usize = 24;
/// Unexplained memory is worth a search and a note if it is more than this share of `used_memory`.
const NOTABLE_SHARE: f64 = 0.02;
/// Below this size for each server, its own small allocations can be the unexplained memory.
const NOTABLE_BYTES: f64 = 1e6;
/// A sampled collection keeps at least this share of its reported size, so that its row stays visible.
const SAMPLED_SHARE_MIN: f64 = 0.01;

/// Returns `INFO all` with the size of the search indexes, which Redis reports only in `INFO search`.
pub fn query_info(conn: &mut Connection) -> Result<Info, String> {
    let mut text = string_reply(&conn.call(&[b"INFO", b"all"])?)?;
    let has = |words: &str| memchr::memmem::find(&text, words.as_bytes()).is_some();
    if has("module:name=search,") && !has(SEARCH_INDEXES_FIELD) {
        let search = Info::parse(&string_reply(&conn.call(&[b"INFO", b"search"])?).unwrap_or_default());
        if let Some(bytes) = search.number("search_used_memory_indexes") {
            text.extend_from_slice(format!("\r\n{SEARCH_INDEXES_FIELD}:{bytes}\r\n").as_bytes());
        }
    }
    Ok(Info::parse(&text))
}

/// Selects the servers that count in a total: each master, and one replica in place of a master that is not among them.
/// `describe` returns a server's address and INFO.
pub fn without_copies<T>(mut servers: Vec<T>, describe: impl Fn(&T) -> (&str, &Info)) -> Vec<T> {
    servers.retain(|server| describe(server).1.text("sentinel_masters").is_none());
    servers.sort_by_key(|server| describe(server).1.is("role", "slave"));
    let mut counted: Vec<T> = Vec::new();
    for server in servers {
        let info = describe(&server).1;
        let master =
            info.text("master_host").zip(info.text("master_port")).map(|(host, port)| format!("{host}:{port}"));
        let has_same_data = |other: &T| {
            let (address, theirs) = describe(other);
            master.as_deref() == Some(address)
                || info.text("master_replid").is_some_and(|id| theirs.is("master_replid", id))
        };
        if !info.is("role", "slave") || !counted.iter().any(has_same_data) {
            counted.push(server);
        }
    }
    counted
}

pub struct Row {
    pub name: String,
    pub bytes: f64,
    pub is_estimate: bool,
    /// Set for a row of keys with one prefix.
    pub keys: Option<KeyFigures>,
}

pub struct KeyFigures {
    pub count: f64,
    pub percent_without_ttl: f64,
    /// The types, by descending memory.
    pub types: Vec<String>,
    /// The numbers of the databases, or nothing if all keys are in database 0.
    pub databases: Vec<u32>,
    /// Twice the standard error of the bytes, in percent, if they come from a sample.
    pub margin_percent: Option<f64>,
}

impl Row {
    fn new(name: &str, bytes: f64, is_estimate: bool) -> Row {
        Row { name: name.to_owned(), bytes, is_estimate, keys: None }
    }

    fn of_keys((name, tally): (Name, Tally)) -> Row {
        let name = match name {
            Name::Pattern(pattern) => pattern_text(&pattern),
            Name::Others(prefix) if prefix.is_empty() => "other keys".to_owned(),
            Name::Others(prefix) => format!("other {}", pattern_text(&[&prefix[..], b"*"].concat())),
        };
        let mut types: Vec<_> = tally.bytes_by_type.into_iter().collect();
        types.sort_by(|a, b| b.1.total_cmp(&a.1));
        let percent = |bytes: f64| bytes / tally.bytes.max(1.0) * 100.0;
        let has_other_database = tally.databases.iter().any(|number| *number != 0);
        let keys = KeyFigures {
            count: tally.keys.round(),
            percent_without_ttl: percent(tally.bytes_without_ttl),
            types: types.into_iter().map(|(kind, _)| crate::printable(kind.as_bytes())).collect(),
            databases: tally.databases.into_iter().filter(|_| has_other_database).collect(),
            margin_percent: (tally.variance > 0.0).then(|| percent(2.0 * tally.variance.sqrt()).ceil()),
        };
        Row { name, bytes: tally.bytes, is_estimate: tally.is_estimate, keys: Some(keys) }
    }
}

/// Returns a pattern for display. It is quoted if it has a space or an escape, so it never looks like another row's name.
fn pattern_text(pattern: &[u8]) -> String {
    let quoted = Charset::Utf8.quoted(pattern);
    let is_plain = !pattern.is_empty() && !quoted.contains(['\\', ' ']);
    if is_plain { quoted[1..quoted.len() - 1].to_owned() } else { quoted }
}

pub struct Breakdown {
    pub total: f64,
    /// `used_memory`.
    pub used: f64,
    /// The parts of the total, largest first.
    pub parts: Vec<Row>,
    /// The rows that add up to the part "keys". Empty without a survey.
    pub prefixes: Vec<Row>,
    /// The largest of the measured keys.
    pub largest: Vec<probe::Key>,
    /// Sentences on how the keys were measured, and on what may have been missed.
    pub notes: Vec<String>,
}

impl Breakdown {
    /// Adds up servers, each given by its INFO and its survey. The keys of a server without a survey get one row.
    pub fn of<'a>(servers: impl IntoIterator<Item = (&'a Info, Option<&'a Survey>)>) -> Breakdown {
        let (mut parts, mut sum, mut unsurveyed) = (Parts::default(), None::<Survey>, 0.0);
        let mut notable = 0.0;
        for (info, survey) in servers {
            notable += NOTABLE_BYTES;
            let own = Parts::of(info);
            parts.add(&own);
            match survey {
                Some(survey) => sum.get_or_insert_default().add(survey.clone()),
                None => unsurveyed += own.bytes(Part::Keys),
            }
        }
        let row = |part: Part| Row::new(part.name(), parts.bytes(part), part == Part::SearchIndexes);
        let mut rows: Vec<Row> = Part::ALL.into_iter().map(row).filter(|row| row.bytes > 0.0).collect();
        rows.sort_by(|a, b| b.bytes.total_cmp(&a.bytes));
        let (prefixes, largest, notes) = (Vec::new(), Vec::new(), Vec::new());
        let mut breakdown =
            Breakdown { total: parts.total(), used: parts.used(), parts: rows, prefixes, largest, notes };
        if let Some(survey) = sum.filter(|survey| survey.keys > 0) {
            breakdown.divide_keys(survey, parts.bytes(Part::Keys) - unsurveyed, notable);
            let missing = Row::new("keys of servers that were not measured", unsurveyed, false);
            breakdown.prefixes.extend((unsurveyed > 0.0).then_some(missing));
        }
        breakdown
    }

    /// Shrinks `groups` to `bytes`. The sample or MEMORY USAGE has overestimated them, or keys have grown since INFO.
    fn remove_excess(&mut self, groups: &mut Groups, bytes: f64, notable: f64) {
        let excess = groups.bytes() - bytes;
        let sampled: f64 = groups.0.values().map(|tally| tally.sampled_bytes).sum();
        let intro = format!("The sizes of the keys exceed their memory by {}", format_short(Unit::Bytes, excess));
        // Collections that are too small to explain most of the excess would vanish, although they may be correct.
        if excess > bytes * NOTABLE_SHARE && sampled > excess / 2.0 {
            let share = (excess / sampled).min(1.0 - SAMPLED_SHARE_MIN);
            for tally in groups.0.values_mut().filter(|tally| tally.sampled_bytes > 0.0) {
                tally.scale_bytes(1.0 - share * tally.sampled_bytes / tally.bytes);
                tally.is_estimate = true;
            }
            self.notes.push(format!(
                "{intro}. The server estimates a large collection from a few elements, so the rows with such \
                 collections were reduced. redis-stat keys --exact measures all elements."
            ));
        } else if excess > notable.max(bytes * NOTABLE_SHARE) {
            self.notes.push(format!("{intro}, so all prefixes were reduced. Keys may have grown in the meantime."));
        }
        let surveyed = groups.bytes();
        for tally in groups.0.values_mut() {
            tally.scale_bytes(bytes / surveyed.max(1.0));
            tally.is_estimate |= surveyed > bytes * (1.0 + NOTABLE_SHARE);
        }
    }

    /// Divides `bytes`, the memory of the surveyed keys according to INFO. A rest below `notable` gets no note.
    fn divide_keys(&mut self, mut survey: Survey, bytes: f64, notable: f64) {
        self.notes.push(method(&survey));
        survey.groups.collapse();
        survey.groups.reduce(PREFIX_ROWS_MAX);
        let surveyed = survey.groups.bytes();
        if surveyed > bytes {
            self.remove_excess(&mut survey.groups, bytes, notable);
        }
        self.prefixes = survey.groups.into_ranked().into_iter().map(Row::of_keys).collect();
        self.largest = survey.largest;
        let rest = (bytes - surveyed).max(0.0);
        let tables = survey.tables.min(rest);
        let rows = [Row::new("hash tables of the keys", tables, true), Row::new("not attributed", rest - tables, true)];
        self.prefixes.extend(rows.into_iter().filter(|row| row.bytes >= 1.0));
        if rest - tables > notable.max(self.used * NOTABLE_SHARE) {
            let cause = if survey.measured < survey.keys {
                "It can be overhead of tables and indexes, or a few large keys that were not measured. \
                 redis-stat keys --exact measures all."
            } else {
                "The server reports it for no key. It can be overhead of tables and indexes, or keys being freed."
            };
            self.notes.push(format!("{} is not attributed. {cause}", format_short(Unit::Bytes, rest - tables)));
        }
    }
}

/// Says how many keys a survey has covered.
fn method(survey: &Survey) -> String {
    let [keys, listed, measured] =
        [survey.keys, survey.listed, survey.measured].map(|n| format_short(Unit::Count, n as f64));
    if survey.measured >= survey.keys {
        format!("All {keys} keys were measured.")
    } else if survey.listed >= survey.keys {
        format!("{measured} of {keys} keys were measured: a random sample, and all keys of rare or uneven prefixes.")
    } else {
        format!(
            "{measured} of {keys} keys were measured. The search for rare prefixes ran out of time after {listed} names, \
             so a prefix of a few large keys may be missing."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(fields: &str) -> Info {
        Info::parse(fields.replace(' ', "\n").as_bytes())
    }

    fn survey(bytes: u64) -> Survey {
        let key = probe::Key { database: 0, name: Vec::new(), kind: "set".to_owned(), bytes, has_ttl: false };
        let mut survey = Survey { keys: 100, listed: 100, measured: 1, tables: 1e6, ..Survey::default() };
        survey.groups.add(Name::Pattern(b"a:*".to_vec()), Tally::of(&key));
        survey
    }

    #[test]
    fn breakdown_adds_up_whether_the_survey_is_too_low_or_too_high() {
        let info = info("used_memory:12000000 used_memory_rss:15000000 mem_search_indexes:2000000");
        let sum = |rows: &[Row]| rows.iter().map(|row| row.bytes).sum::<f64>().round();
        let low = Breakdown::of([(&info, Some(&survey(6_000_000))), (&info, None)]);
        assert_eq!((low.total, sum(&low.parts)), (30e6, 30e6));
        assert_eq!(low.prefixes.iter().map(|row| row.bytes).collect::<Vec<_>>(), [6e6, 1e6, 3e6, 10e6]);
        assert!(low.notes[1].contains("is not attributed") && low.notes[1].contains("--exact"));
        let high = Breakdown::of([(&info, Some(&survey(11_000_000)))]);
        assert!(sum(&high.prefixes) == 10e6 && high.prefixes[0].is_estimate);
    }

    #[test]
    fn breakdown_takes_an_excess_from_the_sampled_collections() {
        let mut survey = survey(80_000_000);
        let key = probe::Key { database: 0, name: Vec::new(), kind: "string".into(), bytes: 7_000_000, has_ttl: false };
        survey.groups.add(Name::Pattern(b"session:*".to_vec()), Tally::of(&key));
        let breakdown = Breakdown::of([(&info("used_memory:10000000"), Some(&survey))]);
        let rows: Vec<_> = breakdown.prefixes.iter().map(|row| (row.bytes.round(), row.is_estimate)).collect();
        assert_eq!(rows, [(7e6, false), (3e6, true)]);
        assert!(breakdown.notes[1].contains("--exact"));
    }

    #[test]
    fn breakdown_counts_each_dataset_once() {
        let servers = [
            ("copy", "role:slave master_replid:a"),
            ("h:1", "role:master master_replid:a"),
            ("syncing", "role:slave master_replid:x master_host:h master_port:1"),
            ("orphan", "role:slave master_replid:b"),
            ("second orphan", "role:slave master_replid:b"),
            ("sentinel", "sentinel_masters:1"),
        ];
        let servers = servers.map(|(name, fields)| (name, info(fields))).to_vec();
        let counted = without_copies(servers, |(name, info)| (name, info));
        assert_eq!(counted.iter().map(|(name, _)| *name).collect::<Vec<_>>(), ["h:1", "orphan"]);
    }
}
