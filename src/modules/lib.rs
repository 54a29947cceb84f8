//! The built-in equivalents of Redis modules: value types with their commands, one directory per family.
//!
//! [`FAMILIES`] is the only list of them. The tables below are extracted from it at compile time, so a program that
//! reads the types or the command specifications does not link the handlers. Start with
//! docs/internals/modules.md and `probabilistic::bloom`.
//!
//! This crate uses no clock, socket, file or thread, and has no access to the server or its clients.
//!
//! Counterpart in C Redis: `module.c`, and the `RedisModule_OnLoad` function of each module.

pub(crate) mod builtin;
mod bytes;
mod configured;
pub mod context;
pub mod json;
mod probabilistic;
#[cfg(test)]
#[path = "../../tests/common/samples.rs"]
mod samples;
mod search;
pub mod shards;
pub mod state;
pub(crate) mod timeseries;
mod vector;
pub mod vectorset;

pub use search::catalog::MARKER as SEARCH_VERSION_MARKER;

use redstart_store::command::spec::DataCommand;
use redstart_store::config;
use redstart_store::config::module::Module;
use redstart_store::value;
use redstart_store::value::module::{AuxType, ModuleType};

use self::context::ContextCommand;

/// The parts of `search` that the fuzz targets call. The server reaches search only through `state` and `context`.
pub mod search_fuzzing {
    pub use crate::search::aggregate::{Expression, Meter, Value};
    pub use crate::search::fuzzing::{check_definitions, check_query};
}

/// All families, in the order in which their modules and commands are listed.
#[rustfmt::skip]
const FAMILIES: &[Family] = &[
    json::FAMILY,
    probabilistic::bloom::FAMILY,
    probabilistic::cuckoo::FAMILY,
    probabilistic::count_min::FAMILY,
    probabilistic::top_k::FAMILY,
    probabilistic::tdigest::FAMILY,
    search::FAMILY,
    timeseries::FAMILY,
    vectorset::FAMILY,
];

/// A group of commands and the value types that they work on.
pub(crate) struct Family {
    /// The Redis module that provides the family. Several families can share a module.
    pub module: &'static Module,
    pub types: &'static [ModuleType],
    pub commands: &'static [DataCommand],
}

/// Builds an array of one field of every family. `$empty` is any value of the field's type.
macro_rules! of_each_family {
    ($field:ident, $empty:expr) => {{
        let (mut all, mut i) = ([$empty; FAMILIES.len()], 0);
        while i < FAMILIES.len() {
            all[i] = FAMILIES[i].$field;
            i += 1;
        }
        all
    }};
}

/// The data commands of each family.
pub const COMMANDS: [&[DataCommand]; FAMILIES.len()] = of_each_family!(commands, [].as_slice());
/// The commands that need the [`state::State`], for each of the modules that have a part in it.
pub const CONTEXT_COMMANDS: [&[ContextCommand]; 2] = [search::commands::ALL, timeseries::multi::COMMANDS];
/// The module of each list in [`CONTEXT_COMMANDS`].
const CONTEXT_MODULES: [&Module; CONTEXT_COMMANDS.len()] = [search::FAMILY.module, timeseries::FAMILY.module];
/// The value types of each family.
static TYPES: [&[ModuleType]; FAMILIES.len()] = of_each_family!(types, [].as_slice());
/// The records of RDB files that belong to no key.
static AUX_TYPES: &[AuxType] = search::persistence::AUX_TYPES;
static MODULES: [&Module; FAMILIES.len()] = of_each_family!(module, &builtin::JSON);

/// Makes the types and the directives known to the lower layers, which read files and configurations. A program that
/// does either must call this first. Further calls have no effect.
pub fn register() {
    value::module::register(&TYPES, AUX_TYPES);
    config::module::register(&MODULES);
}

/// Returns the module that provides the command with this full name, or `None` for a core command.
pub fn of_command(name: &str) -> Option<&'static Module> {
    if let Some(list) = CONTEXT_COMMANDS.iter().position(|list| list.iter().any(|command| command.spec.name == name)) {
        return Some(CONTEXT_MODULES[list]);
    }
    let family = COMMANDS.iter().position(|commands| commands.iter().any(|command| command.spec.name == name))?;
    Some(MODULES[family])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_names_fit_in_an_rdb_type_id() {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        for ModuleType { name, .. } in TYPES.iter().copied().flatten() {
            assert!(name.len() == 9 && name.bytes().all(is_allowed), "{name}");
        }
    }
}
