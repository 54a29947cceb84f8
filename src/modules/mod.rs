//! The built-in equivalents of Redis modules: value types with their commands, one directory per family.
//!
//! [`FAMILIES`] is the only list of them. The tables below are extracted from it at compile time, so a program that
//! reads the types or the command specifications does not link the handlers. See docs/internals/modules.md.
//!
//! Invariants: as in `command`, code in this module has no access to the server, connections or other clients.
//!
//! Counterpart in C Redis: `module.c`, and the `RedisModule_OnLoad` function of each module.

pub(crate) mod builtin;
pub mod context;
pub mod json;
pub(crate) mod loading;
mod probabilistic;
pub mod search;
pub mod state;
pub mod timeseries;
pub mod vectorset;

use self::context::ContextCommand;
use crate::command::spec::DataCommand;
use crate::config::Directive;
use crate::keyspace::Keyspace;
use crate::value::module::{AuxType, ModuleType};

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

/// A Redis module as clients and configuration files know it.
#[derive(Debug)]
pub(crate) struct Module {
    /// The name in MODULE LIST, HELLO and INFO.
    pub name: &'static str,
    /// The reported version: major * 10000 + minor * 100 + patch.
    pub version: u32,
    /// The file names that `loadmodule` accepts for this module.
    pub files: &'static [&'static str],
    pub directives: &'static [Directive],
    /// The `loadmodule` arguments that take a value, each with the directive that it sets.
    pub arguments: &'static [(&'static str, Directive)],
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
pub(crate) static TYPES: [&[ModuleType]; FAMILIES.len()] = of_each_family!(types, [].as_slice());
/// The records of RDB files that belong to no key.
pub(crate) static AUX_TYPES: &[AuxType] = search::persistence::AUX_TYPES;
static MODULES: [&Module; FAMILIES.len()] = of_each_family!(module, &builtin::JSON);

/// Iterates over the built-in modules, each once.
pub(crate) fn all() -> impl Iterator<Item = &'static Module> {
    let is_first = |(i, module): &(usize, &Module)| MODULES[..*i].iter().all(|earlier| earlier.name != module.name);
    MODULES.iter().copied().enumerate().filter(is_first).map(|(_, module)| module)
}

/// Returns the module that provides the command with this full name, or `None` for a core command.
pub(crate) fn of_command(name: &str) -> Option<&'static Module> {
    if let Some(list) = CONTEXT_COMMANDS.iter().position(|list| list.iter().any(|command| command.spec.name == name)) {
        return Some(CONTEXT_MODULES[list]);
    }
    let family = COMMANDS.iter().position(|commands| commands.iter().any(|command| command.spec.name == name))?;
    Some(MODULES[family])
}

/// Iterates over the directives of all modules.
pub(crate) fn directives() -> impl Iterator<Item = &'static Directive> {
    all().flat_map(|module| module.directives)
}

/// Returns the current value of a directive that was declared with `Directive::module_integer`.
pub(crate) fn integer(ks: &Keyspace, directive: &Directive) -> u32 {
    directive.module_value(&ks.settings.module_values) as u32
}

/// Returns the current value of a directive that was declared with `Directive::module_fraction`.
pub(crate) fn fraction(ks: &Keyspace, directive: &Directive) -> f64 {
    directive.module_value(&ks.settings.module_values)
}

/// Returns the current value of a directive that was declared with `Directive::module_text`.
pub(crate) fn text<'a>(ks: &'a Keyspace, directive: &Directive) -> &'a str {
    directive.module_text_value(&ks.settings.module_texts)
}
