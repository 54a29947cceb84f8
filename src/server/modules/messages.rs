//! The messages that cluster nodes exchange for their modules.
//!
//! A connection for these messages goes to the cluster bus port, and starts with [`SIGNATURE`] instead of a bus message.
//! Each message follows its length as a `u32`. The node that has connected sends requests and notices, and the other
//! sends replies.

use redstart_base::codec::{Codec, codec};
use redstart_coordination::cluster::NodeId;
use redstart_coordination::cluster::coverage::Assignment;
use redstart_modules::shards::MALFORMED;
use redstart_store::call::CmdError;

/// The last byte is the version of the messages.
pub(crate) const SIGNATURE: &[u8; 4] = b"RSq1";
/// The largest message, as on the cluster bus.
pub(super) const MAX_LEN: usize = 1 << 30;
/// The id of a request without a command, which only logs its user in. Every release replies to it, so it is also the ping.
pub(super) const PING_ID: u64 = 0;

#[derive(Debug)]
pub(super) enum Message {
    Request(u64, Box<Request>),
    /// The reply to the request with this id.
    Reply(u64, Reply),
    /// A message from this node's modules to those of the receiver, outside any command.
    Notice(NodeId, Vec<u8>),
    /// The request with this id no longer needs a reply.
    Cancel(u64),
}
codec!(enum Message { 0 => Request(id, request), 1 => Reply(id, reply), 2 => Notice(sender, bytes), 3 => Cancel(id) });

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
#[derive(Clone, Debug, Default)]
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

    /// Returns the length of the first frame of `input`, or `None` if that is not known yet.
    pub(super) fn frame_len(mut input: &[u8]) -> Result<Option<usize>, CmdError> {
        match u32::take(&mut input).map(|len| len as usize) {
            Some(len) if len > MAX_LEN => Err(MALFORMED),
            len => Ok(len.map(|len| size_of::<u32>() + len)),
        }
    }

    /// Decodes a frame. An answer, which can be large, takes over its memory.
    pub(super) fn from_frame(mut frame: Vec<u8>) -> Option<Message> {
        const REPLY: u8 = 1;
        const DONE: u8 = 0;
        let body = frame.get(size_of::<u32>()..)?;
        let mut rest = body;
        let Some(((REPLY, id), (DONE, Some(len)))) = <((u8, u64), (u8, Option<usize>))>::take(&mut rest) else {
            return Message::decode(body);
        };
        let referrals = Vec::decode(rest.get(len..)?)?;
        let start = frame.len() - rest.len();
        frame.drain(..start);
        frame.truncate(len);
        Some(Message::Reply(id, Reply::Done { answer: Some(frame), referrals }))
    }
}

#[cfg(test)]
crate::samples::codec_samples!(modules: Message, Request, Command, Reply);
