//! Directives: configuration files, CONFIG and `--check-config`.

mod atomicity;
mod check;
mod commands;
mod compat_version;
mod errors;
mod password;
