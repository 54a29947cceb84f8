//! CLUSTERSCAN: iterates over the keys of the whole cluster with one cursor.
//!
//! A cursor is `<process>-{<hash tag>}-<position>`. Cluster clients route it like a key, so the hash tag takes each
//! call to the owner of the slot that comes next. The position depends on the hash seed of the process that the cursor
//! names. Any other process, such as the slot's next owner, starts the slot again.
//!
//! A call reads keys through the slot index, so its cost does not depend on the keys of other slots.
//!
//! Counterpart in Valkey: `clusterscanCommand`.

use redstart_base::num;
use redstart_coordination::cluster::{Cluster, SLOTS, Slot};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::scanning::Filter;
use redstart_store::keyspace::EntryRef;
use redstart_store::value::type_names;

use super::commands::{core, slot_of};
use crate::Server;

/// The cursor that starts and ends an iteration.
const START: &[u8] = b"0";
/// The number of characters of the run id that identify this process in a cursor.
const PROCESS_LEN: usize = 8;
const TAG_ALPHABET: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Every slot has an alphanumeric hash tag of at most this length.
const TAG_MAX: usize = 3;

/// The shortest alphanumeric hash tag of each slot, padded with zeros.
pub(super) struct SlotTags(Box<[[u8; TAG_MAX]]>);

impl Default for SlotTags {
    fn default() -> SlotTags {
        let mut tags = vec![[0; TAG_MAX]; SLOTS].into_boxed_slice();
        for len in 1..=TAG_MAX {
            for number in 0..TAG_ALPHABET.len().pow(len as u32) {
                let (mut tag, mut rest) = ([0; TAG_MAX], number);
                for letter in tag[..len].iter_mut().rev() {
                    *letter = TAG_ALPHABET[rest % TAG_ALPHABET.len()];
                    rest /= TAG_ALPHABET.len();
                }
                let known = &mut tags[Slot::of(&tag[..len]).index()];
                if known[0] == 0 {
                    *known = tag;
                }
            }
        }
        SlotTags(tags)
    }
}

impl SlotTags {
    fn of(&self, slot: Slot) -> &[u8] {
        let tag = &self.0[slot.index()];
        &tag[..tag.iter().position(|byte| *byte == 0).unwrap_or(TAG_MAX)]
    }
}

/// Where an iteration continues.
#[derive(Clone, Copy)]
enum Next {
    /// At the start of a slot, on any node.
    Slot(Slot),
    /// At a position in this process's index of a slot.
    Position(Slot, u64),
    Done,
}

/// Returns the cursor of a CLUSTERSCAN request if it names a slot. Any node answers the first request of an iteration.
pub(super) fn routed_cursor(args: Args<'_>) -> Option<&[u8]> {
    args.opt(1).filter(|cursor| *cursor != START)
}

/// Returns the slot and the position of a cursor. The position is 0 if the cursor comes from another process.
fn parse_cursor(cursor: &[u8], process: &[u8]) -> Option<(Slot, u64)> {
    let mut parts = cursor.splitn(3, |byte| *byte == b'-');
    let (issuer, tag, digits) = (parts.next()?, parts.next()?, parts.next()?);
    let position: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    // The request was routed by the whole cursor, so the hash tag must select the same slot.
    let slot = Some(Slot::of(tag)).filter(|slot| *slot == Slot::of(cursor))?;
    Some((slot, if issuer == process { position } else { 0 }))
}

fn check_type_name(name: &[u8]) -> CmdResult {
    match type_names().any(|known| known.as_bytes().eq_ignore_ascii_case(name)) {
        true => Ok(()),
        false => Err(CmdError::text([b"ERR unknown type name '", name, b"'"].concat())),
    }
}

/// Handles `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`.
pub fn cluster_scan(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let cluster = core(srv)?;
    let filter = Filter::parse_for_cluster(call)?;
    filter.type_name.map_or(Ok(()), check_type_name)?;
    let (given, matched) = (filter.slot.map(slot_of).transpose()?, filter.tagged_prefix().map(Slot::of));
    let only = given.or(matched);
    let process = &srv.identity.run_id.as_bytes()[..PROCESS_LEN];
    let parse = |cursor| parse_cursor(cursor, process).ok_or(CmdError::Fixed("ERR Invalid cursor"));
    let mut keys = Vec::new();
    let next = match (routed_cursor(call.args).map(parse).transpose()?, only) {
        (Some((slot, _)), _) if given.is_some_and(|given| given != slot) => {
            return Err(CmdError::Fixed("ERR Cursor slot mismatch with SLOT argument"));
        }
        _ if matched.is_some() && matched != only => Next::Done,
        (None, _) => only.or(Slot::new(0)).map_or(Next::Done, Next::Slot),
        (Some((slot, _)), Some(only)) if slot < only => Next::Slot(only),
        (Some((slot, _)), Some(only)) if slot > only => Next::Done,
        (Some(from), _) => {
            let entries = &srv.ks.db(call.db()).entries;
            let mut budget = filter.count();
            walk(cluster, from, only.is_some(), |slot, position| {
                entries.scan_slot(slot.index(), position, &mut budget, |entry: EntryRef<'_>| {
                    if filter.matches(entry.key()) && filter.matches_type(entry) && !entry.is_expired(call.now) {
                        keys.push(entry.key());
                    }
                })
            })
        }
    };
    call.reply.array(2);
    call.reply.bulk(&format_cursor(srv, process, next));
    call.reply.array(keys.len());
    keys.iter().for_each(|key| call.reply.bulk(key));
    Ok(())
}

/// Scans the consecutive slots of this shard, or only the first if `is_single`. `scan_slot` returns the position at
/// which it stopped, or `None` at the end of the slot.
fn walk(
    cluster: &Cluster,
    (mut slot, mut position): (Slot, u64),
    is_single: bool,
    mut scan_slot: impl FnMut(Slot, u64) -> Option<u64>,
) -> Next {
    loop {
        if let Some(position) = scan_slot(slot, position) {
            return Next::Position(slot, position);
        }
        let Some(following) = Slot::new(slot.index() as u64 + 1).filter(|_| !is_single) else { return Next::Done };
        if cluster.owners().of(following) != Some(cluster.shard_master()) {
            return Next::Slot(following);
        }
        (slot, position) = (following, 0);
    }
}

fn format_cursor(srv: &Server, process: &[u8], next: Next) -> Vec<u8> {
    let (issuer, slot, position) = match next {
        Next::Slot(slot) => (START, slot, 0),
        Next::Position(slot, position) => (process, slot, position),
        Next::Done => return START.to_vec(),
    };
    let tag = srv.cluster.as_ref().map_or(&[][..], |node| node.slot_tags.get_or_init(SlotTags::default).of(slot));
    [issuer, b"-{", tag, b"}-", num::format_u64(position, &mut [0; 20])].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_hash_tag() {
        let tags = SlotTags::default();
        assert!(Slot::all().all(|slot| !tags.of(slot).is_empty() && Slot::of(tags.of(slot)) == slot));
    }
}
