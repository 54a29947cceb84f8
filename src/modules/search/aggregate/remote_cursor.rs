//! FT.CURSOR on another cluster node than the one that has the cursor (its *owner*).
//!
//! The id of a cursor contains a short hash of the owner's id, so the coordinator usually asks only one node. A node cannot
//! ask others while it answers a step. The coordinator therefore fetches the documents that the owner needs.

use redstart_base::codec::codec;
use redstart_base::ids::RunId;
use redstart_base::rng::Rng;
use redstart_base::slots::Slot;
use redstart_store::call::{Call, CmdError, CmdResult, Origin};

use super::cluster::{Fetch, Fetched};
use crate::context::Context;
use crate::search::cluster::SpreadIndex;
use crate::shards::{Audience, Role, TOO_LARGE};

/// Some clients keep an id in a signed 32-bit integer.
const IDS: u64 = 1 << 31;
/// The remainder of an id divided by this is the hash of the owner.
const OWNER_HASHES: u64 = 256;

/// The answer to a step, which is an optional [`Fetched`].
#[derive(Debug)]
enum CursorAnswer {
    NotFound,
    Needs(Fetch),
    Reply(Vec<u8>),
}
codec!(enum CursorAnswer { 0 => NotFound, 1 => Needs(fetch), 2 => Reply(bytes) });

fn owner_hash(node: RunId) -> u64 {
    twox_hash::XxHash3_64::oneshot(node.as_bytes()) % OWNER_HASHES
}

/// Returns a random id for a cursor. go-redis sends FT.CURSOR to the master of the id's hash slot, so a cluster node
/// prefers an id of its own slots.
pub(super) fn new_id(rng: &mut Rng, role: &Role<'_>) -> u64 {
    const ATTEMPTS: usize = 1000;
    let Role::Coordinator(cluster, _) = role else { return rng.below(IDS) };
    let hash = owner_hash(cluster.own_id());
    let mut draw = || rng.below(IDS / OWNER_HASHES) * OWNER_HASHES + hash;
    let is_own = |id: &u64| cluster.has_all_keys(Some(Slot::of(id.to_string().as_bytes())));
    (0..ATTEMPTS).map(|_| draw()).find(is_own).unwrap_or_else(draw)
}

/// Handles a command for a cursor that this node does not have. Fails with `not_found` if no node has it.
pub(super) fn forward(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    (name, id): (&[u8], u64),
    not_found: CmdError,
) -> CmdResult {
    let mut nodes = match &context.env.role {
        Role::Shard(_) => return context.answer(&CursorAnswer::NotFound),
        Role::Coordinator(cluster, _) if id != 0 && call.caller.origin == Origin::Client => cluster.query_nodes(),
        _ => return Err(not_found),
    };
    nodes.retain(|node| owner_hash(*node) == id % OWNER_HASHES);
    // A step advances the cursor, so a later run must not start over with other values.
    let (nodes, index) = context.remember(|context| Ok((nodes, context.index_ref(name)?)))?;
    let spread = SpreadIndex { index, slot: context.index(name)?.definition.slot() };
    for node in nodes {
        let mut fetched: Option<Fetched> = None;
        loop {
            match context.ask_one(call.args, Audience::Node(node), || fetched)? {
                CursorAnswer::NotFound => break,
                CursorAnswer::Needs(fetch) => fetched = Some(fetch.run(context, &spread)?),
                CursorAnswer::Reply(bytes) => {
                    call.reply.raw(&bytes);
                    return Ok(());
                }
            }
        }
    }
    Err(not_found)
}

/// On the owner, asks for the documents of `fetch` unless the step has them. Then answers with the reply of `finish`.
pub(super) fn answer(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    fetch: Option<Fetch>,
    finish: impl FnOnce(&mut Context<'_>, &mut Call<'_>, Option<Fetched>) -> CmdResult,
) -> CmdResult {
    // Another client may have read from the cursor since the previous step.
    let fetched = match (fetch, context.step::<Option<Fetched>>()?.flatten()) {
        (Some(fetch), Some(fetched)) if fetched.is_answer_to(&fetch) => Some(fetched),
        (Some(fetch), _) => return context.answer(&CursorAnswer::Needs(fetch)),
        (None, _) => None,
    };
    finish(context, call, fetched)?;
    if call.reply.is_full() {
        return Err(TOO_LARGE);
    }
    context.answer(&CursorAnswer::Reply(call.reply.split_off(0)))
}

#[cfg(test)]
crate::samples::codec_samples!(aggregate: CursorAnswer);
