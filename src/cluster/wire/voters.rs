//! Words about those who decide, as bytes: the message of a module that other servers do not have.
//!
//! *Duty:* [`Word`] to bytes and back. *Does not know:* when a word is said. *Invariant:* as in `wire`.
//!
//! ```text
//! "RSvoters"   length u32   kind u8   what belongs to the kind
//! ```

use super::{Fields, WireError};
use crate::base::ids::RunId;
use crate::cluster::NodeId;
use crate::cluster::slots::SlotSet;
use crate::cluster::voters::{List, Number, Seat};

const MODULE: &[u8; 8] = b"RSvoters";
const SETTLED: u8 = 1;
const ENDS: u8 = 2;
const PINNED: u8 = 4;

#[derive(Clone, Debug, PartialEq)]
pub enum Word {
    /// The sender wants to change the list, in his epoch. Who sits there is silent, he says, and must go.
    Ask(Vec<Seat>),
    /// He may, and must hand on what the voter knows.
    Agree(Knowledge),
    /// The list is this.
    Record(List, Knowledge),
    /// The sender has it on disk.
    Stored(Number),
}

/// What a new voter has to know before he decides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Knowledge {
    /// Who owns which slots, since which epoch.
    pub owners: Vec<(NodeId, u64, SlotSet)>,
    /// The newest votes about slots.
    pub voted: Vec<(u64, SlotSet)>,
}

pub(super) fn parse(fields: &mut Fields<'_>) -> Result<Option<Word>, WireError> {
    let rest = fields.take(fields.0.len())?;
    let Some(rest) = rest.strip_prefix(MODULE) else { return Ok(None) };
    let mut fields = Fields(rest);
    let (length, &[kind]) = (fields.u32()? as usize, fields.array()?);
    if fields.0.len() != length {
        return Err(WireError::Length);
    }
    let word = match kind {
        0 => Word::Ask(parse_seats(&mut fields)?),
        1 => Word::Agree(Knowledge::parse(&mut fields)?),
        2 => Word::Record(List::parse(&mut fields)?, Knowledge::parse(&mut fields)?),
        3 => Word::Stored(Number { epoch: fields.u64()?, is_settled: fields.array()? == &[1] }),
        _ => return Ok(None),
    };
    if fields.0.is_empty() { Ok(Some(word)) } else { Err(WireError::Length) }
}

impl Word {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend(MODULE);
        let begin = out.len();
        out.extend([0; 4]);
        match self {
            Word::Ask(silent) => {
                out.push(0);
                put_seats(silent, out);
            }
            Word::Agree(knowledge) => {
                out.push(1);
                knowledge.put(out);
            }
            Word::Record(list, knowledge) => {
                out.push(2);
                list.put(out);
                knowledge.put(out);
            }
            Word::Stored(number) => {
                out.push(3);
                out.extend(number.epoch.to_be_bytes());
                out.push(u8::from(number.is_settled));
            }
        }
        let length = (out.len() - begin - 5) as u32;
        out[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    }
}

impl List {
    fn parse(fields: &mut Fields<'_>) -> Result<List, WireError> {
        let (epoch, &[marks]) = (fields.u64()?, fields.array()?);
        let (seats, next) = (parse_seats(fields)?, parse_seats(fields)?);
        let number = Number { epoch, is_settled: marks & SETTLED != 0 };
        Ok(List { number, seats, next, ends: marks & ENDS != 0, is_pinned: marks & PINNED != 0 })
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.number.epoch.to_be_bytes());
        out.push(super::marks_of(&[(self.number.is_settled, SETTLED), (self.ends, ENDS), (self.is_pinned, PINNED)]));
        for seats in [&self.seats, &self.next] {
            put_seats(seats, out);
        }
    }
}

fn put_seats(seats: &[Seat], out: &mut Vec<u8>) {
    out.extend((seats.len() as u16).to_be_bytes());
    for seat in seats {
        out.extend(seat.node.as_bytes());
        out.extend(seat.token.to_be_bytes());
    }
}

fn parse_seats(fields: &mut Fields<'_>) -> Result<Vec<Seat>, WireError> {
    let count = usize::from(fields.u16()?);
    let mut seats = Vec::with_capacity(count.min(fields.0.len() / RunId::LEN));
    for _ in 0..count {
        seats.push(Seat { node: fields.node()?, token: fields.u32()? });
    }
    Ok(seats)
}

impl Knowledge {
    fn parse(fields: &mut Fields<'_>) -> Result<Knowledge, WireError> {
        let mut knowledge = Knowledge::default();
        for _ in 0..fields.u16()? {
            knowledge.owners.push((fields.node()?, fields.u64()?, fields.slots()?));
        }
        for _ in 0..fields.u16()? {
            knowledge.voted.push((fields.u64()?, fields.slots()?));
        }
        Ok(knowledge)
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
