//! JSON documents and the JSON.* commands, compatible with RedisJSON. The manual's page is `docs/json.md`.
//!
//! | files | contents |
//! |---|---|
//! | `document`, `cbor` | the value of a key, and its encodings in RDB files |
//! | `packed`, `items`, `tree`, `node` | the representation in memory, and updates of it |
//! | `view`, `number` | read access |
//! | `builder`, `text` | parsing and writing JSON text |
//! | `path/`, `update`, `limits` | selecting values, planning updates, and bounding both |
//! | `commands/` | the command handlers |
//!
//! To read documents from other code, parse a [`Path`] once and call [`Path::select`] with each document's root.
//!
//! Invariants: a command either succeeds or changes nothing. Every stored document can be saved and loaded again.
//!
//! Counterpart in C Redis: the RedisJSON module.

mod builder;
mod cbor;
mod commands;
mod document;
mod items;
mod limits;
mod node;
mod number;
mod packed;
mod path;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod update;
mod view;

pub use document::Document;
pub use limits::Budget;
pub(crate) use number::Number;
pub use path::Path;
pub use text::to_text;
pub(crate) use view::{ArrayRef, Json, JsonRef, ObjectRef};

use redstart_store::value::module::ModuleType;

use super::{Family, builtin};

pub(super) const FAMILY: Family =
    Family { module: &builtin::JSON, types: &[ModuleType::of::<Document>()], commands: commands::COMMANDS };
