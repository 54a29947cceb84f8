//! The process and its event loop: iterations, timers, outgoing connections, TLS state and shutdown.

pub mod cron;
pub mod event_loop;
pub mod huge_pages;
pub mod identity;
pub mod links;
pub mod shutdown;
pub mod tls;
pub mod version;
