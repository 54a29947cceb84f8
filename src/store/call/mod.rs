//! The types that describe one command invocation.
//!
//! The inputs are `Args` and `Caller`. The outputs are `redstart_base::resp::ReplyBuf`, `Effects` and `CmdError`.
//!
//! Invariants: nothing here depends on the keyspace, the server or a connection.

pub mod args;
#[expect(clippy::module_inception, reason = "the module is named after its main type")]
pub(crate) mod call;
pub mod client_queue;
pub mod effects;
pub(crate) mod error;
pub mod options;
mod removal_mark;
mod stream_wait;

pub use args::Args;
pub use call::{Call, Caller, ClientId, ClientIndex, ClientRef, CmdResult, DbId, Origin};
pub use effects::{BlockOn, Class, EffectMask, Effects, Event, Garbage, KeyspaceEvent, Touched, WaitFor};
pub use error::CmdError;
pub use removal_mark::RemovalMark;
pub use stream_wait::StreamWait;
