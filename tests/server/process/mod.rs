//! The server as a process: start, shutdown, clocks and name resolution.

mod clocks;
mod name_service;
mod setup;
mod shutdown;
mod shutdown_once;
mod shutdown_retry;
mod smoke;
mod start;
