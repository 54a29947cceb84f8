//! End-to-end tests of the redis-stat binary, and of the man pages of all programs.
//!
//! They check each output format, the exit codes, and servers that stop and restart, but not speed.

#[path = "../common/harness.rs"]
mod harness;

mod browser;
mod checks;
mod dashboard;
mod man_pages;
mod measured;
mod memory;
mod modes;
mod page;
mod program;
mod scrape;
mod stalls;
mod table;
mod web;
