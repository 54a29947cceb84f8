//! The wire: requests in ([`request`]) and out ([`encode`]), replies out ([`reply`]) and in ([`reader`]).
//!
//! *Does not know:* commands, keys, sockets. Bytes come in as slices and leave as bytes.
//! *Counterpart in C Redis:* the parsing and reply halves of `networking.c`.

pub mod encode;
pub mod reader;
pub mod reply;
pub mod request;

pub use reply::{Proto, ReplyBuf};
pub use request::{Argv, Batch, BigArgs, Limits, Partial, ProtocolError, Span};
