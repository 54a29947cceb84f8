//! Compilation of the Lua source that clients send: scripts, function libraries and debugger expressions.
//!
//! `sandbox.lua` applies the same rules to the source that a script passes to `load` or `loadstring`.
//!
//! Invariants: Lua's compiler never gets bytecode, or more than `MAX_LEN` bytes.
//!
//! Counterpart in C Redis: `luaCreateFunction`, `luaEngineCreate`.

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua};

use super::api::error_message;

/// Maximum length of Lua source. The lexer of Lua 5.1.5 computes lengths in an `int`, which overflows in source of
/// about twice this length (CVE-2025-46819).
pub const MAX_LEN: usize = 512 * 1024 * 1024;
pub const TOO_LONG: &str = "the source is longer than 512 MiB";

/// Compiles `source`, or returns the compiler's error message. `name` is the chunk name shown in errors and starts with
/// `@`.
pub fn compile(lua: &Lua, source: &[u8], name: &str) -> Result<Function, String> {
    if source.len() > MAX_LEN {
        return Err(TOO_LONG.to_owned());
    }
    lua.load(source).set_name(name).set_mode(ChunkMode::Text).into_function().map_err(|error| error_message(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ScriptEngine;

    #[test]
    fn compile_refuses_source_above_the_size_limit() {
        let engine = ScriptEngine::new("7.0.15", 1, false).unwrap();
        // These zeros are never read, so they occupy no memory.
        let source = vec![0; MAX_LEN + 1];
        assert_eq!(engine.compile(&source, "@test").unwrap_err(), TOO_LONG);
        let syntax_error = engine.compile(&source[1..], "@test").unwrap_err();
        assert!(syntax_error.starts_with("test:1: unexpected symbol"), "{syntax_error}");
    }
}
