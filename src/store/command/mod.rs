//! Data commands: the commands that need only the keyspace.
//!
//! `spec` defines a command table entry. Each family module defines its entries above their handlers and lists them in
//! `COMMANDS`.
//!
//! Invariants: code in this module has no access to the server, connections or other clients.
//!
//! Counterpart in C Redis: `t_string.c`, `db.c` and similar files.

pub(crate) mod array;
pub(crate) mod bitmap;
pub mod generic;
pub(crate) mod geo;
pub mod hash;
pub mod help;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub mod repeats;
pub mod scanning;
pub(crate) mod set;
pub mod spec;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod zset;

use spec::DataCommand;

/// All data commands, grouped by family.
#[rustfmt::skip]
pub const FAMILIES: &[&[DataCommand]] = &[
    array::COMMANDS,
    bitmap::COMMANDS,
    generic::COMMANDS,
    geo::COMMANDS,
    hash::COMMANDS,
    hyperloglog::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    stream::COMMANDS,
    string::COMMANDS,
    zset::COMMANDS,
];
