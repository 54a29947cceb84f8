//! The directive table, grouped by topic, and lookup by name.
//!
//! Each entry has a parameter's name, alias, flags, bounds and field accessors. Parsing is in `directive`.
//!
//! Invariants: names and aliases are unique and lowercase. Each default survives formatting and parsing unchanged.
//!
//! Counterpart in C Redis: `static_configs[]`, `lookupConfig`.

use super::directive::{Directive, Flags};
use super::newer::canonical_name;

/// Defines a boolean directive (`yes` or `no`).
macro_rules! yes_no {
    ($name:literal, $field:ident) => {
        Directive::new($name, Kind::YesNo { get: |c| c.$field, put: |c, value| c.$field = value })
    };
}

/// Defines a numeric directive. The bounds must fit the field's type. The optional last argument is a `NumberFormat`.
macro_rules! number {
    ($name:literal, $field:ident, $min:expr, $max:expr) => {
        number!($name, $field, $min, $max, NumberFormat::Integer)
    };
    ($name:literal, $field:ident, $min:expr, $max:expr, $format:expr) => {
        Directive::new(
            $name,
            Kind::Number {
                get: |c| c.$field as i128,
                put: |c, value| c.$field = value.try_into().expect("the bounds lie within the field's type"),
                min: $min as i128,
                max: $max as i128,
                format: $format,
            },
        )
    };
}

/// Defines a directive whose value is one of a fixed list of names.
macro_rules! choice {
    ($name:literal, $field:ident) => {
        Directive::new(
            $name,
            Kind::Choice {
                get: |c| c.$field.name(),
                put: |c, word| Choice::parse(word).map(|value| c.$field = value).is_some(),
                names: |c| Choice::names_like(c.$field),
            },
        )
    };
}

/// Defines a UTF-8 string directive. An empty string means unset.
macro_rules! text {
    ($name:literal, $field:ident) => {
        Directive::new($name, Kind::Text { get: |c| &c.$field, put: |c, value| c.$field = value })
    };
}

/// Defines a binary-safe password directive.
macro_rules! secret {
    ($name:literal, $field:ident) => {
        Directive::new($name, Kind::Bytes { get: |c| &c.$field, put: |c, value| c.$field = value })
            .flags(Flags::SENSITIVE)
    };
}

mod access;
mod checks;
mod cluster;
mod diagnostics;
mod memory;
mod network;
mod persistence;
mod process;
mod replication;
pub(super) mod special;

const GROUPS: [&[Directive]; 8] = [
    network::DIRECTIVES,
    process::DIRECTIVES,
    access::DIRECTIVES,
    memory::DIRECTIVES,
    diagnostics::DIRECTIVES,
    persistence::DIRECTIVES,
    replication::DIRECTIVES,
    cluster::DIRECTIVES,
];

/// Returns an iterator over all directives, including those of the built-in modules.
pub fn table() -> impl Iterator<Item = &'static Directive> {
    static TABLE: [&[Directive]; 8] = GROUPS;
    TABLE.iter().copied().flatten().chain(crate::config::module::directives())
}

/// Looks up a directive by its name, its alias or its name in a newer Redis or Valkey release, ignoring case.
pub fn lookup(name: &[u8]) -> Option<&'static Directive> {
    let name = canonical_name(name);
    table().find(|directive| directive.matches_name(name))
}

/// Returns true if the value of the directive `name` must be redacted. This includes TLS key passphrases, which Redis
/// 7.0.15 does not redact.
pub fn is_secret(name: &[u8]) -> bool {
    lookup(name).is_some_and(|directive| directive.has(Flags::SENSITIVE) || directive.name.ends_with("-pass"))
}

#[cfg(test)]
mod tests;
