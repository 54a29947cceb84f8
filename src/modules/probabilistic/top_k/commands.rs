//! The TOPK commands.
//!
//! Counterpart in C Redis: `rm_topk.c` in RedisBloom.

use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::sketch::TopK;
use crate::probabilistic::{
    CREATED_KEY, MAX_DEPTH, READ_SPEC, WRITE_SPEC, double, integer_in, propagate_prefix, record_write, reply_fields,
    store, wrong_arity,
};

pub(super) const ALL: &[DataCommand] = &[ADD, COUNT, INCRBY, INFO, LIST, QUERY, RESERVE];

const ACL_FAST: Categories = Categories::TOPK.or(Categories::FAST);
const PER_ITEM: &str = "O(N*(log(K)+D)) for N items, K top items and depth D.";
const TOPK_READ: Spec = Spec { acl: Categories::TOPK, since: "2.0.0", complexity: PER_ITEM, ..READ_SPEC };
const TOPK_WRITE: Spec = Spec { acl: Categories::TOPK, since: "2.0.0", complexity: PER_ITEM, ..WRITE_SPEC };

/// The largest `k` of a new sketch.
const MAX_K: u64 = 1_000_000;
const MAX_INCREMENT: u64 = 100_000;
/// The default width, depth and decay.
const DEFAULTS: (u64, u64, f64) = (8, 7, 0.9);

const NO_KEY: CmdError = CmdError::Fixed("TopK: key does not exist");
const BAD_DECAY: &str = "TopK: invalid decay value. must be '<= 1' & '> 0'";
const BAD_INCREMENT: &str = "TopK: increment must be an integer greater or equal to 0 and smaller or equal to 100,000";

const RESERVE: DataCommand = Command::new(
    reserve,
    Spec {
        name: "topk.reserve",
        arity: -3,
        keys: CREATED_KEY,
        acl: ACL_FAST,
        complexity: "O(K) for K top items.",
        summary: "Creates a Top-K sketch, which tracks the most frequent items.",
        syntax: "key topk:integer [width:integer depth:integer decay:double]",
        undo: Undo::Create,
        ..TOPK_WRITE
    },
);

fn reserve(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    if args.len() != 3 && args.len() != 6 {
        return Err(wrong_arity(args));
    }
    if ks.write(call.arg(1), call).is_some() {
        return Err(CmdError::Fixed("TopK: key already exists"));
    }
    let max_k = if call.caller.skips_size_limits() { u32::MAX.into() } else { MAX_K };
    let k = integer_in(args, 2, 1..=max_k, "TopK: invalid k")?;
    let (width, depth, decay) = match args.len() {
        3 => DEFAULTS,
        _ => (
            integer_in(args, 3, 1..=u32::MAX.into(), "TopK: invalid width")?,
            integer_in(args, 4, 1..=MAX_DEPTH, "TopK: invalid depth")?,
            double(args, 5, BAD_DECAY)?,
        ),
    };
    if decay <= 0.0 || decay > 1.0 {
        return Err(CmdError::Fixed(BAD_DECAY));
    }
    let sketch = TopK::new(k as u32, width as u32, depth as u32, decay, &mut ks.memory_budget(call))?;
    store(ks, sketch, call);
    call.reply.ok();
    Ok(())
}

const ADD: DataCommand = Command::new(
    add,
    Spec {
        name: "topk.add",
        arity: -3,
        summary: "Counts items in a Top-K sketch. Returns the items that drop out of the top list.",
        syntax: "key item [item ...]",
        undo: Undo::Repeat,
        ..TOPK_WRITE
    },
);

fn add(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut sketch = ks.write_typed::<TopK>(call.arg(1), call)?.ok_or(NO_KEY)?;
    call.reply.array(call.args.len() - 2);
    for item in call.args.from(2) {
        reply_removed(call.reply, sketch.add(item, 1));
    }
    record_write(call);
    Ok(())
}

const INCRBY: DataCommand = Command::new(
    incrby,
    Spec {
        name: "topk.incrby",
        arity: -4,
        summary: "Increases the counts of items in a Top-K sketch. Returns the items that drop out of the top list.",
        syntax: "key item increment [item increment ...]",
        undo: Undo::Repeat,
        ..TOPK_WRITE
    },
);

/// As in Redis, an invalid increment ends the reply with an error, and the items before it are counted.
fn incrby(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    if args.len() % 2 == 1 {
        return Err(wrong_arity(args));
    }
    let mut sketch = ks.write_typed::<TopK>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let parse = |at| integer_in(args, at, 0..=MAX_INCREMENT, BAD_INCREMENT).ok();
    let increments: Vec<u64> = (3..args.len()).step_by(2).map_while(parse).collect();
    let valid_len = 2 + 2 * increments.len();
    let has_error = valid_len < args.len();
    call.reply.array(increments.len() + usize::from(has_error));
    for (item, increment) in args.from(2).step_by(2).zip(&increments) {
        reply_removed(call.reply, sketch.add(item, *increment as u32));
    }
    if has_error {
        call.reply.error(BAD_INCREMENT.as_bytes());
    }
    if !increments.is_empty() {
        record_write(call);
        if has_error {
            propagate_prefix(call, valid_len);
        }
    }
    Ok(())
}

fn reply_removed(reply: &mut ReplyBuf, item: Option<Box<[u8]>>) {
    match item {
        Some(item) => reply.bulk(&item),
        None => reply.null(),
    }
}

const QUERY: DataCommand = Command::new(
    |ks, call| reply_per_item(ks, call, |sketch, item, reply| reply.boolean(sketch.contains(item))),
    Spec {
        name: "topk.query",
        arity: -3,
        summary: "Checks for each item whether it is in the top list of a Top-K sketch.",
        syntax: "key item [item ...]",
        ..TOPK_READ
    },
);

const COUNT: DataCommand = Command::new(
    |ks, call| reply_per_item(ks, call, |sketch, item, reply| reply.int(sketch.count(item).into())),
    Spec {
        name: "topk.count",
        arity: -3,
        summary: "Returns the estimated counts of items in a Top-K sketch.",
        syntax: "key item [item ...]",
        ..TOPK_READ
    },
);

fn reply_per_item(ks: &mut Keyspace, call: &mut Call<'_>, reply: fn(&TopK, &[u8], &mut ReplyBuf)) -> CmdResult {
    let sketch = ks.read_typed::<TopK>(call.arg(1), call)?.ok_or(NO_KEY)?;
    call.reply.array(call.args.len() - 2);
    for item in call.args.from(2) {
        reply(sketch, item, call.reply);
    }
    Ok(())
}

const LIST: DataCommand = Command::new(
    list,
    Spec {
        name: "topk.list",
        arity: -2,
        complexity: "O(K*log(K)) for K top items.",
        summary: "Returns the top list of a Top-K sketch, the most frequent item first.",
        syntax: "key [WITHCOUNT]",
        ..TOPK_READ
    },
);

fn list(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let with_count = match call.args.len() {
        2 => false,
        3 if call.args.is(2, "withcount") => true,
        3 => return Err(CmdError::Fixed("WITHCOUNT keyword expected")),
        _ => return Err(wrong_arity(call.args)),
    };
    let items = ks.read_typed::<TopK>(call.arg(1), call)?.ok_or(NO_KEY)?.list();
    call.reply.array(items.len() * if with_count { 2 } else { 1 });
    for (item, count) in items {
        call.reply.bulk(item);
        if with_count {
            call.reply.int(count.into());
        }
    }
    Ok(())
}

const INFO: DataCommand = Command::new(
    info,
    Spec {
        name: "topk.info",
        arity: 2,
        acl: ACL_FAST,
        complexity: "O(1)",
        summary: "Returns the parameters of a Top-K sketch.",
        syntax: "key",
        ..TOPK_READ
    },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let sketch = ks.read_typed::<TopK>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let fields = [("k", sketch.heap.len() as u64), ("width", sketch.width.into()), ("depth", sketch.depth.into())];
    call.reply.map(fields.len() + 1);
    reply_fields(call.reply, &fields);
    call.reply.status("decay");
    call.reply.double(sketch.decay);
    Ok(())
}
