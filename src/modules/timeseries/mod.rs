//! Time series and the TS.* commands. See docs/time-series.md.
//!
//! | files | contents |
//! |---|---|
//! | `gorilla`, `chunk`, `samples` | the storage of samples |
//! | `series`, `settings`, `persistence` | the value, its options and directives, and its RDB encoding |
//! | `aggregator`, `rule`, `query` | aggregation, compaction rules and range queries |
//! | `labels`, `index` | labels, and finding series by them |
//! | `commands/` | the command handlers |
//!
//! Invariants: timestamps are at most `i64::MAX`. The effect of a propagated command depends neither on the clock nor
//! on directives. A compaction rule has an effect only while its destination names the rule's series as its source.
//!
//! Counterpart in C Redis: the RedisTimeSeries module.

mod aggregator;
mod chunk;
mod commands;
mod gorilla;
mod index;
mod labels;
mod persistence;
mod query;
mod rule;
mod samples;
mod series;
mod settings;
#[cfg(test)]
mod tests;

pub(crate) use commands::multi;
pub use index::LabelIndex;

use redstart_store::value::module::ModuleType;

use super::Family;

pub(super) const FAMILY: Family =
    Family { module: &settings::MODULE, types: &[ModuleType::of::<series::Series>()], commands: commands::ALL };

/// The largest timestamp, because replies show timestamps as signed integers.
const MAX_TIME: u64 = i64::MAX as u64;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sample {
    time: u64,
    value: f64,
}

impl Sample {
    fn is_number(&self) -> bool {
        !self.value.is_nan()
    }
}

/// The order in which samples are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Forward,
    Reverse,
}

/// Returns the item that `table` lists under `name`, ignoring case.
fn find_by_name<T: Copy>(table: &[(&str, T)], name: &[u8]) -> Option<T> {
    table.iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(_, item)| *item)
}
