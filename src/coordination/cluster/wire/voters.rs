//! The wire format of `ReconfigMsg`, the messages that change the voter configuration.
//!
//! They are sent as module messages, which Redis and Valkey ignore because they have no such module. The invariants of
//! `wire` apply.
//!
//! ```text
//! "RSvoters"   length u32   kind u8   kind-specific body
//! ```

use redstart_base::ids::RunId;
use redstart_base::slots::SlotSet;

use super::{Fields, WireError};
use crate::cluster::NodeId;
use crate::cluster::voters::{ConfigVersion, VoterConfig, VoterId};

const MODULE: &[u8; 8] = b"RSvoters";
const COMMITTED: u8 = 1;
const ENDS: u8 = 2;
const PINNED: u8 = 4;

#[derive(Clone, Debug, PartialEq)]
pub enum ReconfigMsg {
    /// Phase 1 of a change of the voter configuration, proposed in the sender's epoch.
    Prepare,
    /// A voter's consent to a `Prepare`. It carries the slot owners and past votes that the proposer must pass to the
    /// new voters.
    Promise(VoterState),
    /// Phase 2 of a change: a voter configuration for the receiver to persist. It is either joint (old and new voters)
    /// or committed (new voters only).
    Accept(VoterConfig, VoterState),
    /// The sender has persisted this version of the voter configuration.
    Accepted(ConfigVersion),
}

/// The slot owners and past votes that a new voter must know before it can vote or grant write leases to masters.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VoterState {
    /// Each master with its config epoch and its slots.
    pub(crate) owners: Vec<(NodeId, u64, SlotSet)>,
    /// The latest failover votes, each as its epoch and the slots that the candidate asked for.
    pub(crate) voted: Vec<(u64, SlotSet)>,
}

pub(super) fn parse(fields: &mut Fields<'_>) -> Result<Option<ReconfigMsg>, WireError> {
    let rest = fields.take(fields.0.len())?;
    let Some(rest) = rest.strip_prefix(MODULE) else { return Ok(None) };
    let mut fields = Fields(rest);
    let (length, &[kind]) = (fields.u32()? as usize, fields.array()?);
    if fields.0.len() != length {
        return Err(WireError::Length);
    }
    let message = match kind {
        0 if length == 0 => ReconfigMsg::Prepare,
        0 => parse_voters(&mut fields).map(|_| ReconfigMsg::Prepare)?,
        1 => ReconfigMsg::Promise(VoterState::parse(&mut fields)?),
        2 => ReconfigMsg::Accept(VoterConfig::parse(&mut fields)?, VoterState::parse(&mut fields)?),
        3 => ReconfigMsg::Accepted(ConfigVersion { epoch: fields.u64()?, is_committed: fields.array()? == &[1] }),
        _ => return Ok(None),
    };
    if fields.0.is_empty() { Ok(Some(message)) } else { Err(WireError::Length) }
}

impl ReconfigMsg {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend(MODULE);
        let begin = out.len();
        out.extend([0; 4]);
        match self {
            // Redstart 0.8.0 requires a list of voters after the kind. It is empty.
            ReconfigMsg::Prepare => out.extend([0, 0, 0]),
            ReconfigMsg::Promise(state) => {
                out.push(1);
                state.put(out);
            }
            ReconfigMsg::Accept(config, state) => {
                out.push(2);
                config.put(out);
                state.put(out);
            }
            ReconfigMsg::Accepted(version) => {
                out.push(3);
                out.extend(version.epoch.to_be_bytes());
                out.push(u8::from(version.is_committed));
            }
        }
        let length = (out.len() - begin - 5) as u32;
        out[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    }
}

impl VoterConfig {
    fn parse(fields: &mut Fields<'_>) -> Result<VoterConfig, WireError> {
        let (epoch, &[bits]) = (fields.u64()?, fields.array()?);
        let (members, next) = (parse_voters(fields)?, parse_voters(fields)?);
        let version = ConfigVersion { epoch, is_committed: bits & COMMITTED != 0 };
        Ok(VoterConfig { version, members, next, ends: bits & ENDS != 0, is_pinned: bits & PINNED != 0 })
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.version.epoch.to_be_bytes());
        out.push(super::pack_flags(&[
            (self.version.is_committed, COMMITTED),
            (self.ends, ENDS),
            (self.is_pinned, PINNED),
        ]));
        for members in [&self.members, &self.next] {
            put_voters(members, out);
        }
    }
}

fn put_voters(members: &[VoterId], out: &mut Vec<u8>) {
    out.extend((members.len() as u16).to_be_bytes());
    for voter in members {
        out.extend(voter.node.as_bytes());
        out.extend(voter.incarnation.to_be_bytes());
    }
}

fn parse_voters(fields: &mut Fields<'_>) -> Result<Vec<VoterId>, WireError> {
    let count = usize::from(fields.u16()?);
    let mut members = Vec::with_capacity(count.min(fields.0.len() / RunId::LEN));
    for _ in 0..count {
        members.push(VoterId { node: fields.node()?, incarnation: fields.u32()? });
    }
    Ok(members)
}

impl VoterState {
    fn parse(fields: &mut Fields<'_>) -> Result<VoterState, WireError> {
        let mut state = VoterState::default();
        for _ in 0..fields.u16()? {
            state.owners.push((fields.node()?, fields.u64()?, fields.slots()?));
        }
        for _ in 0..fields.u16()? {
            state.voted.push((fields.u64()?, fields.slots()?));
        }
        Ok(state)
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend((self.owners.len() as u16).to_be_bytes());
        for (node, epoch, slots) in &self.owners {
            out.extend(node.as_bytes());
            out.extend(epoch.to_be_bytes());
            out.extend(slots.as_bytes());
        }
        out.extend((self.voted.len() as u16).to_be_bytes());
        for (epoch, slots) in &self.voted {
            out.extend(epoch.to_be_bytes());
            out.extend(slots.as_bytes());
        }
    }
}
