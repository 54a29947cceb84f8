//! Interruptible replacements for slow functions of the Lua standard library.
//!
//! Lua's hook only counts instructions, and one call that searches, copies, joins, moves or sorts can block the event
//! loop for minutes. These versions run timeout checks and return the same results and errors as Lua 5.1.5.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: Lua's `string` and `table` libraries.

#![allow(unsafe_code)]

mod pattern;
mod sort;
mod strings;
mod tables;
#[cfg(test)]
mod tests;

use mlua::{Lua, Table, Value};

use super::raw::{self, CFunctionEntry};

/// Installs the interruptible replacement functions in the `string` and `table` libraries of this Lua state.
/// The keys of `read_only` are the tables that these functions must not modify.
pub fn open(lua: &Lua, read_only: &Table) -> mlua::Result<()> {
    let read_only = Value::Table(read_only.clone());
    for (library, entries) in [("string", strings::FUNCTIONS), ("table", tables::FUNCTIONS)] {
        let library: Table = lua.globals().raw_get(library)?;
        // SAFETY: these functions expect that table as their third upvalue.
        unsafe { raw::register_functions(lua, &library, entries, &read_only)? };
    }
    let library: Table = lua.globals().raw_get("table")?;
    // SAFETY: `sort` expects the function that it replaces as its third upvalue.
    library.raw_set("sort", unsafe { raw::closure(lua, sort::sort, library.raw_get("sort")?)? })
}
