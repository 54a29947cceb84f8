//! The libraries that Redis provides to scripts: cjson, cmsgpack, struct, bit, and its own `math.random`.
//!
//! Functions, results, number formats and error messages match the C libraries of Redis 7.0.15. Each module's `open`
//! function creates its library.
//!
//! Invariants: script input is untrusted, so lengths, nesting depths and result counts are bounded, and exceeding a
//! bound raises a script error. No library calls back into Lua.
//!
//! Counterpart in C Redis: the libraries of the same names in `deps/lua`.

pub mod bit;
pub mod cjson;
pub mod cmsgpack;
mod number;
pub mod random;
pub mod structs;

pub use number::format_g;

/// Maximum size in bytes of a string that a library produces. Equal to the maximum size of a Redis value.
const MAX_OUTPUT_LEN: usize = 512 * 1024 * 1024;
