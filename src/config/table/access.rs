//! Access control directives: passwords, ACL and protected actions.
//!
//! Authentication and the pre-execution checks read these parameters. `user`, `rename-command` and `loadmodule` are not
//! in the table; the parser stores their lines.
//!
//! Invariants: bounds fit the field's type, and flags match Redis 7.0.15 (see `table/tests.rs`).
//!
//! Counterpart in C Redis: the same entries of `static_configs[]`.

use crate::config::directive::{Directive, Flags, Kind};
use crate::config::number::NumberFormat;
use crate::config::values::Choice;

pub(super) const DIRECTIVES: &[Directive] = &[
    secret!("requirepass", requirepass),
    text!("aclfile", aclfile).immutable(),
    number!("acllog-max-len", acllog_max_len, 0, i64::MAX),
    choice!("acl-pubsub-default", acl_pubsub_default),
    choice!("enable-protected-configs", enable_protected_configs).immutable(),
    choice!("enable-debug-command", enable_debug_command).immutable(),
    choice!("enable-module-command", enable_module_command).immutable(),
];
