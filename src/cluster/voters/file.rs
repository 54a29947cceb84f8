//! nodes.voters: what a voter must know after a restart.
//!
//! *Duty:* the text, there and back. *Does not know:* where it is kept. *Invariant:* a node without it has a new token, so
//! it has no seat in a list that was made before.
//!
//! ```text
//! token N
//! list EPOCH settled|changing|ending ID:TOKEN… [> ID:TOKEN…]
//! voted EPOCH SLOTS…
//! unvoted
//! ```

use std::fmt::Write;

use super::{List, Number, Seat, Voted, Voters};
use crate::base::ids::RunId;
use crate::base::num;
use crate::cluster::core::Cluster;
use crate::cluster::slots::SlotSet;

/// The line that is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost(pub usize);

impl Cluster {
    pub fn voters_text(&self) -> String {
        let (voters, list) = (&self.voters, &self.voters.list);
        let mut text = format!("token {}\n", voters.token);
        if list.number.epoch > 0 {
            let state = match (list.number.is_settled, list.ends) {
                (true, _) => "settled",
                (false, false) => "changing",
                (false, true) => "ending",
            };
            let _ = write!(text, "list {} {state}", list.number.epoch);
            let mut seats = |seats: &[Seat]| {
                seats.iter().for_each(|seat| _ = write!(text, " {}:{}", seat.node, seat.token));
            };
            seats(&list.seats);
            if !list.next.is_empty() {
                text.push_str(" >");
                list.next.iter().for_each(|seat| _ = write!(text, " {}:{}", seat.node, seat.token));
            }
            text.push('\n');
        }
        for voted in &voters.voted {
            let _ = writeln!(text, "voted {} {}", voted.epoch, voted.slots);
        }
        if voters.unvoted {
            text.push_str("unvoted\n");
        }
        text.push_str("end\n");
        text
    }

    /// What the file says. Refused as a whole if it is not.
    pub fn recall_votes(&mut self, text: &[u8]) -> Result<(), Lost> {
        let mut voters = Voters::default();
        let mut is_whole = false;
        for (at, line) in text.split(|b| *b == b'\n').enumerate() {
            let words: Vec<&[u8]> = line.split(|b| *b == b' ').filter(|word| !word.is_empty()).collect();
            let lost = || Lost(at + 1);
            match words.as_slice() {
                [] => {}
                [b"token", token] => voters.token = number(token).ok_or_else(lost)? as u32,
                [b"list", epoch, state, rest @ ..] => {
                    let is_settled = *state == b"settled";
                    let mut sets = rest.split(|word| *word == b">");
                    let mut set =
                        || sets.next().unwrap_or_default().iter().map(|word| seat(word)).collect::<Option<_>>();
                    voters.list = List {
                        number: Number { epoch: number(epoch).ok_or_else(lost)?, is_settled },
                        seats: set().ok_or_else(lost)?,
                        next: set().ok_or_else(lost)?,
                        ends: *state == b"ending",
                        // This comes from nodes.conf: a new word here would make the file unreadable after a downgrade.
                        is_pinned: self.voters.list.is_pinned,
                    };
                }
                [b"voted", epoch, ranges @ ..] => {
                    let slots = SlotSet::parse(ranges).ok_or_else(lost)?;
                    voters.voted.push(Voted { epoch: number(epoch).ok_or_else(lost)?, slots, last: None });
                }
                [b"unvoted"] => voters.unvoted = true,
                [b"end"] => is_whole = true,
                _ => return Err(lost()),
            }
        }
        if !is_whole || voters.token == 0 {
            return Err(Lost(0));
        }
        self.voters = voters;
        Ok(())
    }
}

fn number(word: &[u8]) -> Option<u64> {
    num::parse_u64(word)
}

fn seat(word: &[u8]) -> Option<Seat> {
    let (node, token) = word.split_at_checked(RunId::LEN)?;
    Some(Seat { node: RunId::parse(node)?, token: u32::try_from(number(token.strip_prefix(b":")?)?).ok()? })
}
