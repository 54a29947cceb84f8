//! HRANDFIELD.
//!
//! Selects fields uniformly at random: one field, several distinct fields or, with a negative count, several fields
//! that may repeat. See [`Table::random`](crate::ds::table::Table::random) for why sampling a table is uniform.
//!
//! Counterpart in C Redis: `hrandfieldCommand`.

use std::collections::HashSet;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_base::rng::Rng;

use super::{HASH_SPEC, read, reply_elem};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::repeats::reply_with_repeats;
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::HashRef;

pub(crate) const HRANDFIELD: DataCommand = Command::new(
    hrandfield,
    Spec {
        name: "hrandfield",
        arity: -2,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "6.2.0",
        complexity: "O(N) for N fields returned.",
        summary: "Returns randomly chosen fields of a hash.",
        syntax: "key [(count [WITHVALUES]):options]",
        tips: &["nondeterministic_output"],
        ..HASH_SPEC
    },
);

/// If a hash has fewer than `FULL_SCAN_FACTOR * count` fields, HRANDFIELD samples it by iterating over all fields
/// instead of by random lookups.
const FULL_SCAN_FACTOR: usize = 3;

type Pair<'a> = (Elem<'a>, Elem<'a>);

fn hrandfield(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = if call.args.len() > 2 { Some(parse_count(call)?) } else { None };
    let mut rng = ks.rng.clone();
    let hash = read(ks, call)?.filter(|hash| !hash.is_empty());
    match (hash, count) {
        (None, None) => call.reply.null(),
        (None, Some(_)) | (_, Some((0, _))) => call.reply.array(0),
        (Some(hash), None) => match hash.random(&mut rng) {
            Some((field, _)) => reply_elem(call.reply, field),
            None => call.reply.null(),
        },
        (Some(hash), Some((count, with_values))) => {
            let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
            let mut out = Out { reply: call.reply, with_values };
            if count < 0 || count == 1 {
                sample_with_replacement(hash, wanted, &mut rng, &mut out)?;
            } else {
                sample_distinct(hash, wanted, &mut rng, &mut out);
            }
        }
    }
    ks.rng = rng;
    Ok(())
}

fn parse_count(call: &Call<'_>) -> Result<(i64, bool), CmdError> {
    let out_of_range = CmdError::Fixed("ERR value is out of range");
    let count = call.args.int(2)?;
    if count == i64::MIN {
        return Err(CmdError::Text(
            format!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX).into(),
        ));
    }
    match call.args.len() {
        3 => Ok((count, false)),
        4 if call.args.is(3, "WITHVALUES") && count.unsigned_abs() > i64::MAX as u64 / 2 => Err(out_of_range),
        4 if call.args.is(3, "WITHVALUES") => Ok((count, true)),
        _ => Err(CmdError::Syntax),
    }
}

/// Writes the selected fields, and optionally their values, to the reply.
struct Out<'a> {
    reply: &'a mut ReplyBuf,
    with_values: bool,
}

impl Out<'_> {
    /// Writes the array header. Field-value pairs are nested in RESP3 and flat in RESP2.
    fn open(&mut self, fields: usize) {
        let flat = self.with_values && self.reply.proto == Proto::Resp2;
        self.reply.array(if flat { 2 * fields } else { fields });
    }

    fn put(&mut self, (field, value): Pair<'_>) {
        if self.with_values && self.reply.proto == Proto::Resp3 {
            self.reply.array(2);
        }
        reply_elem(self.reply, field);
        if self.with_values {
            reply_elem(self.reply, value);
        }
    }
}

/// Replies with `wanted` fields, sampled with replacement.
fn sample_with_replacement(hash: HashRef<'_>, wanted: usize, rng: &mut Rng, out: &mut Out<'_>) -> CmdResult {
    out.open(wanted);
    let with_values = out.with_values;
    if !hash.has_fast_random() && wanted > 1 {
        let all: Vec<Pair<'_>> = hash.iter().collect();
        return reply_with_repeats(out.reply, wanted, rng, |reply, rng| {
            Out { reply, with_values }.put(all[rng.index(all.len())]);
        });
    }
    reply_with_repeats(out.reply, wanted, rng, |reply, rng| {
        Out { reply, with_values }.put(hash.random(rng).expect("a hash is never empty"));
    })
}

/// Replies with `wanted` distinct fields, or with all fields if the hash has no more than that.
fn sample_distinct(hash: HashRef<'_>, wanted: usize, rng: &mut Rng, out: &mut Out<'_>) {
    let len = hash.len();
    out.open(wanted.min(len));
    if wanted >= len {
        hash.iter().for_each(|pair| out.put(pair));
    } else if !hash.has_fast_random() || wanted.saturating_mul(FULL_SCAN_FACTOR) > len {
        // Selection sampling: take each field with probability `missing / left` (fields still needed / fields not yet
        // visited). This makes all subsets equally likely.
        let (mut missing, mut left) = (wanted, len);
        for pair in hash.iter() {
            if rng.index(left) < missing {
                out.put(pair);
                missing -= 1;
                if missing == 0 {
                    break;
                }
            }
            left -= 1;
        }
    } else {
        let mut drawn = HashSet::with_capacity(wanted);
        while drawn.len() < wanted {
            let pair = hash.random(rng).expect("a hash is never empty");
            // Detect a field that was already drawn by its address. Fields do not move while the hash table is
            // borrowed.
            if drawn.insert(address(pair.0)) {
                out.put(pair);
            }
        }
    }
}

fn address(field: Elem<'_>) -> usize {
    match field {
        Elem::Str(bytes) => bytes.as_ptr() as usize,
        Elem::Int(_) => unreachable!("a hash table stores its fields as strings"),
    }
}
