//! The Top-K sketch and the TOPK commands.
//!
//! Counterpart in C Redis: `topk.c` and `rm_topk.c` in RedisBloom.

mod commands;
mod persistence;
mod positions;
mod sketch;
#[cfg(test)]
mod tests;

use redstart_store::value::module::ModuleType;

use crate::{Family, builtin};

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<sketch::TopK>()], commands: commands::ALL };
