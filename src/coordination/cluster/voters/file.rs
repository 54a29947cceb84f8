//! The format of nodes.conf.voters: the state that a voter must keep across restarts.
//!
//! The caller performs the file I/O. In the file, `token` is the incarnation and `list` is the voter configuration.
//!
//! Invariant: a node without this file gets a new incarnation, so it is not a member of any earlier configuration.
//!
//! ```text
//! token N
//! list EPOCH settled|changing|ending ID:TOKEN… [> ID:TOKEN…]
//! voted EPOCH SLOTS…
//! unvoted
//! end
//! ```

use std::fmt::Write;

use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_base::slots::SlotSet;

use super::{ConfigVersion, SlotVote, VoterConfig, VoterId, Voters};
use crate::cluster::core::{Cluster, Level};

/// A parse error in the voter state file. Holds the line number, or 0 if the file is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterFileError(pub usize);

impl Cluster {
    pub fn voters_text(&self) -> String {
        let (voters, config) = (&self.voters, &self.voters.config);
        let mut text = format!("token {}\n", voters.incarnation);
        if config.version.epoch > 0 {
            let state = match (config.version.is_committed, config.ends) {
                (true, _) => "settled",
                (false, false) => "changing",
                (false, true) => "ending",
            };
            let _ = write!(text, "list {} {state}", config.version.epoch);
            let mut members = |members: &[VoterId]| {
                members.iter().for_each(|voter| _ = write!(text, " {}:{}", voter.node, voter.incarnation));
            };
            members(&config.members);
            if !config.next.is_empty() {
                text.push_str(" >");
                config.next.iter().for_each(|voter| _ = write!(text, " {}:{}", voter.node, voter.incarnation));
            }
            text.push('\n');
        }
        for voted in &voters.voted {
            let _ = writeln!(text, "voted {} {}", voted.epoch, voted.slots);
        }
        if voters.is_unconfirmed_takeover {
            text.push_str("unvoted\n");
        }
        text.push_str("end\n");
        text
    }

    /// Restores the voter state from the contents of the file, after nodes.conf has been loaded. On any error the whole
    /// file is rejected.
    pub fn load_voter_state(&mut self, text: &[u8]) -> Result<(), VoterFileError> {
        let mut voters = Voters::default();
        let mut is_complete = false;
        for (at, line) in text.split(|b| *b == b'\n').enumerate() {
            let words: Vec<&[u8]> = line.split(|b| *b == b' ').filter(|word| !word.is_empty()).collect();
            let error = || VoterFileError(at + 1);
            match words.as_slice() {
                [] => {}
                [b"token", token] => voters.incarnation = parse_number(token).ok_or_else(error)? as u32,
                [b"list", epoch, state, rest @ ..] => {
                    let is_committed = *state == b"settled";
                    let mut sets = rest.split(|word| *word == b">");
                    let mut set = || {
                        sets.next().unwrap_or_default().iter().map(|word| parse_voter_id(word)).collect::<Option<_>>()
                    };
                    voters.config = VoterConfig {
                        version: ConfigVersion { epoch: parse_number(epoch).ok_or_else(error)?, is_committed },
                        members: set().ok_or_else(error)?,
                        next: set().ok_or_else(error)?,
                        ends: *state == b"ending",
                        // `is_pinned` is stored in nodes.conf, not in the voter file.
                        is_pinned: self.voters.config.is_pinned,
                    };
                }
                [b"voted", epoch, ranges @ ..] => {
                    let slots = SlotSet::parse(ranges).ok_or_else(error)?;
                    voters.voted.push(SlotVote { epoch: parse_number(epoch).ok_or_else(error)?, slots, last: None });
                }
                [b"unvoted"] => voters.is_unconfirmed_takeover = true,
                [b"end"] => is_complete = true,
                _ => return Err(error()),
            }
        }
        if !is_complete || voters.incarnation == 0 {
            return Err(VoterFileError(0));
        }
        // nodes.conf is durable before the voter state file, so only an older copy of it can have a lower epoch.
        if voters.highest_epoch() > self.current_epoch {
            self.discard_voter_state(&voters);
        } else {
            self.voters = voters;
        }
        Ok(())
    }

    /// Continues as if the file were lost. Its votes are for failovers that the restore has undone, and would deny the
    /// restored masters their write leases.
    fn discard_voter_state(&mut self, voters: &Voters) {
        if voters.config.is_active() {
            self.expect_voter_config(self.voters.newest_seen.epoch.max(1));
        }
        let text = "The cluster configuration file is older than the record of this node's votes, as after a restore from \
                    a backup. This node discards that record and joins as a new voter.";
        self.log(Level::Warning, text);
        self.save_now();
    }
}

impl Voters {
    fn highest_epoch(&self) -> u64 {
        self.voted.iter().map(|vote| vote.epoch).fold(self.config.version.epoch, u64::max)
    }

    /// Returns the debug output of the fields that the file holds.
    #[cfg(test)]
    pub(in crate::cluster) fn describe_stored(&self) -> String {
        format!("{:?}", (self.incarnation, &self.config, &self.voted, self.is_unconfirmed_takeover))
    }
}

fn parse_number(word: &[u8]) -> Option<u64> {
    num::parse_u64(word)
}

fn parse_voter_id(word: &[u8]) -> Option<VoterId> {
    let (node, incarnation) = word.split_at_checked(RunId::LEN)?;
    Some(VoterId {
        node: RunId::parse(node)?,
        incarnation: u32::try_from(parse_number(incarnation.strip_prefix(b":")?)?).ok()?,
    })
}
