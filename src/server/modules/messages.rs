//! The messages that cluster nodes exchange for their modules.
//!
//! A connection for these messages goes to the cluster bus port, and starts with [`SIGNATURE`] instead of a bus message.
//! Each message follows its length as a `u32`. The node that has connected sends requests and notices, and the other
//! sends replies.

use crate::base::codec::{Codec, codec};
use crate::call::CmdError;
use crate::cluster::NodeId;
use crate::cluster::coverage::Assignment;
use crate::modules::shards::MALFORMED;

/// The last byte is the version of the messages.
pub(in crate::server) const SIGNATURE: &[u8; 4] = b"RSq1";
/// The largest message, as on the cluster bus.
pub(super) const MAX_LEN: usize = 1 << 30;

#[derive(Debug)]
pub(super) enum Message {
    Request(u64, Box<Request>),
    /// The reply to the request with this id.
    Reply(u64, Reply),
    /// A message from this node's modules to those of the receiver, outside any command.
    Notice(NodeId, Vec<u8>),
}
codec!(enum Message { 0 => Request(id, request), 1 => Reply(id, reply), 2 => Notice(sender, bytes) });

/// Asks a master to answer one step of a client's command.
#[derive(Debug)]
pub(super) struct Request {
    pub sender: NodeId,
    /// Another node may have taken over the address of the intended receiver.
    pub receiver: NodeId,
    pub command: Command,
    /// The result of `User::password_proofs` for the receiver.
    pub proofs: Vec<Vec<u8>>,
    /// The keys to answer for, if the step is about keys.
    pub assignment: Option<Assignment>,
}
codec!(struct Request { sender, receiver, command, proofs, assignment });

/// The part of a request that is the same for all receivers.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub user: Vec<u8>,
    pub db: u32,
    pub is_resp3: bool,
    pub args: Vec<Vec<u8>>,
    pub step: Vec<u8>,
}
codec!(struct Command { user, db, is_resp3, args, step });

#[derive(Debug)]
pub(super) enum Reply {
    /// `answer` is absent if the receiver has none of the assigned slots.
    Done { answer: Option<Vec<u8>>, referrals: Vec<(NodeId, Assignment)> },
    /// The receiver has done nothing, for this reason, and may be able to answer soon.
    NotReady(Vec<u8>),
    /// The command fails with this error.
    Failed(Vec<u8>),
}
codec!(enum Reply { 0 => Done { answer, referrals }, 1 => NotReady(reason), 2 => Failed(error) });

impl From<CmdError> for Reply {
    fn from(error: CmdError) -> Reply {
        Reply::Failed(error.message().into_owned())
    }
}

impl Message {
    /// Returns the message with its length in front, or `None` if it is too large.
    pub(super) fn to_frame(&self) -> Option<Vec<u8>> {
        let mut frame = vec![0; size_of::<u32>()];
        self.put(&mut frame);
        let (prefix, body) = frame.split_first_chunk_mut()?;
        *prefix = (body.len() as u32).to_le_bytes();
        (body.len() <= MAX_LEN).then_some(frame)
    }

    /// Returns the first message of `input` and the bytes that it takes, or `None` if it is incomplete.
    pub(super) fn from_frame(mut input: &[u8]) -> Result<Option<(Message, usize)>, CmdError> {
        let Some(len) = u32::take(&mut input).map(|len| len as usize) else { return Ok(None) };
        if len > MAX_LEN {
            return Err(MALFORMED);
        }
        let Some(body) = input.get(..len) else { return Ok(None) };
        Ok(Some((Message::decode(body).ok_or(MALFORMED)?, size_of::<u32>() + len)))
    }
}

#[cfg(test)]
crate::base::samples::codec_samples!(modules: Message, Request, Command, Reply);
