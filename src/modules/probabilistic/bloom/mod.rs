//! The Bloom filter and the BF commands.
//!
//! Counterpart in C Redis: `sb.c`, `bloom.c` and the first half of `rebloom.c` in RedisBloom.

mod commands;
mod filter;
mod persistence;
#[cfg(test)]
mod tests;

use crate::modules::{Family, builtin};
use crate::value::module::ModuleType;

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<filter::BloomFilter>()], commands: commands::ALL };
