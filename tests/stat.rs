//! End-to-end tests of the redis-stat binary, and of the man pages of all programs.
//!
//! They check each output format, the exit codes, and servers that stop and restart, but not speed.

#[path = "server/harness.rs"]
mod harness;
#[path = "server/running.rs"]
mod running;

#[path = "stat/browser.rs"]
mod browser;
#[path = "stat/checks.rs"]
mod checks;
#[path = "stat/dashboard.rs"]
mod dashboard;
#[path = "stat/man_pages.rs"]
mod man_pages;
#[path = "stat/modes.rs"]
mod modes;
#[path = "stat/page.rs"]
mod page;
#[path = "stat/program.rs"]
mod program;
#[path = "stat/scrape.rs"]
mod scrape;

#[path = "stat/table.rs"]
mod table;
#[path = "stat/web.rs"]
mod web;
