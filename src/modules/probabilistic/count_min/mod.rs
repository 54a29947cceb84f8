//! The Count-min sketch and the CMS commands.
//!
//! Counterpart in C Redis: `cms.c` and `rm_cms.c` in RedisBloom.

mod commands;
mod persistence;
mod sketch;
#[cfg(test)]
mod tests;

use redstart_store::value::module::ModuleType;

use crate::{Family, builtin};

pub(crate) const FAMILY: Family =
    Family { module: &builtin::BLOOM, types: &[ModuleType::of::<sketch::CountMinSketch>()], commands: commands::ALL };
