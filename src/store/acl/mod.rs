//! Access control lists: which user may run which commands on which databases, keys and channels.
//!
//! Implements the rule language (`user NAME on >secret ~key +@read …`) with the grammar and error messages of Redis
//! 7.0.15, permission checks, the canonical description of a user, the user registry and the ACL log. The shell handles
//! connections, files and the clock, and extracts a request's keys and channels using the command table.
//!
//! Suggested reading order: `commands` (ids and categories), `selector` (one set of permissions), `describe`
//! (formatting as rules), `user` (passwords and selectors), `users` (the registry), `requirepass`, `file_syntax`,
//! `log`.
//!
//! Invariants: rules are applied to a copy of the user, which the caller discards if a rule is rejected. The `default`
//! user always exists. Passwords are only stored as SHA-256 hashes.
//!
//! Counterpart in C Redis: `acl.c`.

pub(crate) mod commands;
pub(crate) mod databases;
mod describe;
pub mod file_syntax;
pub mod log;
mod requirepass;
pub mod selector;
pub mod user;
pub mod users;

pub use commands::{CmdId, Commands};
pub use databases::{Databases, DbContext};
pub use log::AccessLog;
pub use requirepass::line_rules;
pub use selector::{ChannelArg, Denied, KeyArg, Request, RuleError};
pub use user::{RuleContext, User};
pub use users::{UserId, Users};

/// Returns true if a name or pattern contains whitespace or NUL, which cannot appear inside a word of a rule line.
pub fn has_spaces(bytes: &[u8]) -> bool {
    bytes.iter().any(|byte| matches!(byte, b' ' | b'\t' | b'\n' | 0x0b | 0x0c | b'\r' | 0))
}

#[cfg(test)]
mod tests;
