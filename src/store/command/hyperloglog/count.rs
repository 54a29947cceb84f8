//! PFADD, PFCOUNT and PFMERGE: estimating the number of distinct elements.
//!
//! Invariants: the estimate is cached in the string until a register changes. Caching it modifies the dataset, so
//! PFCOUNT is propagated although it is a read command. Replicas and the AOF then have the same bytes.
//!
//! Counterpart in C Redis: `pfaddCommand`, `pfcountCommand`, `pfmergeCommand`.

use super::{ADDED, HLL_SPEC, hll_of};
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf};
use crate::value::hll::{self, Corrupt, Encoding, REGISTERS};

pub(crate) const PFADD: DataCommand = Command::new(
    pfadd,
    Spec {
        name: "pfadd",
        arity: -2,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        complexity: "O(N) for N given elements.",
        summary: "Records elements in a HyperLogLog, creating the key if needed.",
        syntax: "key [element [element ...]]",
        undo: Undo::Repeat,
        ..HLL_SPEC
    },
);

fn pfadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let sparse_max = ks.settings.limits.hll_sparse_max_bytes;
    let elements = call.args.from(2);
    // If the value turns out to be corrupt, the elements already added are not rolled back, since the value is unusable
    // anyway.
    let add_all = |hll: &mut Vec<u8>| -> Result<u64, Corrupt> {
        let mut changes = 0;
        for element in elements {
            changes += hll::add(hll, element, sparse_max)? as u64;
        }
        if changes > 0 {
            hll::invalidate_estimate(hll);
        }
        Ok(changes)
    };
    let changes = match ks.write(key, call) {
        Some(mut entry) => {
            hll_of(entry.entry().view(&mut ValueBuf::new()))?;
            entry.edit_string(add_all)?
        }
        None => {
            let mut hll = hll::empty();
            let changes = add_all(&mut hll)?;
            hll::invalidate_estimate(&mut hll);
            ks.set(key, NewValue::Owned(hll), Expire::Clear, call);
            1 + changes
        }
    };
    if changes > 0 {
        call.modified(key, ADDED, changes);
    }
    call.reply.int((changes > 0) as i64);
    Ok(())
}

pub(crate) const PFCOUNT: DataCommand = Command::new(
    pfcount,
    Spec {
        name: "pfcount",
        arity: -2,
        flags: READONLY.or(MAY_REPLICATE),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RW.or(KeyFlags::ACCESS))],
        complexity: "O(1) for one key, whose estimate is cached. O(N) for N keys, whose registers are all read.",
        summary: "Estimates the number of distinct elements in the union of one or more HyperLogLogs.",
        syntax: "key [key ...]",
        ..HLL_SPEC
    },
);

fn pfcount(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 2 {
        let mut registers = [0; REGISTERS];
        for key in call.args.from(1) {
            if let Some(entry) = ks.read(key, call) {
                hll::merge(&mut registers, hll_of(entry.view(&mut ValueBuf::new()))?.0)?;
            }
        }
        call.reply.int(hll::count_registers(&registers) as i64);
        return Ok(());
    }
    let key = call.arg(1);
    let Some(entry) = ks.read_part(key, call) else {
        call.reply.int(0);
        return Ok(());
    };
    let cached = hll::cached_estimate(hll_of(entry.view(&mut ValueBuf::new()))?.0);
    let is_embstr = entry.encoding() == "embstr";
    let estimate = match cached {
        Some(estimate) if !is_embstr => estimate,
        _ => {
            let mut entry = ks.write(key, call).expect("the key was just read");
            // PFCOUNT converts an `embstr` string to `raw` even if its bytes do not change. The difference is visible
            // through OBJECT ENCODING.
            let counted = entry.edit_string(|bytes| match cached {
                Some(_) => Ok(None),
                None => hll::count(bytes).map(|estimate| {
                    hll::set_cached_estimate(bytes, estimate);
                    Some(estimate)
                }),
            })?;
            let Some(estimate) = counted else {
                call.reply.int(cached.expect("counting is skipped only if the estimate is cached") as i64);
                return Ok(());
            };
            call.fx.dirty += 1;
            call.fx.touch(call.caller.db, key);
            estimate
        }
    };
    call.reply.int(estimate as i64);
    Ok(())
}

pub(crate) const PFMERGE: DataCommand = Command::new(
    pfmerge,
    Spec {
        name: "pfmerge",
        arity: -2,
        flags: WRITE.or(DENYOOM),
        keys: &[
            KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::INSERT)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ],
        complexity: "O(N) for N keys. All 16,384 registers of each key are read.",
        summary: "Merges HyperLogLogs into a destination key, including the destination's current contents.",
        syntax: "destkey sourcekey [sourcekey ...]",
        undo: Undo::Repeat,
        ..HLL_SPEC
    },
);

fn pfmerge(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let sparse_max = ks.settings.limits.hll_sparse_max_bytes;
    let mut registers = [0; REGISTERS];
    let mut dense = false;
    for key in call.args.from(1) {
        if let Some(entry) = ks.read(key, call) {
            let mut buf = ValueBuf::new();
            let (bytes, encoding) = hll_of(entry.view(&mut buf))?;
            dense |= encoding == Encoding::Dense;
            hll::merge(&mut registers, bytes)?;
        }
    }
    let target = call.arg(1);
    match ks.write(target, call) {
        Some(mut entry) => entry.edit_string(|hll| hll::store(hll, &registers, dense, sparse_max))?,
        None => {
            let mut hll = hll::empty();
            hll::store(&mut hll, &registers, dense, sparse_max)?;
            ks.set(target, NewValue::Owned(hll), Expire::Clear, call);
        }
    }
    call.modified(target, ADDED, 1);
    call.reply.ok();
    Ok(())
}
