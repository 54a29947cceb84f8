//! FT.AGGREGATE: turns the documents that match a query into rows, and transforms, groups and sorts the rows.
//!
//! `request` parses the arguments into steps, `plan` resolves their property names, and `pipeline` runs the plan. `cluster`
//! divides a plan among the masters of a cluster. `hybrid` runs a plan on the results of FT.HYBRID.
//!
//! Invariants: the time and the memory that a request takes are bounded; see `limits`.
//!
//! Counterpart in RediSearch: `AREQ`.

mod cluster;
mod commands;
mod cursors;
mod expr;
mod group;
pub(super) mod hybrid;
mod limits;
mod pipeline;
mod plan;
mod reducers;
mod remote_cursor;
mod request;
mod sort;
mod source;
#[cfg(test)]
mod tests;
mod value;

pub(super) use self::commands::{COMMANDS, OpenCursors, aggregate};
pub use self::expr::Expression;
pub use self::limits::Meter;
pub(super) use self::source::FieldReader;
pub use self::value::Value;

/// The values of a document or a group, at the positions that the plan has assigned.
type Row = Vec<Value>;

/// Returns the approximate memory usage of a row in bytes.
fn row_memory(row: &[Value]) -> usize {
    size_of::<Row>() + row.iter().map(Value::memory).sum::<usize>()
}
