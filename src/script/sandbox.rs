//! Creation of a sandboxed Lua state.
//!
//! Opens the permitted standard libraries and runs `sandbox.lua`, which removes functions that reach outside the
//! sandbox and makes the rest read-only.
//!
//! Redis 7.0.15 patches Lua to support read-only tables. Redstart uses stock Lua, so each library is an empty proxy
//! table whose metatable forwards reads and rejects assignments. `pairs`, `next`, `rawget`, `rawset` and `setmetatable`
//! are aware of these proxies (`guards.rs`), and so is `table.insert`.
//!
//! Invariants: only source code is compiled, never bytecode. Scripts cannot reach the real globals table, the string
//! metatable or the tables behind the proxies, and cannot write to a proxy. A script therefore has no place in which
//! to keep a reference for the next, and `Entry` relies on that when it reuses `KEYS` and `ARGV`. As in Redis, the
//! settings of `cjson` and of the garbage collector, and the state of `math.random`, outlast a script.
//!
//! Counterpart in C Redis: `luaLoadLibraries`, `luaSetErrorMetatable`, `luaSetTableProtectionRecursively`.

use mlua::{Function, Lua, LuaOptions, StdLib, Table};

use super::api::SharedContext;
use super::engine::tick;
use super::memory::AllocatorGuard;
use super::{api, guards, libs, raw, source, standard};

/// Chunk name of `sandbox.lua`.
pub const SOURCE: &str = "=sandbox";

/// A sandboxed Lua state and the handles needed to run scripts in it.
pub struct Sandbox {
    /// Declared before `lua` so that it is dropped first: it must restore mlua's allocator while the Lua state is
    /// alive.
    pub allocator: AllocatorGuard,
    pub lua: Lua,
    pub context: SharedContext,
    /// The real globals table, which scripts cannot reach.
    pub globals: Table,
    /// The read-only proxy of `globals`, which is the environment of every script.
    pub globals_proxy: Table,
    /// Lua helper that calls a given function without arguments. It returns `true` and the result, or `false` and an
    /// error table.
    pub run: Function,
    /// Error handler that converts an error to a table and adds its source location.
    pub handler: Function,
    /// The real `redis` table, not its read-only proxy.
    pub redis: Table,
    /// Lua helper that creates a read-only proxy for a table.
    pub protect: Function,
}

pub fn new(version: &str, seed: u32, deprecated: bool) -> mlua::Result<Sandbox> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
    // With `catch_rust_panics(false)`, mlua would install its own `pcall`, which aborts the process at the C call
    // nesting limit instead of raising an error.
    let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(true))?;
    let allocator = AllocatorGuard::install(&lua)?;
    let globals = lua.globals();
    let timeout_check = lua.create_function(|lua, ()| tick(lua).map(|_| ()))?;
    raw::init(&lua, timeout_check.clone())?;
    // Maps each read-only proxy to its real table.
    let real = lua.create_table()?;
    standard::open(&lua, &real)?;
    libs::random::open(&lua, seed)?;
    let context = SharedContext::default();
    let shared = api::raw(&lua, version, &context)?;
    shared.raw_set("look_up", timeout_check)?;
    shared.raw_set("max_source_len", source::MAX_LEN)?;
    shared.raw_set("source_too_long", source::TOO_LONG)?;
    guards::open(&lua, &shared, real)?;
    let setup = lua.load(include_str!("sandbox.lua")).set_name(SOURCE);
    let (globals_proxy, run, handler, redis, protect): (Table, Function, Function, Table, Function) =
        setup.call((shared, libs(&lua)?, deprecated))?;
    libs::cjson::create_array_metatable(&lua, &protect)?;
    lua.set_globals(globals_proxy.clone())?;
    Ok(Sandbox { allocator, lua, context, globals, globals_proxy, run, handler, redis, protect })
}

/// Returns a table of the libraries implemented in Rust, keyed by their global names.
fn libs(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("cjson", libs::cjson::open(lua)?)?;
    table.raw_set("cmsgpack", libs::cmsgpack::open(lua)?)?;
    table.raw_set("struct", libs::structs::open(lua)?)?;
    table.raw_set("bit", libs::bit::open(lua)?)?;
    Ok(table)
}
