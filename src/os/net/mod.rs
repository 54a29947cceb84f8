//! Sockets and readiness notification.
//!
//! Wraps a mio `Poll`, maps its tokens to routes defined by the caller, and provides listeners and streams. This layer
//! contains no Redis protocol, client state or policy.
//!
//! Counterpart in C Redis: `ae.c`, `anet.c`, `connection.c`.

pub mod connect;
pub mod http;
pub mod listener;
pub(crate) mod reactor;
pub mod stream;
pub(crate) mod suspended;
mod timer;
pub mod tls;

pub use listener::Listener;
pub use reactor::{Reactor, Ready};
pub use stream::Stream;
pub use suspended::SuspendedListeners;
