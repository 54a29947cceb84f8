//! Configuration: the parameters, the directive table, the file parser and the pre-start checks.
//!
//! Converts text (files, standard input, arguments, CONFIG SET) to a typed `Config` and back, with the names, bounds
//! and error messages of Redis 7.0.15. All errors are reported, not only the first. This module performs no I/O: the
//! caller reads the files, resolves `include` lines through a callback and applies changes.
//!
//! Invariants: a failed CONFIG SET leaves the configuration unchanged. Every value in `Config` is within its
//! directive's bounds. Ambiguous input is rejected with a suggestion, never silently guessed.
//!
//! Suggested reading order: `table/rows.rs` (the directives), `values` (their types), `directive` (syntax and errors),
//! `command` (CONFIG GET and SET), `parse` (files), `arguments` (the command line), `check` and `fix`.
//!
//! Counterpart in C Redis: `config.c`.

pub mod arguments;
pub mod check;
pub mod command;
mod derived;
pub(crate) mod directive;
pub mod finding;
pub mod fix;
pub mod loadmodule;
pub mod module;
pub mod newer;
pub mod number;
pub mod obsolete;
pub mod parse;
pub mod repair;
pub mod rewrite;
pub mod secrets;
pub mod table;
mod trailing_comment;
mod typing_errors;
pub mod values;

pub use command::{ErrorReplyText, SetContext, get_many, set_many, set_one};
pub use directive::{Change, Directive, DirectiveOrigin, Flags, Kind};
pub use finding::{Finding, Severity};
pub use module::ModuleNumber;
pub use number::NumberFormat;
pub use parse::{Loader, Mode, parse_lines};
pub use table::{Config, is_secret, lookup, table};
pub use values::*;
