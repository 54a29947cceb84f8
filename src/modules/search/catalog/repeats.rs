//! [`RecentChanges`]: recognizes a command that a client library sends to every node, although one node suffices.
//!
//! Invariants: a command counts as a repeat at most once for each node, and only while its effect is unchanged.

use std::collections::{BTreeSet, VecDeque};

use redstart_base::codec::Codec;
use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_store::call::Call;

use super::{Name, Version, Versions, Words};

const MAX_CHANGES: usize = 64;
/// The longest time between two nodes' copies of a command.
const MAX_GAP_MS: u64 = 10_000;

/// The commands that the leader has run last.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges(VecDeque<Change>);

#[derive(Debug)]
struct Change {
    command_hash: u64,
    versions: Vec<(Name, Version)>,
    /// The nodes that have received the command. `None` is the leader.
    coordinators: BTreeSet<Option<RunId>>,
    received_at: Millis,
}

fn hash_of(call: &Call<'_>) -> u64 {
    twox_hash::XxHash3_64::oneshot(&call.args.iter().map(<[u8]>::to_vec).collect::<Words>().encode())
}

impl RecentChanges {
    pub(super) fn record(&mut self, call: &Call<'_>, coordinator: Option<RunId>, versions: Vec<(Name, Version)>) {
        let coordinators = BTreeSet::from([coordinator]);
        self.0.push_front(Change { command_hash: hash_of(call), versions, coordinators, received_at: call.now });
        self.0.truncate(MAX_CHANGES);
    }

    /// Returns true, and records the coordinator, if the command has just succeeded through other nodes only.
    pub(super) fn accept_repeat(&mut self, call: &Call<'_>, coordinator: Option<RunId>, current: &Versions) -> bool {
        let hash = hash_of(call);
        let Some(change) = self.0.iter_mut().find(|change| change.command_hash == hash) else { return false };
        let is_repeat = change.received_at.0.abs_diff(call.now.0) <= MAX_GAP_MS
            && change.versions.iter().all(|(name, version)| current.0.get(name) == Some(version))
            && change.coordinators.insert(coordinator);
        if is_repeat {
            change.received_at = call.now;
        }
        is_repeat
    }
}
