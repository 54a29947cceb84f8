//! Lua scripts, functions and the debugger.

mod debugger;
mod eval;
mod functions;
mod sandbox;
