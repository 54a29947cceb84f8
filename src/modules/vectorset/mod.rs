//! Vector sets: named vectors with optional JSON attributes, searched by cosine similarity. See docs/vector-sets.md.
//!
//! Invariants: every command is deterministic, so writes are propagated unchanged.
//!
//! Counterpart in C Redis: `modules/vector-sets`.

mod attributes;
mod commands;
mod filter;
mod persistence;
mod quantization;
mod set;
mod similarity;
#[cfg(test)]
mod tests;

pub use filter::Filter;
use redstart_store::config::Directive;
use redstart_store::value::module::ModuleType;
use set::VectorSet;

use super::{Family, Module};

pub(super) const FAMILY: Family =
    Family { module: &MODULE, types: &[ModuleType::of::<VectorSet>()], commands: commands::ALL };

const MODULE: Module = Module {
    name: "vectorset",
    version: 1,
    files: &[],
    directives: &[Directive::module_yes_no("vset-force-single-threaded-execution", false)
        .help("No effect: one thread runs all commands.")],
    arguments: &[],
};
