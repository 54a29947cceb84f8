//! The t-digest and the TDIGEST commands.
//!
//! Counterpart in C Redis: `tdigest.c` and `rm_tdigest.c` in RedisBloom.

mod commands;
mod digest;
mod distribution;
mod persistence;
mod span;
#[cfg(test)]
mod tests;

use redstart_store::value::module::ModuleType;

use crate::{Family, builtin};

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<digest::TDigest>()], commands: commands::ALL };
