//! The RESP codec: request parsing (`request`) and encoding (`encode`), and reply writing (`reply`) and parsing
//! (`reader`).
//!
//! Works on byte slices and buffers. The caller performs the I/O.
//!
//! Counterpart in C Redis: the parsing and reply halves of `networking.c`.

pub mod encode;
pub mod reader;
pub mod reply;
pub mod request;

pub use reply::{Proto, ReplyBuf};
pub use request::{Argv, Batch, BigArgs, Limits, Partial, ProtocolError, Span};
