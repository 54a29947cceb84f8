//! The process and its event loop: iterations, timers, outgoing connections, TLS state and shutdown.

mod busy_poll;
pub(crate) mod cron;
pub(crate) mod event_loop;
pub(crate) mod huge_pages;
pub(crate) mod identity;
mod invariants;
pub(crate) mod links;
pub(crate) mod shutdown;
mod stop_signal;
pub(crate) mod tls;
pub mod version;
