//! The Cuckoo filter and the CF commands.
//!
//! Counterpart in C Redis: `cuckoo.c`, `cf.c` and the second half of `rebloom.c` in RedisBloom.

mod commands;
mod filter;
mod persistence;
#[cfg(test)]
mod tests;

use redstart_store::value::module::ModuleType;

use crate::{Family, builtin};

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<filter::CuckooFilter>()], commands: commands::ALL };
