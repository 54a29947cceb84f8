//! Sockets and readiness.
//!
//! *Duty:* one mio `Poll`, the map from its tokens to what their owner calls them, listeners and streams.
//! *Does not know:* Redis: no protocol, no client state, no policy. *Counterpart in C Redis:* `ae.c`, `anet.c`,
//! `connection.c`.

pub mod connect;
pub mod listener;
pub mod reactor;
pub mod stream;
pub mod suspended;
mod timer;
pub mod tls;

pub use listener::Listener;
pub use reactor::{Reactor, Ready};
pub use stream::Stream;
pub use suspended::SuspendedListeners;
