//! The Count-min sketch and the CMS commands.
//!
//! Counterpart in C Redis: `cms.c` and `rm_cms.c` in RedisBloom.

mod commands;
mod persistence;
mod sketch;
#[cfg(test)]
mod tests;

use crate::modules::{Family, builtin};
use crate::value::module::ModuleType;

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<sketch::CountMinSketch>()], commands: commands::ALL };
