//! The Top-K sketch and the TOPK commands.
//!
//! Counterpart in C Redis: `topk.c` and `rm_topk.c` in RedisBloom.

mod commands;
mod persistence;
mod sketch;
#[cfg(test)]
mod tests;

use crate::modules::{Family, builtin};
use crate::value::module::ModuleType;

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<sketch::TopK>()], commands: commands::ALL };
