//! Data commands: the commands that need only the keyspace.
//!
//! `spec` defines a command table entry. Each family module defines its entries above their handlers and lists them in
//! `COMMANDS`.
//!
//! Invariants: code in this module has no access to the server, connections or other clients.
//!
//! Counterpart in C Redis: `t_string.c`, `db.c` and similar files.

pub mod bitmap;
pub mod generic;
pub mod geo;
pub mod hash;
pub mod help;
pub mod hyperloglog;
pub mod list;
pub mod scanning;
pub mod set;
pub mod spec;
pub mod stream;
pub mod string;
pub mod zset;

use spec::DataCommand;

/// All data commands, grouped by family.
#[rustfmt::skip]
pub const FAMILIES: &[&[DataCommand]] = &[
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
