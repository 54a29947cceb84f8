//! HSCAN.
//!
//! See [`Table::scan`](crate::ds::table::Table::scan) for the guarantees of the cursor.
//!
//! Invariants: a small hash is returned in a single call. MATCH applies only to fields, not to values.
//!
//! Counterpart in C Redis: `hscanCommand`.

use super::{HASH_SPEC, read, reply_elem};
use crate::call::{Call, CmdResult};
use crate::command::scanning::{self, Filter};
use crate::command::spec::*;
use crate::keyspace::Keyspace;

pub(crate) const HSCAN: DataCommand = Command::new(
    hscan,
    Spec {
        name: "hscan",
        arity: -3,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "2.8.0",
        complexity: "O(1) per call; O(N) for a full iteration over N fields.",
        summary: "Iterates incrementally over the fields of a hash, using a cursor.",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        tips: &["nondeterministic_output"],
        ..HASH_SPEC
    },
);

fn hscan(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let cursor = scanning::parse_cursor(call.arg(2))?;
    let Some(hash) = read(ks, call)? else {
        scanning::reply_empty(call.reply);
        return Ok(());
    };
    let filter = Filter::parse_for_collection(call, Some("NOVALUES"))?;
    let mut kept = Vec::new();
    let next = filter.walk(cursor, 2, |cursor, visited| {
        hash.scan(cursor, |field, value| {
            *visited += 1;
            if filter.matches_elem(field) {
                kept.push((field, value));
            }
        })
    });
    scanning::reply_head(call.reply, next, if filter.names_only { 1 } else { 2 } * kept.len());
    for (field, value) in kept {
        reply_elem(call.reply, field);
        if !filter.names_only {
            reply_elem(call.reply, value);
        }
    }
    Ok(())
}
