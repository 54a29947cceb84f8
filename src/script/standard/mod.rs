//! Functions of Lua's own libraries that can take long, made so that no script holds the loop with them.
//!
//! *Duty:* those that search, copy, join, move and sort, with the results and errors of Lua 5.1.5: Lua's hook only
//! counts instructions, and one call of these can take minutes. *Does not know:* how a look at the time comes about.
//! *Invariants:* those of `raw.rs`, as each is a function in C.
//! *Counterpart in C Redis:* `deps/lua/src/lstrlib.c`, `ltablib.c`.

#![allow(unsafe_code)]

mod pattern;
mod strings;
mod tables;
#[cfg(test)]
mod tests;

use mlua::{Lua, Table, Value};

use super::raw::{self, CFunctionEntry};

/// Puts the functions into the libraries `string` and `table` of this state.
pub fn open(lua: &Lua) -> mlua::Result<()> {
    for (library, entries) in [("string", strings::FUNCTIONS), ("table", tables::FUNCTIONS)] {
        let library: Table = lua.globals().raw_get(library)?;
        // SAFETY: these functions have no upvalue of their own.
        unsafe { raw::register_functions(lua, &library, entries, &Value::Nil)? };
    }
    Ok(())
}
