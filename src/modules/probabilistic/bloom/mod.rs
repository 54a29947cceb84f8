//! The Bloom filter and the BF commands.
//!
//! Counterpart in C Redis: `sb.c`, `bloom.c` and the first half of `rebloom.c` in RedisBloom.

mod commands;
mod filter;
mod persistence;
#[cfg(test)]
mod tests;

use redstart_store::value::module::ModuleType;

use crate::{Family, builtin};

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<filter::BloomFilter>()], commands: commands::ALL };
