//! The wire format of `GroupMessage`, with which nodes that have `min-replicas-to-ack` exchange their positions.
//!
//! It is sent as a module message. The invariants of `wire` apply.
//!
//! ```text
//! "RSackgrp"   length u32   request u8   flags u8   the term of a fence, a space and the report, as text
//! ```

use super::{Fields, WireError, pack_flags};
use crate::repl::group::{self, Report, Term};

pub(super) const MODULE: &[u8; 8] = b"RSackgrp";
const COMMITTED: u8 = 1;
const ELIGIBLE: u8 = 2;

/// The sender's state in its acknowledgement group, and a request.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupMessage {
    pub(crate) report: Report,
    /// The sender is a master, and the attachment in its report is committed.
    pub(crate) is_committed: bool,
    /// The sender may be asked to take over.
    pub(crate) is_eligible: bool,
    pub(crate) request: GroupRequest,
}

/// The receiver replies to every request other than `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRequest {
    None,
    Report,
    /// From the receiver's master: ignore the masters of all lower terms.
    Fence(Term),
    /// From the receiver's master: take over, because the receiver has newer data.
    TakeOver,
}

/// Returns `None` for a message that this version does not understand.
pub(super) fn parse(fields: &mut Fields<'_>) -> Result<Option<Box<GroupMessage>>, WireError> {
    fields.take(MODULE.len())?;
    let (length, &[kind]) = (fields.u32()? as usize, fields.array()?);
    Ok(parse_payload(kind, fields.take(length)?).map(Box::new))
}

fn parse_payload(kind: u8, payload: &[u8]) -> Option<GroupMessage> {
    let (bits, text) = payload.split_first()?;
    let mut parts = text.splitn(2, |byte| *byte == b' ');
    let (term, report) = (group::parse(parts.next()?)?, group::parse(parts.next()?)?);
    let requests = [GroupRequest::None, GroupRequest::Report, GroupRequest::Fence(term), GroupRequest::TakeOver];
    let request = *requests.get(usize::from(kind))?;
    Some(GroupMessage { report, is_committed: bits & COMMITTED != 0, is_eligible: bits & ELIGIBLE != 0, request })
}

impl GroupMessage {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let (kind, term) = match self.request {
            GroupRequest::None => (0, Term::default()),
            GroupRequest::Report => (1, Term::default()),
            GroupRequest::Fence(term) => (2, term),
            GroupRequest::TakeOver => (3, Term::default()),
        };
        let text = format!("{term} {}", self.report);
        out.extend(MODULE);
        out.extend((1 + text.len() as u32).to_be_bytes());
        out.extend([kind, pack_flags(&[(self.is_committed, COMMITTED), (self.is_eligible, ELIGIBLE)])]);
        out.extend(text.as_bytes());
    }
}
