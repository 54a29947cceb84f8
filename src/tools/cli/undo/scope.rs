//! Finds the shards that an undo concerns, and in each a node whose files it can use.

use super::shard::{Shard, endpoint_of_node, read_cluster_nodes};
use crate::cli::cluster::nodes::NodeInfo;
use crate::cli::deployment::{Failure, Node};
use crate::cli::options::Options;
use crate::connection::Endpoint;

pub struct Visited<'a, T> {
    pub shards: Vec<(Shard<'a>, T)>,
    /// One message for each shard in which no node was usable.
    pub skipped: Vec<String>,
}

/// Calls `visit` for the named node, or with `--cluster undo` for one node of each shard. A shard without a usable node
/// does not hold up the others.
pub fn visit_shards<'a, T>(
    options: &'a Options,
    mut visit: impl FnMut(&mut Shard<'a>) -> Result<T, Failure>,
) -> Result<Visited<'a, T>, Failure> {
    let named = options.server.endpoint();
    let mut visited = Visited { shards: Vec::new(), skipped: Vec::new() };
    if !options.undo.all_shards {
        let mut shard = Shard::open(options, &named)?;
        let result = visit(&mut shard).map_err(|failure| shard.with_other_nodes(failure))?;
        visited.shards.push((shard, result));
        return Ok(visited);
    }
    let mut nodes = read_cluster_nodes(&mut Node::open("server", &options.server, &named)?)?;
    nodes.sort_by(|a, b| a.addr.cmp(&b.addr));
    let endpoint_of = |node: &NodeInfo| if node.has("myself") { named.clone() } else { endpoint_of_node(node) };
    let is_up = |node: &NodeInfo| !["fail", "noaddr", "handshake"].iter().any(|flag| node.has(flag));
    // A master without slots may have had some at the time of the mistake.
    for master in nodes.iter().filter(|node| !node.slots.is_empty() || node.is_master() && is_up(node)) {
        let replicas = nodes.iter().filter(|node| node.master.as_ref() == Some(&master.id) && is_up(node));
        let members: Vec<Endpoint> = [master].into_iter().chain(replicas).map(endpoint_of).collect();
        // A replica that catches up after a gap records the writes later than they ran, so other nodes come first.
        let refuses_gaps = members.len() > 1 && options.undo.values("--from").next().is_some();
        let found = match visit_any(options, &members, refuses_gaps, &mut visit) {
            Err(Failure::Unsuitable(_)) if refuses_gaps => visit_any(options, &members, false, &mut visit),
            found => found,
        };
        match found {
            Ok(shard) => visited.shards.push(shard),
            Err(Failure::Unsuitable(_)) if master.slots.is_empty() => {}
            Err(Failure::Unsuitable(text)) => visited.skipped.push(text),
            Err(failure) => return Err(failure),
        }
    }
    match (&visited.shards[..], &visited.skipped[..]) {
        ([], []) => Err(Failure::Fatal(format!("{named} belongs to no cluster with slots. Use --undo."))),
        ([], skipped) => Err(Failure::Fatal(skipped.join("\n"))),
        _ => Ok(visited),
    }
}

/// Tries the nodes of a shard in turn.
fn visit_any<'a, T>(
    options: &'a Options,
    members: &[Endpoint],
    refuses_gaps: bool,
    visit: &mut impl FnMut(&mut Shard<'a>) -> Result<T, Failure>,
) -> Result<(Shard<'a>, T), Failure> {
    let mut message = format!("The shard of {} is left out, because none of its nodes is usable:", members[0]);
    for endpoint in members {
        let opened = Shard::open(options, endpoint).map(|mut shard| {
            shard.refuses_gaps = refuses_gaps;
            shard
        });
        let failure = match opened {
            Ok(mut shard) => match visit(&mut shard) {
                Ok(result) => return Ok((shard, result)),
                Err(failure @ Failure::Fatal(_)) => return Err(failure),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        message += &format!("\n  {endpoint}: {}", failure.text());
    }
    Err(Failure::Unsuitable(message))
}
