//! redis-stat as built, against servers that the tests start; and the man pages of all programs.
//!
//! *Duty:* what it prints in each form, its exit codes, and that servers may come and go. *Does not know:* how fast
//! anything is.

#[path = "server/harness.rs"]
mod harness;
#[path = "server/running.rs"]
mod running;

#[path = "stat/checks.rs"]
mod checks;
#[path = "stat/man_pages.rs"]
mod man_pages;
#[path = "stat/modes.rs"]
mod modes;
#[path = "stat/program.rs"]
mod program;
#[path = "stat/table.rs"]
mod table;
#[path = "stat/web.rs"]
mod web;
