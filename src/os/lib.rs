//! The interface to Linux: `sys` has the clock, the allocator, logging, files, processes and threads, and `net` has
//! sockets, polling and TLS.
//!
//! This crate knows nothing about keys, clients or the configuration. A program that links it gets jemalloc as its
//! global allocator.
//!
//! Start with `net::reactor`, `sys::bio` and `sys::fork`.

pub mod net;
pub mod sys;
