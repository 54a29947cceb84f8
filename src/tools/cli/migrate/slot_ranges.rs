//! The advice for a target whose slot ranges differ from the source's.
//!
//! A script that arrives as source code may use any key of its master. It can run again only if one master of the
//! target has all these slots.
//!
//! Counterpart in C Redis: none.

use redstart_base::slots::SlotSet;

use crate::cli::deployment::{Kind, Master, Pair};
use crate::connection::Endpoint;
use crate::printable;

/// Returns what the user must do so that scripts with undeclared keys can move, or `None` if they can already.
pub fn advice(pair: &Pair<'_>) -> Option<String> {
    let (sources, targets) = (&pair.source.layout.masters, &pair.target.layout.masters);
    let rule = "A script with undeclared keys moves only if one master of the target has all slots of its master in the \
        source.";
    if targets.len() == 1 {
        return None;
    }
    if pair.source.kind != Kind::Cluster {
        return Some(format!("{rule} Use a target with one master."));
    }
    let commands = alignment_commands(sources, targets).join("\n");
    (!commands.is_empty())
        .then(|| format!("{rule} Run this with the target's credentials before the move:\n{commands}"))
}

fn shared_slots(source: &Master, target: &Master) -> SlotSet {
    source.slots.iter().filter(|slot| target.slots.has(*slot)).collect()
}

fn alignment_commands(sources: &[Master], targets: &[Master]) -> Vec<String> {
    let mut commands = Vec::new();
    let mut chosen: Vec<&str> = Vec::new();
    // A small master overlaps few masters of the target, so it chooses first.
    let mut sources: Vec<&Master> = sources.iter().collect();
    sources.sort_by_key(|source| source.slots.len());
    for source in sources {
        let owners = targets.iter().filter(|target| target.slots.intersects(&source.slots));
        // Prefer an owner that would otherwise be left without slots, and then the one that has the most already.
        let rank = |owner: &&Master| (!chosen.contains(&owner.id.as_str()), shared_slots(source, owner).len());
        let Some(receiver) = owners.clone().max_by_key(rank) else { continue };
        chosen.push(&receiver.id);
        for owner in owners.filter(|owner| owner.id != receiver.id) {
            let address = match &owner.endpoint {
                Endpoint::Tcp { host, port } => format!("-h {host} -p {port}"),
                socket => format!("-s {socket}"),
            };
            let ranges = shared_slots(source, owner).ranges();
            let ranges = ranges.iter().map(|(first, last)| format!("{first} {last}")).collect::<Vec<_>>().join(" ");
            let command =
                format!("  redis-cli {address} CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {}", receiver.id);
            commands.push(printable(command.as_bytes()));
        }
    }
    commands
}
