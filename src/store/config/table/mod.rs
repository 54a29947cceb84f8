//! The directive table, grouped by topic, and lookup by name.
//!
//! The directives are declared in `rows`, with the macros of this file. Parsing is in `directive`.
//!
//! Invariants: names and aliases are unique and lowercase. Each default survives formatting and parsing unchanged.
//!
//! Counterpart in C Redis: `static_configs[]`, `lookupConfig`.

use super::directive::{Directive, Flags};
use super::newer::canonical_name;

/// Generates `Config`, its `Default` impl and `GROUPS`. The module `rows` describes the format of a row.
macro_rules! directives {
    (
        $($title:literal {$(
            $(#[doc = $help:literal])+
            $field:ident: $type:ty = $default:expr
                => $syntax:ident($($argument:expr),+) $(.$modifier:ident($($value:expr)?))*;
        )+})+
        other_fields {$(
            $(#[$other_doc:meta])*
            $other:ident: $other_type:ty = $other_default:expr;
        )+}
    ) => {
        /// The server configuration, with one field per directive.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($($(#[doc = $help])+ pub $field: $type,)+)+
            $($(#[$other_doc])* pub $other: $other_type,)+
        }

        impl Default for Config {
            fn default() -> Config {
                Config {
                    $($($field: $default,)+)+
                    $($other: $other_default,)+
                }
            }
        }

        pub(super) static GROUPS: &[(&str, &[Directive])] = &[$(
            ($title, &[$(
                $syntax!($field, $($argument),+) $(.$modifier($($value)?))* .help(concat!($($help),+).trim_ascii()),
            )+]),
        )+];
    };
}

/// Defines a boolean directive (`yes` or `no`).
macro_rules! yes_no {
    ($field:ident, $name:expr) => {
        Directive::new($name, Kind::YesNo { get: |c| c.$field, put: |c, value| c.$field = value })
    };
}

/// Defines a numeric directive. The bounds must fit the field's type. The optional last argument is a `NumberFormat`.
macro_rules! number {
    ($field:ident, $name:expr, $min:expr, $max:expr) => {
        number!($field, $name, $min, $max, NumberFormat::Integer)
    };
    ($field:ident, $name:expr, $min:expr, $max:expr, $format:expr) => {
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
    ($field:ident, $name:expr) => {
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
    ($field:ident, $name:expr) => {
        Directive::new($name, Kind::Text { get: |c| &c.$field, put: |c, value| c.$field = value })
    };
}

/// Defines a binary-safe password directive.
macro_rules! secret {
    ($field:ident, $name:expr) => {
        Directive::new($name, Kind::Bytes { get: |c| &c.$field, put: |c, value| c.$field = value })
            .flags(Flags::SENSITIVE)
    };
}

/// Defines a directive whose parser and formatter are in `special`. They access the field themselves.
macro_rules! custom {
    ($field:ident, $name:expr, $kind:expr) => {
        Directive::new($name, $kind)
    };
}

mod checks;
mod rows;
pub(super) mod special;

pub use rows::Config;

/// Iterates over the topics and then the built-in modules, each with its name and its directives.
pub fn groups() -> impl Iterator<Item = (&'static str, &'static [Directive])> {
    let modules = super::module::all().map(|module| (module.name, module.directives));
    rows::GROUPS.iter().copied().chain(modules)
}

/// Returns an iterator over all directives, including those of the built-in modules.
pub fn table() -> impl Iterator<Item = &'static Directive> {
    groups().flat_map(|(_, directives)| directives)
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
